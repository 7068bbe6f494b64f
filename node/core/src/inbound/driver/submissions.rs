//! Notes the facts that decided about a message, for the record of its device.

use posthouse_policy::connector::Exception;
use posthouse_policy::credential::Proof;
use posthouse_runtime::clock::now_ms;
use posthouse_smtp::mail::{Domain, EnvelopeRecipient, Mailbox};
use posthouse_smtp::smtp::session::Session;

use super::Driver;
use crate::inbound::policy;
use crate::records::submissions::{SUBMISSIONS_MAX, Submission, UsedLogin};

impl Driver<'_> {
    /// A submission for each of the first domains that the client has named.
    pub(super) fn submissions(
        &self,
        session: &Session,
        recipients: &[EnvelopeRecipient],
        bytes: u64,
    ) -> Vec<Submission> {
        let Some(auth) = self.session_auth(session.is_tls()) else { return Vec::new() };
        let view = self.shared.view();
        let login = auth.user.map(|user| {
            let credential = policy::credential(&view, &auth, auth.connector);
            let is_listed = credential.is_some_and(|credential| credential.may_send_as(&self.reverse_path));
            UsedLogin {
                credential: credential.map_or(user, |credential| &credential.user).to_owned(),
                is_by_certificate: auth.account.is_none() && matches!(auth.proof, Proof::Certificate(_)),
                is_own_address: auth.account.is_some() && !is_listed,
            }
        });

        let mut needs = Vec::new();
        if self.needs_old_tls {
            needs.push(Exception::OldTls);
        }
        if session.claimed_user().is_some() {
            needs.push(Exception::UncheckedLogin);
        }

        let aliased = self.aliased.originals.iter().filter_map(|original| Mailbox::parse_utf8(original).ok());
        let aliased: Vec<Mailbox> = aliased.collect();
        let plain = recipients.iter().filter(|recipient| recipient.originals.is_empty());
        let domains = plain.map(|recipient| recipient.path.domain());
        let domains = domains.chain(aliased.iter().map(|original| Some(original.domain())));

        let mut submissions: Vec<Submission> = Vec::new();
        for domain in domains {
            let name = domain.map_or("", Domain::as_str);
            if submissions.len() == SUBMISSIONS_MAX || submissions.iter().any(|known| known.domain == name) {
                continue;
            }
            submissions.push(Submission {
                last_ms: now_ms(),
                connector: auth.connector.name.clone(),
                local: auth.local,
                is_tls: auth.tls,
                login: login.clone(),
                needs: needs.clone(),
                sender: self.reverse_path.mailbox().map(Mailbox::text).unwrap_or_default(),
                domain: name.to_owned(),
                is_outside: domain.is_some_and(|domain| view.state.accepted_domain(domain).is_none()),
                bytes,
            });
        }
        submissions
    }
}
