//! Checks that every command, argument and flag of the previous release is still accepted, so that scripts keep
//! working.
#![allow(clippy::unwrap_used)]

use clap::Command;

use crate::cli;

/// A line: the command, its arguments in brackets, its flags. A line without a command has the global options.
const COMMANDS: &str = include_str!("../../tests/released/0.5.0/posthousectl.txt");
/// Commands that have lost a flag. Each needs its step under "Before you upgrade" in the changelog.
const REMOVED: [(&str, &str); 1] = [("route forget ", "recipient")];

fn has_flag(command: &Command, name: &str) -> bool {
    command
        .get_arguments()
        .any(|arg| arg.get_long() == Some(name) || arg.get_all_aliases().is_some_and(|aliases| aliases.contains(&name)))
}

#[test]
fn released_commands_are_accepted() {
    let mut top = cli::command();
    top.build();
    for line in COMMANDS.lines() {
        let words = line.split_whitespace().take_while(|word| !word.starts_with(['[', '<', '-']));
        let command = words.fold(&top, |command, word| {
            command.find_subcommand(word).unwrap_or_else(|| panic!("no command {word:?}: {line}"))
        });
        for flag in line.split_whitespace().filter_map(|word| word.strip_prefix("--")) {
            let is_removed = REMOVED.iter().any(|(start, removed)| line.starts_with(start) && *removed == flag);
            assert!(is_removed || has_flag(command, flag), "no flag --{flag}: {line}");
        }
        // The values of flags that were required are in brackets too.
        let arguments =
            line.split_whitespace().filter(|&word| word.starts_with(['[', '<']) && word != "[OPTIONS]").count();
        let accepted =
            command.get_arguments().filter(|arg| arg.is_positional() || arg.get_action().takes_values()).count();
        assert!(accepted >= arguments, "an argument is missing: {line}");
    }
}
