//! Reads the path of `MAIL` or `RCPT` as a device meant it. Like Postfix, it takes the forms of a header field (RFC 5322
//! §3.4, §4.4): names, comments and misplaced dots. A path that may be two addresses is never read.

/// What follows the colon of `MAIL FROM:` or `RCPT TO:`.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct SloppyPath<'a> {
    pub(super) address: &'a str,
    pub(super) parameters: &'a str,
    pub(super) form: Form,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Form {
    /// `<a@b>`
    Bracketed,
    /// `a@b`
    Bare,
    /// `Scanner <a@b>`, `<<a@b>>` or `a@b>`
    Decorated,
}

/// An address without its quotes, escapes and comments.
#[derive(Debug, Default, PartialEq, Eq)]
pub(super) struct PlainAddress {
    pub(super) local_part: String,
    pub(super) domain: Option<String>,
}

impl<'a> SloppyPath<'a> {
    pub(super) fn split(text: &'a str) -> Option<Self> {
        let text = text.trim_ascii_start();
        // In `a@b AUTH=<>`, the bracket belongs to a parameter.
        let open = find_outside_quotes(text, |c| c == '<').filter(|open| !text[..*open].ends_with('='));
        let Some(open) = open else {
            let end = find_outside_quotes(text, |c| c.is_ascii_whitespace()).unwrap_or(text.len());
            let (word, parameters) = text.split_at(end);
            // `MAIL FROM:` without an address must not become the null reverse-path.
            let address = word.strip_suffix('>').unwrap_or(word);
            if address.is_empty() || address.contains('=') && !address.contains('@') {
                return None;
            }
            let form = if address == word { Form::Bare } else { Form::Decorated };
            return Some(Self { address, parameters, form });
        };

        let (name, rest) = (&text[..open], &text[open + 1..]);
        let close = find_outside_quotes(rest, |c| c == '>')?;
        let (address, parameters) = (&rest[..close], &rest[close + 1..]);
        let (inner_name, address, parameters) = match find_outside_quotes(address, |c| c == '<') {
            Some(open) => (Some(&address[..open]), &address[open + 1..], parameters.strip_prefix('>')?),
            None => (None, address, parameters),
        };
        let is_name = |name: &str| !name.contains(['@', ',', '>', '=']);
        let is_alone = parameters.is_empty() || parameters.starts_with([' ', '\t']);
        if !(is_name(name) && inner_name.is_none_or(is_name) && is_alone) {
            return None;
        }
        let form = if name.is_empty() && inner_name.is_none() { Form::Bracketed } else { Form::Decorated };
        Some(Self { address, parameters, form })
    }
}

impl PlainAddress {
    /// The default value for `<>`.
    pub(super) fn read(written: &str) -> Option<Self> {
        let mut text = String::new();
        let (mut last_at, mut is_quoted, mut comments, mut has_gap) = (None, false, 0_usize, false);
        let mut chars = written.trim_end_matches([',', ';', ' ', '\t']).chars();
        while let Some(mut c) = chars.next() {
            match c {
                '\\' if comments == 0 => c = chars.next()?,
                '"' if comments == 0 => {
                    is_quoted = !is_quoted;
                    continue;
                }
                _ if is_quoted => {}
                '(' | ')' | ' ' | '\t' => {
                    comments = (comments + usize::from(c == '(')).checked_sub(usize::from(c == ')'))?;
                    has_gap = true;
                    continue;
                }
                _ if comments > 0 => continue,
                ',' | ';' | '<' | '>' => return None,
                '@' => last_at = Some(text.len()),
                _ => {}
            }
            // Two words are two addresses, or a name and an address.
            let joins = text.is_empty() || text.ends_with(['.', '@']) || matches!(c, '.' | '@');
            if std::mem::take(&mut has_gap) && !joins {
                return None;
            }
            text.push(c);
        }
        if is_quoted || comments > 0 || text == "." || text.is_empty() && !written.trim_ascii().is_empty() {
            return None;
        }

        // `"a@b"` has its whole address in quotes.
        let Some(at) = last_at.or_else(|| text.rfind('@')) else {
            return Some(Self { local_part: text, domain: None });
        };
        let domain = &text[at + 1..];
        let domain = domain.strip_suffix('.').unwrap_or(domain).to_owned();
        text.truncate(at);
        Some(Self { local_part: text, domain: Some(domain) })
    }

    /// The local part as RFC 5321 §4.1.2 allows any: in quotes.
    pub(super) fn quoted_local_part(&self) -> String {
        format!("\"{}\"", self.local_part.replace('\\', "\\\\").replace('"', "\\\""))
    }
}

fn find_outside_quotes(text: &str, is_wanted: fn(char) -> bool) -> Option<usize> {
    let (mut is_quoted, mut is_escaped) = (false, false);
    for (at, c) in text.char_indices() {
        match c {
            _ if is_escaped => is_escaped = false,
            '\\' => is_escaped = true,
            '"' => is_quoted = !is_quoted,
            _ if !is_quoted && is_wanted(c) => return Some(at),
            _ => {}
        }
    }
    None
}
