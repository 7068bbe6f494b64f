//! Logins against Samba as a domain controller, and against slapd.

use std::collections::BTreeMap;

use posthouse_tests::clients::visitor::CONSOLE;
use posthouse_tests::clients::wire::base64;
use posthouse_tests::cluster::START;
use posthouse_tests::faults::netns::Lab;
use posthouse_tests::needs::skip;
use posthouse_tests::servers::directory::{DOMAIN_DN, DomainController as Dc, PASSWORD, Slapd};
use posthouse_tests::shells::powershell;
use posthouse_tests::{Ability, TestCluster, Wire, claims, needs, until};
use rustix::process::Signal;

use super::{arrival, begins, exported, file, submit};

const TO: &str = "a@partner.example";

/// A session on port 465 of a node, and the reply to its login.
fn log_in(cluster: &TestCluster, node: usize, source: &str, user: &str, password: &[u8]) -> (Wire, String) {
    let mut wire = Wire::implicit(source, cluster.nodes[node].submissions, &cluster.trust()).unwrap();
    wire.command("EHLO mfp").unwrap();
    let plain = base64([b"\0", user.as_bytes(), b"\0", password].concat());
    let reply = wire.command(&format!("AUTH PLAIN {plain}")).unwrap();
    (wire, reply)
}

#[track_caller]
fn answers(cluster: &TestCluster, node: usize, user: &str, password: &str, beginning: &str) {
    let reply = log_in(cluster, node, "127.0.50.1", user, password.as_bytes()).1;
    assert!(reply.starts_with(beginning), "{user}: {reply}");
}

/// Several logins at once, because each refusal takes five seconds: node, user, password and reply.
fn all_answer<'a>(cluster: &TestCluster, logins: impl IntoIterator<Item = (usize, &'a str, &'a str, &'a str)>) {
    std::thread::scope(|scope| {
        for (node, user, password, reply) in logins {
            scope.spawn(move || answers(cluster, node, user, password, reply));
        }
    });
}

/// The accounts whose password the cluster has.
fn cached(cluster: &TestCluster) -> Vec<String> {
    let accounts = cluster.ctl.json(&["directory", "accounts", "corp"])["accounts"].as_array().unwrap().clone();
    let with_hash = accounts.iter().filter(|one| one["offline_until"].as_str().is_some_and(|until| !until.is_empty()));
    with_hash.map(|one| one["user"].as_str().unwrap().to_owned()).collect()
}

fn until_cached(cluster: &TestCluster, user: &str) {
    until(START, user, || (cached(cluster).iter().any(|one| one == user) && cluster.agrees()).then_some(()));
}

struct Site {
    controller: Dc,
    cluster: TestCluster,
    password_file: String,
}

#[test]
#[ignore = "extended: starts a domain controller"]
fn devices_log_in_with_accounts_of_a_domain() {
    needs!(Ability::Networks, "/usr/sbin/samba", "ldbmodify", "faketime", "curl");
    let mut lab = Lab::new();
    lab.host("world", &[]);
    lab.at("world", || {
        let mut site = site();
        claims! {
            site;
            a_directory_is_checked_before_it_is_added,
            each_name_of_an_account_logs_in,
            each_refusal_has_its_cause,
            an_account_sends_as_its_own_addresses,
            wrong_passwords_lock_no_account,
            a_disabled_account_stops_sending,
            an_old_password_is_never_cached,
            files_and_console_have_the_directory,
            known_devices_log_in_while_it_is_away,
            a_refused_account_for_searches_is_named,
        }
    });
}

fn site() -> Site {
    let cluster = TestCluster::start_with(CONSOLE);
    let controller = Dc::start(&cluster.path().join("dc"));
    let scanner = "userPrincipalName: floor3@corp.example\nmail: scan@corp.example\n\
                   proxyAddresses: SMTP:scan@corp.example\nproxyAddresses: smtp:Fax@corp.example\n\
                   proxyAddresses: X500:x500@corp.example";
    let members =
        ["disabled", "expired", "changing", "locked", "one", "many", "leaver", "renewed", "unknown", "umlaut"];
    let accounts: String =
        members.iter().chain(&["svc", "outsider", "nested"]).map(|name| Dc::account(name, "")).collect();
    let set = |name, line: &str| Dc::replace(&Dc::dn(name), line);
    let changes = [
        accounts,
        Dc::account("scanner", scanner),
        Dc::group("Scanners", &["nested"]),
        Dc::group("SMTP-Relay", &[&members[..], &["scanner", "Scanners"]].concat()),
        Dc::replace(DOMAIN_DN, "lockoutThreshold: 5"),
        set("disabled", "userAccountControl: 514"),
        set("expired", "accountExpires: 130000000000000000"),
        set("changing", "pwdLastSet: 0"),
        set("umlaut", &format!("unicodePwd:: {}", Dc::password("Grün-€-pw-1"))),
    ];
    controller.change(2, &changes.concat());
    for connector in ["submission", "submissions"] {
        cluster.ctl.ok(&["connector", "set", connector, "--tarpit-interval", "0s"]);
    }
    Site { controller, password_file: file(&cluster, "password", PASSWORD), cluster }
}

