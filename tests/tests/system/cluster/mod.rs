//! Members that fail, move, are replaced and are upgraded.

mod clones;
mod drills;
mod failover;
mod host_names;
mod lost_raft_data;
mod members;
mod moved_members;
mod older_members;
mod persistence;
mod planned_work;
mod procedures;
mod released;
mod released_breaks;
mod released_console;
mod released_output;
mod replaced_disk;
pub(crate) mod rolling_upgrade;
mod sick_nodes;
mod slow_sites;
mod wrong_clock;
