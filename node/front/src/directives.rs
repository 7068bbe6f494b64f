//! What the cluster tells this front to do: drain, and sign with a new key. The newest revision wins, whichever node
//! sends it.

use std::net::{IpAddr, SocketAddr};
use std::sync::{Arc, Mutex, PoisonError};

use posthouse_proto::v1::FrontView;
use posthouse_runtime::interfaces::{LocalAddress, local_addresses};
use tokio::sync::watch;
use tracing::{error, info};

use super::dial::Outward;
use crate::lifecycle::idle::is_here;
use crate::peers::Peers;
use crate::proxy_protocol::FrontKey;
use crate::shutdown::run_blocking;

/// Stores a new signing key atomically, so that it survives a restart.
pub type KeepKey = Arc<dyn Fn(&FrontKey) -> std::io::Result<()> + Send + Sync>;

/// The newest directives for this front.
pub(super) struct ClusterDirectives {
    front: String,
    outward: Arc<Outward>,
    keep_key: KeepKey,
    newest: Mutex<Newest>,
    draining: watch::Sender<bool>,
    pub(super) peers: Peers,
}

#[derive(Default)]
struct Newest {
    revision: u64,
    /// The cluster's virtual addresses.
    virtual_addresses: Vec<IpAddr>,
    /// Id of a key that is being stored at present.
    adopting: Option<String>,
}

impl ClusterDirectives {
    pub(super) fn new(front: String, outward: Arc<Outward>, keep_key: KeepKey) -> Self {
        Self {
            front,
            outward,
            keep_key,
            newest: Mutex::default(),
            draining: watch::Sender::new(false),
            peers: Peers::default(),
        }
    }

    fn newest(&self) -> std::sync::MutexGuard<'_, Newest> {
        self.newest.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// The id of the key that headers are signed with.
    pub(super) fn key_id(&self) -> String {
        self.outward.key_id()
    }

    /// Whether an administrator drains this front.
    pub(super) fn is_draining(&self) -> bool {
        *self.draining.borrow()
    }

    /// Follows [`Self::is_draining`].
    pub(super) fn draining(&self) -> watch::Receiver<bool> {
        self.draining.subscribe()
    }

    pub(super) fn virtual_addresses(&self) -> Vec<IpAddr> {
        self.newest().virtual_addresses.clone()
    }

    /// The virtual addresses that this machine has at present.
    pub(super) fn held_addresses(&self) -> Vec<IpAddr> {
        self.virtual_addresses().into_iter().filter(|address| is_here(*address)).collect()
    }

    /// Whether this machine is in the network of a virtual address that one of `listeners` would serve.
    pub(super) fn is_for_virtual_address(&self, listeners: &[(SocketAddr, u16)]) -> bool {
        let mut known = self.virtual_addresses();
        known.retain(|address| listeners.iter().any(|(own, _)| own.ip().is_unspecified() || own.ip() == *address));
        let is_near = |local: &LocalAddress| known.iter().any(|address| local.network.contains(address));
        !known.is_empty() && local_addresses().unwrap_or_default().iter().any(is_near)
    }

    /// Applies a view that a node sent.
    pub(super) async fn take(&self, view: &FrontView) {
        self.peers.handle_view(view);
        let Some(key) = self.sift(view) else { return };
        let (kept, keep_key) = (key.clone(), Arc::clone(&self.keep_key));
        // Stored before use, because after a crash the nodes may have retired the old key.
        match run_blocking(move || keep_key(&kept)).await {
            Ok(()) => {
                info!(key.id = %key.id, "signing with a new key");
                self.outward.sign_with(key);
            }
            Err(error) => {
                error!(%error, key.id = %key.id, "cannot store the new signing key; the old one stays in use")
            }
        }
        self.newest().adopting = None;
    }

    /// Records a newer view and returns a key that is not in use yet.
    fn sift(&self, view: &FrontView) -> Option<FrontKey> {
        let mut newest = self.newest();
        if view.revision < newest.revision {
            return None;
        }
        newest.revision = view.revision;
        newest.virtual_addresses = view.virtual_addresses.iter().filter_map(|text| text.parse().ok()).collect();
        if self.draining.send_replace(view.front_draining) != view.front_draining {
            info!(draining = view.front_draining, "an administrator changed this front's state");
        }
        let secret: [u8; 32] = view.signing_key.as_slice().try_into().ok()?;
        let id = &view.signing_key_id;
        let is_news = !id.is_empty() && *id != self.outward.key_id() && newest.adopting.as_ref() != Some(id);
        is_news.then(|| {
            newest.adopting = Some(id.clone());
            FrontKey { id: id.clone(), front: self.front.clone(), key: secret }
        })
    }
}
