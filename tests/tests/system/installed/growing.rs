//! A site grows, shrinks and loses machines under load. Only the new machine is ever touched.

use std::time::Duration;

use posthouse_tests::site::{Page, SOON, Sent, Site, join_line};
use posthouse_tests::until;

use super::setup::{FIRST, INSTALL, configure, follow_fix, refuses};

const LISTS: &str = "sudo cat /etc/keepalived/posthouse-peers.conf /etc/posthouse/nodes";
/// In VRRP the new holder takes the address first, and its advertisement makes the others drop it.
const HANDOVER_MAX: Duration = Duration::from_millis(200);

#[test]
#[ignore = "full: CI has three machines that join without load, and none that setup replaces"]
fn machines_join_and_are_replaced_under_load() {
    let Some(mut site) = Site::start() else { return };
    let printed = site.add_machine("n1", "10.20.0.11").run(&format!("{INSTALL}; {FIRST}"));
    configure(site.machine("n1"));

    let load = site.start_load(3);
    for (name, address) in [("n2", "10.20.0.12"), ("n3", "10.20.0.13")] {
        site.add_machine(name, address).run(INSTALL);
        println!("{}", site.machine(name).run(&join_line(&printed)));
    }
    site.add_machine("n4", "10.20.0.14").run(INSTALL);
    refuses(site.machine("n4"), &join_line(&printed), &["used up"]);
    a_front_that_does_not_list_it(&site);
    let sent = report("one machine has grown to four", &site, load.finish(&site));
    assert!(sent.failed.is_empty() && sent.holders.len() == 1, "{:?}", sent.holders);

    let load = site.start_load(3);
    replace_the_first_machine(&mut site);
    a_replaced_machine_returns(&mut site);
    report("two machines were replaced", &site, load.finish(&site));

    let load = site.start_load(3);
    each_holds_the_virtual_ip(&site);
    a_lost_disk(&site);
    the_holder_is_removed_and_returns(&site);
    a_new_address(&site);
    report("each has held the virtual IP", &site, load.finish(&site));

    the_lists_stay_without_a_quorum(&mut site);
}

/// Demands that no two machines had the virtual IP for longer than a handover.
#[track_caller]
fn report(what: &str, site: &Site, sent: Sent) -> Sent {
    let overlaps = sent.holders.windows(2).filter(|pair| pair[0].1.len() > 1).map(|pair| pair[1].0 - pair[0].0);
    let longest = overlaps.max().unwrap_or_default();
    site.step(&format!(
        "{what}: {} accepted, 0 lost, {} not accepted, two holders for {longest:?}",
        sent.accepted,
        sent.failed.len()
    ));
    assert!(longest < HANDOVER_MAX && sent.holders.last().unwrap().1.len() == 1, "{:?}", sent.holders);
    sent
}

fn new_line(site: &Site) -> String {
    join_line(&site.machine("n2").until("posthousectl cluster join-token create"))
}

fn a_front_that_does_not_list_it(site: &Site) {
    let [n3, n4] = ["n3", "n4"].map(|name| site.machine(name));
    let line = new_line(site);
    n3.run("sudo systemctl stop posthouse-peers");
    let said = n4.fails(&line);
    assert!(said.contains("front-n3 does not list 10.20.0.14") && said.contains("sudo posthouse setup"), "{said}");
    n4.fails("systemctl is-active keepalived");
    n3.run("sudo posthouse setup");
    n4.run(&line);
}

/// It holds the virtual IP. The new machine has its name and address.
fn replace_the_first_machine(site: &mut Site) {
    site.add_machine("n1", "10.20.0.11").run(INSTALL);
    let line = new_line(site);
    refuses(site.machine("n1"), &line, &["add --replaces n1"]);
    println!("{}", site.machine("n1").run(&format!("{line} --replaces n1")));
    site.machine("n1").until("posthousectl node ok-to-stop n3");
}

/// n5 never lists n3, so n3 would take the virtual IP from it.
fn a_replaced_machine_returns(site: &mut Site) {
    site.power_off("n3");
    site.add_machine("n5", "10.20.0.15").run(INSTALL);
    site.machine("n5").run(&format!("{} --replaces n3", new_line(site)));
    move_to(site, "n5");
    site.boot("n3");
    site.machine("n3").until("systemctl is-active posthouse-peers");
    std::thread::sleep(Duration::from_secs(4));
    site.machine("n3").fails("systemctl is-active keepalived");
    site.power_off("n3");
}

fn move_to(site: &Site, name: &str) {
    let others: Vec<_> = site.machines().map(|machine| machine.name.as_str()).filter(|other| *other != name).collect();
    let all = |verb: &str| {
        site.machine(name).run(&format!("for n in {}; do posthousectl front {verb} front-$n; done", others.join(" ")))
    };
    all("drain");
    until(SOON, &format!("{name} has the virtual IP"), || (site.holders() == [name]).then_some(()));
    std::thread::sleep(Duration::from_secs(2));
    all("resume");
    site.relays(&format!("through-{name}-{}", site.arrived().len()));
    assert_eq!(site.holders(), [name]);
}

