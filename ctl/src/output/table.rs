//! Tables without borders that fit the terminal: extra columns appear where there is room, others are dropped where
//! there is not, and only the main column is ever cut.

use unicode_width::{UnicodeWidthChar, UnicodeWidthStr};

use super::terminal::{Look, Tone, printable};
use super::wrap;

/// Spaces between columns.
const GAP: usize = 2;
/// The main column is cut to this width before another column is dropped.
const MAIN_WIDTH_MIN: usize = 24;
/// The marks of headings.
const MARKS: [char; 5] = ['+', '>', '*', '!', '~'];
/// Terminals up to this width have no extra columns, because few columns are easier to read.
const PLAIN_WIDTH_MAX: usize = 80;

/// A table. The marks in front of a heading:
/// - `+` shows the column only with `-o wide` or in a wide terminal
/// - `>` aligns it to the right, as numbers are
/// - `*` makes it the main column, which is otherwise the last without `+`
/// - `~` continues the last column on further lines instead of cutting it
/// - `!` keeps it in a narrow terminal, like the first and the main column. Others are dropped there: those that have
///   only `-`, then from right to left
#[derive(Debug, Default)]
pub(crate) struct Rows {
    columns: Vec<Column>,
    rows: Vec<Vec<Cell>>,
}

#[derive(Debug)]
struct Column {
    heading: &'static str,
    is_extra: bool,
    is_number: bool,
    is_main: bool,
    is_kept: bool,
    is_wrapped: bool,
}

/// A table cell.
#[derive(Clone, Debug, Default)]
pub(crate) struct Cell {
    text: String,
    short: Option<String>,
    tone: Option<Tone>,
}

impl Cell {
    /// A text with a colour.
    pub(crate) fn toned(tone: Tone, text: impl Into<String>) -> Self {
        Self { text: text.into(), short: None, tone: Some(tone) }
    }

    /// A text, and a shorter one for a terminal in which the table does not fit otherwise.
    pub(crate) fn with_short(text: impl Into<String>, short: impl Into<String>) -> Self {
        Self { text: text.into(), short: Some(short.into()), tone: None }
    }

    /// The whole text, with its colour if `look` has colours.
    pub(super) fn draw(&self, look: Look) -> String {
        look.paint(self.tone, &self.text(false))
    }

    fn text(&self, is_short: bool) -> String {
        let text = self.short.as_ref().filter(|_| is_short).unwrap_or(&self.text);
        printable(&text.replace("\r\n", " ").replace(['\r', '\n'], " "))
    }
}

impl From<String> for Cell {
    fn from(text: String) -> Self {
        Self { text, ..Self::default() }
    }
}

impl From<&str> for Cell {
    fn from(text: &str) -> Self {
        text.to_owned().into()
    }
}

/// Which columns are drawn, each with its width.
struct Fit {
    columns: Vec<(usize, usize)>,
    is_short: bool,
}

impl Rows {
    /// A table with these headings.
    pub(crate) fn new(headings: &[&'static str]) -> Self {
        let column = |marked: &&'static str| {
            let heading = marked.trim_start_matches(MARKS);
            let [is_extra, is_number, is_main, is_kept, is_wrapped] =
                MARKS.map(|mark| marked[..marked.len() - heading.len()].contains(mark));
            Column { heading, is_extra, is_number, is_main, is_kept, is_wrapped }
        };
        Self { columns: headings.iter().map(column).collect(), rows: Vec::new() }
    }

    /// Makes a column the main one, because the command asked for its text.
    pub(crate) fn feature(&mut self, heading: &str) {
        for column in &mut self.columns {
            column.is_main = column.heading == heading;
            column.is_extra &= !column.is_main;
        }
    }

    /// Adds a row: a cell for each heading.
    pub(crate) fn push<C: Into<Cell>>(&mut self, cells: impl IntoIterator<Item = C>) {
        self.rows.push(cells.into_iter().map(Into::into).collect());
    }

