//! Finds other nodes that run at the address of a member. Their certificates are not verified, so they only choose words.

use std::time::Duration;

use futures_util::future::join_all;
use posthouse_core::member_calls::is_refused_by_other_lineage;
use posthouse_core::pki::{PeerIdentity, certificate_cluster_id, certificate_identity, public_key_sha256};
use posthouse_core::tls::shown_certificate;
use posthouse_policy::state::Member;
use posthouse_proto::v1;
use posthouse_proto::v1::peer_client::PeerClient;

use super::member_status::call_member;
use super::others;
use crate::context::Context;

/// Time limit for the handshake with a node that has just refused a call.
const HANDSHAKE_TIMEOUT: Duration = Duration::from_millis(800);

/// A cluster's id is a UUID.
const CLUSTER_ID_CHARS: usize = 36;

/// What runs at a member's address in place of the member.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Stranger {
    /// With the id of its cluster. Another rebuild of this cluster has the same id.
    OtherCluster(String),
    OtherDisk,
}

/// Asks a member for its status. If the call fails, looks at who is there.
pub(crate) async fn ask(context: &Context, member: &Member) -> (Option<v1::MemberStatusReply>, Option<Stranger>) {
    match call_member(context, member).await {
        Some(Ok(answer)) => (Some(answer), None),
        Some(Err(_)) => (None, identify(context, member).await),
        None => (None, None),
    }
}

/// Whether a stranger runs at the address of some member.
pub(crate) async fn exist(context: &Context) -> bool {
    let members = others(context);
    join_all(members.iter().map(|member| ask(context, member))).await.iter().any(|(_, stranger)| stranger.is_some())
}

async fn identify(context: &Context, member: &Member) -> Option<Stranger> {
    let der = tokio::time::timeout(HANDSHAKE_TIMEOUT, shown_certificate(&member.rpc_address)).await.ok()??;
    let is_id = |id: &String| id.len() == CLUSTER_ID_CHARS && id.chars().all(|c| c.is_ascii_hexdigit() || c == '-');
    let cluster_id = certificate_cluster_id(&der).filter(is_id)?;
    let PeerIdentity::Node { name } = certificate_identity(&der, &cluster_id) else { return None };
    if cluster_id != context.view().state.facts.as_ref()?.id || has_other_lineage(context, member).await {
        return Some(Stranger::OtherCluster(cluster_id));
    }
    (name == member.name && !member.has_key(&public_key_sha256(&der))).then_some(Stranger::OtherDisk)
}

async fn has_other_lineage(context: &Context, member: &Member) -> bool {
    let channel = context.raft.calls().channel(context.dialer.channel(&member.rpc_address, ""), None);
    let mut client = PeerClient::new(channel);
    let call = client.member_status(v1::MemberStatusRequest::default());
    let answer = tokio::time::timeout(HANDSHAKE_TIMEOUT, call).await;
    matches!(answer, Ok(Err(refusal)) if is_refused_by_other_lineage(&refusal))
}
