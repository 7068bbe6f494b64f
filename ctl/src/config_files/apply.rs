//! `diff -f` and `apply -f`: what files would change in the cluster, and the change.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::time::Duration;

use clap::Args;
use posthouse_client::parse;
use posthouse_import::configuration::cluster::Cluster;
use posthouse_import::configuration::kinds::{Id, Objects, called};
use posthouse_import::configuration::plan::{Effect, Options, Plan, Planned, Step};
use posthouse_policy::advice::command;
use posthouse_proto::rpc;
use posthouse_proto::v1::configuration_change::Change;
use posthouse_proto::v1::{
    ChangeConfigurationRequest, ConfigurationChange, Problem, PutConnectorRequest, WriteOptions, WriteReply,
};

use super::cluster;
use super::trial::{self, Tried};
use super::trial_period::TrialPeriod;
use super::{read, secrets, show, size};
use crate::client::Client;
use crate::commands::shared::effects;
use crate::commands::shared::nodes::check_nodes_know;
use crate::console::Console;
use crate::error::{Exit, Failure, code};
use crate::mutation::{Deed, WriteFlags, finish, note_stopped};
use crate::output::{self, Format};

/// The files.
#[derive(Clone, Debug, Args)]
pub(crate) struct FileFlags {
    /// File, directory with all .toml files below it, or - for standard input; repeat it for several
    #[arg(short = 'f', long = "file", value_name = "PATH", required = true)]
    files: Vec<PathBuf>,
    /// Also delete objects that the files lack, of the kinds that they have
    #[arg(long)]
    prune: bool,
}

/// Options of `diff`.
#[derive(Debug, Args)]
#[command(before_help = "Examples:
  posthousectl diff -f relay.d/
  posthousectl diff -f relay.d/ --prune   # also what only the cluster has

Exits 1 if there are differences. Changes that the cluster would refuse are named with the reason.")]
pub(crate) struct DiffArgs {
    #[command(flatten)]
    files: FileFlags,
}

/// Options of `apply`.
#[derive(Debug, Args)]
#[command(before_help = "Examples:
  posthousectl apply -f relay.d/ --dry-run
  posthousectl apply -f relay.d/ --reason 'ticket 4711'
  posthousectl apply -f relay.d/ --if-revision 41 --try 5m
  posthousectl apply -f relay.d/ --prune --yes --changed-exit-code 10   # for Ansible

All changes are tried on a copy of the configuration first. If one would be refused, nothing is changed. A change that \
fails later stops the command; run it again to finish.")]
#[command(mut_arg("if_revision", |arg| arg.help("Only if nothing was changed since this revision")))]
pub(crate) struct ApplyArgs {
    #[command(flatten)]
    files: FileFlags,
    /// Roll back after this time unless you confirm the change; credentials and certificates stay
    #[arg(long = "try", value_name = "TIME", value_parser = parse::duration)]
    period: Option<Duration>,
    /// Make all changes as one revision, which one history undo takes back; for connectors, domains, routes and aliases
    #[arg(long)]
    atomic: bool,
    /// Exit code if something was changed, or would be with --dry-run
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u8).range(10..))]
    changed_exit_code: Option<u8>,
    /// Make changes although the open-relay guard refuses them; needs --reason
    #[arg(long)]
    accept_risk: bool,
    #[command(flatten)]
    write: WriteFlags,
}

/// Runs `diff`.
///
/// # Errors
/// When a file is not valid, or the cluster does not answer.
pub(crate) async fn diff(args: DiffArgs, console: &Console) -> Result<Exit, Failure> {
    let options = Options { prune: args.files.prune, write: WriteOptions::default() };
    let Compared { mut client, cluster, mut plan, warnings, wanted } = compare(&args.files, &options, console).await?;
    let mut tried = try_with_secrets(&mut client, console, &mut plan, &wanted, true).await?;
    tried.warnings.extend(warnings);
    show::find_last_use(&mut client, &mut plan).await;
    print_plan("diff", &args.files, console, &cluster, &plan, &tried)?;
    Ok(if plan.objects.is_empty() { Exit::Done } else { Exit::No })
}

