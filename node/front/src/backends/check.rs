//! Active checks: one task for each service of each backend. It checks more often while the state is changing, and at
//! once after a failed device connection. One service of each backend gets a full probe ([`super::probe`]), the others
//! only up to the greeting, because the node behind them is the same. While a service is settled, few probes use TLS.

use std::sync::Arc;

use posthouse_runtime::tick::tick;
use tokio::sync::watch;
use tokio::time::sleep;
use tracing::debug;

use super::known::{Known, KnownSet};
use super::pool::Pool;
use super::probe::{Inside, Limits, ProbeDepth, probe};
use crate::config::CheckSection;
use crate::dial::Outward;
use crate::shutdown::Scope;
use crate::tasks::Tasks;
use crate::tls;

/// Why a check or a device's connection failed.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub(crate) enum CheckFailure {
    /// No connection.
    #[error("connection failed: {0}")]
    Refused(String),
    /// No connection in time.
    #[error("no connection in time")]
    ConnectTimeout,
    /// No reply in time.
    #[error("silent")]
    Silent,
    /// The backend closed the connection.
    #[error("connection closed")]
    Closed,
    /// Its greeting was not 220.
    #[error("greeting was \"{0}\"")]
    Greeting(String),
    /// Its answer to `EHLO` was not 250.
    #[error("answer to EHLO was \"{0}\"")]
    Ehlo(String),
    /// `STARTTLS` was offered and refused.
    #[error("STARTTLS was answered \"{0}\"")]
    StartTls(String),
    /// The handshake failed, after `STARTTLS` or with implicit TLS.
    #[error("TLS handshake failed: {0}")]
    Handshake(String),
    /// The certificate is expired or not valid yet.
    #[error("its certificate is not valid: {0}")]
    Certificate(String),
    /// A deep probe failed: the command and its reply.
    #[error("deep probe: {0} was answered \"{1}\"")]
    Deep(&'static str, String),
    /// The node's stream ended.
    #[error("its stream ended: {0}")]
    Stream(String),
}

impl CheckFailure {
    /// All values of the label `reason`.
    pub(crate) const REASONS: [&str; 10] = [
        "refused",
        "connect_timeout",
        "silent",
        "closed",
        "greeting",
        "ehlo",
        "stream",
        "starttls",
        "certificate",
        "deep",
    ];

    pub(crate) fn reason(&self) -> &'static str {
        let index = match self {
            Self::Refused(_) => 0,
            Self::ConnectTimeout => 1,
            Self::Silent => 2,
            Self::Closed => 3,
            Self::Greeting(_) => 4,
            Self::Ehlo(_) => 5,
            Self::Stream(_) => 6,
            Self::StartTls(_) | Self::Handshake(_) => 7,
            Self::Certificate(_) => 8,
            Self::Deep(..) => 9,
        };
        Self::REASONS[index]
    }
}

/// Checks all backends of the cluster until `scope` ends.
pub(crate) async fn run(pool: Arc<Pool>, outward: Arc<Outward>, config: CheckSection, scope: Scope) {
    let mut known = pool.known();
    let mut tasks = Tasks::new(&scope);
    loop {
        let set = Arc::clone(&known.borrow_and_update());
        let services = set
            .backends
            .iter()
            .flat_map(|backend| backend.services.iter().map(|service| format!("{} {}", service.port, backend.node)));
        tasks.reconcile(services, |name| {
            let (port, node) = name.split_once(' ').unwrap_or_default();
            check_forever(
                node.to_owned(),
                port.parse().unwrap_or_default(),
                Arc::clone(&pool),
                Arc::clone(&outward),
                config.clone(),
            )
        });
        tokio::select! {
            () = scope.ended() => return,
            changed = known.changed() => if changed.is_err() { return },
        }
    }
}

/// A handshake costs more than the rest of a probe, and a certificate seldom changes. So a settled service gets TLS
/// with one probe of this many.
const TLS_EVERY: u32 = 20;
/// The same with a deep probe, which needs TLS.
const DEEP_EVERY: u32 = 4;

async fn check_forever(node: String, port: u16, pool: Arc<Pool>, outward: Arc<Outward>, config: CheckSection) {
    let known = pool.known();
    let Some(check_now) = pool.check_signal(&node, port) else { return };
    let tls = if config.starttls { tls::certificate_probe_config().ok() } else { None };
    // Probes since the service was last in doubt.
    let mut turn = 0u32;
    let mut has_failed = false;
    loop {
        let Some(backend) = find(&known, &node) else { return };
        let Some(service) = backend.service(port) else { return };
        let is_whole = backend.fully_probed_service() == Some(port);
        let tls = tls.as_ref().filter(|_| uses_tls(turn, is_whole, service.implicit_tls, config.deep.is_some()));
        let inside = tls.map(|tls| Inside { tls, deep: config.deep.as_ref() });
        let depth = if is_whole { ProbeDepth::Full(inside) } else { ProbeDepth::Banner(tls) };
        let limits = Limits {
            connect: pool.connect_deadline(outward.connect_timeout()),
            step: pool.check_deadline(config.timeout),
        };
        let result = probe(&backend.node, service, &outward, depth, limits).await;
        let is_changing = pool.checked(&node, port, is_whole, &result);
        if let Err(failure) = &result {
            debug!(backend = %node, service = port, reason = %failure, "check failed");
        }
        let had_failed = std::mem::replace(&mut has_failed, result.is_err());
        if is_whole && has_failed && !had_failed {
            // Without a handshake, a probe of implicit TLS sees only that the port is open.
            let unproven = backend.services.iter().filter(|other| other.implicit_tls && other.port != port);
            unproven.for_each(|other| pool.check_soon(&node, other.port));
        }
        turn = if is_changing || result.is_err() { 0 } else { turn.wrapping_add(1) };
        // All settled services are probed after one wake-up. Each front has its own moments.
        let pause = async { if is_changing { sleep(config.fastinter).await } else { tick(config.inter).await } };
        tokio::select! {
            () = pause => {}
            () = check_now.notified() => {
                turn = 0;
                // Many failed connections must not cause many checks.
                sleep(config.fastinter.min(config.inter)).await;
            }
        }
    }
}

/// Whether the probe with this `turn` makes a handshake.
fn uses_tls(turn: u32, is_whole: bool, implicit_tls: bool, is_deep: bool) -> bool {
    // With implicit TLS there is no greeting without a handshake, and one service of a backend must greet each time.
    is_whole && implicit_tls || turn.is_multiple_of(if is_whole && is_deep { DEEP_EVERY } else { TLS_EVERY })
}

fn find(known: &watch::Receiver<Arc<KnownSet>>, node: &str) -> Option<Known> {
    known.borrow().backends.iter().find(|backend| backend.node == node).cloned()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn handshakes_are_rare_unless_a_greeting_needs_them() {
        let handshakes = |is_whole, implicit_tls, is_deep| {
            assert!(uses_tls(0, is_whole, implicit_tls, is_deep), "a service in doubt");
            (0..40).filter(|turn| uses_tls(*turn, is_whole, implicit_tls, is_deep)).count()
        };
        assert_eq!([handshakes(true, false, false), handshakes(false, true, false)], [2, 2]);
        assert_eq!([handshakes(true, false, true), handshakes(false, true, true)], [10, 2]);
        assert_eq!(handshakes(true, true, false), 40);
    }
}
