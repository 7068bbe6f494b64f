//! Administrators' changes to queued messages. A change is durable before it takes effect, and the message's tracking
//! events name who made it. Many messages are changed at a time, so that they share synced writes.

use std::collections::BTreeMap;
use std::future::Future;
use std::sync::Arc;

use futures_util::future::join_all;
use posthouse_policy::route::SmartHost;
use posthouse_runtime::clock::now_ms;
use posthouse_smtp::mail::{AddressFilter, Domain};
use posthouse_storage::spool::{
    MessageId, MessageRecord, MessageUpdate, REPLY_BYTES_MAX, Recipient, RecipientOutcome, RecipientState, Redirect,
    SpoolError, TrackingEvent, TrackingEventKind, cut,
};
use tokio::sync::oneshot;

use crate::queue::handle::QueueHandle;
use crate::queue::results::bounce::{bounce, would_bounce};
use crate::queue::results::failures::{catch_crash, handle_unreadable};
use crate::queue::results::outcomes::retry_at;
use crate::queue::{FINISHED_TOTAL, QueueError, QueueFilter};

/// Messages changed at a time.
const CHANGES_AT_ONCE: usize = 64;
/// Messages returned at a time. The report about each holds its header in memory.
const BOUNCES_AT_ONCE: usize = 16;

/// Whether a change is made. A dry run goes the same way up to the write, and returns the same messages.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Run {
    Dry,
    Real,
}

impl Run {
    #[must_use]
    pub fn dry_if(is_dry: bool) -> Self {
        if is_dry { Self::Dry } else { Self::Real }
    }
}

