//! Commands in illegal orders over the wire: no unintended message, and no session that hangs. Also `STARTTLS` with
//! everything that clients and attackers have sent around it (CVE-2011-0411, CVE-2026-45185): plaintext after the
//! command has no effect.
#![allow(clippy::unwrap_used, clippy::expect_used)]

use std::io::Result;
use std::net::SocketAddr;
use std::time::Duration;

use posthouse_tests::clients::wire::base64;
use posthouse_tests::{TestCluster, Trust, Wire, needs, until};

/// Time limit for a session to reply or end, three times the connector's own timeout.
const DEADLINE: Duration = Duration::from_secs(9);

/// A step of a dialogue.
enum Do {
    /// Send these bytes in one segment.
    Say(&'static str),
    /// Read one reply, which must begin with this.
    Hear(&'static str),
    /// Read replies until the server closes; each must begin with one of these.
    Close(&'static [&'static str]),
    /// Close the client's side, and wait for the server's.
    Hang,
}
use Do::{Close, Hang, Hear, Say};

struct Order {
    name: &'static str,
    /// Wait for the greeting first.
    polite: bool,
    steps: &'static [Do],
}

const fn order(name: &'static str, steps: &'static [Do]) -> Order {
    Order { name, polite: true, steps }
}

const EHLO: Do = Say("EHLO device.example\r\n");
const MAIL: Do = Say("MAIL FROM:<a@corp.example>\r\n");
const RCPT: Do = Say("RCPT TO:<b@corp.example>\r\n");
const OK: Do = Hear("250 ");
const HELLO: Do = Hear("250-");

/// After each sequence the session must still answer `NOOP`, unless the last step closes it.
const ORDERS: &[Order] = &[
    order("RCPT before EHLO", &[RCPT, Hear("503 5.5.2 Send hello first")]),
    order("DATA before EHLO", &[Say("DATA\r\n"), Hear("503 5.5.2 Send hello first")]),
    order("RCPT before MAIL", &[EHLO, HELLO, RCPT, Hear("503 5.5.2 Need mail command")]),
    order("DATA before MAIL", &[EHLO, HELLO, Say("DATA\r\n"), Hear("503 5.5.2 Need mail command")]),
    order("DATA without RCPT", &[EHLO, HELLO, MAIL, OK, Say("DATA\r\n"), Hear("503 5.5.2 Need rcpt command")]),
    order(
        "DATA with no accepted RCPT",
        &[
            EHLO,
            HELLO,
            MAIL,
            OK,
            Say("RCPT TO:<b@@partner>\r\n"),
            Hear("501 5.1.3"),
            Say("DATA\r\n"),
            Hear("503 5.5.2 Need rcpt command"),
        ],
    ),
    order("MAIL twice", &[EHLO, HELLO, MAIL, OK, MAIL, Hear("503 5.5.2 Sender already specified"), RCPT, OK]),
    order("RCPT after RSET", &[EHLO, HELLO, MAIL, OK, Say("RSET\r\n"), OK, RCPT, Hear("503 5.5.2 Need mail command")]),
    order(
        "DATA after RSET",
        &[EHLO, HELLO, MAIL, OK, RCPT, OK, Say("RSET\r\n"), OK, Say("DATA\r\n"), Hear("503 5.5.2 Need mail command")],
    ),
    order("RCPT after a second EHLO", &[EHLO, HELLO, MAIL, OK, EHLO, HELLO, RCPT, Hear("503 5.5.2 Need mail command")]),
    order(
        "mail data before 354",
        &[
            EHLO,
            HELLO,
            MAIL,
            OK,
            RCPT,
            OK,
            Say("DATA\r\nSubject: unintended\r\n\r\nx\r\n.\r\n"),
            Close(&["554 5.5.0 SMTP protocol synchronization error"]),
        ],
    ),
    order(
        "commands behind DATA before 354",
        &[
            EHLO,
            HELLO,
            MAIL,
            OK,
            RCPT,
            OK,
            Say("DATA\r\nRSET\r\nMAIL FROM:<c@corp.example>\r\n"),
            Close(&["554 5.5.0 SMTP protocol synchronization error"]),
        ],
    ),
    order(
        "the whole message in one segment",
        &[
            Say(
                "EHLO d\r\nMAIL FROM:<a@corp.example>\r\nRCPT TO:<b@corp.example>\r\nDATA\r\nSubject: unintended\r\n\r\n.\r\n",
            ),
            HELLO,
            OK,
            OK,
            Close(&["554 5.5.0"]),
        ],
    ),
    // DATA must be the last command of its group (RFC 2920 §3.1). More data in the group comes from a client that does
    // not wait for 354, whether DATA is refused or not.
    order(
        "a message to a DATA that was refused",
        &[
            EHLO,
            HELLO,
            MAIL,
            OK,
            Say("DATA\r\nSubject: unintended\r\n\r\none\r\ntwo\r\nthree\r\nfour\r\n.\r\n"),
            Close(&["554 5.5.0"]),
        ],
    ),
    order("a dot outside of mail data", &[EHLO, HELLO, Say(".\r\n"), Hear("500 5.3.3 Unrecognized command")]),
    Order { name: "an early talker", polite: false, steps: &[EHLO, Hear("220"), HELLO, MAIL, OK] },
    Order {
        name: "a message before the greeting",
        polite: false,
        steps: &[
            Say(
                "EHLO d\r\nMAIL FROM:<a@corp.example>\r\nRCPT TO:<b@corp.example>\r\nDATA\r\nSubject: unintended\r\n\r\n.\r\n",
            ),
            Hear("220"),
            Close(&["250", "554 5.5.0"]),
        ],
    },
    order("AUTH before EHLO", &[Say("AUTH PLAIN AGEAYg==\r\n"), Hear("503 5.5.2 Send hello first")]),
    order("AUTH after HELO", &[Say("HELO d\r\n"), OK, Say("AUTH PLAIN AGEAYg==\r\n"), Hear("535 5.7.3")]),
    order(
        "AUTH within a transaction",
        &[EHLO, HELLO, MAIL, OK, Say("AUTH PLAIN AGEAYg==\r\n"), Hear("503 5.5.1"), RCPT, OK],
    ),
    order(
        "a command instead of the answer to a challenge",
        &[
            EHLO,
            HELLO,
            Say("AUTH LOGIN\r\n"),
            Hear("334 VXNlcm5hbWU6"),
            MAIL,
            Hear("501 5.5.2"),
            RCPT,
            Hear("503 5.5.2"),
        ],
    ),
    order(
        "commands behind AUTH that did not wait",
        &[
            EHLO,
            HELLO,
            Say("AUTH PLAIN AGEAYg==\r\nMAIL FROM:<a@corp.example>\r\n"),
            Hear("535 5.7.3 Authentication unsuccessful"),
            OK,
        ],
    ),
    order("commands behind QUIT", &[EHLO, HELLO, Say("QUIT\r\nMAIL FROM:<a@corp.example>\r\n"), Close(&["221 2.0.0"])]),
    order("an unknown parameter", &[Say("HELO d\r\nMAIL FROM:<a@corp.example> X=10\r\n"), OK, Hear("555 5.5.4")]),
    order("a request of the web", &[Say("POST / HTTP/1.1\r\nMAIL FROM:<a@corp.example>\r\n"), Close(&["500 5.3.3"])]),
    order("TLS without STARTTLS", &[Say("\x16\x03\x01\x02\x00\x01\r\n"), Close(&["500 5.3.3"])]),
    order(
        "mail data that never ends",
        &[
            EHLO,
            HELLO,
            MAIL,
            OK,
            RCPT,
            OK,
            Say("DATA\r\n"),
            Hear("354"),
            Say("Subject: unintended\r\n\r\nx\r\n"),
            Close(&["421 4.7.0 Timeout waiting for client input"]),
        ],
    ),
    order(
        "a connection that ends within mail data",
        &[
            EHLO,
            HELLO,
            MAIL,
            OK,
            RCPT,
            OK,
            Say("DATA\r\n"),
            Hear("354"),
            Say("Subject: unintended\r\n\r\nx\r\n."),
            Hang,
        ],
    ),
    order(
        "commands within mail data are text",
        &[
            EHLO,
            HELLO,
            MAIL,
            OK,
            RCPT,
            OK,
            Say("DATA\r\n"),
            Hear("354"),
            Say("Subject: intended\r\n\r\nSTARTTLS\r\nRSET\r\nQUIT\r\nDATA\r\nEHLO x\r\n.\r\n"),
            Hear("250 2.6.0"),
        ],
    ),
    order("a connection that ends within a command", &[EHLO, HELLO, Say("MAIL FROM:<a@corp.exam"), Hang]),
    order("silence after the greeting", &[Close(&["421 4.7.0 Timeout waiting for client input"])]),
    order("an empty line", &[EHLO, HELLO, Say("\r\n"), Hear("500 5.3.3")]),
    order("CR alone ends no command", &[EHLO, HELLO, Say("MAIL FROM:<a@corp.example>\rRSET\r\n"), Hear("500 5.5.2")]),
];

fn play(order: &Order, source: &str, target: SocketAddr) -> Result<()> {
    let mut wire =
        if order.polite { Wire::greeted(source, target)? } else { Wire::connect(source.parse().unwrap(), target)? };
    for step in order.steps {
        match step {
            Say(bytes) => wire.send(bytes)?,
            Hear(beginning) => {
                wire.expect(beginning)?;
            }
            Hang => {
                wire.finish();
                return wire.until_closed(DEADLINE).map(drop).ok_or_else(|| std::io::Error::other("not closed"));
            }
            Close(beginnings) => return closes(&mut wire, beginnings),
        }
    }
    wire.expect_to("NOOP", "250").map(drop)
}

/// Checks that the server sends at least one more line, that every line begins with one of these, and that it closes.
fn closes(wire: &mut Wire, beginnings: &[&str]) -> Result<()> {
    let said =
        wire.until_closed(DEADLINE).ok_or_else(|| std::io::Error::other(format!("not closed in {DEADLINE:?}")))?;
    let said = String::from_utf8_lossy(&said).into_owned();
    let last = said.lines().last().unwrap_or_default();
    let known = said.lines().all(|line| beginnings.iter().any(|beginning| line.starts_with(beginning)));
    if known && beginnings.last().is_some_and(|beginning| last.starts_with(beginning)) {
        return Ok(());
    }
    Err(std::io::Error::other(format!("said {said:?}")))
}

#[test]
#[ignore = "extended: a quick test covers its subject"]
fn illegal_command_orders_send_nothing() {
    needs!("openssl");
    let cluster = TestCluster::one_node();
    // A short inactivity timeout, because the default of a minute would only make the test slow.
    let connector = "connector create strange --from 127.0.61.0/24 --auth-mechanism tls,basic_auth \
                     --permission-groups anonymous_users,exchange_users --auth-tarpit-interval 0s \
                     --connection-inactivity-timeout 3s --max-inbound-connection-per-source unlimited";
    cluster.ctl.ok(&connector.split_ascii_whitespace().collect::<Vec<_>>());
    let targets = [("a node", cluster.nodes[0].smtp), ("the front", cluster.smtp)];
    let wrong: Vec<String> = std::thread::scope(|scope| {
        let mut running = Vec::new();
        for (number, order) in ORDERS.iter().enumerate() {
            for (place, target) in targets {
                let source = format!("127.0.61.{}", 1 + number);
                running.push(scope.spawn(move || {
                    play(order, &source, target).err().map(|error| format!("{} at {place}: {error}", order.name))
                }));
            }
        }
        running.into_iter().filter_map(|one| one.join().unwrap()).collect()
    });
    assert!(wrong.is_empty(), "{} of {}:\n{}", wrong.len(), 2 * ORDERS.len(), wrong.join("\n"));

    until(Duration::from_secs(30), "the two messages that were meant arrive", || {
        (cluster.filed_by_subject().get("intended").map_or(0, Vec::len) == 2).then_some(())
    });
    until(Duration::from_secs(20), "nothing is left in the queue", || {
        (cluster.ctl.json(&["queue", "summary"])["messages"] == 0).then_some(())
    });
    let filed = cluster.filed_by_subject();
    assert_eq!(filed.len(), 1, "a message that was not meant: {:?}", filed.keys());
    println!("{} orders at {} places", ORDERS.len(), targets.len());

    starttls_forgets_the_clear(&cluster);
}

/// The cases of published STARTTLS tests, by their labels.
fn starttls_forgets_the_clear(cluster: &TestCluster) {
    let trust = cluster.trust();
    let target = cluster.nodes[0].smtp;
    let open = |source: &str| {
        let mut wire = Wire::greeted(source, target).unwrap();
        wire.expect_to("EHLO before.example", "250").unwrap();
        wire
    };

    // (a), (b): data after STARTTLS in the same segment.
    for behind in [
        "EHLO x\r\n",
        "MAIL FROM:<a@corp.example>\r\n",
        "RSET\r\n",
        "EHLO x\r\nMAIL FROM:<a@corp.example>\r\nRCPT TO:<b@corp.example>\r\nDATA\r\nSubject: injected\r\n\r\n.\r\n",
        "x",
        "\n",
    ] {
        let mut wire = open("127.0.61.201");
        wire.send(format!("STARTTLS\r\n{behind}")).unwrap();
        closes(&mut wire, &["554 5.5.0 SMTP protocol synchronization error"])
            .unwrap_or_else(|error| panic!("behind STARTTLS {behind:?}: {error}"));
    }
    // The same data a moment later: after the 220 only a handshake is accepted.
    for behind in ["EHLO x\r\n", "MAIL FROM:<a@corp.example>\r\n", "QUIT\r\n"] {
        let mut wire = open("127.0.61.202");
        wire.expect_to("STARTTLS", "220 2.0.0").unwrap();
        wire.send(behind).unwrap();
        let said = wire.until_closed(DEADLINE).expect("closed");
        assert!(!said.starts_with(b"2") && !said.starts_with(b"5"), "cleartext was answered: {said:?}");
    }

    // (c): the earlier login, sender and recipients are discarded.
    let mut wire = open("127.0.61.203");
    assert!(wire.auth_plain(&cluster.user, &cluster.password).unwrap().starts_with("235"));
    wire.expect_to("MAIL FROM:<scan@corp.example>", "250").unwrap();
    wire.expect_to("RCPT TO:<b@partner.example>", "250").unwrap();
    let mut wire = wire.starttls(&trust).unwrap();
    wire.expect_to("DATA", "503 5.5.2 Need mail command").unwrap();
    // (i): the extensions offered inside TLS.
    let offered = wire.expect_to("EHLO after.example", "250-").unwrap();
    assert!(!offered.contains("STARTTLS") && offered.contains("AUTH LOGIN PLAIN"), "{offered}");
    wire.expect_to("DATA", "503 5.5.2 Need mail command").unwrap();
    wire.expect_to("MAIL FROM:<scan@corp.example>", "250").unwrap();
    wire.expect_to("RCPT TO:<b@partner.example>", "550 5.7.54").unwrap();
    wire.expect_to("RCPT TO:<b@corp.example>", "250").unwrap();
    wire.expect_to("DATA", "354").unwrap();
    wire.send("Subject: after the switch\r\n\r\nx\r\n.\r\n").unwrap();
    wire.expect("250 2.6.0").unwrap();
    let message = until(Duration::from_secs(30), "the message after the switch", || {
        cluster.filed_by_subject().remove("after the switch")?.pop()
    });
    // (j): the client's name is discarded, too.
    assert!(message.header().contains("after.example") && !message.header().contains("before.example"));
    assert!(message.header().contains(" with ESMTPS "), "the login was forgotten: {}", message.header());
    // (f): a second STARTTLS is refused.
    wire.expect_to("STARTTLS", "503 5.5.1 TLS is already active").unwrap();
    wire.expect_to("NOOP", "250").unwrap();

    // (d): STARTTLS where no command is expected is not a command.
    let mut wire = open("127.0.61.204");
    wire.expect_to("MAIL FROM:<starttls@corp.example>", "250").unwrap();
    wire.expect_to("RCPT TO:<STARTTLS@corp.example>", "250").unwrap();
    wire.expect_to("DATA", "354").unwrap();
    wire.send("Subject: the word\r\n\r\nSTARTTLS\r\n.STARTTLS\r\n.\r\n").unwrap();
    wire.expect("250 2.6.0").unwrap();
    // (e): STARTTLS with a parameter or with trailing text.
    wire.expect_to("STARTTLS now", "501 5.5.4").unwrap();
    wire.expect_to("STARTTLSX", "500 5.3.3").unwrap();
    wire.expect_to("NOOP", "250").unwrap();

    // (g): a failed handshake closes the connection; the session does not return to plaintext.
    let mut wire = open("127.0.61.205");
    wire.expect_to("STARTTLS", "220").unwrap();
    // An invalid handshake record, immediately followed by a command.
    wire.send(b"\x16\x03\x01\0\x04\x01\0\0\0MAIL FROM:<a@corp.example>\r\n").unwrap();
    let said = wire.until_closed(DEADLINE).expect("closed after a failed handshake");
    assert!(!String::from_utf8_lossy(&said).contains("5.5"), "cleartext was answered: {said:?}");
    // A client that trusts another authority disconnects; the node is not affected.
    let foreign = foreign_trust(cluster);
    let mut wire = open("127.0.61.205");
    wire.expect_to("STARTTLS", "220").unwrap();
    assert!(wire.shake_hands(&foreign).is_err(), "a certificate of another authority was believed by the test");

    // (h): close_notify within mail data, then cleartext (Exim's CVE-2026-45185).
    let mut wire = open("127.0.61.206").starttls(&trust).unwrap();
    wire.expect_to("EHLO after.example", "250").unwrap();
    wire.expect_to("MAIL FROM:<a@corp.example>", "250").unwrap();
    wire.expect_to("RCPT TO:<b@corp.example>", "250").unwrap();
    wire.expect_to("DATA", "354").unwrap();
    wire.send("Subject: farewell\r\n\r\nx\r\n").unwrap();
    wire.close_notify().unwrap();
    // The node may have closed already, which is also correct.
    let _ = wire.send_below(b".\r\nQUIT\r\n");
    let said = wire.until_closed(DEADLINE).expect("closed after the farewell");
    assert!(!String::from_utf8_lossy(&said).contains("250"), "a message was taken in the clear: {said:?}");

    // Port 465: cleartext instead of a handshake is not accepted.
    for target in [cluster.nodes[0].submissions, cluster.submissions] {
        let mut wire = Wire::connect("127.0.61.207".parse().unwrap(), target).unwrap();
        wire.send("EHLO x\r\nMAIL FROM:<a@corp.example>\r\n").unwrap();
        let said = wire.until_closed(DEADLINE).expect("closed without TLS on 465");
        assert!(!said.windows(3).any(|three| three == b"250"), "465 spoke in the clear: {said:?}");
    }
    // A login interrupted by STARTTLS is not completed by the first line inside TLS.
    let mut wire = open("127.0.61.208");
    wire.expect_to("AUTH LOGIN", "334").unwrap();
    wire.expect_to(&base64(&cluster.user), "334").unwrap();
    // The eight letters "STARTTLS" are valid base64, here read as a wrong password.
    wire.expect_to("STARTTLS", "535 5.7.3").unwrap();
    let mut wire = wire.starttls(&trust).unwrap();
    wire.expect_to(&base64(&cluster.password), "500 5.").unwrap();

    until(Duration::from_secs(20), "nothing is left in the queue", || {
        (cluster.ctl.json(&["queue", "summary"])["messages"] == 0).then_some(())
    });
    let mut subjects: Vec<String> = cluster.filed_by_subject().into_keys().collect();
    subjects.sort();
    assert_eq!(subjects, ["after the switch", "intended", "the word"], "only these messages were meant");
}

/// Trusts another, newly created authority.
fn foreign_trust(cluster: &TestCluster) -> Trust {
    let path = cluster.path().join("foreign.pem");
    let made = std::process::Command::new("openssl")
        .args(["req", "-x509", "-newkey", "ec", "-pkeyopt", "ec_paramgen_curve:P-256", "-nodes", "-days", "2"])
        .args(["-subj", "/CN=another authority", "-keyout", "/dev/null", "-out"])
        .arg(&path)
        .output()
        .expect("openssl runs");
    assert!(made.status.success(), "{}", String::from_utf8_lossy(&made.stderr));
    Trust::of(&path)
}
