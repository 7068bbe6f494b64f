//! Whether the end of a message is a receipt. A failed message is replaced by its report, and a kept message by the
//! message as which it is sent again. The end counts only while each replacement is on two nodes, or has itself ended.

use std::collections::{BTreeMap, BTreeSet};

use super::{Claim, Standing};

/// What the members have of some replacements, by message id.
#[derive(Debug, Default)]
pub struct Replacements {
    /// On two nodes, on the node that asks, or ended.
    safe: BTreeSet<u64>,
    /// Those, and the replacements that may still become safe.
    alive: BTreeSet<u64>,
}

impl Replacements {
    /// Judges for the node `own` the answers about each replacement. An end names the next replacements.
    #[must_use]
    pub fn judge(own: u64, answers: &BTreeMap<u64, Vec<(Standing, Vec<u64>)>>) -> Self {
        let (mut safe, mut alive) = (BTreeSet::new(), BTreeSet::new());
        for (id, all) in answers {
            let direct = || all.iter().filter(|(_, next)| next.is_empty()).map(|(standing, _)| standing);
            let is_shadowed =
                |owner: &Standing| direct().any(|one| one.claim == Claim::Shadows(owner.node) && one.is_whole);
            let proves = |one: &Standing| match one.claim {
                Claim::Ended => true,
                _ if !one.is_whole => false,
                // A deletion on this disk takes no disk away from the message.
                _ if one.node == own => true,
                Claim::Owns => !one.wants_copy || is_shadowed(one),
                _ => false,
            };
            if direct().any(proves) {
                safe.insert(*id);
            } else if direct().any(|one| !matches!(one.claim, Claim::Nothing | Claim::Parked)) {
                alive.insert(*id);
            }
        }
        add_replaced(&mut safe, answers);
        alive.extend(&safe);
        add_replaced(&mut alive, answers);
        Self { safe, alive }
    }

    /// What it counts as that the message `id` has ended, and was replaced by `next`.
    #[must_use]
    pub fn claim(&self, id: u64, next: &[u64]) -> Claim {
        let are_all = |known: &BTreeSet<u64>| next.iter().all(|one| known.contains(one));
        // A replacement that is damaged beyond repair names itself, because nothing has taken its place.
        if next.contains(&id) || !are_all(&self.alive) {
            Claim::Unreported
        } else if are_all(&self.safe) {
            Claim::Ended
        } else {
            Claim::Ending
        }
    }
}

/// Adds the messages whose replacements are all in `known`.
fn add_replaced(known: &mut BTreeSet<u64>, answers: &BTreeMap<u64, Vec<(Standing, Vec<u64>)>>) {
    loop {
        let before = known.len();
        for (id, all) in answers {
            if all.iter().any(|(_, next)| !next.is_empty() && next.iter().all(|one| known.contains(one))) {
                known.insert(*id);
            }
        }
        if known.len() == before {
            return;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::Claim::{Ended, Ending, Leftover, Nothing, Owns, Parked, Shadows, Unreported};
    use super::*;

    const OWN: u64 = 9;
    const MESSAGE: u64 = 100;
    const REPORT: u64 = 101;

    fn says(node: u64, claim: Claim, is_whole: bool) -> (Standing, Vec<u64>) {
        (Standing { node, claim, is_whole, wants_copy: true, ..Standing::default() }, Vec::new())
    }

    fn replaced_by(next: u64) -> (Standing, Vec<u64>) {
        (says(1, Ended, false).0, vec![next])
    }

    #[test]
    fn a_report_counts_on_two_nodes_or_ended() {
        for (answers, claim) in [
            (vec![says(1, Ended, false)], Ended),
            (vec![says(1, Owns, true), says(2, Shadows(1), true)], Ended),
            (vec![says(OWN, Owns, true)], Ended),
            (vec![says(OWN, Owns, false)], Ending),
            (vec![says(1, Owns, true), says(2, Shadows(1), false)], Ending),
            (vec![says(1, Leftover, true), says(2, Leftover, true)], Ending),
            (vec![says(1, Nothing, false), says(2, Parked, false)], Unreported),
            (vec![replaced_by(REPORT)], Unreported),
        ] {
            let found = Replacements::judge(OWN, &BTreeMap::from([(REPORT, answers.clone())]));
            assert_eq!(found.claim(MESSAGE, &[REPORT]), claim, "{answers:?}");
        }
    }

    #[test]
    fn the_last_replacement_of_a_chain_decides() {
        for (last, claim) in [(Ended, Ended), (Owns, Ending), (Nothing, Unreported)] {
            let chain = [(1, replaced_by(2)), (2, replaced_by(3)), (3, says(1, last, false))];
            let found = Replacements::judge(OWN, &chain.into_iter().map(|(id, one)| (id, vec![one])).collect());
            assert_eq!(found.claim(MESSAGE, &[1]), claim);
        }
    }

    #[test]
    fn a_whole_report_does_not_replace_itself() {
        let answers = BTreeMap::from([(REPORT, vec![says(OWN, Leftover, true), replaced_by(REPORT)])]);
        let found = Replacements::judge(OWN, &answers);
        assert_eq!((found.claim(MESSAGE, &[REPORT]), found.claim(REPORT, &[REPORT])), (Ended, Unreported));
    }
}
