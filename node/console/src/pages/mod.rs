//! The pages that show something. Each begins with its answer, names what it could not find out, and ends with its
//! `posthousectl` command.

pub(crate) mod alerts;
pub(crate) mod audit;
pub(crate) mod backup;
pub(crate) mod clients;
pub(crate) mod exports;
mod first_step;
pub(crate) mod history;
pub(crate) mod message;
mod message_search;
pub(crate) mod messages;
pub(crate) mod messages_csv;
pub(crate) mod nodes;
pub(crate) mod overview;
pub(crate) mod people;
mod period;
pub(crate) mod queue;
pub(crate) mod receiving;
pub(crate) mod reports;
pub(crate) mod roles;
pub(crate) mod search;
pub(crate) mod sending;
pub(crate) mod settings;
pub(crate) mod setup;
mod test_message;
