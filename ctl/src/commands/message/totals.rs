//! `message trace --by`: who sent most.

use std::collections::{BTreeMap, HashSet};

use clap::ValueEnum;
use jiff::Timestamp;
use posthouse_client::parse::{self, grouped};
use posthouse_proto::v1::{MessageTraceRequest, TracedMessage};
use serde::Serialize;
use serde_json::json;

use super::pages::Pages;
use crate::commands::shared::messages::sender;
use crate::commands::shared::nodes::{complete, note_gaps};
use crate::console::Console;
use crate::error::{Exit, Failure};
use crate::output::{self, Rows, or_dash, size};

/// What messages are counted by.
#[derive(Clone, Copy, Debug, ValueEnum)]
pub(super) enum By {
    Sender,
    #[value(alias = "client-ip")]
    Client,
    Connector,
    #[value(alias = "user")]
    Credential,
}

#[derive(Default, Serialize)]
struct Total {
    key: String,
    messages: u64,
    recipients: u64,
    bytes: u64,
}

impl By {
    fn heading(self) -> &'static str {
        match self {
            Self::Sender => "SENDER",
            Self::Client => "CLIENT",
            Self::Connector => "CONNECTOR",
            Self::Credential => "CREDENTIAL",
        }
    }

    fn key(self, message: &TracedMessage) -> String {
        match self {
            Self::Sender => sender(&message.sender).to_lowercase(),
            Self::Client => message.client_ip.clone(),
            Self::Connector => message.connector.clone(),
            Self::Credential => message.user.clone(),
        }
    }
}

/// Counts all messages of the period that match, and prints the `limit` largest totals.
pub(super) async fn run(
    by: By,
    filter: MessageTraceRequest,
    (since_secs, until): (u64, Option<Timestamp>),
    limit: usize,
    console: &Console,
) -> Result<Exit, Failure> {
    let mut client = console.client_in_zone().await?;
    let mut pages = Pages::new(filter, since_secs, until, u32::MAX);
    let (mut totals, mut counted) = (BTreeMap::<String, Total>::new(), HashSet::new());
    while let Some(page) = pages.next(&mut client, counted.len()).await? {
        // After a takeover two nodes know a message.
        for message in page.into_iter().filter(|message| counted.insert(message.id.clone())) {
            let total = totals.entry(by.key(&message)).or_default();
            total.messages += 1;
            total.recipients += message.recipients.len() as u64;
            total.bytes += message.size;
        }
    }
    let mut totals: Vec<Total> = totals.into_iter().map(|(key, total)| Total { key, ..total }).collect();
    totals.sort_by_key(|total| std::cmp::Reverse(total.messages));
    let all = totals.len();
    totals.truncate(limit);
    let reply = json!({"by": parse::word(&by), "totals": totals, "unreachable": pages.missing.unreachable, "gaps": pages.missing.gaps});
    console.out.list("message-totals", &reply, "totals", "key", || {
        let mut rows = Rows::new(&[by.heading(), ">MESSAGES", ">RECIPIENTS", ">SIZE"]);
        for Total { key, messages, recipients, bytes } in &totals {
            rows.push([or_dash(key), grouped(*messages), grouped(*recipients), size(*bytes)]);
        }
        rows
    })?;
    if all > limit {
        output::note(&format!("the {limit} largest of {} shown; --limit {all} shows all", grouped(all as u64)));
    }
    if !console.out.format.is_json() {
        note_gaps(&pages.missing.gaps);
    }
    complete(&pages.missing.unreachable, "its messages may be missing")
}
