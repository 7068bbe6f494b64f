//! Networks as Postfix reads them, in `mynetworks` and in tables, and the addresses at which it listens. An entry that
//! Postfix does not accept never becomes a range.

use std::net::IpAddr;

use posthouse_client::InputError;
use posthouse_policy::connector::RemoteIpRange;

use super::file::{ADD_MACHINE, Entry, Parameters, Table, words};
use super::lists::{Pattern, patterns};
use crate::exports::findings::Findings;
use crate::exports::record::wrong;

pub(in crate::exports) const EVERYONE: [RemoteIpRange; 2] = [RemoteIpRange::all_v4(), RemoteIpRange::all_v6()];
const BY_NAME: &str = "connectors know clients by their address, not by their name";
const NEVER_MATCHES: &str = "no address of a client has this form, so it has had no effect";
const WITHOUT_EFFECT: &str = "Postfix never looks for it in such a table, so it has had no effect";

/// What `mynetworks` has for an address.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(in crate::exports) enum Membership {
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
) -> Result<Vec<(RemoteIpRange, Membership)>, InputError> {
    if !server.has("mynetworks") {
        findings.lose(&server.file, "mynetworks", "its default depends on the machine's interfaces");
        findings.leave("the networks that may relay: add the line to the file and import it again", ADD_MACHINE);
        return Ok(Vec::new());
    }
    members(server, "mynetworks", findings)
}

/// A list of clients that has the form of `mynetworks`.
///
/// # Errors
/// When a table cannot be read, or an entry is no network.
pub(super) fn members(
    server: &Parameters,
    parameter: &str,
    findings: &mut Findings,
) -> Result<Vec<(RemoteIpRange, Membership)>, InputError> {
    let patterns = patterns(server, parameter, findings)?;
    let mut list = List { parameter, entries: Vec::new(), ends: Vec::new(), findings };
    for pattern in patterns {
        if !pattern.is_table() {
            list.add_pattern(&pattern)?;
            continue;
        }
        let is_in = pattern.is_in;
        let Table::Read(table, entries) = server.table(&pattern.text, parameter)? else {
            list.skip(&pattern, pattern.written(), "only text files have networks");
            continue;
        };
        for entry in entries {
            if is_cidr(&pattern.text) {
                if let Some(range) = cidr_key(&table, &entry, list.findings)? {
                    list.add(range, is_in);
                }
            } else if let Ok(address) = entry.key.parse::<IpAddr>() {
                list.add(RemoteIpRange::single(address), is_in);
            } else if is_name(&entry.key) {
                list.skip(&pattern, format!("client {}", entry.key), BY_NAME);
            } else {
                // An indexed table is asked for the client's address, and never for a network around it.
                list.findings.lose(&table, format!("network {}", entry.key), WITHOUT_EFFECT);
            }
        }
    }
    Ok(list.entries)
}

/// A list of clients while it is read.
struct List<'a> {
    parameter: &'a str,
    entries: Vec<(RemoteIpRange, Membership)>,
    /// Addresses for which later entries do not count, with the reason.
    ends: Vec<(RemoteIpRange, String)>,
    findings: &'a mut Findings,
}

