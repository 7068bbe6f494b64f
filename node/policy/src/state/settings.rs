//! The table of cluster-wide settings, and the changes that set them. The log and the API carry their values as texts.
//! The certificate authorities for client certificates are stored here too but have no key, because they are a file.

use std::fmt;
use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;

use posthouse_smtp::mail::Mailbox;
use serde::{Deserialize, Serialize};
use serde_json::Value;

use super::apply::{Done, one};
use super::changes::connectors::pass_virtual_addresses;
use super::refusals::{invalid, not_found, revision_moved};
use super::{AdministratorRole, AuditEvent, ClusterState, Command, ObjectKey, Refusal};
use crate::connector::RemoteIpRange;
use crate::health::{PressureSettings, Thresholds};
use crate::route::HttpProxy;
use crate::setting::Group::{Addresses, Administrators, Availability, BackPressure, General, Security};
use crate::setting::Kind::{self, Address, List, Number, Switch, Text};
use crate::setting::{Field, Record, Word, parsed, row, settings};
use crate::state::{Feature, SealedSecret, VIRTUAL_IPS_MAX, VirtualIp};

/// Enough for the printers of a site in several /24 networks. A /16 is more often a mistake than intended.
pub const RELAY_ADDRESSES_MAX_DEFAULT: u64 = 4096;
/// The key under which a change has the sealed password of `https_proxy`. Administrators cannot name it.
pub const PROXY_PASSWORD_KEY: &str = "sealed_proxy_password";
/// The same for the client secret of `oidc_client_id`.
pub const OIDC_SECRET_KEY: &str = "sealed_oidc_secret";

/// A week, so that failed messages outlast a long weekend and the search for the cause.
const KEEP_FAILED_HOURS_DEFAULT: u64 = 7 * 24;

