//! What an administrator asks every day, and the slips and habits with which it is typed.
#![allow(clippy::unwrap_used, clippy::expect_used)]

use std::io::Write;
use std::process::{Command, Stdio};

use posthouse_tests::{Device, Outcome, TestCluster, Wire, claims, needs};
use serde_json::json;

#[test]
#[ignore = "extended: a quick test covers its subject"]
fn daily_questions_have_a_command() {
    let mut cluster = TestCluster::start();
    cluster.ctl.ok(&["log", "protocol", "printers", "verbose"]);
    for (number, source) in ["127.0.31.7", "127.0.31.7", "127.0.31.7", "127.0.31.8"].into_iter().enumerate() {
        Device::new(source, cluster.nodes[number % 3].smtp).send(&format!("invoice-{number}"), "a@partner.example");
    }
    claims! {
        cluster;
        who_sent_most,
        what_a_device_said_on_all_nodes,
        times_are_in_the_zone_of_the_site,
        logins_come_from_a_spreadsheet_all_or_none,
        every_list_is_csv_without_formulas,
        one_device_is_blocked_as_advised,
        a_guessed_setting_leads_to_the_node_file,
    }
}

fn who_sent_most(cluster: &TestCluster) {
    let totals = cluster.ctl.json(&["message", "trace", "--by", "client"])["totals"].clone();
    let counts: Vec<_> = totals.as_array().unwrap().iter().map(|one| json!([one["key"], one["messages"]])).collect();
    assert_eq!(counts, [json!(["127.0.31.7", 3]), json!(["127.0.31.8", 1])]);
    assert!(totals[0]["bytes"].as_u64() > totals[1]["bytes"].as_u64());
    cluster.ctl.says("message trace --by sender --sender 'scan*' --since 1h", 0, &["scan@corp.example         4"]);
    cluster.ctl.says("message trace --sender 'erp*'", 0, &["nothing found"]);
    cluster.ctl.says("message trace --subject invoice", 0, &["SUBJECT", "invoice-3"]);
}

fn what_a_device_said_on_all_nodes(cluster: &TestCluster) {
    let line = "log session --client-ip 127.0.31.7 --since 1h";
    for node in ["n1", "n2", "n3"] {
        cluster.ctl.until_it_says(line, &format!("printers at {node}"));
    }
    let said = cluster.ctl.says(line, 0, &["< MAIL FROM:<scan@corp.example>"]);
    assert!(!said.contains("127.0.31.8"), "{said}");
    cluster.ctl.says(&format!("{line} --until 30m"), 0, &["nothing was logged"]);
}

fn times_are_in_the_zone_of_the_site(cluster: &TestCluster) {
    let ctl = &cluster.ctl;
    let message = ctl.json(&["message", "trace", "--subject", "invoice-0"])["messages"][0].clone();
    let received: jiff::Timestamp = message["received_at"].as_str().unwrap().parse().unwrap();
    // Kathmandu is 5:45 ahead all year.
    let local =
        |minutes: i64| (received + jiff::SignedDuration::from_mins(345 + minutes)).strftime("%F %T").to_string();
    let search = format!("message trace --subject invoice --since '{}' --until '{}'", local(-5), local(5));
    ctl.says(&search, 0, &["nothing found", &format!("searched from {}Z", local(-5)), "time_zone is UTC"]);
    ctl.says("message trace --since 1h --until 2h", 2, &["--until must be later"]);
    ctl.says("settings set time_zone=Nepal/Everest", 8, &["there is no zone"]);
    ctl.ok(&["settings", "set", "time_zone=Asia/Kathmandu"]);
    ctl.says(&search, 0, &["invoice-0"]);
    let show = format!("message show {}", message["id"].as_str().unwrap());
    ctl.says(&show, 0, &[&format!("{}+05:45", local(0)), "Asia/Kathmandu", &format!("\n{}", &local(0)[11..14])]);
    assert_eq!(
        ctl.json(&["message", "trace", "--subject", "invoice-0"])["messages"][0]["received_at"],
        message["received_at"]
    );
}

