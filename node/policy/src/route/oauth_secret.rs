//! The secrets with which an application requests access tokens. Providers hand them out in four forms, which cannot be
//! confused: a line of text, a certificate with its key (PEM), and two kinds of key files (JSON).

use aws_lc_rs::digest::{SHA256, digest};
use aws_lc_rs::signature::{KeyPair, RsaKeyPair};
use base64::Engine;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use serde::Deserialize;
use x509_parser::pem::Pem;

use super::{HttpsUrl, OAuthGrant};

/// The largest secret: a certificate chain with a key of 8,192 bits.
pub const OAUTH_SECRET_BYTES_MAX: usize = 16 * 1024;

/// The endpoint for key files that name none.
const GOOGLE_TOKEN_URL: &str = "https://oauth2.googleapis.com/token";

/// A secret, ready for use.
pub enum OAuthSecret {
    /// The client secret of an application.
    ClientSecret(String),
    /// The certificate of an application, with its key.
    Certificate {
        /// SHA-256 of the certificate, in base64url: `x5t#S256` of RFC 7515 §4.1.8.
        thumbprint: String,
        expires_at_ms: i64,
        key: RsaKeyPair,
    },
    /// The key of a Google service account.
    ServiceAccount { email: String, key_id: String, key: RsaKeyPair, token_url: HttpsUrl },
    /// Permission that a user has given to an application.
    RefreshToken { token: String, client_id: String, client_secret: String, token_url: HttpsUrl },
}

/// Why a text is no secret. Quotes nothing of it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum OAuthSecretError {
    #[error("it is empty")]
    Empty,
    #[error("it has more than {} KiB", OAUTH_SECRET_BYTES_MAX / 1024)]
    Long,
    #[error("a client secret is one line of printable characters")]
    Lines,
    #[error("its JSON is damaged: copy the file again")]
    Json,
    #[error(
        "its JSON has no \"type\": \"service_account\" or \"authorized_user\"; the file of an OAuth client is not enough"
    )]
    JsonType,
    #[error("its JSON lacks {0}: download the key again")]
    Missing(&'static str),
    #[error("a PEM block is damaged: copy the file again")]
    Pem,
    #[error("it needs a certificate and its private key in one PEM file: cat app.crt app.key > app.pem")]
    HalfPem,
    #[error("the private key has a password: openssl pkey -in app.key -out plain.key")]
    Encrypted,
    #[error("the private key is not an RSA key of 2048 to 8192 bits")]
    Key,
    #[error("the private key belongs to another certificate")]
    KeyMismatch,
}

/// The key files of Google.
#[derive(Deserialize)]
struct KeyFile {
    #[serde(rename = "type", default)]
    kind: String,
    #[serde(default)]
    client_email: String,
    #[serde(default)]
    private_key_id: String,
    #[serde(default)]
    private_key: String,
    #[serde(default)]
    client_id: String,
    #[serde(default)]
    client_secret: String,
    #[serde(default)]
    refresh_token: String,
    token_uri: Option<String>,
}

impl OAuthSecret {
    /// Reads a secret as the provider hands it out.
    ///
    /// # Errors
    /// When it is incomplete, or of another kind.
    pub fn parse(text: &str) -> Result<Self, OAuthSecretError> {
        let text = text.trim();
        if text.is_empty() {
            return Err(OAuthSecretError::Empty);
        }
        if text.len() > OAUTH_SECRET_BYTES_MAX {
            return Err(OAuthSecretError::Long);
        }
        if text.starts_with('{') {
            return key_file(text);
        }
        if text.contains("-----BEGIN ") {
            return certificate(text);
        }
        if text.chars().any(char::is_control) {
            return Err(OAuthSecretError::Lines);
        }
        Ok(Self::ClientSecret(text.to_owned()))
    }

    #[must_use]
    pub fn grant(&self) -> OAuthGrant {
        match self {
            Self::ClientSecret(_) => OAuthGrant::ClientSecret,
            Self::Certificate { .. } => OAuthGrant::Certificate,
            Self::ServiceAccount { .. } => OAuthGrant::ServiceAccount,
            Self::RefreshToken { .. } => OAuthGrant::RefreshToken,
        }
    }

