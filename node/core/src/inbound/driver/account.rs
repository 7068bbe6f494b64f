//! Logins with the account of a directory.

use metrics::counter;
use posthouse_policy::credential::Credential;
use posthouse_smtp::smtp::sasl::Password;
use posthouse_smtp::smtp::session::AuthOutcome;

use super::Driver;
use crate::directory::{AccountRefusal, Attempt};
use crate::inbound::intake::Gate;
use crate::inbound::metrics_names::AUTH;

const BUSY: &str = "too many logins wait for the directory";

impl Driver<'_> {
    pub(super) async fn check_account(&mut self, tls: bool, typed: &str, password: &Password) -> AuthOutcome {
        let (shared, user, view) = (self.shared, Credential::canonical_user(typed), self.shared.view());
        let connector = self.opened.as_ref().map(|opened| opened.connector.name.as_str());
        let attempt = Attempt {
            user: &user,
            password: password.expose(),
            place: (Some(self.source), connector),
            is_fresh: false,
        };
        let checked =
            shared.authenticator.ask_directory(self.source, shared.options.directories.log_in(&view, attempt)).await;
        // A client that guesses passwords in parallel is not checked, and says nothing about the directory.
        if let (Some(checked), Ok((directory, _))) = (&checked, view.state.directory_of(&user)) {
            let gate = Gate::Directory(&directory.value.name);
            match checked {
                Ok(_) => shared.options.intake.passed(gate),
                Err(AccountRefusal::Unavailable(cause)) => shared.options.intake.refused(gate, cause),
                Err(_) => {}
            }
        }

        let cause = match checked.unwrap_or_else(|| Err(AccountRefusal::Unavailable(BUSY.to_owned()))) {
            Ok(login) => {
                return match self.log_in(tls, login.account.user.clone(), None, Some(login)) {
                    Ok(_) => AuthOutcome::Accepted,
                    Err(cause) => self.refuse_login(cause).await,
                };
            }
            Err(AccountRefusal::Refused(cause)) => return self.refuse_login(&cause).await,
            Err(AccountRefusal::RefusedAgain(cause)) => return self.delay_refusal(&cause).await,
            Err(AccountRefusal::Paused(cause)) => {
                shared.options.counts.failed_login(self.source, &user);
                cause
            }
            Err(AccountRefusal::Unavailable(cause)) => cause,
        };
        counter!(AUTH, "result" => "directory_unavailable").increment(1);
        self.context.cause = cause;
        AuthOutcome::Unavailable
    }

    /// Checks the account of the session again, before each message. Returns false if that cannot be done now.
    pub(super) async fn recheck_account(&mut self) -> bool {
        let Some(login) = &self.account else { return true };
        let (shared, view) = (self.shared, self.shared.view());
        let checked =
            shared.authenticator.ask_directory(self.source, shared.options.directories.check_again(&view, login)).await;
        match checked.unwrap_or_else(|| Err(BUSY.to_owned())) {
            Ok(login) => self.account = Some(login),
            Err(cause) => {
                self.context.cause = cause;
                return false;
            }
        }
        true
    }
}
