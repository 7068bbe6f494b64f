//! Exchange's receive protocol log: the SMTP dialogues, with the lines of all sessions mixed. Since Exchange 2013 the
//! front end passes each session on to the hub, whose log repeats it and names the client in `XPROXYFROM`. After a
//! login, the front end logs nothing more: the messages are only in the hub's log, behind `XPROXY`.

use std::collections::VecDeque;
use std::net::IpAddr;

use jiff::Timestamp;

use super::bounds::{Bound, LOG_RECIPIENTS_MAX, Open, key, short};
use super::damage::Damage;
use super::exchange_log::{Record, connector_name};
use super::inventory::{Inventory, LogKind};
use super::message::{Access, Message, Recipients, Source, Tls, address};

pub(super) const COLUMNS: [&str; 8] =
    ["date-time", "session-id", "connector-id", "local-endpoint", "remote-endpoint", "event", "data", "context"];

#[derive(Default)]
pub(super) struct ProtocolLog {
    sessions: Open<Session>,
}

struct Session {
    source: Source,
    /// `None` if the log begins within the session.
    tls: Option<Tls>,
    /// The mechanism of the last `AUTH`.
    mechanism: String,
    has_asked_for_tls: bool,
    /// The peer has logged in as an Exchange server, so it may name another client.
    is_from_server: bool,
    /// Commands without a reply yet, because a client may send several at once (RFC 2920).
    unanswered: VecDeque<Command>,
    sender: Option<String>,
    recipients: Recipients,
    declared_size: u64,
    chunk_bytes: u64,
}

enum Command {
    Mail(String),
    Rcpt(String),
}

impl ProtocolLog {
    pub(super) fn read(&mut self, record: &Record<'_>, inventory: &mut Inventory) -> Result<(), Damage> {
        let (at, event, data) = (record.time()?, record.field("event"), record.field("data"));
        inventory.add_line(LogKind::Protocol, at);
        let (local, remote) = (record.field("local-endpoint"), record.field("remote-endpoint"));
        let key = key((record.field("session-id"), local, remote));
        // Lines about the service itself have no client.
        if event == "-" || remote.is_empty() {
            self.sessions.end(key);
            return Ok(());
        }
        if event == "+" || self.sessions.get(key).is_none() {
            let ((server, port), (client, _)) = (endpoint(local)?, endpoint(remote)?);
            inventory.add_server(server);
            let access = match event {
                "+" => Access::Known { login: String::new(), mechanism: String::new(), port },
                _ => Access::Unknown { has_login: false },
            };
            let source =
                Source { connector: connector_name(record.field("connector-id")), ..Source::new(client, access) };
            if !self.sessions.begin(key, Session::new(source, (event == "+").then_some(Tls::None))).is_empty() {
                inventory.bounds.reached.insert(Bound::Open);
            }
        }
        let Some(session) = self.sessions.get(key) else { return Ok(()) };
        match (event, record.field("context")) {
            ("<", _) => session.handle_command(data, inventory)?,
            (">", _) => session.handle_reply(data, at, inventory),
            ("*", "authenticated") => session.handle_login(data, endpoint(local)?.1, at, inventory),
            ("*", context) => {
                let version =
                    context.strip_prefix("TLS protocol ").filter(|rest| rest.contains("negotiation succeeded"));
                if let Some(version) = version.and_then(|rest| rest.split(' ').next()) {
                    session.tls = Some(Tls::named(version).with_algorithms(context));
                }
            }
            _ => {}
        }
        Ok(())
    }
}

impl Session {
    fn new(source: Source, tls: Option<Tls>) -> Self {
        Self {
            source,
            tls,
            mechanism: String::new(),
            has_asked_for_tls: false,
            is_from_server: false,
            unanswered: VecDeque::new(),
            sender: None,
            recipients: Recipients::default(),
            declared_size: 0,
            chunk_bytes: 0,
        }
    }

    fn handle_command(&mut self, line: &str, inventory: &mut Inventory) -> Result<(), Damage> {
        let (verb, rest) = line.split_once(' ').map_or((line, ""), |(verb, rest)| (verb, rest.trim()));
        let first_word = rest.split(' ').next().unwrap_or_default();
        let verb = verb.to_ascii_uppercase();
        match verb.as_str() {
            "EHLO" | "HELO" => self.source.helo = short(rest),
            "STARTTLS" => self.has_asked_for_tls = true,
            "AUTH" => self.mechanism = short(first_word).to_ascii_uppercase(),
            "MAIL" => {
                self.declared_size = parameter(rest, "SIZE").and_then(|size| size.parse().ok()).unwrap_or_default();
                self.expect_reply(Command::Mail(path(rest)), inventory);
            }
            "RCPT" => self.expect_reply(Command::Rcpt(path(rest)), inventory),
            "BDAT" => self.chunk_bytes = self.chunk_bytes.saturating_add(first_word.parse().unwrap_or_default()),
            // Only Exchange servers log in this way.
            "X-EXPS" => self.mechanism = verb,
            "XPROXY" | "XPROXYFROM" if self.is_from_server => {
                let Some(client) = parameter(rest, "IP") else { return Ok(()) };
                let helo = short(parameter(rest, "DOMAIN").unwrap_or_default());
                let access = Access::Unknown { has_login: verb == "XPROXY" };
                (self.source, self.tls) = (Source { helo, ..Source::new(address(client)?, access) }, None);
            }
            _ => {}
        }
        Ok(())
    }

