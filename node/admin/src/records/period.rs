//! The period of a report, or of a search in the audit trail.

use std::ops::Range;

use posthouse_runtime::clock::now_ms;
use posthouse_storage::journal::{DAY_MS, HOUR_MS};
use tonic::Status;

use crate::problem::reject;

pub(crate) const INVALID: &str = "PH-REPORT-001";

/// The period of a request: 30 days unless it has a beginning.
pub(crate) fn period(since_ms: Option<i64>, until_ms: Option<i64>) -> Result<Range<i64>, Status> {
    let end = until_ms.unwrap_or(i64::MAX).max(0);
    let period = since_ms.unwrap_or_else(|| end.min(now_ms()) - 30 * DAY_MS).max(0)..end;
    if period.is_empty() || period.start > now_ms() + HOUR_MS {
        return Err(reject(INVALID, "the period is empty", "it must begin in the past, and before its end"));
    }
    Ok(period)
}
