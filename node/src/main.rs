//! `posthouse`: node, front and sink. Flags, configuration, run, wait for a signal, drain, exit code.
#![forbid(unsafe_code)]

#[cfg(feature = "simulation")]
compile_error!("the feature `simulation` is for tests/simulation only: this program would store nothing");

mod health_check;
#[cfg(test)]
mod manual_tests;
mod setup;
mod start_check;

use std::io::Write;
use std::net::SocketAddr;
use std::path::PathBuf;
use std::process::ExitCode;
use std::time::Duration;

use clap::{CommandFactory, Parser, Subcommand};
use clap_complete::Shell;
use posthouse_core::config::{LogSection, NodeConfig};
use posthouse_core::{telemetry, tls};
use posthouse_front::FrontConfig;
use posthouse_import::upload;
use posthouse_node::app;
use posthouse_node::sink::{SinkConfig, run as run_sink};
use posthouse_policy::advice::command;
use posthouse_runtime::shutdown::Scope;
use tokio::runtime::Builder;
use tokio::signal::unix::{SignalKind, signal};

/// sysexits.h EX_USAGE: the file or the flags are wrong; nothing was started.
const EX_USAGE: u8 = 64;
/// sysexits.h EX_SOFTWARE: could not start or go on.
const EX_SOFTWARE: u8 = 70;
/// What a container's health check returns for a container that does not work.
const NOT_HEALTHY: u8 = 1;
/// Tokio's 512, and a thread for each of the 1,000 delivery attempts that can wait for a long pass over the queue's index.
/// Without a free thread, Raft would wait for that pass too.
const BLOCKING_THREADS_MAX: usize = 1536;

/// Messages are allocated and freed on different threads. Contention in glibc's malloc takes a fifth of the processor
/// time.
#[cfg(feature = "jemalloc")]
#[global_allocator]
static ALLOCATOR: tikv_jemallocator::Jemalloc = tikv_jemallocator::Jemalloc;

/// Posthouse, a highly available SMTP relay cluster.
#[derive(Parser)]
#[command(
    name = "posthouse",
    version = env!("POSTHOUSE_VERSION"),
    about,
    after_help = "Administration is done with posthousectl."
)]
struct Cli {
    #[command(subcommand)]
    command: Command,
}

#[derive(Subcommand)]
enum Command {
    /// Make this machine a node and front: check it, write the files, and start the services
    Setup(setup::SetupArgs),
    /// Keep the lists of peers current; the service posthouse-peers runs this
    #[command(hide = true)]
    FollowPeers,
    /// Run a relay node: receive, spool, deliver
    Node {
        /// The node file (see deploy/node.example.toml)
        #[arg(long, short, default_value = "/etc/posthouse/node.toml")]
        config: PathBuf,
    },
    /// Run a front: the health-checked TCP proxy that devices connect to
    Front {
        /// The front file (see deploy/front.example.toml)
        #[arg(long, short, default_value = "/etc/posthouse/front.toml")]
        config: PathBuf,
        /// Take the sockets of the front that runs with this data directory: it accepts no more once this one serves
        #[arg(long)]
        takeover: bool,
    },
    /// Run a small SMTP server that files every message in a maildir, for trying things out
    Sink {
        /// Where to listen
        #[arg(long, default_value = "127.0.0.1:2526")]
        listen: Vec<SocketAddr>,
        /// The maildir; made if missing
        #[arg(long)]
        maildir: PathBuf,
        /// The name in the banner
        #[arg(long, default_value = "sink.example")]
        hostname: String,
        /// Wait this long before the reply to each message
        #[arg(long, default_value = "0s", value_parser = humantime::parse_duration)]
        delay: Duration,
        /// Refuse larger messages
        #[arg(long, value_name = "BYTES", default_value_t = 36 << 20, value_parser = clap::value_parser!(u64).range(1..))]
        max_message_size: u64,
    },
    /// Build a new spool from everything that can be read of a damaged one; the node must be stopped
    RepairSpool {
        /// The node file
        #[arg(long, short, default_value = "/etc/posthouse/node.toml")]
        config: PathBuf,
    },
    /// Make a cluster of one after the majority is lost; the node must be stopped
    ///
    /// Without --yes-i-am-alone it changes nothing and shows what this machine has.
    Recover {
        /// The node file
        #[arg(long, short, default_value = "/etc/posthouse/node.toml")]
        config: PathBuf,
        /// Go on with this machine alone; the others are shut out until they join again
        #[arg(long, value_name = "NODE")]
        yes_i_am_alone: Option<String>,
    },
    /// Start a new cluster from a backup, on a machine without one
    Restore {
        /// The node file
        #[arg(long, short, default_value = "/etc/posthouse/node.toml")]
        config: PathBuf,
        /// The file from posthousectl backup create
        backup: PathBuf,
        /// File with its passphrase
        #[arg(long, value_name = "FILE")]
        passphrase_file: PathBuf,
        /// Without a node file: the name of the node [default: the host name]
        #[arg(long, value_parser = setup::parse_name)]
        name: Option<String>,
        /// Without a node file: this machine's address in the cluster [default: its only address]
        #[arg(long, value_name = "IP")]
        address: Option<std::net::IpAddr>,
        /// Only try the backup, beside the running cluster: hold all mail, send no alert, and take no virtual IP
        #[arg(long)]
        trial: bool,
    },
    /// Read a node or front file, say what is wrong with it, and start nothing
    CheckConfig {
        /// A node file
        #[arg(long, short, default_value = "/etc/posthouse/node.toml")]
        config: PathBuf,
        /// It is a front file
        #[arg(long)]
        front: bool,
    },
    /// Ask the node or front on this machine whether it works, for the health check of a container
    CheckHealth {
        /// The node or front file [default: /etc/posthouse/node.toml, or front.toml there]
        #[arg(long, short)]
        config: Option<PathBuf>,
        /// Ask the front
        #[arg(long)]
        front: bool,
    },
    /// Read the files of an upload from standard input; a node starts this for its console
    #[command(name = upload::SUBCOMMAND, hide = true)]
    ReadUpload,
    /// Print the completion of this program for a shell
    Completion {
        /// Shell
        shell: Shell,
    },
}

