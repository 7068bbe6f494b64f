//! Requests about the cluster: nodes, fronts, join tokens, administrators, the CA, backups and upgrades. The services for
//! fronts and for joining machines are here too.

pub(super) mod administrators;
pub(super) mod authority;
pub(super) mod backup;
pub(super) mod daily_backup;
pub(super) mod departure;
pub(super) mod derived_access;
mod device_access;
pub(super) mod drain;
pub(super) mod formation;
pub(super) mod front_link;
pub(super) mod fronts;
pub(super) mod handed_over;
pub(super) mod join;
pub(super) mod join_tokens;
pub(super) mod local;
pub(super) mod members;
pub(super) mod new_machine;
pub(super) mod obstacles;
pub(super) mod safety;
pub(super) mod setup_secrets;
pub(super) mod upgrade;
