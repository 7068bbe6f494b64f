//! TLSA records (RFC 6698) as mail servers use them (RFC 7672 §3.1): which can be used, and which certificates they
//! name.

use std::fmt::Write as _;

use aws_lc_rs::digest::{SHA256, SHA512, digest};
use rustls::pki_types::CertificateDer;
use x509_parser::parse_x509_certificate;

/// The certificate that a record is about.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum TlsaUsage {
    /// DANE-TA (2): an authority in the server's chain.
    Authority,
    /// DANE-EE (3): the server's own.
    Server,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Form {
    Whole,
    Sha256,
    Sha512,
}

/// A TLSA record that can be used.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct TlsaRecord {
    pub(super) usage: TlsaUsage,
    /// It names the public key, not the whole certificate.
    is_key: bool,
    form: Form,
    data: Vec<u8>,
}

impl TlsaRecord {
    /// Reads a record with these values for usage, selector and matching type. `None` if it cannot be used: RFC 7672
    /// §3.1.3 leaves out the usages 0 and 1, because mail servers and clients share no authorities.
    pub(super) fn new([usage, selector, matching]: [u8; 3], data: &[u8]) -> Option<Self> {
        let usage = match usage {
            2 => TlsaUsage::Authority,
            3 => TlsaUsage::Server,
            _ => return None,
        };
        let is_key = match selector {
            0 => false,
            1 => true,
            _ => return None,
        };
        let form = match (matching, data.len()) {
            (0, 1..) => Form::Whole,
            (1, 32) => Form::Sha256,
            (2, 64) => Form::Sha512,
            _ => return None,
        };
        Some(Self { usage, is_key, form, data: data.to_vec() })
    }

    /// Whether it names this certificate.
    pub(super) fn names(&self, certificate: &CertificateDer<'_>) -> bool {
        if !self.is_key {
            return self.is_data_of(certificate);
        }
        parse_x509_certificate(certificate).is_ok_and(|(_, parsed)| self.is_data_of(parsed.public_key().raw))
    }

    fn is_data_of(&self, named: &[u8]) -> bool {
        match self.form {
            Form::Whole => self.data == named,
            Form::Sha256 => self.data == digest(&SHA256, named).as_ref(),
            Form::Sha512 => self.data == digest(&SHA512, named).as_ref(),
        }
    }

    /// As in a zone file: `3 1 1 0a1b…`.
    pub(super) fn text(&self) -> String {
        let usage = if self.usage == TlsaUsage::Authority { 2 } else { 3 };
        let mut text = format!("{usage} {} {} ", u8::from(self.is_key), self.form as u8);
        for byte in &self.data {
            let _ = write!(text, "{byte:02x}");
        }
        text
    }
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use super::*;

    #[test]
    fn records_name_certificates_and_keys() {
        let made = rcgen::generate_simple_self_signed(vec!["mx.example".to_owned()]).unwrap();
        let other = rcgen::generate_simple_self_signed(vec!["mx.example".to_owned()]).unwrap();
        let (certificate, key) = (made.cert.der(), rcgen::PublicKeyData::subject_public_key_info(&made.signing_key));
        let sha256 = |bytes: &[u8]| digest(&SHA256, bytes).as_ref().to_vec();
        let sha512 = |bytes: &[u8]| digest(&SHA512, bytes).as_ref().to_vec();
        for (values, data) in [
            ([3, 0, 0], certificate.to_vec()),
            ([3, 0, 1], sha256(certificate)),
            ([3, 0, 2], sha512(certificate)),
            ([3, 1, 0], key.clone()),
            ([2, 1, 1], sha256(&key)),
            ([3, 1, 2], sha512(&key)),
        ] {
            let record = TlsaRecord::new(values, &data).unwrap();
            assert!(record.names(certificate) && !record.names(other.cert.der()), "{values:?}");
            assert!(record.text().starts_with(&values.map(|value| value.to_string()).join(" ")), "{}", record.text());
        }
    }

    #[test]
    fn unusable_records_are_recognised() {
        for (values, length) in [
            ([0, 1, 1], 32),
            ([1, 1, 1], 32),
            ([4, 1, 1], 32),
            ([3, 2, 1], 32),
            ([3, 1, 3], 32),
            ([3, 1, 1], 31),
            ([3, 1, 2], 32),
            ([3, 1, 0], 0),
        ] {
            assert_eq!(TlsaRecord::new(values, &vec![1; length]), None, "{values:?} {length}");
        }
    }
}
