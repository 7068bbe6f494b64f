//! Text from outside, times and numbers.

use jiff::Timestamp;
use maud::{Html, html};
pub(crate) use posthouse_client::messages::subject;
use posthouse_client::parse::grouped;
use posthouse_client::time_zone;
use posthouse_runtime::search_words::SearchWords;

/// Characters of one text. An SMTP reply has at most 512.
const CHARS_MAX: usize = 400;

/// A text that a device, a next hop or another person may have chosen. It is escaped and cut, and its direction does not
/// reach the words around it. The frame replaces control and direction characters in the whole page.
pub(crate) fn text(text: &str) -> Html {
    html! { bdi { (cut(text, CHARS_MAX)) } }
}

/// The same for a cell of a table.
pub(crate) fn short(text: &str) -> Html {
    html! { bdi { (cut(text, CHARS_MAX / 4)) } }
}

/// As [`short`], with each occurrence of the words of a search marked, in any case.
pub(crate) fn marked(text: &str, search: &str) -> Html {
    let text = cut(text, CHARS_MAX / 4);
    let words = SearchWords::parse(search);
    let lower = text.to_lowercase();
    // Where each character begins in `lower` and in `text`. Its lower case may have another length.
    let mut places = vec![(0, 0)];
    let mut in_lower = 0;
    for (at, c) in text.char_indices() {
        in_lower += c.to_lowercase().map(char::len_utf8).sum::<usize>();
        places.push((in_lower, at + c.len_utf8()));
    }
    let mut parts = Vec::new();
    let mut done = 0;
    for &(lower_start, start) in &places {
        if start >= done
            && let Some(lower_end) =
                words.terms().iter().filter_map(|term| term.end_of_match(&lower, lower_start)).max()
            && let Some(&(_, end)) = places.iter().find(|(in_lower, _)| *in_lower >= lower_end)
        {
            parts.push((&text[done..start], &text[start..end]));
            done = end;
        }
    }
    html! { bdi { @for (before, found) in parts { (before) mark { (found) } } (text[done..]) } }
}

pub(crate) fn cut(text: &str, chars_max: usize) -> String {
    match text.char_indices().nth(chars_max) {
        Some((end, _)) => format!("{}…", &text[..end]),
        None => text.to_owned(),
    }
}

/// A phrase of the service as a sentence.
pub(crate) fn sentence(phrase: &str) -> String {
    let stop = if phrase.is_empty() || phrase.ends_with(['.', '?']) { "" } else { "." };
    format!("{}{stop}", capital(phrase))
}

/// Names, such as `n2` and `corp.example`, and commands keep their spelling.
pub(crate) fn capital(phrase: &str) -> String {
    let first = phrase.split(' ').next().unwrap_or_default().trim_end_matches([':', ',']);
    let mut phrase = phrase.to_owned();
    let is_program = matches!(first, "posthousectl" | "openssl" | "keytool" | "sudo");
    if !first.is_empty() && first.bytes().all(|byte| byte.is_ascii_lowercase()) && !is_program {
        phrase[..1].make_ascii_uppercase();
    }
    phrase
}

/// `1 device`, `1,204 devices`.
pub(crate) fn count(number: u64, noun: &str) -> String {
    format!("{} {noun}{}", grouped(number), if number == 1 { "" } else { "s" })
}

/// `09:14` today, `Monday 16:48` within a week, and otherwise the date; `never` without a time.
pub(crate) fn moment(time: &str) -> String {
    let Ok(at) = time.parse::<Timestamp>() else { return "never".to_owned() };
    let (at, now) = (at.to_zoned_datetime(time_zone::get()), Timestamp::now().to_zoned_datetime(time_zone::get()));
    let format = match (now.date() - at.date()).get_days() {
        0 => "%H:%M",
        1..=6 => "%A %H:%M",
        _ => "%F %H:%M",
    };
    at.strftime(format).to_string()
}

pub(crate) fn when(time: &str) -> Html {
    html! { @if time.is_empty() { span.muted { "never" } } @else { time datetime=(time) { (moment(time)) } } }
}

/// A time in the cluster's zone, by a format of `strftime`.
pub(crate) fn local(time: &str, format: &str) -> String {
    time.parse::<Timestamp>()
        .map(|at| at.to_zoned_datetime(time_zone::get()).strftime(format).to_string())
        .unwrap_or_default()
}

/// `24 minutes`: between now and a time before or after it.
pub(crate) fn distance(time: &str) -> String {
    let secs = time.parse::<Timestamp>().map_or(0, |at| (at.as_second() - Timestamp::now().as_second()).unsigned_abs());
    match secs {
        0..60 => count(secs, "second"),
        60..7200 => count(secs / 60, "minute"),
        7200..172_800 => count(secs / 3600, "hour"),
        _ => count(secs / 86_400, "day"),
    }
}
