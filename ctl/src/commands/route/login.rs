//! The login of a route at its smart hosts: the flags, and the secrets that they name. A secret is never a flag's
//! value, because other users could see it.

use std::fmt;
use std::io::{self, IsTerminal};
use std::path::{Path, PathBuf};

use clap::Args;
use posthouse_client::preset::Secrets;
use posthouse_import::pem_file;
use posthouse_policy::advice::command;
use posthouse_policy::route::OAUTH_SECRET_BYTES_MAX;
use posthouse_policy::setting::Group;
use posthouse_proto::v1::Route;
use posthouse_runtime::text_file::{self, Foreign};

use crate::error::Failure;
use crate::output::printable;
use crate::secret_files::{password_file, pfx_file};

/// Where the secret of the login is.
#[derive(Debug, Args)]
pub(crate) struct LoginFlags {
    /// Read the password of --auth-user from the first line of a file; without it, a terminal asks
    #[arg(help_heading = Group::Security.title(), long, value_name = "FILE", conflicts_with = "auth_password_stdin")]
    auth_password_file: Option<PathBuf>,
    /// Read the password of --auth-user from the first line of standard input
    #[arg(help_heading = Group::Security.title(), long)]
    auth_password_stdin: bool,
    /// Log in with OAuth2. The file has the client secret, a certificate with its key (PEM, .pfx), or a key of Google (JSON)
    #[arg(help_heading = Group::Security.title(), long, value_name = "FILE", conflicts_with_all = ["auth_password_file", "auth_password_stdin"])]
    oauth_secret_file: Option<PathBuf>,
}

/// Whether `route`, as it was typed, has a user without a password, and there is a terminal to ask at.
pub(super) fn may_ask(secrets: &Secrets, route: &Route) -> bool {
    let is_set = |text: &Option<String>| text.as_ref().is_some_and(|text| !text.is_empty());
    !secrets.is_some() && is_set(&route.auth_user) && !is_set(&route.oauth_client_id) && io::stdin().is_terminal()
}

/// Asks for the password once: the smart host checks it.
pub(super) fn ask(route: &Route) -> Result<String, Failure> {
    let user = printable(route.auth_user.as_deref().unwrap_or_default());
    rpassword::prompt_password(format!("Password of {user}: ")).map_err(|error| {
        Failure::usage("the password cannot be read", error.to_string(), "add --auth-password-file FILE")
    })
}

impl LoginFlags {
    /// Reads the secret.
    ///
    /// # Errors
    /// When its file cannot be read.
    pub(in crate::commands) fn secrets(&self) -> Result<Secrets, Failure> {
        let in_file = |path: &Path, read: io::Result<String>| {
            read.map(Some).map_err(|error| unreadable(&format!("{} cannot be read", path.display()), &error))
        };
        if self.auth_password_stdin {
            let read = password_file::password_of_stdin().map(Some);
            let password =
                read.map_err(|error| unreadable("the password cannot be read from standard input", &error))?;
            return Ok(Secrets { password, oauth: None });
        }
        let password = match &self.auth_password_file {
            None => None,
            Some(path) => in_file(path, password_file::password_in(path))?,
        };
        let oauth = match &self.oauth_secret_file {
            None => None,
            Some(path) => in_file(path, oauth_secret_in(path))?,
        };
        Ok(Secrets { password, oauth })
    }
}

/// The secret of an application, which may have several lines. A PKCS#12 file becomes PEM.
///
/// # Errors
/// When it cannot be read, or is too long.
pub(crate) fn oauth_secret_in(path: &Path) -> io::Result<String> {
    let bytes = text_file::read_bytes(path, OAUTH_SECRET_BYTES_MAX as u64)?;
    if pem_file::is_pkcs12(&bytes) {
        let (chain, key) = pfx_file::unpack(path, &bytes).map_err(|_| io::Error::other(ClosedPfx::at(path)))?;
        return Ok(chain + &key);
    }
    Ok(text_file::decode(&bytes, Foreign::Refused).map_err(io::Error::other)?.trim().to_owned())
}

/// A PKCS#12 file that cannot be opened. Its password is asked for only in a terminal.
#[derive(Debug)]
struct ClosedPfx {
    fix: String,
}

impl fmt::Display for ClosedPfx {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{CLOSED_PFX}; {}", self.fix)
    }
}

impl std::error::Error for ClosedPfx {}

const CLOSED_PFX: &str = "it is a PKCS#12 file whose password is missing or wrong, or that has no private key";

impl ClosedPfx {
    fn at(path: &Path) -> Self {
        let mut target = path.with_extension("pem");
        if target == path {
            target = path.with_extension("new.pem");
        }
        let convert = command!("openssl pkcs12 -nodes -clcerts -in", path.display(), "-out", target.display());
        Self { fix: format!("convert it, and name {} instead: {convert}", target.display()) }
    }
}

fn unreadable(what: &str, error: &io::Error) -> Failure {
    match error.get_ref().and_then(|cause| cause.downcast_ref::<ClosedPfx>()) {
        Some(closed) => Failure::usage(what, CLOSED_PFX, closed.fix.as_str()),
        None => Failure::usage(what, error.to_string(), "use a file that you may read"),
    }
}
