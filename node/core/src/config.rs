//! The node's configuration file: its name, addresses, data directory and trusted proxies. Everything else is cluster
//! state. The whole file is checked before any port is bound; errors name file, line, key and a similar known key.

use std::net::{IpAddr, SocketAddr};
use std::path::{Path, PathBuf};
use std::time::Duration;

use ipnet::IpNet;
pub use posthouse_runtime::config_file::{ConfigError, LogFormat, LogSection, is_name};
use posthouse_runtime::config_file::{duration, is_host_and_port, load_toml, same_socket};
use posthouse_runtime::join_section::JoinSection;
pub use posthouse_runtime::log_output::LogOutput;
use posthouse_smtp::mail::Domain;
use serde::{Deserialize, Deserializer};

use crate::raft_times::RaftTimes;

#[derive(Clone, Debug, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct NodeConfig {
    pub node: NodeSection,
    /// Connections to other members, and Raft timing.
    pub cluster: ClusterSection,
    /// Creates or joins a cluster without an administrator. Default: off.
    #[serde(default)]
    pub join: Option<JoinSection>,
    #[serde(default)]
    pub smtp: Vec<SmtpSection>,
    /// Trusted load balancers of other products.
    #[serde(default)]
    pub proxy_protocol: ProxyProtocolSection,
    /// Trusted SMTP proxies.
    #[serde(default)]
    pub xclient: XclientSection,
    /// The web console and the JSON API. Default: off.
    #[serde(default)]
    pub console: Option<ConsoleSection>,
    /// Retry schedule.
    #[serde(default)]
    pub queue: QueueSection,
    /// How long message tracking is kept.
    #[serde(default)]
    pub tracking: TrackingSection,
    #[serde(default)]
    pub dns: DnsSection,
    /// Daily backups of the configuration.
    #[serde(default)]
    pub backup: BackupSection,
    /// Limits for a healthy disk.
    #[serde(default)]
    pub health: HealthSection,
    /// Folders from which messages are taken.
    #[serde(default)]
    pub pickup: Vec<PickupSection>,
    /// Log of SMTP dialogues.
    #[serde(default)]
    pub protocol_log: ProtocolLogSection,
    #[serde(default)]
    pub log: LogSection,
}

/// `[node]`
#[derive(Clone, Debug, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct NodeSection {
    /// Unique in the cluster, never reused: `n1`.
    pub name: String,
    /// The directory of all stored data; created with mode 0700 if missing.
    pub data_dir: PathBuf,
    /// The name in banners, `EHLO` replies and `Received` lines. Default: the node's name.
    #[serde(default)]
    pub fqdn: Option<String>,
    /// The local administration socket. Default: `node.sock` in the data directory.
    #[serde(default)]
    pub socket: Option<PathBuf>,
    /// Address of `/livez`, `/readyz` and `/metrics`.
    #[serde(default = "default_http")]
    pub http: SocketAddr,
    /// Address that answers HAProxy's agent checks. Default: off.
    #[serde(default)]
    pub agent: Option<SocketAddr>,
    /// How long open sessions and running deliveries may continue after SIGTERM.
    #[serde(default = "default_drain_timeout", deserialize_with = "duration")]
    pub drain_timeout: Duration,
}

/// `[cluster]`
#[derive(Clone, Debug, Deserialize)]
#[serde(from = "ClusterKeys")]
pub struct ClusterSection {
    /// Address for members, fronts and administrators (gRPC, mutual TLS).
    pub listen: SocketAddr,
    /// The address that others connect to. Default: `listen`, which must then be a specific address.
    pub advertise: Option<String>,
    /// Addresses of members to ask for the leader when no member is where it was, because all moved at the same time.
    pub seed_addresses: Vec<String>,
    pub times: RaftTimes,
    /// Log entries between two snapshots (etcd's `--snapshot-count`). A fifth as many are kept after a snapshot.
    pub snapshot_count: u64,
}

/// `[cluster]` as it is written. The default of each time depends on the other two.
#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct ClusterKeys {
    listen: SocketAddr,
    #[serde(default)]
    advertise: Option<String>,
    #[serde(default)]
    seed_addresses: Vec<String>,
    #[serde(default, deserialize_with = "some_duration")]
    heartbeat: Option<Duration>,
    #[serde(default, deserialize_with = "some_duration")]
    election_timeout_min: Option<Duration>,
    #[serde(default, deserialize_with = "some_duration")]
    election_timeout_max: Option<Duration>,
    #[serde(default = "default_snapshot_count")]
    snapshot_count: u64,
}

