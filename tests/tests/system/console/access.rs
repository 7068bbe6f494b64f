//! Access ends when a page or a command says so, and the audit trail has what each person did.
#![allow(clippy::unwrap_used, clippy::expect_used)]

use posthouse_tests::clients::visitor::{CONSOLE, Page, Visitor, password};
use posthouse_tests::{TestCluster, claims, needs};
use serde_json::{Value, json};

use super::site::{borrowed, last_change, refusing_route, send, untouched};

#[test]
#[ignore = "extended: many sign-ins and backups"]
fn access_ends_and_is_on_record() {
    needs!("curl");
    let mut cluster = TestCluster::start_with(CONSOLE);
    claims! {
        cluster;
        a_removal_names_what_stays_and_its_advice_works,
        doubtful_access_is_named,
        the_console_ends_what_it_has_reviewed,
        a_changed_object_is_reviewed_again,
        a_lower_role_ends_the_sessions_if_asked,
        a_leaked_password_of_a_person_ends_at_once,
        a_leaked_password_of_a_device_ends_at_once,
        one_action_is_one_entry,
        the_last_admin_stays,
    }
}

/// A call of the JSON API, at another node than the console's.
fn call(cluster: &TestCluster, token: &str, name: &str, request: &Value) -> Page {
    let options = ["-H", &format!("Authorization: Bearer {token}"), "--data-binary", &request.to_string()];
    cluster.stranger(1).request(&format!("/api/v1/{name}"), &options)
}

fn takes_a_backup(cluster: &TestCluster, token: &str) -> bool {
    call(cluster, token, "CreateBackup", &json!({"passphrase": "four words at least"})).status == 200
}

/// Makes a change in the console, and returns the secret that its result shows.
fn made(person: &Visitor, change: &str, name: &str) -> String {
    let fields = [("name", name), ("role", "admin"), ("expires", "never"), ("step", "apply")];
    person.post(&format!("/change/{change}"), &fields).has(200, &[]).all("<samp id=[^>]*>([^<]*)").remove(0)
}

/// Presses the button of a review.
fn confirm(person: &Visitor, path: &str, review: &Page) -> Page {
    let fields = untouched(review);
    person.post(path, &[borrowed(&fields), vec![("step", "apply")]].concat())
}

/// Follows the link with this label.
fn follow(person: &Visitor, page: &Page, label: &str) -> Page {
    let address = page.all(&format!("href=\"([^\"]*)\">{label}")).pop();
    person.get(&address.unwrap_or_else(|| panic!("no link {label}:\n{}", page.text())))
}

fn accepts(cluster: &TestCluster, invitation: &str, chosen: &str) -> u16 {
    cluster.stranger(2).post("/invitation", &[("link", invitation), ("password", chosen), ("again", chosen)]).status
}

fn signs_in(cluster: &TestCluster, name: &str) -> bool {
    cluster.stranger(2).post("/sign-in", &[("user", name), ("password", &password(name))]).status == 303
}

fn a_removal_names_what_stays_and_its_advice_works(cluster: &TestCluster) {
    let (ctl, anna) = (&cluster.ctl, cluster.invited("anna", "admin"));
    let (token, invitation) = (made(&anna, "new-token", "nightly"), made(&anna, "invite", "friend"));
    let request = json!({"name": "spare", "role": "admin", "create": true, "new_token": true});
    let of_token = call(cluster, &token, "PutAdministrator", &request).all("\"token\":\"([^\"]*)").remove(0);
    anna.post("/change/add-machine", &[("step", "apply")]).has(200, &["setup --join"]);
    let unrelated = super::site::token(cluster, "monitoring", "admin");

    let before = last_change(ctl);
    ctl.says("user remove anna --cascade --dry-run", 0, &["token spare (admin), made by nightly, would end"]);
    assert_eq!(last_change(ctl), before);
    let named = [
        "token nightly (admin), made by anna, keeps working",
        "token spare (admin), made by nightly, keeps working",
        "the invitation of friend, made by anna, keeps working",
        "join token ",
        "the session of anna from 127.0.0.1 has ended",
    ];
    let said = ctl.says("user remove anna", 0, &named);
    assert!(!said.contains("monitoring"), "{said}");
    assert!(takes_a_backup(cluster, &token), "no script stops unasked");

    ctl.follow(&said, "--cascade");
    assert_eq!([&token, &of_token, &unrelated].map(|token| takes_a_backup(cluster, token)), [false, false, true]);
    assert_eq!(accepts(cluster, &invitation, &password("friend")), 403);
    assert_eq!(ctl.json(&["cluster", "join-token", "list"])["tokens"], json!([]));
    ctl.says("user remove anna --cascade", 3, &[]);
}

