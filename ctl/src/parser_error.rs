//! Turns errors of the command-line parser into the form of all other errors.

use std::error::Error as _;
use std::ffi::OsString;

use clap::error::{ContextKind, ContextValue, ErrorKind};
use clap::{Arg, Command, ValueEnum};

use crate::error::Failure;
use crate::output::Format;
use crate::{exchange_words, guesses, help};

/// The parser's error as a [`Failure`]. `args` are the words that were typed, the program's name first. `command`
/// is a tree that has not parsed them: parsing adds the global options to each command, and so to its usage line.
pub(crate) fn refused(error: &clap::Error, command: &Command, args: &[OsString]) -> Failure {
    let path = path(command, args);
    let help = format!("posthousectl{path} --help");
    let text = |kind| error.get(kind).map(ToString::to_string).unwrap_or_default();
    let (arg, value) = (name(&text(ContextKind::InvalidArg)), text(ContextKind::InvalidValue));
    let near = [ContextKind::SuggestedArg, ContextKind::SuggestedSubcommand, ContextKind::SuggestedValue];
    let near = near.iter().find_map(|kind| match error.get(*kind)? {
        // The last name is the nearest.
        ContextValue::Strings(names) => names.last().cloned(),
        name => Some(name.to_string()),
    });
    let typed = [value.clone(), text(ContextKind::InvalidSubcommand), arg.clone()];
    let typed = typed.iter().find(|word| !word.is_empty()).map_or("", String::as_str);
    let mut fix = match near.filter(|name| is_related(typed, name)) {
        Some(name) => format!("did you mean {name}? See {help}"),
        None => help.clone(),
    };
    if matches!(error.kind(), ErrorKind::UnknownArgument | ErrorKind::InvalidSubcommand) {
        if let Some(failure) = exchange_words::explain(command, &path, args) {
            return failure;
        }
        let next = args.iter().skip_while(|word| *word != typed).nth(1).and_then(|word| word.to_str());
        fix = guesses::fix(command, &path, typed, next.unwrap_or_default()).unwrap_or(fix);
    }
    if error.kind() == ErrorKind::UnknownArgument
        && let Some(option) = option_before(&arg, command, &path, args)
    {
        return Failure::usage(format!("{option} needs = before its value"), "", format!("write {option}={arg}"));
    }
    match error.kind() {
        ErrorKind::UnknownArgument if arg.starts_with('-') => {
            Failure::usage(format!("unknown option {arg}"), format!("posthousectl{path} has no such option"), fix)
        }
        ErrorKind::UnknownArgument => match number_before(&arg, args) {
            Some(number) => Failure::usage(
                format!("unexpected argument '{arg}'"),
                "a number and its unit are one word",
                format!("write {number}{arg}"),
            ),
            None => Failure::usage(
                format!("unexpected argument '{arg}'"),
                format!("usage: {}", usage_of(command, &path)),
                fix,
            ),
        },
        ErrorKind::InvalidSubcommand => {
            let word = text(ContextKind::InvalidSubcommand);
            let why = if path.is_empty() { "there is no such command" } else { "it has no such command" };
            Failure::usage(format!("unknown command: posthousectl{path} {word}"), why, fix)
        }
        ErrorKind::MissingRequiredArgument => {
            let usage = usage_of(command, &path);
            Failure::usage(format!("missing: {arg}"), format!("usage: {usage}"), fix)
        }
        ErrorKind::InvalidValue if value.is_empty() => {
            Failure::usage(format!("{arg} needs a value"), one_of(&text(ContextKind::ValidValue)), help)
        }
        ErrorKind::InvalidValue => {
            let why = one_of(&text(ContextKind::ValidValue));
            Failure::usage(format!("'{value}' is not valid for {arg}"), why, fix)
        }
        ErrorKind::ValueValidation => {
            let why = error.source().map(ToString::to_string).unwrap_or_default();
            Failure::usage(format!("'{value}' is not valid for {arg}"), why, help)
        }
        ErrorKind::ArgumentConflict => {
            let other = name(&text(ContextKind::PriorArg));
            let what = if other.is_empty() || other == arg {
                format!("{arg} is given more than once")
            } else {
                format!("{arg} cannot be used with {other}")
            };
            Failure::usage(what, "", help)
        }
        ErrorKind::NoEquals => Failure::usage(format!("{arg} needs = before its value"), "", help),
        _ => {
            let text = error.to_string();
            let first = text.lines().next().unwrap_or_default();
            Failure::usage(first.trim_start_matches("error: "), "", help)
        }
    }
}

