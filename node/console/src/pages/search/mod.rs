//! The one search: what has a word, by kind. It searches what the role may see, and refuses no word.

mod messages;
mod objects;
mod shortcuts;

use maud::{Html, html};
use posthouse_client::devices::state;
use posthouse_client::parse::grouped;
use posthouse_client::words::Tone;
use posthouse_proto::rpc;
use posthouse_proto::v1;
use posthouse_runtime::search_words::SearchWords;

use super::message_search::{Found, Search};
use super::period::shown;
use crate::failure::Failure;
use crate::params::url;
use crate::ui::command::Command;
use crate::ui::list::{Cell, List};
use crate::ui::parts::{answer, answered, badge, mark};
use crate::ui::text::{capital, count, marked, short, when};
use crate::visit::{Answer, Page, Visit};
use objects::{Hit, Kind, Objects, RANGES, range_hit};

const USUAL_DAYS: i64 = 7;
/// Rows of each kind, while all kinds are shown.
const FEW: usize = 7;
/// Messages that are counted.
const MESSAGES_MAX: u32 = 100;
const DEVICES_MAX: u32 = 1000;
const DEVICES: [&str; 2] = ["device", "devices"];
const DEVICE_HEADINGS: [&str; 5] = ["Device", "Address", "What it is", "Last message", "State"];
const FILE: &str = "search.csv";

pub(crate) async fn page(visit: &Visit) -> Result<Answer, Failure> {
    let (word, chosen) = (visit.params.text("q"), visit.params.text("kind"));
    if word.is_empty() {
        return Ok(Answer::Redirect("/messages".to_owned(), None));
    }
    if chosen.is_empty()
        && let Some(address) = shortcuts::address(visit, USUAL_DAYS).await?
    {
        return Ok(Answer::Redirect(address, None));
    }
    let search = Search::of(visit, word, USUAL_DAYS)?;
    let request = v1::ListDevicesRequest { text: word.to_owned(), limit: DEVICES_MAX, ..Default::default() };
    let others = async { tokio::join!(visit.ask(rpc::ListDevices, &request), Box::pin(objects::find(visit, word))) };
    let (found, (devices, mut objects)) = tokio::join!(search.run(visit, MESSAGES_MAX), visit.scan(others));
    let (found, devices) = (found?, devices?);
    objects.unfinished.extend((devices.matched > DEVICES_MAX.into()).then_some(DEVICES[1]));
    let counts = objects.kinds.iter().map(|kind| (kind.nouns, kind.hits.len() as u64));
    let counts: Vec<_> =
        [(DEVICES, devices.matched)].into_iter().chain(counts).filter(|(_, number)| *number > 0).collect();
    let one_kind = match objects.kinds.iter().find(|kind| kind.nouns[1] == chosen) {
        Some(kind) => Some((&["Name", "Details"][..], kind.hits.iter().map(|hit| hit_cells(hit, word)).collect())),
        None => (chosen == DEVICES[1])
            .then(|| (&DEVICE_HEADINGS[..], devices.devices.iter().map(|one| device_cells(one, word)).collect())),
    };
    let tabs =
        tabs(visit, &counts, if one_kind.is_some() { chosen } else { "all" }, &messages::tab(visit, &search, &found));
    let around = |results: Html| {
        let content = html! {
            div {
                h1 { "“" (short(word)) "” " (summary(&counts, &found)) }
                p.muted { (scope(visit, &search)) " " (answered(visit, &found.silent_nodes())) " answered." }
            }
            (tabs)
            (found.missing())
            @if !objects.unfinished.is_empty() {
                (answer(Tone::Warning, &format!("Further {} may match.", objects.unfinished.join(" and ")), "Their own pages list all."))
            }
            (results)
            @if chosen == DEVICES[1] { (Command::new("device list").option("search", word)) } @else { (search.commands()) }
        };
        Page::new(format!("Search for {word}"), content).with_count(found.messages.len() + found.refusals.len())
    };
    match one_kind {
        Some((headings, rows)) => {
            let list = List { file: FILE, title: &capital(chosen), headings, rows, empty: "Nothing matches." };
            if visit.params.text("csv") == FILE {
                file(visit, &list, &devices, &objects).await
            } else {
                list.answer(visit, around)
            }
        }
        None => Ok(Answer::Page(around(html! {
            @if devices.matched > 0 { (device_card(visit, &devices.devices, word)) }
            @if !objects.kinds.is_empty() { div.halves { @for kind in &objects.kinds { (object_card(visit, kind, word)) } } }
            (messages::card(visit, &search, &found, FEW))
        }))),
    }
}

/// All hits of the chosen kind. `list` has only the first of many devices or ranges.
async fn file(
    visit: &Visit,
    list: &List<'_>,
    devices: &v1::ListDevicesReply,
    objects: &Objects,
) -> Result<Answer, Failure> {
    let word = visit.params.owned("q");
    match visit.params.text("kind") {
        kind if kind == DEVICES[1] && devices.is_cut => {
            let request = v1::ListDevicesRequest { text: word.clone(), ..Default::default() };
            list.long_file(visit, request, move |device| device_cells(device, &word)).await
        }
        kind if kind == DEVICES[1] => Ok(list.file_with(visit, &devices.gaps, &devices.unreachable)),
        kind if kind == RANGES[1] && objects.unfinished.contains(&RANGES[1]) => {
            let request = v1::ListAllowlistEntriesRequest { text: word.clone(), ..Default::default() };
            list.long_file(visit, request, move |range| hit_cells(&range_hit(range), &word)).await
        }
        _ => Ok(list.file_with(visit, &[], &[])),
    }
}