fn each_holds_the_virtual_ip(site: &Site) {
    for name in ["n1", "n2", "n4"] {
        move_to(site, name);
    }
}

/// The node finds the cluster with the secret and the addresses that it got from it, and names the command.
fn a_lost_disk(site: &Site) {
    let n5 = site.machine("n5");
    n5.until("posthousectl node ok-to-stop n5");
    n5.run("sudo systemctl stop posthouse-node; sudo rm -r /var/lib/posthouse; sudo systemctl start posthouse-node");
    n5.until("{ sudo posthousectl status 2>&1 || true; } | grep 'node add --replaces n5'");
    n5.run(&format!("{} --replaces n5", new_line(site)));
    n5.run("posthousectl context remove mail --yes; sudo posthouse setup");
}

/// Without the drain that the manual has first.
fn the_holder_is_removed_and_returns(site: &Site) {
    site.machine("n2").run("posthousectl node remove n4 --move-queue --yes; posthousectl front remove front-n4 --yes");
    site.machine("n4").until("! systemctl is-active keepalived");
    site.machine("n2").until(&format!("! {LISTS} | grep 10.20.0.14"));
    assert_ne!(site.holder(), "n4");

    let n4 = site.machine("n4");
    assert!(n4.fails("sudo posthouse setup").contains("sudo posthousectl node add"));
    n4.run(&new_line(site).replace("posthouse setup --join", "posthousectl node add"));
    n4.run("posthousectl context remove mail --yes");
    follow_fix(n4, &n4.fails("sudo posthouse setup"));
    n4.run("sudo posthouse setup");
}

/// As in docs/setup.md.
fn a_new_address(site: &Site) {
    let n4 = site.machine("n4");
    n4.run(Page::read("setup.md").inline("stop keepalived"));
    n4.run(
        "sudo ip address del 10.20.0.14/24 dev ens192; sudo ip address add 10.20.0.16/24 dev ens192
         sudo ip route add default via 10.20.0.5",
    );
    refuses(n4, "sudo posthouse setup", &["n4 with a new address"]);
    n4.run("sudo posthouse setup --address 10.20.0.16");
    move_to(site, "n4");
}

fn the_lists_stay_without_a_quorum(site: &mut Site) {
    let before = site.machine("n2").run(LISTS);
    assert!(before.contains("10.20.0.15:7180") && !before.contains("10.20.0.13"), "{before}");
    for name in ["n1", "n4", "n5", "n2"] {
        site.power_off(name);
    }
    site.boot("n2");
    assert_eq!(site.holder(), "n2");
    site.relays("without-a-quorum");
    assert_eq!(site.machine("n2").run(LISTS), before);
}

/// The other way to start, and the other IP version.
#[test]
#[ignore = "full: CI has setup over IPv4 only"]
fn a_virtual_ip_is_added_later_over_ipv6() {
    let Some(mut site) = Site::start() else { return };
    for (name, last) in [("n1", 11), ("n2", 12)] {
        let machine = site.add_machine(name, &format!("10.20.0.{last}"));
        machine.run(&format!("{INSTALL}; sudo ip address add fd00::{last}/64 dev ens192 nodad"));
    }
    let [n1, n2] = ["n1", "n2"].map(|name| site.machine(name));
    let printed = n1.run("sudo posthouse setup --no-vip --address fd00::11");
    assert!(printed.contains("https://[fd00::11]:8443/"), "{printed}");
    n1.fails("systemctl is-active keepalived");
    configure(n1);

    // The second machine was made a first machine by mistake.
    n2.run("sudo posthouse setup --no-vip");
    follow_fix(n2, &refuses(n2, &join_line(&printed), &["the token is for another cluster"]));
    assert!(n2.run(&join_line(&printed)).contains("posthousectl context remove mail"));
    n2.run("posthousectl context remove mail --yes");

    // The service posthouse-peers writes these lists a moment after the join.
    n1.until("sudo grep fd00::12 /etc/keepalived/posthouse-peers.conf && sudo grep fd00::12 /etc/posthouse/nodes");
    refuses(n1, "sudo posthouse setup --vip fd00::12", &["is in use"]);
    let with_vips = "sudo posthouse setup --vip fd00::25 --vip 10.20.0.25";
    n1.run(&format!("{with_vips} --virtual-router-id 7"));
    let said = n2.run(with_vips);
    assert!(said.contains("VRRP from front-n1 arrives") && said.contains("answers at [fd00::25]:25"), "{said}");
    move_to(&site, "n2");

    let said = n1.run(&format!("{with_vips} --virtual-router-id 8"));
    assert!(said.contains("--virtual-router-id is not used"), "{said}");
    // The steps of the manual of 0.5.0.
    let change = "sudo posthouse setup --vip fd00::26 --vip 10.20.0.25";
    n2.run("sudo systemctl stop keepalived");
    n1.run(&format!("sudo systemctl stop keepalived; {change}"));
    assert!(n2.run("sudo posthouse setup").contains("holds fd00::26"));
    let settings = n2.run("posthousectl settings list -o json");
    assert!(settings.contains("https://[fd00::26]:8443") && !settings.contains("fd00::25"), "{settings}");
    site.relays("changed");
}
