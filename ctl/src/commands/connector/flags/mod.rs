//! The flags of a receive connector: those of its table of settings, and shortcuts for the common cases. The cluster
//! gets the settings only.

use std::time::Duration;

use clap::{Args, ValueEnum};
use posthouse_client::parse;
use posthouse_client::setting_flags::Given;
use posthouse_client::shortcuts::{Auth, Policy, Relay, Shortcuts, Template, Tls};
use posthouse_policy::connector::ReceiveConnector;
use posthouse_policy::setting::{Group, Reach, Record, Setting};
use posthouse_proto::v1::{Connector, StringList};
use serde_json::Value;

use crate::error::Failure;
use crate::output::flattened;

/// Every setting of a connector.
#[derive(Clone, Debug, Default, Args)]
pub(crate) struct ConnectorFlags {
    /// Clients' addresses: address, first-last or CIDR; replaces the list
    #[arg(long, visible_alias = "from", alias = "client-ip", value_name = "RANGE", value_delimiter = ',')]
    pub(in crate::commands) remote_ip_ranges: Option<Vec<String>>,
    /// Where anonymous clients may send
    #[arg(long, value_enum)]
    pub(crate) relay: Option<Relay>,
    /// Whether clients log in
    #[arg(long, value_enum)]
    pub(crate) auth: Option<Auth>,
    /// Whether clients use TLS
    #[arg(long, value_enum, conflicts_with = "require_tls")]
    pub(crate) tls: Option<Tls>,
    /// Start from a common case; other flags override it
    #[arg(long, value_enum)]
    pub(crate) template: Option<Template>,
    #[command(flatten)]
    pub(crate) settings: Given<ReceiveConnector>,
    /// Log verbosely for this time, then as before; 0: stop now
    #[arg(help_heading = Group::Protocol.title(), long, value_name = "TIME", value_parser = parse::duration)]
    protocol_logging_for: Option<Duration>,
}

impl ConnectorFlags {
    /// Whether the flags include a shortcut. Shortcuts change lists, so the connector must be read first.
    pub(crate) fn has_shortcuts(&self) -> bool {
        self.relay.is_some() || self.auth.is_some() || self.tls.is_some()
    }

    /// Whether the flags include permissions.
    pub(super) fn says_who_may(&self) -> bool {
        let lists = ["auth_mechanism", "permission_groups", "rights"];
        self.template.is_some() || self.has_shortcuts() || lists.iter().any(|list| self.settings.has(list))
    }

    /// The connector to store; `base` is the present one, `None` for a new one.
    ///
    /// # Errors
    /// When the flags contradict each other.
    pub(crate) fn connector(&self, name: &str, base: Option<&Connector>) -> Result<Connector, Failure> {
        let mut connector = Connector {
            name: name.to_owned(),
            remote_ip_ranges: self.remote_ip_ranges.as_deref().map(parse::words).and_then(list),
            protocol_logging_for_secs: self.protocol_logging_for.map(|time| time.as_secs()),
            ..self.settings.message()?
        };
        let shortcuts = self.shortcuts(connector.require_tls);
        if connector.bindings.is_none() {
            connector.bindings = self.template.and_then(Template::bindings);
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
        policy.keep_typed_passwords(&connector);
        policy.check_typed(&connector, || self.origin("--auth", self.auth))?;
        policy.apply_relay(shortcuts)?;
        policy.check_typed(&connector, || self.origin("--relay", self.relay))?;
        policy.store(shortcuts, &mut connector);
        Ok(connector)
    }

    /// A new connector that has the settings of `model` where the flags say nothing. Its ranges, comment and state are
    /// its own.
    ///
    /// # Errors
    /// When the flags contradict each other.
    pub(super) fn connector_like(&self, name: &str, model: &Connector) -> Result<Connector, Failure> {
        let mut new = self.connector(name, Some(model))?;
        // Old TLS gets a key of its own, unless the command names a certificate.
        if new.old_tls() && !model.old_tls() {
            new.tls_certificate_name.get_or_insert_default();
        }
        let (mut new, model) = (flattened(&new), flattened(model));
        let is_copied =
            |setting: &&Setting| setting.reach != Reach::Shown && !matches!(setting.name, "comment" | "enabled");
        for Setting { name, .. } in ReceiveConnector::settings().filter(is_copied) {
            if let (Some(own @ Value::Null), Some(value)) = (new.get_mut(name), model.get(name)) {
                own.clone_from(value);
            }
        }
        serde_json::from_value(new)
            .map_err(|error| Failure::usage("the settings cannot be copied", error.to_string(), ""))
    }

    fn shortcuts(&self, require_tls: Option<bool>) -> Shortcuts {
        let Shortcuts { relay, auth, tls } = self.template.map(Template::shortcuts).unwrap_or_default();
        // `--require-tls` overrides the template.
        let tls = match require_tls {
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
}

fn list(values: Vec<String>) -> Option<StringList> {
    Some(StringList { values })
}

#[cfg(test)]
mod tests;