settings! {
    /// Cluster-wide settings.
    pub struct Settings {
        /// Log index of the last change; 0: never changed.
        revision: u64 = 0, sparse;
        /// addresses that one connector may allow to relay anywhere without --accept-risk (open-relay guard)
        relay_addresses_max: u64 = RELAY_ADDRESSES_MAX_DEFAULT => row(1, Number, Security).bounds(1, u32::MAX.into());
        // Limited because each range is compared with every allowlist entry.
        /// address ranges that DHCP assigns, separated by commas; allowlist lint warns of relaying entries in them
        dhcp_ranges: Vec<RemoteIpRange> = Vec::new(), sparse
            => row(2, List, Security).bounds(0, 100).advice("use larger networks");
        /// virtual IPs that status and the open-relay guard watch, separated by commas; only vip add and vip remove move one
        virtual_addresses: Vec<IpAddr> = Vec::new(), sparse => row(3, List, General).bounds(0, VIRTUAL_IPS_MAX as u64);
        /// The virtual IPs that the machines serve. `None` until its first change: each machine keeps its own list.
        served_addresses: Option<Vec<VirtualIp>> = None, sparse;
        /// addresses that get a copy of each non-delivery report, also for messages from <>, separated by commas
        dsn_copy_to: Vec<Mailbox> = Vec::new(), sparse
            => row(4, List, Addresses).bounds(0, 10).advice("use a mailing list");
        // RFC 5321 §4.5.1.
        /// address that gets mail to postmaster, also at the nodes' names; if empty, such messages stay queued
        postmaster: Option<Mailbox> = None, sparse => row(5, Address, Addresses);
        /// The thresholds at which a node gets no new connections and at which it refuses messages.
        back_pressure: PressureSettings = PressureSettings::default();
        /// PEM of the certificate authorities for client certificates; empty: none.
        client_ca_pem: String = String::new(), sparse;
        /// hours for which each node keeps sent messages for message resend; 0: not at all
        keep_sent_hours: u64 = 0, sparse => row(6, Number, General).bounds(0, 30 * 24);
        // Enough for a day of a typical site, and small compared with the queue.
        /// most MiB of sent messages that each node keeps, less if the disk is nearly full; the oldest are deleted first
        keep_sent_mib: u64 = 1024 => row(7, Number, General).bounds(1, 1 << 30);
        /// what a node without a quorum does with new sessions: relay, authenticated_only or refuse
        on_quorum_loss: OnQuorumLoss = OnQuorumLoss::Relay, sparse => row(8, Kind::Word, Availability);
        // Three days, so that mail survives a weekend without an administrator.
        /// hours for which a node accepts messages without a quorum; a restart begins them again
        max_state_age_hours: u64 = 72, sparse => row(9, Number, Availability).bounds(1, 24 * 365);
        /// on or off: whether routes by MX check the certificates that recipients' domains name by DANE
        dane: bool = true => row(10, Switch, Security).level(2);
        /// address that sends the daily TLS reports that recipients' domains ask for; if empty, none are sent
        tls_report_sender: Option<Mailbox> = None => row(11, Address, Addresses).level(2);
        // Longer than a restart, and short enough that the device's user still waits at the scanner.
        /// seconds without an answer after which another node delivers a node's messages (3 to 3600)
        shadow_takeover_secs: u64 = 5 => row(12, Number, Availability).bounds(3, 3600).level(2);
        /// which node gets the copies of a node's messages: other_site, same_site or any; sites are the label site
        shadow_placement: ShadowPlacement = ShadowPlacement::OtherSite => row(13, Kind::Word, Availability).level(2);
        /// hours for which failed messages are kept for message resend; 0: messages that fail from now on are not kept
        keep_failed_hours: u64 = KEEP_FAILED_HOURS_DEFAULT => row(19, Number, General).bounds(0, 90 * 24).level(3);
        /// most MiB of failed messages that each node keeps, at most a tenth of its disk; takeovers do not count
        keep_failed_mib: u64 = 1024 => row(20, Number, General).bounds(1, 1 << 20).level(3);
        /// days for which reports keep their counts by device, login, sender and other names; totals stay for 400 days
        report_names_days: u64 = 400 => row(23, Number, General).bounds(1, 400).level(4);
        // Not checked here: machines know different zones, and all must apply a change alike.
        /// zone of the times that are typed into posthousectl and shown by it, such as Europe/Berlin; files and JSON have UTC
        time_zone: String = "UTC".to_owned() => row(21, Text, General).bounds(1, 64).level(3);
        /// HTTP proxy for OAuth2 tokens, OpenID Connect, MTA-STS and alerts: HOST:PORT, or USER@HOST:PORT with --password-file
        https_proxy: Option<HttpProxy> = None => row(30, Text, General).level(3);
        /// hosts and domains that nodes reach without https_proxy, separated by commas, such as corp.example
        no_proxy: Vec<String> = Vec::new() => row(31, List, General).bounds(0, 100).level(4);
        /// The password of its user, encrypted with the cluster's data key; empty: none.
        sealed_proxy_password: SealedSecret = SealedSecret::default(), sparse;
        /// receive connectors to which the role helpdesk may add single addresses, separated by commas
        helpdesk_connectors: Vec<String> = Vec::new() => row(40, List, Administrators).bounds(0, 100).level(3);
        /// the lowest role that sees subjects and headers, and searches by subject: viewer or operator
        subjects_for: SubjectsFor = SubjectsFor::Viewer => row(41, Kind::Word, Administrators).level(3);
        /// the address that people open the console at, such as `https://smtp.corp.example:8443`; if empty, that of each node
        console_url: String = String::new() => row(42, Text, Administrators).bounds(0, 300).level(3);
        /// on or off: whether people may sign in to the console with a password
        console_passwords: bool = true => row(43, Switch, Administrators).level(3);
        /// issuer of the OpenID Connect provider that people sign in to the console with; if empty, there is none
        oidc_issuer: String = String::new() => row(44, Text, Administrators).bounds(0, 300).level(3);
        /// client id of the console at that provider; its secret comes with --oidc-secret-file
        oidc_client_id: String = String::new() => row(45, Text, Administrators).bounds(0, 300).level(3);
        /// claim that decides the role, or a path to it such as realm_access.roles
        oidc_role_claim: String = "roles".to_owned() => row(46, Text, Administrators).bounds(1, 300).level(3);
        /// values of that claim with their roles, separated by commas, such as Relay.Helpdesk=helpdesk; others may not sign in
        oidc_roles: Vec<String> = Vec::new() => row(47, List, Administrators).bounds(0, 100).level(3);
        /// scopes that are requested besides openid, profile and email, separated by commas, such as groups
        oidc_scopes: Vec<String> = Vec::new() => row(48, List, Administrators).bounds(0, 20).level(4);
        /// authorities of the provider's certificate, trusted beside those of the machine; --oidc-ca-file
        oidc_tls_ca: String = String::new() => row(49, Kind::Pem, Administrators).bounds(0, 1 << 16).level(4);
        /// The client secret, encrypted with the cluster's data key; empty: none.
        sealed_oidc_secret: SealedSecret = SealedSecret::default(), sparse;
        /// The passphrase of the daily backup, encrypted with the cluster's data key; empty: there is no daily backup.
        sealed_backup_passphrase: SealedSecret = SealedSecret::default(), sparse;
        /// on or off: whether name+tag@DOMAIN follows the alias of name@DOMAIN, unless it has its own alias
        plus_addressing: bool = false => row(22, Switch, Addresses).level(4);
        /// steps of status --setup that this cluster does not need, separated by commas, such as directory,alerts
        setup_declined: Vec<SetupStep> = Vec::new() => row(24, List, General).bounds(0, 8).level(4);
    }
    parts {
        /// per cent used of the spool's disk, as four thresholds: to medium/to high/back to medium/back to low
        back_pressure_disk_space: back_pressure.disk_space => row(14, Text, BackPressure);
        /// per cent used of the spool disk's inodes, as four thresholds
        back_pressure_inodes: back_pressure.inodes => row(15, Text, BackPressure);
        /// per cent that the node uses of the machine's memory, or of its systemd or container limit, as four thresholds
        back_pressure_memory: back_pressure.memory => row(16, Text, BackPressure);
        /// messages in one node's queue, as four thresholds; higher than Exchange's 9,999 because the queue is on disk
        back_pressure_queue_length: back_pressure.queue_length => row(17, Text, BackPressure);
        /// milliseconds that one synced write to the spool takes, as four thresholds
        back_pressure_commit_latency: back_pressure.commit_latency => row(18, Text, BackPressure);
    }
}

