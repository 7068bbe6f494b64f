//! The zone of the times that people type and read: the cluster's setting `time_zone`. It is UTC until a command asks
//! the cluster, so files and JSON have UTC.

use std::sync::OnceLock;
use std::sync::atomic::{AtomicBool, Ordering};

use jiff::tz::TimeZone;

static ZONE: OnceLock<TimeZone> = OnceLock::new();
static WAS_ASSUMED: AtomicBool = AtomicBool::new(false);

/// The zone as far as it is known.
pub fn get() -> TimeZone {
    ZONE.get().cloned().unwrap_or_else(|| {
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
    ZONE.get().is_some()
}

pub fn set(zone: TimeZone) {
    ZONE.get_or_init(|| zone);
}
