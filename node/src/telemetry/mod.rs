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

/// Modules of 0.1.0's only crate that are crates now, with their new log targets.
const MOVED_TARGETS: [(&str, &str); 6] = [
    ("posthouse_node::front", "posthouse_front"),
    ("posthouse_node::smtp", "posthouse_smtp::smtp"),
    ("posthouse_node::state", "posthouse_policy::state"),
    ("posthouse_node", "posthouse_front"),
    ("posthouse_node", "posthouse_policy"),
    ("posthouse_node", "posthouse_smtp"),
];

/// Extends directives that were written for 0.1.0, such as `posthouse_node=debug`, to the crates that it was split
/// into. The given directives come last, so that they take priority.
fn for_all_crates(level: &str) -> String {
    let directives = || level.split(',').map(str::trim);
    let moved = directives().flat_map(|directive| {
        let (target, rest) = directive.split_once('=').map_or((directive, None), |(target, rest)| (target, Some(rest)));
        MOVED_TARGETS.iter().filter(move |(old, _)| *old == target).map(move |(_, new)| match rest {
            Some(rest) => format!("{new}={rest}"),
            None => (*new).to_owned(),
        })
    });
    moved.chain(directives().map(str::to_owned)).collect::<Vec<_>>().join(",")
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
    let filter = EnvFilter::try_new(format!("{LIBRARY_LEVELS},{}", for_all_crates(&config.level)))?;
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
mod tests {
    use super::*;

    #[test]
    fn levels_of_0_1_0_reach_all_crates() {
        for (level, expected) in [
            ("info", "info"),
            ("warn,posthouse_node::front=debug", "posthouse_front=debug,warn,posthouse_node::front=debug"),
            (
                "posthouse_node=debug",
                "posthouse_front=debug,posthouse_policy=debug,posthouse_smtp=debug,posthouse_node=debug",
            ),
        ] {
            assert_eq!(for_all_crates(level), expected);
        }
    }
}
