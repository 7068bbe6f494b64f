//! An uploaded certificate, with the facts that its review shows.

use std::net::IpAddr;
use std::path::{Path, PathBuf};

use posthouse_client::InputError;
use rustls::pki_types::CertificateDer;
use rustls::pki_types::pem::PemObject;
use serde::{Deserialize, Serialize};
use x509_parser::prelude::{FromDer, GeneralName, X509Certificate};

use super::process::Files;
use crate::certificate_files::{self, CHOOSE, ServerCertificate};
use crate::pem_file::{FILE_BYTES_MAX, refused};

#[derive(Serialize, Deserialize)]
pub struct UploadedCertificate {
    pub chain_pem: String,
    pub key_pem: String,
    /// The arguments of `--cert` and `--key`.
    pub chain_files: Vec<PathBuf>,
    pub key_file: Option<PathBuf>,
    /// Host names in lower case, and addresses.
    pub names: Vec<String>,
    pub issuer: String,
    /// RFC 3339.
    pub not_after: String,
}

pub(super) fn read(files: &Files, password: &str) -> Result<UploadedCertificate, InputError> {
    if let Some((path, _)) = files.iter().find(|(_, bytes)| bytes.len() as u64 > FILE_BYTES_MAX) {
        return Err(refused(path, format!("it is larger than {} KB", FILE_BYTES_MAX >> 10), CHOOSE));
    }
    let typed = |path: &Path| match password {
        "" => Err(refused(path, "it has a password, or is damaged", "choose it again, and type its password")),
        password => Ok(password.to_owned()),
    };
    let files = files.iter().map(|(path, bytes)| (path.as_path(), bytes.as_slice()));
    described(certificate_files::read(files, None, typed)?)
        .ok_or_else(|| InputError::usage("these files cannot be used", "the server's certificate is damaged", CHOOSE))
}

/// A chain with the facts of its first certificate.
fn described(found: ServerCertificate) -> Option<UploadedCertificate> {
    let ServerCertificate { chain_pem, key_pem, chain_files, key_file } = found;
    let der = CertificateDer::from_pem_slice(chain_pem.as_bytes()).ok()?;
    let (_, first) = X509Certificate::from_der(&der).ok()?;
    let name = |name: &GeneralName<'_>| match *name {
        GeneralName::DNSName(host) => Some(host.to_ascii_lowercase()),
        GeneralName::IPAddress(bytes) => {
            let address =
                <[u8; 4]>::try_from(bytes).map(IpAddr::from).or_else(|_| <[u8; 16]>::try_from(bytes).map(IpAddr::from));
            Some(address.ok()?.to_string())
        }
        _ => None,
    };
    let names = first.subject_alternative_name().ok()?;
    Some(UploadedCertificate {
        chain_pem,
        key_pem,
        chain_files,
        key_file,
        names: names.iter().flat_map(|names| &names.value.general_names).filter_map(name).collect(),
        issuer: first.issuer().to_string(),
        not_after: jiff::Timestamp::from_second(first.validity().not_after.timestamp()).ok()?.to_string(),
    })
}
