//! The commands of a session: their order ([`Session::out_of_order`], RFC 5321 §4.1.4), the `EHLO` reply, `STARTTLS`
//! and the commands that need no driver.

use std::borrow::Cow;
use std::fmt::Write as _;

use super::{Action, Awaiting, CloseReason, FaultDetail, Hello, Note, Probe, Session, SizeMode, TlsMode};
use crate::mail::{BodyType, Domain, Reply, reply};
use crate::smtp::command::{Command, CommandError, MailCommand, RcptCommand};
use crate::smtp::leniency::{self, Leniency, Understood};
use crate::smtp::{Mechanism, xclient};

/// The most keywords that [`Session::keywords`] returns.
const KEYWORDS_MAX: usize = 13;
/// Octets of the first `EHLO` reply line besides our name; an IPv6 address has at most 39.
const HELLO_ROOM: usize = 48;

impl Session {
    /// The greeting (RFC 5321 §4.2: no enhanced code).
    pub(super) fn greet(&mut self) {
        let text = match &self.config.banner {
            // An Exchange banner includes the reply code.
            Some(banner) => banner.strip_prefix("220 ").unwrap_or(banner).to_owned(),
            None => [self.config.fqdn.as_str(), " ESMTP Posthouse"].concat(),
        };
        self.send(&Reply::new(220, None, text));
    }

    pub(super) fn handle_line(&mut self, line: &[u8]) {
        self.is_completed = false;
        let mut command = match Command::parse(line) {
            Ok(command) => command,
            Err(error) => match leniency::understand(line, error, &self.config) {
                Ok(Understood { command, leniency }) => {
                    self.act(Action::Note(Note::Lenient(leniency)));
                    self.is_completed = !leniency::has_domain(line);
                    command
                }
                Err("") => return self.handle_command_error(error, line),
                Err(fault) => {
                    let reply = error.reply().with_suffix(&format!("({fault})"));
                    return self.refuse_command(&reply, Some(FaultDetail::syntax(error, line)));
                }
            },
        };
        match command {
            // RFC 2920 §3.1: DATA is the last command of a group. Input that arrives before our reply could be mail
            // data or commands. Guessing would allow SMTP smuggling, even after a refusal.
            Command::Data if !self.input.is_empty() => return self.desynchronized(),
            // The octets of the chunk follow whether it is accepted or not.
            Command::Bdat(chunk) => return self.handle_bdat_command(chunk),
            Command::Xclient(_) if !self.config.xclient => {
                self.act(Action::Note(Note::XclientRefused));
                return self.protocol_error(&reply::xclient_not_permitted());
            }
            _ => {}
        }
        if !self.config.strict_order && self.config.probe == Probe::No {
            self.forgive_omissions(&mut command);
        }
        if let Some(refusal) = self.out_of_order(&command) {
            return self.protocol_error(&refusal);
        }
        match command {
            Command::Helo(name) => self.handle_hello(name, false, line),
            Command::Ehlo(name) => self.handle_hello(name, true, line),
            Command::Mail(mail) => self.handle_mail_command(mail),
            Command::Rcpt(rcpt) => self.handle_rcpt_command(rcpt),
            Command::Data => self.handle_data_command(),
            Command::Auth(auth) => self.handle_auth_command(&auth),
            Command::StartTls => self.handle_starttls_command(),
            Command::Rset => {
                // RFC 5321 §4.1.1.5: ends the mail transaction, not the session.
                self.abandon_transaction();
                self.send_idle(&reply::resetting());
            }
            Command::Noop => self.send_idle(&reply::ok()),
            Command::Vrfy => self.send_idle(&reply::cannot_vrfy()),
            Command::Expn => self.protocol_error(&reply::not_implemented()),
            Command::Help => self.send_idle(&reply::help()),
            Command::Xclient(parsed) => self.handle_xclient_command(parsed),
            // Handled above; needed here for completeness.
            Command::Bdat(chunk) => self.handle_bdat_command(chunk),
            Command::Quit => {
                self.send(&reply::closing());
                self.close(CloseReason::Quit);
            }
        }
    }

    /// Accepts `command` although the client has not prepared for it, as Postfix does.
    fn forgive_omissions(&mut self, command: &mut Command) {
        match command {
            Command::Mail(mail) => {
                // Its value is ignored anyway.
                mail.auth = false;
                if self.hello.is_none() && !self.config.require_ehlo_domain {
                    self.hello = Some(Hello { name: String::new(), extended: false });
                    self.act(Action::Note(Note::Lenient(Leniency::HeloWithoutDomain)));
                }
            }
            Command::Rcpt(rcpt)
                if rcpt.non_ascii && !self.protocol().smtp_utf8 && self.config.offer.offers_smtp_utf8() =>
            {
                rcpt.non_ascii = false;
                self.act(Action::Note(Note::Lenient(Leniency::IncompleteAddress)));
            }
            _ => {}
        }
    }

