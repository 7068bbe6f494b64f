//! The stored objects of the cluster state. Secrets are encrypted with the cluster's data key before they get here.

use std::collections::BTreeMap;
use std::net::IpAddr;

use serde::{Deserialize, Serialize};

use super::changes::losses::Losses;
use super::level;
use crate::connector::{DomainKind, RemoteIpRange};
use crate::secret::{HashedPassword, SealedSecret};

/// An object together with the revision of its last change.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Versioned<T> {
    /// Log index of its last change.
    pub revision: u64,
    /// The object.
    pub value: T,
}

/// Identity of the cluster, written by `cluster init`. Later changes only raise the last numbers.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ClusterFacts {
    /// The display name.
    pub name: String,
    /// A random id in every certificate and Raft call; members of other clusters are refused by it.
    pub id: String,
    /// Certificate of the cluster's own certificate authority, PEM.
    pub ca_pem: String,
    /// Its private key (PKCS#8 DER), encrypted.
    pub sealed_ca_key: SealedSecret,
    /// The next node id to assign; ids are never reused.
    pub next_node_id: u64,
    /// When `cluster init` ran, in unix milliseconds.
    pub created_at_ms: i64,
    /// Whether it has never had a domain, a relay right or a login. Feature level 4; before level 6 only `[join]` set it.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_unconfigured: bool,
    /// What all members support, see [`super::LEVEL`].
    #[serde(default = "level::first", skip_serializing_if = "level::is_first")]
    pub level: u32,
    /// How often the cluster was rebuilt from one member or from a backup. Members of an earlier generation are
    /// refused.
    #[serde(default, skip_serializing_if = "is_zero")]
    pub generation: u64,
    /// Random for each rebuild, because two rebuilds of one state have the same generation. Feature level 5.
    #[serde(default, skip_serializing_if = "is_zero")]
    pub lineage: u64,
    /// During a rotation of the CA, the private key of the one that signs next.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub next_ca_key: Option<SealedSecret>,
    /// The CA's certificate, signed by the one before it (PEM), for clients that know only that one; empty if there was
    /// none.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub ca_bridge: String,
    /// Nodes and fronts that an administrator has removed, oldest first. The secret of `[join]` does not admit their
    /// names. Feature level 3.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub removed: Vec<(MachineKind, String)>,
    /// Feature level 4.
    #[serde(default, skip_serializing_if = "Losses::is_empty")]
    pub losses: Losses,
    /// By name, the labels of the nodes that a rebuild has dropped, until they join again. Feature level 5.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub former_labels: BTreeMap<String, BTreeMap<String, String>>,
}

/// What a machine is in its cluster.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum MachineKind {
    Node,
    Front,
}

impl MachineKind {
    /// The noun of its commands.
    #[must_use]
    pub fn as_str(self) -> &'static str {
        match self {
            Self::Node => "node",
            Self::Front => "front",
        }
    }
}

#[expect(clippy::trivially_copy_pass_by_ref, reason = "serde calls it so")]
fn is_zero(number: &u64) -> bool {
    *number == 0
}

/// In a request that updates an entry: remove its expiry. `None` keeps the old one.
pub const NEVER_MS: i64 = i64::MAX;

/// A remote IP range of a receive connector, with its documentation.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct AllowlistEntry {
    /// The addresses.
    pub range: RemoteIpRange,
    /// A note such as "printer, 3rd floor".
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub note: String,
    /// The person or team responsible.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub owner: String,
    /// The ticket that requested it.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub ticket: String,
    /// When it expires, in unix milliseconds. An expired range still matches, because otherwise the device would fall
    /// to a wider range, through which it may relay.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub expires_at_ms: Option<i64>,
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub created_by: String,
    /// When, in unix milliseconds.
    #[serde(default)]
    pub created_at_ms: i64,
}

/// A domain for which the cluster accepts mail.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct AcceptedDomain {
    /// The name, in lower case, without `*.`.
    pub name: String,
    /// Whether subdomains are included (written `*.corp.example`).
    #[serde(default)]
    pub with_subdomains: bool,
    /// Authoritative, internal relay or external relay.
    pub kind: DomainKind,
}

