//! Pulls journals from the other members: a running journal from its writer, and any other journal from a member that
//! has more of it. One task and one connection for each member.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use posthouse_proto::v1::{self, journals_client::JournalsClient};
use posthouse_runtime::clock::now_ms;
use posthouse_runtime::shutdown::Scope;
use posthouse_runtime::tick::tick_or_change;
use posthouse_storage::journal::{
    Deleted, Entry, GapCause, HOUR_MS, Head, JournalError, JournalId, JournalStore, Kind, Replica,
};
use tokio::time::{Instant, timeout};
use tonic::Status;

use super::{INTERVAL, Journal};
use crate::member_calls::MemberChannel;
use crate::tls::was_refused;

const PULL_TIMEOUT: Duration = Duration::from_secs(10);
const REPLY_BYTES_MAX: usize = 256 << 20;
/// Journals in one request.
const WANTED_MAX: usize = 64;

/// What is known of another member.
pub(super) struct Link {
    client: JournalsClient<MemberChannel>,
    pub(super) state: LinkState,
    /// The last question after which it was asked.
    pub(super) answered: u64,
    /// The longest time that a question has waited for it in vain. Zero when it has caught up.
    pub(super) overdue: Duration,
    /// Its journals, as it has last told.
    pub(super) offers: BTreeMap<JournalId, Replica>,
    /// The journals of which it is sending more.
    pub(super) fetching: BTreeSet<JournalId>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum LinkState {
    /// It writes this journal, and has sent all of it.
    Current(JournalId),
    /// It answers, and this node lacks its newest records.
    Behind(GapCause),
    /// Its machine answers that the process does not run.
    Refused,
    Silent,
}

impl Link {
    fn is_slow(&self) -> bool {
        !self.overdue.is_zero()
    }

    /// Whether the member answers, and has all entries of a journal up to a number.
    fn can_send(&self, id: JournalId, number: u64) -> bool {
        matches!(self.state, LinkState::Current(_) | LinkState::Behind(GapCause::Fetching))
            && self.offers.get(&id).is_some_and(|offer| offer.head.position >= number)
    }

    /// Returns when the member has pulled from this node.
    pub(super) fn ask_to_pull(&self) -> impl Future<Output = Result<(), Status>> + use<> {
        let (mut client, is_slow) = (self.client.clone(), self.is_slow());
        async move {
            if is_slow {
                Err(Status::unavailable("it is slow"))
            } else {
                client.pull_now(v1::PullNowRequest {}).await.map(drop)
            }
        }
    }
}

/// Keeps a task for each other member.
pub(super) async fn follow_members(journal: Arc<Journal>, scope: Scope) {
    let (mut views, mut tasks) = (journal.deps.views.clone(), BTreeMap::<(String, String, u64), Scope>::new());
    loop {
        let view = Arc::clone(&views.borrow_and_update());
        let others =
            view.state.members.values().map(|found| &found.value).filter(|one| one.name != journal.deps.node_name);
        let others: BTreeSet<_> = others.map(|one| (one.name.clone(), one.rpc_address.clone(), one.id)).collect();
        drop(view);
        for ((name, ..), task) in tasks.extract_if(.., |member, _| !others.contains(member)) {
            task.end();
            journal.links.send_modify(|links| drop(links.remove(&name)));
        }
        for member in others {
            tasks
                .entry(member)
                .or_insert_with_key(|(name, address, id)| Puller::start(&journal, *id, name, address, &scope));
        }
        if views.changed().await.is_err() {
            return;
        }
    }
}

struct Puller {
    journal: Arc<Journal>,
    name: String,
    client: JournalsClient<MemberChannel>,
    /// The running journals of both nodes. With another, the database may be another, too.
    source: JournalId,
    own: JournalId,
    /// The last change of the member's replicas that it has told.
    seen: u64,
    pulls: BTreeMap<JournalId, Pull>,
    /// The highest number that the member offered when the last pull of each journal began.
    requested: BTreeMap<JournalId, u64>,
}

/// The pull of one journal, which may take many replies. Replaced entries leave holes in the numbers, so half a pull
/// proves nothing: the position moves only at the end, and only to the position of the first reply.
#[derive(Clone)]
struct Pull {
    after: u64,
    next: u64,
    before: Arc<Replica>,
    target: Option<Head>,
}

impl Puller {
    fn start(journal: &Arc<Journal>, id: u64, name: &str, address: &str, scope: &Scope) -> Scope {
        let channel = journal.deps.calls.channel(journal.deps.dialer.own_channel(address, name), Some(id));
        let client = JournalsClient::new(channel).max_decoding_message_size(REPLY_BYTES_MAX);
        let (offers, fetching, pulls, requested) = Default::default();
        let link = Link {
            client: client.clone(),
            state: LinkState::Silent,
            answered: 0,
            overdue: Duration::ZERO,
            offers,
            fetching,
        };
        journal.links.send_modify(|links| drop(links.insert(name.to_owned(), link)));
        let (journal, name) = (Arc::clone(journal), name.to_owned());
        let puller = Self { journal, name, client, source: 0, own: 0, seen: 0, pulls, requested };
        let task = scope.child();
        let ended = task.clone();
        scope.spawn(async move {
            tokio::select! {
                () = puller.run() => {}
                () = ended.ended() => {}
            }
        });
        task
    }

