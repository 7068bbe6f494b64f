//! Refusals of clients, kept for days, so that an administrator finds out why a device was refused this morning. Each
//! is a log line and a record; those of a flood are only counted. Sessions never wait for it.

mod flood;
mod search;

use std::collections::{BTreeMap, HashSet};
use std::net::IpAddr;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex};

use metrics::{counter, describe_counter};
use posthouse_policy::connector::Exception;
use posthouse_storage::journal::{Entry, HOUR_MS, Kind};
use posthouse_storage::sums::{Count, Counts, Dimension, Sums};
use serde::{Deserialize, Serialize};

pub use search::RefusalFilter;

use super::devices::Devices;
use super::waiting::{Waiting, lock};
use flood::Flood;

/// Names of a dimension that refusals add to the reports of an hour. A stranger chooses them.
const NAMES_MAX: usize = 1000;
/// Refusals, by `result`: kept, flood (of an address or in a second too many), dropped (the disk is too slow or fails).
const REFUSALS: &str = "posthouse_refusals_total";

/// What was refused.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum RefusalKind {
    Connection,
    Command,
    Login,
    Tls,
}

impl RefusalKind {
    #[must_use]
    pub fn as_str(self) -> &'static str {
        match self {
            Self::Connection => "connection",
            Self::Command => "command",
            Self::Login => "login",
            Self::Tls => "tls",
        }
    }
}

/// A refusal, with what the client had said until then. Texts may be empty.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Refusal {
    pub at_ms: i64,
    pub kind: RefusalKind,
    pub source: IpAddr,
    pub session_id: String,
    /// The service that the client used, such as 25.
    pub port: u16,
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub connector: String,
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub front: String,
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub helo: String,
    /// The name that it logged in with, or tried to.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub user: String,
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub sender: String,
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub recipient: String,
    /// What the client read.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub reply: String,
    /// What the client was not told.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub cause: String,
    /// Refusals of the same address that were not kept, since the record before.
    #[serde(default, skip_serializing_if = "is_zero")]
    pub left_out: u32,
    /// The session was encrypted.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_tls: bool,
    /// The exception with which the client may get through.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub needs: Option<Exception>,
}

#[expect(clippy::trivially_copy_pass_by_ref, reason = "serde calls it so")]
fn is_zero(number: &u32) -> bool {
    *number == 0
}

/// The refusals of this node. Clones share them.
#[derive(Clone)]
pub struct Refusals {
    /// By their numbers.
    waiting: Arc<Waiting<u64, Option<Refusal>, 8192>>,
    count: Arc<AtomicU64>,
    flood: Arc<Mutex<Flood>>,
    devices: Devices,
    sums: Arc<Sums>,
    /// The hour, and the hashes of its names.
    names: Arc<Mutex<(i64, [HashSet<u64>; 5])>>,
    is_login: Arc<dyn Fn(&str) -> bool + Send + Sync>,
}

impl Refusals {
    /// `is_login` tells whether the cluster has a credential.
    #[must_use]
    pub fn new(devices: Devices, sums: Arc<Sums>, is_login: impl Fn(&str) -> bool + Send + Sync + 'static) -> Self {
        describe_counter!(REFUSALS, "Refusals of clients, by whether they were recorded.");
        for result in ["kept", "flood", "dropped"] {
            counter!(REFUSALS, "result" => result).absolute(0);
        }
        Self {
            waiting: Arc::default(),
            count: Arc::default(),
            flood: Arc::default(),
            devices,
            sums,
            names: Arc::default(),
            is_login: Arc::new(is_login),
        }
    }

    /// Logs and keeps a refusal, unless the client or all together cause too many.
    pub fn record(&self, refusal: Refusal) {
        self.devices.count_refusal(refusal.clone());
        self.count_for_reports(&refusal);
        let flood = lock(&self.flood).admit(refusal.source, refusal.at_ms);
        let Some(left_out) = flood else {
            counter!(REFUSALS, "result" => "flood").increment(1);
            return;
        };
        let refusal = Refusal { left_out, ..refusal };
        let Refusal { kind, source, session_id, port, connector, front, helo, user, sender, recipient, .. } = &refusal;
        tracing::info!(
            kind = kind.as_str(),
            source.addr = %source,
            session.id = session_id,
            port,
            connector,
            front,
            helo,
            user,
            sender,
            recipient,
            reply = refusal.reply,
            cause = refusal.cause,
            left_out,
            "refused"
        );
        let is_kept = self.waiting.change(self.count.fetch_add(1, Ordering::Relaxed), |place| *place = Some(refusal));
        counter!(REFUSALS, "result" => if is_kept { "kept" } else { "dropped" }).increment(1);
    }

    fn count_for_reports(&self, refusal: &Refusal) {
        let Refusal { user, connector, sender, recipient, .. } = refusal;
        let counts = Counts::of([(Count::Refused, 1), (Count::RefusedWithTls, refusal.is_tls.into())]);
        let device = refusal.source.to_canonical().to_string();
        // An unknown name may be a password in the wrong field.
        let login = if refusal.kind != RefusalKind::Login || (self.is_login)(user) { user.as_str() } else { "" };
        let names =
            [device.as_str(), login, connector, sender, recipient.rsplit_once('@').map_or("", |(_, domain)| domain)];
        let (known_hour, known) = &mut *lock(&self.names);
        if std::mem::replace(known_hour, refusal.at_ms / HOUR_MS) != *known_hour {
            *known = Default::default();
        }
        self.sums.count(refusal.at_ms, |hour| {
            hour.total.add(&counts);
            for ((dimension, name), known) in Dimension::ALL.into_iter().zip(names).zip(known) {
                let hash = xxhash_rust::xxh3::xxh3_64(name.as_bytes());
                let is_named = known.contains(&hash) || known.len() < NAMES_MAX && known.insert(hash);
                if is_named { hour.of(dimension, name) } else { hour.other(dimension) }.add(&counts);
            }
        });
    }

    /// Takes the refusals as entries. Returns whether some were dropped.
    pub(super) fn take(&self, entries: &mut Vec<Entry>) -> bool {
        let (waiting, has_dropped) = self.waiting.take();
        entries.extend(blocks(waiting.into_values().flatten()));
        has_dropped
    }
}

/// An entry for each second, with a line of JSON for each refusal.
pub(super) fn blocks(refusals: impl Iterator<Item = Refusal>) -> impl Iterator<Item = Entry> {
    let mut by_second = BTreeMap::<i64, Vec<u8>>::new();
    for refusal in refusals {
        let line = serde_json::to_string(&refusal).unwrap_or_default() + "\n";
        by_second.entry(refusal.at_ms / 1000 * 1000).or_default().extend_from_slice(line.as_bytes());
    }
    by_second.into_iter().map(|(at_ms, lines)| Entry::block(Kind::REFUSAL, at_ms, lines))
}
