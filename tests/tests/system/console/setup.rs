//! The first day: steps on evidence, a route that is tested before it is saved, the test message and the backup.
#![allow(clippy::unwrap_used, clippy::expect_used)]

use std::net::SocketAddr;

use posthouse_tests::clients::visitor::{CONSOLE, Page, Visitor, password};
use posthouse_tests::cluster::START;
use posthouse_tests::servers::alert_receiver::AlertReceiver;
use posthouse_tests::servers::scripted_host::ScriptedHost;
use posthouse_tests::servers::submission_server::{Manners, SubmissionServer};
use posthouse_tests::servers::tls_server::TlsServer;
use posthouse_tests::servers::token_endpoint::{Answers, TokenEndpoint};
use posthouse_tests::tools::at_time;
use posthouse_tests::{TestCluster, claims, needs, until};

use super::site::{MARKUP, refusing_route, send};

const ADD_MACHINE: &str = "/change/add-machine";
const SECRET: &str = "8Q~the-client-secret";
const PASSPHRASE: [(&str, &str); 2] = [("password", "four words at least"), ("again", "four words at least")];

struct Site {
    cluster: TestCluster,
    admin: Visitor,
    operator: Visitor,
    tls: TlsServer,
    endpoint: TokenEndpoint,
    provider: SubmissionServer,
    chat: AlertReceiver,
}

impl Site {
    /// The state of a step, as a node that has not run its test reads it.
    fn state(&self, name: &str) -> String {
        let setup = self.cluster.own_ctl(1).json(&["status", "--setup"]);
        let step = setup["steps"].as_array().unwrap().iter().find(|step| step["name"] == name).unwrap();
        step["state"].as_str().unwrap().to_owned()
    }

    /// The form for Microsoft 365 with the endpoints of the mock. `changed` overrides its fields.
    fn microsoft(&self, who: &Visitor, step: &str, changed: &[(&str, &str)]) -> Page {
        let (host, url, ca) =
            (self.provider.addr(), self.endpoint.url(), std::fs::read_to_string(&self.tls.certificate).unwrap());
        let fields = [
            ("provider", "microsoft"),
            ("use", "all"),
            ("step", step),
            ("hosts", &host),
            ("token_url", &url),
            ("tls_ca", &ca),
            ("mailbox.tenant", "corp.example"),
            ("mailbox.user", "scan@corp.example"),
            ("mailbox.rewrites", "true"),
            ("mailbox.client_id", "app"),
            ("mailbox.secret", SECRET),
            ("mailbox.ends", "2099-12-14"),
        ];
        who.post("/change/new-route", &[changed, &fields].concat())
    }

    fn sign_in(&self, mut visitor: Visitor) -> (Visitor, String) {
        let page = visitor.submit("/sign-in", &[("user", "anna"), ("password", &password("anna"))]);
        (visitor, page.header("location").to_owned())
    }
}

#[test]
#[ignore = "extended: a quick test covers its subject"]
fn the_first_day_needs_no_shell() {
    needs!("curl", "openssl");
    let cluster = TestCluster::start_with(CONSOLE);
    let (admin, operator, tls) =
        (cluster.invited("anna", "admin"), cluster.invited("otto", "operator"), TlsServer::new(cluster.path()));
    let (endpoint, chat) = (TokenEndpoint::start(&tls), AlertReceiver::start(&tls));
    let provider = SubmissionServer::start(SocketAddr::from(([127, 0, 0, 1], 0)), &tls, &endpoint);
    let mut site = Site { cluster, admin, operator, tls, endpoint, provider, chat };
    claims! {
        site;
        a_cluster_without_a_route_leads_to_the_setup,
        a_failed_test_names_its_step_and_saves_nothing,
        all_mail_changes_the_route_in_use,
        a_stored_secret_stays_with_its_host,
        a_test_message_is_real_mail_with_a_limit,
        an_alert_counts_once_it_was_received,
        a_backup_causes_an_alert,
        declined_steps_end_the_setup,
        a_new_next_hop_gets_nothing_of_the_old,
        a_dead_node_is_replaced_by_the_line,
        keys_need_https_and_a_fresh_sign_in,
    }
}

