//! The flags of a receive connector: Exchange's parameter names in kebab case, and shortcuts for the common cases. The
//! cluster gets the parameters only.

use std::time::Duration;

use clap::{Args, ValueEnum};
use posthouse_proto::v1::{Connector, StringList};

use super::shortcuts::{Auth, Policy, Relay, Shortcuts, Template, Tls};
use crate::error::Failure;
use crate::parse;

/// Headings of the less common flags.
const SENDING: &str = "Senders and recipients";
const LOGINS: &str = "Logins, TLS and permissions";
const LIMITS: &str = "Limits";
const PROTOCOL: &str = "Protocol and logging";

/// Every setting of a connector.
#[derive(Clone, Debug, Default, Args)]
pub(crate) struct ConnectorFlags {
    /// Clients' addresses: address, first-last or CIDR; replaces the list
    #[arg(long, visible_alias = "from", alias = "client-ip", value_name = "RANGE", value_delimiter = ',')]
    pub(in crate::commands) remote_ip_ranges: Option<Vec<String>>,
    /// Where anonymous clients may send
    #[arg(long, value_enum)]
    relay: Option<Relay>,
    /// Whether clients log in
    #[arg(long, value_enum)]
    auth: Option<Auth>,
    /// Whether clients use TLS
    #[arg(long, value_enum, conflicts_with = "require_tls")]
    tls: Option<Tls>,
    /// Start from a common case; other flags override it
    #[arg(long, value_enum)]
    pub(crate) template: Option<Template>,
    /// Port, or ADDRESS:PORT for one address
    #[arg(long, visible_alias = "bind", value_name = "BINDING", value_delimiter = ',')]
    pub(in crate::commands) bindings: Option<Vec<String>>,
    /// Largest message, such as 50MB
    #[arg(long, visible_alias = "max-size", value_name = "SIZE", value_parser = parse::size)]
    pub(in crate::commands) max_message_size: Option<u64>,
    /// Messages per minute from one source in the whole cluster, or unlimited
    #[arg(long, visible_alias = "rate", value_name = "N", value_parser = parse::rate)]
    message_rate_limit: Option<u32>,
    /// Store each message on a second node before the 250: prefer, require or off
    #[arg(long, value_name = "WORD")]
    shadow: Option<String>,
    /// Comment
    #[arg(long, value_name = "TEXT")]
    comment: Option<String>,
    /// Whether the connector accepts connections
    #[arg(long, value_name = "BOOL", value_parser = parse::boolean)]
    enabled: Option<bool>,
    /// Recipient domains that messages may go to; empty: all
    #[arg(help_heading = SENDING, long, value_name = "DOMAIN", value_delimiter = ',')]
    allowed_recipient_domains: Option<Vec<String>>,
    /// Recipient domains that messages may not go to
    #[arg(help_heading = SENDING, long, value_name = "DOMAIN", value_delimiter = ',')]
    denied_recipient_domains: Option<Vec<String>>,
    /// Envelope sender of all messages, to which non-delivery reports go; empty: the client's. For smart hosts that
    /// compare it with From, use route set --rewrite-from
    #[arg(help_heading = SENDING, long, value_name = "ADDRESS")]
    rewrite_sender: Option<String>,
    /// Mailbox that gets a copy of every message; empty: none
    #[arg(help_heading = SENDING, long, value_name = "ADDRESS")]
    archive_to: Option<String>,
    /// Domain of a recipient postmaster without a domain
    #[arg(help_heading = SENDING, long, value_name = "DOMAIN")]
    default_domain: Option<String>,
    /// Refuse recipients in .test, .example, .invalid and .localhost
    #[arg(help_heading = SENDING, long, value_name = "BOOL", value_parser = parse::boolean)]
    reject_reserved_top_level_recipient_domains: Option<bool>,
    /// Refuse recipients in example.com, example.net and example.org
    #[arg(help_heading = SENDING, long, value_name = "BOOL", value_parser = parse::boolean)]
    reject_reserved_second_level_recipient_domains: Option<bool>,
    /// Refuse recipients in domains without a dot
    #[arg(help_heading = SENDING, long, value_name = "BOOL", value_parser = parse::boolean)]
    reject_single_label_recipient_domains: Option<bool>,
    /// none, tls, basic_auth, basic_auth_require_tls, scram_sha_256 or client_certificate
    #[arg(help_heading = LOGINS, long, value_name = "WORD", value_delimiter = ',')]
    auth_mechanism: Option<Vec<String>>,
    /// none, anonymous_users, exchange_users, partners or exchange_servers
    #[arg(help_heading = LOGINS, long, value_name = "WORD", value_delimiter = ',')]
    permission_groups: Option<Vec<String>>,
    /// Single rights in addition, such as anonymous:accept_any_recipient
    #[arg(help_heading = LOGINS, long, value_name = "WHO:RIGHT", value_delimiter = ',')]
    rights: Option<Vec<String>>,
    /// Refuse messages without TLS
    #[arg(help_heading = LOGINS, long, value_name = "BOOL", value_parser = parse::boolean)]
    require_tls: Option<bool>,
    /// Certificate, by name or `<I>issuer<S>subject`; empty: the one that matches the host name
    #[arg(help_heading = LOGINS, long, visible_alias = "cert", value_name = "NAME")]
    tls_certificate_name: Option<String>,
    /// Failed logins before the session is closed; 0: never
    #[arg(help_heading = LOGINS, long, value_name = "N", value_parser = parse::limit)]
    max_logon_failures: Option<u32>,
    /// Delay of the reply to a failed login
    #[arg(help_heading = LOGINS, long, value_name = "TIME", value_parser = parse::duration)]
    auth_tarpit_interval: Option<Duration>,
    /// Recipients of one message
    #[arg(help_heading = LIMITS, long, value_name = "N")]
    max_recipients_per_message: Option<u32>,
    /// Size of a message's header
    #[arg(help_heading = LIMITS, long, value_name = "SIZE", value_parser = parse::size)]
    max_header_size: Option<u64>,
    /// Open sessions in the whole cluster, or unlimited
    #[arg(help_heading = LIMITS, long, value_name = "N", value_parser = parse::limit)]
    max_inbound_connection: Option<u32>,
    /// Open sessions of one address in the whole cluster, or unlimited
    #[arg(help_heading = LIMITS, long, visible_alias = "max-conn-per-source", value_name = "N", value_parser = parse::limit)]
    max_inbound_connection_per_source: Option<u32>,
    /// Share of the free sessions that one address may open
    #[arg(help_heading = LIMITS, long, value_name = "PERCENT")]
    max_inbound_connection_percentage_per_source: Option<u32>,
    /// What the rate limit counts by: none, ip_address, user or all
    #[arg(help_heading = LIMITS, long, value_name = "WORD")]
    message_rate_source: Option<String>,
    /// Longest session; it ends between messages
    #[arg(help_heading = LIMITS, long, value_name = "TIME", value_parser = parse::duration)]
    connection_timeout: Option<Duration>,
    /// Longest idle time
    #[arg(help_heading = LIMITS, long, value_name = "TIME", value_parser = parse::duration)]
    connection_inactivity_timeout: Option<Duration>,
    /// Delay of replies to anonymous clients that cause errors
    #[arg(help_heading = LIMITS, long, value_name = "TIME", value_parser = parse::duration)]
    tarpit_interval: Option<Duration>,
    /// Errors before the session is closed, or unlimited
    #[arg(help_heading = LIMITS, long, value_name = "N", value_parser = parse::limit)]
    max_protocol_errors: Option<u32>,
    /// Received fields that a message may have; more are a mail loop
    #[arg(help_heading = LIMITS, long, value_name = "N")]
    max_hop_count: Option<u32>,
    /// Received fields of this cluster that a message may have; 0: any number
    #[arg(help_heading = LIMITS, long, value_name = "N")]
    max_local_hop_count: Option<u32>,
    /// Greeting, starting with 220; empty: the default one
    #[arg(help_heading = PROTOCOL, long, value_name = "TEXT")]
    banner: Option<String>,
    /// Host name in the greeting and in replies; empty: the node's own
    #[arg(help_heading = PROTOCOL, long, value_name = "NAME")]
    fqdn: Option<String>,
    /// Refuse EHLO without a domain
    #[arg(help_heading = PROTOCOL, long, value_name = "BOOL", value_parser = parse::boolean)]
    require_ehlo_domain: Option<bool>,
    /// Refuse messages with a bare CR or LF instead of repairing them
    #[arg(help_heading = PROTOCOL, long, value_name = "BOOL", value_parser = parse::boolean)]
    bare_linefeed_rejection_enabled: Option<bool>,
    /// Errors of old devices to accept: space_after_colon, helo_without_domain, repair_line_endings,
    /// address_without_brackets; empty: none
    #[arg(help_heading = PROTOCOL, long, value_name = "WORD", value_delimiter = ',')]
    leniencies: Option<Vec<String>>,
    /// SIZE in EHLO: enabled, disabled or enabled_without_value
    #[arg(help_heading = PROTOCOL, long, value_name = "WORD")]
    size_enabled: Option<String>,
    /// PIPELINING in EHLO
    #[arg(help_heading = PROTOCOL, long, value_name = "BOOL", value_parser = parse::boolean)]
    pipelining_enabled: Option<bool>,
    /// 8BITMIME in EHLO
    #[arg(help_heading = PROTOCOL, long, value_name = "BOOL", value_parser = parse::boolean)]
    eight_bit_mime_enabled: Option<bool>,
    /// ENHANCEDSTATUSCODES in EHLO
    #[arg(help_heading = PROTOCOL, long, value_name = "BOOL", value_parser = parse::boolean)]
    enhanced_status_codes_enabled: Option<bool>,
    /// CHUNKING in EHLO
    #[arg(help_heading = PROTOCOL, long, value_name = "BOOL", value_parser = parse::boolean)]
    chunking_enabled: Option<bool>,
    /// BINARYMIME in EHLO
    #[arg(help_heading = PROTOCOL, long, value_name = "BOOL", value_parser = parse::boolean)]
    binary_mime_enabled: Option<bool>,
    /// DSN in EHLO
    #[arg(help_heading = PROTOCOL, long, value_name = "BOOL", value_parser = parse::boolean)]
    delivery_status_notification_enabled: Option<bool>,
    /// SMTPUTF8 in EHLO
    #[arg(help_heading = PROTOCOL, long, value_name = "BOOL", value_parser = parse::boolean)]
    smtp_utf8_enabled: Option<bool>,
    /// LIMITS in EHLO
    #[arg(help_heading = PROTOCOL, long, value_name = "BOOL", value_parser = parse::boolean)]
    limits_enabled: Option<bool>,
    /// Refuse harmless errors of form, except those in --leniencies
    #[arg(help_heading = PROTOCOL, long, value_name = "BOOL", value_parser = parse::boolean)]
    strict_syntax: Option<bool>,
    /// What is logged of sessions: none, errors or verbose
    #[arg(help_heading = PROTOCOL, long, visible_alias = "log", value_name = "WORD")]
    protocol_logging_level: Option<String>,
    /// Log verbosely for this time, then as before; 0: stop now
    #[arg(help_heading = PROTOCOL, long, value_name = "TIME", value_parser = parse::duration)]
    protocol_logging_for: Option<Duration>,
}

