//! An uploaded certificate. Its files show which of them has the key.

use std::net::IpAddr;
use std::path::{Path, PathBuf};

use posthouse_client::InputError;
use rustls::pki_types::CertificateDer;
use rustls::pki_types::pem::PemObject;
use serde::{Deserialize, Serialize};
use x509_parser::prelude::{FromDer, GeneralName, X509Certificate};

use super::process::Files;
use crate::pem_file::{self, FILE_BYTES_MAX, refused};
use crate::pfx_file;

#[derive(Default, Serialize, Deserialize)]
pub struct UploadedCertificate {
    pub chain_pem: String,
    pub key_pem: String,
    /// The arguments of `--cert` and `--key`.
    pub chain_file: PathBuf,
    pub key_file: Option<PathBuf>,
    /// Host names in lower case, and addresses.
    pub names: Vec<String>,
    pub issuer: String,
    /// RFC 3339.
    pub not_after: String,
}

pub(super) fn read(files: &Files, password: &str) -> Result<UploadedCertificate, InputError> {
    let (mut chains, mut keys) = (Vec::new(), Vec::new());
    for (path, bytes) in files {
        if bytes.len() as u64 > FILE_BYTES_MAX {
            return Err(refused(path, format!("it is larger than {} KB", FILE_BYTES_MAX >> 10), CHOOSE));
        }
        if pem_file::is_pkcs12(bytes) {
            if password.is_empty() && pfx_file::has_password(bytes) {
                return Err(refused(
                    path,
                    "it has a password, or is damaged",
                    "choose it again, and type its password",
                ));
            }
            let (chain, key) = pfx_file::unpack(path, bytes, password)?;
            chains.push((path, chain));
            keys.push((path, key));
            continue;
        }
        let (has_key, has_more) = pem_file::has_key_and_more(path, bytes)?;
        if has_key {
            keys.push((path, pem_file::private_key_in(path, bytes)?));
        }
        if has_more || !has_key {
            chains.push((path, pem_file::certificates_in(path, bytes)?));
        }
    }
    let cause = match (chains.as_slice(), keys.as_slice()) {
        ([(chain_file, chain)], [(key_file, key)]) => {
            let found = described(chain_file, chain)
                .ok_or_else(|| refused(chain_file, "its certificate is damaged", CHOOSE))?;
            let key_file = (key_file != chain_file).then(|| PathBuf::from(key_file));
            return Ok(UploadedCertificate { key_pem: key.clone(), key_file, ..found });
        }
        ([], _) => "no file has a certificate",
        (_, []) => "no file has a private key",
        (_, [_]) => "several files have certificates",
        _ => "several files have a private key",
    };
    Err(InputError::usage("these files cannot be used", cause, CHOOSE))
}

const CHOOSE: &str = "choose one PFX file, or the PEM file with the whole chain and the file of its key";

/// A chain with the facts of its first certificate.
fn described(file: &Path, chain: &str) -> Option<UploadedCertificate> {
    let der = CertificateDer::from_pem_slice(chain.as_bytes()).ok()?;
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
        chain_pem: chain.to_owned(),
        chain_file: file.to_owned(),
        names: names.iter().flat_map(|names| &names.value.general_names).filter_map(name).collect(),
        issuer: first.issuer().to_string(),
        not_after: jiff::Timestamp::from_second(first.validity().not_after.timestamp()).ok()?.to_string(),
        ..UploadedCertificate::default()
    })
}