fn a_directory_is_checked_before_it_is_added(Site { cluster, controller, password_file }: &Site) {
    let (ctl, authority) = (&cluster.ctl, controller.authority.display());
    let add = format!("directory add corp --user svc@corp.example --offline-for 72h --password-file {password_file}");
    let other = cluster.authority();
    for (options, cause) in [
        (format!("--server ldaps://localhost --tls-ca-file {}", other.display()), "certificate"),
        (format!("--server ldaps://127.0.0.1 --tls-ca-file {authority}"), "certificate"),
        (format!("--server ldaps://localhost:389 --tls-ca-file {authority}"), "TLS"),
        (format!("--server ldaps://localhost:1 --tls-ca-file {authority}"), "refused"),
        ("--server http://localhost".to_owned(), "ldaps://"),
    ] {
        let (code, said) = ctl.line(&format!("{add} {options}"));
        assert!(code != 0 && said.contains(cause), "{options}: {said}");
    }
    // The second server uses StartTLS.
    ctl.says(&format!("{add} --server ldaps://localhost --server ldap://localhost --tls-ca-file {authority}"), 0, &[]);
    for (group, cause) in [("Lost", "Lost"), ("'Domain Users'", "--accept-risk")] {
        let (code, said) = ctl.line(&format!("credential create all --directory corp --group {group} --own-addresses"));
        assert!(code != 0 && said.contains(cause), "{said}");
    }
    ctl.says("credential create printers --directory corp --group SMTP-Relay --own-addresses", 0, &[]);
    let tested = ctl.json(&["directory", "test", "corp"]);
    assert_eq!(tested["results"].as_array().unwrap().iter().filter(|one| one["ok"] == true).count(), 6, "{tested}");
}

fn each_name_of_an_account_logs_in(Site { cluster, .. }: &Site) {
    for user in ["CORP\\scanner", "corp\\SCANNER", "floor3@corp.example", "scanner", "nested@corp.example"] {
        answers(cluster, 0, user, PASSWORD, "235");
    }
    let others = ["scan@corp.example", "OTHER\\scanner", "CORP\\scan*", "*", "scanner)(cn=*", "printers", "CORP\\"];
    // The credential of that name decides alone.
    let others = others.into_iter().chain([cluster.user.as_str()]);
    all_answer(cluster, others.map(|user| (0, user, PASSWORD, "535")));
    let reply = log_in(cluster, 0, "127.0.50.1", "CORP\\scanner", b"").1;
    assert!(reply.starts_with('5'), "{reply}");
    begins(&log_in(cluster, 0, "127.0.50.1", "CORP\\umlaut", b"Gr\xfcn-\x80-pw-1").1, "235");
}

fn each_refusal_has_its_cause(Site { cluster, controller, password_file }: &Site) {
    let now = std::time::UNIX_EPOCH.elapsed().unwrap().as_secs();
    controller
        .change(0, &Dc::replace(&Dc::dn("locked"), &format!("lockoutTime: {}", (now + 11_644_473_600) * 10_000_000)));
    let causes = [
        ("disabled", "is disabled"),
        ("expired", "has expired"),
        ("changing", "must change its password"),
        ("locked", "is locked"),
        ("outsider", "is in no group"),
        ("lost", "has no account"),
    ];
    let is_named = |(number, (name, cause)): (usize, (&str, &str))| {
        let (source, user) = (format!("127.0.51.{}", number + 1), format!("CORP\\{name}"));
        begins(&log_in(cluster, number % 3, &source, &user, PASSWORD.as_bytes()).1, "535 5.7.");
        cluster.ctl.until_it_says(&format!("session refused --client-ip {source} -o json"), cause);
        cluster.ctl.says(&format!("credential test '{user}' --password-file {password_file}"), 1, &[cause]);
    };
    std::thread::scope(|scope| causes.into_iter().enumerate().for_each(|one| _ = scope.spawn(move || is_named(one))));
    answers(cluster, 0, "CORP\\outsider", "guessed", "535");
    assert_eq!(controller.number("outsider", "badPwdCount"), 0);
    cluster.ctl.says(&format!("credential test 'CORP\\scanner' --password-file {password_file}"), 0, &["printers"]);
}

