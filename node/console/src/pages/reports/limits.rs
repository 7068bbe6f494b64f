//! How near the mail came to the daily limit of a provider, and to the quotas of devices and logins.

use std::collections::HashMap;

use jiff::Unit;
use maud::{Html, html};
use posthouse_client::connector::values;
use posthouse_client::parse::grouped;
use posthouse_proto::rpc;
use posthouse_proto::v1::{self, QuotaUse, ReportReply, ReportRequest, ReportRow};

use super::chart::{Bar, Chart, Piece, meter};
use super::names::{device_name, name};
use super::parts::{LIST, Listing, card, footer, plain, share};
use super::span::{Span, place};
use crate::failure::Failure;
use crate::pages::period::shown;
use crate::params::url;
use crate::ui::command::Command;
use crate::ui::list::Cell;
use crate::ui::text::{count, short};
use crate::visit::Visit;

const NEAR_PER_CENT: u64 = 80;
const QUOTAS_SHOWN: usize = 4;

pub(super) struct Limits {
    /// By route and day.
    days: ReportReply,
    /// Recipients a day, by route.
    limits: HashMap<String, u64>,
    quotas: Vec<QuotaUse>,
    /// The emptiest quotas, which the service does not list.
    quotas_left_out: u64,
}

impl Limits {
    pub(super) async fn read(visit: &Visit, span: &Span) -> Result<Self, Failure> {
        let (days, routes, quotas) = tokio::try_join!(
            visit.ask(
                rpc::Report,
                &ReportRequest { by: "route".to_owned(), per: "day".to_owned(), limit: u32::MAX, ..span.request() }
            ),
            visit.ask(rpc::ListRoutes, &v1::ListRequest::default()),
            visit.ask(rpc::ListQuotas, &v1::ListRequest::default()),
        )?;
        // Without a smart host the limit holds for each domain, and not for the route's sum.
        let limited = routes
            .routes
            .iter()
            .filter(|route| route.recipients_per_day_total() > 0 && !values(&route.smart_hosts).is_empty());
        let limits = limited.map(|route| (route.name.clone(), route.recipients_per_day_total().into())).collect();
        let quotas_left_out = quotas.clients.saturating_sub(quotas.quotas.len() as u64);
        Ok(Self { days, limits, quotas: quotas.quotas, quotas_left_out })
    }

    /// Shows the route that came nearest to its limit, or else the busiest route.
    pub(super) fn card(&self, span: &Span, devices: &ReportReply) -> Html {
        let limit = |row: &ReportRow| self.limits.get(&row.name).copied();
        let used = self.days.rows.iter().filter(|row| row.delivered_recipients > 0 && !row.is_other);
        let peak = used.max_by_key(|row| {
            (limit(row).map(|limit| row.delivered_recipients * 1000 / limit), row.delivered_recipients)
        });
        let title = match peak.map(|row| (row.delivered_recipients, limit(row))) {
            Some((number, Some(limit))) => format!("Recipients peaked at {} of the daily limit", share(number, limit)),
            Some((number, None)) => format!("The busiest route peaked at {} a day", count(number, "recipient")),
            None => "Daily limits".to_owned(),
        };
        card(
            span,
            &title,
            "routes",
            &html! {
                @if let Some(peak) = peak { (self.chart(span, peak, limit(peak))) } @else { p.muted { "No delivery was counted." } }
                @if self.quotas.is_empty() {
                    (footer(span, "routes", if self.limits.is_empty() { "No route has a daily limit." } else { "Delivered recipients of each day." }))
                } @else {
                    table.rank {
                        thead { tr { th scope="col" { "Device or login" } th.wide scope="col" { "Quota now" } th.number scope="col" { "Recipients" } } }
                        tbody { @for quota in self.quotas.iter().take(QUOTAS_SHOWN) { tr {
                            @let (cell, used, limit, time) = fuller(quota);
                            th scope="row" { (short(if quota.credential.is_empty() { device_name(devices, &quota.client_ip) } else { &quota.credential })) }
                            td { (meter(&[(if is_near(used, limit) { "near" } else { "delivered" }, used), ("track", limit.saturating_sub(used))], limit, false)) }
                            td.number.wraps { (cell) " " span.muted { "of " (grouped(limit)) " " (time) } }
                        } } }
                    }
                    (footer(span, "quotas", &format!("{} of {}", self.quotas.len().min(QUOTAS_SHOWN), count(self.quotas.len() as u64, "quota"))))
                }
            },
        )
    }

