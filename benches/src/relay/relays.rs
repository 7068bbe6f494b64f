//! The measured relays, each started in a new directory on the same disk.

use std::io::{Error, Result};
use std::net::{SocketAddr, TcpStream};
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::time::{Duration, Instant};

use posthouse_tests::{Ctl, Proc, free_port, http_get};

/// Time limit for a relay's first answer.
const START: Duration = Duration::from_secs(60);
/// Name of the configuration file in a node's directory.
pub const NODE_FILE: &str = "node.toml";

/// A running relay, stopped on drop.
pub struct Relay {
    /// Name in the result table.
    pub name: &'static str,
    /// Address for SMTP clients.
    pub smtp: SocketAddr,
    /// Process whose processor time is measured, with its children.
    pub pid: u32,
    running: Running,
}

impl Relay {
    /// The second process that works for each message.
    #[must_use]
    pub fn partner(&self) -> Option<u32> {
        if let Running::Pair(_, partner) = &self.running { Some(partner.child.id()) } else { None }
    }
}

enum Running {
    Child(Child),
    Node(#[expect(dead_code, reason = "held until the end")] Proc),
    Pair(#[expect(dead_code, reason = "held until the end")] Proc, Proc),
    Postfix(PathBuf),
}

impl Drop for Relay {
    fn drop(&mut self) {
        match &mut self.running {
            Running::Child(child) => {
                let _ = child.kill();
                let _ = child.wait();
            }
            Running::Node(_) | Running::Pair(..) => {}
            Running::Postfix(config) => {
                let _ = Command::new("postfix").arg("-c").arg(config).arg("abort").stderr(Stdio::null()).status();
            }
        }
    }
}

fn local() -> SocketAddr {
    SocketAddr::from(([127, 0, 0, 1], free_port()))
}

fn wait_until_it_answers(name: &str, address: SocketAddr) -> Result<()> {
    let began = Instant::now();
    while TcpStream::connect(address).is_err() {
        if began.elapsed() > START {
            return Err(Error::other(format!("{name} does not answer on {address}")));
        }
        std::thread::sleep(Duration::from_millis(20));
    }
    Ok(())
}

/// One Posthouse node without a front, of this build or another one.
///
/// # Errors
/// When it does not start.
pub fn posthouse(name: &'static str, program: &Path, dir: &Path, sink: SocketAddr) -> Result<Relay> {
    let Node { smtp, process, .. } = node(program, dir, sink)?;
    Ok(Relay { name, smtp, pid: process.child.id(), running: Running::Node(process) })
}

/// Two Posthouse nodes of one cluster. The first gets the messages, and the second a copy of each before its `250`.
///
/// # Errors
/// When they do not start, or the second has no copies in time.
pub fn copied(name: &'static str, program: &Path, dir: &Path, sink: SocketAddr) -> Result<Relay> {
    let (first, second) = (dir.join("n1"), dir.join("n2"));
    std::fs::create_dir_all(&first)?;
    std::fs::create_dir_all(&second)?;
    let Node { smtp, http, process } = node(program, &first, sink)?;
    let ctl = Ctl::new(&["--config-dir", &first.join("ctl").display().to_string(), "--context", "bench"]);
    let shadow = node_file(&second, "n2", local(), local())?;
    let token = ctl.json(&["cluster", "join-token", "create"]);
    let token = token["token"].as_str().ok_or_else(|| Error::other("no token"))?.to_owned();
    let partner = start_node(program, &second);
    wait_for_socket(&shadow)?;
    Ctl::new(&["--socket", &shadow.display().to_string()]).ok(&["node", "add", "--token", &token]);
    ctl.ok(&["connector", "set", "devices", "--shadow", "prefer"]);
    let began = Instant::now();
    while !http_get(http, "/metrics").1.contains("\nposthouse_shadow_complete 1") {
        if began.elapsed() > START {
            return Err(Error::other("the second node has no copies"));
        }
        std::thread::sleep(Duration::from_millis(100));
    }
    Ok(Relay { name, smtp, pid: process.child.id(), running: Running::Pair(process, partner) })
}

/// A running Posthouse node, killed on drop.
pub struct Node {
    /// Address for SMTP clients.
    pub smtp: SocketAddr,
    /// Address of `/readyz` and `/metrics`.
    pub http: SocketAddr,
    /// The node's process.
    pub process: Proc,
}

/// Creates a node in `dir`, alone in its cluster: this machine may relay, and all messages go to `next_hop`.
///
/// # Errors
/// When it does not start.
pub fn node(program: &Path, dir: &Path, next_hop: SocketAddr) -> Result<Node> {
    let (smtp, http) = (local(), local());
    let socket = node_file(dir, "n1", smtp, http)?;
    let process = start_node(program, dir);
    wait_for_socket(&socket)?;
    let config_dir = dir.join("ctl").display().to_string();
    let socket = socket.display().to_string();
    let init = ["cluster", "init", "--name", "bench", "--context", "bench", "--smtp-name", "localhost"];
    Ctl::new(&["--config-dir", &config_dir, "--socket", &socket]).ok(&init);
    let ctl = Ctl::new(&["--config-dir", &config_dir, "--context", "bench"]);
    let connector = "connector create devices --template anonymous-relay --from 127.0.0.1 \
                     --max-inbound-connection-per-source unlimited";
    ctl.ok(&connector.split_ascii_whitespace().collect::<Vec<_>>());
    // As many connections as Postfix, which does not limit messages per connection either.
    let route = format!("route add * --to {next_hop} --max-connections 50 --max-messages-per-connection 10000");
    ctl.ok(&route.split_ascii_whitespace().collect::<Vec<_>>());
    wait_until_it_answers("posthouse", smtp)?;
    Ok(Node { smtp, http, process })
}

/// Writes a node file into `dir`. Returns the node's local socket.
fn node_file(dir: &Path, name: &str, smtp: SocketAddr, http: SocketAddr) -> Result<PathBuf> {
    let text = format!(
        "[node]\nname = \"{name}\"\ndata_dir = \"{d}/data\"\nfqdn = \"{name}.posthouse.example\"\n\
         socket = \"{d}/node.sock\"\nhttp = \"{http}\"\n[cluster]\nlisten = \"{}\"\n[[smtp]]\nlisten = \"{smtp}\"\n\
         service_port = 25\n[log]\nlevel = \"warn\"\n",
        local(),
        d = dir.display()
    );
    std::fs::write(dir.join(NODE_FILE), text)?;
    Ok(dir.join("node.sock"))
}

fn wait_for_socket(socket: &Path) -> Result<()> {
    let began = Instant::now();
    while !socket.exists() {
        if began.elapsed() > START {
            return Err(Error::other("the node does not open its socket"));
        }
        std::thread::sleep(Duration::from_millis(20));
    }
    Ok(())
}

/// Starts the node with its configuration file in `dir`.
#[must_use]
pub fn start_node(program: &Path, dir: &Path) -> Proc {
    let config = dir.join(NODE_FILE).display().to_string();
    Proc::start("n1", dir, program, &["node".into(), "--config".into(), config])
}

/// The bare loop, as a separate process of this program.
///
/// # Errors
/// When it does not start.
pub fn reference(dir: &Path, sink: SocketAddr) -> Result<Relay> {
    let smtp = local();
    let child = Command::new(std::env::current_exe()?)
        .args(["--reference", &smtp.to_string(), &sink.to_string()])
        .arg(dir.join("log"))
        .spawn()?;
    wait_until_it_answers("the reference", smtp)?;
    Ok(Relay { name: "reference", smtp, pid: child.id(), running: Running::Child(child) })
}

/// Postfix with its default durability and raised limits. Needs root, as Postfix itself does.
///
/// # Errors
/// When it is not installed or does not start.
pub fn postfix(dir: &Path, sink: SocketAddr, outbound: u32, in_flow_delay: u32) -> Result<Relay> {
    let smtp = local();
    let config = dir.join("etc");
    for name in ["etc", "spool", "data"] {
        std::fs::create_dir_all(dir.join(name))?;
    }
    let certified = rcgen::generate_simple_self_signed(vec!["localhost".to_owned()]).map_err(Error::other)?;
    std::fs::write(config.join("cert.pem"), certified.cert.pem())?;
    std::fs::write(config.join("key.pem"), certified.signing_key.serialize_pem())?;
    let main = format!(
        "compatibility_level = 3.6\nqueue_directory = {d}/spool\ndata_directory = {d}/data\n\
         command_directory = /usr/sbin\ndaemon_directory = /usr/lib/postfix/sbin\nmail_owner = postfix\n\
         setgid_group = postdrop\nmyhostname = peer.example\nmydestination =\nlocal_recipient_maps =\n\
         mynetworks = 127.0.0.0/8\nsmtpd_relay_restrictions = permit_mynetworks, reject\n\
         relayhost = [127.0.0.1]:{port}\ninet_interfaces = 127.0.0.1\ninet_protocols = ipv4\n\
         smtpd_peername_lookup = no\nsmtp_dns_support_level = disabled\nsmtp_host_lookup = native\n\
         default_process_limit = 600\nsmtpd_client_connection_count_limit = 0\nin_flow_delay = {in_flow_delay}s\n\
         default_destination_concurrency_limit = {outbound}\ninitial_destination_concurrency = {outbound}\n\
         smtpd_tls_cert_file = {d}/etc/cert.pem\nsmtpd_tls_key_file = {d}/etc/key.pem\n\
         smtpd_tls_security_level = may\nalias_maps =\nalias_database =\n",
        d = dir.display(),
        port = sink.port(),
    );
    std::fs::write(config.join("main.cf"), main)?;
    let master = format!(
        "{smtp} inet n - n - - smtpd\npickup unix n - n 60 1 pickup\ncleanup unix n - n - 0 cleanup\n\
         qmgr unix n - n 300 1 qmgr\ntlsmgr unix - - n 1000? 1 tlsmgr\nrewrite unix - - n - - trivial-rewrite\n\
         bounce unix - - n - 0 bounce\ndefer unix - - n - 0 bounce\ntrace unix - - n - 0 bounce\n\
         verify unix - - n - 1 verify\nflush unix n - n 1000? 0 flush\nproxymap unix - - n - - proxymap\n\
         smtp unix - - n - - smtp\nrelay unix - - n - - smtp\nshowq unix n - n - - showq\n\
         error unix - - n - - error\nretry unix - - n - - error\ndiscard unix - - n - - discard\n\
         anvil unix - - n - 1 anvil\nscache unix - - n - 1 scache\npostlog unix-dgram n - n - 1 postlogd\n"
    );
    std::fs::write(config.join("master.cf"), master)?;
    let chown = Command::new("chown").arg("postfix").arg(dir.join("data")).status()?;
    let start = Command::new("postfix").arg("-c").arg(&config).arg("start").stderr(Stdio::null()).status();
    let start = start.map_err(|error| Error::other(format!("postfix: {error}: apt-get install postfix")))?;
    if !chown.success() || !start.success() {
        return Err(Error::other("postfix does not start; run this as root"));
    }
    wait_until_it_answers("postfix", smtp)?;
    let pid = std::fs::read_to_string(dir.join("spool/pid/master.pid"))?;
    let pid = pid.trim().parse().map_err(Error::other)?;
    Ok(Relay { name: "postfix", smtp, pid, running: Running::Postfix(config) })
}
