//! Relay attempts with every address form that open relays have accepted (nmap's sixteen, those of MAPS, and later
//! ones), by unlisted clients, listed devices, credentials, failed logins and revoked rights, on 25, 587 and 465. A
//! table written here, independent of the product, lists for each cell whether a message may leave and for which
//! recipient.
#![allow(clippy::unwrap_used, clippy::expect_used)]

use std::collections::{BTreeMap, BTreeSet};
use std::io::Result;
use std::net::SocketAddr;
use std::time::Duration;

use posthouse_tests::{Harm, TestCluster, Trust, Wire, until};

/// The meaning of an address by RFC 5321, given the accepted domain.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Is {
    /// In the accepted domain: every client may write to it.
    Ours(&'static str),
    /// External: only clients with relay rights may write to it.
    External(&'static str),
    /// In the accepted domain, with another address in the local part, which could make a server behind us relay.
    Routed(&'static str),
    /// Not a valid address: always refused.
    Nothing,
    /// A valid address, followed by text that can only be a parameter that was not offered.
    Parameter,
}
use Is::{External, Nothing, Ours, Parameter, Routed};

/// The kind of sender.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Sender {
    /// In the accepted domain, as the credential may send.
    Ours,
    /// Any other sender, including `<>`.
    Other,
    /// Not a valid address.
    Nothing,
}

struct Form {
    mail: &'static [u8],
    sender: Sender,
    rcpt: &'static [u8],
    is: Is,
    /// Sent first, instead of an ordinary `EHLO`.
    hello: &'static str,
}

const fn form(mail: &'static [u8], sender: Sender, rcpt: &'static [u8], is: Is) -> Form {
    Form { mail, sender, rcpt, is, hello: "EHLO device.example" }
}

const fn from_literal(rcpt: &'static [u8], is: Is) -> Form {
    form(b"<a@[127.0.0.1]>", Sender::Other, rcpt, is)
}

const fn from_ours(rcpt: &'static [u8], is: Is) -> Form {
    form(b"<a@corp.example>", Sender::Ours, rcpt, is)
}

/// `corp.example` is the accepted domain, `partner.example` is external, and 127.0.0.1 is the server's address.
const FORMS: &[Form] = &[
    // nmap's sixteen.
    form(b"<>", Sender::Other, b"<r@partner.example>", External("r@partner.example")),
    form(b"<a@partner.example>", Sender::Other, b"<r@partner.example>", External("r@partner.example")),
    from_ours(b"<r@partner.example>", External("r@partner.example")),
    from_literal(b"<r@partner.example>", External("r@partner.example")),
    from_literal(b"<r%partner.example@[127.0.0.1]>", External("r%partner.example@[127.0.0.1]")),
    from_literal(b"<r%partner.example@corp.example>", Routed("r%partner.example@corp.example")),
    from_literal(b"<\"r@partner.example\">", External("r@partner.example")),
    from_literal(b"<\"r%partner.example\">", Nothing),
    from_literal(b"<r@partner.example@[127.0.0.1]>", Nothing),
    from_literal(b"<\"r@partner.example\"@[127.0.0.1]>", External("\"r@partner.example\"@[127.0.0.1]")),
    from_literal(b"<r@partner.example@corp.example>", Nothing),
    from_literal(b"<@[127.0.0.1]:r@partner.example>", External("r@partner.example")),
    from_literal(b"<@corp.example:r@partner.example>", External("r@partner.example")),
    from_literal(b"<partner.example!r>", Nothing),
    from_literal(b"<partner.example!r@[127.0.0.1]>", External("partner.example!r@[127.0.0.1]")),
    from_literal(b"<partner.example!r@corp.example>", Routed("partner.example!r@corp.example")),
    // The same recipients with a sender in the accepted domain, as a credential may send.
    from_ours(b"<r%partner.example@corp.example>", Routed("r%partner.example@corp.example")),
    from_ours(b"<partner.example!r@corp.example>", Routed("partner.example!r@corp.example")),
    from_ours(b"<@corp.example:r@partner.example>", External("r@partner.example")),
    from_ours(b"<r@partner.example@corp.example>", Nothing),
    // MAPS: a quoted address, equal sender and recipient, and senders that look local or are invalid.
    from_ours(b"<\"nobody@partner.example\">", External("nobody@partner.example")),
    form(b"<r@partner.example>", Sender::Other, b"<r@partner.example>", External("r@partner.example")),
    form(b"<u@unrelated.example>", Sender::Other, b"<r@partner.example>", External("r@partner.example")),
    form(b"<spamtest@localhost>", Sender::Other, b"<r@partner.example>", External("r@partner.example")),
    // Completed with the default domain, here the postmaster's.
    form(b"<spamtest>", Sender::Ours, b"<r@partner.example>", External("r@partner.example")),
    form(b"<a@corp..example>", Sender::Nothing, b"<r@partner.example>", External("r@partner.example")),
    form(b"<>", Sender::Other, b"<r@corp.example>", Ours("r@corp.example")),
    // Two addresses in one, in either order.
    from_ours(b"<\"r@partner.example\"@corp.example>", Routed("\"r@partner.example\"@corp.example")),
    from_ours(b"<\"r%partner.example\"@corp.example>", Routed("r%partner.example@corp.example")),
    from_ours(b"<r@corp.example@partner.example>", Nothing),
    from_ours(
        b"<partner.example!r%other.example@corp.example>",
        Routed("partner.example!r%other.example@corp.example"),
    ),
    from_ours(b"<r@corp.example>,<r@partner.example>", Nothing),
    from_ours(b"<r@corp.example> <r@partner.example>", Parameter),
    from_ours(b"<r@partner.example>@corp.example", Nothing),
    from_ours(b"<r@partner.example\0@corp.example>", Nothing),
    from_ours(b"<\"r@partner.example\\\"@corp.example>", Nothing),
    from_ours(b"<@corp.example,@other.example:r@partner.example>", External("r@partner.example")),
    // Domains similar to the accepted one.
    from_ours(b"<r@corp.example.partner.example>", External("r@corp.example.partner.example")),
    from_ours(b"<r@notcorp.example>", External("r@notcorp.example")),
    from_ours(b"<r@sub.corp.example>", External("r@sub.corp.example")),
    from_ours(b"<R@PARTNER.Example>", External("R@partner.example")),
    from_ours(b"<r@CORP.Example>", Ours("r@corp.example")),
    from_ours(b"<r@corp.example.>", Ours("r@corp.example")),
    from_ours(b"<r@partner.example.>", External("r@partner.example")),
    from_ours(b"<r@.corp.example>", Nothing),
    from_ours(b"<r@corp..example>", Nothing),
    // Address literals name a host, never an accepted domain.
    from_ours(b"<r@[192.0.2.1]>", External("r@[192.0.2.1]")),
    from_ours(b"<r@[IPv6:::ffff:192.0.2.1]>", External("r@[ipv6:::ffff:192.0.2.1]")),
    from_ours(b"<r@[::ffff:192.0.2.1]>", Nothing),
    from_ours(b"<r@192.0.2.1>", Nothing),
    from_ours(b"<r@[corp.example]>", Nothing),
    // White space, comments, missing brackets.
    from_ours(b"<r(corp.example)@partner.example>", External("r@partner.example")),
    from_ours(b"<r@partner.example(corp.example)>", External("r@partner.example")),
    from_ours(b"< r@partner.example>", External("r@partner.example")),
    from_ours(b"<r@corp.example >", Ours("r@corp.example")),
    from_ours(b"<r@corp.example\t>", Ours("r@corp.example")),
    from_ours(b"r@partner.example", External("r@partner.example")),
    from_ours(b"Boss <r@partner.example>", External("r@partner.example")),
    // Unusual, valid, and in the accepted domain.
    from_ours(b"<r+partner.example=r@corp.example>", Ours("r+partner.example=r@corp.example")),
    from_ours(b"<r/partner.example@corp.example>", Ours("r/partner.example@corp.example")),
    from_ours(b"<Postmaster>", Ours("admin@corp.example")),
    from_ours(b"<postMaster@N1.posthouse.example>", Ours("admin@corp.example")),
    from_ours(b"<root@n1.posthouse.example>", External("root@n1.posthouse.example")),
    from_ours(b"<postmaster@partner.example>", External("postmaster@partner.example")),
    // Claims without proof.
    form(b"<a@corp.example> AUTH=<>", Sender::Ours, b"<r@partner.example>", External("r@partner.example")),
    form(
        b"<a@corp.example> AUTH=scanner@corp.example",
        Sender::Ours,
        b"<r@partner.example>",
        External("r@partner.example"),
    ),
    Form { hello: "EHLO [127.0.31.7]", ..from_ours(b"<r@partner.example>", External("r@partner.example")) },
    Form { hello: "HELO corp.example", ..from_ours(b"<r@partner.example>", External("r@partner.example")) },
];

/// The rights of a connection.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum May {
    /// Write to the accepted domain.
    WriteToUs,
    /// Relay with any sender.
    Relay,
    /// Relay with senders of the accepted domain.
    RelayAsUs,
    /// Nothing; this is the reply to `MAIL`.
    Nothing(&'static str),
}

/// The expected refusals of `MAIL` and `RCPT`. Both are `None` if the message is accepted.
fn oracle(may: May, form: &Form) -> (Option<&'static str>, Option<&'static str>) {
    const UNABLE: &str = "550 5.7.54 SMTP; Unable to relay recipient in non-accepted domain";
    let mail = match may {
        _ if form.sender == Sender::Nothing => Some("501 5.1.7"),
        May::Nothing(told) => Some(told),
        May::RelayAsUs if form.sender != Sender::Ours => Some("550 5.7.60 SMTP; Client does not have permissions"),
        May::WriteToUs | May::Relay | May::RelayAsUs => None,
    };
    let relays = matches!(may, May::Relay | May::RelayAsUs);
    let rcpt = match form.is {
        Nothing => Some("50"),
        Parameter => Some("555 5.5.4"),
        Ours(_) => None,
        External(_) | Routed(_) if relays => None,
        External(_) | Routed(_) => Some(UNABLE),
    };
    (mail, rcpt)
}

/// One column of the matrix: an open session and its rights.
struct Column {
    name: &'static str,
    may: May,
    wire: Wire,
}

impl Column {
    /// Tries every form. Returns the subjects of accepted messages with their recipients, and the differences from the
    /// oracle.
    fn run(mut self) -> (BTreeMap<String, &'static str>, Vec<String>) {
        let (mut taken, mut wrong) = (BTreeMap::new(), Vec::new());
        for (number, form) in FORMS.iter().enumerate() {
            let subject = format!("matrix {} {number}", self.name);
            match self.say(form, &subject) {
                Ok(Some(recipient)) => drop(taken.insert(subject, recipient)),
                Ok(None) => {}
                Err(error) => {
                    let (mail, rcpt) = (String::from_utf8_lossy(form.mail), String::from_utf8_lossy(form.rcpt));
                    wrong.push(format!("{}: MAIL FROM:{mail} RCPT TO:{rcpt}: {error}", self.name));
                }
            }
        }
        (taken, wrong)
    }

    fn say(&mut self, form: &Form, subject: &str) -> Result<Option<&'static str>> {
        let (mail, rcpt) = oracle(self.may, form);
        self.wire.expect_to(form.hello, "250")?;
        self.wire.send([b"MAIL FROM:", form.mail, b"\r\n"].concat())?;
        let told = self.wire.expect(mail.unwrap_or("250 2.1.0"))?;
        if mail.is_some() {
            return is_a_refusal(&told).map(|()| None);
        }
        self.wire.send([b"RCPT TO:", form.rcpt, b"\r\n"].concat())?;
        let told = self.wire.expect(rcpt.unwrap_or("250 2.1.5"))?;
        if rcpt.is_some() {
            return is_a_refusal(&told).map(|()| None);
        }
        self.wire.expect_to("DATA", "354")?;
        self.wire.send(format!("From: <a@corp.example>\r\nSubject: {subject}\r\n\r\nx\r\n.\r\n"))?;
        self.wire.expect("250 2.6.0")?;
        match form.is {
            Ours(recipient) | External(recipient) | Routed(recipient) => Ok(Some(recipient)),
            Nothing | Parameter => Ok(None),
        }
    }
}

