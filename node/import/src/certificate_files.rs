//! A server's certificate, its CAs and its key, from files as a CA delivers them: of any kind and in any order. The chain
//! is put in order by names and key identifiers. The cluster checks the key and the dates.

use std::path::{Path, PathBuf};

use posthouse_client::InputError;
use posthouse_proto::problem::{Exit, code};
use rustls::pki_types::CertificateDer;
use rustls::pki_types::pem::PemObject;
use x509_parser::prelude::{FromDer, ParsedExtension, X509Certificate};

use crate::pem_file::{self, refused};
use crate::pfx_file;

pub struct ServerCertificate {
    /// The server's certificate, and then each issuer.
    pub chain_pem: String,
    /// Empty if no file has a key: the cluster may have it from a request.
    pub key_pem: String,
    /// The files that have certificates.
    pub chain_files: Vec<PathBuf>,
    /// The file that has only the key.
    pub key_file: Option<PathBuf>,
}

/// Reads `files`. With the file of a `key`, the keys in PEM files are ignored. `password` is asked for a file that has one.
///
/// # Errors
/// When a file cannot be read, or the files have several keys or not one chain.
pub fn read<'a, E: From<InputError>>(
    files: impl IntoIterator<Item = (&'a Path, &'a [u8])>,
    key: Option<(&Path, &[u8])>,
    password: impl Fn(&Path) -> Result<String, E>,
) -> Result<ServerCertificate, E> {
    let is_key_given = key.is_some();
    let mut keys =
        Vec::from_iter(key.map(|(path, bytes)| pem_file::decrypted_key(path, bytes, &password)).transpose()?);
    let mut links = Vec::new();
    let mut chain_files = Vec::new();
    let mut key_file = None;
    for (path, bytes) in files {
        let blocks = if pem_file::is_pkcs12(bytes) {
            if is_key_given {
                return Err(pem_file::has_own_key(path).into());
            }
            let password = if pfx_file::has_password(bytes) { password(path)? } else { String::new() };
            let (chain, key) = pfx_file::unpack(path, bytes, &password)?;
            keys.push(key);
            pem_file::each_certificate(path, chain.as_bytes())?
        } else {
            let (has_key, has_more) = pem_file::has_key_and_more(path, bytes)?;
            if has_key && !is_key_given {
                keys.push(pem_file::decrypted_key(path, bytes, &password)?);
                if !has_more {
                    key_file = Some(path.to_owned());
                    continue;
                }
            }
            pem_file::each_certificate(path, bytes)?
        };
        chain_files.push(path.to_owned());
        for pem in blocks {
            links.push(Link::parse(path, pem).ok_or_else(|| refused(path, "a certificate is damaged", CHOOSE))?);
        }
        if links.len() > CERTIFICATES_MAX {
            return Err(unusable(format!("they have more than {CERTIFICATES_MAX} certificates")).into());
        }
    }

    let chain_pem = chain(&links)?.into_iter().map(|link| link.pem.as_str()).collect();
    if keys.len() > 1 {
        return Err(unusable("several files have a private key").into());
    }
    Ok(ServerCertificate { chain_pem, key_pem: keys.concat(), chain_files, key_file })
}

/// One certificate, with the facts that give its place in a chain.
struct Link<'a> {
    file: &'a Path,
    pem: String,
    der: Vec<u8>,
    name: String,
    subject: Vec<u8>,
    issuer: Vec<u8>,
    key_id: Option<Vec<u8>>,
    issuer_key_id: Option<Vec<u8>>,
    is_ca: bool,
    not_after_secs: i64,
}

impl<'a> Link<'a> {
    fn parse(file: &'a Path, pem: String) -> Option<Self> {
        let der = CertificateDer::from_pem_slice(pem.as_bytes()).ok()?;
        let (_, parsed) = X509Certificate::from_der(&der).ok()?;
        let mut link = Self {
            file,
            pem,
            der: der.to_vec(),
            name: parsed.subject().to_string(),
            subject: parsed.subject().as_raw().to_vec(),
            issuer: parsed.issuer().as_raw().to_vec(),
            key_id: None,
            issuer_key_id: None,
            is_ca: parsed.is_ca(),
            not_after_secs: parsed.validity().not_after.timestamp(),
        };
        for extension in parsed.extensions() {
            match extension.parsed_extension() {
                ParsedExtension::SubjectKeyIdentifier(id) => link.key_id = Some(id.0.to_vec()),
                ParsedExtension::AuthorityKeyIdentifier(authority) => {
                    link.issuer_key_id = authority.key_identifier.as_ref().map(|id| id.0.to_vec());
                }
                _ => {}
            }
        }
        Some(link)
    }

