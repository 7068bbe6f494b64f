//! Questions to the administrator, and the lines about what was checked and done.

use std::cell::Cell;
use std::fmt::Display;
use std::io::{BufRead, Read, Write};

use super::error::{Obstacle, Result};

const ANSWER_BYTES_MAX: u64 = 16 << 10;
const ANSWERS_MAX: usize = 5;

/// Prints the progress, and notes whether anything was changed.
#[derive(Default)]
pub(super) struct Report {
    has_changed: Cell<bool>,
}

impl Report {
    pub(super) fn verified(&self, text: impl Display) {
        print(format!("ok       {text}"));
    }

    pub(super) fn untested(&self, text: impl Display) {
        print(format!("untested {text}"));
    }

    pub(super) fn changed(&self, text: impl Display) {
        self.has_changed.set(true);
        print(format!("done     {text}"));
    }

    pub(super) fn warn(&self, text: impl Display) {
        print(format!("warning  {text}"));
    }

    pub(super) fn has_changed(&self) -> bool {
        self.has_changed.get()
    }
}

/// Prints a line. A closed terminal or pipe does not stop the work.
pub(super) fn print(line: impl Display) {
    let _ = writeln!(std::io::stdout(), "{line}");
}

/// The next line of standard input, without spaces around it. `None` at its end.
pub(super) fn read_line() -> Option<String> {
    let mut line = String::new();
    let length = std::io::stdin().lock().take(ANSWER_BYTES_MAX).read_line(&mut line).ok()?;
    (length > 0).then(|| line.trim().to_owned())
}

/// Asks until `parse` accepts the answer. `None` for an empty answer.
pub(super) fn ask<T, E: Display>(
    question: &str,
    parse: impl Fn(&str) -> std::result::Result<T, E>,
) -> Result<Option<T>> {
    for _ in 0..ANSWERS_MAX {
        eprint!("{question} ");
        let Some(answer) = read_line() else { break };
        match Some(answer.as_str()).filter(|answer| !answer.is_empty()).map(&parse).transpose() {
            Ok(value) => return Ok(value),
            Err(cause) => eprintln!("  {cause}"),
        }
    }
    Err(Obstacle::new("no valid answer", question, "each question has a flag: posthouse setup --help").into())
}

/// An empty answer means `default`.
pub(super) fn confirm(question: &str, default: bool) -> Result<bool> {
    let choices = if default { "[Y/n]" } else { "[y/N]" };
    let answer = ask(&format!("{question} {choices}"), |answer| match answer.to_ascii_lowercase().as_str() {
        "y" | "yes" => Ok(true),
        "n" | "no" => Ok(false),
        _ => Err("answer y or n"),
    });
    Ok(answer?.unwrap_or(default))
}
