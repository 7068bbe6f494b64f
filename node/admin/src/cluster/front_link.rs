//! The FrontLink service sends fronts the list of backends and this node's readiness: at once when either changes, and
//! as a heartbeat otherwise, so that silence means failure.

use std::net::IpAddr;
use std::pin::Pin;
use std::sync::Arc;
use std::time::Duration;

use posthouse_core::pki::{DataKey, IdentityRole, PeerIdentity, sha256_hex};
use posthouse_core::rpc::{host_of, peer};
use posthouse_policy::state::{
    Change, ClusterState, Command, Feature, FrontMember, KeyHolder, MemberState, Outcome, Refusal, SecretName,
    StateView,
};
use posthouse_proto::FRONT_IS_REMOVED;
use posthouse_proto::problem::Exit;
use posthouse_proto::v1::{self, front_link_server::FrontLink};
use posthouse_runtime::clock::now_ms;
use posthouse_runtime::shutdown::Scope;
use posthouse_runtime::tick::tick;
use tokio::sync::{mpsc, watch};
use tokio_stream::Stream;
use tokio_stream::wrappers::ReceiverStream;
use tonic::metadata::MetadataValue;
use tonic::{Request, Response, Status};

use crate::context::{Context, ContextSlot};
use crate::problem::{problem, reject, status};
use crate::words;

/// Interval of heartbeats. A front closes the stream after several missing ones.
const HEARTBEAT: Duration = Duration::from_millis(250);
/// Pause between attempts to record a front's source address.
const RECORD_INTERVAL: Duration = Duration::from_secs(1);
/// How long to wait for a recorded change to reach this node before recording it again.
const UNSEEN_MAX: Duration = Duration::from_secs(60);
/// Source addresses kept for a front that configures none. Nodes may see different ones, and the front may move.
const SEEN_ADDRESSES_MAX: usize = 4;
/// Views queued for a slow front, which needs only the newest.
const VIEWS_MAX: usize = 4;

/// This node's readiness as fronts see it. Every change is sent at once.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct PushedReadiness {
    /// Whether the node should get new connections.
    pub ready: bool,
    /// Why `ready` is false.
    pub reason: String,
    /// Whether it closes new connections immediately. A node that is only not ready still serves when no other is
    /// better.
    pub refuses: bool,
    /// Whether it has a leader with a quorum.
    pub has_leader: bool,
}

pub type ReadinessWatch = watch::Receiver<PushedReadiness>;

#[derive(Clone)]
pub struct FrontLinkService {
    slot: ContextSlot,
    readiness: ReadinessWatch,
    scope: Scope,
}

impl FrontLinkService {
    /// The service works once `slot` has a context.
    #[must_use]
    pub fn new(slot: ContextSlot, readiness: ReadinessWatch, scope: Scope) -> Self {
        Self { slot, readiness, scope }
    }
}

#[tonic::async_trait]
impl FrontLink for FrontLinkService {
    type WatchStream = Pin<Box<dyn Stream<Item = Result<v1::FrontView, Status>> + Send>>;

