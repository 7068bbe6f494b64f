//! Where the copies of a node's messages are, and which node delivers them when it is lost. Pure: each node calls these
//! functions with the replicated state and with what it observes, and proposes the changes that they return. `now_ms`
//! is a clock that continues while the machine sleeps.
//!
//! `model_tests` searches all short histories of one message for a loss or a double delivery, and `lease_model_tests`
//! for two nodes that may deliver it at once. They break each rule on purpose, and find it.
//! `docs/internals/replication.md` has the rules.

mod choice;
mod holders;
mod lease;
#[cfg(test)]
mod lease_model_tests;
#[cfg(test)]
mod model_tests;
mod primary;
mod receipt;
mod replacements;
mod safety;
mod silence;
#[cfg(test)]
mod test_cluster;
mod timer;

pub use choice::{choose_shadow, choose_successor, makes_copies, mends_placement, wants_copies};
pub use holders::{assignment_digest, deliverer_of, is_holder, may_take_alone};
pub use lease::{DELIVERY_LEASE, TAKEOVER_WAIT, has_delivery_lease};
pub use primary::{PrimaryFacts, has_lost_disk, primary_change};
pub use receipt::{Claim, Receipt, Standing, Verdict, judge};
pub use replacements::Replacements;
pub use safety::{Evidence, Inquiry, Obstacle};
pub use silence::SilenceWatch;
pub use timer::TakeoverTimer;