/// What a node does with new sessions once no quorum has confirmed its state for five seconds.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum OnQuorumLoss {
    /// Relays by its last known state: losing the quorum stops changes, not mail.
    #[default]
    Relay,
    /// Accepts messages only after a login.
    AuthenticatedOnly,
    /// Accepts no messages.
    Refuse,
}

/// Which node gets the copies of a node's messages. Sites are the label `site` of nodes.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum ShadowPlacement {
    /// One at another site, if there is any.
    #[default]
    OtherSite,
    /// One at the same site, if there is any.
    SameSite,
    /// The next one.
    Any,
}

/// The lowest role that sees subjects and headers.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum SubjectsFor {
    #[default]
    Viewer,
    Operator,
}

/// A step of the first day.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum SetupStep {
    Domains,
    Route,
    Certificate,
    Devices,
    Directory,
    Alerts,
    Backup,
    TestMessage,
}

/// Spells the values of an enum. `apply` reads these words, so no version may accept more spellings than another.
macro_rules! exact_words {
    ($type:ident, $($variant:ident => $word:literal),+) => {
        impl fmt::Display for $type {
            fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                f.write_str(match self { $(Self::$variant => $word),+ })
            }
        }

        impl Word for $type {
            const CHOICES: &'static [&'static str] = &[$($word),+];

            fn from_word(text: &str) -> Result<Self, String> {
                match text.trim().to_ascii_lowercase().replace('-', "_").as_str() {
                    $($word => Ok(Self::$variant),)+
                    _ => Err(format!("\"{text}\" is not one of {}", Self::CHOICES.join(", "))),
                }
            }
        }
    };
}

exact_words!(OnQuorumLoss, Relay => "relay", AuthenticatedOnly => "authenticated_only", Refuse => "refuse");
exact_words!(ShadowPlacement, OtherSite => "other_site", SameSite => "same_site", Any => "any");
exact_words!(SubjectsFor, Viewer => "viewer", Operator => "operator");
exact_words!(
    SetupStep, Domains => "domains", Route => "route", Certificate => "certificate", Devices => "devices",
    Directory => "directory", Alerts => "alerts", Backup => "backup", TestMessage => "test_message"
);
parsed!(Thresholds);

impl ClusterState {
    /// Whether messages that fail are kept. Nodes of older levels would never delete them.
    #[must_use]
    pub fn keeps_failed(&self) -> bool {
        self.has(Feature::KeptMessages) && self.settings.keep_failed_hours > 0
    }
}

