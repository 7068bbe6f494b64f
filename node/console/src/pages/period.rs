//! The fields `since` and `until` of searches and reports, in the cluster's time zone.

use jiff::civil::Date;
use jiff::{Timestamp, ZonedDateTime};
use maud::{Html, html};
use posthouse_client::{parse, time_zone};

use crate::failure::Failure;
use crate::visit::Visit;

/// The value of an input for date and time.
pub(super) const MINUTE: &str = "%FT%H:%M";

/// Reads both fields. Each is a time or an age; a date in `until` includes that day.
pub(super) fn asked(visit: &Visit) -> Result<(Option<Timestamp>, Option<Timestamp>), Failure> {
    let invalid = |cause: String| Failure::invalid("the period is not valid", cause);
    let read = |text: &str| (!text.is_empty()).then(|| parse::past(text)).transpose().map_err(invalid);
    let until = visit.params.text("until");
    let next_day = Date::strptime("%F", until).and_then(Date::tomorrow).map(|day| day.to_string());
    match (read(visit.params.text("since"))?, read(next_day.as_deref().unwrap_or(until))?) {
        (Some(since), Some(until)) if since >= until => Err(invalid("From must be before Until".to_owned())),
        both => Ok(both),
    }
}

pub(super) fn zoned(time: Timestamp) -> ZonedDateTime {
    time.to_zoned_datetime(time_zone::get())
}

pub(super) fn shown(time: Timestamp, format: &str) -> String {
    zoned(time).strftime(format).to_string()
}

/// A time for an address or a command. The hour that the end of summer time repeats is written in UTC.
pub(super) fn written(time: Timestamp) -> String {
    Some(shown(time, MINUTE)).filter(|local| parse::past(local) == Ok(time)).unwrap_or_else(|| time.to_string())
}

/// Links to usual periods, each with its label, `since` and `until`. `usual` stands for empty fields.
pub(super) fn choices(visit: &Visit, all: &[[&str; 3]], usual: &str) -> Html {
    let current = (visit.params.or("since", usual), visit.params.text("until"));
    html! { div.segments { @for &[label, since, until] in all {
        @let address = visit.here(&[("since", since), ("until", until), ("before", ""), ("id", "")]);
        a href=(address) aria-current=[(current == (since, until)).then_some("true")] { (label) }
    } } }
}
