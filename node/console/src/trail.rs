//! Tells the node's audit trail what a person did: one entry for a page that searches, for a download, and for a page
//! that their role does not include. The node itself records changes, tests and sign-ins.

use http::StatusCode;
use posthouse_policy::state::Task;
use posthouse_proto::v1::RecordRequest;
use posthouse_proto::v1::record_request::Kind;
use posthouse_proto::v1::visitors_client::VisitorsClient;

use crate::failure::Failure;
use crate::params::Params;
use crate::visit::{Answer, Visit};

/// Fields that only arrange what was found. A further page of a list is the same search.
const ARRANGING: [&str; 5] = ["skip", "sort", "list", "csv", "before"];
/// Begins the fields that have the place of a further page.
const AFTER: &str = "after";

/// The entry for an answer, if it gets one. `search` is the page's name in the trail, if it searches.
pub(crate) fn entry(visit: &Visit, search: Option<&str>, answer: &Result<Answer, Failure>) -> Option<RecordRequest> {
    let (status, page, error) = match answer {
        Ok(Answer::Page(page) | Answer::PageWithCookie(page, _)) => (page.status, Some(page), String::new()),
        Ok(Answer::Csv { name, .. }) => return Some(download(visit, Kind::Download, name, 0)),
        // The node has recorded the backup.
        Ok(Answer::File { .. } | Answer::Redirect(..)) => return None,
        Err(failure) => (failure.status, None, failure.problem.code.clone()),
    };
    if status == StatusCode::FORBIDDEN && !visit.may(Task::Administer) {
        // A form may have a secret, so its fields are left out.
        let fields = [("page".to_owned(), visit.path.clone())].into();
        return Some(RecordRequest { kind: Kind::Refusal.into(), fields, ..Default::default() });
    }

    // A page that refreshes itself is recorded with that address, so that its refreshes are repeats.
    let refreshed = page.and_then(|page| page.source.as_deref()?.split_once('?'));
    let refreshed = refreshed.map(|(_, query)| Params::parse(query.as_bytes()));
    let count = page.map_or(0, |page| page.found as u64);
    Some(RecordRequest {
        search: search?.to_owned(),
        count,
        error,
        ..asked(refreshed.as_ref().unwrap_or(&visit.params))
    })
}

/// Adds rows to the entry of a download, before they are sent.
pub(crate) async fn record_rows(visit: &Visit, file: &str, rows: u64) -> Result<(), Failure> {
    record(visit, download(visit, Kind::MoreRows, file, rows)).await
}

pub(crate) async fn record(visit: &Visit, entry: RecordRequest) -> Result<(), Failure> {
    VisitorsClient::new(visit.console.transport.clone()).record(visit.request(entry)).await?;
    Ok(())
}

fn download(visit: &Visit, kind: Kind, file: &str, count: u64) -> RecordRequest {
    let mut entry = RecordRequest { kind: kind.into(), count, ..asked(&visit.params) };
    entry.fields.insert("file".to_owned(), file.to_owned());
    entry
}

/// The fields of an address that select something.
fn asked(params: &Params) -> RecordRequest {
    let names =
        params.iter().map(|(name, _)| name).filter(|name| !ARRANGING.contains(name) && !name.starts_with(AFTER));
    let fields = names.map(|name| (format!("{name:.40}"), params.owned(name))).collect();
    let [since_ms, until_ms] = ["since", "until"].map(|name| params.past_ms(name).ok().flatten());
    RecordRequest { fields, since_ms, until_ms, ..Default::default() }
}