impl From<ClusterKeys> for ClusterSection {
    fn from(keys: ClusterKeys) -> Self {
        Self {
            listen: keys.listen,
            advertise: keys.advertise,
            seed_addresses: keys.seed_addresses,
            times: RaftTimes::complete(keys.heartbeat, keys.election_timeout_min, keys.election_timeout_max),
            snapshot_count: keys.snapshot_count,
        }
    }
}

/// `[[smtp]]`: one SMTP socket.
#[derive(Clone, Debug, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct SmtpSection {
    pub listen: SocketAddr,
    /// The SMTP service: 25, 587 or 465. Connectors bind to this port, even if the socket has another. Default: the
    /// port of `listen`.
    #[serde(default)]
    pub service_port: Option<u16>,
    /// Whether TLS starts with the first byte (RFC 8314 §3). Default: on service port 465.
    #[serde(default)]
    pub implicit_tls: Option<bool>,
    /// The address that fronts connect to. Default: `listen`; if that is a wildcard, its port on the host of
    /// `cluster.advertise`.
    #[serde(default)]
    pub advertise: Option<String>,
}

impl SmtpSection {
    #[must_use]
    pub fn service(&self) -> u16 {
        self.service_port.unwrap_or_else(|| self.listen.port())
    }

    #[must_use]
    pub fn is_implicit_tls(&self) -> bool {
        self.implicit_tls.unwrap_or_else(|| self.service() == SUBMISSIONS_PORT)
    }
}

/// RFC 8314 §3.3: submission over implicit TLS.
const SUBMISSIONS_PORT: u16 = 465;

/// `[proxy_protocol]`
#[derive(Clone, Debug, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub struct ProxyProtocolSection {
    /// Load balancers of other products, by address or network. They must send a PROXY header (v1 or v2), and it is
    /// trusted. This cluster's own fronts are not listed, because they sign their headers.
    pub trusted: Vec<TrustedPeer>,
    /// Time limit for a required header.
    #[serde(deserialize_with = "duration")]
    pub header_timeout: Duration,
}

impl Default for ProxyProtocolSection {
    fn default() -> Self {
        Self { trusted: Vec::new(), header_timeout: HEADER_TIMEOUT }
    }
}

/// haproxy's proxy-protocol.txt §2: at least 3 seconds, to survive one TCP retransmission.
const HEADER_TIMEOUT: Duration = Duration::from_secs(5);

/// `[xclient]`
#[derive(Clone, Debug, Default, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub struct XclientSection {
    /// SMTP proxies and filters, by address or network, that may name the client with `XCLIENT`, once per connection. A
    /// listed proxy can claim any address, and so every right that an address has.
    pub trusted: Vec<TrustedPeer>,
}

/// `[console]`
#[derive(Clone, Debug, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct ConsoleSection {
    pub listen: SocketAddr,
    /// Plain HTTP is possible on loopback only.
    #[serde(default = "default_tls")]
    pub tls: bool,
    /// One of the cluster's certificates, by name. Default: the one that has the name that the browser asks for.
    #[serde(default)]
    pub certificate: Option<String>,
    /// HTTP proxies whose `X-Forwarded-For` is believed.
    #[serde(default)]
    pub trusted_proxies: Vec<TrustedPeer>,
}

fn default_tls() -> bool {
    true
}

/// An address or a network.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Deserialize)]
#[serde(try_from = "String")]
pub struct TrustedPeer(IpNet);

impl TrustedPeer {
    #[must_use]
    pub fn contains(&self, address: IpAddr) -> bool {
        self.0.contains(&address.to_canonical())
    }

    /// First and last address.
    #[must_use]
    pub fn ends(&self) -> (IpAddr, IpAddr) {
        (self.0.network(), self.0.broadcast())
    }
}

impl TryFrom<String> for TrustedPeer {
    type Error = String;

    fn try_from(text: String) -> Result<Self, String> {
        if let Ok(address) = text.parse::<IpAddr>() {
            return Ok(Self(address.to_canonical().into()));
        }
        text.parse::<IpNet>()
            .map(|net| Self(net.trunc()))
            .map_err(|_| format!("`{text}` is neither an address nor a network such as 10.0.0.0/28"))
    }
}

