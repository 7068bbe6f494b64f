//! Errors: what failed, why, and the fix. Three lines on stderr, or one JSON object with `-o json`.

use std::fmt::Write as _;

use posthouse_client::InputError;
pub(crate) use posthouse_client::nearest;
use posthouse_proto::problem::carried;
pub(crate) use posthouse_proto::problem::{Exit, code};
use posthouse_proto::v1::Problem;
use serde_json::json;
use tonic::{Code, Status};

use crate::output::{self, Format};

/// Why a command failed. Boxed to keep every `Result` small.
#[derive(Clone, Debug, PartialEq)]
pub(crate) struct Failure(Box<Problem>);

/// The fix for a call that the node does not know.
const OF_THIS_VERSION: &str = "is this a node's endpoint or socket, of this version? posthousectl version";

impl From<InputError> for Failure {
    fn from(error: InputError) -> Self {
        Self(error.0)
    }
}

impl Failure {
    /// An error with its cause and fix.
    pub(crate) fn new(
        exit: Exit,
        code: &str,
        message: impl Into<String>,
        cause: impl Into<String>,
        fix: impl Into<String>,
    ) -> Self {
        Self(Box::new(Problem {
            code: code.to_owned(),
            message: message.into(),
            cause: cause.into(),
            fix: fix.into(),
            retryable: matches!(exit, Exit::Unreachable | Exit::TimedOut),
            exit_code: exit as u32,
        }))
    }

    /// Wrong usage.
    pub(crate) fn usage(message: impl Into<String>, cause: impl Into<String>, fix: impl Into<String>) -> Self {
        Self::new(Exit::Usage, code::USAGE, message, cause, fix)
    }

    /// The error of a failed call. Without a [`Problem`] (an older node, a proxy, a broken connection), the gRPC code
    /// decides the exit code.
    pub(crate) fn from_status(status: &Status) -> Self {
        if let Some(problem) = carried(status) {
            return Self(Box::new(problem));
        }
        let (exit, code) = match status.code() {
            Code::Unavailable => (Exit::Unreachable, code::UNREACHABLE),
            Code::DeadlineExceeded | Code::Cancelled => (Exit::TimedOut, code::NO_ANSWER),
            Code::NotFound => (Exit::NotFound, code::UNNAMED),
            Code::PermissionDenied | Code::Unauthenticated => (Exit::NotPermitted, code::UNNAMED),
            Code::Aborted | Code::FailedPrecondition => (Exit::Conflict, code::UNNAMED),
            Code::InvalidArgument | Code::OutOfRange => (Exit::Invalid, code::UNNAMED),
            _ => (Exit::Other, code::UNNAMED),
        };
        let message = match status.message() {
            "" => status.code().description(),
            message => message,
        };
        let fix = match status.code() {
            Code::Unimplemented => OF_THIS_VERSION,
            _ => "posthousectl cluster status",
        };
        Self::new(exit, code, message, deepest_cause(status), fix)
    }

    /// The exit code.
    pub(crate) fn exit_code(&self) -> u8 {
        Exit::of_failure(self.0.exit_code) as u8
    }

    /// The stable code.
    pub(crate) fn code(&self) -> &str {
        &self.0.code
    }

    /// Why it failed.
    pub(crate) fn cause(&self) -> &str {
        &self.0.cause
    }

    /// The error of a file whose content was never seen.
    pub(crate) fn unreadable(path: &std::path::Path, error: &std::io::Error) -> Self {
        let fix = match error.kind() {
            std::io::ErrorKind::PermissionDenied => "check the owner and the mode of the file and its directory",
            _ => "check the name of the file",
        };
        Self::new(Exit::Invalid, code::FILE, format!("{} cannot be read", path.display()), error.to_string(), fix)
    }

    /// Replaces the cause.
    #[must_use]
    pub(crate) fn with_cause(mut self, cause: String) -> Self {
        self.0.cause = cause;
        self
    }

    /// Adds the nearest existing name to the fix.
    #[must_use]
    pub(crate) fn with_suggestion(self, suggestion: Option<&str>) -> Self {
        InputError(self.0).with_suggestion(suggestion).into()
    }

    /// Marks a command that must not be repeated as it is; `fix` is what to do instead.
    #[must_use]
    pub(crate) fn not_to_be_repeated(mut self, fix: &str) -> Self {
        self.0.fix = fix.to_owned();
        self.0.retryable = false;
        self
    }

    /// The error that a node described.
    pub(crate) fn of(problem: Problem) -> Self {
        Self(Box::new(problem))
    }

    /// Replaces the fix.
    #[must_use]
    pub(crate) fn with_fix(self, fix: &str) -> Self {
        InputError(self.0).with_fix(fix).into()
    }