    /// Whether there are no rows.
    pub(crate) fn is_empty(&self) -> bool {
        self.rows.is_empty()
    }

    /// The table without colours and limits, indented by `indent`; empty when it has no rows and no headings are
    /// wanted.
    pub(crate) fn render(&self, headers: bool, indent: &str) -> String {
        self.draw(Look::default(), headers, indent)
    }

    /// The whole texts of all columns, without the dashes that stand for nothing.
    pub(super) fn cells(&self, headers: bool) -> Vec<Vec<String>> {
        let heading = headers.then(|| self.columns.iter().map(|column| column.heading.to_owned()).collect());
        let text = |cell: &Cell| if cell.text == "-" { String::new() } else { cell.text.clone() };
        heading.into_iter().chain(self.rows.iter().map(|row| row.iter().map(text).collect())).collect()
    }

    /// The table, fitted to `look`.
    pub(super) fn draw(&self, look: Look, headers: bool, indent: &str) -> String {
        let Fit { columns, is_short } = self.fit(look, headers, indent.width());
        let last = columns.len().saturating_sub(1);
        let mut text = String::new();
        let mut line = |cell: &dyn Fn(usize) -> (String, Option<Tone>)| {
            let mut line = indent.to_owned();
            for (place, (index, width)) in columns.iter().enumerate() {
                let (content, tone) = cell(*index);
                let content = cut(&content, *width);
                let pad = " ".repeat(width.saturating_sub(content.width()));
                let content = look.paint(tone, &content);
                let is_number = self.columns.get(*index).is_some_and(|column| column.is_number);
                line.push_str(&if is_number { pad + &content } else { content + &pad });
                if place < last {
                    line.push_str(&" ".repeat(GAP));
                }
            }
            text.push_str(line.trim_end());
            text.push('\n');
        };
        if headers {
            line(&|index| (self.columns.get(index).map_or("", |column| column.heading).to_owned(), None));
        }
        for row in &self.rows {
            let cell = |index: usize| row.get(index).map(|cell| (cell.text(is_short), cell.tone)).unwrap_or_default();
            let is_wrapped = |index: usize| self.columns.get(index).is_some_and(|column| column.is_wrapped);
            let wrapped = columns.last().filter(|(index, width)| is_wrapped(*index) && cell(*index).0.width() > *width);
            let Some((long, width)) = wrapped else {
                line(&cell);
                continue;
            };
            for (number, part) in wrap::words(&cell(*long).0, *width).iter().enumerate() {
                line(&|index| match (index == *long, number) {
                    (true, _) => (part.clone(), None),
                    (false, 0) => cell(index),
                    (false, _) => Default::default(),
                });
            }
        }
        text
    }

