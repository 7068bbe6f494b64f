//! `history`: configuration changes, what they replaced, and rolling back.

use std::collections::BTreeSet;

use clap::{Args, Subcommand};
use jiff::Timestamp;
use posthouse_client::history::{change, value};
use posthouse_client::parse;
use posthouse_policy::advice::command;
use posthouse_policy::state::{AuditEvent, AuditVerb, ObjectKind};
use posthouse_proto::rpc;
use posthouse_proto::v1::{
    AuditRecord, HistoryDiffReply, HistoryDiffRequest, ListAuditRequest, RollbackRequest, UndoRequest,
};
use posthouse_proto::words::ObjectChange;

use super::shared::noun::{Noun, suggest};
use super::{connector, route};
use crate::client::Client;
use crate::commands::shared::effects;
use crate::console::Console;
use crate::error::{Exit, Failure, code};
use crate::mutation::{Deed, WriteFlags, finish};
use crate::output::{self, Rows, ago, or_dash, short_time};

/// `history …`.
#[derive(Debug, Subcommand)]
pub(crate) enum HistoryCommand {
    /// List the newest changes: who, when, what and why
    List(ListArgs),
    /// Show what one change replaced
    Show {
        /// Its revision, or last
        #[arg(value_parser = which)]
        revision: Which,
    },
    /// Show the differences between two revisions; exits 1 if there are any
    Diff(DiffArgs),
    /// Take back one change, and keep all later ones
    Undo(UndoArgs),
    /// Restore the configuration of a revision
    Rollback(RollbackArgs),
}

/// Options of `history list`.
#[derive(Debug, Args)]
#[command(before_help = "Examples:
  posthousectl history list --who anna --since 7d
  posthousectl history list --object connector/scanners
  posthousectl history list -o json")]
pub(crate) struct ListArgs {
    /// Show at most this many
    #[arg(long, value_name = "N", default_value_t = 100, value_parser = clap::value_parser!(u32).range(1..))]
    limit: u32,
    #[arg(long, value_name = "KIND/NAME", default_value = "", hide_default_value = true, help = object_help())]
    object: String,
    /// Part of the name of who made the change
    #[arg(long, value_name = "NAME", default_value = "", hide_default_value = true)]
    who: String,
    /// Made since: how long ago, or a time in the cluster's time_zone
    #[arg(long, value_name = "TIME", value_parser = parse::past)]
    since: Option<Timestamp>,
    /// Made before
    #[arg(long, value_name = "TIME", value_parser = parse::past)]
    until: Option<Timestamp>,
    /// Also changes that nodes made by themselves, such as who has copies; -o json always has them
    #[arg(long)]
    all: bool,
}

/// The help of `--object`.
fn object_help() -> String {
    let form = |kind: &ObjectKind| match kind {
        ObjectKind::Settings | ObjectKind::AllowlistEntry => None,
        ObjectKind::Connector => Some("connector/NAME with its ranges".to_owned()),
        ObjectKind::Alias | ObjectKind::Rewrite => Some(format!("{}/PATTERN", kind.word())),
        _ => kind.has_history().then(|| format!("{}/NAME", kind.word())),
    };
    format!("Only this object: {} or settings", Vec::from_iter(ObjectKind::ALL.iter().filter_map(form)).join(", "))
}

/// Options of `history diff`.
#[derive(Debug, Args)]
#[command(before_help = "Examples:
  posthousectl history diff 41   # between revision 41 and now
  posthousectl history diff 41 57 --object connector/scanners")]
pub(crate) struct DiffArgs {
    from: u64,
    /// Second revision [default: now]
    to: Option<u64>,
    #[arg(long, value_name = "KIND/NAME", default_value = "", hide_default_value = true, help = object_help())]
    object: String,
}

/// Options of `history undo`.
#[derive(Debug, Args)]
#[command(before_help = "Examples:
  posthousectl history undo 41 --reason 'wrong printer'
  posthousectl history undo last --dry-run

It asks before the change. In a script, add --yes.")]
#[command(
    after_help = "This needs the role that the change needed, and is refused if one of its objects has changed since. \
                        Changes of credentials, certificates, tokens, nodes and fronts cannot be undone."
)]
pub(crate) struct UndoArgs {
    /// Its revision, or last
    #[arg(value_parser = which)]
    revision: Which,
    /// Override the open-relay guard; needs --reason
    #[arg(long)]
    accept_risk: bool,
    #[command(flatten)]
    write: WriteFlags,
}

