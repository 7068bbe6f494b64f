//! Nodes, directories, a smart host and a receiver of alerts that are known by name, while name servers fail. Two BINDs
//! answer the C library's resolver, which has its default times. All run in one network namespace.
#![allow(clippy::unwrap_used, clippy::expect_used)]

use std::fs;
use std::net::{Ipv4Addr, UdpSocket};
use std::process::Command;
use std::sync::Arc;
use std::sync::atomic::{AtomicU8, Ordering};
use std::time::{Duration, Instant};

use posthouse_tests::cluster::START;
use posthouse_tests::faults::netns::{Lab, run};
use posthouse_tests::faults::strikes::in_rotation;
use posthouse_tests::servers::alert_receiver::AlertReceiver;
use posthouse_tests::servers::bind::Bind;
use posthouse_tests::servers::directory::{PASSWORD, Slapd};
use posthouse_tests::servers::signed_zones::Signed;
use posthouse_tests::servers::tls_server::TlsServer;
use posthouse_tests::stalls::ran_since;
use posthouse_tests::tools::third_party;
use posthouse_tests::{Ability, Device, Outcome, TestCluster, Wire, needs, until};

/// The domain controllers: each is a name server and a directory.
const DC1: Ipv4Addr = Ipv4Addr::new(10, 98, 0, 1);
const DC2: Ipv4Addr = Ipv4Addr::new(10, 98, 0, 2);
/// How long the resolver waits for a silent name server.
const RESOLVER_TIMEOUT: Duration = Duration::from_secs(5);
const ACCOUNTS: [&str; 6] = ["mfp1", "mfp2", "mfp3", "mfp4", "mfp5", "mfp6"];

#[test]
#[ignore = "extended: waits for silent name servers"]
fn mail_and_logins_outlast_the_name_servers() {
    needs!(Ability::Networks, "/usr/sbin/slapd", third_party("usr/sbin/named"), "openssl");
    let mut lab = Lab::new();
    // Connections come from the first address.
    lab.host("site", &[Ipv4Addr::new(10, 98, 0, 100), DC1, DC2]);
    lab.at("site", || {
        run("nft", &["add table ip off; add chain ip off input { type filter hook input priority 0; }"]);
        let mut cluster = TestCluster::start();
        let name_servers = start_name_servers(&cluster, "127.0.0.13");
        use_names(&mut cluster);

        // n3 gets another address, as a pod does.
        drop(name_servers);
        let _name_servers = start_name_servers(&cluster, "127.0.0.23");
        cluster.kill_node(2);
        switch_off(Ipv4Addr::new(127, 0, 0, 13));
        restart(&mut cluster, 2);
        mail_flows(&cluster, "moved");

        let _directory = add_directory(&cluster);
        add_alert(&cluster);
        switch_off(DC1);
        accounts_log_in(&cluster, &ACCOUNTS[..3]);
        only_dc1_is_blamed(&cluster);
        cluster.ctl.says("alert test ops", 0, &["HTTP status 200"]);
        // Without stored addresses, the first look-up takes longer than a connection may.
        cluster.front = None;
        cluster.kill_node(1);
        for machine in ["front", "n2"] {
            fs::remove_file(cluster.path().join(machine).join("data/hosts")).unwrap();
        }
        cluster.start_front();
        restart(&mut cluster, 1);
        accounts_log_in(&cluster, &ACCOUNTS[3..]);
        mail_flows(&cluster, "one-silent");

        switch_off(DC2);
        cluster.front = None;
        cluster.start_front();
        restart(&mut cluster, 2);
        mail_flows(&cluster, "all-silent");
        status_names_what_is_not_found(&mut cluster);
    });
}

