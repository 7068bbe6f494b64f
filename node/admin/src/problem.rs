//! Errors for administrators: what failed, why, the fix, and a stable code. A failed call carries them in its metadata.

use posthouse_core::raft::ProposeError;
use posthouse_policy::state::{Refusal, RefusalKind};
use posthouse_proto::PROBLEM_METADATA;
pub use posthouse_proto::problem::carried;
use posthouse_proto::problem::{Exit, code};
use posthouse_proto::v1::Problem;
use prost::Message;
use tonic::metadata::MetadataValue;
use tonic::{Code, Status};

pub(super) fn problem(exit: Exit, code: &str, message: impl ToString, cause: impl ToString, fix: &str) -> Problem {
    Problem {
        code: code.to_owned(),
        message: message.to_string(),
        cause: cause.to_string(),
        fix: fix.to_owned(),
        retryable: matches!(exit, Exit::Unreachable | Exit::TimedOut),
        exit_code: exit as u32,
    }
}

/// Rejects a call with the exit code and the fix that the shared table has for `code`.
pub(super) fn reject(code: &str, message: impl ToString, cause: impl ToString) -> Status {
    let (exit, fix) = posthouse_proto::problem::find(code).map_or((Exit::Other, ""), |known| (known.exit, known.fix));
    // The table has sentences; errors use phrases without a capital and full stop.
    let mut fix = fix.trim_end_matches('.').to_owned();
    if fix.chars().nth(1).is_some_and(char::is_lowercase) {
        fix[..1].make_ascii_lowercase();
    }
    status(problem(exit, code, message, cause, &fix))
}

pub(super) fn not_found(code: &str, noun: &str, name: &str) -> Status {
    reject(code, format!("{noun} \"{name}\" not found"), format!("the cluster has no {noun} with this name"))
}

pub(super) fn invalid(code: &str, message: impl ToString, cause: impl ToString, fix: &str) -> Status {
    status(problem(Exit::Invalid, code, message, cause, fix))
}

pub(super) fn status(problem: Problem) -> Status {
    let code = match Exit::of_failure(problem.exit_code) {
        Exit::NotFound => Code::NotFound,
        Exit::NotPermitted => Code::PermissionDenied,
        Exit::Unreachable => Code::Unavailable,
        Exit::Conflict => Code::Aborted,
        Exit::TimedOut => Code::DeadlineExceeded,
        Exit::Usage | Exit::Invalid => Code::InvalidArgument,
        Exit::No => Code::FailedPrecondition,
        Exit::Done | Exit::Other => Code::Internal,
    };
    let mut status = Status::new(code, problem.message.clone());
    status.metadata_mut().insert_bin(PROBLEM_METADATA, MetadataValue::from_bytes(&problem.encode_to_vec()));
    status
}

/// The error that another node answered with; `None` if it did not answer.
pub(super) fn said(status: &Status) -> Option<String> {
    if let Some(Problem { message, cause, .. }) = carried(status) {
        return Some(format!("{message}: {cause}"));
    }
    // A transport error has a source; an answer has none.
    let is_said = std::error::Error::source(status).is_none() && !status.message().is_empty();
    is_said.then(|| status.message().to_owned())
}

/// Converts a refusal by the replicated state.
pub(super) fn refused(refusal: Refusal) -> Status {
    let exit_code = match refusal.kind {
        RefusalKind::NotFound => Exit::NotFound,
        RefusalKind::Conflict => Exit::Conflict,
        RefusalKind::Invalid => Exit::Invalid,
        RefusalKind::Denied => Exit::No,
    };
    status(problem(exit_code, &refusal.code, refusal.message, refusal.cause, &refusal.fix))
}

/// Converts the failure to commit a change.
pub(super) fn not_committed(error: &ProposeError) -> Status {
    match error {
        ProposeError::NoLeader => reject(
            code::NO_LEADER,
            "the change was not made, because the cluster has no leader",
            "this node cannot reach a majority of the voters; by default, new messages are still accepted and delivered",
        ),
        // With this code, clients and machines that join go on to the next member.
        ProposeError::Stopped(_) => status(problem(
            Exit::Unreachable,
            code::NO_LEADER,
            "the change was not made, because this node no longer takes part in the cluster",
            error.to_string(),
            "repeat the command on another node; posthousectl status says what this node needs",
        )),
        ProposeError::Timeout => reject(
            "PH-RAFT-002",
            "the cluster did not confirm the change in time; it may still be made",
            "the leader did not answer before the deadline",
        ),
        ProposeError::Level { .. } => {
            reject(code::LEVEL, "this needs all nodes to be upgraded, and the upgrade to be finished", error)
        }
        other => reject("PH-RAFT-003", "the change was not made", other),
    }
}

/// An error in this program or on this machine.
pub(super) fn internal(what: &str, cause: impl ToString) -> Status {
    reject(code::INTERNAL, what, cause)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_rejection_has_the_exit_code_and_fix_of_the_table() {
        let status = not_found(code::CONNECTOR_NOT_FOUND, "connector", "fax");
        let bytes = status.metadata().get_bin(PROBLEM_METADATA).and_then(|bytes| bytes.to_bytes().ok());
        let problem = bytes.and_then(|bytes| Problem::decode(bytes).ok()).unwrap_or_default();
        assert_eq!((status.code(), problem.exit_code), (Code::NotFound, 3));
        assert_eq!(
            (problem.message.as_str(), problem.fix.as_str()),
            ("connector \"fax\" not found", "posthousectl connector list")
        );
        let problem = reject("PH-ALLOW-003", "", "");
        assert_eq!(problem.code(), Code::InvalidArgument);
    }
}
