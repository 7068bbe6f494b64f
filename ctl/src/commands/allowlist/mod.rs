//! `allowlist`: the address ranges of receive connectors, each with its note, owner, ticket and expiry.

mod batches;
mod file;
mod narrow;
mod stale;
mod whole_list;

use std::collections::BTreeMap;
use std::time::Duration;

use clap::{Args, Subcommand};
use jiff::Timestamp;
use posthouse_client::advice;
use posthouse_client::parse::{self, Expiry};
use posthouse_client::{range_list, stopped};
use posthouse_policy::advice::{WarningKind, command};
use posthouse_proto::rpc;
use posthouse_proto::v1::{
    AddAllowlistEntriesRequest, AllowlistEntry, ChangeConfigurationRequest, ConfigurationChange,
    ConfigurationChangeResult, LintAllowlistRequest, ListAllowlistEntriesReply, ListAllowlistEntriesRequest,
    RemoveAllowlistEntriesRequest, WriteOptions, WriteReply, configuration_change,
};
use posthouse_runtime::search_words::SearchWords;
use prost::Message as _;

use self::batches::LARGE_BATCH;
use super::connector::lookup::{self, CONNECTOR};
use super::shared::nodes::complete;
use super::shared::noun::suggest;
use super::shared::ranges::pages;
use super::shared::sheet::SheetFlags;
use super::shared::usage::note_missing;
use crate::client::Client;
use crate::commands::shared::effects;
use crate::console::Console;
use crate::error::{Exit, Failure};
use crate::mutation::{Deed, WriteFlags, finish};
use crate::output::{self, Cell, Rows, Tone, addresses, ago, due, or_dash, short_time};

/// `allowlist …`.
#[derive(Debug, Subcommand)]
pub(crate) enum AllowlistCommand {
    /// List the ranges of one connector, or of all
    List {
        /// Name of the connector [default: all]
        connector: Option<String>,
        /// Words, each in the note, owner or ticket; 'floor 1' and '"goods in"' are phrases
        #[arg(long, value_name = "TEXT", default_value = "", hide_default_value = true)]
        search: String,
    },
    /// Find the ranges that contain an address
    Find {
        /// Address
        ip: String,
    },
    /// Find ranges that are too wide, expired or useless
    Lint {
        /// Name of the connector [default: all]
        connector: Option<String>,
    },
    /// Find ranges that no client has used for a long time
    Stale(stale::StaleArgs),
    /// Replace a wide range by the addresses that have used it
    Narrow(narrow::NarrowArgs),
    /// Add ranges to a connector
    #[command(visible_alias = "create")]
    Add(AddArgs),
    /// Remove ranges from a connector
    #[command(visible_alias = "delete")]
    Remove(RemoveArgs),
}

/// Flags of `allowlist add`.
#[derive(Debug, Args)]
#[command(before_help = "Examples:
  posthousectl allowlist add scanners 10.20.31.70 --note 'printer, 3rd floor'
  posthousectl allowlist add erp 10.30.4.11-10.30.4.14 --expires 90d
  posthousectl allowlist add scanners --from-file addresses.txt")]
pub(crate) struct AddArgs {
    /// Name of the connector
    connector: String,
    /// Address, first-last or CIDR
    ranges: Vec<String>,
    /// What the client is
    #[arg(long, alias = "comment", value_name = "TEXT", default_value = "", hide_default_value = true)]
    note: String,
    /// When the permission ends: 90d, 2026-12-21 or never
    #[arg(long, value_name = "TIME", value_parser = parse::expiry)]
    expires: Option<Expiry>,
    /// File with more ranges, one per line, or a spreadsheet with a column address; - reads standard input. All are added, or none
    #[arg(long, value_name = "FILE")]
    from_file: Option<String>,
    #[command(flatten)]
    sheet: SheetFlags,
    /// Who is responsible for the client
    #[arg(long, value_name = "NAME", default_value = "", hide_default_value = true)]
    owner: String,
    /// Ticket of the request
    #[arg(long, value_name = "ID", default_value = "", hide_default_value = true)]
    ticket: String,
    /// Make the change although the open-relay guard refuses it; needs --reason
    #[arg(long)]
    accept_risk: bool,
    #[command(flatten)]
    write: WriteFlags,
}

