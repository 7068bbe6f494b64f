//! The log of Postfix. `smtpd` logs the client of a queue id, `qmgr` its sender, and the delivery agents each
//! recipient, again at every attempt. A queue id is used again after its message has left the queue.

use std::collections::VecDeque;

use jiff::Timestamp;

use super::bounds::{Bound, LOG_RECIPIENTS_MAX, Open, key, short};
use super::damage::Damage;
use super::inventory::{Inventory, LogKind};
use super::message::{Access, Message, Recipients, Source, Tls, address};
use super::syslog::{SyslogLine, leading_time, of_docker, time_of};

const DELIVERY_AGENTS: [&str; 7] = ["smtp", "lmtp", "local", "virtual", "pipe", "error", "discard"];

/// The queue id of a message that goes to a filter before the queue (`smtpd_proxy_filter`).
const NOQUEUE: &str = "NOQUEUE";
const ENDED_MAX: usize = 64;

#[derive(Default)]
pub(super) struct PostfixLog {
    /// The last messages that left the queue. The line that names a filtered message can come after that.
    ended: VecDeque<(u64, Message)>,
    /// By host and process.
    sessions: Open<Session>,
    /// By host and queue id.
    queue: Open<Queued>,
    /// A time had no zone.
    pub(super) has_assumed_year: bool,
    /// Whether any line tells where messages come from, and whether there are messages.
    has_origins: bool,
    has_messages: bool,
}

#[derive(Default)]
struct Session {
    /// Logged only with `smtpd_tls_loglevel`.
    tls: Option<Tls>,
    /// Logged only with a refusal or a warning.
    helo: String,
    /// The client of its last message, while the TLS of that message is unknown.
    without_tls_line: Option<Source>,
    last_message: Option<u64>,
}

struct Queued {
    message: Message,
    has_header: bool,
    has_failed: bool,
    /// It has reached the queue manager.
    is_accepted: bool,
    counted_recipients: Vec<u64>,
}

impl PostfixLog {
    /// Returns whether the line is one of Postfix. `written` is when its file was last changed.
    pub(super) fn read(&mut self, line: &str, written: Timestamp, inventory: &mut Inventory) -> Result<bool, Damage> {
        let unwrapped = of_docker(line);
        let outer = SyslogLine::parse(unwrapped.as_deref().unwrap_or(line));
        // The journal has a container's whole line as the text.
        let inner = outer
            .as_ref()
            .filter(|outer| daemon_of(outer).is_none() && time_of(outer.text, written).is_some())
            .and_then(|outer| SyslogLine::parse(outer.text));
        let Some((daemon, line)) = inner.or(outer).and_then(|line| Some((daemon_of(&line)?, line))) else {
            return if line.contains("smtpd")
                && between(line, ": client=", "]").is_some_and(|client| !client.contains(' '))
            {
                Err(Damage::Form)
            } else {
                Ok(false)
            };
        };
        let (at, is_whole) = leading_time(line.time, written).ok_or_else(|| Damage::SyslogTime(short(line.time)))?;
        self.has_assumed_year |= !is_whole;
        inventory.add_line(LogKind::Postfix, at);
        let (id, text) = line.text.split_once(": ").unwrap_or_default();
        let queue_key = key(if [NOQUEUE, "proxy-reject"].contains(&id) {
            (line.host, NOQUEUE, line.process)
        } else {
            (line.host, id, "")
        });
        let refused = text.trim_start_matches("milter-").strip_prefix("reject: ");
        if id == "proxy-reject" || refused.is_some_and(|step| !step.starts_with("RCPT")) {
            self.fail(queue_key, inventory);
        }
        self.has_origins |= matches!(daemon, "smtpd" | "pickup");
        self.has_messages |= daemon == "qmgr" && text.starts_with("from=");
        match daemon {
            "smtpd" if text.starts_with("client=") => self.handle_client(&line, text, queue_key, at, inventory)?,
            "smtpd" if id == "proxy-accept" => self.handle_filtered(&line, text, inventory),
            "smtpd" => self.handle_session(&line, at, inventory),
            "pickup" if text.starts_with("uid=") => {
                self.end(queue_key, inventory);
                inventory.local_messages += u64::from(inventory.scope.includes(at));
            }
            "qmgr" | "postsuper" if text == "removed" => self.end(queue_key, inventory),
            _ => {
                let Some(queued) = self.queue.get(queue_key) else { return Ok(true) };
                if daemon == "cleanup" && text.starts_with("message-id=") {
                    // A second header is that of a report with the same queue id.
                    if std::mem::replace(&mut queued.has_header, true) {
                        self.end(queue_key, inventory);
                    }
                } else {
                    queued.handle(daemon, text, inventory)?;
                }
            }
        }
        Ok(true)
    }

