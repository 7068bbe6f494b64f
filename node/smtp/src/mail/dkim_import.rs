//! Reads DKIM keys that other programs have made: PEM, as OpenSSL, OpenDKIM and rspamd write it, and the XML of .NET,
//! in which the DKIM agent for Exchange keeps its keys.

use aws_lc_rs::error::KeyRejected;
use aws_lc_rs::rsa::{self, KeyPairComponents, PublicKeyComponents};
use aws_lc_rs::signature::Ed25519KeyPair;
use base64::Engine;
use base64::engine::general_purpose::STANDARD;

use super::dkim_key::{DkimAlgorithm, NewDkimKey};

/// Why a text is no usable key. Quotes nothing of it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum DkimImportError {
    #[error("it has no private key: use a PEM file, or XML with RSAKeyValue")]
    Format,
    #[error("the private key has a password: openssl pkey -in FILE -out plain.pem")]
    Encrypted,
    #[error("it is damaged, or neither an RSA key of 2048 to 8192 bits nor an Ed25519 key")]
    Key,
    /// RFC 8301 §3.2.
    #[error("it is too short: an RSA key needs at least 2048 bits")]
    Short,
}

impl From<KeyRejected> for DkimImportError {
    fn from(rejected: KeyRejected) -> Self {
        if rejected.description_() == "TooSmall" { Self::Short } else { Self::Key }
    }
}

impl NewDkimKey {
    /// Reads a private key, and tells its kind.
    ///
    /// # Errors
    /// When there is none, or one that is too short or of another kind.
    pub fn import(text: &str) -> Result<(DkimAlgorithm, Self), DkimImportError> {
        let pair = if text.contains("<RSAKeyValue>") { xml(text)? } else { pem(text)? };
        let read = match pair {
            Pair::Rsa(pair) => Self::of_rsa(&pair).map(|key| (DkimAlgorithm::Rsa, key)),
            Pair::Ed25519(pair) => Self::of_ed25519(&pair).map(|key| (DkimAlgorithm::Ed25519, key)),
        };
        read.map_err(|_| DkimImportError::Key)
    }
}

enum Pair {
    Rsa(rsa::KeyPair),
    Ed25519(Ed25519KeyPair),
}

/// The first private key of a PEM text (RFC 7468).
fn pem(text: &str) -> Result<Pair, DkimImportError> {
    let mut blocks = text.split("-----BEGIN ").skip(1).filter_map(|block| block.split_once("-----"));
    let Some((label, rest)) = blocks.find(|(label, _)| label.ends_with("PRIVATE KEY")) else {
        return Err(DkimImportError::Format);
    };
    let body = rest.split("-----END ").next().unwrap_or_default();
    // RFC 1421 §4.6.1.1: old encrypted keys have the same label as others.
    if label.starts_with("ENCRYPTED") || body.contains("ENCRYPTED") {
        return Err(DkimImportError::Encrypted);
    }
    let der = decoded(body).ok_or(DkimImportError::Key)?;
    match label {
        "RSA PRIVATE KEY" => Ok(Pair::Rsa(rsa::KeyPair::from_der(&der)?)),
        "PRIVATE KEY" => match Ed25519KeyPair::from_pkcs8(&der) {
            Ok(pair) => Ok(Pair::Ed25519(pair)),
            Err(_) => Ok(Pair::Rsa(rsa::KeyPair::from_pkcs8(&der)?)),
        },
        _ => Err(DkimImportError::Key),
    }
}

/// An RSA key as `RSA.ToXmlString` of .NET writes it.
fn xml(text: &str) -> Result<Pair, DkimImportError> {
    let find = |name: &str| {
        let (_, rest) = text.split_once(&format!("<{name}>"))?;
        decoded(rest.split_once(&format!("</{name}>"))?.0)
    };
    let value = |name: &str| find(name).ok_or(DkimImportError::Key);
    // The library accepts no leading zeros in the public part.
    let public =
        |name: &str| value(name).map(|bytes| bytes.into_iter().skip_while(|byte| *byte == 0).collect::<Vec<u8>>());
    let components = KeyPairComponents {
        public_key: PublicKeyComponents { n: public("Modulus")?, e: public("Exponent")? },
        d: value("D")?,
        p: value("P")?,
        q: value("Q")?,
        dP: value("DP")?,
        dQ: value("DQ")?,
        qInv: value("InverseQ")?,
    };
    Ok(Pair::Rsa(rsa::KeyPair::from_components(&components)?))
}

