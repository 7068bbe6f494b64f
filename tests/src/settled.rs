//! The one way to wait until a cluster has nothing left to do about its members and copies.

use serde_json::{Value, json};

use crate::cluster::{START, TestCluster};
use crate::wait::{LastAnswer, until};

/// One answer of a settled cluster. Leader and copies move by themselves, so a test chooses the victim of a fault from
/// the last answer before that fault. Nodes are given by their index in [`TestCluster::nodes`].
pub struct Settled {
    pub leader: usize,
    /// For each node, the node that has its copies.
    pub shadows: Vec<Option<usize>>,
    /// Whether `status --strict` has exited with 0.
    pub is_well: bool,
    /// The JSON of `status`.
    pub status: Value,
}

impl Settled {
    /// The node that has the copies of `primary`.
    #[track_caller]
    pub fn shadow_of(&self, primary: usize) -> usize {
        self.shadows[primary].expect("the node has a shadow")
    }

    /// The first node whose copies are on `shadow`.
    pub fn primary_of(&self, shadow: usize) -> Option<usize> {
        self.shadows.iter().position(|found| *found == Some(shadow))
    }
}

impl TestCluster {
    /// Waits until the members that run are ready or drained, have a leader and the same state, and have all their
    /// copies on one another, and until no takeover of their messages is open.
    #[track_caller]
    pub fn settled(&self) -> Settled {
        self.settle(None, "the cluster is settled", &|_| true)
    }

    /// As [`Self::settled`], and until `is_wanted` holds for the same answer.
    #[track_caller]
    pub fn settled_and(&self, what: &str, is_wanted: impl Fn(&Settled) -> bool) -> Settled {
        self.settle(None, &format!("the cluster is settled, and {what}"), &is_wanted)
    }

    /// As [`Self::settled`], without a node that runs and cannot work.
    #[track_caller]
    pub fn settled_without(&self, sick: usize) -> Settled {
        self.settle(Some(sick), "the other nodes are settled", &|_| true)
    }

    #[track_caller]
    fn settle(&self, sick: Option<usize>, what: &str, is_wanted: &dyn Fn(&Settled) -> bool) -> Settled {
        let is_working = |index: &usize| self.procs[*index].is_some() && Some(*index) != sick;
        let working: Vec<usize> = (0..self.nodes.len()).filter(is_working).collect();
        let mut last = LastAnswer::default();
        until(2 * START, what, || {
            // A node that the cluster has removed knows no leader.
            let answer = working.iter().find_map(|index| self.ask_status(*index))?;
            last.0 = answer.status.to_string();
            (self.is_settled(&answer, &working) && is_wanted(&answer)).then_some(answer)
        })
    }

    /// The answer of a node, if it names a leader.
    fn ask_status(&self, index: usize) -> Option<Settled> {
        let output = self.own_ctl(index).run(&["status", "--strict", "-o", "json"]);
        let status: Value = serde_json::from_slice(&output.stdout).ok()?;
        let index_of = |name: &Value| self.nodes.iter().position(|node| *name == node.name.as_str());
        let shadow_of = |index| index_of(&self.member(&status, index)?["shadow"]);

        let leader = index_of(&status["leader"])?;
        let shadows = (0..self.nodes.len()).map(shadow_of).collect();
        Some(Settled { leader, shadows, is_well: output.status.success(), status })
    }

    fn is_settled(&self, answer: &Settled, working: &[usize]) -> bool {
        let Settled { leader, shadows, status, .. } = answer;
        let Some(leading) = self.member(status, *leader) else { return false };
        let takeovers = status["takeovers"].as_array().expect("a list of takeovers");
        let is_at_rest = |index: &usize| {
            let Some(member) = self.member(status, *index) else { return true };
            let is_serving = member["reachable"] == true && (member["ready"] == true || member["state"] == "draining");
            let is_copied = member["single_copies_cause"] == "" && member["copies_to_move"] == json!([]);
            let is_placed = shadows[*index].is_none_or(|shadow| working.contains(&shadow));
            let is_taken_over = takeovers.iter().any(|takeover| takeover["node"] == member["name"]);
            is_serving && member["digest"] == leading["digest"] && is_copied && is_placed && !is_taken_over
        };
        working.contains(leader) && working.iter().all(is_at_rest)
    }

    fn member<'a>(&self, status: &'a Value, index: usize) -> Option<&'a Value> {
        status["members"].as_array()?.iter().find(|member| member["name"] == self.nodes[index].name.as_str())
    }
}
