//! `message resend` and `message purge`: messages that the nodes keep after their delivery or their failure.

use std::io;

use clap::{Args, ValueEnum};
use jiff::Timestamp;
use posthouse_client::parse;
use posthouse_policy::advice::command;
use posthouse_policy::state::Feature;
use posthouse_proto::rpc;
use posthouse_proto::v1::{LetterFilter, MessageResendRequest, QueueChangeReply};
use serde_json::json;

use crate::commands::shared::message_filter::{MessageFlags, State};
use crate::commands::shared::messages::{messages, note_arriving};
use crate::commands::shared::nodes::{complete_change, needs_new_nodes, of_which_node};
use crate::commands::shared::paging::Progress;
use crate::commands::shared::spared::{self, AliasFlag};
use crate::console::Console;
use crate::error::{Exit, Failure, code};
use crate::mutation::MessageWriteFlags;
use crate::output;

/// Options of `message resend`.
#[derive(Debug, Args)]
#[command(before_help = "Examples:
  posthousectl message resend --status kept --since 2h --error 'account blocked'
  posthousectl message resend --status kept --id 01ABCDEFGHJKM
  posthousectl message resend --id 01ABCDEFGHJKM --deliver-to jane@corp.example
  posthousectl message resend --recipient a@partner.example --since 2h --reason 'lost there'
  posthousectl message resend --all --since 2h --until 1h --dry-run

Each message is sent as a new one with the same content; with --recipient, only to that recipient.

With --status kept, failed messages go to the recipients for which they have failed, by today's aliases and rewrites. \
They are sent once, however often you repeat the command. With --deliver-to, the recipients that aliases have made of \
--recipient need --with-aliases.

Without it, delivered messages go to their recipients. They are stored only if this is set before: posthousectl \
settings set keep_sent_hours=24. If you repeat the command, they are sent once more. If a node did not answer, repeat \
it with --on-node for that node.")]
pub(crate) struct ResendArgs {
    /// Which messages [default: delivered; with --error or --deliver-to: kept]
    #[arg(long, alias = "state", value_enum)]
    status: Option<Stored>,
    /// Send to this address in place of the recipients; repeat it for several
    #[arg(long, value_name = "ADDRESS", value_delimiter = ',')]
    deliver_to: Vec<String>,
    #[command(flatten)]
    selection: Selection,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
enum Stored {
    /// to some or all recipients
    Delivered,
    /// failed or expired for some or all recipients
    #[value(alias = "failed")]
    Kept,
}

/// Options of `message purge`.
#[derive(Debug, Args)]
#[command(before_help = "Examples:
  posthousectl message purge --error 'user unknown' --dry-run
  posthousectl message purge --all
  posthousectl message purge --acknowledge

Purged messages cannot be sent again. To see them first: posthousectl message trace --status kept.")]
pub(crate) struct PurgeArgs {
    #[command(flatten)]
    selection: Selection,
    /// Only kept messages can be purged, so a filter of other commands may name that state
    #[arg(long = "status", alias = "state", value_name = "STATUS", value_parser = ["kept"], hide = true)]
    _status: Option<String>,
    /// Delete nothing, and end the warning that failed messages had to make room
    #[arg(long)]
    acknowledge: bool,
}

#[derive(Debug, Args)]
#[command(mut_arg("recipient", |recipient| recipient.alias("to")))]
struct Selection {
    #[command(flatten)]
    messages: MessageFlags,
    #[command(flatten)]
    aliases: AliasFlag,
    /// All messages; needed when there is no filter
    #[arg(long)]
    all: bool,
    /// Delivered or failed since: how long ago, or a time in the cluster's time_zone such as '2026-12-21 08:00' [default: any time]
    #[arg(long, value_name = "TIME", value_parser = parse::past)]
    since: Option<Timestamp>,
    /// Delivered or failed before [default: now]
    #[arg(long, value_name = "TIME", value_parser = parse::past)]
    until: Option<Timestamp>,
    #[command(flatten)]
    write: MessageWriteFlags,
}

/// The fix after an error if some messages may have been sent.
const INSTEAD: &str = "do not repeat this command: it would send some messages once more (see message trace). Add \
                       --on-node NODE for a node that did not answer, or --id for single messages";

#[derive(Clone, Copy, PartialEq, Eq)]
enum Work {
    ResendDelivered,
    ResendFailed,
    Purge,
}

impl Work {
    fn participle(self) -> &'static str {
        if self == Self::Purge { "purged" } else { "sent again" }
    }
}

