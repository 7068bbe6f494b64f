//! The procedures of docs/operations.md that no other test follows, by its commands: a colleague comes and goes, a new
//! CA, another name for a node, a lost majority, a new cluster from a backup.
#![allow(clippy::unwrap_used, clippy::expect_used)]

use std::os::unix::fs::MetadataExt;
use std::path::Path;
use std::process::Command;
use std::sync::atomic::AtomicBool;
use std::time::{Duration, Instant};

use posthouse_tests::clients::never_retry::{OnDrop, Tally};
use posthouse_tests::cluster::START;
use posthouse_tests::dice::is_full;
use posthouse_tests::faults::strikes::in_rotation;
use posthouse_tests::tools::days_later;
use posthouse_tests::{Ctl, Device, Outcome, TestCluster, binary, claims, free_port, needs, until};

#[test]
#[ignore = "extended: a long run under load"]
fn procedures_of_the_manual_on_one_cluster() {
    needs!("openssl");
    let mut cluster = TestCluster::start();
    claims! {
        cluster;
        a_colleague_comes_and_goes,
        deleted_objects_come_back_from_a_backup,
        a_wrong_clock_is_named,
        every_node_makes_the_daily_backup,
        the_ca_is_replaced_while_mail_flows,
        a_node_gets_another_name,
        the_daily_backup_outlives_keys_and_members,
        a_lost_majority_is_recovered,
        a_backup_starts_a_new_cluster,
    }
}

/// Runs the node's program by itself, and requires exit code 0.
#[track_caller]
fn posthouse(args: &[&str]) -> String {
    let output = Command::new(binary("posthouse")).args(args).output().unwrap();
    let said = [output.stdout, output.stderr].concat();
    let said = String::from_utf8_lossy(&said).into_owned();
    assert!(output.status.success(), "posthouse {args:?}: {}\n{said}", output.status);
    said
}

fn a_colleague_comes_and_goes(cluster: &mut TestCluster) {
    cluster.wait_healthy();
    let (file, own) = (cluster.path().join("anna.toml"), cluster.path().join("anna"));
    let file = file.to_str().unwrap();
    cluster.ctl.ok(&["user", "add", "anna", "--role", "operator", "--out", file]);
    let anna = Ctl::new(&["--config-dir", own.to_str().unwrap()]);
    anna.ok(&["context", "add", "hers", "--from-file", file]);
    anna.ok(&["node", "drain", "n2"]);
    anna.ok(&["node", "resume", "n2"]);
    assert_eq!(cluster.ctl.last_change()["who"], "anna");
    let (code, said) = anna.fails(&["domain", "add", "annas.example"]);
    assert!(code != 0 && said.contains("this needs admin"), "{code}: {said}");
    cluster.ctl.ok(&["user", "set", "anna", "--role", "admin"]);
    anna.ok(&["domain", "add", "annas.example"]);
    cluster.ctl.ok(&["user", "remove", "anna"]);
    for words in [&["node", "list"][..], &["domain", "list"], &["domain", "delete", "annas.example", "--yes"]] {
        let (code, said) = anna.fails(words);
        assert!(code != 0 && said.contains("PH-AUTH-001"), "{words:?}: {code}: {said}");
    }
}

