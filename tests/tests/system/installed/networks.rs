//! Setup in networks that are not empty: beside a router with VRRP, behind firewalls and proxy ARP, with a second card, with
//! IPv6, and when the machines get new addresses.

use std::net::Ipv4Addr;
use std::time::Duration;

use posthouse_tests::faults::netns::run;
use posthouse_tests::site::{Machine, OFFICE, PRINTER, Page, Site, join_line, join_token};
use posthouse_tests::{Device, Outcome, claims};

use super::cutover::demand_no_failure;
use super::setup::{FIRST, INSTALL, configure, follow_fix, refuses};

/// FRR is the master of the group 25 for the gateway's address.
const ROUTER: &str = "sudo apt install -y frr; sudo sed -i s/vrrpd=no/vrrpd=yes/ /etc/frr/daemons
    sudo ip link add vrrp4 link ens192 address 00:00:5e:00:01:19 type macvlan mode bridge
    sudo ip address add 10.20.0.1/24 dev vrrp4; sudo ip link set vrrp4 up; sudo systemctl restart frr";
const IS_MASTER: &str =
    "sudo vtysh -c 'show vrrp json' | jq -ej '.[0].v4 | select(.status == \"Master\") | .stats.transitions'";

#[test]
#[ignore = "full: CI has a front alone that sends no multicast, without a router"]
fn a_router_with_the_same_id_is_not_disturbed() {
    for priority in [90, 110] {
        let Some(mut site) = Site::start() else { return };
        site.add_machine("n1", "10.20.0.11").run(INSTALL);
        site.add_machine("n2", "10.20.0.12").run(INSTALL);
        site.add_machine("router", "10.20.0.9").run(ROUTER);
        let [n1, n2, router] = ["n1", "n2", "router"].map(|name| site.machine(name));
        let group = ["configure", "interface ens192", "vrrp 25 version 3", "vrrp 25 ip 10.20.0.1"];
        let group: String = group.map(|line| format!("-c '{line}' ")).concat();
        router.until(&format!("sudo vtysh {group} -c 'vrrp 25 priority {priority}'"));
        let transitions = router.until(IS_MASTER);

        let printed = n1.run(FIRST);
        configure(n1);
        let load = site.start_load(2);
        // Three of the router's advertisements.
        std::thread::sleep(Duration::from_secs(3));
        n2.run(&join_line(&printed));
        assert_eq!(demand_no_failure(&site, load), [["n1"]]);
        assert_eq!(router.run(IS_MASTER), transitions);
        site.step(&format!("priority {priority}, {}", n1.run("sudo keepalived --version 2>&1 | sed -n 1p").trim()));
    }
}

#[test]
#[ignore = "full: CI has a firewall of nftables that closes the virtual IP"]
fn setup_prints_the_commands_of_ufw_and_firewalld() {
    let Some(mut site) = Site::start() else { return };
    site.add_machine("n1", "10.20.0.11")
        .run(&format!("{INSTALL}; sudo apt install -y ufw; sudo ufw allow 22/tcp; sudo ufw enable"));
    site.add_machine("n2", "10.20.0.12")
        .run(&format!("{INSTALL}; sudo apt install -y firewalld; sudo systemctl start firewalld"));
    let [n1, n2] = ["n1", "n2"].map(|name| site.machine(name));

    follow_fix(n1, &refuses(n1, FIRST, &["ufw is active"]));
    let printed = n1.run(FIRST);
    assert!(printed.contains("untested a node answers") && !printed.contains("ok       a node answers"), "{printed}");
    configure(n1);
    site.relays("through-ufw");
    site.wait_for_port("10.20.0.25", 8443);

    let said = n2.fails(&join_line(&printed));
    assert!(said.contains("firewalld is active"), "{said}");
    follow_fix(n2, &said);
    assert!(n2.run(&join_line(&printed)).contains("ok       a node answers at 10.20.0.25:25"));
    assert!(n1.run("sudo posthouse setup").contains("also for front-n2"));
    n1.run("posthousectl front drain front-n1");
    n1.until("posthousectl vip list | grep '10.20.0.25  *front-n2  *ok'");
    site.relays("through-firewalld");
    assert_eq!(site.holders(), ["n2"]);
}

#[test]
#[ignore = "full: CI has virtual IPs of one network, and machines that keep their addresses"]
fn addresses_follow_their_networks() {
    let Some(mut site) = Site::start() else { return };
    site.add_three_machines();
    claims! {
        site;
        proxy_arp_leads_to_a_load_balancer,
        the_check_lies_where_selinux_allows_it,
        each_address_lies_on_the_card_of_its_network,
        no_mail_leaves_from_a_virtual_ip,
        the_console_adds_and_removes_an_address,
        the_last_address_goes_and_returns,
        a_machine_without_a_quorum_stays_out_of_a_conflict,
        all_machines_get_new_addresses,
    }
}

