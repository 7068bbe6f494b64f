//! Spreadsheets as Excel, PowerShell and `-o csv` save them, for logins, ranges and aliases. What is not read is named,
//! and stops the command if it may limit a row.

use std::path::Path;

use clap::Args;
use posthouse_client::parse::grouped;
use posthouse_policy::advice::CommandLine;
use posthouse_runtime::csv_cell::original;
use posthouse_runtime::text_file;

use super::unknown_column::{Content, Example, UnknownColumn, is_limiting};
use crate::error::{Exit, Failure, code};
use crate::output;

/// Lines in which the headings are looked for.
const FIRST_LINES: usize = 50;
/// Characters of a cell that an error shows.
const SHOWN_CHARS_MAX: usize = 40;
pub(crate) const FIX: &str = "correct the file; nothing was changed";
/// The only column whose cells are taken exactly as they are.
pub(crate) const PASSWORD: &str = "password";
pub(crate) const ENABLED: &str = "enabled";

/// Options of the commands that read a spreadsheet.
#[derive(Debug, Default, Args)]
pub(crate) struct SheetFlags {
    /// With --from-file: leave out this column, although it may limit the rows; repeat it for several
    #[arg(long, value_name = "HEADING", requires = "from_file")]
    ignore_column: Vec<String>,
}

/// What a command reads.
pub(crate) struct Layout {
    /// The names of each column. Rows have the first name.
    pub(crate) columns: Vec<Vec<&'static str>>,
    /// So many of the first columns make a row the headings.
    pub(crate) needed: usize,
    /// The columns of each of our own lists that the command reads back. Those that it leaves out limit nothing.
    pub(crate) own_lists: Vec<Vec<&'static str>>,
    pub(crate) rows_max: usize,
}

/// A text file that may be a spreadsheet.
pub(crate) struct Sheet {
    pub(crate) name: String,
    pub(crate) text: String,
    /// The encoding of a file that is not UTF-8 or UTF-16.
    pub(crate) guessed: Option<&'static str>,
}

#[derive(Debug, PartialEq, Eq)]
pub(crate) struct Row {
    pub(crate) line: usize,
    /// Column and text of the cells that are not empty.
    pub(crate) cells: Vec<(&'static str, String)>,
}

impl Row {
    /// The entries in all cells of a column.
    pub(crate) fn entries(&self, column: &str) -> impl Iterator<Item = &str> {
        self.cells.iter().filter(move |(own, _)| *own == column).flat_map(|(_, cell)| entries(cell))
    }

    /// The text of a column, on one line.
    pub(crate) fn text(&self, column: &str) -> Option<String> {
        let cells =
            self.cells.iter().filter(|(own, _)| *own == column).map(|(_, cell)| cell.replace(['\n', '\t'], " "));
        cells.reduce(|all, cell| format!("{all}; {cell}"))
    }
}

/// The entries of a cell with a list. The local part of an address may have separators in quotes.
pub(crate) fn entries(cell: &str) -> impl Iterator<Item = &str> {
    let mut is_quoted = false;
    cell.split(move |c| {
        is_quoted ^= c == '"';
        !is_quoted && matches!(c, ',' | ';' | '\n')
    })
    .map(str::trim)
    .filter(|entry| !entry.is_empty())
}

impl Layout {
    fn column(&self, heading: &str) -> Option<&'static str> {
        self.columns.iter().find(|names| names.iter().any(|name| folded(name) == folded(heading)))?.first().copied()
    }

