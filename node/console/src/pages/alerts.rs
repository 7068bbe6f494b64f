//! The chats and pagers that are told of warnings.

use maud::{Html, html};
use posthouse_client::words::Tone;
use posthouse_policy::route::Alert;
use posthouse_proto::rpc;
use posthouse_proto::v1;

use crate::failure::Failure;
use crate::params::SecretField;
use crate::ui::command::Command;
use crate::ui::forms::{Field, authorities_field, editable, json, setting_field, text_of};
use crate::ui::list::{Cell, List};
use crate::ui::parts::{begin, changes, head, post_button};
use crate::ui::tested;
use crate::ui::text::count;
use crate::visit::{Answer, Page, Visit};

pub(crate) async fn page(visit: &Visit) -> Result<Answer, Failure> {
    let all = visit.ask(rpc::ListAlerts, &v1::ListRequest { with_usage: true, ..Default::default() }).await?.alerts;
    let row = |alert: &v1::Alert| {
        let named = [("name", alert.name.as_str())];
        let buttons = [begin("Edit", "/change/edit-alert", &named), begin("Remove", "/change/remove-alert", &named)];
        let result = match (alert.last_tried.as_str(), alert.last_error.as_str()) {
            ("", _) => Cell::text("Not known"),
            (at, "") => Cell::badge(Tone::Good, "accepted").noted_at(at, str::to_owned),
            (at, error) => Cell::badge(Tone::Bad, "failed").noted_at(at, |at| format!("{at}: {error}")),
        };
        vec![
            Cell::text(&alert.name),
            Cell::text(&alert.host),
            Cell::text(if alert.mail_risks_only() { "Mail risks" } else { "All warnings" }),
            Cell::text(alert.open.len().to_string()),
            result,
            Cell::buttons(
                &html! { (post_button(visit, "Test", "/alerts/test", &alert.name)) (changes(visit, &alert.name, &buttons)) },
            ),
        ]
    };
    let list = List {
        file: "alerts.csv",
        title: "Receivers",
        headings: &["Name", "Host", "Gets", "Open warnings", "Last request", "_Changes"],
        rows: all.iter().map(row).collect(),
        empty: "No chat or pager is told when mail is stuck.",
    };
    let lead = format!(
        "A warning goes to {} when it has lasted a minute, and when it ends.",
        count(all.len() as u64, "receiver")
    );
    let top = head(visit, "Alerts", &[begin("New alert", "/change/new-alert", &[])], &lead);
    list.answer(visit, |table| Page::new("Alerts", html! { (top) (table) (Command::new("alert list")) }))
}

pub(crate) const PASSED: &str = "The receiver accepted a test from every node.";

pub(crate) async fn test(visit: &Visit) -> Result<Page, Failure> {
    let request = v1::TestRequest { name: visit.params.needed("name")?, this_node_only: false };
    let reply = visit.send(rpc::TestAlert, &request).await?;
    Ok(tested::page(visit, &reply, ["alert test", PASSED, "/alerts"]))
}

/// The fields of a new receiver, or of the `present` one.
pub(crate) fn fields(visit: &Visit, present: Option<&v1::Alert>) -> Html {
    let (object, is_new) = (json(&present), present.is_none());
    let hint = if is_new {
        "the webhook of Teams, Slack or another service; PagerDuty's key or a header follows after a space"
    } else {
        "empty: it stays as it is"
    };
    html! {
        div.form {
            (Field { is_needed: is_new, ..Field::secret(SecretField::AlertUrl, "Web address of a chat or pager", hint) }.show(visit))
            @if is_new { (Field { value: "chat", ..Field::new("name", "Name of the receiver", "") }.needed().show(visit)) }
        }
        details open[!is_new] { summary { "More" } div.form {
            @for setting in editable::<Alert>() { (setting_field(visit, setting, &text_of(setting, &object))) }
            (authorities_field(visit, present.map_or("", v1::Alert::tls_ca)))
        } }
    }
}
