//! `explain`: which connector a client gets and what it may send, without sending anything; and what an error code
//! means.

mod words;

use std::net::IpAddr;

use clap::{Args, Subcommand};
use posthouse_client::advice::{command_of, new_sender};
use posthouse_client::parse;
use posthouse_policy::connector::{CandidateResult, StepKind};
use posthouse_proto::problem::{self, ProblemCode};
use posthouse_proto::rpc;
use posthouse_proto::v1::{ExplainIpReply, ExplainIpRequest};
use posthouse_proto::words::Decision;
use serde_json::json;

use crate::console::Console;
use crate::error::{Exit, Failure, code, nearest};
use crate::output::{Cell, Format, Page, Rows, Tone, addresses, is_any, or_dash};

/// `explain …`.
#[derive(Debug, Subcommand)]
#[command(before_help = "Examples:
  posthousectl explain ip 10.20.31.7 --sender scan@corp.example --recipient a@partner.example
  posthousectl explain PH-ALLOW-007
  posthousectl explain '550 5.7.54'
  posthousectl explain connector.message-rate-limit")]
pub(crate) enum ExplainCommand {
    /// Show which connector a client gets and what it may send
    Ip(IpArgs),
    /// Explain an error code, an SMTP reply or a setting
    #[command(external_subcommand)]
    Code(Vec<String>),
}

/// Flags of `explain ip`.
#[derive(Debug, Args)]
#[command(before_help = "Examples:
  posthousectl explain ip 10.20.31.7 --recipient a@partner.example
  posthousectl explain ip 10.20.31.7 --sender scan@corp.example --recipient a@partner.example --size 30MB
  posthousectl explain ip 10.30.4.11 --port 587 --tls --credential erp --recipient b@partner.example")]
#[command(after_help = "Nothing is sent. Exits 0 when the message would be accepted, 1 when it would be refused.")]
pub(crate) struct IpArgs {
    /// The client's address
    ip: IpAddr,
    /// A recipient; repeat it for more
    #[arg(long = "recipient", aliases = ["to", "rcpt-to"], value_name = "ADDRESS", value_delimiter = ',')]
    to: Vec<String>,
    /// The sender; '<>' for none
    #[arg(long = "sender", aliases = ["from", "mail-from"], value_name = "ADDRESS", default_value = "", hide_default_value = true)]
    from: String,
    /// Size of the message, such as 30MB
    #[arg(long, value_name = "SIZE", value_parser = parse::size)]
    size: Option<u64>,
    /// The port that the client connects to
    #[arg(long, value_name = "PORT", default_value_t = 25, value_parser = clap::value_parser!(u16).range(1..))]
    port: u16,
    /// As if the client had logged in with this credential
    #[arg(long = "credential", aliases = ["auth", "user"], value_name = "USER", default_value = "", hide_default_value = true)]
    auth: String,
    /// As if the client used TLS
    #[arg(long)]
    tls: bool,
    /// As if the client had only old TLS: TLS 1.0 or 1.1, CBC ciphers or RSA key exchange
    #[arg(long)]
    old_tls: bool,
    /// As if the client insisted on a login by NTLM or CRAM-MD5, or with an unknown password
    #[arg(long, conflicts_with = "auth")]
    unchecked_login: bool,
    /// The address that the client connects to [default: any]
    #[arg(long, value_name = "IP")]
    local_address: Option<IpAddr>,
    /// The name that the client gives in EHLO
    #[arg(long, value_name = "NAME", default_value = "", hide_default_value = true)]
    helo: String,
    /// As if this connector had the address as a range
    #[arg(long, value_name = "NAME", default_value = "", hide_default_value = true)]
    in_connector: String,
}

pub(crate) async fn run(command: ExplainCommand, tree: &clap::Command, console: &Console) -> Result<Exit, Failure> {
    match command {
        ExplainCommand::Ip(args) => ip(args, console).await,
        ExplainCommand::Code(words) => {
            let wanted = words.join(" ");
            match words::find(&wanted, tree) {
                Some(explanation) => words::print(&explanation, console),
                None => explain_code(&wanted, console),
            }
        }
    }
}

async fn ip(args: IpArgs, console: &Console) -> Result<Exit, Failure> {
    let request = ExplainIpRequest {
        ip: args.ip.to_string(),
        port: u32::from(args.port),
        local_address: args.local_address.map(|address| address.to_string()).unwrap_or_default(),
        helo: args.helo,
        user: args.auth,
        sender: args.from,
        recipients: args.to,
        tls: args.tls,
        size: args.size,
        this_node_only: false,
        in_connector: args.in_connector,
        old_tls: args.old_tls,
        unchecked_login: args.unchecked_login,
    };
    let mut client = console.client().await?;
    let reply = client.read(rpc::ExplainIp, &request).await?;
    if console.out.format.is_json() {
        console.out.json("explain-ip", &reply)?;
    } else {
        let mut page = console.out.page();
        describe(&mut page, &request, &reply, console.out.format == Format::Wide);
        page.print()?;
    }
    Ok(if reply.verdict() == Decision::Accept { Exit::Done } else { Exit::No })
}

