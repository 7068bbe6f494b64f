//! Help pages: one sentence, usage, examples that can be pasted, the command's own options, notes. Global options are
//! only on the first page. Fixed at 80 columns, so that a page is the same in a terminal, a pipe and the documentation.

use std::fmt::Write as _;

use clap::builder::{PossibleValue, StyledStr};
use clap::{Arg, Command};
use posthouse_policy::advice::command;

use crate::guesses;
use crate::output::wrap;

/// Columns of a page.
const WIDTH: usize = 80;
/// Options longer than this have their text on the next line.
const TERM_MAX: usize = 24;
/// Spaces between an option and its text.
const GAP: usize = 3;
const EXAMPLES: &str = "Examples:";

/// Gives each command of the tree its page. This takes longer than most commands, so it waits until a page is wanted.
pub(crate) fn with_pages(command: Command) -> Command {
    let path = command.get_name().to_owned();
    pages_below(command, &path)
}

fn pages_below(mut command: Command, path: &str) -> Command {
    let names: Vec<String> = command.get_subcommands().map(|below| below.get_name().to_owned()).collect();
    for name in names {
        let below = format!("{path} {name}");
        command = command.mut_subcommand(name, |command| pages_below(command, &below));
    }
    let page = page(&command, path);
    command.override_help(page)
}

fn page(command: &Command, path: &str) -> String {
    let is_first = !path.contains(' ');
    let mut out = String::new();
    for line in wrap::words(&plain(command.get_about()), WIDTH) {
        let _ = writeln!(out, "{line}");
    }
    let _ = writeln!(out, "\nUsage: {}", wrap::words(&usage(command, path), WIDTH - 7).join("\n       "));
    let aliases: Vec<&str> = command.get_visible_aliases().collect();
    if !aliases.is_empty() {
        let _ = writeln!(out, "Aliases: {}", aliases.join(", "));
    }
    let (examples, notes): (Vec<String>, Vec<String>) =
        paragraphs(command).into_iter().partition(|paragraph| paragraph.starts_with(EXAMPLES));
    for paragraph in &examples {
        let _ = write!(out, "\n{}", laid_out(paragraph));
    }
    let commands = command.get_subcommands().filter(|below| !below.is_hide_set());
    let commands = commands.map(|below| Entry::new(below.get_name().to_owned(), plain(below.get_about())));
    out.push_str(&section("Commands", &commands.collect::<Vec<_>>()));
    let positionals = command.get_positionals().filter(|arg| !arg.is_hide_set() && arg.get_help().is_some());
    out.push_str(&section("Arguments", &positionals.map(entry).collect::<Vec<_>>()));
    for heading in headings(command) {
        let of_it = command.get_arguments().filter(|arg| is_listed(arg) && arg.get_help_heading() == heading);
        out.push_str(&section(heading.unwrap_or("Options"), &of_it.map(entry).collect::<Vec<_>>()));
    }
    for paragraph in &notes {
        let _ = write!(out, "\n{}", laid_out(paragraph));
    }
    let neighbours = path.split_once(' ').map(|(_, noun)| guesses::neighbours(noun)).unwrap_or_default();
    if !neighbours.is_empty() {
        out.push_str("\nSee also:\n");
        for words in neighbours {
            let _ = writeln!(out, "  {}", command!("posthousectl").words(words));
        }
    }
    if !is_first {
        out.push_str("\nGlobal options: posthousectl --help\n");
    }
    out
}

/// `posthousectl node drain [OPTIONS] NODE`.
pub(crate) fn usage(command: &Command, path: &str) -> String {
    let mut out = path.to_owned();
    if command.get_arguments().any(|arg| is_listed(arg) && !arg.is_required_set()) {
        out.push_str(" [OPTIONS]");
    }
    for arg in command.get_arguments().filter(|arg| is_listed(arg) && arg.is_required_set()) {
        let _ = write!(out, " {}", term(arg));
    }
    for arg in command.get_positionals().filter(|arg| !arg.is_hide_set()) {
        let _ = if arg.is_required_set() { write!(out, " {}", term(arg)) } else { write!(out, " [{}]", term(arg)) };
    }
    if command.has_subcommands() {
        out.push_str(" COMMAND");
    }
    out
}

fn is_listed(arg: &Arg) -> bool {
    !arg.is_positional() && !arg.is_hide_set()
}

/// The headings in order; `None` first, for options without a heading.
fn headings(command: &Command) -> Vec<Option<&str>> {
    let mut headings = vec![None];
    for arg in command.get_arguments().filter(|arg| is_listed(arg)) {
        if !headings.contains(&arg.get_help_heading()) {
            headings.push(arg.get_help_heading());
        }
    }
    headings
}

