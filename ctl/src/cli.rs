//! The command tree, and the call of the command that was typed. The options of each command are in `commands/`.

use std::ffi::OsString;

use clap::parser::ValueSource;
use clap::{ArgMatches, CommandFactory, Parser, Subcommand};
use posthouse_policy::advice::LEFT_OUT;
use serde_json::json;

use crate::commands::records::{audit, device, report};
use crate::commands::{
    allowlist, cluster, completion, connector, context, credential, dkim, domain, explain, front, history, log,
    message, node, queue, route, rules, session, settings, status, tls, user,
};
use crate::config_files::{apply, export};
use crate::console::{Console, Global};
use crate::error::{Exit, Failure};
use crate::invalid_setting::as_options;
use crate::{backup, import, output, parser_error};

/// Manage a Posthouse cluster
#[derive(Debug, Parser)]
#[command(
    name = "posthousectl",
    version = env!("POSTHOUSE_VERSION"),
    disable_help_subcommand = true,
    before_help = "Examples:
  posthousectl status
  posthousectl connector create printers --template anonymous-relay --from 10.20.31.0/26
  posthousectl explain ip 10.20.31.7 --sender scan@corp.example --recipient a@partner.example
  posthousectl message trace --client-ip 10.20.31.7 --since 1h",
    after_help = "Each global option is also a variable: POSTHOUSECTL_TIMEOUT for --timeout.

Where a command has list, show and delete, these are aliases: ls for list, get for show (without a name: list), rm and \
remove for delete.

Exit codes:
  0  done; healthy; would be accepted; no difference
  1  the answer is no: not healthy, would be refused, differences found
  2  wrong usage, or not confirmed
  3  not found
  4  not permitted
  5  no endpoint, no leader, or a part of the cluster did not answer
  6  the object has another revision
  7  timed out; the change may still be made
  8  a value or file is invalid
  9  any other error"
)]
pub(crate) struct Cli {
    #[command(flatten)]
    pub(crate) global: Global,
    #[command(subcommand)]
    pub(crate) command: Command,
}

/// The commands, in the order of the help page.
#[derive(Debug, Subcommand)]
pub(crate) enum Command {
    /// One screen: cluster, nodes, fronts, queue, warnings
    Status(status::StatusArgs),
    /// Print a link that signs you in to the web console
    Console(user::ConsoleArgs),
    /// Explain a decision, an error code, an SMTP reply or a setting
    #[command(subcommand)]
    Explain(explain::ExplainCommand),
    /// Create a cluster, show its members, let machines join
    #[command(subcommand)]
    Cluster(cluster::ClusterCommand),
    /// Add, drain and resume nodes
    #[command(subcommand)]
    Node(node::NodeCommand),
    /// Add, drain and remove fronts
    #[command(subcommand)]
    Front(front::FrontCommand),
    /// Virtual IPs: the addresses that devices send to
    #[command(subcommand)]
    Vip(front::virtual_ips::VipCommand),
    /// Receive connectors: who may connect, send and relay
    #[command(subcommand)]
    Connector(Box<connector::ConnectorCommand>),
    /// The address ranges of receive connectors
    #[command(subcommand)]
    Allowlist(allowlist::AllowlistCommand),
    /// Logins of devices and applications
    #[command(subcommand)]
    Credential(credential::CredentialCommand),
    /// Active Directory and LDAP: devices log in with their accounts
    #[command(subcommand)]
    Directory(credential::directory::DirectoryCommand),
    /// Clients by address: refused, silent, new
    #[command(subcommand)]
    Device(device::DeviceCommand),
    /// Accepted domains
    #[command(subcommand)]
    Domain(domain::DomainCommand),
    /// Send connectors: where messages go
    #[command(subcommand)]
    Route(Box<route::RouteCommand>),
    #[command(flatten)]
    Rules(rules::RulesCommand),
    /// Keys that sign messages, and their DNS records
    #[command(subcommand)]
    Dkim(dkim::DkimCommand),
    /// Cluster-wide settings
    #[command(subcommand)]
    Settings(settings::SettingsCommand),
    /// The message queue
    #[command(subcommand)]
    Queue(queue::QueueCommand),
    /// Open and refused SMTP sessions
    #[command(subcommand)]
    Session(session::SessionCommand),
    /// Logs and SMTP dialogues
    #[command(subcommand)]
    Log(log::LogCommand),
    /// Message tracking
    #[command(subcommand)]
    Message(message::MessageCommand),
    /// Accepted, delivered, failed and refused mail of 13 months
    Report(report::ReportArgs),
    /// Certificates
    #[command(subcommand)]
    Tls(tls::TlsCommand),
    /// Configuration changes
    #[command(subcommand)]
    History(history::HistoryCommand),
    /// Who has signed in, searched, exported or changed messages
    Audit(audit::AuditArgs),
    /// Administrators: viewer, helpdesk, operator or admin
    #[command(subcommand)]
    User(user::UserCommand),
    /// Tokens for scripts that manage the cluster
    #[command(subcommand)]
    ApiToken(user::TokenCommand),
    /// Save configuration and keys, encrypted; no messages
    #[command(subcommand)]
    Backup(backup::BackupCommand),
    /// Write the configuration as files
    Export(export::ExportArgs),
    /// Compare files with the cluster
    Diff(apply::DiffArgs),
    /// Change the cluster to match files
    Apply(apply::ApplyArgs),
    /// Make such files from Exchange, Postfix or IIS; list their clients
    #[command(subcommand)]
    Import(import::ImportCommand),
    /// Clusters that this account can reach
    #[command(subcommand)]
    Context(context::ContextCommand),
    /// Shell completion
    Completion(completion::CompletionArgs),
    /// Show the version
    Version,
}

