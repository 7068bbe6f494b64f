//! What every request passes: the checks of host, origin, session and size, and the headers of the answer.

use bytes::Bytes;
use http::header::{self, HeaderValue};
use http::request::Parts;
use http::{Method, Request, StatusCode};
use hyper::body::{Body, Incoming};
use posthouse_client::time_zone;
use posthouse_policy::state::Task;
use posthouse_proto::v1::{self, visitors_client::VisitorsClient};

use crate::caller::{Arrival, Caller};
use crate::failure::Failure;
use crate::limits::{in_time, in_turn, read, turn};
use crate::params::{FILE_BYTES_MAX, Params, upload_too_large, url};
use crate::response::{Response, response, set, with_body};
use crate::routes::{self, Route};
use crate::shared::Console;
use crate::ui::{assets, frame};
use crate::visit::{self, Answer, Handler, Visit};
use crate::{api, sign_in, submissions, trail};

/// Largest form of a person who is signed in: a pasted list of ranges.
const FORM_BYTES_MAX: usize = 1 << 20;
/// Largest form of anyone else.
const OPEN_FORM_BYTES_MAX: usize = 16 << 10;

const POLICY: &str = "default-src 'none'; script-src 'self'; style-src 'self'; img-src 'self'; connect-src 'self'; \
                      form-action 'self'; frame-ancestors 'none'; base-uri 'none'";

impl Console {
    pub async fn answer(&self, request: Request<Incoming>, arrival: Arrival) -> Response {
        answer(self, request, arrival).await
    }
}

async fn answer(console: &Console, request: Request<Incoming>, arrival: Arrival) -> Response {
    let (head, body) = request.into_parts();
    let is_api = head.uri.path().starts_with("/api/");
    let caller = Caller { address: arrival.client, is_hurried: true, is_for_page: !is_api };
    let answered = match arrival.origin {
        // Balancers check an address, not a name.
        _ if head.uri.path() == "/readyz" => Ok(readiness(console, caller).await),
        None => Err(misdirected(&head)),
        Some(_) if is_api => api::answer(console, caller, &head, body).await,
        Some(origin) => match assets::find(head.uri.path()) {
            Some(asset) => Ok(asset),
            // Unoptimised builds keep several copies of a future on the stack of each caller.
            None => Box::pin(page(console, caller, origin, &head, body)).await,
        },
    };
    let mut response = answered.unwrap_or_else(|failure| match is_api {
        true => api::failure(&failure),
        false => frame::alone(&frame::failure_page(&failure, None)),
    });
    let headers = response.headers_mut();
    headers.insert(header::CONTENT_SECURITY_POLICY, HeaderValue::from_static(POLICY));
    headers.insert(header::X_CONTENT_TYPE_OPTIONS, HeaderValue::from_static("nosniff"));
    // With `no-referrer`, browsers send `Origin: null`.
    headers.insert(header::REFERRER_POLICY, HeaderValue::from_static("same-origin"));
    headers.entry(header::CACHE_CONTROL).or_insert(HeaderValue::from_static("no-store"));
    response
}

/// Whether this node can sign people in.
async fn readiness(console: &Console, caller: Caller) -> Response {
    let request = visit::request(v1::DescribeRequest {}, "", caller);
    let described = VisitorsClient::new(console.transport.clone()).describe(request).await;
    match described.is_ok_and(|visitor| visitor.get_ref().has_leader) {
        true => response(StatusCode::OK, "text/plain", "ready\n"),
        false => response(StatusCode::SERVICE_UNAVAILABLE, "text/plain", "no sign-ins: this node reaches no quorum\n"),
    }
}

fn misdirected(head: &Parts) -> Failure {
    let host = head.headers.get(header::HOST).map(|host| String::from_utf8_lossy(host.as_bytes())).unwrap_or_default();
    let cause = format!(
        "the request came for \"{host:.260}\". If you opened another name or port, a proxy has changed the Host header. \
         Otherwise use a name of the certificate, or: posthousectl settings set console_url=https://HOST:PORT"
    );
    Failure::new(StatusCode::MISDIRECTED_REQUEST, "the console does not have this name", cause)
}

