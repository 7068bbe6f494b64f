//! The changes that wait for the committer. While the disk is full it refuses new messages and keeps the other changes,
//! so that no result of a delivery is lost.

use std::collections::VecDeque;
use std::task::{Context, Poll};

use tokio::sync::mpsc;
use tokio::sync::mpsc::error::TryRecvError;

use super::change::Change;
use crate::spool::SpoolError;

pub(in crate::spool) struct Inbox {
    changes: mpsc::Receiver<Change>,
    /// Changes that arrived while the disk was full. There are few: each caller waits for its answer.
    postponed: VecDeque<Change>,
}

impl Inbox {
    pub(in crate::spool) fn new(changes: mpsc::Receiver<Change>) -> Self {
        Self { changes, postponed: VecDeque::new() }
    }

    pub(super) fn poll_next(&mut self, context: &mut Context<'_>) -> Poll<Option<Change>> {
        match self.postponed.pop_front() {
            Some(change) => Poll::Ready(Some(change)),
            None => self.changes.poll_recv(context),
        }
    }

    /// The next change, if one is there.
    pub(super) fn try_next(&mut self) -> Option<Change> {
        self.postponed.pop_front().or_else(|| self.changes.try_recv().ok())
    }

    /// Returns a change that was just taken: it is the next again.
    pub(super) fn put_back(&mut self, change: Change) {
        self.postponed.push_front(change);
    }

    /// Refuses the messages that wait, and keeps the other changes. Returns false when the spool is being closed.
    pub(super) fn refuse_messages(&mut self) -> bool {
        loop {
            match self.changes.try_recv() {
                Ok(change @ Change::Close { .. }) => {
                    self.postponed.push_back(change);
                    return false;
                }
                Ok(change) => self.postponed.extend(change.refuse_message(&SpoolError::NoRoom)),
                Err(TryRecvError::Empty) => return true,
                Err(TryRecvError::Disconnected) => return false,
            }
        }
    }
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use tokio::sync::oneshot;

    use super::*;
    use crate::spool::MessageId;

    #[test]
    fn only_messages_are_refused_while_the_disk_is_full() {
        let (sender, changes) = mpsc::channel(9);
        let mut inbox = Inbox::new(changes);
        let (done, mut chunk) = oneshot::channel();
        let change = Change::Chunk { id: MessageId(1), chunk: 0, bytes: vec![1].into(), done };
        assert!(sender.try_send(change).is_ok());
        let (done, mut deletion) = oneshot::channel();
        let change = Change::Delete { id: MessageId(2), at_ms: 0, by: String::new(), done };
        assert!(sender.try_send(change).is_ok());
        assert!(inbox.refuse_messages());
        assert_eq!(chunk.try_recv().unwrap(), Err(SpoolError::NoRoom));
        assert!(deletion.try_recv().is_err(), "its caller still waits");
        assert!(matches!(inbox.try_next(), Some(Change::Delete { .. })));
        drop(sender);
        assert!(!inbox.refuse_messages() && inbox.try_next().is_none());
    }
}