/// The command tree with the aliases that every noun has.
pub(crate) fn command() -> clap::Command {
    with_aliases(Cli::command())
}

/// Adds the aliases `ls`, `get`, `rm`, `delete` and `remove` where their command exists.
fn with_aliases(mut command: clap::Command) -> clap::Command {
    const DELETE: [&str; 3] = ["delete", "remove", "rm"];
    let names: Vec<String> = command.get_subcommands().map(|below| below.get_name().to_owned()).collect();
    let taken: Vec<String> =
        command.get_subcommands().flat_map(|below| below.get_all_aliases()).map(str::to_owned).collect();
    let shows = names.iter().any(|name| name == "show");
    for name in &names {
        command = command.mut_subcommand(name, |below| {
            let deletes = below.get_name_and_visible_aliases().iter().any(|name| DELETE.contains(name));
            let aliases: &[&str] = match name.as_str() {
                "show" => &["get"],
                "list" if shows => &["ls"],
                "list" => &["ls", "get"],
                _ if deletes => &DELETE,
                _ => &[],
            };
            let free = |alias: &&str| !names.iter().chain(&taken).any(|name| name == alias);
            let aliases: Vec<&'static str> = aliases.iter().copied().filter(free).collect();
            with_aliases(below.aliases(aliases))
        });
    }
    command
}

/// Reads a command line. `get` means `show`, or `list` where `show` does not fit, as without a name.
///
/// # Errors
/// When the parser refuses the command line, and for a help page or the version.
pub(crate) fn parse(command: &mut clap::Command, args: &[OsString]) -> Result<ArgMatches, clap::Error> {
    let error = match command.try_get_matches_from_mut(args) {
        Ok(given) => return Ok(given),
        Err(error) if !error.use_stderr() => return Err(error),
        Err(error) => error,
    };
    let is_noun = |word: &OsString| word.to_str().is_some_and(|word| command.find_subcommand(word).is_some());
    let Some(at) = args.windows(2).position(|pair| is_noun(&pair[0]) && pair[1] == "get") else { return Err(error) };
    let mut listing = args.to_vec();
    listing[at + 1] = "list".into();
    command.try_get_matches_from_mut(listing).map_err(|_| error)
}

/// Options that may be empty because they select nothing: remarks, and optional facts about a simulated device.
const MAY_BE_EMPTY: [&str; 6] = ["reason", "note", "owner", "ticket", "helo", "auth"];

