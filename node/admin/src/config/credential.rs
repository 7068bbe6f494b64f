//! Credentials in the Admin API. Passwords are hashed, and generated if requested, on this node, so that no password in
//! clear text enters the Raft log.

use std::collections::BTreeSet;
use std::sync::Arc;

use futures_util::future::join_all;
use posthouse_client::password_advice;
use posthouse_policy::advice::{Warning, command};
use posthouse_policy::connector::Domains;
use posthouse_policy::credential::{
    self, Alphabet, CREATED_MAX, Credential, NewSecret, Recipe, ScramKeys, verify_any, verify_dummy,
};
use posthouse_policy::secret::HashedPassword;
use posthouse_policy::state::{Change, StateView, Versioned};
use posthouse_proto::problem::code;
use posthouse_proto::v1;
use posthouse_runtime::clock::now_ms;
use posthouse_runtime::shutdown::run_blocking;
use posthouse_runtime::turns::processors;
use posthouse_smtp::mail::Domain;
use tonic::Status;

use super::directory;
use crate::context::Context;
use crate::convert;
use crate::problem::{carried, invalid, reject, status};
use crate::rights::Actor;
use crate::write::{merged_write, write};

/// How long the old password works during a rotation, unless the request says otherwise. A week leaves time to update
/// every device, and no second command is needed.
const KEEP_OLD_SECS: u64 = 7 * 24 * 3600;
/// Each hash takes 19 MiB.
const HASHED_AT_ONCE_MAX: usize = 4;

/// What a request does with a credential's secrets.
enum Secrets {
    /// Keeps them.
    Kept,
    /// Replaces all by this one, unless the only one has the given hash, which is of the same password.
    Set(NewSecret, Option<HashedPassword>),
    /// Adds this one. The previous one is accepted until the given time, or until the rotation is finished if there is
    /// none.
    Rotate(NewSecret, Option<i64>),
    /// Keeps only the newest.
    Finish,
}

fn not_found(user: &str) -> Status {
    crate::problem::not_found(code::CREDENTIAL_NOT_FOUND, "credential", user)
}

fn recipe(request: &v1::PutCredentialRequest) -> Result<Recipe, Status> {
    let fix = "--alphabet readable, letters, digits, mixed or hex; --length 8 to 64";
    let bad = |error| invalid(code::PASSWORD_INVALID, "the password cannot be generated", error, fix);
    let alphabet = match request.generate_alphabet.as_str() {
        "" => Alphabet::default(),
        word => word.parse().map_err(bad)?,
    };
    Recipe::try_new(alphabet, usize::try_from(request.generate_length).unwrap_or(usize::MAX)).map_err(bad)
}

/// Creates or changes a credential, or begins or ends a rotation.
pub(crate) async fn put(
    context: &Arc<Context>,
    actor: &Actor,
    request: v1::PutCredentialRequest,
) -> Result<v1::PutCredentialReply, Status> {
    let Prepared { user, from, secrets, generated, warnings } = prepare(context, actor, &request).await?;
    let (create, options) = (request.create, request.options.clone());
    let written = merged_write!(context, actor, options, |view| {
        let found = view.state.credentials.get(&user);
        let base = match found {
            Some(found) if !create => (*found.value).clone(),
            _ => Credential::new(user.clone()),
        };
        let mut credential = convert::merge_credential(base, &from)?;
        directory::find_group(context, &view.state, &mut credential, &request).await?;
        if request.scram == Some(false) {
            credential.forget_scram();
        }
        change_secrets(&mut credential, &secrets, now_ms())?;
        let revision = found.filter(|_| !create).map(|found| found.revision);
        (Change::PutCredential { create, credential }, revision, warnings.clone())
    });
    Ok(v1::PutCredentialReply { write: Some(written?), generated_password: generated })
}

/// Creates all credentials, or none.
pub(crate) async fn create_all(
    context: &Arc<Context>,
    actor: &Actor,
    request: v1::CreateCredentialsRequest,
) -> Result<v1::CreateCredentialsReply, Status> {
    if request.credentials.len() > CREATED_MAX {
        let cause = format!("one change creates at most {CREATED_MAX}");
        return Err(invalid("PH-CRED-003", "these are too many credentials", cause, "split the list"));
    }
    let (mut credentials, mut generated_passwords, mut warnings) = (Vec::new(), Vec::new(), BTreeSet::new());
    // Hashing takes nearly all the time.
    for together in request.credentials.chunks(processors().min(HASHED_AT_ONCE_MAX)) {
        let made = join_all(together.iter().map(|one| make_new(context, actor, one, request.options.clone()))).await;
        for (one, made) in together.iter().zip(made) {
            let user = one.credential.as_ref().map_or("", |credential| &credential.user);
            let (credential, prepared) = made.map_err(|refusal| match carried(&refusal) {
                Some(problem) => status(v1::Problem { message: format!("{user}: {}", problem.message), ..problem }),
                None => refusal,
            })?;
            credentials.push(credential);
            generated_passwords.push(prepared.generated);
            let is_given = one.password.is_some();
            let named =
                |warning: Warning| if is_given { Warning::remark(format!("{user}: {warning}")) } else { warning };
            warnings.extend(prepared.warnings.into_iter().map(named));
        }
    }
    let change = Change::CreateCredentials { credentials };
    let written = write(context, actor, request.options, change, warnings.into_iter().collect()).await?;
    Ok(v1::CreateCredentialsReply { write: Some(written), generated_passwords })
}

