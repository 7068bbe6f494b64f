//! The cluster's certificate authority. `cluster init` creates its P-256 key, which the cluster state holds encrypted
//! with the data key. Every certificate has the holder's role (OU), name (CN) and cluster (O). Only the public key is
//! taken from a certificate request.

use posthouse_policy::state::ClusterFacts;
use rcgen::{
    BasicConstraints, CertificateParams, CertificateSigningRequestParams, DistinguishedName, DnType,
    ExtendedKeyUsagePurpose, IsCa, Issuer, KeyPair, KeyUsagePurpose, SubjectPublicKeyInfo,
};
use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, PrivateKeyDer};
use time::{Duration, OffsetDateTime};
use x509_parser::prelude::{FromDer, GeneralName, X509Certificate};
use x509_parser::public_key::PublicKey;

use super::server_names::NAMES_MAX;
use super::{CA_KEY_CONTEXT, DataKey, IdentityRole, MEMBER_DNS_NAME, SealError, member_dns_name};

/// Name of the server certificate for devices that `cluster init` creates.
pub const SUBMISSION_CERTIFICATE_NAME: &str = "default";

/// Validity of identities. They are renewed when a third of it is left; a cluster may be switched off for years.
const IDENTITY_DAYS: i64 = 3650;
/// Validity of server certificates. Some clients refuse more than 825 days, even from a private authority.
const SERVER_DAYS: i64 = 820;
/// Certificates are valid from an hour ago, so that members with slow clocks accept them.
const BACKDATE: Duration = Duration::hours(1);

/// Why a certificate could not be created or read.
#[derive(Debug, thiserror::Error)]
pub enum PkiError {
    #[error("certificate: {0}")]
    Certificate(#[from] rcgen::Error),
    /// Not a certificate, key or request.
    #[error("{0} cannot be read")]
    Unreadable(&'static str),
    /// A text that a server certificate cannot have as a name.
    #[error("\"{0}\" is neither a host name nor an IP address")]
    ServerName(String),
    #[error("a certificate has at most {NAMES_MAX} names")]
    TooManyNames,
    #[error(transparent)]
    Sealed(#[from] SealError),
}

/// A certificate authority that can sign.
pub struct Authority {
    ca_pem: String,
    /// Its certificate by the authority before it, PEM. See [`Authority::bridge_to`].
    bridge_pem: String,
    cluster_id: String,
    key: KeyPair,
    /// End of its own certificate. No certificate that it signs is valid for longer.
    not_after: OffsetDateTime,
}

/// The key of a server certificate for devices.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum KeyType {
    /// 2,048 bits. Making one takes up to a second.
    Rsa,
    /// P-256. Handshakes cost less, but many printers know only RSA.
    Ecdsa,
}

impl KeyType {
    /// What every client knows. The simulation founds thousands of clusters, and has no devices with TLS.
    pub const DEFAULT: Self = if cfg!(feature = "simulation") { Self::Ecdsa } else { Self::Rsa };

    /// That of the first certificate in a PEM chain; [`Self::DEFAULT`] for any other key.
    #[must_use]
    pub fn of(chain_pem: &str) -> Self {
        let der = CertificateDer::from_pem_slice(chain_pem.as_bytes());
        let is_ecdsa = der.is_ok_and(|der| {
            X509Certificate::from_der(&der)
                .is_ok_and(|(_, leaf)| matches!(leaf.public_key().parsed(), Ok(PublicKey::EC(_))))
        });
        if is_ecdsa { Self::Ecdsa } else { Self::DEFAULT }
    }

    fn generate(self) -> Result<KeyPair, rcgen::Error> {
        match self {
            Self::Rsa => KeyPair::generate_rsa_for(&rcgen::PKCS_RSA_SHA256, rcgen::RsaKeySize::_2048),
            // The library's default is P-384, whose signatures with SHA-384 not every device verifies.
            Self::Ecdsa => KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256),
        }
    }
}

/// A new private key and its certificate.
pub struct IssuedKey {
    /// Leaf first, then the authority, PEM.
    pub chain_pem: String,
    /// PKCS#8 PEM.
    pub key_pem: String,
    /// PKCS#8 DER.
    pub key_der: Vec<u8>,
}

impl Authority {
    /// Creates an authority for a cluster. Returns it and its private key (PKCS#8 DER).
    ///
    /// # Errors
    /// When the library fails.
    pub fn create(cluster: &str, cluster_id: &str, now: OffsetDateTime) -> Result<(Self, Vec<u8>), PkiError> {
        let key = KeyType::Ecdsa.generate()?;
        let not_after = now + Duration::days(2 * IDENTITY_DAYS);
        let ca_pem = authority_params(cluster, cluster_id, now, not_after).self_signed(&key)?.pem();
        let der = key.serialize_der();
        Ok((Self { ca_pem, bridge_pem: String::new(), cluster_id: cluster_id.to_owned(), key, not_after }, der))
    }

