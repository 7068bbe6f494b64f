//! Reads values as people type them: sizes, times, bindings, limits. Ranges, domains and addresses are checked by the
//! cluster only, so that there is one set of rules.

use std::net::SocketAddr;
use std::time::Duration;

use clap::ValueEnum;
use jiff::Timestamp;
use jiff::civil::DateTime;
use posthouse_policy::connector::Binding;

use crate::time_zone;

/// When something ends.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Expiry {
    /// It does not end.
    Never,
    /// This long from now.
    After(Duration),
    /// At this time.
    At(Timestamp),
}

impl Expiry {
    /// The time of the end; `None` for never. It is at most the last time of the calendar.
    pub fn at(self, now: Timestamp) -> Option<Timestamp> {
        match self {
            Self::Never => None,
            Self::After(ahead) => Some(now.checked_add(ahead).unwrap_or(Timestamp::MAX)),
            Self::At(at) => Some(at),
        }
    }
}

/// A size: bytes, or with a unit. As in Exchange a KB is 1024 bytes, and so is a KiB.
pub fn size(text: &str) -> Result<u64, String> {
    let text = text.trim();
    let digits = text.find(|c: char| !c.is_ascii_digit()).unwrap_or(text.len());
    let (number, unit) = text.split_at(digits);
    let shift = match unit.trim().to_ascii_lowercase().as_str() {
        "" | "b" | "bytes" => 0,
        "k" | "kb" | "kib" => 10,
        "m" | "mb" | "mib" => 20,
        "g" | "gb" | "gib" => 30,
        _ => return Err("write bytes, or a number with KB, MB or GB (1 MB = 1024 KB)".to_owned()),
    };
    let number: u64 = number.parse().map_err(|_| "a size begins with a whole number, such as 25MB".to_owned())?;
    number.checked_mul(1 << shift).ok_or_else(|| "too large".to_owned())
}

/// A length of time: `30s`, `10m`, `1h 30m`, Exchange's `00:10:00` or `1.00:00:00`. A number other than 0
/// needs a unit, because people mean seconds as well as days.
pub fn duration(text: &str) -> Result<Duration, String> {
    let text = text.trim();
    if !text.is_empty() && text.bytes().all(|byte| byte.is_ascii_digit()) {
        return match text.trim_start_matches('0') {
            "" => Ok(Duration::ZERO),
            number => Err(format!("a number needs a unit: {number}s, {number}m, {number}h or {number}d")),
        };
    }
    if text.contains(':') {
        return exchange_time_span(text).ok_or_else(|| "a time span is hh:mm:ss or dd.hh:mm:ss".to_owned());
    }
    humantime::parse_duration(text).map_err(|error| format!("{error}; write 30s, 10m, 2h or 90d"))
}

/// A timeout: a length of time, or a number of seconds.
pub fn patience(text: &str) -> Result<Duration, String> {
    text.trim().parse().map(Duration::from_secs).or_else(|_| duration(text))
}

/// A time in the past: how long ago, a date or an RFC 3339 time (in [`time_zone`] unless it has a zone), `today` or `yesterday`.
pub fn past(text: &str) -> Result<Timestamp, String> {
    past_of(text, Timestamp::now())
}

fn past_of(text: &str, now: Timestamp) -> Result<Timestamp, String> {
    let text = text.trim();
    let days_ago = match text.to_ascii_lowercase().as_str() {
        "today" => Some(0),
        "yesterday" => Some(1),
        _ => None,
    };
    if let Some(days) = days_ago {
        let day = now.to_zoned_datetime(time_zone::get()).checked_sub(jiff::Span::new().days(days));
        return day.and_then(|day| day.start_of_day()).map(|day| day.timestamp()).map_err(|error| error.to_string());
    }
    // A month stands for its first day.
    match date_or_duration(text).or_else(|_| date_or_duration(&format!("{text}-01"))) {
        Ok(Expiry::At(at)) => Ok(at),
        Ok(Expiry::After(ago)) => now.checked_sub(ago).map_err(|_| "this is too long ago".to_owned()),
        Ok(Expiry::Never) | Err(_) => Err("write how long ago, such as 2h, or a date such as 2026-12-21".to_owned()),
    }
}

