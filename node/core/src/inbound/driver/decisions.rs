//! Decides on the newest state what a session may do, and delays refusals.

use std::time::Duration;

use metrics::counter;
use posthouse_policy::connector::{self, Rights};
use posthouse_policy::state::{OnQuorumLoss, StateView};
use posthouse_runtime::clock::now_ms;
use posthouse_smtp::mail::{Reply, ReversePath, reply};
use posthouse_smtp::smtp::Xclient;
use posthouse_smtp::smtp::session::{SessionConfig, Verdict};

use super::{Driver, SEEN_INTERVAL_MS, closing, killed};
use crate::inbound::metrics_names::{TARPITS, count_limit};
use crate::inbound::opening::{connector_tls, facts, server_tls, session_config};
use crate::inbound::policy::{self, Recheck};
use crate::inbound::xclient::{Reopened, reopen};
use crate::inbound::{STATE_FRESH, tarpit};
use crate::records::sessions::SessionFacts;

/// How often a waiting session checks whether the state is confirmed.
const CONFIRMATION_POLL: Duration = Duration::from_millis(50);
/// How long any session waits in a process that was suspended, and has not received the missed changes yet.
const WAKING_WAIT: Duration = Duration::from_millis(1_500);
/// How long a session waits before it is sent away. That covers a stalled datastore and the election after it, and is
/// below the timeouts of devices, which often do not send again.
const CONFIRMATION_WAIT: Duration = Duration::from_secs(10);

