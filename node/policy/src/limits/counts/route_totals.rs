//! Divides the totals of a route, connections, messages and recipients, between the nodes. Each node reports what it
//! uses and how many messages wait, and takes its share by need.
//!
//! A node that has just begun to need a share uses an equal part for a moment, until the others know of it. The equal
//! part of a node that does not answer stays reserved, because it may still be sending. So the totals hold, except for
//! what changes between two reports.

use std::sync::Arc;

use super::{ClusterCounts, CountKey, CountValue, SILENT_MS};

/// After this time all nodes that answer know that this one needs a share.
const KNOWN_AFTER_MS: u64 = 600;
/// Totals smaller than the number of nodes go round: how long each node has its turn.
const TURN_MS: i64 = 10_000;

/// What a node needs for one destination of a route with totals.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct RouteDemand<'a> {
    /// The route, with the recipient domain if it delivers by MX.
    pub destination: &'a str,
    /// The route's `max_connections_total`.
    pub connections_total: Option<u32>,
    /// The route's `rate_per_minute_total`.
    pub rate_total: Option<u32>,
    /// The route's `rate_per_hour_total`.
    pub hour_total: Option<u32>,
    /// The route's `recipients_per_day_total`.
    pub day_total: Option<u32>,
    /// Open connections of this node.
    pub connections: u32,
    /// Messages that wait or are being sent.
    pub messages: u32,
    /// Messages that were sent since the last call.
    pub sent: u32,
    /// Recipients that were accepted since the last call.
    pub recipients: u32,
    /// Unix milliseconds, the same on all nodes: for the turns.
    pub wall_ms: i64,
}

/// What a node may use until the next call.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct RouteShare {
    /// Open connections.
    pub connections: u32,
    /// Messages to send.
    pub messages: u32,
    /// Recipients to send to, those of running attempts included.
    pub recipients: u32,
    /// All nodes together have reached the total of a day.
    pub is_day_used_up: bool,
}

impl RouteShare {
    pub const UNLIMITED: Self =
        Self { connections: u32::MAX, messages: u32::MAX, recipients: u32::MAX, is_day_used_up: false };
}

/// What one node uses of one total, and what it could use.
#[derive(Clone, Copy, Debug)]
struct Use {
    used: u32,
    wanted: u32,
    /// It sends no reports.
    is_silent: bool,
}

impl ClusterCounts {
    /// Reports what `node` needs, and returns its share. `members` are the names of all nodes, in the same order
    /// everywhere.
    pub fn share_route(&mut self, members: &[&str], node: &str, demand: &RouteDemand<'_>, now_ms: u64) -> RouteShare {
        let destination = self.name(demand.destination);
        let connections = CountKey::RouteConnections { destination: Arc::clone(&destination) };
        let waiting = CountKey::RouteWaiting { destination: Arc::clone(&destination) };
        let sent = CountKey::RouteMessages { destination: Arc::clone(&destination) };
        let of_hour = CountKey::RouteMessagesOfHour { destination: Arc::clone(&destination) };
        self.set_open(&connections, demand.connections, now_ms);
        self.set_open(&waiting, demand.messages, now_ms);
        let of_day = CountKey::RouteRecipientsOfDay { destination: Arc::clone(&destination) };
        let added = [
            (&sent, demand.sent),
            (&of_hour, demand.hour_total.map_or(0, |_| demand.sent)),
            (&of_day, demand.day_total.map_or(0, |_| demand.recipients)),
        ];
        for (key, count) in added.into_iter().filter(|(_, count)| *count > 0) {
            let at_ms = key.window_ms(now_ms);
            self.change(key.clone(), CountValue::Messages(super::Window::default()), now_ms, |own| {
                if let CountValue::Messages(window) = &mut own.value {
                    window.add_many(at_ms, count);
                }
            });
        }
        if demand.connections == 0 && demand.messages == 0 {
            self.needed_since.remove(&destination);
            return RouteShare::default();
        }
        let needed_since = *self.needed_since.entry(destination).or_insert(now_ms);
        let is_known = now_ms.saturating_sub(needed_since) >= KNOWN_AFTER_MS;
        let own = members.iter().position(|name| *name == node).unwrap_or_default();
        let turn = usize::try_from(demand.wall_ms.max(0) / TURN_MS).unwrap_or_default();
        let share = |total: Option<u32>, used: &CountKey, wants_more: bool| {
            let Some(total) = total else { return u32::MAX };
            let uses = members.iter().map(|name| {
                let count = |key: &CountKey| match *name == node {
                    true => self.own_count(key, now_ms),
                    false => self.count_of(name, key, now_ms),
                };
                let (used, messages) = (count(used), count(&waiting));
                // Messages that were sent count as needed, so that a node keeps what it has used.
                let wanted = if wants_more { messages.saturating_add(used) } else { messages.max(used) };
                Use { used, wanted, is_silent: *name != node && self.is_silent(name, now_ms) }
            });
            share_of(total, &uses.collect::<Vec<_>>(), own, turn, is_known)
        };
        let messages = |total: Option<u32>, sent: &CountKey| match share(total, sent, true) {
            u32::MAX => u32::MAX,
            share => share.saturating_sub(self.own_count(sent, now_ms)),
        };
        // A day is too long to reserve the part of a silent node: its last report counts, and the rest is divided.
        let left = demand.day_total.map_or(u32::MAX, |total| total.saturating_sub(self.sum(&of_day, now_ms)));
        let needs = |name: &&&str| **name == node || !is_known || self.count_of(name, &waiting, now_ms) > 0;
        let place = members[..own].iter().filter(needs).count();
        RouteShare {
            recipients: demand
                .day_total
                .map_or(left, |_| equal_part(left, members.iter().filter(needs).count(), place, turn)),
            is_day_used_up: left == 0,
            connections: share(demand.connections_total, &connections, false),
            messages: messages(demand.rate_total, &sent).min(messages(demand.hour_total, &of_hour)),
        }
    }

