//! Networks as Postfix reads them, in `mynetworks` and in tables, and the addresses at which it listens. An entry that
//! Postfix does not accept never becomes a range.

use std::net::IpAddr;

use posthouse_policy::connector::RemoteIpRange;

use super::file::{Entry, Parameters, Table, words};
use crate::error::Failure;
use crate::import::findings::Findings;
use crate::import::record::wrong;

pub(in crate::import) const EVERYONE: [RemoteIpRange; 2] = [RemoteIpRange::all_v4(), RemoteIpRange::all_v6()];
const WITHOUT_EFFECT: &str = "Postfix never looks for it in such a table, so it has had no effect";

/// What `mynetworks` has for an address.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(in crate::import) enum Membership {
    In,
    Out,
    /// The search ends at an entry that is not valid, and Postfix replies with 451.
    Failed,
}

/// `mynetworks`; the first range that matches counts. Without the parameter Postfix uses the networks of the machine's
/// interfaces, which the file does not have.
///
/// # Errors
/// When a table cannot be read, or an entry is no network.
pub(super) fn my_networks(
    server: &Parameters,
    findings: &mut Findings,
) -> Result<Vec<(RemoteIpRange, Membership)>, Failure> {
    let Some(patterns) = server.words("mynetworks")? else {
        findings.lose(&server.file, "mynetworks", "its default depends on the machine's interfaces");
        findings
            .leave("the networks that may relay: add the line to the file and import it again", "postconf mynetworks");
        return Ok(Vec::new());
    };
    let mut list = List { entries: Vec::new(), ends: Vec::new(), findings };
    for word in patterns {
        let (pattern, is_in) = negated(&word);
        let is_type = |kind: &str| !kind.is_empty() && kind.chars().all(|c| c.is_ascii_lowercase());
        if !pattern.starts_with('/') && !pattern.split_once(':').is_some_and(|(kind, _)| is_type(kind)) {
            list.add_pattern(pattern, is_in, &server.place("mynetworks"))?;
            continue;
        }
        let Table::Read(table, entries) = server.table(pattern, "mynetworks")? else {
            list.findings.lose("mynetworks", word.as_str(), "only text files have networks");
            if !is_in {
                list.end(&EVERYONE, Membership::Out, format!("it comes after {word}, which may exclude it"));
            }
            continue;
        };
        for entry in entries {
            if pattern.starts_with('/') {
                // A file has more patterns, and a table has one key on a line.
                for word in words(&format!("{} {}", entry.key, entry.value)) {
                    let (pattern, is_listed) = negated(&word);
                    list.add_pattern(pattern, is_in == is_listed, &entry.place)?;
                }
            } else if is_cidr(pattern) {
                if let Some(range) = cidr_key(&table, &entry, list.findings)? {
                    list.add(range, is_in);
                }
            } else if let Ok(address) = entry.key.parse::<IpAddr>() {
                list.add(RemoteIpRange::single(address), is_in);
            } else {
                // An indexed table is asked for the client's address, and never for a network around it.
                list.findings.lose(&table, format!("network {}", entry.key), WITHOUT_EFFECT);
            }
        }
    }
    Ok(list.entries)
}

/// `mynetworks` while it is read.
struct List<'a> {
    entries: Vec<(RemoteIpRange, Membership)>,
    /// Addresses for which later entries do not count, with the reason.
    ends: Vec<(RemoteIpRange, String)>,
    findings: &'a mut Findings,
}

impl List<'_> {
    fn add(&mut self, range: RemoteIpRange, is_in: bool) {
        match self.ends.iter().find(|(ended, _)| range.is_within(ended)) {
            Some((_, why)) => self.findings.lose("mynetworks", format!("network {range}"), why),
            None => self.entries.push((range, if is_in { Membership::In } else { Membership::Out })),
        }
    }

    fn add_pattern(&mut self, pattern: &str, is_in: bool, place: &str) -> Result<(), Failure> {
        let (range, flaw) = network(pattern).ok_or_else(|| no_network(place, pattern))?;
        // Postfix compares a client with the patterns of its own family only. Without brackets, an IPv6 network is the
        // name of a table, which is asked for every client.
        let (flaw, affected) = match (flaw, pattern.contains(':')) {
            (_, true) if !pattern.starts_with('[') => ("it has no brackets".to_owned(), EVERYONE.to_vec()),
            (Some(flaw), true) => (flaw, vec![RemoteIpRange::all_v6()]),
            (Some(flaw), false) => (flaw, vec![RemoteIpRange::all_v4()]),
            (None, _) => {
                self.add(range, is_in);
                return Ok(());
            }
        };
        let why = format!("{flaw}; Postfix stops there with a lookup error. Correct it and import again");
        self.findings.lose("mynetworks", format!("network {pattern}"), why);
        self.end(&affected, Membership::Failed, format!("it comes after {pattern}, where Postfix stops"));
        Ok(())
    }

    fn end(&mut self, ranges: &[RemoteIpRange], membership: Membership, why: String) {
        self.entries.extend(ranges.iter().map(|range| (*range, membership)));
        self.ends.extend(ranges.iter().map(|range| (*range, why.clone())));
    }
}

