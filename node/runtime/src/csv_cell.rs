//! Cells of comma-separated values. Text from outside must not become a formula in a spreadsheet.

use std::borrow::Cow;

/// The text, with an apostrophe before each sign that would begin a formula. Where the comma is the decimal sign,
/// spreadsheets begin a new cell at each semicolon, also inside quotes.
#[must_use]
pub fn without_formula(text: &str) -> Cow<'_, str> {
    let (mut safe, mut copied) = (String::new(), 0);
    for at in signs(text) {
        safe.push_str(&text[copied..at]);
        safe.push('\'');
        copied = at;
    }
    if safe.is_empty() {
        return Cow::Borrowed(text);
    }
    safe.push_str(&text[copied..]);
    Cow::Owned(safe)
}

/// The reverse of [`without_formula`]. People write such apostrophes, too.
#[must_use]
pub fn original(cell: &str) -> String {
    let (mut text, mut copied) = (String::new(), 0);
    for at in signs(cell) {
        let before = &cell[copied..at];
        text.push_str(before.strip_suffix('\'').unwrap_or(before));
        copied = at;
    }
    text + &cell[copied..]
}

/// Where a formula would begin, if there were no apostrophes.
fn signs(text: &str) -> impl Iterator<Item = usize> {
    let mut is_start = true;
    text.char_indices().filter_map(move |(at, c)| {
        // Excel also knows the wide forms of the signs.
        let begins = is_start && matches!(c, '=' | '+' | '-' | '@' | '\t' | '\r' | '＝' | '＋' | '－' | '＠');
        is_start = matches!(c, ';' | '\t') || is_start && matches!(c, ' ' | '"' | '\'');
        begins.then_some(at)
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn no_cell_begins_a_formula() {
        for text in ["=1+1", "+1", "-1", "@SUM(A1)", "＝1"] {
            assert_eq!(without_formula(text), format!("'{text}"));
        }
        for (text, safe) in [
            ("hello;=1+1;-2", "hello;'=1+1;'-2"),
            ("hello; \"=1+1", "hello; \"'=1+1"),
            (" =1", " '=1"),
            ("\t=1", "'\t'=1"),
        ] {
            assert_eq!(without_formula(text), safe);
        }
        for text in ["", "a=1", "250-smtp.corp.example", "<a@corp.example>", "a@p.example;b@p.example", "S:A=1;S:B=-2"]
        {
            assert_eq!(without_formula(text), text);
        }
    }
}
