//! Certificates and handshakes over the network: import, selection, renewal during an open session, certificates of the
//! cluster's own CA, old devices, and attacks on STARTTLS and close_notify.
#![allow(clippy::unwrap_used, clippy::expect_used)]

use std::io::{Read, Write};
use std::net::{SocketAddr, TcpStream};
use std::path::Path;
use std::process::{Command, Stdio};
use std::time::Duration;

use posthouse_tests::clients::tls_dialog::{Talk, Waiting};
use posthouse_tests::cluster::START;
use posthouse_tests::harm::is_expected;
use posthouse_tests::tools::days_later;
use posthouse_tests::{TestCluster, claims, http_get, needs, until};

/// Creates a self-signed certificate and its key with OpenSSL. Returns the files and the certificate's SHA-256.
fn certificate(cluster: &TestCluster, file: &str, name: &str, days: u32) -> (String, String, String) {
    let dir = cluster.path();
    let script = format!(
        "set -e
         openssl req -x509 -newkey rsa:2048 -nodes -days {days} -subj '/C=DE/O=Corp, Inc./CN={name}' \
           -addext 'subjectAltName=DNS:{name}' -keyout {file}.key -out {file}.crt
         openssl x509 -in {file}.crt -outform DER | sha256sum | cut -d' ' -f1"
    );
    let made = Command::new("bash").args(["-c", &script]).current_dir(dir).output().unwrap();
    assert!(made.status.success(), "{}", String::from_utf8_lossy(&made.stderr));
    let path = |kind: &str| dir.join(format!("{file}.{kind}")).display().to_string();
    (path("crt"), path("key"), String::from_utf8_lossy(&made.stdout).trim().to_owned())
}

fn shown(target: SocketAddr, name: &str) -> String {
    let talk = Talk { name: Some(name.to_owned()), ..Talk::starttls(target) };
    talk.say(&["EHLO d.example"]).sha256.expect("a handshake")
}

/// Follows `docs/certificates.md`, with OpenSSL as the company's CA.
#[test]
fn a_request_is_answered_by_another_ca() {
    needs!("openssl", "python3");
    let cluster = TestCluster::one_node();
    let (ctl, dir) = (&cluster.ctl, cluster.path());
    let shell = |script: &str| {
        let done = Command::new("bash").args(["-ec", script]).current_dir(dir).output().unwrap();
        assert!(done.status.success(), "{script}: {}", String::from_utf8_lossy(&done.stderr));
        String::from_utf8_lossy(&done.stdout).trim().to_owned()
    };
    let printed = |words: &str| {
        let page = std::fs::read_to_string(posthouse_tests::repository().join("docs/certificates.md")).unwrap();
        let line = page.lines().find_map(|line| line.trim().strip_prefix(&format!("posthousectl tls {words}")));
        format!(
            "tls {words}{}",
            line.unwrap().replace(" smtp.csr", " DIR/smtp.csr").replace(" smtp.p7b", " DIR/smtp.p7b")
        )
        .replace("DIR", dir.to_str().unwrap())
    };
    let public_key = || shell("openssl req -in smtp.csr -verify -noout -pubkey");
    let answer = || {
        shell(
            "openssl x509 -req -in smtp.csr -CA ca.crt -CAkey ca.key -copy_extensions copy -out smtp.cer
             openssl crl2pkcs7 -nocrl -certfile ca.crt -certfile smtp.cer -out smtp.p7b
             openssl x509 -in smtp.cer -outform DER | sha256sum | cut -d' ' -f1",
        )
    };
    certificate(&cluster, "ca", "Corp CA", 900);
    let before = shown(cluster.smtp, "smtp.corp.example");
    ctl.says("tls request", 8, &["--smtp-name"]);
    ctl.says("tls request --smtp-name smtp.corp.example --key-bits 1024", 8, &["2048, 3072 or 4096"]);

    ctl.says(&printed("request"), 0, &["the request is for smtp.corp.example"]);
    let (first_key, signed) = (public_key(), answer());
    ctl.says(&printed("request"), 0, &[]);
    assert_eq!(public_key(), first_key, "an open request keeps its key");
    assert!(!shell("cat smtp.csr").contains("PRIVATE"));
    assert_eq!(shown(cluster.smtp, "smtp.corp.example"), before);

    ctl.ok(&["tls", "ca", "rotate", "--yes"]);
    ctl.ok(&["tls", "ca", "rotate", "--finish", "--yes"]);
    let (foreign, ..) = certificate(&cluster, "foreign", "smtp.corp.example", 90);
    ctl.says(&format!("tls import default --cert {foreign}"), 8, &["answers no request"]);
    ctl.says(&printed("import"), 0, &["imported"]);
    assert_eq!(shown(cluster.smtp, "smtp.corp.example"), signed);

    ctl.says(&format!("tls request > {}/smtp.csr", dir.display()), 0, &["is for smtp.corp.example;"]);
    assert_ne!(public_key(), first_key, "a renewal has a new key");
    ctl.says("tls request other --smtp-name other.example", 0, &[]);
    ctl.says("tls delete other", 0, &[]);
    ctl.says("tls delete other", 3, &[]);

    shell("openssl pkcs8 -topk8 -in foreign.key -passout pass:secret -out closed.key; echo secret > password");
    let import = format!("tls import relay --cert {foreign} --key {}/closed.key", dir.display());
    ctl.says(&import, 8, &["--password-file"]);
    ctl.says(&format!("{import} --password-file {}/password", dir.display()), 0, &["imported"]);
    let route = "route add cloud.example --name cloud --to corp-example.mail.protection.outlook.com --dry-run";
    let warns = || ctl.says(&format!("{route} --tls-certificate-name relay"), 0, &[]).contains("find your tenant");
    assert!(!warns());
    ctl.says("domain remove corp.example --yes", 0, &[]);
    assert!(warns());
}

