//! Kinds of objects.

pub(super) mod alerts;
pub(super) mod directories;
