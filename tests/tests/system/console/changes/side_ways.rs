//! What people do beside the straight path: a way back, a reload, a second person, a pasted text.

use std::net::{SocketAddr, TcpListener};

use posthouse_tests::clients::visitor::{CONSOLE, Page, Visitor, password};
use posthouse_tests::cluster::START;
use posthouse_tests::servers::scripted_host::ScriptedHost;
use posthouse_tests::servers::tls_server::TlsServer;
use posthouse_tests::{NextHop, TestCluster, claims, free_port, needs, until};

use crate::console::site::{borrowed, refusing_route, send, send_on, session, token};

const DEVICE: [&str; 2] = ["127.0.31.7", "mfp"];

struct Site {
    cluster: TestCluster,
    admin: Visitor,
}

#[test]
fn the_console_does_what_its_review_shows() {
    needs!("curl", "openssl");
    let cluster = TestCluster::one_node_with(CONSOLE);
    let mut site = Site { admin: cluster.invited("anna", "admin"), cluster };
    claims! {
        site;
        a_leaked_password_ends,
        nothing_is_changed_without_a_review,
        an_invitation_can_be_sent_twice,
        a_conflict_keeps_both_changes,
        a_conflict_keeps_both_ticks,
        the_way_back_keeps_a_secret,
        a_cleared_login_is_tested,
        a_review_of_a_route_tries_a_recipient,
        each_smart_host_has_a_result,
        an_undo_releases_only_what_was_held,
        a_change_during_a_delivery_may_be_too_late,
        a_message_is_summed_up_by_its_recipients,
        a_failed_message_goes_to_a_corrected_address,
        pasted_texts_are_found,
        a_certificate_for_clients_cannot_serve,
        a_new_dkim_key_signs_without_the_old_key,
        pages_show_the_present_state,
        a_device_has_the_card_of_its_new_login,
        pages_use_the_words_of_people,
    }
}

impl Site {
    #[track_caller]
    fn click(&self, page: &Page, label: &str) -> Page {
        let links = page.all(&format!("href=\"([^\"]*)\">{label}<"));
        self.admin.get(links.first().unwrap_or_else(|| panic!("no {label} in {}", page.text())))
    }

    fn scan(&self, to: &str, subject: &str) {
        assert!(send(self.cluster.smtp, DEVICE, ["scan@corp.example", to], subject).starts_with("250"));
    }

    /// The page of the newest message to this address, when it has this text.
    fn message(&self, to: &str, text: &str) -> Page {
        let page = || self.admin.get(&format!("/messages?recipient={to}"));
        until(START, text, || Some(page()).filter(|page| page.text().contains(text)))
    }

    fn count(&self, line: &str) -> usize {
        self.cluster.ctl.json(&Vec::from_iter(line.split(' ')))["messages"].as_array().unwrap().len()
    }
}

fn a_leaked_password_ends(site: &Site) {
    let ben = site.cluster.invited("ben", "viewer");
    let review = site.admin.get("/change/invite?name=ben&step=review");
    let review = site.click(&review, "It has leaked: end the old password at once");
    site.admin.press(&review, "confirm", &[]).has(200, &["is invited"]);
    ben.get("/").has(303, &[]);
    assert_ne!(
        site.cluster.stranger(0).post("/sign-in", &[("user", "ben"), ("password", &password("ben"))]).status,
        303
    );
}

fn nothing_is_changed_without_a_review(site: &Site) {
    let fields = [("name", "unseen.example"), ("step", "confirm")];
    let review = site.admin.post_once("/change/add-domain", &fields);
    review.has(200, &["Review: Accept unseen.example"]);
    site.admin.press(&review, "confirm", &[("name", "other.example")]).has(409, &["differs from its review"]);
    let domains = site.cluster.ctl.ok(&["domain", "list"]);
    assert!(!domains.contains("unseen") && !domains.contains("other"), "{domains}");
}

