//! TLS for servers inside the test, with self-signed certificates or those of an authority of the test.

use std::io::{Read, Result, Write};
use std::net::TcpStream;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::Arc;

use rustls::crypto::aws_lc_rs::default_provider;
use rustls::pki_types::pem::PemObject as _;
use rustls::pki_types::{CertificateDer, PrivateKeyDer};
use rustls::{ServerConfig, ServerConnection, StreamOwned};

/// A certificate with its key, in files and ready for use.
#[derive(Clone)]
pub struct TlsServer {
    /// PEM; clients must trust it.
    pub certificate: PathBuf,
    /// PEM.
    pub key: PathBuf,
    config: Arc<ServerConfig>,
}

/// An authority that signs certificates.
pub struct TestAuthority {
    /// PEM.
    pub certificate: PathBuf,
    key: PathBuf,
}

impl TestAuthority {
    /// Makes it in `dir`.
    pub fn new(dir: &Path) -> Self {
        let [certificate, key] = ["ca.crt", "ca.key"].map(|name| dir.join(name));
        make(&["-subj", "/CN=Test authority"], [&certificate, &key], None);
        Self { certificate, key }
    }
}

/// Makes a certificate for 30 days with a new key. They begin now, unless the seconds until their end are given.
fn make(args: &[&str], [certificate, key]: [&Path; 2], ends_in_secs: Option<i64>) {
    let mut openssl = Command::new(if ends_in_secs.is_some() { "faketime" } else { "openssl" });
    if let Some(secs) = ends_in_secs {
        openssl.args(["-f", &format!("{:+}", secs - 30 * 86_400), "openssl"]);
    }
    let made = openssl
        .args(["req", "-x509", "-newkey", "rsa:2048", "-nodes", "-days", "30"])
        .args(args)
        .arg("-keyout")
        .arg(key)
        .arg("-out")
        .arg(certificate)
        .output()
        .expect("openssl runs");
    assert!(made.status.success(), "{}", String::from_utf8_lossy(&made.stderr));
}

impl TlsServer {
    /// Makes a self-signed certificate for 127.0.0.1 and localhost in `dir`.
    pub fn new(dir: &Path) -> Self {
        Self::made(dir, "server", "IP:127.0.0.1,DNS:localhost", None, None)
    }

    /// Makes a certificate for `names` in `dir`, self-signed or by an authority. The first name is that of its files.
    pub fn named(dir: &Path, names: &[&str], authority: Option<&TestAuthority>) -> Self {
        Self::made(dir, names[0], &dns_names(names), authority, None)
    }

    /// As [`Self::named`], for a certificate that ends in so many seconds. It needs faketime.
    pub fn ending_in(secs: i64, dir: &Path, names: &[&str], authority: &TestAuthority) -> Self {
        Self::made(dir, names[0], &dns_names(names), Some(authority), Some(secs))
    }

    fn made(dir: &Path, file: &str, names: &str, authority: Option<&TestAuthority>, ends_in_secs: Option<i64>) -> Self {
        let [certificate, key] = ["crt", "key"].map(|end| dir.join(format!("{file}.{end}")));
        let names = format!("subjectAltName={names}");
        let own = ["-subj", "/CN=provider.example", "-addext", &names, "-addext", "basicConstraints=critical,CA:FALSE"];
        let signer = authority.map(|one| [&one.certificate, &one.key].map(|file| file.to_str().unwrap()));
        let signed = signer.map(|[certificate, key]| ["-CA", certificate, "-CAkey", key]);
        make(&[&own[..], signed.as_ref().map_or(&[], |args| &args[..])].concat(), [&certificate, &key], ends_in_secs);
        Self::of(certificate, key)
    }

    /// Makes a certificate for provider.example as `openssl req -x509` does with these further arguments.
    pub fn as_openssl_makes(dir: &Path, file: &str, args: &[&str]) -> Self {
        let [certificate, key] = ["crt", "key"].map(|end| dir.join(format!("{file}.{end}")));
        make(&[&["-subj", "/CN=provider.example"], args].concat(), [&certificate, &key], None);
        Self::of(certificate, key)
    }

    pub fn of(certificate: PathBuf, key: PathBuf) -> Self {
        let _ = default_provider().install_default();
        let chain = vec![CertificateDer::from_pem_file(&certificate).unwrap()];
        let private_key = PrivateKeyDer::from_pem_file(&key).unwrap();
        let config = ServerConfig::builder_with_provider(default_provider().into())
            .with_safe_default_protocol_versions()
            .unwrap()
            .with_no_client_auth()
            .with_single_cert(chain, private_key)
            .unwrap();
        Self { certificate, key, config: Arc::new(config) }
    }

    /// The data of a TLSA record `3 1 1` for this server (RFC 6698 §2.1): the SHA-256 of its public key.
    pub fn key_sha256(&self) -> String {
        let hashed = "openssl pkey -in \"$1\" -pubout -outform DER | sha256sum";
        let output = Command::new("sh").args(["-c", hashed, "sh"]).arg(&self.key).output().unwrap();
        String::from_utf8(output.stdout).unwrap()[..64].to_owned()
    }

    /// Answers a client's handshake, with the first bytes that are read or written.
    pub fn accept(&self, stream: TcpStream) -> StreamOwned<ServerConnection, TcpStream> {
        StreamOwned::new(ServerConnection::new(Arc::clone(&self.config)).unwrap(), stream)
    }
}

fn dns_names(names: &[&str]) -> String {
    names.iter().map(|name| format!("DNS:{name}")).collect::<Vec<_>>().join(",")
}

/// A connection in clear text or with TLS.
pub trait Talk: Read + Write {
    /// Reads a line without its end. Nothing behind it is read, because a TLS handshake may follow.
    fn line(&mut self) -> Result<String> {
        let mut line = Vec::new();
        let mut byte = [0];
        while !line.ends_with(b"\n") {
            self.read_exact(&mut byte)?;
            line.push(byte[0]);
        }
        Ok(String::from_utf8_lossy(&line).trim_end().to_owned())
    }

    /// Writes a line and its end.
    fn say(&mut self, line: &str) -> Result<()> {
        self.write_all(format!("{line}\r\n").as_bytes())?;
        self.flush()
    }
}

impl<T: Read + Write> Talk for T {}
