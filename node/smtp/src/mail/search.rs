//! Search filters for messages: an address, a whole domain, or words of the subject.

use mail_parser::MessageParser;

use super::{AddressError, Domain, Mailbox};

/// An address, or a whole domain (`@corp.example`); case is ignored.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct AddressFilter {
    /// In the form in which paths are stored; a domain begins with `@`.
    text: String,
    domain: Option<Domain>,
    /// `*` in `text`, which is in lower case, stands for any characters.
    is_pattern: bool,
}

impl AddressFilter {
    /// Reads a sender, a domain, or `<>`, the null reverse-path of reports.
    ///
    /// # Errors
    /// See [`AddressError`].
    pub fn sender(text: &str) -> Result<Self, AddressError> {
        Self::parse(text, "<>")
    }

    /// Reads a recipient, a domain, or the `postmaster` without one (RFC 5321 §4.5.1).
    ///
    /// # Errors
    /// See [`AddressError`].
    pub fn recipient(text: &str) -> Result<Self, AddressError> {
        Self::parse(text, "postmaster")
    }

    /// Reads a pattern such as `scan*` or `@*.corp.example`; `None` if `text` has no `*`.
    #[must_use]
    pub fn pattern(text: &str) -> Option<Self> {
        let text = text.trim().to_lowercase();
        let text = if text.starts_with('@') { format!("*{text}") } else { text };
        let is_domain = text.strip_prefix("*@").is_some_and(|domain| !domain.contains('*'));
        (text.contains('*') && !is_domain).then_some(Self { text, domain: None, is_pattern: true })
    }

    /// `bare` is the path without a domain that is allowed here.
    fn parse(text: &str, bare: &str) -> Result<Self, AddressError> {
        let text = text.trim();
        if text.eq_ignore_ascii_case(bare) {
            return Ok(Self { text: bare.to_owned(), domain: None, is_pattern: false });
        }
        // Routes and credentials accept the same two forms.
        if let Some(domain) = text.strip_prefix('@').or_else(|| text.strip_prefix("*@")) {
            let domain = Domain::parse_utf8(domain)?;
            return Ok(Self { text: format!("@{domain}"), domain: Some(domain), is_pattern: false });
        }
        let mailbox = Mailbox::parse_utf8(text)?;
        Ok(Self { text: mailbox.text(), domain: Some(mailbox.domain().clone()), is_pattern: false })
    }

    /// Whether the filter matches `address`, in its stored form.
    #[must_use]
    pub fn means(&self, address: &str) -> bool {
        match self.text.strip_prefix('@') {
            _ if self.is_pattern => fits(&self.text, &address.to_lowercase()).is_some(),
            // A quoted local part may contain `@`, a domain may not.
            Some(wanted) => address.rsplit_once('@').is_some_and(|(_, domain)| domain.eq_ignore_ascii_case(wanted)),
            None => address.eq_ignore_ascii_case(&self.text),
        }
    }

    /// The address, `@domain` or pattern.
    #[must_use]
    pub fn as_str(&self) -> &str {
        &self.text
    }

    /// Whether the filter matches a whole domain.
    #[must_use]
    pub fn is_domain(&self) -> bool {
        self.text.starts_with('@')
    }

    /// Whether the filter matches the null reverse-path.
    #[must_use]
    pub fn is_null(&self) -> bool {
        self.text == "<>"
    }

    /// The domain of the address, if it has one.
    #[must_use]
    pub fn domain(&self) -> Option<&Domain> {
        self.domain.as_ref()
    }
}

/// `Some` if `text` fits a pattern that has at least one `*`.
fn fits(pattern: &str, text: &str) -> Option<()> {
    let mut parts = pattern.split('*');
    let middle = text.strip_prefix(parts.next()?)?.strip_suffix(parts.next_back()?)?;
    parts.try_fold(middle, |rest, part| Some(rest.split_once(part)?.1)).map(drop)
}

/// Whether a subject contains `part`, ignoring case, either as written or with its encoded words (RFC 2047) decoded.
#[must_use]
pub fn subject_has(subject: &str, part: &str) -> bool {
    let part = part.to_lowercase();
    let has = |text: &str| text.to_lowercase().contains(&part);
    has(subject) || (subject.contains("=?") && has(&decoded_words(subject)))
}

