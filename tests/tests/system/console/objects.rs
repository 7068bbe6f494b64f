//! The pages of objects: their lists, the plain choices of a connector, and the buttons of warnings.
#![allow(clippy::unwrap_used, clippy::expect_used)]

use posthouse_tests::clients::visitor::{CONSOLE, Page, Visitor};
use posthouse_tests::cluster::START;
use posthouse_tests::servers::alert_receiver::AlertReceiver;
use posthouse_tests::servers::tls_server::TlsServer;
use posthouse_tests::{TestCluster, claims, needs, until};
use serde_json::json;

use super::site::{MARKUP, borrowed, last_change, send, untouched};

struct Site {
    cluster: TestCluster,
    admin: Visitor,
}

impl Site {
    fn scan(&self, source: &str, to: &str) -> String {
        send(self.cluster.nodes[0].smtp, [source, "mfp"], ["scan@corp.example", to], &format!("Scan for {to}"))
    }

    fn when_it_says(&self, path: &str, part: &str) -> Page {
        until(START, part, || Some(self.admin.get(path)).filter(|page| page.text().contains(part)))
    }

    /// Opens the review at this address, and confirms it.
    fn confirm(&self, address: &str, review_says: &str) -> Page {
        let fields = untouched(self.admin.get(address).has(200, &[review_says]));
        self.admin.post(address.split('?').next().unwrap(), &[borrowed(&fields), vec![("step", "confirm")]].concat())
    }

    /// Sends the whole form of the connector `hall`, with these controls changed.
    fn edit(&self, step: &str, changed: &[(&str, &str)]) -> Page {
        let mut fields = untouched(&self.admin.get("/change/edit-connector?name=hall"));
        fields.retain(|(name, _)| changed.iter().all(|(own, _)| own != name));
        self.admin.post("/change/edit-connector", &[&borrowed(&fields), changed, &[("step", step)]].concat())
    }
}

#[test]
#[ignore = "extended: a quick test covers its subject"]
fn objects_are_managed_without_a_shell() {
    needs!("curl", "openssl");
    let cluster = TestCluster::start_with(CONSOLE);
    let admin = cluster.invited("anna", "admin");
    let mut site = Site { cluster, admin };
    claims! {
        site;
        a_stricter_choice_names_whom_it_stops,
        plain_choices_change_only_their_settings,
        a_quota_has_buttons_for_its_client,
        an_allowed_device_raises_no_alarm,
        a_list_is_searched_sorted_and_exported,
        an_alert_is_tested_first_and_keeps_its_secret,
        a_new_token_works,
        hostile_text_stays_text_in_every_list,
        the_first_device_is_one_change,
        a_changed_route_gets_no_credit_for_old_mail,
    }
}

fn a_stricter_choice_names_whom_it_stops(site: &Site) {
    site.cluster.ctl.says("connector create hall --template anonymous-relay --from 127.0.50.0/28", 0, &[]);
    for (source, to) in
        [("127.0.50.1", "a@corp.example"), ("127.0.50.2", "a@partner.example"), ("127.0.31.7", "a@partner.example")]
    {
        assert!(site.scan(source, to).starts_with("250"));
    }
    site.when_it_says("/change/edit-connector?name=hall", "without TLS would stop 2 devices")
        .has(200, &["Only your domains would stop 1 device", "without a login would stop 2 devices"]);
    for (choice, stopped) in [
        (("relay", "internal"), &["127.0.50.2"][..]),
        (("relay", "none"), &["127.0.50.1", "127.0.50.2"]),
        (("set.require_tls", "true"), &["127.0.50.1", "127.0.50.2"]),
        (("max_message_size", "70MB"), &[]),
    ] {
        assert_eq!(site.edit("review", &[choice]).has(200, &[]).all(r"([\d.]+) \(mfp\)"), stopped, "{choice:?}");
    }
}

