//! The feature level of a cluster. A change or field of level n is only written once the cluster has level n, because a
//! member of an older version cannot apply it: it would stop, or have a different state from then on. Until an
//! administrator raises the level, each node can go back to its older version.
//!
//! New rules of [`super::apply`] for existing changes belong to a level, too.

use super::settings::SettingKey;
use super::{Change, ClusterState};
use crate::address::AddressRule;
use crate::connector::SenderPattern;
use crate::setting::Record;

/// The newest level that this version supports.
pub const LEVEL: u32 = 6;
/// The level of clusters that have none in their state.
pub(super) const FIRST: u32 = 1;

/// Behaviour that begins with a level. The level of a change is in [`Change::level`], and that of a setting in its row.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Feature {
    /// Messages have a second copy on another node.
    SecondCopies,
    /// The state has the keys of nodes and fronts.
    IdentityKeys,
    /// Only the administrators that the state lists have rights.
    ListedAdministrators,
    /// The id of a removed member is never given again, and a rebuilt cluster has a new generation.
    UniqueMemberIds,
    /// A voter beyond the limit joins as a learner, and an even number of voters gets a remark.
    VoterRules,
    /// The open-relay guard refuses ranges that contain a load balancer.
    BalancerGuard,
    /// The history keeps the objects that a change has replaced.
    ReplacedObjects,
    /// A smart host on port 465 gets TLS at once.
    TlsOnConnect,
    /// The SMTP extension of RFC 8689 is offered.
    RequireTls,
    /// People sign in to the console.
    SignIns,
    /// Failed messages are kept.
    KeptMessages,
    /// The state keeps the names of removed machines.
    RemovedNames,
    /// The history notes an override of the open-relay guard.
    NotedRisks,
    /// The state has records of lost disks.
    Losses,
    /// No node can go back to a version without journals.
    Journals,
    /// All nodes know `deliver_to`, and each filter for the queue and for tracking. An older node would ignore these
    /// fields, and so act on other messages or addresses.
    MessageFilters,
    /// All nodes know `old_tls` and `senders` of a connector. An older node would make the connector without them.
    ConnectorExceptions,
    /// The secret of an alert may have headers. Older nodes take the whole secret for the URL.
    AlertHeaders,
    /// Members tell each other their counts of wrong passwords.
    SharedLockouts,
    /// A change of the OpenID settings withdraws roles.
    WithdrawnRoles,
    /// The history says that an administrator was disabled or enabled.
    NotedDisabling,
    /// A rebuilt cluster has a random lineage, and skips node ids.
    Lineages,
    /// After a lost disk, the records are searched for messages that no node has.
    LossSearch,
    /// Nodes that join a rebuilt cluster get their labels back, and a witness joins drained.
    KeptLabels,
    /// Searches are a kind of record of their own. Older nodes would neither show nor delete that kind.
    SearchRecords,
    /// Access ends with its owner in one change, `apply` keeps the last admin, and a password names its inviter.
    Withdrawals,
    /// Every node reads quotes and short numbers in a search as phrases. A node of 0.5.0 looks for each word alone.
    SearchPhrases,
    /// The removal or replacement of a machine ends its context in the same change.
    MachineContexts,
    /// The history says what was changed of a login.
    NotedLogins,
    /// The cluster has the list of virtual IPs that its machines serve.
    ServedAddresses,
}

impl Feature {
    /// The first level that has it.
    #[must_use]
    pub const fn level(self) -> u32 {
        match self {
            Self::SecondCopies
            | Self::IdentityKeys
            | Self::ListedAdministrators
            | Self::UniqueMemberIds
            | Self::VoterRules
            | Self::BalancerGuard
            | Self::ReplacedObjects
            | Self::TlsOnConnect
            | Self::RequireTls => 2,
            Self::SignIns | Self::KeptMessages | Self::RemovedNames | Self::NotedRisks => 3,
            Self::Losses
            | Self::Journals
            | Self::MessageFilters
            | Self::AlertHeaders
            | Self::SharedLockouts
            | Self::WithdrawnRoles
            | Self::NotedDisabling => 4,
            Self::Lineages | Self::LossSearch | Self::KeptLabels | Self::SearchRecords => 5,
            Self::Withdrawals
            | Self::SearchPhrases
            | Self::MachineContexts
            | Self::NotedLogins
            | Self::ServedAddresses
            | Self::ConnectorExceptions => 6,
        }
    }

