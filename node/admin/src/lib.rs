//! The administration interface of a node: gRPC services, conversion between API and domain types, and the HTTP pages
//! for monitoring. It makes no decisions about mail or cluster state; it proposes changes and shows results.
//!
//! It has four layers, and each imports only from those before it: the context with rights, input, other nodes and
//! writing; the subjects; the status and the verdict, which read the subjects; the service.
#![forbid(unsafe_code)]

mod alerts;
mod cluster;
mod config;
pub mod console;
mod context;
mod convert;
pub mod http;
mod input;
mod messages;
mod peers;
mod problem;
mod quotas;
mod records;
mod rights;
mod risk_words;
mod service;
mod setup;
mod status;
#[cfg(test)]
mod tests;
mod trial;
mod verdict;
mod words;
mod write;

use posthouse_proto::problem::Exit;

pub use cluster::daily_backup::DailyBackup;
pub use cluster::formation::{FormationService, Phase};
pub use cluster::front_link::{FrontLinkService, PushedReadiness, ReadinessWatch};
pub use cluster::handed_over::note_handed_over;
pub use cluster::join::JoinService;
pub use cluster::local::{ExchangePeers, Lifecycle, LocalService};
pub use cluster::new_machine::NewMachineService;
pub use cluster::safety::Restoration;
pub use cluster::setup_secrets::is_secret_of_setup;
pub use context::alert_results::AlertResults;
pub use context::front_reports::FrontReports;
pub use context::last_backup::LastBackup;
pub use context::{Context, ContextSlot};
pub use messages::recorded_ends::clear_quarantine;
pub use problem::carried;
pub use service::AdminService;
pub use service::console::new_console;
pub use setup::way_out::{StepBack, watch_way_out};
pub use status::clocks::watch as watch_clocks;
pub use status::copies::{CopyReport, watch_copies};
pub use status::divergence::STATE_DIFFERS;
pub use status::expiry::publish_certificate_expiry;
pub use status::jobs::Jobs;
pub use status::losses::{DISKS_FILE, watch_losses};
pub use status::missing::watch_missing;
pub use verdict::{watch_alerts, watch_warnings};

/// Makes the status of a failed call from exit code, stable code, and what failed, why, and how to fix it.
#[must_use]
pub fn failure(exit: Exit, code: &str, message: impl ToString, cause: impl ToString, fix: &str) -> tonic::Status {
    problem::status(problem::problem(exit, code, message, cause, fix))
}
