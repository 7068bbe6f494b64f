//! Serves `/livez`, `/readyz` and `/metrics` on nodes and fronts, and `/ok-to-stop` and `/safe-to-destroy` on nodes.
//! Monitoring reads the status code; `?verbose` adds text. `/livez` only shows that the process answers, because a lost
//! quorum must not make a supervisor restart nodes.

use std::convert::Infallible;
use std::sync::Arc;
use std::time::Duration;

use http::{Method, Request, Response, StatusCode};
use http_body_util::Full;
use hyper::body::{Bytes, Incoming};
use hyper::server::conn::http1;
use hyper::service::service_fn;
use hyper_util::rt::{TokioIo, TokioTimer};
use metrics_exporter_prometheus::PrometheusHandle;
use posthouse_core::accept::{ConnectionLimit, HasManyClients};
use posthouse_core::telemetry::{READY, render_metrics};
use posthouse_runtime::shutdown::Scope;
use posthouse_runtime::system::TcpListener;

use crate::context::ContextSlot;

/// Connections at once; monitoring needs a handful.
const CONNECTIONS_MAX: usize = 64;
/// Longest life of a connection; a scrape takes milliseconds.
const CONNECTION_TIMEOUT: Duration = Duration::from_secs(30);
/// Time limit for a request's header.
const HEADER_TIMEOUT: Duration = Duration::from_secs(5);

#[derive(Clone)]
pub struct Pages {
    /// Renders `/metrics`.
    pub metrics: PrometheusHandle,
    /// Whether the process is ready, and the text of all checks. The argument: only for `?serving`.
    pub readiness: Arc<dyn Fn(bool) -> (bool, String) + Send + Sync>,
    /// The member that answers whether it may stop. `None` on a front.
    pub member: Option<ContextSlot>,
    /// Is told of each request for `/livez`.
    pub on_liveness_check: Arc<dyn Fn() + Send + Sync>,
    /// Updates gauges before they are rendered.
    pub before_metrics: Arc<dyn Fn() + Send + Sync>,
    /// The addresses whose connections are not counted together.
    pub has_many_clients: HasManyClients,
}

/// Accepts connections until `accepting` ends. Open ones then get one more answer, at most until `scope` ends.
pub fn serve(listener: TcpListener, pages: Pages, accepting: &Scope, scope: &Scope) {
    let (tasks, until) = (scope.clone(), accepting.clone());
    accepting.spawn_until_ended(async move {
        let connections = ConnectionLimit::new(CONNECTIONS_MAX, Arc::clone(&pages.has_many_clients));
        loop {
            let Ok((stream, peer)) = listener.accept().await else {
                tokio::time::sleep(Duration::from_millis(100)).await;
                continue;
            };
            let mut place = connections.admit(peer.ip());
            let (pages, until) = (pages.clone(), until.clone());
            tasks.spawn_until_ended(async move {
                let service = service_fn(move |request| {
                    let (pages, until) = (pages.clone(), until.clone());
                    async move {
                        let mut answer = answer(&pages, request).await;
                        if until.is_ended() {
                            // The next request must reach the process that accepts now.
                            let close = http::HeaderValue::from_static("close");
                            answer.headers_mut().insert(http::header::CONNECTION, close);
                        }
                        Ok::<_, Infallible>(answer)
                    }
                });
                let mut http = http1::Builder::new();
                http.timer(TokioTimer::new()).header_read_timeout(HEADER_TIMEOUT);
                let connection = http.serve_connection(TokioIo::new(stream), service);
                // Errors only mean that the client has left.
                let _ = place.run(tokio::time::timeout(CONNECTION_TIMEOUT, connection)).await;
            });
        }
    });
}

async fn answer(pages: &Pages, request: Request<Incoming>) -> Response<Full<Bytes>> {
    let http::request::Parts { method, uri, .. } = request.into_parts().0;
    if method != Method::GET && method != Method::HEAD {
        return page(StatusCode::METHOD_NOT_ALLOWED, "only GET\n".to_owned());
    }
    let has = |flag| uri.query().is_some_and(|query| query.split('&').any(|word| word.starts_with(flag)));
    let verbose = has("verbose");
    match uri.path() {
        "/livez" => {
            (pages.on_liveness_check)();
            page(StatusCode::OK, if verbose { "[+]process ok\nlivez check passed\n" } else { "ok\n" }.to_owned())
        }
        "/readyz" => {
            let (ready, text) = (pages.readiness)(has("serving"));
            let status = if ready { StatusCode::OK } else { StatusCode::SERVICE_UNAVAILABLE };
            match (verbose, ready) {
                (true, _) | (_, false) => page(status, text),
                (false, true) => page(status, "ok\n".to_owned()),
            }
        }
        "/metrics" => {
            (pages.before_metrics)();
            metrics::gauge!(READY).set(f64::from(u8::from((pages.readiness)(false).0)));
            page(StatusCode::OK, render_metrics(&pages.metrics))
        }
        path @ ("/ok-to-stop" | "/safe-to-destroy") if pages.member.is_some() => {
            let (is_safe, text) = match pages.member.as_ref().and_then(|slot| slot.get()) {
                Some(member) => member.safety_page(path == "/safe-to-destroy").await,
                None => (false, "no\nthis node runs no member of a cluster\n".to_owned()),
            };
            page(if is_safe { StatusCode::OK } else { StatusCode::SERVICE_UNAVAILABLE }, text)
        }
        _ if pages.member.is_some() => page(
            StatusCode::NOT_FOUND,
            "there are /livez, /readyz, /ok-to-stop, /safe-to-destroy and /metrics\n".to_owned(),
        ),
        _ => page(StatusCode::NOT_FOUND, "there are /livez, /readyz and /metrics\n".to_owned()),
    }
}

fn page(status: StatusCode, text: String) -> Response<Full<Bytes>> {
    let mut response = Response::new(Full::new(Bytes::from(text)));
    *response.status_mut() = status;
    let kind = http::HeaderValue::from_static("text/plain; version=0.0.4; charset=utf-8");
    response.headers_mut().insert(http::header::CONTENT_TYPE, kind);
    response
}