    fn expect_reply(&mut self, command: Command, inventory: &mut Inventory) {
        if inventory.bounds.allow(self.unanswered.len(), LOG_RECIPIENTS_MAX, Bound::Recipients) {
            self.unanswered.push_back(command);
        }
    }

    fn handle_reply(&mut self, reply: &str, at: Timestamp, inventory: &mut Inventory) {
        if std::mem::take(&mut self.has_asked_for_tls) && reply.starts_with("220") {
            self.tls = Some(Tls::Unnamed);
        } else if reply.starts_with("235") && self.mechanism == "X-EXPS" {
            inventory.add_server(self.source.address);
            self.is_from_server = true;
        } else if reply.starts_with("235") && !self.source.access.has_login() {
            self.source.access = Access::Unknown { has_login: true };
            inventory.add_use(&self.source, at);
        } else if reply.starts_with("250 2.1.") {
            match self.unanswered.pop_front() {
                Some(Command::Mail(sender)) => {
                    (self.sender, self.recipients) = (Some(sender), Recipients::default());
                }
                Some(Command::Rcpt(recipient)) => self.recipients.add(&recipient, &inventory.scope.domains),
                None => {}
            }
        } else if reply.starts_with(['4', '5']) {
            self.unanswered.pop_front();
            self.chunk_bytes = 0;
        } else if reply.starts_with("250 ") && reply.contains("Queued mail") {
            self.handle_accepted(reply, at, inventory);
        }
    }

    /// `250 2.6.0 <id> [InternalId=1, Hostname=EX01] 1534 bytes in 0.105, 14.205 KB/sec Queued mail for delivery`
    fn handle_accepted(&mut self, reply: &str, at: Timestamp, inventory: &mut Inventory) {
        let id = reply.split(' ').nth(2).filter(|id| id.contains('@') || id.starts_with('<'));
        let key = id.map_or_else(|| key((at, reply)), |id| key(id.trim_matches(['<', '>'])));
        let size = reply.split_once(" bytes in ").and_then(|(before, _)| before.rsplit(' ').next()?.parse().ok());
        let size = size.unwrap_or_else(|| self.chunk_bytes.max(self.declared_size));
        self.chunk_bytes = 0;
        // The log may begin within the transaction.
        let Some(sender) = self.sender.take() else {
            inventory.add_use(&self.source, at);
            return;
        };
        let recipients = std::mem::take(&mut self.recipients);
        inventory.add_message(&Message { source: self.source.clone(), at, key, sender, recipients, size });
        self.tls.into_iter().for_each(|tls| inventory.add_tls(&self.source, at, tls));
    }

    fn handle_login(&mut self, account: &str, port: u16, at: Timestamp, inventory: &mut Inventory) {
        if self.mechanism == "X-EXPS" {
            return;
        }
        let (login, mechanism) = (short(account), self.mechanism.clone());
        self.source.access = Access::Known { login, mechanism, port };
        inventory.add_use(&self.source, at);
        self.tls.into_iter().for_each(|tls| inventory.add_tls(&self.source, at, tls));
    }
}

/// `10.0.0.5:25` or `[fe80::1%12]:25`.
fn endpoint(text: &str) -> Result<(IpAddr, u16), Damage> {
    let parts =
        text.rsplit_once(':').and_then(|(host, port)| Some((host.trim_matches(['[', ']']), port.parse().ok()?)));
    let (host, port) = parts.ok_or_else(|| Damage::Address(short(text)))?;
    Ok((address(host)?, port))
}

/// The address in `FROM:<a@corp.example> SIZE=1`. Exchange also takes it without brackets.
pub(super) fn path(argument: &str) -> String {
    let rest = argument.split_once(':').map_or("", |(_, rest)| rest.trim_start());
    short(match rest.split_once('<') {
        Some((_, inside)) => inside.split('>').next().unwrap_or_default().trim(),
        None => rest.split(' ').next().unwrap_or_default(),
    })
}

fn parameter<'a>(argument: &'a str, name: &str) -> Option<&'a str> {
    let mut pairs = argument.split(' ').filter_map(|word| word.split_once('='));
    pairs.find(|(found, _)| found.eq_ignore_ascii_case(name)).map(|(_, value)| value)
}
