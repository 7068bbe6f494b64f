//! What takes an administrator's rights also ends what stems from them. Files have no administrators.

use serde_json::json;

use super::table::{Row, Subject, Table};
use crate::console::site::token;

pub(super) fn access_ends_with_its_owner(table: &Table) {
    let make_tokens = || {
        _ = std::fs::remove_file(table.cluster.path().join("maker.toml"));
        let bearer = format!("Authorization: Bearer {}", token(&table.cluster, "maker", "admin"));
        let child = json!({"name": "child", "role": "admin", "create": true, "new_token": true}).to_string();
        let options = ["-H", &bearer, "--data-binary", &child];
        table.cluster.stranger(0).request("/api/v1/PutAdministrator", &options).has(200, &[]);
    };
    // The list is sorted by name: child, maker, script.
    let first = |claim, name: &str| Row::stored(claim, json!({"/administrators/0/name": name}));
    table.check_after(
        &make_tokens,
        &Subject { given: &[], show: "api-token list", clear: &["user remove child", "user remove maker"] },
        [
            first("a removal", "script")
                .command("user remove maker")
                .api("DeleteAdministrator", json!({"name": "maker"}))
                .form("/change/remove-user?name=maker", &[]),
            first("a removal that keeps access", "child")
                .command("user remove maker --keep-access")
                .api("DeleteAdministrator", json!({"name": "maker", "options": {"keep_access": true}}))
                .form("/change/remove-user?name=maker&keep_access=true", &[]),
            first("a suspension", "maker")
                .command("user disable maker")
                .api("PutAdministrator", json!({"name": "maker", "disabled": true}))
                .form("/change/user?name=maker&verb=disable", &[]),
            first("a lower role", "maker")
                .command("user set maker --role viewer")
                .api("PutAdministrator", json!({"name": "maker", "role": "viewer"}))
                .form("/change/role?name=maker", &[("role", "viewer")]),
        ],
    );
}
