//! The list of devices by state, with one device beside it, and the test of an address.

use std::net::IpAddr;

use maud::{Html, html};
use posthouse_client::devices::refusal_in_words;
use posthouse_client::parse::grouped;
use posthouse_proto::rpc;
use posthouse_proto::v1::{self, Device};

use super::device;
use crate::failure::Failure;
use crate::params::url;
use crate::ui::command::Command;
use crate::ui::forms::Field;
use crate::ui::parts::{begin, changes, find, is_blank, problem, record_gaps};
use crate::ui::text::{count, distance, local, moment, short};
use crate::visit::{Page, ROWS, Visit};

/// State, name of the tab, heading of the list, and what an empty list means.
const TABS: [(&str, &str, &str, &str); 4] = [
    ("refused", "Refused", "Refused within a day", "No device is refused."),
    (
        "silent",
        "Silent",
        "Stopped sending",
        "No device has stopped. One counts as silent if it sent on five days, and has paused for twice its longest pause.",
    ),
    ("new", "New", "First seen within a week", "No device is new."),
    ("all", "All", "Last seen first", "No device has connected yet."),
];
const PORTS: [(&str, &str); 3] = [("25", "25"), ("587", "587"), ("465", "465")];

fn address(visit: &Visit) -> Result<Option<String>, Failure> {
    Ok(visit.params.parsed::<IpAddr>("address")?.map(|address| address.to_canonical().to_string()))
}

pub(crate) async fn page(visit: &Visit) -> Result<Page, Failure> {
    let (named, skip, text) =
        (address(visit)?, visit.params.parsed("skip")?.unwrap_or(0_u32), visit.params.owned("find"));
    let refused = visit.refused_devices().await?;
    let totals = refused.totals.clone().unwrap_or_default();
    let is_listed = |address: &String| refused.devices.iter().any(|device| device.address == *address);
    let usual = if named.as_ref().map_or(totals.refused > 0, is_listed) { "refused" } else { "all" };
    let (tab, _, heading, empty) =
        TABS.into_iter().find(|(state, ..)| *state == visit.params.or("state", usual)).unwrap_or(TABS[3]);
    let state = if tab == "all" { "" } else { tab };
    let request =
        v1::ListDevicesRequest { state: state.to_owned(), text: text.clone(), limit: ROWS, skip, ..Default::default() };
    let is_shared = tab == "refused" && skip == 0 && text.is_empty();
    let listed = if is_shared { refused } else { visit.scan(visit.ask(rpc::ListDevices, &request)).await?.into() };
    let shown = named.clone().or_else(|| listed.devices.first().map(|device| device.address.clone()));
    let detail = match &shown {
        Some(address) => device::detail(visit, address).await?,
        None => Html::default(),
    };
    let next = skip.saturating_add(ROWS);
    let content = html! {
        div.row {
            h1 { "Devices" }
            div.row.end { a.button href=(url("/devices.csv", &[("state", tab), ("find", &text)])) { "Export CSV" } a.button href="/devices/test" { "Test an address" } (changes(visit, "", &[begin("Add a device", "/change/allow", &[])])) }
        }
        nav.tabs #tabs data-live aria-label="Devices by state" {
            @for ((state, name, ..), number) in TABS.into_iter().zip([totals.refused, totals.silent, totals.new, totals.all]) {
                a href=(url("/devices", &[("state", state)])) aria-current=[(state == tab).then_some("page")] { (name) " " span { (grouped(number)) } }
            }
        }
        (record_gaps(&listed.gaps, &listed.unreachable, "A device may have sent or been refused then."))
        div.split {
            section.card aria-label="List of devices" {
                header { h2 { (heading) } @if tab == "all" { (find(visit, "Address, name or note", &["state"])) } }
                div #devices data-live {
                    @if !listed.devices.is_empty() { ul.list { @for device in &listed.devices { li { (row(visit, device, tab, shown.as_ref() == Some(&device.address))) } } } }
                    p.muted.small.foot {
                        @if listed.devices.is_empty() { (if text.is_empty() { empty } else { "No device has this text." }) " " }
                        "As of " (local(&jiff::Timestamp::now().to_string(), "%T")) ". "
                        @if listed.matched > u64::from(next) { a href=(visit.here(&[("skip", &next.to_string()), ("state", tab), ("address", "")])) { "Next" } }
                    }
                }
            }
            (detail)
        }
        (Command::new("device list").option("state", state).option("search", &text))
    };
    let source = Some(visit.here(&[("state", tab), ("address", shown.as_deref().unwrap_or_default())]));
    Ok(Page {
        source,
        found: listed.devices.len(),
        ..Page::new(named.map_or_else(|| "Devices".to_owned(), |address| format!("{address} · Devices")), content)
    })
}

fn row(visit: &Visit, device: &Device, tab: &str, is_shown: bool) -> Html {
    let sum = |counts: &[u32], days: usize| counts.iter().take(days).map(|count| u64::from(*count)).sum::<u64>();
    let (number, words) = match &device.last_refusal {
        Some(refusal) if device.is_refused => match sum(&device.refused, 2) {
            1 => ("once".to_owned(), refusal_in_words(refusal)),
            times => (count(times, "time"), refusal_in_words(refusal)),
        },
        _ if device.is_allowed_now => (String::new(), "Allowed; has not tried again".to_owned()),
        _ if device.is_silent => {
            (count(sum(&device.sent, usize::MAX), "message"), format!("Silent since {}", moment(&device.last_sent)))
        }
        _ => (count(sum(&device.sent, usize::MAX), "message"), device.sender.clone()),
    };
    html! {
        a href={ (visit.here(&[("state", tab), ("address", &device.address), ("session", "")])) "#device" } aria-current=[is_shown.then_some("true")] {
            strong { (device.address) " " span.muted.small.name { (short(if device.note.is_empty() { &device.helo } else { &device.note })) } }
            span.muted.small.number { (number) }
            span.muted.small { (short(&words)) }
            time.muted.small datetime=(device.last_seen) { (distance(&device.last_seen)) " ago" }
        }
    }
}

pub(crate) async fn test(visit: &Visit) -> Result<Page, Failure> {
    let params = &visit.params;
    let tested = async {
        let Some(ip) = address(visit)? else { return Ok(Html::default()) };
        let request = v1::ExplainIpRequest {
            ip,
            port: params.parsed("port")?.unwrap_or(0),
            sender: params.owned("sender"),
            recipients: vec![params.needed("recipient")?],
            user: params.owned("user"),
            tls: !params.text("user").is_empty() || params.text("port") == "465",
            ..Default::default()
        };
        device::tested(visit, request).await
    };
    let tested = tested.await;
    let content = html! {
        h1 { "Test an address" }
        form.fields action="/devices/test" {
            (Field::new("address", "IP address", "").needed().show(visit))
            (Field::new("recipient", "To", "").needed().show(visit))
            (Field::new("sender", "From", "").show(visit))
            (Field::new("user", "With the login", "").show(visit))
            (Field { choices: &PORTS, ..Field::new("port", "Port", "") }.show(visit))
            div { button.primary { "Test" } }
        }
        @match &tested {
            Ok(card) if is_blank(card) => p.muted { "This shows what Posthouse would answer to a device. Nothing is sent." },
            Ok(card) => (card),
            Err(failure) => (problem(failure)),
        }
    };
    Ok(Page {
        status: tested.err().map_or(http::StatusCode::OK, |failure| failure.status),
        ..Page::new("Test an address", content)
    })
}
