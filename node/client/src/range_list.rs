//! Ranges as people write them, or copy them from spreadsheets, Exchange or Postfix. The admin service reads each range
//! with this module, and so do the clients that must name a line. A list is read whole or not at all, and what could mean
//! two things is refused.

use std::net::{IpAddr, Ipv4Addr};

use posthouse_policy::connector::{ParsedRange, RemoteIpRange};
use posthouse_proto::problem::{Exit, code};

use crate::InputError;

/// Wrong lines that an error shows.
const SHOWN_MAX: usize = 5;
/// Characters of each that it shows.
const SHOWN_CHARS_MAX: usize = 120;
/// Dashes that programs write in place of a hyphen.
const DASHES: [char; 5] = ['–', '—', '‐', '‑', '−'];
/// What remains of a dash in Windows-1252, and of every other character beyond ASCII.
const LOST: &str = "\u{fffd}";

/// One range, in any of the forms that people write.
///
/// # Errors
/// What is wrong, or what to write instead.
pub fn range(text: &str) -> Result<ParsedRange, String> {
    RemoteIpRange::parse(text).or_else(|_| RemoteIpRange::parse(&spelled(text)?).map_err(|error| error.to_string()))
}

/// The ranges that are to be stored, one for each item.
///
/// # Errors
/// The index of the first wrong item, and why. A netmask is not joined with the item before it, because a list that was
/// applied as two addresses would grow to a network.
pub fn items(texts: &[impl AsRef<str>]) -> Result<Vec<ParsedRange>, (usize, String)> {
    let mut ranges: Vec<ParsedRange> = Vec::with_capacity(texts.len());
    for (index, text) in texts.iter().enumerate() {
        let parsed = range(text.as_ref()).map_err(|cause| (index, cause))?;
        if is_netmask_alone(parsed.range) {
            return Err((index, netmask_error(ranges.last().map(|before| before.range), parsed.range)));
        }
        ranges.push(parsed);
    }
    Ok(ranges)
}

/// Whether a range is one address that is a netmask. No client has such an address.
#[must_use]
pub fn is_netmask_alone(range: RemoteIpRange) -> bool {
    let is_high = matches!(range.first(), IpAddr::V4(first) if first.octets()[0] == u8::MAX);
    is_high && is_netmask(&range.to_string())
}

fn netmask_error(before: Option<RemoteIpRange>, mask: RemoteIpRange) -> String {
    let block = before.and_then(|address| Some((address, RemoteIpRange::parse(&format!("{address}/{mask}")).ok()?)));
    let form = match block {
        Some((address, block)) if block.host_bits_set => format!("{address} alone, or its network {}", block.range),
        Some((_, block)) => format!("the network as {}", block.range),
        None => "a network as 10.20.34.0/24".to_owned(),
    };
    format!("{mask} is a netmask, and no client has such an address; write {form}")
}

/// The warning about a block that was written as `text`, if it had host bits.
#[must_use]
pub fn host_bits_warning(text: &str, ParsedRange { range, host_bits_set }: ParsedRange) -> Option<String> {
    host_bits_set.then(|| format!("{text} has host bits set; stored as {range} ({} addresses)", range.size()))
}

/// The ranges in a cell of a spreadsheet.
///
/// # Errors
/// As [`items`], and for host bits: an inventory may have the prefix length of each device beside its address.
pub fn of_cell(texts: &[&str]) -> Result<Vec<RemoteIpRange>, String> {
    let exact = |(text, parsed): (&&str, ParsedRange)| match parsed.host_bits_set {
        true => Err(format!("is {text} one address or its network? Write the address alone, or {}", parsed.range)),
        false => Ok(parsed.range),
    };
    texts.iter().zip(items(texts).map_err(|(_, cause)| cause)?).map(exact).collect()
}

