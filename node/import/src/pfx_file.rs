//! Certificate and key of a PKCS#12 file (`.pfx`, `.p12`), which Windows and many CAs write.

use std::path::Path;

use p12_keystore::error::Error;
use p12_keystore::{Certificate, CertificateBag, Pkcs12Archive, PrivateKeyBag};
use posthouse_client::InputError;

use crate::pem_file::{pem, refused};

/// The chain and the private key as PEM.
///
/// # Errors
/// When the password is missing or wrong, or the file does not have one key with its certificate.
pub fn unpack(path: &Path, bytes: &[u8], password: &str) -> Result<(String, String), InputError> {
    let archive = Pkcs12Archive::from_pkcs12(bytes, password).map_err(|error| match error {
        Error::MacError(_) => refused(path, "the password is wrong", "try again with the right one"),
        other => {
            refused(path, other.to_string(), "openssl pkcs12 -nodes -in FILE -out FILE.pem, then import that file")
        }
    })?;
    let [key] = archive.keys.as_slice() else {
        let cause = format!("it has {} private keys, and should have one", archive.keys.len());
        return Err(refused(path, cause, "export the certificate again, with its private key"));
    };
    let Some(own) = own_certificate(key, &archive.certs) else {
        let cause = "it has no certificate for its private key";
        return Err(refused(path, cause, "export the certificate again, with its private key"));
    };
    let chain = chain(own, &archive.certs).into_iter().map(|certificate| pem("CERTIFICATE", certificate.as_der()));
    Ok((chain.collect(), pem("PRIVATE KEY", key.key.as_der())))
}

/// Whether the file cannot be opened without a password.
pub fn has_password(bytes: &[u8]) -> bool {
    Pkcs12Archive::from_pkcs12(bytes, "").is_err()
}

/// The certificate with the same id as the key, or the only one.
fn own_certificate<'a>(key: &PrivateKeyBag, all: &'a [CertificateBag]) -> Option<&'a Certificate> {
    let id = key.local_key_id.as_ref().map(|id| id.0.as_slice());
    let same = all.iter().find(|bag| id.is_some() && bag.local_key_id.as_deref() == id);
    match (same, all) {
        (Some(bag), _) | (None, [bag]) => Some(&bag.cert),
        (None, _) => None,
    }
}

