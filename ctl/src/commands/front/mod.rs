//! `front`: the TCP proxies that clients connect to.

mod haproxy;
mod keepalived;
pub(crate) mod virtual_ips;
mod word;

use std::time::Duration;

use clap::{Args, Subcommand};
use posthouse_client::parse::grouped;
use posthouse_client::status::{front_state, front_trouble};
use posthouse_proto::rpc;
use posthouse_proto::v1::{
    Front, FrontBackendStatus, JoinClusterRequest, ListFrontsReply, ListNodesReply, ListRequest, NameRequest,
    RotateFrontKeyRequest, SetFrontStateRequest,
};
use posthouse_proto::words::NodeState;
use serde_json::json;

use super::shared::local;
use super::shared::noun::{Noun, suggest};
use crate::client::Client;
use crate::commands::shared::allow_again::{self, AllowArgs};
use crate::console::{Console, FRONT_SOCKET};
use crate::error::{Exit, Failure};
use crate::mutation::{Deed, WriteFlags, finish};
use crate::output::{self, Cell, Format, Out, Rows, Tone, ago, or_dash};
use crate::watch::WatchFlags;
use haproxy::HaproxyArgs;
use keepalived::KeepalivedArgs;

/// `front …`.
#[derive(Debug, Subcommand)]
pub(crate) enum FrontCommand {
    /// List all fronts
    List,
    /// Show one front
    Show {
        /// Name of the front
        front: String,
    },
    /// Join a cluster with the front on this machine
    #[command(visible_alias = "join")]
    Add(AddArgs),
    /// Remove a front from the cluster
    #[command(visible_alias = "delete")]
    Remove(RemoveArgs),
    /// Let a removed front join again by the secret of its file
    Allow(AllowArgs),
    /// Show the nodes as each front sees them
    Backends(BackendsArgs),
    /// Move the virtual address to another front
    Drain(StateArgs),
    /// Let the front take the virtual address again
    Resume(StateArgs),
    /// Replace the key that signs a front's PROXY headers
    RotateKey(RotateArgs),
    /// Write the configuration of keepalived or HAProxy
    #[command(subcommand)]
    Render(RenderCommand),
}

/// `front render …`.
#[derive(Debug, Subcommand)]
pub(crate) enum RenderCommand {
    /// Write the keepalived configuration of one front
    Keepalived(KeepalivedArgs),
    /// Write an HAProxy configuration that replaces the fronts
    Haproxy(HaproxyArgs),
}

/// Flags of `front backends`.
#[derive(Debug, Args)]
pub(crate) struct BackendsArgs {
    /// Name of the front [default: all]
    front: Option<String>,
    #[command(flatten)]
    watch: WatchFlags,
}

/// Flags of `front drain` and `front resume`.
#[derive(Debug, Args)]
#[command(
    before_help = "Examples:
  posthousectl front drain front-n1
  posthousectl front resume front-n1",
    after_help = "A drained front waits until its sessions have ended or been idle for 5 seconds, at most its \
                  drain_timeout. Then /readyz answers 503, and keepalived moves the virtual address to another front. \
                  Sessions that are still open end then. The front still serves new connections."
)]
pub(crate) struct StateArgs {
    /// Name of the front
    front: String,
    #[command(flatten)]
    write: WriteFlags,
}

/// Flags of `front rotate-key`.
#[derive(Debug, Args)]
#[command(before_help = "Examples:
  posthousectl front rotate-key front-n1")]
#[command(after_help = "If a rotation fails half-way, repeat the command: it continues there.")]
pub(crate) struct RotateArgs {
    /// Name of the front
    front: String,
    /// Do not wait for nodes that do not answer, because the old key has leaked; they refuse this front until they have
    /// the new key
    #[arg(long)]
    skip_unreachable: bool,
    #[command(flatten)]
    write: WriteFlags,
}

/// Flags of `front add`.
#[derive(Debug, Args)]
#[command(before_help = "Examples:
  sudo posthousectl front add

To get a token, run on a member: posthousectl cluster join-token create --role front")]
pub(crate) struct AddArgs {
    /// Join token; sudo logs it, and other users see it [default: ask, or read standard input]
    #[arg(long, env = "POSTHOUSECTL_TOKEN", hide_env_values = true)]
    token: Option<String>,
}

