//! Follows `docs/virtual-machines.md`. A backup is a copy of the data directories of node and front.

use std::collections::BTreeSet;
use std::time::Duration;

use posthouse_tests::site::{Page, Site};
use posthouse_tests::{Harm, Outcome};

use super::{has, in_terminal};

const PAGE: &str = "virtual-machines.md";
const ALL: [&str; 3] = ["n1", "n2", "n3"];
/// All members know of a write, and have saved that.
const MARKED: Duration = Duration::from_secs(5);

fn back_up(site: &Site, name: &str) {
    site.machine(name).run(
        "sudo rm -rf /var/lib/backup; sudo mkdir /var/lib/backup; sudo pkill -STOP -x posthouse
         sudo cp -a /var/lib/posthouse /var/lib/posthouse-front /var/lib/backup/; sudo pkill -CONT -x posthouse",
    );
    site.machine(name).until("posthousectl cluster status | grep 3/3");
}

fn restore(site: &mut Site, names: &[&str]) {
    names.iter().for_each(|name| site.power_off(name));
    for machine in names.iter().map(|name| site.machine(name)) {
        for part in ["posthouse", "posthouse-front"] {
            let data = machine.path(&format!("/var/lib/{part}"));
            std::fs::remove_dir_all(&data).unwrap();
            std::fs::rename(machine.path(&format!("/var/lib/backup/{part}")), data).unwrap();
        }
    }
    names.iter().for_each(|name| site.boot(name));
}

/// Sends messages that wait, because the mail server is off.
fn send_waiting(site: &mut Site, prefix: &str) -> BTreeSet<String> {
    site.stop_mail_server();
    let ids: BTreeSet<String> = (0..9).map(|number| format!("{prefix}-{number}")).collect();
    for id in &ids {
        assert!(matches!(site.scan(id), Outcome::Promised(_)), "{id}");
    }
    ids
}

fn deliver(site: &mut Site, ids: &BTreeSet<String>) {
    site.start_mail_server();
    site.all_arrive(ids);
    std::thread::sleep(MARKED);
}

#[track_caller]
fn nothing_arrived_twice(site: &Site) {
    site.machine("n1")
        .until("posthousectl queue retry --all; posthousectl queue summary -o json | jq -e '.messages == 0'");
    Harm::Repeated.rule_out(|| {
        assert_eq!(
            site.mailbox().iter().filter(|message| message.contains("@device.example>")).count(),
            sent_once(site)
        );
    });
}

fn sent_once(site: &Site) -> usize {
    site.arrived()
        .iter()
        .filter(|id| site.mailbox().iter().any(|one| one.contains(&format!("<{id}@device.example>"))))
        .count()
}

pub(super) fn one_and_two_machines_are_restored(site: &mut Site) {
    let page = Page::read(PAGE);
    let old = send_waiting(site, "before-one");
    back_up(site, "n2");
    deliver(site, &old);
    restore(site, &["n2"]);
    site.machine("n1").until("posthousectl cluster status | grep 'the data of n2 have gone back in time'");
    site.machine("n1").until(page.block("status --strict"));
    nothing_arrived_twice(site);

    for name in ["n1", "n2"] {
        back_up(site, name);
    }
    // The pauses may have moved the copies to n3 for a while.
    site.machine("n3").until("posthousectl status | grep -E '^(n1 .* n2|n2 .* n1) '");
    let waiting = send_waiting(site, "after-two");
    std::thread::sleep(MARKED);
    restore(site, &["n1", "n2"]);
    site.start_mail_server();
    let n3 = site.machine("n3");
    n3.until("posthousectl cluster status | grep 'the records have'");
    has(&n3.until(page.block("--status lost")), &["10.20.31.7", "a@partner.example"]);
    let lost = n3.run("posthousectl message trace --status lost -o json | jq -r '.messages[].message_id'");
    site.all_arrive(&waiting.into_iter().filter(|id| !lost.contains(&format!("<{id}@"))).collect());
    n3.run("for node in n1 n2; do posthousectl node accept-loss $node; done");
    n3.until("posthousectl status --strict");
    nothing_arrived_twice(site);
}

pub(super) fn all_machines_are_restored(site: &mut Site) {
    let page = Page::read(PAGE);
    let old = send_waiting(site, "before-all");
    for name in ALL {
        back_up(site, name);
    }
    deliver(site, &old);

    // In place of the disconnected adapters.
    site.stop_mail_server();
    restore(site, &ALL);
    for name in ALL {
        site.machine(name).run(page.block("nft 'add table"));
    }
    site.start_mail_server();
    let n1 = site.machine("n1");
    n1.until("posthousectl cluster status | grep 3/3");
    n1.until("posthousectl queue retry --all");
    n1.until(page.block("queue hold"));
    for name in ALL {
        site.machine(name).run(page.block("nft delete"));
    }
    // The backups of this test are seconds old.
    in_terminal(n1, &page.block("--younger-than").replace("30m", "1s"), "");
    n1.run(&page.block("quarantine release").replace("quarantine release", "quarantine release --dry-run"));
    site.relays("after-all");
    nothing_arrived_twice(site);
}