/// When something ends: a time from now, a date or an RFC 3339 time (in [`time_zone`] unless it has a zone), or never.
pub fn expiry(text: &str) -> Result<Expiry, String> {
    let text = text.trim();
    // Inventories write 9999-12-31 for no end.
    if is_endless(text) || text.starts_with("9999-") {
        return Ok(Expiry::Never);
    }
    date_or_duration(text)
}

fn date_or_duration(text: &str) -> Result<Expiry, String> {
    // Only the hyphens of a date distinguish it from a number.
    if text.contains('-') {
        let in_zone = |at: DateTime| time_zone::get().to_timestamp(at);
        let at = text.parse::<Timestamp>().or_else(|_| text.parse().and_then(in_zone));
        return at.map(Expiry::At).map_err(|_| "write a date such as 2027-01-01 or 2027-01-01T08:00:00Z".to_owned());
    }
    duration(text).map(Expiry::After).map_err(|error| format!("{error}; or a date such as 2027-01-01, or never"))
}

/// Whether a value says "no end" or "no limit".
#[must_use]
pub fn is_endless(text: &str) -> bool {
    ["never", "unlimited"].iter().any(|word| text.trim().eq_ignore_ascii_case(word))
}

/// An [`expiry`] as the time that is left; zero for never.
pub fn lifetime(text: &str) -> Result<Duration, String> {
    match expiry(text)? {
        Expiry::Never => Ok(Duration::ZERO),
        Expiry::After(time) => Ok(time),
        Expiry::At(at) => Duration::try_from(at.duration_since(Timestamp::now()))
            .ok()
            .filter(|left| left.as_secs() > 0)
            .ok_or_else(|| "this is in the past".to_owned()),
    }
}

/// The value of something whose `name` ends with its unit, as a plain number: `7d` is 168 for `keep_failed_hours`.
pub fn in_unit_of(name: &str, text: &str) -> Result<String, String> {
    let unit = name.rsplit('_').next().unwrap_or_default();
    let (amount, one) = match unit {
        _ if !text.starts_with(|c: char| c.is_ascii_digit()) || !text.ends_with(char::is_alphabetic) => {
            return Ok(text.to_owned());
        }
        "secs" => (duration(text)?.as_millis(), 1000),
        "hours" => (duration(text)?.as_millis(), 3_600_000),
        "days" => (duration(text)?.as_millis(), 86_400_000),
        "mib" => (size(text)?.into(), 1 << 20),
        _ => return Ok(text.to_owned()),
    };
    amount
        .is_multiple_of(one)
        .then(|| (amount / one).to_string())
        .ok_or_else(|| format!("{text} is no whole number of {unit}"))
}

fn exchange_time_span(text: &str) -> Option<Duration> {
    let (days, clock) = match text.split_once('.') {
        Some((days, clock)) => (days.parse::<u64>().ok()?, clock),
        None => (0, text),
    };
    let mut parts = clock.split(':').map(|part| part.parse::<u64>().ok());
    let (hours, minutes, seconds) = (parts.next()??, parts.next()??, parts.next()??);
    if parts.next().is_some() || hours > 23 || minutes > 59 || seconds > 59 {
        return None;
    }
    let total = days.checked_mul(86_400)?.checked_add(hours * 3600 + minutes * 60 + seconds)?;
    Some(Duration::from_secs(total))
}

/// A number, or `unlimited`, which the cluster writes as 0.
pub fn limit(text: &str) -> Result<u32, String> {
    if is_endless(text) {
        return Ok(0);
    }
    text.trim().parse().map_err(|_| "write a whole number, or unlimited".to_owned())
}

/// Messages per minute: `60`, `60/min` or `unlimited`.
pub fn rate(text: &str) -> Result<u32, String> {
    let text = text.trim();
    let number = ["/min", "/minute", "/m"].iter().find_map(|unit| text.strip_suffix(unit)).unwrap_or(text);
    limit(number).map_err(|_| "write messages a minute, such as 60 or 60/min, or unlimited".to_owned())
}