/// Whether `typed` can be a slip of the fingers for `name`, or a part of it. The parser also proposes names that only
/// have some letters in common.
fn is_related(typed: &str, name: &str) -> bool {
    // It may name the command that has the option, too.
    let name = name.trim_matches('\'').rsplit(' ').next().unwrap_or_default();
    let [typed, name] = [typed, name].map(|word| word.trim_start_matches('-').to_lowercase());
    name.contains(&typed) || strsim::damerau_levenshtein(&typed, &name) <= (typed.len().max(name.len()) / 4).max(1)
}

/// Arguments as people write them: `--to` for the parser's `--to <HOST:PORT>`, `NAME` for `<NAME>`.
pub(crate) fn name(args: &str) -> String {
    let name = |arg: &str| match arg.split_once([' ', '=', '[']) {
        Some((option, _)) if option.starts_with('-') => option.to_owned(),
        _ => arg.replace(['<', '>', '[', ']'], ""),
    };
    args.split(", ").map(name).collect::<Vec<_>>().join(", ")
}

fn one_of(values: &str) -> String {
    if values.is_empty() { String::new() } else { format!("possible values: {values}") }
}

/// ` queue list`: the command that was typed, by its names in the tree.
fn path(command: &Command, args: &[OsString]) -> String {
    let (mut path, mut at) = (String::new(), command);
    let mut words = args.iter().skip(1).map(|word| word.to_string_lossy());
    while let Some(word) = words.next() {
        if word.starts_with('-') {
            let option = command.get_arguments().chain(at.get_arguments()).find(|arg| is_named(arg, &word));
            if option.is_some_and(|arg| arg.get_action().takes_values() && !arg.is_require_equals_set()) {
                words.next();
            }
        } else if let Some(below) = at.find_subcommand(word.as_ref()) {
            path.push_str(&format!(" {}", below.get_name()));
            at = below;
        } else {
            break;
        }
    }
    path
}

/// The usage line of the command at `path`.
fn usage_of(tree: &Command, path: &str) -> String {
    let found = path.split_whitespace().try_fold(tree, |at, name| at.find_subcommand(name));
    found.map(|found| help::usage(found, &format!("posthousectl{path}"))).unwrap_or_default()
}

/// The option that stands before `value`, if it takes a value only after `=`, as in `--wait=5s`.
fn option_before(value: &str, tree: &Command, path: &str, args: &[OsString]) -> Option<String> {
    let before = args.windows(2).find(|pair| pair[1] == value && !value.starts_with('-'))?[0].to_str()?;
    let command = path.split_whitespace().try_fold(tree, |at, name| at.find_subcommand(name))?;
    let option = command.get_arguments().find(|option| is_named(option, before))?;
    option.is_require_equals_set().then(|| before.to_owned())
}

fn is_named(option: &Arg, word: &str) -> bool {
    let is_long = option.get_long().is_some_and(|long| word == format!("--{long}"));
    is_long || option.get_short().is_some_and(|short| word == format!("-{short}"))
}

/// The number that stands before a lone unit, as in `50 MB`.
fn number_before(unit: &str, args: &[OsString]) -> Option<String> {
    let is_unit = posthouse_client::parse::size(&format!("1{unit}")).is_ok()
        || posthouse_client::parse::duration(&format!("1{unit}")).is_ok();
    let at = args.iter().position(|word| word == unit)?;
    let number = args.get(at.checked_sub(1)?)?.to_str()?;
    (is_unit && !number.is_empty() && number.bytes().all(|byte| byte.is_ascii_digit())).then(|| number.to_owned())
}

