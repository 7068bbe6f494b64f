//! The limits of a request: its size, its time, and how many are worked on at once.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use http::StatusCode;
use http_body_util::{BodyExt, LengthLimitError, Limited};
use hyper::body::{Body, Incoming};
use tokio::sync::{OwnedSemaphorePermit, Semaphore, SemaphorePermit};
use tokio::time::timeout;

use crate::failure::Failure;
use crate::shared::{Console, DOWNLOADS_MAX};

/// Time limit for the body of a request, and for each further 2 MB that it announces.
const BODY_TIMEOUT: Duration = Duration::from_secs(10);
/// How long a request waits while many others are worked on.
const TURN_TIMEOUT: Duration = Duration::from_secs(5);
/// Time limit for the work on a request. The test of a route takes longest.
const WORK_TIMEOUT: Duration = Duration::from_secs(60);

/// Reads a body of at most `bytes_max`. A larger one that announces its length is refused unread.
pub(crate) async fn read(body: Incoming, bytes_max: usize) -> Result<Bytes, Failure> {
    let too_large = || {
        Failure::new(
            StatusCode::PAYLOAD_TOO_LARGE,
            "the request is too large",
            format!("the limit is {} KB", bytes_max >> 10),
        )
    };
    if body.size_hint().lower() > bytes_max as u64 {
        return Err(too_large());
    }
    let limit = BODY_TIMEOUT * (1 + (body.size_hint().lower() >> 21) as u32);
    match timeout(limit, Limited::new(body, bytes_max).collect()).await {
        Ok(Ok(whole)) => Ok(whole.to_bytes()),
        Ok(Err(error)) if error.is::<LengthLimitError>() => Err(too_large()),
        Ok(Err(error)) => Err(Failure::invalid("the request cannot be read", error.to_string())),
        Err(_) => Err(Failure::new(
            StatusCode::REQUEST_TIMEOUT,
            "the request is too slow",
            format!("its body did not arrive in {} seconds", limit.as_secs()),
        )),
    }
}

/// Does `work` when few enough other requests are worked on.
pub(crate) async fn in_turn<T>(
    console: &Console,
    work: impl Future<Output = Result<T, Failure>>,
) -> Result<T, Failure> {
    let _turn = turn(&console.shared.requests).await?;
    in_time(work).await
}

pub(crate) async fn turn(turns: &Semaphore) -> Result<SemaphorePermit<'_>, Failure> {
    let busy =
        || Failure::new(StatusCode::SERVICE_UNAVAILABLE, "the console is busy", "nothing was changed; try again");
    timeout(TURN_TIMEOUT, turns.acquire()).await.ok().and_then(Result::ok).ok_or_else(busy)
}

/// The turn of a download, which lasts longer than its request.
pub(crate) async fn download_turn(console: &Console) -> Result<OwnedSemaphorePermit, Failure> {
    let busy = || {
        let cause = format!("this node sends {DOWNLOADS_MAX} files at a time; try again");
        Failure::new(StatusCode::SERVICE_UNAVAILABLE, "the console is busy", cause)
    };
    let turn = Arc::clone(&console.shared.downloads).acquire_owned();
    timeout(TURN_TIMEOUT, turn).await.ok().and_then(Result::ok).ok_or_else(busy)
}

pub(crate) async fn in_time<T>(work: impl Future<Output = Result<T, Failure>>) -> Result<T, Failure> {
    let late = |_| {
        Failure::new(StatusCode::GATEWAY_TIMEOUT, "the cluster did not answer in time", "a change may still be made")
    };
    timeout(WORK_TIMEOUT, work).await.map_err(late)?
}
