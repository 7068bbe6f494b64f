//! The time of a report, or of one of its bars: its parts, its words, and the lists behind its numbers.

use jiff::{Timestamp, ToSpan, Unit, ZonedDateTime};
use maud::{Html, html};
use posthouse_client::parse::grouped;
use posthouse_proto::v1::{ReportRequest, ReportRow};

use crate::failure::Failure;
use crate::pages::period::{self, shown, written, zoned};
use crate::params::url;
use crate::ui::command::Command;
use crate::ui::list::Cell;
use crate::visit::Visit;

/// No count is older.
const DAYS_MAX: i64 = 400;

/// Whole hours of the cluster's time zone, as the counts are.
#[derive(Clone)]
pub(super) struct Span {
    pub(super) since: Timestamp,
    pub(super) until: Timestamp,
    /// Both, for addresses and commands.
    texts: [String; 2],
}

/// What a report counts.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Counted {
    Accepted,
    Delivered,
    Failed,
    Refused,
}

impl Counted {
    pub(super) const ALL: [Self; 4] = [Self::Accepted, Self::Delivered, Self::Failed, Self::Refused];
    pub(super) const HEADINGS: [&str; 4] =
        ["Accepted messages", "Delivered recipients", "Failed recipients", "Refused attempts"];

    /// The word of the service, and the class of its colour.
    pub(super) fn word(self) -> &'static str {
        ["accepted", "delivered", "failed", "refused"][self as usize]
    }

    pub(super) fn of(self, row: &ReportRow) -> u64 {
        [row.accepted_messages, row.delivered_recipients, row.failed_recipients, row.refusals][self as usize]
    }
}

impl Span {
    pub(super) fn of(visit: &Visit) -> Result<Self, Failure> {
        let ((since, until), now) = (period::asked(visit)?, Timestamp::now());
        let (oldest, tomorrow) = (begin(Unit::Day, now, -DAYS_MAX), begin(Unit::Day, now, 1));
        let last = until.unwrap_or(tomorrow).max(oldest).min(tomorrow) - 1.millisecond();
        let since = since.unwrap_or_else(|| begin(Unit::Day, last, -29)).max(oldest);
        if since > last.min(now) {
            return Err(Failure::invalid(
                "the period has no counts",
                format!("it must lie within the last {DAYS_MAX} days"),
            ));
        }
        Ok(Self::new(begin(Unit::Hour, since, 0), begin(Unit::Hour, last, 1)))
    }

    fn new(since: Timestamp, until: Timestamp) -> Self {
        Self { since, until, texts: [since, until].map(written) }
    }

    /// The period before, as far as this period has passed.
    pub(super) fn before(&self) -> Self {
        let length = self.until.duration_since(self.since);
        Self::new(self.since - length, self.until.min(Timestamp::now()) - length)
    }

    /// Of its bars. Summer time may add an hour.
    pub(super) fn unit(&self) -> Unit {
        match (self.until.duration_since(self.since).as_hours() + 22) / 24 {
            ..=2 => Unit::Hour,
            3..=90 => Unit::Day,
            _ => Unit::Month,
        }
    }

    pub(super) fn parts(&self, unit: Unit) -> Vec<Self> {
        let part = |since| {
            Some(Self::new(since, begin(unit, since, 1).min(self.until))).filter(|part| part.since < part.until)
        };
        std::iter::successors(part(self.since), |last| part(last.until)).collect()
    }

    pub(super) fn last(&self) -> Timestamp {
        self.until - 1.millisecond()
    }

    /// `15 November to 14 December 2026`.
    pub(super) fn words(&self) -> String {
        const DAY: &str = "%-d %B %Y";
        if [self.since, self.until].iter().any(|time| begin(Unit::Day, *time, 0) != *time) {
            return [self.since, self.until].map(|time| shown(time, "%-d %B %Y %H:%M")).join(" to ");
        }
        let (first, last) = (zoned(self.since).date(), zoned(self.last()).date());
        match first.strftime(if first.year() == last.year() { "%-d %B" } else { DAY }) {
            _ if first == last => last.strftime(DAY).to_string(),
            first => format!("{first} to {}", last.strftime(DAY)),
        }
    }

    pub(super) fn request(&self) -> ReportRequest {
        ReportRequest {
            since_ms: Some(self.since.as_millisecond()),
            until_ms: Some(self.until.as_millisecond()),
            ..Default::default()
        }
    }

    pub(super) fn command(&self) -> Command {
        let [since, until] = self.texts.each_ref().map(|text| text.trim_end_matches("T00:00"));
        Command::new("report").option("since", since).option("until", until)
    }

    pub(super) fn address(&self, path: &str, fields: &[(&str, &str)]) -> String {
        url(path, &[fields, &[("since", &self.texts[0]), ("until", &self.texts[1])]].concat())
    }

    /// The address of the messages or refusals that are counted.
    pub(super) fn messages(&self, counted: Counted, fields: &[(&str, &str)]) -> String {
        let name = if counted == Counted::Refused { "status" } else { "counted" };
        self.address("/messages", &[&[(name, counted.word())], fields].concat())
    }

    /// A number that opens them.
    pub(super) fn number(&self, counted: Counted, number: u64, fields: &[(&str, &str)]) -> Cell {
        let shown = html! { @if number == 0 { span.muted { "0" } } @else { a href=(self.messages(counted, fields)) { (grouped(number)) } } };
        Cell::new(number.to_string(), shown)
    }

    /// The form that chooses another period.
    pub(super) fn form(&self, visit: &Visit) -> Html {
        let first = |unit, steps| shown(begin(unit, Timestamp::now(), steps), "%F");
        let (week, year) = (first(Unit::Day, -6), first(Unit::Month, -11));
        let all = [["Today", "today", ""], ["7 days", &week, ""], ["30 days", "", ""], ["12 months", &year, ""]];
        html! { form.period action=(visit.path) {
            (period::choices(visit, &all, ""))
            label { "From" input type="date" name="since" value=(shown(self.since, "%F")); }
            label { "Until" input type="date" name="until" value=(shown(self.last(), "%F")); }
            button { "Show" }
            span.end.muted.small { "Each number opens its list" }
        } }
    }
}

/// The place among `parts` of a row of the service.
pub(super) fn place(parts: &[Span], row: &ReportRow) -> Option<usize> {
    let from: Timestamp = row.from.parse().ok()?;
    Some(parts.partition_point(|part| part.until <= from)).filter(|place| *place < parts.len())
}

/// The beginning of the hour, day or month that is `steps` after that of `time`.
fn begin(unit: Unit, time: Timestamp, steps: i64) -> Timestamp {
    let local = zoned(time);
    let date = match unit {
        Unit::Month => local.date().first_of_month().saturating_add(steps.months()),
        Unit::Day => local.date().saturating_add(steps.days()),
        _ => {
            let passed = i64::from(local.minute()) * 60 + i64::from(local.second());
            return Timestamp::from_second(time.as_second() - passed + steps * 3600).unwrap_or(time);
        }
    };
    date.to_zoned_datetime(local.time_zone().clone()).as_ref().map_or(time, ZonedDateTime::timestamp)
}