    async fn watch(&self, request: Request<v1::WatchRequest>) -> Result<Response<Self::WatchStream>, Status> {
        let info = peer(&request);
        let context = self.slot.get().cloned().ok_or_else(|| Status::unavailable("not a member yet"))?;
        let PeerIdentity::Front { name } = &info.identity else {
            return Err(reject("PH-AUTH-002", "not permitted", format!("{} is not a front", info.identity)));
        };
        let view = context.view();
        let front = view.state.fronts.get(name).filter(|found| found.value.has_key(&info.key));
        let Some(front) = front.map(|found| found.value.clone()) else {
            let mut refusal = status(problem(
                Exit::NotPermitted,
                "PH-FRONT-001",
                format!("front \"{name}\" is not a member"),
                "it was removed from the cluster",
                "to join it again: posthousectl cluster join-token create --role front",
            ));
            // Without a quorum, this node may only have missed that the front has joined.
            if has_quorum(&context) {
                refusal.metadata_mut().insert(FRONT_IS_REMOVED, MetadataValue::from_static("true"));
            }
            return Err(refusal);
        };
        let (sender, receiver) = mpsc::channel(VIEWS_MAX);
        let said = request.into_inner();
        let announced = Announced {
            front: name.clone(),
            who: info.identity.to_string(),
            from: info.from.clone(),
            named: said.source_addresses.iter().filter_map(|text| text.parse::<IpAddr>().ok()).collect(),
            http_address: said.http_address,
            key: info.key.clone(),
        };
        if announced.change(&view.state, &front).is_some() {
            let (context, stream) = (Arc::clone(&context), sender.clone());
            self.scope.spawn_until_ended(async move {
                tokio::select! {
                    () = announced.record(&context) => {}
                    // The front announces itself again with its next stream.
                    () = stream.closed() => {}
                }
                context.fronts.shut_out(&announced.front, None);
            });
        }
        let (mut views, mut readiness) = (context.raft.view(), self.readiness.clone());
        let (node, name, key) = (context.node_name.clone(), name.clone(), info.key.clone());
        let (data_key, said_to_sign_with) = (context.data_key.clone(), said.signing_key_id);
        tracing::info!(front = %name, from = %info.from, "front is watching");
        self.scope.spawn_until_ended(async move {
            loop {
                let view: Arc<StateView> = Arc::clone(&views.borrow_and_update());
                let said = readiness.borrow_and_update().clone();
                let front = view.state.fronts.get(&name).filter(|found| found.value.has_key(&key));
                let Some(front) = front.map(|found| &found.value) else {
                    let _ = sender.send(Err(Status::permission_denied("this front was removed"))).await;
                    return;
                };
                let mut told = front_view(&view, &node, said);
                if has_quorum(&context) {
                    let first = view.state.fronts.values().filter_map(|found| found.value.source_addresses.first());
                    told.front_addresses = first.map(ToString::to_string).collect();
                    told.served = super::fronts::served(&view);
                    told.questions = context.fronts.questions();
                }
                told.front_draining = front.state == MemberState::Draining;
                front.signing_key_id().clone_into(&mut told.signing_key_id);
                let signs_with = context.fronts.signs_with(&name).unwrap_or_else(|| said_to_sign_with.clone());
                // The key itself is only sent until the front reports that it signs with it.
                if told.signing_key_id != signs_with {
                    told.signing_key = signing_key(&data_key, front).unwrap_or_default();
                }
                if sender.send(Ok(told)).await.is_err() {
                    return;
                }
                tokio::select! {
                    changed = views.changed() => if changed.is_err() { return },
                    changed = readiness.changed() => if changed.is_err() { return },
                    () = tick(HEARTBEAT) => {}
                    () = sender.closed() => return,
                }
            }
        });
        Ok(Response::new(Box::pin(ReceiverStream::new(receiver))))
    }

    async fn renew_identity(
        &self,
        request: Request<v1::RenewIdentityRequest>,
    ) -> Result<Response<v1::RenewIdentityReply>, Status> {
        let info = peer(&request);
        let context = self.slot.get().cloned().ok_or_else(|| Status::unavailable("not a member yet"))?;
        let PeerIdentity::Front { name } = &info.identity else {
            return Err(Status::permission_denied("only fronts renew their certificates here"));
        };
        let view = context.view();
        if !view.state.is_front(name, &info.key) {
            return Err(Status::permission_denied("this front was removed"));
        }
        let v1::RenewIdentityRequest { certificate_pem, trust, is_due } = request.into_inner();
        let trusted = view.state.facts.as_ref().map(|facts| sha256_hex(facts.ca_pem.as_bytes())).unwrap_or_default();
        if !is_due && trust == trusted {
            return Ok(Response::new(v1::RenewIdentityReply::default()));
        }
        let (chain_pem, ca_pem) =
            super::authority::renew(&context, &info, &certificate_pem, IdentityRole::Front, name)?;
        Ok(Response::new(v1::RenewIdentityReply { chain_pem, ca_pem }))
    }

