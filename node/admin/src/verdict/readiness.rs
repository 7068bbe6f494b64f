//! Nodes and fronts that are not ready. Other nodes and fronts may serve in their place, so these are warnings.

use posthouse_client::status::front_trouble;
use posthouse_policy::advice::{Warning, WarningKind, command};
use posthouse_proto::v1;
use posthouse_proto::words::NodeState;

use crate::status::risks::Survey;

pub(super) fn warnings(survey: &Survey<'_>) -> Vec<Warning> {
    let nodes = survey.answered().filter_map(|(member, _)| of_node(member));
    nodes.chain(survey.status.fronts.iter().filter_map(of_front)).collect()
}

fn of_node(member: &v1::Member) -> Option<Warning> {
    let v1::Member { name, reason, .. } = member;
    if member.is_witness {
        return of_witness(member);
    }
    if member.ready || reason.is_empty() {
        return None;
    }
    let warning = |kind| Warning::new(kind, format!("{name} is not ready")).because(reason).about("node", name);
    Some(match member.state() {
        NodeState::Draining => warning(WarningKind::NodeDrained).remedy("", command!("posthousectl node resume", name)),
        _ => warning(WarningKind::NodeNotReady),
    })
}

/// A witness stays drained. It gets copies while no other node can store them, so it must also pass on what it takes over.
fn of_witness(member: &v1::Member) -> Option<Warning> {
    let name = &member.name;
    let cause = match member.state() {
        NodeState::Draining if member.moves_queue => return None,
        NodeState::Draining => "it would keep the messages that it takes over",
        _ => "it gets clients and copies",
    };
    let warning = Warning::new(WarningKind::WitnessServes, format!("{name} is more than a witness"))
        .because(cause)
        .about("node", name)
        .remedy("", command!("posthousectl node drain", name, "--move-queue"))
        .remedy("if it is to serve", command!("posthousectl node set", name, "--label witness="));
    Some(warning)
}

fn of_front(front: &v1::Front) -> Option<Warning> {
    let kind =
        if front.state() == NodeState::Draining { WarningKind::FrontDrained } else { WarningKind::FrontNotReady };
    Some(Warning::new(kind, front_trouble(front)?).about("front", &front.name))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_witness_is_meant_to_be_drained() {
        for (is_witness, state, moves_queue, expected) in [
            (false, NodeState::Draining, true, Some(WarningKind::NodeDrained)),
            (true, NodeState::Draining, true, None),
            (true, NodeState::Draining, false, Some(WarningKind::WitnessServes)),
            (true, NodeState::Active, false, Some(WarningKind::WitnessServes)),
        ] {
            let (state, reason) = (state.into(), "draining".to_owned());
            let member = v1::Member { is_witness, state, moves_queue, reason, ..Default::default() };
            assert_eq!(of_node(&member).map(|warning| warning.kind), expected, "{member:?}");
        }
    }
}