    /// The client ID that the secret names.
    #[must_use]
    pub fn client_id(&self) -> Option<&str> {
        match self {
            Self::ClientSecret(_) | Self::Certificate { .. } => None,
            Self::ServiceAccount { email, .. } => Some(email),
            Self::RefreshToken { client_id, .. } => Some(client_id),
        }
    }

    /// The token endpoint that the secret names.
    #[must_use]
    pub fn token_url(&self) -> Option<&HttpsUrl> {
        match self {
            Self::ClientSecret(_) | Self::Certificate { .. } => None,
            Self::ServiceAccount { token_url, .. } | Self::RefreshToken { token_url, .. } => Some(token_url),
        }
    }

    /// When it expires, in unix milliseconds, if it says so.
    #[must_use]
    pub fn expires_at_ms(&self) -> Option<i64> {
        match self {
            Self::Certificate { expires_at_ms, .. } => Some(*expires_at_ms),
            Self::ClientSecret(_) | Self::ServiceAccount { .. } | Self::RefreshToken { .. } => None,
        }
    }
}

fn key_file(text: &str) -> Result<OAuthSecret, OAuthSecretError> {
    let file: KeyFile = serde_json::from_str(text).map_err(|_| OAuthSecretError::Json)?;
    let required = |value: &str, name| match value.trim() {
        "" => Err(OAuthSecretError::Missing(name)),
        value => Ok(value.to_owned()),
    };
    let token_url = file.token_uri.as_deref().unwrap_or(GOOGLE_TOKEN_URL);
    let token_url = token_url.parse().map_err(|_| OAuthSecretError::Missing("a valid token_uri"))?;
    match file.kind.as_str() {
        "service_account" => {
            let key = required(&file.private_key, "private_key")?;
            let blocks = blocks(&key)?;
            Ok(OAuthSecret::ServiceAccount {
                email: required(&file.client_email, "client_email")?,
                key_id: required(&file.private_key_id, "private_key_id")?,
                key: private_key(&blocks)?.ok_or(OAuthSecretError::Missing("private_key"))?,
                token_url,
            })
        }
        "authorized_user" => Ok(OAuthSecret::RefreshToken {
            token: required(&file.refresh_token, "refresh_token")?,
            client_id: required(&file.client_id, "client_id")?,
            // Applications that run on a user's machine may have none.
            client_secret: file.client_secret,
            token_url,
        }),
        _ => Err(OAuthSecretError::JsonType),
    }
}

fn certificate(text: &str) -> Result<OAuthSecret, OAuthSecretError> {
    let blocks = blocks(text)?;
    let key = private_key(&blocks)?;
    // The first certificate of a chain is the application's own.
    let certificate = blocks.iter().find(|block| block.label == "CERTIFICATE");
    let (Some(key), Some(certificate)) = (key, certificate) else { return Err(OAuthSecretError::HalfPem) };
    let parsed = certificate.parse_x509().map_err(|_| OAuthSecretError::Pem)?;
    let public_key: &[u8] = key.public_key().as_ref();
    if *parsed.public_key().subject_public_key.data != *public_key {
        return Err(OAuthSecretError::KeyMismatch);
    }
    Ok(OAuthSecret::Certificate {
        thumbprint: URL_SAFE_NO_PAD.encode(digest(&SHA256, &certificate.contents)),
        expires_at_ms: parsed.validity().not_after.timestamp().saturating_mul(1000),
        key,
    })
}

fn blocks(text: &str) -> Result<Vec<Pem>, OAuthSecretError> {
    Pem::iter_from_buffer(text.as_bytes()).collect::<Result<_, _>>().map_err(|_| OAuthSecretError::Pem)
}