/// Refuses an empty name and an empty filter, because with an unset variable in a script it would select everything.
///
/// # Errors
/// Names the empty argument.
pub(crate) fn refuse_empty(command: &clap::Command, given: &ArgMatches) -> Result<(), Failure> {
    if let Some((name, below)) = given.subcommand() {
        return command.find_subcommand(name).map_or(Ok(()), |command| refuse_empty(command, below));
    }
    let is_empty = |arg: &&clap::Arg| {
        let id = arg.get_id().as_str();
        // Elsewhere an empty value clears a setting, as in connector set --note ''.
        let means_all = arg.is_positional() || arg.get_default_values().iter().any(|value| value.is_empty());
        means_all
            && !MAY_BE_EMPTY.contains(&id)
            && given.value_source(id) == Some(ValueSource::CommandLine)
            && given.get_raw(id).is_some_and(|mut values| values.any(|value| value.is_empty()))
    };
    match command.get_arguments().find(is_empty) {
        None => Ok(()),
        Some(arg) => Err(Failure::usage(
            format!("{} is empty", parser_error::name(&arg.to_string())),
            "in a script, a variable may not be set",
            "give a value, or leave the option out; --sender '<>' selects messages without a sender",
        )),
    }
}

/// Refuses a pasted command in which a value was left out.
///
/// # Errors
/// When an argument is the word that stands for that value.
pub(crate) fn refuse_left_out(args: &[OsString]) -> Result<(), Failure> {
    if !args.iter().any(|argument| argument.to_string_lossy().ends_with(LEFT_OUT)) {
        return Ok(());
    }
    Err(Failure::usage(
        format!("{LEFT_OUT} is not a value"),
        "the printed command left out a value, because a shell could take it for a command or option",
        "check where that value comes from, and type it in the quotes of your shell",
    ))
}

