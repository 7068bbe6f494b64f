//! Spreadsheets, and what the product writes itself, with a real cluster. Also the names of options.

use std::os::unix::fs::PermissionsExt;

use posthouse_tests::{TestCluster, claims};
use proptest::strategy::{Strategy, ValueTree};
use proptest::test_runner::TestRunner;

use super::file;

#[test]
#[ignore = "extended: a quick test covers its subject"]
fn saved_files_are_read() {
    let mut cluster = TestCluster::one_node();
    claims! {
        cluster;
        passwords_go_to_a_new_file,
        an_inventory_keeps_what_it_does_not_give,
        a_sheet_grants_no_more_than_its_cells,
        an_inventory_needs_one_confirmation,
        any_accepted_name_is_read_back,
        one_thing_has_one_name,
        a_list_can_be_larger_than_a_request,
    }
}

fn passwords_go_to_a_new_file(cluster: &TestCluster) {
    let (ctl, out) = (&cluster.ctl, cluster.path().join("passwords.csv"));
    let rows = "Printers,,\nuser,sender,expires,floor,password\nmfp,a@corp.example;b@corp.example,31.12.2099,3\n";
    let create = |rows: &str| {
        format!("credential create --from-file {} --generate --out {}", file(cluster, "in.csv", rows), out.display())
    };
    let said = ctl.says(&create(rows), 0, &["left out: floor"]);
    let written = std::fs::read_to_string(&out).unwrap();
    assert!(
        written.contains("mfp,") && !said.contains("mfp,") && out.metadata().unwrap().permissions().mode() & 0o77 == 0
    );
    ctl.says("credential show mfp -o json", 0, &["\"b@corp.example", "2099-12-31"]);
    let more = create(&format!("{rows}fax,a@corp.example,,,\"1,23457E+11\"\n"));
    ctl.says(&more, 8, &["another file"]);
    ctl.says(&format!("{more}2"), 6, &["line 3: credential \"mfp\" exists", "--skip-existing"]);
    // The empty file of a command that still runs, and is then interrupted.
    let left = std::fs::File::create(format!("{}2", out.display())).unwrap();
    left.lock().unwrap();
    ctl.says(&format!("{more}2 --skip-existing"), 8, &["another file"]);
    drop(left);
    ctl.says(&format!("{more}2 --skip-existing"), 0, &["1 credential created", "line 4 looks like a number"]);
    ctl.says(&format!("{more}3 --skip-existing"), 0, &["unchanged"]);
    assert_eq!(std::fs::read_to_string(&out).unwrap(), written);
}

fn an_inventory_keeps_what_it_does_not_give(cluster: &TestCluster) {
    let add = |rows| format!("allowlist add printers --from-file {}", file(cluster, "in.csv", rows));
    cluster.ctl.says(&add("Name;IP Address;Owner;Expires\nmfp;127.0.44.1;Anna;12/31/2099\n"), 0, &[]);
    cluster.ctl.says(
        &add("address,note,is_likely_balancer\n127.0.44.1,hall,false\n127.0.44.2,,true\n"),
        0,
        &["balancers"],
    );
    cluster.ctl.says(&add("address\n127.0.44.2\n127.0.44.3/24\n"), 8, &["line 3"]);
    cluster.ctl.says(&add("address,owner\n127.0.44.2,Bob\n127.0.44.3,B\u{1b}ob\n"), 8, &["line 3", "owner"]);
    assert!(!cluster.ctl.says("allowlist list printers -o csv", 0, &["Anna", "hall", "2099-12-31"]).contains("44.2"));
}

