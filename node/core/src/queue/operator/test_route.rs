//! Finds out what would happen to a message on a route, without sending one: for `posthousectl route test`.

use std::net::SocketAddr;
use std::time::Duration;

use posthouse_outbound::{
    ConnectStage, Connection, Outbound, Outcome, Probe, ReplySubject, TlsFindings, reply_meaning, reply_subject,
};
use posthouse_policy::route::SendConnector;
use posthouse_smtp::mail::{Domain, Mailbox};
use tokio::time::{Instant, timeout_at};

use crate::queue::handle::QueueHandle;

/// How far a test goes.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum TestDepth {
    /// It finds the next hops.
    Names,
    /// It also connects to the first that can be used, with TLS and login.
    Connection,
    /// It also sends `MAIL` and `RCPT`. The queue learns nothing from the replies.
    Recipient { sender: Option<Mailbox>, recipient: Mailbox },
}

/// The result of a test.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct RouteTest {
    /// Whether a next hop would be tried, and has accepted as much as the test has sent.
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
    /// The next hop refuses the mail for the name in `EHLO`.
    pub refuses_ehlo: bool,
    pub probe: Probe,
}

impl QueueHandle {
    /// Finds the next hops of `route` for `domain`, and tries them. After `patience` the result names what has not
    /// answered.
    pub async fn test_route(
        &self,
        route: &SendConnector,
        domain: &Domain,
        depth: &TestDepth,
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
        if *depth == TestDepth::Names || !tested.deliverable {
            return tested;
        }
        match timeout_at(until, outbound.connect_again(route, mx_domain)).await {
            Ok(Ok(mut connection)) => {
                tested.note_connection(route, &connection);
                if let TestDepth::Recipient { sender, recipient } = depth {
                    let from = sender.as_ref().map(Mailbox::text).unwrap_or_default();
                    let addresses = format!("from <{from}> to <{}>", recipient.text());
                    match timeout_at(until, connection.test_recipient(from, recipient.text())).await {
                        Ok(Some(outcome)) => tested.note_outcome(route, connection.next_hop(), &addresses, &outcome),
                        Ok(None) | Err(_) => {
                            (tested.verdict, tested.cause) = late(connection.next_hop().to_owned());
                            tested.deliverable = false;
                        }
                    }
                }
                let _ = timeout_at(until, connection.quit()).await;
            }
            Ok(Err(none)) => {
                tested.failed_at = Some(none.stage);
                tested.cause = none.reply.reason();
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

    fn note_outcome(&mut self, route: &SendConnector, next_hop: &str, addresses: &str, outcome: &Outcome) {
        if let Outcome::Delivered { .. } = outcome {
            self.connected = format!("{}; it accepts mail {addresses}", self.connected);
            return;
        }

        // The queue keeps a message that is refused for a known reason of ours.
        let meaning = reply_meaning(route, next_hop, outcome.reply());
        let reason = meaning.map(|meaning| format!(" ({})", meaning.reason)).unwrap_or_default();
        self.deliverable = false;
        // Postfix refuses a name or a sender only at `RCPT`.
        let subject = reply_subject(outcome);
        self.refuses_ehlo = subject == Some(ReplySubject::EhloName);
        let names_sender = subject == Some(ReplySubject::SenderAddress);
        let is_about_recipient = matches!(outcome, Outcome::Failed { is_about_recipient: true, .. }) && !names_sender;
        self.failed_at = is_about_recipient.then_some(ConnectStage::Recipient);
        self.is_returned = matches!(outcome, Outcome::Failed { .. }) && meaning.is_none();
        self.cause = format!("{next_hop} refuses mail {addresses}: {}{reason}", outcome.reply().reason());
        let fate = if self.is_returned { "would be returned to its sender" } else { "would wait" };
        self.verdict = format!("{fate}: {}", self.cause);
        if matches!(outcome, Outcome::Failed { .. }) && !is_about_recipient && !self.refuses_ehlo {
            self.verdict.push_str("; that is its reply to the sender, and --sender tries another");
        }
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
