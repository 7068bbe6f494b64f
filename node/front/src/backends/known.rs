//! The backends as the cluster describes them. Stored on disk, so that a front works before it reaches a node.

use serde::{Deserialize, Serialize};

/// One SMTP socket of a backend.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Service {
    /// 25, 587 or 465.
    pub port: u16,
    /// `host:port`.
    pub address: String,
    /// Whether TLS starts with the first byte, so that the device sends first.
    pub implicit_tls: bool,
}

/// One backend as the cluster describes it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Known {
    pub node: String,
    /// `active` or `draining`.
    pub state: String,
    pub services: Vec<Service>,
    pub rpc_address: String,
    pub weight: u32,
}

impl Known {
    /// The service on which a check runs the whole SMTP dialogue: the lowest port on which the server sends first,
    /// otherwise the lowest port. On the others a check only waits for the greeting.
    pub(super) fn fully_probed_service(&self) -> Option<u16> {
        self.services.iter().min_by_key(|service| (service.implicit_tls, service.port)).map(|service| service.port)
    }

    pub(crate) fn service(&self, port: u16) -> Option<&Service> {
        self.services.iter().find(|service| service.port == port)
    }
}

/// All backends, as of one revision of the cluster's state.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct KnownSet {
    pub cluster_id: String,
    pub revision: u64,
    pub backends: Vec<Known>,
}
