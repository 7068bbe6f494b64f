//! Requests that the console refuses, text that it must not trust, and nodes that do not answer.
#![allow(clippy::unwrap_used, clippy::expect_used)]

use std::time::Duration;

use posthouse_tests::clients::visitor::{CONSOLE, Visitor, by_review, password};
use posthouse_tests::cluster::START;
use posthouse_tests::{TestCluster, Wire, claims, needs, repository, until};
use rustix::process::Signal;

use super::site::{send, send_markup};

struct Site {
    cluster: TestCluster,
    admin: Visitor,
}

#[test]
#[ignore = "extended: a quick test covers its subject"]
fn the_console_is_safe_and_names_its_gaps() {
    needs!("curl");
    let cluster = TestCluster::start_with(CONSOLE);
    let admin = cluster.invited("anna", "admin");
    let mut site = Site { cluster, admin };
    claims! {
        site;
        only_its_own_pages_send_forms,
        only_its_own_names_get_pages,
        every_answer_has_the_policy,
        large_slow_and_malformed_requests_are_refused,
        markup_stays_text,
        a_silent_node_is_named,
        without_a_quorum_sessions_only_read,
    }
}

const DOMAIN: [(&str, &str); 3] = [("step", "confirm"), ("name", "new.example"), ("type", "authoritative")];

fn only_its_own_pages_send_forms(Site { cluster, admin }: &Site) {
    let own = format!("Origin: {}", admin.origin);
    for fields in [
        &["Sec-Fetch-Site: same-site", &own][..],
        &["Sec-Fetch-Site: cross-site"],
        &["Sec-Fetch-Site: none"],
        &["Origin: https://printer.corp.example"],
        &["Origin: https://localhost"],
        &["Origin: null"],
        &[],
    ] {
        let options: Vec<&str> = fields.iter().flat_map(|field| ["-H", field]).collect();
        admin.post_with("/change/add-domain", &DOMAIN, &options).has(403, &["not sent by a page of the console"]);
        cluster
            .stranger(0)
            .post_with("/sign-in", &[("user", "anna"), ("password", &password("anna"))], &options)
            .has(403, &[]);
    }
    assert!(!cluster.ctl.ok(&["domain", "list"]).contains("new.example"));
    by_review("/change/add-domain", &DOMAIN, |fields, _| admin.post_with("/change/add-domain", fields, &["-H", &own]))
        .has(200, &["new.example is an accepted domain"]);
}

fn only_its_own_names_get_pages(Site { cluster, admin }: &Site) {
    let at = |host: &str| admin.request("/", &["-H", &format!("Host: {host}")]);
    at("relay.corp.example").has(421, &["console_url"]);
    at("localhost@rebound.example").has(421, &[]);
    cluster.ctl.ok(&["settings", "set", "console_url=https://relay.corp.example"]);
    at("Relay.corp.example").has(200, &["Accepted today"]);
    cluster.ctl.says("console", 0, &["https://relay.corp.example/sign-in#PHL1-"]);
    // The client is still sending when the refusal comes.
    let mut wire = Wire::connect([127, 0, 71, 3].into(), cluster.nodes[0].console).unwrap();
    for part in ["GET /", " HTTP/1.1\r\n", "Host: localhost\r\n", "\r\n"] {
        wire.send(part).expect("the connection is not reset");
        std::thread::sleep(Duration::from_millis(30));
    }
    let answer = String::from_utf8(wire.until_closed(START).expect("it is closed")).unwrap();
    assert!(answer.starts_with("HTTP/1.1 400") && answer.ends_with("Open this address with https://.\r\n"), "{answer}");
    assert_eq!(cluster.node_page(0, "/sign-in").0, 404, "the port of the metrics has no console");
}

fn every_answer_has_the_policy(Site { admin, .. }: &Site) {
    let assets = admin.get("/").all("(?:href|src)=\"(/assets/[^\"]*)\"");
    assert_eq!(assets.len(), 3);
    for path in
        ["/", "/nowhere", "/messages.csv", "/api/v1/ListNodes"].into_iter().chain(assets.iter().map(String::as_str))
    {
        let page = admin.get(path);
        assert!(page.header("content-security-policy").starts_with("default-src 'none'; script-src 'self';"), "{path}");
        assert_eq!([page.header("x-content-type-options"), page.header("referrer-policy")], ["nosniff", "same-origin"]);
        assert_eq!(page.header("cache-control") == "no-store", !path.starts_with("/assets/"), "{path}");
    }
}

