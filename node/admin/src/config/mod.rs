//! Requests about the configuration: connectors, ranges, logins, domains, routes, keys and certificates.

pub(super) mod address_maps;
pub(super) mod allowlist;
pub(super) mod changes;
pub(super) mod connector;
mod connector_fields;
pub(super) mod credential;
pub(super) mod directory;
pub(super) mod dkim;
pub(super) mod domain;
pub(super) mod explain;
mod explain_session;
pub(super) mod history;
pub(super) mod https_proxy;
mod password_advice;
pub(super) mod public_suffix;
mod restore;
pub(super) mod route;
mod route_host;
mod route_login;
pub(super) mod settings;
mod shared_revision;
pub(super) mod tls;

use std::sync::Arc;

use posthouse_policy::state::Change;
use posthouse_proto::v1::{self, configuration_change::Change as Requested};
use tonic::Status;

use crate::context::Context;
use crate::problem::reject;
use crate::write::{Actor, write_by_name};

/// Passes one change of a configuration file to the module of its kind.
async fn dispatch(context: &Arc<Context>, actor: &Actor, change: Option<Requested>) -> Result<v1::WriteReply, Status> {
    let delete = |request, change| write_by_name(context, actor, request, change);
    match change {
        Some(Requested::PutConnector(request)) => connector::put(context, actor, request).await,
        Some(Requested::DeleteConnector(request)) => delete(request, |name| Change::DeleteConnector { name }).await,
        Some(Requested::AddAllowlistEntries(request)) => allowlist::add(context, actor, request, None).await,
        Some(Requested::RemoveAllowlistEntries(request)) => allowlist::remove(context, actor, request).await,
        Some(Requested::PutDomain(request)) => domain::put(context, actor, request).await,
        Some(Requested::DeleteDomain(request)) => domain::delete(context, actor, request).await,
        Some(Requested::PutRoute(request)) => route::put(context, actor, request).await,
        Some(Requested::DeleteRoute(request)) => delete(request, |name| Change::DeleteRoute { name }).await,
        Some(Requested::PutCredential(request)) => {
            credential::put(context, actor, request).await.map(|reply| reply.write.unwrap_or_default())
        }
        Some(Requested::DeleteCredential(request)) => delete(request, credential::deletion).await,
        Some(Requested::ImportCertificate(request)) => tls::import(context, actor, request).await,
        Some(Requested::DeleteCertificate(request)) => delete(request, |name| Change::DeleteCertificate { name }).await,
        Some(Requested::PutClientAuthorities(request)) => tls::put_client_authorities(context, actor, request).await,
        Some(Requested::SetSettings(request)) => settings::set(context, actor, request, Vec::new()).await,
        Some(Requested::PutAddressRules(request)) => address_maps::put(context, actor, request).await,
        Some(Requested::PutAlert(request)) => crate::alerts::put(context, actor, request).await,
        Some(Requested::DeleteAlert(request)) => delete(request, |name| Change::DeleteAlert { name }).await,
        Some(Requested::PutDirectory(request)) => directory::put(context, actor, request).await,
        Some(Requested::DeleteDirectory(request)) => delete(request, |name| Change::DeleteDirectory { name }).await,
        Some(Requested::RestoreObject(request)) => restore::restore(context, actor, request).await,
        None => Err(reject(
            posthouse_proto::problem::code::INTERNAL,
            "the change is not known here",
            "posthousectl is newer than this node",
        )),
    }
}
