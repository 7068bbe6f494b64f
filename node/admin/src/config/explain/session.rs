//! What a session makes of the name, the sender and the recipients that `explain ip` is asked about. The session itself
//! reads them, so the replies are those that a device gets.

use std::net::IpAddr;
use std::time::Instant;

use posthouse_core::inbound::configure;
use posthouse_policy::advice::{Remedy, command};
use posthouse_policy::connector::{Explanation, ReceiveConnector, Step, StepKind, aliased_name};
use posthouse_policy::state::ClusterState;
use posthouse_proto::v1;
use posthouse_smtp::mail::{ForwardPath, ReversePath};
use posthouse_smtp::smtp::Leniencies;
use posthouse_smtp::smtp::session::{Action, Session, SessionConfig, TlsMode, Verdict};
use tonic::Status;

use crate::problem::reject;

/// The sender and recipients of a request, as the connector's sessions understand them.
pub(crate) struct Said {
    pub(crate) sender: ReversePath,
    pub(crate) recipients: Vec<ForwardPath>,
    /// Commands that the session refuses for their form, in order, each with its reply.
    refused: Vec<(Command, String)>,
}

/// A command that `explain` is asked about.
#[derive(Debug, PartialEq, Eq)]
enum Command {
    Hello,
    Mail,
    Rcpt(String),
}

impl Said {
    /// Without a connector there is no session, and only plain addresses are understood.
    ///
    /// # Errors
    /// When an address is one that no connector understands: a typing error of the administrator.
    pub(crate) fn read(request: &v1::ExplainIpRequest, sessions: Option<&Sessions>) -> Result<Self, Status> {
        let mut said = Self { sender: ReversePath::Null, recipients: Vec::new(), refused: Vec::new() };
        if !request.helo.is_empty()
            && let Some(Answer::Refused(reply)) = sessions.map(|sessions| sessions.hello(&request.helo))
        {
            said.refused.push((Command::Hello, reply));
        }
        let sender = request.sender.as_str();
        if !matches!(sender, "" | "<>") {
            match understood(sender, path(sender).map(Answer::Sender), sessions, Sessions::sender)? {
                Answer::Sender(sender) => said.sender = sender,
                Answer::Refused(reply) => said.refused.push((Command::Mail, reply)),
                Answer::Accepted | Answer::Recipient(_) => {}
            }
        }
        for recipient in &request.recipients {
            match understood(recipient, path(recipient).map(Answer::Recipient), sessions, Sessions::recipient)? {
                Answer::Recipient(recipient) => said.recipients.push(recipient),
                Answer::Refused(reply) => said.refused.push((Command::Rcpt(recipient.clone()), reply)),
                Answer::Accepted | Answer::Sender(_) => {}
            }
        }
        Ok(said)
    }

    /// Adds the refused commands to an explanation of the others. Returns the reply that the device gets if it is one
    /// of these.
    pub(super) fn add_refusals(&self, answer: &mut Explanation, connector: &ReceiveConnector) -> Option<String> {
        let mut first = None;
        for (command, reply) in &self.refused {
            let (kind, place) = match command {
                Command::Hello => (StepKind::Ehlo, Some(1)),
                Command::Mail => {
                    (StepKind::MailFrom, answer.steps.iter().position(|step| step.kind == StepKind::MailFrom))
                }
                Command::Rcpt(recipient) => {
                    let has_sender = answer.steps.iter().any(|step| step.kind == StepKind::MailFrom && step.accepted);
                    (StepKind::Rcpt(recipient.clone()), has_sender.then_some(answer.steps.len()))
                }
            };
            // The session ended before, such as with a refused login.
            let Some(place) = place else { break };
            let ends_session = !matches!(command, Command::Rcpt(_));
            answer.steps.truncate(place);
            answer.steps.push(Step { kind, accepted: false, detail: reply.clone() });
            if answer.accepted || ends_session {
                answer.accepted = false;
                let (why, switch) = if *command == Command::Hello && connector.require_ehlo_domain {
                    ("the connector requires a domain in EHLO (require_ehlo_domain)", "--require-ehlo-domain")
                } else {
                    ("the connector is strict about the form of commands (strict_syntax)", "--strict-syntax")
                };
                why.clone_into(&mut answer.why);
                let set = command!("posthousectl connector set", connector.name).option(switch, [false]);
                answer.fixes = vec![Remedy::run("", set)];
                first = Some(reply.clone());
            }
            if ends_session {
                break;
            }
        }
        first
    }
}