fn an_invitation_can_be_sent_twice(site: &Site) {
    let (link, stranger) = (site.cluster.link("user invite cleo --role viewer"), site.cluster.stranger(0));
    let chosen = password("cleo");
    let submit = |form: &Page| {
        let typed = [("link", link.as_str()), ("password", &chosen), ("again", &chosen)];
        stranger.post("/invitation", &[&typed, &borrowed(&form.untouched())[..]].concat())
    };
    let form = stranger.get("/invitation");
    let (first, second) = (submit(&form), submit(&form));
    assert_eq!(first.has(303, &[]).header("set-cookie"), second.has(303, &[]).header("set-cookie"));
    assert_ne!(submit(&stranger.get("/invitation")).status, 303, "the link works once");
}

fn a_conflict_keeps_both_changes(site: &Site) {
    let ctl = &site.cluster.ctl;
    let form = site.admin.get("/change/edit-connector?name=printers");
    ctl.says("connector set printers --max-message-size 7MB --tls off", 0, &[]);
    let form = site.admin.press(&form, "review", &[("recipients_per_hour", "777")]);
    form.has(409, &["Another person has changed this"]);
    site.admin.press(&site.admin.press(&form, "review", &[]), "confirm", &[]).has(200, &["is changed"]);
    let connector = ctl.json(&["connector", "show", "printers"]);
    assert_eq!([&connector["max_message_size"], &connector["recipients_per_hour"]], [7 << 20, 777]);
    ctl.says("explain ip 127.0.31.7 --tls", 1, &["TLS is not offered"]);
}

fn a_conflict_keeps_both_ticks(site: &Site) {
    let ctl = &site.cluster.ctl;
    let form = site.admin.get("/change/edit-login?user=scanner@corp.example");
    let boxes = form.all("type=\"checkbox\" name=\"set.connectors\" value=\"([^\"]*)");
    ctl.says(&format!("credential set scanner@corp.example --connector {} --yes", boxes[0]), 0, &[]);
    let form = site.admin.press(&form, "review", &[("set.connectors", &boxes[1]), ("set.connectors", "")]);
    assert_eq!(form.all("name=\"set.connectors\" value=\"([^\"]*)\" checked"), boxes[..2]);
}

fn a_cleared_login_is_tested(site: &Site) {
    site.cluster.ctl.says("route add login.example --name login --to localhost:1 --fqdn relay.corp.example", 0, &[]);
    let review = site.admin.press(&site.admin.get("/change/edit-route?name=login"), "review", &[("set.fqdn", "")]);
    review.has(200, &["The test failed"]);
}

fn the_way_back_keeps_a_secret(site: &Site) {
    site.cluster.ctl.says("route add back.example --name back --to localhost:1", 0, &[]);
    let typed = [("set.auth_user", "relay"), ("secret", "a-new-secret")];
    let review = site.admin.press(&site.admin.get("/change/edit-route?name=back"), "review", &typed);
    let address = review.all("data-address=\"([^\"]*)").concat();
    assert!(!address.contains("a-new-secret"));
    let reloaded = site.admin.get(&address);
    assert!(reloaded.has(200, &["Type it again"]).all("(<input [^>]*name=\"secret\"[^>]*)")[0].contains("required"));
    let review =
        site.admin.press(&site.admin.press(&review, "form", &[]), "review", &[("set.rate_per_minute_total", "9")]);
    assert!(review.has(200, &["The test failed"]).commands()[0].contains("--auth-password-stdin"));

    let review =
        site.admin.press(&site.admin.get("/change/edit-route?name=back"), "review", &[("hosts", "localhost:2")]);
    let reloaded = site.admin.get(&review.all("data-address=\"([^\"]*)")[0]);
    assert!(!reloaded.has(200, &["The change is not tested"]).body.contains("answer good"));
}

