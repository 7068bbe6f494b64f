//! The text of a search. Each of its terms must occur, in any field, in any order and in any case.
//!
//! A term is a word or a phrase in quotes. A short number or a single letter is a part of almost every entry, so it forms
//! one term with the word beside it: `floor 1`, `hall B`, `3rd floor`.

use std::net::Ipv4Addr;

/// Words and phrases that are read one by one. The rest of a longer text is the last phrase.
const WORDS_MAX: usize = 12;
/// Longest number that needs the word beside it.
const LABEL_CHARS_MAX: usize = 3;
/// With the quotes that word processors write.
const QUOTES: [char; 4] = ['"', '“', '”', '„'];

/// The terms of a search. A search without terms matches everything.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct SearchWords(Vec<SearchTerm>);

impl SearchWords {
    #[must_use]
    pub fn parse(text: &str) -> Self {
        let text = text.trim().to_lowercase();
        let words = split(&text);
        // Quotes or commas alone must not select everything.
        if words.is_empty() && !text.is_empty() {
            return Self(vec![SearchTerm::part(&text)]);
        }
        let has_several = words.len() > 1;
        let mut terms: Vec<SearchTerm> = Vec::new();
        let mut needs_next = false;
        for (word, is_quoted) in words {
            let is_label = has_several && !is_quoted && is_label(word);
            let is_number = has_several && word.bytes().all(|byte| byte.is_ascii_digit());
            let is_whole = is_quoted || is_label || is_number || word.parse::<Ipv4Addr>().is_ok();
            let word = Word { text: word.to_owned(), is_whole };
            let is_first = terms.is_empty();
            match terms.last_mut() {
                Some(term) if is_label || needs_next => term.0.push(word),
                _ => terms.push(SearchTerm(vec![word])),
            }
            needs_next = is_first && is_label;
        }
        Self(terms)
    }

    #[must_use]
    pub fn terms(&self) -> &[SearchTerm] {
        &self.0
    }

    /// The longest text that every match contains; empty without terms.
    #[must_use]
    pub fn longest(&self) -> &str {
        self.0.iter().map(SearchTerm::longest).max_by_key(|text| text.len()).unwrap_or_default()
    }

    /// Whether each term is in one of these fields.
    pub fn are_in(&self, fields: impl IntoIterator<Item = impl AsRef<str>>) -> bool {
        if self.0.is_empty() {
            return true;
        }
        let fields: Vec<String> = fields.into_iter().map(|field| field.as_ref().to_lowercase()).collect();
        self.0.iter().all(|term| fields.iter().any(|field| term.is_in_lower(field)))
    }

    /// Whether one of the terms is in `field`.
    #[must_use]
    pub fn any_is_in(&self, field: &str) -> bool {
        self.0.iter().any(|term| term.is_in(field))
    }
}

/// Words that follow each other in one field, with only spaces or punctuation between them.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SearchTerm(Vec<Word>);

impl SearchTerm {
    /// The term that matches wherever `text` occurs.
    #[must_use]
    pub fn part(text: &str) -> Self {
        Self(vec![Word { text: text.to_lowercase(), is_whole: false }])
    }

    /// The text of a term that matches wherever that text occurs.
    #[must_use]
    pub fn as_part(&self) -> Option<&str> {
        match self.0.as_slice() {
            [Word { text, is_whole: false }] => Some(text),
            _ => None,
        }
    }

    /// The longest text that every match contains, in lower case.
    #[must_use]
    pub fn longest(&self) -> &str {
        self.0.iter().map(|word| word.text.as_str()).max_by_key(|text| text.len()).unwrap_or_default()
    }

    #[must_use]
    pub fn is_in(&self, field: &str) -> bool {
        self.is_in_lower(&field.to_lowercase())
    }

    fn is_in_lower(&self, lower: &str) -> bool {
        let has_match = || lower.char_indices().any(|(start, _)| self.end_of_match(lower, start).is_some());
        lower.contains(self.longest()) && (self.as_part().is_some() || has_match())
    }

    /// The end of the match that begins at the byte `start` of a text in lower case.
    #[must_use]
    pub fn end_of_match(&self, lower: &str, start: usize) -> Option<usize> {
        let (first, others) = self.0.split_first()?;
        let mut end = first.end_of_match(lower, start)?;
        for word in others {
            let is_gap = |c: char| !c.is_alphanumeric() && c != '\n' && !word.text.starts_with(c);
            let rest = lower.get(end..)?.trim_start_matches(is_gap);
            end = word.end_of_match(lower, lower.len() - rest.len())?;
        }
        Some(end)
    }
}

#[derive(Clone, Debug, PartialEq, Eq)]
struct Word {
    /// In lower case.
    text: String,
    /// It is not a part of a longer word or number. A number may follow letters, as in `floor3`.
    is_whole: bool,
}

