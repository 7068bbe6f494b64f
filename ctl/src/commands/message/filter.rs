//! The options that select tracked messages.

use clap::Args;
use posthouse_proto::v1::LetterFilter;

use crate::commands::shared::message_filter::{MessageFlags, State};
use crate::console::Console;
use crate::error::Failure;

/// Filters of message tracking.
#[derive(Debug, Args)]
#[command(mut_arg("recipient", |recipient| recipient.alias("to")))]
pub(super) struct TracedFlags {
    #[command(flatten)]
    messages: MessageFlags,
    /// Delivery status, or state in the queue
    #[arg(long, alias = "state", value_enum)]
    status: Option<State>,
}

impl TracedFlags {
    pub(super) fn is_empty(&self) -> bool {
        self.messages.is_empty() && self.status.is_none()
    }

    /// Whether the filter has a time of its own, or means messages that are still stored, however old they are.
    pub(super) fn needs_no_period(&self) -> bool {
        use State::{Active, Deferred, Held, Kept, Queued, Ready, Retry};
        matches!(self.status, Some(Ready | Retry | Active | Held | Queued | Deferred | Kept))
            || self.messages.older_than.or(self.messages.younger_than).is_some()
    }

    pub(super) async fn request(self, console: &Console) -> Result<LetterFilter, Failure> {
        self.messages.tracked(self.status, console).await
    }
}
