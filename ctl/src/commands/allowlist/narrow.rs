//! `allowlist narrow`: replaces a wide range by the addresses that have sent through it. The cluster finds them; this
//! command shows them, and what the others lose, before it asks.

use clap::Args;
use jiff::Timestamp;
use posthouse_client::parse::{self, Expiry};
use posthouse_proto::rpc;
use posthouse_proto::v1::{NarrowAllowlistEntryReply, NarrowAllowlistEntryRequest, NarrowedAddress};
use posthouse_proto::words::NarrowResult;
use serde_json::json;

use crate::client::Client;
use crate::commands::connector::lookup::{self, CONNECTOR};
use crate::commands::shared::nodes::note_gaps;
use crate::commands::shared::noun::suggest;
use crate::commands::shared::usage::short_period;
use crate::console::Console;
use crate::error::{Exit, Failure};
use crate::mutation::{Deed, WriteFlags, finish, gains_table};
use crate::output::{self, Cell, Format, Rows, Tone, ago, or_dash, short_time};

/// Flags of `allowlist narrow`.
#[derive(Debug, Args)]
#[command(before_help = "Examples:
  posthousectl allowlist narrow legacy 10.20.0.0/16 --dry-run
  posthousectl allowlist narrow legacy 10.20.0.0/16 --since 60d --expires never

It is one change, which posthousectl history undo takes back. Nothing is changed while the range is newer than --since.")]
pub(crate) struct NarrowArgs {
    /// Name of the connector
    connector: String,
    /// Range, as `allowlist list` shows it
    range: String,
    /// Keep the addresses that have sent since this time; nodes have records of 90 days
    #[arg(long, value_name = "TIME", default_value = "35d", value_parser = parse::past)]
    since: Timestamp,
    /// Keep only addresses that have logged in, or sent to a domain that is not accepted
    #[arg(long)]
    outside_only: bool,
    /// Go on although an address looks like many devices; it is not kept
    #[arg(long)]
    drop_shared: bool,
    /// Go on although a node does not answer, or the records have gaps of more than a minute in all
    #[arg(long)]
    accept_gap: bool,
    /// When the permission of the addresses ends: 90d, 2026-12-21 or never [default: with that of the range]
    #[arg(long, value_name = "TIME", value_parser = parse::expiry)]
    expires: Option<Expiry>,
    /// Make the change although the open-relay guard refuses it; needs --reason
    #[arg(long)]
    accept_risk: bool,
    #[command(flatten)]
    write: WriteFlags,
}

pub(crate) async fn run(args: NarrowArgs, console: &Console) -> Result<Exit, Failure> {
    let now = Timestamp::now();
    let end = args.expires.map(|expires| expires.at(now));
    if let Some(at) = end.flatten().filter(|at| *at <= now) {
        let cause = "an address whose permission has ended may not relay";
        return Err(Failure::usage(
            format!("--expires {at} is not in the future"),
            cause,
            "give a later time, or never",
        ));
    }
    let request = NarrowAllowlistEntryRequest {
        connector: args.connector.clone(),
        range: args.range.clone(),
        since: args.since.to_string(),
        outside_only: args.outside_only,
        drop_shared: args.drop_shared,
        accept_gap: args.accept_gap,
        expires_at: end.map(|end| end.map(|at| at.to_string()).unwrap_or_default()),
        options: Some(args.write.options_at_risk(args.accept_risk)?),
    };
    let mut client = console.client_in_zone().await?;
    let mut trial = request.clone();
    trial.options.get_or_insert_default().dry_run = true;
    let mut reply = call(&mut client, &trial).await?;
    let warning = short_period(now.duration_since(args.since));
    if matches!(console.out.format, Format::Table | Format::Wide) {
        show(console, &reply)?;
        note_gaps(&reply.gaps);
        warning.iter().for_each(|warning| output::note(&format!("! --since covers {warning}")));
    }
    if !args.write.dry_run {
        let mut consequence = reply.consequences.join("\n");
        if let Some(tried) = reply.write.as_ref().filter(|tried| !tried.gains.is_empty()) {
            consequence +=
                &format!("\nAnonymous clients at these addresses may relay then:\n{}", gains_table(&tried.gains));
        }
        console.confirm(&format!("narrowing {} to {}", args.range, kept(&reply)), &consequence)?;
        // The cluster searches again, so it also keeps a device that has sent while the question was open.
        reply = call(&mut client, &request).await?;
    }
    let mut deed = Deed::new("allowlist-narrow", "connector", &args.connector, "narrowed");
    deed.object = format!("{} of connector \"{}\"", args.range, args.connector);
    deed.more = match reply.expires_at.as_str() {
        "" => format!("to {}\n", kept(&reply)),
        at => format!("to {}, until {} (--expires changes that)\n", kept(&reply), short_time(at)),
    };
    deed.extra.extend([
        ("range".to_owned(), json!(args.range)),
        ("since".to_owned(), json!(request.since)),
        ("gaps".to_owned(), json!(reply.gaps)),
        ("addresses".to_owned(), json!(reply.addresses)),
        ("consequences".to_owned(), json!(reply.consequences)),
        ("expires_at".to_owned(), json!(reply.expires_at)),
    ]);
    let mut written = reply.write.unwrap_or_default();
    written
        .warnings
        .extend(warning.filter(|_| console.out.format.is_json()).map(|short| format!("--since covers {short}")));
    finish(console, &mut client, &args.write, written, deed).await
}

async fn call(
    client: &mut Client,
    request: &NarrowAllowlistEntryRequest,
) -> Result<NarrowAllowlistEntryReply, Failure> {
    match client.write(rpc::NarrowAllowlistEntry, request).await {
        Ok(reply) => Ok(reply),
        Err(failure) => Err(suggest(CONNECTOR, failure, &request.connector, lookup::names(client)).await),
    }
}

fn kept(reply: &NarrowAllowlistEntryReply) -> String {
    match reply.addresses.iter().filter(|address| address.result() == NarrowResult::Kept).count() {
        1 => "1 address".to_owned(),
        count => format!("{count} addresses"),
    }
}

fn show(console: &Console, reply: &NarrowAllowlistEntryReply) -> Result<(), Failure> {
    let mut rows = Rows::new(&["ADDRESS", "NAME", "LAST SENT", "OUTSIDE", "RESULT"]);
    for NarrowedAddress { address, helo, last_sent, last_outside, result } in &reply.addresses {
        let result = match NarrowResult::of(result) {
            NarrowResult::Kept => Cell::toned(Tone::Good, "kept"),
            NarrowResult::InsideOnly => Cell::toned(Tone::Warning, "dropped: sent inside only"),
            NarrowResult::Shared => Cell::toned(Tone::Bad, "dropped: many devices"),
            NarrowResult::Moved => "has another range".into(),
            NarrowResult::Other => result.as_str().into(),
        };
        rows.push([
            address.as_str().into(),
            or_dash(helo).into(),
            ago(last_sent).into(),
            ago(last_outside).into(),
            result,
        ]);
    }
    let mut page = console.out.page();
    page.table(&rows, "");
    page.line("");
    reply.consequences.iter().for_each(|consequence| page.line(consequence));
    Ok(page.print()?)
}
