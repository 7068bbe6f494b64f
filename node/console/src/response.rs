//! HTTP responses.

use bytes::Bytes;
use http::StatusCode;
use http::header::{self, HeaderName, HeaderValue};
use http_body_util::combinators::UnsyncBoxBody;
use http_body_util::{BodyExt, Full};

pub(crate) type Response = http::Response<Body>;
pub(crate) type Body = UnsyncBoxBody<Bytes, CutShort>;

/// A body that cannot be finished. The connection is closed.
#[derive(Debug, thiserror::Error)]
#[error("the download was cut short")]
pub struct CutShort;

pub(crate) fn response(status: StatusCode, media_type: &str, body: impl Into<Bytes>) -> Response {
    with_body(status, media_type, Full::new(body.into()).map_err(|never| match never {}).boxed_unsync())
}

pub(crate) fn with_body(status: StatusCode, media_type: &str, body: Body) -> Response {
    let mut response = Response::new(body);
    *response.status_mut() = status;
    set(&mut response, header::CONTENT_TYPE, media_type);
    response
}

pub(crate) fn set(response: &mut Response, name: HeaderName, value: &str) {
    if let Ok(value) = HeaderValue::from_str(value) {
        response.headers_mut().insert(name, value);
    }
}
