//! What was learned, for administrators: to see it, and to forget it after a correction at the next hop.

use std::time::Duration;

use tokio::time::Instant;

use super::{Learned, RouteFacts};

/// A refusal of a smart host that devices learn at once, or may learn soon.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct LearnedRefusal {
    pub route: String,
    /// The refused address; `None`: messages above `size_max` to every recipient.
    pub recipient: Option<String>,
    /// Bytes; 0 for an address.
    pub size_max: u64,
    /// How long it will apply; `None` if it does not.
    pub applies_for: Option<Duration>,
    /// The next hop's words, or why the refusal does not apply.
    pub detail: String,
}

impl Learned {
    /// All refusals, or those of one route, sorted.
    #[must_use]
    pub fn refusals(&self, route: Option<&str>, now: Instant) -> Vec<LearnedRefusal> {
        let all = self.lock();
        let wanted = all.iter().filter(|(name, _)| route.is_none_or(|route| route == *name));
        let mut found: Vec<LearnedRefusal> = wanted.flat_map(|(name, facts)| facts.refusals(name, now)).collect();
        found.sort_by(|a, b| (&a.route, &a.recipient).cmp(&(&b.route, &b.recipient)));
        found
    }

    /// Forgets what was learned about one recipient of a route, or everything about the route. Returns the number of
    /// refusals.
    pub fn forget_route(&self, route: &str, recipient: Option<&str>) -> usize {
        let mut all = self.lock();
        let Some(recipient) = recipient.map(str::to_ascii_lowercase) else {
            let forgotten = all.remove(route);
            return forgotten.map_or(0, |facts| facts.refusals(route, Instant::now()).len());
        };
        let domains = all.get_mut(route).into_iter().flat_map(|facts| facts.domains.values_mut());
        domains.filter_map(|known| known.refused.remove(&recipient)).count()
    }
}

impl RouteFacts {
    fn refusals(&self, route: &str, now: Instant) -> Vec<LearnedRefusal> {
        let oldest = self.fresh(now).map(|limits| limits.at).min();
        let by_size = self.size_max(now).map(|size_max| LearnedRefusal {
            route: route.to_owned(),
            recipient: None,
            size_max,
            applies_for: oldest.map(|at| super::LIMITS_KEPT.saturating_sub(now.saturating_duration_since(at))),
            detail: "the limit in its reply to EHLO".to_owned(),
        });
        let recipients = self.domains.values().flat_map(|known| {
            let is_believed = known.is_believed();
            known.refused.iter().map(move |(recipient, one)| {
                let until = one.until.filter(|until| now < *until);
                let detail = match until {
                    Some(_) if is_believed => one.words.clone(),
                    Some(_) => "not applied: the next hop refuses most recipients of the domain".to_owned(),
                    None => format!("not applied before another refusal: {}", one.words),
                };
                LearnedRefusal {
                    route: route.to_owned(),
                    recipient: Some(recipient.clone()),
                    size_max: 0,
                    applies_for: until.filter(|_| is_believed).map(|until| until.saturating_duration_since(now)),
                    detail,
                }
            })
        });
        by_size.into_iter().chain(recipients).collect()
    }
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use posthouse_policy::route::SendConnector;
    use posthouse_smtp::mail::{EnhancedCode, Mailbox, Reply};

    use super::super::super::{Extensions, Outcome};
    use super::*;

    #[test]
    fn refusals_are_listed_and_forgotten() {
        let (learned, route, now) = (Learned::default(), SendConnector::new("out"), Instant::now());
        let later = now + Duration::from_secs(360);
        let wrong = Mailbox::parse("Old@corp.example").unwrap();
        let reply = Reply::new(550, Some(EnhancedCode::new(5, 1, 1)), "no such user");
        let refuse = |at| {
            let outcome = Outcome::Failed { reply: reply.clone(), is_about_recipient: true };
            learned.note_outcome(&route, &wrong, &outcome, at);
        };
        let listed = |at| learned.refusals(Some("out"), at);
        refuse(now);
        assert!(listed(now)[0].applies_for.is_none() && listed(now)[0].detail.contains("before another refusal"));
        refuse(later);
        assert!(listed(later)[0].applies_for.is_none() && listed(later)[0].detail.contains("most recipients"));
        let accepted = Outcome::Delivered { reply: Reply::new(250, None, "ok") };
        learned.note_outcome(&route, &Mailbox::parse("a@corp.example").unwrap(), &accepted, later);
        learned.note_offers(&route, "hub:25", &Extensions { size: Some(1000), ..Extensions::default() }, later);
        let [size, recipient] = listed(later).try_into().unwrap();
        assert_eq!((size.recipient, size.size_max), (None, 1000));
        assert_eq!(
            (recipient.recipient.as_deref(), recipient.applies_for),
            (Some("old@corp.example"), Some(super::super::REFUSED_FOR))
        );
        assert!(recipient.detail.ends_with("550 5.1.1 no such user"), "{}", recipient.detail);
        assert!(
            learned.refusal(&route, &wrong, None, later).is_some() && learned.refusals(Some("in"), later).is_empty()
        );

        assert_eq!((learned.forget_route("in", None), learned.forget_route("out", Some("OLD@corp.example"))), (0, 1));
        assert_eq!((learned.refusal(&route, &wrong, None, later), listed(later).len()), (None, 1));
        assert_eq!((learned.forget_route("out", None), listed(later).len()), (1, 0));
    }
}
