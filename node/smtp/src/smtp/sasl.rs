//! The server side of SASL exchanges in `AUTH` (RFC 4954 §4). PLAIN (RFC 4616) and LOGIN result in a user name and a
//! password for the driver to check. For SCRAM-SHA-256 (RFC 7677) and EXTERNAL (RFC 4422 appendix A) this module only
//! decodes the messages; the driver processes them. No credential is checked here.

use std::fmt;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;

use crate::mail::{Reply, reply};

/// A SASL mechanism.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Mechanism {
    /// RFC 4616.
    Plain,
    /// Obsolete but common in devices: prompts for user name and password.
    Login,
    /// RFC 7677: the password is not transmitted.
    ScramSha256,
    /// SCRAM-SHA-256 bound to the TLS connection (RFC 5802 §6, RFC 9266).
    ScramSha256Plus,
    /// RFC 4422 appendix A: the client's TLS certificate identifies the user.
    External,
    /// MS-SMTPNTLM. Only for [`super::unchecked`] logins.
    Ntlm,
    /// RFC 2195. Only for [`super::unchecked`] logins.
    CramMd5,
}

impl Mechanism {
    /// The name in `EHLO` and `AUTH`.
    #[must_use]
    pub fn as_str(self) -> &'static str {
        match self {
            Self::Plain => "PLAIN",
            Self::Login => "LOGIN",
            Self::ScramSha256 => "SCRAM-SHA-256",
            Self::ScramSha256Plus => "SCRAM-SHA-256-PLUS",
            Self::External => "EXTERNAL",
            Self::Ntlm => "NTLM",
            Self::CramMd5 => "CRAM-MD5",
        }
    }

    /// Whether it needs something of the TLS connection: a channel binding or a client certificate.
    #[must_use]
    pub fn needs_connection(self) -> bool {
        matches!(self, Self::ScramSha256Plus | Self::External)
    }

    /// Finds a mechanism by its name in upper case.
    #[must_use]
    pub fn find(name: &str) -> Option<Self> {
        [Self::Plain, Self::Login, Self::ScramSha256, Self::ScramSha256Plus, Self::External, Self::Ntlm, Self::CramMd5]
            .into_iter()
            .find(|mechanism| mechanism.as_str() == name)
    }
}

/// A password or a SASL message from the client. `Debug` does not show it.
#[derive(Clone, PartialEq, Eq)]
pub struct Password(Vec<u8>);

impl Password {
    #[must_use]
    pub fn new(secret: impl Into<Vec<u8>>) -> Self {
        Self(secret.into())
    }

    /// The secret. Only the code that checks it may call this.
    #[must_use]
    pub fn expose(&self) -> &[u8] {
        &self.0
    }
}

impl fmt::Debug for Password {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("<redacted>")
    }
}

/// The next step of an exchange.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Step {
    /// Send this challenge, already in base64, and pass on the answer.
    Challenge(&'static str),
    /// Check this user name and password.
    Check {
        /// The authentication identity.
        user: String,
        /// The secret.
        password: Password,
    },
    /// Let the driver process this message of the mechanism.
    Message(Password),
}

/// Why an exchange failed before any check. Contains nothing that the client sent.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum SaslError {
    /// The client sent `*`.
    #[error("cancelled by the client")]
    Cancelled,
    /// Not base64, or not a valid message of the mechanism.
    #[error("malformed response")]
    Malformed,
    /// An authorization identity other than the user (RFC 4616 §2): clients cannot act for other users.
    #[error("authorization identity differs from the user")]
    ForeignIdentity,
}

impl SaslError {
    /// The reply to the client.
    #[must_use]
    pub fn reply(self) -> Reply {
        match self {
            Self::Cancelled => reply::authentication_cancelled(),
            Self::Malformed => reply::invalid_authentication_response(),
            Self::ForeignIdentity => reply::authentication_unsuccessful(),
        }
    }
}

