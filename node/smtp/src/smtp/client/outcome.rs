//! The result of a delivery attempt for one recipient.

use crate::mail::Reply;

/// Most bytes of a next hop's reply stored in an outcome, enough for explanations of several lines. A reply may have
/// [`REPLY_BYTES_MAX`](super::REPLY_BYTES_MAX), and a message a thousand recipients.
pub const OUTCOME_BYTES_MAX: usize = 2048;

/// The result of a delivery attempt for one recipient.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Outcome {
    /// The next hop accepted responsibility.
    Delivered { reply: Reply },
    /// Temporary failure; to be retried.
    Deferred {
        /// The next hop's reply, or ours if it sent none.
        reply: Reply,
    },
    /// Permanent failure.
    Failed {
        /// The next hop's reply, or ours if it sent none.
        reply: Reply,
        /// Whether it is the reply to the recipient's own `RCPT`, after the next hop had accepted the sender.
        is_about_recipient: bool,
    },
}

impl Outcome {
    /// The outcome for the final reply to a message. Anything but success or refusal is deferred.
    #[must_use]
    pub fn of(reply: &Reply) -> Self {
        if reply.code.is_positive() {
            Self::Delivered { reply: reply.shortened(OUTCOME_BYTES_MAX) }
        } else {
            Self::refused(reply)
        }
    }

    /// The outcome for a refusal.
    #[must_use]
    pub fn refused(reply: &Reply) -> Self {
        // RFC 3207 §4, RFC 4954 §6: 530 requires TLS, which may have failed just now, or a login, for which the route
        // may have no credential. Neither is a problem of the message, so retry.
        if reply.code.is_permanent() && reply.code.0 != 530 {
            Self::Failed { reply: reply.shortened(OUTCOME_BYTES_MAX), is_about_recipient: false }
        } else {
            Self::deferred(reply)
        }
    }

    /// The outcome for a refused `RCPT`.
    pub(super) fn refused_recipient(reply: &Reply) -> Self {
        match Self::refused(reply) {
            Self::Failed { reply, .. } => Self::Failed { reply, is_about_recipient: true },
            other => other,
        }
    }

    /// Defers, whatever the reply code is.
    #[must_use]
    pub fn deferred(reply: &Reply) -> Self {
        Self::Deferred { reply: reply.shortened(OUTCOME_BYTES_MAX) }
    }

    /// Whether the connection broke, went silent or was garbled before the next hop had replied.
    #[must_use]
    pub fn is_broken(&self) -> bool {
        let Self::Deferred { reply } = self else { return false };
        // RFC 3463 §3.5 and §3.6: the network, and the protocol.
        !reply.is_received && reply.enhanced.is_some_and(|code| matches!(code.subject, 4 | 5))
    }

    /// The reply.
    #[must_use]
    pub fn reply(&self) -> &Reply {
        match self {
            Self::Delivered { reply } | Self::Deferred { reply } | Self::Failed { reply, .. } => reply,
        }
    }
}
