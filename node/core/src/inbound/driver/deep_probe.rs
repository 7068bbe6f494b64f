//! The deep health check of our fronts: it logs in with a credential made for it, begins a message to a reserved
//! address and resets the transaction before the data. Like every health check it is logged at trace level only and not
//! counted, and its failed logins do not count against the front's address.

use posthouse_smtp::mail::{ForwardPath, reply};
use posthouse_smtp::proxy_protocol::DEEP_PROBE_RECIPIENT;
use posthouse_smtp::smtp::Password;
use posthouse_smtp::smtp::session::{AuthOutcome, Verdict};

use super::Driver;
use crate::inbound::authenticate::Login;

/// A probe has no connector, so its credential must not be bound to one.
const NO_CONNECTOR: &str = "";

impl Driver<'_> {
    /// Checks the probe's password in the same way as a device's.
    pub(super) async fn probe_auth(&mut self, user: &str, password: &Password) -> AuthOutcome {
        let view = self.shared.view();
        let password = password.expose().to_vec();
        match self.shared.authenticator.check(&view, self.source, NO_CONNECTOR, user, password).await {
            Login::Verified(user, _) => {
                self.user = Some(user);
                AuthOutcome::Accepted
            }
            Login::Refused(cause) | Login::RefusedAgain(cause) => {
                tracing::trace!(session.id = %self.session_id, user, cause, "login of a deep probe refused");
                AuthOutcome::Refused
            }
            Login::Busy => AuthOutcome::Unavailable,
        }
    }

    /// Permits `MAIL` unless the spool fails or a resource is short.
    pub(super) fn probe_mail(&self) -> Verdict {
        let is_short = self.shared.options.spool.failing().is_some() || self.shared.shortage().is_some();
        if is_short { Verdict::Deny(reply::insufficient_system_resources()) } else { Verdict::Permit }
    }

    /// Permits only the address reserved for probes.
    pub(super) fn probe_rcpt(forward_path: &ForwardPath) -> Verdict {
        let is_ours = forward_path.to_string().eq_ignore_ascii_case(DEEP_PROBE_RECIPIENT);
        if is_ours { Verdict::Permit } else { Verdict::Deny(reply::unable_to_relay()) }
    }
}
