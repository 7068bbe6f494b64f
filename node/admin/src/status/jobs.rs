//! Work on a schedule, such as the daily backup. All jobs share one record of the last success and the last error, and a
//! job that fails or does not end is a warning at once.

use std::collections::BTreeMap;
use std::fmt::Display;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use posthouse_policy::advice::{Warning, WarningKind, command};
use posthouse_proto::v1;
use posthouse_runtime::clock::{now_ms, rfc3339};
use tokio::time::Instant;

/// A run that takes longer hangs, on a network drive for example.
const RUN_MAX: Duration = Duration::from_secs(300);

/// The jobs of this node, by name. Clones share them.
#[derive(Clone, Debug, Default)]
pub struct Jobs(Arc<Mutex<BTreeMap<&'static str, Job>>>);

#[derive(Debug, Default)]
struct Job {
    running_since: Option<Instant>,
    error: Option<String>,
    succeeded_ms: i64,
}

impl Jobs {
    /// Runs a job once, and records the result. `name` follows "the" in a sentence.
    ///
    /// # Errors
    /// Those of `work`.
    pub async fn run<T, E: Display>(
        &self,
        name: &'static str,
        work: impl Future<Output = Result<T, E>>,
    ) -> Result<T, E> {
        self.lock().entry(name).or_default().running_since = Some(Instant::now());
        let result = work.await;

        let mut jobs = self.lock();
        let job = jobs.entry(name).or_default();
        job.running_since = None;
        job.error = result.as_ref().err().map(ToString::to_string);
        if result.is_ok() {
            job.succeeded_ms = now_ms();
        }
        result
    }

    /// This node has nothing to do for a job any more.
    pub fn forget(&self, name: &str) {
        self.lock().remove(name);
    }

    /// The jobs that have failed, or do not end.
    #[must_use]
    pub fn failing(&self) -> Vec<v1::FailingJob> {
        let failing = |(name, job): (&&str, &Job)| {
            let hangs = job.running_since.is_some_and(|since| since.elapsed() >= RUN_MAX);
            let error = if hangs { "it does not end".to_owned() } else { job.error.clone()? };
            Some(v1::FailingJob { name: (*name).to_owned(), error, succeeded_ms: job.succeeded_ms })
        };
        self.lock().iter().filter_map(failing).collect()
    }

    fn lock(&self) -> MutexGuard<'_, BTreeMap<&'static str, Job>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// The warnings about the jobs of one member.
pub(crate) fn warnings(node: &str, mail: &v1::MailFacts) -> Vec<Warning> {
    let warning = |v1::FailingJob { name, error, succeeded_ms }: &v1::FailingJob| {
        let last = match succeeded_ms {
            0 => String::new(),
            at_ms => format!("; it last worked at {}", rfc3339(*at_ms)),
        };
        Warning::new(WarningKind::JobFails, format!("the {name} on {node} fails"))
            .because(format!("{error}{last}"))
            .about("job", format!("{node}/{}", name.replace(' ', "-")))
            .remedy("it is tried again by itself; for the log", command!("posthousectl log tail --level error"))
    };
    mail.jobs.iter().map(warning).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn a_job_fails_until_it_has_worked() {
        let jobs = Jobs::default();
        let errors = || jobs.failing().into_iter().map(|job| job.error).collect::<Vec<_>>();
        _ = jobs.run("backup", async { Err::<(), _>("read-only") }).await;
        assert_eq!(errors(), ["read-only"]);

        let slow = async {
            tokio::time::sleep(RUN_MAX).await;
            Ok::<_, &str>(errors())
        };
        assert_eq!(jobs.run("backup", slow).await, Ok(vec!["it does not end".to_owned()]));
        assert!(errors().is_empty());
    }
}
