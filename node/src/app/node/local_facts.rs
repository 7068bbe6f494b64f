//! Collects what a member reports about itself to the other members and to `posthousectl status`.

use std::path::Path;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, OnceLock, PoisonError};

use posthouse_admin::AlertResults;
use posthouse_admin::{CopyReport, FrontReports, Jobs, LastBackup, PushedReadiness};
use posthouse_core::directory::ServerHealth;
use posthouse_core::inbound::Intake;
use posthouse_core::pickup::PickupReport;
use posthouse_core::queue::{QueueHandle, WeakQueueHandle};
use posthouse_core::raft::LocalFacts;
use posthouse_core::records::journal::JournalTrouble;
use posthouse_core::records::usage::UsageTracker;
use posthouse_core::shadow::EvidenceReader;
use posthouse_core::tls::Dialer;
use posthouse_proto::v1::{MailFacts, SeenAddress, SharedAddress};
use posthouse_runtime::clock::now_ms;
use posthouse_runtime::shutdown::run_blocking;
use tokio::sync::watch;

/// Where the facts come from. Raft needs them first, so the parts that start later are added later.
pub(super) struct FactSources {
    pub(super) sessions: Arc<AtomicU64>,
    /// Weak, because Raft reads it and the queue refers to Raft: neither would end otherwise.
    pub(super) queue: OnceLock<WeakQueueHandle>,
    pub(super) usages: OnceLock<UsageTracker>,
    pub(super) fronts: OnceLock<FrontReports>,
    pub(super) last_backup: LastBackup,
    pub(super) copies: CopyReport,
    pub(super) evidence: OnceLock<EvidenceReader>,
    pub(super) pickup: PickupReport,
    pub(super) intake: Intake,
    pub(super) jobs: Jobs,
    pub(super) directories: ServerHealth,
    pub(super) alerts: AlertResults,
    pub(super) records: Arc<Mutex<JournalTrouble>>,
    /// Where a repair has kept the damaged spool; empty: nowhere.
    pub(super) damaged_spool: watch::Sender<String>,
    readiness: watch::Receiver<PushedReadiness>,
    mail: watch::Receiver<MailFacts>,
    dialer: Dialer,
}

impl FactSources {
    pub(super) async fn load(
        data_dir: &Path,
        readiness: watch::Receiver<PushedReadiness>,
        mail: watch::Receiver<MailFacts>,
        dialer: Dialer,
    ) -> Self {
        let backup_file = data_dir.join("last-backup");
        Self {
            sessions: Arc::default(),
            queue: OnceLock::new(),
            usages: OnceLock::new(),
            fronts: OnceLock::new(),
            last_backup: run_blocking(move || LastBackup::load(backup_file)).await,
            copies: CopyReport::default(),
            evidence: OnceLock::new(),
            pickup: PickupReport::default(),
            intake: Intake::default(),
            jobs: Jobs::default(),
            directories: ServerHealth::default(),
            alerts: AlertResults::default(),
            records: Arc::default(),
            damaged_spool: watch::Sender::new(String::new()),
            readiness,
            mail,
            dialer,
        }
    }

    /// A function that returns the current facts.
    pub(super) fn reader(self: &Arc<Self>) -> Arc<dyn Fn() -> LocalFacts + Send + Sync> {
        let sources = Arc::clone(self);
        Arc::new(move || sources.read())
    }

    fn read(&self) -> LocalFacts {
        let PushedReadiness { ready, reason, .. } = self.readiness.borrow().clone();
        let queue = self.queue.get().and_then(WeakQueueHandle::upgrade);
        let mut copies = self.copies.latest();
        self.evidence.get().inspect(|evidence| evidence.refresh(&mut copies));
        LocalFacts {
            ready,
            reason,
            sessions: self.sessions.load(Ordering::Relaxed),
            queued: queue.as_ref().map_or(0, |queue| queue.len() as u64),
            quarantined: queue.as_ref().map_or(0, QueueHandle::quarantined),
            version: env!("CARGO_PKG_VERSION").to_owned(),
            trust: self.dialer.trust(),
            backup_at_ms: self.last_backup.at_ms(),
            shared_addresses: self.usages.get().map(shared_addresses).unwrap_or_default(),
            seen_addresses: self.usages.get().map(seen_addresses).unwrap_or_default(),
            copies,
            mail: self.mail_facts(queue.as_ref()),
        }
    }

    fn mail_facts(&self, queue: Option<&QueueHandle>) -> MailFacts {
        let mut mail = MailFacts { pickup: self.pickup.folders(), ..self.mail.borrow().clone() };
        mail.directories = self.directories.troubles();
        mail.alerts = self.alerts.all();
        mail.jobs = self.jobs.failing();
        self.intake.tell(&mut mail);
        let records = self.records.lock().unwrap_or_else(PoisonError::into_inner).clone();
        (mail.records_error, mail.records_set_aside) = (records.error, records.set_aside);
        if let Some(fronts) = self.fronts.get() {
            fronts.add_to(&mut mail);
        }
        mail.damaged_spool.clone_from(&self.damaged_spool.borrow());
        if let Some(queue) = queue {
            let kept = queue.kept();
            (mail.kept, mail.kept_newest_ms, mail.evicted) = (kept.messages, kept.newest_ms, queue.evicted().messages);
            queue.tell_flow(&mut mail);
            mail.held = queue.held();
            let outbound = queue.outbound();
            mail.without_dnssec = outbound.without_dnssec().unwrap_or_default();
            mail.unread_policy = outbound.unread_policy().unwrap_or_default();
            mail.lacks_authorities = outbound.tls.lacks_authorities;
        }
        mail
    }
}

/// Addresses that many devices seem to share.
fn shared_addresses(usages: &UsageTracker) -> Vec<SharedAddress> {
    let count = |number: usize| u32::try_from(number).unwrap_or(u32::MAX);
    let found = usages.addresses().list(now_ms()).into_iter();
    let told = found.map(|found| SharedAddress {
        address: found.source.to_string(),
        connector: found.connector.to_string(),
        range: found.range.to_string(),
        names: count(found.names),
        senders: count(found.senders),
    });
    told.collect()
}

/// What this node has seen of addresses that may be shared.
fn seen_addresses(usages: &UsageTracker) -> Vec<SeenAddress> {
    let seen = usages.addresses().seen(now_ms()).into_iter().map(|seen| SeenAddress {
        address: seen.source.to_string(),
        connector: seen.connector.to_string(),
        range: seen.range.to_string(),
        names: seen.names,
        senders: seen.senders,
    });
    seen.collect()
}
