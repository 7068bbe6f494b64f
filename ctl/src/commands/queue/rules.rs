//! `queue rules`: hold, redirect, return or refuse messages for a time, on every node.

use std::time::Duration;

use clap::{Args, Subcommand, ValueEnum};
use posthouse_client::parse::{self, grouped};
use posthouse_proto::rpc;
use posthouse_proto::v1::{AddQueueRuleRequest, ListQueueRulesReply, ListRequest, NameRequest, QueueRequest};

use super::pages;
use crate::commands::shared::message_filter::OriginFlags;
use crate::commands::shared::nodes::complete;
use crate::console::Console;
use crate::error::{Exit, Failure};
use crate::mutation::{Deed, WriteFlags, finish};
use crate::output::{self, Rows, due, or_dash};

/// `queue rules …`.
#[derive(Debug, Subcommand)]
pub(crate) enum RulesCommand {
    /// List the rules, the newest first; the first one that matches a message applies
    List,
    /// Add a rule for queued and new messages
    Add(AddArgs),
    /// End a rule; messages that it held are sent now
    #[command(visible_aliases = ["remove", "delete"])]
    Cancel(CancelArgs),
}

/// What a rule does.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
enum Action {
    /// keep them in the queue until the rule ends; they still expire
    Hold,
    /// send them to another next hop
    Redirect,
    /// return them with a report that quotes --reason; those without a sender only for --sender '<>'
    Bounce,
    /// refuse new messages with 550; queued ones are delivered
    Reject,
}

/// Options of `queue rules add`.
#[derive(Debug, Args)]
#[command(before_help = "Examples:
  posthousectl queue rules add hold --domain partner.example --for 2h --reason 'they move their servers'
  posthousectl queue rules add redirect --domain partner.example --to backup.corp.example:25 --for 1d
  posthousectl queue rules add bounce --sender @erp.corp.example --for 30m --reason 'sends everything twice' --dry-run
  posthousectl queue rules add reject --client-ip 10.20.31.66 --for 30d --reason 'block this device'

A rule applies to queued and new messages on every node until its time is over. It has no --recipient, because the queue \
keeps only the recipients' domains in memory. For queued messages only, use queue hold, redirect or bounce.")]
pub(crate) struct AddArgs {
    /// What to do with the messages
    #[arg(value_enum)]
    action: Action,
    #[command(flatten)]
    origin: OriginFlags,
    /// All messages; needed when there is no filter
    #[arg(long)]
    all: bool,
    /// With redirect: the new next hop
    #[arg(long, value_name = "HOST:PORT", default_value = "", hide_default_value = true)]
    to: String,
    /// Duration, at most 90 days
    #[arg(long = "for", alias = "duration", value_name = "TIME", default_value = "1h", value_parser = parse::duration)]
    lasts: Duration,
    #[command(flatten)]
    write: WriteFlags,
}

/// Options of `queue rules cancel`.
#[derive(Debug, Args)]
pub(crate) struct CancelArgs {
    /// Number of the rule, as in queue rules list
    id: String,
    #[command(flatten)]
    write: WriteFlags,
}

pub(crate) async fn run(command: RulesCommand, console: &Console) -> Result<Exit, Failure> {
    match command {
        RulesCommand::List => list(console).await,
        RulesCommand::Add(args) => add(args, console).await,
        RulesCommand::Cancel(args) => cancel(&args, console).await,
    }
}

async fn list(console: &Console) -> Result<Exit, Failure> {
    let mut client = console.client().await?;
    let reply = client.read(rpc::ListQueueRules, &ListRequest::default()).await?;
    console.out.list("queue-rules-list", &reply, "rules", "id", || table(&reply))?;
    Ok(Exit::Done)
}

fn table(reply: &ListQueueRulesReply) -> Rows {
    let mut rows = Rows::new(&[">ID", "RULE", "ENDS", "BY", "REASON"]);
    for rule in &reply.rules {
        let until = due(&rule.expires_at);
        rows.push(vec![rule.id.to_string(), rule.what.clone(), until, rule.made_by.clone(), or_dash(&rule.reason)]);
    }
    rows
}

async fn add(args: AddArgs, console: &Console) -> Result<Exit, Failure> {
    let AddArgs { action, origin, all, to, lasts, write } = args;
    if origin.is_empty() && !all {
        return Err(Failure::usage(
            "the rule has no filter",
            "without one, it would apply to every message of the cluster",
            "add --domain, --sender, --connector, --client-ip or --credential, or add --all",
        ));
    }
    if action == Action::Bounce && !write.dry_run {
        let told = "they are not delivered; their senders get a report with --reason";
        console.confirm("returning messages as long as the rule lasts", told)?;
    }
    if action == Action::Redirect && origin.is_empty() && !to.is_empty() && !write.dry_run {
        let told = format!("{to} gets them, whatever their recipients are");
        console.confirm("redirecting every message of the cluster as long as the rule lasts", &told)?;
    }
    if action == Action::Reject && origin.is_empty() && !write.dry_run {
        let told = "every client gets 550, and devices do not send their messages again";
        console.confirm("refusing every message of the cluster as long as the rule lasts", told)?;
    }
    let filter = QueueRequest { all, ..origin.request() };
    let request = AddQueueRuleRequest {
        filter: Some(filter.clone()),
        action: parse::word(&action),
        to,
        lasts_secs: lasts.as_secs(),
        options: Some(write.options(false)),
    };
    let mut client = console.client().await?;
    // Count before the rule exists, because it may return the messages at once.
    let waiting = match action {
        Action::Reject => Default::default(),
        _ => pages::summary(&mut client, &filter, Duration::MAX).await?,
    };
    let reply = client.write(rpc::AddQueueRule, &request).await?;
    let name = if reply.dry_run { "new".to_owned() } else { reply.revision.to_string() };
    let mut deed = Deed::new("queue-rules-add", "queue rule", &name, "added");
    deed.extra.insert("waiting".to_owned(), waiting.messages.into());
    let lasts = output::span(lasts);
    let messages = if waiting.messages == 1 { "message" } else { "messages" };
    deed.more = match action {
        Action::Reject => format!("it applies to new messages and lasts {lasts}\n"),
        _ => format!("it applies to {} queued {messages} and lasts {lasts}\n", grouped(waiting.messages)),
    };
    let exit = finish(console, &mut client, &write, reply, deed).await?;
    complete(&waiting.unreachable, "its messages are not counted, but the rule applies there too")?;
    Ok(exit)
}

async fn cancel(args: &CancelArgs, console: &Console) -> Result<Exit, Failure> {
    let request = NameRequest { name: args.id.clone(), options: Some(args.write.options(false)) };
    let mut client = console.client().await?;
    let reply = client.write(rpc::CancelQueueRule, &request).await?;
    let deed = Deed::new("queue-rules-cancel", "queue rule", &args.id, "ended");
    finish(console, &mut client, &args.write, reply, deed).await
}
