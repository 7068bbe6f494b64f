//! The service `posthouse-peers`: keeps keepalived's peers and virtual IPs and the addresses of `[join]` like the
//! cluster's, and stops keepalived on a machine whose front was removed. It runs as root and asks only the front of its
//! machine. Of the answer it writes nothing but addresses that it has parsed.

use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, SocketAddr};
use std::path::{Path, PathBuf};
use std::time::Duration;

use posthouse_client::keepalived::unicast;
use posthouse_front::tell_serving;
use posthouse_proto::v1::{PeersReply, PeersRequest, front_peers_client::FrontPeersClient};
use posthouse_runtime::interfaces::is_machine_address;
use posthouse_runtime::join_section::JOIN_ADDRESSES_MAX;
use posthouse_runtime::shutdown::Scope;
use tokio::time::{Instant, sleep, sleep_until};

use super::error::{Obstacle, Result, SetupError};
use super::files::{self, KEEPALIVED_FILE, NODE_LIST, PEER_LIST, is_keepalived_ours};
use super::machine::{Machine, front_config};
use super::system::{self, KEEPALIVED_UNIT};
use super::virtual_ip::follower::AddressFollower;
use super::{args, local, reload};

const INTERVAL: Duration = Duration::from_secs(1);
const CALL_TIMEOUT: Duration = Duration::from_secs(2);
/// How long keepalived waits at a boot for the cluster's list. Then it starts with the last list.
const START_WAIT: Duration = Duration::from_secs(10);
/// At a boot, the first answer may come from this machine's own node, which is still catching up.
const START_ANSWERS: usize = 3;
/// A removed front stays a peer this long. Without advertisements it would take the virtual IP before it stops.
const REMOVED_STAYS: Duration = Duration::from_secs(60);
const HEADER: &str = "# The service posthouse-peers replaces this file when the cluster changes.\n";
/// Notes that this service has stopped keepalived, also for its next process.
const HAS_STOPPED: &str = "/run/posthouse-peers/has-stopped";

/// Runs until `scope` ends.
pub(crate) async fn follow(scope: Scope) -> std::result::Result<(), SetupError> {
    let mut follower = Follower::new(own_address()?, front_config()?.front.socket());
    let began = Instant::now();
    let mut is_starting = true;
    let mut answers = 0;
    let mut last_error = None;
    loop {
        let next_round = Instant::now() + INTERVAL;
        let mut round = follower.round(is_starting).await;
        answers += usize::from(is_starting && matches!(round, Ok(true)));
        let runs_already = is_starting && answers > 0 && system::is_active(KEEPALIVED_UNIT).await;
        let may_wait = answers < START_ANSWERS && began.elapsed() < START_WAIT;
        if is_starting && (!may_wait || runs_already || answers > 0 && !is_keepalived_ours()?) {
            is_starting = false;
            tell_serving();
        }
        // systemd makes a job of keepalived wait until this service has started.
        if !is_starting {
            round = reload::if_noted().await.and(round);
        }
        let error = round.err().map(|error| error.to_string());
        if let Some(error) = error.as_ref().filter(|error| Some(*error) != last_error.as_ref()) {
            tracing::warn!(error, "the lists of addresses stay as they are");
        }
        last_error = error;
        tokio::select! {
            () = scope.ended() => return Ok(()),
            () = sleep_until(next_round) => {}
        }
    }
}

struct Follower {
    own: IpAddr,
    socket: PathBuf,
    /// Peers that the cluster no longer has.
    absent_since: BTreeMap<IpAddr, Instant>,
    addresses: AddressFollower,
}

impl Follower {
    fn new(own: IpAddr, socket: PathBuf) -> Self {
        Self { own, socket, absent_since: BTreeMap::new(), addresses: AddressFollower::default() }
    }

