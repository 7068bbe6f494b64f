//! One word finds messages, devices and objects; the list of messages says what it shows.
#![allow(clippy::unwrap_used, clippy::expect_used)]

use jiff::Timestamp;
use posthouse_tests::clients::visitor::{CONSOLE, Page, Visitor};
use posthouse_tests::cluster::START;
use posthouse_tests::{TestCluster, claims, needs, until};
use serde_json::{Value, json};

use super::site::{MARKUP, REFUSED, send, send_on, session, token};

struct Site {
    cluster: TestCluster,
    helpdesk: Visitor,
    /// After the first message, and before the second.
    between: Timestamp,
}

impl Site {
    fn search(&self, word: &str) -> Page {
        let page = self.helpdesk.request("/search", &["-G", "--data-urlencode", &format!("q={word}")]);
        if page.status == 303 { self.helpdesk.get(page.header("location")) } else { page }
    }

    fn messages(&self, query: &str) -> Page {
        self.helpdesk.get(&format!("/messages?{query}"))
    }
}

#[test]
#[ignore = "extended: many searches"]
fn one_word_finds_everything() {
    needs!("curl");
    let cluster = TestCluster::start_with(CONSOLE);
    cluster.ctl.says("allowlist add printers 127.0.32.5 --note 'Goods in'", 0, &[]);
    cluster.ctl.says("queue rules add hold --domain advisor.example --for 2h --yes", 0, &[]);
    // The console is on another node.
    let sent = |device, to, subject: &str| send(cluster.nodes[1].smtp, device, ["scan@corp.example", to], subject);
    sent(["127.0.32.5", "mfp-warehouse"], "accounts.payable@corp.example", "=?utf-8?B?w5xiZXJ3ZWlzdW5n?=");
    cluster.ctl.until_it_says("message trace", "delivered");
    let between = Timestamp::now();
    sent(["127.0.32.5", "mfp-warehouse"], "tax@advisor.example", "Salaries");
    sent(["127.0.31.7", "erp01"], "office@corp.example", &format!("=İ{MARKUP}"));
    sent([REFUSED, "mfp-reception"], "office@partner.example", "Scan");
    let mut site = Site { helpdesk: cluster.invited("hana", "helpdesk"), cluster, between };
    claims! {
        site;
        any_part_is_found,
        from_and_until_narrow_the_messages,
        a_held_message_is_held,
        hostile_words_stay_text,
        several_words_may_be_in_any_field,
        a_number_belongs_to_its_word,
        hidden_subjects_are_not_searched,
        old_mail_keeps_the_name_of_its_device,
        a_list_that_is_cut_goes_on,
        a_known_end_has_no_doubt,
        a_stopped_node_has_not_answered,
    }
}

fn any_part_is_found(site: &Site) {
    for (word, answer, marked) in [
        ("ACCOUNTS", "is in 1 message", "accounts"),
        ("überweis", "is in 1 message", "Überweis"),
        ("warehouse", "is in 1 device and 2 messages", "warehouse"),
        ("goods", "is in 1 device and 1 range", "Goods"),
        ("mfp-reception", "is in 1 device and refused mail", "mfp-reception"),
        ("printers", "1 connector and 3 messages", "printers"),
        ("scanner@", "is in 1 login", "scanner@"),
        ("overview", "is in 1 page", "Overview"),
        ("payable@corp.example", "1 message", "payable@corp.example"),
    ] {
        let marks = site.search(word).has(200, &[answer]).all("<mark>([^<]*)");
        assert!(marks.contains(&marked.to_owned()), "{word}: {marks:?}");
    }
    let found = site.cluster.ctl.says(&site.search("accounts").commands()[0], 0, &["accounts"]);
    assert!(!found.contains("office"), "{found}");
    site.messages("client-ip=warehouse").has(200, &["2 messages", "To tax@advisor.example", "--device warehouse"]);
    site.messages("recipient=accounts.pay").has(200, &["1 message"]);
    site.cluster.ctl.says(
        &site.messages("status=refused&text=recep").has(200, &["1 refusal"]).commands()[0],
        0,
        &[REFUSED],
    );
    site.messages("status=refused&text=warehouse").has(200, &["0 refusals"]);
    assert!(
        site.helpdesk
            .get("/search?q=goods&kind=devices&csv=search.csv")
            .body
            .contains("mfp-warehouse,127.0.32.5,Goods in")
    );
}