/// A server certificate for connections of devices.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Certificate {
    /// The name by which connectors refer to it.
    pub name: String,
    /// The chain, leaf first, PEM.
    pub chain_pem: String,
    /// The private key (PKCS#8 DER), sealed.
    pub sealed_key: SealedSecret,
    /// Subject alternative names.
    pub names: Vec<String>,
    /// Subject, RFC 4514.
    pub subject: String,
    /// Issuer, RFC 4514.
    pub issuer: String,
    /// End of validity, in unix milliseconds.
    pub not_after_ms: i64,
}

/// The role of a node in the Raft group.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum MemberRole {
    /// Votes once it has caught up with the log.
    Voter,
    /// Receives the log and relays mail, but never votes.
    Learner,
}

/// The administrative state of a node or front.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum MemberState {
    /// Accepts new connections when it is ready.
    #[default]
    Active,
    /// Accepts no new connections; open sessions finish.
    Draining,
}

impl MemberState {
    /// The word that people type.
    #[must_use]
    pub fn as_str(self) -> &'static str {
        match self {
            Self::Active => "active",
            Self::Draining => "draining",
        }
    }
}

/// An SMTP socket of a node, as fronts reach it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct MemberService {
    /// Service port: 25, 587 or 465.
    pub port: u16,
    /// `host:port` to dial.
    pub address: String,
    /// Whether TLS starts with the first byte (RFC 8314 §3).
    #[serde(default)]
    pub implicit_tls: bool,
}

/// A node.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Member {
    /// Never reused.
    pub id: u64,
    /// The unique name from its node file.
    pub name: String,
    /// `host:port` for connections from other members and fronts.
    pub rpc_address: String,
    /// Its SMTP sockets.
    #[serde(default)]
    pub services: Vec<MemberService>,
    pub role: MemberRole,
    pub state: MemberState,
    /// The version that it last started with.
    #[serde(default)]
    pub version: String,
    /// Address of its `/readyz` and `/metrics`.
    #[serde(default)]
    pub http_address: String,
    /// When it joined, in unix milliseconds.
    #[serde(default)]
    pub joined_at_ms: i64,
    /// Its share of new connections relative to other nodes, 1 to 256.
    #[serde(default = "member_weight_default")]
    pub weight: u32,
    /// Its name in banners and `Received` fields.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub fqdn: String,
    /// Load balancers and SMTP proxies that it trusts to name the client's address (`proxy_protocol.trusted`,
    /// `xclient.trusted`).
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub balancers: Vec<RemoteIpRange>,
    /// SHA-256 of the public keys in its certificates, in hexadecimal, the newest first. Empty: not known yet.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub public_keys: Vec<String>,
    /// Labels of the administrator, such as `site=north`.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub labels: BTreeMap<String, String>,
}

impl Member {
    /// Label of a node that moves its queue while it is drained. As a part of the state it survives restarts.
    pub const MOVE_QUEUE: &str = "move-queue";
    /// Its value while the node may have messages.
    pub const QUEUE_MOVES: &str = "yes";
    /// Its value while the node has none. The node sets it itself.
    pub const QUEUE_MOVED: &str = "done";
    /// Label that names the data centre of a node.
    pub const SITE: &str = "site";
    /// Label of a witness, with the value `yes`.
    pub const WITNESS: &str = "witness";

    /// Whether it has the label of a node that is meant to vote, and to stay drained.
    #[must_use]
    pub fn is_witness(&self) -> bool {
        self.labels.get(Self::WITNESS).is_some_and(|value| value == "yes")
    }

    /// Its label `site`; empty without one.
    #[must_use]
    pub fn site(&self) -> &str {
        self.labels.get(Self::SITE).map_or("", String::as_str)
    }

    /// Whether the queue of this node is to move to another one.
    #[must_use]
    pub fn moves_queue(&self) -> bool {
        self.state == MemberState::Draining && self.labels.contains_key(Self::MOVE_QUEUE)
    }

    /// Whether this node has moved its queue, and has reported that no message is left.
    #[must_use]
    pub fn has_handed_over(&self) -> bool {
        self.moves_queue() && self.labels.get(Self::MOVE_QUEUE).is_some_and(|value| value == Self::QUEUE_MOVED)
    }

    /// Whether a certificate with this public key (SHA-256 in hexadecimal) belongs to this node.
    #[must_use]
    pub fn has_key(&self, key: &str) -> bool {
        is_key_of(&self.public_keys, key)
    }
}