#[test]
#[ignore = "extended: a quick test covers its subject"]
fn tls_on_one_cluster() {
    needs!("openssl", "python3");
    let mut cluster = TestCluster::start_with("[proxy_protocol]\ntrusted = [\"127.0.60.0/24\"]\n");
    claims! {
        cluster;
        weak_tls_clients_of_all_nodes_are_listed,
        a_context_of_another_cluster_is_named,
        the_documented_probe_of_port_25_succeeds,
        tls_survives_fragments_and_injection,
        certificates_are_imported_and_renewed,
        own_certificates_are_issued_again,
        status_lists_when_certificates_end,
        // Moves the clocks of all nodes.
        own_certificates_renew_themselves,
    }
}

/// Whether OpenSSL, which trusts only the CA in this file, accepts the certificate for `name`.
fn accepts(ca: &Path, target: SocketAddr, name: &str) -> bool {
    let target = target.to_string();
    let output = Command::new("openssl")
        .args(["s_client", "-connect", &target, "-starttls", "smtp", "-brief", "-verify_return_error"])
        .args(["-verify_hostname", name, "-CAfile"])
        .arg(ca)
        .stdin(Stdio::null())
        .output()
        .unwrap();
    output.status.success()
}

fn own_certificates_are_issued_again(cluster: &TestCluster) {
    let (ctl, node) = (&cluster.ctl, &cluster.nodes[1]);
    let ca = cluster.path().join("ca.pem");
    std::fs::write(&ca, ctl.ok(&["tls", "ca"])).unwrap();
    assert!(accepts(&ca, node.submission, "localhost"));
    assert!(!accepts(&ca, node.submission, "smtp.corp.example"), "nobody named it at cluster init");

    for wrong in ["smtp.corp.example:587", "https://smtp.corp.example", "smtp corp"] {
        let refused = ctl.fails(&["tls", "issue", "--smtp-name", wrong]);
        assert!(refused.0 == 8 && refused.1.contains("PH-TLS-002") && refused.1.contains(wrong), "{refused:?}");
    }
    let refused = ctl.fails(&["tls", "issue", "--if-revision", "1000000"]);
    assert!(refused.0 == 6 && refused.1.contains("PH-REV-001"), "{refused:?}");
    let made = ctl.json(&["tls", "issue", "--smtp-name", "smtp.corp.example,192.0.2.25"]);
    assert_eq!(made["names"][0], "smtp.corp.example", "{made}");
    let holds = |names: &[&str]| {
        for node in &cluster.nodes {
            for name in names {
                assert!(accepts(&ca, node.submission, name), "{} for {name}", node.name);
            }
        }
    };
    holds(&["smtp.corp.example", "localhost"]);
    let again = ctl.json(&["tls", "issue"]);
    assert_eq!(again["names"], made["names"], "without names it keeps those that it has");
    holds(&["smtp.corp.example"]);

    // A virtual address that it lacks is reported wherever an administrator would look, with the remedy.
    let set = ctl.json(&["settings", "set", "virtual_addresses=192.0.2.99"]).to_string();
    assert!(set.contains("is not for 192.0.2.99") && set.contains("posthousectl tls issue default"), "{set}");
    let warned = || ctl.json(&["cluster", "status"])["warnings"].to_string().contains("is not for 192.0.2.99");
    assert!(warned());
    let target = node.submission.to_string();
    let check = || ctl.json(&["tls", "check", &target, "--name", "192.0.2.99"])["endpoints"][0]["problems"].to_string();
    assert!(check().contains("posthousectl tls issue --smtp-name"), "{}", check());
    ctl.ok(&["tls", "issue"]);
    assert!(!warned() && check() == "[]", "{}", check());
    holds(&["smtp.corp.example", "localhost"]);
    ctl.ok(&["settings", "reset", "virtual_addresses"]);

    // The last certificate stays, because logins need TLS.
    let advice = ctl.says("tls delete default", 1, &["PH-TLS-004", "the last certificate"]);
    holds(&["localhost"]);
    ctl.follow(&advice, "tls issue");
    ctl.ok(&["tls", "delete", "default"]);
    ctl.ok(&["tls", "issue"]);
    ctl.ok(&["tls", "delete", "spare"]);
    holds(&["localhost"]);
    assert!(!accepts(&ca, node.submission, "smtp.corp.example"), "the deleted one's names are forgotten");

    // The certificate of another CA is not replaced by mistake.
    let (cert, key, foreign) = certificate(cluster, "foreign", "smtp.corp.example", 400);
    ctl.ok(&["tls", "import", "default", "--cert", &cert, "--key", &key]);
    assert_eq!(ctl.fails(&["tls", "issue"]).0, 2, "it asks first");
    assert_eq!(shown(node.submission, "localhost"), foreign);
    ctl.ok(&["tls", "issue", "--smtp-name", "localhost", "--yes"]);
    holds(&["localhost"]);
}

