//! Times, sizes and limits in words, and text from outside made printable. Exact values are in the JSON.

use jiff::Timestamp;
use posthouse_proto::problem;
use posthouse_proto::v1::Action;
use serde_json::Value;

use crate::parse::{age, grouped};

/// The text, or `-` if it is empty.
pub fn or_dash(text: &str) -> String {
    if text.is_empty() { "-".to_owned() } else { text.to_owned() }
}

/// `2026-08-02T10:11:12.123Z` as `2026-08-02 10:11:12Z` or `2026-08-02 12:11:12+02:00`, which options accept. Any text
/// that is not a time in UTC is unchanged.
pub fn short_time(time: &str) -> String {
    match in_zone(time) {
        Some(local) if local.offset().is_zero() => local.strftime("%F %TZ").to_string(),
        Some(local) => local.strftime("%F %T%:z").to_string(),
        None => or_dash(time),
    }
}

/// An action of the audit trail, and if it has failed, why: `sign-in failed (PH-AUTH-005)`.
pub fn action_words(Action { action, error, .. }: &Action) -> String {
    match (error.as_str(), problem::find(error)) {
        ("", _) => action.clone(),
        ("failed", _) => format!("{action} failed"),
        (_, None) => format!("{action} failed: {error}"),
        (problem::code::MISSING_RIGHT, _) => format!("{action} ({error})"),
        (problem::code::SIGN_IN_FAILED, _) => format!("{action} failed ({error})"),
        (_, Some(known)) => format!("{action} failed: {} ({error})", known.what.trim_end_matches('.')),
    }
}

/// The time of day in a log: `10:11:12.123`.
pub fn clock(time: &str) -> String {
    in_zone(time).map_or_else(|| time.to_owned(), |local| local.strftime("%T%.3f").to_string())
}

fn in_zone(time: &str) -> Option<jiff::ZonedDateTime> {
    Some(time.parse::<Timestamp>().ok().filter(|_| time.ends_with('Z'))?.to_zoned_datetime(crate::time_zone::get()))
}

/// When something happened: `2m ago`; `never` without a time. A clock that is ahead of ours makes it `0s ago`.
pub fn ago(time: &str) -> String {
    since(time, Timestamp::now())
}

/// How long ago something was: `12m`.
pub fn elapsed(time: &str) -> String {
    seconds(time, Timestamp::now()).map_or_else(|word| word, |ahead| age(u64::try_from(-ahead).unwrap_or(0)))
}

/// When something is due: `in 12m`, or `12m ago` if the time has passed; `never` without a time.
pub fn due(time: &str) -> String {
    until(time, Timestamp::now())
}

fn since(time: &str, now: Timestamp) -> String {
    match seconds(time, now) {
        Ok(ahead) => format!("{} ago", age(u64::try_from(-ahead).unwrap_or(0))),
        Err(word) => word,
    }
}

fn until(time: &str, now: Timestamp) -> String {
    match seconds(time, now) {
        Ok(ahead @ 0..) => format!("in {}", age(rounded(ahead.unsigned_abs()))),
        Ok(_) => since(time, now),
        Err(word) => word,
    }
}

/// Adds half a unit, so that `90d` does not become `89d` a second later.
fn rounded(seconds: u64) -> u64 {
    match seconds {
        0..60 => seconds,
        60..3600 => seconds + 30,
        3600..172_800 => seconds + 1800,
        _ => seconds + 43_200,
    }
}

/// Seconds from `now` to `time`, or the word to show if `time` is not a time.
fn seconds(time: &str, now: Timestamp) -> Result<i64, String> {
    match time.parse::<Timestamp>() {
        Ok(time) => Ok(time.as_second() - now.as_second()),
        Err(_) if time.is_empty() => Err("never".to_owned()),
        Err(_) => Err(time.to_owned()),
    }
}

/// `36 MB`. As in Exchange, 1 MB is 1024 KB.
pub fn size(bytes: u64) -> String {
    const UNITS: [&str; 5] = ["B", "KB", "MB", "GB", "TB"];
    let steps = (bytes.max(1).ilog2() / 10).min(4);
    let unit = UNITS.get(steps as usize).unwrap_or(&"B");
    let tenths = u128::from(bytes) * 10 / (1 << (steps * 10));
    match (tenths / 10, tenths % 10) {
        (whole @ 0..10, tenth @ 1..) => format!("{whole}.{tenth} {unit}"),
        (whole, _) => format!("{whole} {unit}"),
    }
}

/// A length of time as options take it: `1d`, `1h 30m`.
pub fn span(time: std::time::Duration) -> String {
    let (days, rest) = (time.as_secs() / 86_400, std::time::Duration::from_secs(time.as_secs() % 86_400));
    match (days, rest.is_zero()) {
        (0, _) => humantime::format_duration(rest).to_string(),
        (_, true) => format!("{days}d"),
        (_, false) => format!("{days}d {}", humantime::format_duration(rest)),
    }
}

/// A limit. The cluster writes 0 for no limit.
pub fn limit(number: u64) -> String {
    if number == 0 { "unlimited".to_owned() } else { grouped(number) }
}

