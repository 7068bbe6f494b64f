//! Small parts of pages: answers, badges, tables, gaps and the links that begin a change.

use maud::{Html, html};
use posthouse_client::history::{guard_words, value};
use posthouse_client::words::Tone;
use posthouse_proto::v1::{self, ObjectDiff};
use posthouse_proto::words::GapCause;
use posthouse_proto::words::ObjectChange;

use super::text::{capital, count, moment, sentence, text};
use crate::failure::Failure;
use crate::params::url;
use crate::visit::Visit;

pub(crate) fn class(tone: Tone) -> &'static str {
    match tone {
        Tone::Good => "good",
        Tone::Warning => "warn",
        Tone::Bad => "bad",
    }
}

/// The shape that says the same as the colour.
pub(crate) fn shape(tone: Tone) -> &'static str {
    match tone {
        Tone::Good => "ok",
        Tone::Warning => "warn",
        Tone::Bad => "no",
    }
}

pub(crate) fn icon(name: &str) -> Html {
    html! { svg.icon aria-hidden="true" { use href={ "#icon-" (name) } {} } }
}

/// An icon in a circle.
pub(crate) fn mark(tone: Option<Tone>, name: &str) -> Html {
    html! { span class={ "mark " (tone.map_or("", class)) } { (icon(name)) } }
}

pub(crate) fn badge(tone: Tone, word: &str) -> Html {
    html! { span class={ "badge " (class(tone)) } { (capital(word)) } }
}

/// The answer in one sentence, then its evidence.
pub(crate) fn answer(tone: Tone, first: &str, more: &str) -> Html {
    html! { p class={ "answer " (class(tone)) } { strong { (text(first)) } " " (text(more)) } }
}

pub(crate) fn problem(failure: &Failure) -> Html {
    let problem = &failure.problem;
    // Advice about a flag is of no use in a form, unless it is a whole command.
    let is_for_shell = problem.fix.contains(" --") && !problem.fix.contains("posthousectl ");
    let fix = if is_for_shell { "" } else { &problem.fix };
    html! {
        p.answer.bad role="alert" {
            strong { (text(&sentence(&problem.message))) } " "
            @for line in problem.cause.lines() { (text(&sentence(line))) " " }
            (text(&sentence(fix))) " " span.small { "(" (problem.code) ")" }
        }
    }
}

/// Text to copy into another program.
pub(crate) fn script(place: &str, lines: &str) -> Html {
    html! {
        div.script {
            div.row { span.muted { (place) } button.link.end type="button" data-copy=(lines) aria-label="Copy the script" hidden { "Copy" } }
            pre tabindex="0" { (lines) }
        }
    }
}

/// A line of a list of checks.
pub(crate) fn check(tone: Tone, words: &str) -> Html {
    html! { li class=(class(tone)) { (icon(shape(tone))) span { (text(words)) } } }
}

pub(crate) fn guard_check(guard: &v1::GuardCount) -> Html {
    check(Tone::Good, &format!("The open-relay guard agrees: the connector would relay for {}.", guard_words(guard)))
}

/// Names the nodes that did not answer, and what is `missing` without them.
pub(crate) fn gap(unreachable: &[String], missing: &str) -> Html {
    let mut names = unreachable.to_vec();
    names.sort();
    names.dedup();
    let missing = &if names.len() > 1 { missing.replace("Its ", "Their ") } else { missing.to_owned() };
    html! { @if !names.is_empty() { (answer(Tone::Warning, &format!("{} did not answer.", names.join(" and ")), missing)) } }
}

/// Names the nodes that did not answer and the gaps of the records, with what is `missing` because of them. That old
/// records have expired is a remark, and no warning.
pub(crate) fn record_gaps(gaps: &[v1::RecordGap], unreachable: &[String], missing: &str) -> Html {
    let (expired, gaps): (Vec<_>, Vec<_>) = gaps.iter().cloned().partition(|gap| gap.cause() == GapCause::Expired);
    let words = posthouse_client::messages::gaps_in_words(&gaps, moment).join("; ");
    let warning = match (gaps.as_slice(), unreachable) {
        ([], _) => gap(unreachable, missing),
        (_, []) => answer(Tone::Warning, "The records have a gap.", &format!("{words}. {missing}")),
        _ => gap(unreachable, &format!("{words}. {missing}")),
    };
    html! {
        (warning)
        @if let Some(end) = expired.iter().map(|gap| &gap.to).max() {
            p.muted.small { "Records before " (moment(end)) " were deleted because of their age." }
        }
    }
}

