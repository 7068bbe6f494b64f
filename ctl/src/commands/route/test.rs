//! `route test`: what would happen to a message, in one word and then in detail.

use std::time::Duration;

use clap::Args;
use posthouse_client::advice::of_route_test;
use posthouse_proto::rpc;
use posthouse_proto::v1::{TestRouteReply, TestRouteRequest, TestedHop};

use crate::client::Client;
use crate::console::Console;
use crate::error::{Exit, Failure};
use crate::output::{Page, Rows, Tone};

/// The part of `--timeout` that is left for the answer's way, at most.
const ANSWER_TIME: Duration = Duration::from_secs(1);

/// Options of `route test`.
#[derive(Debug, Args)]
#[command(before_help = "Examples:
  posthousectl route test a@partner.example
  posthousectl route test a@partner.example --sender scan@corp.example --connect")]
pub(crate) struct TestArgs {
    /// Recipient address
    address: String,
    /// Sender address
    #[arg(long, alias = "from", value_name = "ADDRESS", default_value = "", hide_default_value = true)]
    sender: String,
    /// Receive connector that would accept the message
    #[arg(long, value_name = "NAME", default_value = "", hide_default_value = true)]
    connector: String,
    /// Also connect from every node, and try TLS, login, sender and recipient
    #[arg(long)]
    connect: bool,
}

pub(super) async fn test(console: &Console, client: &mut Client, args: TestArgs) -> Result<Exit, Failure> {
    let timeout = console.global.timeout;
    let patience = timeout.saturating_sub(ANSWER_TIME.min(timeout / 4));
    let request = TestRouteRequest {
        recipient: args.address,
        sender: args.sender,
        connector: args.connector,
        connect: args.connect,
        this_node_only: false,
        timeout_ms: u64::try_from(patience.as_millis()).unwrap_or(u64::MAX),
    };
    let reply = client.read(rpc::TestRoute, &request).await?;
    if console.out.format.is_json() {
        console.out.json("route-test", &reply)?;
    } else {
        let mut page = console.out.page();
        describe(&mut page, &reply, args.connect);
        page.print()?;
    }
    Ok(if reply.deliverable { Exit::Done } else { Exit::No })
}

fn describe(page: &mut Page, reply: &TestRouteReply, connect: bool) {
    match (reply.deliverable, reply.is_returned) {
        (true, _) => page.paint(Tone::Good, "OK"),
        (false, false) => page.paint(Tone::Warning, "WAITS"),
        (false, true) => page.paint(Tone::Bad, "FAILS"),
    }
    let nodes: Vec<&str> = reply.results.iter().map(|result| result.node.as_str()).collect();
    let nodes = if nodes.is_empty() { reply.node.clone() } else { nodes.join(", ") };
    page.line(&format!("  {}\n\nchecked by {nodes}; nothing was sent", reply.verdict));
    if reply.results.iter().any(|result| result.ok != reply.deliverable) {
        let failed = reply.results.iter().filter(|result| !result.ok);
        failed.for_each(|result| page.line(&format!("failed on {}: {}", result.node, result.detail)));
    }
    if !reply.connected.is_empty() {
        page.line(&format!("connected to {}", reply.connected));
    }
    if !reply.tls_rule.is_empty() {
        page.line(&format!("TLS rule: {}", reply.tls_rule));
    }
    if !reply.hops.is_empty() {
        let mut rows = Rows::new(&["NEXT HOP", "ADDRESS", ">PREFERENCE", "STATE"]);
        for hop in &reply.hops {
            let preference = hop.preference.map_or_else(|| "-".to_owned(), |preference| preference.to_string());
            rows.push([hop.host.clone(), hop.address.clone(), preference, state(hop, connect).to_owned()]);
        }
        page.line("");
        page.table(&rows, "");
    }
    let mut rules: Vec<String> = reply
        .hops
        .iter()
        .filter(|hop| !hop.tls.is_empty())
        .map(|hop| format!("{} needs {}", hop.host, hop.tls))
        .collect();
    // A host has one rule for all its addresses.
    rules.dedup();
    rules.iter().for_each(|rule| page.line(&format!("\n{rule}")));
    if !reply.unusable.is_empty() {
        page.line("\nUnusable");
        page.facts(&reply.unusable.iter().map(|hop| (&hop.host, hop.reply.clone())).collect::<Vec<_>>());
    }
    if !reply.warnings.is_empty() {
        page.line("");
    }
    of_route_test(reply).iter().for_each(|warning| page.warning_with_remedies(warning));
}

fn state(hop: &TestedHop, connect: bool) -> &'static str {
    match (connect, hop.passed_over) {
        _ if hop.is_connected => "connected",
        (true, true) => "failed",
        (true, false) => "not connected",
        (false, true) => "failed recently, skipped",
        (false, false) => "usable",
    }
}
