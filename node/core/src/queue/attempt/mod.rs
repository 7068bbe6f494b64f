//! One delivery attempt: from the stored message to the reply of the next hop.

mod body_conversion;
mod delivery;
pub(super) mod dkim_keys;
pub(super) mod fence;
pub(super) mod idle_connections;
mod message_body;
mod next_message;
mod outgoing;
mod transaction;
pub(super) mod worker;