impl ConnectorFlags {
    /// Whether the flags include a shortcut. Shortcuts change lists, so the connector must be read first.
    pub(crate) fn has_shortcuts(&self) -> bool {
        self.relay.is_some() || self.auth.is_some() || self.tls.is_some()
    }

    /// Whether the flags include permissions.
    pub(super) fn says_who_may(&self) -> bool {
        let lists = [&self.auth_mechanism, &self.permission_groups, &self.rights];
        self.template.is_some() || self.has_shortcuts() || lists.iter().any(|list| list.is_some())
    }

    /// The connector to store; `base` is the present one, `None` for a new one.
    ///
    /// # Errors
    /// When the flags contradict each other, or a binding cannot be read.
    pub(crate) fn connector(&self, name: &str, base: Option<&Connector>) -> Result<Connector, Failure> {
        let shortcuts = self.shortcuts();
        let mut connector = self.plain_fields(name)?;
        if connector.bindings.is_none() && matches!(self.template, Some(Template::Authenticated)) {
            connector.bindings = list(bindings(&["587".to_owned()])?);
        }
        if shortcuts.relay.is_none() && shortcuts.auth.is_none() && shortcuts.tls.is_none() {
            return Ok(connector);
        }
        let mut policy = Policy::of(&connector, base);
        if base.is_some() && connector.permission_groups.is_none() {
            policy.check_login(shortcuts)?;
        }
        policy.apply_tls(shortcuts);
        policy.check_typed(&connector, || self.origin("--tls", self.tls))?;
        policy.apply_auth(shortcuts);
        policy.check_typed(&connector, || self.origin("--auth", self.auth))?;
        policy.apply_relay(shortcuts)?;
        policy.check_typed(&connector, || self.origin("--relay", self.relay))?;
        let Policy { auth_mechanism, permission_groups, rights } = policy;
        connector.auth_mechanism =
            list(if auth_mechanism.is_empty() { vec!["none".to_owned()] } else { auth_mechanism });
        connector.permission_groups = list(permission_groups);
        connector.rights = list(rights);
        connector.require_tls = shortcuts.tls.map(|tls| tls == Tls::Required).or(connector.require_tls);
        Ok(connector)
    }

