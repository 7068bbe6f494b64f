//! All mail of a period: by day, by hour of the day, and by its time to delivery.

use jiff::Unit;
use maud::{Html, html};
use posthouse_client::parse::grouped;
use posthouse_proto::rpc;
use posthouse_proto::v1::{ReportReply, ReportRequest, ReportRow};
use posthouse_runtime::clock::rfc3339;

use super::chart::{Bar, Chart, Piece, meter, swatch};
use super::parts::{LIST, Listing, card, plain, share};
use super::span::{Counted, Span, place};
use crate::failure::Failure;
use crate::pages::period::shown;
use crate::ui::list::Cell;
use crate::ui::text::{count, text};
use crate::visit::Visit;

/// What the marks A, B and C have most of.
pub(super) const PEAKS: [Counted; 3] = [Counted::Refused, Counted::Delivered, Counted::Failed];
const STACKED: [Counted; 3] = [Counted::Delivered, Counted::Failed, Counted::Refused];
/// Each with its longest time in seconds, which is a bound of the service.
const TIMES: [(&str, Option<u64>); 6] = [
    ("Up to 2 seconds", Some(2)),
    ("2 to 10 seconds", Some(10)),
    ("10 to 60 seconds", Some(60)),
    ("1 to 10 minutes", Some(600)),
    ("10 to 60 minutes", Some(3600)),
    ("Over an hour", None),
];

/// A number for each of [`Counted::ALL`].
type Numbers = [u64; 4];

pub(super) struct Traffic<'a> {
    span: &'a Span,
    /// Without its rows.
    pub(super) reply: ReportReply,
    pub(super) total: ReportRow,
    parts: Vec<(Span, Numbers)>,
    hours: [Numbers; 24],
    words: &'static Words,
}

/// How the parts of a period are named. All but the first are formats of `strftime`.
struct Words {
    unit: &'static str,
    label: &'static str,
    group: &'static str,
    row: &'static str,
    sentence: &'static str,
    /// `None`: a row is no calendar day or month, and a file has the time of its beginning.
    file: Option<&'static str>,
}

const HOURS: Words = Words {
    unit: "Hour",
    label: "%H",
    group: "%-d %B",
    row: "%a %-d %b %H:%M",
    sentence: "on %-d %B from %H:%M",
    file: None,
};
const DAYS: Words =
    Words { unit: "Day", label: "%-d", group: "%B", row: "%a %-d %b", sentence: "on %-d %B", file: Some("%F") };
const MONTHS: Words =
    Words { unit: "Month", label: "%b", group: "%Y", row: "%B %Y", sentence: "in %B %Y", file: Some("%Y-%m") };

impl<'a> Traffic<'a> {
    pub(super) async fn read(visit: &Visit, span: &'a Span) -> Result<Self, Failure> {
        let mut reply = visit.ask(rpc::Report, &ReportRequest { per: "hour".to_owned(), ..span.request() }).await?;
        let parts = span.parts(span.unit());
        let (mut sums, mut hours) = (vec![Numbers::default(); parts.len()], [Numbers::default(); 24]);
        for row in std::mem::take(&mut reply.rows) {
            let hour = row.period.get(11..13).and_then(|hour| hours.get_mut(hour.parse::<usize>().ok()?));
            for numbers in place(&parts, &row).and_then(|place| sums.get_mut(place)).into_iter().chain(hour) {
                numbers.iter_mut().zip(Counted::ALL).for_each(|(sum, counted)| *sum += counted.of(&row));
            }
        }
        let words = match span.unit() {
            Unit::Month => &MONTHS,
            Unit::Day => &DAYS,
            _ => &HOURS,
        };
        Ok(Self {
            span,
            total: reply.total.take().unwrap_or_default(),
            reply,
            parts: parts.into_iter().zip(sums).collect(),
            hours,
            words,
        })
    }

    /// The part with most of something, if there is any.
    pub(super) fn peak(&self, counted: Counted) -> Option<(&Span, u64)> {
        let all = self.parts.iter().map(|(part, numbers)| (part, numbers[counted as usize]));
        all.filter(|(_, number)| *number > 0).max_by_key(|(_, number)| *number)
    }