fn status_lists_when_certificates_end(cluster: &TestCluster) {
    let expected = ["admin admin", "ca test", "front front1", "node n1", "node n2", "node n3", "server default"];
    let listed = until(Duration::from_secs(20), "every node and front has connected to the node that answers", || {
        let status = cluster.ctl.try_json(&["status"])?;
        let all = status["certificates"].as_array()?.clone();
        let mut names: Vec<_> =
            all.iter().map(|one| format!("{} {}", one["kind"], one["name"]).replace('"', "")).collect();
        names.sort();
        (names == expected).then_some(all)
    });
    assert_eq!((&listed[0]["kind"], &listed[6]["kind"]), (&"server".into(), &"ca".into()), "the first to end first");
    let year = |one: &serde_json::Value| one["expires_at"].as_str().unwrap()[..4].parse::<i32>().unwrap();
    assert!((9..=11).contains(&(year(&listed[6]) - year(&listed[1]))), "{listed:?}");
    let table = cluster.ctl.status();
    assert!(table.contains("certificates expire: SMTP 2"), "{table}");
    let (_, metrics) = http_get(cluster.nodes[0].http, "/metrics");
    for series in [r#"role="ca",name="test""#, r#"role="node",name="n1""#, r#"role="front",name="front1""#] {
        let series = format!("posthouse_identity_expiry_timestamp_seconds{{{series}}}");
        assert!(metrics.contains(&series), "no {series}");
    }
}

