//! The error of input that is refused before the cluster is asked.

use std::fmt;

use posthouse_proto::problem::{Exit, code};
use posthouse_proto::v1::Problem;

/// What is wrong with the input, why, and the fix. Boxed to keep every `Result` small.
#[derive(Clone, Debug, PartialEq)]
pub struct InputError(pub Box<Problem>);

impl InputError {
    pub fn new(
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

    /// Adds the nearest existing name to the fix.
    #[must_use]
    pub fn with_suggestion(mut self, suggestion: Option<&str>) -> Self {
        if let Some(name) = suggestion {
            let fix = std::mem::take(&mut self.0.fix);
            let separator = if fix.is_empty() { "" } else { "   " };
            self.0.fix = format!("did you mean \"{name}\"?{separator}{fix}");
        }
        self
    }

    /// Gives the error of a general check the code of its caller.
    #[must_use]
    pub fn with_code(mut self, code: &str) -> Self {
        code.clone_into(&mut self.0.code);
        self
    }

    /// Replaces the fix.
    #[must_use]
    pub fn with_fix(mut self, fix: &str) -> Self {
        fix.clone_into(&mut self.0.fix);
        self
    }

    /// The error of a value in a file; `fix` replaces the fix for the command line.
    #[must_use]
    pub fn in_file(mut self, place: &str, fix: &str) -> Self {
        self.0.message = format!("{place}: {}", self.0.message);
        code::CONFIG_FILE.clone_into(&mut self.0.code);
        self.0.exit_code = Exit::Invalid as u32;
        fix.clone_into(&mut self.0.fix);
        self
    }
}

impl fmt::Display for InputError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}: {}; {}", self.0.message, self.0.cause, self.0.fix)
    }
}

/// The name nearest to `wanted`, if one is near enough to be meant.
pub fn nearest<'a>(wanted: &str, names: impl IntoIterator<Item = &'a str>) -> Option<&'a str> {
    /// Jaro-Winkler similarity below which a suggestion is noise; clap suggests its own names above 0.7.
    const NEAR_ENOUGH: f64 = 0.7;
    let wanted = wanted.to_lowercase();
    names
        .into_iter()
        .map(|name| (strsim::jaro_winkler(&wanted, &name.to_lowercase()), name))
        .filter(|(similarity, _)| *similarity > NEAR_ENOUGH)
        .max_by(|a, b| a.0.total_cmp(&b.0))
        .map(|(_, name)| name)
}
