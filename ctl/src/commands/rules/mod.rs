//! Rules that stand beside connectors and routes.

pub(crate) mod alert;
pub(crate) mod alias;
mod alias_file;
pub(crate) mod quota;

use clap::Subcommand;

use crate::console::Console;
use crate::error::{Exit, Failure};

/// The nouns of this folder, in the order of the help page.
#[derive(Debug, Subcommand)]
pub(crate) enum RulesCommand {
    /// Other recipients for an address, such as root
    #[command(subcommand)]
    Alias(alias::AliasCommand),
    /// Other senders for an address
    #[command(subcommand)]
    Rewrite(alias::RewriteCommand),
    /// Recipients per hour and day of each client
    #[command(subcommand)]
    Quota(quota::QuotaCommand),
    /// Chats and pagers that are told of warnings
    #[command(subcommand)]
    Alert(alert::AlertCommand),
}

pub(crate) async fn run(command: RulesCommand, console: &Console) -> Result<Exit, Failure> {
    match command {
        RulesCommand::Alias(command) => alias::run_alias(command, console).await,
        RulesCommand::Rewrite(command) => alias::run_rewrite(command, console).await,
        RulesCommand::Quota(command) => quota::run(command, console).await,
        RulesCommand::Alert(command) => alert::run(command, console).await,
    }
}
