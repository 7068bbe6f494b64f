//! Receivers of alerts: a chat or a pager that is told by HTTPS when a warning of `status` begins and ends.

use serde::{Deserialize, Serialize};

use super::SmartHost;
use crate::connector::{SMTP_PORT, is_object_name, words};
use crate::secret::SealedSecret;
use crate::setting::Group::General;
use crate::setting::Kind::{Pem, Switch, Text, Word};
use crate::setting::{Reach, row, settings};

settings! {
    /// A receiver of alerts.
    pub struct Alert {
        /// Unique, 1 to 64 printable characters.
        name: String = String::new();
        /// The URL, sealed: its path is the secret of a webhook. From feature level 4, a key or a header may follow it.
        sealed_url: SealedSecret = SealedSecret::default();
        /// Host and port of the URL.
        host: String = String::new();
        /// HTTP proxy to the receiver; empty: that of the setting https_proxy
        proxy: Option<SmartHost> = None => row(1, Text, General).value_name("HOST:PORT");
        /// Authorities that are trusted beside those of the machine; --tls-ca-file
        tls_ca: String = String::new() => row(2, Pem, General).bounds(0, 1 << 16).reach(Reach::Files);
        /// Format of the webhook; auto chooses it by the host of the URL
        format: AlertFormat = AlertFormat::Auto => row(3, Word, General).level(4);
        /// Send only mail risks, as for a pager, and no other warnings
        mail_risks_only: bool = false => row(4, Switch, General).alone().level(4);
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum AlertFormat {
    Auto,
    Json,
    Teams,
    Slack,
    Mattermost,
    GoogleChat,
    Discord,
    Pagerduty,
    Alertmanager,
}

words!(AlertFormat, "a format of alerts", "", {
    Auto => "auto",
    Json => "json",
    Teams => "teams",
    Slack => "slack",
    Mattermost => "mattermost",
    GoogleChat => "google_chat",
    Discord => "discord",
    Pagerduty => "pagerduty",
    Alertmanager => "alertmanager",
});

impl Alert {
    /// Checks the receiver by itself.
    ///
    /// # Errors
    /// The first rule that is broken.
    pub fn check(&self) -> Result<(), String> {
        if !is_object_name(&self.name) {
            return Err("the name must have 1 to 64 printable characters".to_owned());
        }
        if self.proxy.as_ref().is_some_and(|proxy| proxy.port == SMTP_PORT || proxy.weight > 0) {
            return Err("proxy must name host and port, such as proxy.corp.example:3128; for no proxy, see the setting no_proxy".to_owned());
        }
        crate::setting::Record::check_bounds(self).map_err(|error| error.to_string())
    }
}