/// `[queue]`
#[derive(Clone, Debug, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub struct QueueSection {
    /// Exchange's `QueueGlitchRetryInterval`: the first four retries.
    #[serde(deserialize_with = "duration")]
    pub glitch_retry_interval: Duration,
    /// Exchange's `TransientFailureRetryInterval`: the next six retries.
    #[serde(deserialize_with = "duration")]
    pub transient_failure_retry_interval: Duration,
    /// Exchange's `MessageRetryInterval`: all later retries.
    #[serde(deserialize_with = "duration")]
    pub message_retry_interval: Duration,
    /// Exchange's `OutboundConnectionFailureRetryInterval`: all later retries if no next hop could be reached.
    #[serde(deserialize_with = "duration")]
    pub outbound_connection_failure_retry_interval: Duration,
    /// Age at which an undelivered message expires and its sender gets a non-delivery report.
    #[serde(deserialize_with = "duration")]
    pub message_expiration_timeout: Duration,
    /// Exchange's `DelayNotificationTimeout`: age at which the sender of a queued message gets a delay report; zero:
    /// never.
    #[serde(deserialize_with = "duration")]
    pub delay_notification_timeout: Duration,
}

impl Default for QueueSection {
    fn default() -> Self {
        Self {
            glitch_retry_interval: Duration::from_secs(60),
            transient_failure_retry_interval: Duration::from_secs(5 * 60),
            message_retry_interval: Duration::from_secs(15 * 60),
            outbound_connection_failure_retry_interval: Duration::from_secs(10 * 60),
            // Longer than Exchange's two days, so that a message survives a weekend.
            message_expiration_timeout: Duration::from_secs(5 * 24 * 3600),
            delay_notification_timeout: Duration::from_secs(4 * 3600),
        }
    }
}

/// `[tracking]`: the oldest tracking data is deleted when it exceeds either limit.
#[derive(Clone, Debug, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub struct TrackingSection {
    /// Exchange's `MessageTrackingLogMaxAge`.
    #[serde(deserialize_with = "duration")]
    pub max_age: Duration,
    /// Exchange's `MessageTrackingLogMaxDirectorySize`, before compression.
    pub max_size_mib: u64,
}

impl Default for TrackingSection {
    fn default() -> Self {
        Self { max_age: Duration::from_secs(30 * 24 * 3600), max_size_mib: 1000 }
    }
}

/// `[dns]`
#[derive(Clone, Debug, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub struct DnsSection {
    /// Name servers, on port 53 if none is given. The next one is asked if one does not answer. Empty: the machine's
    /// own.
    #[serde(deserialize_with = "name_servers")]
    pub servers: Vec<SocketAddr>,
    /// Time limit for one query to one server.
    #[serde(deserialize_with = "duration")]
    pub timeout: Duration,
    /// How many more times the whole list is tried if no server answers.
    pub attempts: usize,
    /// File with the DNSKEY records of the root zone, where DANE must not trust those of the internet.
    pub trust_anchor_file: Option<PathBuf>,
}

impl Default for DnsSection {
    fn default() -> Self {
        // The defaults of resolv.conf(5): 5 seconds, 2 attempts.
        Self { servers: Vec::new(), timeout: Duration::from_secs(5), attempts: 2, trust_anchor_file: None }
    }
}

/// Addresses with or without a port.
fn name_servers<'de, D: Deserializer<'de>>(deserializer: D) -> Result<Vec<SocketAddr>, D::Error> {
    /// RFC 1035 §4.2.
    const DNS_PORT: u16 = 53;
    let server = |text: String| {
        let address = text.parse::<IpAddr>().map(|address| SocketAddr::new(address, DNS_PORT));
        address.or_else(|_| text.parse()).map_err(|_| {
            serde::de::Error::custom(format!("`{text}` is not the address of a name server, such as \"10.0.0.53\""))
        })
    };
    Vec::<String>::deserialize(deserializer)?.into_iter().map(server).collect()
}

/// `[[pickup]]`: a folder in which programs write messages as files.
#[derive(Clone, Debug, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct PickupSection {
    pub directory: PathBuf,
    /// The receive connector whose rights the files have.
    pub connector: String,
    /// Whether a line that begins with two dots loses one, as in IIS. .NET Framework doubles such a dot.
    #[serde(default)]
    pub remove_doubled_dots: bool,
    /// The endings of the names of messages; `*` for any name, as in IIS.
    #[serde(default = "pickup_endings")]
    pub endings: Vec<String>,
}

