//! `message`: message tracking of all nodes.

mod export;
mod filter;
mod pages;
mod resend;
mod totals;

use std::fmt::Write as _;

use clap::{Args, Subcommand};
use jiff::Timestamp;
use posthouse_client::messages::{gaps_in_words, refusals_like, subject};
use posthouse_client::parse;
use posthouse_policy::advice::command;
use posthouse_proto::rpc;
use posthouse_proto::v1::{
    LetterFilter, ListRefusalsRequest, MessageTraceReply, MessageTraceRequest, TraceEvent, TracedMessage,
};
use posthouse_proto::words::{MessageEvent, MessageStatus};

use super::session::refused;
use super::shared::messages::{event_reply, note_arriving, note_period, recipients, sender};
use super::shared::nodes::{complete, note_gaps};
use super::shared::paging::ROWS_MAX;
use crate::client::Client;
use crate::console::Console;
use crate::error::{Exit, Failure, code};
use crate::output::{self, Cell, Format, Rows, Tone, ago, or_dash, short_time, size};
use filter::{SearchFlags, TracedFlags};

/// Longer than tracking is kept.
const EVER_SECS: u64 = 100 * 365 * 24 * 3600;
/// The value of `--status` for lost messages.
const LOST: &str = "lost";

/// `message …`.
#[derive(Debug, Subcommand)]
pub(crate) enum MessageCommand {
    /// Find messages by client, sender, recipient or subject
    Trace(TraceArgs),
    /// Details of one message
    Show(ShowArgs),
    /// Write the tracking log with Exchange's fields
    Export(export::ExportArgs),
    /// Send failed or delivered messages again
    Resend(resend::ResendArgs),
    /// Delete failed messages that are kept
    Purge(resend::PurgeArgs),
    /// Send a test message with a fixed text
    Test {
        /// The recipient
        address: String,
    },
}

/// Options of `message trace`.
#[derive(Debug, Args)]
#[command(before_help = "Examples:
  posthousectl message trace --text warehouse --since 2d --until 1d
  posthousectl message trace --client-ip 10.20.31.7 --since 1h
  posthousectl message trace --recipient @partner.example --status failed --since 7d
  posthousectl message trace --subject 'scan from mfp-3' --since yesterday
  posthousectl message trace --by sender --since today

Without a filter, these are the newest 100 messages of the last day. For the events of a message: message show ID.")]
pub(crate) struct TraceArgs {
    #[command(flatten)]
    messages: TracedFlags,
    #[command(flatten)]
    search: SearchFlags,
    /// Accepted since: how long ago, or a time in the cluster's time_zone such as '2026-12-21 08:00' [default: 1d; with --id, an age, or messages that wait, are kept or lost: any time]
    #[arg(long, value_name = "TIME", value_parser = parse::past)]
    since: Option<Timestamp>,
    /// Accepted before [default: now]
    #[arg(long, value_name = "TIME", value_parser = parse::past)]
    until: Option<Timestamp>,
    /// Show at most this many, the newest
    #[arg(long, value_name = "N", default_value_t = 100, value_parser = clap::value_parser!(u32).range(1..))]
    limit: u32,
    /// Count the messages instead of listing them, the largest number first
    #[arg(long, value_enum)]
    by: Option<totals::By>,
}

/// Options of `message show`.
#[derive(Debug, Args)]
#[command(before_help = "Examples:
  posthousectl message show 06EHP6V6Q4R5Y")]
pub(crate) struct ShowArgs {
    /// Message id, or the InternalId that the client got
    #[arg(value_name = "ID")]
    id: String,
}

