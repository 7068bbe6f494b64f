//! Records a session in its transcript, in the list of open sessions and in the log.

use std::net::IpAddr;

use posthouse_policy::connector::Exception;
use posthouse_runtime::clock::now_ms;
use posthouse_smtp::mail::{Reply, reply};
use posthouse_smtp::smtp::session::{CloseReason, Fault, FaultDetail, Session, Stalled};

use super::Driver;
use crate::inbound::intake::Gate;
use crate::inbound::leniencies;
use crate::inbound::metrics_names::{count_limit, count_refusals, refused_lines};
use crate::inbound::opening::{introduce, logging_level};
use crate::inbound::unfinished::Stop;
use crate::records::refusals::{Refusal, RefusalKind};

/// What the client did before a refusal, and the cause that its reply does not have.
#[derive(Default)]
pub(super) struct RefusalContext {
    /// The user name of a login that is not finished.
    pub(super) user: Option<String>,
    /// Whether the reply is to a `MAIL` or `RCPT` that was checked.
    pub(super) is_checked: bool,
    pub(super) recipient: String,
    pub(super) cause: String,
    /// The client that a refused `XCLIENT` named.
    pub(super) client: Option<IpAddr>,
    /// The reply closes the session, because this node cannot check the client's rights now.
    pub(super) is_unchecked: bool,
    /// The reply is a step of a login that goes on.
    pub(super) is_expected: bool,
}

