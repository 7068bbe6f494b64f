//! Tests and backups as the audit trail has them. The entry of a test has a fingerprint of the settings that were
//! tried. So a test before saving counts for the saved object, and no test counts for other settings.

use posthouse_core::pki::sha256_hex;
use posthouse_core::records::audit::{Action, read_actions};
use posthouse_policy::route::{Alert, SendConnector};
use posthouse_policy::state::SecretName;
use posthouse_proto::v1;
use posthouse_storage::journal::Kind;
use serde_json::{Value, json};

use crate::context::Context;
use crate::records::audit::BACKUP;
use crate::records::reading::Reading;

// Names of actions, and of their fields.
pub(crate) const ROUTE_TEST: &str = "route test";
pub(crate) const DIRECTORY_TEST: &str = "directory test";
pub(crate) const ALERT_TEST: &str = "alert test";
pub(crate) const MESSAGE_TEST: &str = "message test";
pub(crate) const SETTINGS: &str = "settings";
pub(crate) const ID: &str = "id";

/// The newest entries that are read.
const ACTIONS_MAX: usize = 5000;

/// The tests and backups of all nodes, the newest first.
pub(super) struct Trail {
    actions: Vec<Action>,
    /// Nodes whose newest entries may be missing.
    pub(super) unreachable: Vec<String>,
}

impl Trail {
    pub(super) async fn read(context: &Context) -> Self {
        let is_wanted = |one: &Action| [ROUTE_TEST, ALERT_TEST, MESSAGE_TEST, BACKUP].contains(&one.action.as_str());
        let mut reading = Reading::begin(context, false).await;
        let found = reading
            .read(move |store| read_actions(store, &[Kind::AUDIT], &(0..i64::MAX), ACTIONS_MAX, is_wanted))
            .await;
        let unreachable = reading.scope(&[Kind::AUDIT], &(0..i64::MAX)).unreachable;
        Self { actions: found.into_iter().map(|(_, action)| action).collect(), unreachable }
    }

    /// The newest test of the settings with this fingerprint.
    pub(super) fn test_of(&self, fingerprint: &str) -> Option<&Action> {
        self.actions.iter().find(|one| last_field(one, SETTINGS) == Some(fingerprint))
    }

    /// The newest action with this name that has succeeded.
    pub(super) fn newest(&self, name: &str) -> Option<&Action> {
        self.actions.iter().find(|one| one.action == name && one.error.is_empty())
    }
}

/// The value of the last field of an entry, if it has this name.
pub(super) fn last_field<'a>(action: &'a Action, name: &str) -> Option<&'a str> {
    action.filter.rsplit(' ').next()?.strip_prefix(name)?.strip_prefix("=\"")?.strip_suffix('"')
}

/// The number of results, if none has failed.
pub(crate) fn passed(reply: &v1::TestReply) -> Option<usize> {
    reply.results.iter().all(|one| one.ok).then_some(reply.results.len())
}

/// The fingerprint of what a connection of the route depends on.
pub(crate) fn of_route(context: &Context, route: &SendConnector) -> String {
    let secret = (context.queue.outbound().open_secret)(route).ok();
    let oauth = route.oauth().map(|client| (&client.token_url, &client.client_id, &client.scope, &client.proxy));
    let login = (route.auth.as_ref().map(|auth| &auth.user), secret, oauth);
    let tls = (route.tls, route.tls_on_connect, &route.tls_names, &route.tls_ca_pem, &route.tls_certificate_name);
    fingerprint(context, &json!([route.smart_hosts, route.source_addresses, route.fqdn, route.dane, tls, login]))
}

/// The same for a receiver of alerts.
pub(crate) fn of_alert(context: &Context, alert: &Alert) -> String {
    let name = SecretName::AlertUrl { alert: &alert.name }.context();
    let url = context.data_key.open(&name, &alert.sealed_url).ok();
    fingerprint(context, &json!([url, alert.proxy, alert.tls_ca, alert.format]))
}

/// With the data key, so that a reader of the trail cannot try passwords against it.
fn fingerprint(context: &Context, settings: &Value) -> String {
    format!("{:.12}", sha256_hex(&[context.data_key.to_bytes(), settings.to_string().into_bytes()].concat()))
}