    fn shortcuts(&self) -> Shortcuts {
        let (relay, auth, tls) = match self.template {
            None => (None, None, None),
            Some(Template::AnonymousRelay) => (Some(Relay::External), Some(Auth::None), Some(Tls::Opportunistic)),
            Some(Template::InternalOnly) => (Some(Relay::Internal), Some(Auth::None), Some(Tls::Opportunistic)),
            Some(Template::Authenticated) => (None, Some(Auth::Required), Some(Tls::Required)),
            Some(Template::App) => (Some(Relay::External), Some(Auth::None), Some(Tls::Required)),
        };
        // `--require-tls` overrides the template.
        let tls = match self.require_tls {
            Some(true) => Some(Tls::Required),
            Some(false) if tls == Some(Tls::Required) => Some(Tls::Opportunistic),
            _ => tls,
        };
        let tls = if self.template.is_some() { tls } else { None };
        Shortcuts { relay: self.relay.or(relay), auth: self.auth.or(auth), tls: self.tls.or(tls) }
    }

    /// The flag that a shortcut comes from: `--relay internal`, or `--template internal-only`.
    fn origin(&self, flag: &'static str, typed: Option<impl ValueEnum>) -> (&'static str, String) {
        match typed {
            Some(value) => (flag, parse::word(&value)),
            None => ("--template", self.template.as_ref().map(parse::word).unwrap_or_default()),
        }
    }