fn a_review_of_a_route_tries_a_recipient(site: &Site) {
    let refusing = ScriptedHost::start(SocketAddr::from(([127, 0, 0, 1], 0)), |line| {
        line.starts_with("RCPT").then_some("550 5.1.1 No such user")
    });
    let hosts = refusing.addr.to_string();
    let edit = site.admin.press(&site.admin.get("/change/edit-route?name=back"), "review", &[("hosts", &hosts)]);
    edit.has(200, &["The test failed", "postmaster@back.example", "messages would fail"]);
    let typed =
        [("use", "some"), ("domains", "new.example"), ("hosts", &hosts), ("tls", "off"), ("try", "new.example")];
    let new = site.admin.press(&site.admin.get("/change/new-route?provider=other"), "review", &typed);
    new.has(200, &["The test failed", "messages would fail"]);
}

fn each_smart_host_has_a_result(site: &Site) {
    let address = SocketAddr::from(([127, 0, 0, 1], free_port()));
    let _next_hop = NextHop::start(address);
    let hosts = format!("127.0.0.1:1, {address}");
    let review = site.admin.press(&site.admin.get("/change/edit-route?name=back"), "review", &[("hosts", &hosts)]);
    let lines = |tone: &str| review.all(&format!("(?s)<li class=\"{tone}\">(.*?)</li>")).concat();
    assert!(lines("bad").contains("127.0.0.1:1") && lines("good").contains(&address.to_string()), "{}", review.text());
    review.has(200, &["the smart hosts that have passed"]);
}

fn an_undo_releases_only_what_was_held(site: &Site) {
    let _next_hop = refusing_route(&site.cluster, "slow.example", "451 4.3.0 Later");
    ["a", "b", "c"].iter().for_each(|name| site.scan(&format!("{name}@slow.example"), "Scan"));
    until(START, "three attempts", || (site.count("queue list --state retry") == 3).then_some(()));
    site.cluster.ctl.says("queue hold --recipient a@slow.example", 0, &[]);
    let held = site.admin.press(&site.admin.get("/change/queue?verb=hold&domain=slow.example"), "confirm", &[]);
    site.admin.press(&site.click(&held, "Undo"), "confirm", &[]).has(200, &["2 messages released"]);
    assert_eq!(site.count("queue list --state held"), 1);
    site.click(&site.admin.get("/queue"), "Retry all").has(200, &["queue retry --all"]);
}

fn a_change_during_a_delivery_may_be_too_late(site: &Site) {
    let silent = TcpListener::bind("127.0.0.1:0").unwrap();
    site.cluster.ctl.says(&format!("route add silent.example --to {}", silent.local_addr().unwrap()), 0, &[]);
    (0..4).for_each(|_| site.scan("a@silent.example", "Scan"));
    let _connection = silent.accept().unwrap();
    site.cluster.ctl.until_it_says("queue hold --domain silent.example --dry-run", "may be too late");
    site.admin.get("/queue").has(200, &["most for silent.example"]);
    let review = site.admin.get("/change/queue?verb=delete&domain=silent.example");
    site.admin.press(&review, "confirm", &[]).has(200, &["may be too late"]);
}

fn a_message_is_summed_up_by_its_recipients(site: &Site) {
    let _closed = refusing_route(&site.cluster, "closed.example", "550 5.1.1 No such user");
    let _full = refusing_route(&site.cluster, "full.example", "452 4.2.2 Full");
    let to = ["a@corp.example", "b@closed.example", "c@full.example", "d@full.example"];
    send_on(&mut session(site.cluster.smtp, DEVICE, None), "scan@corp.example", &to, "Mixed");
    let page = site.message("c@full.example", "It failed for b@closed.example");
    assert!(!page.text().contains("no need to send it again"));
    site.cluster.ctl.until_it_says("queue list --domain full.example --state retry", "452");
    site.cluster.ctl.says("queue delete --recipient d@full.example --reason typo --yes", 0, &[]);
    site.message("c@full.example", "It was deleted for d@full.example");
}

