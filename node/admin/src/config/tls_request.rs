//! Requests for certificates of other CAs. Their keys never leave the cluster.

use posthouse_core::config::is_name;
use posthouse_core::pki::{self, SUBMISSION_CERTIFICATE_NAME, is_issued_by};
use posthouse_core::tls::certified_key;
use posthouse_policy::advice::Warning;
use posthouse_policy::state::{Change, ClusterState, RequestKey, SecretName};
use posthouse_proto::v1;
use posthouse_runtime::shutdown::run_blocking;
use tonic::Status;

use crate::context::Context;
use crate::problem::{internal, invalid};
use crate::rights::{Actor, Right};
use crate::write::write;

const USUAL_BITS: u32 = 2048;

/// Makes a request. An open request keeps its key, so that an answer that is on its way can still be imported.
pub(crate) async fn request(
    context: &Context,
    actor: &Actor,
    request: v1::RequestCertificateRequest,
) -> Result<v1::RequestCertificateReply, Status> {
    let v1::RequestCertificateRequest { name, smtp_names, key_bits, options } = request;
    let name = if name.is_empty() { SUBMISSION_CERTIFICATE_NAME.to_owned() } else { name };
    let refused = |cause: &dyn std::fmt::Display, fix: &str| {
        invalid("PH-TLS-002", format!("the request for certificate \"{name}\" cannot be made"), cause, fix)
    };
    if !is_name(&name) {
        return Err(refused(&"its name must be 1 to 63 letters, digits or hyphens", "give host names to --smtp-name"));
    }
    let view = actor.view(context);
    let name_them = "name the host names that devices use: --smtp-name NAME";
    let wanted = if smtp_names.is_empty() { imported_names(&view.state, &name) } else { &smtp_names };
    let names = pki::exact_names(wanted).map_err(|error| refused(&error, name_them))?;
    if names.is_empty() {
        return Err(refused(&"it has no host name, and renews no imported certificate", name_them));
    }

    let mut warnings = Vec::new();
    let (key, key_der) = match open_key(context, &view.state, &name) {
        Some((key, key_der)) if [0, key.bits].contains(&key_bits) => (key, key_der),
        open => {
            warnings.extend(open.map(|_| Warning::remark("the answer to the earlier request cannot be imported")));
            let bits = if key_bits == 0 { USUAL_BITS } else { key_bits };
            let made = run_blocking(move || pki::request_key(bits)).await.map_err(failed)?;
            let key_der = made.ok_or_else(|| refused(&"a key has 2048, 3072 or 4096 bits", "choose such a size"))?;
            let sealed = context.data_key.seal(&SecretName::RequestKey { name: &name }.context(), &key_der);
            (RequestKey { sealed_key: sealed.map_err(failed)?, bits }, key_der)
        }
    };
    let request_pem = pki::request_pem(&key_der, &names).map_err(failed)?;
    let written = write(context, actor, options, Change::PutRequestKey { name, key }, warnings).await?;
    let request_pem = if written.dry_run { String::new() } else { request_pem };
    Ok(v1::RequestCertificateReply { write: Some(written), names, request_pem })
}

/// The key, as PEM, of the request that `chain_pem` answers. A token for one certificate gets only the key for `name`.
pub(super) fn key_for(context: &Context, actor: &Actor, name: &str, chain_pem: &str) -> Result<String, Status> {
    let view = actor.view(context);
    let names = view.state.request_keys.keys().filter(|own| *own == name || actor.right >= Right::Administer);
    let mut keys = names.filter_map(|own| Some(stored_key(context, &view.state, own)?.1));
    let Some(key_der) = keys.find(|key_der| certified_key(chain_pem, key_der.clone()).is_ok()) else {
        let cause = "no file has a private key, and it answers no request of this cluster";
        let fix =
            "add the file of the key that was made with the request (in a command: --key FILE), or use a PFX file";
        return Err(invalid("PH-TLS-003", format!("certificate \"{name}\" cannot be used"), cause, fix));
    };
    pki::key_pem(&key_der).map_err(failed)
}

/// The certificates of the cluster's own CA also have the names of nodes and `localhost`, which no other CA signs.
fn imported_names<'a>(state: &'a ClusterState, name: &str) -> &'a [String] {
    let ca_pem = state.facts.as_ref().map_or("", |facts| &facts.ca_pem);
    let imported = state.certificates.get(name).filter(|found| !is_issued_by(&found.value.chain_pem, ca_pem));
    imported.map_or(&[], |found| &found.value.names)
}

/// The key of a request whose answer is not imported.
fn open_key(context: &Context, state: &ClusterState, name: &str) -> Option<(RequestKey, Vec<u8>)> {
    let (key, key_der) = stored_key(context, state, name)?;
    let mut chains = state.certificates.values().map(|found| &found.value.chain_pem);
    let is_answered = chains.any(|chain_pem| certified_key(chain_pem, key_der.clone()).is_ok());
    (!is_answered).then_some((key, key_der))
}

fn stored_key(context: &Context, state: &ClusterState, name: &str) -> Option<(RequestKey, Vec<u8>)> {
    let key = &state.request_keys.get(name)?.value;
    let key_der = context.data_key.open(&SecretName::RequestKey { name }.context(), &key.sealed_key).ok()?;
    Some((key.clone(), key_der))
}

fn failed(error: impl std::fmt::Display) -> Status {
    internal("the key of the request cannot be used", error)
}
