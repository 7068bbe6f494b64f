//! Why a request failed: a problem of the admin service, or one like it, with its HTTP status.

use http::StatusCode;
use posthouse_client::InputError;
use posthouse_proto::problem::{Exit, carried, code};
use posthouse_proto::v1::Problem;

#[derive(Clone, Debug)]
pub(crate) struct Failure {
    pub(crate) status: StatusCode,
    pub(crate) problem: Box<Problem>,
}

impl Failure {
    /// A request that is refused before the service is asked.
    pub(crate) fn new(status: StatusCode, message: impl Into<String>, cause: impl Into<String>) -> Self {
        let exit = match status {
            StatusCode::UNAUTHORIZED | StatusCode::FORBIDDEN => Exit::NotPermitted,
            StatusCode::NOT_FOUND => Exit::NotFound,
            StatusCode::SERVICE_UNAVAILABLE => Exit::Unreachable,
            StatusCode::GATEWAY_TIMEOUT => Exit::TimedOut,
            StatusCode::INTERNAL_SERVER_ERROR => Exit::Other,
            _ => Exit::Invalid,
        };
        let (code, message, cause) = (code::HTTP.to_owned(), message.into(), cause.into());
        let problem = Problem {
            code,
            message,
            cause,
            retryable: exit == Exit::Unreachable,
            exit_code: exit as u32,
            ..Problem::default()
        };
        Self { status, problem: Box::new(problem) }
    }

    pub(crate) fn invalid(message: impl Into<String>, cause: impl Into<String>) -> Self {
        Self::new(StatusCode::BAD_REQUEST, message, cause)
    }

    pub(crate) fn not_found(noun: &str, name: &str) -> Self {
        Self::new(StatusCode::NOT_FOUND, format!("there is no {noun} \"{name}\""), "it may have been removed")
    }

    pub(crate) fn needs_new_sign_in(&self) -> bool {
        self.problem.code == "PH-AUTH-012"
    }

    /// Whether the object has another revision than the change was made for.
    pub(crate) fn is_about_revision(&self) -> bool {
        self.problem.code == "PH-REV-001"
    }

    pub(crate) fn of(problem: Box<Problem>) -> Self {
        let status = match Exit::of_failure(problem.exit_code) {
            _ if problem.code == code::TOO_MANY_SIGN_INS => StatusCode::TOO_MANY_REQUESTS,
            _ if problem.code == code::NO_ADMINISTRATOR => StatusCode::UNAUTHORIZED,
            Exit::No => StatusCode::UNPROCESSABLE_ENTITY,
            Exit::Usage | Exit::Invalid => StatusCode::BAD_REQUEST,
            Exit::NotFound => StatusCode::NOT_FOUND,
            Exit::NotPermitted => StatusCode::FORBIDDEN,
            Exit::Unreachable => StatusCode::SERVICE_UNAVAILABLE,
            Exit::Conflict => StatusCode::CONFLICT,
            Exit::TimedOut => StatusCode::GATEWAY_TIMEOUT,
            Exit::Done | Exit::Other => StatusCode::INTERNAL_SERVER_ERROR,
        };
        Self { status, problem }
    }
}

impl From<tonic::Status> for Failure {
    fn from(status: tonic::Status) -> Self {
        let unnamed =
            || Self::new(StatusCode::INTERNAL_SERVER_ERROR, "the node did not answer the call", status.message());
        carried(&status).map_or_else(unnamed, |problem| Self::of(Box::new(problem)))
    }
}

impl From<InputError> for Failure {
    fn from(error: InputError) -> Self {
        Self::of(error.0)
    }
}