/// Flags of `front remove`.
#[derive(Debug, Args)]
pub(crate) struct RemoveArgs {
    /// Name of the front
    front: String,
    #[command(flatten)]
    write: WriteFlags,
}

const FRONT: Noun = Noun { name: "front", missing: "PH-FRONT-001", list: "front list" };

pub(crate) async fn run(command: FrontCommand, console: &Console) -> Result<Exit, Failure> {
    match command {
        FrontCommand::List => list(console).await,
        FrontCommand::Show { front } => {
            let found = FRONT.find(fronts(&mut console.client().await?).await?.fronts, &front, |front| &front.name)?;
            show(console, &found)
        }
        FrontCommand::Add(args) => {
            let request = JoinClusterRequest { token: local::join_token(args.token)?, ..JoinClusterRequest::default() };
            let done = local::join(console, FRONT_SOCKET, "front-add", request).await?;
            if !console.out.format.is_json() {
                output::note(keepalived::ALL_FILES);
            }
            Ok(done)
        }
        FrontCommand::Allow(args) => allow_again::run(args, true, console).await,
        FrontCommand::Remove(args) => remove(args, console).await,
        FrontCommand::Backends(args) => backends(args, console).await,
        FrontCommand::Drain(args) => set_state(args, NodeState::Draining, console).await,
        FrontCommand::Resume(args) => set_state(args, NodeState::Active, console).await,
        FrontCommand::RotateKey(args) => rotate(args, console).await,
        FrontCommand::Render(command) => {
            let mut client = console.client().await?;
            let fronts = fronts(&mut client).await?.fronts;
            let text = match command {
                RenderCommand::Keepalived(args) => {
                    let settings = super::settings::settings(&mut client).await?;
                    let local = posthouse_runtime::interfaces::local_addresses().unwrap_or_default();
                    let args = args.completed(&fronts, &settings.settings, &local)?;
                    let text = keepalived::render(&args, &fronts)?;
                    if !args.is_unit() {
                        output::note(keepalived::ALL_FILES);
                    }
                    if let Some(note) = keepalived::unknown_addresses(&args, &settings.settings) {
                        output::note(&note);
                    }
                    text
                }
                RenderCommand::Haproxy(args) => {
                    let nodes: ListNodesReply = client.read(rpc::ListNodes, &ListRequest::default()).await?;
                    haproxy::render(&args, &nodes.nodes)?
                }
            };
            output::raw(&text)?;
            Ok(Exit::Done)
        }
    }
}

async fn fronts(client: &mut Client) -> Result<ListFrontsReply, Failure> {
    client.read(rpc::ListFronts, &ListRequest::default()).await
}

async fn list(console: &Console) -> Result<Exit, Failure> {
    let reply = fronts(&mut console.client().await?).await?;
    console.out.list("front-list", &reply, "fronts", "name", || table(&reply.fronts))?;
    if matches!(console.out.format, Format::Table | Format::Wide) {
        let mut page = console.out.page();
        for front in &reply.fronts {
            held_by(front).iter().for_each(|address| page.line(&format!("{address} is on {}", front.name)));
        }
        reply.fronts.iter().filter_map(front_trouble).for_each(|trouble| page.warning(&trouble));
        page.print()?;
    }
    Ok(Exit::Done)
}

fn held_by(front: &Front) -> &[String] {
    front.report.as_ref().map_or(&[], |report| &report.virtual_addresses)
}

/// Says so if the front on the machine of a drained node has a virtual IP. `posthouse setup` gives it this name.
pub(super) async fn note_held_addresses(client: &mut Client, node: &str) {
    let all = fronts(client).await.unwrap_or_default().fronts;
    if let Some(front) = all.iter().find(|front| front.name == format!("front-{node}") && !held_by(front).is_empty()) {
        let drain = posthouse_policy::advice::command!("posthousectl front drain", front.name);
        output::note(&format!("{} stays on this machine; to move it: {drain}", held_by(front).join(", ")));
    }
}

