//! Where objects get their secrets, which are never in the files. A cluster that has the object keeps its secret, unless
//! it asks for the secret again because a server is new.

use std::collections::BTreeMap;

use posthouse_client::InputError;
use posthouse_import::configuration::Object;
use posthouse_import::configuration::kinds::{Id, called, uses_oauth};
use posthouse_import::configuration::secrets::{Missing, Secrets, variable};
use posthouse_import::pem_file;
use posthouse_proto::v1::Certificate;
use rustls::pki_types::CertificateDer;
use rustls::pki_types::pem::PemObject;
use x509_parser::prelude::{FromDer, X509Certificate};

use crate::commands::route::login::oauth_secret_in;
use crate::error::{Exit, Failure, code};
use crate::secret_files::password_file;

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

/// The passwords from variables, each for one object.
#[derive(Default)]
pub(super) struct Passwords(BTreeMap<String, String>);

impl Secrets for Passwords {
    /// The password of a new login or route from its file or variable; `None` if it has neither.
    ///
    /// # Errors
    /// When the file cannot be read or is empty, or a variable is for two objects.
    fn password(&mut self, id: &Id, object: &Object) -> Result<Option<String>, InputError> {
        let refused = |cause: String, fix: &str| {
            let what = format!("{}: {} has no password", object.place, called(id));
            InputError::new(Exit::Invalid, code::CONFIG_FILE, what, cause, fix)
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

    /// Certificate and key of a file, if the cluster does not have this certificate: it is new or was renewed, or the file
    /// has more of its chain.
    ///
    /// # Errors
    /// When a file cannot be read, or has no certificate.
    fn certificate(
        &self,
        object: &Object,
        stored: Option<&Certificate>,
    ) -> Result<Option<(String, String)>, InputError> {
        let Some((chain, key)) = &object.certificate_files else { return Ok(None) };
        let chain_pem = pem_file::certificates(chain)?;
        let is_stored = stored.and_then(Facts::of_stored).is_some_and(|stored| Some(stored) == Facts::of(&chain_pem));
        let length = CertificateDer::pem_slice_iter(chain_pem.as_bytes()).count();
        // A node of 0.5.0 does not tell the length.
        let is_longer = stored.is_some_and(|stored| (1..length).contains(&(stored.chain_length as usize)));
        if is_stored && !is_longer { Ok(None) } else { Ok(Some((chain_pem, pem_file::private_key(key)?))) }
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