/// One credential of a list.
async fn make_new(
    context: &Arc<Context>,
    actor: &Actor,
    listed: &v1::PutCredentialRequest,
    options: Option<v1::WriteOptions>,
) -> Result<(Credential, Prepared), Status> {
    let request = v1::PutCredentialRequest { create: true, rotate: false, options, ..listed.clone() };
    let prepared = prepare(context, actor, &request).await?;
    let mut credential = convert::merge_credential(Credential::new(prepared.user.clone()), &prepared.from)?;
    directory::find_group(context, &actor.view(context).state, &mut credential, &request).await?;
    change_secrets(&mut credential, &prepared.secrets, now_ms())?;
    Ok((credential, prepared))
}

/// A request that was checked, with its password hashed.
struct Prepared {
    user: String,
    from: v1::Credential,
    secrets: Secrets,
    /// The password, if it was generated.
    generated: String,
    warnings: Vec<Warning>,
}

async fn prepare(context: &Context, actor: &Actor, request: &v1::PutCredentialRequest) -> Result<Prepared, Status> {
    let from = request.credential.clone().unwrap_or_default();
    let (create, user) = (request.create, from.user.trim().to_lowercase());
    if create {
        let refused =
            |cause| invalid("PH-CRED-003", "the user name is not valid", cause, "type the name instead of copying it");
        Credential::check_new_user(&user).map_err(refused)?;
    }
    if create && !from.own_addresses() && from.senders.as_ref().is_none_or(|senders| senders.values.is_empty()) {
        return Err(reject(
            "PH-CRED-004",
            "no sender address is allowed",
            "a login needs the addresses that it may send as",
        ));
    }
    let patterns = from.senders.iter().flat_map(|senders| &senders.values);
    for pattern in patterns.clone() {
        // Older versions stored them. They match only an address with an asterisk in it.
        if pattern.contains('*')
            && !pattern.trim().starts_with("@*.")
            && pattern.trim() != "*"
            && !pattern.trim().starts_with("*@")
        {
            return Err(reject(
                "PH-CRED-009",
                format!("\"{pattern}\" is no sender address"),
                "an asterisk stands for every address, and not for a part of one",
            ));
        }
    }
    let mut warnings = Vec::<String>::new();
    if create {
        let view = actor.view(context);
        warnings.extend(patterns.filter_map(|pattern| foreign_domain(&view, pattern)));
    }
    if let Some(password) = &request.password {
        warnings.extend(password_advice::warnings(&user, password));
    }
    let generated = if request.generate {
        let recipe = recipe(request)?;
        warnings.extend(recipe.warning());
        Some(recipe.generate(&posthouse_core::pki::random()))
    } else {
        None
    };
    let now_ms = now_ms();
    let found = actor.view(context).state.credentials.get(&user).cloned();
    if found.is_none() && !create {
        return Err(not_found(&user));
    }
    let secrets = match generated.clone().or_else(|| request.password.clone()) {
        Some(password) => {
            let secret = hash(request, found.as_ref(), password, now_ms).await?;
            match request.rotate {
                false => Secrets::Set(secret, stored_hash(request, found.as_ref()).await),
                // A leak does not wait for the end of an earlier rotation.
                true if request.keep_old_secs == Some(0) => Secrets::Set(secret, None),
                true => Secrets::Rotate(secret, kept_until(request.keep_old_secs, now_ms)),
            }
        }
        None if request.finish_rotation => Secrets::Finish,
        None if create && from.certificates.as_ref().is_some_and(|list| !list.values.is_empty()) => Secrets::Kept,
        None if create && !(from.directory().is_empty() && from.group().is_empty()) => Secrets::Kept,
        None if create || request.rotate => {
            return Err(reject("PH-CRED-005", "a credential needs a password", "none was given"));
        }
        None if request.scram == Some(true) => {
            return Err(reject(
                "PH-CRED-008",
                "SCRAM keys need the password",
                "they cannot be made from the stored hash",
            ));
        }
        None => Secrets::Kept,
    };
    let mut warnings: Vec<Warning> = warnings.iter().map(Warning::remark).collect();
    if let Some(list) = &from.source_ranges {
        warnings.extend(convert::ranges(&list.values)?.1);
    }
    Ok(Prepared { user, from, secrets, generated: generated.unwrap_or_default(), warnings })
}

/// Warns of a domain that is not the cluster's: some devices append the server's name to their user name.
fn foreign_domain(view: &StateView, pattern: &str) -> Option<String> {
    let domain = Domain::parse_utf8(pattern.trim().strip_prefix('@')?).ok()?;
    view.accepted(&domain).is_none().then(|| {
        format!("{domain} is no accepted domain; a client that sends as another one needs it: --sender @DOMAIN")
    })
}

