//! `backup restore`: single objects of a backup, put back into the cluster. A connector comes with its ranges, by the
//! same plan as `apply`; the other objects are one change each.

use std::path::PathBuf;

use clap::Args;
use jiff::Timestamp;
use posthouse_client::range_list::is_netmask_alone;
use posthouse_import::configuration::cluster::Cluster;
use posthouse_import::configuration::kinds::{Id, Kind, Phase};
use posthouse_import::configuration::plan::{Difference, Effect, Options, Plan, Planned, Step};
use posthouse_import::configuration::{Object, RangeFacts, field, fields};
use posthouse_policy::backup::{BackupContents, BackupHeader, objects};
use posthouse_policy::credential::Credential;
use posthouse_policy::setting::Record;
use posthouse_policy::state::{AllowlistEntry, ClusterState, ObjectKey, SettingKey, Settings};
use posthouse_proto::v1::configuration_change::Change;
use posthouse_proto::v1::{PutConnectorRequest, RestoreObjectRequest, WriteOptions};

use super::apply::{Made, check_revision, confirm, make, refuse};
use super::cluster;
use super::read::Files;
use super::{show, trial};
use crate::console::Console;
use crate::error::{Exit, Failure, code, nearest};
use crate::mutation::{Deed, WriteFlags, finish, finish_unchanged};

/// Options of `backup restore`.
#[derive(Debug, Args)]
#[command(before_help = "Examples:
  posthousectl backup restore mail.backup --only connector/printers --dry-run
  posthousectl backup restore mail.backup --only credential/erp --only route/default --reason 'deleted by mistake'

Everything else stays as it is. To undo a change of the last weeks without a backup: posthousectl history rollback. To start \
a lost cluster again: posthouse restore --help")]
#[command(mut_arg("if_revision", |arg| arg.help("Only if nothing was changed since this revision")))]
pub(crate) struct RestoreArgs {
    /// Backup of this cluster
    file: PathBuf,
    #[arg(long, value_name = "KIND/NAME", required = true)]
    #[arg(help = format!("Object to restore: {}; repeat it for several", kinds()))]
    only: Vec<String>,
    /// File with the passphrase [default: ask]
    #[arg(long, value_name = "FILE")]
    pub(crate) passphrase_file: Option<PathBuf>,
    /// Override the open-relay guard; needs --reason
    #[arg(long)]
    accept_risk: bool,
    #[command(flatten)]
    write: WriteFlags,
}

impl RestoreArgs {
    pub(crate) fn file(&self) -> &std::path::Path {
        &self.file
    }
}

/// Restores the objects that `args` names from an opened backup.
///
/// # Errors
/// When the backup does not have one, or the cluster refuses it.
pub(crate) async fn run(
    args: RestoreArgs,
    (header, contents): (BackupHeader, BackupContents),
    console: &Console,
) -> Result<Exit, Failure> {
    let write = args.write.options_at_risk(args.accept_risk)?;
    let then = state(&contents).map_err(|cause| {
        let what = format!("{} cannot be used", args.file.display());
        Failure::new(Exit::Invalid, code::FILE, what, cause, "use the version of posthousectl that the nodes have")
    })?;
    let wanted = args.only.iter().map(|name| find(&then, name)).collect::<Result<Vec<_>, _>>()?;
    let mut client = console.client().await?;
    let cluster = cluster::read(&mut client).await?;
    check_revision(args.write.if_revision, &cluster)?;
    let mut plan = plan(&header, &then, wanted, &cluster, WriteOptions { if_revision: None, ..write })?;
    let tried = trial::run(&mut client, console, &mut plan, args.write.dry_run).await?;
    refuse(&plan, &tried)?;
    let mut deed = Deed::new("backup-restore", "backup", &args.only.join(","), "restored");
    deed.object = args.only.join(", ");
    deed.extra.extend(show::json(&plan, &tried));
    if plan.steps.is_empty() || args.write.dry_run {
        deed.instead = (!plan.steps.is_empty())
            .then(|| format!("{}{}   dry run, nothing was changed\n", show::text(&plan), show::counts(&plan)));
        let mut reply = Made::default().written;
        (reply.revision, reply.dry_run, reply.changed) = (cluster.revision, args.write.dry_run, !plan.steps.is_empty());
        (reply.warnings, reply.gains) = (tried.warnings, tried.gains);
        reply.stopped = tried.stopped;
        return finish_unchanged(console, reply, &deed);
    }
    confirm(console, "restoring this", &plan, &tried)?;
    let mut made = Made::default();
    make(&mut client, console, &plan, &mut made).await?;
    finish(console, &mut client, &args.write, made.written, deed).await
}

fn state(contents: &BackupContents) -> Result<ClusterState, String> {
    let mut state = ClusterState::default();
    for (key, value) in objects(&contents.snapshot).map_err(|error| error.to_string())? {
        state.restore_object(key, value).map_err(|error| error.to_string())?;
    }
    Ok(state)
}

/// What `--only` takes.
fn kinds() -> String {
    let form = |kind: Kind| match kind {
        Kind::Settings | Kind::ClientCa => None,
        Kind::Connector => Some("connector/NAME with its ranges".to_owned()),
        Kind::Alias | Kind::Rewrite => Some(kind.word().to_owned()),
        _ => Some(format!("{}/NAME", kind.word())),
    };
    format!("{} or settings", Vec::from_iter(Kind::all().filter_map(form)).join(", "))
}