impl Settings {
    /// The first setting that a sign-in by OpenID Connect needs and lacks.
    #[must_use]
    pub fn missing_for_oidc(&self) -> Option<&'static str> {
        let needed = [
            ("oidc_issuer", self.oidc_issuer.is_empty()),
            ("oidc_client_id", self.oidc_client_id.is_empty()),
            ("oidc_roles", self.oidc_roles.is_empty()),
            ("console_url", self.console_url.is_empty()),
        ];
        needed.into_iter().find(|(_, is_missing)| *is_missing).map(|(key, _)| key)
    }

    /// For how long failed messages are kept. Switching that off deletes none before its time.
    #[must_use]
    pub fn keep_failed_for(&self) -> Duration {
        let hours = if self.keep_failed_hours == 0 { KEEP_FAILED_HOURS_DEFAULT } else { self.keep_failed_hours };
        Duration::from_secs(hours.saturating_mul(3600))
    }

    /// Whether `no_proxy` has this host, its domain, or a range with its address.
    #[must_use]
    pub fn bypasses_proxy(&self, host: &str) -> bool {
        let dotted = |name: &str| format!(".{}", name.trim_matches(['*', '.']).to_ascii_lowercase());
        self.no_proxy.iter().any(|entry| match host.parse::<IpAddr>() {
            Ok(address) => RemoteIpRange::parse(entry).is_ok_and(|parsed| parsed.range.contains(address)),
            Err(_) => dotted(host).ends_with(&dotted(entry)),
        })
    }

    /// The settings after a rollback to `then`. The certificate authorities stay, because restoring old ones would undo
    /// a revocation. So do the virtual IPs that the machines serve: another machine may have such an address by now. The
    /// daily backup stays too, so that it neither ends unnoticed nor gets a passphrase that was given up.
    pub(super) fn rolled_back_to(&self, then: Self, revision: u64) -> Self {
        let mut settings = Self { revision: self.revision, client_ca_pem: self.client_ca_pem.clone(), ..then };
        settings.sealed_backup_passphrase.clone_from(&self.sealed_backup_passphrase);
        if self.served_addresses.is_some() {
            settings.served_addresses.clone_from(&self.served_addresses);
            settings.virtual_addresses.clone_from(&self.virtual_addresses);
        }
        if settings == *self { settings } else { Self { revision, ..settings } }
    }
}

/// An entry of `oidc_roles`: the value of the claim, and its role. The name of a group may have `=` itself.
#[must_use]
pub fn role_mapping(entry: &str) -> Option<(&str, AdministratorRole)> {
    let (value, name) = entry.rsplit_once('=').filter(|(value, _)| !value.trim().is_empty())?;
    Some((value.trim(), AdministratorRole::ALL.into_iter().find(|role| role.as_str() == name.trim())?))
}

/// Changes settings by key, all or none.
pub(super) fn set(
    state: &mut ClusterState,
    command: &Command,
    revision: u64,
    values: &[(String, Option<String>)],
) -> Result<Done, Refusal> {
    check_revision(state, command)?;
    let mut settings = Settings::clone(&state.settings);
    let mut words = Vec::new();
    let password = values.iter().find(|(name, _)| name == PROXY_PASSWORD_KEY);
    for (name, value) in values.iter().filter(|(name, _)| name != PROXY_PASSWORD_KEY && name != OIDC_SECRET_KEY) {
        let Some(key) = SettingKey::find(name) else {
            return Err(not_found("PH-SET-001", "setting", name, "settings list"));
        };
        let value = value.clone().unwrap_or_else(|| key.default_value());
        key.set(&mut settings, &value).map_err(|cause| {
            invalid("PH-SET-002", format!("setting \"{name}\" is not valid"), cause, "correct the value")
        })?;
        words.push(match key.value(&settings) {
            value if value.is_empty() => format!("{name} to nothing"),
            _ if key.kind == Kind::Pem => name.clone(),
            value => format!("{name} = {value}"),
        });
    }
    match password {
        Some((_, sealed)) => {
            settings.sealed_proxy_password = SealedSecret(sealed.clone().unwrap_or_default());
            words.push("its password".to_owned());
        }
        // A password is never sent to another proxy.
        None if settings.https_proxy != state.settings.https_proxy => settings.sealed_proxy_password.0.clear(),
        None => {}
    }
    match values.iter().find(|(name, _)| name == OIDC_SECRET_KEY) {
        Some((_, sealed)) => {
            settings.sealed_oidc_secret = SealedSecret(sealed.clone().unwrap_or_default());
            words.push("the client secret".to_owned());
        }
        // A secret is never sent to another provider.
        None if settings.oidc_issuer != state.settings.oidc_issuer => settings.sealed_oidc_secret.0.clear(),
        None => {}
    }
    if settings == *state.settings {
        return Ok(Done::default());
    }
    let warnings = pass_virtual_addresses(state, command, &state.settings.virtual_ips(), &settings.virtual_addresses)?;
    settings.revision = revision;
    state.settings = Arc::new(settings);
    Ok(Done { warnings, ..one(ObjectKey::Settings, format!("set {}", words.join(", "))) })
}