    /// Sets a count of this node. One that stays the same is not reported again.
    pub fn set_open(&mut self, key: &CountKey, count: u32, now_ms: u64) {
        let known = self.own.get(key).map(|own| own.value);
        if known != Some(CountValue::Open(count)) && !(known.is_none() && count == 0) {
            self.change(key.clone(), CountValue::Open(count), now_ms, |own| own.change_open(|_| count));
        }
    }

    fn is_silent(&self, node: &str, now_ms: u64) -> bool {
        self.others.get(node).is_none_or(|other| now_ms.saturating_sub(other.reported_ms) > SILENT_MS)
    }
}

/// What the node at `own` may use of `total`, what it uses already included.
fn share_of(total: u32, uses: &[Use], own: usize, turn: usize, is_known: bool) -> u32 {
    let equal = |place: usize| equal_part(total, uses.len(), place, turn);
    let silent = uses.iter().enumerate().filter(|(_, one)| one.is_silent);
    let reserved = silent.map(|(place, _)| equal(place)).fold(0, u32::saturating_add);
    // If the silent nodes have it all, one is better than none: messages must leave some time.
    let available = total.saturating_sub(reserved).max(1);
    let others = uses.iter().enumerate().filter(|(place, one)| *place != own && !one.is_silent);
    let used_by_others = others.map(|(_, one)| one.used).fold(0, u32::saturating_add);
    let part = if is_known { part_by_need(available, uses, own, turn) } else { equal(own).min(available) };
    part.min(available.saturating_sub(used_by_others))
}

/// The same for all nodes. What is left over goes round.
fn equal_part(total: u32, nodes: usize, place: usize, turn: usize) -> u32 {
    let nodes = nodes.max(1);
    let divisor = u32::try_from(nodes).unwrap_or(u32::MAX);
    let place = u32::try_from(place.wrapping_add(turn) % nodes).unwrap_or(u32::MAX);
    total / divisor + u32::from(place < total % divisor)
}

/// Nodes that need less than an equal part get that, and leave the rest to the others.
fn part_by_need(total: u32, uses: &[Use], own: usize, turn: usize) -> u32 {
    let wanted = |place: usize| uses[place].wanted.min(total);
    let mut order: Vec<usize> = (0..uses.len()).filter(|place| !uses[*place].is_silent).collect();
    order.sort_by_key(|place| (wanted(*place), place.wrapping_add(turn) % uses.len()));
    let (mut left, mut sharers) = (total, u32::try_from(order.len()).unwrap_or(u32::MAX));
    for place in order {
        let part = wanted(place).min(left / sharers.max(1));
        if place == own {
            return part;
        }
        (left, sharers) = (left - part, sharers.saturating_sub(1));
    }
    0
}

