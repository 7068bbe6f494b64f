//! Reads a password from a file or from standard input.

use std::io;
use std::path::Path;

use posthouse_runtime::text_file;

use crate::error::{Exit, Failure, code};
use crate::output;

/// The first line of a password file.
///
/// # Errors
/// When it cannot be read, or the line is too long.
pub(crate) fn password_in(path: &Path) -> io::Result<String> {
    text_file::read_password(path).inspect(|password| warn_of_spaces(password))
}

/// The secret in the first line of a file; `-` is standard input.
///
/// # Errors
/// When it cannot be read, or is empty.
pub(crate) fn secret_in(path: &Path) -> Result<String, Failure> {
    let read = if path == Path::new("-") { password_of_stdin() } else { password_in(path) };
    read.and_then(|secret| if secret.is_empty() { Err(io::Error::other("it is empty")) } else { Ok(secret) }).map_err(
        |error| {
            let what = format!("{} cannot be read", path.display());
            Failure::new(Exit::Invalid, code::FILE, what, error.to_string(), "write the secret into its first line")
        },
    )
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
