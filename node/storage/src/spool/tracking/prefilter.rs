//! Rules out messages by the text of their JSON, which takes a fraction of the time of parsing it.

use std::net::IpAddr;

use memchr::memmem::{self, Finder};

use super::{AnyPart, TrackingFilter};

/// The texts that the tracking head and the record of each matching message contain.
pub struct Prefilter {
    needle: Finder<'static>,
    has_subject: bool,
    words: Vec<(AnyPart, Finder<'static>)>,
    /// The last JSON, with ASCII in lower case.
    lower: Vec<u8>,
}

impl Prefilter {
    #[must_use]
    pub fn new(filter: &TrackingFilter) -> Self {
        let finder = |needle: String| Finder::new(&needle).into_owned();
        Self {
            needle: finder(filter.needle()),
            has_subject: filter.subject.is_some(),
            words: filter.words.iter().map(|word| (word.clone(), finder(word.needle()))).collect(),
            lower: Vec::new(),
        }
    }

    /// False only if the message does not match.
    pub fn may_match(&mut self, json: &[u8]) -> bool {
        if self.needle.needle().is_empty() && self.words.is_empty() {
            return true;
        }
        self.lower.clear();
        self.lower.extend(json.iter().map(u8::to_ascii_lowercase));
        let lower = self.lower.as_slice();

        let is_encoded = || memchr::memchr_iter(b'?', lower).any(|at| lower[..at].ends_with(b"="));
        let may_have = |(word, needle): &(AnyPart, Finder<'_>)| {
            let devices = &word.text.by_last_name;
            needle.find(lower).is_some()
                || word.is_for_subjects && is_encoded()
                || !devices.is_empty() && client_ip(lower).is_none_or(|ip| devices.contains(&ip))
        };
        (self.needle.find(lower).is_some() || self.has_subject && is_encoded()) && self.words.iter().all(may_have)
            || has_ascii_when_lowered(json)
    }
}

/// Whether it has one of the two letters beyond ASCII whose lower case is in ASCII: `İ` and the Kelvin sign.
fn has_ascii_when_lowered(json: &[u8]) -> bool {
    !json.is_ascii() && ["\u{130}", "\u{212a}"].iter().any(|letter| memmem::find(json, letter.as_bytes()).is_some())
}

/// Reads the device's address from a head, without parsing the rest.
fn client_ip(json: &[u8]) -> Option<IpAddr> {
    const NAME: &[u8] = br#""client_ip":""#;
    let value = json.get(memmem::find(json, NAME)? + NAME.len()..)?.split(|byte| *byte == b'"').next()?;
    Some(str::from_utf8(value).ok()?.parse::<IpAddr>().ok()?.to_canonical())
}
