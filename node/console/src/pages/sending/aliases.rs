//! Aliases of recipients, and rewrites of senders.

use maud::html;
use posthouse_proto::rpc;
use posthouse_proto::v1;

use crate::failure::Failure;
use crate::params::url;
use crate::ui::command::Command;
use crate::ui::list::{Cell, List};
use crate::ui::parts::{begin, changes, head};
use crate::ui::text::count;
use crate::visit::{Answer, Page, Visit};

/// `alias`, or `rewrite` if the field `kind` says so. It is the word of the service and of the command.
pub(crate) fn kind(visit: &Visit) -> &'static str {
    if visit.params.text("kind") == "rewrite" { "rewrite" } else { "alias" }
}

pub(crate) async fn rules(visit: &Visit) -> Result<Vec<v1::AddressRule>, Failure> {
    let (mut all, mut after) = (Vec::new(), String::new());
    loop {
        let request = v1::ListAddressRulesRequest { kind: kind(visit).to_owned(), after, ..Default::default() };
        let reply = visit.ask(rpc::ListAddressRules, &request).await?;
        all.extend(reply.rules);
        after = reply.next;
        if after.is_empty() {
            return Ok(all);
        }
        tokio::task::yield_now().await;
    }
}

pub(crate) async fn page(visit: &Visit) -> Result<Answer, Failure> {
    let (kind, all) = (kind(visit), visit.scan(rules(visit)).await?);
    let row = |rule: &v1::AddressRule| {
        let key = [("kind", kind), ("pattern", &rule.pattern), ("connector", &rule.connector)];
        let buttons = [begin("Edit", "/change/edit-alias", &key), begin("Remove", "/change/remove-alias", &key)];
        vec![
            Cell::text(&rule.pattern),
            Cell::text(rule.to.join(", ")).noted(if rule.from_line { "also in From" } else { "" }),
            Cell::text(if rule.connector.is_empty() { "All" } else { &rule.connector }),
            Cell::buttons(&changes(visit, &rule.pattern, &buttons)),
        ]
    };
    let (file, title, whom) = match kind {
        "alias" => ("aliases.csv", "Aliases of recipients", "Recipients"),
        _ => ("rewrites.csv", "Rewrites of senders", "Senders"),
    };
    let (headings, rows) = (&["Pattern", "Becomes", "Connector", "_Changes"], all.iter().map(row).collect());
    let lead = format!(
        "{whom} are changed by {}. The narrowest pattern decides, and the patterns of a connector come first.",
        count(all.len() as u64, "pattern")
    );
    let content = |table| {
        html! {
            (head(visit, "Aliases", &[begin(&format!("New {kind}"), "/change/new-alias", &[("kind", kind)])], &lead))
            nav.tabs aria-label="What is changed" { @for (own, name) in [("alias", "Recipients"), ("rewrite", "Senders")] {
                a href=(url("/aliases", &[("kind", own)])) aria-current=[(own == kind).then_some("page")] { (name) }
            } }
            (table)
            (Command::new(&format!("{kind} list")))
        }
    };
    List { file, title, headings, rows, empty: "There are none." }
        .answer(visit, |table| Page::new("Aliases", content(table)))
}
