//! What the fronts have last reported to this node, and what it asks them.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use posthouse_proto::v1;
use posthouse_runtime::clock::now_ms;
use tokio::time::Instant;

/// Age at which a report is ignored. Fronts report a change within half a second, and otherwise every 1.5 s.
const REPORT_VALID: Duration = Duration::from_secs(5);

/// How long machines may take to answer a question.
pub(crate) const QUESTION_VALID: Duration = Duration::from_secs(10);
/// The oldest questions give way to further ones.
const QUESTIONS_MAX: usize = 32;

/// More fronts than a cluster has; further reports are ignored.
const FRONTS_MAX: usize = 256;

/// The latest report of each front. Clones share them.
#[derive(Clone)]
pub struct FrontReports {
    said: Arc<Mutex<BTreeMap<String, Report>>>,
    /// Fronts that connect from an address that the cluster does not accept, with the reason.
    shut_out: Arc<Mutex<BTreeMap<String, String>>>,
    listens_since: Instant,
    questions: Arc<Mutex<Vec<(v1::AddressQuestion, Instant)>>>,
}

impl Default for FrontReports {
    fn default() -> Self {
        Self {
            said: Arc::default(),
            shut_out: Arc::default(),
            listens_since: Instant::now(),
            questions: Arc::default(),
        }
    }
}

struct Report {
    said: v1::FrontReport,
    at: Instant,
    at_ms: i64,
}

impl FrontReports {
    pub(crate) fn keep(&self, front: &str, said: v1::FrontReport) {
        let mut reports = self.said.lock().unwrap_or_else(PoisonError::into_inner);
        if reports.len() >= FRONTS_MAX {
            // Fronts that come and go under new names must not make the present ones look silent.
            reports.retain(|_, report| report.at.elapsed() < REPORT_VALID);
        }
        if reports.len() < FRONTS_MAX || reports.contains_key(front) {
            reports.insert(front.to_owned(), Report { said, at: Instant::now(), at_ms: now_ms() });
        }
    }

    /// Asks all machines about an address. Returns the id that their findings will have.
    pub(crate) fn ask(&self, address: String) -> u64 {
        // Within the integers that JSON keeps exact, and never 0.
        let id = u64::from_le_bytes(posthouse_core::pki::random()) >> 12 | 1;
        let mut questions = self.questions.lock().unwrap_or_else(PoisonError::into_inner);
        if questions.len() >= QUESTIONS_MAX {
            questions.remove(0);
        }
        questions.push((v1::AddressQuestion { id, address }, Instant::now()));
        id
    }

    pub(crate) fn questions(&self) -> Vec<v1::AddressQuestion> {
        let mut questions = self.questions.lock().unwrap_or_else(PoisonError::into_inner);
        questions.retain(|(_, at)| at.elapsed() < QUESTION_VALID);
        questions.iter().map(|(question, _)| question.clone()).collect()
    }

    /// Tells the other members when each front last reported here.
    pub fn add_to(&self, facts: &mut v1::MailFacts) {
        let reports = self.said.lock().unwrap_or_else(PoisonError::into_inner);
        let heard = reports
            .iter()
            .map(|(name, report)| v1::HeardFront { name: name.clone(), secs_ago: report.at.elapsed().as_secs() });
        (facts.heard_fronts, facts.listens_secs) = (heard.collect(), self.listens_since.elapsed().as_secs());
    }

    /// The id of the key that a front reports to sign with.
    pub(crate) fn signs_with(&self, front: &str) -> Option<String> {
        self.of(front).map(|(report, _)| report.signing_key_id)
    }

    /// Whether every front that reports has taken the node out of rotation.
    pub(crate) fn all_avoid(&self, node: &str) -> bool {
        let reports = self.said.lock().unwrap_or_else(PoisonError::into_inner);
        let mut recent = reports.values().filter(|report| report.at.elapsed() < REPORT_VALID).peekable();
        recent.peek().is_some()
            && recent.all(|report| report.said.backends.iter().all(|backend| backend.node != node || !backend.eligible))
    }

    /// Records why a front's source address is not trusted; `None` if it is trusted or the front is gone.
    pub(crate) fn shut_out(&self, front: &str, why: Option<String>) {
        let mut shut_out = self.shut_out.lock().unwrap_or_else(PoisonError::into_inner);
        match why {
            Some(why) => drop(shut_out.insert(front.to_owned(), why)),
            None => drop(shut_out.remove(front)),
        }
    }

    pub(crate) fn why_shut_out(&self, front: &str) -> String {
        self.shut_out.lock().unwrap_or_else(PoisonError::into_inner).get(front).cloned().unwrap_or_default()
    }

    /// A front's report and its time, unless it is too old.
    pub(crate) fn of(&self, front: &str) -> Option<(v1::FrontReport, i64)> {
        let reports = self.said.lock().unwrap_or_else(PoisonError::into_inner);
        let report = reports.get(front)?;
        (report.at.elapsed() < REPORT_VALID).then(|| (report.said.clone(), report.at_ms))
    }
}