/// Base64 with line breaks.
fn decoded(text: &str) -> Option<Vec<u8>> {
    STANDARD.decode(text.split_ascii_whitespace().collect::<String>()).ok()
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use super::*;

    fn pem_of(label: &str, der: &[u8]) -> String {
        format!("Key of OpenDKIM\n-----BEGIN {label}-----\r\n{}\r\n-----END {label}-----\r\n", STANDARD.encode(der))
    }

    /// The numbers of an RSA key (RFC 8017 §A.1.2), in XML.
    fn xml_of(pkcs1: &[u8]) -> String {
        let mut rest = &pkcs1[4..];
        let mut numbers = Vec::new();
        while let [2, length, after @ ..] = rest {
            let (length, after) = match length {
                0x82 => (usize::from(u16::from_be_bytes([after[0], after[1]])), &after[2..]),
                0x81 => (usize::from(after[0]), &after[1..]),
                short => (usize::from(*short), after),
            };
            numbers.push(STANDARD.encode(&after[..length]));
            rest = &after[length..];
        }
        let names = ["Modulus", "Exponent", "D", "P", "Q", "DP", "DQ", "InverseQ"];
        let values = names.iter().zip(&numbers[1..]).map(|(name, number)| format!("<{name}>{number}</{name}>"));
        format!("<RSAKeyValue>{}</RSAKeyValue>", values.collect::<String>())
    }

    #[test]
    fn keys_of_other_programs_are_read() {
        let rsa = NewDkimKey::generate(DkimAlgorithm::Rsa).unwrap();
        // RFC 5208 §5: the same key as PKCS#1 follows version, algorithm and length.
        let pkcs1 = &rsa.private_key[26..];
        for text in [pem_of("PRIVATE KEY", &rsa.private_key), pem_of("RSA PRIVATE KEY", pkcs1), xml_of(pkcs1)] {
            let (algorithm, read) = NewDkimKey::import(&text).unwrap_or_else(|error| panic!("{error}: {text}"));
            assert_eq!((algorithm, read.public_key), (DkimAlgorithm::Rsa, rsa.public_key.clone()));
            assert_eq!(read.private_key, rsa.private_key);
        }
        let curve = NewDkimKey::generate(DkimAlgorithm::Ed25519).unwrap();
        let (algorithm, read) = NewDkimKey::import(&pem_of("PRIVATE KEY", &curve.private_key)).unwrap();
        assert_eq!((algorithm, read.public_key), (DkimAlgorithm::Ed25519, curve.public_key));
    }

    #[test]
    fn unusable_keys_are_refused_with_the_reason() {
        let refused = |text: &str| NewDkimKey::import(text).err();
        assert_eq!(refused("v=DKIM1; k=rsa; p=QUJD"), Some(DkimImportError::Format));
        assert_eq!(refused(&pem_of("CERTIFICATE", b"x")), Some(DkimImportError::Format));
        assert_eq!(refused(&pem_of("ENCRYPTED PRIVATE KEY", b"x")), Some(DkimImportError::Encrypted));
        let old = "-----BEGIN RSA PRIVATE KEY-----\nProc-Type: 4,ENCRYPTED\n\nAAAA\n-----END RSA PRIVATE KEY-----\n";
        assert_eq!(refused(old), Some(DkimImportError::Encrypted));
        for text in
            [pem_of("PRIVATE KEY", b"x"), pem_of("EC PRIVATE KEY", b"x"), "<RSAKeyValue></RSAKeyValue>".to_owned()]
        {
            assert_eq!(refused(&text), Some(DkimImportError::Key), "{text}");
        }
    }
}
