//! `posthouse setup` on booted machines: the slips that it finds, its questions, and runs that are killed.

use posthouse_tests::dice::is_full;
use posthouse_tests::site::{Machine, Page, Site, join_line};

pub(super) const INSTALL: &str = "sudo apt install ./posthouse*.deb";
pub(super) const FIRST: &str = "sudo posthouse setup --vip 10.20.0.25 --smtp-name smtp.corp.example";
/// All that setup could change, but the data of running services.
const STATE: &str = "sudo sh -c 'find /etc -printf \"%p %i %T@\\n\"; ls -d /var/lib/*; nft -s list ruleset'";
const FIREWALL: &str = "sudo nft 'add table inet f; add chain inet f input { type filter hook input priority 0; policy drop; }; \
                        add rule inet f input ct state established accept; add rule inet f input iifname lo accept'";

/// Demands that the command fails with these words, and changes nothing. Returns its output.
#[track_caller]
pub(super) fn refuses(machine: &Machine, command: &str, words: &[&str]) -> String {
    let before = machine.run(STATE);
    let said = machine.fails(command);
    println!("{said}");
    for words in words.iter().chain(&["Nothing was changed."]) {
        assert!(said.contains(words), "no {words:?} in: {said}");
    }
    assert!(before == machine.run(STATE), "{command} has changed the machine");
    said
}

/// Runs the commands that stand on lines of their own in the fix.
#[track_caller]
pub(super) fn follow_fix(machine: &Machine, said: &str) {
    let lines = said.lines().map(|line| line.trim_start_matches("Fix").trim());
    let commands: Vec<_> = lines.filter(|line| line.starts_with("sudo ")).collect();
    assert!(!commands.is_empty(), "{said}");
    machine.run(&commands.join("\n"));
}

/// Adds the printed rules of the firewall that have this word.
fn allow(machine: &Machine, said: &str, word: &str) {
    for rule in said.lines().filter(|line| line.contains(" accept") && line.contains(word)) {
        machine.run(&format!("sudo nft 'add rule inet f input {rule}'"));
    }
}

/// The routes and the connector of docs/install.md.
pub(super) fn configure(machine: &Machine) {
    machine.run(Page::read("install.md").block("connector create"));
}

#[test]
#[ignore = "full: CI has setup on empty machines and after a purge, not its refusals"]
fn each_slip_gets_its_cause_and_its_fix() {
    let Some(mut site) = Site::start() else { return };
    site.add_machine("n1", "10.20.0.11").run(INSTALL);
    site.add_machine("n2", "10.20.0.12").run(INSTALL);
    let [n1, n2] = ["n1", "n2"].map(|name| site.machine(name));

    slips_of_the_first_machine(n1);
    site.step("slips of the first machine");
    let answers = r"\n10.20.0\n10.20.0.25\nsmtp.corp.example\ny\n";
    let printed = n1.run(&format!("printf '{answers}' | sudo script -qec 'posthouse setup' /dev/null"));
    println!("{printed}");
    assert!(printed.contains("expected an IP address") && printed.contains("https://10.20.0.25:8443/"), "{printed}");
    configure(n1);
    site.relays("alone");
    site.step("one machine relays");

    n1.run("echo '# ours' | sudo tee -a /etc/posthouse/{node,front}.toml /etc/keepalived/keepalived.conf");
    let before = n1.run(STATE);
    let printed = n1.run(&format!("{FIRST} --changed-exit-code 10"));
    assert!(before == n1.run(STATE), "a second run has changed the machine");
    refuses(n1, "sudo posthouse setup --name n7", &["--name was \"n1\""]);
    refuses(n1, "sudo posthouse setup --vip 10.20.0.26", &["keepalived.conf is in the way"]);

    let join = &join_line(&printed);
    a_copy_of_another_machine(n1, n2, join);
    slips_of_a_further_machine(&site, join);
    closed_ports(&site, join);
    assert!(n2.run("posthousectl front list").contains("front-n2"));
    assert_eq!(n1.run("sudo cat /etc/posthouse/node.secret"), n2.run("sudo cat /etc/posthouse/node.secret"));
    site.relays("two");
    site.step("two machines relay");
}

