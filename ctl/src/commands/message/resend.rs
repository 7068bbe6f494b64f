//! `message resend`: sends delivered messages again.

use std::io;

use clap::Args;
use jiff::Timestamp;
use posthouse_proto::v1::{MessageResendRequest, QueueChangeReply};
use serde_json::json;

use super::filter::MessageFlags;
use crate::commands::shared::messages::messages;
use crate::commands::shared::nodes::{complete_change, of_which_node};
use crate::commands::shared::paging::Progress;
use crate::console::Console;
use crate::error::{Exit, Failure, code};
use crate::mutation::MessageWriteFlags;
use crate::{output, parse};

/// Options of `message resend`.
#[derive(Debug, Args)]
#[command(before_help = "Examples:
  posthousectl message resend --id 01ABCDEFGHJKM
  posthousectl message resend --recipient a@partner.example --since 2h --reason 'lost there'
  posthousectl message resend --all --since 2h --until 1h --dry-run

Delivered messages are stored only if this is set before: posthousectl settings set keep_sent_hours=24.

Each message is sent as a new one with the same content, to its recipients; with --recipient, only to that one. If you \
repeat the command, they are sent once more. If a node did not answer, repeat it with --on-node for that node.")]
pub(crate) struct ResendArgs {
    #[command(flatten)]
    messages: MessageFlags,
    /// Only messages of this node
    #[arg(long, value_name = "NODE", default_value = "", hide_default_value = true)]
    on_node: String,
    /// All messages; needed when there is no filter
    #[arg(long)]
    all: bool,
    /// Delivered since: how long ago, or a time such as 2026-12-21
    #[arg(long, value_name = "TIME", default_value = "30d", value_parser = parse::past)]
    since: Timestamp,
    /// Delivered before [default: now]
    #[arg(long, value_name = "TIME", value_parser = parse::past)]
    until: Option<Timestamp>,
    #[command(flatten)]
    write: MessageWriteFlags,
}

/// The fix after an error if some messages may have been sent.
const INSTEAD: &str = "do not repeat this command: it would send some messages once more (see message trace). Add \
                       --on-node NODE for a node that did not answer, or --id for single messages";

/// Runs `message resend`.
///
/// # Errors
/// When the command fails, or a node did not answer, after what is known was printed.
pub(crate) async fn run(args: ResendArgs, console: &Console) -> Result<Exit, Failure> {
    let ResendArgs { messages: filter, on_node, all, since, until, write } = args;
    if filter.is_empty() && on_node.is_empty() && !all {
        return Err(Failure::usage(
            "no filter was given",
            "without one, every delivered message that is still stored would be sent again",
            "add a filter such as --id, --sender, --recipient or --client-ip, or add --all",
        ));
    }
    let filter = filter.request();
    let id = filter.id.clone();
    of_which_node(console, !id.is_empty() || !on_node.is_empty())?;
    if !write.dry_run {
        console.confirm("sending messages again", "recipients who have them get them twice")?;
    }
    let mut request = MessageResendRequest {
        this_node_only: false,
        letters: Some(filter),
        all,
        since_ms: since.as_millisecond(),
        until_ms: until.unwrap_or_else(Timestamp::now).as_millisecond(),
        options: Some(write.options()),
        after: std::collections::HashMap::new(),
        node: on_node,
    };
    let mut client = console.client().await?;
    let mut sum = QueueChangeReply { dry_run: write.dry_run, ..QueueChangeReply::default() };
    let mut progress = Progress::new();
    loop {
        let reply = match client.write(async |mut admin| admin.message_resend(request.clone()).await).await {
            Ok(reply) => reply,
            Err(failure) => {
                // These messages were sent, and must not be sent again.
                if sum.changed > 0 {
                    print(console, &sum)?;
                }
                let may_have_gone = !write.dry_run && (sum.changed > 0 || failure.code() == code::NO_ANSWER);
                return Err(if may_have_gone { failure.not_to_be_repeated(INSTEAD) } else { failure });
            }
        };
        sum.changed += reply.changed;
        sum.ids.extend(reply.ids);
        sum.unreachable.extend(reply.unreachable);
        sum.errors.extend(reply.errors);
        if reply.more.is_empty() {
            break;
        }
        request.after = reply.more;
        progress.say(sum.changed);
    }
    // A node is listed once per page.
    sum.unreachable.sort_unstable();
    sum.unreachable.dedup();
    print(console, &sum)?;
    let QueueChangeReply { changed, unreachable, errors, .. } = sum;
    // A message is on one node, so no other node matters.
    if !id.is_empty() && changed > 0 {
        return Ok(Exit::Done);
    }
    let what = match write.dry_run {
        true => "its messages are not counted",
        false => "its messages may have been sent again",
    };
    complete_change(&unreachable, &errors, what)
        .map_err(|failure| if write.dry_run { failure } else { failure.not_to_be_repeated(INSTEAD) })?;
    if id.is_empty() {
        return Ok(Exit::Done);
    }
    Err(Failure::new(
        Exit::NotFound,
        code::NOT_KEPT,
        format!("message {id} is not stored any more"),
        "it was not delivered in this time or to this recipient, or is older than delivered messages are kept",
        format!("posthousectl message trace --id {id}"),
    ))
}

fn print(console: &Console, sum: &QueueChangeReply) -> io::Result<()> {
    let QueueChangeReply { changed, ids, unreachable, dry_run, .. } = sum;
    if console.out.format.is_json() {
        let object = json!({"changed": changed, "ids": ids, "unreachable": unreachable, "dry_run": dry_run});
        console.out.json("message-resend", &object)
    } else if *dry_run {
        output::text(&format!("{} would be sent again; nothing was changed\n", messages(*changed)))
    } else {
        output::text(&format!("sending {} again\n", messages(*changed)))
    }
}
