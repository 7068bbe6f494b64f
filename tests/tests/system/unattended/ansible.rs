//! Runs the playbook of `deploy/ansible` over SSH, on three booted Debian machines.

use std::collections::BTreeSet;
use std::path::Path;
use std::time::Instant;

use posthouse_tests::faults::netns::{in_namespace, run};
use posthouse_tests::site::packages::{built, packages_in, with_version};
use posthouse_tests::site::{Machine, OFFICE, SOON, Site};
use posthouse_tests::{Ctl, Outcome, needs, repository, until};

use super::succeeds;
use crate::console::site::blocks;

#[test]
#[ignore = "full: CI has the packages, not the playbook"]
fn the_playbook_installs_and_upgrades_a_cluster() {
    needs!("ansible-playbook", "ssh", "ssh-keygen");
    let Some(mut site) = Site::start() else { return };
    site.use_packages(Vec::new());
    site.add_three_machines();
    let began = Instant::now();
    let root = &site.path().to_owned();
    let example = root.join("ansible");
    let text = |path: &Path| path.display().to_string();
    run("cp", &["-r", &text(&repository().join("deploy/ansible")), &text(&example)]);
    let offered = example.join("packages");
    for package in built() {
        run("install", &["-D", "-t", &text(&offered), &text(&package)]);
    }
    let (office, key) = (site.lab.netns(OFFICE), root.join("key"));
    run("ssh-keygen", &["-q", "-t", "ed25519", "-N", "", "-f", &text(&key)]);
    for machine in site.machines() {
        machine.bring(&root.join("key.pub"));
        machine.run("mkdir -m 700 .ssh; cp key.pub .ssh/authorized_keys; sudo systemctl start ssh");
    }
    // Returns what was changed on each machine.
    let play = |options: &str| {
        let mut command = in_namespace(Some(&office), Path::new("sh"));
        command.args(["-c", &format!("{} {options}", blocks("docs/ansible.md", "sh")[0])]).current_dir(&example);
        command.env("HOME", root).env("LC_ALL", "C.UTF-8").env("ANSIBLE_PRIVATE_KEY_FILE", &key);
        let ssh =
            "-o ControlMaster=auto -o ControlPersist=20s -o StrictHostKeyChecking=no -o UserKnownHostsFile=/dev/null";
        let said = succeeds(command.env("ANSIBLE_SSH_ARGS", format!("{ssh} -o Ciphers=aes128-gcm@openssh.com")));
        println!("{:.1?}{}", began.elapsed(), said.split_once("PLAY RECAP").unwrap().1);
        said
    };
    let accepts = |site: &Site, id: &str| {
        until(SOON, "the virtual IP accepts mail", || matches!(site.scan(id), Outcome::Promised(_)).then_some(()));
    };

    play("");
    accepts(&site, "first");
    site.all_arrive(&BTreeSet::from(["first".to_owned()]));
    site.stop_mail_server();
    accepts(&site, "waits");
    // All machines have the same tasks, and the first also applies the configuration.
    let again = play("--limit n1");
    assert!(again.contains(" changed=0 "), "{again}");

    for package in &packages_in(&offered) {
        with_version(package, "99.0.0-1", &offered);
        std::fs::remove_file(package).unwrap();
    }
    // As the playbook of 0.4.0 has left the machines, with its variables.
    for machine in site.machines() {
        machine.run(
            "sudo systemctl disable --now posthouse-peers
             sudo rm /etc/posthouse/{setup.json,nodes} /etc/keepalived/posthouse-peers.conf
             render='sudo posthousectl front render keepalived'
             $render | sudo tee /etc/keepalived/keepalived.conf
             $render --unit | sudo tee /etc/systemd/system/keepalived.service.d/posthouse.conf
             sudo systemctl daemon-reload; sudo systemctl reload keepalived",
        );
    }
    let holder = site.holder();
    let mail_waits = || site.machine("n1").try_run("sudo posthousectl status").1.contains("MAIL WAITS").then_some(());
    until(2 * SOON, "status says that mail waits", mail_waits);
    play("-e posthouse_interface=ens192 -e posthouse_shared_prefix=24");
    assert_eq!(site.holders(), [holder]);
    site.start_mail_server();
    site.machine("n1").until("sudo posthousectl queue retry --all");
    accepts(&site, "second");
    site.all_arrive(&BTreeSet::from(["waits", "second"].map(str::to_owned)));
    let times: Vec<[u64; 2]> = site.machines().map(stop_and_start).collect();
    assert!(times.windows(2).all(|pair| pair[0][1] < pair[1][0]), "not one at a time: {times:?}");
    for machine in site.machines() {
        assert_eq!(machine.run("dpkg-query --show --showformat '${Version}' posthouse"), "99.0.0-1");
        let program = machine.run("sudo readlink /proc/$(systemctl show -P MainPID posthouse-node)/exe");
        assert_eq!(program.trim(), "/usr/bin/posthouse");
    }
}

/// The commands by which the playbook waits for a cluster succeed.
pub(crate) fn the_playbook_goes_on(ctl: &Ctl) {
    let playbook = std::fs::read_to_string(repository().join("deploy/ansible/playbook.yml")).unwrap();
    let lines = playbook.lines().map(str::trim);
    let waits: Vec<&str> =
        lines.filter_map(|line| line.strip_prefix("ansible.builtin.command: posthousectl ")).collect();
    assert!(!waits.is_empty(), "the playbook waits by other means");
    for wait in waits {
        until(SOON, wait, || (ctl.line(wait).0 == 0).then_some(()));
    }
}

/// When the node was last stopped, and when it served again, in microseconds.
fn stop_and_start(machine: &Machine) -> [u64; 2] {
    ["Exit", "Enter"].map(|event| {
        let time = machine.run(&format!("systemctl show -P Active{event}TimestampMonotonic posthouse-node"));
        Some(time.trim().parse().unwrap()).filter(|time| *time > 0).expect("it was restarted")
    })
}
