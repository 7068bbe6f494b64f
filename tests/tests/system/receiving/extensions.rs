//! SMTP extensions against real nodes: chunks, delivery status, addresses beyond ASCII, XCLIENT, and leniencies for old
//! devices.
#![allow(clippy::unwrap_used, clippy::expect_used)]

use std::io::{BufRead, BufReader, Read, Write};
use std::net::{SocketAddr, TcpListener};

use posthouse_tests::clients::dialog::Dialog;
use posthouse_tests::clients::load::digest;
use posthouse_tests::cluster::START;
use posthouse_tests::harm::is_expected;
use posthouse_tests::{NextHop, TestCluster, claims, free_port, http_get, until};

fn connect(source: &str, target: SocketAddr) -> Dialog {
    let mut dialog = Dialog::connect(source.parse().unwrap(), target).unwrap();
    let banner = dialog.reply().unwrap();
    assert!(banner.starts_with("220"), "{banner}");
    dialog
}

#[track_caller]
fn say(dialog: &mut Dialog, line: &str, expected: &str) -> String {
    let reply = dialog.command(line).unwrap();
    assert!(is_expected(&reply, expected), "{line}: {reply}");
    reply
}

/// Sends `message` in one chunk, which must be accepted.
fn send_chunk(dialog: &mut Dialog, message: &str) {
    dialog.send(format!("BDAT {} LAST\r\n{message}", message.len()).as_bytes()).unwrap();
    let reply = dialog.reply().unwrap();
    assert!(reply.starts_with("250 2.6.0"), "{reply}");
}

/// The value of a metric series of a node; `None` if it does not exist.
fn metric(http: SocketAddr, series: &str) -> Option<u64> {
    let (_, text) = http_get(http, "/metrics");
    let line = text.lines().find_map(|line| line.strip_prefix(series));
    line.and_then(|rest| rest.trim().parse().ok())
}

const CONFIG: &str = "[xclient]\ntrusted = [\"127.0.7.0/30\"]\n[protocol_log]\nformat = \"json\"\n";

#[test]
#[ignore = "extended: a quick test covers its subject"]
fn extensions_on_one_cluster() {
    let mut cluster = TestCluster::start_with(CONFIG);
    claims! {
        cluster;
        chunks_arrive_and_failures_are_reported,
        binary_messages_arrive_unchanged_or_encoded,
        xclient_works_for_listed_proxies_only,
        plaintext_after_starttls_is_refused,
        local_loops_end_before_the_hop_limit,
        leniencies_work_on_every_node_and_are_counted,
    }
}

fn chunks_arrive_and_failures_are_reported(cluster: &TestCluster) {
    let mut dialog = connect("127.0.31.7", cluster.smtp);
    let ehlo = say(&mut dialog, "EHLO app.example", "250");
    for keyword in ["PIPELINING", "DSN", "8BITMIME", "CHUNKING", "SMTPUTF8", "LIMITS RCPTMAX="] {
        assert!(ehlo.contains(&format!("-{keyword}")) || ehlo.contains(&format!(" {keyword}")), "{keyword}: {ehlo}");
    }
    assert!(!ehlo.contains("BINARYMIME") && !ehlo.contains("XCLIENT"), "{ehlo}");

    say(&mut dialog, "MAIL FROM:<scan@corp.example> RET=FULL ENVID=QQ+20314", "250");
    say(&mut dialog, "RCPT TO:<good@partner.example> NOTIFY=FAILURE", "250");
    say(&mut dialog, "RCPT TO:<reject-quiet@partner.example> NOTIFY=NEVER", "250");
    say(&mut dialog, "RCPT TO:<reject-loud@partner.example> NOTIFY=FAILURE ORCPT=rfc822;list@x.example", "250");
    let message = "Message-ID: <chunks@device.example>\r\nX-MS-Exchange-Organization-AuthAs: Internal\r\n\
                  Subject: chunks\r\n\r\n.\r\nthe whole body\r\n.\r\n";
    let (first, second) = message.split_at(40);
    dialog.send(format!("BDAT {}\r\n{first}", first.len()).as_bytes()).unwrap();
    assert_eq!(dialog.reply().unwrap(), "250 2.6.0 CHUNK received OK, 40 octets");
    send_chunk(&mut dialog, second);

    let arrived = cluster.message_with("X-Envelope-To: <good@partner.example>");
    assert!(arrived.contains("Subject: chunks\r\n\r\n.\r\nthe whole body\r\n.\r\n"), "{arrived}");
    assert!(!arrived.to_ascii_lowercase().contains("x-ms-exchange-organization"), "{arrived}");
    let report = cluster.report_with("multipart/report");
    assert!(report.contains("X-Envelope-To: <scan@corp.example>"), "{report}");
    assert!(report.contains("Original-Envelope-Id: QQ 314\r\n"), "{report}");
    assert!(
        report.contains(
            "Original-Recipient: rfc822; list@x.example\r\nFinal-Recipient: rfc822; reject-loud@partner.example\r\n"
        ),
        "{report}"
    );
    assert!(!report.contains("reject-quiet"), "NOTIFY=NEVER is never told:\n{report}");
    assert!(report.contains("message/rfc822") && report.contains("the whole body"), "RET=FULL:\n{report}");
    // Reports return the body only if the sender requested it (RET=FULL).
    for (ret, recipient) in [(" RET=HDRS", "reject-headers@partner.example"), ("", "reject-unasked@partner.example")] {
        say(&mut dialog, &format!("MAIL FROM:<scan@corp.example>{ret}"), "250");
        say(&mut dialog, &format!("RCPT TO:<{recipient}>"), "250");
        send_chunk(&mut dialog, &format!("Subject: for {recipient}\r\n\r\nnobody else's business\r\n"));
        let report = cluster.report_with(&format!("Final-Recipient: rfc822; {recipient}"));
        let subject = format!("Subject: for {recipient}\r\n");
        assert!(report.contains("text/rfc822-headers") && report.contains(&subject), "{report}");
        assert!(!report.contains("business"), "{ret}:\n{report}");
    }
}

