//! The deletion rule: what a node does with a record that is left over or damaged, given what the members have of that
//! very message.

/// What a member says about a message.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Claim {
    #[default]
    Nothing,
    /// It has ended, and its report, if any, is on two nodes or has ended, too.
    Ended,
    /// It has ended, and its report may have one copy.
    Ending,
    /// It has ended, and no member has its report or knows of the report's end. No member says so of itself; see
    /// [`super::Replacements`].
    Unreported,
    /// The member delivers it.
    Owns,
    /// The member is the shadow of this node, and has a copy.
    Shadows(u64),
    /// The state lists the member's record in another role, for this node that delivers it.
    Keeps(u64),
    /// The state does not list the member's record.
    Leftover,
    /// The same, and the member does not queue it: it waits for an administrator, or the disk has failed. Also stands
    /// for any role under other assignments.
    Parked,
}

/// One member's answer about one message.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Standing {
    pub node: u64,
    pub claim: Claim,
    /// Whether the member has just read record and content, and found them right.
    pub is_whole: bool,
    /// A digest of the checksum in its record; zero without a record that can be read.
    pub checksum: u64,
    /// A record with more tracking events knows of more deliveries.
    pub events: u32,
    pub wants_copy: bool,
}

/// Why a record may be deleted.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Receipt {
    /// The message has ended. All its records go.
    Ended,
    /// Its owner and the owner's shadow have it whole. Only records that are left over go.
    Whole,
}

/// What a node does about a message.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Verdict {
    Delete(Receipt),
    /// The content here is damaged, and this member has it whole.
    MendFrom(u64),
    /// No member delivers it: this node queues it.
    Adopt,
    /// It has ended, and this record is all that is left of it and of its report: an administrator decides.
    Park,
    /// This node owns it, and no member has it whole.
    BeyondRepair,
    /// Nothing is to be done, or an owner has it whole and is still making its copy.
    Rest,
    /// The record here may be needed, and a member has yet to answer or to act.
    Wait,
}

/// Decides about one message. `has_leftover`: this node has a record that the state does not list. `others` are the
/// answers, with roles only if given under the same assignments as `own`. `are_all` tells whether each member answered
/// under these assignments: silence is never "unknown".
///
/// At most one node adopts, because each needs the answers of all and they choose the same record.
#[must_use]
pub fn judge(own: &Standing, has_leftover: bool, others: &[Standing], are_all: bool) -> Verdict {
    // Another cluster may have used the id for another message.
    let is_same = |one: &&Standing| own.checksum == 0 || one.checksum == 0 || one.checksum == own.checksum;
    let all = || std::iter::once(own).chain(others.iter().filter(is_same));
    let any = |claim| all().any(|one| one.claim == claim);
    let whole = |claim| all().find(|one| one.claim == claim && one.is_whole);
    let is_listed = |one: &Standing| matches!(one.claim, Claim::Owns | Claim::Shadows(_) | Claim::Keeps(_));

    if any(Claim::Ended) {
        return Verdict::Delete(Receipt::Ended);
    }
    let owner = whole(Claim::Owns);
    let is_safe =
        |owner: &Standing| owner.node == own.node || !owner.wants_copy || whole(Claim::Shadows(owner.node)).is_some();
    if has_leftover && owner.is_some_and(is_safe) {
        return Verdict::Delete(Receipt::Whole);
    }
    // A failed disk comes last: it may fail each time that it is read for a fetch.
    let source = all().filter(|one| one.is_whole).min_by_key(|one| one.claim == Claim::Parked);
    match source {
        Some(source) if is_listed(own) && !own.is_whole => return Verdict::MendFrom(source.node),
        Some(_) if owner.is_some() || is_listed(own) => return Verdict::Rest,
        _ if own.claim == Claim::Parked => return Verdict::Rest,
        _ if !are_all || any(Claim::Ending) => return Verdict::Wait,
        Some(_) if all().any(is_listed) => return Verdict::Wait,
        None if own.claim == Claim::Owns => return Verdict::BeyondRepair,
        None if any(Claim::Owns) => return Verdict::Wait,
        // The record does not know what has happened since, such as deliveries or an order to return the message.
        _ if any(Claim::Unreported) && own.is_whole => return Verdict::Park,
        _ if any(Claim::Unreported) => return Verdict::Delete(Receipt::Ended),
        _ => {}
    }
    // The best record is adopted. A damaged record only if there is no whole one, so that its sender gets a report.
    let may_adopt =
        |one: &&Standing| (one.claim == Claim::Leftover || is_listed(one)) && one.is_whole == source.is_some();
    let best = all().filter(may_adopt).max_by_key(|one| (one.events, std::cmp::Reverse(one.node)));
    if best.is_some_and(|best| best.node == own.node) { Verdict::Adopt } else { Verdict::Wait }
}