/// Flags of `allowlist remove`.
#[derive(Debug, Args)]
#[command(before_help = "Examples:
  posthousectl allowlist remove scanners 10.20.31.70")]
pub(crate) struct RemoveArgs {
    /// Name of the connector
    connector: String,
    /// Range, as `allowlist list` shows it
    #[arg(required = true)]
    ranges: Vec<String>,
    /// Make the change although the open-relay guard refuses it; needs --reason
    #[arg(long)]
    accept_risk: bool,
    #[command(flatten)]
    write: WriteFlags,
}

pub(crate) async fn run(command: AllowlistCommand, console: &Console) -> Result<Exit, Failure> {
    match command {
        AllowlistCommand::List { connector, search } => list(console, connector.unwrap_or_default(), search).await,
        AllowlistCommand::Find { ip } => find(console, ip).await,
        AllowlistCommand::Lint { connector } => lint(console, connector.unwrap_or_default()).await,
        AllowlistCommand::Stale(args) => stale::run(args, console).await,
        AllowlistCommand::Narrow(args) => narrow::run(args, console).await,
        AllowlistCommand::Add(args) => add(args, console).await,
        AllowlistCommand::Remove(args) => remove(args, console).await,
    }
}

async fn list(console: &Console, name: String, text: String) -> Result<Exit, Failure> {
    let mut client = console.client().await?;
    let words = SearchWords::parse(&text);
    let request = ListAllowlistEntriesRequest {
        connector: name.clone(),
        text,
        with_usage: true,
        ..ListAllowlistEntriesRequest::default()
    };
    match pages(&mut client, request).await {
        Ok(mut reply) => {
            // A node of 0.5.0 selects more, and scripts pass this list to `allowlist remove`.
            reply.entries.retain(|entry| words.are_in([&entry.note, &entry.owner, &entry.ticket]));
            print(console, "allowlist-list", &reply)?;
            Ok(Exit::Done)
        }
        Err(failure) => Err(suggest(CONNECTOR, failure, &name, lookup::names(&mut client)).await),
    }
}

async fn find(console: &Console, ip: String) -> Result<Exit, Failure> {
    let mut client = console.client().await?;
    let request = ListAllowlistEntriesRequest {
        containing: ip.clone(),
        with_usage: true,
        ..ListAllowlistEntriesRequest::default()
    };
    let reply = pages(&mut client, request).await?;
    print(console, "allowlist-find", &reply)?;
    if reply.entries.is_empty() {
        return Ok(Exit::No);
    }
    Ok(Exit::Done)
}

async fn lint(console: &Console, name: String) -> Result<Exit, Failure> {
    let mut client = console.client().await?;
    let request = LintAllowlistRequest { connector: name.clone(), ..Default::default() };
    let reply = match client.read(rpc::LintAllowlist, &request).await {
        Ok(reply) => reply,
        Err(failure) => return Err(suggest(CONNECTOR, failure, &name, lookup::names(&mut client)).await),
    };
    console.out.list("allowlist-lint", &reply, "findings", "range", || {
        let mut rows = Rows::new(&["CONNECTOR", "RANGE", "PROBLEM", "+WHY", "FIX"]);
        for finding in &reply.findings {
            rows.push([
                finding.connector.clone(),
                finding.range.clone(),
                finding.problem.replace('_', " "),
                finding.detail.clone(),
                finding.fix.clone(),
            ]);
        }
        rows
    })?;
    let shown = reply.findings.len() as u64;
    if reply.found > shown && !console.out.format.is_json() {
        output::note(&format!("{shown} of {} shown", parse::grouped(reply.found)));
    }
    complete(&reply.unreachable, "addresses that were seen only there are missing")?;
    Ok(if reply.found == 0 { Exit::Done } else { Exit::No })
}

