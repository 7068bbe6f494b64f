//! Changes of the logins of devices. The history does not keep their past, so an undo is the opposite change.

use maud::{Markup, html};
use posthouse_client::words::{Tone, or_dash};
use posthouse_policy::credential::Credential;
use posthouse_proto::v1;
use serde_json::Value;

use super::call::Call;
use super::plan::{Form, Plan, Sequel, Undo};
use crate::failure::Failure;
use crate::params::url;
use crate::ui::command::Command;
use crate::ui::forms::{Edited, Field, control_name, editable, edited, hidden, json, setting_field, text_of, title};
use crate::ui::parts::check;
use crate::visit::Visit;

/// The settings that every login needs; the others are behind "More".
const FIRST: [&str; 2] = ["senders", "note"];

fn fields(visit: &Visit, first: Markup, object: &Value) -> Markup {
    let some = |is_first: bool| {
        let settings = editable::<Credential>().filter(|setting| FIRST.contains(&setting.name) == is_first);
        html! { @for setting in settings { (setting_field(visit, setting, &text_of(setting, object))) } }
    };
    html! {
        div.form { (first) (some(true)) }
        details open[!object.is_null()] { summary { "More" } div.form { (some(false)) } }
    }
}

fn changed(edited: &Edited<v1::Credential>, is_new: bool) -> Markup {
    html! {
        @for (setting, before, after) in &edited.settings {
            @let before = if is_new { String::new() } else { format!("{} → ", or_dash(before)) };
            (check(Tone::Good, &format!("{}: {before}{}", title(setting), or_dash(after))))
        }
    }
}

fn put(user: &str, credential: v1::Credential, request: v1::PutCredentialRequest) -> Call {
    let credential = Some(v1::Credential { user: user.to_owned(), ..credential });
    Call::PutLogin(Box::new(v1::PutCredentialRequest { credential, ..request }))
}

pub(super) async fn new_form(visit: &Visit) -> Result<Form, Failure> {
    let user =
        Field::new("user", "User name", "such as scanner-floor3@corp.example; the cluster makes the password").needed();
    Ok(Form::new("New login", fields(visit, user.show(visit), &Value::Null)))
}

pub(super) async fn create(visit: &Visit) -> Result<Plan, Failure> {
    let user = visit.params.needed("user")?.to_lowercase();
    let edited =
        edited::<Credential, v1::Credential>(visit, &Value::Null, Command::new("credential create").argument(&user))?;
    let checks = changed(&edited, true);
    let generate = edited.message.directory().is_empty();
    let call = put(&user, edited.message, v1::PutCredentialRequest { create: true, generate, ..Default::default() });
    let (title, done) = (format!("Create login {user}"), format!("Login {user} is created"));
    let undo = Undo::Opposite(url("/change/delete-login", &[("user", &user)]));
    let plan =
        Plan { checks, undo, ..Plan::new(title, done, edited.command.switch("generate", generate), call, "/logins") };
    Ok(if generate { Plan { sequel: Sequel::Card(user), ..plan } } else { plan })
}

pub(super) async fn edit_form(visit: &Visit) -> Result<Form, Failure> {
    let login = visit.login(&visit.params.needed("user")?).await?;
    let kept = html! { (hidden(visit, "user", "")) (hidden(visit, "if_revision", &login.revision.to_string())) };
    Ok(Form::new(format!("Edit login {}", login.user), fields(visit, kept, &json(&login))))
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
    let call = put(user, edited.message, v1::PutCredentialRequest::default());
    Ok(Plan {
        checks,
        undo,
        ..Plan::new(format!("{verb} login {user}"), format!("Login {user} is {done}"), edited.command, call, "/logins")
    })
}

pub(super) async fn rotate(visit: &Visit) -> Result<Plan, Failure> {
    let user = visit.params.needed("user")?;
    let call = put(
        &user,
        v1::Credential::default(),
        v1::PutCredentialRequest { rotate: true, generate: true, ..Default::default() },
    );
    let command = Command::new("credential rotate").argument(&user).switch("generate", true);
    let (title, done) = (format!("Make a new password for {user}"), format!("{user} has a new password"));
    let checks =
        check(Tone::Warning, "The old password works for 7 more days. Type the new one into the device before then.");
    let undo = Undo::Impossible("This cannot be undone.");
    Ok(Plan { checks, undo, sequel: Sequel::Card(user), ..Plan::new(title, done, command, call, "/logins") })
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
    Ok(Plan { checks, undo, ..Plan::new(title, done, command, Call::DeleteLogin(user), "/logins") })
}
