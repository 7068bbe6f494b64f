//! `audit`: who has signed in, searched, exported or changed messages.

use clap::Args;
use jiff::Timestamp;
use posthouse_client::parse::{self, grouped};
use posthouse_client::words::action_words;
use posthouse_proto::rpc;
use posthouse_proto::v1::ListActionsRequest;

use crate::commands::shared::nodes::complete_records;
use crate::console::Console;
use crate::error::{Exit, Failure};
use crate::output::{self, Rows, or_dash, short_time};

/// Options of `audit`.
#[derive(Debug, Args)]
#[command(before_help = "Examples:
  posthousectl audit --action delete --since yesterday
  posthousectl audit --who anna --since 90d -o csv
  posthousectl audit --filter ceo@corp.example")]
#[command(
    after_help = "Actions: sign-in, sign-out, not permitted, export (in the console), backup create, device list, log session, report, audit, session refused and \
kill; message trace (also for show), export, resend and purge; queue list, show, export, retry, hold, release, redirect, \
bounce, delete, rule and quarantine; alert test, credential test, directory test, message test and route test.

It needs the role admin. Changes of the configuration are in posthousectl history list."
)]
pub(crate) struct AuditArgs {
    /// Part of the name of a person or token
    #[arg(long, alias = "user", value_name = "NAME", default_value = "", hide_default_value = true)]
    who: String,
    /// Part of the action, such as sign-in, export or 'queue delete'
    #[arg(long, value_name = "TEXT", default_value = "", hide_default_value = true)]
    action: String,
    /// Part of what was asked for, such as an address or a message id
    #[arg(long, value_name = "TEXT", default_value = "", hide_default_value = true)]
    filter: String,
    /// How long ago, or a time in the cluster's time_zone [default: 30 days before the end]
    #[arg(long, value_name = "TIME", value_parser = parse::past)]
    since: Option<Timestamp>,
    /// Only before this time
    #[arg(long, value_name = "TIME", value_parser = parse::past)]
    until: Option<Timestamp>,
    /// Show at most this many, the newest
    #[arg(long, value_name = "N", default_value_t = 100, value_parser = clap::value_parser!(u32).range(1..))]
    limit: u32,
}

pub(crate) async fn run(args: AuditArgs, console: &Console) -> Result<Exit, Failure> {
    let AuditArgs { who, action, filter, since, until, limit } = args;
    let [since_ms, until_ms] = [since, until].map(|time| time.map(Timestamp::as_millisecond));
    let request = ListActionsRequest { since_ms, until_ms, who, action, filter, limit, ..Default::default() };
    let mut client = console.client_in_zone().await?;
    let reply = client.read(rpc::ListActions, &request).await?;
    console.out.list("audit", &reply, "actions", "time", || {
        let mut rows =
            Rows::new(&["TIME", "WHO", "!ACTION", ">COUNT", "FROM", "*FILTER", "+SINCE", "+UNTIL", "+ROLE", "+NODE"]);
        for one in &reply.actions {
            let [time, since, until] = [&one.time, &one.since, &one.until].map(|time| or_dash(&short_time(time)));
            let [who, from, filter, role, node] =
                [&one.who, &one.from, &one.filter, &one.role, &one.node].map(|text| or_dash(text));
            rows.push([time, who, action_words(one), grouped(one.count), from, filter, since, until, role, node]);
        }
        rows
    })?;
    if reply.actions.is_empty() && !request.action.is_empty() {
        output::note("posthousectl audit --help lists the actions");
    }
    if let Some(last) = reply.actions.last().filter(|_| reply.is_cut) {
        output::note(&format!(
            "the newest {} shown; for more, use --limit N or --until {}",
            reply.actions.len(),
            last.time
        ));
    }
    complete_records(console, &reply.gaps, &reply.unreachable)
}