    /// The column that a heading is probably meant for. Left out, it could drop a limit.
    fn near_miss(&self, heading: &str) -> Option<&'static str> {
        let mut names = self.columns.iter().skip(self.needed).flatten();
        names
            .find(|name| {
                strsim::damerau_levenshtein(&folded(name), &folded(heading)) <= if name.len() > 6 { 2 } else { 1 }
            })
            .copied()
    }

    /// Why a column must not be left out of a sheet with so many `rows`, and what to do.
    fn objection(&self, column: &UnknownColumn, rows: usize) -> Option<String> {
        let heading = &column.heading;
        if column.is_empty() {
            return None;
        }
        if let Some(meant) = self.near_miss(heading) {
            return Some(format!("\"{heading}\" may be misspelt; if so, call it {}", meant.replace('_', "-")));
        }
        if let Some(Example { content, line, cell }) = column.limit(rows) {
            let shown: String = cell.chars().take(SHOWN_CHARS_MAX).collect();
            let advice = match self.column(content.column()) {
                // A column such as `Disabled` or `Blocked` has the opposite meaning.
                Some(_) if *content == Content::Switches => {
                    "delete the rows that it excludes, or replace it by a column enabled that has no in these rows and yes in all others".to_owned()
                }
                Some(_) => format!("call it {}", content.column().replace('_', "-")),
                None => "delete the rows that it restricts".to_owned(),
            };
            let words = content.words();
            return Some(format!(
                "\"{heading}\" has {words}, such as {shown:?} in line {line}; if it is a limit, {advice}"
            ));
        }
        let known: Vec<_> = self.columns.iter().flat_map(|names| names.first().copied()).collect();
        is_limiting(&folded(heading))
            .then(|| format!("\"{heading}\" looks like a limit; there are {}", known.join(", ")))
    }

    /// Whether a column is ours: it belongs to one of our own lists, and the sheet has most columns of that list.
    fn is_own(&self, heading: &str, headings: &csv::StringRecord) -> bool {
        self.own_lists.iter().filter(|list| list.contains(&heading)).any(|list| {
            let present = list.iter().filter(|column| headings.iter().any(|heading| heading == **column));
            2 * present.count() > list.len()
        })
    }

    /// How many columns a line names, if it names the needed columns.
    fn fit(&self, line: &str, separator: u8) -> Option<usize> {
        let named: Vec<_> =
            reader(line, separator).into_records().next()?.ok()?.iter().filter_map(|cell| self.column(cell)).collect();
        let has_needed =
            self.columns.iter().take(self.needed).all(|names| named.iter().any(|name| names.contains(name)));
        (has_needed && !line.starts_with("# ")).then_some(named.len())
    }
}

fn folded(heading: &str) -> String {
    heading.to_lowercase().replace(|c: char| c.is_whitespace() || matches!(c, '-' | '_'), "")
}

fn reader(text: &str, separator: u8) -> csv::Reader<&[u8]> {
    csv::ReaderBuilder::new().delimiter(separator).has_headers(false).flexible(true).from_reader(text.as_bytes())
}

impl Sheet {
    /// Reads a file; `-` is standard input.
    pub(crate) fn open(path: &Path, bytes_max: u64) -> Result<Self, Failure> {
        let name = path.display().to_string();
        let read = text_file::read_bytes(path, bytes_max).map_err(|error| error.to_string());
        read.and_then(|bytes| Self::decode(name.clone(), &bytes))
            .map_err(|cause| Failure::new(Exit::Invalid, code::FILE, format!("\"{name}\" cannot be read"), cause, FIX))
    }

    fn decode(name: String, bytes: &[u8]) -> Result<Self, String> {
        let (text, guessed) = text_file::decode_sheet(bytes)?;
        Ok(Self { name, guessed, text: text + "\n" })
    }

    pub(crate) fn wrong(&self, line: usize, cause: impl ToString) -> Failure {
        Failure::new(
            Exit::Invalid,
            code::FILE,
            format!("{}, line {line} cannot be used", self.name),
            cause.to_string(),
            FIX,
        )
    }

    pub(crate) fn note(&self, text: &str) {
        output::note(&format!("{}: {text}", self.name));
    }

