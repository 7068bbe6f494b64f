//! `node`: adds nodes to a cluster, and drains and resumes them without ending sessions.

mod check;
mod copies;
mod move_queue;
mod remove;
mod state;

use std::time::Duration;

use clap::{ArgGroup, Args, Subcommand, ValueEnum};
use posthouse_client::parse;
use posthouse_policy::advice::command;
use posthouse_proto::rpc;
use posthouse_proto::v1::{
    AcceptLossRequest, JoinClusterRequest, Label, Member, SessionRequest, SetNodeRequest, SetNodeWeightRequest,
    WriteOptions, WriteReply,
};
use tokio::time::Instant;

use super::cluster::upgrade;
use super::shared::local;
use super::shared::nodes::complete;
use super::shared::noun::suggest;
use super::status;
use crate::client::Client;
use crate::commands::shared::allow_again::{self, AllowArgs};
use crate::console::{Console, NODE_SOCKET};
use crate::error::{Exit, Failure, code};
use crate::mutation::{Deed, WriteFlags, finish};
use crate::output::{self, Format, or_dash};
use check::CheckArgs;
use remove::RemoveArgs;
use state::{NODE, Wanted, nodes, set_state};

/// `node …`.
#[derive(Debug, Subcommand)]
pub(crate) enum NodeCommand {
    /// List all nodes
    List,
    /// Show one node
    Show {
        /// Name of the node
        #[arg(value_name = "NODE")]
        name: String,
    },
    /// Join a cluster with the node on this machine
    #[command(visible_alias = "join")]
    Add(AddArgs),
    /// Stop new connections to a node; open sessions continue
    Drain(DrainArgs),
    /// Accept connections again
    Resume(ResumeArgs),
    /// Ask whether a node may stop now
    OkToStop(CheckArgs),
    /// Ask whether the disk of a node may go now
    SafeToDestroy(CheckArgs),
    /// Change a node's share of new connections, its role or its labels
    Set(SetArgs),
    /// Remove a node from the cluster
    Remove(RemoveArgs),
    /// End the mail risk about messages that were lost with a disk
    AcceptLoss(AcceptLossArgs),
    /// Let a removed node join again by the secret of its file
    Allow(AllowArgs),
    /// Take this machine out of its cluster; its queue is kept
    Leave(LeaveArgs),
    /// Deliver the messages of this machine although most nodes are lost
    DeliverAlone(DeliverAloneArgs),
    /// Show the order of a rolling upgrade
    UpgradeCheck,
}

/// Flags of `node add`.
#[derive(Debug, Args)]
#[command(before_help = "Examples:
  sudo posthousectl node add
  sudo posthousectl node add --replaces n3

To get a token, run on a member: posthousectl cluster join-token create

With --replaces, this machine takes the place of a lost node. It may have the same name, and it may be the same machine
with an emptied disk. A queue on it is kept.")]
pub(crate) struct AddArgs {
    /// Join token; sudo logs it, and other users see it [default: ask, or read standard input]
    #[arg(long, env = "POSTHOUSECTL_TOKEN", hide_env_values = true)]
    token: Option<String>,
    /// Address at which the other members reach this node [default: as in the node file]
    #[arg(long, value_name = "HOST:PORT")]
    advertise: Option<String>,
    /// Name of the lost node that this one replaces
    #[arg(long, value_name = "NODE")]
    replaces: Option<String>,
}

/// Flags of `node accept-loss`.
#[derive(Debug, Args)]
#[command(before_help = "Examples:
  posthousectl node accept-loss n1 --reason 'both disks were wiped'

For \"messages of n1 may be lost\" in status, when the old disk is gone for good. Nothing is deleted: if the disk returns all
the same, its messages are delivered or go to quarantine. To list them: posthousectl message trace --status lost")]
pub(crate) struct AcceptLossArgs {
    /// Name of the node whose messages are lost
    #[arg(value_name = "NODE", value_parser = clap::builder::NonEmptyStringValueParser::new())]
    name: String,
    #[command(flatten)]
    write: WriteFlags,
}

/// Flags of `node leave`.
#[derive(Debug, Args)]
#[command(before_help = "Examples:
  sudo posthousectl node leave

For a node that was removed, that has lost its Raft data or whose state differs. Its identity and Raft data are set aside
in its data directory. To join again: sudo posthousectl node add --replaces NAME")]
pub(crate) struct LeaveArgs {
    /// Leave although the cluster needs this node
    #[arg(long)]
    force: bool,
}

