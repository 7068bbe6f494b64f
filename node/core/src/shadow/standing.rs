//! What this node says about a message to the other members, and how it asks them. A receipt is made of such answers.

use std::collections::BTreeSet;
use std::time::Duration;

use futures_util::future::join_all;
use posthouse_policy::shadow::{Claim, Replacements, Standing, assignment_digest, deliverer_of};
use posthouse_policy::state::ClusterState;
use posthouse_proto::v1 as pb;
use posthouse_storage::spool::{Examined, FoundRecord, MessageFate, MessageId, RecordKey, SpoolError};

use super::peer::{Peer, within};
use super::{Shadows, Shared, wire};

/// Time for holders to tell a successor which messages have ended. Mostly the lost node does not answer, and mail waits.
const ENDS_WAIT: Duration = Duration::from_millis(300);

/// Messages in one question whether a member knows them, and the time for its answer.
const UNKNOWN_AT_ONCE: usize = 2_000;
const UNKNOWN_WAIT: Duration = Duration::from_secs(10);
/// The same for the question whether a member has them whole, for which it reads them. An administrator waits.
const WHOLE_AT_ONCE: usize = 20;
const WHOLE_WAIT: Duration = Duration::from_secs(2);

/// What this node has of one message.
pub(super) struct Own {
    pub(super) found: Examined,
    pub(super) standing: Standing,
    /// Its records that the state does not list.
    pub(super) leftovers: Vec<RecordKey>,
}

/// The answer of one member.
pub(super) struct Answer {
    /// In the order of the question.
    standings: Vec<Standing>,
    /// In the same order: the messages that have taken the place of a message that has ended.
    pub(super) replacements: Vec<Vec<u64>>,
    /// Whether it was given under the assignments of the question.
    pub(super) is_current: bool,
    pub(super) is_settled: bool,
    /// Below this id the member cannot know of an end.
    pub(super) tracked_from: MessageId,
}

impl Answer {
    /// What counts of the answer about one message. An end and whole content are true under any assignments, unlike a
    /// role. A node whose Raft log is on a failed disk never learns of new assignments, and may have the last content.
    pub(super) fn standing(&self, index: usize) -> Standing {
        let standing = self.standings[index];
        if self.is_current || standing.claim == Claim::Ended {
            return standing;
        }
        Standing { claim: Claim::Parked, ..standing }
    }

    /// Lets the ends of the messages `ids` count as far as their replacements do.
    pub(super) fn weigh_ends(&mut self, ids: &[MessageId], known: &Replacements) {
        for ((standing, next), id) in self.standings.iter_mut().zip(&self.replacements).zip(ids) {
            if !next.is_empty() {
                standing.claim = known.claim(id.0, next);
            }
        }
    }
}

impl Shadows {
    /// The messages of which no member has a record or an end. A message that moves meanwhile may be among them.
    ///
    /// # Errors
    /// The name of a member that does not answer.
    pub async fn unknown_to_all(&self, ids: &[MessageId]) -> Result<Vec<MessageId>, String> {
        let view = self.shared.deps.raft.current_view();
        let mut unknown = Vec::new();
        for page in ids.chunks(UNKNOWN_AT_ONCE) {
            let own = self.shared.examine(&view.state, page.to_vec(), false).await;
            let mut left: Vec<MessageId> =
                own.iter().filter(|one| one.standing.claim == Claim::Nothing).map(|one| one.found.id).collect();
            for peer in self.shared.other_members(&view.state) {
                if left.is_empty() {
                    break;
                }
                let name = peer.name.clone();
                let answer = ask(&view.state, &mut vec![peer], (&left, false), UNKNOWN_WAIT).await.pop().ok_or(name)?;
                let mut claims = answer.standings.iter().map(|standing| standing.claim);
                left.retain(|_| claims.next() == Some(Claim::Nothing));
            }
            unknown.extend(left);
        }
        Ok(unknown)
    }

