//! `node ok-to-stop` and `node safe-to-destroy`: ask before planned work, and wait for "yes".

use std::time::Duration;

use clap::Args;
use posthouse_client::advice::sentence;
use posthouse_client::parse;
use posthouse_proto::rpc;
use posthouse_proto::v1::{CheckNodeReply, CheckNodeRequest};
use tokio::time::Instant;

use super::state::{NODE, nodes};
use crate::commands::shared::noun::suggest;
use crate::console::Console;
use crate::error::{Exit, Failure, code};
use crate::output::{self, Tone};

/// Time between two questions.
const INTERVAL: Duration = Duration::from_millis(250);
/// Shortest time between two lines about the wait: the numbers in them change all the time.
const NOTE_INTERVAL: Duration = Duration::from_secs(5);

/// Flags of both commands.
#[derive(Debug, Args)]
#[command(before_help = "Examples:
  posthousectl node ok-to-stop n2
  sudo posthousectl node ok-to-stop --node-only --wait 5m
  posthousectl node safe-to-destroy n2 --wait 30m

A node may stop if all members answer, no takeover is open, every message has its copies, and the other nodes keep the
quorum and accept mail. Its machine may stop if, besides, another front can take the virtual IP, and the other nodes have
room for copies. Its disk may go if it also has no message that is meant to have one copy. The answer holds for one node
at a time.")]
#[command(after_help = "Exits 0 for yes, and 1 for no.")]
pub(crate) struct CheckArgs {
    /// Name of the node [default: the node on this machine]
    #[arg(value_name = "NODE")]
    name: Option<String>,
    /// Ask again until the answer is yes, for at most this time
    #[arg(long, value_name = "TIME", value_parser = parse::duration)]
    wait: Option<Duration>,
    /// Only the node stops, for a moment; its front and keepalived go on
    #[arg(long)]
    node_only: bool,
}

pub(super) async fn run(args: CheckArgs, destroy: bool, console: &Console) -> Result<Exit, Failure> {
    let mut client = console.client().await?;
    if args.name.is_none() && !client.is_local() {
        let cause = "a context reaches any node of the cluster";
        return Err(Failure::usage("name the node", cause, "posthousectl node list shows the names"));
    }
    let request =
        CheckNodeRequest { node: args.name.unwrap_or_default(), destroy, whole_machine: Some(!args.node_only) };
    let (began, patience, mut noted) = (Instant::now(), args.wait.unwrap_or_default(), None::<Instant>);
    loop {
        let answer = client.read(rpc::CheckNode, &request).await;
        let may_wait = began.elapsed() < patience;
        let why = match answer {
            Ok(reply) if reply.is_safe || !may_wait => return print(console, &reply, destroy),
            Ok(reply) => reply.obstacles.first().map(sentence).unwrap_or_default(),
            // The node that is asked may be starting.
            Err(failure)
                if may_wait && matches!(failure.code(), code::UNREACHABLE | code::NO_ANSWER | code::NO_CLUSTER) =>
            {
                client.reconnect();
                failure.cause().to_owned()
            }
            Err(failure) => {
                let names =
                    async { Ok(nodes(&mut client).await?.nodes.into_iter().map(|one| one.name).collect::<Vec<_>>()) };
                return Err(suggest(NODE, failure, &request.node, names).await);
            }
        };
        if noted.is_none_or(|at| at.elapsed() >= NOTE_INTERVAL) {
            output::note(&format!("waiting: {why}"));
            noted = Some(Instant::now());
        }
        tokio::time::sleep(INTERVAL).await;
    }
}

fn print(console: &Console, reply: &CheckNodeReply, destroy: bool) -> Result<Exit, Failure> {
    let (schema, is, is_not) = match destroy {
        false => ("node-ok-to-stop", "ok to stop", "NOT ok to stop"),
        true => ("node-safe-to-destroy", "safe to destroy", "NOT safe to destroy"),
    };
    if console.out.format.is_json() {
        console.out.json(schema, reply)?;
    } else {
        let mut page = console.out.page();
        page.push(&format!("{} is ", reply.node));
        page.paint(if reply.is_safe { Tone::Good } else { Tone::Bad }, if reply.is_safe { is } else { is_not });
        page.line("");
        reply.obstacles.iter().chain(&reply.warnings).for_each(|warning| page.warning_with_remedies(warning));
        page.print()?;
    }
    Ok(if reply.is_safe { Exit::Done } else { Exit::No })
}
