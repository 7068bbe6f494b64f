//! Creates certificates for devices that the cluster's own authority signs.

use posthouse_policy::state::{Certificate, SecretName};
use time::OffsetDateTime;

use crate::pki::{Authority, DataKey, KeyType, PkiError, certificate_details};

/// Creates the certificate `name` for the host names and addresses in `names`, with a new private key, which is sealed.
///
/// # Errors
/// When a name is neither a host name nor an address, or the key cannot be sealed.
pub fn issue_certificate(
    authority: &Authority,
    data_key: &DataKey,
    name: &str,
    names: &[String],
    key_type: KeyType,
    now: OffsetDateTime,
) -> Result<Certificate, PkiError> {
    let issued = authority.issue_server(names, key_type, now)?;
    let (subject, issuer, names, not_after_ms) = certificate_details(&issued.chain_pem)?;
    Ok(Certificate {
        name: name.to_owned(),
        sealed_key: data_key.seal(&SecretName::Certificate { name }.context(), &issued.key_der)?,
        chain_pem: issued.chain_pem,
        names,
        subject,
        issuer,
        not_after_ms,
    })
}