/// Replaces the certificate authorities for client certificates.
pub(super) fn put_client_authorities(
    state: &mut ClusterState,
    command: &Command,
    revision: u64,
    pem: &str,
) -> Result<Done, Refusal> {
    check_revision(state, command)?;
    if state.settings.client_ca_pem == pem {
        return Ok(Done::default());
    }
    let settings = Arc::make_mut(&mut state.settings);
    pem.clone_into(&mut settings.client_ca_pem);
    settings.revision = revision;
    Ok(one(ObjectKey::Settings, AuditEvent::ClientAuthorities { is_cleared: pem.is_empty() }.to_string()))
}

/// An empty passphrase ends the daily backup.
pub(super) fn set_daily_backup(
    state: &mut ClusterState,
    command: &Command,
    revision: u64,
    sealed_passphrase: &SealedSecret,
) -> Result<Done, Refusal> {
    check_revision(state, command)?;
    if state.settings.sealed_backup_passphrase == *sealed_passphrase {
        return Ok(Done::default());
    }
    let settings = Arc::make_mut(&mut state.settings);
    settings.sealed_backup_passphrase.clone_from(sealed_passphrase);
    settings.revision = revision;
    Ok(one(ObjectKey::Settings, AuditEvent::DailyBackup { is_on: !sealed_passphrase.is_empty() }.to_string()))
}

pub(super) fn check_revision(state: &ClusterState, command: &Command) -> Result<(), Refusal> {
    let actual = state.settings.revision;
    match command.if_revision {
        Some(wanted) if wanted != actual => Err(revision_moved("settings", "cluster", wanted, Some(actual))),
        _ => Ok(()),
    }
}

/// A setting that administrators can read and change.
pub type SettingKey = Field<Settings>;

impl SettingKey {
    #[must_use]
    pub fn find(name: &str) -> Option<&'static Self> {
        Settings::fields().iter().find(|key| key.name == name)
    }

    /// The value as text.
    #[must_use]
    pub fn value(&self, settings: &Settings) -> String {
        text(&self.read(settings))
    }

    #[must_use]
    pub fn default_value(&self) -> String {
        text(&self.default)
    }

    /// Parses and stores a value.
    ///
    /// # Errors
    /// The reason why the value is invalid. Then the settings are unchanged.
    pub fn set(&'static self, settings: &mut Settings, text: &str) -> Result<(), String> {
        let (min, max) = self.bounds.unwrap_or((0, u64::MAX));
        let value: Value = match self.kind {
            Switch => match text.trim().to_ascii_lowercase().as_str() {
                "on" | "true" | "yes" => true.into(),
                "off" | "false" | "no" => false.into(),
                _ => return Err(format!("\"{text}\" is not on or off")),
            },
            Number => {
                text.parse::<u64>().map_err(|_| format!("\"{text}\" is not a number from {min} to {max}"))?.into()
            }
            List => text.split(',').map(str::trim).filter(|entry| !entry.is_empty()).collect(),
            Kind::Pem => text.trim().into(),
            _ => text.into(),
        };
        let mut changed = settings.clone();
        self.store.map_or(Ok(()), |store| store(&mut changed, &value))?;
        self.check_bounds(&changed).map_err(|error| error.to_string())?;
        *settings = changed;
        Ok(())
    }
}