#[test]
#[ignore = "extended: a quick test covers its subject"]
fn a_failed_name_server_deletes_no_name() {
    const SERVFAIL: u8 = 2;
    const NXDOMAIN: u8 = 3;
    needs!(Ability::Networks);
    let mut lab = Lab::new();
    lab.host("site", &[DC1]);
    lab.at("site", || {
        let response_code = answer_with_loopback();
        let mut cluster = TestCluster::one_node();
        fs::write(cluster.path().join("resolv.conf"), format!("nameserver {DC1}\n")).unwrap();
        // The second `files` denies the name, as `myhostname` does on RHEL.
        let sources = cluster.path().join("nsswitch.conf");
        fs::write(&sources, "hosts: files dns files\n").unwrap();
        let script = "mount --bind \"$0\" /etc/nsswitch.conf && exec \"$@\"";
        let with_sources = ["sh", "-c", script, sources.to_str().unwrap()].map(str::to_owned);
        cluster.nodes[0].under = [&with_resolver(&cluster)[..], &with_sources].concat();
        cluster.ctl.says(&format!("route set default --to hub.corp.example:{}", cluster.sink_addr.port()), 0, &[]);
        // A new process has no open connection to the smart host.
        let send_after_restart = |cluster: &mut TestCluster, id: &str| {
            cluster.procs[0].take().unwrap().terminate();
            cluster.restart_node(0);
            let send = || Device::new("127.0.31.7", cluster.nodes[0].smtp).send(id, "a@partner.example");
            until(START, id, || matches!(send(), Outcome::Promised(_)).then_some(()));
        };
        send_after_restart(&mut cluster, "name-found");
        cluster.message_with("name-found");

        response_code.store(SERVFAIL, Ordering::SeqCst);
        send_after_restart(&mut cluster, "server-failed");
        cluster.message_with("server-failed");

        fs::write(&sources, "hosts: files dns\n").unwrap();
        response_code.store(NXDOMAIN, Ordering::SeqCst);
        send_after_restart(&mut cluster, "name-deleted");
        cluster.ctl.until_it_says("queue list -o json", "the name does not exist");
    });
}

/// Starts a name server on [`DC1`] that gives each name the address 127.0.0.1, while the returned response code is 0.
fn answer_with_loopback() -> Arc<AtomicU8> {
    /// RFC 1035 §4.1: the type A and the class IN, and such a record for the name of the question.
    const A_IN: [u8; 4] = [0, 1, 0, 1];
    const RECORD: [u8; 16] = [0xc0, 12, 0, 1, 0, 1, 0, 0, 0, 1, 0, 4, 127, 0, 0, 1];
    let socket = UdpSocket::bind((DC1, 53)).unwrap();
    let response_code = Arc::new(AtomicU8::new(0));
    let current = Arc::clone(&response_code);
    std::thread::spawn(move || {
        let mut query = [0; 512];
        while let Ok((length, client)) = socket.recv_from(&mut query) {
            let code = current.load(Ordering::SeqCst);
            let mut response = query[..length].to_vec();
            response[2..4].copy_from_slice(&[0x81, 0x80 | code]);
            if code == 0 && response.ends_with(&A_IN) {
                response[7] = 1;
                response.extend(RECORD);
            }
            socket.send_to(&response, client).unwrap();
        }
    });
    response_code
}

/// The words before a command that give it the test's `/etc/resolv.conf`, in a mount namespace of its own.
fn with_resolver(cluster: &TestCluster) -> Vec<String> {
    let file = cluster.path().join("resolv.conf");
    let script = "mount --bind \"$0\" /etc/resolv.conf && exec \"$@\"";
    ["unshare", "--mount", "sh", "-c", script, file.to_str().unwrap()].map(str::to_owned).into()
}

