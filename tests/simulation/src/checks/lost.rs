//! The check *named*: the list of lost messages beside what the machines have.

use std::collections::BTreeSet;

use posthouse_proto::v1;

use super::claims::{Check, fail};
use super::reach::{self, Effect};
use super::{Message, message, signals};
use crate::host::Host;
use crate::journal::count;
use crate::outside::administrator::admin;
use crate::outside::number_in;
use crate::world::World;

/// After the calm. `recorded` are the messages that the records of `host` have as accepted in this cluster.
pub(super) async fn after_calm(world: &World, host: &Host, recorded: impl Iterator<Item = usize>) {
    let letters = Some(v1::LetterFilter { status: "lost".to_owned(), ..Default::default() });
    let request = v1::MessageTraceRequest { letters, since_secs: 1 << 30, limit: 10_000, ..Default::default() };
    let listed = match admin!(world, host, MessageTrace, request) {
        Ok(reply) => reply.messages,
        Err(error) => return fail(Check::Named, None, &format!("the lost messages are not listed: {error}")),
    };
    let (listed, reports): (Vec<_>, Vec<_>) = listed.into_iter().partition(|one| one.message_id.ends_with("@sim>"));
    let listed: BTreeSet<usize> = listed.iter().filter_map(|one| number_in(&one.message_id)).collect();
    // A report takes the place of its message, also in this list.
    let is_report_listed = |message: &Message| {
        message.owed().iter().all(|to| message.in_reports.contains(*to))
            && reports.iter().any(|report| message.ids.contains(&report.id))
    };

    for message in recorded.map(message).filter(|message| is_lost(message) && message.untold() == message.owed()) {
        // records.md: a wrong clock moves records. Ids of a clock that is behind may be older than the cluster.
        if has_clock_fault(&message) {
            continue;
        }
        if !listed.contains(&message.number) && !is_report_listed(&message) {
            fail(Check::Named, Some(message.number), "is in the records and on no disk, and is not listed as lost");
        }
        if !signals::was_loss_told_since(message.began_ms) {
            fail(Check::Told, Some(message.number), "is in the records and on no disk, and no status has named a loss");
        }
        count("lost messages that are listed", 1);
    }
    for message in listed.into_iter().map(message).filter(|message| !is_lost(message)) {
        // The shadow has recorded its end, unless the message had one copy or the shadow has had a fault too.
        let faults = reach::since(message.began_ms.saturating_sub(reach::SETTLED_MS));
        let disturbing = faults.iter().filter(|fault| fault.effect.disturbs()).count();
        if disturbing < 1 + usize::from(message.wants_copy && world.plan.nodes > 1) {
            fail(Check::Named, Some(message.number), "is listed as lost, and has ended");
        }
        count("messages that are listed as lost, and have ended", 1);
    }
}

fn is_lost(message: &Message) -> bool {
    !message.owed().is_empty() && message.records.is_empty()
}

fn has_clock_fault(message: &Message) -> bool {
    let mut faults = reach::since(0).into_iter();
    faults.any(|fault| fault.effect == Effect::SetsClock && message.stays.contains_key(&fault.host))
}
