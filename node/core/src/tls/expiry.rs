//! Publishes when certificates expire, as metrics.

use std::collections::BTreeSet;
use std::sync::{Mutex, PoisonError};

use metrics::{describe_gauge, gauge};

/// End of validity of a devices' server certificate, by name.
const SERVER_EXPIRY: &str = "posthouse_certificate_expiry_timestamp_seconds";
/// Start of validity of a devices' server certificate, by name.
const SERVER_START: &str = "posthouse_certificate_start_timestamp_seconds";
/// End of validity of the cluster's CA and of identities, by role and name.
const IDENTITY_EXPIRY: &str = "posthouse_identity_expiry_timestamp_seconds";

/// A certificate with its end of validity.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Expiry {
    /// `node`, `front`, `admin`, `ca` or `route`; `None` for a server certificate for devices.
    pub role: Option<&'static str>,
    pub name: String,
    /// Unix milliseconds.
    pub at_ms: i64,
    /// The start of a server certificate.
    pub from_ms: Option<i64>,
}

/// Role and name of what was published, so that the series of a deleted certificate can be removed.
static PUBLISHED: Mutex<BTreeSet<(Option<&'static str>, String)>> = Mutex::new(BTreeSet::new());

pub fn describe_metrics() {
    describe_gauge!(
        SERVER_START,
        "Start of validity of a devices' server certificate, in seconds since 1970; NaN once it was deleted."
    );
    describe_gauge!(
        SERVER_EXPIRY,
        "End of validity of a devices' server certificate, in seconds since 1970; NaN once it was deleted."
    );
    describe_gauge!(
        IDENTITY_EXPIRY,
        "End of validity of the cluster's CA, of the certificate of a node, front or administrator, or of the OAuth2 \
         secret of a route, in seconds since 1970; NaN once it is gone."
    );
}

/// Publishes these certificates, and NaN for those that were published before and are gone.
pub fn publish_expiry(certificates: Vec<Expiry>) {
    let mut published = PUBLISHED.lock().unwrap_or_else(PoisonError::into_inner);
    let before = std::mem::take(&mut *published);
    // Exact: a float holds integers up to 2^53.
    #[allow(clippy::cast_precision_loss)]
    let seconds = |ms: i64| ms as f64 / 1000.0;
    for Expiry { role, name, at_ms, from_ms } in certificates {
        set(role, &name, from_ms.map_or(f64::NAN, seconds), seconds(at_ms));
        published.insert((role, name));
    }
    for (role, name) in before.difference(&published) {
        set(*role, name, f64::NAN, f64::NAN);
    }
}

fn set(role: Option<&'static str>, name: &str, start: f64, end: f64) {
    match role {
        Some(role) => gauge!(IDENTITY_EXPIRY, "role" => role, "name" => name.to_owned()).set(end),
        None => {
            gauge!(SERVER_START, "name" => name.to_owned()).set(start);
            gauge!(SERVER_EXPIRY, "name" => name.to_owned()).set(end);
        }
    }
}
