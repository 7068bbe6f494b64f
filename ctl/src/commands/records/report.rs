//! `report`: accepted, delivered, failed and refused mail, by time and by name.

use clap::{Args, ValueEnum};
use jiff::Timestamp;
use posthouse_client::parse::{self, grouped};
use posthouse_proto::rpc;
use posthouse_proto::v1::{ReportReply, ReportRequest, ReportRow};

use crate::commands::shared::nodes::complete_records;
use crate::console::Console;
use crate::error::{Exit, Failure};
use crate::output::{self, Format, Rows, short_time, size};

/// Options of `report`.
#[derive(Debug, Args)]
#[command(before_help = "Examples:
  posthousectl report
  posthousectl report --per month -o csv
  posthousectl report --by device --since 2026-11-01 --until 2026-12-01
  posthousectl report --by device --sort without-tls
  posthousectl report --by sender --name scan@corp.example --per hour")]
#[command(after_help = "ACCEPTED counts messages; DELIVERED and FAILED count recipients; REFUSED counts connections, \
logins and commands. Each counts in the hour in which it happened.")]
pub(crate) struct ReportArgs {
    /// A row for each period, in the cluster's time_zone [default: day; with --by: the whole time]
    #[arg(long, value_enum)]
    per: Option<Per>,
    /// A row for each name
    #[arg(long, value_enum)]
    by: Option<By>,
    /// Only this name
    #[arg(long, requires = "by", default_value = "", hide_default_value = true)]
    name: String,
    /// Which names come first [default: accepted]
    #[arg(long, value_enum, requires = "by")]
    sort: Option<Sort>,
    /// Names in each period; the rest is summed up as (other)
    #[arg(long, value_name = "N", requires = "by", default_value_t = 100, value_parser = clap::value_parser!(u32).range(1..))]
    limit: u32,
    /// How long ago, or a time such as 2026-11-01 [default: 30 days; 24 hours or 13 months with that --per]
    #[arg(long, value_name = "TIME", value_parser = parse::past)]
    since: Option<Timestamp>,
    /// Only before this time [default: now]
    #[arg(long, value_name = "TIME", value_parser = parse::past)]
    until: Option<Timestamp>,
}

