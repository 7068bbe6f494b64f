//! What an import says: a summary on the terminal, JSON for scripts, and `IMPORT.md` beside the files.

use std::fmt::Write as _;
use std::path::PathBuf;

use posthouse_import::exports::{Lost, RIGHTS, Summary, Task, listed};
use posthouse_policy::advice::command;
use serde::Serialize;

use crate::console::Console;
use crate::error::Failure;
use crate::output::{self, Cell, Format, Page, Rows, Tone};

/// Names shown in a table cell; the others are counted.
const NAMES_SHOWN: usize = 2;

#[derive(Debug, Serialize)]
pub(super) struct Report {
    #[serde(flatten)]
    pub(super) found: Summary,
    /// What was written.
    pub(super) files: Vec<PathBuf>,
    #[serde(skip)]
    pub(super) directory: Option<PathBuf>,
}

impl Report {
    /// # Errors
    /// When standard output cannot be written.
    pub(super) fn print(&self, console: &Console) -> Result<(), Failure> {
        match console.out.format {
            Format::Json | Format::Jsonl => console.out.json("import", self)?,
            Format::Name => {
                output::text(&self.found.connectors.iter().map(|row| format!("{}\n", row.name)).collect::<String>())?
            }
            Format::Table | Format::Wide | Format::Csv => {
                let mut page = console.out.page();
                self.summary(&mut page, console.out.format == Format::Wide);
                page.print()?;
            }
        }
        Ok(())
    }

    fn summary(&self, page: &mut Page, is_wide: bool) {
        page.line(&self.found.title());
        if !self.found.connectors.is_empty() {
            page.line("");
            page.table(&self.connector_table(), "");
        }
        if !self.found.differences.is_empty() {
            page.line("\nThe servers differ:");
            page.table(&self.difference_table(), "");
        }
        let doubtful = self.found.connectors.iter().filter(|row| row.doubt.is_some()).count();
        if doubtful > 0 {
            page.line("");
            let what = "without the rights of their clients, connectors do not relay; export them on the server";
            page.warning(&format!("{doubtful} of {}: {what}", self.found.connectors.len()));
            page.remedy(RIGHTS);
        }
        // The report has them too.
        let is_short = self.directory.is_some() && !is_wide;
        if !self.found.not_carried.is_empty() && !is_short {
            page.line("\nNot carried over:");
            page.table(&self.lost_table(), "");
        }
        if !self.found.to_do.is_empty() && !is_short {
            page.line("\nTo do:");
            for Task { what, command, .. } in &self.found.to_do {
                page.line(&format!("- {what}\n    {command}"));
            }
        }
        page.line("");
        match &self.directory {
            Some(directory) => {
                if is_short && !(self.found.not_carried.is_empty() && self.found.to_do.is_empty()) {
                    let (lost, tasks) = (self.found.not_carried.len(), self.found.to_do.len());
                    page.line(&format!(
                        "IMPORT.md there lists what was not carried over ({lost}) and what is left to do ({tasks})"
                    ));
                }
                page.line(&format!(
                    "Nothing was changed yet. Next:\n  {}",
                    command!("posthousectl diff -f", directory.display())
                ));
            }
            None if self.found.decided => page.line("To write the files, add --out DIR"),
            None => {
                let first = self.found.servers.first().map_or("SERVER", String::as_str);
                let (only, with_all) = (command!("--prefer", first), command!("--prefer", format!("all,{first}")));
                page.paint(Tone::Warning, "Nothing was written, because the servers differ.");
                page.line(&format!(
                    " Add\n  {only}      to use its connectors, values and ranges\n  {with_all}  to use \
                     its values, and the connectors and ranges of every server"
                ));
            }
        }
    }

    fn connector_table(&self) -> Rows {
        let mut rows = Rows::new(&["CONNECTOR", ">RANGES", "SERVERS", "RELAY", "+NAME THERE"]);
        for row in &self.found.connectors {
            let tone = if row.doubt.is_some() {
                Cell::toned(Tone::Warning, row.relay_words())
            } else {
                row.relay_words().into()
            };
            let servers = Cell::with_short(listed(&row.servers), shortened(&row.servers));
            rows.push([
                row.name.as_str().into(),
                row.ranges.to_string().into(),
                servers,
                tone,
                listed(&row.originals).into(),
            ]);
        }
        rows
    }

    fn difference_table(&self) -> Rows {
        let mut rows = Rows::new(&["CONNECTOR", "SERVERS", "USED", "DIFFERENCE"]);
        for found in &self.found.differences {
            let used = match found.used {
                Some(true) => "yes".into(),
                Some(false) => "no".into(),
                None => Cell::toned(Tone::Warning, "?"),
            };
            let servers = Cell::with_short(listed(&found.servers), shortened(&found.servers));
            let difference = format!("{} {}", found.setting.replace('_', "-"), found.value);
            rows.push([found.connector.as_str().into(), servers, used, difference.into()]);
        }
        rows
    }

    fn lost_table(&self) -> Rows {
        let mut rows = Rows::new(&["WHAT", "OF", "WHY"]);
        for Lost { what, why, of } in &self.found.not_carried {
            rows.push([what.as_str().into(), Cell::from(shortened(of)), why.as_str().into()]);
        }
        rows
    }

    /// The text of `IMPORT.md`.
    pub(super) fn markdown(&self) -> String {
        let mut text = format!("# Import from {}\n\n{}.\n", self.found.product.name(), self.found.title());
        let mut table = |title: &str, headings: &[&str], rows: Vec<Vec<String>>| {
            if rows.is_empty() {
                return;
            }
            let line = |cells: &[String]| format!("| {} |\n", cells.join(" | "));
            let _ = write!(text, "\n## {title}\n\n| {} |\n|{}\n", headings.join(" | "), "---|".repeat(headings.len()));
            for row in rows {
                let cells: Vec<String> = row.iter().map(|cell| cell.replace('|', "\\|").replace('\n', " ")).collect();
                text.push_str(&line(&cells));
            }
        };
        let connectors = self.found.connectors.iter().map(|row| {
            let ranges = row.ranges.to_string();
            vec![row.name.clone(), listed(&row.originals), listed(&row.servers), ranges, row.relay_words()]
        });
        table("Connectors", &["Here", "There", "Servers", "Ranges", "Relay"], connectors.collect());
        let differences = self.found.differences.iter().map(|found| {
            let used = if found.used == Some(true) { "yes" } else { "no" };
            vec![
                found.connector.clone(),
                found.setting.clone(),
                found.value.clone(),
                listed(&found.servers),
                used.to_owned(),
            ]
        });
        table(
            "Differences between the servers",
            &["Connector", "Setting", "Value", "Servers", "Used"],
            differences.collect(),
        );
        let lost =
            self.found.not_carried.iter().map(|lost| vec![lost.what.clone(), listed(&lost.of), lost.why.clone()]);
        table("Not carried over", &["What", "Of", "Why"], lost.collect());
        text.push_str(if self.found.to_do.is_empty() { "" } else { "\n## To do\n" });
        // In a cell of a table, a backtick or `|` in a value would change the command.
        for Task { what, command, .. } in &self.found.to_do {
            let _ = write!(text, "\n- {}\n\n      {command}\n", what.replace('\n', " "));
        }
        // The names come from another server, and the file is read in a terminal.
        output::printable(&text)
    }
}

/// The first names, and how many others there are.
fn shortened(names: &[String]) -> String {
    let shown = listed(names.iter().take(NAMES_SHOWN));
    match names.len().saturating_sub(NAMES_SHOWN) {
        0 => shown,
        others => format!("{shown} +{others}"),
    }
}
