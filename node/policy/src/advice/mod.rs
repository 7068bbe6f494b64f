//! What Posthouse tells an administrator to do: commands, remedies and warnings. They travel as fields, and become text
//! where they are printed. No code reads that text again.

mod command_line;

pub use command_line::{CommandLine, LEFT_OUT};

pub use crate::command;
