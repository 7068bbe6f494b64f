//! Warns of connectors that accept passwords on unencrypted connections from the network.

use std::collections::BTreeSet;

use crate::connector::ReceiveConnector;
use crate::state::ClusterState;

impl ClusterState {
    /// A warning for each enabled connector that accepts passwords without TLS, unless only this machine can connect.
    #[must_use]
    pub fn unencrypted_logins(&self) -> BTreeSet<String> {
        let is_remote = |connector: &ReceiveConnector| {
            let mut ranges = self.ranges_of(&connector.name);
            ranges.any(|entry| !(entry.range.first().is_loopback() && entry.range.last().is_loopback()))
        };
        let connectors = self.connectors.values().map(|found| &*found.value);
        let found = connectors.filter(|connector| connector.enabled && connector.takes_passwords(false));
        let words = |connector: &ReceiveConnector| {
            let name = &connector.name;
            format!(
                "connector \"{name}\" accepts passwords without encryption, so they can be read on the network; to require \
                 TLS: posthousectl connector set {name} --tls required"
            )
        };
        found.filter(|connector| is_remote(connector)).map(words).collect()
    }
}

/// The warnings that a change adds.
pub(in crate::state) fn warn_of_unencrypted_logins(before: &ClusterState, state: &ClusterState) -> Vec<String> {
    state.unencrypted_logins().difference(&before.unencrypted_logins()).cloned().collect()
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]

    use super::*;
    use crate::connector::AuthMechanism::{self, BasicAuth, BasicAuthRequireTls, Tls};
    use crate::state::tests::{apply_all, init, put, run};
    use crate::state::{Change, Outcome};

    fn with(name: &str, create: bool, mechanisms: &[AuthMechanism], range: &str) -> Change {
        let Change::PutConnector { mut connector, ranges, .. } = put(name, create, &[range]) else { unreachable!() };
        connector.auth_mechanism = mechanisms.iter().copied().collect();
        Change::PutConnector { create, connector, ranges }
    }

    #[test]
    fn passwords_in_the_clear_are_warned_about_once() {
        let mut state = ClusterState::default();
        apply_all(&mut state, &[init()], 1);
        let mut warnings = |change| match run(&mut state, 2, change) {
            Outcome::Applied { warnings, .. } => (warnings.len(), state.unencrypted_logins().len()),
            Outcome::Refused(refused) => panic!("{refused:?}"),
        };
        assert_eq!(warnings(with("lan", true, &[BasicAuth], "10.20.31.0/24")), (1, 1));
        assert_eq!(warnings(with("lan", false, &[BasicAuth, Tls], "10.20.31.0/24")), (0, 1));
        assert_eq!(warnings(with("lan", false, &[BasicAuth, Tls, BasicAuthRequireTls], "10.20.31.0/24")), (0, 0));
        assert_eq!(warnings(with("here", true, &[BasicAuth], "127.0.0.1")), (0, 0));
    }
}
