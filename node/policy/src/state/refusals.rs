//! Builds the refusals of changes: a stable code, what failed, why, and how to fix it.

use super::{Refusal, RefusalKind};
use crate::advice::{CommandLine, command};

fn refusal(kind: RefusalKind, code: &str, message: String, cause: String, fix: impl Into<String>) -> Refusal {
    Refusal { kind, code: code.to_owned(), message, cause, fix: fix.into() }
}

/// `list` has the words after `posthousectl` that show the objects of this kind.
pub(super) fn not_found(code: &str, noun: &str, name: &str, list: &'static str) -> Refusal {
    missing_from(code, noun, name, &command!("posthousectl").words(list))
}

pub(super) fn missing_from(code: &str, noun: &str, name: &str, list: &CommandLine) -> Refusal {
    refusal(
        RefusalKind::NotFound,
        code,
        format!("{noun} \"{name}\" not found"),
        format!("the cluster has no {noun} of that name"),
        list.to_string(),
    )
}

pub(super) fn exists(code: &str, noun: &str, name: &str, revision: u64, set: &CommandLine) -> Refusal {
    refusal(
        RefusalKind::Conflict,
        code,
        format!("{noun} \"{name}\" exists"),
        format!("it was last changed by revision {revision}"),
        format!("change it with: {set}"),
    )
}

pub(super) fn revision_moved(noun: &str, name: &str, wanted: u64, actual: Option<u64>) -> Refusal {
    let cause = match actual {
        Some(actual) => format!("it was changed in the meantime: it is at revision {actual}, not {wanted}"),
        None => format!("it does not exist, so it has no revision {wanted}"),
    };
    refusal(
        RefusalKind::Conflict,
        "PH-REV-001",
        format!("{noun} \"{name}\" has changed"),
        cause,
        "read it again and repeat the change with the new revision",
    )
}

pub(super) fn invalid(code: &str, message: impl Into<String>, cause: impl ToString, fix: &str) -> Refusal {
    refusal(RefusalKind::Invalid, code, message.into(), cause.to_string(), fix)
}

pub(super) fn denied(code: &str, message: impl Into<String>, cause: impl ToString, fix: impl Into<String>) -> Refusal {
    refusal(RefusalKind::Denied, code, message.into(), cause.to_string(), fix)
}

/// A node proposed a change of copies by a state that is not the newest.
pub(super) fn outdated(cause: impl ToString) -> Refusal {
    refusal(
        RefusalKind::Conflict,
        "PH-SHADOW-001",
        "the copies of a node's messages have changed".to_owned(),
        cause.to_string(),
        "nothing: nodes propose it again if it is still needed",
    )
}

pub(super) fn uninitialised() -> Refusal {
    invalid("PH-RAFT-004", "this cluster has no state yet", "cluster init was not run", "posthousectl cluster init")
}

pub(super) fn token_refused(cause: &str) -> Refusal {
    denied(
        "PH-JOIN-001",
        "the join token is refused",
        cause,
        "create a new one on a member: posthousectl cluster join-token create",
    )
}