/// A next hop that accepts one message as BINARYMIME. Returns the commands and the content.
fn binary_next_hop(listener: TcpListener) -> std::io::Result<(String, Vec<u8>)> {
    let (stream, _) = listener.accept()?;
    let (mut out, mut input, mut said) = (stream.try_clone()?, BufReader::new(stream), String::new());
    out.write_all(b"220 hop.example\r\n")?;
    loop {
        let mut line = String::new();
        input.read_line(&mut line)?;
        said.push_str(&line);
        if let Some(length) = line.strip_prefix("BDAT ").and_then(|rest| rest.trim().strip_suffix(" LAST")) {
            let mut message = vec![0; length.parse().map_err(std::io::Error::other)?];
            input.read_exact(&mut message)?;
            out.write_all(b"250 ok\r\n")?;
            return Ok((said, message));
        }
        let reply = if line.starts_with("EHLO") {
            "250-hop.example\r\n250-PIPELINING\r\n250-CHUNKING\r\n250 BINARYMIME\r\n"
        } else {
            "250 ok\r\n"
        };
        out.write_all(reply.as_bytes())?;
    }
}

fn binary_messages_arrive_unchanged_or_encoded(cluster: &TestCluster) {
    let listener = TcpListener::bind("127.0.31.250:0").unwrap();
    let address = listener.local_addr().unwrap().to_string();
    let hop = std::thread::spawn(move || binary_next_hop(listener));
    cluster.ctl.ok(&["route", "add", "binary.example", "--to", &address, "--tls", "off"]);
    let flags = ["--binary-mime-enabled", "true", "--size-enabled", "enabled_without_value"];
    cluster.ctl.ok(&[["connector", "set", "printers"].as_slice(), &flags].concat());
    let body = b"\x00\n.\n\r\r\n.\r\nbare \r and \xff";
    let send = |recipient: &str| {
        let mut dialog = connect("127.0.31.7", cluster.nodes[0].smtp);
        let ehlo = say(&mut dialog, "EHLO device.example", "250");
        assert!(ehlo.contains("BINARYMIME") && ehlo.contains("\r\n250-SIZE\r\n"), "{ehlo}");
        say(&mut dialog, "MAIL FROM:<scan@corp.example> BODY=BINARYMIME", "250");
        say(&mut dialog, &format!("RCPT TO:<{recipient}>"), "250");
        let message = [b"Subject: binary\r\n\r\n".as_slice(), body].concat();
        dialog.send(format!("BDAT {} LAST\r\n", message.len()).as_bytes()).unwrap();
        dialog.send(&message).unwrap();
        assert!(dialog.reply().unwrap().starts_with("250 2.6.0"));
    };
    send("b@binary.example");
    let (said, message) = hop.join().unwrap().unwrap();
    assert!(said.contains("BODY=BINARYMIME"), "{said}");
    assert!(message.ends_with(&[b"\r\n\r\n".as_slice(), body].concat()), "{}", String::from_utf8_lossy(&message));
    // The other next hops do not accept such messages.
    send("b@partner.example");
    cluster.message_with("quoted-printable\r\n\r\n=00=0A.=0A=0D\r\n.\r\nbare =0D and =FF=\r\n");
    beyond_ascii(cluster);
}

