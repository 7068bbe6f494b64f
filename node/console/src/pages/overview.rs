//! The overview: whether mail flows, the figures of the day, what needs attention, and the path of a message.

use maud::{Html, html};
use posthouse_client::devices::refusal_in_words;
use posthouse_client::messages::{hop_error, messages};
use posthouse_client::parse::grouped;
use posthouse_client::status::{copies, effect_words, front_state, node_state, site_verdict};
use posthouse_client::words::Tone;
use posthouse_policy::advice::WarningKind;
use posthouse_proto::rpc;
use posthouse_proto::v1::{self, ClusterStatusReply, DeviceTotals, ListDevicesReply, QueueShapeReply};
use posthouse_proto::words::{MailVerdict, NodeState, RiskEffect};

use super::history::latest;
use crate::failure::Failure;
use crate::params::url;
use crate::ui::command::Command;
use crate::ui::parts::{class, gap, icon, mark, shape};
use crate::ui::remedies::{advice, buttons};
use crate::ui::text::{capital, count, distance, sentence, short, text};
use crate::visit::{Page, Visit};

/// Days in a row of bars.
const BARS: usize = 14;
const DAY_MS: i64 = 86_400_000;
/// Entries of each short list.
const FEW: usize = 4;

pub(crate) async fn page(visit: &Visit) -> Result<Page, Failure> {
    let since_ms = Some(posthouse_runtime::clock::now_ms() - BARS as i64 * DAY_MS);
    let (days, status, devices, queue, held, oldest, changes) = tokio::try_join!(
        visit.ask(rpc::Report, &v1::ReportRequest { since_ms, per: "day".to_owned(), ..Default::default() }),
        visit.status(),
        visit.refused_devices(),
        visit.queue(),
        visit.held(),
        visit.ask(rpc::QueueList, &v1::QueueRequest { limit: 1, in_pages: true, ..Default::default() }),
        visit.ask(
            rpc::ListAudit,
            &v1::ListAuditRequest { limit: FEW as u32, without_nodes: true, ..Default::default() }
        ),
    )?;
    let totals = devices.totals.clone().unwrap_or_default();
    let is_new = visit.ask(rpc::ListRoutes, &v1::ListRequest::default()).await?.routes.is_empty();
    let (tone, title, detail) = match verdict(&status) {
        (Tone::Good, _, detail) if is_new => (Tone::Warning, "Mail has no route yet".to_owned(), detail),
        verdict => verdict,
    };
    let attention = attention(visit, &status, &devices, [&queue, &held]);
    let content = html! {
        div.stack #overview data-live {
            div.verdict { (mark(Some(tone), shape(tone))) div { h1 { (title) } p.muted { (text(&detail)) } } }
            @if is_new { div.row { a.button.primary href="/setup" { "Set up this cluster" } } }
            (gap(&[devices.unreachable.as_slice(), &queue.unreachable].concat(), "Its messages and devices are missing from these figures."))
            (figures(&status, &days, &totals, oldest.messages.first()))
            div.columns {
                section.card {
                    header { h2 { "Needs attention" } }
                    @if attention.is_empty() { p.muted { "Nothing. No device is refused, and no message waits." } }
                    @else { ul.items { @for item in &attention { (item) } } }
                }
                (latest(&changes.records, "/history"))
            }
            (path(&status, &totals, [&queue, &held]))
        }
        (Command::new("status"))
    };
    Ok(Page::new("Overview", content).live(visit))
}