fn a_failed_message_goes_to_a_corrected_address(site: &Site) {
    let _next_hop = refusing_route(&site.cluster, "typo.example", "550 5.1.1 No such user");
    let _closed = refusing_route(&site.cluster, "shut.example", "550 5.2.1 Mailbox disabled");
    let to = ["jhon@typo.example", "mary@shut.example"];
    send_on(&mut session(site.cluster.smtp, DEVICE, None), "scan@corp.example", &to, "For John");
    let page = site.message("jhon@typo.example", "It is kept");
    page.has(200, &["It failed for jhon@typo.example: ", "It failed for mary@shut.example: "]);
    let form = site.click(&page, "Send to another address");
    let typed = [("recipient", "jhon@typo.example"), ("deliver-to", "John Doe <john@corp.example>; ")];
    let review = site.admin.press(&form, "review", &typed);
    site.admin.press(&review, "confirm", &[]).has(200, &["1 message sent again"]);
    site.message("john@corp.example", "Delivered to john@corp.example");
    let old = site.message("jhon@typo.example", "It is kept for the others");
    let made = old.all("href=\"([^\"]*)\">Open that message").pop().unwrap();
    site.admin.get(&made).has(200, &["Delivered to john@corp.example"]);
}

fn pasted_texts_are_found(site: &Site) {
    site.scan("maria.lopez@partner.example", "Contract Meier");
    site.scan("jp@partner.example", "=?ISO-2022-JP?B?GyRCQEE1YT1xGyhC?=");
    site.message("maria.lopez@partner.example", "Delivered to");
    let refused = send(site.cluster.smtp, ["127.0.44.18", "hall"], ["scan@corp.example", "a@partner.example"], "Scan");
    site.cluster.ctl.until_it_says("session refused", "127.0.44.18");
    assert!(refused.contains("Unable to relay"), "{refused}");
    for (path, text, found) in [
        ("/search?q", "Maria Lopez <maria.lopez@partner.example> contract", "is in 1 message"),
        ("/search?q", "\"Contract Meier\"", "is in 1 message"),
        ("/search?q", "Unable to relay", "refused mail"),
        ("/search?q", "請求書", "is in 1 message"),
        ("/messages?subject", "meier contract", "Delivered to maria"),
        ("/messages?recipient", "Maria Lopez", "Delivered to maria"),
        ("/messages?recipient", "Maria Lopez <maria.lopez@partner.example>;", "Delivered to maria"),
    ] {
        let encoded: String = text.bytes().map(|byte| format!("%{byte:02X}")).collect();
        site.admin.get(&format!("{path}={encoded}")).has(200, &[found]);
    }
    let whole = site.admin.get("/search?q=maria.lopez@partner.example;");
    assert_eq!(whole.header("location"), "/messages?address=maria.lopez%40partner.example&since=7d");
}

fn a_certificate_for_clients_cannot_serve(site: &Site) {
    let [certificate, key] = ["client.pem", "client.key"].map(|name| site.cluster.path().join(name));
    let words = "req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -subj /CN=client.site.example \
                 -addext subjectAltName=DNS:client.site.example -addext extendedKeyUsage=clientAuth";
    let mut openssl = std::process::Command::new("openssl");
    openssl.args(words.split_whitespace()).arg("-out").arg(&certificate).arg("-keyout").arg(&key);
    assert!(openssl.output().unwrap().status.success());
    let files = format!("--cert {} --key {}", certificate.display(), key.display());
    site.cluster.ctl.says(&format!("tls import default {files}"), 8, &["lacks serverAuth"]);
    site.cluster.ctl.says(&format!("tls import of-a-route {files}"), 0, &[]);
    site.cluster.ctl.says("tls delete of-a-route --yes", 0, &[]);

    let wildcard = TlsServer::named(site.cluster.path(), &["*.site.example"], None);
    let [certificate, key] = [wildcard.certificate, wildcard.key].map(|file| file.display().to_string());
    site.cluster.ctl.ok(&["tls", "import", "wildcard", "--cert", &certificate, "--key", &key]);
    site.cluster.ctl.says(&format!("tls import of-a-route {files}"), 8, &["lacks serverAuth"]);
}

