//! The envelope of a dropped file: from its `X-Sender` and `X-Receiver` lines, which IIS, Exchange and .NET's mail
//! classes know, or else from the fields that people read.

use std::collections::HashSet;

use posthouse_smtp::mail::address_list::{ListedMailbox, listed, mailboxes};
use posthouse_smtp::mail::address_repair::repaired_addresses;
use posthouse_smtp::mail::display_name::with_quoted_name;
use posthouse_smtp::mail::dsn_parameters::parse_envid;
use posthouse_smtp::mail::header_fields::{fields, name_of, values_of};
use posthouse_smtp::mail::{Envelope, EnvelopeRecipient, ForwardPath, OriginalRecipient, ReversePath};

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
    let (lines, rest) = split_lines(header);
    let mut envelope = Envelope::new(ReversePath::Null, []);
    match values_of(&lines, "x-sender").next() {
        Some(value) => read_sender(value, &mut envelope)?,
        None => envelope.reverse_path = author(&rest)?,
    }
    for value in values_of(&lines, "x-receiver") {
        envelope.recipients.extend(receivers(value)?);
    }
    if envelope.recipients.is_empty() {
        for name in ["To", "Cc", "Bcc"] {
            // A word in lower case is taken for a user without a domain, which is an error, and not for a surname.
            let is_user = |word: &[u8]| word.first().is_some_and(u8::is_ascii_lowercase);
            let repaired = |value: &[u8]| repaired_addresses(value, None, &is_user).unwrap_or_else(|| value.to_vec());
            let values: Vec<Vec<u8>> = values_of(&rest, name).map(repaired).collect();
            for one in values.iter().flat_map(|value| mailboxes(value)) {
                let path = one.mailbox().ok_or_else(|| wrong(name, one.address))?;
                envelope.recipients.push(ForwardPath::Mailbox(path).into());
            }
        }
    }
    // The same person may be in To and Cc.
    let mut known = HashSet::new();
    envelope.recipients.retain(|one| known.insert(one.path.clone()));
    if envelope.recipients.is_empty() {
        return Err("there is no recipient: add a line X-Receiver or To".to_owned());
    }
    Ok((envelope, rest))
}

/// Separates the envelope's lines from the fields of the message. They come first: mail programs write an `X-Sender` of
/// their own among the other fields. Only a file with an `X-Receiver` there has its envelope anywhere.
fn split_lines(header: &[u8]) -> (Vec<u8>, Vec<u8>) {
    let is_named = |field: &[u8], name: &str| name_of(field).eq_ignore_ascii_case(name.as_bytes());
    let is_line = |field: &[u8]| ENVELOPE_LINES.iter().any(|known| is_named(field, known));
    let first = fields(header).take_while(|field| is_line(field) || is_named(field, "x-mailbox-line")).count();
    let is_anywhere = fields(header).skip(first).any(|field| is_named(field, "x-receiver"));
    let (mut lines, mut rest) = (Vec::new(), Vec::with_capacity(header.len()));
    for (index, field) in fields(header).enumerate() {
        let is_envelope = is_line(field) && (index < first || is_anywhere);
        if is_envelope { &mut lines } else { &mut rest }.extend_from_slice(field);
    }
    (lines, rest)
}

/// As in Exchange: the address in `From`, and that in `Sender` only if `From` has several or none.
fn author(header: &[u8]) -> Result<ReversePath, String> {
    let from = values_of(header, "from").map(|value| with_quoted_name(value).unwrap_or_else(|| value.to_vec()));
    let from: Vec<Vec<u8>> = from.collect();
    let authors: Vec<ListedMailbox<'_>> = from.iter().flat_map(|value| mailboxes(value)).take(2).collect();
    let (name, one) = match (authors.as_slice(), listed(header, "sender").next()) {
        ([only], _) if only.mailbox().is_some() => ("From", *only),
        (_, Some(sender)) => ("Sender", sender),
        ([first, ..], None) => ("From", *first),
        ([], None) => return Err("there is no sender: add a line X-Sender or From".to_owned()),
    };
    one.mailbox().map(ReversePath::Mailbox).ok_or_else(|| wrong(name, one.address))
}

fn read_sender(value: &[u8], envelope: &mut Envelope) -> Result<(), String> {
    let line = Line::read(value);
    if let Some(path) = line.paths.first() {
        envelope.reverse_path = ReversePath::parse_path_utf8(path).map_err(|_| wrong("X-Sender", path.as_bytes()))?;
    }
    envelope.ret = line.parameter("RET", |value| value.parse().ok())?;
    envelope.envid = line.parameter("ENVID", |value| parse_envid(value).ok())?;
    Ok(())
}

fn receivers(value: &[u8]) -> Result<Vec<EnvelopeRecipient>, String> {
    let line = Line::read(value);
    if line.paths.is_empty() {
        return Err("X-Receiver has no address".to_owned());
    }
    let notify = line.parameter("NOTIFY", |value| value.parse().ok())?;
    // It only labels a report.
    let orcpt = line.parameter("ORCPT", |value| OriginalRecipient::parse(value, false).ok()).unwrap_or_default();
    let recipient = |path: &String| match ForwardPath::parse_path_utf8(path) {
        Ok(path) => Ok(EnvelopeRecipient { notify, orcpt: orcpt.clone(), ..path.into() }),
        Err(_) => Err(wrong("X-Receiver", path.as_bytes())),
    };
    line.paths.iter().map(recipient).collect()
}

