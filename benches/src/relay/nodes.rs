//! Starts Posthouse for a measurement: one node, a cluster of three, and a front before it.

use std::io::{Error, Result};
use std::net::SocketAddr;
use std::path::{Path, PathBuf};

use posthouse_tests::{Ctl, Proc, try_http_get};

use super::relays::{Relay, local, wait_until, wait_until_it_answers};
use super::waits::{NEXT_HOP_CONNECTIONS, Waits};
use super::{MAILING_DOMAINS, Stage};

/// Name of the configuration file in a node's directory.
pub const NODE_FILE: &str = "node.toml";

/// A running node, killed on drop.
pub struct Node {
    /// Address for SMTP clients.
    pub smtp: SocketAddr,
    /// Address of `/readyz` and `/metrics`.
    pub http: SocketAddr,
    /// The node's process.
    pub process: Proc,
    socket: PathBuf,
}

impl Node {
    fn start(program: &Path, dir: &Path, name: &str, waits: &Waits) -> Result<Self> {
        let listen = local();
        let (smtp, http, socket) = (local(), local(), dir.join("node.sock"));
        let text = format!(
            "[node]\nname = \"{name}\"\ndata_dir = \"{d}/data\"\nfqdn = \"{name}.posthouse.example\"\n\
             socket = \"{d}/node.sock\"\nhttp = \"{http}\"\n[cluster]\nlisten = \"{listen}\"\nadvertise = \"{}\"\n\
             [[smtp]]\nlisten = \"{smtp}\"\nservice_port = 25\n[log]\nlevel = \"warn\"\n",
            waits.node(listen)?,
            d = dir.display()
        );
        std::fs::create_dir_all(dir)?;
        std::fs::write(dir.join(NODE_FILE), text)?;
        let process = start_node(&waits.program(program), dir);
        wait_until("the node opens its socket", || socket.exists())?;
        Ok(Self { smtp, http, process, socket })
    }

    /// The sum of the metrics whose names begin with `name`.
    #[must_use]
    pub fn metric(&self, name: &str) -> f64 {
        let (_, text) = try_http_get(self.http, "/metrics").unwrap_or_default();
        let lines = text.lines().filter(|line| line.starts_with(name));
        lines.filter_map(|line| line.rsplit_once(' ')?.1.parse::<f64>().ok()).sum()
    }
}

/// Starts the node with its configuration file in `dir`.
#[must_use]
pub fn start_node(program: &Path, dir: &Path) -> Proc {
    let config = dir.join(NODE_FILE).display().to_string();
    Proc::start("node", dir, program, &["node".into(), "--config".into(), config])
}

/// The administrator of the cluster whose first node is in `dir`.
#[must_use]
pub fn administrator(dir: &Path) -> Ctl {
    Ctl::new(&["--config-dir", &dir.join("ctl").display().to_string(), "--context", "bench"])
}

/// Runs a command that has no quoted words.
pub fn run(ctl: &Ctl, command: &str) -> String {
    ctl.ok(&command.split_ascii_whitespace().collect::<Vec<_>>())
}

/// Creates a node in `dir`, alone in its cluster: this machine may relay, and all messages go to `next_hop`.
///
/// # Errors
/// When it does not start.
pub fn node(program: &Path, dir: &Path, next_hop: SocketAddr, waits: &Waits) -> Result<Node> {
    let node = Node::start(program, dir, "n1", waits)?;
    let (config_dir, socket) = (dir.join("ctl").display().to_string(), node.socket.display().to_string());
    let local = Ctl::new(&["--config-dir", &config_dir, "--socket", &socket]);
    run(&local, "cluster init --name bench --context bench --smtp-name localhost");
    let ctl = administrator(dir);
    let limit = "--max-inbound-connection-per-source unlimited";
    run(&ctl, &format!("connector create devices --template anonymous-relay --from 127.0.0.1 {limit}"));
    // As many connections as Postfix, which does not limit messages per connection either.
    let limits = format!("--max-connections {NEXT_HOP_CONNECTIONS} --max-messages-per-connection 10000");
    run(&ctl, &format!("route add * --to {next_hop} {limits}"));
    wait_until_it_answers("posthouse", node.smtp)?;
    Ok(node)
}

