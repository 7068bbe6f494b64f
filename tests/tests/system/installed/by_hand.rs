//! Follows `docs/install-by-hand.md`.

use posthouse_tests::faults::netns::run;
use posthouse_tests::site::{Page, Site};

#[test]
#[ignore = "extended: boots machines"]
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