/// The value of `X-Sender` or `X-Receiver`. .NET writes mailboxes with their names, and Exchange writes parameters of
/// SMTP after the address.
struct Line {
    /// With angle brackets.
    paths: Vec<String>,
    parameters: String,
}

impl Line {
    fn read(value: &[u8]) -> Self {
        let mut is_quoted = false;
        let end = value.iter().enumerate().position(|(at, byte)| {
            is_quoted ^= *byte == b'"' && !value[..at].ends_with(b"\\");
            *byte == b'>' && !is_quoted
        });
        let is_list = |rest: &[u8]| matches!(rest.trim_ascii_start().first(), Some(b',' | b';'));
        let parts = end.map(|end| value.split_at(end + 1)).filter(|(_, rest)| !is_list(rest));
        let (addresses, parameters) = parts.unwrap_or((value, b""));
        let quoted = with_quoted_name(addresses);
        let path = |one: ListedMailbox<'_>| format!("<{}>", String::from_utf8_lossy(&one.bare_address()));
        let paths = mailboxes(quoted.as_deref().unwrap_or(addresses)).map(path).collect();
        Self { paths, parameters: String::from_utf8_lossy(parameters).into_owned() }
    }

    fn parameter<T>(&self, keyword: &str, parse: impl Fn(&str) -> Option<T>) -> Result<Option<T>, String> {
        let mut all = self.parameters.split_ascii_whitespace().filter_map(|parameter| parameter.split_once('='));
        let Some((_, value)) = all.find(|(name, _)| name.eq_ignore_ascii_case(keyword)) else { return Ok(None) };
        parse(value).map(Some).ok_or_else(|| format!("{keyword}={} is not valid (RFC 3461)", shown(value.as_bytes())))
    }
}

fn wrong(name: &str, text: &[u8]) -> String {
    format!("{name} has {}, which is not a mail address", shown(text))
}

fn shown(text: &[u8]) -> String {
    String::from_utf8_lossy(text).chars().filter(|c| !c.is_control()).take(100).collect()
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
        assert_eq!(sender, "a@corp.example");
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

    #[test]
    fn the_sender_is_found_as_in_exchange() {
        for (fields, sender) in [
            ("From: a@corp.example, b@corp.example\r\nSender: app@corp.example\r\n", "app@corp.example"),
            ("From: Scanner\r\nSender: app@corp.example\r\n", "app@corp.example"),
            ("From: Doe, Jane <a@corp.example>\r\nSender: app@corp.example\r\n", "a@corp.example"),
            ("From: Ann(sales) <a(office)@corp.example>\r\n", "a@corp.example"),
            ("From: a(office)@corp.example (Ann)\r\n", "a@corp.example"),
            ("From: a@corp.example\r\nX-Sender: ERP 4.2\r\n", "a@corp.example"),
            ("From: a@corp.example\r\nX-Sender: ann@pop.corp.example\r\n", "a@corp.example"),
            ("X-Sender: Doe, Jane <j@corp.example>\r\nFrom: a@corp.example\r\n", "j@corp.example"),
            ("X-Sender: \"a > b\" <j@corp.example> BODY=7bit\r\n", "j@corp.example"),
        ] {
            let (found, _, rest) = parts(&format!("{fields}To: b@corp.example\r\n"));
            assert_eq!(found, sender, "{fields}");
            assert_eq!(rest.contains("X-Sender"), fields.contains("\nX-Sender"), "{fields}");
        }
        let late = parts("To: b@corp.example\r\nX-Sender: app@corp.example\r\nX-Receiver: c@corp.example\r\n");
        assert_eq!(late, ("app@corp.example".into(), vec!["c@corp.example".into()], "To: b@corp.example\r\n".into()));
    }

    #[test]
    fn parameters_of_reports_are_obeyed() {
        let header = "X-Sender: <a@corp.example> RET=FULL ENVID=4711\r\n\
                      X-Receiver: <b@corp.example> NOTIFY=SUCCESS,FAILURE ORcpt=rfc822;c@corp.example\r\n";
        let (envelope, _) = split(header.as_bytes()).unwrap();
        assert_eq!((envelope.ret, envelope.envid.as_deref()), ("FULL".parse().ok(), Some("4711")));
        let [only] = envelope.recipients.as_slice() else { panic!("{envelope:?}") };
        assert_eq!(only.notify, "SUCCESS,FAILURE".parse().ok());
        assert_eq!(only.orcpt.as_ref().unwrap().address, "c@corp.example");
        assert!(split(header.replace("SUCCESS", "OFTEN").as_bytes()).unwrap_err().starts_with("NOTIFY=OFTEN"));
    }

    #[test]
    fn a_name_with_a_comma_is_no_recipient() {
        let (envelope, _) = split(b"From: a@corp.example\r\nTo: Roe, Richard <a@partner.example>\r\n").unwrap();
        assert_eq!(envelope.forward_paths().map(ForwardPath::text).collect::<Vec<_>>(), ["a@partner.example"]);
    }
}