fn a_cluster_without_a_route_leads_to_the_setup(site: &Site) {
    let ctl = &site.cluster.ctl;
    assert_eq!(site.sign_in(site.cluster.stranger(0)).1, "/");
    site.admin.post("/change/delete-route", &[("name", "default"), ("step", "confirm")]).has(200, &["is deleted"]);
    assert_eq!(site.sign_in(site.cluster.stranger(0)).1, "/setup");
    site.admin.get("/setup").has(200, &["No postmaster is set", "2 of 9 steps"]);
    site.admin.post("/setup/basics", &[("time_zone", "UTC"), ("postmaster", "it@corp.example")]).has(303, &[]);
    site.admin.get("/setup").has(200, &["Next, choose and test where mail goes", "3 of 9 steps"]);
    site.admin.get("/").has(200, &["Set up this cluster", "Setup3 of 9"]);
    ctl.says("message test a@partner.example", 1, &["no route is for partner.example"]);

    ctl.says(&format!("route add '*' --to {}", site.cluster.sink_addr), 0, &[]);
    assert_eq!(site.state("route"), "open");
    send(site.cluster.smtp, ["127.0.31.7", "mfp"], ["scan@corp.example", "a@partner.example"], "Scan");
    until(START, "a delivery is evidence", || (site.state("route") == "done").then_some(()));

    // It passes its test, and refuses each message.
    let refusing = ScriptedHost::start(SocketAddr::from(([127, 0, 0, 1], 0)), |line| {
        (line == ".").then_some("554 5.6.0 The content is refused")
    });
    ctl.says(&format!("route set default --to {}", refusing.addr), 0, &[]);
    ctl.says("route test a@partner.example --connect", 0, &[]);
    assert_eq!(site.state("route"), "done");
    send(site.cluster.smtp, ["127.0.31.7", "mfp"], ["scan@corp.example", "a@partner.example"], "Refused");
    until(START, "a failure is evidence, too", || (site.state("route") == "open").then_some(()));
    ctl.says(&format!("route set default --to {}", site.cluster.sink_addr), 0, &[]);
    send(site.cluster.smtp, ["127.0.31.7", "mfp"], ["scan@corp.example", "a@partner.example"], "Scan");
    until(START, "mail leaves again", || (site.state("route") == "done").then_some(()));
}

fn a_failed_test_names_its_step_and_saves_nothing(site: &Site) {
    site.microsoft(&site.operator, "test", &[]).has(403, &[]);
    site.microsoft(&site.operator, "review", &[]).has(403, &[]);
    site.microsoft(&site.admin, "test", &[("mailbox.secret", "")]).has(200, &["secret or key is missing"]);
    assert_eq!(site.endpoint.requests().len(), 0);
    site.microsoft(&site.admin, "test", &[("tls_ca", "")]).has(200, &["Token failed on n1, n2, n3", "Check step 2"]);

    site.provider.behave(Manners { refusal: Some("535 5.7.3 <img/src=x/id=hostile>"), ..Manners::default() });
    let page = site.microsoft(&site.admin, "test", &[("mailbox.object_id", MARKUP)]);
    page.has(200, &["Login failed on n1\n", "Repeat step 3", "id=hostile", "-AppId app", "-ObjectId OBJECT_ID"]);
    assert!(!page.body.contains("<img") && !page.all("data-\\w+=\"([^\"]*)").concat().contains("client-secret"));
    site.provider.behave(Manners::default());
    site.cluster.ctl.says("route show default", 0, &[&site.cluster.sink_addr.to_string()]);
    assert_eq!(site.state("route"), "done", "the test was about other settings");
}

