//! One delivery attempt: from the stored message to the reply of the next hop.

mod body_conversion;
mod delivery;
pub(super) mod dkim_keys;
pub(super) mod fence;
mod forms;
pub(super) mod idle_connections;
mod message_body;
pub(super) mod new_sender;
mod next_message;
mod other_family;
mod other_nodes;
mod other_ways;
mod outgoing;
mod shared_content;
pub(super) mod siblings;
mod transaction;
pub(super) mod worker;
pub(super) mod workload;