impl Driver<'_> {
    /// Applies `XCLIENT`. From here on, the session is treated as that of the client that the listed peer names.
    pub(super) async fn xclient(&mut self, said: &Xclient) -> Result<SessionConfig, Reply> {
        let Some(opened) = &self.opened else { return Err(reply::service_not_available()) };
        // Release the client named before.
        self.counted = None;
        let Reopened { opened, counted } = match reopen(self.shared, opened, said).await {
            Ok(reopened) => reopened,
            Err(refusal) => {
                self.context.client = said.addr;
                return Err(refusal);
            }
        };
        self.certificate = server_tls(self.shared, connector_tls(&opened.connector));
        let config = session_config(self.shared, &opened, self.certificate.is_some());
        // The protocol log stays with the peer's connector and notes the client.
        if let Some(transcript) = &mut self.transcript {
            let matched =
                format!("connector {}, range {}, device {}", opened.connector.name, opened.range, opened.source);
            transcript.set_source(opened.source);
            transcript.note(&matched, "XCLIENT");
        }
        self.source = opened.source;
        self.by_fqdn.clone_from(&config.fqdn);
        // A login so far was the peer's, not the client's.
        (self.user, self.secret, self.account, self.scram) = (None, None, None, None);
        (self.certificate_user, self.shown) = (None, None);
        (self.reverse_path, self.heard) = (ReversePath::Null, None);
        self.refusals = 0;
        if let Some(entry) = &self.entry {
            entry.change(|listed| *listed = SessionFacts { tls: self.tls.clone(), ..facts(&opened) });
        }
        self.opened = Some(opened);
        self.counted = Some(counted);
        Ok(config)
    }

    /// Whether the state is too old to trust. A session that began with a fresh state waits for a confirmation. Without
    /// one it ends, so that its device reconnects through a front to a node with a newer state. For sessions that begin
    /// now, `on_quorum_loss` decides.
    pub(super) async fn is_too_old(&mut self) -> bool {
        let Some(opened) = &mut self.opened else { return false };
        let state_age = &self.shared.options.state_age;
        let mut age = state_age();
        let mut waited = Duration::ZERO;
        while age.confirmed_ago > STATE_FRESH
            && (opened.is_fresh && waited < CONFIRMATION_WAIT || age.is_waking && waited < WAKING_WAIT)
        {
            tokio::time::sleep(CONFIRMATION_POLL).await;
            waited += CONFIRMATION_POLL;
            age = state_age();
        }
        if age.confirmed_ago <= STATE_FRESH {
            opened.is_fresh = true;
            return false;
        }
        let settings = &self.shared.view().state.settings;
        let longest = Duration::from_secs(settings.max_state_age_hours.saturating_mul(3600));
        let is_refused = match settings.on_quorum_loss {
            _ if opened.is_fresh || age.at_least > longest => true,
            OnQuorumLoss::Relay => false,
            OnQuorumLoss::AuthenticatedOnly => self.user.is_none(),
            OnQuorumLoss::Refuse => true,
        };
        if is_refused {
            tracing::debug!(session.id = %self.session_id, source.addr = %self.source, ?age, "state is too old");
            "no quorum confirms this node's rights (on_quorum_loss)".clone_into(&mut self.context.cause);
        }
        is_refused
    }

    /// Whether the front that signed for this connection was removed from the cluster.
    pub(super) fn front_was_removed(&self, view: &StateView) -> bool {
        let opened = self.opened.as_ref().filter(|opened| opened.signed);
        opened.and_then(|opened| opened.front.as_ref()).is_some_and(|front| !view.state.fronts.contains_key(front))
    }

    pub(super) fn check_mail(&mut self, tls: bool, reverse_path: &ReversePath) -> (Verdict, Rights) {
        let Some(auth) = self.session_auth(tls) else { return (self.probe_mail(), Rights::default()) };
        let view = self.shared.view();
        if self.front_was_removed(&view) {
            return (closing(), Rights::default());
        }
        let Recheck::Unchanged(connector, standing) = policy::recheck_connector(&view, &auth) else {
            // Another connector would be chosen now.
            return (closing(), Rights::default());
        };
        self.seen(policy::credential(&view, &auth, &connector).map(|credential| credential.user.as_str()));
        let shortage = self.shared.options.admission.borrow().shortage_for(self.source, self.user.as_deref());
        if let Some(shortage) = shortage {
            self.context.cause = format!("this node runs short: {shortage}");
            return (Verdict::Deny(reply::insufficient_system_resources()), Rights::default());
        }
        let decision = policy::mail(&view, &auth, &connector, standing, reverse_path);
        let rights = policy::rights(&view, &auth, &connector, standing);
        let quota = policy::quota(&view, &auth, &connector).filter(|_| decision.is_permitted());
        if let Some(Err((refusal, cause))) =
            quota.as_ref().map(|one| self.shared.options.quotas.admit(&connector.name, one))
        {
            self.context.cause = cause;
            return (Verdict::Deny(refusal), rights);
        }
        self.quota = quota.map(Box::new);
        if decision.is_permitted()
            && let Some(size) = self.declared_size.filter(|_| !view.has_redirects())
            && let Some(refusal) = (self.shared.options.find_size_refusal)(&view, size)
        {
            "no next hop of any route takes a message of this size".clone_into(&mut self.context.cause);
            return (Verdict::Deny(refusal), rights);
        }
        if decision.is_permitted()
            && let Err(limit) = self.shared.options.counts.message(&connector, self.source, self.user.as_deref())
        {
            count_limit(&connector.name, limit.reason());
            self.context.cause = limit.to_string();
            return (Verdict::Close(limit.reply()), rights);
        }
        (self.verdict(decision), rights)
    }

    /// Records once a minute that the session's range and credential are in use, for connections that last days.
    pub(super) fn seen(&self, user: Option<&str>) {
        let (Some(opened), Some(entry)) = (&self.opened, &self.entry) else { return };
        let now_ms = now_ms();
        if entry.is_due(now_ms, SEEN_INTERVAL_MS) {
            self.shared.options.usages.session_active(&opened.connector.name, opened.range, user, now_ms);
        }
    }

    pub(super) fn verdict(&mut self, decision: connector::Decision) -> Verdict {
        // The session may still refuse what is permitted here, such as a message that is too large.
        let reason = decision.reason().filter(|_| !decision.is_permitted());
        self.context.cause = reason.map(|reason| self.decision_cause(reason)).unwrap_or_default();
        match decision.verdict {
            connector::Verdict::Permit => Verdict::Permit,
            connector::Verdict::Deny(reply) => Verdict::Deny(reply),
        }
    }

    /// Delays the reply to a refusal. [`tarpit`] has the rules.
    pub(super) async fn tarpit(&mut self, verdict: &Verdict) {
        if let (Verdict::Deny(_), Some(opened)) = (verdict, &self.opened) {
            self.refusals += 1;
            let interval = tarpit(&opened.connector, self.refusals, self.user.is_some());
            self.hold_back("refusal", interval).await;
        }
    }

    /// Waits before a reply until `time` has passed or the session ends. The wait is counted and logged.
    pub(in crate::inbound) async fn hold_back(&mut self, kind: &'static str, time: Duration) {
        let Some(opened) = self.opened.as_ref().filter(|_| !time.is_zero()) else { return };
        counter!(TARPITS, "connector" => opened.connector.name.clone(), "kind" => kind).increment(1);
        self.note("", &format!("Tarpit for {time:?}"));
        tokio::select! {
            () = tokio::time::sleep(time) => {}
            () = killed(self.entry.as_ref()) => {}
            () = self.ended.ended() => {}
        }
    }
}
