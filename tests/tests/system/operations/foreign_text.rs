//! Text that clients and administrators bring: it stays text in spreadsheets and on terminals, and a list is added
//! whole or not at all.
#![allow(clippy::unwrap_used, clippy::expect_used)]

use std::time::Duration;

use posthouse_tests::{TestCluster, Wire, until};

const PATIENCE: Duration = Duration::from_secs(30);

#[test]
#[ignore = "extended: a quick test covers its subject"]
fn text_from_outside_stays_text() {
    let cluster = TestCluster::one_node();
    let ctl = &cluster.ctl;
    ctl.ok(&[
        "connector",
        "create",
        "logged",
        "--template",
        "internal-only",
        "--from",
        "127.0.72.9",
        "--log",
        "verbose",
    ]);

    let mut wire = Wire::greeted("127.0.72.9", cluster.nodes[0].smtp).unwrap();
    wire.expect_to("=1+1", "500").unwrap();
    for line in ["EHLO stranger.example", "MAIL FROM:<scan@corp.example>", "RCPT TO:<ops@corp.example>"] {
        wire.expect_to(line, "250").unwrap();
    }
    wire.expect_to("DATA", "354").unwrap();
    let message = "From: <author@corp.example>\r\nSender: <secretary@corp.example>\r\nSubject: =HYPERLINK(\"x\";=1)";
    wire.send(format!("{message}\r\n\r\nhello\r\n.\r\n")).unwrap();
    wire.expect("250 2.6.0").unwrap();
    wire.expect_to("QUIT", "221").unwrap();

    let export = ["message", "export", "--client-ip", "127.0.72.9"];
    let received = |text: String| text.lines().find(|line| line.contains("RECEIVE")).unwrap().to_owned();
    let line = received(ctl.ok(&export));
    let cells = "\"'=HYPERLINK(\"\"x\"\";'=1)\",secretary@corp.example,scan@corp.example,";
    assert!(line.contains(cells), "{line}");
    let json = received(ctl.ok(&[&export[..], &["--format", "jsonl"]].concat()));
    assert!(json.contains(r#""=HYPERLINK(\"x\";=1)""#), "{json}");
    until(PATIENCE, "the protocol log has the command as text", || {
        let files = std::fs::read_dir(cluster.nodes[0].dir.join("data/protocol-log")).ok()?;
        let text: String = files.map(|file| std::fs::read_to_string(file.unwrap().path()).unwrap()).collect();
        (text.contains(",<,'=1+1,") && !text.contains(",=1+1")).then_some(())
    });

    for note in ["\u{1b}[31mred", "two\nlines", "\u{9b}31mred"] {
        let (code, refused) = ctl.fails(&["allowlist", "add", "logged", "127.0.72.10", "--note", note]);
        assert!(code == 8 && refused.contains("control characters"), "{code} {refused}");
    }
    ctl.ok(&["allowlist", "add", "logged", "127.0.72.10", "--note", "report\u{202e}fdp.exe"]);
    let list = ["allowlist", "list", "logged"];
    let (table, json) = (ctl.ok(&list), ctl.ok(&[&list[..], &["-o", "json"]].concat()));
    assert!(table.contains("fdp.exe") && !table.contains('\u{202e}'), "{table}");
    assert!(json.contains(r"report\u202efdp.exe"), "{json}");
}

#[test]
#[ignore = "extended: a quick test covers its subject"]
fn a_long_list_is_added_whole_or_not_at_all() {
    let cluster = TestCluster::start();
    let ctl = &cluster.ctl;
    ctl.ok(&["connector", "create", "long-list", "--template", "anonymous-relay", "--from", "10.127.9.1"]);
    let count = || ctl.ok(&["allowlist", "list", "long-list", "-o", "name"]).lines().count();
    let file = cluster.path().join("ranges.txt");
    let add = ["allowlist", "add", "long-list", "--from-file", file.to_str().unwrap()];
    let good: String = (0..2_500).map(|index| format!("10.140.{}.{}\r\n", index / 200, index % 200)).collect();
    for (last, code, words) in [("10.20.33.*", 8, "line 2501 \"10.20.33.*\""), ("10.0.0.0/9", 1, "PH-ALLOW-007")] {
        std::fs::write(&file, format!("{good}{last}\r\n")).unwrap();
        for more in [&["--dry-run"][..], &[]] {
            let (found, refused) = ctl.fails(&[&add[..], more].concat());
            assert!(found == code && refused.contains(words), "{found} {refused}");
        }
        assert_eq!(count(), 1, "{last}");
    }
    std::fs::write(&file, format!("\u{feff}{good}")).unwrap();
    ctl.ok(&add);
    assert_eq!(count(), 2_501);
}