/// A pattern without its `!`, and whether it had none.
fn negated(word: &str) -> (&str, bool) {
    word.strip_prefix('!').map_or((word, true), |rest| (rest, false))
}

pub(super) fn is_cidr(table: &str) -> bool {
    table.trim_start_matches("proxy:").starts_with("cidr:")
}

/// The network of a line of a `cidr:` table. `None` for a line that Postfix skips, whether it permits or refuses.
///
/// # Errors
/// When the line has a condition.
pub(super) fn cidr_key(table: &str, entry: &Entry, findings: &mut Findings) -> Result<Option<RemoteIpRange>, Failure> {
    let Entry { key, value, place } = entry;
    if key.starts_with('!') || matches!(key.as_str(), "if" | "endif") {
        let cause = "the order of conditions cannot be carried over";
        return Err(wrong(place, format!("{key} is not read"), cause, "write the networks one by one"));
    }
    let flaw = match network(key) {
        Some((range, None)) => return Ok(Some(range)),
        Some((_, Some(flaw))) => flaw,
        None => "it is not a network".to_owned(),
    };
    let why = format!("{flaw}; Postfix skips the line, so it has had no effect");
    findings.lose(table, format!("line {key} {value}"), why);
    Ok(None)
}

/// The network of a key of an indexed access table: an address, or its beginning, such as `10.20`.
pub(super) fn indexed_key(table: &str, key: &str, findings: &mut Findings) -> Option<RemoteIpRange> {
    if let Ok(address) = key.parse::<IpAddr>() {
        return Some(RemoteIpRange::single(address));
    }
    let octets: Vec<&str> = key.split('.').collect();
    if (1..4).contains(&octets.len())
        && octets.iter().all(|octet| octet.parse::<u8>().is_ok())
        && let Some((range, _)) = network(&format!("{key}{}/{}", ".0".repeat(4 - octets.len()), 8 * octets.len()))
    {
        return Some(range);
    }
    let why = match key.chars().all(|c| c.is_ascii_digit() || "./[]-".contains(c)) {
        true => WITHOUT_EFFECT,
        false if key.contains(':') => "of IPv6 addresses, only whole ones are read here",
        false => "connectors know clients by their address, not by their name",
    };
    findings.lose(table, format!("client {key}"), why);
    None
}

/// `10.0.0.0/8`, `[2001:db8::]/32` or an address, and why Postfix does not accept it, if it does not.
fn network(text: &str) -> Option<(RemoteIpRange, Option<String>)> {
    let plain = text.replace(['[', ']'], "");
    // Postfix has no ranges with two ends.
    let parsed = RemoteIpRange::parse(&plain).ok().filter(|_| !plain.contains('-'))?;
    let flaw = if parsed.host_bits_set {
        Some(format!("it has host bits set (the network is {})", parsed.range))
    } else if plain.split_once('/').is_some_and(|(_, length)| length.contains('.')) {
        Some(format!("it has a netmask (the network is {})", parsed.range))
    } else {
        None
    };
    Some((parsed.range, flaw))
}

fn no_network(place: &str, text: &str) -> Failure {
    wrong(place, format!("{text} is not a network"), "it is an address or ADDRESS/LENGTH", "correct the line")
}

/// The addresses that cannot connect to the server at all, each with the reason.
///
/// # Errors
/// When a value has a condition.
pub(in crate::import) fn unreachable(
    server: &Parameters,
    findings: &mut Findings,
) -> Result<Vec<(RemoteIpRange, &'static str)>, Failure> {
    let mut found = Vec::new();
    if let Some(interfaces) = server.words("inet_interfaces")? {
        let is_loopback = |word: &String| {
            let address = word.trim_matches(['[', ']']).parse::<IpAddr>();
            let name = word.to_ascii_lowercase();
            matches!(name.as_str(), "loopback-only" | "localhost" | "localhost.localdomain" | "ip6-localhost")
                || address.is_ok_and(|address| address.is_loopback())
        };
        // If the file does not set myhostname, it is the name of the machine.
        if interfaces.iter().all(is_loopback) && !server.refers_to_default("inet_interfaces", "myhostname") {
            found.extend(EVERYONE.map(|range| (range, "it cannot connect, because inet_interfaces is loopback only")));
        }
        for word in interfaces.iter().filter(|word| !word.eq_ignore_ascii_case("all")) {
            let why = "it is an address of the old server; here a connector has all addresses of the cluster";
            findings.lose(&server.file, format!("inet_interfaces {word}"), why);
        }
    }
    if let Some(protocols) = server.words("inet_protocols")? {
        let is_on = |name: &str| protocols.iter().any(|word| word.eq_ignore_ascii_case(name));
        let off = EVERYONE.into_iter().zip(["ipv4", "ipv6"]).filter(|(_, name)| !is_on(name) && !is_on("all"));
        found.extend(off.map(|(range, _)| (range, "it cannot connect, because inet_protocols has another family")));
    }
    Ok(found)
}