impl QueueHandle {
    /// Runs `change` to its end, even if the caller is dropped: an interrupted change would leave messages that no
    /// worker takes. `None` if the queue stops.
    pub async fn run_to_completion<T: Send + 'static>(
        &self,
        change: impl Future<Output = T> + Send + 'static,
    ) -> Option<T> {
        let (done, result) = oneshot::channel();
        self.shared().workers.spawn(async move {
            // Fails if the caller was dropped.
            let _ = done.send(change.await);
        });
        result.await.ok()
    }

    /// Makes these messages due now. Returns those that are tried: not those that are held or active.
    pub fn retry(&self, ids: &[MessageId], run: Run) -> Vec<MessageId> {
        let mut index = self.index();
        let retried: Vec<MessageId> = ids.iter().copied().filter(|id| index.is_retryable(*id)).collect();
        if run == Run::Real {
            // Next hops that failed a moment ago are tried as well.
            self.outbound().forget_failures();
            index.retry(&retried, now_ms());
            self.shared().wake.notify_one();
        }
        retried
    }

    /// For each queue rule that holds some of these messages, how many. Neither a release nor a retry lets them go.
    #[must_use]
    pub fn held_by_rules(&self, ids: &[MessageId]) -> BTreeMap<u64, u64> {
        let (index, mut counts) = (self.index(), BTreeMap::new());
        for rule in ids.iter().flat_map(|id| index.holding_rules(*id)) {
            *counts.entry(rule).or_default() += 1;
        }
        counts
    }

    /// Holds these messages until they are released, or releases them. Running attempts finish. Returns the messages
    /// that were changed.
    ///
    /// # Errors
    /// When the spool fails. Changes made before that stay.
    pub async fn hold(&self, ids: &[MessageId], held: bool, by: &str, run: Run) -> Result<Vec<MessageId>, QueueError> {
        if run == Run::Dry {
            return change_each(ids, CHANGES_AT_ONCE, |id| self.spool().dry_run().hold(id, held)).await.changed();
        }
        let done = change_each(ids, CHANGES_AT_ONCE, |id| self.spool().hold(id, now_ms(), held, by)).await;
        // Also those that the spool did not need to change: an earlier change may have been interrupted before this.
        self.index().hold(&done.stored, held, now_ms());
        self.shared().wake.notify_one();
        done.changed()
    }

    /// Redirects these messages to `to`, or back to their routes; with `domains` only their recipients there. They are
    /// due at once; running attempts finish first. Returns the messages that were changed.
    ///
    /// # Errors
    /// When the spool fails. Changes made before that stay.
    pub async fn redirect(
        &self,
        ids: &[MessageId],
        to: Option<&SmartHost>,
        domains: &[Domain],
        by: &str,
        run: Run,
    ) -> Result<Vec<MessageId>, QueueError> {
        let now = now_ms();
        let to = to.map(SmartHost::address).unwrap_or_default();
        let redirect = Redirect { to, domains: domains.to_vec(), at_ms: now, by: by.to_owned(), before: Vec::new() };
        if run == Run::Dry {
            return change_each(ids, CHANGES_AT_ONCE, |id| self.spool().dry_run().redirect(id, &redirect))
                .await
                .changed();
        }
        let done = change_each(ids, CHANGES_AT_ONCE, |id| self.spool().redirect(id, now, redirect.clone(), by)).await;
        self.index().redirect(&done.stored, &redirect, now);
        self.shared().wake.notify_one();
        done.changed()
    }

    /// Separates the messages that can be returned from those without a sender, and counts the latter. Returning a
    /// message from `<>` would delete it unnoticed, so the filter must name its id or the sender `<>`.
    #[must_use]
    pub fn returnable(&self, ids: Vec<MessageId>, filter: &QueueFilter) -> (Vec<MessageId>, u64) {
        if !filter.ids.is_empty() || filter.sender.as_ref().is_some_and(AddressFilter::is_null) {
            return (ids, 0);
        }
        let index = self.index();
        let has_sender = |id: &MessageId| index.origin(*id).is_none_or(|(sender, _)| !sender.is_null());
        let (returned, left): (Vec<_>, Vec<_>) = ids.into_iter().partition(has_sender);
        (returned, left.len() as u64)
    }

    /// Returns these messages to their senders, with `reason` in the report; only for recipients that match `filter`.
    /// Messages with a running attempt are left alone. Returns the messages that were returned.
    ///
    /// # Errors
    /// When the spool fails. Messages returned before that stay returned.
    pub async fn bounce(
        &self,
        ids: &[MessageId],
        filter: &QueueFilter,
        reason: &str,
        by: &str,
        run: Run,
    ) -> Result<Vec<MessageId>, QueueError> {
        let filter = Arc::new(filter.clone());
        let done = change_each(ids, BOUNCES_AT_ONCE, |id| {
            let job = if run == Run::Dry { self.index().whole_message(id) } else { self.index().take_message(id) };
            let (shared, filter, reason) = (Arc::clone(self.shared()), Arc::clone(&filter), reason.to_owned());
            async move {
                // A message that is being tried cannot be returned now, and on a failed disk never.
                let Some(job) = job else { return shared.spool.check_writes().map(|()| false) };
                if !shared.may_report(&job) {
                    if run == Run::Real {
                        retry_at(&shared, &job, now_ms());
                    }
                    return Err(shared.spool.check_writes().err().unwrap_or(SpoolError::NoLease));
                }
                if run == Run::Dry {
                    return would_bounce(&shared, &job, &filter).await;
                }
                match catch_crash(&shared, &job, bounce(&shared, &job, &filter, &reason)).await {
                    Some(Ok(returned)) => Ok(returned),
                    Some(Err(error)) => {
                        handle_unreadable(&shared, &job, error.clone()).await;
                        Err(error)
                    }
                    None => Ok(false),
                }
            }
        });
        let returned = done.await.changed()?;
        for id in returned.iter().filter(|_| run == Run::Real) {
            tracing::info!(message.id = %id, by, "message returned by an administrator");
        }
        Ok(returned)
    }

    /// Deletes these messages without a report; only for recipients that match `filter`. Returns the messages that were
    /// changed.
    ///
    /// # Errors
    /// When the spool fails. Messages deleted before that stay deleted.
    pub async fn delete(
        &self,
        ids: &[MessageId],
        filter: &QueueFilter,
        by: &str,
        run: Run,
    ) -> Result<Vec<MessageId>, QueueError> {
        change_each(ids, CHANGES_AT_ONCE, |id| self.delete_one(id, filter, by, run)).await.changed()
    }

    /// Of these messages, those that have pending recipients beside the ones that match `filter`, each with the number
    /// of matching ones.
    ///
    /// # Errors
    /// When the spool cannot be read.
    pub async fn partly_matched(
        &self,
        ids: &[MessageId],
        filter: &QueueFilter,
    ) -> Result<BTreeMap<MessageId, u64>, QueueError> {
        if !filter.is_about_recipients() {
            return Ok(BTreeMap::new());
        }
        let partly = |record: &MessageRecord| {
            let conditions = filter.conditions();
            let matching = record.pending().filter(|(_, one)| conditions.means(one)).count();
            (matching < record.pending().count()).then_some((record.id, matching as u64))
        };
        Ok(self.spool().records(ids.to_vec()).await?.iter().filter_map(partly).collect())
    }

    async fn delete_one(&self, id: MessageId, filter: &QueueFilter, by: &str, run: Run) -> Result<bool, SpoolError> {
        let record = if filter.is_about_recipients() { self.spool().records(vec![id]).await?.pop() } else { None };
        let pending = record.iter().flat_map(MessageRecord::pending);
        let conditions = filter.conditions();
        let (selected, others): (Vec<_>, Vec<_>) = pending.partition(|(_, one)| conditions.means(one));
        let is_kept_for_others = record.iter().flat_map(|record| &record.recipients).any(|one| one.is_kept);
        if others.is_empty() && !is_kept_for_others {
            if run == Run::Dry {
                return self.spool().dry_run().delete(id).await;
            }
            let deleted = self.spool().delete(id, now_ms(), by).await?;
            self.index().remove(id);
            metrics::counter!(FINISHED_TOTAL, "result" => "deleted").increment(u64::from(deleted));
            return Ok(deleted);
        }
        if selected.is_empty() {
            return Ok(false);
        }
        if run == Run::Dry {
            return self.spool().check_writes().map(|()| true);
        }
        let at_ms = now_ms();
        let outcomes = selected.iter().map(|(index, _)| RecipientOutcome {
            index: *index,
            state: RecipientState::Failed,
            reply: format!("deleted by {by}"),
            next_attempt_ms: 0,
            unreached: false,
            delay_reported: false,
            attempted: true,
        });
        let events = selected.iter().map(|(_, recipient)| TrackingEvent {
            at_ms,
            event: TrackingEventKind::Deleted,
            node: self.node_name().to_owned(),
            recipient: recipient.path.to_string(),
            detail: cut(by, REPLY_BYTES_MAX).to_owned(),
            ..TrackingEvent::default()
        });
        let (outcomes, events) = (outcomes.collect(), events.collect());
        let updated = self.spool().update(MessageUpdate { outcomes, events, ..MessageUpdate::new(id, at_ms) }).await?;
        let domain = |recipient: &Recipient| recipient.path.filed_under().clone();
        let kept: Vec<Domain> = others.iter().map(|(_, recipient)| domain(recipient)).collect();
        let removed = selected.iter().map(|(_, recipient)| domain(recipient)).filter(|domain| !kept.contains(domain));
        self.index().remove_domains(id, removed);
        Ok(updated.status.is_some())
    }
}

/// The result of a change to many messages.
#[derive(Default)]
struct Changed {
    /// Messages for which the spool has succeeded, whether there was anything to change or not.
    stored: Vec<MessageId>,
    /// Those of them that were changed.
    changed: Vec<MessageId>,
    failed: Option<SpoolError>,
}

impl Changed {
    fn changed(self) -> Result<Vec<MessageId>, QueueError> {
        self.failed.map_or(Ok(self.changed), |error| Err(error.into()))
    }
}

/// Applies `change` to every message, `at_once` at a time, until one fails.
async fn change_each<F>(ids: &[MessageId], at_once: usize, change: impl Fn(MessageId) -> F) -> Changed
where
    F: Future<Output = Result<bool, SpoolError>>,
{
    let mut all = Changed::default();
    for group in ids.chunks(at_once) {
        for (id, done) in group.iter().zip(join_all(group.iter().map(|id| change(*id))).await) {
            match done {
                Ok(done) => {
                    all.stored.push(*id);
                    all.changed.extend(done.then_some(*id));
                }
                Err(error) => all.failed = all.failed.or(Some(error)),
            }
        }
        if all.failed.is_some() {
            break;
        }
    }
    all
}
