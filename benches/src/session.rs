//! An SMTP session without sockets and disks: commands are parsed, decided by a node's policy, and answered.

use std::net::{IpAddr, Ipv4Addr};
use std::time::Instant;

use posthouse_policy::connector::{
    Client, DomainKind, Domains, GrantedRight, PermissionGroup, ReceiveConnector, Standing, Verdict as Decided,
    decide_mail, decide_rcpt,
};
use posthouse_policy::limits::ClusterCounts;
use posthouse_smtp::mail::{Domain, ReversePath};
use posthouse_smtp::smtp::{Action, Session, SessionConfig, Verdict};

/// The commands of a device for one message, without the message.
pub const TRANSACTION: &str = "MAIL FROM:<scanner@corp.example> SIZE=1000 BODY=8BITMIME\r\n\
    RCPT TO:<somebody@partner.example>\r\nRCPT TO:<somebody.else@partner.example>\r\nRSET\r\n";
/// Number of commands in [`TRANSACTION`].
pub const COMMANDS: usize = 4;

/// Address of the device.
const SOURCE: IpAddr = IpAddr::V4(Ipv4Addr::new(192, 0, 2, 7));

struct Corp;

impl Domains for Corp {
    fn accepted(&self, domain: &Domain) -> Option<DomainKind> {
        (domain.as_str() == "corp.example").then_some(DomainKind::Authoritative)
    }
}

fn verdict(decided: Decided) -> Verdict {
    match decided {
        Decided::Permit => Verdict::Permit,
        Decided::Deny(reply) => Verdict::Deny(reply),
    }
}

/// A connector through which every client may relay.
#[must_use]
pub fn relay() -> ReceiveConnector {
    let mut connector = ReceiveConnector::new("bench");
    connector.permission_groups.insert(PermissionGroup::AnonymousUsers);
    connector.rights.extend("anonymous:accept_any_recipient".parse::<GrantedRight>());
    connector
}

/// A session after its greeting, and the state that its driver keeps.
pub struct Dialogue<'a> {
    session: Session,
    connector: &'a ReceiveConnector,
    reverse_path: ReversePath,
    counts: ClusterCounts,
    now: Instant,
}

impl<'a> Dialogue<'a> {
    /// Starts a session and sends `EHLO`.
    #[must_use]
    pub fn begin(connector: &'a ReceiveConnector) -> Self {
        let now = Instant::now();
        let mut config = SessionConfig::new("mx.example", SOURCE);
        config.limits.max_protocol_errors = 0;
        let session = Session::new(config, now);
        let mut dialogue =
            Self { session, connector, reverse_path: ReversePath::Null, counts: ClusterCounts::default(), now };
        dialogue.say(b"EHLO device.example\r\n");
        dialogue
    }

    /// Processes the octets of one read from a socket. Returns the number of accepted commands.
    pub fn say(&mut self, piece: &[u8]) -> usize {
        let Self { session, connector, reverse_path, counts, now } = self;
        let client = Client { connector, standing: Standing::Listed, tls: false, credential: None };
        let mut accepted = 0;
        session.handle_bytes(*now, piece);
        while let Some(action) = session.poll_action() {
            match action {
                Action::Send(bytes) => {
                    accepted += bytes.windows(5).filter(|window| window == b"\n250 ").count();
                    accepted += usize::from(bytes.starts_with(b"250 "));
                    session.give_back(bytes);
                }
                Action::CheckMail { reverse_path: from, .. } => {
                    let decided = decide_mail(&client, &from, &Corp).verdict;
                    let counted = counts.message(connector, SOURCE, None, 0);
                    session
                        .handle_mail(*now, counted.map_or_else(|l| Verdict::Close(l.reply()), |()| verdict(decided)));
                    *reverse_path = from;
                }
                Action::CheckRcpt { forward_path } => {
                    let decided = decide_rcpt(&client, reverse_path, &forward_path, &Corp);
                    session.handle_rcpt(*now, verdict(decided.verdict));
                }
                _ => {}
            }
        }
        accepted
    }
}