/// The office connects to each front, as a balancer would that keeps the device's address.
#[test]
#[ignore = "full: CI judges the last front without machines"]
fn machines_behind_a_load_balancer_follow_their_page() {
    let Some(mut site) = Site::start() else { return };
    site.add_three_machines();
    site.machines().for_each(|machine| drop(machine.run(INSTALL)));
    let page = Page::read("cloud.md");
    let [n1, n2, n3] = ["n1", "n2", "n3"].map(|name| site.machine(name));
    let printed = n1.run(page.block("--smtp-name"));
    for machine in [n2, n3] {
        machine.run(&format!("{} <<<{}", page.block("--join").trim(), join_token(&printed)));
    }
    configure(n1);

    for machine in site.machines() {
        let key = page.inline("http = ");
        machine.run(&format!("sudo sed -i '/^.front/a {key}' /etc/posthouse/front.toml; {}", page.inline("restart")));
        n1.until(&format!("curl -f http://{}:9190/readyz", machine.address));
        let target = (machine.address.parse::<Ipv4Addr>().unwrap(), 25).into();
        let outcome = site.lab.at(OFFICE, || Device::new(PRINTER, target).send(&machine.name, "a@partner.example"));
        assert!(matches!(outcome, Outcome::Promised(_)), "{outcome:?}");
    }
    n1.until("posthousectl status --strict; posthousectl node ok-to-stop n3");
    for machine in [n1, n2] {
        machine.run("sudo systemctl stop posthouse-front");
    }
    n1.until(
        "! posthousectl node ok-to-stop n3 >said 2>&1; grep 'front-n3 is the last front that serves devices' said",
    );
}

fn at_office(site: &Site, script: &str) {
    run("ip", &["netns", "exec", &site.lab.netns(OFFICE), "sh", "-ec", script]);
}

/// The office answers for each address that the site does not use.
fn proxy_arp_leads_to_a_load_balancer(site: &Site) {
    let n1 = site.machine("n1");
    n1.run(INSTALL);
    at_office(
        site,
        "ip link add far up type veth peer name end; ip link set end up
         sysctl -q net.ipv4.conf.ens192.forwarding=1 net.ipv4.conf.ens192.proxy_arp=1
         for range in 16/28 32/27 64/26 128/25; do ip route add 10.20.0.$range dev far; done",
    );
    refuses(n1, FIRST, &["a virtual IP cannot work here", "--no-vip", "docs/cloud.md"]);
    at_office(site, "ip link del far; sysctl -q net.ipv4.conf.ens192.forwarding=0 net.ipv4.conf.ens192.proxy_arp=0");
}

fn the_check_lies_where_selinux_allows_it(site: &Site) {
    site.machine("n1").run("sudo mkdir -p /usr/libexec/keepalived");
    site.follow("install.md", &["n1", "n2", "n3"]);
    site.machine("n1").run("grep 'script \"/usr/libexec/keepalived/posthouse-check' /etc/keepalived/keepalived.conf");
    assert_eq!(site.holder(), "n1");
}

fn each_address_lies_on_the_card_of_its_network(site: &Site) {
    let n1 = site.machine("n1");
    at_office(site, "ip address add 192.168.50.5/24 dev ens192");
    let add_card = |machine: &Machine, last: u8| {
        machine.run(&format!(
            "sudo ip link add ens224 link ens192 up type macvlan; sudo ip address add 192.168.50.{last}/24 dev ens224
             sudo mount -t proc proc /mnt; echo 1 | sudo tee /mnt/sys/net/ipv4/conf/all/arp_ignore; sudo umount /mnt"
        ))
    };
    add_card(n1, 21);
    let said = n1.run("posthousectl vip add 192.168.50.40/24");
    assert!(said.contains("front-n2 cannot take 192.168.50.40"), "{said}");
    n1.run("ip address show dev ens224 | grep 192.168.50.40/24");
    n1.until("{ posthousectl status || true; } | grep 'only front-n1 can have 192.168.50.40'");

    add_card(site.machine("n2"), 22);
    n1.until("posthousectl vip list | grep '192.168.50.40.* ok  *front-n1, front-n2$'");
    let target = (Ipv4Addr::new(192, 168, 50, 40), 25).into();
    let outcome = site.lab.at(OFFICE, || Device::new("192.168.50.5", target).send("second-card", "a@corp.example"));
    assert!(matches!(outcome, Outcome::Promised(_)), "{outcome:?}");
    n1.run("posthousectl vip remove 192.168.50.40 --yes");

    assert!(n1.fails("posthousectl vip add 10.99.0.5/24").contains("vip add 10.99.0.5/32"));
    n1.run("posthousectl vip add 10.99.0.5/32");
    at_office(site, "ip route add 10.99.0.5/32 dev ens192");
    site.wait_for_port("10.99.0.5", 25);
    n1.run("posthousectl vip remove 10.99.0.5 --yes");
}

