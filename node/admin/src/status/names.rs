//! Members whose host names this node cannot find.

use posthouse_policy::advice::{Warning, WarningKind, command};
use posthouse_policy::state::Member;
use posthouse_runtime::hosts::{HostNotFound, Hosts};

/// One warning for the members with a last known address, and one for those without. `node` is this node's name.
pub(crate) fn warnings(node: &str, members: &[Member]) -> Vec<Warning> {
    let others = members.iter().filter(|member| member.name != node);
    let failures = others.filter_map(|member| Hosts::system().failure(&member.rpc_address));
    let (known, unknown): (Vec<_>, Vec<_>) = failures.partition(|failure| failure.has_address);
    let warning = |failures: &[HostNotFound], result: &str| {
        let first = failures.first()?;
        let hosts: Vec<&str> = failures.iter().map(|failure| failure.host.as_str()).collect();
        let summary = format!("{node} cannot find {} in DNS, and {result}", hosts.join(", "));
        let warning = Warning::new(WarningKind::NameNotFound, summary).because(first.error.to_string());
        Some(warning.remedy(format!("to test the name servers, on {node}"), command!("getent hosts", first.host)))
    };
    warning(&unknown, "has no address").into_iter().chain(warning(&known, "uses the last known address")).collect()
}

/// Whether this node cannot even try to call the member at `address`, which may well be running.
pub(super) fn has_no_address(address: &str) -> bool {
    Hosts::system().failure(address).is_some_and(|failure| !failure.has_address)
}