fn own_certificates_renew_themselves(cluster: &mut TestCluster) {
    let before = cluster.ctl.json(&["tls", "show", "default"]);
    // 820 days after it was made, the certificate ends.
    let later = days_later(cluster.path(), 770);
    for index in 0..cluster.nodes.len() {
        cluster.kill_node(index);
        cluster.nodes[index].under = later.clone();
    }
    (0..cluster.nodes.len()).for_each(|index| cluster.restart_node(index));
    let after = until(Duration::from_secs(180), "the leader renews the certificate", || {
        let shown = cluster.ctl.try_json(&["tls", "show", "default"])?;
        (shown["revision"].is_u64() && shown["revision"] != before["revision"]).then_some(shown)
    });
    assert_eq!(after["names"], before["names"]);
    let year = |shown: &serde_json::Value| shown["not_after"].as_str().unwrap()[..4].parse::<i32>().unwrap();
    assert!(year(&after) >= year(&before) + 2, "{before} {after}");
    let history = cluster.ctl.json(&["history", "list"]);
    let records = history["records"].as_array().unwrap();
    let record = records.iter().find(|record| record["revision"] == after["revision"]).expect("the renewal");
    let who = record["who"].as_str().unwrap();
    assert!(who.starts_with("node:n"), "{record}");
}

