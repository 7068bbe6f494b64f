//! All changes of the replicated state, as one enum, and their outcome. Whatever [`super::apply`] could not compute
//! deterministically (the time, generated ids, password hashes, sealed keys) is part of the command.

use std::net::IpAddr;

use serde::{Deserialize, Serialize};

use super::MachineKind;
use super::VirtualIpChange;
use super::changes::authority::NewAuthority;
use super::changes::dkim::DkimDomain;
use super::changes::losses::Disk;
use super::changes::many_connectors::ChangePart;
use super::changes::missing::{LossSearch, Missing};
use super::changes::refresh_token::RefreshToken;
use super::changes::shadow::TakeoverReason;
use super::changes::sign_ins::NewSignIn;
use super::changes::withdrawal::Withdrawal;
use super::kinds::alerts::OpenWarnings;
use super::kinds::directories::AccountChanges;
use super::level::LEVEL;
use super::objects::{
    AcceptedDomain, Administrator, AllowlistEntry, Certificate, ClusterFacts, FrontSigningKey, JoinToken, Member,
    MemberRole, MemberService, MemberState,
};
use crate::address::{AddressRule, MapKind};
use crate::advice::Warning;
use crate::connector::{ReceiveConnector, RemoteIpRange};
use crate::credential::{Credential, Directory};
use crate::route::{Alert, QueueRule, SendConnector};

/// The first byte of an encoded command. Nodes refuse versions that they do not support.
pub const COMMAND_VERSION: u8 = 1;

/// A change, who requested it, and why.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Command {
    /// Administrator, node or `local:UID`.
    pub who: String,
    /// The peer's address, or `unix`.
    pub from: String,
    /// Unix milliseconds by the clock of the node that received the request; the only time that `apply` uses.
    pub at_ms: i64,
    /// The administrator's `--reason`.
    #[serde(default)]
    pub reason: String,
    /// Refuse unless the object is at this revision (0: unless it does not exist).
    #[serde(default)]
    pub if_revision: Option<u64>,
    /// `--accept-risk`: overrides the open-relay guard.
    #[serde(default)]
    pub accept_risk: bool,
    pub change: Change,
}

/// The initial objects of a cluster.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct NewCluster {
    /// What the cluster is.
    pub facts: ClusterFacts,
    /// The first voter.
    pub member: Member,
    /// The default connectors with their ranges.
    pub connectors: Vec<(ReceiveConnector, Vec<RemoteIpRange>)>,
    /// The devices' server certificate.
    pub certificate: Certificate,
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub administrators: Vec<Administrator>,
}

