//! Tells the service manager when the node has started (sd_notify(3)), so that `systemctl restart` returns when the node
//! serves. Never waits for a quorum: after a power cut, every node must start before there can be one.

use std::time::Duration;

use posthouse_admin::PushedReadiness;
use posthouse_front::tell_serving;
use tokio::sync::{oneshot, watch};
use tokio::time::timeout;

/// How long a member may refuse sessions after its start, while it reads the newest state. Some causes last.
const SERVING_PATIENCE: Duration = Duration::from_secs(10);
/// How long the start may take. On a full disk it waits for space, and the node's socket tells that.
const START_PATIENCE: Duration = Duration::from_secs(80);

/// Reports the start. `started` gets whether the node runs a member, and is dropped if the start fails.
pub(super) async fn report_start(started: oneshot::Receiver<bool>, mut readiness: watch::Receiver<PushedReadiness>) {
    match timeout(START_PATIENCE, started).await {
        Ok(Err(_)) => return,
        Ok(Ok(true)) => drop(timeout(SERVING_PATIENCE, readiness.wait_for(|now| !now.refuses)).await),
        Ok(Ok(false)) | Err(_) => {}
    }
    tell_serving();
}
