//! `queue quarantine`: messages that are damaged or crashed a worker. An administrator releases or deletes them.

use clap::{Args, Subcommand};
use posthouse_proto::rpc;
use posthouse_proto::v1::{QuarantineReply, QuarantineRequest};
use serde_json::json;

use super::named::canonical;
use crate::commands::shared::messages::{recipients, sender};
use crate::commands::shared::nodes::{complete, complete_change};
use crate::console::Console;
use crate::error::{Exit, Failure, code};
use crate::mutation::MessageWriteFlags;
use crate::output::{self, Rows, ago};

/// `queue quarantine …`.
#[derive(Debug, Subcommand)]
pub(crate) enum QuarantineCommand {
    /// List quarantined messages with the reason
    List,
    /// Put messages back into the queue; a damaged one is quarantined again
    Release(DecideArgs),
    /// Delete messages without notifying their senders
    Delete(DecideArgs),
}

/// Options of `queue quarantine release` and `delete`.
#[derive(Debug, Args)]
pub(crate) struct DecideArgs {
    #[arg(required = true)]
    id: Vec<String>,
    #[command(flatten)]
    write: MessageWriteFlags,
}

/// Runs `queue quarantine …`.
///
/// # Errors
/// When the command fails, or a node did not answer, after what is known was printed.
pub(crate) async fn run(command: QuarantineCommand, console: &Console) -> Result<Exit, Failure> {
    match command {
        QuarantineCommand::List => list(console).await,
        QuarantineCommand::Release(args) => decide(args, console, "release").await,
        QuarantineCommand::Delete(args) => {
            if !args.write.dry_run {
                console.confirm(
                    "deleting quarantined messages",
                    "they are lost, and no report is sent for the deletion",
                )?;
            }
            decide(args, console, "delete").await
        }
    }
}

async fn list(console: &Console) -> Result<Exit, Failure> {
    let mut client = console.client().await?;
    let reply = client.read(rpc::QueueQuarantine, &QuarantineRequest::default()).await?;
    console.out.list("queue-quarantine-list", &reply, "messages", "id", || table(&reply))?;
    complete(&reply.unreachable, "its quarantined messages are not listed")
}

fn table(reply: &QuarantineReply) -> Rows {
    let mut rows = Rows::new(&["ID", "RECEIVED", "FROM", "TO", "REASON", "+NODE"]);
    for message in &reply.messages {
        rows.push(vec![
            message.id.clone(),
            ago(&message.received_at),
            sender(&message.sender).to_owned(),
            recipients(&message.recipients),
            message.reason.clone(),
            message.node.clone(),
        ]);
    }
    rows
}

async fn decide(args: DecideArgs, console: &Console, verb: &str) -> Result<Exit, Failure> {
    let options = Some(args.write.options());
    let request = QuarantineRequest { verb: verb.to_owned(), ids: args.id.clone(), options, this_node_only: false };
    let mut client = console.client().await?;
    let reply = client.write(rpc::QueueQuarantine, &request).await?;
    let ids: Vec<&str> = reply.messages.iter().map(|message| message.id.as_str()).collect();
    let (schema, done) = match verb {
        "release" => ("queue-quarantine-release", "back in the queue"),
        _ => ("queue-quarantine-delete", "deleted"),
    };
    if console.out.format.is_json() {
        let object = json!({"ids": ids, "unreachable": reply.unreachable, "dry_run": reply.dry_run});
        console.out.json(schema, &object)?;
    } else if reply.dry_run {
        output::text(&format!("{} messages would be {done}; nothing was changed\n", ids.len()))?;
    } else {
        output::text(&format!("{} messages {done}\n", ids.len()))?;
    }
    let named = args.id.iter().map(|id| canonical(id));
    let missing: Vec<String> = named.filter(|id| !ids.contains(&id.as_str())).collect();
    // If all were found, no other node matters.
    if missing.is_empty() {
        return Ok(Exit::Done);
    }
    complete_change(&reply.unreachable, &reply.errors, "its quarantined messages may have been changed")?;
    Err(Failure::new(
        Exit::NotFound,
        code::NOT_QUARANTINED,
        format!("not in quarantine: {}", missing.join(", ")),
        match verb {
            "release" => "no node has it there, or another node has taken it over; then delete its entry",
            _ => "no node has it there",
        },
        "posthousectl queue quarantine list",
    ))
}
