//! Postfix as the oracle of its import. Each sample configuration runs in Postfix and, imported, in a cluster. Both
//! give the same answers and choose the same next hops and logins, or the import has named the difference.
//! `ctl/tests/import/postfix-samples/README.md` has the form of a sample.
#![allow(clippy::unwrap_used, clippy::expect_used)]

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::net::{Ipv4Addr, SocketAddr, TcpListener, TcpStream};
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex};

use base64::Engine as _;
use posthouse_tests::clients::dialog::Dialog;
use posthouse_tests::cluster::{Place, Stage};
use posthouse_tests::faults::netns::Lab;
use posthouse_tests::servers::name_server::{self, Fact};
use posthouse_tests::servers::postfix::Postfix;
use posthouse_tests::servers::tls_server::Talk;
use posthouse_tests::{Ability, TestCluster, needs, repository};

const CLIENTS: [&str; 4] = ["10.20.31.7", "10.20.31.200", "10.20.32.7", "192.0.2.7"];
const SENDERS: [&str; 3] = ["scan@corp.example", "erp@corp.example", "a@other.example"];
const RECIPIENTS: [&str; 6] = [
    "a@corp.example",
    "a@sub.corp.example",
    "a@lab.corp.example",
    "a@partner.example",
    "a@sub.partner.example",
    "a@elsewhere.example",
];

#[test]
#[ignore = "extended: starts Postfix for each of some twenty configurations"]
fn postfix_and_the_imported_cluster_agree() {
    needs!(Ability::Networks, "unshare", Postfix::program());
    let mut lab = Lab::new();
    let netns = lab.host("world", &[HERE]);
    for range in ["10.20.0.0/16", "192.0.2.0/24", "198.51.100.0/24"] {
        lab.owns("world", range);
    }
    let arrived = lab.at("world", || {
        name_server::start((Ipv4Addr::LOCALHOST, 53).into(), NAMES);
        next_hops()
    });
    let place = |_: &str, _: &Path| Place { address: HERE.into(), netns: Some(netns.clone()) };
    let cluster = TestCluster::start_on(&Stage {
        nodes: 1,
        place: &place,
        listen: HERE.into(),
        target: HERE.into(),
        node_lines: "[dns]\nservers = [\"127.0.0.1:53\"]\n",
        ..Stage::loopback()
    });

    let folder = repository().join("ctl/tests/import/postfix-samples");
    let files = fs::read_dir(&folder).unwrap().map(|entry| entry.unwrap().path());
    let samples: BTreeSet<PathBuf> = files.filter(|path| path.extension().is_some_and(|end| end == "cf")).collect();
    let (mut wrong, mut hops) = (Vec::new(), BTreeSet::new());
    for path in &samples {
        let (name, sample) = (path.file_name().unwrap().to_str().unwrap(), fs::read_to_string(path).unwrap());
        let postfix = Postfix::start(&netns, (HERE, 2500).into(), &sample, &folder.join("tables"));
        let theirs = lab.at("world", || {
            let accepted = accepted((HERE, 2500).into(), true);
            postfix.wait_until_idle();
            (accepted, std::mem::take(&mut *arrived.lock().unwrap()))
        });
        let report = import(&cluster, &postfix, &sample, &folder.join("tables"));
        let ours = lab.at("world", || accepted(cluster.nodes[0].smtp, false));
        let our_hops = routed(&cluster, &ours);
        hops.extend(theirs.1.values().cloned());
        wrong.extend(
            unexplained(&sample, &report, &theirs, &(ours, our_hops)).iter().map(|line| format!("{name}: {line}")),
        );
    }
    assert!(wrong.is_empty(), "{}", wrong.join("\n"));
    // Two servers that refuse everything would agree too.
    assert!(samples.len() > 20 && hops.len() > 10, "{hops:?}");
}

