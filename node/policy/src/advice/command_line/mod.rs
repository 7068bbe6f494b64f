//! Commands that are printed for people to paste. A device, a log or a next hop may have chosen a value in them, and the
//! shell may be sh or PowerShell. So a value is printed only in a form that both read as this one word.

use std::fmt;

use serde::{Deserialize, Serialize};

/// Printed instead of a value that has no such form. `posthousectl` refuses this word. Dropping the whole option could
/// widen a command such as `queue delete`.
pub const LEFT_OUT: &str = "VALUE_LEFT_OUT";

/// A program and its arguments. [`fmt::Display`] quotes them.
#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(transparent)]
pub struct CommandLine(Vec<String>);

/// Makes a [`CommandLine`]. A string literal has words of our own; each other expression is one value.
///
/// ```text
/// command!("posthousectl allowlist add", connector, range, "--expires 90d")
/// ```
#[macro_export]
macro_rules! command {
    (@add $line:expr;) => { $line };
    (@add $line:expr; $words:literal $(, $($rest:tt)*)?) => {
        $crate::command!(@add $line.words($words); $($($rest)*)?)
    };
    (@add $line:expr; $value:expr $(, $($rest:tt)*)?) => {
        $crate::command!(@add $line.value(&$value); $($($rest)*)?)
    };
    ($($parts:tt)+) => { $crate::command!(@add $crate::advice::CommandLine::default(); $($parts)+) };
}

impl CommandLine {
    /// Adds words of our own, which spaces separate.
    #[must_use]
    pub fn words(mut self, words: &'static str) -> Self {
        self.0.extend(words.split_whitespace().map(str::to_owned));
        self
    }

    /// Adds one argument, or the value of the option before it. A value never becomes an option.
    #[must_use]
    pub fn value<T: fmt::Display + ?Sized>(mut self, value: &T) -> Self {
        let value = value.to_string();
        match self.0.last_mut() {
            _ if !value.starts_with('-') || value == "-" => self.0.push(value),
            Some(option) if option.starts_with("--") && !option.contains('=') => *option = format!("{option}={value}"),
            _ => self.0.push(LEFT_OUT.to_owned()),
        }
        self
    }

    /// Adds an argument for each value.
    #[must_use]
    pub fn values<T: fmt::Display>(self, values: impl IntoIterator<Item = T>) -> Self {
        values.into_iter().fold(self, |line, value| line.value(&value))
    }

    /// Adds an option, such as `--sender`, once for each value.
    #[must_use]
    pub fn option<T: fmt::Display>(self, name: &'static str, values: impl IntoIterator<Item = T>) -> Self {
        values.into_iter().fold(self, |line, value| line.words(name).value(&value))
    }

    /// Adds arguments as they are, options too: what an administrator has typed, or parts of another command.
    #[must_use]
    pub fn typed(mut self, arguments: impl IntoIterator<Item = impl Into<String>>) -> Self {
        self.0.extend(arguments.into_iter().map(Into::into));
        self
    }

    /// The program and its arguments, without quotes.
    #[must_use]
    pub fn arguments(&self) -> Vec<&str> {
        self.0.iter().map(String::as_str).collect()
    }

    /// Undoes [`Self::option`]: the command without this option, and the values that it had.
    #[must_use]
    pub fn without(&self, name: &str) -> (Self, Vec<String>) {
        let (mut rest, mut values, mut words) = (Vec::new(), Vec::new(), self.0.iter());
        while let Some(word) = words.next() {
            match word.split_once('=') {
                Some((option, value)) if option == name => values.push(value.to_owned()),
                _ if word == name => values.extend(words.next().cloned()),
                _ => rest.push(word.clone()),
            }
        }
        (Self(rest), values)
    }

    /// Each word as it is printed.
    pub fn printed(&self) -> impl Iterator<Item = String> {
        let left_out = |word: &str| match word.split_once('=') {
            Some((name, _)) if name.starts_with("--") && is_plain(name) => format!("{name}={LEFT_OUT}"),
            _ => LEFT_OUT.to_owned(),
        };
        self.0.iter().map(move |word| quoted(word).unwrap_or_else(|| left_out(word)))
    }

    /// What a reader must be told if a value is left out.
    #[must_use]
    pub fn gap(&self) -> Option<String> {
        let is_incomplete = self.printed().any(|word| word.ends_with(LEFT_OUT));
        is_incomplete.then(|| format!("{LEFT_OUT} stands for a value that a shell could take for a command or option"))
    }
}

impl fmt::Display for CommandLine {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.printed().collect::<Vec<_>>().join(" "))
    }
}

/// The form that sh (POSIX Shell 2.2) and PowerShell (`about_Quoting_Rules`) both read as `word`, if there is one.
fn quoted(word: &str) -> Option<String> {
    // Other characters can be invisible, and PowerShell takes typographic quotes for quotes. Before 7.3 it hands `"` and
    // a last `\` to programs unescaped. It drops `--%` even in quotes.
    let is_shown = |c: char| c.is_alphanumeric() || c == ' ' || c.is_ascii_punctuation() && c != '"';
    if !word.chars().all(is_shown) || word.ends_with('\\') || word == "--%" {
        None
    } else if is_plain(word) {
        Some(word.to_owned())
    } else if !word.contains('\'') {
        Some(format!("'{word}'"))
    } else {
        // The two shells escape an apostrophe in different ways.
        (!word.contains(['$', '`', '!']) && !word.contains(r"\\")).then(|| format!("\"{word}\""))
    }
}

/// Whether a word needs no quotes. PowerShell reads commas as an array, `@name` as a variable, and `-a.b` as two words.
fn is_plain(word: &str) -> bool {
    let is_short_option = word.starts_with('-') && !word.starts_with("--");
    word.chars().all(|c| c.is_ascii_alphanumeric() || "-_./:,=@%+".contains(c))
        && word.split(',').all(|part| !part.is_empty() && !part.starts_with(['@', '=']))
        && !(is_short_option && word.contains(['.', ',', ':']))
}

#[cfg(test)]
mod tests;
