//! `route refused` and `route forget`: the size limits of smart hosts, as deliveries have shown. Clients with larger
//! messages are refused at once.

use std::collections::BTreeMap;

use clap::Args;
use posthouse_client::parse::grouped;
use posthouse_proto::rpc;
use posthouse_proto::v1::{ForgetLearnedRefusalsRequest, LearnedRefusal, ListLearnedRefusalsRequest};
use serde_json::json;

use super::lookup::{ROUTE, named, names};
use crate::client::Client;
use crate::commands::shared::nodes::complete;
use crate::commands::shared::noun::suggest;
use crate::console::Console;
use crate::error::{Exit, Failure};
use crate::output::{self, Format, Rows, due, size};

/// Options of `route refused`.
#[derive(Debug, Args)]
#[command(before_help = "Examples:
  posthousectl route refused
  posthousectl route refused corp.example

Clients are refused at once if all smart hosts of a route have a smaller size limit. Each node learns from its \
own deliveries, and forgets after a restart.")]
pub(crate) struct RefusedArgs {
    /// Name of the route [default: all]
    route: Option<String>,
}

/// Options of `route forget`.
#[derive(Debug, Args)]
#[command(before_help = "Examples:
  posthousectl route forget corp.example

For a size limit that was raised. The next message goes to the smart host again, on every node.")]
pub(crate) struct ForgetArgs {
    /// Name of the route
    route: String,
}

pub(in crate::commands) async fn list(
    console: &Console,
    client: &mut Client,
    args: RefusedArgs,
) -> Result<Exit, Failure> {
    let route = args.route.as_deref().map(named).unwrap_or_default();
    let request = ListLearnedRefusalsRequest { this_node_only: false, route: route.clone() };
    let reply = match client.read(rpc::ListLearnedRefusals, &request).await {
        Ok(reply) => reply,
        Err(failure) => return Err(suggest(ROUTE, failure, &route, names(client)).await),
    };
    console.out.list("route-refused", &reply, "refusals", "route", || rows(&reply.refusals))?;
    complete(&reply.unreachable, "what its smart hosts refuse is not shown")
}

fn rows(refusals: &[LearnedRefusal]) -> Rows {
    let mut rows = Rows::new(&["ROUTE", "REFUSED", "ENDS", "REASON", "+NODE"]);
    for refusal in merged(refusals) {
        rows.push([
            refusal.route.clone(),
            format!("more than {}", size(refusal.size_max)),
            due(&refusal.until),
            refusal.detail.clone(),
            refusal.node.clone(),
        ]);
    }
    rows
}

/// One refusal for what several nodes have learned alike, with their names and the latest end.
fn merged(refusals: &[LearnedRefusal]) -> Vec<LearnedRefusal> {
    let mut alike = BTreeMap::<_, Vec<&LearnedRefusal>>::new();
    for one in refusals {
        alike.entry((&one.route, one.size_max)).or_default().push(one);
    }
    let merge = |group: Vec<&LearnedRefusal>| {
        let node = group.iter().map(|one| one.node.as_str()).collect::<Vec<_>>().join(", ");
        Some(LearnedRefusal { node, ..group.into_iter().max_by_key(|one| &one.until)?.clone() })
    };
    alike.into_values().filter_map(merge).collect()
}

pub(in crate::commands) async fn forget(
    console: &Console,
    client: &mut Client,
    args: ForgetArgs,
) -> Result<Exit, Failure> {
    let route = named(&args.route);
    let request = ForgetLearnedRefusalsRequest { this_node_only: false, route: route.clone() };
    let reply = match client.write(rpc::ForgetLearnedRefusals, &request).await {
        Ok(reply) => reply,
        Err(failure) => return Err(suggest(ROUTE, failure, &route, names(client)).await),
    };
    match console.out.format {
        Format::Json | Format::Jsonl => {
            let object = json!({"route": route, "forgotten": reply.forgotten, "unreachable": reply.unreachable});
            console.out.json("route-forget", &object)?;
        }
        Format::Name => output::text(&format!("{route}\n"))?,
        Format::Table | Format::Wide | Format::Csv => {
            output::text(&format!("{} refusals forgotten\n", grouped(reply.forgotten)))?
        }
    }
    complete(&reply.unreachable, "its clients may still be refused")
}