fn an_account_sends_as_its_own_addresses(Site { cluster, .. }: &Site) {
    let mut wire = log_in(cluster, 1, "127.0.50.1", "CORP\\scanner", PASSWORD.as_bytes()).0;
    for (from, author, reply) in [
        ("fax@corp.example", "scan@corp.example", "250"),
        ("boss@corp.example", "scan@corp.example", "550 5.7.60"),
        ("x500@corp.example", "scan@corp.example", "550 5.7.60"),
        ("scan@corp.example", "boss@corp.example", "550 5.7.60"),
    ] {
        begins(&submit(&mut wire, [from, TO], &format!("From: <{author}>\r\nSubject: own")), reply);
    }
    arrival(cluster, "own");
    let explain = "explain ip 127.0.50.1 --port 465 --tls --auth scanner --from boss@corp.example";
    assert!(!cluster.ctl.says(explain, 1, &["in the directory"]).contains("credential set"));
    cluster.ctl.until_it_says("session refused --sender boss@corp.example -o json", "with the credential");
    cluster.ctl.until_it_says("message trace --credential 'CORP\\scanner'", "fax@corp.example");
}

fn wrong_passwords_lock_no_account(Site { cluster, controller, .. }: &Site) {
    for name in ["one", "many"] {
        // From so many addresses that the limits on guessing do not apply.
        let attempt = |number: usize| {
            let password = format!("wrong-{}", if name == "one" { 0 } else { number });
            log_in(cluster, number % 3, &format!("127.0.52.{}", number + 1), name, password.as_bytes()).1[..3]
                .to_owned()
        };
        let mut replies = BTreeMap::<String, usize>::new();
        std::thread::scope(|scope| {
            let clients =
                (0..100).map(|first| scope.spawn(move || (first..200).step_by(100).map(attempt).collect::<Vec<_>>()));
            for reply in clients.collect::<Vec<_>>().into_iter().flat_map(|client| client.join().unwrap()) {
                *replies.entry(reply).or_default() += 1;
            }
        });
        let failures = controller.number(name, "badPwdCount");
        println!("{name}: {replies:?}, {failures} reached the domain controller");
        assert!(replies.keys().all(|code| code == "535" || code == "454"), "{replies:?}");
        assert!((1..5).contains(&failures) && controller.number(name, "lockoutTime") == 0, "{name}: {failures}");
    }
    // Guesses never keep out a device that the cluster knows.
    until_cached(cluster, "corp\\scanner");
    let guesses = ["a", "b", "c", "d", "e", "f"].into_iter().enumerate();
    all_answer(cluster, guesses.map(|(number, guess)| (number % 3, "scanner", guess, "535")));
    answers(cluster, 2, "floor3@corp.example", PASSWORD, "235");
    assert_eq!(controller.number("scanner", "badPwdCount"), 0);
}

fn a_disabled_account_stops_sending(Site { cluster, controller, .. }: &Site) {
    controller.change(0, &Dc::replace(&Dc::dn("leaver"), "mail: leaver@corp.example"));
    let mut wire = log_in(cluster, 1, "127.0.50.1", "CORP\\leaver", PASSWORD.as_bytes()).0;
    begins(&submit(&mut wire, ["leaver@corp.example", TO], "Subject: before"), "250");
    until_cached(cluster, "corp\\leaver");
    controller.change(0, &Dc::replace(&Dc::dn("leaver"), "userAccountControl: 514"));
    // In place of waiting for a minute.
    cluster.ctl.says("directory test corp", 0, &[]);
    assert!(submit(&mut wire, ["leaver@corp.example", TO], "Subject: after").starts_with(['4', '5']));
    assert!(!cached(cluster).contains(&"corp\\leaver".to_owned()));
    all_answer(cluster, (0..3).map(|node| (node, "leaver", PASSWORD, "535")));
}

