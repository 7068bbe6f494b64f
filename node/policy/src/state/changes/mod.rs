//! What each change does to the state: one file for each kind of object.

pub(super) mod address_maps;
pub(super) mod administrators;
pub(super) mod atomic;
pub(super) mod authority;
pub(super) mod configured;
pub(super) mod connectors;
pub(super) mod derived_access;
pub(super) mod dkim;
pub(super) mod fronts;
pub(super) mod last_admin;
pub(super) mod losses;
pub(super) mod machine_contexts;
pub(super) mod many_connectors;
pub(super) mod members;
pub(super) mod missing;
pub(super) mod narrow;
pub(super) mod queue_rules;
pub(super) mod reach;
pub(super) mod refresh_token;
pub(super) mod removed;
pub(super) mod shadow;
pub(super) mod sign_ins;
pub(super) mod virtual_ips;
pub(super) mod withdrawal;
