//! Compares the messages of this node with the copies on its shadow, and closes the gaps: after a new connection, when
//! messages were accepted with one copy, and once a day. A message that is damaged here is replaced by its copy.

use std::collections::BTreeMap;
use std::sync::atomic::Ordering;
use std::sync::{Arc, PoisonError};
use std::time::Duration;

use posthouse_proto::v1 as pb;
use posthouse_proto::v1::shadow_client::ShadowClient;
use posthouse_runtime::clock::now_ms;
use posthouse_runtime::system::small_in_simulation;
use posthouse_storage::spool::{CopyEntry, CopyLink, FinishedMessage, MessageFate, MessageId, SpoolError};
use tokio::time::Instant;
use tonic::transport::Channel;

use super::sender::Target;
use super::{Complete, Shared, wire};

/// Messages compared at a time.
const PAGE_ENTRIES: usize = small_in_simulation(10_000, 7);
/// Messages sent at a time. New messages go between them.
const SENT_AT_ONCE: usize = 200;
/// Pause between two pages: new messages come first.
const PAGE_PAUSE: Duration = Duration::from_millis(50);
const PAGE_TIMEOUT: Duration = Duration::from_secs(30);
const INTERVAL: Duration = Duration::from_secs(24 * 3600);
/// As above, after a comparison that could not send everything.
const AGAIN: Duration = Duration::from_secs(10);
/// How often it is checked whether there is a reason for the next comparison.
const CHECK_INTERVAL: Duration = Duration::from_millis(500);
/// Pause after a comparison, as a multiple of its duration: on a slow link, new messages need the time.
const REST: u32 = 4;
const REST_MAX: Duration = Duration::from_secs(20);
/// The shadow may know of a message that is still being written here. After this time it is not.
const WRITTEN_AFTER_MS: i64 = 60_000;

