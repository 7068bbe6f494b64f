//! Every refusal, byte for byte: code, enhanced code, the text that administrators search for, and the session id at
//! the end. The test fails if the code has a refusal that no part of the test received.
#![allow(clippy::unwrap_used, clippy::expect_used)]

use std::collections::BTreeSet;
use std::io::{Error, Result};
use std::net::SocketAddr;
use std::sync::Mutex;
use std::time::{Duration, Instant};

use posthouse_tests::clients::wire::base64;
use posthouse_tests::cluster::START;
use posthouse_tests::{TestCluster, Trust, Wire, http_get, repository, until};

const DEADLINE: Duration = Duration::from_secs(20);

/// Connectors with one limit each, by source address.
const CONNECTORS: &[(&str, &str)] = &[
    ("127.0.71.1", "--template anonymous-relay --max-inbound-connection-per-source unlimited"),
    ("127.0.71.2", "--template app"),
    ("127.0.71.3", "--template internal-only --tls off"),
    ("127.0.71.4", "--template anonymous-relay --reject-reserved-top-level-recipient-domains true"),
    ("127.0.71.5", "--template anonymous-relay --reject-reserved-second-level-recipient-domains true"),
    ("127.0.71.6", "--template anonymous-relay --reject-single-label-recipient-domains true"),
    ("127.0.71.7", "--template anonymous-relay --max-message-size 65536"),
    ("127.0.71.8", "--template anonymous-relay --max-header-size 4096"),
    ("127.0.71.9", "--template anonymous-relay --max-recipients-per-message 2"),
    ("127.0.71.10", "--template anonymous-relay --max-hop-count 3"),
    ("127.0.71.11", "--template anonymous-relay --require-ehlo-domain true"),
    ("127.0.71.12", "--template anonymous-relay --max-protocol-errors 1"),
    ("127.0.71.13", "--template anonymous-relay --enhanced-status-codes-enabled false"),
    ("127.0.71.14", "--template anonymous-relay --max-inbound-connection 1 --protocol-logging-level errors"),
    (
        "127.0.71.15",
        "--template anonymous-relay --max-inbound-connection-per-source 1 --protocol-logging-level verbose",
    ),
    ("127.0.71.16", "--template anonymous-relay --connection-inactivity-timeout 1s --connection-timeout 1h"),
    ("127.0.71.17", "--template anonymous-relay --connection-inactivity-timeout 4s --connection-timeout 5s"),
    (
        "127.0.71.18",
        "--auth-mechanism tls,basic_auth --permission-groups anonymous_users,exchange_users \
         --auth-tarpit-interval 0s --max-logon-failures 2",
    ),
    ("127.0.71.19", "--template anonymous-relay --pipelining-enabled false --size-enabled disabled"),
    ("127.0.71.20", "--template anonymous-relay --denied-recipient-domains free.example"),
    ("127.0.71.21", "--template anonymous-relay --chunking-enabled false"),
    ("127.0.71.22", "--template anonymous-relay --binary-mime-enabled true"),
    ("127.0.71.23", "--template anonymous-relay --message-rate-limit 1"),
    (
        "127.0.71.24",
        "--auth-mechanism tls,basic_auth --permission-groups anonymous_users,exchange_users \
         --auth-tarpit-interval 0s --max-logon-failures 0",
    ),
    (
        "127.0.71.25",
        "--auth-mechanism tls,basic_auth --permission-groups anonymous_users,exchange_users --auth-tarpit-interval 1s",
    ),
    ("127.0.71.26", "--permission-groups anonymous_users --tarpit-interval 1s --protocol-logging-level verbose"),
    (
        "127.0.71.27",
        "--auth-mechanism tls,basic_auth --permission-groups exchange_users --tarpit-interval 1s \
         --protocol-logging-level verbose",
    ),
    (
        "127.0.71.28",
        "--template anonymous-relay --bindings 0.0.0.0:465 --max-inbound-connection-per-source 1 \
         --protocol-logging-level verbose",
    ),
    ("127.0.71.29", BARE),
    ("127.0.71.32", "--template anonymous-relay --strict-syntax true"),
];

/// All extensions disabled, except enhanced codes, which are checked here.
const BARE: &str = "--template anonymous-relay --tls off --size-enabled disabled --pipelining-enabled false \
                    --delivery-status-notification-enabled false --eight-bit-mime-enabled false \
                    --smtp-utf8-enabled false --chunking-enabled false --limits-enabled false";

/// Proxies of the node file: one speaks SMTP, the other sends PROXY headers.
const PROXIES: &str = "[xclient]\ntrusted = [\"127.0.71.30\"]\n[proxy_protocol]\ntrusted = [\"127.0.71.31\"]\n";

/// Replies that this cluster never sends: it is configured, and has nodes for second copies.
const NEVER: [&str; 2] =
    ["451 4.4.0 Message failed to be made redundant", "451 4.3.2 Service not configured yet, try again later"];

/// One refusal: the earlier commands with the beginnings of their replies, the refused command, and its reply.
struct Refusal {
    source: &'static str,
    service: u16,
    before: &'static [(&'static str, &'static str)],
    last: &'static str,
    told: &'static str,
    closes: bool,
}

const fn on_25(
    source: &'static str,
    before: &'static [(&'static str, &'static str)],
    last: &'static str,
    told: &'static str,
) -> Refusal {
    Refusal { source, service: 25, before, last, told, closes: false }
}

const fn closing(refusal: Refusal) -> Refusal {
    Refusal { closes: true, ..refusal }
}

type Said = (&'static str, &'static str);
const EHLO: Said = ("EHLO device.example", "250");
const MAIL: Said = ("MAIL FROM:<scan@corp.example>", "250 2.1.0 Sender OK");
const RCPT: Said = ("RCPT TO:<r@corp.example>", "250 2.1.5 Recipient OK");
const DATA: Said = ("DATA", "354 Start mail input; end with <CRLF>.<CRLF>");
const STRANGER: &str = "127.0.9.9";
const RELAY: &str = "127.0.71.1";
const STRICT: &str = "127.0.71.32";