fn start_name_servers(cluster: &TestCluster, n3: &str) -> [Bind; 2] {
    fs::write(cluster.path().join("resolv.conf"), format!("nameserver {DC1}\nnameserver {DC2}\n")).unwrap();
    let zone = format!(
        "$TTL 1\n@ SOA dc1.corp.example. root.corp.example. 1 3600 900 86400 1\n@ NS dc1.corp.example.\n\
         $ORIGIN corp.example.\ndc1 A {DC1}\ndc2 A {DC2}\nn1 A 127.0.0.11\nn2 A 127.0.0.12\nn3 A {n3}\n\
         hub A 127.0.0.1\npager A 127.0.0.1\n"
    );
    let servers = [DC1, DC2].map(|address| {
        let dir = cluster.path().join(address.to_string());
        fs::create_dir_all(&dir).unwrap();
        fs::write(dir.join("0.zone"), &zone).unwrap();
        Bind::start(None, &dir, (address, 53).into(), &[(".", Signed::No, "")], "")
    });
    let words = with_resolver(cluster);
    until(START, "a name server answers", || {
        let found = Command::new(&words[0]).args(&words[1..]).args(["getent", "hosts", "n3.corp.example"]).output();
        found.unwrap().status.success().then_some(())
    });
    servers
}

fn switch_off(address: Ipv4Addr) {
    run("nft", &[&format!("add rule ip off input ip daddr {address} drop")]);
}

/// n3 also has the name servers in its node file.
fn use_names(cluster: &mut TestCluster) {
    cluster.front = None;
    cluster.front_under = with_resolver(cluster);
    cluster.ctl = cluster.ctl.clone().under(with_resolver(cluster));
    for index in 0..3 {
        cluster.kill_node(index);
        cluster.nodes[index].under = with_resolver(cluster);
        let node = &cluster.nodes[index];
        let file = node.dir.join("node.toml");
        let advertise = format!("[cluster]\nadvertise = \"{}.corp.example:{}\"\n", node.name, node.rpc.port());
        let text = fs::read_to_string(&file).unwrap().replace("listen = \"127.0.0.1:", "listen = \"0.0.0.0:");
        let dns = if index == 2 { format!("[dns]\nservers = [\"{DC1}\", \"{DC2}\"]\n") } else { String::new() };
        fs::write(&file, text.replace("[cluster]\n", &advertise) + &dns).unwrap();
    }
    (0..3).for_each(|index| cluster.restart_node(index));
    until(START, "the cluster has the names", || {
        let status = cluster.wait_healthy();
        status["members"].as_array()?.iter().all(|one| !one.to_string().contains("127.0.0.1:")).then_some(())
    });
    cluster.start_front();
    cluster.ctl.says(&format!("route set default --to hub.corp.example:{}", cluster.sink_addr.port()), 0, &[]);
    cluster.ctl.says("connector set printers --shadow require", 0, &[]);
    (0..3).for_each(|index| in_rotation(cluster, index));
}

fn add_directory(cluster: &TestCluster) -> Slapd {
    let person = |name: &str| {
        format!(
            "dn: uid={name},dc=corp,dc=example\nobjectClass: inetOrgPerson\nuid: {name}\ncn: {name}\nsn: {name}\n\
             mail: {name}@corp.example\nuserPassword: {PASSWORD}\n\n"
        )
    };
    let members = ACCOUNTS.map(|name| format!("member: uid={name},dc=corp,dc=example\n")).concat();
    let group = format!("dn: cn=relay,dc=corp,dc=example\nobjectClass: groupOfNames\ncn: relay\n{members}");
    let entries = person("svc") + &ACCOUNTS.map(person).concat() + &group;
    let names = ["dc1.corp.example", "dc2.corp.example"];
    let slapd = Slapd::start_at(&cluster.path().join("slapd"), &entries, "0.0.0.0", &names);

    let [dc1, dc2] = names.map(|name| slapd.url.replace("localhost", name));
    let password = cluster.path().join("password");
    fs::write(&password, PASSWORD).unwrap();
    let add = format!(
        "directory add corp --kind ldap --server {dc1} --server {dc2} --tls-ca-file {} --base dc=corp,dc=example \
         --user-filter '(uid={{user}})' --user uid=svc,dc=corp,dc=example --offline-for 1h --password-file {}",
        slapd.authority.display(),
        password.display()
    );
    cluster.ctl.says(&add, 0, &[]);
    cluster.ctl.says("credential create printers --directory corp --group relay --own-addresses", 0, &[]);
    cluster.ctl.says("directory test corp", 0, &[]);
    slapd
}

