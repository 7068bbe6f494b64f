//! The checks *one* and *twice*: two nodes never deliver at the same time, and each repeated delivery has a cause that
//! `docs/durability.md` or `docs/internals/replication.md` names.

use posthouse_simulated_machine::true_ms;

use super::claims::{Check, fail};
use super::reach::{self, Effect, RECORDED_MS, SETTLED_MS, Struck};
use super::spool_format::Record;
use super::{Arrival, Message, detours, epochs, message, with_message};
use crate::host;
use crate::journal;

#[derive(Clone, Copy)]
pub(super) struct Delivery {
    at_ms: u64,
    host: usize,
    is_carried: bool,
    replied_ms: Option<u64>,
    /// The fault that has caused it, if it is a repeat.
    caused_by: Option<usize>,
}

/// Whether the state of the sender has the epoch of its own record as current, and that of the other record as ended. A
/// successor that is cut off or was just removed can still queue copies. It gets no lease, and must not send them.
fn succeeds(sender: usize, sent: &Record, other: &Record) -> bool {
    let ((sent_id, sent_epoch), (other_id, other_epoch)) = (sent.tenure, other.tenure);
    let members = epochs::members_known_to(sender);
    // Ids rise, so a member that the sender does not know yet has a higher id.
    let is_removed = !members.contains(&other_id) && members.last() > Some(&other_id);
    let has_ended = is_removed || epochs::known_to(sender, other_id) > Some(other_epoch);
    epochs::known_to(sender, sent_id) == Some(sent_epoch) && has_ended
}

/// The check *one*.
pub(super) fn on_end_of_mail_data(number: usize, host: usize) {
    let later = with_message(number, |message| {
        let own = (message.owned_since_ms.get(&host).copied().unwrap_or(0), host);
        let queued = message.records.iter().filter(|(_, record)| record.is_queued && !record.is_report);
        let (sent, others): (Vec<_>, Vec<_>) = queued.partition(|((owner, _), _)| *owner == host);
        let is_succeeded = |other: &Record| sent.iter().any(|(_, sent)| succeeds(host, sent, other));
        let owners = others.iter().filter(|(_, record)| !is_succeeded(record));
        let owners = owners.filter_map(|((other, _), _)| Some((*message.owned_since_ms.get(other)?, *other)));
        let later = owners.chain(message.latest_sender).find(|latest| *latest > own && latest.1 != host);
        message.latest_sender = message.latest_sender.max(Some(own));
        later
    });
    let Some((_, later)) = later else { return };
    let message = message(number);
    // replication.md, "Rare duplicates": a node starts again with a failed disk from which another node has read.
    let has_failed_disk = |fault: &Struck| fault.is_on(host) && fault.effect == Effect::FailsWrites;
    let may_have_been_read =
        !message.wants_copy && message.faults().iter().any(has_failed_disk) && !super::is_story_alone();
    if !may_have_been_read {
        let (name, later) = (host::name(host), host::name(later));
        fail(Check::One, Some(number), &format!("is sent by {name} after {later} has become its owner"));
    }
}

/// The check *twice*.
pub(super) fn on_delivery(number: usize, recipient: &str, arrival: &Arrival) {
    let is_disturbed = detours::may_be_disturbed(number);
    let (cause, is_repeat) = with_message(number, |message| {
        let place = message.recipients.iter().position(|one| one.address == recipient).expect("it was accepted");
        let earlier = &message.recipients[place].deliveries;
        let is_carried = arrival.is_carried || earlier.last().is_some_and(|last| last.is_carried);
        let by_detour = (is_carried && is_disturbed).then_some(("a fault met its detour", None));
        let cause = cause(message, earlier, arrival.host).or(by_detour);
        let (at_ms, caused_by) = (true_ms(), cause.and_then(|(_, fault)| fault));
        let (replied_ms, deliveries) =
            (arrival.reply_after_ms.map(|ms| at_ms + ms), &mut message.recipients[place].deliveries);
        deliveries.push(Delivery { at_ms, host: arrival.host, is_carried: arrival.is_carried, replied_ms, caused_by });
        (cause, deliveries.len() > 1)
    });
    match cause {
        _ if !is_repeat => journal::count("recipients delivered", 1),
        Some((row, _)) => journal::count(format!("duplicates, because {row}"), 1),
        None => fail(Check::Twice, Some(number), &format!("arrives again for {recipient}, and no fault explains it")),
    }
}

/// The documented cause by which `host` may repeat the last of these deliveries, and the fault. Each fault
/// causes one repeat at most.
fn cause(message: &Message, deliveries: &[Delivery], host: usize) -> Option<(&'static str, Option<usize>)> {
    if deliveries.last()?.replied_ms.is_none() {
        return Some(("the next hop did not reply", None));
    }
    let last = deliveries.last()?;
    let attempt_ms = last.at_ms.saturating_sub(RECORDED_MS)..=last.replied_ms? + RECORDED_MS;
    if message.quarantines.iter().any(|(on, at_ms)| *on == last.host && attempt_ms.contains(at_ms)) {
        return Some(("it was found damaged during its attempt", None));
    }
    let (reaching, all) = (message.faults(), reach::since(message.began_ms.saturating_sub(SETTLED_MS)));
    let ends_with_one_copy = !message.wants_copy && message.recipients.len() == 1;
    let row = |fault: &Struck, first: &Delivery| {
        let at_ms = first.at_ms;
        let recorded_ms = first.replied_ms.unwrap_or(at_ms) + RECORDED_MS;
        let others = || all.iter().filter(|one| one.number != fault.number && one.effect.disturbs());
        let was_behind = others().any(|one| one.meets(at_ms.saturating_sub(SETTLED_MS), recorded_ms));
        Some(match fault.effect {
            _ if !fault.is_on(first.host) || fault.until_ms < at_ms.saturating_sub(RECORDED_MS) => return None,
            Effect::Moves | Effect::Leaves if others().next().is_none() => return None,
            // Until its restart, the node remembers the ends that it could not record.
            Effect::FailsWrites if others().next().is_none() && ends_with_one_copy && fault.until_ms == u64::MAX => {
                return None;
            }
            _ if fault.from_ms <= recorded_ms => "its node could not record the delivery",
            Effect::Forgets | Effect::Leaves | Effect::BeginsAgain
                if reaching.iter().any(|one| one.number != fault.number) =>
            {
                "the nodes that knew of the delivery are gone"
            }
            _ if host != first.host && was_behind => "its node failed while the copies were behind",
            _ => return None,
        })
    };
    let mut unused = all.iter().filter(|fault| deliveries.iter().all(|one| one.caused_by != Some(fault.number)));
    let found =
        unused.find_map(|fault| deliveries.iter().find_map(|first| Some((row(fault, first)?, Some(fault.number)))));
    let resent_ms = message.order.and_then(|order| order.resent_ms()).filter(|_| !super::is_story_alone());
    let is_interrupted = |at_ms: u64| reaching.iter().any(|one| one.until_ms >= at_ms.saturating_sub(SETTLED_MS));
    // A message gets one order, so only one resend can be interrupted.
    let is_by_resend = |two: &[Delivery]| two[0].replied_ms.is_some() && two[1].caused_by.is_none();
    let resent_ms = resent_ms.filter(|_| !deliveries.windows(2).any(is_by_resend));
    found.or_else(|| resent_ms.is_some_and(is_interrupted).then_some(("a resend was interrupted", None)))
}
