//! `log tail`: the newest log lines of all nodes, merged, and with `-f` each new one.

use std::fmt::Write as _;
use std::time::Duration;

use clap::{Args, ValueEnum};
use posthouse_client::parse::grouped;
use posthouse_proto::rpc;
use posthouse_proto::v1::{LogLine, ReadLogRequest};
use serde_json::{Map, Value};

use crate::commands::shared::nodes::complete;
use crate::console::Console;
use crate::error::{Exit, Failure};
use crate::output;

/// Between two requests of `--follow`.
const INTERVAL: Duration = Duration::from_millis(500);
/// Lines per request while following; a full answer is followed by the next request at once.
const FOLLOWED_MAX: u32 = 1000;

/// Options of `log tail`.
#[derive(Debug, Args)]
#[command(before_help = "Examples:
  posthousectl log tail
  posthousectl log tail -f --level warn
  posthousectl log tail --client-ip 10.20.31.7 --lines 500
  posthousectl log tail -f -o json | jq .message")]
#[command(
    after_help = "Each node keeps its newest lines, about 2 MB, until it restarts. The whole log is on its standard \
                  output, usually in the journal. log.level in the node file sets what is written. With -o json each \
                  line is an object. For SMTP dialogues: posthousectl log session."
)]
pub(crate) struct TailArgs {
    /// Show new lines until Ctrl-C
    #[arg(short, long)]
    follow: bool,
    /// Lowest level to show
    #[arg(long, value_enum, value_name = "LEVEL")]
    level: Option<Level>,
    /// Client address, range or network
    #[arg(long, aliases = ["client", "source"], value_name = "RANGE", default_value = "", hide_default_value = true)]
    client_ip: String,
    /// Receive connector
    #[arg(long, value_name = "NAME", default_value = "", hide_default_value = true)]
    connector: String,
    /// Only log lines of this node
    #[arg(long, value_name = "NODE", default_value = "", hide_default_value = true)]
    on_node: String,
    /// Show this many older lines
    #[arg(short = 'n', long, alias = "limit", value_name = "N", default_value_t = 50, value_parser = clap::value_parser!(u32).range(1..=10_000))]
    lines: u32,
}

/// Log levels, the most urgent first.
#[derive(Clone, Copy, Debug, ValueEnum)]
enum Level {
    Error,
    Warn,
    Info,
    Debug,
    Trace,
}

impl Level {
    fn as_str(self) -> &'static str {
        match self {
            Self::Error => "error",
            Self::Warn => "warn",
            Self::Info => "info",
            Self::Debug => "debug",
            Self::Trace => "trace",
        }
    }
}

/// Runs `log tail`.
///
/// # Errors
/// When the command fails, or a node did not answer, after the lines of the others were printed.
pub(crate) async fn run(args: TailArgs, console: &Console) -> Result<Exit, Failure> {
    let mut request = ReadLogRequest {
        node: args.on_node,
        connector: args.connector,
        source: args.client_ip,
        level: args.level.map(Level::as_str).unwrap_or_default().to_owned(),
        limit: args.lines,
        ..ReadLogRequest::default()
    };
    let mut client = console.client_in_zone().await?;
    let is_json = console.out.format.is_json();
    let mut away: Vec<String> = Vec::new();
    loop {
        let reply = client.read(rpc::ReadLog, &request).await?;
        for line in &reply.lines {
            if is_json {
                output::raw(&output::escaped(&format!("{}\n", object(line))))?
            } else {
                output::text(&text(line))?
            }
        }
        if !args.follow {
            return complete(&reply.unreachable, "its lines are missing");
        }
        if output::reader_is_gone() {
            return Ok(Exit::Done);
        }
        for node in reply.unreachable.iter().filter(|node| !away.contains(node)) {
            output::note(&format!("! {node} does not answer; its lines follow later"));
        }
        away = reply.unreachable;
        request.after = reply.next;
        request.limit = FOLLOWED_MAX;
        if reply.lines.len() < FOLLOWED_MAX as usize {
            tokio::time::sleep(INTERVAL).await;
        }
    }
}

fn object(line: &LogLine) -> Value {
    let mut object = Map::new();
    let mut put = |name: &str, value: &str| object.insert(name.to_owned(), Value::String(value.to_owned()));
    for field in &line.fields {
        put(&field.name, &field.value);
    }
    for (name, value) in [
        ("time", &line.time),
        ("node", &line.node),
        ("level", &line.level),
        ("message", &line.message),
        ("target", &line.target),
    ] {
        put(name, value);
    }
    if line.lost > 0 {
        object.insert("lost".to_owned(), line.lost.into());
    }
    Value::Object(object)
}

fn text(line: &LogLine) -> String {
    let LogLine { time, node, level, message, fields, lost, .. } = line;
    if *lost > 0 {
        return format!("! {} lines of {node} are missing: they were dropped before they were read\n", grouped(*lost));
    }
    // The date is in the JSON.
    let clock = output::clock(time);
    let mut out = format!("{clock}  {node}  {:<5}  {message}", level.to_uppercase());
    for field in fields.iter().filter(|field| !field.value.is_empty()) {
        let quote = if field.value.contains(' ') { "\"" } else { "" };
        let _ = write!(out, "  {}={quote}{}{quote}", field.name, field.value);
    }
    out.push('\n');
    out
}

#[cfg(test)]
mod tests {
    use posthouse_proto::v1::LogField;

    use super::*;

    fn line() -> LogLine {
        let field = |name: &str, value: &str| LogField { name: name.into(), value: value.into() };
        LogLine {
            time: "2026-08-02T10:11:12.123456Z".into(),
            node: "n2".into(),
            level: "info".into(),
            message: "message accepted".into(),
            fields: vec![field("connector", "old fax"), field("front", ""), field("size", "7")],
            ..LogLine::default()
        }
    }

    #[test]
    fn a_line_has_time_node_level_message_and_fields() {
        let expected = "10:11:12.123  n2  INFO   message accepted  connector=\"old fax\"  size=7\n";
        assert_eq!(text(&line()), expected);
        let lost = LogLine { lost: 1200, ..line() };
        assert!(text(&lost).starts_with("! 1,200 lines of n2 are missing"));
    }

    #[test]
    fn fields_do_not_replace_the_lines_own_keys() {
        let mut odd = line();
        odd.fields.push(LogField { name: "node".into(), value: "another".into() });
        let object = object(&odd);
        assert_eq!((object["node"].as_str(), object["connector"].as_str()), (Some("n2"), Some("old fax")));
        assert!(object.get("lost").is_none());
    }
}
