//! How long deliveries take, as histograms. Their handles are looked up once, and a value only adds to counters.

use std::time::Duration;

use metrics::{Histogram, describe_histogram, histogram};
use posthouse_outbound::Outcome;

use super::outcomes::AttemptResult;

/// From the acceptance of a message until a next hop took it.
const DELIVERY_SECONDS: &str = "posthouse_queue_delivery_seconds";
/// One attempt, by outcome.
const ATTEMPT_SECONDS: &str = "posthouse_queue_attempt_seconds";

pub(in crate::queue) fn describe() {
    describe_histogram!(DELIVERY_SECONDS, "Seconds from the acceptance of a message until a next hop took it.");
    describe_histogram!(ATTEMPT_SECONDS, "Seconds that a delivery attempt took, by outcome.");
}

pub(in crate::queue) struct DeliveryTimes {
    deliveries: Histogram,
    delivered: Histogram,
    deferred: Histogram,
    failed: Histogram,
    unreachable: Histogram,
}

impl DeliveryTimes {
    pub(in crate::queue) fn new() -> Self {
        let attempts = |outcome| histogram!(ATTEMPT_SECONDS, "outcome" => outcome);
        Self {
            deliveries: histogram!(DELIVERY_SECONDS),
            delivered: attempts("delivered"),
            deferred: attempts("deferred"),
            failed: attempts("failed"),
            unreachable: attempts("unreachable"),
        }
    }

    /// A next hop took a message that was accepted `age_ms` ago.
    pub(super) fn record_delivery(&self, age_ms: i64) {
        // A clock that was set back.
        self.deliveries.record(age_ms.max(0) as f64 / 1000.0);
    }

    /// An attempt counts as delivered if any recipient got the message.
    pub(in crate::queue) fn record_attempt(&self, result: &AttemptResult, took: Duration) {
        let has = |wanted: fn(&Outcome) -> bool| result.outcomes.iter().any(wanted);
        let histogram = if result.unreached {
            &self.unreachable
        } else if has(|outcome| matches!(outcome, Outcome::Delivered { .. })) {
            &self.delivered
        } else if has(|outcome| matches!(outcome, Outcome::Deferred { .. })) {
            &self.deferred
        } else {
            &self.failed
        };
        histogram.record(took.as_secs_f64());
    }
}
