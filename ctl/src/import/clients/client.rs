//! What the logs say about one client address.

use std::collections::{BTreeMap, BTreeSet};

use jiff::Timestamp;

use super::message::{Access, Recipients, Tls};

/// EHLO names from which an address counts as a load balancer or source NAT. A server with a few services has fewer.
const SHARED_NAMES_MIN: usize = 10;

#[derive(Default)]
pub(super) struct Client {
    /// In the order of first appearance.
    pub(super) number: u32,
    pub(super) helos: BTreeSet<String>,
    pub(super) host_name: String,
    pub(super) connectors: BTreeSet<String>,
    /// First and last use.
    pub(super) used: Option<(Timestamp, Timestamp)>,
    pub(super) messages: u64,
    pub(super) recipients_inside: u64,
    pub(super) recipients_outside: u64,
    /// The log of some messages has neither sender nor recipients.
    pub(super) lacks_recipients: bool,
    pub(super) busiest_hour: u32,
    pub(super) busiest_day: u32,
    /// A log shows its own SMTP session, and not only a later hop.
    pub(super) has_connected: bool,
    pub(super) ways: BTreeMap<Access, Way>,
}

/// What a client has sent with one login on one port.
#[derive(Clone, Default)]
pub(super) struct Way {
    /// It has a message or a login.
    pub(super) is_used: bool,
    /// Empty if the logs do not show it.
    pub(super) tls: BTreeSet<Tls>,
    pub(super) senders: BTreeSet<String>,
    /// Only its examples.
    pub(super) recipients: Recipients,
    pub(super) largest_size: u64,
}

impl Client {
    pub(super) fn is_shared(&self) -> bool {
        self.helos.len() >= SHARED_NAMES_MIN
    }

    pub(super) fn name(&self) -> &str {
        self.helos.first().unwrap_or(&self.host_name)
    }

    /// Moves what tracking logs say to the logins that protocol logs show for this address. Otherwise a device that
    /// logs in would also be checked without its login, and get advice to relay without one.
    pub(super) fn join_ways(&mut self) {
        self.ways.retain(|_, way| way.is_used);
        for has_login in [true, false] {
            let unknown = Access::Unknown { has_login };
            let known = || self.ways.iter().filter(|(access, _)| matches!(access, Access::Known { .. }));
            let mut fitting: Vec<_> = known().filter(|(access, _)| access.has_login() == has_login).collect();
            // A login can be hidden behind any connector of a tracking log.
            if fitting.is_empty() && !has_login {
                fitting.extend(known());
            }
            let Some(way) = self.ways.get(&unknown).cloned() else { continue };
            let has_sender = |(_, known): &(&Access, &Way)| !known.senders.is_disjoint(&way.senders);
            let has_any_sender = fitting.iter().any(has_sender);
            fitting.retain(|known| !has_any_sender || has_sender(known));
            let targets: Vec<Access> = fitting.into_iter().map(|(access, _)| access.clone()).collect();
            if targets.is_empty() {
                continue;
            }
            self.ways.remove(&unknown);
            let placed = self.ways.iter().filter(|(access, _)| targets.contains(access));
            let placed: BTreeSet<String> = placed.flat_map(|(_, known)| known.senders.iter().cloned()).collect();
            for (_, known) in self.ways.iter_mut().filter(|(access, _)| targets.contains(access)) {
                known.senders.extend(way.senders.difference(&placed).cloned());
                known.largest_size = known.largest_size.max(way.largest_size);
                for (is_inside, address) in &way.recipients.examples {
                    if known.recipients.wants(*is_inside, address) {
                        known.recipients.examples.push((*is_inside, address.clone()));
                    }
                }
            }
        }
    }
}