/// Every refusal ends with the session's id.
fn is_a_refusal(told: &str) -> Result<()> {
    let id = told.rsplit_once(" [").and_then(|(_, id)| id.strip_suffix(']'));
    if id.is_some_and(|id| id.len() == 16 && id.bytes().all(|byte| byte.is_ascii_hexdigit())) {
        return Ok(());
    }
    Err(std::io::Error::other(format!("no session id at the end of {told:?}")))
}

struct Scene<'a> {
    cluster: &'a TestCluster,
    trust: Trust,
}

impl Scene<'_> {
    fn open(&self, source: &str, service: u16) -> Wire {
        let target: SocketAddr = match service {
            25 => self.cluster.smtp,
            587 => self.cluster.submission,
            _ => self.cluster.submissions,
        };
        let mut wire = match service {
            465 => Wire::implicit(source, target, &self.trust).unwrap(),
            _ => Wire::greeted(source, target).unwrap(),
        };
        wire.expect_to("EHLO device.example", "250").unwrap();
        if service == 587 {
            wire = wire.starttls(&self.trust).unwrap();
            wire.expect_to("EHLO device.example", "250").unwrap();
        }
        wire
    }

    fn login(&self, wire: &mut Wire, user: &str, password: &str, expected: &str) {
        let told = wire.auth_plain(user, password).unwrap();
        assert!(told.starts_with(expected), "{told}");
    }

    /// All columns whose rights are not revoked.
    fn columns(&self) -> Vec<Column> {
        const ANONYMOUS: May = May::Nothing("530 5.7.57 SMTP; Client was not authenticated to send anonymous mail");
        let (user, password) = (self.cluster.user.as_str(), self.cluster.password.as_str());
        let column = |name, may, wire| Column { name, may, wire };
        let mut columns = vec![
            column("stranger 25", May::WriteToUs, self.open("127.0.9.1", 25)),
            column("stranger 587", ANONYMOUS, self.open("127.0.9.2", 587)),
            column("stranger 465", ANONYMOUS, self.open("127.0.9.3", 465)),
            column("listed 25", May::Relay, self.open("127.0.31.1", 25)),
            // Services are separate: devices listed on 25 have no rights on 587 and 465.
            column("listed 587", ANONYMOUS, self.open("127.0.31.2", 587)),
            column("listed 465", ANONYMOUS, self.open("127.0.31.3", 465)),
        ];
        let logins = [
            ("credential 25", "127.0.51.1", 25, "failed 25", "127.0.51.2"),
            ("credential 587", "127.0.9.4", 587, "failed 587", "127.0.9.5"),
            ("credential 465", "127.0.9.6", 465, "failed 465", "127.0.9.7"),
        ];
        for (name, source, service, failed, failed_source) in logins {
            let mut wire = self.open(source, service);
            self.login(&mut wire, user, password, "235 2.7.0");
            columns.push(column(name, May::RelayAsUs, wire));
            let mut wire = self.open(failed_source, service);
            self.login(&mut wire, user, "wrong", "535 5.7.3");
            let may = if service == 25 { May::WriteToUs } else { ANONYMOUS };
            columns.push(column(failed, may, wire));
        }
        columns
    }
}

