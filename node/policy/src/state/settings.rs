//! Cluster-wide settings. To add one, add a field, its default and a row of [`SETTING_KEYS`], which has name, meaning,
//! and how to read and write the value. The certificate authorities for client certificates are stored here too but
//! have no key, because they are a file.

use std::net::IpAddr;
use std::sync::Arc;

use posthouse_smtp::mail::{AddressError, Mailbox};
use serde::{Deserialize, Serialize};

use super::apply::{Done, one};
use super::changes::connectors::pass_virtual_addresses;
use super::refusals::{invalid, not_found, revision_moved};
use super::{ClusterState, Command, ObjectKey, Refusal};
use crate::connector::RemoteIpRange;
use crate::health::{PressureSettings, Thresholds, ThresholdsError};

/// Enough for the printers of a site in several /24 networks. A /16 is more often a mistake than intended.
pub const RELAY_ADDRESSES_MAX_DEFAULT: u64 = 4096;
/// Enough for a day of a typical site, and small compared with the queue.
const KEEP_SENT_MIB_DEFAULT: u64 = 1024;
/// For longer storage use an archive.
const KEEP_SENT_HOURS_MAX: u64 = 30 * 24;
/// Most addresses that get a copy of each report; for more, use a mailing list.
const COPIES_MAX: usize = 10;
/// Limited because each range is compared with every allowlist entry.
const DHCP_RANGES_MAX: usize = 100;
/// Limited because each front checks all of them twice a second.
const VIRTUAL_ADDRESSES_MAX: usize = 16;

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

