//! Prints the results of a test that every node has run.

use posthouse_proto::v1::TestReply;

use super::nodes::complete;
use crate::console::Console;
use crate::error::{Exit, Failure};
use crate::output::{self, Cell, Rows, Tone};

/// # Errors
/// When a node did not answer.
pub(crate) fn print(console: &Console, schema: &str, reply: &TestReply) -> Result<Exit, Failure> {
    console.out.list(schema, reply, "results", "node", || {
        let mut rows = Rows::new(&["NODE", "SERVER", "RESULT"]);
        for one in &reply.results {
            let result = if one.ok { Cell::toned(Tone::Good, "ok") } else { Cell::toned(Tone::Bad, "failed") };
            rows.push([one.node.as_str().into(), one.server.as_str().into(), result]);
        }
        rows
    })?;
    if !console.out.format.is_json() {
        // A table would cut the causes.
        let mut lines: Vec<String> =
            reply.results.iter().map(|one| format!("{}: {}", one.server, one.detail)).collect();
        lines.sort();
        lines.dedup();
        lines.iter().for_each(|line| output::note(line));
        reply.warnings.iter().for_each(|warning| output::note(&format!("warning  {warning}")));
    }
    let exit = complete(&reply.unreachable, "it was not tested there")?;
    Ok(if reply.results.iter().all(|one| one.ok) { exit } else { Exit::No })
}