struct Compared {
    client: Client,
    cluster: Cluster,
    plan: Plan,
    /// About how the files are written.
    warnings: Vec<String>,
    /// What the files have.
    wanted: Objects,
}

async fn compare(flags: &FileFlags, options: &Options, console: &Console) -> Result<Compared, Failure> {
    let files = read::read(&flags.files)?;
    let mut client = console.client().await?;
    let cluster = cluster::read(&mut client).await?;
    size::check(&files.objects, &cluster.objects)?;
    let plan = files.plan(&cluster, options)?;
    Ok(Compared { client, cluster, plan, warnings: files.warnings, wanted: files.objects })
}

/// Tries the plan. Where the cluster asks for a secret again, it gets the secret that the files name.
async fn try_with_secrets(
    client: &mut Client,
    console: &Console,
    plan: &mut Plan,
    wanted: &Objects,
    names_devices: bool,
) -> Result<Tried, Failure> {
    let tried = trial::run(client, console, plan, names_devices).await?;
    let asked = tried.refused.iter().filter(|(_, problem)| problem.code == code::SECRET_STAYS);
    let mut passwords = secrets::Passwords::default();
    let mut is_given = false;
    for (id, object) in asked.filter_map(|(id, _)| wanted.get_key_value(id)) {
        is_given |= plan.give_secret(id, object, &mut passwords)?;
    }
    if is_given { trial::run(client, console, plan, names_devices).await } else { Ok(tried) }
}

/// Prints the differences, what would be refused, and the command that makes exactly these changes.
fn print_plan(
    schema: &str,
    flags: &FileFlags,
    console: &Console,
    cluster: &Cluster,
    plan: &Plan,
    tried: &Tried,
) -> Result<(), Failure> {
    if console.out.format.is_json() {
        let mut object = show::json(plan, tried);
        object.insert("revision".to_owned(), cluster.revision.into());
        object.insert("warnings".to_owned(), tried.warnings.clone().into());
        object.insert("stopped".to_owned(), serde_json::json!(tried.stopped));
        console.out.json(schema, &object)?;
        return Ok(());
    }
    if console.out.format == Format::Name {
        let names = plan.objects.iter().map(|object| format!("{}\n", called(&object.id)));
        return Ok(output::text(&names.collect::<String>())?);
    }
    if plan.objects.is_empty() {
        output::text("no difference\n")?;
    } else {
        let command = command!("posthousectl apply")
            .option("-f", flags.files.iter().map(|file| file.display()))
            .words(if flags.prune { "--prune" } else { "" })
            .option("--if-revision", [cluster.revision]);
        let is_accepted = tried.refused.is_empty() && plan.missing.is_empty();
        let next = if is_accepted { format!(". To apply exactly this:\n  {command}") } else { String::new() };
        output::text(&format!("{}\n{}{next}\n", show::text(plan), show::counts(plan)))?;
    }
    tried.warnings.iter().for_each(|warning| output::note(&format!("warning  {warning}")));
    note_stopped(tried.stopped.as_ref());
    for (id, Problem { code, message, cause, fix, .. }) in &tried.refused {
        output::note(&format!("would be refused: {}\n  {code}  {message}\n  Why  {cause}\n  Fix  {fix}", called(id)));
    }
    if let Err(missing) = secrets::refuse(&plan.missing) {
        output::note(missing.render(console.out.format).trim_end());
    }
    show::left(plan).iter().for_each(|left| output::note(left));
    Ok(())
}