fn doubtful_access_is_named(cluster: &TestCluster) {
    let (ctl, karl) = (&cluster.ctl, cluster.invited("karl", "admin"));
    let request = json!({"name": "behind", "role": "admin", "create": true, "new_token": true});
    call(cluster, &made(&karl, "new-token", "between"), "PutAdministrator", &request).has(200, &[]);
    ctl.says("user remove between", 0, &[]);
    cluster.invited("lena", "admin");
    assert_eq!(accepts(cluster, &made(&karl, "invite", "lena"), "chosen by karl himself"), 303);

    let said = ctl.says("user remove karl --cascade", 0, &["token behind (admin), made by between", "lena (admin)"]);
    ctl.follow(&said, "remove between");
    ctl.says("user show behind", 3, &[]);
    ctl.says("user remove lena", 0, &[]);
}

fn the_console_ends_what_it_has_reviewed(cluster: &TestCluster) {
    let (bert, carl) = (cluster.invited("bert", "admin"), cluster.invited("carl", "admin"));
    let first = made(&bert, "new-token", "first");
    let review = carl.get("/change/remove-user?name=bert");
    review.has(200, &["Token first (admin), made by bert, keeps working"]);
    let review = follow(&carl, &review, "End these too");
    review.has(200, &["Token first (admin), made by bert, would end", "user remove bert --cascade"]);

    let second = made(&bert, "new-token", "second");
    confirm(&carl, "/change/remove-user", &review).has(409, &["differs from its review"]);
    assert!(takes_a_backup(cluster, &first));
    let review = carl.get("/change/remove-user?name=bert&cascade=true");
    confirm(&carl, "/change/remove-user", &review).has(200, &["Token second (admin), made by bert, has ended"]);
    assert!(!takes_a_backup(cluster, &first) && !takes_a_backup(cluster, &second));
    cluster.ctl.says("user remove carl", 0, &[]);
}

fn a_changed_object_is_reviewed_again(cluster: &TestCluster) {
    const DELETE: &str = "/change/delete-connector";
    let (ctl, mia) = (&cluster.ctl, cluster.invited("mia", "admin"));
    ctl.says("connector create hall --template anonymous-relay --from 127.0.70.1", 0, &[]);
    let review = mia.get(&format!("{DELETE}?name=hall"));
    ctl.says("allowlist add hall 127.0.70.2", 0, &[]);
    let review = confirm(&mia, DELETE, &review);
    review.has(409, &["differs from its review", "127.0.70.2", "stop no device"]);
    send(cluster.smtp, ["127.0.70.2", "plotter"], ["plot@corp.example", "a@partner.example"], "Plan");
    let review = confirm(&mia, DELETE, &review);
    confirm(&mia, DELETE, review.has(409, &["stop 1 device"])).has(200, &["is deleted"]);

    cluster.link("user invite nora --role viewer");
    let review = mia.get("/change/remove-user?name=nora");
    ctl.says("user set nora --role operator", 0, &[]);
    confirm(&mia, "/change/remove-user", &review).has(409, &[]);
    ctl.says("user remove mia", 0, &[]);
}

fn a_lower_role_ends_the_sessions_if_asked(cluster: &TestCluster) {
    let (ctl, dora) = (&cluster.ctl, cluster.invited("dora", "admin"));
    let token = made(&dora, "new-token", "of-dora");
    ctl.says("user set dora --role operator", 0, &["token of-dora (admin)", "session of dora from 127.0.0.1 keeps"]);
    assert!(!ctl.says("user set dora --role admin", 0, &[]).contains("of-dora"), "a higher role takes nothing away");
    assert!(dora.get("/roles").status == 200 && takes_a_backup(cluster, &token));

    ctl.says("user set dora --role viewer --cascade", 0, &["has ended"]);
    assert!(dora.get("/roles").status == 303 && !takes_a_backup(cluster, &token));
    assert!(signs_in(cluster, "dora"));
}

fn a_leaked_password_of_a_person_ends_at_once(cluster: &TestCluster) {
    let emil = cluster.invited("emil", "viewer");
    cluster.link("user invite emil");
    assert!(signs_in(cluster, "emil"), "a forgotten password is no leak");
    let invitation = cluster.link("user invite emil --end-password");
    assert!(!signs_in(cluster, "emil") && emil.get("/roles").status == 303);
    assert_eq!(
        ["aaaaaaaaaaaa", "a much better choice"].map(|chosen| accepts(cluster, &invitation, chosen)),
        [400, 303]
    );
}

fn a_leaked_password_of_a_device_ends_at_once(cluster: &TestCluster) {
    const ROTATE: &str = "/change/rotate-login";
    let fritz = cluster.invited("fritz", "admin");
    // A wrong password on port 587 would be answered only after five seconds.
    let tester = made(&fritz, "new-token", "tester");
    let is_valid = |password: &String| {
        let request = json!({"user": "erp@corp.example", "password": password});
        call(cluster, &tester, "TestCredential", &request).body.contains("\"ok\":true")
    };
    let shown = |result: Page| result.has(200, &[]).all("id=\"password\"[^>]*>([^<]*)").remove(0);
    let rotate = || shown(fritz.post(ROTATE, &[("user", "erp@corp.example"), ("step", "apply")]));
    let first = shown(fritz.post("/change/new-login", &[("user", "erp@corp.example"), ("step", "apply")]));

    let second = rotate();
    assert!(is_valid(&first));
    confirm(&fritz, ROTATE, &follow(&fritz, &fritz.get("/logins"), "End old password")).has(200, &["--finish"]);
    assert!(is_valid(&second) && !is_valid(&first));

    // Also while two passwords are valid.
    let third = rotate();
    let review = follow(&fritz, &fritz.get("/logins?find=erp"), "New password");
    let fourth = shown(confirm(&fritz, ROTATE, review.has(200, &["Both old passwords end at once"])));
    assert_eq!([&second, &third, &fourth].map(is_valid), [false, false, true]);
    cluster.ctl.says("user remove fritz --cascade", 0, &[]);
}