fn certificates_are_imported_and_renewed(cluster: &TestCluster) {
    let ctl = &cluster.ctl;
    let (cert, key, first) = certificate(cluster, "first", "smtp.corp.example", 10);
    let (_, other_key, _) = certificate(cluster, "other", "other.example", 400);
    let refused = ctl.fails(&["tls", "import", "smtp", "--cert", &cert, "--key", &other_key]);
    assert!(refused.0 == 8 && refused.1.contains("PH-TLS-003"), "another certificate's key: {refused:?}");
    ctl.ok(&["tls", "import", "smtp", "--cert", &cert, "--key", &key]);

    // The certificate is selected by SNI on every node without configuration; other names get the default.
    let default = shown(cluster.submission, "localhost");
    for node in &cluster.nodes {
        assert_eq!(shown(node.submission, "smtp.corp.example"), first, "{}", node.name);
        assert_eq!(shown(node.submission, "localhost"), default, "{}", node.name);
    }
    // Selection by Exchange's certificate name, with attributes in another order and spelling.
    let exchange = "<I>CN=smtp.corp.example, O=\"Corp, Inc.\", C=DE<S>O=Corp\\, Inc.,C=de, CN=SMTP.corp.example";
    ctl.ok(&["connector", "set", "submission", "--cert", exchange]);
    assert_eq!(shown(cluster.submission, "localhost"), first);
    let listed = ctl.json(&["tls", "show", "smtp"]);
    assert_eq!(listed["connectors"], serde_json::json!(["submission"]), "{listed}");
    let refused = ctl.fails(&["tls", "delete", "smtp"]);
    assert!(refused.0 == 1 && refused.1.contains("PH-TLS-004"), "{refused:?}");

    // The certificate lives for ten days: it is too early for a warning, and the metric has the time.
    let said = ctl.json(&["cluster", "status"])["warnings"].to_string();
    assert!(!said.contains("expires in"), "{said}");
    let (_, metrics) = http_get(cluster.nodes[1].http, "/metrics");
    let line =
        metrics.lines().find(|line| line.starts_with("posthouse_certificate_expiry_timestamp_seconds{name=\"smtp\"}"));
    let at: f64 = line.and_then(|line| line.rsplit(' ').next()?.parse().ok()).expect("the metric");
    let now = std::time::SystemTime::UNIX_EPOCH.elapsed().unwrap().as_secs_f64();
    assert!((at - now - 10.0 * 86_400.0).abs() < 3600.0, "{at}");

    // A renewed certificate with another issuer ends the connector's TLS. That is shown wherever an administrator
    // looks.
    let (odd, odd_key, _) = certificate(cluster, "odd", "odd.example", 400);
    ctl.ok(&["tls", "import", "smtp", "--cert", &odd, "--key", &odd_key]);
    let listed = ctl.json(&["connector", "show", "submission"])["warnings"].to_string();
    assert!(listed.contains("no TLS: the cluster has no certificate <I>"), "{listed}");
    let explained = ctl.json(&["explain", "ip", "127.0.9.9", "--port", "587", "--tls"]);
    assert!(explained["verdict"] == "reject" && explained.to_string().contains("tls-certificate-name"), "{explained}");
    // The other connectors still work, so the node stays ready.
    until(START, "/readyz names it", || {
        let (code, page) = http_get(cluster.nodes[0].http, "/readyz?verbose");
        (code == 200 && page.contains("[!]tls degraded: connector")).then_some(())
    });
    assert!(ctl.json(&["status"])["warnings"].to_string().contains("submission"));
    ctl.ok(&["tls", "import", "smtp", "--cert", &cert, "--key", &key]);

    // Renewal during an open session: that session continues, and the next one gets the new certificate.
    let hold = cluster.path().join("renewed");
    let wait = format!("@wait {}", hold.display());
    let login = {
        use base64::Engine as _;
        let message = format!("\0{}\0{}", cluster.user, cluster.password);
        format!("AUTH PLAIN {}", base64::engine::general_purpose::STANDARD.encode(message))
    };
    let mail = format!("MAIL FROM:<{}>", cluster.user);
    let held = Waiting::start(
        &Talk::starttls(cluster.submission),
        &[
            "EHLO d.example",
            &login,
            &wait,
            &mail,
            "RCPT TO:<a@partner.example>",
            "DATA",
            "Subject: renewed\r\n\r\nx\r\n.",
        ],
    );
    let (cert, key, second) = certificate(cluster, "second", "smtp.corp.example", 400);
    ctl.ok(&["tls", "import", "smtp", "--cert", &cert, "--key", &key]);
    assert_eq!(shown(cluster.submission, "localhost"), second);
    std::fs::write(&hold, "").unwrap();
    let heard = held.finish();
    assert_eq!(heard.sha256.as_deref(), Some(first.as_str()));
    assert!(heard.last().starts_with("250 2.6.0"), "the open session sends its message: {heard:?}");
    assert_ne!(first, second);
    let status = ctl.json(&["cluster", "status"]);
    assert!(!status["warnings"].to_string().contains("expires in"), "{status}");

    // `tls check` shows the certificate that devices get.
    let address = cluster.submission.to_string();
    let seen = ctl.json(&["tls", "check", &address, "--name", "smtp.corp.example"]);
    let seen = &seen["endpoints"][0];
    assert_eq!((&seen["name_matches"], &seen["trusted_by"]), (&true.into(), &"nobody".into()), "{seen}");
    assert!(seen["versions"].as_array().unwrap().iter().all(|version| version["offered"] == true), "{seen}");
    let (code, _) = ctl.fails(&["tls", "check", &address, "--name", "wrong.example"]);
    assert_eq!(code, 1);
    let submissions = cluster.submissions.to_string();
    let seen = ctl.json(&["tls", "check", &submissions, "--implicit", "--name", "localhost"]);
    assert_eq!(seen["endpoints"][0]["trusted_by"], "cluster", "{seen}");
    assert!(ctl.run(&["tls", "check", &submissions, "--implicit", "--name", "localhost"]).status.success());
    assert_eq!(ctl.json(&["tls", "check"])["endpoints"].as_array().unwrap().len(), 9, "every socket of three nodes");

    // A certificate that no connector uses can be deleted. Its key is in no log.
    ctl.ok(&["connector", "set", "submission", "--tls-certificate-name", ""]);
    ctl.ok(&["tls", "delete", "smtp"]);
    assert_eq!(shown(cluster.submission, "smtp.corp.example"), default);
    let logs: String = cluster.procs.iter().flatten().map(posthouse_tests::Proc::log_text).collect();
    assert!(!logs.contains("PRIVATE KEY"));
}

