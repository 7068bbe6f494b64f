//! Changes of the configuration in words.

use posthouse_policy::state::ObjectKind;
use posthouse_proto::v1::{AuditRecord, GuardCount};

use crate::parse::grouped;
use crate::setting_values::written;
use crate::words::{or_dash, plain};

/// `changed connector printers: banner`.
pub fn change(record: &AuditRecord) -> String {
    let settings = if record.settings.is_empty() { String::new() } else { format!(": {}", record.settings.join(", ")) };
    let risk = if record.accepted_risk { " (guard overridden: --accept-risk)" } else { "" };
    format!("{}{}{risk}", record.what, settings.replace('_', "-"))
}

/// A value of a field as people write it: `50 MB`.
pub fn value(object: &str, field: &str, stored: &str) -> String {
    // The cluster's settings are texts in the form that people type.
    let kind = object.split('/').next().and_then(ObjectKind::find).filter(|kind| *kind != ObjectKind::Settings);
    let setting = kind.and_then(|kind| kind.settings().into_iter().find(|setting| setting.name == field));
    let (Some(setting), Ok(number)) = (setting, stored.parse::<u64>()) else { return or_dash(stored) };
    let text = plain(&written(setting, &number.into()));
    match text.find(['K', 'M', 'G']) {
        Some(unit) => format!("{} {}", &text[..unit], &text[unit..]),
        None => text,
    }
}
/// `771 of at most 4,096 IPv4 addresses`.
pub fn guard_words(GuardCount { addresses, addresses_max, unit }: &GuardCount) -> String {
    format!("{} of at most {} {unit}", grouped(*addresses), grouped(*addresses_max))
}
