//! Makes valid address fields (RFC 5322 §3.4) of what devices and scripts write: addresses without a domain, names
//! without quotes, missing brackets, semicolons between addresses. Providers that parse the header refuse such fields.
//! What has no clear meaning stays as it is.

use std::collections::HashSet;

use memchr::{memchr, memrchr};

use super::Mailbox;
use super::address_list::{ListItem, items};
use super::display_name::{is_phrase, quoted_name};

/// What an item of a list is.
enum Item<'a> {
    /// Valid, or beyond repair.
    Unchanged,
    Empty,
    /// No `@` and no brackets: a user without a domain, or a piece of a name.
    Words,
    /// `is_written_so`: with the name first, and both brackets.
    Named {
        name: &'a [u8],
        address: &'a [u8],
        is_written_so: bool,
    },
}

/// The value of an address field in valid form; `None` if it stays. `domain` completes addresses. `is_recipient` tells a
/// user from a piece of a name: `root, Jane <jane@corp.example>` from `Roe, Jane <jane@corp.example>`.
#[must_use]
pub fn repaired_addresses(value: &[u8], domain: Option<&str>, is_recipient: &dyn Fn(&[u8]) -> bool) -> Option<Vec<u8>> {
    let value = value.trim_ascii();
    if items(value).all(|item| is_valid(&item) && matches!(item.separator, None | Some(b','))) && !value.ends_with(b",")
    {
        return None;
    }
    let mut list = List { domain, ..List::default() };
    let (group_end, mut at) = (memrchr(b';', value), 0);
    // In `Roe, Jane <roe@corp.example>` the recipient is listed already.
    let users = items(value)
        .filter_map(|item| Some(item.mailbox.address[..memchr(b'@', item.mailbox.address)?].to_ascii_lowercase()));
    let listed: HashSet<Vec<u8>> = users.collect();
    let is_recipient = |name: &[u8]| is_recipient(name) && !listed.contains(&name.to_ascii_lowercase());
    for item in items(value) {
        at += item.text.len() + 1;
        let begins_group = item.separator == Some(b':') && !list.is_in_group;
        match classify(&item) {
            Item::Words if item.separator == Some(b':') && item.mailbox.address.eq_ignore_ascii_case(b"mailto") => {
                list.has_changed = true
            }
            Item::Words if begins_group && (at >= value.len() || group_end.is_some_and(|end| end >= at)) => {
                list.begin_group(item.text)
            }
            Item::Words if !is_recipient(item.mailbox.address) && item.separator != Some(b';') => {
                list.undecided.push(item)
            }
            _ if item.separator == Some(b':') => return None,
            Item::Words => {
                list.undecided.push(item);
                list.put_undecided();
            }
            // A group may be empty, and a comma follows its end.
            Item::Empty => list.has_changed |= !matches!(list.out.last(), Some(b':' | b';')),
            Item::Named { name, address, .. } if !name.is_empty() && !list.undecided.is_empty() => {
                let pieces =
                    list.undecided.drain(..).flat_map(|piece| piece.text.iter().copied().chain(piece.separator));
                let name: Vec<u8> = pieces.chain(*b" ").chain(name.iter().copied()).collect();
                list.put_mailbox(&name, address);
            }
            Item::Named { name, address, .. } if !is_valid(&item) => {
                list.put_undecided();
                list.put_mailbox(name, address);
            }
            Item::Named { .. } | Item::Unchanged => {
                list.put_undecided();
                list.put(item.text);
            }
        }
        if item.separator == Some(b';') {
            list.has_changed |= !list.is_in_group;
            list.end_group();
        }
    }
    list.has_changed |= list.is_in_group || value.ends_with(b",");
    list.end_group();
    (list.has_changed && !list.is_unclear).then_some(list.out)
}