#[cfg(test)]
mod tests {
    use super::Claim::{Ended, Ending, Keeps, Leftover, Nothing, Owns, Parked, Shadows, Unreported};
    use super::Verdict::{Adopt, BeyondRepair, Delete, MendFrom, Park, Rest, Wait};
    use super::*;

    fn whole(node: u64, claim: Claim) -> Standing {
        Standing { node, claim, is_whole: true, checksum: 7, events: 0, wants_copy: true }
    }

    fn damaged(node: u64, claim: Claim) -> Standing {
        Standing { is_whole: false, ..whole(node, claim) }
    }

    #[test]
    fn a_leftover_goes_only_on_a_receipt() {
        let (owner, shadow) = (whole(1, Owns), whole(3, Shadows(1)));
        for (others, are_all, verdict) in [
            (vec![owner, shadow], false, Delete(Receipt::Whole)),
            (vec![Standing { wants_copy: false, ..owner }], false, Delete(Receipt::Whole)),
            (vec![damaged(1, Ended)], false, Delete(Receipt::Ended)),
            (vec![owner], true, Rest),
            (vec![owner, damaged(3, Shadows(1))], true, Rest),
            (vec![owner, whole(3, Shadows(4))], true, Rest),
            (vec![owner, whole(3, Keeps(1))], true, Rest),
            (vec![damaged(1, Owns), shadow], true, Wait),
            (vec![shadow], true, Wait),
            (vec![damaged(1, Ending)], true, Wait),
            (vec![damaged(1, Nothing)], false, Wait),
            (vec![damaged(1, Nothing)], true, Adopt),
            (vec![whole(1, Parked)], true, Adopt),
            (vec![Standing { checksum: 8, ..owner }, Standing { checksum: 8, ..shadow }], true, Adopt),
        ] {
            assert_eq!(judge(&whole(2, Leftover), true, &others, are_all), verdict, "{others:?}");
        }
    }

    #[test]
    fn an_end_without_its_report_is_no_receipt() {
        let lost = damaged(1, Unreported);
        for (own, others, are_all, verdict) in [
            (whole(2, Leftover), vec![lost], true, Park),
            (whole(2, Unreported), vec![damaged(1, Nothing)], true, Park),
            (whole(2, Leftover), vec![lost], false, Wait),
            (whole(2, Parked), vec![lost], true, Rest),
            (damaged(2, Leftover), vec![lost], true, Delete(Receipt::Ended)),
            (whole(2, Parked), vec![lost, damaged(3, Ended)], true, Delete(Receipt::Ended)),
            (whole(2, Parked), vec![lost, whole(3, Owns), whole(4, Shadows(3))], true, Delete(Receipt::Whole)),
        ] {
            assert_eq!(judge(&own, true, &others, are_all), verdict, "{own:?} {others:?}");
        }
    }

    #[test]
    fn damage_is_mended_or_reported() {
        for (own, others, are_all, verdict) in [
            (Owns, vec![whole(3, Leftover)], false, MendFrom(3)),
            (Owns, vec![whole(1, Parked)], false, MendFrom(1)),
            (Owns, vec![whole(1, Parked), whole(3, Leftover)], false, MendFrom(3)),
            (Shadows(1), vec![whole(1, Owns)], false, MendFrom(1)),
            (Owns, vec![damaged(3, Shadows(2))], false, Wait),
            (Owns, vec![damaged(3, Shadows(2))], true, BeyondRepair),
            (Shadows(1), vec![damaged(1, Owns)], true, Wait),
            (Shadows(1), vec![damaged(1, Nothing)], true, Adopt),
        ] {
            assert_eq!(judge(&damaged(2, own), false, &others, are_all), verdict, "{own:?} {others:?}");
        }
    }

    #[test]
    fn of_all_holders_exactly_one_adopts() {
        for combination in 0..4_u32.pow(3) {
            let holder = |node: u32| {
                let kind = combination >> (2 * node) & 3;
                Standing { is_whole: kind & 1 == 1, events: kind >> 1, ..whole(node.into(), Leftover) }
            };
            let all: Vec<Standing> = (0..3).map(holder).collect();
            let adopts = |own: &&Standing| {
                let others: Vec<Standing> = all.iter().filter(|one| one.node != own.node).copied().collect();
                judge(own, true, &others, true) == Adopt
            };
            let adopters: Vec<&Standing> = all.iter().filter(adopts).collect();
            assert_eq!(adopters.len(), 1, "{all:?}");
            assert!(adopters[0].is_whole || all.iter().all(|one| !one.is_whole), "{all:?}");
        }
    }
}
