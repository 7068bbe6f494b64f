//! Why the spool refused or failed.

use std::path::PathBuf;

use super::MessageId;
use crate::disk::{self, watermark::WatermarkError};

/// Why the spool refused or failed.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum SpoolError {
    /// Another process has it open.
    #[error("spool {} is in use by another process", dir.display())]
    Locked {
        /// The spool's directory.
        dir: PathBuf,
    },
    /// RocksDB cannot open it; the reason names the file.
    #[error("spool {} cannot be opened: {reason}", dir.display())]
    Open {
        /// The spool's directory.
        dir: PathBuf,
        /// The cause, and what to do about it.
        reason: String,
    },
    /// Its log or MANIFEST has less than was synced.
    #[error("spool {} cannot be opened: {reason}", dir.display())]
    LostWrites {
        /// The spool's directory.
        dir: PathBuf,
        /// The cause, and what to do about it.
        reason: String,
    },
    /// This read or write failed.
    #[error("spool: {0}")]
    Io(String),
    /// An earlier write failed: nothing is written until the node is restarted.
    #[error("spool has failed: {0}")]
    Failing(String),
    /// The stored bytes are not the accepted ones.
    #[error("message {id} is damaged: {reason}")]
    Damaged {
        /// The message.
        id: MessageId,
        /// The fault found.
        reason: String,
    },
    /// The message was removed while it was read.
    #[error("message {id} was removed")]
    Gone {
        /// The message.
        id: MessageId,
    },
    /// The message has more chunks than a record can count.
    #[error("message is too large for the spool")]
    TooLarge,
    /// A compaction blocked a large message for too long. The client should retry.
    #[error("the spool is busy with a compaction that blocks this message")]
    Busy,
    /// Resending is optional, so it is refused while disk space is low.
    #[error("the disk has too little room to send messages again")]
    Tight,
    /// The message stays kept.
    #[error("aliases leave no recipient for message {id}")]
    NoRecipient { id: MessageId },
    /// The last free space is reserved for writes that must not fail, so new messages are refused.
    #[error("the disk is nearly full")]
    NoRoom,
    /// The message must have two copies, and no other node stored one in time.
    #[error("no other node has stored a copy in time")]
    NotCopied,
    /// Another node has taken over this node's messages.
    #[error("another node has taken over this node's messages")]
    TakenOver,
    /// A receipt is from before a change of members, shadows or successors.
    #[error("the nodes that have copies have changed meanwhile")]
    Reassigned,
    /// No quorum confirms that these messages are still this node's.
    #[error("without a quorum, another node may be delivering these messages")]
    NoLease,
    /// A record cannot be serialized.
    #[error("record cannot be encoded: {0}")]
    Encode(String),
    /// The node is stopping.
    #[error("spool is closed")]
    Closed,
}

impl SpoolError {
    /// Whether the cause is a full disk: the operation may succeed once there is space.
    #[must_use]
    pub fn is_disk_full(&self) -> bool {
        *self == Self::NoRoom || disk::is_no_space_error(&self.to_string())
    }
}

impl From<WatermarkError> for SpoolError {
    fn from(error: WatermarkError) -> Self {
        let (dir, reason) = (error.dir, super::db::store::with_repair_hint(&error.reason));
        if error.has_lost_writes { Self::LostWrites { dir, reason } } else { Self::Open { dir, reason } }
    }
}
