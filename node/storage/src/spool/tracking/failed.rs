//! Messages that have failed, and are kept so that an administrator can send them again.
//!
//! Such a message has not ended. Its record stays among the queued ones, without a pending recipient, so it has its
//! second copy and is mended and taken over like them. It ends by a resend, a purge, its age or the bound on space.

use std::sync::Arc;
use std::time::Duration;

use posthouse_policy::connector::ShadowPolicy;
use posthouse_runtime::clock::now_ms;
use posthouse_runtime::shutdown::run_blocking;

use super::EventDetail;
use super::readdress::ResendOrder;
use super::resend::Resend;
use super::retained::{PAGE_BYTES, PAGE_SCANNED_MAX};
use crate::spool::db::store::Store;
use crate::spool::{
    Evicted, FailedTotals, MessageId, MessageRecord, REPLY_BYTES_MAX, RetainedPage, RetainedPosition, Spool,
    SpoolError, TrackingEventKind, TrackingFilter, cut,
};

/// Messages that end with one write.
const ENDED_PER_WRITE: usize = 500;
/// Messages that were taken over may take the space of so many nodes, or of all members if there are more. It does not
/// shrink with a small cluster, because a removed node leaves its messages to the others.
const TAKEN_OVER_NODES_MIN: u64 = 8;
/// Tenths of the disk that they may take. A node has one more tenth of its own, and the copies of another node's.
const TAKEN_OVER_PARTS_MAX: u64 = 3;
/// A period that ended less long ago ends now: a command with many pages takes its time.
const UNTIL_NOW_MS: i64 = 600_000;

/// The messages that have failed and are kept. See [`Spool::failed`].
#[derive(Clone, Copy)]
pub struct Failed<'a> {
    pub(in crate::spool) spool: &'a Spool,
}

/// Why a message is no longer kept.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Release {
    /// It was sent again as this message.
    Resent(MessageId),
    Purged,
    /// It had to make room.
    Evicted,
}

/// Keeps a second request from sending the same message while it lives.
struct Resending<'a>(&'a Store, MessageId);

impl Drop for Resending<'_> {
    fn drop(&mut self) {
        self.0.failed().resending.remove(&self.1);
    }
}