    fn handle_command_error(&mut self, error: CommandError, line: &[u8]) {
        match error {
            CommandError::NotSmtp => {
                self.send(&error.reply());
                self.close(CloseReason::NotSmtp);
            }
            CommandError::ChunkSize => self.unknown_chunk_length(),
            CommandError::DomainName | CommandError::DomainMissing { .. } if self.config.require_ehlo_domain => {
                self.note_fault(&error.reply(), Some(FaultDetail::syntax(error, line)));
                self.send(&error.reply());
                self.close(CloseReason::EhloDomain);
            }
            _ => self.refuse_command(&error.reply(), Some(FaultDetail::syntax(error, line))),
        }
    }

    /// The refusal of a command that is not allowed at this point (RFC 5321 §4.1.4), if it is not.
    pub(super) fn out_of_order(&self, command: &Command) -> Option<Reply> {
        use Command::{Auth, Bdat, Data, Mail, Rcpt, StartTls, Vrfy, Xclient};
        let greeted = self.hello.is_some();
        let extended = self.is_extended();
        let recipients = self.transaction.as_ref().map(|transaction| transaction.recipients.len());
        match (command, recipients) {
            (Data | Bdat(_) | Vrfy | Xclient(_), _) if self.config.probe != Probe::No => {
                Some(reply::probe_may_not_send())
            }
            (Mail(_) | Rcpt(_) | Auth(_), _) if self.config.probe == Probe::Shallow => {
                Some(reply::probe_may_not_send())
            }
            (Mail(_) | Rcpt(_) | Data | Bdat(_), _) if !greeted => Some(reply::send_hello_first()),
            // RFC 3030 §2: after the first chunk only more chunks or RSET may follow.
            (Mail(_) | Rcpt(_) | Data | Auth(_) | StartTls | Xclient(_), _) if self.has_chunks() => {
                Some(reply::chunks_under_way())
            }
            // RFC 4954 §4: AUTH is an extension, and HELO offers none. nginx sends it all the same for its clients.
            (Auth(_), _) if !greeted || (self.config.strict_order && !extended) => Some(reply::send_hello_first()),
            (Auth(_), _) if self.user.is_some() || self.claimed_user.is_some() => Some(reply::already_authenticated()),
            (Auth(_), Some(_)) => Some(reply::auth_during_transaction()),
            (Mail(_), _) if self.tls_missing() => Some(reply::starttls_required()),
            (Mail(_), Some(_)) => Some(reply::sender_already_specified()),
            (Mail(mail), None) => self.not_offered(mail).then(reply::unsupported_parameter),
            (Bdat(_), _) if !(extended && self.config.offer.chunking) => Some(reply::chunking_not_offered()),
            (Rcpt(_) | Data | Bdat(_), None) => Some(reply::need_mail_command()),
            (Rcpt(rcpt), Some(_)) => self.refused_parameters(rcpt),
            (Data | Bdat(_), Some(0)) => Some(reply::need_rcpt_command()),
            (Data, Some(_)) if self.body() == BodyType::BinaryMime => Some(reply::binary_needs_bdat()),
            (StartTls, _) if self.tls_active => Some(reply::tls_already_active()),
            (StartTls, _) if self.config.tls == TlsMode::Off => Some(reply::starttls_not_offered()),
            (Xclient(_), Some(_)) => Some(reply::xclient_during_transaction()),
            _ => None,
        }
    }

    fn is_extended(&self) -> bool {
        self.hello.as_ref().is_some_and(|hello| hello.extended)
    }

    /// Whether `MAIL` has a parameter that `EHLO` did not offer (RFC 5321 §4.1.1.11).
    fn not_offered(&self, mail: &MailCommand) -> bool {
        let offer = &self.config.offer;
        let used = [
            (mail.size.is_some(), offer.size != SizeMode::Disabled),
            (mail.body.is_some(), offer.eight_bit_mime || offer.offers_binary_mime()),
            (mail.body == Some(BodyType::EightBitMime), offer.eight_bit_mime),
            (mail.body == Some(BodyType::BinaryMime), offer.offers_binary_mime()),
            (mail.auth, self.mechanisms().next().is_some()),
            (mail.smtp_utf8, offer.offers_smtp_utf8()),
            (mail.ret.is_some() || mail.envid.is_some(), offer.dsn),
            (mail.require_tls, offer.require_tls && self.tls_active),
        ];
        used.into_iter().any(|(used, offered)| used && !(offered && self.takes_parameters()))
    }