    async fn run(mut self) {
        let (mut questions, mut answered, mut before) = (self.journal.questions.subscribe(), 0, LinkState::Silent);
        loop {
            let (question, began) = (*questions.borrow_and_update(), Instant::now());
            let state = self.round(question > answered).await;
            // A connection that has broken does not tell whether the process runs.
            if std::mem::replace(&mut before, state) != state
                && state == LinkState::Silent
                && began.elapsed() < INTERVAL
            {
                continue;
            }
            let has_more = state == LinkState::Behind(GapCause::Fetching)
                || matches!(state, LinkState::Current(_)) && !self.pulls.is_empty();
            let has_more = has_more && self.journal.opened().is_ok() && self.journal.check_room().is_ok();
            answered = if has_more { answered } else { question };
            self.change_link(|link| {
                (link.state, link.answered) = (state, question);
                link.fetching = self.pulls.keys().copied().filter(|_| has_more).collect();
                if !has_more && began.elapsed() < INTERVAL / 2 {
                    link.overdue = Duration::ZERO;
                }
            });
            if has_more {
                // A node that fetches everything leaves half of the time to mail.
                tokio::time::sleep(began.elapsed().clamp(Duration::from_millis(5), INTERVAL)).await;
            } else {
                tick_or_change(INTERVAL, &mut questions).await;
            }
        }
    }

    /// One request. Afterwards `pulls` has what the next request should get.
    async fn round(&mut self, write_first: bool) -> LinkState {
        let own = self.journal.opened().map_or(0, |(_, id)| id);
        if std::mem::replace(&mut self.own, own) != own {
            self.pulls.clear();
            self.requested.clear();
        }
        self.plan(true);
        let mut wanted: Vec<_> =
            self.pulls.iter().map(|(id, pull)| v1::WantedJournal { id: *id, after: pull.next }).collect();
        wanted.sort_by_key(|wanted| wanted.id != self.source);
        wanted.retain(|_| self.journal.check_room().is_ok());
        let request = v1::PullRequest { source: self.source, seen: self.seen, wanted, write_first };
        let reply = match timeout(PULL_TIMEOUT, self.client.pull(request)).await {
            Ok(Ok(reply)) => reply.into_inner(),
            Ok(Err(status)) if was_refused(&status) => return LinkState::Refused,
            Ok(Err(_)) | Err(_) => return LinkState::Silent,
        };
        let is_new = std::mem::replace(&mut self.source, reply.source) != reply.source;
        self.pulls.retain(|_, _| !is_new);
        self.requested.retain(|_, _| !is_new);
        self.seen = reply.seen;
        let offers: Vec<Replica> = reply.replicas.iter().filter_map(|json| serde_json::from_slice(json).ok()).collect();
        self.change_link(|link| {
            link.offers.retain(|_, _| !is_new);
            link.offers.extend(offers.into_iter().map(|offer| (offer.head.id, offer)));
        });
        let is_current = reply.parts.iter().any(|part| part.id == self.source && part.next.is_none())
            && self.pulls.get(&self.source).is_some_and(|pull| pull.target.is_none());
        let stored = self.store(reply.parts).await;
        self.plan(!is_current);
        match stored {
            _ if reply.is_unwritten => LinkState::Behind(GapCause::Unwritten),
            Ok(()) if is_current => LinkState::Current(self.source),
            Ok(()) => LinkState::Behind(GapCause::Fetching),
            Err(_) => {
                tokio::time::sleep(INTERVAL / 10).await;
                LinkState::Behind(GapCause::Fetching)
            }
        }
    }