/// A change.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Which {
    Revision(u64),
    /// The newest that an administrator made.
    Last,
}

fn which(text: &str) -> Result<Which, &'static str> {
    if text == "last" {
        Ok(Which::Last)
    } else {
        text.parse().map(Which::Revision).map_err(|_| "write a revision, or last")
    }
}

impl Which {
    async fn revision(self, console: &Console) -> Result<u64, Failure> {
        if let Self::Revision(revision) = self {
            return Ok(revision);
        }
        let request = ListAuditRequest { limit: 1, without_nodes: true, ..ListAuditRequest::default() };
        let reply = console.client().await?.read(rpc::ListAudit, &request).await?;
        Ok(reply.records.first().map_or(0, |record| record.revision))
    }
}

/// Options of `history rollback`.
#[derive(Debug, Args)]
#[command(before_help = "Examples:
  posthousectl history rollback 41 --object connector/scanners --reason 'ticket 7 was wrong'
  posthousectl history rollback 41 --dry-run")]
#[command(after_help = "This restores all kinds of objects that --object lists. Credentials, certificates, \
                  tokens, nodes and fronts stay as they are, because restoring them could undo a revocation.")]
pub(crate) struct RollbackArgs {
    /// Revision to restore; later changes are undone, its own is kept
    revision: u64,
    #[arg(long, value_name = "KIND/NAME", default_value = "", hide_default_value = true, help = object_help())]
    object: String,
    /// Override the open-relay guard; needs --reason
    #[arg(long)]
    accept_risk: bool,
    #[command(flatten)]
    write: WriteFlags,
}

pub(crate) async fn run(command: HistoryCommand, console: &Console) -> Result<Exit, Failure> {
    match command {
        HistoryCommand::List(args) => list(args, console).await,
        HistoryCommand::Show { revision } => {
            let revision = revision.revision(console).await?;
            let before = revision.saturating_sub(1);
            let reply = diff(console, HistoryDiffRequest { from: before, to: revision, object: String::new() }).await?;
            print(console, "history-show", &reply)?;
            Ok(Exit::Done)
        }
        HistoryCommand::Diff(DiffArgs { from, to, object }) => {
            let reply = diff(console, HistoryDiffRequest { from, to: to.unwrap_or_default(), object }).await?;
            print(console, "history-diff", &reply)?;
            Ok(if reply.objects.is_empty() { Exit::Done } else { Exit::No })
        }
        HistoryCommand::Undo(args) => undo(args, console).await,
        HistoryCommand::Rollback(args) => rollback(args, console).await,
    }
}

async fn list(args: ListArgs, console: &Console) -> Result<Exit, Failure> {
    let mut client = console.client_in_zone().await?;
    let ListArgs { limit, object, who, since, until, all } = args;
    if since.zip(until).is_some_and(|(since, until)| until <= since) {
        return Err(Failure::usage(
            "--until must be later than --since",
            "there is no time between them",
            "for example: --since 2d --until 1d",
        ));
    }
    let [since_ms, until_ms] = [since, until].map(|time| time.map(Timestamp::as_millisecond));
    let request = ListAuditRequest {
        limit,
        object,
        without_nodes: !all && !console.out.format.is_json(),
        before: 0,
        who,
        since_ms,
        until_ms,
    };
    let reply = client.read(rpc::ListAudit, &request).await?;
    console.out.list("history-list", &reply, "records", "what", || {
        let mut rows = Rows::new(&[">REVISION", "WHEN", "WHO", "*CHANGE", "REASON", "+FROM", "+TIME"]);
        for record in &reply.records {
            rows.push([
                record.revision.to_string(),
                ago(&record.time),
                or_dash(&record.who),
                change(record),
                or_dash(&record.reason),
                or_dash(&record.from),
                short_time(&record.time),
            ]);
        }
        rows
    })?;
    if reply.is_cut {
        output::note(&format!("the newest {} shown; for more, use --limit N or --until TIME", reply.records.len()));
    }
    Ok(Exit::Done)
}

async fn diff(console: &Console, request: HistoryDiffRequest) -> Result<HistoryDiffReply, Failure> {
    let mut client = console.client().await?;
    client.read(rpc::HistoryDiff, &request).await
}

