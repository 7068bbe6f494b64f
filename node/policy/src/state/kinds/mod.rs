//! The table of the kinds of objects. A row is all that disk, snapshots, backups, the digest, the history and a
//! rotation of the CA need to know about a kind; `declare` explains its columns.
//!
//! Key bytes, names, words and the order of the rows are stored formats: a new row goes last, and no row is changed.

pub mod alerts;
mod declare;
pub mod directories;
pub mod request_keys;
mod secrets;
mod store;

use std::collections::BTreeMap;
use std::sync::Arc;

use self::declare::{kinds, row};
use super::changes::dkim::DkimDomain;
use super::changes::refresh_token::RefreshToken;
use super::changes::shadow::ShadowAssignment;
use super::changes::sign_ins::SignIn;
use super::{
    AcceptedDomain, Administrator, AuditRecord, Certificate, ClusterFacts, Entries, FrontMember, HistoryRecord,
    JoinToken, Member, Objects, Settings,
};
use crate::address::AddressRule;
use crate::connector::{ReceiveConnector, RemoteIpRange};
use crate::credential::{Credential, Directory};
use crate::route::{Alert, QueueRule, SendConnector};

kinds! {
    /// Name and keys of the cluster; none before `cluster init`.
    1 Facts in facts: Option<Arc<ClusterFacts>> => row("facts");
    /// Cluster-wide settings.
    2 Settings in settings: Arc<Settings> => row("settings").history().table::<Settings>("The cluster"),
        secrets in secrets::of_settings {
            ProxyPassword() password = "proxy-password",
            OidcSecret() secret = "oidc-secret",
            BackupPassphrase() passphrase = "backup-passphrase"
        };
    /// Receive connectors by name.
    3 Connector(name: String) in connectors: Objects<String, Arc<ReceiveConnector>>
        => row("connector").history().table::<ReceiveConnector>("Receive connectors");
    /// Remote IP ranges by connector name and range.
    4 AllowlistEntry(connector: String, range: RemoteIpRange) in allowlist: Arc<BTreeMap<String, Entries>>
        => row("allowlist").history();
    /// Accepted domains by name.
    5 Domain(name: String) in domains: Objects<String, AcceptedDomain> => row("domain").history();
    /// Routes by name.
    6 Route(name: String) in routes: Objects<String, Arc<SendConnector>>
        => row("route").history().table::<SendConnector>("Routes"),
        secrets in secrets::of_routes { RoutePassword(route) password = "route-password" };
    /// Credentials by user name.
    7 Credential(user: String) in credentials: Objects<String, Arc<Credential>>
        => row("credential").table::<Credential>("Logins");
    /// Certificates by name.
    8 Certificate(name: String) in certificates: Objects<String, Arc<Certificate>> => row("certificate"),
        secrets in secrets::of_certificates { Certificate(name) key = "certificate" };
    /// Nodes by id.
    9 Member(id: u64) in members: Objects<u64, Member> => row("node");
    /// Fronts by name.
    10 Front(name: String) in fronts: Objects<String, FrontMember> => row("front"),
        secrets in secrets::of_fronts { FrontKey(front, id) key = "front-key" };
    /// Join tokens by id.
    11 JoinToken(id: String) in join_tokens: Objects<String, JoinToken> => row("join_token");
    /// Audit records by revision, the newest [`AUDIT_RECORDS_MAX`](super::AUDIT_RECORDS_MAX).
    12 Audit(revision: u64) in audit: Arc<BTreeMap<u64, Arc<AuditRecord>>> => row("audit");
    /// The objects that the latest changes replaced, by revision, for rollback.
    13 History(revision: u64) in history: Arc<BTreeMap<u64, Arc<HistoryRecord>>> => row("history");
    /// Queue rules by the revision that created them; may include expired ones.
    14 QueueRule(id: u64) in queue_rules: Objects<u64, Arc<QueueRule>> => row("queue_rule");
    /// Administrators by name.
    15 Administrator(name: String) in administrators: Objects<String, Administrator> => row("administrator");
    /// DKIM keys by domain.
    16 Dkim(domain: String) in dkim: Objects<String, DkimDomain> => row("dkim"),
        secrets in secrets::of_dkim { DkimKey(domain, selector) key = "dkim-key" };
    /// Who has the copies of a node's messages, by its id.
    17 ShadowAssignment(primary: u64) in shadows: Objects<u64, ShadowAssignment> => row("shadow");
    /// Refresh tokens that providers have replaced, by route.
    18 RefreshToken(route: String) in refresh_tokens: Objects<String, RefreshToken> => row("refresh_token");
    /// Sessions of the console and links to it, by the hash of their secret; may include expired ones.
    19 SignIn(hash: String) in sign_ins: Objects<String, SignIn> => row("sign_in");
    /// Aliases by the text of their key.
    20 Alias(pattern: String) in aliases: Objects<String, Arc<AddressRule>> => row("alias").history();
    /// Rewrites of senders by the text of their key.
    21 Rewrite(pattern: String) in rewrites: Objects<String, Arc<AddressRule>> => row("rewrite").history();
    /// Receivers of alerts by name.
    22 Alert(name: String) in alerts: Objects<String, Arc<Alert>>
        => row("alert").history().table::<Alert>("Receivers of alerts"),
        rules in alerts { PutAlert.alert, DeleteAlert },
        secrets in alerts::secrets { AlertUrl(alert) url = "alert-url" };
    /// By receiver of alerts: the warnings that it was told of, and that have not ended.
    23 OpenWarnings(alert: String) in open_warnings: Objects<String, alerts::OpenWarnings> => row("open_warnings");
    /// Directories by name.
    24 Directory(name: String) in directories: Objects<String, Arc<Directory>>
        => row("directory").history().table::<Directory>("Directories"),
        rules in directories { PutDirectory.directory, DeleteDirectory },
        secrets in directories::secrets { DirectoryPassword(directory) password = "directory-password" };
    /// Accounts that have logged in, by [`Account::key`](crate::credential::Account::key).
    25 Account(account: String) in accounts: Objects<String, Arc<directories::CachedAccount>> => row("account");
    /// By directory: when its cached accounts were last read.
    26 Reading(directory: String) in readings: Objects<String, directories::Reading> => row("reading");
    /// Keys of certificate requests, by the name of the certificate.
    27 RequestKey(name: String) in request_keys: Objects<String, request_keys::RequestKey> => row("request_key"),
        secrets in request_keys::secrets { RequestKey(name) key = "request-key" };
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn rows_have_rising_bytes_and_their_own_words() {
        for (kind, byte) in ObjectKind::ALL.iter().zip(1..) {
            assert_eq!((kind.byte(), ObjectKind::find(kind.word())), (byte, Some(*kind)));
        }
    }

    /// Nodes of released versions write and roll back history records of exactly these kinds.
    #[test]
    fn released_kinds_keep_their_history() {
        let released = ObjectKind::ALL.iter().filter(|kind| **kind <= ObjectKind::Reading);
        let kept: Vec<&str> = released.filter(|kind| kind.has_history()).map(|kind| kind.word()).collect();
        assert_eq!(
            kept,
            ["settings", "connector", "allowlist", "domain", "route", "alias", "rewrite", "alert", "directory"]
        );
    }

    #[test]
    fn keys_read_as_administrators_type_them() {
        for (key, text) in [
            (ObjectKey::Settings, "settings"),
            (ObjectKey::Alias("* on erp".to_owned()), "alias/* on erp"),
            (ObjectKey::AllowlistEntry("erp".to_owned(), "10.0.0.0/24".parse().unwrap()), "allowlist/erp/10.0.0.0/24"),
        ] {
            assert_eq!(key.to_string(), text);
        }
    }
}
