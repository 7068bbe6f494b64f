//! A list of objects. From its cells come the table, the search, the sorting, the further pages and the CSV file.

use maud::{Html, html};
use posthouse_client::words::Tone;
use posthouse_proto::v1::RecordGap;
use posthouse_runtime::search_words::SearchWords;

use super::csv::{CsvFile, Row, Source};
use super::parts::{Table, badge, heading};
use super::text::{moment, short, when};
use crate::failure::Failure;
use crate::visit::{Answer, Page, ROWS, Visit};

/// A heading that begins with `_` is that of buttons, which the file leaves out.
pub(crate) struct List<'a> {
    /// Such as `domains.csv`. The page's address with `csv=domains.csv` is that file.
    pub(crate) file: &'static str,
    pub(crate) title: &'a str,
    pub(crate) headings: &'a [&'a str],
    pub(crate) rows: Vec<Vec<Cell>>,
    /// Stands instead of no rows.
    pub(crate) empty: &'a str,
}

pub(crate) struct Cell {
    /// What is searched, sorted and exported.
    value: String,
    /// `None`: the value.
    shown: Option<Html>,
}

impl Cell {
    pub(crate) fn new(value: impl Into<String>, shown: Html) -> Self {
        Self { value: value.into(), shown: Some(shown) }
    }

    pub(crate) fn text(value: impl Into<String>) -> Self {
        Self { value: value.into(), shown: None }
    }

    pub(crate) fn link(value: &str, address: &str) -> Self {
        Self::new(value, html! { a href=(address) { (short(value)) } })
    }

    /// From RFC 3339 in UTC, which is also the form of every time in a file. Empty is never.
    pub(crate) fn time(time: &str) -> Self {
        Self::new(time, when(time))
    }

    pub(crate) fn badge(tone: Tone, word: &str) -> Self {
        Self::new(word, badge(tone, word))
    }

    pub(crate) fn buttons(buttons: &Html) -> Self {
        Self::new("", html! { div.row { (buttons) } })
    }

    /// With a second line, unless `note` is empty.
    pub(crate) fn noted(self, note: &str) -> Self {
        match note {
            "" => self,
            _ => self.with_note(note, note),
        }
    }

    /// With a second line, which `words` makes of a time.
    pub(crate) fn noted_at(self, time: &str, words: impl Fn(&str) -> String) -> Self {
        self.with_note(&words(time), &words(&moment(time)))
    }

    fn with_note(self, value: &str, shown: &str) -> Self {
        Self::new(format!("{} ({value})", self.value), html! { (self) p.muted.plain { (short(shown)) } })
    }
}

impl maud::ToHtml for Cell {
    fn append_html_to(&self, output: &mut maud::Output) {
        output.push(self.shown.clone().unwrap_or_else(|| short(&self.value)));
    }
}