/// `true` as people write it: Exchange's `$true`, `yes`, `on`.
pub fn boolean(text: &str) -> Result<bool, String> {
    match text.trim().trim_start_matches('$').to_ascii_lowercase().as_str() {
        "true" | "yes" | "on" => Ok(true),
        "false" | "no" | "off" => Ok(false),
        _ => Err("write true or false".to_owned()),
    }
}

/// Bindings: `ADDR:PORT`, or a port alone for all addresses of both families.
pub fn binding(text: &str) -> Result<Vec<String>, String> {
    let text = text.trim();
    let port = text.strip_prefix(':').unwrap_or(text);
    if let Ok(port) = port.parse::<u16>() {
        return Ok(Binding::everywhere(port).iter().map(ToString::to_string).collect());
    }
    match text.parse::<SocketAddr>() {
        Ok(address) => Ok(vec![address.to_string()]),
        Err(_) => Err("write a port, ADDRESS:PORT or [IPv6]:PORT".to_owned()),
    }
}

/// Splits a comma list and trims its words; an empty list is a list without words.
pub fn words(lists: &[String]) -> Vec<String> {
    let words = lists.iter().flat_map(|list| list.split(','));
    words.map(str::trim).filter(|word| !word.is_empty()).map(str::to_owned).collect()
}

/// The word that is typed for `value`.
pub fn word(value: &impl ValueEnum) -> String {
    value.to_possible_value().map(|value| value.get_name().to_owned()).unwrap_or_default()
}

/// `1234567` as `1,234,567`.
pub fn grouped(number: u64) -> String {
    let digits = number.to_string();
    let mut out = String::with_capacity(digits.len() + digits.len() / 3);
    for (index, digit) in digits.chars().enumerate() {
        if index > 0 && (digits.len() - index).is_multiple_of(3) {
            out.push(',');
        }
        out.push(digit);
    }
    out
}