/// Messages and addresses beyond ASCII, from a device through a node to a next hop: unchanged, or returned to the
/// sender.
fn beyond_ascii(cluster: &TestCluster) {
    let send = |mail: &str, recipient: &str, message: &[u8]| {
        let mut dialog = connect("127.0.31.7", cluster.smtp);
        say(&mut dialog, "EHLO device.example", "250");
        say(&mut dialog, mail, "250 2.1.0");
        say(&mut dialog, &format!("RCPT TO:<{recipient}>"), "250 2.1.5");
        say(&mut dialog, "DATA", "354");
        dialog.send(&[message, b".\r\n"].concat()).unwrap();
        assert!(dialog.reply().unwrap().starts_with("250 2.6.0"), "{recipient}");
    };
    // This next hop supports 8BITMIME and not SMTPUTF8.
    let address = SocketAddr::from(([127, 0, 0, 1], free_port()));
    let hop = NextHop::start(address);
    cluster.ctl.ok(&["route", "add", "eight.example", "--to", &address.to_string(), "--tls", "off"]);
    let message = b"X-Ledger: eight\r\nMIME-Version: 1.0\r\nContent-Type: text/plain; charset=iso-8859-1\r\n\
                   Content-Transfer-Encoding: 8bit\r\n\r\ngr\xfc\xdfe \x80\xff\r\n";
    send("MAIL FROM:<scan@corp.example> BODY=8BITMIME", "b@eight.example", message);
    let arrived = until(START, "the 8-bit message arrives", || hop.arrived().remove("eight"));
    assert_eq!(arrived, [digest(message)]);
    send("MAIL FROM:<scan@corp.example> SMTPUTF8", "\u{3b4}@eight.example", b"Subject: nobody\r\n\r\nx\r\n");
    let report = cluster.report_with("Final-Recipient: utf-8; \\x{3B4}@eight.example");
    assert!(report.contains("Status: 5.6.7") && report.contains("does not offer SMTPUTF8"), "{report}");
    // This next hop supports SMTPUTF8.
    let message = "Subject: gr\u{fc}\u{df}e\r\n\r\nzw\u{f6}lf Boxk\u{e4}mpfer\r\n";
    send("MAIL FROM:<\u{fc}@corp.example> BODY=8BITMIME SMTPUTF8", "\u{3b4}@partner.example", message.as_bytes());
    let filed = until(START, "the message in UTF-8 arrives", || {
        cluster.filed().into_iter().find(|filed| filed.to == ["\u{3b4}@partner.example"])
    });
    assert_eq!(filed.from, "\u{fc}@corp.example");
    assert!(filed.bytes.ends_with(message.as_bytes()) && filed.header().contains(" with UTF8SMTP\r\n"), "{filed:?}");
    // Domains are stored as A-labels; administrators may enter U-labels.
    let domain = "b\u{fc}cher.example";
    cluster.ctl.ok(&["queue", "rules", "add", "hold", "--domain", domain]);
    cluster.ctl.ok(&["queue", "rules", "add", "hold", "--sender", &format!("@{domain}")]);
    send("MAIL FROM:<scan@corp.example> SMTPUTF8", &format!("b@{domain}"), b"Subject: held\r\n\r\nx\r\n");
    until(START, "the message is held", || {
        let listed = cluster.ctl.json(&["queue", "list", "--domain", domain]);
        (listed["messages"][0]["state"] == "held").then_some(())
    });
}