/// The table of fronts.
pub(super) fn table(fronts: &[Front]) -> Rows {
    let mut rows =
        Rows::new(&["FRONT", "STATE", ">SESSIONS", "VERSION", "+CONNECTS FROM", "+HTTP", "+KEY", "+>REVISION"]);
    for front in fronts {
        let report = front.report.as_ref();
        rows.push([
            front.name.as_str().into(),
            serving(front),
            report.map_or_else(|| "-".to_owned(), |report| grouped(report.sessions)).into(),
            or_dash(report.map_or("", |report| &report.version)).into(),
            or_dash(&front.source_addresses.join(", ")).into(),
            or_dash(&front.http_address).into(),
            or_dash(&front.key_id).into(),
            front.revision.to_string().into(),
        ]);
    }
    rows
}

fn show(console: &Console, front: &Front) -> Result<Exit, Failure> {
    if !matches!(console.out.format, Format::Table | Format::Wide) {
        console.out.show("front-show", front, "name")?;
        return Ok(Exit::Done);
    }
    let mut page = console.out.page();
    page.push(&format!("{}  ", front.name));
    page.cell(&serving(front));
    page.line("");
    let mut facts = Vec::new();
    if let Some(report) = &front.report {
        let listeners =
            report.listeners.iter().map(|listener| format!("{} at {}", listener.service_port, listener.address));
        facts.push(("sessions", grouped(report.sessions)));
        facts.push(("virtual addresses", or_dash(&report.virtual_addresses.join(", "))));
        facts.push(("listens for", or_dash(&listeners.collect::<Vec<_>>().join(", "))));
        facts.push(("version", or_dash(&report.version)));
    }
    facts.push(("connects from", or_dash(&front.source_addresses.join(", "))));
    facts.push(("HTTP", or_dash(&front.http_address)));
    facts.push(("signing key", or_dash(&front.key_id)));
    facts.push(("last report", ago(&front.reported_at)));
    page.facts(&facts);
    front_trouble(front).iter().for_each(|trouble| page.warning(trouble));
    page.print()?;
    Ok(Exit::Done)
}

fn serving(front: &Front) -> Cell {
    let (tone, word) = front_state(front);
    Cell::toned(tone, word)
}

async fn backends(args: BackendsArgs, console: &Console) -> Result<Exit, Failure> {
    let mut client = console.client().await?;
    let headers = console.out.headers;
    args.watch
        .run(console.out.format, async |format| {
            let mut reply = fronts(&mut client).await?;
            if let Some(name) = &args.front {
                reply.fronts = vec![FRONT.find(reply.fronts, name, |front| &front.name)?];
            }
            print_backends(Out { format, headers }, &reply.fronts)?;
            let all_well = reply.fronts.iter().all(|front| {
                front
                    .report
                    .as_ref()
                    .is_some_and(|report| report.backends.iter().all(|backend| backend.eligible && backend.up))
            });
            Ok(if all_well { Exit::Done } else { Exit::No })
        })
        .await
}

fn print_backends(out: Out, fronts: &[Front]) -> Result<(), Failure> {
    let rows = fronts.iter().flat_map(|front| {
        let backends = front.report.iter().flat_map(|report| report.backends.iter());
        backends.map(|backend| (front.name.clone(), backend))
    });
    let items: Vec<_> = rows
        .clone()
        .map(|(front, backend)| {
            let mut item = output::flattened(backend);
            item["front"] = front.into();
            item
        })
        .collect();
    let silent: Vec<_> = fronts.iter().filter(|front| front.report.is_none()).map(|front| front.name.clone()).collect();
    out.list("front-backends", &json!({ "backends": items, "silent_fronts": silent }), "backends", "node", || {
        let mut table = Rows::new(&[
            "FRONT",
            "NODE",
            "CHECK",
            "NEW CONNECTIONS",
            ">SESSIONS",
            "+>WEIGHT",
            "+STATE",
            "+NODE REPORTS",
            "+REASON",
            "+LAST FAILURE",
        ]);
        for (front, backend) in rows {
            let weight = match backend.effective_weight_percent {
                percent if percent < backend.weight.saturating_mul(100) && backend.eligible => {
                    format!("{} ({} %)", backend.weight, percent / backend.weight.max(1))
                }
                _ => backend.weight.to_string(),
            };
            let check = match backend.up {
                true => Cell::toned(Tone::Good, "up"),
                false => Cell::toned(Tone::Bad, format!("down ({} failures)", backend.failures)),
            };
            table.push([
                front.into(),
                backend.node.as_str().into(),
                check,
                rotation(backend).into(),
                grouped(backend.sessions).into(),
                weight.into(),
                backend.state.as_str().into(),
                backend.readiness.as_str().into(),
                or_dash(&backend.reason).into(),
                or_dash(&backend.last_failure).into(),
            ]);
        }
        table
    })?;
    if matches!(out.format, Format::Table | Format::Wide) {
        for front in silent {
            output::note(&format!("! {front} has not reported for some seconds"));
        }
    }
    Ok(())
}