fn a_sheet_grants_no_more_than_its_cells(cluster: &TestCluster) {
    const RANGES: &str = "allowlist add printers";
    const LOGINS: &str = "credential create --generate --sender a@corp.example";
    const ALIASES: &str = "alias add --domain corp.example";
    let ctl = &cluster.ctl;
    let read = |command: &str, rows: &str| format!("{command} --from-file {}", file(cluster, "in.csv", rows));
    let before = ctl.ok(&["export"]);
    for (command, rows, words) in [
        (RANGES, "IP,Action\n127.0.47.8,deny", "\"deny\" in line 2"),
        (RANGES, "IP,End date\n127.0.47.8,2099-12-31", "call it expires"),
        (RANGES, "IP;Gültig bis\n127.0.47.7;unbefristet\n127.0.47.8;31.12.2099", "line 3"),
        (RANGES, "IP,Enabled\n127.0.47.7,yes\n127.0.47.8,", "line 3"),
        (RANGES, "IP,Enabled\n127.0.47.8,later", "line 2"),
        (RANGES, "IP,expired\n127.0.47.8,true", "expired"),
        (LOGINS, "user,Allowed IPs\nfax2,127.0.47.8", "call it source-ranges"),
        (LOGINS, "user,Blocked\nfax2,yes", "enabled that has no in these rows"),
        (LOGINS, "user,Enabled\nfax2,yes\nfax3,", "line 3"),
        (LOGINS, "user\nfax2\u{200b}", "line 2"),
        (LOGINS, "user,password\nfax2,#N/A", "line 2"),
        (ALIASES, "pattern,to\nsales@corp.example,#N/A", "in.csv:2"),
        (ALIASES, "pattern,to\nsales@corp.example,-", "in.csv:2"),
        (ALIASES, "pattern,to\nsales@corp.example,n/a", "in.csv:2"),
        (ALIASES, "pattern,to\n#N/A,anna", "in.csv:2"),
        (ALIASES, "pattern,to,Ends\nsales@corp.example,anna,2026-12-31", "Ends"),
    ] {
        ctl.says(&format!("{} --yes", read(command, rows)), 8, &[words]);
    }
    ctl.says(&format!("{LOGINS} fax2\u{200b}"), 8, &["U+200B"]);
    assert_eq!(ctl.ok(&["export"]), before);

    ctl.says(&read(RANGES, "IP,Device,Enabled\n127.0.47.7,mfp,TRUE\n127.0.47.8,old fax,FALSE"), 0, &["line 3"]);
    assert!(!ctl.says("allowlist list printers", 0, &["127.0.47.7"]).contains("127.0.47.8"));
    let names = "pattern,to\nsales@corp.example,\"Berg, Anna\"";
    ctl.says(&read(ALIASES, names), 0, &["line 2: \"Berg, Anna\" is completed to Berg@corp.example, Anna@"]);
}

fn an_inventory_needs_one_confirmation(cluster: &TestCluster) {
    let add = |rows: &str| format!("allowlist add printers --from-file {}", file(cluster, "in.csv", rows));
    let plain = "IP,Name,Model,MAC,Floor,Room,Firmware,Warranty until\n\
                 127.0.48.1,mfp-1,HP M428,00:1b:a9:12:34:56,1,2.14,4.2.1,";
    cluster.ctl.says(&add(plain), 0, &["left out: Name, Model"]);

    let dated = add("IP,Bought on,Colour,Gateway\n127.0.48.2,2021-03-01,yes,127.0.48.254");
    let refusal = cluster.ctl.says(&dated, 8, &[]);
    let (_, options) = refusal.lines().find_map(|line| line.split_once("add: ")).unwrap();
    cluster.ctl.says(&format!("{dated} {options}"), 0, &["127.0.48.2", "left out: Bought on, Colour, Gateway"]);
    cluster.ctl.says(&format!("{dated} --ignore-column colour"), 8, &["Bought on"]);
}

fn a_list_can_be_larger_than_a_request(cluster: &TestCluster) {
    const ROWS: usize = 4_500;
    let note = "n".repeat(1_000);
    let rows: String = (0..ROWS).map(|row| format!("10.9.{}.{},{note}\n", row / 250, row % 250)).collect();
    let list = file(cluster, "long.csv", &format!("address,note\n{rows}"));
    cluster.ctl.says("connector create long --from 10.8.0.1", 0, &[]);

    cluster.ctl.says(&format!("allowlist add long --from-file {list}"), 0, &["several revisions"]);
    assert_eq!(cluster.ctl.ok(&["allowlist", "list", "long", "-o", "csv"]).matches(&note).count(), ROWS);
}

