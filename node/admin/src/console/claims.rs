//! What the claims of an OpenID provider say about a person: name and role. Pure.

use posthouse_core::pki::sha256_hex;
use posthouse_policy::state::{AdministratorRole, Settings, role_mapping};
use serde_json::Value;

/// The claims that name a person, the best first. AD FS has only `upn` and `unique_name`.
const NAMES: [&str; 4] = ["preferred_username", "email", "upn", "unique_name"];
const NAME_CHARS_MAX: usize = 100;

/// The claims of the ID token, and then those of the userinfo endpoint.
pub(super) struct Claims(pub(super) Vec<Value>);

impl Claims {
    /// A claim by its whole name, or else by its path.
    fn get(&self, name: &str) -> Option<&Value> {
        self.0.iter().find_map(|all| {
            all.get(name)
                .or_else(|| name.split('.').try_fold(all, |outer, step| outer.get(step)))
                .filter(|value| !value.is_null())
        })
    }

    fn texts(&self, name: &str) -> impl Iterator<Item = &str> {
        let values =
            self.get(name).map(|value| value.as_array().map_or_else(|| std::slice::from_ref(value), Vec::as_slice));
        values.into_iter().flatten().filter_map(Value::as_str)
    }

    /// In whichever claim it comes. Some providers send the boolean as a text.
    fn is_unverified(&self, text: &str) -> bool {
        self.0.iter().any(|all| all["email_verified"] == false || all["email_verified"] == "false")
            && self.0.iter().any(|all| all["email"].as_str().is_some_and(|email| email.eq_ignore_ascii_case(text)))
    }

    /// Whether the role may depend on what only the userinfo endpoint tells.
    pub(super) fn leave_role_open(&self, settings: &Settings) -> bool {
        let claim = &settings.oidc_role_claim;
        self.get(claim).is_none() || claim == "email" && self.get("email_verified").is_none()
    }

    pub(super) fn lack_name(&self) -> bool {
        NAMES.into_iter().all(|claim| self.get(claim).is_none())
    }

    /// Issuer and subject. Only these never change, and never pass to another person.
    pub(super) fn subject(&self, settings: &Settings) -> String {
        format!("{} {}", settings.oidc_issuer, self.texts("sub").collect::<String>())
    }

    /// The highest role, or why there is none.
    pub(super) fn role(&self, settings: &Settings) -> Result<AdministratorRole, String> {
        let claim = &settings.oidc_role_claim;
        let mappings = settings.oidc_roles.iter().filter_map(|entry| role_mapping(entry));
        let own = mappings
            .filter(|(value, _)| self.texts(claim).any(|own| own == *value || own.replace(',', "%2C") == *value));
        let (unverified, roles): (Vec<_>, Vec<_>) = own.partition(|(value, _)| self.is_unverified(value));
        roles.into_iter().map(|(_, role)| role).max().ok_or_else(|| match self.get(claim) {
            _ if !unverified.is_empty() => "the provider calls your mail address unverified".to_owned(),
            Some(_) => format!("the claim {claim} has no value of the setting oidc_roles"),
            None if self.get(&format!("_claim_names.{claim}")).is_some() => {
                format!("the provider left out the claim {claim}, because it has too many values")
            }
            None => {
                let names = self.0.iter().filter_map(Value::as_object).flat_map(|all| all.keys());
                format!(
                    "the provider sent no claim {claim}, only {:.500}",
                    names.map(String::as_str).collect::<Vec<_>>().join(", ")
                )
            }
        })
    }

    /// A name for a new administrator. If characters are lost, a part of a hash tells it from others.
    pub(super) fn name(&self, settings: &Settings) -> String {
        let names = || {
            NAMES
                .into_iter()
                .flat_map(|claim| self.texts(claim))
                .filter(|name| !name.is_empty() && !self.is_unverified(name))
        };
        let found = names()
            .find(|name| name.is_ascii())
            .or_else(|| names().chain(self.texts("sub")).next())
            .unwrap_or_default()
            .to_ascii_lowercase();
        let plain = found.replace(|c: char| !c.is_ascii_alphanumeric() && !"-._@".contains(c), "_");
        match plain.trim_start_matches('.') {
            plain if found.is_ascii() && (1..=NAME_CHARS_MAX).contains(&plain.len()) => plain.to_owned(),
            plain => format!("{plain:.NAME_CHARS_MAX$}-{:.8}", sha256_hex(self.subject(settings).as_bytes())),
        }
    }
}
