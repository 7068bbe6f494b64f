//! A value means the same in a command, a file, a spreadsheet, the JSON API and the console.

use posthouse_tests::clients::visitor::{CONSOLE, Visitor};
use posthouse_tests::{TestCluster, claims, needs};
use serde_json::{Value, json};

use super::file;
use crate::console::site::token;

struct Site {
    cluster: TestCluster,
    admin: Visitor,
    bearer: String,
}

/// Whether a change was made, and what the client has shown.
type Answer = (bool, String);

impl Site {
    fn command(&self, line: &str) -> Answer {
        let (code, said) = self.cluster.ctl.line(line);
        (code == 0, said)
    }

    fn file(&self, toml: &str) -> Answer {
        self.command(&format!("apply --yes -f {}", file(&self.cluster, "one.toml", toml)))
    }

    fn api(&self, call: &str, request: &Value) -> Answer {
        let options = ["-H", &self.bearer, "--data-binary", &request.to_string()];
        let page = self.cluster.stranger(0).request(&format!("/api/v1/{call}"), &options);
        (page.status == 200, page.body)
    }

    fn console(&self, change: &str, fields: &[(&str, &str)]) -> Answer {
        let page = self.admin.post(&format!("/change/{change}"), &[fields, &[("step", "confirm")]].concat());
        (page.status == 200, page.text())
    }

    /// The keys of an object in the export, or `None` if there is no such object.
    fn stored(&self, table: &str) -> Option<String> {
        let export = self.cluster.ctl.ok(&["export"]);
        let (_, rest) = export.split_once(&format!("[{table}]\n"))?;
        rest.split("\n\n").next().map(str::to_owned)
    }
}

#[test]
#[ignore = "extended: unit tests cover the defaults and the forms of ranges"]
fn a_value_means_the_same_everywhere() {
    needs!("curl");
    let cluster = TestCluster::one_node_with(CONSOLE);
    let bearer = format!("Authorization: Bearer {}", token(&cluster, "script", "admin"));
    let mut site = Site { admin: cluster.invited("anna", "admin"), cluster, bearer };
    claims! {
        site;
        connectors_have_one_set_of_defaults,
        apply_names_what_it_changes,
        ranges_are_read_alike,
        a_pasted_sheet_is_refused,
    }
}

fn connectors_have_one_set_of_defaults(site: &Site) {
    let as_file = |name: &str, from: &str| format!("[connector.{name}]\ntemplate = 'anonymous-relay'\nfrom = '{from}'");
    let connector = json!({"name": "api", "remote_ip_ranges": ["10.20.60.3"],
        "permission_groups": ["anonymous_users"], "rights": ["anonymous:accept_any_recipient"]});
    let form = [("name", "console"), ("template", "anonymous-relay"), ("ranges", "10.20.60.4")];
    let made = [
        ("command", site.command("connector create command --template anonymous-relay --from 10.20.60.1")),
        ("file", site.file(&as_file("file", "10.20.60.2"))),
        ("api", site.api("PutConnector", &json!({"create": true, "connector": connector}))),
        ("console", site.console("new-connector", &form)),
    ];
    for (number, (name, (is_made, said))) in (1..).zip(made) {
        assert!(is_made, "{name}: {said}");
        let shown = site.cluster.ctl.json(&["connector", "show", name]);
        assert_eq!([&shown["max_recipients_per_message"], &shown["max_inbound_connection_per_source"]], [1000, 100]);
        let same = file(&site.cluster, "same.toml", &as_file(name, &format!("10.20.60.{number}")));
        site.cluster.ctl.says(&format!("diff -f {same}"), 0, &["no difference"]);
    }
}

fn apply_names_what_it_changes(site: &Site) {
    let toml = file(&site.cluster, "erp.toml", "[connector.erp]\nrelay = 'internal'\nfrom = '10.20.61.1'");
    site.cluster.ctl.says(&format!("apply -f {toml}"), 0, &["created"]);
    for option in ["", "--atomic"] {
        site.cluster.ctl.says("connector set erp --max-recipients-per-message 5000", 0, &[]);
        site.cluster.ctl.says(&format!("apply -f {toml} {option}"), 0, &["max_recipients_per_message   5000 -> 1000"]);
    }
}

/// Stores a list of ranges, which commas separate, in a new object with this name.
type Way = fn(&Site, &str, &str) -> Answer;

