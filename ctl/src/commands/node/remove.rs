//! `node remove`: drains a node, waits until its queue is empty and its copies have moved, and removes it.

use std::time::Duration;

use clap::Args;
use posthouse_client::parse::{self, grouped};
use posthouse_policy::advice::command;
use posthouse_proto::rpc;
use posthouse_proto::v1::{Member, RemoveNodeRequest, WriteReply};
use posthouse_proto::words::NodeState;
use tokio::time::Instant;

use super::move_queue;
use super::state::{NODE, Wanted, ask_for_state, nodes, set_state};
use crate::client::Client;
use crate::commands::shared::messages::messages;
use crate::commands::shared::noun::suggest;
use crate::console::Console;
use crate::error::{Exit, Failure, code};
use crate::mutation::{Deed, WriteFlags, finish, finish_unchanged};
use crate::output;

/// Time between two checks of the queue.
const INTERVAL: Duration = Duration::from_secs(1);
/// How long an empty node may still be needed: it can be in the takeover of a node that was removed a moment before.
const SETTLING_MAX: Duration = Duration::from_secs(30);

pub(in crate::commands) async fn run(args: RemoveArgs, console: &Console) -> Result<Exit, Failure> {
    let RemoveArgs { name, force, move_queue, if_exists, patience, write } = args;
    let mut client = console.client().await?;
    let members = nodes(&mut client).await?.nodes;
    if if_exists && members.iter().all(|member| member.name != name) {
        let reply = WriteReply {
            revision: client.cluster_status().await?.revision,
            dry_run: write.dry_run,
            ..WriteReply::default()
        };
        let more = "it is no member of the cluster\n".to_owned();
        return finish_unchanged(console, reply, &Deed { more, ..Deed::new("node-remove", "node", &name, "removed") });
    }
    let member = NODE.find(members, &name, |member| &member.name)?;
    if !(force || move_queue) {
        refuse_held(&member)?;
    }
    let question = if member.reachable && member.queued > 0 && !(force || move_queue) {
        format!(
            "it is drained first, and removed when its {} messages are delivered; with --move-queue another node takes them",
            grouped(member.queued)
        )
    } else if member.reachable {
        "it is drained first, and loses every right in the cluster".to_owned()
    } else {
        format!(
            "it does not answer; messages that only {name} has are lost with it, and some that it has delivered may be sent again"
        )
    };
    let is_emptied = member.reachable && !force;
    let drain = (is_emptied && (member.state() != NodeState::Draining || move_queue))
        .then_some(Wanted::Draining { force: false, move_queue });
    let when_empty = is_emptied && write.dry_run;
    let request = RemoveNodeRequest { node: name.clone(), force, options: Some(write.options(false)), when_empty };
    if write.dry_run {
        if let Some(wanted) = drain {
            ask_for_state(&mut client, &name, wanted, &write).await?;
        }
        let left = member.sessions + member.queued + member.kept;
        if is_emptied && left > 0 {
            output::note(&format!("{name} would be emptied first; messages and sessions: {}", grouped(left)));
        }
    } else {
        console.confirm(&format!("remove node {name}"), &question)?;
        if is_emptied {
            if let Some(wanted) = drain {
                set_state(console, &mut client, &name, wanted, &write).await?;
            }
            if move_queue {
                move_queue::until_moved(&mut client, &name, patience).await?;
            } else if until_empty(&mut client, &name, patience).await? > 0 {
                output::note(&format!("{name} keeps failed messages: they move to another node"));
                set_state(console, &mut client, &name, Wanted::Draining { force: false, move_queue: true }, &write)
                    .await?;
                move_queue::until_moved(&mut client, &name, patience).await?;
            }
        }
    }
    let settled_by =
        Instant::now() + if move_queue && !write.dry_run { patience.min(SETTLING_MAX) } else { Duration::ZERO };
    let removed = loop {
        match client.write(rpc::RemoveNode, &request).await {
            Err(failure) if failure.code() == "PH-NODE-017" && Instant::now() < settled_by => {
                tokio::time::sleep(INTERVAL).await;
            }
            removed => break removed,
        }
    };
    match removed {
        Ok(reply) => {
            finish(console, &mut client, &write, reply, Deed::new("node-remove", "node", &name, "removed")).await
        }
        Err(failure) => {
            let names =
                async { Ok(nodes(&mut client).await?.nodes.into_iter().map(|member| member.name).collect::<Vec<_>>()) };
            Err(suggest(NODE, failure, &name, names).await)
        }
    }
}

