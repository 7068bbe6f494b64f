//! Sends messages to next hops: resolves a send connector to addresses, connects to one of them and runs SMTP
//! transactions. Does not know the spool or the queue: it gets bytes, and returns one outcome per recipient.
#![forbid(unsafe_code)]

mod connections;
mod dns;
#[cfg(any(test, feature = "testing"))]
pub mod fake;
mod forbidden;
mod https;
mod ldap;
mod learned;
mod login_advice;
#[cfg(test)]
#[path = "../../../tests/src/needs.rs"]
mod needs;
mod oauth;
mod proxy;
mod replies;
mod resolve;
#[cfg(test)]
mod tests;
mod tls_policy;
mod web;

use std::net::SocketAddr;
use std::sync::{Arc, OnceLock};

use posthouse_policy::route::SendConnector;
use rustls::sign::CertifiedKey;

pub use connections::connect::{ConnectStage, NoConnection, NoOtherFamily, Probe};
pub use connections::connection::{BodySource, Connection, NextTransaction, Sent, TlsFindings};
pub use connections::deadlines::Deadlines;
pub use connections::detour::OpenedElsewhere;
pub use connections::hangs::{Hang, Hangs};
pub use connections::health::NextHopHealth;
pub use connections::send_log::{LoggedSession, SendEvent, WriteSendLog};
pub use connections::tls::TlsConfigs;
pub use dns::{Dns, DnsFailure, DnsSettings, MailServers};
pub use forbidden::{ClusterAddresses, own_ip};
pub use ldap::{Depth, LdapConnection, LdapEntry, LdapError, ldap_escape};
pub use learned::{Learned, LearnedRefusal};
pub use oauth::{KeptToken, RefreshTokens, Tokens};
pub use proxy::{FindProxy, Proxy};
pub use replies::{
    ReplyClass, ReplyMeaning, ReplySubject, host_of, is_sending_limit, may_be_block, names_only_recipients,
    reply_meaning, reply_subject,
};
pub use resolve::{NextHop, Unreachable, no_route};
pub use tls_policy::{DueReport, FindPolicySettings, PolicySettings, ReportAuthor, TlsPolicies, check_trust_anchors};

pub use posthouse_smtp::smtp::client::{Extensions, Outcome, Transaction};

/// Attempts, by `outcome`: delivered, deferred, failed, and unreachable if no next hop could be used.
pub const ATTEMPTS_TOTAL: &str = "posthouse_outbound_attempts_total";
/// Connections to next hops that were established.
pub const CONNECTIONS_TOTAL: &str = "posthouse_outbound_connections_total";
/// Requests for OAuth2 access tokens, by `outcome`: granted, refused if an administrator must act, and failed.
pub const TOKEN_REQUESTS_TOTAL: &str = "posthouse_outbound_token_requests_total";
/// Connections to mail servers of recipients' domains, by the `policy` that a domain publishes (dane, mta_sts, none)
/// and `result`: ok, or failed if TLS did not work as the policy says.
pub const POLICY_SESSIONS_TOTAL: &str = "posthouse_outbound_policy_sessions_total";
/// The values of the `outcome` label.
pub const ATTEMPT_OUTCOMES: [&str; 4] = ["delivered", "deferred", "failed", "unreachable"];

/// Describes the metrics of this module and registers them at zero.
pub fn describe_metrics() {
    metrics::describe_counter!(ATTEMPTS_TOTAL, "Attempts to deliver a recipient, by outcome.");
    metrics::describe_counter!(CONNECTIONS_TOTAL, "Connections established to next hops.");
    for outcome in ATTEMPT_OUTCOMES {
        metrics::counter!(ATTEMPTS_TOTAL, "outcome" => outcome).absolute(0);
    }
    metrics::counter!(CONNECTIONS_TOTAL).absolute(0);
    metrics::describe_counter!(POLICY_SESSIONS_TOTAL, "Connections to domains' mail servers, by TLS policy.");
    for policy in ["dane", "mta_sts", "none"] {
        for result in ["ok", "failed"] {
            metrics::counter!(POLICY_SESSIONS_TOTAL, "policy" => policy, "result" => result).absolute(0);
        }
    }
    metrics::describe_counter!(TOKEN_REQUESTS_TOTAL, "Requests for OAuth2 access tokens, by outcome.");
    for outcome in ["granted", "refused", "failed"] {
        metrics::counter!(TOKEN_REQUESTS_TOTAL, "outcome" => outcome).absolute(0);
    }
}

/// How to reach hosts from MX records. Tests use other values to reach them on loopback.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct MxRules {
    pub port: u16,
    /// Whether an MX host may have a loopback address.
    pub loopback_allowed: bool,
}

impl Default for MxRules {
    fn default() -> Self {
        // RFC 5321 §2.3.4: mail servers listen on port 25.
        Self { port: 25, loopback_allowed: false }
    }
}

/// Returns the names and addresses of the cluster.
pub type FindClusterAddresses = Arc<dyn Fn() -> ClusterAddresses + Send + Sync>;

/// Decrypts a route's password or OAuth2 secret. The error contains no secret.
pub type OpenSecret = Arc<dyn Fn(&SendConnector) -> Result<String, String> + Send + Sync>;

/// Finds the client certificate of a route. `None` if it has none, or this node has no key for it.
pub type FindCertificate = Arc<dyn Fn(&SendConnector) -> Result<Option<Arc<CertifiedKey>>, String> + Send + Sync>;

/// What a node needs to deliver messages.
pub struct Outbound {
    /// The name for `EHLO`, unless the route sets one.
    pub fqdn: String,
    /// The sockets on which this node takes mail. No message is sent there.
    pub own: Vec<SocketAddr>,
    /// Where a message would come back to the cluster.
    pub cluster: FindClusterAddresses,
    pub open_secret: OpenSecret,
    pub tokens: Tokens,
    pub find_certificate: FindCertificate,
    pub find_proxy: FindProxy,
    pub tls: TlsConfigs,
    pub policies: TlsPolicies,
    pub dns: Dns,
    pub mx: MxRules,
    pub health: NextHopHealth,
    pub learned: Learned,
    pub deadlines: Deadlines,
    /// Set when the log has started.
    pub send_log: OnceLock<WriteSendLog>,
}
