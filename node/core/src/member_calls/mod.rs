//! Calls between members: Raft, copies, journals and counts. Each call and each answer has one header, which names the
//! cluster and both members. An address and a name outlive a member, so only its id says who is meant. The header also
//! carries the marks by which a member notices that its disk has gone back in time (`marks.rs`).
//!
//! A node needs no header to ask for the status or the data key, as it does before it runs a member. Any other call or
//! answer without a header comes from a member that is too old (`too_old.rs`).

mod marks;
mod too_old;
mod transport;

use std::sync::Arc;

use posthouse_policy::state::{ClusterState, Member, StateView};
use posthouse_proto::v1::CallHeader;
use tokio::sync::watch;
use tonic::metadata::MetadataValue;
use tonic::transport::Channel;
use tonic::{Request, Status};

pub use marks::{MarkKeeper, Marks};
pub use too_old::MemberRelease;
pub use transport::{Admitting, MemberChannel};

use crate::pki::{PeerIdentity, PeerInfo};

/// Metadata key of the refusal of a call from another lineage.
const OTHER_LINEAGE: &str = "posthouse-other-lineage";

/// Writes and checks the headers of one member. Clones share it.
#[derive(Clone, Debug)]
pub struct MemberCalls(Arc<Inner>);

#[derive(Debug)]
struct Inner {
    cluster_id: String,
    node_id: u64,
    views: watch::Receiver<Arc<StateView>>,
    marks: MarkKeeper,
    too_old: too_old::TooOld,
}

impl MemberCalls {
    pub(crate) fn new(
        cluster_id: String,
        node_id: u64,
        views: watch::Receiver<Arc<StateView>>,
        marks: MarkKeeper,
    ) -> Self {
        Self(Arc::new(Inner { cluster_id, node_id, views, marks, too_old: Default::default() }))
    }

    #[must_use]
    pub fn marks(&self) -> &MarkKeeper {
        &self.0.marks
    }

    /// A channel for calls to the member with this id, or to any member.
    #[must_use]
    pub fn channel(&self, channel: Channel, to: Option<u64>) -> MemberChannel {
        MemberChannel::new(channel, self.clone(), to)
    }

    /// Lets `service` get only the calls that are meant for this member.
    pub fn admitting<S>(&self, service: S) -> Admitting<S> {
        Admitting::new(service, self.clone())
    }

    pub(crate) fn node_id(&self) -> u64 {
        self.0.node_id
    }

    fn view(&self) -> Arc<StateView> {
        Arc::clone(&self.0.views.borrow())
    }

    fn header(&self, to: Option<u64>) -> CallHeader {
        let view = self.view();
        let facts = view.state.facts.as_deref();
        CallHeader {
            cluster_id: self.0.cluster_id.clone(),
            generation: facts.map(|facts| facts.generation),
            lineage: facts.map_or(0, |facts| facts.lineage),
            from: self.0.node_id,
            to,
            known: to.and_then(|to| self.marks().known(to)),
            own: None,
        }
    }

    /// The header of the answer to `call`.
    fn answer(&self, call: &CallHeader) -> CallHeader {
        // Without a receiver, the call could not carry what its sender knows of this member.
        let is_checked = call.to.is_some() && self.is_present(call) && !self.marks().has_gone_back();
        CallHeader { own: is_checked.then(|| self.marks().own()), ..self.header(Some(call.from)) }
    }

    /// Whether the sender is a member, or has joined after the state here. The marks of a former member do not count.
    fn is_present(&self, header: &CallHeader) -> bool {
        let view = self.view();
        let generation = view.state.facts.as_ref().map(|facts| facts.generation);
        !view.state.was_removed(header.from) && header.generation >= generation
    }

    /// Compares the stores with the marks in a header.
    fn compare_marks(&self, header: &CallHeader) -> Result<(), Status> {
        if header.to.is_some() && self.is_present(header) {
            self.marks().compare(header.from, header.known.unwrap_or_default());
        }
        self.check_stores()
    }

    /// Fails once a store has gone back.
    fn check_stores(&self) -> Result<(), Status> {
        match self.marks().has_gone_back() {
            true => Err(Status::unavailable("the data of this member have gone back in time")),
            false => Ok(()),
        }
    }

    /// Decides whether a call reaches its service. The caller counts a refusal as silence.
    fn admit(&self, call: &CallHeader) -> Result<(), Status> {
        if call.cluster_id != self.0.cluster_id {
            return Err(Status::permission_denied("this member belongs to another cluster"));
        }
        if is_other_lineage(&self.view().state, call) {
            let mut refusal = Status::permission_denied("this member belongs to another rebuild of the cluster");
            refusal.metadata_mut().insert(OTHER_LINEAGE, MetadataValue::from_static("1"));
            return Err(refusal);
        }
        if call.to.is_some_and(|to| to != self.0.node_id) {
            return Err(Status::unavailable("another member has this address"));
        }
        self.0.too_old.remove(call.from);
        self.compare_marks(call)
    }

    /// Decides whether the answer to a call counts.
    fn accept(&self, to: Option<u64>, answer: &CallHeader) -> Result<(), Status> {
        debug_assert!(to.is_none_or(|to| to == answer.from), "no answer comes from another id");
        self.0.too_old.remove(answer.from);
        self.compare_marks(answer)?;
        if let Some(own) = answer.own {
            self.marks().note(answer.from, own);
        }
        Ok(())
    }
}

/// Two rebuilds of one state are strangers: neither follows the other, and neither says that the other was removed.
fn is_other_lineage(state: &ClusterState, call: &CallHeader) -> bool {
    let facts = state.facts.as_ref();
    facts.is_some_and(|facts| call.generation == Some(facts.generation) && call.lineage != facts.lineage)
}

/// Whether a call was refused by a member of another rebuild of the same state.
#[must_use]
pub fn is_refused_by_other_lineage(refusal: &Status) -> bool {
    refusal.metadata().contains_key(OTHER_LINEAGE)
}

/// The member whose certificate has made a call.
///
/// # Errors
/// When the state lists no member with that name and key.
pub fn calling_member<'a, T>(request: &Request<T>, state: &'a ClusterState) -> Result<&'a Member, Status> {
    let member = match request.extensions().get::<PeerInfo>() {
        Some(PeerInfo { identity: PeerIdentity::Node { name }, key, .. }) => {
            state.member_named(name).filter(|member| member.has_key(key))
        }
        Some(_) | None => None,
    };
    member.ok_or_else(|| Status::permission_denied("only members may call this"))
}
