//! The table of the settings of a receive connector. Names and defaults are Exchange's, except where a comment says why
//! not.

use std::collections::BTreeSet;

use posthouse_smtp::mail::ReversePath;

use super::binding::Binding;
use super::ranges::range::RemoteIpRange;
use super::recipient_domain::RecipientDomainPattern;
use super::rights::{AuthMechanism, GrantedRight, PermissionGroup};
use super::sender::{SenderPattern, SenderRule};
use super::switches::{Leniency, MessageRateSource, OverQuota, ProtocolLoggingLevel, ShadowPolicy, SizeMode};
use super::timeout::ConnectionTimeout;
use crate::setting::Group::{Addresses, General, Limits, Protocol, Security};
use crate::setting::Kind::{
    Address, Bindings, Date, Limit, List, Milliseconds, Number, Rate, Seconds, Size, Switch, Text, Word,
};
use crate::setting::{Reach, parsed, row, settings, time_text};

const MIB: u64 = 1024 * 1024;
const DAY_SECS: u64 = 24 * 60 * 60;
const TEN_MINUTES_MS: u64 = 10 * 60 * 1000;
/// Exchange's largest number for a limit.
const NUMBER_MAX: u64 = 2_147_483_647;
/// Recipient domains in one list: each recipient is compared with all of them.
const RECIPIENT_DOMAINS_MAX: u64 = 1000;
/// The same for senders.
pub const SENDERS_MAX: usize = 1000;

