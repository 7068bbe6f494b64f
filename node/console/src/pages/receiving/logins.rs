//! The logins of devices and applications.

use maud::html;
use posthouse_client::words::Tone;
use posthouse_proto::rpc;
use posthouse_proto::v1::{self, Credential};

use crate::failure::Failure;
use crate::params::url;
use crate::ui::command::Command;
use crate::ui::list::{Cell, List};
use crate::ui::parts::{begin, changes, usage_gaps};
use crate::visit::{Answer, Page, Visit};

pub(crate) async fn page(visit: &Visit) -> Result<Answer, Failure> {
    let reply = visit.ask(rpc::ListCredentials, &v1::ListRequest { with_usage: true, ..Default::default() }).await?;
    let list = List {
        file: "logins.csv",
        title: "Logins of devices",
        headings: &["User name", "May send as", "Last login", "Ends", "State", "_Changes"],
        rows: reply.credentials.iter().map(|login| row(visit, login)).collect(),
        empty: "There is no login yet.",
    };
    let content = |table| {
        html! {
            div.row { h1 { "Device logins" } div.row.end { (changes(visit, "", &[begin("New login", "/change/new-login", &[])])) } }
            p.muted { "A device with a login may send from any network, but only as its own sender addresses." }
            (usage_gaps(reply.usage.as_ref()))
            (table)
            (Command::new("credential list"))
        }
    };
    list.answer(visit, |table| Page::new("Device logins", content(table)))
}

fn row(visit: &Visit, login: &Credential) -> Vec<Cell> {
    let (tone, state) = match login {
        _ if !login.enabled() => (Tone::Warning, "disabled"),
        _ if login.expired => (Tone::Bad, "expired"),
        _ if login.secrets.len() > 1 => (Tone::Warning, "two passwords"),
        _ => (Tone::Good, "enabled"),
    };
    let (label, enabled) = if login.enabled() { ("Disable", "false") } else { ("Enable", "true") };
    let (named, switched) = (
        [("user", login.user.as_str())],
        [("user", login.user.as_str()), ("set.enabled", enabled), ("step", "review")],
    );
    let is_group = !login.directory().is_empty();
    let finished = [named[0], ("finish", "true")];
    let mut all = vec![
        begin("Edit", "/change/edit-login", &named),
        begin("New password", "/change/rotate-login", &named),
        begin(label, "/change/edit-login", &switched),
        begin("Delete", "/change/delete-login", &named),
    ];
    if is_group {
        // Its members have passwords of their own.
        all.remove(1);
    } else if login.secrets.len() > 1 {
        all.insert(2, begin("End old password", "/change/rotate-login", &finished));
    }
    let members = is_group.then(|| format!("Members of {} in directory {}", login.group(), login.directory()));
    vec![
        Cell::link(&login.user, &url("/devices/card", &named))
            .noted(login.note())
            .noted(login.owner())
            .noted(&members.unwrap_or_default()),
        Cell::text(posthouse_client::words::senders(login).join(", ")),
        Cell::time(&login.last_seen),
        Cell::time(login.expires_at()),
        Cell::badge(tone, state),
        Cell::buttons(&changes(visit, &login.user, &all)),
    ]
}
