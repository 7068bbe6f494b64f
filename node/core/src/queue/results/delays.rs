//! Notifies senders of messages that are ready for a long time without an attempt, because their destination is slow or
//! rate-limited. There may be a million of them, so they have no timers: the whole queue is checked now and then.

use std::sync::Arc;
use std::time::Duration;

use futures_util::future::join_all;
use posthouse_outbound::Outcome;
use posthouse_runtime::clock::now_ms;
use posthouse_smtp::mail::{EnhancedCode, Reply};
use posthouse_storage::spool::MessageId;
use tokio::time::{Instant, sleep_until};

use super::failures::{catch_crash, handle_unreadable};
use super::outcomes::{AttemptResult, PendingWrites, pending_recipients, record_outcomes, retry_at};
use crate::queue::index::Job;
use crate::queue::shared::QueueShared;

/// The longest time between two checks. A message that expires may still be sent until the next one.
const CHECK_INTERVAL: Duration = Duration::from_secs(60);
/// The shortest one.
const CHECK_INTERVAL_MIN: Duration = Duration::from_secs(1);
/// Pause between two parts of a check, in which others can lock the index.
const PAUSE: Duration = Duration::from_millis(10);

/// Checks the queue until it stops.
pub(in crate::queue) async fn run(shared: Arc<QueueShared>) {
    let mut views = shared.deps.view.clone();
    loop {
        let checked_at = Instant::now();
        loop {
            // A changed route may ask for earlier notifications.
            tokio::select! {
                () = sleep_until(checked_at + check_interval(&shared)) => break,
                changed = views.changed() => if changed.is_err() { return },
            }
        }
        report_delays(&shared).await;
    }
}

/// A fifth of the shortest time after which a sender is notified of a delay, so that notifications are on time.
fn check_interval(shared: &QueueShared) -> Duration {
    let (view, own) = (shared.deps.view.borrow(), &shared.deps.settings);
    let routes = view.state.routes.values().map(|route| own.with(&route.value.retry).delay_notification_timeout);
    let shortest = routes.chain([own.delay_notification_timeout]).filter(|timeout| !timeout.is_zero()).min();
    shortest.map_or(CHECK_INTERVAL, |shortest| (shortest / 5).clamp(CHECK_INTERVAL_MIN, CHECK_INTERVAL))
}

/// Checks the whole queue once, in parts.
pub(in crate::queue) async fn report_delays(shared: &Arc<QueueShared>) {
    let mut next = Some(MessageId(0));
    while let Some(from) = next.filter(|_| shared.may_deliver()) {
        let now = now_ms();
        let (overdue, more) = shared.index().take_overdue(from, now, &shared.schedule(now));
        join_all(overdue.iter().map(|job| catch_crash(shared, job, report_delay(shared, job)))).await;
        next = more;
        tokio::time::sleep(PAUSE).await;
    }
}

/// Notifies the sender of a message once that it is delayed, or returns it if it has expired. A message that stays
/// keeps its place in the queue.
async fn report_delay(shared: &QueueShared, job: &Job) {
    if !shared.may_report(job) {
        return retry_at(shared, job, now_ms());
    }
    let record = match shared.workload.open(&shared.spool, job).await {
        Ok(Some(message)) => message.record,
        Ok(None) => {
            shared.index().remove(job.id);
            return;
        }
        Err(error) => return handle_unreadable(shared, job, error).await,
    };
    let indexes = pending_recipients(job, &record);
    let now = now_ms();
    let settings = shared.schedule(now).on(job.route.as_deref());
    let delay_notice_pending = indexes.iter().any(|&index| record.delay_notice_pending(&record.recipients[index]));
    if !delay_notice_pending {
        shared.index().delay_notice_sent(job);
    }
    let has_expired = now >= settings.expires_at_ms(record.received_at_ms);
    let is_delayed = settings.is_delayed(record.received_at_ms, now);
    // It may have been held since the check.
    if record.held.is_some() || !(has_expired || (is_delayed && delay_notice_pending)) {
        return retry_at(shared, job, now);
    }
    let still_queued = |&index: &usize| {
        let mut text = "still queued for its destination".to_owned();
        let last_reply = &record.recipients[index].last_reply;
        if !last_reply.is_empty() {
            text = format!("{text}; the last attempt brought: {last_reply}");
        }
        Outcome::deferred(&Reply::new(451, Some(EnhancedCode::new(4, 4, 7)), text))
    };
    let outcomes = indexes.iter().map(still_queued).collect();
    let result = AttemptResult { still_ready: true, ..AttemptResult::unsent(String::new(), outcomes) };
    // An error is logged there, and the message is checked again.
    let _ = record_outcomes(shared, job, &record, &indexes, result, &mut PendingWrites::default()).await;
}