    async fn store(&mut self, parts: Vec<v1::JournalPart>) -> Result<(), JournalError> {
        if parts.is_empty() {
            return Ok(());
        }
        let (mut pulls, own) = (self.pulls.clone(), self.own);
        let mut gone = Vec::new();
        let unknown = self.unknown_offers();
        let store = self.journal.change(move |writer, _| {
            writer.store.note_journals(&unknown)?;
            for part in parts.into_iter().filter(|_| writer.head.id == own) {
                let (Some(mut pull), Ok(source)) =
                    (pulls.remove(&part.id), serde_json::from_slice::<Replica>(&part.replica))
                else {
                    gone.push(part.id);
                    continue;
                };
                let entries =
                    part.entries.into_iter().filter_map(|v1::JournalEntry { number, kind, key, at_ms, value }| {
                        Some((number, Entry { kind: Kind(kind.try_into().ok()?), key, at_ms, value }))
                    });
                let target = pull.target.get_or_insert_with(|| source.head.clone()).clone();
                writer.store.store(&target, &entries.collect::<Vec<_>>(), |replica| {
                    if part.next.is_none() {
                        replica.complete(Replica { head: target.clone(), ..source }, pull.after, &pull.before);
                    }
                })?;
                pulls.extend(part.next.map(|next| (part.id, Pull { next, ..pull })));
            }
            Ok((pulls, gone))
        });
        let (pulls, gone) = store.await?;
        self.pulls = pulls;
        if !gone.is_empty() {
            self.change_link(|link| link.offers.retain(|id, _| !gone.contains(id)));
        }
        Ok(())
    }

    /// The heads of the member's journals with entries of which this disk has no trace.
    fn unknown_offers(&self) -> Vec<Head> {
        let Ok((store, _)) = self.journal.opened() else { return Vec::new() };
        let links = self.journal.links.borrow();
        let offers = links.get(&self.name).into_iter().flat_map(|link| link.offers.values());
        let unknown = offers.filter(|offer| store.replica(offer.head.id).is_none());
        let with_entries = unknown.filter(|offer| offer.shows_entries() && !offer.is_spent(now_ms()));
        with_entries.map(|offer| offer.head.clone()).collect()
    }

    /// Begins the pulls of the journals of which the member has more, and that no other link brings.
    fn plan(&mut self, with_running: bool) {
        let Ok((store, _)) = self.journal.opened() else { return };
        let (links, now_ms) = (self.journal.links.borrow(), now_ms());
        let others = || links.iter().filter(|(name, _)| **name != self.name).map(|(_, link)| link);
        for (id, offer) in links.get(&self.name).into_iter().flat_map(|link| &link.offers) {
            let before = store.replica(*id).unwrap_or_default();
            let refetches = before
                .deleted
                .iter()
                .any(|(kind, deleted)| before.can_refetch(*kind, offer) && self.would_keep(&store, *kind, deleted));
            let is_wanted = if *id == self.source {
                with_running
            } else {
                let is_running = others().any(|link| link.state == LinkState::Current(*id) && !link.is_slow());
                // What is left of half a pull moves no position. It is fetched once, unless a member has all of it.
                let has_remnant = offer.highest > before.head.position
                    && self.requested.get(id) < Some(&offer.highest)
                    && !others().any(|link| link.can_send(*id, offer.highest));
                let has_more = offer.head.revision > before.head.revision || has_remnant;
                (refetches || has_more && !is_running && !offer.is_spent(now_ms))
                    && self.pulls.len() < WANTED_MAX
                    && !others().any(|link| link.fetching.contains(id))
            };
            if is_wanted && !self.pulls.contains_key(id) {
                let after = if refetches { 0 } else { before.head.position };
                self.pulls.insert(*id, Pull { after, next: after, before, target: None });
                self.requested.insert(*id, offer.highest);
            }
        }
    }

    /// Whether the reason for a deletion has passed: the disk has room again, or the clock or a limit was wrong.
    fn would_keep(&self, store: &JournalStore, kind: Kind, deleted: &Deleted) -> bool {
        let retention = self.journal.retention();
        deleted.before_ms > now_ms().saturating_sub(retention.age_ms(kind)) + HOUR_MS
            && self.journal.shortage(2 * self.journal.shed_bytes.load(Ordering::Relaxed)) == 0
            && (deleted.cause != GapCause::SizeLimit || store.size(kind).1 < retention.bytes(kind) / 2)
    }

    fn change_link(&self, change: impl FnOnce(&mut Link)) {
        self.journal.links.send_modify(|links| {
            if let Some(link) = links.get_mut(&self.name) {
                change(link)
            }
        });
    }
}
