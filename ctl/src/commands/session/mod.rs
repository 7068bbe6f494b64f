//! `session`: open SMTP sessions on every node.

pub(super) mod refused;

use clap::{Args, Subcommand};
use posthouse_client::parse::{age, grouped};
use posthouse_proto::rpc;
use posthouse_proto::v1::{SessionRequest, SmtpSession, WriteOptions};
use serde_json::json;

use super::shared::nodes::complete;
use super::shared::paging::note_more;
use crate::console::Console;
use crate::error::{Exit, Failure};
use crate::output::{self, Format, Out, Rows, or_dash};
use crate::watch::WatchFlags;

/// `session …`.
#[derive(Debug, Subcommand)]
pub(crate) enum SessionCommand {
    /// List open sessions, the oldest first
    List(ListArgs),
    /// Show why clients were refused
    Refused(refused::RefusedArgs),
    /// End sessions; a complete message is still answered
    Kill(KillArgs),
}

/// Filters of sessions.
#[derive(Clone, Debug, Default, Args)]
pub(crate) struct FilterFlags {
    /// Client address, range or network
    #[arg(long, alias = "source", value_name = "RANGE", default_value = "", hide_default_value = true)]
    client_ip: String,
    /// Receive connector
    #[arg(long, value_name = "NAME", default_value = "", hide_default_value = true)]
    connector: String,
    /// Only sessions of this node
    #[arg(long, value_name = "NODE", default_value = "", hide_default_value = true)]
    on_node: String,
}

/// Options of `session list`.
#[derive(Debug, Args)]
#[command(before_help = "Examples:
  posthousectl session list
  posthousectl session list --client-ip 10.20.31.0/24 -w
  posthousectl session list --connector printers --on-node n2 -o jsonl")]
pub(crate) struct ListArgs {
    #[command(flatten)]
    filter: FilterFlags,
    #[command(flatten)]
    watch: WatchFlags,
    /// Show at most this many
    #[arg(long, value_name = "N", default_value_t = 1000, value_parser = clap::value_parser!(u32).range(1..))]
    limit: u32,
}

/// Options of `session kill`.
#[derive(Debug, Args)]
#[command(before_help = "Examples:
  posthousectl session kill 08DE2C41F0A31B77 --reason 'hangs'
  posthousectl session kill --client-ip 10.20.31.7 --dry-run
  posthousectl session kill --connector old-fax --yes

The client gets a 421 reply and can connect again. To keep it out, remove its range or disable its credential. A message \
that is not complete is discarded; accepted ones are delivered.")]
pub(crate) struct KillArgs {
    /// Session ids, as in session list
    ids: Vec<String>,
    #[command(flatten)]
    filter: FilterFlags,
    /// All sessions; needed when there is no filter
    #[arg(long)]
    all: bool,
    /// Reason, kept in the nodes' logs
    #[arg(
        long,
        value_name = "TEXT",
        env = "POSTHOUSECTL_REASON",
        hide_env = true,
        default_value = "",
        hide_default_value = true
    )]
    reason: String,
    /// Count the sessions without ending them
    #[arg(long)]
    dry_run: bool,
}

impl FilterFlags {
    fn is_empty(&self) -> bool {
        [&self.connector, &self.client_ip, &self.on_node].iter().all(|text| text.is_empty())
    }

    fn request(self) -> SessionRequest {
        SessionRequest { connector: self.connector, source: self.client_ip, node: self.on_node, ..Default::default() }
    }
}

/// Runs `session …`.
///
/// # Errors
/// When the command fails, or a node did not answer, after what is known was printed.
pub(crate) async fn run(command: SessionCommand, console: &Console) -> Result<Exit, Failure> {
    match command {
        SessionCommand::List(args) => list(args, console).await,
        SessionCommand::Refused(args) => refused::run(args, console).await,
        SessionCommand::Kill(args) => kill(args, console).await,
    }
}

async fn list(args: ListArgs, console: &Console) -> Result<Exit, Failure> {
    let ListArgs { filter, limit, watch } = args;
    let request = SessionRequest { limit, ..filter.request() };
    let mut client = console.client().await?;
    let headers = console.out.headers;
    watch
        .run(console.out.format, async |format| {
            let reply = client.read(rpc::SessionList, &request).await?;
            Out { format, headers }.list("session-list", &reply, "sessions", "id", || table(&reply.sessions))?;
            note_more(reply.sessions.len(), reply.matched, format);
            complete(&reply.unreachable, "its sessions are not listed")
        })
        .await
}

fn table(sessions: &[SmtpSession]) -> Rows {
    let mut rows = Rows::new(&[
        "ID",
        "CLIENT",
        "CONNECTOR",
        "STATE",
        ">MESSAGES",
        ">AGE",
        ">IDLE",
        "+NODE",
        "+USER",
        "+TLS",
        "+FRONT",
        "+LOCAL",
    ]);
    for session in sessions {
        rows.push([
            session.id.clone(),
            session.source.clone(),
            session.connector.clone(),
            session.state.clone(),
            grouped(session.letters),
            age(session.age_secs),
            age(session.idle_secs),
            session.node.clone(),
            or_dash(&session.user),
            or_dash(&session.tls),
            or_dash(&session.front),
            session.local.clone(),
        ]);
    }
    rows
}

async fn kill(args: KillArgs, console: &Console) -> Result<Exit, Failure> {
    let KillArgs { ids, filter, all, dry_run, reason } = args;
    if ids.is_empty() && filter.is_empty() && !all {
        return Err(Failure::usage(
            "no filter was given",
            "without one, every session of the cluster would end",
            "give session ids, --client-ip, --connector or --on-node, or add --all",
        ));
    }
    if !dry_run && ids.is_empty() {
        let which = if filter.is_empty() { "ending every session of the cluster" } else { "ending sessions" };
        console.confirm(which, "a client that does not try again loses the message that it is sending")?;
    }
    let options = Some(WriteOptions { reason, dry_run, ..WriteOptions::default() });
    let request = SessionRequest { ids: ids.clone(), all, options, ..filter.request() };
    let mut client = console.client().await?;
    let reply = client.write(rpc::SessionKill, &request).await?;
    match console.out.format {
        Format::Json | Format::Jsonl => {
            let object =
                json!({"killed": reply.killed, "ids": reply.ids, "unreachable": reply.unreachable, "dry_run": dry_run});
            console.out.json("session-kill", &object)?;
        }
        Format::Name => output::text(&reply.ids.iter().map(|id| format!("{id}\n")).collect::<String>())?,
        Format::Table | Format::Wide | Format::Csv if dry_run => {
            output::text(&format!("{} sessions would end; nothing was changed\n", grouped(reply.killed)))?;
        }
        Format::Table | Format::Wide | Format::Csv => {
            output::text(&format!("{} sessions ended\n", grouped(reply.killed)))?
        }
    }
    complete(&reply.unreachable, "its sessions may have been ended")?;
    Ok(if reply.ids.is_empty() && !ids.is_empty() { Exit::NotFound } else { Exit::Done })
}
