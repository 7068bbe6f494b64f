//! Disks, networks and processes that fail on demand.

pub mod disk;
pub mod lost_nodes;
pub mod netns;
pub mod on_disk;
pub mod power;
pub mod slow_link;
pub mod slow_site;
pub mod slow_sync;
pub mod strace;
pub mod strikes;
