//! The first day of a cluster: its steps, tests of changes before they are saved, the test message, and a node's
//! own tests of its ways out.

pub(super) mod evidence;
pub(super) mod route_test;
pub(super) mod steps;
pub(super) mod test_message;
pub(super) mod unsaved;
pub(super) mod way_out;
