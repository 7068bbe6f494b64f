//! What `posthouse setup` leaves on a machine: no token in a log, and nothing that outlives the machine.

use std::thread;
use std::time::Duration;

use posthouse_tests::site::{Machine, Page, Site, join_line, join_token};

use super::setup::{FIRST, INSTALL, refuses};

const TOKENS_LEFT: &str = "posthousectl cluster join-token list -o json | jq -j '[.tokens[].uses_left] | add // 0'";
/// Longer than setup waits for the first report of a front.
const REPORTS_ARE_LATE: Duration = Duration::from_secs(11);

#[test]
#[ignore = "extended: boots machines"]
fn setup_leaves_nothing_that_admits_a_machine() {
    let Some(mut site) = Site::start() else { return };
    site.add_three_machines();
    site.machines().for_each(|machine| drop(machine.run(INSTALL)));
    let [n1, n2, n3] = ["n1", "n2", "n3"].map(|name| site.machine(name));

    let first = n1.run(FIRST);
    let second = n1.run(FIRST);
    refuses(n2, &join_line(&first), &["it was revoked"]);
    site.step("a new token has revoked the token before");

    let answers = format!("{}\\ny\\n", join_token(&second));
    n2.run(&format!("printf '{answers}' | script -qec 'sudo posthouse setup --join' /dev/null"));
    joins_although_fronts_report_late(n3, [n1, n2], &join_line(&second));
    for machine in [n2, n3] {
        let journal = machine.run("sudo journalctl --sync; sudo journalctl -o cat");
        assert!(journal.contains("posthouse setup --join") && !journal.contains("PHJ1-"), "{journal}");
    }
    site.step("two machines have joined, and logged no token");

    n1.until("posthousectl node ok-to-stop n3");
    n3.run(
        "sudo systemctl stop keepalived posthouse-{node,front}; sudo find /var/lib/posthouse{,-front} -mindepth 1 -delete
         sudo systemctl start posthouse-node",
    );
    let token = n1.run("posthousectl cluster join-token create --uses 2");
    let said = n3.run(&format!("sudo posthouse setup --join {} --replaces n3", join_token(&token)));
    assert!(said.contains("user admin@n3") && said.contains("the join token is revoked"), "{said}");
    assert_eq!(n1.until(TOKENS_LEFT), "0");
    n3.run("posthousectl context remove mail --yes; sudo posthouse setup");
    n3.until("posthousectl node ok-to-stop n1");
    site.step("a lost disk was replaced, and its token in the arguments is revoked");

    let page = Page::read("remove.md");
    let removal = ["front drain", "front remove", "node remove"];
    let removal = removal.map(|step| page.block(step).trim().replace("n4", "n1"));
    let said = n2.run(&format!("{}; {} --yes; {} --yes", removal[0], removal[1], removal[2]));
    assert!(said.contains("user admin@n1") && !said.contains("can still admit"), "{said}");
    n1.until("{ posthousectl --endpoint 10.20.0.12:7180 user list 2>&1 || true; } | grep PH-AUTH-001");
    n1.run(
        "sudo systemctl stop posthouse-node; sudo find /var/lib/posthouse -mindepth 1 -delete
         sudo sed -i 's/^name = .*/name = \"n9\"/' /etc/posthouse/node.toml; sudo systemctl start posthouse-node",
    );
    n1.until("{ sudo posthousectl status 2>&1 || true; } | grep 'n9 needs a join token'");
    assert_eq!(n2.until("posthousectl node list -o name"), "n2\nn3\n");
}

/// Without the reports, the holder of the virtual IP looks like a foreign machine. keepalived pauses too, so that the address stays.
fn joins_although_fronts_report_late(joining: &Machine, members: [&Machine; 2], command: &str) {
    let signal = |name: &str, units: &str| {
        for member in members {
            member.run(&format!("sudo systemctl kill --signal {name} {units}"));
        }
    };

    thread::scope(|scope| {
        signal("STOP", "keepalived");
        signal("STOP", "posthouse-front");
        let setup = scope.spawn(|| joining.run(command));
        joining.until("systemctl is-active posthouse-peers");
        thread::sleep(REPORTS_ARE_LATE);
        signal("CONT", "posthouse-front keepalived");
        setup.join().unwrap();
    });
}
