//! `XCLIENT` from a listed peer: the connector and its limits are chosen again for the client's address. A login that
//! the peer names is logged and grants no right.

use std::net::SocketAddr;
use std::sync::Arc;

use metrics::counter;
use posthouse_policy::connector::Match;
use posthouse_runtime::clock::now_ms;
use posthouse_smtp::mail::{Reply, reply};
use posthouse_smtp::smtp::Xclient;

use super::Shared;
use super::listener::choose_connector;
use super::metrics_names::{XCLIENTS, count_limit};
use super::opening::Opened;
use crate::counts::OpenCount;

/// The connection of the client, counted against the limits of its address.
pub(super) struct Reopened {
    pub(super) opened: Opened,
    pub(super) counted: OpenCount,
}

/// Chooses the connector for the client named in `XCLIENT`.
///
/// # Errors
/// The reply to the peer before the connection is closed.
pub(super) async fn reopen(shared: &Arc<Shared>, opened: &Opened, said: &Xclient) -> Result<Reopened, Reply> {
    let source = said.addr.unwrap_or(opened.source);
    let local = SocketAddr::new(
        said.dest_addr.unwrap_or_else(|| opened.local.ip()),
        said.dest_port.unwrap_or_else(|| opened.local.port()),
    );
    let found = choose_connector(&shared.view(), local, source);
    let Some(Match { connector, range, expired }) = found else {
        counter!(XCLIENTS, "result" => "no_connector").increment(1);
        return Err(reply::service_not_available());
    };
    shared.options.usages.count_connection(&connector.name, range, now_ms());
    let counted = shared.options.counts.open_again(&connector, source).await.map_err(|limit| {
        counter!(XCLIENTS, "result" => "limit").increment(1);
        count_limit(&connector.name, limit.reason());
        limit.reply()
    })?;
    counter!(XCLIENTS, "result" => "ok").increment(1);
    tracing::debug!(
        session.id = %opened.session_id,
        source.addr = %source,
        xclient.peer = %opened.source,
        xclient.name = said.name.as_deref().unwrap_or_default(),
        xclient.login = said.login.as_deref().unwrap_or_default(),
        connector = %connector.name,
        range = %range,
        expired,
        "session opened by XCLIENT"
    );
    let taken = shared.counters.taken_by(&connector.name);
    let opened = Opened {
        connector,
        range,
        expired,
        local,
        source,
        source_port: said.port.unwrap_or(opened.source_port),
        peer: opened.peer,
        front: opened.front.clone(),
        signed: opened.signed,
        session_id: opened.session_id.clone(),
        implicit_tls: opened.implicit_tls,
        is_fresh: opened.is_fresh,
        taken,
    };
    Ok(Reopened { opened, counted })
}
