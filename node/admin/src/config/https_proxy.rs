//! The setting `https_proxy` in the Admin API. Its password is encrypted here, and an address with a password in it is
//! refused here: whatever is proposed stays in the Raft log, also if it is refused then.

use posthouse_policy::advice::{CommandLine, Warning};
use posthouse_policy::route::{HttpProxy, ProxyError};
use posthouse_policy::state::{PROXY_PASSWORD_KEY, SecretName, Settings};
use posthouse_proto::problem::code;
use posthouse_proto::v1::SettingValue;
use tonic::Status;

use crate::context::Context;
use crate::problem::{internal, invalid, not_found};

const KEY: &str = "https_proxy";
const PASSWORD_BYTES_MAX: usize = 1024;
/// The command that stores a proxy with its login.
pub(super) const WITH_LOGIN: &str = "posthousectl settings set https_proxy=USER@HOST:PORT --password-file FILE";

/// Checks the proxy in a change of the settings `before`, and adds its sealed password. Returns a warning if its user
/// stays without a password.
pub(crate) fn complete(
    context: &Context,
    before: &Settings,
    values: &mut Vec<SettingValue>,
    password: Option<&str>,
) -> Result<Option<Warning>, Status> {
    if values.iter().any(|one| one.key == PROXY_PASSWORD_KEY) {
        return Err(not_found(code::SETTING_NOT_FOUND, "setting", PROXY_PASSWORD_KEY));
    }
    let wrong =
        |cause: &str, fix| invalid(code::SETTING_INVALID, format!("setting \"{KEY}\" is not valid"), cause, fix);
    let mut proxy = None;
    for one in values.iter().filter(|one| one.key == KEY) {
        let text = one.value.as_deref().filter(|text| !text.is_empty());
        proxy = text.map(str::parse::<HttpProxy>).transpose().map_err(|error| match error {
            ProxyError::Password => wrong(&error.to_string(), WITH_LOGIN),
            _ => wrong(&error.to_string(), "posthousectl settings set https_proxy=HOST:PORT"),
        })?;
    }
    match (proxy.filter(|proxy| !proxy.user.is_empty()), password) {
        (None, None) => Ok(None),
        (None, Some(_)) => Err(wrong("a password needs a proxy with a user", WITH_LOGIN)),
        (Some(proxy), None) => {
            let keeps_one = before.https_proxy == Some(proxy) && !before.sealed_proxy_password.is_empty();
            Ok((!keeps_one).then(|| {
                Warning::remark(format!("the user of {KEY} has no password"))
                    .remedy("", CommandLine::default().words(WITH_LOGIN))
            }))
        }
        (Some(_), Some(password)) => {
            if !(1..=PASSWORD_BYTES_MAX).contains(&password.len()) || password.contains(char::is_control) {
                return Err(wrong("a password has 1 to 1024 bytes on one line", WITH_LOGIN));
            }
            let sealed = context.data_key.seal(&SecretName::ProxyPassword {}.context(), password.as_bytes());
            let sealed = sealed.map_err(|error| internal("the password cannot be sealed", error))?;
            values.push(SettingValue { key: PROXY_PASSWORD_KEY.to_owned(), value: Some(sealed.0) });
            Ok(None)
        }
    }
}
