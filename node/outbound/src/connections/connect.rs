//! Finds a next hop that accepts a connection: group by group, host by host, address by address, without those that
//! failed lately. Collects every error for the reply to the sender.

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use base64::Engine;
use posthouse_policy::route::{RouteAuth, SendConnector, SendTls};
use posthouse_smtp::mail::{ConnectFault, Domain, EnhancedCode, Reply, TlsDemand};
use posthouse_smtp::smtp::client::{ClientAuth, ClientLogin, ClientToken, FailedAttempt, OUTCOME_BYTES_MAX, TlsUse};
use tokio::time::{Instant, timeout_at};

use super::connection::Connection;
use super::hangs::{Watch, Way};
use super::health::HopVerdict;
use super::open::{ConnectOptions, OpenError};
use super::send_log::LoggedSession;
use crate::login_advice::login_advice;
use crate::oauth::Token;
use crate::resolve::{self, Group, NextHop, Unreachable};
use crate::tls_policy::{TEST_TIMEOUT, TlsContext, TlsPlan};
use crate::{CONNECTIONS_TOTAL, Deadlines, Outbound};

/// Addresses tried in one attempt at most (RFC 5321 §5.1: at least two should be). The last try is kept for an address
/// that has not failed, or failed the longest ago: so every address gets its turn in a later attempt.
pub(crate) const CONNECTS_MAX: usize = 5;
/// Time limit for the TCP connection to a host that has both IPv4 and IPv6. It allows for one lost packet.
const FAMILY_CONNECT_TIMEOUT: Duration = Duration::from_secs(2);

/// No next hop of a route could be used.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct NoConnection {
    /// The next hops that were tried, for tracking.
    pub next_hop: String,
    /// What was wrong with each, in one reply. Permanent only if the DNS rules out a delivery.
    pub reply: Reply,
    /// What a report to the sender quotes in place of `reply`, which names routes and addresses.
    pub cause: Option<Unreachable>,
    /// A next hop that serves other connections of ours refused one more (421). The message can use those, or a new one
    /// soon.
    pub busy: bool,
    /// The furthest stage at which a next hop failed.
    pub stage: ConnectStage,
    /// The search has ended early, because the mail has a better way now.
    pub is_called_off: bool,
}

/// The stages before a message can be sent, in their order.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub enum ConnectStage {
    Token,
    #[default]
    Connection,
    Tls,
    Login,
    /// `RCPT` of a test, refused for good.
    Recipient,
}

impl ConnectStage {
    fn of(error: &OpenError) -> Self {
        match error {
            OpenError::Login { .. } | OpenError::Other(Reply { fault: Some(ConnectFault::Login), .. }) => Self::Login,
            OpenError::Handshake(_)
            | OpenError::ClearGreeting(_)
            | OpenError::Policy(_)
            | OpenError::Other(Reply { fault: Some(_), .. }) => Self::Tls,
            OpenError::NoNetworkRoute(_)
            | OpenError::ConnectTimeout(_)
            | OpenError::NoGreeting(_)
            | OpenError::Other(_) => Self::Connection,
        }
    }
}

/// Where a route would send a message.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Probe {
    /// The next hops in order, each with its MX preference and whether it is skipped now because it failed.
    pub hops: Vec<(NextHop, Option<u16>, bool)>,
    /// What a connection to each of them needs of TLS, on routes by MX.
    pub tls: Vec<String>,
    /// Hosts and addresses that cannot be used, and why.
    pub unusable: Vec<Unreachable>,
}

/// What is left if a next hop fails. It decides how much time the next hop gets.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Alternative {
    Nothing,
    /// Less time to greet.
    OtherAddress,
    /// The same host over the other of IPv4 and IPv6: also less time to connect.
    OtherFamily,
}

/// Why there is no connection over the other of IPv4 and IPv6.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum NoOtherFamily {
    /// The host, the route or this machine has only one family.
    Absent,
    Unreachable,
}

/// The state of a search for a next hop.
#[derive(Default)]
struct Search {
    tried: usize,
    stage: ConnectStage,
    errors: Vec<Unreachable>,
    busy: bool,
    /// The first next hop that got less time than it needed.
    slow: Option<NextHop>,
    mx_domain: Option<Domain>,
    is_called_off: bool,
    tls: TlsContext,
}

