//! Makes the evidence of `posthouse_policy::shadow::Inquiry` from the answers of the members, and words its obstacles.

use std::collections::BTreeMap;

use posthouse_policy::advice::{Warning, WarningKind, command};
use posthouse_policy::shadow::{Evidence, Inquiry, Obstacle, assignment_digest, has_lost_disk};
use posthouse_policy::state::ClusterState;
use posthouse_proto::v1;
use posthouse_proto::words::SingleCause;

use crate::context::Context;
use crate::peers::member_status::can_vote;
use crate::risk_words::{count, mail_risk, single_words, start_node};

/// What the members have answered to one round of questions.
pub(crate) struct Findings<'a> {
    pub(crate) inquiry: Inquiry<'a>,
    pub(crate) answers: &'a [Option<v1::MemberStatusReply>],
}

impl<'a> Findings<'a> {
    pub(crate) fn new(
        context: &Context,
        state: &'a ClusterState,
        answers: &'a [Option<v1::MemberStatusReply>],
    ) -> Self {
        let raft = context.raft.status();
        // A node that has just joined has an empty state, which names no member and no obstacle.
        let is_member = state.members.contains_key(&context.node_id);
        Self::of(state, answers, raft.voters, is_member && raft.has_leader && !raft.is_joint)
    }

    pub(crate) fn of(
        state: &'a ClusterState,
        answers: &'a [Option<v1::MemberStatusReply>],
        voters: Vec<u64>,
        is_steady: bool,
    ) -> Self {
        let all = answers.iter().flatten().map(|answer| (answer.id, evidence(state, answer, answers)));
        Self { inquiry: Inquiry { state, answers: all.collect(), voters, is_steady }, answers }
    }

    /// The obstacles for which `status` has no other mail risk. An unhealthy cluster has better explanations than that
    /// something is not proved. `stopped` are the members that have stopped with all copies made.
    pub(crate) fn risks(&self, is_healthy: bool, stopped: &BTreeMap<u64, i64>) -> Vec<Warning> {
        let is_shown = |obstacle: &Obstacle| match obstacle {
            Obstacle::Takeover(primary) => !self.inquiry.only_awaits(*primary, |id| stopped.contains_key(&id)),
            Obstacle::Incomplete(_) => true,
            Obstacle::Unproved(_) => is_healthy && self.inquiry.has_records(),
            Obstacle::Regrouping => is_healthy,
            _ => false,
        };
        self.inquiry.obstacles().into_iter().filter(is_shown).map(|obstacle| self.explain(obstacle)).collect()
    }

