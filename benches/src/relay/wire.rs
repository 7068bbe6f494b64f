//! TLS, and lines and messages in received octets. Sink and reference share this, so that both have the same cost.

use std::sync::Arc;

use memchr::{memchr, memmem};
use rustls::ServerConfig;
use rustls::pki_types::{CertificateDer, PrivateKeyDer};
use tokio_rustls::TlsAcceptor;

pub(super) fn acceptor(
    certificate: CertificateDer<'static>,
    key: PrivateKeyDer<'static>,
) -> Result<TlsAcceptor, rustls::Error> {
    let config = ServerConfig::builder_with_provider(Arc::new(rustls::crypto::aws_lc_rs::default_provider()))
        .with_safe_default_protocol_versions()?
        .with_no_client_auth()
        .with_single_cert(vec![certificate], key)?;
    Ok(TlsAcceptor::from(Arc::new(config)))
}

/// The length of the next line with its LF, if it is complete.
pub(super) fn line(bytes: &[u8]) -> Option<usize> {
    memchr(b'\n', bytes).map(|at| at + 1)
}

/// The end of the mail data that starts `bytes`: the length of the data and of its end marker.
pub(super) fn end_of_data(bytes: &[u8], looked_at: usize) -> Option<(usize, usize)> {
    // The end marker may be split over two reads.
    let from = looked_at.saturating_sub(4);
    memmem::find(&bytes[from..], b"\r\n.\r\n").map(|at| (from + at + 2, 3))
}
