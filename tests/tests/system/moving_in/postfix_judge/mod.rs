//! A real Postfix is the judge of its import. Random sessions go to Postfix with a random configuration, and to a cluster
//! with the import of that configuration.
//!
//! What Postfix refuses to relay, the cluster refuses. What Postfix delivers, the cluster delivers to the same recipients
//! at the same next hops: at once, or after the commands that the import has listed. It does so within the limits of these
//! next hops, and while hours and days pass.

mod configurations;
mod next_hop;
mod server;
mod sessions;

use std::cell::Cell;
use std::collections::BTreeSet;
use std::fs;
use std::net::Ipv4Addr;
use std::path::Path;

use next_hop::Arrivals;
use posthouse_tests::cluster::{Place, Stage};
use posthouse_tests::dice::Dice;
use posthouse_tests::faults::netns::Lab;
use posthouse_tests::servers::postfix::Postfix;
use posthouse_tests::tools::Clocks;
use posthouse_tests::{Ability, Harm, TestCluster, needs, repository};
use server::{Server, World};
use sessions::{DIFFERENCES, EMPTY_SENDER, INWARD_ALIAS, Replies, Session};

/// The address of Postfix and of the cluster.
const HERE: Ipv4Addr = Ipv4Addr::new(10, 98, 0, 2);
const SESSIONS: u8 = 100;
/// The default of Postfix, which the import gives to each route of a next hop.
const USUAL_CONNECTIONS: usize = 20;

#[test]
#[ignore = "extended: starts Postfix"]
fn postfix_judges_a_few_imports() {
    judge(3);
}

#[test]
#[ignore = "full: CI has postfix_judges_a_few_imports"]
fn postfix_judges_many_imports() {
    judge(20);
}

#[test]
fn the_manual_has_each_difference() {
    let page = fs::read_to_string(repository().join("docs/coming-from.md")).unwrap();
    for difference in DIFFERENCES.into_iter().chain([INWARD_ALIAS, EMPTY_SENDER]) {
        assert!(page.contains(&format!("\n| {difference}")), "{difference}");
    }
}

struct Court<'a> {
    world: World<'a>,
    netns: &'a str,
    cluster: TestCluster,
}

#[derive(Debug, Default)]
struct Counts {
    delivered: usize,
    after_commands: usize,
    named_by_import: usize,
    refused_relays: usize,
    known_differences: usize,
}

fn judge(configurations: u8) {
    needs!(Ability::Networks, "unshare", Postfix::program());
    let mut lab = Lab::new();
    let netns = lab.host("world", &[HERE]);
    for range in ["10.16.0.0/12", "198.51.100.0/24"] {
        lab.owns("world", range);
    }
    let hops = lab.at("world", next_hop::start);
    let place = |_: &str, _: &Path| Place { address: HERE.into(), netns: Some(netns.clone()) };
    let stage = Stage { nodes: 1, place: &place, listen: HERE.into(), target: HERE.into(), ..Stage::loopback() };
    let mut cluster = TestCluster::start_on(&stage);
    let clocks = Clocks::new(cluster.path());
    cluster.kill_node(0);
    cluster.nodes[0].under.clone_from(&clocks.under);
    cluster.restart_node(0);
    cluster.wait_healthy();
    let world = World { lab: &lab, hops: &hops, clocks: &clocks, ahead: Cell::default() };
    let court = Court { world, netns: &netns, cluster };

    let mut dice = Dice::seeded("Postfix judges");
    let mut counts = Counts::default();
    let wrong: Vec<String> =
        (0..configurations).flat_map(|number| court.try_one(&mut dice, number, &mut counts)).collect();
    println!("JUDGED {configurations} configurations with {SESSIONS} sessions each: {counts:?}");
    assert!(wrong.is_empty(), "{}", wrong.join("\n"));
    // Two servers that refuse everything would agree too.
    assert!(counts.delivered > 20 * usize::from(configurations) && counts.refused_relays > 0, "{counts:?}");
}

