//! Quotas: recipients per hour and day, for each login or else address. A recipient counts for 60 to 65 minutes, and
//! for 24 to 26 hours. Held recipients count too, so a flood stays held for as long as it lasts.

use std::collections::BTreeSet;
use std::net::IpAddr;
use std::sync::Arc;

use super::{ClusterCounts, CountKey, CountValue, Own};
use crate::connector::{OverQuota, ReceiveConnector, canonical_ip, ipv6_network};
use crate::credential::Credential;
use crate::limits::Window;

/// So many times the quota is held. Then the client is deferred.
pub const HELD_QUOTAS_MAX: u32 = 10;

/// The quota of a connector or a credential. 0 is no limit.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Quota {
    pub per_hour: u32,
    pub per_day: u32,
    pub over: OverQuota,
}

impl Quota {
    #[must_use]
    pub fn of_connector(connector: &ReceiveConnector) -> Option<Self> {
        Self::new(connector.recipients_per_hour, connector.recipients_per_day, connector.over_quota)
    }

    #[must_use]
    pub fn of_credential(credential: &Credential) -> Option<Self> {
        let [per_hour, per_day] =
            [credential.recipients_per_hour, credential.recipients_per_day].map(Option::unwrap_or_default);
        Self::new(per_hour, per_day, credential.over_quota)
    }

    fn new(per_hour: u32, per_day: u32, over: OverQuota) -> Option<Self> {
        (per_hour > 0 || per_day > 0).then_some(Self { per_hour, per_day, over })
    }
}

/// Whose recipients are counted together, and against which quota.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct QuotaAccount {
    /// `connector/NAME` or `credential/NAME`.
    pub owner: Arc<str>,
    /// `login/NAME`, or `address/` and an address or an IPv6 /64.
    pub client: Arc<str>,
    pub quota: Quota,
}

impl QuotaAccount {
    /// The account of a client; `None` if it has no quota. `login` is its user name, with the credential that applies.
    #[must_use]
    pub fn of(connector: &ReceiveConnector, source: IpAddr, login: Option<(&str, &Credential)>) -> Option<Self> {
        let own = login.and_then(|(_, credential)| Some((credential, Quota::of_credential(credential)?)));
        let (owner, quota) = match own {
            Some((credential, quota)) => (format!("credential/{}", credential.user), quota),
            None => Quota::of_connector(connector).map(|quota| (format!("connector/{}", connector.name), quota))?,
        };
        let client = Self::client_of(source, login.map(|(user, _)| user));
        Some(Self { owner: owner.into(), client: client.into(), quota })
    }

    /// The client of a message: its login, or else its address.
    #[must_use]
    pub fn client_of(source: IpAddr, user: Option<&str>) -> String {
        user.map_or_else(|| Self::address(source), Self::login)
    }

    /// The client of an address. An IPv6 host can use every address of its /64.
    #[must_use]
    pub fn address(source: IpAddr) -> String {
        ipv6_network(source)
            .map_or_else(|| format!("address/{}", canonical_ip(source)), |network| format!("address/{network}/64"))
    }

    #[must_use]
    pub fn login(user: &str) -> String {
        format!("login/{user}")
    }

    fn keys(&self) -> [CountKey; 2] {
        let (owner, client) = (Arc::clone(&self.owner), Arc::clone(&self.client));
        [
            CountKey::QuotaOfHour { owner: Arc::clone(&owner), client: Arc::clone(&client) },
            CountKey::QuotaOfDay { owner, client },
        ]
    }
}

/// What an account has used of its quota.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct QuotaUse {
    pub quota: Quota,
    pub hour: u32,
    pub day: u32,
}

impl QuotaUse {
    /// Used recipients, limit and period of each limit that is set, the day first.
    fn periods(&self) -> impl Iterator<Item = (u32, u32, &'static str)> {
        let all = [(self.day, self.quota.per_day, "day"), (self.hour, self.quota.per_hour, "hour")];
        all.into_iter().filter(|(_, limit, _)| *limit > 0)
    }

    /// Recipients until the nearer limit.
    #[must_use]
    pub fn left(&self) -> u32 {
        self.periods().map(|(used, limit, _)| limit.saturating_sub(used)).min().unwrap_or(u32::MAX)
    }

    /// The fuller period, in percent.
    #[must_use]
    pub fn percent(&self) -> u64 {
        self.periods().map(|(used, limit, _)| u64::from(used) * 100 / u64::from(limit)).max().unwrap_or(0)
    }

    /// Which limit is reached, in words.
    #[must_use]
    pub fn reached(&self) -> Option<String> {
        let (used, limit, period) = self.periods().find(|(used, limit, _)| used >= limit)?;
        Some(format!("{used} recipients in the last {period}, and the quota is {limit}"))
    }

    /// What happens to the next message; `None`: it is within the quota.
    #[must_use]
    pub fn action(&self) -> Option<OverQuota> {
        let is_full = |(used, limit, _): (u32, u32, _)| used / (HELD_QUOTAS_MAX + 1) >= limit;
        match self.quota.over {
            _ if self.left() > 0 => None,
            OverQuota::Hold if self.periods().next().is_some_and(is_full) => Some(OverQuota::Defer),
            action => Some(action),
        }
    }
}

