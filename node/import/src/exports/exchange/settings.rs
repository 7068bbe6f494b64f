//! The parameters of a receive connector that do not decide who may send: limits, timeouts and names.

use posthouse_client::{InputError, parse};
use posthouse_policy::advice::{CommandLine, command};
use posthouse_policy::connector::ConnectionTimeout;

use crate::configuration::imported::Keys;
use crate::exports::findings::Findings;
use crate::exports::record::Record;

/// Parameters with the same meaning: Exchange's name, and the values that its servers have without anyone's doing where
/// ours differ (`docs/exchange-parameters.md`).
const SETTINGS: &[(&str, &[&str])] = &[
    ("Enabled", &[]),
    ("Comment", &[]),
    ("RequireTLS", &[]),
    ("TlsCertificateName", &[]),
    ("Banner", &[]),
    ("MaxMessageSize", &[]),
    ("MaxHeaderSize", &[]),
    ("MaxRecipientsPerMessage", &[]),
    ("MaxHopCount", &["30"]),
    ("MaxLocalHopCount", &["5"]),
    ("MaxLogonFailures", &[]),
    ("MaxProtocolErrors", &[]),
    ("MaxInboundConnection", &[]),
    ("MaxInboundConnectionPerSource", &[]),
    ("MaxInboundConnectionPercentagePerSource", &["2"]),
    ("MessageRateLimit", &[]),
    ("MessageRateSource", &[]),
    ("ConnectionTimeout", &[]),
    ("ConnectionInactivityTimeout", &[]),
    ("TarpitInterval", &[]),
    ("AuthTarpitInterval", &[]),
    ("ProtocolLoggingLevel", &[]),
    ("SizeEnabled", &[]),
    ("PipeliningEnabled", &[]),
    ("ChunkingEnabled", &[]),
    ("EightBitMimeEnabled", &[]),
    ("DeliveryStatusNotificationEnabled", &[]),
    ("EnhancedStatusCodesEnabled", &[]),
    ("SmtpUtf8Enabled", &[]),
    ("BareLinefeedRejectionEnabled", &[]),
    ("RequireEHLODomain", &[]),
    ("RejectReservedTopLevelRecipientDomains", &[]),
    ("RejectReservedSecondLevelRecipientDomains", &[]),
    ("RejectSingleLabelRecipientDomains", &[]),
];

/// Parameters without a counterpart, with the values at which they do nothing.
const WITHOUT_COUNTERPART: &[(&str, &[&str], &str)] = &[
    ("OrarEnabled", &["false"], "for X.400"),
    ("LongAddressesEnabled", &["false"], "for X.400"),
    ("DomainSecureEnabled", &["false"], "a certificate can stand for a login: credential set --certificate"),
    ("TlsDomainCapabilities", &[], "for hybrid deployments"),
    ("ExtendedProtectionPolicy", &["none"], "for Windows logins"),
    ("EnableAuthGSSAPI", &["false"], "for Windows logins"),
    ("ServiceDiscoveryFqdn", &[], "for mailbox servers"),
    ("AdvertiseClientSettings", &["false"], "for webmail"),
];

/// A setting that is left to the administrator: what it is, and the arguments of `connector set NAME`.
pub(super) type LaterSetting = (String, CommandLine);

/// Adds the settings to `keys`, and returns those that are left to the administrator.
pub(super) fn settings(
    record: &Record,
    server: &str,
    original: &str,
    is_default: bool,
    keys: &mut Keys,
    findings: &mut Findings,
) -> Result<Vec<LaterSetting>, InputError> {
    let mut later = Vec::new();
    for &(name, defaults) in SETTINGS {
        let text = record.setting(name, original, findings);
        let Some(text) = text.filter(|text| !defaults.contains(&text.as_str())) else { continue };
        // The cluster's own has another one.
        if is_default && name == "ProtocolLoggingLevel" {
            continue;
        }
        let value = match name {
            "MaxMessageSize" | "MaxHeaderSize" => bytes(&text),
            "Comment" => text.split_whitespace().collect::<Vec<_>>().join(" "),
            _ if name.ends_with("Timeout") || name.ends_with("Interval") => seconds(&text),
            "TlsCertificateName" => {
                // A connector cannot name a certificate that the cluster does not have yet.
                let command = "posthousectl tls import NAME --cert FILE --key FILE";
                findings.leave(format!("the certificate {text}, with its key"), command);
                let what = format!("the certificate of connector {original}, after its import");
                later.push((what, command!("--tls-certificate-name", text)));
                continue;
            }
            _ => text,
        };
        // The cluster's own connector relays for no address, so its sessions have the same time.
        let is_usual = || parse::duration(&value).is_ok_and(|time| time.as_secs() == ConnectionTimeout(None).secs());
        if is_default && name == "ConnectionTimeout" && is_usual() {
            continue;
        }
        keys.push((snake_case(name), value.into()));
    }
    if let Some(fqdn) = record.text("Fqdn")? {
        // The name of the old server, which the new ones must not have.
        let is_own = fqdn.split('.').next().is_some_and(|host| host.eq_ignore_ascii_case(server));
        if !is_own {
            keys.push(("fqdn".to_owned(), fqdn.into()));
        }
    }
    if let Some(domain) = record.text("DefaultDomain")? {
        let what = format!("the domain of postmaster on connector {original}, once it is an accepted domain");
        later.push((what, command!("--default-domain", domain)));
    }
    for &(name, idle, why) in WITHOUT_COUNTERPART {
        let text =
            record.setting(name, original, findings).filter(|text| !idle.contains(&text.to_lowercase().as_str()));
        if let Some(text) = text {
            findings.lose(original, format!("{name} {text}"), why);
        }
    }
    Ok(later)
}

/// `MaxMessageSize` becomes `max_message_size`, and `RequireTLS` `require_tls`.
fn snake_case(name: &str) -> String {
    let name = name.replace("TLS", "Tls").replace("EHLO", "Ehlo");
    let mut out = String::new();
    for c in name.chars() {
        if c.is_ascii_uppercase() && !out.is_empty() {
            out.push('_');
        }
        out.push(c.to_ascii_lowercase());
    }
    out
}

/// `36 MB (37,748,736 bytes)` has the exact number; its separators depend on the language.
fn bytes(text: &str) -> String {
    let exact = text.split_once('(').map(|(_, exact)| exact.chars().filter(char::is_ascii_digit).collect::<String>());
    exact.filter(|digits| !digits.is_empty()).unwrap_or_else(|| text.to_owned())
}

/// CLIXML has times as `PT10M`.
fn seconds(text: &str) -> String {
    let duration = text.starts_with("PT").then(|| text.parse::<jiff::SignedDuration>().ok()).flatten();
    duration.map_or_else(|| text.to_owned(), |duration| format!("{}s", duration.as_secs()))
}
