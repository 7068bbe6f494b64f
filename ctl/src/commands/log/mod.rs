//! `log`: live SMTP dialogues, the nodes' logs, and how much connectors log.

mod tail;

use std::time::Duration;

use clap::{Args, Subcommand, ValueEnum};
use jiff::Timestamp;
use posthouse_client::parse;
use posthouse_policy::advice::command;
use posthouse_proto::rpc;
use posthouse_proto::v1::{Connector, LogSessionRequest, ReadSessionsRequest, SessionLine};
use posthouse_proto::words::SessionEvent;

use super::shared::messages::note_period;
use super::shared::nodes::complete;
use crate::client::Client;
use crate::console::Console;
use crate::error::{Exit, Failure, code};
use crate::mutation::WriteFlags;
use crate::output;

/// `log …`.
#[derive(Debug, Subcommand)]
pub(crate) enum LogCommand {
    /// Show the newest log lines of all nodes
    Tail(tail::TailArgs),
    /// Show the SMTP dialogues of a client or a route
    Session(SessionArgs),
    /// Set how much of a connector's sessions is logged
    Protocol(ProtocolArgs),
}

/// Options of `log session`.
#[derive(Debug, Args)]
#[command(before_help = "Examples:
  posthousectl log session --client-ip 10.20.31.7
  posthousectl log session --client-ip 10.20.31.7 --since 1h
  posthousectl log session --client-ip 10.20.31.0/24 --only-one --terse
  posthousectl log session --client-ip 10.20.31.7 -o json | jq .data
  posthousectl log session --route default --since 10m

Each line has a mark:
  +  the session begins    <  from the client or next hop
  -  the session ends      >  from the node
  *  information

Passwords are masked, and messages are not shown. With -o json each line is an object. The live view works whatever \
the connector logs; --since shows what it has logged (log protocol).")]
pub(crate) struct SessionArgs {
    /// Client address, range or network
    #[arg(long, alias = "source", value_name = "RANGE", required_unless_present = "route")]
    client_ip: Option<String>,
    /// Show the dialogues with the next hops of this route instead, by default of the last hour; needs route set --protocol-log
    #[arg(long, value_name = "NAME", conflicts_with = "client_ip")]
    route: Option<String>,
    /// Show the past instead of waiting: how long ago, or a time in the cluster's time_zone such as '2026-12-21 08:00'
    #[arg(long, value_name = "TIME", value_parser = parse::past)]
    since: Option<Timestamp>,
    /// End of that time [default: now]
    #[arg(long, value_name = "TIME", value_parser = parse::past, requires = "since")]
    until: Option<Timestamp>,
    /// Show the first session only, and exit when it ends
    #[arg(long)]
    only_one: bool,
    /// Leave out times and names
    #[arg(long)]
    terse: bool,
    /// Only sessions of this node
    #[arg(long, value_name = "NODE", default_value = "", hide_default_value = true)]
    on_node: String,
}

/// Options of `log protocol`.
#[derive(Debug, Args)]
#[command(before_help = "Examples:
  posthousectl log protocol printers verbose --for 15m
  posthousectl log protocol printers errors
  posthousectl log protocol printers off