fn slips_of_the_first_machine(n1: &Machine) {
    for command in ["posthousectl status", "sudo posthousectl status"] {
        assert!(n1.fails(command).contains("sudo posthouse setup"), "{command}");
    }
    refuses(n1, "posthouse setup", &["needs root"]);
    refuses(n1, "sudo posthouse setup", &["add --vip IP"]);
    for (vip, words) in [
        ("10.20.0.2", "the machine with the MAC address"),
        ("10.20.0.5", "the address of a gateway"),
        ("10.20.0.11", "an address of this machine"),
        ("10.20.0.255", "last address"),
        ("10.21.0.25", "in another network"),
    ] {
        refuses(n1, &format!("sudo posthouse setup --vip {vip}"), &[words, "choose a free address in 10.20.0.0/24"]);
    }
    for file in ["/etc/posthouse/node.toml", "/etc/posthouse/node.secret", "/etc/keepalived/keepalived.conf"] {
        n1.run(&format!("sudo cp /usr/share/doc/posthouse/examples/node.toml {file}"));
        follow_fix(n1, &refuses(n1, FIRST, &[&format!("{file} is in the way")]));
    }
    let servers = [("exim4-daemon-light", "exim4"), ("postfix", "postfix")];
    for (package, unit) in &servers[..if is_full() { 2 } else { 1 }] {
        n1.run(&format!("sudo apt install -y {package}; sudo systemctl start {unit}"));
        n1.until("ss -Hltn sport = :25 | grep LISTEN");
        follow_fix(n1, &refuses(n1, FIRST, &["port 25 is in use", &format!("sudo systemctl disable {unit}\n")]));
    }

    let before = n1.run(STATE);
    let said = n1.run(&format!("{FIRST} --dry-run"));
    assert!(!said.contains("not checked"), "{said}");
    assert!(
        said.contains("10.20.0.25/24 on ens192") && said.contains("would write   /etc/posthouse/node.toml"),
        "{said}"
    );
    assert!(before == n1.run(STATE), "a dry run has changed the machine");
}

/// A template that was made after the setup, and a template whose files in /etc were deleted.
fn a_copy_of_another_machine(n1: &Machine, n2: &Machine, join: &str) {
    n1.run("sudo tar -cf /copy.tar -C / etc/posthouse var/lib/posthouse{,-front}/{identity.{json,key,crt},ca.crt}");
    n2.bring(&n1.path("/copy.tar"));
    for part in ["", "var"] {
        n2.run(&format!("sudo tar -xf copy.tar -C / {part}"));
        follow_fix(n2, &refuses(n2, join, &["this machine has the data of n1"]));
    }
}

fn slips_of_a_further_machine(site: &Site, join: &str) {
    let [n1, n2] = ["n1", "n2"].map(|name| site.machine(name));
    refuses(n2, FIRST, &["10.20.0.25 is in use", "join-token create"]);
    refuses(n2, &join[..join.len() - 20], &["token is damaged"]);
    refuses(n2, &format!("{join} --name n1"), &["the cluster has a node n1"]);
    refuses(n2, &format!("{join} --replaces n1"), &["n1 cannot be replaced"]);
    refuses(n2, &format!("{join} --vip 10.20.0.26"), &["no virtual IP of the cluster"]);
    let expired = n1.run("posthousectl cluster join-token create --expires 1s; sleep 1");
    refuses(n2, &join_line(&expired), &["expired"]);

    // Containers share the kernel's clock.
    posthouse_tests::tools::days_later(site.path(), 0);
    n2.bring(&site.path().join("clock.so"));
    for (offset, words) in [(90, "n1 differ by"), (-90, "n1 differ by"), (-7200, "differ by over an hour")] {
        let moved = join.replace("sudo", &format!("sudo env LD_PRELOAD=$PWD/clock.so CLOCK_OFFSET={offset}"));
        refuses(n2, &moved, &[words, "timedatectl"]);
    }
}

