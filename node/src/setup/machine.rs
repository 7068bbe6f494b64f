//! What setup has decided about this machine and how far it got, and the node and front files that follow from that. The
//! record lies outside the data directory, so a member without its volume is still known as a member.

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};
use std::path::{Path, PathBuf};

use ipnet::IpNet;
use posthouse_core::config::NodeConfig;
use posthouse_front::FrontConfig;
use serde::{Deserialize, Serialize};

use super::error::{Obstacle, Result};
use super::files::{self, FRONT_FILE, NODE_FILE, NODE_LIST, NODE_SECRET, RECORD};

pub(super) const NODE_DATA: &str = "/var/lib/posthouse";
pub(super) const FRONT_DATA: &str = "/var/lib/posthouse-front";
pub(super) const CLUSTER_PORT: u16 = 7180;
pub(super) const CONSOLE_PORT: u16 = 8443;
/// The front's port of each service, and the node's.
pub(super) const SMTP_PORTS: [(u16, u16); 3] = [(25, 2525), (587, 2587), (465, 2465)];

/// The content of `setup.json`.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(super) struct Machine {
    pub name: String,
    pub fqdn: String,
    pub address: IpAddr,
    /// The addresses of other machines that were named when all machines moved.
    #[serde(default)]
    pub peers: Vec<IpAddr>,
    pub cluster: String,
    /// Empty until the first machine has created the cluster.
    pub cluster_id: String,
    /// The public part of the last join token, by which a repeated run is recognised.
    pub token_id: String,
    pub smtp_name: Option<String>,
    /// `None`: those of the cluster, which only the running node can name.
    pub virtual_ips: Option<VirtualIps>,
    /// The addresses of the last `--vip` here. A later `--vip` gives up no others. `None` in a record of 0.5.0.
    #[serde(default)]
    pub named_virtual_ips: Option<Vec<IpAddr>>,
    /// The node and front files are not setup's, so it only looks after keepalived. The node reads this field too.
    pub is_by_hand: bool,
    /// It creates the cluster, and has not finished.
    pub is_founding: bool,
    pub is_member: bool,
    /// Its secret is that of the cluster, and not the random secret with which the node first starts.
    pub has_secrets: bool,
    /// The node whose place it takes, until that node's front is removed too.
    pub replaces: Option<Replaced>,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct VirtualIps {
    /// The card for addresses outside the machine's networks. Empty: the machine runs no keepalived.
    pub interface: String,
    /// As of the last run. The service `posthouse-peers` follows later changes.
    pub networks: Vec<IpNet>,
}

#[derive(Clone, Debug, Serialize, Deserialize)]
pub(super) struct Replaced {
    pub name: String,
    pub address: Option<IpAddr>,
}

impl Machine {
    pub(super) fn new(name: String, fqdn: String, address: IpAddr) -> Self {
        Self {
            name,
            fqdn,
            address,
            peers: Vec::new(),
            cluster: String::new(),
            cluster_id: String::new(),
            token_id: String::new(),
            smtp_name: None,
            virtual_ips: None,
            named_virtual_ips: None,
            is_by_hand: false,
            is_founding: false,
            is_member: false,
            has_secrets: false,
            replaces: None,
        }
    }

    pub(super) fn load() -> Result<Option<Self>> {
        let parsed = files::read(RECORD)?.map(|text| serde_json::from_str(&text)).transpose();
        Ok(parsed.map_err(|error| Obstacle::of_file(Path::new(RECORD), error))?)
    }

    pub(super) fn save(&self) -> Result<()> {
        let text = serde_json::to_string_pretty(self).map_err(|error| Obstacle::of_file(Path::new(RECORD), error))?;
        files::write(RECORD, &(text + "\n")).map(drop)
    }

    pub(super) fn vips(&self) -> Vec<IpAddr> {
        self.virtual_ips.iter().flat_map(|vips| &vips.networks).map(IpNet::addr).collect()
    }

    pub(super) fn interface(&self) -> Option<&str> {
        self.virtual_ips.as_ref().map(|vips| vips.interface.as_str()).filter(|interface| !interface.is_empty())
    }

    /// Whether the machine runs no keepalived.
    pub(super) fn has_no_virtual_ip(&self) -> bool {
        self.interface().is_none()
    }