    fn fit(&self, look: Look, headers: bool, indent: usize) -> Fit {
        let columns = |is_short: bool| -> Vec<(usize, usize)> {
            let width = |index: usize, column: &Column| {
                let cells = self.rows.iter().filter_map(|row| row.get(index)).map(|cell| cell.text(is_short).width());
                cells.max().unwrap_or(0).max(if headers { column.heading.width() } else { 0 })
            };
            self.columns.iter().enumerate().map(|(index, column)| (index, width(index, column))).collect()
        };
        let is_extra = |index: usize| self.columns.get(index).is_some_and(|column| column.is_extra);
        let mut full = columns(false);
        if look.is_wide {
            return Fit { columns: full, is_short: false };
        }
        let Some(limit) = look.width else {
            full.retain(|(index, _)| !is_extra(*index));
            return Fit { columns: full, is_short: false };
        };
        let taken = |columns: &[(usize, usize)]| {
            indent + columns.iter().map(|(_, width)| width + GAP).sum::<usize>().saturating_sub(GAP)
        };
        let (extra, mut shown): (Vec<_>, Vec<_>) = full.into_iter().partition(|(index, _)| is_extra(*index));
        if taken(&shown) <= limit {
            for column in extra.into_iter().filter(|_| limit > PLAIN_WIDTH_MAX) {
                shown.push(column);
                if taken(&shown) > limit {
                    shown.pop();
                    break;
                }
            }
            shown.sort_unstable();
            return Fit { columns: shown, is_short: false };
        }
        let mut shown = columns(true);
        shown.retain(|(index, _)| !is_extra(*index));
        let marked = self.columns.iter().position(|column| column.is_main);
        let main = marked.or_else(|| shown.last().map(|(index, _)| *index));
        let may_go = |index: usize| index > 0 && Some(index) != main && !self.columns[index].is_kept;
        let is_blank = |index: usize| self.rows.iter().filter_map(|row| row.get(index)).all(|cell| cell.text == "-");
        if taken(&shown) > limit {
            shown.retain(|(index, _)| !(may_go(*index) && is_blank(*index)));
        }
        // Beside columns that are kept, a short main column is better than a line that the terminal breaks.
        let least = if self.columns.iter().any(|column| column.is_kept) { MAIN_WIDTH_MIN / 2 } else { MAIN_WIDTH_MIN };
        loop {
            let excess = taken(&shown).saturating_sub(limit);
            let next = shown.iter().rposition(|(index, _)| may_go(*index));
            let Some((_, width)) = shown.iter_mut().find(|(index, _)| Some(*index) == main) else { break };
            match next.filter(|_| excess > 0 && width.saturating_sub(excess) < MAIN_WIDTH_MIN) {
                Some(place) => _ = shown.remove(place),
                None => {
                    *width = width.saturating_sub(excess).max(least.min(*width));
                    break;
                }
            }
        }
        Fit { columns: shown, is_short: true }
    }
}

