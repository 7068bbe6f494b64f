//! The settings of the cluster.

use maud::html;
use posthouse_client::words::or_dash;
use posthouse_proto::rpc;
use posthouse_proto::v1;

use crate::failure::Failure;
use crate::ui::command::Command;
use crate::ui::list::{Cell, List};
use crate::ui::parts::{begin, head};
use crate::ui::setting_words::{hint, label};
use crate::ui::text::{count, text};
use crate::visit::{Answer, Page, Visit};

pub(crate) async fn page(visit: &Visit) -> Result<Answer, Failure> {
    let mut all = visit.ask(rpc::ListSettings, &v1::ListRequest::default()).await?.settings;
    let is_changed = |setting: &v1::Setting| setting.value != setting.default_value;
    all.sort_by_key(|setting| !is_changed(setting));
    let row = |setting: &v1::Setting| {
        let meaning = hint(&setting.meaning);
        vec![
            Cell::text(label(&setting.key)).noted(&setting.key),
            Cell::new(
                &setting.value,
                html! { (text(&or_dash(&setting.value))) @if is_changed(setting) { " " span.badge { "Changed" } } },
            ),
            Cell::new(&meaning, html! { span.muted { (meaning) } }),
        ]
    };
    let list = List {
        file: "settings.csv",
        title: "Settings of the cluster, the changed first",
        headings: &["Setting", "Value", "Meaning"],
        rows: all.iter().map(row).collect(),
        empty: "",
    };
    let lead = format!(
        "The cluster differs from the defaults in {}.",
        count(all.iter().filter(|setting| is_changed(setting)).count() as u64, "setting")
    );
    let top = head(
        visit,
        "Settings",
        &[begin("Setup", "/setup", &[]), begin("Edit the settings", "/change/settings", &[])],
        &lead,
    );
    list.answer(visit, |table| Page::new("Settings", html! { (top) (table) (Command::new("settings list")) }))
}
