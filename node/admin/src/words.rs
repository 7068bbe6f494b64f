//! The API's word for each state of the other crates. A new state does not compile until the API has a word for it.

use posthouse_core::queue::MessageState;
use posthouse_policy::state::MemberState;
use posthouse_proto::words::{MessageEvent, MessageStatus, NodeState, QueueState};
use posthouse_storage::spool::{TrackingEventKind, TrackingStatus};

pub(crate) fn node_state(state: MemberState) -> NodeState {
    match state {
        MemberState::Active => NodeState::Active,
        MemberState::Draining => NodeState::Draining,
    }
}

pub(crate) fn queue_state(state: MessageState) -> QueueState {
    match state {
        MessageState::Ready => QueueState::Ready,
        MessageState::Retry => QueueState::Retry,
        MessageState::Active => QueueState::Active,
        MessageState::Held => QueueState::Held,
        MessageState::Kept => QueueState::Kept,
    }
}

pub(crate) fn status(status: TrackingStatus) -> MessageStatus {
    match status {
        TrackingStatus::Queued => MessageStatus::Queued,
        TrackingStatus::Deferred => MessageStatus::Deferred,
        TrackingStatus::Delivered => MessageStatus::Delivered,
        TrackingStatus::Failed => MessageStatus::Failed,
        TrackingStatus::Partial => MessageStatus::Partial,
        TrackingStatus::Deleted => MessageStatus::Deleted,
        TrackingStatus::Discarded => MessageStatus::Discarded,
    }
}

pub(crate) fn event(kind: TrackingEventKind) -> MessageEvent {
    match kind {
        TrackingEventKind::Accepted => MessageEvent::Accepted,
        TrackingEventKind::Attempt => MessageEvent::Attempt,
        TrackingEventKind::Delivered => MessageEvent::Delivered,
        TrackingEventKind::Deferred => MessageEvent::Deferred,
        TrackingEventKind::Failed => MessageEvent::Failed,
        TrackingEventKind::Dsn => MessageEvent::Dsn,
        TrackingEventKind::Deleted => MessageEvent::Deleted,
        TrackingEventKind::Discarded => MessageEvent::Discarded,
        TrackingEventKind::Held => MessageEvent::Held,
        TrackingEventKind::Released => MessageEvent::Released,
        TrackingEventKind::Redirected => MessageEvent::Redirected,
        TrackingEventKind::Expired => MessageEvent::Expired,
        TrackingEventKind::Quarantined => MessageEvent::Quarantined,
        TrackingEventKind::Resent => MessageEvent::Resent,
        TrackingEventKind::TakenOver => MessageEvent::TakenOver,
        TrackingEventKind::Purged => MessageEvent::Purged,
        TrackingEventKind::Exported => MessageEvent::Exported,
    }
}
