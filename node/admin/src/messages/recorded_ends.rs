//! Deletes messages from quarantine whose end the records show. They come from an old disk or a restored snapshot, and
//! the spool that knew of their delivery is gone. Without such a record they wait for an administrator.

use std::sync::Arc;
use std::time::Duration;

use posthouse_runtime::tick::tick;
use posthouse_storage::spool::{Disposal, MessageId, QuarantineReason, SpoolError, UnknownCopy, recorded_ends};
use tokio::time::Instant;

use crate::context::Context;
use crate::records::reading::Reading;

/// The pause between two looks doubles from the first value to the second: records may still be on their way.
const PAUSE_MIN: Duration = Duration::from_secs(1);
const PAUSE_MAX: Duration = Duration::from_secs(30);
/// Messages that are looked up at once.
const PAGE_ENTRIES: usize = 1_000;

/// Runs until the scope ends.
pub async fn clear_quarantine(context: Arc<Context>) {
    let mut known = 0;
    let mut pause = PAUSE_MIN;
    let mut due_at = Instant::now();
    loop {
        tick(PAUSE_MIN).await;
        let quarantined = context.spool.stats().quarantined;
        if quarantined != known {
            (known, pause, due_at) = (quarantined, PAUSE_MIN, Instant::now());
        }
        if quarantined == 0 || Instant::now() < due_at {
            continue;
        }
        if let Err(error) = delete_ended(&context).await {
            tracing::debug!(%error, "the quarantine could not be compared with the records");
        }
        due_at = Instant::now() + pause;
        pause = (pause * 2).min(PAUSE_MAX);
    }
}

async fn delete_ended(context: &Context) -> Result<(), SpoolError> {
    let mut entries = context.spool.quarantine().entries().await?;
    entries.retain(|entry| entry.reason == QuarantineReason::Unknown(UnknownCopy::OlderThanTracking));
    if entries.is_empty() {
        return Ok(());
    }
    let mut reading = Reading::begin(context, false).await;
    for page in entries.chunks(PAGE_ENTRIES) {
        let ids: Vec<MessageId> = page.iter().map(|entry| entry.id).collect();
        let ended = reading.read(move |store| recorded_ends(store, &ids)).await;
        if ended.is_empty() {
            continue;
        }
        let copies = context.spool.copies();
        let disposals = ended.iter().map(|id| (*id, Disposal::End(Vec::new()))).collect();
        copies.dispose((copies.epoch(), None), "", disposals).await?;
        tracing::info!(messages = ended.len(), "messages were deleted from quarantine: the records have their ends");
    }
    Ok(())
}
