//! Accepted domains of all importers, and the tasks that come with them.

use posthouse_policy::advice::command;
use posthouse_policy::connector::DomainKind;
use posthouse_public_suffix::is_registry;

use super::findings::Findings;
use crate::configuration::imported::Imported;

/// An accepted domain such as `*.corp.example`. `has_route`: the old server names its mail server.
pub(super) fn accepted(name: &str, kind: DomainKind, has_route: bool, findings: &mut Findings) -> Imported {
    if let Some(registry) = name.strip_prefix("*.").filter(|parent| is_registry(parent)) {
        findings.leave_consent(format!(
            "narrower domains than {name} in domains.toml, or your consent: domains below {registry} belong to many \
             organizations, and anonymous clients could send mail to all of them"
        ));
    } else if !has_route {
        findings.leave(
            format!("a route for {name} to its mail server, unless it is where all mail goes"),
            command!("posthousectl route add", name, "--to HOST"),
        );
    }
    Imported::domain(name, kind.as_str())
}
