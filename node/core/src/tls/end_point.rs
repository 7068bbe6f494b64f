//! The channel binding `tls-server-end-point` (RFC 5929 §4).

use aws_lc_rs::digest::{self, Digest};
use rustls::pki_types::CertificateDer;
use x509_parser::prelude::{FromDer, X509Certificate};
use x509_parser::signature_algorithm::SignatureAlgorithm;

/// Hashes the server's certificate with the hash of its signature. MD5 and SHA-1 are replaced by SHA-256 (RFC 5929
/// §4.1), which .NET also takes where the RFC names no hash. `None` if the certificate cannot be read.
#[must_use]
pub fn server_end_point(certificate: &CertificateDer<'_>) -> Option<Digest> {
    let (_, parsed) = X509Certificate::from_der(certificate).ok()?;
    let signature = &parsed.signature_algorithm;
    let named = match SignatureAlgorithm::try_from(signature) {
        Ok(SignatureAlgorithm::RSASSA_PSS(parameters)) => parameters.hash_algorithm_oid().to_id_string(),
        _ => signature.algorithm.to_id_string(),
    };
    // In each line: RSA, ECDSA, and the hash alone, as in RSASSA-PSS.
    let hash = match named.as_str() {
        "1.2.840.113549.1.1.12" | "1.2.840.10045.4.3.3" | "2.16.840.1.101.3.4.2.2" => &digest::SHA384,
        "1.2.840.113549.1.1.13" | "1.2.840.10045.4.3.4" | "2.16.840.1.101.3.4.2.3" => &digest::SHA512,
        _ => &digest::SHA256,
    };
    Some(digest::digest(hash, certificate))
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use rcgen::{CertificateParams, KeyPair, PKCS_ECDSA_P256_SHA256, PKCS_ECDSA_P384_SHA384, PKCS_ED25519};

    use super::*;

    #[test]
    fn the_signature_names_the_hash() {
        for (algorithm, hash) in [
            (&PKCS_ECDSA_P256_SHA256, &digest::SHA256),
            (&PKCS_ECDSA_P384_SHA384, &digest::SHA384),
            (&PKCS_ED25519, &digest::SHA256),
        ] {
            let key = KeyPair::generate_for(algorithm).unwrap();
            let made = CertificateParams::new(vec!["mx.example".to_owned()]).unwrap().self_signed(&key).unwrap();
            let found = server_end_point(made.der()).unwrap();
            assert_eq!(found.as_ref(), digest::digest(hash, made.der()).as_ref(), "{algorithm:?}");
        }
        assert!(server_end_point(&CertificateDer::from(vec![1, 2, 3])).is_none());
    }
}
