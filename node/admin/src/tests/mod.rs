//! Tests of the whole service, on a member in this process.

pub(crate) mod access;
mod departure;
mod dry_run;
mod roles;
mod safe_defaults;
mod withdrawal;