fn all_mail_changes_the_route_in_use(site: &Site) {
    let ctl = &site.cluster.ctl;
    site.microsoft(&site.admin, "confirm", &[("seen", "1")]).has(409, &["after you opened this form"]);
    let review = site.microsoft(&site.admin, "review", &[("name", "m365")]);
    let command = review.has(200, &["All 3 nodes passed", "Change route default"]).commands().remove(0);
    site.provider.behave(Manners { refusal: Some("535 5.7.3 Wrong"), ..Manners::default() });
    site.microsoft(&site.admin, "confirm", &[("mailbox.secret", "wrong")]).has(200, &["is changed"]);
    site.provider.behave(Manners::default());
    assert_eq!(site.state("route"), "open");

    // The printed command saves what the review has tested.
    let file = site.cluster.path().join("secret");
    std::fs::write(&file, SECRET).unwrap();
    let command =
        command.replacen("FILE", file.to_str().unwrap(), 1).replace("FILE", site.tls.certificate.to_str().unwrap());
    ctl.says(&command, 0, &[]);
    assert_eq!(site.state("route"), "done");
    let routes = ctl.json(&["route", "list"])["routes"].take();
    assert!(routes[0]["recipients_per_day_total"] == 10_000 && routes[1].is_null(), "{routes}");
    let trail = ctl.says("audit --action 'route test' -o csv", 0, &["anna", "unsaved", "failed"]);
    assert!(!trail.contains(SECRET) && site.provider.seen().messages.is_empty());
}

fn a_stored_secret_stays_with_its_host(site: &Site) {
    let (ctl, other) = (&site.cluster.ctl, TokenEndpoint::start(&site.tls));
    ctl.says("route set default --test", 0, &["n3", "nothing was saved"]);
    site.operator.post("/routes/test", &[("recipient", "a@partner.example")]).has(200, &["default works"]);
    let said = ctl.line(&format!("route set default --oauth-token-url {} --test", other.url())).1;
    assert!(said.contains("PH-AUTH-011") && other.requests().is_empty(), "{said}");
    let edit = |secret| {
        site.admin.post(
            "/change/edit-route",
            &[("name", "default"), ("hosts", "127.0.0.1:1"), ("secret", secret), ("step", "review")],
        )
    };
    edit("").has(400, &["PH-AUTH-011"]);
    edit("another").has(200, &["The test failed on n1", "connection refused", "Back to the form"]);

    let unchecked =
        [("name", "default"), ("set.tls", "required"), ("tls_ca", ""), ("secret", SECRET), ("step", "review")];
    site.admin.post("/change/edit-route", &unchecked).has(200, &["The test failed on n1, n2, n3"]);

    let mistyped = [("name", "default"), ("secret", "another"), ("try", "a@b@partner.example"), ("step", "review")];
    site.admin.post("/change/edit-route", &mistyped).has(200, &["The change is not tested", "a@b@partner.example"]);

    let new_secret = [("name", "default"), ("secret", "mistyped"), ("step", "review")];
    site.endpoint.refuse("invalid_client", "Invalid client secret");
    site.admin.post("/change/route-secret", &new_secret).has(200, &["The test failed", "Invalid client secret"]);
    site.endpoint.answer(Answers::Token { expires_in: Some(3600) });
    site.admin.post("/change/route-secret", &new_secret).has(200, &["Every node passed the test"]);
}

fn a_test_message_is_real_mail_with_a_limit(site: &Site) {
    let test = |to| site.operator.post("/setup/test-message", &[("recipient", to)]);
    site.cluster.ctl.says("dkim add corp.example", 0, &[]);
    for wrong in ["a@partner.example, b@partner.example", "a@partner.example\r\nBcc: b@partner.example", MARKUP] {
        assert!(!test(wrong).has(400, &["not a mail address"]).body.contains("<img"));
    }
    refusing_route(&site.cluster, "busy.example", "451 4.7.500 Server busy");
    test("it@busy.example").has(303, &[]);
    site.cluster.ctl.until_it_says("queue shape --by route", "451");
    site.admin.get("/setup").has(200, &["not delivered yet", "Server busy"]);
    assert_eq!(site.state("test_message"), "open");
    let file = site.admin.get("/routes?csv=routes.csv").body.replace('"', "");
    assert!(
        file.lines().any(|row| row.starts_with("busy") && row.contains("wait,1,") && row.contains("Server busy")),
        "{file}"
    );

    test("it@partner.example").has(303, &[]);
    until(START, "its delivery", || (site.state("test_message") == "done").then_some(()));
    site.admin.get("/setup").has(200, &["Mail goes out.", &format!("{} accepted it", site.provider.addr())]);
    let message = &site.provider.seen().messages[0];
    assert!(
        ["DKIM-Signature", "<scan@corp.example>", "Subject: Test message"].iter().all(|part| message.contains(part)),
        "{message}"
    );
    assert!((0..6).any(|_| {
        site.cluster.own_ctl(0).line("message test it@partner.example").1.contains("5 test messages a minute")
    }));
}