fn deleted_objects_come_back_from_a_backup(cluster: &mut TestCluster) {
    cluster.wait_healthy();
    let file = |name: &str| cluster.path().join(name).to_str().unwrap().to_owned();
    let (backup, phrase, password) = (file("single.backup"), file("single.phrase"), file("single.password"));
    std::fs::write(&phrase, "correct horse\n").unwrap();
    std::fs::write(&password, "a long enough password\n").unwrap();
    let ctl = &cluster.ctl;
    ctl.ok(&["connector", "create", "attic", "--from", "127.0.77.0/28", "--relay", "external"]);
    ctl.ok(&["allowlist", "add", "attic", "127.0.77.40", "--note", "plotter", "--expires", "2099-12-31"]);
    ctl.ok(&["credential", "create", "plotter", "--sender", "plotter@corp.example", "--password-file", &password]);
    let shown = || {
        let mut connector = ctl.json(&["connector", "show", "attic"]);
        connector.as_object_mut().unwrap().retain(|key, _| !key.contains("revision"));
        let ranges = ctl.json(&["allowlist", "list", "attic"])["entries"].as_array().unwrap().clone();
        let facts = ["range", "note", "expires_at"];
        (connector, ranges.iter().map(|range| facts.map(|fact| range[fact].clone())).collect::<Vec<_>>())
    };
    let before = shown();
    ctl.ok(&["backup", "create", &backup, "--passphrase-file", &phrase]);
    let restore = ["backup", "restore", &backup, "--passphrase-file", &phrase, "--yes"];
    let (code, said) = ctl.fails(&[&restore[..], &["--only", "connector/atic"]].concat());
    assert!(code == 3 && said.contains("did you mean \"attic\""), "{code}: {said}");
    // One is gone, and one was changed.
    ctl.ok(&["credential", "delete", "plotter", "--yes"]);
    ctl.ok(&["connector", "set", "attic", "--max-message-size", "1MB"]);
    ctl.ok(&["allowlist", "remove", "attic", "127.0.77.40", "--yes"]);
    ctl.ok(&["allowlist", "add", "attic", "127.0.77.50"]);
    ctl.ok(&["domain", "add", "newer.example"]);
    ctl.ok(&[&restore[..], &["--only", "connector/attic", "--only", "credential/plotter"]].concat());
    assert_eq!(shown(), before);
    ctl.ok(&["credential", "test", "plotter", "--password-file", &password]);
    ctl.ok(&["connector", "delete", "attic", "--yes"]);
    ctl.ok(&[&restore[..], &["--only", "connector/attic"]].concat());
    assert_eq!(shown(), before);
    ctl.ok(&["domain", "show", "newer.example"]);
}

fn a_wrong_clock_is_named(cluster: &mut TestCluster) {
    cluster.wait_healthy();
    let index = (cluster.leader() + 1) % 3;
    let name = cluster.nodes[index].name.clone();
    let wanted = format!("the clock of {name} is 1day ahead of that of ");
    let is_named = |cluster: &TestCluster| {
        let status = cluster.ctl.try_json(&["status"])?;
        let warnings = status["warnings"].as_array()?;
        Some(warnings.iter().any(|warning| warning.as_str().is_some_and(|text| text.contains(&wanted))))
    };
    let later = days_later(cluster.path(), 1);
    let mut restart = |under: Vec<String>, is_wrong: bool| {
        assert_eq!(cluster.procs[index].take().unwrap().terminate(), Some(0));
        cluster.nodes[index].under = under;
        cluster.restart_node(index);
        until(START, "status compares the clocks", || (is_named(cluster)? == is_wrong).then_some(()));
    };
    restart(later, true);
    restart(Vec::new(), false);
}

/// The number of CAs, and their text.
fn authorities(ctl: &Ctl) -> (usize, String) {
    let text = ctl.ok(&["tls", "ca"]);
    (text.matches("BEGIN CERTIFICATE").count(), text)
}

/// A device that trusts only these CAs accepts the cluster's certificate.
#[track_caller]
fn verifies(cluster: &TestCluster, ca_pem: &str) {
    let file = cluster.path().join("trusted.pem");
    std::fs::write(&file, ca_pem).unwrap();
    let (port, file) = (cluster.submissions.to_string(), file.display().to_string());
    let mut command = Command::new("openssl");
    command.args(["s_client", "-connect", &port, "-CAfile", &file, "-verify_return_error", "-brief"]);
    command.args(["-verify_hostname", "localhost"]).stdin(std::process::Stdio::null());
    let output = command.output().unwrap();
    assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
}

