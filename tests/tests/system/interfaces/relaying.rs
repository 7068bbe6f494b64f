//! Who may relay: ranges, the open-relay guard, and the defaults of a connector.

use serde_json::json;

use super::table::{Row, Subject, Table};

pub(super) fn ranges_are_read_and_guarded_alike(table: &Table) {
    let file =
        |name: &str, ranges: &str| format!("[connector.{name}]\ntemplate = \"anonymous-relay\"\nfrom = \"{ranges}\"");
    let range = |row: Row, range: &str| {
        row.command(format!("allowlist add hall {range}"))
            .atomic_file(file("hall", &format!("10.20.0.1,{range}")))
            .api("AddAllowlistEntries", json!({"connector": "hall", "ranges": range.split(',').collect::<Vec<_>>()}))
            .form("/change/add-ranges?connector=hall", &[("ranges", &range.replace(',', "\n"))])
    };
    table.check(
        &Subject {
            given: &["connector create hall --template anonymous-relay --from 10.20.0.1"],
            show: "allowlist list hall",
            clear: &["connector delete hall"],
        },
        [
            range(Row::refused("a wide range", "PH-ALLOW-007"), "10.30.0.0/16"),
            range(Row::stored("a narrow range", json!({"/entries/1/range": "10.30.0.0/24"})), "10.30.0.0/24"),
            range(Row::stored("host bits", json!({"/entries/1/range": "10.30.0.0/24"})), "10.30.0.7/24"),
            range(Row::refused("a netmask as an item", "PH-ALLOW-002"), "10.30.0.0,255.255.255.0"),
        ],
    );
}

pub(super) fn a_new_connector_has_one_set_of_defaults(table: &Table) {
    let connector = json!({
        "name": "hall", "remote_ip_ranges": ["10.20.0.1"],
        "permission_groups": ["anonymous_users"], "rights": ["anonymous:accept_any_recipient"],
    });
    let limits = json!({"/max_recipients_per_message": 1000, "/max_inbound_connection_per_source": 100});
    table.check(
        &Subject { given: &[], show: "connector show hall", clear: &["connector delete hall"] },
        [Row::stored("the template for devices", limits)
            .command("connector create hall --template anonymous-relay --from 10.20.0.1")
            .atomic_file("[connector.hall]\ntemplate = \"anonymous-relay\"\nfrom = \"10.20.0.1\"")
            .api("PutConnector", json!({"connector": connector, "create": true}))
            .form("/change/new-connector", &[("name", "hall"), ("ranges", "10.20.0.1")])],
    );
}

pub(super) fn the_guard_covers_domains_and_aliases(table: &Table) {
    table.check(
        &Subject { given: &[], show: "domain list", clear: &[] },
        [Row::refused("the domains of a registry", "PH-DOM-004")
            .command("domain add '*.co.uk'")
            .atomic_file("[domain]\n\"*.co.uk\" = \"authoritative\"")
            .api("PutDomain", json!({"domain": {"name": "*.co.uk"}, "create": true}))
            .form("/change/add-domain", &[("name", "*.co.uk")])],
    );

    let alias = json!({"kind": "alias", "put": [{"pattern": "@corp.example", "to": ["@partner.example"]}]});
    table.check(
        &Subject { given: &[], show: "alias list", clear: &[] },
        [Row::refused("a whole domain passed to another", "PH-ALIAS-003")
            .command("alias add @corp.example --to @partner.example")
            .atomic_file("[alias]\n\"@corp.example\" = [\"@partner.example\"]")
            .api("PutAddressRules", alias)
            .form("/change/new-alias", &[("pattern", "@corp.example"), ("to", "@partner.example")])],
    );
}
