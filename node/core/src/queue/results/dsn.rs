//! Reports to senders (delivery status notifications, RFC 3461 and 3464). A report is queued like any message, in the
//! batch that records the failure, so that a crash never loses or repeats one. Reports are sent from `<>`, and never
//! about another report (RFC 5321 §4.5.5).

use std::net::{IpAddr, Ipv4Addr};
use std::sync::Arc;

use posthouse_policy::connector::{ShadowPolicy, expansion_of, is_our_postmaster};
use posthouse_policy::route::SendConnector;
use posthouse_policy::state::StateView;
use posthouse_smtp::mail::dsn::{
    DSN_HEADER_BYTES_MAX, DSN_MESSAGE_BYTES_MAX, DSN_RECIPIENTS_MAX, FailedRecipient, FailureReport, GivenBack,
    ReportKind, failure_report,
};
use posthouse_smtp::mail::{
    BodyType, Envelope, EnvelopeRecipient, ForwardPath, Mailbox, OriginalRecipient, Reply, Ret, ReversePath, TlsDemand,
};
use posthouse_storage::spool::{BodyReader, DsnMessage, MessageId, MessageRecord, NewMessage};

use crate::queue::shared::QueueShared;

/// The connector name in the records of our own reports.
pub(super) const CONNECTOR: &str = "dsn";
/// The first part of their `Message-ID`.
const ID_PREFIX: &str = "dsn.";

/// A recipient that a report is about.
pub(in crate::queue) struct ReportedRecipient {
    /// Its position in the record.
    pub(in crate::queue) index: usize,
    pub(in crate::queue) recipient: String,
    pub(in crate::queue) reply: Reply,
    pub(in crate::queue) expired: bool,
    pub(in crate::queue) orcpt: Option<OriginalRecipient>,
}

/// Builds the reports about `recipients`: one for each [`DSN_RECIPIENTS_MAX`] of them, none if no address may get it.
pub(super) async fn build_reports(
    shared: &QueueShared,
    record: &MessageRecord,
    next_hop: &str,
    kind: ReportKind,
    recipients: &[ReportedRecipient],
    now_ms: i64,
) -> Vec<DsnMessage> {
    if recipients.is_empty() {
        return Vec::new();
    }
    let (node, view) = (&shared.deps.node, Arc::clone(&shared.deps.view.borrow()));
    let addressees = addressees(record, kind, &view);
    let (envelope, original_recipients) = aliased(record, &addressees, &view);
    let Some(to) = addressees.first().filter(|_| !envelope.recipients.is_empty()) else { return Vec::new() };
    let tls_demand = record.tls_demand.filter(|demand| *demand == TlsDemand::Required);
    // RFC 3461 §4.3: RET=FULL, if the message is small enough. A report consists of lines and cannot hold a binary
    // body.
    let whole = kind == ReportKind::Failed
        // RFC 8689 §5: the report may leave without encryption.
        && tls_demand.is_none()
        && record.ret == Some(Ret::Full)
        && record.length <= DSN_MESSAGE_BYTES_MAX
        && record.body != BodyType::BinaryMime;
    let _turn = shared.workload.report(record).await;
    // A report without the message's header is better than none.
    let returned_bytes = match shared.spool.open_message(record.id).await {
        Ok(Some(message)) if whole => read_whole(message.body).await,
        Ok(Some(message)) => message.body.into_header(DSN_HEADER_BYTES_MAX).await.unwrap_or_default(),
        Ok(None) | Err(_) => Vec::new(),
    };
    let mut given_back = if whole && !returned_bytes.is_empty() {
        GivenBack::Message(&returned_bytes)
    } else {
        GivenBack::Header(&returned_bytes)
    };
    // Services that require a login check the From field as well, see `reverse_path`.
    let postmaster = view.state.postmaster().filter(|postmaster| postmaster.is_ascii());
    let from = postmaster.map_or_else(|| format!("postmaster@{}", node.fqdn), Mailbox::text);
    let queue_id = record.id.to_string();
    let mut reports = Vec::new();
    for recipients in recipients.chunks(DSN_RECIPIENTS_MAX) {
        let failed: Vec<FailedRecipient> = recipients
            .iter()
            .map(|one| FailedRecipient {
                recipient: one.recipient.clone(),
                next_hop: (!next_hop.is_empty()).then(|| next_hop.to_owned()),
                is_from_inside: shared.is_from_trusted_client(record),
                reply: one.reply.clone(),
                expired: one.expired,
                orcpt: one.orcpt.clone(),
            })
            .collect();
        // The time alone is not unique: two attempts of a message may end in one millisecond, or one need several
        // reports.
        let unique = format!("{ID_PREFIX}{queue_id}.{now_ms}.{}", recipients.first().map_or(0, |one| one.index));
        let report = FailureReport {
            kind,
            unique: &unique,
            reporting_mta: node.fqdn.as_str(),
            from: &from,
            to,
            has_sender: !record.reverse_path.is_null(),
            queue_id: &queue_id,
            message_id: &record.message_id,
            subject: &record.subject,
            received_at_ms: record.received_at_ms,
            now_ms,
            envid: record.envid.as_deref(),
            failed: &failed,
            given_back,
        };
        let bytes = failure_report(&report);
        let message = NewMessage {
            envelope: Envelope {
                body: BodyType::EightBitMime,
                smtp_utf8: report.needs_smtp_utf8(),
                tls_demand,
                ..envelope.clone()
            },
            original_sender: None,
            original_recipients: original_recipients.clone(),
            held_by: None,
            message_id: format!("<{unique}@{}>", node.fqdn),
            source_addr: IpAddr::V4(Ipv4Addr::LOCALHOST),
            front: None,
            connector: CONNECTOR.to_owned(),
            session_id: String::new(),
            helo: String::new(),
            user: None,
            tls: None,
            subject: kind.subject(&record.subject),
            header_sender: String::new(),
            shadow: ShadowPolicy::Prefer,
            size: bytes.len() as u64,
            received_at_ms: now_ms,
        };
        reports.push(DsnMessage { message, bytes, about: recipients.iter().map(|one| one.index).collect() });
        // Only the first report returns the whole message: copies for thousands would fill memory and disk.
        given_back = given_back.header();
    }
    reports
}