/// Whether a range contains every address of its family.
pub fn is_any(range: &str) -> bool {
    matches!(range, "0.0.0.0/0" | "0.0.0.0-255.255.255.255" | "::/0")
}

/// The number of addresses in a range: `any`, `65,536`, or a power of two for IPv6 networks.
pub fn addresses(range: &str, count: &str) -> String {
    /// The largest count that is written as a number.
    const NUMBER_MAX: u128 = 999_999_999;
    match count.parse::<u128>() {
        _ if is_any(range) => "any".to_owned(),
        Ok(count) if count > NUMBER_MAX => format!("2^{}", count.ilog2()),
        Ok(count) => grouped(count as u64),
        Err(_) => or_dash(count),
    }
}

/// What a login may send as.
pub fn senders(login: &posthouse_proto::v1::Credential) -> Vec<String> {
    let own = login.own_addresses().then(|| "own addresses".to_owned());
    own.into_iter().chain(login.senders.iter().flat_map(|senders| senders.values.iter().cloned())).collect()
}

/// How an administrator signs in: `certificate, password`.
pub fn logins(user: &posthouse_proto::v1::Administrator) -> String {
    let all = [
        (user.has_certificate, "certificate"),
        (user.has_token, "token"),
        (user.has_password, "password"),
        (user.has_oidc, "OpenID Connect"),
    ];
    all.iter().filter(|(has, _)| *has).map(|(_, word)| *word).collect::<Vec<_>>().join(", ")
}

/// The meaning of a text, shown as a colour.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Tone {
    /// Healthy, accepted: green.
    Good,
    /// Works, but needs attention: yellow.
    Warning,
    /// Refused, broken: red.
    Bad,
}

/// Replaces characters that could control a terminal or reverse the order of a line. Line ends stay.
pub fn printable(text: &str) -> String {
    let safe = |c: char| match c {
        '\n' => c,
        '\t' => ' ',
        _ if is_unsafe(c) => '\u{fffd}',
        _ => c,
    };
    text.chars().map(safe).collect()
}

/// Control characters, Unicode's directional formatting characters (UAX #9) and separators of lines.
pub fn is_unsafe(c: char) -> bool {
    c.is_control()
        || matches!(c, '\u{61c}' | '\u{200e}' | '\u{200f}' | '\u{2028}'..='\u{202e}' | '\u{2066}'..='\u{2069}')
}

/// A JSON value as a person writes it.
pub fn plain(value: &Value) -> String {
    match value {
        Value::Null => "-".to_owned(),
        Value::String(text) if text.is_empty() => "-".to_owned(),
        Value::String(text) => text.clone(),
        Value::Bool(yes) => if *yes { "yes" } else { "no" }.to_owned(),
        Value::Number(number) => number.to_string(),
        Value::Array(items) if items.is_empty() => "-".to_owned(),
        Value::Array(items) => items.iter().map(plain).collect::<Vec<_>>().join(", "),
        Value::Object(_) => value.to_string(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn times_are_shortened_and_anything_else_is_kept() {
        assert_eq!(short_time("2026-08-02T10:11:12.123Z"), "2026-08-02 10:11:12Z");
        assert_eq!(short_time(""), "-");
        assert_eq!(short_time("soon"), "soon");
    }

    #[test]
    fn times_are_relative_to_now() {
        let now = Timestamp::UNIX_EPOCH;
        for (time, past, future) in [
            ("1969-12-31T23:58:00Z", "2m ago", "2m ago"),
            ("1970-01-01T00:12:29.5Z", "0s ago", "in 12m"),
            ("1970-03-31T23:59:50Z", "0s ago", "in 90d"),
            ("1970-04-01T00:00:00Z", "0s ago", "in 90d"),
            ("", "never", "never"),
            ("soon", "soon", "soon"),
        ] {
            assert_eq!((since(time, now).as_str(), until(time, now).as_str()), (past, future), "{time}");
        }
    }

    #[test]
    fn sizes_have_two_digits_at_least() {
        for (bytes, words) in [
            (0, "0 B"),
            (1023, "1023 B"),
            (1024, "1 KB"),
            (1536, "1.5 KB"),
            (42_000, "41 KB"),
            (36 << 20, "36 MB"),
            (1_500_000_000, "1.3 GB"),
            (u64::MAX, "16777215 TB"),
        ] {
            assert_eq!(size(bytes), words);
        }
    }

    #[test]
    fn no_limit_is_unlimited() {
        assert_eq!((limit(0), limit(5000)), ("unlimited".to_owned(), "5,000".to_owned()));
    }

    #[test]
    fn addresses_are_counted_as_far_as_anybody_reads() {
        for (range, count, words) in [
            ("0.0.0.0/0", "4294967296", "any"),
            ("::/0", "340282366920938463463374607431768211455", "any"),
            ("10.0.0.0/16", "65536", "65,536"),
            ("2001:db8::/64", "18446744073709551616", "2^64"),
            ("10.0.0.1", "", "-"),
        ] {
            assert_eq!(addresses(range, count), words, "{range}");
        }
    }
}