/// Whose identity a key belongs to.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum KeyHolder {
    /// The node with this id.
    Member(u64),
    /// The front with this name.
    Front(String),
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Change {
    /// Creates the cluster; always its first change.
    InitCluster(Box<NewCluster>),
    /// Creates (`create`) or replaces a connector. `ranges`: `None` keeps its ranges.
    PutConnector {
        /// Whether it must not exist yet.
        create: bool,
        /// The whole connector.
        connector: Box<ReceiveConnector>,
        /// The whole set of ranges.
        ranges: Option<Vec<RemoteIpRange>>,
    },
    /// Makes all of these changes, each of another connector, or none.
    ChangeConnectors {
        changes: Vec<ChangePart>,
    },
    /// Makes all of these changes in their order, or none. Each [`Change::can_be_atomic`].
    Atomic {
        changes: Vec<ChangePart>,
    },
    /// Deletes a connector and its ranges.
    DeleteConnector {
        name: String,
    },
    /// Adds ranges to a connector. An existing range gets the new note, owner, ticket and expiry.
    AddAllowlistEntries {
        connector: String,
        entries: Vec<AllowlistEntry>,
    },
    /// Removes ranges from a connector.
    RemoveAllowlistEntries {
        connector: String,
        ranges: Vec<RemoteIpRange>,
    },
    /// Replaces a range of a connector by addresses in it. They get its note, owner and ticket.
    NarrowAllowlistEntry {
        connector: String,
        range: RemoteIpRange,
        addresses: Vec<IpAddr>,
        /// When the permission of the addresses ends; `None` is never.
        expires_at_ms: Option<i64>,
    },
    /// Restores connectors, ranges, accepted domains, routes and settings as of a revision.
    Rollback {
        /// The revision.
        to: u64,
        /// Only this object, such as `connector/scanners`.
        object: Option<String>,
    },
    /// Restores the objects that one change replaced.
    Undo {
        /// The revision of that change.
        revision: u64,
    },
    /// Creates or replaces an accepted domain.
    PutDomain {
        /// Whether it must not exist yet.
        create: bool,
        domain: AcceptedDomain,
    },
    /// Deletes an accepted domain.
    DeleteDomain {
        name: String,
    },
    /// Creates, replaces and deletes aliases or rewrites, all or none.
    PutAddressRules {
        kind: MapKind,
        /// Key and rule; `None` deletes it.
        rules: Vec<(String, Option<AddressRule>)>,
    },
    /// Creates or replaces a route.
    PutRoute {
        /// Whether it must not exist yet.
        create: bool,
        route: Box<SendConnector>,
    },
    /// Deletes a route.
    DeleteRoute {
        name: String,
    },
    /// Creates or replaces a receiver of alerts.
    PutAlert {
        /// Whether it must not exist yet.
        create: bool,
        alert: Alert,
    },
    DeleteAlert {
        name: String,
    },
    /// Stores what a receiver was told.
    PutOpenWarnings {
        alert: String,
        warnings: OpenWarnings,
    },
    /// Creates or replaces a directory.
    PutDirectory {
        /// Whether it must not exist yet.
        create: bool,
        directory: Box<Directory>,
    },
    /// Deletes a directory that no credential names.
    DeleteDirectory {
        name: String,
    },
    /// Changes the cache of a directory.
    PutAccounts(AccountChanges),
    /// Removes accounts from that cache.
    ForgetAccounts {
        directory: String,
        /// A user name in lower case; `None`: all.
        account: Option<String>,
    },
    /// Creates or replaces a credential.
    PutCredential {
        /// Whether it must not exist yet.
        create: bool,
        /// The credential, its secrets hashed.
        credential: Credential,
    },
    /// Creates all of them, or none.
    CreateCredentials {
        credentials: Vec<Credential>,
    },
    /// Deletes a credential.
    DeleteCredential {
        user: String,
    },
    /// Creates or replaces a certificate.
    PutCertificate {
        /// The certificate, its key sealed.
        certificate: Certificate,
    },
    /// Stores the key of a request for the certificate with this name.
    PutRequestKey {
        name: String,
        key: super::RequestKey,
    },
    /// Deletes a certificate that no connector or route uses.
    DeleteCertificate {
        name: String,
    },
    /// Replaces the certificate authorities for client certificates.
    PutClientAuthorities {
        /// PEM; empty: none.
        pem: String,
    },
    /// Makes every node write a daily backup.
    SetDailyBackup {
        /// Empty: no more daily backups.
        sealed_passphrase: crate::secret::SealedSecret,
    },
    /// Takes virtual IPs up and down.
    ChangeVirtualIps(VirtualIpChange),
    CreateJoinToken {
        /// The token, its secret hashed.
        token: JoinToken,
    },
    RevokeJoinToken {
        id: String,
    },
    /// A node joins with a token. Its id is assigned here and returned as `assigned` in [`Outcome::Applied`].
    AddMember {
        /// The id of its join token.
        token_id: String,
        /// SHA-256 of the secret of its join token, in hexadecimal.
        secret_sha256: String,
        name: String,
        rpc_address: String,
        /// Its SMTP sockets.
        services: Vec<MemberService>,
        version: String,
        http_address: String,
        /// The node that it replaces, which is removed by the same change.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        replaces: Option<String>,
        /// SHA-256 of the public key in its certificate, in hexadecimal.
        #[serde(default, skip_serializing_if = "String::is_empty")]
        public_key: String,
    },
    /// Removes a node. Its certificate is refused from then on.
    RemoveMember {
        name: String,
    },
    /// Changes the role or the labels of a node.
    SetMember {
        name: String,
        role: Option<MemberRole>,
        /// Label and value; `None` removes the label.
        labels: Vec<(String, Option<String>)>,
    },
    /// Adds the key of a renewed identity. The one before stays valid until the next renewal.
    PutIdentityKey {
        holder: KeyHolder,
        /// SHA-256 of the public key, in hexadecimal.
        key: String,
    },
    /// A node reports its current addresses and version.
    UpdateMember {
        id: u64,
        rpc_address: String,
        /// Its SMTP sockets.
        services: Vec<MemberService>,
        version: String,
        http_address: String,
        /// Its name in banners and `Received` fields.
        #[serde(default)]
        fqdn: String,
        /// The load balancers whose PROXY headers it trusts.
        #[serde(default)]
        balancers: Vec<RemoteIpRange>,
    },
    /// Drains or resumes a node.
    SetMemberState {
        name: String,
        state: MemberState,
        /// Drain it even if it is the last active node.
        force: bool,
    },
    /// Sets a node's share of new connections.
    SetMemberWeight {
        name: String,
        /// Relative to the weights of the other nodes.
        weight: u32,
    },
    /// Drains or resumes a front.
    SetFrontState {
        name: String,
        state: MemberState,
    },
    /// Publishes a further signing key of a front: nodes accept it, but the front does not use it yet.
    AddFrontKey {
        name: String,
        key: FrontSigningKey,
    },
    /// Makes a front sign with a key that was published before.
    SignWithFrontKey {
        name: String,
        id: String,
    },
    /// Retires all keys of a front except the one it signs with.
    RetireFrontKeys {
        name: String,
        /// The key to keep; must be the one in use.
        keep: String,
    },
    /// A front joins with a token.
    AddFront {
        /// The id of its join token.
        token_id: String,
        /// SHA-256 of the secret of its join token, in hexadecimal.
        secret_sha256: String,
        name: String,
        source_addresses: Vec<IpAddr>,
        key: FrontSigningKey,
        http_address: String,
        /// SHA-256 of the public key in its certificate, in hexadecimal.
        #[serde(default, skip_serializing_if = "String::is_empty")]
        public_key: String,
    },
    /// [`Self::AddMember`] or [`Self::AddFront`] without a token, for a machine that has proved the secret of `[join]`.
    /// Feature level 3.
    AdmitBySecret(Box<Self>),
    /// Lets a node or front that was removed join by the secret again. Feature level 3.
    AllowAgain {
        kind: MachineKind,
        name: String,
    },
    /// Ends the losses of the messages of these disks. Feature level 4.
    SettleLosses {
        disks: Vec<Disk>,
        /// By an administrator. Otherwise a disk with the messages is back.
        is_accepted: bool,
        /// The nodes whose missing messages are accepted as lost. Feature level 5.
        #[serde(default, skip_serializing_if = "Vec::is_empty")]
        missing: Vec<String>,
    },
    /// A node reports that its spool is new, or that its data have gone back in time. Feature level 5.
    NoteLostData {
        node_id: u64,
        has_gone_back: bool,
    },
    /// The result of a search of the records, which began with the state `before`. Feature level 5.
    NoteMissing {
        before: LossSearch,
        missing: Missing,
    },
    /// A front reports its current addresses.
    UpdateFront {
        name: String,
        source_addresses: Vec<IpAddr>,
        http_address: String,
    },
    /// Removes a front: nodes no longer trust its PROXY headers.
    RemoveFront {
        name: String,
    },
    /// Adds a queue rule. Its id is the revision.
    AddQueueRule {
        rule: QueueRule,
    },
    /// Deletes a queue rule.
    CancelQueueRule {
        id: u64,
    },
    /// Changes settings, all or none.
    SetSettings {
        /// Key and value; `None` restores the default.
        values: Vec<(String, Option<String>)>,
    },
    /// Enables the features up to a level, once every member supports them.
    RaiseLevel {
        level: u32,
        /// Administrators whose certificates are older than the level, so that they stay valid.
        administrators: Vec<Administrator>,
    },
    /// Replaces the cluster's CA, in steps.
    PutAuthority(Box<NewAuthority>),
    /// Creates or replaces an administrator.
    PutAdministrator {
        /// Whether it must not exist yet.
        create: bool,
        /// The administrator, their keys hashed.
        administrator: Administrator,
    },
    /// Deletes an administrator. Their certificate and token are refused from then on.
    DeleteAdministrator {
        name: String,
    },
    /// Replaces or deletes an administrator, and ends the access that stems from them. Feature level 6.
    Withdraw(Box<Withdrawal>),
    /// A change that is refused if it locks out the last admin, or if [`Command::who`] is no admin any more. Feature
    /// level 6.
    ByAdmin(Box<Self>),
    /// Opens a session of the console, or stores a link to it.
    PutSignIn(NewSignIn),
    /// Ends a session of the console.
    EndSignIn {
        /// SHA-256 of its secret, in hexadecimal.
        sha256: String,
    },
    /// Creates or replaces the DKIM keys of a domain.
    PutDkim {
        /// All its keys, sealed.
        dkim: DkimDomain,
    },
    /// Deletes the DKIM keys of a domain.
    DeleteDkim {
        domain: String,
    },
    /// Stores what became of the refresh token of a route.
    PutRefreshToken {
        route: String,
        token: RefreshToken,
    },
    /// Names the node that stores the second copy of a primary's messages. The one before keeps its copies until the
    /// new one has all. Proposed by the primary, as the next one.
    SetShadow {
        primary: u64,
        /// The primary's. All changes of copies are refused if it is not the present one.
        epoch: u64,
        /// Of the primary's spool.
        spool_id: String,
        /// `None`: no connector wants copies, so all are given up.
        shadow: Option<u64>,
    },
    /// The shadow has every message. Former shadows delete their copies.
    CompleteShadow {
        primary: u64,
        epoch: u64,
        spool_id: String,
        shadow: u64,
    },
    /// Stops the renewal of a primary's delivery lease before its takeover, or allows it again. Proposed by the leader.
    SetFence {
        primary: u64,
        epoch: u64,
        is_fenced: bool,
    },
    /// Gives all messages of a primary to one successor, and ends their epoch.
    StartTakeover {
        primary: u64,
        epoch: u64,
        successor: u64,
        reason: TakeoverReason,
        /// The new one with [`TakeoverReason::NewSpool`], else empty.
        spool_id: String,
    },
    /// The successor has every message, each with a second copy. The other holders delete theirs.
    FinishTakeover {
        primary: u64,
        /// The epoch that the takeover ended.
        epoch: u64,
    },
}