async fn page(
    console: &Console,
    caller: Caller,
    origin: String,
    head: &Parts,
    body: Incoming,
) -> Result<Response, Failure> {
    let (route, handler) = route(head)?;
    let is_post = head.method == Method::POST;
    if is_post && !is_same_origin(head, &origin) {
        let cause = "it was not sent by a page of the console; nothing was changed";
        return Err(Failure::new(StatusCode::FORBIDDEN, "the form is refused", cause));
    }
    let cookies = head.headers.get_all(header::COOKIE).iter().map(|field| String::from_utf8_lossy(field.as_bytes()));
    let cookies = cookies.collect::<Vec<_>>().join(";");
    let secret = sign_in::cookie(&cookies, &origin, sign_in::SESSION).to_owned();
    let described = visit::request(v1::DescribeRequest {}, &secret, caller);
    let visitor = VisitorsClient::new(console.transport.clone()).describe(described).await?.into_inner();
    let is_signed_in = !visitor.user.is_empty();
    if route.role.is_some() && !is_signed_in {
        let next = head.uri.path_and_query().filter(|next| !is_post && *next != "/").map_or("", |next| next.as_str());
        return Ok(redirect(&url("/sign-in", &[("next", next)]), None));
    }
    let boundary =
        head.headers.get(header::CONTENT_TYPE).and_then(|kind| multer::parse_boundary(kind.to_str().ok()?).ok());
    let is_upload = is_post && boundary.is_some() && visit::role(&visitor.role) >= Some(Task::Administer.role());
    let _turn = if is_upload { Some(turn(&console.shared.uploads).await?) } else { None };
    let bytes_max = match is_signed_in {
        // The review sends the files again, in base64.
        true if is_upload => FILE_BYTES_MAX * 3 / 2,
        true => FORM_BYTES_MAX,
        false => OPEN_FORM_BYTES_MAX,
    };
    let params = match boundary {
        _ if !is_post => Params::parse(head.uri.query().unwrap_or_default().as_bytes()),
        Some(_) if is_upload && body.size_hint().lower() > bytes_max as u64 => return Err(upload_too_large()),
        Some(boundary) => Params::parse_upload(read(body, bytes_max).await?, boundary).await?,
        None => Params::parse(&read(body, bytes_max).await?),
    };
    let path = route.path.to_owned();
    let visit = Visit {
        console: console.clone(),
        caller,
        secret,
        origin,
        cookies,
        visitor,
        path,
        params,
        is_post,
        change: None,
        addresses: &routes::ADDRESSES,
    };
    if route.role.is_none() {
        // Strangers take none of the turns.
        return Ok(respond(in_time(submissions::answer(&visit, handler)).await?, frame::alone));
    }
    time_zone::set(jiff::tz::TimeZone::get(&visit.visitor.time_zone).unwrap_or(jiff::tz::TimeZone::UTC));
    let (answer, devices) = in_turn(console, async {
        let shared = &console.shared.refused_devices;
        let devices = async {
            if let Some(kept) = shared.for_badge().await { Some(kept) } else { visit.refused_devices().await.ok() }
        };
        let (answer, devices, _) = tokio::join!(submissions::answer(&visit, handler), devices, visit.progress());
        // The page may have got newer figures.
        Ok((answer, shared.for_badge().await.or(devices)))
    })
    .await?;
    if let Some(entry) = trail::entry(&visit, route.search, &answer) {
        trail::record(&visit, entry).await?;
    }
    let answer = answer.unwrap_or_else(|failure| Answer::Page(frame::failure_page(&failure, route.section)));
    let refused = devices.and_then(|devices| Some(devices.totals.as_ref()?.refused)).unwrap_or(0);
    let setup = visit.progress().await;
    Ok(respond(answer, |page| frame::framed(&visit, route.section, refused, setup, page)))
}

fn route(head: &Parts) -> Result<(Route, Handler<Answer>), Failure> {
    let Some(route) = routes::all().find(|route| route.path == head.uri.path()) else {
        return Err(Failure::new(StatusCode::NOT_FOUND, "there is no such page", "the address may be incomplete"));
    };
    let handler = match head.method {
        Method::GET | Method::HEAD => route.get,
        Method::POST => route.post,
        _ => None,
    };
    let cause = || format!("it does not answer {}", head.method);
    let refused = || Failure::new(StatusCode::METHOD_NOT_ALLOWED, "this page cannot be opened so", cause());
    Ok((route, handler.ok_or_else(refused)?))
}

/// `same-site` is not enough: the web page of a printer is in the same site.
fn is_same_origin(head: &Parts, origin: &str) -> bool {
    match (head.headers.get("sec-fetch-site"), head.headers.get(header::ORIGIN)) {
        (Some(site), _) => site == "same-origin",
        (None, Some(sent)) => sent.as_bytes().eq_ignore_ascii_case(origin.as_bytes()),
        (None, None) => false,
    }
}

fn respond(answer: Answer, render: impl FnOnce(&visit::Page) -> Response) -> Response {
    match answer {
        Answer::Page(page) => render(&page),
        Answer::PageWithCookie(page, cookie) => {
            let mut response = render(&page);
            set(&mut response, header::SET_COOKIE, &cookie);
            response
        }
        Answer::Redirect(to, cookie) => redirect(&to, cookie.as_deref()),
        Answer::File { name, media_type, bytes } => attachment(name, response(StatusCode::OK, media_type, bytes)),
        Answer::Csv { name, body } => attachment(name, with_body(StatusCode::OK, "text/csv; charset=utf-8", body)),
    }
}

fn attachment(name: &str, mut file: Response) -> Response {
    set(&mut file, header::CONTENT_DISPOSITION, &format!("attachment; filename=\"{name}\""));
    file
}

fn redirect(to: &str, cookie: Option<&str>) -> Response {
    let mut answer = response(StatusCode::SEE_OTHER, "text/plain", Bytes::new());
    set(&mut answer, header::LOCATION, to);
    if let Some(cookie) = cookie {
        set(&mut answer, header::SET_COOKIE, cookie);
    }
    answer
}
