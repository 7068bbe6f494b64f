//! Returns a message to its sender that no member has whole. Its envelope is known, and nothing else.

use posthouse_runtime::clock::now_ms;
use posthouse_smtp::mail::Notify;
use posthouse_smtp::mail::dsn::ReportKind;
use posthouse_storage::spool::{
    MessageId, MessageUpdate, QuarantineReason, RecipientOutcome, RecipientState, SpoolError, TrackingEvent,
    TrackingEventKind,
};

use super::dsn::{ReportedRecipient, build_reports};
use crate::queue::QueueHandle;

impl QueueHandle {
    /// Fails the pending recipients of a damaged message, and queues the reports. The message stays in quarantine.
    ///
    /// # Errors
    /// When the disk fails.
    pub async fn report_damaged(&self, id: MessageId) -> Result<(), SpoolError> {
        let (spool, at_ms) = (self.spool(), now_ms());
        if !spool.records(vec![id]).await?.is_empty() {
            spool.quarantine().add(id, at_ms, "its content cannot be read").await?;
            self.forget([id]);
        }
        let found = spool.copies().examine(vec![id], false).await.into_iter().flat_map(|found| found.records);
        let Some(record) = found.filter_map(|found| found.record).next() else { return Ok(()) };
        let reply = QuarantineReason::beyond_repair_reply();
        let mut update = MessageUpdate::new(id, at_ms);
        let mut reported = Vec::new();
        for (index, recipient) in record.pending() {
            let (text, state) = (recipient.path.text(), RecipientState::Failed);
            update.outcomes.push(RecipientOutcome {
                index,
                state,
                reply: reply.reason(),
                next_attempt_ms: 0,
                unreached: false,
                delay_reported: false,
                attempted: false,
            });
            update.events.push(TrackingEvent {
                at_ms,
                event: TrackingEventKind::Failed,
                node: self.node_name().to_owned(),
                recipient: text.clone(),
                reply: reply.reason(),
                ..TrackingEvent::default()
            });
            if Notify::wants_failure(recipient.notify) {
                let orcpt = recipient.orcpt.clone();
                reported.push(ReportedRecipient {
                    index,
                    recipient: text,
                    reply: reply.clone(),
                    expired: false,
                    orcpt,
                });
            }
        }
        update.reports = build_reports(self.shared(), &record, "", ReportKind::Failed, &reported, at_ms).await;
        if spool.quarantine().fail(update).await? {
            tracing::error!(message.id = %id, "no member has this message whole: it is returned to its sender");
        }
        Ok(())
    }
}