/// The ranges of a text with one range on each line. `#` starts a comment.
///
/// # Errors
/// The wrong lines, each with its number, its text and what is wrong.
pub fn parse(text: &str) -> Result<Vec<String>, String> {
    let (mut ranges, mut wrong) = (Vec::new(), Vec::new());
    let mut lines = text.lines().map(|line| line.split('#').next().unwrap_or_default().trim()).enumerate();
    while let Some((index, line)) = lines.next() {
        let mut content = line.to_owned();
        // Exchange's shell breaks the lines of a long list in braces.
        while content.contains('{') && !content.contains('}') {
            let Some((_, next)) = lines.next() else { break };
            content.push(' ');
            content.push_str(next);
        }
        match ranges_of(&content) {
            Ok(found) => ranges.extend(found),
            Err(cause) => {
                let shown: String = content.chars().take(SHOWN_CHARS_MAX).collect();
                let more = if shown.len() < content.len() { "…" } else { "" };
                wrong.push(format!("line {} \"{shown}{more}\": {cause}", index + 1));
            }
        }
    }
    if wrong.is_empty() {
        return Ok(ranges);
    }
    let more = wrong.len().saturating_sub(SHOWN_MAX);
    wrong.truncate(SHOWN_MAX);
    if more > 0 {
        wrong.push(format!("and {more} more"));
    }
    Err(wrong.join("\n"))
}

/// The ranges among the arguments of a command. The shell splits `10.20.34.0 255.255.255.0`, which is one range.
///
/// # Errors
/// When such an address is not the first of its network.
pub fn typed(arguments: &[String]) -> Result<Vec<String>, InputError> {
    let mut joined: Vec<String> = Vec::new();
    for argument in arguments {
        match joined.last_mut() {
            Some(address) if is_address(address) && is_netmask(argument) => {
                let what = format!("{argument} is a netmask");
                let refused = |cause| InputError::new(Exit::Invalid, code::RANGE_INVALID, what, cause, "");
                *address = spelled(&format!("{address} {argument}")).map_err(refused)?;
            }
            _ => joined.push(argument.clone()),
        }
    }
    Ok(crate::parse::words(&joined))
}

/// The range of a line. Only the list that Exchange prints, in braces, has several.
fn ranges_of(line: &str) -> Result<Vec<String>, String> {
    if line.contains("...") || line.contains('…') {
        return Err("Exchange's shell left ranges out; first set $FormatEnumerationLimit = -1 there".to_owned());
    }
    let exchange = line.strip_prefix("RemoteIPRanges").map(|rest| rest.trim_start().trim_start_matches(':').trim());
    let list = exchange.unwrap_or(line);
    if let Some(inside) = list.strip_prefix('{') {
        let inside = inside.strip_suffix('}').ok_or("the list that begins with { has no }")?;
        return inside.split(',').map(spelled).collect();
    }
    // A cell of a spreadsheet may be in quotes, and empty cells may follow.
    let cells = list.replace(['"', ',', ';'], " ");
    if words(&cells).is_empty() { Ok(Vec::new()) } else { spelled(&cells).map(|range| vec![range]) }
}

/// The words of a text. Spaces around a dash or slash separate nothing.
fn words(text: &str) -> Vec<String> {
    let is_joint = |c: char| matches!(c, '-' | '/') || DASHES.contains(&c);
    let mut words: Vec<String> = Vec::new();
    for word in text.split_whitespace() {
        match words.last_mut() {
            Some(last) if last.ends_with(is_joint) || word.starts_with(is_joint) => last.push_str(word),
            Some(last) if last.ends_with(LOST) || word == LOST => last.push_str(word),
            _ => words.push(word.to_owned()),
        }
    }
    words
}

/// One range in a form that [`RemoteIpRange::parse`] reads.
fn spelled(text: &str) -> Result<String, String> {
    let words = words(text);
    match words.iter().map(String::as_str).collect::<Vec<_>>().as_slice() {
        [] => Err("an address is missing".to_owned()),
        [word] => one(word),
        [address, mask] if is_netmask(mask) => {
            let block = format!("{address}/{mask}");
            match RemoteIpRange::parse(&block) {
                // A list of devices may have the netmask of each device beside its address.
                Ok(parsed) if parsed.host_bits_set => {
                    let network = parsed.range;
                    Err(format!("is this one address or its network? Write {address} or {network}"))
                }
                _ => one(&block),
            }
        }
        [first, last] if is_address(first) && is_range(&format!("{first}-{last}")) => {
            Err(format!("is this a range or two addresses? Write {first}-{last}, or list each by itself"))
        }
        [first, ..] => one(first).and_then(|_| Err("a line has one range; other text belongs behind #".to_owned())),
    }
}

