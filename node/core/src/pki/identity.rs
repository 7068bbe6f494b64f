//! The identity of a machine on disk: its key and certificate, the authority's certificate, and on nodes the data key.
//! Files have mode 0600 in a directory of mode 0700. `identity.json` is written last, so an interrupted join leaves no
//! partial identity.

use std::os::unix::fs::DirBuilderExt;
use std::path::{Path, PathBuf};

use posthouse_runtime::durable_file::{self, Access};
use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, PrivateKeyDer};
use serde::{Deserialize, Serialize};

use super::{DataKey, PkiError, public_key_sha256, sha256_hex};

/// The role in a certificate.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum IdentityRole {
    Node,
    Front,
    Admin,
}

impl IdentityRole {
    #[must_use]
    pub fn as_str(self) -> &'static str {
        match self {
            Self::Node => "node",
            Self::Front => "front",
            Self::Admin => "admin",
        }
    }

    #[must_use]
    pub fn parse(text: &str) -> Option<Self> {
        [Self::Node, Self::Front, Self::Admin].into_iter().find(|role| role.as_str() == text)
    }
}

/// The identity of this machine.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Identity {
    pub cluster: String,
    pub cluster_id: String,
    pub name: String,
    /// Node or front.
    pub role: IdentityRole,
    /// Node id; 0 for a front.
    #[serde(default)]
    pub node_id: u64,
    /// Addresses of members when it joined.
    #[serde(default)]
    pub endpoints: Vec<String>,
    /// On fronts: id of the key that signs PROXY headers.
    #[serde(default)]
    pub front_key_id: String,
    /// Own certificate and the authority's, PEM.
    #[serde(skip)]
    pub chain_pem: String,
    /// Own private key, PEM.
    #[serde(skip)]
    pub key_pem: Redacted,
    /// The authority's certificate, PEM.
    #[serde(skip)]
    pub ca_pem: String,
}

/// Text that `Debug` does not print.
#[derive(Clone, Default, PartialEq, Eq)]
pub struct Redacted(pub String);

impl std::fmt::Debug for Redacted {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("<redacted>")
    }
}

/// Why an identity cannot be read or written. Retrying does not help.
#[derive(Debug, thiserror::Error)]
pub enum IdentityError {
    /// A file cannot be read or written.
    #[error("{path}: {source}", path = path.display())]
    File {
        /// Which file.
        path: PathBuf,
        /// Why.
        source: std::io::Error,
    },
    /// A file has invalid content.
    #[error("{path}: cannot be understood; it is damaged or another program's", path = path.display())]
    Damaged {
        /// Which file.
        path: PathBuf,
    },
    /// A certificate cannot be read or created.
    #[error(transparent)]
    Pki(#[from] PkiError),
}

const FACTS: &str = "identity.json";
const CHAIN: &str = "identity.crt";
const KEY: &str = "identity.key";
const CA: &str = "ca.crt";
const DATA_KEY: &str = "data.key";
const FRONT_KEY: &str = "front.key";

impl Identity {
    /// Whether `dir` has an identity, whole or not.
    #[must_use]
    pub fn exists(dir: &Path) -> bool {
        dir.join(FACTS).exists()
    }

    /// Reads the identity in `dir`. `None` if this machine belongs to no cluster yet.
    ///
    /// # Errors
    /// When a part is missing or damaged.
    pub fn load(dir: &Path) -> Result<Option<Self>, IdentityError> {
        let facts = dir.join(FACTS);
        if !facts.exists() {
            return Ok(None);
        }
        let mut identity: Self =
            serde_json::from_slice(&read(&facts)?).map_err(|_| IdentityError::Damaged { path: facts })?;
        identity.chain_pem = read_text(&dir.join(CHAIN))?;
        identity.key_pem = Redacted(read_text(&dir.join(KEY))?);
        identity.ca_pem = read_text(&dir.join(CA))?;
        Ok(Some(identity))
    }

    /// Writes the identity into `dir`, durably.
    ///
    /// # Errors
    /// When writing fails.
    pub fn save(&self, dir: &Path) -> Result<(), IdentityError> {
        make_dir(dir)?;
        write(&dir.join(CHAIN), self.chain_pem.as_bytes())?;
        write(&dir.join(KEY), self.key_pem.0.as_bytes())?;
        write(&dir.join(CA), self.ca_pem.as_bytes())?;
        let facts = serde_json::to_vec_pretty(self).map_err(|_| IdentityError::Damaged { path: dir.join(FACTS) })?;
        write(&dir.join(FACTS), &facts)
    }

    /// Reads the data key in `dir`.
    ///
    /// # Errors
    /// When it is missing or damaged.
    pub fn load_data_key(dir: &Path) -> Result<DataKey, IdentityError> {
        let path = dir.join(DATA_KEY);
        DataKey::from_bytes(&read(&path)?).map_err(|_| IdentityError::Damaged { path })
    }

    /// Writes the data key into `dir`, durably.
    ///
    /// # Errors
    /// When writing fails.
    pub fn save_data_key(dir: &Path, key: &DataKey) -> Result<(), IdentityError> {
        make_dir(dir)?;
        write(&dir.join(DATA_KEY), &key.to_bytes())
    }

    /// Reads a front's signing key in `dir`.
    ///
    /// # Errors
    /// When it is missing or damaged.
    pub fn load_front_key(dir: &Path, id: &str) -> Result<[u8; 32], IdentityError> {
        let rotated = rotated_key(dir, id);
        let path = if rotated.exists() { rotated } else { dir.join(FRONT_KEY) };
        read(&path)?.try_into().map_err(|_| IdentityError::Damaged { path })
    }

