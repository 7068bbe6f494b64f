//! Secrets that both ends of a TLS connection prove to each other without sending them. A proof is an HMAC over the
//! exporter value of the connection (RFC 9266), so it is worthless on any other connection, such as the second half of
//! a relay in the middle. After both proofs, all that is sent on the connection is authentic.

use std::collections::BTreeSet;
use std::path::Path;
use std::sync::Arc;

use aws_lc_rs::{digest, hmac};
use rustls::{ClientConfig, ConnectionCommon, ProtocolVersion};

use crate::client_tls::opportunistic_client_config;
use crate::text_file::{self, Foreign};

/// 32 bytes in base64. A proof allows guessing offline, so a password would not do.
pub const SECRET_CHARS_MIN: usize = 43;
/// The secret in use, and a second one while it is changed.
pub const SECRETS_MAX: usize = 2;
/// Random text of the shortest length has more different characters, also in hexadecimal.
const DIFFERENT_CHARS_MIN: usize = 8;
const FILE_BYTES_MAX: u64 = 4096;

/// The exporter value of a TLS connection.
pub type Binding = [u8; 32];

#[derive(Clone, PartialEq, Eq)]
pub struct Secret(String);

/// Who makes a proof. A proof cannot be sent back as its own answer.
#[derive(Clone, Copy, Debug)]
pub enum Side {
    Client,
    Server,
}

impl Secret {
    /// Reads the one or two secrets of a file, a line each.
    ///
    /// # Errors
    /// The cause as text, without the secret.
    pub fn read(path: &Path) -> Result<Vec<Self>, String> {
        let file = path.display();
        let text = text_file::read(path, FILE_BYTES_MAX, Foreign::Refused);
        let text = text.map_err(|error| format!("{file} cannot be read: {error}"))?;
        let fix = "make one with: openssl rand -base64 32";
        let mut secrets = Vec::new();
        for (number, line) in (1..).zip(text.lines().map(str::trim)).filter(|(_, line)| !line.is_empty()) {
            let is_plain = line.bytes().all(|byte| byte.is_ascii_graphic());
            if line.len() < SECRET_CHARS_MIN {
                return Err(format!("{file}:{number}: a secret needs {SECRET_CHARS_MIN} characters or more; {fix}"));
            }
            if !is_plain || line.bytes().collect::<BTreeSet<_>>().len() < DIFFERENT_CHARS_MIN {
                return Err(format!("{file}:{number}: a secret is one word of random characters; {fix}"));
            }
            secrets.push(Self(line.to_owned()));
        }
        match secrets.len() {
            0 => Err(format!("{file} has no secret; {fix}")),
            1..=SECRETS_MAX => Ok(secrets),
            count => Err(format!("{file} has {count} lines; it has one secret, or two while the secret is changed")),
        }
    }

    /// The SHA-256 of this secret in hexadecimal, which is all that a cluster has of an administrator's token.
    #[must_use]
    pub fn hashed(&self) -> Self {
        let hash = digest::digest(&digest::SHA256, self.0.as_bytes());
        Self(hash.as_ref().iter().map(|byte| format!("{byte:02x}")).collect())
    }

    /// The counterpart of [`Self::hashed`].
    #[must_use]
    pub fn of_hash(sha256: &str) -> Self {
        Self(sha256.to_owned())
    }

    #[must_use]
    pub fn expose(&self) -> &str {
        &self.0
    }

    #[must_use]
    pub fn prove(&self, binding: &Binding, side: Side) -> Vec<u8> {
        hmac::sign(&self.key(), &signed(binding, side)).as_ref().to_vec()
    }

    #[must_use]
    pub fn is_proved_by(&self, proof: &[u8], binding: &Binding, side: Side) -> bool {
        hmac::verify(&self.key(), &signed(binding, side), proof).is_ok()
    }

    fn key(&self) -> hmac::Key {
        hmac::Key::new(hmac::HMAC_SHA256, self.0.as_bytes())
    }
}

impl std::fmt::Debug for Secret {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("Secret")
    }
}

fn signed(binding: &Binding, side: Side) -> Vec<u8> {
    let label: &[u8] = match side {
        Side::Client => b"posthouse secret, client",
        Side::Server => b"posthouse secret, server",
    };
    [label, binding].concat()
}

/// `None` before TLS 1.3, where two connections can have the same value (RFC 9266 §3).
#[must_use]
pub fn binding<Data>(connection: &ConnectionCommon<Data>) -> Option<Binding> {
    connection.protocol_version().filter(|version| *version == ProtocolVersion::TLSv1_3)?;
    connection.export_keying_material([0; 32], b"EXPORTER-Channel-Binding", None).ok()
}

/// TLS for gRPC to a server that proves a secret instead of a certificate.
///
/// # Errors
/// When rustls refuses.
pub fn client_config() -> Result<Arc<ClientConfig>, rustls::Error> {
    let mut config = ClientConfig::clone(&*opportunistic_client_config()?);
    config.alpn_protocols = vec![b"h2".to_vec()];
    Ok(Arc::new(config))
}

/// Names the likely cause if a handshake has failed because the server does not speak TLS.
#[must_use]
pub fn no_cluster_port(error: std::io::Error) -> std::io::Error {
    match error.get_ref().and_then(|inner| inner.downcast_ref()) {
        Some(rustls::Error::InvalidMessage(_)) => std::io::Error::other("it has no TLS, so it is not a cluster port"),
        _ => error,
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;

    const SECRET: &str = "u0Zk1p5mC7nq+XH3vT9aLw2eYb8RfJ4sDg6hNc/ViOo=";

    fn read(bytes: &[u8]) -> Result<Vec<Secret>, String> {
        let file = tempfile::NamedTempFile::new().unwrap();
        std::fs::write(&file, bytes).unwrap();
        Secret::read(file.path())
    }

    #[test]
    fn a_proof_fits_one_secret_connection_and_side() {
        let secret = Secret(SECRET.to_owned());
        let proof = secret.prove(&[1; 32], Side::Client);
        assert!(secret.is_proved_by(&proof, &[1; 32], Side::Client));
        assert!(!secret.is_proved_by(&proof, &[2; 32], Side::Client));
        assert!(!secret.is_proved_by(&proof, &[1; 32], Side::Server));
        assert!(!secret.hashed().is_proved_by(&proof, &[1; 32], Side::Client));
        assert!(!secret.is_proved_by(&[], &[1; 32], Side::Client));
    }

    #[test]
    fn a_file_from_windows_has_the_same_secret() {
        let utf16: Vec<u8> = format!("\u{feff}{SECRET} \r\n\r\n").encode_utf16().flat_map(u16::to_le_bytes).collect();
        assert_eq!(read(&utf16).unwrap(), read(SECRET.as_bytes()).unwrap());
    }

    #[test]
    fn weak_secrets_are_refused_and_not_shown() {
        for (text, cause) in [
            ("\n".to_owned(), "has no secret"),
            (format!("{SECRET}\n{}", &SECRET[..42]), ":2: a secret needs 43 characters"),
            ("ab".repeat(30), "random characters"),
            ("# the secret of the cluster, which must not be shown".to_owned(), "one word"),
            (format!("{SECRET}\n").repeat(3), "has 3 lines"),
        ] {
            let error = read(text.as_bytes()).unwrap_err();
            assert!(error.contains(cause) && !error.contains(&SECRET[..8]), "{error}");
        }
    }
}
