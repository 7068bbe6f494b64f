//! Errors of devices that are accepted. Those that endanger nothing are accepted unless the connector is strict. Each
//! use is reported to the driver, so that an administrator sees which device needs what.

use super::command::{Command, CommandError};
use crate::mail::dsn_parameters::{parse_envid, xtext_encode};
use crate::mail::{AddressError, ForwardPath, OriginalRecipient};

/// A protocol error that can be tolerated.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Leniency {
    /// `MAIL FROM: <a@b>`, a tab, or a space before the verb: RFC 5321 §3.3 and §4.1.1 do not allow them.
    SpaceAfterColon,
    /// `HELO` or `EHLO` without a name, or with one that is no domain.
    HeloWithoutDomain,
    /// A bare CR or LF in mail data becomes CRLF. It never ends the message. LF alone ends a command.
    RepairLineEndings,
    /// `MAIL FROM:a@b`, also with a space after the colon.
    AddressWithoutBrackets,
    /// `MAIL FROM:<root>`, `RCPT TO:<root>`, `<root@host.>` or `Scanner <a@b>`; an `ORCPT` or `ENVID` that is not
    /// encoded.
    IncompleteAddress,
}

impl Leniency {
    pub const ALL: [Self; 5] = [
        Self::SpaceAfterColon,
        Self::HeloWithoutDomain,
        Self::RepairLineEndings,
        Self::AddressWithoutBrackets,
        Self::IncompleteAddress,
    ];

    /// The name in connectors, logs and labels.
    #[must_use]
    pub fn as_str(self) -> &'static str {
        match self {
            Self::SpaceAfterColon => "space_after_colon",
            Self::HeloWithoutDomain => "helo_without_domain",
            Self::RepairLineEndings => "repair_line_endings",
            Self::AddressWithoutBrackets => "address_without_brackets",
            Self::IncompleteAddress => "incomplete_address",
        }
    }

    #[must_use]
    pub fn find(name: &str) -> Option<Self> {
        Self::ALL.into_iter().find(|leniency| leniency.as_str() == name)
    }

    /// Whether it changes nothing but the form of a command.
    #[must_use]
    pub fn is_harmless(self) -> bool {
        self != Self::RepairLineEndings
    }

    /// What is wrong, for the reply of a strict connector.
    fn fault(self) -> &'static str {
        match self {
            Self::SpaceAfterColon => "there is a space or tab where none is allowed",
            Self::AddressWithoutBrackets => "angle brackets are missing",
            Self::IncompleteAddress => "it must be <user@domain> and nothing else",
            Self::HeloWithoutDomain | Self::RepairLineEndings => "",
        }
    }

    fn bit(self) -> u8 {
        match self {
            Self::SpaceAfterColon => 1,
            Self::HeloWithoutDomain => 2,
            Self::RepairLineEndings => 4,
            Self::AddressWithoutBrackets => 8,
            Self::IncompleteAddress => 16,
        }
    }
}

/// A set of [`Leniency`].
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Leniencies(u8);

impl Leniencies {
    #[must_use]
    pub fn contains(self, leniency: Leniency) -> bool {
        self.0 & leniency.bit() != 0
    }
}

impl Leniencies {
    /// All that change only the form of a command.
    #[must_use]
    pub fn harmless() -> Self {
        Leniency::ALL.into_iter().filter(|leniency| leniency.is_harmless()).collect()
    }
}

impl FromIterator<Leniency> for Leniencies {
    fn from_iter<I: IntoIterator<Item = Leniency>>(all: I) -> Self {
        Self(all.into_iter().fold(0, |bits, leniency| bits | leniency.bit()))
    }
}

/// An invalid line, read as the device meant it.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct Understood {
    pub(super) command: Command,
    /// What it needs.
    pub(super) leniency: Leniency,
}

/// Reads an invalid line as the intended command. `default_domain` completes senders without a domain, and with
/// `completes_recipients` recipients too.
///
/// # Errors
/// What is wrong with it, if only `permitted` prevents that; else nothing.
pub(super) fn understand(
    line: &[u8],
    error: CommandError,
    permitted: Leniencies,
    (default_domain, completes_recipients): (&str, bool),
) -> Result<Understood, &'static str> {
    let (command, leniency) = intended(line, error, default_domain).ok_or("")?;
    if matches!(command, Command::Rcpt(_)) && !has_domain(line) && !is_postmaster(&command) {
        // `host!user` and `user%host` name another domain.
        if line.iter().take_while(|byte| **byte != b'>').any(|byte| matches!(byte, b'!' | b'%')) {
            return Err("");
        }
        if !completes_recipients {
            return Err("it has no domain, and the connector has no default domain");
        }
    }
    match error {
        _ if permitted.contains(leniency) => Ok(Understood { command, leniency }),
        CommandError::Arguments => Err("ORCPT and ENVID must be xtext, with +2B for a plus sign"),
        _ => Err(leniency.fault()),
    }
}

