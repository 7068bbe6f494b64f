//! What a connector can grant to devices that cannot be changed. Only listed addresses may get it, under the same guard
//! as relaying.

use serde::{Deserialize, Serialize};

use super::parameters::ReceiveConnector;
use super::rights::{AuthMechanism, words};

/// An exception for old devices.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Exception {
    /// TLS 1.0 and 1.1, CBC ciphers and RSA key exchange.
    OldTls,
    /// A login that is completed without a check.
    UncheckedLogin,
}

words!(Exception, "an exception", "", {
    OldTls => "old_tls",
    UncheckedLogin => "unchecked_login",
});

impl Exception {
    /// The flags of `connector create` and `connector set` that grant it.
    #[must_use]
    pub const fn flags(self) -> &'static str {
        match self {
            Self::OldTls => "--old-tls",
            Self::UncheckedLogin => "--auth unchecked",
        }
    }
}

impl ReceiveConnector {
    #[must_use]
    pub fn grants(&self, exception: Exception) -> bool {
        match exception {
            Exception::OldTls => self.old_tls,
            Exception::UncheckedLogin => self.auth_mechanism.contains(&AuthMechanism::Unchecked),
        }
    }

    /// The exceptions that it grants.
    pub fn exceptions(&self) -> impl Iterator<Item = Exception> {
        Exception::ALL.into_iter().filter(|exception| self.grants(*exception))
    }
}