fn an_old_password_is_never_cached(Site { cluster, controller, .. }: &Site) {
    answers(cluster, 0, "CORP\\renewed", PASSWORD, "235");
    until_cached(cluster, "corp\\renewed");
    controller.change(0, &Dc::replace(&Dc::dn("renewed"), &format!("unicodePwd:: {}", Dc::password("Second-pw-2"))));
    cluster.ctl.says("directory test corp", 0, &[]);
    // The domain controller takes both for an hour.
    [PASSWORD, "Second-pw-2"].iter().for_each(|password| answers(cluster, 0, "CORP\\renewed", password, "235"));
    cluster.ctl.until_it_says("directory accounts corp", "no password");
    assert!(!cached(cluster).contains(&"corp\\renewed".to_owned()));
}

fn files_and_console_have_the_directory(Site { cluster, .. }: &Site) {
    let (ctl, folder) = (&cluster.ctl, exported(cluster));
    let text =
        ctl.says("export", 0, &["[directory.corp]", "SMTP-Relay"]) + &ctl.says("history list -o json", 0, &["corp"]);
    assert!(!text.contains(PASSWORD) && !text.contains("corp\\\\scanner"), "{text}");
    ctl.says("directory set corp --offline-for 1h", 0, &[]);
    ctl.says("credential delete printers --yes", 0, &[]);
    answers(cluster, 0, "CORP\\scanner", PASSWORD, "535");
    ctl.says(&format!("diff -f {folder}"), 1, &["offline_for", "printers"]);
    ctl.says(&format!("apply -f {folder} --yes"), 0, &[]);
    answers(cluster, 0, "CORP\\scanner", PASSWORD, "235");
    cluster.invited("anna", "viewer").get("/logins").has(200, &["SMTP-Relay"]);
}

/// Sends with `Send-MailMessage` through the front.
fn send_with_powershell(cluster: &TestCluster, subject: &str) {
    let Some(mut shell) = powershell() else {
        return skip("needs pwsh, or micromamba to install it");
    };
    let script = format!(
        "$login = [PSCredential]::new('CORP\\scanner', (ConvertTo-SecureString '{PASSWORD}' -AsPlainText -Force))
         Send-MailMessage -SmtpServer localhost -Port {} -UseSsl -Credential $login -From scan@corp.example -To {TO} \
         -Subject '{subject}' -ErrorAction Stop",
        cluster.submission.port()
    );
    let output = shell.env("SSL_CERT_FILE", cluster.authority()).arg(script).output().unwrap();
    assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
    arrival(cluster, subject);
}

fn known_devices_log_in_while_it_is_away(Site { cluster, controller, .. }: &mut Site) {
    send_with_powershell(cluster, "with the controller");
    answers(cluster, 0, "CORP\\nested", PASSWORD, "235");
    ["corp\\scanner", "corp\\nested"].iter().for_each(|user| until_cached(cluster, user));
    // First it hangs, for a node that has never seen this account.
    controller.process().signal(Signal::STOP);
    answers(cluster, 2, "CORP\\nested", PASSWORD, "235");
    controller.stop();
    cluster.ctl.says("directory test corp", 1, &["refused"]);
    let logins = [
        ("nested", PASSWORD, "235"),
        ("nested", "wrong", "535"),
        ("unknown", PASSWORD, "454 4.7.0"),
        ("leaver", PASSWORD, "454 4.7.0"),
        ("renewed", PASSWORD, "454 4.7.0"),
    ];
    all_answer(cluster, (0..3).flat_map(|node| logins.map(|(user, password, reply)| (node, user, password, reply))));
    send_with_powershell(cluster, "without the controller");
    cluster.ctl.until_it_says("session refused --client-ip 127.0.50.1 -o json", "cannot be asked");
    cluster.ctl.until_it_says("status", "ldaps://localhost");
    cluster.ctl.says("directory forget corp --account nested", 0, &[]);
    all_answer(cluster, (0..3).map(|node| (node, "nested", PASSWORD, "454")));
    controller.run();
    cluster.ctl.says("directory test corp", 0, &[]);
    answers(cluster, 1, "CORP\\unknown", PASSWORD, "235");
}

fn a_refused_account_for_searches_is_named(Site { cluster, controller, .. }: &Site) {
    controller.change(0, &Dc::replace(&Dc::dn("svc"), "userAccountControl: 514"));
    cluster.ctl.says("directory test corp", 1, &["svc@corp.example, is disabled"]);
    cluster.ctl.until_it_says("status", "is disabled");
    answers(cluster, 0, "CORP\\scanner", PASSWORD, "235");
}