/// The outcome of a command, the same on every node.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Outcome {
    /// The command was applied.
    Applied {
        /// False if there was nothing to change; then nothing was written.
        changed: bool,
        /// Warnings for the administrator, as sentences.
        #[serde(default)]
        warnings: Vec<String>,
        /// The same as fields.
        #[serde(default, skip_serializing_if = "Vec::is_empty")]
        warning_details: Vec<Warning>,
        /// The first addresses that may relay because of this change.
        #[serde(default, skip_serializing_if = "Vec::is_empty")]
        gains: Vec<RelayGain>,
        /// The node id assigned by [`Change::AddMember`].
        #[serde(default)]
        assigned: Option<u64>,
    },
    /// The command was refused and changed nothing.
    Refused(Refusal),
}

impl Outcome {
    pub(super) fn applied(changed: bool, details: Vec<Warning>, gains: Vec<RelayGain>, assigned: Option<u64>) -> Self {
        let warnings = details.iter().map(ToString::to_string).collect();
        Self::Applied { changed, warnings, warning_details: details, gains, assigned }
    }

    /// The warnings about the change.
    #[must_use]
    pub fn warnings(&self) -> Vec<Warning> {
        match self {
            Self::Applied { warning_details, .. } => warning_details.clone(),
            Self::Refused(_) => Vec::new(),
        }
    }
}

