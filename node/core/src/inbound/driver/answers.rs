//! Carries out the actions of a session, except those on the stream, which the loop in `driver` does.

use metrics::counter;
use posthouse_policy::connector::{Exception, Right};
use posthouse_smtp::smtp::session::{Action, Note, Session, Verdict};

use super::{Driver, closing, now};
use crate::inbound::metrics_names::{XCLIENTS, count_limit};

impl Driver<'_> {
    pub(super) async fn act(&mut self, session: &mut Session, action: Action) {
        match action {
            Action::CheckAuth { user, password, .. } => {
                let before = self.user.clone();
                let outcome = self.check_auth(session.is_tls(), &user, &password).await;
                self.note_login(before.as_ref());
                session.handle_auth(now(), outcome);
            }
            Action::SaslMessage { mechanism, first, message } => {
                let before = self.user.clone();
                let outcome = self.sasl_message(session.is_tls(), mechanism, first, &message).await;
                self.note_login(before.as_ref());
                session.handle_auth(now(), outcome);
            }
            Action::RefuseAuth => {
                let outcome = self.refuse_foreign_identity().await;
                session.handle_auth(now(), outcome);
            }
            Action::CheckMail { reverse_path, size, .. } => {
                self.declared_size = size;
                self.aliased = Default::default();
                self.context.is_checked = true;
                self.follow_logging_level();
                let must_close =
                    self.is_too_old().await || (self.account.is_some() && !Box::pin(self.recheck_account()).await);
                self.context.is_unchecked = must_close;
                // After these waits, in which a newer state can arrive.
                self.recheck_certificate();
                let (verdict, rights) = match must_close {
                    true => (closing(), posthouse_policy::connector::Rights::default()),
                    false => self.check_mail(session.is_tls(), &reverse_path),
                };
                // Kept before the delay, because a refusal names its sender.
                self.reverse_path = reverse_path;
                self.tarpit(&verdict).await;
                if rights.contains(Right::BypassMessageSizeLimit) {
                    session.bypass_size_limit();
                }
                if verdict == Verdict::Permit {
                    self.record_address(session.helo());
                }
                self.keeps_routing = rights.contains(Right::AcceptHeadersRouting);
                session.handle_mail(now(), verdict);
            }
            Action::CheckRcpt { forward_path } => {
                (self.context.is_checked, self.context.recipient) = (true, forward_path.text());
                let verdict = self.check_rcpt(session, &forward_path);
                self.tarpit(&verdict).await;
                session.handle_rcpt(now(), verdict);
            }
            Action::BeginData { envelope } => {
                self.yield_to_delivery().await;
                let ready = self.begin(envelope);
                session.handle_data_ready(now(), ready);
            }
            Action::Header { block, facts } => {
                if let Err(refusal) = self.header(session, block, &facts).await {
                    // The session sends no `Abort` after this.
                    self.message = None;
                    session.handle_append_failed(now(), refusal);
                }
            }
            Action::Append(bytes) => {
                if let Err(refusal) = self.append(bytes).await {
                    session.handle_append_failed(now(), refusal);
                }
            }
            Action::Commit { size } => {
                let answer = self.commit(session, size).await;
                session.handle_committed(now(), answer);
            }
            Action::Abort => self.message = None,
            Action::Xclient(said) => {
                let decided = self.xclient(&said).await;
                session.handle_xclient(now(), decided);
            }
            Action::Note(Note::Lenient(leniency)) => self.count_leniency(leniency.as_str()),
            Action::Note(Note::Claimed) => {
                self.note(session.claimed_user().unwrap_or_default(), "Login not checked");
                self.count_leniency(Exception::UncheckedLogin.as_str());
            }
            Action::Note(Note::OtherMechanism) => self.context.is_expected = true,
            Action::Note(Note::Stalled(at)) => self.stalled(at),
            Action::Note(Note::Limit(limit)) => {
                if let Some(opened) = &self.opened {
                    count_limit(&opened.connector.name, limit.as_str());
                }
            }
            Action::Note(Note::XclientRefused) => {
                counter!(XCLIENTS, "result" => "refused").increment(1);
                let fix = "if it is an SMTP proxy of yours, add it to xclient.trusted in the node file";
                tracing::debug!(session.id = %self.session_id, source.addr = %self.source, fix, "XCLIENT refused");
            }
            Action::TranscriptLine(line) => {
                if let Some(transcript) = &mut self.transcript {
                    transcript.received(&line);
                }
            }
            // Done by the loop in `driver`.
            Action::Send(_) | Action::StartTls | Action::Close { .. } => {}
        }
    }
}
