//! Exchanges counts with the other members. One task per member, so that a slow one does not delay the others.

use std::collections::BTreeSet;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use metrics::{counter, gauge};
use posthouse_policy::limits::{CountKey, CountValue, Window};
use posthouse_policy::state::StateView;
use posthouse_proto::v1 as pb;
use posthouse_proto::v1::counts_client::CountsClient;
use posthouse_proto::v1::counts_server::{Counts as CountsRpc, CountsServer};
use posthouse_runtime::shutdown::Scope;
use posthouse_runtime::tick::{TICK, tick};
use tokio::sync::watch;
use tokio::time::Instant;
use tonic::{Request, Response, Status};

use super::wire::{ENTRIES_MAX, from_wire, to_wire};
use super::{Counts, EXCHANGES, KEYS};
use crate::member_calls::{Admitting, MemberCalls, calling_member};
use crate::tls::Dialer;

/// Interval of reports to a member while counts change.
const INTERVAL: Duration = Duration::from_millis(200);
/// Time limit for sending a report.
const DEADLINE: Duration = Duration::from_secs(1);
/// Interval of empty reports, which only show that this node is alive.
const ALIVE_INTERVAL: Duration = Duration::from_millis(800);
/// How often expired counts are removed.
const SWEEP_INTERVAL: Duration = Duration::from_secs(5);

/// Starts one task for each other member, as members come and go.
pub fn start(
    counts: &Counts,
    views: watch::Receiver<Arc<StateView>>,
    dialer: Dialer,
    calls: MemberCalls,
    scope: &Scope,
) {
    super::describe_metrics();
    let (counts, tasks) = (counts.clone(), scope.clone());
    let sweeping = counts.clone();
    scope.spawn_until_ended(async move {
        loop {
            tick(SWEEP_INTERVAL).await;
            let now_ms = sweeping.now_ms();
            let mut table = sweeping.lock();
            table.sweep(now_ms);
            #[expect(clippy::cast_precision_loss, reason = "a gauge of at most some hundred thousand")]
            gauge!(KEYS).set(table.len() as f64);
        }
    });
    scope.spawn_until_ended(async move {
        let mut views = views;
        let talking: Arc<Mutex<BTreeSet<u64>>> = Arc::default();
        loop {
            let view = Arc::clone(&views.borrow_and_update());
            for (id, _) in view.state.members.iter().filter(|(id, _)| **id != calls.node_id()) {
                if talking.lock().unwrap_or_else(PoisonError::into_inner).insert(*id) {
                    let (counts, views, dialer) = (counts.clone(), views.clone(), dialer.clone());
                    let (id, talking, calls) = (*id, Arc::clone(&talking), calls.clone());
                    tasks.spawn_until_ended(async move {
                        talk(&counts, views, &dialer, &calls, id).await;
                        talking.lock().unwrap_or_else(PoisonError::into_inner).remove(&id);
                    });
                }
            }
            if views.changed().await.is_err() {
                return;
            }
        }
    });
}

/// Sends reports to one member until it leaves the cluster.
async fn talk(counts: &Counts, views: watch::Receiver<Arc<StateView>>, dialer: &Dialer, calls: &MemberCalls, id: u64) {
    let mut period = Duration::ZERO;
    // The last version that the member certainly has; `None` if it needs everything.
    let mut told: Option<u64> = None;
    let mut their_epoch = 0;
    let mut last_told = Instant::now();
    let mut urgent = counts.shared.urgent.subscribe();
    loop {
        tokio::select! {
            () = tick(period) => {}
            // A member that does not answer would get everything each time.
            _ = urgent.changed(), if told.is_some() => {}
        }
        let address = views
            .borrow()
            .state
            .members
            .get(&id)
            .map(|found| (found.value.rpc_address.clone(), found.value.name.clone()));
        let Some((address, name)) = address else { return };
        let now_ms = counts.now_ms();
        let report = counts.lock().report(told.unwrap_or(0), ENTRIES_MAX, now_ms);
        period = if report.entries.is_empty() { TICK } else { INTERVAL };
        if report.entries.is_empty() && told.is_some() && last_told.elapsed() < ALIVE_INTERVAL {
            continue;
        }
        let entries = report.entries.iter().map(|(key, value)| to_wire(key, *value, now_ms)).collect();
        let message = pb::CountsReport { epoch: counts.shared.epoch, first: told.is_none(), entries };
        let mut client = CountsClient::new(calls.channel(dialer.channel(&address, &name), Some(id)));
        match tokio::time::timeout(DEADLINE, client.tell(Request::new(message))).await {
            Ok(Ok(reply)) => {
                let reply = reply.into_inner();
                counter!(EXCHANGES, "result" => "ok").increment(1);
                let now_ms = counts.now_ms();
                let earlier = reply.earlier.into_iter().filter_map(|entry| messages(entry, now_ms)).take(ENTRIES_MAX);
                let earlier: Vec<_> = earlier.collect();
                counts.lock().restore(earlier, now_ms);
                // After a restart the member has lost earlier reports.
                let same = their_epoch == 0 || their_epoch == reply.epoch;
                told = (same && !reply.again).then_some(report.version);
                their_epoch = reply.epoch;
                last_told = Instant::now();
            }
            Ok(Err(_)) | Err(_) => {
                counter!(EXCHANGES, "result" => "failed").increment(1);
                told = None;
            }
        }
    }
}

fn messages(entry: pb::CountEntry, now_ms: u64) -> Option<(CountKey, Window)> {
    match from_wire(entry, now_ms) {
        Ok((key, CountValue::Messages(window))) => Some((key, window)),
        Ok((_, CountValue::Open(_))) | Err(_) => None,
    }
}

/// Receives reports from the other members.
pub struct CountsService {
    counts: Counts,
    views: watch::Receiver<Arc<StateView>>,
}

impl CountsService {
    /// The gRPC service for the cluster port.
    #[must_use]
    pub fn server(
        counts: &Counts,
        views: watch::Receiver<Arc<StateView>>,
        calls: &MemberCalls,
    ) -> Admitting<CountsServer<Self>> {
        calls.admitting(CountsServer::new(Self { counts: counts.clone(), views }))
    }
}

#[tonic::async_trait]
impl CountsRpc for CountsService {
    async fn tell(&self, request: Request<pb::CountsReport>) -> Result<Response<pb::CountsReply>, Status> {
        let name = calling_member(&request, &self.views.borrow().state)?.name.clone();
        let pb::CountsReport { epoch, first, entries } = request.into_inner();
        if entries.len() > ENTRIES_MAX {
            return Err(Status::invalid_argument("too many entries"));
        }
        let now_ms = self.counts.now_ms();
        // Entries of an unknown kind, from a newer member, are skipped.
        let entries = entries.into_iter().filter_map(|entry| from_wire(entry, now_ms).ok()).collect();
        let (again, earlier) = {
            let mut counts = self.counts.lock();
            // A member that was silent too long has been removed here and must send everything again.
            let again = !first && !counts.knows(&name);
            (again, counts.handle_report(&name, epoch, first, entries, ENTRIES_MAX, now_ms))
        };
        let earlier = earlier.iter().map(|(key, window)| to_wire(key, CountValue::Messages(*window), now_ms)).collect();
        Ok(Response::new(pb::CountsReply { epoch: self.counts.shared.epoch, earlier, again }))
    }
}
