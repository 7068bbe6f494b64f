//! The table of the kinds of warnings. `docs/monitoring.md` lists the words of those in `status`.

use serde::{Deserialize, Serialize};

/// What a warning means for mail, the gravest first. The first three are mail risks: they decide the first line of
/// `status` and the exit code of `status --strict`, and never whether the cluster is healthy.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Severity {
    /// Clients cannot send messages.
    Refused,
    /// Accepted messages are not delivered.
    Waits,
    /// One more failure can lose a message.
    AtRisk,
    /// Mail flows, and something needs a look.
    Warning,
    /// A remark on a change. `status` does not show it.
    Notice,
}

impl Severity {
    /// Its word in JSON, gRPC and metrics.
    #[must_use]
    pub fn word(self) -> &'static str {
        match self {
            Self::Refused => "refused",
            Self::Waits => "waits",
            Self::AtRisk => "at_risk",
            Self::Warning => "warning",
            Self::Notice => "notice",
        }
    }

    /// Whether mail does not flow, or could be lost.
    #[must_use]
    pub fn is_mail_risk(self) -> bool {
        self < Self::Warning
    }
}

macro_rules! kinds {
    ($($(#[$attribute:meta])* $kind:ident = $severity:ident $word:literal $topic:literal;)+) => {
        /// What a warning is about.
        #[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
        #[serde(rename_all = "snake_case")]
        #[allow(missing_docs, reason = "the manual has the meanings")]
        pub enum WarningKind {
            $($(#[$attribute])* $kind),+
        }

        impl WarningKind {
            /// Every kind.
            pub const ALL: &[Self] = &[$(Self::$kind),+];

            fn row(self) -> (Severity, &'static str, &'static str) {
                match self {
                    $(Self::$kind => (Severity::$severity, $word, $topic)),+
                }
            }
        }
    };
}

impl WarningKind {
    /// What it means for mail.
    #[must_use]
    pub fn severity(self) -> Severity {
        self.row().0
    }

    /// Its word in JSON, gRPC and metrics, which never changes. Several kinds can share a word.
    #[must_use]
    pub fn word(self) -> &'static str {
        self.row().1
    }

    /// What tells it from the other kinds with its word, in the key of an alert. It never changes either.
    #[must_use]
    pub fn topic(self) -> &'static str {
        self.row().2
    }
}

kinds! {
    NoNode = Refused "no_node" "";
    Unconfigured = Refused "unconfigured" "";
    NoFront = Refused "no_front" "";
    NoFrontReports = Refused "no_front" "silent";
    AddressHeldTwice = Refused "address_conflict" "";
    AddressTaken = Refused "address_conflict" "foreign";
    AddressClosed = Refused "no_front" "closed";
    FrontWithoutNode = Refused "no_node" "front";
    Refusing = Refused "refusing" "";
    Unfinished = Refused "refusing" "unfinished";
    FrontClock = Refused "front_clock" "";
    QuorumRequired = Refused "quorum_required" "";
    CopyRequired = Refused "copy_required" "";
    LargeClient = Refused "large_client" "";

    WaitsForQuorum = Waits "waits_for_quorum" "";
    WaitsForNode = Waits "waits_for_node" "";
    WaitsForMembers = Waits "waits_for_members" "";
    WaitsForNextHop = Waits "waits_for_next_hop" "";
    RouteFails = Waits "route_fails" "";
    Pickup = Waits "pickup" "";
    Quarantined = Waits "quarantined" "";
    BeyondRepair = Waits "beyond_repair" "";

    LostDisk = AtRisk "lost_disk" "";
    OtherCluster = AtRisk "other_cluster" "";
    Damaged = AtRisk "damaged" "";
    NoQuorum = AtRisk "no_quorum" "";
    OneCopy = AtRisk "one_copy" "";
    Takeover = AtRisk "takeover" "";
    Unproved = AtRisk "unproved" "";
    Uncounted = AtRisk "unproved" "uncounted";
    Unsearched = AtRisk "unproved" "unsearched";
    Disk = AtRisk "disk" "";
    Cloned = AtRisk "clone" "";

    Node = Warning "node" "";
    NoNodeReady = Warning "node" "none_ready";
    NodeNotReady = Warning "node" "not_ready";
    NodeStopped = Warning "node" "stopped";
    NodeDrained = Warning "node" "drained";
    DeliversAlone = Warning "node" "delivers_alone";
    CopiesMisplaced = Warning "node" "wrong_site";
    WitnessServes = Warning "node" "witness_serves";
    FrontNotReady = Warning "front" "not_ready";
    FrontDrained = Warning "front" "drained";
    NoKeepalived = Warning "front" "keepalived";
    StatesDiffer = Warning "node" "states_differ";
    FrontSilent = Warning "front" "silent";
    SpoolRepaired = Warning "node" "spool_repaired";
    UnknownPeriod = Warning "node" "unknown_period";
    GoneBack = Warning "node" "gone_back";
    RecordsUnwritten = Warning "node" "records_unwritten";
    RecordsSetAside = Warning "node" "records_set_aside";
    NameNotFound = Warning "node" "name_not_found";
    SlowDisk = Warning "node" "slow_disk";
    SlowLink = Warning "node" "slow_link";
    UnfinishedOnNode = Warning "node" "unfinished";
    ShortRaftTimes = Warning "node" "short_raft_times";
    AddressUntested = Warning "front" "untested";
    AddressNotServed = Warning "front" "not_served";
    Clock = Warning "clock" "";
    Upgrade = Warning "upgrade" "";
    CertificateExpires = Warning "certificate" "";
    CertificateMissing = Warning "certificate" "missing";
    CertificateLacksAddress = Warning "certificate" "lacks_address";
    CaRotation = Warning "certificate" "ca_rotation";
    Backup = Warning "backup" "";
    JobFails = Warning "job" "";
    UnencryptedLogins = Warning "connector" "unencrypted_logins";
    OwnAddressRelays = Warning "connector" "own_address";
    SharedAddress = Warning "shared_address" "";
    SecretExpires = Warning "route" "";
    TokenExpires = Warning "token" "";
    NoDnssec = Warning "route" "no_dnssec";
    PolicyUnread = Warning "route" "mta_sts";
    NoTrustStore = Warning "route" "trust_store";
    Detour = Warning "route" "detour";
    NextHopHangs = Warning "route" "hangs";
    NoPostmaster = Warning "settings" "postmaster";
    Waiting = Warning "waiting" "";
    FailedKept = Warning "failed" "kept";
    FailedDropped = Warning "failed" "dropped";
    Quota = Warning "quota" "";
    Held = Warning "held" "";
    DirectoryFails = Warning "directory" "";
    DirectoryScram = Warning "directory" "scram";
    AlertFails = Warning "alert" "";

    GuardOverridden = Notice "guard_overridden" "";
    NoAdmin = Notice "no_admin" "";
    /// A token, invitation or session that stems from a person who loses a right.
    DerivedAccess = Notice "derived_access" "";
    AccessStays = Notice "access_stays" "";
    AccessEnded = Notice "access_ended" "";
    ListedAlready = Notice "listed_already" "";
    /// Any other remark, also of a kind that a later version has.
    #[serde(other)]
    Remark = Notice "remark" "";
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;

    #[test]
    fn each_kind_has_its_own_key() {
        let keys: BTreeSet<_> = WarningKind::ALL.iter().map(|kind| (kind.word(), kind.topic())).collect();
        assert_eq!(keys.len(), WarningKind::ALL.len());
    }

    #[test]
    fn the_manual_has_each_word_of_status() {
        let manual = include_str!("../../../../docs/monitoring.md");
        for kind in WarningKind::ALL.iter().filter(|kind| kind.severity() != Severity::Notice) {
            assert!(manual.contains(&format!("`{}`", kind.word())), "{kind:?}");
        }
    }
}
