//! Finds out what would happen to a message on a route, without sending one: for `posthousectl route test`.

use std::net::SocketAddr;
use std::time::Duration;

use posthouse_outbound::{ConnectStage, Connection, Outbound, Probe, TlsFindings};
use posthouse_policy::route::SendConnector;
use posthouse_smtp::mail::Domain;
use tokio::time::{Instant, timeout_at};

use crate::queue::handle::QueueHandle;

/// The result of a test.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct RouteTest {
    /// Whether a next hop would be tried; with a connection test, whether one accepted the connection.
    pub deliverable: bool,
    /// The message would return to its sender at once.
    pub is_returned: bool,
    /// What would happen, as text.
    pub verdict: String,
    /// Why the message would not be sent; else empty.
    pub cause: String,
    /// The next hop that accepted the connection, whether with TLS, and the user of the login; else empty.
    pub connected: String,
    pub connected_to: Option<SocketAddr>,
    /// What TLS had to prove on that connection.
    pub tls_rule: String,
    /// Where the connection failed, if that is known.
    pub failed_at: Option<ConnectStage>,
    pub probe: Probe,
}

impl QueueHandle {
    /// Finds the next hops of `route` for `domain`. With `connect` also connects to the first that can be used. After
    /// `patience` the result names what has not answered.
    pub async fn test_route(
        &self,
        route: &SendConnector,
        domain: &Domain,
        connect: bool,
        patience: Duration,
    ) -> RouteTest {
        let (outbound, mx_domain, until) = (self.outbound(), route.mx.then_some(domain), Instant::now() + patience);
        let late = |what: String| {
            let cause = format!("{what} did not answer within {}s", patience.as_secs_f32());
            (format!("would wait: {cause}; to wait longer, add --timeout 6m"), cause)
        };
        let Ok(probe) = timeout_at(until, outbound.probe(route, mx_domain)).await else {
            let (verdict, cause) = late(format!("the name servers ({})", outbound.dns.server_list()));
            return RouteTest { verdict, cause, ..RouteTest::default() };
        };
        let mut tested = RouteTest::of(route, probe);
        if !(connect && tested.deliverable) {
            return tested;
        }
        match timeout_at(until, outbound.connect_again(route, mx_domain)).await {
            Ok(Ok(connection)) => {
                tested.note_connection(route, &connection);
                let _ = timeout_at(until, connection.quit()).await;
            }
            Ok(Err(none)) => {
                tested.failed_at = Some(none.stage);
                let why = none.reply.reason();
                let advice = outbound.tls.advice(route, &none).map(|advice| format!("; {advice}")).unwrap_or_default();
                tested.cause = format!("{why}{advice}");
                (tested.deliverable, tested.verdict) = (false, format!("would wait: {}", tested.cause));
            }
            Err(_) => (tested.deliverable, (tested.verdict, tested.cause)) = (false, late("the next hops".to_owned())),
        }
        tested.note_failures(outbound, route);
        tested
    }
}

impl RouteTest {
    fn of(route: &SendConnector, probe: Probe) -> Self {
        let deliverable = !probe.hops.is_empty();
        let is_returned = !deliverable && !probe.unusable.is_empty() && probe.unusable.iter().all(|one| one.lasting);
        let cause = match probe.unusable.first() {
            _ if deliverable => String::new(),
            _ if is_returned => probe.unusable.iter().map(|one| one.reply.to_string()).collect::<Vec<_>>().join("; "),
            Some(first) => first.reply.reason(),
            None => format!("route \"{}\" has no next hop", route.name),
        };
        let verdict = match probe.hops.first() {
            Some((hop, ..)) => would_be_sent(&hop.label(), route),
            None if is_returned => format!("would be returned to its sender at once: {cause}"),
            None => format!("would wait: {cause}"),
        };
        Self { deliverable, is_returned, verdict, cause, probe, ..Self::default() }
    }

    fn note_connection(&mut self, route: &SendConnector, connection: &Connection) {
        let how = if connection.is_secure() { "with TLS" } else { "in clear text" };
        let login = route.auth.as_ref().map(|auth| format!(", logged in as {}", auth.user)).unwrap_or_default();
        let TlsFindings { rule, shown } = connection.tls_findings();
        let shown = if shown.is_empty() { String::new() } else { format!(": {shown}") };
        // It may not be the first next hop.
        self.verdict = would_be_sent(connection.next_hop(), route);
        self.connected = format!("{} {how}{login}{shown}", connection.next_hop());
        (self.connected_to, self.tls_rule) = (Some(connection.addr()), rule.clone());
    }

    /// Marks the next hops that failed in this test, in place of those that had failed before it.
    fn note_failures(&mut self, outbound: &Outbound, route: &SendConnector) {
        for (hop, _, has_failed) in &mut self.probe.hops {
            *has_failed = outbound.is_skipped(route, hop);
        }
    }
}

fn would_be_sent(next_hop: &str, route: &SendConnector) -> String {
    format!("would be sent to {next_hop} via route \"{}\"", route.name)
}