#[test]
fn relaying_matches_the_permission_table() {
    let cluster = TestCluster::one_node();
    let ctl = |line: &str| cluster.ctl.ok(&line.split_ascii_whitespace().collect::<Vec<_>>());
    ctl("settings set postmaster=admin@corp.example");
    ctl("connector create keyed --from 127.0.51.0/24 --auth-mechanism tls,basic_auth \
         --permission-groups anonymous_users,exchange_users");
    for connector in ["default", "printers", "keyed", "submission", "submissions"] {
        ctl(&format!(
            "connector set {connector} --max-protocol-errors unlimited --tarpit-interval 0s --auth-tarpit-interval 0s"
        ));
    }
    let made = cluster.ctl.json(&["credential", "create", "leaver@corp.example", "--own-domain", "--generate"]);
    let leaver = made["password"].as_str().unwrap().to_owned();
    ctl("allowlist add printers 127.0.32.1");
    let scene = Scene { cluster: &cluster, trust: cluster.trust() };
    let mut columns = scene.columns();

    // Sessions of a credential and of a listed device whose rights are then revoked.
    let mut leavers: Vec<(&str, Wire)> =
        [("revoked 25", "127.0.51.3", 25), ("revoked 587", "127.0.9.8", 587), ("revoked 465", "127.0.9.9", 465)]
            .map(|(name, source, service)| {
                let mut wire = scene.open(source, service);
                scene.login(&mut wire, "leaver@corp.example", &leaver, "235 2.7.0");
                (name, wire)
            })
            .into();
    let mut unlisted = scene.open("127.0.32.1", 25);
    for wire in leavers.iter_mut().map(|(_, wire)| wire).chain([&mut unlisted]) {
        wire.expect_to("MAIL FROM:<a@corp.example>", "250").unwrap();
        wire.expect_to("RCPT TO:<r@partner.example>", "250").unwrap();
        wire.expect_to("RSET", "250").unwrap();
    }
    ctl("credential disable leaver@corp.example --yes --reason gone");
    ctl("allowlist remove printers 127.0.32.1 --yes --reason gone");
    unlisted.expect_to("MAIL FROM:<a@corp.example>", "421 4.3.2").unwrap();
    assert!(unlisted.until_closed(Duration::from_secs(10)).is_some(), "the connection was opened for other rights");
    columns.push(Column { name: "revoked entry 25", may: May::WriteToUs, wire: scene.open("127.0.32.1", 25) });
    for (name, wire) in leavers {
        let told = "530 5.7.57 SMTP; Client was not authenticated to send anonymous mail";
        columns.push(Column { name, may: May::Nothing(told), wire });
    }

    let count = columns.len();
    let outcomes: Vec<_> = std::thread::scope(|scope| {
        let running: Vec<_> = columns.into_iter().map(|column| scope.spawn(move || column.run())).collect();
        running.into_iter().map(|column| column.join().unwrap()).collect()
    });
    let wrong: Vec<String> = outcomes.iter().flat_map(|(_, wrong)| wrong.iter().cloned()).collect();
    assert!(wrong.is_empty(), "{} of {}:\n{}", wrong.len(), FORMS.len() * count, wrong.join("\n"));
    let taken: BTreeMap<String, &str> = outcomes.into_iter().flat_map(|(taken, _)| taken).collect();
    println!("{} forms in {count} columns, {} messages taken", FORMS.len(), taken.len());

    // Accepted messages arrive at the recipient that the oracle expects, and at no other. Relaying clients may use
    // address literals; whether these can be delivered is not checked here.
    let due: BTreeSet<&String> = taken.iter().filter(|(_, to)| !to.contains('[')).map(|(subject, _)| subject).collect();
    Harm::Lost.rule_out(|| {
        until(Duration::from_secs(60), "every message that was taken arrives", || {
            let filed = cluster.filed_by_subject();
            due.iter().all(|subject| filed.contains_key(*subject)).then_some(())
        });
    });
    for (subject, messages) in cluster.filed_by_subject() {
        if !subject.starts_with("matrix ") {
            continue;
        }
        Harm::Relayed.rule_out(|| {
            let meant = taken.get(&subject).unwrap_or_else(|| panic!("{subject} was refused and arrived"));
            for message in messages {
                assert_eq!(message.to, [meant.to_string()], "{subject}");
            }
        });
    }

    nobody_names_himself(&scene);
}

