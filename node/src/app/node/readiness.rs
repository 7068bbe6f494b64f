//! Computes the node's readiness from the facts of all modules, publishes it to fronts and SMTP sockets, and logs
//! changes.

use std::collections::BTreeMap;
use std::sync::atomic::Ordering;
use std::sync::{Arc, PoisonError};
use std::time::Duration;

use posthouse_admin::{Context, PushedReadiness, Restoration, StepBack};
use posthouse_core::health::{AgentState, Readiness, assess};
use posthouse_core::inbound::{Admission, STATE_FRESH};
use posthouse_core::raft::{ApplyProgress, HANG_AFTER};
use posthouse_policy::state::{Change, Feature, MemberState, OnQuorumLoss, Settings, StateAge};
use posthouse_proto::v1::{LargeClient, MailFacts};
use posthouse_runtime::clock::now_ms;
use posthouse_runtime::shutdown::run_blocking;
use posthouse_runtime::tick::{TICK, tick};
use tokio::sync::oneshot;
use tokio::time::Instant;

use super::{Node, REPLACED};
use crate::app::{certificates, restoring};

/// Bounds of the pause between two computations of readiness. A member computes it when Raft is active, and at once
/// when the state changes. Fronts learn of a change a network round trip later.
const PAUSE_MIN: Duration = Duration::from_millis(50);
const PAUSE_MAX: Duration = Duration::from_millis(100);
/// How long a node with a new disk stays unready for copies that cannot be made.
const STUCK_MAX: Duration = Duration::from_secs(60);
/// Such a wait begins again after so long without a full or failed disk. Copies are tried again sooner.
const UNSTUCK_AFTER: Duration = Duration::from_secs(20);
/// For so long no other node must serve before such a node tells load balancers that it does. One round of questions can
/// be late, or be made before the node has the list of members.
const LAST_RESORT_AFTER: Duration = Duration::from_secs(10);
/// 1 while a check of `/readyz?verbose` has a problem.
const CHECK_FAILING: &str = "posthouse_ready_check_failing";

impl Node {
    pub(super) fn watch_readiness(self: &Arc<Self>) {
        metrics::describe_gauge!(CHECK_FAILING, "1 while this check of /readyz?verbose has a problem.");
        let node = Arc::clone(self);
        // Continues after the stop signal, because fronts must learn that the node is stopping.
        self.scope.spawn(async move {
            loop {
                node.publish_readiness();
                if node.scope.is_ended() && node.readiness.receiver_count() == 0 {
                    return;
                }
                tokio::select! {
                    () = node.until_readiness_is_due() => {}
                    () = node.scope.ended() => {
                        node.publish_readiness();
                        return;
                    }
                }
            }
        });
    }

    /// Keeps a node with a new disk unready until the messages have their copies again.
    pub(super) fn await_restoration(&self, context: &Arc<Context>) {
        let facts = Arc::clone(&self.facts);
        let note = move |reason, is_last_resort| {
            let mut facts = facts.lock().unwrap_or_else(PoisonError::into_inner);
            (facts.restoring, facts.is_last_resort) = (reason, is_last_resort);
        };
        note(Some("the other nodes have not been asked yet".to_owned()), false);
        let (member, mut stuck_since, mut alone_since) = (Arc::clone(context), None, None);
        let (reported, is_reported) = oneshot::channel();
        let reporting = Arc::clone(context);
        context.scope.spawn_until_ended(async move {
            report_lost_data(&reporting).await;
            let _ = reported.send(());
        });
        context.scope.spawn_until_ended(async move {
            let mut stuck_at = Instant::now();
            while let Some(Restoration { reason, is_stuck, is_last_resort }) = member.restoration().await {
                stuck_since = stuck_since.filter(|_| stuck_at.elapsed() < UNSTUCK_AFTER);
                stuck_at = if is_stuck { Instant::now() } else { stuck_at };
                if is_stuck && stuck_since.get_or_insert_with(Instant::now).elapsed() >= STUCK_MAX {
                    tracing::warn!(reason, "this node no longer waits for second copies: a disk is full or has failed");
                    break;
                }
                alone_since = is_last_resort.then(|| alone_since.unwrap_or_else(Instant::now));
                note(Some(reason), alone_since.is_some_and(|since| since.elapsed() >= LAST_RESORT_AFTER));
                tick(TICK).await;
            }
            // Before the node is ready, and the mark is gone.
            if is_reported.await.is_err() {
                return;
            }
            note(None, false);
            let dir = member.data_dir.clone();
            if let Err(error) = run_blocking(move || restoring::unmark(&dir)).await {
                tracing::warn!(%error, "this node will wait for second copies again at its next start");
            }
        });
    }

