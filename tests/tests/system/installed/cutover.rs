//! The cluster takes over the address of an old server and gives it back, by `docs/migration.md`. Devices that never retry send
//! to both addresses, and a machine outside the cluster notes who answers ARP.

use std::net::Ipv4Addr;
use std::path::Path;
use std::thread;
use std::time::{Duration, Instant};

use posthouse_tests::clients::never_retry::Failed;
use posthouse_tests::faults::netns::{INTERFACE, in_namespace};
use posthouse_tests::released::previous_program;
use posthouse_tests::site::{Machine, OFFICE, Page, SOON, Site, SteadyLoad, join_line};
use posthouse_tests::{Proc, claims, needs, until};

use super::released::{install_previous, upgrade};
use super::setup::INSTALL;

const OLD_ADDRESS: Ipv4Addr = Ipv4Addr::new(10, 20, 0, 40);
const LEAVE: &str = "sudo ip address del 10.20.0.40/24 dev ens192";
const RETURN: &str = "sudo ip address add 10.20.0.40/24 dev ens192";

#[test]
#[ignore = "extended: boots machines"]
fn the_cutover_and_the_way_back_are_one_command() {
    needs!("arping");
    let Some(mut site) = Site::start() else { return };
    site.install();
    site.add_machine("old", "10.20.0.41").run(&format!(
        "{RETURN}; sudo apt install -y postfix
         sudo postconf relayhost=[10.20.0.5] mynetworks=10.20.0.0/16 inet_protocols=ipv4; sudo systemctl restart postfix"
    ));
    site.wait_for_port("10.20.0.40", 25);
    claims! {
        site;
        taken_addresses_are_refused,
        the_address_moves_and_returns_while_a_machine_is_off,
        a_second_machine_and_a_firewall_are_mail_risks,
    }
}

fn taken_addresses_are_refused(site: &Site) {
    let n1 = site.machine("n1");
    for (address, words) in [
        ("10.20.0.40", mac_of(site.machine("old")).as_str()),
        ("10.20.0.40 --wait-until-free --dry-run", "without --dry-run, the command waits"),
        ("10.20.0.5", "the address of a gateway"),
        ("10.20.0.12", "a machine of the cluster"),
        ("10.0.0.5", "none of the networks 10.20.0.0/24 on ens192"),
        ("smtp", "expected an IP address"),
    ] {
        let said = n1.fails(&format!("posthousectl vip add {address}"));
        assert!(said.contains(words), "{said}");
    }
    assert_eq!(n1.run("posthousectl vip list -o name"), "10.20.0.25\n");
}

/// n3 misses the way back, so its last list has the address when it boots.
fn the_address_moves_and_returns_while_a_machine_is_off(site: &mut Site) {
    let page = Page::read("migration.md");
    let old_mac = mac_of(site.machine("old"));
    let watcher = ArpWatcher::start(site);
    let [staying, moving] = [site.start_load(2), site.start_load_to(OLD_ADDRESS, 2)];

    take_over(site, &page);
    let n1 = site.machine("n1");
    n1.until("posthousectl vip list | grep '10.20.0.40.* ok .*front-n1, front-n2, front-n3'");
    n1.run("posthousectl tls show default | grep 10.20.0.40");
    nothing_else_moves_an_address(n1);

    n1.run("posthousectl node ok-to-stop n3 --wait 2m");
    site.shut_down("n3");
    let [n1, old] = ["n1", "old"].map(|name| site.machine(name));
    let said = n1.run(&format!("{} --yes", page.block("vip remove").trim()));
    assert!(!said.contains("may still have"), "{said}");
    old.run(RETURN);
    let announce = page.inline("arping -U").trim_start_matches("sudo arping ");
    let mut arping = in_namespace(Some(&site.lab.netns("old")), Path::new("arping"));
    assert!(arping.args(announce.split(' ')).output().unwrap().status.success());
    site.step("the old server has its address again");

    site.boot("n3");
    site.machine("n3").until("systemctl is-active keepalived; posthousectl status --strict");
    site.machine("n3")
        .fails("grep 10.20.0.40 /etc/keepalived/keepalived.conf || posthousectl tls show default | grep 10.20.0.40");

    let moved = moving.finish(site);
    println!("CUTOVER: the old address accepted {}, and failed {}", moved.accepted, moved.failed.len());
    demand_no_failure(site, staying);
    let answers = watcher.finish();
    let is_old: Vec<bool> = answers.iter().map(|mac| *mac == old_mac).collect();
    assert_eq!(
        is_old.chunk_by(|a, b| a == b).map(|run| run[0]).collect::<Vec<_>>(),
        [true, false, true],
        "{answers:?}"
    );
}

