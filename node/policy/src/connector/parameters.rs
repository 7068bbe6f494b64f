//! The parameters of a receive connector, one row each: meaning, name, type, default and, for numbers, the range. The
//! table declares the stored record and checks the ranges; the admin API reads and writes every row with
//! [`connector_parameters!`](crate::connector_parameters). A new parameter is a row here, a field of `Connector` in
//! `admin.proto`, a flag of `posthousectl connector set`, a line in `docs/exchange-parameters.md`, and the code that
//! uses it.
//!
//! Names and defaults are Exchange's, except where a constant says why not.

use std::collections::BTreeSet;

use posthouse_smtp::mail::ReversePath;
use serde::{Deserialize, Serialize};

use super::binding::Binding;
use super::receive_check::ConnectorError;
use super::recipient_domain::RecipientDomainPattern;
use super::rights::{AuthMechanism, GrantedRight, PermissionGroup};
use super::switches::{Leniency, MessageRateSource, ProtocolLoggingLevel, ShadowPolicy, SizeMode};

const MIB: u64 = 1024 * 1024;
const DAY_SECS: u64 = 24 * 60 * 60;
const TEN_MINUTES_MS: u64 = 10 * 60 * 1000;
/// Exchange's largest number for a limit.
const NUMBER_MAX: u64 = 2_147_483_647;

/// Added to range errors where 0 means unlimited.
const UNLIMITED: &str = " (0: unlimited)";

/// Exchange's 36 MB, about 25 MB of attachments after base64.
const MAX_MESSAGE_SIZE_DEFAULT: u64 = 36 * MIB;
/// Exchange servers have 60; its documentation says 30 in places. RFC 5321 §6.3 recommends 100.
const MAX_HOP_COUNT_DEFAULT: u32 = 60;
/// Exchange's documented value. Its set-up writes 5, which a message from an application may reach inside the site.
const MAX_LOCAL_HOP_COUNT_DEFAULT: u32 = 8;
/// Exchange has 2 % of one server's free sessions, which stops a busy application behind a front.
const MAX_INBOUND_CONNECTION_PERCENTAGE_PER_SOURCE_DEFAULT: u32 = 100;

