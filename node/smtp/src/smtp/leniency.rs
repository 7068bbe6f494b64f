//! Errors of devices that are accepted unless the connector is strict. Each use is reported to
//! the driver, so that an administrator sees which device needs what.

use super::command::{Command, CommandError, MailCommand};
use super::session::SessionConfig;
use super::sloppy_path::{Form, PlainAddress, SloppyPath};
use crate::mail::dsn_parameters::{parse_envid, xtext_encode};
use crate::mail::{AddressError, ForwardPath, OriginalRecipient};

/// A protocol error that can be tolerated.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Leniency {
    /// `MAIL FROM: <a@b>`, a tab, or a space before the verb: RFC 5321 §3.3 and §4.1.1 do not allow them.
    SpaceAfterColon,
    /// `HELO` or `EHLO` without a name, or with one that is no domain; or no greeting at all.
    HeloWithoutDomain,
    /// A bare CR or LF in mail data becomes CRLF. It never ends the message. LF alone ends a command.
    RepairLineEndings,
    /// `MAIL FROM:a@b`, also with a space after the colon.
    AddressWithoutBrackets,
    /// `MAIL FROM:<root>`, `RCPT TO:<root>`, `<root@host.>`, `<name.@b>` or `Scanner <a@b>`; UTF-8 without
    /// `SMTPUTF8`; an `ORCPT` or `ENVID` that is not encoded.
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

    /// Those of a connector that is not strict.
    #[must_use]
    pub fn all() -> Self {
        Leniency::ALL.into_iter().collect()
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

/// Reads an invalid line as the intended command.
///
/// # Errors
/// What is wrong with it, if only the connector's settings prevent that; else nothing.
pub(super) fn understand(line: &[u8], error: CommandError, config: &SessionConfig) -> Result<Understood, &'static str> {
    let (command, leniency) = intended(line, error, config).ok_or("")?;
    if matches!(command, Command::Rcpt(_))
        && !has_domain(line)
        && !is_postmaster(&command)
        && !config.completes_recipients
    {
        return Err("it has no domain, and the connector has no default domain");
    }
    match error {
        _ if config.leniencies.contains(leniency) => Ok(Understood { command, leniency }),
        CommandError::Arguments => Err("ORCPT and ENVID must be xtext, with +2B for a plus sign"),
        CommandError::Sender(AddressError::NotAscii) => Err(""),
        _ => Err(leniency.fault()),
    }
}