fn print(console: &Console, schema: &str, reply: &ListAllowlistEntriesReply) -> Result<(), Failure> {
    console.out.list(schema, reply, "entries", "range", || {
        let mut rows = Rows::new(&[
            "CONNECTOR",
            "RANGE",
            "LAST SEEN",
            "EXPIRES",
            "NOTE",
            "+OWNER",
            "+TICKET",
            "+>ADDRESSES",
            "+>HITS",
            "+FIRST SEEN",
            "+CREATED",
            "+BY",
            "+>REVISION",
        ]);
        for entry in &reply.entries {
            let expires = entry.expires_at.as_deref().unwrap_or_default();
            rows.push([
                entry.connector.as_str().into(),
                entry.range.as_str().into(),
                ago(&entry.last_seen).into(),
                if entry.expired { Cell::toned(Tone::Warning, "expired") } else { due(expires).into() },
                or_dash(&entry.note).into(),
                or_dash(&entry.owner).into(),
                or_dash(&entry.ticket).into(),
                addresses(&entry.range, &entry.addresses).into(),
                parse::grouped(entry.count).into(),
                ago(&entry.first_seen).into(),
                ago(&entry.created_at).into(),
                or_dash(&entry.created_by).into(),
                entry.revision.to_string().into(),
            ]);
        }
        rows
    })?;
    note_missing(console, reply.usage.as_ref());
    Ok(())
}

/// Adds up the answers to the changes of one list.
fn add_up(written: &mut WriteReply, reply: WriteReply) {
    written.revision = reply.revision;
    written.dry_run = reply.dry_run;
    written.changed |= reply.changed;
    written.has_more_differences |= reply.dry_run && reply.changed;
    let mut warnings = advice::of_change(written);
    for warning in advice::of_change(&reply) {
        // The guard repeats its warning for each batch, with a larger number.
        if advice::is(&warning, WarningKind::GuardOverridden) {
            warnings.retain(|known| known.kind != warning.kind);
        }
        if !warnings.contains(&warning) {
            warnings.push(warning);
        }
    }
    advice::set(written, warnings);
    stopped::add(&mut written.stopped, reply.stopped);
}

/// Tries the changes of a long list on a copy of the cluster's state, so that the list is added whole or not at all.
/// Only a limit for all ranges together can still stop a list that needs several trials.
///
/// # Errors
/// The first refusal.
async fn try_all(
    client: &mut Client,
    console: &Console,
    trials: impl Iterator<Item = Vec<AddAllowlistEntriesRequest>>,
    names_devices: bool,
) -> Result<WriteReply, Failure> {
    let mut tried = WriteReply::default();
    for requests in trials {
        let changes = requests.into_iter().map(configuration_change::Change::AddAllowlistEntries);
        let request = ChangeConfigurationRequest {
            changes: changes.map(|change| ConfigurationChange { change: Some(change) }).collect(),
            dry_run: true,
            names_devices,
            ..Default::default()
        };
        client.set_timeout(console.global.timeout.max(TRIAL_TIME));
        let reply = client.read(rpc::ChangeConfiguration, &request).await;
        client.set_timeout(console.global.timeout);
        let reply = reply?;
        stopped::add(&mut tried.stopped, reply.stopped);
        for ConfigurationChangeResult { write, problem } in reply.results {
            if let Some(problem) = problem {
                return Err(Failure::of(problem));
            }
            add_up(&mut tried, write.unwrap_or_default());
        }
    }
    Ok(tried)
}

/// Time for one request of a trial.
const TRIAL_TIME: Duration = Duration::from_secs(60);

