//! Finds refusals of clients on all nodes.

use std::sync::Arc;

use posthouse_core::records::refusals::{Refusal, RefusalFilter};
use posthouse_proto::v1;
use posthouse_runtime::clock::{now_ms, rfc3339};
use posthouse_runtime::search_words::SearchWords;
use posthouse_storage::journal::{DAY_MS, Kind};
use tonic::Status;

use super::page::Page;
use super::reading::Reading;
use crate::context::Context;
use crate::input::{addresses, limit, source};
use crate::words;

/// The newest refusals of all nodes that match, newest first.
pub(crate) async fn list(
    context: &Arc<Context>,
    request: v1::ListRefusalsRequest,
) -> Result<v1::ListRefusalsReply, Status> {
    let page = Page::parse(&request.after, limit(request.limit))?;
    let (limit, until_ms) = (page.to_read(), page.until_ms().or(request.until_ms));
    let (sender, recipient) = addresses(&request.sender, &request.recipient)?;
    let filter = RefusalFilter {
        node: request.this_node_only.then(|| context.node_name.clone()),
        sender,
        recipient,
        client: source(&request.client_ip)?.map(|range| (range.first(), range.last())),
        session_id: request.session_id.trim_matches(['[', ']']).to_owned(),
        user: request.user.clone(),
        connector: request.connector.clone(),
        words: SearchWords::parse(&request.text),
        since_ms: request.since_ms.unwrap_or_else(|| now_ms().saturating_sub(DAY_MS)),
        until_ms,
        limit,
    };
    let period = filter.since_ms..filter.until_ms.unwrap_or(i64::MAX);
    let mut reading = Reading::begin(context, request.this_node_only).await;
    let found = reading.read(move |store| filter.search(store)).await;
    let mut refusals: Vec<_> = found.into_iter().map(|(node, refusal)| refusal_out(&node, refusal)).collect();
    refusals.sort_by(|a, b| b.time.cmp(&a.time));
    let next = page.cut(&mut refusals, |refusal| &refusal.time);
    let v1::UsageScope { unreachable, gaps, .. } = reading.scope(&[Kind::REFUSAL], &period);
    Ok(v1::ListRefusalsReply { refusals, unreachable, gaps, is_cut: !next.is_empty(), next })
}

pub(super) fn refusal_out(node: &str, refusal: Refusal) -> v1::Refusal {
    v1::Refusal {
        time: rfc3339(refusal.at_ms),
        node: node.to_owned(),
        kind: words::refusal_kind(refusal.kind).into(),
        client_ip: refusal.source.to_string(),
        session_id: refusal.session_id,
        port: refusal.port.into(),
        connector: refusal.connector,
        front: refusal.front,
        helo: refusal.helo,
        user: refusal.user,
        sender: refusal.sender,
        recipient: refusal.recipient,
        reply: refusal.reply,
        cause: refusal.cause,
        left_out: refusal.left_out,
        is_tls: refusal.is_tls,
        needs: refusal.needs.map(|exception| exception.to_string()).unwrap_or_default(),
    }
}
