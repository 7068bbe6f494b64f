//! Keeps registries such as `*.com` and `*.co.uk` from becoming accepted domains: anonymous clients could then send
//! mail to half of the Internet. The names are those of the Public Suffix List (publicsuffix.org). The check is here
//! and not in `apply`, because members of two versions have two lists and their states would differ.

use posthouse_policy::state::{AcceptedDomain, Change, ClusterState, Command, ObjectKey, StateView, apply};
use posthouse_public_suffix::is_registry;
use tonic::Status;

use crate::problem::reject;

/// Refuses a domain whose subdomains belong to different organizations.
pub(crate) fn refuse_registry(domain: &AcceptedDomain) -> Result<(), Status> {
    if !domain.with_subdomains || !is_registry(&domain.name) {
        return Ok(());
    }
    Err(reject(
        "PH-DOM-004",
        format!("*.{} is too wide", domain.name),
        format!(
            "domains below {} belong to many organizations, and anonymous clients could send mail to all of them",
            domain.name
        ),
    ))
}

/// Refuses a rollback that would restore such a domain.
pub(crate) fn check_rollback(view: &StateView, rollback: &Command) -> Result<(), Status> {
    let revisions = match rollback.change {
        Change::Rollback { to, .. } => to.saturating_add(1)..=u64::MAX,
        Change::Undo { revision } => revision..=revision,
        _ => return Ok(()),
    };
    // Trying a rollback of thousands of connectors takes seconds.
    let mut restored = view.state.history.range(revisions).flat_map(|(_, record)| &record.replaced);
    if !restored.any(|(key, _)| matches!(key, ObjectKey::Domain(_))) {
        return Ok(());
    }
    let (before, mut after) = (&view.state, view.state.clone());
    apply(&mut after, rollback, view.revision + 1);
    let is_wide =
        |state: &ClusterState, name: &String| state.domains.get(name).is_some_and(|found| found.value.with_subdomains);
    let wider = after.domains.iter().filter(|(name, _)| is_wide(&after, name) && !is_wide(before, name));
    wider.into_iter().try_for_each(|(_, found)| refuse_registry(&found.value))
}

#[cfg(test)]
mod tests {
    use posthouse_policy::connector::DomainKind;

    use super::*;

    #[test]
    fn registries_are_refused_with_subdomains() {
        let refused = |name: &str, with_subdomains: bool| {
            let kind = DomainKind::Authoritative;
            refuse_registry(&AcceptedDomain { name: name.to_owned(), with_subdomains, kind }).is_err()
        };
        for name in ["com", "uk", "co.uk", "github.io", "np", "kawasaki.jp", "xn--p1ai"] {
            assert!(refused(name, true), "{name}");
            assert!(!refused(name, false), "{name}");
        }
        // Names of internal networks.
        for name in ["corp.example", "example.co.uk", "lan", "internal", "corp", "10.in-addr"] {
            assert!(!refused(name, true), "{name}");
        }
    }
}
