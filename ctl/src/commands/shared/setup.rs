//! The first day: `status --setup` and `message test`.

use posthouse_policy::advice::command;
use posthouse_proto::rpc;
use posthouse_proto::v1::{SendTestMessageRequest, SetupStatusRequest};
use posthouse_proto::words::StepState;

use super::nodes::complete;
use crate::client::Client;
use crate::console::Console;
use crate::error::{Exit, Failure};
use crate::output::{self, Cell, Format, Out, Rows, Tone, ago};

pub(crate) async fn status(out: Out, client: &mut Client) -> Result<Exit, Failure> {
    let reply = client.read(rpc::SetupStatus, &SetupStatusRequest {}).await?;
    out.list("status-setup", &reply, "steps", "name", || {
        let mut rows = Rows::new(&["STEP", "STATE", "EVIDENCE"]);
        for step in &reply.steps {
            let state = match step.state() {
                StepState::Done => Cell::toned(Tone::Good, "done"),
                StepState::Open => Cell::toned(Tone::Warning, "open"),
                _ => step.state.as_str().into(),
            };
            let time = if step.time.is_empty() { String::new() } else { format!(", {}", ago(&step.time)) };
            rows.push([step.name.as_str().into(), state, format!("{}{time}", step.evidence).into()]);
        }
        rows
    })?;
    let Some(next) = reply.steps.iter().find(|step| step.state() == StepState::Open) else { return Ok(Exit::Done) };
    output::note(&format!("next: {}", next.command));
    output::note("the setting setup_declined lists steps that you do not need");
    complete(&reply.unreachable, "its tests and backups may be missing").map(|_| Exit::No)
}

pub(crate) async fn send_test(console: &Console, recipient: String) -> Result<Exit, Failure> {
    let (mut client, request) = (console.client().await?, SendTestMessageRequest { recipient });
    let reply = client.write(rpc::SendTestMessage, &request).await?;
    if !matches!(console.out.format, Format::Table | Format::Wide) {
        console.out.show("message-test", &reply, "id")?;
        return Ok(Exit::Done);
    }
    let mut page = console.out.page();
    page.line(&format!("test message from {} queued for route \"{}\"", reply.sender, reply.route));
    page.line(&format!("see its way: {}", command!("posthousectl message show", reply.id)));
    page.print()?;
    Ok(Exit::Done)
}