fn an_alert_counts_once_it_was_received(site: &Site) {
    let (ctl, file) = (&site.cluster.ctl, site.cluster.path().join("url"));
    std::fs::write(&file, site.chat.url()).unwrap();
    let add = format!("alert add chat --url-file {} --tls-ca-file {}", file.display(), site.tls.certificate.display());
    ctl.says(&format!("{add} --format slack --test"), 0, &[]);
    assert_eq!(site.chat.alerts("test", "test").len(), 3);
    ctl.says(&add, 0, &[]);
    assert_eq!(site.state("alerts"), "open");
    ctl.says("alert set chat --format slack", 0, &[]);
    assert_eq!(site.state("alerts"), "done");
}

fn a_backup_causes_an_alert(site: &Site) {
    site.operator.post("/backup/download", &PASSPHRASE).has(403, &[]);
    site.admin.post("/backup/download", &PASSPHRASE[..1]).has(400, &["passphrases differ"]);
    assert_eq!(site.state("backup"), "open");
    let file = site.admin.post("/backup/download", &PASSPHRASE);
    assert!(file.header("content-disposition").contains(".backup") && file.body.len() > 1000, "{}", file.head);
    let alerts = site.chat.alerts("backup_taken", "notice");
    assert!(alerts.len() == 1 && alerts[0]["text"].as_str().unwrap().contains("anna"), "{alerts:?}");
    assert_eq!(site.state("backup"), "done");

    let daily = [("daily", "yes")];
    site.operator.post("/backup/download", &daily).has(403, &[]);
    site.admin.post("/backup/download", &daily).has(404, &["no daily backup"]);
    let phrase = site.cluster.path().join("daily");
    std::fs::write(&phrase, PASSPHRASE[0].1).unwrap();
    site.cluster.ctl.says(&format!("backup daily --passphrase-file {}", phrase.display()), 0, &[]);
    let file = until(std::time::Duration::from_secs(60), "there is a daily backup", || {
        Some(site.admin.post("/backup/download", &daily)).filter(|page| page.status == 200)
    });
    assert!(file.body.starts_with("PHBK") && site.chat.alerts("backup_taken", "notice").len() == 2, "{}", file.head);
}

fn declined_steps_end_the_setup(site: &Site) {
    let decline = |name| site.admin.post("/change/setup-step", &[("name", name), ("step", "confirm")]);
    assert!(!decline(MARKUP).has(400, &[]).body.contains("<img"));
    for name in ["certificate", "directory"] {
        site.cluster.ctl.says("status --setup", 1, &[]);
        decline(name).has(200, &["is left out"]);
    }
    site.cluster.ctl.says("status --setup", 0, &["declined"]);
    site.admin.get("/setup").has(200, &["The setup is finished", "7 of 7"]);
    assert!(!site.admin.get("/").body.contains("href=\"/setup\""));
}

fn a_new_next_hop_gets_nothing_of_the_old(site: &Site) {
    let (ctl, sink) = (&site.cluster.ctl, site.cluster.sink_addr.to_string());
    let fields = [("use", "all"), ("hosts", &sink), ("tls", "opportunistic"), ("tls_ca", ""), ("step", "confirm")];
    let command = site.admin.post("/change/new-route", &fields).has(200, &["is changed"]).commands().remove(0);
    let route = ctl.says("route show default -o json", 0, &[&sink]);
    assert!(!["scan@", "10000", "CERTIFICATE"].iter().any(|old| route.contains(old)), "{route}");
    ctl.says(&command, 0, &[]);
}

