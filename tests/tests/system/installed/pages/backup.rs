//! Follows `docs/backup.md`.

use std::time::Duration;

use posthouse_tests::site::{OFFICE, PRINTER, Page, Site, join_line};
use posthouse_tests::{Device, Outcome};

use super::{has, in_terminal, write};

const PASSPHRASE: &str = "seven words that only the admins know";

pub(super) fn backups_restore_objects(site: &Site) {
    let page = Page::read("backup.md");
    let n1 = site.machine("n1");
    n1.run("sudo install -d -o root -m 755 /var/backups/posthouse");
    in_terminal(n1, page.block("backup daily"), PASSPHRASE);
    n1.until("posthousectl status | grep -i 'backup on n1.*permission denied'");
    site.machine("n2").until("sudo sh -c 'ls /var/backups/posthouse/*.backup'");
    n1.run("sudo chown posthouse /var/backups/posthouse");
    n1.until(page.block("backup fetch").split('\'').nth(1).unwrap());
    in_terminal(n1, "posthousectl backup verify daily.backup", PASSPHRASE);

    n1.run("posthousectl credential create erp --sender erp@corp.example --generate");
    in_terminal(n1, page.block("backup create"), PASSPHRASE);
    n1.run("posthousectl connector delete printers --yes; posthousectl credential delete erp --yes");
    in_terminal(n1, page.block("backup restore"), PASSPHRASE);
    n1.run("posthousectl credential show erp; posthousectl credential delete erp --yes");
    site.relays("restored-connector");

    let revisions = [1, 2, 3]
        .map(|last| n1.run(&format!("posthousectl allowlist add printers 10.30.9.{last} -o json | jq -ej .revision")));
    let undo = page.block("history undo").replace("undo 41", &format!("undo {}", revisions[2]));
    in_terminal(n1, &undo.replace("rollback 36", &format!("rollback {}", revisions[0])), "");
    assert_eq!(n1.run("posthousectl allowlist list printers | grep -o '10.30.9..'"), "10.30.9.1\n");
}

/// A counter on the spare machine sees each packet to the receiver of alerts.
pub(super) fn a_trial_of_a_backup_sends_nothing(site: &mut Site) {
    let page = Page::read("backup.md");
    let n1 = site.machine("n1");
    write(n1, "url", "https://mail.corp.example/alerts");
    n1.run("posthousectl alert add trial --url-file url");
    in_terminal(n1, "posthousectl backup create trial.backup", PASSPHRASE);
    n1.run("posthousectl alert remove trial --yes");
    let backup = site.path().join("mail.backup");
    std::fs::copy(n1.path("/home/admin/trial.backup"), &backup).unwrap();

    let n4 = site.add_machine("n4", "10.20.0.14");
    n4.bring(&backup);
    write(n4, "passphrase", PASSPHRASE);
    n4.run(Page::read("install.md").block("apt install"));
    has(&n4.fails(page.block("posthouse restore")), &["still answers", "--trial"]);
    n4.run(
        "sudo nft 'add table ip f; add chain ip f o { type filter hook output priority 0; }
                   add rule ip f o ip daddr 10.20.0.5 tcp dport 443 counter'",
    );
    n4.run(page.block("--trial"));
    n4.fails("systemctl is-active keepalived");

    let outcome =
        site.lab.at(OFFICE, || Device::new(PRINTER, ([10, 20, 0, 14], 25).into()).send("trial", "a@partner.example"));
    assert!(matches!(outcome, Outcome::Promised(_)), "{outcome:?}");
    let n4 = site.machine("n4");
    n4.until("posthousectl queue list | grep held; { posthousectl status || true; } >said; grep 'front-n1 does not report' said; ! grep 'may be lost' said");
    // The cluster tells a receiver of a risk within this time.
    std::thread::sleep(Duration::from_secs(20));
    has(&n4.run("sudo nft list table ip f"), &["packets 0 "]);
    assert!(!site.arrived().contains("trial"));
    site.power_off("n4");
}

pub(super) fn empty_machines_are_restored(site: &mut Site) {
    let page = Page::read("backup.md");
    let backup = site.path().join("mail.backup");
    in_terminal(site.machine("n1"), "posthousectl backup create last.backup", PASSPHRASE);
    std::fs::copy(site.machine("n1").path("/home/admin/last.backup"), &backup).unwrap();
    site.add_three_machines();
    for machine in site.machines() {
        machine.run(Page::read("install.md").block("apt install"));
    }

    let n1 = site.machine("n1");
    n1.bring(&backup);
    write(n1, "passphrase", "a wrong passphrase");
    has(&n1.fails(page.block("posthouse restore")), &["passphrase"]);
    write(n1, "passphrase", PASSPHRASE);
    let elsewhere = "sudo posthouse restore mail.backup --passphrase-file passphrase --address 10.20.0.12";
    has(&n1.fails(elsewhere), &["no address of this machine"]);
    let said = n1.run(page.block("posthouse restore"));
    has(&said, &["Next   sudo posthouse setup\n"]);
    has(&n1.fails(elsewhere), &["only for a machine without a node file"]);
    site.relays("restored-cluster");

    for name in ["n2", "n3"] {
        site.machine(name).run(&join_line(&said));
    }
    in_terminal(n1, page.block("accept-loss"), "");
    has(&n1.until("posthousectl status --strict"), &["3/3"]);
    site.relays("three-again");
}
