//! Tests that every node runs, and their results.

use std::time::Duration;

use posthouse_proto::rpc;
use posthouse_proto::v1::{TestChangeRequest, TestReply};

use super::nodes::complete;
use crate::client::Client;
use crate::console::Console;
use crate::error::{Exit, Failure};
use crate::output::{self, Cell, Rows, Tone};

/// More time for a test, in which nodes wait for servers that may be silent.
const TEST_TIME: Duration = Duration::from_secs(30);

/// `--test`: tries a change instead of saving it.
///
/// # Errors
/// When the change is not valid, or a node did not answer.
pub(crate) async fn unsaved(
    console: &Console,
    client: &mut Client,
    request: TestChangeRequest,
) -> Result<Exit, Failure> {
    client.set_timeout(console.global.timeout + TEST_TIME);
    let reply = client.write(rpc::TestChange, &request).await?;
    let exit = print(console, "change-test", &reply);
    output::note("nothing was saved; to save it, leave out --test");
    exit
}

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