fn private_key(blocks: &[Pem]) -> Result<Option<RsaKeyPair>, OAuthSecretError> {
    let Some(block) = blocks.iter().find(|block| block.label.ends_with("PRIVATE KEY")) else { return Ok(None) };
    let key = match block.label.as_str() {
        "PRIVATE KEY" => RsaKeyPair::from_pkcs8(&block.contents),
        "RSA PRIVATE KEY" => RsaKeyPair::from_der(&block.contents),
        "ENCRYPTED PRIVATE KEY" => return Err(OAuthSecretError::Encrypted),
        _ => return Err(OAuthSecretError::Key),
    };
    key.map(Some).map_err(|_| OAuthSecretError::Key)
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]

    use rcgen::{CertificateParams, PKCS_RSA_SHA256};
    use serde_json::json;

    use super::*;

    /// A new private key, and a certificate for it.
    fn made() -> (String, String) {
        let key = rcgen::KeyPair::generate_for(&PKCS_RSA_SHA256).unwrap();
        let certificate = CertificateParams::new(vec!["app.example".to_owned()]).unwrap().self_signed(&key).unwrap();
        (key.serialize_pem(), certificate.pem())
    }

    fn refused(text: &str) -> OAuthSecretError {
        match OAuthSecret::parse(text) {
            Ok(secret) => panic!("taken as {}", secret.grant()),
            Err(error) => error,
        }
    }

    #[test]
    fn the_form_of_a_secret_decides_the_grant() {
        let (key, certificate) = made();
        let account = json!({
            "type": "service_account", "client_email": "posthouse@project.iam.gserviceaccount.com",
            "private_key_id": "k1", "private_key": key, "client_id": "1038",
            "token_uri": "https://oauth2.googleapis.com/token",
        });
        let user = json!({
            "type": "authorized_user", "client_id": "c", "client_secret": "s", "refresh_token": "r", "account": "",
        });
        for (text, grant, client_id) in [
            ("a+b&c=d%~e\n".to_owned(), OAuthGrant::ClientSecret, None),
            (format!("{key}{certificate}"), OAuthGrant::Certificate, None),
            (format!("Bag Attributes\n{certificate}{key}"), OAuthGrant::Certificate, None),
            (account.to_string(), OAuthGrant::ServiceAccount, Some("posthouse@project.iam.gserviceaccount.com")),
            (user.to_string(), OAuthGrant::RefreshToken, Some("c")),
        ] {
            let secret = OAuthSecret::parse(&text).unwrap();
            assert_eq!((secret.grant(), secret.client_id()), (grant, client_id));
            assert_eq!(secret.expires_at_ms().is_some(), grant == OAuthGrant::Certificate);
            assert_eq!(secret.token_url().is_some(), client_id.is_some());
        }
    }

    #[test]
    fn incomplete_secrets_are_refused_with_the_reason() {
        let ((key, certificate), (other, _)) = (made(), made());
        assert_eq!(refused(" \n"), OAuthSecretError::Empty);
        assert_eq!(refused("one\ntwo"), OAuthSecretError::Lines);
        assert_eq!(refused(&"x".repeat(OAUTH_SECRET_BYTES_MAX + 1)), OAuthSecretError::Long);
        assert_eq!(refused("{\"type\""), OAuthSecretError::Json);
        assert_eq!(refused(r#"{"installed":{"client_id":"c"}}"#), OAuthSecretError::JsonType);
        assert_eq!(refused(r#"{"type":"service_account"}"#), OAuthSecretError::Missing("private_key"));
        assert_eq!(refused(&key), OAuthSecretError::HalfPem);
        assert_eq!(refused(&certificate), OAuthSecretError::HalfPem);
        assert_eq!(refused(&format!("{certificate}{other}")), OAuthSecretError::KeyMismatch);
        let locked = "-----BEGIN ENCRYPTED PRIVATE KEY-----\nAAAA\n-----END ENCRYPTED PRIVATE KEY-----\n";
        assert_eq!(refused(&format!("{certificate}{locked}")), OAuthSecretError::Encrypted);
        let curve = rcgen::KeyPair::generate().unwrap().serialize_pem();
        assert_eq!(refused(&format!("{certificate}{curve}")), OAuthSecretError::Key);
    }
}