fn pickup_endings() -> Vec<String> {
    vec!["eml".to_owned()]
}

/// `[backup]`: what belongs to this machine of the daily backup.
#[derive(Clone, Debug, Default, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub struct BackupSection {
    pub directory: Option<PathBuf>,
    /// File with a passphrase for as long as the cluster has none, readable for this node's user.
    pub passphrase_file: Option<PathBuf>,
}

impl NodeConfig {
    /// The unit of the packages makes the second directory for a node with the first.
    #[must_use]
    pub fn backup_directory(&self) -> PathBuf {
        let (data_dir, packaged) = (&self.node.data_dir, Path::new("/var/backups/posthouse"));
        match &self.backup.directory {
            Some(directory) => directory.clone(),
            None if data_dir == Path::new("/var/lib/posthouse") && packaged.is_dir() => packaged.to_owned(),
            None => data_dir.join("backups"),
        }
    }
}

/// `[health]`: limits at which fronts stop using this node, before it refuses connections.
#[derive(Clone, Debug, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub struct HealthSection {
    /// How often a small test file is synced in the data directory.
    #[serde(deserialize_with = "duration")]
    pub disk_probe_interval: Duration,
    /// A longer sync makes this node not ready until it finishes.
    #[serde(deserialize_with = "duration")]
    pub sync_timeout: Duration,
    /// The disk counts as full from this share of used inodes, or of used space if less than `disk_free_enough_mib` is
    /// free.
    pub disk_used_max_percent: u8,
    /// With this much free space, the share of used space does not matter.
    pub disk_free_enough_mib: u64,
}

impl Default for HealthSection {
    fn default() -> Self {
        Self {
            disk_probe_interval: Duration::from_millis(250),
            // A device waits minutes (RFC 5321 §4.5.3.2.6), but a healthy sync takes about 10 ms.
            sync_timeout: Duration::from_secs(1),
            disk_used_max_percent: 95,
            // About thirty messages of the largest size.
            disk_free_enough_mib: 1024,
        }
    }
}

/// `[protocol_log]`: SMTP dialogues of connectors with a protocol logging level. The default limits are Exchange's.
#[derive(Clone, Debug, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub struct ProtocolLogSection {
    /// Exchange's nine fields, or JSON lines.
    pub format: ProtocolLogFormat,
    /// Default: `protocol-log` in the data directory.
    pub directory: Option<PathBuf>,
    /// Size at which a new file is started.
    pub max_file_size_mib: u64,
    /// Total size above which the oldest files are deleted.
    pub max_directory_size_mib: u64,
    /// Age at which files are deleted.
    #[serde(deserialize_with = "duration")]
    pub max_age: Duration,
}

