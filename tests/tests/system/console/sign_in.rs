//! Links, passwords and sessions of the console, on all nodes.
#![allow(clippy::unwrap_used, clippy::expect_used)]

use std::time::Duration;

use posthouse_tests::clients::visitor::{CONSOLE, Visitor, password};
use posthouse_tests::cluster::START;
use posthouse_tests::tools::Clocks;
use posthouse_tests::{TestCluster, Wire, claims, needs, until};

use super::site::{restart_under, token};

#[test]
#[ignore = "extended: a quick test covers its subject"]
fn people_sign_in_on_every_node() {
    needs!("curl");
    let mut cluster = TestCluster::start_with(CONSOLE);
    claims! {
        cluster;
        a_link_works_once,
        a_link_is_for_the_person_who_asks,
        a_session_works_on_all_nodes_and_ends_on_all,
        a_new_password_ends_the_sessions,
        a_person_has_ten_sessions,
        guessing_is_limited_over_all_nodes,
        passwords_can_be_switched_off,
        links_and_sessions_end_in_time,
    }
}

fn is_signed_in(cluster: &TestCluster, visitor: &Visitor) -> [bool; 3] {
    [0, 1, 2].map(|node| visitor.at(cluster, node).get("/roles").status == 200)
}

fn by_password(cluster: &TestCluster, node: usize, name: &str) -> Visitor {
    let mut visitor = cluster.stranger(node);
    visitor.submit("/sign-in", &[("user", name), ("password", &password(name))]).has(303, &[]);
    visitor
}

fn a_link_works_once(cluster: &TestCluster) {
    let url = cluster.ctl.json(&["console"])["url"].as_str().unwrap().to_owned();
    let mut visitor = cluster.stranger(1);
    assert_eq!(
        visitor.get("/queue?domain=a.example").header("location"),
        "/sign-in?next=%2Fqueue%3Fdomain%3Da.example"
    );
    // A link scanner.
    visitor.get(&format!("/sign-in?link={}", url.split_once('#').unwrap().1)).has(200, &["Sign in"]);
    let page = visitor.submit("/sign-in", &[("link", &url), ("next", "/queue?domain=a.example")]);
    assert_eq!(page.header("location"), "/queue?domain=a.example");
    let cookie = page.header("set-cookie");
    assert!(
        cookie.starts_with("__Host-posthouse=") && cookie.ends_with("; Path=/; HttpOnly; SameSite=Lax; Secure"),
        "{cookie}"
    );
    assert_eq!(is_signed_in(cluster, &visitor), [true; 3]);
    cluster.stranger(2).post("/sign-in", &[("link", &url)]).has(403, &["was used already"]);

    let url = cluster.ctl.json(&["console"])["url"].as_str().unwrap().to_owned();
    let statuses = std::thread::scope(|scope| {
        let at = |node| {
            let (visitor, url) = (cluster.stranger(node), &url);
            scope.spawn(move || visitor.post("/sign-in", &[("link", url)]).status)
        };
        [0, 1, 2].map(at).map(|thread| thread.join().unwrap())
    });
    assert_eq!(statuses.iter().filter(|status| **status == 303).count(), 1, "{statuses:?}");
    // A link is no session.
    let mut visitor = cluster.stranger(0);
    visitor.cookies.insert("__Host-posthouse".to_owned(), cluster.link("console --user admin"));
    assert_eq!(is_signed_in(cluster, &visitor), [false; 3]);
}

fn a_link_is_for_the_person_who_asks(cluster: &TestCluster) {
    cluster.invited("other", "viewer");
    cluster.ctl.says("console --user other", 8, &["PH-AUTH-007", "user invite"]);
    cluster.own_ctl(0).says("console", 8, &["--user NAME"]);
    token(cluster, "script", "viewer");
    cluster.own_ctl(0).says("console --user script", 8, &["script is a token"]);
}

fn a_session_works_on_all_nodes_and_ends_on_all(cluster: &TestCluster) {
    let name = "first.last@corp.example";
    let first = cluster.invited(name, "operator");
    let mut second = by_password(cluster, 1, name);
    let copy = second.clone();
    assert_eq!(is_signed_in(cluster, &copy), [true; 3]);
    second.submit("/sign-out", &[]);
    assert_eq!([&copy, &first].map(|one| is_signed_in(cluster, one)), [[false; 3], [true; 3]]);

    let drain = "/change/node?name=n2&verb=drain";
    first.get(drain).has(200, &["Review"]);
    cluster.ctl.ok(&["user", "set", name, "--role", "viewer"]);
    first.at(cluster, 2).get(drain).has(403, &["needs operator"]);

    cluster.ctl.ok(&["user", "disable", name]);
    assert_eq!(is_signed_in(cluster, &first), [false; 3]);
    cluster.stranger(0).post("/sign-in", &[("user", name), ("password", &password(name))]).has(403, &["is wrong"]);
    cluster.ctl.ok(&["user", "enable", name]);
    assert_eq!(is_signed_in(cluster, &first), [false; 3], "an ended session does not come back");

    let third = by_password(cluster, 2, name);
    cluster.ctl.ok(&["user", "remove", name, "--yes"]);
    cluster.link(&format!("user invite {name} --role admin"));
    assert_eq!(is_signed_in(cluster, &third), [false; 3], "nor with the name");
}

