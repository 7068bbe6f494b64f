//! Changes of the logins of devices. The history does not keep their past, so an undo is the opposite change.

use maud::{Html, html};
use posthouse_client::connector::has_logins;
use posthouse_client::words::{Tone, or_dash};
use posthouse_policy::connector::SenderPattern;
use posthouse_policy::credential::Credential;
use posthouse_policy::setting::{Kind, Setting};
use posthouse_proto::rpc;
use posthouse_proto::v1;
use serde_json::Value;

use super::call::{Call, Outcome};
use super::plan::{Form, Plan, Sequel, Undo};
use crate::failure::Failure;
use crate::params::url;
use crate::ui::command::Command;
use crate::ui::forms::{
    Edited, Field, control_name, editable, edited, edited_with, hidden, json, list_field, setting_field,
    shown_revision, text_of, title,
};
use crate::ui::parts::check;
use crate::visit::Visit;

/// The settings that stand first; the others are behind "More".
const FIRST: [&str; 4] = ["senders", "note", "source_ranges", "connectors"];

async fn fields(visit: &Visit, first: Html, object: &Value) -> Result<Html, Failure> {
    let connectors = visit.connectors().await?;
    let with_logins = connectors.iter().filter(|connector| has_logins(connector));
    let with_logins: Vec<&str> = with_logins.map(|connector| connector.name.as_str()).collect();
    let field = |setting: &Setting| {
        let (name, value) = (control_name(setting), &text_of(setting, object));
        let (label, hint) = match setting.name {
            "senders" if object.is_null() => (
                "May send as",
                "addresses, @DOMAIN, or * for any, separated by commas; empty: its user name, if that is an address",
            ),
            "senders" => ("May send as", "addresses, @DOMAIN, or * for any, separated by commas"),
            "note" => ("What it is for", ""),
            "source_ranges" => ("Only from these addresses", "such as 10.20.31.0/26; empty: from anywhere"),
            "connectors" => {
                return html! { div.wide { (list_field(visit, setting, value, &with_logins)) p.hint { "Without a tick it works on every connector that offers logins." } } };
            }
            _ => return setting_field(visit, setting, value),
        };
        Field { value, has_lines: setting.kind == Kind::Patterns, ..Field::new(&name, label, hint) }.show(visit)
    };
    Ok(html! {
        div.form { (first) @for name in FIRST { @for setting in editable::<Credential>().filter(|setting| setting.name == name) { (field(setting)) } } }
        details open[!object.is_null() || !visit.params.text("set.directory").is_empty()] {
            summary { "More" }
            div.form { @for setting in editable::<Credential>().filter(|setting| !FIRST.contains(&setting.name)) { (field(setting)) } }
        }
    })
}

fn changed(edited: &Edited<v1::Credential>, is_new: bool) -> Html {
    html! {
        @for (setting, before, after) in &edited.settings {
            @let before = if is_new { String::new() } else { format!("{} → ", or_dash(before)) };
            (check(Tone::Good, &format!("{}: {before}{}", title(setting), or_dash(after))))
        }
    }
}

fn put(user: &str, credential: v1::Credential, request: v1::PutCredentialRequest) -> Call {
    let credential = Some(v1::Credential { user: user.to_owned(), ..credential });
    Call::single(rpc::PutCredential, v1::PutCredentialRequest { credential, ..request }, |reply| {
        Outcome::Written(reply.write.unwrap_or_default(), reply.generated_password)
    })
}

pub(super) async fn new_form(visit: &Visit) -> Result<Form, Failure> {
    let user =
        Field::new("user", "User name", "such as scanner-floor3@corp.example; the cluster makes the password").needed();
    Ok(Form::new("New login", fields(visit, user.show(visit), &Value::Null).await?))
}

pub(super) async fn create(visit: &Visit) -> Result<Plan, Failure> {
    let user = visit.params.needed("user")?.to_lowercase();
    let has_senders = ["set.senders", "set.directory"].iter().any(|name| !visit.params.text(name).is_empty());
    let own = (!has_senders && SenderPattern::is_one_address(&user)).then(|| ("senders", user.clone()));
    let command = Command::new("credential create").argument(&user);
    let edited = edited_with::<Credential, v1::Credential>(visit, &Value::Null, command, own.as_slice())?;
    let checks = changed(&edited, true);
    let generate = edited.message.directory().is_empty();
    let call = put(&user, edited.message, v1::PutCredentialRequest { create: true, generate, ..Default::default() });
    let (title, done) = (format!("Create login {user}"), format!("Login {user} is created"));
    let undo = Undo::Opposite(url("/change/delete-login", &[("user", &user)]));
    let plan =
        Plan { checks, undo, ..Plan::new(title, done, edited.command.switch("generate", generate), call, "/logins") };
    Ok(if generate { Plan { sequel: Sequel::Card(user), ..plan } } else { Plan { connects: true, ..plan } })
}

