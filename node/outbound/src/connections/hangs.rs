//! Watches next hops that answer and take no mail. A connection *hangs* when its message has made no progress for
//! [`Deadlines::hang`]. A next hop is *avoided*, which makes it the last choice of its route, while it hangs and takes no
//! other mail, and for a while after that. Only a message that it takes in good time shows that it is well.

use std::collections::{BTreeMap, HashMap};
use std::net::SocketAddr;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use posthouse_policy::route::SendConnector;
use posthouse_smtp::mail::Domain;
use posthouse_smtp::smtp::client::Phase;
use tokio::time::{Instant, timeout_at};

use crate::{Deadlines, NextHop};

/// A next hop is avoided for as long as its trouble has lasted, within these limits. The first retry of a message comes
/// sooner, so it goes to another next hop.
const AVOIDED_MIN: Duration = Duration::from_secs(90);
const AVOIDED_MAX: Duration = Duration::from_secs(600);
/// Next hops with trouble that are remembered.
const REMEMBERED_MAX: usize = 10_000;

/// The connections to all next hops. Clones share them.
#[derive(Clone, Debug, Default)]
pub struct Hangs(Arc<Mutex<Hops>>);

#[derive(Debug, Default)]
struct Hops {
    by_key: HashMap<Key, Hop>,
    /// Connections that have been watched.
    count: u64,
}

#[derive(Clone, Debug, PartialEq, Eq, Hash)]
struct Key {
    route: String,
    addr: SocketAddr,
    /// Another node makes the connections.
    is_detour: bool,
}

#[derive(Debug, Default)]
struct Hop {
    label: String,
    connections_max: usize,
    connections: BTreeMap<u64, Watched>,
    /// Until when its last message or mail data shows that it works.
    works_until: Option<Instant>,
    trouble: Option<Trouble>,
}

#[derive(Debug, Default)]
struct Watched {
    mx_domain: Option<Domain>,
    has_alternative: bool,
    is_called_off: bool,
    has_given_up: bool,
    hang: Option<Wait>,
}

#[derive(Clone, Copy, Debug)]
struct Trouble {
    since: Instant,
    avoided_until: Instant,
    /// What the last connection waited for, if it hung.
    step: Option<&'static str>,
}

/// What a connection waits for.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Wait {
    /// `None`: the TCP connection.
    pub(crate) phase: Option<Phase>,
    /// The last progress of the message.
    pub(crate) since: Instant,
    /// It does not give up for another next hop.
    pub(crate) is_patient: bool,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Verdict {
    GoesOn,
    Hangs,
    GivesUp,
}

/// A connection that hangs.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Hang {
    pub route: String,
    pub mx_domain: Option<Domain>,
    /// As tracking names it.
    pub next_hop: String,
    /// What the connection waits for, in words.
    pub step: &'static str,
    pub since: Instant,
    pub is_detour: bool,
    /// The next hop takes no other mail.
    pub is_stalled: bool,
    /// The route's mail has another way, so this connection does not count towards the route's limit.
    pub is_set_aside: bool,
}

/// The watch over one connection, from its first packet until this is dropped.
#[derive(Debug)]
pub(crate) struct Watch {
    hangs: Hangs,
    key: Key,
    number: u64,
    deadlines: Deadlines,
}

/// The way of a new connection.
pub(crate) struct Way<'a> {
    pub(crate) route: &'a SendConnector,
    pub(crate) mx_domain: Option<&'a Domain>,
    pub(crate) hop: &'a NextHop,
    pub(crate) is_detour: bool,
    /// Another next hop could take its messages.
    pub(crate) has_alternative: bool,
}

impl Hangs {
    pub(crate) fn watch(&self, way: &Way<'_>, deadlines: Deadlines) -> Arc<Watch> {
        let key = Key { route: way.route.name.clone(), addr: way.hop.addr, is_detour: way.is_detour };
        let mut hops = self.lock();
        hops.count += 1;
        let number = hops.count;
        if hops.by_key.len() >= REMEMBERED_MAX {
            hops.by_key.retain(|_, hop| !hop.connections.is_empty());
        }

        let hop = hops.by_key.entry(key.clone()).or_default();
        hop.label = way.hop.label();
        hop.connections_max = way.route.max_connections as usize;
        let watched =
            Watched { mx_domain: way.mx_domain.cloned(), has_alternative: way.has_alternative, ..Watched::default() };
        hop.connections.insert(number, watched);
        Arc::new(Watch { hangs: self.clone(), key, number, deadlines })
    }

    /// Whether `addr` is the last choice of its route. Changes nothing.
    #[must_use]
    pub fn is_avoided(&self, route: &str, addr: SocketAddr, now: Instant) -> bool {
        self.lock().by_key.get(&own_key(route, addr)).is_some_and(|hop| hop.is_avoided(now))
    }

