//! Start, restart and stop of a front without a refused connection or a cut session.

pub(super) mod address_release;
pub(super) mod handover;
pub(super) mod idle;
pub(super) mod open_files;
pub(super) mod renewal;
