//! Why a message is in quarantine. The reason is stored as text, which only this module writes and reads. When words
//! change here, the reader must still know the released ones; a test has them.

use std::fmt;

use posthouse_smtp::mail::{EnhancedCode, Reply};

/// Why a message is in quarantine.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum QuarantineReason {
    /// The message is whole, and has crashed delivery workers.
    Crashed { times: u32 },
    /// No member knows this copy, and its message may have ended.
    Unknown(UnknownCopy),
    /// Its record or content is damaged, with the fault that was found. Another node may have it whole.
    Damaged(String),
    /// No member has it whole, and its sender was told. With the reason that it had before.
    BeyondRepair(String),
}

/// Why no member can tell whether the message of a copy has ended.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum UnknownCopy {
    FromAnotherCluster,
    OlderThanTracking,
    /// The message has ended, and the report or new message that took its place cannot be found.
    ReplacementLost,
}

const CRASHED: &str = "it crashed a delivery worker ";
const TIMES: &str = " times";
const FROM_ANOTHER_CLUSTER: &str = "no member knows it, and it is a copy from another cluster";
const OLDER_THAN_TRACKING: &str = "no member knows it, and it is older than their message tracking";
const REPLACEMENT_LOST: &str = "no member knows it, or the report or resent message that took its place";
const BEYOND_REPAIR: &str = "damaged beyond repair: ";

impl QuarantineReason {
    /// Reads a stored reason. Any text that is no other reason describes damage.
    pub(in crate::spool) fn parse(text: &str) -> Self {
        let crashes = || text.strip_prefix(CRASHED)?.strip_suffix(TIMES)?.parse().ok();
        if let Some(times) = crashes() {
            return Self::Crashed { times };
        }
        match (text, text.strip_prefix(BEYOND_REPAIR)) {
            (FROM_ANOTHER_CLUSTER, _) => Self::Unknown(UnknownCopy::FromAnotherCluster),
            (OLDER_THAN_TRACKING, _) => Self::Unknown(UnknownCopy::OlderThanTracking),
            (REPLACEMENT_LOST, _) => Self::Unknown(UnknownCopy::ReplacementLost),
            (_, Some(before)) => Self::BeyondRepair(before.to_owned()),
            (_, None) => Self::Damaged(text.to_owned()),
        }
    }

    pub(in crate::spool) fn is_crashed(&self) -> bool {
        matches!(self, Self::Crashed { .. })
    }

    /// The reply that fails the recipients of a message beyond repair. A release from quarantine knows them by it.
    #[must_use]
    pub fn beyond_repair_reply() -> Reply {
        // RFC 3463 §3.4: other or undefined mail system status.
        let text = "the message was damaged beyond repair on the relay's disks; send it again";
        Reply::new(554, Some(EnhancedCode::new(5, 3, 0)), text)
    }

    /// Whether a recipient's stored last reply is [`Self::beyond_repair_reply`].
    pub(in crate::spool) fn is_beyond_repair_reply(last_reply: &str) -> bool {
        last_reply == Self::beyond_repair_reply().reason()
    }
}

impl fmt::Display for QuarantineReason {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Crashed { times } => write!(f, "{CRASHED}{times}{TIMES}"),
            Self::Unknown(UnknownCopy::FromAnotherCluster) => f.write_str(FROM_ANOTHER_CLUSTER),
            Self::Unknown(UnknownCopy::OlderThanTracking) => f.write_str(OLDER_THAN_TRACKING),
            Self::Unknown(UnknownCopy::ReplacementLost) => f.write_str(REPLACEMENT_LOST),
            Self::Damaged(fault) if matches!(Self::parse(fault), Self::Damaged(_)) => f.write_str(fault),
            // Faults are worded elsewhere, and must not be read back as another reason.
            Self::Damaged(fault) => write!(f, "damaged: {fault}"),
            Self::BeyondRepair(before) => write!(f, "{BEYOND_REPAIR}{before}"),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::QuarantineReason::{BeyondRepair, Crashed, Damaged, Unknown};
    use super::*;

    /// Each reason with the text that released versions store: crashes and damage since 0.1.0, the others since 0.3.0.
    fn released() -> [(QuarantineReason, &'static str); 5] {
        [
            (Crashed { times: 2 }, "it crashed a delivery worker 2 times"),
            (Damaged("chunk 1 of 2 is missing".to_owned()), "chunk 1 of 2 is missing"),
            (Unknown(UnknownCopy::FromAnotherCluster), "no member knows it, and it is a copy from another cluster"),
            (
                Unknown(UnknownCopy::OlderThanTracking),
                "no member knows it, and it is older than their message tracking",
            ),
            (
                BeyondRepair("its content cannot be read".to_owned()),
                "damaged beyond repair: its content cannot be read",
            ),
        ]
    }

    #[test]
    fn new_and_released_reasons_are_read_back() {
        for (reason, text) in released() {
            assert_eq!(QuarantineReason::parse(&reason.to_string()), reason);
            assert_eq!(QuarantineReason::parse(text), reason);
        }
        let unreleased = Unknown(UnknownCopy::ReplacementLost);
        assert_eq!(QuarantineReason::parse(&unreleased.to_string()), unreleased);
    }

    #[test]
    fn a_detail_cannot_pose_as_another_reason() {
        for detail in released().map(|(reason, _)| reason.to_string()) {
            assert!(matches!(QuarantineReason::parse(&Damaged(detail.clone()).to_string()), Damaged(_)), "{detail}");
            assert_eq!(QuarantineReason::parse(&BeyondRepair(detail.clone()).to_string()), BeyondRepair(detail));
        }
    }

    #[test]
    fn only_our_reply_marks_a_recipient_beyond_repair() {
        let of_0_3_0 = "554 5.3.0 the message was damaged beyond repair on the relay's disks; send it again";
        assert!(QuarantineReason::is_beyond_repair_reply(of_0_3_0));
        assert!(!QuarantineReason::is_beyond_repair_reply("250 2.0.0 stored, but damaged beyond repair"));
    }
}