fn listed(ranges: &str) -> Value {
    ranges.split(',').collect()
}

/// Each with the kind of its object.
const WAYS: [(&str, Way); 11] = [
    ("connector", |site, name, ranges| site.command(&format!("connector create {name} --from '{ranges}'"))),
    ("connector", |site, name, ranges| site.file(&format!("[connector.{name}]\nfrom = {}", listed(ranges)))),
    ("connector", |site, name, ranges| {
        let connector = json!({"name": name, "remote_ip_ranges": listed(ranges)});
        site.api("PutConnector", &json!({"create": true, "connector": connector}))
    }),
    ("connector", |site, name, ranges| {
        let lines = ranges.replace(',', "\n");
        site.console("new-connector", &[("name", name), ("template", "internal-only"), ("ranges", &lines)])
    }),
    ("allowlist", |site, _, ranges| site.command(&format!("allowlist add erp '{ranges}'"))),
    ("allowlist", |site, _, ranges| {
        let entries: Vec<Value> = ranges.split(',').map(|range| json!({"range": range})).collect();
        site.api("AddAllowlistEntries", &json!({"connector": "erp", "entries": entries}))
    }),
    ("credential", |site, name, ranges| {
        site.command(&format!("credential create {name} --sender '*' --generate --source-ranges '{ranges}'"))
    }),
    ("credential", |site, name, ranges| {
        let keys = format!("sender = '*'\ncertificate = 'dns:{name}.example'\nsource_ranges = {}", listed(ranges));
        site.file(&format!("[credential.{name}]\n{keys}"))
    }),
    ("credential", |site, name, ranges| {
        let credential = json!({"user": name, "senders": ["*"], "source_ranges": listed(ranges)});
        site.api("PutCredential", &json!({"create": true, "generate": true, "credential": credential}))
    }),
    ("credential", |site, name, ranges| {
        site.console("new-login", &[("user", name), ("set.senders", "*"), ("set.source_ranges", ranges)])
    }),
    ("settings", |site, _, ranges| site.command(&format!("settings set 'dhcp_ranges={ranges}'"))),
];

fn ranges_are_read_alike(site: &Site) {
    // What is typed, whether it is stored as NET.0/24, and what the answer says.
    let values = [
        ("NET.7/24", true, "NET.7/24 has host bits set; stored as NET.0/24"),
        ("NET.0 255.255.255.0", true, ""),
        ("NET.0,255.255.255.0", false, "write the network as NET.0/24"),
        ("NET.*", false, "write NET.0/24"),
    ];
    for (row, (typed, is_stored, words)) in values.into_iter().enumerate() {
        for (column, (kind, way)) in WAYS.into_iter().enumerate() {
            let name = format!("way-{row}-{column}");
            let fill = |text: &str| text.replace("NET", &format!("10.{}.{column}", 100 + row));
            let (is_made, said) = way(site, &name, &fill(typed));
            assert!(is_made == is_stored && said.contains(&fill(words)), "{name}: {typed}: {said}");
            let table = match kind {
                "allowlist" => "connector.erp".to_owned(),
                "settings" => kind.to_owned(),
                _ => format!("{kind}.{name}"),
            };
            let stored = site.stored(&table).unwrap_or_default();
            assert_eq!(stored.contains(&fill("NET.0/24")), is_stored, "{name}: {typed}: {stored}");
        }
    }

    for (command, headings) in
        [("allowlist add erp", "note,ip"), ("credential create --sender '*' --generate", "user,source-ranges")]
    {
        for cell in ["10.20.62.7/24", "10.20.62.0,255.255.255.0"] {
            let sheet = file(&site.cluster, "in.csv", &format!("{headings}\nmfp,\"{cell}\""));
            site.cluster.ctl.says(&format!("{command} --from-file {sheet}"), 8, &["line 2", "10.20.62.0/24"]);
        }
    }
    site.cluster.ctl.says("device list --client-ip '10.20.62.0 255.255.255.0'", 0, &[]);
}

fn a_pasted_sheet_is_refused(site: &Site) {
    for rows in ["IP\tAction\n10.20.63.8\tdeny", "10.20.63.8\tFALSE", "10.20.63.8;2026-12-31"] {
        let (is_made, said) = site.console("add-ranges", &[("connector", "erp"), ("ranges", rows)]);
        assert!(!is_made && said.contains("Line 1"), "{rows}: {said}");
    }
}
