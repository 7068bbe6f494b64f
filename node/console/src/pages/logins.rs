//! The logins of devices and applications.

use maud::{Markup, html};
use posthouse_client::words::Tone;
use posthouse_proto::v1::{self, Credential};

use super::connectors::part;
use crate::failure::Failure;
use crate::params::url;
use crate::ui::command::Command;
use crate::ui::parts::{Table, badge, begin, changes, find, usage_gaps};
use crate::ui::text::{short, text, when};
use crate::visit::{Page, Visit, call};

pub(crate) async fn page(visit: &Visit) -> Result<Page, Failure> {
    let reply = call!(visit, list_credentials, v1::ListRequest { with_usage: true }).await?;
    let (shown, foot) =
        part(visit, &reply.credentials, |login| format!("{} {} {}", login.user, login.note(), login.owner()))?;
    let table = Table {
        foot,
        empty: if reply.credentials.is_empty() { "There is no login yet." } else { "No login has this text." },
        control: Some(find(visit, "User name or note", &[])),
        ..Table::new(
            "Logins of devices",
            &["User name", "May send as", "Last login", "Ends", "State", "_Changes"],
            shown.iter().map(|login| row(visit, login)),
        )
    };
    let content = html! {
        div.row { h1 { "Logins" } div.row.end { (changes(visit, "", &[begin("New login", "/change/new-login", &[])])) } }
        p.muted { "A device with a login may send from any network, but only as its own sender addresses." }
        (usage_gaps(reply.usage.as_ref()))
        (table)
        (Command::new("credential list"))
    };
    Ok(Page::new("Logins", content))
}

fn row(visit: &Visit, login: &Credential) -> Markup {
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
    let mut all = vec![
        begin("Edit", "/change/edit-login", &named),
        begin("New password", "/change/rotate-login", &named),
        begin(label, "/change/edit-login", &switched),
    ];
    if is_group {
        // Its members have passwords of their own.
        all.remove(1);
    }
    html! {
        th scope="row" { a href=(url("/devices/card", &named)) { (text(&login.user)) } p.muted.plain { (short(login.note())) }
            @if is_group { p.muted.plain { "Members of " (short(login.group())) " in directory " (text(login.directory())) } }
        }
        td { (short(&posthouse_client::words::senders(login).join(", "))) }
        td { (when(&login.last_seen)) }
        td { (when(login.expires_at())) }
        td { (badge(tone, state)) }
        td { div.row { (changes(visit, &login.user, &all)) } }
    }
}
