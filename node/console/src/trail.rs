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
const ARRANGING: [&str; 6] = ["skip", "sort", "list", "csv", "before", "kind"];
/// Begins the fields that have the place of a further page.
const AFTER: &str = "after";

/// Records a page before it is sent. `search` is its name in the trail, if it searches.
pub(crate) async fn record_page(
    visit: &Visit,
    search: Option<&str>,
    answer: &Result<Answer, Failure>,
) -> Result<(), Failure> {
    let (status, page, error) = match answer {
        Ok(Answer::Page(page)) => (page.status, Some(page), String::new()),
        Ok(_) => return Ok(()),
        Err(failure) => (failure.status, None, failure.problem.code.clone()),
    };
    let request = if status == StatusCode::FORBIDDEN && !visit.may(Task::Administer) {
        // A form may have a secret, so its fields are left out.
        let fields = [("page".to_owned(), visit.path.clone())].into();
        RecordRequest { kind: Kind::Refusal.into(), fields, ..Default::default() }
    } else if let Some(search) = search {
        // A page that refreshes itself is recorded with that address, so that its refreshes are repeats.
        let refreshed = page.and_then(|page| page.source.as_deref()?.split_once('?'));
        let refreshed = refreshed.map(|(_, query)| Params::parse(query.as_bytes()));
        let count = page.map_or(0, |page| page.found as u64);
        RecordRequest { search: search.to_owned(), count, error, ..asked(refreshed.as_ref().unwrap_or(&visit.params)) }
    } else {
        return Ok(());
    };
    VisitorsClient::new(visit.console.transport.clone()).record(visit.request(request)).await?;
    Ok(())
}

/// The fields of an address that select something.
fn asked(params: &Params) -> RecordRequest {
    let names =
        params.iter().map(|(name, _)| name).filter(|name| !ARRANGING.contains(name) && !name.starts_with(AFTER));
    let fields = names.map(|name| (format!("{name:.40}"), params.owned(name))).collect();
    let [since_ms, until_ms] = ["since", "until"].map(|name| params.past_ms(name).ok().flatten());
    RecordRequest { fields, since_ms, until_ms, ..Default::default() }
}