    /// Signs the key of the next authority of the same cluster. Clients that trust only this one then accept what the
    /// next one signs, because the names are equal (RFC 5280 §4.2.1.9, self-issued certificates).
    ///
    /// # Errors
    /// When the library fails.
    pub fn bridge_to(&self, next: &Self, cluster: &str, now: OffsetDateTime) -> Result<String, PkiError> {
        let mut params = authority_params(cluster, &self.cluster_id, now, self.not_after.min(next.not_after));
        params.use_authority_key_identifier_extension = true;
        Ok(params.signed_by(&next.key, &self.issuer()?)?.pem())
    }

    /// A certificate with what a client needs to verify it.
    fn chain(&self, leaf_pem: &str) -> String {
        [leaf_pem, &self.bridge_pem, &self.ca_pem].concat()
    }

    /// Loads an authority from its private key (PKCS#8 DER) and its certificate, the first in `ca_pem`.
    ///
    /// # Errors
    /// When one of them cannot be read.
    pub fn load(ca_pem: &str, key_der: &[u8], cluster_id: &str) -> Result<Self, PkiError> {
        let der = PrivateKeyDer::try_from(key_der).map_err(|_| PkiError::Unreadable("the CA's private key"))?;
        let key = KeyPair::try_from(&der)?;
        let (_, _, _, ends_ms) = certificate_details(ca_pem)?;
        let not_after = OffsetDateTime::from_unix_timestamp(ends_ms / 1000)
            .map_err(|_| PkiError::Unreadable("the end of the CA's certificate"))?;
        let ca_pem = first_certificate(ca_pem).to_owned();
        Ok(Self { ca_pem, bridge_pem: String::new(), cluster_id: cluster_id.to_owned(), key, not_after })
    }

    /// Signs a new certificate for the public key in `certificate_pem`.
    ///
    /// # Errors
    /// When the certificate cannot be read.
    pub fn renew_identity(
        &self,
        certificate_pem: &str,
        role: IdentityRole,
        name: &str,
        now: OffsetDateTime,
    ) -> Result<String, PkiError> {
        let unreadable = || PkiError::Unreadable("the certificate");
        let der = CertificateDer::from_pem_slice(certificate_pem.as_bytes()).map_err(|_| unreadable())?;
        let (_, parsed) = X509Certificate::from_der(&der).map_err(|_| unreadable())?;
        let public_key = SubjectPublicKeyInfo::from_der(parsed.public_key().raw)?;
        let leaf = self.identity_params(role, name, now)?.signed_by(&public_key, &self.issuer()?)?;
        Ok(self.chain(&leaf.pem()))
    }

    /// The authority of a cluster, whose private key is in the state, sealed with the data key.
    ///
    /// # Errors
    /// When its key cannot be opened, or its certificate cannot be read.
    pub fn of_cluster(facts: &ClusterFacts, data_key: &DataKey) -> Result<Self, PkiError> {
        let authority = Self::load(&facts.ca_pem, &data_key.open(CA_KEY_CONTEXT, &facts.sealed_ca_key)?, &facts.id)?;
        Ok(Self { bridge_pem: facts.ca_bridge.clone(), ..authority })
    }

