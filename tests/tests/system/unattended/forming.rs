//! Nodes with `[join]` form one cluster and heal it. They never create a second cluster, and never recover by themselves.

use std::os::unix::process::ExitStatusExt;
use std::path::Path;
use std::process::Command;
use std::time::Duration;

use posthouse_tests::cluster::START;
use posthouse_tests::faults::strace::Strace;
use posthouse_tests::{Ability, Proc, binary, claims, free_port, needs, until};
use rustix::process::Signal;

use super::{FRONT, Farm, new_secret, output, succeeds};

#[test]
#[ignore = "extended: a quick test covers its subject"]
fn a_cluster_forms_and_heals_by_itself() {
    needs!("openssl", "/usr/sbin/haproxy");
    let mut farm = Farm::formed(4);
    claims! {
        farm;
        a_script_gets_in_with_the_token_alone,
        a_relay_in_the_middle_gets_nothing,
        strangers_wait_and_name_the_cause,
        a_front_joins_and_replaces_itself,
        moved_machines_meet_at_the_founders,
        the_secret_is_changed_without_a_restart,
        lost_raft_data_are_healed,
        a_first_founder_that_is_cut_off_waits,
        two_empty_founders_wait_for_a_recovery,
        another_name_does_not_let_a_removed_node_in,
        former_members_wait_for_an_administrator,
    }
}

fn a_script_gets_in_with_the_token_alone(farm: &Farm) {
    let (ctl, add) = (farm.remote("script"), format!("context add mail --endpoint {} --token-file", farm.rpc(2)));
    ctl.says(&format!("{add} {}", farm.path("node.secret").display()), 4, &["the cluster has no such token"]);
    for _ in 0..2 {
        ctl.says(&format!("{add} {}", farm.path("admin.token").display()), 0, &[]);
    }
    let smtp = format!("context add smtp --endpoint {} --token-file", Farm::at(1, farm.smtp));
    ctl.says(&format!("{smtp} {}", farm.path("admin.token").display()), 5, &["not a cluster port"]);
    let file = farm.write("relay.toml", "[domain]\n'corp.example' = 'authoritative'\n");
    let apply = format!("apply -f {file} --yes --changed-exit-code 10");
    ctl.says(&apply, 10, &["corp.example"]);
    let revision = ctl.last_change()["revision"].to_string();
    ctl.says(&apply, 0, &[]);
    ctl.says("node remove n9 --if-exists", 0, &["unchanged", "no member"]);
    ctl.says("node allow n9", 0, &["unchanged", "no node of this name is kept out"]);
    ctl.says("node remove n9 --yes", 3, &[]);
    assert_eq!(ctl.last_change()["revision"].to_string(), revision);
    assert_eq!(ctl.ok(&["user", "list", "-o", "name"]), "automation\n");
}

fn a_relay_in_the_middle_gets_nothing(farm: &mut Farm) {
    let (relay, root) = (Farm::at(50, free_port()), farm.dir.path().display());
    let make = "openssl req -x509 -newkey rsa:2048 -nodes -subj /CN=relay -keyout relay.pem.key -out relay.pem";
    succeeds(Command::new("sh").args(["-c", make]).current_dir(farm.dir.path()));
    let config = format!(
        "listen relay\n timeout client 9s\n timeout server 9s\n timeout connect 9s\n \
         bind {relay} ssl crt {root}/relay.pem alpn h2\n server n1 {} ssl verify none alpn h2\n",
        farm.rpc(1)
    );
    let args = ["-f".to_owned(), farm.write("haproxy.cfg", &config)];
    let _haproxy = Proc::start("haproxy", farm.dir.path(), Path::new("/usr/sbin/haproxy"), &args);
    farm.start_with(FRONT, ("founders = ", &format!("founders = ['{relay}'] # ")));
    farm.waits(FRONT, &format!("{relay}: the node has another secret"));
    farm.destroy(FRONT);
    let add = format!("context add mail --endpoint {relay} --token-file {}", farm.path("admin.token").display());
    farm.remote("relayed").says(&add, 4, &["no such token"]);
}

