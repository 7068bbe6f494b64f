//! Limits how many refusals are kept, so that neither one client nor many fill disk and log.

use std::collections::HashMap;
use std::net::IpAddr;

use posthouse_policy::connector::ipv6_network;

/// Refusals of one address, or of one IPv6 network, that are kept in an hour.
const OF_SOURCE_MAX: u32 = 1000;
const HOUR_MS: i64 = 3_600_000;
/// Refusals of all clients that are kept in [`WINDOW_MS`].
const IN_WINDOW_MAX: u32 = 2000;
const WINDOW_MS: i64 = 10_000;
/// Addresses that are counted. When there are more, all counts begin anew.
const SOURCES_MAX: usize = 20_000;

/// What was kept lately.
#[derive(Debug, Default)]
pub(super) struct Flood {
    window: i64,
    in_window: u32,
    sources: HashMap<IpAddr, Source>,
}

#[derive(Debug, Default)]
struct Source {
    began_ms: i64,
    kept: u32,
    left_out: u32,
}

impl Flood {
    /// Whether a refusal is kept. Returns how many of the same address were not, since the last that was.
    pub(super) fn admit(&mut self, source: IpAddr, now_ms: i64) -> Option<u32> {
        let window = now_ms.div_euclid(WINDOW_MS);
        if window != self.window {
            (self.window, self.in_window) = (window, 0);
        }
        let key = ipv6_network(source).unwrap_or(source);
        if self.sources.len() >= SOURCES_MAX && !self.sources.contains_key(&key) {
            self.sources.clear();
        }
        let known = self.sources.entry(key).or_default();
        if !(0..HOUR_MS).contains(&(now_ms - known.began_ms)) {
            (known.began_ms, known.kept) = (now_ms, 0);
        }
        if self.in_window >= IN_WINDOW_MAX || known.kept >= OF_SOURCE_MAX {
            known.left_out = known.left_out.saturating_add(1);
            return None;
        }
        self.in_window += 1;
        known.kept += 1;
        Some(std::mem::take(&mut known.left_out))
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;

    #[test]
    fn a_flood_is_cut_short_and_counted() {
        let (mut flood, source) = (Flood::default(), "10.0.0.7".parse().unwrap());
        let kept = (0..2000).filter(|number| flood.admit(source, number * 100).is_some()).count();
        assert_eq!(kept, OF_SOURCE_MAX as usize);
        assert_eq!(flood.admit("10.0.0.8".parse().unwrap(), 200_000), Some(0));
        assert_eq!(flood.admit(source, HOUR_MS), Some(1000));
        let mut flood = Flood::default();
        let all = (0..5000).map(|number: u32| IpAddr::from(number.to_be_bytes()));
        assert_eq!(all.filter(|source| flood.admit(*source, 5000).is_some()).count(), IN_WINDOW_MAX as usize);
    }

    #[test]
    fn memory_is_bounded() {
        let mut flood = Flood::default();
        (0..100_000_u32).for_each(|number| {
            flood.admit(number.to_be_bytes().into(), i64::from(number));
        });
        assert!(flood.sources.len() <= SOURCES_MAX);
    }
}
