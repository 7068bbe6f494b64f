//! Takes in the header of a message, whether it came by SMTP or from a pickup folder: loop check (RFC 5321 §6.3),
//! header firewall, repair. A rule for the headers of all accepted messages belongs here.

use std::cell::LazyCell;
use std::collections::HashSet;

use super::header_firewall::{self, Stripped};
use super::header_repair::{DefaultFields, RepairedHeader, repair, repair_start};
use super::{Envelope, ForwardPath, Mailbox, Reply, reply};

/// The connector's rules and the facts of one message.
#[derive(Clone, Copy, Debug)]
pub struct HeaderIntake<'a> {
    /// The number of `Received` fields in the header.
    pub received: u32,
    pub max_hop_count: u32,
    /// Finds a loop through this cluster sooner than `max_hop_count`; 0 turns the check off.
    pub max_local_hop_count: u32,
    /// Whether the client has the right `accept_headers_routing`.
    pub keeps_routing: bool,
    /// The name in our `Received` field: the connector's, or else the node's.
    pub by_fqdn: &'a str,
    pub node_fqdn: &'a str,
    /// The id of the message in the spool.
    pub id: &'a str,
    /// From [`date_rfc5322`](super::trace_header::date_rfc5322).
    pub date: &'a str,
    /// The envelope with which the message leaves.
    pub envelope: &'a Envelope,
    /// The recipients that aliases have replaced.
    pub original_recipients: &'a [String],
    /// Completes addresses without a domain. Without it, the sender's domain does.
    pub default_domain: Option<&'a str>,
}

/// Why a header is refused.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum HeaderRefusal {
    /// More hops than `max_hop_count`.
    Hops,
    /// More hops through this cluster than `max_local_hop_count`.
    LocalHops,
    /// `From` names an address that the client may not send as.
    ForeignAuthor,
}

impl HeaderRefusal {
    #[must_use]
    pub fn reply(self) -> Reply {
        match self {
            Self::Hops | Self::LocalHops => reply::hop_count_exceeded(),
            Self::ForeignAuthor => reply::cannot_send_as(),
        }
    }
}

impl HeaderIntake<'_> {
    /// Returns the header as it is stored, without our `Received` field, and what the firewall removed. A header that
    /// needs no change is not copied. `is_foreign_author` gets the header before fields are removed or repaired.
    ///
    /// # Errors
    /// When the message is in a loop or has a foreign author.
    pub fn take_in(
        &self,
        header: Vec<u8>,
        is_cluster_name: impl Fn(&str) -> bool,
        is_foreign_author: impl FnOnce(&[u8]) -> bool,
    ) -> Result<(RepairedHeader, Stripped), HeaderRefusal> {
        let header = repair_start(header);
        let is_ours = |name: &str| {
            [self.by_fqdn, self.node_fqdn].iter().any(|own| own.eq_ignore_ascii_case(name)) || is_cluster_name(name)
        };
        if self.received > 0 {
            let hops = header_firewall::hops(&header, is_ours);
            if self.max_local_hop_count > 0 && hops.local > self.max_local_hop_count {
                return Err(HeaderRefusal::LocalHops);
            }
            if self.received.saturating_add(hops.earlier) > self.max_hop_count {
                return Err(HeaderRefusal::Hops);
            }
        }
        if is_foreign_author(&header) {
            return Err(HeaderRefusal::ForeignAuthor);
        }
        let (header, stripped) = header_firewall::strip(header, self.keeps_routing, is_ours);
        // `concat` allocates once, `format!` up to three times.
        let message_id = [self.id, "@", self.by_fqdn].concat();
        // Some smart hosts compare `From` with the sender in the envelope.
        let sender = self.envelope.reverse_path.mailbox();
        let from = sender.map_or_else(|| ["postmaster@", self.node_fqdn].concat(), Mailbox::text);
        let domain = self.default_domain.or_else(|| Some(sender?.domain().as_str())).unwrap_or(self.node_fqdn);
        let recipients = LazyCell::new(|| {
            let all =
                self.envelope.forward_paths().map(ForwardPath::text).chain(self.original_recipients.iter().cloned());
            all.map(|address| address.to_ascii_lowercase().into_bytes()).collect::<HashSet<_>>()
        });
        let is_recipient = &|name: &[u8]| {
            [domain, "localhost"]
                .iter()
                .any(|domain| recipients.contains(&[name, b"@", domain.as_bytes()].concat().to_ascii_lowercase()))
        };
        Ok((
            repair(
                header,
                &DefaultFields { date: self.date, from: &from, message_id: &message_id, domain, is_recipient },
            ),
            stripped,
        ))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn intake() -> HeaderIntake<'static> {
        HeaderIntake {
            received: 0,
            max_hop_count: 3,
            max_local_hop_count: 1,
            keeps_routing: false,
            by_fqdn: "relay.corp.example",
            node_fqdn: "n1.corp.example",
            id: "ID",
            date: "Thu, 1 Jan 2026 00:00:00 +0000",
            envelope: Box::leak(Box::new(Envelope::new(crate::mail::ReversePath::Null, []))),
            original_recipients: &[],
            default_domain: None,
        }
    }

    #[test]
    fn loops_are_refused_by_either_limit() {
        let (local, total) = (Some(HeaderRefusal::LocalHops), Some(HeaderRefusal::Hops));
        for (hosts, refusal) in [
            (&["a.example", "b.example", "n1.corp.example"][..], None),
            (&["a.example", "b.example", "c.example", "d.example"], total),
            (&["RELAY.corp.example", "n1.corp.example"], local),
            (&["n1.corp.example", "n2.corp.example"], local),
        ] {
            let header = hosts.iter().flat_map(|host| format!("Received: by {host}; date\r\n").into_bytes()).collect();
            let intake = HeaderIntake { received: hosts.len() as u32, ..intake() };
            let taken = intake.take_in(header, |name| name == "n2.corp.example", |_| false);
            assert_eq!(taken.err(), refusal, "{hosts:?}");
        }
    }

    #[test]
    fn a_sound_header_is_not_copied() {
        let header = format!("Date: {}\r\nFrom: a@corp.example\r\nMessage-ID: <1@a>\r\n", intake().date).into_bytes();
        let place = header.as_ptr();
        let (repaired, _) = intake().take_in(header, |_| false, |_| false).unwrap();
        assert_eq!((repaired.header.as_ptr(), repaired.added.as_str()), (place, ""));
    }
}
