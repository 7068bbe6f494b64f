//! Recognises the hosts of providers that need special treatment. By name, because a route does not store its preset.

use super::SmartHost;

/// The domains below which Microsoft 365 has the mail server of each customer domain, in all its clouds.
const MICROSOFT_MAIL_SERVERS: [&str; 4] = [
    ".mail.protection.outlook.com",
    ".mx.microsoft",
    ".mail.protection.office365.us",
    ".mail.protection.partner.outlook.cn",
];

impl SmartHost {
    /// Whether it is a mail server of Microsoft 365, which takes messages through a connector.
    #[must_use]
    pub fn is_microsoft_connector(&self) -> bool {
        MICROSOFT_MAIL_SERVERS.iter().any(|parent| self.host.ends_with(parent))
    }

    /// Whether it is the SMTP relay service of Google Workspace.
    #[must_use]
    pub fn is_google_relay(&self) -> bool {
        self.host == "smtp-relay.gmail.com"
    }

    /// Whether it is an endpoint of Amazon SES, in any region.
    #[must_use]
    pub fn is_amazon_ses(&self) -> bool {
        self.host.starts_with("email-smtp") && [".amazonaws.com", ".api.aws"].iter().any(|end| self.host.ends_with(end))
    }
}
