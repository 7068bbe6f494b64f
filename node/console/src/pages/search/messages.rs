//! The messages and refusals among the results of a search.

use maud::{Html, html};
use posthouse_client::devices::refusal_in_words;
use posthouse_client::messages::{recipients, sender};
use posthouse_client::words::Tone;
use posthouse_proto::v1::{Refusal, TracedMessage};
use posthouse_runtime::search_words::SearchWords;

use crate::pages::message::{is_report, refusal_address, state, title};
use crate::pages::message_search::{Found, Search, period_fields};
use crate::params::url;
use crate::ui::forms::hidden;
use crate::ui::parts::badge;
use crate::ui::text::{local, marked};
use crate::visit::Visit;

const FILE: &str = "/messages.csv";

struct Row<'a> {
    address: String,
    title: String,
    to: String,
    from: &'a str,
    device: String,
    time: &'a str,
    state: (Tone, &'static str),
}

pub(super) fn tab(visit: &Visit, search: &Search, found: &Found) -> Html {
    html! { a href=(listed(visit, search, "/messages", ("text", &search.request.text))) {
        "Messages " span { (found.messages.len()) @if found.further.is_some() { "+" } }
    } }
}

pub(super) fn card(visit: &Visit, search: &Search, found: &Found, rows_max: usize) -> Html {
    let word = &search.request.text;
    let rows = found.messages.iter().map(|message| Row::of_message(message, found, word));
    let mut rows: Vec<Row<'_>> = rows.chain(found.refusals.iter().map(Row::of_refusal)).collect();
    rows.sort_by(|a, b| b.time.cmp(a.time));
    // "Search further back" continues behind all rows, so none may be hidden.
    let is_cut = rows.len() > rows_max && !found.is_late;
    rows.truncate(if is_cut { rows_max } else { usize::MAX });
    html! { section.card {
        header {
            h2 { "Messages" @if is_cut { " " span.muted.plain { "the newest " (rows_max) } } }
            @if !rows.is_empty() { a href=(listed(visit, search, FILE, ("text", word))) { "CSV" span.unseen { " of messages" } } }
        }
        form.period.bar action="/search" {
            (hidden(visit, "q", "")) (hidden(visit, "kind", "all")) (period_fields(visit, &search.since_text)) button { "Show" }
        }
        @if rows.is_empty() { p.muted { "No message was found." } } @else { table.found {
            thead { tr { @for heading in ["Subject", "To", "From", "Device", "Time", "State"] { th scope="col" { (heading) } } } }
            tbody { @for row in &rows { tr {
                th scope="row" { a href=(row.address) { (marked(&row.title, word)) } }
                td data-label="To" { (marked(&row.to, word)) }
                td data-label="From" { (marked(row.from, word)) }
                td data-label="Device" { (marked(&row.device, word)) }
                td { time.muted datetime=(row.time) { (local(row.time, "%-d %b %H:%M")) } }
                td { (badge(row.state.0, row.state.1)) }
            } } }
        } }
        footer.row {
            @if is_cut { a href=(listed(visit, search, "/messages", ("text", word))) { "All these messages" } } @else { p { (search.reach(visit, found)) } }
            (fields_with_word(visit, search, found))
        }
    } }
}

impl<'a> Row<'a> {
    fn of_message(message: &'a TracedMessage, found: &Found, word: &str) -> Self {
        let mut to = message.recipients.clone();
        let words = SearchWords::parse(word);
        to.sort_by_cached_key(|recipient| !words.any_is_in(recipient));
        Self {
            address: url("/messages", &[("id", &message.id)]),
            title: title(message),
            to: recipients(&to),
            from: sender(&message.sender),
            device: if is_report(message) { "Posthouse".to_owned() } else { found.device(message) },
            time: &message.received_at,
            state: state(message),
        }
    }

    fn of_refusal(refusal: &'a Refusal) -> Self {
        Self {
            address: refusal_address(refusal),
            title: refusal_in_words(refusal),
            to: refusal.recipient.clone(),
            from: &refusal.sender,
            device: if refusal.helo.is_empty() { refusal.client_ip.clone() } else { refusal.helo.clone() },
            time: &refusal.time,
            state: (Tone::Bad, "refused"),
        }
    }
}

/// Links that narrow the search to one field, which has the whole text.
fn fields_with_word(visit: &Visit, search: &Search, found: &Found) -> Html {
    let (word, pattern) = (&search.request.text, &format!("*{}*", search.request.text));
    let count = |is: &dyn Fn(&TracedMessage) -> bool| found.messages.iter().filter(|message| is(message)).count();
    let mut fields = vec![
        ("device", "client-ip", word, count(&|one| has(&found.device(one), word) || has(&one.client_ip, word))),
        ("recipient", "recipient", pattern, count(&|one| one.recipients.iter().any(|to| has(to, word)))),
        ("sender", "sender", pattern, count(&|one| has(&one.sender, word))),
        ("subject", "subject", word, count(&|one| has(&one.decoded_subject, word))),
    ];
    fields.retain(|(.., number)| *number > 0);
    html! { @if !fields.is_empty() { p.end {
        "Found in the "
        @for (index, (label, name, value, number)) in fields.iter().enumerate() {
            @if index > 0 { @if index + 1 == fields.len() { " or " } @else { ", " } }
            a href=(listed(visit, search, "/messages", (name, value))) { (label) @if found.further.is_none() { "\u{a0}(" (number) ")" } }
        }
    } } }
}

/// The address of a list with the period and state of this search.
fn listed(visit: &Visit, search: &Search, path: &str, field: (&str, &str)) -> String {
    let until = visit.params.text("until");
    url(
        path,
        &[
            field,
            ("since", &search.since_text),
            ("until", until),
            ("status", &search.filter.status),
            ("before", if path == FILE { "" } else { &search.before }),
        ],
    )
}

fn has(text: &str, word: &str) -> bool {
    text.to_lowercase().contains(&word.to_lowercase())
}