/// The value of a `From` with one address as one valid mailbox; `None` if it stays. It gets no address that it did not
/// show before, because the right to send as its author was checked.
pub(super) fn repaired_author(value: &[u8]) -> Option<Vec<u8>> {
    let item = items(value).next().filter(|item| item.separator.is_none() && !is_valid(item))?;
    let Item::Named { name, address, .. } = classify(&item) else { return None };
    parse(address).filter(|mailbox| !mailbox.domain().is_single_label())?;
    Some([&phrase(name), &b"<"[..], address, b">"].concat())
}

fn is_valid(item: &ListItem<'_>) -> bool {
    match classify(item) {
        Item::Unchanged => true,
        Item::Empty | Item::Words => false,
        Item::Named { name, address, is_written_so } => is_written_so && is_phrase(name) && has_at(address),
    }
}

fn classify<'a>(item: &ListItem<'a>) -> Item<'a> {
    let (name, address, behind) = (item.mailbox.name, item.mailbox.address, item.behind.trim_ascii());
    match item.brackets {
        (true, true) if behind.is_empty() || behind.starts_with(b"(") => {
            Item::Named { name, address, is_written_so: true }
        }
        (true, true) if name.is_empty() && !has_at(behind) => {
            Item::Named { name: behind, address, is_written_so: false }
        }
        (true, false) if parse(address).is_some() => Item::Named { name, address, is_written_so: false },
        (true, _) => Item::Unchanged,
        (false, _) if address.is_empty() => Item::Empty,
        (false, _) if !has_at(address) => Item::Words,
        (false, _) => {
            match address.iter().rposition(u8::is_ascii_whitespace).map(|blank| address.split_at(blank + 1)) {
                Some((name, address)) if !has_at(name) && parse(address).is_some() => {
                    Item::Named { name, address, is_written_so: false }
                }
                _ => Item::Unchanged,
            }
        }
    }
}

/// The repaired value so far.
#[derive(Default)]
struct List<'a> {
    domain: Option<&'a str>,
    out: Vec<u8>,
    /// Words that belong to the name of the next mailbox, if that mailbox has a name.
    undecided: Vec<ListItem<'a>>,
    is_in_group: bool,
    has_changed: bool,
    /// A colon belongs neither to a group nor to a name.
    is_unclear: bool,
}

impl List<'_> {
    fn put(&mut self, text: &[u8]) {
        match self.out.last() {
            None => {}
            Some(b':') => self.out.push(b' '),
            Some(_) => self.out.extend_from_slice(b",\r\n "),
        }
        self.out.extend_from_slice(text.trim_ascii());
    }

    fn put_undecided(&mut self) {
        for item in std::mem::take(&mut self.undecided) {
            self.is_unclear |= item.separator == Some(b':');
            self.put_mailbox(item.mailbox.comment, item.mailbox.address);
        }
    }

    fn put_mailbox(&mut self, name: &[u8], address: &[u8]) {
        self.has_changed = true;
        let completed = match self.domain {
            Some(domain) if !has_at(address) => [address, b"@", domain.as_bytes()].concat(),
            _ => address.to_vec(),
        };
        let is_user = parse(&completed).is_some()
            && !address.eq_ignore_ascii_case(b"undisclosed-recipients")
            && !address.starts_with(b"=?")
            && !address.starts_with(b"\"");
        if has_at(address) || is_user || self.domain.is_none() {
            return self.put(&[&phrase(name), &b"<"[..], &completed, b">"].concat());
        }
        // A name alone, such as `Undisclosed Recipients`, becomes an empty group.
        let name = phrase(&[name, address].join(&b' '));
        if !name.is_empty() && !self.is_in_group {
            self.put(&[&name, &b":;"[..]].concat());
        }
    }

    fn begin_group(&mut self, name: &[u8]) {
        self.put_undecided();
        self.has_changed |= !is_phrase(name);
        self.put(&[phrase(name).trim_ascii_end(), b":"].concat());
        self.is_in_group = true;
    }

    fn end_group(&mut self) {
        self.put_undecided();
        self.out.extend(std::mem::take(&mut self.is_in_group).then_some(b';'));
    }
}

