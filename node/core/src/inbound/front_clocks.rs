//! Refuses PROXY headers that are replayed after a restart of this node. Nonces are kept in memory only. On disk the
//! node keeps, for each signing key, the offset between the front's clock and its own. After a restart it computes what
//! the front's clock showed at that moment, and refuses every header signed before. So clocks that differ do not refuse
//! fresh headers, and a key that was never used here needs no check, because no header of it can be replayed. The time
//! of the start is computed from the time since then, because a machine may boot with a wrong clock and correct it
//! later.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use posthouse_runtime::durable_file::{self, Access};
use posthouse_runtime::shutdown::run_blocking;
use posthouse_runtime::tick::tick;

/// Milliseconds by which a front's clock is ahead of ours, by key.
type Ahead = BTreeMap<String, i64>;

/// Smallest change of a clock offset that is recorded, in milliseconds. Smaller ones are not worth a write.
const STEP_MS: i64 = 100;
/// How long all headers must seem to come from a slower clock before a smaller offset is recorded. A single such header
/// was only delayed on its way.
const SET_BACK_AFTER_MS: i64 = 60_000;
/// How often changed offsets are written.
const WRITE_INTERVAL: Duration = Duration::from_secs(1);
/// Keys whose offsets are kept. Each front has one or two.
const KEYS_MAX: usize = 1024;

/// Clock offsets of the fronts, kept in one small file.
pub(super) struct FrontClocks {
    path: PathBuf,
    /// In milliseconds of [`posthouse_runtime::clock::uptime_ms`].
    started_up_ms: u64,
    /// Offsets that the previous process wrote.
    before: Arc<Ahead>,
    clocks: Mutex<Clocks>,
}

#[derive(Default)]
struct Clocks {
    ahead: Arc<Ahead>,
    /// When a header last arrived without delay, by our clock.
    confirmed_ms: BTreeMap<String, i64>,
}

impl FrontClocks {
    /// Reads the offsets that the previous process wrote; none if the file is missing or unreadable. This process
    /// started at `up_ms`.
    pub(super) fn load(path: PathBuf, up_ms: u64) -> Self {
        let ahead = match std::fs::read(&path) {
            Ok(text) => serde_json::from_slice(&text).unwrap_or_else(|error| {
                tracing::warn!(path = %path.display(), %error, "the fronts' clocks cannot be read");
                Ahead::new()
            }),
            Err(error) if error.kind() == std::io::ErrorKind::NotFound => Ahead::new(),
            Err(error) => {
                tracing::warn!(path = %path.display(), %error, "the fronts' clocks cannot be read");
                Ahead::new()
            }
        };
        let before = Arc::new(ahead);
        let clocks = Clocks { ahead: Arc::clone(&before), ..Clocks::default() };
        Self { path, started_up_ms: up_ms, before, clocks: Mutex::new(clocks) }
    }

    /// Whether a header was signed before this process started, by its front's clock. It may then be a replay.
    pub(super) fn is_from_before(&self, key: &str, signed_ms: i64, now_ms: i64, up_ms: u64) -> bool {
        let Some(ahead) = self.before.get(key) else { return false };
        let running_ms = i64::try_from(up_ms.saturating_sub(self.started_up_ms)).unwrap_or(i64::MAX);
        signed_ms <= now_ms.saturating_sub(running_ms).saturating_add(*ahead).saturating_sub(STEP_MS)
    }

    fn now(&self) -> Arc<Ahead> {
        Arc::clone(&self.clocks.lock().unwrap_or_else(PoisonError::into_inner).ahead)
    }

