//! `front render haproxy`: an HAProxy configuration that replaces the fronts, with PROXY v2, SMTP checks and agent
//! checks.

use std::collections::BTreeMap;
use std::fmt::Write as _;

use clap::Args;
use posthouse_policy::advice::command;
use posthouse_proto::v1::Member;

use super::word::check_word;
use crate::error::{Exit, Failure};

/// Flags of `front render haproxy`.
#[derive(Debug, Args)]
#[command(before_help = "Examples:
  posthousectl front render haproxy
  posthousectl front render haproxy --bind 25=10.20.0.25:25 --agent-port 7181

In each node file, add HAProxy's address to [proxy_protocol] trusted, and set node.agent.")]
pub(crate) struct HaproxyArgs {
    /// Where HAProxy listens for the service on this port; repeat it for more [default: the same port on all addresses]
    #[arg(long, value_name = "PORT=ADDRESS:PORT")]
    bind: Vec<String>,
    /// Address of a node's agent, which reports whether the node is ready; repeat it for more
    #[arg(long, value_name = "NODE=ADDRESS:PORT")]
    agent: Vec<String>,
    /// Port of the agent on nodes without --agent
    #[arg(long, value_name = "PORT")]
    agent_port: Option<u16>,
    /// Connections at the same time; HAProxy needs about four file descriptors for each
    #[arg(long, value_name = "N", default_value_t = 4000)]
    maxconn: u32,
}

/// The whole file.
///
/// # Errors
/// When no node has an SMTP socket, or a flag is not valid.
pub(crate) fn render(args: &HaproxyArgs, nodes: &[Member]) -> Result<String, Failure> {
    let binds = pairs(&args.bind, "--bind")?;
    let agents = pairs(&args.agent, "--agent")?;
    let mut services: BTreeMap<u32, Vec<(&Member, &str, bool)>> = BTreeMap::new();
    for node in nodes {
        for service in &node.services {
            let servers = services.entry(service.port).or_default();
            // Two sockets may have one address for fronts.
            if !servers.iter().any(|(_, address, _)| *address == service.address) {
                servers.push((node, service.address.as_str(), service.implicit_tls));
            }
        }
    }
    if let Some(port) = binds.keys().find(|port| !services.keys().any(|known| known.to_string() == **port)) {
        let known = services.keys().map(ToString::to_string).collect::<Vec<_>>().join(", ");
        let (cause, fix) = (format!("the nodes serve {known}"), "name one of these ports in --bind");
        return Err(Failure::usage(format!("no node serves port {port}"), cause, fix));
    }
    if services.is_empty() {
        return Err(Failure::new(
            Exit::NotFound,
            "PH-NODE-001",
            "no node has an SMTP socket",
            "HAProxy would have no servers",
            "posthousectl node list",
        ));
    }
    let heaviest = nodes.iter().map(|node| node.weight).max().unwrap_or(1).max(1);
    let mut text = head(args.maxconn);
    for (port, servers) in &services {
        let default = format!(":{port}");
        let bind = binds.get(port.to_string().as_str()).copied().unwrap_or(&default);
        let implicit_tls = servers.iter().any(|(_, _, implicit_tls)| *implicit_tls);
        let _ = write!(
            text,
            "
listen smtp_{port}
    bind {bind}
    balance leastconn
"
        );
        text.push_str(if implicit_tls {
            // The node waits for a ClientHello, so a check without a certificate ends with the connection.
            "    # TLS from the first byte: only the connection and the agent can be checked.
    option tcp-check
    tcp-check connect default
"
        } else {
            "    # smtpchk would close without QUIT.
    option tcp-check
    # Only with \"default\" does the check send the PROXY header that the node waits for.
    tcp-check connect default
    tcp-check expect rstring ^220
    tcp-check send QUIT\\r\\n
    tcp-check expect rstring ^221
"
        });
        for (index, (node, address, _)) in servers.iter().enumerate() {
            check_word("the address of a node,", address)?;
            let agent = agent_of(node, address, &agents, args.agent_port)?;
            // HAProxy refuses a second server of the same name. The sockets of a node share its weight.
            let is_own = |(other, _, _): &&(&Member, &str, bool)| other.name == node.name;
            let sockets = servers.iter().filter(is_own).count();
            let name = match servers[..index].iter().filter(is_own).count() {
                0 => node.name.clone(),
                before => format!("{}_{}", node.name, before + 1),
            };
            // The agent reports a share of this weight, so `node set --weight` works without a reload.
            let weight = if agent.is_some() { 100 } else { node.weight * 100 / heaviest };
            let weight = (weight / u32::try_from(sockets).unwrap_or(u32::MAX)).max(1);
            let _ = write!(text, "    server {name} {address} send-proxy-v2 check check-send-proxy weight {weight}");
            if let Some((host, port)) = agent {
                let _ = write!(text, " agent-check agent-addr {host} agent-port {port} agent-inter 500ms");
            }
            text.push('\n');
        }
    }
    Ok(text)
}