fn a_context_of_another_cluster_is_named(cluster: &TestCluster) {
    let (cert, key, _) = certificate(cluster, "elsewhere", "elsewhere.example", 400);
    let dir = cluster.path().join("elsewhere").display().to_string();
    let ctl = posthouse_tests::cluster::Ctl::new(&["--config-dir", &dir, "--context", "elsewhere"]);
    let rpc = cluster.nodes[0].rpc.to_string();
    let files = ["--ca-file", &cert, "--cert-file", &cert, "--key-file", &key];
    ctl.ok(&[&["context", "add", "elsewhere", "--endpoint", &rpc][..], &files[..]].concat());
    let (code, said) = ctl.fails(&["status"]);
    assert!(
        code == 5 && said.contains("this context belongs to another cluster") && said.contains(&rpc),
        "{code} {said}"
    );
    let line: serde_json::Value = until(START, "the node logs it", || {
        let log = cluster.procs[0].as_ref().unwrap().log_text();
        let line = log.lines().find(|line| line.contains("the caller belongs to another cluster"))?;
        serde_json::from_str(line).ok()
    });
    assert_eq!((&line["level"], &line["source.addr"]), (&"INFO".into(), &"127.0.0.1".into()), "{line}");
}

/// As blackbox_exporter does: reads lines until one matches, and ends what it sends with LF.
fn the_documented_probe_of_port_25_succeeds(cluster: &TestCluster) {
    let manual = std::fs::read_to_string(posthouse_tests::repository().join("docs/monitoring.md")).unwrap();
    let module = manual.split("smtp_25:").nth(1).and_then(|rest| rest.split("```").next()).expect("the module");
    let mut stream = std::io::BufReader::new(TcpStream::connect(cluster.smtp).unwrap());
    stream.get_ref().set_read_timeout(Some(Duration::from_secs(10))).unwrap();
    let mut steps = 0;
    for line in module.lines() {
        let Some((verb, text)) = line.trim().trim_start_matches("- ").split_once(": \"") else { continue };
        let text = text.trim_end_matches('"').replace("\\r", "\r");
        steps += 1;
        if verb == "send" {
            stream.get_mut().write_all(format!("{text}\n").as_bytes()).unwrap();
            continue;
        }
        let start = text.trim_start_matches('^').to_owned();
        loop {
            let mut reply = String::new();
            assert!(std::io::BufRead::read_line(&mut stream, &mut reply).unwrap() > 0, "no reply {text}");
            if reply.starts_with(&start) {
                break;
            }
        }
    }
    assert_eq!(steps, 5);
}

/// A ClientHello of a device that supports nothing newer than `version`.
fn old_hello(version: [u8; 2]) -> Vec<u8> {
    let mut body = version.to_vec();
    body.extend([0x5a; 32]);
    body.extend([0, 0, 4, 0, 0x2f, 0, 0x35, 1, 0]);
    let mut message = vec![1, 0, 0, u8::try_from(body.len()).unwrap()];
    message.extend(body);
    let mut record = vec![22, 3, 1, 0, u8::try_from(message.len()).unwrap()];
    record.extend(message);
    record
}

/// Connects from `source`, sends `lines` one by one, then `octets`, and reads until the end.
fn raw(source: &str, target: SocketAddr, lines: &[&str], octets: &[u8]) -> Vec<u8> {
    let mut dialog = posthouse_tests::clients::dialog::Dialog::connect(source.parse().unwrap(), target).unwrap();
    if !lines.is_empty() {
        dialog.reply().unwrap();
    }
    for line in lines {
        dialog.command(line).unwrap();
    }
    dialog.send(octets).unwrap();
    let mut rest = Vec::new();
    let _ = dialog.stream.read_to_end(&mut rest);
    rest
}

