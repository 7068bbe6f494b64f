//! The time limits of a download. It may outlast its connection's usual time, but it must not stall.

use std::time::Duration;

use http_body_util::BodyExt;
use hyper::body::Body;
use tokio::sync::watch;
use tokio::time::{Instant, sleep, timeout_at};

use crate::response::Response;

/// Time limit for each chunk of a download.
const DOWNLOAD_STALL_TIME: Duration = Duration::from_secs(60);
/// Time limit for a whole download.
const DOWNLOAD_TIME_MAX: Duration = Duration::from_secs(3600);

/// The download on one connection. The socket watches it, because a body is not polled while its reader stalls.
#[derive(Clone, Default)]
pub struct Transfer {
    /// `None` while there is no download.
    deadline: watch::Sender<Option<Instant>>,
}

/// A download that is under way.
struct Running {
    transfer: Transfer,
    end: Instant,
}

impl Transfer {
    /// Watches the body of a response, if it is a stream.
    #[must_use]
    pub fn watch(&self, response: Response) -> Response {
        if response.body().size_hint().exact().is_some() {
            return response;
        }
        let running = Running { transfer: self.clone(), end: Instant::now() + DOWNLOAD_TIME_MAX };
        running.extend();
        let watched = move |frame| {
            running.extend();
            frame
        };
        response.map(|body| body.map_frame(watched).boxed_unsync())
    }

    /// Returns when a download has exceeded a time limit.
    pub async fn expired(&self) {
        let mut deadlines = self.deadline.subscribe();
        loop {
            let deadline = *deadlines.borrow_and_update();
            match deadline {
                Some(deadline) if deadline <= Instant::now() => return,
                Some(deadline) => _ = timeout_at(deadline, deadlines.changed()).await,
                None => _ = deadlines.changed().await,
            }
        }
    }

    /// Returns at once without a download, and otherwise when its last chunk has had its time.
    pub async fn finished(&self) {
        let mut deadlines = self.deadline.subscribe();
        if deadlines.borrow().is_some() {
            _ = deadlines.wait_for(Option::is_none).await;
            sleep(DOWNLOAD_STALL_TIME).await;
        }
    }
}

impl Running {
    fn extend(&self) {
        self.transfer.deadline.send_replace(Some(self.end.min(Instant::now() + DOWNLOAD_STALL_TIME)));
    }
}

impl Drop for Running {
    fn drop(&mut self) {
        self.transfer.deadline.send_replace(None);
    }
}
