//! Finds another process that runs as this member: a cloned machine, or a data directory that was started twice. The
//! two call each other, and one of them stands aside. A member that was moved finds nothing at its old address.
//!
//! A process that starts gives way to one that runs. Of two that run, the later one gives way.

use std::collections::BTreeSet;
use std::sync::{Mutex, OnceLock, PoisonError};
use std::time::Duration;

use futures_util::StreamExt;
use futures_util::future::join_all;
use futures_util::stream::FuturesUnordered;
use posthouse_proto::v1::peer_client::PeerClient;
use posthouse_proto::v1::{self as pb, NodeProcess};
use posthouse_runtime::clock::now_ms;
use posthouse_runtime::tick::tick;
use tokio::time::Instant;

use super::client::Dial;
use crate::raft::handle::RaftHandle;

/// Time for the other process to answer.
const PROBE_DEADLINE: Duration = Duration::from_secs(1);
/// Time for a member to tell where it calls this one: three round trips to a far site. Members that start together do
/// not answer each other yet.
const MEMBER_DEADLINE: Duration = Duration::from_millis(800);
const INTERVAL: Duration = Duration::from_secs(1);
/// Without a leader for this long, the leader may be calling another process.
const LEADER_PATIENCE: Duration = Duration::from_secs(2);
/// How often a member that was moved looks at its former address.
const FORMER_INTERVAL: Duration = Duration::from_secs(5);
/// How long another process is reported after its last call.
const SEEN_FOR: Duration = Duration::from_secs(5);

/// This process, and what it has seen of another one.
#[derive(Debug)]
pub(in crate::raft) struct Clones {
    pub(in crate::raft) own: NodeProcess,
    /// The address in the state at the start, if it was another one.
    former_address: Option<String>,
    seen: Mutex<Option<(Instant, String)>>,
    /// The address of a process that has called, and to which this one gives way.
    outranked_by: OnceLock<String>,
}

impl Clones {
    pub(in crate::raft) fn new(address: &str, recorded: Option<String>) -> Self {
        let own = NodeProcess {
            token: rand::random(),
            started_ms: now_ms(),
            address: address.to_owned(),
            stands_aside: false,
        };
        let former_address = recorded.filter(|recorded| recorded != address);
        Self { own, former_address, seen: Mutex::default(), outranked_by: OnceLock::new() }
    }

    /// A process with this member's id has called from the socket address `from`.
    pub(super) fn note_call(&self, caller: &NodeProcess, from: &str) {
        if caller.token == self.own.token {
            return;
        }
        let place = if caller.address == self.own.address {
            // That address leads here, so the caller cannot be reached.
            format!("another machine at {}", from.rsplit_once(':').map_or(from, |(host, _)| host))
        } else {
            if !caller.stands_aside && outranks(caller, &self.own) {
                let _ = self.outranked_by.set(caller.address.clone());
            }
            caller.address.clone()
        };
        *self.seen.lock().unwrap_or_else(PoisonError::into_inner) = Some((Instant::now(), place));
    }

    /// Where another process has just been; empty if there is none.
    pub(in crate::raft) fn seen(&self) -> String {
        let seen = self.seen.lock().unwrap_or_else(PoisonError::into_inner);
        seen.as_ref().filter(|(at, _)| at.elapsed() < SEEN_FOR).map(|(_, place)| place.clone()).unwrap_or_default()
    }

    /// Whether this process gives way to the one that has answered at `address`. An answer without its process
    /// outranks this process.
    fn gives_way(&self, address: &str, other: Option<&NodeProcess>) -> bool {
        other.is_none_or(|other| {
            other.token != self.own.token && (address == self.own.address || outranks(other, &self.own))
        })
    }
}

/// Both processes compare the same numbers, so they agree even if a clock is wrong.
fn outranks(one: &NodeProcess, other: &NodeProcess) -> bool {
    (one.started_ms, one.token) < (other.started_ms, other.token)
}

/// Calls processes that may run as one member.
#[derive(Clone, Copy)]
pub struct CloneProbe<'a> {
    pub dialer: &'a dyn Dial,
    pub node_id: u64,
    pub node_name: &'a str,
}

impl CloneProbe<'_> {
    /// Whether a process runs as this member at `address`.
    pub async fn runs_at(self, address: &str) -> bool {
        self.probe(address, None).await.is_some()
    }

    /// Tells the process at `address` that this one, at `own_address`, is there too, so that `status` names both. Never
    /// returns.
    pub async fn stand_aside(self, address: &str, own_address: &str) {
        let own = NodeProcess { stands_aside: true, ..Clones::new(own_address, None).own };
        loop {
            self.probe(address, Some(&own)).await;
            tokio::time::sleep(INTERVAL).await;
        }
    }

    async fn probe(self, address: &str, own: Option<&NodeProcess>) -> Option<pb::MemberStatusReply> {
        let reply = self.ask((address, self.node_name), own, PROBE_DEADLINE).await;
        reply.filter(|reply| reply.id == self.node_id)
    }

    /// The request has no address of the caller: members would send the log there.
    async fn ask(
        self,
        (address, name): (&str, &str),
        own: Option<&NodeProcess>,
        deadline: Duration,
    ) -> Option<pb::MemberStatusReply> {
        let request = pb::MemberStatusRequest { from: self.node_id, process: own.cloned(), ..Default::default() };
        let mut client = PeerClient::new(self.dialer.channel(address, name));
        Some(tokio::time::timeout(deadline, client.member_status(request)).await.ok()?.ok()?.into_inner())
    }
}