/// Held messages never leave by themselves, so waiting for an empty queue is useless.
fn refuse_held(member: &Member) -> Result<(), Failure> {
    let Member { name, held, .. } = member;
    if *held == 0 {
        return Ok(());
    }
    Err(Failure::new(
        Exit::No,
        "PH-NODE-017",
        format!("the queue of {name} will not become empty"),
        format!("it holds {}, and held messages stay until they are released or deleted", messages(*held)),
        format!("let another node take its messages: {}", command!("posthousectl node remove", name, "--move-queue")),
    ))
}

/// Waits until the node has no messages, sessions or copies that are moving, as long as their number falls. Returns
/// how many failed messages it keeps.
async fn until_empty(client: &mut Client, name: &str, patience: Duration) -> Result<u64, Failure> {
    let mut fewest = u64::MAX;
    let mut progress = Instant::now();
    loop {
        let member = NODE.find(nodes(client).await?.nodes, name, |member| &member.name)?;
        refuse_held(&member)?;
        let left = member.sessions + member.queued + member.quarantined + member.copies_to_move.len() as u64;
        if left == 0 && member.reachable {
            return Ok(member.kept);
        }
        if left < fewest {
            let copies = match member.copies_to_move.as_slice() {
                [] => String::new(),
                names => format!(", the copies of {} are moving", names.join(" and ")),
            };
            output::note(&format!(
                "{name}: {} messages queued, {} quarantined, {} sessions open{copies}",
                grouped(member.queued),
                grouped(member.quarantined),
                grouped(member.sessions)
            ));
            (fewest, progress) = (left, Instant::now());
        }
        if progress.elapsed() >= patience {
            return Err(Failure::new(
                Exit::TimedOut,
                code::NO_ANSWER,
                format!("{name} still has messages, sessions or copies, and stays a drained member"),
                format!("their number has not fallen for {}", humantime::format_duration(patience)),
                format!(
                    "repeat the command with --move-queue: another node takes its messages; to see them: {}",
                    command!("posthousectl queue list --on-node", name)
                ),
            ));
        }
        tokio::time::sleep(INTERVAL).await;
    }
}

/// Flags of `node remove`.
#[derive(Debug, Args)]
#[command(before_help = "Examples:
  posthousectl node remove n3
  posthousectl node remove n3 --move-queue --if-exists
  posthousectl node remove n3 --force --reason 'its disk is lost'

The node is drained first, and its queue must be empty: with --move-queue another node takes its messages. A removed node
loses every right at once, and so does the context that posthouse setup gave to its machine.")]
pub(crate) struct RemoveArgs {
    /// Name of the node
    #[arg(value_name = "NODE")]
    pub(super) name: String,
    /// Remove it although it has messages or does not answer; messages that only it had are lost
    #[arg(long)]
    pub(super) force: bool,
    /// Move its messages to another node, instead of waiting until they are delivered
    #[arg(long, conflicts_with = "force")]
    pub(super) move_queue: bool,
    /// Succeed if the cluster has no such node, so that a script can be repeated
    #[arg(long)]
    pub(super) if_exists: bool,
    /// How long to wait for its queue without progress
    #[arg(long, value_name = "TIME", default_value = "5m", value_parser = parse::duration)]
    pub(super) patience: Duration,
    #[command(flatten)]
    pub(super) write: WriteFlags,
}
