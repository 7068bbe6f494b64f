//! The history: who changed what, when and why, and the difference of one change.

use maud::{Html, html};
use posthouse_client::history::change;
use posthouse_proto::rpc;
use posthouse_proto::v1::{self, AuditRecord};

use crate::failure::Failure;
use crate::ui::command::Command;
use crate::ui::csv::CsvFile;
use crate::ui::forms::Field;
use crate::ui::parts::{Table, begin, changes, differences};
use crate::ui::text::{capital, short, text, when};
use crate::visit::{Answer, Page, ROWS, Visit, role};

/// The fields, which are also options of the command, with their labels.
const FILTERS: [(&str, &str); 4] = [
    ("who", "Who"),
    ("object", "Object, such as route/default"),
    ("since", "Since, such as 7d"),
    ("until", "Before, such as 2026-12-21"),
];

/// The audit record of one revision.
pub(crate) async fn record(visit: &Visit, revision: u64) -> Result<AuditRecord, Failure> {
    let request = v1::ListAuditRequest { limit: 1, before: revision.saturating_add(1), ..Default::default() };
    let found = visit.ask(rpc::ListAudit, &request).await?.records.pop().filter(|record| record.revision == revision);
    found.ok_or_else(|| Failure::not_found("change", &revision.to_string()))
}

fn request(visit: &Visit) -> Result<v1::ListAuditRequest, Failure> {
    let params = &visit.params;
    Ok(v1::ListAuditRequest {
        limit: ROWS + 1,
        object: params.owned("object"),
        who: params.owned("who"),
        since_ms: params.past_ms("since")?,
        until_ms: params.past_ms("until")?,
        without_nodes: true,
        before: params.parsed("before")?.unwrap_or(0),
    })
}

/// All changes that match.
pub(crate) async fn csv(visit: &Visit) -> Result<Answer, Failure> {
    let row = |record: AuditRecord| {
        Some(vec![record.revision.to_string(), change(&record), record.time, record.who, record.from, record.reason])
    };
    let file = CsvFile::new(visit, "history.csv", &["revision", "change", "time", "who", "from", "reason"]);
    file.of_source(request(visit)?, row).await
}

pub(crate) async fn page(visit: &Visit) -> Result<Page, Failure> {
    let (object, request) = (visit.params.text("object"), request(visit)?);
    let mut records = visit.ask(rpc::ListAudit, &request).await?.records;
    let has_more = records.len() > ROWS as usize;
    records.truncate(ROWS as usize);
    let one = match visit.params.parsed("revision")? {
        Some(revision) => detail(visit, revision).await?,
        None => Html::default(),
    };
    let row = |record: &AuditRecord| {
        html! {
            th scope="row" { a href=(visit.here(&[("revision", &record.revision.to_string())])) { (text(&capital(&change(record)))) } }
            td { (short(&record.who)) } td { (when(&record.time)) } td { (short(&record.reason)) }
            td { div.row { (undo(visit, record)) } }
        }
    };
    let last = records.last().filter(|_| has_more);
    let foot = last.map(|last| html! { a href=(visit.here(&[("revision", ""), ("before", &last.revision.to_string())])) { "Older changes" } });
    let title = if object.is_empty() {
        "Changes, the newest first".to_owned()
    } else {
        format!("Changes of {}", object.replacen('/', " ", 1))
    };
    let content = html! {
        div.row { h1 { "History" } a.button.end href=(visit.params.with("/history.csv", &[("revision", ""), ("before", "")])) { "Export CSV" } }
        (one)
        form.fields.filter action="/history" {
            @for (name, label) in FILTERS { (Field::new(name, label, "").show(visit)) }
            div { button { "Filter" } }
        }
        (Table { foot, empty: "No change in the history matches.", ..Table::new(&title, &["Change", "Who", "When", "Reason", "_Undo"], records.iter().map(row)) })
        (FILTERS.iter().fold(Command::new("history list"), |command, (name, _)| command.option(name, visit.params.text(name))))
    };
    Ok(Page::new("History", content))
}

/// A card with a few changes, and a link to `all` of them.
pub(crate) fn latest(records: &[AuditRecord], all: &str) -> Html {
    html! { section.card {
        header { h2 { "Latest changes" } a href=(all) { "History" } }
        ul.items { @for record in records { li {
            div { strong { (short(&capital(&change(record)))) } p.muted.small { (text(&record.who)) @if !record.reason.is_empty() { " · " (short(&record.reason)) } } }
            span.muted.small { (when(&record.time)) }
        } } }
    } }
}

fn undo(visit: &Visit, record: &AuditRecord) -> Html {
    let revision = record.revision.to_string();
    match role(&record.undo_role) {
        Some(needed) if visit.has(needed) => {
            changes(visit, &record.what, &[begin("Undo", "/change/undo", &[("revision", &revision)])])
        }
        Some(needed) => html! { span.muted.small { "Undo needs the role " (needed.as_str()) } },
        None => Html::default(),
    }
}

async fn detail(visit: &Visit, revision: u64) -> Result<Html, Failure> {
    let record = record(visit, revision).await?;
    let request = v1::HistoryDiffRequest { from: revision.saturating_sub(1), to: revision, object: String::new() };
    let objects = visit.ask(rpc::HistoryDiff, &request).await.map(|reply| reply.objects).unwrap_or_default();
    Ok(html! {
        article.card.detail { div {
            div.row { h2 { (text(&capital(&change(&record)))) } div.row.end { (undo(visit, &record)) } }
            dl.facts {
                div { dt { "Who" } dd { (text(&record.who)) } }
                div { dt { "From" } dd { (text(&record.from)) } }
                div { dt { "When" } dd { (when(&record.time)) } }
                div { dt { "Revision" } dd { (revision) } }
                @if !record.reason.is_empty() { div { dt { "Reason" } dd { (text(&record.reason)) } } }
            }
            (differences(&objects[..objects.len().min(ROWS as usize)]))
            @if objects.len() > ROWS as usize { p.muted.small { "The command shows all " (objects.len()) " objects." } }
            @if objects.is_empty() { p.muted { "Its difference is not kept. The history has that of recent changes of connectors, ranges, domains, routes and settings." } }
            (Command::new("history show").argument(&revision.to_string()))
        } }
    })
}
