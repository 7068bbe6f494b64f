//! What the review of an import shows: who may relay, what changes, and what is not taken over.

use maud::{Html, html};
use posthouse_client::words::{Tone, or_dash, plain, printable};
use posthouse_import::configuration::kinds::{Kind, Objects, called};
use posthouse_import::configuration::plan::{Difference, Effect, Planned};
use posthouse_import::configuration::{Fields, field};
use posthouse_import::exports::{ALL, Relay, Task, listed};
use posthouse_import::upload::UploadedExport;

use crate::sitemap::Section;
use crate::ui::parts::{Table, answer, badge};
use crate::ui::text::{capital, count, sentence, short, text};

/// Rows of a table, and lines of a cell. The others are counted.
const SHOWN_MAX: usize = 500;

pub(super) struct Review<'a> {
    pub(super) export: &'a UploadedExport,
    pub(super) objects: &'a Objects,
    pub(super) planned: &'a [Planned],
    pub(super) left_out: Vec<LeftOut>,
}

/// A route of the export that is not imported.
pub(super) struct LeftOut {
    pub(super) name: String,
    pub(super) fields: Fields,
    pub(super) why: String,
}

impl Review<'_> {
    pub(super) fn verdict(&self) -> Html {
        let found = format!("The export has {}. Nothing has changed yet.", self.export.summary.title());
        answer(Tone::Good, "The cluster would accept this import.", &found)
    }

    pub(super) fn details(&self) -> Html {
        let doubtful: Vec<&String> =
            self.export.summary.connectors.iter().filter(|one| one.doubt.is_some()).map(|one| &one.name).collect();
        let mut planned: Vec<&Planned> = self.planned.iter().collect();
        planned.sort_by_key(|one| one.change == Effect::Created);
        html! {
            @if !doubtful.is_empty() {
                @let more = format!("They will not relay: {}. If they did, upload rights.xml too.", listed(doubtful));
                (answer(Tone::Warning, "The export lacks the rights of some connectors.", &more))
            }
            (self.servers())
            (self.relays())
            (table("What changes", &["Object", "Change", "Differences"], planned.into_iter().map(change).collect()))
            (self.remainder())
        }
    }

    /// Where the servers differ, and the choice between them.
    fn servers(&self) -> Html {
        let UploadedExport { summary, prefer, .. } = self.export;
        let Some(first) = prefer.iter().find(|word| *word != ALL).filter(|_| !summary.differences.is_empty()) else {
            return Html::default();
        };
        let keeps_all = prefer.iter().any(|word| word == ALL);
        let rows = summary.differences.iter().map(|one| {
            html! {
                th scope="row" { (short(&one.connector)) }
                td { (text(&format!("{}: {}", one.setting.replace('_', " "), one.value))) }
                td { (short(&listed(&one.servers))) }
                td { @if one.used == Some(true) { "Yes" } @else { "No" } }
            }
        });
        html! {
            (answer(Tone::Warning, "The servers differ.", "A cluster has one configuration. Check which server decides."))
            div.fields.send {
                label { "Where they differ, use" select name="prefer" {
                    @for server in &summary.servers {
                        @let name = printable(server);
                        option value={ (ALL) "," (server) } selected[server == first && keeps_all] { "The settings of " (name) ", and the devices of all servers" }
                        option value=(server) selected[server == first && !keeps_all] { "The settings and devices of " (name) }
                    }
                } }
                button name="step" value="review" formnovalidate { "Review this choice" }
            }
            (table("Differences between the servers", &["Connector", "Difference", "On", "Used"], rows.collect()))
        }
    }

    fn relays(&self) -> Html {
        let relaying = self.export.summary.connectors.iter().filter(|one| one.relay == Relay::External);
        let rows = relaying.filter_map(|one| {
            let object = self.objects.get(&(Kind::Connector, one.name.clone()))?;
            let is_off = field(&object.fields, "enabled").is_some_and(|enabled| *enabled == false);
            Some(html! {
                th scope="row" { (short(&one.name)) @if is_off { " " (badge(Tone::Warning, "disabled")) } }
                td { (short(&listed(&one.originals))) }
                td { (lines(object.ranges.keys().map(ToString::to_string))) }
            })
        });
        let table =
            Table::new("Who may then send to anyone without a login", &["Connector", "Old name", "Addresses"], rows);
        let foot =
            Some(html! { "An address in a narrower range of another connector has the rights of that connector." });
        html! { (Table { empty: "No address of this export.", foot, ..table }) }
    }

    /// What is not taken over, and what is left to do.
    pub(super) fn remainder(&self) -> Html {
        let summary = &self.export.summary;
        let routes = self.left_out.iter().map(|LeftOut { name, fields, why }| {
            html! {
                th scope="row" { "Route " (short(name)) }
                td { (lines(fields.iter().map(|(key, value)| format!("{}: {}", key.replace('_', " "), plain(value))))) }
                td { (text(&sentence(why))) " For the commands below, delete it from routes.toml." }
            }
        });
        let lost = summary.not_carried.iter().map(|lost| html! {
            th scope="row" { (short(&lost.what)) } td { (short(&listed(&lost.of))) } td { (text(&sentence(&lost.why))) }
        });
        let tasks = summary.to_do.iter().map(task);
        html! {
            (table("Not taken over", &["What", "Of", "Why"], routes.chain(lost).collect()))
            (table("Left to do", &["What is needed", "Where"], tasks.collect()))
        }
    }
}

