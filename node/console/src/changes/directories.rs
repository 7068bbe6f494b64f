//! Changes of directories. Each is tested before it is saved.

use maud::html;
use posthouse_client::parse;
use posthouse_client::words::Tone;
use posthouse_policy::credential::Directory;
use posthouse_proto::rpc;
use posthouse_proto::v1;
use posthouse_proto::v1::configuration_change::Change;

use super::call::Call;
use super::plan::{Form, Plan, Undo, removal};
use crate::failure::Failure;
use crate::pages::receiving::directories::{PASSED, fields};
use crate::params::SecretField;
use crate::ui::command::Command;
use crate::ui::forms::{Edited, edited_with, hidden, json, sent_authorities, shown_revision};
use crate::ui::parts::check;
use crate::visit::Visit;

async fn present(visit: &Visit) -> Result<v1::Directory, Failure> {
    let name = visit.params.needed("name")?;
    let all = visit.ask(rpc::ListDirectories, &v1::ListRequest::default()).await?.directories;
    all.into_iter().find(|directory| directory.name == name).ok_or_else(|| Failure::not_found("directory", &name))
}

pub(super) async fn new_form(visit: &Visit) -> Result<Form, Failure> {
    Ok(Form { button: "Test and review", ..Form::new("New directory", fields(visit, None)) })
}

pub(super) async fn edit_form(visit: &Visit) -> Result<Form, Failure> {
    let directory = present(visit).await?;
    let fields =
        html! { (hidden(visit, "name", "")) (shown_revision(directory.revision)) (fields(visit, Some(&directory))) };
    Ok(Form { button: "Test and review", ..Form::new(format!("Edit directory {}", directory.name), fields) })
}

pub(super) async fn add(visit: &Visit) -> Result<Plan, Failure> {
    put(visit, None).await
}

pub(super) async fn edit(visit: &Visit) -> Result<Plan, Failure> {
    put(visit, Some(&present(visit).await?)).await
}

async fn put(visit: &Visit, present: Option<&v1::Directory>) -> Result<Plan, Failure> {
    let (name, create, password) =
        (visit.params.needed("name")?, present.is_none(), visit.typed_secret(SecretField::Password));
    let with_scheme = |host: String| if host.contains("://") { host } else { format!("ldaps://{host}") };
    let servers: Vec<String> = parse::words(&[visit.params.owned("servers")]).into_iter().map(with_scheme).collect();
    let own = create.then(|| ("servers", servers.join(",")));
    let command = Command::new(if create { "directory add" } else { "directory set" }).argument(&name);
    let Edited { message, command, .. } =
        edited_with::<Directory, v1::Directory>(visit, &json(&present), command, own.as_slice())?;
    let command = command.option("offline-for", if create && message.offline_for_secs.is_none() { "0s" } else { "" });
    let command = command.option("password-file", if password.is_some() { "FILE" } else { "" });
    let (tls_ca, command) = sent_authorities(visit, present.map_or("", v1::Directory::tls_ca), command);
    let directory = Some(v1::Directory { name: name.clone(), tls_ca, ..message });
    let request = v1::PutDirectoryRequest { directory, create, password, options: None };
    let (title, done) = (format!("Save directory {name}"), format!("Directory {name} is saved"));
    let plan = Plan::new(title, done, command, Call::write(rpc::PutDirectory, request.clone()), "/directories");
    let plan = match visit.params.text("group") {
        _ if !create => plan,
        "" => Plan { checks: check(Tone::Warning, "No account can log in until you add a group."), ..plan },
        group => with_group(plan, request.clone(), &name, group),
    };
    plan.tested(visit, v1::TestChangeRequest { directory: Some(request), ..Default::default() }, PASSED).await
}

/// Adds the login for the members of a group to the plan of a new directory.
fn with_group(plan: Plan, directory: v1::PutDirectoryRequest, name: &str, group: &str) -> Plan {
    let user = format!("{name}-devices");
    let then = Command::new("credential create")
        .argument(&user)
        .option("directory", name)
        .option("group", group)
        .switch("own-addresses", true);
    let checks =
        check(Tone::Warning, &format!("Members of {group} may log in and send to anyone, by the new login {user}."));
    let credential = v1::Credential {
        user,
        directory: Some(name.to_owned()),
        group: Some(group.to_owned()),
        own_addresses: Some(true),
        ..Default::default()
    };
    let login = v1::PutCredentialRequest { credential: Some(credential), create: true, ..Default::default() };
    let call = Call::InOrder(vec![Change::PutDirectory(directory), Change::PutCredential(login)]);
    let undo = Undo::Impossible("To take it back, delete the login and then remove the directory.");
    Plan { call, checks, undo, first_command: Some(plan.command), command: then, ..plan }
}

pub(super) async fn remove(visit: &Visit) -> Result<Plan, Failure> {
    removal(visit, "directory", "/directories", "Its known accounts are forgotten.", rpc::DeleteDirectory)
}
