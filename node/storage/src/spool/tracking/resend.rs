//! Queues the content of a stored message once more, as a new message.

use std::sync::Arc;
use std::time::Duration;

use posthouse_policy::connector::ShadowPolicy;
use posthouse_runtime::shutdown::run_blocking;
use posthouse_smtp::mail::{Envelope, EnvelopeRecipient};

use super::retained::RESENDS_MAX;
use crate::spool::db::reader;
use crate::spool::{
    MessageId, MessageRecord, MessageUpdate, NewMessage, Parent, Recipient, Spool, SpoolError, TrackingEvent,
    TrackingEventKind,
};

/// A stored message, and the recipients to whom it can be sent again.
pub(in crate::spool) struct Resend {
    pub(super) record: MessageRecord,
    recipients: Vec<EnvelopeRecipient>,
}

impl Spool {
    /// Checks that `record` can be queued again for the recipients that are meant. `None` without such a recipient.
    pub(super) async fn prepare_resend(
        &self,
        record: MessageRecord,
        is_meant: impl Fn(&Recipient) -> bool,
    ) -> Result<Option<Resend>, SpoolError> {
        let recipients = record.recipients.iter().filter(|one| is_meant(one));
        let recipients: Vec<_> = recipients
            .map(|one| EnvelopeRecipient { path: one.path.clone(), notify: one.notify, orcpt: one.orcpt.clone() })
            .collect();
        if recipients.is_empty() {
            return Ok(None);
        }
        let (store, bytes) = (Arc::clone(&self.store), record.length.saturating_mul(RESENDS_MAX as u64));
        if !run_blocking(move || store.has_room_for(bytes)).await {
            return Err(SpoolError::Tight);
        }
        Ok(Some(Resend { record, recipients }))
    }

    /// Queues the new message, and returns its id.
    pub(super) async fn queue_again(
        &self,
        Resend { record, recipients }: Resend,
        shadow: ShadowPolicy,
        at_ms: i64,
        by: &str,
    ) -> Result<MessageId, SpoolError> {
        let store = Arc::clone(&self.store);
        let opened = run_blocking(move || reader::body_of(&store, &record).map(|body| (record, body)));
        let (record, mut body) = opened.await?;
        let mut resent = self.begin();
        // The administrator waits for the answer.
        resent.compaction_wait_max = Duration::ZERO;
        resent.parent = Some(Parent::ResendOf(record.id));
        let new_id = resent.id();
        while let Some(chunk) = body.next_chunk().await? {
            resent.write(chunk).await?;
        }
        let envelope = Envelope {
            reverse_path: record.reverse_path,
            recipients,
            discarded: Vec::new(),
            body: record.body,
            declared_size: None,
            smtp_utf8: record.smtp_utf8,
            ret: record.ret,
            envid: record.envid,
            tls_demand: record.tls_demand,
        };
        let message = NewMessage {
            envelope,
            original_sender: record.original_sender,
            original_recipients: record.original_recipients,
            held_by: None,
            message_id: record.message_id,
            source_addr: record.source_addr,
            front: record.front,
            connector: record.connector,
            session_id: record.session_id,
            helo: String::new(),
            user: record.user,
            tls: None,
            subject: record.subject,
            header_sender: record.header_sender,
            shadow,
            size: record.length,
            received_at_ms: at_ms,
        };
        resent.commit(message).await?;
        self.note_resent(new_id, at_ms, format!("{} once more: {by}", record.id)).await?;
        Ok(new_id)
    }

    pub(super) async fn note_resent(&self, id: MessageId, at_ms: i64, detail: String) -> Result<(), SpoolError> {
        let node = self.store.node_name.clone();
        let event = TrackingEvent { at_ms, event: TrackingEventKind::Resent, node, detail, ..TrackingEvent::default() };
        self.update(MessageUpdate { events: vec![event], ..MessageUpdate::new(id, at_ms) }).await.map(drop)
    }
}