pub(super) fn verdict(status: &ClusterStatusReply) -> (Tone, String, String) {
    if let Some(risk) = status.mail_risks.first() {
        let tone = if risk.effect() == RiskEffect::Refused { Tone::Bad } else { Tone::Warning };
        return (tone, capital(effect_words(risk)), sentence(&format!("{}: {}", risk.summary, risk.cause)));
    }
    let relays = || status.members.iter().filter(|member| !member.is_witness);
    let (all, serving) = (relays().count(), relays().filter(|member| node_state(member).0 == Tone::Good).count());
    let nodes = match (serving, all) {
        (1, 1) => "The only node is serving".to_owned(),
        _ if serving == all => format!("All {all} nodes are serving"),
        _ => format!("{serving} of {all} nodes {} serving", if serving == 1 { "is" } else { "are" }),
    };
    let may_fail = match status.may_lose {
        0 => "none may fail".to_owned(),
        1 => "one may fail".to_owned(),
        more => format!("{more} may fail"),
    };
    let mut answering = status.members.iter().filter(|member| member.reachable && member.state() == NodeState::Active);
    let has_copies = all > 1 && answering.all(|member| !member.shadow.is_empty() && copies(member).1);
    let sites: String = status.sites.iter().map(|site| format!(" {}", sentence(&site_verdict(site)))).collect();
    let detail = format!(
        "{nodes}, and {may_fail}.{}{sites}",
        if has_copies { " Each keeps copies of its messages on another node." } else { "" }
    );
    let last = match status.last_delivered_at.as_str() {
        "" => "No message was delivered since the nodes started.".to_owned(),
        time => format!("The last delivery was {} ago.", distance(time)),
    };
    match status.verdict() {
        MailVerdict::Flowing => (Tone::Good, "Mail is flowing".to_owned(), format!("{last} {detail}")),
        MailVerdict::Quiet => (Tone::Good, "Ready for mail".to_owned(), format!("{last} {detail}")),
        _ => (Tone::Warning, "The cluster needs attention".to_owned(), detail),
    }
}

/// Messages and refusals are those of the report, so that both pages have one number.
fn figures(
    status: &ClusterStatusReply,
    days: &v1::ReportReply,
    totals: &DeviceTotals,
    oldest: Option<&v1::QueuedMessage>,
) -> Html {
    let figure = |address: &str, title: &str, number: u64, days: &[u64], detail: String| {
        html! { li { a href=(address) { span.muted.small { (title) } span.number { (grouped(number)) (bars(days)) } span.muted.small { (detail) } } } }
    };
    let day = |days: &[u64], ago: usize| days.get(ago).copied().unwrap_or(0);
    let accepted = &Vec::from_iter(days.rows.iter().rev().map(|day| day.accepted_messages));
    let refusals = &Vec::from_iter(days.rows.iter().rev().map(|day| day.refusals));
    let devices = &totals.devices_by_day;
    let oldest = oldest.map_or_else(
        || "nothing waits".to_owned(),
        |message| format!("the oldest for {}", distance(&message.received_at)),
    );
    html! {
        ul.card.figures {
            (figure("/messages?counted=accepted&since=today", "Accepted today", day(accepted, 0), accepted, format!("{} yesterday", grouped(day(accepted, 1)))))
            (figure("/reports/list?of=devices&since=today", "Devices today", day(devices, 0), devices, format!("{} new this week", grouped(totals.new))))
            (figure("/messages?status=refused&since=today", "Refused today", day(refusals, 0), refusals, format!("{} refused now", count(totals.refused, "device"))))
            (figure("/queue", "In the queue", status.members.iter().map(|member| member.queued).sum(), &[], oldest))
        }
    }
}

/// The counts of the last days, which begin with today, as bars that end with today.
pub(super) fn bars(days: &[u64]) -> Html {
    let most = days.iter().take(BARS).max().copied().unwrap_or(0).max(1);
    let bar = |ago: usize| {
        format!("M{} 26v-{}h5V26z", (BARS - 1 - ago) * 7, 1 + days.get(ago).unwrap_or(&0).saturating_mul(23) / most)
    };
    html! {
        @if !days.is_empty() {
            svg.bars width="96" height="26" role="img" aria-label="The last 14 days" {
                path d=((1..BARS).map(bar).collect::<String>()) {}
                path.now d=(bar(0)) {}
            }
        }
    }
}

/// A line of "Needs attention". `link` has the label and the address of its button.
fn item(tone: Tone, symbol: &str, title: &str, detail: Html, link: Option<(&str, &str)>) -> Html {
    line(mark(Some(tone), symbol), title, html! { p.muted.small { (detail) } }, link.map(button))
}

