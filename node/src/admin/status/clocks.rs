//! Warns of nodes whose clocks differ: they refuse the headers of fronts, and sort messages and logs wrongly.

use std::time::Duration;

use posthouse_proto::v1::MemberStatusReply;

/// Allowed difference. The answers of members are up to a second apart.
const TOLERANCE_MS: i64 = 5_000;

/// Compares the clocks with the middle one, because more of them are right than wrong. Versions that do not tell their
/// time are left out.
pub(in crate::admin) fn warnings(answers: &[Option<MemberStatusReply>]) -> Vec<String> {
    let told = answers.iter().flatten().filter(|answer| answer.clock_ms != 0);
    let mut clocks: Vec<(i64, &str)> = told.map(|answer| (answer.clock_ms, answer.name.as_str())).collect();
    clocks.sort_unstable();
    let Some(&(middle_ms, middle)) = clocks.get(clocks.len() / 2) else { return Vec::new() };
    let differing = clocks.iter().filter(|(at_ms, _)| at_ms.abs_diff(middle_ms) > TOLERANCE_MS.unsigned_abs());
    let words = differing.map(|(at_ms, name)| {
        let difference = humantime::format_duration(Duration::from_secs(at_ms.abs_diff(middle_ms) / 1000));
        let side = if *at_ms > middle_ms { "ahead of" } else { "behind" };
        format!("the clock of {name} is {difference} {side} that of {middle}   timedatectl status")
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
            warnings(&clocks.iter().map(answer).chain([None]).collect::<Vec<_>>())
        };
        let now = 1_800_000_000_000;
        assert!(told(&[("n1", now), ("n2", now + 900), ("n3", now - 4_000), ("older", 0)]).is_empty());
        let behind = told(&[("n1", now - 95_000), ("n2", now), ("n3", now + 10)]);
        assert_eq!(behind, ["the clock of n1 is 1m 35s behind that of n2   timedatectl status"]);
        let ahead = told(&[("n1", now), ("n2", now), ("n3", now + 86_400_000)]);
        assert_eq!(ahead, ["the clock of n3 is 1day ahead of that of n2   timedatectl status"]);
        assert!(told(&[]).is_empty());
    }
}