fn strangers_wait_and_name_the_cause(farm: &mut Farm) {
    farm.write("other.secret", &new_secret());
    let no_further = format!("[\"{}\"]", farm.rpc(4));
    for (change, reason) in [
        (("node.secret", "other.secret"), "the node has another secret"),
        (("'mail'", "'other'"), "belongs to cluster \"mail\", not \"other\""),
        ((&*no_further, "[]"), "no address of join.founders or join.discover leads to this node"),
        (("name = '${NAME}'", "name = 'n2'"), "another machine answers at"),
    ] {
        farm.start_with(4, change);
        farm.waits(4, reason);
        for command in ["status", "front list"] {
            let (_, said) = farm.ctl(4).line(command);
            assert!(said.contains(reason) && !said.contains("cluster init"), "{said}");
        }
    }
    farm.destroy(4);
    farm.start_with(FRONT, ("front.secret", "node.secret"));
    farm.waits(FRONT, "the node has another secret");
    farm.destroy(FRONT);
    farm.healthy(3);
    let (log, secret) = (farm.running[&1].log_text(), farm.read("node.secret"));
    assert!(log.contains("a secret was not accepted") && !log.contains(secret.trim()));
}

fn a_front_joins_and_replaces_itself(farm: &mut Farm) {
    let key = |farm: &Farm| farm.ctl(1).json(&["front", "list"])["fronts"][0]["key_id"].as_str().unwrap().to_owned();
    farm.start(FRONT);
    farm.is_ready(FRONT);
    let first = key(farm);
    farm.destroy(FRONT);
    farm.start(FRONT);
    farm.is_ready(FRONT);
    assert_ne!(key(farm), first);
    farm.destroy(FRONT);
    farm.ctl(1).says("front remove n100 --yes", 0, &[]);
    farm.start(FRONT);
    farm.waits(FRONT, "posthousectl front allow n100");
    farm.ctl(1).says("front allow n100", 0, &["allowed to join again"]);
    farm.is_ready(FRONT);
    farm.destroy(FRONT);
}

fn moved_machines_meet_at_the_founders(farm: &mut Farm) {
    farm.start(FRONT);
    farm.is_ready(FRONT);
    let machines: Vec<u8> = std::mem::take(&mut farm.running).into_keys().collect();
    let moves = [&mut farm.rpc, &mut farm.smtp].map(|port| (std::mem::replace(port, free_port()), *port));
    for file in ["node.toml", "front.toml"] {
        let moved = |text: String, (old, new): (u16, u16)| text.replace(&format!(":{old}"), &format!(":{new}"));
        farm.write(file, &moves.into_iter().fold(farm.read(file), moved));
    }
    machines.into_iter().for_each(|machine| farm.start(machine));
    farm.healthy(3);
    farm.is_ready(FRONT);
    farm.destroy(FRONT);
}

fn the_secret_is_changed_without_a_restart(farm: &mut Farm) {
    let (old, new) = (farm.read("node.secret"), new_secret());
    farm.write("old.secret", &old);
    farm.write("node.secret", &new);
    farm.destroy(3);
    farm.start_with(3, ("node.secret", "old.secret"));
    farm.waits(3, "the node has another secret");
    farm.write("node.secret", &format!("{new}{old}"));
    farm.is_ready(3);
    farm.healthy(3);
    farm.write("node.secret", &new);
    farm.start(3);
    farm.healthy(3);
}

fn lost_raft_data_are_healed(farm: &mut Farm) {
    farm.running.remove(&2);
    std::fs::remove_dir_all(farm.path("n2/raft")).unwrap();
    farm.start(2);
    farm.is_ready(2);
    farm.healthy(3);
    farm.ctl(1).says("history list", 0, &["replacing node n2"]);
}