    /// Whether `addr` keeps its place in the order of its route. After trouble, one message at a time tries it.
    pub(super) fn takes_turn(&self, route: &str, addr: SocketAddr, now: Instant) -> bool {
        let mut hops = self.lock();
        let Some(hop) = hops.by_key.get_mut(&own_key(route, addr)) else { return true };
        if hop.is_avoided(now) {
            return false;
        }
        if let Some(trouble) = &mut hop.trouble {
            trouble.avoided_until = now + AVOIDED_MIN;
        }
        true
    }

    /// Whether a smart host has all the connections that the route allows. The queue sees to that limit, except while
    /// connections are set aside.
    pub(super) fn is_full(&self, route: &SendConnector, addr: SocketAddr, now: Instant) -> bool {
        let hops = self.lock();
        let connections = hops.by_key.get(&own_key(&route.name, addr)).map_or(0, |hop| hop.connections.len());
        let has_set_aside = |(key, hop): (&Key, &Hop)| {
            let is_stalled = hop.is_stalled(now);
            key.route == route.name && hop.connections.values().any(|one| one.is_set_aside(is_stalled))
        };
        !route.mx && connections >= route.max_connections as usize && hops.by_key.iter().any(has_set_aside)
    }

    /// The route has changed. Its connections give up as soon as they must wait, unless they have sent their end of mail
    /// data.
    pub fn call_off(&self, route: &str) {
        self.call_off_where(|key, _| key.route == route);
    }

    /// As [`Hangs::call_off`], because another node gets through. A message that is on a detour already keeps its time:
    /// the next hop may be slow for all nodes.
    pub fn call_off_own(&self, route: &str, mx_domain: Option<&Domain>) {
        self.call_off_where(|key, watched| {
            key.route == route && !key.is_detour && watched.mx_domain.as_ref() == mx_domain
        });
    }

    fn call_off_where(&self, is_meant: impl Fn(&Key, &Watched) -> bool) {
        for (key, hop) in &mut self.lock().by_key {
            for watched in hop.connections.values_mut() {
                watched.is_called_off |= is_meant(key, watched);
            }
        }
    }

    /// All connections that hang, the oldest first.
    #[must_use]
    pub fn all(&self, now: Instant) -> Vec<Hang> {
        let mut all = Vec::new();
        for (key, hop) in &self.lock().by_key {
            let is_stalled = hop.is_stalled(now);
            for watched in hop.connections.values() {
                let Some(wait) = watched.hang else { continue };
                all.push(Hang {
                    route: key.route.clone(),
                    mx_domain: watched.mx_domain.clone(),
                    next_hop: hop.label.clone(),
                    step: wait.step(),
                    since: wait.since,
                    is_detour: key.is_detour,
                    is_stalled,
                    is_set_aside: watched.is_set_aside(is_stalled),
                });
            }
        }
        all.sort_by_key(|hang| hang.since);
        all
    }

    /// The next hops that are avoided after a hang, each as a hang that began with its trouble.
    #[must_use]
    pub fn avoided(&self, now: Instant) -> Vec<Hang> {
        let of_hop = |(key, hop): (&Key, &Hop)| {
            let trouble = hop.trouble.filter(|trouble| !key.is_detour && now < trouble.avoided_until)?;
            Some(Hang {
                route: key.route.clone(),
                mx_domain: None,
                next_hop: hop.label.clone(),
                step: trouble.step?,
                since: trouble.since,
                is_detour: false,
                is_stalled: true,
                is_set_aside: true,
            })
        };
        self.lock().by_key.iter().filter_map(of_hop).collect()
    }

    /// Forgets past trouble. Connections that hang still count.
    pub(super) fn forget(&self) {
        let mut hops = self.lock();
        hops.by_key.retain(|_, hop| !hop.connections.is_empty());
        hops.by_key.values_mut().for_each(|hop| hop.trouble = None);
    }

    fn lock(&self) -> MutexGuard<'_, Hops> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

fn own_key(route: &str, addr: SocketAddr) -> Key {
    Key { route: route.to_owned(), addr, is_detour: false }
}

impl Wait {
    fn step(self) -> &'static str {
        self.phase.map_or("the connection", Phase::as_str)
    }
}

impl Hop {
    fn note_trouble(&mut self, since: Instant, step: Option<&'static str>, now: Instant) {
        let since = self.trouble.map_or(since, |trouble| trouble.since);
        let lasted = now.saturating_duration_since(since);
        self.trouble = Some(Trouble { since, avoided_until: now + lasted.clamp(AVOIDED_MIN, AVOIDED_MAX), step });
    }

    fn hanging(&self) -> usize {
        self.connections.values().filter(|watched| watched.hang.is_some()).count()
    }

    /// A server that hangs only on some messages, such as large ones, still collects all connections.
    fn takes_mail(&self, now: Instant) -> bool {
        self.works_until.is_some_and(|until| now < until) && 2 * self.hanging() < self.connections_max
    }

    fn is_stalled(&self, now: Instant) -> bool {
        self.hanging() > 0 && !self.takes_mail(now)
    }

