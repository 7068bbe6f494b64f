//! `quota`: what clients have used of the quotas that connectors and logins set.

use clap::{Args, Subcommand};
use posthouse_client::parse::grouped;
use posthouse_proto::rpc;
use posthouse_proto::v1::{ListQuotasReply, ListRequest, ResetQuotaRequest};

use crate::commands::shared::nodes::complete;
use crate::console::Console;
use crate::error::{Exit, Failure};
use crate::output::{self, Cell, Rows, Tone};

/// `quota …`.
#[derive(Debug, Subcommand)]
pub(crate) enum QuotaCommand {
    /// List clients with their recipients, the fullest quota first
    #[command(before_help = "Examples:
  posthousectl connector set printers --recipients-per-hour 200 --recipients-per-day 1000
  posthousectl credential set newsletter --recipients-per-day 50000
  posthousectl quota list

Only clients with a quota are counted. To find the right numbers, begin with --over-quota report.")]
    List,
    /// Let a client count from 0 again; held messages stay held
    Reset(ResetArgs),
}

/// Options of `quota reset`.
#[derive(Debug, Args)]
#[group(required = true, multiple = false)]
#[command(before_help = "Examples:
  posthousectl quota reset --client-ip 10.20.31.7
  posthousectl quota reset --credential newsletter")]
pub(crate) struct ResetArgs {
    /// Address of a client that does not log in
    #[arg(long, value_name = "IP")]
    client_ip: Option<String>,
    /// User name of a login
    #[arg(long, value_name = "USER")]
    credential: Option<String>,
}

pub(crate) async fn run(command: QuotaCommand, console: &Console) -> Result<Exit, Failure> {
    let mut client = console.client().await?;
    let QuotaCommand::Reset(ResetArgs { client_ip, credential }) = command else {
        let reply = client.read(rpc::ListQuotas, &ListRequest::default()).await?;
        console.out.list("quota-list", &reply, "quotas", "client_ip", || rows(&reply))?;
        if reply.clients > reply.quotas.len() as u64 {
            output::note(&format!("These are the fullest of {} clients.", grouped(reply.clients)));
        }
        return Ok(Exit::Done);
    };
    let (client_ip, credential) = (client_ip.unwrap_or_default(), credential.unwrap_or_default());
    let request = ResetQuotaRequest { client_ip, credential, this_node_only: false };
    let reply = client.write(rpc::ResetQuota, &request).await?;
    let name = format!("{}{}", request.client_ip, request.credential);
    match (console.out.format.is_json(), reply.recipients) {
        (true, _) => console.out.json("quota-reset", &reply)?,
        (false, 0) => output::text(&format!("{name} had used no quota; to see who has: posthousectl quota list\n"))?,
        (false, count) => {
            output::text(&format!("{name} counts from 0 again, after {} recipients\n", grouped(count.into())))?
        }
    }
    complete(&reply.unreachable, "its counts may come back")
}

fn rows(reply: &ListQuotasReply) -> Rows {
    let mut rows = Rows::new(&["CLIENT", ">LAST HOUR", ">LAST DAY", "STATE", "SET BY"]);
    let of = |used: u32, limit: u32| match limit {
        0 => grouped(used.into()),
        _ => format!("{} of {}", grouped(used.into()), grouped(limit.into())),
    };
    for one in &reply.quotas {
        rows.push([
            format!("{}{}", one.client_ip, one.credential).into(),
            of(one.hour, one.recipients_per_hour).into(),
            of(one.day, one.recipients_per_day).into(),
            match one.action.as_str() {
                "" => Cell::toned(Tone::Good, "within"),
                action => Cell::toned(Tone::Warning, format!("over: {action}")),
            },
            one.set_by.as_str().into(),
        ]);
    }
    rows
}
