//! The three fixed changes that a route can make to a header: remove fields, add fields, and hide the client. They leave
//! alone what the client has signed, and keep the number of hops for loop detection.

use std::collections::BTreeSet;

use memchr::memrchr;

use super::address_list::{is_named, value_of};
use super::convert::LINE_BYTES_MAX;
use super::header_fields::{SIGNATURES, fields, is_one_of, name_of};
use super::header_firewall::{earlier_hops, received_by};
use super::header_repair::is_date;
use super::trace_header::note_earlier_hops;

/// Besides all that begin with `Content-`: a message needs these fields, and loop detection reads `Received`.
const PROTECTED: [&[u8]; 4] = [b"received", b"from", b"date", b"mime-version"];
/// These fields differ for each message, or are not for recipients.
const NEVER_ADDED: [&[u8]; 5] = [b"message-id", b"bcc", b"return-path", b"dkim-signature", b"arc-message-signature"];
/// Besides `Received`, these fields only name the client.
const ABOUT_CLIENT: [&[u8]; 5] =
    [b"x-originating-ip", b"x-client-ip", b"x-sender-ip", b"x-mailbox-line", b"x-authentication-warning"];

/// Why a route cannot remove or add a field.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum EditError {
    #[error("remove_headers must have whole names of fields such as X-Mailer, not {0:?}")]
    Name(String),
    #[error(
        "remove_headers cannot have {0}: Received, From, Date and the MIME fields stay; hide_client shortens Received"
    )]
    Protected(String),
    #[error("add_headers must have fields such as \"X-Site: Berlin\", each one line of ASCII, not {0:?}")]
    Field(String),
    #[error("add_headers cannot have {0}, which belongs to each message")]
    NeverAdded(String),
}

#[derive(Clone, Copy, Debug)]
pub struct HeaderEdits<'a> {
    /// Names of fields.
    pub remove: &'a [String],
    /// Whole fields, without line ends. They replace the client's fields of the same name.
    pub add: &'a [String],
    pub hides_client: bool,
}

impl HeaderEdits<'_> {
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.remove.is_empty() && self.add.is_empty() && !self.hides_client
    }

    /// # Errors
    /// The first name or field that is not allowed.
    pub fn check(&self) -> Result<(), EditError> {
        let shown = |text: &str| text.chars().take(100).collect();
        let is_name = |name: &str| {
            (1..=100).contains(&name.len())
                && name.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"-_.".contains(&byte))
        };
        let is_protected =
            |name: &str| is_one_of(name.as_bytes(), &PROTECTED) || name.to_ascii_lowercase().starts_with("content-");
        for name in self.remove {
            if !is_name(name) {
                return Err(EditError::Name(shown(name)));
            } else if is_protected(name) {
                return Err(EditError::Protected(shown(name)));
            }
        }
        for field in self.add {
            let is_line = field.len() <= LINE_BYTES_MAX && field.bytes().all(|byte| matches!(byte, b' '..=b'~'));
            let parts =
                field.split_once(':').filter(|(name, value)| is_line && is_name(name) && !value.trim().is_empty());
            let (name, _) = parts.ok_or_else(|| EditError::Field(shown(field)))?;
            if is_protected(name) || is_one_of(name.as_bytes(), &NEVER_ADDED) {
                return Err(EditError::NeverAdded(shown(name)));
            }
        }
        Ok(())
    }

    /// Edits a stored header, which begins with our `Received`. Also returns the names of the fields that were left
    /// alone because the client has signed them.
    #[must_use]
    pub fn apply(&self, header: &[u8], is_cluster_name: impl Fn(&str) -> bool) -> (Vec<u8>, BTreeSet<String>) {
        let is_removed = |field: &[u8]| {
            self.remove.iter().any(|name| is_named(field, name))
                || self.add.iter().any(|added| name_of(added.as_bytes()).eq_ignore_ascii_case(name_of(field)))
                || (self.hides_client && is_one_of(name_of(field), &ABOUT_CLIENT))
        };
        let signatures = fields(header).filter(|field| is_one_of(name_of(field), &SIGNATURES) && !is_removed(field));
        let (signed, mut spared): (BTreeSet<String>, _) =
            (signatures.flat_map(signed_names).collect(), BTreeSet::new());
        let mut may_change = |field: &[u8]| {
            let found = signed.get(&lower(name_of(field)));
            spared.extend(found.cloned());
            found.is_none()
        };
        let mut edited = Vec::with_capacity(header.len());
        for (number, field) in fields(header).enumerate() {
            if self.hides_client && is_named(field, "received") && (number == 0 || may_change(field)) {
                let by = received_by(field).filter(|name| number == 0 || is_cluster_name(name));
                edited.extend(without_client(field, by));
            } else if !(is_removed(field) && may_change(field)) {
                edited.extend_from_slice(field);
            }
        }
        for field in self.add.iter().map(String::as_bytes).filter(|field| may_change(field)) {
            edited.extend([field, b"\r\n"].concat());
        }
        (edited, spared)
    }
}