/// Why a comparison ended early.
#[derive(Debug, thiserror::Error)]
enum CompareError {
    #[error(transparent)]
    Spool(#[from] SpoolError),
    #[error("{0}")]
    Call(#[from] tonic::Status),
    #[error("no answer in time")]
    Timeout,
    #[error("the other node is not ready")]
    NotReady,
}

/// What has changed when the copies must be compared again.
#[derive(Clone, Copy, PartialEq, Eq)]
struct Reasons {
    /// Other messages should have copies.
    changes: u64,
    /// The other node lacks something, although the connection goes on.
    gaps: u64,
    /// Messages may have been found damaged.
    quarantined: u64,
}

impl Reasons {
    fn now(shared: &Shared) -> Self {
        let spool = &shared.deps.spool;
        let changes = shared.link.changes.load(Ordering::SeqCst);
        Self { changes, gaps: spool.copies().gaps(), quarantined: spool.stats().quarantined }
    }
}

/// Compares again and again, as long as the connection lasts. Returns after an error.
pub(super) async fn run(shared: &Arc<Shared>, target: &Target, link: &CopyLink, mut client: ShadowClient<Channel>) {
    loop {
        // What comes during the comparison counts for the next one.
        let (known, began) = (Reasons::now(shared), Instant::now());
        let compared = compare(shared, target, &mut client).await;
        if !link.is_open() {
            return;
        }
        let mut interval = INTERVAL;
        match compared {
            Ok(true) => {
                let Reasons { changes, gaps, .. } = known;
                let complete = Complete { changes, gaps, shadow: target.id, epoch: target.epoch };
                *shared.link.complete.lock().unwrap_or_else(PoisonError::into_inner) = Some(complete);
            }
            Ok(false) => interval = AGAIN,
            Err(error) => {
                tracing::warn!(node = target.name, %error, "the copies of this node's messages could not be compared");
                return;
            }
        }
        if let Err(error) = until_needed(shared, known, (began.elapsed() * REST).min(REST_MAX), interval).await {
            tracing::warn!(node = target.name, %error, "messages could not be sent to another node again");
            return;
        }
    }
}

/// Returns when the copies must be compared again: after `rest` if something is missing, at once if other messages
/// should have copies, and always after `interval`. Not while the other node is behind. Sends messages for which
/// clients wait meanwhile.
async fn until_needed(shared: &Shared, known: Reasons, rest: Duration, interval: Duration) -> Result<(), SpoolError> {
    let (spool, began) = (&shared.deps.spool, Instant::now());
    loop {
        send(shared, spool.copies().unsent(), Vec::new()).await?;
        let now = Reasons::now(shared);
        let is_due = now.changes != known.changes || now != known && began.elapsed() >= rest;
        if (is_due || began.elapsed() >= interval) && !spool.copies().are_behind() {
            return Ok(());
        }
        tokio::select! {
            () = shared.compare_again.notified() => {}
            () = tokio::time::sleep(CHECK_INTERVAL) => {}
        }
    }
}

/// Returns whether the other node has everything now.
async fn compare(shared: &Shared, target: &Target, client: &mut ShadowClient<Channel>) -> Result<bool, CompareError> {
    let spool = &shared.deps.spool;
    // Clients wait for these.
    let mut is_everything = send(shared, spool.copies().unsent(), Vec::new()).await?;
    let mut after = MessageId(0);
    loop {
        let request = pb::ListCopiesRequest { primary: shared.node_id(), epoch: target.epoch, after: after.0 };
        let reply = tokio::time::timeout(PAGE_TIMEOUT, client.list_copies(request)).await;
        let reply = reply.map_err(|_| CompareError::Timeout)??.into_inner();
        if !reply.is_ready {
            return Err(CompareError::NotReady);
        }
        let mut until = reply.next.map_or(MessageId(u64::MAX), MessageId);
        let own = spool.copies().list_own(after, until, PAGE_ENTRIES).await?;
        if own.len() >= PAGE_ENTRIES {
            until = own.last().map_or(until, |last| last.id);
        }
        let copies: BTreeMap<MessageId, CopyEntry> =
            reply.entries.iter().map(wire::read_entry).map(|one| (one.id, one)).collect();
        let differs = |one: &&CopyEntry| copies.get(&one.id).is_none_or(|copy| copy.digest != one.digest);
        let missing: Vec<MessageId> = own.iter().filter(differs).map(|one| one.id).collect();
        let is_extra =
            |copy: &&CopyEntry| copy.id <= until && own.binary_search_by_key(&copy.id, |one| one.id).is_err();
        let extra: Vec<CopyEntry> = copies.values().filter(is_extra).copied().collect();
        let (finished, lost) = sort_out(shared, extra).await?;
        is_everything &= send(shared, Vec::new(), finished).await?;
        for part in missing.chunks(SENT_AT_ONCE) {
            // Clients wait for the first ones.
            is_everything &= send(shared, spool.copies().unsent(), Vec::new()).await?;
            is_everything &= send(shared, part.to_vec(), Vec::new()).await?;
        }
        if !lost.is_empty() {
            tracing::warn!(
                messages = lost.len(),
                "this node's disk has lost or damaged messages: the copies are fetched"
            );
            let fetched = shared.fetch(client, shared.node_id(), &lost, &target.name, target.epoch).await;
            is_everything &= fetched.is_ok() && shared.has_all(&lost).await?;
        }
        if until == MessageId(u64::MAX) {
            break;
        }
        after = until;
        tokio::time::sleep(PAGE_PAUSE).await;
    }
    send_noted_ends(shared).await?;
    Ok(is_everything)
}

/// Divides copies of messages that are not queued here: those that are done, and those that this node's disk has lost
/// or damaged.
async fn sort_out(
    shared: &Shared,
    extra: Vec<CopyEntry>,
) -> Result<(Vec<FinishedMessage>, Vec<CopyEntry>), SpoolError> {
    let fates: BTreeMap<MessageId, MessageFate> =
        shared.deps.spool.copies().fates(extra.iter().map(|copy| copy.id).collect()).await?.into_iter().collect();
    let (mut finished, mut lost) = (Vec::new(), Vec::new());
    let written_before = now_ms() - WRITTEN_AFTER_MS;
    for copy in extra {
        let CopyEntry { id, chunks, length, .. } = copy;
        match fates.get(&id) {
            Some(MessageFate::Finished) => finished.push(FinishedMessage { id, chunks, length }),
            Some(MessageFate::Unknown) if id.made_at_ms() < written_before => lost.push(copy),
            Some(MessageFate::Damaged) if !shared.was_repaired(id) => lost.push(copy),
            _ => {}
        }
    }
    Ok((finished, lost))
}

/// Sends messages and ends, in parts. Returns whether all were sent.
async fn send(shared: &Shared, ids: Vec<MessageId>, finished: Vec<FinishedMessage>) -> Result<bool, SpoolError> {
    let mut is_everything = true;
    if !finished.is_empty() {
        shared.deps.spool.copies().send(Vec::new(), finished).await?;
    }
    for part in ids.chunks(SENT_AT_ONCE) {
        is_everything &= shared.deps.spool.copies().send(part.to_vec(), Vec::new()).await?;
    }
    Ok(is_everything)
}

/// Sends the ends of messages that were finished without a connection: an earlier shadow may still have them.
async fn send_noted_ends(shared: &Shared) -> Result<(), CompareError> {
    let mut after = MessageId(0);
    loop {
        let page = shared.deps.spool.copies().noted_ends(after).await?;
        let Some(last) = page.last().copied() else { return Ok(()) };
        let ends = page.into_iter().map(|id| FinishedMessage { id, chunks: 0, length: 0 }).collect();
        shared.deps.spool.copies().send(Vec::new(), ends).await?;
        after = last;
    }
}
