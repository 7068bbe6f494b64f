//! Rewrites the author of a message for providers that compare it with the login (Microsoft 365 answers `550 5.7.60`).
//! The display name stays, and so does the way to reply: the old addresses go to `Reply-To` and `X-Original-From`.

use memchr::memchr;

use super::Mailbox;
use super::address_list::{ListedMailbox, is_named, listed, mailboxes, value_of};
use super::display_name::with_quoted_name;
use super::header_fields::fields;

/// Mailboxes of one `From` that are read. More are not from a person or device.
const AUTHORS_MAX: usize = 20;
/// Longest display name that is made of an old address.
const NAME_BYTES_MAX: usize = 64;

/// The addresses in the `From` fields of a header.
#[must_use]
pub fn author_addresses(header: &[u8]) -> Vec<Mailbox> {
    listed(header, "from").filter_map(|author| author.mailbox()).take(AUTHORS_MAX).collect()
}

/// Makes `address` the author in a header, a block of whole lines. `reply_to`: the old authors that can receive mail;
/// they are used if the message has no `Reply-To`.
#[must_use]
pub fn rewrite_from(header: &[u8], address: &Mailbox, reply_to: &[Mailbox]) -> Vec<u8> {
    let old: Vec<&[u8]> = fields(header).filter(|field| is_named(field, "from")).collect();
    let first = old.first().map_or(&[][..], |field| value_of(field));
    let quoted = with_quoted_name(first);
    let mut authors = mailboxes(quoted.as_deref().unwrap_or(first));
    // One mailbox, whatever the old field has: Gmail refuses several.
    let author = authors.next().unwrap_or_default();
    let is_one = old.len() == 1 && authors.next().is_none();
    let is_unchanged = is_one && quoted.is_none() && author.mailbox().as_ref() == Some(address);
    let address = address.text();
    let mut rewritten = Vec::with_capacity(header.len() + 256);
    let mut is_written = false;
    for field in fields(header) {
        if is_named(field, "sender") {
            continue;
        }
        if is_unchanged || !is_named(field, "from") {
            rewritten.extend_from_slice(field);
            continue;
        }
        // Several `From` fields become one. Each old value is kept.
        if !std::mem::replace(&mut is_written, true) {
            put_from(&mut rewritten, &author, &address);
        }
        rewritten.extend_from_slice(b"X-Original-From:");
        rewritten.extend_from_slice(value_of(field));
    }
    if old.is_empty() {
        put_from(&mut rewritten, &author, &address);
    }
    if !is_unchanged && !reply_to.is_empty() && !fields(header).any(|field| is_named(field, "reply-to")) {
        let addresses: Vec<String> = reply_to.iter().map(|old| format!("<{}>", old.text())).collect();
        rewritten.extend_from_slice(format!("Reply-To: {}\r\n", addresses.join(",\r\n ")).as_bytes());
    }
    rewritten
}

/// The display name of an author after the change, with its quotes; empty if there is none.
fn display_name(author: &ListedMailbox<'_>) -> Vec<u8> {
    let ListedMailbox { name, comment, address } = *author;
    // Microsoft 365 refuses an `@` outside quotes.
    if !name.is_empty() && (name.starts_with(b"\"") || memchr(b'@', name).is_none()) {
        return name.to_vec();
    }
    let local_part = address.split(|byte| *byte == b'@').next().unwrap_or_default();
    let name = [name, comment, local_part].into_iter().find(|name| !name.is_empty()).unwrap_or_default();
    let is_plain = |byte: &u8| matches!(byte, b' '..=b'~') && !matches!(byte, b'"' | b'\\');
    let name: Vec<u8> = name.iter().copied().filter(is_plain).take(NAME_BYTES_MAX).collect();
    if name.trim_ascii().is_empty() { Vec::new() } else { [b"\"", name.trim_ascii(), b"\""].concat() }
}

