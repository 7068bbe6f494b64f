//! One file per command group: its options, its requests and its output. Large commands have files of their own, such
//! as `queue_export` beside `queue`: the group calls them, and they use the group's shared options and texts.

pub(crate) mod allowlist;
pub(crate) mod backup;
pub(crate) mod cluster;
pub(crate) mod completion;
pub(crate) mod connector;
pub(crate) mod context;
pub(crate) mod credential;
pub(crate) mod dkim;
pub(crate) mod domain;
pub(crate) mod explain;
pub(crate) mod front;
pub(crate) mod history;
pub(crate) mod log;
pub(crate) mod message;
pub(crate) mod node;
pub(crate) mod queue;
pub(crate) mod route;
pub(crate) mod session;
pub(crate) mod settings;
pub(crate) mod status;
pub(crate) mod tls;
mod usage;
pub(crate) mod user;

use std::collections::HashMap;

use serde_json::json;

use crate::cli::Command;
use crate::console::Console;
use crate::error::{Exit, Failure, code, nearest};
use crate::output::{self, Format};
use crate::parse::grouped;

/// Runs one command. Returns the exit code.
///
/// # Errors
/// The error to print.
pub(crate) async fn run(command: Command, console: Console) -> Result<u8, Failure> {
    let exit = match command {
        // Its caller may choose the exit code.
        Command::Apply(args) => return crate::config_files::apply::run(args, &console).await,
        Command::Diff(args) => crate::config_files::apply::diff(args, &console).await,
        Command::Export(args) => crate::config_files::export::run(args, &console).await,
        Command::Status(args) => status::run(args, &console).await,
        Command::Explain(command) => explain::run(command, &console).await,
        Command::Cluster(command) => cluster::run(command, &console).await,
        Command::Node(command) => node::run(command, &console).await,
        Command::Front(command) => front::run(command, &console).await,
        Command::Connector(command) => connector::run(*command, &console).await,
        Command::Allowlist(command) => allowlist::run(command, &console).await,
        Command::Credential(command) => credential::run(command, &console).await,
        Command::Domain(command) => domain::run(command, &console).await,
        Command::Route(command) => route::run(*command, &console).await,
        Command::Dkim(command) => dkim::run(command, &console).await,
        Command::Settings(command) => settings::run(command, &console).await,
        Command::Queue(command) => queue::run(command, &console).await,
        Command::Session(command) => session::run(command, &console).await,
        Command::Log(command) => log::run(command, &console).await,
        Command::Message(command) => message::run(command, &console).await,
        Command::Tls(command) => tls::run(command, &console).await,
        Command::History(command) => history::run(command, &console).await,
        Command::Import(command) => crate::import::run(command, &console),
        Command::Backup(command) => backup::run(command, &console).await,
        Command::User(command) => user::run(command, &console).await,
        Command::ApiToken(command) => user::run_token(command, &console).await,
        Command::Context(command) => context::run(command, &console),
        Command::Completion(args) => completion::run(&args),
        Command::Version => version(&console),
    };
    exit.map(|exit| exit as u8)
}

fn version(console: &Console) -> Result<Exit, Failure> {
    if console.out.format.is_json() {
        let (version, commit) = (env!("CARGO_PKG_VERSION"), option_env!("POSTHOUSE_COMMIT"));
        console.out.json("version", &json!({"version": version, "commit": commit}))?;
    } else {
        output::text(concat!("posthousectl ", env!("POSTHOUSE_VERSION"), "\n"))?;
    }
    Ok(Exit::Done)
}

/// The name of a kind of object, and its "not found" error.
#[derive(Clone, Copy)]
pub(crate) struct Noun {
    /// `connector`.
    pub(crate) name: &'static str,
    /// The error code of an object that does not exist.
    pub(crate) missing: &'static str,
    /// The command that lists them.
    pub(crate) list: &'static str,
}