fn no_mail_leaves_from_a_virtual_ip(site: &Site) {
    at_office(site, "ip address add fd20::5/64 dev ens192 nodad");
    for (machine, last) in site.machines().zip(11..) {
        machine.run(&format!("sudo ip address add fd20::{last}/64 dev ens192 nodad"));
    }
    let n1 = site.machine("n1");
    assert!(n1.fails("posthousectl vip add fd20::5").contains("is in use"));
    n1.run("posthousectl vip add fd20::25");
    site.wait_for_port("fd20::25", 25);
    n1.until("posthousectl vip list | grep 'fd20::25.* ok '; posthousectl status --strict");
    for (machine, last) in site.machines().zip(11..) {
        assert_eq!(machine.run("ip -json route get fd20::5 | jq -j '.[0].prefsrc'"), format!("fd20::{last}"));
    }
    n1.run("posthousectl vip remove fd20::25 --yes");
}

fn the_console_adds_and_removes_an_address(site: &Site) {
    let n1 = site.machine("n1");
    let send = |path: &str, form: &str| {
        let curl = "curl -sk -b cookies -c cookies -H 'Sec-Fetch-Site: same-origin'";
        n1.run(&format!("{curl} --data '{form}' https://10.20.0.25:8443{path}"))
    };
    let link = n1.run("posthousectl user invite anna --role admin");
    let link = link.split_once('#').unwrap().1.split_whitespace().next().unwrap();
    send("/invitation", &format!("link={link}&password=a+long+password+to+act&again=a+long+password+to+act"));

    let review = send("/change/add-virtual-ip", "step=review&address=10.20.0.2");
    assert!(review.contains("10.20.0.2 is in use"), "{review}");
    for (change, expected) in [("add", 1), ("remove", 0)] {
        let path = format!("/change/{change}-virtual-ip");
        let review = send(&path, "step=review&address=10.20.0.40");
        let reviewed = review.split_once("name=\"reviewed\" value=\"").unwrap().1.split('"').next().unwrap();
        let result = send(&path, &format!("step=confirm&reviewed={}", reviewed.replace('+', "%2B")));
        let holders = site.machines().filter(|machine| site.lab.has(&machine.name, Ipv4Addr::new(10, 20, 0, 40)));
        assert_eq!(holders.count(), expected, "{result}");
    }
}

fn the_last_address_goes_and_returns(site: &Site) {
    let n1 = site.machine("n1");
    assert!(n1.fails("posthousectl vip remove 10.20.0.25").contains("no virtual IP is left"));
    n1.run("posthousectl vip remove 10.20.0.25 --yes; sudo posthouse setup; posthousectl status --strict");
    assert_eq!(site.holders(), [""; 0]);
    n1.fails("posthousectl settings show console_url | grep 10.20.0.25");
    n1.run("posthousectl vip add 10.20.0.25");
    site.relays("returned");
}

/// n3 has the address in its last list, and the office has it by now.
fn a_machine_without_a_quorum_stays_out_of_a_conflict(site: &mut Site) {
    let address = Ipv4Addr::new(10, 20, 0, 40);
    site.machine("n1").run("posthousectl vip add 10.20.0.40");
    site.machine("n3").until("grep 10.20.0.40 /etc/keepalived/keepalived.conf");
    site.power_off("n3");
    site.machine("n1")
        .run("posthousectl cluster status || sleep 3; posthousectl vip remove 10.20.0.40 --yes --no-wait");
    at_office(site, "ip address add 10.20.0.40/24 dev ens192");
    site.power_off("n1");
    site.power_off("n2");

    site.boot("n3");
    assert_eq!(site.holder(), "n3");
    site.machine("n3").fails("grep 10.20.0.40 /etc/keepalived/keepalived.conf");
    at_office(site, "ip address del 10.20.0.40/24 dev ens192");
    site.machine("n3").until("ip address | grep 10.20.0.40");

    site.boot("n1");
    site.boot("n2");
    site.machine("n1").until("posthousectl status --strict");
    assert!(!site.lab.has("n3", address));
}

fn all_machines_get_new_addresses(site: &Site) {
    let page = Page::read("setup.md");
    for (machine, last) in site.machines().zip(11..) {
        machine.run(&format!(
            "{}; sudo ip -4 address flush dev ens192; sudo ip address add 10.20.0.{}/24 dev ens192
             sudo ip route add default via 10.20.0.5",
            page.inline("stop keepalived"),
            last + 10
        ));
    }
    let [n1, n2, n3] = ["n1", "n2", "n3"].map(|name| site.machine(name));
    refuses(n1, "sudo posthouse setup", &["add --address"]);
    let said = n1.fails("sudo posthouse setup --address 10.20.0.21");
    assert!(said.contains("go on with the next machine") && said.contains("--peer 10.20.0.21"), "{said}");
    n2.run(page.inline("--peer"));
    n3.run(&page.inline("--peer").replace(".22", ".23"));
    n1.run("sudo posthouse setup");
    for machine in site.machines() {
        machine.until("posthousectl status --strict; systemctl is-active keepalived");
        machine.run("posthousectl context list | grep '10.20.0.2.:7180'");
    }
    site.relays("moved");
}
