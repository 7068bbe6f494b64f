//! Three servers of Exchange move in: forty connectors, which differ here and there. Afterwards each device may do what
//! it could do before.
#![allow(clippy::unwrap_used, clippy::expect_used)]

use posthouse_tests::TestCluster;
use posthouse_tests::cluster::repository;

/// A line of `devices.txt`.
struct Device<'a> {
    address: &'a str,
    port: &'a str,
    tls: bool,
    connector: &'a str,
    outside: bool,
    inside: bool,
}

impl<'a> Device<'a> {
    fn of(line: &'a str) -> Self {
        let [address, port, tls, _server, connector, outside, inside] =
            line.split_whitespace().collect::<Vec<_>>().try_into().expect("seven columns");
        Self { address, port, tls: tls == "yes", connector, outside: outside == "yes", inside: inside == "yes" }
    }
}

#[test]
#[ignore = "extended: a quick test covers its subject"]
fn devices_keep_their_rights_after_an_import_from_exchange() {
    let cluster = TestCluster::one_node();
    let fixtures = repository().join("ctl/tests/import/exchange");
    // The first export as Export-Clixml saves it: UTF-16 with a mark, and CRLF.
    let first = cluster.path().join("ex01.xml");
    let text = std::fs::read_to_string(fixtures.join("ex01.xml")).unwrap().replace('\n', "\r\n");
    let utf_16: Vec<u8> = format!("\u{feff}{text}").encode_utf16().flat_map(u16::to_le_bytes).collect();
    std::fs::write(&first, utf_16).unwrap();
    let others = ["ex02.json", "ex03.csv", "rights.csv", "domains.txt", "sending.xml"].map(|name| fixtures.join(name));
    let out = cluster.path().join("relay.d");
    let mut import = vec!["import", "exchange", first.to_str().unwrap()];
    import.extend(others.iter().map(|path| path.to_str().unwrap()));
    import.extend(["--out", out.to_str().unwrap()]);

    let (code, _) = cluster.ctl.fails(&import);
    assert!(code == 1 && !out.exists(), "the servers differ, and nothing decides");
    import.extend(["--prefer", "all,EX01"]);
    cluster.ctl.ok(&import);
    let out = out.to_str().unwrap();
    let (code, _) = cluster.ctl.fails(&["diff", "-f", out]);
    assert_eq!(code, 1, "there are changes, and none is refused");
    cluster.ctl.ok(&["apply", "-f", out, "--yes", "--reason", "moving in"]);
    cluster.ctl.ok(&["diff", "-f", out]);

    let devices = std::fs::read_to_string(fixtures.join("devices.txt")).unwrap();
    let devices: Vec<Device<'_>> = devices.lines().filter(|line| !line.starts_with('#')).map(Device::of).collect();
    assert!(devices.len() > 20);
    for Device { address, port, tls, connector, outside, inside } in devices {
        for (recipient, may) in [("a@elsewhere.example", outside), ("boss@corp.example", inside)] {
            let mut explain =
                vec!["explain", "ip", address, "--port", port, "--from", "scan@corp.example", "--to", recipient];
            explain.extend(tls.then_some("--tls"));
            // It exits with 1 for a refusal, so the answer is read in any case.
            explain.extend(["-o", "json"]);
            let answer = cluster.ctl.run(&explain);
            let answer: serde_json::Value = serde_json::from_slice(&answer.stdout).unwrap();
            let found = (answer["connector"].as_str().unwrap(), answer["verdict"] == "accept");
            assert_eq!(found, (connector, may), "{address} on port {port} to {recipient}: {answer}");
        }
    }
}

#[test]
#[ignore = "extended: a quick test covers its subject"]
fn apply_names_the_limit_of_connectors_at_once() {
    let cluster = TestCluster::one_node();
    // With the four of the cluster they are one too many.
    let connector = |n: u32| format!("[connector.c{n}]\nfrom = \"10.0.{}.{}\"\n", n / 256, n % 256);
    let file = cluster.path().join("many.toml");
    std::fs::write(&file, (0..9_997).map(connector).collect::<String>()).unwrap();
    let (code, refusal) = cluster.ctl.fails(&["apply", "-f", file.to_str().unwrap(), "--dry-run"]);
    assert!(code == 1 && refusal.contains("10001 connectors") && refusal.contains("limit is 10000"), "{refusal}");
}

#[test]
#[ignore = "extended: a quick test covers its subject"]
fn many_new_connectors_share_changes_and_pass_the_guard() {
    let cluster = TestCluster::start();
    let file = cluster.path().join("many.toml");
    let apply = ["apply", "-f", file.to_str().unwrap(), "--yes"];
    let connector = |n: u32| format!("[connector.c{n:03}]\nfrom = \"10.0.{}.{}\"\n", n / 256, n % 256);
    let many: String = (0..310).map(connector).collect();
    let open = "[connector.c100-open]\nfrom = \"8.0.0.0/8\"\ntemplate = \"anonymous-relay\"\n";
    std::fs::write(&file, format!("{many}{open}")).unwrap();
    let (_, refusal) = cluster.ctl.fails(&apply);
    assert!(refusal.contains("c100-open") && refusal.contains("open relay"), "{refusal}");
    assert!(!refusal.contains("also refused"), "{refusal}");

    std::fs::write(&file, many).unwrap();
    assert_eq!(cluster.ctl.ok(&apply).lines().filter(|line| line.ends_with("   created")).count(), 310);
    cluster.ctl.ok(&["diff", "-f", apply[2]]);
    let history = cluster.ctl.ok(&["history", "list", "--limit", "20"]);
    assert!(history.contains("created 250 connectors") && history.contains("created 60 connectors"), "{history}");
    cluster.ctl.ok(&["history", "undo", "last", "--yes"]);
    cluster.ctl.ok(&["connector", "show", "c249"]);
    cluster.ctl.fails(&["connector", "show", "c250"]);

    // A revision has no more objects than the history can undo.
    let ranges = |n: u32| (0..49).map(|host| format!("10.1.{n}.{}", 2 * host)).collect::<Vec<_>>();
    let wide: String = (0..50).map(|n| format!("[connector.w{n:02}]\nfrom = {:?}\n", ranges(n))).collect();
    std::fs::write(&file, wide).unwrap();
    cluster.ctl.ok(&apply);
    let history = cluster.ctl.ok(&["history", "list", "--limit", "2"]);
    assert!(history.contains("created 40 connectors") && history.contains("created 10 connectors"), "{history}");
}

