//! Converts between openraft's types and our own encoding: the messages of `raft.proto`, on disk with a version byte in
//! front. openraft's own serialization is never stored, so a change in openraft needs no migration.

use std::collections::{BTreeMap, BTreeSet};

use openraft::{CommittedLeaderId, EntryPayload};
use posthouse_proto::v1::{self as pb, log_entry::Payload};
use prost::Message;

use super::types::{Entry, LogId, Membership, Proposal, RaftNode, StoredMembership, Vote};

/// First byte of every record on disk.
const RECORD_VERSION: u8 = 1;

/// Why a message or record cannot be decoded.
#[derive(Debug, thiserror::Error)]
pub enum CodecError {
    /// Written by a newer version.
    #[error("record version {0} is unknown: a newer version wrote it")]
    Version(u8),
    #[error("record is empty")]
    Empty,
    #[error("record cannot be decoded: {0}")]
    Broken(#[from] prost::DecodeError),
    /// A required part is missing.
    #[error("record has no {0}")]
    Missing(&'static str),
}

/// Progress of the state machine: the last applied entry, and the membership in force there.
#[derive(Clone, PartialEq, Message)]
pub(crate) struct AppliedRecord {
    #[prost(message, optional, tag = "1")]
    pub(crate) last_log: Option<pb::LogIdent>,
    #[prost(message, optional, tag = "2")]
    pub(crate) membership_log: Option<pb::LogIdent>,
    #[prost(message, optional, tag = "3")]
    pub(crate) membership: Option<pb::MembershipConfig>,
    /// Only in snapshots.
    #[prost(string, tag = "4")]
    pub(crate) snapshot_id: String,
}

/// The member that owns a data directory.
#[derive(Clone, PartialEq, Eq, Message)]
pub(crate) struct IdentityRecord {
    #[prost(string, tag = "1")]
    pub(crate) cluster_id: String,
    #[prost(uint64, tag = "2")]
    pub(crate) node_id: u64,
}

impl AppliedRecord {
    pub(crate) fn new(last_log: Option<LogId>, membership: &StoredMembership) -> Self {
        Self {
            last_log: last_log.as_ref().map(log_ident),
            membership_log: membership.log_id().as_ref().map(log_ident),
            membership: Some(membership_config(membership.membership())),
            snapshot_id: String::new(),
        }
    }

    pub(crate) fn last_log(&self) -> Option<LogId> {
        self.last_log.as_ref().map(log_id)
    }

    pub(crate) fn membership(&self) -> StoredMembership {
        stored_membership(self.membership_log.as_ref(), self.membership.as_ref())
    }
}

/// The stored form of a message: the version byte, then the message.
pub(crate) fn to_record(message: &impl Message) -> Vec<u8> {
    let mut bytes = Vec::with_capacity(message.encoded_len() + 1);
    bytes.push(RECORD_VERSION);
    bytes.extend(message.encode_to_vec());
    bytes
}

/// Reads a stored message.
pub(crate) fn from_record<M: Message + Default>(bytes: &[u8]) -> Result<M, CodecError> {
    match bytes.split_first() {
        None => Err(CodecError::Empty),
        Some((&RECORD_VERSION, rest)) => Ok(M::decode(rest)?),
        Some((&version, _)) => Err(CodecError::Version(version)),
    }
}

pub(crate) fn log_ident(id: &LogId) -> pb::LogIdent {
    pb::LogIdent { term: id.leader_id.term, leader: id.leader_id.node_id, index: id.index }
}

pub(crate) fn log_id(ident: &pb::LogIdent) -> LogId {
    LogId::new(CommittedLeaderId::new(ident.term, ident.leader), ident.index)
}

pub(crate) fn vote_ident(vote: &Vote) -> pb::VoteIdent {
    pb::VoteIdent { term: vote.leader_id.term, node: vote.leader_id.node_id, committed: vote.committed }
}

pub(crate) fn vote(ident: &pb::VoteIdent) -> Vote {
    if ident.committed { Vote::new_committed(ident.term, ident.node) } else { Vote::new(ident.term, ident.node) }
}

pub(crate) fn membership_config(membership: &Membership) -> pb::MembershipConfig {
    pb::MembershipConfig {
        configs: membership
            .get_joint_config()
            .iter()
            .map(|ids| pb::NodeSet { ids: ids.iter().copied().collect() })
            .collect(),
        nodes: membership
            .nodes()
            .map(|(&id, node)| pb::RaftNode { id, address: node.address.clone(), name: node.name.clone() })
            .collect(),
    }
}

pub(crate) fn membership(config: &pb::MembershipConfig) -> Membership {
    let configs: Vec<BTreeSet<u64>> = config.configs.iter().map(|set| set.ids.iter().copied().collect()).collect();
    let nodes: BTreeMap<u64, RaftNode> = config
        .nodes
        .iter()
        .map(|node| (node.id, RaftNode { address: node.address.clone(), name: node.name.clone() }))
        .collect();
    Membership::new(configs, nodes)
}

pub(crate) fn stored_membership(log: Option<&pb::LogIdent>, config: Option<&pb::MembershipConfig>) -> StoredMembership {
    StoredMembership::new(log.map(log_id), config.map(membership).unwrap_or_default())
}

pub(crate) fn log_entry(entry: &Entry) -> pb::LogEntry {
    let payload = match &entry.payload {
        EntryPayload::Blank => Payload::Blank(pb::Blank {}),
        EntryPayload::Normal(proposal) => Payload::Command(proposal.0.clone()),
        EntryPayload::Membership(membership) => Payload::Membership(membership_config(membership)),
    };
    pb::LogEntry { id: Some(log_ident(&entry.log_id)), payload: Some(payload) }
}

pub(crate) fn entry(message: pb::LogEntry) -> Result<Entry, CodecError> {
    let id = message.id.as_ref().ok_or(CodecError::Missing("log id"))?;
    let payload = match message.payload.ok_or(CodecError::Missing("payload"))? {
        Payload::Blank(_) => EntryPayload::Blank,
        Payload::Command(bytes) => EntryPayload::Normal(Proposal(bytes)),
        Payload::Membership(config) => EntryPayload::Membership(membership(&config)),
    };
    Ok(Entry { log_id: log_id(id), payload })
}

/// Whether `entries` can follow `prev` in the log of the leader with this `vote`.
///
/// In openraft 0.9 a deposed leader goes on sending while its log is purged or overwritten, and a follower that has not
/// seen the new leader would store a log with a gap, or with the entries of two branches.
pub(crate) fn is_sequence(vote: &Vote, mut prev: Option<LogId>, entries: &[Entry]) -> bool {
    entries.iter().all(|Entry { log_id, .. }| {
        let before = prev.replace(*log_id);
        before.map(|id| id.index) == log_id.index.checked_sub(1) && before < prev && log_id.leader_id <= vote.leader_id
    })
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;

    fn joint() -> Membership {
        let nodes = (1..=4)
            .map(|id| (id, RaftNode { address: format!("10.0.0.{id}:7000"), name: format!("n{id}") }))
            .collect::<BTreeMap<_, _>>();
        Membership::new(vec![BTreeSet::from([1, 2]), BTreeSet::from([1, 2, 3])], nodes)
    }

    #[test]
    fn every_kind_of_entry_is_restored() {
        let id = LogId::new(CommittedLeaderId::new(3, 2), 77);
        for payload in
            [EntryPayload::Blank, EntryPayload::Normal(Proposal(vec![1, 0, 255])), EntryPayload::Membership(joint())]
        {
            let before = Entry { log_id: id, payload };
            let bytes = to_record(&log_entry(&before));
            assert_eq!(entry(from_record(&bytes).unwrap()).unwrap(), before);
        }
    }

    #[test]
    fn entries_of_a_changed_log_are_no_sequence() {
        let id = |(term, index)| LogId::new(CommittedLeaderId::new(term, 2), index);
        for (prev, ids, expected) in [
            (None, vec![(0, 0), (1, 1)], true),
            (Some((4, 66)), vec![], true),
            (Some((4, 66)), vec![(4, 67), (5, 68)], true),
            (None, vec![(5, 70)], false),
            (Some((5, 66)), vec![(5, 70)], false),
            (Some((5, 66)), vec![(5, 67), (5, 69)], false),
            (Some((5, 66)), vec![(6, 67)], false),
            (Some((5, 66)), vec![(4, 67)], false),
        ] {
            let entries: Vec<_> =
                ids.iter().map(|one| Entry { log_id: id(*one), payload: EntryPayload::Blank }).collect();
            assert_eq!(is_sequence(&Vote::new_committed(5, 2), prev.map(id), &entries), expected, "{prev:?} {ids:?}");
        }
    }

    #[test]
    fn a_joint_membership_is_restored() {
        let stored = StoredMembership::new(Some(LogId::new(CommittedLeaderId::new(1, 1), 5)), joint());
        let record = AppliedRecord::new(None, &stored);
        let read: AppliedRecord = from_record(&to_record(&record)).unwrap();
        assert_eq!(read.membership(), stored);
        assert_eq!(read.last_log(), None);
    }

    #[test]
    fn a_committed_vote_stays_committed() {
        for before in [Vote::new(4, 2), Vote::new_committed(4, 2)] {
            assert_eq!(vote(&vote_ident(&before)), before);
        }
    }

    #[test]
    fn newer_and_damaged_records_are_refused() {
        let mut bytes = to_record(&vote_ident(&Vote::new(1, 1)));
        bytes[0] = 9;
        assert!(matches!(from_record::<pb::VoteIdent>(&bytes), Err(CodecError::Version(9))));
        assert!(matches!(from_record::<pb::VoteIdent>(&[]), Err(CodecError::Empty)));
        assert!(matches!(from_record::<pb::VoteIdent>(&[1, 0xff]), Err(CodecError::Broken(_))));
        assert!(matches!(entry(pb::LogEntry::default()), Err(CodecError::Missing("log id"))));
    }
}