impl OnQuorumLoss {
    const ALL: [(&'static str, Self); 3] =
        [("relay", Self::Relay), ("authenticated_only", Self::AuthenticatedOnly), ("refuse", Self::Refuse)];

    fn word(self) -> &'static str {
        Self::ALL.iter().find(|(_, value)| *value == self).map_or("", |(word, _)| word)
    }

    fn parse(text: &str) -> Result<Self, String> {
        let wanted = text.trim().to_ascii_lowercase().replace('-', "_");
        let found = Self::ALL.iter().find(|(word, _)| *word == wanted);
        found.map(|(_, value)| *value).ok_or_else(|| format!("\"{text}\" is not relay, authenticated_only or refuse"))
    }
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

impl ShadowPlacement {
    const ALL: [(&'static str, Self); 3] =
        [("other_site", Self::OtherSite), ("same_site", Self::SameSite), ("any", Self::Any)];

    fn word(self) -> &'static str {
        Self::ALL.iter().find(|(_, value)| *value == self).map_or("", |(word, _)| word)
    }

    fn parse(text: &str) -> Result<Self, String> {
        let wanted = text.trim().to_ascii_lowercase().replace('-', "_");
        let found = Self::ALL.iter().find(|(word, _)| *word == wanted);
        found.map(|(_, value)| *value).ok_or_else(|| format!("\"{text}\" is not other_site, same_site or any"))
    }
}

/// Longer than a restart, and short enough that the device's user still waits at the scanner.
const SHADOW_TAKEOVER_SECS_DEFAULT: u64 = 5;
/// Three days, so that mail survives a weekend without an administrator.
const MAX_STATE_AGE_HOURS_DEFAULT: u64 = 72;

/// Cluster-wide settings.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Settings {
    /// Log index of the last change; 0: never changed.
    #[serde(skip_serializing_if = "is_zero")]
    pub revision: u64,
    /// Limit of the open-relay guard: addresses that one connector may allow to relay anywhere without `--accept-risk`.
    pub relay_addresses_max: u64,
    /// Addresses that DHCP assigns, for `allowlist lint`: another device may have such an address tomorrow.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub dhcp_ranges: Vec<RemoteIpRange>,
    /// The virtual addresses (VIPs) that devices connect to and fronts hold in turn. A range with such an address would
    /// let every client behind it relay.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub virtual_addresses: Vec<IpAddr>,
    /// Receive a copy of every non-delivery report, because many devices send from addresses that are not read, or from
    /// `<>`.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub dsn_copy_to: Vec<Mailbox>,
    /// Receives mail to `postmaster` without a domain or at a node's own name (RFC 5321 §4.5.1). If `None`, such
    /// messages stay queued.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub postmaster: Option<Mailbox>,
    /// The thresholds at which a node gets no new connections and at which it refuses messages.
    pub back_pressure: PressureSettings,
    /// PEM of the certificate authorities for client certificates; empty: none.
    #[serde(skip_serializing_if = "String::is_empty")]
    pub client_ca_pem: String,
    /// How long each node keeps sent messages for `message resend`, in hours; 0: not at all.
    #[serde(skip_serializing_if = "is_zero")]
    pub keep_sent_hours: u64,
    /// Most disk space for sent messages per node, in MiB.
    pub keep_sent_mib: u64,
    #[serde(skip_serializing_if = "is_default")]
    pub on_quorum_loss: OnQuorumLoss,
    /// How long a node relays without a quorum, in hours; after that it accepts no messages.
    #[serde(skip_serializing_if = "is_default_age")]
    pub max_state_age_hours: u64,
    /// Whether routes by MX check certificates by DANE (RFC 7672) if they do not say otherwise.
    #[serde(skip_serializing_if = "is_true")]
    pub dane: bool,
    /// Sends the reports that recipients' domains ask for (RFC 8460). `None`: none are sent.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub tls_report_sender: Option<Mailbox>,
    /// How long a node must not answer before another one delivers its messages.
    #[serde(skip_serializing_if = "is_default_takeover")]
    pub shadow_takeover_secs: u64,
    #[serde(skip_serializing_if = "is_default_placement")]
    pub shadow_placement: ShadowPlacement,
}

fn is_default(value: &OnQuorumLoss) -> bool {
    *value == OnQuorumLoss::default()
}

fn is_default_takeover(secs: &u64) -> bool {
    *secs == SHADOW_TAKEOVER_SECS_DEFAULT
}

fn is_default_placement(value: &ShadowPlacement) -> bool {
    *value == ShadowPlacement::default()
}

fn is_true(value: &bool) -> bool {
    *value
}

fn is_default_age(hours: &u64) -> bool {
    *hours == MAX_STATE_AGE_HOURS_DEFAULT
}

fn is_zero(revision: &u64) -> bool {
    *revision == 0
}

impl Default for Settings {
    fn default() -> Self {
        Self {
            revision: 0,
            relay_addresses_max: RELAY_ADDRESSES_MAX_DEFAULT,
            dhcp_ranges: Vec::new(),
            virtual_addresses: Vec::new(),
            dsn_copy_to: Vec::new(),
            postmaster: None,
            back_pressure: PressureSettings::default(),
            client_ca_pem: String::new(),
            keep_sent_hours: 0,
            keep_sent_mib: KEEP_SENT_MIB_DEFAULT,
            on_quorum_loss: OnQuorumLoss::default(),
            max_state_age_hours: MAX_STATE_AGE_HOURS_DEFAULT,
            dane: true,
            tls_report_sender: None,
            shadow_takeover_secs: SHADOW_TAKEOVER_SECS_DEFAULT,
            shadow_placement: ShadowPlacement::default(),
        }
    }
}

impl Settings {
    /// The settings after a rollback to `then`. The certificate authorities stay, because restoring old ones would undo
    /// a revocation.
    pub(super) fn rolled_back_to(&self, then: Self, revision: u64) -> Self {
        let settings = Self { revision: self.revision, client_ca_pem: self.client_ca_pem.clone(), ..then };
        if settings == *self { settings } else { Self { revision, ..settings } }
    }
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
    for (name, value) in values {
        let Some(key) = SettingKey::find(name) else {
            return Err(not_found("PH-SET-001", "setting", name, "settings list"));
        };
        let value = value.clone().unwrap_or_else(|| key.default_value());
        key.set(&mut settings, &value).map_err(|cause| {
            invalid("PH-SET-002", format!("setting \"{name}\" is not valid"), cause, "correct the value")
        })?;
        words.push(match key.value(&settings) {
            value if value.is_empty() => format!("{name} to nothing"),
            value => format!("{name} = {value}"),
        });
    }
    if settings == *state.settings {
        return Ok(Done::default());
    }
    let warnings =
        pass_virtual_addresses(state, command, &state.settings.virtual_addresses, &settings.virtual_addresses)?;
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
    let verb = if pem.is_empty() { "cleared" } else { "replaced" };
    Ok(one(ObjectKey::Settings, format!("{verb} the authorities of client certificates")))
}

fn check_revision(state: &ClusterState, command: &Command) -> Result<(), Refusal> {
    let actual = state.settings.revision;
    match command.if_revision {
        Some(wanted) if wanted != actual => Err(revision_moved("settings", "cluster", wanted, Some(actual))),
        _ => Ok(()),
    }
}

/// A setting that administrators can read and change.
pub struct SettingKey {
    pub name: &'static str,
    /// The description in `settings list`.
    pub meaning: &'static str,
    read: fn(&Settings) -> String,
    write: fn(&mut Settings, &str) -> Result<(), String>,
}

impl SettingKey {
    /// The value as text.
    #[must_use]
    pub fn value(&self, settings: &Settings) -> String {
        (self.read)(settings)
    }

    #[must_use]
    pub fn default_value(&self) -> String {
        (self.read)(&Settings::default())
    }

    /// Parses and stores a value.
    ///
    /// The reason why the value is invalid.
    pub fn set(&self, settings: &mut Settings, value: &str) -> Result<(), String> {
        (self.write)(settings, value)
    }

    #[must_use]
    pub fn find(name: &str) -> Option<&'static Self> {
        SETTING_KEYS.iter().find(|key| key.name == name)
    }

    /// Whether nodes of feature level 1 do not know a setting, and would refuse the change.
    pub(super) fn is_new(name: &str) -> bool {
        ["dane", "tls_report_sender", "shadow_takeover_secs", "shadow_placement"].contains(&name)
    }
}

fn thresholds(value: &str) -> Result<Thresholds, String> {
    value.parse().map_err(|error: ThresholdsError| error.to_string())
}

fn mailbox(value: &str) -> Result<Mailbox, String> {
    let wrong = |error: AddressError| format!("\"{value}\" is not a mailbox such as admin@corp.example: {error}");
    value.parse().map_err(wrong)
}

fn mailboxes(value: &str) -> Result<Vec<Mailbox>, String> {
    let found = listed(value).map(mailbox).collect::<Result<Vec<_>, _>>()?;
    if found.len() > COPIES_MAX {
        return Err(format!("at most {COPIES_MAX} addresses are allowed: use a mailing list"));
    }
    Ok(found)
}

/// Splits a comma-separated list; empty entries are ignored.
fn listed(value: &str) -> impl Iterator<Item = &str> {
    value.split(',').map(str::trim).filter(|word| !word.is_empty())
}

fn addresses(value: &str) -> Result<Vec<IpAddr>, String> {
    let address = |word: &str| match word.parse::<IpAddr>().map(|address| address.to_canonical()) {
        Ok(address) if !address.is_unspecified() => Ok(address),
        Ok(_) | Err(_) => Err(format!("\"{word}\" is not an address such as 10.20.0.25")),
    };
    let found = listed(value).map(address).collect::<Result<Vec<_>, _>>()?;
    if found.len() > VIRTUAL_ADDRESSES_MAX {
        return Err(format!("at most {VIRTUAL_ADDRESSES_MAX} addresses are allowed"));
    }
    Ok(found)
}

fn ranges(value: &str) -> Result<Vec<RemoteIpRange>, String> {
    let range =
        |word: &str| word.parse::<RemoteIpRange>().map_err(|error| format!("\"{word}\" is not a range: {error}"));
    let found = listed(value).map(range).collect::<Result<Vec<_>, _>>()?;
    if found.len() > DHCP_RANGES_MAX {
        return Err(format!("at most {DHCP_RANGES_MAX} ranges are allowed: use larger networks"));
    }
    Ok(found)
}

fn on_or_off(value: &str) -> Result<bool, String> {
    match value.trim().to_ascii_lowercase().as_str() {
        "on" | "true" | "yes" => Ok(true),
        "off" | "false" | "no" => Ok(false),
        _ => Err(format!("\"{value}\" is not on or off")),
    }
}

fn number(value: &str, min: u64, max: u64) -> Result<u64, String> {
    match value.parse() {
        Ok(number) if (min..=max).contains(&number) => Ok(number),
        Ok(_) | Err(_) => Err(format!("\"{value}\" is not a number from {min} to {max}")),
    }
}

/// All settings, in the order in which they are shown.
pub const SETTING_KEYS: &[SettingKey] = &[
    SettingKey {
        name: "relay_addresses_max",
        meaning: "addresses that one connector may allow to relay anywhere without --accept-risk (open-relay guard)",
        read: |settings| settings.relay_addresses_max.to_string(),
        write: |settings, value| number(value, 1, u64::from(u32::MAX)).map(|n| settings.relay_addresses_max = n),
    },
    SettingKey {
        name: "dhcp_ranges",
        meaning: "address ranges that DHCP assigns, separated by commas; allowlist lint warns of relaying entries in them",
        read: |settings| settings.dhcp_ranges.iter().map(ToString::to_string).collect::<Vec<_>>().join(","),
        write: |settings, value| ranges(value).map(|found| settings.dhcp_ranges = found),
    },
    SettingKey {
        name: "virtual_addresses",
        meaning: "virtual addresses (VIP) that devices connect to and fronts hold in turn, separated by commas",
        read: |settings| settings.virtual_addresses.iter().map(ToString::to_string).collect::<Vec<_>>().join(","),
        write: |settings, value| addresses(value).map(|found| settings.virtual_addresses = found),
    },
    SettingKey {
        name: "dsn_copy_to",
        meaning: "addresses that get a copy of each non-delivery report, also for messages from <>, separated by commas",
        read: |settings| settings.dsn_copy_to.iter().map(ToString::to_string).collect::<Vec<_>>().join(","),
        write: |settings, value| mailboxes(value).map(|found| settings.dsn_copy_to = found),
    },
    SettingKey {
        name: "postmaster",
        meaning: "address that gets mail to postmaster, also at the nodes' names; if empty, such messages stay queued",
        read: |settings| settings.postmaster.as_ref().map(ToString::to_string).unwrap_or_default(),
        write: |settings, value| {
            settings.postmaster = if value.is_empty() { None } else { Some(mailbox(value)?) };
            Ok(())
        },
    },
    SettingKey {
        name: "keep_sent_hours",
        meaning: "hours for which each node keeps sent messages for message resend; 0: not at all",
        read: |settings| settings.keep_sent_hours.to_string(),
        write: |settings, value| number(value, 0, KEEP_SENT_HOURS_MAX).map(|n| settings.keep_sent_hours = n),
    },
    SettingKey {
        name: "keep_sent_mib",
        meaning: "most MiB of sent messages that each node keeps, less if the disk is nearly full; the oldest are deleted first",
        read: |settings| settings.keep_sent_mib.to_string(),
        write: |settings, value| number(value, 1, 1 << 30).map(|n| settings.keep_sent_mib = n),
    },
    SettingKey {
        name: "on_quorum_loss",
        meaning: "what a node without a quorum does with new sessions: relay, authenticated_only or refuse",
        read: |settings| settings.on_quorum_loss.word().to_owned(),
        write: |settings, value| OnQuorumLoss::parse(value).map(|found| settings.on_quorum_loss = found),
    },
    SettingKey {
        name: "max_state_age_hours",
        meaning: "hours for which a node accepts messages without a quorum; a restart begins them again",
        read: |settings| settings.max_state_age_hours.to_string(),
        write: |settings, value| number(value, 1, 24 * 365).map(|n| settings.max_state_age_hours = n),
    },
    SettingKey {
        name: "dane",
        meaning: "on or off: whether routes by MX check the certificates that recipients' domains name by DANE",
        read: |settings| if settings.dane { "on" } else { "off" }.to_owned(),
        write: |settings, value| on_or_off(value).map(|dane| settings.dane = dane),
    },
    SettingKey {
        name: "tls_report_sender",
        meaning: "address that sends the daily TLS reports that recipients' domains ask for; if empty, none are sent",
        read: |settings| settings.tls_report_sender.as_ref().map(ToString::to_string).unwrap_or_default(),
        write: |settings, value| {
            settings.tls_report_sender = if value.is_empty() { None } else { Some(mailbox(value)?) };
            Ok(())
        },
    },
    SettingKey {
        name: "shadow_takeover_secs",
        meaning: "seconds without an answer after which another node delivers a node's messages (3 to 3600)",
        read: |settings| settings.shadow_takeover_secs.to_string(),
        write: |settings, value| number(value, 3, 3600).map(|n| settings.shadow_takeover_secs = n),
    },
    SettingKey {
        name: "shadow_placement",
        meaning: "which node gets the copies of a node's messages: other_site, same_site or any; sites are the label site",
        read: |settings| settings.shadow_placement.word().to_owned(),
        write: |settings, value| ShadowPlacement::parse(value).map(|found| settings.shadow_placement = found),
    },
    SettingKey {
        name: "back_pressure_disk_space",
        meaning: "per cent used of the spool's disk, as four thresholds: to medium/to high/back to medium/back to low",
        read: |settings| settings.back_pressure.disk_space.to_string(),
        write: |settings, value| thresholds(value).map(|four| settings.back_pressure.disk_space = four),
    },
    SettingKey {
        name: "back_pressure_inodes",
        meaning: "per cent used of the spool disk's inodes, as four thresholds",
        read: |settings| settings.back_pressure.inodes.to_string(),
        write: |settings, value| thresholds(value).map(|four| settings.back_pressure.inodes = four),
    },
    SettingKey {
        name: "back_pressure_memory",
        meaning: "per cent that the node uses of the machine's memory, or of its systemd or container limit, as four thresholds",
        read: |settings| settings.back_pressure.memory.to_string(),
        write: |settings, value| thresholds(value).map(|four| settings.back_pressure.memory = four),
    },
    SettingKey {
        name: "back_pressure_queue_length",
        meaning: "messages in one node's queue, as four thresholds; higher than Exchange's 9,999 because the queue is on disk",
        read: |settings| settings.back_pressure.queue_length.to_string(),
        write: |settings, value| thresholds(value).map(|four| settings.back_pressure.queue_length = four),
    },
    SettingKey {
        name: "back_pressure_commit_latency",
        meaning: "milliseconds that one synced write to the spool takes, as four thresholds",
        read: |settings| settings.back_pressure.commit_latency.to_string(),
        write: |settings, value| thresholds(value).map(|four| settings.back_pressure.commit_latency = four),
    },
];

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;

