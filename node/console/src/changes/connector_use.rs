//! Which devices have used a connector lately, and which of them a change would stop.

use maud::{Markup, html};
use posthouse_client::words::Tone;
use posthouse_proto::rpc;
use posthouse_proto::v1;
use std::collections::{BTreeMap, HashSet};

use crate::failure::Failure;
use crate::ui::parts::{answer, check, record_gaps};
use crate::ui::text::{count, cut};
use crate::visit::Visit;

const DAYS: i64 = 30;
/// The most that the service lists.
const DEVICES_MAX: u32 = 10_000;
/// Devices that a review names.
const NAMED_MAX: usize = 20;

pub(super) struct Use {
    pub(super) devices: Vec<Sender>,
    /// Names what the records lack; empty if they lack nothing.
    pub(super) gaps: Markup,
}

pub(super) struct Sender {
    pub(super) device: v1::Device,
    sent_outside: bool,
    /// Reports count it for a device, through whichever connector.
    sent_without_tls: bool,
}

/// A change that stops some devices.
#[derive(Clone, Copy)]
pub(super) enum Demand {
    Tls,
    OwnDomains,
    Login,
}

impl Use {
    pub(super) async fn of(visit: &Visit, connector: &str) -> Result<Self, Failure> {
        let since = format!("{:.3}", jiff::Timestamp::now() - jiff::SignedDuration::from_hours(24 * DAYS));
        let listed = v1::ListDevicesRequest {
            connector: connector.to_owned(),
            seen_since: since.clone(),
            limit: DEVICES_MAX,
            ..Default::default()
        };
        let counted = v1::ReportRequest {
            by: "device".to_owned(),
            sort: "without-tls".to_owned(),
            limit: DEVICES_MAX,
            ..Default::default()
        };
        let both = async { tokio::try_join!(visit.ask(rpc::ListDevices, &listed), visit.ask(rpc::Report, &counted)) };
        let (listed, counted) = visit.scan(both).await?;
        let clear = || counted.rows.iter().filter(|row| row.accepted_messages > row.accepted_messages_with_tls);
        let without_tls: HashSet<&String> = clear().map(|row| &row.name).collect();
        let is_cut = listed.matched > listed.devices.len() as u64 || clear().any(|row| row.is_other);
        let gaps = html! {
            (record_gaps(if listed.gaps.is_empty() { &counted.gaps } else { &listed.gaps }, &listed.unreachable, "More devices may have sent."))
            @if is_cut { (answer(Tone::Warning, "The records do not name every device.", "More devices may have sent.")) }
        };
        let sender = |device: v1::Device| {
            let used = device.uses.iter().find(|used| used.connector == connector && used.last_sent >= since)?;
            Some(Sender {
                sent_outside: used.last_outside >= since,
                sent_without_tls: without_tls.contains(&device.address),
                device,
            })
        };
        Ok(Self { devices: listed.devices.into_iter().filter_map(sender).collect(), gaps })
    }

    pub(super) fn stopped_by(&self, demand: Demand) -> Vec<&v1::Device> {
        let is_stopped = |sender: &&Sender| match demand {
            Demand::Tls => sender.sent_without_tls,
            Demand::OwnDomains => sender.sent_outside && sender.device.user.is_empty(),
            Demand::Login => sender.device.user.is_empty(),
        };
        self.devices.iter().filter(is_stopped).map(|sender| &sender.device).collect()
    }

    /// The first answer and the checks of the review of a change with these demands.
    pub(super) fn review(&self, demands: &[Demand]) -> (Markup, Markup) {
        let all = demands.iter().flat_map(|demand| {
            self.stopped_by(*demand).into_iter().map(move |device| (&device.address, (device, demand)))
        });
        let all: BTreeMap<_, _> = all.collect();
        let unchanged = "Nothing has changed yet.";
        let verdict = html! {
            @if !all.is_empty() { (answer(Tone::Warning, &format!("This would stop {} of the last {DAYS} days.", count(all.len() as u64, "device")), unchanged)) }
            @else if self.gaps.0.is_empty() { (answer(Tone::Good, &format!("This would stop no device of the last {DAYS} days."), unchanged)) }
            (self.gaps)
        };
        let checks = html! {
            @for (device, demand) in all.values().take(NAMED_MAX) {
                (check(Tone::Warning, &format!("{} ({}) {}.", device.address, cut(&device.helo, 60), demand.missed())))
            }
            @if all.len() > NAMED_MAX { (check(Tone::Warning, &format!("And {} more.", all.len() - NAMED_MAX))) }
        };
        (verdict, checks)
    }
}

impl Demand {
    /// What a device did that it could do no more.
    pub(super) fn missed(self) -> &'static str {
        match self {
            Self::Tls => "sent without TLS",
            Self::OwnDomains => "sent to outside addresses",
            Self::Login => "sent without a login",
        }
    }
}
