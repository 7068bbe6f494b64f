//! Messages and refusals in one list, with one message beside it.

use maud::{Html, html};
use posthouse_client::devices::refusal_in_words;
use posthouse_client::messages::{recipients, sender};
use posthouse_client::words::Tone;
use posthouse_proto::v1::{Refusal, TracedMessage};

use super::message::{self, state};
use super::message_search::{Found, Search, period_fields};
use crate::failure::Failure;
use crate::params::url;
use crate::ui::forms::{Field, hidden};
use crate::ui::parts::{badge, begin, changes, problem};
use crate::ui::text::{count, marked, short, when};
use crate::visit::{Page, ROWS, Visit};

pub(super) const USUAL_DAYS: i64 = 2;
/// Keeps the list beside a message, also if no other field is set.
const WITH_LIST: (&str, &str) = ("list", "on");
/// The fields with which a report links here.
const OF_REPORT: [&str; 3] = ["counted", "slower-than", "within"];

pub(crate) async fn page(visit: &Visit) -> Result<Page, Failure> {
    let id = visit.params.text("id");
    let is_only_id = !id.is_empty() && visit.params.iter().count() == 1;
    let searched = async { if is_only_id { Ok(None) } else { find(visit).await.map(Some) } };
    let named = async { if id.is_empty() { None } else { Some(message::detail(visit, id).await) } };
    let (searched, named) = tokio::join!(searched, named);
    let status = searched.as_ref().err().map_or(http::StatusCode::OK, |failure| failure.status);
    let (search, found) = searched.iter().flatten().next().map(|(search, found)| (search, found)).unzip();
    // A report of a failure has the subject of its message, and is newer. It is not the answer.
    let first = found.and_then(|found| found.messages.iter().min_by_key(|message| message::is_report(message)));
    let (newest, newest_time) = first.map_or(("", ""), |message| (&message.id, &message.received_at));
    let refusal = found.and_then(|found| found.refusals.first());
    let (title, detail, shown) = match (named, refusal.filter(|refusal| refusal.time.as_str() > newest_time)) {
        (Some(named), _) => named.map(|(title, detail)| (title, detail, id))?,
        (None, Some(refusal)) => ("Messages".to_owned(), message::refused(refusal), ""),
        (None, None) if newest.is_empty() => ("Messages".to_owned(), Html::default(), ""),
        (None, None) => ("Messages".to_owned(), message::detail(visit, newest).await?.1, newest),
    };
    let content = html! {
        h1 { "Messages" }
        (form(visit, search.map_or("", |search| &search.since_text)))
        @match &searched {
            Ok(None) => div.narrow #results data-live { (detail) },
            Ok(Some((search, found))) => {
                div.stack #results data-live {
                    (found.missing())
                    (difference_to_report(visit, search))
                    div.split { (list(visit, search, found, shown)) (detail) }
                }
                (search.commands())
            },
            Err(failure) => (problem(failure)),
        }
    };
    // A refresh keeps the message that is open. A slow search is not repeated.
    let source = match search.zip(found) {
        Some((search, found)) => {
            (search.until.is_none() && !found.is_late).then(|| visit.here(&[("id", shown), WITH_LIST]))
        }
        None => is_only_id.then(|| visit.here(&[])),
    };
    let found = found.map_or_else(|| is_only_id.into(), |found| found.messages.len() + found.refusals.len());
    Ok(Page { status, source, found, ..Page::new(title, content) })
}

/// An address that finds nothing may be a part of a longer address, a login or a `Message-ID`.
pub(super) async fn find(visit: &Visit) -> Result<(Search, Found), Failure> {
    let mut search = Search::of(visit, visit.params.text("text"), USUAL_DAYS)?;
    let mut found = search.run(visit, ROWS).await;
    let is_answered = found.as_ref().is_ok_and(|found| !found.is_empty() || found.is_late);
    if !is_answered && search.request.text.is_empty() && !search.address.is_empty() && !search.address.contains('*') {
        search.request.text = std::mem::take(&mut search.address);
        found = search.run(visit, ROWS).await;
    }
    Ok((search, found?))
}

fn form(visit: &Visit, usual: &str) -> Html {
    let has = |name: &str| !visit.params.text(name).is_empty();
    let fields = [
        ("text", "Any text", !has("address")),
        ("address", "To or from", false),
        ("recipient", "To", true),
        ("sender", "Sender", true),
        ("subject", "Subject", visit.visitor.sees_subjects),
        ("client-ip", "Device", true),
        ("user", "Login", false),
        ("connector", "Connector", false),
        ("domain", "Domain", false),
        ("session", "Session", false),
    ];
    html! {
        form.search-form action="/messages" {
            div.fields { @for (name, label, is_usual) in fields { @if is_usual || has(name) { (Field::new(name, label, "").show(visit)) } } }
            @for name in OF_REPORT { @if has(name) { (hidden(visit, name, "")) } }
            div.period { (period_fields(visit, usual)) button.primary { "Search" } }
        }
    }
}

