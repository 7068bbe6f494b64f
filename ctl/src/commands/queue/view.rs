//! `queue shape` and `queue show`: the ages of all messages, and everything about one.

use clap::{Args, ValueEnum};
use posthouse_client::messages::subject;
use posthouse_client::parse::{self, grouped};
use posthouse_policy::advice::command;
use posthouse_proto::rpc;
use posthouse_proto::v1::{QueueShapeReply, QueueShowReply, QueueShowRequest, QueuedMessage, Redirection};

use super::export::beginning;
use super::filter::FilterFlags;
use super::named::why_missing;
use super::pages;
use crate::client::Client;
use crate::commands::message::{self, story};
use crate::commands::shared::messages::{hop_error, note_arriving, reads_first, sender};
use crate::commands::shared::nodes::complete;
use crate::console::Console;
use crate::error::{Exit, Failure, code};
use crate::output::{self, Rows, due, or_dash, short_time};

/// What messages are counted by.
#[derive(Clone, Copy, Debug, ValueEnum)]
enum By {
    Domain,
    Connector,
    Sender,
    Node,
    Route,
    Error,
}

/// Options of `queue shape`.
#[derive(Debug, Args)]
#[command(before_help = "Examples:
  posthousectl queue shape
  posthousectl queue shape --by connector --state retry
  posthousectl queue shape --by error --older-than 1h

Each column counts the messages up to that age that are not in the columns before it. LAST ERROR is the one of the \
oldest message.")]
pub(crate) struct ShapeArgs {
    /// Count by
    #[arg(long, value_enum, default_value = "domain")]
    by: By,
    #[command(flatten)]
    filter: FilterFlags,
}

/// Options of `queue show`.
#[derive(Debug, Args)]
#[command(before_help = "Examples:
  posthousectl queue show 01ABCDEFGHJKM --attempts
  posthousectl queue show 01ABCDEFGHJKM --headers")]
pub(crate) struct ShowArgs {
    id: String,
    /// Add each delivery attempt with the reply of the next hop
    #[arg(long)]
    attempts: bool,
    /// Add the message's header
    #[arg(long)]
    headers: bool,
    /// Add the message, up to 64 KB; for all of it: queue export --id ID --out -
    #[arg(long)]
    body: bool,
}

/// Bytes of the message that `--body` shows.
const SHOWN_MAX: usize = 64 << 10;

/// Headings of the age classes.
const AGES: [&str; 7] = [">5m", ">10m", ">20m", ">40m", ">1h20", ">2h40", ">OLDER"];

/// Runs `queue shape`.
///
/// # Errors
/// When the command fails, or a node did not answer, after what is known was printed.
pub(crate) async fn shape(args: ShapeArgs, console: &Console) -> Result<Exit, Failure> {
    let by = parse::word(&args.by);
    let mut client = console.client().await?;
    let (mut reply, others) = pages::shape(&mut client, args.filter.request(console).await?, &by).await?;
    if console.out.format.is_json() {
        console.out.json("queue-shape", &reply)?;
    } else {
        reply.rows.extend(others);
        let mut page = console.out.page();
        page.table(&table(&reply, &by), "");
        page.print()?;
    }
    note_arriving(&reply.arriving);
    complete(&reply.unreachable, &reads_first("its messages are not counted"))
}

fn table(reply: &QueueShapeReply, by: &str) -> Rows {
    let mut headings = match by {
        "connector" => vec!["CONNECTOR"],
        "sender" => vec!["SENDER"],
        "node" => vec!["NODE"],
        "route" => vec!["ROUTE"],
        // Errors are long, so they are the last column, which can be cut.
        "error" => vec![],
        _ => vec!["DOMAIN"],
    };
    let has_key = !headings.is_empty();
    headings.push(">TOTAL");
    headings.extend(AGES);
    headings.push("LAST ERROR");
    let mut rows = Rows::new(&headings);
    let mut push = |key: &str, total: u64, by_age: &[u64], error: String| {
        let key = has_key.then(|| key.to_owned());
        let counts = std::iter::once(&total).chain(by_age).map(|count| grouped(*count));
        rows.push(key.into_iter().chain(counts).chain([error]));
    };
    let mut sums = vec![0; AGES.len()];
    for row in &reply.rows {
        sums.iter_mut().zip(&row.by_age).for_each(|(sum, count)| *sum += count);
    }
    let all = if has_key { String::new() } else { "all errors".to_owned() };
    push("all", reply.rows.iter().map(|row| row.total).sum(), &sums, all);
    for row in &reply.rows {
        let error = if has_key { hop_error(&row.last_error) } else { or_dash(&row.key) };
        push(&row.key, row.total, &row.by_age, error);
    }
    rows
}