fn a_new_password_ends_the_sessions(cluster: &TestCluster) {
    let old = cluster.invited("forgetful", "viewer");
    let (replaced, link) = (cluster.link("user invite forgetful"), cluster.link("user invite FORGETFUL"));
    let accept = |link, new, again| {
        cluster.stranger(1).post("/invitation", &[("link", link), ("password", new), ("again", again)])
    };
    accept(&replaced, "another long password", "another long password").has(403, &["was used already"]);
    accept(&link, "short", "short").has(400, &["fewer than 12"]);
    accept(&link, "another long password", "another long passwort").has(400, &["differ"]);
    assert_eq!(is_signed_in(cluster, &old), [true; 3]);
    accept(&link, "another long password", "another long password").has(303, &[]);
    assert_eq!(is_signed_in(cluster, &old), [false; 3]);
    let sign_in =
        |password| cluster.stranger(2).post("/sign-in", &[("user", "Forgetful"), ("password", password)]).status;
    assert_eq!([&password("forgetful"), "another long password"].map(sign_in), [403, 303]);
}

fn a_person_has_ten_sessions(cluster: &TestCluster) {
    let oldest = cluster.invited("many", "viewer");
    for open in 2..=11 {
        cluster.stranger(0).post("/sign-in", &[("link", &cluster.link("console --user many"))]).has(303, &[]);
        assert_eq!(oldest.get("/roles").status == 200, open <= 10, "{open}");
    }
}

fn guessing_is_limited_over_all_nodes(cluster: &TestCluster) {
    // The same name as the login of a device.
    cluster.invited(&cluster.user, "viewer");
    let guess = |node: usize, source: &str, password: &str| {
        let visitor = cluster.stranger(node % 3).coming_from(source);
        visitor.post("/sign-in", &[("user", &cluster.user), ("password", password)]).status
    };
    assert_eq!(guess(0, "127.0.70.1", &cluster.password), 403, "the password of a device opens no console");
    // Each node alone would allow ten.
    let tried = (1..25).take_while(|number| guess(*number, "127.0.70.1", "a wrong password") == 403).count();
    assert!((9..20).contains(&tried), "{tried}");
    assert_eq!(guess(tried + 1, "127.0.70.1", &password(&cluster.user)), 429);
    assert_eq!(guess(0, "127.0.70.2", &password(&cluster.user)), 303, "nobody can lock a person out");
    let mut wire = Wire::implicit("127.0.70.1", cluster.submissions, &cluster.trust()).unwrap();
    wire.command("EHLO device").unwrap();
    assert!(wire.auth_plain(&cluster.user, &cluster.password).unwrap().starts_with("235"));
    let log = cluster.procs[0].as_ref().unwrap().log_text();
    assert!(
        log.contains("sign-in to the console refused") && !log.contains("a wrong password") && !log.contains("PHS1-")
    );
}

fn passwords_can_be_switched_off(cluster: &TestCluster) {
    cluster.invited("typist", "viewer");
    cluster.ctl.ok(&["settings", "set", "console_passwords=off"]);
    assert!(!cluster.stranger(0).get("/sign-in").body.contains("type=\"password\""));
    cluster
        .stranger(0)
        .post("/sign-in", &[("user", "typist"), ("password", &password("typist"))])
        .has(403, &["switched off"]);
    let advice = cluster.ctl.says("user invite typist", 8, &["passwords are switched off"]);
    cluster.ctl.follow(&advice, "console_passwords");
    by_password(cluster, 0, "typist");
}

fn links_and_sessions_end_in_time(cluster: &mut TestCluster) {
    let visitor = cluster.invited("late", "viewer");
    let [link, invitation] = ["console --user late", "user invite later --role viewer"].map(|line| cluster.link(line));
    let clocks = Clocks::new(cluster.path());
    restart_under(cluster, &clocks.under);
    let after = |minutes: u64| clocks.move_by(Duration::from_secs(minutes * 60), Duration::ZERO);
    until(START, "the session outlasts a restart", || (is_signed_in(cluster, &visitor) == [true; 3]).then_some(()));
    after(6);
    cluster.stranger(0).post("/sign-in", &[("link", &link)]).has(403, &["has expired"]);
    after(11 * 60);
    assert_eq!(is_signed_in(cluster, &visitor), [true; 3]);
    after(12 * 60 + 1);
    assert_eq!(is_signed_in(cluster, &visitor), [false; 3]);
    after(24 * 60 + 1);
    cluster
        .stranger(0)
        .post("/invitation", &[("link", &invitation), ("password", &password("later"))])
        .has(403, &["has expired"]);
}