/// A cluster that was created by an older version does not have the keys of its members until they report them.
fn is_key_of(known: &[String], key: &str) -> bool {
    known.is_empty() || known.iter().any(|known| known == key)
}

/// As in HAProxy, a node of weight 2 gets twice as many connections as one of weight 1.
pub const MEMBER_WEIGHT_DEFAULT: u32 = 1;
/// The same maximum as in HAProxy (doc/configuration.txt, `weight`).
pub(super) const MEMBER_WEIGHT_MAX: u32 = 256;

fn member_weight_default() -> u32 {
    MEMBER_WEIGHT_DEFAULT
}

/// A key with which a front signs its PROXY headers.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct FrontSigningKey {
    /// Included in each signed header.
    pub id: String,
    /// 32 bytes, sealed.
    pub sealed_key: SealedSecret,
}

/// A front.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct FrontMember {
    /// The name from its front file, unique among fronts.
    pub name: String,
    /// The addresses from which it connects to nodes. Nodes require a signed PROXY header from them.
    pub source_addresses: Vec<IpAddr>,
    /// The keys that nodes accept from it.
    pub keys: Vec<FrontSigningKey>,
    /// The id of the key to sign with; empty: the first. A new key is published to all nodes before it is used.
    #[serde(default)]
    pub signs_with: String,
    #[serde(default)]
    pub state: MemberState,
    /// Address of its `/readyz` and `/metrics`.
    #[serde(default)]
    pub http_address: String,
    /// When it joined, in unix milliseconds.
    #[serde(default)]
    pub joined_at_ms: i64,
    /// SHA-256 of the public keys in its certificates, in hexadecimal, the newest first. Empty: not known yet.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub public_keys: Vec<String>,
}

impl FrontMember {
    /// Whether a certificate with this public key (SHA-256 in hexadecimal) belongs to this front.
    #[must_use]
    pub fn has_key(&self, key: &str) -> bool {
        is_key_of(&self.public_keys, key)
    }

    /// The id of the key to sign with.
    #[must_use]
    pub fn signing_key_id(&self) -> &str {
        let first = self.keys.first().map_or("", |key| key.id.as_str());
        if self.signs_with.is_empty() { first } else { &self.signs_with }
    }
}

/// What an administrator may do. Each role includes the ones before it.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum AdministratorRole {
    /// Read everything except the text of messages.
    #[default]
    Viewer,
    /// Also retry one message, and add one address to the connectors in `helpdesk_connectors`. Feature level 3.
    Helpdesk,
    /// Also drain nodes, change the queue, sessions, logs and ranges, and read messages.
    Operator,
    /// Everything.
    Admin,
}

impl AdministratorRole {
    pub const ALL: [Self; 4] = [Self::Viewer, Self::Helpdesk, Self::Operator, Self::Admin];

    /// The word that people type.
    #[must_use]
    pub fn as_str(self) -> &'static str {
        match self {
            Self::Viewer => "viewer",
            Self::Helpdesk => "helpdesk",
            Self::Operator => "operator",
            Self::Admin => "admin",
        }
    }
}

/// A person or a script that manages the cluster, with a certificate, a token or both.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Administrator {
    pub name: String,
    pub role: AdministratorRole,
    /// SHA-256 of the public key in the certificate, in hexadecimal; empty: none.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub public_key: String,
    /// SHA-256 of the token's secret, in hexadecimal; empty: none.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub token_sha256: String,
    /// When access ends, in unix milliseconds.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub expires_at_ms: Option<i64>,
    #[serde(default)]
    pub disabled: bool,
    /// Who has created the administrator, or has issued their certificate or token since.
    pub created_by: String,
    /// When, in unix milliseconds.
    pub created_at_ms: i64,
    /// The argon2id hash of the password for the console; empty: none. After a `!`, the hash of a password that has
    /// ended. Feature level 3.
    #[serde(default, skip_serializing_if = "HashedPassword::is_empty")]
    pub password_phc: HashedPassword,
    /// Issuer and subject at the OpenID provider, separated by a space; empty: the person is not from there. Feature
    /// level 3.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub oidc_subject: String,
    /// The provider or the settings have withdrawn the role, until a sign-in gives one again. Feature level 4.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub has_lost_role: bool,
    /// The only right, instead of the role: to replace the certificate with this name. Feature level 3.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub certificate: String,
    /// Who has made the invitation that set the password; empty: only the audit log may have that. Feature level 6.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub password_by: String,
}

