//! What follows from an attempt: the state of each recipient, tracking events, and reports.

pub(super) mod bounce;
mod damaged;
mod decisions;
pub(super) mod delays;
pub(super) mod delivery_times;
pub(super) mod dsn;
pub(super) mod failures;
pub(super) mod kept;
pub(super) mod outcomes;
pub(super) mod reply_actions;
mod tls_report_mail;
pub(super) mod tls_reports;
