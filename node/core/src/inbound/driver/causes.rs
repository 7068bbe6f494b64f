//! The causes in the record of refusals. Only administrators read them, so they say what the client is not told.

use posthouse_policy::connector::{Principal, Reason, Right, effective_rights};
use posthouse_policy::credential::Credential;
use posthouse_runtime::clock::now_ms;
use posthouse_smtp::smtp::Mechanism;
use posthouse_smtp::smtp::session::{Fault, FaultDetail};

use super::Driver;
use crate::inbound::authenticate::{NOT_USABLE, WRONG_LOGIN};
use crate::inbound::policy;

/// Allowed senders that a cause names.
const SENDERS_SHOWN: usize = 5;

impl Driver<'_> {
    /// The cause of a refusal that no decision has explained: the command, and what is wrong with it.
    pub(super) fn fault_cause(&self, reply: &str, fault: Option<Fault>) -> String {
        let said = reply.trim_start_matches(|c: char| c.is_ascii_digit() || matches!(c, ' ' | '.' | '-'));
        let Some(Fault { verb, detail }) = fault else { return said.to_owned() };
        match (verb, detail) {
            (_, Some(FaultDetail::Mechanism { tried, offered, after_starttls })) => {
                self.mechanism_cause(tried, &offered, &after_starttls)
            }
            (Some(verb), Some(FaultDetail::Syntax { error, sent })) if sent.is_empty() => format!("{verb}: {error}"),
            (Some(verb), Some(FaultDetail::Syntax { error, sent })) => {
                format!("{verb}: {error}; the client sent {sent}")
            }
            (Some(verb), None) => format!("{verb}: {said}"),
            (None, _) => format!("a line that is no SMTP command: {said}"),
        }
    }

    fn mechanism_cause(&self, tried: Option<&str>, offered: &[Mechanism], after_starttls: &[Mechanism]) -> String {
        let rights = self.opened.as_ref().map(|opened| effective_rights(&opened.connector, Principal::Anonymous));
        let needs_none = rights.is_some_and(|rights| rights.contains(Right::Submit));
        let names = |list: &[Mechanism]| list.iter().map(|known| known.as_str()).collect::<Vec<_>>().join(", ");
        let clear = "this address may send without a login: clear it in the device";
        let other_way =
            if needs_none { format!("; or {clear}") } else { ", or let it relay by its address".to_owned() };
        let way = if after_starttls.iter().any(|known| Some(known.as_str()) == tried) {
            ", which is offered only with TLS: switch on STARTTLS in the device".to_owned()
        } else if !offered.is_empty() {
            format!("; offered are {}: choose one of them in the device{other_way}", names(offered))
        } else if !after_starttls.is_empty() {
            format!(
                "; offered after STARTTLS are {}: choose one of them in the device{other_way}",
                names(after_starttls)
            )
        } else if needs_none {
            format!(", but {clear}")
        } else {
            "; this connector offers no logins: use port 587, or let the device relay by its address".to_owned()
        };
        format!("the client tried to log in by {}{way}", tried.unwrap_or("an unknown mechanism"))
    }

    /// Says which of the things that a failed login can mean it was.
    pub(super) fn login_cause(&self, cause: &str) -> String {
        let (Some(typed), Some(opened)) = (&self.context.user, &self.opened) else { return cause.to_owned() };
        let (user, view) = (Credential::canonical_user(typed), self.shared.view());
        match (cause, view.state.credentials.get(&user)) {
            (WRONG_LOGIN, _) if view.state.is_for_directory(&user) => {
                format!(
                    "\"{typed}\" is no credential, and an account of a directory needs PLAIN or LOGIN instead of SCRAM"
                )
            }
            (WRONG_LOGIN, Some(_)) => format!("wrong password for \"{user}\""),
            (WRONG_LOGIN, None) => {
                // Devices add the domain of Windows or of mail to a name.
                let bare = user.rsplit('\\').next().and_then(|name| name.split('@').next()).unwrap_or_default();
                match view.state.credentials.contains_key(bare) {
                    true => format!("unknown user \"{typed}\"; there is \"{bare}\": type that name into the device"),
                    false => format!("unknown user \"{typed}\""),
                }
            }
            (NOT_USABLE, Some(found)) => match found.value.facts_ok(opened.source, &opened.connector.name, now_ms()) {
                Err(refusal) => format!("the password of \"{user}\" is right, but the {refusal}"),
                Ok(()) => cause.to_owned(),
            },
            _ => cause.to_owned(),
        }
    }

    /// The cause of a decision. A login lacks a sender of its own, and not a right of the connector.
    pub(super) fn decision_cause(&self, reason: Reason) -> String {
        if let (None, Some(ignored)) = (&self.user, &self.ignored_certificate) {
            return format!("{reason}; {ignored}");
        }
        let (Reason::SenderNeeds(_) | Reason::NullSenderOfCredential, Some(user)) = (reason, &self.user) else {
            return reason.to_string();
        };
        let view = self.shared.view();
        let auth = self.session_auth(self.tls.is_some());
        let mut user = format!("\"{user}\"");
        let senders = auth.and_then(|auth| {
            let credential = policy::credential(&view, &auth, auth.connector)?;
            if auth.account.is_some() {
                user.push_str(&format!(", an account of the directory with the credential \"{}\",", credential.user));
            }
            Some(auth.account.map_or_else(|| credential.senders.clone(), |account| credential.senders_of(account)))
        });
        let senders = senders.unwrap_or_default().0;
        if senders.is_empty() {
            return format!("login {user} has no sender address");
        }
        let mut shown: Vec<String> = senders.iter().take(SENDERS_SHOWN).map(ToString::to_string).collect();
        if senders.len() > SENDERS_SHOWN {
            shown.push(format!("and {} more", senders.len() - SENDERS_SHOWN));
        }
        format!("login {user} may send only as {}", shown.join(", "))
    }
}