fn from_and_until_narrow_the_messages(site: &Site) {
    for (field, subject) in [("since", "Salaries"), ("until", "Überweisung")] {
        site.helpdesk
            .get(&format!("/search?q=warehouse&{field}={}", site.between))
            .has(200, &["1 device and 1 message", subject]);
    }
    let day = site.between.strftime("%F");
    site.messages(&format!("text=accounts&since=2020-12-28&until={day}")).has(200, &["1 message"]);
    site.messages("since=1h&until=2h").has(400, &["From must be before Until"]);
}

fn a_held_message_is_held(site: &Site) {
    let page = site.messages("status=held&text=warehouse");
    assert_eq!(page.has(200, &["1 message", "Queue rule", " until "]).all(r#"badge warn">(\w+)"#), ["Held"]);
    assert_eq!(page.all(r"until ([\d-]+T)"), [""; 0]);
    assert!(page.body.contains("data-source="), "the list updates itself");
    site.messages("status=queued&text=warehouse").has(200, &["0 messages"]);
}

fn hostile_words_stay_text(site: &Site) {
    for word in [MARKUP, "img/src", "İ\""] {
        assert!(!site.search(word).has(200, &["1 message"]).body.contains("<img"), "{word}");
    }
    for word in ["@", "*", "a@b..c", "lt;", "\\", "\u{202e}", "0ILLEGAL00000", "--all", &"é".repeat(2000)] {
        site.search(word).has(200, &[]);
    }
    assert!(site.helpdesk.get("/messages.csv?text=hostile").body.contains(",\"'=İ"));
}

fn several_words_may_be_in_any_field(site: &Site) {
    let addresses = ["billing@corp.example", "anna.berg@advisor.example"];
    send(site.cluster.nodes[1].smtp, ["127.0.31.21", "billing01"], addresses, "Invoice 4711");
    for (words, answer) in [
        ("Anna Berg", "is in 1 message"),
        ("Berg, Anna", "is in 1 message"),
        ("4711 billing01 anna", "is in 1 message"),
        ("anna salaries", "was not found"),
        ("reception office@partner", "is in refused mail"),
        ("in goods", "is in 1 device and 1 range"),
        ("goods warehouse", "is in 1 device"),
    ] {
        site.search(words).has(200, &[answer]);
    }
    let page = site.search("invoice anna");
    assert_eq!(page.all("<mark>([^<]*)"), ["Invoice", "anna"]);
    site.cluster.ctl.says(&page.commands()[0], 0, &["anna.berg"]);
    site.messages("text=invoice+anna&status=held").has(200, &["1 message"]);
    site.helpdesk.get("/connectors?find=always+submissions").has(200, &["465"]);
}

fn a_number_belongs_to_its_word(site: &Site) {
    let ctl = &site.cluster.ctl;
    for (number, note) in [(1, "floor 1"), (2, "floor 2, room 31"), (3, "floor 3")] {
        let address = format!("127.0.31.20{number}");
        ctl.says(&format!("allowlist add printers {address} --note '{note}' --ticket CHG-4711"), 0, &[]);
        let addresses = ["erp@corp.example", "payer@advisor.example"];
        send(site.cluster.nodes[1].smtp, [&address, "till"], addresses, &format!("Reminder {number} of 2026"));
    }
    until(START, "the records", || site.search("till").text().contains("3 devices and 3 messages").then_some(()));

    for text in ["floor 1", "\"floor 1\""] {
        assert_eq!(ctl.ok(&["allowlist", "list", "printers", "--search", text, "-o", "name"]), "127.0.31.201\n");
    }
    assert_eq!(ctl.ok(&["device", "list", "--search", "floor 3", "-o", "name"]), "127.0.31.203\n");
    let bearer = format!("Authorization: Bearer {}", token(&site.cluster, "floors", "viewer"));
    let call = ["-H", &bearer, "--data-binary", r#"{"text": "floor 1"}"#];
    let reply = site.cluster.stranger(0).request("/api/v1/ListAllowlistEntries", &call);
    assert_eq!(reply.all(r"127\.0\.31\.(20\d)"), ["201"]);

    // From the journals, and from the queues.
    for status in [&[][..], &["--status", "held"]] {
        let found = ctl.json(&[&["message", "trace", "--text", "Reminder 2"], status].concat());
        let subjects: Vec<&Value> = found["messages"].as_array().unwrap().iter().map(|one| &one["subject"]).collect();
        assert_eq!(subjects, ["Reminder 2 of 2026"]);
    }
    assert_eq!(site.search("reminder 2").has(200, &["is in 1 message"]).all("<mark>([^<]*)"), ["Reminder 2"]);
}

/// Also not by the node that has the message in its queue.
fn hidden_subjects_are_not_searched(site: &Site) {
    let queries = ["text=salar", "text=salar&status=held"];
    queries.iter().for_each(|query| _ = site.messages(query).has(200, &["1 message"]));
    site.cluster.own_ctl(0).says("settings set subjects_for=operator", 0, &[]);
    queries.iter().for_each(|query| _ = site.messages(query).has(200, &["0 messages"]));
    site.search("salar").has(200, &["was not found", "does not see subjects"]);
    assert!(!site.search("warehouse").has(200, &["2 messages"]).body.contains("Salaries"));
}

fn old_mail_keeps_the_name_of_its_device(site: &Site) {
    for (name, to) in [("mfp-old", "before@advisor.example"), ("laptop-7", "after@advisor.example")] {
        send(site.cluster.nodes[1].smtp, ["127.0.31.20", name], ["scan@corp.example", to], "Scan");
    }
    site.search("mfp-old").has(200, &["is in 1 message", "before@advisor.example"]);
    site.search("laptop-7").has(200, &["is in 1 device and 1 message", "after@advisor.example"]);
    // From the journals, and from the queues.
    for query in ["client-ip=mfp-old", "text=mfp-old&status=held"] {
        site.messages(query).has(200, &["1 message", "mfp-old"]);
        let file = site.helpdesk.get(&format!("/messages.csv?{query}"));
        assert_eq!(file.all(r"(\w+)@advisor.*,mfp-old,"), ["before"], "{}", file.body);
    }
}

fn a_list_that_is_cut_goes_on(site: &Site) {
    for node in &site.cluster.nodes {
        let mut wire = session(node.smtp, ["127.0.31.8", "shop01"], None);
        (0..18).for_each(|_| send_on(&mut wire, "shop@corp.example", &["bulk@advisor.example"], "Order"));
    }
    let bearer = format!("Authorization: Bearer {}", token(&site.cluster, "script", "viewer"));
    // From the journals, and from the queues.
    for status in ["", "held"] {
        let first = site.messages(&format!("text=bulk&status={status}"));
        let next = first.has(200, &["The newest 50 messages"]).all(r#"href="([^"]*)">Search further back"#);
        site.helpdesk.get(&next[0]).has(200, &["The next 4 messages"]);
        let mut request = json!({"text": "bulk", "letters": {"status": status}, "limit": 25});
        for (rows, has_more) in [(25, true), (25, true), (4, false)] {
            let page = site
                .cluster
                .stranger(0)
                .request("/api/v1/MessageTrace", &["-H", &bearer, "--data-binary", &request.to_string()]);
            let reply: Value = serde_json::from_str(&page.has(200, &[]).body).unwrap();
            assert_eq!((reply["messages"].as_array().unwrap().len(), reply["more"] != json!({})), (rows, has_more));
            request["after"] = reply["more"].clone();
        }
    }
}

fn a_known_end_has_no_doubt(site: &mut Site) {
    let address = site.search("accounts").all(r#"href="(/messages\?id=\w+)"#).concat();
    site.cluster.kill_node(2);
    assert!(!site.helpdesk.get(&address).has(200, &["Delivered to accounts"]).text().contains("may have been"));
}

fn a_stopped_node_has_not_answered(site: &Site) {
    until(START, "the end of n3", || site.search("accounts").text().contains("(stopped)").then_some(()));
    site.search("accounts").has(200, &["2 of 3 nodes answered"]);
}