fn the_ca_is_replaced_while_mail_flows(cluster: &mut TestCluster) {
    cluster.wait_healthy();
    (0..3).for_each(|index| in_rotation(cluster, index));
    // Another administrator's machine, which is in use between the two steps, and one that is not.
    let other = |name: &str| {
        let file = cluster.path().join(format!("{name}.toml"));
        cluster.ctl.ok(&["user", "add", name, "--role", "admin", "--out", file.to_str().unwrap()]);
        let own = Ctl::new(&["--config-dir", cluster.path().join(name).to_str().unwrap()]);
        own.ok(&["context", "add", "test", "--from-file", file.to_str().unwrap()]);
        own
    };
    let (ben, away) = (other("ben"), other("away"));
    let (count, before) = authorities(&cluster.ctl);
    assert_eq!(count, 1);
    let (tally, stop, target) = (Tally::default(), AtomicBool::new(false), cluster.smtp);
    std::thread::scope(|scope| {
        let _stop = OnDrop(&stop);
        scope.spawn(|| tally.storm(4, target, &stop));
        let began = Instant::now();
        cluster.ctl.ok(&["tls", "ca", "rotate"]);
        let (count, both) = authorities(&cluster.ctl);
        assert!(count == 2 && both.ends_with(&before), "the new CA signs, and the old one is trusted");
        until(START, "the other administrator sees a healthy cluster", || {
            ben.run(&["status"]).status.success().then_some(())
        });
        assert!(cluster.ctl.status().contains("posthousectl tls ca rotate --finish"), "status names the rotation");
        let data_keys = || std::fs::read(cluster.nodes[1].dir.join("data/data.key")).unwrap();
        let old_keys = data_keys();
        cluster.ctl.ok(&["tls", "ca", "rotate", "--finish", "--dry-run"]);
        assert!(data_keys() == old_keys, "a dry run gives no node a new data key");
        cluster.ctl.ok(&["tls", "ca", "rotate", "--finish", "--yes"]);
        assert!(data_keys() != old_keys);
        assert!(!cluster.ctl.status().contains("tls ca rotate"));
        let (count, after) = authorities(&cluster.ctl);
        assert!(count == 1 && after != before && both.starts_with(&after));
        println!("CA replaced after {} ms", began.elapsed().as_millis());
        verifies(cluster, &before);
        cluster.ctl.ok(&["tls", "issue"]);
        verifies(cluster, &before);
        verifies(cluster, &after);
        // Everything that starts anew uses what was stored.
        for index in 0..3 {
            assert_eq!(cluster.procs[index].take().unwrap().terminate(), Some(0));
            cluster.restart_node(index);
            cluster.wait_healthy();
            in_rotation(cluster, index);
        }
    });
    cluster.front.take().unwrap().terminate();
    cluster.start_front();
    cluster.wait_for_front();
    let failed = tally.failed.into_inner().unwrap();
    for message in &failed {
        println!("{} on \"{}\": {:?}", message.id, message.node, message.outcome);
    }
    // A session that began before is ended if no quorum confirms the state for five seconds.
    let allowed = if is_full() { 0 } else { tally.tried.into_inner() / 50 };
    assert!(failed.len() as u64 <= allowed as u64, "{} messages were not accepted", failed.len());
    tally.ledger.into_inner().unwrap().settle(cluster, START);
    until(START, "all is well", || ben.run(&["status"]).status.success().then_some(()));
    // Its certificate is of the old CA.
    for words in [&["node", "list"][..], &["domain", "add", "away.example"]] {
        let (code, said) = away.fails(words);
        assert!(code == 5 && said.contains("CA was replaced") && said.contains("user add"), "{code}: {said}");
    }
    cluster.ctl.ok(&["user", "remove", "away", "--keep-access"]);
    away.ok(&["context", "remove", "test", "--yes"]);
    let file = cluster.path().join("again.toml");
    cluster.ctl.ok(&["user", "add", "away", "--role", "admin", "--out", file.to_str().unwrap()]);
    away.ok(&["context", "add", "test", "--from-file", file.to_str().unwrap()]);
    away.ok(&["node", "list"]);
    // The certificate's key and the front's are still readable.
    verifies(cluster, &before);
    let outcome = Device::new("127.0.31.7", cluster.smtp).send("resealed", "x@partner.example");
    assert!(matches!(outcome, Outcome::Promised(_)), "{outcome:?}");
}

/// Accepts a message that cannot leave yet, directly on this node.
fn accept_waiting(cluster: &TestCluster, index: usize, id: &str) {
    let closed = format!("127.0.0.1:{}", free_port());
    cluster.ctl.ok(&["route", "add", "later.example", "--to", &closed]);
    until(START, "all members have the route", || cluster.agrees().then_some(()));
    let outcome = Device::new("127.0.31.251", cluster.nodes[index].smtp).send(id, "x@later.example");
    assert!(matches!(outcome, Outcome::Promised(_)), "{outcome:?}");
}

/// Lets the message of [`accept_waiting`] leave.
fn release(cluster: &TestCluster, id: &str) {
    cluster.ctl.ok(&["route", "set", "later.example", "--to", &cluster.sink_addr.to_string()]);
    cluster.ctl.ok(&["queue", "retry", "--all"]);
    cluster.message_with(&format!("{id}@device.example"));
    cluster.ctl.ok(&["route", "delete", "later.example", "--yes"]);
}

