//! Answers the pulls of other members.

use std::sync::Arc;
use std::time::Duration;

use posthouse_proto::v1;
use posthouse_proto::v1::journals_server::{Journals, JournalsServer};
use posthouse_storage::journal::{Entry, JournalError, JournalId, JournalStore, Part};
use tokio::time::timeout;
use tonic::{Request, Response, Status};

use super::pull::LinkState;
use super::{HAND_OVER_MAX, Journal};
use crate::member_calls::{Admitting, calling_member};

/// After this time the reply is that the node cannot write.
const DISK_TIMEOUT: Duration = Duration::from_secs(4);

pub struct JournalService(Arc<Journal>);

impl JournalService {
    /// The gRPC service for the cluster port.
    #[must_use]
    pub fn server(journal: &Arc<Journal>) -> Admitting<JournalsServer<Self>> {
        journal.deps.calls.admitting(JournalsServer::new(Self(Arc::clone(journal))))
    }

    /// The name of the calling member. Other callers are refused.
    fn admit<T>(&self, request: &Request<T>) -> Result<String, Status> {
        Ok(calling_member(request, &self.0.view().state)?.name.clone())
    }
}

#[tonic::async_trait]
impl Journals for JournalService {
    async fn pull(&self, request: Request<v1::PullRequest>) -> Result<Response<v1::PullReply>, Status> {
        self.admit(&request)?;
        let request = request.into_inner();
        let unwritten =
            v1::PullReply { source: request.source, seen: request.seen, is_unwritten: true, ..Default::default() };
        // In the writer's turn, so that a pull never waits behind the questions of people.
        let answer = self.0.change(move |writer, journal| {
            let is_unwritten =
                match if request.write_first { writer.write(journal) } else { writer.write_if_stale(journal) } {
                    Err(JournalError::NoRoom) => true,
                    written => written.map(|()| false)?,
                };
            Ok(v1::PullReply { is_unwritten, ..reply(&writer.store, writer.head.id, &request)? })
        });
        Ok(Response::new(timeout(DISK_TIMEOUT, answer).await.ok().and_then(Result::ok).unwrap_or(unwritten)))
    }

    async fn pull_now(&self, request: Request<v1::PullNowRequest>) -> Result<Response<v1::PullNowReply>, Status> {
        let (name, question, mut links) = (self.admit(&request)?, self.0.ask_links(), self.0.links.subscribe());
        let pulled = links.wait_for(|links| {
            links
                .get(&name)
                .is_some_and(|link| link.answered >= question && matches!(link.state, LinkState::Current(_)))
        });
        match timeout(HAND_OVER_MAX, pulled).await {
            Ok(Ok(_)) => Ok(Response::new(v1::PullNowReply {})),
            Ok(Err(_)) | Err(_) => Err(Status::unavailable("the pull has not ended")),
        }
    }
}

fn reply(store: &JournalStore, source: JournalId, request: &v1::PullRequest) -> Result<v1::PullReply, JournalError> {
    // Otherwise the caller's places are those of another process.
    let (seen, wanted) = if request.source == source { (request.seen, &*request.wanted) } else { (0, &[][..]) };
    let (mut reply, mut room) = (v1::PullReply { source, seen, ..Default::default() }, JournalStore::PULL_BYTES);
    for replica in store.replicas().values().filter(|replica| replica.changed > seen) {
        reply.seen = reply.seen.max(replica.changed);
        reply.replicas.extend(serde_json::to_vec(replica));
    }
    for &v1::WantedJournal { id, after } in wanted {
        let mut part = v1::JournalPart { id, ..Default::default() };
        if let Some(Part { source, entries, next }) = store.part(id, after, &mut room)? {
            let entries = entries.into_iter().map(|(number, Entry { kind, key, at_ms, value })| v1::JournalEntry {
                number,
                kind: kind.0.into(),
                key,
                at_ms,
                value,
            });
            (part.replica, part.entries, part.next) =
                (serde_json::to_vec(&source).unwrap_or_default(), entries.collect(), next);
        }
        reply.parts.push(part);
        if room == 0 {
            break;
        }
    }
    Ok(reply)
}