    /// Updates the clock offset from a verified header: when it was signed, and when it arrived.
    pub(super) fn saw(&self, key: &str, signed_ms: i64, now_ms: i64) {
        let found = signed_ms.saturating_sub(now_ms);
        let mut clocks = self.clocks.lock().unwrap_or_else(PoisonError::into_inner);
        let Clocks { ahead, confirmed_ms } = &mut *clocks;
        let known = ahead.get(key).copied();
        let confirmed = confirmed_ms.entry(key.to_owned()).or_insert(now_ms);
        if known.is_some_and(|known| found < known - STEP_MS && now_ms - *confirmed < SET_BACK_AFTER_MS) {
            return;
        }
        *confirmed = now_ms;
        if known.is_some_and(|known| (known - found).abs() < STEP_MS) {
            return;
        }
        if confirmed_ms.len() > KEYS_MAX {
            confirmed_ms.clear();
            *ahead = Arc::default();
        }
        Arc::make_mut(ahead).insert(key.to_owned(), found);
    }

    /// Writes changed offsets. A node that is killed loses at most the changes of the last second.
    pub(super) async fn keep(self: Arc<Self>) {
        let mut written = self.now();
        loop {
            tick(WRITE_INTERVAL).await;
            let now = self.now();
            if now == written {
                continue;
            }
            let (path, ahead) = (self.path.clone(), Arc::clone(&now));
            match run_blocking(move || store(&path, &ahead)).await {
                Ok(()) => written = now,
                Err(error) => tracing::debug!(%error, "the fronts' clocks cannot be written yet"),
            }
        }
    }
}

fn store(path: &Path, ahead: &Ahead) -> std::io::Result<()> {
    durable_file::replace(path, Access::Umask, &serde_json::to_vec(ahead)?)
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;

    const NOW: i64 = 1_800_000_000_000;
    const UP: u64 = 30_000;

    fn load(path: PathBuf) -> FrontClocks {
        FrontClocks::load(path, UP)
    }

    /// A restarted node that received headers of two fronts, whose clocks are five seconds slow and fast.
    fn restarted() -> FrontClocks {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("front-clocks.json");
        let before = load(path.clone());
        before.saw("slow", NOW - 5_000, NOW);
        before.saw("fast", NOW + 5_000, NOW);
        store(&path, &before.now()).unwrap();
        load(path)
    }

    #[test]
    fn after_a_restart_what_was_signed_before_is_refused_and_what_is_fresh_is_not() {
        let clocks = restarted();
        for (key, ahead) in [("slow", -5_000), ("fast", 5_000)] {
            // The process started at NOW + 400.
            let is_from_before = |signed| clocks.is_from_before(key, signed + ahead, NOW + 600, UP + 200);
            assert!(is_from_before(NOW), "{key}: before");
            assert!(!is_from_before(NOW + 600), "{key}: after");
        }
        assert!(!clocks.is_from_before("new", NOW - 9_000, NOW + 600, UP + 200), "never used here");
    }

    #[test]
    fn a_clock_that_is_set_back_after_the_start_refuses_no_fresh_header() {
        const FAST: i64 = 2 * 3_600_000;
        let clocks = restarted();
        let is_from_before = |signed, now, up| clocks.is_from_before("slow", signed - 5_000, now, UP + up);
        assert!(is_from_before(NOW, NOW + FAST, 0), "two hours fast, as at its start");
        assert!(!is_from_before(NOW + 10_000, NOW + 10_000, 10_000), "set right ten seconds later");
        assert!(is_from_before(NOW - 1_000, NOW + 10_000, 10_000), "what was overheard before is still refused");
    }

    #[test]
    fn delays_on_the_way_change_nothing_and_a_clock_that_was_set_does() {
        let clocks = load(PathBuf::from("/nonexistent/front-clocks.json"));
        clocks.saw("k", NOW, NOW);
        let first = clocks.now();
        clocks.saw("k", NOW, NOW + STEP_MS - 1);
        assert!(Arc::ptr_eq(&first, &clocks.now()));
        clocks.saw("k", NOW, NOW + 20_000);
        assert!(Arc::ptr_eq(&first, &clocks.now()), "it was late");
        clocks.saw("k", NOW + 3_000, NOW);
        assert_eq!(clocks.now()["k"], 3_000, "no header comes before it was signed");
        clocks.saw("k", NOW + SET_BACK_AFTER_MS, NOW + SET_BACK_AFTER_MS);
        assert_eq!(clocks.now()["k"], 0, "nothing else for a minute: it was set back");
    }
}
