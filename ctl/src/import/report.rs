//! What an import says: a summary on the terminal, JSON for scripts, and `IMPORT.md` beside the files.

use std::fmt::Write as _;
use std::path::PathBuf;

use posthouse_policy::advice::command;
use serde::Serialize;

use super::findings::{Findings, Lost, Task};
use super::found::Found;
use super::record::RIGHTS;
use super::servers::{Difference, Merged, listed};
use super::versions::{Connector, Relay};
use crate::config_files::imported::Imported;
use crate::console::Console;
use crate::error::Failure;
use crate::output::{self, Cell, Format, Page, Rows, Tone};

/// Names shown in a table cell; the others are counted.
const NAMES_SHOWN: usize = 2;

#[derive(Debug, Serialize)]
pub(super) struct Report {
    product: &'static str,
    servers: Vec<String>,
    connectors: Vec<Row>,
    domains: Vec<String>,
    aliases: usize,
    rewrites: usize,
    routes: Vec<String>,
    differences: Vec<Difference>,
    not_carried: Vec<Lost>,
    to_do: Vec<Task>,
    /// Connectors that the product made for itself.
    left_out: usize,
    /// Whether no difference between the servers is left open.
    decided: bool,
    /// What was written.
    pub(super) files: Vec<PathBuf>,
    #[serde(skip)]
    pub(super) directory: Option<PathBuf>,
}

/// A connector of the files.
#[derive(Debug, Serialize)]
struct Row {
    name: String,
    originals: Vec<String>,
    servers: Vec<String>,
    ranges: usize,
    relay: Relay,
    /// Why it may have a right to relay that was not found.
    doubt: Option<&'static str>,
}

impl Row {
    fn of(connector: &Connector) -> Self {
        let relay = Relay::of(&connector.keys);
        Self {
            name: connector.name.clone(),
            originals: connector.originals.iter().cloned().collect(),
            servers: connector.servers.iter().cloned().collect(),
            ranges: connector.ranges.len(),
            relay,
            doubt: connector.doubt.filter(|_| relay != Relay::External),
        }
    }

    fn relay_words(&self) -> String {
        self.doubt.map_or_else(|| self.relay.word().to_owned(), |doubt| format!("{}: {doubt}", self.relay.word()))
    }
}

impl Report {
    pub(super) fn new(product: &'static str, found: &Found, merged: &Merged, findings: &Findings) -> Self {
        let names = |is_wanted: fn(&Imported) -> bool| {
            found.objects.iter().filter(|object| is_wanted(object)).map(|object| object.name().to_owned()).collect()
        };
        Self {
            product,
            servers: found.servers.iter().cloned().collect(),
            connectors: merged.connectors.iter().map(Row::of).collect(),
            domains: names(Imported::is_domain),
            routes: names(Imported::is_route),
            aliases: found.aliases.len(),
            rewrites: found.rewrites.len(),
            differences: merged.differences.clone(),
            not_carried: findings.lost(),
            to_do: findings.to_do().to_vec(),
            left_out: findings.built_in,
            decided: merged.is_decided(),
            files: Vec::new(),
            directory: None,
        }
    }

    /// # Errors
    /// When standard output cannot be written.
    pub(super) fn print(&self, console: &Console) -> Result<(), Failure> {
        match console.out.format {
            Format::Json | Format::Jsonl => console.out.json("import", self)?,
            Format::Name => {
                output::text(&self.connectors.iter().map(|row| format!("{}\n", row.name)).collect::<String>())?
            }
            Format::Table | Format::Wide | Format::Csv => {
                let mut page = console.out.page();
                self.summary(&mut page, console.out.format == Format::Wide);
                page.print()?;
            }
        }
        Ok(())
    }

    fn title(&self) -> String {
        let count = |count: usize, noun: &str| format!("{count} {noun}{}", if count == 1 { "" } else { "s" });
        let left_out = match self.left_out {
            0 => String::new(),
            made => format!("; {made} that {} made for itself left out", self.product),
        };
        let others = [
            (self.domains.len(), "accepted domain"),
            (self.routes.len(), "route"),
            (self.aliases, "recipient rule"),
            (self.rewrites, "sender rule"),
        ];
        let others =
            others.into_iter().filter(|(found, _)| *found > 0).map(|(found, noun)| format!(", {}", count(found, noun)));
        let others: String = others.collect();
        format!("{}{others} of {}{left_out}", count(self.connectors.len(), "receive connector"), listed(&self.servers))
    }

    fn summary(&self, page: &mut Page, is_wide: bool) {
        page.line(&self.title());
        if !self.connectors.is_empty() {
            page.line("");
            page.table(&self.connector_table(), "");
        }
        if !self.differences.is_empty() {
            page.line("\nThe servers differ:");
            page.table(&self.difference_table(), "");
        }
        let doubtful = self.connectors.iter().filter(|row| row.doubt.is_some()).count();
        if doubtful > 0 {
            page.line("");
            let what = "without the rights of their clients, connectors do not relay; export them on the server";
            page.warning(&format!("{doubtful} of {}: {what}", self.connectors.len()));
            page.remedy(RIGHTS);
        }
        // The report has them too.
        let is_short = self.directory.is_some() && !is_wide;
        if !self.not_carried.is_empty() && !is_short {
            page.line("\nNot carried over:");
            page.table(&self.lost_table(), "");
        }
        if !self.to_do.is_empty() && !is_short {
            page.line("\nTo do:");
            for Task { what, command, .. } in &self.to_do {
                page.line(&format!("- {what}\n    {command}"));
            }
        }
        page.line("");
        match &self.directory {
            Some(directory) => {
                if is_short && !(self.not_carried.is_empty() && self.to_do.is_empty()) {
                    let (lost, tasks) = (self.not_carried.len(), self.to_do.len());
                    page.line(&format!(
                        "IMPORT.md there lists what was not carried over ({lost}) and what is left to do ({tasks})"
                    ));
                }
                page.line(&format!(
                    "Nothing was changed yet. Next:\n  {}",
                    command!("posthousectl diff -f", directory.display())
                ));
            }
            None if self.decided => page.line("To write the files, add --out DIR"),
            None => {
                let first = self.servers.first().map_or("SERVER", String::as_str);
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
        for row in &self.connectors {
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
        for found in &self.differences {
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
        for Lost { what, why, of } in &self.not_carried {
            rows.push([what.as_str().into(), Cell::from(shortened(of)), why.as_str().into()]);
        }
        rows
    }

    /// The text of `IMPORT.md`.
    pub(super) fn markdown(&self) -> String {
        let mut text = format!("# Import from {}\n\n{}.\n", self.product, self.title());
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
        let connectors = self.connectors.iter().map(|row| {
            let ranges = row.ranges.to_string();
            vec![row.name.clone(), listed(&row.originals), listed(&row.servers), ranges, row.relay_words()]
        });
        table("Connectors", &["Here", "There", "Servers", "Ranges", "Relay"], connectors.collect());
        let differences = self.differences.iter().map(|found| {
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
        let lost = self.not_carried.iter().map(|lost| vec![lost.what.clone(), listed(&lost.of), lost.why.clone()]);
        table("Not carried over", &["What", "Of", "Why"], lost.collect());
        text.push_str(if self.to_do.is_empty() { "" } else { "\n## To do\n" });
        // In a cell of a table, a backtick or `|` in a value would change the command.
        for Task { what, command, .. } in &self.to_do {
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