/// `is in 3 devices, 1 login and 64 messages`.
fn summary(counts: &[([&str; 2], u64)], found: &Found) -> String {
    let mut parts: Vec<String> = counts
        .iter()
        .map(|(nouns, number)| format!("{} {}", grouped(*number), nouns[usize::from(*number != 1)]))
        .collect();
    if !found.refusals.is_empty() {
        parts.push("refused mail".to_owned());
    }
    if !found.messages.is_empty() {
        parts.push(format!(
            "{}{}",
            if found.further.is_some() { "at least " } else { "" },
            count(found.messages.len() as u64, "message")
        ));
    }
    match parts.split_last() {
        None if found.is_late => "was not found so far".to_owned(),
        None => "was not found".to_owned(),
        Some((last, [])) => format!("is in {last}"),
        Some((last, others)) => format!("is in {} and {last}", others.join(", ")),
    }
}

fn scope(visit: &Visit, search: &Search) -> String {
    let fields = if visit.visitor.sees_subjects {
        "names, notes, addresses and subjects"
    } else {
        "names, notes and addresses (your role does not see subjects)"
    };
    let [since, until] = [search.since, search.until].map(|time| time.map(|time| shown(time, "%-d %B %H:%M")));
    format!(
        "Searched in {fields}; messages from {} until {}.",
        since.as_deref().unwrap_or("any time"),
        until.as_deref().unwrap_or("now")
    )
}

fn tabs(visit: &Visit, counts: &[([&str; 2], u64)], chosen: &str, messages: &Html) -> Html {
    let all = [("all", None)].into_iter().chain(counts.iter().map(|(nouns, number)| (nouns[1], Some(*number))));
    html! { nav.tabs aria-label="Kinds" {
        @for (kind, number) in all {
            a href=(visit.here(&[("kind", kind), ("skip", ""), ("find", "")])) aria-current=[(kind == chosen).then_some("true")] {
                (capital(kind)) @if let Some(number) = number { " " span { (grouped(number)) } }
            }
        }
        (messages)
    } }
}

/// The first rows of a kind that has `number` hits.
fn card(visit: &Visit, kind: &str, number: usize, rows: &Html) -> Html {
    html! { section.card {
        header { h2 { (capital(kind)) } a href=(visit.here(&[("kind", kind), ("csv", FILE)])) { "CSV" span.unseen { " of " (kind) } } }
        (rows)
        @if number > FEW { footer { a href=(visit.here(&[("kind", kind)])) { "Show " (grouped(number as u64)) " " (kind) } } }
    } }
}

fn device_card(visit: &Visit, devices: &[v1::Device], word: &str) -> Html {
    let rows = html! { table.found {
        thead { tr { @for heading in DEVICE_HEADINGS { th scope="col" { (heading) } } } }
        tbody { @for device in devices.iter().take(FEW) { tr {
            @for (column, cell) in device_cells(device, word).iter().enumerate() {
                @if column == 0 { th scope="row" { (cell) } } @else { td data-label=[(column == 3).then_some(DEVICE_HEADINGS[3])] { (cell) } }
            }
        } } }
    } };
    card(visit, DEVICES[1], devices.len(), &rows)
}

fn device_cells(device: &v1::Device, word: &str) -> Vec<Cell> {
    let (name, (tone, state)) = (if device.helo.is_empty() { &device.address } else { &device.helo }, state(device));
    // The row shows why it was found.
    let words = SearchWords::parse(word);
    let other = if words.are_in([name, &device.address, &device.note]) {
        None
    } else {
        [&device.sender, &device.user].into_iter().find(|text| words.any_is_in(text))
    };
    let what = other.map_or_else(|| device.note.clone(), |other| format!("Sends as {other}"));
    vec![
        Cell::new(name, html! { a href=(url("/devices", &[("address", &device.address)])) { (marked(name, word)) } }),
        Cell::new(&device.address, marked(&device.address, word)),
        Cell::new(&what, marked(&what, word)),
        Cell::new(&device.last_sent, html! { span.muted { (when(&device.last_sent)) } }),
        Cell::badge(tone, state),
    ]
}

fn object_card(visit: &Visit, kind: &Kind, word: &str) -> Html {
    let rows = html! { ul.items.hits { @for hit in kind.hits.iter().take(FEW) { li {
        (mark(None, kind.icon))
        div { a href=(hit.address) { strong { (marked(&hit.name, word)) } } p.muted.small { (marked(&hit.detail, word)) } }
        @if let Some(is_on) = hit.is_on { @if is_on { (badge(Tone::Good, "on")) } @else { (badge(Tone::Warning, "off")) } }
    } } } };
    card(visit, kind.nouns[1], kind.hits.len(), &rows)
}

fn hit_cells(hit: &Hit, word: &str) -> Vec<Cell> {
    vec![
        Cell::new(&hit.name, html! { a href=(hit.address) { (marked(&hit.name, word)) } }),
        Cell::new(&hit.detail, marked(&hit.detail, word)),
    ]
}