    /// The messages of this node's quarantine that another member has whole, in its queue or as a copy that the state
    /// lists. A member that does not answer in time counts as having none.
    pub async fn queued_elsewhere(&self, ids: &[MessageId]) -> BTreeSet<MessageId> {
        let view = self.shared.deps.raft.current_view();
        let mut peers = self.shared.other_members(&view.state);
        let mut found = BTreeSet::new();
        for page in ids.chunks(WHOLE_AT_ONCE) {
            let all_own = self.shared.examine(&view.state, page.to_vec(), false).await;
            for answer in ask(&view.state, &mut peers, (page, true), WHOLE_WAIT).await {
                for (own, other) in all_own.iter().zip(&answer.standings) {
                    let is_listed = matches!(other.claim, Claim::Owns | Claim::Shadows(_) | Claim::Keeps(_));
                    // Another cluster may have used the id for another message.
                    if is_listed && other.is_whole && other.checksum == own.standing.checksum {
                        found.insert(own.found.id);
                    }
                }
            }
        }
        found
    }
}

impl Shared {
    /// Examines messages here, under the assignments of `state`.
    pub(super) async fn examine(&self, state: &ClusterState, ids: Vec<MessageId>, reads_back: bool) -> Vec<Own> {
        let copies = self.deps.spool.copies();
        copies.fence(assignment_digest(state)).await;
        let found = copies.examine(ids, reads_back).await;
        let has_reports = found.iter().any(|one| one.fate == MessageFate::Reported { is_queued: true });
        let are_reports_copied = has_reports && copies.await_sent().await && self.is_complete(state);
        found.into_iter().map(|found| self.own(state, found, are_reports_copied)).collect()
    }

    fn own(&self, state: &ClusterState, found: Examined, are_reports_copied: bool) -> Own {
        let claims: Vec<Claim> = found.records.iter().map(|record| self.claim(state, record)).collect();
        let is_left = |(_, claim): &(&FoundRecord, &Claim)| matches!(claim, Claim::Leftover | Claim::Parked);
        let leftovers = found.records.iter().zip(&claims).filter(is_left).map(|(record, _)| record.key);
        let leftovers = leftovers.filter(|key| *key != RecordKey::Queued).collect();
        let rank = |claim: &Claim| match claim {
            Claim::Owns => 0,
            Claim::Shadows(_) => 1,
            Claim::Keeps(_) => 2,
            Claim::Parked => 3,
            _ => 4,
        };
        let claim = match found.fate {
            MessageFate::Finished => Claim::Ended,
            MessageFate::Reported { is_queued: true } if are_reports_copied => Claim::Ended,
            MessageFate::Reported { .. } => Claim::Ending,
            // It was queued while its records were read.
            MessageFate::Here if found.records.iter().all(|one| matches!(one.key, RecordKey::Copy(_))) => {
                Claim::Keeps(self.node_id())
            }
            // Its records cannot be read.
            MessageFate::Damaged if found.records.is_empty() => Claim::Keeps(self.node_id()),
            _ => claims.iter().copied().min_by_key(rank).unwrap_or_default(),
        };
        let records = || found.records.iter().filter_map(|one| one.record.as_ref());
        let standing = Standing {
            node: self.node_id(),
            claim,
            is_whole: found.is_whole,
            checksum: records().next().map_or(0, |record| xxhash_rust::xxh3::xxh3_64(record.checksum.as_bytes())),
            events: records().map(|record| record.events.into()).max().unwrap_or(0),
            wants_copy: records().any(|record| record.wants_copy),
        };
        Own { found, standing, leftovers }
    }

    /// The role that the state gives one record.
    fn claim(&self, state: &ClusterState, found: &FoundRecord) -> Claim {
        let (id, is_failing) = (self.node_id(), self.deps.spool.is_failing());
        let unlisted = if is_failing { Claim::Parked } else { Claim::Leftover };
        let (primary, epoch) = match (found.key, &found.record) {
            (RecordKey::Copy(owner), _) => (owner.node_id, owner.epoch),
            (_, None) => return Claim::Parked,
            _ if found.is_parked => return Claim::Parked,
            (RecordKey::Quarantined, Some(record)) if record.owner != id => return unlisted,
            (_, Some(record)) => (id, record.epoch),
        };
        let is_present = epoch == state.epoch_of(primary);
        let is_shadow = is_present && state.shadow_assignment(primary).is_some_and(|found| found.shadow == Some(id));
        match (deliverer_of(state, id, primary, epoch), found.key) {
            (Some(deliverer), _) if is_failing => Claim::Keeps(deliverer),
            (Some(deliverer), RecordKey::Copy(_)) if is_shadow => Claim::Shadows(deliverer),
            (Some(_), RecordKey::Queued | RecordKey::Quarantined) if is_present => Claim::Owns,
            (Some(deliverer), RecordKey::Queued | RecordKey::Copy(_)) => Claim::Keeps(deliverer),
            // It is about to leave the queue.
            (None, RecordKey::Queued) if !is_failing => Claim::Keeps(id),
            _ => unlisted,
        }
    }