    fn is_avoided(&self, now: Instant) -> bool {
        self.is_stalled(now) || self.trouble.is_some_and(|trouble| now < trouble.avoided_until)
    }
}

impl Watched {
    fn is_set_aside(&self, is_stalled: bool) -> bool {
        self.hang.is_some() && (self.is_called_off || self.has_alternative && is_stalled)
    }
}

impl Watch {
    /// How often a connection that waits calls [`Watch::judge`].
    pub(crate) fn interval(&self) -> Duration {
        self.deadlines.hang / 20
    }

    pub(crate) fn judge(&self, wait: Wait, now: Instant) -> Verdict {
        let Deadlines { hang, with_alternative, .. } = self.deadlines;
        let waited = now.saturating_duration_since(wait.since);
        // On a slow link, the kernel takes further mail data only every few seconds.
        let is_in_data = wait.phase == Some(Phase::Body);
        self.change(|hop| {
            let takes_mail = hop.takes_mail(now);
            let watched = hop.connections.entry(self.number).or_default();
            let hangs_after = if watched.is_called_off && !is_in_data { self.interval() } else { hang };
            watched.hang = (waited >= hangs_after).then_some(wait);
            if watched.hang.is_none() {
                return Verdict::GoesOn;
            }

            // The mail servers of recipients delay clients on purpose, and take a client that leaves for a spammer.
            let may_leave = watched.has_alternative && watched.mx_domain.is_none() && !wait.is_patient;
            let leaves = may_leave && waited >= with_alternative && !(is_in_data && takes_mail);
            watched.has_given_up = (leaves || watched.is_called_off) && wait.phase != Some(Phase::EndOfData);
            if watched.has_given_up { Verdict::GivesUp } else { Verdict::Hangs }
        })
    }

    /// Awaits `step`. `None` after `deadline`, or if the connection gives up.
    pub(crate) async fn during<T>(&self, wait: Wait, deadline: Duration, step: impl Future<Output = T>) -> Option<T> {
        let until = Instant::now() + deadline;
        let mut step = std::pin::pin!(step);
        loop {
            if let Ok(result) = timeout_at(until.min(Instant::now() + self.interval()), &mut step).await {
                return Some(result);
            }
            let now = Instant::now();
            if now >= until || self.judge(wait, now) == Verdict::GivesUp {
                return None;
            }
        }
    }

    /// The next hop has taken further mail data, after the connection had to wait.
    pub(crate) fn moves(&self, until: Instant) {
        self.change(|hop| {
            hop.works_until = hop.works_until.max(Some(until + self.deadlines.hang));
            hop.connections.entry(self.number).or_default().hang = None;
        });
    }

    /// A transaction has ended that last made progress at `since`. `is_broken`: without a reply.
    pub(crate) fn ended(&self, is_delivered: bool, is_broken: bool, since: Instant, now: Instant) {
        self.change(|hop| {
            let takes_mail = hop.takes_mail(now);
            let watched = hop.connections.entry(self.number).or_default();
            let hang = watched.hang.take();
            let is_late = now.saturating_duration_since(since) >= self.deadlines.hang;
            if is_delivered && !is_late {
                hop.works_until = hop.works_until.max(Some(now + self.deadlines.hang));
                hop.trouble = None;
            } else if !takes_mail && (is_late || is_broken && hang.is_none()) {
                hop.note_trouble(since, hang.map(Wait::step), now);
            }
        });
    }

    /// The connection could not be opened. A next hop that does not even accept it is skipped for other reasons.
    pub(crate) fn failed_to_open(&self, now: Instant) {
        self.change(|hop| {
            let hang = hop.connections.entry(self.number).or_default().hang;
            if let Some(wait) = hang.filter(|wait| wait.phase.is_some() && !hop.takes_mail(now)) {
                hop.note_trouble(wait.since, Some(wait.step()), now);
            }
        });
    }

    /// Whether the connection has left before its deadline.
    pub(crate) fn has_given_up(&self) -> bool {
        self.change(|hop| hop.connections.entry(self.number).or_default().has_given_up)
    }

    /// See [`Hangs::call_off`].
    pub(crate) fn is_called_off(&self) -> bool {
        self.change(|hop| hop.connections.entry(self.number).or_default().is_called_off)
    }

    fn change<T>(&self, change: impl FnOnce(&mut Hop) -> T) -> T {
        match self.hangs.lock().by_key.get_mut(&self.key) {
            Some(hop) => change(hop),
            // A next hop stays known while it has a connection.
            None => change(&mut Hop::default()),
        }
    }
}

impl Drop for Watch {
    fn drop(&mut self) {
        let mut hops = self.hangs.lock();
        let Some(hop) = hops.by_key.get_mut(&self.key) else { return };
        hop.connections.remove(&self.number);
        if hop.connections.is_empty() && hop.trouble.is_none() {
            hops.by_key.remove(&self.key);
        }
    }
}