fn one_action_is_one_entry(cluster: &TestCluster) {
    refusing_route(cluster, "slow.example", "451 4.3.0 Later");
    for subject in ["One", "Two", "Three"] {
        send(cluster.smtp, ["127.0.31.7", "mfp"], ["scan@corp.example", "a@slow.example"], subject);
    }
    let (gina, hans) = (cluster.invited("gina", "operator"), cluster.invited("hans", "helpdesk"));
    let trail = |who: &str| {
        let listed = cluster.own_ctl(1).json(&["audit", "--who", who]);
        let entry = |one: &Value| {
            let [action, filter] = ["action", "filter"].map(|field| one[field].as_str().unwrap());
            format!("{action} {filter} {}", one["count"])
        };
        // Without the first sign-in.
        listed["actions"].as_array().unwrap().iter().rev().skip(1).map(entry).collect::<Vec<_>>()
    };

    for path in ["/", "/routes", "/reports", "/search?q=scan", "/devices", "/messages?recipient=a@slow.example"] {
        let page = gina.get(path);
        // As its script does.
        page.has(200, &[]).all("data-source=\"([^\"]*)").iter().for_each(|source| _ = gina.get(source).has(200, &[]));
    }
    for path in ["/messages.csv?recipient=a@slow.example", "/queue.csv", "/domains?csv=domains.csv"] {
        gina.get(path).has(200, &[]);
    }
    let review = gina.get("/change/queue?verb=hold&domain=slow.example");
    confirm(&gina, "/change/queue", &review).has(200, &["3 messages"]);
    let entries = trail("gina");
    let expected = [
        ["report ", ""],
        ["message trace q=\"scan\"", " 3"],
        ["device list ", ""],
        ["message trace ", "recipient=\"a@slow.example\" 3"],
        ["export file=\"messages.csv\" recipient=\"a@slow.example\"", " 3"],
        ["export file=\"queue.csv\"", " 3"],
        ["export file=\"domains.csv\"", " 1"],
        ["queue hold ", " 3"],
    ];
    let is_like = |(entry, [start, end]): (&String, [&str; 2])| entry.starts_with(start) && entry.ends_with(end);
    assert!(entries.len() == expected.len() && entries.iter().zip(expected).all(is_like), "{entries:#?}");

    (0..3).for_each(|_| _ = hans.get("/audit").has(403, &[]));
    hans.post("/change/queue", &[("verb", "release"), ("domain", "slow.example"), ("step", "apply")]).has(403, &[]);
    cluster.stranger(0).post("/sign-in", &[("user", "hans"), ("password", "wrong")]);
    let refused = ["not permitted page=\"/audit\" 3", "not permitted page=\"/change/queue\" 1"];
    assert_eq!(trail("hans"), [refused[0], refused[1], "sign-in method=password 1"]);
    cluster.ctl.says("audit --who hans", 0, &["sign-in failed"]);

    let script = super::site::token(cluster, "reader", "viewer");
    for name in ["ListActions", "ListActions", "CreateBackup"] {
        assert_eq!(call(cluster, &script, name, &json!({})).status, 403);
    }
    let listed =
        cluster.ctl.says("audit --who reader --action 'not permitted' -o csv", 0, &["ListActions", "CreateBackup"]);
    assert_eq!(listed.lines().count(), 3, "{listed}");
    cluster.ctl.says("audit --action export", 0, &["messages.csv", "backup create"]);
}

fn the_last_admin_stays(cluster: &TestCluster) {
    let (ida, root) = (cluster.invited("ida", "admin"), cluster.own_ctl(0));
    // A token and an open invitation are no help to a person who is locked out.
    made(&ida, "new-token", "of-ida");
    made(&ida, "invite", "never-came");
    root.says("user disable admin", 0, &[]);
    for (change, field) in [
        ("remove-user", ("", "")),
        ("user", ("verb", "disable")),
        ("role", ("role", "operator")),
        ("invite", ("end_password", "true")),
        ("settings", ("set.console_passwords", "false")),
    ] {
        let fields = [("name", "ida"), field, ("step", "apply")];
        ida.post(&format!("/change/{change}"), &fields).has(422, &["No admin would be left"]);
    }
    root.says("user remove ida --cascade --yes", 1, &["PH-USER-006"]);
    root.says("user set ida --expires 5m --cascade", 1, &["PH-USER-006"]);
    root.says("user set ida --role viewer --dry-run", 0, &["no person who can act as admin"]);
    root.says("user show of-ida", 0, &[]);
    assert!(signs_in(cluster, "ida"));
}
