//! Logins of a session: passwords, SCRAM, and EXTERNAL with a client certificate. Every failure is counted and answered
//! with a delay.

use std::time::Duration;

use metrics::counter;
use posthouse_policy::connector::{Exception, Reason};
use posthouse_policy::credential::{
    Binding, CertificatePattern, ClientCertificate, ClientFirst, Credential, Proof, ScramError, ScramExchange,
    ScramKeys, SecretId,
};
use posthouse_runtime::clock::now_ms;
use posthouse_smtp::smtp::session::AuthOutcome;
use posthouse_smtp::smtp::{Mechanism, Password};
use rustls::pki_types::CertificateDer;

use super::Driver;
use crate::directory::AccountLogin;
use crate::inbound::authenticate::{Login, NOT_USABLE, WRONG_LOGIN};
use crate::inbound::metrics_names::AUTH;
use crate::inbound::policy::{self, SessionAuth};
use crate::records::refusals::{Refusal, RefusalKind};
use crate::tls::{FailureCause, Hello, distrust_client_certificate, judge_client_certificate};

/// State of a SCRAM exchange while the client's next message is awaited.
pub(super) enum Scram {
    /// The salt of these keys was sent; the client's proof comes next.
    Challenged(Box<ScramExchange>, ScramKeys),
    /// Both sides are verified; the client's empty line comes next.
    Proven(String, SecretId),
}

/// A client certificate that maps to a credential.
pub(super) struct Shown {
    chain: Vec<CertificateDer<'static>>,
    judged: ClientCertificate,
}

impl Shown {
    /// The result of its last check.
    pub(super) fn judged(&self) -> &ClientCertificate {
        &self.judged
    }
}

