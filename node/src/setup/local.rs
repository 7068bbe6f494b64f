//! Calls to the node and front of this machine, over their local sockets.

use std::path::PathBuf;
use std::time::Duration;

use hyper_util::rt::TokioIo;
use posthouse_client::virtual_ips::{self, served_in};
use posthouse_policy::state::{SETUP_REASON, VirtualIp};
use posthouse_proto::rpc::{self, AdminClient};
use posthouse_proto::v1::{self, local_client::LocalClient};
use posthouse_proto::words::LocalState;
use tokio::net::UnixStream;
use tonic::transport::{Channel, Endpoint};

use super::error::{Obstacle, Result};
use super::system::wait_for;

/// Longer than a node waits for a leader and then for its vote.
const CALL_TIMEOUT: Duration = Duration::from_secs(120);
/// How long a node or front may take to join by itself, and a cluster to elect a leader.
pub(super) const JOIN_TIMEOUT: Duration = Duration::from_secs(45);

/// A node or front of this machine.
pub(super) struct Process {
    pub local: LocalClient<Channel>,
    /// Only a node serves it.
    pub admin: AdminClient,
}

impl Process {
    pub(super) fn at(socket: PathBuf) -> Self {
        let channel = channel(socket, CALL_TIMEOUT);
        Self { local: LocalClient::new(channel.clone()), admin: AdminClient::new(channel) }
    }

    pub(super) async fn local_status(&mut self) -> Result<v1::LocalStatusReply> {
        Ok(self.local.local_status(v1::LocalStatusRequest::default()).await?.into_inner())
    }

    pub(super) async fn wait_until_member(&mut self) -> Result<v1::LocalStatusReply> {
        wait_for(JOIN_TIMEOUT, async || {
            let status = self.local_status().await?;
            if status.state() == LocalState::Member {
                return Ok(status);
            }
            let what = format!("{} {} is not in the cluster", status.kind, status.name);
            Err(Obstacle::new(what, format!("{}\n{}", status.reason, status.next_step), "see docs/join.md").into())
        })
        .await
    }

    pub(super) async fn status(&mut self) -> Result<v1::ClusterStatusReply> {
        Ok(self.admin.send(rpc::ClusterStatus, &v1::ClusterStatusRequest::default()).await?)
    }

    pub(super) async fn fronts(&mut self) -> Result<Vec<v1::Front>> {
        Ok(self.admin.send(rpc::ListFronts, &v1::ListRequest::default()).await?.fronts)
    }

    pub(super) async fn setting(&mut self, key: &str) -> Result<String> {
        let settings = self.admin.send(rpc::ListSettings, &v1::ListRequest::default()).await?.settings;
        Ok(settings.into_iter().find(|setting| setting.key == key).map(|setting| setting.value).unwrap_or_default())
    }

    pub(super) async fn set(&mut self, key: &str, value: String) -> Result<()> {
        let values = vec![v1::SettingValue { key: key.to_owned(), value: Some(value) }];
        self.admin
            .send(rpc::SetSettings, &v1::SetSettingsRequest { values, options: options(), ..Default::default() })
            .await?;
        Ok(())
    }

    /// The list that the machines follow, if the cluster has such a list.
    pub(super) async fn served(&mut self) -> Result<Option<Vec<VirtualIp>>> {
        let served = self.admin.send(rpc::ListFronts, &v1::ListRequest::default()).await?.served;
        Ok(served.map(|served| served.addresses.iter().filter_map(|one| served_in(one).ok()).collect()))
    }

    /// That list, or else the addresses of the setting.
    pub(super) async fn virtual_ips(&mut self) -> Result<Vec<VirtualIp>> {
        if let Some(served) = self.served().await? {
            return Ok(served);
        }
        Ok(self
            .setting("virtual_addresses")
            .await?
            .split(',')
            .filter_map(|text| virtual_ips::parse(text).ok())
            .collect())
    }
}

/// Gives a change its reason in the history.
pub(super) fn options() -> Option<v1::WriteOptions> {
    Some(v1::WriteOptions { reason: SETUP_REASON.to_owned(), ..Default::default() })
}

/// Connects at the first call, and again after the process has restarted.
pub(super) fn channel(socket: PathBuf, timeout: Duration) -> Channel {
    let connector = tower::service_fn(move |_| {
        let socket = socket.clone();
        async move { UnixStream::connect(socket).await.map(TokioIo::new) }
    });
    Endpoint::from_static("http://localhost").timeout(timeout).connect_with_connector_lazy(connector)
}