    /// Writes a front's signing key into `dir`, durably.
    ///
    /// # Errors
    /// When writing fails.
    pub fn save_front_key(dir: &Path, key: &[u8]) -> Result<(), IdentityError> {
        make_dir(dir)?;
        write(&dir.join(FRONT_KEY), key)
    }

    /// Stores a front's next signing key in `dir`: the key file first, then the identity that names it, so that a crash
    /// leaves a matching pair.
    ///
    /// # Errors
    /// When writing fails.
    pub fn rotate_front_key(&self, dir: &Path, id: &str, key: &[u8]) -> Result<(), IdentityError> {
        write(&rotated_key(dir, id), key)?;
        // The certificate may have been renewed since this process started.
        let current = Self::load(dir)?.unwrap_or_else(|| self.clone());
        let next = Self { front_key_id: id.to_owned(), ..current };
        next.save(dir)?;
        for old in [dir.join(FRONT_KEY), rotated_key(dir, &self.front_key_id)] {
            // Errors are ignored, because nodes no longer accept the old key.
            let _ = std::fs::remove_file(old);
        }
        Ok(())
    }

    /// This identity with another certificate for the same key, and with the CAs to trust from now on.
    #[must_use]
    pub fn renewed(&self, chain_pem: String, ca_pem: String) -> Self {
        Self { chain_pem, ca_pem, ..self.clone() }
    }

    /// Writes only what [`Identity::renewed`] changes into `dir`, durably.
    ///
    /// # Errors
    /// When writing fails.
    pub fn save_certificates(&self, dir: &Path) -> Result<(), IdentityError> {
        write(&dir.join(CHAIN), self.chain_pem.as_bytes())?;
        write(&dir.join(CA), self.ca_pem.as_bytes())
    }

    /// Identifies the CAs that this machine trusts.
    #[must_use]
    pub fn trust(&self) -> String {
        sha256_hex(self.ca_pem.as_bytes())
    }

    /// Creates a key and a certificate request, both as PEM.
    ///
    /// # Errors
    /// When the library fails.
    pub fn request() -> Result<(Redacted, String), PkiError> {
        let (key, pem) = super::authority::request()?;
        Ok((Redacted(key.serialize_pem()), pem))
    }

    /// SHA-256 of the public key in this machine's certificate, in hexadecimal.
    #[must_use]
    pub fn public_key(&self) -> String {
        chain_public_key(&self.chain_pem)
    }

    /// End of validity of this machine's certificate, in unix milliseconds.
    ///
    /// # Errors
    /// When the certificate cannot be read.
    pub fn expires_at_ms(&self) -> Result<i64, IdentityError> {
        let (_, _, _, expires_at_ms) = super::certificate_details(&self.chain_pem)?;
        Ok(expires_at_ms)
    }

    /// Certificate chain, private key and trusted authorities for rustls.
    ///
    /// # Errors
    /// When one of them cannot be read.
    pub fn tls_parts(
        &self,
    ) -> Result<(Vec<CertificateDer<'static>>, PrivateKeyDer<'static>, Vec<CertificateDer<'static>>), PkiError> {
        let chain = CertificateDer::pem_slice_iter(self.chain_pem.as_bytes())
            .collect::<Result<Vec<_>, _>>()
            .map_err(|_| PkiError::Unreadable("this machine's certificate"))?;
        let key = PrivateKeyDer::from_pem_slice(self.key_pem.0.as_bytes())
            .map_err(|_| PkiError::Unreadable("this machine's private key"))?;
        let ca = CertificateDer::pem_slice_iter(self.ca_pem.as_bytes())
            .collect::<Result<Vec<_>, _>>()
            .map_err(|_| PkiError::Unreadable("the authority's certificate"))?;
        Ok((chain, key, ca))
    }
}

/// SHA-256 of the public key in the first certificate of a PEM chain, in hexadecimal; empty if there is none.
#[must_use]
pub fn chain_public_key(chain_pem: &str) -> String {
    CertificateDer::from_pem_slice(chain_pem.as_bytes()).map(|der| public_key_sha256(&der)).unwrap_or_default()
}

/// The file of a rotated key. Ids are hexadecimal.
fn rotated_key(dir: &Path, id: &str) -> PathBuf {
    let id: String = id.chars().filter(char::is_ascii_alphanumeric).collect();
    dir.join(format!("front-{id}.key"))
}

/// Creates a directory with mode 0700 if it is missing.
fn make_dir(dir: &Path) -> Result<(), IdentityError> {
    std::fs::DirBuilder::new()
        .recursive(true)
        .mode(0o700)
        .create(dir)
        .map_err(|source| IdentityError::File { path: dir.to_owned(), source })
}

fn read(path: &Path) -> Result<Vec<u8>, IdentityError> {
    std::fs::read(path).map_err(|source| IdentityError::File { path: path.to_owned(), source })
}

fn read_text(path: &Path) -> Result<String, IdentityError> {
    String::from_utf8(read(path)?).map_err(|_| IdentityError::Damaged { path: path.to_owned() })
}

fn write(path: &Path, bytes: &[u8]) -> Result<(), IdentityError> {
    durable_file::replace(path, Access::Owner, bytes)
        .map_err(|source| IdentityError::File { path: path.to_owned(), source })
}
