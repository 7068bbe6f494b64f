//! The list of computers that may relay through IIS 6, a binary value of its metabase.
//!
//! All numbers have four bytes, the lowest first, and an offset has its highest bit set. Four offsets lead to the
//! refused and permitted addresses and names. A list of addresses is a count of groups and of addresses, and for each
//! group `2, entries, whole bytes of the mask, rest of it, offset`. At that offset the mask is the first entry.

use std::net::Ipv4Addr;

use posthouse_policy::connector::RemoteIpRange;

/// The family of IPv4 addresses; IIS 6 has no other.
const AF_INET: u32 = 2;
const OFFSET: u32 = 1 << 31;
const GROUP_BYTES: usize = 20;

/// What the list has.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(in crate::exports) struct RelayList {
    /// Only these may relay.
    pub(in crate::exports) permitted: Vec<RemoteIpRange>,
    /// All but these may relay.
    pub(in crate::exports) refused: Vec<RemoteIpRange>,
    /// Whether it also has names of domains.
    pub(in crate::exports) has_names: bool,
}

/// Reads a list in hexadecimal (`MetaBase.xml`), or as decimal bytes (WMI).
///
/// # Errors
/// When it is not such a list, or a part of one.
pub(in crate::exports) fn parse(text: &str) -> Result<RelayList, &'static str> {
    let words: Vec<&str> = text
        .split(|c: char| c.is_whitespace() || matches!(c, ',' | '{' | '}'))
        .filter(|word| !word.is_empty())
        .collect();
    let digits = match words.as_slice() {
        [] => return Ok(RelayList::default()),
        [one] => one.trim_start_matches("0x").to_owned(),
        many => {
            let bytes: Option<Vec<u8>> = many.iter().map(|word| word.parse().ok()).collect();
            return list(&bytes.ok_or("it is cut off, or not a list of bytes")?);
        }
    };
    let pair = |index: usize| u8::from_str_radix(digits.get(index..index + 2)?, 16).ok();
    let bytes: Option<Vec<u8>> = (0..digits.len()).step_by(2).map(pair).collect();
    list(&bytes.ok_or("it is cut off, or not hexadecimal")?)
}

fn list(bytes: &[u8]) -> Result<RelayList, &'static str> {
    let offset = |at: usize| {
        let offset = number(bytes, at)?;
        if offset & OFFSET == 0 { Err("it has another form") } else { Ok((offset & !OFFSET) as usize) }
    };
    let names = [offset(8)?, offset(12)?];
    Ok(RelayList {
        refused: addresses(bytes, offset(0)?)?,
        permitted: addresses(bytes, offset(4)?)?,
        has_names: number(bytes, names[0])? > 0 || number(bytes, names[1])? > 0,
    })
}

fn number(bytes: &[u8], at: usize) -> Result<u32, &'static str> {
    let four = bytes.get(at..).and_then(|rest| rest.first_chunk::<4>());
    four.map(|four| u32::from_le_bytes(*four)).ok_or("it ends too early")
}

fn addresses(bytes: &[u8], at: usize) -> Result<Vec<RemoteIpRange>, &'static str> {
    let (groups, expected) = (number(bytes, at)? as usize, number(bytes, at + 4)? as usize);
    // More than there is room for.
    if groups > bytes.len() / GROUP_BYTES || expected > bytes.len() / 4 {
        return Err("it ends too early");
    }
    let mut found = Vec::new();
    for group in 0..groups {
        let at = at + 8 + group * GROUP_BYTES;
        let (family, entries, data) = (number(bytes, at)?, number(bytes, at + 4)? as usize, number(bytes, at + 16)?);
        if family != AF_INET || data & OFFSET == 0 {
            return Err("it has another form");
        }
        let data = (data & !OFFSET) as usize;
        if entries > bytes.len() / 4 {
            return Err("it ends too early");
        }
        // In the order in which people write them, so the first byte is the first number.
        let address = |index: usize| number(bytes, data + 4 * index).map(|four| Ipv4Addr::from(four.to_le_bytes()));
        for index in 1..entries {
            let block = format!("{}/{}", address(index)?, address(0)?);
            found.push(RemoteIpRange::parse(&block).map_err(|_| "an entry has no netmask")?.range);
        }
    }
    if found.len() != expected { Err("its count of addresses is wrong") } else { Ok(found) }
}
