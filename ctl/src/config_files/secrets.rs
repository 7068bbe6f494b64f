//! Where new objects get their secrets, which are never in the files. A cluster that has the
//! object keeps its secret.

use std::collections::BTreeMap;

use posthouse_policy::advice::command;
use posthouse_proto::v1::Certificate;
use rustls::pki_types::CertificateDer;
use rustls::pki_types::pem::PemObject;
use x509_parser::prelude::{FromDer, X509Certificate};

use super::Object;
use super::kinds::{Id, OAUTH_SECRET_KEY, called, uses_oauth};
use crate::commands::route::login::oauth_secret_in;
use crate::error::{Exit, Failure, code};
use crate::secret_files::{password_file, pem_file};

/// Something that is new in the cluster and has no secret yet.
#[derive(Debug)]
pub(super) struct Missing {
    pub(super) id: Id,
    /// `credential erp needs a password`.
    what: String,
    /// The command that makes the object with its secret, or other ways.
    fix: String,
}

impl Missing {
    pub(super) fn new(id: &Id, object: &Object) -> Self {
        let ((kind, name), place) = (id, &object.place);
        let (secret, fix) = match kind.row().secret {
            Some(secret) => {
                let key = if uses_oauth(object) { OAUTH_SECRET_KEY } else { secret.keys[0] };
                let others = format!("or in {place}: {key} = \"FILE\"; or in the variable {}", variable(id));
                (secret.what, format!("{}\n{others}", (secret.command)(name, object)))
            }
            // Only a certificate has its secret in other keys.
            None => {
                let command = command!("posthousectl tls import", name, "--cert FILE --key FILE");
                ("cert and key", format!("{command}\nor name the files in {place}: cert = \"FILE\", key = \"FILE\""))
            }
        };
        Self { id: id.clone(), what: format!("{} needs {secret}", called(id)), fix }
    }
}

/// The error for all that is missing.
pub(super) fn refuse(missing: &[Missing]) -> Result<(), Failure> {
    let [first, ..] = missing else { return Ok(()) };
    let what = match missing.len() {
        1 => first.what.clone(),
        count => format!("{count} new objects need a secret"),
    };
    let mut cause = "it is new in this cluster, and files have no passwords and no private keys".to_owned();
    if missing.len() > 1 {
        missing.iter().for_each(|one| cause.push_str(&format!("\n{}", one.what)));
    }
    let fix = missing.iter().map(|one| one.fix.as_str()).collect::<Vec<_>>().join("\n");
    Err(Failure::new(Exit::Invalid, code::CONFIG_FILE, what, cause, fix))
}

/// The variable with the password of a new login or route: `POSTHOUSECTL_PASSWORD_SCANNER_CORP_EXAMPLE`.
pub(super) fn variable((kind, name): &Id) -> String {
    let prefix = kind.row().secret.map_or("", |secret| secret.variable);
    let letter = |c: char| if c.is_ascii_alphanumeric() { c.to_ascii_uppercase() } else { '_' };
    name.chars().fold(prefix.to_owned(), |mut text, c| {
        text.push(letter(c));
        text
    })
}

/// The passwords from variables, each for one object.
#[derive(Default)]
pub(super) struct Passwords(BTreeMap<String, String>);

impl Passwords {
    /// The password of a new login or route from its file or variable; `None` if it has neither.
    ///
    /// # Errors
    /// When the file cannot be read or is empty, or a variable is for two objects.
    pub(super) fn of(&mut self, id: &Id, object: &Object) -> Result<Option<String>, Failure> {
        let refused = |cause: String, fix: &str| {
            let what = format!("{}: {} has no password", object.place, called(id));
            Failure::new(Exit::Invalid, code::CONFIG_FILE, what, cause, fix)
        };
        if let Some(path) = &object.password_file {
            let fix = "write the password into the first line of that file";
            let read = if uses_oauth(object) { oauth_secret_in(path) } else { password_file::password_in(path) };
            return match read {
                Ok(password) if !password.is_empty() => Ok(Some(password)),
                Ok(_) => Err(refused(format!("{} is empty", path.display()), fix)),
                Err(error) => Err(refused(format!("{} cannot be read: {error}", path.display()), fix)),
            };
        }
        let variable = variable(id);
        let Some(password) = std::env::var(&variable).ok().filter(|password| !password.is_empty()) else {
            return Ok(None);
        };
        match self.0.insert(variable.clone(), called(id)) {
            None => Ok(Some(password)),
            Some(other) => {
                Err(refused(format!("{variable} is the variable of {other} too"), "use password_file for one of them"))
            }
        }
    }
}

/// Subject, issuer and end of a certificate.
#[derive(PartialEq)]
pub(super) struct Facts {
    pub(super) subject: String,
    issuer: String,
    end: i64,
}

impl Facts {
    /// The first certificate of a PEM text; `None` if it has none.
    pub(super) fn of(pem: &str) -> Option<Self> {
        let der = CertificateDer::from_pem_slice(pem.as_bytes()).ok()?;
        let (_, parsed) = X509Certificate::from_der(&der).ok()?;
        let end = parsed.validity().not_after.timestamp();
        Some(Self { subject: parsed.subject().to_string(), issuer: parsed.issuer().to_string(), end })
    }

    fn of_stored(stored: &Certificate) -> Option<Self> {
        let end = stored.not_after.parse::<jiff::Timestamp>().ok()?.as_second();
        Some(Self { subject: stored.subject.clone(), issuer: stored.issuer.clone(), end })
    }
}

/// Certificate and key of a file, if the cluster does not have this certificate: it is new or was renewed.
///
/// # Errors
/// When a file cannot be read, or has no certificate.
pub(super) fn certificate(object: &Object, stored: Option<&Certificate>) -> Result<Option<(String, String)>, Failure> {
    let Some((chain, key)) = &object.certificate_files else { return Ok(None) };
    let chain_pem = pem_file::certificates(chain)?;
    let is_stored = stored.and_then(Facts::of_stored).is_some_and(|stored| Some(stored) == Facts::of(&chain_pem));
    if is_stored { Ok(None) } else { Ok(Some((chain_pem, pem_file::private_key(key)?))) }
}
