//! Mail data types: addresses, envelopes, replies, trace headers and delivery status notifications. Pure: no I/O, no
//! clock, no configuration. The other modules of this crate build on these types, never the reverse.

pub mod address;
pub mod address_list;
pub mod address_repair;
pub mod convert;
pub mod display_name;
pub mod dkim;
pub mod dkim_import;
pub mod dkim_key;
pub mod dsn;
pub mod dsn_parameters;
mod dsn_recipient;
pub mod envelope;
pub mod header_edits;
pub mod header_fields;
pub mod header_firewall;
mod header_folding;
pub mod header_intake;
pub mod header_repair;
mod hop_name;
pub mod reply;
pub mod rewrite;
pub mod search;
mod tls_demand;
pub mod trace_header;

pub use address::{AddressError, BARE_POSTMASTER, Domain, ForwardPath, Mailbox, ReversePath};
pub use dsn_parameters::{Notify, OriginalRecipient, Ret};
pub use dsn_recipient::is_internal;
pub use envelope::{BodyType, Envelope, EnvelopeRecipient};
pub use hop_name::HopName;
pub use reply::{ConnectFault, EnhancedCode, Reply, ReplyCode};
pub use search::{AddressFilter, decoded_words, subject_has};
pub use tls_demand::TlsDemand;