impl Search {
    fn is_over(&self) -> bool {
        self.tried >= CONNECTS_MAX || self.is_called_off
    }
}

impl Outbound {
    /// Lets the next attempts try each next hop, login and token request that has failed.
    pub fn forget_failures(&self) {
        self.health.forget();
        self.tokens.retry_all();
    }

    /// Connects to the first next hop of `route` that can be used. Routes by MX need the recipient's `mx_domain`.
    ///
    /// # Errors
    /// When none can be used. The reply is permanent only if the DNS rules out a delivery.
    ///
    /// # Cancel safety
    /// Cancel safe: an unfinished connection is dropped.
    pub async fn connect(&self, route: &SendConnector, mx_domain: Option<&Domain>) -> Result<Connection, NoConnection> {
        self.connect_except(route, mx_domain, &[], None).await
    }

    /// As [`Outbound::connect`], for messages with the demand `demand`, and without the next hops at `deferred_by`:
    /// they have deferred the message.
    ///
    /// # Errors
    /// As [`Outbound::connect`].
    ///
    /// # Cancel safety
    /// As [`Outbound::connect`].
    pub async fn connect_except(
        &self,
        route: &SendConnector,
        mx_domain: Option<&Domain>,
        deferred_by: &[SocketAddr],
        demand: Option<TlsDemand>,
    ) -> Result<Connection, NoConnection> {
        self.find_connection(route, mx_domain, deferred_by, self.tls_context(route, mx_domain, demand, false)).await
    }