async fn add(args: AddArgs, console: &Console) -> Result<Exit, Failure> {
    let mut ranges = range_list::typed(&args.ranges)?;
    let file =
        args.from_file.as_ref().map(|path| file::RangeFile::read(path, &args.connector, &args.sheet)).transpose()?;
    let sheet = file.as_ref().filter(|file| file.is_spreadsheet());
    if sheet.is_some() && !ranges.is_empty() {
        return Err(Failure::usage(
            "a spreadsheet is added alone",
            "ranges were typed, too",
            "add them with a second command",
        ));
    }
    ranges.extend(file.iter().flat_map(|file| &file.ranges).cloned());
    if ranges.is_empty() {
        let fix = command!("posthousectl allowlist add", args.connector, "10.20.31.70").to_string();
        return Err(Failure::usage("no range was given", "there is nothing to add", fix));
    }
    let options = args.write.options_at_risk(args.accept_risk)?;
    let mut client = if args.expires.is_some() || sheet.is_some() {
        console.client_in_zone().await?
    } else {
        console.client().await?
    };
    let end = args.expires.map(|expires| end(expires, Timestamp::now())).transpose()?;
    let typed = AllowlistEntry {
        connector: args.connector.clone(),
        note: args.note.clone(),
        owner: args.owner.clone(),
        ticket: args.ticket.clone(),
        expires_at: end.map(|end| end.map(|at| at.to_string()).unwrap_or_default()),
        ..AllowlistEntry::default()
    };
    let entries = match sheet {
        Some(sheet) => sheet.entries(&mut client, &typed).await?,
        None => BTreeMap::new(),
    };
    let request = |batch: &[String]| AddAllowlistEntriesRequest {
        connector: args.connector.clone(),
        ranges: batch.to_vec(),
        note: args.note.clone(),
        owner: args.owner.clone(),
        ticket: args.ticket.clone(),
        expires_in_secs: end.map(|end| end.map_or(0, |at| secs_until(at, Timestamp::now()))),
        // The first batch changes the revision.
        options: Some(WriteOptions {
            if_revision: if batch.as_ptr() == ranges.as_ptr() { options.if_revision } else { None },
            ..options.clone()
        }),
        entries: batch.iter().filter_map(|range| entries.get(range)).cloned().collect(),
    };
    let mut trials =
        batches::in_trials(&ranges, |range| range.len() + entries.get(range).unwrap_or(&typed).encoded_len());
    let has_batches = trials.iter().flatten().count() > 1;
    let mut written = WriteReply::default();
    if has_batches {
        let requests = trials.iter().map(|batches| batches.iter().copied().map(request).collect());
        written = match try_all(&mut client, console, requests, args.write.dry_run).await {
            Ok(tried) => tried,
            Err(failure) => {
                return Err(suggest(CONNECTOR, failure, &args.connector, lookup::names(&mut client)).await);
            }
        };
    }
    if trials.len() > 1 {
        let sum = whole_list::guard(&mut client, &args.connector, &ranges, args.accept_risk).await?;
        let mut reply = WriteReply { stopped: None, ..written.clone() };
        advice::set(&mut reply, sum.iter().map(advice::warning_out));
        add_up(&mut written, reply);
    }
    // The trial of a long list is its dry run.
    let is_done = args.write.dry_run && has_batches;
    if is_done {
        trials.clear();
    } else {
        written = WriteReply::default();
    }
    let mut done = 0;
    for batch in trials.iter().flatten() {
        let request = request(batch);
        let reply = match client.write(rpc::AddAllowlistEntries, &request).await {
            Ok(reply) => reply,
            Err(failure) => {
                let failure = suggest(CONNECTOR, failure, &args.connector, lookup::names(&mut client)).await;
                if done > 0 {
                    output::note(&format!(
                        "{done} of {} ranges were added before this; repeat the command to add the rest",
                        ranges.len()
                    ));
                }
                return Err(failure);
            }
        };
        done += batch.len();
        add_up(&mut written, reply);
        if has_batches && console.out.format == output::Format::Table {
            output::note(&format!("{done} of {} ranges", ranges.len()));
        }
    }
    if has_batches && written.changed && !args.write.dry_run {
        output::note("the list was added in several revisions, and history undo takes back only one of them");
    }
    let mut deed = Deed::new("allowlist-add", "connector", &args.connector, "changed");
    deed.object = format!("{} of connector \"{}\"", counted(&ranges), args.connector);
    deed.done = "added";
    if ranges.len() <= LARGE_BATCH {
        deed.extra.insert("ranges".to_owned(), ranges.into());
    } else {
        deed.extra.insert("range_count".to_owned(), ranges.len().into());
    }
    if let Some(end) = end.filter(|_| sheet.is_none()) {
        let end = end.map(|at| at.to_string());
        let until = end.as_deref().map_or_else(|| "it is removed".to_owned(), short_time);
        let grants = if args.write.dry_run { "would grant" } else { "grants" };
        deed.more = format!("{grants} until {until}\n");
        deed.extra.insert("expires_at".to_owned(), end.into());
    }
    finish(console, &mut client, &args.write, written, deed).await
}

