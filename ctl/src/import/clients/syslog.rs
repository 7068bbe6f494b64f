//! The beginning of a line as syslog, the journal, containers and Postfix's own `maillog_file` write it: time, host and
//! program.

use jiff::civil::{Date, DateTime, Time};
use jiff::tz::Offset;
use jiff::{SignedDuration, Timestamp};

/// In English, and in German where that differs.
const MONTHS: [&str; 12] =
    ["Jan", "Feb", "Mar Mär", "Apr", "May Mai", "Jun", "Jul", "Aug", "Sep", "Oct Okt", "Nov", "Dec Dez"];

pub(super) struct SyslogLine<'a> {
    pub(super) time: &'a str,
    pub(super) host: &'a str,
    /// `postfix/submission/smtpd`.
    pub(super) program: &'a str,
    /// Empty if the line does not have it.
    pub(super) process: &'a str,
    pub(super) text: &'a str,
}

impl<'a> SyslogLine<'a> {
    /// `Dec 21 08:00:00 mx1 postfix/smtpd[812]: text`.
    pub(super) fn parse(line: &'a str) -> Option<Self> {
        if let Some((_, rest)) =
            line.strip_prefix('<').and_then(|rest| rest.split_once(">1 ")).filter(|(priority, _)| priority.len() < 4)
        {
            // RFC 5424 §6.
            let [time, host, program, process, _, rest] = rest.splitn(6, ' ').collect::<Vec<_>>()[..] else {
                return None;
            };
            let text = rest.strip_prefix("- ").or_else(|| Some(rest.split_once("] ")?.1))?;
            return Some(Self {
                time,
                host,
                program,
                process: process.trim_matches('-'),
                text: text.trim_start_matches('\u{feff}').trim(),
            });
        }
        let (head, text) = line.split_once(": ")?;
        let (time, tag) = head.rsplit_once(' ')?;
        let (program, process) = tag.strip_suffix(']').and_then(|tag| tag.rsplit_once('[')).unwrap_or((tag, ""));
        let (time, host) =
            time.rsplit_once(' ').filter(|(_, host)| host.parse::<Time>().is_err()).unwrap_or((time, ""));
        Some(Self { time, host, program, process, text: text.trim_end() })
    }
}

/// The line in a line of Docker's log file.
pub(super) fn of_docker(line: &str) -> Option<String> {
    let object: serde_json::Value = line.starts_with('{').then(|| serde_json::from_str(line).ok())??;
    object["log"].as_str().map(str::to_owned)
}

/// The time at the beginning of `text`, and whether it has year and zone. Before it may stand a priority, the file name of
/// `grep`, the service of Compose, or one word such as the day of the week.
pub(super) fn leading_time(text: &str, written: Timestamp) -> Option<(Timestamp, bool)> {
    time_of(text, written).or_else(|| {
        let (first, rest) = text.split_once(' ').unwrap_or((text, ""));
        let behind = first.match_indices([':', '>']).take(2).map(|(at, _)| &text[at + 1..]);
        behind.chain([rest.trim_start_matches([' ', '|'])]).find_map(|text| time_of(text, written))
    })
}

/// A time without a zone is taken as UTC. Without a year, it is in the last year that does not put it after `written`,
/// when the file was last changed.
pub(super) fn time_of(text: &str, written: Timestamp) -> Option<(Timestamp, bool)> {
    let mut words = text.split_ascii_whitespace();
    let first = words.next()?;
    let Some(month) = MONTHS.iter().position(|names| names.split(' ').any(|name| name == first)) else {
        let whole = if first.contains('T') { first } else { &format!("{first}T{}", words.next()?) };
        return whole
            .parse()
            .ok()
            .map(|at| (at, true))
            .or_else(|| Some((Offset::UTC.to_timestamp(whole.parse::<DateTime>().ok()?).ok()?, false)));
    };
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
            ("12/31/2026 23:59:00", None),
            ("Feb 30 01:00:00", None),
        ] {
            let found = leading_time(text, "2027-01-02T08:00:00Z".parse().unwrap());
            assert_eq!(found.map(|(at, _)| at.to_string()).as_deref(), expected, "{text}");
        }
    }
}
