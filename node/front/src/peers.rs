//! Passes the virtual IPs and the addresses of all fronts and nodes to the service `posthouse-peers`, and what keepalived
//! lists back to the cluster. Only nodes with a quorum count, so without a quorum the service keeps its last lists.
//! Also notices whether keepalived runs.

use std::collections::BTreeMap;
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use posthouse_proto::v1::{AddressQuestion, FrontView, MachineAddresses, PeersReply, PeersRequest};
use tokio::time::Instant;

/// Eight heartbeats of a node.
const VIEW_VALID: Duration = Duration::from_secs(2);
/// The service asks once a second.
const LISTED_VALID: Duration = Duration::from_secs(10);
/// keepalived asks `/livez` once a second. Monitoring does not ask twice within this time.
const ASKED_TWICE_WITHIN: Duration = Duration::from_secs(4);

#[derive(Default)]
pub(crate) struct Peers(Mutex<Inner>);

#[derive(Default)]
struct Inner {
    revision: u64,
    /// The lists of the newest view.
    lists: PeersReply,
    viewed_at: Option<Instant>,
    /// Whether a refusal came after that view.
    is_refused: bool,
    listed: Option<(Vec<String>, Instant)>,
    machine: Option<(MachineAddresses, Instant)>,
    /// The open questions of each node.
    questions: BTreeMap<String, (Vec<AddressQuestion>, Instant)>,
    /// Setup has given this machine no virtual IP, by the last word of the service.
    has_no_virtual_ip: bool,
    /// The last two requests for `/livez`, the older first.
    asked_at: [Option<Instant>; 2],
}

impl Peers {
    pub(crate) fn handle_view(&self, view: &FrontView) {
        let mut inner = self.inner();
        inner.questions.retain(|node, (_, at)| *node != view.node && at.elapsed() < VIEW_VALID);
        if !view.questions.is_empty() {
            inner.questions.insert(view.node.clone(), (view.questions.clone(), Instant::now()));
        }
        // A cluster that was recovered may go on from a lower revision, so an old view does not count against it.
        if view.front_addresses.is_empty() || view.revision < inner.revision && inner.is_fresh() {
            return;
        }
        inner.revision = view.revision;
        inner.viewed_at = Some(Instant::now());
        inner.is_refused = false;
        inner.lists.front_addresses.clone_from(&view.front_addresses);
        inner.lists.served.clone_from(&view.served);
        inner.lists.node_addresses = view.backends.iter().map(|node| node.rpc_address.clone()).collect();
    }

    /// A node with a quorum does not have this front. A node that is catching up says so too, while others send views.
    pub(crate) fn handle_refusal(&self) {
        self.inner().is_refused = true;
    }

    pub(crate) fn exchange(&self, request: PeersRequest) -> PeersReply {
        let mut inner = self.inner();
        inner.has_no_virtual_ip = request.has_no_virtual_ip;
        inner.listed = request.is_in_use.then(|| (request.listed, Instant::now()));
        inner.machine = request.machine.map(|machine| (machine, Instant::now()));
        if inner.is_fresh() {
            let questions = inner.questions.values().flat_map(|(questions, _)| questions).cloned().collect();
            PeersReply { questions, ..inner.lists.clone() }
        } else {
            PeersReply { is_removed: inner.is_refused, ..PeersReply::default() }
        }
    }

    /// The peers of keepalived; `None` if no service keeps them current.
    pub(crate) fn listed(&self) -> Option<Vec<String>> {
        let (listed, at) = self.inner().listed.clone()?;
        (at.elapsed() < LISTED_VALID).then_some(listed)
    }

    /// What the service has last said about the virtual IPs.
    pub(crate) fn machine(&self) -> Option<MachineAddresses> {
        let (machine, at) = self.inner().machine.clone()?;
        (at.elapsed() < LISTED_VALID).then_some(machine)
    }

    pub(crate) fn has_no_virtual_ip(&self) -> bool {
        self.inner().has_no_virtual_ip
    }

    pub(crate) fn handle_liveness_check(&self) {
        let mut inner = self.inner();
        inner.asked_at = [inner.asked_at[1], Some(Instant::now())];
    }

    pub(crate) fn has_keepalived(&self) -> bool {
        self.inner().asked_at[0].is_some_and(|at| at.elapsed() < ASKED_TWICE_WITHIN)
    }

    fn inner(&self) -> MutexGuard<'_, Inner> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Inner {
    fn is_fresh(&self) -> bool {
        self.viewed_at.is_some_and(|at| at.elapsed() < VIEW_VALID)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn view(revision: u64, has_quorum: bool, front: &str) -> FrontView {
        let front_addresses = if has_quorum { vec![front.to_owned()] } else { Vec::new() };
        FrontView { revision, has_leader: true, front_addresses, ..FrontView::default() }
    }

    #[tokio::test(start_paused = true)]
    async fn only_the_newest_view_with_a_quorum_counts() {
        let peers = Peers::default();
        let fronts = || peers.exchange(PeersRequest::default()).front_addresses;
        peers.handle_view(&view(5, true, "10.0.0.5"));
        peers.handle_view(&view(4, true, "10.0.0.4"));
        peers.handle_view(&view(6, false, "10.0.0.6"));
        assert_eq!(fronts(), ["10.0.0.5"]);

        tokio::time::advance(VIEW_VALID).await;
        assert_eq!(peers.exchange(PeersRequest::default()), PeersReply::default());
        peers.handle_view(&view(3, true, "10.0.0.3"));
        assert_eq!(fronts(), ["10.0.0.3"]);
    }

    #[tokio::test(start_paused = true)]
    async fn a_refusal_counts_when_no_view_follows() {
        let peers = Peers::default();
        let is_removed = || peers.exchange(PeersRequest::default()).is_removed;
        peers.handle_view(&view(5, true, "10.0.0.5"));
        peers.handle_refusal();
        assert!(!is_removed());

        tokio::time::advance(VIEW_VALID).await;
        peers.handle_view(&view(5, false, "10.0.0.5"));
        assert!(is_removed());
        peers.handle_view(&view(6, true, "10.0.0.5"));
        tokio::time::advance(VIEW_VALID).await;
        assert!(!is_removed());
    }
}
