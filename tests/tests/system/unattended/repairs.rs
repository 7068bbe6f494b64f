//! A node with `[join]` whose disk has failed comes back without an administrator, where the cluster has everything.

use std::collections::BTreeSet;
use std::path::PathBuf;

use posthouse_tests::cluster::START;
use posthouse_tests::faults::strace::Strace;
use posthouse_tests::{Ability, Device, Harm, Outcome, free_port, needs, try_http_get, until};

use super::{Farm, arrived, start_mail_server};

impl Farm {
    fn leader(&self) -> u8 {
        self.healthy(3)["leader"].as_str().unwrap()[1..].parse().unwrap()
    }

    /// The entries of a directory whose names have `part`.
    fn entries(&self, dir: &str, part: &str) -> Vec<PathBuf> {
        let entries = std::fs::read_dir(self.path(dir)).unwrap().map(Result::unwrap);
        entries.filter(|entry| entry.file_name().to_str().unwrap().contains(part)).map(|entry| entry.path()).collect()
    }

    /// Kills a node, and zeroes the last 8 KiB of its spool's logs, as a disk does that ignores a flush.
    fn lose_last_writes(&mut self, node: u8) {
        self.running.remove(&node);
        for log in self.entries(&format!("n{node}/spool"), ".log") {
            let mut bytes = std::fs::read(&log).unwrap();
            let end = bytes.iter().rposition(|byte| *byte != 0).map_or(0, |last| last + 1);
            bytes[end.saturating_sub(8192)..end].fill(0);
            std::fs::write(log, bytes).unwrap();
        }
    }

    /// Starts a node that must leave the repair to an administrator.
    #[track_caller]
    fn does_not_repair(&mut self, node: u8, reason: &str) {
        self.start(node);
        let mut process = self.running.remove(&node).unwrap();
        let code = until(START, "it exits", || process.child.try_wait().unwrap()).code();
        let log = process.log_text();
        assert!(code == Some(70) && log.contains(reason) && log.contains("posthouse repair-spool"), "{code:?}: {log}");
    }

    fn until_quorum_is(&self, node: u8, has_quorum: bool) {
        let line = format!("\nposthouse_raft_has_leader {}", u8::from(has_quorum));
        until(START, &line, || {
            try_http_get(Self::at(node, self.http), "/metrics").ok()?.1.contains(&line).then_some(())
        });
    }
}

#[test]
#[ignore = "extended: waits for the loss of a quorum"]
fn a_spool_that_lost_its_last_writes_is_repaired() {
    needs!("openssl");
    let mut farm = Farm::formed(3);
    let leader = farm.leader();
    let (node, other) = (leader % 3 + 1, (leader + 1) % 3 + 1);
    let (ctl, mail_server) = (farm.ctl(leader), Farm::at(60, free_port()));
    ctl.says("connector create printers --template anonymous-relay --from 127.0.31.0/24", 0, &[]);
    ctl.says("connector set printers --shadow require", 0, &[]);
    ctl.says(&format!("route add '*' --to {mail_server}"), 0, &[]);
    let (device, mut promised) = (Device::new("127.0.31.7", Farm::at(node, farm.smtp)), BTreeSet::new());
    let mut send = |round: &str| {
        for id in (0..3).map(|number| format!("{round}-{number}")) {
            until(START, "a 250", || {
                matches!(device.send(&id, "x@partner.example"), Outcome::Promised(_)).then_some(())
            });
            promised.insert(id);
        }
    };
    let kept = |farm: &Farm| farm.entries(&format!("n{node}"), "spool.damaged-");
    let warnings = || Some(ctl.try_json(&["status"])?["warnings"].to_string());
    let warns = |part: &str| until(START, part, || warnings().filter(|all| all.contains(part)));
    let warning = format!("the spool of n{node} was damaged, and is repaired");

    send("first");
    farm.running.remove(&other);
    farm.lose_last_writes(node);
    farm.until_quorum_is(leader, false);
    farm.does_not_repair(node, "no other node reports a quorum");
    assert!(kept(&farm).is_empty());
    warns(&format!("on n{node}: sudo systemctl status posthouse-node"));
    farm.start(other);
    [leader, other].into_iter().for_each(|node| farm.until_quorum_is(node, true));
    farm.start(node);
    farm.healthy(3);
    let status = warns(&warning);
    let old = kept(&farm).pop().unwrap();
    assert!(status.contains(old.file_name().unwrap().to_str().unwrap()), "{status}");

    // The same again must not fill the disk.
    send("second");
    farm.lose_last_writes(node);
    farm.does_not_repair(node, "an earlier repair has left");
    std::fs::remove_dir_all(old).unwrap();
    [leader, other].into_iter().for_each(|node| farm.until_quorum_is(node, true));
    farm.start(node);
    farm.healthy(3);
    warns(&warning);
    std::fs::remove_dir_all(kept(&farm).pop().unwrap()).unwrap();
    until(START, "the warning ends", || warnings().filter(|all| !all.contains(&warning)));

    let _mail_server = start_mail_server(None, farm.dir.path(), mail_server);
    Harm::Lost.rule_out(|| {
        until(START, "all messages arrive", || {
            ctl.run(&["queue", "retry", "--all"]);
            promised.is_subset(&arrived(&farm.path("maildir"))).then_some(())
        });
    });
}

/// Its last metrics say that it leads and that its quorum has just answered.
#[test]
#[ignore = "extended: forms a cluster of its own"]
fn a_removed_leader_whose_raft_stopped_joins_again() {
    needs!(Ability::Tracing, "openssl");
    let farm = Farm::formed(3);
    let node = farm.leader();
    let (other, process) = (node % 3 + 1, &farm.running[&node]);
    let logs = farm.entries(&format!("n{node}/raft/db"), ".log");
    let strace = Strace::inject(process.pid(), &logs, "fsync,fdatasync", "error=EIO", 1);
    farm.ctl(other).run(&["settings", "set", "keep_sent_hours=5", "--no-wait"]);
    until(START, "Raft has stopped", || process.log_text().contains("raft has stopped; this node").then_some(()));
    drop(strace);
    let remove = ["node", "remove", &format!("n{node}"), "--yes", "--force", "--if-exists"];
    until(START, "it is removed", || farm.ctl(other).run(&remove).status.success().then_some(()));
    farm.ctl(node).until_it_says("status", &format!("posthousectl node allow n{node}"));
    farm.ctl(other).says(&format!("node allow n{node}"), 0, &["allowed"]);
    farm.is_ready(node);
    farm.healthy(3);
}
