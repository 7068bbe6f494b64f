//! Accepted domains.

use maud::{Html, html};
use posthouse_proto::rpc;
use posthouse_proto::v1;

use crate::failure::Failure;
use crate::ui::command::Command;
use crate::ui::forms::Field;
use crate::ui::list::{Cell, List};
use crate::ui::parts::{begin, changes, head};
use crate::ui::setting_words::label;
use crate::ui::text::count;
use crate::visit::{Answer, Page, Visit};

const TYPES: [(&str, &str); 3] = [
    ("authoritative", "All its mailboxes are in this organization"),
    ("internal_relay", "Shared with another system in this organization"),
    ("external_relay", "It belongs to another organization"),
];

pub(crate) async fn page(visit: &Visit) -> Result<Answer, Failure> {
    let all = visit.ask(rpc::ListDomains, &v1::ListRequest::default()).await?.domains;
    let row = |domain: &v1::Domain| {
        let remove =
            changes(visit, &domain.name, &[begin("Remove", "/change/remove-domain", &[("name", &domain.name)])]);
        vec![Cell::text(&domain.name), Cell::text(label(domain.r#type())), Cell::buttons(&remove)]
    };
    let list = List {
        file: "domains.csv",
        title: "Accepted domains",
        headings: &["Domain", "Type", "_Changes"],
        rows: all.iter().map(row).collect(),
        empty: "There is no accepted domain yet.",
    };
    let lead = format!("Devices need no right to relay for mail to {}.", count(all.len() as u64, "accepted domain"));
    let top = head(visit, "Domains", &[begin("Add a domain", "/change/add-domain", &[])], &lead);
    list.answer(visit, |table| Page::new("Domains", html! { (top) (table) (Command::new("domain list")) }))
}

pub(crate) fn fields(visit: &Visit) -> Html {
    html! {
        div.form {
            (Field::new("name", "Domain", "corp.example, or *.corp.example with all subdomains").needed().show(visit))
            (Field { choices: &TYPES, ..Field::new("type", "Type", "") }.show(visit))
        }
    }
}