const REFUSALS: &[Refusal] = &[
    // Permissions.
    on_25(
        STRANGER,
        &[EHLO, MAIL],
        "RCPT TO:<r@partner.example>",
        "550 5.7.54 SMTP; Unable to relay recipient in non-accepted domain",
    ),
    Refusal {
        service: 587,
        ..on_25(
            STRANGER,
            &[EHLO],
            "MAIL FROM:<a@corp.example>",
            "530 5.7.57 SMTP; Client was not authenticated to send anonymous mail during MAIL FROM",
        )
    },
    Refusal {
        service: 465,
        ..on_25(
            STRANGER,
            &[EHLO],
            "MAIL FROM:<a@corp.example>",
            "530 5.7.57 SMTP; Client was not authenticated to send anonymous mail during MAIL FROM",
        )
    },
    on_25("127.0.71.2", &[EHLO], "MAIL FROM:<a@corp.example>", "451 5.7.3 STARTTLS is required to send mail"),
    // Authentication.
    Refusal {
        service: 587,
        ..on_25(
            STRANGER,
            &[EHLO],
            "AUTH LOGIN",
            "504 5.7.4 Unrecognized authentication type, encryption is required: use STARTTLS",
        )
    },
    on_25("127.0.71.18", &[EHLO], "AUTH NTLM", "504 5.7.4 Unrecognized authentication type"),
    on_25("127.0.71.18", &[EHLO], "AUTH PLAIN AGEAYg==", "535 5.7.3 Authentication unsuccessful"),
    on_25(
        "127.0.71.18",
        &[EHLO, ("AUTH LOGIN", "334 VXNlcm5hbWU6"), ("YQ==", "334 UGFzc3dvcmQ6")],
        "Yg==",
        "535 5.7.3 Authentication unsuccessful",
    ),
    on_25("127.0.71.18", &[EHLO, ("AUTH PLAIN", "334")], "*", "501 5.7.0 Authentication cancelled"),
    on_25("127.0.71.18", &[EHLO, ("AUTH PLAIN", "334")], "not base64", "501 5.5.2 Invalid authentication response"),
    on_25("127.0.71.18", &[EHLO], "AUTH PLAIN AGE=", "501 5.5.2 Invalid authentication response"),
    on_25("127.0.71.18", &[EHLO], "AUTH PLAIN =", "501 5.5.2 Invalid authentication response"),
    on_25("127.0.71.18", &[EHLO], "AUTH", "501 5.5.4 Invalid arguments"),
    on_25(
        "127.0.71.18",
        &[EHLO, MAIL],
        "AUTH PLAIN AGEAYg==",
        "503 5.5.1 AUTH is not permitted during a mail transaction",
    ),
    // TLS.
    on_25("127.0.71.3", &[EHLO], "STARTTLS", "502 5.5.1 STARTTLS is not offered"),
    on_25(RELAY, &[EHLO], "STARTTLS now", "501 5.5.4 Invalid arguments"),
    Refusal { service: 465, ..on_25(STRANGER, &[EHLO], "STARTTLS", "503 5.5.1 TLS is already active") },
    // Sequence and syntax.
    on_25(STRICT, &[], "MAIL FROM:<a@corp.example>", "503 5.5.2 Send hello first"),
    on_25(RELAY, &[EHLO], "RCPT TO:<r@corp.example>", "503 5.5.2 Need mail command"),
    on_25(RELAY, &[EHLO, MAIL], "DATA", "503 5.5.2 Need rcpt command"),
    on_25(RELAY, &[EHLO, MAIL], "MAIL FROM:<a@corp.example>", "503 5.5.2 Sender already specified"),
    on_25(RELAY, &[EHLO], "XYZZY", "500 5.3.3 Unrecognized command"),
    on_25(RELAY, &[EHLO], "DATA now", "501 5.5.4 Invalid arguments"),
    on_25(RELAY, &[EHLO], "MAIL a@corp.example", "501 5.5.4 Invalid arguments"),
    on_25(RELAY, &[EHLO], "MAIL FROM:<a@corp.example> SIZE=x", "501 5.5.4 Invalid arguments"),
    on_25(RELAY, &[EHLO], "MAIL FROM:<a@corp.example> SIZE=1 SIZE=1", "501 5.5.4 Invalid arguments"),
    on_25(RELAY, &[EHLO], "MAIL FROM:<a@corp.example> COLOUR=red", "555 5.5.4 Unsupported parameter"),
    on_25("127.0.71.19", &[EHLO], "MAIL FROM:<a@corp.example> SIZE=1", "555 5.5.4 Unsupported parameter"),
    on_25("127.0.71.29", &[EHLO], "MAIL FROM:<a@corp.example> RET=FULL", "555 5.5.4 Unsupported parameter"),
    on_25("127.0.71.29", &[EHLO], "MAIL FROM:<a@corp.example> ENVID=1", "555 5.5.4 Unsupported parameter"),
    on_25("127.0.71.29", &[EHLO], "MAIL FROM:<a@corp.example> BODY=8BITMIME", "555 5.5.4 Unsupported parameter"),
    on_25("127.0.71.29", &[EHLO], "MAIL FROM:<a@corp.example> SMTPUTF8", "555 5.5.4 Unsupported parameter"),
    on_25("127.0.71.29", &[EHLO, MAIL], "RCPT TO:<r@corp.example> NOTIFY=NEVER", "555 5.5.4 Unsupported parameter"),
    on_25("127.0.71.29", &[EHLO, MAIL, RCPT], "BDAT 0 LAST", "502 5.5.1 CHUNKING is not offered"),
    on_25(STRICT, &[], "EHLO", "501 5.5.4 Invalid domain name"),
    on_25(STRICT, &[], "EHLO not..a.name", "501 5.5.4 Invalid domain name"),
    closing(on_25("127.0.71.11", &[], "EHLO printer", "501 5.5.4 Invalid domain name")),
    on_25(RELAY, &[EHLO], "MAIL FROM:<a@corp..example>", "501 5.1.7 Invalid address"),
    on_25(RELAY, &[EHLO, MAIL], "RCPT TO:<r@@corp.example>", "501 5.1.3 Invalid address"),
    on_25(RELAY, &[EHLO, MAIL], "RCPT TO:<>", "501 5.1.3 Invalid address"),
    on_25(STRICT, &[EHLO], "MAIL FROM:<a@corp.example>\nRSET", "500 5.5.2 Lines must end with CRLF"),
    closing(on_25(RELAY, &[EHLO, MAIL, RCPT], "DATA\r\nx", "554 5.5.0 SMTP protocol synchronization error")),
    closing(on_25(
        "127.0.71.12",
        &[EHLO, ("XYZZY", "500 5.3.3")],
        "XYZZY",
        "421 4.7.0 Too many errors on this connection, closing transmission channel",
    )),
    // Recipients.
    on_25("127.0.71.4", &[EHLO, MAIL], "RCPT TO:<r@partner.test>", "501 5.1.4 Recipient address reserved by RFC 2606"),
    on_25("127.0.71.5", &[EHLO, MAIL], "RCPT TO:<r@example.net>", "501 5.1.5 Recipient address reserved by RFC 2606"),
    on_25(
        "127.0.71.6",
        &[EHLO, MAIL],
        "RCPT TO:<r@intranet>",
        "501 5.1.6 Recipient addresses in single label domains not accepted",
    ),
    on_25("127.0.71.9", &[EHLO, MAIL, RCPT, RCPT], "RCPT TO:<r@corp.example>", "452 4.5.3 Too many recipients"),
    on_25(
        "127.0.71.20",
        &[EHLO, MAIL],
        "RCPT TO:<r@free.example>",
        "550 5.7.1 Delivery not authorized, recipient domain is not allowed here",
    ),
    closing(on_25(
        "127.0.71.23",
        &[EHLO, MAIL, ("RSET", "250 2.0.0 Resetting")],
        "MAIL FROM:<a@corp.example>",
        "421 4.4.2 Message submission rate for this client has exceeded the configured limit",
    )),
    // Chunks.
    on_25("127.0.71.21", &[EHLO, MAIL, RCPT], "BDAT 0 LAST", "502 5.5.1 CHUNKING is not offered"),
    closing(on_25(RELAY, &[EHLO, MAIL, RCPT], "BDAT many", "501 5.5.4 Invalid chunk size")),
    on_25(
        RELAY,
        &[EHLO, MAIL, RCPT, ("BDAT 0", "250 2.6.0 CHUNK received OK, 0 octets")],
        "DATA",
        "503 5.5.1 The message is being sent with BDAT",
    ),
    on_25(
        "127.0.71.22",
        &[EHLO, ("MAIL FROM:<a@corp.example> BODY=BINARYMIME", "250 2.1.0 Sender OK"), RCPT],
        "DATA",
        "503 5.5.1 BODY=BINARYMIME must be sent with BDAT",
    ),
    // Commands that are not offered to all clients.
    on_25(RELAY, &[EHLO], "EXPN staff", "502 5.5.1 Command not implemented"),
    on_25(RELAY, &[EHLO], "XCLIENT ADDR=127.0.0.1", "550 5.7.0 XCLIENT is not permitted from this address"),
    on_25(
        "127.0.71.30",
        &[EHLO, MAIL],
        "XCLIENT ADDR=127.0.0.1",
        "503 5.5.1 XCLIENT is not permitted during a mail transaction",
    ),
    // The message.
    on_25(
        "127.0.71.7",
        &[EHLO],
        "MAIL FROM:<a@corp.example> SIZE=65537",
        "552 5.3.4 Message size exceeds fixed maximum message size",
    ),
    on_25(
        "127.0.71.10",
        &[EHLO, MAIL, RCPT, DATA],
        "Received: a\r\nReceived: b\r\nReceived: c\r\nReceived: d\r\n\r\nx\r\n.",
        "554 5.4.6 Hop count exceeded - possible mail loop",
    ),
    closing(on_25(
        STRICT,
        &[EHLO, MAIL, RCPT, DATA],
        "Subject: x\r\n\r\nbare\nfeed\r\n.",
        "550 5.6.11 SMTPSEND.BareLinefeedsAreIllegal; bare CR or LF in message",
    )),
    closing(on_25(RELAY, &[EHLO, MAIL, RCPT, DATA], "Subject: x\n\nx\n.", "421 4.5.2 Message must end with CRLF.CRLF")),
    on_25(
        RELAY,
        &[EHLO, MAIL, RCPT, DATA],
        "Content-Type: image/png\r\nContent-Transfer-Encoding: binary\r\n\r\nP\nG\r\n.",
        "550 5.6.0 Binary part with bare CR or LF; use base64",
    ),
    closing(on_25(RELAY, &[EHLO, MAIL, RCPT, DATA], "Subject: x\r\n\r\nnul\0\r\n.", "550 5.6.0 NUL in message")),
    // Replies without enhanced codes.
    on_25("127.0.71.13", &[EHLO], "RCPT TO:<r@corp.example>", "503 Need mail command"),
    on_25("127.0.71.13", &[EHLO], "XYZZY", "500 Unrecognized command"),
    // Not an SMTP client.
    closing(on_25(RELAY, &[], "GET / HTTP/1.1", "500 5.3.3 Unrecognized command")),
];

