//! Parts of warnings and remedies that several subjects and the status use.

use std::time::Duration;

use posthouse_client::words::span;
use posthouse_policy::advice::{CommandLine, Warning, WarningKind, command};
use posthouse_proto::words::SingleCause;

/// A risk always has its cause.
pub(crate) fn mail_risk(kind: WarningKind, summary: impl AsRef<str>, cause: impl AsRef<str>) -> Warning {
    Warning::new(kind, summary).because(cause)
}

/// `1 message`, `5 messages`.
pub(crate) fn count(messages: u64) -> String {
    if messages == 1 { "1 message".to_owned() } else { format!("{messages} messages") }
}

/// The verb for so many messages.
pub(crate) fn wait(messages: u64) -> &'static str {
    if messages == 1 { "waits" } else { "wait" }
}

pub(crate) fn start_node() -> CommandLine {
    command!("sudo systemctl start posthouse-node")
}

/// `n1`, `n1 and n2`, `n1, n2 and n3`.
pub(crate) fn listed(names: &[&str]) -> String {
    match names {
        [first @ .., last] if !first.is_empty() => format!("{} and {last}", first.join(", ")),
        _ => names.concat(),
    }
}

/// Why no other node has all messages of this one, and the command that helps with its condition.
/// `is_running`: the shadow answers the node that asks.
pub(crate) fn single_words(cause: SingleCause, shadow: &str, is_running: bool) -> (String, String, CommandLine) {
    let anywhere = String::new();
    match cause {
        SingleCause::NoQuorum => {
            let why = "without a quorum no other node gets the second copy".to_owned();
            (why, anywhere, command!("posthousectl cluster status"))
        }
        SingleCause::NoNode => {
            ("no other node can store the second copy".to_owned(), anywhere, command!("posthousectl node list"))
        }
        SingleCause::NoRoom => {
            (format!("{shadow} has no room for the second copy"), format!("make room on {shadow}"), command!("df -h"))
        }
        SingleCause::CatchingUp => {
            (format!("{shadow} is still getting the second copies"), anywhere, command!("posthousectl status -w"))
        }
        SingleCause::NoAnswer | SingleCause::Other if is_running => (
            format!("{shadow} runs, and the connection for the second copies is not open"),
            format!("if that lasts, check the network, its MTU, and the disk of {shadow}"),
            command!("posthousectl node show", shadow),
        ),
        SingleCause::NoAnswer | SingleCause::Other => {
            (format!("{shadow} does not answer"), format!("on {shadow}"), start_node())
        }
    }
}

/// The warning for `nodes`, whose name `servers` drop signatures.
pub(crate) fn dane_is_off(nodes: &str, servers: &str) -> Warning {
    // The address of its stub.
    let remedy = if servers.starts_with("127.0.0.53:") { "set DNSSEC=yes for systemd-resolved, or " } else { "" };
    let cause = format!(
        "the name servers ({servers}) pass no DNSSEC signatures on; {remedy}name others in [dns] servers of the node file"
    );
    Warning::new(WarningKind::NoDnssec, format!("DANE is off on {nodes}"))
        .because(cause)
        .remedy("to do without DANE", command!("posthousectl settings set dane=off"))
}

/// Adds the cure for a next hop that refuses the name in `EHLO`.
pub(crate) fn with_other_ehlo_name(warning: Warning, route: &str) -> Warning {
    warning.remedy("with a full host name in your domain", command!("posthousectl route set", route, "--fqdn NAME"))
}

/// In whole minutes, so that the words do not change each second.
pub(crate) fn lasting(secs: u64) -> String {
    span(Duration::from_secs(secs / 60 * 60))
}
