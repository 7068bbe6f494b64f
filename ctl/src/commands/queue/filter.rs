//! The options that select queued messages.

use clap::Args;
use jiff::Timestamp;
use posthouse_client::parse;
use posthouse_proto::v1::QueueRequest;

use crate::commands::shared::message_filter::{MessageFlags, State};
use crate::console::Console;
use crate::error::Failure;

/// Filters of queued messages.
#[derive(Debug, Default, Args)]
pub(crate) struct FilterFlags {
    #[command(flatten)]
    pub(super) messages: MessageFlags,
    /// State; without it, all messages that wait
    #[arg(long, alias = "status", value_enum)]
    pub(super) state: Option<State>,
    /// Accepted since: how long ago, or a time in the cluster's time_zone such as '2026-12-21 08:00'
    #[arg(long, value_name = "TIME", value_parser = parse::past, conflicts_with = "younger_than")]
    since: Option<Timestamp>,
    /// Accepted before
    #[arg(long, value_name = "TIME", value_parser = parse::past, conflicts_with = "older_than")]
    until: Option<Timestamp>,
}

impl FilterFlags {
    pub(super) fn is_empty(&self) -> bool {
        self.messages.is_empty() && self.state.is_none() && self.since.or(self.until).is_none()
    }

    pub(super) async fn request(self, console: &Console) -> Result<QueueRequest, Failure> {
        let Self { mut messages, state, since, until } = self;
        let age = |time: Timestamp| Timestamp::now().duration_since(time).try_into().unwrap_or_default();
        messages.younger_than = since.map(age).or(messages.younger_than);
        messages.older_than = until.map(age).or(messages.older_than);
        messages.queued(state, console).await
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
        assert!(!FilterFlags { state: Some(State::Retry), ..FilterFlags::default() }.is_empty());
        assert!(!FilterFlags { until: Some(Timestamp::MAX), ..FilterFlags::default() }.is_empty());
        let with_id = |id: &str| MessageFlags { id: vec![id.to_owned()], ..MessageFlags::default() };
        assert!(with_id("").is_empty() && !with_id("A").is_empty());
    }
}