/// Creates `count` nodes, the first as [`node`] does. Returns when each has a shadow.
///
/// # Errors
/// When they do not start.
pub fn cluster(program: &Path, dir: &Path, next_hop: SocketAddr, count: usize, waits: &Waits) -> Result<Vec<Node>> {
    let mut nodes = vec![node(program, dir, next_hop, waits)?];
    let ctl = administrator(dir);
    for number in 2..=count {
        let name = format!("n{number}");
        let node = Node::start(program, &dir.join(&name), &name, waits)?;
        join(&ctl, &node.socket, "node")?;
        nodes.push(node);
    }
    run(&ctl, "connector set devices --shadow prefer");
    wait_until("each node has a shadow", || nodes.iter().all(|node| node.metric("posthouse_shadow_complete") > 0.0))?;
    Ok(nodes)
}

fn join(ctl: &Ctl, socket: &Path, kind: &str) -> Result<()> {
    let role = if kind == "node" { "voter" } else { kind };
    let token = ctl.json(&["cluster", "join-token", "create", "--role", role]);
    let token = token["token"].as_str().ok_or_else(|| Error::other("no token"))?;
    Ctl::new(&["--socket", &socket.display().to_string()]).ok(&[kind, "add", "--token", token]);
    Ok(())
}

/// One node, which keeps one copy.
///
/// # Errors
/// When it does not start.
pub fn single(name: &'static str, program: &Path, dir: &Path, sink: SocketAddr, waits: &Waits) -> Result<Relay> {
    let node = node(program, dir, sink, waits)?;
    let mut relay = Relay::new(name, node.smtp);
    relay.add(node.process.child.id(), node);
    Ok(relay)
}

/// Three nodes, which keep two copies. Clients send to the first node, or at a site to a front.
///
/// # Errors
/// When they do not start.
pub fn copied(
    name: &'static str,
    program: &Path,
    dir: &Path,
    sink: SocketAddr,
    stage: Stage,
    waits: &Waits,
) -> Result<Relay> {
    let nodes = cluster(program, dir, sink, 3, waits)?;
    let ctl = administrator(dir);
    let mut relay = Relay::new(name, nodes[0].smtp);
    nodes.into_iter().for_each(|node| relay.add(node.process.child.id(), node));
    if stage == Stage::Direct {
        return Ok(relay);
    }
    run(&ctl, "route set default --tls required");
    if stage == Stage::EcdsaSite {
        run(&ctl, "tls issue --smtp-name localhost --key-type ecdsa --yes");
    }
    if stage.signs() {
        run(&ctl, "dkim add corp.example");
    }
    if stage == Stage::Mailing {
        let route = |number| {
            format!("[route.d{number}]\naddress_spaces = \"d{number}.example\"\nto = \"{sink}\"\ntls = \"required\"\n")
        };
        let file = dir.join("routes.toml");
        std::fs::write(&file, (0..MAILING_DOMAINS).map(route).collect::<String>())?;
        run(&ctl, &format!("apply --yes -f {}", file.display()));
    }
    let (http, config, socket) = (local(), dir.join("front.toml"), dir.join("front.sock"));
    relay.smtp = local();
    let text = format!(
        "[front]\nname = \"front1\"\ndata_dir = \"{d}/front\"\nsocket = \"{d}/front.sock\"\nhttp = \"{http}\"\n\
         dial_from = \"127.0.0.2\"\n[[listen]]\naddress = \"{}\"\nservice_port = 25\n[limits]\nconnections_per_source_per_second = 0\n\
         [log]\nlevel = \"warn\"\n",
        relay.smtp,
        d = dir.display()
    );
    std::fs::write(&config, text)?;
    let front = Proc::start("front", dir, program, &["front".into(), "--config".into(), config.display().to_string()]);
    relay.add(front.child.id(), front);
    wait_until("the front opens its socket", || socket.exists())?;
    join(&ctl, &socket, "front")?;
    wait_until("the front is ready", || try_http_get(http, "/readyz").is_ok_and(|(status, _)| status == 200))?;
    Ok(relay)
}
