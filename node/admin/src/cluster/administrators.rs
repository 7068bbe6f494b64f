//! Administrators in the Admin API. Their certificate or token is returned once; the cluster keeps only hashes.

use base64::Engine;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use posthouse_core::config::is_name;
use posthouse_core::pki::{IdentityRole, chain_public_key, random, sha256_hex};
use posthouse_policy::state::{
    Administrator, AdministratorRole, Change, ClusterState, Extent, SignInKind, Versioned, Withdrawal,
};
use posthouse_proto::problem::code;
use posthouse_proto::words::{AccessRole, AccessState};
use posthouse_proto::{TOKEN_PREFIX, v1};
use posthouse_runtime::clock::{now_ms, rfc3339};
use time::OffsetDateTime;
use tonic::Status;

use super::derived_access;
use super::join::authority;
use crate::context::Context;
use crate::problem::{internal, not_found, reject};
use crate::rights::{Actor, NAME_CHARS_MAX, is_administrator_name};
use crate::write::write;

/// Of a new API token whose request names no end.
const TOKEN_LIFETIME_SECS: u64 = 365 * 24 * 3600;

fn role(text: &str) -> Result<AdministratorRole, Status> {
    AdministratorRole::ALL.into_iter().find(|role| role.as_str() == text).ok_or_else(|| {
        reject("PH-USER-004", "the role is not valid", format!("\"{text}\" is not viewer, helpdesk, operator or admin"))
    })
}

pub(crate) fn check_name(name: &str) -> Result<(), Status> {
    if is_administrator_name(name) {
        return Ok(());
    }
    let cause =
        format!("\"{name}\" is not 1 to {NAME_CHARS_MAX} letters a to z, digits and - . _ @ ', or begins with a dot");
    Err(reject("PH-USER-005", "the name is not valid", cause))
}

/// Creates or changes an administrator, with a new certificate or token if requested.
pub(crate) async fn put(
    context: &Context,
    actor: &Actor,
    request: v1::PutAdministratorRequest,
) -> Result<v1::PutAdministratorReply, Status> {
    check_name(&request.name)?;
    let view = context.view();
    let found = view.state.administrators.get(&request.name);
    let mut administrator = match found {
        Some(found) => found.value.clone(),
        None if !request.create => return Err(not_found(code::USER_NOT_FOUND, "user", &request.name)),
        None => Administrator {
            name: request.name.clone(),
            created_by: actor.who.clone(),
            created_at_ms: now_ms(),
            ..Administrator::default()
        },
    };
    if !request.certificate.is_empty() {
        if found.is_some() && !request.create || !is_name(&request.certificate) {
            let cause = "a new token names one certificate, by 1 to 63 letters, digits or hyphens";
            return Err(reject("PH-USER-004", "the certificate of the token is not valid", cause));
        }
        administrator.certificate.clone_from(&request.certificate);
    }
    let has_role =
        !request.role.is_empty() && (request.certificate.is_empty() || request.role() != AccessRole::Certificate);
    if !administrator.certificate.is_empty() && (has_role || request.new_certificate) {
        let cause = format!(
            "{} may only replace certificate {}; create another token",
            request.name, administrator.certificate
        );
        return Err(reject("PH-USER-004", "the token has no role", cause));
    }
    if has_role {
        administrator.role = role(&request.role)?;
    }
    // The provider may be gone, and the person have a certificate.
    administrator.has_lost_role &= request.disabled != Some(false);
    administrator.disabled = request.disabled.unwrap_or(administrator.disabled);
    let is_new_token = request.create && request.new_token && !request.new_certificate;
    match request.expires_in_secs.or_else(|| is_new_token.then_some(TOKEN_LIFETIME_SECS)) {
        None => {}
        Some(0) => administrator.expires_at_ms = None,
        Some(secs) => {
            let ms = i64::try_from(secs).ok().and_then(|secs| secs.checked_mul(1000));
            administrator.expires_at_ms = ms.and_then(|ms| now_ms().checked_add(ms));
        }
    }
    let mut reply = v1::PutAdministratorReply::default();
    if request.new_certificate {
        let issued = authority(context)?
            .issue_identity(IdentityRole::Admin, &request.name, OffsetDateTime::now_utc())
            .map_err(|error| internal("the certificate cannot be made", error))?;
        administrator.public_key = chain_public_key(&issued.chain_pem);
        (reply.cert_pem, reply.key_pem) = (issued.chain_pem, issued.key_pem);
    }
    if request.new_token {
        reply.token = format!("{TOKEN_PREFIX}{}", URL_SAFE_NO_PAD.encode(random::<32>()));
        administrator.token_sha256 = sha256_hex(reply.token.as_bytes());
    }
    // The new secret stems from the caller. A secret that its holder renews still stems from its maker.
    let has_keys = found.is_some_and(|found| found.value.has_keys());
    let is_renewal = has_keys && view.state.acts_for(&actor.who, &request.name, now_ms());
    if (request.new_certificate || request.new_token) && !is_renewal {
        administrator.created_by.clone_from(&actor.who);
    }
    if let Some(facts) = &view.state.facts {
        (reply.cluster, reply.ca_pem) = (facts.name.clone(), facts.ca_pem.clone());
    }
    reply.endpoints = view.state.members.values().map(|found| found.value.rpc_address.clone()).collect();
    reply.role = administrator.role_name().to_owned();
    let by_default = found.map_or(Extent::Nothing, |found| Extent::of_change(&found.value, &administrator));
    let ends_sooner = found.is_some_and(|found| end_ms(&administrator) < end_ms(&found.value));
    let change = Change::PutAdministrator { create: request.create, administrator };
    // The whole person is stored, so a password that was changed meanwhile would come back.
    let mut options = request.options.unwrap_or_default();
    options.if_revision = options.if_revision.or_else(|| found.map(|found| found.revision));
    reply.written = Some(if by_default != Extent::Nothing || ends_sooner || options.cascade {
        let extent = derived_access::extent(&options, by_default)?;
        let withdrawal = Withdrawal { name: request.name, change: Some(change), extent };
        derived_access::withdraw(context, actor, options, withdrawal).await?
    } else {
        write(context, actor, Some(options), change, vec![]).await?
    });
    Ok(reply)
}

