//! The front's configuration file: its name, its sockets, timeouts and limits. Everything about backends comes from the
//! cluster.

use std::net::{IpAddr, SocketAddr};
use std::path::{Path, PathBuf};
use std::time::Duration;

use posthouse_runtime::join_section::JoinSection;
use posthouse_runtime::text_file;
use serde::Deserialize;

use crate::backends::backend::CheckPolicy;
use crate::backends::balance::Algorithm;
use crate::config_file::{
    ConfigError, LogSection, duration, is_host_and_port, is_name, load_toml, parse_toml, same_socket,
};

#[derive(Clone, Debug, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct FrontConfig {
    pub front: FrontSection,
    /// Joins a cluster without an administrator. Default: off.
    #[serde(default)]
    pub join: Option<JoinSection>,
    #[serde(default)]
    pub listen: Vec<ListenSection>,
    /// Checks of backends, and their time limits.
    #[serde(default)]
    pub check: CheckSection,
    /// Limits for devices.
    #[serde(default)]
    pub limits: LimitsSection,
    #[serde(default)]
    pub log: LogSection,
}

/// `[front]`
#[derive(Clone, Debug, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct FrontSection {
    /// Unique in the cluster: `f1`.
    pub name: String,
    /// Holds the identity, the signing key and the last known backends.
    pub data_dir: PathBuf,
    /// Source address of connections to nodes. Default: the kernel's choice.
    #[serde(default)]
    pub dial_from: Option<IpAddr>,
    /// Addresses of nodes to ask for the others when none is where it was, because all moved at the same time.
    #[serde(default)]
    pub seed_addresses: Vec<String>,
    /// Address of `/livez`, `/readyz` and `/metrics`.
    #[serde(default = "default_http")]
    pub http: SocketAddr,
    /// The local administration socket. Default: `front.sock` in the data directory.
    #[serde(default)]
    pub socket: Option<PathBuf>,
    /// How the backend for a new connection is chosen.
    #[serde(default)]
    pub balance: Algorithm,
    /// How long open sessions may continue after SIGTERM.
    #[serde(default = "default_drain_timeout", deserialize_with = "duration")]
    pub drain_timeout: Duration,
}

impl FrontSection {
    /// The local administration socket.
    #[must_use]
    pub fn socket(&self) -> PathBuf {
        self.socket.clone().unwrap_or_else(|| self.data_dir.join("front.sock"))
    }
}

/// `[[listen]]`: one socket for devices.
#[derive(Clone, Debug, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct ListenSection {
    pub address: SocketAddr,
    /// The SMTP service: 25, 587 or 465. Default: the port of `address`.
    #[serde(default)]
    pub service_port: Option<u16>,
    /// Whether TLS starts with the first byte, so that the device sends first. Default: on service port 465.
    #[serde(default)]
    pub implicit_tls: Option<bool>,
}

/// RFC 8314 §3.3: submission over implicit TLS.
const SUBMISSIONS_PORT: u16 = 465;

impl ListenSection {
    #[must_use]
    pub fn service(&self) -> u16 {
        self.service_port.unwrap_or_else(|| self.address.port())
    }

    #[must_use]
    pub fn is_implicit_tls(&self) -> bool {
        self.implicit_tls.unwrap_or_else(|| self.service() == SUBMISSIONS_PORT)
    }
}

