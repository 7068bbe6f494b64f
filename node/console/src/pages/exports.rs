//! The CSV files of the lists whose pages read only a part at a time.

use posthouse_client::devices::{refusal_in_words, state as device_state};
use posthouse_proto::rpc;
use posthouse_proto::v1;

use super::queue::Selection;
use super::receiving::connectors::ranges_request;
use crate::failure::Failure;
use crate::ui::csv::{csv_file, lacking};
use crate::visit::{Answer, Visit};

/// The most that the service lists.
const ROWS_MAX: u32 = 10_000;

fn file<const N: usize>(
    name: &'static str,
    headings: [&str; N],
    rows: impl Iterator<Item = [String; N]>,
    last: Vec<Vec<String>>,
) -> Result<Answer, Failure> {
    let rows = [headings.map(str::to_owned)].into_iter().chain(rows).map(Vec::from);
    csv_file(name, &rows.chain(last).collect::<Vec<_>>())
}

pub(crate) async fn devices(visit: &Visit) -> Result<Answer, Failure> {
    let state = visit.params.text("state").trim_start_matches("all").to_owned();
    let request =
        v1::ListDevicesRequest { state, text: visit.params.owned("find"), limit: ROWS_MAX, ..Default::default() };
    let reply = visit.scan(visit.ask(rpc::ListDevices, &request)).await?;
    let last = lacking(reply.matched > reply.devices.len() as u64, &reply.gaps, &reply.unreachable);
    let row = |device: v1::Device| {
        let (state, refusal) = (device_state(&device).1.to_owned(), device.last_refusal.as_ref().map(refusal_in_words));
        [
            device.address,
            device.helo,
            device.note,
            state,
            device.connector,
            device.user,
            device.sender,
            device.last_sent,
            refusal.unwrap_or_default(),
        ]
    };
    let headings = ["Address", "Name", "Note", "State", "Connector", "Login", "Sender", "Last message", "Last refusal"];
    file("devices.csv", headings, reply.devices.into_iter().map(row), last)
}

pub(crate) async fn ranges(visit: &Visit) -> Result<Answer, Failure> {
    let request = v1::ListAllowlistEntriesRequest { limit: ROWS_MAX, ..ranges_request(visit)? };
    let reply = visit.scan(visit.ask(rpc::ListAllowlistEntries, &request)).await?;
    let usage = reply.usage.unwrap_or_default();
    let row = |entry: v1::AllowlistEntry| {
        let ends = entry.expires_at().to_owned();
        [entry.range, entry.note, entry.owner, entry.ticket, entry.created_at, entry.created_by, entry.last_seen, ends]
    };
    let headings = ["Range", "Note", "Owner", "Ticket", "Added", "Added by", "Last used", "Ends"];
    file(
        "ranges.csv",
        headings,
        reply.entries.into_iter().map(row),
        lacking(reply.more, &usage.gaps, &usage.unreachable),
    )
}

pub(crate) async fn queue(visit: &Visit) -> Result<Answer, Failure> {
    let request = v1::QueueRequest { limit: ROWS_MAX, in_pages: true, ..Selection::of(visit).request };
    let reply = visit.scan(visit.ask(rpc::QueueList, &request)).await?;
    let row = |message: v1::QueuedMessage| {
        [
            message.id,
            message.received_at,
            message.sender,
            message.recipients.join(", "),
            message.state,
            message.last_error,
        ]
    };
    let last = lacking(!reply.more.is_empty(), &[], &[reply.unreachable, reply.arriving].concat());
    file(
        "queue.csv",
        ["Id", "Received", "From", "To", "State", "Last error"],
        reply.messages.into_iter().map(row),
        last,
    )
}
