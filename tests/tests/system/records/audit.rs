//! What people did is on record, also after the node that they have called is gone.

use posthouse_tests::clients::visitor::CONSOLE;
use posthouse_tests::cluster::Stage;
use posthouse_tests::faults::disk::Disk;
use posthouse_tests::faults::on_disk::{NODE, on_disk};
use posthouse_tests::{Ability, Device, TestCluster, free_port, needs, repository};
use serde_json::json;

use super::ledger::json;
use crate::console::site::token;

#[test]
fn the_audit_trail_survives_its_node() {
    let mut cluster = TestCluster::start_with(CONSOLE);
    let sudo = cluster.own_ctl(0).under(vec!["env".to_owned(), "SUDO_USER=bert".to_owned()]);
    sudo.says(&format!("route add waits.example --to 127.0.0.1:{}", free_port()), 0, &[]);
    cluster.wait_healthy();
    Device::new("127.0.31.7", cluster.nodes[1].smtp).send("salary", "ceo@waits.example");
    let anna = cluster.invited("anna", "helpdesk");
    (0..3).for_each(|_| _ = anna.get("/messages?recipient=ceo@waits.example").has(200, &["1 message"]));
    cluster.stranger(0).post("/sign-in", &[("user", "a-password-by-mistake"), ("password", "wrong")]);
    let (id, dir) = (sudo.says("queue list -o name", 0, &[]), cluster.path().display());
    std::fs::write(cluster.path().join("phrase"), "a-password-of-the-backup").unwrap();
    for line in [
        format!("queue show --headers {id}"),
        format!("queue export --out {dir}/exported --id {id}"),
        format!("backup create {dir}/backup --passphrase-file {dir}/phrase"),
        "message export --all --since 1h".to_owned(),
        "queue delete --domain waits.example --yes --reason 'ticket 7'".to_owned(),
    ] {
        sudo.says(&line, 0, &[]);
    }
    cluster.kill_node(0);

    let ctl = cluster.own_ctl(2);
    ctl.until_it_says("audit", "queue delete  ");
    let trail = json(&ctl, "audit")["actions"].take();
    assert!(!trail.to_string().contains("a-password"), "{trail}");
    for (who, from, action, filter) in [
        ("anna", "127.0.0.1", "sign-in", "method=link"),
        ("", "127.0.0.1", "sign-in", "method=password"),
        ("anna", "127.0.0.1", "message trace", "recipient=\"ceo@waits.example\""),
        ("(sudo: bert)", "unix", "queue show", "header"),
        ("(sudo: bert)", "unix", "queue export", id.trim()),
        ("(sudo: bert)", "unix", "backup create", ""),
        ("(sudo: bert)", "unix", "message export", ""),
        ("(sudo: bert)", "unix", "queue delete", "reason=\"ticket 7\""),
    ] {
        let of_action = trail.as_array().unwrap().iter().filter(|one| one["action"] == action);
        let found = Vec::from_iter(of_action.filter(|one| one["filter"].as_str().unwrap().contains(filter)));
        let [one] = found.as_slice() else { panic!("{action} {filter}: {trail:#}") };
        assert!(
            one["who"].as_str().unwrap().ends_with(who)
                && one["from"] == from
                && one["count"] == 1
                && one["node"] == "n1",
            "{one}"
        );
    }
    assert!(!ctl.says("audit --who ANNA", 0, &["sign-in"]).contains("bert"));
    assert_eq!(json(&ctl, "report")["total"]["failed_recipients"], 0, "a deletion is no failure");
}

#[test]
#[ignore = "extended: a quick test covers its subject"]
fn the_history_is_filtered_and_the_manual_works() {
    let cluster = TestCluster::start_with(CONSOLE);
    let sudo = cluster.own_ctl(0).under(vec!["env".to_owned(), "SUDO_USER=bert".to_owned()]);
    let (anna, _) = (cluster.invited("anna", "viewer"), cluster.invited("carl", "viewer"));
    cluster.wait_healthy();
    for line in ["user disable carl", "user enable carl", "node drain n3 --move-queue", "node resume n3"] {
        sudo.says(&format!("{line} --yes"), 0, &[]);
    }
    let listed =
        sudo.says("history list --who bert --since 1h --no-headers", 0, &["disabled user carl", "enabled user carl"]);
    assert_eq!(listed.lines().count(), 4, "{listed}");
    sudo.says("history list --until 1h", 0, &["nothing found"]);
    assert_eq!(anna.get("/history.csv?who=bert").has(200, &["disabled user carl"]).body.lines().count(), 5);
    anna.get("/history?since=soon").has(400, &["time is not valid"]);

    sudo.says("settings set report_names_days=9", 2, &["needs a confirmation"]);
    for page in ["reports", "audit"] {
        let text = std::fs::read_to_string(repository().join(format!("docs/{page}.md"))).unwrap();
        sudo.follow(&Vec::from_iter(text.lines().filter(|line| line.starts_with("posthousectl "))).join("\n"), "");
    }
    for line in ["report --since 1h --until 2h", "report --by device --name printer", "audit --since 1h --until 2h"] {
        sudo.says(line, 8, &["PH-REPORT-001"]);
    }
}

#[test]
#[ignore = "extended: fills the audit log of a small disk"]
fn searches_displace_no_deletion_on_a_small_disk() {
    needs!(Ability::Disks, "curl");
    let disk = Disk::new(100);
    let place = on_disk(disk.path());
    let cluster = TestCluster::start_on(&Stage { place: &place, node_lines: CONSOLE, ..Stage::loopback() });
    let (own, script) = (cluster.own_ctl(NODE), token(&cluster, "script", "viewer"));
    own.says("queue delete --domain waits.example --yes", 0, &[]);
    own.says("message export --all --since 1h", 0, &[]);

    let bearer = format!("Authorization: Bearer {script}");
    for number in 0..1000 {
        let request = json!({"letters": {"message_id": format!("{number}-{}@corp.example", "x".repeat(900))}});
        let options = ["-H", &bearer, "--data-binary", &request.to_string()];
        cluster.stranger(NODE).request("/api/v1/MessageTrace", &options).has(200, &[]);
    }
    own.until_it_says("audit --action trace --limit 1", "may be missing");
    for action in ["queue delete", "message export"] {
        assert!(own.says(&format!("audit --action '{action}' --no-headers"), 0, &[]).contains(action));
    }
    assert_eq!(json(&own, "audit --action export")["gaps"], json!([]));
}