    /// Has fronts prefer other nodes while this node alone cannot deliver. A node that `has_joined` begins so.
    pub(super) fn watch_way_out(&self, context: &Arc<Context>, has_joined: bool) {
        let facts = Arc::clone(&self.facts);
        let note = move |step: Option<StepBack>| {
            let mut facts = facts.lock().unwrap_or_else(PoisonError::into_inner);
            facts.tests_routes = step == Some(StepBack::Testing);
            facts.lacks_ways = if let Some(StepBack::Lacks(ways)) = step { Some(ways) } else { None };
        };
        note(has_joined.then_some(StepBack::Testing));
        context.scope.spawn_until_ended(posthouse_admin::watch_way_out(Arc::clone(context), has_joined, note));
    }

    async fn until_readiness_is_due(&self) {
        let Some(context) = self.slot.get() else { return tokio::time::sleep(PAUSE_MIN).await };
        let (mut heartbeats, mut views) = (context.raft.heartbeats(PAUSE_MIN, PAUSE_MAX), context.raft.view());
        views.mark_unchanged();
        tokio::select! {
            () = heartbeats.next() => {}
            Ok(()) = views.changed() => {}
        }
    }

    /// Computes readiness and publishes it: to the SMTP sockets as admission, to fronts as [`PushedReadiness`].
    pub(super) fn publish_readiness(&self) -> Readiness {
        // One at a time, so that an older result never replaces a newer one.
        let _publishing = self.publishing.lock().unwrap_or_else(PoisonError::into_inner);
        if self.scope.is_ended() {
            self.facts.lock().unwrap_or_else(PoisonError::into_inner).stopping = true;
        }
        let readiness = self.assess();
        let now = PushedReadiness {
            ready: readiness.is_ready(),
            reason: readiness.reason().unwrap_or_default(),
            refuses: readiness.refuses().is_some(),
            has_leader: readiness.is_well("leader"),
        };
        // Back pressure refuses messages, not connections, and only after fronts had time to react to the readiness
        // published below.
        let (refusing, draining_only) = (readiness.refuses(), readiness.draining_only());
        let (shortage, large_clients) =
            (self.pressure.shortage(Instant::now()), self.pressure.large_clients.deferred());
        let is_catching_up = !readiness.is_well("member") || !readiness.is_well("catching-up");
        let is_drained = !readiness.is_well("drain");
        let admission = Admission {
            refusing,
            draining_only,
            is_drained,
            is_catching_up,
            shortage,
            deferred: self.defer(&large_clients),
        };
        let is_restoring = !readiness.is_well("restoring");
        let tests_routes = self.facts.lock().unwrap_or_else(PoisonError::into_inner).tests_routes;
        let steps_back = !tests_routes && !readiness.is_well("way-out");
        let collected = self.collect_mail_facts(&admission);
        self.mail_facts.send_replace(MailFacts { large_clients, is_restoring, tests_routes, steps_back, ..collected });
        self.admission.send_if_modified(|before| {
            let differs = *before != admission;
            *before = admission;
            differs
        });
        self.readiness.send_if_modified(|before| {
            if *before == now {
                return false;
            }
            if before.ready != now.ready {
                if now.ready {
                    tracing::info!("this node is ready");
                } else {
                    tracing::warn!(reason = %now.reason, "this node is not ready");
                }
            }
            *before = now;
            true
        });
        self.pressure.published(readiness.is_well("pressure"), Instant::now());
        readiness
    }

