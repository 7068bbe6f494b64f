//! The history: who changed what, when and why, and the difference of one change.

use maud::{Markup, html};
use posthouse_client::history::change;
use posthouse_proto::v1::{self, AuditRecord};

use crate::failure::Failure;
use crate::params::url;
use crate::ui::command::Command;
use crate::ui::parts::{Table, begin, changes, differences};
use crate::ui::text::{capital, short, text, when};
use crate::visit::{Page, ROWS, Visit, call, role};

/// The audit record of one revision.
pub(crate) async fn record(visit: &Visit, revision: u64) -> Result<AuditRecord, Failure> {
    let request = v1::ListAuditRequest { limit: 1, before: revision.saturating_add(1), ..Default::default() };
    let found = call!(visit, list_audit, request).await?.records.pop().filter(|record| record.revision == revision);
    found.ok_or_else(|| Failure::not_found("change", &revision.to_string()))
}

pub(crate) async fn page(visit: &Visit) -> Result<Page, Failure> {
    let (object, before) = (visit.params.text("object"), visit.params.parsed("before")?.unwrap_or(0));
    let request = v1::ListAuditRequest { limit: ROWS + 1, object: object.to_owned(), without_nodes: true, before };
    let mut records = call!(visit, list_audit, request).await?.records;
    let has_more = records.len() > ROWS as usize;
    records.truncate(ROWS as usize);
    let one = match visit.params.parsed("revision")? {
        Some(revision) => detail(visit, revision).await?,
        None => Markup::default(),
    };
    let row = |record: &AuditRecord| {
        html! {
            th scope="row" { a href=(visit.here(&[("revision", &record.revision.to_string())])) { (text(&capital(&change(record)))) } }
            td { (short(&record.who)) } td { (when(&record.time)) } td { (short(&record.reason)) }
            td { div.row { (undo(visit, record)) } }
        }
    };
    let last = records.last().filter(|_| has_more);
    let foot = last.map(|last| html! { a href=(url("/history", &[("object", object), ("before", &last.revision.to_string())])) { "Older changes" } });
    let title = if object.is_empty() {
        "Changes, the newest first".to_owned()
    } else {
        format!("Changes of {}", object.replacen('/', " ", 1))
    };
    let content = html! {
        h1 { "History" }
        (one)
        (Table { foot, empty: "The history has no such change any more.", ..Table::new(&title, &["Change", "Who", "When", "Reason", "_Undo"], records.iter().map(row)) })
        (Command::new("history list").option("object", object))
    };
    Ok(Page::new("History", content))
}

fn undo(visit: &Visit, record: &AuditRecord) -> Markup {
    let revision = record.revision.to_string();
    match role(&record.undo_role) {
        Some(needed) if visit.has(needed) => {
            changes(visit, &record.what, &[begin("Undo", "/change/undo", &[("revision", &revision)])])
        }
        Some(needed) => html! { span.muted.small { "Undo needs the role " (needed.as_str()) } },
        None => Markup::default(),
    }
}

async fn detail(visit: &Visit, revision: u64) -> Result<Markup, Failure> {
    let record = record(visit, revision).await?;
    let request = v1::HistoryDiffRequest { from: revision.saturating_sub(1), to: revision, object: String::new() };
    let objects = call!(visit, history_diff, request).await.map(|reply| reply.objects).unwrap_or_default();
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
