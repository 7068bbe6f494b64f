//! Requests that go to every node: which nodes are meant, and which did not answer.

use std::collections::HashMap;

use posthouse_policy::advice::command;
use posthouse_policy::state::Feature;

use posthouse_client::messages::gaps_in_words;
use posthouse_proto::v1::{Connector, RecordGap};

use crate::console::Console;
use crate::error::{Exit, Failure, code};
use crate::output::{self, Format, short_time};

/// Refuses `--node` for a change of messages unless the messages of one node or single ones are selected
/// (`is_selected`). `--node` selects the node that answers, and the messages of all nodes would be changed.
///
/// # Errors
/// When the messages are not selected.
pub(crate) fn of_which_node(console: &Console, is_selected: bool) -> Result<(), Failure> {
    match &console.global.node {
        Some(node) if !is_selected => Err(Failure::usage(
            format!("--node {node} does not select messages"),
            "it selects the node that answers; the messages of every node would be changed",
            format!(
                "for the messages of this node: {}; for all nodes, leave out --node (POSTHOUSECTL_NODE)",
                command!("--on-node", node)
            ),
        )),
        _ => Ok(()),
    }
}

/// A consequence that is worded for one node, for all of `nodes`.
fn said_of(nodes: &[String], what: &str) -> String {
    let words = what.split(' ').map(|word| if word == "its" && nodes.len() > 1 { "their" } else { word });
    words.collect::<Vec<_>>().join(" ")
}

/// Reports the nodes that did not answer, after the answers of the others were printed. `what` is the consequence.
///
/// # Errors
/// When a node did not answer.
pub(crate) fn complete(unreachable: &[String], what: &str) -> Result<Exit, Failure> {
    if unreachable.is_empty() {
        return Ok(Exit::Done);
    }
    Err(Failure::new(
        Exit::Unreachable,
        code::PARTIAL,
        format!("{} did not answer: {}", unreachable.join(", "), said_of(unreachable, what)),
        "a node that does not answer may have messages and sessions that no other node knows",
        "posthousectl cluster status, then repeat the command",
    ))
}

/// Like [`complete`] after a change, with the `errors` that nodes answered.
///
/// # Errors
/// When a node did not confirm the change.
pub(crate) fn complete_change(
    unreachable: &[String],
    errors: &HashMap<String, String>,
    what: &str,
) -> Result<Exit, Failure> {
    if errors.is_empty() {
        return complete(unreachable, what);
    }
    let why = |node: &String| format!("{node}: {}", errors.get(node).map_or("no answer", String::as_str));
    Err(Failure::new(
        Exit::Unreachable,
        code::PARTIAL,
        format!("{} did not confirm the change: {}", unreachable.join(", "), said_of(unreachable, what)),
        unreachable.iter().map(why).collect::<Vec<_>>().join("\n"),
        "posthousectl cluster status, then repeat the command",
    ))
}

/// Refuses `what` before a node gets it that may not know it.
///
/// # Errors
/// When the upgrade is not finished, or no node answers.
pub(in crate::commands) async fn needs_new_nodes(
    console: &Console,
    feature: Feature,
    what: &str,
) -> Result<(), Failure> {
    let status = console.client().await?.cluster_status().await?;
    if feature.is_in(status.level) {
        return Ok(());
    }
    Err(Failure::new(
        Exit::No,
        "PH-RAFT-007",
        format!("{what} needs a finished upgrade"),
        "older nodes would ignore it",
        "when all nodes run this version: posthousectl cluster upgrade finish",
    ))
}

/// The same for a change of a connector.
///
/// # Errors
/// When older nodes would ignore one of its settings.
pub(crate) async fn check_nodes_know(console: &Console, connector: &Connector) -> Result<(), Failure> {
    let has_senders = connector.senders.as_ref().is_some_and(|senders| !senders.values.is_empty());
    if has_senders || connector.old_tls() {
        let what = if has_senders { "--sender of a connector" } else { "--old-tls" };
        needs_new_nodes(console, Feature::ConnectorExceptions, what).await?;
    }
    Ok(())
}

/// Names the times of which nodes lack their records.
pub(in crate::commands) fn note_gaps(gaps: &[RecordGap]) {
    gaps_in_words(gaps, short_time).iter().for_each(|gap| output::note(&format!("! {gap}")));
}

/// Ends an answer from the records with its gaps. Only `-o json` has them as a field.
///
/// # Errors
/// When a node did not answer, and may be accepting mail.
pub(in crate::commands) fn complete_records(
    console: &Console,
    gaps: &[RecordGap],
    unreachable: &[String],
) -> Result<Exit, Failure> {
    if console.out.format != Format::Json {
        note_gaps(gaps);
    }
    complete(unreachable, "its newest records may be missing")
}