    /// The rows that are not empty; `None` if no line has the headings.
    pub(crate) fn rows(&self, layout: &Layout, flags: &SheetFlags) -> Result<Option<Vec<Row>>, Failure> {
        let first: Vec<&str> = self.text.split_inclusive('\n').take(FIRST_LINES).collect();
        // A title can be the name of a column, so the line with the most names wins.
        let tries = first
            .iter()
            .enumerate()
            .rev()
            .flat_map(|(at, line)| b"\t;,".map(|separator| (layout.fit(line, separator), at, separator)));
        let Some((Some(_), at, separator)) = tries.max_by_key(|(fit, ..)| *fit) else { return Ok(None) };
        let is_title =
            |line: &&str| line.contains(char::is_alphanumeric) && !line.starts_with("sep=") && !line.starts_with('#');
        if first[..at].iter().copied().filter(is_title).count() > 1
            && first[..at].iter().any(|line| layout.fit(line, separator).is_some())
        {
            return Err(self.wrong(at + 1, "a second table begins here; a file has one table"));
        }
        if first[..at].iter().any(is_title) {
            self.note(&format!("what stands above the headings in line {} is left out", at + 1));
        }
        if let Some(encoding) = self.guessed {
            self.note(&format!("it is not UTF-8, and is read as {encoding}"));
        }
        let table = &self.text[first[..at].concat().len()..];
        let (mut reader, mut record, mut next_line) = (reader(table, separator), csv::StringRecord::new(), at + 1);
        let (mut headings, mut rows, mut end) = (Vec::new(), Vec::new(), 0);
        while reader.read_record(&mut record).map_err(|error| self.wrong(next_line, error))? {
            let start = std::mem::replace(&mut end, usize::try_from(reader.position().byte()).unwrap_or(usize::MAX));
            let raw = table.get(start..end).unwrap_or_default();
            let line = next_line + raw.len() - raw.trim_start_matches('\n').len();
            next_line += raw.matches('\n').count();
            if record
                .iter()
                .any(|cell| cell.contains('\n') && !raw.contains(&format!("\"{}\"", cell.replace('"', "\"\""))))
            {
                return Err(self.wrong(line, "a quote is not closed"));
            }
            if headings.is_empty() {
                headings = record.iter().map(|heading| Heading::of(heading.trim(), &record, layout, flags)).collect();
                continue;
            }
            let cells = self.cells(&mut headings, &record, line)?;
            if record.iter().any(|cell| !cell.trim().is_empty()) {
                rows.push(Row { line, cells });
            }
            if rows.len() > layout.rows_max {
                return Err(self.wrong(line, format!("a file has at most {} rows", grouped(layout.rows_max as u64))));
            }
        }
        if rows.is_empty() {
            return Err(self.wrong(at + 1, "no row follows the headings"));
        }
        self.leave_out(&headings, layout, rows.len())?;
        Ok(Some(rows))
    }

    /// Names the columns that are not read.
    ///
    /// # Errors
    /// All columns that may limit the rows.
    fn leave_out(&self, headings: &[Heading], layout: &Layout, rows: usize) -> Result<(), Failure> {
        let mut left_out = Vec::new();
        let mut limiting = Vec::new();
        let mut objections = Vec::new();
        for heading in headings {
            match heading {
                Heading::Ignored(heading) => left_out.push(heading.as_str()),
                Heading::Unknown(column) => match layout.objection(column, rows) {
                    Some(objection) => {
                        limiting.push(&column.heading);
                        objections.push(objection);
                    }
                    None => left_out.push(column.heading.as_str()),
                },
                Heading::Known(_) | Heading::Missing => {}
            }
        }
        if !limiting.is_empty() {
            let what = format!("{} has columns that may limit its rows, and would not be read", self.name);
            let options = CommandLine::default().option("--ignore-column", limiting);
            let fix =
                format!("nothing was changed; correct the file, or if these columns limit nothing, add: {options}");
            return Err(Failure::new(Exit::Invalid, code::FILE, what, objections.join("\n"), fix));
        }
        if !left_out.is_empty() {
            self.note(&format!("these columns are left out: {}", left_out.join(", ")));
        }
        Ok(())
    }

    fn cells(
        &self,
        headings: &mut [Heading],
        record: &csv::StringRecord,
        line: usize,
    ) -> Result<Vec<(&'static str, String)>, Failure> {
        let mut cells = Vec::new();
        for (at, cell) in record.iter().enumerate().filter(|(_, cell)| !cell.trim().is_empty()) {
            match headings.get_mut(at) {
                Some(Heading::Known(PASSWORD)) => cells.push((PASSWORD, cell.to_owned())),
                Some(Heading::Known(column)) => cells.push((*column, original(cell.trim()))),
                Some(Heading::Unknown(column)) => column.add(line, cell.trim()),
                Some(Heading::Ignored(_)) => {}
                Some(Heading::Missing) | None => {
                    return Err(self.wrong(line, "a cell has no heading; a text with the separator in it needs quotes"));
                }
            }
        }
        Ok(cells)
    }

    /// Refuses an empty cell among the filled cells of the column `enabled`, because people mark only the rows that count.
    pub(crate) fn check_enabled(&self, rows: &[Row]) -> Result<(), Failure> {
        let is_filled = |row: &Row| row.text(ENABLED).is_some();
        match rows.iter().find(|row| !is_filled(row)) {
            Some(empty) if rows.iter().any(is_filled) => {
                Err(self.wrong(empty.line, "enabled is empty; write yes or no"))
            }
            _ => Ok(()),
        }
    }
}