/// `Username:` in base64.
const USERNAME: &str = "VXNlcm5hbWU6";
/// `Password:` in base64.
const PASSWORD: &str = "UGFzc3dvcmQ6";
/// Longest user name or password, in octets.
const FIELD_MAX: usize = 1024;
/// Longest SCRAM message, in octets; allows for names and nonces of [`FIELD_MAX`].
const MESSAGE_MAX: usize = 4 * FIELD_MAX;

/// An exchange that waits for the client's next message.
#[derive(Debug)]
pub struct Exchange {
    mechanism: Mechanism,
    /// The user name, once LOGIN has received it.
    user: Option<String>,
    /// Messages passed to the driver.
    messages: u32,
}

impl Exchange {
    /// Starts an exchange. `initial_response` is the second argument of `AUTH`.
    ///
    /// If the initial response is not valid for the mechanism.
    pub fn begin(mechanism: Mechanism, initial_response: Option<&str>) -> Result<(Self, Step), SaslError> {
        let mut exchange = Self { mechanism, user: None, messages: 0 };
        let step = match (mechanism, initial_response) {
            (Mechanism::Login, None) => Step::Challenge(USERNAME),
            // RFC 4954 §4: an empty challenge asks the client for its first message.
            (_, None) => Step::Challenge(""),
            // RFC 4954 §4: a single "=" is an initial response of no octets.
            (_, Some("=")) => exchange.respond(Vec::new())?,
            (_, Some(response)) => exchange.handle_line(response.as_bytes())?,
        };
        Ok((exchange, step))
    }

    #[must_use]
    pub fn mechanism(&self) -> Mechanism {
        self.mechanism
    }

    /// Counts a message passed to the driver. Returns the number before it.
    pub fn count_message(&mut self) -> u32 {
        let before = self.messages;
        self.messages = before.saturating_add(1);
        before
    }

    /// Processes the client's answer, a line without its CRLF.
    ///
    /// See [`SaslError`]. The exchange has then ended.
    pub fn handle_line(&mut self, line: &[u8]) -> Result<Step, SaslError> {
        self.respond(decode(line)?)
    }

    fn respond(&mut self, response: Vec<u8>) -> Result<Step, SaslError> {
        match (self.mechanism, self.user.take()) {
            (Mechanism::Plain, _) => plain(&response),
            (Mechanism::Login, None) => {
                self.user = Some(user_name(&response)?);
                Ok(Step::Challenge(PASSWORD))
            }
            (Mechanism::Login, Some(_)) if response.len() > FIELD_MAX || response.contains(&0) => {
                Err(SaslError::Malformed)
            }
            (Mechanism::Login, Some(user)) => Ok(Step::Check { user, password: Password::new(response) }),
            (Mechanism::ScramSha256 | Mechanism::ScramSha256Plus | Mechanism::External, _)
                if response.len() > MESSAGE_MAX =>
            {
                Err(SaslError::Malformed)
            }
            (Mechanism::ScramSha256 | Mechanism::ScramSha256Plus | Mechanism::External, _) => {
                Ok(Step::Message(Password::new(response)))
            }
            (Mechanism::Ntlm | Mechanism::CramMd5, _) => Err(SaslError::Malformed),
        }
    }
}

/// RFC 4616 §2: `[authzid] NUL authcid NUL passwd`.
fn plain(message: &[u8]) -> Result<Step, SaslError> {
    let mut fields = message.split(|byte| *byte == 0);
    let (Some(identity), Some(user), Some(password), None) =
        (fields.next(), fields.next(), fields.next(), fields.next())
    else {
        return Err(SaslError::Malformed);
    };
    if password.len() > FIELD_MAX {
        return Err(SaslError::Malformed);
    }
    let name = user_name(user)?;
    if !identity.is_empty() && identity != user {
        return Err(SaslError::ForeignIdentity);
    }
    Ok(Step::Check { user: name, password: Password::new(password) })
}