    /// Lets the nodes whose copies fill this disk defer the `own` large clients, too. Returns all clients that this
    /// node defers, with the causes. The node stays ready, because it serves the others.
    fn defer(&self, own: &[LargeClient]) -> BTreeMap<String, String> {
        let Some(shadows) = self.slot.get().map(|context| &context.shadows) else { return BTreeMap::new() };
        shadows
            .name_large_clients(own.iter().filter(|one| !one.counts_messages).map(|one| one.client.clone()).collect());
        let of_shadow = shadows.large_clients_of_shadow().into_iter();
        let of_shadow = of_shadow.map(|client| (client, "this client's messages fill the node that has the copies"));
        let own =
            own.iter().map(|one| (one.client.clone(), "this client has more waiting than is left for all others"));
        of_shadow.chain(own).map(|(client, cause)| (client, cause.to_owned())).collect()
    }

    fn collect_mail_facts(&self, admission: &Admission) -> MailFacts {
        let failing = self.slot.get().and_then(|context| {
            let hangs = context.spool.hangs_for() >= self.disk.hang_time();
            context.spool.failing().or_else(|| hangs.then(|| "a write of the spool does not return".to_owned()))
        });
        let disk_fault = failing.or_else(|| self.disk.trouble().filter(|_| !self.disk.can_write()));
        MailFacts {
            refuses_mail: admission.refusing.is_some() || admission.shortage.is_some() || disk_fault.is_some(),
            is_stopping: self.scope.is_ended(),
            has_stopped_whole: self.slot.get().is_some_and(|context| context.has_stopped_whole.load(Ordering::Relaxed)),
            sync_ms: u64::try_from(self.disk.sync_time().as_millis()).unwrap_or(u64::MAX),
            disk_fault: disk_fault.or_else(|| self.raft_fault()).unwrap_or_default(),
            refused_fronts: self.running.get().map(|one| one.inbound.fronts_with_other_time()).unwrap_or_default(),
            ..MailFacts::default()
        }
    }

    fn raft_fault(&self) -> Option<String> {
        let raft = self.slot.get()?.raft.status();
        // On a full disk the store waits for space, and on a slow disk for several syncs.
        let hangs = raft.hangs && self.disk.trouble().is_none() && self.disk.hang_time() <= HANG_AFTER;
        let stopped = raft.failed.map(|reason| format!("Raft has stopped: {reason}"));
        stopped.or_else(|| hangs.then(|| "a write of the Raft store does not return".to_owned()))
    }

    /// Publishes the result of each check as a metric.
    pub(super) fn publish_checks(&self) {
        for check in self.publish_readiness().checks {
            let is_failing = f64::from(u8::from(check.trouble.is_some()));
            metrics::gauge!(CHECK_FAILING, "check" => check.name).set(is_failing);
        }
    }