/// The object that an option names: `connector/printers`. Aliases and rewrites are restored together, and have no key.
fn find(then: &ClusterState, wanted: &str) -> Result<(Id, Option<ObjectKey>), Failure> {
    let (word, name) = wanted.split_once('/').unwrap_or((wanted, ""));
    let is_meant = |kind: &Kind| {
        let has_names = *kind != Kind::Settings && kind.map().is_none();
        kind.word() == word && (has_names || name.is_empty())
    };
    let Some((kind, stored)) = Kind::all().find(is_meant).and_then(|kind| Some((kind, kind.row().stored?))) else {
        let cause = format!("--only takes {}", kinds());
        return Err(Failure::usage(format!("\"{wanted}\" names no object"), cause, "--only connector/NAME"));
    };
    let name = match kind {
        Kind::Alias | Kind::Rewrite => return Ok(((kind, String::new()), None)),
        Kind::Domain => name.trim_start_matches("*.").to_lowercase(),
        Kind::Credential => Credential::canonical_user(name),
        _ => name.to_owned(),
    };
    let keys = then.keys_of(stored);
    if let Some(key) = keys.iter().find(|key| key.name() == name) {
        return Ok(((kind, name), Some(key.clone())));
    }
    let names: Vec<String> = keys.iter().map(ObjectKey::name).collect();
    let near = nearest(&name, names.iter().map(|known| known.as_str()));
    let known = match names.len() {
        0 => "none".to_owned(),
        _ => names.iter().take(10).map(|known| known.as_str()).collect::<Vec<_>>().join(", "),
    };
    let failure = Failure::new(
        Exit::NotFound,
        code::FILE,
        format!("the backup has no {word} \"{name}\""),
        format!("it has {known}{}", if names.len() > 10 { " and others" } else { "" }),
        "correct the name, or use an older backup",
    );
    Err(failure.with_suggestion(near))
}

/// The changes that put the objects back.
fn plan(
    header: &BackupHeader,
    then: &ClusterState,
    wanted: Vec<(Id, Option<ObjectKey>)>,
    cluster: &Cluster,
    write: WriteOptions,
) -> Result<Plan, Failure> {
    let mut files = Files::default();
    for (id, _) in wanted.iter().filter(|(id, _)| id.0 == Kind::Connector) {
        files.objects.insert(id.clone(), connector(then, &id.1, cluster.objects.get(id)));
    }
    for (id, map) in wanted.iter().filter_map(|(id, _)| Some((id, id.0.map()?))) {
        let rules =
            then.rules_of(map).iter().filter_map(|(key, found)| Some((key.parse().ok()?, (*found.value).clone())));
        files.objects.insert(id.clone(), Object { rules: rules.collect(), ..Object::default() });
    }
    let options = Options { prune: false, write: write.clone() };
    let mut plan = files.plan(cluster, &options)?;
    for (id, key) in wanted.into_iter().filter_map(|(id, key)| Some((id, key?))) {
        let mut request = RestoreObjectRequest {
            key: key.to_bytes(),
            value: then.encode_object(&key).unwrap_or_default(),
            cluster_id: header.cluster_id.clone(),
            options: Some(write.clone()),
            ..RestoreObjectRequest::default()
        };
        // A connector needs its first ranges in the same change.
        let first = plan.steps.iter().position(|step| step.id == id && step.phase == Phase::Connector);
        if let Some(Change::PutConnector(PutConnectorRequest { connector: Some(connector), .. })) =
            first.map(|first| plan.steps.remove(first).change)
        {
            request.is_disabled = connector.enabled == Some(false);
            request.ranges = connector.remote_ip_ranges.unwrap_or_default().values;
        }
        plan.steps.push(Step { id: id.clone(), phase: id.0.row().phase, change: Change::RestoreObject(request) });
        if !plan.objects.iter().any(|object| object.id == id) {
            let is_there = cluster.objects.contains_key(&id)
                || cluster.certificates.iter().any(|found| id == (Kind::Certificate, found.name.clone()));
            let change = if is_there { Effect::Changed } else { Effect::Created };
            let differences =
                if id.0 == Kind::Settings { settings(then, cluster.objects.get(&id)) } else { Vec::new() };
            plan.objects.push(Planned { id, change, differences, place: String::new(), last_seen: None });
        }
    }
    plan.steps.sort_by_key(|step| step.phase);
    Ok(plan)
}

/// The settings that have another value in the backup.
fn settings(then: &ClusterState, found: Option<&Object>) -> Vec<Difference> {
    let now = |key: &SettingKey| {
        let value = found.and_then(|found| field(&found.fields, key.name)).map(fields::text);
        value.unwrap_or_else(|| key.default_value())
    };
    let values = Settings::fields().iter().map(|key| Difference::new(key.name, now(key), key.value(&then.settings)));
    values.filter(|one| one.before != one.after).collect()
}

/// A connector with the ranges of the backup. Its other parameters are those of the cluster, so that the plan has
/// changes of ranges only.
fn connector(then: &ClusterState, name: &str, found: Option<&Object>) -> Object {
    let is_enabled = then.connectors.get(name).is_none_or(|found| found.value.enabled);
    let fields = match found {
        Some(found) => found.fields.clone(),
        None if is_enabled => Vec::new(),
        None => vec![("enabled".to_owned(), false.into())],
    };
    let facts = |entry: &AllowlistEntry| RangeFacts {
        note: entry.note.clone(),
        owner: entry.owner.clone(),
        ticket: entry.ticket.clone(),
        expires: entry.expires_at_ms.and_then(|at| Timestamp::from_millisecond(at).ok()),
    };
    // The cluster takes no netmask for a range, and no client has such an address.
    let entries = then.ranges_of(name).filter(|entry| !is_netmask_alone(entry.range));
    let ranges = entries.map(|entry| (entry.range, facts(entry))).collect();
    Object { fields, ranges, ..Object::default() }
}
