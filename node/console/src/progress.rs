//! How far the setup is, for the menu of every page. Its steps are read from the records, so a page seldom asks.

use std::time::Duration;

use posthouse_proto::v1;
use posthouse_proto::words::StepState;
use tokio::sync::Mutex;
use tokio::time::{Instant, timeout};

use crate::failure::Failure;

/// How long the progress is kept without a change of the configuration: while a step is open, and after that.
const OPEN_FOR: Duration = Duration::from_secs(30);
const FINISHED_FOR: Duration = Duration::from_secs(3600);
/// How long a page waits for the first answer, and for a newer one.
const FIRST_TIMEOUT: Duration = Duration::from_millis(1500);
const NEWER_TIMEOUT: Duration = Duration::from_millis(200);

/// The default stands for an unknown progress, which no page shows.
#[derive(Clone, Copy, Default)]
pub(crate) struct Progress {
    pub(crate) done: usize,
    /// The steps that are not declined.
    pub(crate) needed: usize,
}

impl Progress {
    pub(crate) fn of(reply: &v1::SetupStatusReply) -> Self {
        let [done, open] = [StepState::Done, StepState::Open]
            .map(|state| reply.steps.iter().filter(|step| step.state() == state).count());
        Self { done, needed: done + open }
    }

    pub(crate) fn is_open(self) -> bool {
        self.done < self.needed
    }
}

/// The last progress, with its revision and the time at which it ends.
#[derive(Default)]
pub(crate) struct KeptProgress(Mutex<Option<(Progress, u64, Instant)>>);

impl KeptProgress {
    /// Makes `call` only if the kept progress is old. That one stays if the call fails or is slow.
    pub(crate) async fn get(
        &self,
        revision: u64,
        call: impl Future<Output = Result<v1::SetupStatusReply, Failure>>,
    ) -> Progress {
        let mut kept = self.0.lock().await;
        let (old, patience) = match *kept {
            Some((progress, of, until)) if of >= revision && Instant::now() < until => return progress,
            Some((progress, ..)) => (progress, NEWER_TIMEOUT),
            None => (Progress::default(), FIRST_TIMEOUT),
        };
        let progress =
            timeout(patience, call).await.ok().and_then(Result::ok).map_or(old, |reply| Progress::of(&reply));
        *kept = Some(entry(progress, revision));
        progress
    }

    pub(crate) async fn set(&self, revision: u64, progress: Progress) {
        *self.0.lock().await = Some(entry(progress, revision));
    }
}

fn entry(progress: Progress, revision: u64) -> (Progress, u64, Instant) {
    let is_finished = progress.done > 0 && !progress.is_open();
    (progress, revision, Instant::now() + if is_finished { FINISHED_FOR } else { OPEN_FOR })
}