impl List<'_> {
    fn add(&mut self, range: RemoteIpRange, is_in: bool) {
        match self.ends.iter().find(|(ended, _)| range.is_within(ended)) {
            Some((_, why)) => self.findings.lose(self.parameter, format!("network {range}"), why),
            None => self.entries.push((range, if is_in { Membership::In } else { Membership::Out })),
        }
    }

    /// Names a pattern whose clients are not known. If it excludes them, they may be in any later network.
    fn skip(&mut self, pattern: &Pattern, what: String, why: &str) {
        self.findings.lose(self.parameter, what, why);
        if !pattern.is_in {
            self.end(&EVERYONE, Membership::Out, format!("it comes after {}, which may exclude it", pattern.written()));
        }
    }

    fn add_pattern(&mut self, whole: &Pattern) -> Result<(), InputError> {
        let Pattern { text: pattern, is_in, place } = whole;
        let Some((range, flaw)) = network(pattern) else {
            if is_name(pattern) {
                self.skip(whole, format!("client {}", whole.written()), BY_NAME);
            } else if pattern.contains([':', '/']) {
                return Err(no_network(place, pattern));
            } else {
                self.findings.lose(self.parameter, format!("network {pattern}"), NEVER_MATCHES);
            }
            return Ok(());
        };
        // Postfix has the address of an IPv4 client in that form only.
        if pattern.starts_with('[') && pattern.contains(':') && range.is_v4() && !range.first().is_loopback() {
            self.findings.lose(self.parameter, format!("network {pattern}"), NEVER_MATCHES);
            return Ok(());
        }
        // Postfix compares a client with the patterns of its own family only. Without brackets, an IPv6 network is the
        // name of a table, which is asked for every client.
        let (flaw, affected) = match (flaw, pattern.contains(':')) {
            (_, true) if !pattern.starts_with('[') => ("it has no brackets".to_owned(), EVERYONE.to_vec()),
            (Some(flaw), true) => (flaw, vec![RemoteIpRange::all_v6()]),
            (Some(flaw), false) => (flaw, vec![RemoteIpRange::all_v4()]),
            (None, _) => {
                self.add(range, *is_in);
                return Ok(());
            }
        };
        let why = format!("{flaw}; Postfix stops there with a lookup error. Correct it and import again");
        self.findings.lose(self.parameter, format!("network {pattern}"), why);
        self.end(&affected, Membership::Failed, format!("it comes after {pattern}, where Postfix stops"));
        Ok(())
    }

    fn end(&mut self, ranges: &[RemoteIpRange], membership: Membership, why: String) {
        for range in ranges {
            if self.ends.iter().all(|(ended, _)| ended != range) {
                self.entries.push((*range, membership));
                self.ends.push((*range, why.clone()));
            }
        }
    }
}

/// Whether Postfix compares a word with the client's host name.
fn is_name(word: &str) -> bool {
    !word.contains([':', '/']) && word.chars().any(char::is_alphabetic)
}

pub(super) fn is_cidr(table: &str) -> bool {
    table.trim_start_matches("proxy:").starts_with("cidr:")
}

/// The network of a line of a `cidr:` table. `None` for a line that Postfix skips, whether it permits or refuses.
///
/// # Errors
/// When the line has a condition.
pub(super) fn cidr_key(
    table: &str,
    entry: &Entry,
    findings: &mut Findings,
) -> Result<Option<RemoteIpRange>, InputError> {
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
        false => BY_NAME,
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

fn no_network(place: &str, text: &str) -> InputError {
    wrong(place, format!("{text} is not a network"), "it is an address or ADDRESS/LENGTH", "correct the line")
}

/// The addresses that cannot connect to the server at all, each with the reason.
///
/// # Errors
/// When a value has a condition.
pub(in crate::exports) fn unreachable(
    server: &Parameters,
    findings: &mut Findings,
) -> Result<Vec<(RemoteIpRange, &'static str)>, InputError> {
    let mut found = Vec::new();
    if server.has("inet_interfaces") {
        let interfaces = words(&server.text_with_machine("inet_interfaces")?);
        let is_loopback = |word: &String| {
            let address = word.trim_matches(['[', ']']).parse::<IpAddr>();
            let name = word.to_ascii_lowercase();
            matches!(name.as_str(), "loopback-only" | "localhost" | "localhost.localdomain" | "ip6-localhost")
                || address.is_ok_and(|address| address.is_loopback())
        };
        if interfaces.iter().all(is_loopback) {
            found.extend(EVERYONE.map(|range| (range, "it cannot connect, because inet_interfaces is loopback only")));
        }
        for word in interfaces.iter().filter(|word| !word.eq_ignore_ascii_case("all")) {
            let why = "it is an address of the old server; here a connector has all addresses of the cluster";
            findings.lose(&server.file, format!("inet_interfaces {word}"), why);
        }
    }
    if server.has("inet_protocols") {
        let protocols = server.words("inet_protocols")?;
        let is_on = |name: &str| protocols.iter().any(|word| word.eq_ignore_ascii_case(name));
        let off = EVERYONE.into_iter().zip(["ipv4", "ipv6"]).filter(|(_, name)| !is_on(name) && !is_on("all"));
        found.extend(off.map(|(range, _)| (range, "it cannot connect, because inet_protocols has another family")));
    }
    Ok(found)
}
