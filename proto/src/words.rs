//! Words that both programs write or read.

/// Why a TLS handshake failed. `posthousectl` knows the remedy by these words.
pub const NEEDS_RSA: &str = "the client needs an RSA certificate";
/// See [`NEEDS_RSA`].
pub const NEEDS_ECDSA: &str = "the client needs an ECDSA certificate";