/// Both machines get a firewall that drops all, and then the rules that setup prints.
fn closed_ports(site: &Site, join: &str) {
    let [n1, n2] = ["n1", "n2"].map(|name| site.machine(name));
    n1.run(FIREWALL);
    n2.run(FIREWALL);
    refuses(n2, join, &["cannot connect to 10.20.0.11:7180", "setup --dry-run"]);
    allow(n1, "tcp dport 7180 accept", "");
    let said =
        refuses(n2, join, &["cannot connect to 10.20.0.11:2", "n1 cannot connect to port 7180, 2525, 2587, 2465"]);
    allow(n1, &n1.run("sudo posthouse setup --dry-run"), "");
    allow(n2, &said, "tcp");

    let said = n2.fails(join);
    println!("{said}");
    assert!(said.contains("VRRP (IP protocol 112) from front-n1 does not arrive"), "{said}");
    n2.fails("sudo systemctl start keepalived; systemctl is-active keepalived");
    allow(n2, &said, "VRRP");
    println!("{}", n2.run(join));
    assert_eq!(site.holders(), ["n1"]);
}

/// Kills the command whenever a file appears or is replaced, or it prints a new line, and starts it again. Returns the
/// output of the run that ends by itself.
fn killed_at_each_step(machine: &Machine, command: &str) -> String {
    let script = r#"
import glob, os, subprocess, sys
places = ["/etc/posthouse", "/etc/keepalived", "/etc/systemd/system/*", "/var/lib/posthouse*", "/home/admin/.config/*"]
def events():
    files = {(entry.path, entry.inode() if "/etc" in entry.path else 0) for place in places
             for folder in glob.glob(place + "/") for entry in os.scandir(folder) if not entry.name.endswith(".new")}
    return files | {line[:20] for line in open("/tmp/said")}
open("/tmp/said", "w")
open("/tmp/given", "w").write(sys.stdin.read())
seen = events()
for kills in range(200):
    run = subprocess.Popen(sys.argv[1:], stdin=open("/tmp/given"), stdout=open("/tmp/said", "w"), stderr=subprocess.STDOUT)
    while run.poll() is None and (now := events()) <= seen:
        pass
    run.kill()
    seen |= now
    said = open("/tmp/said").read()
    if run.wait() >= 0 or "\nerror " in said:
        print(said, "killed", kills, "times")
        sys.exit(run.wait() != 0 or kills < 10)
sys.exit("it never ends")
"#;
    let said = machine.run(&command.replace("sudo", &format!("sudo python3 -c '{script}'")));
    println!("{said}");
    said
}

#[test]
#[ignore = "full: CI has setup without an interruption"]
fn a_killed_setup_goes_on() {
    let Some(mut site) = Site::start() else { return };
    site.add_machine("n1", "10.20.0.11").run(INSTALL);
    site.add_machine("n2", "10.20.0.12").run(INSTALL);
    let [n1, n2] = ["n1", "n2"].map(|name| site.machine(name));
    killed_at_each_step(n1, FIRST);
    configure(n1);

    // Without its volume, neither the node nor setup creates a second cluster.
    n1.run(
        "sudo systemctl stop posthouse-node; sudo mv /var/lib/posthouse /volume; sudo systemctl start posthouse-node",
    );
    n1.until("{ sudo posthousectl status 2>&1 || true; } | grep join.cluster_exists");
    refuses(n1, FIRST, &["creates no second cluster"]);
    n1.run("sudo systemctl stop posthouse-node; sudo rm -r /var/lib/posthouse; sudo mv /volume /var/lib/posthouse");
    n1.run(FIRST);

    let load = site.start_load(1);
    killed_at_each_step(n2, &join_line(&n1.run("posthousectl cluster join-token create")));
    let sent = load.finish(&site);
    assert!(sent.holders.iter().all(|(_, holders)| holders.iter().all(|name| name == "n1")), "{:?}", sent.holders);
    assert_eq!(n2.until("posthousectl cluster status >/dev/null; posthousectl node list -o name"), "n1\nn2\n");
}