pub(super) async fn edit_form(visit: &Visit) -> Result<Form, Failure> {
    let login = visit.login(&visit.params.needed("user")?).await?;
    let kept = html! { (hidden(visit, "user", "")) (shown_revision(login.revision)) };
    Ok(Form::new(format!("Edit login {}", login.user), fields(visit, kept, &json(&login)).await?))
}

pub(super) async fn edit(visit: &Visit) -> Result<Plan, Failure> {
    let login = visit.login(&visit.params.needed("user")?).await?;
    let user = &login.user;
    let edited =
        edited::<Credential, v1::Credential>(visit, &json(&login), Command::new("credential set").argument(user))?;
    let (verb, done) = match (edited.settings.len(), edited.message.enabled) {
        (1, Some(false)) => ("Disable", "disabled"),
        (1, Some(true)) => ("Enable", "enabled"),
        _ => ("Change", "changed"),
    };
    // An empty value must stay in the address, because it clears the setting.
    let mut opposite = form_urlencoded::Serializer::new(String::new());
    opposite.extend_pairs([("user", user.as_str()), ("step", "review")]);
    opposite.extend_pairs(edited.settings.iter().map(|(setting, before, _)| (control_name(setting), before)));
    let undo = Undo::Opposite(format!("/change/edit-login?{}", opposite.finish()));
    let checks = changed(&edited, false);
    let connects = edited.message.group.is_some() || edited.message.directory.is_some();
    let call = put(user, edited.message, v1::PutCredentialRequest::default());
    Ok(Plan {
        checks,
        undo,
        connects,
        ..Plan::new(format!("{verb} login {user}"), format!("Login {user} is {done}"), edited.command, call, "/logins")
    })
}

pub(super) async fn rotate(visit: &Visit) -> Result<Plan, Failure> {
    let login = visit.login(&visit.params.needed("user")?).await?;
    let (user, if_revision) = (login.user, Some(login.revision));
    let command = Command::new("credential rotate").argument(&user);
    let undo = Undo::Impossible("This cannot be undone.");
    if visit.params.text("finish") == "true" {
        let request = v1::PutCredentialRequest { finish_rotation: true, ..Default::default() };
        let call = put(&user, v1::Credential::default(), request);
        let (title, done) = (format!("End the old password of {user}"), format!("{user} has only its newest password"));
        let checks = check(Tone::Warning, "Devices with the old password are refused from their next message on.");
        return Ok(Plan {
            checks,
            undo,
            if_revision,
            ..Plan::new(title, done, command.switch("finish", true), call, "/logins")
        });
    }

    // A login has at most two passwords, so a further password ends both.
    let ends_at_once = login.secrets.len() > 1 || visit.params.text("keep_old") == "0";
    let keep_old_secs = ends_at_once.then_some(0);
    let request = v1::PutCredentialRequest { rotate: true, generate: true, keep_old_secs, ..Default::default() };
    let call = put(&user, v1::Credential::default(), request);
    let command = command.switch("generate", true).option("keep-old", if ends_at_once { "0" } else { "" });
    let (effect, label, other_choice) = match login.secrets.len() {
        _ if !ends_at_once => (
            "The old password works for 7 more days. Type the new one into the device before then.",
            "It has leaked: end the old password at once",
            "0",
        ),
        2.. => ("Both old passwords end at once. Devices are refused until they have the new password.", "", ""),
        _ => (
            "The old password ends at once. Devices are refused until they have the new password.",
            "Keep it for 7 days",
            "",
        ),
    };
    let details = html! {
        @if !label.is_empty() { div.row { a.button href=(visit.here(&[("keep_old", other_choice)])) { (label) } } }
    };
    let (title, done) = (format!("Make a new password for {user}"), format!("{user} has a new password"));
    let plan = Plan::new(title, done, command, call, "/logins");
    Ok(Plan { checks: check(Tone::Warning, effect), details, undo, if_revision, sequel: Sequel::Card(user), ..plan })
}

pub(super) async fn delete(visit: &Visit) -> Result<Plan, Failure> {
    let user = visit.params.needed("user")?;
    let (title, done) = (format!("Delete login {user}"), format!("Login {user} is deleted"));
    let checks = check(
        Tone::Warning,
        "Devices with this login cannot send any more. A login that is only disabled can be enabled again.",
    );
    let (command, undo) =
        (Command::new("credential delete").argument(&user), Undo::Impossible("Its password cannot be restored."));
    let if_revision = Some(visit.login(&user).await?.revision);
    let call = Call::by_name(rpc::DeleteCredential, user);
    Ok(Plan { checks, if_revision, undo, ..Plan::new(title, done, command, call, "/logins") })
}
