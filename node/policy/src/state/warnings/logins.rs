//! Warns of connectors that accept passwords on unencrypted connections from the network.

use std::collections::BTreeSet;
use std::net::{Ipv4Addr, Ipv6Addr};

use crate::advice::{Warning, WarningKind, command};
use crate::connector::{ReceiveConnector, RemoteIpRange};
use crate::state::ClusterState;

impl ClusterState {
    /// A warning for each connector that accepts passwords without TLS.
    #[must_use]
    pub fn unencrypted_logins(&self) -> BTreeSet<Warning> {
        let words = |name: &String| {
            Warning::new(WarningKind::UnencryptedLogins, format!("connector \"{name}\" {UNENCRYPTED_LOGINS}"))
                .about("connector", name)
                .remedy("to require TLS", command!("posthousectl connector set", name, "--tls required"))
        };
        let found = self.connectors.values().filter(|found| self.has_unencrypted_logins(&found.value));
        found.map(|found| words(&found.value.name)).collect()
    }

    /// Whether a connector accepts passwords without TLS, and not only from the node's own machine.
    #[must_use]
    pub fn has_unencrypted_logins(&self, connector: &ReceiveConnector) -> bool {
        let own = [Ipv4Addr::LOCALHOST.into(), Ipv6Addr::LOCALHOST.into()].map(RemoteIpRange::single);
        connector.enabled
            && connector.takes_passwords(false)
            && self.ranges_of(&connector.name).any(|entry| !own.contains(&entry.range))
    }
}

/// What is wrong with such a connector.
const UNENCRYPTED_LOGINS: &str = "accepts passwords without encryption, so they can be read on the network";

/// The warnings that a change adds.
pub(in crate::state) fn warn_of_unencrypted_logins(before: &ClusterState, state: &ClusterState) -> Vec<Warning> {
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
        assert_eq!(warnings(with("behind", true, &[BasicAuth], "127.0.41.0/24")), (1, 1));
    }
}