    async fn report(&self, request: Request<v1::FrontReport>) -> Result<Response<v1::FrontReportReply>, Status> {
        let info = peer(&request);
        let context = self.slot.get().cloned().ok_or_else(|| Status::unavailable("not a member yet"))?;
        let PeerIdentity::Front { name } = &info.identity else {
            return Err(Status::permission_denied("only fronts report"));
        };
        if !context.view().state.is_front(name, &info.key) {
            return Err(Status::permission_denied("this front was removed"));
        }
        context.fronts.keep(name, request.into_inner());
        Ok(Response::new(v1::FrontReportReply {}))
    }
}

/// The addresses that a front announces: where it connects from, and where its HTTP pages are.
struct Announced {
    front: String,
    who: String,
    from: String,
    /// Source addresses from its configuration. If empty, the front leaves the choice to its kernel, and the address of
    /// its stream is used.
    named: Vec<IpAddr>,
    http_address: String,
    /// SHA-256 of the public key in its certificate.
    key: String,
}

impl Announced {
    /// The change to record for `front`, if any.
    fn change(&self, state: &ClusterState, front: &FrontMember) -> Option<Change> {
        let is_looked_at_there = self.http_address.is_empty() || self.http_address == front.http_address;
        let source_addresses = self.source_addresses(state, front);
        if is_looked_at_there && source_addresses == front.source_addresses {
            // A cluster that was created by an older version does not have the keys yet.
            return (state.has(Feature::IdentityKeys) && !front.public_keys.contains(&self.key)).then(|| {
                Change::PutIdentityKey { holder: KeyHolder::Front(self.front.clone()), key: self.key.clone() }
            });
        }
        let http_address = if is_looked_at_there { &front.http_address } else { &self.http_address }.clone();
        Some(Change::UpdateFront { name: self.front.clone(), source_addresses, http_address })
    }

    fn source_addresses(&self, state: &ClusterState, front: &FrontMember) -> Vec<IpAddr> {
        if !self.named.is_empty() {
            return self.named.clone();
        }
        let known = &front.source_addresses;
        // A front on the node's own machine may connect from the loopback address, which does not identify it.
        let is_news =
            |seen: &IpAddr| !known.contains(seen) && (!seen.is_loopback() || known.iter().all(IpAddr::is_loopback));
        let Some(seen) = host_of(&self.from).filter(is_news) else { return known.clone() };
        // Other nodes may see other addresses of this front. One that has relay rights by now cannot be a front's and
        // would make the new one invalid as well.
        let others = known.iter().filter(|known| state.refusal_of_front(&self.front, &[**known]).is_none());
        std::iter::once(seen).chain(others.copied()).take(SEEN_ADDRESSES_MAX).collect()
    }

    /// Records the addresses in the cluster state. Until then nodes close connections from a new address, because its
    /// PROXY header is not trusted. If the state refuses, the log and the list of fronts show why, and the change is
    /// tried again once the state allows it.
    async fn record(&self, context: &Context) {
        let mut views = context.raft.view();
        loop {
            let view = Arc::clone(&views.borrow_and_update());
            let Some(front) = view.state.fronts.get(&self.front) else { return };
            let Some(change) = self.change(&view.state, &front.value) else { return };
            let addresses = self.source_addresses(&view.state, &front.value);
            let command = Command {
                who: self.who.clone(),
                from: self.from.clone(),
                at_ms: now_ms(),
                reason: String::new(),
                if_revision: None,
                accept_risk: false,
                change,
            };
            match context.raft.propose(command).await.map(|committed| (committed.outcome, committed.revision)) {
                // Checks again after publishing: another node may have recorded its own view at the same moment.
                Ok((Outcome::Applied { .. }, revision)) if self.named.is_empty() => {
                    context.fronts.shut_out(&self.front, None);
                    context.raft.await_published(revision, UNSEEN_MAX).await;
                }
                Ok((Outcome::Applied { .. }, _)) => return,
                Ok((Outcome::Refused(Refusal { message, cause, fix, .. }), _)) => {
                    tracing::error!(
                        front = %self.front,
                        cause,
                        fix,
                        "nodes close every connection of this front: {message}"
                    );
                    context.fronts.shut_out(&self.front, Some(format!("{message}: {cause}; {fix}")));
                }
                Err(error) => {
                    tracing::warn!(front = %self.front, %error, "the front's addresses could not be recorded yet");
                }
            }
            tokio::time::sleep(RECORD_INTERVAL).await;
            while views.borrow_and_update().state.refusal_of_front(&self.front, &addresses).is_some() {
                if views.changed().await.is_err() {
                    return;
                }
            }
        }
    }
}

