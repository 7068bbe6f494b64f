//! Third-party clients on ports 25, 587 and 465 of the front: a listed device relays, an unlisted one is refused, a
//! credential submits with STARTTLS and with implicit TLS, and a wrong password is refused. Accepted messages arrive
//! unchanged.
//!
//! Each script in `tests/clients/` sends one message. Its settings come from the environment:
//! `PORT` on localhost, `MODE` (`plain`, `starttls`, `implicit`), `SOURCE` (the device's address), `CA` (a PEM file),
//! `LOGIN_USER` and `LOGIN_PASSWORD_FILE` (empty: no login), `MAIL_FROM`, `RCPT`, `MESSAGE` (a file with LF line ends).
//! It prints the server's replies and exits with 0 exactly if the message was accepted.
#![allow(clippy::unwrap_used, clippy::expect_used)]

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::path::PathBuf;
use std::process::{Command, Stdio};
use std::time::Duration;

use posthouse_tests::clients::forwarder::forward;
use posthouse_tests::tools::tools;
use posthouse_tests::{Filed, Harm, TestCluster, needs, repository, until};

/// Source addresses of a listed and an unlisted device.
const LISTED: &str = "127.0.31.7";
const STRANGER: &str = "127.0.9.9";

struct Client {
    name: &'static str,
    program: &'static str,
    script: &'static str,
    /// Sends the message unchanged. The others compose their own header.
    verbatim: bool,
    /// Can bind its source address. The others connect through a forwarder.
    binds: bool,
}

const fn client(name: &'static str, program: &'static str, script: &'static str) -> Client {
    Client { name, program, script, verbatim: true, binds: true }
}

const CLIENTS: &[Client] = &[
    client("swaks", "sh", "swaks.sh"),
    client("curl", "sh", "curl.sh"),
    client("msmtp", "sh", "msmtp.sh"),
    Client { verbatim: false, binds: false, ..client("s-nail", "sh", "s-nail.sh") },
    client("smtplib", "python3", "python-smtplib.py"),
    client("aiosmtplib", "VENV/bin/python3", "python-aiosmtplib.py"),
    client("nodemailer", "node", "nodemailer.js"),
    client("net-smtp", "perl", "net-smtp.pl"),
];

/// The settings of one run, and the expected result.
struct Run {
    name: &'static str,
    port: u16,
    mode: &'static str,
    source: &'static str,
    /// Empty for no login.
    password_file: &'static str,
    /// The expected refusal; empty if the message must be accepted.
    refused: &'static str,
}

const RUNS: &[Run] = &[
    Run { name: "listed", port: 25, mode: "plain", source: LISTED, password_file: "", refused: "" },
    Run {
        name: "stranger",
        port: 25,
        mode: "plain",
        source: STRANGER,
        password_file: "",
        refused: "5.7.54 SMTP; Unable to relay recipient in non-accepted domain",
    },
    Run { name: "listed-tls", port: 25, mode: "starttls", source: LISTED, password_file: "", refused: "" },
    Run { name: "starttls", port: 587, mode: "starttls", source: STRANGER, password_file: "secret", refused: "" },
    Run { name: "implicit", port: 465, mode: "implicit", source: STRANGER, password_file: "secret", refused: "" },
    Run {
        name: "wrong-starttls",
        port: 587,
        mode: "starttls",
        source: STRANGER,
        password_file: "wrong",
        refused: "5.7.3 Authentication unsuccessful",
    },
    Run {
        name: "wrong-implicit",
        port: 465,
        mode: "implicit",
        source: STRANGER,
        password_file: "wrong",
        refused: "5.7.3 Authentication unsuccessful",
    },
];

/// Lines that some relays damage: leading dots, a single dot, trailing blanks, long and empty lines.
fn body() -> String {
    let mut lines = vec![
        ".a line that begins with a dot".to_owned(),
        "..two dots".to_owned(),
        ".".to_owned(),
        "blanks at the end   ".to_owned(),
        "\ta tab".to_owned(),
        String::new(),
        "From the beginning of a line".to_owned(),
    ];
    lines.extend((0..40).map(|number| format!("{number:04} {}", "0123456789abcdef".repeat(4))));
    lines.push("x".repeat(900));
    lines.push("the last line".to_owned());
    lines.iter().map(|line| format!("{line}\n")).collect()
}

struct Scene {
    dir: PathBuf,
    authority: PathBuf,
    user: String,
    front: BTreeMap<u16, SocketAddr>,
}

impl Scene {
    /// Runs a client. Returns whether it reports acceptance, and its output.
    fn run(&self, client: &Client, run: &Run, id: &str) -> (bool, String) {
        let front = self.front[&run.port];
        let port = if client.binds { front } else { forward(run.source.parse().unwrap(), front) }.port();
        let message = self.dir.join(id);
        let header = format!(
            "From: <scan@corp.example>\nTo: <somebody@partner.example>\nMessage-ID: <{id}@client.example>\nSubject: {id}\n"
        );
        std::fs::write(&message, format!("{header}\n{}", body())).unwrap();
        let program = client.program.replace("VENV", &tools().join("venv").display().to_string());
        let secret = |name: &str| if name.is_empty() { PathBuf::new() } else { self.dir.join(name) };
        let output = Command::new(&program)
            .arg(repository().join("tests/clients").join(client.script))
            .env("PORT", port.to_string())
            .env("MODE", run.mode)
            .env("SOURCE", run.source)
            .env("CA", &self.authority)
            .env("LOGIN_USER", if run.password_file.is_empty() { "" } else { &self.user })
            .env("LOGIN_PASSWORD_FILE", secret(run.password_file))
            .env("MAIL_FROM", "scan@corp.example")
            .env("RCPT", "somebody@partner.example")
            .env("MESSAGE", &message)
            .env("NODE_PATH", tools().join("node_modules"))
            .env("HOME", &self.dir)
            .stdin(Stdio::null())
            .output()
            .unwrap_or_else(|error| panic!("{}: {program}: {error}: run tests/run.sh once", client.name));
        let said = [output.stdout, output.stderr].concat();
        (output.status.success(), String::from_utf8_lossy(&said).into_owned())
    }

