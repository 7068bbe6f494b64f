//! A column of a spreadsheet that a command does not read. If it says which rows count, until when or from where, the
//! command would grant more than the sheet does. Headings come in every language, so the cells decide.

use std::net::IpAddr;
use std::ops::RangeInclusive;

use posthouse_client::parse;

/// Parts of headings whose cells are plain numbers, or may be.
const LIMITING: [&str; 7] = ["expir", "until", "disabled", "sourceip", "quota", "limit", "mask"];
/// What people and spreadsheets write in place of a value.
const PLACEHOLDERS: &str =
    "- -- --- – — ? n/a n.a. k.a. none null tbd #n/a #nv #n/b #n/d #ref! #bezug! #value! #wert! #name?";
/// Words that say whether a row counts.
const SWITCHES: &str = "true false yes no on off enable enabled disable disabled active inactive allow allowed permit \
    accept approved deny denied block blocked reject rejected revoked expired retired removed deleted decommissioned \
    wahr falsch ja nein aktiv inaktiv gesperrt vrai faux oui non verdadero falso vero sí sì sim não waar onwaar nee nej";
/// Marks that say so too, but may also be a floor or a wing.
const MARKS: &str = "0 1 x y n j si ✓ ✔ ✗ ✘";
const MONTHS: &str = "january february march april may june july august september october november december \
    januar februar märz mrz mai juni juli oktober dezember";
/// The other words of a date with its time.
const DATE_WORDS: &str = "monday tuesday wednesday thursday friday saturday sunday mon tue wed thu fri sat sun \
    st nd rd th t z am pm utc gmt cet cest uhr";
const YEARS: RangeInclusive<u32> = 1990..=9999;
/// Days since 1900, as a spreadsheet saves a date without its format: 2023 to 2050.
const SERIAL_DATES: RangeInclusive<u32> = 45_000..=55_000;
/// Longer cells are remarks.
const CELL_BYTES_MAX: usize = 1000;

/// What the cells of a column may limit.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Content {
    Dates,
    Switches,
    IpAddresses,
    MailAddresses,
}

impl Content {
    pub(super) fn words(self) -> &'static str {
        match self {
            Self::Dates => "dates",
            Self::Switches => "yes/no words",
            Self::IpAddresses => "IP addresses",
            Self::MailAddresses => "mail addresses",
        }
    }

    /// The column that reads such a limit, where a command has it.
    pub(super) fn column(self) -> &'static str {
        match self {
            Self::Dates => "expires",
            Self::Switches => "enabled",
            Self::IpAddresses => "source_ranges",
            Self::MailAddresses => "sender",
        }
    }
}

/// A cell that may limit its row.
#[derive(Debug)]
pub(super) struct Example {
    pub(super) content: Content,
    pub(super) line: usize,
    pub(super) cell: String,
}

#[derive(Debug, Default)]
pub(super) struct UnknownColumn {
    pub(super) heading: String,
    /// The first cell that has no other meaning. One is enough, because the other rows may say "in use" or "for ever".
    certain: Option<Example>,
    /// The first cell that has other meanings too. It counts if all cells are like it.
    possible: Option<Example>,
    filled: usize,
    possibles: usize,
    ones: usize,
}

impl UnknownColumn {
    pub(super) fn new(heading: &str) -> Self {
        Self { heading: heading.to_owned(), ..Self::default() }
    }

    /// Looks at a cell that is not empty.
    pub(super) fn add(&mut self, line: usize, cell: &str) {
        if self.certain.is_some() || is_placeholder(cell) {
            return;
        }
        self.filled += 1;
        if cell.len() > CELL_BYTES_MAX {
            return;
        }
        let lower = cell.to_lowercase();
        let example = |content| Example { content, line, cell: cell.to_owned() };
        if let Some(content) = certain(&lower) {
            self.certain = Some(example(content));
        } else if let Some(content) = possible(&lower) {
            self.possible.get_or_insert_with(|| example(content));
            self.possibles += 1;
            self.ones += usize::from(cell == "1");
        }
    }

    pub(super) fn is_empty(&self) -> bool {
        self.filled == 0
    }

    /// A cell that may limit one of the sheet's `rows`.
    pub(super) fn limit(&self, rows: usize) -> Option<&Example> {
        // A 1 in every row is a floor or a quantity.
        let are_alike = self.possibles == self.filled && self.ones < rows;
        self.certain.as_ref().or(if are_alike { self.possible.as_ref() } else { None })
    }
}

/// Whether a heading, in lower case and without spaces, names a limit.
pub(super) fn is_limiting(folded: &str) -> bool {
    LIMITING.iter().any(|stem| folded.contains(stem))
}

/// Whether a cell stands for a missing value, such as `-`, or `#N/A` after a failed look-up.
pub(crate) fn is_placeholder(cell: &str) -> bool {
    has(PLACEHOLDERS, &cell.trim().to_lowercase())
}