/// Several rounds of questions.
fn watch_for_a_while(farm: &Farm, empty: &[u8]) {
    std::thread::sleep(Duration::from_secs(4));
    assert!(empty.iter().all(|node| !farm.path(&format!("n{node}/identity.json")).exists()));
}

fn a_first_founder_that_is_cut_off_waits(farm: &mut Farm) {
    let before = farm.healthy(3);
    farm.destroy(1);
    [2, 3].iter().for_each(|node| farm.running[node].signal(Signal::STOP));
    farm.start_with(1, ("discover", "# discover"));
    farm.waits(1, &format!("{}: no answer within 3 s; {}: no answer", farm.rpc(2), farm.rpc(3)));
    farm.ctl(1).says("cluster init --name mail", 6, &["may be a member: no answer"]);
    farm.ctl(1).says("cluster init", 6, &["cluster init --name mail"]);
    watch_for_a_while(farm, &[1]);
    [2, 3].iter().for_each(|node| farm.running[node].signal(Signal::CONT));
    farm.is_ready(1);
    assert_eq!(farm.healthy(3)["cluster_id"], before["cluster_id"]);
}

fn two_empty_founders_wait_for_a_recovery(farm: &mut Farm) {
    [1, 2].into_iter().for_each(|node| farm.destroy(node));
    [1, 2].into_iter().for_each(|node| farm.start(node));
    [1, 2].into_iter().for_each(|node| farm.waits(node, &format!("the cluster of {} has no quorum", farm.rpc(3))));
    watch_for_a_while(farm, &[1, 2]);
    farm.running.remove(&3);
    farm.write("environment", "NAME=n3\nADDRESS=127.0.40.3\n");
    let mut recover = Command::new(binary("posthouse"));
    succeeds(recover.env_remove("NAME").args(["recover", "--yes-i-am-alone", "n3", "-c"]).arg(farm.path("node.toml")));
    farm.start(3);
    farm.healthy(3);
    farm.ctl(1).says("domain list", 0, &["corp.example"]);
}

fn another_name_does_not_let_a_removed_node_in(farm: &mut Farm) {
    farm.start_with(2, ("name = '${NAME}'", "name = 'renamed'"));
    farm.healthy(3);
    farm.ctl(3).says("node remove n2 --yes", 0, &[]);
    farm.waits(2, "this node was n2 in the cluster");
    farm.ctl(2).says("node leave --yes", 0, &[]);
    farm.is_ready(2);
    farm.ctl(3).says("node list", 0, &["renamed"]);
}

fn former_members_wait_for_an_administrator(farm: &mut Farm) {
    [1, 2].into_iter().for_each(|node| farm.destroy(node));
    farm.running.remove(&3);
    std::fs::remove_file(farm.path("n3/identity.json")).unwrap();
    (1..=3).for_each(|node| farm.start_with(node, ("discover", "# discover")));
    farm.waits(1, &format!("{} was a member", farm.rpc(3)));
    farm.waits(2, &format!("{} was a member", farm.rpc(3)));
    farm.ctl(2).says("cluster init --name mail", 0, &[]);
    farm.healthy(3);
}

#[test]
fn two_first_founders_create_nothing() {
    needs!("openssl");
    let mut farm = Farm::new(3);
    let pair = |first, second| format!("{:?}, {:?}", farm.rpc(first), farm.rpc(second));
    let (usual, swapped) = (pair(1, 2), pair(2, 1));
    farm.start_with(2, (&usual, &swapped));
    [1, 3].into_iter().for_each(|node| farm.start(node));
    (1..=3).for_each(|node| farm.waits(node, "the same join.founders in the same order"));
    assert!(farm.clusters().is_empty());
    farm.start(2);
    farm.healthy(3);
}