fn a_new_dkim_key_signs_without_the_old_key(site: &Site) {
    for line in ["add corp.example --selector old", "rotate corp.example --selector new"] {
        site.cluster.ctl.says(&format!("dkim {line} --algorithm ed25519"), 0, &[]);
    }
    site.cluster.ctl.says("dkim delete corp.example --selector old --yes", 0, &[]);
    let review =
        site.admin.press(&site.click(&site.admin.get("/dkim"), "Sign with it"), "review", &[("force", "true")]);
    site.admin.press(&review, "confirm", &[]).has(200, &["is signed with its new key"]);
}

fn pages_show_the_present_state(site: &Site) {
    let (ctl, admin) = (&site.cluster.ctl, &site.admin);
    ctl.says("connector create hall --template anonymous-relay --from 127.0.50.1", 0, &[]);
    ctl.says("route add hall.example --name of-hall --connectors hall --to localhost:1", 0, &[]);
    admin.get("/change/delete-connector?name=hall").has(200, &["of-hall"]);
    site.admin
        .press(&site.click(&admin.get("/connector?name=hall"), "Disable"), "confirm", &[])
        .has(200, &["is changed"]);
    assert!(!admin.get("/connector?name=hall").has(200, &["It is disabled"]).text().contains("may send"));

    let typed = [("address", "127.000.050.010"), ("note", "Plotter"), ("expires", "7d"), ("connector", "printers")];
    let review = site.admin.press(&admin.get("/change/allow"), "review", &typed);
    site.admin.press(&review, "confirm", &[]).has(200, &["127.0.50.10 is allowed", "Allowed until"]);
    ctl.says("credential set scanner@corp.example --enabled false --yes", 0, &[]);
    admin.get("/devices/card?user=scanner@corp.example").has(200, &["This login is disabled"]);
    ctl.says("history list --object credential/scanner@corp.example", 0, &["changed the state (disabled) of"]);
    ctl.says("credential rotate scanner@corp.example --generate --yes", 0, &[]);
    ctl.says("history list --limit 1", 0, &["changed the passwords (1 new, 0 ended) of"]);

    ctl.says("user invite dora --role admin", 0, &[]);
    ctl.says("history list --object user/dora", 0, &["added user dora", "invited"]);
    ctl.says("cluster join-token create", 0, &[]);
    admin.get("/people").has(200, &["Has no password", "an invitation is open until", "Join tokens"]);
}

fn a_device_has_the_card_of_its_new_login(site: &Site) {
    let page = site.admin.get("/devices?address=127.0.44.18");
    let form = site.click(&page, "Give it a login instead");
    site.admin
        .press(&site.admin.press(&form, "review", &[("user", "hall@corp.example")]), "confirm", &[])
        .has(200, &["created"]);
    site.admin.get("/devices/card?address=127.0.44.18").has(200, &["User name\nhall@corp.example"]);
}

fn pages_use_the_words_of_people(site: &Site) {
    let (ctl, admin) = (&site.cluster.ctl, &site.admin);
    let review = admin.get("/change/add-ranges?connector=printers&ranges=127.0.50.10+%23+hall&expires=90d&step=review");
    assert!(!review.has(200, &["expires at: ", "behind # is not kept"]).text().contains(" ms"));
    token(&site.cluster, "graphs", "viewer");
    admin.get("/change/remove-user?name=graphs").has(200, &["Remove token graphs"]);
    admin.get("/people?find=dora").has(200, &["1 found"]);
    admin.get("/audit?action=search").has(200, &["message trace"]);

    let fields = [("name", "o'brien@corp.example"), ("role", "viewer"), ("step", "confirm")];
    let command = admin.post("/change/invite", &fields).has(200, &["is invited"]).commands().remove(0);
    ctl.says(&command, 0, &["o'brien@corp.example"]);
}