    /// The authority's certificate, PEM.
    #[must_use]
    pub fn ca_pem(&self) -> &str {
        &self.ca_pem
    }

    fn issuer(&self) -> Result<Issuer<'_, &KeyPair>, PkiError> {
        Ok(Issuer::from_ca_cert_pem(&self.ca_pem, &self.key)?)
    }

    /// Signs a certificate request of a node, front or administrator. Only its public key is taken from it.
    ///
    /// # Errors
    /// When the request cannot be read or its signature is wrong.
    pub fn sign_request(
        &self,
        csr_pem: &str,
        role: IdentityRole,
        name: &str,
        now: OffsetDateTime,
    ) -> Result<String, PkiError> {
        let request = CertificateSigningRequestParams::from_pem(csr_pem)
            .map_err(|_| PkiError::Unreadable("the certificate request"))?;
        let leaf = self.identity_params(role, name, now)?.signed_by(&request.public_key, &self.issuer()?)?;
        Ok(self.chain(&leaf.pem()))
    }

    /// Creates a key and certificate for a node, front or administrator.
    ///
    /// # Errors
    /// When the library fails.
    pub fn issue_identity(&self, role: IdentityRole, name: &str, now: OffsetDateTime) -> Result<IssuedKey, PkiError> {
        let params = self.identity_params(role, name, now)?;
        self.issue(&params, KeyType::Ecdsa)
    }

    /// Creates a server certificate for devices.
    ///
    /// # Errors
    /// When a name is not a DNS name or an address.
    pub fn issue_server(
        &self,
        names: &[String],
        key_type: KeyType,
        now: OffsetDateTime,
    ) -> Result<IssuedKey, PkiError> {
        let mut params = CertificateParams::new(names)?;
        let common_name = names.first().map_or("posthouse", String::as_str);
        params.distinguished_name = subject(common_name, "smtp", &self.cluster_id);
        params.key_usages = vec![KeyUsagePurpose::DigitalSignature];
        // RFC 5246 §7.4.2: clients with RSA key exchange require it.
        if key_type == KeyType::Rsa {
            params.key_usages.push(KeyUsagePurpose::KeyEncipherment);
        }
        params.extended_key_usages = vec![ExtendedKeyUsagePurpose::ServerAuth];
        params.not_before = now - BACKDATE;
        params.not_after = self.not_after.min(now + Duration::days(SERVER_DAYS));
        params.use_authority_key_identifier_extension = true;
        self.issue(&params, key_type)
    }

    fn issue(&self, params: &CertificateParams, key_type: KeyType) -> Result<IssuedKey, PkiError> {
        let key = key_type.generate()?;
        let leaf = params.signed_by(&key, &self.issuer()?)?;
        Ok(IssuedKey { chain_pem: self.chain(&leaf.pem()), key_pem: key.serialize_pem(), key_der: key.serialize_der() })
    }

    fn identity_params(
        &self,
        role: IdentityRole,
        name: &str,
        now: OffsetDateTime,
    ) -> Result<CertificateParams, PkiError> {
        let names = match role {
            IdentityRole::Node => vec![MEMBER_DNS_NAME.to_owned(), member_dns_name(name)],
            IdentityRole::Front | IdentityRole::Admin => vec![],
        };
        let mut params = CertificateParams::new(names)?;
        params.distinguished_name = subject(name, role.as_str(), &self.cluster_id);
        params.key_usages = vec![KeyUsagePurpose::DigitalSignature];
        params.extended_key_usages = vec![ExtendedKeyUsagePurpose::ClientAuth];
        if role == IdentityRole::Node {
            params.extended_key_usages.push(ExtendedKeyUsagePurpose::ServerAuth);
        }
        params.not_before = now - BACKDATE;
        params.not_after = self.not_after.min(now + Duration::days(IDENTITY_DAYS));
        params.use_authority_key_identifier_extension = true;
        Ok(params)
    }
}

/// The first certificate of a PEM text: the cluster's CA that signs. During a rotation another one is trusted, too.
#[must_use]
pub fn first_certificate(pem: &str) -> &str {
    const END: &str = "-----END CERTIFICATE-----\n";
    pem.find(END).map_or(pem, |at| &pem[..at + END.len()])
}

