//! `queue`: the message queues of all nodes.

mod export;
mod filter;
mod named;
pub(super) mod pages;
mod quarantine;
mod rules;
mod view;

use std::time::{Duration, Instant};

use clap::builder::NonEmptyStringValueParser;
use clap::{Args, Subcommand};
use filter::{FilterFlags, which_messages};
use named::{all_are_there, are_all};
use pages::Messages;
use posthouse_client::messages::rule_holds;
use posthouse_client::parse::{age, grouped};
use posthouse_client::reviewed::{IDS_MAX, Reviewed};
use posthouse_client::words::elapsed;
use posthouse_policy::advice::command;
use posthouse_proto::queue::add_holds;
use posthouse_proto::rpc;
use posthouse_proto::v1::{QueueChangeReply, QueueListReply, QueueRequest, QueueSummaryReply, QueuedMessage};
use posthouse_proto::words::QueueState;
use serde_json::json;

use super::shared::messages::{hop_error, messages, note_arriving, reads_first, recipients, sender, short_error};
use super::shared::nodes::{complete, complete_change, of_which_node};
use super::shared::paging::{self, Progress};
use super::shared::risks;
use super::shared::spared::{self, AliasFlag};
use crate::client::Client;
use crate::console::Console;
use crate::error::{Exit, Failure};
use crate::mutation::MessageWriteFlags;
use crate::output::{self, Cell, Format, Rows, Tone, due, or_dash, size};

/// A node that makes no progress for this long is treated as unreachable, because it cannot read its disk.
const STANDSTILL: Duration = Duration::from_secs(60);

/// `queue …`.
#[derive(Debug, Subcommand)]
#[command(before_help = "Examples:
  posthousectl queue shape --by error   # what fails, and for how many messages
  posthousectl queue retry --all        # once the next hop works again

In Postfix and Exchange:
  mailq, Get-Queue, Get-Message        queue summary, queue list
  qshape                               queue shape
  postcat -q, Export-Message           queue show --body, queue export
  postqueue -f, -i, Retry-Queue        queue retry --all, --domain, --id
  postsuper -h, -H, Suspend-Message    queue hold, queue release
  Suspend-Queue, Resume-Queue          queue rules add hold, queue rules cancel
  postsuper -d, Remove-Message         queue delete, queue bounce
  Get-MessageTrackingLog               message trace, message export
  Redirect-Message                     queue redirect")]
pub(crate) enum QueueCommand {
    /// Count messages by state, node and domain
    Summary(SummaryArgs),
    /// Count messages by age, with the last error
    Shape(view::ShapeArgs),
    /// List messages, the oldest first
    List(ListArgs),
    /// Show one message: its recipients, their state and last errors
    Show(view::ShowArgs),
    /// Try to deliver now
    ///
    /// Held messages stay held: queue release.
    #[command(before_help = "Examples:
  posthousectl queue retry --domain partner.example
  posthousectl queue retry --all")]
    Retry(ChangeArgs),
    /// Hold messages until they are released
    ///
    /// A message is held for all its recipients, whatever the filter says. Later messages are not held: for these, use
    /// queue rules add hold.
    ///
    /// A held message still expires. If it is released after that time, it is tried once more and then returned.
    #[command(before_help = "Examples:
  posthousectl queue hold --sender erp@corp.example --reason 'sends everything twice'
  posthousectl queue hold --domain partner.example --older-than 1h")]
    Hold(ChangeArgs),
    /// Release held messages and try to deliver them now
    ///
    /// Messages that a rule holds are released with queue rules cancel.
    #[command(before_help = "Examples:
  posthousectl queue release --id 01ABCDEFGHJKM
  posthousectl queue release --all")]
    Release(ChangeArgs),
    /// Send messages to another next hop
    Redirect(RedirectArgs),
    /// Return messages to their senders with a report
    ///
    /// The report quotes --reason. With --domain, --recipient or --error, only the matching recipients are given up. A
    /// message that is being sent is left alone.
    ///
    /// Messages without a sender are reports themselves. They are left alone unless --id or --sender '<>' selects them,
    /// because returning them loses them.
    #[command(before_help = "Examples:
  posthousectl queue bounce --older-than 2d --error 'user unknown' --dry-run
  posthousectl queue bounce --domain partnr.example --reason 'wrong domain'")]
    Bounce(FinalArgs),
    /// Delete messages without notifying their senders
    ///
    /// With --domain, --recipient or --error, only the matching recipients are deleted. A message that is being sent
    /// may still be delivered: message trace shows it.
    #[command(before_help = "Examples:
  posthousectl queue delete --id 01ABCDEFGHJKM --reason 'sent by mistake'
  posthousectl queue delete --sender erp@corp.example --dry-run")]
    Delete(FinalArgs),
    /// Save waiting or failed messages as files; they stay
    Export(export::ExportArgs),
    /// Hold, redirect, return or refuse messages for a time
    #[command(subcommand)]
    Rules(rules::RulesCommand),
    /// Messages that are damaged or crash a worker
    #[command(subcommand)]
    Quarantine(quarantine::QuarantineCommand),
}

