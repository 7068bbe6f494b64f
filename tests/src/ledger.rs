//! Compares acknowledged messages with those that arrived.

use std::collections::BTreeMap;
use std::time::Duration;

use crate::Harm;
use crate::cluster::TestCluster;
use crate::wait::until;

/// Deliveries that a lost node had under way, at most: nine on each connection to the only next hop.
const UNDER_WAY_MAX: usize = 9 * 20;

/// Panics if more messages have arrived twice than `docs/durability.md` allows for so many faults of nodes.
#[track_caller]
pub fn demand_few_repeats(twice: usize, faults: usize) {
    Harm::Repeated.rule_out(|| assert!(twice <= faults * UNDER_WAY_MAX, "REPEATED: {twice} arrived twice"));
}

/// Ids of messages that got a `250` after the mail data.
#[derive(Default)]
pub struct Ledger {
    promised: Vec<String>,
}

impl Ledger {
    pub fn promise(&mut self, id: String) {
        self.promised.push(id);
    }

    pub fn promised(&self) -> usize {
        self.promised.len()
    }

    /// Waits until every acknowledged message is in the sink. Returns how many arrived more than once.
    #[track_caller]
    pub fn settle(&self, cluster: &TestCluster, deadline: Duration) -> usize {
        self.settle_except(cluster, deadline, |_| false).0
    }

    /// As [`Self::settle`], but messages for which `may_be_lost` is true need not arrive. Also returns how many did
    /// not.
    #[track_caller]
    pub fn settle_except(
        &self,
        cluster: &TestCluster,
        deadline: Duration,
        may_be_lost: impl Fn(&str) -> bool,
    ) -> (usize, usize) {
        let mut missing = Vec::new();
        let began = std::time::Instant::now();
        until(deadline + Duration::from_secs(1), "the ledger is settled", || {
            let arrived = arrived(cluster);
            let absent = self.promised.iter().filter(|id| !arrived.contains_key(*id) && !may_be_lost(id));
            missing = absent.cloned().collect();
            (missing.is_empty() || began.elapsed() > deadline).then_some(())
        });
        Harm::Lost.rule_out(|| {
            assert!(
                missing.is_empty(),
                "LOST {} of {} promised messages: {missing:?}",
                missing.len(),
                self.promised.len()
            );
        });
        let arrived = arrived(cluster);
        let copies: Vec<usize> = self.promised.iter().map(|id| arrived.get(id).copied().unwrap_or(0)).collect();
        let twice = copies.iter().map(|copies| copies.saturating_sub(1)).sum();
        (twice, copies.iter().filter(|copies| **copies == 0).count())
    }
}

/// How often each id was delivered to the sink.
fn arrived(cluster: &TestCluster) -> BTreeMap<String, usize> {
    let mut counts = BTreeMap::new();
    for message in cluster.deliveries() {
        let id = message.lines().find_map(|line| line.strip_prefix("Message-ID: <")?.strip_suffix("@device.example>"));
        if let Some(id) = id {
            *counts.entry(id.to_owned()).or_default() += 1;
        }
    }
    counts
}