fn put_from(out: &mut Vec<u8>, author: &ListedMailbox<'_>, address: &str) {
    let name = display_name(author);
    let space: &[u8] = if name.is_empty() { b"" } else { b" " };
    out.extend([b"From: ", name.as_slice(), space, b"<", address.as_bytes(), b">\r\n"].concat());
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn rewritten(header: &str, reply_to: &[&str]) -> String {
        let reply_to: Vec<Mailbox> = reply_to.iter().map(|address| address.parse().unwrap()).collect();
        let address = "relay@corp.example".parse().unwrap();
        String::from_utf8(rewrite_from(header.as_bytes(), &address, &reply_to)).unwrap()
    }

    #[test]
    fn only_the_address_changes() {
        for (from, expected) in [
            ("scan3@printers.corp.example", "\"scan3\" <relay@corp.example>"),
            ("<scan3@printers.corp.example>", "\"scan3\" <relay@corp.example>"),
            ("Scanner 3 <scan3@corp.example>", "Scanner 3 <relay@corp.example>"),
            ("\"Scan, \\\"3\\\"\" <scan3@corp.example>", "\"Scan, \\\"3\\\"\" <relay@corp.example>"),
            ("=?utf-8?q?M=C3=BCller?= <m@corp.example>", "=?utf-8?q?M=C3=BCller?= <relay@corp.example>"),
            ("a@corp.example <a@corp.example>", "\"a@corp.example\" <relay@corp.example>"),
            ("root@host (Cron Daemon)", "\"Cron Daemon\" <relay@corp.example>"),
            ("A <a@corp.example>, b@corp.example", "A <relay@corp.example>"),
            ("Doe, Jane <jane@corp.example>", "\"Doe, Jane\" <relay@corp.example>"),
            ("Scanner: room 12 <mfp@corp.example>", "\"Scanner: room 12\" <relay@corp.example>"),
            ("relay@corp.example <relay@corp.example>", "\"relay@corp.example\" <relay@corp.example>"),
            ("Scanner", "\"Scanner\" <relay@corp.example>"),
        ] {
            let new = rewritten(&format!("Subject: x\r\nFrom: {from}\r\nTo: y\r\n"), &[]);
            let expected = format!("Subject: x\r\nFrom: {expected}\r\nX-Original-From: {from}\r\nTo: y\r\n");
            assert_eq!(new, expected);
        }
    }

    #[test]
    fn sender_is_removed_and_replies_are_kept() {
        let header = "From: A <a@corp.example>\r\nSender: <b@corp.example>\r\n";
        let new = rewritten(header, &["a@corp.example", "c@corp.example"]);
        assert!(!new.contains("Sender"), "{new}");
        assert!(new.ends_with("Reply-To: <a@corp.example>,\r\n <c@corp.example>\r\n"), "{new}");
        let with_reply_to = rewritten(&format!("{header}Reply-To: d@corp.example\r\n"), &["a@corp.example"]);
        assert!(with_reply_to.ends_with("Reply-To: d@corp.example\r\n"), "{with_reply_to}");
    }

    #[test]
    fn right_author_is_unchanged() {
        let header = "From: Relay <relay@corp.example>\r\nTo: a@corp.example\r\n";
        assert_eq!(rewritten(header, &["relay@corp.example"]), header);
    }

    #[test]
    fn several_fields_become_one() {
        let new = rewritten("From: a@corp.example\r\nFrom: b@corp.example\r\n", &[]);
        assert_eq!(new.matches("\r\nX-Original-From: ").count(), 2, "{new}");
        assert!(new.starts_with("From: \"a\" <relay@corp.example>\r\n"), "{new}");
        assert_eq!(rewritten("To: a\r\n", &[]), "To: a\r\nFrom: <relay@corp.example>\r\n");
    }

    #[test]
    fn authors_are_found() {
        let header = b"From: A (x, y) <a@corp.example>,\r\n \"B, C\" <b@corp.example>; c@corp.example\r\n\
            Sender: d@corp.example\r\n";
        let found: Vec<String> = author_addresses(header).iter().map(Mailbox::text).collect();
        assert_eq!(found, ["a@corp.example", "b@corp.example", "c@corp.example"]);
        assert!(author_addresses(b"From: Scanner\r\nFrom: team:;\r\nFrom: \"a@b.example\r\n").is_empty());
    }

    proptest! {
        #[test]
        fn no_other_address_is_left_in_from(value in "[ab@.\"(),;:<>\\\\ ]{0,40}") {
            let new = rewritten(&format!("From: {value}\r\nTo: x\r\n"), &[]);
            let from: Vec<&str> = new.split("\r\n").take_while(|line| !line.starts_with("X-Original-From")).collect();
            let address: Mailbox = "relay@corp.example".parse().unwrap();
            let header = format!("{}\r\n", from.join("\r\n"));
            prop_assert!(author_addresses(header.as_bytes()).iter().all(|author| *author == address), "{}", new);
            prop_assert!(new.ends_with("To: x\r\n"), "{}", new);
        }
    }
}