impl RaftHandle {
    /// The address at which another process runs as this member. Call it before [`RaftHandle::peer_server`]; this
    /// member's own address is left out, because it does not answer yet.
    pub async fn find_running_clone(&self) -> Option<String> {
        let mut addresses = self.known_addresses().await;
        addresses.remove(&self.inner.clones.own.address);
        let answers = join_all(addresses.iter().map(|address| self.clone_probe().runs_at(address))).await;
        addresses.into_iter().zip(answers).find(|(_, runs)| *runs).map(|(address, _)| address)
    }

    /// Waits until this process must give way to another one, and returns its address.
    pub async fn until_outranked(&self) -> String {
        let clones = &self.inner.clones;
        let mut former_at = Instant::now();
        loop {
            tick(INTERVAL).await;
            if let Some(address) = clones.outranked_by.get() {
                return address.clone();
            }
            let mut addresses = BTreeSet::new();
            let is_elsewhere = self.recorded_address().is_some_and(|recorded| recorded != clones.own.address);
            if is_elsewhere || !self.is_in_contact(LEADER_PATIENCE) {
                addresses = self.known_addresses().await;
                addresses.insert(clones.own.address.clone());
            }
            if Instant::now() >= former_at {
                addresses.extend(clones.former_address.clone());
                former_at = Instant::now() + FORMER_INTERVAL;
            }
            let probes = addresses.iter().map(|address| self.clone_probe().probe(address, Some(&clones.own)));
            let answers = join_all(probes).await;
            for (address, answer) in addresses.into_iter().zip(answers) {
                if answer.is_some_and(|answer| clones.gives_way(&address, answer.process.as_ref())) {
                    return address;
                }
            }
        }
    }

    /// Where this member is by the state here, and by the first other member that answers.
    async fn known_addresses(&self) -> BTreeSet<String> {
        let view = self.current_view();
        let others = view.state.members.values().map(|found| &found.value).filter(|one| one.id != self.inner.node_id);
        let mut calls = FuturesUnordered::new();
        for other in others {
            calls.push(self.clone_probe().ask((&other.rpc_address, &other.name), None, MEMBER_DEADLINE));
        }
        let mut addresses: BTreeSet<String> = self.recorded_address().into_iter().collect();
        while let Some(answer) = calls.next().await {
            if let Some(answer) = answer.filter(|answer| !answer.caller_address.is_empty()) {
                addresses.insert(answer.caller_address);
                break;
            }
        }
        addresses
    }

    fn recorded_address(&self) -> Option<String> {
        self.current_view().state.members.get(&self.inner.node_id).map(|found| found.value.rpc_address.clone())
    }

    fn clone_probe(&self) -> CloneProbe<'_> {
        CloneProbe { dialer: self.inner.peers.dialer(), node_id: self.inner.node_id, node_name: &self.inner.node_name }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn process(address: &str, started_ms: i64) -> Clones {
        let clones = Clones::new(address, None);
        Clones { own: NodeProcess { started_ms, ..clones.own.clone() }, ..clones }
    }

    #[test]
    fn the_later_process_gives_way_whichever_calls() {
        let (first, later) = (process("a:1", 1), process("b:1", 2));
        assert!(later.gives_way("a:1", Some(&first.own)) && !first.gives_way("b:1", Some(&later.own)));
        first.note_call(&later.own, "10.0.0.2:999");
        later.note_call(&first.own, "10.0.0.1:999");
        assert_eq!([first.outranked_by.get(), later.outranked_by.get()], [None, Some(&"a:1".to_owned())]);
        assert_eq!(first.seen(), "b:1");
    }

    #[test]
    fn a_process_that_cannot_be_reached_gives_way() {
        let (hidden, reached) = (process("a:1", 1), process("a:1", 2));
        assert!(hidden.gives_way("a:1", Some(&reached.own)));
        reached.note_call(&hidden.own, "10.0.0.9:999");
        assert_eq!((reached.outranked_by.get(), &*reached.seen()), (None, "another machine at 10.0.0.9"));
    }

    #[test]
    fn a_process_is_not_its_own_clone() {
        let only = process("a:1", 1);
        only.note_call(&only.own, "10.0.0.1:999");
        assert!(!only.gives_way("a:1", Some(&only.own)) && only.seen().is_empty());
    }
}