    fn chart(&self, span: &Span, peak: &ReportRow, limit: Option<u64>) -> Chart<'static> {
        let days = span.parts(Unit::Day);
        let every = days.len().div_ceil(4).max(1);
        let label =
            |(place, day): (usize, &Span)| if place % every == 0 { shown(day.since, "%-d %b") } else { String::new() };
        let mut bars: Vec<Bar> =
            days.iter().enumerate().map(|day| Bar { label: label(day), ..Bar::default() }).collect();
        for row in self.days.rows.iter().filter(|row| row.name == peak.name) {
            let (Some(place), number) = (place(&days, row), row.delivered_recipients) else { continue };
            bars[place].pieces.push(Piece {
                class: if limit.is_some_and(|limit| is_near(number, limit)) { "near" } else { "pale" },
                number,
                title: format!(
                    "{}: {} by route {}",
                    shown(days[place].since, "%-d %b"),
                    count(number, "recipient"),
                    row.name
                ),
                address: days[place].address(LIST, &[("of", "routes")]),
            });
        }
        let limit = limit.map(|limit| (limit, format!("Limit of route {}", peak.name)));
        Chart { title: "Recipients per day", height: if self.quotas.is_empty() { 140 } else { 90 }, bars, limit }
    }

    pub(super) fn routes_list(self, span: &Span) -> Listing {
        let row = |row: &ReportRow| {
            let limit = self.limits.get(&row.name).map_or_else(|| Cell::text(""), |limit| plain(*limit));
            vec![
                Cell::text(&row.period),
                Cell::text(name(row)),
                plain(row.delivered_recipients),
                plain(row.failed_recipients),
                limit,
            ]
        };
        Listing {
            title: "Recipients by day and route".to_owned(),
            note: "These numbers open no messages, because only reports record the route.",
            headings: vec!["Day", "Route", "Delivered recipients", "Failed recipients", "Daily limit now"],
            rows: self.days.rows.iter().map(row).collect(),
            command: span.command().option("by", "route").option("per", "day"),
            gaps: self.days.gaps,
            unreachable: self.days.unreachable,
        }
    }

    pub(super) fn quotas_list(self) -> Listing {
        let row = |quota: &QuotaUse| {
            let (cell, _, limit, time) = fuller(quota);
            vec![
                Cell::text(format!("{}{}", quota.client_ip, quota.credential)),
                cell,
                plain(limit),
                Cell::text(time),
                Cell::text(quota.set_by.replace('/', " ")),
            ]
        };
        let mut rows: Vec<Vec<Cell>> = self.quotas.iter().map(row).collect();
        if self.quotas_left_out > 0 {
            rows.push(vec![Cell::text(format!(
                "Incomplete: {} not listed",
                count(self.quotas_left_out, "emptier quota")
            ))]);
        }
        Listing {
            title: "Use of quotas".to_owned(),
            note: "Quotas count the last hour and the last 24 hours, whatever the period of the report is.",
            headings: vec!["Device or login", "Recipients", "Quota", "Within", "Set by"],
            rows,
            command: Command::new("quota list"),
            gaps: Vec::new(),
            unreachable: self.days.unreachable,
        }
    }
}

/// The fuller of a client's two quotas: its use as a link and as a number, its limit, and its time.
fn fuller(quota: &QuotaUse) -> (Cell, u64, u64, &'static str) {
    let [hour, per_hour, day, per_day] =
        [quota.hour, quota.recipients_per_hour, quota.day, quota.recipients_per_day].map(u64::from);
    let is_hour = (hour * 1000).checked_div(per_hour) > (day * 1000).checked_div(per_day);
    let (used, limit, time, since) =
        if is_hour { (hour, per_hour, "an hour", "1h") } else { (day, per_day, "a day", "1d") };
    let fields = [
        ("counted", "accepted"),
        ("client-ip", &quota.client_ip),
        ("user", &quota.credential),
        ("since", since),
        ("about", "quota"),
    ];
    (Cell::new(used.to_string(), html! { a href=(url("/messages", &fields)) { (grouped(used)) } }), used, limit, time)
}

fn is_near(number: u64, limit: u64) -> bool {
    number * 100 >= limit * NEAR_PER_CENT
}
