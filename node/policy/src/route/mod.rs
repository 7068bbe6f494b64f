//! Where messages go: routes (send connectors), their logins and presets, the table that selects a route, and queue
//! rules. Pure.

mod alert;
mod login_tls;
mod oauth;
mod oauth_secret;
mod preset;
mod provider;
mod proxy;
mod queue_rule;
mod send;
mod settings;
mod table;

pub use alert::{Alert, AlertFormat};
pub use login_tls::{LoginKind, PINNED_FILE};
pub use oauth::{HttpsUrl, OAuthClient, OAuthError, OAuthGrant};
pub use oauth_secret::{OAUTH_SECRET_BYTES_MAX, OAuthSecret, OAuthSecretError};
pub use preset::{PRESETS, Preset, PresetError, PresetLogin, PresetOAuth};
pub use proxy::{HttpProxy, ProxyError};
pub use queue_rule::{QueueAction, QueueRule, RuleFilter, RuleSender, RuledMessage};
pub use send::{AddressSpace, RetryOverride, RouteAuth, SendError, SendTls, SmartHost};
pub use settings::SendConnector;
pub use table::{MessageFacts, RouteTable};