    /// `causes` belong to [`PEAKS`].
    pub(super) fn periods_card(&self, causes: &[String]) -> Html {
        let peaks = PEAKS
            .into_iter()
            .enumerate()
            .filter_map(|(index, counted)| Some((counted, self.peak(counted)?, causes.get(index))));
        let peaks: Vec<_> = ('A'..).zip(peaks).collect();
        let mut bars = self.bars();
        for (bar, (part, _)) in bars.iter_mut().zip(&self.parts) {
            bar.letters = peaks
                .iter()
                .filter(|(_, (_, (peak, _), _))| peak.since == part.since)
                .map(|(letter, _)| letter)
                .collect();
        }
        let Listing { title, headings, rows, .. } = self.periods_list();
        html! { section.card {
            header {
                h2 { (title) }
                ul.key { @for counted in STACKED { li { (swatch(counted.word())) (Counted::HEADINGS[counted as usize]) } } }
            }
            (Chart { title: &title, height: 184, bars, limit: None })
            @if !peaks.is_empty() { ul.peaks { @for (letter, (counted, (part, number), cause)) in peaks { li {
                span.mark { (letter) }
                p {
                    a href=(part.messages(counted, &[])) { (grouped(number)) " " (counted.word()) } " " (shown(part.since, self.words.sentence))
                    @if let Some(cause) = cause { " " span { (text(cause)) } }
                }
            } } } }
            footer { details {
                summary { "The same as a table" }
                div.scrolls role="group" aria-label=(title) tabindex="0" { table.rank {
                    thead { tr { @for (index, heading) in headings.iter().enumerate() { th.number[index > 0] scope="col" { (heading) } } } }
                    tbody { @for row in rows { tr { @for (index, cell) in row.iter().enumerate() {
                        @if index == 0 { th scope="row" { (cell) } } @else { td.number { (cell) } }
                    } } } }
                } }
            } }
        } }
    }

    fn bars(&self) -> Vec<Bar> {
        let (length, words) = (self.parts.len(), self.words);
        let every = length.div_ceil(31).max(1);
        let group = |place: usize| self.parts.get(place).map(|(part, _)| shown(part.since, words.group));
        let bar = |(place, (part, numbers)): (usize, &(Span, Numbers))| {
            // The name of a short first group would run into the next name.
            let begins_group =
                if place == 0 { group(0) == group(length / 4) } else { group(place) != group(place - 1) };
            Bar {
                pieces: pieces(numbers, &shown(part.since, words.row), |counted| part.messages(counted, &[])),
                label: if place % every == 0 { shown(part.since, words.label) } else { String::new() },
                is_minor: place % (every * length.div_ceil(7 * every)) != 0,
                group: group(place).filter(|_| begins_group).unwrap_or_default(),
                letters: String::new(),
            }
        };
        self.parts.iter().enumerate().map(bar).collect()
    }

    pub(super) fn periods_list(&self) -> Listing {
        let row = |(part, numbers): &(Span, Numbers)| {
            let value = match self.words.file {
                Some(format) => shown(part.since, format),
                None => rfc3339(part.since.as_millisecond()),
            };
            let name = Cell::new(value, html! { (shown(part.since, self.words.row)) });
            [name]
                .into_iter()
                .chain(Counted::ALL.map(|counted| part.number(counted, numbers[counted as usize], &[])))
                .collect()
        };
        let per = self.words.unit.to_lowercase();
        self.listing(&format!("Mail per {per}"), self.words.unit, &per, self.parts.iter().map(row).collect())
    }

    pub(super) fn hours_card(&self) -> Html {
        let (title, address) = ("Mail by hour of the day", self.span.address(LIST, &[("of", "hours")]));
        let bar = |(hour, numbers): (usize, &Numbers)| Bar {
            pieces: pieces(numbers, &format!("From {hour:02}:00"), |_| address.clone()),
            label: if hour % 3 == 0 { format!("{hour:02}:00") } else { String::new() },
            is_minor: hour % 6 != 0,
            ..Bar::default()
        };
        let delivered = self.hours.iter().map(|numbers| numbers[Counted::Delivered as usize]);
        let busiest = delivered.zip(0..).max().filter(|(number, _)| *number > 0);
        card(
            self.span,
            title,
            "hours",
            &html! {
                (Chart { title, height: 140, bars: self.hours.iter().enumerate().map(bar).collect(), limit: None })
                footer {
                    "Sum of " a href=(address) { (count(self.span.parts(Unit::Day).len() as u64, "day")) } "."
                    @if let Some((_, hour)) = busiest { (format!(" The busiest hour begins at {hour:02}:00.")) }
                }
            },
        )
    }

