//! `node deliver-alone --with-copies`: shows what the node on this machine has of the silent nodes, asks, and frees it.

use posthouse_client::parse::grouped;
use posthouse_proto::v1::{DeliverCopiesReply, DeliverCopiesRequest};

use crate::console::{Console, NODE_SOCKET};
use crate::error::{Exit, Failure};
use crate::output;

pub(super) async fn deliver(console: &Console) -> Result<Exit, Failure> {
    let mut process = console.local_client(NODE_SOCKET)?.local().await?;
    let mut call = async |dry_run| match process.deliver_copies(DeliverCopiesRequest { dry_run }).await {
        Ok(reply) => Ok(reply.into_inner()),
        Err(status) => Err(Failure::from_status(&status)),
    };

    let found = call(true).await?;
    risks(&found).iter().for_each(|line| output::note(line));
    console.confirm(
        &format!("deliver the messages and copies on {} without a quorum", found.name),
        "another node that runs may deliver them too",
    )?;

    let taken = call(false).await?;
    if console.out.format.is_json() {
        console.out.json("node-deliver-alone", &taken)?;
    } else {
        let copies = messages(taken.copies.iter().map(|copies| copies.messages).sum());
        output::text(&format!(
            "{} delivers its messages, and {copies} of other nodes, until it is restarted or has a quorum again\n",
            taken.name
        ))?;
    }
    Ok(Exit::Done)
}

fn risks(DeliverCopiesReply { name, copies, elsewhere }: &DeliverCopiesReply) -> Vec<String> {
    let mut lines: Vec<String> = copies
        .iter()
        .map(|one| format!("{name} has the copies of {} of {}", messages(one.messages), one.node))
        .collect();
    if copies.is_empty() {
        lines.push(format!("{name} has no copies of a node that does not answer"));
    } else {
        lines.push(
            "! they arrive twice if their node still runs behind a cut link, or has delivered them since".to_owned(),
        );
        lines.push(format!("! they also arrive twice if their node returns and does not reach {name}"));
    }
    lines.extend(elsewhere.iter().map(|node| format!("! the messages of {node} wait: their copies are not on {name}")));
    lines.push("! messages with one copy wait for their own node".to_owned());
    lines
}

fn messages(number: u64) -> String {
    format!("{} message{}", grouped(number), if number == 1 { "" } else { "s" })
}