/// What a list behind a report's number has, and why its rows may differ from that number.
fn difference_to_report(visit: &Visit, search: &Search) -> Html {
    const RECIPIENTS: &str = "A report counts recipients, and a row is a message, which may have several.";
    let (request, about) = (&search.request, visit.params.text("about"));
    let (what, why) = match request.counted.as_str() {
        "" if about == "tls" => (
            "All refused attempts of this device",
            "The report shows its failed handshakes since the nodes were started.",
        ),
        _ if search.is_for_refusals() => {
            ("Refused attempts", "A report counts all; of one device, at most 1,000 in an hour are listed.")
        }
        "accepted" if about == "tls" => {
            ("All messages of this device", "Only reports record which of them came with TLS.")
        }
        "accepted" if about == "quota" => ("Messages within the time of a quota", RECIPIENTS),
        "accepted" => ("Messages that were accepted in this period", "A message that was sent again has a second row."),
        "delivered" => ("Messages that were delivered to a recipient in this period", RECIPIENTS),
        "failed" => ("Messages that failed for a recipient in this period", RECIPIENTS),
        _ => return Html::default(),
    };
    html! { p.answer.small {
        (what)
        @if let Some(ms) = request.slower_than_ms { ", after more than " (count(ms / 1000, "second")) }
        @if let Some(ms) = request.within_ms { ", within " (count(ms / 1000, "second")) }
        ". " (why) " Reports also reach further back than this list. "
        @if !request.counted.is_empty() { a href=(visit.here(&OF_REPORT.map(|name| (name, "")))) { "Show all messages" } }
    } }
}

fn list(visit: &Visit, search: &Search, found: &Found, shown: &str) -> Html {
    let (word, filter) = (&search.request.text, &search.filter);
    let of_message = |message: &TracedMessage| {
        let (tone, state) = state(message);
        html! { a href={ (visit.here(&[("id", &message.id), WITH_LIST])) "#message" } aria-current=[(message.id == shown).then_some("true")] {
            strong { (marked(&message::title(message), word)) }
            (badge(tone, state))
            span.small { "To " (marked(&recipients(&message.recipients), word)) }
            span.muted.small { (when(&message.received_at)) }
            span.muted.small { "From " (marked(sender(&message.sender), word)) }
        } }
    };
    let of_refusal = |refusal: &Refusal| {
        html! { a href=(message::refusal_address(refusal)) {
            strong { "Device " (refusal.client_ip) }
            (badge(Tone::Bad, "refused"))
            span.muted.small { (short(&refusal_in_words(refusal))) }
            span.muted.small { (when(&refusal.time)) }
        } }
    };
    let mut rows: Vec<(&String, Html)> =
        found.messages.iter().map(|message| (&message.received_at, of_message(message))).collect();
    rows.extend(found.refusals.iter().map(|refusal| (&refusal.time, of_refusal(refusal))));
    rows.sort_by(|a, b| b.0.cmp(a.0));
    // The change has only these filters, and must not concern more messages than the list.
    let resent =
        [("sender", filter.sender.as_str()), ("recipient", &filter.recipient), ("client-ip", &filter.client_ip)];
    let is_passed_on = |name: &str| {
        ["status", "id", "list"].contains(&name) || resent.iter().any(|(own, value)| *own == name && !value.is_empty())
    };
    let may_resend = filter.status == "kept"
        && word.is_empty()
        && visit.params.iter().all(|(name, value)| value.is_empty() || is_passed_on(name));
    let typed = ["text", "address", "subject", "session", "recipient", "sender"].map(|name| visit.params.text(name));
    html! {
        section.card aria-label="Results" {
            header {
                h2 { (heading(search, found)) }
                @if !rows.is_empty() { div.row {
                    @if may_resend { (changes(visit, "", &[begin("Send all again", "/change/resend", &[&resent[..], &[("step", "review")]].concat())])) }
                    a href=(visit.params.with("/messages.csv", &[("id", ""), ("list", ""), ("before", "")])) { "CSV" }
                } }
            }
            @if !rows.is_empty() { ul.list { @for (_, row) in rows { li { (row) } } } }
            p.muted.small {
                (search.reach(visit, found))
                @if let Some(typed) = typed.into_iter().find(|text| !text.is_empty()) {
                    br; a href=(url("/search", &[("q", typed), ("kind", "all")])) { "Look for it everywhere" }
                }
            }
        }
    }
}

fn heading(search: &Search, found: &Found) -> String {
    let (messages, refusals) = (count(found.messages.len() as u64, "message"), found.refusals.len() as u64);
    let rows = match refusals {
        _ if search.is_for_refusals() => count(refusals, "refusal"),
        0 => messages,
        _ => format!("{messages}, {}", count(refusals, "refused device")),
    };
    match found.further {
        _ if found.is_late => format!("{rows} so far"),
        _ if !search.before.is_empty() => format!("The next {rows}"),
        Some(_) => format!("The newest {rows}"),
        None => rows,
    }
}
