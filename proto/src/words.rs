//! Words that both programs write or read.

/// In quotes where the shell needs them (POSIX Shell 2.2).
#[must_use]
pub fn quoted(word: &str) -> String {
    let plain = |c: char| c.is_ascii_alphanumeric() || "-_./:,=@%+".contains(c);
    if !word.is_empty() && word.chars().all(plain) {
        return word.to_owned();
    }
    format!("'{}'", word.replace('\'', r"'\''"))
}

/// Why a TLS handshake failed. `posthousectl` knows the remedy by these words.
pub const NEEDS_RSA: &str = "the client needs an RSA certificate";
/// See [`NEEDS_RSA`].
pub const NEEDS_ECDSA: &str = "the client needs an ECDSA certificate";
