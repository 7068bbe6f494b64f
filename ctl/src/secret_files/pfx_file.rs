//! Opens a PKCS#12 file (`.pfx`, `.p12`) or an encrypted key with the password from a file or the terminal.

use std::io::{self, IsTerminal};
use std::path::Path;

use posthouse_import::pem_file::refused;
use posthouse_import::pfx_file;
use posthouse_runtime::text_file;

use crate::error::Failure;

/// The chain and the private key as PEM.
///
/// # Errors
/// When the password is missing or wrong, or the file does not have one key with its certificate.
pub(crate) fn unpack(path: &Path, bytes: &[u8]) -> Result<(String, String), Failure> {
    let password = if pfx_file::has_password(bytes) { password_of(path, None)? } else { String::new() };
    Ok(pfx_file::unpack(path, bytes, &password)?)
}

/// The password of the file with a key at `path`.
///
/// # Errors
/// When there is neither a file with the password nor a terminal.
pub(crate) fn password_of(path: &Path, password_file: Option<&Path>) -> Result<String, Failure> {
    let password = match password_file {
        Some(file) => text_file::read_password(file)
            .map_err(|error| refused(file, error.to_string(), "name a file that you may read")),
        None if io::stdin().is_terminal() => rpassword::prompt_password(format!("Password of {}: ", path.display()))
            .map_err(|error| refused(path, error.to_string(), "--password-file FILE")),
        None => Err(refused(path, "it has a password", "add --password-file FILE")),
    };
    Ok(password?)
}