/// Runs `message resend`.
///
/// # Errors
/// When the command fails, or a node did not answer, after what is known was printed.
pub(crate) async fn resend(args: ResendArgs, console: &Console) -> Result<Exit, Failure> {
    let is_kept =
        args.status.map_or(!args.selection.messages.error.is_empty() || !args.deliver_to.is_empty(), |status| {
            status == Stored::Kept
        });
    let work = if is_kept { Work::ResendFailed } else { Work::ResendDelivered };
    run(work, args.selection, args.deliver_to, console).await
}

/// Runs `message purge`.
///
/// # Errors
/// As [`resend`].
pub(crate) async fn purge(args: PurgeArgs, console: &Console) -> Result<Exit, Failure> {
    match args.acknowledge {
        true => acknowledge(args.selection, console).await,
        false => run(Work::Purge, args.selection, Vec::new(), console).await,
    }
}

async fn acknowledge(selection: Selection, console: &Console) -> Result<Exit, Failure> {
    let Selection { messages: filter, all, since, until, write, .. } = selection;
    if !filter.is_empty() || all || since.or(until).is_some() {
        return Err(Failure::usage(
            "--acknowledge takes no filter",
            "it deletes no messages, and ends the warning on all nodes",
            "leave out the filter, or leave out --acknowledge to purge messages",
        ));
    }
    let request = MessageResendRequest { acknowledge: true, options: Some(write.options()), ..Default::default() };
    let reply = console.client().await?.write(rpc::MessagePurge, &request).await?;
    let QueueChangeReply { changed, unreachable, errors, dry_run, .. } = reply;
    if console.out.format.is_json() {
        let object = json!({"acknowledged": changed, "unreachable": unreachable, "dry_run": dry_run});
        console.out.json("message-acknowledge", &object)?;
    } else {
        let done = if dry_run { "nothing was changed" } else { "acknowledged" };
        output::text(&format!("{} had to make room; {done}\n", messages(changed)))?;
    }
    complete_change(&unreachable, &errors, "its part of the warning may stay")
}