impl Word {
    fn end_of_match(&self, lower: &str, start: usize) -> Option<usize> {
        let (before, rest) = lower.split_at_checked(start)?;
        let after = rest.strip_prefix(&self.text)?;
        let continues = |class: fn(&char) -> bool| {
            before.ends_with(|c: char| class(&c)) && self.text.starts_with(|c: char| class(&c))
        };
        let begins_inside = continues(char::is_ascii_digit) || continues(char::is_ascii_alphabetic);
        let ends_inside = self.text.ends_with(|c: char| c.is_ascii_alphanumeric())
            && after.starts_with(|c: char| c.is_ascii_alphanumeric());
        if self.is_whole && (begins_inside || ends_inside) { None } else { Some(start + self.text.len()) }
    }
}

/// The words and phrases of a text, and whether each is a phrase.
fn split(text: &str) -> Vec<(&str, bool)> {
    let mut words = Vec::new();
    let mut rest = text;
    // Where the name before an address in angle brackets begins. The records have no such names.
    let mut name_begins = 0;
    while !rest.is_empty() {
        let (word, is_quoted, after) = if words.len() + 1 >= WORDS_MAX {
            (rest.trim_matches(QUOTES), true, "")
        } else if let Some(inside) = rest.strip_prefix(QUOTES) {
            let (phrase, after) = inside.split_once(QUOTES).unwrap_or((inside, ""));
            (phrase.trim(), true, after)
        } else {
            let (word, after) = rest.split_once(char::is_whitespace).unwrap_or((rest, ""));
            // Outlook copies `Berg, Anna <anna@corp.example>; `, and links begin with `mailto:`.
            let word = word.trim_end_matches([',', ';']);
            let address =
                word.strip_prefix('<').and_then(|rest| rest.strip_suffix('>')).filter(|in_it| in_it.contains('@'));
            if address.is_some() {
                words.truncate(name_begins);
                name_begins += 1;
            }
            (address.unwrap_or(word).trim_start_matches("mailto:"), false, after)
        };
        if !word.is_empty() {
            words.push((word, is_quoted));
        }
        rest = after.trim_start();
    }
    words
}

/// Whether a word is such as `1`, `12a`, `b2` or `b`.
fn is_label(word: &str) -> bool {
    let is_short = word.len() <= LABEL_CHARS_MAX && word.bytes().all(|byte| byte.is_ascii_alphanumeric());
    is_short && (word.len() == 1 || word.bytes().any(|byte| byte.is_ascii_digit()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_word_must_be_in_a_field() {
        let fields = ["anna.berg@corp.example", "Invoice 4711", "aa bb cc dd ee ff gg hh ii jj kk ll mm nn"];
        for (text, expected) in [
            ("", true),
            ("Anna Berg", true),
            (" Berg,  ANNA ", true),
            ("invoice\u{a0}anna", true),
            ("anna 4711", true),
            ("Anna Berg <anna.berg@corp.example>; invoice", true),
            ("Sales Desk <anna.berg@corp.example>; invoice", true),
            ("Sales Desk <anna.berg@corp.example>; contract", false),
            ("mailto:anna.berg@corp.example;", true),
            ("471", true),
            ("anna order", false),
            ("exampleinvoice", false),
            (",", false),
            ("\"\"", false),
            ("aa bb cc dd ee ff gg hh ii jj kk ll mm nn", true),
            ("aa bb cc dd ee ff gg hh ii jj kk nn mm ll", false),
        ] {
            assert_eq!(SearchWords::parse(text).are_in(fields), expected, "{text}");
        }
    }

    #[test]
    fn a_search_selects_what_was_asked_for() {
        let entries = [
            ["10.20.31.2", "floor 1", "hall A"],
            ["10.20.31.20", "floor 2, room 31", "hall B"],
            ["110.20.31.2", "floor 3", "CHG-4711"],
            ["10.20.31.4", "floor 12, floor 1a", "hall basement"],
            ["10.20.31.5", "MFP.Floor3", "CHG-47110"],
            ["10.20.31.6", "3rd floor", "Büro 7"],
        ];
        for (text, expected) in [
            ("floor 1", &[0][..]),
            ("\"floor 1\"", &[0]),
            ("„Floor 1“ hall", &[0]),
            ("\"floor 1", &[0]),
            ("floor 3", &[2, 4]),
            ("room 31, floor 2", &[1]),
            ("room 3", &[]),
            ("floor 1a", &[3]),
            ("hall b", &[1]),
            ("\"hall b\"", &[1]),
            ("3rd floor", &[5]),
            ("1 floor", &[]),
            ("BÜRO 7", &[5]),
            ("floor 4711", &[2]),
            ("floor \"31\" room", &[1]),
            ("\"hall floor\"", &[]),
            ("10.20.31.2", &[0]),
            ("10.20.31.", &[0, 1, 2, 3, 4, 5]),
        ] {
            let words = SearchWords::parse(text);
            let found: Vec<usize> = (0..entries.len()).filter(|index| words.are_in(entries[*index])).collect();
            assert_eq!(found, expected, "{text}");
        }
    }
}