#[test]
fn weak_secrets_keep_a_new_node_from_starting() {
    needs!("openssl");
    let farm = Farm::new(3);
    farm.write("environment", "NAME=n1\nADDRESS=127.0.40.1\n");
    for (secret, cause) in [("correct-horse", "needs 43 characters"), (&farm.read("front.secret"), "the same secret")] {
        farm.write("node.secret", secret);
        for command in ["check-config", "node"] {
            let mut program = Command::new("timeout");
            program.arg("20").arg(binary("posthouse")).args([command, "-c"]).arg(farm.path("node.toml"));
            let (succeeded, said) = output(&mut program);
            assert!(!succeeded && said.contains(cause) && said.contains("join.secret_file"), "{said}");
        }
    }
}

#[test]
fn the_root_of_a_foreign_volume_is_named() {
    needs!(Ability::Root, "openssl", "setpriv");
    let farm = Farm::new(3);
    farm.write("environment", "NAME=n1\nADDRESS=127.0.40.1\n");
    std::fs::create_dir(farm.path("n1")).unwrap();
    let mut program = Command::new("setpriv");
    program.args(super::helm::AS_POD_USER).arg(binary("posthouse")).args(["node", "-c"]).arg(farm.path("node.toml"));
    let (succeeded, said) = output(&mut program);
    let advice = format!("data_dir = \"{}\"", farm.path("n1/data").display());
    assert!(!succeeded && said.contains("belongs to user 0") && said.contains(&advice), "{said}");
}

#[test]
#[ignore = "extended: forms many clusters"]
fn each_order_of_starting_gives_one_cluster() {
    needs!("openssl");
    for [first, second, last] in [[1, 2, 3], [1, 3, 2], [2, 1, 3], [2, 3, 1], [3, 1, 2], [3, 2, 1]] {
        let mut farm = Farm::new(3);
        for node in [first, second] {
            farm.start(node);
            farm.waits(node, &format!("{}: Connection refused", farm.rpc(last)));
        }
        assert!(farm.clusters().is_empty());
        farm.start(last);
        farm.healthy(3);
    }
}

#[test]
#[ignore = "extended: forms many clusters"]
fn new_founders_find_the_further_nodes() {
    needs!("openssl");
    let mut farm = Farm::new(4);
    (1..=4).for_each(|node| farm.start(node));
    farm.healthy(4);
    (1..=3).for_each(|node| farm.destroy(node));
    (1..=3).for_each(|node| farm.start(node));
    farm.waits(1, &format!("the cluster of {} has no quorum", farm.rpc(4)));
    watch_for_a_while(&farm, &[1, 2, 3]);
}

/// The founder that creates the cluster, and a founder that joins it.
#[test]
#[ignore = "full: CI has the simulation, which kills nodes while they form a cluster"]
fn a_founder_may_be_killed_at_each_step() {
    needs!(Ability::Tracing, "openssl");
    let (renames, creations) = ("rename,renameat,renameat2", "mkdir,mkdirat");
    let steps = [
        ("data.key", renames),
        ("raft", creations),
        ("spool", creations),
        ("identity.key", renames),
        ("identity.json", renames),
    ];
    for (victim, (file, calls)) in [1, 2].into_iter().flat_map(|victim| steps.map(|step| (victim, step))) {
        println!("n{victim} is killed at {file}");
        let mut farm = Farm::new(3);
        farm.start(victim);
        farm.waits(victim, "Connection refused");
        let paths = ["", ".new"].map(|ending| farm.path(&format!("n{victim}/{file}{ending}")));
        let strace = Strace::inject(farm.running[&victim].pid(), &paths, calls, "signal=KILL", 1);
        (1..=3).filter(|node| *node != victim).for_each(|node| farm.start(node));
        let child = &mut farm.running.get_mut(&victim).unwrap().child;
        assert_eq!(until(START, "it is killed", || child.try_wait().unwrap()).signal(), Some(9));
        drop(strace);
        farm.start(victim);
        farm.healthy(3);
    }
}
