//! Raises the limit of open files at start, because each session needs two. If the kernel allows too few, a warning is
//! logged at once and not only when the limit is reached.

use posthouse_runtime::open_files;
use tracing::warn;

use crate::config::LimitsSection;

/// One to the device, one to the backend.
const PER_SESSION: u64 = 2;
/// Parallel connection attempts, pipes, checks, node streams, logs, HTTP.
const BESIDES: u64 = 512;

/// Raises the limit to what `limits.max_connections` needs.
pub(crate) fn raise(limits: &LimitsSection) {
    let needed = needed(limits.max_connections);
    open_files::raise(needed);
    let now = open_files::limit();
    if let Some(enough_for) = shortfall(now, limits.max_connections) {
        warn!(
            open_files = now,
            needed,
            enough_for_connections = enough_for,
            fix = "LimitNOFILE= in the unit, or lower limits.max_connections",
            "the limit of open files is too low for limits.max_connections"
        );
    }
}

fn needed(connections: usize) -> u64 {
    (connections as u64).saturating_mul(PER_SESSION).saturating_add(BESIDES)
}

/// The number of connections that `limit` allows, if that is less than `connections`.
fn shortfall(limit: Option<u64>, connections: usize) -> Option<u64> {
    let limit = limit.filter(|limit| *limit < needed(connections))?;
    Some(limit.saturating_sub(BESIDES) / PER_SESSION)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_shortfall_says_what_is_possible() {
        assert_eq!(shortfall(None, 1_000_000), None, "no limit");
        assert_eq!(shortfall(Some(20_512), 10_000), None);
        assert_eq!(shortfall(Some(1_024), 10_000), Some(256));
        assert_eq!(shortfall(Some(100), 10), Some(0));
    }
}
