//! The mailboxes in header fields such as `From` and `To` (RFC 5322 §3.4, with the old syntax of §4.4). Reads what
//! devices and old programs write, and leaves it to the caller what an invalid address means.

use std::borrow::Cow;

use memchr::memchr;

use super::Mailbox;
use super::header_fields::{fields, name_of};

/// The fields whose values are addresses.
pub(super) const ADDRESS_FIELDS: [&[u8]; 15] = [
    b"from",
    b"sender",
    b"to",
    b"cc",
    b"bcc",
    b"reply-to",
    b"resent-from",
    b"resent-sender",
    b"resent-to",
    b"resent-cc",
    b"disposition-notification-to",
    b"return-receipt-to",
    b"errors-to",
    b"mail-followup-to",
    b"mail-reply-to",
];

/// A mailbox as it is written.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct ListedMailbox<'a> {
    /// The display name, with its quotes.
    pub name: &'a [u8],
    /// The text of a comment, which is the name in old messages: `root@host (Cron Daemon)`.
    pub comment: &'a [u8],
    /// The text in place of the address.
    pub address: &'a [u8],
}

impl ListedMailbox<'_> {
    /// The address, if it is valid.
    #[must_use]
    pub fn mailbox(&self) -> Option<Mailbox> {
        Mailbox::parse_utf8(std::str::from_utf8(&self.bare_address()).ok()?).ok()
    }

    /// The text in place of the address, without the comments that RFC 5322 §3.4.1 allows in it.
    #[must_use]
    pub fn bare_address(&self) -> Cow<'_, [u8]> {
        if memchr(b'(', self.address).is_none() || memchr(b'"', self.address).is_some() {
            return self.address.into();
        }
        let mut depth = 0_usize;
        let is_outside = |byte: &u8| {
            let before = depth;
            depth = (depth + usize::from(*byte == b'(')).saturating_sub(usize::from(*byte == b')'));
            before + depth == 0
        };
        self.address.iter().copied().filter(is_outside).collect::<Vec<u8>>().trim_ascii().to_vec().into()
    }
}

/// The mailboxes in all fields of a header that have this name.
pub fn listed<'a>(header: &'a [u8], name: &'a str) -> impl Iterator<Item = ListedMailbox<'a>> {
    fields(header).filter(move |field| is_named(field, name)).flat_map(|field| mailboxes(value_of(field)))
}

pub(super) fn is_named(field: &[u8], name: &str) -> bool {
    name_of(field).eq_ignore_ascii_case(name.as_bytes())
}

/// The text after the colon, with its line end.
pub(super) fn value_of(field: &[u8]) -> &[u8] {
    memchr(b':', field).map_or(&[][..], |colon| &field[colon + 1..])
}

/// The mailboxes in the value of an address field. An unclosed quote or comment contains the rest of the value.
pub fn mailboxes(value: &[u8]) -> impl Iterator<Item = ListedMailbox<'_>> {
    let mailboxes = items(value).filter(|item| item.separator != Some(b':')).map(|item| item.mailbox);
    mailboxes.filter(|one| !one.address.is_empty() || !one.name.is_empty())
}

/// What stands between two separators of an address field: a mailbox, the name of a group, or nothing.
#[derive(Clone, Copy, Debug)]
pub(super) struct ListItem<'a> {
    /// All of it, without the separator.
    pub(super) text: &'a [u8],
    pub(super) mailbox: ListedMailbox<'a>,
    /// Whether it has an opening angle bracket, and a closing angle bracket.
    pub(super) brackets: (bool, bool),
    /// What follows the closing angle bracket.
    pub(super) behind: &'a [u8],
    /// A comma, semicolon or colon; `None` at the end.
    pub(super) separator: Option<u8>,
    pub(super) is_in_group: bool,
}

pub(super) fn items(value: &[u8]) -> impl Iterator<Item = ListItem<'_>> {
    let (mut rest, mut is_in_group) = (value, false);
    std::iter::from_fn(move || {
        let item = (!rest.is_empty()).then(|| first_item(rest, is_in_group))?;
        rest = rest.get(item.text.len() + 1..).unwrap_or_default();
        is_in_group = item.separator == Some(b':') || (is_in_group && item.separator == Some(b','));
        Some(item)
    })
}

