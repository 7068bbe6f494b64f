//! Whether a cluster was ever configured. Until then it defers all mail, because a permanent refusal would make clients
//! drop their messages. Its administrator may not have finished, or its nodes may have started without their disks.

use std::sync::Arc;

use crate::state::{ClusterState, ObjectKey};

impl ClusterState {
    /// Whether the cluster has never had a domain, a relay right or a login.
    #[must_use]
    pub fn is_unconfigured(&self) -> bool {
        self.facts.as_ref().is_some_and(|facts| facts.is_unconfigured)
    }

    fn lets_clients_send(&self) -> bool {
        let mut relays = self.connectors.values().map(|found| &found.value).filter(|one| one.relays_anonymously());
        !self.domains.is_empty()
            || !self.credentials.is_empty()
            || relays.any(|relay| self.ranges_of(&relay.name).next().is_some())
    }
}

/// Marks the cluster as configured for good, once a change has let clients send. Adds to the `touched` keys.
pub(in crate::state) fn note(state: &mut ClusterState, touched: &mut Vec<ObjectKey>) {
    if state.is_unconfigured()
        && state.lets_clients_send()
        && let Some(facts) = &mut state.facts
    {
        Arc::make_mut(facts).is_unconfigured = false;
        // A key that is listed twice would count twice in the digest.
        if !touched.contains(&ObjectKey::Facts) {
            touched.push(ObjectKey::Facts);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::connector::DomainKind;
    use crate::state::tests::{command, init, put, relay, run, set};
    use crate::state::{AcceptedDomain, Change, Outcome, apply};

    fn formed() -> ClusterState {
        let Change::InitCluster(mut new) = init() else { unreachable!() };
        new.facts.is_unconfigured = true;
        let mut state = ClusterState::default();
        run(&mut state, 1, Change::InitCluster(new));
        state
    }

    #[test]
    fn changes_that_let_no_client_send_do_not_count() {
        let mut state = formed();
        let changes = [set(&[("postmaster", Some("admin@corp.example"))]), put("inside", true, &["10.0.0.0/24"])];
        for (revision, change) in (2..).zip(changes) {
            assert!(matches!(run(&mut state, revision, change), Outcome::Applied { changed: true, .. }));
            assert!(state.is_unconfigured());
        }
    }

    #[test]
    fn the_first_right_counts_for_good() {
        let name = || "corp.example".to_owned();
        let domain = AcceptedDomain { name: name(), kind: DomainKind::Authoritative, with_subdomains: false };
        for (first, undone) in [
            (Change::PutDomain { create: true, domain }, Change::DeleteDomain { name: name() }),
            (relay("printers", &["10.0.0.7"]), Change::DeleteConnector { name: "printers".to_owned() }),
        ] {
            let mut state = formed();
            let touched = apply(&mut state, &command(first), 2).touched;
            assert!(!state.is_unconfigured() && touched.contains(&ObjectKey::Facts));
            assert!(matches!(run(&mut state, 3, undone), Outcome::Applied { changed: true, .. }));
            assert!(!state.is_unconfigured());
        }
    }

    #[test]
    fn a_cluster_without_the_mark_stays_configured() {
        let mut state = ClusterState::default();
        run(&mut state, 1, init());
        let stored = String::from_utf8(state.encode_object(&ObjectKey::Facts).unwrap()).unwrap();
        assert!(!state.is_unconfigured() && !stored.contains("unconfigured"));
    }
}
