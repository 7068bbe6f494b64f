//! `message export`: the tracking log of all nodes with the thirty fields of Exchange's. It is written page by page, so
//! memory does not depend on its length.

use std::fmt::Write as _;
use std::io::{self, BufWriter, Write};
use std::path::PathBuf;

use clap::{Args, ValueEnum};
use jiff::Timestamp;
use posthouse_client::messages::{HopName, subject};
use posthouse_client::missing::Missing;
use posthouse_client::parse::{self, grouped};
use posthouse_proto::rpc;
use posthouse_proto::v1::{MessageExportRequest, TraceEvent, TracedMessage};
use posthouse_proto::words::MessageEvent;
use posthouse_runtime::csv_cell::without_formula;
use serde_json::{Map, Value};

use super::filter::TracedFlags;
use crate::commands::shared::nodes::{complete, note_gaps};
use crate::commands::shared::paging::Progress;
use crate::console::Console;
use crate::error::{Exit, Failure};
use crate::output;

/// Exchange's fields, in its order.
const FIELDS: [&str; 30] = [
    "date-time",
    "client-ip",
    "client-hostname",
    "server-ip",
    "server-hostname",
    "source-context",
    "connector-id",
    "source",
    "event-id",
    "internal-message-id",
    "message-id",
    "network-message-id",
    "recipient-address",
    "recipient-status",
    "total-bytes",
    "recipient-count",
    "related-recipient-address",
    "reference",
    "message-subject",
    "sender-address",
    "return-path",
    "message-info",
    "directionality",
    "tenant-id",
    "original-client-ip",
    "original-server-ip",
    "custom-data",
    "transport-traffic-type",
    "log-id",
    "schema-version",
];

/// How the log is written.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
enum LogFormat {
    /// as Exchange writes it: header lines, then comma-separated values
    Csv,
    /// one JSON object per line, with the same field names
    Jsonl,
}

/// Options of `message export`.
#[derive(Debug, Args)]
#[command(before_help = "Examples:
  posthousectl message export --all --since 1d > tracking.csv
  posthousectl message export --all --since yesterday --until today --out tracking.csv
  posthousectl message export --client-ip 10.20.31.0/24 --since 1h --format jsonl

Each event between --since and --until is one line, so exports of consecutive days neither overlap nor leave a gap. The \
lines are grouped by message. Fields, events (RECEIVE, SEND, DEFER, FAIL, DSN, REDIRECT, POISONMESSAGE) and sources are \
those of Exchange's message tracking log. An event that Exchange does not have is a DEFER or RESUBMIT with source ADMIN, \
and its own name is in custom-data.")]
pub(crate) struct ExportArgs {
    #[command(flatten)]
    messages: TracedFlags,
    /// All messages; needed when there is no filter
    #[arg(long)]
    all: bool,
    /// Events since: how long ago, or a time in the cluster's time_zone such as '2026-12-21 08:00'
    #[arg(long, value_name = "TIME", default_value = "1d", value_parser = parse::past)]
    since: Timestamp,
    /// Events before [default: now]
    #[arg(long, value_name = "TIME", value_parser = parse::past)]
    until: Option<Timestamp>,
    /// Format of the log [default: csv; with -o json or jsonl: jsonl]
    #[arg(long, value_enum)]
    format: Option<LogFormat>,
    /// Write to this file instead of standard output
    #[arg(long = "out", alias = "file", value_name = "FILE")]
    file: Option<PathBuf>,
}

/// Runs `message export`.
///
/// # Errors
/// When the command fails, or a node did not answer, after what is known was written.
pub(crate) async fn run(args: ExportArgs, console: &Console) -> Result<Exit, Failure> {
    let messages = args.messages;
    if messages.is_empty() && !args.all {
        return Err(Failure::usage(
            "no filter was given",
            "without one, this would be every message of the cluster",
            "add a filter such as --sender, --recipient or --client-ip, or add --all",
        ));
    }
    let now = Timestamp::now();
    let until = args.until.unwrap_or(now);
    if until <= args.since {
        return Err(Failure::usage(
            "--until must be later than --since",
            "there is no time between them",
            "for example: --since 2d --until 1d",
        ));
    }
    let mut request = MessageExportRequest {
        letters: Some(messages.request(console).await?),
        since_ms: args.since.as_millisecond(),
        until_ms: until.as_millisecond(),
        ..MessageExportRequest::default()
    };
    let mut client = console.client().await?;
    let (mut lines, mut progress) = (0u64, Progress::new());
    // Read the first page before creating the file, because an invalid filter must not empty an older export.
    let mut page = client.read(rpc::MessageExport, &request).await?;
    let format = args.format.unwrap_or_else(|| match console.out.format.is_json() {
        true => LogFormat::Jsonl,
        false => LogFormat::Csv,
    });
    let mut sink = Sink::open(args.file.as_deref(), format)?;
    let mut missing = Missing::default();
    sink.begin(now)?;
    loop {
        for message in &page.messages {
            for event in &message.events {
                lines += 1;
                sink.line(&fields(message, event))?;
            }
        }
        missing.add(page.gaps, page.unreachable, Timestamp::now());
        request.without.clone_from(&missing.unreachable);
        if page.next.is_empty() || sink.is_closed() {
            break;
        }
        request.after = page.next;
        progress.say_that(|| format!("{} lines so far", grouped(lines)));
        page = client.read(rpc::MessageExport, &request).await?;
    }
    sink.end()?;
    note_gaps(&missing.gaps);
    if let Some(file) = &args.file {
        output::note(&format!("{} lines in {}", grouped(lines), file.display()));
    }
    complete(&request.without, "its messages are missing")
}

