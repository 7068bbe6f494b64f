//! What Posthouse tells an administrator to do: commands, remedies and warnings. They travel as fields, and become text
//! where they are printed. No code reads that text again.

mod command_line;
mod kinds;
mod warning;

pub use command_line::{CommandLine, LEFT_OUT};
pub use kinds::{Severity, WarningKind};
pub use warning::{Remedy, Warning};

pub use crate::command;
