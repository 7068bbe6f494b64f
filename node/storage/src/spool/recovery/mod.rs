//! What a start, a check at rest and `repair-spool` do about unfinished and damaged messages.

#[cfg(test)]
mod damage_tests;
pub(super) mod quarantine;
pub(super) mod quarantine_reason;
pub(super) mod recover;
pub(crate) mod repair;
pub(super) mod verify;
