//! Active Directory and other LDAP servers, whose accounts log in with their own passwords.

use maud::{Html, html};
use posthouse_client::connector::values;
use posthouse_client::words::Tone;
use posthouse_policy::credential::Directory;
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

/// The settings that a new directory asks for in words of its own.
const FIRST: [&str; 3] = ["servers", "user", "offline_for_secs"];
const OFFLINE: [(&str, &str); 2] = [
    ("0s", "Logins fail; no password hash is stored"),
    ("72h", "Known accounts log in for 72 hours, by stored hashes"),
];
pub(crate) const PASSED: &str = "The directory answers every node.";

pub(crate) async fn page(visit: &Visit) -> Result<Answer, Failure> {
    let (all, logins) = tokio::try_join!(
        visit.ask(rpc::ListDirectories, &v1::ListRequest::default()),
        visit.ask(rpc::ListCredentials, &v1::ListRequest::default()),
    )?;
    let groups: Vec<_> = logins
        .credentials
        .iter()
        .filter(|login| login.enabled() && !login.expired && !login.directory().is_empty())
        .collect();
    let row = |directory: &v1::Directory| {
        let name = directory.name.as_str();
        let (named, group) = ([("name", name)], [("set.directory", name), ("set.own_addresses", "true")]);
        let buttons = [
            begin("Add a group", "/change/new-login", &group),
            begin("Edit", "/change/edit-directory", &named),
            begin("Remove", "/change/remove-directory", &named),
        ];
        let own: Vec<&str> =
            groups.iter().filter(|login| login.directory() == name).map(|login| login.group()).collect();
        vec![
            Cell::text(name).noted(&directory.domain),
            Cell::text(values(&directory.servers).join(", ")),
            if own.is_empty() { Cell::badge(Tone::Warning, "none") } else { Cell::text(own.join(", ")) },
            Cell::text(directory.accounts.to_string()),
            Cell::buttons(
                &html! { (post_button(visit, "Test", "/directories/test", name)) (changes(visit, name, &buttons)) },
            ),
        ]
    };
    let list = List {
        file: "directories.csv",
        title: "Active Directory and LDAP",
        headings: &["Name", "Servers", "Groups that may send", "Known accounts", "_Changes"],
        rows: all.directories.iter().map(row).collect(),
        empty: "There is no directory. With a directory, devices keep the accounts that they use with Exchange.",
    };
    let lead = format!("The members of {} may log in with their own passwords.", count(groups.len() as u64, "group"));
    let top = head(visit, "Directories", &[begin("New directory", "/change/new-directory", &[])], &lead);
    list.answer(visit, |table| Page::new("Directories", html! { (top) (table) (Command::new("directory list")) }))
}

pub(crate) async fn test(visit: &Visit) -> Result<Page, Failure> {
    let request = v1::TestRequest { name: visit.params.needed("name")?, this_node_only: false };
    let reply = visit.send(rpc::TestDirectory, &request).await?;
    Ok(tested::page(visit, &reply, ["directory test", PASSED, "/directories"]))
}

/// The fields of a new directory, or of the `present` one.
pub(crate) fn fields(visit: &Visit, present: Option<&v1::Directory>) -> Html {
    let (object, is_new) = (json(&present), present.is_none());
    let some = |is_first: bool| {
        let settings = editable::<Directory>().filter(|setting| FIRST.contains(&setting.name) == is_first);
        html! { @for setting in settings { (setting_field(visit, setting, &text_of(setting, &object))) } }
    };
    let password = |hint| Field { is_needed: is_new, ..Field::secret(SecretField::Password, "Its password", hint) };
    html! {
        div.form {
            @if is_new {
                (Field::new("servers", "Domain controller", "such as dc1.corp.example; several are separated by commas").needed().show(visit))
                (Field::new("group", "Group that may send", "such as SMTP-Relay; each member may send to anyone, as its own addresses").show(visit))
                (Field::new("set.user", "Account that reads", "such as svc-posthouse@corp.example").needed().show(visit))
                (password("").show(visit))
                (Field { choices: &OFFLINE, ..Field::new("set.offline_for_secs", "While no domain controller answers", "") }.show(visit))
                (Field { value: "ad", ..Field::new("name", "Name of the directory", "") }.needed().show(visit))
            } @else {
                (some(true))
                (password("empty: it stays as it is; a new server needs it again").show(visit))
            }
            (authorities_field(visit, present.map_or("", v1::Directory::tls_ca)))
        }
        details { summary { "More" } div.form { (some(false)) } }
    }
}