fn any_accepted_name_is_read_back(cluster: &TestCluster) {
    let (ctl, mut runner) = (&cluster.ctl, TestRunner::deterministic());
    let mut text = |pattern: &str| pattern.new_tree(&mut runner).unwrap().current();
    let (before, mut accepted) = (file(cluster, "before.toml", &ctl.ok(&["export"])), [0; 4]);
    for number in 0..20 {
        let [name, note] = [(); 2].map(|()| text("['=@a\"-]['\"\\\\=+;,#. ü\\[-]{0,5}[a'\"]"));
        let (note, local, range) = (format!("--note={note}"), text("[a'=+#-]{1,3}"), format!("127.0.45.{number}"));
        let (to, pattern) = (format!("--to={local}@far.example,@corp.example"), format!("{local}@old.example"));
        let certificates =
            [format!("--certificate=subject:CN=a{number}, O=b"), format!("--certificate=dns:a{number}.example")];
        let commands: [&[&str]; 4] = [
            &[
                "credential",
                "create",
                &note,
                "--sender=@*.corp.example,a@corp.example",
                "--generate",
                &certificates[0],
                &certificates[1],
                "--",
                &name,
            ],
            &["allowlist", "add", "printers", &range, &note, "--expires=2099-01-01"],
            &["alias", "add", &to, "--", &pattern],
            &["connector", "create", &note, "--from", &format!("127.0.46.{number}"), "--", &name],
        ];
        accepted
            .iter_mut()
            .zip(commands)
            .for_each(|(count, command)| *count += u32::from(ctl.run(command).status.success()));
    }
    assert!(accepted.iter().all(|count| *count >= 5), "{accepted:?}");
    let all = file(cluster, "all.toml", &ctl.ok(&["export"]));
    ctl.says(&format!("diff -f {all} --prune"), 0, &[]);
    let lists =
        ["credential", "allowlist", "alias"].map(|noun| file(cluster, noun, &ctl.ok(&[noun, "list", "-o", "csv"])));
    ctl.says(&format!("apply -f {before} --prune --yes"), 0, &[]);
    for (command, list) in
        ["credential create --generate --skip-existing", "allowlist add printers", "alias add"].iter().zip(lists)
    {
        ctl.says(&format!("{command} --from-file {list}"), 0, &[]);
    }
    let differences: serde_json::Value =
        serde_json::from_slice(&ctl.run(&["diff", "-f", &all, "--prune", "-o", "json"]).stdout).unwrap();
    for one in differences["objects"].as_array().unwrap() {
        assert!(
            one["object"].as_str().unwrap().starts_with("connector/") && one["object"] != "connector/printers",
            "{one}"
        );
    }
}

fn one_thing_has_one_name(cluster: &TestCluster) {
    let dir = cluster.path().display();
    super::send(cluster.smtp, "127.0.31.7", ["a@corp.example"; 2], "seen");
    for (line, words) in [
        ("credential set mfp --recipients-per-day unlimited --sender '@*.corp.example'", "changed"),
        ("explain ip 127.0.50.1 --port 465 --tls --credential mfp --sender a@web.corp.example", "250"),
        ("connector test printers --from a@corp.example", "Sender OK"),
        ("connector set printers --tls optional --note x", "changed"),
        ("allowlist stale --since 30d -o json", "\"days\": 30"),
        ("settings set keep_failed_hours=3d keep_failed_mib=2GB", "set"),
        ("history list -o json", "72, keep_failed_mib = 2048"),
        (&format!("message export --all --since 1h --out {dir}/x.csv"), ""),
        (&format!("api-token create script --expires never --out {dir}/x.toml"), "added"),
        ("api-token list", "script"),
        ("api-token remove script --yes", "removed"),
        ("route disable default", "changed"),
        ("route list", "disabled"),
        ("alias set root --to ops@corp.example", "set"),
        ("alias show root", "ops@corp.example"),
        ("device show 127.0.31.7", "printers"),
    ] {
        cluster.ctl.says(line, 0, &[words]);
    }
    cluster.ctl.says("api-token remove admin --yes", 3, &[]);
    cluster.ctl.says("settings set keep_failed_hours=90m", 2, &["whole number of hours"]);
}
