//! A machine of `posthouse setup` that has left the cluster keeps no context, and no secret that admits it.

use posthouse_tests::cluster::START;
use posthouse_tests::{claims, needs, until};

use super::{FRONT, Farm};

const STILL_ADMITS: &str = "a secret of [join] can still admit the machine of n3";

#[test]
#[ignore = "extended: a quick test covers its subject"]
fn a_removed_machine_keeps_nothing() {
    needs!("openssl");
    let mut farm = Farm::formed(3);
    claims! {
        farm;
        own_secrets_are_named,
        the_printed_commands_have_no_token,
        the_context_ends_with_its_machine,
        the_secrets_of_setup_admit_no_machine,
        a_lost_disk_returns_with_a_token,
    }
}

fn own_secrets_are_named(farm: &Farm) {
    farm.ctl(1).says("node remove n3 --force --dry-run", 0, &[STILL_ADMITS, "by n1, n2"]);
    // From here on, the secrets are those of setup, as version 0.5.0 has written them.
    farm.write("setup.json", r#"{"is_by_hand": false, "has_secrets": true}"#);
    assert!(!farm.ctl(1).says("node remove n3 --force --dry-run", 0, &[]).contains(STILL_ADMITS));
}

fn the_printed_commands_have_no_token(farm: &Farm) {
    for role in ["voter", "front"] {
        let said = farm.ctl(1).says(&format!("cluster join-token create --role {role}"), 0, &["\n  PHJ1-"]);
        assert_eq!(said.matches("PHJ1-").count(), 1, "{said}");
    }
    let made = farm.ctl(1).json(&["cluster", "join-token", "create", "--uses", "2"]);
    assert_eq!([&made["command"], &made["setup_command"]], ["posthousectl node add", "sudo posthouse setup --join"]);
    farm.ctl(1).says("cluster join-token create --uses 2 --print-command", 2, &["for one machine"]);
}

fn the_context_ends_with_its_machine(farm: &Farm) {
    let add_context = |holder: &str| {
        farm.remote(holder).says(&format!("context add mail --from-file {}.toml", farm.path(holder).display()), 0, &[])
    };
    for user in ["admin@n2", "admin@n3"] {
        farm.ctl(1).says(&format!("user add {user} --role admin --out {}.toml", farm.path(user).display()), 0, &[]);
        add_context(user);
    }
    let on_n3 = farm.remote("admin@n3");
    on_n3.says(&format!("api-token create acme --role viewer --out {}.toml", farm.path("acme").display()), 0, &[]);
    add_context("acme");

    on_n3.says("node remove n3 --move-queue --yes", 0, &["user admin@n3", "token acme (viewer)", "keeps working"]);
    until(START, "the context is refused", || (on_n3.line("user list").0 == 4).then_some(()));
    for holder in ["admin@n2", "acme"] {
        until(START, holder, || farm.remote(holder).try_json(&["node", "list"])?.get("nodes").map(drop));
    }
}

fn the_secrets_of_setup_admit_no_machine(farm: &mut Farm) {
    // Under another name, and with a copy of the secret, so that only the members can refuse it.
    farm.destroy(3);
    farm.write("copy.secret", &farm.read("node.secret"));
    let usual = farm.read("node.toml");
    farm.write("node.toml", &usual.replace("name = '${NAME}'", "name = 'n9'"));
    farm.start_with(3, ("node.secret", "copy.secret"));
    farm.write("node.toml", &usual);
    farm.start(FRONT);
    for machine in [3, FRONT] {
        farm.waits(machine, "a secret of posthouse setup admits no machine");
    }
    farm.destroy(FRONT);
    farm.ctl(3).says("node add", 2, &["the join token is missing"]);

    farm.destroy(3);
    farm.start(3);
    follow_advice(farm, "node add");
}

fn a_lost_disk_returns_with_a_token(farm: &mut Farm) {
    farm.ctl(1).says(&format!("user add anna@n3 --role admin --out {}", farm.path("anna.toml").display()), 0, &[]);
    farm.destroy(3);
    farm.start(3);
    assert!(follow_advice(farm, "node add --replaces n3").contains("user anna@n3"));
    farm.ctl(1).says("user show anna@n3", 3, &[]);
}

/// Waits until n3 asks for this command, and runs it with a token as standard input. Returns what it prints.
#[track_caller]
fn follow_advice(farm: &Farm, command: &str) -> String {
    farm.waits(3, &format!("posthousectl cluster join-token create; then here: sudo posthousectl {command}"));
    let made =
        until(START, "a token", || farm.ctl(1).try_json(&["cluster", "join-token", "create"])?.get("token").cloned());
    let file = farm.write("join.token", made.as_str().unwrap());
    let said = farm.ctl(3).says(&format!("{command} <{file}"), 0, &["n3 joined"]);
    farm.healthy(3);
    said
}
