//! Logins that are completed without a check, for devices that may send by their address and insist on a login. An
//! exchange yields only the name that the client claims. Passwords and responses end here.

use super::ntlm;
use super::sasl::{Mechanism, SaslError, decode, encode};

/// The mechanisms that such a connector offers.
pub const MECHANISMS: [Mechanism; 4] = [Mechanism::Ntlm, Mechanism::CramMd5, Mechanism::Login, Mechanism::Plain];
const CLAIM_CHARS_MAX: usize = 256;

/// An exchange that waits for the client's next message.
#[derive(Debug)]
pub struct UncheckedExchange {
    mechanism: Mechanism,
    nonce: [u8; 8],
    /// Set by the first of two messages of the client. Only LOGIN has the name in it.
    first: Option<String>,
}

/// The next step of an exchange.
#[derive(Debug, PartialEq, Eq)]
pub enum UncheckedStep {
    /// Send this challenge, already in base64, and pass on the answer.
    Challenge(String),
    /// The exchange is complete. The name is printable, and may be empty.
    Claim(String),
    /// The client has wrapped NTLM in SPNEGO, as .NET does on Linux. After a refusal it tries its next mechanism.
    Declined,
}

impl UncheckedExchange {
    /// `nonce` makes the challenges look as clients expect them.
    #[must_use]
    pub fn new(mechanism: Mechanism, nonce: [u8; 8]) -> Self {
        Self { mechanism, nonce, first: None }
    }

    /// The first step. `initial_response` is the second argument of `AUTH`.
    ///
    /// # Errors
    /// When that is not base64.
    pub fn begin(&mut self, initial_response: Option<&str>, fqdn: &str) -> Result<UncheckedStep, SaslError> {
        match (self.mechanism, initial_response) {
            // RFC 2195 §2: the server begins.
            (Mechanism::CramMd5, _) => Ok(challenge(format!("<{}@{fqdn}>", u64::from_be_bytes(self.nonce)))),
            (Mechanism::Login, None) => Ok(challenge("Username:")),
            (_, None) => Ok(challenge("")),
            // RFC 4954 §4: a single "=" is an initial response of no octets.
            (_, Some("=")) => self.handle_line(b""),
            (_, Some(response)) => self.handle_line(response.as_bytes()),
        }
    }

    /// Processes the client's answer, a line without its CRLF.
    ///
    /// # Errors
    /// When the client cancels, or the line is not base64.
    pub fn handle_line(&mut self, line: &[u8]) -> Result<UncheckedStep, SaslError> {
        let message = decode(line)?;
        let text = |name: Option<&[u8]>| String::from_utf8_lossy(name.unwrap_or_default()).into_owned();
        let name = match (self.mechanism, self.first.take()) {
            (Mechanism::Ntlm, None) => {
                self.first = Some(String::new());
                return Ok(ntlm::challenge(&message, self.nonce).map_or(UncheckedStep::Declined, challenge));
            }
            (Mechanism::Ntlm, Some(_)) => ntlm::claimed_name(&message),
            (Mechanism::Login, None) => {
                self.first = Some(text(Some(&message)));
                return Ok(challenge("Password:"));
            }
            (Mechanism::Login, Some(name)) => name,
            // The name, a space and the digest.
            (Mechanism::CramMd5, _) => text(message.rsplitn(2, |byte| *byte == b' ').nth(1)),
            // RFC 4616 §2. Without a third field that has text, the second could be the password.
            _ => match message.split(|byte| *byte == 0).collect::<Vec<_>>()[..] {
                [_, user, [_, ..], ..] => text(Some(user)),
                _ => String::new(),
            },
        };

        let printable = |c: char| if c.is_control() { char::REPLACEMENT_CHARACTER } else { c };
        Ok(UncheckedStep::Claim(name.chars().take(CLAIM_CHARS_MAX).map(printable).collect()))
    }
}

fn challenge(bytes: impl AsRef<[u8]>) -> UncheckedStep {
    UncheckedStep::Challenge(encode(bytes.as_ref()))
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;

    #[test]
    fn a_claim_is_printable_and_never_the_password() {
        for (mechanism, messages, claim) in [
            (Mechanism::Plain, &["boss\0scanner\0secret"][..], "scanner"),
            (Mechanism::Plain, &["scanner\0secret"], ""),
            (Mechanism::Plain, &["scanner\0secret\0"], ""),
            (Mechanism::Plain, &["secret"], ""),
            (Mechanism::Login, &["", "secret"], ""),
            (Mechanism::Login, &["a\r\n250 b", "secret"], "a\u{fffd}\u{fffd}250 b"),
            (Mechanism::CramMd5, &["floor 3 b913a602c7eda7a495b4e6e7334d3890"], "floor 3"),
            (Mechanism::CramMd5, &["secret"], ""),
            (Mechanism::Ntlm, &["NTLMSSP\0\x01\0\0\0", "secret"], ""),
        ] {
            let mut exchange = UncheckedExchange::new(mechanism, [7; 8]);
            let mut step = exchange.begin(None, "mx.test").unwrap();
            for message in messages {
                assert!(matches!(step, UncheckedStep::Challenge(_)), "{messages:?}");
                step = exchange.handle_line(encode(message.as_bytes()).as_bytes()).unwrap();
            }
            assert_eq!(step, UncheckedStep::Claim(claim.to_owned()), "{messages:?}");
        }
    }
}
