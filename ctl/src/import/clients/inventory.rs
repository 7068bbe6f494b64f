//! Sums up the messages and logins of all logs by client address. A message counts once, however many logs have it.

use std::collections::{BTreeMap, BTreeSet, HashMap, HashSet};
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};

use jiff::Timestamp;
use posthouse_policy::connector::RemoteIpRange;

use super::bounds::{Bound, Bounds, LOG_CLIENTS_MAX, LOG_HOURLY_COUNTS_MAX, LOG_LOGINS_MAX, LOG_MESSAGES_MAX, key};
use super::client::Client;
use super::message::{Access, Message, OwnDomains, Source, Tls};

const HOUR_SECS: i64 = 3600;

pub(super) struct Inventory {
    pub(super) scope: Scope,
    pub(super) bounds: Bounds,
    /// Messages that programs on a Postfix server submitted with `sendmail`.
    pub(super) local_messages: u64,
    clients: HashMap<IpAddr, Client>,
    /// The recipients inside and outside that were counted for each message.
    counted: HashMap<u64, [u32; 2]>,
    /// Messages by the number of the client, and the hour since 1970.
    hours: HashMap<(u32, i32), u32>,
    servers: HashSet<IpAddr>,
    mailbox_users: HashSet<IpAddr>,
    /// By client: the messages that it has begun, less those that a line shows to have failed.
    begun: BTreeMap<IpAddr, i64>,
    periods: BTreeMap<LogKind, Period>,
}

/// What the command line asks for.
pub(super) struct Scope {
    pub(super) domains: OwnDomains,
    /// Empty: all addresses.
    pub(super) ranges: Vec<RemoteIpRange>,
    pub(super) since: Option<Timestamp>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum LogKind {
    Tracking,
    Protocol,
    Postfix,
    Iis,
}

/// The time that the logs of one kind cover.
pub(super) struct Period {
    pub(super) first: Timestamp,
    pub(super) last: Timestamp,
    /// The days since 1970 that have a line.
    pub(super) days: BTreeSet<i64>,
}

/// The result of all logs.
pub(super) struct Summary {
    pub(super) scope: Scope,
    pub(super) clients: BTreeMap<IpAddr, Client>,
    /// Addresses of the old servers that appear as clients.
    pub(super) servers: Vec<IpAddr>,
    /// Addresses that have begun a message whose end the logs lack, and that are not listed.
    pub(super) unexplained: Vec<IpAddr>,
    pub(super) periods: BTreeMap<LogKind, Period>,
    pub(super) reached: BTreeSet<Bound>,
    pub(super) local_messages: u64,
}

impl Scope {
    pub(super) fn includes(&self, at: Timestamp) -> bool {
        self.since.is_none_or(|since| at >= since)
    }
}

impl Inventory {
    pub(super) fn new(scope: Scope) -> Self {
        Self {
            scope,
            bounds: Bounds::default(),
            local_messages: 0,
            clients: HashMap::new(),
            counted: HashMap::new(),
            hours: HashMap::new(),
            servers: [Ipv4Addr::LOCALHOST.into(), Ipv6Addr::LOCALHOST.into()].into(),
            mailbox_users: HashSet::new(),
            begun: BTreeMap::new(),
            periods: BTreeMap::new(),
        }
    }

    /// Notes the time of any line.
    pub(super) fn add_line(&mut self, kind: LogKind, at: Timestamp) {
        let period = self.periods.entry(kind).or_insert_with(|| Period { first: at, last: at, days: BTreeSet::new() });
        (period.first, period.last) = (period.first.min(at), period.last.max(at));
        period.days.insert(at.as_second().div_euclid(24 * HOUR_SECS));
    }

    pub(super) fn is_empty(&self) -> bool {
        self.periods.is_empty()
    }

    /// Notes an address of an old server. What it sends are hops between servers, and health probes.
    pub(super) fn add_server(&mut self, address: IpAddr) {
        if self.servers.len() < LOG_CLIENTS_MAX {
            self.servers.insert(address);
        }
    }

    /// Notes the address of a mail program that has sent through its mailbox.
    pub(super) fn add_mailbox_user(&mut self, address: IpAddr) {
        if self.mailbox_users.len() < LOG_CLIENTS_MAX {
            self.mailbox_users.insert(address);
        }
    }

    /// Counts a message that has begun; -1 takes that back.
    pub(super) fn add_begun(&mut self, source: &Source, at: Timestamp, count: i64) {
        if let Some(address) = self.client(source, at) {
            *self.begun.entry(address).or_default() += count;
        }
    }

    /// Notes the TLS of a session with a message or a login.
    pub(super) fn add_tls(&mut self, source: &Source, at: Timestamp, tls: Tls) {
        let client = self.client(source, at).and_then(|address| self.clients.get_mut(&address));
        if let Some(way) = client.and_then(|client| client.ways.get_mut(&source.access)) {
            way.tls.insert(tls);
        }
    }

    /// Notes that a client has logged in, or sent. Returns its address if it is listed.
    pub(super) fn add_use(&mut self, source: &Source, at: Timestamp) -> Option<IpAddr> {
        let address = self.client(source, at)?;
        let client = self.clients.get_mut(&address)?;
        client.used = Some(client.used.map_or((at, at), |(first, last)| (first.min(at), last.max(at))));
        client.has_connected |= !source.is_hearsay;
        for (set, name) in
            [(&mut client.helos, &source.helo.to_lowercase()), (&mut client.connectors, &source.connector)]
        {
            if !name.is_empty() {
                self.bounds.keep(set, name);
            }
        }
        if client.host_name.is_empty() {
            client.host_name.clone_from(&source.host_name);
        }
        if let Some(way) = client.ways.get_mut(&source.access) {
            way.is_used = true;
        }
        Some(address)
    }

