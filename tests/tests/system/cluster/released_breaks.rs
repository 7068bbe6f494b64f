//! What the previous release offered, and this version has removed or changed on purpose.

/// Names of fields and metrics that the tests of releases do not compare. Each needs its step under "Before you upgrade"
/// in the changelog.
const BREAKS: &[&str] = &[];

pub(super) fn is_break(name: &str) -> bool {
    BREAKS.contains(&name)
}