    /// Returns whether a node with a quorum has answered.
    async fn round(&mut self, is_starting: bool) -> Result<bool> {
        let before = files::read(PEER_LIST)?.unwrap_or_default();
        let reply = match self.exchange(&listed_fronts(&before)).await {
            Ok(reply) if reply.is_removed => return stop_keepalived().await.map(|()| true),
            Ok(reply) => reply,
            Err(error) => {
                self.addresses.round(self.own, &PeersReply::default(), is_starting).await?;
                return Err(error);
            }
        };
        let has_quorum = !reply.front_addresses.is_empty();
        if has_quorum {
            self.follow_peers(&reply, &before).await?;
        }
        // The peers do not wait for the questions to the network.
        if !is_starting {
            reload::if_noted().await?;
        }
        self.addresses.round(self.own, &reply, is_starting).await?;
        if has_quorum {
            resume_keepalived().await?;
        }
        Ok(has_quorum)
    }

    /// `before` is the text of [`PEER_LIST`].
    async fn follow_peers(&mut self, reply: &PeersReply, before: &str) -> Result<()> {
        let listed = listed_fronts(before);
        // The machine may have got another address.
        if !reply.front_addresses.contains(&self.own.to_string()) {
            self.own = own_address()?;
        }

        let peers = self.with_removed(checked_fronts(&reply.front_addresses, self.own), &listed, Instant::now());
        let peers: Vec<String> = peers.iter().map(ToString::to_string).collect();
        let text = format!("{HEADER}{}", unicast(self.own, &peers));
        // A single machine of 0.5.0 multicasts, and the change to unicast pauses its address. So an upgrade does not make it.
        let is_multicast = !before.is_empty() && files::words(before).next().is_none();
        let is_kept =
            is_multicast && peers.is_empty() && reply.served.is_none() && system::is_active(KEEPALIVED_UNIT).await;
        if text != before && !is_kept {
            reload::note()?;
            files::write(PEER_LIST, &text)?;
            tracing::info!(peers = peers.join(" "), "wrote the peers of keepalived");
        }
        files::write(NODE_LIST, &node_list(&reply.node_addresses)).map(drop)
    }

    async fn exchange(&self, listed: &BTreeSet<IpAddr>) -> Result<PeersReply> {
        let has_no_virtual_ip =
            Machine::load()?.is_some_and(|machine| !machine.is_by_hand && machine.has_no_virtual_ip());
        let is_in_use = is_keepalived_ours()? || !Path::new(KEEPALIVED_FILE).exists() || has_no_virtual_ip;
        let listed = if reload::is_noted() { Vec::new() } else { listed.iter().map(ToString::to_string).collect() };
        // A new connection each time: after a reload of the front, an open connection would stay with its old process.
        let mut front = FrontPeersClient::new(local::channel(self.socket.clone(), CALL_TIMEOUT));
        let machine = self.addresses.report()?;
        let reply = front.exchange(PeersRequest { is_in_use, listed, has_no_virtual_ip, machine }).await;
        let silent =
            |cause: &str| Obstacle::new("the front does not answer", cause, "sudo systemctl status posthouse-front");
        Ok(reply.map_err(|status| silent(status.message()))?.into_inner())
    }

    /// Adds the listed peers that have left the cluster a short time ago.
    fn with_removed(
        &mut self,
        mut fronts: BTreeSet<IpAddr>,
        listed: &BTreeSet<IpAddr>,
        now: Instant,
    ) -> BTreeSet<IpAddr> {
        let absent = listed.difference(&fronts).filter(|peer| **peer != self.own).take(JOIN_ADDRESSES_MAX);
        self.absent_since = absent.map(|peer| (*peer, self.absent_since.get(peer).copied().unwrap_or(now))).collect();
        fronts
            .extend(self.absent_since.iter().filter(|(_, since)| now - **since < REMOVED_STAYS).map(|(peer, _)| *peer));
        fronts
    }
}

/// The peers in the text of [`PEER_LIST`].
pub(super) fn listed_fronts(text: &str) -> BTreeSet<IpAddr> {
    files::words(text).filter_map(|words| words[0].parse().ok()).filter(|peer| is_machine_address(*peer)).collect()
}