/// A warning, with the buttons of its remedies or else with `link`.
fn remedied(
    visit: &Visit,
    tone: Tone,
    [title, cause]: [&str; 2],
    remedies: &[v1::Remedy],
    link: Option<(&str, &str)>,
) -> Html {
    let detail = html! { p.muted.small { (text(&capital(cause))) } (advice(remedies)) };
    line(mark(Some(tone), shape(tone)), title, detail, buttons(visit, remedies).or_else(|| link.map(button)))
}

fn line(mark: Html, title: &str, detail: Html, buttons: Option<Html>) -> Html {
    html! { li { (mark) div { strong { (text(&capital(title))) } (detail) } @if let Some(buttons) = buttons { span.row { (buttons) } } } }
}

fn button((label, address): (&str, &str)) -> Html {
    html! { a.button href=(address) { (label) } }
}

fn attention(
    visit: &Visit,
    status: &ClusterStatusReply,
    devices: &ListDevicesReply,
    [queue, held]: [&QueueShapeReply; 2],
) -> Vec<Html> {
    let (mut all, totals) = (Vec::new(), devices.totals.clone().unwrap_or_default());
    let verb = |number: u64, one: &'static str, many: &'static str| if number == 1 { one } else { many };
    for risk in &status.mail_risks {
        let link = if risk.kind == WarningKind::RouteFails.word() {
            ("Open routes", "/routes")
        } else {
            ("Open nodes", "/nodes")
        };
        all.push(remedied(visit, Tone::Bad, [&risk.summary, &risk.cause], &risk.remedies, Some(link)));
    }
    if let Some((device, refusal)) =
        devices.devices.first().and_then(|device| Some((device, device.last_refusal.as_ref()?)))
    {
        let title = format!("{} {} refused", count(totals.refused, "device"), verb(totals.refused, "is", "are"));
        let detail = html! { "Latest: " (device.address) " · " (short(&refusal_in_words(refusal))) };
        all.push(item(Tone::Bad, "no", &title, detail, Some(("See why", "/devices?state=refused"))));
    }
    // A route that has stopped has one row above, and would have a row for each of its domains here.
    let domains_max =
        if status.mail_risks.iter().any(|risk| risk.kind == WarningKind::WaitsForNextHop.word()) { 0 } else { FEW };
    for row in queue.rows.iter().filter(|row| !row.last_error.is_empty()).take(domains_max) {
        let more = if queue.more.is_empty() { "" } else { "more than " };
        let title = format!("{more}{} {} for {}", messages(row.total), verb(row.total, "waits", "wait"), row.key);
        all.push(item(
            Tone::Warning,
            "clock",
            &title,
            short(&hop_error(&row.last_error)),
            Some(("Open queue", "/queue")),
        ));
    }
    if held.letters > 0 || status.warning_details.iter().any(|warning| warning.kind == WarningKind::Held.word()) {
        let title = match held.more.is_empty() {
            true => format!("{} {} held", messages(held.letters), verb(held.letters, "is", "are")),
            false => "messages are held".to_owned(),
        };
        all.push(item(
            Tone::Warning,
            "clock",
            &title,
            text("By a person, a rule or a quota"),
            Some(("Open queue", "/queue?state=held")),
        ));
    }
    let kept: u64 = status.members.iter().map(|member| member.kept).sum();
    if kept > 0 {
        let title = format!("{} failed, and {} kept", messages(kept), verb(kept, "is", "are"));
        all.push(item(
            Tone::Warning,
            "mail",
            &title,
            text("What is kept can be sent again when the cause is mended"),
            Some(("See messages", "/messages?status=kept")),
        ));
    }
    if totals.silent > 0 {
        let title = format!("{} {} gone silent", count(totals.silent, "device"), verb(totals.silent, "has", "have"));
        all.push(item(
            Tone::Warning,
            "dash",
            &title,
            text("No message for twice the longest pause before"),
            Some(("See devices", "/devices?state=silent")),
        ));
    }
    for warning in &status.warning_details {
        // Each kind stands for all kinds with its word.
        let is_like = |kinds: &[WarningKind]| kinds.iter().any(|kind| kind.word() == warning.kind);
        if is_like(&[WarningKind::Waiting, WarningKind::FailedKept, WarningKind::Held]) {
            continue;
        }
        let link = WARNING_PAGES.iter().find(|(kinds, _)| is_like(kinds)).map(|(_, link)| *link);
        all.push(remedied(visit, Tone::Warning, [&warning.text, ""], &warning.remedies, link));
    }
    all
}

