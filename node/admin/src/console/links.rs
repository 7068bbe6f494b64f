//! Links that sign a person in to the console, and the secrets of links and sessions.

use base64::Engine;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use posthouse_client::advice;
use posthouse_core::pki::{random, sha256_hex};
use posthouse_core::raft::ProposeError;
use posthouse_policy::advice::{Warning, WarningKind, command};
use posthouse_policy::state::{Change, Extent, Feature, NewSignIn, SignIn, SignInKind, Withdrawal};
use posthouse_proto::problem::code;
use posthouse_proto::v1;
use posthouse_runtime::clock::{now_ms, rfc3339};
use tonic::Status;

use crate::cluster::administrators;
use crate::cluster::derived_access;
use crate::context::Context;
use crate::problem::{invalid, not_committed, not_found, reject};
use crate::rights::{Actor, Right};
use crate::write::write;

const MINUTE_MS: i64 = 60_000;

/// A new secret for `user`, and what the cluster stores of it.
pub(super) fn new_sign_in(kind: SignInKind, user: &str, from: &str) -> (String, NewSignIn) {
    let (prefix, minutes) = match kind {
        SignInKind::Link => ("PHL1-", 5),
        SignInKind::Invitation => ("PHI1-", 24 * 60),
        SignInKind::Session => ("PHS1-", 12 * 60),
    };
    let (secret, created_at_ms) = (format!("{prefix}{}", URL_SAFE_NO_PAD.encode(random::<32>())), now_ms());
    let expires_at_ms = created_at_ms + minutes * MINUTE_MS;
    let sign_in = SignIn { user: user.to_owned(), kind, from: from.to_owned(), created_at_ms, expires_at_ms };
    let new = NewSignIn { sha256: sha256_hex(secret.as_bytes()), sign_in, spends: None, password_phc: None };
    (secret, new)
}