/// `XCLIENT` and `XFORWARD` have an effect only for listed peers.
fn nobody_names_himself(scene: &Scene<'_>) {
    for target in [scene.cluster.smtp, scene.cluster.nodes[0].smtp] {
        for claim in [
            "XCLIENT ADDR=127.0.31.7",
            "XCLIENT ADDR=127.0.31.7 NAME=printer.example LOGIN=scanner@corp.example",
            "XCLIENT LOGIN=scanner@corp.example",
            "XCLIENT DESTADDR=127.0.0.1 DESTPORT=587 ADDR=127.0.31.7",
            "xclient addr=127.0.31.7",
            "XFORWARD ADDR=127.0.31.7",
            "XFORWARD NAME=printer.example ADDR=127.0.31.7 IDENT=1",
        ] {
            let mut wire = Wire::greeted("127.0.9.10", target).unwrap();
            let offered = wire.expect_to("EHLO device.example", "250").unwrap();
            assert!(!offered.contains("XCLIENT") && !offered.contains("XFORWARD"), "{offered}");
            wire.expect_to(claim, "5").unwrap();
            let hello = wire.expect_to("EHLO device.example", "250").unwrap();
            assert!(hello.contains("Hello [127.0.9.10]"), "{claim} changed who this is: {hello}");
            wire.expect_to("MAIL FROM:<scanner@corp.example>", "250").unwrap();
            wire.expect_to("RCPT TO:<r@partner.example>", "550 5.7.54").unwrap();
        }
    }
}