    /// An obstacle with its cause, and what helps.
    pub(crate) fn explain(&self, obstacle: Obstacle) -> Warning {
        use WarningKind as Kind;
        let state = self.inquiry.state;
        let of = |id: u64| (state.node_name(id), self.inquiry.answers.get(&id).copied().unwrap_or_default());
        let about = |kind, name: &str, words: &str, cause: &str| {
            mail_risk(kind, format!("{name} {words}"), cause).about("node", name)
        };
        let move_queue = |risk: Warning, name: &str| match state.members.len() {
            ..=1 => risk.remedy("first add a node", command!("posthousectl node add --help")),
            _ => risk.remedy("", command!("posthousectl node drain", name, "--move-queue")),
        };
        match obstacle {
            Obstacle::Silent(id) => {
                let name = of(id).0;
                about(Kind::Node, &name, "does not answer", "nothing shows which messages it has")
                    .remedy(format!("on {name}"), start_node())
            }
            Obstacle::DiskFault(id) => {
                let fault = self.answer(id).and_then(|answer| answer.mail.as_ref()).map(|mail| &*mail.disk_fault);
                about(Kind::Disk, &of(id).0, "has a disk that hangs or has failed", fault.unwrap_or_default())
                    .remedy("", command!("posthousectl status"))
            }
            Obstacle::Unproved(id) => about(
                Kind::Unproved,
                &of(id).0,
                "is still checking its copies",
                "copies have just moved, or are damaged",
            ),
            Obstacle::Regrouping => {
                mail_risk(Kind::Unproved, "the voters are not settled", "a node joins or leaves, or there is no leader")
            }
            Obstacle::Takeover(primary) => self.takeover(primary),
            Obstacle::Incomplete(id) | Obstacle::NoShadow(id) => self.one_copy(id),
            Obstacle::Unclaimed(id) => {
                let (name, Evidence { unclaimed, .. }) = of(id);
                let words = format!("keeps {} outside its queue", count(unclaimed));
                about(Kind::WaitsForMembers, &name, &words, "no other node may have them").messages(unclaimed)
            }
            Obstacle::Damaged(id) => {
                let (name, Evidence { damaged, .. }) = of(id);
                let words = format!("has damaged content of {}", count(damaged));
                about(Kind::Damaged, &name, &words, "it is being fetched again").messages(damaged)
            }
            Obstacle::Stopping(id) => {
                about(Kind::Node, &of(id).0, "is stopping", "its vote and its copies will be away")
            }
            Obstacle::LastVote(id) => {
                let name = of(id).0;
                let risk = about(Kind::NoQuorum, &name, "is needed for the quorum", "too few other voters answer");
                match self.inquiry.voters.len() {
                    ..=1 => risk.because("it is the only voter"),
                    2 => risk
                        .because("there are two voters")
                        .remedy("first", command!("posthousectl node remove", name, "--move-queue")),
                    _ => risk,
                }
            }
            Obstacle::LastServing(id) => {
                about(Kind::NoNode, &of(id).0, "is the last node that accepts mail", "the other nodes refuse it")
                    .remedy("", command!("posthousectl status"))
            }
            Obstacle::Uncopied(id, messages) => {
                let (name, _) = of(id);
                let words = format!("has the only copy of {}", count(messages));
                let cause = "they were accepted with --shadow off, or there is no second node";
                move_queue(about(Kind::OneCopy, &name, &words, cause).messages(messages), &name)
            }
            Obstacle::AcceptsUncopied(id) => {
                let (name, cause) = (of(id).0, "a connector has --shadow off, or there is no second node");
                move_queue(about(Kind::OneCopy, &name, "accepts messages with one copy", cause), &name)
            }
            Obstacle::Quarantined(id) => {
                let (name, Evidence { quarantined, .. }) = of(id);
                let words = format!("has {} in quarantine", count(quarantined));
                about(Kind::Quarantined, &name, &words, "no other node may have them")
                    .messages(quarantined)
                    .remedy("release or delete them", command!("posthousectl queue quarantine list"))
            }
        }
    }

    fn takeover(&self, primary: u64) -> Warning {
        let state = self.inquiry.state;
        let open = state.takeovers().filter(|(of, _)| *of == primary).map(|(_, takeover)| takeover);
        let mut needed = open.flat_map(|one| one.other_holders.iter().copied().chain([one.successor]));
        let silent = needed.find(|id| state.members.contains_key(id) && !self.inquiry.answers.contains_key(id));
        let name = state.node_name(primary);
        let former = state.shadow_assignment(primary).map(|found| &found.former_name).filter(|name| !name.is_empty());
        let risk = |cause: &str| {
            mail_risk(WarningKind::Takeover, format!("the takeover of {name} is not finished"), cause)
                .about("node", former.unwrap_or(&name))
        };
        match silent.map(|id| state.node_name(id)) {
            Some(silent) => risk(&format!("{silent} does not answer, and may have messages that no other node has"))
                .remedy(format!("on {silent}"), start_node()),
            None => risk("its messages may be on one disk and in no queue"),
        }
    }

    fn one_copy(&self, id: u64) -> Warning {
        let (state, own) = (self.inquiry.state, self.inquiry.answers.get(&id).copied().unwrap_or_default());
        let (name, shadow) = (state.node_name(id), state.shadow_assignment(id).and_then(|found| found.shadow));
        let shadow_name = shadow.map(|id| state.node_name(id)).unwrap_or_default();
        let is_running = shadow.map(|shadow| self.inquiry.answers.contains_key(&shadow));
        let words = |cause| single_words(cause, &shadow_name, is_running == Some(true));
        let (why, condition, command) = match is_running {
            _ if !self.inquiry.has_quorum_without(None) => words(SingleCause::NoQuorum),
            None => words(SingleCause::NoNode),
            Some(_) if own.finds_no_room => words(SingleCause::NoRoom),
            Some(false) => words(SingleCause::NoAnswer),
            // Only the member knows whether its own connection works.
            Some(true) => match self.answer(id).and_then(|answer| answer.copies.as_ref()) {
                Some(copies) if !copies.cause.is_empty() => words(copies.cause()),
                _ => words(SingleCause::CatchingUp),
            },
        };
        let messages = own.messages.saturating_sub(own.uncopied);
        let summary = match messages {
            0 => format!("{name} accepts messages with one copy"),
            some => format!("{} of {name} may have one copy", count(some)),
        };
        mail_risk(WarningKind::OneCopy, summary, why).about("node", name).messages(messages).remedy(condition, command)
    }