/// The link opens another tab, because this list cannot be opened again without the files.
fn task(task: &Task) -> Html {
    let command = html! { code { (text(&task.command)) } };
    html! {
        td { (text(&sentence(&task.what))) }
        td { div {
            @if let Some((path, title)) = page_of(&task.command).map(Section::entry) {
                a href=(path) target="_blank" { (title) span.unseen { " (new tab)" } }
                details.shell.small { summary { "The same as a command" } (command) }
            } @else { (command) }
        } }
    }
}

/// The page that does the work of a command. No value of the export decides.
fn page_of(command: &str) -> Option<Section> {
    let words: Vec<&str> = command.split(' ').collect();
    let ["posthousectl", arguments @ ..] = words.as_slice() else { return None };
    Some(match arguments {
        ["directory", ..] | ["credential", "create", _, "--directory", ..] => Section::Directories,
        ["credential", "create", ..] => Section::Logins,
        ["connector", ..] => Section::Connectors,
        ["tls", ..] => Section::Certificates,
        ["route", ..] => Section::Routes,
        ["domain", ..] => Section::Domains,
        ["settings", ..] => Section::Settings,
        _ => return None,
    })
}

fn change(planned: &Planned) -> Html {
    let is_new = planned.change == Effect::Created;
    let words = |Difference { field, before, after, range, .. }: &Difference| {
        let name = if planned.id.0.map().is_some() { field.clone() } else { field.replace('_', " ") };
        match range {
            Some(_) if before.is_empty() => format!("{after} is added"),
            Some(_) if after.is_empty() => format!("{before} is removed"),
            _ if is_new || before.is_empty() => format!("{name}: {}", after.replace(',', ", ")),
            _ => format!("{name}: {before} → {}", or_dash(after)).replace(',', ", "),
        }
    };
    let differences = lines(planned.differences.iter().map(words));
    html! {
        th scope="row" { (short(&capital(&called(&planned.id)))) }
        td { @if is_new { (badge(Tone::Good, "added")) } @else { (badge(Tone::Warning, "changed")) } }
        td { @if is_new { details { summary { (count(planned.differences.len() as u64, "value")) } (differences) } } @else { (differences) } }
    }
}

fn lines(all: impl ExactSizeIterator<Item = String>) -> Html {
    let more = all.len().saturating_sub(SHOWN_MAX);
    html! { div { @for line in all.take(SHOWN_MAX) { div { (text(&line)) } } @if more > 0 { "and " (more) " more" } } }
}

/// Nothing, if there is no row.
fn table(title: &str, headings: &[&str], rows: Vec<Html>) -> Html {
    let foot = (rows.len() > SHOWN_MAX)
        .then(|| html! { "The first " (SHOWN_MAX) " of " (rows.len()) ". The command below lists all." });
    html! { @if !rows.is_empty() { (Table { foot, ..Table::new(title, headings, rows.into_iter().take(SHOWN_MAX)) }) } }
}