/// `[check]`
#[derive(Clone, Debug, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub struct CheckSection {
    /// Time between two checks of a backend whose state is settled.
    #[serde(deserialize_with = "duration")]
    pub inter: Duration,
    /// Time between two checks while its state is changing.
    #[serde(deserialize_with = "duration")]
    pub fastinter: Duration,
    /// Successes in a row until a backend is up.
    pub rise: u32,
    /// Failures in a row until it is down.
    pub fall: u32,
    /// Time limit for each step of a check.
    #[serde(deserialize_with = "duration")]
    pub timeout: Duration,
    /// How long a connection to a backend may take, for checks and devices alike.
    #[serde(deserialize_with = "duration")]
    pub connect_timeout: Duration,
    /// How long a backend may take to send its greeting before another one is tried beside it.
    #[serde(deserialize_with = "duration")]
    pub banner_timeout: Duration,
    /// Upper limit of `banner_timeout`, which grows when most backends are late at once. Also how long a device waits
    /// when no other backend is left.
    #[serde(deserialize_with = "duration")]
    pub banner_timeout_max: Duration,
    /// How many backends are tried for one device, each once.
    pub max_attempts: usize,
    /// Time in which a backend that came up grows from a tenth of its share to all of it. `0s`: all at once.
    #[serde(deserialize_with = "duration")]
    pub slowstart: Duration,
    /// Whether a check also uses `STARTTLS` where it is offered, and verifies the certificate.
    pub starttls: bool,
    /// Checks that also log in and begin a message. Default: off.
    pub deep: Option<DeepSection>,
}

/// `[check.deep]`: checks over TLS also log in, begin a message to an address that does not exist, and cancel it.
#[derive(Clone, Debug, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct DeepSection {
    /// A credential for this purpose only, bound to no connector.
    pub user: String,
    /// The first line of this file is the password.
    pub password_file: PathBuf,
    #[serde(skip)]
    pub(super) password: Secret,
}

impl DeepSection {
    fn read(&mut self) -> Result<(), String> {
        let first = text_file::read_password(&self.password_file)
            .map_err(|error| format!("{}: {error}", self.password_file.display()))?;
        if first.is_empty() {
            return Err(format!("{}: its first line is empty", self.password_file.display()));
        }
        self.password = Secret(first);
        Ok(())
    }
}

/// A password that is never printed.
#[derive(Clone, Default)]
pub(super) struct Secret(String);

impl Secret {
    #[cfg(test)]
    pub(super) fn new(text: &str) -> Self {
        Self(text.to_owned())
    }

    pub(super) fn expose(&self) -> &str {
        &self.0
    }
}

impl std::fmt::Debug for Secret {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("<redacted>")
    }
}

impl Default for CheckSection {
    fn default() -> Self {
        Self {
            // A hung node is down after inter + timeout + fastinter + timeout, about two seconds. A device that meets
            // it earlier is given another node after `banner_timeout`, and that counts as a failed check.
            inter: Duration::from_millis(500),
            fastinter: Duration::from_millis(100),
            rise: 2,
            fall: 2,
            timeout: Duration::from_millis(750),
            connect_timeout: Duration::from_millis(300),
            banner_timeout: Duration::from_secs(1),
            banner_timeout_max: Duration::from_secs(30),
            max_attempts: 5,
            slowstart: Duration::from_secs(5),
            starttls: true,
            deep: None,
        }
    }
}

impl CheckSection {
    pub(super) fn policy(&self) -> CheckPolicy {
        CheckPolicy { rise: self.rise, fall: self.fall }
    }
}

/// `[limits]`
#[derive(Clone, Debug, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub struct LimitsSection {
    /// Device connections at once. Further ones get `421`.
    pub max_connections: usize,
    /// Connections at once from one address or IPv6 /64; 0: no limit. The cluster-wide limit is the connector's; this
    /// one keeps a flood away from the nodes.
    pub max_connections_per_source: usize,
    /// New connections per second from one address or IPv6 /64; 0: no limit.
    pub connections_per_source_per_second: u32,
    /// A session without traffic for this long is closed. Longer than all SMTP timeouts (RFC 5321 §4.5.3.2: up to ten
    /// minutes), because the node enforces those.
    #[serde(deserialize_with = "duration")]
    pub idle_timeout: Duration,
    /// How long a device may take to send its ClientHello on an implicit TLS port.
    #[serde(deserialize_with = "duration")]
    pub hello_timeout: Duration,
    /// `TCP_USER_TIMEOUT` of device connections: how long sent data may stay unacknowledged or unread. Nodes have more
    /// time.
    #[serde(deserialize_with = "duration")]
    pub user_timeout: Duration,
    /// Idle time before TCP keepalive probes test whether a device is still there.
    #[serde(deserialize_with = "duration")]
    pub keepalive: Duration,
}

