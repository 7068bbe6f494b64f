//! Reports: counts by period, and by the names of one dimension.

use std::cmp::Reverse;
use std::net::IpAddr;
use std::ops::Range;

use jiff::tz::TimeZone;
use jiff::{Timestamp, Unit};
use posthouse_proto::v1;
use posthouse_runtime::clock::{now_ms, rfc3339};
use posthouse_storage::journal::{DAY_MS, Gap, GapCause, HOUR_MS, JournalError, JournalStore, Kind};
use posthouse_storage::sums::{Count, Counts, DELIVERY_BOUNDS_MS, Dimension, OTHER, Reports};
use tonic::Status;

use super::device_names;
use super::period::{INVALID, period};
use super::reading::{Reading, gap_out};
use crate::context::Context;
use crate::input;
use crate::problem::reject;

const ROWS_MAX: usize = 200_000;
/// Hours by name are read from the pages, without a cache.
const HOURS_BY_NAME_MS: i64 = 31 * DAY_MS + 2 * HOUR_MS;

struct Query {
    per: Option<Unit>,
    by: Option<Dimension>,
    name: String,
    limit: usize,
    rank: fn(&Counts) -> u64,
    zone: TimeZone,
}

pub(crate) async fn report(context: &Context, request: v1::ReportRequest) -> Result<v1::ReportReply, Status> {
    let (query, now_ms) = (Query::of(&request, context.journal.zone())?, now_ms());
    let asked = period(request.since_ms, request.until_ms)?;
    let mut reading = Reading::begin(context, false).await;
    let (kind, created_ms) = (if query.by.is_some() { Kind::NAMES } else { Kind::TOTALS }, reading.coverage.created_ms);
    let kept_ms = now_ms - context.journal.retention().age_ms(kind);
    let hour = |at_ms: i64| Reports::around(&query.zone, Unit::Hour, at_ms);
    let start = hour(asked.start.max(kept_ms).max(created_ms)).start;
    let period = start..hour((asked.end - 1).min(now_ms)).end.max(start);
    if query.by.is_some() && query.per == Some(Unit::Hour) && period.end - period.start > HOURS_BY_NAME_MS {
        return Err(reject(
            INVALID,
            "the time is too long for hours by name",
            "one report has at most 31 days of them",
        ));
    }
    // In an earlier time zone, the first hour of the cluster may have begun before `start`.
    let first_ms = if start <= created_ms { start - HOUR_MS } else { start };
    let (time_zone, read) = (query.zone.iana_name().unwrap_or("UTC").to_owned(), period.clone());
    let by = query.by;
    let add_up =
        move |store: &JournalStore| query.run(&Reports { store, zone: query.zone.clone(), now_ms }, &read, first_ms);
    let (mut rows, total, names) = match by {
        Some(_) => reading.wait_for(context.journal.read_long(add_up)).await,
        None => reading.read(add_up).await,
    };
    if rows.len() > ROWS_MAX {
        return Err(reject(
            INVALID,
            "the report has too many rows",
            format!("the limit is {ROWS_MAX}: ask for a shorter time, longer periods or fewer names"),
        ));
    }
    if by == Some(Dimension::Device) && !rows.is_empty() {
        let known = device_names::of(context, rows.iter().filter_map(|row| row.name.parse().ok()).collect()).await;
        rows.iter_mut().for_each(|row| row.device_name = known.get(&row.name).cloned().unwrap_or_default());
    }
    let v1::UsageScope { mut gaps, unreachable, .. } = reading.scope(&[kind], &period);
    if asked.start.max(created_ms) < start {
        gaps.insert(0, gap_out(Gap { node: String::new(), from_ms: 0, to_ms: start, cause: GapCause::Expired }, 0));
    }
    let (total, delivery_bounds_ms) = (Some(row_out(&period, "", b"", &total)), DELIVERY_BOUNDS_MS.to_vec());
    Ok(v1::ReportReply { rows, total, time_zone, delivery_bounds_ms, gaps, unreachable, names: names as u64 })
}

impl Query {
    fn of(request: &v1::ReportRequest, zone: TimeZone) -> Result<Self, Status> {
        let invalid = |word: &str, known: &str| {
            reject(INVALID, format!("\"{word}\" is not valid"), format!("it must be {known}"))
        };
        let per = match request.per.as_str() {
            "" => None,
            "hour" => Some(Unit::Hour),
            "day" => Some(Unit::Day),
            "month" => Some(Unit::Month),
            other => return Err(invalid(other, "hour, day or month")),
        };
        let by = Dimension::ALL.into_iter().find(|dimension| dimension.as_str() == request.by);
        if by.is_none() && [&request.by, &request.name, &request.sort].iter().any(|text| !text.is_empty()) {
            return Err(invalid(&request.by, "by device, login, connector, sender, domain or route"));
        }
        let rank: fn(&Counts) -> u64 = match request.sort.as_str() {
            "" | "accepted" => |counts| counts[Count::Messages],
            "delivered" => |counts| counts[Count::Delivered],
            "failed" => |counts| counts[Count::Failed],
            "refused" => |counts| counts[Count::Refused],
            "without-tls" if by == Some(Dimension::Route) => {
                |counts| counts[Count::Delivered].saturating_sub(counts[Count::DeliveredWithTls])
            }
            "without-tls" => |counts| counts[Count::Messages].saturating_sub(counts[Count::MessagesWithTls]),
            "delay" => mean_delivery_ms,
            other => return Err(invalid(other, "accepted, delivered, failed, refused, without-tls or delay")),
        };
        let name = match (by, request.name.trim()) {
            (_, "") => String::new(),
            (Some(Dimension::Sender), name) if name.starts_with('@') || name.contains('*') => {
                return Err(invalid(name, "one whole address"));
            }
            (_, name @ ("(none)" | "(other)")) => {
                return Err(invalid(name, "a real name; a report without a name has this row"));
            }
            (Some(Dimension::Device), name) => name
                .parse::<IpAddr>()
                .map_err(|_| invalid(name, "the IP address of one device"))?
                .to_canonical()
                .to_string(),
            (Some(Dimension::Domain), name) => input::domain(name.trim_start_matches('@'))?
                .map_or_else(|| name.to_owned(), |domain| domain.to_string()),
            (_, name) => name.to_owned(),
        };
        Ok(Self { per, by, name, limit: if request.limit == 0 { 100 } else { request.limit as usize }, rank, zone })
    }

