//! Reads a password from a file or from standard input.

use std::io;
use std::path::Path;

use posthouse_runtime::text_file;

use crate::output;

/// The first line of a password file.
///
/// # Errors
/// When it cannot be read, or the line is too long.
pub(crate) fn password_in(path: &Path) -> io::Result<String> {
    text_file::read_password(path).inspect(|password| warn_of_spaces(password))
}

/// The first line of standard input.
///
/// # Errors
/// As [`password_in`].
pub(crate) fn password_of_stdin() -> io::Result<String> {
    text_file::first_line(io::stdin().lock()).inspect(|password| warn_of_spaces(password))
}

/// A space at the end is seldom meant, and no device shows it.
fn warn_of_spaces(password: &str) {
    if password.trim() != password {
        output::note("warning  the password begins or ends with a space, which belongs to it");
    }
}
