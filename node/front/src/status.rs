//! The status of a front, for `/readyz`, for administrators, and for keepalived, which moves the virtual address (VIP).

use std::collections::BTreeSet;

use posthouse_proto::v1;
use serde::Serialize;

/// The status of a front and its backends.
#[derive(Clone, Debug, Serialize)]
pub struct FrontStatus {
    pub name: String,
    /// Whether this front should hold the VIP: every service has a backend in rotation, and the front is not stopping.
    pub ready: bool,
    /// Why `ready` is false.
    pub reasons: Vec<String>,
    /// Problems that are no reason to move the VIP.
    pub warnings: Vec<String>,
    /// The front is stopping, or an administrator drains it: the VIP should move. New connections are still served.
    pub draining: bool,
    pub sessions: usize,
    pub signing_key_id: String,
    /// Revision of the cluster state that the backends come from.
    pub revision: u64,
    pub listeners: Vec<ListenerStatus>,
    /// The cluster's virtual addresses that this machine holds now.
    pub virtual_addresses: Vec<String>,
    /// All backends, sorted by name.
    pub backends: Vec<BackendStatus>,
}

/// One socket for devices.
#[derive(Clone, Debug, Serialize)]
pub struct ListenerStatus {
    pub address: String,
    /// 25, 587 or 465.
    pub service_port: u16,
}

/// One backend.
#[derive(Clone, Debug, Serialize)]
pub struct BackendStatus {
    pub name: String,
    /// Administrative state: `active` or `draining`.
    pub state: &'static str,
    /// Whether all of its services pass their checks.
    pub up: bool,
    /// Whether it takes new connections for at least one service.
    pub eligible: bool,
    pub weight: u32,
    /// Current weight in percent of a weight of 1; reduced during a slow start.
    pub effective_weight_percent: u32,
    /// The node's own report; `None` without a stream.
    pub ready: Option<bool>,
    /// Why the node reports that it is not ready.
    pub reason: String,
    /// Whether the node has a Raft leader.
    pub has_leader: Option<bool>,
    /// Sessions through this front.
    pub sessions: usize,
    /// Failures in a row of the service that has most.
    pub failures: u32,
    /// Last failure of that service, however long ago.
    pub last_failure: String,
    pub services: Vec<ServiceStatus>,
}

/// One service of a backend.
#[derive(Clone, Debug, Serialize)]
pub struct ServiceStatus {
    /// 25, 587 or 465.
    pub port: u16,
    /// Whether it passes its checks.
    pub up: bool,
    pub eligible: bool,
    /// Failures in a row.
    pub failures: u32,
    /// Last failure, however long ago.
    pub last_failure: String,
}

impl BackendStatus {
    /// Ports of the services for which `is_so` is true.
    fn ports(&self, is_so: impl Fn(&ServiceStatus) -> bool) -> impl Iterator<Item = u16> {
        self.services.iter().filter(move |service| is_so(service)).map(|service| service.port)
    }
}

impl FrontStatus {
    /// The status report for the nodes.
    #[must_use]
    pub fn report(&self) -> v1::FrontReport {
        let backends = self.backends.iter().map(|backend| v1::FrontBackendStatus {
            node: backend.name.clone(),
            state: backend.state.to_owned(),
            up: backend.up,
            eligible: backend.eligible,
            readiness: match backend.ready {
                None => "unknown",
                Some(true) if backend.has_leader == Some(false) => "no leader",
                Some(true) => "ready",
                Some(false) => "not ready",
            }
            .to_owned(),
            reason: backend.reason.clone(),
            sessions: backend.sessions as u64,
            weight: backend.weight,
            effective_weight_percent: backend.effective_weight_percent,
            failures: backend.failures,
            last_failure: backend.last_failure.clone(),
            services: backend.ports(|_| true).map(u32::from).collect(),
            services_in_rotation: backend.ports(|service| service.eligible).map(u32::from).collect(),
        });
        let listeners = self.listeners.iter().map(|listener| v1::FrontListener {
            address: listener.address.clone(),
            service_port: u32::from(listener.service_port),
        });
        v1::FrontReport {
            version: env!("CARGO_PKG_VERSION").to_owned(),
            ready: self.ready,
            reasons: self.reasons.clone(),
            draining: self.draining,
            sessions: self.sessions as u64,
            revision: self.revision,
            signing_key_id: self.signing_key_id.clone(),
            listeners: listeners.collect(),
            backends: backends.collect(),
            virtual_addresses: self.virtual_addresses.clone(),
            ..v1::FrontReport::default()
        }
    }

    /// The text of `/readyz?verbose`, in the format of Kubernetes.
    #[must_use]
    pub fn verbose(&self) -> String {
        let mut text = String::new();
        for backend in &self.backends {
            let sign = if backend.eligible && backend.up { '+' } else { '!' };
            let up = if backend.up { "up" } else { "down" };
            text.push_str(&format!("[{sign}]backend/{} {up}, {}", backend.name, backend.state));
            if backend.eligible && !backend.up {
                let ports: Vec<_> = backend.ports(|service| service.eligible).map(|port| port.to_string()).collect();
                text.push_str(&format!(", in rotation for {}", ports.join(" and ")));
            }
            if !backend.reason.is_empty() {
                let not_ready = if backend.ready == Some(false) { "not ready: " } else { "" };
                text.push_str(&format!(", {not_ready}{}", backend.reason));
            }
            if backend.failures > 0 {
                text.push_str(&format!(", {} failures, last: {}", backend.failures, backend.last_failure));
            }
            text.push('\n');
        }
        for warning in &self.warnings {
            text.push_str(&format!("[!]{warning}\n"));
        }
        for reason in &self.reasons {
            text.push_str(&format!("[-]{reason}\n"));
        }
        text.push_str(if self.ready { "readyz check passed\n" } else { "readyz check failed\n" });
        text
    }
}

/// Lists the services without a backend in rotation.
pub(super) fn unserved(listeners: &[ListenerStatus], backends: &[BackendStatus]) -> Vec<String> {
    let unserved = ports(listeners).filter(|port| in_rotation(backends, *port).next().is_none());
    unserved.map(|port| format!("service {port}: no backend is up and ready")).collect()
}

/// Lists the services whose backends in rotation may all use old configuration.
pub(super) fn stale(listeners: &[ListenerStatus], backends: &[BackendStatus]) -> Vec<String> {
    let stale = ports(listeners).filter_map(|port| {
        // `Some(true)` (has a leader) ranks above `Some(false)`, and that above `None` (no stream).
        match in_rotation(backends, port).map(|backend| backend.has_leader).max()? {
            Some(true) => None,
            Some(false) => Some(format!("service {port}: no backend hears a leader, their state may be old")),
            None => Some(format!("service {port}: no backend's stream is there, their state may be old")),
        }
    });
    stale.collect()
}

fn ports(listeners: &[ListenerStatus]) -> impl Iterator<Item = u16> {
    listeners.iter().map(|listener| listener.service_port).collect::<BTreeSet<_>>().into_iter()
}

/// The backends in rotation for a service.
fn in_rotation(backends: &[BackendStatus], port: u16) -> impl Iterator<Item = &BackendStatus> {
    backends.iter().filter(move |backend| backend.ports(|service| service.eligible).any(|eligible| eligible == port))
}