/// Options of `queue summary`.
#[derive(Debug, Args)]
#[command(before_help = "Examples:
  posthousectl queue summary
  posthousectl queue summary --domain partner.example -o json")]
pub(crate) struct SummaryArgs {
    #[command(flatten)]
    filter: FilterFlags,
}

/// Options of `queue list`.
#[derive(Debug, Args)]
#[command(before_help = "Examples:
  posthousectl queue list --domain partner.example
  posthousectl queue list --older-than 4h --error greylisted
  posthousectl queue list --client-ip 10.20.31.0/24 --state retry -o wide")]
pub(crate) struct ListArgs {
    #[command(flatten)]
    filter: FilterFlags,
    /// Show at most this many
    #[arg(long, value_name = "N", default_value_t = 100, value_parser = clap::value_parser!(u32).range(1..))]
    limit: u32,
}

/// Options of `queue retry`, `hold` and `release`.
#[derive(Debug, Args)]
#[command(after_help = "If the command is interrupted, a part of the messages is done. Repeat it for the others.")]
pub(crate) struct ChangeArgs {
    #[command(flatten)]
    filter: FilterFlags,
    /// All messages; needed when there is no filter
    #[arg(long)]
    all: bool,
    #[command(flatten)]
    write: MessageWriteFlags,
}

/// Options of the changes that cannot be taken back.
#[derive(Debug, Args)]
pub(crate) struct FinalArgs {
    #[command(flatten)]
    change: ChangeArgs,
    #[command(flatten)]
    aliases: AliasFlag,
}

/// Options of `queue redirect`.
#[derive(Debug, Args)]
#[command(before_help = "Examples:
  posthousectl queue redirect --domain partner.example --to backup.corp.example:25 --dry-run
  posthousectl queue redirect --error 'connection refused' --to 10.1.2.3
  posthousectl queue redirect --domain partner.example --back

With --domain or --recipient, only the recipients in that domain are redirected; otherwise all recipients of the message. \
A message that is being sent is redirected after that attempt.

The login of the route is not used at the new next hop, but its --tls is. If that is verified, write the host as in its \
certificate.")]
pub(crate) struct RedirectArgs {
    /// New next hop
    #[arg(long, value_name = "HOST:PORT", required_unless_present = "back",
          value_parser = NonEmptyStringValueParser::new())]
    to: Option<String>,
    /// Use the routes again
    #[arg(long, conflicts_with = "to")]
    back: bool,
    #[command(flatten)]
    change: FinalArgs,
}

