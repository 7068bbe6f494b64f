//! The options that select queued messages.

use std::time::Duration;

use clap::{Args, ValueEnum};
use posthouse_client::parse;
use posthouse_proto::v1::QueueRequest;

use crate::error::Failure;

/// The delivery state of a queued message.
#[derive(Clone, Copy, Debug, ValueEnum)]
pub(super) enum State {
    /// due to be sent now
    Ready,
    /// waiting for its next attempt
    Retry,
    /// being sent
    Active,
    /// until released
    Held,
}

/// Filters that are known when a message is accepted.
#[derive(Debug, Default, Args)]
pub(super) struct OriginFlags {
    /// Recipient domain
    #[arg(long, value_name = "DOMAIN", default_value = "", hide_default_value = true)]
    domain: String,
    /// Sender address; @corp.example matches the whole domain
    #[arg(long, alias = "from", value_name = "ADDRESS", default_value = "", hide_default_value = true)]
    pub(super) sender: String,
    /// Client address, range or network
    #[arg(long, alias = "client", value_name = "RANGE", default_value = "", hide_default_value = true)]
    pub(super) client_ip: String,
    /// Receive connector that accepted the message
    #[arg(long, value_name = "NAME", default_value = "", hide_default_value = true)]
    pub(super) connector: String,
    /// Submitted with this login
    #[arg(long, alias = "user", value_name = "USER", default_value = "", hide_default_value = true)]
    credential: String,
}

impl OriginFlags {
    pub(super) fn is_empty(&self) -> bool {
        let Self { domain, sender, connector, client_ip, credential } = self;
        [domain, sender, connector, client_ip, credential].into_iter().all(String::is_empty)
    }

    pub(super) fn request(self) -> QueueRequest {
        let Self { domain, sender, connector, client_ip, credential } = self;
        QueueRequest { domain, sender, connector, client_ip, credential, ..QueueRequest::default() }
    }
}

/// Filters of queued messages.
#[derive(Debug, Default, Args)]
pub(crate) struct FilterFlags {
    #[command(flatten)]
    pub(super) origin: OriginFlags,
    /// Recipient address; @corp.example matches the whole domain
    #[arg(long, alias = "rcpt", value_name = "ADDRESS", default_value = "", hide_default_value = true)]
    recipient: String,
    /// Last error contains this text (case-insensitive)
    #[arg(long, value_name = "TEXT", default_value = "", hide_default_value = true)]
    pub(super) error: String,
    /// State in the queue
    #[arg(long, value_enum)]
    pub(super) state: Option<State>,
    /// Accepted more than this time ago
    #[arg(long, alias = "older", value_name = "TIME", value_parser = parse::duration)]
    pub(super) older_than: Option<Duration>,
    /// Accepted less than this time ago
    #[arg(long, alias = "younger", value_name = "TIME", value_parser = parse::duration)]
    younger_than: Option<Duration>,
    /// Message id; repeat it for several
    #[arg(long, value_name = "ID", value_delimiter = ',')]
    pub(super) id: Vec<String>,
    /// Only messages of this node
    #[arg(long, value_name = "NODE", default_value = "", hide_default_value = true)]
    pub(super) on_node: String,
}

impl FilterFlags {
    pub(super) fn is_empty(&self) -> bool {
        let texts = [&self.recipient, &self.error, &self.on_node];
        let ages = [self.older_than, self.younger_than];
        self.id.is_empty()
            && self.origin.is_empty()
            && self.state.is_none()
            && ages.iter().all(Option::is_none)
            && texts.iter().all(|text| text.is_empty())
    }

    pub(super) fn request(self) -> QueueRequest {
        QueueRequest {
            ids: self.id,
            recipient: self.recipient,
            state: self.state.as_ref().map(parse::word).unwrap_or_default(),
            node: self.on_node,
            older_than_secs: self.older_than.map(|age| age.as_secs()),
            younger_than_secs: self.younger_than.map(|age| age.as_secs()),
            error: self.error,
            ..self.origin.request()
        }
    }
}

/// The error when neither a filter nor `--all` was given.
pub(super) fn which_messages() -> Failure {
    Failure::usage(
        "no filter was given",
        "without one, this would be every message of the cluster",
        "add a filter such as --id, --domain, --sender or --recipient, or add --all",
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_option_is_a_filter() {
        assert!(FilterFlags::default().is_empty());
        assert!(!FilterFlags { on_node: "n1".into(), ..FilterFlags::default() }.is_empty());
        assert!(!FilterFlags { state: Some(State::Retry), ..FilterFlags::default() }.is_empty());
        assert!(!FilterFlags { older_than: Some(Duration::ZERO), ..FilterFlags::default() }.is_empty());
        let origin = OriginFlags { client_ip: "10.0.0.0/8".into(), ..OriginFlags::default() };
        assert!(!FilterFlags { origin, ..FilterFlags::default() }.is_empty());
    }
}