/// The server's certificate, and each time the one that issued the last, up to one that issued itself.
fn chain<'a>(own: &'a Certificate, all: &'a [CertificateBag]) -> Vec<&'a Certificate> {
    let mut chain = vec![own];
    while let Some(last) = chain.last().filter(|last| last.subject() != last.issuer()) {
        let next =
            all.iter().map(|bag| &bag.cert).find(|next| next.subject() == last.issuer() && !chain.contains(next));
        match next {
            Some(next) => chain.push(next),
            None => break,
        }
    }
    chain
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use std::process::Command;

    use base64::Engine;
    use base64::engine::general_purpose::STANDARD;

    use super::*;

    #[test]
    fn files_of_old_and_new_programs_are_unpacked() {
        crate::needs!("openssl");
        let made = rcgen::generate_simple_self_signed(["smtp.corp.example".to_owned()]).unwrap();
        let other = rcgen::generate_simple_self_signed(["other.example".to_owned()]).unwrap();
        let (certificate, key) = (made.cert.pem().replace("\r\n", "\n"), made.signing_key.serialize_pem());
        let dir = tempfile::tempdir().unwrap();
        let file = |name: &str| dir.path().join(name);
        std::fs::write(file("in.pem"), format!("{certificate}{}{key}", other.cert.pem())).unwrap();
        // Windows Server 2016 and older write 3DES; openssl needs no legacy provider for that.
        let old = "-keypbe PBE-SHA1-3DES -certpbe PBE-SHA1-3DES -macalg sha1";
        for more in ["", old, "-nomac"] {
            let target = file("out.pfx");
            let words = more.split(' ').filter(|word| !word.is_empty());
            let mut openssl = Command::new("openssl");
            openssl.args(["pkcs12", "-export", "-passout", "pass:Größe 12"]).args(words);
            let done = openssl.arg("-in").arg(file("in.pem")).arg("-out").arg(&target).output().unwrap();
            assert!(done.status.success(), "{}", String::from_utf8_lossy(&done.stderr));
            let bytes = std::fs::read(&target).unwrap();
            let (chain, found) = unpack(&target, &bytes, "Größe 12").unwrap();
            assert_eq!(chain, certificate, "{more}: a certificate that is not in the chain stays out");
            assert_eq!(found.lines().collect::<String>(), key.lines().collect::<String>(), "{more}");
            assert!(unpack(&target, &bytes, "x").is_err(), "{more}");
        }
        assert!(unpack(&file("x"), b"\x30\x03\x02\x01\x03", "Größe 12").is_err());
    }

    /// `openssl pkcs12 -export -legacy`, as OpenSSL 1 and Java 8 do: RC2 for the certificate, 3DES for the key. Newer
    /// machines lack that provider.
    const OLD: &str = "\
        MIIDkgIBAzCCA1gGCSqGSIb3DQEHAaCCA0kEggNFMIIDQTCCAjcGCSqGSIb3DQEHBqCCAigwggIkAgEAMIICHQYJKoZIhvcNAQcB\
        MBwGCiqGSIb3DQEMAQYwDgQI7INLLfRoJD4CAggAgIIB8PGVJ3EXRDlE7IZp8kuY/dDjmU1OAbKWtwTuOTUKlCerPkKXLIZcIZSK\
        KoouaIkofBmra/jw5/kudc4t0e9oZTOpSHN6RluC3IeYRA9Q8fCXlPk33sI8y+jCYQVRw7J4Rcz+OmFPNSbJcXTMtl3tD4ele2ZX\
        pwy5wR4KjiFlaxMddE3EFF2WKAwipk3HEI1nMAu2NHcpmUhHF5s6npzFTOCS9LdDT50mygr/0icTF4OHj4WN4YNBpfaJTPfHgOfZ\
        78P4NT9DjpbGVs5UaqqTmY2BDuP8e9AjXIz9obU+A2ccFwWTPmKsUUyjhF1UylxEnGtNVciUPW/sYi/+S56cZXIdNv9hGPSFFBO5\
        aDxHzVxYaYCSNTssGaaSf74wF/2WnPxPgeHCxwMiSxO8BAwWlsga3oTHm4nQCT9dsVo4qcB1IgYCAMW65ljwzY32EYDsEBZod77j\
        865tVJ6fR1p0hFaQPS+dpGNe4OxeXXyO2U3kJlxxqLc081AQDjeOVLSVGPQ12tbR1ezl7Tu/KSu9cMiJchJXc7XsjCqXWCC+vCV6\
        PcSdiz37Sng/34sTFeZ+5Sfi6FlCiDtYZSV1bGFNwn4sFZKNSJC7eGBgQRDK/Eh648OLnwTCpiJGZrjiKfB69Uk2c8g8qLwEDMj2\
        JyEgCtEwggECBgkqhkiG9w0BBwGggfQEgfEwge4wgesGCyqGSIb3DQEMCgECoIG0MIGxMBwGCiqGSIb3DQEMAQMwDgQIg7dFsKOu\
        NxsCAggABIGQGu70Q9AmfPg8nkIFELzM8yShe0uOgetC3RN/SyQ8S01bZG1uIOtHxET5kpaY54U32olgjKVVNrHUykmTM/aL1YrB\
        dgvYfAKqjMPDuuyqYK/VcfbSUyfGs1ZEU/Ofn+F+GRkP0Gb/Cgb/OuKyfrxifU3D1S0hQraK/vxBcWWzunI4xN5hZjGSQp7n8uIl\
        cizZMSUwIwYJKoZIhvcNAQkVMRYEFN7tIsvMYAqSf34h1+XsUcWz75KMMDEwITAJBgUrDgMCGgUABBQudO+jF923xf+NhVE2yJxp\
        +XVwmwQIUyJULZkLkT8CAggA";

    #[test]
    fn a_file_with_rc2_is_unpacked() {
        let bytes = STANDARD.decode(OLD).unwrap();
        let (chain, key) = unpack(Path::new("old.pfx"), &bytes, "secret").unwrap();
        assert_eq!((chain.matches("BEGIN").count(), key.matches("BEGIN PRIVATE KEY").count()), (1, 1));
        // A damaged file is refused, and never ends the program.
        for at in (0..bytes.len()).step_by(7) {
            let mut damaged = bytes.clone();
            damaged[at] ^= 0x55;
            let _ = unpack(Path::new("old.pfx"), &damaged[..bytes.len() - at % 3], "secret");
        }
    }
}