/// Runs `queue …`.
///
/// # Errors
/// When the command fails, or a node did not answer, after what is known was printed.
pub(crate) async fn run(command: QueueCommand, console: &Console) -> Result<Exit, Failure> {
    match command {
        QueueCommand::Summary(args) => summary(args, console).await,
        QueueCommand::Shape(args) => view::shape(args, console).await,
        QueueCommand::Show(args) => view::show(args, console).await,
        QueueCommand::List(args) => list(args, console).await,
        QueueCommand::Export(args) => export::run(args, console).await,
        QueueCommand::Retry(args) => change(args, console, Verb::Retry).await,
        QueueCommand::Delete(args) => change_to(args, String::new(), console, Verb::Delete).await,
        QueueCommand::Bounce(args) => change_to(args, String::new(), console, Verb::Bounce).await,
        QueueCommand::Hold(args) => change(args, console, Verb::Hold).await,
        QueueCommand::Release(args) => change(args, console, Verb::Release).await,
        QueueCommand::Quarantine(command) => quarantine::run(command, console).await,
        QueueCommand::Rules(command) => rules::run(command, console).await,
        QueueCommand::Redirect(RedirectArgs { to, change: args, .. }) => {
            change_to(args, to.unwrap_or_default(), console, Verb::Redirect).await
        }
    }
}

async fn summary(args: SummaryArgs, console: &Console) -> Result<Exit, Failure> {
    let mut client = console.client().await?;
    let reply = pages::summary(&mut client, &args.filter.request(console).await?, Duration::MAX).await?;
    if console.out.format.is_json() {
        console.out.json("queue-summary", &reply)?;
    } else {
        output::text(&describe(&reply, console.out.headers))?;
    }
    note_arriving(&reply.arriving);
    complete(&reply.unreachable, &reads_first("its messages are not counted"))
}

fn describe(reply: &QueueSummaryReply, headers: bool) -> String {
    let mut text = format!("{}, {}", messages(reply.messages), size(reply.bytes));
    if reply.messages > 0 {
        text.push_str(&format!(", the oldest accepted {} ago", age(reply.oldest_age_secs)));
    }
    text.push('\n');
    for (heading, counts) in [("STATE", &reply.by_state), ("NODE", &reply.by_node), ("DOMAIN", &reply.by_domain)] {
        let mut counts: Vec<_> = counts.iter().collect();
        counts.sort_by(|a, b| b.1.cmp(a.1).then(a.0.cmp(b.0)));
        if counts.is_empty() {
            continue;
        }
        let mut rows = Rows::new(&[heading, ">MESSAGES"]);
        for (name, count) in counts {
            rows.push(vec![name.clone(), grouped(*count)]);
        }
        text.push_str(&format!("\n{}", rows.render(headers, "")));
    }
    text
}

async fn list(args: ListArgs, console: &Console) -> Result<Exit, Failure> {
    let limit = args.limit as usize;
    let mut client = console.client().await?;
    let mut queued = Messages::new(&args.filter.request(console).await?, limit as u64);
    let mut reply = QueueListReply::default();
    while reply.messages.len() < limit
        && let Some(message) = queued.next(&mut client).await?
    {
        reply.messages.push(message);
    }
    (reply.matched, reply.more) = queued.count(&mut client).await?;
    (reply.unreachable, reply.arriving, reply.mail_risks) = (queued.unreachable, queued.arriving, queued.mail_risks);
    console.out.list("queue-list", &reply, "messages", "id", || {
        let mut rows = Rows::new(&[
            "ID",
            "AGE",
            "!FROM",
            "!TO",
            "NEXT",
            "LAST ERROR",
            "+NODE",
            "+>ATTEMPTS",
            "+>SIZE",
            "+CONNECTOR",
            "+CLIENT",
            "+MESSAGE-ID",
        ]);
        reply.messages.iter().for_each(|message| rows.push(row(message)));
        rows
    })?;
    note_others(&reply, console.out.format);
    if !console.out.format.is_json() {
        risks::note(&reply.mail_risks);
    }
    note_arriving(&reply.arriving);
    complete(&reply.unreachable, &reads_first("its messages are not listed"))
}

/// Prints how many messages match that are not listed. In JSON this is a field.
fn note_others(reply: &QueueListReply, format: Format) {
    let (shown, matched) = (reply.messages.len() as u64, reply.matched);
    let others = if !reply.more.is_empty() {
        format!("{} or more shown; queue summary counts them all", grouped(matched))
    } else if matched > shown {
        format!("{} shown; --limit {matched} shows all", grouped(matched))
    } else {
        return;
    };
    if format != Format::Json {
        output::note(&format!("{} of {others}", grouped(shown)));
    }
}

