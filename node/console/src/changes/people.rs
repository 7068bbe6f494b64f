//! Changes of people and API tokens. The history does not keep their past, so an undo is the opposite change.

use maud::{Html, html};
use posthouse_client::words::Tone;
use posthouse_client::{advice, parse};
use posthouse_proto::rpc;
use posthouse_proto::v1;

use super::call::{Call, Outcome};
use super::cluster::is_first;
use super::plan::{Form, Plan, Sequel, Undo, removal, write_options};
use crate::failure::Failure;
use crate::params::url;
use crate::ui::command::Command;
use crate::ui::forms::{Field, hidden, radio, shown_revision};
use crate::ui::parts::check;
use crate::visit::Visit;

const ROLES: [(&str, &str); 5] = [
    ("", "Choose, or keep the role of a person who has one"),
    ("viewer", "viewer: reads"),
    ("helpdesk", "helpdesk: also allows single devices"),
    ("operator", "operator: also changes the queue and ranges, drains nodes"),
    ("admin", "admin: everything"),
];

const ENDS: [(&str, &str); 3] = [("365d", "In a year"), ("90d", "In 90 days"), ("never", "Never")];

/// The person or token in the field `name`.
async fn person(visit: &Visit) -> Result<v1::Administrator, Failure> {
    let name = visit.params.needed("name")?;
    let all = visit.ask(rpc::ListAdministrators, &v1::ListRequest::default()).await?.administrators;
    all.into_iter()
        .find(|person| person.name.eq_ignore_ascii_case(&name))
        .ok_or_else(|| Failure::not_found("user", &name))
}

fn list_of(person: &v1::Administrator) -> &'static str {
    if person.has_token { "/tokens" } else { "/people" }
}

pub(super) async fn invite_form(visit: &Visit) -> Result<Form, Failure> {
    let fields = html! {
        p.muted { "The person gets a link from you, and chooses a password. Invite them again if they forget it." }
        div.form {
            (Field::new("name", "Name", "such as first.last@corp.example").needed().show(visit))
            (Field { choices: &ROLES,  ..Field::new("role", "Role", "") }.show(visit))
        }
    };
    Ok(Form::new("Invite a person", fields))
}

pub(super) async fn invite(visit: &Visit) -> Result<Plan, Failure> {
    let (user, role) = (visit.params.needed("name")?, visit.params.owned("role"));
    let ends_password = visit.params.text("end_password") == "true";
    let command =
        Command::new("user invite").argument(&user).option("role", &role).switch("end-password", ends_password);
    let mut details = Html::default();
    let (title, undo) = match person(visit).await {
        Ok(_) if ends_password => {
            (format!("End the password of {user}, and invite them again"), Undo::Impossible("This cannot be undone."))
        }
        Ok(person) => {
            if person.has_password {
                let at_once = visit.here(&[("end_password", "true"), ("step", "review")]);
                details =
                    html! { div.row { a.button href=(at_once) { "It has leaked: end the old password at once" } } };
            }
            (format!("Invite {user} again"), Undo::Impossible("The old password works until the link is used."))
        }
        Err(_) if role.is_empty() => {
            return Err(Failure::invalid("a new person needs a role", "choose it in the form"));
        }
        Err(_) => (
            format!("Invite {user} as {role}"),
            Undo::Opposite(url("/change/user", &[("name", &user), ("verb", "disable")])),
        ),
    };
    let done = format!("{user} is invited");
    let call =
        Call::Invite(v1::CreateConsoleLinkRequest { user, is_invitation: true, role, ends_password, options: None });
    Ok(Plan { undo, details, sequel: Sequel::Link, ..Plan::new(title, done, command, call, "/people") })
}

pub(super) async fn user(visit: &Visit) -> Result<Plan, Failure> {
    let (name, disables) = (visit.params.needed("name")?, is_first(visit, "disable", "enable")?);
    let (verb, label, opposite) =
        if disables { ("disable", "Disable", "enable") } else { ("enable", "Enable", "disable") };
    let (title, done, command) = (
        format!("{label} {name}"),
        format!("{name} is {verb}d"),
        Command::new(&format!("user {verb}")).argument(&name),
    );
    let undo = Undo::Opposite(url("/change/user", &[("name", &name), ("verb", opposite)]));
    let checks = html! {
        @if disables { (check(Tone::Warning, &format!("{name} is refused at once, on every node."))) }
        @if disables && name == visit.visitor.user { (check(Tone::Bad, "This is you. Only another admin can enable you again.")) }
    };
    let back = list_of(&person(visit).await?);
    let call = put(v1::PutAdministratorRequest { name, disabled: Some(disables), ..Default::default() });
    with_derived_access(visit, Plan { checks, undo, ..Plan::new(title, done, command, call, back) }).await
}

pub(super) async fn role_form(visit: &Visit) -> Result<Form, Failure> {
    let person = person(visit).await?;
    let fields = html! {
        (hidden(visit, "name", "")) (shown_revision(person.revision))
        fieldset { legend { "Role" } @for (role, label) in &ROLES[1..] { (radio(visit, ["role", role, &person.role], label, "")) } }
    };
    Ok(Form::new(format!("Change the role of {}", person.name), fields))
}

