//! The settings of OpenID Connect. The client secret is encrypted here, before it is proposed.

use posthouse_policy::advice::{CommandLine, Warning, command};
use posthouse_policy::route::HttpsUrl;
use posthouse_policy::state::{OIDC_SECRET_KEY, SecretName, SettingKey, Settings, role_mapping};
use posthouse_proto::problem::code;
use posthouse_proto::v1::SettingValue;
use tonic::Status;

use crate::context::Context;
use crate::problem::{internal, invalid, not_found};

const SECRET_BYTES_MAX: usize = 1024;
const EXAMPLE: &str =
    "posthousectl settings set oidc_issuer=URL oidc_client_id=ID oidc_roles=VALUE=helpdesk --oidc-secret-file FILE";

/// Checks a change of the settings `before`, and adds the sealed secret. Returns warnings.
pub(crate) fn complete(
    context: &Context,
    before: &Settings,
    values: &mut Vec<SettingValue>,
    secret: Option<&str>,
) -> Result<Vec<Warning>, Status> {
    if values.iter().any(|one| one.key == OIDC_SECRET_KEY) {
        return Err(not_found(code::SETTING_NOT_FOUND, "setting", OIDC_SECRET_KEY));
    }
    let wrong = |key: &str, cause: &str| {
        invalid(code::SETTING_INVALID, format!("setting \"{key}\" is not valid"), cause, EXAMPLE)
    };
    let mut after = before.clone();
    for (key, one) in values.iter().filter_map(|one| Some((SettingKey::find(&one.key)?, one))) {
        // The state refuses what cannot be read.
        let _ = key.set(&mut after, &one.value.clone().unwrap_or_else(|| key.default_value()));
    }
    if !after.oidc_issuer.is_empty()
        && (after.oidc_issuer.parse::<HttpsUrl>().is_err() || after.oidc_issuer.contains(['?', ' ']))
    {
        return Err(wrong("oidc_issuer", "it must be the provider's issuer, which begins with https://"));
    }
    if let Some(entry) = after.oidc_roles.iter().find(|entry| role_mapping(entry).is_none()) {
        return Err(wrong(
            "oidc_roles",
            &format!(
                "\"{entry}\" is not VALUE=ROLE with viewer, helpdesk, operator or admin; write a comma in a value as %2C"
            ),
        ));
    }
    crate::convert::check_authorities(code::SETTING_INVALID, &after.oidc_tls_ca)?;
    if let Some(secret) = secret {
        if !values.iter().any(|one| one.key == "oidc_client_id") || after.oidc_issuer.is_empty() {
            return Err(wrong("oidc_client_id", "a secret is set together with its client id, and needs oidc_issuer"));
        }
        if !(1..=SECRET_BYTES_MAX).contains(&secret.len()) || secret.contains(char::is_control) {
            return Err(wrong("oidc_client_id", "its secret has 1 to 1024 bytes on one line"));
        }
        let sealed = context.data_key.seal(&SecretName::OidcSecret {}.context(), secret.as_bytes());
        let sealed = sealed.map_err(|error| internal("the secret cannot be sealed", error))?;
        values.push(SettingValue { key: OIDC_SECRET_KEY.to_owned(), value: Some(sealed.0) });
    }
    let loses_secret =
        secret.is_none() && !before.sealed_oidc_secret.is_empty() && before.oidc_issuer != after.oidc_issuer;
    let is_chosen =
        CHOSEN.contains(&after.oidc_role_claim.as_str()) && values.iter().any(|one| one.key.starts_with("oidc_"));
    let chosen = is_chosen.then(|| {
        Warning::remark(format!(
            "at some providers people can choose their {}, and so their role",
            after.oidc_role_claim
        ))
        .step("let oidc_role_claim name roles or groups")
    });
    let lacking = match after.missing_for_oidc() {
        Some("oidc_issuer") => None,
        Some(key) => {
            let warning = Warning::remark(format!("a sign-in by OpenID Connect also needs {key}"));
            Some(warning.remedy("", command!("posthousectl settings set", format!("{key}=VALUE"))))
        }
        None => loses_secret.then(|| {
            Warning::remark("the client secret belonged to the issuer before, and is deleted")
                .remedy("", CommandLine::default().words(EXAMPLE))
        }),
    };
    Ok(chosen.into_iter().chain(lacking).collect())
}

/// Claims whose values people can choose at some providers.
pub(crate) const CHOSEN: [&str; 8] =
    ["preferred_username", "email", "name", "nickname", "given_name", "family_name", "phone_number", "website"];
