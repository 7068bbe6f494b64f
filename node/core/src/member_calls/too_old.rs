//! Keeps members apart whose versions cannot work together ([`posthouse_policy::release`]). A member that is too old sends
//! no header. Its calls are refused, and it gets neither the log nor copies until it answers with a header.

use std::collections::BTreeSet;
use std::sync::{Mutex, MutexGuard, PoisonError};

use posthouse_policy::release;
use posthouse_proto::v1::VoteRequest;
use posthouse_proto::v1::peer_client::PeerClient;
use tonic::transport::Channel;
use tonic::{Code, Status};

/// Metadata key with the version of a member, in its answers to calls without a header.
pub(super) const VERSION_KEY: &str = "posthouse-version";

/// The members whose last answer had no header.
#[derive(Debug, Default)]
pub(super) struct TooOld(Mutex<BTreeSet<u64>>);

impl TooOld {
    pub(super) fn contains(&self, id: u64) -> bool {
        self.ids().contains(&id)
    }

    pub(super) fn insert(&self, id: u64) {
        if self.ids().insert(id) {
            tracing::error!(node.id = id, reason = release::rule(), "a member is left out until it is upgraded");
        }
    }

    pub(super) fn remove(&self, id: u64) {
        self.ids().remove(&id);
    }

    fn ids(&self) -> MutexGuard<'_, BTreeSet<u64>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// Why a call from or to a member that is too old fails.
pub(super) fn refusal() -> Status {
    Status::unavailable(format!("{}: upgrade the older node", release::rule()))
}

/// What a member's answer shows of its version.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum MemberRelease {
    /// Older than the previous release.
    TooOld,
    /// Newer than the previous release.
    Upgraded,
    /// The previous release, or no answer.
    Other,
}

impl MemberRelease {
    /// Asks with a call that every member refuses, so the caller needs no certificate and nothing changes.
    pub async fn ask(channel: Channel) -> Self {
        let Err(refusal) = PeerClient::new(channel).pre_vote(VoteRequest::default()).await else { return Self::Other };
        match refusal.metadata().get(VERSION_KEY).and_then(|version| version.to_str().ok()) {
            Some(version) if release::is_too_old(version) => Self::TooOld,
            Some(version) if release::is_upgraded(version) => Self::Upgraded,
            // Version 0.5.0 does not name itself, and is the first that has this call.
            None if refusal.code() == Code::Unimplemented => Self::TooOld,
            Some(_) | None => Self::Other,
        }
    }
}