fn logins_come_from_a_spreadsheet_all_or_none(cluster: &TestCluster) {
    let (ctl, file) = (&cluster.ctl, cluster.path().join("printers.csv"));
    let create = format!("credential create --from-file {} --generate --owner facilities", file.display());
    let rows: String =
        (1..=50).map(|n| format!("mfp-{n};mfp-{n}@corp.example,fax@corp.example;Büro {n}\r\n")).collect();
    // As Excel saves it where the comma is the decimal sign.
    let save = |last: &str| std::fs::write(&file, format!("\u{feff}User;Sender;Note\r\n{rows}{last};;\r\n")).unwrap();
    let count = || ctl.json(&["credential", "list"])["credentials"].as_array().unwrap().len();
    for (last, code, words) in [
        ("MFP-7;a@corp.example;\r\n", 8, "line 8 has the same user"),
        ("late;;\r\n", 8, "line 52: no sender address"),
        ("late;not an address;\r\n", 8, "line 52: 'not an address'"),
        ("scanner@corp.example;a@corp.example;\r\n", 6, "exists"),
    ] {
        save(last);
        ctl.says(&create, code, &[words]);
        assert_eq!(count(), 1, "{last}");
    }
    save("");
    let passwords = ctl.says(&create, 0, &["user,password\r\nmfp-1,", "50 credentials created"]);
    assert_eq!(count(), 51);
    let password = passwords.lines().find_map(|line| line.strip_prefix("mfp-50,")).unwrap();
    let mut wire = Wire::implicit("127.0.31.9", cluster.submissions, &cluster.trust()).unwrap();
    wire.expect_to("EHLO device.example", "250").unwrap();
    assert!(wire.auth_plain("mfp-50", password).unwrap().starts_with("235"));
    wire.expect_to("MAIL FROM:<fax@corp.example>", "250").unwrap();
    ctl.says("credential show mfp-50", 0, &["Büro 50", "facilities"]);
    ctl.says("history list --limit 1", 0, &["created 50 credentials"]);
    let saved = cluster.path().join("saved.csv");
    ctl.says(&format!("credential list -o csv > {}", saved.display()), 0, &[]);
    assert!(std::fs::read_to_string(saved).unwrap().starts_with("\u{feff}user,"), "Excel needs the mark for Büro");
    std::fs::write(&file, "User Name,sender\nlast,a@corp.example\n").unwrap();
    ctl.says(&format!("{create} > /dev/full"), 9, &["1 credential created", "credential set USER --generate"]);
}

fn every_list_is_csv_without_formulas(cluster: &TestCluster) {
    let ctl = &cluster.ctl;
    ctl.ok(&["allowlist", "add", "printers", "127.0.40.1", "--note", "=HYPERLINK(\"x\"), 3rd floor"]);
    ctl.says("allowlist list -o csv", 0, &["range,", ",\"'=HYPERLINK(\"\"x\"\"), 3rd floor\","]);
    let nouns = "allowlist connector credential domain route settings history tls user node front context";
    let others = ["message trace", "queue shape", "connector hits", "status"].map(str::to_owned);
    for command in nouns.split(' ').map(|noun| format!("{noun} list")).chain(others) {
        let text =
            String::from_utf8(ctl.run(&format!("{command} -o csv").split(' ').collect::<Vec<_>>()).stdout).unwrap();
        // Commas outside quotes.
        let cells = |line: &str| line.split('"').step_by(2).map(|part| part.matches(',').count()).sum::<usize>();
        let counts: Vec<usize> = text.split_terminator("\r\n").map(cells).collect();
        assert!(counts.len() > 1 && counts.iter().all(|count| *count > 0 && *count == counts[0]), "{command}:\n{text}");
    }
}

fn one_device_is_blocked_as_advised(cluster: &TestCluster) {
    let ctl = &cluster.ctl;
    let sends = |source| matches!(Device::new(source, cluster.smtp).send("x", "a@corp.example"), Outcome::Promised(_));
    for (source, part) in [("127.0.31.66", "queue rules add"), ("127.0.31.67", "connector create")] {
        assert!(sends(source));
        ctl.follow(&ctl.says(&format!("allowlist remove printers {source}"), 3, &["a part of 127.0.31.0/24"]), part);
        assert!(!sends(source) && sends("127.0.31.68"));
    }
    assert!(ctl.status().contains("queue rules: reject messages of 127.0.31.66"));
    ctl.says("queue rules add reject --client-ip 127.0.31.69 --for 1d", 0, &["applies to new messages and lasts 1d\n"]);
    ctl.says("history list --limit 1", 0, &["reject messages of 127.0.31.69"]);
}

