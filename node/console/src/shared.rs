//! What all visitors of a node share: the results of calls that scan queues or devices, and the limits on work.

use std::sync::{Arc, OnceLock};
use std::time::Duration;

use posthouse_proto::v1;
use posthouse_runtime::shutdown::Scope;
use tokio::sync::{Mutex, Semaphore};
use tokio::time::Instant;

use crate::caller::{RoleOf, Transport};
use crate::failure::Failure;
use crate::kept_answers::KeptAnswers;

/// Requests that are worked on at once. Others wait, so that pages leave the processors to mail.
const REQUESTS_MAX: usize = 16;
/// Searches of tracking, queues and devices at once.
const SCANS_MAX: usize = 2;
/// Uploads in memory at once.
const UPLOADS_MAX: usize = 2;
/// Long lists that are downloaded at once.
pub(crate) const DOWNLOADS_MAX: usize = 4;
/// A result is used again for so many times the time that it took, so that a small cluster always shows the present.
const KEPT_TIMES: u32 = 10;
const KEPT_MAX: Duration = Duration::from_secs(5);
/// How many times longer it is good enough for the number in the navigation.
const BADGE_TIMES: u32 = 12;

/// Answers the requests of one node. Clones share the results that are expensive to get.
#[derive(Clone)]
pub struct Console {
    pub(crate) transport: Transport,
    pub(crate) role_of: RoleOf,
    pub(crate) shared: Arc<Shared>,
    /// For work that outlasts its request.
    pub(crate) scope: Scope,
}

impl Console {
    #[must_use]
    pub fn new(transport: Transport, role_of: RoleOf, scope: Scope) -> Self {
        Self { transport, role_of, shared: Arc::default(), scope }
    }
}

pub(crate) struct Shared {
    pub(crate) requests: Semaphore,
    pub(crate) scans: Semaphore,
    pub(crate) uploads: Semaphore,
    pub(crate) downloads: Arc<Semaphore>,
    pub(crate) api_description: OnceLock<bytes::Bytes>,
    pub(crate) status: SharedResult<v1::ClusterStatusReply>,
    pub(crate) queue: SharedResult<v1::QueueShapeReply>,
    pub(crate) held: SharedResult<v1::QueueShapeReply>,
    pub(crate) refused_devices: SharedResult<v1::ListDevicesReply>,
    pub(crate) setup: crate::progress::KeptProgress,
    pub(crate) kept_answers: KeptAnswers,
}

impl Default for Shared {
    fn default() -> Self {
        Self {
            requests: Semaphore::new(REQUESTS_MAX),
            scans: Semaphore::new(SCANS_MAX),
            uploads: Semaphore::new(UPLOADS_MAX),
            downloads: Arc::new(Semaphore::new(DOWNLOADS_MAX)),
            api_description: OnceLock::new(),
            status: SharedResult::default(),
            queue: SharedResult::default(),
            held: SharedResult::default(),
            refused_devices: SharedResult::default(),
            setup: Default::default(),
            kept_answers: KeptAnswers::default(),
        }
    }
}

/// The result of a call that every role may make.
#[derive(Default)]
pub(crate) struct SharedResult<T>(Mutex<Option<Kept<T>>>);

struct Kept<T> {
    result: Arc<T>,
    revision: u64,
    at: Instant,
    lasts: Duration,
}

impl<T> SharedResult<T> {
    /// The kept result if it is recent and not older than `revision`; otherwise that of `call`.
    pub(crate) async fn get(
        &self,
        revision: u64,
        call: impl Future<Output = Result<T, Failure>>,
    ) -> Result<Arc<T>, Failure> {
        let asked = Instant::now();
        let mut kept = self.0.lock().await;
        if let Some(kept) = kept.as_ref().filter(|kept| kept.revision >= revision && asked < kept.at + kept.lasts) {
            return Ok(Arc::clone(&kept.result));
        }
        let began = Instant::now();
        let result = Arc::new(call.await?);
        let (at, lasts) = (Instant::now(), (began.elapsed() * KEPT_TIMES).min(KEPT_MAX));
        *kept = Some(Kept { result: Arc::clone(&result), revision, at, lasts });
        Ok(result)
    }

    /// The kept result, if it is good enough for the navigation.
    pub(crate) async fn for_badge(&self) -> Option<Arc<T>> {
        let kept = self.0.lock().await;
        kept.as_ref().filter(|kept| kept.at.elapsed() < kept.lasts * BADGE_TIMES).map(|kept| Arc::clone(&kept.result))
    }

    /// After a change that has no revision.
    pub(crate) async fn forget(&self) {
        *self.0.lock().await = None;
    }
}
