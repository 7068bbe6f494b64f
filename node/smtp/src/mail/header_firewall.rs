//! The header firewall, as in Exchange. It removes `X-MS-Exchange-Organization-*` and `X-MS-Exchange-Forest-*`, which
//! only Exchange servers may write, and, without the right `accept_headers_routing`, `Received` and `Resent-*`.
//! `Received` fields of this cluster always stay, because they show mail loops. Hops are counted before anything is
//! removed.

use memchr::memmem;

use super::header_fields::{fields, name_of};
use super::trace_header::EARLIER_HOPS;

/// The number of fields removed.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Stripped {
    /// `X-MS-Exchange-Organization-*` and `X-MS-Exchange-Forest-*`.
    pub organization: u32,
    /// `Received` and `Resent-*`.
    pub routing: u32,
    /// Hops that the removed fields recorded.
    pub hops: u32,
}

/// Hops recorded in `Received` fields.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct Hops {
    /// Hops of this cluster.
    pub(super) local: u32,
    /// Hops whose own fields were removed earlier.
    pub(super) earlier: u32,
}

/// Prefixes, in lower case, of fields that are never accepted from outside.
const ORGANIZATION: [&[u8]; 2] = [b"x-ms-exchange-organization-", b"x-ms-exchange-forest-"];

/// Removes fields from `header`, a block of whole lines. `keep_routing` is the right `accept_headers_routing`.
/// `is_ours` gets the name after `by` (RFC 5321 §4.4) and returns whether it is a name of this cluster.
#[must_use]
pub fn strip(header: Vec<u8>, keep_routing: bool, is_ours: impl Fn(&str) -> bool) -> (Vec<u8>, Stripped) {
    let mut stripped = Stripped::default();
    let keeps = |field: &[u8]| keep_routing || is_local_hop(field, &is_ours);
    for field in fields(&header) {
        match field_kind(field) {
            Kind::Organization => stripped.organization += 1,
            Kind::Routing if !keeps(field) => {
                stripped.routing += 1;
                if is_received(field) {
                    stripped.hops = stripped.hops.saturating_add(earlier_hops(field)).saturating_add(1);
                }
            }
            Kind::Routing | Kind::Other => {}
        }
    }
    // The usual case: nothing to remove, nothing copied.
    if stripped == Stripped::default() {
        return (header, stripped);
    }
    let stays = |field: &&[u8]| match field_kind(field) {
        Kind::Organization => false,
        Kind::Routing => keeps(field),
        Kind::Other => true,
    };
    let kept: Vec<&[u8]> = fields(&header).filter(stays).collect();
    (kept.concat(), stripped)
}

/// Counts the hops in `Received` fields. For `is_ours` see [`strip`].
#[must_use]
pub(super) fn hops(header: &[u8], is_ours: impl Fn(&str) -> bool) -> Hops {
    let mut hops = Hops::default();
    for field in fields(header).filter(|field| is_received(field)) {
        hops.local += u32::from(is_local_hop(field, &is_ours));
        hops.earlier = hops.earlier.saturating_add(earlier_hops(field));
    }
    hops
}

fn is_received(field: &[u8]) -> bool {
    name_of(field).eq_ignore_ascii_case(b"received")
}

fn is_local_hop(field: &[u8], is_ours: impl Fn(&str) -> bool) -> bool {
    is_received(field) && received_by(field).is_some_and(is_ours)
}

/// The number of removed hops that a Posthouse cluster noted in its own field.
pub(super) fn earlier_hops(field: &[u8]) -> u32 {
    let Some(end) = memmem::find(field, EARLIER_HOPS.as_bytes()) else { return 0 };
    let number = field[..end].rsplit(|byte| *byte == b'(').next().and_then(|text| std::str::from_utf8(text).ok());
    number.and_then(|text| text.parse().ok()).unwrap_or(0)
}

enum Kind {
    Organization,
    Routing,
    Other,
}

fn field_kind(field: &[u8]) -> Kind {
    let name = name_of(field);
    let begins = |prefix: &[u8]| name.get(..prefix.len()).is_some_and(|head| head.eq_ignore_ascii_case(prefix));
    if ORGANIZATION.into_iter().any(begins) {
        Kind::Organization
    } else if name.eq_ignore_ascii_case(b"received") || begins(b"resent-") {
        Kind::Routing
    } else {
        Kind::Other
    }
}