/// Flags of `node deliver-alone`.
#[derive(Debug, Args)]
#[command(before_help = "Examples:
  sudo posthousectl node deliver-alone
  sudo posthousectl node deliver-alone --with-copies

Without a majority of nodes, messages with two copies wait, because another node might be delivering them. If you are sure
that the other nodes are off, this machine delivers its own, until it has a majority again or is restarted.

With --with-copies it also delivers the messages of the nodes that are off, as far as it has their copies. The command
first shows how many these are, and what can arrive twice.

If the other nodes are lost for good: posthouse recover")]
pub(crate) struct DeliverAloneArgs {
    /// Also deliver this machine's copies of the messages of nodes that do not answer
    #[arg(long)]
    with_copies: bool,
}

/// Flags of `node drain`.
#[derive(Debug, Args)]
#[command(before_help = "Examples:
  posthousectl node drain n2 --reason 'kernel update'
  posthousectl node drain n2 --deadline 5m
  posthousectl node drain n2 --deadline 1m --move-queue
  sudo posthousectl node drain --local

With --move-queue, another node takes the messages that wait, and the command ends by saying whether the machine can be
switched off; if not, it exits with 1. The queue goes on moving after a restart, until node resume.

The virtual IP stays where it is: front drain moves it.

With --local, the node on this machine drains itself, also without a leader, until node resume --local or a restart.")]
pub(crate) struct DrainArgs {
    /// Name of the node
    #[arg(value_name = "NODE", required_unless_present = "local")]
    name: Option<String>,
    /// Drain the node on this machine, without the cluster
    #[arg(long, conflicts_with_all = ["name", "deadline", "force", "move_queue"])]
    local: bool,
    /// Wait until all sessions have ended; after this time, end the rest
    #[arg(long, value_name = "TIME", value_parser = parse::duration)]
    deadline: Option<Duration>,
    /// Move its messages to another node, and wait until it has none
    #[arg(long)]
    move_queue: bool,
    /// Drain the node even if it is the last active one
    #[arg(long)]
    force: bool,
    #[command(flatten)]
    write: WriteFlags,
}

/// Flags of `node resume`.
#[derive(Debug, Args)]
pub(crate) struct ResumeArgs {
    /// Name of the node
    #[arg(value_name = "NODE", required_unless_present = "local")]
    name: Option<String>,
    /// Resume the node on this machine after `drain --local`
    #[arg(long, conflicts_with = "name")]
    local: bool,
    #[command(flatten)]
    write: WriteFlags,
}

/// Flags of `node set`.
#[derive(Debug, Args)]
#[command(before_help = "Examples:
  posthousectl node set n2 --weight 2
  posthousectl node set n4 --role learner
  posthousectl node set n4 --label site=north --label rack=
  posthousectl node set n3 --label witness=yes

A node with weight 2 gets twice as many new connections as one with weight 1. A learner serves clients and does not vote.
A label without a value is removed. Copies go to a node with another label site. A node with witness=yes is meant to
stay drained, and only to vote.")]
#[command(group = ArgGroup::new("what").required(true).multiple(true))]
pub(crate) struct SetArgs {
    /// Name of the node
    #[arg(value_name = "NODE")]
    name: String,
    /// Share of new connections, from 1 to 256
    #[arg(long, value_name = "N", group = "what")]
    weight: Option<u32>,
    /// Whether it votes
    #[arg(long, value_enum, group = "what")]
    role: Option<Role>,
    /// A label, such as site=north; repeat it for more
    #[arg(long, value_name = "KEY=VALUE", value_parser = label, group = "what")]
    label: Vec<(String, String)>,
    #[command(flatten)]
    write: WriteFlags,
}