/// A valid display name with a space behind it, or nothing.
fn phrase(name: &[u8]) -> Vec<u8> {
    match name.trim_ascii() {
        b"" => Vec::new(),
        name if is_phrase(name) => [name, b" "].concat(),
        name => quoted_name(name),
    }
}

fn parse(address: &[u8]) -> Option<Mailbox> {
    Mailbox::parse_utf8(std::str::from_utf8(address).ok()?).ok()
}

fn has_at(text: &[u8]) -> bool {
    memchr(b'@', text).is_some()
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn repaired(value: &str) -> Option<String> {
        let repaired = repaired_addresses(value.as_bytes(), Some("corp.example"), &|name| name == b"root")?;
        Some(String::from_utf8(repaired).unwrap().replace("\r\n", ""))
    }

    #[test]
    fn broken_lists_become_valid() {
        for (value, expected) in [
            ("root", "<root@corp.example>"),
            ("ops, backup (Night shift), Admin <adm>", "\"ops, backup (Night shift), Admin\" <adm@corp.example>"),
            ("ops, backup (Night shift)", "<ops@corp.example>, Night shift <backup@corp.example>"),
            (
                "Roe, Richard <a@x.example>, Doe,J. <b@x.example>",
                "\"Roe, Richard\" <a@x.example>, \"Doe, J.\" <b@x.example>",
            ),
            ("root, Richard <a@x.example>", "<root@corp.example>, Richard <a@x.example>"),
            ("root, Jane <root@corp.example>", "\"root, Jane\" <root@corp.example>"),
            ("Room: 2 <a@x.example>", "\"Room: 2\" <a@x.example>"),
            ("a@x.example <a@x.example>", "\"a@x.example\" <a@x.example>"),
            ("a@x.example; b@x.example;", "a@x.example, b@x.example"),
            (",a@x.example,,", "a@x.example"),
            (
                "<a@x.example> UPS, Jane Doe b@x.example, Z <c@x.example",
                "UPS <a@x.example>, Jane Doe <b@x.example>, Z <c@x.example>",
            ),
            ("mailto:a@x.example", "a@x.example"),
            ("team: ops, a@x.example;", "team: <ops@corp.example>, a@x.example;"),
            ("undisclosed-recipients:", "undisclosed-recipients:;"),
            ("Undisclosed Recipients", "Undisclosed Recipients :;"),
            ("undisclosed-recipients", "undisclosed-recipients :;"),
            ("<>", ""),
        ] {
            assert_eq!(repaired(value).as_deref(), Some(expected), "{value}");
            assert_eq!(repaired(expected), None, "{expected}");
        }
    }

    #[test]
    fn valid_and_unclear_lists_stay() {
        for value in [
            "",
            "\"a b\"@x.example",
            "a@[IPv6:::1]",
            "A <a@x.example> (b, c)",
            "t: a@x.example;, b@x.example",
            "<a@x.example> <b@x.example>",
        ] {
            assert_eq!(repaired(value), None, "{value}");
        }
    }

    #[test]
    fn an_author_gets_no_new_address() {
        for (value, expected) in [
            ("<ups@corp.example> UPS Room 2", Some("UPS Room 2 <ups@corp.example>")),
            ("Zabbix <zabbix@corp.example", Some("Zabbix <zabbix@corp.example>")),
            ("boss, a@corp.example", None),
            ("a@corp.example <boss>", None),
        ] {
            assert_eq!(repaired_author(value.as_bytes()).as_deref(), expected.map(str::as_bytes), "{value}");
        }
    }

    proptest! {
        #[test]
        fn no_address_is_lost(value in "(a@x\\.example|root|Roe|[,;:<> ]){0,12}") {
            let count = |text: &str| text.matches("a@x.example").count();
            prop_assert!(repaired(&value).is_none_or(|repaired| count(&repaired) == count(&value)));
        }
    }
}
