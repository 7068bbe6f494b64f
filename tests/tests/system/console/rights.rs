//! What each role may do, at every address in the list of the router.
#![allow(clippy::unwrap_used, clippy::expect_used)]

use std::net::SocketAddr;

use posthouse_tests::clients::visitor::{CONSOLE, Page, Visitor};
use posthouse_tests::servers::directory::Slapd;
use posthouse_tests::servers::name_server;
use posthouse_tests::{TestCluster, claims, free_port, needs};

use super::site::{last_change, refusing_route, send};

const ROLES: [&str; 4] = ["viewer", "helpdesk", "operator", "admin"];

struct Site {
    cluster: TestCluster,
    /// One for each role.
    people: [Visitor; 4],
    /// A message that waits.
    id: String,
}

#[test]
#[ignore = "extended: a quick test covers its subject"]
fn each_role_has_its_rights() {
    needs!("curl", "/usr/sbin/slapd");
    let dns = SocketAddr::from(([127, 0, 0, 1], free_port()));
    name_server::start(dns, &[]);
    let cluster = TestCluster::start_with(&format!("{CONSOLE}[dns]\nservers = [\"{dns}\"]\n"));
    refusing_route(&cluster, "slow.example", "451 4.3.0 Later");
    cluster.ctl.ok(&["settings", "set", "helpdesk_connectors=printers"]);
    send(cluster.smtp, ["127.0.31.7", "mfp"], ["scan@corp.example", "a@slow.example"], "Salaries");
    cluster.ctl.until_it_says("queue list", "451");
    let id = cluster.ctl.json(&["queue", "list"])["messages"][0]["id"].as_str().unwrap().to_owned();
    let people = ROLES.map(|role| cluster.invited(&format!("a-{role}"), role));
    let mut site = Site { cluster, people, id };
    claims! {
        site;
        every_route_with_every_role,
        the_helpdesk_adds_single_devices,
        only_an_admin_is_offered_the_override_of_the_guard,
        subjects_can_be_hidden,
    }
}

/// Fields with which the lowest role of an address gets its page or its review. A new change fails here until it has some.
fn fields(site: &Site, path: &str, revision: u64) -> String {
    let of_change = match path.strip_prefix("/change/") {
        None => {
            return match path {
                "/connector" | "/ranges.csv" => "name=printers",
                "/devices/card" => "user=scanner@corp.example",
                "/reports/list" => "of=devices",
                "/alerts/test" | "/directories/test" => "name=site",
                "/setup/basics" => "time_zone=Nowhere&postmaster=it@corp.example",
                "/dkim/check" => "name=corp.example",
                "/backup/download" => "password=four words at least&again=four words at least",
                "/routes/test" | "/setup/test-message" => "recipient=a@partner.example",
                _ => "",
            }
            .to_owned();
        }
        Some("add-virtual-ip" | "remove-virtual-ip") => "address=192.0.2.25",
        Some("allow") => "address=127.0.44.1&connector=printers&note=Reception",
        Some("add-ranges") => "connector=printers&ranges=127.0.45.0/28",
        Some("remove-range") => "connector=printers&range=127.0.46.1",
        Some("retry-message") => &format!("id={}", site.id),
        Some("queue") => "verb=hold&domain=slow.example",
        Some("resend") => "recipient=slow.example&sender=scan",
        Some("cancel-rule") => "id=1",
        Some("quarantine") => &format!("verb=delete&id={}", site.id),
        Some("new-connector") => "name=labels&template=anonymous-relay&ranges=127.0.47.1",
        Some("edit-connector") => "name=printers&set.max_message_size=5MB",
        Some("delete-connector") => "name=printers",
        Some("add-machine" | "import" | "import-certificate") => "",
        Some("delete-certificate") => "name=default",
        Some("new-login") => "user=new@corp.example&set.senders=new@corp.example",
        Some("edit-login") => "user=scanner@corp.example&set.enabled=false",
        Some("rotate-login" | "delete-login") => "user=scanner@corp.example",
        Some("new-route") => "name=other&domains=other.example&hosts=127.0.0.1:1&tls=off",
        Some("edit-route") => "name=slow&hosts=127.0.0.1:1",
        Some("route-secret") => "name=with-login&secret=another",
        Some("add-domain") => "name=new.example&type=authoritative",
        Some("remove-domain") => "name=corp.example",
        Some("node") => "name=n2&verb=drain",
        Some("front") => "name=front1&verb=drain",
        Some("undo") => &format!("revision={revision}"),
        Some("settings") => "set.time_zone=Europe/Berlin",
        Some("invite") => "name=new&role=admin",
        Some("user") => "name=a-viewer&verb=disable",
        Some("role" | "remove-user") => "name=a-viewer&role=admin",
        Some("new-token") => "name=script&role=admin",
        Some("reset-quota") => "client-ip=127.0.31.7",
        Some("delete-route") => "name=slow",
        Some("setup-step") => "name=directory",
        Some("new-alias" | "edit-alias" | "remove-alias") => "pattern=root&to=b@corp.example",
        Some("new-dkim-key") => "domain=new.example&algorithm=ed25519",
        Some("finish-dkim-rotation" | "delete-dkim-key") => {
            "domain=corp.example&algorithm=ed25519&selector=next&force=true"
        }
        Some("new-alert") => "name=new&url_secret=https://127.0.0.1:1/hook",
        Some("new-directory") => "name=new&servers=127.0.0.1:1&set.user=svc@corp.example&password=secret",
        Some("edit-alert" | "remove-alert" | "edit-directory" | "remove-directory") => "name=site",
        Some(_) => panic!("{path} has no fields here"),
    };
    of_change.to_owned()
}

