//! The web console and the JSON API.

mod access;
mod api_description;
mod browser;
mod changes;
mod devices;
mod json_api;
mod lists;
mod month;
mod objects;
mod one_machine;
mod openid;
mod printed_commands;
mod proxies;
mod reports;
mod requests;
mod reviews;
mod rights;
mod search;
mod secrets;
mod setup;
mod sign_in;
pub(crate) mod site;
mod upkeep;
mod uploads;
