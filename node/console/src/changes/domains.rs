//! Changes of accepted domains.

use posthouse_proto::rpc;
use posthouse_proto::v1;

use super::call::Call;
use super::plan::{Form, Plan, removal};
use crate::failure::Failure;
use crate::pages::sending::domains::fields;
use crate::ui::command::Command;
use crate::visit::Visit;

pub(super) async fn form(visit: &Visit) -> Result<Form, Failure> {
    let lead = "Every device may send to an accepted domain, without a login and without being listed.".to_owned();
    Ok(Form { lead, ..Form::new("Add an accepted domain", fields(visit)) })
}

pub(super) async fn add(visit: &Visit) -> Result<Plan, Failure> {
    let (name, kind) = (visit.params.needed("name")?, visit.params.or("type", "authoritative"));
    let command = Command::new("domain add").argument(&name).option("type", &kind.replace('_', "-"));
    let (title, done) = (format!("Accept {name}"), format!("{name} is an accepted domain"));
    let domain = Some(v1::Domain { name, r#type: Some(kind.to_owned()), revision: 0 });
    let call = Call::write(rpc::PutDomain, v1::PutDomainRequest { domain, create: true, options: None });
    Ok(Plan::new(title, done, command, call, "/domains"))
}

pub(super) async fn remove(visit: &Visit) -> Result<Plan, Failure> {
    removal(visit, "domain", "/domains", "Only devices that may relay can send to it then.", rpc::DeleteDomain)
}