/// A range without spaces.
fn one(word: &str) -> Result<String, String> {
    // Exchange also writes 10.20.31.0(255.255.255.0), and Postfix [fd00::1] and [fd00::]/64.
    let plain = match word.strip_suffix(')').and_then(|rest| rest.split_once('(')) {
        Some((address, mask)) if is_netmask(mask) => format!("{address}/{mask}"),
        _ if word.starts_with('[') => word.replacen('[', "", 1).replacen(']', "", 1),
        _ => word.to_owned(),
    };
    let error = match RemoteIpRange::parse(&plain) {
        Ok(parsed) => return Ok(with_length(&plain, parsed.range).unwrap_or(plain)),
        Err(error) => error.to_string(),
    };
    let with_hyphen = plain.replace(DASHES, "-").replace(LOST, "-");
    let meant = if with_hyphen != plain && is_range(&with_hyphen) {
        return Err(format!("the dash is not a hyphen; write {with_hyphen}"));
    } else {
        network_of(&plain).or_else(|| whole_range_of(&plain))
    };
    Err(meant.map_or(error, |meant| format!("{plain} is not a range; write {meant}")))
}

/// A block with its prefix length in place of a netmask. Its address stays, because the cluster warns of host bits.
fn with_length(block: &str, range: RemoteIpRange) -> Option<String> {
    let (address, _) = block.split_once('/').filter(|(_, mask)| mask.contains('.'))?;
    let length = range.to_string().split_once('/').map_or_else(|| "32".to_owned(), |(_, length)| length.to_owned());
    Some(format!("{address}/{length}"))
}

/// The network that `10.20.31.*`, `10.20.31.` or `10.20.31` stands for in other programs.
fn network_of(pattern: &str) -> Option<String> {
    let octets: Vec<&str> = pattern.trim_end_matches(".*").trim_end_matches('.').split('.').collect();
    let is_pattern = (2..4).contains(&octets.len()) && octets.iter().all(|octet| octet.parse::<u8>().is_ok());
    is_pattern.then(|| format!("{}{}/{}", octets.join("."), ".0".repeat(4 - octets.len()), 8 * octets.len()))
}

/// The range that `10.20.31.10-20` stands for in other programs.
fn whole_range_of(short: &str) -> Option<String> {
    let (first, last) = short.split_once('-')?;
    let ([a, b, c, _], last) = (first.parse::<Ipv4Addr>().ok()?.octets(), last.parse::<u8>().ok()?);
    Some(format!("{first}-{a}.{b}.{c}.{last}")).filter(|range| is_range(range))
}

fn is_address(word: &str) -> bool {
    word.parse::<IpAddr>().is_ok()
}

fn is_range(word: &str) -> bool {
    RemoteIpRange::parse(word).is_ok()
}

