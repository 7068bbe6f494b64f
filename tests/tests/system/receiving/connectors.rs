//! A connector that is created on one node works on every node.
#![allow(clippy::unwrap_used, clippy::expect_used)]

use posthouse_tests::clients::dialog::Dialog;
use posthouse_tests::cluster::START;
use posthouse_tests::harm::is_expected;
use posthouse_tests::{TestCluster, until};

const MAIL: &str = "MAIL FROM:<a@corp.example>";
const RCPT: &str = "RCPT TO:<b@partner.example>";

/// Opens a session from `source` and sends `EHLO`.
fn greeted(source: &str, target: std::net::SocketAddr) -> Dialog {
    let mut dialog = Dialog::connect(source.parse().unwrap(), target).unwrap();
    let banner = dialog.reply().unwrap();
    assert!(banner.starts_with("220"), "{banner}");
    dialog.command("EHLO device.example").unwrap();
    dialog
}

/// The reply to a device at `source` for an external recipient, on a node's own port 25.
fn rcpt(source: &str, target: std::net::SocketAddr) -> String {
    let mut dialog = greeted(source, target);
    dialog.command(MAIL).unwrap();
    dialog.command(RCPT).unwrap()
}

/// Messages leave with the sender address of their connector and reports with the null reverse-path. Operators can
/// search for both addresses.
fn senders_are_rewritten(cluster: &TestCluster) {
    let (device, ctl) = ("127.0.40.77", &cluster.ctl);
    ctl.ok(&["connector", "create", "scans", "--from", device, "--relay", "external"]);
    let mut dialog = greeted(device, cluster.nodes[0].smtp);
    // Like rights, the setting applies to the next message of an open session.
    let archive = ["--archive-to", "archive@corp.example"];
    ctl.ok(&[&["connector", "set", "scans", "--rewrite-sender", "scanner@corp.example"][..], &archive].concat());
    ctl.ok(&["route", "set", "default", "--archive-to", "vault@corp.example"]);
    for (said, sent, id) in [("root@printer17", "scanner@corp.example", "rewritten"), ("", "", "not-rewritten")] {
        assert!(dialog.command(&format!("MAIL FROM:<{said}>")).unwrap().starts_with("250"));
        assert!(dialog.command(RCPT).unwrap().starts_with("250"));
        assert!(dialog.command("DATA").unwrap().starts_with("354"));
        let message = format!("From: root@printer17\r\nMessage-ID: <{id}@device.example>\r\n\r\nhello\r\n.\r\n");
        dialog.send(message.as_bytes()).unwrap();
        assert!(dialog.reply().unwrap().starts_with("250 2.6.0"));
        let message = cluster.message_with(&format!("<{id}@device.example>"));
        assert!(message.contains(&format!("X-Envelope-From: <{sent}>\r\n")), "{message}");
        assert!(message.contains("\r\nFrom: root@printer17\r\n"), "{message}");
        for copy in ["archive", "vault"] {
            assert!(message.contains(&format!("X-Envelope-To: <{copy}@corp.example>\r\n")), "{message}");
        }
    }
    ctl.ok(&["route", "set", "default", "--archive-to", ""]);
    let traced = ctl.json(&["message", "trace", "--from", "root@printer17"]);
    assert_eq!(traced["messages"][0]["sender"], "scanner@corp.example", "{traced}");
    assert_eq!(traced["messages"][0]["events"][0]["detail"], "sender was root@printer17", "{traced}");
    let explained = ctl.json(&["explain", "ip", device, "--from", "root@printer17", "--to", "b@partner.example"]);
    assert!(explained.to_string().contains("the message goes on from scanner@corp.example"), "{explained}");
}