settings! {
    /// A receive connector without its remote IP ranges, which are allowlist entries.
    pub struct ReceiveConnector {
        /// Unique, 1 to 64 printable characters.
        name: String = String::new();
        /// Comment
        comment: String = String::new() => row(3, Text, General).bounds(0, 1024).flag("note");
        /// Whether the connector accepts connections
        enabled: bool = true => row(1, Switch, General);
        /// Port, or ADDRESS:PORT for one address
        bindings: Vec<Binding> = Binding::everywhere(25) => row(2, Bindings, General).bounds(1, 64).short_name("bind");
        /// TLS and login mechanisms that are offered
        auth_mechanism: BTreeSet<AuthMechanism> = [AuthMechanism::Tls].into() => row(6, List, Security);
        /// Who may send: the permission groups of Exchange
        permission_groups: BTreeSet<PermissionGroup> = BTreeSet::new() => row(7, List, Security);
        /// Rights in addition to the permission groups, such as anonymous:accept_any_recipient
        rights: BTreeSet<GrantedRight> = BTreeSet::new() => row(8, List, Security).value_name("WHO:RIGHT");
        /// Refuse messages without TLS
        require_tls: bool = false => row(9, Switch, Security);
        /// Certificate, by name or `<I>issuer<S>subject`; empty: the one that matches the host name
        tls_certificate_name: Option<String> = None => row(10, Text, Security).value_name("NAME").short_name("cert");
        /// Greeting, starting with 220; empty: the default one
        banner: Option<String> = None => row(29, Text, Protocol);
        /// Host name in the greeting and in replies; empty: the node's own
        fqdn: Option<String> = None => row(4, Text, Protocol).value_name("NAME");
        // 36 MB are about 25 MB of attachments after base64.
        /// Largest message, such as 50MB
        max_message_size: u64 = 36 * MIB => row(13, Size, General).bounds(65_536, NUMBER_MAX).short_name("max-size");
        // Exchange allows 2 GB; here the header is held in memory.
        /// Size of a message's header
        max_header_size: u64 = 256 * 1024 => row(14, Size, Limits).bounds(4096, 4 * MIB);
        // Postfix's value. Exchange has 200, and most libraries do not send again to the recipients above the limit.
        /// Recipients of one message
        max_recipients_per_message: u32 = 1000 => row(15, Number, Limits).bounds(1, 512_000);
        // Exchange servers have 60; its documentation says 30 in places. RFC 5321 §6.3 recommends 100.
        /// Received fields that a message may have; more are a mail loop
        max_hop_count: u32 = 60 => row(16, Number, Limits).bounds(1, 500);
        // Exchange's documented value. Its set-up writes 5, which an application's message may reach inside the site.
        /// Received fields of this cluster that a message may have; 0: any number
        max_local_hop_count: u32 = 8 => row(17, Number, Limits).bounds(0, 50);
        /// Errors before the session is closed, or unlimited
        max_protocol_errors: u32 = 5 => row(26, Limit, Limits).bounds(0, NUMBER_MAX);
        /// Failed logins before the session is closed; 0: never
        max_logon_failures: u32 = 3 => row(11, Number, Security).bounds(0, 10);
        /// Open sessions in the whole cluster, or unlimited
        max_inbound_connection: u32 = 5000 => row(18, Limit, Limits).bounds(0, NUMBER_MAX);
        // Exchange has 20 on each server. Applications send in bursts, and most do not try again.
        /// Open sessions of one address in the whole cluster, or unlimited
        max_inbound_connection_per_source: u32 = 100
            => row(19, Limit, Limits).bounds(0, 10_000).short_name("max-conn-per-source");
        // Exchange has 2 % of one server's free sessions, which stops a busy application behind a front.
        /// Share of the free sessions that one address may open
        max_inbound_connection_percentage_per_source: u32 = 100
            => row(20, Number, Limits).bounds(1, 100).value_name("PERCENT");
        /// Messages per minute from one source in the whole cluster, or unlimited
        message_rate_limit: u32 = 0 => row(21, Rate, General).bounds(0, NUMBER_MAX).short_name("rate");
        /// What the rate limit counts by
        message_rate_source: MessageRateSource = MessageRateSource::IpAddress => row(22, Word, Limits);
        /// Longest session; it ends between messages. 0s: a day for clients that may relay, and 10m for other clients
        connection_timeout_secs: ConnectionTimeout = ConnectionTimeout(None)
            => row(24, Seconds, Limits).bounds(1, DAY_SECS);
        // RFC 5321 §4.5.3.2.7 requires 5 minutes.
        /// Time after which an idle session is closed
        connection_inactivity_timeout_secs: u64 = 300 => row(25, Seconds, Limits).bounds(1, DAY_SECS);
        /// Delay of replies to anonymous clients that cause errors
        tarpit_interval_ms: u64 = 5000 => row(23, Milliseconds, Limits).bounds(0, TEN_MINUTES_MS);
        /// Delay of the reply to a failed login
        auth_tarpit_interval_ms: u64 = 5000 => row(12, Milliseconds, Security).bounds(0, TEN_MINUTES_MS);
        /// SIZE in EHLO
        size_enabled: SizeMode = SizeMode::Enabled => row(30, Word, Protocol);
        /// PIPELINING in EHLO
        pipelining_enabled: bool = true => row(31, Switch, Protocol);
        /// 8BITMIME in EHLO
        eight_bit_mime_enabled: bool = true => row(33, Switch, Protocol);
        /// ENHANCEDSTATUSCODES in EHLO
        enhanced_status_codes_enabled: bool = true => row(36, Switch, Protocol);
        /// CHUNKING in EHLO
        chunking_enabled: bool = true => row(32, Switch, Protocol);
        // Off, unlike in Exchange, because few next hops accept such messages.
        /// BINARYMIME in EHLO
        binary_mime_enabled: bool = false => row(34, Switch, Protocol);
        /// DSN in EHLO
        delivery_status_notification_enabled: bool = true => row(35, Switch, Protocol);
        /// SMTPUTF8 in EHLO
        smtp_utf8_enabled: bool = true => row(37, Switch, Protocol);
        /// LIMITS in EHLO
        limits_enabled: bool = true => row(38, Switch, Protocol);
        /// Not the setting of this name: up to feature level 5 it is true also where nothing was set. False lets a strict
        /// connector repair line ends.
        bare_linefeed_rejection_enabled: bool = true;
        /// Refuse harmless syntax errors, except those in --leniencies
        strict_syntax: bool = false => row(44, Switch, Protocol).level(2);
        /// Errors of old devices to accept
        leniencies: BTreeSet<Leniency> = BTreeSet::new() => row(45, List, Protocol);
        /// Recipient domains that messages may go to; empty: all
        allowed_recipient_domains: BTreeSet<RecipientDomainPattern> = BTreeSet::new()
            => row(46, List, Addresses).bounds(0, RECIPIENT_DOMAINS_MAX).value_name("DOMAIN");
        /// Recipient domains that messages may not go to, even if they are allowed
        denied_recipient_domains: BTreeSet<RecipientDomainPattern> = BTreeSet::new()
            => row(47, List, Addresses).bounds(0, RECIPIENT_DOMAINS_MAX).value_name("DOMAIN");
        /// Domain of senders and recipients that have none, such as root or postmaster
        default_domain: Option<String> = None => row(5, Text, Addresses).value_name("DOMAIN");
        /// Envelope sender of all messages, to which non-delivery reports go; empty: the client's. For smart hosts that
        /// compare it with From, use route set --rewrite-from
        rewrite_sender: Option<ReversePath> = None, sparse => row(48, Address, Addresses);
        /// Mailbox that gets a copy of every message; empty: none
        archive_to: Option<ReversePath> = None => row(49, Address, Addresses).level(2);
        /// Store each message on a second node before the 250
        shadow: ShadowPolicy = ShadowPolicy::DEFAULT => row(50, Word, General).level(2);
        /// What is logged of sessions
        protocol_logging_level: ProtocolLoggingLevel = ProtocolLoggingLevel::None
            => row(27, Word, Protocol).short_name("log");
        /// Until when everything is logged whatever the level, in Unix milliseconds.
        protocol_logging_until_ms: Option<i64> = None;
        /// Refuse recipients in .test, .example, .invalid and .localhost
        reject_reserved_top_level_recipient_domains: bool = false => row(41, Switch, Addresses);
        /// Refuse recipients in example.com, example.net and example.org
        reject_reserved_second_level_recipient_domains: bool = false => row(42, Switch, Addresses);
        /// Refuse recipients in domains without a dot
        reject_single_label_recipient_domains: bool = false => row(43, Switch, Addresses);
        /// Refuse EHLO without a domain
        require_ehlo_domain: bool = false => row(40, Switch, Protocol);
        /// Quota per login, or per address without a login: recipients an hour in the whole cluster, or unlimited
        recipients_per_hour: u32 = 0 => row(51, Limit, Limits).bounds(0, NUMBER_MAX).level(3);
        /// Quota per login, or per address without a login: recipients a day in the whole cluster, or unlimited
        recipients_per_day: u32 = 0 => row(52, Limit, Limits).bounds(0, NUMBER_MAX).level(3);
        /// What happens to messages over the quota
        over_quota: OverQuota = OverQuota::Hold => row(53, Word, Limits).level(3);
        /// The setting `bare_linefeed_rejection_enabled`.
        refuses_bare_line_ends: bool = false, sparse;
        /// Also accept TLS 1.0 and 1.1, CBC ciphers and RSA key exchange, but not TLS 1.3; only for listed addresses
        old_tls: bool = false => row(54, Switch, Security).alone().level(6);
        /// The only sender addresses of its clients: ADDRESS or @DOMAIN; repeat it for several; empty: any
        senders: SenderRule = SenderRule::default()
            => row(55, List, Addresses).bounds(0, SENDERS_MAX as u64).value_name("PATTERN").flag("sender").level(6);
    }
    parts {
        /// Refuse messages with a bare CR or LF instead of repairing them, as --strict-syntax also does
        bare_linefeed_rejection_enabled: refuses_bare_line_ends => row(39, Switch, Protocol).level(6);
    }
    views {
        /// Until when sessions are logged verbosely; --protocol-logging-for sets it
        protocol_logging_until: |connector| connector.protocol_logging_until_ms.map(time_text)
            => row(28, Date, Protocol).reach(Reach::Shown);
    }
}

impl ReceiveConnector {
    /// Makes a connector as for Exchange's usage `Custom`: TLS is offered and no permission group is set, so no
    /// client may submit yet.
    #[must_use]
    pub fn new(name: impl Into<String>) -> Self {
        Self { name: name.into(), ..Self::default() }
    }
}

parsed!(Binding, GrantedRight, RecipientDomainPattern, SenderPattern);

impl crate::setting::Word for RemoteIpRange {
    fn from_word(text: &str) -> Result<Self, String> {
        text.parse().map_err(|error| format!("\"{text}\" is not a range: {error}"))
    }
}