/// The same for the use of connectors, ranges and logins.
pub(crate) fn usage_gaps(usage: Option<&v1::UsageScope>) -> Html {
    usage.map(|usage| record_gaps(&usage.gaps, &usage.unreachable, "The last use may be later.")).unwrap_or_default()
}

/// `All 3 nodes`, or `2 of 3 nodes`.
pub(crate) fn answered(visit: &Visit, unreachable: &[String]) -> String {
    let nodes = &visit.visitor.nodes;
    match (nodes.iter().filter(|node| !unreachable.contains(node)).count(), nodes.len()) {
        (1, 1) => "The node".to_owned(),
        (some, all) if some == all => format!("All {all} nodes"),
        (some, all) => format!("{some} of {}", count(all as u64, "node")),
    }
}

/// A table in a card. `control` stands beside the title, `empty` instead of no rows, and `foot` below. A heading that
/// begins with `_` is for screen readers only.
pub(crate) struct Table<'a> {
    pub(crate) title: &'a str,
    pub(crate) headings: &'a [&'a str],
    pub(crate) rows: Vec<Html>,
    pub(crate) empty: &'a str,
    pub(crate) control: Option<Html>,
    pub(crate) foot: Option<Html>,
    /// Replaces the plain cells of the headings.
    pub(crate) head: Option<Html>,
}

impl<'a> Table<'a> {
    pub(crate) fn new(title: &'a str, headings: &'a [&'a str], rows: impl IntoIterator<Item = Html>) -> Self {
        Self {
            title,
            headings,
            rows: rows.into_iter().collect(),
            empty: "There are none.",
            control: None,
            foot: None,
            head: None,
        }
    }
}

impl maud::ToHtml for Table<'_> {
    fn append_html_to(&self, output: &mut maud::Output) {
        output.push(html! {
            div.card {
                header { h2 { (text(self.title)) } @if let Some(control) = &self.control { (control) } }
                @if self.rows.is_empty() {
                    p.muted { (text(self.empty)) }
                } @else {
                    // It scrolls on a narrow screen, so the keyboard must reach it.
                    div.scrolls role="group" aria-label=(self.title) tabindex="0" {
                        table.cards {
                            thead { tr { @if let Some(head) = &self.head { (head) } @else { @for name in self.headings { (heading(name)) } } } }
                            tbody { @for row in &self.rows { tr { (Labelled { row, headings: self.headings }) } } }
                        }
                    }
                }
                @if let Some(foot) = &self.foot { p.muted.small { (foot) } }
            }
        });
    }
}

/// Whether a part of a page has nothing to show.
pub(crate) fn is_blank(part: &Html) -> bool {
    part.clone().into_string().is_empty()
}

pub(super) fn heading(name: &str) -> Html {
    html! { th scope="col" { @if let Some(hidden) = name.strip_prefix('_') { span.unseen { (hidden) } } @else { (name) } } }
}

/// A row whose cells name their columns, because a phone shows no headings.
struct Labelled<'a> {
    row: &'a Html,
    headings: &'a [&'a str],
}

impl maud::ToHtml for Labelled<'_> {
    fn append_html_to(&self, output: &mut maud::Output) {
        // Text is escaped, so only a tag matches.
        let row = self.row.clone().into_string();
        let mut pieces = row.split("<td");
        let first = pieces.next().unwrap_or_default();
        output.push_already_escaped(first);
        let mut headings = self.headings.iter().skip(usize::from(!first.is_empty()));
        for piece in pieces {
            output.push_already_escaped("<td");
            if let Some(heading) = headings.next().filter(|heading| !heading.starts_with('_')) {
                output.push_already_escaped(" data-label=\"");
                output.push(heading);
                output.push_already_escaped("\"");
            }
            output.push_already_escaped(piece);
        }
    }
}