impl Default for LimitsSection {
    fn default() -> Self {
        Self {
            max_connections: 10_000,
            // A tenth of `max_connections`: a whole site may share one address, and still cannot use up all
            // connections.
            max_connections_per_source: 1_000,
            // Ten times the rate of one server that opens a connection for each message.
            connections_per_source_per_second: 1_000,
            idle_timeout: Duration::from_secs(15 * 60),
            hello_timeout: Duration::from_secs(30),
            user_timeout: Duration::from_secs(30),
            keepalive: Duration::from_secs(60),
        }
    }
}

fn default_http() -> SocketAddr {
    SocketAddr::from(([127, 0, 0, 1], 9190))
}

fn default_drain_timeout() -> Duration {
    Duration::from_secs(30)
}

impl FrontConfig {
    /// Reads and checks a front file.
    ///
    /// # Errors
    /// When it cannot be read or parsed, or a value is invalid.
    pub fn load(path: &Path) -> Result<Self, ConfigError> {
        let mut config: Self = load_toml(path)?;
        config.check(path)?;
        if let Some(Err(cause)) = config.check.deep.as_mut().map(DeepSection::read) {
            let (path, key) = (path.to_owned(), "check.deep.password_file".to_owned());
            return Err(ConfigError::Value { path, key, cause });
        }
        Ok(config)
    }

    /// Parses and checks the text of a front file.
    ///
    /// # Errors
    /// As [`FrontConfig::load`].
    pub fn parse(path: &Path, text: &str) -> Result<Self, ConfigError> {
        let config: Self = parse_toml(path, text)?;
        config.check(path)?;
        Ok(config)
    }