pub(super) async fn role(visit: &Visit) -> Result<Plan, Failure> {
    let (person, role) = (person(visit).await?, visit.params.needed("role")?);
    let name = person.name.clone();
    let command = Command::new("user set").argument(&name).option("role", &role);
    let (title, done) = (format!("Make {name} {role}"), format!("{name} has the role {role}"));
    let undo = Undo::Opposite(url("/change/role", &[("name", &name), ("role", &person.role), ("step", "review")]));
    let checks = html! {
        (check(Tone::Good, &format!("Role: {} → {role}", person.role)))
        @if person.has_oidc { (check(Tone::Warning, "The OpenID provider sets the role again at the next sign-in.")) }
        @if name == visit.visitor.user { (check(Tone::Bad, "This is you. Only another admin can give the role back.")) }
    };
    let call = put(v1::PutAdministratorRequest { name, role, ..Default::default() });
    with_derived_access(visit, Plan { checks, undo, ..Plan::new(title, done, command, call, list_of(&person)) }).await
}

pub(super) async fn remove(visit: &Visit) -> Result<Plan, Failure> {
    let person = person(visit).await?;
    let effect = match person.name == visit.visitor.user {
        true => "This is you. Only another admin can invite you again.",
        false if person.has_oidc => {
            "The OpenID provider can admit this person again. To prevent that, disable the person instead."
        }
        false if person.has_token => "The token ends at once.",
        false => "The person's own password and certificate end at once.",
    };
    let mut plan = removal(visit, "user", list_of(&person), effect, rpc::DeleteAdministrator)?;
    if person.has_token && !(person.has_password || person.has_certificate || person.has_oidc) {
        plan.title = format!("Remove token {}", person.name);
        plan.done = format!("Token {} is removed", person.name);
        plan.command = Command::new("api-token remove").argument(&person.name);
    }
    let plan = with_derived_access(visit, Plan { undo: Undo::Impossible("This cannot be undone."), ..plan }).await?;
    Ok(Plan { if_revision: Some(person.revision), ..plan })
}

/// Names the access that ends with a change, and offers to keep that access.
async fn with_derived_access(visit: &Visit, plan: Plan) -> Result<Plan, Failure> {
    let options = v1::WriteOptions { dry_run: true, ..write_options(visit)? };
    let command = plan.command.switch("cascade", options.cascade).switch("keep-access", options.keep_access);
    let plan = Plan { command, ..plan };
    let keeps_access = options.keep_access;
    let Ok(Outcome::Written(tried, _)) = plan.call.clone().make(visit, options).await else {
        // The step itself shows the refusal.
        return Ok(plan);
    };
    let warnings = advice::of_change(&tried);
    let derived = warnings.iter().filter(|warning| advice::is_lasting_access(warning));
    let objects: Vec<&str> = derived.map(|warning| warning.object.as_str()).collect();
    let other_review = |keep| visit.here(&[("keep_access", keep), ("cascade", ""), ("step", "review")]);

    if keeps_access {
        let details = html! {
            @if !objects.is_empty() { div.row { a.button href=(other_review("")) { "End these too" } } }
        };
        return Ok(Plan { details, ..plan });
    }

    let details = html! {
        @if !objects.is_empty() {
            div.row { a.button href=(other_review("true")) { "Let these keep working" } span.muted.small { "Otherwise scripts that use these tokens stop." } }
        }
    };
    if objects.is_empty() {
        return Ok(Plan { details, ..plan });
    }
    Ok(Plan {
        title: format!("{}, and end what they made", plan.title),
        details,
        undo: Undo::Impossible("What ends with them cannot be restored."),
        ..plan
    })
}

pub(super) async fn token_form(visit: &Visit) -> Result<Form, Failure> {
    let fields = html! {
        div.form {
            (Field::new("name", "Name", "of the script, such as monitoring").needed().show(visit))
            (Field { choices: &ROLES[1..], ..Field::new("role", "Role", "") }.show(visit))
            (Field { choices: &ENDS, ..Field::new("expires", "Ends", "") }.show(visit))
        }
    };
    Ok(Form::new("New API token", fields))
}

pub(super) async fn token(visit: &Visit) -> Result<Plan, Failure> {
    let (name, role, ends) =
        (visit.params.needed("name")?, visit.params.needed("role")?, visit.params.or("expires", "365d"));
    if person(visit).await.is_ok() {
        return Err(Failure::invalid(
            format!("the name \"{name}\" is in use"),
            "people and tokens need different names",
        ));
    }
    let lifetime = parse::lifetime(ends).map_err(|cause| Failure::invalid("the end is not valid", cause))?;
    let command = Command::new("api-token create").argument(&name).option("role", &role).option("expires", ends);
    let (title, done) = (format!("Create token {name} as {role}"), format!("Token {name} is created"));
    let undo = Undo::Opposite(url("/change/remove-user", &[("name", &name)]));
    let expires_in_secs = Some(lifetime.as_secs());
    let request = v1::PutAdministratorRequest {
        name,
        role,
        expires_in_secs,
        create: true,
        new_token: true,
        ..Default::default()
    };
    Ok(Plan { undo, sequel: Sequel::Token, ..Plan::new(title, done, command, put(request), "/tokens") })
}

fn put(request: v1::PutAdministratorRequest) -> Call {
    Call::single(rpc::PutAdministrator, request, |reply| {
        Outcome::Written(reply.written.unwrap_or_default(), reply.token)
    })
}