fn weak_tls_clients_of_all_nodes_are_listed(cluster: &TestCluster) {
    let ctl = &cluster.ctl;
    assert!(ctl.run(&["tls", "check", "--weak-clients"]).status.success(), "nobody yet");
    raw("127.0.50.1", cluster.nodes[0].submissions, &[], &old_hello([3, 1]));
    raw("127.0.50.2", cluster.nodes[1].submission, &["EHLO fax.example", "STARTTLS"], &old_hello([3, 0]));
    raw("127.0.50.1", cluster.nodes[2].submissions, &[], &old_hello([3, 2]));
    // Through the front, the device's address is recorded.
    raw("127.0.50.3", cluster.submission, &["EHLO fax.example", "STARTTLS"], &old_hello([3, 1]));
    // A client that sends no TLS at all.
    raw("127.0.50.4", cluster.nodes[0].submissions, &[], b"EHLO printer.example\r\n");
    // A client with TLS 1.2 that can only encrypt the key with the server's RSA key.
    raw("127.0.50.5", cluster.nodes[0].submissions, &[], &old_hello([3, 3]));
    let seen = until(Duration::from_secs(20), "five weak handshakes are listed", || {
        let seen = ctl.json(&["tls", "check", "--weak-clients"]);
        (seen["handshakes"].as_array()?.len() == 5).then_some(seen)
    });
    let rows: Vec<(&str, &str, u64, &str)> = seen["handshakes"]
        .as_array()
        .unwrap()
        .iter()
        .map(|row| {
            let text = |field: &str| row[field].as_str().unwrap();
            (text("source"), row["offered"][0].as_str().unwrap(), row["port"].as_u64().unwrap(), text("connector"))
        })
        .collect();
    assert!(rows.contains(&("127.0.50.1", "TLS 1.0", 465, "submissions")), "{rows:?}");
    assert!(rows.contains(&("127.0.50.1", "TLS 1.1", 465, "submissions")), "{rows:?}");
    assert!(rows.contains(&("127.0.50.2", "SSL 3.0", 587, "submission")), "{rows:?}");
    assert!(rows.contains(&("127.0.50.3", "TLS 1.0", 587, "submission")), "{rows:?}");
    assert_eq!(ctl.run(&["tls", "check", "--weak-clients"]).status.code(), Some(1));
    let all = ctl.json(&["tls", "check", "--failed"]);
    for (source, reason) in [
        ("127.0.50.2", "no common version: only SSL 3.0"),
        ("127.0.50.4", "no TLS: the client expects port 25 or STARTTLS on 587"),
        ("127.0.50.5", "no common cipher: only RSA key exchange"),
    ] {
        let row = all["handshakes"].as_array().unwrap().iter().find(|row| row["source"] == source);
        assert_eq!(row.expect(source)["error"], reason, "{all}");
    }
    // An address as the server name is ignored (RFC 6066 §3), without a log line for each handshake.
    let target = cluster.nodes[0].submissions.to_string();
    let by_address = Command::new("openssl")
        .args(["s_client", "-connect", &target, "-servername", "127.0.0.1", "-brief"])
        .stdin(Stdio::null())
        .output()
        .unwrap();
    assert!(by_address.status.success(), "{}", String::from_utf8_lossy(&by_address.stderr));
    assert!(!cluster.procs[0].as_ref().unwrap().log_text().contains("SNI"));
    // Successful handshakes are in neither list.
    Talk { source: Some("127.0.50.9".into()), ..Talk::starttls(cluster.submission) }.say(&["NOOP"]);
    assert!(!ctl.json(&["tls", "check", "--failed"])["handshakes"].to_string().contains("127.0.50.9"));
}