enum Heading {
    Known(&'static str),
    Unknown(Box<UnknownColumn>),
    /// It is known to limit nothing.
    Ignored(String),
    Missing,
}

impl Heading {
    fn of(heading: &str, all: &csv::StringRecord, layout: &Layout, flags: &SheetFlags) -> Self {
        let is_ignored = flags.ignore_column.iter().any(|ignored| folded(ignored) == folded(heading));
        match layout.column(heading) {
            _ if heading.is_empty() => Self::Missing,
            _ if is_ignored => Self::Ignored(heading.to_owned()),
            Some(column) => Self::Known(column),
            None if layout.is_own(heading, all) => Self::Ignored(heading.to_owned()),
            // A heading may have several lines.
            None => Self::Unknown(Box::new(UnknownColumn::new(&heading.replace('\n', " ")))),
        }
    }
}

/// A date of Excel, such as `31.12.2027` or `12/31/2027 8:00`, as options take it. Other text stays.
pub(crate) fn date(cell: &str) -> Result<String, String> {
    let (day, time) = cell.split_once(' ').unwrap_or((cell, "0:00"));
    let numbers: Option<Vec<u16>> = day.split(['.', '/']).map(|part| part.parse().ok()).collect();
    let [year, month, day] = match numbers.as_deref() {
        Some(&[year @ 1000..=9999, month, day]) => [year, month, day],
        Some(&[first, second, year @ 1000..=9999]) if day.contains('.') || first > 12 || first == second => {
            [year, second, first]
        }
        Some(&[month, day @ 13..=31, year @ 1000..=9999]) => [year, month, day],
        Some([_, _, _]) => return Err(format!("{cell} can mean two dates; write it as 2027-12-31")),
        Some([10_000..=u16::MAX]) => return Err(format!("{cell} is a number; give the column the format of a date")),
        _ => return Ok(cell.to_owned()),
    };
    let mut times = ["%H:%M", "%H:%M:%S", "%I:%M %p", "%I:%M:%S %p"].into_iter();
    let time = times
        .find_map(|form| jiff::civil::Time::strptime(form, time).ok())
        .ok_or_else(|| format!("{time} is no time of day"))?;
    Ok(format!("{year}-{month:02}-{day:02}T{time}"))
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use super::*;

    fn rows(bytes: &[u8]) -> Result<Vec<Row>, String> {
        let layout = Layout {
            columns: vec![vec!["user", "login"], vec!["note"]],
            needed: 1,
            own_lists: Vec::new(),
            rows_max: 2,
        };
        Sheet::decode(String::new(), bytes)?
            .rows(&layout, &SheetFlags::default())
            .map(Option::unwrap)
            .map_err(|failure| format!("{failure:?}"))
    }

    #[test]
    fn variants_give_the_same_row() {
        let wide: Vec<u8> = "\u{feff}user\tnote\r\na\tBüro".encode_utf16().flat_map(u16::to_le_bytes).collect();
        for (bytes, line) in [
            (&wide[..], 2),
            (b"Login;;\r\n;;\r\n User ;Place;Note\r\n\r\n;;\r\na;x,y;B\xfcro\r\n", 6),
            ("sep=;\ruser;note;\ra;Büro;\r".as_bytes(), 3),
            ("#TYPE X\n\"user\",\"note\"\n\"a\",\"Büro\"".as_bytes(), 3),
        ] {
            assert_eq!(
                rows(bytes).unwrap(),
                [Row { line, cells: vec![("user", "a".into()), ("note", "Büro".into())] }]
            );
        }
    }

    #[test]
    fn a_fault_has_its_line_and_cause() {
        for (text, words) in [
            ("user,note\na,\"x\nb,y", ["line 2", "not closed"]),
            ("user,note\na,\"x\nb,\"y\"", ["line 2", "not closed"]),
            ("user,note\na,\"x\ny\"\nb,c,d", ["line 4", "no heading"]),
            ("user,Expiry date\na,b", ["Expiry date", "like a limit"]),
            ("user\na\nuser,note\nb,c", ["line 3", "second table"]),
            ("user,noet\na,b", ["noet", "call it note"]),
            ("user\na\nb\nc\n\"", ["line 4", "at most 2"]),
            ("PK\x03\x04\0", ["Excel workbook", "CSV"]),
        ] {
            let said = rows(text.as_bytes()).unwrap_err();
            assert!(words.iter().all(|word| said.contains(word)), "{said}");
        }
    }

    #[test]
    fn a_date_is_read_if_it_has_one_meaning() {
        for cell in ["31.12.2027", "12/31/2027 12:00:00 AM", "31/12/2027 0:00", "2027/12/31"] {
            assert_eq!(date(cell).unwrap(), "2027-12-31T00:00:00");
        }
        assert_eq!(["1/2/2027", "31.12.27", "90d"].map(|cell| date(cell).unwrap_or_default()), ["", "", "90d"]);
    }
}
