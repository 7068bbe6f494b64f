//! Verdicts on nodes, fronts and second copies.

use posthouse_proto::v1::{ClusterStatusReply, Front, MailRisk, Member, Site, Takeover};
use posthouse_proto::words::{NodeState, RiskEffect, SiteVerdict};

use crate::parse::grouped;
use crate::words::{Tone, or_dash};

/// What a risk means for mail.
pub fn effect_words(risk: &MailRisk) -> &'static str {
    match risk.effect() {
        RiskEffect::Refused => "mail is refused",
        RiskEffect::Waits => "mail waits",
        _ => "mail is at risk",
    }
}

/// Whether a node accepts messages.
pub fn node_state(member: &Member) -> (Tone, &str) {
    match (member.reachable, member.state(), member.ready) {
        (false, ..) if !member.other_cluster_id.is_empty() => (Tone::Bad, "other cluster"),
        (false, ..) if member.has_other_disk => (Tone::Bad, "other disk"),
        (false, ..) => (Tone::Bad, "unreachable"),
        (true, NodeState::Active, true) if !member.refused_fronts.is_empty() => (Tone::Bad, "unusable"),
        (true, NodeState::Active, true) => (Tone::Good, "serving"),
        (true, NodeState::Active, false) => (Tone::Bad, "not ready"),
        (true, NodeState::Draining, _) if member.is_witness => (Tone::Good, "witness"),
        (true, ..) => (Tone::Warning, &member.state),
    }
}

/// The node that has the copies of this one's messages, and whether it has all of them.
pub fn copies(member: &Member) -> (String, bool) {
    if member.single_copies_cause.is_empty() {
        return (or_dash(&member.shadow), true);
    }
    let missing =
        if member.single_copies == 0 { "not all".to_owned() } else { format!("{} not", grouped(member.single_copies)) };
    (format!("{} ({missing})", or_dash(&member.shadow)), false)
}

/// `n3 takes over the messages of n2; n2 may have more and does not answer`.
pub fn taking_over(takeover: &Takeover) -> String {
    let Takeover { node, successor, waits_for, .. } = takeover;
    let rest = match waits_for.as_slice() {
        [] => String::new(),
        [one] => format!("; {one} may have more and does not answer"),
        several => format!("; {} may have more and do not answer", several.join(" and ")),
    };
    format!("{successor} takes over the messages of {node}{rest}")
}

/// `site north (n1, n2) must not fail: the other nodes would have no quorum`.
pub fn site_verdict(site: &Site) -> String {
    let verdict = match site.verdict() {
        SiteVerdict::MayFail => "may fail",
        SiteVerdict::Silent => "does not answer",
        SiteVerdict::HoldsQuorum => "must not fail: the other nodes would have no quorum",
        SiteVerdict::HoldsService => "must not fail: no other node accepts mail",
        SiteVerdict::HoldsCopies => "must not fail: its messages have no copy at another site",
        SiteVerdict::Other => &site.verdict,
    };
    let name = if site.name.is_empty() { "without a label" } else { &site.name };
    format!("site {name} ({}) {verdict}", site.nodes.join(", "))
}

/// Whether a front passes connections on.
pub fn front_state(front: &Front) -> (Tone, &str) {
    match &front.report {
        _ if !front.shut_out.is_empty() => (Tone::Bad, "refused by nodes"),
        _ if front.state() != NodeState::Active => (Tone::Warning, front.state.as_str()),
        None => (Tone::Bad, "no report"),
        Some(report) if report.ready => (Tone::Good, "ready"),
        Some(_) => (Tone::Bad, "not ready"),
    }
}

/// Why nodes refuse a front, or why it is not ready, if a reason is known.
pub fn front_trouble(front: &Front) -> Option<String> {
    let Front { name, shut_out, report, .. } = front;
    match report {
        _ if !shut_out.is_empty() => Some(format!("nodes refuse {name}: {shut_out}")),
        Some(report) if !report.ready && !report.reasons.is_empty() => {
            Some(format!("{name} is not ready: {}", report.reasons.join("; ")))
        }
        _ => None,
    }
}

/// What the machine is still needed for.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Left {
    queued: u64,
    sessions: u64,
    /// Another node may still read messages from it.
    is_read: bool,
    /// Another node has not moved its copies away yet.
    has_copies: bool,
}

impl Left {
    pub fn of(member: &Member, status: &ClusterStatusReply) -> Self {
        let is_read = status.takeovers.iter().any(|takeover| takeover.holders.contains(&member.name));
        Self {
            queued: member.queued + member.kept,
            sessions: member.sessions,
            is_read,
            has_copies: !member.copies_to_move.is_empty(),
        }
    }

    /// `n2: 12 messages queued, 1 session open`.
    pub fn words(self, name: &str) -> String {
        let some = |number: u64, one: &str| match number {
            0 => None,
            1 => Some(format!("1 {one}")),
            more => Some(format!("{} {one}s", grouped(more))),
        };
        let mut parts: Vec<String> = Vec::new();
        parts.extend(some(self.queued, "message").map(|messages| format!("{messages} queued")));
        parts.extend(some(self.sessions, "session").map(|sessions| format!("{sessions} open")));
        parts.extend(self.has_copies.then(|| "its copies of other nodes' messages are moving".to_owned()));
        if parts.is_empty() {
            parts.push("another node is taking over the last messages".to_owned());
        }
        format!("{name}: {}", parts.join(", "))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn progress_names_what_is_left() {
        let words = |queued, sessions, is_read| Left { queued, sessions, is_read, has_copies: false }.words("n2");
        assert_eq!(words(1200, 1, true), "n2: 1,200 messages queued, 1 session open");
        assert_eq!(words(1, 0, false), "n2: 1 message queued");
        assert_eq!(words(0, 0, true), "n2: another node is taking over the last messages");
    }
}