#[test]
fn a_new_connector_works_on_every_node() {
    let cluster = TestCluster::start();
    for node in &cluster.nodes {
        assert!(is_expected(&rcpt("127.0.40.5", node.smtp), "550 5.7.54"), "not listed yet on {}", node.name);
    }
    cluster.ctl.ok(&[
        "--node",
        "n1",
        "connector",
        "create",
        "erp",
        "--from",
        "127.0.40.0-127.0.40.9",
        "--relay",
        "external",
        "--banner",
        "220 erp relay",
        "--reason",
        "ticket 7",
    ]);
    // The command returns when every node has the change, so this does not wait.
    for node in &cluster.nodes {
        assert!(rcpt("127.0.40.5", node.smtp).starts_with("250 2.1.5"), "listed on {}", node.name);
        assert!(is_expected(&rcpt("127.0.40.10", node.smtp), "550 5.7.54"), "one address further on {}", node.name);
        let mut dialog = Dialog::connect("127.0.40.5".parse().unwrap(), node.smtp).unwrap();
        assert!(dialog.reply().unwrap().starts_with("220 erp relay"), "its banner on {}", node.name);
        let explained = cluster.ctl.json(&[
            "--node",
            &node.name,
            "explain",
            "ip",
            "127.0.40.5",
            "--from",
            "a@corp.example",
            "--to",
            "b@partner.example",
        ]);
        assert_eq!(explained["connector"], "erp");
        assert_eq!(explained["verdict"], "accept");
        assert!(explained["candidates"].as_array().unwrap().len() >= 2, "the losers are named: {explained}");
    }
    let status = until(START, "all members have applied the same entries", || {
        let status = cluster.ctl.json(&["cluster", "status"]);
        let members = status["members"].as_array()?.clone();
        let same = members.iter().all(|member| member["applied"] == members[0]["applied"]);
        same.then_some(status)
    });
    let members = status["members"].as_array().unwrap();
    assert!(members.iter().all(|member| member["digest"] == members[0]["digest"]), "{status}");
    assert!(!members[0]["digest"].as_str().unwrap().is_empty());

    // Added and removed rights apply from the next message on, also in an open session.
    let mut open = greeted("127.0.40.5", cluster.nodes[1].smtp);
    let mut next = || [MAIL, RCPT, "RSET"].map(|line| open.command(line).unwrap());
    assert!(next()[1].starts_with("250 2.1.5"));
    for (relay, mail, rcpt) in [
        ("internal", "250 2.1.0", "550 5.7.54"),
        ("none", "530 5.7.57", "503 5.5.2"),
        ("external", "250 2.1.0", "250 2.1.5"),
    ] {
        cluster.ctl.ok(&["connector", "set", "erp", "--relay", relay, "--yes"]);
        let told = next();
        assert!(is_expected(&told[0], mail) && is_expected(&told[1], rcpt), "--relay {relay}: {told:?}");
    }

    // An address with an expiry date: after it, the address is still listed and may do what others may.
    cluster.ctl.ok(&["allowlist", "add", "erp", "127.0.40.20"]);
    let mut before = greeted("127.0.40.20", cluster.nodes[2].smtp);
    assert!(before.command(MAIL).unwrap().starts_with("250 2.1.0"));
    before.command("RSET").unwrap();
    let lend = "allowlist add erp 127.0.40.20 --note loan --owner anna --ticket CHG-7 --expires 2s";
    cluster.ctl.ok(&lend.split(' ').collect::<Vec<_>>());
    let listed = cluster.ctl.json(&["allowlist", "list", "erp"]);
    let entry = listed["entries"].as_array().unwrap().iter().find(|entry| entry["range"] == "127.0.40.20").unwrap();
    assert_eq!((&entry["note"], &entry["owner"], &entry["ticket"]), (&"loan".into(), &"anna".into(), &"CHG-7".into()));
    for node in &cluster.nodes {
        until(START, "the loan is over", || {
            let mut dialog = Dialog::connect("127.0.40.20".parse().unwrap(), node.smtp).unwrap();
            assert!(dialog.reply().unwrap().starts_with("220 erp relay"), "it falls to nobody else");
            dialog.command("EHLO device.example").unwrap();
            dialog.command(MAIL).unwrap();
            dialog.command(RCPT).unwrap().starts_with("550 5.7.54").then_some(())
        });
    }
    assert!(before.command(MAIL).unwrap().starts_with("250 2.1.0"));
    let told = before.command(RCPT).unwrap();
    assert!(is_expected(&told, "550 5.7.54"), "a session from before the end: {told}");
    let told = before.command("RCPT TO:<b@corp.example>").unwrap();
    assert!(told.starts_with("250 2.1.5"), "an accepted domain: {told}");
    let explained = cluster.ctl.json(&["explain", "ip", "127.0.40.20", "--to", "b@partner.example"]);
    assert_eq!((&explained["connector"], &explained["verdict"]), (&"erp".into(), &"reject".into()), "{explained}");
    assert!(explained["fixes"][0].as_str().unwrap().contains("--expires"), "{explained}");

    // Every command that would give addresses to a connector with more rights asks for confirmation.
    let made =
        cluster.ctl.json(&["connector", "create", "fence", "--from", "127.0.40.4,127.0.40.6", "--relay", "internal"]);
    for change in [["--enabled", "false"], ["--from", "127.0.40.6"], ["--bind", ":587"]] {
        let (code, said) = cluster.ctl.fails(&[&["connector", "set", "fence"], &change[..]].concat());
        assert!(
            code == 2 && said.contains("may relay then") && said.contains("127.0.40.4"),
            "{change:?}: {code} {said}"
        );
        assert!(is_expected(&rcpt("127.0.40.4", cluster.smtp), "550 5.7.54"), "{change:?}");
    }
    let told = cluster.ctl.run(&["connector", "set", "fence", "--from", "127.0.40.6", "--yes"]);
    let said = String::from_utf8_lossy(&told.stderr);
    assert!(told.status.success() && said.contains("removed 127.0.40.4"), "{said}");
    // Undoing the creation of a connector is such a change, too.
    let earlier = (made["revision"].as_u64().unwrap() - 1).to_string();
    let back = ["history", "rollback", &earlier, "--object", "connector/fence"];
    let (code, said) = cluster.ctl.fails(&back);
    assert!(code == 2 && said.contains("may relay then") && said.contains("127.0.40.6"), "{code} {said}");
    assert!(is_expected(&rcpt("127.0.40.6", cluster.smtp), "550 5.7.54"), "nothing was changed");
    let told = cluster.ctl.run(&[&back[..], &["--yes"]].concat());
    let said = String::from_utf8_lossy(&told.stderr);
    assert!(told.status.success() && said.contains("gained relay") && said.contains("127.0.40.6"), "{said}");
    assert!(rcpt("127.0.40.6", cluster.smtp).starts_with("250 2.1.5"));

    // A revoked address cannot start another message on a connection that it has open.
    let mut open = greeted("127.0.40.5", cluster.smtp);
    cluster.ctl.ok(&["connector", "delete", "erp", "--yes", "--reason", "ticket 8"]);
    let reply = open.command(MAIL).unwrap();
    assert!(reply.starts_with("421 4.3.2"), "another connector would win now: {reply}");
    for node in &cluster.nodes {
        assert!(is_expected(&rcpt("127.0.40.5", node.smtp), "550 5.7.54"), "gone from {}", node.name);
    }

    senders_are_rewritten(&cluster);

    // Everyone may write to postmaster without a domain, so it must never lead to an external address.
    let (code, said) = cluster.ctl.fails(&["connector", "set", "default", "--default-domain", "partner.example"]);
    assert!(code == 1 && said.contains("PH-CONN-007"), "{code}: {said}");
    let node = &cluster.nodes[1];
    let postmaster = |words: &str| {
        let mut dialog = Dialog::connect("127.0.40.5".parse().unwrap(), node.smtp).unwrap();
        dialog.reply().unwrap();
        dialog.command("EHLO device.example").unwrap();
        dialog.command("MAIL FROM:<a@corp.example>").unwrap();
        let told = dialog.command("RCPT TO:<Postmaster>").unwrap();
        assert!(told.starts_with(words), "{told}");
        let to = ["--from", "a@corp.example", "--to", "postmaster"];
        let explained = cluster.ctl.json(&[&["explain", "ip", "127.0.40.5"], &to[..]].concat());
        assert!(explained["reply"].as_str().unwrap().starts_with(words), "{explained}");
        dialog
    };
    cluster.ctl.ok(&["connector", "set", "default", "--default-domain", "corp.example"]);
    let mut dialog = postmaster("250 2.1.5");
    assert!(dialog.command("DATA").unwrap().starts_with("354"));
    dialog.send(b"Message-ID: <to-postmaster@device.example>\r\n\r\nhello\r\n.\r\n").unwrap();
    assert!(dialog.reply().unwrap().starts_with("250 2.6.0"));
    let traced = cluster.ctl.json(&["message", "trace", "--message-id", "<to-postmaster@device.example>"]);
    assert_eq!(traced["messages"][0]["recipients"][0], "postmaster@corp.example", "{traced}");
    cluster.ctl.ok(&["connector", "set", "default", "--denied-recipient-domains", "corp.example"]);
    postmaster("550 5.7.1");
    // The domain is not accepted any more: no relaying there, and postmaster is still accepted.
    let told = cluster.ctl.run(&["domain", "remove", "corp.example", "--yes"]);
    assert!(String::from_utf8_lossy(&told.stderr).contains("corp.example is no accepted domain"), "{told:?}");
    postmaster("250 2.1.5");
}