/// Whether a word is an IPv4 netmask. No client has such an address.
fn is_netmask(word: &str) -> bool {
    word.starts_with("255.") && is_range(&format!("0.0.0.0/{word}"))
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;

    #[test]
    fn a_line_is_one_range() {
        for (line, range) in [
            ("10.0.0.1   # third floor, 10.0.0.9", "10.0.0.1"),
            ("10.20.31.10 - 10.20.31.20", "10.20.31.10-10.20.31.20"),
            ("10.20.31.10- 10.20.31.20\t", "10.20.31.10-10.20.31.20"),
            ("10.20.31.10\u{a0}-\u{a0}10.20.31.20", "10.20.31.10-10.20.31.20"),
            ("10.20.31.0 / 24", "10.20.31.0/24"),
            ("10.20.31.0/255.255.255.0", "10.20.31.0/24"),
            ("10.20.31.5/255.255.255.0", "10.20.31.5/24"),
            ("10.20.31.0\t255.255.255.0", "10.20.31.0/24"),
            ("10.20.30.0;255.255.254.0", "10.20.30.0/23"),
            ("10.20.31.1(255.255.255.255)", "10.20.31.1/32"),
            ("\"10.20.31.5\";;", "10.20.31.5"),
            ("2001:db8::1 - 2001:db8::9", "2001:db8::1-2001:db8::9"),
            ("[2001:db8::]/64", "2001:db8::/64"),
            ("[2001:db8::1]", "2001:db8::1"),
        ] {
            assert_eq!(parse(line), Ok(vec![range.to_owned()]), "{line}");
        }
        assert_eq!(parse("# printers\n\n ; \n\"\",\n").unwrap(), Vec::<String>::new());
    }

    #[test]
    fn what_could_mean_two_things_is_refused_with_its_line() {
        for (line, words) in [
            ("10.20.31.10\t10.20.31.20", "a range or two addresses? Write 10.20.31.10-10.20.31.20"),
            ("10.20.31.10, 10.20.31.20", "a range or two addresses?"),
            ("10.20.31.20 10.20.31.10", "a line has one range"),
            ("10.20.31.10,10.20.31.20,10.20.31.1", "a line has one range"),
            ("10.20.31.5;255.255.255.0", "one address or its network? Write 10.20.31.5 or 10.20.31.0/24"),
            ("10.20.31.5;Printer 3rd floor", "other text belongs behind #"),
            ("10.20.31.5;\u{fffd}bergabe", "other text belongs behind #"),
            ("10.20.31.5 OK", "other text belongs behind #"),
            ("10.20.31.10-10.20.31.2 3", "ends before it begins"),
            ("10. 20.31.5", "is not an address"),
            ("Address;Name", "\"Address\" is not an address"),
            ("10.20.33.*", "write 10.20.33.0/24"),
            ("10.20.*.*", "write 10.20.0.0/16"),
            ("10.20.*", "write 10.20.0.0/16"),
            ("10.*.33.*", "is not an address"),
            ("10.20.33.", "write 10.20.33.0/24"),
            ("10.20.33", "write 10.20.33.0/24"),
            ("10.20.31.10-20", "write 10.20.31.10-10.20.31.20"),
            ("10.20.31.10 – 10.20.31.20", "is not a hyphen; write 10.20.31.10-10.20.31.20"),
            ("10.20.31.10 \u{fffd} 10.20.31.20", "is not a hyphen; write 10.20.31.10-10.20.31.20"),
            ("10.20.31.0/255.0.255.0", "prefix length"),
            ("printer3.corp.example", "is not an address"),
            ("10.20.31.20-10.20.31.10", "ends before it begins"),
        ] {
            let refusal = parse(&format!("# printers\n10.0.0.1\n{line}\n")).unwrap_err();
            assert!(refusal.starts_with(&format!("line 3 \"{line}\": ")) && refusal.contains(words), "{refusal}");
        }
    }

    #[test]
    fn a_netmask_as_an_item_is_refused() {
        for (texts, index, form) in [
            (&["10.0.0.1", "10.20.41.0", "255.255.255.0"][..], 2, "write the network as 10.20.41.0/24"),
            (&["10.20.41.7", " 255.255.254.0"], 1, "write 10.20.41.7 alone, or its network 10.20.40.0/23"),
            (&["10.20.41.0/24", "255.255.255.0"], 1, "write a network as"),
            (&["255.255.255.255"], 0, "write a network as"),
        ] {
            let (at, cause) = items(texts).unwrap_err();
            assert!(at == index && cause.contains(form), "{texts:?}: {at}: {cause}");
        }
        assert!(items(&["10.20.41.0,255.255.255.0"]).is_err());
        assert!(items(&["0.0.0.0-255.255.255.255", "10.20.41.0 255.255.255.0"]).is_ok());
    }

    #[test]
    fn the_list_of_exchanges_shell_is_read_if_it_is_whole() {
        let ranges = parse("RemoteIPRanges : {10.20.31.5, 10.20.31.10-10.20.31.20}\n").unwrap();
        assert_eq!(ranges, ["10.20.31.5", "10.20.31.10-10.20.31.20"]);
        let broken =
            "RemoteIPRanges : {10.20.31.5, \n                  10.20.31.6, 10.20.31.10-10.20.31.20}\n10.0.0.1\n";
        assert_eq!(parse(broken).unwrap(), ["10.20.31.5", "10.20.31.6", "10.20.31.10-10.20.31.20", "10.0.0.1"]);
        for (text, words) in [
            ("RemoteIPRanges : {10.20.31.5, 10.20.31.10-10.20.31.20...}\n", "$FormatEnumerationLimit"),
            ("{10.20.31.5, 10.20.31.6\n10.20.31.7", "has no }"),
            ("{10.20.31.5,}", "an address is missing"),
        ] {
            let refusal = parse(text).unwrap_err();
            assert!(refusal.starts_with("line 1 ") && refusal.contains(words), "{refusal}");
        }
    }

    #[test]
    fn all_wrong_lines_are_counted_and_none_is_shown_at_length() {
        let refusal = parse("a\nb\nc\nd\ne\nf\ng\n10.0.0.1\n").unwrap_err();
        assert!(refusal.lines().count() == 6 && refusal.ends_with("and 2 more"), "{refusal}");
        assert!(parse(&"x".repeat(100_000)).unwrap_err().len() < 400);
    }
}