#[test]
#[ignore = "extended: starts slapd"]
fn devices_log_in_with_accounts_of_slapd() {
    needs!("/usr/sbin/slapd");
    let cluster = TestCluster::start();
    let person = |name: &str| {
        format!(
            "dn: uid={name},dc=corp,dc=example\nobjectClass: inetOrgPerson\nuid: {name}\ncn: {name}\nsn: {name}\n\
             mail: {name}@corp.example\nuserPassword: {PASSWORD}\n\n"
        )
    };
    let group =
        "dn: cn=relay,dc=corp,dc=example\nobjectClass: groupOfNames\ncn: relay\nmember: uid=mfp,dc=corp,dc=example\n";
    let twin = |place: &str| {
        format!("\ndn: ou={place},dc=corp,dc=example\nobjectClass: organizationalUnit\nou: {place}\n\n")
            + &person(place)
                .replace(&format!("dn: uid={place}"), &format!("dn: cn=Scanner,ou={place}"))
                .replace(&format!("cn: {place}"), "cn: Scanner")
    };
    let posix = "dn: cn=posix,dc=corp,dc=example\nobjectClass: posixGroup\ncn: posix\ngidNumber: 7\nmemberUid: berlin\nmemberUid: paris\n";
    let mut slapd = Slapd::start(
        &cluster.path().join("slapd"),
        &(["svc", "mfp", "outsider"].map(person).concat() + group + &twin("berlin") + &twin("paris") + posix),
    );
    let add = format!(
        "directory add corp --kind ldap --server {} --tls-ca-file {} --base dc=corp,dc=example --user-filter '(uid={{user}})' \
         --user uid=svc,dc=corp,dc=example --offline-for 1h --password-file",
        slapd.url,
        slapd.authority.display()
    );
    // slapd would take the empty password.
    for (password, cause) in [("\n", "empty"), ("wrong", "password is wrong")] {
        let (code, said) = cluster.ctl.line(&format!("{add} {}", file(&cluster, "password", password)));
        assert!(code != 0 && said.contains(cause), "{said}");
    }
    cluster.ctl.says(&format!("{add} {} --test", file(&cluster, "password", PASSWORD)), 0, &["n3", "can search"]);
    cluster.ctl.says(&format!("{add} {}", file(&cluster, "password", PASSWORD)), 0, &[]);
    cluster.ctl.says("directory set corp --server ldaps://localhost:1 --test", 8, &["PH-AUTH-011"]);
    cluster.ctl.says("status --setup", 1, &["Directory corp answered"]);
    cluster.ctl.says("credential create printers --directory corp --group relay --own-addresses", 0, &[]);
    cluster.ctl.ok(&["connector", "set", "submissions", "--tarpit-interval", "0s"]);
    let wrong = [("mfp", ""), ("mfp", "wrong"), ("m*", PASSWORD), ("mfp)(cn=*", PASSWORD), ("outsider", PASSWORD)];
    all_answer(&cluster, wrong.map(|(user, password)| (0, user, password, "5")));
    let mut wire = log_in(&cluster, 0, "127.0.50.1", "MFP", PASSWORD.as_bytes()).0;
    begins(&submit(&mut wire, ["mfp@corp.example", TO], "Subject: own"), "250");
    begins(&submit(&mut wire, ["svc@corp.example", TO], "Subject: other"), "550 5.7.60");
    until_cached(&cluster, "corp\\mfp");
    cluster.ctl.says("credential create scanners --directory corp --group posix --own-addresses", 0, &[]);
    for place in ["berlin", "paris"] {
        answers(&cluster, 0, place, PASSWORD, "235");
        until_cached(&cluster, &format!("corp\\{place}"));
    }
    cluster.ctl.says(
        &format!("{} {}", add.replace("add corp", "add other"), file(&cluster, "password", PASSWORD)),
        0,
        &["without a domain"],
    );
    answers(&cluster, 1, "paris", PASSWORD, "235");
    cluster.ctl.says("directory remove other --yes", 0, &[]);
    // After one wrong password the node tries no more, and the cache lets the device in.
    cluster.ctl.says("directory set corp --failures-max 3", 0, &[]);
    for (password, reply) in [("first guess", "535"), ("second guess", "454"), (PASSWORD, "235")] {
        answers(&cluster, 2, "mfp", password, reply);
    }
    slapd.process.kill();
    answers(&cluster, 1, "mfp", PASSWORD, "235");
    answers(&cluster, 1, "outsider", PASSWORD, "454");
}