impl Court<'_> {
    /// Returns the differences that nothing explains.
    fn try_one(&self, dice: &mut Dice, number: u8, counts: &mut Counts) -> Vec<String> {
        let tables = tempfile::tempdir().unwrap();
        let main_cf = configurations::roll(dice, number, tables.path());
        let session = |host| {
            let client = Ipv4Addr::new(10, *dice.one_of(&configurations::NETWORKS), number, host);
            Session::roll(dice, client)
        };
        let sessions: Vec<Session> = (1..=SESSIONS).map(session).collect();
        let address = (HERE, 2500).into();
        let postfix =
            Postfix::start_under(self.netns, address, &main_cf, tables.path(), &self.world.clocks.for_postfix());
        let limit = |name: &str| postfix.postconf(&["-h", name]).trim().parse::<usize>().unwrap();
        let mut hops = self.world.hops.lock().unwrap();
        hops.recipients_max = limit("default_destination_recipient_limit");
        hops.has_outage = dice.roll(2) == 0;
        drop(hops);
        let theirs = self.world.send(&sessions, Server::Postfix(&postfix, address));
        let report = self.import(&postfix, tables.path());
        let inward = configurations::inward_aliases(&main_cf, tables.path());
        counts.delivered += theirs.arrivals.len();

        // A burst is sent only once, after the commands. Otherwise it would meet the limit that it has used up.
        let (mut again, first): (Vec<usize>, Vec<usize>) =
            (0..sessions.len()).partition(|place| sessions[*place].is_burst());
        let mut wrong = Vec::new();
        for is_after_commands in [false, true] {
            let places = if is_after_commands { std::mem::take(&mut again) } else { first.clone() };
            if is_after_commands {
                commands(&report).for_each(|command| drop(self.cluster.ctl.says(command, 0, &[])));
            }
            let sent = Vec::from_iter(places.iter().map(|place| sessions[*place].clone()));
            let ours = self.world.send(&sent, Server::Cluster(&self.cluster));
            let connections_max = limit("default_destination_concurrency_limit");
            if connections_max < USUAL_CONNECTIONS && ours.most_at_once > connections_max {
                wrong.push(format!("{} messages at once, and Postfix allows {connections_max}", ours.most_at_once));
            }
            for (place, here) in places.into_iter().zip(&ours.replies) {
                let (session, there) = (&sessions[place], &theirs.replies[place]);
                for (recipient, is_taken) in refused_relays(session, there, here) {
                    counts.refused_relays += usize::from(!is_after_commands);
                    let has_empty_sender = session.has_empty_sender() && main_cf.contains("check_sender_access");
                    if is_taken && (has_empty_sender || inward.iter().any(|alias| is_for(recipient, alias))) {
                        counts.known_differences += usize::from(!is_after_commands);
                    } else if is_taken {
                        Harm::Relayed.note();
                        wrong.push(format!("only the cluster relays to {recipient}: {session:?}"));
                    }
                }
                match difference(session, (there, &theirs.arrivals), (here, &ours.arrivals)) {
                    None => {}
                    Some(_) if session.difference.is_some() => counts.known_differences += 1,
                    Some(_) if is_named(session, &report) => counts.named_by_import += 1,
                    Some(difference) if is_after_commands => wrong.push(difference),
                    Some(_) => {
                        counts.after_commands += 1;
                        again.push(place);
                    }
                }
            }
        }
        if !wrong.is_empty() {
            wrong.insert(0, format!("---- configuration {number}\n{main_cf}"));
        }
        wrong
    }

    /// Imports as the manual says, and returns `IMPORT.md`.
    fn import(&self, postfix: &Postfix, tables: &Path) -> String {
        let (ctl, file, out) = (&self.cluster.ctl, tables.join("postconf.txt"), tables.join("relay.d"));
        fs::write(
            &file,
            postfix.postconf(&["-nx"]) + &postfix.postconf(&["-x", "myhostname", "mydomain", "mynetworks"]),
        )
        .unwrap();
        ctl.says(&format!("import postfix {} --out {}", file.display(), out.display()), 0, &[]);
        // So that --prune deletes what the last configuration had.
        fs::write(out.join("none.toml"), "[domain]\n[route]\n[alias]\n[rewrite]\n").unwrap();
        ctl.ok(&["settings", "set", "postmaster="]);
        // The networks are wide, so that each session has an address of its own.
        ctl.says(&format!("apply -f {} --prune --yes --accept-risk --reason wide", out.display()), 0, &[]);

        fs::read_to_string(out.join("IMPORT.md")).unwrap()
    }
}

/// The commands of `IMPORT.md` that change a connector or a setting.
fn commands(report: &str) -> impl Iterator<Item = &str> {
    let commands = report.split(['`', '\n']).filter_map(|text| text.trim().strip_prefix("posthousectl "));
    commands.filter(|command| {
        (command.starts_with("connector set") || command.starts_with("settings set")) && !command.contains("NAME")
    })
}

/// Whether `IMPORT.md` says that an alias gives other results, or is refused, for a recipient of the session.
fn is_named(session: &Session, report: &str) -> bool {
    let rows = report.lines().filter(|line| line.contains("looked up again") || line.contains("reach the alias"));
    let mut aliases = rows.filter_map(|row| row.split([' ', '`']).find(|word| word.contains('@')));
    aliases.any(|alias| session.recipients.iter().any(|recipient| plain(recipient).contains(alias)))
}

/// Whether a recipient is this alias. Both servers add their domain to a name without a domain.
fn is_for(recipient: &str, alias: &str) -> bool {
    let recipient = plain(recipient);
    let name = recipient.trim_matches(['<', '>']);
    recipient.contains(alias) || !name.is_empty() && alias.starts_with(&format!("{name}@"))
}

fn plain(recipient: &str) -> String {
    recipient.replace([' ', '"'], "").to_lowercase()
}

/// The recipients for which Postfix has denied access, each with whether the cluster has taken it.
fn refused_relays<'a>(session: &'a Session, there: &[Replies], here: &[Replies]) -> Vec<(&'a str, bool)> {
    let (Some(there), Some(here)) = (there.first(), here.first()) else { return Vec::new() };
    let is_denied = |place: &usize| there.recipients[*place].to_lowercase().contains("access denied");
    let is_taken = |place: usize| here.recipients.get(place).is_some_and(|reply| reply.starts_with('2'));
    (0..there.recipients.len())
        .filter(is_denied)
        .map(|place| (session.recipients[place].as_str(), is_taken(place)))
        .collect()
}

/// The first message of a session that Postfix has delivered, and the cluster has not in the same way. The cluster may
/// reach more recipients only if Postfix has refused some.
fn difference(session: &Session, theirs: (&[Replies], &Arrivals), ours: (&[Replies], &Arrivals)) -> Option<String> {
    let none = BTreeSet::new();
    theirs.0.iter().zip(ours.0).enumerate().find_map(|(number, (there, here))| {
        let subject = session.subject(number);
        let (delivered, arrived) = (theirs.1.get(&subject)?, ours.1.get(&subject).unwrap_or(&none));
        let took_all = there.recipients.iter().all(|reply| reply.starts_with('2'));
        let is_same = if took_all { delivered == arrived } else { delivered.is_subset(arrived) };
        let facts = || format!("{session:?}\n  Postfix {delivered:?}\n  cluster {arrived:?}\n  {here:?}");
        (!is_same).then(|| format!("message {number} of {:.1500}", facts()))
    })
}
