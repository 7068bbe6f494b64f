//! Devices by the weakest TLS with which they have sent, and devices whose handshakes fail because their TLS is too old.

use std::cmp::Reverse;
use std::collections::{BTreeMap, HashMap};

use jiff::Timestamp;
use maud::{Html, html};
use posthouse_client::parse::grouped;
use posthouse_client::words::Tone;
use posthouse_proto::rpc;
use posthouse_proto::v1::{ListFailedHandshakesReply, ListFailedHandshakesRequest, ReportReply};

use super::chart::{meter, swatch};
use super::names::name;
use super::parts::{self, FEW, LIST, Listing, footer};
use super::span::{Counted, Span};
use crate::failure::Failure;
use crate::params::url;
use crate::ui::list::Cell;
use crate::ui::text::count;
use crate::visit::Visit;

pub(super) const LIST_NAME: &str = "encryption";

#[derive(Clone, Copy, PartialEq, Eq)]
struct Level {
    label: &'static str,
    class: &'static str,
    tone: Tone,
}

const TLS13: Level = Level { label: "TLS 1.3", class: "delivered", tone: Tone::Good };
const TLS12: Level = Level { label: "TLS 1.2", class: "pale", tone: Tone::Good };
const TLS10: Level = Level { label: "TLS 1.0 or 1.1", class: "near", tone: Tone::Warning };
const NO_TLS: Level = Level { label: "No TLS", class: "near", tone: Tone::Warning };
const OLD_TLS: Level = Level { label: "Old TLS", class: "failed", tone: Tone::Bad };

struct Device<'a> {
    name: &'a str,
    address: &'a str,
    level: Level,
    /// Messages at that level, or failed handshakes.
    attempts: u64,
}

pub(super) async fn old_handshakes(visit: &Visit, span: &Span) -> Result<ListFailedHandshakesReply, Failure> {
    let since_secs = Timestamp::now().duration_since(span.since).as_secs().max(1).unsigned_abs();
    let request = ListFailedHandshakesRequest { since_secs, weak_only: true, ..Default::default() };
    let mut reply = visit.ask(rpc::ListFailedHandshakes, &request).await?;
    reply.handshakes.retain(|one| one.first_at.parse().is_ok_and(|first: Timestamp| first < span.until));
    Ok(reply)
}

pub(super) fn card(span: &Span, counts: &ReportReply, old: &ListFailedHandshakesReply) -> Html {
    let all = devices(counts, old);
    let number = |level: Level| all.iter().filter(|device| device.level == level).count() as u64;
    let mut levels = vec![TLS13, TLS12, TLS10, NO_TLS, OLD_TLS];
    // Few sites allow it.
    levels.retain(|level| *level != TLS10 || number(TLS10) > 0);
    let title = match (number(NO_TLS), number(OLD_TLS)) {
        _ if all.is_empty() => "Encryption of devices".to_owned(),
        (plain, 0) => format!("{} sent without TLS", count(plain, "device")),
        (plain, old) => format!("{} sent without TLS, and {} tried old TLS", count(plain, "device"), grouped(old)),
    };
    let weak: Vec<_> = all.iter().filter(|device| device.level.tone != Tone::Good).collect();
    parts::card(
        span,
        &title,
        LIST_NAME,
        &html! {
            div.pad {
                (meter(&Vec::from_iter(levels.iter().map(|level| (level.class, number(*level)))), all.len() as u64, true))
                ul.key { @for level in levels { li {
                    (swatch(level.class))
                    a href=(span.address(LIST, &[("of", LIST_NAME), ("level", level.label)])) { span.muted { (level.label) ":" } " " (grouped(number(level))) }
                } } }
            }
            @if !weak.is_empty() {
                table.rank {
                    thead { tr { th scope="col" { "Device" } th scope="col" { "Encryption" } th.number scope="col" { "Attempts" } } }
                    tbody { @for device in weak.iter().take(FEW) { tr {
                        @let [name, address, level, attempts] = device.cells(span);
                        th scope="row" { (name) @if device.name != device.address { " " span.muted { (address) } } }
                        td { (level) }
                        td.number { (attempts) }
                    } } }
                }
                (footer(span, LIST_NAME, &format!("{} of {}", weak.len().min(FEW), count(weak.len() as u64, "device"))))
            }
        },
    )
}

/// The devices at the level with this label; without one, the devices with no TLS or old TLS.
pub(super) fn list(span: &Span, counts: &ReportReply, old: &ListFailedHandshakesReply, label: &str) -> Listing {
    let is_wanted = |device: &&Device<'_>| {
        if label.is_empty() { device.level.tone != Tone::Good } else { device.level.label == label }
    };
    Listing {
        title: if label.is_empty() {
            "Devices without TLS or with old TLS"
        } else {
            "Devices by their weakest encryption"
        }
        .to_owned(),
        note: "Attempts are accepted messages. For old TLS they are all failed handshakes since the nodes were started.",
        headings: vec!["Device", "Address", "Encryption", "Attempts"],
        rows: devices(counts, old).iter().filter(is_wanted).map(|device| device.cells(span).into()).collect(),
        command: span.command().option("by", "device").option("sort", "without-tls"),
        gaps: counts.gaps.clone(),
        unreachable: [&counts.unreachable[..], &old.unreachable].concat(),
    }
}

/// The most attempts first.
fn devices<'a>(counts: &'a ReportReply, old: &'a ListFailedHandshakesReply) -> Vec<Device<'a>> {
    let mut all = Vec::new();
    // Test messages have this address. What a node sends to itself crosses no network.
    for row in counts.rows.iter().filter(|row| row.name != "127.0.0.1") {
        let (with_tls, with_tls13) = (row.accepted_messages_with_tls, row.accepted_messages_with_tls13);
        let levels = [
            (NO_TLS, row.accepted_messages.saturating_sub(with_tls)),
            (TLS10, row.accepted_messages_with_old_tls),
            (TLS12, with_tls.saturating_sub(with_tls13)),
            (TLS13, with_tls13),
        ];
        let weakest = levels.into_iter().find(|(_, attempts)| *attempts > 0);
        all.extend(weakest.map(|(level, attempts)| Device { name: name(row), address: &row.name, level, attempts }));
    }
    let names: HashMap<&str, &str> = counts.rows.iter().map(|row| (row.name.as_str(), name(row))).collect();
    let mut failed = BTreeMap::<&str, u64>::new();
    old.handshakes.iter().for_each(|one| *failed.entry(&one.source).or_default() += one.count);
    for (address, attempts) in failed {
        all.push(Device { name: names.get(address).copied().unwrap_or(address), address, level: OLD_TLS, attempts });
    }
    all.sort_by_key(|device| Reverse(device.attempts));
    all
}

impl Device<'_> {
    fn cells(&self, span: &Span) -> [Cell; 4] {
        let (counted, label) = if self.level == OLD_TLS {
            (Counted::Refused, "Old TLS, refused")
        } else {
            (Counted::Accepted, self.level.label)
        };
        [
            Cell::link(self.name, &url("/devices", &[("address", self.address)])),
            Cell::text(self.address),
            Cell::badge(self.level.tone, label),
            span.number(counted, self.attempts, &[("client-ip", self.address), ("about", "tls")]),
        ]
    }
}