#[cfg(test)]
mod tests {
    use super::*;

    const NODES: [&str; 3] = ["n1", "n2", "n3"];

    /// Three nodes that exchange their reports when told to.
    struct Cluster {
        nodes: [ClusterCounts; 3],
        told: [u64; 3],
        now_ms: u64,
    }

    impl Cluster {
        fn new() -> Self {
            Self { nodes: std::array::from_fn(|_| ClusterCounts::default()), told: [0; 3], now_ms: 1_000_000 }
        }

        /// What each node may use. Each has the given connections and waiting messages.
        fn shares(&mut self, totals: (u32, u32), needs: [(u32, u32); 3], sent: [u32; 3]) -> [RouteShare; 3] {
            std::array::from_fn(|place| {
                let demand = RouteDemand {
                    destination: "out",
                    connections_total: Some(totals.0),
                    rate_total: Some(totals.1),
                    hour_total: None,
                    connections: needs[place].0,
                    messages: needs[place].1,
                    sent: sent[place],
                    ..RouteDemand::default()
                };
                self.nodes[place].share_route(&NODES, NODES[place], &demand, self.now_ms)
            })
        }

        /// The nodes in `talking` report to one another, and `ms` pass.
        fn exchange(&mut self, talking: &[usize], ms: u64) {
            self.now_ms += ms;
            for &from in talking {
                let report = self.nodes[from].report(self.told[from], 1000, self.now_ms);
                for &to in talking.iter().filter(|to| **to != from) {
                    self.nodes[to].handle_report(NODES[from], 1, false, report.entries.clone(), 1000, self.now_ms);
                }
                self.told[from] = report.version;
            }
        }
    }

    fn connections(shares: [RouteShare; 3]) -> [u32; 3] {
        shares.map(|share| share.connections)
    }

    #[test]
    fn connections_go_where_messages_wait_and_never_exceed_the_total() {
        let (mut cluster, all) = (Cluster::new(), [0, 1, 2]);
        cluster.exchange(&all, 200);
        let totals = (3, 1000);
        let one = [(0, 500), (0, 0), (0, 0)];
        assert_eq!(connections(cluster.shares(totals, one, [0; 3])), [1, 0, 0], "others may begin at the same moment");
        cluster.exchange(&all, 700);
        assert_eq!(connections(cluster.shares(totals, [(1, 500), (0, 0), (0, 0)], [0; 3])), [3, 0, 0]);

        cluster.shares(totals, [(3, 400), (0, 0), (0, 0)], [0; 3]);
        cluster.exchange(&all, 200);

        // Another node gets a message: the first one gives a connection back before the second one takes it.
        let busy = [(3, 400), (0, 1), (0, 0)];
        assert_eq!(connections(cluster.shares(totals, busy, [0; 3]))[1], 0, "all three are in use");
        cluster.exchange(&all, 700);
        assert_eq!(connections(cluster.shares(totals, busy, [0; 3])), [2, 0, 0]);
        let less = [(2, 400), (0, 1), (0, 0)];
        cluster.shares(totals, less, [0; 3]);
        cluster.exchange(&all, 200);
        assert_eq!(connections(cluster.shares(totals, less, [0; 3])), [2, 1, 0]);
    }

    #[test]
    fn share_of_a_silent_node_stays_reserved() {
        let mut cluster = Cluster::new();
        cluster.exchange(&[0, 1, 2], 200);
        let busy = [(1, 100), (1, 100), (1, 100)];
        cluster.shares((3, 30), busy, [0; 3]);
        for _ in 0..10 {
            cluster.exchange(&[0, 1], 700);
        }
        assert_eq!(connections(cluster.shares((3, 30), busy, [0; 3])), [1, 1, 1]);
        // A node without any report from the others still sends, over one connection.
        assert_eq!(connections(cluster.shares((1, 30), [(0, 9), (0, 9), (0, 9)], [0; 3]))[2], 1);
    }