/// The addresses that get a report: the sender if there is one, and for failures those in `dsn_copy_to`, since many
/// devices send from unread addresses or from `<>`.
fn addressees(record: &MessageRecord, kind: ReportKind, view: &StateView) -> Vec<Mailbox> {
    let is_report = is_report(record);
    // A report of another cluster that was submitted with a login has a sender (see `reverse_path`), and gets no
    // answer. One that a mailing list or a person forwards has a sender too, who gets one.
    if is_own_report(record) || (is_report && record.user.is_some()) {
        return Vec::new();
    }
    let sender = record.reverse_path.mailbox();
    let mut all: Vec<Mailbox> = sender.cloned().into_iter().collect();
    if kind == ReportKind::Failed && !is_report {
        let copies = view.state.settings.dsn_copy_to.iter();
        all.extend(copies.filter(|copy| Some(*copy) != sender).cloned());
    }
    all
}

/// The envelope of a report, and the addressees that aliases have replaced. The aliases of the message's connector apply
/// to its sender only.
fn aliased(record: &MessageRecord, addressees: &[Mailbox], view: &StateView) -> (Envelope, Vec<String>) {
    let (mut envelope, mut originals) = (Envelope::new(ReversePath::Null, []), Vec::new());
    for addressee in addressees {
        let connector = if record.reverse_path.mailbox() == Some(addressee) { record.connector.as_str() } else { "" };
        let recipient = EnvelopeRecipient::from(ForwardPath::Mailbox(addressee.clone()));
        match expansion_of(connector, addressee, view) {
            Some(expansion) => {
                originals.push(addressee.text());
                envelope.discarded.extend(expansion.dropped.iter().map(Mailbox::text));
                envelope
                    .recipients
                    .extend(recipient.replaced_by(expansion.results.into_iter().map(|one| one.mailbox).collect()));
            }
            None if is_our_postmaster(addressee, view) => envelope.recipients.push(ForwardPath::Postmaster.into()),
            None => envelope.recipients.push(recipient),
        }
    }
    envelope.remove_duplicates();
    (envelope, originals)
}

/// The sender for `MAIL`. A service that requires a login accepts only senders that the login may use, not `<>` (RFC
/// 6409 §6.1): our own reports are sent there from the postmaster address. Their records keep `<>`, so that no report
/// is ever made about them.
pub(in crate::queue) fn reverse_path<'a>(
    record: &'a MessageRecord,
    route: Option<&SendConnector>,
    postmaster: Option<&'a Mailbox>,
) -> Option<&'a Mailbox> {
    let logs_in = route.is_some_and(|route| route.auth.is_some());
    let substitute = || postmaster.filter(|address| logs_in && address.is_ascii() && is_own_report(record));
    record.reverse_path.mailbox().or_else(substitute)
}

/// Whether a message is a report of this cluster or of another one. A report about it could fail as well, without end.
///
/// Reports that come from outside, forwarded or relayed, are recognised by their `Message-ID`. A client that imitates
/// it only suppresses reports about its own message, as `NOTIFY=NEVER` does.
fn is_report(record: &MessageRecord) -> bool {
    let about = record.message_id.trim_start_matches('<').strip_prefix(ID_PREFIX).and_then(|id| id.split('.').next());
    is_own_report(record) || about.is_some_and(|id| id.parse::<MessageId>().is_ok())
}

/// Whether a message is a report that this cluster made and still has. No session can create such a record.
pub(in crate::queue) fn is_own_report(record: &MessageRecord) -> bool {
    record.connector == CONNECTOR && record.session_id.is_empty()
}

/// A message that is known to be small; empty if it cannot be read.
async fn read_whole(mut body: BodyReader) -> Vec<u8> {
    let mut message = Vec::new();
    loop {
        match body.next_chunk().await {
            Ok(Some(piece)) => message.extend_from_slice(&piece),
            Ok(None) => return message,
            Err(_) => return Vec::new(),
        }
    }
}