/// Whether a backend gets new connections, and for which services if not for all of them.
fn rotation(backend: &FrontBackendStatus) -> String {
    let ports: Vec<_> = backend.services_in_rotation.iter().map(u32::to_string).collect();
    match (backend.eligible, backend.up || ports.is_empty()) {
        (false, _) => "no".to_owned(),
        (true, true) => "yes".to_owned(),
        (true, false) => format!("port {} only", ports.join(", ")),
    }
}

async fn set_state(args: StateArgs, state: NodeState, console: &Console) -> Result<Exit, Failure> {
    let StateArgs { front, write } = args;
    let mut client = console.client().await?;
    let request =
        SetFrontStateRequest { front: front.clone(), state: state.into(), options: Some(write.options(false)) };
    let (schema, done) =
        if state == NodeState::Active { ("front-resume", "resumed") } else { ("front-drain", "draining") };
    match client.write(rpc::SetFrontState, &request).await {
        Ok(reply) => finish(console, &mut client, &write, reply, Deed::new(schema, "front", &front, done)).await,
        Err(failure) => Err(missing(&mut client, failure, &front).await),
    }
}

/// The sum of the cluster's own deadlines for the steps of a rotation, and a margin.
const ROTATE_TIMEOUT: Duration = Duration::from_secs(45);

async fn rotate(args: RotateArgs, console: &Console) -> Result<Exit, Failure> {
    let RotateArgs { front, skip_unreachable, write } = args;
    let mut client = console.client().await?;
    // The answer comes when every node has the key and the front signs with it.
    client.set_timeout(ROTATE_TIMEOUT);
    let request = RotateFrontKeyRequest { name: front.clone(), options: Some(write.options(false)), skip_unreachable };
    match client.write(rpc::RotateFrontKey, &request).await {
        Ok(reply) if console.out.format.is_json() => {
            console.out.json("front-rotate-key", &reply)?;
            Ok(Exit::Done)
        }
        Ok(reply) if write.dry_run => {
            output::text(&format!("front \"{front}\" would get a new signing key instead of {}\n", reply.old_key_id))?;
            Ok(Exit::Done)
        }
        Ok(reply) => {
            let (old, new) = (&reply.old_key_id, &reply.new_key_id);
            output::text(&format!(
                "front \"{front}\" signs with key {new}; {old} is retired   revision {}\n",
                reply.revision
            ))?;
            for node in &reply.skipped {
                output::note(&format!(
                    "! {node} has not confirmed the new key: it refuses front \"{front}\" until it has caught up"
                ));
            }
            Ok(Exit::Done)
        }
        Err(failure) => Err(missing(&mut client, failure, &front).await),
    }
}

/// The failure, with the nearest name when there is no front of that name.
async fn missing(client: &mut Client, failure: Failure, front: &str) -> Failure {
    let names = async { Ok(fronts(client).await?.fronts.into_iter().map(|front| front.name).collect::<Vec<_>>()) };
    suggest(FRONT, failure, front, names).await
}

async fn remove(args: RemoveArgs, console: &Console) -> Result<Exit, Failure> {
    let RemoveArgs { front, write } = args;
    let mut client = console.client().await?;
    if !write.dry_run {
        console.confirm(
            &format!("removing front \"{front}\""),
            "nodes refuse its connections at once, so its clients cannot send",
        )?;
    }
    let request = NameRequest { name: front.clone(), options: Some(write.options(false)) };
    match client.write(rpc::RemoveFront, &request).await {
        Ok(reply) => {
            finish(console, &mut client, &write, reply, Deed::new("front-remove", "front", &front, "removed")).await
        }
        Err(failure) => {
            let names =
                async { Ok(fronts(&mut client).await?.fronts.into_iter().map(|front| front.name).collect::<Vec<_>>()) };
            Err(suggest(FRONT, failure, &front, names).await)
        }
    }
}
