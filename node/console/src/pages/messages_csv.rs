//! All messages or refusals of a search as a file. Its parts are the pages that "Search further back" shows.

use posthouse_proto::v1::{Refusal, TracedMessage};

use super::exports::PART_ROWS;
use super::message_search::{Found, Search};
use super::messages::{USUAL_DAYS, find};
use crate::failure::Failure;
use crate::ui::csv::{CsvFile, Part, Row, Source};
use crate::ui::text::subject;
use crate::visit::{Answer, Visit};

const MESSAGE_HEADINGS: [&str; 11] = [
    "id",
    "received_at",
    "status",
    "sender",
    "recipients",
    "subject",
    "client_ip",
    "connector",
    "size",
    "device",
    "held_by",
];
const REFUSAL_HEADINGS: [&str; 9] =
    ["time", "client_ip", "device", "connector", "user", "sender", "recipient", "reply", "cause"];

pub(crate) async fn file(visit: &Visit) -> Result<Answer, Failure> {
    let mut search = Search::of(visit, visit.params.text("text"), USUAL_DAYS)?;
    if !search.address.is_empty() {
        // Only a search shows whether the page takes the address for a text.
        search = find(visit).await?.0;
    }
    let file = if search.is_for_refusals() {
        CsvFile::new(visit, "refusals.csv", &REFUSAL_HEADINGS)
    } else {
        CsvFile::new(visit, "messages.csv", &MESSAGE_HEADINGS)
    };
    file.of_source(search, Some).await
}

impl Source for Search {
    type Item = Row;

    async fn next_part(&mut self, visit: &Visit) -> Result<Part<Vec<Row>>, Failure> {
        let mut found = if self.is_for_refusals() {
            self.run(visit, PART_ROWS).await?
        } else {
            self.run_for_messages(visit, PART_ROWS).await?
        };
        let messages = std::mem::take(&mut found.messages).into_iter();
        let refusals = std::mem::take(&mut found.refusals).into_iter().map(refusal_row);
        let items = messages.map(|message| message_row(message, &found)).chain(refusals).collect();

        self.before = found.further.map(|(place, _)| place).unwrap_or_default();
        Ok(Part { items, gaps: found.gaps, unreachable: found.unreachable, is_last: self.before.is_empty() })
    }
}

fn message_row(message: TracedMessage, found: &Found) -> Row {
    let device = found.device(&message);
    let subject = subject(&message.subject);
    let TracedMessage { id, received_at, status, sender, recipients, client_ip, connector, size, held_by, .. } =
        message;
    vec![
        id,
        received_at,
        status,
        sender,
        recipients.join(", "),
        subject,
        client_ip,
        connector,
        size.to_string(),
        device,
        held_by,
    ]
}

fn refusal_row(refusal: Refusal) -> Row {
    let Refusal { time, client_ip, helo, connector, user, sender, recipient, reply, cause, .. } = refusal;
    vec![time, client_ip, helo, connector, user, sender, recipient, reply, cause]
}
