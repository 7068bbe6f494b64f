//! Active checks: one task for each service of each backend. It checks more often while the state is changing, and at
//! once after a failed device connection. One service of each backend gets a full probe ([`super::probe`]), the others
//! only up to the greeting, because the node behind them is the same.

use std::sync::Arc;
use std::time::Duration;

use rand::Rng;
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

/// Every fourth probe uses TLS.
const TLS_EVERY: u32 = 4;

async fn check_forever(node: String, port: u16, pool: Arc<Pool>, outward: Arc<Outward>, config: CheckSection) {
    let known = pool.known();
    let Some(check_now) = pool.check_signal(&node, port) else { return };
    let tls = if config.starttls { tls::certificate_probe_config().ok() } else { None };
    let mut turn = 0u32;
    loop {
        let Some(backend) = find(&known, &node) else { return };
        let Some(service) = backend.service(port) else { return };
        let is_whole = backend.fully_probed_service() == Some(port);
        // A handshake is expensive and a certificate seldom changes, so only every fourth probe of a settled backend
        // uses TLS. With implicit TLS there is no greeting without it.
        let inside = tls.as_ref().filter(|_| service.implicit_tls || turn.is_multiple_of(TLS_EVERY));
        let inside = inside.map(|tls| Inside { tls, deep: config.deep.as_ref() });
        let depth = if is_whole { ProbeDepth::Full(inside) } else { ProbeDepth::Banner(tls.as_ref()) };
        let limits = Limits {
            connect: pool.connect_deadline(outward.connect_timeout()),
            walk: pool.check_deadline(config.timeout),
        };
        let result = probe(&backend.node, service, &outward, depth, limits).await;
        if let Err(failure) = &result {
            debug!(backend = %node, service = port, reason = %failure, "check failed");
        }
        let is_changing = pool.checked(&node, port, is_whole, &result);
        turn = if is_changing || result.is_err() { 0 } else { turn.wrapping_add(1) };
        let pause = jittered(if is_changing { config.fastinter } else { config.inter });
        tokio::select! {
            () = sleep(pause) => {}
            () = check_now.notified() => {
                // Many failed connections must not cause many checks.
                sleep(config.fastinter.min(pause)).await;
            }
        }
    }
}

fn find(known: &watch::Receiver<Arc<KnownSet>>, node: &str) -> Option<Known> {
    known.borrow().backends.iter().find(|backend| backend.node == node).cloned()
}

/// Adds up to 10 % of jitter, so that several fronts do not check at the same time.
fn jittered(pause: Duration) -> Duration {
    pause.mul_f64(rand::rng().random_range(0.9..1.1))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn jitter_is_at_most_a_tenth() {
        let pauses: Vec<_> = (0..1000).map(|_| jittered(Duration::from_secs(10)).as_secs_f64()).collect();
        assert!(pauses.iter().all(|pause| (9.0..=11.0).contains(pause)), "{pauses:?}");
        let (short, long) = (pauses.iter().any(|pause| *pause < 9.5), pauses.iter().any(|pause| *pause > 10.5));
        assert!(short && long, "{pauses:?}");
    }
}
