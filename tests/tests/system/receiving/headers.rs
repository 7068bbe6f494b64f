//! Headers that devices and scripts really send, and how they arrive at the next hop.
#![allow(clippy::unwrap_used, clippy::expect_used)]

use posthouse_tests::{TestCluster, Wire};

/// Sends `message` as a printer, and returns the reply to it and what the next hop received.
fn delivered(cluster: &TestCluster, name: &str, message: &str) -> (String, String) {
    let mut wire = Wire::greeted("127.0.31.7", cluster.smtp).unwrap();
    for line in ["EHLO printer.example", "MAIL FROM:<scan@corp.example>", "RCPT TO:<ops@corp.example>"] {
        wire.expect_to(line, "250").unwrap();
    }
    wire.expect_to("DATA", "354").unwrap();
    wire.send(format!("{message}\r\n\r\nhello {name}\r\n.\r\n")).unwrap();
    let reply = wire.expect("250 2.6.0").unwrap();
    let arrived = cluster.message_with(&format!("hello {name}\r\n"));
    let (header, body) = arrived.split_once("\r\n\r\n").unwrap();
    assert_eq!(body, format!("hello {name}\r\n"), "the body is unchanged");
    (reply, header.to_owned() + "\r\n")
}

#[test]
fn headers_leave_as_they_should() {
    let cluster = TestCluster::one_node();
    let from = "From: <scan@corp.example>\r\nSubject: A scan";
    for (name, message, has, lacks) in [
        ("bcc", format!("{from}\r\nBcc: <works-council@corp.example>"), "\r\nSubject: A scan\r\n", "council"),
        ("mark", format!("\u{feff}{from}"), "\r\nFrom: <scan@corp.example>\r\n", "\u{feff}"),
        (
            "mailbox",
            format!("From root Tue Dec 22 14:00:00 2026\r\n{from}"),
            "\r\nX-Mailbox-Line: From root Tue Dec 22 14:00:00 2026\r\nFrom: <scan@corp.example>\r\n",
            "\r\nFrom root",
        ),
        ("cron", format!("{from}\r\nTo: root"), "\r\nTo: <root@corp.example>\r\n", "To: root"),
        (
            "comma",
            format!("{from}\r\nCc: ops, Roe, R <a@x.example>"),
            "Cc: <ops@corp.example>,\r\n \"Roe, R\" <a@x.example>",
            "Roe@",
        ),
        ("reply", format!("{from}\r\nReply-To: adm, R <a@x.example>"), "Reply-To: <adm@corp.example>,", "\"adm"),
        ("behind", "From: <ups@corp.example> UPS 2".to_owned(), "\r\nFrom: UPS 2 <ups@corp.example>\r\n", "> UPS"),
        ("twice", format!("{from}\r\n{from}"), from, "scan\r\nFrom"),
        ("author", "Subject: A scan".to_owned(), "\r\nFrom: <scan@corp.example>\r\n", "From: root"),
        ("name", "From: Scanner".to_owned(), "\r\nFrom: \"Scanner\" <scan@corp.example>\r\n", "From: Scanner\r\n"),
    ] {
        let (_, header) = delivered(&cluster, name, &message);
        assert!(header.contains(has) && !header.contains(lacks), "{name}: {header}");
        for field in ["Date: ", "From: ", "Message-ID: <"] {
            assert_eq!(header.matches(&format!("\r\n{field}")).count(), 1, "{name}: {field} in {header}");
        }
    }

    let meters: Vec<String> = (0..60).map(|number| format!("meter-{number:03}@corp.example")).collect();
    let (_, header) = delivered(&cluster, "meters", &format!("{from}\r\nTo: {}", meters.join(",")));
    assert!(header.lines().all(|line| line.len() <= 998), "{header}");
    assert!(meters.iter().all(|meter| header.contains(meter.as_str())), "every address is whole: {header}");

    // The reply and tracking have the id with which the message left.
    let (reply, header) = delivered(&cluster, "id", &format!("{from}\r\nMessage-ID: 20261222-17\r\nDate:"));
    let id = header.lines().find_map(|line| line.strip_prefix("Message-ID: ")).expect("an id");
    assert!(id.ends_with('>') && id.contains('@') && reply.contains(id), "{reply} {header}");
    let traced = cluster.ctl.json(&["message", "trace", "--message-id", id]);
    assert_eq!(traced["messages"].as_array().map(Vec::len), Some(1), "{traced}");
}
