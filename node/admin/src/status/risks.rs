//! Mail risks: the reasons why mail does not flow, or why a message could be lost. They decide the first line of
//! `status` and the exit code of `status --strict`, and never whether the cluster is healthy.

use posthouse_policy::state::ClusterState;
use posthouse_proto::v1;

/// What is known when the members have answered.
pub(crate) struct Survey<'a> {
    pub(crate) state: &'a ClusterState,
    pub(crate) status: &'a v1::ClusterStatusReply,
    /// In the order of `status.members`; `None`: no answer.
    pub(crate) answers: &'a [Option<v1::MemberStatusReply>],
}

impl Survey<'_> {
    /// The members that have answered, with their answers.
    pub(crate) fn answered(&self) -> impl Iterator<Item = (&v1::Member, &v1::MemberStatusReply)> {
        self.status.members.iter().zip(self.answers).filter_map(|(member, answer)| Some((member, answer.as_ref()?)))
    }

    /// Whether this node has no state yet. Then it knows nothing of voters, routes and mail.
    pub(crate) fn is_joining(&self) -> bool {
        self.status.members.is_empty()
    }

    /// The voters that do not answer, or whose Raft has stopped.
    pub(super) fn absent_voters(&self) -> impl Iterator<Item = &v1::Member> {
        self.status.members.iter().filter(|member| member.voter && (!member.reachable || member.raft_has_stopped))
    }

    /// Such a member also misses the quorum and its shadow, but only its disk is named as the cause.
    pub(super) fn has_disk_fault(&self, member: &v1::Member) -> bool {
        let has_fault =
            |answer: &v1::MemberStatusReply| answer.mail.as_ref().is_some_and(|mail| !mail.disk_fault.is_empty());
        self.answered().any(|(one, answer)| one.id == member.id && has_fault(answer))
    }

    pub(super) fn answering_voters(&self) -> usize {
        self.status.members.iter().filter(|member| member.voter).count() - self.absent_voters().count()
    }

    pub(super) fn has_quorum(&self) -> bool {
        self.answering_voters() >= self.status.quorum as usize
    }
}
