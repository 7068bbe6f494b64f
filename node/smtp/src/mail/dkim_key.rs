//! DKIM keys: made, read, and as the DNS record that verifiers ask for (RFC 6376 §3.6, RFC 8463 §4).

use std::fmt;

use aws_lc_rs::encoding::{AsDer, Pkcs8V1Der, PublicKeyX509Der};
use aws_lc_rs::error::Unspecified;
use aws_lc_rs::rand::SystemRandom;
use aws_lc_rs::rsa::{self, KeySize};
use aws_lc_rs::signature::{Ed25519KeyPair, KeyPair, RSA_PKCS1_SHA256};
use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use serde::{Deserialize, Serialize};

use super::dkim::{pieces, sha256};

/// Octets of one character string in a TXT record (RFC 1035 §3.3).
const TXT_STRING_BYTES: usize = 255;

/// The kind of a key.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum DkimAlgorithm {
    /// RSA with 2048 bits, which every verifier knows.
    #[default]
    Rsa,
    /// Shorter, and not known to every verifier: use it beside an RSA key.
    Ed25519,
}

impl DkimAlgorithm {
    /// The word in commands and in the `k=` of DNS records.
    #[must_use]
    pub fn as_str(self) -> &'static str {
        match self {
            Self::Rsa => "rsa",
            Self::Ed25519 => "ed25519",
        }
    }

    /// Parses the word; an empty one means RSA.
    #[must_use]
    pub fn parse(word: &str) -> Option<Self> {
        match word.to_ascii_lowercase().as_str() {
            "" | "rsa" => Some(Self::Rsa),
            "ed25519" => Some(Self::Ed25519),
            _ => None,
        }
    }

    /// The `a=` of signatures.
    pub(super) fn signature_name(self) -> &'static str {
        match self {
            Self::Rsa => "rsa-sha256",
            Self::Ed25519 => "ed25519-sha256",
        }
    }
}

/// A key cannot be made or read.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("the DKIM key is not a usable {} key", .0.as_str())]
pub struct DkimKeyError(pub DkimAlgorithm);

/// A new key pair.
pub struct NewDkimKey {
    /// The private key: PKCS#8, DER.
    pub private_key: Vec<u8>,
    /// The `p=` of the DNS record.
    pub public_key: String,
}

impl NewDkimKey {
    /// Makes a key pair. Takes up to a second for RSA.
    ///
    /// # Errors
    /// When the library fails.
    pub fn generate(algorithm: DkimAlgorithm) -> Result<Self, DkimKeyError> {
        let made = match algorithm {
            DkimAlgorithm::Rsa => rsa::KeyPair::generate(KeySize::Rsa2048).and_then(|pair| Self::of_rsa(&pair)),
            DkimAlgorithm::Ed25519 => Ed25519KeyPair::generate().and_then(|pair| Self::of_ed25519(&pair)),
        };
        made.map_err(|_| DkimKeyError(algorithm))
    }

    pub(super) fn of_rsa(pair: &rsa::KeyPair) -> Result<Self, Unspecified> {
        let private_key: Pkcs8V1Der<'_> = pair.as_der()?;
        Ok(Self { private_key: private_key.as_ref().to_vec(), public_key: rsa_public_key(pair)? })
    }

    pub(super) fn of_ed25519(pair: &Ed25519KeyPair) -> Result<Self, Unspecified> {
        let private_key = pair.to_pkcs8v1()?;
        Ok(Self { private_key: private_key.as_ref().to_vec(), public_key: ed25519_public_key(pair) })
    }
}

fn rsa_public_key(pair: &rsa::KeyPair) -> Result<String, Unspecified> {
    let key: PublicKeyX509Der<'_> = pair.public_key().as_der()?;
    Ok(STANDARD.encode(key.as_ref()))
}

/// RFC 8463 §4: the 32 octets alone.
fn ed25519_public_key(pair: &Ed25519KeyPair) -> String {
    STANDARD.encode(pair.public_key().as_ref())
}

enum Pair {
    Rsa(rsa::KeyPair),
    Ed25519(Ed25519KeyPair),
}

/// A private key with the names that its signatures refer to.
pub struct SigningKey {
    domain: String,
    selector: String,
    pair: Pair,
}

impl fmt::Debug for SigningKey {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("SigningKey")
            .field("domain", &self.domain)
            .field("selector", &self.selector)
            .finish_non_exhaustive()
    }
}

impl SigningKey {
    /// Reads a private key (PKCS#8, DER).
    ///
    /// # Errors
    /// When it is not a key of this kind.
    pub fn new(
        domain: &str,
        selector: &str,
        algorithm: DkimAlgorithm,
        private_key: &[u8],
    ) -> Result<Self, DkimKeyError> {
        let pair = match algorithm {
            DkimAlgorithm::Rsa => rsa::KeyPair::from_pkcs8(private_key).map(Pair::Rsa),
            DkimAlgorithm::Ed25519 => Ed25519KeyPair::from_pkcs8(private_key).map(Pair::Ed25519),
        };
        let pair = pair.map_err(|_| DkimKeyError(algorithm))?;
        Ok(Self { domain: domain.to_owned(), selector: selector.to_owned(), pair })
    }

