//! Limits log lines about an address, so that one misconfigured machine does not fill the log.

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::sync::{Mutex, PoisonError};
use std::time::{Duration, Instant};

/// One line for an address within this time.
const INTERVAL: Duration = Duration::from_secs(60);
/// Addresses remembered at most. When there are more, the others are not logged.
const ADDRESSES_MAX: usize = 1024;

/// When each address was logged last.
#[derive(Debug, Default)]
pub struct LogThrottle(Mutex<BTreeMap<IpAddr, Instant>>);

impl LogThrottle {
    /// Whether a line about `address` may be written now.
    pub fn is_due(&self, address: IpAddr) -> bool {
        let mut last = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        let now = Instant::now();
        if last.get(&address).is_some_and(|at| now - *at < INTERVAL) {
            return false;
        }
        if last.len() >= ADDRESSES_MAX {
            last.retain(|_, at| now - *at < INTERVAL);
            if last.len() >= ADDRESSES_MAX {
                return false;
            }
        }
        last.insert(address, now);
        true
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_address_has_one_line_and_memory_is_bounded() {
        let throttle = LogThrottle::default();
        let logged = (0..5000_u32).filter(|number| throttle.is_due((number % 2500).to_be_bytes().into())).count();
        assert_eq!(logged, ADDRESSES_MAX);
    }
}
