//! Checks the manual: its commands are accepted, its links have targets, and the replies that it explains exist.
#![allow(clippy::unwrap_used)]

#[path = "../../tests/src/manual.rs"]
mod manual;

use std::collections::{BTreeMap, BTreeSet};
use std::ffi::OsString;
use std::fs;
use std::path::{Path, PathBuf};

use clap::FromArgMatches;
use clap::error::ErrorKind;
use manual::{Page, Shown, lines, pages, root};

use crate::cli::{self, Cli, Command};
use crate::commands::credential::CredentialCommand;

/// Why `program` refuses the command line; `None` if it accepts it.
fn mistake(program: &mut clap::Command, shown: &Shown) -> Option<String> {
    let words: Vec<OsString> = shown.words.iter().map(OsString::from).collect();
    let error = cli::parse(program, &words).err()?;
    let is_fine = match error.kind() {
        ErrorKind::DisplayHelp | ErrorKind::DisplayVersion => true,
        ErrorKind::MissingSubcommand
        | ErrorKind::MissingRequiredArgument
        | ErrorKind::DisplayHelpOnMissingArgumentOrSubcommand => shown.may_be_partial,
        _ => false,
    };
    let why = error.to_string().lines().next().unwrap_or_default().to_owned();
    (!is_fine).then(|| format!("{}: {}\n    {why}", shown.place, shown.words.join(" ")))
}

/// The commands in the comments of the example files, each on a line of its own.
fn commands_in_comments() -> Vec<Shown> {
    let (mut found, mut files) = (Vec::new(), 0);
    for entry in fs::read_dir(root().join("deploy")).unwrap() {
        let path = entry.unwrap().path();
        if path.extension().is_none_or(|extension| extension != "toml") {
            continue;
        }
        files += 1;
        let text = fs::read_to_string(&path).unwrap();
        let commands = text.lines().filter_map(|line| line.strip_prefix('#').map(str::trim));
        found.extend(commands.filter(|line| line.starts_with("posthousectl ")).map(|line| Shown {
            place: path.display().to_string(),
            words: line.split_whitespace().map(str::to_owned).collect(),
            may_be_partial: false,
        }));
    }
    assert!(files >= 2 && !found.is_empty(), "{files} files");
    found
}

#[test]
fn commands_in_the_manual_parse() {
    let mut commands = manual::commands("posthousectl");
    assert!(commands.len() > 100, "only {} commands were found", commands.len());
    commands.extend(commands_in_comments());
    let mut program = cli::command();
    let wrong: Vec<String> = commands.iter().filter_map(|shown| mistake(&mut program, shown)).collect();
    assert!(wrong.is_empty(), "{}", wrong.join("\n"));
}

/// The parser accepts a login without allowed senders, and the command then refuses it.
#[test]
fn logins_in_the_manual_can_be_created() {
    let (mut count, mut wrong) = (0, Vec::new());
    for shown in manual::commands("posthousectl").into_iter().chain(commands_in_comments()) {
        let words: Vec<OsString> = shown.words.iter().map(OsString::from).collect();
        let Ok(Cli { command: Command::Credential(CredentialCommand::Create(args)), .. }) =
            cli::parse(&mut cli::command(), &words).and_then(|given| Cli::from_arg_matches(&given))
        else {
            continue;
        };
        count += 1;
        if let (Err(failure), false) = (args.credential(), shown.words.iter().any(|word| word == "--from-file")) {
            wrong.push(format!("{}: {}\n{failure:?}", shown.place, shown.words.join(" ")));
        }
    }
    assert!(count > 2, "only {count} were found");
    assert!(wrong.is_empty(), "{}", wrong.join("\n"));
}

#[test]
fn a_wrong_flag_is_a_mistake_and_a_mention_is_not() {
    let shown = |line: &str, may_be_partial| Shown {
        place: String::new(),
        words: line.split(' ').map(str::to_owned).collect(),
        may_be_partial,
    };
    let is_wrong = |line, may_be_partial| mistake(&mut cli::command(), &shown(line, may_be_partial)).is_some();
    assert!(is_wrong("posthousectl queue list --nonsense", true));
    assert!(is_wrong("posthousectl queue hold-on", true));
    assert!(is_wrong("posthousectl connector show", false));
    assert!(!is_wrong("posthousectl connector show", true));
}

