//! Counts connections to the mail servers of each domain by UTC day, for the reports that domains ask for (RFC 8460
//! §4).

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::path::{Path, PathBuf};
use std::sync::{Mutex, MutexGuard, PoisonError};

use posthouse_runtime::durable_file::{self, Access};
use posthouse_runtime::shutdown::run_blocking;
use serde::{Deserialize, Serialize};

/// The file in the data directory.
const FILE: &str = "tls-reports.json";
pub(super) const DAY_MS: i64 = 24 * 3600 * 1000;
/// Days that are kept if their reports cannot be sent.
const DAYS_MAX: usize = 3;
/// Domains that are counted on one day.
const REPORT_DOMAINS_MAX: usize = 10_000;
/// Policies of one domain on one day.
const POLICIES_MAX: usize = 5;
/// Kinds of failures with one policy. Others only count.
const FAILURES_MAX: usize = 20;

/// What went wrong, as RFC 8460 §4.3 names it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub(crate) enum Failure {
    StarttlsNotSupported,
    CertificateHostMismatch,
    CertificateExpired,
    CertificateNotTrusted,
    DnssecInvalid,
    StsPolicyFetchError,
    StsPolicyInvalid,
    StsWebpkiInvalid,
    #[serde(rename = "validation-failure")]
    Validation,
}

/// The kind of a policy, as RFC 8460 §4.2 names it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub(super) enum PolicyKind {
    Tlsa,
    Sts,
    NoPolicyFound,
}

/// The policy that applied to a connection.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct CountedPolicy {
    pub(super) kind: PolicyKind,
    /// As it was published.
    pub(super) lines: Vec<String>,
    pub(super) mx: Vec<String>,
}

/// A connection that failed, or would have if its policy was enforced.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct FailedSession {
    pub(super) failure: Failure,
    pub(super) host: String,
    pub(super) ip: IpAddr,
    pub(super) own_ip: Option<IpAddr>,
    pub(super) reason: String,
}

/// The connections with one policy.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct PolicyCounts {
    pub(super) policy: CountedPolicy,
    pub(super) succeeded: u64,
    pub(super) failed: u64,
    pub(super) failures: Vec<(FailedSession, u64)>,
}

/// By day since 1970, then by domain.
type Days = BTreeMap<i64, BTreeMap<String, Vec<PolicyCounts>>>;

/// The counts of this node.
pub(super) struct Tally {
    counted: Mutex<Counted>,
    path: Option<PathBuf>,
}

struct Counted {
    days: Days,
    /// Since they were written.
    is_changed: bool,
}

impl Tally {
    /// Reads the counts in `directory`. Without one, they are only in memory.
    pub(super) fn open(directory: Option<&Path>) -> Self {
        let path = directory.map(|directory| directory.join(FILE));
        let read = path.as_ref().and_then(|path| std::fs::read(path).ok());
        let days = read.and_then(|text| serde_json::from_slice(&text).ok()).unwrap_or_default();
        Self { counted: Mutex::new(Counted { days, is_changed: false }), path }
    }

    fn counted(&self) -> MutexGuard<'_, Counted> {
        self.counted.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Counts a connection.
    pub(super) fn note(&self, now_ms: i64, domain: &str, policy: CountedPolicy, failed: Option<FailedSession>) {
        let (mut counted, today) = (self.counted(), now_ms.div_euclid(DAY_MS));
        counted.is_changed = true;
        counted.days.entry(today).or_default();
        while counted.days.len() > DAYS_MAX {
            counted.days.pop_first();
        }
        let Some(day) = counted.days.get_mut(&today) else { return };
        if day.len() >= REPORT_DOMAINS_MAX && !day.contains_key(domain) {
            return;
        }
        let policies = day.entry(domain.to_owned()).or_default();
        let place = policies.iter().position(|one| one.policy == policy);
        let place = match place {
            Some(place) => place,
            None if policies.len() >= POLICIES_MAX => return,
            None => {
                policies.push(PolicyCounts { policy, succeeded: 0, failed: 0, failures: Vec::new() });
                policies.len() - 1
            }
        };
        let counts = &mut policies[place];
        let Some(failed) = failed else {
            counts.succeeded += 1;
            return;
        };
        counts.failed += 1;
        if let Some((_, count)) = counts.failures.iter_mut().find(|(known, _)| *known == failed) {
            *count += 1;
        } else if counts.failures.len() < FAILURES_MAX {
            counts.failures.push((failed, 1));
        }
    }