/// Runs `message …`.
///
/// # Errors
/// When the command fails, or a node did not answer, after what is known was printed.
pub(crate) async fn run(command: MessageCommand, console: &Console) -> Result<Exit, Failure> {
    let args = match command {
        MessageCommand::Trace(args) => args,
        MessageCommand::Show(args) => return show(args, console).await,
        MessageCommand::Export(args) => return export::run(args, console).await,
        MessageCommand::Resend(args) => return resend::resend(args, console).await,
        MessageCommand::Purge(args) => return resend::purge(args, console).await,
        MessageCommand::Test { address } => return super::shared::setup::send_test(console, address).await,
    };
    let needs_no_period = args.messages.needs_no_period();
    let messages = args.messages.request(console).await?;
    let since_ms = args.since.map(Timestamp::as_millisecond);
    let mut search = args.search.request(messages.clone());
    // The period of a report is exact. Any other begins by the clock of the node.
    search.since_ms = since_ms.filter(|_| !search.counted.is_empty());
    let refused = refusals_like(&messages).map(|request| ListRefusalsRequest {
        since_ms: since_ms.or(request.since_ms),
        until_ms: args.until.map(Timestamp::as_millisecond),
        limit: 1,
        ..request
    });
    let is_named = !messages.id.is_empty();
    let now = Timestamp::now();
    let since_secs = match args.since {
        Some(since) => u64::try_from(now.duration_since(since).as_secs()).unwrap_or(0),
        None if is_named || needs_no_period => EVER_SECS,
        None => 24 * 3600,
    };
    if args.since.zip(args.until).is_some_and(|(since, until)| until <= since) {
        let (what, why) = ("--until must be later than --since", "there is no time between them");
        return Err(Failure::usage(what, why, "for example: --since 2d --until 1d"));
    }
    // The nodes search at least the last second, also for a time that is still to come.
    let until = if args.since.is_some_and(|since| since > now) { Some(Timestamp::MIN) } else { args.until };
    if let Some(by) = args.by {
        return totals::run(by, search, (since_secs, until), args.limit as usize, console).await;
    }
    let mut client = console.client_in_zone().await?;
    let found = pages::newest(&mut client, search, since_secs, until, args.limit).await?;
    console.out.list("message-trace", &found, "messages", "id", || table(&found.messages, &messages))?;
    if found.messages.is_empty() && found.gaps.is_empty() && args.since.is_none() && !is_named && !needs_no_period {
        output::note("no message of the last day matches; --since looks further back");
    }
    if let Some(since) = args.since.filter(|_| found.messages.is_empty()) {
        note_period(since, args.until);
    }
    if let Some(refused) = refused.filter(|_| found.messages.is_empty() || !console.out.format.is_json()) {
        hint_at_refusals(&mut client, refused).await;
    }
    if console.out.format != Format::Json {
        if messages.status == LOST && !found.messages.is_empty() {
            output::note(
                "no node has these messages, and their end is unknown; each may have been delivered in a gap of the records",
            );
        }
        note_gaps(&found.gaps);
    }
    note_arriving(&found.arriving);
    let shown = found.messages.len();
    if shown >= args.limit.min(ROWS_MAX) as usize {
        let export = if messages.status == LOST { "" } else { " or message export" };
        output::note(&format!("the newest {shown} shown; for more, use --limit N{export}"));
    }
    // One node has the message. Another one has a part of its story only after a takeover.
    if is_named && shown >= messages.id.split(',').count() {
        return Ok(Exit::Done);
    }
    complete(&found.unreachable, "its messages may be missing")
}

/// Refers to the newest refusal that matches the search. The command succeeds without it, too.
async fn hint_at_refusals(client: &mut Client, request: ListRefusalsRequest) {
    let found = refused::find(client, request.clone()).await;
    if let Some(refusal) = found.ok().and_then(|reply| reply.refusals.into_iter().next()) {
        let (time, is_its) = (ago(&refusal.time), request.sender.is_empty() && request.recipient.is_empty());
        let who = if is_its { "it" } else { refusal.client_ip.as_str() };
        let shown = match request.session_id.as_str() {
            "" => command!("posthousectl session refused --client-ip", refusal.client_ip),
            id => command!("posthousectl session refused --id", id),
        };
        output::note(&format!("{who} was refused {time}: {shown}"));
    }
}

/// The tracking of one message, however old.
async fn one(id: &str, console: &Console) -> Result<MessageTraceReply, Failure> {
    let messages = Some(LetterFilter { id: id.to_owned(), ..LetterFilter::default() });
    let since_secs = EVER_SECS;
    let request = MessageTraceRequest { letters: messages, since_secs, limit: 1, ..MessageTraceRequest::default() };
    let mut client = console.client_in_zone().await?;
    client.read(rpc::MessageTrace, &request).await
}

