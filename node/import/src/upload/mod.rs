//! Reads files that were uploaded to a node. A small file can demand hours or gigabytes: by references that multiply,
//! ranges that all overlap, or the iteration count of a PFX file. So a child process reads them, within limits that the
//! kernel enforces, and the node waits for its answer.

mod certificate;
mod export;
mod process;

use std::io;

use posthouse_client::InputError;

pub use self::certificate::UploadedCertificate;
pub use self::export::UploadedExport;
use self::process::Job;
pub use self::process::SUBCOMMAND;

/// Reads the export of another mail server. `files` have their names; `prefer` has the words of `--prefer`.
///
/// # Errors
/// When a file cannot be read for certain, or within the limits.
pub async fn export(files: &[(&str, &[u8])], prefer: Vec<String>) -> Result<UploadedExport, InputError> {
    process::run(Job::Export { prefer }, files).await
}

/// Reads a certificate with its CAs and its key.
///
/// # Errors
/// As [`export()`].
pub async fn certificate(files: &[(&str, &[u8])], password: String) -> Result<UploadedCertificate, InputError> {
    process::run(Job::Certificate { password }, files).await
}

/// The work of the child process.
///
/// # Errors
/// When its limits cannot be set, or the node has gone.
pub fn serve() -> io::Result<()> {
    match process::receive()? {
        (Job::Export { prefer }, files) => process::answer(export::read(files, prefer)),
        (Job::Certificate { password }, files) => process::answer(certificate::read(&files, &password)),
    }
}
