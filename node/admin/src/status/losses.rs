//! Messages that may be lost with a disk: its holder was dropped, too, some had no second copy when it last answered, or
//! the records have messages that no node has. That is a mail risk until the disk is back or an administrator accepts the
//! loss. If nothing is known of the last time of a disk, that is a warning for a week.

use std::sync::Arc;
use std::time::Duration;

use posthouse_policy::advice::{Warning, WarningKind, command};
use posthouse_policy::state::{Change, ClusterState, Disk, Feature, Loss};
use posthouse_proto::problem::code;
use posthouse_proto::v1;
use posthouse_runtime::clock::{now_ms, rfc3339};
use posthouse_runtime::tick::tick;
use tonic::Status;

use super::missing;
use crate::context::Context;
use crate::context::seen_disks::Seen;
use crate::messages::lost::give_up;
use crate::peers::member_status::member_statuses;
use crate::peers::others;
use crate::problem::not_found;
use crate::rights::Actor;
use crate::risk_words::{count, mail_risk};
use crate::write::write;

const INTERVAL: Duration = Duration::from_secs(1);
/// In the data directory.
pub const DISKS_FILE: &str = "disks.json";

/// The disk of a primary whose messages may be lost.
struct Lost {
    disk: Disk,
    /// If the disk with the copies is gone, too.
    loss: Option<Loss>,
    seen: Option<Seen>,
}

/// Saves what the members have answered, and ends the losses for which this node's disk is back. Runs until the scope
/// ends.
pub async fn watch_losses(context: Arc<Context>, cluster_id: String) {
    let path = context.data_dir.join(DISKS_FILE);
    context.seen_disks.load(path.clone(), &cluster_id).await;
    let spool_id = context.shadows.evidence().spool_id;
    loop {
        tick(INTERVAL).await;
        let view = context.view();
        let back = all(&context, &view.state).into_iter().filter(|lost| lost.is_on(&spool_id));
        let disks: Vec<Disk> = back.map(|lost| lost.disk).collect();
        context.seen_disks.save(path.clone(), &view.state, &cluster_id, now_ms()).await;
        if disks.is_empty() {
            continue;
        }
        // The record of the loss lets this node queue the messages that it has brought.
        let copies = (context.local_facts)().copies;
        if !copies.is_asking && copies.unclaimed == 0 {
            let change = Change::SettleLosses { disks, is_accepted: false, missing: Vec::new() };
            _ = context.raft.propose(context.raft.own_command(change)).await;
        }
    }
}

pub(crate) fn warnings(
    context: &Context,
    state: &ClusterState,
    answers: &[Option<v1::MemberStatusReply>],
) -> Vec<Warning> {
    let present = answers.iter().flatten().filter_map(|answer| answer.copies.as_ref()?.evidence.as_ref());
    let is_back = |lost: &Lost| present.clone().any(|evidence| lost.is_on(&evidence.spool_id));
    let missing = state.loss_search().map(|search| search.missing.messages.clone()).unwrap_or_default();
    // The records know better than the last counts of a disk.
    let disks = all(context, state).into_iter().filter(|lost| !is_back(lost) && !missing.contains_key(&lost.disk.name));
    let mut risks: Vec<Warning> = disks.map(|lost| lost.risk()).collect();
    risks.extend(missing.iter().map(|(name, messages)| missing_risk(name, *messages)));
    risks
}

fn missing_risk(name: &str, messages: u64) -> Warning {
    let cause = format!("the records have {} without an end that no node has", count(messages));
    let list = command!("posthousectl message trace --status lost");
    with_ways_out(lost_disk(name, cause, messages).remedy("to list devices, senders and recipients", list), name)
}

fn unknown_period(seen: &Seen) -> Warning {
    let (name, period) = (&seen.disk.name, seen.unknown_period().unwrap_or_default());
    let summary = format!("nothing is known of {name} from {} to {}", rfc3339(period.start), rfc3339(period.end));
    let cause = "its disk was dropped; if it ran without contact to the other nodes, mail that it accepted may be lost";
    Warning::new(WarningKind::UnknownPeriod, summary)
        .because(cause)
        .about("node", name)
        .remedy("if it was off, or its devices have sent again", command!("posthousectl node accept-loss", name))
}

fn lost_disk(name: &str, cause: String, messages: u64) -> Warning {
    mail_risk(WarningKind::LostDisk, format!("messages of {name} may be lost"), cause)
        .about("node", name)
        .messages(messages)
}