    /// `client=name[10.0.0.7]:4711, sasl_method=PLAIN, sasl_username=scanner`
    fn handle_client(
        &mut self,
        line: &SyslogLine<'_>,
        text: &str,
        queue_key: u64,
        at: Timestamp,
        inventory: &mut Inventory,
    ) -> Result<(), Damage> {
        let value = |name: &str| text.split(", ").find_map(|pair| pair.strip_prefix(name)).unwrap_or_default();
        let client = value("client=");
        let parts = client.split_once('[').and_then(|(name, rest)| Some((name, rest.split_once(']')?.0)));
        let (name, client) = parts.ok_or_else(|| Damage::Address(short(client)))?;
        // The client has left before Postfix could ask for its address.
        if client == "unknown" {
            self.end(queue_key, inventory);
            return Ok(());
        }
        let (login, mechanism) = (short(value("sasl_username=")), short(value("sasl_method=")).to_ascii_uppercase());
        let port = port(line.program);
        let mut source = Source::new(address(client)?, Access::Known { login, mechanism, port });
        source.host_name = if name == "unknown" { String::new() } else { short(name) };
        source.connector = short(line.program);
        inventory.add_begun(&source, at, 1);
        self.session(line).into_iter().for_each(|session| session.last_message = Some(queue_key));
        let session = self.session(line);
        source.helo = session.as_ref().map(|session| session.helo.clone()).unwrap_or_default();
        match session.as_ref().and_then(|session| session.tls).or_else(|| (port == 465).then_some(Tls::Unnamed)) {
            Some(tls) => inventory.add_tls(&source, at, tls),
            None => session.into_iter().for_each(|session| session.without_tls_line = Some(source.clone())),
        }
        self.end(queue_key, inventory);
        let (key, recipients) = (key((queue_key, at)), Recipients::default());
        let message = Message { source, at, key, sender: String::new(), recipients, size: 0 };
        let queued = Queued {
            message,
            has_header: false,
            has_failed: false,
            is_accepted: false,
            counted_recipients: Vec::new(),
        };
        for old in self.queue.begin(queue_key, queued).into_iter().filter(|old| old.is_accepted) {
            inventory.bounds.reached.insert(Bound::Open);
            inventory.add_message(&old.message);
        }
        Ok(())
    }

    /// `END-OF-MESSAGE: 250 2.0.0 Ok: queued as B1; from=<a> to=<b>`, with `to` only for a single recipient.
    fn handle_filtered(&mut self, line: &SyslogLine<'_>, text: &str, inventory: &mut Inventory) {
        let Some(Queued { mut message, .. }) = self.queue.end(key((line.host, NOQUEUE, line.process))) else { return };
        let part = |before, after| between(text, before, after).unwrap_or_default();
        message.source.helo = short(part(" helo=<", ">"));
        let behind = key((line.host, part("queued as ", ";"), ""));
        if let Some(queued) = self.queue.get(behind) {
            queued.message.source = message.source;
            queued.add_recipient(part(" to=<", ">"), inventory);
            return;
        }
        if let Some((_, ended)) = self.ended.iter().find(|(key, _)| *key == behind) {
            (message.recipients, message.size) = (ended.recipients.clone(), ended.size);
        }
        if let Some(to) = between(text, " to=<", ">").filter(|_| message.recipients.examples.is_empty()) {
            message.recipients.add(to, &inventory.scope.domains);
        }
        inventory.add_message(&Message {
            key: key((message.key, text)),
            sender: short(part(" from=<", ">")),
            ..message
        });
    }

    fn handle_session(&mut self, line: &SyslogLine<'_>, at: Timestamp, inventory: &mut Inventory) {
        let (text, session_key) = (line.text, key((line.host, line.process)));
        let has_data = [" data=", " bdat="]
            .iter()
            .any(|count| text.split_once(count).is_some_and(|(_, rest)| !rest.starts_with('0')));
        let is_broken = ["lost connection after ", "timeout after "]
            .iter()
            .filter_map(|words| text.strip_prefix(words))
            .any(|step| !step.starts_with("END"));
        if (is_broken || text.starts_with("disconnect from ") && text.contains(" rcpt=") && !has_data)
            && let Some(last) = self.sessions.get(session_key).and_then(|session| session.last_message.take())
        {
            self.fail(last, inventory);
        }
        if text.starts_with("connect from ") {
            self.sessions.end(session_key);
        } else if text.starts_with("disconnect from ") {
            // Since Postfix 3.0, the line counts the commands that succeeded.
            let source = self.sessions.end(session_key).and_then(|session| session.without_tls_line);
            if let Some(source) = source.filter(|_| text.contains(" mail=")) {
                let has_tls = text.contains(" starttls=") && !text.contains(" starttls=0");
                inventory.add_tls(&source, at, if has_tls { Tls::Unnamed } else { Tls::None });
            }
        } else if let Some((before, cipher)) =
            text.split_once(" with cipher ").filter(|_| text.contains("TLS connection established"))
        {
            let tls = before.rsplit(' ').next().map(|version| Tls::named(version).with_cipher(cipher));
            self.session(line).into_iter().for_each(|session| session.tls = tls);
        } else if let Some(helo) = between(text, " helo=<", ">") {
            self.session(line).into_iter().for_each(|session| session.helo = short(helo));
        }
    }

