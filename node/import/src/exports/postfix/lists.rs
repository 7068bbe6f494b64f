//! Postfix's lists of patterns, such as `mynetworks` and `relay_domains`. The first pattern that matches decides.

use posthouse_client::InputError;

use super::file::{Parameters, words};
use crate::exports::findings::Findings;
use crate::exports::record::wrong;

/// A word of a list.
#[derive(Debug)]
pub(super) struct Pattern {
    /// Without its `!`.
    pub(super) text: String,
    /// `false`: it excludes what it matches.
    pub(super) is_in: bool,
    pub(super) place: String,
}

impl Pattern {
    /// Whether it names a table, such as `hash:/etc/postfix/networks`.
    pub(super) fn is_table(&self) -> bool {
        let is_type = |kind: &str| !kind.is_empty() && kind.chars().all(|c| c.is_ascii_lowercase());
        self.text.split_once(':').is_some_and(|(kind, _)| is_type(kind))
    }

    /// With its `!`.
    pub(super) fn written(&self) -> String {
        format!("{}{}", if self.is_in { "" } else { "!" }, self.text)
    }
}

/// The patterns of a parameter, and of the files that it names.
///
/// # Errors
/// When a file cannot be read, or names itself.
pub(super) fn patterns(
    server: &Parameters,
    parameter: &str,
    findings: &mut Findings,
) -> Result<Vec<Pattern>, InputError> {
    let all = words(&server.text_with_machine(parameter)?);
    let (read, ignored) = all.split_at(all.iter().position(|word| is_comment(word)).unwrap_or(all.len()));
    if !ignored.is_empty() {
        findings.lose(parameter, ignored.join(" "), "Postfix ignores the rest of a list after #, also in later lines");
    }
    let mut reader = Reader { server, parameter, patterns: Vec::new(), open: Vec::new() };
    reader.add(read, true, &server.place(parameter))?;
    Ok(reader.patterns)
}

fn is_comment(word: &str) -> bool {
    word.starts_with('#')
}

struct Reader<'a> {
    server: &'a Parameters,
    parameter: &'a str,
    patterns: Vec<Pattern>,
    /// The files that are being read.
    open: Vec<String>,
}

impl Reader<'_> {
    fn add(&mut self, words: &[String], is_in: bool, place: &str) -> Result<(), InputError> {
        for word in words.iter().take_while(|word| !is_comment(word)) {
            let text = word.trim_start_matches('!');
            let is_in = is_in == (word.len() - text.len()).is_multiple_of(2);
            if text.starts_with('/') {
                self.add_file(text, is_in, place)?;
            } else {
                self.patterns.push(Pattern { text: text.to_owned(), is_in, place: place.to_owned() });
            }
        }
        Ok(())
    }

    fn add_file(&mut self, path: &str, is_in: bool, place: &str) -> Result<(), InputError> {
        if self.open.iter().any(|open| open == path) {
            return Err(wrong(place, format!("{path} names itself"), "its list has no end", "correct the line"));
        }
        let (file, text) = self.server.file_of(path, path, self.parameter)?;
        self.open.push(path.to_owned());
        // Unlike in a table, no line continues another one.
        for (index, line) in text.lines().enumerate() {
            self.add(&words(line), is_in, &format!("{}:{}", file.display(), index + 1))?;
        }
        self.open.pop();
        Ok(())
    }
}
