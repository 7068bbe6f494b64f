//! Another member, as the callee of the service for copies.

use std::time::Duration;

use posthouse_proto::v1::FindMessagesRequest;
use posthouse_proto::v1::shadow_client::ShadowClient;
use posthouse_storage::spool::SpoolError;

use super::Shared;
use super::wire::MESSAGE_BYTES_MAX;
use crate::member_calls::MemberChannel;

/// Time in which a member that works answers a question without content.
pub(super) const ANSWER_MAX: Duration = Duration::from_secs(1);

/// A member, on a connection of its own.
#[derive(Clone)]
pub(super) struct Peer {
    pub(super) id: u64,
    pub(super) name: String,
    pub(super) client: ShadowClient<MemberChannel>,
}

/// Why work with another member ended early. It is tried again.
#[derive(Debug, thiserror::Error)]
pub(super) enum CallError {
    #[error(transparent)]
    Spool(#[from] SpoolError),
    #[error("{0}")]
    Call(#[from] tonic::Status),
    #[error("no answer in time")]
    Timeout,
    #[error("the other node is not ready")]
    NotReady,
}

/// Waits for a call, at most `time_max`.
pub(super) async fn within<T>(
    time_max: Duration,
    call: impl Future<Output = Result<T, tonic::Status>>,
) -> Result<T, CallError> {
    Ok(tokio::time::timeout(time_max, call).await.map_err(|_| CallError::Timeout)??)
}

impl Shared {
    /// `None` if it is no member.
    pub(super) fn peer(&self, id: u64) -> Option<Peer> {
        let view = self.deps.raft.current_view();
        let member = &view.state.members.get(&id)?.value;
        let channel = self.deps.dialer.own_channel(&member.rpc_address, &member.name);
        let client = ShadowClient::new(self.deps.raft.calls().channel(channel, Some(id)))
            .max_decoding_message_size(MESSAGE_BYTES_MAX)
            .max_encoding_message_size(MESSAGE_BYTES_MAX);
        Some(Peer { id, name: member.name.clone(), client })
    }

    /// Whether a member answers now, and its disk works.
    pub(super) async fn is_answering(&self, id: u64) -> bool {
        let Some(mut peer) = self.peer(id) else { return false };
        within(ANSWER_MAX, peer.client.find_messages(FindMessagesRequest::default())).await.is_ok()
    }

    /// Whether a member answers now, and has room for so many bytes of copies.
    pub(super) async fn has_room_for(&self, id: u64, bytes: u64) -> bool {
        let Some(mut peer) = self.peer(id) else { return false };
        let request = FindMessagesRequest { room_for_bytes: bytes, ..Default::default() };
        within(ANSWER_MAX, peer.client.find_messages(request)).await.is_ok_and(|reply| reply.get_ref().has_room)
    }
}