fn intended(line: &[u8], error: CommandError, config: &SessionConfig) -> Option<(Command, Leniency)> {
    match error {
        CommandError::DomainMissing { extended } => Some((hello(extended, String::new()), Leniency::HeloWithoutDomain)),
        CommandError::DomainName => {
            let (verb, name) = line.split_at_checked(4)?;
            Some((hello(verb.eq_ignore_ascii_case(b"EHLO"), printable(name)), Leniency::HeloWithoutDomain))
        }
        CommandError::Sender(_) => mend_path(line, true, config).or_else(|| replace_sender(line, config)),
        CommandError::Recipient(_) => mend_path(line, false, config),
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

/// Corrects the path of `MAIL` or `RCPT`. Returns the command and the leniency that this needs.
fn mend_path(line: &[u8], is_sender: bool, config: &SessionConfig) -> Option<(Command, Leniency)> {
    let (head, tail) = std::str::from_utf8(line).ok()?.split_once(':')?;
    let SloppyPath { address, parameters, form } = SloppyPath::split(tail)?;
    let parse = |address: &str| {
        let line = format!("{head}:<{address}>{}", parameters.replace('\t', " "));
        match Command::parse(line.as_bytes()) {
            Err(CommandError::Sender(AddressError::NotAscii)) if config.offer.offers_smtp_utf8() => {
                with_utf8_sender(&line)
            }
            parsed => parsed.ok(),
        }
    };
    if let Some(command) = parse(address) {
        let needs = match form {
            _ if !address.is_ascii() && is_sender => Leniency::IncompleteAddress,
            Form::Bracketed => Leniency::SpaceAfterColon,
            Form::Bare => Leniency::AddressWithoutBrackets,
            Form::Decorated => Leniency::IncompleteAddress,
        };
        return Some((command, needs));
    }

    let plain = PlainAddress::read(address)?;
    // RFC 5321 §4.5.1: `<postmaster>` alone is valid as a recipient.
    let is_postmaster = !is_sender && plain.domain.is_none() && plain.local_part.eq_ignore_ascii_case("postmaster");
    // `host!user`, `user%host` and `user@host@` name another domain.
    let hides_route = !is_sender && plain.local_part.contains(['!', '%', '@']);
    let address = match &plain.domain {
        _ if hides_route => return None,
        None if is_postmaster || plain.local_part.is_empty() => plain.local_part.clone(),
        domain => format!("{}@{}", plain.quoted_local_part(), domain.as_deref().unwrap_or(&config.default_domain)),
    };
    Some((parse(&address)?, Leniency::IncompleteAddress))
}

/// A `MAIL` whose sender has UTF-8, although the client has not asked for `SMTPUTF8`.
fn with_utf8_sender(line: &str) -> Option<Command> {
    let Ok(Command::Mail(mail)) = Command::parse(format!("{line} SMTPUTF8").as_bytes()) else { return None };
    Some(Command::Mail(MailCommand { smtp_utf8: false, ..mail }))
}

/// A sender that the connector replaces anyway needs no valid form.
fn replace_sender(line: &[u8], config: &SessionConfig) -> Option<(Command, Leniency)> {
    let sender = config.rewrite_sender.clone()?;
    // Each word that is a parameter stays, wherever the path ends: `REQUIRETLS` must not be lost.
    let parse = |parameters: &[&[u8]]| Command::parse(&[b"MAIL FROM:<> ".as_slice(), &parameters.join(&b' ')].concat());
    let parameters = Vec::from_iter(line.split(u8::is_ascii_whitespace).filter(|word| parse(&[word]).is_ok()));
    let Ok(Command::Mail(mail)) = parse(&parameters) else { return None };
    Some((Command::Mail(MailCommand { reverse_path: sender, ..mail }), Leniency::IncompleteAddress))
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

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;

    fn config() -> SessionConfig {
        SessionConfig { completes_recipients: true, ..SessionConfig::new("corp.example", [10, 0, 0, 7].into()) }
    }

    fn understood_by(config: &SessionConfig, line: &[u8]) -> Result<Understood, &'static str> {
        understand(line, Command::parse(line).unwrap_err(), config)
    }

    fn understood(line: &[u8], permitted: &[Leniency]) -> Result<Understood, &'static str> {
        understood_by(&SessionConfig { leniencies: permitted.iter().copied().collect(), ..config() }, line)
    }

    /// The path as it leaves; empty if it is refused.
    fn path(config: &SessionConfig, line: &[u8]) -> String {
        match understood_by(config, line).map(|understood| understood.command) {
            Ok(Command::Mail(mail)) => mail.reverse_path.text(),
            Ok(Command::Rcpt(rcpt)) => rcpt.forward_path.text(),
            _ => String::new(),
        }
    }

    /// The results are those of Postfix 3.7.
    #[test]
    fn odd_addresses_leave_as_from_postfix() {
        for (written, leaves) in [
            ("<ILOCZ1234.@b.example>", "\"ILOCZ1234.\"@b.example"),
            ("<idrac..r740@b.example>", "\"idrac..r740\"@b.example"),
            ("<.a@b.example>", "\".a\"@b.example"),
            ("<mailto:a@b.example>", "\"mailto:a\"@b.example"),
            ("<a (floor (3))@b.example (x)>", "a@b.example"),
            ("<a @ b.example;>", "a@b.example"),
            ("<CORP\\a@b.example>", "CORPa@b.example"),
            ("<<a@b.example>>", "a@b.example"),
            ("<Scanner <a@b.example>>", "a@b.example"),
            ("\"a@b.example\"", "a@b.example"),
            ("a@b.example>", "a@b.example"),
            ("<\"a\".c@b.example>", "a.c@b.example"),
            ("<a@host.(none)>", "a@host"),
            ("<a.>", "\"a.\"@corp.example"),
            ("<\"a b\">", "\"a b\"@corp.example"),
            ("<a b@b.example>", ""),
            ("<a(x)c@b.example>", ""),
            ("<a,c@b.example>", ""),
            ("<a@b.example,c@b.example>", ""),
            ("<a\"c@b.example>", ""),
            ("<a@b..example>", ""),
            ("<a@10.20.31.9>", ""),
            ("<a@>", ""),
            ("<(x)>", ""),
            ("<a@b.example", ""),
        ] {
            for verb in ["MAIL FROM", "RCPT TO"] {
                assert_eq!(path(&config(), format!("{verb}:{written}").as_bytes()), leaves, "{verb}:{written}");
            }
        }
        assert_eq!(path(&config(), "MAIL FROM:<büro@b.example>".as_bytes()), "büro@b.example");
        assert_eq!(path(&config(), b"MAIL FROM:a@b.example AUTH=<>"), "a@b.example");
        assert_eq!(path(&config(), b"MAIL FROM:AUTH=<a@b.example>"), "");
    }

    #[test]
    fn no_mended_recipient_hides_a_route() {
        for written in ["<a@far.example@b.example>", "<a%far.example.@b.example>", "<a%far.example>", "far.example!a"] {
            assert_eq!(path(&config(), format!("RCPT TO:{written}").as_bytes()), "", "{written}");
        }
    }

    #[test]
    fn a_replaced_sender_needs_no_valid_form() {
        let replacing = SessionConfig { rewrite_sender: "scan@corp.example".parse().ok(), ..config() };
        let strict = SessionConfig { leniencies: Leniencies::default(), ..replacing.clone() };
        for line in [
            &b"MAIL FROM:<noreply@10.20.31.9> SIZE=1"[..],
            b"MAIL FROM:<idrac-7XK2@>",
            b"MAIL FROM:",
            b"MAIL FROM:<\xfc>",
        ] {
            assert_eq!(
                [&replacing, &config(), &strict].map(|config| path(config, line)),
                ["scan@corp.example", "", ""]
            );
        }
        let understood = understood_by(&replacing, b"MAIL FROM:<a@10.0.0.1> REQUIRETLS AUTH=<>").unwrap();
        assert!(matches!(understood.command, Command::Mail(mail) if mail.require_tls));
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
            "RCPT TO:<a@b@c>",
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
            let config = SessionConfig { completes_recipients: is_named, ..config() };
            match understood_by(&config, line.as_bytes())?.command {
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