fn intended(line: &[u8], error: CommandError, default_domain: &str) -> Option<(Command, Leniency)> {
    match error {
        CommandError::DomainMissing { extended } => Some((hello(extended, String::new()), Leniency::HeloWithoutDomain)),
        CommandError::DomainName => {
            let (verb, name) = line.split_at_checked(4)?;
            Some((hello(verb.eq_ignore_ascii_case(b"EHLO"), printable(name)), Leniency::HeloWithoutDomain))
        }
        CommandError::Sender(AddressError::Syntax) | CommandError::Recipient(AddressError::Syntax) => {
            let (mended, needs) = mend_path(line, default_domain.as_bytes())?;
            Command::parse(&mended).ok().map(|command| (command, needs))
        }
        CommandError::Arguments => {
            Command::parse(mend_labels(line)?.as_bytes()).ok().map(|command| (command, Leniency::IncompleteAddress))
        }
        // Tabs, and spaces before the verb.
        CommandError::Unrecognized => {
            let mended: Vec<u8> = line.iter().map(|byte| if *byte == b'\t' { b' ' } else { *byte }).collect();
            let mended = mended.trim_ascii_start();
            if mended == line {
                return None;
            }
            Command::parse(mended).ok().map(|command| (command, Leniency::SpaceAfterColon))
        }
        _ => None,
    }
}

/// Whether the path of a `RCPT` line has an `@`. Its `ORCPT` may have another one.
pub(super) fn has_domain(line: &[u8]) -> bool {
    line.split(|byte| *byte == b'>').next().is_some_and(|path| path.contains(&b'@'))
}

fn is_postmaster(command: &Command) -> bool {
    matches!(command, Command::Rcpt(rcpt) if rcpt.forward_path == ForwardPath::Postmaster)
}

fn hello(extended: bool, name: String) -> Command {
    if extended { Command::Ehlo(name) } else { Command::Helo(name) }
}

/// Octets kept of a name after `EHLO`.
const NAME_MAX: usize = 255;

/// A name that can be logged and written into a `Received` field. As in Postfix, other characters become `?`.
fn printable(name: &[u8]) -> String {
    let text = String::from_utf8_lossy(name.trim_ascii());
    let is_safe = |c: char| c.is_ascii_graphic() && !"<>()\\\";@,".contains(c);
    text.chars().take(NAME_MAX).map(|c| if is_safe(c) { c } else { '?' }).collect()
}

/// Corrects the path of `MAIL` or `RCPT`. Returns the line and the leniency that this needs.
fn mend_path(line: &[u8], default_domain: &[u8]) -> Option<(Vec<u8>, Leniency)> {
    let colon = line.iter().position(|byte| *byte == b':')?;
    let (head, tail) = line.split_at(colon + 1);
    let path = tail.trim_ascii_start();
    let (address, parameters, mut needs) = match path.iter().position(|byte| *byte == b'<') {
        Some(0) => {
            let (address, parameters) = bracketed(path)?;
            (
                address,
                parameters,
                if path.len() < tail.len() { Leniency::SpaceAfterColon } else { Leniency::IncompleteAddress },
            )
        }
        // `Scanner <a@b>`: a name without an address in it.
        Some(at) if !path[..at].iter().any(|byte| matches!(byte, b'@' | b',' | b'>' | b'=')) => {
            let (address, parameters) = bracketed(&path[at..])?;
            (address, parameters, Leniency::IncompleteAddress)
        }
        Some(_) => return None,
        None => {
            let (address, parameters) =
                path.split_at(path.iter().position(u8::is_ascii_whitespace).unwrap_or(path.len()));
            // `MAIL FROM:` without an address must not become the null reverse-path.
            if address.is_empty() || address.contains(&b'=') && !address.contains(&b'@') {
                return None;
            }
            (address, parameters, Leniency::AddressWithoutBrackets)
        }
    };
    let mut address = address.trim_ascii().to_vec();
    if address.last() == Some(&b'.') {
        address.pop();
        // `<.>` is no null reverse-path either.
        if address.is_empty() {
            return None;
        }
        needs = Leniency::IncompleteAddress;
    }
    // RFC 5321 §4.5.1: `<postmaster>` alone is valid as a recipient.
    let is_postmaster = address.eq_ignore_ascii_case(b"postmaster") && head.to_ascii_uppercase().ends_with(b"TO:");
    if !is_postmaster && !address.is_empty() && !address.contains(&b'@') && !address.contains(&b'"') {
        address.push(b'@');
        address.extend_from_slice(default_domain);
        needs = Leniency::IncompleteAddress;
    }
    Some(([head, b"<", &address, b">", parameters].concat(), needs))
}