/// Seconds as `41s`, `7m`, `3h` or `2d`.
pub fn age(seconds: u64) -> String {
    match seconds {
        0..60 => format!("{seconds}s"),
        60..3600 => format!("{}m", seconds / 60),
        3600..172_800 => format!("{}h", seconds / 3600),
        _ => format!("{}d", seconds / 86_400),
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;

    #[test]
    fn sizes_count_in_1024_as_exchange_does() {
        for (text, bytes) in [
            ("0", 0),
            ("65536", 65536),
            ("256KB", 256 * 1024),
            ("25MB", 25 << 20),
            ("25 mib", 25 << 20),
            ("36m", 37_748_736),
            ("1GB", 1 << 30),
        ] {
            assert_eq!(size(text), Ok(bytes), "{text}");
        }
        for text in ["", "MB", "-1", "1.5MB", "12XB", "99999999999999999999", "18446744073709551615GB"] {
            assert!(size(text).is_err(), "{text}");
        }
    }

    #[test]
    fn durations_are_read_in_three_spellings() {
        for (text, secs) in [
            ("30s", 30),
            ("10m", 600),
            ("1h 30m", 5400),
            ("90d", 7_776_000),
            ("0", 0),
            ("00:10:00", 600),
            ("1.00:00:05", 86_405),
        ] {
            assert_eq!(duration(text), Ok(Duration::from_secs(secs)), "{text}");
        }
        for text in ["", "soon", "45", "10:00", "00:60:00", "1:2:3:4", "-5s", "18446744073709551615.00:00:00"] {
            assert!(duration(text).is_err(), "{text}");
        }
    }

    #[test]
    fn a_number_without_unit_is_seconds_in_timeouts_only() {
        assert_eq!((patience("45"), patience("2m")), (Ok(Duration::from_secs(45)), Ok(Duration::from_secs(120))));
        let refusal = duration("90").unwrap_err();
        assert!(["90s", "90m", "90h", "90d"].iter().all(|unit| refusal.contains(unit)), "{refusal}");
        assert!(duration("99999999999999999999999").is_err());
    }

    #[test]
    fn an_end_is_from_now_or_a_date_or_never() {
        let now: Timestamp = "2026-08-02T10:00:00Z".parse().unwrap();
        for (text, end) in [
            ("90d", "2026-10-31T10:00:00Z"),
            ("2027-01-01T02:00:00+02:00", "2027-01-01T00:00:00Z"),
            ("2027-01-01 08:30:00", "2027-01-01T08:30:00Z"),
            ("2027-01-01", "2027-01-01T00:00:00Z"),
            ("99999999d", &Timestamp::MAX.to_string()),
        ] {
            assert_eq!(expiry(text).unwrap().at(now).unwrap().to_string(), end, "{text}");
        }
        assert_eq!(expiry("Never"), Ok(Expiry::Never));
        assert_eq!(Expiry::Never.at(now), None);
        // An unset variable of a script must not mean never.
        for text in ["", "90", "20270101", "soon", "2027-13-01", "-5d"] {
            assert!(expiry(text).is_err(), "{text}");
        }
    }

    #[test]
    fn past_times_are_an_age_a_date_or_a_day() {
        let now: Timestamp = "2026-08-02T10:30:00Z".parse().unwrap();
        for (text, at) in [
            ("2h", "2026-08-02T08:30:00Z"),
            ("2026-08-01", "2026-08-01T00:00:00Z"),
            ("2026-08-01 08:00:00", "2026-08-01T08:00:00Z"),
            ("2026-08-01T02:00:00+02:00", "2026-08-01T00:00:00Z"),
            ("today", "2026-08-02T00:00:00Z"),
            ("Yesterday", "2026-08-01T00:00:00Z"),
        ] {
            assert_eq!(past_of(text, now).map(|at| at.to_string()).as_deref(), Ok(at), "{text}");
        }
        for text in ["", "5", "soon", "never"] {
            assert!(past_of(text, now).is_err(), "{text}");
        }
    }

    #[test]
    fn a_bare_port_binds_both_families() {
        assert_eq!(binding("25"), Ok(vec!["0.0.0.0:25".to_owned(), "[::]:25".to_owned()]));
        assert_eq!(binding(":587"), Ok(vec!["0.0.0.0:587".to_owned(), "[::]:587".to_owned()]));
        assert_eq!(binding("10.0.0.1:25"), Ok(vec!["10.0.0.1:25".to_owned()]));
        assert_eq!(binding("[2001:db8::1]:25"), Ok(vec!["[2001:db8::1]:25".to_owned()]));
        for text in ["", "smtp", "10.0.0.1", "70000", "2001:db8::1"] {
            assert!(binding(text).is_err(), "{text}");
        }
    }

    #[test]
    fn unlimited_is_zero() {
        assert_eq!(limit("Unlimited"), Ok(0));
        assert_eq!(limit("20"), Ok(20));
        assert!(limit("many").is_err());
    }

    #[test]
    fn a_rate_counts_messages_a_minute() {
        assert_eq!((rate("60/min"), rate("600"), rate("unlimited")), (Ok(60), Ok(600), Ok(0)));
        for text in ["", "60/s", "60/hour", "fast"] {
            assert!(rate(text).is_err(), "{text}");
        }
    }

    #[test]
    fn booleans_are_read_as_exchange_writes_them() {
        assert_eq!((boolean("$True"), boolean("no")), (Ok(true), Ok(false)));
        assert!(boolean("1").is_err());
    }

    #[test]
    fn comma_lists_and_repeated_flags_are_the_same() {
        let lists = ["a, b".to_owned(), "c".to_owned(), " ,".to_owned()];
        assert_eq!(words(&lists), ["a", "b", "c"]);
        assert!(words(&[String::new()]).is_empty());
    }

    #[test]
    fn numbers_and_ages_read_at_a_glance() {
        assert_eq!(
            (grouped(0), grouped(999), grouped(1000), grouped(1_234_567)),
            ("0".into(), "999".into(), "1,000".into(), "1,234,567".into())
        );
        assert_eq!((age(59), age(60), age(7200), age(172_800)), ("59s".into(), "1m".into(), "2h".into(), "2d".into()));
    }
}