    /// Where devices and browsers connect.
    pub(super) fn public_address(&self) -> IpAddr {
        let vip = self.vips().into_iter().find(|vip| vip.is_ipv4() == self.address.is_ipv4());
        vip.unwrap_or(self.address)
    }

    pub(super) fn cluster_socket(&self) -> SocketAddr {
        SocketAddr::new(self.address, CLUSTER_PORT)
    }

    pub(super) fn console_socket(&self) -> SocketAddr {
        SocketAddr::new(any_address(self.address), CONSOLE_PORT)
    }

    /// The sockets that other machines of the cluster connect to.
    pub(super) fn node_sockets(&self) -> Vec<SocketAddr> {
        let smtp = SMTP_PORTS.map(|(_, port)| SocketAddr::new(self.address, port));
        [self.cluster_socket()].into_iter().chain(smtp).collect()
    }

    pub(super) fn front_sockets(&self, vips: &[IpAddr]) -> Vec<SocketAddr> {
        let mut addresses: Vec<IpAddr> = vips.iter().copied().chain([self.address]).map(any_address).collect();
        addresses.sort();
        addresses.dedup();
        addresses.into_iter().flat_map(|address| SMTP_PORTS.map(|(port, _)| SocketAddr::new(address, port))).collect()
    }

    pub(super) fn node_file(&self) -> String {
        let Self { name, fqdn, cluster, .. } = self;
        let own = self.cluster_socket();
        let console = self.console_socket();
        let peers: Vec<String> =
            self.peers.iter().map(|peer| SocketAddr::new(*peer, CLUSTER_PORT).to_string()).collect();
        let seeds = if peers.is_empty() { String::new() } else { format!("seed_addresses = {peers:?}\n") };
        let smtp = SMTP_PORTS.map(|(service, port)| {
            format!("\n[[smtp]]\nlisten = \"{}\"\nservice_port = {service}\n", SocketAddr::new(self.address, port))
        });
        format!(
            r#"# You may edit this file: docs/node-file.md. Setup keeps your changes.

[node]
name = "{name}"
fqdn = "{fqdn}"
data_dir = "{NODE_DATA}"
socket = "/run/posthouse/node.sock"

[cluster]
listen = "{own}"
{seeds}
[console]
listen = "{console}"

[join]
cluster = "{cluster}"
# With this secret the nodes ask each other about the cluster. It admits no machine: that takes a join token.
secret_file = "{NODE_SECRET}"
founders = ["{own}"]
discover_file = "{NODE_LIST}"
# Without its data, this node waits. It never creates a second cluster.
cluster_exists = true
{}"#,
            smtp.concat()
        )
    }

    pub(super) fn front_file(&self, name: &str, vips: &[IpAddr]) -> String {
        let address = self.address;
        let own = self.cluster_socket();
        let sockets = self.front_sockets(vips).into_iter();
        let listen: String = sockets.map(|socket| format!("\n[[listen]]\naddress = \"{socket}\"\n")).collect();
        format!(
            r#"# You may edit this file: docs/front-file.md. Setup keeps your changes.

[front]
name = "{name}"
data_dir = "{FRONT_DATA}"
socket = "/run/posthouse/front.sock"
dial_from = "{address}"
seed_addresses = ["{own}"]
{listen}"#
        )
    }
}

/// The node file as it is on disk, with what an administrator has changed.
pub(super) fn node_config() -> Result<NodeConfig> {
    let config = NodeConfig::load(Path::new(NODE_FILE));
    Ok(config.map_err(|error| Obstacle::new("the node file is not valid", error, "correct it: docs/node-file.md"))?)
}

pub(super) fn front_config() -> Result<FrontConfig> {
    let config = FrontConfig::load(Path::new(FRONT_FILE));
    Ok(config.map_err(|error| Obstacle::new("the front file is not valid", error, "correct it: docs/front-file.md"))?)
}

pub(super) fn data_directory() -> Result<PathBuf> {
    if Path::new(NODE_FILE).exists() { Ok(node_config()?.node.data_dir) } else { Ok(NODE_DATA.into()) }
}

/// The address that stands for all addresses of the same IP version.
pub(super) fn any_address(like: IpAddr) -> IpAddr {
    if like.is_ipv4() { Ipv4Addr::UNSPECIFIED.into() } else { Ipv6Addr::UNSPECIFIED.into() }
}
