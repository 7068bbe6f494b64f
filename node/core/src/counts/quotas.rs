//! Applies quotas to the messages of sessions and pickup folders.

use std::sync::Arc;

use metrics::{counter, describe_counter};
use posthouse_policy::connector::OverQuota;
use posthouse_policy::limits::{Quota, QuotaAccount, QuotaUse};
use posthouse_policy::state::ClusterState;
use posthouse_smtp::mail::{Reply, reply};

use super::Counts;

/// Messages over a quota, by connector and action.
const OVER_QUOTA: &str = "posthouse_inbound_over_quota_total";
/// With fewer recipients left, the other nodes learn of each message at once. A flood would pass many more between two
/// regular reports.
const URGENT_BELOW: u32 = 2000;

pub(super) fn describe_metrics() {
    describe_counter!(OVER_QUOTA, "Messages of clients that have used their quota, by connector and action.");
    for action in OverQuota::ALL {
        counter!(OVER_QUOTA, "connector" => "", "action" => action.as_str()).absolute(0);
    }
}

fn count_over(connector: &str, action: OverQuota) {
    counter!(OVER_QUOTA, "connector" => connector.to_owned(), "action" => action.as_str()).increment(1);
}

/// The quotas of the cluster, as this node knows them. Clones share them.
#[derive(Clone)]
pub struct Quotas {
    pub counts: Counts,
    /// Whether the disk has room for more held messages.
    pub may_hold: Arc<dyn Fn() -> bool + Send + Sync>,
}

impl Default for Quotas {
    fn default() -> Self {
        Self { counts: Counts::new(), may_hold: Arc::new(|| true) }
    }
}

impl Quotas {
    #[must_use]
    pub fn used(&self, account: &QuotaAccount) -> QuotaUse {
        let now_ms = self.counts.now_ms();
        self.counts.lock().quota_use(account, now_ms)
    }

    /// Decides at the beginning of a message, so that none is split.
    ///
    /// # Errors
    /// The reply, and its cause.
    pub fn admit(&self, connector: &str, account: &QuotaAccount) -> Result<(), (Reply, String)> {
        let Some((action, reply, cause)) = self.refusal(account) else { return Ok(()) };
        count_over(connector, action);
        Err((reply, cause))
    }

    /// How the next message would be refused, and why.
    #[must_use]
    pub fn refusal(&self, account: &QuotaAccount) -> Option<(OverQuota, Reply, String)> {
        let used = self.used(account);
        let (action, refusal, more) = match used.action() {
            Some(OverQuota::Reject) => (OverQuota::Reject, reply::quota_rejects(), ""),
            Some(OverQuota::Defer) if account.quota.over == OverQuota::Hold => {
                (OverQuota::Defer, reply::quota_defers(), "; ten times the quota is held already")
            }
            Some(OverQuota::Defer) => (OverQuota::Defer, reply::quota_defers(), ""),
            Some(OverQuota::Hold) if !(self.may_hold)() => {
                (OverQuota::Defer, reply::quota_defers(), "; the disk has no room for more held messages")
            }
            _ => return None,
        };
        Some((action, refusal, format!("quota of {}: {}{more}", account.owner, used.reached().unwrap_or_default())))
    }

    /// Decides at the end of a message. Returns why it is held, if it is.
    #[must_use]
    pub fn hold(&self, connector: &str, account: &QuotaAccount) -> Option<String> {
        let (reached, action) = (self.used(account).reached()?, account.quota.over);
        if matches!(action, OverQuota::Hold | OverQuota::Report) {
            count_over(connector, action);
        }
        (action == OverQuota::Hold).then(|| format!("quota of {}: {reached}", account.owner))
    }

    /// Counts the recipients of an accepted message.
    pub fn count(&self, account: &QuotaAccount, recipients: usize) {
        let (now_ms, mut counts) = (self.counts.now_ms(), self.counts.lock());
        let left = counts.quota_use(account, now_ms).left();
        counts.add_to_quota(account, u32::try_from(recipients).unwrap_or(u32::MAX), now_ms);
        if (1..URGENT_BELOW).contains(&left) {
            self.counts.shared.urgent.send_replace(());
        }
    }

    /// Every account that has used a quota which still exists, the fullest first.
    #[must_use]
    pub fn list(&self, state: &ClusterState) -> Vec<(QuotaAccount, QuotaUse)> {
        let quota = |owner: &str| match owner.split_once('/')? {
            ("connector", name) => Quota::of_connector(&state.connectors.get(name)?.value),
            (_, user) => Quota::of_credential(&state.credentials.get(user)?.value),
        };
        let clients = self.counts.lock().quota_clients();
        let accounts = clients
            .into_iter()
            .filter_map(|(owner, client)| Some(QuotaAccount { quota: quota(&owner)?, owner, client }));
        let mut all: Vec<_> =
            accounts.map(|account| (self.used(&account), account)).map(|(used, account)| (account, used)).collect();
        all.retain(|(_, used)| used.day > 0);
        all.sort_by_key(|(_, used)| std::cmp::Reverse(used.percent()));
        all
    }

    /// Forgets on this node what a client has used.
    pub fn reset(&self, client: &str) {
        let now_ms = self.counts.now_ms();
        self.counts.lock().reset_quota(client, now_ms);
    }
}
