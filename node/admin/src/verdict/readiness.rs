//! Nodes and fronts that are not ready. Other nodes and fronts may serve in their place, so these are warnings.

use posthouse_client::status::front_trouble;
use posthouse_policy::advice::{Warning, WarningKind, command};
use posthouse_proto::v1;
use posthouse_proto::words::NodeState;

use crate::status::risks::Survey;

pub(super) fn warnings(survey: &Survey<'_>) -> Vec<Warning> {
    let nodes = survey.answered().map(|(member, _)| member).filter(|member| !member.ready && !member.reason.is_empty());
    nodes.map(of_node).chain(survey.status.fronts.iter().filter_map(of_front)).collect()
}

fn of_node(v1::Member { name, reason, state, .. }: &v1::Member) -> Warning {
    let warning = |kind| Warning::new(kind, format!("{name} is not ready")).because(reason).about("node", name);
    match NodeState::of(state) {
        NodeState::Draining => warning(WarningKind::NodeDrained).remedy("", command!("posthousectl node resume", name)),
        _ => warning(WarningKind::NodeNotReady),
    }
}

fn of_front(front: &v1::Front) -> Option<Warning> {
    let kind =
        if front.state() == NodeState::Draining { WarningKind::FrontDrained } else { WarningKind::FrontNotReady };
    Some(Warning::new(kind, front_trouble(front)?).about("front", &front.name))
}
