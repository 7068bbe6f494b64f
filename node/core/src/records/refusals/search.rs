//! Reads refusals from their files, the newest first.

use std::io;
use std::net::IpAddr;
use std::path::Path;

use memchr::{memmem, memrchr};
use posthouse_smtp::mail::AddressFilter;

use super::{PREFIX, Refusal};
use crate::records::log_files::files;

/// What to look for. Empty texts match everything.
#[derive(Clone, Debug, Default)]
pub struct RefusalFilter {
    /// First and last address.
    pub client: Option<(IpAddr, IpAddr)>,
    pub session_id: String,
    pub user: String,
    pub connector: String,
    pub sender: Option<AddressFilter>,
    pub recipient: Option<AddressFilter>,
    pub since_ms: i64,
    pub until_ms: Option<i64>,
    pub limit: usize,
}

impl RefusalFilter {
    fn matches(&self, refusal: &Refusal) -> bool {
        let is = |wanted: &str, found: &str| wanted.is_empty() || wanted.eq_ignore_ascii_case(found);
        let names = |wanted: Option<&AddressFilter>, found: &str| {
            wanted.is_none_or(|wanted| !found.is_empty() && wanted.means(found))
        };
        self.client.is_none_or(|(first, last)| (first..=last).contains(&refusal.source))
            && is(&self.session_id, &refusal.session_id)
            && is(&self.user, &refusal.user)
            && is(&self.connector, &refusal.connector)
            && names(self.sender.as_ref(), &refusal.sender)
            && names(self.recipient.as_ref(), &refusal.recipient)
            && refusal.at_ms >= self.since_ms
            && self.until_ms.is_none_or(|until| refusal.at_ms < until)
    }

    /// A text that every matching line has. It saves parsing the others.
    fn needle(&self) -> Vec<u8> {
        match self.client {
            _ if !self.session_id.is_empty() => self.session_id.to_ascii_uppercase().into_bytes(),
            Some((first, last)) if first == last => format!("\"{first}\"").into_bytes(),
            _ => Vec::new(),
        }
    }
}

pub(super) fn search(directory: &Path, filter: &RefusalFilter) -> io::Result<Vec<Refusal>> {
    let (needle, mut found) = (filter.needle(), Vec::new());
    let needle = memmem::Finder::new(&needle);
    for file in files(directory, PREFIX).iter().rev() {
        let bytes = match std::fs::read(&file.path) {
            // Deleted meanwhile, because it is old.
            Err(error) if error.kind() == io::ErrorKind::NotFound => continue,
            read => read?,
        };
        let mut rest = bytes.as_slice();
        while let Some((before, line)) = last_line(rest) {
            rest = before;
            if needle.find(line).is_none() {
                continue;
            }
            // A line that a full disk cut short is skipped.
            let Ok(refusal) = serde_json::from_slice::<Refusal>(line) else { continue };
            if filter.matches(&refusal) {
                found.push(refusal);
                if found.len() >= filter.limit {
                    return Ok(found);
                }
            } else if refusal.at_ms < filter.since_ms {
                return Ok(found);
            }
        }
    }
    Ok(found)
}

/// The last line, and what is before it.
fn last_line(bytes: &[u8]) -> Option<(&[u8], &[u8])> {
    let bytes = bytes.strip_suffix(b"\n").unwrap_or(bytes);
    if bytes.is_empty() {
        return None;
    }
    let start = memrchr(b'\n', bytes).map_or(0, |at| at + 1);
    Some((&bytes[..start], &bytes[start..]))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn lines_are_read_from_the_end() {
        let mut rest = &b"one\ntwo\nthree"[..];
        for line in ["three", "two", "one"] {
            let Some((before, last)) = last_line(rest) else { panic!("{line}") };
            assert_eq!(last, line.as_bytes());
            rest = before;
        }
        assert_eq!(last_line(rest), None);
    }
}
