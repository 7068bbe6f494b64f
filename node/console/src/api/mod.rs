//! The JSON API: `POST /api/v1/CALL` takes and returns the messages of the admin service. It accepts tokens only, and
//! never a cookie, so that no web page can make a browser use it.

mod mapping;
mod openapi;

use http::request::Parts;
use http::{Method, StatusCode, header};
use hyper::body::Incoming;
use posthouse_proto::TOKEN_PREFIX;
use posthouse_proto::json::JsonCall;
use posthouse_proto::{rpc, v1};

use crate::caller::Caller;
use crate::failure::Failure;
use crate::limits::{in_turn, read};
use crate::response::{Response, response, set};
use crate::shared::Console;
use crate::visit::admin;

/// As for a call by gRPC.
const BODY_BYTES_MAX: usize = 4 << 20;
/// Windows PowerShell reads an answer as Latin-1 unless it names its character set.
const JSON: &str = "application/json; charset=utf-8";
/// Needs no token, because it is the same for every cluster.
const DESCRIPTION: &str = "/api/v1/openapi.json";

pub(crate) async fn answer(
    console: &Console,
    caller: Caller,
    head: &Parts,
    body: Incoming,
) -> Result<Response, Failure> {
    if head.uri.path() == DESCRIPTION && matches!(head.method, Method::GET | Method::HEAD) {
        let text =
            console.shared.api_description.get_or_init(|| openapi::description(console.role_of).to_string().into());
        return Ok(response(StatusCode::OK, JSON, text.clone()));
    }
    let caller = Caller { is_hurried: false, ..caller };
    let field = head.headers.get(header::AUTHORIZATION).and_then(|field| field.to_str().ok()).unwrap_or_default();
    let bearer = field.split_once(' ').filter(|(scheme, _)| scheme.eq_ignore_ascii_case("bearer"));
    let Some(token) = bearer.map(|(_, token)| token.trim()).filter(|token| token.starts_with(TOKEN_PREFIX)) else {
        let cause = "send \"Authorization: Bearer TOKEN\" with a token of posthousectl api-token create";
        return Err(Failure::new(StatusCode::UNAUTHORIZED, "the request has no token", cause));
    };
    // The cheapest call that every role may make: no body of a stranger is read.
    let admin = admin(console, token, caller);
    admin.send(rpc::ListQueueRules, &v1::ListRequest::default()).await?;
    let name = head.uri.path().strip_prefix("/api/v1/").unwrap_or_default();
    let Some(call) = JsonCall::find(name) else {
        let names: Vec<&str> = JsonCall::ALL.iter().map(|call| call.name).collect();
        return Err(Failure::new(
            StatusCode::NOT_FOUND,
            "there is no such call",
            format!("GET {DESCRIPTION} describes the calls; after /api/v1/ comes one of: {}", names.join(", ")),
        ));
    };
    // A `dry_run` in the query would be ignored, and the change would be made.
    if head.method != Method::POST || head.uri.query().is_some() {
        return Err(Failure::new(
            StatusCode::METHOD_NOT_ALLOWED,
            "use POST, without a query",
            "each call is a POST with all its fields in the body",
        ));
    }
    let body = read(body, BODY_BYTES_MAX).await?;
    let json = body.strip_prefix("\u{feff}".as_bytes()).unwrap_or(&body).trim_ascii();
    let message = mapping::normalized(call.request_schema, if json.is_empty() { b"{}" } else { json })
        .and_then(|json| (call.request)(&json))
        .map_err(|error| Failure::invalid(format!("the body is not a request of {name}"), error.to_string()))?;
    let work = async { Ok(admin.send_encoded(call.call, message).await?) };
    let reply = (call.reply)(&in_turn(console, work).await?).map_err(|error| {
        Failure::new(StatusCode::INTERNAL_SERVER_ERROR, "the answer cannot be written", error.to_string())
    })?;
    Ok(response(StatusCode::OK, JSON, reply))
}

pub(crate) fn failure(failure: &Failure) -> Response {
    let mut answer = response(failure.status, JSON, serde_json::to_vec(&failure.problem).unwrap_or_default());
    if failure.status == StatusCode::UNAUTHORIZED {
        set(&mut answer, header::WWW_AUTHENTICATE, "Bearer");
    }
    if failure.status == StatusCode::METHOD_NOT_ALLOWED {
        set(&mut answer, header::ALLOW, "POST");
    }
    answer
}
