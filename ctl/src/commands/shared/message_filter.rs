//! The options that select messages, the same for `queue` and `message`.

use std::time::Duration;

use clap::{Args, ValueEnum};
use posthouse_client::parse;
use posthouse_policy::state::Feature;
use posthouse_proto::v1::{LetterFilter, QueueRequest};

use super::nodes::needs_new_nodes;
use crate::console::Console;
use crate::error::Failure;

/// Filters that are known when a message is accepted.
#[derive(Clone, Debug, Default, PartialEq, Eq, Args)]
pub(in crate::commands) struct OriginFlags {
    /// Recipient domain
    #[arg(long, value_name = "DOMAIN", default_value = "", hide_default_value = true)]
    pub(in crate::commands) domain: String,
    /// Sender address; @corp.example matches the whole domain
    #[arg(long, alias = "from", value_name = "ADDRESS", default_value = "", hide_default_value = true)]
    pub(in crate::commands) sender: String,
    /// Client address, range or network
    #[arg(long, alias = "client", value_name = "RANGE", default_value = "", hide_default_value = true)]
    pub(in crate::commands) client_ip: String,
    /// Receive connector that accepted the message
    #[arg(long, value_name = "NAME", default_value = "", hide_default_value = true)]
    pub(in crate::commands) connector: String,
    /// Submitted with this login
    #[arg(long, alias = "user", value_name = "USER", default_value = "", hide_default_value = true)]
    pub(in crate::commands) credential: String,
}

impl OriginFlags {
    pub(in crate::commands) fn is_empty(&self) -> bool {
        *self == Self::default()
    }

    pub(in crate::commands) fn request(self) -> QueueRequest {
        let Self { domain, sender, connector, client_ip, credential } = self;
        QueueRequest { domain, sender, connector, client_ip, credential, ..QueueRequest::default() }
    }
}

/// All filters but the state.
#[derive(Clone, Debug, Default, PartialEq, Eq, Args)]
pub(in crate::commands) struct MessageFlags {
    #[command(flatten)]
    pub(in crate::commands) origin: OriginFlags,
    /// Recipient address, also before aliases unless the change is final; @corp.example matches the whole domain; here and in --sender, * is any text
    #[arg(long, alias = "rcpt", value_name = "ADDRESS", default_value = "", hide_default_value = true)]
    pub(in crate::commands) recipient: String,
    /// Subject contains this text (case-insensitive)
    #[arg(long, value_name = "TEXT", default_value = "", hide_default_value = true)]
    pub(in crate::commands) subject: String,
    /// A next hop's refusal contains this text (case-insensitive)
    #[arg(long, value_name = "TEXT", default_value = "", hide_default_value = true)]
    pub(in crate::commands) error: String,
    /// Accepted more than this time ago
    #[arg(long, alias = "older", value_name = "TIME", value_parser = parse::duration)]
    pub(in crate::commands) older_than: Option<Duration>,
    /// Accepted less than this time ago
    #[arg(long, alias = "younger", value_name = "TIME", value_parser = parse::duration)]
    pub(in crate::commands) younger_than: Option<Duration>,
    /// Message id; repeat it for several
    #[arg(long, value_name = "ID", value_delimiter = ',')]
    pub(in crate::commands) id: Vec<String>,
    /// Message-ID field, with or without angle brackets
    #[arg(long, value_name = "ID", default_value = "", hide_default_value = true)]
    pub(in crate::commands) message_id: String,
    /// SMTP session: the id at the end of each refusal
    #[arg(long, alias = "session", value_name = "ID", default_value = "", hide_default_value = true)]
    pub(in crate::commands) session_id: String,
    /// Only messages of this node
    #[arg(long, value_name = "NODE", default_value = "", hide_default_value = true)]
    pub(in crate::commands) on_node: String,
}

impl MessageFlags {
    /// An empty id, as from a variable that is not set, is no filter.
    pub(in crate::commands) fn is_empty(&self) -> bool {
        self.id.iter().all(String::is_empty) && Self { id: Vec::new(), ..self.clone() } == Self::default()
    }

    fn request(self, state: Option<State>) -> QueueRequest {
        let Self { origin, recipient, subject, error, older_than, younger_than, id, message_id, session_id, on_node } =
            self;
        QueueRequest {
            ids: id,
            recipient,
            subject,
            error,
            message_id,
            // In an SMTP reply the session's id is in brackets.
            session_id: session_id.trim_matches(['[', ']']).to_owned(),
            state: state.as_ref().map(parse::word).unwrap_or_default(),
            node: on_node,
            older_than_secs: older_than.map(|age| age.as_secs()),
            younger_than_secs: younger_than.map(|age| age.as_secs()),
            ..origin.request()
        }
    }

    /// The filter for a request about the queue.
    ///
    /// # Errors
    /// When a node may not know one of the filters.
    pub(in crate::commands) async fn queued(
        self,
        state: Option<State>,
        console: &Console,
    ) -> Result<QueueRequest, Failure> {
        let request = self.request(state);
        if request.needs_new_nodes() {
            needs_new_nodes(console, Feature::MessageFilters, "this filter").await?;
        }
        Ok(request)
    }

    /// The filter for a request about tracked or stored messages.
    ///
    /// # Errors
    /// As [`Self::queued`].
    pub(in crate::commands) async fn tracked(
        self,
        state: Option<State>,
        console: &Console,
    ) -> Result<LetterFilter, Failure> {
        let asked = self.request(state);
        let filter = LetterFilter {
            id: asked.ids.join(","),
            status: asked.state,
            message_id: asked.message_id,
            sender: asked.sender,
            recipient: asked.recipient,
            client_ip: asked.client_ip,
            connector: asked.connector,
            credential: asked.credential,
            session_id: asked.session_id,
            subject: asked.subject,
            error: asked.error,
            domain: asked.domain,
            older_than_secs: asked.older_than_secs,
            younger_than_secs: asked.younger_than_secs,
            node: asked.node,
        };
        if filter.needs_new_nodes() {
            needs_new_nodes(console, Feature::MessageFilters, "this filter").await?;
        }
        Ok(filter)
    }
}

/// Where a message is in the queue, or what became of it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub(in crate::commands) enum State {
    /// due to be sent now
    Ready,
    /// waiting for its next attempt
    Retry,
    /// being sent
    Active,
    /// until released
    Held,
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
    /// no node has it, and no record has its end
    Lost,
}
