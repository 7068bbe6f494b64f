//! What `posthousectl` and the web console share as clients of the admin service: values as people type them, and
//! answers in words. It makes no call and prints nothing.
#![forbid(unsafe_code)]

pub mod address_rules;
pub mod advice;
pub mod aliases_file;
pub mod connector;
pub mod devices;
pub mod history;
mod input_error;
pub mod keepalived;
pub mod messages;
pub mod missing;
pub mod parse;
pub mod password_advice;
pub mod preset;
pub mod range_list;
pub mod replies;
pub mod reviewed;
pub mod setting_flags;
pub mod setting_values;
pub mod shortcuts;
pub mod status;
pub mod stopped;
pub mod time_zone;
pub mod virtual_ips;
pub mod words;

pub use input_error::{InputError, nearest};