impl Noun {
    /// The object with this name, or "not found" with the nearest name.
    pub(crate) fn find<T>(self, items: Vec<T>, wanted: &str, name_of: impl Fn(&T) -> &str) -> Result<T, Failure> {
        match items.iter().position(|item| name_of(item) == wanted) {
            Some(index) => items.into_iter().nth(index).ok_or_else(|| self.not_found(wanted, None)),
            None => Err(self.not_found(wanted, nearest(wanted, items.iter().map(name_of)))),
        }
    }

    fn not_found(self, wanted: &str, near: Option<&str>) -> Failure {
        let Self { name, missing, list } = self;
        let message = format!("{name} \"{wanted}\" not found");
        let cause = format!("the cluster has no {name} with this name");
        Failure::new(Exit::NotFound, missing, message, cause, format!("posthousectl {list}")).with_suggestion(near)
    }
}

/// Adds the nearest of `names` to a "not found" error of this `noun`; other errors stay as they are.
pub(crate) async fn suggest<N: AsRef<str>>(
    noun: Noun,
    failure: Failure,
    wanted: &str,
    names: impl Future<Output = Result<Vec<N>, Failure>>,
) -> Failure {
    if failure.code() != noun.missing {
        return failure;
    }
    match names.await {
        Ok(names) => failure.with_suggestion(nearest(wanted, names.iter().map(AsRef::as_ref))),
        Err(_) => failure,
    }
}

/// The cluster returns at most this many rows, whatever `--limit` is.
pub(crate) const ROWS_MAX: u32 = 10_000;

/// Prints how many of the matching objects are `shown`, and how to see the others. In JSON this is a field.
pub(crate) fn note_more(shown: usize, matched: u64, format: Format) {
    if matched <= shown as u64 || format == Format::Json {
        return;
    }
    let how = if matched <= u64::from(ROWS_MAX) {
        format!("--limit {matched} shows all")
    } else if shown < ROWS_MAX as usize {
        format!("--limit {ROWS_MAX} shows the most possible; for the others, add a filter")
    } else {
        "for the others, add a filter".to_owned()
    };
    output::note(&format!("{shown} of {} shown; {how}", grouped(matched)));
}

/// Refuses `--node` for a change of messages unless the messages of one node or single ones are selected
/// (`is_selected`). `--node` selects the node that answers, and the messages of all nodes would be changed.
///
/// # Errors
/// When the messages are not selected.
pub(crate) fn of_which_node(console: &Console, is_selected: bool) -> Result<(), Failure> {
    match &console.global.node {
        Some(node) if !is_selected => Err(Failure::usage(
            format!("--node {node} does not select messages"),
            "it selects the node that answers; the messages of every node would be changed",
            format!(
                "for the messages of this node: --on-node {node}; for all nodes, leave out --node (POSTHOUSECTL_NODE)"
            ),
        )),
        _ => Ok(()),
    }
}

/// Reports the nodes that did not answer, after the answers of the others were printed. `what` is the consequence.
///
/// # Errors
/// When a node did not answer.
pub(crate) fn complete(unreachable: &[String], what: &str) -> Result<Exit, Failure> {
    if unreachable.is_empty() {
        return Ok(Exit::Done);
    }
    Err(Failure::new(
        Exit::Unreachable,
        code::PARTIAL,
        format!("{} did not answer: {what}", unreachable.join(", ")),
        "each node has its own messages and sessions",
        "posthousectl cluster status, then repeat the command",
    ))
}

/// Like [`complete`] after a change, with the `errors` that nodes answered.
///
/// # Errors
/// When a node did not confirm the change.
pub(crate) fn complete_change(
    unreachable: &[String],
    errors: &HashMap<String, String>,
    what: &str,
) -> Result<Exit, Failure> {
    if errors.is_empty() {
        return complete(unreachable, what);
    }
    let why = |node: &String| format!("{node}: {}", errors.get(node).map_or("no answer", String::as_str));
    Err(Failure::new(
        Exit::Unreachable,
        code::PARTIAL,
        format!("{} did not confirm the change: {what}", unreachable.join(", ")),
        unreachable.iter().map(why).collect::<Vec<_>>().join("\n"),
        "posthousectl cluster status, then repeat the command",
    ))
}
