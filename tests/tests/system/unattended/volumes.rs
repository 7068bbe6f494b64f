//! Nodes with `[join]` start without their volumes, and later with them. No client drops its mail, no message stays
//! hidden, and none is sent against an order.

use std::net::SocketAddr;
use std::time::Duration;

use posthouse_tests::cluster::START;
use posthouse_tests::{Device, Harm, Outcome, Wire, free_port, needs, until};
use serde_json::{Value, json};

use super::{Farm, arrived, start_mail_server};

/// A disk that was replaced stops serving within this time.
const LEARNS_WITHIN: Duration = Duration::from_secs(30);

impl Farm {
    /// Kills a node, and moves its data directory away.
    pub(super) fn unmount(&mut self, node: u8) {
        self.running.remove(&node);
        std::fs::rename(self.path(&format!("n{node}")), self.path(&format!("volume{node}"))).unwrap();
    }

    /// Starts a node with the directory that [`Self::unmount`] has moved away.
    pub(super) fn mount(&mut self, node: u8) {
        self.destroy(node);
        std::fs::rename(self.path(&format!("volume{node}")), self.path(&format!("n{node}"))).unwrap();
        self.start(node);
    }

    fn configure(&self, next_hop: SocketAddr) {
        self.ctl(1).says("connector create printers --template anonymous-relay --from 127.0.31.0/24", 0, &[]);
        self.ctl(1).says(&format!("route add '*' --to {next_hop}"), 0, &[]);
        self.has_copies(3);
    }

    /// Waits until so many nodes answer n3, each has all its copies on another of them, and no takeover is open.
    #[track_caller]
    fn has_copies(&self, nodes: usize) {
        until(START, "all messages have two copies", || {
            let status = self.ctl(3).try_json(&["cluster", "status"])?;
            let up: Vec<&Value> = status["members"].as_array()?.iter().filter(|one| one["reachable"] == true).collect();
            let is_copied = |one: &&Value| {
                one["single_copies_cause"] == "" && up.iter().any(|other| other["name"] == one["shadow"])
            };
            // The takeover of a member that is away waits for that member.
            let is_settled = nodes < 3 || status["takeovers"] == json!([]);
            (up.len() == nodes && up.iter().all(is_copied) && is_settled).then_some(())
        });
    }

    fn send(&self, node: u8, id: &str, recipient: &str) -> Outcome {
        Device::new("127.0.31.7", Self::at(node, self.smtp)).send(id, recipient)
    }

    #[track_caller]
    fn accepts(&self, node: u8, id: &str, recipient: &str) {
        let outcome = self.send(node, id, recipient);
        assert!(matches!(outcome, Outcome::Promised(_)), "{outcome:?}");
    }

    #[track_caller]
    fn refuses(&self, node: u8, reply: &str) {
        self.send(node, "refused", "a@partner.example").demand_refusal(reply);
    }
}

#[test]
#[ignore = "full: CI has a story of the simulation"]
fn a_cluster_without_its_volumes_loses_no_mail() {
    needs!("openssl");
    let (mut farm, next_hop) = (Farm::formed(3), Farm::at(60, free_port()));
    farm.configure(next_hop);
    (1..=3).for_each(|node| farm.unmount(node));

    // The first founder lacks the key.
    farm.start(1);
    [2, 3].into_iter().for_each(|node| farm.start_with(node, ("[join]", "[join]\ncluster_exists = true")));
    farm.waits(1, &format!("{} was a member or has join.cluster_exists", farm.rpc(3)));
    farm.waits(2, "mount the data directories");
    assert!(farm.clusters().is_empty());

    [2, 3].into_iter().for_each(|node| farm.start(node));
    farm.healthy(3);
    a_new_cluster_defers_mail(&farm);
    farm.configure(next_hop);
    assert!(!farm.ctl(1).line("status").1.contains("not configured"));
    let ids = ["on-2", "on-3"];
    [2, 3].into_iter().zip(ids).for_each(|(node, id)| farm.accepts(node, id, "a@partner.example"));

    farm.mount(1);
    let summary = format!("a node of another cluster answers at {} (n1): that cluster is older", farm.rpc(1));
    farm.ctl(3).until_it_says("status", &summary);
    let both = format!("at {} (n2) and {} (n3): that cluster is newer", farm.rpc(2), farm.rpc(3));
    advises_only_to_leave(&farm.ctl(1).until_it_says("status", &both));
    farm.has_copies(2);
    farm.mount(2);
    let both = format!("at {} (n1) and {} (n2)", farm.rpc(1), farm.rpc(2));
    farm.ctl(3).until_it_says("status", &both);
    advises_only_to_leave(&farm.ctl(3).until_it_says("status", "of n3 waits for the quorum"));
    let listed = farm.ctl(3).line("queue list").1;
    assert!(listed.contains("posthousectl status") && !listed.contains("deliver-alone"), "{listed}");

    // As docs/join.md says.
    farm.ctl(3).says("node leave --force --yes", 0, &[]);
    farm.healthy(3);
    let (ctl, _mail_server) = (farm.ctl(1), start_mail_server(None, farm.dir.path(), next_hop));
    Harm::Lost.rule_out(|| {
        until(START, "the messages of the new cluster arrive", || {
            let parked = ctl.try_json(&["queue", "quarantine", "list"])?;
            for message in parked["messages"].as_array()? {
                ctl.run(&["queue", "quarantine", "release", message["id"].as_str()?]);
            }
            ctl.run(&["queue", "retry", "--all"]);
            ids.iter().all(|id| arrived(&farm.path("maildir")).contains(*id)).then_some(())
        });
    });
}