/// The answer to `request`: the verdict first, then why and what would change it. `-o wide` adds each step.
pub(super) fn describe(page: &mut Page, request: &ExplainIpRequest, reply: &ExplainIpReply, is_wide: bool) {
    let is_accepted = reply.verdict() == Decision::Accept;
    match is_accepted {
        true => page.paint(Tone::Good, "ACCEPTED"),
        false => page.paint(Tone::Bad, "REFUSED"),
    }
    page.line(&format!("  {}\n", reply.reply));
    let local = if request.local_address.is_empty() { String::new() } else { format!(" of {}", request.local_address) };
    let range = if is_any(&reply.range) { "any" } else { &reply.range };
    let decides = match reply.connector.as_str() {
        "" => "gets no connector".to_owned(),
        connector => format!("gets connector {connector} (range: {range})"),
    };
    page.line(&format!("{} on port {}{local} {decides}.", request.ip, request.port));
    if let Some(sender) = new_sender(reply).filter(|_| !is_wide) {
        page.line(&format!("The sender becomes {sender}"));
    }
    for step in
        reply.steps.iter().filter(|step| !is_wide && matches!(StepKind::parse(&step.step), Some(StepKind::Alias(_))))
    {
        page.line(&format!("{}, by {}", step.detail, step.step));
    }
    if is_accepted && !reply.route.is_empty() {
        page.line(&format!("Next hop: {} (route {})", reply.destination, reply.route));
    } else if is_accepted && !reply.next_hop.is_empty() {
        page.line(&format!("Next hop: {}", reply.next_hop));
    }
    if is_accepted && request.recipients.is_empty() {
        page.line("Relaying was not checked; add --recipient ADDRESS.");
    } else if !is_accepted && !reply.why.is_empty() {
        page.line(&format!("Why  {}", reply.why));
    }
    for (index, (fix, remedy)) in reply.fixes.iter().zip(&reply.remedies).enumerate() {
        let label = if index == 0 { "Fix  " } else { "     " };
        let command = command_of(remedy);
        match &command {
            Some(command) if !remedy.condition.is_empty() => {
                page.line(&format!("{label}{}:\n       {command}", remedy.condition))
            }
            _ => page.line(&format!("{label}{fix}")),
        }
        command.and_then(|command| command.gap()).iter().for_each(|gap| page.line(&format!("     {gap}")));
    }
    for note in &reply.notes {
        page.warning(note);
    }
    if is_wide || reply.candidates.len() > 1 {
        page.line("");
        page.table(&candidates(reply), "");
    }
    if is_wide {
        page.line("");
        page.table(&steps(reply), "");
        page.line(&format!("\nRights: {}", or_dash(&reply.rights.join(", "))));
    }
}

/// The ranges with this address.
fn candidates(reply: &ExplainIpReply) -> Rows {
    let mut rows = Rows::new(&["CONNECTOR", "RANGE", ">ADDRESSES", "RESULT"]);
    for found in &reply.candidates {
        let range = if is_any(&found.range) { "any" } else { &found.range };
        let addresses = if is_any(&found.range) { "-".to_owned() } else { addresses(&found.range, &found.addresses) };
        let result = match CandidateResult::parse(&found.result) {
            Some(CandidateResult::Wins) => Cell::toned(Tone::Good, "used: the narrowest range"),
            Some(CandidateResult::Wider) => "wider".into(),
            Some(CandidateResult::Shadowed) => "shadowed by specific binding".into(),
            Some(CandidateResult::Disabled) | None => found.result.as_str().into(),
        };
        rows.push([found.connector.as_str().into(), range.into(), addresses.into(), result]);
    }
    rows
}

fn steps(reply: &ExplainIpReply) -> Rows {
    let mut rows = Rows::new(&["STEP", "DECISION", "DETAIL"]);
    for step in &reply.steps {
        rows.push([&step.step, &step.decision, &step.detail].map(String::as_str));
    }
    rows
}

fn explain_code(wanted: &str, console: &Console) -> Result<Exit, Failure> {
    let Some(ProblemCode { code, what, why, fix, .. }) = problem::find(wanted) else {
        let codes = problem::ALL.iter().map(|known| known.code);
        return Err(Failure::new(
            Exit::NotFound,
            code::UNKNOWN_CODE,
            format!("\"{wanted}\" is unknown"),
            "there are explanations for error codes (PH-ALLOW-007), SMTP replies ('550 5.7.54') and settings of connectors (connector.banner)",
            "for an address: posthousectl explain ip ADDRESS",
        )
        .with_suggestion(nearest(&wanted.to_ascii_uppercase(), codes)));
    };
    if console.out.format.is_json() {
        console.out.json("explain-code", &json!({"code": code, "what": what, "why": why, "fix": fix}))?;
    } else {
        let mut page = console.out.page();
        page.line(&format!("{code}  {what}\nWhy    {why}\nFix    {fix}"));
        page.print()?;
    }
    Ok(Exit::Done)
}