fn large_slow_and_malformed_requests_are_refused(Site { cluster, admin }: &Site) {
    let begin = |text: &str| {
        let wire = Wire::connect([127, 0, 71, 1].into(), cluster.nodes[0].console).unwrap();
        let mut wire = wire.shake_hands(&cluster.trust()).unwrap();
        wire.send(text).unwrap();
        wire
    };
    let post = "POST /sign-in HTTP/1.1\r\nHost: localhost\r\nSec-Fetch-Site: same-origin\r\nConnection: close\r\n";
    let all = [
        (format!("{post}Content-Length: 1000000000\r\n\r\n"), "HTTP/1.1 413"),
        // This client reads the answer only after it has sent everything.
        (format!("{post}Content-Length: {}\r\n\r\n{}", 30 << 20, "a".repeat(30 << 20)), "HTTP/1.1 413"),
        (format!("{post}Transfer-Encoding: chunked\r\n\r\n4400\r\n{}\r\n", "a".repeat(0x4400)), "HTTP/1.1 413"),
        (format!("{post}Transfer-Encoding: chunked\r\n\r\nxyz\r\n"), "HTTP/1.1 400"),
        ("EHLO printer\r\n\r\n".to_owned(), "HTTP/1.1 400"),
        (format!("{post}Content-Length: 10\r\n\r\nuser="), "HTTP/1.1 408"),
        ("GET / HTTP/1.1\r\nHost: loc".to_owned(), ""),
    ];
    let begun = all.map(|(request, expected)| (begin(&request), expected));
    let idle: Vec<_> = (0..300).map(|_| Wire::connect([127, 0, 71, 2].into(), cluster.nodes[0].console)).collect();
    admin.get("/").has(200, &["Accepted today"]);
    let reply = send(cluster.nodes[0].smtp, ["127.0.31.7", "mfp"], ["scan@corp.example", "a@partner.example"], "Scan");
    assert!(reply.starts_with("250"), "{reply}");
    for (mut wire, expected) in begun {
        let answer = String::from_utf8(wire.until_closed(Duration::from_secs(60)).expect("it is closed")).unwrap();
        assert!(answer.starts_with(expected), "{expected}: {answer}");
    }
    drop(idle);
    admin.request("/", &["-H", &format!("X-Long: {}", "a".repeat(70 << 10))]).has(431, &[]);
    admin.request("/", &["-X", "DELETE"]).has(405, &[]);
    for path in [
        "/devices?address=%ff%00",
        "/devices?skip=-1",
        "/history?revision=x",
        "/messages?since=999999999999999999999d",
        "/connector",
    ] {
        admin.get(path).has(400, &["PH-"]);
    }
}

fn markup_stays_text(Site { cluster, admin }: &Site) {
    send_markup(cluster);
    for (path, fields) in [
        ("/messages?client-ip=127.0.31.66", &["subject", "reply", "from\\", "to\\"][..]),
        ("/messages?client-ip=127.0.66.1", &["from\\", "to\\"]),
        ("/queue", &["reply", "from\\", "to\\"]),
        ("/devices?address=127.0.66.1", &["from\\", "to\\"]),
        ("/devices?address=127.0.66.2", &["user"]),
        ("/", &["reply"]),
    ] {
        let shown: Vec<String> = fields.iter().map(|field| format!("{field}\"><img/src=x/id=hostile>")).collect();
        let page = until(START, path, || Some(admin.get(path)).filter(|page| page.text().contains(&shown[0])));
        page.has(200, &shown.iter().map(String::as_str).collect::<Vec<_>>());
        assert!(
            !page.body.contains("<img") && !page.body.contains('\u{202e}') && !page.body.contains(&"W".repeat(500)),
            "{path}"
        );
        for command in page.commands() {
            let (code, said) = cluster.ctl.line(&command);
            let code_max = if command.contains("VALUE_LEFT_OUT") { 2 } else { 1 };
            assert!(code <= code_max && !said.contains("uid="), "{command}\n{said}");
        }
    }
    // The session replaces what a host name cannot have.
    admin.get("/devices?address=127.0.66.1").has(200, &["calls itself name???img/src=x/id=hostile?'$?id?"]);
    let csv = admin.get("/messages.csv?client-ip=127.0.31.66").body;
    assert!(csv.contains(",\"'=subject") && !csv.contains('\u{202e}'), "{csv}");
}

fn a_silent_node_is_named(Site { cluster, admin }: &Site) {
    let silent = if cluster.leader() == 1 { 2 } else { 1 };
    send(cluster.nodes[silent].smtp, ["127.0.31.7", "mfp"], ["scan@corp.example", "gap@partner.example"], "Scan");
    let search = "/messages?recipient=gap@partner.example";
    admin.get(search).has(200, &["1 message", "All 3 nodes searched back to"]);
    let process = cluster.procs[silent].as_ref().unwrap();
    process.signal(Signal::STOP);
    let gap = format!("{} did not answer", process.name);
    admin.get(search).has(200, &[&gap, "1 message", "Searched with gaps", "Ask the recipient"]);
    for path in ["/", "/devices", "/queue", "/connectors", "/connector?name=printers", "/logins"] {
        admin.get(path).has(200, &[&gap]);
    }
    assert!(admin.get("/messages.csv").body.contains(&gap));
    process.signal(Signal::CONT);
    until(START, "the node is asked again", || admin.get(search).text().contains("All 3 nodes").then_some(()));
}

fn without_a_quorum_sessions_only_read(Site { cluster, admin }: &mut Site) {
    cluster.kill_node(1);
    cluster.kill_node(2);
    let page = until(START, "the banner", || {
        Some(admin.get("/connectors")).filter(|page| page.text().contains("n1 reaches no leader"))
    });
    page.has(200, &["printers"]);
    admin.get("/").has(200, &["n2 and n3 did not answer"]);
    admin.post("/change/remove-domain", &[("step", "confirm"), ("name", "corp.example")]).has(503, &["PH-RAFT"]);
    let refused = cluster.stranger(0).post("/sign-in", &[("user", "anna"), ("password", &password("anna"))]);
    assert!(!refused.has(503, &["Sign-ins wait until most nodes are back."]).text().contains("recover"));
    let signed_out = admin.post("/sign-out", &[]);
    assert!(signed_out.has(503, &["Your session has not ended"]).header("set-cookie").contains("Max-Age=0"));
}

/// Every other text is escaped by the templates. `parts.rs` adds labels to the cells of rows that are escaped already.
#[test]
fn only_the_icons_are_not_escaped() {
    let found = std::process::Command::new("grep")
        .args(["-rl", "already_escaped", "src"])
        .current_dir(repository().join("node/console"))
        .output();
    let found = String::from_utf8(found.unwrap().stdout).unwrap();
    let mut files: Vec<&str> = found.lines().collect();
    files.sort_unstable();
    assert_eq!(files, ["src/ui/assets.rs", "src/ui/parts.rs"]);
}
