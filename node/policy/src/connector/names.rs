//! Checks names of objects, certificates and hosts.

/// Longest name of an object, in characters.
pub(super) const NAME_CHARS_MAX: usize = 64;

/// 1 to 64 printable characters without a space at either end, because names appear in logs and tables.
pub(crate) fn is_object_name(name: &str) -> bool {
    let count = name.chars().count();
    (1..=NAME_CHARS_MAX).contains(&count) && name.trim() == name && !name.chars().any(is_unprintable)
}

/// Control characters, and characters that reorder or break text: a name must not be able to forge a log line.
fn is_unprintable(c: char) -> bool {
    c.is_control()
        || matches!(c, '\u{2028}' | '\u{2029}' | '\u{200b}'..='\u{200f}' | '\u{202a}'..='\u{202e}' | '\u{2066}'..='\u{2069}' | '\u{feff}')
}

/// A certificate's name in the cluster, or Exchange's `<I>issuer<S>subject`.
pub(crate) fn is_certificate_name(name: &str) -> bool {
    (1..=1024).contains(&name.chars().count()) && !name.chars().any(char::is_control)
}

/// Labels of letters, digits, `-` and `_`, 1 to 63 octets each, at most 255 in all (RFC 1035 §2.3.4).
pub(crate) fn is_host_name(name: &str) -> bool {
    let label = |label: &str| {
        (1..=63).contains(&label.len())
            && label.bytes().all(|b| b.is_ascii_alphanumeric() || b == b'-' || b == b'_')
            && !label.starts_with('-')
            && !label.ends_with('-')
    };
    name.len() <= 255 && name.split('.').all(label)
}
