//! A change in the console is the change of the command that it shows, and an undo takes back only that change.
#![allow(clippy::unwrap_used, clippy::expect_used)]

mod judge;
mod later;
mod outside;
mod side_ways;

use posthouse_tests::clients::visitor::{CONSOLE, Page, Visitor};
use posthouse_tests::{TestCluster, claims, needs};
use serde_json::json;

use super::site::{MARKUP, borrowed, last_change, refusing_route, send, untouched};

struct Site {
    cluster: TestCluster,
    admin: Visitor,
}

impl Site {
    /// Each request goes to the next node.
    fn step(&self, step: &str, change: &str, fields: &[(&str, &str)]) -> Page {
        let node = ["form", "review", "confirm"].iter().position(|own| *own == step).unwrap();
        self.admin.at(&self.cluster, node).post(&format!("/change/{change}"), &[fields, &[("step", step)]].concat())
    }

    fn export(&self) -> String {
        let lines = self.cluster.ctl.ok(&["export"]);
        lines.lines().filter(|line| !line.starts_with('#') && !line.contains("revision")).collect::<Vec<_>>().join("\n")
    }
}

#[test]
#[ignore = "extended: a quick test covers its subject"]
fn the_console_and_its_commands_agree() {
    needs!("curl");
    let cluster = TestCluster::start_with(CONSOLE);
    let admin = cluster.invited("anna", "admin");
    let mut site = Site { cluster, admin };
    claims! {
        site;
        a_change_of_the_configuration_is_its_command,
        a_form_that_is_sent_as_it_came_changes_nothing,
        a_value_that_is_not_valid_is_named,
        an_undo_takes_back_one_change,
        every_page_has_commands_that_run,
        changes_of_authorities_are_not_undone,
    }
}

fn a_change_of_the_configuration_is_its_command(site: &Site) {
    let ctl = &site.cluster.ctl;
    // With its quotes, the note would be left out of the command.
    let note = format!("-3rd floor {}", MARKUP.replace(['"', '\''], ""));
    let all: [(&str, &[(&str, &str)]); 13] = [
        ("allow", &[("address", "127.0.44.1"), ("connector", "printers"), ("note", &note), ("ticket", "T 1")]),
        ("add-ranges", &[("connector", "printers"), ("ranges", "127.0.45.0/28\r\n127.0.46.1-127.0.46.9 # hall\r\n")]),
        (
            "new-connector",
            &[("name", "erp"), ("template", "app"), ("ranges", "127.0.47.1\n127.0.47.3"), ("comment", &note)],
        ),
        (
            "edit-connector",
            &[
                ("name", "printers"),
                ("set.max_message_size", "5MB"),
                ("set.enabled", "false"),
                ("set.allowed_recipient_domains", "a.example, b.example"),
            ],
        ),
        ("delete-connector", &[("name", "printers")]),
        ("remove-range", &[("connector", "printers"), ("range", "127.0.32.1")]),
        (
            "new-route",
            &[
                ("name", "other"),
                ("domains", "a.example, *.b.example"),
                ("hosts", "localhost:1,localhost:2"),
                ("tls", "required"),
            ],
        ),
        ("edit-route", &[("name", "default"), ("hosts", "localhost:1"), ("set.enabled", "false")]),
        ("add-domain", &[("name", "*.new.example"), ("type", "internal_relay")]),
        ("new-alias", &[("pattern", "root"), ("to", "a@corp.example, b@corp.example"), ("connector", "printers")]),
        (
            "new-alias",
            &[("kind", "rewrite"), ("pattern", "@old.example"), ("to", "@corp.example"), ("from_line", "true")],
        ),
        ("remove-domain", &[("name", "corp.example")]),
        ("settings", &[("set.time_zone", "Europe/Berlin"), ("set.helpdesk_connectors", "printers")]),
    ];
    ctl.ok(&["allowlist", "add", "printers", "127.0.32.1"]);
    let before = site.export();
    for (change, fields) in all {
        let fields = [fields, &[("reason", "Ben's wish")]].concat();
        // No program listens at the new smart host, and the change is saved all the same.
        let verdict = if change == "edit-route" { "The test failed" } else { "would accept" };
        let commands = site.step("review", change, &fields).has(200, &[verdict]).commands();
        assert_eq!(site.export(), before, "the review of {change}");
        let result = site.step("confirm", change, &fields);
        assert_eq!(result.has(200, &["on 3/3 nodes"]).commands(), commands);
        let by_console = site.export();
        assert_ne!(by_console, before, "{change}");
        let revision = &result.all("/change/undo\\?revision=(\\d+)")[0];
        ctl.says("history list --limit 1", 0, &[revision, "anna", "Ben's wish"]);
        site.step("confirm", "undo", &[("revision", revision)]).has(200, &["is undone"]);
        assert_eq!(site.export(), before, "the undo of {change}");

        ctl.says(&format!("{} --yes", commands[0]), 0, &[]);
        assert_eq!(site.export(), by_console, "{}", commands[0]);
        ctl.ok(&["history", "undo", "last", "--yes"]);
    }
}