    /// The days that have ended, with their domains.
    pub(super) fn ended(&self, now_ms: i64) -> Vec<(i64, String)> {
        let counted = self.counted();
        let ended = counted.days.range(..now_ms.div_euclid(DAY_MS));
        ended.flat_map(|(day, domains)| domains.keys().map(|domain| (*day, domain.clone()))).collect()
    }

    pub(super) fn of(&self, day: i64, domain: &str) -> Vec<PolicyCounts> {
        self.counted().days.get(&day).and_then(|domains| domains.get(domain)).cloned().unwrap_or_default()
    }

    pub(super) fn remove(&self, day: i64, domain: &str) {
        let mut counted = self.counted();
        let Some(domains) = counted.days.get_mut(&day) else { return };
        domains.remove(domain);
        if domains.is_empty() {
            counted.days.remove(&day);
        }
        counted.is_changed = true;
    }

    /// Writes the counts if they have changed.
    pub(super) async fn save(&self) {
        let Some(path) = self.path.clone() else { return };
        let text = {
            let mut counted = self.counted();
            if !std::mem::take(&mut counted.is_changed) {
                return;
            }
            serde_json::to_vec(&counted.days)
        };
        let written = run_blocking(move || durable_file::replace(&path, Access::Umask, &text?)).await;
        if let Err(error) = written {
            tracing::warn!(%error, "the counts for TLS reports cannot be written");
        }
    }
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use super::*;

    fn no_policy() -> CountedPolicy {
        CountedPolicy { kind: PolicyKind::NoPolicyFound, lines: vec![], mx: vec![] }
    }

    fn failed(host: &str) -> FailedSession {
        FailedSession {
            failure: Failure::Validation,
            host: host.to_owned(),
            ip: "192.0.2.1".parse().unwrap(),
            own_ip: None,
            reason: String::new(),
        }
    }

    #[tokio::test]
    async fn days_are_counted_apart_and_survive_a_restart() {
        let dir = tempfile::tempdir().unwrap();
        let tally = Tally::open(Some(dir.path()));
        for (now_ms, failure) in
            [(1, None), (DAY_MS - 1, Some(failed("a"))), (DAY_MS - 1, Some(failed("a"))), (DAY_MS, None)]
        {
            tally.note(now_ms, "x.example", no_policy(), failure);
        }
        tally.save().await;
        let tally = Tally::open(Some(dir.path()));
        assert!(tally.ended(DAY_MS - 1).is_empty());
        assert_eq!(tally.ended(DAY_MS), [(0, "x.example".to_owned())]);
        let counts = tally.of(0, "x.example");
        assert_eq!((counts.len(), counts[0].succeeded, counts[0].failed), (1, 1, 2));
        assert_eq!(counts[0].failures, [(failed("a"), 2)]);
        tally.remove(0, "x.example");
        assert_eq!((tally.ended(DAY_MS).len(), tally.ended(2 * DAY_MS).len()), (0, 1));
    }

    #[test]
    fn counts_are_bounded() {
        let tally = Tally::open(None);
        for index in 0..REPORT_DOMAINS_MAX + 5 {
            tally.note(0, &format!("d{index}.example"), no_policy(), None);
        }
        assert_eq!(tally.ended(DAY_MS).len(), REPORT_DOMAINS_MAX);
        for index in 0..FAILURES_MAX + 5 {
            tally.note(0, "d0.example", no_policy(), Some(failed(&index.to_string())));
        }
        let counts = tally.of(0, "d0.example");
        assert_eq!((counts[0].failures.len(), counts[0].failed as usize), (FAILURES_MAX, FAILURES_MAX + 5));
        for day in 1..10 {
            tally.note(day * DAY_MS, "x.example", no_policy(), Some(failed("a")));
        }
        assert_eq!(tally.ended(10 * DAY_MS).len(), DAYS_MAX);
    }
}
