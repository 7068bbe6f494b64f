//! DKIM: the commands, and signatures that dkimpy verifies, also of messages that are changed on the way.
#![allow(clippy::unwrap_used, clippy::expect_used)]

use std::io::{BufRead, BufReader, Write};
use std::net::{SocketAddr, TcpListener, TcpStream};
use std::path::Path;
use std::process::Command;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use posthouse_tests::clients::dialog::Dialog;
use posthouse_tests::cluster::free_port;
use posthouse_tests::servers::name_server::{self, Fact};
use posthouse_tests::tools::tools;
use posthouse_tests::{TestCluster, needs, repository, until};
use serde_json::Value;

const SOON: Duration = Duration::from_secs(30);

/// The names and texts of DNS records.
type Records = Vec<(String, String)>;

/// A next hop without 8BITMIME that keeps what it gets.
#[derive(Clone, Default)]
struct OldServer(Arc<Mutex<Vec<Vec<u8>>>>);

impl OldServer {
    fn start(&self, addr: SocketAddr) {
        let (listener, server) = (TcpListener::bind(addr).unwrap(), self.clone());
        std::thread::spawn(move || {
            for stream in listener.incoming().flatten() {
                let server = server.clone();
                std::thread::spawn(move || server.converse(&stream));
            }
        });
    }

    fn converse(&self, mut stream: &TcpStream) -> Option<()> {
        let mut lines = BufReader::new(stream.try_clone().ok()?);
        stream.write_all(b"220 old.example\r\n").ok()?;
        loop {
            let mut line = String::new();
            lines.read_line(&mut line).ok().filter(|count| *count > 0)?;
            let reply = match line.get(..4)?.to_ascii_uppercase().as_str() {
                "DATA" => {
                    stream.write_all(b"354 go on\r\n").ok()?;
                    let mut message = Vec::new();
                    loop {
                        let mut line = Vec::new();
                        lines.read_until(b'\n', &mut line).ok().filter(|count| *count > 0)?;
                        if line == b".\r\n" {
                            break;
                        }
                        message.extend_from_slice(line.strip_prefix(b".").unwrap_or(&line));
                    }
                    self.0.lock().unwrap().push(message);
                    "250 2.0.0 taken\r\n"
                }
                _ => "250 ok\r\n",
            };
            stream.write_all(reply.as_bytes()).ok()?;
        }
    }
}

/// Sends a message with 8-bit text, a long line and a line that begins with a dot.
fn send(cluster: &TestCluster, to: &str, subject: &str) {
    let mut dialog = Dialog::connect("127.0.31.7".parse().unwrap(), cluster.nodes[0].smtp).unwrap();
    assert!(dialog.reply().unwrap().starts_with("220"));
    let mail = "MAIL FROM:<scan3@corp.example> BODY=8BITMIME";
    for line in ["EHLO device.example", mail, &format!("RCPT TO:<{to}>"), "DATA"] {
        let reply = dialog.command(line).unwrap();
        assert!(reply.starts_with("250") || reply.starts_with("354"), "{line}: {reply}");
    }
    let words = "words of a long line ".repeat(100);
    let message = format!(
        "From: Scanner 3 <scan3@corp.example>\r\nTo: <{to}>,\r\n\t Desk  <desk@corp.example> \r\n\
         Subject: {subject}\r\nMIME-Version: 1.0\r\n\
         Content-Type: text/plain; charset=utf-8\r\nContent-Transfer-Encoding: 8bit\r\n\r\n\
         Gr\u{fc}\u{df}e  \r\n{words}\r\n..dots\r\n\r\n\r\n.\r\n"
    );
    dialog.send(message.as_bytes()).unwrap();
    assert!(dialog.reply().unwrap().starts_with("250 2.6.0"));
}

/// The message with this subject in the sink, as it was received.
fn in_sink(cluster: &TestCluster, subject: &str) -> Vec<u8> {
    let wanted = format!("Subject: {subject}\r\n");
    until(SOON, subject, || {
        let files = std::fs::read_dir(cluster.path().join("maildir/new")).ok()?;
        let mut messages = files.filter_map(|file| std::fs::read(file.ok()?.path()).ok());
        messages.find(|message| String::from_utf8_lossy(message).contains(&wanted))
    })
}