/// Makes a link for the caller, or an invitation. Root on a node (`is_local`) may make a link for any person.
pub(crate) async fn create(
    context: &Context,
    actor: &Actor,
    is_local: bool,
    request: v1::CreateConsoleLinkRequest,
) -> Result<v1::CreateConsoleLinkReply, Status> {
    let v1::CreateConsoleLinkRequest { user, is_invitation, role, options, ends_password } = request;
    let refuse = |cause: &str, fix: &str| invalid("PH-AUTH-007", "no link can be made", cause, fix);
    let (view, user) = (context.view(), if user.is_empty() { actor.who.clone() } else { user });
    // The sign-in ignores case, so another spelling must not make a second person.
    let known = view.state.administrators.keys().filter(|name| name.eq_ignore_ascii_case(&user));
    let user = known.max_by_key(|name| **name == user).cloned().unwrap_or(user);
    let is_own = user == actor.who;
    let listed_key = view.state.administrators.get(&user).map(|found| &found.value.public_key);
    let has_certificate =
        actor.administrator_key.as_ref().is_some_and(|key| !key.is_empty() && Some(key) == listed_key);
    if !view.state.has(Feature::SignIns) {
        return Err(not_committed(&ProposeError::Level {
            needed: Feature::SignIns.level(),
            level: view.state.level(),
        }));
    }
    if is_invitation {
        actor.needs(Right::Administer)?;
        if !view.state.settings.console_passwords {
            return Err(refuse(
                "an invitation sets a password, and passwords are switched off",
                "posthousectl settings set console_passwords=on",
            ));
        }
    } else if is_local && is_own {
        return Err(refuse(
            "the local socket does not say who you are",
            "name a person of posthousectl user list: --user NAME",
        ));
    } else if !(is_local || is_own && has_certificate) {
        // Otherwise a session could renew itself for ever.
        let cause = "a link is for the person whose certificate asks for it, not for a token or another person";
        return Err(refuse(cause, "for another person: posthousectl user invite NAME"));
    }
    let console_url = Some(view.state.settings.console_url.clone()).filter(|url| !url.is_empty());
    let Some(base) = console_url.or_else(|| context.console_url.clone()) else {
        let cause =
            format!("the node file of {} has no [console], and the setting console_url is empty", context.node_name);
        return Err(reject("PH-AUTH-008", "the console has no address", cause));
    };
    let mut options = options.unwrap_or_default();
    match view.state.administrators.get(&user).map(|found| &found.value) {
        Some(found) if found.is_script() => {
            return Err(refuse(&format!("{user} is a token"), "tokens are for scripts; invite a person"));
        }
        // A password would outlast their removal at the provider.
        Some(found) if !found.oidc_subject.is_empty() => {
            return Err(refuse(&format!("{user} signs in by OpenID Connect"), "use the button on the sign-in page"));
        }
        Some(found) if !found.is_active(now_ms()) => {
            let fix = match found.disabled {
                true => command!("posthousectl user enable", user),
                false => command!("posthousectl user set", user, "--expires 0"),
            };
            return Err(refuse(&format!("{user} is disabled, or their access has ended"), &fix.to_string()));
        }
        Some(found) if !role.is_empty() && role != found.role.as_str() => {
            let cause = format!("{user} exists with the role {}", found.role.as_str());
            return Err(refuse(
                &cause,
                &format!("leave the role out, or first: {}", command!("posthousectl user set", user, "--role", role)),
            ));
        }
        Some(_) => {}
        None if is_invitation && !role.is_empty() => {
            if ends_password {
                return Err(not_found(code::USER_NOT_FOUND, "user", &user));
            }
            let (name, own) = (user.clone(), Some(options.clone()));
            let person = v1::PutAdministratorRequest { name, create: true, role, options: own, ..Default::default() };
            let written = administrators::put(context, actor, person).await?.written;
            if options.dry_run {
                return Ok(v1::CreateConsoleLinkReply { written, user, ..Default::default() });
            }
            options.if_revision = None;
        }
        None if is_invitation => return Err(refuse(&format!("{user} is new"), "name what they may do: --role ROLE")),
        None => return Err(not_found(code::USER_NOT_FOUND, "user", &user)),
    }
    let (kind, page) =
        if is_invitation { (SignInKind::Invitation, "invitation") } else { (SignInKind::Link, "sign-in") };
    let (secret, new) = new_sign_in(kind, &user, &actor.from);
    let expires_at = rfc3339(new.sign_in.expires_at_ms);
    let mut written = write(context, actor, Some(options.clone()), Change::PutSignIn(new), vec![]).await?;
    if is_invitation && ends_password {
        written = end_password(context, actor, &user, written, options).await?;
    }
    if written.dry_run {
        return Ok(v1::CreateConsoleLinkReply { written: Some(written), user, ..Default::default() });
    }
    tracing::info!(user, by = actor.who, from = actor.from, is_invitation, "link to the console made");
    // Browsers do not send a fragment, so no log has the secret and a link scanner does not use it up.
    let url = format!("{}/{page}#{secret}", base.trim_end_matches('/'));
    Ok(v1::CreateConsoleLinkReply { written: Some(written), url, user, expires_at })
}

/// Ends a password that has leaked, and the sessions that it may have opened. The reply also names what an intruder may
/// have made. `invited` is the reply to the invitation, which comes first because a browser may be refused it.
async fn end_password(
    context: &Context,
    actor: &Actor,
    user: &str,
    invited: v1::WriteReply,
    options: v1::WriteOptions,
) -> Result<v1::WriteReply, Status> {
    let view = context.view();
    let found = view.state.administrators.get(user).ok_or_else(|| not_found(code::USER_NOT_FOUND, "user", user))?;
    let change = Change::PutAdministrator { create: false, administrator: found.value.with_ended_password() };
    let withdrawal = Withdrawal { name: user.to_owned(), change: Some(change), extent: Extent::Sessions };
    let options = v1::WriteOptions { if_revision: Some(found.revision), cascade: false, ..options };
    let mut reply = derived_access::withdraw(context, actor, options, withdrawal).await?;

    let fate = if reply.dry_run { "would end" } else { "has ended" };
    let ended =
        Warning::new(WarningKind::AccessEnded, format!("the old password of {user} {fate}")).about("user", user);
    let warnings = [advice::warning_out(&ended)].into_iter().chain(advice::of_change(&reply));
    advice::set(&mut reply, warnings);
    Ok(v1::WriteReply { changed: true, revision: reply.revision.max(invited.revision), ..reply })
}