fn end_ms(administrator: &Administrator) -> i64 {
    administrator.expires_at_ms.unwrap_or(i64::MAX)
}

/// With `cascade`, the administrator may have been removed earlier, with access that was kept then.
pub(crate) async fn delete(
    context: &Context,
    actor: &Actor,
    request: v1::NameRequest,
) -> Result<v1::WriteReply, Status> {
    let (name, options, view) = (request.name, request.options.unwrap_or_default(), context.view());
    let extent = derived_access::extent(&options, Extent::All)?;
    let is_listed = view.state.administrators.contains_key(&name);
    let was_removed_earlier = options.cascade && !is_listed && !view.state.derived_access(&name, now_ms()).is_empty();
    let change = if was_removed_earlier { None } else { Some(Change::DeleteAdministrator { name: name.clone() }) };
    derived_access::withdraw(context, actor, options, Withdrawal { name, change, extent }).await
}

pub(crate) fn list(context: &Context) -> v1::ListAdministratorsReply {
    let view = context.view();
    let administrators =
        view.state.administrators.values().map(|found| administrator_out(&view.state, found)).collect();
    v1::ListAdministratorsReply { administrators, revision: view.revision }
}

fn administrator_out(cluster: &ClusterState, found: &Versioned<Administrator>) -> v1::Administrator {
    let one = &found.value;
    let state = match (one.disabled, one.is_active(now_ms())) {
        (true, _) => AccessState::Disabled,
        (false, true) => AccessState::Active,
        (false, false) if one.has_lost_role => AccessState::NoRole,
        (false, false) => AccessState::Expired,
    };
    let open = |kind: SignInKind| {
        let all = cluster.sign_ins.values().map(|found| &found.value);
        all.filter(move |sign_in| sign_in.user == one.name && sign_in.kind == kind && sign_in.expires_at_ms > now_ms())
    };
    let invitation = open(SignInKind::Invitation).next();
    let sessions = open(SignInKind::Session).map(|session| v1::ConsoleSession {
        from: session.from.clone(),
        created_at: rfc3339(session.created_at_ms),
        expires_at: rfc3339(session.expires_at_ms),
    });
    v1::Administrator {
        has_password: one.has_password(),
        has_oidc: !one.oidc_subject.is_empty(),
        sessions: sessions.collect(),
        invitation_expires_at: invitation.map(|invitation| rfc3339(invitation.expires_at_ms)).unwrap_or_default(),
        name: one.name.clone(),
        role: one.role_name().to_owned(),
        certificate: one.certificate.clone(),
        state: state.into(),
        has_certificate: !one.public_key.is_empty(),
        has_token: !one.token_sha256.is_empty(),
        expires_at: one.expires_at_ms.map(rfc3339).unwrap_or_default(),
        created_by: one.created_by.clone(),
        created_at: rfc3339(one.created_at_ms),
        revision: found.revision,
    }
}