/// The output.
struct Sink {
    out: BufWriter<Box<dyn Write>>,
    format: LogFormat,
    /// The reader has closed the pipe (`| head`), which is no error.
    closed: bool,
    name: String,
}

impl Sink {
    fn open(file: Option<&std::path::Path>, format: LogFormat) -> Result<Self, Failure> {
        let (out, name): (Box<dyn Write>, _) = match file {
            None => (Box::new(io::stdout()), "standard output".to_owned()),
            Some(path) => {
                let made = output::file::create(path);
                (
                    Box::new(made.map_err(|error| cannot(&path.display().to_string(), &error))?),
                    path.display().to_string(),
                )
            }
        };
        Ok(Self { out: BufWriter::new(out), format, closed: false, name })
    }

    fn begin(&mut self, now: Timestamp) -> Result<(), Failure> {
        if self.format == LogFormat::Jsonl {
            return Ok(());
        }
        let head = format!(
            "#Software: Posthouse\r\n#Version: {}\r\n#Log-Type: Message Tracking Log\r\n#Date: {}\r\n#Fields: {}\r\n",
            env!("CARGO_PKG_VERSION"),
            now.strftime("%Y-%m-%dT%H:%M:%S.%3fZ"),
            FIELDS.join(",")
        );
        self.put(&head)
    }

    fn line(&mut self, values: &[String; 30]) -> Result<(), Failure> {
        let line = match self.format {
            LogFormat::Csv => csv(values),
            LogFormat::Jsonl => {
                let pairs =
                    FIELDS.iter().zip(values).map(|(name, value)| ((*name).to_owned(), Value::from(value.as_str())));
                output::escaped(&format!("{}\n", Value::Object(pairs.collect::<Map<_, _>>())))
            }
        };
        self.put(&line)
    }

    fn put(&mut self, text: &str) -> Result<(), Failure> {
        if self.closed {
            return Ok(());
        }
        let put = self.out.write_all(text.as_bytes());
        self.check(put)
    }

    fn end(&mut self) -> Result<(), Failure> {
        let put = if self.closed { Ok(()) } else { self.out.flush() };
        self.check(put)
    }

    fn check(&mut self, put: io::Result<()>) -> Result<(), Failure> {
        match put {
            Err(error) if error.kind() == io::ErrorKind::BrokenPipe => {
                self.closed = true;
                Ok(())
            }
            Err(error) => Err(cannot(&self.name, &error)),
            Ok(()) => Ok(()),
        }
    }

    fn is_closed(&self) -> bool {
        self.closed
    }
}

fn cannot(name: &str, error: &io::Error) -> Failure {
    Failure::new(
        Exit::Other,
        crate::error::code::FILE,
        format!("{name} cannot be written"),
        error.to_string(),
        "name a file in a directory that you may write to",
    )
}

/// One line of comma-separated values (RFC 4180).
fn csv(values: &[String; 30]) -> String {
    let mut line = String::new();
    for (index, value) in values.iter().enumerate() {
        if index > 0 {
            line.push(',');
        }
        // Text from outside must not start a new line.
        let value = output::printable(&value.replace(char::is_control, " "));
        let value = without_formula(&value);
        if value.contains([',', '"']) || value.starts_with('#') {
            let _ = write!(line, "\"{}\"", value.replace('"', "\"\""));
        } else {
            line.push_str(&value);
        }
    }
    line.push_str("\r\n");
    line
}