The dialogues are written to protocol-log in the data directory of the node that has the session. To read those of all \
nodes: posthousectl log session --client-ip ADDRESS --since 1h")]
pub(crate) struct ProtocolArgs {
    /// Receive connector
    name: String,
    /// How much is logged
    level: ProtocolLevel,
    /// Only for this time, then as before
    #[arg(long = "for", value_name = "TIME", value_parser = parse::duration)]
    time: Option<Duration>,
    #[command(flatten)]
    write: WriteFlags,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
enum ProtocolLevel {
    /// nothing
    #[value(alias = "none")]
    Off,
    /// sessions in which something was refused
    Errors,
    /// all sessions
    #[value(alias = "on")]
    Verbose,
}

async fn protocol(args: ProtocolArgs, console: &Console) -> Result<Exit, Failure> {
    let ProtocolArgs { name, level, time, write } = args;
    let (word, secs) = match (level, time) {
        (ProtocolLevel::Verbose, Some(time)) => (None, time.as_secs()),
        (_, Some(_)) => {
            return Err(Failure::usage(
                "--for works with verbose only",
                "the other levels stay until they are changed",
                command!("posthousectl log protocol", name, "verbose --for 15m").to_string(),
            ));
        }
        (ProtocolLevel::Off, None) => (Some("none"), 0),
        (ProtocolLevel::Errors, None) => (Some("errors"), 0),
        (ProtocolLevel::Verbose, None) => (Some("verbose"), 0),
    };
    let connector = Connector {
        name,
        protocol_logging_level: word.map(str::to_owned),
        protocol_logging_for_secs: Some(secs),
        ..Connector::default()
    };
    let place = match level {
        ProtocolLevel::Off => "",
        ProtocolLevel::Errors | ProtocolLevel::Verbose => {
            "sessions are written to protocol-log in the data directory of each node\n"
        }
    };
    super::connector::change(connector, place, &write, console).await
}

pub(crate) async fn run(command: LogCommand, console: &Console) -> Result<Exit, Failure> {
    match command {
        LogCommand::Session(args) => session(args, console).await,
        LogCommand::Protocol(args) => protocol(args, console).await,
        LogCommand::Tail(args) => tail::run(args, console).await,
    }
}

async fn session(args: SessionArgs, console: &Console) -> Result<Exit, Failure> {
    let request = LogSessionRequest {
        source: args.client_ip.clone().unwrap_or_default(),
        node: args.on_node.clone(),
        ..Default::default()
    };
    let mut client = console.client_in_zone().await?;
    if let Some(since) = args.since.or_else(|| args.route.as_ref().and_then(|_| parse::past("1h").ok())) {
        return stored(&mut client, request, since, &args, console).await;
    }
    let mut lines = client.open(rpc::LogSession, &request).await?;
    let mut one = OnlyOne { wanted: args.only_one, session: None };
    loop {
        let line = match lines.message().await {
            Ok(Some(line)) => line,
            Ok(None) => {
                return Err(Failure::new(
                    Exit::Unreachable,
                    code::PARTIAL,
                    "the node is stopping",
                    "the dialogue came through it",
                    "repeat the command: another node answers",
                ));
            }
            Err(status) => return Err(Failure::from_status(&status)),
        };
        if one.judge(&line) == Judged::Another {
            continue;
        }
        print(&line, args.terse, console)?;
        if one.is_over(&line) || output::reader_is_gone() {
            return Ok(Exit::Done);
        }
    }
}

/// Prints the dialogues that the protocol logs of all nodes have.
async fn stored(
    client: &mut Client,
    sessions: LogSessionRequest,
    since: Timestamp,
    args: &SessionArgs,
    console: &Console,
) -> Result<Exit, Failure> {
    let (since_ms, until_ms) = (since.as_millisecond(), args.until.map(Timestamp::as_millisecond));
    let request = ReadSessionsRequest {
        sessions: Some(sessions),
        since_ms,
        until_ms,
        route: args.route.clone().unwrap_or_default(),
    };
    let reply = client.read(rpc::ReadSessions, &request).await?;
    let mut one = OnlyOne { wanted: args.only_one, session: None };
    let mut day = String::new();
    for line in reply.lines.iter().filter(|line| one.judge(line) != Judged::Another) {
        let time = output::short_time(&line.time);
        if let Some(other) = time.get(..10).filter(|this| *this != day && !args.terse && !console.out.format.is_json())
        {
            other.clone_into(&mut day);
            output::text(&format!("{day}, {}\n", posthouse_client::time_zone::name()))?;
        }
        print(line, args.terse, console)?;
    }
    if reply.lines.is_empty() {
        note_period(since, args.until);
        let start = match &args.route {
            Some(route) => command!("posthousectl route set", route, "--protocol-log"),
            None => command!("posthousectl log protocol CONNECTOR verbose --for 1d"),
        };
        output::note(&format!("nothing was logged; if the log is off, switch it on: {start}"));
    } else if reply.is_cut {
        output::note("only the newest lines are shown; for older ones, add --until");
    }
    complete(&reply.unreachable, "its sessions are not shown")
}

fn print(line: &SessionLine, terse: bool, console: &Console) -> Result<(), Failure> {
    match note(line) {
        _ if console.out.format.is_json() => output::raw(&output::escaped(&format!("{}\n", output::flattened(line))))?,
        Some(said) => output::note(&said),
        None => output::text(&text(line, terse))?,
    }
    Ok(())
}

/// Whether a line is to be shown.
#[derive(Debug, PartialEq, Eq)]
enum Judged {
    /// The line belongs to another session.
    Another,
    Shown,
    /// The line ends the only session.
    Last,
}

/// With `--only-one`, the first session.
struct OnlyOne {
    wanted: bool,
    session: Option<(String, String)>,
}

impl OnlyOne {
    fn judge(&mut self, line: &SessionLine) -> Judged {
        if !self.wanted || line.session_id.is_empty() {
            return Judged::Shown;
        }
        let key = (line.node.clone(), line.session_id.clone());
        let session = self.session.get_or_insert_with(|| key.clone());
        match (*session == key, line.event.as_str()) {
            (false, _) => Judged::Another,
            (true, "-") => Judged::Last,
            (true, _) => Judged::Shown,
        }
    }

