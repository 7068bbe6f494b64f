//! May a node stop, and may its disk go? Each answer comes from a new round of questions to all members.

use std::collections::BTreeMap;
use std::time::Duration;

use posthouse_policy::advice::Warning;
use posthouse_policy::shadow::Obstacle;
use posthouse_policy::state::{ClusterState, Member};
use posthouse_proto::problem::code;
use posthouse_proto::v1;
use posthouse_runtime::clock::now_ms;
use tokio::time::Instant;
use tonic::Status;

use super::obstacles::Findings;
use crate::context::Context;
use crate::peers::member_status::member_statuses;
use crate::peers::others;
use crate::problem::{not_found, reject};

/// Time between two rounds of questions of a node that stops.
const COPIES_INTERVAL: Duration = Duration::from_millis(200);
/// Time for counting its copies.
const COUNT_MAX: Duration = Duration::from_secs(2);

/// What votes and copies say about the stop of a node.
pub(crate) struct Safety {
    pub(crate) node: String,
    pub(crate) obstacles: Vec<Warning>,
    /// What a stop costs even without an obstacle.
    pub(crate) cost: Option<Warning>,
}

/// What a node with a new disk waits for.
pub struct Restoration {
    pub reason: String,
    /// A disk is full or has failed, so the wait may not end.
    pub is_stuck: bool,
    /// No other node accepts mail, unless it waits, too.
    pub is_last_resort: bool,
}

/// Asks all members, and gives their answers to `judge`.
pub(super) async fn inquire<T>(context: &Context, judge: impl FnOnce(&Findings<'_>) -> T) -> T {
    let view = context.view();
    let members: Vec<Member> = view.state.members.values().map(|found| found.value.clone()).collect();
    let answers = member_statuses(context, &members).await;
    // The newest state, so that an answer under older assignments does not count.
    let view = context.view();
    judge(&Findings::new(context, &view.state, &answers))
}

pub(crate) async fn check(context: &Context, request: &v1::CheckNodeRequest) -> Result<Safety, Status> {
    if !context.is_removed() && !context.view().state.members.contains_key(&context.node_id) {
        return Err(reject(code::NO_CLUSTER, "this node is still joining", "it does not have the cluster's state yet"));
    }
    let node = if request.node.is_empty() { context.node_name.clone() } else { request.node.clone() };
    let found = context.view().state.member_named(&node).map(|member| member.id);
    let id = found.filter(|id| *id != context.node_id || !context.is_removed());
    let id = id.ok_or_else(|| not_found(code::NODE_NOT_FOUND, "node", &node))?;
    let (obstacles, cost) = context.check_node(id, request.destroy).await;
    Ok(Safety { node, obstacles, cost })
}

impl Context {
    /// The obstacles, and what a stop costs even without any.
    async fn check_node(&self, id: u64, destroy: bool) -> (Vec<Warning>, Option<Warning>) {
        inquire(self, |findings| {
            let inquiry = &findings.inquiry;
            let obstacles = if destroy { inquiry.to_destroy(id) } else { inquiry.to_stop(id) };
            let cost = cost_of_stop(inquiry.state, id, inquiry.has_quorum_without(Some(id)));
            let cost = cost.filter(|_| obstacles.is_empty());
            (obstacles.into_iter().map(|obstacle| findings.explain(obstacle)).collect(), cost)
        })
        .await
    }

    /// For a node that stops: waits until `deadline` at most, while copies of its records are being made. Returns how
    /// many messages no other disk is known to have.
    pub async fn complete_copies(&self, deadline: Instant) -> u64 {
        let (id, mut is_first) = (self.node_id, true);
        let (own, orphaned) = loop {
            let judge = |Findings { inquiry, .. }: &Findings<'_>| {
                (inquiry.is_completing(id), inquiry.only_on(id), inquiry.orphaned(id))
            };
            let (is_completing, own, orphaned) = inquire(self, judge).await;
            if !is_completing || Instant::now() >= deadline {
                break (own, orphaned);
            }
            if std::mem::take(&mut is_first) {
                tracing::info!("the stop waits for second copies");
            }
            tokio::time::sleep(COPIES_INTERVAL).await;
        };
        if orphaned.is_empty() {
            return own;
        }
        let Ok(Ok(copies)) = tokio::time::timeout(COUNT_MAX, self.spool.copies().count()).await else {
            return own + self.spool.stats().copies;
        };
        let copies = copies.into_iter().filter(|(owner, _)| orphaned.contains(&(owner.node_id, owner.epoch)));
        own + copies.map(|(_, (messages, _))| messages).sum::<u64>()
    }

    /// For a node that stops: lets the other members see [`Self::has_stopped_whole`], before they miss this node.
    pub async fn announce_stop(&self) {
        member_statuses(self, &others(self)).await;
    }

    /// The members without an answer that have announced a stop with all copies made, and when.
    pub(crate) fn stopped_members(
        &self,
        state: &ClusterState,
        answers: &[Option<v1::MemberStatusReply>],
    ) -> BTreeMap<u64, i64> {
        self.seen_disks.note_told(self.raft.take_told_disks());
        let mut stopped = self.seen_disks.stopped(state, now_ms());
        stopped.retain(|id, _| answers.iter().flatten().all(|answer| answer.id != *id));
        stopped
    }

    /// For a node with a new disk: why it is not proved that all messages have their copies again. The state does not
    /// tell whose copies the old disk had, so every member counts.
    pub async fn restoration(&self) -> Option<Restoration> {
        inquire(self, |findings| {
            let obstacles = findings.inquiry.obstacles();
            let has_disk_fault = obstacles.iter().any(|obstacle| matches!(obstacle, Obstacle::DiskFault(_)));
            let is_copying = obstacles.iter().any(|obstacle| matches!(obstacle, Obstacle::Incomplete(_)));
            let serves = |answer: &v1::MemberStatusReply| {
                answer.mail.as_ref().map_or(answer.ready, |mail| !mail.refuses_mail && !mail.is_restoring)
            };
            obstacles.first().map(|first| Restoration {
                reason: findings.explain(*first).text(),
                is_stuck: findings.inquiry.lacks_room() || has_disk_fault && !is_copying,
                is_last_resort: !findings.answers.iter().flatten().filter(|one| one.id != self.node_id).any(serves),
            })
        })
        .await
    }

    /// The answer about this node for a health page, and its text.
    pub async fn safety_page(&self, destroy: bool) -> (bool, String) {
        if self.is_removed() {
            return (false, "no\nthe cluster has removed this node\n".to_owned());
        }
        let (obstacles, cost) = self.check_node(self.node_id, destroy).await;
        let lines: String = obstacles.iter().chain(&cost).map(|line| line.text() + "\n").collect();
        (obstacles.is_empty(), format!("{}\n{lines}", if obstacles.is_empty() { "ok" } else { "no" }))
    }
}

fn cost_of_stop(state: &ClusterState, id: u64, keeps_quorum: bool) -> Option<Warning> {
    let name = state.node_name(id);
    match state.members.len() {
        _ if keeps_quorum => None,
        1 => Some(Warning::remark(format!("mail is refused while {name} is stopped")).because("it is the only node")),
        _ => Some(Warning::remark(format!("there is no quorum while {name} is stopped")).because(format!(
            "changes and the messages of {name} wait, and connectors with --shadow require refuse mail; the other voter \
             delivers its own messages"
        ))),
    }
}