fn add_alert(cluster: &TestCluster) {
    let tls = TlsServer::named(cluster.path(), &["pager.corp.example"], None);
    let url = cluster.path().join("url");
    fs::write(&url, AlertReceiver::start(&tls).url().replace("127.0.0.1", "pager.corp.example")).unwrap();
    let add = format!("alert add ops --url-file {} --tls-ca-file {}", url.display(), tls.certificate.display());
    cluster.ctl.says(&add, 0, &[]);
    cluster.ctl.says("alert test ops", 0, &[]);
}

fn restart(cluster: &mut TestCluster, index: usize) {
    if let Some(mut running) = cluster.procs[index].take() {
        running.terminate();
    }
    cluster.restart_node(index);
    cluster.wait_healthy();
    cluster.wait_for_front();
    (0..3).for_each(|index| in_rotation(cluster, index));
}

/// Each node accepts a message with two copies and delivers it. After that, no message waits for a name server.
fn mail_flows(cluster: &TestCluster, phase: &str) {
    let send = |target, id: &str| Device::new("127.0.31.7", target).send(id, "a@partner.example");
    for node in &cluster.nodes {
        let id = format!("{phase}-{}", node.name);
        until(START, &id, || matches!(send(node.smtp, &id), Outcome::Promised(_)).then_some(()));
        cluster.message_with(&id);
    }
    for number in 0..6 {
        let (id, began) = (format!("{phase}-front{number}"), Instant::now());
        let outcome = send(cluster.smtp, &id);
        assert!(matches!(outcome, Outcome::Promised(_)), "{id}: {outcome:?}");
        cluster.message_with(&id);
        println!("{id} arrived after {:?}", began.elapsed());
        assert!(ran_since(began) < RESOLVER_TIMEOUT, "{id}");
    }
}

/// Each account logs in for the first time, through the front.
fn accounts_log_in(cluster: &TestCluster, accounts: &[&str]) {
    let trust = &cluster.trust();
    std::thread::scope(|scope| {
        for account in accounts {
            scope.spawn(move || {
                let began = Instant::now();
                let mut wire = Wire::implicit("127.0.50.1", cluster.submissions, trust).unwrap();
                wire.command("EHLO mfp").unwrap();
                let reply = wire.auth_plain(account, PASSWORD).unwrap();
                assert!(reply.starts_with("235"), "{account}: {reply}");
                println!("{account} logged in after {:?}", began.elapsed());
            });
        }
    });
}

/// `posthousectl` itself also calls the nodes by name.
fn only_dc1_is_blamed(cluster: &TestCluster) {
    let [n1, n2] = [0, 1].map(|index| format!("n{}.corp.example:{}", index + 1, cluster.nodes[index].rpc.port()));
    let tested = cluster.ctl.json(&["--endpoint", &n1, "--endpoint", &n2, "directory", "test", "corp"]);
    let results = tested["results"].as_array().unwrap();
    assert_eq!(results.len(), 6, "{tested}");
    for result in results {
        assert_eq!(result["ok"], result["server"].as_str().unwrap().contains("dc2"), "{tested}");
    }
}

fn status_names_what_is_not_found(cluster: &mut TestCluster) {
    cluster.kill_node(1);
    fs::remove_file(cluster.nodes[1].dir.join("data/hosts")).unwrap();
    cluster.restart_node(1);
    let says = |index, words: &str| {
        until(START, words, || Some(cluster.own_ctl(index).status()).filter(|text| text.contains(words)))
    };
    let status = says(1, "n2 cannot find n1.corp.example, n3.corp.example in DNS, and has no address");
    println!("{status}");
    assert!(!status.contains("systemctl start") && !status.contains("posthouse recover"));
    says(0, "in DNS, and uses the last known address");
}
