//! The test message. It has a fixed text and one recipient, so it cannot carry a caller's content. From the spool on it
//! is a message like any other: copied, signed, routed, tracked and counted.

use std::net::Ipv4Addr;

use posthouse_core::queue::TEST_CONNECTOR;
use posthouse_policy::connector::ShadowPolicy;
use posthouse_policy::route::{MessageFacts, SendConnector};
use posthouse_policy::state::ClusterState;
use posthouse_proto::v1;
use posthouse_runtime::clock::now_ms;
use posthouse_smtp::mail::trace_header::date_rfc5322;
use posthouse_smtp::mail::{Envelope, ForwardPath, Mailbox, ReversePath};
use posthouse_storage::spool::NewMessage;
use tonic::Status;

use crate::context::Context;
use crate::context::recent_tests::PER_MINUTE_MAX;
use crate::problem::{invalid, reject};

const SUBJECT: &str = "Test message from Posthouse";
const TEXT: &str = "An administrator sent this message to test the mail relay.\r\nIt needs no answer.\r\n";

pub(crate) async fn send(context: &Context, recipient: &str) -> Result<v1::SendTestMessageReply, Status> {
    let to = Mailbox::parse(recipient.trim()).map_err(|error| {
        invalid(
            "PH-ROUTE-005",
            "the recipient is not a mail address",
            error,
            "name one address, such as it@corp.example",
        )
    })?;
    let (view, node, facts) = (context.view(), &context.node_name, (context.local_facts)());
    let route_of = |sender: &ReversePath| {
        let found = view.routes.find(MessageFacts { domain: to.domain(), sender, connector: TEST_CONNECTOR });
        found.ok_or_else(|| not_sent(format!("no route is for {}", to.domain())))
    };
    let fqdn = &context.queue.outbound().fqdn;
    let from = sender(&view.state, route_of(&ReversePath::Null)?, fqdn)
        .ok_or_else(|| not_sent("no postmaster address is set"))?;
    let mut envelope = Envelope::new(ReversePath::Mailbox(from.clone()), [ForwardPath::Mailbox(to.clone())]);
    let route = route_of(&envelope.reverse_path)?.name.clone();
    if !facts.ready {
        return Err(not_sent(format!("{node} accepts no mail: {}", facts.reason)));
    }
    if !context.test_messages.admit() {
        return Err(not_sent(format!("{node} takes {PER_MINUTE_MAX} test messages a minute; try again in a minute")));
    }
    let (mut append, received_at_ms) = (context.spool.begin(), now_ms());
    let (id, from, to, date) = (append.id().to_string(), from.text(), to.text(), date_rfc5322(received_at_ms));
    let message_id = format!("<{id}@{fqdn}>");
    let content = format!(
        "From: <{from}>\r\nTo: <{to}>\r\nSubject: {SUBJECT}\r\nDate: {date}\r\nMessage-ID: {message_id}\r\n\
         Auto-Submitted: auto-generated\r\n\r\n{TEXT}"
    );
    envelope.smtp_utf8 = !content.is_ascii();
    let message = NewMessage {
        envelope,
        original_sender: None,
        original_recipients: Vec::new(),
        held_by: None,
        message_id,
        source_addr: Ipv4Addr::LOCALHOST.into(),
        front: None,
        connector: TEST_CONNECTOR.to_owned(),
        // Reports count only messages with a session.
        session_id: id.clone(),
        helo: String::new(),
        user: None,
        tls: None,
        subject: SUBJECT.to_owned(),
        header_sender: String::new(),
        shadow: ShadowPolicy::Prefer,
        size: content.len() as u64,
        received_at_ms,
    };
    append.write(content.into_bytes()).await.map_err(not_sent)?;
    append.commit(message).await.map_err(not_sent)?;
    tracing::info!(message.id = id, "test message queued");
    Ok(v1::SendTestMessageReply { id, sender: from, route })
}

/// The sender that the next hop is most likely to accept.
pub(super) fn sender(state: &ClusterState, route: &SendConnector, fqdn: &str) -> Option<Mailbox> {
    let login = route.auth.as_ref().and_then(|auth| Mailbox::parse(&auth.user).ok());
    let domain = state.domains.keys().next().map_or(fqdn, |name| name.trim_start_matches("*."));
    let named = route.rewrite_from.clone().or(login).or_else(|| state.settings.postmaster.clone());
    named.or_else(|| Mailbox::parse(&format!("postmaster@{domain}")).ok())
}

fn not_sent(cause: impl ToString) -> Status {
    reject("PH-MSG-002", "the test message was not sent", cause)
}