/// Asks the session about what is no plain address.
fn understood(
    text: &str,
    parsed: Result<Answer, Status>,
    sessions: Option<&Sessions>,
    ask: impl Fn(&Sessions, &str) -> Answer,
) -> Result<Answer, Status> {
    let Some(sessions) = sessions.filter(|_| parsed.is_err()) else { return parsed };
    match ask(sessions, text) {
        Answer::Refused(_) if matches!(ask(&sessions.lenient(), text), Answer::Refused(_)) => parsed,
        answer => Ok(answer),
    }
}

fn path<T: std::str::FromStr<Err: ToString>>(text: &str) -> Result<T, Status> {
    text.trim_start_matches('<')
        .trim_end_matches('>')
        .parse()
        .map_err(|error: T::Err| reject("PH-EXPLAIN-002", format!("\"{text}\" is not a mail address"), error))
}

/// The answer to the last command.
#[derive(Debug, PartialEq, Eq)]
enum Answer {
    Accepted,
    /// A sender that policy decides about.
    Sender(ReversePath),
    /// A recipient that policy decides about.
    Recipient(ForwardPath),
    /// The reply.
    Refused(String),
}

/// A connector's sessions.
#[derive(Clone)]
pub(crate) struct Sessions {
    config: SessionConfig,
    connector: ReceiveConnector,
    state: ClusterState,
}

impl Sessions {
    pub(crate) fn of(connector: &ReceiveConnector, state: &ClusterState, source: IpAddr) -> Self {
        let fqdn = connector.fqdn.as_deref().or_else(|| state.own_names().next()).unwrap_or("localhost");
        let mut config = SessionConfig::new(fqdn, source);
        if let Some(domain) = state.default_domain(connector).map(str::to_owned) {
            (config.default_domain, config.completes_recipients) = (domain, true);
        }
        configure(&mut config, connector, false, false);
        // `explain` decides about encryption.
        config.tls = TlsMode::Off;
        Self { config, connector: connector.clone(), state: state.clone() }
    }

    /// The same connector if it accepted every harmless error.
    fn lenient(&self) -> Self {
        Self { config: SessionConfig { leniencies: Leniencies::all(), ..self.config.clone() }, ..self.clone() }
    }

    fn hello(&self, name: &str) -> Answer {
        self.say(&[format!("EHLO {name}")])
    }

    /// `sender` is an address, or what a device sends after `MAIL FROM:`.
    fn sender(&self, sender: &str) -> Answer {
        self.say(&[GREETING.to_owned(), format!("MAIL FROM:{}", bracketed(sender))])
    }

    /// `recipient` is an address, or what a device sends after `RCPT TO:`.
    fn recipient(&self, recipient: &str) -> Answer {
        let lines = [GREETING.to_owned(), "MAIL FROM:<>".to_owned(), format!("RCPT TO:{}", bracketed(recipient))];
        let name = recipient.trim().trim_matches(['<', '>']);
        let Some(local) = aliased_name(&self.connector, name, &self.state) else { return self.say(&lines) };
        let config = SessionConfig { completes_recipients: true, ..self.config.clone() };
        match (Self { config, ..self.clone() }).say(&lines) {
            Answer::Recipient(_) => Answer::Recipient(ForwardPath::Mailbox(local)),
            refused => refused,
        }
    }

    fn say(&self, lines: &[String]) -> Answer {
        let now = Instant::now();
        let mut session = Session::new(self.config.clone(), now);
        let mut answer = answer(&mut session, now);
        for line in lines {
            let line = line.replace(['\r', '\n'], " ");
            session.handle_bytes(now, format!("{line}\r\n").as_bytes());
            answer = self::answer(&mut session, now);
        }
        answer
    }
}

/// A name that every connector accepts.
const GREETING: &str = "EHLO device.example";

fn bracketed(address: &str) -> String {
    if address.contains('<') { address.to_owned() } else { format!("<{address}>") }
}