    #[test]
    fn every_key_takes_back_the_value_that_it_shows() {
        for key in SETTING_KEYS {
            let mut settings = Settings::default();
            key.set(&mut settings, &key.default_value()).unwrap();
            assert_eq!(settings, Settings::default(), "{}", key.name);
            assert!(key.set(&mut settings, "nonsense").is_err(), "{} takes anything", key.name);
            let same = SETTING_KEYS.iter().filter(|other| other.name == key.name).count();
            assert_eq!(same, 1, "{} is named twice", key.name);
        }
    }

    #[test]
    fn each_key_changes_a_value_of_its_own() {
        for key in SETTING_KEYS {
            let mut settings = Settings::default();
            let other = match key.name {
                "relay_addresses_max" => "7",
                "dhcp_ranges" => "10.0.0.100-10.0.0.199,10.1.0.0/24",
                "virtual_addresses" => "10.20.0.25,fd00::25",
                "dsn_copy_to" => "a@corp.example,b@corp.example",
                "postmaster" => "admin@corp.example",
                "keep_sent_hours" | "keep_sent_mib" | "max_state_age_hours" | "shadow_takeover_secs" => "48",
                "shadow_placement" => "same_site",
                "on_quorum_loss" => "authenticated_only",
                "dane" => "off",
                "tls_report_sender" => "tls@corp.example",
                _ => "11/13/12/10",
            };
            key.set(&mut settings, other).unwrap();
            assert_eq!(key.value(&settings), other);
            let changed: Vec<_> =
                SETTING_KEYS.iter().filter(|one| one.value(&settings) != one.default_value()).collect();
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
        let many = ["a@corp.example"; COPIES_MAX + 1].join(",");
        assert!(copies.set(&mut settings, &many).unwrap_err().contains("mailing list"));
    }

    #[test]
    fn missing_stored_settings_get_defaults() {
        let read: Settings = serde_json::from_str(r#"{"relay_addresses_max":7}"#).unwrap();
        assert_eq!(read, Settings { relay_addresses_max: 7, ..Settings::default() });
    }
}
