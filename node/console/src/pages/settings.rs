//! The settings of the cluster, and its administrators with their sign-ins.

use maud::{Markup, html};
use posthouse_client::words::{Tone, logins, or_dash};
use posthouse_proto::v1::{self, Administrator};

use super::connectors::part;
use crate::failure::Failure;
use crate::ui::command::Command;
use crate::ui::parts::{Table, badge, begin, changes};
use crate::ui::text::{capital, count, text, when};
use crate::visit::{Page, Visit, call};

pub(crate) async fn page(visit: &Visit) -> Result<Page, Failure> {
    let (mut all, people) = tokio::try_join!(
        call!(visit, list_settings, v1::ListRequest::default()),
        call!(visit, list_administrators, v1::ListRequest::default()),
    )?;
    all.settings.sort_by_key(|setting| setting.value == setting.default_value);
    let setting = |setting: &v1::Setting| {
        html! {
            th scope="row" { (setting.key) }
            td { (text(&or_dash(&setting.value))) @if setting.value != setting.default_value { " " span.badge { "Changed" } } }
            td.muted { (capital(&setting.meaning)) }
        }
    };
    let (shown, foot) = part(visit, &people.administrators, |person| person.name.clone())?;
    let control = |label, path| Some(html! { div.row { (changes(visit, "", &[begin(label, path, &[])])) } });
    let headings = ["Name", "Role", "State", "Signs in by", "Open sign-ins", "_Changes"];
    let content = html! {
        div.row { h1 { "Settings" } a.button.end href="/roles" { "What each role may do" } }
        (Table { foot, control: control("Invite a person", "/change/invite"), ..Table::new("Administrators", &headings, shown.iter().map(|one| person(visit, one))) })
        (Command::new("user list"))
        (Table { control: control("Edit the settings", "/change/settings"), ..Table::new("Settings of the cluster, changed ones first", &["Setting", "Value", "Meaning"], all.settings.iter().map(setting)) })
        (Command::new("settings list"))
    };
    Ok(Page::new("Settings", content))
}

fn person(visit: &Visit, person: &Administrator) -> Markup {
    let (label, verb) = if person.state == "disabled" { ("Enable", "enable") } else { ("Disable", "disable") };
    let newest = person.sessions.iter().max_by_key(|session| &session.created_at);
    html! {
        th scope="row" { (text(&person.name)) }
        td { (person.role) }
        td { (badge(if person.state == "active" { Tone::Good } else { Tone::Warning }, &person.state)) }
        td { (or_dash(&logins(person))) }
        td { @if let Some(newest) = newest { (count(person.sessions.len() as u64, "browser")) span.muted { " · the last at " (when(&newest.created_at)) " from " (newest.from) } } @else { "-" } }
        td { div.row { (changes(visit, &person.name, &[begin(label, "/change/user", &[("name", &person.name), ("verb", verb)])])) } }
    }
}