/// A field that narrows a list.
pub(crate) fn find(visit: &Visit, label: &str, kept: &[&str]) -> Html {
    html! {
        form.row action=(visit.path) {
            @for name in kept { input type="hidden" name=(name) value=(visit.params.text(name)); }
            input name="find" value=(visit.params.text("find")) aria-label=(label) placeholder=(label);
            button { "Find" }
        }
    }
}

/// A button that begins a change of `object`.
pub(crate) struct Begin<'a> {
    pub(crate) label: &'a str,
    pub(crate) path: &'a str,
    pub(crate) fields: &'a [(&'a str, &'a str)],
}

pub(crate) fn begin<'a>(label: &'a str, path: &'a str, fields: &'a [(&'a str, &'a str)]) -> Begin<'a> {
    Begin { label, path, fields }
}

/// Buttons for the changes that the visitor's role includes; the others are one text that names the role. Screen readers
/// get `object` with each label.
pub(crate) fn changes(visit: &Visit, object: &str, all: &[Begin<'_>]) -> Html {
    let role = |change: &Begin<'_>| visit.role_for(change.path);
    let (own, above): (Vec<&Begin<'_>>, Vec<_>) =
        all.iter().partition(|change| role(change).is_some_and(|role| visit.has(role)));
    html! {
        @for change in own {
            a.button href=(url(change.path, change.fields)) { (change.label) @if !object.is_empty() { span.unseen { " " (text(object)) } } }
        }
        @if let Some((first, role)) = above.first().and_then(|first| Some((first, role(first)?))) {
            span.muted.small { (first.label) " needs the role " (role.as_str()) }
        }
    }
}

/// The head of a list's page: its title, the buttons that add to it, and its answer in a sentence.
pub(crate) fn head(visit: &Visit, title: &str, adding: &[Begin<'_>], lead: &str) -> Html {
    html! {
        div.row { h1 { (title) } div.row.end { (changes(visit, "", adding)) } }
        p.muted { (text(lead)) }
    }
}

/// A button that tests the object `name`. It is a POST, because the test connects somewhere.
pub(crate) fn post_button(visit: &Visit, label: &str, path: &str, name: &str) -> Html {
    html! {
        @if let Some(role) = visit.role_for(path).filter(|role| !visit.has(*role)) {
            span.muted.small { (label) " needs the role " (role.as_str()) }
        } @else {
            form method="post" action=(path) { button name="name" value=(name) { (label) span.unseen { " " (text(name)) } } }
        }
    }
}

/// A stored value as people read it.
fn stored_value(object: &str, field: &str, stored: &str) -> String {
    if field.ends_with("_at_ms") {
        return moment(&stored.parse().map(posthouse_runtime::clock::rfc3339).unwrap_or_default());
    }
    match (serde_json::from_str::<Vec<String>>(stored), stored.matches("-----BEGIN CERTIFICATE").count()) {
        (Ok(entries), _) if !entries.is_empty() => entries.join(", "),
        (_, 0) => value(object, field, stored),
        (_, certificates) => count(certificates as u64, "certificate"),
    }
}

/// What a change makes of each object.
pub(crate) fn differences(objects: &[ObjectDiff]) -> Html {
    let name = |object: &str| match object.split('/').collect::<Vec<_>>().as_slice() {
        ["allowlist", connector, range @ ..] => format!("{} in connector {connector}", range.join("/")),
        _ => capital(&object.replacen('/', " ", 1)),
    };
    let label = |field: &str| field.trim_end_matches("_ms").replace("sealed_", "").replace(['_', '.'], " ");
    html! {
        @if !objects.is_empty() {
            ul.checks aria-label="Differences" {
                @for object in objects {
                    li { (icon("swap")) span {
                        strong { (text(&name(&object.object))) } @if object.object == "settings" { " are " } @else { " is " }
                        @match object.change() {
                    ObjectChange::Created => "added",
                    ObjectChange::Deleted => "removed",
                    _ => "changed",
                }
                        @for field in object.fields.iter().filter(|_| object.change() == ObjectChange::Changed) {
                            br;
                            (label(&field.field)) ": " (text(&stored_value(&object.object, &field.field, &field.before)))
                            " → " (text(&stored_value(&object.object, &field.field, &field.after)))
                        }
                    } }
                }
            }
        }
    }
}