/// Decodes the encoded words (RFC 2047) in a text.
#[must_use]
pub fn decoded_words(words: &str) -> String {
    let words: Vec<String> =
        words.split(' ').map(|word| in_short_words(word).unwrap_or_else(|| word.to_owned())).collect();
    let field = format!("Subject: {}\r\n\r\n", words.join(" "));
    let parsed = MessageParser::new().parse_headers(field.as_bytes());
    parsed.and_then(|parsed| parsed.subject().map(str::to_owned)).unwrap_or_default()
}

/// An encoded word that is too long for the parser, as several words. Mail clients decode words of any length.
fn in_short_words(word: &str) -> Option<String> {
    /// Whole groups of Base64, and less than the 998 octets that the parser reads.
    const PIECE_BYTES: usize = 900;
    /// The charset and the encoding, which each piece repeats.
    const HEAD_BYTES_MAX: usize = 64;
    let inner = word.strip_prefix("=?")?.strip_suffix("?=")?;
    let is_one_word = |head: &str| head.len() <= HEAD_BYTES_MAX && head.matches('?').count() == 1;
    let (head, mut rest) = inner.rsplit_once('?').filter(|(head, _)| is_one_word(head))?;
    let mut pieces = Vec::new();
    while rest.len() > PIECE_BYTES {
        // An escape such as `=C3` stays whole.
        let escape = rest.get(PIECE_BYTES - 2..PIECE_BYTES)?.find('=');
        let (piece, later) = rest.split_at(escape.map_or(PIECE_BYTES, |at| PIECE_BYTES - 2 + at));
        pieces.push(format!("=?{head}?{piece}?="));
        rest = later;
    }
    pieces.push(format!("=?{head}?{rest}?="));
    Some(pieces.join(" "))
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;

    #[test]
    fn joined_encoded_words_are_not_repeated() {
        let decoded = decoded_words(&format!("=?utf-8?q?first?==?utf-8?q?{}?=", "x".repeat(2000)));
        assert_eq!(decoded.matches("first").count(), 1);
    }

    #[test]
    fn filter_matches_address_or_domain() {
        let addresses = ["Scan@corp.example", "\"a@b\"@corp.example", "scan@sub.corp.example", "<>", "postmaster"];
        let meant = |filter: &AddressFilter| addresses.map(|address| filter.means(address));
        for (text, wanted) in [
            ("scan@CORP.example", [true, false, false, false, false]),
            ("@corp.example", [true, true, false, false, false]),
            ("*@Corp.Example", [true, true, false, false, false]),
            ("<>", [false, false, false, true, false]),
        ] {
            assert_eq!(meant(&AddressFilter::sender(text).unwrap()), wanted, "{text}");
        }
        assert_eq!(meant(&AddressFilter::recipient("Postmaster").unwrap()), [false, false, false, false, true]);
        let international = AddressFilter::recipient("@bücher.example").unwrap();
        assert!(international.means("a@xn--bcher-kva.example") && international.is_domain());
        for text in ["", "@", "*", "corp.example", "scan", "a b@c.example", "postmaster"] {
            assert!(AddressFilter::sender(text).is_err(), "{text}");
        }
        assert!(AddressFilter::recipient("<>").is_err());
    }

    #[test]
    fn subject_search_decodes_words() {
        let encoded = "Re: =?utf-8?B?UmVjaG51bmcgZsO8ciA=?= =?utf-8?Q?M=C3=BCller?=";
        for (subject, part, found) in [
            ("Scan from MFP-3", "from mfp", true),
            ("Scan from MFP-3", "from  mfp", false),
            (encoded, "rechnung FÜR müller", true),
            (encoded, "mahnung", false),
            ("", "x", false),
        ] {
            assert_eq!(subject_has(subject, part), found, "{part} in {subject}");
        }
    }

    #[test]
    fn an_asterisk_stands_for_any_characters() {
        let means =
            |pattern: &str| AddressFilter::pattern(pattern).map(|filter| filter.means("Scan7@floor.corp.example"));
        for pattern in ["scan*", "SCAN*@*.example", "@*.corp.example", "*7*", "*"] {
            assert_eq!(means(pattern), Some(true), "{pattern}");
        }
        for pattern in ["can*", "*corp", "scan*7@floor.corp.example*e", "*example*floor*"] {
            assert_eq!(means(pattern), Some(false), "{pattern}");
        }
        assert_eq!([means("@corp.example"), means("*@corp.example"), means("a@corp.example")], [None; 3]);
    }
}
