//! Which versions can share a cluster: this release and the previous release. The feature level does not tell a
//! member's version, because a cluster keeps its level until an administrator raises it.

/// This version.
pub const VERSION: &str = env!("CARGO_PKG_VERSION");

/// The oldest version that can run beside this version.
#[must_use]
pub fn previous() -> String {
    let (major, minor) = previous_series();
    format!("{major}.{minor}.0")
}

/// Whether `version` is older than the previous release. A text that is no version is not.
#[must_use]
pub fn is_too_old(version: &str) -> bool {
    series(version).is_some_and(|series| series < previous_series())
}

/// Whether `version` is newer than the previous release.
#[must_use]
pub fn is_upgraded(version: &str) -> bool {
    series(version).is_some_and(|series| series > previous_series())
}

/// Why a member that is too old and this version do not work together.
#[must_use]
pub fn rule() -> String {
    format!("only version {} or later can run beside version {VERSION}", previous())
}

fn previous_series() -> (u32, u32) {
    let (major, minor) = series(VERSION).expect("Cargo checks the version");
    (major, minor.saturating_sub(1))
}

/// The first two numbers of a version.
fn series(version: &str) -> Option<(u32, u32)> {
    let mut numbers = version.split('.').map(str::parse);
    Some((numbers.next()?.ok()?, numbers.next()?.ok()?))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_versions_before_the_previous_release_are_too_old() {
        let previous = previous();
        for (version, expected) in [
            ("0.1.0", (true, false)),
            ("0.4.9", (true, false)),
            (&previous, (false, false)),
            (VERSION, (false, true)),
            ("0.100.0", (false, true)),
            ("", (false, false)),
        ] {
            assert_eq!((is_too_old(version), is_upgraded(version)), expected, "{version}");
        }
    }
}