/// Runs `apply`. Returns the exit code, which the caller may have chosen.
///
/// # Errors
/// When a file is not valid, or a change is refused.
pub(crate) async fn run(args: ApplyArgs, console: &Console) -> Result<u8, Failure> {
    let write = args.write.options_at_risk(args.accept_risk)?;
    if args.period.is_some() && args.files.files.iter().any(|file| file == Path::new("-")) {
        let cause = "the confirmation is read from standard input";
        return Err(Failure::usage("--try cannot be used with -f -", cause, "write the configuration into a file"));
    }
    let changed = args.changed_exit_code.unwrap_or(Exit::Done as u8);
    let options = Options { prune: args.files.prune, write: WriteOptions { if_revision: None, ..write } };
    let Compared { mut client, cluster, mut plan, warnings, wanted } = compare(&args.files, &options, console).await?;
    check_revision(args.write.if_revision, &cluster)?;
    secrets::refuse(&plan.missing)?;
    for step in &plan.steps {
        if let Change::PutConnector(PutConnectorRequest { connector: Some(connector), .. }) = &step.change {
            check_nodes_know(console, connector).await?;
        }
    }
    let mut tried =
        try_with_secrets(&mut client, console, &mut plan, &wanted, args.write.dry_run || console.asks()).await?;
    refuse(&plan, &tried)?;
    if args.atomic {
        as_one_revision(&mut client, &plan, true).await?;
    }
    if args.write.dry_run || plan.steps.is_empty() {
        tried.warnings.extend(warnings);
        show::find_last_use(&mut client, &mut plan).await;
        print_plan("apply", &args.files, console, &cluster, &plan, &tried)?;
        return Ok(if plan.steps.is_empty() { Exit::Done as u8 } else { changed });
    }
    let period = args.period.map(|length| TrialPeriod::begin(length, &plan, cluster.revision)).transpose()?;
    confirm(console, "applying these files", &plan, &tried)?;
    let mut made = Made::default();
    if args.atomic {
        made.written = as_one_revision(&mut client, &plan, false).await?;
        made.written.warnings = trial::news(&made.written);
        made.revisions.push(made.written.revision);
        let width = show::name_width(&plan);
        plan.objects.iter().try_for_each(|object| print_made(console, object, width))?;
    } else if let Err(failure) = make(&mut client, console, &plan, &mut made).await {
        if let Some(period) = period {
            period.roll_back(console, &made.revisions).await?;
            output::note("What was done before was rolled back.");
        }
        return Err(failure);
    }
    made.written.warnings.retain(|warning| !tried.outdated_warnings.contains(warning));
    made.written.warnings.extend(warnings);
    let finished = finish(console, &mut client, &args.write, made.written, deed(&plan, &tried)).await;
    if let Some(period) = period {
        period.end(console, &made.revisions).await?;
    }
    finished.map(|_| changed)
}

/// Refuses to change a cluster that was changed since the caller looked at it, or another one.
pub(super) fn check_revision(wanted: Option<u64>, cluster: &Cluster) -> Result<(), Failure> {
    let Some(wanted) = wanted else { return Ok(()) };
    let refused = |what: String, cause: String| {
        let fix = "look again at the differences: posthousectl diff -f";
        Err(Failure::new(Exit::Conflict, "PH-REV-001", what, format!("{cause}; nothing was changed"), fix))
    };
    if wanted < cluster.revision {
        let what = format!("the configuration has changed since revision {wanted}");
        return refused(what, format!("the last change is revision {}", cluster.revision));
    }
    if wanted > cluster.applied {
        let what = format!("the cluster has no revision {wanted}");
        return refused(what, format!("it is at revision {}, so {wanted} is of another cluster", cluster.applied));
    }
    Ok(())
}

/// The refusals of the trial as one error.
pub(super) fn refuse(plan: &Plan, tried: &Tried) -> Result<(), Failure> {
    let [(id, first), others @ ..] = tried.refused.as_slice() else { return Ok(()) };
    let place = plan.objects.iter().find(|object| object.id == *id).map(|object| object.place.as_str());
    let mut problem = first.clone();
    let place = place.filter(|place| !place.is_empty()).map(|place| format!("{place}: ")).unwrap_or_default();
    problem.message = format!("{place}{}: {}", called(id), first.message);
    for (id, other) in others {
        problem.cause.push_str(&format!("\nalso refused: {}: {}: {}", called(id), other.message, other.cause));
    }
    problem.cause.push_str("\nnothing was changed");
    Err(Failure::of(problem))
}

