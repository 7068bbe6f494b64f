//! The replicated cluster state: its objects, all possible changes, and `apply`. Pure and deterministic: no I/O, no
//! clock, no randomness, no iteration in hash order. The same log gives the same bytes on every node.

#[cfg(test)]
mod access_tests;
mod apply;
mod audit;
mod certificate_name;
mod changes;
mod command;
#[cfg(test)]
mod connector_tests;
mod entries;
mod history;
pub mod kinds;
mod level;
mod objects;
mod rebuild;
mod refusals;
#[cfg(test)]
mod released_tests;
mod settings;
mod snapshot;
mod tasks;
#[cfg(test)]
mod tests;
mod view;
mod warnings;

use std::collections::BTreeMap;
use std::sync::Arc;

pub use crate::secret::SealedSecret;
pub use apply::{Applied, apply};
pub use audit::{AuditEvent, AuditVerb};
pub use certificate_name::CertificateName;
pub use changes::address_maps::{ADDRESS_RULES_MAX, RULES_OF_CHANGE_MAX};
pub use changes::authority::NewAuthority;
pub use changes::connectors::{ALLOWLIST_ENTRIES_MAX, CONNECTORS_MAX};
pub use changes::derived_access::{AccessKind, DerivedAccess};
pub use changes::dkim::{DkimDomain, DkimKey};
pub use changes::losses::{Disk, Loss, Losses};
pub use changes::machine_contexts::{ContextsEnd, FIRST_ADMINISTRATOR, FRONT_PREFIX, SETUP_REASON};
pub use changes::many_connectors::{CONNECTORS_OF_CHANGE_MAX, ChangePart};
pub use changes::members::VOTERS_MAX;
pub use changes::missing::{LossSearch, Missing};
pub use changes::queue_rules::{QUEUE_RULE_LASTS_MAX_MS, QUEUE_RULES_MAX};
pub use changes::reach::Reach;
pub use changes::refresh_token::RefreshToken;
pub use changes::shadow::{FIRST_EPOCH, ShadowAssignment, Takeover, TakeoverReason};
pub use changes::sign_ins::{NewSignIn, SignIn, SignInKind};
pub use changes::virtual_ips::{InvalidVirtualIp, VIRTUAL_IPS_MAX, VirtualIp, VirtualIpChange};
pub use changes::withdrawal::{Extent, Fates, Withdrawal};
pub use command::{
    COMMAND_VERSION, Change, Command, CommandDecodeError, KeyHolder, NewCluster, Outcome, Refusal, RefusalKind,
    RelayGain,
};
pub use entries::Entries;
pub use history::{
    HISTORY_OBJECTS_MAX, HISTORY_OBJECTS_PER_CHANGE_MAX, HISTORY_RECORDS_MAX, HistoryRecord, names as object_named,
};
pub use kinds::alerts::{OPEN_WARNINGS_MAX, OpenWarnings};
pub use kinds::directories::{AccountChanges, CachedAccount, Reading};
pub use kinds::request_keys::RequestKey;
pub use kinds::{ClusterState, ObjectKey, ObjectKind, Resealed, SecretName};
pub use level::{Feature, LEVEL, features_after};
pub use objects::{
    AcceptedDomain, Administrator, AdministratorRole, AllowlistEntry, AuditRecord, Certificate, ClusterFacts,
    FrontMember, FrontSigningKey, JoinRole, JoinToken, MEMBER_WEIGHT_DEFAULT, MachineKind, Member, MemberRole,
    MemberService, MemberState, NEVER_MS, Versioned,
};
pub use settings::{
    OIDC_SECRET_KEY, OnQuorumLoss, PROXY_PASSWORD_KEY, RELAY_ADDRESSES_MAX_DEFAULT, SettingKey, Settings, SetupStep,
    ShadowPlacement, SubjectsFor, role_mapping,
};
pub use snapshot::{SnapshotError, StateDigest};
pub use tasks::Task;
pub use view::{StateAge, StateView};
pub use warnings::lint;

/// Audit records kept; the oldest are deleted first.
pub const AUDIT_RECORDS_MAX: usize = 10_000;

/// A collection of objects. Clones share memory until one of them changes.
pub type Objects<K, V> = Arc<BTreeMap<K, Versioned<V>>>;

impl ClusterState {
    #[must_use]
    pub fn member_named(&self, name: &str) -> Option<&Member> {
        self.members.values().map(|member| &member.value).find(|member| member.name == name)
    }

    /// Whether a certificate with this name and public key (SHA-256 in hexadecimal) belongs to a node of the cluster.
    #[must_use]
    pub fn is_member(&self, name: &str, key: &str) -> bool {
        self.member_named(name).is_some_and(|member| member.has_key(key))
    }

    /// Whether the id was given out and has no member any more.
    #[must_use]
    pub fn was_removed(&self, id: u64) -> bool {
        !self.members.contains_key(&id) && self.facts.as_ref().is_some_and(|facts| id < facts.next_node_id)
    }

    /// Whether a certificate with this name and public key (SHA-256 in hexadecimal) belongs to a front of the cluster.
    #[must_use]
    pub fn is_front(&self, name: &str, key: &str) -> bool {
        self.fronts.get(name).is_some_and(|front| front.value.has_key(key))
    }

    /// The names that nodes and connectors use in `Received` fields.
    pub fn own_names(&self) -> impl Iterator<Item = &str> {
        let nodes = self.members.values().map(|member| member.value.fqdn.as_str());
        let connectors = self.connectors.values().filter_map(|connector| connector.value.fqdn.as_deref());
        nodes.chain(connectors).filter(|name| !name.is_empty())
    }

    /// Whether a node or connector uses `name` in `Received` fields.
    #[must_use]
    pub fn is_own_name(&self, name: &str) -> bool {
        self.own_names().any(|own| own.eq_ignore_ascii_case(name))
    }

    /// The ranges of a connector in order of address, narrower ones first.
    pub fn ranges_of(&self, connector: &str) -> impl Iterator<Item = &AllowlistEntry> {
        self.allowlist.get(connector).into_iter().flat_map(|entries| entries.values()).map(|entry| &entry.value)
    }
}