fn a_node_gets_another_name(cluster: &mut TestCluster) {
    cluster.wait_healthy();
    let index = (cluster.leader() + 1) % 3;
    accept_waiting(cluster, index, "renamed");
    let (old, new) = (cluster.nodes[index].name.clone(), "frankfurt");
    cluster.own_ctl(index).ok(&["node", "leave", "--force", "--yes"]);
    assert_eq!(cluster.procs[index].take().unwrap().terminate(), Some(0));
    let file = cluster.nodes[index].dir.join("node.toml");
    let text = std::fs::read_to_string(&file).unwrap();
    std::fs::write(&file, text.replace(&format!("name = \"{old}\""), &format!("name = \"{new}\""))).unwrap();
    let own = cluster.own_ctl(index);
    new.clone_into(&mut cluster.nodes[index].name);
    cluster.restart_node(index);
    until(START, "it waits for a cluster", || own.try_json(&["status"]));
    // Joining waits for a leader, which the two others lack while one of them restarts.
    let (token, other) = (cluster.token("voter"), (index + 1) % 3);
    cluster.kill_node(other);
    std::thread::scope(|scope| {
        scope.spawn(|| own.ok(&["node", "add", "--token", &token, "--replaces", &old]));
        cluster.restart_node(other);
    });
    in_rotation(cluster, index);
    cluster.wait_healthy();
    release(cluster, "renamed");
    let (code, said) = cluster.ctl.fails(&["node", "show", &old]);
    assert_eq!(code, 3, "{said}");
}

/// Gives a stopped node's data to another user than root, as a package does. Without root, the test has one user.
fn give_to_a_service_user(data: &Path) {
    if rustix::process::geteuid().is_root() {
        let status = Command::new("chown").args(["-R", "65534:65534"]).arg(data).status().unwrap();
        assert!(status.success());
    }
}

/// A file of root would keep the node from starting.
#[track_caller]
fn assert_has_one_owner(data: &Path) {
    let owner = data.metadata().unwrap().uid().to_string();
    let found = Command::new("find").arg(data).args(["!", "-uid", &owner]).output().unwrap();
    assert!(found.status.success() && found.stdout.is_empty(), "{}", String::from_utf8_lossy(&found.stdout));
}

fn a_lost_majority_is_recovered(cluster: &mut TestCluster) {
    cluster.wait_healthy();
    accept_waiting(cluster, 2, "survives");
    let survivor = cluster.nodes[2].clone();
    cluster.kill_node(0);
    cluster.kill_node(1);
    assert_ne!(cluster.ctl.run(&["domain", "add", "no-quorum.example"]).status.code(), Some(0));
    let (began, config) = (Instant::now(), survivor.dir.join("node.toml"));
    let config = config.to_str().unwrap();
    assert_eq!(cluster.procs[2].take().unwrap().terminate(), Some(0));
    give_to_a_service_user(&survivor.dir.join("data"));
    let said = posthouse(&["recover", "--config", config]);
    assert_has_one_owner(&survivor.dir.join("data"));
    let next = format!("posthouse recover --yes-i-am-alone {}", survivor.name);
    assert!(said.contains(&next), "{said}");
    posthouse(&["recover", "--config", config, "--yes-i-am-alone", &survivor.name]);
    assert_has_one_owner(&survivor.dir.join("data"));
    cluster.restart_node(2);
    until(START, "it leads", || {
        let status = cluster.ctl.try_json(&["cluster", "status"])?;
        (status["leader"] == survivor.name.as_str()).then_some(())
    });
    release(cluster, "survives");
    in_rotation(cluster, 2);
    let outcome = Device::new("127.0.31.7", cluster.smtp).send("after-recovery", "x@partner.example");
    assert!(matches!(outcome, Outcome::Promised(_)), "{outcome:?}");
    println!("RECOVERED after {} ms", began.elapsed().as_millis());

    // The others come back after all: they accept nothing until they join again.
    for index in [0, 1] {
        cluster.restart_node(index);
        let own = cluster.own_ctl(index);
        until(START, "it answers", || own.try_json(&["status"]));
        until(START, "it learns that it was removed", || {
            let (code, page) = cluster.node_page(index, "/readyz");
            (code == 503 && page.contains("the cluster has removed this node")).then_some(())
        });
        own.ok(&["node", "leave", "--yes"]);
        own.ok(&["node", "add", "--token", &cluster.token("voter")]);
    }
    cluster.wait_healthy();
    until(START, "all members have the same state", || cluster.agrees().then_some(()));
}