/// Verifies the signatures with dkimpy.
fn verify(dir: &Path, message: &[u8], records: &Records) -> String {
    let file = dir.join("signed.eml");
    std::fs::write(&file, message).unwrap();
    let mut command = Command::new(tools().join("venv/bin/python3"));
    command.arg(repository().join("tests/clients/dkim_verify.py")).arg(&file);
    command.args(records.iter().map(|(name, text)| format!("{name}={text}")));
    let output = command.output().expect("tests/run.sh installs dkimpy");
    let (out, err) = (String::from_utf8_lossy(&output.stdout), String::from_utf8_lossy(&output.stderr));
    assert!(output.status.success(), "{out}{err}\n{}", String::from_utf8_lossy(message));
    out.trim().to_owned()
}

fn add(cluster: &TestCluster, args: &[&str]) -> (String, String) {
    let added = cluster.ctl.json(&[&["dkim"], args].concat());
    let text = |field: &str| added[field].as_str().unwrap_or_else(|| panic!("{field}: {added}")).to_owned();
    (text("record_name"), text("record"))
}

#[test]
fn signatures_verify_after_every_change() {
    needs!("openssl", tools().join("venv/bin/dkimverify"));
    let dns = SocketAddr::from(([127, 0, 0, 1], free_port()));
    let cluster = TestCluster::start_with(&format!("[dns]\nservers = [\"{dns}\"]\n"));
    let (old, old_addr) = (OldServer::default(), SocketAddr::from(([127, 0, 0, 1], free_port())));
    old.start(old_addr);
    let (sink, old_text) = (cluster.sink_addr.to_string(), old_addr.to_string());
    cluster.ctl.ok(&["route", "add", "old.example", "--to", &old_text, "--rewrite-from", "relay@corp.example"]);
    cluster.ctl.ok(&["route", "add", "strict.example", "--to", &sink, "--rewrite-from", "relay@corp.example"]);
    cluster.ctl.says(
        "route set strict.example --remove-headers Received",
        8,
        &["--remove-headers cannot have Received"],
    );
    cluster.ctl.ok(&[
        "route",
        "set",
        "strict.example",
        "--remove-headers",
        "X-Mailer,To",
        "--add-headers",
        "X-Site: Berlin, 2",
        "--hide-client",
    ]);
    let mut records = vec![
        add(&cluster, &["add", "corp.example"]),
        add(&cluster, &["add", "corp.example", "--algorithm", "ed25519"]),
    ];

    // The records are published, and every node finds them.
    let facts: Vec<(&str, Fact)> =
        records.iter().map(|(name, text)| (&*name.clone().leak(), Fact::Text(text.clone().leak()))).collect();
    name_server::start(dns, facts.leak());
    let checked = cluster.ctl.json(&["dkim", "check", "corp.example"]);
    let found = checked["keys"].as_array().unwrap();
    assert!(found.len() == 6 && found.iter().all(|key| key["found"] == true), "{checked}");
    assert_eq!(cluster.ctl.run(&["dkim", "check"]).status.code(), Some(0));

    send(&cluster, "a@partner.example", "plain");
    send(&cluster, "a@strict.example", "rewritten");
    send(&cluster, "a@old.example", "converted");
    let plain = in_sink(&cluster, "plain");
    assert_eq!(verify(cluster.path(), &plain, &records), "2 signatures, 2 good");
    assert!(String::from_utf8_lossy(&plain).lines().all(|line| line.len() <= 998), "long lines are encoded");
    let rewritten = in_sink(&cluster, "rewritten");
    assert_eq!(verify(cluster.path(), &rewritten, &records), "2 signatures, 2 good");
    let text = String::from_utf8_lossy(&rewritten);
    assert!(["127.0.31.7", "device.example", "Desk"].iter().all(|part| !text.contains(part)), "{text}");
    let parts = [
        "\r\nX-Site: Berlin, 2\r\n",
        "X-Envelope-From: <relay@corp.example>\r\n",
        "\r\nFrom: Scanner 3 <relay@corp.example>\r\n",
        "\r\nX-Original-From: Scanner 3 <scan3@corp.example>\r\n",
        "\r\nReply-To: <scan3@corp.example>\r\n",
    ];
    assert!(parts.iter().all(|part| text.contains(part)), "{text}");
    let converted = until(SOON, "the old server has it", || old.0.lock().unwrap().first().cloned());
    assert!(converted.is_ascii() && String::from_utf8_lossy(&converted).contains("Gr=C3=BC"));
    assert_eq!(verify(cluster.path(), &converted, &records), "2 signatures, 2 good");

    rotation_waits_for_the_record(&cluster, &mut records);
}

