//! The text of a search. Each of its words must occur, in any field, in any order and in any case.

/// Words that are looked for one by one. The rest of a longer text is the last of them.
const WORDS_MAX: usize = 12;

/// The words of a search, in lower case. A search without words matches everything.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct SearchWords(Vec<String>);

impl SearchWords {
    #[must_use]
    pub fn parse(text: &str) -> Self {
        let mut words = Vec::new();
        let mut rest = text.trim();
        while words.len() + 1 < WORDS_MAX
            && let Some((word, after)) = rest.split_once(char::is_whitespace)
        {
            // Address books write `Berg, Anna`.
            words.push(word.trim_end_matches(',').to_lowercase());
            rest = after.trim_start();
        }
        words.push(rest.to_lowercase());
        words.retain(|word| !word.is_empty());
        Self(words)
    }

    #[must_use]
    pub fn as_slice(&self) -> &[String] {
        &self.0
    }

    /// The word that probably matches least; empty without words.
    #[must_use]
    pub fn longest(&self) -> &str {
        self.0.iter().max_by_key(|word| word.len()).map_or("", String::as_str)
    }

    /// Whether each word is a part of one of these fields.
    pub fn are_in(&self, fields: impl IntoIterator<Item = impl AsRef<str>>) -> bool {
        if self.0.is_empty() {
            return true;
        }
        let fields: Vec<String> = fields.into_iter().map(|field| field.as_ref().to_lowercase()).collect();
        self.0.iter().all(|word| fields.iter().any(|field| field.contains(word)))
    }

    /// Whether one of the words is a part of `field`.
    #[must_use]
    pub fn any_is_in(&self, field: &str) -> bool {
        let field = field.to_lowercase();
        self.0.iter().any(|word| field.contains(word))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_word_must_be_in_a_field() {
        let fields = ["anna.berg@corp.example", "Invoice 4711", "a b c d e f g h i j k l m n"];
        for (text, expected) in [
            ("", true),
            (" Berg,  ANNA ", true),
            ("invoice\u{a0}anna", true),
            ("anna order", false),
            ("exampleinvoice", false),
            (",", false),
            ("a b c d e f g h i j k l m n", true),
            ("a b c d e f g h i j k n m l", false),
        ] {
            assert_eq!(SearchWords::parse(text).are_in(fields), expected, "{text}");
        }
    }
}
