//! The report of a period, and the list behind each of its cards. It reads only counts, never the tracking of messages.

mod chart;
mod encryption;
mod limits;
mod names;
mod parts;
mod span;
mod traffic;

use std::time::Duration;

use futures_util::future::try_join_all;
use jiff::Timestamp;
use maud::{Html, html};
use posthouse_client::parse::grouped;
use posthouse_client::time_zone;
use posthouse_client::words::Tone;
use posthouse_proto::rpc;
use posthouse_proto::v1::{ListFailedHandshakesReply, ReportReply, ReportRow};
use posthouse_runtime::shutdown::run_blocking;

use super::period::shown;
use crate::failure::Failure;
use crate::ui::list::List;
use crate::ui::parts::{answer, answered, icon, record_gaps};
use crate::ui::text::{count, text};
use crate::visit::{Answer, Page, Visit};
use limits::Limits;
use names::{CONNECTORS, DEVICES, DOMAINS, Dimension, LOGINS, NAMES_MAX, SENDERS, largest_cause};
use parts::{FEW, LIST, Listing, csv_address, share};
use span::{Counted, Span};
use traffic::{PEAKS, Traffic};

/// How long the page waits for the counts by name. A node that has just got its records adds them up for longer.
const NAMES_TIME: Duration = Duration::from_secs(2);
const TOO_LOW: &str = "The numbers may be too low.";

/// What needs the counts by name.
struct Named {
    devices: ReportReply,
    senders: ReportReply,
    domains: ReportReply,
    limits: Limits,
    /// Of all failures, and of each of [`PEAKS`].
    failure_cause: String,
    peak_causes: Vec<String>,
}

pub(crate) async fn page(visit: &Visit) -> Result<Page, Failure> {
    let span = &Span::of(visit)?;
    let read = async {
        let before = visit.ask(rpc::Report, &span.before().request());
        let (traffic, before, old) =
            tokio::try_join!(Traffic::read(visit, span), before, encryption::old_handshakes(visit, span))?;
        let named =
            tokio::time::timeout(NAMES_TIME, Box::pin(Named::read(visit, span, &traffic))).await.ok().transpose()?;
        Ok::<_, Failure>((traffic, before, old, named))
    };
    let ((traffic, before, old, named), status) = tokio::try_join!(visit.scan(read), visit.status())?;
    let (total, waiting) = (&traffic.total, status.members.iter().map(|member| member.queued).sum::<u64>());
    let unreachable = [&traffic.reply.unreachable[..], &old.unreachable].concat();
    let gaps = &named.as_ref().map_or(&traffic.reply, |named| &named.devices).gaps;
    let is_empty = Counted::ALL.iter().all(|counted| counted.of(total) == 0);
    let content = html! { div.report.stack {
        p.paper.muted {
            "Posthouse · " (text(&visit.visitor.cluster)) " · Mail report of " (shown(Timestamp::now(), "%-d %B %Y, %H:%M")) " (" (time_zone::name()) ")"
        }
        div.row {
            div {
                h1 { (headline(total)) }
                p.muted {
                    (span.words()) ": " a href=(span.messages(Counted::Accepted, &[])) { (count(total.accepted_messages, "message")) }
                    @if let Some(named) = &named { " from " a href=(span.address(LIST, &[("of", "devices")])) { (named.devices_with(Counted::Accepted)) } }
                    ". " @if waiting > 0 { "The queue has " a href="/queue" { (count(waiting, "message")) } " now. " }
                    (answered(visit, &unreachable)) " answered."
                }
            }
            div.row.end.unprinted {
                a.button href=(csv_address(span, "periods")) { (icon("down")) "CSV" }
                button type="button" data-print hidden { (icon("device")) "Print" }
            }
        }
        (span.form(visit))
        (record_gaps(gaps, &unreachable, TOO_LOW))
        (figures(span, &traffic, &before, named.as_ref()))
        @if is_empty {
            p.answer { strong { "The charts appear with the first message." } " Choose another period, or let a device send mail." }
        } @else {
            (traffic.periods_card(named.as_ref().map_or(&[], |named| &named.peak_causes)))
            div.halves { (traffic.hours_card()) (traffic.times_card()) }
            @if let Some(named) = &named { (named.cards(visit, span, &old)) }
            @else { (answer(Tone::Warning, "Devices, senders and domains are still being added up.", "Load the page again in a moment.")) }
        }
        (span.command())
        (chart::stripes())
    } };
    Ok(Page::new("Reports", content).with_count(total.accepted_messages as usize))
}

