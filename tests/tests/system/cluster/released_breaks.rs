//! What the previous release offered, and this version has removed or changed on purpose.

/// Names of fields and metrics that the tests of releases do not compare. Each needs its step under "Before you upgrade"
/// in the changelog.
const BREAKS: &[&str] = &["bare_linefeed_rejection_enabled", "connection_timeout_secs"];
/// The same for a field that only one call has lost, or describes with another type.
const REMOVED_FIELDS: &[(&str, &str)] =
    &[("ForgetLearnedRefusals", "recipient"), ("CheckNodeRequest", "whole_machine")];

pub(super) fn is_break(name: &str) -> bool {
    BREAKS.contains(&name)
}

/// `place` has the name of the call.
pub(super) fn is_removed(place: &str, name: &str) -> bool {
    REMOVED_FIELDS.iter().any(|(call, field)| place.contains(call) && *field == name)
}
