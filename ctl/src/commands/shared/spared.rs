//! A change that cannot be taken back spares the recipients that an alias has made of `--recipient`, and names them.

use std::io;

use clap::Args;
use posthouse_client::parse::grouped;
use posthouse_policy::advice::command;
use posthouse_proto::v1::QueueChangeReply;
use serde_json::{Value, json};

use crate::output;

#[derive(Clone, Copy, Debug, Args)]
pub(in crate::commands) struct AliasFlag {
    /// Also the recipients that aliases have made of --recipient
    #[arg(long)]
    pub(in crate::commands) with_aliases: bool,
}

/// Adds the spared recipients to a command's JSON.
pub(in crate::commands) fn add_fields(object: &mut Value, reply: &QueueChangeReply) {
    object["spared"] = json!(reply.spared);
    object["spared_addresses"] = json!(reply.spared_addresses);
}

/// Names the spared recipients, with the command that includes them.
pub(in crate::commands) fn print(reply: &QueueChangeReply) -> io::Result<()> {
    let recipients = match reply.spared {
        0 => return Ok(()),
        1 => "1 recipient".to_owned(),
        count => format!("{} recipients", grouped(count)),
    };
    let before_list = if reply.spared > reply.spared_addresses.len() as u64 { ", such as" } else { ":" };
    let addresses = reply.spared_addresses.join(", ");
    let typed = std::env::args_os().skip(1).map(|word| word.to_string_lossy().into_owned());
    let command = command!("posthousectl").typed(typed).words("--with-aliases");
    output::text(&format!("{recipients} from aliases left alone{before_list} {addresses}\n"))?;
    output::text(&format!("to include them: {command}\n"))
}
