//! The error of input that is refused before the cluster is asked.

use posthouse_proto::problem::{Exit, code};
use posthouse_proto::v1::Problem;

/// What is wrong with the input, why, and the fix. Boxed to keep every `Result` small.
#[derive(Clone, Debug, PartialEq)]
pub struct InputError(pub Box<Problem>);

impl InputError {
    pub(crate) fn new(
        exit: Exit,
        code: &str,
        message: impl Into<String>,
        cause: impl Into<String>,
        fix: impl Into<String>,
    ) -> Self {
        let (code, message, cause, fix) = (code.to_owned(), message.into(), cause.into(), fix.into());
        Self(Box::new(Problem { code, message, cause, fix, retryable: false, exit_code: exit as u32 }))
    }

    /// Wrong usage.
    pub fn usage(message: impl Into<String>, cause: impl Into<String>, fix: impl Into<String>) -> Self {
        Self::new(Exit::Usage, code::USAGE, message, cause, fix)
    }
}