impl Default for ProtocolLogSection {
    fn default() -> Self {
        Self {
            format: ProtocolLogFormat::Exchange,
            directory: None,
            max_file_size_mib: 10,
            max_directory_size_mib: 250,
            max_age: Duration::from_secs(30 * 24 * 3600),
        }
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum ProtocolLogFormat {
    /// Nine comma-separated fields under five header lines.
    Exchange,
    /// One JSON object a line.
    Json,
}

fn default_http() -> SocketAddr {
    SocketAddr::from(([127, 0, 0, 1], 9180))
}

fn default_drain_timeout() -> Duration {
    Duration::from_secs(30)
}

fn some_duration<'de, D: Deserializer<'de>>(from: D) -> Result<Option<Duration>, D::Error> {
    duration(from).map(Some)
}

/// The state changes rarely, so this is days of work.
fn default_snapshot_count() -> u64 {
    5000
}

impl NodeConfig {
    /// Reads and checks a node file.
    ///
    /// # Errors
    /// When it cannot be read or parsed, or a value is invalid.
    pub fn load(path: &Path) -> Result<Self, ConfigError> {
        let config: Self = load_toml(path)?;
        config.check(path)?;
        Ok(config)
    }

    fn check(&self, path: &Path) -> Result<(), ConfigError> {
        let bad = |key: &str, cause: &str| Err(ConfigError::value(path, key, cause));
        if !is_name(&self.node.name) {
            return bad("node.name", "must be 1 to 63 letters, digits or hyphens, such as \"n1\"");
        }
        if Domain::parse(&self.fqdn()).is_err() {
            return bad("node.fqdn", &format!("\"{}\" is not a host name, such as \"n1.corp.example\"", self.fqdn()));
        }
        if self.node.data_dir.as_os_str().is_empty() {
            return bad("node.data_dir", "is needed, such as \"/var/lib/posthouse\"");
        }
        let advertised = self.smtp.iter().filter_map(|socket| Some(("smtp.advertise", socket.advertise.as_ref()?)));
        for (key, address) in self.cluster.advertise.iter().map(|own| ("cluster.advertise", own)).chain(advertised) {
            if !is_host_and_port(address) {
                return bad(key, &format!("\"{address}\" is not HOST:PORT, such as \"10.20.0.11:7180\""));
            }
        }
        if self.cluster.advertise.is_none() && self.cluster.listen.ip().is_unspecified() {
            return bad("cluster.advertise", "is needed when cluster.listen is a wildcard: other members must dial it");
        }
        if let Some(wrong) = self.cluster.seed_addresses.iter().find(|address| !is_host_and_port(address)) {
            return bad("cluster.seed_addresses", &format!("\"{wrong}\" is not HOST:PORT"));
        }
        if let Some(Err((key, cause))) = self.join.as_ref().map(|join| join.check(false)) {
            return bad(key, &cause);
        }
        if let Err(error) = self.cluster.times.check() {
            let times = self.cluster.times;
            return bad(
                "cluster",
                &format!("{error}. This file results in {times}; remove these keys to get the defaults"),
            );
        }
        if self.cluster.snapshot_count == 0 {
            return bad("cluster.snapshot_count", "must be 1 or more");
        }
        if self.smtp.is_empty() {
            return bad("smtp", "needs at least one [[smtp]] socket");
        }
        if self.smtp.iter().any(|socket| socket.service() == 0) {
            return bad("smtp.service_port", "is needed when listen has port 0");
        }
        let mut sockets = vec![("node.http", self.node.http), ("cluster.listen", self.cluster.listen)];
        sockets.extend(self.node.agent.map(|address| ("node.agent", address)));
        if let Some(console) = &self.console {
            if !console.tls && !console.listen.ip().is_loopback() {
                return bad(
                    "console.tls",
                    "may be false only if console.listen is a loopback address, such as 127.0.0.1:8443",
                );
            }
            if console.listen.port() == 0 {
                return bad("console.listen", "needs a port, such as \"0.0.0.0:8443\"");
            }
            sockets.push(("console.listen", console.listen));
        }
        sockets.extend(self.smtp.iter().map(|socket| ("smtp.listen", socket.listen)));
        if let Some(cause) = same_socket(&sockets) {
            return bad("smtp.listen", &cause);
        }
        for (index, folder) in self.pickup.iter().enumerate() {
            if !folder.directory.is_absolute() || folder.directory.starts_with(&self.node.data_dir) {
                return bad("pickup.directory", "must be an absolute path outside node.data_dir");
            }
            if self.pickup[..index].iter().any(|other| other.directory == folder.directory) {
                return bad("pickup.directory", "must be different in each [[pickup]]");
            }
            let is_ending = |ending: &String| {
                let bare = ending.trim_start_matches(['*', '.']);
                ending == "*" || !bare.is_empty() && !bare.contains(['*', '/', ',', ' '])
            };
            if folder.endings.is_empty() || !folder.endings.iter().all(is_ending) {
                return bad("pickup.endings", "must be a list such as [\"eml\", \"txt\"], or [\"*\"] for any name");
            }
            if folder.connector.trim().is_empty() {
                return bad("pickup.connector", "must name a receive connector");
            }
        }
        if self.dns.timeout.is_zero() {
            return bad("dns.timeout", "must be longer than nothing");
        }
        let health = &self.health;
        if health.disk_probe_interval.is_zero() || health.sync_timeout.is_zero() {
            return bad("health", "disk_probe_interval and sync_timeout must be longer than nothing");
        }
        if !(1..=100).contains(&health.disk_used_max_percent) {
            return bad("health.disk_used_max_percent", "must be between 1 and 100");
        }
        let log = &self.protocol_log;
        if log.max_file_size_mib == 0 || log.max_directory_size_mib < log.max_file_size_mib {
            return bad("protocol_log", "must hold: 0 < max_file_size_mib <= max_directory_size_mib");
        }
        if let Some((key, cause)) = self.log.mistake() {
            return bad(key, cause);
        }
        Ok(())
    }

    /// The address that other members connect to.
    #[must_use]
    pub fn advertise(&self) -> String {
        self.cluster.advertise.clone().unwrap_or_else(|| self.cluster.listen.to_string())
    }

    /// The address that fronts connect to for one SMTP socket.
    #[must_use]
    pub fn advertise_smtp(&self, socket: &SmtpSection) -> String {
        socket.advertise.clone().unwrap_or_else(|| self.reachable(socket.listen))
    }

    /// The address of a socket; for a wildcard, its port on the host of `cluster.advertise`.
    fn reachable(&self, listen: SocketAddr) -> String {
        if !listen.ip().is_unspecified() {
            return listen.to_string();
        }
        let advertise = self.advertise();
        let host = advertise.rsplit_once(':').map_or(advertise.as_str(), |(host, _)| host);
        format!("{host}:{}", listen.port())
    }

    /// Where a browser reaches the console of this node.
    #[must_use]
    pub fn console_url(&self) -> Option<String> {
        let console = self.console.as_ref()?;
        let scheme = if console.tls { "https" } else { "http" };
        Some(format!("{scheme}://{}", self.reachable(console.listen)))
    }

    /// The name in banners and `Received` lines, without the final dot that DNS tools write.
    #[must_use]
    pub fn fqdn(&self) -> String {
        let fqdn = self.node.fqdn.as_deref().unwrap_or(&self.node.name);
        fqdn.strip_suffix('.').unwrap_or(fqdn).to_owned()
    }

    /// The local administration socket.
    #[must_use]
    pub fn socket(&self) -> PathBuf {
        self.node.socket.clone().unwrap_or_else(|| self.node.data_dir.join("node.sock"))
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use posthouse_runtime::config_file::parse_toml;

    use super::*;

    const MINIMAL: &str = "[node]\nname = \"n1\"\ndata_dir = \"/tmp/x\"\n[cluster]\nlisten = \"127.0.0.1:7101\"\n\
                           [[smtp]]\nlisten = \"127.0.0.1:2525\"\nservice_port = 25\n";

    fn parse(text: &str) -> Result<NodeConfig, ConfigError> {
        let config: NodeConfig = parse_toml(Path::new("node.toml"), text)?;
        config.check(Path::new("node.toml"))?;
        Ok(config)
    }

    #[test]
    fn a_minimal_file_is_enough() {
        let config = parse(MINIMAL).unwrap();
        assert_eq!(config.fqdn(), "n1");
        assert_eq!(config.advertise(), "127.0.0.1:7101");
        assert!(!config.smtp[0].is_implicit_tls());
    }

    #[test]
    fn an_unknown_key_names_file_line_and_the_key_meant() {
        let text = MINIMAL.replace("data_dir", "data_dri");
        let error = parse(&text).unwrap_err().to_string();
        assert!(error.starts_with("node.toml:3:1: unknown field `data_dri`"), "{error}");
        assert!(error.contains("did you mean `data_dir`?"), "{error}");
    }

    #[test]
    fn nobody_may_say_xclient_unless_listed() {
        assert!(parse(MINIMAL).unwrap().xclient.trusted.is_empty());
        let listed = parse(&format!("{MINIMAL}[xclient]\ntrusted = [\"10.0.0.5\", \"10.1.0.0/30\"]\n")).unwrap();
        let may = |address: &str| listed.xclient.trusted.iter().any(|peer| peer.contains(address.parse().unwrap()));
        assert!(may("10.0.0.5") && may("::ffff:10.1.0.3") && !may("10.1.0.4"));
        let error = parse(&format!("{MINIMAL}[xclient]\ntrust = []\n")).unwrap_err().to_string();
        assert!(error.contains("did you mean `trusted`?"), "{error}");
        assert!(parse(&format!("{MINIMAL}[xclient]\ntrusted = [\"filter.example\"]\n")).is_err());
    }

    #[test]
    fn the_queue_tries_again_as_exchange_does_where_nothing_is_said() {
        let queue = parse(MINIMAL).unwrap().queue;
        let durations = [
            queue.glitch_retry_interval,
            queue.transient_failure_retry_interval,
            queue.message_retry_interval,
            queue.outbound_connection_failure_retry_interval,
            queue.message_expiration_timeout,
            queue.delay_notification_timeout,
        ];
        assert_eq!(durations.map(|duration| duration.as_secs()), [60, 300, 900, 600, 432_000, 14_400]);
    }

    #[test]
    fn a_wrong_duration_is_shown() {
        let text = format!("{MINIMAL}[queue]\nglitch_retry_interval = \"soon\"\n");
        let error = parse(&text).unwrap_err().to_string();
        assert!(error.contains("node.toml:10") && error.contains("`soon` is not a duration"), "{error}");
    }

    #[test]
    fn what_cannot_start_is_refused() {
        let long = "a".repeat(64);
        for (from, to, key) in [
            ("[cluster]", "fqdn = \"n 1\"\n[cluster]", "node.fqdn"),
            ("[cluster]", &format!("fqdn = \"{long}.example\"\n[cluster]"), "node.fqdn"),
            ("[cluster]", "fqdn = \"127.0.0.1\"\n[cluster]", "node.fqdn"),
            ("\"n1\"", "\"1\"", "node.fqdn"),
            ("\"/tmp/x\"", "\"\"", "node.data_dir"),
            ("[cluster]", "[cluster]\nadvertise = \"10.0.0.1\"", "cluster.advertise"),
            ("service_port", "advertise = \"mail\"\nservice_port", "smtp.advertise"),
            ("127.0.0.1:2525", "127.0.0.1:7101", "smtp.listen"),
            ("127.0.0.1:2525", "0.0.0.0:9180", "smtp.listen"),
            ("127.0.0.1:2525\"\nservice_port = 25", "127.0.0.1:0\"", "smtp.service_port"),
            ("[[smtp]]", "[[pickup]]\ndirectory = \"x\"\nconnector = \"a\"\n[[smtp]]", "pickup.directory"),
            ("[[smtp]]", "[[pickup]]\ndirectory = \"/tmp/x/p\"\nconnector = \"a\"\n[[smtp]]", "pickup.directory"),
            ("[[smtp]]", "[[pickup]]\ndirectory = \"/srv/p\"\nconnector = \"\"\n[[smtp]]", "pickup.connector"),
            ("[[smtp]]", "[dns]\ntimeout = \"0s\"\n[[smtp]]", "dns.timeout"),
            ("[[smtp]]", "[log]\noutput = \"syslog\"\nformat = \"text\"\n[[smtp]]", "log.format"),
        ] {
            let error = parse(&MINIMAL.replace(from, to)).unwrap_err().to_string();
            assert!(error.contains(&format!("node.toml: {key}: ")), "{to}: {error}");
        }
    }

    #[test]
    fn the_final_dot_of_a_name_is_ignored() {
        let config = parse(&MINIMAL.replace("[cluster]", "fqdn = \"x1.corp.example.\"\n[cluster]")).unwrap();
        assert_eq!(config.fqdn(), "x1.corp.example");
    }

    #[test]
    fn a_name_server_without_a_port_has_port_53() {
        let servers =
            |list: &str| parse(&format!("{MINIMAL}[dns]\nservers = [{list}]\n")).map(|config| config.dns.servers);
        let found = servers("\"10.0.0.53\", \"10.0.0.54:5353\", \"fd00::53\"").unwrap();
        let found: Vec<String> = found.iter().map(ToString::to_string).collect();
        assert_eq!(found, ["10.0.0.53:53", "10.0.0.54:5353", "[fd00::53]:53"]);
        assert!(servers("\"ns.corp.example\"").unwrap_err().to_string().contains("such as \"10.0.0.53\""));
    }

    #[test]
    fn a_wildcard_needs_an_advertised_address() {
        let error = parse(&MINIMAL.replace("127.0.0.1:7101", "0.0.0.0:7101")).unwrap_err().to_string();
        assert!(error.contains("cluster.advertise"), "{error}");
    }

    #[test]
    fn a_wildcard_socket_is_advertised_on_the_members_host() {
        let text = MINIMAL.replace("127.0.0.1:2525", "0.0.0.0:25").replace("service_port = 25\n", "");
        let config = parse(&text).unwrap();
        assert_eq!(config.advertise_smtp(&config.smtp[0]), "127.0.0.1:25");
        assert_eq!(config.smtp[0].service(), 25);
    }
}