fn with_ways_out(warning: Warning, name: &str) -> Warning {
    warning
        .step(format!("if the old disk of {name} still exists, mount it and restart the node"))
        .remedy("if it is gone", command!("posthousectl node accept-loss", name))
}

/// Accepts the losses of one node, or all losses.
pub(crate) async fn accept(
    context: &Context,
    actor: &Actor,
    request: v1::AcceptLossRequest,
) -> Result<v1::WriteReply, Status> {
    // Another member may know of a disk that this node has never seen.
    member_statuses(context, &others(context)).await;
    let view = context.view();
    let is_meant = |name: &String| request.node.is_empty() || *name == request.node;
    let disks = all(context, &view.state).into_iter().map(|lost| lost.disk);
    let (disks, other_disks): (Vec<Disk>, Vec<Disk>) = disks.partition(|disk| is_meant(&disk.name));
    let found = view.state.loss_search().map(|search| search.missing.clone()).unwrap_or_default();
    let (names, other_names): (Vec<String>, Vec<String>) = found.messages.keys().cloned().partition(is_meant);
    // A mistyped name must not pass for an accepted loss.
    let is_open = !other_disks.is_empty() || !other_names.is_empty();
    if disks.is_empty() && names.is_empty() && is_open && view.state.member_named(&request.node).is_none() {
        return Err(not_found(code::NODE_NOT_FOUND, "node", &request.node));
    }

    let has_messages = !names.is_empty() && !actor.is_dry_run(request.options.as_ref());
    let ids = if has_messages { missing::of_nodes(context, &found, &names).await } else { Vec::new() };
    let change = Change::SettleLosses { disks, is_accepted: true, missing: names };
    let reply = write(context, actor, request.options, change, vec![]).await?;
    give_up(context, &ids, &actor.who).await;
    Ok(reply)
}

/// Below the feature level, a loss could not be accepted.
fn all(context: &Context, state: &ClusterState) -> Vec<Lost> {
    context.seen_disks.note_told(context.raft.take_told_disks());
    if !state.has(Feature::Losses) { Vec::new() } else { find(state, context.seen_disks.gone(state)) }
}

fn find(state: &ClusterState, gone: Vec<Seen>) -> Vec<Lost> {
    let with_holder = |loss: &Loss| {
        let seen = gone.iter().find(|seen| seen.disk.is(&loss.primary)).cloned();
        Lost { disk: loss.primary.clone(), loss: Some(loss.clone()), seen }
    };
    let mut found: Vec<Lost> = state.losses().map(with_holder).collect();
    let may_lack = |seen: &Seen| seen.single > 0 || seen.unknown_period().is_some();
    for seen in gone.into_iter().filter(|seen| may_lack(seen) && !state.is_settled(&seen.disk)) {
        if !found.iter().any(|lost| lost.disk.is(&seen.disk)) {
            found.push(Lost { disk: seen.disk.clone(), loss: None, seen: Some(seen) });
        }
    }
    found
}

impl Lost {
    /// Whether this spool has the messages. The holder's spool lacks those that had one copy.
    fn is_on(&self, spool_id: &str) -> bool {
        let were_copied = self.seen.as_ref().is_none_or(|seen| seen.single == 0);
        self.disk.spool_id == spool_id
            || were_copied && self.loss.as_ref().is_some_and(|loss| loss.holder.spool_id == spool_id)
    }

    fn risk(&self) -> Warning {
        let name = &self.disk.name;
        let (cause, messages) = match (&self.loss, &self.seen) {
            (Some(Loss { holder, at_ms, .. }), seen) => {
                let known = seen.as_ref().map_or_else(
                    || "their number is not known".to_owned(),
                    |seen| format!("it had {} at {}", count(seen.messages), rfc3339(seen.at_ms)),
                );
                let (holder, at) = (&holder.name, rfc3339(*at_ms));
                let cause = format!("its disk and the disk of {holder} with the copies were dropped by {at}; {known}");
                (cause, seen.as_ref().map_or(0, |seen| seen.messages))
            }
            (None, Some(seen)) if seen.single == 0 => return unknown_period(seen),
            (None, seen) => {
                let (single, at_ms) = seen.as_ref().map_or((0, 0), |seen| (seen.single, seen.at_ms));
                let at = rfc3339(at_ms);
                (format!("its disk was dropped, and up to {} had no second copy at {at}", count(single)), single)
            }
        };
        with_ways_out(lost_disk(name, cause, messages), name)
    }
}
