//! The sets of words that states and results have in the API. On the wire they are strings, and later versions may add
//! words. Each set is an enum with the variant `Other` for such a word, and each of its fields has a method of the same
//! name that reads it: `member.state()`. The description of the JSON API lists the words from [`of_field`].

use crate::v1;

/// Declares sets as `Name in Message.field, … { Variant = "word", … }`.
macro_rules! words {
    ($(#[doc = $doc:literal] $set:ident in $($message:ident.$field:ident),+ { $($variant:ident = $word:literal,)+ })+) => {
        $(
            #[doc = $doc]
            #[derive(Clone, Copy, Debug, PartialEq, Eq)]
            pub enum $set {
                $($variant,)+
                /// A word of a later version, or the empty field of an older version.
                Other,
            }

            impl $set {
                /// The words of this version.
                pub const WORDS: &[&str] = &[$($word),+];

                #[must_use]
                pub fn of(word: &str) -> Self {
                    match word {
                        $($word => Self::$variant,)+
                        _ => Self::Other,
                    }
                }

                /// Empty for `Other`. To show such a word, show the field.
                #[must_use]
                pub const fn as_str(self) -> &'static str {
                    match self {
                        $(Self::$variant => $word,)+
                        Self::Other => "",
                    }
                }
            }

            impl From<$set> for String {
                fn from(word: $set) -> Self {
                    word.as_str().to_owned()
                }
            }

            $(impl v1::$message {
                #[must_use]
                pub fn $field(&self) -> $set {
                    $set::of(&self.$field)
                }
            })+
        )+

        /// Message, field, and its words.
        const FIELDS: &[(&str, &str, &[&str])] = &[$($((stringify!($message), stringify!($field), $set::WORDS),)+)+];
    };
}