fn a_new_cluster_defers_mail(farm: &Farm) {
    let ctl = farm.ctl(1);
    (1..=3).for_each(|node| farm.is_ready(node));
    (1..=3).for_each(|node| farm.refuses(node, "451 4.3.2 Service not configured yet"));
    let text = ctl.says("status", 1, &["the cluster is not configured", "posthousectl domain add"]);
    assert!(text.lines().next().unwrap().contains("MAIL IS REFUSED"), "{text}");
    super::ansible::the_playbook_goes_on(&ctl);
    let explain = "explain ip 127.0.31.7 --from scan@corp.example --to a@partner.example";
    ctl.says(explain, 1, &["451 4.3.2", "no domain, relay right or login yet", "posthousectl connector create relay"]);

    let logins = "--auth-mechanism tls,basic_auth --permission-groups anonymous_users,exchange_users";
    ctl.says(&format!("connector create logins --from 127.0.71.18 {logins}"), 0, &[]);
    let mut wire = Wire::greeted("127.0.71.18", Farm::at(1, farm.smtp)).unwrap();
    wire.expect_to("EHLO device.example", "250").unwrap();
    let told = wire.auth_plain("scanner", "its password").unwrap();
    assert!(told.starts_with("454 4.7.0"), "{told}");
}

#[track_caller]
fn advises_only_to_leave(status: &str) {
    assert!(status.contains("sudo posthousectl node leave --force"), "{status}");
    for wrong in ["systemctl start", "deliver-alone", "posthouse recover"] {
        assert!(!status.contains(wrong), "{status}");
    }
}

#[test]
#[ignore = "full: CI has a story of the simulation"]
fn a_replaced_disk_returns_and_joins_again() {
    needs!("openssl");
    let (mut farm, next_hop) = (Farm::formed(3), Farm::at(60, free_port()));
    farm.configure(next_hop);
    farm.accepts(1, "deleted", "a@wrong.example");
    farm.accepts(1, "wanted", "a@partner.example");
    let replace = |farm: &mut Farm, node: u8| {
        farm.start(node);
        farm.is_ready(node);
        farm.healthy(3);
        farm.has_copies(3);
    };
    farm.unmount(1);
    replace(&mut farm, 1);
    farm.ctl(2).says("queue delete --domain wrong.example --yes", 0, &["1 message"]);
    for node in [2, 3] {
        farm.destroy(node);
        replace(&mut farm, node);
    }
    // From now on the old disk has no former peer, and only the secret still lets it ask.
    for line in ["connector delete printers --yes", "tls ca rotate", "tls ca rotate --finish --yes"] {
        farm.ctl(2).says(line, 0, &[]);
    }

    let before = farm.running[&1].log_text().len();
    farm.mount(1);
    let _mail_server = start_mail_server(None, farm.dir.path(), next_hop);
    let logs = |words: &str| farm.running[&1].log_text()[before..].contains(words);
    until(LEARNS_WITHIN, "n1 learns it", || logs("was replaced while this disk was away").then_some(()));
    until(START, "n1 has decided about its old messages", || logs("copies are not needed any more").then_some(()));
    farm.is_ready(1);
    farm.healthy(3);
    farm.refuses(1, "550 5.7.54");
    assert!(!logs("it delivers by those it has") && !logs("are queued again"));
    let ctl = farm.ctl(2);
    until(START, "the queues are empty", || {
        ctl.run(&["queue", "retry", "--all"]);
        (ctl.try_json(&["queue", "summary"])?["messages"] == 0).then_some(())
    });
    assert_eq!(Vec::from_iter(arrived(&farm.path("maildir"))), ["wanted"]);
}