    /// Collects the facts. `posthouse-policy` decides what they mean for readiness.
    fn assess(&self) -> Readiness {
        let mut facts = self.facts.lock().unwrap_or_else(PoisonError::into_inner).clone();
        facts.listening = self.running.get().is_some();
        if let Some(context) = self.slot.get() {
            let view = context.view();
            facts.is_member = view.state.facts.is_some();
            facts.spool_failing = context.spool.failing();
            let own = view.state.members.get(&context.node_id);
            // A removed leader goes on until it has left the Raft group, and is then switched off.
            facts.draining = own.is_some_and(|found| found.value.state == MemberState::Draining)
                || view.state.was_removed(context.node_id);
            facts.has_connector = view.state.connectors.values().any(|found| found.value.enabled);
            let raft = context.raft.status();
            facts.has_leader = raft.has_leader;
            facts.removed = raft.is_removed;
            if context.raft.is_replaced() {
                facts.refused = Some(REPLACED.to_owned());
            }
            facts.raft_failed = raft.failed;
            facts.catching_up = raft.progress == ApplyProgress::CatchingUp;
            facts.behind = raft.progress == ApplyProgress::Behind;
            facts.certificate = certificates::expired(&view, now_ms());
            facts.tls = certificates::missing(&view);
            facts.quorum_lost = quorum_lost(&view.state.settings, context.raft.state_age());
            let settings = &view.state.settings.back_pressure;
            facts.pressure = self.pressure.assess(settings, &context.spool, context.queue.len());
        }
        facts.draining |= self.is_drained_here.load(Ordering::Relaxed);
        facts.disk = self.disk.trouble();
        facts.front_key = self.running.get().and_then(|running| running.inbound.unknown_front_key());
        assess(&facts)
    }

    /// The answer to HAProxy's agent checks. `weight` is relative to the heaviest member's.
    pub(super) fn agent_state(&self) -> AgentState {
        let readiness = self.assess();
        let draining = !(readiness.is_well("drain") && readiness.is_well("shutdown"));
        let mut weight_percent = 100;
        if let Some(context) = self.slot.get() {
            let view = context.view();
            let weights = || view.state.members.values().map(|found| found.value.weight);
            let own = view.state.members.get(&context.node_id).map_or(1, |found| found.value.weight);
            weight_percent = own.saturating_mul(100) / weights().max().unwrap_or(1).max(1);
        }
        // A node that accepts no messages cannot serve.
        let serves =
            readiness.refuses().is_none() && self.disk.can_write() && self.pressure.shortage(Instant::now()).is_none();
        AgentState { draining, trouble: readiness.reason(), serves, weight_percent }
    }
}

/// Has the records searched for the messages that this node's spool has lost. Waits for a quorum.
async fn report_lost_data(context: &Context) {
    let has_gone_back = context.raft.calls().marks().follows_return();
    loop {
        // The state here may be older than the feature level.
        if context.raft.state_age().confirmed_ago <= STATE_FRESH {
            let command = context.raft.own_command(Change::NoteLostData { node_id: context.node_id, has_gone_back });
            if !context.view().state.has(Feature::LossSearch) || context.raft.propose(command).await.is_ok() {
                return;
            }
        }
        tick(TICK).await;
    }
}

/// Why sessions are refused while no quorum confirms the state, if they are.
fn quorum_lost(settings: &Settings, age: StateAge) -> Option<String> {
    let longest = Duration::from_secs(settings.max_state_age_hours.saturating_mul(3600));
    if age.is_waking || age.confirmed_ago <= STATE_FRESH {
        None
    } else if settings.on_quorum_loss == OnQuorumLoss::Refuse {
        Some("mail is refused without a quorum (on_quorum_loss)".to_owned())
    } else if age.at_least > longest {
        Some(format!("no quorum for {} hours: mail is refused (max_state_age_hours)", settings.max_state_age_hours))
    } else {
        None
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_lost_quorum_matters_only_when_mail_is_refused() {
        const HOUR: u64 = 3600;
        let lost = |on_quorum_loss, secs| {
            let settings = Settings { on_quorum_loss, ..Settings::default() };
            let ago = Duration::from_secs(secs);
            quorum_lost(&settings, StateAge { confirmed_ago: ago, at_least: ago, is_waking: false }).is_some()
        };
        assert!(!lost(OnQuorumLoss::Refuse, 5) && lost(OnQuorumLoss::Refuse, 6));
        assert!(!lost(OnQuorumLoss::Relay, 72 * HOUR) && lost(OnQuorumLoss::Relay, 72 * HOUR + 1));
        assert!(!lost(OnQuorumLoss::AuthenticatedOnly, HOUR));
    }
}
