//! How long a call waits for another node. A page of the console does without nodes that were just silent.

use std::collections::HashMap;
use std::future::Future;
use std::sync::{Mutex, PoisonError};
use std::time::Duration;

use posthouse_policy::state::Member;
use tokio::time::Instant;
use tonic::Status;

/// Time limit for another node's answer.
pub(crate) const NODE_TIMEOUT: Duration = Duration::from_secs(5);

/// Time limit for another node's answer to a call that is [`hurried`]. A node searches for about a second.
const HURRIED_TIMEOUT: Duration = Duration::from_millis(1400);

/// A hurried call that fails after this time has met a silent node, and not a closed port.
const SILENCE_MIN: Duration = Duration::from_millis(700);

/// How long hurried calls then do without that node.
const SKIPPED_FOR: Duration = Duration::from_secs(5);

tokio::task_local! {
    static HURRIED: ();
}

/// Runs a call for a page that a person waits for. It names slow and silent nodes sooner than it waits for them.
pub(crate) async fn hurried<T>(call: impl Future<Output = T>) -> T {
    HURRIED.scope((), call).await
}

/// How long a question waits for the newest records of other nodes.
pub(crate) fn patience() -> Duration {
    HURRIED.try_with(|()| SILENCE_MIN).unwrap_or(NODE_TIMEOUT / 2)
}

/// When nodes last kept a hurried call waiting, by id.
#[derive(Debug, Default)]
pub struct SilentNodes(Mutex<HashMap<u64, Instant>>);

impl SilentNodes {
    /// The result of a call to `member`; `None` if there is none within `timeout`.
    pub(crate) async fn call<T>(
        &self,
        member: &Member,
        timeout: Duration,
        call: impl Future<Output = Result<T, Status>>,
    ) -> Option<Result<T, Status>> {
        if HURRIED.try_with(|()| ()).is_err() {
            return tokio::time::timeout(timeout, call).await.ok();
        }
        let silent = || self.0.lock().unwrap_or_else(PoisonError::into_inner);
        if silent().get(&member.id).is_some_and(|since| since.elapsed() < SKIPPED_FOR) {
            return None;
        }
        let began = Instant::now();
        let answer = tokio::time::timeout(timeout.min(HURRIED_TIMEOUT), call).await.ok();
        if !matches!(answer, Some(Ok(_))) && began.elapsed() >= SILENCE_MIN {
            silent().insert(member.id, Instant::now());
        }
        answer
    }
}
