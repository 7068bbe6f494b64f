//! The table of roles. The admin service decides by it, and the console shows its buttons by it.

use super::AdministratorRole;

/// What an administrator wants to do.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Task {
    /// Read everything except the text of messages.
    View,
    /// Retry one message.
    RetryMessage,
    /// Add one address to a connector in `helpdesk_connectors`, and undo that.
    AllowDevice,
    /// Add, narrow and remove ranges.
    ChangeRanges,
    /// Change queued, kept and quarantined messages, and the queue rules.
    ChangeMessages,
    /// Read the text of messages, and SMTP dialogues.
    ReadMessages,
    /// End sessions, reset quotas, and forget learned refusals and cached accounts.
    ResetClients,
    /// Drain and resume nodes and fronts, and set the weights of nodes.
    Drain,
    /// Connect to a next hop, a directory or a receiver of alerts, or try a password.
    Test,
    /// Make a change that the open-relay guard refuses: `accept_risk`.
    OverrideGuard,
    /// Everything else.
    Administer,
}

impl Task {
    /// The lowest role that may do it.
    #[must_use]
    pub const fn role(self) -> AdministratorRole {
        match self {
            Self::View => AdministratorRole::Viewer,
            Self::RetryMessage | Self::AllowDevice => AdministratorRole::Helpdesk,
            Self::ChangeRanges
            | Self::ChangeMessages
            | Self::ReadMessages
            | Self::ResetClients
            | Self::Drain
            | Self::Test => AdministratorRole::Operator,
            Self::OverrideGuard | Self::Administer => AdministratorRole::Admin,
        }
    }
}