fn take_over(site: &Site, page: &Page) {
    let [n1, old] = ["n1", "old"].map(|name| site.machine(name));
    thread::scope(|scope| {
        let adding = scope.spawn(|| n1.run(&format!("{} 2>&1 | tee said", page.block("vip add").trim())));
        n1.until("grep 'waiting until 10.20.0.40 is free' said");
        old.run(LEAVE);
        let freed = Instant::now();
        until(SOON, "a machine has the address", || {
            ["n1", "n2", "n3"].into_iter().find(|name| site.lab.has(name, OLD_ADDRESS))
        });
        site.step(&format!("CUTOVER: the cluster has the address {:.1?} after it was free", freed.elapsed()));
        let said = adding.join().unwrap();
        assert!(said.contains("virtual IP \"10.20.0.40\" added") && !said.contains("no machine holds"), "{said}");
    });
}

/// What the playbook does at each run, and an undo.
fn nothing_else_moves_an_address(n1: &Machine) {
    let added = n1.run("posthousectl history list | grep 'virtual IPs +10.20.0.40' | awk '{ printf $1 }'");
    assert!(n1.fails(&format!("posthousectl history undo {added} --yes")).contains("opposite change"));
    n1.run(
        "printf '[settings]\\nvirtual_addresses = \"10.20.0.25\"\\n' | posthousectl apply -f - --yes
         sudo posthouse setup --yes --virtual-router-id 25 --vip 10.20.0.25
         grep 10.20.0.40 /etc/keepalived/keepalived.conf",
    );
    assert_eq!(n1.run("posthousectl vip list -o name"), "10.20.0.25\n10.20.0.40\n");
}

fn a_second_machine_and_a_firewall_are_mail_risks(site: &Site) {
    let [n1, old] = ["n1", "old"].map(|name| site.machine(name));
    let says = |words: &str| n1.until(&format!("! posthousectl status >said; grep -F '{words}' said; cat said"));
    old.run("sudo ip address add 10.20.0.25/24 dev ens192");
    assert!(says("another machine answers for 10.20.0.25").contains(&mac_of(old)));
    n1.run("posthousectl vip list | grep 'answers too'");
    old.run("sudo ip address del 10.20.0.25/24 dev ens192");

    let drop_all = |what: &str| {
        let rule = format!(
            "add chain inet f i {{ type filter hook input priority 0; }}; add rule inet f i iifname ens192 {what} drop"
        );
        for name in ["n1", "n2", "n3"] {
            site.machine(name).run(&format!("sudo nft 'flush ruleset; add table inet f; {rule}'"));
        }
    };
    drop_all("tcp dport { 25, 587, 465 }");
    says("10.20.0.25 cannot be reached from other machines");
    drop_all("meta l4proto 112");
    says("have 10.20.0.25 at once");
    drop_all("tcp dport 9");
    n1.until("posthousectl status --strict");
}

/// Machines of 0.5.0 have both addresses in one VRRP group, and keepalived 2.2 ignores a member with another list.
#[test]
#[ignore = "full: CI has a cutover on machines of this version"]
fn addresses_of_the_previous_release_change_without_an_outage() {
    needs!(previous_program());
    let Some(mut site) = Site::start() else { return };
    install_previous(&mut site, 3, "--vip 10.20.0.40");
    let [n1, n2] = ["n1", "n2"].map(|name| site.machine(name));

    let load = site.start_load(3);
    upgrade(&site);
    // n3 keeps the files of 0.5.0.
    n1.run("sudo posthouse setup");
    n2.run("sudo posthouse setup");
    assert!(n1.fails("posthousectl vip add 10.20.0.41").contains("upgrade finish"));
    assert!(n1.fails("sudo posthouse setup --vip 10.20.0.25 --vip 10.20.0.41").contains("upgrade finish"));
    n1.run("posthousectl cluster upgrade finish --yes; posthousectl vip add 10.20.0.41");
    assert_eq!(n1.run("posthousectl vip list -o name"), "10.20.0.25\n10.20.0.40\n10.20.0.41\n");
    site.step("upgraded, and an address is added");

    // The holder learns of the change after the others.
    n1.run(
        "sudo systemctl kill --signal STOP posthouse-peers; { sleep 2; sudo systemctl kill --signal CONT posthouse-peers; } &
         posthousectl vip remove 10.20.0.40 --yes; wait",
    );
    n1.until("posthousectl vip list | grep '10.20.0.25.*front-n1, front-n2, front-n3'; posthousectl status --strict");
    assert!(["n1", "n2", "n3"].iter().all(|name| !site.lab.has(name, OLD_ADDRESS)));
    let holders = demand_no_failure(&site, load);
    assert_eq!(holders, [["n1"]], "the address has paused or moved");

    let line = join_line(&n1.run("posthousectl cluster join-token create"));
    site.add_machine("n4", "10.20.0.14").run(&format!("{INSTALL}; {line}"));
    site.machine("n4").until("posthousectl vip list | grep -c front-n4 | grep 2; posthousectl status --strict");
}