    /// Whether `line` was the last one to show.
    fn is_over(&self, line: &SessionLine) -> bool {
        self.wanted && line.event() == SessionEvent::Ends
    }
}

/// A remark that is not part of the dialogue.
fn note(line: &SessionLine) -> Option<String> {
    if line.lost > 0 {
        return Some(format!(
            "! {} lines of {} are missing: they came faster than they could be shown",
            line.lost, line.node
        ));
    }
    match line.event() {
        SessionEvent::Unheard => Some(format!("! {} does not answer; its sessions are not shown", line.node)),
        SessionEvent::Heard => Some(format!("{} answers again", line.node)),
        _ => None,
    }
}

fn text(line: &SessionLine, terse: bool) -> String {
    let SessionLine { time, node, connector, session_id, remote, event, data, context, .. } = line;
    let words = match line.event() {
        SessionEvent::Begins => format!("{remote} {connector} at {node}, session {session_id}"),
        _ => [data.as_str(), context.as_str()]
            .into_iter()
            .filter(|word| !word.is_empty())
            .collect::<Vec<_>>()
            .join("   "),
    };
    match (terse, event.as_str()) {
        (true, "*") => String::new(),
        (true, _) => format!("{}\n", format!("{event} {words}").trim_end()),
        (false, _) => {
            let clock = output::clock(time);
            format!("{}\n", format!("{clock}  {node}  {session_id}  {remote}  {event} {words}").trim_end())
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn line(session_id: &str, event: &str, data: &str) -> SessionLine {
        SessionLine {
            time: "2026-08-02T10:11:12.123Z".into(),
            node: "n2".into(),
            connector: "printers".into(),
            session_id: session_id.into(),
            remote: "10.1.2.3:5000".into(),
            event: event.into(),
            data: data.into(),
            ..SessionLine::default()
        }
    }

    #[test]
    fn one_session_is_shown_to_its_end_and_no_other() {
        let mut one = OnlyOne { wanted: true, session: None };
        assert_eq!(one.judge(&line("", "unheard", "")), Judged::Shown);
        assert_eq!(one.judge(&line("A1", "<", "EHLO")), Judged::Shown);
        assert_eq!(one.judge(&line("B2", "+", "")), Judged::Another);
        assert_eq!(one.judge(&line("A1", "-", "")), Judged::Last);
        let mut all = OnlyOne { wanted: false, session: None };
        assert_eq!((all.judge(&line("A1", "-", "")), all.is_over(&line("A1", "-", ""))), (Judged::Shown, false));
    }

    #[test]
    fn a_line_has_its_time_and_session_unless_it_is_terse() {
        let said = line("A1", "<", "EHLO device");
        assert_eq!(text(&said, false), "10:11:12.123  n2  A1  10.1.2.3:5000  < EHLO device\n");
        assert_eq!(text(&said, true), "< EHLO device\n");
        assert_eq!(text(&line("A1", "*", "submit"), true), "");
        assert!(text(&line("A1", "+", ""), true).contains("printers at n2, session A1"));
    }

    #[test]
    fn missing_lines_are_reported() {
        let lost = SessionLine { lost: 7, node: "n2".into(), ..SessionLine::default() };
        assert!(note(&lost).is_some_and(|said| said.contains("7 lines of n2 are missing")));
        assert_eq!(note(&line("A1", "<", "x")), None);
    }
}