    /// Answers another member.
    pub(super) async fn answer(&self, request: pb::FindMessagesRequest) -> Result<pb::FindMessagesReply, SpoolError> {
        let state = &self.deps.raft.current_view().state;
        let own = self.examine(state, request.ids.into_iter().map(MessageId).collect(), request.reads_back).await;
        let assignments = assignment_digest(state);
        let tracked_from = self.deps.spool.copies().tracked_from().await?.0;
        Ok(pb::FindMessagesReply {
            assignments: Some(assignments),
            standings: own.iter().map(|one| wire::standing(&one.standing, &one.found.replacements)).collect(),
            is_settled: self.leftovers().settled_under == Some(assignments),
            tracked_from,
            has_room: request.room_for_bytes > 0 && self.deps.spool.copies().has_room_for(request.room_for_bytes),
            taken_alone: self.taken_alone.borrow().iter().map(|owner| (owner.node_id, owner.epoch)).collect(),
        })
    }
}

/// What the holders of a takeover know of a message.
pub(super) struct Told {
    /// [`Claim::Ended`] or [`Claim::Ending`], if a holder says so.
    pub(super) end: Option<Claim>,
    /// The most tracking events of a record that can be fetched.
    pub(super) events: u32,
}

/// For each message. A lost node may be back, and know of deliveries of which the copies have not learned.
pub(super) async fn ask_holders(state: &ClusterState, holders: &mut Vec<Peer>, ids: &[MessageId]) -> Vec<Told> {
    let answers = ask(state, holders, (ids, false), ENDS_WAIT).await;
    let told = |index: usize| {
        let standings = || answers.iter().map(|answer| &answer.standings[index]);
        let is_told = |claim: &Claim| standings().any(|one| one.claim == *claim);
        let can_be_fetched = |one: &&Standing| matches!(one.claim, Claim::Owns | Claim::Keeps(_) | Claim::Shadows(_));
        Told {
            end: [Claim::Ended, Claim::Ending].into_iter().find(is_told),
            events: standings().filter(can_be_fetched).map(|one| one.events).max().unwrap_or(0),
        }
    };
    (0..ids.len()).map(told).collect()
}

/// Asks members about messages. Those that do not answer in `time_max` are removed from `peers`.
pub(super) async fn ask(
    state: &ClusterState,
    peers: &mut Vec<Peer>,
    (ids, reads_back): (&[MessageId], bool),
    time_max: Duration,
) -> Vec<Answer> {
    let request = pb::FindMessagesRequest { ids: ids.iter().map(|id| id.0).collect(), reads_back, room_for_bytes: 0 };
    let ask_one = async |peer: &mut Peer| {
        let (node, reply) =
            (peer.id, within(time_max, peer.client.find_messages(request.clone())).await.ok()?.into_inner());
        let standings: Vec<Standing> = reply.standings.iter().map(|one| wire::read_standing(node, one)).collect();
        let named = |index: usize| reply.standings.get(index).map(|one| one.replacements.clone()).unwrap_or_default();
        (standings.len() == ids.len()).then(|| Answer {
            standings,
            replacements: (0..ids.len()).map(named).collect(),
            is_current: reply.assignments == Some(assignment_digest(state)),
            is_settled: reply.is_settled,
            tracked_from: MessageId(reply.tracked_from),
        })
    };
    let mut calls = Vec::new();
    for peer in peers.iter_mut() {
        calls.push(ask_one(peer));
    }
    let answers = join_all(calls).await;
    let mut has_answered = answers.iter().map(Option::is_some);
    peers.retain(|_| has_answered.next() == Some(true));
    answers.into_iter().flatten().collect()
}