    /// Whether a cluster of this level has it.
    #[must_use]
    pub const fn is_in(self, level: u32) -> bool {
        level >= self.level()
    }
}

/// What each level adds, for administrators.
const FEATURES: [(u32, &str); 5] = [
    (2, "removing, replacing and restoring nodes, administrators with roles, renewal of identities, DKIM"),
    (
        3,
        "the console, the role helpdesk and undo; aliases, rewrites, quotas, alerts and directories; failed messages are kept; joining by a secret; tokens for one certificate; every node deletes a copy only on a receipt for its message",
    ),
    (
        4,
        "lost disks are recorded; takeovers begin sooner; a cluster that forms by itself defers mail until it is configured; header changes and daily limits of routes; aliases that discard or reject; plus addressing; imports in the console and apply --atomic; resending to another address, and further filters; formats of alerts; more OpenID providers, and withdrawn roles; no_proxy; wrong passwords are counted across controllers",
    ),
    (
        5,
        "rebuilt clusters are told apart, and keep the labels of nodes; the records are searched for lost messages; searches do not displace the rest of the audit log",
    ),
    (
        6,
        "virtual IPs are added and removed by one command; the daily backup of the cluster; certificate requests; access ends with its owner in one change; old TLS, unchecked logins and senders of connectors; connectors can be set to reject bare line feeds, and to a timeout of exactly 10m",
    ),
];

/// What the levels after `level` add.
pub fn features_after(level: u32) -> impl Iterator<Item = &'static str> {
    FEATURES.iter().filter(move |(added, _)| *added > level).map(|(_, what)| *what)
}

pub(super) fn first() -> u32 {
    FIRST
}

#[expect(clippy::trivially_copy_pass_by_ref, reason = "serde calls it so")]
pub(super) fn is_first(level: &u32) -> bool {
    *level == FIRST
}

impl ClusterState {
    /// The level that all members of this cluster support.
    #[must_use]
    pub fn level(&self) -> u32 {
        self.facts.as_ref().map_or(FIRST, |facts| facts.level)
    }

    /// Whether all members of this cluster support it.
    #[must_use]
    pub fn has(&self, feature: Feature) -> bool {
        feature.is_in(self.level())
    }

    /// Whether `change` may be proposed: every member can apply it.
    #[must_use]
    pub fn supports(&self, change: &Change) -> bool {
        // The first change of a cluster sets its level.
        self.facts.is_none() || change.level() <= self.level()
    }
}

fn has_subdomains(senders: &[SenderPattern]) -> bool {
    senders.iter().any(|sender| matches!(sender, SenderPattern::Subdomains(_)))
}