/// The names in the tag `h=` of a signature (RFC 6376 §3.5).
fn signed_names(signature: &[u8]) -> impl Iterator<Item = String> {
    let tags = value_of(signature).split(|byte| *byte == b';');
    let lists = tags.filter_map(|tag| tag.trim_ascii().strip_prefix(b"h")?.trim_ascii().strip_prefix(b"="));
    lists.flat_map(|list| list.split(|byte| *byte == b':')).map(lower)
}

fn lower(name: &[u8]) -> String {
    String::from_utf8_lossy(name.trim_ascii()).to_ascii_lowercase()
}

/// A `Received` with its date and its count of hops. Only a field of this cluster, `by`, keeps the server's name.
fn without_client(field: &[u8], by: Option<&str>) -> Vec<u8> {
    let mut short = format!("Received: by {}", by.unwrap_or("hidden.invalid"));
    note_earlier_hops(&mut short, earlier_hops(field));
    [
        short.as_bytes(),
        memrchr(b';', field)
            .filter(|date| is_date(field[date + 1..].trim_ascii()))
            .map_or(b"\r\n", |date| &field[date..]),
    ]
    .concat()
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use super::super::header_firewall::hops;
    use super::*;

    const NONE: HeaderEdits<'_> = HeaderEdits { remove: &[], add: &[], hides_client: false };

    #[test]
    fn a_hidden_client_leaves_the_hops_countable() {
        let header = b"Received: from web17 ([10.0.0.7])\r\n\tby n1 id A (3 earlier hops); 1 Jan 2026 08:00 GMT\r\n\
            Received: by web17 (Postfix); from web17\r\nReceived: from web17 by n2; 1 Jan 2026 07:00 GMT\r\nX-Originating-IP: 10.0.0.7\r\n";
        let (edited, _) = HeaderEdits { hides_client: true, ..NONE }.apply(header, |name| name == "n2");
        let is_ours = |name: &str| name.starts_with('n');
        assert_eq!(hops(&edited, is_ours), hops(header, is_ours));
        assert_eq!(
            String::from_utf8(edited).unwrap(),
            "Received: by n1 (3 earlier hops); 1 Jan 2026 08:00 GMT\r\nReceived: by hidden.invalid\r\nReceived: by n2; 1 Jan 2026 07:00 GMT\r\n"
        );
    }

    #[test]
    fn signed_fields_stay_with_their_signature() {
        let signed = "DKIM-Signature: bh=x-b; h = From :\r\n X-A:Reply-To\r\nX-A: 1\r\n";
        let (remove, add) =
            (["x-a", "X-B", "DKIM-Signature"].map(String::from), ["Reply-To: a@b", "X-C: 4"].map(String::from));
        let edited = |remove| {
            HeaderEdits { remove, add: &add, ..NONE }
                .apply(format!("{signed}X-B: 2\r\nx-c: 3\r\n").as_bytes(), |_| false)
        };
        assert_eq!(
            edited(&remove[..2]),
            (format!("{signed}X-C: 4\r\n").into(), ["reply-to", "x-a"].map(String::from).into())
        );
        assert_eq!(edited(&remove), (b"Reply-To: a@b\r\nX-C: 4\r\n".into(), BTreeSet::new()));
    }

    #[test]
    fn needed_fields_cannot_be_edited() {
        for name in ["received", "From", "DATE", "MIME-Version", "Content-Type", "X-*", "X A", "", "X\r\nFrom"] {
            assert!(HeaderEdits { remove: &[name.to_owned()], ..NONE }.check().is_err(), "{name}");
            assert!(HeaderEdits { add: &[format!("{name}: x")], ..NONE }.check().is_err(), "{name}");
        }
        for field in ["X-A", "X-A: ", "X-A: 1\r\nFrom: b", "X-A: ö", "Bcc: a@b"] {
            assert!(HeaderEdits { add: &[field.to_owned()], ..NONE }.check().is_err(), "{field}");
        }
    }
}
