//! Waits until the queue of a drained node has moved to another one.

use std::time::Duration;

use posthouse_client::advice::sentence;
use posthouse_client::parse::grouped;
use posthouse_client::status::Left;
use posthouse_policy::command;
use posthouse_policy::state::Member as StoredMember;
use posthouse_proto::rpc;
use posthouse_proto::v1::{CheckNodeRequest, Member};
use posthouse_proto::words::NodeState;
use tokio::time::Instant;

use super::state::NODE;
use crate::client::Client;
use crate::error::{Exit, Failure, code};
use crate::output;

/// Time between two checks.
const INTERVAL: Duration = Duration::from_millis(500);
/// How long an empty node may take to note that in the state.
const NOTED_WITHIN: Duration = Duration::from_secs(3);
/// How long the cluster may take to prove the copies of the messages that have just moved.
const PROVED_WITHIN: Duration = Duration::from_secs(10);

/// Prints what is left, a line for each change, until the node has no messages.
///
/// # Errors
/// When no other node can take the messages, or nothing has changed for `patience`.
pub(super) async fn until_moved(client: &mut Client, name: &str, patience: Duration) -> Result<(), Failure> {
    let (mut before, mut changed) = (None, Instant::now());
    let mut empty_since: Option<Instant> = None;
    loop {
        let status = client.cluster_status().await?;
        let member = NODE.find(status.members.clone(), name, |member| &member.name)?;
        let left = member.reachable.then(|| Left::of(&member, &status));
        // A takeover that the node has applied may be unknown to the one that answers.
        let is_current = status.revision >= member.applied;
        if left == Some(Left::default()) && is_current {
            let label = member.labels.get(StoredMember::MOVE_QUEUE);
            let is_unnoted = label.is_some_and(|value| value == StoredMember::QUEUE_MOVES);
            if is_unnoted && empty_since.get_or_insert_with(Instant::now).elapsed() < NOTED_WITHIN {
                tokio::time::sleep(INTERVAL).await;
                continue;
            }
            if member.quarantined > 0 {
                let count = grouped(member.quarantined);
                output::note(&format!(
                    "{name} keeps what is in quarantine: {count}; posthousectl queue quarantine list"
                ));
            }
            return Ok(());
        }
        empty_since = None;
        let can_take = |other: &Member| other.name != name && other.reachable && other.state() == NodeState::Active;
        if member.queued + member.kept > 0 && !status.members.iter().any(can_take) {
            return Err(Failure::new(
                Exit::No,
                code::NO_HEIR,
                format!("no other node can take the messages of {name}"),
                format!(
                    "{} are queued there, and every other node is drained or does not answer",
                    grouped(member.queued + member.kept)
                ),
                "posthousectl status; when another node is back, the queue moves by itself",
            ));
        }
        if before != Some(left) {
            output::note(&left.map_or_else(|| format!("{name} does not answer"), |left| left.words(name)));
            (before, changed) = (Some(left), Instant::now());
        }
        if changed.elapsed() >= patience {
            return Err(Failure::new(
                Exit::TimedOut,
                code::NO_ANSWER,
                format!("{name} is still needed"),
                format!("nothing has changed for {}", humantime::format_duration(patience)),
                "posthousectl status shows which node it waits for; the queue goes on moving until node resume",
            ));
        }
        tokio::time::sleep(INTERVAL).await;
    }
}

/// Says whether the machine of an empty node can be switched off, in words and by the exit code. The cluster decides that.
///
/// # Errors
/// When the cluster does not answer.
pub(super) async fn tell_whether_it_may_stop(client: &mut Client, name: &str) -> Result<Exit, Failure> {
    let request = CheckNodeRequest { node: name.to_owned(), destroy: false, whole_machine: Some(true) };
    let began = Instant::now();
    let verdict = loop {
        let reply = client.read(rpc::CheckNode, &request).await?;
        if reply.is_safe || began.elapsed() >= PROVED_WITHIN {
            break reply;
        }
        tokio::time::sleep(INTERVAL).await;
    };

    if verdict.is_safe {
        output::note(&format!("{name} has no messages left and can be switched off"));
        return Ok(Exit::Done);
    }
    output::note(&format!("{name} has no messages left, but is NOT ok to stop"));
    verdict.obstacles.iter().for_each(|obstacle| output::note(&format!("! {}", sentence(obstacle))));
    output::note(&format!("To wait until it is: {}", command!("posthousectl node ok-to-stop", name, "--wait", "5m")));
    Ok(Exit::No)
}