impl Failed<'_> {
    #[must_use]
    pub fn totals(self) -> FailedTotals {
        self.spool.store.failed().totals()
    }

    /// The ids of the kept messages after `after`, in order, at most `max`.
    #[must_use]
    pub fn ids(self, after: Option<MessageId>, max: usize) -> Vec<MessageId> {
        self.spool.store.failed().ids(after, max)
    }

    /// The messages that had to make room, until that is acknowledged or the last of them would be too old anyway.
    #[must_use]
    pub fn evicted(self) -> Evicted {
        self.spool.store.failed().evicted
    }

    /// Begins [`Failed::evicted`] at zero again. Returns how many messages it counted.
    ///
    /// # Errors
    /// When the disk fails.
    pub async fn acknowledge_evicted(self) -> Result<u64, SpoolError> {
        self.spool.alone(|batch| Ok(batch.change_evicted(|_| Evicted::default()).messages)).await
    }

    /// One page of the messages that match `filter` and failed in `period` (from its first millisecond to before its
    /// last): at most `messages_max` of those after `after`, and a few megabytes. A period that ends about now also has
    /// the messages that failed by a clock that was ahead.
    ///
    /// # Errors
    /// When the disk fails.
    pub async fn page(
        self,
        filter: TrackingFilter,
        (since_ms, until_ms): (i64, i64),
        after: Option<RetainedPosition>,
        messages_max: usize,
    ) -> Result<RetainedPage, SpoolError> {
        let store = Arc::clone(&self.spool.store);
        run_blocking(move || {
            let (mut page, mut bytes) = (RetainedPage::default(), 0_u64);
            let mut last = after.unwrap_or((since_ms, MessageId(0)));
            for _ in 0..PAGE_SCANNED_MAX {
                let in_period = store.failed().after(last).filter(|(at_ms, _)| *at_ms < until_ms);
                // What has failed between the end of the period and now may be a message that was just sent again.
                let now = (now_ms(), MessageId(u64::MAX));
                let is_until_now = now.0.saturating_sub(until_ms) < UNTIL_NOW_MS;
                let next = in_period.or_else(|| store.failed().after(last.max(now)).filter(|_| is_until_now));
                let Some((at_ms, id)) = next else { return Ok(page) };
                last = (at_ms, id);
                let record = match store.record(id) {
                    _ if filter.id.is_some_and(|wanted| wanted != id) => None,
                    // It is mended from its copy.
                    Err(SpoolError::Damaged { .. }) => None,
                    found => found?,
                };
                if let Some(record) = record.filter(|record| filter.matches_record(record, &store.node_name)) {
                    page.messages.push(id);
                    bytes = bytes.saturating_add(record.length);
                }
                if page.messages.len() >= messages_max || bytes >= PAGE_BYTES {
                    break;
                }
            }
            Ok(RetainedPage { next: Some(last), ..page })
        })
        .await
    }

    /// Queues a new message with the same content for the failed recipients that match `filter`, and then keeps the old
    /// one no longer for them. Returns the new id; `None` if nothing matches.
    ///
    /// # Errors
    /// When the disk fails or is low on space, the message is damaged, or the new one gets no second copy. Then the old
    /// one stays.
    pub async fn resend(
        self,
        id: MessageId,
        at_ms: i64,
        filter: &TrackingFilter,
        order: ResendOrder<'_>,
    ) -> Result<Option<MessageId>, SpoolError> {
        let (spool, copies) = (self.spool, &self.spool.state.copies);
        if !spool.store.failed().resending.insert(id) {
            return Ok(None);
        }
        let _resending = Resending(&spool.store, id);
        let Some(resend) = self.prepare_resend(id, filter, order).await? else { return Ok(None) };
        // The old message takes its copy with it, so the new one must have its own by then.
        let shadow = match resend.record.wants_copy {
            true if copies.frames.is_wanted() => ShadowPolicy::Require,
            true => ShadowPolicy::Prefer,
            false => ShadowPolicy::Off,
        };
        let new_id = spool.queue_again(resend, shadow, at_ms, order).await?;
        let detail = EventDetail::ResentAs { new_id, by: order.by }.to_string();
        self.end(vec![id], at_ms, filter.clone(), Release::Resent(new_id), &detail).await?;
        Ok(Some(new_id))
    }

    pub(in crate::spool) async fn prepare_resend(
        self,
        id: MessageId,
        filter: &TrackingFilter,
        order: ResendOrder<'_>,
    ) -> Result<Option<Resend>, SpoolError> {
        let is_own = |record: &MessageRecord| record.kept_since_ms.is_some() && self.spool.state.copies.is_own(record);
        let Some(record) = self.spool.records(vec![id]).await?.pop().filter(is_own) else { return Ok(None) };
        self.spool.prepare_resend(record, |one| filter.means_kept(one), order).await
    }

    /// Keeps these messages no longer for the recipients that match `filter`. `by` goes to message tracking. Returns how
    /// many messages were changed.
    ///
    /// # Errors
    /// When the disk fails.
    pub async fn purge(
        self,
        ids: Vec<MessageId>,
        at_ms: i64,
        filter: &TrackingFilter,
        by: &str,
    ) -> Result<u64, SpoolError> {
        self.end(ids, at_ms, filter.clone(), Release::Purged, by).await
    }

    /// Deletes some hundred of the messages that have been kept for `age` or longer. Returns how many.
    ///
    /// # Errors
    /// When the disk fails.
    pub async fn delete_old(self, age: Duration, now_ms: i64) -> Result<u64, SpoolError> {
        let until_ms = now_ms.saturating_sub(i64::try_from(age.as_millis()).unwrap_or(i64::MAX));
        let evicted = self.evicted();
        if evicted.messages > 0 && evicted.at_ms <= until_ms {
            self.acknowledge_evicted().await?;
        }
        let old = self.spool.store.failed().until(until_ms, ENDED_PER_WRITE);
        self.purge(old, now_ms, &TrackingFilter::default(), "kept for as long as keep_failed_hours says").await
    }

    /// Deletes some hundred messages while this node's own have more than `bytes_max`, or more than their part of a
    /// small disk. Messages that were taken over have a bound of their own, which holds those of all `members`. What is
    /// free at the moment does not count: another program must not cost messages. Returns how many were deleted.
    ///
    /// # Errors
    /// When the disk fails.
    pub async fn make_room(self, bytes_max: u64, members: u64, now_ms: i64) -> Result<u64, SpoolError> {
        let store = &self.spool.store;
        let own_max = bytes_max.min(store.plan.failed_bytes_max());
        let disk_max = store.plan.failed_bytes_max().saturating_mul(TAKEN_OVER_PARTS_MAX);
        let taken_over_max = own_max.saturating_mul(members.max(TAKEN_OVER_NODES_MIN)).min(disk_max);
        let excess = store.failed().beyond(own_max, taken_over_max, ENDED_PER_WRITE);
        self.end(excess, now_ms, TrackingFilter::default(), Release::Evicted, "to make room: see keep_failed_mib").await
    }

    async fn end(
        self,
        ids: Vec<MessageId>,
        at_ms: i64,
        filter: TrackingFilter,
        release: Release,
        detail: &str,
    ) -> Result<u64, SpoolError> {
        if ids.is_empty() {
            return Ok(0);
        }
        let detail = cut(detail, REPLY_BYTES_MAX).to_owned();
        let (event, new_id) = match release {
            Release::Resent(new_id) => (TrackingEventKind::Resent, Some(new_id)),
            Release::Purged | Release::Evicted => (TrackingEventKind::Purged, None),
        };
        let ended = self.spool.alone(move |batch| {
            let mut changed = 0;
            for id in ids {
                let event = batch.event(at_ms, event, detail.clone());
                changed += u64::from(batch.stop_keeping(id, |one| filter.means_kept(one), event, new_id)?);
            }
            if release == Release::Evicted && changed > 0 {
                batch.change_evicted(|before| Evicted { messages: before.messages + changed, at_ms });
            }
            Ok(changed)
        });
        ended.await
    }
}
