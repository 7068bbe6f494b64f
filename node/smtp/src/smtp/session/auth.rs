//! `AUTH` (RFC 4954): the mechanisms offered, the exchange, and the limit on failed logins. The driver checks
//! credentials.

use std::mem;
use std::time::Instant;

use super::fault::mechanism_name;
use super::{Action, AuthOutcome, Awaiting, CloseReason, FaultDetail, Note, Phase, Session, TlsMode};
use crate::mail::reply;
use crate::smtp::Mechanism;
use crate::smtp::command::AuthCommand;
use crate::smtp::line::LineError;
use crate::smtp::sasl::{Exchange, SaslError, Step, encode};
use crate::smtp::unchecked::{UncheckedExchange, UncheckedStep};

impl Session {
    /// The mechanisms offered in the current state of the session.
    pub(super) fn mechanisms(&self) -> impl Iterator<Item = Mechanism> {
        let list: &[Mechanism] = match (self.tls_active, self.tls_missing()) {
            (true, _) => &self.config.auth_tls,
            // Where TLS is required, no password is accepted before it.
            (false, true) => &[],
            (false, false) => &self.config.auth_plaintext,
        };
        list.iter()
            .copied()
            .filter(|mechanism| !mechanism.needs_connection() || self.tls_mechanisms.contains(mechanism))
    }

    pub(super) fn handle_auth_command(&mut self, auth: &AuthCommand) {
        let offered =
            Mechanism::find(&auth.mechanism).filter(|mechanism| self.mechanisms().any(|offered| offered == *mechanism));
        let Some(mechanism) = offered else {
            // An initial response is discarded undecoded.
            let can_start_tls = !self.tls_active && self.config.tls != TlsMode::Off;
            let after_starttls = if can_start_tls { self.config.auth_tls.to_vec() } else { Vec::new() };
            let reply = match after_starttls.iter().any(|offered| offered.as_str() == auth.mechanism) {
                true => reply::authentication_needs_tls(),
                false => reply::unrecognized_authentication_type(),
            };
            let (tried, offered) = (mechanism_name(&auth.mechanism), self.mechanisms().collect());
            return self.refuse_command(&reply, Some(FaultDetail::Mechanism { tried, offered, after_starttls }));
        };
        if let Some(nonce) = self.config.unchecked_nonce {
            let mut exchange = UncheckedExchange::new(mechanism, nonce);
            let step = exchange.begin(auth.initial_response.as_deref(), &self.config.fqdn);
            return self.handle_unchecked_step(exchange, step);
        }
        match Exchange::begin(mechanism, auth.initial_response.as_deref()) {
            Ok((exchange, step)) => self.handle_sasl_step(exchange, step),
            Err(error) => self.handle_sasl_error(error),
        }
    }

    pub(super) fn handle_sasl_line(&mut self, line: Result<Vec<u8>, LineError>) {
        match (mem::replace(&mut self.phase, Phase::Command), line) {
            (_, Err(LineError::TooLong)) => self.protocol_error(&reply::authentication_line_too_long()),
            (_, Err(LineError::BareLineEnd)) => self.protocol_error(&reply::bare_line_end_in_command()),
            (Phase::Sasl(mut exchange), Ok(line)) => match exchange.handle_line(&line) {
                Ok(step) => self.handle_sasl_step(exchange, step),
                Err(error) => self.handle_sasl_error(error),
            },
            (Phase::UncheckedSasl(mut exchange), Ok(line)) => {
                let step = exchange.handle_line(&line);
                self.handle_unchecked_step(exchange, step);
            }
            (_, Ok(_)) => {}
        }
    }

    fn handle_unchecked_step(&mut self, exchange: UncheckedExchange, step: Result<UncheckedStep, SaslError>) {
        match step {
            Ok(UncheckedStep::Challenge(challenge)) => {
                self.send(&reply::challenge(challenge));
                self.phase = Phase::UncheckedSasl(exchange);
            }
            Ok(UncheckedStep::Claim(name)) => {
                self.claimed_user = Some(name);
                self.act(Action::Note(Note::Claimed));
                self.send(&reply::authentication_successful());
            }
            Ok(UncheckedStep::Declined) => {
                self.act(Action::Note(Note::OtherMechanism));
                self.send_idle(&reply::authentication_unsuccessful());
            }
            Err(error) => self.handle_sasl_error(error),
        }
    }

    fn handle_sasl_step(&mut self, mut exchange: Exchange, step: Step) {
        match step {
            Step::Challenge(challenge) => {
                self.send(&reply::challenge(challenge));
                self.phase = Phase::Sasl(exchange);
            }
            Step::Check { user, password } => {
                let awaiting = Awaiting::Auth { user: user.clone() };
                self.ask(Action::CheckAuth { user, password, mechanism: exchange.mechanism() }, awaiting);
            }
            Step::Message(message) => {
                let (mechanism, first) = (exchange.mechanism(), exchange.count_message() == 0);
                self.ask(Action::SaslMessage { mechanism, first, message }, Awaiting::Sasl(exchange));
            }
        }
    }

    fn handle_sasl_error(&mut self, error: SaslError) {
        match error {
            // The driver delays the answer: an immediate one would distinguish this failure from others.
            SaslError::ForeignIdentity => self.ask(Action::RefuseAuth, Awaiting::AuthRefusal),
            SaslError::Cancelled | SaslError::Malformed => self.protocol_error(&error.reply()),
        }
    }

    /// The driver's answer to [`Action::CheckAuth`], [`Action::SaslMessage`] and [`Action::RefuseAuth`].
    pub fn handle_auth(&mut self, now: Instant, outcome: AuthOutcome) {
        self.now = now;
        let (user, exchange) = match self.awaiting.take() {
            Some(Awaiting::Auth { user }) => (Some(user), None),
            Some(Awaiting::Sasl(exchange)) => (None, Some(exchange)),
            Some(Awaiting::AuthRefusal) => {
                self.progress();
                return match outcome {
                    AuthOutcome::Unavailable => self.send(&reply::temporary_authentication_failure()),
                    _ => self.refuse_logon(),
                };
            }
            other => {
                self.awaiting = other;
                return;
            }
        };
        self.progress();
        match (outcome, user, exchange) {
            (AuthOutcome::Accepted, Some(user), _) | (AuthOutcome::AcceptedAs(user), _, _) => {
                self.user = Some(user);
                self.send(&reply::authentication_successful());
            }
            (AuthOutcome::Challenge(challenge), _, Some(exchange)) => {
                self.send(&reply::challenge(encode(&challenge)));
                self.phase = Phase::Sasl(exchange);
            }
            // `Accepted` without a user, or a challenge where none fits, is a refusal.
            (AuthOutcome::Refused | AuthOutcome::Accepted | AuthOutcome::Challenge(_), _, _) => self.refuse_logon(),
            (AuthOutcome::Malformed, _, _) => self.protocol_error(&reply::invalid_authentication_response()),
            (AuthOutcome::Unavailable, _, _) => self.send(&reply::temporary_authentication_failure()),
            (AuthOutcome::Close(reply), _, _) => {
                self.send(&reply);
                self.close(CloseReason::Refused);
            }
        }
    }

    fn refuse_logon(&mut self) {
        self.logon_failures = self.logon_failures.saturating_add(1);
        self.send(&reply::authentication_unsuccessful());
        let max = self.config.limits.max_logon_failures;
        if max > 0 && self.logon_failures >= max {
            self.send(&reply::too_many_errors());
            self.close(CloseReason::LogonFailures);
        }
    }
}