/// Decodes a client's line of an exchange.
pub(super) fn decode(line: &[u8]) -> Result<Vec<u8>, SaslError> {
    if line == b"*" {
        return Err(SaslError::Cancelled);
    }
    STANDARD.decode(line).map_err(|_| SaslError::Malformed)
}

/// Encodes a challenge in base64.
#[must_use]
pub fn encode(challenge: &[u8]) -> String {
    STANDARD.encode(challenge)
}

/// Control characters are refused because the name is logged.
fn user_name(bytes: &[u8]) -> Result<String, SaslError> {
    let name = std::str::from_utf8(bytes).map_err(|_| SaslError::Malformed)?;
    if name.is_empty() || name.len() > FIELD_MAX || name.chars().any(char::is_control) {
        return Err(SaslError::Malformed);
    }
    Ok(name.to_owned())
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;

    fn encode(text: &str) -> String {
        super::encode(text.as_bytes())
    }

    fn check(user: &str, password: &str) -> Step {
        Step::Check { user: user.to_owned(), password: Password::new(password) }
    }

    #[test]
    fn plain_with_and_without_initial_response() {
        let message = encode("\0user\0p\u{e4}ss");
        assert_eq!(Exchange::begin(Mechanism::Plain, Some(&message)).unwrap().1, check("user", "p\u{e4}ss"));
        let (mut exchange, step) = Exchange::begin(Mechanism::Plain, None).unwrap();
        assert_eq!(step, Step::Challenge(""));
        assert_eq!(exchange.handle_line(message.as_bytes()), Ok(check("user", "p\u{e4}ss")));
        assert_eq!(exchange.handle_line(encode("user\0user\0x").as_bytes()), Ok(check("user", "x")));
    }

    #[test]
    fn login_with_and_without_inline_user() {
        let (mut exchange, step) = Exchange::begin(Mechanism::Login, None).unwrap();
        assert_eq!(step, Step::Challenge("VXNlcm5hbWU6"));
        assert_eq!(exchange.handle_line(encode("user").as_bytes()), Ok(Step::Challenge("UGFzc3dvcmQ6")));
        assert_eq!(exchange.handle_line(encode("pass").as_bytes()), Ok(check("user", "pass")));
        let (mut exchange, step) = Exchange::begin(Mechanism::Login, Some(&encode("user"))).unwrap();
        assert_eq!(step, Step::Challenge("UGFzc3dvcmQ6"));
        assert_eq!(exchange.handle_line(b""), Ok(check("user", "")));
    }

    #[test]
    fn malformed_responses_are_refused() {
        for (response, error) in [
            ("*", SaslError::Cancelled),
            ("not base64!", SaslError::Malformed),
            ("=", SaslError::Malformed),
            ("AAAA=", SaslError::Malformed),
            (&encode("user"), SaslError::Malformed),
            (&encode("\0user"), SaslError::Malformed),
            (&encode("\0user\0pass\0more"), SaslError::Malformed),
            (&encode("\0\0pass"), SaslError::Malformed),
            (&encode("\0us\r\ner\0pass"), SaslError::Malformed),
            (&encode("boss\0user\0pass"), SaslError::ForeignIdentity),
            (&encode(&format!("\0user\0{}", "x".repeat(1025))), SaslError::Malformed),
        ] {
            let (mut exchange, _) = Exchange::begin(Mechanism::Plain, None).unwrap();
            assert_eq!(exchange.handle_line(response.as_bytes()), Err(error), "{response}");
        }
        assert_eq!(Exchange::begin(Mechanism::Plain, Some("=")).unwrap_err(), SaslError::Malformed);
        assert_eq!(Exchange::begin(Mechanism::Login, Some("=")).unwrap_err(), SaslError::Malformed);
    }

    #[test]
    fn debug_hides_passwords() {
        assert!(!format!("{:?}", check("user", "hunter2")).contains("hunter2"));
    }
}