fn path(status: &ClusterStatusReply, totals: &DeviceTotals, [queue, held]: [&QueueShapeReply; 2]) -> Html {
    let stop = |address: &str, tone: Option<Tone>, symbol: &str, name: &str, detail: &str| {
        html! { li { a class=[tone.map(class)] href=(address) { (icon(symbol)) (short(name)) span { (detail) } } } }
    };
    let mut connectors: Vec<(&String, &u64)> = totals.today_by_connector.iter().collect();
    connectors.sort_by_key(|(name, devices)| (std::cmp::Reverse(**devices), *name));
    html! {
        section.card {
            header { h2 { "Path of a message" } a href="/nodes" { "Nodes and fronts" } }
            ol.flow {
                li { h3 { "Devices, by connector" } ul {
                    @for (name, devices) in connectors.iter().take(FEW) { (stop(&url("/connector", &[("name", name)]), None, "device", name, &format!("{} today", grouped(**devices)))) }
                    @if connectors.is_empty() { (stop("/devices", None, "dash", "None has sent today", "")) }
                } }
                li { h3 { "Fronts" } ul {
                    @for front in &status.fronts {
                        @let (tone, word) = front_state(front);
                        @let held = status.virtual_addresses.iter().find(|held| tone == Tone::Good && held.fronts.contains(&front.name));
                        (stop("/nodes", Some(tone), shape(tone), &front.name, &held.map_or_else(|| word.to_owned(), |held| format!("has {}", held.address))))
                    }
                    @if status.fronts.is_empty() { (stop("/nodes", None, "dash", "No front", "")) }
                } }
                li { h3 { "Nodes" } ul { @for member in &status.members {
                    @let (tone, word) = node_state(member);
                    @let detail = if tone == Tone::Good && !member.shadow.is_empty() { format!("copies on {}", copies(member).0) } else { word.to_owned() };
                    (stop("/nodes", Some(tone), shape(tone), &member.name, &detail))
                } } }
                li { h3 { "Queue, by domain" } ul {
                    @for row in queue.rows.iter().take(FEW) {
                        @let (tone, symbol, number, word) = match held.rows.iter().find(|held| held.key == row.key) {
                            Some(held) => (Tone::Warning, "clock", held.total, "held"),
                            None if row.last_error.is_empty() => (Tone::Good, "ok", row.total, "queued"),
                            None => (Tone::Warning, "clock", row.total, "deferred"),
                        };
                        @let of = if number < row.total { format!(" of {}", grouped(row.total)) } else { String::new() };
                        (stop(&url("/queue", &[("domain", &row.key)]), Some(tone), symbol, &row.key, &format!("{}{of} {word}", grouped(number))))
                    }
                    @if queue.rows.is_empty() { (stop("/queue", Some(Tone::Good), "ok", "Empty", "")) }
                } }
            }
        }
    }
}

/// The link beside a warning: its label and its page.
const WARNING_PAGES: [(&[WarningKind], (&str, &str)); 5] = [
    (
        &[WarningKind::Node, WarningKind::FrontNotReady, WarningKind::Clock, WarningKind::CertificateExpires],
        ("Open nodes", "/nodes"),
    ),
    (&[WarningKind::SecretExpires], ("Open routes", "/routes")),
    (&[WarningKind::UnencryptedLogins, WarningKind::SharedAddress], ("Open connectors", "/connectors")),
    (&[WarningKind::Quota], ("Open queue", "/queue")),
    (&[WarningKind::NoPostmaster], ("Open settings", "/settings")),
];