/// Whether an identity has less than a third of its time left.
#[must_use]
pub fn is_renewal_due(expires_at_ms: i64, now_ms: i64) -> bool {
    expires_at_ms - now_ms < IDENTITY_DAYS * 24 * 3_600_000 / 3
}

fn authority_params(
    cluster: &str,
    cluster_id: &str,
    now: OffsetDateTime,
    not_after: OffsetDateTime,
) -> CertificateParams {
    let mut params = CertificateParams::default();
    params.distinguished_name = subject(&format!("Posthouse CA of {cluster}"), "ca", cluster_id);
    params.is_ca = IsCa::Ca(BasicConstraints::Constrained(0));
    params.key_usages = vec![KeyUsagePurpose::KeyCertSign, KeyUsagePurpose::CrlSign];
    params.not_before = now - BACKDATE;
    params.not_after = not_after;
    params
}

fn subject(common_name: &str, unit: &str, cluster_id: &str) -> DistinguishedName {
    let mut name = DistinguishedName::new();
    name.push(DnType::OrganizationName, cluster_id);
    name.push(DnType::OrganizationalUnitName, unit);
    name.push(DnType::CommonName, common_name);
    name
}

/// Creates a key and a certificate request. The authority ignores the names in it.
///
/// # Errors
/// When the library fails.
pub(super) fn request() -> Result<(KeyPair, String), PkiError> {
    let key = KeyType::Ecdsa.generate()?;
    let pem = CertificateParams::default().serialize_request(&key)?.pem()?;
    Ok((key, pem))
}

/// Whether the first certificate of a chain names one of the authorities in `ca_pem` as its issuer. A cluster's
/// authority has the cluster's random id in its name, so no other one has it.
#[must_use]
pub fn is_issued_by(chain_pem: &str, ca_pem: &str) -> bool {
    let Ok(leaf) = CertificateDer::from_pem_slice(chain_pem.as_bytes()) else { return false };
    let Ok((_, leaf)) = X509Certificate::from_der(&leaf) else { return false };
    CertificateDer::pem_slice_iter(ca_pem.as_bytes())
        .flatten()
        .any(|ca| X509Certificate::from_der(&ca).is_ok_and(|(_, ca)| ca.subject().as_raw() == leaf.issuer().as_raw()))
}

/// Subject, issuer, names and end of validity (unix milliseconds) of the first certificate in a PEM chain.
///
/// # Errors
/// When there is no readable certificate.
pub fn certificate_details(chain_pem: &str) -> Result<(String, String, Vec<String>, i64), PkiError> {
    let der =
        CertificateDer::from_pem_slice(chain_pem.as_bytes()).map_err(|_| PkiError::Unreadable("the certificate"))?;
    let (_, parsed) = X509Certificate::from_der(&der).map_err(|_| PkiError::Unreadable("the certificate"))?;
    let mut names = Vec::new();
    if let Ok(Some(extension)) = parsed.subject_alternative_name() {
        for name in &extension.value.general_names {
            match name {
                GeneralName::DNSName(name) => names.push((*name).to_owned()),
                GeneralName::IPAddress([a, b, c, d]) => names.push(format!("{a}.{b}.{c}.{d}")),
                GeneralName::IPAddress(bytes) => {
                    if let Ok(octets) = <[u8; 16]>::try_from(*bytes) {
                        names.push(std::net::Ipv6Addr::from(octets).to_string());
                    }
                }
                _ => {}
            }
        }
    }
    let not_after_ms = parsed.validity().not_after.timestamp() * 1000;
    Ok((parsed.subject().to_string(), parsed.issuer().to_string(), names, not_after_ms))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_authority_signs_with_p256_and_sha256() {
        let (authority, _) = Authority::create("mail", "id", OffsetDateTime::UNIX_EPOCH).unwrap();
        assert_eq!(authority.key.algorithm(), &rcgen::PKCS_ECDSA_P256_SHA256);
    }
}