impl Driver<'_> {
    /// Counts and keeps the refusals among replies that are about to be sent.
    pub(super) fn record_refusals(&mut self, session: &mut Session, replies: &[u8]) {
        let Some(opened) = &self.opened else { return };
        if std::mem::take(&mut self.context.is_expected) {
            return;
        }
        let is_refused = refused_lines(replies).next().is_some();
        if is_refused {
            count_refusals(&opened.connector.name, replies);
        }
        // The login goes on.
        if replies.starts_with(b"334") {
            return;
        }
        let RefusalContext { user, is_checked, mut recipient, mut cause, client, is_unchecked, .. } =
            std::mem::take(&mut self.context);
        if !is_refused {
            return;
        }
        let is = |text: &str, known: Reply| text.ends_with(known.lines.last().map_or("", AsRef::as_ref));
        // The end of each reply has a space behind its code.
        if replies.split(|byte| *byte == b'\n').filter(|line| line.get(3) == Some(&b' ')).count() > 1 {
            // Commands that were sent together. The recipient may belong to another one.
            recipient.clear();
        }
        let mut is_first = true;
        for line in refused_lines(replies) {
            let id = format!(" [{}]", self.session_id);
            let text = line.strip_suffix(&id).unwrap_or(line);
            let fault = session.take_fault(text);
            // A fault was not decided about, so the cause is that of another reply.
            let cause = if fault.is_some() { String::new() } else { std::mem::take(&mut cause) };
            // The end of a session that was idle or had to end is no refusal.
            let is_end = is(text, reply::service_not_available_closing()) || is(text, reply::input_timeout());
            // These follow from the refusal before.
            let is_consequence = text.starts_with("503 ") || is(text, reply::too_many_errors());
            if (is_end && cause.is_empty()) || (is_consequence && !is_first) {
                continue;
            }
            is_first = false;
            let has_failed = text.starts_with("535 ") || is(text, reply::temporary_authentication_failure());
            let login = user.as_ref().filter(|_| has_failed);
            let kind = if login.is_some() { RefusalKind::Login } else { RefusalKind::Command };
            let lacks_mechanism = matches!(fault, Some(Fault { detail: Some(FaultDetail::Mechanism { .. }), .. }));
            let has_exception = opened.connector.grants(Exception::UncheckedLogin);
            let needs_unchecked_login = (lacks_mechanism || text.starts_with("535 ")) && !has_exception;
            let refusal = Refusal {
                needs: needs_unchecked_login.then_some(Exception::UncheckedLogin),
                source: client.unwrap_or(self.source),
                user: login.or(self.user.as_ref()).cloned().unwrap_or_default(),
                helo: session.helo().unwrap_or_default().to_owned(),
                sender: if is_checked || session.in_transaction() {
                    self.reverse_path.to_string()
                } else {
                    String::new()
                },
                recipient: recipient.clone(),
                reply: text.to_owned(),
                cause: if cause.is_empty() { self.fault_cause(text, fault) } else { cause },
                ..self.refusal(kind)
            };
            let for_our_reasons =
                [reply::insufficient_system_resources(), reply::not_made_redundant(), reply::alias_error()];
            if is_unchecked || for_our_reasons.into_iter().any(|known| is(text, known)) {
                self.shared.options.intake.refused(Gate::Connector(&refusal.connector), &refusal.cause);
            }
            self.shared.options.refusals.record(refusal);
        }
    }

    /// A refusal of this session.
    pub(super) fn refusal(&self, kind: RefusalKind) -> Refusal {
        let opened = self.opened.as_ref();
        Refusal {
            at_ms: now_ms(),
            kind,
            source: self.source,
            session_id: self.session_id.clone(),
            port: opened.map_or(0, |opened| opened.local.port()),
            connector: opened.map(|opened| opened.connector.name.clone()).unwrap_or_default(),
            front: self.front.clone().unwrap_or_default(),
            helo: String::new(),
            user: String::new(),
            sender: String::new(),
            recipient: String::new(),
            reply: String::new(),
            cause: String::new(),
            left_out: 0,
            is_tls: self.tls.is_some(),
            needs: None,
        }
    }

    /// Records that the client has needed the leniency or exception with this name.
    pub(super) fn count_leniency(&self, name: &'static str) {
        if let Some(opened) = &self.opened {
            leniencies::count(&self.shared.options.usages, name, self.source, &opened.connector.name, &self.session_id);
        }
    }

    /// Explains the timeout that follows.
    pub(super) fn stalled(&mut self, at: Stalled) {
        if at == Stalled::Data && self.is_receiving() {
            self.count_stop(Stop::SilentInData);
        }
        let cause = match at {
            Stalled::Transaction => "the client sent nothing more after MAIL FROM",
            Stalled::Data => "the client sent nothing more in the middle of a message",
            Stalled::DotAndLineFeed => {
                "the client ended its message with a dot and a line feed; only CR LF . CR LF ends a message"
            }
        };
        cause.clone_into(&mut self.context.cause);
    }

    pub(super) fn note(&mut self, data: &str, context: &str) {
        if let Some(transcript) = &mut self.transcript {
            transcript.note(data, context);
        }
    }

    pub(super) fn follow_logging_level(&mut self) {
        let (Some(transcript), Some(opened)) = (&mut self.transcript, &self.opened) else { return };
        // After XCLIENT, the peer's connector still owns the transcript.
        let view = self.shared.view();
        let newest = view.state.connectors.get(transcript.connector()).map(|found| logging_level(&found.value));
        if newest.is_some_and(|newest| transcript.set_level(newest)) {
            introduce(transcript, opened);
        }
    }

    /// Records a login.
    pub(super) fn note_login(&mut self, before: Option<&String>) {
        if let Some(user) = self.user.clone()
            && Some(&user) != before
        {
            self.note(&user, "authenticated");
            self.list_user();
        }
    }

    pub(super) fn list_user(&self) {
        if let Some(entry) = &self.entry {
            entry.change(|facts| facts.user.clone_from(&self.user));
        }
    }

    pub(super) fn list_state(&self, session: &Session) {
        if let Some(entry) = &self.entry {
            entry.update(session.state(), session.messages());
        }
    }

    pub(super) fn closed(&mut self, reason: CloseReason, messages: u64) {
        if let Some(transcript) = &mut self.transcript {
            transcript.close(reason.as_str());
        }
        if let Some(opened) = &self.opened {
            if CloseReason::LIMITS.contains(&reason) {
                count_limit(&opened.connector.name, reason.as_str());
            }
            tracing::debug!(session.id = %self.session_id, reason = reason.as_str(), letters = messages, "session closed");
        } else {
            tracing::trace!(session.id = %self.session_id, reason = reason.as_str(), "check ended");
        }
    }
}
