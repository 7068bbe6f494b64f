//! posthousectl: everything an administrator does, over gRPC to any node.

pub(crate) mod backup;
mod cli;
mod client;
mod commands;
pub(crate) mod config_files;
mod console;
mod context;
mod error;
mod exchange_words;
mod guesses;
mod help;
pub(crate) mod import;
mod invalid_setting;
#[cfg(test)]
mod manual_tests;
mod mutation;
#[cfg(test)]
#[path = "../../tests/src/needs.rs"]
mod needs;
mod output;
mod parser_error;
#[cfg(test)]
mod released_tests;
mod secret_files;
#[cfg(test)]
mod settings_tests;
pub(crate) mod token_context;
mod watch;

use std::ffi::OsString;
use std::process::ExitCode;

use clap::FromArgMatches;
use clap::error::ErrorKind;

use crate::cli::{Cli, refuse_empty, refuse_left_out};
use crate::console::Console;
use crate::error::{Exit, Failure, code};

fn main() -> ExitCode {
    let args: Vec<OsString> = std::env::args_os().collect();
    let mut command = cli::command();
    let parsed = cli::parse(&mut command, &args).and_then(|given| Ok((Cli::from_arg_matches(&given)?, given)));
    let (format, done) = match parsed {
        _ if let Err(failure) = refuse_left_out(&args) => (parser_error::format_of(&args), Err(failure)),
        Ok((cli, given)) => (cli.global.output, refuse_empty(&command, &given).and_then(|()| run(cli, &args))),
        Err(error) => match error.kind() {
            ErrorKind::DisplayVersion => error.exit(),
            ErrorKind::DisplayHelp | ErrorKind::DisplayHelpOnMissingArgumentOrSubcommand => {
                let page = help::with_pages(cli::command()).try_get_matches_from(&args);
                page.err().unwrap_or(error).exit()
            }
            _ => (parser_error::format_of(&args), Err(parser_error::refused(&error, &cli::command(), &args))),
        },
    };
    match done {
        Ok(exit) => ExitCode::from(exit),
        Err(failure) => {
            output::complain(&failure.render(format));
            ExitCode::from(failure.exit_code())
        }
    }
}

fn run(cli: Cli, args: &[OsString]) -> Result<u8, Failure> {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
    let runtime = runtime.map_err(|error| {
        Failure::new(Exit::Other, code::FILE, "the program cannot start", error.to_string(), "free memory or files")
    })?;
    runtime.block_on(async {
        let (mut command, console) = (cli.command, Console::new(cli.global));
        // The command line has a time without a zone, and is read again in that of the cluster.
        if posthouse_client::time_zone::was_assumed() {
            console.client_in_zone().await?;
            let again = cli::parse(&mut cli::command(), args).and_then(|given| Cli::from_arg_matches(&given));
            command = again.map_err(|error| parser_error::refused(&error, &cli::command(), args))?.command;
        }
        cli::run(command, console).await
    })
}