fn head(maxconn: u32) -> String {
    format!(
        "# HAProxy in front of the nodes, written by: posthousectl front render haproxy.
# Check it: haproxy -c -f THIS. Each node must list this machine in [proxy_protocol] trusted.
# This machine's own mail (cron, mailers) must go to a bind address below: nodes expect PROXY headers from here.

global
    maxconn {maxconn}

defaults
    mode tcp
    # If the connection to a node fails, the client gets another node.
    retries 3
    option redispatch 1
    timeout connect 1s
    timeout check 3s
    # RFC 5321, 4.5.3.2: an SMTP client may take up to ten minutes. The nodes have shorter limits.
    timeout client 11m
    timeout server 11m
    # Do not log connections without data.
    option dontlognull
    default-server inter 1s fastinter 250ms fall 2 rise 2 slowstart 5s
"
    )
}

fn pairs<'a>(texts: &'a [String], flag: &str) -> Result<BTreeMap<&'a str, &'a str>, Failure> {
    texts
        .iter()
        .map(|text| {
            check_word(flag, text)?;
            text.split_once('=').filter(|(name, address)| !name.is_empty() && !address.is_empty()).ok_or_else(|| {
                Failure::usage(
                    format!("\"{text}\" is not NAME=ADDRESS"),
                    format!("{flag} needs a name and an address"),
                    format!("{flag} n1=10.20.0.11:7181"),
                )
            })
        })
        .collect()
}

/// The address of a node's agent. HAProxy resolves host names when it starts.
fn agent_of<'a>(
    node: &Member,
    address: &'a str,
    agents: &BTreeMap<&str, &'a str>,
    port: Option<u16>,
) -> Result<Option<(&'a str, u16)>, Failure> {
    let said = agents.get(node.name.as_str()).copied();
    let found = match (said, port) {
        (Some(said), _) => host_and_port(said),
        (None, Some(port)) => host_and_port(address).map(|(host, _)| (host, port)),
        (None, None) => return Ok(None),
    };
    found.map(Some).ok_or_else(|| {
        Failure::usage(
            format!("\"{}\" is not HOST:PORT", said.unwrap_or(address)),
            format!("it is the address of the agent of {}", node.name),
            command!("--agent", format!("{}=10.20.0.11:7181", node.name)).to_string(),
        )
    })
}