struct Scene {
    node: [SocketAddr; 3],
    trust: Trust,
}

impl Scene {
    fn open(&self, source: &str, service: u16) -> Result<Wire> {
        match service {
            465 => Wire::implicit(source, self.node[2], &self.trust),
            587 => Wire::greeted(source, self.node[1]),
            _ => Wire::greeted(source, self.node[0]),
        }
    }

    fn play(&self, refusal: &Refusal) -> Result<()> {
        let mut wire = self.open(refusal.source, refusal.service)?;
        for (line, expected) in refusal.before {
            wire.expect_to(line, expected)?;
        }
        let told = wire.command(refusal.last)?;
        is_exactly(&told, refusal.told)?;
        if refusal.closes {
            let more = wire.until_closed(DEADLINE).ok_or_else(|| Error::other("still open"))?;
            return if more.is_empty() { Ok(()) } else { Err(Error::other(format!("and then {more:?}"))) };
        }
        wire.expect_to("NOOP", "250").map(drop)
    }
}

/// The refusals received so far.
static READ: Mutex<BTreeSet<String>> = Mutex::new(BTreeSet::new());

/// The refusals named in the code.
fn named() -> BTreeSet<String> {
    let source = std::fs::read_to_string(repository().join("node/smtp/src/mail/reply.rs")).unwrap();
    let reply = regex::Regex::new(r#"= *\s*([45]\d\d) (\d+) (\d+) (\d+)\s+"([^"]+)";"#).unwrap();
    let words = reply.captures_iter(&source).map(|found| {
        let [code, class, subject, detail, text] = found.extract().1;
        format!("{code} {class}.{subject}.{detail} {text}")
    });
    words.collect()
}

/// Checks for exactly this text and the session id: 16 hexadecimal digits in brackets.
fn is_exactly(told: &str, words: &str) -> Result<()> {
    let id = told.strip_prefix(words).and_then(|rest| rest.strip_prefix(" [")).and_then(|rest| rest.strip_suffix(']'));
    if id.is_some_and(|id| id.len() == 16 && id.bytes().all(|byte| byte.is_ascii_hexdigit())) {
        READ.lock().unwrap().insert(words.to_owned());
        return Ok(());
    }
    Err(Error::other(format!("{words:?} and a session id were due, {told:?} was told")))
}

#[track_caller]
fn must(told: Result<String>, words: &str) {
    is_exactly(&told.unwrap(), words).unwrap();
}

#[test]
#[ignore = "extended: a quick test covers its subject"]
fn refusals_have_the_documented_text() {
    let mut cluster = TestCluster::start_with(PROXIES);
    let ctl = |line: &str| cluster.ctl.ok(&line.split_ascii_whitespace().collect::<Vec<_>>());
    ctl("connector set default --max-inbound-connection-per-source unlimited");
    for (source, flags) in CONNECTORS {
        ctl(&format!("connector create for-{source} --from {source} {flags}"));
    }
    let node = &cluster.nodes[0];
    let scene = Scene { node: [node.smtp, node.submission, node.submissions], trust: cluster.trust() };
    let wrong: Vec<String> = std::thread::scope(|scope| {
        let running: Vec<_> = REFUSALS
            .iter()
            .map(|refusal| {
                let scene = &scene;
                scope.spawn(move || {
                    let came = scene.play(refusal);
                    came.err()
                        .map(|error| format!("{} on {}: {:?}: {error}", refusal.source, refusal.service, refusal.last))
                })
            })
            .collect();
        running.into_iter().filter_map(|one| one.join().unwrap()).collect()
    });
    assert!(wrong.is_empty(), "{} of {}:\n{}", wrong.len(), REFUSALS.len(), wrong.join("\n"));

    // In parallel, because each has its own clients and connectors, and most wait for time to pass.
    std::thread::scope(|scope| {
        let (cluster, scene) = (&cluster, &scene);
        scope.spawn(|| credentials(cluster, scene));
        scope.spawn(|| messages(cluster, scene));
        scope.spawn(|| connections(cluster, scene));
        scope.spawn(|| tarpits(cluster, scene));
        scope.spawn(|| time(scene));
        scope.spawn(|| checks(scene));
    });
    rule(&cluster, &scene);
    aliases_and_quotas(&cluster, &scene);
    pressure(&cluster, &scene);
    for (limit, source, code, reason) in [
        ("recipients", "127.0.71.9", "452", "4.5.3"),
        ("message_size", "127.0.71.7", "552", "5.3.4"),
        ("header_size", "127.0.71.8", "552", "5.3.4"),
        ("hops", "127.0.71.10", "554", "5.4.6"),
        ("protocol_errors", "127.0.71.12", "421", "4.7.0"),
        ("logon_failures", "127.0.71.18", "421", "4.7.0"),
        ("message_rate", "127.0.71.23", "421", "4.4.2"),
        ("inactivity", "127.0.71.16", "421", "4.7.0"),
        ("connection_timeout", "127.0.71.17", "421", "4.4.1"),
        ("max_connections", "127.0.71.14", "421", "4.3.2"),
        ("max_connections_per_source", "127.0.71.15", "421", "4.3.2"),
    ] {
        assert!(rejections(&cluster, source, code, reason) > 0, "nobody has counted what the limit of {limit} refused");
        // Two limits may have the same reply, and the metric distinguishes them.
        assert_eq!(limits(&cluster, source), [limit], "{source}");
    }
    absence(&mut cluster, &scene);

    let named = named();
    assert!(named.len() > 50, "the names were not found: {named:?}");
    let read = READ.lock().unwrap();
    let unread: Vec<_> =
        named.iter().filter(|words| !read.contains(*words) && !NEVER.contains(&words.as_str())).collect();
    assert!(unread.is_empty(), "nobody has read {unread:#?}");
}

/// A balancer's health check has no session and may not send messages.
fn checks(scene: &Scene) {
    let mut wire = Wire::connect("127.0.71.31".parse().unwrap(), scene.node[0]).unwrap();
    wire.send(b"\r\n\r\n\0\r\nQUIT\n\x20\0\0\0").unwrap();
    wire.expect("220").unwrap();
    wire.expect_to("EHLO balancer.example", "250").unwrap();
    let told = wire.command("MAIL FROM:<a@corp.example>").unwrap();
    assert_eq!(told, "503 5.5.1 Health probes may not send mail");
    READ.lock().unwrap().insert(told);
}

/// Messages rejected by a queue rule.
fn rule(cluster: &TestCluster, scene: &Scene) {
    cluster.ctl.ok(&["queue", "rules", "add", "reject", "--client-ip", RELAY, "--domain", "ruled.example"]);
    let mut wire = scene.open(RELAY, 25).unwrap();
    for (line, expected) in [EHLO, MAIL] {
        wire.expect_to(line, expected).unwrap();
    }
    must(wire.command("RCPT TO:<x@ruled.example>"), "550 5.7.1 Delivery not authorized, message refused");
}

/// A circle that only one name of a domain meets, and a used quota.
fn aliases_and_quotas(cluster: &TestCluster, scene: &Scene) {
    let (ctl, source) = (&cluster.ctl, "127.0.75.1");
    ctl.says("alias add x@b.example --to x@a.example", 0, &[]);
    ctl.says("alias add @a.example --to @b.example", 0, &[]);
    let create = format!("connector create counted --template anonymous-relay --from {source}");
    ctl.says(&format!("{create} --recipients-per-day 1 --tarpit-interval 0s"), 0, &[]);
    let mut wire = scene.open(source, 25).unwrap();
    for (line, expected) in [EHLO, MAIL] {
        wire.expect_to(line, expected).unwrap();
    }
    must(wire.command("RCPT TO:<x@a.example>"), "451 4.3.5 The aliases of this recipient cannot be resolved");
    for (line, expected) in [("RCPT TO:<y@a.example>", "250"), ("DATA", "354"), ("Subject: a\r\n\r\na\r\n.", "250")] {
        wire.expect_to(line, expected).unwrap();
    }
    for (action, words) in [
        ("defer", "451 4.7.1 Quota of recipients is used up, try again later"),
        ("reject", "550 5.7.1 Quota of recipients is used up"),
    ] {
        ctl.ok(&["connector", "set", "counted", "--over-quota", action]);
        must(wire.command(MAIL.0), words);
    }
}

/// An overloaded node refuses messages, not connections.
fn pressure(cluster: &TestCluster, scene: &Scene) {
    cluster.ctl.ok(&["route", "remove", "default", "--yes"]);
    cluster.ctl.ok(&["settings", "set", "back_pressure_queue_length=2/4/3/1"]);
    let mut wire = scene.open(RELAY, 25).unwrap();
    wire.expect_to(EHLO.0, EHLO.1).unwrap();
    for _ in 0..4 {
        for (line, expected) in [MAIL, RCPT, DATA, ("Subject: x\r\n\r\nx\r\n.", "250 2.6.0")] {
            wire.expect_to(line, expected).unwrap();
        }
    }
    let told = until(DEADLINE, "messages are refused", || {
        let told = wire.command(MAIL.0).unwrap();
        wire.expect_to("RSET", "250").unwrap();
        (!told.starts_with("250")).then_some(told)
    });
    must(Ok(told), "452 4.3.1 Insufficient system resources");
    cluster.ctl.ok(&["settings", "reset", "back_pressure_queue_length"]);
}

/// Replies that depend on a login.
fn credentials(cluster: &TestCluster, scene: &Scene) {
    let submit = || {
        let mut wire = scene.open(STRANGER, 587).unwrap();
        wire.expect_to("EHLO device.example", "250").unwrap();
        let mut wire = wire.starttls(&scene.trust).unwrap();
        wire.expect_to("EHLO device.example", "250").unwrap();
        assert!(
            wire.auth_plain(&cluster.user, &cluster.password).unwrap().starts_with("235 2.7.0 Authentication succ")
        );
        wire
    };
    let mut wire = submit();
    let foreign = "550 5.7.60 SMTP; Client does not have permissions to send as this sender";
    must(wire.command("MAIL FROM:<boss@other.example>"), foreign);
    must(wire.command("MAIL FROM:<>"), foreign);
    must(wire.auth_plain(&cluster.user, &cluster.password), "503 5.5.1 Already authenticated");
    must(wire.command("AUTH LOGIN"), "503 5.5.1 Already authenticated");
    // The `From` field, which recipients see, is checked, too.
    for (author, told) in [("Boss <boss@other.example>", foreign), ("Scanner <scan@corp.example>", "250 2.6.0 <")] {
        wire.expect_to("MAIL FROM:<scan@corp.example>", "250").unwrap();
        wire.expect_to("RCPT TO:<r@corp.example>", "250").unwrap();
        wire.expect_to("DATA", "354").unwrap();
        let answer = wire.command(&format!("From: {author}\r\nSubject: x\r\n\r\nx\r\n.")).unwrap();
        assert!(answer.starts_with(told), "{author}: {answer}");
    }

    // The last failed login gets its reply before the session is closed.
    let mut wire = scene.open("127.0.71.18", 25).unwrap();
    wire.expect_to("EHLO device.example", "250").unwrap();
    must(wire.auth_plain(&cluster.user, "wrong"), "535 5.7.3 Authentication unsuccessful");
    must(wire.auth_plain("nobody@corp.example", "wrong"), "535 5.7.3 Authentication unsuccessful");
    must(wire.reply(), "421 4.7.0 Too many errors on this connection, closing transmission channel");
    assert_eq!(wire.until_closed(DEADLINE), Some(Vec::new()));
    // A login cannot authorize as another identity.
    let mut wire = scene.open("127.0.71.18", 25).unwrap();
    wire.expect_to("EHLO device.example", "250").unwrap();
    let foreign =
        format!("AUTH PLAIN {}", base64(format!("boss@corp.example\0{}\0{}", cluster.user, cluster.password)));
    must(wire.command(&foreign), "535 5.7.3 Authentication unsuccessful");
    // The reply is delayed and counted like any other failed login. A name with ten wrong passwords is blocked for a
    // while, and so is a client with a hundred failures.
    let mut wire = scene.open("127.0.71.25", 25).unwrap();
    wire.expect_to("EHLO device.example", "250").unwrap();
    let wrong = format!("AUTH PLAIN {}", base64(format!("\0{}\0wrong", cluster.user)));
    for failing in [&foreign, &wrong] {
        let began = Instant::now();
        must(wire.command(failing), "535 5.7.3 Authentication unsuccessful");
        assert!(began.elapsed() >= Duration::from_secs(1), "{failing}: answered after {:?}", began.elapsed());
    }
    assert_eq!(held_back(cluster, "127.0.71.25", "login"), Some(2));
    let mut wire = scene.open("127.0.71.24", 25).unwrap();
    wire.expect_to("EHLO device.example", "250").unwrap();
    for number in 0..10 {
        must(wire.auth_plain(&cluster.user, &format!("wrong{number}")), "535 5.7.3 Authentication unsuccessful");
    }
    must(wire.auth_plain(&cluster.user, &cluster.password), "454 4.7.0 Temporary authentication failure");
    // Other names may go on, until the address has failed a hundred times.
    for number in 0..90 {
        must(wire.auth_plain(&format!("guess{number}"), "wrong"), "535 5.7.3 Authentication unsuccessful");
    }
    must(wire.auth_plain("another", "wrong"), "454 4.7.0 Temporary authentication failure");

    // A response above the length limit, and a command line above it.
    let mut wire = scene.open("127.0.71.18", 25).unwrap();
    wire.expect_to("EHLO device.example", "250").unwrap();
    let long = "A".repeat(13_000);
    must(wire.command(&format!("AUTH PLAIN {long}")), "500 5.5.6 Authentication exchange line is too long");
    wire.expect_to("AUTH PLAIN", "334").unwrap();
    must(wire.command(&long), "500 5.5.6 Authentication exchange line is too long");
    must(wire.command(&format!("VRFY {}", "x".repeat(600))), "500 5.5.2 Line too long");
    wire.expect_to("NOOP", "250").unwrap();
}

/// Messages that are too large without a `SIZE=`, and parameters of extensions that are not offered.
fn messages(cluster: &TestCluster, scene: &Scene) {
    let begin = |source: &str| {
        let mut wire = scene.open(source, 25).unwrap();
        for (line, expected) in [EHLO, MAIL, RCPT, DATA] {
            wire.expect_to(line, expected).unwrap();
        }
        wire
    };
    let mut wire = begin("127.0.71.7");
    wire.send(format!("Subject: large\r\n\r\n{}.\r\n", format!("{}\r\n", "x".repeat(78)).repeat(1000))).unwrap();
    must(wire.reply(), "552 5.3.4 Message size exceeds fixed maximum message size");
    wire.expect_to("NOOP", "250").unwrap();
    // A `SIZE=` that is too small has no effect: the received octets count.
    for (lines, told) in [(1000, "552 5.3.4 Message size exceeds fixed maximum message size ["), (10, "250 2.6.0 <")] {
        for (line, expected) in [("MAIL FROM:<scan@corp.example> SIZE=10", "250 2.1.0"), RCPT, DATA] {
            wire.expect_to(line, expected).unwrap();
        }
        wire.send(format!("Subject: larger\r\n\r\n{}.\r\n", format!("{}\r\n", "x".repeat(78)).repeat(lines))).unwrap();
        wire.expect(told).unwrap();
    }
    let mut wire = begin("127.0.71.8");
    wire.send(format!("{}\r\nx\r\n.\r\n", format!("X-Long: {}\r\n", "x".repeat(70)).repeat(100))).unwrap();
    must(wire.reply(), "552 5.3.4 Header size exceeds fixed maximum size");
    wire.expect_to("NOOP", "250").unwrap();
    // A header of 10 MB, above Exchange's limit of 256 KB; and 10,000 fields within the limit, which all arrive.
    let mut wire = begin(RELAY);
    wire.send(format!("{}\r\nx\r\n.\r\n", "X-Field: 0123456789\r\n".repeat(500_000))).unwrap();
    must(wire.reply(), "552 5.3.4 Header size exceeds fixed maximum size");
    for (line, expected) in [MAIL, RCPT, DATA] {
        wire.expect_to(line, expected).unwrap();
    }
    wire.send(format!("Subject: many fields\r\n{}\r\nx\r\n.\r\n", "X-Field: 0123456789\r\n".repeat(10_000))).unwrap();
    wire.expect("250 2.6.0 <").unwrap();
    let arrived = cluster.message_with("Subject: many fields\r\n");
    assert_eq!(arrived.lines().filter(|line| *line == "X-Field: 0123456789").count(), 10_000);
    // With too many recipients, the message is delivered to the accepted ones.
    let mut wire = scene.open("127.0.71.9", 25).unwrap();
    for (line, expected) in [EHLO, MAIL, RCPT, ("RCPT TO:<s@corp.example>", "250")] {
        wire.expect_to(line, expected).unwrap();
    }
    must(wire.command("RCPT TO:<t@corp.example>"), "452 4.5.3 Too many recipients");
    wire.expect_to("DATA", "354").unwrap();
    wire.send("Subject: two of three\r\n\r\nx\r\n.\r\n").unwrap();
    wire.expect("250 2.6.0").unwrap();
    let mut wire = scene.open(STRICT, 25).unwrap();
    wire.expect_to("EHLO device.example", "250").unwrap();
    wire.send(b"MAIL FROM:<a@b\xc3\xbccher.example>\r\n").unwrap();
    must(wire.reply(), "553 5.6.7 Address is not ASCII and SMTPUTF8 was not requested");
    let mut wire = scene.open("127.0.71.29", 25).unwrap();
    let ehlo = wire.command(EHLO.0).unwrap();
    assert_eq!(ehlo, "250-n1.posthouse.example Hello [127.0.71.29]\r\n250 ENHANCEDSTATUSCODES");
    // Without PIPELINING, commands sent together are still answered one after the other.
    let mut wire = scene.open("127.0.71.19", 25).unwrap();
    assert!(!wire.expect_to(EHLO.0, EHLO.1).unwrap().contains("PIPELINING"));
    wire.send(format!("{}\r\n{}\r\n{}\r\n", MAIL.0, RCPT.0, DATA.0)).unwrap();
    for (_, expected) in [MAIL, RCPT, DATA] {
        wire.expect(expected).unwrap();
    }
}

/// The first node's protocol log of a session, found by the id at the end of the refusal.
fn written(cluster: &TestCluster, told: &str) -> String {
    let (_, id) = told.trim_end_matches(']').rsplit_once('[').unwrap();
    until(DEADLINE, "the session is in the protocol log to its end", || {
        let files = std::fs::read_dir(cluster.nodes[0].dir.join("data/protocol-log")).ok()?;
        let text: String = files.map(|file| std::fs::read_to_string(file.unwrap().path()).unwrap()).collect();
        let records: Vec<&str> = text.lines().filter(|line| line.contains(&format!(",{id},"))).collect();
        records.last()?.contains(",-,").then(|| records.join("\n"))
    })
}

/// The number of refusals by the first node on the connector for `source`, with this code and enhanced code.
fn rejections(cluster: &TestCluster, source: &str, code: &str, reason: &str) -> u64 {
    let page = http_get(cluster.nodes[0].http, "/metrics").1;
    let labels = [format!("\"for-{source}\""), format!("code=\"{code}\""), format!("reason=\"{reason}\"")];
    let is_it = |line: &&str| {
        line.starts_with("posthouse_inbound_rejections_total{") && labels.iter().all(|label| line.contains(label))
    };
    page.lines().find(is_it).map_or(0, |line| line.rsplit(' ').next().unwrap().parse().unwrap())
}

/// The limits that the first node has counted as reached on the connector for `source`.
fn limits(cluster: &TestCluster, source: &str) -> Vec<String> {
    let page = http_get(cluster.nodes[0].http, "/metrics").1;
    let series = format!("posthouse_inbound_limit_refusals_total{{connector=\"for-{source}\",reason=\"");
    let counted = page.lines().filter_map(|line| line.strip_prefix(&series)?.split_once("\"} "));
    counted.filter(|(_, count)| *count != "0").map(|(word, _)| word.to_owned()).collect()
}

/// Too many connections: the refusal replaces the greeting, and on 465 it is sent inside TLS.
fn connections(cluster: &TestCluster, scene: &Scene) {
    const OF_SOURCE: &str = "421 4.3.2 The maximum number of concurrent server connections has exceeded a per-source \
                             limit, closing transmission channel";
    for (source, service, words) in [
        (
            "127.0.71.14",
            25,
            "421 4.3.2 The maximum number of concurrent server connections has exceeded a limit, closing transmission \
             channel",
        ),
        ("127.0.71.15", 25, OF_SOURCE),
        ("127.0.71.28", 465, OF_SOURCE),
    ] {
        let mut first = scene.open(source, service).unwrap();
        let mut second = match service {
            465 => {
                let tcp = Wire::connect(source.parse().unwrap(), scene.node[2]).unwrap();
                tcp.shake_hands(&scene.trust).unwrap()
            }
            _ => Wire::connect(source.parse().unwrap(), scene.node[0]).unwrap(),
        };
        let told = second.reply().unwrap();
        is_exactly(&told, words).unwrap();
        assert_eq!(second.until_closed(DEADLINE), Some(Vec::new()));
        let records = written(cluster, &told);
        let events: String = records.lines().map(|line| line.split(',').nth(6).unwrap()).collect();
        assert_eq!(events, "+**>-", "connect, match, rights, refusal, end: {records}");
        assert_eq!(rejections(cluster, source, "421", "4.3.2"), 1, "{source}");
        assert!(records.contains(&format!("connector for-{source}")) && records.contains(words), "{records}");
        first.expect_to("QUIT", "221 2.0.0 Service closing transmission channel").unwrap();
        until(DEADLINE, "its place is free again", || scene.open(source, service).ok());
    }
}

/// The number of replies that the first node has delayed on the connector for `source`: of refusals, or of logins.
fn held_back(cluster: &TestCluster, source: &str, kind: &str) -> Option<u64> {
    let page = http_get(cluster.nodes[0].http, "/metrics").1;
    let series = format!("posthouse_inbound_tarpits_total{{connector=\"for-{source}\",kind=\"{kind}\"}} ");
    page.lines().find_map(|line| line.strip_prefix(&series)?.parse().ok())
}

/// Repeated refusals are delayed from the second one on: at `RCPT`, and at `MAIL`.
fn tarpits(cluster: &TestCluster, scene: &Scene) {
    for (source, before, refused, words) in [
        (
            "127.0.71.26",
            &[EHLO, MAIL][..],
            "RCPT TO:<r@partner.example>",
            "550 5.7.54 SMTP; Unable to relay recipient in non-accepted domain",
        ),
        (
            "127.0.71.27",
            &[EHLO],
            "MAIL FROM:<a@corp.example>",
            "530 5.7.57 SMTP; Client was not authenticated to send anonymous mail during MAIL FROM",
        ),
    ] {
        let mut wire = scene.open(source, 25).unwrap();
        for (line, expected) in before {
            wire.expect_to(line, expected).unwrap();
        }
        must(wire.command(refused), words);
        let began = Instant::now();
        let told = wire.command(refused).unwrap();
        assert!(began.elapsed() >= Duration::from_secs(1), "{source}: answered after {:?}", began.elapsed());
        is_exactly(&told, words).unwrap();
        wire.expect_to("QUIT", "221").unwrap();
        // The first reply was immediate. One of the two was delayed, counted and logged.
        let records = written(cluster, &told);
        assert_eq!(records.matches("Tarpit for 1s").count(), 1, "{records}");
        assert_eq!(held_back(cluster, source, "refusal"), Some(1), "{source}");
    }
    // Refusals with a minute of delays, sent at once by a client that disconnects: the session ends soon.
    let mut wire = scene.open("127.0.71.27", 25).unwrap();
    wire.send(format!("{}\r\n{}", EHLO.0, "MAIL FROM:<a@corp.example>\r\n".repeat(60))).unwrap();
    wire.expect(EHLO.1).unwrap();
    let told = wire.reply().unwrap();
    drop(wire);
    written(cluster, &told);
}

/// Timeouts for silence and for the age of a session.
fn time(scene: &Scene) {
    let mut silent = scene.open("127.0.71.16", 25).unwrap();
    let began = Instant::now();
    let mut old = scene.open("127.0.71.17", 25).unwrap();
    let told = until(DEADLINE, "an old session is ended between two commands", || {
        // Too many commands without a message are an error.
        std::thread::sleep(Duration::from_millis(200));
        let told = old.command("NOOP").unwrap();
        (!told.starts_with("250")).then_some(told)
    });
    must(Ok(told), "421 4.4.1 Connection timed out");
    assert!(began.elapsed() >= Duration::from_millis(4900), "ended after {:?}", began.elapsed());
    assert_eq!(old.until_closed(DEADLINE), Some(Vec::new()));
    must(silent.reply(), "421 4.7.0 Timeout waiting for client input");
    assert_eq!(silent.until_closed(DEADLINE), Some(Vec::new()));
}

/// Service not available: no connector, a drained node, a stopping node.
fn absence(cluster: &mut TestCluster, scene: &Scene) {
    // The connector is deleted while its session is open.
    let mut open = scene.open("127.0.71.1", 25).unwrap();
    open.expect_to("EHLO device.example", "250").unwrap();
    cluster.ctl.ok(&["connector", "delete", "for-127.0.71.1", "--yes"]);
    must(open.command("MAIL FROM:<a@corp.example>"), "421 4.3.2 Service not available, closing transmission channel");
    assert_eq!(open.until_closed(DEADLINE), Some(Vec::new()));

    cluster.ctl.ok(&["connector", "disable", "default", "--yes"]);
    let mut wire = Wire::connect("127.0.9.9".parse().unwrap(), scene.node[0]).unwrap();
    must(wire.reply(), "421 4.3.2 Service not available");
    assert_eq!(wire.until_closed(DEADLINE), Some(Vec::new()));
    cluster.ctl.ok(&["connector", "enable", "default"]);
    // With implicit TLS, the refusal is sent inside TLS.
    let inside_tls = |node: SocketAddr, words: &str| {
        let tcp = Wire::connect("127.0.9.9".parse().unwrap(), node).unwrap();
        let mut wire = tcp.shake_hands(&scene.trust).unwrap();
        must(wire.reply(), words);
        assert_eq!(wire.until_closed(DEADLINE), Some(Vec::new()));
    };
    cluster.ctl.ok(&["connector", "disable", "submissions", "--yes"]);
    inside_tls(scene.node[2], "421 4.3.2 Service not available");
    cluster.ctl.ok(&["connector", "enable", "submissions"]);

    cluster.ctl.ok(&["node", "drain", "n3"]);
    let (mut wire, told) = until(START, "the drained node refuses", || {
        let mut wire = Wire::connect("127.0.9.9".parse().unwrap(), cluster.nodes[2].smtp).unwrap();
        let told = wire.reply().unwrap();
        (!told.starts_with("220")).then_some((wire, told))
    });
    must(Ok(told), "421 4.3.2 Service not active");
    assert_eq!(wire.until_closed(DEADLINE), Some(Vec::new()));
    inside_tls(cluster.nodes[2].submissions, "421 4.3.2 Service not active");
    cluster.ctl.ok(&["node", "resume", "n3"]);

    let mut idle = Wire::greeted("127.0.9.9", cluster.nodes[1].smtp).unwrap();
    // Refusals with five minutes of delays, sent at once.
    let mut refused = Wire::greeted("127.0.9.9", cluster.nodes[1].submission).unwrap();
    refused.send(format!("{}\r\n{}", EHLO.0, "MAIL FROM:<a@corp.example>\r\n".repeat(60))).unwrap();
    refused.expect(EHLO.1).unwrap();
    refused.expect("530 5.7.57").unwrap();
    let stopped = cluster.procs[1].take();
    std::thread::scope(|scope| {
        scope.spawn(move || assert_eq!(stopped.unwrap().terminate(), Some(0)));
        must(idle.reply(), "421 4.3.2 Service not available, closing transmission channel");
        assert_eq!(idle.until_closed(DEADLINE), Some(Vec::new()));
        let said = refused.until_closed(DEADLINE).expect("nobody holds up a node that stops");
        let said = String::from_utf8_lossy(&said).into_owned();
        assert!(said.contains("\r\n421 4.3.2 Service not available, closing transmission channel"), "{said}");
    });
}
