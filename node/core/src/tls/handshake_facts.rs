//! What rustls tells only the callbacks of a handshake: which server certificate it chose, and whether the client
//! proved that it has the key of its own. Connections share the callbacks, so the facts of each handshake are kept
//! beside its task.

use std::cell::RefCell;
use std::sync::Arc;

use rustls::pki_types::CertificateDer;
use rustls::sign::CertifiedKey;

tokio::task_local! {
    static FACTS: RefCell<HandshakeFacts>;
}

/// Facts of one handshake.
#[derive(Debug, Default)]
pub struct HandshakeFacts {
    server_key: Option<Arc<CertifiedKey>>,
    /// Whether the client's certificate is its own. Otherwise it is only a copy of public data.
    pub client_is_proven: bool,
}

impl HandshakeFacts {
    /// The certificate that the server presented.
    #[must_use]
    pub fn server_certificate(&self) -> Option<&CertificateDer<'static>> {
        self.server_key.as_ref()?.cert.first()
    }

    /// The type of its key.
    #[must_use]
    pub fn server_key_type(&self) -> Option<rustls::SignatureAlgorithm> {
        Some(self.server_key.as_ref()?.key.algorithm())
    }
}

/// Runs a handshake and returns its facts with its result.
pub async fn with_handshake_facts<F: Future>(handshake: F) -> (F::Output, HandshakeFacts) {
    let observed = async {
        let result = handshake.await;
        (result, FACTS.with(RefCell::take))
    };
    FACTS.scope(RefCell::default(), observed).await
}

/// Records a fact. Without [`with_handshake_facts`] it is lost, and a client's certificate counts for nothing.
fn note(change: impl FnOnce(&mut HandshakeFacts)) {
    let _ = FACTS.try_with(|facts| change(&mut facts.borrow_mut()));
}

pub(super) fn note_server_key(key: &Arc<CertifiedKey>) {
    note(|facts| facts.server_key = Some(Arc::clone(key)));
}

pub(super) fn note_client_is_proven() {
    note(|facts| facts.client_is_proven = true);
}

/// [`with_handshake_facts`] for a handshake in memory.
#[cfg(test)]
pub(super) fn sync_with_handshake_facts<T>(handshake: impl FnOnce() -> T) -> (T, HandshakeFacts) {
    FACTS.sync_scope(RefCell::default(), || (handshake(), FACTS.with(RefCell::take)))
}