    pub(crate) fn answer(&self, id: u64) -> Option<&v1::MemberStatusReply> {
        self.answers.iter().flatten().find(|answer| answer.id == id)
    }
}

/// What one answer proves. `all` has the answer of its shadow.
fn evidence(state: &ClusterState, answer: &v1::MemberStatusReply, all: &[Option<v1::MemberStatusReply>]) -> Evidence {
    let (copies, mail) = (answer.copies.clone().unwrap_or_default(), answer.mail.as_ref());
    let shadow = state.shadow_assignment(answer.id).and_then(|found| found.shadow);
    let shadow = all.iter().flatten().find(|other| Some(other.id) == shadow);
    let told = Evidence {
        // What is beyond repair is lost already.
        quarantined: answer.quarantined.saturating_sub(copies.beyond_repair_count),
        unclaimed: copies.unclaimed,
        damaged: copies.damaged,
        is_asking: copies.is_asking,
        has_disk_fault: mail.is_some_and(|mail| !mail.disk_fault.is_empty()),
        can_vote: can_vote(answer),
        accepts_mail: mail.map_or(answer.ready, |mail| !mail.refuses_mail),
        has_sessions: answer.sessions > 0,
        is_stopping: mail.is_some_and(|mail| mail.is_stopping),
        ..Evidence::default()
    };
    let own = copies.evidence.unwrap_or_default();
    let process_of = |other: &v1::MemberStatusReply| {
        other.copies.as_ref().and_then(|copies| copies.evidence.as_ref()).map_or(0, |evidence| evidence.process)
    };
    Evidence {
        messages: own.messages,
        uncopied: own.uncopied,
        copies: own.copies,
        is_behind: own.assignments != assignment_digest(state),
        is_complete: shadow.is_some_and(|shadow| own.complete_on == Some(process_of(shadow))),
        has_compared: own.has_compared,
        has_lost_disk: has_lost_disk(state, answer.id, &own.spool_id),
        finds_no_room: own.finds_no_room,
        is_adopting: own.is_adopting,
        ..told
    }
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use std::sync::Arc;

    use posthouse_policy::state::Versioned;
    use serde_json::json;

    use super::*;

    /// Node 2 is the shadow of node 1.
    fn pair() -> ClusterState {
        let mut state = ClusterState::default();
        let value = serde_json::from_value(json!({"primary": 1, "epoch": 1, "spool_id": "a", "shadow": 2})).unwrap();
        Arc::make_mut(&mut state.shadows).insert(1, Versioned { revision: 1, value });
        state
    }

    fn answer(id: u64, evidence: Option<v1::CopyEvidence>) -> Option<v1::MemberStatusReply> {
        let copies = Some(v1::CopyStatus { evidence, ..Default::default() });
        Some(v1::MemberStatusReply { id, copies, ..Default::default() })
    }

    #[test]
    fn a_shadow_that_answers_is_not_to_be_started() {
        let copies = Some(v1::CopyStatus { cause: "no_answer".to_owned(), ..Default::default() });
        let (state, primary) = (pair(), Some(v1::MemberStatusReply { id: 1, copies, ..Default::default() }));
        for (shadow, is_advised) in [(None, true), (answer(2, None), false)] {
            let answers = [primary.clone(), shadow];
            let mut findings = Findings::of(&state, &answers, vec![1], true);
            findings.inquiry.answers.values_mut().for_each(|answer| answer.can_vote = true);
            let text = findings.explain(Obstacle::Incomplete(1)).to_string();
            assert_eq!(text.contains("systemctl start"), is_advised, "{text}");
        }
    }

    #[test]
    fn copies_count_only_on_the_process_that_answers() {
        let state = pair();
        let shadow = |process| answer(2, Some(v1::CopyEvidence { process, ..Default::default() }));
        for (complete_on, shadow, is_complete) in [
            (Some(7), shadow(7), true),
            (Some(7), shadow(8), false),
            (Some(7), None, false),
            (None, shadow(7), false),
            (Some(0), answer(2, None), true),
            (Some(0), shadow(7), false),
        ] {
            let own = v1::CopyEvidence { complete_on, spool_id: "a".to_owned(), ..Default::default() };
            let answers = [answer(1, Some(own)), shadow];
            let found = Findings::of(&state, &answers, vec![1, 2], true).inquiry.answers[&1];
            assert_eq!(found.is_complete, is_complete, "{answers:?}");
        }
    }
}