fn tls_survives_fragments_and_injection(cluster: &TestCluster) {
    let node = &cluster.nodes[0];

    // A ClientHello in records of seven octets, and byte by byte.
    for talk in [
        Talk { fragment: Some(7), ..Talk::implicit(node.submissions) },
        Talk { split: Some(1), ..Talk::implicit(node.submissions) },
        Talk { fragment: Some(1), split: Some(3), ..Talk::starttls(node.submission) },
    ] {
        let heard = talk.say(&["EHLO d.example"]);
        assert!(heard.last().contains("250 "), "{talk:?}: {heard:?}");
    }

    // A balancer's PROXY header and the device's ClientHello in one segment on 465.
    let header = "PROXY TCP4 192.0.2.77 127.0.0.1 41000 465\r\n";
    let hex: String = header.bytes().map(|byte| format!("{byte:02x}")).collect();
    let talk = Talk { source: Some("127.0.60.5".into()), prefix: Some(hex), ..Talk::implicit(node.submissions) };
    let heard = talk.say(&["EHLO d.example"]);
    assert!(heard.last().contains("Hello [192.0.2.77]"), "{heard:?}");

    // STARTTLS with another command in the same write, with a parameter, and twice.
    let starttls = |octets: &[u8]| {
        let mut stream = TcpStream::connect(node.submission).unwrap();
        stream.set_read_timeout(Some(Duration::from_secs(10))).unwrap();
        stream.write_all(b"EHLO d.example\r\n").unwrap();
        let mut buffer = [0; 4096];
        while !String::from_utf8_lossy(&buffer).contains("250 ") {
            let count = stream.read(&mut buffer).unwrap();
            assert!(count > 0);
        }
        stream.write_all(octets).unwrap();
        let mut rest = Vec::new();
        let _ = stream.read_to_end(&mut rest);
        String::from_utf8_lossy(&rest).into_owned()
    };
    let heard = starttls(b"STARTTLS\r\nEHLO injected.example\r\n");
    assert!(heard.starts_with("554 5.5.0") && heard.lines().count() == 1 && !heard.contains("injected"), "{heard}");
    let heard = starttls(b"STARTTLS now\r\nQUIT\r\n");
    assert!(heard.starts_with("501 5.5.4"), "{heard}");
    // Plaintext instead of a ClientHello: no command is executed, and the connection ends.
    let heard =
        raw("127.0.0.1", node.submission, &["EHLO d.example", "STARTTLS"], b"MAIL FROM:<a@corp.example>\r\nNOOP\r\n");
    // With the space, these digits match replies and not session ids.
    assert!(!heard.windows(4).any(|window| window == b"250 " || window == b"530 "), "{heard:?}");
    let heard = Talk::starttls(node.submission).say(&["STARTTLS", "EHLO d.example", "STARTTLS"]);
    assert!(heard.replies[3].starts_with("503 5.5.1") && heard.last().starts_with("503 5.5.1"), "{heard:?}");
    assert!(!heard.replies[4].contains("STARTTLS") && heard.replies[4].contains("AUTH"), "{heard:?}");
    // A second EHLO is not needed, and a sender has no other rights without it.
    let heard = Talk::starttls(node.submission).say(&["MAIL FROM:<a@corp.example>"]);
    assert!(is_expected(heard.last(), "530 5.7.57"), "{heard:?}");

    // close_notify within mail data, then the end of the data in cleartext: no message.
    let talk = Talk { source: Some("127.0.31.7".into()), ..Talk::starttls(node.smtp) };
    let heard = talk.say(&[
        "EHLO printer.example",
        "MAIL FROM:<scan@corp.example>",
        "RCPT TO:<a@partner.example>",
        "DATA",
        "@raw 5375626a6563743a20636c6f7365640d0a0d0a68616c660d0a",
        "@close",
    ]);
    assert!(heard.replies[6].starts_with("354"), "{heard:?}");
    assert_eq!(heard.last(), "after close_notify: 0 octets", "{heard:?}");
    let summary = cluster.ctl.json(&["queue", "summary"]);
    assert_eq!(summary["messages"].as_u64(), Some(0), "{summary}");
    let traced = cluster.ctl.json(&["message", "trace", "--client-ip", "127.0.31.7"]);
    assert_eq!(traced["messages"].as_array().map(Vec::len), Some(0), "half a message is none: {traced}");
}
