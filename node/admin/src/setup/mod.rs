//! The first day of a cluster: its steps, tests of changes before they are saved, and the test message.

pub(super) mod evidence;
pub(super) mod route_test;
pub(super) mod steps;
pub(super) mod test_message;
pub(super) mod unsaved;