impl Change {
    /// The lowest level of a cluster that can apply this change. There is no default, so that a new change cannot be
    /// forgotten. A new field of an older change counts as soon as it is set; a setting has its level in its row.
    #[must_use]
    pub fn level(&self) -> u32 {
        match self {
            Self::InitCluster(_)
            | Self::DeleteConnector { .. }
            | Self::AddAllowlistEntries { .. }
            | Self::RemoveAllowlistEntries { .. }
            | Self::Rollback { .. }
            | Self::PutDomain { .. }
            | Self::DeleteDomain { .. }
            | Self::DeleteRoute { .. }
            | Self::DeleteCredential { .. }
            | Self::PutCertificate { .. }
            | Self::DeleteCertificate { .. }
            | Self::PutClientAuthorities { .. }
            | Self::CreateJoinToken { .. }
            | Self::RevokeJoinToken { .. }
            | Self::UpdateMember { .. }
            | Self::SetMemberState { .. }
            | Self::SetMemberWeight { .. }
            | Self::SetFrontState { .. }
            | Self::AddFrontKey { .. }
            | Self::SignWithFrontKey { .. }
            | Self::RetireFrontKeys { .. }
            | Self::UpdateFront { .. }
            | Self::RemoveFront { .. }
            | Self::AddQueueRule { .. }
            | Self::CancelQueueRule { .. }
            // Proposed when all members support the level, but not yet in the state.
            | Self::RaiseLevel { .. } => FIRST,
            Self::SetSettings { values } => {
                let keys = values.iter().filter_map(|(name, _)| SettingKey::find(name));
                keys.map(|key| key.level).max().unwrap_or(FIRST)
            }
            Self::PutAdministrator { administrator, .. } => administrator.level(),
            Self::Withdraw(withdrawal) => withdrawal.change.iter().map(Self::level).fold(6, u32::max),
            Self::ByAdmin(change) => change.level().max(6),
            Self::PutAddressRules { rules, .. } if rules.iter().flat_map(|(_, rule)| rule).any(AddressRule::drops) => 4,
            Self::PutRoute { route, .. } if has_subdomains(&route.senders) => 4,
            Self::PutCredential { credential, .. } if has_subdomains(&credential.senders.0) => 4,
            Self::CreateCredentials { credentials } if credentials.iter().any(|one| has_subdomains(&one.senders.0)) => 4,
            Self::PutRoute { route, .. } => route.level(),
            Self::PutConnector { connector, .. } => connector.needed_level(),
            Self::ChangeConnectors { changes } => changes.iter().map(|part| part.change.level()).fold(3, u32::max),
            Self::Atomic { changes } => changes.iter().map(|part| part.change.level()).fold(4, u32::max),
            Self::PutCredential { credential, .. } => credential.level(),
            Self::AddMember { replaces, public_key, .. } => {
                if replaces.is_none() && public_key.is_empty() { FIRST } else { 2 }
            }
            Self::AddFront { public_key, .. } => {
                if public_key.is_empty() { FIRST } else { 2 }
            }
            Self::RemoveMember { .. }
            | Self::SetMember { .. }
            | Self::PutIdentityKey { .. }
            | Self::PutAuthority(_)
            | Self::DeleteAdministrator { .. }
            | Self::PutDkim { .. }
            | Self::DeleteDkim { .. }
            | Self::PutRefreshToken { .. }
            | Self::SetShadow { .. }
            | Self::CompleteShadow { .. }
            | Self::StartTakeover { .. }
            | Self::FinishTakeover { .. } => 2,
            Self::PutAlert { alert, .. } => alert.level().max(3),
            Self::PutDirectory { directory, .. } => directory.level().max(3),
            Self::DeleteDirectory { .. }
            | Self::PutAccounts(_)
            | Self::ForgetAccounts { .. }
            | Self::DeleteAlert { .. }
            | Self::PutOpenWarnings { .. }
            | Self::PutAddressRules { .. }
            | Self::AdmitBySecret(_)
            | Self::AllowAgain { .. }
            | Self::CreateCredentials { .. }
            | Self::Undo { .. }
            | Self::PutSignIn(_)
            | Self::EndSignIn { .. }
            | Self::NarrowAllowlistEntry { .. } => 3,
            Self::SettleLosses { missing, .. } if missing.is_empty() => 4,
            Self::SettleLosses { .. } | Self::NoteLostData { .. } | Self::NoteMissing { .. } => 5,
            Self::SetFence { .. } => 4,
            Self::SetDailyBackup { .. } | Self::PutRequestKey { .. } => 6,
            Self::ChangeVirtualIps(_) => Feature::ServedAddresses.level(),
        }
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use std::sync::Arc;

    use super::super::tests::{init, run};
    use super::*;
    use crate::connector::ReceiveConnector;
    use crate::credential::Credential;
    use crate::route::SendConnector;
    use crate::state::{ClusterFacts, CommandDecodeError, ObjectKey, Outcome, Settings, SnapshotError};

    fn at_level(level: u32) -> ClusterState {
        let mut state = ClusterState::default();
        run(&mut state, 1, init());
        let facts = ClusterFacts { level, ..ClusterFacts::clone(state.facts.as_ref().unwrap()) };
        state.facts = Some(Arc::new(facts));
        state
    }

    #[test]
    fn the_first_level_is_not_written() {
        let text = |level| {
            let bytes = at_level(level).encode_object(&ObjectKey::Facts).unwrap();
            String::from_utf8(bytes).unwrap()
        };
        assert!(!text(1).contains("level") && text(2).contains("\"level\":2"));
    }

    #[test]
    fn new_changes_wait_for_their_level() {
        let remove = Change::RemoveMember { name: "n1".to_owned() };
        assert!(!at_level(1).supports(&remove) && at_level(2).supports(&remove));
        assert!(at_level(1).supports(&Change::RemoveFront { name: "f".to_owned() }));
        let route = |tls_on_connect| {
            let route = SendConnector { tls_on_connect, ..SendConnector::new("r") };
            Change::PutRoute { create: true, route: Box::new(route) }
        };
        assert!(at_level(1).supports(&route(None)) && !at_level(1).supports(&route(Some(true))));
        let with: [fn(&mut SendConnector); 7] = [
            |route| route.rewrite_from = "a@corp.example".parse().ok(),
            |route| route.archive_to = "a@corp.example".parse().ok(),
            |route| route.dane = Some(false),
            |route| route.max_connections_total = Some(3),
            |route| route.rate_per_minute_total = Some(30),
            |route| route.rate_per_hour_total = Some(100),
            |route| route.max_recipients_per_message = Some(50),
        ];
        for set in with {
            let mut route = Box::new(SendConnector::new("r"));
            set(&mut route);
            let change = Change::PutRoute { create: true, route };
            assert!(!at_level(1).supports(&change) && at_level(2).supports(&change), "{change:?}");
        }
        assert!(at_level(1).supports(&Change::RaiseLevel { level: 2, administrators: vec![] }));
        let set = |name: &str| Change::SetSettings { values: vec![(name.to_owned(), None)] };
        assert!(at_level(1).supports(&set("postmaster")) && !at_level(1).supports(&set("dane")));
    }

    /// Nodes of a released version would ignore a new setting that claimed their level.
    #[test]
    fn released_levels_get_no_new_settings() {
        let connectors_and_routes = ReceiveConnector::settings().chain(SendConnector::settings());
        let all = connectors_and_routes.chain(Credential::settings()).chain(Settings::settings());
        let levels: Vec<u32> = all.map(|setting| setting.level).collect();
        let count = |level| levels.iter().filter(|found| **found == level).count();
        assert_eq!([count(1), count(2)], [92, 20], "give a new setting a level that no release has");
        assert!(levels.iter().all(|level| *level <= LEVEL), "raise LEVEL and add a line to FEATURES");
    }

    #[test]
    fn the_level_is_raised_and_never_lowered() {
        let mut state = at_level(1);
        let raise = |level| Change::RaiseLevel { level, administrators: vec![] };
        assert!(matches!(run(&mut state, 2, raise(2)), Outcome::Applied { changed: true, .. }));
        assert_eq!(state.level(), 2);
        for level in [2, 1] {
            assert!(matches!(run(&mut state, 3, raise(level)), Outcome::Applied { changed: false, .. }));
            assert_eq!(state.level(), 2);
        }
    }

    #[test]
    fn a_newer_level_is_refused_by_name() {
        let newer = super::super::tests::command(Change::RaiseLevel { level: LEVEL + 1, administrators: vec![] });
        let refused = super::super::Command::decode(&newer.encode());
        assert!(matches!(refused, Err(CommandDecodeError::Level { level, .. }) if level == LEVEL + 1), "{refused:?}");
        let newer = at_level(LEVEL + 1).encode_object(&ObjectKey::Facts).unwrap();
        let refused = ClusterState::default().restore_object(&ObjectKey::Facts.to_bytes(), &newer);
        assert!(matches!(refused, Err(SnapshotError::Level { level, .. }) if level == LEVEL + 1), "{refused:?}");
    }
}
