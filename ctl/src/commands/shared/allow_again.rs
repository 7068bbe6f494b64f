//! `node allow` and `front allow`: let a machine that was removed join by the secret again.

use clap::Args;
use posthouse_proto::problem::Exit;
use posthouse_proto::rpc;
use posthouse_proto::v1::AllowAgainRequest;

use crate::console::Console;
use crate::error::Failure;
use crate::mutation::{Deed, WriteFlags, finish};

/// Flags of `node allow` and `front allow`.
#[derive(Debug, Args)]
#[command(before_help = "Examples:
  posthousectl node allow n4
  posthousectl front allow front4

A machine with your own secret in [join] then joins by itself; a front needs an empty data directory for that. A name that was
not removed needs no permission, and nothing changes.")]
pub(crate) struct AllowArgs {
    /// Name that was removed
    name: String,
    #[command(flatten)]
    write: WriteFlags,
}

pub(in crate::commands) async fn run(args: AllowArgs, is_front: bool, console: &Console) -> Result<Exit, Failure> {
    let AllowArgs { name, write } = args;
    let (schema, noun) = if is_front { ("front-allow", "front") } else { ("node-allow", "node") };
    let mut client = console.client().await?;
    let request = AllowAgainRequest { name: name.clone(), is_front, options: Some(write.options(false)) };
    let reply = client.write(rpc::AllowAgain, &request).await?;
    let more = if reply.changed { String::new() } else { format!("no {noun} of this name is kept out\n") };
    finish(
        console,
        &mut client,
        &write,
        reply,
        Deed { more, ..Deed::new(schema, noun, &name, "allowed to join again") },
    )
    .await
}
