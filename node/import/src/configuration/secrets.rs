//! The secrets of new objects, which are never part of a configuration.

use posthouse_client::InputError;
use posthouse_policy::advice::command;
use posthouse_proto::v1::Certificate;

use super::Object;
use super::kinds::{Id, OAUTH_SECRET_KEY, called, uses_oauth};

/// Where a plan gets secrets. `None` means that there is none.
pub trait Secrets {
    /// The password of a new object.
    fn password(&mut self, id: &Id, object: &Object) -> Result<Option<String>, InputError>;

    /// Chain and key of a certificate that differs from the `stored` certificate.
    fn certificate(
        &self,
        object: &Object,
        stored: Option<&Certificate>,
    ) -> Result<Option<(String, String)>, InputError>;
}

/// For a configuration that brings no secret.
pub struct NoSecrets;

impl Secrets for NoSecrets {
    fn password(&mut self, _: &Id, _: &Object) -> Result<Option<String>, InputError> {
        Ok(None)
    }

    fn certificate(&self, _: &Object, _: Option<&Certificate>) -> Result<Option<(String, String)>, InputError> {
        Ok(None)
    }
}

/// Something that is new in the cluster and has no secret yet.
#[derive(Debug)]
pub struct Missing {
    pub id: Id,
    /// `credential erp needs a password`.
    pub what: String,
    /// The command that makes the object with its secret, or other ways.
    pub fix: String,
}

impl Missing {
    pub fn new(id: &Id, object: &Object) -> Self {
        let ((kind, name), place) = (id, &object.place);
        let (secret, fix) = match kind.row().secret {
            Some(secret) => {
                let key = if uses_oauth(object) { OAUTH_SECRET_KEY } else { secret.keys[0] };
                let others = format!("or in {place}: {key} = \"FILE\"; or in the variable {}", variable(id));
                (secret.what, format!("{}\n{others}", (secret.command)(name, object)))
            }
            // Only a certificate has its secret in other keys.
            None => {
                let command = command!("posthousectl tls import", name, "--cert FILE --key FILE");
                ("cert and key", format!("{command}\nor name the files in {place}: cert = \"FILE\", key = \"FILE\""))
            }
        };
        Self { id: id.clone(), what: format!("{} needs {secret}", called(id)), fix }
    }
}

/// The variable with the password of a new login or route: `POSTHOUSECTL_PASSWORD_SCANNER_CORP_EXAMPLE`.
pub fn variable((kind, name): &Id) -> String {
    let prefix = kind.row().secret.map_or("", |secret| secret.variable);
    let letter = |c: char| if c.is_ascii_alphanumeric() { c.to_ascii_uppercase() } else { '_' };
    name.chars().fold(prefix.to_owned(), |mut text, c| {
        text.push(letter(c));
        text
    })
}