#[test]
#[ignore = "extended: a quick test covers its subject"]
fn slips_are_caught_and_errors_lead_on() {
    needs!("script", "openssl");
    let mut cluster = TestCluster::one_node();
    claims! {
        cluster;
        a_terminal_is_asked_before_a_list_shrinks,
        a_netmask_is_no_client,
        a_hidden_password_is_mentioned,
        the_history_says_what_changed,
        invalid_settings_are_corrected_as_advised,
        words_of_exchange_are_answered,
        certificates_are_imported_by_their_file,
        eighty_columns_keep_what_was_asked_for,
    }
}

/// The screen of a terminal with 80 columns.
fn in_terminal(cluster: &TestCluster, line: &str, answer: &str) -> String {
    let ctl = cluster.ctl.command(&[]);
    let words: Vec<_> =
        [ctl.get_program()].into_iter().chain(ctl.get_args()).map(|word| word.to_string_lossy()).collect();
    let command = format!("stty rows 24 cols 80; NO_COLOR=1 {} {line}", words.join(" "));
    let mut script = Command::new("script");
    script.args(["--quiet", "--command", &command, "/dev/null"]).stdin(Stdio::piped()).stdout(Stdio::piped());
    let mut script = script.spawn().unwrap();
    let mut keyboard = script.stdin.take().unwrap();
    keyboard.write_all(answer.as_bytes()).unwrap();
    String::from_utf8(script.wait_with_output().unwrap().stdout).unwrap().replace("\r\n", "\n")
}

fn a_terminal_is_asked_before_a_list_shrinks(cluster: &TestCluster) {
    let ctl = &cluster.ctl;
    ctl.says("connector create 'Anon Relay' --from 10.1.0.1,10.1.0.2 --relay external", 0, &[]);
    let asked = in_terminal(cluster, "connector set 'Anon Relay' --from 10.1.0.3", "no\n");
    assert!(asked.contains("removes 10.1.0.1, 10.1.0.2") && asked.contains("not confirmed"), "{asked}");
    ctl.follow(asked.split("Type yes").next().unwrap(), "allowlist add 'Anon Relay'");
    ctl.says("allowlist list 'Anon Relay'", 0, &["10.1.0.1", "10.1.0.2", "10.1.0.3"]);
    let longer = in_terminal(cluster, "connector set 'Anon Relay' --from 10.1.0.1/32,10.1.0.2,10.1.0.3,10.1.0.4", "");
    assert!(longer.contains("changed"), "{longer}");
    for (line, gone) in [
        ("credential set scanner@corp.example --sender fax@corp.example", "removes @corp.example"),
        ("connector set printers --bind 587", "removes 0.0.0.0:25"),
        ("route set default --to 127.0.0.1:9", "removes 127.0.0.1:"),
    ] {
        let asked = in_terminal(cluster, line, "no\n");
        assert!(asked.contains(gone) && asked.contains("not confirmed"), "{asked}");
    }
    // A script is not asked.
    ctl.says("connector set 'Anon Relay' --from 10.1.0.3", 0, &["allowlist add 'Anon Relay'"]);
}

fn a_netmask_is_no_client(cluster: &TestCluster) {
    let ctl = &cluster.ctl;
    ctl.says("allowlist add printers 10.20.34.0 255.255.255.0", 0, &["10.20.34.0/24 of connector"]);
    ctl.says("allowlist add printers 10.20.35.7 255.255.255.0", 8, &["Write 10.20.35.7 or 10.20.35.0/24"]);
    ctl.says("connector create mask --from 255.255.0.0", 8, &["is a netmask"]);
}

fn a_hidden_password_is_mentioned(cluster: &TestCluster) {
    let said = cluster.ctl.says("credential create t2 --sender t2@corp.example --generate -o name", 0, &["not show"]);
    cluster.ctl.follow(&said, "--generate");
}

fn the_history_says_what_changed(cluster: &TestCluster) {
    let ctl = &cluster.ctl;
    ctl.ok(&["connector", "set", "printers", "--max-size", "50MB"]);
    let revision = ctl.json(&["connector", "set", "printers", "--max-size", "1MB"])["revision"].clone();
    ctl.ok(&["connector", "set", "printers", "--banner", "220 Hi"]);
    ctl.says("history list --limit 2", 0, &["printers: banner ", "printers: max-message-size "]);
    ctl.says(&format!("history show {revision}"), 0, &["50 MB -> 1 MB"]);
    ctl.ok(&["allowlist", "add", "printers", "10.64.0.0/16", "--accept-risk", "--reason", "the campus"]);
    let records = ctl.json(&["history", "list", "--object", "connector/printers"])["records"].clone();
    assert_eq!([&records[0]["accepted_risk"], &records[1]["accepted_risk"]], [true, false]);
}