/// Waits until the newest daily backup of a node opens with the passphrase in this file.
fn fetch_daily(cluster: &TestCluster, node: usize, phrase: &str) {
    let copy = cluster.path().join("daily.backup").display().to_string();
    let fetch = format!("--endpoint {} backup fetch {copy}", cluster.nodes[node].rpc);
    until(START, "the daily backup opens", || {
        _ = std::fs::remove_file(&copy);
        let verify = format!("backup verify {copy} --passphrase-file {}", cluster.path().join(phrase).display());
        (cluster.ctl.line(&fetch).0 == 0 && cluster.ctl.line(&verify).0 == 0).then_some(())
    });
}

fn every_node_makes_the_daily_backup(cluster: &mut TestCluster) {
    let (ctl, dir) = (&cluster.ctl, cluster.path().display());
    ctl.says(&format!("backup fetch {dir}/daily.backup"), 3, &["posthousectl backup daily"]);
    let before = ctl.last_change()["revision"].clone();
    for (phrase, text) in [("short", "short"), ("first", "the first passphrase"), ("second", "the second passphrase")] {
        std::fs::write(cluster.path().join(phrase), text).unwrap();
    }
    ctl.says(&format!("backup daily --passphrase-file {dir}/short"), 8, &["PH-BACKUP-001"]);
    for phrase in ["first", "second"] {
        ctl.says(&format!("backup daily --passphrase-file {dir}/{phrase}"), 0, &["outside the cluster"]);
        (0..3).for_each(|node| fetch_daily(cluster, node, phrase));
    }
    ctl.says(&format!("history rollback {before} --object settings --yes"), 0, &[]);
}

/// The passphrase is sealed with a new key by now, and no node has a file.
fn the_daily_backup_outlives_keys_and_members(cluster: &mut TestCluster) {
    cluster.wait_healthy();
    std::fs::remove_dir_all(cluster.nodes[0].dir.join("data/backups")).unwrap();
    cluster.kill_node(0);
    cluster.restart_node(0);
    fetch_daily(cluster, 0, "second");
    cluster.wait_healthy();
    cluster.ctl.says("backup daily --off", 0, &["daily backup ended"]);
}

fn a_backup_starts_a_new_cluster(cluster: &mut TestCluster) {
    cluster.wait_healthy();
    let (backup, phrase) = (cluster.path().join("prod.backup"), cluster.path().join("passphrase"));
    let (backup, phrase) = (backup.to_str().unwrap(), phrase.to_str().unwrap());
    std::fs::write(phrase, "correct horse\n").unwrap();
    cluster.ctl.ok(&["backup", "create", backup, "--passphrase-file", phrase]);
    cluster.ctl.ok(&["backup", "verify", backup, "--passphrase-file", phrase]);
    let domains = cluster.ctl.json(&["domain", "list"]);
    // Everything is lost, and another machine begins with the backup.
    (0..3).for_each(|index| cluster.kill_node(index));
    let node = cluster.nodes[0].clone();
    std::fs::remove_dir_all(node.dir.join("data")).unwrap();
    std::fs::create_dir(node.dir.join("data")).unwrap();
    give_to_a_service_user(&node.dir.join("data"));
    let config = node.dir.join("node.toml");
    posthouse(&["restore", "--config", config.to_str().unwrap(), backup, "--passphrase-file", phrase]);
    assert_has_one_owner(&node.dir.join("data"));
    cluster.restart_node(0);
    let restored = until(START, "it has the configuration", || cluster.ctl.try_json(&["domain", "list"]));
    assert_eq!(restored["domains"], domains["domains"]);
    in_rotation(cluster, 0);
    let outcome = Device::new("127.0.31.7", cluster.smtp).send("restored", "x@partner.example");
    assert!(matches!(outcome, Outcome::Promised(_)), "{outcome:?}");
    cluster.message_with("restored@device.example");
    until(Duration::from_secs(30), "it can be changed", || {
        cluster.ctl.run(&["domain", "add", "after-restore.example"]).status.success().then_some(())
    });
}
