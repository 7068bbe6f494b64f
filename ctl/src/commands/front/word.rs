//! Checks a value before it is written into the configuration of another program.

use crate::error::Failure;

/// Refuses a flag whose value would not be one word of a rendered file.
pub(super) fn check_word(flag: &str, value: &str) -> Result<(), Failure> {
    let is_plain = |c: char| c.is_ascii_alphanumeric() || "-_./:,@%+=~[]*".contains(c);
    if !value.is_empty() && value.chars().all(is_plain) {
        return Ok(());
    }
    let message = format!("{flag} {value:?} is not valid");
    Err(Failure::usage(message, "it must be one word in the file", "use letters, digits and -_./: without spaces"))
}