/// Client, sender and recipient.
type Probe = [&'static str; 3];
/// By sender and recipient: `ADDRESS:PORT`, and the login there.
type Hops = BTreeMap<(String, String), String>;

/// The differences that the sample does not explain, and its explanations that are wrong.
fn unexplained(sample: &str, report: &str, theirs: &(Vec<Probe>, Hops), ours: &(Vec<Probe>, Hops)) -> Vec<String> {
    let explanations: Vec<(&str, &str)> =
        sample.lines().filter_map(|line| line.strip_prefix("# differs: ")?.split_once(" | ")).collect();
    let answer = |(accepted, hops): &(Vec<Probe>, Hops), probe: &Probe| match accepted.contains(probe) {
        true => hops.get(&(probe[1].to_owned(), probe[2].to_owned())).map_or("no next hop", String::as_str).to_owned(),
        false => "refused".to_owned(),
    };
    let (mut wrong, mut used) = (Vec::new(), BTreeSet::new());
    for probe in theirs.0.iter().chain(&ours.0).collect::<BTreeSet<_>>() {
        let (there, here) = (answer(theirs, probe), answer(ours, probe));
        let is_about = |(pattern, _): &&(&str, &str)| pattern.split(' ').zip(probe).all(|(a, b)| a == "*" || a == *b);
        match explanations.iter().find(is_about) {
            _ if there == here => {}
            Some(explanation) => {
                used.insert(explanation);
            }
            None => wrong.push(format!("{probe:?}: Postfix {there}, the cluster {here}")),
        }
    }
    for explanation @ (pattern, words) in &explanations {
        wrong.extend((!used.contains(explanation)).then(|| format!("{pattern} does not differ")));
        wrong.extend((!report.contains(words)).then(|| format!("the import does not name {words}")));
    }
    wrong
}

/// What a server accepts. With `sends`, it gets one message for each sender and recipient.
fn accepted(server: SocketAddr, sends: bool) -> Vec<Probe> {
    let (mut accepted, mut sent) = (Vec::new(), BTreeSet::new());
    for client in CLIENTS {
        let mut dialog = Dialog::connect(client.parse().unwrap(), server).unwrap();
        dialog.reply().unwrap();
        let mut is_taken = |line: &str| dialog.command(line).unwrap().starts_with(['2', '3']);
        assert!(is_taken("EHLO device.example"));
        for sender in SENDERS {
            if !is_taken(&format!("MAIL FROM:<{sender}>")) {
                continue;
            }
            let mut is_new = false;
            for recipient in RECIPIENTS {
                if is_taken(&format!("RCPT TO:<{recipient}>")) {
                    accepted.push([client, sender, recipient]);
                    is_new |= sent.insert((sender, recipient));
                }
            }
            assert!(if sends && is_new {
                is_taken("DATA") && is_taken("Subject: a\r\n\r\na\r\n.")
            } else {
                is_taken("RSET")
            });
        }
    }
    accepted
}

/// Makes the cluster like the sample, and returns `IMPORT.md`.
fn import(cluster: &TestCluster, postfix: &Postfix, sample: &str, tables: &Path) -> String {
    let (file, out) = (cluster.path().join("postconf.txt"), cluster.path().join("relay.d"));
    let _ = fs::remove_dir_all(&out);
    let [file_name, out_name, tables] = [&file, &out, tables].map(|path| path.to_str().unwrap());
    let import = ["import", "postfix", file_name, "--tables", tables, "--out", out_name];
    // The Postfix of the tests makes no pauses after refusals.
    let sample = postfix.postconf(&["smtpd_error_sleep_time", "smtpd_hard_error_limit"]) + sample;
    fs::write(&file, &sample).unwrap();
    let (code, refusal) = cluster.ctl.fails(&import);
    if code != 0 {
        // The advice, as it is printed.
        let advice = refusal.split_once("postconf -x ").and_then(|(_, rest)| rest.split_once(" >> postconf.txt"));
        let names = advice.expect(&refusal).0.split(' ');
        let added = postfix.postconf(&std::iter::once("-x").chain(names).collect::<Vec<_>>());
        fs::write(&file, format!("{sample}{added}")).unwrap();
        cluster.ctl.ok(&import);
    }
    // The passwords that the administrator adds.
    let append = |path: &Path, after: &str, lines: &str| {
        let text = fs::read_to_string(path).unwrap_or_default();
        let line = |line: &str| format!("{line}\n{}", if line.starts_with(after) { lines } else { "" });
        fs::write(path, text.lines().map(line).collect::<String>()).unwrap();
    };
    append(&out.join("routes.toml"), "auth_user", "auth_password_file = \"password\"\n");
    fs::write(out.join("password"), "example\n").unwrap();
    // So that --prune deletes those of the last sample.
    fs::write(out.join("none.toml"), "[domain]\n[route]\n").unwrap();
    cluster.ctl.ok(&["apply", "-f", out_name, "--prune", "--yes"]);
    fs::read_to_string(out.join("IMPORT.md")).unwrap()
}

/// The first next hop of the cluster that takes connections.
fn routed(cluster: &TestCluster, accepted: &[Probe]) -> Hops {
    let routes = cluster.ctl.json(&["route", "list"])["routes"].as_array().cloned().unwrap_or_default();
    let has_senders = routes.iter().any(|route| route["senders"].as_array().is_some_and(|list| !list.is_empty()));
    let hop = |sender: &str, recipient: &str| {
        let tested = cluster.ctl.json(&["route", "test", recipient, "--sender", sender]);
        let mut addresses = tested["hops"].as_array()?.iter().filter_map(|hop| hop["address"].as_str()?.parse().ok());
        let address = addresses.find(|address: &SocketAddr| PORTS.contains(&address.port()))?;
        let route = routes.iter().find(|route| route["name"] == tested["route"])?;
        Some(format!("{address} {}", route["auth_user"].as_str().unwrap_or_default()))
    };
    let (mut hops, mut asked) = (Hops::new(), BTreeMap::new());
    for [_, sender, recipient] in accepted {
        let found = asked.entry((has_senders.then_some(sender), recipient)).or_insert_with(|| hop(sender, recipient));
        hops.extend(found.clone().map(|found| (((*sender).to_owned(), (*recipient).to_owned()), found)));
    }
    hops
}

/// Serves every address of the namespace at [`PORTS`], and records where each message arrives.
fn next_hops() -> Arc<Mutex<Hops>> {
    let arrived = Arc::new(Mutex::default());
    for port in PORTS {
        let (listener, arrived) = (TcpListener::bind((Ipv4Addr::UNSPECIFIED, port)).unwrap(), Arc::clone(&arrived));
        std::thread::spawn(move || {
            for stream in listener.incoming().flatten() {
                let arrived = Arc::clone(&arrived);
                std::thread::spawn(move || serve(stream, &arrived));
            }
        });
    }
    arrived
}

fn serve(mut stream: TcpStream, arrived: &Mutex<Hops>) -> std::io::Result<()> {
    let (mut user, mut sender) = (String::new(), String::new());
    stream.say("220 hop.example ESMTP")?;
    loop {
        let line = stream.line()?;
        let address = line.split(['<', '>']).nth(1).unwrap_or_default().to_owned();
        match line.get(..4).unwrap_or_default() {
            "EHLO" => stream.say("250-hop.example\r\n250 AUTH PLAIN")?,
            "AUTH" => {
                let plain = base64::engine::general_purpose::STANDARD.decode(line.rsplit(' ').next().unwrap()).unwrap();
                String::from_utf8_lossy(&plain).split('\0').nth(1).unwrap().clone_into(&mut user);
                stream.say("235 2.7.0 ok")?;
            }
            "MAIL" => {
                sender = address;
                stream.say("250 2.1.0 ok")?;
            }
            "RCPT" => {
                arrived.lock().unwrap().insert((sender.clone(), address), format!("{} {user}", stream.local_addr()?));
                stream.say("250 2.1.5 ok")?;
            }
            "DATA" => {
                stream.say("354 go ahead")?;
                while stream.line()? != "." {}
                stream.say("250 2.0.0 taken")?;
            }
            "QUIT" => return stream.say("221 2.0.0 bye"),
            _ => stream.say("250 2.0.0 ok")?,
        }
    }
}

/// The address of Postfix and of the cluster.
const HERE: Ipv4Addr = Ipv4Addr::new(10, 98, 0, 2);
const PORTS: [u16; 4] = [25, 587, 2525, 10025];

const fn host(last: u8) -> Fact {
    Fact::Address(Ipv4Addr::new(198, 51, 100, last))
}

const NAMES: &[(&str, Fact)] = &[
    ("mx.example", host(1)),
    ("corp.example", host(2)),
    ("exchange.corp.example", host(3)),
    ("filter.corp.example", host(4)),
    ("out.corp.example", host(5)),
    ("standby.corp.example", host(6)),
    ("smtp.provider.example", host(7)),
    ("corp.example", Fact::Mx(10, "mx.example")),
    ("sub.corp.example", Fact::Mx(10, "mx.example")),
    ("lab.corp.example", Fact::Mx(10, "mx.example")),
    ("partner.example", Fact::Mx(10, "mx.example")),
    ("sub.partner.example", Fact::Mx(10, "mx.example")),
    ("elsewhere.example", Fact::Mx(10, "mx.example")),
];
