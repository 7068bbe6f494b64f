//! Cheaper TLS for the simulated nodes, which connect again after each fault. Certificates and signatures are judged as
//! in the product. Only secrecy is given up: nothing listens on a simulated link.

use std::collections::BTreeSet;
use std::sync::Mutex;

use posthouse_simulated_machine::lock;
use rustls::crypto::aws_lc_rs::{cipher_suite, default_provider};
use rustls::crypto::{ActiveKeyExchange, SecureRandom, SharedSecret, SupportedKxGroup};
use rustls::pki_types::{AlgorithmIdentifier, InvalidSignature, SignatureVerificationAlgorithm};
use rustls::{Error, NamedGroup};

/// From the range for private use (RFC 8446 §4.2.7).
const GROUP: NamedGroup = NamedGroup::Unknown(0xFE00);

pub(crate) fn install_provider() {
    let mut provider = default_provider();
    // Processors compute SHA-256 in hardware, and not SHA-384.
    provider.cipher_suites.sort_by_key(|suite| *suite != cipher_suite::TLS13_AES_128_GCM_SHA256);
    provider.kx_groups = vec![Box::leak(Box::new(OpenExchange(provider.secure_random)))];
    let algorithms = &mut provider.signature_verification_algorithms;
    let cached = algorithms.all.iter().map(|&algorithm| -> &dyn SignatureVerificationAlgorithm {
        Box::leak(Box::new(CachedVerifier { algorithm, valid: Mutex::default() }))
    });
    algorithms.all = cached.collect::<Vec<_>>().leak();
    provider.install_default().expect("it is the first");
}

/// A key exchange in which each side sends its half of the secret.
#[derive(Debug)]
struct OpenExchange(&'static dyn SecureRandom);

struct Half([u8; 16]);

impl SupportedKxGroup for OpenExchange {
    fn start(&self) -> Result<Box<dyn ActiveKeyExchange>, Error> {
        let mut half = Half([0; 16]);
        self.0.fill(&mut half.0)?;
        Ok(Box::new(half))
    }

    fn name(&self) -> NamedGroup {
        GROUP
    }
}

impl ActiveKeyExchange for Half {
    fn complete(self: Box<Self>, theirs: &[u8]) -> Result<SharedSecret, Error> {
        Ok(self.0.iter().zip(theirs).map(|(own, their)| own ^ their).collect::<Vec<u8>>().into())
    }

    fn pub_key(&self) -> &[u8] {
        &self.0
    }

    fn group(&self) -> NamedGroup {
        GROUP
    }
}

/// Verifies the signature of each certificate once.
#[derive(Debug)]
struct CachedVerifier {
    algorithm: &'static dyn SignatureVerificationAlgorithm,
    valid: Mutex<BTreeSet<[Vec<u8>; 3]>>,
}

impl SignatureVerificationAlgorithm for CachedVerifier {
    fn verify_signature(&self, key: &[u8], message: &[u8], signature: &[u8]) -> Result<(), InvalidSignature> {
        let (mut valid, signed) = (lock(&self.valid), [signature, key, message].map(<[u8]>::to_vec));
        if !valid.contains(&signed) {
            self.algorithm.verify_signature(key, message, signature)?;
            valid.insert(signed);
        }
        Ok(())
    }

    fn public_key_alg_id(&self) -> AlgorithmIdentifier {
        self.algorithm.public_key_alg_id()
    }

    fn signature_alg_id(&self) -> AlgorithmIdentifier {
        self.algorithm.signature_alg_id()
    }
}