pub(crate) async fn run(command: NodeCommand, console: &Console) -> Result<Exit, Failure> {
    match command {
        NodeCommand::List => list(console).await,
        NodeCommand::Show { name } => {
            let found = NODE.find(nodes(&mut console.client().await?).await?.nodes, &name, |member| &member.name)?;
            show(console, &found)
        }
        NodeCommand::Add(AddArgs { token, advertise, replaces }) => {
            let token = local::join_token(token)?;
            let (advertise, replaces) = (advertise.unwrap_or_default(), replaces.unwrap_or_default());
            local::join(console, NODE_SOCKET, "node-add", JoinClusterRequest { token, advertise, replaces }).await
        }
        NodeCommand::Drain(DrainArgs { local: true, .. }) => local::drain(console, NODE_SOCKET, false).await,
        NodeCommand::Drain(args) => drain(args, console).await,
        NodeCommand::Resume(ResumeArgs { local: true, .. }) => local::drain(console, NODE_SOCKET, true).await,
        NodeCommand::Resume(args) => {
            let name = args.name.unwrap_or_default();
            set_state(console, &mut console.client().await?, &name, Wanted::Active, &args.write).await
        }
        NodeCommand::OkToStop(args) => check::run(args, false, console).await,
        NodeCommand::SafeToDestroy(args) => check::run(args, true, console).await,
        NodeCommand::Set(args) => set(args, console).await,
        NodeCommand::AcceptLoss(args) => accept_loss(args, console).await,
        NodeCommand::Allow(args) => allow_again::run(args, false, console).await,
        NodeCommand::Remove(args) => remove::run(args, console).await,
        NodeCommand::Leave(args) => local::leave(console, NODE_SOCKET, args.force).await,
        NodeCommand::DeliverAlone(DeliverAloneArgs { with_copies: true }) => copies::deliver(console).await,
        NodeCommand::DeliverAlone(_) => local::deliver_alone(console, NODE_SOCKET).await,
        NodeCommand::UpgradeCheck => upgrade::check(console).await,
    }
}

/// Whether a node votes.
#[derive(Clone, Copy, Debug, ValueEnum)]
enum Role {
    /// it votes
    Voter,
    /// it serves clients without a vote
    Learner,
}

fn label(text: &str) -> Result<(String, String), String> {
    let (key, value) = text.split_once('=').ok_or_else(|| format!("\"{text}\" has no '='; write it as site=north"))?;
    Ok((key.trim().to_owned(), value.trim().to_owned()))
}

async fn set(args: SetArgs, console: &Console) -> Result<Exit, Failure> {
    let SetArgs { name: node, weight, role, label, write } = args;
    let mut client = console.client().await?;
    let mut changed = None;
    if let Some(weight) = weight {
        let request = SetNodeWeightRequest { node: node.clone(), weight, options: Some(write.options(false)) };
        changed = Some(client.write(rpc::SetNodeWeight, &request).await);
    }
    if !matches!(changed, Some(Err(_))) && (role.is_some() || !label.is_empty()) {
        let role = role.map_or("", |role| match role {
            Role::Voter => "voter",
            Role::Learner => "learner",
        });
        let labels = label.into_iter().map(|(key, value)| Label { key, value: Some(value).filter(|v| !v.is_empty()) });
        let request = SetNodeRequest {
            node: node.clone(),
            role: role.to_owned(),
            labels: labels.collect(),
            options: Some(write.options(false)),
        };
        let before = changed.and_then(Result::ok).unwrap_or_default();
        let written = client.write(rpc::SetNode, &request).await;
        changed = Some(written.map(|reply| WriteReply {
            changed: reply.changed || before.changed,
            warnings: [before.warnings, reply.warnings].concat(),
            ..reply
        }));
    }
    // The parser requires one of the options.
    match changed.unwrap_or_else(|| Ok(WriteReply::default())) {
        Ok(reply) => finish(console, &mut client, &write, reply, Deed::new("node-set", "node", &node, "changed")).await,
        Err(failure) => {
            let names =
                async { Ok(nodes(&mut client).await?.nodes.into_iter().map(|member| member.name).collect::<Vec<_>>()) };
            Err(suggest(NODE, failure, &node, names).await)
        }
    }
}

async fn accept_loss(args: AcceptLossArgs, console: &Console) -> Result<Exit, Failure> {
    let AcceptLossArgs { name, write } = args;
    let mut client = console.client().await?;
    let request = AcceptLossRequest { node: name.clone(), options: Some(write.options(false)) };
    let reply = client.write(rpc::AcceptLoss, &request).await?;
    let more = if reply.changed { String::new() } else { "status names no lost messages of this node\n".to_owned() };
    let deed = Deed { more, ..Deed::new("node-accept-loss", "loss of", &name, "accepted") };
    finish(console, &mut client, &write, reply, deed).await
}

async fn list(console: &Console) -> Result<Exit, Failure> {
    let reply = nodes(&mut console.client().await?).await?;
    console.out.list("node-list", &reply, "nodes", "name", || status::nodes(&reply.nodes))?;
    Ok(Exit::Done)
}