fn a_form_that_is_sent_as_it_came_changes_nothing(site: &Site) {
    let connectors = site.cluster.ctl.json(&["connector", "list"])["connectors"].as_array().unwrap().clone();
    let connectors = connectors.iter().map(|one| ("edit-connector", "name", one["name"].as_str().unwrap()));
    for (change, key, name) in
        connectors.chain([("edit-route", "name", "default"), ("edit-login", "user", "scanner@corp.example")])
    {
        let fields = untouched(&site.step("form", change, &[(key, name)]));
        assert!(fields.len() > 8, "{fields:?}");
        let commands = site.step("review", change, &borrowed(&fields)).has(200, &["would change nothing"]).commands();
        assert!(!commands[0].contains("--"), "{commands:?}");
    }
    let fields = untouched(&site.step("form", "settings", &[]));
    site.step("review", "settings", &borrowed(&fields)).has(400, &["No setting was changed"]);
}

fn a_value_that_is_not_valid_is_named(site: &Site) {
    site.step("review", "edit-connector", &[("name", "printers"), ("set.max_message_size", "big")])
        .has(400, &["\"big\" is not valid for Max message size"]);
}

fn an_undo_takes_back_one_change(site: &Site) {
    let ctl = &site.cluster.ctl;
    let change = |line: &str| {
        ctl.says(line, 0, &[]);
        last_change(ctl)
    };
    let undo =
        |revision: u64, code: i32, parts: &[&str]| ctl.says(&format!("history undo {revision} --yes"), code, parts);
    let created = change("connector create hall --template anonymous-relay --from 127.0.50.1");
    let first = change("connector set hall --max-message-size 1MB");
    let second = change("connector set hall --max-message-size 2MB");
    change("allowlist add hall 127.0.50.2");
    undo(first, 1, &[&format!("revision {second} has changed the same object")]);
    undo(second, 0, &[]);
    assert_eq!(ctl.json(&["connector", "show", "hall"])["max_message_size"], 1 << 20);
    ctl.says("allowlist list hall", 0, &["127.0.50.2"]);
    undo(created, 1, &["PH-HIST-003"]);
    let created = change("connector create yard --template anonymous-relay --from 127.0.51.1");
    change("allowlist add yard 127.0.51.2");
    undo(created, 1, &["has ranges that were added later"]);
    undo(change("credential create gone@corp.example --own-domain --generate"), 1, &["never that of logins"]);
    for (count, is_cut) in [(50, false), (51, true)] {
        let ranges: String = (1..=count).map(|number| format!(" 127.0.52.{}", number * 2)).collect();
        let added = change(&format!("allowlist add yard{ranges}")).to_string();
        let review = site.step("review", "undo", &[("revision", &added)]);
        assert_eq!(review.all("(More would change than these 50)").len(), usize::from(is_cut));
        assert_eq!(ctl.json(&["history", "undo", &added, "--dry-run"])["has_more_differences"], is_cut);
        assert_eq!(ctl.ok(&["history", "undo", &added, "--yes"]).contains("and more;"), is_cut);
    }
    assert_eq!(ctl.json(&["allowlist", "add", "yard", "127.0.52.1", "--dry-run"])["has_more_differences"], true);
    undo(1_000_000, 3, &["history list"]);
    // An undo that opens the relay passes the guard like any change.
    change("allowlist add hall 10.0.0.0/8 --accept-risk --reason test");
    undo(change("allowlist remove hall 10.0.0.0/8 --yes"), 1, &["PH-ALLOW-007"]);
}

