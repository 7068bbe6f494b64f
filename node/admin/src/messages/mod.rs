//! Requests about messages: the queues of all nodes, tracking, and sending again.

pub(super) mod learned;
pub(super) mod lost;
pub(super) mod quarantine;
pub(super) mod queue;
pub(super) mod queue_export;
pub(super) mod queue_filter;
pub(super) mod queue_rules;
pub(super) mod queue_view;
pub(super) mod quorum_wait;
pub(super) mod recorded_ends;
pub(super) mod resend;
pub(crate) mod trace;
mod trace_filter;
pub(super) mod tracking;