/// Until when the old password is accepted. 0: not at all; absent: the default; the largest number: until the rotation
/// is finished.
fn kept_until(keep_old_secs: Option<u64>, now_ms: i64) -> Option<i64> {
    match keep_old_secs.unwrap_or(KEEP_OLD_SECS) {
        u64::MAX => None,
        secs => Some(now_ms.saturating_add(i64::try_from(secs).unwrap_or(i64::MAX).saturating_mul(1000))),
    }
}

fn change_secrets(credential: &mut Credential, secrets: &Secrets, now_ms: i64) -> Result<(), Status> {
    match secrets {
        Secrets::Kept => {}
        Secrets::Set(secret, same) => {
            let is_stored = matches!(credential.verifiers.as_slice(),
                [only] if Some(&only.phc) == same.as_ref() && only.scram == secret.scram);
            if !is_stored {
                credential.set_secret(secret.clone());
            }
        }
        Secrets::Rotate(secret, until) => {
            credential.rotate(secret.clone(), *until, now_ms).map_err(|error| {
                invalid(
                    "PH-CRED-007",
                    format!("credential \"{}\" is being rotated already", credential.user),
                    error,
                    &format!("first: {}", command!("posthousectl credential rotate", credential.user, "--finish")),
                )
            })?;
        }
        Secrets::Finish => {
            credential.finish_rotation();
        }
    }
    Ok(())
}

/// The newest stored hash, if it is of the password in the request.
async fn stored_hash(
    request: &v1::PutCredentialRequest,
    found: Option<&Versioned<Arc<Credential>>>,
) -> Option<HashedPassword> {
    let password = request.password.clone().filter(|_| !request.generate)?;
    let phc = found?.value.verifiers.last()?.phc.clone();
    run_blocking(move || credential::verify(password.as_bytes(), &phc).then_some(phc)).await
}

/// Hashes a password on a blocking thread. Derives SCRAM keys if the request asks for them or the credential already
/// has them.
async fn hash(
    request: &v1::PutCredentialRequest,
    found: Option<&Versioned<Arc<Credential>>>,
    password: String,
    created_at_ms: i64,
) -> Result<NewSecret, Status> {
    let before = found.filter(|_| !request.create).and_then(|found| found.value.scram(created_at_ms).cloned());
    let wanted = request.scram.unwrap_or_else(|| before.is_some());
    let made = run_blocking(move || {
        let phc = credential::hash(password.as_bytes(), &posthouse_core::pki::random())?;
        let scram = match (wanted, before) {
            (false, _) => None,
            // The same salt, because a SCRAM challenge carries one salt and both passwords of a rotation must match it.
            (true, Some(before)) => Some(before.derive_beside(password.as_bytes())?),
            (true, None) => Some(ScramKeys::derive(password.as_bytes(), &posthouse_core::pki::random())?),
        };
        Ok::<_, credential::HashError>((phc, scram))
    })
    .await;
    let (phc, scram) = made.map_err(|error| reject(code::PASSWORD_INVALID, "the password cannot be used", error))?;
    Ok(NewSecret { phc, scram, created_at_ms })
}

/// Checks a password without sending mail. Unlike a device, the administrator gets the reason for a failure.
pub(crate) async fn test(
    context: &Arc<Context>,
    request: v1::TestCredentialRequest,
) -> Result<v1::TestCredentialReply, Status> {
    let user = Credential::canonical_user(&request.user);
    let (view, now_ms) = (context.view(), now_ms());
    let source = match request.source.as_str() {
        "" => None,
        text => Some(text.parse().map_err(|_| {
            reject("PH-CRED-003", format!("\"{text}\" is not an address"), "write one IPv4 or IPv6 address")
        })?),
    };
    let connector = Some(request.connector.as_str()).filter(|name| !name.is_empty());
    if view.state.is_for_directory(&user) {
        return Ok(directory::test_login(context, &user, &request.password, (source, connector)).await);
    }
    let found = view.state.credentials.get(&user).cloned();
    let password = request.password;
    let live: Vec<_> = found.iter().flat_map(|found| found.value.live_verifiers(now_ms)).cloned().collect();
    let newest = live.iter().map(|verifier| verifier.id).max();
    let known = found.is_some();
    let matched = run_blocking(move || {
        if known {
            verify_any(password.as_bytes(), live.iter().map(|verifier| (verifier.id, verifier.phc.as_str())))
        } else {
            verify_dummy(password.as_bytes());
            None
        }
    })
    .await;
    let Some(found) = found else { return Err(not_found(&user)) };
    let Some(id) = matched else {
        return Ok(v1::TestCredentialReply { reason: "the password is wrong".to_owned(), ..Default::default() });
    };
    let usable = found.value.allows(source, connector, now_ms);
    Ok(v1::TestCredentialReply {
        ok: usable.is_ok(),
        reason: usable.err().map(|refusal| refusal.to_string()).unwrap_or_default(),
        old_password: Some(id) != newest,
        ..Default::default()
    })
}

pub(crate) fn deletion(user: String) -> Change {
    Change::DeleteCredential { user: user.trim().to_lowercase() }
}
