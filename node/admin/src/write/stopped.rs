//! Names the devices that a change would stop: those with a recorded submission that the state before the change
//! accepts, and the state after it refuses.

use std::cmp::Reverse;
use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;

use posthouse_core::records::devices::Device;
use posthouse_policy::state::{ClusterState, StateView};
use posthouse_proto::v1;
use posthouse_runtime::clock::{now_ms, rfc3339};
use posthouse_storage::journal::{DAY_MS, Kind};

use super::replay::{assumed_submissions, new_refusal};
use super::rights_lost::{concerns_rights, may_lose_rights};
use crate::context::Context;
use crate::context::silent_nodes::hurried;
use crate::peers::reading::Reading;

const DAYS: u32 = 30;
/// Devices that an answer names.
const NAMED_MAX: usize = 50;
/// After this time the whole period counts as a gap.
const SEARCH_TIMEOUT: Duration = Duration::from_secs(4);

/// `None` if the change stops no device, and would not stop an unrecorded one either.
pub(crate) async fn stopped_devices(
    context: &Context,
    before: Arc<StateView>,
    after: ClusterState,
) -> Option<v1::StoppedDevices> {
    if !concerns_rights(&before.state, &after) {
        return None;
    }
    let since_ms = now_ms() - i64::from(DAYS) * DAY_MS;
    let mut reading = hurried(Reading::begin(context, false)).await;
    let devices = context.journal.devices.clone();
    let search = context.journal.read_long(move |store| {
        let after = StateView::build(after, before.revision + 1, Some(&before));
        let all = devices.list(store, None, None)?;
        let stopped = all.iter().filter_map(|(address, device)| stopped(&before, &after, (*address, device), since_ms));
        let stopped: Vec<_> = stopped.collect();
        Ok((!stopped.is_empty() || may_lose_rights(&before.state, &after.state)).then_some(stopped))
    });
    let mut found = match tokio::time::timeout(SEARCH_TIMEOUT, search).await {
        Ok(Ok(found)) => found?,
        Ok(Err(_)) | Err(_) => {
            reading.is_unreadable = true;
            Vec::new()
        }
    };

    let count = found.len() as u64;
    found.sort_by_cached_key(|device| Reverse(device.last_sent.clone()));
    found.truncate(NAMED_MAX);
    found.sort_by_key(|device| device.address.parse::<IpAddr>().ok());
    let v1::UsageScope { gaps, unreachable, .. } = reading.scope(&[Kind::DEVICE], &(since_ms..i64::MAX));
    Some(v1::StoppedDevices { count, devices: found, days: DAYS, gaps, unreachable })
}

/// The device with its newest submission that would be refused. A recorded submission goes before an assumed one.
fn stopped(
    before: &StateView,
    after: &StateView,
    (address, device): (IpAddr, &Device),
    since_ms: i64,
) -> Option<v1::StoppedDevice> {
    let assumed = assumed_submissions(before, address, device);
    let recorded = device.submissions.iter().map(|submission| (submission, false));
    let all = recorded.chain(assumed.iter().map(|submission| (submission, true)));
    all.filter(|(submission, _)| submission.last_ms >= since_ms).find_map(|(submission, is_assumed)| {
        let why = new_refusal(before, after, address, submission)?;
        Some(v1::StoppedDevice {
            address: address.to_string(),
            helo: device.last_message.as_ref().map(|last| last.helo.clone()).unwrap_or_default(),
            connector: submission.connector.clone(),
            credential: submission.login.as_ref().map(|login| login.credential.clone()).unwrap_or_default(),
            last_sent: rfc3339(submission.last_ms),
            why,
            is_assumed,
        })
    })
}