fn print(console: &Console, schema: &str, reply: &HistoryDiffReply) -> Result<(), Failure> {
    if matches!(console.out.format, output::Format::Table | output::Format::Wide) {
        return Ok(output::text(&describe(reply))?);
    }
    console.out.list(schema, reply, "objects", "object", Rows::default)?;
    Ok(())
}

/// `+` created, `-` deleted, `~` changed, with the fields of a change below.
fn describe(reply: &HistoryDiffReply) -> String {
    let mut text = String::new();
    for object in &reply.objects {
        let mark = match object.change() {
            ObjectChange::Created => '+',
            ObjectChange::Deleted => '-',
            _ => '~',
        };
        text.push_str(&format!("{mark} {}\n", object.object));
        if mark == '~' {
            for field in &object.fields {
                let [before, after] =
                    [&field.before, &field.after].map(|text| value(&object.object, &field.field, text));
                text.push_str(&format!("    {}  {before} -> {after}\n", field.field.replace('_', "-")));
            }
        }
    }
    if text.is_empty() {
        text.push_str("no difference in what the history keeps; it has no past of logins, certificates and members\n");
    }
    text
}

/// The changes that take these back.
fn undone(mut reply: HistoryDiffReply) -> HistoryDiffReply {
    for object in &mut reply.objects {
        object.change = match object.change() {
            ObjectChange::Created => ObjectChange::Deleted.into(),
            ObjectChange::Deleted => ObjectChange::Created.into(),
            _ => continue,
        };
    }
    for field in reply.objects.iter_mut().flat_map(|object| &mut object.fields) {
        std::mem::swap(&mut field.before, &mut field.after);
    }
    reply
}

/// Audit records that are searched for deletions.
const RECORDS_SEARCHED: u32 = 1_000;

/// The logins and certificates that were deleted after `revision` and are still gone. `records` begin with the newest.
fn stay_deleted(records: &[AuditRecord], revision: u64) -> BTreeSet<String> {
    let (mut gone, mut new) = (BTreeSet::new(), BTreeSet::new());
    for record in records.iter().rev().filter(|record| record.revision > revision) {
        let Some(AuditEvent::Object { verb, kind, name }) = AuditEvent::parse(&record.what) else { continue };
        if !kind.has_history() {
            let object = format!("{} {name}", kind.word());
            match verb {
                // What was created after `revision` is not restored anyway.
                AuditVerb::Deleted if new.remove(&object) => continue,
                AuditVerb::Deleted => gone.insert(object),
                AuditVerb::Created if !gone.remove(&object) => new.insert(object),
                _ => gone.remove(&object),
            };
        }
    }
    gone
}

const OBJECT: Noun = Noun { name: "object", missing: "PH-HIST-002", list: "history list" };

/// The names of the connectors and routes, as `--object` takes them.
async fn objects(client: &mut Client) -> Result<Vec<String>, Failure> {
    let connectors = connector::lookup::names(client).await?.into_iter().map(|name| format!("connector/{name}"));
    let routes = route::lookup::names(client).await?.into_iter().map(|name| format!("route/{name}"));
    Ok(connectors.chain(routes).collect())
}

async fn undo(args: UndoArgs, console: &Console) -> Result<Exit, Failure> {
    let UndoArgs { revision, accept_risk, write } = args;
    let options = write.options_at_risk(accept_risk)?;
    let (revision, mut client) = (revision.revision(console).await?, console.client().await?);
    let request = UndoRequest { revision, options: Some(options) };
    let mut reply = client.write(rpc::Undo, &effects::trial(console, &request)).await?;
    let mut deed = Deed::new("history-undo", "revision", &revision.to_string(), "undone");
    deed.object = format!("change {revision}");
    deed.more = describe(&HistoryDiffReply { objects: reply.differences.clone(), ..HistoryDiffReply::default() });
    if reply.has_more_differences {
        deed.more += &format!("and more; the whole change: {}\n", command!("posthousectl history show", revision));
    }
    if !write.dry_run {
        effects::confirm(console, &reply, &format!("undoing revision {revision}"))?;
        reply = client.write(rpc::Undo, &request).await?;
    }
    finish(console, &mut client, &write, reply, deed).await
}