/// Begins a hash that no password matches, as in `/etc/shadow`.
const ENDED_PASSWORD: char = '!';

impl Administrator {
    /// The role as it is shown.
    #[must_use]
    pub fn role_name(&self) -> &'static str {
        if self.certificate.is_empty() { self.role.as_str() } else { "certificate" }
    }

    /// Whether this is a script, which never signs in to the console.
    #[must_use]
    pub fn is_script(&self) -> bool {
        !self.token_sha256.is_empty() && self.public_key.is_empty()
    }

    /// Whether this is a script, and no person who was given a token.
    #[must_use]
    pub fn is_only_token(&self) -> bool {
        self.is_script() && self.password_phc.is_empty() && self.oidc_subject.is_empty()
    }

    /// Whether there is a certificate or a token.
    #[must_use]
    pub fn has_keys(&self) -> bool {
        !(self.public_key.is_empty() && self.token_sha256.is_empty())
    }

    /// Whether there is a certificate or a token that `old` lacks.
    #[must_use]
    pub fn has_new_keys(&self, old: &Self) -> bool {
        let keys = [(&self.public_key, &old.public_key), (&self.token_sha256, &old.token_sha256)];
        keys.into_iter().any(|(new, old)| !new.is_empty() && new != old)
    }

    /// Whether there is a password that has not ended.
    #[must_use]
    pub fn has_password(&self) -> bool {
        !self.password_phc.is_empty() && !self.password_phc.starts_with(ENDED_PASSWORD)
    }

    /// The hash of the newest password, also if that has ended; empty: there never was a password.
    #[must_use]
    pub fn last_password_phc(&self) -> &str {
        self.password_phc.trim_start_matches(ENDED_PASSWORD)
    }

    /// The person without a password. Its hash stays, so that the same password is not chosen again.
    #[must_use]
    pub fn with_ended_password(&self) -> Self {
        let mut person = self.clone();
        if self.has_password() {
            person.password_phc.0.insert(0, ENDED_PASSWORD);
        }
        person
    }

    /// The lowest feature level of a cluster that can store this.
    pub(super) fn level(&self) -> u32 {
        let newer = [&self.password_phc.0, &self.oidc_subject, &self.certificate];
        if !self.password_by.is_empty() {
            6
        } else if self.has_lost_role {
            4
        } else if self.role == AdministratorRole::Helpdesk || newer.iter().any(|field| !field.is_empty()) {
            3
        } else {
            2
        }
    }

    /// Whether the access is not disabled, expired or withdrawn.
    #[must_use]
    pub fn is_active(&self, now_ms: i64) -> bool {
        !self.has_lost_role && !self.disabled && self.expires_at_ms.is_none_or(|end| now_ms < end)
    }
}

/// What a join token is for.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum JoinRole {
    /// A voting node.
    Voter,
    /// A non-voting node.
    Learner,
    /// A front.
    Front,
}

impl JoinRole {
    /// The word that people type.
    #[must_use]
    pub fn as_str(self) -> &'static str {
        match self {
            Self::Voter => "voter",
            Self::Learner => "learner",
            Self::Front => "front",
        }
    }
}

/// A permission to join the cluster. The token is shown once; only a hash of its secret is stored.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct JoinToken {
    /// The public part of the token.
    pub id: String,
    /// SHA-256 of the secret (32 random bytes), in hexadecimal.
    pub secret_sha256: String,
    pub role: JoinRole,
    /// Remaining uses.
    pub uses_left: u32,
    /// When it expires, in unix milliseconds.
    pub expires_at_ms: i64,
    pub created_by: String,
}

/// An entry of the audit log: who changed what, when and why.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct AuditRecord {
    /// Revision of the change.
    pub revision: u64,
    /// Unix milliseconds by the clock of the node that received the request.
    pub at_ms: i64,
    /// Administrator, node or `local:UID`.
    pub who: String,
    /// The peer's address, or `unix`.
    pub from: String,
    /// What was done. Nodes of all versions must write the same text: it is part of the state and its digest.
    /// Code reads it with [`Self::event`].
    pub what: String,
    /// The administrator's `--reason`.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub reason: String,
    /// The change was made with `--accept-risk`. Feature level 3.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub accepted_risk: bool,
}
