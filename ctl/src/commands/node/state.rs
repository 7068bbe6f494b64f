//! Reads the nodes of the cluster and sets the state of a node.

use posthouse_proto::rpc;
use posthouse_proto::v1::{ListNodesReply, ListRequest, SetNodeStateRequest, WriteReply};
use posthouse_proto::words::NodeState;

use crate::client::Client;
use crate::commands::shared::noun::{Noun, suggest};
use crate::console::Console;
use crate::error::{Exit, Failure};
use crate::mutation::{Deed, WriteFlags, finish};

pub(super) const NODE: Noun = Noun { name: "node", missing: "PH-NODE-001", list: "node list" };

pub(super) async fn nodes(client: &mut Client) -> Result<ListNodesReply, Failure> {
    client.read(rpc::ListNodes, &ListRequest::default()).await
}

/// The state that a node is to have.
#[derive(Clone, Copy, Debug)]
pub(super) enum Wanted {
    Active,
    Draining { force: bool, move_queue: bool },
}

pub(super) async fn set_state(
    console: &Console,
    client: &mut Client,
    node: &str,
    wanted: Wanted,
    write: &WriteFlags,
) -> Result<Exit, Failure> {
    let (schema, done) = match wanted {
        Wanted::Active => ("node-resume", "resumed"),
        Wanted::Draining { .. } => ("node-drain", "draining"),
    };
    let reply = ask_for_state(client, node, wanted, write).await?;
    finish(console, client, write, reply, Deed::new(schema, "node", node, done)).await
}

/// As [`set_state`], without output.
pub(super) async fn ask_for_state(
    client: &mut Client,
    node: &str,
    wanted: Wanted,
    write: &WriteFlags,
) -> Result<WriteReply, Failure> {
    let request = SetNodeStateRequest {
        node: node.to_owned(),
        state: if matches!(wanted, Wanted::Active) { NodeState::Active } else { NodeState::Draining }.into(),
        force: matches!(wanted, Wanted::Draining { force: true, .. }),
        options: Some(write.options(false)),
        move_queue: matches!(wanted, Wanted::Draining { move_queue: true, .. }),
    };
    match client.write(rpc::SetNodeState, &request).await {
        Ok(reply) => Ok(reply),
        Err(failure) => {
            let names =
                async { Ok(nodes(client).await?.nodes.into_iter().map(|member| member.name).collect::<Vec<_>>()) };
            Err(suggest(NODE, failure, node, names).await)
        }
    }
}
