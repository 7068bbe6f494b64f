//! What administrators do and see: installation, commands, files, logs and metrics.

mod admin;
mod config;
mod config_files;
mod daily_questions;
mod first_steps;
mod foreign_text;
mod import;
mod import_postfix;
mod log_session;
mod log_tail;
mod logs;
mod mail_risks;
mod metrics;
mod monitoring;
mod packages;
mod protocol_log;
mod refusals;
mod release;
mod scripts;
mod service_manager;
mod sessions;
mod status;
mod sudo;
mod usage;