    async fn find_connection(
        &self,
        route: &SendConnector,
        mx_domain: Option<&Domain>,
        deferred_by: &[SocketAddr],
        tls: impl Future<Output = TlsContext>,
    ) -> Result<Connection, NoConnection> {
        // Without a token there is no reason to disturb the smart hosts.
        self.token(route).await.map_err(|why| {
            let next_hop = route.smart_hosts.first().map(ToString::to_string).unwrap_or_default();
            NoConnection { stage: ConnectStage::Token, ..no_login(next_hop, local_error(7, 0, why)) }
        })?;
        let (groups, tls) = tokio::join!(self.groups(route, mx_domain), tls);
        let mut search = Search { tls, mx_domain: mx_domain.cloned(), ..Search::default() };
        let groups = groups.unwrap_or_else(|unusable| {
            search.errors.push(unusable);
            Vec::new()
        });
        // Next hops that failed before are postponed when only the last try is left.
        let mut postponed: Vec<(Instant, NextHop)> = Vec::new();
        let mut avoided = Vec::new();
        let mut groups = groups.into_iter().peekable();
        'groups: while let Some(group) = groups.next() {
            let Some(mut hops) = self.usable_hops(route, &group, &mut search.errors).await else { break };
            hops.retain(|hop| !deferred_by.contains(&hop.addr));
            for (index, hop) in hops.iter().enumerate() {
                if search.is_over() {
                    break 'groups;
                }
                if !self.health.hangs.takes_turn(&route.name, hop.addr, Instant::now()) {
                    avoided.push(hop.clone());
                    continue;
                }
                if search.tried + 1 == CONNECTS_MAX
                    && let Some(failed_at) = self.health.failed_at(&route.name, hop.addr, Instant::now())
                {
                    postponed.push((failed_at, hop.clone()));
                    continue;
                }
                let alternative = self.alternative(route, hop, &hops[index + 1..], groups.peek().is_some());
                if let Some(connection) = self.try_hop(route, hop, alternative, &mut search).await {
                    if search.slow.as_ref().is_some_and(|slow| hop.is_other_family_of(slow)) {
                        self.prefer_family(route, hop);
                    }
                    return Ok(connection);
                }
            }
        }
        postponed.sort_by_key(|(failed_at, _)| *failed_at);
        for (index, (_, hop)) in postponed.iter().enumerate() {
            if search.is_over() {
                break;
            }
            let alternative = self.alternative(route, hop, &[], index + 1 < postponed.len());
            if let Some(connection) = self.try_hop(route, hop, alternative, &mut search).await {
                return Ok(connection);
            }
        }
        if let Some(connection) = self.try_avoided(route, &avoided, &mut search).await {
            return Ok(connection);
        }
        // No alternative was left: give the slow next hop the full timeout. Only one message waits for it at a time.
        if let Some(hop) =
            search.slow.take().filter(|_| !search.busy && !search.is_called_off && deferred_by.is_empty())
            && !self.health.is_connecting(&route.name, hop.addr)
            && self.refused_login(route, &hop).is_none()
            && let Ok(connection) = self.open_hop(route, &hop, Alternative::Nothing, &mut search).await
        {
            return Ok(connection);
        }
        let Search { errors, busy, stage, is_called_off, .. } = search;
        let next_hop = errors.iter().map(|one| one.label.as_str()).collect::<Vec<_>>().join(", ");
        let cause = resolve::quotable(&errors).cloned();
        let is_login = |one: &Unreachable| one.reply.fault == Some(ConnectFault::Login);
        if let Some(first) = errors.first().filter(|_| errors.iter().all(is_login)) {
            // All addresses refuse it for the same reason. The explanation is too long for a list.
            let text = FailedAttempt::write_one(&first.label, &first.reply);
            return Err(no_login(next_hop, local_error(7, 8, text)));
        }
        let mut reply = resolve::none_usable(route, &errors);
        let faults: Vec<ConnectFault> = errors.iter().filter_map(|one| one.reply.fault).collect();
        if let Some(advice) = self.tls.advice(route, &faults) {
            reply = Reply::new(451, reply.enhanced, FailedAttempt::write_advice(&reply.reason(), &advice));
        }
        Err(NoConnection { next_hop, reply, cause, busy, stage, is_called_off })
    }

    /// Tries the next hops that take no mail, when no other is left.
    async fn try_avoided(&self, route: &SendConnector, hops: &[NextHop], search: &mut Search) -> Option<Connection> {
        for hop in hops {
            // A next hop that is only busy is the better way.
            if search.is_over() || search.busy {
                break;
            }
            if let Some(connection) = self.try_hop(route, hop, Alternative::Nothing, search).await {
                return Some(connection);
            }
        }
        None
    }

    /// `later` follow `hop` in its group. `has_more`: other next hops follow these.
    fn alternative(&self, route: &SendConnector, hop: &NextHop, later: &[NextHop], has_more: bool) -> Alternative {
        let usable = || later.iter().filter(|other| !self.health.is_skipped(&route.name, other.addr, Instant::now()));
        if usable().any(|other| other.is_other_family_of(hop)) {
            Alternative::OtherFamily
        } else if has_more || usable().next().is_some() {
            Alternative::OtherAddress
        } else {
            Alternative::Nothing
        }
    }

    /// Connects to the host of `refused_by` over the other of IPv4 and IPv6, where it sees another address of ours.
    ///
    /// # Errors
    /// When there is no such connection.
    ///
    /// # Cancel safety
    /// As [`Outbound::connect`].
    pub async fn connect_other_family(
        &self,
        route: &SendConnector,
        mx_domain: Option<&Domain>,
        refused_by: &NextHop,
        demand: Option<TlsDemand>,
    ) -> Result<Connection, NoOtherFamily> {
        let hops = self.other_family(route, refused_by).await;
        if hops.is_empty() {
            return Err(NoOtherFamily::Absent);
        }
        let tls = self.tls_context(route, mx_domain, demand, false).await;
        let mut search = Search { tls, mx_domain: mx_domain.cloned(), ..Search::default() };
        for hop in &hops {
            let connection = self.try_hop(route, hop, Alternative::OtherFamily, &mut search).await;
            if let Some(open) = connection.filter(Connection::is_open) {
                return Ok(open);
            }
        }
        Err(NoOtherFamily::Unreachable)
    }

    /// The addresses that the host of `hop` has in the other of IPv4 and IPv6.
    pub async fn other_family(&self, route: &SendConnector, hop: &NextHop) -> Vec<NextHop> {
        let (mut hops, _) = self.addresses_of(route, &hop.host, hop.addr.port()).await.unwrap_or_default();
        hops.retain(|other| other.is_other_family_of(hop));
        hops
    }

    /// Lets the next connections to the host of `hop` begin with its family, because the other family has failed.
    pub fn prefer_family(&self, route: &SendConnector, hop: &NextHop) {
        self.health.families.prefer(&route.name, hop, Instant::now());
    }

    /// As [`Outbound::connect`], whatever failed before: an administrator may have corrected it.
    ///
    /// # Errors
    /// As [`Outbound::connect`].
    ///
    /// # Cancel safety
    /// As [`Outbound::connect`].
    pub async fn connect_again(
        &self,
        route: &SendConnector,
        mx_domain: Option<&Domain>,
    ) -> Result<Connection, NoConnection> {
        self.tokens.retry_now(&route.name);
        self.health.forget_route(&route.name);
        self.find_connection(route, mx_domain, &[], self.tls_context(route, mx_domain, None, true)).await
    }

    /// As [`Outbound::connect`], also to next hops that are skipped now. A refused password or secret is not sent again
    /// before its time.
    ///
    /// # Errors
    /// As [`Outbound::connect`].
    ///
    /// # Cancel safety
    /// As [`Outbound::connect`].
    pub async fn connect_despite_failures(
        &self,
        route: &SendConnector,
        mx_domain: Option<&Domain>,
    ) -> Result<Connection, NoConnection> {
        if !self.tokens.needs_fix(&route.name) {
            self.tokens.retry_now(&route.name);
        }
        self.health.end_skips(&route.name, Instant::now());
        self.connect(route, mx_domain).await
    }

    /// Finds out where `route` would send a message, without connecting.
    pub async fn probe(&self, route: &SendConnector, mx_domain: Option<&Domain>) -> Probe {
        let mut probe = Probe::default();
        let (groups, tls) = tokio::join!(self.groups(route, mx_domain), self.tls_context(route, mx_domain, None, true));
        let groups = match groups {
            Ok(groups) => groups,
            Err(unusable) => {
                probe.unusable.push(unusable);
                return probe;
            }
        };
        let until = Instant::now() + TEST_TIMEOUT;
        for group in groups {
            let Some(hops) = self.usable_hops(route, &group, &mut probe.unusable).await else { break };
            for hop in hops {
                if route.mx {
                    match timeout_at(until, self.tls_in_words(route, &hop, &tls)).await {
                        Ok(Ok(words)) => probe.tls.push(words),
                        Err(_) => {
                            probe.tls.push("more time: the name servers are slow to tell what it demands".to_owned())
                        }
                        Ok(Err(reply)) => {
                            probe.unusable.push(Unreachable { label: hop.label(), reply, lasting: false });
                            continue;
                        }
                    }
                }
                let is_skipped = self.is_skipped(route, &hop);
                probe.hops.push((hop, group.preference, is_skipped));
            }
        }
        probe
    }

    /// Whether `hop` is skipped now, because it failed or its host refused the password.
    #[must_use]
    pub fn is_skipped(&self, route: &SendConnector, hop: &NextHop) -> bool {
        self.health.is_skipped(&route.name, hop.addr, Instant::now()) || self.refused_login(route, hop).is_some()
    }

    fn refused_login(&self, route: &SendConnector, hop: &NextHop) -> Option<Reply> {
        self.health.logins.of(route, hop)?.refusal(Instant::now())
    }

    /// The addresses of a group that can be used; the others are added to `errors`.
    ///
    /// `None` if one of its mail servers is this cluster itself. RFC 5321 §5.1: then this group and all after it are
    /// skipped.
    async fn usable_hops(
        &self,
        route: &SendConnector,
        group: &Group,
        errors: &mut Vec<Unreachable>,
    ) -> Option<Vec<NextHop>> {
        let mut hops = Vec::new();
        for found in self.addresses(route, group).await {
            match found {
                Ok((found, unusable)) => {
                    hops.extend(found);
                    errors.extend(unusable);
                }
                Err(is_self) => {
                    errors.push(is_self);
                    if route.mx {
                        return None;
                    }
                }
            }
        }
        Some(hops)
    }

    /// Connects to a next hop unless it is skipped because it failed.
    async fn try_hop(
        &self,
        route: &SendConnector,
        hop: &NextHop,
        alternative: Alternative,
        search: &mut Search,
    ) -> Option<Connection> {
        let _turn = match self.health.logins.of(route, hop) {
            Some(login) => {
                let way = Way { route, mx_domain: None, hop, is_detour: false, has_alternative: false };
                let waiting = self.health.hangs.watch(&way, self.deadlines);
                let turn = login.take_turn().await;
                search.is_called_off |= waiting.is_called_off();
                turn
            }
            None => None,
        };
        if search.is_called_off {
            return None;
        }
        let verdict = match self.refused_login(route, hop) {
            Some(reply) => HopVerdict::Skip(reply),
            None if self.health.hangs.is_full(route, hop.addr, Instant::now()) => {
                search.busy |= !self.health.hangs.is_avoided(&route.name, hop.addr, Instant::now());
                HopVerdict::Skip(local_error(4, 5, "earlier messages occupy all connections of the route".to_owned()))
            }
            None => self.health.check(&route.name, hop.addr, Instant::now()),
        };
        let reply = match verdict {
            HopVerdict::Skip(reply) => reply,
            HopVerdict::Try => match self.open_hop(route, hop, alternative, search).await {
                Ok(connection) => return Some(connection),
                Err(reply) => reply,
            },
        };
        // Only a demand of the sender fails a message here.
        let lasting = reply.code.is_permanent() && !reply.is_received;
        search.errors.push(Unreachable { label: hop.label(), reply, lasting });
        None
    }

    /// Connects to a next hop, and records the result in its health.
    async fn open_hop(
        &self,
        route: &SendConnector,
        hop: &NextHop,
        alternative: Alternative,
        search: &mut Search,
    ) -> Result<Connection, Reply> {
        let mut ticket = self.health.begin_connection(&route.name, hop.addr, Instant::now());
        let login = self.health.logins.of(route, hop);
        let (mx_domain, has_alternative) = (search.mx_domain.as_ref(), alternative != Alternative::Nothing);
        let way = Way { route, mx_domain, hop, is_detour: false, has_alternative };
        let watch = self.health.hangs.watch(&way, self.deadlines_with(alternative));
        let error = match self.open(&way, alternative, &search.tls, &watch).await {
            Ok(mut connection) => {
                if let Some(login) = &login {
                    login.accepted();
                }
                self.health.succeeded(&mut ticket);
                connection.keep(ticket);
                metrics::counter!(CONNECTIONS_TOTAL).increment(1);
                return Ok(connection);
            }
            Err(error) => error,
        };
        search.stage = search.stage.max(ConnectStage::of(&error));
        if watch.is_called_off() {
            // It says nothing about the route as it is now.
            search.is_called_off = true;
            return Err(error.into_reply());
        }
        watch.failed_to_open(Instant::now());
        // An address without a network route costs no time: a machine without IPv6 knows at once.
        search.tried += usize::from(!matches!(error, OpenError::NoNetworkRoute(_)));
        let had_less_time = match error {
            OpenError::ConnectTimeout(_) => self.deadlines_with(alternative).connect < self.deadlines.connect,
            OpenError::NoGreeting(_) => self.deadlines_with(alternative).greeting < self.deadlines.greeting,
            _ => watch.has_given_up(),
        };
        if had_less_time && search.slow.is_none() {
            search.slow = Some(hop.clone());
        }
        // Other domains may use the same server.
        let is_about_domain = matches!(error, OpenError::Policy(_));
        // A temporary refusal, such as for a quota, needs no correction.
        let is_wrong_login = matches!(error, OpenError::Login { is_permanent: true, .. });
        let mut reply = error.into_reply();
        if is_wrong_login && let Some(auth) = &route.auth {
            let advice = login_advice(&reply.text(), auth.oauth.is_some());
            reply = reply.with_suffix(&format!("- {advice}"));
            if let Some(login) = &login {
                login.refused(&reply, Instant::now());
            }
        }
        if reply.code.0 == 421 && ticket.is_over_limit(Instant::now()) {
            search.busy = true;
        } else if !is_about_domain {
            self.health.failed(&route.name, hop.addr, &reply, Instant::now());
        }
        tracing::debug!(next_hop = hop.label(), %reply, "next hop cannot be used");
        Err(reply)
    }

    fn deadlines_with(&self, alternative: Alternative) -> Deadlines {
        let mut deadlines = self.deadlines;
        if alternative != Alternative::Nothing {
            deadlines.greeting = deadlines.greeting.min(deadlines.with_alternative);
        }
        if alternative == Alternative::OtherFamily {
            deadlines.connect = deadlines.connect.min(FAMILY_CONNECT_TIMEOUT);
        }
        deadlines
    }

    async fn open(
        &self,
        &Way { route, hop, .. }: &Way<'_>,
        alternative: Alternative,
        context: &TlsContext,
        watch: &Arc<Watch>,
    ) -> Result<Connection, OpenError> {
        let deadlines = self.deadlines_with(alternative);
        let plan = self.tls_plan(route, hop, context).await?;
        if route.is_tls_on_connect(hop.addr.port()) {
            match self.log_in(route, hop, TlsUse::OnConnect, deadlines, &plan, watch).await {
                // The port is only a hint: Exchange expects STARTTLS on its port 465.
                Err(OpenError::ClearGreeting(_)) if route.tls_on_connect.is_none() => {
                    tracing::debug!(next_hop = hop.label(), "next hop greeted before TLS, trying STARTTLS");
                }
                opened => return self.finish_plan(hop, context, &plan, opened).await,
            }
        }
        let tls = match plan.tls() {
            SendTls::Off => TlsUse::Off,
            SendTls::Opportunistic => TlsUse::Opportunistic,
            SendTls::Required | SendTls::Verified => TlsUse::Required,
        };
        let opened = match self.log_in(route, hop, tls, deadlines, &plan, watch).await {
            // RFC 7435 §3: where TLS is optional, clear text is better than nothing. On a new connection, since the
            // state of the old one is unknown. Not if the route has a client certificate, which clear text cannot show.
            Err(OpenError::Handshake(reply))
                if tls == TlsUse::Opportunistic && route.tls_certificate_name.is_none() =>
            {
                tracing::debug!(next_hop = hop.label(), %reply, "falling back to clear text");
                let opened = self.log_in(route, hop, TlsUse::Off, deadlines, &plan, watch).await;
                // Many servers offer no login in clear text. The cause is the handshake, so the reply names both.
                let opened = opened.map_err(|error| match error {
                    OpenError::Other(why) => OpenError::Other(join_replies(&reply, &why)),
                    other => other,
                });
                let mut connection = self.finish_plan(hop, context, &plan, opened).await?;
                connection.tls_findings.shown = reply.reason();
                return Ok(connection);
            }
            opened => opened,
        };
        self.finish_plan(hop, context, &plan, opened).await
    }

    /// Connects to `hop`, and once more if it refuses an access token: that may have been revoked.
    async fn log_in(
        &self,
        route: &SendConnector,
        hop: &NextHop,
        tls: TlsUse,
        deadlines: Deadlines,
        plan: &TlsPlan,
        watch: &Arc<Watch>,
    ) -> Result<Connection, OpenError> {
        let token = self.token(route).await.map_err(|why| OpenError::Other(local_error(7, 0, why)))?;
        let options = self.connect_options(route, hop, tls, token.as_ref(), plan, watch).map_err(OpenError::Other)?;
        let mut opened = Connection::open(hop, options, deadlines).await;
        let Some(mut token) = token else { return opened };
        let is_refused = matches!(opened, Err(OpenError::Login { is_permanent: true, .. }));
        if is_refused
            && let Some(auth) = &route.auth
            && self.tokens.refused(&route.name, auth, &token.text)
            && let Ok(Some(newer)) = self.token(route).await
        {
            token = newer;
            let options = self.connect_options(route, hop, tls, Some(&token), plan, watch).map_err(OpenError::Other)?;
            opened = Connection::open(hop, options, deadlines).await;
        }
        let mut connection = opened?;
        connection.end_login_at(token.usable_until);
        Ok(connection)
    }

    /// The access token for the login of `route`; `None` if it needs none.
    async fn token(&self, route: &SendConnector) -> Result<Option<Token>, String> {
        match &route.auth {
            Some(RouteAuth { oauth: None, .. }) | None => Ok(None),
            Some(auth @ RouteAuth { oauth: Some(client), .. }) => {
                self.access_token(route, auth, client).await.map(Some)
            }
        }
    }

    fn connect_options(
        &self,
        route: &SendConnector,
        hop: &NextHop,
        tls: TlsUse,
        token: Option<&Token>,
        plan: &TlsPlan,
        watch: &Arc<Watch>,
    ) -> Result<ConnectOptions, Reply> {
        let certificate = match tls {
            TlsUse::Off => None,
            // If it cannot be read the message waits: a next hop that relays by certificate would reject it for good.
            _ => (self.find_certificate)(route).map_err(|why| local_error(7, 5, why))?,
        };
        let tls_config = match &plan.check {
            Some(check) => check.config(certificate),
            None if plan.is_verified_by_route() && route.tls != SendTls::Verified => {
                self.tls.config(&SendConnector { tls: SendTls::Verified, ..route.clone() }, certificate)
            }
            None => self.tls.config(route, certificate),
        };
        let tls_config = tls_config.map_err(|why| local_error(7, 5, why))?;
        let auth = match (&route.auth, token) {
            (None, _) => None,
            (Some(auth), Some(token)) => Some(ClientLogin::Token(ClientToken {
                user: auth.user.clone(),
                token: token.text.to_string(),
                host: hop.host.clone(),
                port: hop.addr.port(),
            })),
            (Some(auth), None) => {
                let password = (self.open_secret)(route).map_err(|why| local_error(7, 0, why))?;
                let nonce = base64::engine::general_purpose::STANDARD.encode(rand::random::<[u8; 18]>());
                Some(ClientLogin::Password(ClientAuth { user: auth.user.clone(), password, nonce }))
            }
        };
        Ok(ConnectOptions {
            log: LoggedSession::of(self.send_log.get(), route, hop.addr),
            watch: Arc::clone(watch),
            auth,
            helo: route.fqdn.clone().unwrap_or_else(|| self.fqdn.clone()),
            source: route.source_for(hop.addr.ip()),
            tls,
            tls_config,
            server_name: plan.server_name.clone(),
        })
    }
}

