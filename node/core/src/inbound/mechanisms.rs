//! Which SASL mechanisms a connector's sessions offer, the strongest first.

use posthouse_policy::connector::{Exception, ReceiveConnector};
use posthouse_smtp::smtp::{Mechanism, unchecked};

/// The mechanisms for a connection with or without TLS. The session leaves out those that need a channel binding or a
/// client certificate if the connection has none.
pub(super) fn mechanisms(connector: &ReceiveConnector, tls: bool) -> Vec<Mechanism> {
    if connector.grants(Exception::UncheckedLogin) {
        return unchecked::MECHANISMS.to_vec();
    }
    let (passwords, scram) = (connector.takes_passwords(tls), connector.offers_scram(tls));
    let certificate = connector.offers_client_certificate(tls);
    let offered = [
        (scram && tls, Mechanism::ScramSha256Plus),
        (scram, Mechanism::ScramSha256),
        (certificate, Mechanism::External),
        (passwords, Mechanism::Login),
        (passwords, Mechanism::Plain),
    ];
    offered.into_iter().filter(|(offered, _)| *offered).map(|(_, mechanism)| mechanism).collect()
}

#[cfg(test)]
mod tests {
    use posthouse_policy::connector::AuthMechanism;

    use super::*;

    fn offered(mechanisms: &[AuthMechanism], tls: bool) -> Vec<&'static str> {
        let mut connector = ReceiveConnector::new("in");
        connector.auth_mechanism = mechanisms.iter().copied().collect();
        super::mechanisms(&connector, tls).into_iter().map(Mechanism::as_str).collect()
    }

    #[test]
    fn mechanisms_follow_connector_and_tls() {
        use AuthMechanism::{BasicAuth, BasicAuthRequireTls, ClientCertificate, ScramSha256, Tls};
        assert_eq!(offered(&[Tls], true), [""; 0]);
        assert_eq!(offered(&[Tls, BasicAuth, BasicAuthRequireTls], true), ["LOGIN", "PLAIN"]);
        assert_eq!(offered(&[Tls, BasicAuth, BasicAuthRequireTls, ScramSha256], false), [""; 0]);
        assert_eq!(offered(&[Tls, BasicAuth, ScramSha256], false), ["SCRAM-SHA-256", "LOGIN", "PLAIN"]);
        assert_eq!(
            offered(&[Tls, BasicAuth, BasicAuthRequireTls, ScramSha256, ClientCertificate], true),
            ["SCRAM-SHA-256-PLUS", "SCRAM-SHA-256", "EXTERNAL", "LOGIN", "PLAIN"]
        );
        assert_eq!(offered(&[Tls, ClientCertificate], false), [""; 0]);
        // `explain` uses `offers_auth`.
        let mut connector = ReceiveConnector::new("in");
        for mechanisms in [&[][..], &[Tls], &[Tls, BasicAuth], &[Tls, ScramSha256], &[Tls, ClientCertificate]] {
            for (require_tls, tls) in [(false, false), (false, true), (true, false), (true, true)] {
                connector.auth_mechanism = mechanisms.iter().copied().collect();
                connector.require_tls = require_tls;
                let offered = super::mechanisms(&connector, tls);
                assert_eq!(!offered.is_empty(), connector.offers_auth(tls), "{mechanisms:?} {require_tls} {tls}");
            }
        }
    }
}