/// The events of a message; none if tracking has deleted them.
pub(super) async fn events(id: &str, console: &Console) -> Result<Vec<TraceEvent>, Failure> {
    let reply = one(id, console).await?;
    Ok(reply.messages.into_iter().flat_map(|message| message.events).collect())
}

async fn show(args: ShowArgs, console: &Console) -> Result<Exit, Failure> {
    let reply = one(&args.id, console).await?;
    let Some(message) = reply.messages.first() else {
        complete(&reply.unreachable, "the message may be there")?;
        return Err(Failure::new(
            Exit::NotFound,
            code::MESSAGE_MISSING,
            format!("no node has a tracking entry of message {}", args.id),
            if reply.gaps.is_empty() {
                "the id is wrong, or the message is older than the records".to_owned()
            } else {
                gaps_in_words(&reply.gaps, short_time).join("; ")
            },
            "posthousectl message trace --sender ADDRESS --since 30d",
        ));
    };
    match console.out.format {
        Format::Table | Format::Wide => {
            output::text(&details(message))?;
            note_gaps(&reply.gaps);
        }
        _ => console.out.show("message", message, "id")?,
    }
    Ok(Exit::Done)
}

fn table(messages: &[TracedMessage], filter: &LetterFilter) -> Rows {
    let mut rows = Rows::new(&[
        "ID",
        "RECEIVED",
        "FROM",
        "TO",
        "!STATUS",
        "+CLIENT",
        "+CONNECTOR",
        "+SUBJECT",
        "+>SIZE",
        "+NODE",
        "+FRONT",
        "+USER",
        "+SESSION",
        "+MESSAGE-ID",
        "+LAST REPLY",
    ]);
    if !filter.subject.is_empty() {
        rows.feature("SUBJECT");
    } else if !filter.error.is_empty() {
        rows.feature("LAST REPLY");
    } else if filter.status == LOST {
        rows.feature("CLIENT");
    }
    for message in messages {
        rows.push([
            message.id.as_str().into(),
            ago(&message.received_at).into(),
            sender(&message.sender).into(),
            recipients(&message.recipients).into(),
            status(message),
            or_dash(&message.client_ip).into(),
            or_dash(&message.connector).into(),
            or_dash(&subject(&message.subject)).into(),
            size(message.size).into(),
            or_dash(&message.node).into(),
            or_dash(&message.front).into(),
            or_dash(&message.user).into(),
            or_dash(&message.session_id).into(),
            or_dash(&message.message_id).into(),
            or_dash(last_reply(message)).into(),
        ]);
    }
    rows
}

/// Why the message is held or has failed, or else the last reply of a next hop.
fn last_reply(message: &TracedMessage) -> &str {
    let mut replies = message.events.iter().filter(|event| !event.reply.is_empty());
    let refusal = replies
        .clone()
        .rfind(|event| event.event() != MessageEvent::Delivered && message.status() != MessageStatus::Delivered);
    let failure = replies.clone().rfind(|event| matches!(event.event(), MessageEvent::Failed | MessageEvent::Expired));
    match message.held_by.as_str() {
        "" => failure.or(refusal).or_else(|| replies.next_back()).map_or("", |event| &event.reply),
        held_by => held_by,
    }
}

fn status(message: &TracedMessage) -> Cell {
    let word = message.status.as_str();
    let tone = match message.status() {
        _ if message.kept => return Cell::toned(Tone::Bad, format!("{word}, kept")),
        _ if !message.held_by.is_empty() => return Cell::toned(Tone::Warning, format!("{word}, held")),
        MessageStatus::Unknown if message.events.iter().any(|event| event.event() == MessageEvent::Delivered) => {
            return Cell::toned(Tone::Warning, format!("{word}, partly delivered"));
        }
        MessageStatus::Delivered => Tone::Good,
        MessageStatus::Failed | MessageStatus::Partial => Tone::Bad,
        MessageStatus::Deferred | MessageStatus::Deleted | MessageStatus::Unknown => Tone::Warning,
        _ => return word.into(),
    };
    Cell::toned(tone, word)
}