#[test]
#[ignore = "full: CI has machines of this version, which get each change"]
fn a_machine_that_missed_a_change_follows_after_the_upgrade() {
    needs!(previous_program());
    let Some(mut site) = Site::start() else { return };
    install_previous(&mut site, 3, "");
    let [n1, n2, n3] = ["n1", "n2", "n3"].map(|name| site.machine(name));
    site.machines().for_each(|machine| drop(machine.run("sudo systemctl stop keepalived")));
    for machine in [n1, n2] {
        machine.run("sudo posthouse setup --vip 10.20.0.25 --vip 10.20.0.40");
    }
    n3.run("sudo systemctl start keepalived");
    upgrade(&site);
    n1.run("posthousectl cluster upgrade finish --yes");

    // keepalived 2.3 obeys advertisements with other addresses.
    if site.holders().len() > 1 {
        n1.until("! posthousectl status >said; grep 'have 10.20.0.25 at once' said; grep 'vip add 10.20.0.25' said");
    }
    n1.run("posthousectl vip add 10.20.0.25");
    n1.until("posthousectl vip list | grep -c 'front-n1, front-n2, front-n3$' | grep 2; posthousectl status --strict");
    site.holder();
}

#[test]
#[ignore = "full: CI has a single machine of this version"]
fn a_single_machine_leaves_multicast_after_the_upgrade() {
    needs!(previous_program());
    let Some(mut site) = Site::start() else { return };
    install_previous(&mut site, 1, "");
    let n1 = site.machine("n1");
    let is_unicast = "grep unicast_peer /etc/keepalived/posthouse-peers.conf";
    n1.run("sudo apt reinstall ./posthouse_*.deb; sudo systemctl restart posthouse-node; sudo posthouse setup");
    n1.fails(is_unicast);

    let load = site.start_load(3);
    n1.run("posthousectl cluster upgrade finish --yes; sudo posthouse setup");
    n1.until(is_unicast);
    site.relays("unicast");
    demand_no_failure(&site, load);
}

/// Returns each change of the holders.
#[track_caller]
pub(super) fn demand_no_failure(site: &Site, load: SteadyLoad) -> Vec<Vec<String>> {
    let sent = load.finish(site);
    println!("CUTOVER: the address that stays accepted {}, and failed {}", sent.accepted, sent.failed.len());
    assert!(sent.failed.iter().all(Failed::is_cut_by_pause));
    sent.holders.into_iter().map(|(_, holders)| holders).collect()
}

fn mac_of(machine: &Machine) -> String {
    machine.run("ip -json link show ens192 | jq -j '.[0].address'")
}

/// Asks the whole network for the old server's address, once a second.
struct ArpWatcher(Proc);

impl ArpWatcher {
    fn start(site: &Site) -> Self {
        let args = ["-oL", "arping", "-b", "-I", INTERFACE, "10.20.0.40"].map(str::to_owned);
        let watcher = Proc::start_in(Some(&site.lab.netns(OFFICE)), "arping", site.path(), Path::new("stdbuf"), &args);
        until(SOON, "the old server answers", || watcher.log_text().contains("reply from").then_some(()));
        Self(watcher)
    }

    /// The MAC address of each answer.
    fn finish(self) -> Vec<String> {
        thread::sleep(Duration::from_secs(2));
        let mac = |line: &str| Some(line.split_once('[')?.1.split_once(']')?.0.to_ascii_lowercase());
        self.0.log_text().lines().filter(|line| line.contains("reply from")).filter_map(mac).collect()
    }
}