/// Exchange's event id and source for an event, and our own name where Exchange has no such event.
fn words(message: &TracedMessage, event: &TraceEvent) -> (&'static str, &'static str, &'static str) {
    match event.event() {
        MessageEvent::Accepted if message.connector == "dsn" => ("RECEIVE", "DSN", ""),
        MessageEvent::Accepted => ("RECEIVE", "SMTP", ""),
        MessageEvent::Delivered => ("SEND", "SMTP", ""),
        MessageEvent::Deferred => ("DEFER", "SMTP", ""),
        MessageEvent::Failed => ("FAIL", "SMTP", ""),
        MessageEvent::Expired => ("FAIL", "QUEUE", ""),
        MessageEvent::Dsn => ("DSN", "DSN", ""),
        MessageEvent::Deleted => ("FAIL", "ADMIN", ""),
        MessageEvent::Redirected => ("REDIRECT", "ADMIN", ""),
        MessageEvent::Quarantined => ("POISONMESSAGE", "POISONMESSAGE", ""),
        MessageEvent::Released => ("RESUBMIT", "ADMIN", "released"),
        MessageEvent::Resent => ("RESUBMIT", "ADMIN", "resent"),
        MessageEvent::Discarded => ("DROP", "ROUTING", "discarded"),
        MessageEvent::Exported => ("INFO", "ADMIN", "exported"),
        MessageEvent::Purged => ("DROP", "QUEUE", "purged"),
        MessageEvent::Lost => ("FAIL", "ADMIN", "lost"),
        MessageEvent::Held => ("DEFER", "ADMIN", "held"),
        MessageEvent::TakenOver => ("RESUBMIT", "REDUNDANCY", "taken over"),
        _ => ("DEFER", "QUEUE", "other"),
    }
}

