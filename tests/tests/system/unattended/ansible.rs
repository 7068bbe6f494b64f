//! Runs the playbook of `deploy/ansible` over SSH, on three booted Debian machines.

use std::net::SocketAddr;
use std::path::Path;

use posthouse_tests::cluster::{PATIENT, START};
use posthouse_tests::faults::netns::{in_namespace, run};
use posthouse_tests::machine::{DIRECTORY, MAIL_SERVER, Machine, boot_site};
use posthouse_tests::needs::skip;
use posthouse_tests::packages::{build, repack};
use posthouse_tests::{Ability, Device, Outcome, needs, repository, until};

use super::{arrived, start_mail_server, succeeds};
use crate::console::site::blocks;

#[test]
#[ignore = "extended: boots machines"]
fn the_playbook_installs_and_upgrades_a_cluster() {
    needs!(Ability::Networks, "ansible-playbook", "ssh", "ssh-keygen");
    let Some(directory) = std::env::var_os(DIRECTORY).filter(|directory| !directory.is_empty()) else {
        return skip(&format!("needs a machine to boot: {DIRECTORY}=$(tests/machine.sh)"));
    };
    let dir = tempfile::tempdir().unwrap();
    let (root, example) = (dir.path(), dir.path().join("ansible"));
    let text = |path: &Path| path.display().to_string();
    run("cp", &["-r", &text(&repository().join("deploy/ansible")), &text(&example)]);
    // Three machines share two processors.
    let template = example.join("templates/node.toml.j2");
    let patient = std::fs::read_to_string(&template).unwrap().replace("[cluster]\n", &format!("[cluster]\n{PATIENT}"));
    std::fs::write(template, patient).unwrap();
    let packages = build(root, &[]);
    let (lab, machines) = boot_site(Path::new(&directory), root);
    let (office, key) = (lab.netns("office"), root.join("key"));
    let _mail_server = start_mail_server(Some(&office), root, SocketAddr::new(MAIL_SERVER.parse().unwrap(), 25));
    run("ssh-keygen", &["-q", "-t", "ed25519", "-N", "", "-f", &text(&key)]);
    for machine in &machines {
        machine.bring(&root.join("key.pub"));
        machine.run("mkdir -m 700 .ssh; cp key.pub .ssh/authorized_keys; sudo systemctl start ssh");
    }
    // Returns what was changed on each machine.
    let play = || {
        let mut command = in_namespace(Some(&office), Path::new("sh"));
        command.args(["-c", &blocks("docs/ansible.md", "sh")[0]]).current_dir(&example);
        command.env("HOME", root).env("LC_ALL", "C.UTF-8").env("ANSIBLE_PRIVATE_KEY_FILE", &key);
        let ssh =
            "-o ControlMaster=auto -o ControlPersist=20s -o StrictHostKeyChecking=no -o UserKnownHostsFile=/dev/null";
        let said = succeeds(command.env("ANSIBLE_SSH_ARGS", ssh));
        println!("{}", said.split_once("PLAY RECAP").unwrap().1);
        said
    };
    let is_unchanged = |said: String| assert_eq!(said.matches(" changed=0 ").count(), 3, "{said}");
    let relays = |id: &str| {
        let printer = Device::new("10.20.31.7", "10.20.0.25:25".parse().unwrap());
        let is_accepted = || matches!(lab.at("office", || printer.send(id, "a@partner.example")), Outcome::Promised(_));
        until(START, "the shared address accepts mail", || is_accepted().then_some(()));
        until(START, "the message arrives", || arrived(&root.join("maildir")).contains(id).then_some(()));
    };
    let offered = example.join("packages");
    std::fs::create_dir(&offered).unwrap();
    for package in &packages {
        std::fs::hard_link(package, offered.join(package.file_name().unwrap())).unwrap();
    }

    play();
    relays("first");
    is_unchanged(play());

    for package in &packages {
        std::fs::remove_file(offered.join(package.file_name().unwrap())).unwrap();
        repack(package, &offered, "sed -i 's/^Version: .*/&.1/' DEBIAN/control", "none");
    }
    play();
    relays("second");
    let times: Vec<[u64; 2]> = machines.iter().map(stop_and_start).collect();
    assert!(times.windows(2).all(|pair| pair[0][1] < pair[1][0]), "not one at a time: {times:?}");
    for machine in &machines {
        assert!(machine.run("dpkg-query --show --showformat '${Version}' posthouse").ends_with(".1"));
        let program = machine.run("sudo readlink /proc/$(systemctl show -P MainPID posthouse-node)/exe");
        assert_eq!(program.trim(), "/usr/bin/posthouse");
    }
}

/// When the node was last stopped, and when it served again, in microseconds.
fn stop_and_start(machine: &Machine) -> [u64; 2] {
    ["Exit", "Enter"].map(|event| {
        let time = machine.run(&format!("systemctl show -P Active{event}TimestampMonotonic posthouse-node"));
        Some(time.trim().parse().unwrap()).filter(|time| *time > 0).expect("it was restarted")
    })
}