fn has(words: &str, word: &str) -> bool {
    words.split(' ').any(|known| known == word)
}

fn certain(cell: &str) -> Option<Content> {
    let is_ip_address = |part: &str| part.replace('*', "0").parse::<IpAddr>().is_ok();
    let first_part = cell.split([',', ';', '/', '-', '–', '(', ' ', '\n']).next().unwrap_or_default();
    if has(SWITCHES, cell.trim_start_matches('$')) {
        return Some(Content::Switches);
    }
    if is_ip_address(first_part) {
        return Some(Content::IpAddresses);
    }
    let (numbers, has_month) = date_parts(cell)?;
    let is_date = match numbers[..] {
        [first, ..] if has_month => first <= 31 || YEARS.contains(&first),
        [year, 1..=12, 1..=31, ..] | [1..=31, 1..=31, year, ..] if YEARS.contains(&year) => true,
        _ => false,
    };
    is_date.then_some(Content::Dates)
}

fn possible(cell: &str) -> Option<Content> {
    if has(MARKS, cell) {
        return Some(Content::Switches);
    }
    if cell.split([',', ';', '\n']).all(|entry| entry.contains('@') && !entry.trim().contains(' ')) {
        return Some(Content::MailAddresses);
    }
    let is_short_date = date_parts(cell).is_some_and(|(numbers, _)| match numbers[..] {
        [number] => SERIAL_DATES.contains(&number) || (20_200_101..=20_991_231).contains(&number),
        [year, 1..=12] | [1..=12, year] if YEARS.contains(&year) => true,
        [1..=31, 1..=31, 20..=99, ..] => true,
        _ => false,
    });
    let is_period = cell.contains(char::is_alphabetic) && parse::duration(cell).is_ok();
    (is_short_date || is_period).then_some(Content::Dates)
}

/// The numbers of a cell, and whether it names a month; `None` if it has a word that no date has.
fn date_parts(cell: &str) -> Option<(Vec<u32>, bool)> {
    let mut has_month = false;
    for word in cell.split(|c: char| !c.is_alphabetic()).filter(|word| !word.is_empty()) {
        if word.len() >= 3 && MONTHS.split(' ').any(|month| month.starts_with(word)) {
            has_month = true;
        } else if !has(DATE_WORDS, word) {
            return None;
        }
    }
    let numbers = cell.split(|c: char| !c.is_ascii_digit()).filter(|digits| !digits.is_empty());
    Some((numbers.map(|digits| digits.parse().unwrap_or(u32::MAX)).collect(), has_month))
}

#[cfg(test)]
mod tests {
    use super::*;

    /// `|` separates the cells.
    fn content(cells: &str) -> Option<Content> {
        let mut column = UnknownColumn::new("");
        cells.split('|').filter(|cell| !cell.is_empty()).for_each(|cell| column.add(2, cell));
        column.limit(cells.split('|').count()).map(|example| example.content)
    }

    #[test]
    fn limits_are_found_by_their_cells() {
        let dates = [
            "2026-12-31",
            "for ever|for ever|31.12.2026",
            "12/31/2026 8:00 AM",
            "2026-12-31T08:00:00.000Z",
            "Thursday, December 31, 2026",
            "31-Dec-26",
            "31. März 2027",
            "31.12.26|-",
            "46387",
            "20261231",
            "12/2026",
            "90 days",
        ];
        let switches = ["FALSE", "allow|deny", "In use|In use|Retired", "FALSCH", "1|0", "x|", "1|", "Y|N"];
        let addresses = ["10.20.31.7", "any|10.20.31.0/24, 10.0.0.1", "10.0.0.1 - 10.0.0.9", "10.20.*.*", "fd00::/64"];
        for (all, expected) in [
            (&dates[..], Content::Dates),
            (&switches, Content::Switches),
            (&addresses, Content::IpAddresses),
            (&["a@corp.example; @b.example|#N/A"], Content::MailAddresses),
        ] {
            all.iter().for_each(|cells| assert_eq!(content(cells), Some(expected), "{cells}"));
        }
    }

    #[test]
    fn an_ordinary_inventory_has_no_limit() {
        for cells in [
            "HP LaserJet M428|Ricoh IM C3000",
            "00:1b:a9:12:34:56|00-11-22-33-44-55",
            "CNB1234567|46387",
            "0|1|2",
            "1|1",
            "2.14|3.01",
            "4.2.1|2.10.14",
            "Marketing 2|May",
            "+49 30 1234567",
            "mfp-3.corp.example",
            "Anna Berg|it@corp.example",
            "no toner since 2026-12-01",
            "-|n/a",
            "2019|2021",
        ] {
            assert_eq!(content(cells), None, "{cells}");
        }
    }
}