/// The paragraphs after the first sentence.
fn paragraphs(command: &Command) -> Vec<String> {
    let texts = [command.get_before_help(), command.get_after_help()].map(plain);
    let long = plain(command.get_long_about());
    let more = long.split("\n\n").skip(1);
    let [before, after] = &texts;
    let all = before.split("\n\n").chain(more).chain(after.split("\n\n"));
    all.filter(|paragraph| !paragraph.trim().is_empty()).map(str::to_owned).collect()
}

fn plain(text: Option<&StyledStr>) -> String {
    text.map(ToString::to_string).unwrap_or_default()
}

/// An option, argument or command with its text.
struct Entry {
    term: String,
    text: String,
    /// Values with their meanings.
    values: Vec<(String, String)>,
}

impl Entry {
    fn new(term: String, text: String) -> Self {
        Self { term, text, values: Vec::new() }
    }
}

fn entry(arg: &Arg) -> Entry {
    let mut text = plain(arg.get_help());
    let mut values = Vec::new();
    if takes_value(arg) {
        let possible: Vec<PossibleValue> = arg.get_possible_values().into_iter().filter(|v| !v.is_hide_set()).collect();
        let meaning = |value: &PossibleValue| (value.get_name().to_owned(), plain(value.get_help()));
        if possible.iter().any(|value| value.get_help().is_some()) {
            values = possible.iter().map(meaning).collect();
        } else if !possible.is_empty() {
            let names: Vec<&str> = possible.iter().map(PossibleValue::get_name).collect();
            let _ = write!(text, ": {}", names.join(", "));
        }
        let defaults: Vec<_> = arg.get_default_values().iter().map(|value| value.to_string_lossy()).collect();
        if !defaults.is_empty() && !arg.is_hide_default_value_set() {
            let _ = write!(text, " [default: {}]", defaults.join(","));
        }
    }
    let aliases = arg.get_visible_aliases().unwrap_or_default();
    if !aliases.is_empty() {
        let names: Vec<String> = aliases.iter().map(|alias| format!("--{alias}")).collect();
        let _ = write!(text, " [or {}]", names.join(", "));
    }
    Entry { term: term(arg), text, values }
}

fn takes_value(arg: &Arg) -> bool {
    arg.get_action().takes_values()
}

/// `-o, --output FORMAT`, `--wait=TIME`, `RANGE...`.
fn term(arg: &Arg) -> String {
    let value = match arg.get_value_names() {
        Some(names) if !names.is_empty() => names.join(" "),
        _ => arg.get_id().as_str().to_uppercase().replace('_', "-"),
    };
    if arg.is_positional() {
        let more = if arg.get_num_args().is_some_and(|count| count.max_values() > 1) { "..." } else { "" };
        return format!("{value}{more}");
    }
    let short = arg.get_short().map(|short| format!("-{short}, ")).unwrap_or_default();
    let mut out = format!("{short}--{}", arg.get_long().unwrap_or_default());
    if takes_value(arg) {
        out.push(if arg.is_require_equals_set() { '=' } else { ' ' });
        out.push_str(&value);
    }
    out
}

fn section(heading: &str, entries: &[Entry]) -> String {
    if entries.is_empty() {
        return String::new();
    }
    let terms = entries.iter().map(|entry| entry.term.len()).filter(|length| *length <= TERM_MAX);
    let column = 2 + terms.max().unwrap_or(2) + GAP;
    let mut out = format!("\n{heading}:\n");
    for Entry { term, text, values } in entries {
        let mut lines = wrap::words(text, WIDTH - column);
        let first = if term.len() <= TERM_MAX && !lines.is_empty() { lines.remove(0) } else { String::new() };
        let _ = writeln!(out, "{}", format!("  {term:<width$}{first}", width = column - 2).trim_end());
        let longest = values.iter().map(|(name, _)| name.len()).max().unwrap_or_default();
        for (name, meaning) in values {
            let mut meaning = wrap::words(meaning, WIDTH - column - 2 - longest - 2).into_iter();
            lines.push(format!("  {name:<longest$}  {}", meaning.next().unwrap_or_default()).trim_end().to_owned());
            lines.extend(meaning.map(|line| format!("{}{line}", " ".repeat(longest + 4))));
        }
        for line in lines {
            let _ = writeln!(out, "{}{line}", " ".repeat(column));
        }
    }
    out
}

