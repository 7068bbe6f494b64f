//! Divides the open files of a node, so that sessions never take those of the stores, of Raft and of deliveries. A
//! store that cannot open a file stops as if its disk had failed.

use posthouse_core::inbound::SESSIONS_MAX;
use posthouse_core::queue::QueueSettings;
use posthouse_runtime::open_files;

/// For the stores, the other members, administrators, logs, and connections that are checked or refused.
const RESERVED: usize = 640;
/// A session has its socket, and a file for a large message. A delivery has its connection, and may leave an idle one.
const FILES_EACH: usize = 2;
/// Deliveries get at most this part of the files that are not reserved.
const DELIVERY_PART: usize = 4;
/// Sessions, and deliveries, that are allowed under any limit.
const PLACES_MIN: usize = 8;

/// What a node does at a time.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct FileBudget {
    pub(super) sessions_max: usize,
    pub(super) attempts_max: usize,
}

impl FileBudget {
    pub(super) fn of_process() -> Self {
        Self::within(open_files::limit().and_then(|limit| usize::try_from(limit).ok()).unwrap_or(usize::MAX))
    }

    fn within(limit: usize) -> Self {
        let places = limit.saturating_sub(RESERVED) / FILES_EACH;
        let attempts_max = (places / DELIVERY_PART).clamp(PLACES_MIN, QueueSettings::default().attempts_max);
        Self { sessions_max: places.saturating_sub(attempts_max).clamp(PLACES_MIN, SESSIONS_MAX), attempts_max }
    }

    fn files(self) -> usize {
        RESERVED + (self.sessions_max + self.attempts_max) * FILES_EACH
    }
}

/// Raises the limit of this process, and warns if it stays too low.
pub(super) fn raise_limit() {
    let full = FileBudget::within(usize::MAX);
    open_files::raise(full.files() as u64);
    let budget = FileBudget::of_process();
    if budget != full {
        tracing::warn!(
            open_files = open_files::limit(),
            needed = full.files(),
            sessions_max = budget.sessions_max,
            deliveries_max = budget.attempts_max,
            fix = "LimitNOFILE= in the unit, or the ulimit nofile of the container",
            "the limit of open files is too low: this node allows fewer sessions"
        );
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn sessions_and_deliveries_fit_into_the_limit() {
        for (limit, sessions_max, attempts_max) in [(1_024, 144, 48), (20_000, 8_680, 1_000), (35_408, 16_384, 1_000)] {
            let budget = FileBudget::within(limit);
            assert_eq!((budget, budget.files()), (FileBudget { sessions_max, attempts_max }, limit));
        }
        assert_eq!(FileBudget::within(usize::MAX), FileBudget::within(35_408));
        assert_eq!(FileBudget::within(100), FileBudget { sessions_max: PLACES_MIN, attempts_max: PLACES_MIN });
    }
}