fn invalid_settings_are_corrected_as_advised(cluster: &TestCluster) {
    let ctl = &cluster.ctl;
    ctl.ok(&[
        "route",
        "add",
        "x.example",
        "--to",
        "127.0.0.1:9",
        "--tls",
        "verified",
        "--tls-ca-file",
        cluster.authority().to_str().unwrap(),
    ]);
    for (line, cause, part) in [
        ("connector set printers --banner Welcome", "--banner must begin", "'220 Welcome'"),
        ("connector set printers --max-message-size 50", "--max-message-size must be from 64 KB to", "50MB"),
        ("route set x.example --tls off", "--tls-ca-file", "--tls-ca-file ''"),
        (
            &format!("route set x.example --tls required --tls-ca-file {}", cluster.authority().display()),
            "need",
            "--tls verified",
        ),
    ] {
        // The test's own options are in the advice, and may not be given twice.
        let advice = ctl.says(line, 8, &[cause]);
        ctl.follow(&format!("posthousectl {}", advice.split_once("--context test ").unwrap().1), part);
    }
}

fn words_of_exchange_are_answered(cluster: &TestCluster) {
    let ctl = &cluster.ctl;
    ctl.follow(&ctl.says("Get-ReceiveConnector", 2, &[]), "connector list");
    ctl.says("connector set printers -MaxMessageSize 50MB", 2, &["write --max-message-size"]);
    for unrelated in ["invoice", "connector list --since 1h", "credential set t2 --from-file x"] {
        assert!(!ctl.says(unrelated, 2, &[]).contains("did you mean"), "{unrelated}");
    }
    ctl.says("conector list", 2, &["did you mean connector?"]);
}

fn certificates_are_imported_by_their_file(cluster: &TestCluster) {
    let (ctl, dir) = (&cluster.ctl, cluster.path().display());
    let make = "for n in a b; do openssl req -x509 -newkey rsa:2048 -nodes -subj /CN=smtp.corp.example -keyout $n.key -out $n.crt \
                -addext basicConstraints=CA:FALSE -addext subjectAltName=DNS:smtp.corp.example; done; echo secret > pw; \
                openssl pkcs12 -export -in a.crt -inkey a.key -passout file:pw -out smtp_2026.pfx";
    assert!(Command::new("sh").args(["-ec", make]).current_dir(cluster.path()).output().unwrap().status.success());
    ctl.says(&format!("tls import {dir}/smtp_2026.pfx --password-file {dir}/pw"), 0, &["\"smtp-2026\" imported"]);
    ctl.says(&format!("tls import x --cert {dir}/a.crt --key {dir}/b.key"), 8, &["give --key the file"]);
}

fn eighty_columns_keep_what_was_asked_for(cluster: &TestCluster) {
    cluster.ctl.ok(&["queue", "rules", "add", "hold", "--domain", "partner.example"]);
    Device::new("127.0.31.7", cluster.smtp).send("invoice-of-december", "accounts-payable@partner.example");
    Device::new("127.0.99.7", cluster.smtp).send("stranger", "a@partner.example");
    cluster.ctl.until_it_says("session refused", "127.0.99.7");
    for (line, part) in [
        ("history list", "made queue rule"),
        ("message trace --subject invoice", "invoice-of-december"),
        ("queue list", "scan@corp.example"),
        ("session refused", "externally here"),
        ("explain ip 127.0.99.7 --to a@partner.example", "REFUSED"),
        ("status", "queue rules: hold"),
        ("allowlist add printers 172.16.0.0/12", "open relay"),
    ] {
        let screen = in_terminal(cluster, line, "");
        let fits = |line: &str| line.chars().count() <= 80 || line.trim_start().starts_with("posthousectl ");
        let words = screen.split_whitespace().collect::<Vec<_>>().join(" ");
        assert!(words.contains(part) && screen.lines().all(fits), "{line}:\n{screen}");
    }
}

fn a_guessed_setting_leads_to_the_node_file(cluster: &TestCluster) {
    for (guess, exit) in
        [("settings set tracking_retention=180d", 3), ("settings show tracking", 3), ("explain tracking", 0)]
    {
        cluster.ctl.says(guess, exit, &["[tracking] in /etc/posthouse/node.toml", "max_age"]);
    }
}
