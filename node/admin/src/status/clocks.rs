//! Compares the clocks of the nodes. One that differs refuses the headers of fronts, sorts messages and logs wrongly,
//! and must let no message expire.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use posthouse_core::queue::{ClockReading, OtherClocks};
use posthouse_policy::advice::{Warning, WarningKind, command};
use posthouse_policy::state::Member;
use posthouse_proto::v1::MemberStatusReply;
use posthouse_runtime::clock::{now_ms, uptime_ms};
use tokio::time::Instant;

use super::risks::Survey;
use crate::context::Context;
use crate::peers::member_status::member_status;
use crate::peers::others;
use crate::risk_words::mail_risk;

/// Allowed difference. The answers of members are up to a second apart.
const TOLERANCE_MS: i64 = 5_000;
/// How often the other members are asked for their time, and how often until the first one has answered.
const INTERVAL: Duration = Duration::from_secs(5);
const FIRST_INTERVAL: Duration = Duration::from_millis(500);
/// A member that has not answered for this long does not count. Otherwise a lone survivor would return no message.
const ANSWER_COUNTS: Duration = Duration::from_secs(600);

/// Tells the queue the time of the other members. Runs until the scope ends.
pub async fn watch(context: Arc<Context>) {
    // For each member its last reading and when that was made, or else when the member was first asked.
    let mut readings = BTreeMap::<u64, (Instant, Option<ClockReading>)>::new();
    loop {
        // A node that joins has no members at first, which does not make it the only member.
        let knows_members = context.view().state.members.values().any(|member| member.value.id == context.node_id);
        let members = others(&context);
        readings.retain(|id, _| members.iter().any(|member| member.id == *id));
        for member in &members {
            readings.entry(member.id).or_insert_with(|| (Instant::now(), None));
        }
        let answers = futures_util::future::join_all(members.iter().map(|member| ask(&context, member))).await;
        for (id, reading) in answers.into_iter().flatten() {
            readings.insert(id, (Instant::now(), Some(reading)));
        }

        let counting = readings.values().filter(|(since, _)| since.elapsed() < ANSWER_COUNTS);
        let clocks = match knows_members {
            true => OtherClocks(counting.map(|(_, reading)| *reading).collect()),
            false => OtherClocks::unknown(),
        };
        let awaits_first = !clocks.0.is_empty() && clocks.0.iter().all(Option::is_none);
        context.queue.set_other_clocks(clocks);
        tokio::time::sleep(if awaits_first { FIRST_INTERVAL } else { INTERVAL }).await;
    }
}

/// The id of the member that answers, and its clock.
async fn ask(context: &Context, member: &Member) -> Option<(u64, ClockReading)> {
    let answer = member_status(context, member).await?;
    let uptime_ms = uptime_ms();
    let other_ms = answer.clock_ms.saturating_sub_unsigned(uptime_ms);
    let own_ms = now_ms().saturating_sub_unsigned(uptime_ms);
    Some((answer.id, ClockReading { other_ms, own_ms }))
}

/// Names the nodes whose clocks differ, and the fronts that cannot use a node for that reason.
pub(crate) fn warnings(answers: &[Option<MemberStatusReply>]) -> Vec<Warning> {
    let differing = differing(answers);
    let warning = |answer: &MemberStatusReply| {
        let (name, difference) = (&answer.name, differing.get(answer.name.as_str()).cloned());
        let words = match answer.mail.as_ref().map(|mail| mail.refused_fronts.join(" and ")).unwrap_or_default() {
            fronts if fronts.is_empty() => difference?,
            fronts => {
                let cause = difference.unwrap_or_else(|| "their clocks differ by more than a minute".to_owned());
                format!("{fronts} cannot use {name}: {cause}")
            }
        };
        Some(Warning::new(WarningKind::Clock, words).about("node", name).remedy("", command!("timedatectl status")))
    };
    answers.iter().flatten().filter_map(warning).collect()
}

/// Fronts that every node refuses which could serve them.
pub(super) fn risks(survey: &Survey<'_>) -> Vec<Warning> {
    let serving = || survey.status.members.iter().filter(|member| member.ready);
    let is_refused =
        |name: &&String| serving().next().is_some() && serving().all(|one| one.refused_fronts.contains(name));
    let risk = |name: &String| {
        let cause = "its clock and those of the nodes differ by more than a minute";
        mail_risk(WarningKind::FrontClock, format!("every node refuses the clients of {name}"), cause)
            .about("front", name)
            .remedy(format!("on {name} and the nodes"), command!("timedatectl status"))
    };
    survey.status.fronts.iter().map(|front| &front.name).filter(is_refused).map(risk).collect()
}

/// Compares the clocks with the middle one, because more of them are right than wrong. Returns the difference in words
/// for each node that has one. Versions that do not tell their time are left out.
fn differing(answers: &[Option<MemberStatusReply>]) -> BTreeMap<&str, String> {
    let told = answers.iter().flatten().filter(|answer| answer.clock_ms != 0);
    let mut clocks: Vec<(i64, &str)> = told.map(|answer| (answer.clock_ms, answer.name.as_str())).collect();
    clocks.sort_unstable();
    let Some(&(middle_ms, middle)) = clocks.get(clocks.len() / 2) else { return BTreeMap::new() };
    let differing = clocks.iter().filter(|(at_ms, _)| at_ms.abs_diff(middle_ms) > TOLERANCE_MS.unsigned_abs());
    let words = differing.map(|(at_ms, name)| {
        let difference = humantime::format_duration(Duration::from_secs(at_ms.abs_diff(middle_ms) / 1000));
        let side = if *at_ms > middle_ms { "ahead of" } else { "behind" };
        (*name, format!("the clock of {name} is {difference} {side} that of {middle}"))
    });
    words.collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_clock_that_differs_from_most_is_named() {
        let told = |clocks: &[(&str, i64)]| {
            let answer = |(name, clock_ms): &(&str, i64)| {
                Some(MemberStatusReply { name: (*name).to_owned(), clock_ms: *clock_ms, ..Default::default() })
            };
            let warnings = warnings(&clocks.iter().map(answer).chain([None]).collect::<Vec<_>>());
            warnings.iter().map(ToString::to_string).collect::<Vec<_>>()
        };
        let now = 1_800_000_000_000;
        assert!(told(&[("n1", now), ("n2", now + 900), ("n3", now - 4_000), ("older", 0)]).is_empty());
        let behind = told(&[("n1", now - 95_000), ("n2", now), ("n3", now + 10)]);
        assert_eq!(behind, ["the clock of n1 is 1m 35s behind that of n2   timedatectl status"]);
        let ahead = told(&[("n1", now), ("n2", now), ("n3", now + 86_400_000)]);
        assert_eq!(ahead, ["the clock of n3 is 1day ahead of that of n2   timedatectl status"]);
        assert!(told(&[]).is_empty());
    }

    #[test]
    fn a_front_without_any_node_is_a_risk() {
        use posthouse_proto::v1;
        let risks_if = |refusing: [bool; 2]| {
            let refused_fronts = |refuses: bool| refuses.then(|| "front1".to_owned()).into_iter().collect();
            let member =
                |refuses| v1::Member { ready: true, refused_fronts: refused_fronts(refuses), ..Default::default() };
            let fronts = vec![v1::Front { name: "front1".to_owned(), ..Default::default() }];
            let status = v1::ClusterStatusReply { members: refusing.map(member).into(), fronts, ..Default::default() };
            risks(&Survey { state: &Default::default(), status: &status, answers: &[] }).len()
        };
        assert_eq!([risks_if([true, false]), risks_if([true, true])], [0, 1]);
    }
}