fn host_and_port(text: &str) -> Option<(&str, u16)> {
    let (host, port) = text.rsplit_once(':')?;
    let host = host.strip_prefix('[').and_then(|host| host.strip_suffix(']')).unwrap_or(host);
    // The host must be one word in the configuration.
    let is_word = !host.is_empty() && host.bytes().all(|byte| byte.is_ascii_alphanumeric() || b".:-_".contains(&byte));
    is_word.then_some((host, port.parse().ok()?))
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use posthouse_proto::v1::ServiceAddress;

    use super::*;

    fn node(name: &str, host: &str, weight: u32) -> Member {
        let service =
            |port: u32, implicit_tls| ServiceAddress { port, address: format!("{host}:{port}"), implicit_tls };
        Member {
            name: name.to_owned(),
            weight,
            services: vec![service(25, false), service(465, true)],
            ..Member::default()
        }
    }

    fn args() -> HaproxyArgs {
        HaproxyArgs { bind: vec![], agent: vec![], agent_port: None, maxconn: 4000 }
    }

    #[test]
    fn every_service_is_a_section_with_every_node() {
        let text = render(&args(), &[node("n1", "10.0.0.1", 1), node("n2", "10.0.0.2", 2)]).unwrap();
        assert!(text.contains("listen smtp_25\n    bind :25\n") && text.contains("listen smtp_465\n"), "{text}");
        assert!(text.contains("    server n1 10.0.0.1:25 send-proxy-v2 check check-send-proxy weight 50\n"), "{text}");
        assert!(text.contains("    server n2 10.0.0.2:25 send-proxy-v2 check check-send-proxy weight 100\n"), "{text}");
        assert!(text.contains("tcp-check send QUIT\\r\\n\n"), "{text}");
    }

    #[test]
    fn the_sockets_of_a_node_have_names_of_their_own_and_share_its_weight() {
        let mut two = node("n1", "10.0.0.1", 1);
        let service = |address: &str| ServiceAddress { port: 25, address: address.to_owned(), implicit_tls: false };
        two.services.extend([service("[fd00::1]:25"), service("10.0.0.1:25")]);
        let text = render(&args(), &[two, node("n2", "10.0.0.2", 1)]).unwrap();
        let servers: Vec<&str> = text.lines().filter_map(|line| line.strip_prefix("    server ")).take(3).collect();
        for (server, begin) in servers.iter().zip(["n1 10.0.0.1:25 ", "n1_2 [fd00::1]:25 ", "n2 10.0.0.2:25 "]) {
            assert!(server.starts_with(begin), "{text}");
        }
        assert!(servers[0].ends_with("weight 50") && servers[2].ends_with("weight 100"), "{text}");
    }

    #[test]
    fn haproxy_accepts_the_file() {
        crate::needs!("/usr/sbin/haproxy");
        let mut two = node("n1", "127.0.0.1", 1);
        two.services.push(ServiceAddress { port: 25, address: "[::1]:25".to_owned(), implicit_tls: false });
        let nodes = [two, node("n2", "127.0.0.2", 3)];
        let bind = ["25=127.0.0.25:25", "465=[::1]:465"].map(str::to_owned).to_vec();
        for asked in [
            args(),
            HaproxyArgs { agent_port: Some(7181), bind, maxconn: 100, ..args() },
            HaproxyArgs { agent: vec!["n1=[::1]:7000".to_owned()], ..args() },
        ] {
            let file = tempfile::NamedTempFile::new().unwrap();
            std::fs::write(file.path(), render(&asked, &nodes).unwrap()).unwrap();
            let checked = std::process::Command::new("/usr/sbin/haproxy").args(["-c", "-f"]).arg(file.path()).output();
            let checked = checked.expect("haproxy; tests/run.sh installs it");
            let said = String::from_utf8_lossy(&checked.stderr);
            assert!(checked.status.success() && !said.contains("[WARNING]"), "{said}");
        }
    }

    #[test]
    fn a_flag_cannot_add_a_line() {
        let nodes = [node("n1", "10.0.0.1", 1)];
        for bind in ["25=:25\nglobal", "25=:25 x", "26=:26"] {
            assert!(render(&HaproxyArgs { bind: vec![bind.to_owned()], ..args() }, &nodes).is_err(), "{bind:?}");
        }
        assert!(render(&args(), &[node("n1", "10.0.0.1\nglobal", 1)]).is_err());
    }

    #[test]
    fn an_agent_is_asked_where_the_flags_say() {
        let asked = HaproxyArgs {
            agent: vec!["n1=10.0.9.1:7000".to_owned()],
            agent_port: Some(7181),
            bind: vec!["25=10.0.0.25:25".to_owned()],
            ..args()
        };
        let text = render(&asked, &[node("n1", "10.0.0.1", 1), node("n2", "10.0.0.2", 2)]).unwrap();
        assert!(text.contains("bind 10.0.0.25:25"), "{text}");
        assert!(
            text.contains("weight 100 agent-check agent-addr 10.0.9.1 agent-port 7000 agent-inter 500ms"),
            "{text}"
        );
        assert!(text.contains("agent-addr 10.0.0.2 agent-port 7181"), "{text}");
    }

    #[test]
    fn an_agent_may_have_a_name_and_what_is_neither_is_refused() {
        let nodes = [node("n1", "n1.corp.example", 1), node("n2", "[fd00::2]", 1)];
        let text = render(&HaproxyArgs { agent_port: Some(7181), ..args() }, &nodes).unwrap();
        assert!(text.contains("agent-addr n1.corp.example agent-port 7181"), "{text}");
        assert!(text.contains("agent-addr fd00::2 agent-port 7181"), "{text}");
        for agent in ["n1=n1.corp.example", "n1=:7181", "n1=a b:7181", "n1=a:70000"] {
            let asked = HaproxyArgs { agent: vec![agent.to_owned()], ..args() };
            assert!(render(&asked, &nodes).is_err(), "{agent}");
        }
    }

    #[test]
    fn nothing_to_render_and_a_bad_flag_are_said() {
        assert!(render(&args(), &[]).is_err());
        assert!(render(&HaproxyArgs { bind: vec!["25".to_owned()], ..args() }, &[node("n1", "10.0.0.1", 1)]).is_err());
    }
}