/// Runs `queue show`.
///
/// # Errors
/// Also when the message is not in the queue.
pub(crate) async fn show(args: ShowArgs, console: &Console) -> Result<Exit, Failure> {
    let request = QueueShowRequest { id: args.id.clone(), header: args.headers, this_node_only: false };
    let mut client = console.client_in_zone().await?;
    let mut reply = client.read(rpc::QueueShow, &request).await?;
    if !reply.found {
        complete(&reply.unreachable, &reads_first("the message may be there"))?;
        return Err(Failure::new(
            Exit::NotFound,
            code::NOT_QUEUED,
            format!("message {} is not in the queue", args.id),
            why_missing(&reply.arriving),
            command!("posthousectl message trace --id", args.id).to_string(),
        ));
    }
    let events = if args.attempts { message::events(&args.id, console).await? } else { Vec::new() };
    let message = if args.body { beginning_of(&mut client, &reply).await? } else { String::new() };
    if console.out.format.is_json() {
        let mut object = output::flattened(&reply);
        if args.attempts {
            object["events"] = output::flattened(&events);
        }
        if args.body {
            object["letter"] = message.into();
        }
        console.out.json("queue-show", &object)?;
        return Ok(Exit::Done);
    }
    if args.body {
        // The header is part of the message.
        reply.header = message;
    }
    let (facts, recipients) = one(&reply);
    let mut page = console.out.page();
    page.push(&facts);
    page.line("");
    page.table(&recipients, "");
    if !reply.header.is_empty() {
        page.line("");
        reply.header.lines().for_each(|line| page.line(line));
    }
    page.print()?;
    if args.attempts {
        output::text(&format!("\n{}", story(&events)))?;
    }
    Ok(Exit::Done)
}

/// The beginning of the message.
async fn beginning_of(client: &mut Client, reply: &QueueShowReply) -> Result<String, Failure> {
    let QueuedMessage { id, node, .. } = reply.message.clone().unwrap_or_default();
    let (octets, size) = beginning(client, &id, &node, SHOWN_MAX).await?;
    let shown = octets.len() as u64;
    if shown < size {
        output::note(&format!("the first {} of {} are shown", output::size(shown), output::size(size)));
    }
    Ok(String::from_utf8_lossy(&octets).into_owned())
}

/// The facts about a message, and its recipients.
fn one(reply: &QueueShowReply) -> (String, Rows) {
    let message = reply.message.clone().unwrap_or_default();
    let mut text = format!("{}  {} on {}  {}\n", message.id, message.state, message.node, output::size(message.size));
    let mut fact = |name: &str, value: &str| {
        if !value.is_empty() {
            text.push_str(&format!("{name:<11}{}\n", output::printable(value)));
        }
    };
    fact("from", sender(&message.sender));
    fact("originally", &reply.original_sender);
    fact("subject", &subject(&reply.subject));
    fact("message-id", &message.message_id);
    fact("received", &short_time(&message.received_at));
    fact("client", &message.client_ip);
    fact("connector", &message.connector);
    fact("credential", &reply.user);
    fact("session", &reply.session_id);
    if reply.recipients.iter().all(|recipient| recipient.last_reply != message.last_error) {
        fact("waits", &hop_error(&message.last_error));
    }
    if !reply.held_at.is_empty() {
        fact("held", &format!("{} by {}", short_time(&reply.held_at), reply.held_by));
    }
    let newest = Redirection {
        to: reply.redirected_to.clone(),
        domains: reply.redirected_domains.clone(),
        by: reply.redirected_by.clone(),
        at: reply.redirected_at.clone(),
    };
    for Redirection { to, domains, by, at } in std::iter::once(&newest).chain(&reply.redirected_before) {
        if at.is_empty() {
            continue;
        }
        let whom = if domains.is_empty() { String::new() } else { format!("recipients at {} ", domains.join(", ")) };
        let way = if to.is_empty() { "back to the routes".to_owned() } else { format!("to {to}") };
        fact("redirected", &format!("{whom}{way}, {} by {by}", short_time(at)));
    }
    let mut rows = Rows::new(&["TO", "STATE", ">ATTEMPTS", "NEXT", "LAST REPLY"]);
    for recipient in &reply.recipients {
        rows.push(vec![
            recipient.address.clone(),
            recipient.state.clone(),
            recipient.attempts.to_string(),
            if recipient.next_attempt_at.is_empty() { "-".to_owned() } else { due(&recipient.next_attempt_at) },
            or_dash(&recipient.last_reply),
        ]);
    }
    (text, rows)
}

#[cfg(test)]
mod tests {
    use posthouse_proto::v1::QueueShapeRow;

    use super::*;

    #[test]
    fn the_first_row_has_the_sums() {
        let row = |key: &str, total, by_age: &[u64], error: &str| QueueShapeRow {
            key: key.to_owned(),
            total,
            by_age: by_age.to_vec(),
            last_error: error.to_owned(),
        };
        let reply = QueueShapeReply {
            rows: vec![
                row("partner.example", 11, &[0, 1, 2, 2, 4, 2, 0], "451 4.7.1 greylisted"),
                row("hotmail.example", 8, &[8, 0, 0, 0, 0, 0, 0], ""),
            ],
            ..QueueShapeReply::default()
        };
        let text = table(&reply, "domain").render(true, "");
        let lines: Vec<Vec<&str>> = text.lines().map(|line| line.split_whitespace().collect()).collect();
        assert_eq!(lines[1][..9], ["all", "19", "8", "1", "2", "2", "4", "2", "0"], "{text}");
        assert!(lines[2].starts_with(&["partner.example", "11"]) && text.contains("greylisted"), "{text}");
    }
}