    fn check(&self, path: &Path) -> Result<(), ConfigError> {
        let bad = |key: &str, cause: &str| Err(ConfigError::value(path, key, cause));
        if !is_name(&self.front.name) {
            return bad("front.name", "must be 1 to 63 letters, digits or hyphens, such as \"f1\"");
        }
        if let Some(wrong) = self.front.seed_addresses.iter().find(|address| !is_host_and_port(address)) {
            return bad("front.seed_addresses", &format!("\"{wrong}\" is not HOST:PORT"));
        }
        if let Some(Err((key, cause))) = self.join.as_ref().map(|join| join.check(true)) {
            return bad(key, &cause);
        }
        if self.listen.is_empty() {
            return bad("listen", "needs at least one [[listen]] socket");
        }
        if self.listen.iter().any(|socket| socket.service() == 0) {
            return bad("listen.service_port", "is needed when the address has port 0");
        }
        let mut sockets = vec![("front.http", self.front.http)];
        sockets.extend(self.listen.iter().map(|socket| ("listen.address", socket.address)));
        if let Some(cause) = same_socket(&sockets) {
            return bad("listen.address", &cause);
        }
        let check = &self.check;
        if check.rise == 0 || check.fall == 0 || check.max_attempts == 0 {
            return bad("check", "rise, fall and max_attempts must be at least 1");
        }
        if check.deep.is_some() && !check.starttls {
            return bad("check.deep", "needs starttls = true: a password is not sent in the clear");
        }
        let durations = [
            ("check.inter", check.inter),
            ("check.fastinter", check.fastinter),
            ("check.timeout", check.timeout),
            ("check.connect_timeout", check.connect_timeout),
            ("check.banner_timeout", check.banner_timeout),
            ("limits.idle_timeout", self.limits.idle_timeout),
            ("limits.hello_timeout", self.limits.hello_timeout),
            ("limits.user_timeout", self.limits.user_timeout),
            ("limits.keepalive", self.limits.keepalive),
        ];
        if let Some((key, _)) = durations.iter().find(|(_, value)| value.is_zero()) {
            return bad(key, "must be longer than nothing");
        }
        if check.banner_timeout_max < check.banner_timeout {
            return bad("check.banner_timeout_max", "must not be shorter than banner_timeout");
        }
        if self.limits.max_connections == 0 {
            return bad("limits.max_connections", "must be at least 1");
        }
        if let Some((key, cause)) = self.log.mistake() {
            return bad(key, cause);
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;

    const MINIMAL: &str =
        "[front]\nname = \"f1\"\ndata_dir = \"/tmp/x\"\n[[listen]]\naddress = \"127.0.0.1:2465\"\nservice_port = 465\n";

    fn parse(text: &str) -> Result<FrontConfig, ConfigError> {
        FrontConfig::parse(Path::new("front.toml"), text)
    }

    #[test]
    fn a_minimal_file_is_enough() {
        let config = parse(MINIMAL).unwrap();
        assert_eq!(config.front.balance, Algorithm::LeastConnections);
        assert!(config.listen[0].is_implicit_tls());
        assert_eq!(config.front.socket(), Path::new("/tmp/x/front.sock"));
        let CheckSection { connect_timeout, banner_timeout, banner_timeout_max, .. } = config.check;
        let deadlines = [connect_timeout, banner_timeout, banner_timeout_max].map(|deadline| deadline.as_millis());
        assert_eq!(deadlines, [300, 1_000, 30_000], "to connect, to the banner, and under overload");
    }

    #[test]
    fn an_unknown_key_names_the_key_meant() {
        let error = parse(&MINIMAL.replace("service_port", "service_prot")).unwrap_err().to_string();
        assert!(error.starts_with("front.toml:6:1") && error.contains("did you mean `service_port`?"), "{error}");
    }

    #[test]
    fn the_password_of_the_deep_probe_is_read_with_the_file_and_never_printed() {
        let dir = tempfile::tempdir().unwrap();
        let (file, password) = (dir.path().join("front.toml"), dir.path().join("password"));
        let deep = format!("{MINIMAL}[check.deep]\nuser = \"probe@corp.example\"\npassword_file = {password:?}\n");
        std::fs::write(&file, deep).unwrap();
        let error = FrontConfig::load(&file).unwrap_err().to_string();
        assert!(error.contains("check.deep.password_file") && error.contains("No such file"), "{error}");
        std::fs::write(&password, "\u{feff}tiger\r\nsecond line\r\n").unwrap();
        let config = FrontConfig::load(&file).unwrap();
        assert_eq!(config.check.deep.as_ref().unwrap().password.expose(), "tiger");
        assert!(!format!("{config:?}").contains("tiger"), "{config:?}");
    }

    #[test]
    fn values_that_make_no_sense_name_their_key() {
        let cases = [
            ("\"f1\"", "\"f 1\"", "front.name"),
            ("service_port = 465", "service_port = 0", "listen.service_port"),
            ("465\n", "465\n[[listen]]\naddress = \"127.0.0.1:2465\"\n", "listen.address"),
            ("465\n", "465\n[check]\nfall = 0\n", "check"),
            ("465\n", "465\n[check]\ninter = \"0s\"\n", "check.inter"),
            ("465\n", "465\n[check]\nbanner_timeout = \"31s\"\n", "check.banner_timeout_max"),
            ("465\n", "465\n[limits]\nmax_connections = 0\n", "limits.max_connections"),
            (
                "465\n",
                "465\n[check]\nstarttls = false\n[check.deep]\nuser = \"p\"\npassword_file = \"p\"\n",
                "check.deep",
            ),
        ];
        for (from, to, key) in cases {
            let error = parse(&MINIMAL.replace(from, to)).unwrap_err().to_string();
            assert!(error.contains(&format!("front.toml: {key}: ")), "{to}: {error}");
        }
    }
}