impl CountKey {
    /// Owner and client, if this counts for a quota.
    pub(super) fn quota(&self) -> Option<(&Arc<str>, &Arc<str>)> {
        match self {
            Self::QuotaOfHour { owner, client } | Self::QuotaOfDay { owner, client } => Some((owner, client)),
            _ => None,
        }
    }
}

impl ClusterCounts {
    #[must_use]
    pub fn quota_use(&self, account: &QuotaAccount, now_ms: u64) -> QuotaUse {
        let [hour, day] = account.keys().map(|key| self.sum(&key, now_ms));
        QuotaUse { quota: account.quota, hour, day }
    }

    /// Counts the recipients of an accepted message.
    pub fn add_to_quota(&mut self, account: &QuotaAccount, recipients: u32, now_ms: u64) {
        for key in account.keys() {
            let at_ms = key.window_ms(now_ms);
            self.change(key, CountValue::Messages(Window::default()), now_ms, |own| {
                if let CountValue::Messages(window) = &mut own.value {
                    window.add_many(at_ms, recipients);
                }
            });
        }
    }

    /// Owner and client of everything that any node has counted for a quota.
    #[must_use]
    pub fn quota_clients(&self) -> BTreeSet<(Arc<str>, Arc<str>)> {
        let keys = self.own.keys().chain(self.others.values().flat_map(|other| other.values.keys()));
        keys.filter_map(CountKey::quota).map(|(owner, client)| (Arc::clone(owner), Arc::clone(client))).collect()
    }

    /// Forgets what a client has used, also on nodes that no longer report.
    pub fn reset_quota(&mut self, client: &str, now_ms: u64) {
        let is_meant = |key: &CountKey| key.quota().is_some_and(|(_, known)| **known == *client);
        self.others.values_mut().for_each(|other| other.values.retain(|key, _| !is_meant(key)));
        let own: BTreeSet<CountKey> = self.own.keys().filter(|key| is_meant(key)).cloned().collect();
        for key in own {
            self.change_known(&key, now_ms, |own: &mut Own| {
                (own.value, own.earlier) = (CountValue::Messages(Window::default()), None);
            });
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const MINUTE: u64 = 60_000;
    const HOUR: u64 = 60 * MINUTE;

    fn account(per_hour: u32, per_day: u32, source: &str) -> QuotaAccount {
        let connector = ReceiveConnector {
            recipients_per_hour: per_hour,
            recipients_per_day: per_day,
            ..ReceiveConnector::new("c")
        };
        QuotaAccount::of(&connector, source.parse().unwrap(), None).unwrap()
    }

    fn tell(from: &ClusterCounts, epoch: u64, to: &mut ClusterCounts, now_ms: u64) -> Vec<(CountKey, Window)> {
        to.handle_report("n1", epoch, true, from.report(0, 100, now_ms).entries, 100, now_ms)
    }

    #[test]
    fn windows_slide_over_an_hour_and_a_day() {
        let (mut counts, account) = (ClusterCounts::default(), account(10, 15, "10.0.0.7"));
        counts.add_to_quota(&account, 10, 0);
        let mut at = |now_ms, more| {
            counts.sweep(now_ms);
            counts.add_to_quota(&account, more, now_ms);
            counts.quota_use(&account, now_ms).left()
        };
        assert_eq!([at(59 * MINUTE, 0), at(66 * MINUTE, 0), at(3 * HOUR, 5)], [0, 5, 0]);
        assert_eq!([at(24 * HOUR - 1, 0), at(26 * HOUR, 0)], [0, 10]);
    }

    #[test]
    fn ten_times_the_quota_is_held() {
        for (account, last_held) in [(account(100, 0, "10.0.0.7"), 1099), (account(100, 300, "10.0.0.7"), 3299)] {
            let action = |used| QuotaUse { quota: account.quota, hour: used, day: used }.action();
            let expected = [None, Some(OverQuota::Hold), Some(OverQuota::Hold), Some(OverQuota::Defer)];
            assert_eq!([99, 100, last_held, last_held + 1].map(action), expected);
        }
    }

    #[test]
    fn an_ipv6_network_is_one_client() {
        assert_eq!(account(1, 0, "2001:db8::1"), account(1, 0, "2001:db8::2"));
        assert_ne!(account(1, 0, "2001:db8::1"), account(1, 0, "2001:db8:0:1::1"));
        assert_eq!(account(1, 0, "::ffff:10.0.0.7"), account(1, 0, "10.0.0.7"));
    }

    #[test]
    fn counts_outlive_a_node_and_come_back_once() {
        let (account, [mut first, mut second]) = (account(0, 100, "10.0.0.7"), <[ClusterCounts; 2]>::default());
        first.add_to_quota(&account, 40, 0);
        tell(&first, 1, &mut second, 0);
        second.sweep(20 * HOUR);
        assert_eq!(second.quota_use(&account, 20 * HOUR).day, 40);

        // Another node has the same recipients in the next slot.
        let mut restarted = ClusterCounts::default();
        for ages in [&[40][..], &[0, 40]] {
            let [_, key] = account.keys();
            restarted.restore(vec![(key, Window::of_ages(0, ages))], 0);
        }
        assert_eq!(restarted.quota_use(&account, 0).day, 40);
        [&mut restarted, &mut second].into_iter().for_each(|counts| counts.reset_quota(&account.client, 0));
        assert_eq!([restarted, second].map(|counts| counts.quota_use(&account, 0).day), [0, 0]);
    }
}