#[test]
#[ignore = "extended: a quick test covers its subject"]
fn changed_and_deleted_connectors_share_revisions() {
    let cluster = TestCluster::start();
    let file = cluster.path().join("many.toml");
    let path = file.to_str().unwrap();
    let apply = ["apply", "-f", path, "--yes", "--prune"];
    let write = |count: u32, network: u32, more: &str| {
        let connector = |n| format!("[connector.c{n:02}]\nfrom = \"10.0.{network}.{n}\"\n{more}\n");
        std::fs::write(&file, (0..count).map(connector).collect::<String>()).unwrap();
    };
    write(55, 0, "");
    cluster.ctl.ok(&apply);
    for name in ["c00", "c01"] {
        cluster.ctl.ok(&[
            "alias",
            "add",
            &format!("{name}@old.example"),
            "--to",
            "a@corp.example",
            "--connector",
            name,
        ]);
    }
    let aliases = || ["c00@", "c01@"].map(|alias| cluster.ctl.ok(&["alias", "list"]).contains(alias));

    let size = "max_size = \"7MB\"";
    for count in [60, 1] {
        write(count, 1, size);
        cluster.ctl.ok(&apply);
        cluster.ctl.ok(&["diff", "-f", path, "--prune"]);
    }
    assert_eq!(aliases(), [true, false]);
    let history = cluster.ctl.ok(&["history", "list", "--limit", "20"]);
    for what in [
        "changed 55 and created 5 connectors, c00 first: max-message-size",
        "added ranges to 55",
        "removed ranges from 55",
        "deleted 59",
    ] {
        assert!(history.contains(what), "{what}: {history}");
    }
    assert!(!history.contains("remote-ip-ranges"), "{history}");

    cluster.ctl.ok(&["history", "undo", "last", "--yes"]);
    write(60, 1, size);
    cluster.ctl.ok(&["diff", "-f", path, "--prune"]);
    assert_eq!(aliases(), [true, true]);
}

/// Imports into `relay.d`, and returns the words of the task's command that has `part`.
fn advice(cluster: &TestCluster, import: &[&str], part: &str) -> Vec<String> {
    let out = cluster.path().join("relay.d");
    let report = cluster.ctl.json(&[&["import"], import, &["--out", out.to_str().unwrap()]].concat());
    let mut commands = report["to_do"].as_array().unwrap().iter().map(|task| task["command"].as_str().unwrap());
    let command = commands.find(|command| command.contains(part)).unwrap_or_else(|| panic!("{report}"));
    command.split(' ').skip(1).map(|word| word.trim_matches('\'').replace("DIR", out.to_str().unwrap())).collect()
}

#[test]
fn the_tasks_of_an_import_work_as_printed() {
    let cluster = TestCluster::one_node();
    let follow = |words: &[String]| {
        cluster.ctl.ok(&words.iter().map(String::as_str).chain(["--yes"]).collect::<Vec<_>>());
    };
    let may_send = |client: &str, recipient: &str| {
        cluster.ctl.json(&["explain", "ip", client, "--from", "a@corp.example", "--to", recipient])["verdict"]
            == "accept"
    };
    let sample = repository().join("ctl/tests/import/postfix-samples/allowed-recipients.cf");
    let give_right = advice(&cluster, &["postfix", sample.to_str().unwrap()], "--relay");
    cluster.ctl.ok(&["apply", "-f", cluster.path().join("relay.d").to_str().unwrap(), "--yes"]);
    assert!(!may_send("10.20.31.7", "a@partner.example"));
    follow(&give_right);
    assert!(may_send("10.20.31.7", "a@partner.example") && !may_send("10.20.31.7", "a@elsewhere.example"));

    let files = [
        "Identity,Bindings,RemoteIPRanges,PermissionGroups,AuthMechanism\nEX01\\Relay,0.0.0.0:25,10.30.0.7,Custom,Tls\n",
        "Identity,User,Deny,ExtendedRights\nEX01\\Relay,NT AUTHORITY\\X,False,ms-Exch-SMTP-Accept-Any-Recipient\n",
        "DomainName,DomainType\n*.com,InternalRelay\n",
    ];
    let paths = [0, 1, 2].map(|index| {
        let path = cluster.path().join(format!("{index}.csv"));
        std::fs::write(&path, files[index]).unwrap();
        path.display().to_string()
    });
    let import = ["exchange", &paths[0], &paths[1], &paths[2]];
    follow(&advice(&cluster, &import, "--accept-risk"));
    assert!(!may_send("10.30.0.7", "a@elsewhere.example"));
    follow(&advice(&cluster, &import, "--relay"));
    assert!(may_send("10.30.0.7", "a@elsewhere.example"));
}