/// Builds the record, its defaults, the range checks and the list of names from the rows. `$d` is a dollar sign, which
/// the inner macro needs.
macro_rules! parameters {
    ($d:tt $(
        $(#[$attribute:meta])*
        $(@$apart:ident)? $name:ident: $type:ty = $default:expr $(, from $min:literal to $max:expr, $note:expr)?;
    )+) => {
        /// A receive connector without its remote IP ranges, which are allowlist entries.
        ///
        /// Members compare digests of the serialised state: the order of fields is part of the format.
        #[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
        #[serde(default)]
        pub struct ReceiveConnector {
            /// Unique, 1 to 64 printable characters.
            pub name: String,
            $($(#[$attribute])* pub $name: $type,)+
        }

        impl ReceiveConnector {
            /// Makes a connector with Exchange's defaults for usage `Custom`: TLS is offered and no permission group is
            /// set, so no client may submit yet.
            #[must_use]
            pub fn new(name: impl Into<String>) -> Self {
                Self { name: name.into(), $($name: $default,)+ }
            }

            /// Checks each number against its range.
            pub(super) fn check_ranges(&self) -> Result<(), ConnectorError> {
                $($(in_range(stringify!($name), u64::from(self.$name), $min, $max, $note)?;)?)+
                Ok(())
            }
        }

        /// Calls a macro with the names of all parameters of a receive connector but `name`, which never changes. The
        /// word `stored` follows the name of one that the API has under other names.
        #[macro_export]
        macro_rules! connector_parameters {
            ($d callback:ident!($d($d before:tt)*)) => { $d callback!($d($d before)* $($name $($apart)?),+) };
        }
    };
}

parameters! { $
    /// Text for administrators.
    comment: String = String::new();
    /// Whether it accepts connections.
    enabled: bool = true;
    /// Addresses and ports that it is responsible for.
    bindings: Vec<Binding> = Binding::everywhere(25);
    /// TLS and login mechanisms that it offers.
    auth_mechanism: BTreeSet<AuthMechanism> = [AuthMechanism::Tls].into();
    /// Named sets of rights.
    permission_groups: BTreeSet<PermissionGroup> = BTreeSet::new();
    /// Single rights in addition to the groups.
    rights: BTreeSet<GrantedRight> = BTreeSet::new();
    /// Whether `MAIL` requires TLS.
    require_tls: bool = false;
    /// A certificate, by name or as `<I>issuer<S>subject`; `None`: the one that matches the host name.
    tls_certificate_name: Option<String> = None;
    /// The greeting, beginning with `220 `; `None`: the default one.
    banner: Option<String> = None;
    /// The name in the greeting, in replies and in `Received:`; `None`: the node's own.
    fqdn: Option<String> = None;
    /// Bytes of a message.
    max_message_size: u64 = MAX_MESSAGE_SIZE_DEFAULT, from 65_536 to NUMBER_MAX, "";
    /// Bytes of a message's header. Exchange allows 2 GB; the header is held in memory here.
    max_header_size: u64 = 256 * 1024, from 4096 to 4 * MIB, "";
    /// Recipients of one message; further ones are refused with `452`. RFC 5321 §4.5.3.1.8 requires at least 100.
    max_recipients_per_message: u32 = 200, from 1 to 512_000, "";
    /// `Received:` fields of a message; more are a mail loop.
    max_hop_count: u32 = MAX_HOP_COUNT_DEFAULT, from 1 to 500, "";
    /// `Received:` fields that this cluster wrote; 0: not checked.
    max_local_hop_count: u32 = MAX_LOCAL_HOP_COUNT_DEFAULT, from 0 to 50, " (0: not looked at)";
    /// Errors before the session is closed; 0: unlimited.
    max_protocol_errors: u32 = 5, from 0 to NUMBER_MAX, UNLIMITED;
    /// Failed logins before the session is closed; 0: unlimited.
    max_logon_failures: u32 = 3, from 0 to 10, " (0: never disconnect)";
    /// Open sessions in the whole cluster; 0: unlimited.
    max_inbound_connection: u32 = 5000, from 0 to NUMBER_MAX, UNLIMITED;
    /// Open sessions of one address in the whole cluster; 0: unlimited.
    max_inbound_connection_per_source: u32 = 20, from 0 to 10_000, UNLIMITED;
    /// Open sessions of one address, as a percentage of the connector's free sessions; 100: no such limit.
    max_inbound_connection_percentage_per_source: u32 =
        MAX_INBOUND_CONNECTION_PERCENTAGE_PER_SOURCE_DEFAULT, from 1 to 100, "";
    /// Messages per minute from one source in the whole cluster; 0: unlimited.
    message_rate_limit: u32 = 0, from 0 to NUMBER_MAX, UNLIMITED;
    /// What `message_rate_limit` counts by.
    message_rate_source: MessageRateSource = MessageRateSource::IpAddress;
    /// Longest session, in seconds. A session ends between transactions, never inside one.
    connection_timeout_secs: u64 = 600, from 1 to DAY_SECS, " seconds";
    /// Longest idle time of a session, in seconds. RFC 5321 §4.5.3.2.7 requires 5 minutes.
    connection_inactivity_timeout_secs: u64 = 300, from 1 to DAY_SECS, " seconds";
    /// Delay of replies to anonymous clients that cause errors, in milliseconds; 0: none.
    tarpit_interval_ms: u64 = 5000, from 0 to TEN_MINUTES_MS, " milliseconds (0: none)";
    /// Delay of the reply to a failed login, in milliseconds; 0: none.
    auth_tarpit_interval_ms: u64 = 5000, from 0 to TEN_MINUTES_MS, " milliseconds (0: none)";
    /// `SIZE` in `EHLO`.
    size_enabled: SizeMode = SizeMode::Enabled;
    /// `PIPELINING` in `EHLO`.
    pipelining_enabled: bool = true;
    /// `8BITMIME` in `EHLO`.
    eight_bit_mime_enabled: bool = true;
    /// `ENHANCEDSTATUSCODES` in `EHLO`.
    enhanced_status_codes_enabled: bool = true;
    /// `CHUNKING` in `EHLO`.
    chunking_enabled: bool = true;
    /// `BINARYMIME` in `EHLO`; off, unlike in Exchange, because few next hops accept such messages.
    binary_mime_enabled: bool = false;
    /// `DSN` in `EHLO`.
    delivery_status_notification_enabled: bool = true;
    /// `SMTPUTF8` in `EHLO`.
    smtp_utf8_enabled: bool = true;
    /// `LIMITS` in `EHLO` (RFC 9422).
    limits_enabled: bool = true;
    /// Refuses messages with a bare CR or LF; on, unlike in Exchange. See [`ReceiveConnector::repairs_line_endings`].
    bare_linefeed_rejection_enabled: bool = true;
    /// Refuses harmless errors of form that devices make, except those in `leniencies`.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    strict_syntax: bool = false;
    /// Protocol errors that are accepted: line ends everywhere, the others where `strict_syntax` is on.
    leniencies: BTreeSet<Leniency> = BTreeSet::new();
    /// Recipient domains that messages may go to, for every client; empty: all.
    allowed_recipient_domains: BTreeSet<RecipientDomainPattern> = BTreeSet::new();
    /// Recipient domains that messages may not go to, for every client. Overrides `allowed_recipient_domains`.
    denied_recipient_domains: BTreeSet<RecipientDomainPattern> = BTreeSet::new();
    /// The accepted domain of a recipient `postmaster` without a domain; `None`: the cluster's setting `postmaster`.
    default_domain: Option<String> = None;
    /// Replaces the envelope sender of every message but reports; `None`: the client's. See
    /// [`ReceiveConnector::sender`].
    #[serde(skip_serializing_if = "Option::is_none")]
    rewrite_sender: Option<ReversePath> = None;
    /// Gets a copy of every message; `None`: no copy. See [`ReceiveConnector::add_archive`].
    #[serde(skip_serializing_if = "Option::is_none")]
    archive_to: Option<ReversePath> = None;
    /// Whether a second node stores each message before the `250`.
    #[serde(skip_serializing_if = "ShadowPolicy::is_default")]
    shadow: ShadowPolicy = ShadowPolicy::DEFAULT;
    /// What the protocol log keeps of its sessions.
    protocol_logging_level: ProtocolLoggingLevel = ProtocolLoggingLevel::None;
    /// Until when everything is logged whatever the level, in Unix milliseconds.
    @stored protocol_logging_until_ms: Option<i64> = None;
    /// Refuses recipients in `.test`, `.example`, `.invalid` and `.localhost` with `501 5.1.4`.
    reject_reserved_top_level_recipient_domains: bool = false;
    /// Refuses recipients in `example.com`, `example.net` and `example.org` with `501 5.1.5`.
    reject_reserved_second_level_recipient_domains: bool = false;
    /// Refuses recipients in a domain of one label with `501 5.1.6`.
    reject_single_label_recipient_domains: bool = false;
    /// Refuses `EHLO` without a domain.
    require_ehlo_domain: bool = false;
}

impl Default for ReceiveConnector {
    fn default() -> Self {
        Self::new("")
    }
}

/// Numbers are reported by the name of their flag, without the unit.
fn in_range(name: &'static str, value: u64, min: u64, max: u64, note: &'static str) -> Result<(), ConnectorError> {
    let field = name.strip_suffix("_secs").or_else(|| name.strip_suffix("_ms")).unwrap_or(name);
    if (min..=max).contains(&value) { Ok(()) } else { Err(ConnectorError::OutOfRange { field, value, min, max, note }) }
}