    /// Does all runs of one client.
    fn runs(&self, client: &Client) {
        for run in RUNS {
            let id = format!("{}-{}", client.name, run.name);
            let (accepted, said) = self.run(client, run, &id);
            Harm::Relayed.rule_out(|| assert!(!accepted || run.refused.is_empty(), "{id}:\n{said}"));
            assert!(accepted || !run.refused.is_empty(), "{id}:\n{said}");
            assert!(said.contains(run.refused), "{id} should be told {:?}:\n{said}", run.refused);
        }
    }
}

/// Decodes quoted-printable text (RFC 2045 §6.7) to ASCII.
fn unquoted(text: &str) -> String {
    let mut pieces = text.split('=');
    let mut plain = pieces.next().unwrap_or_default().to_owned();
    for piece in pieces {
        let (code, rest) = piece.split_at(2);
        if code != "\r\n" {
            plain.push(char::from(u8::from_str_radix(code, 16).unwrap()));
        }
        plain.push_str(rest);
    }
    plain
}

/// Checks a message that arrived.
fn check(client: &Client, run: &Run, filed: &Filed) {
    let id = format!("{}-{}", client.name, run.name);
    let expected = body().replace('\n', "\r\n");
    let mut arrived = String::from_utf8_lossy(filed.body()).into_owned();
    // s-nail encodes the lines that some relays damage.
    if filed.field("Content-Transfer-Encoding").is_some_and(|encoding| encoding == "quoted-printable") {
        arrived = unquoted(&arrived);
    }
    assert!(arrived == expected, "{id}: the body was changed; {} for {}:\n{arrived}", arrived.len(), expected.len());
    let header = filed.header();
    assert!(header.contains(&format!("[{}]", run.source)), "{id}: Received names the device:\n{header}");
    assert!(!header.contains("127.0.0.2"), "{id}: the front's own address is nobody's device:\n{header}");
    let with = match (run.mode, run.password_file) {
        // s-nail sends HELO if it needs no login, even inside TLS.
        (_, "") if client.name == "s-nail" => "SMTP",
        ("plain", _) => "ESMTP",
        (_, "") => "ESMTPS",
        (_, _) => "ESMTPSA",
    };
    let words: Vec<&str> = header.split_ascii_whitespace().collect();
    assert!(words.windows(2).any(|two| two == ["with", with]), "{id}: it came with {with}:\n{header}");
    assert_eq!((filed.from.as_str(), filed.to.len()), ("scan@corp.example", 1), "{id}");
    if client.verbatim {
        assert_eq!(filed.field("Message-ID"), Some(format!("<{id}@client.example>")), "{id}");
    }
}

#[test]
#[ignore = "extended: a quick test covers its subject"]
fn eight_clients_relay_and_submit() {
    needs!(
        "swaks",
        "curl",
        "msmtp",
        "s-nail",
        "python3",
        "node",
        "/usr/share/perl5/IO/Socket/SSL.pm",
        "/usr/share/perl5/Authen/SASL.pm",
        tools().join("venv/bin/python3"),
        tools().join("node_modules/nodemailer")
    );
    let cluster = TestCluster::one_node();
    for connector in ["submission", "submissions"] {
        cluster.ctl.ok(&["connector", "set", connector, "--auth-tarpit-interval", "0s"]);
    }
    let dir = cluster.path().join("clients");
    std::fs::create_dir_all(&dir).unwrap();
    std::fs::write(dir.join("secret"), &cluster.password).unwrap();
    std::fs::write(dir.join("wrong"), "not-the-password").unwrap();
    let scene = Scene {
        dir,
        authority: cluster.authority(),
        user: cluster.user.clone(),
        front: [(25, cluster.smtp), (587, cluster.submission), (465, cluster.submissions)].into(),
    };
    std::thread::scope(|scope| {
        let scene = &scene;
        let running: Vec<_> = CLIENTS.iter().map(|client| scope.spawn(move || scene.runs(client))).collect();
        for client in running {
            // The panic message of the thread is already printed.
            client.join().expect("a client's runs");
        }
    });
    let due = || CLIENTS.iter().flat_map(|client| RUNS.iter().map(move |run| (client, run)));
    let accepted = due().filter(|(_, run)| run.refused.is_empty()).count();
    let filed = until(Duration::from_secs(60), "every accepted message arrives", || {
        let filed = cluster.filed_by_subject();
        (filed.values().map(Vec::len).sum::<usize>() >= accepted).then_some(filed)
    });
    for (client, run) in due() {
        let id = format!("{}-{}", client.name, run.name);
        let copies = filed.get(&id).map_or(0, Vec::len);
        assert_eq!(copies, usize::from(run.refused.is_empty()), "{id} arrived {copies} times");
        if let Some(message) = filed.get(&id).and_then(|messages| messages.first()) {
            check(client, run, message);
        }
    }
    println!("{accepted} messages of {} clients arrived whole", CLIENTS.len());
}