    /// The rows, their total, and the number of names. The first row is read from `first_ms` on. Blocking.
    fn run(
        &self,
        reports: &Reports<'_>,
        period: &Range<i64>,
        first_ms: i64,
    ) -> Result<(Vec<v1::ReportRow>, Counts, usize), JournalError> {
        let (mut rows, mut total, mut names) = (Vec::new(), Counts::default(), 0);
        let parts = self
            .per
            .map_or_else(|| vec![period.clone()], |per| Reports::split(&self.zone, per, period.clone()).collect());
        for part in parts.iter().filter(|part| !part.is_empty()) {
            let label = self.label(part.start);
            let read = &(if part.start == period.start { first_ms } else { part.start }..part.end);
            let Some(by) = self.by else {
                let counts = reports.total(read)?;
                total.add(&counts);
                rows.push(row_out(part, &label, b"", &counts));
                continue;
            };
            let (table, mut other) = (reports.by(by, read)?, Counts::default());
            let is_wanted =
                |name: &[u8]| self.name.is_empty() || name == OTHER || name.eq_ignore_ascii_case(self.name.as_bytes());
            let mut named: Vec<_> = table.rows().filter(|(name, _)| is_wanted(name)).collect();
            names = names.max(named.iter().filter(|(name, counts)| *name != OTHER && (self.rank)(counts) > 0).count());
            named.sort_unstable_by_key(|(name, counts)| {
                (
                    *name == OTHER,
                    Reverse(((self.rank)(counts), counts[Count::Delivered], counts[Count::Refused])),
                    *name,
                )
            });
            for (place, (name, counts)) in named.into_iter().enumerate() {
                // The name that is asked for may be among the other names, or not.
                if self.name.is_empty() || name != OTHER {
                    total.add(counts);
                }
                if place < self.limit && name != OTHER {
                    rows.push(row_out(part, &label, name, counts))
                } else {
                    other.add(counts)
                }
            }
            rows.extend((other != Counts::default()).then(|| row_out(part, &label, OTHER, &other)));
            if rows.len() > ROWS_MAX {
                break;
            }
        }
        // A message to several domains is in several rows.
        let overlaps = self.by == Some(Dimension::Domain) && self.name.is_empty() && !period.is_empty();
        Ok((rows, if overlaps { reports.total(&(first_ms..period.end))? } else { total }, names))
    }

    fn label(&self, at_ms: i64) -> String {
        let format = match self.per {
            None => return String::new(),
            Some(Unit::Month) => "%Y-%m",
            Some(Unit::Day) => "%F",
            Some(_) => "%F %H:%M",
        };
        self.zone.to_datetime(Timestamp::from_millisecond(at_ms).unwrap_or_default()).strftime(format).to_string()
    }
}

fn mean_delivery_ms(counts: &Counts) -> u64 {
    counts[Count::DeliveryMs].checked_div(counts[Count::Delivered]).unwrap_or(0)
}

fn row_out(period: &Range<i64>, label: &str, name: &[u8], counts: &Counts) -> v1::ReportRow {
    v1::ReportRow {
        period: label.to_owned(),
        from: rfc3339(period.start),
        to: rfc3339(period.end),
        name: if name == OTHER { String::new() } else { String::from_utf8_lossy(name).into_owned() },
        is_other: name == OTHER,
        accepted_messages: counts[Count::Messages],
        accepted_messages_with_tls: counts[Count::MessagesWithTls],
        accepted_messages_with_tls13: counts[Count::MessagesWithTls13],
        accepted_messages_with_old_tls: counts[Count::MessagesWithOldTls],
        device_name: String::new(),
        accepted_recipients: counts[Count::Recipients],
        accepted_bytes: counts[Count::Bytes],
        delivered_recipients: counts[Count::Delivered],
        delivered_recipients_with_tls: counts[Count::DeliveredWithTls],
        failed_recipients: counts[Count::Failed],
        refusals: counts[Count::Refused],
        refusals_with_tls: counts[Count::RefusedWithTls],
        mean_delivery_ms: mean_delivery_ms(counts),
        delivered_within: counts.delivered_within().collect(),
    }
}