/// Asks before deletions, before more addresses may relay, and before devices stop.
pub(super) fn confirm(console: &Console, what: &str, plan: &Plan, tried: &Tried) -> Result<(), Failure> {
    let deleted =
        plan.objects.iter().filter(|object| object.change == Effect::Deleted).map(|object| called(&object.id));
    let mut deleted: Vec<String> = deleted.collect();
    for object in plan.objects.iter().filter(|object| object.id.0.map().is_some()) {
        let count = object.differences.iter().filter(|rule| rule.after.is_empty()).count();
        deleted.extend((count > 0).then(|| format!("{count} of [{}]", called(&object.id))));
    }
    let mut consequences = Vec::new();
    if !deleted.is_empty() {
        consequences.push(format!("this deletes {}", deleted.join(", ")));
    }
    consequences.extend(effects::in_words(&tried.gains, tried.stopped.as_ref()));
    if consequences.is_empty() { Ok(()) } else { console.confirm(what, &consequences.join("\n")) }
}

/// The changes that were made.
#[derive(Default)]
pub(super) struct Made {
    /// All answers as one.
    pub(super) written: WriteReply,
    revisions: Vec<u64>,
}

/// Makes the changes one after another.
pub(super) async fn make(client: &mut Client, console: &Console, plan: &Plan, made: &mut Made) -> Result<(), Failure> {
    let mut steps_left: BTreeMap<&Id, usize> = BTreeMap::new();
    plan.steps.iter().for_each(|step| *steps_left.entry(&step.id).or_default() += 1);
    let width = show::name_width(plan);
    let objects: BTreeMap<&Id, &Planned> = plan.objects.iter().map(|object| (&object.id, object)).collect();
    let steps: Vec<(usize, &Step)> = plan.steps.iter().enumerate().collect();
    for together in steps.chunk_by(|_, (index, _)| plan.joined.contains(index)) {
        let changes = together.iter().map(|(_, step)| ConfigurationChange { change: Some(step.change.clone()) });
        let request =
            ChangeConfigurationRequest { changes: changes.collect(), share_revisions: true, ..Default::default() };
        let reply = client.write(rpc::ChangeConfiguration, &request).await;
        let reply = reply.map_err(|failure| stopped(failure, plan, together.first().map_or(0, |(index, _)| *index)))?;
        for written in reply.results.into_iter().filter_map(|result| result.write) {
            made.revisions.push(written.revision);
            made.written.revision = written.revision;
            made.written.changed |= written.changed;
            made.written.warnings.extend(trial::news(&written));
            made.written.gains.extend(written.gains);
        }
        for (_, Step { id, .. }) in together {
            let left = steps_left.entry(id).or_default();
            *left = left.saturating_sub(1);
            if *left == 0
                && let Some(object) = objects.get(id)
            {
                print_made(console, object, width)?;
            }
        }
    }
    Ok(())
}

fn print_made(console: &Console, object: &Planned, width: usize) -> Result<(), Failure> {
    if matches!(console.out.format, Format::Table | Format::Wide) {
        output::text(&show::made(object, width))?;
    }
    Ok(())
}

/// Makes or tries all changes as one.
async fn as_one_revision(client: &mut Client, plan: &Plan, dry_run: bool) -> Result<WriteReply, Failure> {
    let changes = plan.steps.iter().map(|step| ConfigurationChange { change: Some(step.change.clone()) }).collect();
    let request = ChangeConfigurationRequest { changes, dry_run, atomic: true, ..Default::default() };
    let reply = client.write(rpc::ChangeConfiguration, &request).await?;
    Ok(reply.write.unwrap_or_default())
}

/// The error of a change, with what was done before it and what was not.
fn stopped(failure: Failure, plan: &Plan, at: usize) -> Failure {
    let (before, rest) = plan.steps.split_at(at);
    let names = |steps: &[Step]| {
        let mut names: Vec<String> = Vec::new();
        for name in steps.iter().map(|step| called(&step.id)) {
            if !names.contains(&name) {
                names.push(name);
            }
        }
        if names.is_empty() { "nothing".to_owned() } else { names.join(", ") }
    };
    let what = rest.first().map(|step| called(&step.id)).unwrap_or_default();
    failure.in_part(&what, &format!("done: {}\nnot done: {}", names(before), names(rest)))
}

fn deed(plan: &Plan, tried: &Tried) -> Deed {
    let mut deed = Deed::new("apply", "configuration", "", "applied");
    deed.object = "configuration".to_owned();
    deed.extra = show::json(plan, tried);
    deed.extra.remove("refused");
    deed.more = show::left(plan).map(|left| format!("{left}\n")).unwrap_or_default();
    deed
}