fn a_dead_node_is_replaced_by_the_line(site: &mut Site) {
    let replace = |who: &Visitor, step| who.post(ADD_MACHINE, &[("replaces", "n3"), ("step", step)]);
    let offered = |admin: &Visitor| admin.get("/nodes").all("add-machine.replaces=(\\w+)");
    assert!(offered(&site.admin).is_empty());
    replace(&site.admin, "confirm").has(409, &["n3 answers"]);
    site.cluster.kill_node(2);
    until(START, "the button", || (offered(&site.admin) == ["n3"]).then_some(()));
    site.cluster.own_ctl(0).ok(&["settings", "set", "time_zone=Europe/Berlin"]);
    replace(&site.operator, "confirm").has(403, &[]);
    assert!(!replace(&site.admin, "review").has(200, &["removes n3 for good"]).body.contains("PHJ1"));
    let result = replace(&site.admin, "confirm");
    let token =
        result.has(200, &["sudo posthouse setup --join --replaces n3"]).all("data-copy=\"(PHJ1-[^\"]*)").remove(0);
    assert_eq!(site.chat.alerts("join_token_created", "notice").len(), 1);

    let dir = site.cluster.nodes[2].dir.clone();
    std::fs::remove_dir_all(dir.join("data")).unwrap();
    std::fs::remove_file(dir.join("node.sock")).unwrap();
    site.cluster.restart_node(2);
    until(START, "its socket", || dir.join("node.sock").exists().then_some(()));
    site.cluster.own_ctl(2).says(&format!("node add --token {token} --replaces n3"), 0, &[]);
    site.cluster.wait_healthy();
}

fn keys_need_https_and_a_fresh_sign_in(site: &mut Site) {
    let restart = |cluster: &mut TestCluster, node: usize| {
        cluster.kill_node(node);
        cluster.restart_node(node);
        until(START, "its console listens", || std::net::TcpStream::connect(cluster.nodes[node].console).ok());
        until(START, "it is ready", || (cluster.node_page(node, "/readyz").0 == 200).then_some(()));
    };
    let file = site.cluster.path().join("n2/node.toml");
    std::fs::write(&file, std::fs::read_to_string(&file).unwrap().replace("[console]", "[console]\ntls = false"))
        .unwrap();
    restart(&mut site.cluster, 1);
    let mut plain = site.cluster.stranger(1);
    plain.origin = plain.origin.replace("https", "http");
    site.sign_in(plain.clone()).0.post(ADD_MACHINE, &[("step", "confirm")]).has(403, &["only over HTTPS"]);
    site.sign_in(plain).0.post("/backup/download", &PASSPHRASE).has(403, &["only over HTTPS"]);

    site.cluster.nodes[2].under =
        at_time(site.cluster.path(), jiff::Timestamp::now() + jiff::SignedDuration::from_mins(11));
    restart(&mut site.cluster, 2);
    site.admin.at(&site.cluster, 2).post("/backup/download", &PASSPHRASE).has(403, &["PH-AUTH-012", "Sign in again"]);
    site.admin
        .at(&site.cluster, 2)
        .post(ADD_MACHINE, &[("step", "confirm")])
        .has(403, &["PH-AUTH-012", "Sign in again"]);
    let (old, fresh) = (site.admin.at(&site.cluster, 2), site.sign_in(site.cluster.stranger(2)).0);
    let apply = |who: &Visitor, change: &str, fields: &[(&str, &str)]| {
        who.post(&format!("/change/{change}"), &[fields, &[("step", "confirm")]].concat())
    };
    let to_keys: [(&str, &[(&str, &str)]); 6] = [
        ("new-token", &[("name", "script"), ("role", "admin")]),
        ("invite", &[("name", "friend"), ("role", "admin")]),
        ("invite", &[("name", "anna")]),
        ("role", &[("name", "otto"), ("role", "admin")]),
        ("settings", &[("set.oidc_issuer", "https://127.0.0.1:1")]),
        ("settings", &[("set.console_url", "https://other.example")]),
    ];
    for (change, fields) in to_keys {
        apply(&old, change, fields).has(403, &["PH-AUTH-012", "Sign in again"]);
        apply(&fresh, change, fields).has(200, &["Continue"]);
    }
    let undone = super::site::last_change(&site.cluster.ctl).to_string();
    apply(&old, "undo", &[("revision", &undone)]).has(403, &["PH-AUTH-012"]);
    apply(&old, "new-token", &[("name", "monitoring"), ("role", "viewer")]).has(200, &["is created"]);
    assert_eq!(fresh.post("/backup/download", &PASSPHRASE).status, 200);
    apply(&old, "remove-alert", &[("name", "chat")]).has(200, &["is removed"]);
    assert_eq!(site.chat.alerts("alert_changed", "notice").len(), 1);
}