fn show(console: &Console, member: &Member) -> Result<Exit, Failure> {
    if !matches!(console.out.format, Format::Table | Format::Wide) {
        console.out.show("node-show", member, "name")?;
        return Ok(Exit::Done);
    }
    let services = member.services.iter().map(|service| format!("{} at {}", service.port, service.address));
    let mut page = console.out.page();
    page.push(&format!("{}  ", member.name));
    page.cell(&status::serving(member));
    page.line(&format!("  {}", member.role));
    let mut facts = Vec::new();
    if !member.ready && !member.reason.is_empty() {
        facts.push(("not ready", member.reason.clone()));
    }
    if member.reachable {
        facts.push(("sessions", parse::grouped(member.sessions)));
        facts.push(("queue", parse::grouped(member.queued)));
        facts.push(("quarantined", parse::grouped(member.quarantined)));
    }
    if !member.shadow.is_empty() {
        facts.push(("copies on", posthouse_client::status::copies(member).0));
    }
    facts.push(("weight", member.weight.to_string()));
    let mut labels: Vec<String> = member.labels.iter().map(|(key, value)| format!("{key}={value}")).collect();
    labels.sort();
    if !labels.is_empty() {
        facts.push(("labels", labels.join(", ")));
    }
    facts.push(("address", member.address.clone()));
    facts.push(("services", or_dash(&services.collect::<Vec<_>>().join(", "))));
    facts.push(("version", or_dash(&member.version)));
    if console.out.format == Format::Wide {
        facts.push(("applied", format!("{}, {} behind the leader", member.applied, member.lag)));
        facts.push(("digest", or_dash(&member.digest)));
    }
    page.facts(&facts);
    page.print()?;
    Ok(Exit::Done)
}

async fn drain(args: DrainArgs, console: &Console) -> Result<Exit, Failure> {
    let mut client = console.client().await?;
    let WriteOptions { mut reason, .. } = args.write.options(false);
    if reason.is_empty() {
        "the node is being drained, and its deadline has passed".clone_into(&mut reason);
    }
    let name = args.name.unwrap_or_default();
    let wanted = Wanted::Draining { force: args.force, move_queue: args.move_queue };
    let exit = set_state(console, &mut client, &name, wanted, &args.write).await?;
    if args.write.dry_run {
        return Ok(exit);
    }
    super::front::note_held_addresses(&mut client, &name).await;
    if let Some(deadline) = args.deadline {
        until_idle(&mut client, &name, deadline, &reason).await?;
    }
    if args.move_queue {
        move_queue::until_moved(&mut client, &name, MOVE_PATIENCE).await?;
        return move_queue::tell_whether_it_may_stop(&mut client, &name).await;
    }
    Ok(exit)
}

/// How long to wait for a queue that does not move. A running delivery may take as long.
const MOVE_PATIENCE: Duration = Duration::from_secs(600);

/// Time between two checks of a draining node.
const DRAIN_INTERVAL: Duration = Duration::from_millis(500);

/// How long sessions may take to end, because a complete message still gets its reply.
const KILL_TIMEOUT: Duration = Duration::from_secs(15);

/// Prints how many sessions are open, a line for each change, until there are none. The deadline ends the rest.
async fn until_idle(client: &mut Client, node: &str, deadline: Duration, reason: &str) -> Result<Exit, Failure> {
    let mut ends = Instant::now() + deadline;
    let (mut said, mut is_over) = (None, false);
    loop {
        let found = NODE.find(nodes(client).await?.nodes, node, |member| &member.name)?;
        let left = if found.reachable { Some(found.sessions) } else { None };
        if said != Some(left) {
            output::note(&match left {
                Some(0) => format!("{node}: no sessions open"),
                Some(1) => format!("{node}: 1 session open"),
                Some(left) => format!("{node}: {} sessions open", parse::grouped(left)),
                None => format!("{node} does not answer"),
            });
            said = Some(left);
        }
        if left == Some(0) {
            return Ok(Exit::Done);
        }
        if Instant::now() >= ends && is_over {
            return Err(Failure::new(
                Exit::TimedOut,
                code::NO_ANSWER,
                format!("{node} still has sessions after {}", humantime::format_duration(KILL_TIMEOUT)),
                "a complete message is answered before its session ends, and the node's disk may be slow",
                command!("posthousectl session list --on-node", node).to_string(),
            ));
        }
        if Instant::now() >= ends {
            let options = WriteOptions { reason: reason.to_owned(), ..WriteOptions::default() };
            let request = SessionRequest { node: node.to_owned(), options: Some(options), ..SessionRequest::default() };
            let reply = client.write(rpc::SessionKill, &request).await?;
            complete(&reply.unreachable, "its sessions may have been ended")?;
            output::note(&format!("{node}: the deadline has passed; {} sessions ended", parse::grouped(reply.killed)));
            (ends, is_over) = (Instant::now() + KILL_TIMEOUT, true);
        }
        tokio::time::sleep(DRAIN_INTERVAL).await;
    }
}
