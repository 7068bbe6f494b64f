//! Accepted domains in the Admin API: add, change and remove.

use posthouse_policy::state::{Change, StateView};
use posthouse_proto::v1;
use tonic::Status;

use crate::context::Context;
use crate::convert;
use crate::rights::Actor;
use crate::write::public_suffix::refuse_registry;
use crate::write::{merged_write, write};

/// Adds an accepted domain, or changes its type.
pub(crate) async fn put(
    context: &Context,
    actor: &Actor,
    request: v1::PutDomainRequest,
) -> Result<v1::WriteReply, Status> {
    let v1::PutDomainRequest { domain, create, options } = request;
    let from = domain.unwrap_or_default();
    let accept_risk = options.as_ref().is_some_and(|options| options.accept_risk);
    merged_write!(context, actor, options, |view| {
        let found = view.state.domains.get(&convert::bare(&from.name));
        let domain = convert::domain_in(&from, found.map(|found| &found.value))?;
        if !accept_risk && !found.is_some_and(|found| found.value.with_subdomains) {
            refuse_registry(&domain)?;
        }
        let revision = found.filter(|_| !create).map(|found| found.revision);
        (Change::PutDomain { create, domain }, revision, vec![])
    })
}

/// Removes an accepted domain.
pub(crate) async fn delete(
    context: &Context,
    actor: &Actor,
    request: v1::NameRequest,
) -> Result<v1::WriteReply, Status> {
    let v1::NameRequest { name, options } = request;
    let change = Change::DeleteDomain { name: convert::bare(&name) };
    write(context, actor, options, change, vec![]).await
}

pub(crate) fn list(view: &StateView) -> v1::ListDomainsReply {
    let domains = view.state.domains.values().map(convert::domain_out).collect();
    v1::ListDomainsReply { domains, revision: view.revision }
}
