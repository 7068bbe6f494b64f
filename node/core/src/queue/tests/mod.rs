//! The queue on a real spool, with fake next hops on loopback. Each file tests the module of the same name.
#![allow(clippy::unwrap_used)]

mod changes;
mod connections;
mod delays;
mod delivery;
mod dry_runs;
mod dsn;
mod hangs;
mod outgoing;
mod random_failures;
mod refusals;
mod rules;
mod search;
mod tls_reports;
mod worker;

use std::collections::BTreeMap;
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use futures_util::future::join_all;
use posthouse_outbound::fake::{FakeNextHop, FakeReplies, outbound, route};
use posthouse_outbound::{MxRules, NextHopHealth};
use posthouse_policy::connector::ShadowPolicy;
use posthouse_policy::limits::RouteShare;
use posthouse_policy::route::{SendConnector, SendTls};
use posthouse_policy::state::{ClusterState, Settings, StateView, Versioned};
use posthouse_runtime::shutdown::{Scope, run_blocking};
use posthouse_smtp::mail::{AddressFilter, BodyType, Domain, Envelope, ForwardPath, ReversePath};
use posthouse_storage::spool::{
    CopyMark, MessageId, NewMessage, Spool, TrackingFilter, TrackingLimits, TrackingStatus,
};
use tokio::sync::watch;

use super::*;

/// A queue with its spool in a temporary directory.
struct TestQueue {
    spool: Spool,
    queue: QueueHandle,
    scope: Scope,
    view: watch::Sender<Arc<StateView>>,
    /// Whether messages may be delivered of which another node can have a copy.
    has_lease: Arc<AtomicBool>,
}

impl TestQueue {
    async fn start(dir: &Path, routes: Vec<SendConnector>, out: Outbound) -> Self {
        Self::start_with(dir, routes, out, |_, _| {}).await
    }

    async fn start_with(
        dir: &Path,
        routes: Vec<SendConnector>,
        out: Outbound,
        change: impl FnOnce(&mut QueueSettings, &mut Settings),
    ) -> Self {
        let scope = Scope::new();
        let (at, within) = (dir.to_owned(), scope.clone());
        let (spool, _) = run_blocking(move || {
            for _ in 0..500 {
                match Spool::open(&at, ("test", 1), "n1", TrackingLimits::default(), &within) {
                    Err(SpoolError::Locked { .. }) => std::thread::sleep(Duration::from_millis(10)),
                    opened => return opened.unwrap(),
                }
            }
            panic!("the spool stays locked");
        })
        .await;
        let mut state = ClusterState::default();
        let by_name = routes.into_iter().map(|route| {
            route.check().unwrap();
            (route.name.clone(), Versioned { revision: 1, value: Arc::new(route) })
        });
        state.routes = Arc::new(by_name.collect::<BTreeMap<_, _>>());
        let short = Duration::from_millis(20);
        let mut settings = QueueSettings {
            glitch_retry_interval: short,
            transient_failure_retry_interval: short,
            message_retry_interval: short,
            outbound_connection_failure_retry_interval: short,
            ..QueueSettings::default()
        };
        let mut agreed = Settings::default();
        change(&mut settings, &mut agreed);
        state.settings = Arc::new(agreed);
        let (sender, view) = watch::channel(Arc::new(StateView::build(state, 1, None)));
        let has_lease = Arc::new(AtomicBool::new(true));
        let deps = QueueDeps {
            view,
            node: Arc::new(NodeFacts {
                node_id: 1,
                name: "n1".to_owned(),
                fqdn: Domain::parse("relay.example").unwrap(),
            }),
            outbound: Arc::new(out),
            settings,
            has_lease: {
                let has_lease = Arc::clone(&has_lease);
                Arc::new(move |copy| copy == CopyMark::NEVER || has_lease.load(Ordering::Relaxed))
            },
            share_totals: Arc::new(|_| RouteShare::UNLIMITED),
            dkim_keys: Arc::new(unsealed_keys()),
        };
        let queue = QueueManager::start(spool.clone(), deps, &scope);
        queue.begin_attempts();
        Self { spool, queue, scope, view: sender, has_lease }
    }

