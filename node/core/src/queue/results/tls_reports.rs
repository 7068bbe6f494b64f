//! Sends the daily TLS reports that recipients' domains ask for (RFC 8460): one for each domain, day and node.

use std::net::{IpAddr, Ipv4Addr};
use std::sync::Arc;
use std::time::Duration;

use metrics::counter;
use posthouse_outbound::{DueReport, ReportAuthor};
use posthouse_policy::connector::ShadowPolicy;
use posthouse_runtime::clock::now_ms;
use posthouse_smtp::mail::{Envelope, ForwardPath, Mailbox, ReversePath, TlsDemand};
use posthouse_storage::spool::{NewMessage, SpoolError};

use super::dsn::CONNECTOR;
use super::tls_report_mail::ReportMail;
use crate::queue::TLS_REPORTS_TOTAL;
use crate::queue::shared::QueueShared;

/// How often ended days are looked for, and counts are stored.
const INTERVAL: Duration = Duration::from_secs(300);
/// RFC 8460 §4.1: reports are spread over the first hours of the next day.
const DELAY_MAX_MS: i64 = 4 * 3600 * 1000;

/// Sends reports until the queue stops.
pub(in crate::queue) async fn run(shared: Arc<QueueShared>) {
    let delay_ms = rand::random_range(0..DELAY_MAX_MS);
    loop {
        tokio::time::sleep(INTERVAL).await;
        if shared.may_deliver() {
            send_reports(&shared, now_ms().saturating_sub(delay_ms)).await;
        }
        shared.deps.outbound.save_report_counts().await;
    }
}

/// Queues the reports about all days that have ended at `now_ms`.
pub(in crate::queue) async fn send_reports(shared: &QueueShared, now_ms: i64) {
    let outbound = &shared.deps.outbound;
    for due in outbound.due_reports(now_ms) {
        let sender = shared.deps.view.borrow().state.settings.tls_report_sender.clone();
        let Some(sender) = sender else {
            outbound.finish_report(&due);
            continue;
        };
        match outbound.report_recipients(&due.domain).await {
            Ok(recipients) if recipients.is_empty() => {}
            Ok(recipients) => {
                if let Err(error) = queue_report(shared, &due, &sender, &recipients).await {
                    tracing::error!(domain = due.domain, %error, "a TLS report cannot be queued yet");
                    return;
                }
            }
            Err(error) => {
                tracing::debug!(domain = due.domain, %error, "whether a domain wants TLS reports is not known yet");
                continue;
            }
        }
        outbound.finish_report(&due);
    }
}

async fn queue_report(
    shared: &QueueShared,
    due: &DueReport,
    sender: &Mailbox,
    recipients: &[Mailbox],
) -> Result<(), SpoolError> {
    let (node, now_ms, (begin, end)) = (&shared.deps.node, now_ms(), due.span_secs());
    // The same after a crash, so that receivers recognise the second copy.
    let id = format!("tls.{begin}.{}.{}@{}", node.name, due.domain, node.fqdn);
    let (organization, contact) = (sender.domain().as_str(), sender.text());
    let author = ReportAuthor { organization, contact: &contact, report_id: &id };
    let compressed = shared.deps.outbound.compressed_report(due, author);
    let file = format!("{organization}!{}!{begin}!{end}!{}.json.gz", due.domain, node.name);
    let mail = ReportMail {
        from: sender,
        to: recipients,
        domain: &due.domain,
        id: &id,
        file: &file,
        now_ms,
        compressed: &compressed,
    };
    let (subject, bytes) = (mail.subject(), mail.bytes());
    let to = recipients.iter().cloned().map(ForwardPath::Mailbox);
    let envelope = Envelope {
        smtp_utf8: !bytes.is_ascii(),
        tls_demand: Some(TlsDemand::Waived),
        ..Envelope::new(ReversePath::Mailbox(sender.clone()), to)
    };
    let mut append = shared.spool.begin();
    let message_id = append.id();
    let message = NewMessage {
        envelope,
        original_sender: None,
        original_recipients: Vec::new(),
        held_by: None,
        message_id: format!("<{id}>"),
        source_addr: IpAddr::V4(Ipv4Addr::LOCALHOST),
        front: None,
        // As for reports to senders: signed, and never the cause of another report.
        connector: CONNECTOR.to_owned(),
        session_id: String::new(),
        helo: String::new(),
        user: None,
        tls: None,
        subject,
        header_sender: String::new(),
        shadow: ShadowPolicy::Prefer,
        size: bytes.len() as u64,
        received_at_ms: now_ms,
    };
    append.write(bytes).await?;
    append.commit(message).await?;
    counter!(TLS_REPORTS_TOTAL).increment(1);
    tracing::info!(message.id = %message_id, domain = due.domain, "TLS report queued");
    Ok(())
}
