//! Lists of addresses in files: one range on each line, as people copy them from spreadsheets, Exchange or Postfix. A
//! list is read whole or not at all, and what could mean two things is refused.

use std::net::{IpAddr, Ipv4Addr};

use posthouse_policy::connector::RemoteIpRange;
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

/// The ranges of a list. `#` starts a comment.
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

/// The ranges of a command line, where the shell has separated a network from its netmask.
///
/// # Errors
/// When a netmask belongs to no network.
pub fn typed(arguments: &[String]) -> Result<Vec<String>, InputError> {
    let mut ranges: Vec<String> = Vec::new();
    for word in crate::parse::words(arguments) {
        if !is_netmask(&word) {
            ranges.push(word);
            continue;
        }
        let read = match ranges.pop().filter(|before| is_address(before)) {
            Some(address) => range(&format!("{address} {word}")),
            None => Err("no client has such an address; write a network as 10.20.34.0/24".to_owned()),
        };
        let refused =
            |cause| InputError::new(Exit::Invalid, code::RANGE_INVALID, format!("{word} is a netmask"), cause, "");
        ranges.push(read.map_err(refused)?);
    }
    Ok(ranges)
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
        return inside.split(',').map(range).collect();
    }
    // A cell of a spreadsheet may be in quotes, and empty cells may follow.
    let cells = list.replace('"', " ");
    if words(&cells).is_empty() { Ok(Vec::new()) } else { range(&cells).map(|range| vec![range]) }
}

/// The words of a line, whatever separates them. Spaces around a dash or slash separate nothing.
fn words(text: &str) -> Vec<String> {
    let is_joint = |c: char| matches!(c, '-' | '/') || DASHES.contains(&c);
    let mut words: Vec<String> = Vec::new();
    for word in text.split(|c: char| c.is_whitespace() || matches!(c, ',' | ';')).filter(|word| !word.is_empty()) {
        match words.last_mut() {
            Some(last) if last.ends_with(is_joint) || word.starts_with(is_joint) => last.push_str(word),
            Some(last) if last.ends_with(LOST) || word == LOST => last.push_str(word),
            _ => words.push(word.to_owned()),
        }
    }
    words
}

/// One range, in any of the forms that people write.
pub fn range(text: &str) -> Result<String, String> {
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
            Err(format!("is this a range or two addresses? Write {first}-{last}, or a line for each"))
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
    Err(meant.map_or(error, |meant| format!("write {meant}")))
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