/// The output format of a command line that could not be parsed.
pub(crate) fn format_of(args: &[OsString]) -> Format {
    let words: Vec<_> = args.iter().map(|word| word.to_string_lossy()).collect();
    let mut given = words.iter().enumerate().filter_map(|(at, word)| match word.as_ref() {
        "-o" | "--output" => words.get(at + 1).map(|next| next.to_string()),
        word => word.strip_prefix("--output=").or_else(|| word.strip_prefix("-o")).map(str::to_owned),
    });
    let given = given.next_back().or_else(|| std::env::var("POSTHOUSECTL_OUTPUT").ok()).unwrap_or_default();
    Format::from_str(given.trim_start_matches('='), true).unwrap_or_default()
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;

    fn refusal(line: &str) -> String {
        let args: Vec<OsString> = line.split(' ').map(OsString::from).collect();
        let command = crate::cli::command();
        let error = crate::cli::parse(&mut command.clone(), &args).unwrap_err();
        refused(&error, &command, &args).render(Format::Table)
    }

    #[test]
    fn the_parsers_errors_have_what_why_and_fix() {
        for (line, parts) in [
            ("posthousectl connector lst", ["unknown command: posthousectl connector lst", "did you mean list?"]),
            ("posthousectl domain list --colour", ["unknown option --colour", "posthousectl domain list --help"]),
            ("posthousectl connector set x --max-message-size 50 MB", ["unexpected argument 'MB'", "write 50MB"]),
            ("posthousectl route set r --test a@b.example", ["--test needs =", "write --test=a@b.example"]),
            ("posthousectl status -w 5s", ["-w needs = before its value", "write -w=5s"]),
            ("posthousectl status --strict 5s", ["unexpected argument '5s'", "usage: posthousectl status"]),
            ("posthousectl login unlock erp", ["ends by itself", "--credential USER"]),
            ("posthousectl connector rename a b", ["keeps its name", "--like OLD"]),
            ("posthousectl queue rules add hold --route default", ["cannot name a route", "--all"]),
            ("posthousectl setup", ["unknown command: posthousectl setup", "sudo posthouse setup"]),
            ("posthousectl domain show", ["missing: DOMAIN", "usage: posthousectl domain show DOMAIN"]),
            ("posthousectl queue list --state gone", ["'gone' is not valid for --state", "ready, retry, active, held"]),
            ("posthousectl queue list --older-than 5", ["'5' is not valid for --older-than", "5s, 5m, 5h or 5d"]),
            (
                "posthousectl --context queue queue list --limit 0",
                ["'0' is not valid", "posthousectl queue list --help"],
            ),
        ] {
            let text = refusal(line);
            assert!(text.starts_with("error  PH-CTL-001  "), "{line}: {text}");
            assert!(parts.iter().all(|part| text.contains(part)), "{line}: {text}");
        }
    }

    #[test]
    fn a_guess_gets_the_command_that_is_meant() {
        for (guess, meant) in [
            ("login create erp", "credential create"),
            ("login reset-password erp", "credential rotate"),
            ("certificate list", "tls list"),
            ("--context prod Certs", "tls --help"),
            ("undo", "history undo"),
            ("credential reset-password erp", "credential rotate"),
            ("audit list", "audit"),
            ("message send", "message test"),
            ("route suspend default", "queue rules add hold --domain DOMAIN --for 2h"),
            ("smarthost new", "route add"),
            ("connector edit printers", "connector set"),
            ("list aliases", "alias list"),
            ("Get-ReceiveConnector", "connector list"),
            ("route frobnicate", "route --help"),
            ("connector allow printers 10.20.5.0/24", "allowlist add"),
            ("quota add", "connector set CONNECTOR --recipients-per-hour 500"),
            ("node join-line", "cluster join-token create"),
            ("report senders", "report --by sender"),
            ("certificate csr", "tls request"),
        ] {
            let text = refusal(&format!("posthousectl {guess}"));
            assert!(text.ends_with(&format!("Fix    posthousectl {meant}\n")), "{guess}: {text}");
        }
    }

    #[test]
    fn the_format_is_known_before_the_line_is_parsed() {
        for line in ["x -o json", "x --output=json", "x -ojson", "x --output table -o json"] {
            let args: Vec<OsString> = line.split(' ').map(OsString::from).collect();
            assert_eq!(format_of(&args), Format::Json, "{line}");
        }
    }
}