/// Everything about one message: its facts, then its events.
fn details(message: &TracedMessage) -> String {
    let mut text = format!("{}  {}\n", message.id, message.status);
    let mut fact = |name: &str, value: &str| {
        if !value.is_empty() {
            let _ = writeln!(text, "{name:<11}{value}");
        }
    };
    fact("from", sender(&message.sender));
    fact("to", &message.recipients.join(", "));
    fact("subject", &subject(&message.subject));
    fact("message-id", &message.message_id);
    fact("received", &format!("{} ({})", short_time(&message.received_at), ago(&message.received_at)));
    fact("time zone", &posthouse_client::time_zone::name());
    fact("size", &size(message.size));
    let mut client = message.client_ip.clone();
    for (word, value) in [
        (" through ", &message.front),
        (", connector ", &message.connector),
        (", login ", &message.user),
        (", EHLO ", &message.helo),
    ] {
        if !value.is_empty() {
            client.push_str(&format!("{word}{value}"));
        }
    }
    fact("client", client.trim_start_matches(", "));
    fact("session", &message.session_id);
    if message.status() == MessageStatus::Unknown {
        fact("outcome", "no queue has it, and no record has its end; it may have been delivered");
    }
    if message.kept {
        fact(
            "kept",
            &format!("to send it again: {}", command!("posthousectl message resend --status kept --id", message.id)),
        );
    }
    format!("{text}\n{}", story(&message.events))
}

/// The events of a message, one per line.
pub(super) fn story(events: &[TraceEvent]) -> String {
    let mut story = Rows::new(&["TIME", "NODE", "EVENT", "DETAILS"]);
    let first_time = events.first().map(|event| short_time(&event.time)).unwrap_or_default();
    let mut recipients = events.iter().map(|event| &event.recipient).filter(|recipient| !recipient.is_empty());
    let first = recipients.next();
    let has_several = recipients.any(|recipient| Some(recipient) != first);
    for event in events {
        // The day is shown where it is another one.
        let time = short_time(&event.time);
        let is_same_day = time.get(..10) == first_time.get(..10) && time.get(19..) == first_time.get(19..);
        let time = time.get(11..19).filter(|_| is_same_day).unwrap_or(&time).to_owned();
        story.push([time, event.node.clone(), event.event.clone(), facts(event, has_several)]);
    }
    story.render(false, "")
}

/// `mx1.partner.example:25: 451 4.7.1 greylisted`, with the recipient if there are several.
fn facts(event: &TraceEvent, has_several: bool) -> String {
    let words = [&event_reply(&event.next_hop, &event.reply), &event.detail];
    let mut text = words.into_iter().filter(|word| !word.is_empty()).cloned().collect::<Vec<_>>().join(": ");
    if has_several && !event.recipient.is_empty() {
        let _ = write!(text, " ({})", event.recipient);
    }
    text
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn details_end_with_the_events() {
        let event = |time: &str, event: &str, next_hop: &str, reply: &str| TraceEvent {
            time: time.into(),
            event: event.into(),
            node: "n1".into(),
            next_hop: next_hop.into(),
            reply: reply.into(),
            ..TraceEvent::default()
        };
        let message = TracedMessage {
            id: "01ABC".into(),
            status: "deferred".into(),
            recipients: vec!["a@p.example".into(), "b@p.example".into()],
            client_ip: "10.20.31.7".into(),
            front: "front1".into(),
            connector: "scanners".into(),
            subject: "a scan".into(),
            events: vec![
                event("2026-08-02T23:59:02.118Z", "accepted", "", ""),
                event("2026-08-03T00:01:03Z", "deferred", "mx.p.example:25", "451 4.7.1 greylisted"),
            ],
            ..TracedMessage::default()
        };
        let text = details(&message);
        for line in [
            "01ABC  deferred",
            "from       <>",
            "to         a@p.example, b@p.example",
            "subject    a scan",
            "client     10.20.31.7 through front1, connector scanners",
            "23:59:02              n1  accepted",
            "2026-08-03 00:01:03Z  n1  deferred  mx.p.example:25: 451 4.7.1 greylisted",
        ] {
            assert!(text.lines().any(|found| found == line), "{line:?} is not in\n{text}");
        }
    }
}