    pub(super) fn hours_list(&self) -> Listing {
        let row = |(hour, numbers): (usize, &Numbers)| {
            [Cell::text(format!("{hour:02}:00"))].into_iter().chain(numbers.map(plain)).collect()
        };
        Listing {
            note: "Each row is a sum of all days. The report of one day opens the messages of each hour.",
            ..self.listing("Mail by hour of the day", "Hour", "hour", self.hours.iter().enumerate().map(row).collect())
        }
    }

    /// The recipients that were delivered within a bound of the service.
    pub(super) fn within(&self, secs: u64) -> u64 {
        self.bounds().find(|(bound_ms, _)| *bound_ms == secs * 1000).map_or(0, |(_, number)| number)
    }

    /// The first bound within which half of the recipients were delivered.
    pub(super) fn median(&self) -> String {
        match self.bounds().find(|(_, number)| number * 2 >= self.total.delivered_recipients) {
            _ if self.total.delivered_recipients == 0 => "–".to_owned(),
            Some((ms @ ..60_000, _)) => format!("≤ {} s", ms as f64 / 1000.0),
            Some((ms @ ..3_600_000, _)) => format!("≤ {} min", ms / 60_000),
            Some((ms, _)) => format!("≤ {} h", ms / 3_600_000),
            None => "> 24 h".to_owned(),
        }
    }

    fn bounds(&self) -> impl Iterator<Item = (u64, u64)> {
        self.reply.delivery_bounds_ms.iter().copied().zip(self.total.delivered_within.iter().copied())
    }

    fn times(&self) -> [(&'static str, u64, Cell); 6] {
        let (mut faster, mut slower_than) = (0, String::new());
        TIMES.map(|(label, secs)| {
            let sum = secs.map_or(self.total.delivered_recipients, |secs| self.within(secs));
            let (number, within) = (sum.saturating_sub(faster), secs.map(|secs| secs.to_string()).unwrap_or_default());
            let cell =
                self.span.number(Counted::Delivered, number, &[("slower-than", &slower_than), ("within", &within)]);
            (faster, slower_than) = (sum, within);
            (label, number, cell)
        })
    }

    pub(super) fn times_card(&self) -> Html {
        let times = self.times();
        let largest = times.iter().map(|(_, number, _)| *number).max().unwrap_or(0);
        card(
            self.span,
            "Time to delivery",
            "times",
            &html! {
                table.rank.times { tbody { @for (label, number, cell) in times { tr {
                    th scope="row" { (label) }
                    td.wide { (meter(&[("delivered", number)], largest, true)) }
                    td.number { (cell) }
                    td.number.muted { (share(number, self.total.delivered_recipients)) }
                } } } }
                footer { "Recipients, by the time until the next hop accepted their message." }
            },
        )
    }

    pub(super) fn times_list(&self) -> Listing {
        let rows = self.times().map(|(label, _, cell)| vec![Cell::text(label), cell]);
        Listing {
            headings: vec!["Time", "Delivered recipients"],
            command: self.span.command().option("output", "csv"),
            ..self.listing("Time to delivery", "", "", rows.into())
        }
    }

    fn listing(&self, title: &str, first: &'static str, per: &str, rows: Vec<Vec<Cell>>) -> Listing {
        Listing {
            title: title.to_owned(),
            note: "",
            headings: [first].into_iter().chain(Counted::HEADINGS).collect(),
            rows,
            command: self.span.command().option("per", per),
            gaps: self.reply.gaps.clone(),
            unreachable: self.reply.unreachable.clone(),
        }
    }
}

fn pieces(numbers: &Numbers, name: &str, address: impl Fn(Counted) -> String) -> Vec<Piece> {
    let all = STACKED.map(|counted| format!("{} {}", grouped(numbers[counted as usize]), counted.word())).join(", ");
    let piece = |counted: Counted| Piece {
        class: counted.word(),
        number: numbers[counted as usize],
        title: format!("{name}: {all}"),
        address: address(counted),
    };
    STACKED.map(piece).into()
}