/// When a range expires; `None` is never, and so is `0s`.
fn end(expires: Expiry, now: Timestamp) -> Result<Option<Timestamp>, Failure> {
    let at = expires.at(now).filter(|_| expires != Expiry::After(Duration::ZERO));
    match at {
        Some(at) if at <= now => Err(Failure::usage(
            format!("--expires {at} is in the past"),
            "a range that has expired still matches, and permits no relay",
            "give a later time, or remove the range: posthousectl allowlist remove",
        )),
        at => Ok(at),
    }
}

/// Whole seconds, at least one, because the cluster takes 0 for never.
fn secs_until(at: Timestamp, now: Timestamp) -> u64 {
    let left = Duration::try_from(at.duration_since(now)).unwrap_or_default();
    (left.as_secs() + u64::from(left.subsec_nanos() > 0)).max(1)
}

async fn remove(args: RemoveArgs, console: &Console) -> Result<Exit, Failure> {
    let ranges = parse::words(&args.ranges);
    let request = RemoveAllowlistEntriesRequest {
        connector: args.connector.clone(),
        ranges: ranges.clone(),
        options: Some(args.write.options_at_risk(args.accept_risk)?),
    };
    let mut client = console.client().await?;
    let what = format!("removing {} from connector \"{}\"", counted(&ranges), args.connector);
    effects::ask_first(console, &mut client, rpc::RemoveAllowlistEntries, &request, &what).await?;
    let reply = client.write(rpc::RemoveAllowlistEntries, &request).await;
    match reply {
        Ok(reply) => {
            let mut deed = Deed::new("allowlist-remove", "connector", &args.connector, "removed");
            deed.object = format!("{} of connector \"{}\"", counted(&ranges), args.connector);
            deed.extra.insert("ranges".to_owned(), ranges.into());
            finish(console, &mut client, &args.write, reply, deed).await
        }
        Err(failure) => Err(suggest(CONNECTOR, failure, &args.connector, lookup::names(&mut client)).await),
    }
}

fn counted(ranges: &[String]) -> String {
    match ranges {
        [one] => one.clone(),
        many => format!("{} ranges", many.len()),
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;

    #[test]
    fn an_end_near_or_past_is_not_taken_for_never() {
        let now: Timestamp = "2026-08-02T10:00:00Z".parse().unwrap();
        let secs = |text: &str| end(parse::expiry(text).unwrap(), now).map(|end| end.map(|at| secs_until(at, now)));
        assert_eq!(secs("90d").unwrap(), Some(7_776_000));
        assert_eq!(secs("500ms").unwrap(), Some(1));
        assert_eq!(secs("2026-08-03").unwrap(), Some(14 * 3600));
        assert_eq!((secs("never").unwrap(), secs("0s").unwrap()), (None, None));
        assert_eq!(secs("2026-08-02").unwrap_err().exit_code(), 2);
        assert_eq!(secs_until(now, now), 1, "over while the ranges before it were added");
    }
}
