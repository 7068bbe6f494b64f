//! The CSV files of the lists whose pages read only a part at a time. Each request is the source of its list: it moves
//! on behind the part that it has read.

use posthouse_client::devices::{refusal_in_words, state as device_state};
use posthouse_proto::rpc;
use posthouse_proto::v1;

use super::queue::Selection;
use super::receiving::connectors::ranges_request;
use crate::failure::Failure;
use crate::ui::csv::{CsvFile, Part, Source};
use crate::visit::{Answer, Visit};

/// Rows of a part. For each part the service reads all devices, or the use of all ranges.
const LARGE_PART_ROWS: u32 = 10_000;
/// Rows of a part of other lists.
pub(super) const PART_ROWS: u32 = 1000;

pub(crate) async fn devices(visit: &Visit) -> Result<Answer, Failure> {
    let state = visit.params.text("state").trim_start_matches("all").to_owned();
    let request = v1::ListDevicesRequest { state, text: visit.params.owned("find"), ..Default::default() };
    let row = |device: v1::Device| {
        let state = device_state(&device).1.to_owned();
        let refusal = device.last_refusal.as_ref().map(refusal_in_words).unwrap_or_default();
        let v1::Device { address, helo, note, connector, user, sender, last_sent, .. } = device;
        Some(vec![address, helo, note, state, connector, user, sender, last_sent, refusal])
    };
    let headings = ["Address", "Name", "Note", "State", "Connector", "Login", "Sender", "Last message", "Last refusal"];
    CsvFile::new(visit, "devices.csv", &headings).of_source(request, row).await
}

pub(crate) async fn ranges(visit: &Visit) -> Result<Answer, Failure> {
    let row = |entry: v1::AllowlistEntry| {
        let ends = entry.expires_at().to_owned();
        let v1::AllowlistEntry { range, note, owner, ticket, created_at, created_by, last_seen, .. } = entry;
        Some(vec![range, note, owner, ticket, created_at, created_by, last_seen, ends])
    };
    let headings = ["Range", "Note", "Owner", "Ticket", "Added", "Added by", "Last used", "Ends"];
    CsvFile::new(visit, "ranges.csv", &headings).of_source(ranges_request(visit)?, row).await
}

pub(crate) async fn queue(visit: &Visit) -> Result<Answer, Failure> {
    let row = |message: v1::QueuedMessage| {
        let v1::QueuedMessage { id, received_at, sender, recipients, state, last_error, .. } = message;
        Some(vec![id, received_at, sender, recipients.join(", "), state, last_error])
    };
    let headings = ["Id", "Received", "From", "To", "State", "Last error"];
    CsvFile::new(visit, "queue.csv", &headings).of_source(Selection::of(visit).request, row).await
}

impl Source for v1::ListDevicesRequest {
    type Item = v1::Device;

    /// By address, because the usual order changes while devices send.
    async fn next_part(&mut self, visit: &Visit) -> Result<Part<Vec<v1::Device>>, Failure> {
        self.limit = LARGE_PART_ROWS;
        self.after_address.get_or_insert_default();
        let reply = visit.scan(visit.ask(rpc::ListDevices, self)).await?;
        self.after_address = reply.devices.last().map(|last| last.address.clone());
        Ok(Part { items: reply.devices, gaps: reply.gaps, unreachable: reply.unreachable, is_last: !reply.is_cut })
    }
}

impl Source for v1::ListAllowlistEntriesRequest {
    type Item = v1::AllowlistEntry;

    async fn next_part(&mut self, visit: &Visit) -> Result<Part<Vec<v1::AllowlistEntry>>, Failure> {
        self.limit = LARGE_PART_ROWS;
        let reply = visit.scan(visit.ask(rpc::ListAllowlistEntries, self)).await?;
        if let Some(last) = reply.entries.last() {
            self.after_connector.clone_from(&last.connector);
            self.after_range.clone_from(&last.range);
        }
        let usage = reply.usage.unwrap_or_default();
        Ok(Part { items: reply.entries, gaps: usage.gaps, unreachable: usage.unreachable, is_last: !reply.more })
    }
}

impl Source for v1::QueueRequest {
    type Item = v1::QueuedMessage;

    async fn next_part(&mut self, visit: &Visit) -> Result<Part<Vec<v1::QueuedMessage>>, Failure> {
        self.limit = PART_ROWS;
        self.in_pages = true;
        let reply = visit.scan(visit.ask(rpc::QueueList, self)).await?;
        self.after = reply.more;
        let unreachable = [reply.unreachable, reply.arriving].concat();
        Ok(Part { items: reply.messages, gaps: Vec::new(), unreachable, is_last: self.after.is_empty() })
    }
}

impl Source for v1::ListAuditRequest {
    type Item = v1::AuditRecord;

    async fn next_part(&mut self, visit: &Visit) -> Result<Part<Vec<v1::AuditRecord>>, Failure> {
        self.limit = PART_ROWS;
        let reply = visit.ask(rpc::ListAudit, self).await?;
        self.before = reply.records.last().map_or(0, |last| last.revision);
        Ok(Part { items: reply.records, gaps: Vec::new(), unreachable: Vec::new(), is_last: !reply.is_cut })
    }
}

impl Source for v1::ListActionsRequest {
    type Item = v1::Action;

    async fn next_part(&mut self, visit: &Visit) -> Result<Part<Vec<v1::Action>>, Failure> {
        self.limit = PART_ROWS;
        let reply = visit.scan(visit.ask(rpc::ListActions, self)).await?;
        self.after = reply.next;
        Ok(Part { items: reply.actions, gaps: reply.gaps, unreachable: reply.unreachable, is_last: !reply.is_cut })
    }
}

/// A report has one part. The service adds up at most 100,000 names.
impl Source for v1::ReportRequest {
    type Item = v1::ReportRow;

    async fn next_part(&mut self, visit: &Visit) -> Result<Part<Vec<v1::ReportRow>>, Failure> {
        self.limit = u32::MAX;
        let reply = visit.scan(visit.ask(rpc::Report, self)).await?;
        Ok(Part { items: reply.rows, gaps: reply.gaps, unreachable: reply.unreachable, is_last: true })
    }
}