    fn is_root(&self) -> bool {
        self.subject == self.issuer
    }

    /// RFC 5280 §4.2.1.1: a CA that got a new key keeps its name.
    fn has_issued(&self, other: &Self) -> bool {
        let ids = self.key_id.as_ref().zip(other.issuer_key_id.as_ref());
        self.subject == other.issuer && ids.is_none_or(|(own, wanted)| own == wanted)
    }
}

/// Only repeats and other ways to a root are left out. Any other certificate that does not fit is refused, because it
/// usually takes the place of a CA that is missing.
fn chain<'a>(all: &'a [Link<'a>]) -> Result<Vec<&'a Link<'a>>, InputError> {
    let has_issued_none = |link: &&Link<'_>| all.iter().all(|other| other.is_root() || other.issuer != link.subject);
    let ends = || all.iter().filter(has_issued_none);
    let server = ends().min_by_key(|link| link.is_ca).ok_or_else(|| unusable("no file has a server's certificate"))?;
    // A file that is in order stays as it is, so that importing it again changes nothing.
    if all.windows(2).all(|pair| pair[0].file == pair[1].file && pair[1].has_issued(&pair[0])) {
        return Ok(all.iter().collect());
    }
    if let Some(stray) = ends().find(|link| link.der != server.der) {
        let cause = format!("its certificate \"{}\" is not in the chain of \"{}\"", stray.name, server.name);
        return Err(refused(stray.file, cause, "leave it out, or add the certificate of the CA between the two"));
    }

    let mut chain = vec![server];
    while let Some(&last) = chain.last().filter(|last| !last.is_root()) {
        let unused = || all.iter().filter(|link| chain.iter().all(|used| used.der != link.der));
        // Old devices know only the root that has cross-signed a new root.
        let issuers = unused().filter(|link| link.has_issued(last));
        if let Some(issuer) = issuers.max_by_key(|link| (!link.is_root(), link.not_after_secs)) {
            chain.push(issuer);
        } else if let Some(namesake) = unused().find(|link| link.subject == last.issuer) {
            let cause =
                format!("its certificate \"{}\" has another key than the issuer of \"{}\"", namesake.name, last.name);
            return Err(refused(namesake.file, cause, "get the current chain from the CA"));
        } else {
            break;
        }
    }
    Ok(chain)
}

fn unusable(cause: impl Into<String>) -> InputError {
    InputError::new(Exit::Invalid, code::FILE, "these files cannot be used", cause, CHOOSE)
}

pub(crate) const CHOOSE: &str =
    "use one PFX file, or the files from the CA with the key that was made with the request";