fn post(visitor: &Visitor, path: &str, form: &str) -> Page {
    visitor.post(path, &form.split('&').filter_map(|field| field.split_once('=')).collect::<Vec<_>>())
}

fn every_route_with_every_role(site: &Site) {
    let ctl = &site.cluster.ctl;
    let with_login =
        "step=confirm&name=with-login&domains=login.example&hosts=localhost:1&tls=verified&user=a&password=b";
    post(&site.people[3], "/change/new-route", with_login).has(200, &["is added"]);
    let reader = "dn: cn=svc,dc=corp,dc=example\nobjectClass: person\ncn: svc\nsn: svc\nuserPassword: secret\n";
    let slapd = Slapd::start(&site.cluster.path().join("ldap"), reader);
    let directory = format!(
        "name=site&servers={}&set.user=cn=svc,dc=corp,dc=example&password=secret&set.kind=ldap&\
         set.base=dc=corp,dc=example&set.user_filter=(uid={{user}})&tls_ca={}",
        slapd.url,
        std::fs::read_to_string(&slapd.authority).unwrap()
    );
    for (change, form) in [
        ("new-directory", directory.as_str()),
        ("new-alert", "name=site&url_secret=https://127.0.0.1:1/hook"),
        ("new-alias", "pattern=root&to=a@corp.example"),
        ("new-dkim-key", "domain=corp.example&algorithm=ed25519"),
        ("new-dkim-key", "domain=corp.example&algorithm=ed25519&selector=next&rotate=true"),
    ] {
        post(&site.people[3], &format!("/change/{change}"), &format!("step=confirm&{form}")).has(200, &["Continue"]);
    }
    post(&site.people[1], "/change/allow", "step=confirm&connector=printers&address=127.0.46.1&note=Plotter")
        .has(200, &[]);
    let before = last_change(ctl);
    let routes = site.people[0].get("/roles").all(">(\\w+</td><td[^>]*><code>[^<]*)</code>");
    assert!(routes.len() >= 90, "{routes:?}");
    let mut wrong = Vec::new();
    for route in routes.iter().map(|route| route.replace("</td><td data-label=\"Address\"><code>", " ")) {
        let [lowest, methods, path] = route.split(' ').collect::<Vec<_>>()[..] else { panic!("{route}") };
        let Some(lowest) = ROLES.iter().position(|role| *role == lowest) else {
            assert!(
                path.starts_with("/sign-") || path == "/invitation" || path == "/ca.pem",
                "{path} is open to anyone"
            );
            continue;
        };
        let form = fields(site, path, before);
        for method in methods.split(',') {
            let ask = |visitor: &Visitor, step: &str| match method {
                "GET" => visitor.get(&format!("{path}?step={step}&{form}")),
                _ => post(visitor, path, &format!("step={step}&{form}")),
            };
            let stranger = ask(&site.cluster.stranger(0), "confirm");
            assert!(stranger.header("location").starts_with("/sign-in") && stranger.body.is_empty(), "{route}");
            // A secret is not taken from an address.
            if (method, path) == ("GET", "/change/route-secret") {
                continue;
            }
            for (rank, visitor) in site.people.iter().enumerate() {
                // Not even `confirm` changes anything by GET, or above one's role.
                let page = ask(visitor, if method == "POST" && rank >= lowest { "review" } else { "confirm" });
                let expected = match path {
                    _ if rank < lowest => 403,
                    "/search" | "/setup/test-message" => 303,
                    "/change/new-directory" if method == "POST" => 422,
                    "/change/add-virtual-ip" if method == "POST" => 400,
                    "/setup/basics" | "/change/import" | "/change/import-certificate" => 400,
                    "/change/cancel-rule" | "/change/remove-virtual-ip" => 404,
                    // It is the last certificate.
                    "/change/delete-certificate" => 422,
                    _ => 200,
                };
                if page.status != expected {
                    wrong.push(format!(
                        "{method} {path} as {}: {} {:?}",
                        ROLES[rank],
                        page.status,
                        page.all("role=\"alert\">(.*?)</p>")
                    ));
                }
            }
        }
    }
    assert!(wrong.is_empty(), "{}", wrong.join("\n"));
    assert_eq!(last_change(ctl), before);
    assert_eq!(ctl.json(&["queue", "list"])["messages"][0]["id"], site.id);
}

