//! The `connection_timeout` of a receive connector: its stored form, and how old a session may grow.

use std::time::Duration;

use serde::{Deserialize, Serialize};
use serde_json::Value;

use super::parameters::ReceiveConnector;
use super::rights::{Principal, Right, effective_rights};
use crate::setting::SettingValue;

/// Exchange's default.
const USUAL_SECS: u64 = 600;
/// Applications keep one connection open, and many lose the message that meets its end.
const RELAY_SESSION: Duration = Duration::from_secs(24 * 60 * 60);

/// Seconds, if an administrator has set them.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(from = "Stored", into = "Stored")]
pub struct ConnectionTimeout(pub Option<u64>);

/// Up to feature level 5 a connector has 600 also where no time was set. So 600 means "not set".
#[derive(Serialize, Deserialize)]
#[serde(untagged)]
enum Stored {
    Plain(u64),
    Set { set: u64 },
}

impl ConnectionTimeout {
    /// The time for one message, and for a session that may not relay.
    #[must_use]
    pub fn secs(self) -> u64 {
        self.0.unwrap_or(USUAL_SECS)
    }

    /// The lowest feature level that can store it.
    pub(crate) fn level(self) -> u32 {
        match Stored::from(self) {
            Stored::Plain(_) => 1,
            Stored::Set { .. } => 6,
        }
    }

    /// Reads the seconds that a node before version 0.6.0 reports.
    #[must_use]
    pub fn of_old_node(secs: u64) -> Self {
        Stored::Plain(secs).into()
    }
}

impl ReceiveConnector {
    /// How old the session of such a client may grow.
    #[must_use]
    pub fn session_age_max(&self, client: Principal) -> Duration {
        let rights = effective_rights(self, client);
        let may_relay = rights.contains(Right::Submit) && rights.contains(Right::AcceptAnyRecipient);
        match self.connection_timeout_secs {
            ConnectionTimeout(None) if may_relay => RELAY_SESSION,
            timeout => Duration::from_secs(timeout.secs()),
        }
    }
}

impl From<Stored> for ConnectionTimeout {
    fn from(stored: Stored) -> Self {
        match stored {
            Stored::Plain(USUAL_SECS) => Self(None),
            Stored::Plain(secs) | Stored::Set { set: secs } => Self(Some(secs)),
        }
    }
}

impl From<ConnectionTimeout> for Stored {
    fn from(timeout: ConnectionTimeout) -> Self {
        match timeout.0 {
            Some(USUAL_SECS) => Self::Set { set: USUAL_SECS },
            _ => Self::Plain(timeout.secs()),
        }
    }
}

impl SettingValue for ConnectionTimeout {
    fn to_value(&self) -> Value {
        self.0.to_value()
    }

    fn from_value(value: &Value) -> Result<Self, String> {
        SettingValue::from_value(value).map(Self)
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]

    use serde_json::json;

    use super::*;
    use crate::setting::Record;
    use crate::state::Change;

    const STORED: &str = r#"{"name":"erp","permission_groups":["anonymous_users"],"connection_timeout_secs":600,
        "rights":["anonymous:accept_any_recipient"]}"#;

    #[test]
    fn only_clients_that_may_relay_get_a_day() {
        let hours = |connector: &ReceiveConnector, client| connector.session_age_max(client).as_secs() / 3600;
        assert_eq!(hours(&serde_json::from_str(STORED).unwrap(), Principal::Anonymous), 24);
        assert_eq!(hours(&ReceiveConnector::default_receive(), Principal::Anonymous), 0);
        assert_eq!(hours(&ReceiveConnector::default_submission(), Principal::Anonymous), 0);
        assert_eq!(hours(&ReceiveConnector::default_submission(), Principal::Authenticated), 24);
    }

    #[test]
    fn a_time_that_was_set_is_kept() {
        let mut connector: ReceiveConnector = serde_json::from_str(STORED).unwrap();
        for (given, stored, age, level) in
            [(600, json!({"set": 600}), 600, 6), (900, json!(900), 900, 1), (0, json!(600), 86_400, 1)]
        {
            connector.merge(&json!({"connection_timeout_secs": given})).unwrap();
            let written = serde_json::to_value(&connector).unwrap();
            assert_eq!(written["connection_timeout_secs"], stored);

            let read: ReceiveConnector = serde_json::from_value(written).unwrap();
            assert_eq!(read.session_age_max(Principal::Anonymous).as_secs(), age);
            assert_eq!(Change::PutConnector { create: false, connector: Box::new(read), ranges: None }.level(), level);
        }
    }
}
