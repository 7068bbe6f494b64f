//! Mail by device, sender, recipient domain, login or connector.

use maud::{Html, html};
use posthouse_proto::rpc;
use posthouse_proto::v1::{ReportReply, ReportRequest, ReportRow};

use super::chart::meter;
use super::parts::{FEW, LIST, Listing, card, footer, plain, share};
use super::span::{Counted, Span};
use crate::failure::Failure;
use crate::params::url;
use crate::ui::list::{Cell, List};
use crate::ui::text::{count, cut};
use crate::visit::{Answer, Visit};

/// Names in a list on a page. The other names are one row.
pub(super) const NAMES_MAX: usize = 10_000;
/// From this share of failures on, their number is highlighted.
const MANY_FAILED_PER_CENT: u64 = 3;

#[derive(Clone, Copy)]
pub(super) struct Dimension {
    /// The word of the service.
    by: &'static str,
    list: &'static str,
    heading: &'static str,
    /// The field of the page of messages.
    field: &'static str,
}

pub(super) const DEVICES: Dimension =
    Dimension { by: "device", list: "devices", heading: "Device", field: "client-ip" };
pub(super) const SENDERS: Dimension = Dimension { by: "sender", list: "senders", heading: "Sender", field: "sender" };
pub(super) const DOMAINS: Dimension = Dimension { by: "domain", list: "domains", heading: "Domain", field: "domain" };
pub(super) const LOGINS: Dimension = Dimension { by: "login", list: "logins", heading: "Login", field: "user" };
pub(super) const CONNECTORS: Dimension =
    Dimension { by: "connector", list: "connectors", heading: "Connector", field: "connector" };

impl Dimension {
    pub(super) async fn read(
        &self,
        visit: &Visit,
        span: &Span,
        sort: Counted,
        limit: usize,
    ) -> Result<ReportReply, Failure> {
        let request = ReportRequest {
            by: self.by.to_owned(),
            sort: sort.word().to_owned(),
            limit: limit as u32,
            ..span.request()
        };
        visit.ask(rpc::Report, &request).await
    }

    /// What its card is sorted by.
    pub(super) fn order(&self, visit: &Visit) -> Counted {
        if visit.params.text(self.list) == "failed" { Counted::Failed } else { Counted::Accepted }
    }

    /// `reply` is sorted by [`Self::order`].
    pub(super) fn card(&self, visit: &Visit, span: &Span, title: &str, reply: &ReportReply) -> Html {
        let order = self.order(visit);
        let rows: Vec<&ReportRow> =
            reply.rows.iter().filter(|row| !row.is_other && order.of(row) > 0).take(FEW).collect();
        let largest = rows.first().map_or(0, |row| order.of(row));
        let (class, which) = if order == Counted::Failed { ("failed", " with failures") } else { ("delivered", "") };
        card(
            span,
            title,
            self.list,
            &html! {
                table.rank id=(self.list) {
                    thead { tr {
                        th scope="col" { a href=(span.address(LIST, &[("of", self.list), ("sort", self.heading)])) { (self.heading) } }
                        @for (label, counted) in [("Messages", Counted::Accepted), ("Failed", Counted::Failed)] {
                            th.number scope="col" aria-sort=[(counted == order).then_some("descending")] {
                                a href={ (visit.here(&[(self.list, counted.word())])) "#" (self.list) } { (label) }
                            }
                        }
                    } }
                    tbody {
                        @for row in &rows { tr {
                            th scope="row" { (self.name(span, row)) (meter(&[(class, order.of(row))], largest, false)) }
                            td.number { (self.number(span, row, Counted::Accepted)) }
                            td.number.bad[row.failed_recipients * 100 > row.accepted_recipients * MANY_FAILED_PER_CENT] { (self.number(span, row, Counted::Failed)) }
                        } }
                        @if rows.is_empty() { tr { td.muted colspan="3" { "None was counted." } } }
                    }
                }
                (footer(span, self.list, &format!("{} of {}{which}", rows.len(), count(reply.names, self.by))))
            },
        )
    }

    pub(super) fn list(&self, span: &Span, reply: ReportReply) -> Listing {
        let is_device = self.by == DEVICES.by;
        Listing {
            title: format!("Mail by {}", self.by),
            note: if is_device {
                "A row counts an address, and has its last name. Devices that were only refused are listed too."
            } else {
                "The list also has names without an accepted message, such as those that were only refused."
            },
            headings: self.headings(),
            rows: reply.rows.iter().map(|row| self.cells(span, row)).collect(),
            command: span.command().option("by", self.by),
            gaps: reply.gaps,
            unreachable: reply.unreachable,
        }
    }

    /// The file of `list` with all names.
    pub(super) async fn long_file(self, visit: &Visit, span: Span, list: &List<'_>) -> Result<Answer, Failure> {
        let request = ReportRequest { by: self.by.to_owned(), ..span.request() };
        list.long_file(visit, request, move |row| self.cells(&span, row)).await
    }

    /// The dimension of the list with this name.
    pub(super) fn of_list(list: &str) -> Option<Self> {
        [DEVICES, SENDERS, DOMAINS, LOGINS, CONNECTORS].into_iter().find(|dimension| dimension.list == list)
    }

    fn headings(&self) -> Vec<&'static str> {
        let address = (self.by == DEVICES.by).then_some("Address");
        [self.heading].into_iter().chain(address).chain(Counted::HEADINGS).collect()
    }

    fn cells(&self, span: &Span, row: &ReportRow) -> Vec<Cell> {
        let address = (self.by == DEVICES.by).then(|| Cell::text(&row.name));
        let numbers = Counted::ALL.map(|counted| self.number(span, row, counted));
        [self.name(span, row)].into_iter().chain(address).chain(numbers).collect()
    }

    fn name(&self, span: &Span, row: &ReportRow) -> Cell {
        match row.name.as_str() {
            "" => Cell::text(name(row)),
            address if self.by == DEVICES.by => Cell::link(name(row), &url("/devices", &[("address", address)])),
            name => Cell::link(name, &span.address("/messages", &[(self.field, name)])),
        }
    }

    fn number(&self, span: &Span, row: &ReportRow, counted: Counted) -> Cell {
        if row.name.is_empty() {
            plain(counted.of(row))
        } else {
            span.number(counted, counted.of(row), &[(self.field, &row.name)])
        }
    }
}

/// `62.5 % from erp01`: the device with most of something, or the domain with most failures. Empty if there is none.
pub(super) async fn largest_cause(visit: &Visit, span: &Span, counted: Counted) -> Result<String, Failure> {
    let (dimension, word) = if counted == Counted::Failed { (DOMAINS, "at") } else { (DEVICES, "from") };
    let reply = dimension.read(visit, span, counted, 1).await?;
    let first = reply.rows.first().filter(|row| !row.name.is_empty() && counted.of(row) > 0);
    let words = |(row, total)| format!("{} {word} {}", share(counted.of(row), counted.of(total)), cut(name(row), 60));
    Ok(first.zip(reply.total.as_ref()).map(words).unwrap_or_default())
}

pub(super) fn name(row: &ReportRow) -> &str {
    let known = [&row.device_name, &row.name].into_iter().find(|name| !name.is_empty());
    known.map_or(if row.is_other { "(other)" } else { "(none)" }, String::as_str)
}

/// The name of the device at an address, or else that address.
pub(super) fn device_name<'a>(devices: &'a ReportReply, address: &'a str) -> &'a str {
    devices.rows.iter().find(|row| row.name == address).map_or(address, name)
}