/// Encodes an `ORCPT` or `ENVID` that the client has not encoded (RFC 3461 §4), or drops it if that is not enough. They
/// only label reports.
fn mend_labels(line: &[u8]) -> Option<String> {
    let (path, parameters) = std::str::from_utf8(line).ok()?.split_once("> ")?;
    let mended = parameters.split(' ').filter_map(|parameter| {
        let (keyword, value) = parameter.split_once('=').unwrap_or((parameter, ""));
        let (is_valid, kind, text): (fn(&str) -> bool, _, _) = match keyword.to_ascii_uppercase().as_str() {
            "ORCPT" => {
                let (kind, text) = value.split_once(';').unwrap_or(("rfc822", value));
                (|value| OriginalRecipient::parse(value, !value.is_ascii()).is_ok(), format!("{kind};"), text)
            }
            "ENVID" => (|value| parse_envid(value).is_ok(), String::new(), value),
            _ => return Some(parameter.to_owned()),
        };
        let forms = [value.to_owned(), format!("{kind}{}", xtext_encode(text))];
        forms.into_iter().find(|form| is_valid(form)).map(|form| format!("{keyword}={form}"))
    });
    Some(mended.fold(format!("{path}>"), |line, parameter| format!("{line} {parameter}")))
}

/// The address in `<a@b> SIZE=1`, and the rest.
fn bracketed(path: &[u8]) -> Option<(&[u8], &[u8])> {
    let end = path.iter().position(|byte| *byte == b'>')?;
    Some((path.get(1..end)?, path.get(end + 1..)?))
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;

    fn understood(line: &[u8], permitted: &[Leniency]) -> Result<Understood, &'static str> {
        let error = Command::parse(line).unwrap_err();
        understand(line, error, permitted.iter().copied().collect(), ("corp.example", true))
    }

    #[test]
    fn only_permitted_errors_are_tolerated() {
        for (line, needs) in [
            ("MAIL FROM: <a@b.example>", Leniency::SpaceAfterColon),
            ("mail from:   <a@b.example> SIZE=1", Leniency::SpaceAfterColon),
            ("RCPT TO: <a@b.example>", Leniency::SpaceAfterColon),
            ("MAIL\tFROM:<a@b.example>", Leniency::SpaceAfterColon),
            (" NOOP", Leniency::SpaceAfterColon),
            ("MAIL FROM:a@b.example", Leniency::AddressWithoutBrackets),
            ("MAIL FROM: a@b.example", Leniency::AddressWithoutBrackets),
            ("RCPT TO:a@b.example NOTIFY=NEVER", Leniency::AddressWithoutBrackets),
            ("MAIL FROM:<root>", Leniency::IncompleteAddress),
            ("MAIL FROM: root", Leniency::IncompleteAddress),
            ("MAIL FROM:<root@printer17.> SIZE=1", Leniency::IncompleteAddress),
            ("MAIL FROM:< a@b.example >", Leniency::IncompleteAddress),
            ("MAIL FROM:Scanner 3 <a@b.example> SIZE=1", Leniency::IncompleteAddress),
            ("RCPT TO:<a@b.example.>", Leniency::IncompleteAddress),
            ("HELO", Leniency::HeloWithoutDomain),
            ("EHLO ", Leniency::HeloWithoutDomain),
            ("HELO a b", Leniency::HeloWithoutDomain),
        ] {
            assert_eq!(understood(line.as_bytes(), &Leniency::ALL).unwrap().leniency, needs, "{line}");
            let others: Vec<_> = Leniency::ALL.into_iter().filter(|leniency| *leniency != needs).collect();
            assert_eq!(understood(line.as_bytes(), &others), Err(needs.fault()), "{line}");
        }
        for line in [
            "MAIL FROM:",
            "MAIL FROM: SIZE=1",
            "MAIL FROM : <a@b>",
            "RCPT TO: <a@b>,<c@d>",
            "RCPT TO:a@b,c@d",
            "RCPT TO:a@b>,<c@d",
            "RCPT TO:a@b <c@d>",
            "MAIL FROM:<a@b@c>",
            "\tFOO",
        ] {
            assert_eq!(understood(line.as_bytes(), &Leniency::ALL), Err(""), "{line}");
        }
    }

    #[test]
    fn senders_get_the_domain_that_they_lack() {
        for (line, sender) in [
            ("MAIL FROM:<root>", "root@corp.example"),
            ("MAIL FROM: root SIZE=1", "root@corp.example"),
            ("MAIL FROM:<root@printer17.>", "root@printer17"),
            ("MAIL FROM:\"Copier, 3rd floor\" <a@b.example>", ""),
            ("MAIL FROM:Copier <a@b.example>", "a@b.example"),
        ] {
            let found = match understood(line.as_bytes(), &Leniency::ALL) {
                Ok(Understood { command: Command::Mail(mail), .. }) => mail.reverse_path.to_string(),
                _ => String::new(),
            };
            assert_eq!(found, sender, "{line}");
        }
    }

    #[test]
    fn names_of_clients_are_made_printable() {
        for (line, name) in [
            (&b"EHLO practice-.corp.example"[..], "practice-.corp.example"),
            (b"EHLO [2001:db8::19]", "[2001:db8::19]"),
            (b"EHLO printer.", "printer."),
            (b"EHLO Copier Floor 3", "Copier?Floor?3"),
            (b"EHLO (none)", "?none?"),
            (b"EHLO drucker-b\xfcro", "drucker-b?ro"),
            (b"EHLO pc#4", "pc#4"),
            (b"EHLO a\x00b\x1b[2J", "a?b?[2J"),
        ] {
            let Understood { command, .. } = understood(line, &Leniency::ALL).unwrap();
            assert_eq!(command, Command::Ehlo(name.to_owned()));
        }
    }

    #[test]
    fn recipients_get_only_a_domain_that_was_named() {
        let recipient = |line: &str, is_named| {
            let error = Command::parse(line.as_bytes()).unwrap_err();
            match understand(line.as_bytes(), error, Leniencies::harmless(), ("corp.example", is_named))?.command {
                Command::Rcpt(rcpt) => Ok::<_, &str>(rcpt.forward_path.text()),
                other => panic!("{other:?}"),
            }
        };
        for line in ["RCPT TO:<root>", "RCPT TO: root", "RCPT TO:<root> ORCPT=rfc822;root@nas1"] {
            assert_eq!(recipient(line, true).unwrap(), "root@corp.example");
            assert!(recipient(line, false).unwrap_err().contains("no default domain"), "{line}");
        }
        assert_eq!(recipient("RCPT TO: postmaster", false).unwrap(), ForwardPath::Postmaster.text());
    }

    #[test]
    fn labels_of_reports_are_encoded_or_dropped() {
        for (parameter, expected) in [
            ("ORCPT=rfc822;sales+news@corp.example", Some("rfc822; sales+news@corp.example")),
            ("ORCPT=a@corp.example", Some("rfc822; a@corp.example")),
            ("ORCPT=rfc822;c+0D+0Ad@corp.example", Some("rfc822; c+0D+0Ad@corp.example")),
            ("ORCPT=", None),
            (&format!("ORCPT=rfc822;{}", "a".repeat(500)), None),
        ] {
            let line = format!("RCPT TO:<a@b.example> {parameter} NOTIFY=NEVER");
            let Command::Rcpt(rcpt) = understood(line.as_bytes(), &Leniency::ALL).unwrap().command else { panic!() };
            assert_eq!(rcpt.orcpt.map(|orcpt| orcpt.to_string()).as_deref(), expected);
            assert!(rcpt.notify.is_some() && understood(line.as_bytes(), &[]).unwrap_err().contains("xtext"));
        }
        let Command::Mail(mail) = understood(b"MAIL FROM:<a@b.example> ENVID=a+b", &Leniency::ALL).unwrap().command
        else {
            panic!()
        };
        assert_eq!(mail.envid.as_deref(), Some("a+b"));
        assert_eq!(understood(b"RCPT TO:<a@b.example> NOTIFY=OFTEN", &Leniency::ALL), Err(""));
    }
}