/// Wraps prose; keeps lines that are indented, and continues long examples with a backslash.
fn laid_out(paragraph: &str) -> String {
    let mut out = String::new();
    let mut prose = String::new();
    let end_of_prose = |prose: &mut String, out: &mut String| {
        wrap::words(&std::mem::take(prose), WIDTH).iter().for_each(|line| out.push_str(&format!("{line}\n")));
    };
    for line in paragraph.trim_end().lines() {
        if line.starts_with("  ") {
            end_of_prose(&mut prose, &mut out);
            out.push_str(&continued(line));
        } else {
            let _ = write!(prose, "{line} ");
        }
    }
    end_of_prose(&mut prose, &mut out);
    out
}

/// An example. A long one has its comment above it, and continues on the next line with a backslash before an option.
fn continued(line: &str) -> String {
    let mut rest = line.to_owned();
    let mut out = String::new();
    if rest.chars().count() > WIDTH
        && let Some((command, comment)) = line.split_once(" # ")
    {
        let _ = writeln!(out, "  # {comment}");
        rest = command.trim_end().to_owned();
    }
    while rest.chars().count() > WIDTH {
        let breaks = rest.match_indices(" --").map(|(at, _)| at);
        let outside_quotes = |at: &usize| rest[..*at].matches('\'').count().is_multiple_of(2);
        let Some(at) = breaks.filter(|at| *at > 6 && *at <= WIDTH - 2).filter(outside_quotes).last() else { break };
        let _ = writeln!(out, "{} \\", &rest[..at]);
        rest = format!("      {}", rest[at..].trim_start());
    }
    format!("{out}{rest}\n")
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;

    /// Calls `check` with each command of the tree and its path.
    fn each(command: &Command, path: &str, check: &mut impl FnMut(&Command, &str)) {
        check(command, path);
        for below in command.get_subcommands() {
            each(below, &format!("{path} {}", below.get_name()), check);
        }
    }

    #[test]
    fn pages_have_clean_text_in_80_columns() {
        let mut faults = String::new();
        each(&crate::cli::command(), "posthousectl", &mut |command, path| {
            let sources = paragraphs(command).into_iter().chain([plain(command.get_about())]);
            let options = command.get_arguments().map(|arg| plain(arg.get_help()));
            for line in sources.chain(options).flat_map(|text| text.lines().map(str::to_owned).collect::<Vec<_>>()) {
                if line.contains('\\') || !line.starts_with("  ") && line.contains("  ") {
                    faults.push_str(&format!("{path}: a stray backslash or a run of spaces: {line}\n"));
                }
            }
            let page = page(command, path);
            for line in page.lines().filter(|line| line.chars().count() > WIDTH) {
                faults.push_str(&format!("{path}: wider than {WIDTH} columns: {line}\n"));
            }
            assert_eq!(page.contains("--no-headers"), path == "posthousectl", "{path}: global options\n{page}");
        });
        assert!(faults.is_empty(), "{faults}");
    }

    #[test]
    fn examples_are_accepted_by_the_parser() {
        let mut faults = String::new();
        each(&crate::cli::command(), "posthousectl", &mut |command, path| {
            let examples = paragraphs(command).into_iter().filter(|paragraph| paragraph.starts_with(EXAMPLES));
            for line in examples.flat_map(|text| text.lines().skip(1).map(str::to_owned).collect::<Vec<_>>()) {
                let words = words(line.trim().trim_start_matches("sudo "));
                let args: Vec<std::ffi::OsString> = words.iter().map(Into::into).collect();
                if words.first().is_some_and(|word| word == "posthousectl")
                    && let Err(error) = crate::cli::parse(&mut crate::cli::command(), &args)
                {
                    faults.push_str(&format!("{path}: {line}\n{error}\n"));
                }
            }
        });
        assert!(faults.is_empty(), "{faults}");
    }

    /// The words of an example up to a pipe, a redirection or a comment.
    fn words(line: &str) -> Vec<String> {
        let (mut words, mut word, mut quoted, mut begun) = (Vec::new(), String::new(), false, false);
        for c in line.chars().chain([' ']) {
            match c {
                '\'' => (quoted, begun) = (!quoted, true),
                ' ' if !quoted => {
                    if begun || !word.is_empty() {
                        words.push(std::mem::take(&mut word));
                    }
                    begun = false;
                }
                '|' | '<' | '>' | '#' if !quoted && word.is_empty() => break,
                other => word.push(other),
            }
        }
        words
    }

    #[test]
    fn long_examples_continue_with_a_backslash() {
        let line = format!("  posthousectl x --one {} --two 'a --b' --three 3", "1".repeat(50));
        let text = continued(&line);
        assert_eq!(text.lines().count(), 2, "{text}");
        assert!(text.contains(" \\\n      --t"), "{text}");
    }
}