fn every_page_has_commands_that_run(site: &Site) {
    let cluster = &site.cluster;
    refusing_route(cluster, "later.example", "451 4.3.0 Later");
    send(cluster.smtp, ["127.0.31.7", "mfp"], ["scan@corp.example", "a@later.example"], "Scan");
    send(cluster.smtp, ["127.0.44.9", "hall"], ["scan@corp.example", "b@partner.example"], "Scan");
    cluster.ctl.until_it_says("device list --state refused", "127.0.44.9");
    cluster.ctl.says("message trace --recipient b@partner.example", 0, &["127.0.44.9 was refused"]);
    let new = cluster.ctl.json(&["device", "list", "--state", "new", "--search", "MFP"])["devices"].clone();
    assert_eq!(json!([new[0]["address"], new[0]["connector"], new[1]]), json!(["127.0.31.7", "printers", null]));
    cluster.ctl.says("route add '*' --name internet --mx --connectors hall", 0, &[]);
    let routes =
        site.admin.get("/routes").all("value=\"internet\"><input type=\"hidden\" name=\"recipient\" value=\"([^\"]*)");
    assert_eq!(routes, [""], "no stranger's mail server is tried");
    site.admin.post("/routes/test", &[("route", "internet")]).has(200, &["Name a recipient"]);
    for path in [
        "/",
        "/messages?address=later.example&subject=Scan&client-ip=127.0.31.7&status=deferred&since=1h",
        "/messages?user=scanner@corp.example&session=08DE2C41F0A31B77",
        "/devices",
        "/devices?state=all&find=mfp",
        "/devices/test?address=127.0.9.9&recipient=a@b.example&user=scanner@corp.example&port=587",
        "/devices/card?user=scanner@corp.example",
        "/devices/card?address=127.0.31.7",
        "/queue",
        "/queue?domain=later.example",
        "/connectors",
        "/connector?name=printers&find=hall",
        "/logins",
        "/routes",
        "/nodes",
        "/history?object=connector/printers",
        "/settings",
        "/domains",
        "/aliases?kind=rewrite",
        "/dkim",
        "/directories",
        "/alerts",
        "/people",
        "/tokens",
        "/audit?who=anna&since=1d",
        "/queue?client-ip=127.0.31.7&state=held",
    ] {
        let commands = site.admin.get(path).has(200, &[]).commands();
        assert!(!commands.is_empty(), "{path}");
        for command in commands {
            let (code, said) = cluster.ctl.line(&command);
            // 1 is an answer: refused, or not healthy.
            assert!(code <= 1, "{path}: {command}\n{said}");
        }
    }
}

fn changes_of_authorities_are_not_undone(site: &Site) {
    let ctl = &site.cluster.ctl;
    let route = [("name", "login"), ("domains", "a.example"), ("hosts", "localhost:1"), ("tls", "verified")];
    let route = [&route[..], &[("user", "relay"), ("password", "secret")]].concat();
    let kept = site.step("review", "new-route", &route).all("data-address=\"([^\"]*)").concat();
    assert!(kept.contains("user=relay") && !kept.contains("secret"), "{kept}");
    site.step("confirm", "new-route", &route).has(200, &[]);
    ctl.ok(&["tls", "ca", "rotate", "--yes"]);
    for (line, what) in [
        (&*format!("tls client-ca set --cert {}", site.cluster.authority().display()), "replaced the authorities"),
        ("tls client-ca clear", "cleared the authorities"),
        ("tls ca rotate --finish --yes", "dropped the old CA"),
    ] {
        ctl.says(line, 0, &[]);
        let history = ctl.json(&["history", "list"]);
        let mut records = history["records"].as_array().unwrap().iter();
        let made = records.find(|record| record["what"].as_str().unwrap().starts_with(what)).unwrap();
        assert_eq!(made["undo_role"], "", "{made}");
        ctl.says(&format!("history undo {} --yes", made["revision"]), 1, &["PH-HIST-003"]);
    }
}