    /// `HELO` offers none, and some clients send them all the same.
    fn takes_parameters(&self) -> bool {
        self.is_extended() || !self.config.strict_order
    }

    fn refused_parameters(&self, rcpt: &RcptCommand) -> Option<Reply> {
        let dsn = rcpt.notify.is_some() || rcpt.orcpt.is_some();
        if dsn && !(self.takes_parameters() && self.config.offer.dsn) {
            return Some(reply::unsupported_parameter());
        }
        // RFC 6531 §3.5: non-ASCII addresses need `SMTPUTF8` on `MAIL`.
        (rcpt.non_ascii && !self.protocol().smtp_utf8).then(reply::non_ascii_address)
    }

    pub(super) fn tls_missing(&self) -> bool {
        self.config.tls == TlsMode::Required && !self.tls_active
    }

    fn handle_hello(&mut self, name: String, extended: bool, line: &[u8]) {
        let is_qualified = |domain: Domain| !domain.is_literal() && !domain.is_single_label();
        if self.config.require_ehlo_domain && !Domain::parse(&name).is_ok_and(is_qualified) {
            return self.handle_command_error(CommandError::DomainName, line);
        }
        // RFC 5321 §4.1.4: a second EHLO clears what RSET clears.
        self.abandon_transaction();
        self.hello = Some(Hello { name, extended });
        let source_addr = self.config.source_addr.to_canonical();
        let mut text = String::with_capacity(self.config.fqdn.len() + HELLO_ROOM);
        let _ = write!(text, "{} Hello [{source_addr}]", self.config.fqdn);
        let hello = Reply::new(250, None, text);
        let hello = if extended { hello.with_lines(self.keywords()) } else { hello };
        self.send_idle(&hello);
    }

    /// The `EHLO` keywords in Exchange's order. Most are static strings, because some devices reconnect for each
    /// message.
    fn keywords(&self) -> Vec<Cow<'static, str>> {
        let offer = &self.config.offer;
        let mut keywords: Vec<Cow<'static, str>> = Vec::with_capacity(KEYWORDS_MAX);
        match offer.size {
            SizeMode::Enabled => keywords.push(numbered("SIZE ", self.config.limits.max_message_size)),
            SizeMode::EnabledWithoutValue => keywords.push("SIZE".into()),
            SizeMode::Disabled => {}
        }
        if offer.pipelining {
            keywords.push("PIPELINING".into());
        }
        if offer.dsn {
            keywords.push("DSN".into());
        }
        if offer.enhanced_status_codes {
            keywords.push("ENHANCEDSTATUSCODES".into());
        }
        // RFC 3207 §4.2: not offered again inside TLS.
        if !self.tls_active && matches!(self.config.tls, TlsMode::Available | TlsMode::Required) {
            keywords.push("STARTTLS".into());
        }
        let names: Vec<&str> = self.mechanisms().map(Mechanism::as_str).collect();
        if !names.is_empty() {
            keywords.push(format!("AUTH {}", names.join(" ")).into());
        }
        if offer.eight_bit_mime {
            keywords.push("8BITMIME".into());
        }
        if offer.offers_binary_mime() {
            keywords.push("BINARYMIME".into());
        }
        if offer.chunking {
            keywords.push("CHUNKING".into());
        }
        if offer.offers_smtp_utf8() {
            keywords.push("SMTPUTF8".into());
        }
        // RFC 8689 §2: only inside TLS.
        if offer.require_tls && self.tls_active {
            keywords.push("REQUIRETLS".into());
        }
        if offer.limits {
            // RFC 9422 §4: no `MAILMAX`, because the number of messages per session has no limit.
            keywords.push(numbered("LIMITS RCPTMAX=", self.config.limits.max_recipients.into()));
        }
        if self.config.xclient {
            keywords.push(format!("XCLIENT {}", xclient::ATTRIBUTES).into());
        }
        keywords
    }

    fn handle_starttls_command(&mut self) {
        // RFC 3207 §4.2: plaintext sent after STARTTLS is a command injection (CVE-2011-0411). Close instead of
        // starting TLS with such a peer.
        if !self.input.is_empty() {
            return self.desynchronized();
        }
        self.send(&reply::tls_ready());
        self.ask(Action::StartTls, Awaiting::Tls);
    }

    /// Closes the session: the client sent input where it had to wait for our reply.
    pub(super) fn desynchronized(&mut self) {
        self.send(&reply::synchronization());
        self.close(CloseReason::Synchronization);
    }
}

fn numbered(keyword: &str, number: u64) -> Cow<'static, str> {
    [keyword, number.to_string().as_str()].concat().into()
}
