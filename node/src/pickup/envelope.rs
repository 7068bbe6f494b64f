//! The envelope of a dropped file: from its `X-Sender` and `X-Receiver` lines, which IIS, Exchange and .NET's mail
//! classes know, or else from the fields that people read.

use std::collections::HashSet;

use posthouse_smtp::mail::address_list::listed;
use posthouse_smtp::mail::{Envelope, ForwardPath, ReversePath};

/// The lines of IIS and Exchange that belong to the envelope or to the transfer. They are never sent.
const ENVELOPE_LINES: [&str; 8] = [
    "x-sender",
    "x-receiver",
    "x-createdby",
    "x-endofinjectedxheaders",
    "x-extendedmessageprops",
    "x-helodomain",
    "x-source",
    "x-sourceipaddress",
];

/// The envelope and the rest of the header, a block of whole lines.
///
/// # Errors
/// Which line is missing or wrong.
pub(super) fn split(header: &[u8]) -> Result<(Envelope, Vec<u8>), String> {
    let sender = sender(header)?;
    let mut recipients = Vec::new();
    for path in envelope_lines(header, "x-receiver") {
        recipients.push(ForwardPath::parse_path_utf8(&path).map_err(|_| wrong("X-Receiver", path.as_bytes()))?);
    }
    if recipients.is_empty() {
        for name in ["To", "Cc", "Bcc"] {
            for one in listed(header, name) {
                let path = one.mailbox().ok_or_else(|| wrong(name, one.address))?;
                recipients.push(ForwardPath::Mailbox(path));
            }
        }
    }
    // The same person may be in To and Cc.
    let mut known = HashSet::new();
    recipients.retain(|path| known.insert(path.clone()));
    if recipients.is_empty() {
        return Err("there is no recipient: add a line X-Receiver or To".to_owned());
    }
    Ok((Envelope::new(sender, recipients), without_envelope(header)))
}

fn sender(header: &[u8]) -> Result<ReversePath, String> {
    if let Some(path) = envelope_lines(header, "x-sender").next() {
        return ReversePath::parse_path_utf8(&path).map_err(|_| wrong("X-Sender", path.as_bytes()));
    }
    for name in ["Sender", "From"] {
        if let Some(first) = listed(header, name).next() {
            return first.mailbox().map(ReversePath::Mailbox).ok_or_else(|| wrong(name, first.address));
        }
    }
    Err("there is no sender: add a line X-Sender or From".to_owned())
}

/// The paths in the envelope lines with this name, with angle brackets. Exchange writes parameters of SMTP after them.
fn envelope_lines<'a>(header: &'a [u8], name: &'a str) -> impl Iterator<Item = String> {
    header.split(|byte| *byte == b'\n').filter_map(move |line| {
        let colon = line.iter().position(|byte| *byte == b':')?;
        let value = line[colon + 1..].trim_ascii();
        let end = value.iter().position(|byte| *byte == b'>').map_or(value.len(), |at| at + 1);
        let path = String::from_utf8_lossy(&value[..end]).into_owned();
        let is_wanted = line[..colon].trim_ascii_end().eq_ignore_ascii_case(name.as_bytes());
        is_wanted.then(|| if path.starts_with('<') { path } else { format!("<{path}>") })
    })
}

fn wrong(name: &str, text: &[u8]) -> String {
    let shown: String = String::from_utf8_lossy(text).chars().filter(|c| !c.is_control()).take(100).collect();
    format!("{name} has {shown}, which is not a mail address")
}

fn without_envelope(header: &[u8]) -> Vec<u8> {
    let mut rest = Vec::with_capacity(header.len());
    let mut is_left_out = false;
    for line in header.split_inclusive(|byte| *byte == b'\n') {
        if !matches!(line.first(), Some(b' ' | b'\t')) {
            let name = line.split(|byte| *byte == b':').next().unwrap_or_default().trim_ascii_end();
            is_left_out = ENVELOPE_LINES.iter().any(|known| name.eq_ignore_ascii_case(known.as_bytes()));
        }
        if !is_left_out {
            rest.extend_from_slice(line);
        }
    }
    rest
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use super::*;

    fn parts(header: &str) -> (String, Vec<String>, String) {
        let (envelope, rest) = split(header.as_bytes()).unwrap();
        let recipients = envelope.forward_paths().map(ToString::to_string).collect();
        (envelope.reverse_path.to_string(), recipients, String::from_utf8(rest).unwrap())
    }

    #[test]
    fn envelope_lines_come_before_the_fields() {
        let fields = "From: A <a@corp.example>\r\nTo: x@corp.example\r\n";
        let header = format!(
            "X-Sender: <app@corp.example> BODY=7bit\r\nX-Receiver: b@corp.example\r\nx-receiver: <c@corp.example> \
             NOTIFY=never ORcpt=rfc822;d@corp.example\r\nX-CreatedBy: MSExchange15\r\nX-EndOfInjectedXHeaders: 1\r\n{fields}"
        );
        let (sender, recipients, rest) = parts(&header);
        assert_eq!((sender.as_str(), rest.as_str()), ("app@corp.example", fields));
        assert_eq!(recipients, ["b@corp.example", "c@corp.example"]);
    }

    #[test]
    fn without_them_the_fields_count() {
        let (sender, recipients, _) = parts(
            "From: a@corp.example\r\nSender: app@corp.example\r\nTo: B <b@corp.example>, c@corp.example\r\n\
             Cc: b@corp.example\r\nBcc: d@corp.example\r\n",
        );
        assert_eq!(sender, "app@corp.example");
        assert_eq!(recipients, ["b@corp.example", "c@corp.example", "d@corp.example"]);
        assert_eq!(parts("X-Sender: <>\r\nTo: b@corp.example\r\n").0, "<>");
    }

    #[test]
    fn what_is_missing_is_named() {
        for (header, part) in [
            ("To: b@corp.example\r\n", "X-Sender or From"),
            ("From: a@corp.example\r\nSubject: x\r\n", "X-Receiver or To"),
            ("From: a@corp.example\r\nTo: Accounting\r\n", "To has Accounting,"),
            ("X-Sender: scanner\r\nTo: b@corp.example\r\n", "X-Sender has <scanner>,"),
        ] {
            let error = split(header.as_bytes()).unwrap_err();
            assert!(error.contains(part), "{error}");
        }
    }
}
