//! A machine that `posthouse setup` of a release has made gets this version. See `tests/released/README.md`.

use std::path::PathBuf;

use posthouse_tests::released::{previous_program, previous_version, released_file};
use posthouse_tests::site::packages::{built, repack};
use posthouse_tests::site::{Machine, Page, SOON, Site};
use posthouse_tests::tools::at_time;
use posthouse_tests::{Harm, Outcome, needs, until};

use super::cutover::demand_no_failure;
use super::setup::{FIRST, INSTALL, configure};

/// Just after the archive was made. Later, the waiting message would get a notice of its delay, and then expire.
const MADE: &str = "2027-01-05T16:01:00Z";

#[test]
#[ignore = "extended: boots a machine"]
fn setup_resumes_a_machine_of_0_5_0() {
    needs!("zstd");
    let Some(mut site) = Site::start() else { return };
    // Unpacked only inside the machine, which has no zstd: the archive has files of /etc.
    let archive = site.path().join("setup.tar");
    let mut zstd = std::process::Command::new("zstd");
    zstd.arg("-dq").arg(released_file("0.5.0", "setup.tar.zst")).arg("-o").arg(&archive);
    assert!(zstd.status().unwrap().success());
    let n1 = site.add_machine("n1", "10.20.0.11");
    n1.bring(&archive);
    n1.run(INSTALL);
    n1.run("sudo useradd --create-home anna; sudo tar -xf setup.tar -C /");
    let then = turn_clocks_back(n1);

    n1.run(&format!("sudo {then} posthouse setup --yes"));
    assert_eq!(site.holder(), "n1");
    let n1 = site.machine("n1");
    let status = n1.until(&format!("sudo -iu anna {then} posthousectl cluster status -o json"));
    assert!(status.contains("01a2e694-a574-75a0-a505-d2b8deadb719"), "another cluster: {status}");
    assert_eq!(n1.run(&format!("sudo -iu anna {then} posthousectl queue list -o name")), "0B28GNW8G0400\n");
}

#[test]
#[ignore = "full: CI has the rolling upgrade and the way back without machines"]
fn waiting_messages_survive_the_upgrade_and_the_way_back() {
    needs!(previous_program());
    let Some(mut site) = Site::start() else { return };
    let package = previous_package(&site);
    install_previous(&mut site, 3, "");
    site.stop_mail_server();
    let load = site.start_load(1);
    all_nodes_queue_with(&site, previous_version());

    upgrade(&site);
    for machine in site.machines() {
        machine.run(Page::read("upgrading.md").inline("posthouse setup"));
    }
    all_nodes_queue_with(&site, env!("CARGO_PKG_VERSION"));
    site.step("upgraded");

    let page = Page::read("packages.md");
    let (_, after_install) = page.block("posthouse=").split_once('\n').unwrap();
    for machine in site.machines() {
        machine.bring(&package);
        machine.run(&format!("sudo apt install --allow-downgrades ./previous/*.deb\n{after_install}"));
    }
    all_nodes_queue_with(&site, previous_version());
    site.step("back at the previous release");

    site.start_mail_server();
    demand_no_failure(&site, load);
    Harm::Repeated.rule_out(|| assert_eq!(site.mailbox().len(), site.arrived().len()));

    // The older program starts with the files that this version's setup has left.
    let holder = site.holder();
    site.shut_down(&holder);
    until(SOON, "the address answers again", || matches!(site.scan("moved"), Outcome::Promised(_)).then_some(()));
    site.boot(&holder);
    site.machine(&holder)
        .until("systemctl is-active keepalived; systemctl is-active posthouse-peers; posthousectl status --strict");
    site.relays("booted");
}

/// A directory with this build's package, which has the program and the version of the previous release.
fn previous_package(site: &Site) -> PathBuf {
    let into = site.path().join("previous");
    std::fs::create_dir(&into).unwrap();
    let package = built().into_iter().find(|file| file.to_str().unwrap().contains("/posthouse_")).unwrap();
    let change = format!(
        "cp '{}' usr/bin/posthouse; sed -i 's/^Version: .*/Version: {}-1/' DEBIAN/control",
        previous_program().display(),
        previous_version()
    );
    repack(&package, &into, &change, "none");
    into
}

/// Demands that each node and front runs this version, and waits until each node has queued a further message.
fn all_nodes_queue_with(site: &Site, version: &str) {
    for machine in site.machines() {
        machine.until(&format!(
            "for unit in posthouse-node posthouse-front; do
                 sudo /proc/$(systemctl show -P MainPID $unit)/exe --version | grep -F ' {version}'
             done"
        ));
        let count = format!("posthousectl queue list --on-node {} --limit 10000 -o name | wc -l", machine.name);
        machine.run(&format!("{count} >queued"));
        machine.until(&format!("[ $({count}) -gt $(cat queued) ]"));
    }
}

/// Machines n1 and so on, whose program is that of the previous release. `flags` are for the first machine.
pub(super) fn install_previous(site: &mut Site, count: u8, flags: &str) {
    let mut token = String::new();
    for number in 1..=count {
        let machine = site.add_machine(&format!("n{number}"), &format!("10.20.0.1{number}"));
        machine.bring(&previous_program());
        machine.run(&format!("{INSTALL}; sudo cp posthouse /usr/bin/posthouse"));
        if number == 1 {
            let printed = machine.run(&format!("{FIRST} {flags}"));
            printed.split_whitespace().find(|word| word.starts_with("PHJ1-")).unwrap().clone_into(&mut token);
        } else {
            machine.run(&format!("sudo posthouse setup --join {token}"));
        }
    }
    configure(site.machine("n1"));
}

pub(super) fn upgrade(site: &Site) {
    for name in ["n3", "n2", "n1"] {
        site.machine(name).run(
            "sudo apt reinstall ./posthouse_*.deb; sudo systemctl restart posthouse-node
             sudo posthousectl node ok-to-stop --node-only --wait 5m",
        );
    }
}

/// Lets node and front run at the time of the archive. Returns the words before a command that runs at that time.
fn turn_clocks_back(machine: &Machine) -> String {
    let inside = "/usr/local/lib";
    let outside = machine.path(inside);
    let words = at_time(&outside, MADE.parse().unwrap()).join(" ").replace(outside.to_str().unwrap(), inside);
    for unit in ["posthouse-node", "posthouse-front"] {
        let dir = machine.path(&format!("/etc/systemd/system/{unit}.service.d"));
        let variables = words.strip_prefix("env ").unwrap();
        std::fs::create_dir_all(&dir).unwrap();
        std::fs::write(dir.join("clock.conf"), format!("[Service]\nEnvironment={variables}\n")).unwrap();
    }
    machine.run("sudo systemctl daemon-reload");
    words
}