fn is_ahead(time: &str) -> bool {
    time.parse().is_ok_and(|time: jiff::Timestamp| time > jiff::Timestamp::now())
}

fn row(message: &QueuedMessage) -> [Cell; 12] {
    let next = match message.state() {
        QueueState::Held => Cell::toned(Tone::Warning, "held"),
        _ if message.awaits_quorum => Cell::toned(Tone::Warning, "quorum"),
        QueueState::Active => "sending".into(),
        QueueState::Ready if !is_ahead(&message.next_attempt_at) => "now".into(),
        QueueState::Kept => Cell::toned(Tone::Bad, "kept"),
        _ => due(&message.next_attempt_at).into(),
    };
    // In a narrow terminal the reason is worth more than the next hop before it.
    let error = Cell::with_short(or_dash(&hop_error(&message.last_error)), or_dash(&short_error(&message.last_error)));
    [
        message.id.as_str().into(),
        elapsed(&message.received_at).into(),
        sender(&message.sender).into(),
        recipients(&message.recipients).into(),
        next,
        if message.held_by.is_empty() { error } else { format!("held: {}", message.held_by).into() },
        message.node.as_str().into(),
        message.attempts.to_string().into(),
        size(message.size).into(),
        or_dash(&message.connector).into(),
        or_dash(&message.client_ip).into(),
        or_dash(&message.message_id).into(),
    ]
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Verb {
    Retry,
    Delete,
    Hold,
    Release,
    Bounce,
    Redirect,
}

async fn change(args: ChangeArgs, console: &Console, verb: Verb) -> Result<Exit, Failure> {
    let args = FinalArgs { change: args, aliases: AliasFlag { with_aliases: true } };
    change_to(args, String::new(), console, verb).await
}

async fn change_to(args: FinalArgs, to: String, console: &Console, verb: Verb) -> Result<Exit, Failure> {
    let FinalArgs { change: ChangeArgs { filter, all, write }, aliases } = args;
    if filter.is_empty() && !all {
        return Err(which_messages());
    }
    of_which_node(console, !filter.messages.id.is_empty() || !filter.messages.on_node.is_empty())?;
    let question = match verb {
        Verb::Delete => Some(("deleting", "they are lost, and their senders are not notified".to_owned())),
        Verb::Bounce => {
            Some(("returning", "they are not delivered; their senders get a report with --reason".to_owned()))
        }
        // Messages that another host has accepted do not come back.
        Verb::Redirect if filter.is_empty() && !to.is_empty() => {
            Some(("redirecting", format!("{to} gets them, whatever their recipients are")))
        }
        Verb::Redirect | Verb::Retry | Verb::Hold | Verb::Release => None,
    };
    let is_everything = filter.is_empty();
    let mut request = QueueRequest { all, to, options: Some(write.options()), ..filter.request(console).await? };
    if !request.recipient.is_empty() {
        // Set also where it is the default, so that the question counts the same messages as the change.
        request.with_aliases = Some(aliases.with_aliases);
    }
    let named = request.ids.clone();
    let mut sum = QueueChangeReply { dry_run: write.dry_run, ..QueueChangeReply::default() };
    let mut has_messages = true;
    if let Some((doing, consequence)) = question.filter(|_| !write.dry_run) {
        let which = if is_everything { "messages, the whole queue of the cluster" } else { "messages" };
        if console.asks() {
            let (count, reviewed) = review(console, &request, verb, &mut sum).await?;
            console.confirm(&format!("{doing} {} {which}", grouped(count)), &consequence)?;
            reviewed.limit_queue(&mut request);
            has_messages = !reviewed.is_empty();
        } else {
            let which = if is_everything { "every message of the cluster" } else { which };
            console.confirm(&format!("{doing} {which}"), &consequence)?;
        }
    }

    let mut client = console.client().await?;
    if has_messages && let Err(failure) = in_pages(&mut client, request, verb, &mut sum).await {
        // Earlier pages are done.
        if sum.changed > 0 {
            print_change(console, verb, &sum)?;
        }
        return Err(failure);
    }
    print_change(console, verb, &sum)?;
    let found = sum.changed + sum.left;
    if !are_all(found, &named) {
        complete_change(&sum.unreachable, &sum.errors, "its messages may have been changed")?;
    }
    all_are_there(&mut client, &named, found, &sum.ids).await
}

/// Counts the messages of a change for its question. `sum` gets what the change will not meet again, because it selects
/// only the messages that it changes.
async fn review(
    console: &Console,
    request: &QueueRequest,
    verb: Verb,
    sum: &mut QueueChangeReply,
) -> Result<(u64, Reviewed), Failure> {
    let mut client = console.client().await?;
    let at = jiff::Timestamp::now();
    let count = pages::summary(&mut client, request, Duration::MAX).await?.messages;
    if count > IDS_MAX as u64 {
        return Ok((count, Reviewed { at, ids: None }));
    }

    let mut trial = request.clone();
    trial.options.get_or_insert_default().dry_run = true;
    let mut tried = QueueChangeReply::default();
    in_pages(&mut client, trial, verb, &mut tried).await?;
    let ids = Reviewed::ids_of(&tried).map(<[String]>::to_vec);
    if ids.is_some() {
        sum.left = tried.left;
        sum.unreachable = tried.unreachable;
    }
    if tried.changed == 0 {
        sum.add_spared(tried.spared, tried.spared_addresses);
    }
    Ok((tried.changed, Reviewed { at, ids }))
}

/// Makes or tries a change page by page, and adds the answers to `sum`.
async fn in_pages(
    client: &mut Client,
    mut request: QueueRequest,
    verb: Verb,
    sum: &mut QueueChangeReply,
) -> Result<(), Failure> {
    let (mut progress, mut moved) = (Progress::new(), Instant::now());
    loop {
        let reply = ask(client, &request, verb).await?;
        sum.changed += reply.changed;
        sum.left += reply.left;
        sum.under_way += reply.under_way;
        sum.add_spared(reply.spared, reply.spared_addresses);
        sum.staying += reply.staying;
        sum.recipients += reply.recipients;
        sum.awaiting_quorum += reply.awaiting_quorum;
        risks::merge(&mut sum.mail_risks, reply.mail_risks);
        add_holds(&mut sum.held_by_rules, reply.held_by_rules);
        sum.ids.extend(reply.ids);
        paging::add_names(&mut sum.arriving, reply.arriving);
        paging::add_names(&mut sum.unreachable, reply.unreachable);
        sum.errors.extend(reply.errors);
        if reply.more.is_empty() {
            break;
        }
        if request.after != reply.more {
            moved = Instant::now();
        } else if moved.elapsed() >= STANDSTILL {
            sum.unreachable.extend(reply.more.into_keys());
            break;
        }
        request.after = reply.more;
        progress.say(sum.changed);
    }
    Ok(())
}

/// Sends the change for the next page of messages to every node.
async fn ask(client: &mut Client, request: &QueueRequest, verb: Verb) -> Result<QueueChangeReply, Failure> {
    let call = match verb {
        Verb::Retry => rpc::QueueRetry,
        Verb::Delete => rpc::QueueDelete,
        Verb::Bounce => rpc::QueueBounce,
        Verb::Hold => rpc::QueueHold,
        Verb::Release => rpc::QueueRelease,
        Verb::Redirect => rpc::QueueRedirect,
    };
    client.write(call, request).await
}

fn print_change(console: &Console, verb: Verb, reply: &QueueChangeReply) -> Result<(), Failure> {
    let QueueChangeReply {
        changed,
        ids,
        unreachable,
        dry_run,
        left,
        arriving,
        awaiting_quorum,
        mail_risks,
        staying,
        ..
    } = reply;
    let (schema, done) = match verb {
        Verb::Retry => ("queue-retry", "tried again now"),
        Verb::Delete => ("queue-delete", "deleted"),
        Verb::Bounce => ("queue-bounce", "returned to their senders"),
        Verb::Hold => ("queue-hold", "held"),
        Verb::Release => ("queue-release", "released"),
        Verb::Redirect => ("queue-redirect", "redirected"),
    };
    if console.out.format.is_json() {
        let mut object = json!({"changed": changed, "ids": ids, "unreachable": unreachable, "dry_run": dry_run});
        object["arriving"] = json!(arriving);
        if verb == Verb::Bounce {
            object["left"] = (*left).into();
        }
        if matches!(verb, Verb::Delete | Verb::Bounce) {
            (object["staying"], object["recipients"]) = (json!(staying), json!(reply.recipients));
        }
        if matches!(verb, Verb::Delete | Verb::Bounce | Verb::Redirect) {
            spared::add_fields(&mut object, reply);
        }
        if matches!(verb, Verb::Delete | Verb::Bounce | Verb::Hold) {
            object["under_way"] = json!(reply.under_way);
        }
        if verb == Verb::Retry {
            (object["awaiting_quorum"], object["mail_risks"]) = (json!(awaiting_quorum), json!(mail_risks));
        }
        if matches!(verb, Verb::Retry | Verb::Release) {
            object["held_by_rules"] = json!(reply.held_by_rules);
        }
        console.out.json(schema, &object)?;
    } else {
        let (would, unchanged) = if *dry_run { ("would be ", "; nothing was changed") } else { ("", "") };
        let whole = changed.saturating_sub(awaiting_quorum + staying);
        if whole > 0 || *staying == 0 {
            output::text(&format!("{} {would}{done}{unchanged}\n", messages(whole)))?;
        }
        if *staying > 0 {
            let (recipients, stay) = match reply.recipients {
                1 => ("1 recipient".to_owned(), "its message stays"),
                more => (format!("{} recipients", grouped(more)), "their messages stay"),
            };
            let done = if verb == Verb::Bounce { "reported as failed" } else { done };
            output::text(&format!("{recipients} {would}{done}; {stay}{unchanged}\n"))?;
        }
        if let Some(words) = posthouse_client::messages::under_way(reply) {
            output::text(&format!("{words}\n"))?;
        }
        if *awaiting_quorum > 0 {
            output::text(&format!("{} {would}tried when the quorum is back\n", messages(*awaiting_quorum)))?;
        }
        for (rule, words) in rule_holds(&reply.held_by_rules) {
            output::text(&format!(
                "{words}; to let them go: {}\n",
                command!("posthousectl queue rules cancel", rule.id)
            ))?;
        }
        spared::print(reply)?;
        risks::note(mail_risks);
    }
    if *left > 0 && !console.out.format.is_json() {
        let why = "without a sender left alone; to return them, add --sender '<>'";
        output::text(&format!("{} {why}\n", messages(*left)))?;
    }
    note_arriving(arriving);
    // If nothing was changed, the reason may be a hold of the other kind.
    let elsewhere = match verb {
        Verb::Retry => "held messages are not tried; release them with queue release or queue rules cancel",
        Verb::Release => "messages that a rule holds are released with queue rules cancel",
        Verb::Delete | Verb::Hold | Verb::Bounce | Verb::Redirect => return Ok(()),
    };
    if *changed == 0 && reply.held_by_rules.is_empty() && !console.out.format.is_json() {
        output::note(elsewhere);
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_largest_domains_come_first() {
        let reply = QueueSummaryReply {
            messages: 1204,
            bytes: 5_000_000,
            oldest_age_secs: 7200,
            by_domain: [("a.example".to_owned(), 4), ("b.example".to_owned(), 1200)].into(),
            ..QueueSummaryReply::default()
        };
        let text = describe(&reply, true);
        assert!(text.starts_with("1,204 messages, 4.7 MB, the oldest accepted 2h ago\n"), "{text}");
        assert!(text.find("b.example") < text.find("a.example"), "{text}");
    }
}
