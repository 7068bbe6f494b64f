//! The beginning of a line as syslog, the journal and Postfix's own `maillog_file` write it: time, host and program.

use jiff::civil::{Date, Time};
use jiff::tz::Offset;
use jiff::{SignedDuration, Timestamp};

const MONTHS: [&str; 12] = ["Jan", "Feb", "Mar", "Apr", "May", "Jun", "Jul", "Aug", "Sep", "Oct", "Nov", "Dec"];

pub(super) struct SyslogLine<'a> {
    pub(super) time: &'a str,
    pub(super) host: &'a str,
    /// `postfix/submission/smtpd`.
    pub(super) program: &'a str,
    pub(super) process: &'a str,
    pub(super) text: &'a str,
}

impl<'a> SyslogLine<'a> {
    /// `Dec 21 08:00:00 mx1 postfix/smtpd[812]: text`.
    pub(super) fn parse(line: &'a str) -> Option<Self> {
        let (head, text) = line.split_once(": ")?;
        let (head, process) = head.strip_suffix(']')?.rsplit_once('[')?;
        let (head, program) = head.rsplit_once(' ')?;
        let (time, host) = head.rsplit_once(' ').unwrap_or((head, ""));
        Some(Self { time, host, program, process, text: text.trim_end() })
    }
}

/// The time at the beginning of `text`, and whether it has year and zone. A time without them is taken as UTC, in the
/// last year that does not put it after `written`, when the file was last changed.
pub(super) fn leading_time(text: &str, written: Timestamp) -> Option<(Timestamp, bool)> {
    let mut words = text.split_ascii_whitespace();
    let first = words.next()?;
    let Some(month) = MONTHS.iter().position(|month| *month == first) else { return Some((first.parse().ok()?, true)) };
    let (month, day) = (i8::try_from(month + 1).ok()?, words.next()?.parse().ok()?);
    let time: Time = words.next()?.parse().ok()?;
    // The zone of the server may be ahead of UTC.
    let latest = Offset::UTC.to_datetime(written.checked_add(SignedDuration::from_hours(24)).ok()?);
    // 29 February needs several years.
    let dates = (0..8).filter_map(|ago| Date::new(latest.year() - ago, month, day).ok());
    let at = dates.map(|date| date.to_datetime(time)).find(|at| *at <= latest)?;
    Some((Offset::UTC.to_timestamp(at).ok()?, false))
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;

    #[test]
    fn a_time_without_a_year_is_not_after_its_file() {
        for (text, expected) in [
            ("Dec 31 23:59:00", Some("2026-12-31T23:59:00Z")),
            ("Jan  2 20:00:00", Some("2027-01-02T20:00:00Z")),
            ("Feb 29 01:00:00.25", Some("2024-02-29T01:00:00.25Z")),
            ("2020-05-01T12:00:00+0200", Some("2020-05-01T10:00:00Z")),
            ("Dez 31 23:59:00", None),
            ("Feb 30 01:00:00", None),
        ] {
            let found = leading_time(text, "2027-01-02T08:00:00Z".parse().unwrap());
            assert_eq!(found.map(|(at, _)| at.to_string()).as_deref(), expected, "{text}");
        }
    }
}