fn xclient_works_for_listed_proxies_only(cluster: &TestCluster) {
    let node = &cluster.nodes[0];
    let rcpt = |dialog: &mut Dialog| {
        say(dialog, "EHLO device.example", "250");
        say(dialog, "MAIL FROM:<a@corp.example>", "250");
        dialog.command("RCPT TO:<b@partner.example>").unwrap()
    };
    // The address sent by the proxy decides, whether it gains or loses rights. It stays in effect for the whole
    // session, because a proxy may forward later commands of its client.
    for (client, expected) in [("127.0.31.7", "250 2.1.5"), ("127.0.9.9 NAME=[UNAVAILABLE]", "550 5.7.54")] {
        let mut dialog = connect("127.0.7.1", node.smtp);
        assert!(say(&mut dialog, "EHLO filter.example", "250").contains("XCLIENT NAME ADDR PORT PROTO HELO LOGIN"));
        say(&mut dialog, &format!("XCLIENT ADDR={client}"), "220");
        assert!(is_expected(&rcpt(&mut dialog), expected), "{client}");
        say(&mut dialog, "RSET", "250");
        say(&mut dialog, "XCLIENT ADDR=127.0.31.7", "550 5.7.0");
        assert!(is_expected(&rcpt(&mut dialog), expected), "{client}");
    }
    // Message tracking names the client.
    let mut dialog = connect("127.0.7.1", node.smtp);
    say(&mut dialog, "XCLIENT ADDR=127.0.31.8 HELO=printer.example PROTO=ESMTP", "220");
    say(&mut dialog, "MAIL FROM:<a@corp.example>", "250");
    say(&mut dialog, "RCPT TO:<b@partner.example>", "250");
    send_chunk(&mut dialog, "Message-ID: <xclient@device.example>\r\n\r\nhello\r\n");
    let message = cluster.message_with("xclient@device.example");
    assert!(message.contains("Received: from printer.example ([127.0.31.8])"), "{message}");
    // A login claimed by a proxy does not authenticate the client on the submission service.
    let mut dialog = connect("127.0.7.1", node.submission);
    say(&mut dialog, &format!("XCLIENT ADDR=127.0.31.7 LOGIN={}", cluster.user), "220");
    say(&mut dialog, "EHLO device.example", "250");
    say(&mut dialog, "MAIL FROM:<scanner@corp.example>", "530 5.7.57");
    // Peers that are not listed are refused. The refusal changes nothing and is counted.
    for source in ["127.0.9.9", "127.0.31.7"] {
        let mut stranger = connect(source, node.smtp);
        let ehlo = say(&mut stranger, "EHLO x.example", "250");
        assert!(!ehlo.contains("XCLIENT"), "{ehlo}");
        say(&mut stranger, "XCLIENT ADDR=127.0.31.7", "550 5.7.0");
        let expected = if source == "127.0.9.9" { "550 5.7.54" } else { "250 2.1.5" };
        assert!(is_expected(&rcpt(&mut stranger), expected), "{source}");
    }
    assert_eq!(metric(node.http, "posthouse_inbound_xclient_total{result=\"refused\"}"), Some(4));
    assert_eq!(metric(node.http, "posthouse_inbound_xclient_total{result=\"ok\"}"), Some(4));
    // The protocol log contains the unlisted client's session, here as JSON lines.
    let said = until(START, "the session is written to its end", || {
        let files = std::fs::read_dir(node.dir.join("data/protocol-log")).ok()?;
        let text: String = files.map(|file| std::fs::read_to_string(file.unwrap().path()).unwrap()).collect();
        let (whole, _) = text.rsplit_once('\n')?;
        let records = whole.lines().map(|line| serde_json::from_str::<serde_json::Value>(line).expect("JSON"));
        let of_stranger =
            records.filter(|record| record["remote-endpoint"].as_str().is_some_and(|it| it.starts_with("127.0.9.9:")));
        let said: Vec<String> = of_stranger.map(|it| format!("{} {}", it["event"], it["data"])).collect();
        said.last()?.starts_with("\"-\"").then_some(said)
    });
    assert!(said.contains(&"\"<\" \"XCLIENT ADDR=127.0.31.7\"".to_owned()), "{said:#?}");
}

