//! When a message is tried: the retry schedule, turns between sources, throttling of destinations, and queue rules.

pub(super) mod destinations;
pub(super) mod failure_watch;
mod fair_queue;
pub(super) mod other_clocks;
pub(super) mod pace;
pub(super) mod refusal;
pub(super) mod rules;
pub(super) mod schedule;