/// GitHub's names for the headings of a page.
fn anchors(text: &str) -> BTreeSet<String> {
    let mut seen = BTreeMap::new();
    let headings = lines(text).filter(|(_, line, block)| block.is_none() && line.starts_with('#'));
    let names = headings.map(|(_, line, _)| {
        let title = line.trim_start_matches('#').trim().to_lowercase();
        let kept = title.chars().filter(|c| c.is_alphanumeric() || matches!(c, ' ' | '-' | '_'));
        kept.map(|c| if c == ' ' { '-' } else { c }).collect::<String>()
    });
    let numbered = names.map(|name| {
        let before = seen.entry(name.clone()).and_modify(|count| *count += 1).or_insert(0);
        if *before == 0 { name } else { format!("{name}-{before}") }
    });
    numbered.collect()
}

/// The targets of a line's links, except those in code.
fn targets(line: &str) -> Vec<String> {
    let without_code: String = line.split('`').step_by(2).collect();
    let after = without_code.split("](").skip(1);
    after.filter_map(|rest| Some(rest.split_once(')')?.0.to_owned())).collect()
}

/// Why a link of `page` has no target; `None` if it has one.
fn dead_end(page: &Page, target: &str) -> Option<&'static str> {
    if target.contains("://") || target.starts_with("mailto:") {
        return None;
    }
    let (file, anchor) = target.split_once('#').unwrap_or((target, ""));
    let path = if file.is_empty() { page.path.clone() } else { page.path.parent().unwrap().join(file) };
    if !path.exists() {
        return Some("no such file");
    }
    let has_anchor = || anchors(&fs::read_to_string(&path).unwrap()).contains(anchor);
    (!anchor.is_empty() && !has_anchor()).then_some("no such heading")
}

#[test]
fn links_in_the_manual_lead_somewhere() {
    let (mut count, mut dead) = (0, Vec::new());
    for page in pages() {
        for (number, line, _) in lines(&page.text).filter(|(_, _, block)| block.is_none()) {
            for target in targets(line) {
                count += 1;
                if let Some(why) = dead_end(&page, &target) {
                    dead.push(format!("{}:{number}: {target}: {why}", page.path.display()));
                }
            }
        }
    }
    assert!(count > 20, "only {count} links were found");
    assert!(dead.is_empty(), "{}", dead.join("\n"));
}

fn sources(directory: &Path, found: &mut Vec<PathBuf>) {
    for entry in fs::read_dir(directory).unwrap() {
        let path = entry.unwrap().path();
        if path.is_dir() {
            sources(&path, found);
        } else if path.extension().is_some_and(|extension| extension == "rs") {
            found.push(path);
        }
    }
}

#[test]
fn replies_in_troubleshooting_are_sent() {
    let mut files = Vec::new();
    sources(&root().join("node"), &mut files);
    sources(&root().join("proto"), &mut files);
    let code: String = files.iter().map(|path| fs::read_to_string(path).unwrap()).collect();
    let page = fs::read_to_string(root().join("docs/troubleshooting.md")).unwrap();
    // The first cell of a row: `550 5.7.54 SMTP; Unable to relay …`, or the last error of a message that waits, which
    // may begin with its next hop.
    let texts: Vec<&str> = page.lines().filter_map(|line| Some(line.strip_prefix("| `")?.split_once('`')?.0)).collect();
    assert!(texts.len() > 20, "{texts:?}");
    for text in texts {
        let text = text.split_once(".example:25: ").map_or(text, |(_, error)| error);
        let words = text.trim_start_matches(|c: char| c.is_ascii_digit() || matches!(c, '.' | ' '));
        for part in words.split('…') {
            assert!(code.contains(part.trim()), "no reply reads {part:?}");
        }
    }
}