fn leniencies_work_on_every_node_and_are_counted(cluster: &mut TestCluster) {
    let dialogue = |target: SocketAddr| {
        let mut dialog = connect("127.0.31.7", target);
        let replies: Vec<String> = ["HELO", "HELO x", "MAIL FROM: <a@corp.example>"]
            .map(|line| dialog.command(line).unwrap()[..3].to_owned())
            .into();
        (dialog, replies)
    };
    cluster.ctl.ok(&["connector", "set", "printers", "--strict-syntax", "true"]);
    for node in &cluster.nodes {
        assert_eq!(dialogue(node.smtp).1, ["501", "250", "501"], "strict on {}", node.name);
    }
    let forgiven = "space_after_colon,helo_without_domain,repair_line_endings";
    cluster.ctl.ok(&["connector", "set", "printers", "--leniencies", forgiven]);
    for node in &cluster.nodes {
        let (mut dialog, replies) = dialogue(node.smtp);
        assert_eq!(replies, ["250", "250", "250"], "{}", node.name);
        say(&mut dialog, "RCPT TO: <b@partner.example>", "250");
        say(&mut dialog, "DATA", "354");
        let id = format!("lenient-{}@device.example", node.name);
        dialog.send(format!("Message-ID: <{id}>\n\nbare\n.\nfeeds\r\n.\r\n").as_bytes()).unwrap();
        assert!(dialog.reply().unwrap().starts_with("250 2.6.0"));
        assert!(cluster.message_with(&id).contains("\r\n\r\nbare\r\n.\r\nfeeds\r\n"));
        for (leniency, uses) in [("helo_without_domain", 1), ("space_after_colon", 2), ("repair_line_endings", 1)] {
            until(START, "the use is counted", || {
                let (_, text) = http_get(node.http, "/metrics");
                let counted = text.lines().any(|line| {
                    line.starts_with("posthouse_inbound_leniencies_total{")
                        && line.contains(&format!("\"{leniency}\""))
                        && line.contains("connector=\"printers\"")
                        && line.ends_with(&format!(" {uses}"))
                });
                counted.then_some(())
            });
        }
        let log = cluster.procs[0].as_ref().unwrap().log_text();
        assert!(log.contains("device needs a leniency") && log.contains("127.0.31.7"), "the log names the device");
    }

    // Counts are per device over all nodes and survive a restart.
    let counted = |cluster: &TestCluster| {
        let reply = cluster.ctl.json(&["connector", "leniencies", "printers"]);
        assert_eq!(reply["unneeded"].as_array().unwrap().len(), 0, "{reply}");
        let uses = reply["uses"].as_array().unwrap().iter();
        let uses =
            uses.map(|used| format!("{} {} {}", used["device"], used["leniency"], used["count"]).replace('"', ""));
        uses.collect::<Vec<_>>()
    };
    let expected =
        ["127.0.31.7 helo_without_domain 3", "127.0.31.7 repair_line_endings 3", "127.0.31.7 space_after_colon 6"];
    assert_eq!(counted(cluster), expected);
    assert_eq!(cluster.procs[0].take().unwrap().terminate(), Some(0));
    cluster.restart_node(0);
    cluster.wait_healthy();
    assert_eq!(counted(cluster), expected);
    // Whether a device needs a new leniency shows only after some weeks.
    let strict = ["--strict-syntax", "true", "--leniencies", "helo_without_domain"];
    cluster.ctl.ok(&[&["connector", "create", "old", "--from", "127.0.99.7"], &strict[..]].concat());
    let reply = cluster.ctl.json(&["connector", "leniencies", "old"]);
    assert_eq!(reply["unneeded"].as_array().map(Vec::len), Some(0), "{reply}");
}

/// Everything the server sends until it closes.
fn until_closed(dialog: &mut Dialog) -> Vec<u8> {
    let mut said = Vec::new();
    // A reset also closes the connection: the server discarded what was sent.
    let _ = Read::read_to_end(&mut dialog.stream, &mut said);
    said
}

fn plaintext_after_starttls_is_refused(cluster: &TestCluster) {
    for target in [cluster.nodes[0].smtp, cluster.smtp] {
        // In the same segment, and one octet later.
        for injected in ["EHLO x.example\r\n", "MAIL FROM:<a@corp.example>\r\n", "A"] {
            let mut dialog = connect("127.0.31.7", target);
            say(&mut dialog, "EHLO app.example", "250");
            dialog.send(format!("STARTTLS\r\n{injected}").as_bytes()).unwrap();
            let reply = dialog.reply().unwrap();
            assert!(reply.starts_with("554 5.5.0 SMTP protocol synchronization error"), "{injected:?}: {reply}");
            assert_eq!(until_closed(&mut dialog), b"", "{injected:?}");
        }
        // After the 220 only a TLS handshake is accepted; plaintext commands get an alert at most.
        let mut dialog = connect("127.0.31.7", target);
        say(&mut dialog, "EHLO app.example", "250");
        say(&mut dialog, "STARTTLS now", "501 5.5.4");
        say(&mut dialog, "MAIL FROM:<a@corp.example>", "250");
        say(&mut dialog, "STARTTLS", "220 2.0.0");
        dialog.send(b"RCPT TO:<b@partner.example>\r\nEHLO x.example\r\nMAIL FROM:<a@corp.example>\r\n").unwrap();
        let said = String::from_utf8_lossy(&until_closed(&mut dialog)).into_owned();
        assert!(!said.contains("250") && !said.contains("50"), "answered in the clear: {said:?}");
    }
}

