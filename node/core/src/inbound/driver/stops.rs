//! Notes a transfer that goes silent or breaks off, for the record of its device and for the verdict. A client whose
//! packets are lost cannot even close its connection, so silence counts long before the session's timeout.

use std::time::{Duration, Instant};

use posthouse_policy::connector::Right;
use posthouse_smtp::smtp::session::Session;

use super::{Driver, now};
use crate::inbound::policy::{self, Recheck};
use crate::inbound::unfinished::Stop;
use crate::records::refusals::{Refusal, RefusalKind};

/// A slow link brings some bytes in this time.
const SILENCE_MAX: Duration = Duration::from_secs(20);

impl Driver<'_> {
    /// Whether a message is arriving, and has not been noted as stopped.
    pub(super) fn is_receiving(&self) -> bool {
        self.message.as_ref().is_some_and(|message| !message.has_stopped)
    }

    /// When the message counts as stopped if nothing more arrives, unless the session's own `deadline` comes first.
    pub(super) fn silent_at(&self, deadline: Option<Instant>) -> Option<Instant> {
        let deadline = deadline.filter(|_| self.is_receiving())?;
        Some(now() + SILENCE_MAX).filter(|at| *at < deadline)
    }

    /// Records and counts a message that has stopped. The client is told nothing, and may still go on.
    pub(super) fn note_stop(&mut self, session: &Session, stop: Stop) {
        self.shared.options.refusals.record(Refusal {
            user: self.user.clone().unwrap_or_default(),
            helo: session.helo().unwrap_or_default().to_owned(),
            sender: self.reverse_path.to_string(),
            cause: stop.cause().to_owned(),
            ..self.refusal(RefusalKind::Command)
        });
        self.count_stop(stop);
    }

    /// Counts a transfer for the verdict. Strangers must not be able to raise an alarm.
    pub(super) fn count_stop(&mut self, stop: Stop) {
        if let Some(message) = &mut self.message {
            message.has_stopped = true;
        }
        if self.user.is_some() || self.may_relay() {
            self.shared.options.intake.stopped(self.front.as_deref().unwrap_or_default(), self.source, stop);
        }
    }

    fn may_relay(&self) -> bool {
        let Some(auth) = self.session_auth(self.tls.is_some()) else { return false };
        let view = self.shared.view();
        let Recheck::Unchanged(connector, standing) = policy::recheck_connector(&view, &auth) else { return false };
        policy::rights(&view, &auth, &connector, standing).contains(Right::AcceptAnyRecipient)
    }
}
