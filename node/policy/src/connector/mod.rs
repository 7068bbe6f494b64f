//! Who may connect, submit and relay: receive connectors and their remote IP ranges, the table that selects a
//! connector, the relay decision and its explanation, and the open-relay guard.
//!
//! Pure: no I/O, no clock, no randomness. The current time is the argument `now_ms` (unix milliseconds), and
//! credentials are passed as [`CredentialFacts`].

mod addressing;
mod binding;
mod entry_text;
mod exception;
mod explain;
mod guard;
mod names;
mod parameters;
#[cfg(test)]
mod parameters_tests;
mod permission;
mod ranges;
mod receive;
mod receive_check;
mod recipient_domain;
mod reserved;
mod rights;
mod sender;
mod switches;
mod timeout;

pub use addressing::{Addressed, address, aliased_name, expansion_of, rewrite_of, sender_of, with_new_author};
pub use binding::Binding;
pub use entry_text::{EntryTextError, check_entry_text};
pub use exception::Exception;
pub use explain::{Explanation, Query, SMTP_PORT, Step, StepKind, explain};
pub use guard::{GuardRefusal, Guarded, RELAY_ADDRESSES_MAX, check as open_relay_guard, counts as guard_counts};
pub(crate) use names::{is_certificate_name, is_host_name, is_object_name};
pub use parameters::{ReceiveConnector, SENDERS_MAX};
pub use permission::{
    Client, CredentialFacts, Decision, DomainKind, Domains, Reason, Reasons, Standing, Verdict, addressee, decide_auth,
    decide_mail, decide_rcpt, is_our_postmaster,
};
pub use ranges::conflict::{RangeConflict, conflict};
pub use ranges::range::{ParsedRange, RangeError, Relation, RemoteIpRange, canonical_ip, ipv6_network};
pub use ranges::table::{AllowlistRange, Candidate, CandidateResult, ConnectorTable, Hit, Match};
pub(crate) use receive::add_copy;
pub use receive_check::ConnectorError;
pub use recipient_domain::{RecipientDomainError, RecipientDomainPattern, reaches_beyond};
pub use rights::{
    AuthMechanism, GrantedRight, PermissionGroup, Principal, Right, Rights, UnknownWord, effective_rights, parse_words,
};
pub(crate) use rights::{folded, unknown, words};
pub use sender::{SenderPattern, SenderRule, has_more_senders};
pub use switches::{Leniency, MessageRateSource, OverQuota, ProtocolLoggingLevel, ShadowPolicy, SizeMode};
pub use timeout::ConnectionTimeout;