    fn session(&mut self, line: &SyslogLine<'_>) -> Option<&mut Session> {
        if line.process.is_empty() {
            return None;
        }
        let session_key = key((line.host, line.process));
        if self.sessions.get(session_key).is_none() {
            // No server has so many processes, so the oldest sessions have ended.
            self.sessions.begin(session_key, Session::default());
        }
        self.sessions.get(session_key)
    }

    /// A line explains why a message may never reach the queue manager.
    fn fail(&mut self, queue_key: u64, inventory: &mut Inventory) {
        if let Some(queued) = self.queue.get(queue_key).filter(|queued| !queued.has_failed) {
            queued.has_failed = true;
            inventory.add_begun(&queued.message.source, queued.message.at, -1);
        }
    }

    pub(super) fn lacks_clients(&self) -> bool {
        self.has_messages && !self.has_origins
    }

    fn end(&mut self, queue_key: u64, inventory: &mut Inventory) {
        if let Some(queued) = self.queue.end(queue_key).filter(|queued| queued.is_accepted) {
            inventory.add_message(&queued.message);
            self.ended.push_front((queue_key, queued.message));
            self.ended.truncate(ENDED_MAX);
        }
    }

    /// Counts the messages that are still in the queue at the end of the logs.
    pub(super) fn finish(self, inventory: &mut Inventory) {
        let accepted = self.queue.into_entries().into_iter().filter(|queued| queued.is_accepted);
        accepted.for_each(|queued| inventory.add_message(&queued.message));
    }
}

impl Queued {
    fn add_recipient(&mut self, recipient: &str, inventory: &mut Inventory) {
        let (known, recipient_key) = (&mut self.counted_recipients, key(recipient));
        if !recipient.is_empty() && !known.contains(&recipient_key) {
            self.message.recipients.add(recipient, &inventory.scope.domains);
            known.extend(
                inventory.bounds.allow(known.len(), LOG_RECIPIENTS_MAX, Bound::Recipients).then_some(recipient_key),
            );
        }
    }

    fn handle(&mut self, daemon: &str, text: &str, inventory: &mut Inventory) -> Result<(), Damage> {
        if let Some((sender, rest)) = text.strip_prefix("from=<").and_then(|rest| rest.rsplit_once(">, size=")) {
            let size = rest.split(',').next().unwrap_or_default();
            self.message.size = size.parse().map_err(|_| Damage::Size(short(size)))?;
            (self.message.sender, self.is_accepted) = (short(sender), true);
        } else if text.starts_with("to=<") {
            // `orig_to` is what the client wrote, before aliases.
            let addresses = text.split_once(" relay=").map_or(text, |(addresses, _)| addresses);
            let recipient = between(addresses, " orig_to=<", ">,").or_else(|| between(addresses, "to=<", ">,"));
            self.add_recipient(recipient.unwrap_or_default(), inventory);
        } else if let Some(helo) = between(text, " helo=<", ">").filter(|_| daemon == "cleanup") {
            self.message.source.helo = short(helo);
        }
        Ok(())
    }
}

/// `smtpd`, if the line is one of Postfix. `syslog_name` can be any name.
fn daemon_of<'a>(line: &SyslogLine<'a>) -> Option<&'a str> {
    let (name, daemon) = line.program.rsplit_once('/')?;
    let is_known = DELIVERY_AGENTS.contains(&daemon) || matches!(daemon, "smtpd" | "qmgr" | "cleanup" | "pickup");
    // Without a process, it can be a path in the log of another program.
    let is_tag = !line.process.is_empty() || is_known && !name.starts_with('/');
    (is_tag && (is_known || name.contains("postfix")) && !name.contains(['"', '='])).then_some(daemon)
}

/// By the `syslog_name` that the services have in the usual `master.cf`.
fn port(program: &str) -> u16 {
    let names = program.split(['/', '-']);
    let mut ports = names.filter_map(|name| match name {
        "submission" | "587" => Some(587),
        "submissions" | "smtps" | "465" => Some(465),
        _ => None,
    });
    ports.next().unwrap_or(25)
}

fn between<'a>(text: &'a str, before: &str, after: &str) -> Option<&'a str> {
    Some(text.split_once(before)?.1.split_once(after)?.0)
}
