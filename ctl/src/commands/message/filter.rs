//! The options that select tracked messages.

use clap::{Args, ValueEnum};
use posthouse_client::parse;
use posthouse_proto::v1::LetterFilter;

/// Filters of delivered and queued messages.
#[derive(Debug, Args)]
pub(super) struct MessageFlags {
    /// Client address, range or network
    #[arg(long, alias = "client", value_name = "RANGE", default_value = "", hide_default_value = true)]
    pub(super) client_ip: String,
    /// Sender address; @corp.example matches the whole domain, * any characters
    #[arg(long, alias = "from", value_name = "ADDRESS", default_value = "", hide_default_value = true)]
    pub(super) sender: String,
    /// Recipient address; @corp.example matches the whole domain, * any characters
    #[arg(long, aliases = ["to", "rcpt"], value_name = "ADDRESS", default_value = "", hide_default_value = true)]
    pub(super) recipient: String,
    /// Receive connector that accepted the message
    #[arg(long, value_name = "NAME", default_value = "", hide_default_value = true)]
    pub(super) connector: String,
    /// Submitted with this login
    #[arg(long, alias = "user", value_name = "USER", default_value = "", hide_default_value = true)]
    credential: String,
    /// Message id
    #[arg(long, value_name = "ID", default_value = "", hide_default_value = true)]
    pub(super) id: String,
    /// Message-ID field, with or without angle brackets
    #[arg(long, value_name = "ID", default_value = "", hide_default_value = true)]
    pub(super) message_id: String,
    /// SMTP session: the id at the end of each refusal
    #[arg(long, alias = "session", value_name = "ID", default_value = "", hide_default_value = true)]
    pub(super) session_id: String,
    /// A next hop's refusal contains this text (case-insensitive)
    #[arg(long, value_name = "TEXT", default_value = "", hide_default_value = true)]
    pub(super) error: String,
}

impl MessageFlags {
    /// Whether there is no filter.
    pub(super) fn is_empty(&self) -> bool {
        let Self { id, message_id, sender, recipient, client_ip, connector, credential, session_id, error } = self;
        [id, message_id, sender, recipient, client_ip, connector, credential, session_id, error]
            .into_iter()
            .all(String::is_empty)
    }

    /// The filters for a request.
    pub(super) fn request(self) -> LetterFilter {
        let Self { id, message_id, sender, recipient, client_ip, connector, credential, session_id, error } = self;
        // In an SMTP reply the session's id is in brackets.
        let session_id = session_id.trim_matches(['[', ']']).to_owned();
        LetterFilter {
            id,
            message_id,
            sender,
            recipient,
            client_ip,
            connector,
            credential,
            session_id,
            error,
            ..LetterFilter::default()
        }
    }
}

/// Filters of message tracking.
#[derive(Debug, Args)]
pub(super) struct TracedFlags {
    #[command(flatten)]
    pub(super) messages: MessageFlags,
    /// Subject contains this text (case-insensitive)
    #[arg(long, value_name = "TEXT", default_value = "", hide_default_value = true)]
    pub(super) subject: String,
    /// Delivery status
    #[arg(long, value_enum)]
    status: Option<Status>,
}

/// The delivery status of a message.
#[derive(Clone, Copy, Debug, ValueEnum)]
enum Status {
    /// not tried yet
    Queued,
    /// will be tried again
    Deferred,
    /// to all recipients
    Delivered,
    /// delivered to some, failed for the others
    Partial,
    /// for all recipients
    Failed,
    /// failed for some or all recipients, and can be sent again
    Kept,
    /// by an administrator
    Deleted,
    /// by aliases, for all recipients
    Discarded,
}

impl TracedFlags {
    /// Whether there is no filter.
    pub(super) fn is_empty(&self) -> bool {
        self.messages.is_empty() && self.subject.is_empty() && self.status.is_none()
    }

    /// Whether only messages are meant that have failed and are kept.
    pub(super) fn is_kept(&self) -> bool {
        matches!(self.status, Some(Status::Kept))
    }

    /// The filters for a request.
    pub(super) fn request(self) -> LetterFilter {
        let status = self.status.as_ref().map(parse::word).unwrap_or_default();
        LetterFilter { subject: self.subject, status, ..self.messages.request() }
    }
}