fn plain_choices_change_only_their_settings(site: &Site) {
    let stored = |name: &str| site.cluster.ctl.json(&["connector", "show", "hall"])[name].clone();
    for (choices, setting, expected) in [
        (&[("passwords", "true")][..], "auth_mechanism", json!(["tls", "basic_auth", "basic_auth_require_tls"])),
        (&[("clear_passwords", "true")], "auth_mechanism", json!(["tls", "basic_auth"])),
        (&[("passwords", "false")], "auth_mechanism", json!(["tls"])),
        (&[("port", "25"), ("port", "587")], "bindings", json!(["0.0.0.0:25", "[::]:25", "0.0.0.0:587", "[::]:587"])),
        (&[("relay", "internal")], "relay", json!("internal")),
        (&[("set.rights", "anonymous:bypass_message_size_limit"), ("set.rights", "")], "relay", json!("internal")),
        // Rights that fit no choice stay.
        (&[("recipients_per_day", "9")], "rights", json!(["anonymous:bypass_message_size_limit"])),
        (&[("recipients_per_day", "")], "recipients_per_day", json!(0)),
    ] {
        site.edit("confirm", choices).has(200, &["is changed"]);
        assert_eq!(stored(setting), expected, "{choices:?}");
    }
    let form = untouched(&site.admin.get("/change/edit-connector?name=hall"));
    assert!(borrowed(&form).contains(&("relay", "internal")), "{form:?}");
    site.edit("confirm", &[("max_message_size", "1MB"), ("set.max_message_size", "2MB")]).has(400, &["changed twice"]);
    let csv = site.admin.get("/connectors?csv=connectors.csv&find=submissions").body;
    assert!(csv.contains(",465,always,"), "{csv}");
}

fn a_quota_has_buttons_for_its_client(site: &Site) {
    let ctl = &site.cluster.ctl;
    ctl.says("connector create yard --template anonymous-relay --from 127.0.51.0/28 --recipients-per-hour 1", 0, &[]);
    for (number, source) in ["127.0.51.1", "127.0.51.1", "127.0.51.1", "127.0.51.2", "127.0.51.2"].iter().enumerate() {
        site.scan(source, &format!("q{number}@quota.example"));
    }
    site.when_it_says("/devices?address=127.0.51.1", "its new messages are held").has(200, &["Reset the quota"]);
    let overview = site.when_it_says("/", "3 messages are held");
    overview.has(200, &["127.0.51.1 has used the quota"]);
    assert_eq!(site.admin.get("/queue.csv?client-ip=127.0.51.1&state=held").body.lines().count(), 3);
    let button = |label: &str| overview.all(&format!("href=\"([^\"]*127.0.51.1[^\"]*)\">{label}<")).remove(0);
    site.confirm(&button("Release"), "This concerns 2 messages").has(200, &["2 messages released"]);
    site.cluster.message_with("Scan for q2@");
    site.confirm(&button("Reset the quota"), "This forgets").has(200, &["counts from 0 again"]);
    assert!(!ctl.says("quota list", 0, &["127.0.51.2"]).contains("127.0.51.1"));
    ctl.says("queue list --state held", 0, &["q4@quota.example"]);
}

fn an_allowed_device_raises_no_alarm(site: &Site) {
    for source in ["127.0.44.1", "127.0.44.2"] {
        assert!(site.scan(source, "a@partner.example").starts_with("550"));
    }
    site.when_it_says("/", "2 devices are refused");
    site.admin.get("/change/allow?step=review&address=127.0.44.1&note=Reception").has(400, &["No connector is chosen"]);
    site.confirm("/change/allow?step=review&address=127.0.44.1&note=Reception&connector=printers", "would accept")
        .has(200, &["Type this into 127.0.44.1"]);
    // This connector does not relay, so the device would still be refused.
    site.cluster.ctl.says("connector create office --template internal-only --from 127.0.44.2", 0, &[]);
    site.admin.get("/").has(200, &["1 device is refused"]);
    site.admin.get("/devices?state=all").has(200, &["Allowed; has not tried again"]);
    assert_eq!(site.admin.get("/devices.csv?state=refused").all(r"(127[\d.]+),"), ["127.0.44.2"]);
}

fn a_list_is_searched_sorted_and_exported(site: &Site) {
    let file = site.cluster.path().join("aliases");
    std::fs::write(
        &file,
        (10..70).map(|number| format!("user{number}: box{}@corp.example\n", 99 - number)).collect::<String>(),
    )
    .unwrap();
    site.cluster.ctl.ok(&["alias", "add", "--from-file", file.to_str().unwrap()]);
    let rows = |query: &str| site.admin.get(&format!("/aliases?{query}")).all("<th scope=\"row\"><bdi>(user\\d+)");
    assert_eq!([rows("").len(), rows("skip=50").len(), rows("skip=99").len()], [50, 10, 0]);
    assert_eq!([&rows("sort=Becomes")[0], &rows("sort=-Becomes")[0]], ["user69", "user10"]);
    assert_eq!(rows("find=BOX30"), ["user69"]);
    assert_eq!(site.admin.get("/aliases?csv=aliases.csv").body.lines().count(), 61);
    let form = untouched(&site.admin.get("/change/edit-alias?pattern=user10"));
    let edit =
        |to| site.admin.post("/change/edit-alias", &[vec![("step", "confirm"), ("to", to)], borrowed(&form)].concat());
    edit("discard").has(200, &["is saved", "--discard"]);
    edit("reject").has(409, &["Another person has changed this"]);
    site.confirm("/change/remove-alias?pattern=user10", "would accept").has(200, &["is removed"]);
    assert_eq!(rows("find=user10"), [""; 0]);
}

