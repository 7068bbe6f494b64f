//! The API's word for each state of the other crates. A new state does not compile until the API has a word for it.

use posthouse_core::queue::MessageState;
use posthouse_core::records::refusals;
use posthouse_outbound::ConnectStage;
use posthouse_policy::state::MemberState;
use posthouse_proto::words::{GapCause, MessageEvent, MessageStatus, NodeState, QueueState, RefusalKind, TestStage};
use posthouse_storage::journal;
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
        TrackingEventKind::Lost => MessageEvent::Lost,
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

pub(crate) fn test_stage(stage: ConnectStage) -> TestStage {
    match stage {
        ConnectStage::Token => TestStage::Token,
        ConnectStage::Connection => TestStage::Connection,
        ConnectStage::Tls => TestStage::Tls,
        ConnectStage::Login => TestStage::Login,
        ConnectStage::Recipient => TestStage::Recipient,
    }
}

pub(crate) fn refusal_kind(kind: refusals::RefusalKind) -> RefusalKind {
    match kind {
        refusals::RefusalKind::Connection => RefusalKind::Connection,
        refusals::RefusalKind::Command => RefusalKind::Command,
        refusals::RefusalKind::Login => RefusalKind::Login,
        refusals::RefusalKind::Tls => RefusalKind::Tls,
    }
}

pub(crate) fn gap_cause(cause: journal::GapCause) -> GapCause {
    match cause {
        journal::GapCause::Silent => GapCause::Silent,
        journal::GapCause::Stopped => GapCause::Stopped,
        journal::GapCause::Crash => GapCause::Crash,
        journal::GapCause::DiskReplaced => GapCause::DiskReplaced,
        journal::GapCause::Removed => GapCause::Removed,
        journal::GapCause::OlderVersion => GapCause::OlderVersion,
        journal::GapCause::Fetching => GapCause::Fetching,
        journal::GapCause::Unwritten => GapCause::Unwritten,
        journal::GapCause::Unreadable => GapCause::Unreadable,
        journal::GapCause::Expired => GapCause::Expired,
        journal::GapCause::SizeLimit => GapCause::SizeLimit,
        journal::GapCause::DiskFull => GapCause::DiskFull,
        journal::GapCause::RecordsLost => GapCause::RecordsLost,
    }
}