/// Not `has_leader`: a removed node keeps its last leader, and its last state.
fn has_quorum(context: &Context) -> bool {
    let raft = context.raft.status();
    raft.has_quorum_recently && !raft.is_removed
}

/// Decrypts the key that a front must sign with, for that front only.
fn signing_key(data_key: &DataKey, front: &FrontMember) -> Option<Vec<u8>> {
    let key = front.keys.iter().find(|key| key.id == front.signing_key_id())?;
    let opened = data_key.open(&SecretName::FrontKey { front: &front.name, id: &key.id }.context(), &key.sealed_key);
    if opened.is_err() {
        tracing::error!(front = %front.name, key.id = %key.id, "a front's signing key cannot be opened");
    }
    opened.ok()
}

fn front_view(view: &StateView, node: &str, said: PushedReadiness) -> v1::FrontView {
    let backends = view.state.members.values().map(|found| {
        let member = &found.value;
        let services = member.services.iter().map(|service| v1::ServiceAddress {
            port: u32::from(service.port),
            address: service.address.clone(),
            implicit_tls: service.implicit_tls,
        });
        v1::FrontBackend {
            node_id: member.id,
            node: member.name.clone(),
            state: words::node_state(member.state).into(),
            services: services.collect(),
            rpc_address: member.rpc_address.clone(),
            weight: member.weight,
        }
    });
    v1::FrontView {
        front_addresses: Vec::new(),
        cluster_id: view.state.facts.as_ref().map(|facts| facts.id.clone()).unwrap_or_default(),
        revision: view.revision,
        backends: backends.collect(),
        node: node.to_owned(),
        ready: said.ready,
        reason: said.reason,
        has_leader: said.has_leader,
        refuses: said.refuses,
        front_draining: false,
        signing_key_id: String::new(),
        signing_key: Vec::new(),
        served: None,
        questions: Vec::new(),
        virtual_addresses: view.state.settings.virtual_ips().iter().map(ToString::to_string).collect(),
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;

    #[test]
    fn a_front_that_names_no_address_is_known_by_where_it_comes_from() {
        let state = ClusterState::default();
        let addresses = |list: &[&str]| list.iter().map(|text| text.parse().unwrap()).collect::<Vec<IpAddr>>();
        let recorded = |from: &str, named: &[&str], known: &[&str]| {
            let announced = Announced {
                front: "f1".to_owned(),
                who: String::new(),
                from: from.to_owned(),
                named: addresses(named),
                http_address: String::new(),
                key: String::new(),
            };
            let front = FrontMember {
                name: "f1".to_owned(),
                source_addresses: addresses(known),
                keys: vec![],
                signs_with: String::new(),
                state: MemberState::Active,
                http_address: "127.0.0.1:9190".to_owned(),
                joined_at_ms: 0,
                public_keys: vec![],
            };
            match announced.change(&state, &front) {
                Some(Change::UpdateFront { source_addresses, http_address, .. }) => {
                    assert_eq!(http_address, front.http_address, "it is looked at where it was");
                    Some(source_addresses)
                }
                _ => None,
            }
        };
        let moved = Some(addresses(&["10.0.0.7", "10.0.0.5"]));
        assert_eq!(recorded("10.0.0.7:4242", &[], &["10.0.0.5"]), moved, "it has moved, or has two");
        assert_eq!(recorded("[::ffff:10.0.0.7]:4242", &[], &["10.0.0.5"]), moved);
        assert_eq!(recorded("10.0.0.5:4242", &[], &["10.0.0.5"]), None);
        assert_eq!(recorded("127.0.0.1:4242", &[], &["10.0.0.5"]), None, "everybody's");
        assert_eq!(recorded("unix", &[], &["10.0.0.5"]), None);
        assert_eq!(
            recorded("192.0.2.1:4242", &["10.0.0.9"], &["10.0.0.5"]),
            Some(addresses(&["10.0.0.9"])),
            "it says so"
        );
    }
}