words! {
    /// Whether a node or a front gets new connections.
    NodeState in
        Member.state, Front.state, SetNodeStateRequest.state, SetFrontStateRequest.state, FrontBackend.state,
        FrontBackendStatus.state
    {
        Active = "active",
        Draining = "draining",
    }

    /// Whether a process belongs to a cluster.
    LocalState in LocalStatusReply.state {
        Uninitialised = "uninitialised",
        Starting = "starting",
        Member = "member",
        Refused = "refused",
        Clone = "clone",
        Removed = "removed",
    }

    /// Whether mail flows, the gravest first.
    MailVerdict in ClusterStatusReply.verdict {
        Refused = "refused",
        Waits = "waits",
        AtRisk = "at_risk",
        Degraded = "degraded",
        Flowing = "flowing",
        Quiet = "quiet",
    }

    /// Whether a site may fail.
    SiteVerdict in Site.verdict {
        MayFail = "may_fail",
        Silent = "silent",
        HoldsQuorum = "holds_quorum",
        HoldsService = "holds_service",
        HoldsCopies = "holds_copies",
    }

    /// What a mail risk means for mail.
    RiskEffect in MailRisk.effect {
        Refused = "refused",
        Waits = "waits",
        AtRisk = "at_risk",
    }

    /// Why messages have one copy.
    SingleCause in Member.single_copies_cause, CopyStatus.cause {
        NoQuorum = "no_quorum",
        NoNode = "no_node",
        NoRoom = "no_room",
        CatchingUp = "catching_up",
        NoAnswer = "no_answer",
    }

    /// Whether a person or a token has access.
    AccessState in Administrator.state {
        Active = "active",
        Disabled = "disabled",
        NoRole = "no_role",
        Expired = "expired",
    }

    /// Where anonymous clients of a connector may send.
    RelayScope in Connector.relay {
        External = "external",
        Internal = "internal",
        None = "none",
    }

    /// What a node would answer to a device.
    Decision in ExplainIpReply.verdict, ExplainStep.decision {
        Accept = "accept",
        Reject = "reject",
    }

    /// What narrowing a range does with an address.
    NarrowResult in NarrowedAddress.result {
        Kept = "kept",
        InsideOnly = "inside_only",
        Shared = "shared",
        Moved = "moved",
    }

    /// What a change did to an object.
    ObjectChange in ObjectDiff.change {
        Created = "created",
        Changed = "changed",
        Deleted = "deleted",
    }

    /// How far a step of the setup is.
    StepState in SetupStep.state {
        Done = "done",
        Open = "open",
        Declined = "declined",
    }

    /// What a queued message waits for.
    QueueState in QueuedMessage.state {
        Ready = "ready",
        Retry = "retry",
        Active = "active",
        Held = "held",
        Kept = "kept",
    }

    /// What became of a message. `Unknown`: no queue has it, and no record has its end.
    MessageStatus in TracedMessage.status {
        Queued = "queued",
        Deferred = "deferred",
        Delivered = "delivered",
        Failed = "failed",
        Partial = "partial",
        Deleted = "deleted",
        Discarded = "discarded",
        Unknown = "unknown",
    }

    /// What happened to a message.
    MessageEvent in TraceEvent.event {
        Accepted = "accepted",
        Attempt = "attempt",
        Delivered = "delivered",
        Deferred = "deferred",
        Failed = "failed",
        Dsn = "dsn",
        Deleted = "deleted",
        Discarded = "discarded",
        Held = "held",
        Released = "released",
        Redirected = "redirected",
        Expired = "expired",
        Quarantined = "quarantined",
        Resent = "resent",
        TakenOver = "taken_over",
        Purged = "purged",
        Exported = "exported",
        Lost = "lost",
    }

    /// What a process is.
    ProcessKind in LocalStatusReply.kind {
        Node = "node",
        Front = "front",
    }

    /// What a member is in Raft now.
    RaftRole in Member.role {
        Leader = "leader",
        Follower = "follower",
        Learner = "learner",
    }

    /// What a machine becomes when it joins.
    MachineRole in CreateJoinTokenRequest.role, JoinToken.role, JoinClusterReply.role {
        Voter = "voter",
        Learner = "learner",
        Front = "front",
    }

    /// What a person or a token may do. `Certificate`: replace one certificate.
    AccessRole in Administrator.role, PutAdministratorRequest.role, PutAdministratorReply.role {
        Viewer = "viewer",
        Helpdesk = "helpdesk",
        Operator = "operator",
        Admin = "admin",
        Certificate = "certificate",
    }

    /// What a certificate or a secret with an end is for.
    CertificateKind in CertificateExpiry.kind {
        Server = "server",
        Node = "node",
        Front = "front",
        Admin = "admin",
        Ca = "ca",
        Route = "route",
    }

    /// Where the test of a route failed.
    TestStage in TestResult.failed_at {
        Token = "token",
        Connection = "connection",
        Tls = "tls",
        Login = "login",
        Recipient = "recipient",
        Ehlo = "ehlo",
    }

    /// What was refused.
    RefusalKind in Refusal.kind {
        Connection = "connection",
        Command = "command",
        Login = "login",
        Tls = "tls",
    }

    /// The exception for old devices that may end a refusal.
    Need in Refusal.needs, FailedHandshake.needs {
        OldTls = "old_tls",
        UncheckedLogin = "unchecked_login",
    }

    /// Which devices a list has.
    DeviceState in ListDevicesRequest.state {
        Refused = "refused",
        Silent = "silent",
        New = "new",
    }

    /// Why records may be missing.
    GapCause in RecordGap.cause {
        Silent = "silent",
        Stopped = "stopped",
        Crash = "crash",
        DiskReplaced = "disk_replaced",
        Removed = "removed",
        OlderVersion = "older_version",
        Fetching = "fetching",
        Unwritten = "unwritten",
        Unreadable = "unreadable",
        Expired = "expired",
        SizeLimit = "size_limit",
        DiskFull = "disk_full",
        RecordsLost = "records_lost",
    }

    /// How far the delivery to a recipient is.
    DeliveryState in QueuedRecipient.state {
        Pending = "pending",
        Delivered = "delivered",
        Failed = "failed",
    }

    /// What a line of a live session shows. `Unheard` and `Heard`: its node does not answer, or answers again.
    SessionEvent in SessionLine.event {
        Begins = "+",
        Ends = "-",
        Received = "<",
        Sent = ">",
        Information = "*",
        Unheard = "unheard",
        Heard = "heard",
    }
}

impl MessageStatus {
    /// Whether a queue still has the message for delivery.
    #[must_use]
    pub fn is_waiting(self) -> bool {
        matches!(self, Self::Queued | Self::Deferred)
    }
}

/// The words of a field, if it has a set.
#[must_use]
pub fn of_field(message: &str, field: &str) -> Option<&'static [&'static str]> {
    FIELDS.iter().find(|row| (row.0, row.1) == (message, field)).map(|row| row.2)
}