/// The error in clear text, with the TLS error before it.
fn join_replies(tls: &Reply, clear: &Reply) -> Reply {
    // The result is our own reply. With the next hop's permanent code it would fail the message.
    let (codes, words) = if clear.code.is_permanent() { (tls, clear.text()) } else { (clear, clear.lines.join(" ")) };
    let text = format!("{}; then in clear text: {words}", tls.lines.join(" "));
    Reply { fault: clear.fault, ..Reply::new(codes.code.0, codes.enhanced, text) }.shortened(OUTCOME_BYTES_MAX)
}

/// The result if the route cannot log in. `reply` tells administrators what to do; a report to the sender does not.
fn no_login(next_hop: String, reply: Reply) -> NoConnection {
    let quoted = local_error(7, 0, "the relay cannot log in to its smart host".to_owned());
    let cause = Some(Unreachable { label: next_hop.clone(), reply: quoted, lasting: false });
    NoConnection { next_hop, reply, cause, busy: false, stage: ConnectStage::Login, is_called_off: false }
}

/// A temporary error of this node's configuration.
fn local_error(subject: u16, detail: u16, text: String) -> Reply {
    Reply::new(451, Some(EnhancedCode::new(4, subject, detail)), text)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_refused_greeting_after_failed_tls_is_temporary() {
        let tls = local_error(7, 5, "TLS handshake timed out".to_owned());
        let greeting = Reply { is_received: true, ..Reply::new(554, None, "too many connections") };
        let joined = join_replies(&tls, &greeting);
        assert_eq!(joined.text(), "451 4.7.5 TLS handshake timed out; then in clear text: 554 too many connections");
    }
}
