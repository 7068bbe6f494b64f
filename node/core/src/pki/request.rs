//! Requests for server certificates of other CAs (RFC 2986).

use rcgen::{CertificateParams, DistinguishedName, DnType, KeyPair, KeyUsagePurpose, PKCS_RSA_SHA256, RsaKeySize};

use super::PkiError;

/// A new RSA key as PKCS#8 DER; `None` for a size that is not offered. Blocking.
///
/// # Errors
/// When the library fails.
pub fn request_key(bits: u32) -> Result<Option<Vec<u8>>, PkiError> {
    let size = match bits {
        2048 => RsaKeySize::_2048,
        3072 => RsaKeySize::_3072,
        4096 => RsaKeySize::_4096,
        _ => return Ok(None),
    };
    Ok(Some(KeyPair::generate_rsa_for(&PKCS_RSA_SHA256, size)?.serialize_der()))
}

/// The request as PEM. The first name is its subject, too. The CA adds the usages that its template has.
///
/// # Errors
/// When a name or the key is not valid.
pub fn request_pem(key_der: &[u8], names: &[String]) -> Result<String, PkiError> {
    let mut params = CertificateParams::new(names)?;
    params.distinguished_name = DistinguishedName::new();
    params.distinguished_name.push(DnType::CommonName, names.first().map_or("", String::as_str));
    params.key_usages = vec![KeyUsagePurpose::DigitalSignature, KeyUsagePurpose::KeyEncipherment];
    Ok(params.serialize_request(&KeyPair::try_from(key_der)?)?.pem()?)
}

/// A key in PKCS#8 DER as PEM.
///
/// # Errors
/// When it is not valid.
pub fn key_pem(key_der: &[u8]) -> Result<String, PkiError> {
    Ok(KeyPair::try_from(key_der)?.serialize_pem())
}