/// Addresses from which anonymous clients may relay after a change and could not before, or only to fewer domains.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct RelayGain {
    /// The addresses; narrower ranges inside keep their rights.
    pub range: RemoteIpRange,
    /// The connector that matched them before; empty if none.
    pub before: String,
    /// The connector that matches them now.
    pub after: String,
}

impl std::fmt::Display for RelayGain {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let Self { range, before, after } = self;
        match before.as_str() {
            "" => write!(f, "{range} falls to connector {after:?}"),
            _ if before == after => write!(f, "{range} on connector {after:?}"),
            _ => write!(f, "{range} falls from connector {before:?} to {after:?}"),
        }
    }
}

/// The kind of a refusal; decides the exit code of `posthousectl`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum RefusalKind {
    NotFound,
    /// Somebody changed it meanwhile, or the name is taken.
    Conflict,
    /// The request makes no sense.
    Invalid,
    /// The request is understood and refused: a guard, a token.
    Denied,
}

/// Why a command changed nothing: what, why and how to fix it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Refusal {
    /// Whose fault.
    pub kind: RefusalKind,
    /// Stable, such as `PH-CONN-001`.
    pub code: String,
    pub message: String,
    /// Why.
    pub cause: String,
    /// What to do, when something can be done.
    pub fix: String,
}