/// Each certificate is compared with all others.
const CERTIFICATES_MAX: usize = 100;

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use std::fs;
    use std::process::Command;

    use tempfile::TempDir;

    use super::*;

    /// `old` is `ca` with another key. `cross` is `root`, signed by `elder`.
    const FILES: &str = r#"
        new() {
            file=$1 name=$2 is_ca=$3; shift 3
            openssl req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -subj /CN=$name \
                -addext basicConstraints=CA:$is_ca -keyout $file.key -out $file.pem "$@"
        }
        new root root TRUE
        new elder elder TRUE
        new ca ca TRUE -CA root.pem -CAkey root.key
        new old ca TRUE -CA root.pem -CAkey root.key -days 900
        new smtp smtp FALSE -CA ca.pem -CAkey ca.key
        new next smtp FALSE -CA ca.pem -CAkey ca.key
        openssl req -x509 -key root.key -subj /CN=root -CA elder.pem -CAkey elder.key -out cross.pem
        cat root.pem smtp.pem ca.pem > mixed.pem
        cat root.pem ca.pem > cas.pem
        openssl x509 -in smtp.pem -outform der -out smtp.cer
        cat smtp.cer smtp.cer > two.cer
        openssl ec -in smtp.key -outform der -out sec1.der
        openssl pkcs8 -topk8 -nocrypt -in smtp.key -outform der -out pkcs8.der
        openssl pkcs8 -topk8 -in smtp.key -passout pass:x -out aes.key
        openssl pkcs8 -topk8 -in smtp.key -passout pass:y -out other.key
        openssl pkcs8 -topk8 -v2 des3 -v2prf hmacWithSHA1 -in smtp.key -passout pass:x -outform der -out des3.der
        printf %s "$(cat smtp.pem)" | cat - ca.pem > joined.pem
        openssl crl2pkcs7 -nocrl -certfile mixed.pem -out text.p7b
        sed s/PKCS7-/CERTIFICATE-/ text.p7b > labelled.p7b
        openssl crl2pkcs7 -nocrl -certfile mixed.pem -outform der -out der.p7b
        openssl crl2pkcs7 -nocrl -out empty.p7b
        echo | openssl cms -sign -nodetach -stream -signer smtp.pem -inkey smtp.key -certfile cas.pem -outform der -out ber.p7b
        openssl pkcs12 -export -in smtp.pem -inkey smtp.key -passout pass:x -iter 1 -out smtp.pfx
    "#;

    fn delivered() -> TempDir {
        let dir = tempfile::tempdir().unwrap();
        let made = Command::new("sh").args(["-ec", FILES]).current_dir(&dir).output().unwrap();
        assert!(made.status.success(), "{made:?}");
        dir
    }

    fn read_named(dir: &TempDir, names: &str) -> Result<ServerCertificate, InputError> {
        let files: Vec<_> = names.split(' ').map(|name| (name, fs::read(dir.path().join(name)).unwrap())).collect();
        let files = files.iter().map(|(name, bytes)| (Path::new(name), bytes.as_slice()));
        read(files, None, |_| Ok("x".to_owned()))
    }

    #[test]
    fn files_of_any_kind_and_order_make_one_chain() {
        crate::needs!("openssl");
        let dir = delivered();
        for (names, expected) in [
            ("root.pem smtp.key smtp.pem ca.pem", "smtp ca root"),
            ("mixed.pem cas.pem smtp.pem smtp.key", "smtp ca root"),
            ("smtp.cer sec1.der", "smtp"),
            ("pkcs8.der der.p7b smtp.cer", "smtp ca root"),
            ("text.p7b smtp.key", "smtp ca root"),
            ("labelled.p7b smtp.key", "smtp ca root"),
            ("ber.p7b smtp.key", "smtp ca root"),
            ("cas.pem smtp.pfx", "smtp ca root"),
            ("old.pem mixed.pem smtp.key", "smtp ca root"),
            ("elder.pem cross.pem mixed.pem smtp.key", "smtp ca cross elder"),
            ("root.pem root.key", "root"),
            ("smtp.pem aes.key", "smtp"),
            ("smtp.pem des3.der", "smtp"),
            ("joined.pem smtp.key", "smtp ca"),
        ] {
            let found = read_named(&dir, names).expect(names);
            let pem = |name| fs::read_to_string(dir.path().join(format!("{name}.pem"))).unwrap();
            assert_eq!(found.chain_pem, expected.split(' ').map(pem).collect::<String>(), "{names}");
            let first = CertificateDer::from_pem_slice(found.chain_pem.as_bytes()).unwrap();
            let key = PemObject::from_pem_slice(found.key_pem.as_bytes()).unwrap();
            let provider = rustls::crypto::aws_lc_rs::default_provider();
            rustls::sign::CertifiedKey::from_der(vec![first], key, &provider).expect(names);
        }
    }

    #[test]
    fn what_does_not_fit_is_refused() {
        crate::needs!("openssl");
        let dir = delivered();
        for (names, words) in [
            ("root.pem smtp.pem smtp.key", "\"CN=root\" is not in the chain of \"CN=smtp\""),
            ("mixed.pem next.pem smtp.key", "next.pem cannot be used"),
            ("smtp.pem old.pem smtp.key", "has another key"),
            ("two.cer smtp.key", "more data"),
            ("empty.p7b smtp.key", "has no certificate"),
            ("smtp.pem other.key", "the password is wrong"),
            ("smtp.key", "no file has a server's certificate"),
            ("smtp.pfx next.key", "several files have a private key"),
            (&["mixed.pem"; 34].join(" "), "more than 100"),
        ] {
            let refusal = read_named(&dir, names).err().expect(names).to_string();
            assert!(refusal.contains(words), "{names}: {refusal}");
        }
        assert_eq!(read_named(&dir, "smtp.pem").unwrap().key_pem, "");
        for name in ["der.p7b", "ber.p7b"] {
            let bytes = fs::read(dir.path().join(name)).unwrap();
            for at in (0..70).chain((70..bytes.len()).step_by(41)) {
                assert!(pem_file::certificates_in(Path::new(name), &bytes[..at]).is_err(), "{name} cut at {at}");
                for octet in [0, 0x80, 0xff] {
                    let mut damaged = bytes.clone();
                    damaged[at] = octet;
                    // It may still be readable, and must not end the program.
                    _ = pem_file::certificates_in(Path::new(name), &damaged);
                }
            }
        }
    }
}