/// Permits what policy would decide about.
fn answer(session: &mut Session, now: Instant) -> Answer {
    let mut answer = Answer::Accepted;
    while let Some(action) = session.poll_action() {
        match action {
            Action::Send(reply) if !reply.starts_with(b"2") => {
                answer = Answer::Refused(String::from_utf8_lossy(&reply).trim_end().to_owned());
            }
            Action::CheckMail { reverse_path, .. } => {
                session.handle_mail(now, Verdict::Permit);
                answer = Answer::Sender(reverse_path);
            }
            Action::CheckRcpt { forward_path } => {
                session.handle_rcpt(now, Verdict::Permit);
                answer = Answer::Recipient(forward_path);
            }
            _ => {}
        }
    }
    answer
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use std::sync::Arc;

    use posthouse_policy::connector::{Binding, PermissionGroup, RemoteIpRange};
    use posthouse_policy::state::{AllowlistEntry, StateView, Versioned};

    use super::super::explain_ip;
    use super::*;

    /// A cluster with one connector.
    fn view(connector: ReceiveConnector) -> StateView {
        let entry = AllowlistEntry {
            range: RemoteIpRange::all_v4(),
            note: String::new(),
            owner: String::new(),
            ticket: String::new(),
            expires_at_ms: None,
            created_by: String::new(),
            created_at_ms: 0,
        };
        let (name, connector) = (connector.name.clone(), Arc::new(connector));
        let entries = std::iter::once(Versioned { revision: 1, value: entry }).collect();
        let state = ClusterState {
            allowlist: Arc::new([(name.clone(), entries)].into()),
            connectors: Arc::new([(name, Versioned { revision: 1, value: connector })].into()),
            ..ClusterState::default()
        };
        StateView::build(state, 1, None)
    }

    #[test]
    fn explain_gives_the_reply_to_a_malformed_command() {
        let mut connector = ReceiveConnector::new("in");
        connector.bindings = Binding::everywhere(25);
        connector.permission_groups = [PermissionGroup::AnonymousUsers].into();
        connector.rights = ["anonymous:accept_any_recipient".parse().unwrap()].into();
        let ask = |connector: &ReceiveConnector, helo: &str, sender: &str, recipient: &str| {
            let request = v1::ExplainIpRequest {
                ip: "10.0.0.7".to_owned(),
                helo: helo.to_owned(),
                sender: sender.to_owned(),
                recipients: vec![recipient.to_owned()],
                ..v1::ExplainIpRequest::default()
            };
            explain_ip(&view(connector.clone()), &request, None, &Default::default(), &|_, _| None)
        };
        let (helo, sender, recipient) = ("practice-.corp.example", "a@corp.example", "b@partner.example");
        let reply = ask(&connector, helo, "root", recipient).unwrap();
        assert_eq!((reply.verdict.as_str(), reply.reply.as_str()), ("accept", "250 2.1.5 Recipient OK"));

        connector.strict_syntax = true;
        for (helo, sender, recipient, step, code) in [
            (helo, sender, recipient, "EHLO", "501 5.5.4"),
            ("mfp-3", "root", recipient, "MAIL FROM", "501 5.1.7"),
            ("mfp-3", sender, " <b@partner.example>", "RCPT  <b@partner.example>", "501 5.1.3"),
        ] {
            let reply = ask(&connector, helo, sender, recipient).unwrap();
            assert!(reply.verdict == "reject" && reply.reply.starts_with(code), "{reply:?}");
            assert_eq!(reply.steps.last().unwrap().step, step);
            assert_eq!(reply.fixes, ["posthousectl connector set in --strict-syntax false"]);
        }
        assert!(ask(&connector, "", "no address", recipient).is_err(), "no connector understands it");
    }

    #[test]
    fn the_session_decides_about_form() {
        let connector =
            ReceiveConnector { default_domain: Some("corp.example".to_owned()), ..ReceiveConnector::new("in") };
        let strict = ReceiveConnector { strict_syntax: true, ..connector.clone() };
        let sessions = |connector| Sessions::of(connector, &ClusterState::default(), "10.0.0.7".parse().unwrap());
        let (sessions, strict) = (sessions(&connector), sessions(&strict));
        let is_refused =
            |answer: &Answer, code: &str| matches!(answer, Answer::Refused(reply) if reply.starts_with(code));

        assert_eq!(sessions.hello("practice-.corp.example"), Answer::Accepted);
        assert!(is_refused(&strict.hello("practice-.corp.example"), "501 5.5.4"));
        assert_eq!(strict.lenient().hello("practice-.corp.example"), Answer::Accepted);

        let root = ReversePath::parse_path("<root@corp.example>").unwrap();
        assert_eq!(sessions.sender("root"), Answer::Sender(root.clone()));
        assert_eq!(sessions.sender(" <root@corp.example>"), Answer::Sender(root.clone()));
        assert_eq!(strict.sender("root@corp.example"), Answer::Sender(root));
        for sender in ["root", " <root@corp.example>"] {
            assert!(is_refused(&strict.sender(sender), "501 5.1.7"), "{sender}: {:?}", strict.sender(sender));
        }
        let b = ForwardPath::parse_path("<b@partner.example>").unwrap();
        assert_eq!(strict.recipient("b@partner.example"), Answer::Recipient(b));
        assert!(is_refused(&sessions.recipient("b c@partner.example"), "501"));
        assert!(is_refused(&sessions.sender("a@b.example>\r\nRCPT TO:<c@d.example"), "501"), "one line stays one");
    }
}
