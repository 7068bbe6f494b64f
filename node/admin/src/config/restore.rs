//! Puts back one object of a backup, for `posthousectl backup restore`. Passwords are stored hashed, and private keys
//! sealed with a key that the cluster keeps, so they come back too.

use posthouse_policy::connector::ReceiveConnector;
use posthouse_policy::setting::Record;
use posthouse_policy::state::{Change, ClusterState, ObjectKey, Settings};
use posthouse_proto::v1;
use tonic::Status;

use crate::context::Context;
use crate::convert;
use crate::problem::reject;
use crate::rights::Actor;
use crate::write::public_suffix::refuse_registry;
use crate::write::write;

const NOT_RESTORED: &str = "PH-BACKUP-003";

/// Creates the object, or gives it all values of the backup.
pub(crate) async fn restore(
    context: &Context,
    actor: &Actor,
    request: v1::RestoreObjectRequest,
) -> Result<v1::WriteReply, Status> {
    let v1::RestoreObjectRequest { key, value, cluster_id, ranges, is_disabled, options } = request;
    let view = actor.view(context);
    let now = &view.state;
    if now.facts.as_ref().is_none_or(|facts| facts.id != cluster_id) {
        let cause = "its passwords and keys can only be opened there";
        return Err(reject(NOT_RESTORED, "the backup is of another cluster", cause));
    }
    let mut then = ClusterState::default();
    let key = then
        .restore_object(&key, &value)
        .and_then(|()| ObjectKey::from_bytes(&key))
        .map_err(|error| reject(NOT_RESTORED, "the backup has an object that this node cannot read", error))?;
    let (ranges, warnings) = match ranges.is_empty() {
        true => (None, Vec::new()),
        false => convert::ranges(&ranges).map(|(ranges, warnings)| (Some(ranges), warnings))?,
    };
    let change = if let Some((name, found)) = then.connectors.first_key_value() {
        let stored = ReceiveConnector::clone(&found.value);
        let connector = Box::new(ReceiveConnector { enabled: stored.enabled && !is_disabled, ..stored });
        Change::PutConnector { create: !now.connectors.contains_key(name), connector, ranges }
    } else if let Some((name, found)) = then.domains.first_key_value() {
        if !options.as_ref().is_some_and(|options| options.accept_risk) {
            refuse_registry(&found.value)?;
        }
        Change::PutDomain { create: !now.domains.contains_key(name), domain: found.value.clone() }
    } else if let Some((name, found)) = then.routes.first_key_value() {
        Change::PutRoute { create: !now.routes.contains_key(name), route: Box::new((*found.value).clone()) }
    } else if let Some((user, found)) = then.credentials.first_key_value() {
        Change::PutCredential { create: !now.credentials.contains_key(user), credential: (*found.value).clone() }
    } else if let Some(change) = then.put_change(&key, now.encode_object(&key).is_none()) {
        change
    } else if let Some(found) = then.certificates.values().next() {
        Change::PutCertificate { certificate: (*found.value).clone() }
    } else if key == ObjectKey::Settings {
        let values =
            Settings::fields().iter().map(|key| (key.name, key.value(&then.settings), key.value(&now.settings)));
        let changed = values.filter(|(_, then, now)| then != now);
        Change::SetSettings { values: changed.map(|(key, then, _)| (key.to_owned(), Some(then))).collect() }
    } else {
        return Err(reject(NOT_RESTORED, "this object cannot be restored alone", "it is of another kind"));
    };
    write(context, actor, options, change, warnings).await
}