impl Driver<'_> {
    /// Checks the client certificate again, because it may have expired or its CA may have been removed.
    pub(super) fn recheck_certificate(&mut self) {
        let authorities = &self.shared.view().state.settings.client_ca_pem;
        if let Some(shown) = self.shown.as_mut().filter(|_| self.user.is_some() && self.secret.is_none()) {
            shown.judged = judge_client_certificate(&shown.chain, authorities, now_ms()).unwrap_or_default();
        }
    }

    /// Checks a name and password.
    pub(super) async fn check_auth(&mut self, tls: bool, user: &str, password: &Password) -> AuthOutcome {
        self.context.user = Some(user.to_owned());
        if self.opened.is_some() && !self.may_log_in() {
            return AuthOutcome::Unavailable;
        }
        let Some(opened) = &self.opened else { return self.probe_auth(user, password).await };
        let view = self.shared.view();
        if view.state.is_for_directory(&Credential::canonical_user(user)) {
            return Box::pin(self.check_account(tls, user, password)).await;
        }
        let login = self
            .shared
            .authenticator
            .check(&view, opened.source, &opened.connector.name, user, password.expose().to_vec())
            .await;
        match login {
            Login::Busy => {
                counter!(AUTH, "result" => "busy").increment(1);
                AuthOutcome::Unavailable
            }
            Login::Verified(user, secret) => match self.log_in(tls, user, Some(secret), None) {
                Ok(_) => AuthOutcome::Accepted,
                Err(cause) => self.refuse_login(cause).await,
            },
            Login::Refused(cause) => self.refuse_login(cause).await,
            // A device with an old password repeats it for ever. It must not use up the tries of others at its address.
            Login::RefusedAgain(cause) => self.delay_refusal(cause).await,
        }
    }

    /// Refuses a client that wants to act for another user (RFC 4616 §2), with the delay of any failed login.
    pub(super) async fn refuse_foreign_identity(&mut self) -> AuthOutcome {
        if !self.may_log_in() {
            return AuthOutcome::Unavailable;
        }
        self.refuse_login("authorization identity differs from the user").await
    }

    /// Reads a message of SCRAM or EXTERNAL.
    pub(super) async fn sasl_message(
        &mut self,
        tls: bool,
        mechanism: Mechanism,
        first: bool,
        message: &Password,
    ) -> AuthOutcome {
        if first && !self.may_log_in() {
            return AuthOutcome::Unavailable;
        }
        let scram = self.scram.take().filter(|_| !first);
        let step = match (mechanism, scram) {
            (Mechanism::External, _) => self.external(tls, message.expose()),
            (_, None) if first => self.scram_first(mechanism == Mechanism::ScramSha256Plus, message.expose()),
            (_, Some(Scram::Challenged(exchange, told))) => self.scram_final(&exchange, &told, message.expose()),
            // RFC 5802 §5: the client has nothing to send after the server's last message; in SMTP it sends an empty
            // line.
            (_, Some(Scram::Proven(user, secret))) if message.expose().is_empty() => {
                self.log_in(tls, user, Some(secret), None).map(AuthOutcome::AcceptedAs)
            }
            (_, Some(Scram::Proven(..)) | None) => Ok(AuthOutcome::Malformed),
        };
        match step {
            Ok(outcome) => outcome,
            // These show no password. So a device that repeats an old one cannot be told from one that guesses, and
            // only the failures of its address count.
            Err(cause) => {
                self.shared.options.counts.failed_login(self.source, "");
                self.delay_refusal(cause).await
            }
        }
    }

    fn scram_first(&mut self, plus: bool, message: &[u8]) -> Result<AuthOutcome, &'static str> {
        let binding = Binding { plus, ..self.binding };
        let first = match ClientFirst::parse(message, &binding) {
            Ok(first) => first,
            Err(error) => return refused(error),
        };
        self.context.user = Some(first.user().to_owned());
        if !self.may_log_in() {
            return Ok(AuthOutcome::Unavailable);
        }
        let user = Credential::canonical_user(first.user());
        let view = self.shared.view();
        let found = view.state.credentials.get(&user).and_then(|found| found.value.scram(now_ms()).cloned());
        let keys = found.unwrap_or_else(|| ScramKeys::fake(&self.shared.options.data_key.newest(), &user));
        let (exchange, challenge) = first.challenge(&keys, &crate::pki::random());
        self.scram = Some(Scram::Challenged(Box::new(exchange), keys));
        Ok(AuthOutcome::Challenge(challenge))
    }

    fn scram_final(
        &mut self,
        exchange: &ScramExchange,
        told: &ScramKeys,
        message: &[u8],
    ) -> Result<AuthOutcome, &'static str> {
        let Some(opened) = &self.opened else { return Err("no connector") };
        let (user, now_ms, view) = (Credential::canonical_user(exchange.user()), now_ms(), self.shared.view());
        let found = view.state.credentials.get(&user);
        let live = found.into_iter().flat_map(|found| found.value.live_verifiers(now_ms));
        let keys = live.filter_map(|verifier| Some((verifier.secret_id(), verifier.scram.as_ref()?)));
        match exchange.finish(message, told, keys) {
            Ok((secret, last)) => {
                let usable = found.is_some_and(|found| {
                    found
                        .value
                        .session_ok(Proof::Password(secret), opened.source, &opened.connector.name, now_ms)
                        .is_ok()
                });
                if !usable {
                    // Checked before the server's proof is sent, so that it looks like a wrong password.
                    return Err(NOT_USABLE);
                }
                self.scram = Some(Scram::Proven(user, secret));
                Ok(AuthOutcome::Challenge(last))
            }
            Err(error) => refused(error),
        }
    }

    /// EXTERNAL (RFC 4422 appendix A): the message is a user name or empty.
    fn external(&mut self, tls: bool, message: &[u8]) -> Result<AuthOutcome, &'static str> {
        let Some(user) = self.certificate_user.clone() else { return Err("no certificate of a credential") };
        let Ok(wanted) = std::str::from_utf8(message) else { return Ok(AuthOutcome::Malformed) };
        if !wanted.is_empty() && Credential::canonical_user(wanted) != user {
            return Err("the certificate stands for another user");
        }
        self.log_in(tls, user, None, None).map(AuthOutcome::AcceptedAs)
    }

    /// The credential that the client's certificate maps to, if exactly one does and it may be used here.
    pub(super) fn user_of_certificate(&mut self, chain: Option<&[CertificateDer<'_>]>) -> Option<String> {
        // After XCLIENT the certificate is the proxy's, not the client's.
        if self.counted.is_some() {
            return None;
        }
        let opened = self.opened.as_ref().filter(|opened| opened.connector.offers_client_certificate(true))?;
        let (view, now_ms, chain) = (self.shared.view(), now_ms(), chain?);
        let shown = judge_client_certificate(chain, &view.state.settings.client_ca_pem, now_ms)?;
        let mut known = view.state.credentials.values().filter(|found| found.value.knows(&shown));
        let (first, second) = (known.next(), known.next());
        let user = match (first, second) {
            (Some(found), None) => found.value.user.clone(),
            (None, _) => {
                tracing::debug!(
                    session.id = %self.session_id,
                    source.addr = %self.source,
                    trusted = shown.is_trusted,
                    fingerprint = %CertificatePattern::Fingerprint(shown.fingerprint),
                    "no credential knows the client's certificate"
                );
                let why = distrust_client_certificate(chain, &view.state.settings.client_ca_pem, now_ms);
                self.ignored_certificate = Some(ignored(&shown, why.unwrap_or("no credential has one of its names")));
                return None;
            }
            (Some(one), Some(other)) => {
                tracing::warn!(
                    session.id = %self.session_id,
                    one = %one.value.user,
                    other = %other.value.user,
                    "two credentials know one client certificate: it counts for neither"
                );
                return None;
            }
        };
        let auth = SessionAuth {
            user: Some(&user),
            account: None,
            proof: Proof::Certificate(&shown),
            ..self.session_auth(true)?
        };
        let permitted = policy::auth(&view, &auth);
        counter!(AUTH, "result" => if permitted { "verified" } else { "refused" }).increment(1);
        tracing::debug!(
            session.id = %self.session_id,
            source.addr = %opened.source,
            user = %user,
            permitted,
            "client certificate of a credential"
        );
        if !permitted {
            return None;
        }
        self.shared.options.usages.count_login(&user, now_ms);
        let chain = chain.iter().map(|certificate| certificate.clone().into_owned()).collect();
        self.shown = Some(Shown { chain, judged: shown });
        Some(user)
    }

    /// Records a device whose TLS handshake failed. Port checks are only logged.
    pub(super) fn handshake_failed(&self, heard: &[u8], cause: &FailureCause, is_port_check: bool) {
        let hello = Hello::read(heard);
        let offered: Vec<String> = hello.versions.iter().map(ToString::to_string).collect();
        tracing::debug!(
            session.id = %self.session_id,
            source.addr = %self.source,
            offered = %offered.join(", "),
            error = cause.text,
            "TLS handshake failed"
        );
        if let Some(opened) = self.opened.as_ref().filter(|_| !is_port_check) {
            let (port, connector) = (opened.local.port(), opened.connector.name.as_str());
            self.shared.options.failed_handshakes.record(self.source, port, connector, hello, cause, now_ms());
            let needs = cause.needs_old_tls.then_some(Exception::OldTls);
            let refusal = Refusal { cause: cause.text.clone(), needs, ..self.refusal(RefusalKind::Tls) };
            self.shared.options.refusals.record(refusal);
        }
    }

    /// Logs the session in as `user` if its connector accepts this login.
    pub(super) fn log_in(
        &mut self,
        tls: bool,
        user: String,
        secret: Option<SecretId>,
        account: Option<AccountLogin>,
    ) -> Result<String, &'static str> {
        let before = (self.user.take(), self.secret.take(), self.account.take());
        (self.user, self.secret, self.account) = (Some(user.clone()), secret, account);
        let view = self.shared.view();
        if let Some(auth) = self.session_auth(tls).filter(|auth| policy::auth(&view, auth)) {
            counter!(AUTH, "result" => "verified").increment(1);
            let credential = policy::credential(&view, &auth, auth.connector);
            self.shared.options.usages.count_login(credential.map_or(&user, |credential| &credential.user), now_ms());
            return Ok(user);
        }
        (self.user, self.secret, self.account) = before;
        Err("the connector takes no mail from credentials")
    }

    /// Whether the device may try to log in. After too many failures on any node it is refused before the password is
    /// checked. A cluster that was never configured would call every password wrong.
    fn may_log_in(&mut self) -> bool {
        if self.shared.view().state.is_unconfigured() {
            self.context.cause = Reason::Unconfigured.to_string();
            return false;
        }
        let user = Credential::canonical_user(self.context.user.as_deref().unwrap_or_default());
        if self.shared.options.counts.may_log_in(self.source, &user) {
            return true;
        }
        counter!(AUTH, "result" => "put_off").increment(1);
        "too many wrong passwords from this address; the block ends at the latest a minute after this refusal"
            .clone_into(&mut self.context.cause);
        false
    }

    /// Counts a failed login, and refuses it.
    pub(super) async fn refuse_login(&mut self, cause: &str) -> AuthOutcome {
        let user = Credential::canonical_user(self.context.user.get_or_insert_default());
        self.shared.options.counts.failed_login(self.source, &user);
        self.delay_refusal(cause).await
    }

    /// Delays the reply to a failed login.
    pub(super) async fn delay_refusal(&mut self, cause: &str) -> AuthOutcome {
        counter!(AUTH, "result" => "refused").increment(1);
        let Some(opened) = &self.opened else { return AuthOutcome::Refused };
        self.context.cause = self.login_cause(cause);
        let interval = Duration::from_millis(opened.connector.auth_tarpit_interval_ms);
        self.hold_back("login", interval).await;
        AuthOutcome::Refused
    }
}

/// A malformed SCRAM message is a protocol error; any other error is a failed login.
fn refused(error: ScramError) -> Result<AuthOutcome, &'static str> {
    match error {
        ScramError::Malformed => Ok(AuthOutcome::Malformed),
        ScramError::ForeignIdentity => Err("authorization identity differs from the user"),
        ScramError::Downgrade => Err("channel binding was taken out of our offer on its way"),
        ScramError::Binding => Err("channel binding does not match"),
        ScramError::Proof => Err(WRONG_LOGIN),
    }
}

/// Names a certificate that stands for no login, and how to accept it all the same.
fn ignored(shown: &ClientCertificate, why: &str) -> Box<str> {
    let subject = || shown.subject.as_ref().map(ToString::to_string);
    let name = shown.dns_names.first().cloned().or_else(subject).unwrap_or_default();
    let fingerprint = CertificatePattern::Fingerprint(shown.fingerprint);
    let fix = format!("credential create USER --sender SENDER --certificate {fingerprint} accepts it");
    format!("the client's certificate {name:.60} did not count: {why}. {fix}").into()
}
