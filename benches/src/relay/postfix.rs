//! The peer: Postfix with its default durability and raised limits. At a site it stands behind HAProxy, and signs with
//! OpenDKIM. Needs root, as Postfix itself does.

use std::io::{Error, Result};
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

use super::Stage;
use super::relays::{Relay, local, make_certificate, wait_until_it_answers};
use super::waits::{NEXT_HOP_CONNECTIONS, Waits};
use crate::proxy::proxies::haproxy;

/// The settings that are tried, because each is the best under some load. A delay slows clients that send faster than
/// messages leave. Without reuse each message needs a TLS handshake; with it, each passes one more process.
#[must_use]
pub fn variants(stage: Stage) -> &'static [&'static [&'static str]] {
    match stage {
        Stage::Direct => &[&["in_flow_delay = 0s"], &["in_flow_delay = 1s"]],
        // A transaction for each domain, as by MX.
        Stage::Mailing => &[&["smtp_destination_recipient_limit = 1"]],
        Stage::Site | Stage::EcdsaSite | Stage::SigningSite => &[
            &["in_flow_delay = 0s"],
            &["in_flow_delay = 0s", "smtp_tls_connection_reuse = yes"],
            &["in_flow_delay = 1s", "smtp_tls_connection_reuse = yes"],
        ],
    }
}

/// Stops the Postfix with this configuration when it is dropped.
struct Running(PathBuf);

impl Drop for Running {
    fn drop(&mut self) {
        let _ = Command::new("postfix").arg("-c").arg(&self.0).arg("abort").stderr(Stdio::null()).status();
    }
}

/// Starts Postfix with the lines of `variant` in `main.cf`.
///
/// # Errors
/// When it is not installed or does not start.
pub fn start(dir: &Path, sink: SocketAddr, stage: Stage, waits: &Waits, variant: &[&str]) -> Result<Relay> {
    let smtp = local();
    let mut relay = Relay::new("postfix", smtp);
    relay.variant = variant.join(", ");
    let config = dir.join("etc");
    for name in ["etc", "spool", "data"] {
        std::fs::create_dir_all(dir.join(name))?;
    }
    make_certificate(&config, stage)?;
    let mut more = format!("{}\n", variant.join("\n"));
    if stage != Stage::Direct {
        more.push_str(
            "smtpd_upstream_proxy_protocol = haproxy\nsmtp_tls_security_level = encrypt\n\
             smtp_tls_session_cache_database = btree:${data_directory}/smtp_scache\n",
        );
    }
    if stage.signs() {
        more.push_str(&format!("smtpd_milters = inet:{}\n", opendkim(&mut relay, dir)?));
    }
    more.push_str(&format!("import_environment = MAIL_CONFIG MAIL_LOGTAG TZ LANG=C {}\n", waits.variables().join(" ")));
    let main = format!(
        "compatibility_level = 3.6\nqueue_directory = {d}/spool\ndata_directory = {d}/data\n\
         command_directory = /usr/sbin\ndaemon_directory = /usr/lib/postfix/sbin\nmail_owner = postfix\n\
         setgid_group = postdrop\nmyhostname = peer.example\nmydestination =\nlocal_recipient_maps =\n\
         mynetworks = 127.0.0.0/8\nsmtpd_relay_restrictions = permit_mynetworks, reject\n\
         relayhost = [127.0.0.1]:{port}\ninet_interfaces = 127.0.0.1\ninet_protocols = ipv4\n\
         smtpd_peername_lookup = no\nsmtp_dns_support_level = disabled\nsmtp_host_lookup = native\n\
         default_process_limit = 600\nsmtpd_client_connection_count_limit = 0\n\
         default_destination_concurrency_limit = {NEXT_HOP_CONNECTIONS}\n\
         initial_destination_concurrency = {NEXT_HOP_CONNECTIONS}\n\
         smtpd_tls_cert_file = {d}/etc/cert.pem\nsmtpd_tls_key_file = {d}/etc/key.pem\n\
         smtpd_tls_security_level = may\nalias_maps =\nalias_database =\n{more}",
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
         anvil unix - - n - 1 anvil\nscache unix - - n - 1 scache\npostlog unix-dgram n - n - 1 postlogd\n\
         tlsproxy unix - - n - 0 tlsproxy\n"
    );
    std::fs::write(config.join("master.cf"), master)?;
    let chown = Command::new("chown").arg("postfix").arg(dir.join("data")).status()?;
    let start = Command::new("postfix").arg("-c").arg(&config).arg("start").stderr(Stdio::null()).status();
    let start = start.map_err(|error| Error::other(format!("postfix: {error}: apt-get install postfix")))?;
    if !chown.success() || !start.success() {
        return Err(Error::other("postfix does not start; run this as root"));
    }
    let running = Running(config);
    wait_until_it_answers("postfix", smtp)?;
    let pid = std::fs::read_to_string(dir.join("spool/pid/master.pid"))?;
    relay.add(pid.trim().parse().map_err(Error::other)?, running);
    if stage != Stage::Direct {
        let proxy = haproxy(dir, &[smtp])?;
        relay.smtp = proxy.address;
        relay.add(proxy.pid, proxy);
    }
    Ok(relay)
}

/// Starts OpenDKIM, which signs as Posthouse does: RSA with 2048 bits, relaxed/relaxed. Returns its address.
fn opendkim(relay: &mut Relay, dir: &Path) -> Result<SocketAddr> {
    let (address, key, config) = (local(), dir.join("dkim.key"), dir.join("opendkim.conf"));
    if !Command::new("openssl").args(["genrsa", "-out"]).arg(&key).arg("2048").status()?.success() {
        return Err(Error::other("openssl makes no key"));
    }
    let text = format!(
        "Background no\nMode s\nDomain corp.example\nSelector bench\nKeyFile {}\nRequireSafeKeys no\n\
         Canonicalization relaxed/relaxed\nInternalHosts 127.0.0.1\nSocket inet:{}@127.0.0.1\n",
        key.display(),
        address.port()
    );
    std::fs::write(&config, text)?;
    relay.spawn(Command::new("opendkim").arg("-x").arg(&config))?;
    wait_until_it_answers("opendkim", address)?;
    Ok(address)
}