/// Runs one command. Returns the exit code.
///
/// # Errors
/// The error to print.
pub(crate) async fn run(typed: Command, console: Console) -> Result<u8, Failure> {
    let sets_options = matches!(typed, Command::Connector(_) | Command::Route(_) | Command::Credential(_));
    let exit = match typed {
        // Its caller may choose the exit code.
        Command::Apply(args) => return apply::run(args, &console).await,
        Command::Diff(args) => apply::diff(args, &console).await,
        Command::Export(args) => export::run(args, &console).await,
        Command::Status(args) => status::run(args, &console).await,
        Command::Explain(command) => explain::run(command, &Cli::command(), &console).await,
        Command::Cluster(command) => cluster::run(command, &console).await,
        Command::Node(command) => node::run(command, &console).await,
        Command::Front(command) => front::run(command, &console).await,
        Command::Vip(command) => front::virtual_ips::run(command, &console).await,
        Command::Connector(command) => connector::run(*command, &console).await,
        Command::Allowlist(command) => allowlist::run(command, &console).await,
        Command::Credential(command) => credential::run(command, &console).await,
        Command::Device(command) => device::run(command, &console).await,
        Command::Domain(command) => domain::run(command, &console).await,
        Command::Route(command) => route::run(*command, &console).await,
        Command::Rules(command) => rules::run(command, &console).await,
        Command::Directory(command) => credential::directory::run(command, &console).await,
        Command::Dkim(command) => dkim::run(command, &console).await,
        Command::Settings(command) => settings::run(command, &console).await,
        Command::Queue(command) => queue::run(command, &console).await,
        Command::Session(command) => session::run(command, &console).await,
        Command::Log(command) => log::run(command, &console).await,
        Command::Message(command) => message::run(command, &console).await,
        Command::Report(args) => report::run(args, &console).await,
        Command::Audit(args) => audit::run(args, &console).await,
        Command::Tls(command) => tls::run(command, &console).await,
        Command::History(command) => history::run(command, &console).await,
        Command::Import(command) => import::run(command, &console).await,
        Command::Backup(command) => backup::run(command, &console).await,
        Command::User(command) => user::run(command, &console).await,
        Command::Console(args) => user::run_console(args, &console).await,
        Command::ApiToken(command) => user::run_token(command, &console).await,
        Command::Context(command) => context::run(command, &console).await,
        Command::Completion(args) => completion::run(&args, command()),
        Command::Version => version(&console),
    };
    let words: Vec<String> = std::env::args_os().skip(1).map(|word| word.to_string_lossy().into_owned()).collect();
    exit.map(|exit| exit as u8).map_err(|failure| if sets_options { as_options(failure, &words) } else { failure })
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

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;

    #[test]
    fn the_command_tree_is_consistent() {
        command().debug_assert();
    }

    #[test]
    fn every_command_and_option_has_help() {
        fn check(command: &clap::Command, path: &str) {
            for below in command.get_subcommands() {
                let path = format!("{path} {}", below.get_name());
                assert!(below.get_about().is_some(), "{path} has no help");
                for arg in below.get_arguments().filter(|arg| !arg.is_hide_set() && !arg.is_positional()) {
                    assert!(arg.get_help().is_some(), "{path} {} has no help", arg.get_id());
                }
                check(below, &path);
            }
        }
        check(&command(), "posthousectl");
    }

    #[test]
    fn no_argument_is_taken_for_a_global_one() {
        fn check(command: &clap::Command, global: &[clap::Id], path: &str) {
            for below in command.get_subcommands() {
                let path = format!("{path} {}", below.get_name());
                for arg in below.get_arguments().filter(|arg| !arg.is_global_set()) {
                    assert!(!global.contains(arg.get_id()), "{path} has an argument with the id of --{}", arg.get_id());
                }
                check(below, global, &path);
            }
        }
        let command = command();
        let global: Vec<_> =
            command.get_arguments().filter(|arg| arg.is_global_set()).map(|arg| arg.get_id().clone()).collect();
        assert!(global.len() > 5);
        check(&command, &global, "posthousectl");
    }

    fn parsed(line: &str) -> Result<ArgMatches, clap::Error> {
        let args: Vec<OsString> = line.split(' ').map(OsString::from).collect();
        parse(&mut command(), &args)
    }

    #[test]
    fn verbs_have_aliases() {
        for line in [
            "posthousectl domain create corp.example",
            "posthousectl domain delete corp.example",
            "posthousectl domain rm corp.example",
            "posthousectl route create * --to h:25",
            "posthousectl route delete default",
            "posthousectl node join --token T",
            "posthousectl allowlist rm c 10.0.0.1",
            "posthousectl connector ls",
            "posthousectl queue rules rm 4",
        ] {
            assert!(parsed(line).is_ok(), "{line}");
        }
    }

    #[test]
    fn addresses_have_one_name_in_all_commands() {
        const MAIL: &str = "--sender a@corp.example --recipient b@partner.example";
        for line in [
            format!("explain ip 10.0.0.7 {MAIL}"),
            format!("connector test printers --client-ip 10.0.0.7 {MAIL}"),
            "connector create printers --client-ip 10.0.0.7".to_owned(),
            format!("message trace --client-ip 10.0.0.7 {MAIL}"),
            format!("message export --client-ip 10.0.0.7 {MAIL}"),
            format!("queue list --client-ip 10.0.0.7 {MAIL}"),
            "route test b@partner.example --sender a@corp.example".to_owned(),
            "credential test erp --client-ip 10.0.0.7 --password-stdin".to_owned(),
            "session list --client-ip 10.0.0.7".to_owned(),
            "session refused --client-ip 10.0.0.7".to_owned(),
            "log tail --client-ip 10.0.0.7".to_owned(),
            "log session --client-ip 10.0.0.7".to_owned(),
        ] {
            let read = parsed(&format!("posthousectl {line}"));
            assert!(read.is_ok(), "{line}: {}", read.unwrap_err());
        }
    }

    #[test]
    fn get_shows_one_object_or_lists_all() {
        let verb = |line| parsed(line).unwrap().subcommand().unwrap().1.subcommand_name().unwrap().to_owned();
        assert_eq!(verb("posthousectl connector get scanners"), "show");
        assert_eq!(verb("posthousectl connector get -o json"), "list");
        assert_eq!(verb("posthousectl queue get --domain partner.example"), "list");
        assert_eq!(verb("posthousectl session get"), "list");
        assert!(parsed("posthousectl connector get --colour").is_err());
    }

    #[test]
    fn a_password_is_never_a_flag_value() {
        for line in ["credential create u --password x --sender *", "credential set u --password=x"] {
            let words = std::iter::once("posthousectl").chain(line.split(' '));
            assert!(Cli::try_parse_from(words).is_err(), "{line}");
        }
    }
}