async fn rollback(args: RollbackArgs, console: &Console) -> Result<Exit, Failure> {
    let RollbackArgs { revision, object, accept_risk, write } = args;
    let mut client = console.client().await?;
    let request =
        RollbackRequest { to: revision, object: object.clone(), options: Some(write.options_at_risk(accept_risk)?) };
    let what = if object.is_empty() { "the configuration".to_owned() } else { object.clone() };
    if !write.dry_run {
        let tried = match client.write(rpc::Rollback, &effects::trial(console, &request)).await {
            Ok(tried) => tried,
            Err(failure) => {
                let wanted = if object.contains('/') { object } else { format!("connector/{object}") };
                return Err(suggest(OBJECT, failure, &wanted, objects(&mut client)).await);
            }
        };
        effects::confirm(console, &tried, &format!("rolling {what} back to revision {revision}"))?;
    }
    let reply = client.write(rpc::Rollback, &request).await?;
    if object.is_empty() {
        let request = ListAuditRequest { limit: RECORDS_SEARCHED, ..ListAuditRequest::default() };
        // The rollback is done: without the records only the warning is missing.
        let listed = client.read(rpc::ListAudit, &request).await;
        let records = listed.map(|listed| listed.records).unwrap_or_default();
        let gone: Vec<String> = stay_deleted(&records, revision).into_iter().collect();
        let cause = "passwords and private keys are not kept in the history";
        if !gone.is_empty() && !reply.changed {
            let fix = "posthousectl backup restore FILE --only credential/NAME, or create it again";
            let message = format!("cannot restore {}", gone.join(", "));
            return Err(Failure::new(Exit::Invalid, code::NOT_RESTORED, message, cause, fix));
        }
        gone.iter().for_each(|object| output::note(&format!("warning  {object} stays deleted: {cause}")));
    }
    let mut deed = Deed::new("history-rollback", "revision", &revision.to_string(), "restored");
    deed.object = format!("{what} of revision {revision}");
    if !reply.changed {
        let before = revision.saturating_sub(1);
        deed.instead =
            Some(format!("nothing changed since revision {revision}; to undo {revision} itself, use {before}\n"));
    } else if reply.dry_run && !console.out.format.is_json() {
        let since = HistoryDiffRequest { from: revision, to: 0, object };
        let since = client.read(rpc::HistoryDiff, &since).await?;
        deed.instead = Some(format!(
            "would restore {what} of revision {revision}\n{}Credentials, certificates and members stay as they are.\n",
            describe(&undone(since))
        ));
    }
    finish(console, &mut client, &write, reply, deed).await
}

#[cfg(test)]
mod tests {
    use super::*;
    use posthouse_proto::v1::{FieldDiff, ObjectDiff};

    #[test]
    fn a_deleted_login_is_gone_until_it_is_created_again() {
        let record =
            |(revision, what): (u64, &str)| AuditRecord { revision, what: what.into(), ..AuditRecord::default() };
        let records = [
            (11, "deleted credential new"),
            (10, "created credential new"),
            (9, "created credential a"),
            (8, "deleted certificate smtp"),
            (7, "deleted credential b"),
            (6, "deleted credential a"),
            (5, "deleted connector x"),
            (4, "deleted credential old"),
        ]
        .map(record);
        assert_eq!(Vec::from_iter(stay_deleted(&records, 4)), ["certificate smtp", "credential b"]);
        assert!(stay_deleted(&records, 8).is_empty());
    }

    #[test]
    fn differences_have_the_marks_of_a_diff() {
        let field = |field: &str, before: &str, after: &str| FieldDiff {
            field: field.into(),
            before: before.into(),
            after: after.into(),
        };
        let object = |object: &str, change: &str, fields: Vec<FieldDiff>| ObjectDiff {
            object: object.into(),
            change: change.into(),
            fields,
        };
        let reply = HistoryDiffReply {
            objects: vec![
                object("connector/scanners", "changed", vec![field("max_message_size", "25", "50")]),
                object("allowlist/scanners/10.0.0.1", "deleted", vec![field("note", "x", "")]),
                object("domain/corp.example", "created", vec![]),
            ],
            from: 1,
            to: 9,
        };
        assert_eq!(
            describe(&reply),
            "~ connector/scanners\n    max-message-size  25 -> 50\n- allowlist/scanners/10.0.0.1\n+ domain/corp.example\n"
        );
        assert!(describe(&HistoryDiffReply::default()).starts_with("no difference"));
        assert_eq!(
            describe(&undone(reply)),
            "~ connector/scanners\n    max-message-size  50 -> 25\n+ allowlist/scanners/10.0.0.1\n- domain/corp.example\n"
        );
    }
}
