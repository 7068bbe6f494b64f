//! Follows `docs/install-by-hand.md`.

use posthouse_tests::faults::netns::run;
use posthouse_tests::site::{Page, Site, join_line};

use super::setup::{INSTALL, refuses};

#[test]
#[ignore = "full: CI has the installation with posthouse setup"]
fn a_cluster_made_by_hand_relays() {
    let Some(mut site) = Site::start() else { return };
    site.add_three_machines();
    install(&site);
    site.relays("first");

    let holder = site.holder();
    site.shut_down(&holder);
    assert_ne!(site.holder(), holder);
    site.relays("second");
    site.boot(&holder);
    site.machine(&holder).until("sudo posthousectl status --strict; systemctl is-active keepalived");
    it_grows_by_setup(&mut site);
}

/// The last section of `docs/setup.md`.
fn it_grows_by_setup(site: &mut Site) {
    let holder = site.holder();
    let page = Page::read("setup.md");
    let include = page.inline("include /etc");
    for machine in site.machines() {
        refuses(machine, "sudo posthouse setup", &[include]);
        machine.run(&format!(
            "sudo sed -i '/unicast_src_ip/,/}}/c {include}' /etc/keepalived/keepalived.conf
             sudo sha256sum /etc/keepalived/keepalived.conf /etc/posthouse/{{node,front}}.toml >sums
             sudo posthouse setup; sudo sha256sum --check sums"
        ));
    }

    let printed = site.machine("n1").run("sudo posthousectl cluster join-token create");
    site.add_machine("n4", "10.20.0.14").run(INSTALL);
    refuses(site.machine("n4"), &join_line(&printed), &["cannot connect to 10.20.0.11:7180"]);
    for name in ["n1", "n2", "n3"] {
        site.machine(name).run("sudo nft add rule inet filter input ip saddr 10.20.0.14 accept");
    }
    site.machine("n4").run(&join_line(&printed));
    assert_eq!(site.holders(), [holder]);
    site.relays("third");
}

fn install(site: &Site) {
    let page = Page::read("install-by-hand.md");
    run("env", &["-C", site.path().to_str().unwrap(), "sh", "-c", page.block("openssl rand")]);
    for (machines, block) in page.steps() {
        for name in machines {
            type_in(site, name, block);
        }
    }
    site.step("install-by-hand.md was followed");
}

/// Also does what the text before a block asks for.
fn type_in(site: &Site, name: &str, block: &str) {
    let machine = site.machine(name);
    if block.contains("node.secret") {
        machine.bring(&site.path().join("node.secret"));
        machine.bring(&site.path().join("front.secret"));
    }
    if block.contains("virtual_addresses=") {
        machine.until("sudo posthousectl front list -o json | jq -e '[.fronts[].report.ready] == [true, true, true]'");
    }
    machine.type_in(&block.replace("name=n1 address=10.20.0.11", &format!("name={name} address={}", machine.address)));
}
