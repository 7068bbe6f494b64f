//! Starts the log subscriber and the metrics exporter. Each module defines its own metrics, and registers them at zero
//! so that dashboards see every series from the start.

mod histograms;
mod journald;
mod recent;
mod sender;
mod syslog;
mod throttle;

use std::io::IsTerminal;
use std::sync::OnceLock;
use std::time::Duration;

use metrics_exporter_prometheus::{PrometheusBuilder, PrometheusHandle};
use tracing_subscriber::EnvFilter;
use tracing_subscriber::layer::SubscriberExt;
use tracing_subscriber::util::SubscriberInitExt;

pub use recent::{LogLine, RecentLines, RecentLog, recent_log};
pub use throttle::LogThrottle;

use crate::config::{LogFormat, LogOutput, LogSection};
use histograms::WithHistograms;
use journald::Journald;
use recent::RecentWriter;
use sender::{LogReceiver, LogSender};
use syslog::{Syslog, SyslogTarget};

/// Why logging or metrics cannot start.
#[derive(Debug, thiserror::Error)]
pub enum TelemetryError {
    /// `log.level` is not a filter.
    #[error("log.level: {0}")]
    Filter(#[from] tracing_subscriber::filter::ParseError),
    /// The socket or thread that sends log lines cannot be created.
    #[error("log.output: {0}")]
    Output(#[from] std::io::Error),
    /// The process has a subscriber already.
    #[error("telemetry was started twice")]
    Twice,
}

/// Always 1; the version is a label.
pub const BUILD_INFO: &str = "posthouse_build_info";
/// 1 while the process answers.
pub const UP: &str = "posthouse_up";
/// 1 while `/readyz` returns 200.
pub const READY: &str = "posthouse_ready";
/// Log lines that journald or the syslog server did not get.
pub const LOG_LINES_LOST: &str = "posthouse_log_lines_lost_total";

/// Library logs are off: the modules that use them log the same events once. openraft alone writes some twenty lines a
/// second for each unreachable peer, and rustls a warning for each client that sends an address as its server name.
/// `log.level` is applied after this and can turn them on.
const LIBRARY_LEVELS: &str = "openraft=off,rustls=error,h2=warn,hyper=warn,tower=warn,tonic=warn";

/// The start of a log target in released versions, and each start that such a target may have today. The first row that
/// matches applies. A result that names no module selects no lines.
const MOVED_TARGETS: [(&str, &str); 14] = [
    ("posthouse_front::", "posthouse_front::backends:: posthouse_front::lifecycle:: posthouse_front::proxy::"),
    ("posthouse_node::admin::rpc", "posthouse_core::rpc"),
    (
        "posthouse_node::admin::",
        "posthouse_admin:: posthouse_admin::cluster:: posthouse_admin::messages:: posthouse_admin::records:: \
         posthouse_admin::status::",
    ),
    ("posthouse_node::admin", "posthouse_admin posthouse_core::rpc"),
    ("posthouse_node::front", "posthouse_front"),
    ("posthouse_node::outbound::", "posthouse_outbound:: posthouse_outbound::connections::"),
    ("posthouse_node::outbound", "posthouse_outbound"),
    (
        "posthouse_node::queue::",
        "posthouse_core::queue:: posthouse_core::queue::attempt:: posthouse_core::queue::operator:: \
         posthouse_core::queue::results::",
    ),
    (
        "posthouse_node::raft::",
        "posthouse_core::raft:: posthouse_core::raft::membership:: posthouse_core::raft::network:: \
         posthouse_core::raft::storage::",
    ),
    ("posthouse_node::spool::copies", "posthouse_storage::spool::copies"),
    (
        "posthouse_node::spool::",
        "posthouse_storage::spool::copies:: posthouse_storage::spool::db:: posthouse_storage::spool::recovery:: \
         posthouse_storage::spool::write::",
    ),
    ("posthouse_node::state", "posthouse_policy::state"),
    ("posthouse_node::", "posthouse_core:: posthouse_core::records:: posthouse_smtp:: posthouse_storage::"),
    (
        "posthouse_node",
        "posthouse_admin posthouse_core posthouse_front posthouse_outbound posthouse_policy posthouse_smtp \
         posthouse_storage",
    ),
];

/// Extends directives that were written for a released version, such as `posthouse_node::spool=debug`, to the modules
/// that write those lines today. The given directives come last, so that they take priority.
fn with_moved_targets(level: &str) -> String {
    let given: Vec<&str> = level.split(',').map(str::trim).collect();
    // Two directives can lead to the same target. The last directive wins, so it must be the more specific.
    let mut sorted = given.clone();
    sorted.sort_by_key(|directive| directive.find('=').unwrap_or(directive.len()));
    let rows = sorted.into_iter().filter_map(|directive| {
        MOVED_TARGETS.iter().find_map(|(old, starts)| Some((starts, directive.strip_prefix(old)?)))
    });
    let moved = rows.flat_map(|(starts, rest)| starts.split(' ').map(move |start| format!("{start}{rest}")));
    moved.chain(given.into_iter().map(str::to_owned)).collect::<Vec<_>>().join(",")
}

/// Sends log lines to where `log.output` says, unless that is standard output.
static SENDER: OnceLock<&'static LogSender> = OnceLock::new();

/// Starts the thread that sends log lines, if the output needs one.
fn start_sender(output: &LogOutput) -> Result<Option<&'static LogSender>, TelemetryError> {
    let receiver: Box<dyn LogReceiver> = match output {
        LogOutput::Stdout => return Ok(None),
        LogOutput::Journald(path) => Box::new(Journald::new(path.clone())?),
        LogOutput::Syslog(path) => Box::new(Syslog::new(SyslogTarget::Local(path.clone()))),
        LogOutput::Udp(server) => Box::new(Syslog::new(SyslogTarget::Udp(server.clone()))),
        LogOutput::Tcp(server) => Box::new(Syslog::new(SyslogTarget::Tcp(server.clone()))),
    };
    let sender = LogSender::start(output.to_string(), receiver)?;
    Ok(Some(*SENDER.get_or_init(|| sender)))
}

/// Waits until the log was sent, at most two seconds. The last call of a process.
pub fn finish_logging() {
    const TIMEOUT: Duration = Duration::from_secs(2);
    if let Some(sender) = SENDER.get() {
        sender.flush(TIMEOUT);
    }
}

/// Starts logging, and keeps the latest lines for [`recent_log`].
///
/// # Errors
/// When the level is not a filter, the output cannot be used, or logging was started before.
pub fn start_logging(config: &LogSection) -> Result<(), TelemetryError> {
    let filter = EnvFilter::try_new(format!("{LIBRARY_LEVELS},{}", with_moved_targets(&config.level)))?;
    let sender = start_sender(&config.output)?;
    let json = match config.format {
        LogFormat::Json => true,
        LogFormat::Text => false,
        LogFormat::Auto => !std::io::stdout().is_terminal(),
    };
    // Lines are kept as JSON. If they also leave as JSON, they are formatted once.
    let writer = RecentWriter { to_stdout: json && sender.is_none(), sender };
    let json_lines = tracing_subscriber::fmt::layer().json().flatten_event(true).with_writer(writer);
    let registry = tracing_subscriber::registry().with(filter).with(json_lines);
    let started = if json || sender.is_some() {
        registry.try_init()
    } else {
        let ansi = std::io::stdout().is_terminal();
        registry.with(tracing_subscriber::fmt::layer().with_ansi(ansi).compact()).try_init()
    };
    started.map_err(|_| TelemetryError::Twice)
}

/// How often the exporter tidies up.
const UPKEEP_INTERVAL: Duration = Duration::from_secs(5);

/// Starts metrics. [`upkeep`] must run with them, and [`render_metrics`] shows them.
///
/// # Errors
/// When metrics were started before.
pub fn start_metrics() -> Result<PrometheusHandle, TelemetryError> {
    let exporter = PrometheusBuilder::new().build_recorder();
    let handle = exporter.handle();
    metrics::set_global_recorder(WithHistograms(exporter)).map_err(|_| TelemetryError::Twice)?;
    metrics::describe_gauge!(BUILD_INFO, "Always 1; the version is a label.");
    metrics::gauge!(BUILD_INFO, "version" => env!("CARGO_PKG_VERSION")).set(1.0);
    metrics::describe_gauge!(UP, "1 while the process answers.");
    metrics::gauge!(UP).set(1.0);
    metrics::describe_gauge!(READY, "1 while /readyz returns 200.");
    metrics::gauge!(READY).set(0.0);
    metrics::describe_counter!(LOG_LINES_LOST, "Log lines that journald or the syslog server did not get.");
    publish_lost_lines();
    Ok(handle)
}

/// The page `/metrics`.
pub fn render_metrics(exporter: &PrometheusHandle) -> String {
    exporter.render() + &histograms::render()
}

fn publish_lost_lines() {
    metrics::counter!(LOG_LINES_LOST).absolute(SENDER.get().map_or(0, |sender| sender.lost()));
}

/// Bounds the memory that metrics take. Never returns.
pub async fn upkeep(metrics: PrometheusHandle) {
    let mut ticks = tokio::time::interval(UPKEEP_INTERVAL);
    loop {
        ticks.tick().await;
        publish_lost_lines();
        metrics.run_upkeep();
    }
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use std::path::Path;

    use tracing_subscriber::filter::Targets;

    use super::*;

    /// Modules that log, at least one of each folder: the target in 0.2.0 and today, after `posthouse_`.
    const MODULES: [(&str, &str); 30] = [
        ("front::check", "front::backends::check"),
        ("front::forward", "front::proxy::forward"),
        ("front::handover", "front::lifecycle::handover"),
        ("node::admin::copies", "admin::status::copies"),
        ("node::admin::join", "admin::cluster::join"),
        ("node::admin::queue_export", "admin::messages::queue_export"),
        ("node::admin::rpc", "core::rpc"),
        ("node::admin::sessions", "admin::records::sessions"),
        ("node::app::node", "node::app::node"),
        ("node::disk::wal_backup", "storage::disk::wal_backup"),
        ("node::outbound::connect", "outbound::connections::connect"),
        ("node::outbound::dns", "outbound::dns"),
        ("node::outbound::tls_policy::sts", "outbound::tls_policy::sts"),
        ("node::protocol_log::writer", "core::records::protocol_log::writer"),
        ("node::queue::changes", "core::queue::operator::changes"),
        ("node::queue::decisions", "core::queue::results::decisions"),
        ("node::queue::manager", "core::queue::manager"),
        ("node::queue::worker", "core::queue::attempt::worker"),
        ("node::raft::hand_over", "core::raft::membership::hand_over"),
        ("node::raft::service", "core::raft::network::service"),
        ("node::raft::store", "core::raft::storage::store"),
        ("node::refusals", "core::records::refusals"),
        ("node::spool", "storage::spool"),
        ("node::spool::recover", "storage::spool::recovery::recover"),
        ("node::spool::replication", "storage::spool::copies::replication"),
        ("node::spool::store", "storage::spool::db::store"),
        ("node::spool::verify", "storage::spool::recovery::verify"),
        ("node::spool::write_batch::copies", "storage::spool::write::write_batch::copies"),
        ("node::tls::device", "core::tls::device"),
        ("node::usage", "core::records::usage"),
    ];

    fn logs_debug(level: &str, module: &str) -> bool {
        let filter: Targets = with_moved_targets(level).parse().unwrap();
        filter.would_enable(&format!("posthouse_{module}"), &tracing::Level::DEBUG)
    }

    #[test]
    fn levels_of_0_2_0_select_the_same_lines() {
        for (old, _) in MODULES {
            let parents = old.match_indices("::").map(|(end, _)| &old[..end]);
            for target in parents.chain([old]) {
                let level = format!("info,posthouse_{target}=debug");
                for (before, today) in MODULES {
                    // In 0.1.0 the front was a part of the node.
                    let expected = before.starts_with(target) || target == "node";
                    assert_eq!(logs_debug(&level, today), expected, "{level} and {today}");
                }
            }
        }
    }

    #[test]
    fn levels_of_0_3_0_select_the_same_lines() {
        let then = |today: &str| {
            let today = today.replace("core::rpc", "admin::rpc").replace("core::", "node::");
            today.replace("admin::", "node::admin::")
        };
        for (_, module) in MODULES {
            let old = then(module);
            for target in old.match_indices("::").map(|(end, _)| &old[..end]).chain([&*old]) {
                let level = format!("info,posthouse_{target}=debug");
                for (_, today) in MODULES {
                    let expected = then(today).starts_with(target) || target == "node";
                    assert_eq!(logs_debug(&level, today), expected, "{level} and {today}");
                }
            }
        }
    }

    #[test]
    fn the_more_specific_level_wins() {
        for (level, module, expected) in [
            ("posthouse_node::outbound=debug,posthouse_node=warn", "outbound::dns", true),
            ("posthouse_node::spool::store=warn,posthouse_node::spool=debug", "storage::spool::db::store", false),
            ("posthouse_storage=warn,posthouse_node=debug", "storage::spool", false),
            ("posthouse_node::front=debug,posthouse_node=warn", "front::backends::check", true),
        ] {
            assert_eq!(logs_debug(level, module), expected, "{level}");
        }
    }

    /// Fails when a module moves again, so that `MOVED_TARGETS` follows.
    #[test]
    fn moved_modules_exist() {
        for (_, today) in MODULES {
            let (name, module) = today.split_once("::").unwrap();
            let folder = Path::new(env!("CARGO_MANIFEST_DIR")).join("..").join(if name == "node" { "" } else { name });
            let path = folder.join("src").join(module.replace("::", "/"));
            assert!(path.is_dir() || path.with_extension("rs").is_file(), "{today}");
        }
    }
}
