//! Decides about recipients: the rights of the client, aliases, queue rules, and the size limits of next hops.

use std::collections::HashSet;

use posthouse_policy::address::ALIAS_RESULTS_MAX;
use posthouse_policy::connector::{Addressed, ReceiveConnector, aliased_name, sender_of};
use posthouse_policy::state::StateView;
use posthouse_smtp::mail::{Envelope, ForwardPath, Mailbox, Reply, reply};
use posthouse_smtp::smtp::session::{Session, Verdict};

use super::{Driver, closing};
use crate::inbound::policy::{self, Recheck, SessionAuth};

/// The cost of deciding about one address, in the unit of [`posthouse_runtime::turns`].
const ADDRESS_COST: usize = 256;

/// What aliases have done in the current transaction.
#[derive(Default)]
pub(super) struct Aliased {
    /// The recipients that were replaced.
    pub(super) originals: Vec<String>,
    /// Those that the pattern `*` has caught.
    pub(super) caught: Vec<String>,
    /// The addresses that aliases discard, and the recipients of which nothing else is left.
    pub(super) discarded: Vec<String>,
    pub(super) emptied: HashSet<ForwardPath>,
    results: usize,
}

impl Driver<'_> {
    pub(super) fn check_rcpt(&mut self, session: &mut Session, written: &ForwardPath) -> Verdict {
        let Some(auth) = self.session_auth(session.is_tls()) else { return Self::probe_rcpt(written) };
        let view = self.shared.view();
        if self.front_was_removed(&view) {
            return closing();
        }
        let Recheck::Unchanged(connector, standing) = policy::recheck_connector(&view, &auth) else { return closing() };
        let name = written.mailbox().filter(|_| session.is_recipient_completed());
        let local = name.and_then(|name| aliased_name(&connector, name.local_part(), &*view)).map(ForwardPath::Mailbox);
        if name.is_some() && local.is_none() && view.state.default_domain(&connector).is_none() {
            "the recipient has no domain and no alias, and the connector has no default domain"
                .clone_into(&mut self.context.cause);
            return Verdict::Deny(reply::invalid_recipient());
        }
        let recipient = local.as_ref().unwrap_or(written);
        let addressed = policy::rcpt(&view, &auth, &connector, standing, &self.reverse_path, recipient);
        let is_permitted = addressed.decision.is_permitted();
        let refusal = if is_permitted { self.later_refusal(&view, &auth, &connector, &addressed) } else { None };
        self.work += ADDRESS_COST * addressed.results().count();
        if let Some((refusal, cause)) = refusal {
            self.context.cause = cause;
            return Verdict::Deny(refusal);
        }
        let verdict = self.verdict(addressed.decision.clone());
        if let Some(error) = &addressed.error {
            self.context.cause = error.to_string();
        } else if let Some(expansion) = &addressed.expansion {
            if verdict != Verdict::Permit {
                self.context.cause = format!("an alias leads to {}: {}", addressed.path, self.context.cause);
                return verdict;
            }
            self.aliased.results += expansion.results.len() + expansion.dropped.len();
            self.aliased.discarded.extend(expansion.dropped.iter().map(Mailbox::text));
            self.aliased.emptied.extend(expansion.results.is_empty().then(|| addressed.path.clone()));
            self.aliased.originals.push(recipient.text());
            self.aliased.caught.extend(expansion.is_caught.then(|| recipient.text()));
            session.expand(addressed.results().cloned().collect());
        }
        if addressed.path != *written {
            session.readdress(addressed.path);
        }
        verdict
    }

    /// Why a recipient is refused although the client has the right.
    fn later_refusal(
        &self,
        view: &StateView,
        auth: &SessionAuth<'_>,
        connector: &ReceiveConnector,
        addressed: &Addressed,
    ) -> Option<(Reply, String)> {
        if self.aliased.results + addressed.results().count() > ALIAS_RESULTS_MAX {
            return Some((
                reply::too_many_recipients(),
                format!("aliases give more than {ALIAS_RESULTS_MAX} addresses"),
            ));
        }
        let expanded = addressed.expansion.as_ref().map(|_| addressed.paths());
        let paths = expanded.as_deref().unwrap_or_else(|| std::slice::from_ref(&addressed.path));
        let sender = sender_of(connector, &self.reverse_path, view);
        // A rule may name the client's own reverse-path or the rewritten one.
        let mut asked = paths.iter().flat_map(|path| [(&self.reverse_path, path), (&sender, path)]);
        let rule = asked.find_map(|(sender, path)| policy::refusing_rule(view, auth, sender, path))?;
        Some((reply::refused_by_rule(), format!("queue rule {}", rule.id)))
    }

    /// Why a message is refused whose declared size the next hops of all its recipients would refuse. That is known only
    /// after the last `RCPT`: many clients give up the whole message at one refused recipient.
    pub(super) fn size_refusal(
        &self,
        view: &StateView,
        connector: &ReceiveConnector,
        envelope: &Envelope,
    ) -> Option<(Reply, String)> {
        let size = envelope.declared_size?;
        let mut last = None;
        for recipient in &envelope.recipients {
            let route = policy::route(view, connector, &envelope.reverse_path, &recipient.path)?;
            let refusal = (self.shared.options.find_next_hop_refusal)(route, size)?;
            last = Some((refusal, route));
        }
        let (refusal, route) = last?;
        Some((refusal, format!("the next hop of route {} would refuse it", route.name)))
    }
}
