//! The zone of the times that people type and read: the cluster's setting `time_zone`. It is UTC until a command asks
//! the cluster, so files and JSON have UTC.

use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{PoisonError, RwLock};

use jiff::tz::TimeZone;

/// A process serves one cluster.
static ZONE: RwLock<Option<TimeZone>> = RwLock::new(None);
static WAS_ASSUMED: AtomicBool = AtomicBool::new(false);

fn known() -> Option<TimeZone> {
    ZONE.read().unwrap_or_else(PoisonError::into_inner).clone()
}

/// The zone as far as it is known.
pub fn get() -> TimeZone {
    known().unwrap_or_else(|| {
        WAS_ASSUMED.store(true, Ordering::Relaxed);
        TimeZone::UTC
    })
}

/// `Europe/Berlin`.
pub fn name() -> String {
    get().iana_name().unwrap_or("UTC").to_owned()
}

/// Whether a time was read before the zone was known.
pub fn was_assumed() -> bool {
    WAS_ASSUMED.load(Ordering::Relaxed)
}

/// Whether the cluster has been asked.
pub fn is_known() -> bool {
    known().is_some()
}

pub fn set(zone: TimeZone) {
    *ZONE.write().unwrap_or_else(PoisonError::into_inner) = Some(zone);
}