fn rotation_waits_for_the_record(cluster: &TestCluster, records: &mut Records) {
    let next = add(cluster, &["rotate", "corp.example", "--selector", "next"]);
    assert_eq!(next.0, "next._domainkey.corp.example");
    let (code, said) = cluster.ctl.fails(&["dkim", "rotate", "corp.example", "--finish"]);
    assert!(code == 1 && said.contains("PH-DKIM-005"), "{code} {said}");
    cluster.ctl.says("dkim check corp.example", 1, &["next"]);
    send(cluster, "a@partner.example", "before");
    assert!(!String::from_utf8_lossy(&in_sink(cluster, "before")).contains("s=next;"));
    cluster.ctl.ok(&["dkim", "rotate", "corp.example", "--finish", "--force"]);
    records.push(next);
    send(cluster, "a@partner.example", "after");
    let after = in_sink(cluster, "after");
    assert!(String::from_utf8_lossy(&after).contains("s=next;"));
    assert_eq!(verify(cluster.path(), &after, records), "2 signatures, 2 good");

    let listed = cluster.ctl.json(&["dkim", "list"]);
    let signing: Vec<&Value> = listed["keys"].as_array().unwrap().iter().filter(|key| key["signs"] == true).collect();
    assert_eq!((listed["keys"].as_array().unwrap().len(), signing.len()), (3, 2), "{listed}");
    cluster.ctl.ok(&["dkim", "delete", "corp.example", "--yes"]);
    send(cluster, "a@partner.example", "unsigned");
    assert!(!String::from_utf8_lossy(&in_sink(cluster, "unsigned")).contains("DKIM-Signature"));

    // A key as opendkim-genkey writes it. Its record exists already.
    let file = cluster.path().join("mail.private");
    let made = Command::new("openssl").args(["genrsa", "-traditional", "-out"]).arg(&file).arg("2048").output();
    assert!(made.is_ok_and(|made| made.status.success()));
    let public = Command::new("openssl").args(["rsa", "-pubout", "-in"]).arg(&file).output().unwrap();
    let public = String::from_utf8(public.stdout).unwrap();
    let public: String = public.lines().filter(|line| !line.starts_with('-')).collect();
    let own = add(cluster, &["add", "corp.example", "--selector", "mail", "--key", file.to_str().unwrap()]);
    assert_eq!(own, ("mail._domainkey.corp.example".to_owned(), format!("v=DKIM1; k=rsa; p={public}")));
    send(cluster, "a@partner.example", "imported");
    assert_eq!(verify(cluster.path(), &in_sink(cluster, "imported"), &vec![own]), "1 signatures, 1 good");
}

#[test]
#[ignore = "extended: a quick test covers its subject"]
fn a_short_key_is_refused_with_the_way_out() {
    needs!("openssl");
    let cluster = TestCluster::one_node();
    let file = cluster.path().join("mail.private");
    for (domain, form) in [("pkcs1.example", &["-traditional"][..]), ("pkcs8.example", &[])] {
        let made = Command::new("openssl").arg("genrsa").args(form).arg("-out").arg(&file).arg("1024").output();
        assert!(made.is_ok_and(|made| made.status.success()));
        let add = ["dkim", "add", domain, "--selector", "mail", "--key", file.to_str().unwrap(), "-o", "json"];
        let problem: Value = serde_json::from_str(&cluster.ctl.fails(&add).1).unwrap();
        assert!(problem["cause"].as_str().unwrap().contains("too short"), "{problem}");
        let (_, command) = problem["fix"].as_str().unwrap().split_once("posthousectl ").unwrap();
        cluster.ctl.ok(&command.split(' ').collect::<Vec<_>>());
    }
}