    /// The error of a value in a file; `fix` replaces the fix for the command line.
    #[must_use]
    pub(crate) fn in_file(self, place: &str, fix: &str) -> Self {
        InputError(self.0).in_file(place, fix).into()
    }

    /// Gives the error of a general check the code of its caller.
    #[must_use]
    pub(crate) fn with_code(self, code: &str) -> Self {
        InputError(self.0).with_code(code).into()
    }

    /// The error of one change among several: `progress` says which were made.
    #[must_use]
    pub(crate) fn in_part(mut self, what: &str, progress: &str) -> Self {
        let Problem { message, cause, fix, .. } = &mut *self.0;
        *message = format!("{what}: {message}");
        *cause = format!("{cause}\n{progress}");
        *fix = format!("{fix}\nthen repeat the command: it goes on where it stopped");
        self
    }

    /// The text for the terminal, or the JSON object.
    pub(crate) fn render(&self, format: Format) -> String {
        let Problem { code, message, cause, fix, retryable, .. } = &*self.0;
        if format.is_json() {
            let object = json!({"code": code, "message": message, "cause": cause, "fix": fix, "retryable": retryable});
            return output::escaped(&format!("{object}\n"));
        }
        let mut text = format!("error  {code}  {message}\n");
        for (label, line) in [("Why", cause), ("Fix", fix)] {
            if !line.is_empty() {
                let indented = line.replace('\n', "\n       ");
                let _ = writeln!(text, "{label:<7}{indented}");
            }
        }
        output::printable(&text)
    }
}

/// The innermost cause. The text of the errors around it is only "transport error".
pub(crate) fn deepest_cause(error: &dyn std::error::Error) -> String {
    let mut deepest = error;
    while let Some(source) = deepest.source() {
        deepest = source;
    }
    deepest.to_string()
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use posthouse_proto::PROBLEM_METADATA;
    use prost::Message;

    use super::*;
    use tonic::metadata::MetadataValue;

    fn denied() -> Failure {
        Failure::new(Exit::No, "PH-ALLOW-007", "range is wide", "every host could send", "narrow it")
    }

    #[test]
    fn an_error_has_three_lines() {
        assert_eq!(
            denied().render(Format::Table),
            "error  PH-ALLOW-007  range is wide\nWhy    every host could send\nFix    narrow it\n"
        );
    }

    #[test]
    fn empty_lines_are_left_out() {
        let failure = Failure::new(Exit::Other, "PH-CTL-011", "broken", "", "");
        assert_eq!(failure.render(Format::Table), "error  PH-CTL-011  broken\n");
    }

    #[test]
    fn json_errors_have_five_fields() {
        let value: serde_json::Value = serde_json::from_str(&denied().render(Format::Json)).unwrap();
        assert_eq!(
            value,
            json!({"code": "PH-ALLOW-007", "message": "range is wide", "cause": "every host could send",
                   "fix": "narrow it", "retryable": false})
        );
    }

    #[test]
    fn the_problem_of_a_call_decides_the_exit_code() {
        let problem = Problem { code: "PH-CONN-001".into(), exit_code: 3, ..Problem::default() };
        let mut status = Status::internal("x");
        status.metadata_mut().insert_bin(PROBLEM_METADATA, MetadataValue::from_bytes(&problem.encode_to_vec()));
        let failure = Failure::from_status(&status);
        assert_eq!((failure.exit_code(), failure.code()), (3, "PH-CONN-001"));
    }

    #[test]
    fn without_a_problem_the_grpc_code_decides() {
        for (status, exit) in [
            (Status::unavailable(""), 5),
            (Status::deadline_exceeded(""), 7),
            (Status::not_found(""), 3),
            (Status::permission_denied(""), 4),
            (Status::unauthenticated(""), 4),
            (Status::aborted(""), 6),
            (Status::failed_precondition(""), 6),
            (Status::invalid_argument(""), 8),
            (Status::unknown(""), 9),
        ] {
            assert_eq!(Failure::from_status(&status).exit_code(), exit, "{status:?}");
        }
    }

    #[test]
    fn an_unknown_exit_code_is_nine() {
        let problem = Problem { exit_code: 300, ..Problem::default() };
        assert_eq!(Failure(Box::new(problem)).exit_code(), 9);
    }

    #[test]
    fn control_characters_do_not_reach_the_terminal() {
        let failure = Failure::new(Exit::Other, "PH-CTL-011", "\u{1b}[2Jgone", "", "");
        assert!(!failure.render(Format::Table).contains('\u{1b}'));
    }

    #[test]
    fn only_near_names_are_suggested() {
        let names = ["scanners", "erp", "default"];
        assert_eq!(nearest("scaners", names), Some("scanners"));
        assert_eq!(nearest("Scanners", names), Some("scanners"));
        assert_eq!(nearest("zzz", names), None);
    }
}