    pub(super) fn domain(&self) -> &str {
        &self.domain
    }

    pub(super) fn selector(&self) -> &str {
        &self.selector
    }

    #[must_use]
    pub fn algorithm(&self) -> DkimAlgorithm {
        match self.pair {
            Pair::Rsa(_) => DkimAlgorithm::Rsa,
            Pair::Ed25519(_) => DkimAlgorithm::Ed25519,
        }
    }

    /// The signature of `input`; `None` if the library fails.
    pub(super) fn sign(&self, input: &[u8]) -> Option<Vec<u8>> {
        match &self.pair {
            Pair::Rsa(pair) => {
                let mut signature = vec![0; pair.public_modulus_len()];
                pair.sign(&RSA_PKCS1_SHA256, &SystemRandom::new(), input, &mut signature).ok()?;
                Some(signature)
            }
            // RFC 8463 §3: the hash is signed, not the text.
            Pair::Ed25519(pair) => Some(pair.try_sign(sha256(input).as_ref()).ok()?.as_ref().to_vec()),
        }
    }
}

/// The name of a key's DNS record.
#[must_use]
pub fn record_name(domain: &str, selector: &str) -> String {
    format!("{selector}._domainkey.{domain}")
}

/// The text of a key's DNS record.
#[must_use]
pub fn record_text(algorithm: DkimAlgorithm, public_key: &str) -> String {
    format!("v=DKIM1; k={}; p={public_key}", algorithm.as_str())
}

/// The value of a TXT record as zone files have it: in quotes, in pieces of at most 255 octets.
#[must_use]
pub fn quoted_strings(text: &str) -> String {
    pieces(text, TXT_STRING_BYTES).map(|piece| format!("\"{piece}\"")).collect::<Vec<_>>().join(" ")
}

/// What a TXT record has for a key, the most useful first.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum FoundRecord {
    /// Verifiers accept signatures of the key.
    Matches,
    /// It has another key, or one of another kind.
    OtherKey,
    /// An empty `p=` revokes the key (RFC 6376 §3.6.1).
    Revoked,
    /// Not a DKIM record.
    Foreign,
}

/// Compares the text of a TXT record with a key. Tags may be in any order, with white space anywhere.
#[must_use]
pub fn compare_record(text: &str, algorithm: DkimAlgorithm, public_key: &str) -> FoundRecord {
    let tag = |name: &str| {
        let mut tags = text.split(';').filter_map(|tag| tag.split_once('='));
        let (_, value) = tags.find(|(found, _)| found.trim() == name)?;
        Some(value.split_ascii_whitespace().collect::<String>())
    };
    // RFC 6376 §3.6.1: the version may be missing, and the kind is RSA then.
    let is_dkim = tag("v").is_none_or(|version| version == "DKIM1");
    let Some(found) = tag("p").filter(|_| is_dkim) else { return FoundRecord::Foreign };
    let kind = tag("k").unwrap_or_else(|| "rsa".to_owned());
    if found.is_empty() {
        FoundRecord::Revoked
    } else if found == public_key && kind == algorithm.as_str() {
        FoundRecord::Matches
    } else {
        FoundRecord::OtherKey
    }
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use super::*;

    #[test]
    fn record_is_split_into_short_strings() {
        let made = NewDkimKey::generate(DkimAlgorithm::Rsa).unwrap();
        let text = record_text(DkimAlgorithm::Rsa, &made.public_key);
        let quoted = quoted_strings(&text);
        let strings: Vec<&str> = quoted.split("\" \"").collect();
        assert!(strings.len() == 2 && strings.iter().all(|string| string.trim_matches('"').len() <= 255), "{quoted}");
        assert_eq!(quoted.replace("\" \"", "").trim_matches('"'), text);
        assert_eq!(compare_record(&text, DkimAlgorithm::Rsa, &made.public_key), FoundRecord::Matches);
    }

    #[test]
    fn records_are_compared_as_verifiers_read_them() {
        for (text, expected) in [
            ("v=DKIM1; k=ed25519; p=QUJD", FoundRecord::Matches),
            ("p = Q U\tJD ;k=ed25519", FoundRecord::Matches),
            ("v=DKIM1; k=ed25519; p=QUJE", FoundRecord::OtherKey),
            ("v=DKIM1; p=QUJD", FoundRecord::OtherKey),
            ("v=DKIM1; k=ed25519; p=", FoundRecord::Revoked),
            ("v=spf1 -all", FoundRecord::Foreign),
            ("v=DMARC1; p=reject", FoundRecord::Foreign),
            ("", FoundRecord::Foreign),
        ] {
            assert_eq!(compare_record(text, DkimAlgorithm::Ed25519, "QUJD"), expected, "{text}");
        }
    }

    #[test]
    fn key_of_another_kind_is_refused() {
        let made = NewDkimKey::generate(DkimAlgorithm::Ed25519).unwrap();
        assert!(SigningKey::new("corp.example", "s1", DkimAlgorithm::Ed25519, &made.private_key).is_ok());
        let refused = SigningKey::new("corp.example", "s1", DkimAlgorithm::Rsa, &made.private_key);
        assert_eq!(refused.unwrap_err(), DkimKeyError(DkimAlgorithm::Rsa));
    }
}