/// The addresses that can be peers of `own`.
pub(super) fn checked_fronts(addresses: &[String], own: IpAddr) -> BTreeSet<IpAddr> {
    let parsed = addresses.iter().filter_map(|text| text.parse::<IpAddr>().ok());
    parsed
        .filter(|peer| *peer != own && peer.is_ipv4() == own.is_ipv4() && is_machine_address(*peer))
        .take(JOIN_ADDRESSES_MAX)
        .collect()
}

fn node_list(addresses: &[String]) -> String {
    let checked = addresses.iter().filter_map(|text| match text.parse::<SocketAddr>() {
        Ok(socket) => is_machine_address(socket.ip()).then(|| format!("{socket}\n")),
        Err(_) => {
            let (host, port) = text.split_once(':')?;
            Some(format!("{}:{}\n", args::host_name(host).ok()?, port.parse::<u16>().ok()?))
        }
    });
    format!("{HEADER}{}", checked.take(JOIN_ADDRESSES_MAX).collect::<String>())
}

fn own_address() -> Result<IpAddr> {
    let machine = Machine::load()?
        .ok_or_else(|| Obstacle::new("this machine is not set up", "it has no setup.json", "sudo posthouse setup"))?;
    Ok(front_config()?.front.dial_from.unwrap_or(machine.address))
}

async fn stop_keepalived() -> Result<()> {
    // The first time also without a running keepalived, whose start may be waiting for this service.
    let is_stopped = Path::new(HAS_STOPPED).exists() && !system::is_active(KEEPALIVED_UNIT).await;
    if is_stopped || !is_keepalived_ours()? {
        return Ok(());
    }
    tracing::warn!("the cluster has removed this front: keepalived is stopped");
    files::write(HAS_STOPPED, "")?;
    system::systemctl("stop --no-block", KEEPALIVED_UNIT).await
}

async fn resume_keepalived() -> Result<()> {
    if !Path::new(HAS_STOPPED).exists() {
        return Ok(());
    }
    if system::is_enabled(KEEPALIVED_UNIT).await {
        // Until the other fronts list this machine again.
        sleep(INTERVAL * 3).await;
        tracing::info!("the cluster has this front again: keepalived is started");
        system::systemctl("start --no-block", KEEPALIVED_UNIT).await?;
    }
    files::remove(HAS_STOPPED)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_addresses_are_written() {
        let own = "10.0.0.1".parse().unwrap();
        let hosts = [
            "10.0.0.2",
            "10.0.0.3\n}\nnotify /tmp/x",
            "10.0.0.4 # x",
            "127.0.0.1",
            "224.0.0.18",
            "0.0.0.0",
            "fd00::1",
            "${X}",
            "",
        ];
        let fronts = checked_fronts(&hosts.map(str::to_owned), own);
        assert_eq!(fronts, listed_fronts(&unicast(own, &["10.0.0.2".to_owned()])));
        assert_eq!(fronts.len(), 1);
        assert_eq!(node_list(&hosts.map(|host| format!("{host}:7180"))), format!("{HEADER}10.0.0.2:7180\n"));
        let nodes = ["[fd00::1]:7180", "n1.example:7180", "n2.example:7180\nx"].map(str::to_owned);
        assert_eq!(node_list(&nodes), format!("{HEADER}[fd00::1]:7180\nn1.example:7180\n"));
    }

    #[test]
    fn a_removed_front_stays_a_peer_for_a_minute() {
        let mut follower = Follower::new("10.0.0.1".parse().unwrap(), PathBuf::new());
        let listed = listed_fronts("10.0.0.2\n10.0.0.3\n");
        let left = listed_fronts("10.0.0.2\n");
        let start = Instant::now();
        let counts = [0, 59, 60]
            .map(|secs| follower.with_removed(left.clone(), &listed, start + Duration::from_secs(secs)).len());
        assert_eq!(counts, [2, 2, 1]);
    }
}