fn text(value: &Value) -> String {
    match value {
        Value::Bool(is_on) => if *is_on { "on" } else { "off" }.to_owned(),
        Value::Array(entries) => entries.iter().map(text).collect::<Vec<_>>().join(","),
        Value::String(text) => text.clone(),
        other => other.to_string(),
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;

    #[test]
    fn every_key_takes_back_the_value_that_it_shows() {
        for key in Settings::fields() {
            let mut settings = Settings::default();
            key.set(&mut settings, &key.default_value()).unwrap();
            assert_eq!(settings, Settings::default(), "{}", key.name);
            let wrong = match key.name {
                "time_zone" => "",
                "oidc_tls_ca" => &"x".repeat(70_000),
                "no_proxy" | "oidc_scopes" | "helpdesk_connectors" | "oidc_roles" => &"name,".repeat(101),
                "console_url" | "oidc_issuer" | "oidc_client_id" | "oidc_role_claim" => &"x".repeat(1025),
                _ => "nonsense",
            };
            assert!(key.set(&mut settings, wrong).is_err(), "{} takes anything", key.name);
            let same = Settings::fields().iter().filter(|other| other.name == key.name).count();
            assert_eq!(same, 1, "{} is named twice", key.name);
        }
    }

    #[test]
    fn each_key_changes_a_value_of_its_own() {
        for key in Settings::fields() {
            let mut settings = Settings::default();
            let other = match key.name {
                "relay_addresses_max" => "7",
                "dhcp_ranges" => "10.0.0.100-10.0.0.199,10.1.0.0/24",
                "virtual_addresses" => "10.20.0.25,fd00::25",
                "dsn_copy_to" => "a@corp.example,b@corp.example",
                "postmaster" => "admin@corp.example",
                "keep_sent_hours" | "keep_sent_mib" | "max_state_age_hours" | "shadow_takeover_secs" => "48",
                "keep_failed_hours" | "keep_failed_mib" | "report_names_days" => "48",
                "shadow_placement" => "same_site",
                "on_quorum_loss" => "authenticated_only",
                "time_zone" => "Europe/Berlin",
                "dane" | "console_passwords" => "off",
                "subjects_for" => "operator",
                "plus_addressing" => "on",
                "console_url" => "https://smtp.corp.example:8443",
                "https_proxy" => "relay@proxy.corp.example:3128",
                "tls_report_sender" => "tls@corp.example",
                "setup_declined" => "directory,alerts",
                _ => "11/13/12/10",
            };
            key.set(&mut settings, other).unwrap();
            assert_eq!(key.value(&settings), other);
            let changed: Vec<_> =
                Settings::fields().iter().filter(|one| one.value(&settings) != one.default_value()).collect();
            assert_eq!(changed.iter().map(|one| one.name).collect::<Vec<_>>(), [key.name]);
        }
    }

    #[test]
    fn a_mailbox_has_a_domain_and_nothing_clears_it() {
        let mut settings = Settings::default();
        for name in ["dsn_copy_to", "postmaster"] {
            let key = SettingKey::find(name).unwrap();
            for bad in ["admin", "admin@", "@corp.example", "admin@corp.example x", "postmaster,admin@corp.example"] {
                assert!(key.set(&mut settings, bad).unwrap_err().contains("is not a mailbox"), "{name}: {bad}");
            }
            key.set(&mut settings, "admin@corp.example").unwrap();
            key.set(&mut settings, "").unwrap();
            assert_eq!(settings, Settings::default());
        }
        let copies = SettingKey::find("dsn_copy_to").unwrap();
        copies.set(&mut settings, " a@corp.example, b@corp.example ,").unwrap();
        assert_eq!(copies.value(&settings), "a@corp.example,b@corp.example");
        let many = ["a@corp.example"; 11].join(",");
        assert!(copies.set(&mut settings, &many).unwrap_err().contains("mailing list"));
    }

    #[test]
    fn missing_stored_settings_get_defaults() {
        let read: Settings = serde_json::from_str(r#"{"relay_addresses_max":7}"#).unwrap();
        assert_eq!(read, Settings { relay_addresses_max: 7, ..Settings::default() });
    }

    #[test]
    fn domains_and_ranges_bypass_the_proxy() {
        let settings = Settings { no_proxy: vec!["*.Corp.example".into(), "10.0.0.0/8".into()], ..Settings::default() };
        let hosts = ["corp.example", "sso.corp.example", "10.1.2.3", "othercorp.example", "11.1.2.3"];
        assert_eq!(hosts.map(|host| settings.bypasses_proxy(host)), [true, true, true, false, false]);
    }
}
