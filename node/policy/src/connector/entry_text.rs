//! The texts that people write beside a range: note, owner and ticket.

use thiserror::Error;

/// As for the comment of a connector.
const CHARS_MAX: usize = 1024;

#[derive(Debug, Error, PartialEq, Eq)]
#[error("it must have at most {CHARS_MAX} characters and no control characters")]
pub struct EntryTextError;

/// # Errors
/// When the text is too long, or could change what a terminal shows.
pub fn check_entry_text(text: &str) -> Result<(), EntryTextError> {
    if text.chars().count() > CHARS_MAX || text.chars().any(char::is_control) {
        return Err(EntryTextError);
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_note_has_no_control_characters() {
        for text in ["\u{1b}[31mred", "two\nlines", "\u{9b}31m", &"x".repeat(1025)] {
            assert_eq!(check_entry_text(text), Err(EntryTextError), "{text:?}");
        }
        assert_eq!(check_entry_text("Büro 3, printer 🖨"), Ok(()));
    }
}
