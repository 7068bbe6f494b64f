//! What node and front processes share: task management, time, files that people bring, replacing files, and TLS to
//! servers that are not verified. posthousectl reads and replaces files with it, too.
#![forbid(unsafe_code)]

pub mod certificate_rule;
pub mod client_tls;
pub mod clock;
pub mod config_file;
pub mod csv_cell;
pub mod durable_file;
pub mod hosts;
pub mod interfaces;
pub mod join_section;
pub mod log_output;
pub mod memory;
pub mod open_files;
pub mod search_words;
pub mod shared_secret;
pub mod shutdown;
pub mod system;
pub mod text_file;
pub mod text_lines;
pub mod tick;
pub mod turns;
mod variables;
pub mod wake;