fn main() -> ExitCode {
    let cli = Cli::parse();
    tls::install_provider();
    let result = run(cli.command);
    telemetry::finish_logging();
    match result {
        Ok(()) => ExitCode::SUCCESS,
        Err((code, message)) => {
            if !message.is_empty() {
                eprintln!("error  {message}");
            }
            ExitCode::from(code)
        }
    }
}

fn usage(error: impl ToString) -> (u8, String) {
    (EX_USAGE, error.to_string())
}

/// The error has the exit code, and what is left to print.
fn run(command: Command) -> Result<(), (u8, String)> {
    match command {
        Command::Setup(args) => {
            let runtime = Builder::new_current_thread().enable_all().build();
            match runtime.map_err(|error| (EX_SOFTWARE, error.to_string()))?.block_on(setup::run(args)) {
                0 => Ok(()),
                code => Err((code, String::new())),
            }
        }
        Command::FollowPeers => {
            telemetry::start_logging(&LogSection::default()).map_err(usage)?;
            serve(Builder::new_current_thread(), setup::peers::follow)
        }
        Command::CheckConfig { config, front: false } => {
            let node = NodeConfig::load(&config).map_err(usage)?;
            start_check::trust_anchors(&node).map_err(usage)?;
            start_check::secrets(node.join.as_ref()).map_err(usage)?;
            println!("{}: node \"{}\", {} SMTP sockets: ok", config.display(), node.node.name, node.smtp.len());
            start_check::node(&node).iter().for_each(|text| eprintln!("warning  {text}"));
            Ok(())
        }
        Command::CheckConfig { config, front: true } => {
            let front = FrontConfig::load(&config).map_err(usage)?;
            start_check::secrets(front.join.as_ref()).map_err(usage)?;
            println!("{}: front \"{}\", {} listeners: ok", config.display(), front.front.name, front.listen.len());
            start_check::front(&front).iter().for_each(|text| eprintln!("warning  {text}"));
            Ok(())
        }
        Command::CheckHealth { config, front } => {
            let file = if front { "/etc/posthouse/front.toml" } else { "/etc/posthouse/node.toml" };
            let config = config.unwrap_or_else(|| file.into());
            let http = if front {
                FrontConfig::load(&config).map_err(usage)?.front.http
            } else {
                NodeConfig::load(&config).map_err(usage)?.node.http
            };
            health_check::ask(http).map_err(|error| (NOT_HEALTHY, format!("{http}: {error}")))
        }
        Command::ReadUpload => upload::serve().map_err(|error| (EX_SOFTWARE, error.to_string())),
        Command::Completion { shell } => {
            let mut script = Vec::new();
            clap_complete::generate(shell, &mut Cli::command(), "posthouse", &mut script);
            std::io::stdout().write_all(&script).map_err(|error| (EX_SOFTWARE, error.to_string()))
        }
        Command::RepairSpool { config } => {
            let config = NodeConfig::load(&config).map_err(usage)?;
            let text = app::repair_spool(&config.node.data_dir).map_err(|error| (EX_SOFTWARE, error.to_string()))?;
            print!("{text}");
            Ok(())
        }
        Command::Recover { config, yes_i_am_alone } => {
            let config = NodeConfig::load(&config).map_err(usage)?;
            let text = app::recover(&config, yes_i_am_alone.as_deref());
            print!("{}", text.map_err(|error| (EX_SOFTWARE, error.to_string()))?);
            Ok(())
        }
        Command::Restore { config, backup, passphrase_file, name, address, trial } => {
            let (config, next) = if setup::restore::is_missing(&config) {
                let next = match &name {
                    Some(name) => command!("sudo posthouse setup --name", name),
                    None => command!("sudo posthouse setup"),
                };
                let config = setup::restore::future_config(name, address).map_err(|error| {
                    eprintln!("{error}");
                    usage("")
                })?;
                (config, Some(next))
            } else if name.is_some() || address.is_some() {
                return Err(usage("--name and --address are only for a machine without a node file"));
            } else {
                (NodeConfig::load(&config).map_err(usage)?, None)
            };
            let text = app::read_passphrase(&passphrase_file)
                .and_then(|passphrase| app::restore(&config, &backup, &passphrase, next, trial));
            print!("{}", text.map_err(|error| (EX_SOFTWARE, error.to_string()))?);
            Ok(())
        }
        Command::Node { config } => {
            let config = NodeConfig::load(&config).map_err(usage)?;
            telemetry::start_logging(&config.log).map_err(usage)?;
            let metrics = telemetry::start_metrics().map_err(usage)?;
            start_check::secrets_at_start(config.join.as_ref(), &config.node.data_dir).map_err(usage)?;
            if let Some(reason) = start_check::other_name(&config.node.data_dir, &config.node.name) {
                tracing::warn!(reason, "node.name is not the name of this member");
            }
            if let Some(reason) = start_check::short_times(&config) {
                tracing::warn!(reason, "the node file shortens the times of raft");
            }
            let data_dir = config.node.data_dir.clone();
            let served = serve(Builder::new_multi_thread(), |scope| async move {
                scope.spawn_until_ended(telemetry::upkeep(metrics.clone()));
                start_check::ports(&config)?;
                app::run_node(config, metrics, scope).await
            });
            let uid = rustix::process::geteuid().as_raw();
            served.map_err(|(code, error)| (code, start_check::with_owner(error, &data_dir, uid)))
        }
        Command::Front { config, takeover } => {
            let config = FrontConfig::load(&config).map_err(usage)?;
            telemetry::start_logging(&config.log).map_err(usage)?;
            let metrics = telemetry::start_metrics().map_err(usage)?;
            start_check::secrets_at_start(config.join.as_ref(), &config.front.data_dir).map_err(usage)?;
            if let Some(reason) = start_check::other_name(&config.front.data_dir, &config.front.name) {
                tracing::warn!(reason, "front.name is not the name of this front");
            }
            // Clients have their own threads. For the checks, a second thread would only be woken in vain.
            serve(Builder::new_current_thread(), |scope| async move {
                scope.spawn_until_ended(telemetry::upkeep(metrics.clone()));
                app::run_front(config, takeover, metrics, scope).await
            })
        }
        Command::Sink { listen, maildir, hostname, delay, max_message_size } => {
            telemetry::start_logging(&LogSection::default()).map_err(usage)?;
            let config = SinkConfig { listen, maildir, hostname, delay, max_message_size };
            serve(Builder::new_multi_thread(), |scope| async move { run_sink(config, &scope).await })
        }
    }
}

