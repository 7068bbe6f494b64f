//! Access ends when a page or a command says so, and the audit trail has what each person did.
#![allow(clippy::unwrap_used, clippy::expect_used)]

use posthouse_tests::clients::visitor::{CONSOLE, Page, Visitor, password};
use posthouse_tests::{TestCluster, claims, free_port, needs};
use serde_json::{Value, json};

use super::site::{borrowed, last_change, refusing_route, send, untouched};

#[test]
#[ignore = "extended: many sign-ins and backups"]
fn access_ends_and_is_on_record() {
    needs!("curl");
    let mut cluster = TestCluster::start_with(CONSOLE);
    claims! {
        cluster;
        a_removal_ends_what_stems_from_the_person,
        kept_access_is_named_and_can_be_ended,
        each_interface_ends_access_unless_it_is_kept,
        the_invitation_that_set_the_password_counts,
        the_console_ends_what_it_has_reviewed,
        a_changed_object_is_reviewed_again,
        a_lower_role_ends_what_is_above_it,
        a_leaked_password_of_a_person_ends_at_once,
        a_leaked_password_of_a_device_ends_at_once,
        one_action_is_one_entry,
        the_last_admin_stays,
        of_two_admins_one_stays,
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
    let fields = [("name", name), ("role", "admin"), ("expires", "never"), ("step", "confirm")];
    person.post(&format!("/change/{change}"), &fields).has(200, &[]).all("<samp id=[^>]*>([^<]*)").remove(0)
}

/// Presses the button of a review.
fn confirm(person: &Visitor, path: &str, review: &Page) -> Page {
    let fields = untouched(review);
    person.post(path, &[borrowed(&fields), vec![("step", "confirm")]].concat())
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

fn a_removal_ends_what_stems_from_the_person(cluster: &TestCluster) {
    let (ctl, anna) = (&cluster.ctl, cluster.invited("anna", "admin"));
    let (token, invitation) = (made(&anna, "new-token", "nightly"), made(&anna, "invite", "friend"));
    let request = json!({"name": "spare", "role": "admin", "create": true, "new_token": true});
    let of_token = call(cluster, &token, "PutAdministrator", &request).all("\"token\":\"([^\"]*)").remove(0);
    anna.post("/change/add-machine", &[("step", "confirm")]).has(200, &["setup --join"]);
    let unrelated = super::site::token(cluster, "monitoring", "admin");

    let before = last_change(ctl);
    ctl.says("user remove anna --dry-run", 0, &["token spare (admin), made by nightly, would end"]);
    assert_eq!(last_change(ctl), before);
    let named = [
        "token nightly (admin), made by anna, has ended",
        "token spare (admin), made by nightly, has ended",
        "the invitation of friend, made by anna, has ended",
        "join token ",
        "the session of anna from 127.0.0.1 has ended",
    ];
    let said = ctl.says("user remove anna", 0, &named);
    assert!(!said.contains("monitoring"), "{said}");
    assert_eq!([&token, &of_token, &unrelated].map(|token| takes_a_backup(cluster, token)), [false, false, true]);
    assert_eq!(accepts(cluster, &invitation, &password("friend")), 403);
    assert_eq!(ctl.json(&["cluster", "join-token", "list"])["tokens"], json!([]));
    ctl.says("history list --limit 1 -o json", 0, &["removed user anna, and ended", "token spare", "token nightly"]);
    ctl.says("user remove anna --cascade", 3, &[]);
}

fn kept_access_is_named_and_can_be_ended(cluster: &TestCluster) {
    let (ctl, jan) = (&cluster.ctl, cluster.invited("jan", "admin"));
    let request = json!({"name": "behind", "role": "admin", "create": true, "new_token": true});
    call(cluster, &made(&jan, "new-token", "between"), "PutAdministrator", &request).has(200, &[]);
    ctl.says("api-token remove between --dry-run", 0, &["token behind (admin), made by between, would end"]);
    ctl.says("api-token remove between --keep-access", 0, &["token behind (admin), made by between, keeps working"]);
    ctl.says("user remove between", 3, &[]);

    let said = ctl.says("user remove jan", 0, &["between was removed earlier", "token behind (admin)"]);
    ctl.follow(&said, "remove between");
    ctl.says("user show behind", 3, &[]);
}

fn each_interface_ends_access_unless_it_is_kept(cluster: &TestCluster) {
    let (ctl, olga) = (&cluster.ctl, cluster.invited("olga", "admin"));
    let script = super::site::token(cluster, "offboarding", "admin");
    let changes = [
        ("user remove", "", "DeleteAdministrator", json!({}), "remove-user", ("", "")),
        ("user disable", "", "PutAdministrator", json!({"disabled": true}), "user", ("verb", "disable")),
        ("user set", "--role viewer", "PutAdministrator", json!({"role": "viewer"}), "role", ("role", "viewer")),
    ];
    for (verb, flags, rpc, mut request, page, field) in changes {
        for (interface, keeps) in ["command", "api", "console"].into_iter().flat_map(|one| [(one, false), (one, true)])
        {
            let name = format!("{page}-{interface}-{keeps}");
            let child = json!({"name": format!("of-{name}"), "role": "admin", "create": true, "new_token": true});
            call(cluster, &super::site::token(cluster, &name, "admin"), "PutAdministrator", &child).has(200, &[]);
            // Each node has the token when this command returns.
            ctl.says(&format!("user enable {name}"), 0, &[]);

            (request["name"], request["options"]) = (json!(name), json!({"keep_access": keeps}));
            let fields =
                [("name", &*name), field, ("keep_access", if keeps { "true" } else { "" }), ("step", "confirm")];
            let flag = if keeps { "--keep-access" } else { "" };
            let said = match interface {
                "command" => ctl.says(format!("{verb} {name} {flag} {flags}").trim_end(), 0, &[]),
                "api" => call(cluster, &script, rpc, &request).has(200, &[]).body.clone(),
                _ => olga.post(&format!("/change/{page}"), &fields).has(200, &[]).text(),
            };
            let fate = if keeps { "keeps working" } else { "has ended" };
            assert!(said.contains(&format!("of-{name} (admin), made by {name}, {fate}")), "{said}");
            let listed = call(cluster, &script, "ListAdministrators", &json!({}));
            assert_eq!(listed.body.contains(&format!("\"of-{name}\"")), keeps, "{name}");
        }
    }
    let both = json!({"name": "olga", "options": {"keep_access": true, "cascade": true}});
    call(cluster, &script, "DeleteAdministrator", &both).has(400, &["PH-USER-008"]);
    ctl.says("user remove olga", 0, &[]);
}

fn the_invitation_that_set_the_password_counts(cluster: &TestCluster) {
    let (ctl, karl) = (&cluster.ctl, cluster.invited("karl", "admin"));
    assert_eq!(accepts(cluster, &made(&karl, "invite", "lena"), &password("lena")), 303);
    let unused = cluster.link("user invite lena");
    assert!(signs_in(cluster, "lena"));

    ctl.says("user remove karl", 0, &["the password of lena (admin), set with an invitation from karl, has ended"]);
    assert!(!signs_in(cluster, "lena"));
    assert_eq!([&password("lena"), "a much better choice"].map(|chosen| accepts(cluster, &unused, chosen)), [400, 303]);
    ctl.says("user remove lena", 0, &[]);
}

fn the_console_ends_what_it_has_reviewed(cluster: &TestCluster) {
    let (bert, carl) = (cluster.invited("bert", "admin"), cluster.invited("carl", "admin"));
    let first = made(&bert, "new-token", "first");
    bert.post("/change/new-login", &[("user", "scan@corp.example"), ("step", "confirm")]).has(200, &[]);
    let url = format!("https://localhost:{}/hook", free_port());
    let alert = json!({"alert": {"name": "berts"}, "url": url, "create": true});
    call(cluster, &first, "PutAlert", &alert).has(200, &[]);
    let review = carl.get("/change/remove-user?name=bert");
    review.has(200, &["Token first (admin), made by bert, would end"]);
    let kept = follow(&carl, &review, "Let these keep working");
    kept.has(200, &["Token first (admin), made by bert, keeps working", "user remove bert --keep-access"]);

    let second = made(&bert, "new-token", "second");
    confirm(&carl, "/change/remove-user", &review).has(409, &["differs from its review"]);
    assert!(takes_a_backup(cluster, &first));
    let result = confirm(&carl, "/change/remove-user", &carl.get("/change/remove-user?name=bert"));
    let staying =
        ["Login scan@corp.example, made or changed by bert, keeps", "Alert berts, made or changed by first, keeps"];
    result.has(200, &["Token second (admin), made by bert, has ended"]).has(200, &staying);
    assert!(!takes_a_backup(cluster, &first) && !takes_a_backup(cluster, &second));

    let advice = result.all_commands().iter().map(|words| format!("posthousectl {words}\n")).collect::<String>();
    cluster.ctl.follow(&advice, "credential disable scan@corp.example");
    cluster.ctl.follow(&advice, "alert remove berts");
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

fn a_lower_role_ends_what_is_above_it(cluster: &TestCluster) {
    let (ctl, dora) = (&cluster.ctl, cluster.invited("dora", "admin"));
    let token = made(&dora, "new-token", "of-dora");
    dora.post("/change/new-token", &[("name", "doras-graphs"), ("role", "viewer"), ("step", "confirm")]).has(200, &[]);
    let named =
        ["token of-dora (admin), made by dora, has ended", "doras-graphs (viewer), made by dora, keeps working"];
    ctl.says("user set dora --role operator", 0, &named);
    assert!(dora.get("/roles").status == 200 && !takes_a_backup(cluster, &token));
    assert!(!ctl.says("user set dora --role admin", 0, &[]).contains("graphs"), "a higher role takes nothing away");

    ctl.says("user set dora --role viewer --cascade", 0, &["doras-graphs (viewer), made by dora, has ended"]);
    assert_eq!(dora.get("/roles").status, 303);
    assert!(signs_in(cluster, "dora"));
}

fn a_leaked_password_of_a_person_ends_at_once(cluster: &TestCluster) {
    let emil = cluster.invited("emil", "viewer");
    cluster.link("user invite emil");
    assert!(signs_in(cluster, "emil"), "a forgotten password is no leak");
    let invitation = cluster.link("user invite emil --end-password");
    assert!(!signs_in(cluster, "emil") && emil.get("/roles").status == 303);
    assert_eq!(
        ["aaaaaaaaaaaa", &password("emil"), "a much better choice"].map(|chosen| accepts(cluster, &invitation, chosen)),
        [400, 400, 303]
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
    let rotate = || shown(fritz.post(ROTATE, &[("user", "erp@corp.example"), ("step", "confirm")]));
    let first = shown(fritz.post("/change/new-login", &[("user", "erp@corp.example"), ("step", "confirm")]));

    let second = rotate();
    assert!(is_valid(&first));
    confirm(&fritz, ROTATE, &follow(&fritz, &fritz.get("/logins"), "End old password")).has(200, &["--finish"]);
    assert!(is_valid(&second) && !is_valid(&first));

    // Also while two passwords are valid.
    let third = rotate();
    let review = follow(&fritz, &fritz.get("/logins?find=erp"), "New password");
    let fourth = shown(confirm(&fritz, ROTATE, review.has(200, &["Both old passwords end at once"])));
    assert_eq!([&second, &third, &fourth].map(is_valid), [false, false, true]);
    cluster.ctl.says("user remove fritz", 0, &[]);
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
    hans.post("/change/queue", &[("verb", "release"), ("domain", "slow.example"), ("step", "confirm")]).has(403, &[]);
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
    let token = made(&ida, "new-token", "of-ida");
    made(&ida, "invite", "never-came");
    root.says("user disable admin", 0, &[]);
    for (change, field) in [
        ("remove-user", ("", "")),
        ("user", ("verb", "disable")),
        ("role", ("role", "operator")),
        ("invite", ("end_password", "true")),
        ("settings", ("set.console_passwords", "false")),
    ] {
        let fields = [("name", "ida"), field, ("step", "confirm")];
        ida.post(&format!("/change/{change}"), &fields).has(422, &["No admin would be left"]);
    }
    call(cluster, &token, "DeleteAdministrator", &json!({"name": "ida"})).has(422, &["PH-USER-006"]);
    root.says("user remove ida --cascade --yes", 1, &["PH-USER-006"]);
    root.says("user set ida --expires 5m --cascade", 1, &["PH-USER-006"]);
    root.says("user set ida --role viewer --dry-run", 0, &["no person who can act as admin"]);
    root.says("user show of-ida", 0, &[]);
    assert!(signs_in(cluster, "ida"));
}

fn of_two_admins_one_stays(cluster: &TestCluster) {
    let (paul, rita) = (cluster.invited("paul", "admin"), cluster.invited("rita", "admin").at(cluster, 1));
    cluster.own_ctl(0).says("user remove ida", 0, &[]);
    let statuses = std::thread::scope(|scope| {
        let threads = [(&paul, "rita"), (&rita, "paul")].map(|(person, other)| {
            let fields = [("name", other), ("verb", "disable"), ("step", "confirm")];
            scope.spawn(move || person.post("/change/user", &fields).status)
        });
        threads.map(|thread| thread.join().unwrap())
    });
    assert_eq!(statuses.iter().filter(|status| **status == 200).count(), 1, "{statuses:?}");
    assert!(signs_in(cluster, if statuses[0] == 200 { "paul" } else { "rita" }));
}