    async fn put(&self, from: &str, to: &[&str], message: &[u8]) -> MessageId {
        let reverse_path = ReversePath::try_from(from.to_owned()).unwrap();
        let to = to.iter().map(|&path| ForwardPath::try_from(path.to_owned()).unwrap());
        let envelope = Envelope { body: BodyType::EightBitMime, ..Envelope::new(reverse_path, to) };
        self.put_new(message, new_message(envelope)).await
    }

    /// Queues a message with all its properties.
    async fn put_new(&self, message: &[u8], new: NewMessage) -> MessageId {
        let mut append = self.spool.begin();
        let id = append.id();
        append.write(message.to_vec()).await.unwrap();
        append.commit(new).await.unwrap();
        id
    }

    /// Queues a message from `<>` that did not come by a session.
    async fn put_report(&self, to: &str, connector: &str, message_id: &str) {
        let envelope = Envelope::new(ReversePath::Null, [ForwardPath::try_from(to.to_owned()).unwrap()]);
        let (connector, message_id) = (connector.to_owned(), message_id.to_owned());
        let report = NewMessage { connector, message_id, session_id: String::new(), ..new_message(envelope) };
        self.put_new(MESSAGE, report).await;
    }

    /// Queues one message for each of `to`, concurrently, so that they share synced writes.
    async fn put_each(&self, from: &str, to: impl IntoIterator<Item = String>) {
        let messages = to.into_iter().map(|to| async move { self.put(from, &[&to], MESSAGE).await });
        join_all(messages).await;
    }

    /// Replaces all routes.
    fn change_routes(&self, routes: impl IntoIterator<Item = SendConnector>) {
        let before = Arc::clone(&self.view.borrow());
        let mut state = before.state.clone();
        let routes = routes.into_iter().map(|route| {
            let name = route.name.clone();
            (name, Versioned { revision: 2, value: Arc::new(route) })
        });
        state.routes = Arc::new(routes.collect());
        self.view.send_replace(Arc::new(StateView::build(state, 2, Some(&before))));
    }

    /// The messages that match `filter`.
    async fn chosen(&self, filter: &QueueFilter) -> Vec<MessageId> {
        self.queue.choose(filter, None, usize::MAX).await.unwrap().0
    }

    async fn emptied(&self) {
        // The queue learns of a message or report a moment after the spool has it.
        wait("the queue empties", || self.spool.stats().messages == 0 && self.queue.is_empty()).await;
    }

    async fn stop(self) {
        self.queue.stop_new_attempts(Duration::from_secs(10)).await;
        self.scope.end();
        self.spool.close().await;
    }
}

/// Keys that the state has in base64 without encryption.
fn unsealed_keys() -> DkimKeys {
    DkimKeys::new(Arc::new(|_, key| STANDARD.decode(&key.sealed_key.0).map_err(|error| error.to_string())))
}

/// A route that retries after an hour.
fn hourly(hop: &FakeNextHop) -> SendConnector {
    let mut hourly = route(&[hop.addr], SendTls::Off);
    hourly.retry.glitch_retry_interval_secs = Some(3600);
    hourly
}

/// A route for one domain, with the domain's name.
fn only_for(domain: &str, hop: &FakeNextHop) -> SendConnector {
    let mut only = route(&[hop.addr], SendTls::Off);
    (only.name, only.address_spaces) = (domain.to_owned(), vec![domain.parse().unwrap()]);
    only
}

fn new_message(envelope: Envelope) -> NewMessage {
    NewMessage {
        envelope,
        original_sender: None,
        original_recipients: Vec::new(),
        held_by: None,
        message_id: "<one@corp.example>".to_owned(),
        source_addr: "10.1.2.3".parse().unwrap(),
        front: None,
        connector: "printers".to_owned(),
        session_id: "0A1B".to_owned(),
        helo: "printer".to_owned(),
        user: None,
        tls: None,
        subject: "scan".to_owned(),
        header_sender: String::new(),
        shadow: ShadowPolicy::Off,
        size: 0,
        received_at_ms: posthouse_runtime::clock::now_ms(),
    }
}

async fn wait(what: &str, mut done: impl FnMut() -> bool) {
    for _ in 0..24_000 {
        if done() {
            return;
        }
        tokio::time::sleep(Duration::from_millis(5)).await;
    }
    panic!("{what}: not within two minutes");
}

const MESSAGE: &[u8] = b"Subject: x\r\n\r\nhello\r\n";
