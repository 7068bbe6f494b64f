//! Limits beside those that a route has for each node: what the next hop's replies allow, and the route's totals for
//! the whole cluster.

use posthouse_policy::limits::RouteDemand;
use posthouse_policy::route::SendConnector;
use posthouse_smtp::smtp::client::FailedAttempt;

use super::{Destination, DestinationId, Destinations};
use crate::queue::ShareTotals;
use crate::queue::scheduling::failure_watch::MailScope;
use crate::queue::scheduling::refusal::Refusal;

/// How often the nodes learn of one another's needs.
const SHARE_INTERVAL_MS: i64 = 200;

/// When a message was taken for an attempt, and how many attempts to its destination ran then, this one included.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(in crate::queue) struct Began {
    pub(in crate::queue) at_ms: i64,
    pub(in crate::queue) active: usize,
}

impl Destinations {
    /// The next hop asked for fewer connections or messages at a time.
    pub(in crate::queue) fn slow_down(&mut self, id: DestinationId, refusal: Refusal, began: Began, now_ms: i64) {
        if let Some(destination) = self.get_mut(id) {
            destination.pace.slow_down(refusal, began.active, began.at_ms, now_ms);
        }
    }

    /// Ends a long pause of a smart host, so that it need not hold all mail. Returns whether there was one.
    pub(in crate::queue) fn end_long_pause(&mut self, id: DestinationId, now_ms: i64) -> bool {
        self.get_mut(id).is_some_and(|one| one.mx_domain.is_none() && one.pace.end_long_pause(now_ms))
    }

    /// The next hop accepted a message, or refused it for a reason of its own.
    pub(in crate::queue) fn keep_pace(&mut self, id: DestinationId, began: Began, now_ms: i64) {
        if let Some(destination) = self.get_mut(id) {
            destination.pace.accepted(began.active, began.at_ms, now_ms);
        }
    }

    /// Counts the recipients for which a message was accepted.
    pub(in crate::queue) fn count_recipients(&mut self, id: DestinationId, recipients: u32) {
        let Some(destination) = self.get_mut(id) else { return };
        destination.recipients = destination.recipients.saturating_add(recipients);
        destination.share.recipients = destination.share.recipients.saturating_sub(recipients.saturating_sub(1));
        self.sharing.insert(id);
    }

    /// Reports to the other nodes what this one needs of the routes' totals, and takes its shares.
    pub(in crate::queue) fn share_totals(&mut self, share: &ShareTotals, now_ms: i64) {
        for id in self.sharing.clone() {
            let Some(destination) = self.get_mut(id) else { continue };
            // Zero if an administrator has just removed the totals.
            let has_totals = destination.has_totals();
            let count = |number: usize| if has_totals { u32::try_from(number).unwrap_or(u32::MAX) } else { 0 };
            let (name, route) = (destination.name(), destination.route.as_deref());
            let demand = RouteDemand {
                destination: &name,
                connections_total: route.and_then(|route| route.max_connections_total),
                rate_total: route.and_then(|route| route.rate_per_minute_total),
                hour_total: route.and_then(|route| route.rate_per_hour_total),
                day_total: route.and_then(|route| route.recipients_per_day_total),
                connections: count(destination.counted() + destination.idle),
                messages: count(destination.ready.len() + destination.active),
                sent: std::mem::take(&mut destination.sent),
                recipients: std::mem::take(&mut destination.recipients),
                wall_ms: now_ms,
            };
            destination.share = share(&demand);
            // Until its reply, a message counts as one recipient.
            destination.share.recipients = destination.share.recipients.saturating_sub(count(destination.active));
            if demand.connections > 0 || demand.messages > 0 {
                self.throttle_until(now_ms.saturating_add(SHARE_INTERVAL_MS));
            } else {
                self.sharing.remove(&id);
                self.remove_if_unused(id);
            }
        }
    }
}

impl Destination {
    /// Until when no message may be sent; `None` if one may be sent now.
    pub(super) fn wait(&mut self, now_ms: i64) -> Option<i64> {
        let is_used_up = self.has_totals() && self.share.messages.min(self.share.recipients) == 0;
        let share = is_used_up.then(|| now_ms.saturating_add(SHARE_INTERVAL_MS));
        self.wait_for_rate(now_ms).max(self.pace.wait(now_ms)).max(share)
    }

    pub(super) fn has_totals(&self) -> bool {
        let has_totals = |route: &SendConnector| {
            let totals = [
                route.max_connections_total,
                route.rate_per_minute_total,
                route.rate_per_hour_total,
                route.recipients_per_day_total,
            ];
            totals.iter().any(Option::is_some)
        };
        self.route.as_deref().is_some_and(has_totals)
    }

    /// Whether the next hop has refused something that was not about a message.
    pub(in crate::queue) fn is_limited(&self) -> bool {
        self.pace.is_limited() || self.watch.is_active()
    }

    /// Why a message waits, and when mail like it is sent next, if that is known.
    pub(in crate::queue) fn obstacle(&self, mail: &MailScope, now_ms: i64) -> Option<(&Refusal, Option<i64>)> {
        let kept_back = self.watch.sparing.obstacle(mail).map(|(refusal, next_ms)| (refusal, Some(next_ms)));
        kept_back.or_else(|| self.pace.obstacle(now_ms).map(|refusal| (refusal, None)))
    }

    /// Whether all ready messages wait for a refusal of the next hop, or for the total of a day.
    pub(in crate::queue) fn is_held_up(&self, now_ms: i64) -> bool {
        self.share.is_day_used_up || self.pace.obstacle(now_ms).is_some()
    }

    /// Whether ready messages wait for a rate or a total that an administrator has set. The total of a day is no pace:
    /// it stops all mail for hours.
    pub(in crate::queue) fn is_paced(&self) -> bool {
        let lacks_share = self.share.messages == 0 || self.share.connections == 0;
        self.has_rate() && self.tokens < 1.0 || self.has_totals() && lacks_share && !self.share.is_day_used_up
    }

    /// Why messages wait, if the route has reached its recipients of a day.
    pub(in crate::queue) fn daily_limit(&self) -> Option<String> {
        let route = self.route.as_deref().filter(|_| self.share.is_day_used_up)?;
        let reason = format!("the route has reached its {} recipients a day", route.recipients_per_day_total?);
        Some(match route.smart_hosts.first() {
            Some(host) => FailedAttempt::write_refusal(&host.address(), &reason, "see --recipients-per-day-total"),
            None => reason,
        })
    }

    /// The same on all nodes.
    fn name(&self) -> String {
        let route = self.route.as_ref().map(|route| route.name.as_str()).unwrap_or_default();
        match &self.mx_domain {
            Some(domain) => format!("{route} {domain}"),
            None => route.to_owned(),
        }
    }
}
