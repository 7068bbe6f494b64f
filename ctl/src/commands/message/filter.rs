//! The options that select tracked messages.

use std::time::Duration;

use clap::{Args, ValueEnum};
use posthouse_client::parse;
use posthouse_proto::v1::{LetterFilter, MessageTraceRequest};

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

    /// Whether the filter has a time of its own, or means messages that are still stored or are lost, however old they are.
    pub(super) fn needs_no_period(&self) -> bool {
        use State::{Active, Deferred, Held, Kept, Lost, Queued, Ready, Retry};
        matches!(self.status, Some(Ready | Retry | Active | Held | Queued | Deferred | Kept | Lost))
            || self.messages.older_than.or(self.messages.younger_than).is_some()
    }

    pub(super) async fn request(self, console: &Console) -> Result<LetterFilter, Failure> {
        self.messages.tracked(self.status, console).await
    }
}

/// Filters that only `message trace` has.
#[derive(Debug, Args)]
pub(super) struct SearchFlags {
    /// Words, each in an address, subject, device name, login or connector; 'Invoice 2' and '"past due"' are phrases
    #[arg(long, value_name = "TEXT", default_value = "", hide_default_value = true)]
    text: String,
    /// Any part of a device's name (EHLO) or address
    #[arg(long, value_name = "NAME", default_value = "", hide_default_value = true)]
    device: String,
    /// The messages behind this number of a report with the same --since and --until
    #[arg(long, value_enum)]
    counted: Option<Counted>,
    /// A counted recipient took longer than this
    #[arg(long, value_name = "TIME", requires = "counted", value_parser = parse::duration)]
    slower_than: Option<Duration>,
    /// A counted recipient took at most this long
    #[arg(long, value_name = "TIME", requires = "counted", value_parser = parse::duration)]
    within: Option<Duration>,
}

#[derive(Clone, Copy, Debug, ValueEnum)]
enum Counted {
    Accepted,
    Delivered,
    Failed,
}

impl SearchFlags {
    pub(super) fn request(self, letters: LetterFilter) -> MessageTraceRequest {
        let ms = |time: Duration| u64::try_from(time.as_millis()).unwrap_or(u64::MAX);
        MessageTraceRequest {
            letters: Some(letters),
            text: self.text,
            device: self.device,
            counted: self.counted.as_ref().map(parse::word).unwrap_or_default(),
            slower_than_ms: self.slower_than.map(ms),
            within_ms: self.within.map(ms),
            ..MessageTraceRequest::default()
        }
    }
}