/// The name after `by`, outside comments.
pub(super) fn received_by(field: &[u8]) -> Option<&str> {
    let value = &field[field.iter().position(|byte| *byte == b':')? + 1..];
    let mut depth = 0_u32;
    let mut words = value.split(|byte| byte.is_ascii_whitespace()).filter(|word| !word.is_empty());
    while let Some(word) = words.next() {
        let is_by = depth == 0 && word.eq_ignore_ascii_case(b"by");
        for byte in word {
            match byte {
                b'(' => depth = depth.saturating_add(1),
                b')' => depth = depth.saturating_sub(1),
                _ => {}
            }
        }
        if is_by {
            let name = words.next()?;
            let end = name.iter().position(|byte| matches!(byte, b'(' | b';')).unwrap_or(name.len());
            return std::str::from_utf8(&name[..end]).ok();
        }
    }
    None
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use proptest::prelude::*;

    use super::*;
    use crate::mail::trace_header::{ReceivedInfo, TransferProtocol, received};

    const HEADER: &str = "Received: from a\r\n\tby relay.example; x\r\nreceived : from (by relay.example) c\r\n by \
        MX.Other.Example(x)\r\nX-MS-Exchange-Organization-AuthAs: Internal\r\n\tfolded\r\nSubject: one\r\n two\r\n\
        x-ms-exchange-forest-x: y\r\nResent-From: <a@b>\r\nX-MS-Exchange-CrossTenant-Id: stays\r\nX-Received: stays\r\n\r\n";

    fn names(header: &[u8]) -> Vec<String> {
        fields(header).map(|field| String::from_utf8(name_of(field).to_vec()).unwrap()).collect()
    }

    #[test]
    fn internal_and_routing_fields_are_removed() {
        let nobody = |_: &str| false;
        let (kept, stripped) = strip(HEADER.into(), true, nobody);
        assert_eq!(stripped, Stripped { organization: 2, routing: 0, hops: 0 });
        let all = ["Received", "received", "Subject", "Resent-From", "X-MS-Exchange-CrossTenant-Id", "X-Received", ""];
        assert_eq!(names(&kept), all);
        let (kept, stripped) = strip(HEADER.into(), false, nobody);
        assert_eq!(stripped, Stripped { organization: 2, routing: 3, hops: 2 });
        assert_eq!(
            String::from_utf8(kept).unwrap(),
            "Subject: one\r\n two\r\nX-MS-Exchange-CrossTenant-Id: stays\r\nX-Received: stays\r\n\r\n"
        );
    }

    #[test]
    fn own_received_fields_stay() {
        let (kept, stripped) = strip(HEADER.into(), false, |name| name == "relay.example");
        assert_eq!(stripped, Stripped { organization: 2, routing: 2, hops: 1 });
        assert!(kept.starts_with(b"Received: from a\r\n\tby relay.example; x\r\nSubject"), "{kept:?}");
    }

    #[test]
    fn empty_line_survives_stripping() {
        let (kept, _) = strip(b"Received: x\r\n\r\n".to_vec(), false, |_| true);
        assert_eq!(kept, b"\r\n");
    }

    #[test]
    fn local_hops_are_found_by_name() {
        let ours = |name: &str| name.eq_ignore_ascii_case("relay.example");
        let local_hops = |header: &[u8], is_ours: &dyn Fn(&str) -> bool| hops(header, is_ours).local;
        assert_eq!(local_hops(HEADER.as_bytes(), &ours), 1);
        assert_eq!(local_hops(HEADER.as_bytes(), &|name| name == "MX.Other.Example"), 1);
        assert_eq!(local_hops(b"Received: by\r\n\r\n", &|_| true), 0);
        assert_eq!(local_hops(b"Received: from relay.example by x; y\r\nX-By: by relay.example\r\n\r\n", &ours), 0);
    }

    #[test]
    fn loop_between_two_stripping_clusters_is_counted() {
        let mut header = b"Received: from a by b; x\r\nSubject: x\r\n\r\n".to_vec();
        for passed in 1..70 {
            let ours = if passed % 2 == 0 { "even.example" } else { "odd.example" };
            let lines = u32::try_from(fields(&header).filter(|field| is_received(field)).count()).unwrap();
            assert_eq!(lines + hops(&header, |_| false).earlier, passed);
            let (kept, stripped) = strip(header, false, |name| name == ours);
            let line = received(&ReceivedInfo {
                helo: "x (9 earlier hops)",
                source_addr: [192, 0, 2, 7].into(),
                by_fqdn: ours,
                protocol: TransferProtocol::default(),
                tls: None,
                id: "0123456789ABC",
                earlier_hops: stripped.hops,
                date: "Tue, 14 Nov 2023 22:13:20 +0000",
            });
            header = [line.as_bytes(), &kept].concat();
        }
    }

    proptest! {
        #[test]
        fn only_whole_fields_are_removed(
            lines in proptest::collection::vec("(Received|Resent-To|X-MS-Exchange-Forest-A|Subject|\t|): [a-z]{0,3}", 0..12),
            keep: bool,
        ) {
            let header: String = lines.iter().map(|line| format!("{line}\r\n")).collect();
            let before: Vec<Vec<u8>> = fields(header.as_bytes()).map(<[u8]>::to_vec).collect();
            let nobody = |_: &str| false;
            let (kept, stripped) = strip(header.into_bytes(), keep, nobody);
            let after: Vec<Vec<u8>> = fields(&kept).map(<[u8]>::to_vec).collect();
            let gone = usize::try_from(stripped.organization + stripped.routing).unwrap();
            prop_assert_eq!(before.len(), after.len() + gone);
            prop_assert_eq!(strip(kept.clone(), keep, nobody), (kept, Stripped::default()));
        }

        #[test]
        fn no_bytes_panic(header in proptest::collection::vec(any::<u8>(), 0..200), keep: bool) {
            let _ = hops(&header, |_| true);
            let _ = strip(header, keep, |_| true);
        }
    }
}