/// The text, or its beginning with `…` when it is wider.
fn cut(text: &str, width: usize) -> String {
    if text.width() <= width {
        return text.to_owned();
    }
    let mut left = width.saturating_sub(1);
    let fits = |c: &char| {
        let fits = c.width().unwrap_or(0) <= left;
        left = left.saturating_sub(c.width().unwrap_or(0));
        fits
    };
    let begin: String = text.chars().take_while(fits).collect();
    format!("{}…", begin.trim_end())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn connectors() -> Rows {
        let mut rows = Rows::new(&["NAME", "FROM", ">HITS", "STATE", "+OWNER", "+>REVISION", "+NOTE"]);
        let from = Cell::with_short("10.30.4.11, 10.30.4.12", "10.30.4.11 +1");
        let state = Cell::toned(Tone::Good, "enabled");
        rows.push([
            "erp".into(),
            from,
            "1,000".into(),
            state,
            "it".into(),
            "7".into(),
            "two hosts of one system".into(),
        ]);
        rows.push(["default", "any", "7", "disabled", "", "41", ""]);
        rows
    }

    fn at(width: usize) -> String {
        connectors().draw(Look { width: Some(width), ..Look::default() }, true, "")
    }

    #[test]
    fn extra_columns_fill_the_terminal() {
        let wide = "\
NAME     FROM                     HITS  STATE     OWNER  REVISION  NOTE
erp      10.30.4.11, 10.30.4.12  1,000  enabled   it            7  two hosts of one system
default  any                         7  disabled               41
";
        assert_eq!(at(100), wide);
        assert_eq!(
            at(81),
            "\
NAME     FROM                     HITS  STATE     OWNER  REVISION
erp      10.30.4.11, 10.30.4.12  1,000  enabled   it            7
default  any                         7  disabled               41
"
        );
        let everything = Look { width: Some(20), is_wide: true, ..Look::default() };
        assert_eq!(connectors().draw(everything, true, ""), wide);
    }

    #[test]
    fn a_pipe_gets_the_usual_columns_in_full() {
        let text =
            "erp      10.30.4.11, 10.30.4.12  1,000  enabled\ndefault  any                         7  disabled\n";
        assert_eq!(connectors().render(false, ""), text);
    }

    #[test]
    fn short_texts_come_before_dropped_columns() {
        assert_eq!(
            at(39),
            "NAME     FROM            HITS  STATE\nerp      10.30.4.11 +1  1,000  enabled\ndefault  any                7  disabled\n"
        );
        assert_eq!(
            at(35),
            "NAME     FROM           STATE\nerp      10.30.4.11 +1  enabled\ndefault  any            disabled\n"
        );
        assert_eq!(at(5), "NAME     STATE\nerp      enabled\ndefault  disabled\n");
    }

    #[test]
    fn only_the_last_column_is_cut() {
        let mut rows = Rows::new(&["ID", "TO", "ERROR"]);
        rows.push(["06EHP6V6Q4R5Y", "a@partner.example", "connection refused by mx1.partner.example"]);
        let at = |width| rows.draw(Look { width: Some(width), ..Look::default() }, false, "");
        assert_eq!(at(60), "06EHP6V6Q4R5Y  a@partner.example  connection refused by mx1…\n");
        assert_eq!(at(50), "06EHP6V6Q4R5Y  connection refused by mx1.partner.…\n");
        assert_eq!(at(10), "06EHP6V6Q4R5Y  connection refused by m…\n");
    }

    #[test]
    fn the_main_column_stays_and_empty_columns_go_first() {
        let mut rows = Rows::new(&["ID", "REASON", "!STATE", "WHO", "*CHANGE", "WHEN", "+NOTE"]);
        rows.push(["7", "-", "done", "admin", "added 10.20.31.70 to connector printers", "2m ago", "the third floor"]);
        let at = |rows: &Rows, width| rows.draw(Look { width: Some(width), ..Look::default() }, false, "");
        assert_eq!(at(&rows, 60), "7  done  admin  added 10.20.31.70 to connector prin…  2m ago\n");
        assert_eq!(at(&rows, 34), "7  done  added 10.20.31.70 to con…\n");
        rows.feature("NOTE");
        assert_eq!(at(&rows, 34), "7  done  admin  the third floor\n");
        assert!(rows.render(false, "").ends_with("the third floor\n"));
    }

    #[test]
    fn a_wrapped_column_is_whole() {
        let mut rows = Rows::new(&["REPLY", "~CAUSE"]);
        rows.push(["550", "the domain is not accepted and anonymous clients may not relay"]);
        assert_eq!(
            rows.draw(Look { width: Some(40), ..Look::default() }, false, ""),
            "550  the domain is not accepted and\n     anonymous clients may not relay\n"
        );
    }

    #[test]
    fn wide_characters_take_two_columns() {
        assert_eq!((cut("印刷機一", 5), cut("印刷", 4)), ("印刷…".to_owned(), "印刷".to_owned()));
        let mut rows = Rows::new(&["A", "B"]);
        rows.push(["印刷", "x"]);
        rows.push(["abcd", "x"]);
        assert_eq!(rows.render(false, ""), "印刷  x\nabcd  x\n");
    }

    #[test]
    fn colours_do_not_move_columns() {
        let look = Look { has_colour: true, ..Look::default() };
        let text = connectors().draw(look, false, "");
        assert_eq!(text.lines().next(), Some("erp      10.30.4.11, 10.30.4.12  1,000  \u{1b}[32menabled\u{1b}[0m"));
    }

    #[test]
    fn a_table_without_rows_is_its_headings() {
        assert_eq!(Rows::new(&["NAME"]).render(true, ""), "NAME\n");
        assert_eq!(Rows::new(&["NAME"]).render(false, ""), "");
    }

    #[test]
    fn a_cell_from_outside_stays_on_its_line() {
        let mut rows = Rows::new(&["A"]);
        rows.push(["\u{1b}]0;x\u{7}\r\nnext"]);
        assert_eq!(rows.render(false, "  "), "  \u{fffd}]0;x\u{fffd} next\n");
    }
}
