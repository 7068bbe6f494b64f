//! Queues the content of a stored message once more, as a new message.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use posthouse_policy::connector::ShadowPolicy;
use posthouse_runtime::shutdown::run_blocking;
use posthouse_smtp::mail::convert::HEADER_BYTES_MAX;

use super::readdress::{Readdressed, ResendOrder, with_author_of_today};
use super::retained::RESENDS_MAX;
use crate::spool::db::reader;
use crate::spool::{
    MessageId, MessageRecord, MessageUpdate, NewMessage, Parent, Recipient, Spool, SpoolError, TrackingEvent,
    TrackingEventKind,
};

/// A stored message, and the recipients to whom it can be sent again.
pub(in crate::spool) struct Resend {
    pub(super) record: MessageRecord,
    addresses: Readdressed,
}

impl Spool {
    /// Checks that `record` can be queued again for the recipients that are meant. `None` without such a recipient.
    pub(super) async fn prepare_resend(
        &self,
        record: MessageRecord,
        is_meant: impl Fn(&Recipient) -> bool,
        order: ResendOrder<'_>,
    ) -> Result<Option<Resend>, SpoolError> {
        if !record.recipients.iter().any(&is_meant) {
            return Ok(None);
        }
        let addresses = order.readdress(&record, is_meant);
        if addresses.envelope.recipients.is_empty() {
            return Err(SpoolError::NoRecipient { id: record.id });
        }
        let (store, bytes) = (Arc::clone(&self.store), record.length.saturating_mul(RESENDS_MAX as u64));
        if !run_blocking(move || store.has_room_for(bytes)).await {
            return Err(SpoolError::Tight);
        }
        Ok(Some(Resend { record, addresses }))
    }

    /// Queues the new message, and returns its id.
    pub(super) async fn queue_again(
        &self,
        Resend { record, addresses: Readdressed { envelope, earlier } }: Resend,
        shadow: ShadowPolicy,
        at_ms: i64,
        order: ResendOrder<'_>,
    ) -> Result<MessageId, SpoolError> {
        let store = Arc::clone(&self.store);
        let opened = run_blocking(move || reader::body_of(&store, &record).map(|body| (record, body)));
        let (record, mut body) = opened.await?;
        let mut resent = self.begin();
        // The administrator waits for the answer.
        resent.compaction_wait_max = Duration::ZERO;
        resent.parent = Some(Parent::ResendOf(record.id));
        let new_id = resent.id();
        resent.earlier_recipients = earlier.into_iter().collect();
        let (mut start, mut header_end) = (Vec::new(), None);
        while header_end.is_none()
            && start.len() < HEADER_BYTES_MAX
            && let Some(chunk) = body.next_chunk().await?
        {
            start.extend(chunk);
            header_end = start.windows(4).position(|four| four == b"\r\n\r\n").map(|at| at + 2);
        }
        if let Some(end) = header_end
            && let Some(header) = order.view.and_then(|view| with_author_of_today(view, &record, &start[..end]))
        {
            start.splice(..end, header);
        }
        resent.write(start).await?;
        while let Some(chunk) = body.next_chunk().await? {
            resent.write(chunk).await?;
        }
        let originals: BTreeSet<String> = envelope
            .recipients
            .iter()
            .flat_map(|one| one.originals.clone())
            .chain(record.original_recipients)
            .collect();
        let message = NewMessage {
            original_sender: record
                .original_sender
                .or(Some(record.reverse_path))
                .filter(|own| *own != envelope.reverse_path),
            original_recipients: originals.into_iter().collect(),
            envelope,
            held_by: None,
            message_id: record.message_id,
            source_addr: record.source_addr,
            front: record.front,
            connector: record.connector,
            session_id: record.session_id,
            helo: record.helo,
            user: record.user,
            tls: None,
            subject: record.subject,
            header_sender: record.header_sender,
            shadow,
            size: record.length,
            received_at_ms: at_ms,
        };
        resent.commit(message).await?;
        self.note_resent(new_id, at_ms, format!("{} once more: {}", record.id, order.by)).await?;
        Ok(new_id)
    }

    pub(super) async fn note_resent(&self, id: MessageId, at_ms: i64, detail: String) -> Result<(), SpoolError> {
        let node = self.store.node_name.clone();
        let event = TrackingEvent { at_ms, event: TrackingEventKind::Resent, node, detail, ..TrackingEvent::default() };
        self.update(MessageUpdate { events: vec![event], ..MessageUpdate::new(id, at_ms) }).await.map(drop)
    }
}