impl Named {
    async fn read(visit: &Visit, span: &Span, traffic: &Traffic<'_>) -> Result<Self, Failure> {
        let of_peak = |counted| async move {
            match traffic.peak(counted) {
                Some((part, _)) => largest_cause(visit, part, counted).await,
                None => Ok(String::new()),
            }
        };
        let (devices, senders, domains, limits, failure_cause, peak_causes) = tokio::try_join!(
            DEVICES.read(visit, span, DEVICES.order(visit), NAMES_MAX),
            SENDERS.read(visit, span, SENDERS.order(visit), FEW),
            DOMAINS.read(visit, span, DOMAINS.order(visit), FEW),
            Limits::read(visit, span),
            largest_cause(visit, span, Counted::Failed),
            try_join_all(PEAKS.map(of_peak)),
        )?;
        Ok(Self { devices, senders, domains, limits, failure_cause, peak_causes })
    }

    fn devices_with(&self, counted: Counted) -> String {
        let rows = self.devices.rows.iter().filter(|row| counted.of(row) > 0);
        format!(
            "{}{}",
            if rows.clone().any(|row| row.is_other) { "at least " } else { "" },
            count(rows.count() as u64, "device")
        )
    }

    fn cards(&self, visit: &Visit, span: &Span, old: &ListFailedHandshakesReply) -> Html {
        html! {
            div.thirds {
                (DEVICES.card(visit, span, "Top devices", &self.devices))
                (SENDERS.card(visit, span, "Top senders", &self.senders))
                (DOMAINS.card(visit, span, "Top recipient domains", &self.domains))
            }
            div.halves { (encryption::card(span, &self.devices, old)) (self.limits.card(span, &self.devices)) }
            p.muted.small {
                "Delivered and failed count recipients; a message may have several. Delivered means that the next hop accepted it. "
                span.unprinted {
                    "Also " a href=(span.address(LIST, &[("of", "logins")])) { "by login" }
                    " and " a href=(span.address(LIST, &[("of", "connectors")])) { "by connector" } "."
                }
            }
        }
    }
}

/// Recipients that still wait lower the share. More can end in a period than were accepted in it.
fn headline(total: &ReportRow) -> String {
    match total.accepted_recipients.max(total.delivered_recipients + total.failed_recipients) {
        0 => "No recipient was counted in this period".to_owned(),
        all => {
            format!("Mail was delivered to {} of {}", share(total.delivered_recipients, all), count(all, "recipient"))
        }
    }
}

fn figures(span: &Span, traffic: &Traffic<'_>, before: &ReportReply, named: Option<&Named>) -> Html {
    let delivered = traffic.total.delivered_recipients;
    // Only a period that was counted from its beginning can be compared.
    let is_whole = |total: &&ReportRow| {
        before.gaps.is_empty() && total.from.parse().is_ok_and(|from: Timestamp| from <= span.before().since)
    };
    let change = match before.total.as_ref().filter(is_whole).map(|total| total.delivered_recipients) {
        None | Some(0) => String::new(),
        Some(then) => format!(
            "{} {} on the period before",
            share(then.abs_diff(delivered), then),
            if delivered < then { "down" } else { "up" }
        ),
    };
    let of = |counted: Counted, more: String| {
        let more = if more.is_empty() { "in this period".to_owned() } else { more };
        (Counted::HEADINGS[counted as usize], grouped(counted.of(&traffic.total)), more, span.messages(counted, &[]))
    };
    let minute = if delivered == 0 {
        "median".to_owned()
    } else {
        format!("median; {} within a minute", share(traffic.within(60), delivered))
    };
    let all = [
        of(Counted::Delivered, change),
        of(Counted::Failed, named.map(|named| named.failure_cause.clone()).unwrap_or_default()),
        of(
            Counted::Refused,
            named.map(|named| format!("of {}", named.devices_with(Counted::Refused))).unwrap_or_default(),
        ),
        ("Time to delivery", traffic.median(), minute, span.address(LIST, &[("of", "times")])),
    ];
    html! { ul.card.figures { @for (label, number, more, address) in all { li { a href=(address) {
        span.muted.small { (label) } " " span.number { (number) } " " span.muted.small { (text(&more)) }
    } } } } }
}

