//! The table of faults: if mail does not flow, the cluster says so, whatever the cause.
//! [`posthouse_tests::site::observer`] has the cells and the rules.

use posthouse_tests::site::{Site, hop_address, join_line};

use super::setup::INSTALL;
use posthouse_tests::site::observer::{Failure, Fault, Observer, Part, Reach, table};

/// No node is left that could tell. `docs/monitoring.md` asks for a probe from outside.
const UNSEEN: [Fault; 2] =
    [Fault(Part::Node, Failure::Stopped, Reach::All), Fault(Part::Node, Failure::Hung, Reach::All)];

const ROUTE_PARTS: [Part; 7] = [
    Part::SmartHost,
    Part::PreferredHost,
    Part::Mx,
    Part::TokenEndpoint,
    Part::HttpProxy,
    Part::Password,
    Part::OauthSecret,
];

#[test]
#[ignore = "extended: boots machines"]
fn a_few_faults_are_told() {
    let Some(observer) = Observer::start() else { return };
    the_last_keepalived_keeps_its_machine_on(&observer.site);
    let cells = [
        Fault(Part::OauthSecret, Failure::Wrong, Reach::All),
        Fault(Part::Mx, Failure::Error, Reach::All),
        Fault(Part::SmartHost, Failure::Dropped, Reach::All),
        Fault(Part::FrontToNode, Failure::Refused, Reach::All),
    ];
    are_told(&observer, &cells);
}

fn the_last_keepalived_keeps_its_machine_on(site: &Site) {
    let last = site.holder();
    let machine = site.machine(&last);
    let on_others =
        |command: &str| site.machines().filter(|one| one.name != last).for_each(|one| drop(one.run(command)));
    let question = format!("posthousectl node ok-to-stop {last}");

    on_others("sudo systemctl stop keepalived");
    machine.until(&format!("({question} || true) | grep 'is the last front'"));
    assert!(machine.fails(&question).contains("systemctl status keepalived"));
    machine.run(&format!(
        r#"posthousectl api-token create reboots --role viewer
           curl -sS --insecure -H "Authorization: Bearer $(grep -o 'PHT1-[^"]*' reboots.toml)" \
               https://smtp.corp.example:8443/api/v1/CheckNode -d '{{"node": "{last}"}}' | grep 'is the last front'"#
    ));
    machine.run("posthousectl status --strict | grep 'tolerates no'");
    machine.run(&format!("{question} --node-only --wait 1m; curl --fail --silent http://127.0.0.1:9180/ok-to-stop"));

    on_others("sudo systemctl start keepalived");
    machine.run(&format!("{question} --wait 1m"));
}

#[test]
#[ignore = "full: CI has four cells of the table of faults in a_few_faults_are_told"]
fn faults_of_processes_are_told() {
    let Some(observer) = Observer::start() else { return };
    are_told(&observer, &table(&[Part::Node, Part::Front, Part::Keepalived]));
}

#[test]
#[ignore = "full: CI has four cells of the table of faults in a_few_faults_are_told"]
fn faults_on_the_way_in_are_told() {
    let Some(observer) = Observer::start() else { return };
    are_told(&observer, &table(&[Part::FrontToNode, Part::OwnCertificate, Part::Directory]));
}

#[test]
#[ignore = "full: CI has four cells of the table of faults in a_few_faults_are_told"]
fn faults_between_nodes_are_told() {
    let Some(observer) = Observer::start() else { return };
    are_told(&observer, &table(&[Part::NodeToNode]));
}

#[test]
#[ignore = "full: CI has four cells of the table of faults in a_few_faults_are_told"]
fn faults_of_disks_and_name_servers_are_told() {
    let Some(observer) = Observer::start_with_disks() else { return };
    are_told(&observer, &table(&[Part::Disk, Part::NameServer]));
}

#[test]
#[ignore = "full: CI has four cells of the table of faults in a_few_faults_are_told"]
fn faults_of_routes_are_told() {
    let Some(observer) = Observer::start() else { return };
    let mut cells = table(&ROUTE_PARTS);
    cells.retain(|fault| !fault.leaves_a_way());
    are_told(&observer, &cells);
}

#[test]
#[ignore = "full: CI has four cells of the table of faults in a_few_faults_are_told, and the tests of ways_out"]
fn mail_takes_a_way_that_works() {
    let Some(observer) = Observer::start() else { return };
    let mut cells = table(&ROUTE_PARTS);
    cells.retain(|fault| fault.leaves_a_way());
    are_told(&observer, &cells);
}

#[test]
#[ignore = "full: CI has a node that joins in nodes_that_cannot_deliver, without setup and directories"]
fn setup_names_the_way_that_a_new_machine_lacks() {
    let Some(mut observer) = Observer::start() else { return };
    let [route, directory] = [(); 2].map(|()| observer.number());
    observer.add_route(route, "--to HOST:25");
    observer.add_directory(directory);
    let token = observer.site.machine("n1").run("posthousectl cluster join-token create");
    observer.site.add_machine("n4", "10.20.0.14").run(INSTALL);
    let denial = Fault(Part::SmartHost, Failure::DeniesRelay, Reach::One);
    observer.break_connections("n4", &hop_address(route).to_string(), "25", denial);
    let closed = Fault(Part::Directory, Failure::Refused, Reach::One);
    observer.break_connections("n4", &hop_address(directory).to_string(), "1-65535", closed);

    let n4 = observer.site.machine("n4");
    let printed = n4.run(&format!("{} 2>&1", join_line(&token)));
    println!("{printed}");
    for words in [&format!("route r{route} and directory r{directory}"), "Unable to relay", "must allow 10.20.0.14"] {
        assert!(printed.contains(words), "{words}");
    }
    n4.fails("curl --fail --silent http://127.0.0.1:9180/readyz");
    observer.mend_connections();
    n4.until("curl --fail --silent http://127.0.0.1:9180/readyz");
}

/// `POSTHOUSE_CELLS` may have a regular expression for the cells to run, such as `Mx .* All`.
fn are_told(observer: &Observer, cells: &[Fault]) {
    let chosen = regex::Regex::new(&std::env::var("POSTHOUSE_CELLS").unwrap_or_default()).unwrap();
    let cells: Vec<Fault> = cells.iter().copied().filter(|fault| chosen.is_match(&fault.to_string())).collect();
    let findings = observer.run(&cells);

    let wrong = findings.iter().filter(|finding| !finding.mistakes.is_empty() && !UNSEEN.contains(&finding.fault));
    let wrong: Vec<String> = wrong.map(ToString::to_string).collect();
    assert!(wrong.is_empty(), "{} of {} cells are wrong:\n{}", wrong.len(), cells.len(), wrong.join("\n"));
}
