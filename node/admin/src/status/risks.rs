//! Mail risks: the reasons why mail does not flow, or why a message could be lost. They decide the first line of
//! `status` and the exit code of `status --strict`, and never whether the cluster is healthy.

use posthouse_policy::state::ClusterState;
use posthouse_proto::v1;

use super::{clocks, copies, failures, machines, pickup, quorum};

/// What a risk means for mail, the gravest first.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Effect {
    /// Clients cannot send messages.
    Refused,
    /// Accepted messages are not delivered.
    Waits,
    /// One more failure can lose a message.
    AtRisk,
}

/// The kinds of risks. `docs/monitoring.md` has a row for each.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum RiskKind {
    NoNode,
    NoFront,
    FrontClock,
    QuorumRequired,
    CopyRequired,
    WaitsForQuorum,
    WaitsForNode,
    WaitsForMembers,
    WaitsForNextHop,
    RouteFails,
    Pickup,
    Quarantined,
    BeyondRepair,
    Damaged,
    NoQuorum,
    OneCopy,
    Disk,
    Cloned,
}

impl RiskKind {
    /// Its word in JSON and gRPC, which never changes, and its effect.
    fn row(self) -> (&'static str, Effect) {
        match self {
            Self::NoNode => ("no_node", Effect::Refused),
            Self::NoFront => ("no_front", Effect::Refused),
            Self::FrontClock => ("front_clock", Effect::Refused),
            Self::QuorumRequired => ("quorum_required", Effect::Refused),
            Self::CopyRequired => ("copy_required", Effect::Refused),
            Self::WaitsForQuorum => ("waits_for_quorum", Effect::Waits),
            Self::WaitsForNode => ("waits_for_node", Effect::Waits),
            Self::WaitsForMembers => ("waits_for_members", Effect::Waits),
            Self::WaitsForNextHop => ("waits_for_next_hop", Effect::Waits),
            Self::RouteFails => ("route_fails", Effect::Waits),
            Self::Pickup => ("pickup", Effect::Waits),
            Self::Quarantined => ("quarantined", Effect::Waits),
            Self::BeyondRepair => ("beyond_repair", Effect::Waits),
            Self::Damaged => ("damaged", Effect::AtRisk),
            Self::NoQuorum => ("no_quorum", Effect::AtRisk),
            Self::OneCopy => ("one_copy", Effect::AtRisk),
            Self::Disk => ("disk", Effect::AtRisk),
            Self::Cloned => ("clone", Effect::AtRisk),
        }
    }
}

/// One risk, with its cause and the commands that end it.
#[derive(Clone, Debug, PartialEq)]
pub(crate) struct MailRisk {
    effect: Effect,
    out: v1::MailRisk,
}

impl MailRisk {
    pub(super) fn new(kind: RiskKind, summary: impl Into<String>, cause: impl Into<String>) -> Self {
        let (word, effect) = kind.row();
        let effect_word = match effect {
            Effect::Refused => "refused",
            Effect::Waits => "waits",
            Effect::AtRisk => "at_risk",
        };
        let out = v1::MailRisk {
            kind: word.to_owned(),
            effect: effect_word.to_owned(),
            summary: summary.into(),
            cause: cause.into(),
            ..v1::MailRisk::default()
        };
        Self { effect, out }
    }

    pub(super) fn on_node(mut self, name: &str) -> Self {
        name.clone_into(&mut self.out.node);
        self
    }

    pub(super) fn messages(mut self, messages: u64) -> Self {
        self.out.messages = messages;
        self
    }

    pub(super) fn count(&self) -> u64 {
        self.out.messages
    }

    /// Whether it says that messages wait for this `host:port`.
    pub(super) fn is_about_next_hop(&self, next_hop: &str) -> bool {
        self.out.kind == RiskKind::WaitsForNextHop.row().0 && self.out.summary.ends_with(&format!(" for {next_hop}"))
    }

    /// Adds a command, the safest first. `condition` says when and where to run it, and may be empty.
    pub(super) fn remedy(mut self, condition: impl Into<String>, command: impl Into<String>) -> Self {
        self.out.remedies.push(v1::Remedy { condition: condition.into(), command: command.into() });
        self
    }

    /// The risk as a warning, for clients that do not know risks.
    pub(super) fn warning(&self) -> String {
        let v1::MailRisk { summary, cause, remedies, .. } = &self.out;
        let words = |v1::Remedy { condition, command }: &v1::Remedy| match condition.as_str() {
            "" => command.clone(),
            condition => format!("{condition}: {command}"),
        };
        let remedies: Vec<String> = remedies.iter().map(words).collect();
        format!("{summary}: {cause}   {}", remedies.join("; ")).trim_end().to_owned()
    }
}

impl From<MailRisk> for v1::MailRisk {
    fn from(risk: MailRisk) -> Self {
        risk.out
    }
}

/// What is known when the members have answered.
pub(super) struct Survey<'a> {
    pub(super) state: &'a ClusterState,
    pub(super) status: &'a v1::ClusterStatusReply,
    /// In the order of `status.members`; `None`: no answer.
    pub(super) answers: &'a [Option<v1::MemberStatusReply>],
}

impl Survey<'_> {
    /// The members that have answered, with their answers.
    pub(super) fn answered(&self) -> impl Iterator<Item = (&v1::Member, &v1::MemberStatusReply)> {
        self.status.members.iter().zip(self.answers).filter_map(|(member, answer)| Some((member, answer.as_ref()?)))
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

/// Adds the risks that the `answers` of the members show to `status`, together with those that were `found` otherwise.
pub(crate) fn add(
    state: &ClusterState,
    answers: &[Option<v1::MemberStatusReply>],
    mut found: Vec<MailRisk>,
    status: &mut v1::ClusterStatusReply,
) {
    let survey = Survey { state, status, answers };
    for find in [quorum::risks, machines::risks, clocks::risks, copies::risks, pickup::risks] {
        found.extend(find(&survey));
    }
    failures::add_risks(answers, &mut found);
    found.sort_by_key(|risk| risk.effect);
    status.warnings.extend(found.iter().map(MailRisk::warning));
    status.mail_risks = found.into_iter().map(Into::into).collect();
    status.has_checked_mail = true;
}

/// `1 message`, `5 messages`.
pub(super) fn count(messages: u64) -> String {
    if messages == 1 { "1 message".to_owned() } else { format!("{messages} messages") }
}

/// The verb for so many messages.
pub(super) fn wait(messages: u64) -> &'static str {
    if messages == 1 { "waits" } else { "wait" }
}

/// Starts a node.
pub(super) const START_NODE: &str = "sudo systemctl start posthouse-node";
