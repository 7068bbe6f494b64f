//! The audit trail: who signed in, searched, exported or changed messages.

use maud::{Html, html};
use posthouse_client::time_zone;
use posthouse_client::words::action_words;
use posthouse_proto::rpc;
use posthouse_proto::v1;

use crate::failure::Failure;
use crate::ui::command::Command;
use crate::ui::forms::Field;
use crate::ui::list::{Cell, List};
use crate::ui::parts::{head, record_gaps};
use crate::ui::text::{count, text};
use crate::visit::{Answer, Page, Visit};

/// The fields, which are also options of the command, with their labels.
const FILTERS: [(&str, &str); 5] = [
    ("who", "Who"),
    ("action", "Action, such as delete"),
    ("filter", "Asked for"),
    ("since", "Since, such as 7d"),
    ("until", "Before, such as 2026-12-21"),
];
/// Entries that a page reads, and that a file sorts.
const READ_MAX: [u32; 2] = [1000, 10_000];

pub(crate) async fn page(visit: &Visit) -> Result<Answer, Failure> {
    let (params, is_file) = (&visit.params, !visit.params.text("csv").is_empty());
    let request = v1::ListActionsRequest {
        since_ms: params.past_ms("since")?,
        until_ms: params.past_ms("until")?,
        who: params.owned("who"),
        action: params.owned("action"),
        filter: params.owned("filter"),
        after: params.owned("after"),
        limit: READ_MAX[usize::from(is_file)],
    };
    let reply = visit.scan(visit.ask(rpc::ListActions, &request)).await?;
    let row = |action: &v1::Action| {
        vec![
            Cell::time(&action.time),
            Cell::text(&action.who),
            Cell::text(&action.from),
            Cell::text(action_words(action)),
            Cell::new(&action.filter, text(&action.filter)),
            Cell::text(action.count.to_string()),
        ]
    };
    let list = List {
        file: "audit.csv",
        title: "Actions",
        headings: &["When", "Who", "From", "Action", "Asked for", "Count"],
        rows: reply.actions.iter().map(row).collect(),
        empty: "No such action is on record.",
    };
    if is_file && reply.is_cut {
        return list.long_file(visit, request, row).await;
    }
    if is_file {
        return Ok(list.file_with(visit, &reply.gaps, &reply.unreachable));
    }
    let found = count(reply.actions.len() as u64, "action");
    let lead = format!(
        "{} {found}. Changes of the configuration are in the history.",
        if reply.is_cut { "These are the newest" } else { "This period has" }
    );
    let content = |table| {
        html! {
            (head(visit, "Audit", &[], &lead))
            (record_gaps(&reply.gaps, &reply.unreachable, "Actions of that time may be missing."))
            div.period { (periods(visit)) }
            form.fields action="/audit" {
                @for (name, label) in FILTERS { (Field::new(name, label, "").show(visit)) }
                div { button { "Filter" } }
            }
            (table)
            @if reply.is_cut { p { a href=(visit.here(&[("skip", ""), ("after", &reply.next)])) { "Older actions" } } }
            (FILTERS.iter().fold(Command::new("audit"), |command, (name, _)| command.option(name, params.text(name))))
        }
    };
    list.answer(visit, |table| Page::new("Audit", content(table)).with_count(reply.actions.len()))
}

/// The links have dates, so that an address in a ticket shows the same day later.
fn periods(visit: &Visit) -> Html {
    let today = jiff::Timestamp::now().to_zoned_datetime(time_zone::get()).date();
    let [today, yesterday] = &[today, today.yesterday().unwrap_or(today)].map(|day| day.to_string());
    let all = [["Today", today, ""], ["Yesterday", yesterday, today], ["7 days", "7d", ""], ["30 days", "", ""]];
    html! {
        nav.segments aria-label="Period" { @for [label, since, until] in all {
            @let is_current = [since, until] == [visit.params.text("since"), visit.params.text("until")];
            a href=(visit.here(&[("skip", ""), ("after", ""), ("since", since), ("until", until)])) aria-current=[is_current.then_some("true")] { (label) }
        } }
    }
}
