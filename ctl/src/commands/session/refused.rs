//! `session refused`: why clients were refused, on every node.

use std::collections::BTreeSet;

use clap::Args;
use jiff::Timestamp;
use posthouse_client::devices::attempt;
use posthouse_client::parse;
use posthouse_client::replies;
use posthouse_proto::rpc;
use posthouse_proto::v1::{ListRefusalsReply, ListRefusalsRequest, Refusal};

use crate::client::Client;
use crate::commands::shared::exceptions::print_remedies;
use crate::commands::shared::messages::note_period;
use crate::commands::shared::nodes::complete_records;
use crate::console::Console;
use crate::error::{Exit, Failure};
use crate::output::{self, Rows, ago, or_dash};

/// Different replies that are explained below the table.
const EXPLAINED_MAX: usize = 3;

/// Options of `session refused`.
#[derive(Debug, Args)]
#[command(before_help = "Examples:
  posthousectl session refused --client-ip 10.20.31.7
  posthousectl session refused --client-ip 10.20.31.0/24 --since yesterday
  posthousectl session refused --recipient orders@partner.example
  posthousectl session refused --id 08DE2C41F0A31B77

The id is at the end of the reply that the client got. Each refused connection, login, TLS handshake and command is kept
for 30 days, of one client at most 1000 in an hour.")]
pub(crate) struct RefusedArgs {
    /// Client address, range or network
    #[arg(long, alias = "client", value_name = "RANGE", default_value = "", hide_default_value = true)]
    client_ip: String,
    /// SMTP session
    #[arg(long, alias = "session-id", value_name = "ID", default_value = "", hide_default_value = true)]
    id: String,
    /// User name of a login
    #[arg(long = "credential", alias = "user", value_name = "USER", default_value = "", hide_default_value = true)]
    user: String,
    /// Sender address; @corp.example matches the whole domain, * any characters
    #[arg(long, alias = "from", value_name = "ADDRESS", default_value = "", hide_default_value = true)]
    sender: String,
    /// Recipient address; @corp.example matches the whole domain, * any characters
    #[arg(long, alias = "to", value_name = "ADDRESS", default_value = "", hide_default_value = true)]
    recipient: String,
    /// Receive connector
    #[arg(long, value_name = "NAME", default_value = "", hide_default_value = true)]
    connector: String,
    /// Words, each in an address, device name, login or connector; 'floor 3' and '"mfp hall"' are phrases
    #[arg(long, value_name = "TEXT", default_value = "", hide_default_value = true)]
    text: String,
    /// Refused since: how long ago, or a time in the cluster's time_zone such as '2026-12-21 08:00' [default: 1d; with --id: any time]
    #[arg(long, value_name = "TIME", value_parser = parse::past)]
    since: Option<Timestamp>,
    /// Refused before [default: now]
    #[arg(long, value_name = "TIME", value_parser = parse::past)]
    until: Option<Timestamp>,
    /// Show at most this many, the newest
    #[arg(long, value_name = "N", default_value_t = 100, value_parser = clap::value_parser!(u32).range(1..))]
    limit: u32,
}

/// Runs `session refused`.
///
/// # Errors
/// When the command fails, or a node did not answer, after what is known was printed.
pub(in crate::commands) async fn run(args: RefusedArgs, console: &Console) -> Result<Exit, Failure> {
    let RefusedArgs { client_ip, id, user, sender, recipient, connector, text, since, until, limit } = args;
    let since_ms = since.map(Timestamp::as_millisecond).or_else(|| (!id.is_empty()).then_some(0));
    let request = ListRefusalsRequest {
        client_ip,
        session_id: id,
        user,
        sender,
        recipient,
        connector,
        text,
        since_ms,
        until_ms: until.map(Timestamp::as_millisecond),
        limit,
        ..ListRefusalsRequest::default()
    };
    let mut client = console.client_in_zone().await?;
    let reply = find(&mut client, request).await?;
    print(&reply, console)?;
    if !console.out.format.is_json() {
        let in_need = reply.refusals.iter().filter(|refusal| !refusal.needs.is_empty());
        print_remedies(&mut client, in_need.map(|refusal| attempt(&refusal.client_ip, Some(refusal)))).await;
    }
    if reply.is_cut {
        output::note(&format!("the newest {} shown; for more, use --limit N or --until TIME", reply.refusals.len()));
    }
    if let Some(since) = since.filter(|_| reply.refusals.is_empty()) {
        note_period(since, until);
    }
    complete_records(console, &reply.gaps, &reply.unreachable)
}

pub(in crate::commands) async fn find(
    client: &mut Client,
    request: ListRefusalsRequest,
) -> Result<ListRefusalsReply, Failure> {
    client.read(rpc::ListRefusals, &request).await
}

/// The refusals, and what their replies mean.
pub(in crate::commands) fn print(reply: &ListRefusalsReply, console: &Console) -> Result<(), Failure> {
    console.out.list("session-refused", reply, "refusals", "session_id", || rows(&reply.refusals))?;
    if !console.out.format.is_json() {
        let replies: BTreeSet<&str> = reply.refusals.iter().map(|refusal| refusal.reply.as_str()).collect();
        for text in replies.into_iter().filter(|text| !text.is_empty()).take(EXPLAINED_MAX) {
            if let Some(explanation) = replies::reply(text) {
                output::note(&format!("\n{text}\n{}", explanation.text()));
            }
        }
    }
    Ok(())
}

fn rows(refusals: &[Refusal]) -> Rows {
    let mut rows = Rows::new(&[
        "TIME",
        "CLIENT",
        "!REPLY",
        "~CAUSE",
        "+CONNECTOR",
        "+FROM",
        "+TO",
        "+USER",
        "+HELO",
        "+NODE",
        "+FRONT",
        "+SESSION",
        "+TEXT",
    ]);
    for refusal in refusals {
        let left_out = match refusal.left_out {
            0 => String::new(),
            more => format!(" (and {more} more before)"),
        };
        let code: Vec<&str> = refusal
            .reply
            .split(' ')
            .take_while(|word| word.starts_with(|c: char| c.is_ascii_digit()))
            .take(2)
            .collect();
        rows.push([
            ago(&refusal.time),
            refusal.client_ip.clone(),
            if refusal.reply.is_empty() { refusal.kind.clone() } else { code.join(" ") },
            or_dash(&format!("{}{left_out}", refusal.cause)).to_owned(),
            or_dash(&refusal.connector).to_owned(),
            or_dash(&refusal.sender).to_owned(),
            or_dash(&refusal.recipient).to_owned(),
            or_dash(&refusal.user).to_owned(),
            or_dash(&refusal.helo).to_owned(),
            refusal.node.clone(),
            or_dash(&refusal.front).to_owned(),
            refusal.session_id.clone(),
            or_dash(&refusal.reply),
        ]);
    }
    rows
}