/// All rows of the card that the field `of` names, as a page or a file.
pub(crate) async fn list(visit: &Visit) -> Result<Answer, Failure> {
    let span = Span::of(visit)?;
    let (file, Listing { title, note, headings, rows, command, gaps, unreachable }) =
        visit.scan(listing(visit, span.clone())).await?;
    let list = List {
        file,
        title: &count(rows.len() as u64, "row"),
        headings: &headings,
        rows,
        empty: "Nothing was counted.",
    };
    if !visit.params.text("csv").is_empty() {
        return match Dimension::of_list(visit.params.text("of")) {
            Some(dimension) if list.rows.len() > NAMES_MAX => dimension.long_file(visit, span, &list).await,
            _ => Ok(list.file_with(visit, &gaps, &unreachable)),
        };
    }
    let content = html! {
        div { h1 { (title) } p.muted { "From the " a href=(span.address("/reports", &[])) { "report of " (span.words()) } ". " (note) } }
        (record_gaps(&gaps, &unreachable, TOO_LOW))
        (list.table(visit)?)
        (command)
    };
    Ok(Answer::Page(Page::new(title, content).with_count(list.rows.len())))
}

/// With the name of its file. Thousands of rows are not made on a thread that serves mail.
async fn listing(visit: &Visit, span: Span) -> Result<(&'static str, Listing), Failure> {
    let by_name = |dimension: Dimension, span: Span| async move {
        let reply = dimension.read(visit, &span, Counted::Accepted, NAMES_MAX).await?;
        Ok::<_, Failure>(run_blocking(move || dimension.list(&span, reply)).await)
    };
    Ok(match visit.params.or("of", "periods") {
        "periods" => ("report.csv", Traffic::read(visit, &span).await?.periods_list()),
        "hours" => ("report-hours.csv", Traffic::read(visit, &span).await?.hours_list()),
        "times" => ("report-times.csv", Traffic::read(visit, &span).await?.times_list()),
        "routes" => ("report-routes.csv", Limits::read(visit, &span).await?.routes_list(&span)),
        "quotas" => ("report-quotas.csv", Limits::read(visit, &span).await?.quotas_list()),
        "devices" => ("report-devices.csv", by_name(DEVICES, span).await?),
        "senders" => ("report-senders.csv", by_name(SENDERS, span).await?),
        "domains" => ("report-domains.csv", by_name(DOMAINS, span).await?),
        "logins" => ("report-logins.csv", by_name(LOGINS, span).await?),
        "connectors" => ("report-connectors.csv", by_name(CONNECTORS, span).await?),
        encryption::LIST_NAME => {
            let names_max = if visit.params.text("csv").is_empty() { NAMES_MAX } else { u32::MAX as usize };
            let (counts, old) = tokio::try_join!(
                DEVICES.read(visit, &span, Counted::Accepted, names_max),
                encryption::old_handshakes(visit, &span)
            )?;
            let level = visit.params.owned("level");
            ("report-encryption.csv", run_blocking(move || encryption::list(&span, &counts, &old, &level)).await)
        }
        other => return Err(Failure::not_found("list", other)),
    })
}