fn local_loops_end_before_the_hop_limit(cluster: &TestCluster) {
    let node = &cluster.nodes[0];
    // `Received` fields with the names of this node, the other two, and a connector.
    let named = ["--from", "127.0.99.1", "--fqdn", "Mail.posthouse.example", "--relay", "internal"];
    cluster.ctl.ok(&[&["connector", "create", "named"][..], &named].concat());
    let names = ["n1.posthouse.example", "n2.posthouse.example", "N3.posthouse.example", "mail.posthouse.example"];
    let send = |names: &[&str], hops: usize| {
        let mut dialog = connect("127.0.31.7", node.smtp);
        say(&mut dialog, "EHLO app.example", "250");
        say(&mut dialog, "MAIL FROM:<a@corp.example>", "250");
        say(&mut dialog, "RCPT TO:<b@partner.example>", "250");
        say(&mut dialog, "DATA", "354");
        let hop = |name: &&str| format!("Received: from a ([192.0.2.1])\r\n\tby {name} with ESMTP; x\r\n");
        let header: String = names.iter().cycle().take(hops).map(hop).collect();
        dialog.send(format!("{header}\r\nloop\r\n.\r\n").as_bytes()).unwrap();
        dialog.reply().unwrap()
    };
    // Exchange's default of max_local_hop_count.
    assert!(send(&names, 8).starts_with("250 2.6.0"));
    assert!(send(&names, 9).starts_with("554 5.4.6 Hop count exceeded - possible mail loop"));
    assert!(send(&["elsewhere.example"], 20).starts_with("250 2.6.0"), "others have a longer count");
    let series =
        |limit: &str| format!("posthouse_inbound_limit_refusals_total{{connector=\"printers\",reason=\"{limit}\"}}");
    assert_eq!(metric(node.http, &series("local_hops")), Some(1));
    assert_eq!(metric(node.http, &series("hops")), None, "the long count has refused nothing");
    // The default of max_hop_count is 60.
    assert!(send(&["elsewhere.example"], 61).starts_with("554 5.4.6"));
    header_fields(cluster);

    // Devices and `Received` fields get the connector's own name.
    let mut dialog = Dialog::connect("127.0.99.1".parse().unwrap(), node.smtp).unwrap();
    assert_eq!(dialog.reply().unwrap(), "220 Mail.posthouse.example ESMTP Posthouse");
    say(&mut dialog, "EHLO app.example", "250-Mail.posthouse.example Hello [127.0.99.1]\r\n");
    say(&mut dialog, "MAIL FROM:<a@corp.example>", "250");
    say(&mut dialog, "RCPT TO:<b@corp.example>", "250");
    send_chunk(&mut dialog, "Subject: by name\r\n\r\nx\r\n");
    let message = cluster.message_with("Subject: by name\r\n");
    let received = "Received: from app.example ([127.0.99.1])\r\n\tby Mail.posthouse.example with ESMTP\r\n";
    assert!(message.contains(received), "{message}");
}

/// The header of a delivered message: missing fields are added, and a sender can set only permitted trace and resent
/// fields.
fn header_fields(cluster: &TestCluster) {
    let rights = "anonymous:submit,anonymous:accept_any_sender,anonymous:accept_authoritative_domain_sender";
    cluster.ctl.ok(&["connector", "create", "bare", "--from", "127.0.99.2", "--rights", rights]);
    for (source, keeps) in [("127.0.31.7", true), ("127.0.99.2", false)] {
        let mut dialog = connect(source, cluster.nodes[0].smtp);
        for line in ["EHLO app.example", "MAIL FROM:<a@corp.example>", "RCPT TO:<b@corp.example>"] {
            say(&mut dialog, line, "250");
        }
        let subject = format!("Subject: from {source}\r\n");
        let routing = "Received: from a by elsewhere.example; x\r\nResent-From: <c@corp.example>\r\n";
        send_chunk(&mut dialog, &format!("{routing}{subject}\r\nx\r\n"));
        let message = cluster.message_with(&subject);
        let (header, _) = message.split_once("\r\n\r\n").unwrap();
        let count = |field: &str| header.lines().filter(|line| line.starts_with(field)).count();
        assert_eq!((count("Date: "), count("Message-ID: <")), (1, 1), "{message}");
        assert_eq!((message.contains("elsewhere.example"), count("Resent-From: ") == 1), (keeps, keeps), "{message}");
        assert!(message.contains(&format!("Received: from app.example ([{source}])")), "ours stays: {message}");
    }
}