/// The thirty values of one event.
fn fields(message: &TracedMessage, event: &TraceEvent) -> [String; 30] {
    let (event_id, source, own) = words(message, event);
    let received = event_id == "RECEIVE";
    let sent = event.next_hop.as_str();
    let HopName { host_and_port: hop, address } = HopName::parse(sent);
    let address = address.unwrap_or_default();
    let recipients = if event.recipient.is_empty() { message.recipients.join(";") } else { event.recipient.clone() };
    let count = if event.recipient.is_empty() { message.recipients.len() } else { 1 };
    let null = message.sender.is_empty() || message.sender == "<>";
    let sender = if null { "<>".to_owned() } else { message.sender.clone() };
    let mut custom = String::new();
    for (name, value) in [
        ("Event", own),
        ("Detail", if event_id == "DSN" { "" } else { event.detail.as_str() }),
        ("Front", if received { message.front.as_str() } else { "" }),
        ("User", if received { message.user.as_str() } else { "" }),
        ("NextHop", hop),
    ] {
        if !value.is_empty() {
            let _ = write!(custom, "{}S:{name}={}", if custom.is_empty() { "" } else { ";" }, value.replace(';', ","));
        }
    }
    let node = if event.node.is_empty() { &message.node } else { &event.node };
    let text = |text: &str| text.to_owned();
    let only = |yes: bool, value: &str| if yes { value.to_owned() } else { String::new() };
    [
        event.time.clone(),
        only(received, &message.client_ip),
        if received { message.helo.clone() } else { only(!hop.is_empty(), node) },
        text(address),
        if received || hop.is_empty() {
            node.clone()
        } else {
            text(hop.rsplit_once(':').map_or(hop, |(host, _)| host))
        },
        message.session_id.clone(),
        if message.connector.is_empty() { String::new() } else { format!("{}\\{}", message.node, message.connector) },
        text(source),
        text(event_id),
        message.internal_id.to_string(),
        message.message_id.clone(),
        message.id.clone(),
        recipients,
        event.reply.clone(),
        message.size.to_string(),
        count.to_string(),
        String::new(),
        only(event_id == "DSN", &event.detail),
        subject(&message.subject),
        // Exchange: the address in `Sender`, or else in `From`.
        if message.header_sender.is_empty() { sender.clone() } else { message.header_sender.clone() },
        sender,
        message.received_at.clone(),
        text("Undefined"),
        String::new(),
        message.client_ip.clone(),
        String::new(),
        custom,
        text("Email"),
        format!("{}-{}-{}", message.id, event.time, event_id),
        text(env!("CARGO_PKG_VERSION")),
    ]
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;

    fn message() -> TracedMessage {
        TracedMessage {
            id: "01ABC".into(),
            internal_id: 77,
            message_id: "<m@corp.example>".into(),
            client_ip: "10.1.2.3".into(),
            helo: "mfp-hall".into(),
            connector: "scanners".into(),
            sender: "scan@corp.example".into(),
            recipients: vec!["a@p.example".into(), "b@p.example".into()],
            node: "n1".into(),
            session_id: "9C1E".into(),
            size: 41_220,
            received_at: "2026-08-02T13:41:02.118Z".into(),
            subject: "an \"urgent\", scan\r\n#1".into(),
            front: "front-a".into(),
            ..TracedMessage::default()
        }
    }

    fn event(event: &str) -> TraceEvent {
        TraceEvent {
            time: "2026-08-02T13:41:03Z".into(),
            event: event.into(),
            node: "n1".into(),
            ..TraceEvent::default()
        }
    }

    fn at<'a>(values: &'a [String; 30], field: &str) -> &'a str {
        &values[FIELDS.iter().position(|name| *name == field).unwrap()]
    }

    #[test]
    fn an_accepted_message_is_a_receive_event() {
        let values = fields(&message(), &event("accepted"));
        for (field, value) in [
            ("date-time", "2026-08-02T13:41:03Z"),
            ("event-id", "RECEIVE"),
            ("source", "SMTP"),
            ("client-ip", "10.1.2.3"),
            ("client-hostname", "mfp-hall"),
            ("original-client-ip", "10.1.2.3"),
            ("server-hostname", "n1"),
            ("source-context", "9C1E"),
            ("connector-id", "n1\\scanners"),
            ("internal-message-id", "77"),
            ("message-id", "<m@corp.example>"),
            ("network-message-id", "01ABC"),
            ("recipient-address", "a@p.example;b@p.example"),
            ("recipient-count", "2"),
            ("total-bytes", "41220"),
            ("message-subject", "an \"urgent\", scan\r\n#1"),
            ("sender-address", "scan@corp.example"),
            ("return-path", "scan@corp.example"),
            ("message-info", "2026-08-02T13:41:02.118Z"),
            ("custom-data", "S:Front=front-a"),
        ] {
            assert_eq!(at(&values, field), value, "{field}");
        }
    }

    #[test]
    fn an_attempt_names_the_next_hop_and_its_reply() {
        let mut one = event("delivered");
        one.next_hop = "mx1.p.example:25 [192.0.2.1]".into();
        (one.recipient, one.reply) = ("a@p.example".into(), "250 2.0.0 taken".into());
        let values = fields(&message(), &one);
        for (field, value) in [
            ("event-id", "SEND"),
            ("client-hostname", "n1"),
            ("server-ip", "192.0.2.1"),
            ("server-hostname", "mx1.p.example"),
            ("recipient-address", "a@p.example"),
            ("recipient-count", "1"),
            ("recipient-status", "250 2.0.0 taken"),
            ("client-ip", ""),
        ] {
            assert_eq!(at(&values, field), value, "{field}");
        }
    }

    #[test]
    fn changes_by_administrators_have_the_source_admin() {
        for (word, id, source) in [
            ("deleted", "FAIL", "ADMIN"),
            ("held", "DEFER", "ADMIN"),
            ("released", "RESUBMIT", "ADMIN"),
            ("taken_over", "RESUBMIT", "REDUNDANCY"),
            ("redirected", "REDIRECT", "ADMIN"),
            ("expired", "FAIL", "QUEUE"),
            ("quarantined", "POISONMESSAGE", "POISONMESSAGE"),
            ("from a later version", "DEFER", "QUEUE"),
        ] {
            let values = fields(&message(), &event(word));
            assert_eq!((at(&values, "event-id"), at(&values, "source")), (id, source), "{word}");
        }
    }

    #[test]
    fn text_from_outside_stays_on_its_line() {
        let line = csv(&fields(&message(), &event("accepted")));
        assert!(line.contains("\"an \"\"urgent\"\", scan  #1\""), "{line}");
        assert_eq!((line.matches('\n').count(), line.ends_with("\r\n")), (1, true));
        let formula = TracedMessage { subject: "=1+1;\t=2\u{202e}".into(), ..message() };
        let line = csv(&fields(&formula, &event("accepted")));
        assert!(line.contains(",'=1+1; '=2\u{fffd},"), "{line}");
    }

    #[test]
    fn the_sender_is_the_one_that_people_see() {
        let seen = TracedMessage { header_sender: "secretary@corp.example".into(), ..message() };
        let values = fields(&seen, &event("accepted"));
        assert_eq!(at(&values, "sender-address"), "secretary@corp.example");
        assert_eq!(at(&values, "return-path"), "scan@corp.example");
    }
}