impl List<'_> {
    /// The file if the visit asks for it, and otherwise the page that `around` makes of the table.
    pub(crate) fn answer(&self, visit: &Visit, around: impl FnOnce(Html) -> Page) -> Result<Answer, Failure> {
        self.asked_file(visit).unwrap_or_else(|| Ok(Answer::Page(around(self.table(visit)?))))
    }

    pub(crate) fn asked_file(&self, visit: &Visit) -> Option<Result<Answer, Failure>> {
        (visit.params.text("csv") == self.file).then(|| Ok(self.file_with(visit, &[], &[])))
    }

    /// The file, whose last rows name these gaps and nodes.
    pub(crate) fn file_with(&self, visit: &Visit, gaps: &[RecordGap], unreachable: &[String]) -> Answer {
        let columns = self.columns();
        let rows = self.matching(visit).into_iter().map(|row| values(row, columns.len())).collect();
        CsvFile::new(visit, self.file, columns).of_rows(rows, gaps, unreachable)
    }

    /// The file of a list that is too long to be in `rows`. It has the order of its source.
    pub(crate) async fn long_file<S: Source>(
        &self,
        visit: &Visit,
        source: S,
        cells: impl Fn(&S::Item) -> Vec<Cell> + Send + Sync + 'static,
    ) -> Result<Answer, Failure> {
        let words = SearchWords::parse(visit.params.text("find"));
        let width = self.columns().len();
        let row = move |item| {
            let row = cells(&item);
            has_words(&row, &words).then(|| values(&row, width))
        };
        CsvFile::new(visit, self.file, self.columns()).of_source(source, row).await
    }

    /// The headings of the file.
    fn columns(&self) -> &[&str] {
        let buttons = self.headings.iter().position(|name| name.starts_with('_'));
        &self.headings[..buttons.unwrap_or(self.headings.len())]
    }

    pub(crate) fn table(&self, visit: &Visit) -> Result<Html, Failure> {
        let (matching, skip) = (self.matching(visit), visit.params.parsed("skip")?.unwrap_or(0_usize));
        let end = skip.saturating_add(ROWS as usize).min(matching.len());
        let row = |cells: &&[Cell]| {
            html! { @for (index, cell) in cells.iter().enumerate() { @if index == 0 { th scope="row" { (cell) } } @else { td { (cell) } } } }
        };
        let control = html! {
            form.row action=(visit.path) {
                @for (name, value) in visit.params.iter().filter(|(name, _)| !matches!(*name, "find" | "skip")) {
                    input type="hidden" name=(name) value=(value);
                }
                input name="find" value=(visit.params.text("find")) aria-label="Any text in the list" placeholder="Any text in the list";
                button { "Find" }
                a href=(visit.here(&[("skip", ""), ("after", ""), ("csv", self.file)])) { "CSV" }
            }
        };
        let foot = (matching.len() > ROWS as usize && skip < end).then(|| {
            html! {
                "Rows " (skip + 1) " to " (end) " of " (matching.len()) ". "
                @if end < matching.len() { a href=(visit.here(&[("skip", &end.to_string())])) { "Next" } }
            }
        });
        let title = match visit.params.text("find") {
            "" => self.title.to_owned(),
            _ => format!("{}: {} found", self.title, matching.len()),
        };
        let table = Table {
            empty: if self.rows.is_empty() { self.empty } else { "No row matches." },
            control: (!self.rows.is_empty()).then_some(control),
            head: Some(html! { @for name in self.headings { (sorting_heading(visit, name)) } }),
            foot,
            ..Table::new(&title, self.headings, matching.iter().take(end).skip(skip).map(row))
        };
        Ok(html! { (table) })
    }

    /// The rows with the words of the field `find`, in the order of the field `sort`.
    fn matching(&self, visit: &Visit) -> Vec<&[Cell]> {
        let words = SearchWords::parse(visit.params.text("find"));
        let sort = visit.params.text("sort");
        let mut rows: Vec<&[Cell]> = self.rows.iter().map(Vec::as_slice).filter(|row| has_words(row, &words)).collect();
        if let Some(column) = self.headings.iter().position(|name| *name == sort.trim_start_matches('-')) {
            let key = |cell: &Cell| (cell.value.parse::<u64>().ok(), cell.value.to_lowercase());
            rows.sort_by_cached_key(|row| row.get(column).map(key));
            if sort.starts_with('-') {
                rows.reverse();
            }
        }
        rows
    }
}

fn has_words(row: &[Cell], words: &SearchWords) -> bool {
    words.are_in(row.iter().map(|cell| &cell.value))
}

fn values(row: &[Cell], width: usize) -> Row {
    row.iter().take(width).map(|cell| cell.value.clone()).collect()
}

fn sorting_heading(visit: &Visit, name: &str) -> Html {
    let descending = format!("-{name}");
    let (order, next) = match visit.params.text("sort") {
        _ if name.starts_with('_') => return heading(name),
        sort if sort == name => (Some("ascending"), descending.as_str()),
        sort => ((sort == descending).then_some("descending"), name),
    };
    html! { th scope="col" aria-sort=[order] { a href=(visit.here(&[("skip", ""), ("sort", next)])) { span.unseen { "Sort by " } (name) } } }
}