#[derive(Clone, Copy, Debug, ValueEnum)]
enum Per {
    Hour,
    Day,
    Month,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
enum By {
    #[value(alias = "client", alias = "client-ip")]
    Device,
    #[value(alias = "credential", alias = "user")]
    Login,
    Connector,
    Sender,
    /// of the recipient
    #[value(alias = "recipient-domain")]
    Domain,
    Route,
}

#[derive(Clone, Copy, Debug, ValueEnum)]
enum Sort {
    Accepted,
    Delivered,
    Failed,
    Refused,
    WithoutTls,
    Delay,
}

pub(crate) async fn run(args: ReportArgs, console: &Console) -> Result<Exit, Failure> {
    let ReportArgs { per, by, name, sort, limit, since, until } = args;
    let (mut client, per) = (console.client_in_zone().await?, per.or_else(|| by.is_none().then_some(Per::Day)));
    let request = ReportRequest {
        since_ms: since
            .or_else(|| beginning(per, until.unwrap_or_else(Timestamp::now)).ok())
            .map(Timestamp::as_millisecond),
        until_ms: until.map(Timestamp::as_millisecond),
        per: per.as_ref().map(parse::word).unwrap_or_default(),
        by: by.as_ref().map(parse::word).unwrap_or_default(),
        sort: sort.as_ref().map(parse::word).unwrap_or_default(),
        name,
        limit,
    };
    let reply = client.read(rpc::Report, &request).await?;
    if console.out.format == Format::Csv {
        output::raw(&output::csv::of_rows(cells(&reply).skip(usize::from(!console.out.headers)))?)?;
    } else {
        console.out.list("report", &reply, "rows", if by.is_some() { "name" } else { "period" }, || {
            table(&request, &reply, by)
        })?;
    }
    if let Some(total) = reply.total.as_ref().filter(|_| matches!(console.out.format, Format::Table | Format::Wide)) {
        output::note(&match (short_time(&total.from), short_time(&total.to)) {
            (from, to) if from == to => format!("the counts begin at {from} ({})", reply.time_zone),
            (from, to) => format!("{from} to {to} ({})", reply.time_zone),
        });
        output::note(if by == Some(By::Route) {
            "DELIVERED and FAILED count recipients. TLS is to the next hop; DELAY is the mean time to delivery."
        } else {
            "ACCEPTED counts messages, DELIVERED and FAILED count recipients, REFUSED counts attempts.\n\
             TLS is from the client; DELAY is the mean time to delivery."
        });
    }
    complete_records(console, &reply.gaps, &reply.unreachable)
}

/// So that the first period is whole.
fn beginning(per: Option<Per>, end: Timestamp) -> Result<Timestamp, jiff::Error> {
    use jiff::ToSpan;
    let last = end.checked_sub(1.millisecond())?.to_zoned_datetime(posthouse_client::time_zone::get());
    let first = match per {
        Some(Per::Hour) => last.checked_sub(23.hours())?,
        Some(Per::Day) | None => last.checked_sub(29.days())?.start_of_day()?,
        Some(Per::Month) => last.first_of_month()?.checked_sub(12.months())?.start_of_day()?,
    };
    Ok(first.timestamp())
}

fn table(request: &ReportRequest, reply: &ReportReply, by: Option<By>) -> Rows {
    let minute = reply.delivery_bounds_ms.iter().position(|bound_ms| *bound_ms == 60_000);
    // A route is chosen after a message is accepted.
    let (has_clients, has_periods) = (by != Some(By::Route), !request.per.is_empty());
    let heading = |word: &str| {
        let all = ["HOUR", "DAY", "MONTH", "DEVICE", "LOGIN", "CONNECTOR", "SENDER", "DOMAIN", "ROUTE"];
        all.into_iter().find(|heading| heading.eq_ignore_ascii_case(word)).unwrap_or_default()
    };
    let columns = |row: &ReportRow, period: &str, name: &str| {
        let within = minute.and_then(|at| row.delivered_within.get(at)).copied().unwrap_or(0);
        let all = [
            (has_periods, heading(&request.per), period.to_owned()),
            (by.is_some(), heading(&request.by), name.to_owned()),
            (has_clients, ">ACCEPTED", grouped(row.accepted_messages)),
            (true, ">DELIVERED", grouped(row.delivered_recipients)),
            (true, ">FAILED", grouped(row.failed_recipients)),
            (has_clients, ">REFUSED", grouped(row.refusals)),
            (has_clients, ">TLS", percent(row.accepted_messages_with_tls, row.accepted_messages)),
            (
                true,
                if has_clients { "+>TLS TO NEXT HOP" } else { ">TLS" },
                percent(row.delivered_recipients_with_tls, row.delivered_recipients),
            ),
            (true, ">DELAY", if row.delivered_recipients == 0 { "-".to_owned() } else { delay(row.mean_delivery_ms) }),
            (true, "+>WITHIN A MINUTE", percent(within, row.delivered_recipients)),
            (has_clients, "+>TLS 1.3", percent(row.accepted_messages_with_tls13, row.accepted_messages)),
            (has_clients, "+>RECIPIENTS", grouped(row.accepted_recipients)),
            (has_clients, "+>SIZE", size(row.accepted_bytes)),
            (by == Some(By::Device), "+NAME", output::or_dash(&row.device_name)),
        ];
        all.into_iter()
            .filter(|(is_shown, ..)| *is_shown)
            .map(|(_, heading, text)| (heading, text))
            .unzip::<_, _, Vec<_>, Vec<_>>()
    };
    let mut rows = Rows::new(&columns(&ReportRow::default(), "", "").0);
    for row in &reply.rows {
        let name = match row.name.as_str() {
            _ if row.is_other => "(other)",
            "" => "(none)",
            name => name,
        };
        rows.push(columns(row, &row.period, name).1);
    }
    if let Some(total) = reply.total.as_ref().filter(|_| reply.rows.len() > 1) {
        rows.push(columns(total, "(total)", if has_periods { "-" } else { "(total)" }).1);
    }
    rows
}

/// A heading and the rows, with one number in each cell.
fn cells(reply: &ReportReply) -> impl Iterator<Item = Vec<String>> {
    const FIELDS: &str = "period from to name is_other accepted_messages accepted_messages_with_tls accepted_recipients \
        accepted_bytes delivered_recipients delivered_recipients_with_tls failed_recipients refusals refusals_with_tls \
        accepted_messages_with_tls13 device_name";
    let bounds = reply.delivery_bounds_ms.iter().map(|bound_ms| format!("delivered_within_{bound_ms}_ms"));
    let heading = FIELDS.split(' ').chain(["mean_delivery_ms"]).map(str::to_owned).chain(bounds).collect();
    let rows = reply.rows.iter().map(|row| {
        let fields = output::flattened(row);
        let mean = if row.delivered_recipients > 0 { row.mean_delivery_ms.to_string() } else { String::new() };
        let cells = FIELDS.split(' ').map(|field| output::csv::cell(&fields[field]));
        cells.chain([mean]).chain(row.delivered_within.iter().map(u64::to_string)).collect()
    });
    std::iter::once(heading).chain(rows)
}

/// 0 % is none, and 100 % is all.
fn percent(part: u64, whole: u64) -> String {
    part.saturating_mul(100)
        .checked_div(whole)
        .map_or_else(|| "-".to_owned(), |share| format!("{}%", share.max(part.min(1))))
}

fn delay(ms: u64) -> String {
    match ms {
        ..1000 => format!("{ms}ms"),
        1000..60_000 => format!("{}.{}s", ms / 1000, ms % 1000 / 100),
        _ => parse::age(ms / 1000),
    }
}