async fn run(work: Work, selection: Selection, deliver_to: Vec<String>, console: &Console) -> Result<Exit, Failure> {
    let Selection { messages: mut filter, aliases, all, since, until, write } = selection;
    let on_node = std::mem::take(&mut filter.on_node);
    if (work != Work::ResendFailed || !deliver_to.is_empty()) && filter.is_empty() && on_node.is_empty() && !all {
        let (which, or) = match work {
            Work::Purge | Work::ResendFailed => ("failed", ""),
            _ => ("delivered", "; for messages that have failed, add --status kept"),
        };
        return Err(Failure::usage(
            "no filter was given",
            format!("without one, every {which} message that is still stored would be {}", work.participle()),
            format!("add a filter such as --id, --sender, --recipient or --client-ip, or add --all{or}"),
        ));
    }
    let status = if work == Work::ResendDelivered { "delivered" } else { "kept" };
    let filter = filter.tracked((work != Work::ResendDelivered).then_some(State::Kept), console).await?;
    let id = filter.id.clone();
    of_which_node(console, !id.is_empty() || !on_node.is_empty())?;
    if !deliver_to.is_empty() {
        needs_new_nodes(console, Feature::MessageFilters, "--deliver-to").await?;
    }
    // What fails or is delivered while the question is open is not meant.
    let until = until.unwrap_or_else(Timestamp::now);
    match work {
        _ if write.dry_run => {}
        Work::ResendDelivered => {
            console.confirm("sending messages again", "recipients who have them get them twice")?
        }
        Work::ResendFailed if !deliver_to.is_empty() && id.is_empty() => console.confirm(
            &format!("sending failed messages to {}", deliver_to.join(", ")),
            "their own recipients do not get them",
        )?,
        Work::ResendFailed => {}
        Work::Purge => console.confirm("purging failed messages", "they cannot be sent again")?,
    }
    // A failed message is kept no longer once it is sent, so only delivered messages could go twice.
    let may_go_twice = work == Work::ResendDelivered && !write.dry_run;
    let mut request = MessageResendRequest {
        this_node_only: false,
        letters: Some(filter),
        all,
        since_ms: since.map_or(0, Timestamp::as_millisecond),
        until_ms: until.as_millisecond(),
        options: Some(write.options()),
        after: std::collections::HashMap::new(),
        node: on_node,
        acknowledge: false,
        deliver_to,
        with_aliases: aliases.with_aliases,
    };
    let mut client = console.client().await?;
    let mut sum = QueueChangeReply { dry_run: write.dry_run, ..QueueChangeReply::default() };
    let mut progress = Progress::new();
    let call = if matches!(work, Work::Purge) { rpc::MessagePurge } else { rpc::MessageResend };
    loop {
        let reply = match client.write(call, &request).await {
            Ok(reply) => reply,
            Err(failure) => {
                // These messages were sent, and must not be sent again.
                if sum.changed > 0 {
                    print(console, work, &sum)?;
                }
                let may_have_gone = may_go_twice && (sum.changed > 0 || failure.code() == code::NO_ANSWER);
                return Err(if may_have_gone { failure.not_to_be_repeated(INSTEAD) } else { failure });
            }
        };
        sum.changed += reply.changed;
        sum.ids.extend(reply.ids);
        sum.add_spared(reply.spared, reply.spared_addresses);
        sum.without_recipient.extend(reply.without_recipient);
        sum.unreachable.extend(reply.unreachable);
        sum.errors.extend(reply.errors);
        if reply.more.is_empty() {
            note_arriving(&reply.arriving);
            break;
        }
        request.after = reply.more;
        progress.say(sum.changed);
    }
    // A node is listed once per page.
    sum.unreachable.sort_unstable();
    sum.unreachable.dedup();
    print(console, work, &sum)?;
    let QueueChangeReply { changed, unreachable, errors, without_recipient, spared, .. } = sum;
    // A message is on one node, so no other node matters.
    if !id.is_empty() && changed >= id.split(',').count() as u64 {
        return Ok(Exit::Done);
    }
    let what = match write.dry_run {
        true => "its messages are not counted".to_owned(),
        false => format!("its messages may have been {}", work.participle()),
    };
    complete_change(&unreachable, &errors, &what)
        .map_err(|failure| if may_go_twice { failure.not_to_be_repeated(INSTEAD) } else { failure })?;
    if !without_recipient.is_empty() {
        let ids = without_recipient[..without_recipient.len().min(20)].join(",");
        return Err(Failure::new(
            Exit::Invalid,
            "PH-SENT-005",
            format!("aliases leave no recipient for {}, still kept", messages(without_recipient.len() as u64)),
            "they discard or reject each recipient, or lead to recipients that already have the message",
            format!("add --deliver-to ADDRESS, or: {}", command!("posthousectl message purge --id", ids)),
        ));
    }
    if id.is_empty() {
        return Ok(Exit::Done);
    }
    if let Some(LetterFilter { recipient, .. }) = request.letters.filter(|filter| !filter.recipient.is_empty())
        && work != Work::Purge
        && spared == 0
    {
        return Err(Failure::new(
            Exit::NotFound,
            code::NOT_KEPT,
            format!("message {id} is not stored for recipient {recipient}"),
            "--to and --recipient choose among the recipients of a message",
            format!(
                "to send it to that address: {}",
                command!("posthousectl message resend --status", status, "--id", id, "--deliver-to", recipient)
            ),
        ));
    }
    Err(Failure::new(
        Exit::NotFound,
        code::NOT_KEPT,
        format!(
            "{} {id} is not stored, or does not match the filter",
            if id.contains(',') { "one of" } else { "message" }
        ),
        match work {
            Work::ResendDelivered => {
                "it was not delivered in this time or to this recipient, or is older than delivered messages are kept; \
                 if it has failed, add --status kept"
            }
            _ => "it did not fail in this time or for this recipient, was sent again or purged, or is too old",
        },
        command!("posthousectl message trace --id", id).to_string(),
    ))
}

fn print(console: &Console, work: Work, sum: &QueueChangeReply) -> io::Result<()> {
    let QueueChangeReply { changed, ids, unreachable, dry_run, .. } = sum;
    if console.out.format.is_json() {
        let mut object = json!({"changed": changed, "ids": ids, "unreachable": unreachable, "dry_run": dry_run});
        spared::add_fields(&mut object, sum);
        return console.out.json(if work == Work::Purge { "message-purge" } else { "message-resend" }, &object);
    }
    if *dry_run {
        output::text(&format!("{} would be {}; nothing was changed\n", messages(*changed), work.participle()))?;
    } else if work == Work::Purge {
        output::text(&format!("{} purged\n", messages(*changed)))?;
    } else {
        output::text(&format!("sending {} again\n", messages(*changed)))?;
    }
    spared::print(sum)
}