    /// Counts a message of which the log has only the client.
    pub(super) fn add_bare_message(&mut self, source: &Source, at: Timestamp) {
        if let Some(client) = self.add_use(source, at).and_then(|address| self.clients.get_mut(&address)) {
            client.lacks_recipients = true;
            self.count_message(source.address, at);
        }
    }

    pub(super) fn add_message(&mut self, message: &Message) {
        let Message { source, at, recipients, .. } = message;
        let Some(client) = self.add_use(source, *at).and_then(|address| self.clients.get_mut(&address)) else { return };
        if let Some(way) = client.ways.get_mut(&source.access) {
            way.largest_size = way.largest_size.max(message.size);
            if !self.bounds.keep(&mut way.senders, &message.sender.to_lowercase()) {
                self.bounds.reached.insert(Bound::Senders);
            }
            for (is_inside, address) in &recipients.examples {
                if way.recipients.wants(*is_inside, address) && self.bounds.allow_text(address) {
                    way.recipients.examples.push((*is_inside, address.clone()));
                }
            }
            if recipients.has_more_domains || way.recipients.has_more_domains {
                self.bounds.reached.insert(Bound::Domains);
            }
        }
        // With the address, so that a hop between two servers never hides the message of a device.
        let message_key = key((source.address, message.key));
        let before = self.counted.get(&message_key).copied();
        // A later hop may have only some of the recipients.
        let [inside, outside] = before.unwrap_or_default();
        client.recipients_inside += u64::from(recipients.inside.saturating_sub(inside));
        client.recipients_outside += u64::from(recipients.outside.saturating_sub(outside));
        if before.is_some() || self.bounds.allow(self.counted.len(), LOG_MESSAGES_MAX, Bound::Messages) {
            self.counted.insert(message_key, [inside.max(recipients.inside), outside.max(recipients.outside)]);
        }
        if before.is_none() {
            self.count_message(source.address, *at);
        }
    }

    fn count_message(&mut self, address: IpAddr, at: Timestamp) {
        let Some(client) = self.clients.get_mut(&address) else { return };
        client.messages += 1;
        let hour = (client.number, i32::try_from(at.as_second().div_euclid(HOUR_SECS)).unwrap_or_default());
        if self.hours.contains_key(&hour) || self.bounds.allow(self.hours.len(), LOG_HOURLY_COUNTS_MAX, Bound::Hours) {
            let count = self.hours.entry(hour).or_default();
            *count = count.saturating_add(1);
        }
    }

    /// Makes room for the client and its way of access. Returns its address, unless it is not wanted or has no room.
    fn client(&mut self, source: &Source, at: Timestamp) -> Option<IpAddr> {
        let (address, count) = (source.address, self.clients.len());
        let is_wanted = self.scope.ranges.is_empty() || self.scope.ranges.iter().any(|range| range.contains(address));
        if !is_wanted || !self.scope.includes(at) {
            return None;
        }
        if !self.clients.contains_key(&address) && !self.bounds.allow(count, LOG_CLIENTS_MAX, Bound::Clients) {
            return None;
        }
        let client =
            self.clients.entry(address).or_insert_with(|| Client { number: count as u32, ..Client::default() });
        let login = if let Access::Known { login, .. } = &source.access { login } else { "" };
        if !client.ways.contains_key(&source.access)
            && self.bounds.allow(client.ways.len(), LOG_LOGINS_MAX, Bound::Logins)
            && (client.ways.is_empty() || self.bounds.allow_text(login))
        {
            client.ways.entry(source.access.clone()).or_default();
        }
        Some(address)
    }

    pub(super) fn finish(self) -> Summary {
        drop(self.counted);
        let mut hours: Vec<((u32, i32), u32)> = self.hours.into_iter().collect();
        hours.sort_unstable();
        let mut busiest = vec![(0, 0); self.clients.len()];
        let day_of = |((client, hour), _): &((u32, i32), u32)| (*client, hour.div_euclid(24));
        for day in hours.chunk_by(|a, b| day_of(a) == day_of(b)) {
            let Some(most) = day.first().and_then(|((client, _), _)| busiest.get_mut(*client as usize)) else {
                continue;
            };
            let counts = || day.iter().map(|(_, count)| *count);
            *most = (counts().fold(most.0, u32::max), counts().fold(0, u32::saturating_add).max(most.1));
        }
        let (mut clients, mut servers) = (BTreeMap::new(), Vec::new());
        for (address, mut client) in self.clients.into_iter().filter(|(_, client)| client.used.is_some()) {
            if self.servers.contains(&address) {
                servers.push(address);
            } else if client.has_connected || !self.mailbox_users.contains(&address) {
                (client.busiest_hour, client.busiest_day) =
                    busiest.get(client.number as usize).copied().unwrap_or_default();
                client.join_ways();
                clients.insert(address, client);
            }
        }
        servers.sort_unstable();
        let unexplained = self
            .begun
            .into_iter()
            .filter_map(|(address, count)| (count > 0).then_some(address))
            .filter(|address| !clients.contains_key(address) && !self.servers.contains(address))
            .collect();
        let (scope, periods, local_messages) = (self.scope, self.periods, self.local_messages);
        Summary { scope, clients, unexplained, servers, periods, reached: self.bounds.reached, local_messages }
    }
}
