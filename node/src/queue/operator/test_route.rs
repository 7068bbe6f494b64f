//! Finds out what would happen to a message on a route, without sending one: for `posthousectl route test`.

use posthouse_outbound::Probe;
use posthouse_policy::route::SendConnector;
use posthouse_smtp::mail::Domain;

use crate::queue::handle::QueueHandle;

/// The result of a test.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct RouteTest {
    /// Whether a next hop would be tried; with a connection test, whether one accepted the connection.
    pub deliverable: bool,
    /// What would happen, as text.
    pub verdict: String,
    /// The next hop that accepted the connection, whether with TLS, and the user of the login; else empty.
    pub connected: String,
    pub probe: Probe,
}

impl QueueHandle {
    /// Finds the next hops of `route` for `domain`. With `connect` also connects to the first that can be used.
    pub async fn test_route(&self, route: &SendConnector, domain: &Domain, connect: bool) -> RouteTest {
        let outbound = self.outbound();
        let mx_domain = route.mx.then_some(domain);
        let probe = outbound.probe(route, mx_domain).await;
        let mut tested = RouteTest { deliverable: !probe.hops.is_empty(), ..RouteTest::default() };
        tested.verdict = match (probe.hops.first(), probe.unusable.first()) {
            (Some((hop, ..)), _) => format!("would be sent to {} via route \"{}\"", hop.label(), route.name),
            (None, _) if !probe.unusable.is_empty() && probe.unusable.iter().all(|one| one.lasting) => {
                let why = probe.unusable.iter().map(|one| one.reply.to_string()).collect::<Vec<_>>();
                format!("would be returned to its sender at once: {}", why.join("; "))
            }
            (None, Some(first)) => format!("would wait: {}", first.reply.reason()),
            (None, None) => format!("would wait: route \"{}\" has no next hop", route.name),
        };
        if connect && tested.deliverable {
            match outbound.connect_again(route, mx_domain).await {
                Ok(connection) => {
                    let how = if connection.is_secure() { "with TLS" } else { "in clear text" };
                    let login = route.auth.as_ref().map(|auth| format!(", logged in as {}", auth.user));
                    tested.connected = format!("{} {how}{}", connection.next_hop(), login.unwrap_or_default());
                    if !connection.tls_findings().shown.is_empty() {
                        tested.connected += &format!(": {}", connection.tls_findings().shown);
                    }
                    connection.quit().await;
                }
                Err(none) => {
                    tested.deliverable = false;
                    let mut why = none.reply.reason();
                    if let Some(advice) = outbound.tls.advice(route, &why) {
                        why = format!("{why}; {advice}");
                    }
                    tested.verdict = format!("would wait: {why}");
                }
            }
        }
        tested.probe = probe;
        tested
    }
}