    fn plain_fields(&self, name: &str) -> Result<Connector, Failure> {
        let flags = self.clone();
        let words = |given: &Option<Vec<String>>| given.as_ref().and_then(|given| list(parse::words(given)));
        let secs = |time: Option<Duration>| time.map(|time| time.as_secs());
        let millis = |time: Option<Duration>| time.map(|time| u64::try_from(time.as_millis()).unwrap_or(u64::MAX));
        Ok(Connector {
            name: name.to_owned(),
            comment: flags.comment,
            enabled: flags.enabled,
            bindings: match &flags.bindings {
                Some(given) => list(bindings(&parse::words(given))?),
                None => None,
            },
            remote_ip_ranges: words(&flags.remote_ip_ranges),
            auth_mechanism: words(&flags.auth_mechanism),
            permission_groups: words(&flags.permission_groups),
            rights: words(&flags.rights),
            require_tls: flags.require_tls,
            tls_certificate_name: flags.tls_certificate_name,
            banner: flags.banner,
            fqdn: flags.fqdn,
            max_message_size: flags.max_message_size,
            max_header_size: flags.max_header_size,
            max_recipients_per_message: flags.max_recipients_per_message,
            max_hop_count: flags.max_hop_count,
            max_protocol_errors: flags.max_protocol_errors,
            max_logon_failures: flags.max_logon_failures,
            max_inbound_connection: flags.max_inbound_connection,
            max_inbound_connection_per_source: flags.max_inbound_connection_per_source,
            connection_timeout_secs: secs(flags.connection_timeout),
            connection_inactivity_timeout_secs: secs(flags.connection_inactivity_timeout),
            tarpit_interval_ms: millis(flags.tarpit_interval),
            auth_tarpit_interval_ms: millis(flags.auth_tarpit_interval),
            size_enabled: flags.size_enabled.map(|word| word.trim().to_ascii_lowercase().replace('-', "_")),
            pipelining_enabled: flags.pipelining_enabled,
            eight_bit_mime_enabled: flags.eight_bit_mime_enabled,
            enhanced_status_codes_enabled: flags.enhanced_status_codes_enabled,
            reject_reserved_top_level_recipient_domains: flags.reject_reserved_top_level_recipient_domains,
            reject_reserved_second_level_recipient_domains: flags.reject_reserved_second_level_recipient_domains,
            reject_single_label_recipient_domains: flags.reject_single_label_recipient_domains,
            require_ehlo_domain: flags.require_ehlo_domain,
            max_local_hop_count: flags.max_local_hop_count,
            max_inbound_connection_percentage_per_source: flags.max_inbound_connection_percentage_per_source,
            message_rate_limit: flags.message_rate_limit,
            message_rate_source: flags.message_rate_source,
            chunking_enabled: flags.chunking_enabled,
            binary_mime_enabled: flags.binary_mime_enabled,
            delivery_status_notification_enabled: flags.delivery_status_notification_enabled,
            smtp_utf8_enabled: flags.smtp_utf8_enabled,
            limits_enabled: flags.limits_enabled,
            bare_linefeed_rejection_enabled: flags.bare_linefeed_rejection_enabled,
            strict_syntax: flags.strict_syntax,
            leniencies: words(&flags.leniencies),
            allowed_recipient_domains: words(&flags.allowed_recipient_domains),
            denied_recipient_domains: words(&flags.denied_recipient_domains),
            default_domain: flags.default_domain,
            rewrite_sender: flags.rewrite_sender,
            archive_to: flags.archive_to,
            shadow: flags.shadow,
            protocol_logging_level: flags.protocol_logging_level,
            protocol_logging_for_secs: secs(flags.protocol_logging_for),
            ..Connector::default()
        })
    }
}

fn bindings(words: &[String]) -> Result<Vec<String>, Failure> {
    let mut all = Vec::new();
    for word in words {
        let read = parse::binding(word)
            .map_err(|cause| Failure::usage(format!("--bindings \"{word}\" is not a binding"), cause, "--bind 25"))?;
        all.extend(read);
    }
    all.dedup();
    Ok(all)
}

fn list(values: Vec<String>) -> Option<StringList> {
    Some(StringList { values })
}

#[cfg(test)]
mod tests;
