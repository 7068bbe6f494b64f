//! The table of the settings of a route.

use std::net::IpAddr;

use posthouse_smtp::mail::Mailbox;
use posthouse_smtp::mail::header_edits::HeaderEdits;

use super::{AddressSpace, OAuthClient, RetryOverride, RouteAuth, SendTls, SmartHost};
use crate::connector::SenderPattern;
use crate::setting::Group::{Addresses, General, Limits, Protocol, Retries, Security};
use crate::setting::Kind::{
    Address, Choice, Date, Limit, List, Number, OptionalSwitch, Patterns, Pem, Seconds, Switch, Text,
};
use crate::setting::{Reach, parsed, row, settings, time_text};

const LIST_MAX: u64 = 1000;
const HEADERS_MAX: u64 = 50;
const RATE_MAX: u64 = 1_000_000;
/// One year, the longest useful interval.
const RETRY_SECS_MAX: u64 = 366 * 24 * 3600;
/// The meanings of [`SendTls::ALL`].
const TLS: &[&str] = &[
    "never",
    "if the next hop offers it",
    "always, with any certificate",
    "always, with a valid certificate for the next hop's name",
];

settings! {
    /// A send connector (route). A destination is the route's smart hosts, or by MX a recipient domain.
    pub struct SendConnector {
        /// Unique, 1 to 64 printable characters.
        name: String = String::new();
        /// Comment
        comment: String = String::new() => row(2, Text, General).bounds(0, 1024).flag("note");
        /// Whether the route is used
        enabled: bool = true => row(1, Switch, General);
        /// Recipient domains: `*`, corp.example, or `*.corp.example` with all subdomains; the arguments of route add
        address_spaces: Vec<AddressSpace> = Vec::new() => row(3, List, General).bounds(1, LIST_MAX).reach(Reach::Files);
        /// Cost; of the routes for an address space, one with --senders or --connectors comes first, then the cheapest
        cost: u32 = 1 => row(19, Number, General).bounds(1, 100);
        /// Only for messages of these senders: ADDRESS, @DOMAIN or '*'; empty: any
        senders: Vec<SenderPattern> = Vec::new()
            => row(17, List, Addresses).bounds(0, LIST_MAX).value_name("PATTERN").aliases(&["from"]);
        /// Only for messages of these receive connectors; empty: any
        connectors: Vec<String> = Vec::new() => row(18, List, Addresses).bounds(0, LIST_MAX).value_name("NAME");
        /// Deliver to the mail servers of the recipient's domain (MX records); --mx
        mx: bool = false => row(5, Switch, General).reach(Reach::Files);
        /// Next hops as HOST:PORT, with =WEIGHT for a share; those without a weight are tried last, in this order; --to
        smart_hosts: Vec<SmartHost> = Vec::new()
            => row(4, List, General).bounds(0, LIST_MAX).aliases(&["to"]).reach(Reach::Files);
        /// TLS to the next hop; if it fails, messages go in clear text with "opportunistic", and otherwise stay queued.
        /// A first login sets "verified", unless a mode is named
        tls: SendTls = SendTls::Opportunistic => row(6, Choice(TLS), Security).value_name("TLS");
        /// Whether TLS begins before the greeting: yes or no; empty: only on ports 465 and 2465
        tls_on_connect: Option<bool> = None => row(10, OptionalSwitch, Security).level(2);
        /// With --tls verified: another name that the certificate may have; empty: none
        tls_names: Vec<String> = Vec::new() => row(7, List, Security).bounds(0, LIST_MAX).value_name("NAME");
        /// With `verified`: the authorities to trust; empty: the machine's trust store and the cluster's authority.
        tls_ca_pem: String = String::new(), sparse;
        /// Client certificate, by name or `<I>issuer<S>subject`; empty: none
        tls_certificate_name: Option<String> = None, sparse
            => row(9, Text, Security).value_name("NAME").aliases(&["cert"]);
        /// The login at the smart hosts.
        auth: Option<RouteAuth> = None, sparse;
        // Exchange's MaxPerDomainOutboundConnections.
        /// Open connections to one destination, per node
        max_connections: u32 = 20 => row(20, Number, Limits).bounds(1, 1000);
        // Exchange's SmtpMaxMessagesPerConnection.
        /// Messages per connection
        max_messages_per_connection: u32 = 20 => row(21, Number, Limits).bounds(1, 10_000);
        /// Messages per minute to one destination and per node, or unlimited
        rate_per_minute: u32 = 0 => row(22, Limit, Limits).bounds(0, RATE_MAX).short_name("rate");
        /// Open connections to one destination from all nodes together, or unlimited
        max_connections_total: Option<u32> = None => row(23, Limit, Limits).bounds(1, 1000).level(2);
        /// Messages per minute to one destination from all nodes together, or unlimited
        rate_per_minute_total: Option<u32> = None => row(24, Limit, Limits).bounds(1, RATE_MAX).level(2);
        /// Messages per hour to one destination from all nodes together, or unlimited
        rate_per_hour_total: Option<u32> = None => row(25, Limit, Limits).bounds(1, RATE_MAX).level(2);
        /// Recipients per message, or unlimited; further recipients get another copy
        max_recipients_per_message: Option<u32> = None => row(26, Limit, Limits).bounds(1, 1000).level(2);
        /// Connect from this address; at most one IPv4 and one IPv6; empty: the machine decides. Every node must have
        /// the address. With only an IPv4 address, IPv6 is used only for next hops without IPv4, and the reverse
        source_addresses: Vec<IpAddr> = Vec::new()
            => row(27, List, Protocol).value_name("IP").aliases(&["source-address"]);
        /// Name in EHLO; empty: the node's name
        fqdn: Option<String> = None => row(28, Text, Protocol).value_name("NAME");
        /// Overrides of the node's retry schedule.
        retry: RetryOverride = RetryOverride::default();
        /// Send as this address, for providers that compare From with the login; names and replies are kept; empty: no
        /// change
        rewrite_from: Option<Mailbox> = None => row(29, Address, Addresses).level(2);
        /// With --mx, whether the certificates that a domain names by DANE are checked: yes or no; empty: the setting
        /// dane
        dane: Option<bool> = None => row(30, OptionalSwitch, Security).level(2);
        /// Mailbox that gets a copy of every message that is accepted for the route; empty: none
        archive_to: Option<Mailbox> = None => row(31, Address, Addresses).level(2);
        /// Header fields to remove, such as X-Mailer; not Received, From, Date or MIME fields; empty: none
        remove_headers: Vec<String> = Vec::new()
            => row(38, List, Protocol).bounds(0, HEADERS_MAX).value_name("NAME").aliases(&["remove-header"]).level(4);
        /// Header field to add, such as 'X-Site: Berlin'; it replaces the client's fields of that name; empty: none
        add_headers: Vec<String> = Vec::new()
            => row(39, Patterns, Protocol).bounds(0, HEADERS_MAX).value_name("FIELD").aliases(&["add-header"]).level(4);
        /// Leave the client's name and address out of the Received fields
        hide_client: bool = false => row(40, Switch, Protocol).alone().level(4);
        /// Recipients in 24 hours at one destination from all nodes together, or unlimited; further messages wait
        recipients_per_day_total: Option<u32> = None
            => row(41, Limit, Limits).bounds(1, 100 * RATE_MAX).aliases(&["recipients-per-day"]).level(4);
        /// Log the dialogues with next hops, without logins and content; to read them: log session --route
        protocol_log: bool = false => row(42, Switch, Protocol).alone().level(4);
    }
    parts {
        /// With --tls verified: the trusted CAs; empty: those of the machine and the cluster; --tls-ca-file
        tls_ca: tls_ca_pem => row(8, Pem, Security).reach(Reach::Files);
        /// Interval of the first 4 retries; 0: as in the node file
        glitch_retry_interval_secs: retry.glitch_retry_interval_secs
            => row(32, Seconds, Retries).bounds(1, RETRY_SECS_MAX);
        /// Interval of the next 6 retries; 0: as in the node file
        transient_failure_retry_interval_secs: retry.transient_failure_retry_interval_secs
            => row(33, Seconds, Retries).bounds(1, RETRY_SECS_MAX);
        /// Interval of all later retries; 0: as in the node file
        message_retry_interval_secs: retry.message_retry_interval_secs
            => row(34, Seconds, Retries).bounds(1, RETRY_SECS_MAX);
        /// Interval of all later retries if no next hop can be reached; 0: as in the node file
        outbound_connection_failure_retry_interval_secs: retry.outbound_connection_failure_retry_interval_secs
            => row(35, Seconds, Retries).bounds(1, RETRY_SECS_MAX);
        /// Time until an undelivered message is returned; 0: as in the node file
        message_expiration_timeout_secs: retry.message_expiration_timeout_secs
            => row(36, Seconds, Retries).bounds(1, RETRY_SECS_MAX).aliases(&["expire"]);
        /// Time until the sender is notified that a message is delayed; 0: as in the node file
        delay_notification_timeout_secs: retry.delay_notification_timeout_secs
            => row(37, Seconds, Retries).bounds(1, RETRY_SECS_MAX);
    }
    views {
        /// Log in to the smart hosts as this user, who must be allowed to send non-delivery reports; empty: no login
        auth_user: |route| route.auth.as_ref().map(|auth| auth.user.clone())
            => row(11, Text, Security).value_name("USER");
        /// ID of the OAuth2 application; Google's key names it
        oauth_client_id: |route| route.oauth().map(|client| client.client_id.clone())
            => row(12, Text, Security).value_name("ID").level(2);
        /// Token endpoint of the provider
        oauth_token_url: |route| route.oauth().map(|client| client.token_url.to_string())
            => row(13, Text, Security).value_name("URL").level(2);
        /// Scope of the access token
        oauth_scope: |route| route.oauth().map(|client| client.scope.clone())
            => row(14, Text, Security).value_name("SCOPE").level(2);
        /// HTTP proxy to the token endpoint; empty: that of the setting https_proxy
        oauth_proxy: |route| route.oauth().and_then(|client| client.proxy.clone())
            => row(15, Text, Security).value_name("HOST:PORT").level(2);
        /// Date on which the OAuth2 secret expires, for a warning 30 days before; empty: unknown
        oauth_secret_expires_at: |route| route.oauth().and_then(|client| client.secret_expires_at_ms).map(time_text)
            => row(16, Date, Security).level(2);
    }
}

impl SendConnector {
    #[must_use]
    pub fn header_edits(&self) -> HeaderEdits<'_> {
        HeaderEdits { remove: &self.remove_headers, add: &self.add_headers, hides_client: self.hide_client }
    }

    /// How the route gets access tokens, if it logs in with OAuth2.
    #[must_use]
    pub fn oauth(&self) -> Option<&OAuthClient> {
        self.auth.as_ref()?.oauth.as_ref()
    }
}

parsed!(AddressSpace, SmartHost);