fn the_helpdesk_adds_single_devices(site: &Site) {
    let (ctl, helpdesk) = (&site.cluster.ctl, &site.people[1]);
    ctl.says("connector create erp --template anonymous-relay --from 127.0.60.1", 0, &[]);
    let allow = |form: &str| post(helpdesk, "/change/allow", &format!("step=confirm&{form}"));
    allow("address=127.0.44.2&connector=erp&note=Printer").has(403, &["helpdesk_connectors"]);
    allow("address=127.0.44.0/30&connector=printers&note=Printer").has(400, &["address is not valid"]);
    allow("address=127.0.44.2&connector=printers").has(400, &["\"What it is\" is empty"]);
    post(helpdesk, "/change/add-ranges", "step=confirm&connector=printers&ranges=127.0.44.0/30&note=All").has(403, &[]);
    post(helpdesk, "/change/queue", "step=confirm&verb=retry&domain=slow.example").has(403, &[]);

    allow("address=127.0.44.2&connector=printers&note=Printer&ticket=T-7").has(200, &["127.0.44.2 is allowed"]);
    let own = last_change(ctl);
    ctl.says("history list --limit 1", 0, &["a-helpdesk", "T-7"]);
    ctl.says("allowlist list --search printer", 0, &["127.0.44.2"]);
    // What others have decided about an address stays.
    ctl.says("allowlist add printers 127.0.44.3 --expires 7d", 0, &[]);
    for (name, template, range) in [("apps", "app", "127.0.61.0/24"), ("offices", "internal-only", "127.0.62.0/24")] {
        ctl.says(&format!("connector create {name} --template {template} --from {range}"), 0, &[]);
    }
    ctl.says("connector create blocked --from 127.0.63.0/24 --relay none", 0, &[]);
    let status = |address| allow(&format!("address={address}&connector=printers&note=Printer&expires=never")).status;
    assert_eq!(["127.0.44.3", "127.0.61.1", "127.0.63.1", "127.0.62.1"].map(status), [403, 403, 403, 200]);
    allow("address=127.0.61.1&connector=printers&note=Printer").has(403, &["in 127.0.61.0/24 of connector apps"]);
    ctl.ok(&["allowlist", "add", "printers", "127.0.48.0/24"]);
    let undo = |revision: u64| post(helpdesk, "/change/undo", &format!("step=confirm&revision={revision}"));
    undo(last_change(ctl)).has(403, &["needs operator"]);
    undo(own).has(200, &["is undone"]);
    assert!(!ctl.says("allowlist list printers", 0, &["127.0.48.0/24"]).contains("127.0.44.2"));
}

fn only_an_admin_is_offered_the_override_of_the_guard(site: &Site) {
    let [.., operator, admin] = &site.people;
    let wide = "connector=printers&ranges=10.0.0.0/8&reason=Migration";
    let refused = post(operator, "/change/add-ranges", &format!("step=confirm&{wide}"));
    assert!(!refused.has(422, &["PH-ALLOW-007", "ask an admin"]).text().contains("Override"));
    post(operator, "/change/add-ranges", &format!("step=confirm&accept_risk=on&{wide}")).has(403, &["needs admin"]);
    post(admin, "/change/add-ranges", &format!("step=confirm&{wide}")).has(422, &["Override the open-relay guard"]);
    assert!(!admin.get(&format!("/change/add-ranges?step=review&accept_risk=on&{wide}")).body.contains(" checked"));
    post(admin, "/change/add-ranges", &format!("step=confirm&accept_risk=on&{wide}")).has(200, &["--accept-risk"]);
    admin.get("/history").has(200, &["10.0.0.0/8", "guard"]);
    site.cluster.ctl.ok(&["history", "undo", "last", "--yes"]);
}

fn subjects_can_be_hidden(site: &Site) {
    let paths = [&format!("/messages?id={}", site.id), "/messages", "/messages.csv", "/messages?subject=alar"];
    let seen = |visitor: &Visitor| paths.map(|path| visitor.get(path).body.contains("Salaries"));
    assert_eq!(seen(&site.people[0]), [true; 4]);
    site.cluster.ctl.ok(&["settings", "set", "subjects_for=operator"]);
    assert_eq!(site.people.each_ref().map(seen), [[false; 4], [false; 4], [true; 4], [true; 4]]);
    // Whether a search finds the message would give the subject away.
    site.people[1].get("/messages?subject=Sal").has(403, &["operator"]);
}
