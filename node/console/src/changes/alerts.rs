//! Changes of the receivers of alerts. Each is tested before it is saved.

use maud::html;
use posthouse_policy::route::Alert;
use posthouse_proto::rpc;
use posthouse_proto::v1;

use super::call::Call;
use super::plan::{Form, Plan, removal};
use crate::failure::Failure;
use crate::pages::alerts::{PASSED, fields};
use crate::params::SecretField;
use crate::ui::command::Command;
use crate::ui::forms::{Edited, edited, hidden, json, sent_authorities, shown_revision};
use crate::visit::Visit;

async fn present(visit: &Visit) -> Result<v1::Alert, Failure> {
    let name = visit.params.needed("name")?;
    let all = visit.ask(rpc::ListAlerts, &v1::ListRequest::default()).await?.alerts;
    all.into_iter().find(|alert| alert.name == name).ok_or_else(|| Failure::not_found("alert", &name))
}

pub(super) async fn new_form(visit: &Visit) -> Result<Form, Failure> {
    Ok(Form { button: "Test and review", ..Form::new("New alert", fields(visit, None)) })
}

pub(super) async fn edit_form(visit: &Visit) -> Result<Form, Failure> {
    let alert = present(visit).await?;
    let fields = html! { (hidden(visit, "name", "")) (shown_revision(alert.revision)) (fields(visit, Some(&alert))) };
    Ok(Form { button: "Test and review", ..Form::new(format!("Edit alert {}", alert.name), fields) })
}

pub(super) async fn add(visit: &Visit) -> Result<Plan, Failure> {
    put(visit, None).await
}

pub(super) async fn edit(visit: &Visit) -> Result<Plan, Failure> {
    put(visit, Some(&present(visit).await?)).await
}

async fn put(visit: &Visit, present: Option<&v1::Alert>) -> Result<Plan, Failure> {
    let (name, create) = (visit.params.needed("name")?, present.is_none());
    let url = visit.typed_secret(SecretField::AlertUrl).map(|url| url.trim().to_owned());
    let command = Command::new(if create { "alert add" } else { "alert set" }).argument(&name);
    let command = command.option("url-file", if url.is_some() { "FILE" } else { "" });
    let Edited { message, command, .. } = edited::<Alert, v1::Alert>(visit, &json(&present), command)?;
    let (tls_ca, command) = sent_authorities(visit, present.map_or("", v1::Alert::tls_ca), command);
    let (title, done) = (format!("Save alert {name}"), format!("Alert {name} is saved"));
    let request =
        v1::PutAlertRequest { alert: Some(v1::Alert { name, tls_ca, ..message }), create, url, options: None };
    let plan = Plan::new(title, done, command, Call::write(rpc::PutAlert, request.clone()), "/alerts");
    plan.tested(visit, v1::TestChangeRequest { alert: Some(request), ..Default::default() }, PASSED).await
}

pub(super) async fn remove(visit: &Visit) -> Result<Plan, Failure> {
    removal(visit, "alert", "/alerts", "This receiver gets no further warnings.", rpc::DeleteAlert)
}