fn an_alert_is_tested_first_and_keeps_its_secret(site: &Site) {
    let tls = TlsServer::new(site.cluster.path());
    let (receiver, authority) = (AlertReceiver::start(&tls), std::fs::read_to_string(&tls.certificate).unwrap());
    let step = |step, url: &str| {
        site.admin
            .post("/change/new-alert", &[("step", step), ("name", "chat"), ("url_secret", url), ("tls_ca", &authority)])
    };
    assert!(
        !step("review", &format!("{}-wrong", receiver.url()))
            .has(200, &["The test failed", "404"])
            .text()
            .contains("would accept")
    );
    let review = step("review", &receiver.url());
    review.has(200, &["accepted a test from every node"]);
    assert!(!(review.all("data-address=\"([^\"]*)").concat() + &review.text()).contains("s3cret"));
    assert_eq!(site.cluster.ctl.json(&["alert", "list"])["alerts"], json!([]));
    step("confirm", &receiver.url()).has(200, &["is saved"]);
    site.admin.post("/alerts/test", &[("name", "chat")]).has(200, &["accepted a test from every node"]);
    for path in ["/alerts", "/change/edit-alert?name=chat", "/history", "/audit"] {
        assert!(!site.admin.get(path).has(200, &["chat"]).body.contains("s3cret"), "{path}");
    }
    // A link gets the form, because the review would connect.
    site.admin.get("/change/edit-alert?name=chat&step=review").has(200, &["Test and review"]);
    site.confirm("/change/remove-alert?name=chat", "no further warnings").has(200, &["is removed"]);
}

fn a_new_token_works(site: &Site) {
    let token = site
        .confirm("/change/new-token?step=review&name=watch&role=viewer", "would accept")
        .all("id=\"token\">([^<]*)");
    let bearer = format!("Authorization: Bearer {}", token[0]);
    let call = || site.cluster.stranger(0).request("/api/v1/ListDomains", &["-H", &bearer, "--json", "{}"]).status;
    assert_eq!(call(), 200);
    assert!(!site.admin.get("/tokens").has(200, &["watch"]).body.contains(&token[0]));
    site.confirm("/change/remove-user?name=watch", "cannot be undone");
    assert_eq!(call(), 401);
}

fn hostile_text_stays_text_in_every_list(site: &Site) {
    let (ctl, note) = (&site.cluster.ctl, &format!("={MARKUP}"));
    ctl.ok(&["credential", "set", "scanner@corp.example", "--note", note]);
    ctl.ok(&["connector", "set", "printers", "--comment", note]);
    ctl.ok(&["allowlist", "add", "printers", "127.0.30.1", "--note", note]);
    site.cluster.own_ctl(0).run(&["message", "trace", "--subject", note]);
    for path in ["/logins", "/connectors", "/change/edit-connector?name=printers", "/audit"] {
        assert!(!site.when_it_says(path, "<img/src=x/id=hostile>").body.contains("<img"), "{path}");
    }
    for (change, field) in
        [("new-alias", "pattern"), ("new-dkim-key", "domain"), ("new-token", "name"), ("add-domain", "name")]
    {
        let page = site
            .admin
            .post(&format!("/change/{change}"), &[("step", "review"), (field, note), ("to", note), ("role", "viewer")]);
        assert!(page.status < 500 && page.body.contains("&lt;img") && !page.body.contains("<img"), "{change}");
    }
    assert!(site.admin.get("/ranges.csv?name=printers").body.contains("127.0.30.1,\"'="));
}

fn the_first_device_is_one_change(site: &Site) {
    let ctl = &site.cluster.ctl;
    for name in ["printers", "hall", "yard", "office"] {
        ctl.ok(&["connector", "delete", name, "--yes"]);
    }
    let result = site.confirm("/change/allow?step=review&address=127.0.60.1&note=Plotter", "new connector devices");
    assert!(!result.has(200, &["is allowed"]).text().contains("listed already"));
    assert!(site.scan("127.0.60.1", "a@partner.example").starts_with("250"));
    site.confirm(&format!("/change/undo?revision={}", last_change(ctl)), "would stop 1 device")
        .has(200, &["is undone"]);
    assert!(site.scan("127.0.60.1", "a@partner.example").starts_with("550"));
}

fn a_changed_route_gets_no_credit_for_old_mail(site: &Site) {
    site.cluster.ctl.says("route set default --to 127.0.0.1:1", 0, &[]);
    assert!(!site.admin.get("/routes").has(200, &["Recipients in 24 hours"]).text().contains("Has delivered"));
}
