//! Postfix, Exchange and IIS accept lines that end with LF alone, and scripts rely on it. A connector refuses them by
//! default, because they can hide a second message. So only clients that relay by their address get the repair at once.

use posthouse_policy::advice::command;
use serde_json::json;

use super::findings::Findings;
use super::versions::Relay;
use crate::configuration::imported::Keys;

/// Lets a connector with these `keys` repair line endings, if its clients relay. Returns whether it is left to the
/// administrator.
pub(super) fn repair(keys: &mut Keys) -> bool {
    let relay = Relay::of(keys);
    if relay == Relay::External {
        keys.push(("leniencies".to_owned(), json!(["repair_line_endings"])));
    }
    relay == Relay::Internal
}

/// What is left to the administrator.
pub(super) fn task(connector: &str) -> String {
    format!("lines that end with LF alone on connector {connector}, which the old server accepts")
}

pub(super) fn leave(connector: &str, what: String, findings: &mut Findings) {
    let command = command!("posthousectl connector set", connector, "--leniencies", "repair_line_endings");
    findings.leave_for(connector, what, command);
}