    #[test]
    fn rate_is_a_total_of_the_last_minute() {
        let (mut cluster, all) = (Cluster::new(), [0, 1, 2]);
        cluster.exchange(&all, 200);
        let needs = [(1, 100), (1, 100), (0, 0)];
        let first = cluster.shares((3, 30), needs, [0; 3]);
        assert_eq!(first.map(|share| share.messages), [10, 10, 0], "a third each, until the others know");
        cluster.shares((3, 30), needs, [10, 10, 0]);
        cluster.exchange(&all, 700);
        let second = cluster.shares((3, 30), needs, [0; 3]);
        assert_eq!(second.map(|share| share.messages), [5, 5, 0]);
        cluster.shares((3, 30), needs, [5, 5, 0]);
        cluster.exchange(&all, 700);
        assert_eq!(cluster.shares((3, 30), needs, [0; 3]).map(|share| share.messages), [0; 3]);
        cluster.exchange(&all, 66_000);
        assert!(cluster.shares((3, 30), needs, [0; 3])[0].messages > 0, "a minute later");
    }

    #[test]
    fn hour_has_a_total_of_its_own() {
        let mut counts = ClusterCounts::default();
        let mut share = |sent, minutes: u64| {
            let demand = RouteDemand {
                destination: "out",
                connections_total: None,
                rate_total: Some(30),
                hour_total: Some(40),
                connections: 1,
                messages: 500,
                sent,
                ..RouteDemand::default()
            };
            let now_ms = 1_000_000 + minutes * 60_000;
            counts.sweep(now_ms);
            counts.share_route(&["n1"], "n1", &demand, now_ms).messages
        };
        assert_eq!([share(0, 0), share(30, 0), share(0, 2), share(10, 2)], [30, 0, 10, 0]);
        assert_eq!([share(0, 59), share(0, 66), share(0, 70)], [0, 30, 30]);
    }

    #[test]
    fn totals_below_the_number_of_nodes_go_round() {
        let busy = [Use { used: 0, wanted: 9, is_silent: false }; 3];
        let turns = (0..3).map(|turn| [0, 1, 2].map(|own| share_of(1, &busy, own, turn, true)));
        let turns: Vec<[u32; 3]> = turns.collect();
        assert!(turns.iter().all(|shares| shares.iter().sum::<u32>() == 1), "{turns:?}");
        assert!((0..3).all(|own| turns.iter().any(|shares| shares[own] == 1)), "{turns:?}");
    }

    #[test]
    fn what_is_no_longer_needed_is_reported_once() {
        let mut counts = ClusterCounts::default();
        let demand = RouteDemand {
            destination: "out",
            connections_total: Some(3),
            rate_total: None,
            hour_total: None,
            connections: 1,
            messages: 5,
            sent: 0,
            ..RouteDemand::default()
        };
        assert_eq!(
            counts.share_route(&["n1"], "n1", &demand, 0),
            RouteShare { connections: 3, ..RouteShare::UNLIMITED }
        );
        assert_eq!(counts.report(0, 10, 0).entries.len(), 2);
        let none = RouteDemand { connections: 0, messages: 0, ..demand };
        let version = counts.report(0, 10, 0).version;
        counts.share_route(&["n1"], "n1", &none, 10);
        assert_eq!(counts.report(version, 10, 10).entries.len(), 2);
        let version = counts.report(0, 10, 10).version;
        counts.share_route(&["n1"], "n1", &none, 20);
        assert!(counts.report(version, 10, 20).entries.is_empty());
    }

    #[test]
    fn a_day_counts_the_recipients_of_all_nodes() {
        let mut cluster = Cluster::new();
        let share = |cluster: &mut Cluster, place: usize, recipients| {
            let demand = RouteDemand {
                destination: "out",
                day_total: Some(90),
                messages: 5,
                recipients,
                ..RouteDemand::default()
            };
            cluster.nodes[place].sweep(cluster.now_ms);
            let share = cluster.nodes[place].share_route(&NODES, NODES[place], &demand, cluster.now_ms);
            (share.recipients, share.is_day_used_up)
        };
        assert_eq!([share(&mut cluster, 0, 0), share(&mut cluster, 1, 60)], [(30, false), (10, false)]);
        cluster.exchange(&[0, 1, 2], 700);
        assert_eq!(share(&mut cluster, 0, 0), (15, false), "two nodes divide the rest");
        cluster.exchange(&[0, 2], 23 * 3_600_000);
        assert_eq!([share(&mut cluster, 0, 0), share(&mut cluster, 0, 30)], [(30, false), (0, true)]);
        cluster.exchange(&[0, 2], 3 * 3_600_000);
        assert_eq!(share(&mut cluster, 0, 0), (60, false));
    }
}