/// Runs a part until it ends by itself or a signal ends it; a second signal stops at once.
fn serve<F, E>(mut runtime: Builder, start: impl FnOnce(Scope) -> F) -> Result<(), (u8, String)>
where
    F: Future<Output = Result<(), E>>,
    E: ToString,
{
    let failed = |error: &dyn ToString| (EX_SOFTWARE, error.to_string());
    let runtime =
        runtime.enable_all().max_blocking_threads(BLOCKING_THREADS_MAX).build().map_err(|error| failed(&error))?;
    let result = runtime.block_on(async {
        let scope = Scope::new();
        let mut terminate = signal(SignalKind::terminate()).map_err(|error| failed(&error))?;
        let mut interrupt = signal(SignalKind::interrupt()).map_err(|error| failed(&error))?;
        let part = start(scope.clone());
        tokio::pin!(part);
        tokio::select! {
            result = &mut part => return result.map_err(|error| failed(&error)),
            _ = terminate.recv() => {}
            _ = interrupt.recv() => {}
        }
        tracing::info!("stopping");
        scope.end();
        tokio::select! {
            result = &mut part => result.map_err(|error| failed(&error)),
            // The spool makes stopping at once safe: what was acknowledged is on disk.
            _ = terminate.recv() => Err((EX_SOFTWARE, "stopped at once by a second signal".to_owned())),
            _ = interrupt.recv() => Err((EX_SOFTWARE, "stopped at once by a second signal".to_owned())),
        }
    });
    runtime.shutdown_timeout(Duration::from_secs(2));
    result
}
