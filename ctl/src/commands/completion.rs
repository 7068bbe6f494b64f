//! `completion`: shell completion.

use clap::Args;
use clap_complete::Shell;

use crate::error::{Exit, Failure};
use crate::output;

/// Options of `completion`.
#[derive(Debug, Args)]
#[command(before_help = "Examples:
  posthousectl completion bash > /etc/bash_completion.d/posthousectl
  posthousectl completion fish > ~/.config/fish/completions/posthousectl.fish")]
pub(crate) struct CompletionArgs {
    /// Shell
    shell: Shell,
}

/// Prints the completion script of the command `tree`.
///
/// # Errors
/// When standard output cannot be written.
pub(crate) fn run(args: &CompletionArgs, mut tree: clap::Command) -> Result<Exit, Failure> {
    let mut script = Vec::new();
    clap_complete::generate(args.shell, &mut tree, "posthousectl", &mut script);
    output::raw(&String::from_utf8_lossy(&script))?;
    Ok(Exit::Done)
}
