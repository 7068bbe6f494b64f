//! What an administrator of Exchange types out of habit, and what it is called here. `docs/coming-from.md` has more.

use std::ffi::OsString;

use clap::Command;

use crate::error::Failure;

/// The nouns of cmdlets, with the commands for `Get-`, for `Set-`, and for `New-`.
const NOUNS: [(&str, [&str; 3]); 7] = [
    ("receiveconnector", ["connector list", "connector set", "connector create"]),
    ("sendconnector", ["route list", "route set", "route add"]),
    ("accepteddomain", ["domain list", "domain --help", "domain add"]),
    ("queue", ["queue summary", "queue --help", "queue --help"]),
    ("message", ["queue list", "queue --help", "queue --help"]),
    ("messagetrackinglog", ["message trace"; 3]),
    ("exchangecertificate", ["tls list", "tls import", "tls request"]),
];

/// The error for a command line with a cmdlet, or with a parameter such as `-MaxMessageSize`. `path` is the command
/// that was understood.
pub(crate) fn explain(tree: &Command, path: &str, args: &[OsString]) -> Option<Failure> {
    let mut words = args.iter().skip(1).filter_map(|word| word.to_str());
    if path.is_empty() {
        let (word, command) = words.find_map(|word| Some((word, cmdlet(word)?)))?;
        let (what, why) = (format!("unknown command: posthousectl {word}"), "this is a cmdlet of Exchange");
        return Some(Failure::usage(what, why, format!("posthousectl {command}")));
    }
    let command = path.split_whitespace().try_fold(tree, |at, name| at.find_subcommand(name))?;
    let (word, option) = words.find_map(|word| Some((word, option(command, word)?)))?;
    Some(Failure::usage(
        format!("unknown option {word}"),
        "options begin with two hyphens",
        format!("write --{option}"),
    ))
}

fn cmdlet(word: &str) -> Option<String> {
    let word = word.to_ascii_lowercase();
    let (verb, noun) = word.split_once('-')?;
    let (_, [get, set, new]) = NOUNS.iter().find(|(known, _)| *known == noun)?;
    Some(match verb {
        "get" => (*get).to_owned(),
        "set" | "import" | "enable" => (*set).to_owned(),
        "new" => (*new).to_owned(),
        _ => format!("{} --help", get.split(' ').next()?),
    })
}

fn option<'a>(command: &'a Command, word: &str) -> Option<&'a str> {
    let name = word.strip_prefix('-').filter(|name| name.len() > 1 && !name.starts_with('-'))?;
    let fold = |word: &str| word.split(':').next().unwrap_or_default().replace('-', "").to_ascii_lowercase();
    let name = match fold(name).as_str() {
        "confirm" => return Some("yes"),
        "whatif" => "dryrun".to_owned(),
        name => name.to_owned(),
    };
    let is_called = |arg: &&clap::Arg| {
        arg.get_long().into_iter().chain(arg.get_all_aliases().unwrap_or_default()).any(|long| fold(long) == name)
    };
    command.get_arguments().find(is_called)?.get_long()
}