/// Why bytes are not a command.
#[derive(Debug, thiserror::Error)]
pub enum CommandDecodeError {
    /// From a newer version.
    #[error("command version {0} is not known here; this node is older than the one that wrote it")]
    Version(u8),
    /// The cluster has features that this version does not have.
    #[error(
        "the cluster has feature level {level}, and this version supports {LEVEL}: install the newer version again"
    )]
    Level { level: u32 },
    /// Broken.
    #[error("command cannot be decoded: {0}")]
    Broken(#[from] serde_json::Error),
    /// Nothing there.
    #[error("command is empty")]
    Empty,
}

#[derive(Serialize)]
struct Numbered<'a> {
    #[serde(flatten)]
    command: &'a Command,
    number: u64,
}

fn encode(command: &impl Serialize) -> Vec<u8> {
    let mut bytes = vec![COMMAND_VERSION];
    serde_json::to_writer(&mut bytes, command).expect("a command has string keys only and a Vec takes every byte");
    bytes
}

impl Command {
    /// Encodes the command with its version byte.
    #[must_use]
    pub fn encode(&self) -> Vec<u8> {
        encode(self)
    }

    /// Encodes the command with a number that distinguishes it from an equal one. Decoding ignores the number.
    #[must_use]
    pub fn encode_numbered(&self, number: u64) -> Vec<u8> {
        encode(&Numbered { command: self, number })
    }

    /// Decodes a command.
    ///
    /// # Errors
    /// When the version is newer or the bytes are broken.
    pub fn decode(bytes: &[u8]) -> Result<Self, CommandDecodeError> {
        match bytes.split_first() {
            None => Err(CommandDecodeError::Empty),
            Some((&COMMAND_VERSION, rest)) => match serde_json::from_slice(rest)? {
                Self { change: Change::RaiseLevel { level, .. }, .. } if level > LEVEL => {
                    Err(CommandDecodeError::Level { level })
                }
                command => Ok(command),
            },
            Some((&version, _)) => Err(CommandDecodeError::Version(version)),
        }
    }
}

impl Outcome {
    /// Encodes the outcome, for a follower's answer.
    #[must_use]
    pub fn encode(&self) -> Vec<u8> {
        serde_json::to_vec(self).expect("an outcome has string keys only")
    }

    /// Decodes an outcome.
    ///
    /// # Errors
    /// When the bytes are broken.
    pub fn decode(bytes: &[u8]) -> Result<Self, serde_json::Error> {
        serde_json::from_slice(bytes)
    }
}
