//! `tls ca rotate`: replaces the cluster's CA in steps, and waits until every node and front has followed.

use std::time::Duration;

use clap::{Args, Subcommand};
use posthouse_client::parse;
use posthouse_proto::rpc;
use posthouse_proto::v1::{RotateAuthorityReply, RotateAuthorityRequest};
use serde_json::json;
use tokio::time::Instant;

use crate::client::Client;
use crate::console::Console;
use crate::error::{Exit, Failure, code};
use crate::mutation::{Deed, WriteFlags, finish};
use crate::output;

/// `tls ca …`.
#[derive(Debug, Subcommand)]
pub(crate) enum CaCommand {
    /// Replace the CA that signs the certificates of nodes, fronts and administrators
    Rotate(RotateArgs),
}

/// Options of `tls ca rotate`.
#[derive(Debug, Args)]
#[command(before_help = "Examples:
  posthousectl tls ca rotate
  posthousectl tls ca rotate --finish

The first command creates a new CA that signs; the old one is still trusted. Then let every administrator run posthousectl
status once with each context. The second command drops the old CA and seals all secrets with a new key, so that a removed
machine can no longer open them. Devices that trust the old CA need not be changed.")]
pub(crate) struct RotateArgs {
    /// Drop the old CA
    #[arg(long)]
    finish: bool,
    /// How long to wait for nodes and fronts
    #[arg(long, value_name = "TIME", default_value = "2m", value_parser = parse::duration)]
    patience: Duration,
    #[command(flatten)]
    write: WriteFlags,
}

/// Time between two attempts.
const INTERVAL: Duration = Duration::from_secs(2);

pub(in crate::commands) async fn run(args: RotateArgs, console: &Console) -> Result<Exit, Failure> {
    let RotateArgs { finish: is_last, patience, write } = args;
    if is_last && !write.dry_run {
        let consequence = "contexts and machines that were not in use since the rotation began lose their access";
        console.confirm("drop the old CA", consequence)?;
    }
    let mut client = console.client().await?;
    let wanted = if is_last { "finished" } else { "signing" };
    let deadline = Instant::now() + patience;
    let mut said = String::new();
    loop {
        // Takes over a new CA before nodes present certificates of it.
        client.cluster_status().await?;
        let reply = step(&mut client, is_last, &write).await?;
        let RotateAuthorityReply { step, waiting, written } = reply;
        if waiting.is_empty() && (step == wanted || write.dry_run) {
            client.cluster_status().await?;
            let mut deed =
                Deed::new("tls-ca-rotate", "CA of the cluster", &step, if is_last { "replaced" } else { "added" });
            deed.object = "new CA".to_owned();
            deed.extra.insert("step".to_owned(), json!(step));
            return finish(console, &mut client, &write, written.unwrap_or_default(), deed).await;
        }
        let line = match waiting.as_slice() {
            [] => format!("step done: {step}"),
            names => format!("waiting for {}", names.join(", ")),
        };
        if line != said {
            output::note(&line);
            said = line;
        }
        if Instant::now() >= deadline {
            return Err(Failure::new(
                Exit::TimedOut,
                code::NO_ANSWER,
                format!("{} did not follow within {}", waiting.join(", "), humantime::format_duration(patience)),
                "each node and front must trust the new CA before the next step",
                "start or remove them, then repeat the command: it goes on where it stopped",
            ));
        }
        tokio::time::sleep(INTERVAL).await;
    }
}

async fn step(client: &mut Client, finish: bool, write: &WriteFlags) -> Result<RotateAuthorityReply, Failure> {
    let request = RotateAuthorityRequest { finish, options: Some(write.options(false)) };
    client.write(rpc::RotateAuthority, &request).await
}