fn first_item(value: &[u8], is_in_group: bool) -> ListItem<'_> {
    let (mut is_quoted, mut is_escaped, mut comments) = (false, false, 0_usize);
    // Where the address in angle brackets begins and ends, and the first comment.
    let (mut opened, mut closed, mut comment) = (None, None, None::<(usize, usize)>);
    let mut end = value.len();
    for (at, &byte) in value.iter().enumerate() {
        if std::mem::take(&mut is_escaped) {
            continue;
        }
        match byte {
            b'\\' => is_escaped = is_quoted || comments > 0,
            b'"' if comments == 0 => is_quoted = !is_quoted,
            _ if is_quoted => {}
            b'(' => {
                comments += 1;
                comment = comment.or(Some((at, value.len())));
            }
            b')' if comments > 0 => {
                comments -= 1;
                if let Some((_, last)) = comment.as_mut().filter(|(_, last)| comments == 0 && *last == value.len()) {
                    *last = at;
                }
            }
            _ if comments > 0 => {}
            b'<' if opened.is_none() => opened = Some(at),
            b'>' if opened.is_some() && closed.is_none() => closed = Some(at),
            // Inside angle brackets they belong to a source route.
            b',' | b';' | b':' if opened.is_none() || closed.is_some() => {
                end = at;
                break;
            }
            _ => {}
        }
    }
    let comment = comment.map(|(first, last)| (first, last.min(end)));
    let text = |(first, last): (usize, usize)| value.get(first + 1..last).unwrap_or_default().trim_ascii();
    let mailbox = match opened {
        Some(opened) => ListedMailbox {
            name: value[..opened].trim_ascii(),
            comment: b"",
            address: text((opened, closed.unwrap_or(end))),
        },
        None => {
            let is_behind = |(_, last): &(usize, usize)| memchr(b'@', &value[*last..end]).is_none();
            let before = comment.filter(is_behind).map_or(end, |(first, _)| first);
            ListedMailbox {
                name: b"",
                comment: comment.map(text).unwrap_or_default(),
                address: value[..before].trim_ascii(),
            }
        }
    };
    let behind = &value[closed.map_or(end, |at| at + 1)..end];
    ListItem {
        text: &value[..end],
        mailbox,
        brackets: (opened.is_some(), closed.is_some()),
        behind,
        separator: value.get(end).copied(),
        is_in_group,
    }
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use super::*;

    #[test]
    fn mailboxes_are_found_in_old_and_new_syntax() {
        let header = b"To: A (x, y) <a@corp.example>,\r\n \"B, C\" <b@corp.example>; c@corp.example\r\n\
            Cc: d@corp.example\r\nto: Team: e@corp.example, <@hop:f@corp.example>;\r\n";
        let found: Vec<String> =
            listed(header, "To").map(|one| String::from_utf8(one.address.to_vec()).unwrap()).collect();
        let short: Vec<&str> = found.iter().map(|address| address.trim_end_matches("@corp.example")).collect();
        assert_eq!(short, ["a", "b", "c", "e", "@hop:f"]);
        let names: Vec<&[u8]> = listed(header, "to").map(|one| one.name).collect();
        assert_eq!(names[..2], [&b"A (x, y)"[..], b"\"B, C\""]);
    }

    #[test]
    fn invalid_addresses_are_shown_as_written() {
        for (value, address) in [("Scanner", "Scanner"), ("\"a@b.example", "\"a@b.example"), ("<a b@c>", "a b@c")] {
            let found: Vec<ListedMailbox<'_>> = mailboxes(value.as_bytes()).collect();
            assert_eq!((found.len(), found[0].address), (1, address.as_bytes()));
            assert_eq!(found[0].mailbox(), None);
        }
        assert_eq!(mailboxes(b" team:;, ,").count(), 0);
    }
}
