//! The address ranges of connectors, read in pages and changed in batches.

use posthouse_policy::state::HISTORY_OBJECTS_PER_CHANGE_MAX;
use posthouse_proto::rpc;
use posthouse_proto::v1::{ListAllowlistEntriesReply, ListAllowlistEntriesRequest};

use crate::client::Client;
use crate::error::Failure;

/// All pages of an answer, with the revision of the last one. A node that does not answer about the use of ranges is
/// not asked again for the next page.
///
/// # Errors
/// The cluster's answer, or that no endpoint answered.
pub(crate) async fn pages(
    client: &mut Client,
    mut request: ListAllowlistEntriesRequest,
) -> Result<ListAllowlistEntriesReply, Failure> {
    let mut all = ListAllowlistEntriesReply::default();
    loop {
        let page = client.read(rpc::ListAllowlistEntries, &request).await?;
        all.revision = page.revision;
        all.usage = page.usage;
        all.entries.extend(page.entries);
        match all.entries.last() {
            Some(last) if page.more => {
                request.after_connector.clone_from(&last.connector);
                request.after_range.clone_from(&last.range);
            }
            _ => return Ok(all),
        }
    }
}

/// Ranges of one change: as many as the history can restore.
pub(crate) const BATCH: usize = HISTORY_OBJECTS_PER_CHANGE_MAX;
