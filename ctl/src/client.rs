//! Connects to the cluster: gRPC over mutual TLS to any member, or over a local Unix socket. Endpoints are tried in
//! order. A read is repeated on the next one, a change only when it is certain that nothing was changed.

use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use hyper_util::rt::TokioIo;
use posthouse_proto::rpc::{self, AdminCall, AdminClient, Payload, Replies, Rpc, StreamRpc};
use posthouse_proto::v1::local_client::LocalClient;
use posthouse_proto::v1::{ClusterStatusReply, ClusterStatusRequest, RenewCertificateRequest};
use posthouse_runtime::hosts::{HostError, Hosts, host_and_port};
use prost::bytes::Bytes;
use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, PrivateKeyDer, ServerName};
use rustls::{ClientConfig, RootCertStore};
use tokio::io::AsyncBufReadExt;
use tokio::net::{TcpStream, UnixStream};
use tokio::time::{Instant, timeout};
use tokio_rustls::TlsConnector;
use tonic::metadata::{Ascii, MetadataValue};
use tonic::transport::{Channel, Endpoint};
use tonic::{Request, Status};

use crate::context::{Context, ContextStore};
use crate::error::{Exit, Failure, code, deepest_cause, nearest};
use crate::output::progress::with_progress;

/// Every member's certificate carries this name.
const MEMBER_DNS_NAME: &str = "node.posthouse.internal";
/// Time limit of a connection when there are more endpoints. A host that is up answers within milliseconds.
const CONNECT_TIMEOUT_MAX: Duration = Duration::from_secs(3);
/// How long to wait for a leader. An election ends within three seconds.
const ELECTION_PATIENCE: Duration = Duration::from_secs(3);
/// Time between two tries to find a leader.
const ELECTION_PAUSE: Duration = Duration::from_millis(200);
/// How much later than `--wait` the answer may come.
pub(crate) const WAIT_MARGIN: Duration = Duration::from_secs(5);

/// The address of a member or of the local process.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Target {
    /// `host:port`, over mutual TLS.
    Tcp(String),
    /// A Unix socket. The node gets the caller's user from the kernel.
    Unix(PathBuf),
}

impl Target {
    /// Reads `host:port` or `unix:/path`.
    ///
    /// # Errors
    /// When it is neither.
    pub(crate) fn parse(text: &str) -> Result<Self, Failure> {
        if let Some(path) = text.strip_prefix("unix:") {
            return Ok(Self::Unix(path.into()));
        }
        let port =
            text.rsplit_once(':').filter(|(host, _)| !host.is_empty()).and_then(|(_, port)| port.parse::<u16>().ok());
        match port {
            Some(1..) => Ok(Self::Tcp(text.to_owned())),
            _ => Err(Failure::usage(
                format!("\"{text}\" is not an endpoint"),
                "an endpoint is HOST:PORT or unix:/path",
                "--endpoint n1.corp.example:7180",
            )),
        }
    }
}

impl std::fmt::Display for Target {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match self {
            Self::Tcp(address) => f.write_str(address),
            Self::Unix(path) => write!(f, "unix:{}", path.display()),
        }
    }
}

/// The context that gets the members' addresses.
struct Learner {
    store: ContextStore,
    context: String,
}

/// A client of one cluster, or of one process on this machine.
pub(crate) struct Client {
    /// The header for the context's token.
    authorization: Option<MetadataValue<Ascii>>,
    targets: Vec<Target>,
    tls: Option<Arc<ClientConfig>>,
    server_name: String,
    timeout: Duration,
    /// Index of the present target.
    at: usize,
    /// The connection to the present target.
    open: Option<Channel>,
    learner: Option<Learner>,
}

impl Client {
    /// A client that tries `targets` in order. `timeout` limits each call.
    ///
    /// # Errors
    /// When the identity of `context` cannot be used.
    pub(crate) fn new(targets: Vec<Target>, context: Option<&Context>, timeout: Duration) -> Result<Self, Failure> {
        let tls = context.filter(|context| !context.ca.is_empty()).map(client_config).transpose()?;
        let token = context.map(|context| context.token.as_str()).filter(|token| !token.is_empty());
        let header = token.map(|token| MetadataValue::try_from(format!("Bearer {token}"))).transpose();
        let header = header.map_err(|error| broken("token", &error))?;
        Ok(Self {
            authorization: header,
            targets,
            tls,
            server_name: MEMBER_DNS_NAME.to_owned(),
            timeout,
            at: 0,
            open: None,
            learner: None,
        })
    }

    /// Keeps the members' addresses in `context`, so that it still works without the node that it was created on.
    pub(crate) fn learn_into(&mut self, store: ContextStore, context: &str) {
        self.learner = Some(Learner { store, context: context.to_owned() });
    }

    /// Makes a call that changes nothing. If an endpoint does not answer, the next one is tried.
    ///
    /// # Errors
    /// The cluster's answer, or that no endpoint answered.
    pub(crate) async fn read<Q: Payload, R: Payload>(&mut self, rpc: Rpc<Q, R>, request: &Q) -> Result<R, Failure> {
        decode(self.read_encoded(rpc.call, &request.encode_to_vec()).await?)
    }

    /// As [`Client::read`], for a call with a stream of replies.
    ///
    /// # Errors
    /// The cluster's answer, or that no endpoint answered.
    pub(crate) async fn open<Q: Payload, R: Payload>(
        &mut self,
        rpc: StreamRpc<Q, R>,
        request: &Q,
    ) -> Result<Replies<R>, Failure> {
        self.at_any_endpoint(async |admin| admin.open(rpc, request).await).await
    }

    async fn read_encoded(&mut self, call: AdminCall, request: &[u8]) -> Result<Bytes, Failure> {
        self.at_any_endpoint(async |admin| admin.send_encoded(call, request.to_vec()).await).await
    }

    async fn at_any_endpoint<T>(&mut self, call: impl AsyncFn(AdminClient) -> Result<T, Status>) -> Result<T, Failure> {
        let mut last = None;
        for _ in 0..self.targets.len() {
            let channel = match self.channel().await {
                Ok(channel) => channel,
                Err(failure) => return Err(last.unwrap_or(failure)),
            };
            last = Some(match timeout(self.timeout, call(self.admin(channel))).await {
                Ok(Ok(reply)) => return Ok(reply),
                Ok(Err(status)) => {
                    let failure = Failure::from_status(&status);
                    if connection_broke(&status, &failure) {
                        let target = self.targets.get(self.at).map(ToString::to_string).unwrap_or_default();
                        unreachable(&[format!("{target}: {}", deepest_cause(&status))])
                    } else if nothing_was_done(&failure) {
                        failure
                    } else {
                        return Err(failure);
                    }
                }
                Err(_) => no_answer(self.timeout, "the endpoint accepted the request and did not answer"),
            });
            self.advance();
        }
        Err(last.unwrap_or_else(|| unreachable(&[])))
    }

    /// Makes a change. The next endpoint is tried only when it is certain that nothing was changed: no connection, no
    /// leader, or a node without a cluster. During an election, all endpoints are tried again.
    ///
    /// # Errors
    /// The cluster's answer, or that no endpoint answered. Then the change may still be made.
    pub(crate) async fn write<Q: Payload, R: Payload>(&mut self, rpc: Rpc<Q, R>, request: &Q) -> Result<R, Failure> {
        decode(with_progress(self.write_encoded(rpc.call, &request.encode_to_vec())).await?)
    }

    async fn write_encoded(&mut self, call: AdminCall, request: &[u8]) -> Result<Bytes, Failure> {
        let patience = Instant::now() + self.timeout.min(ELECTION_PATIENCE);
        loop {
            let mut last = None;
            for _ in 0..self.targets.len() {
                let channel = match self.channel().await {
                    Ok(channel) => channel,
                    Err(failure) => return Err(last.unwrap_or(failure)),
                };
                match timeout(self.timeout, self.admin(channel).send_encoded(call, request.to_vec())).await {
                    Ok(Ok(reply)) => return Ok(reply),
                    Ok(Err(status)) => {
                        let failure = Failure::from_status(&status);
                        if connection_broke(&status, &failure) {
                            return Err(no_answer(self.timeout, &deepest_cause(&status)));
                        }
                        if !nothing_was_done(&failure) {
                            return Err(failure);
                        }
                        last = Some(failure);
                    }
                    Err(_) => {
                        return Err(no_answer(self.timeout, "the endpoint accepted the change and did not answer"));
                    }
                }
                self.advance();
            }
            let failure = last.unwrap_or_else(|| unreachable(&[]));
            if failure.code() != code::NO_LEADER || Instant::now() >= patience {
                return Err(failure);
            }
            tokio::time::sleep(ELECTION_PAUSE).await;
        }
    }

    /// The state of the cluster. Keeps the members' addresses in the context.
    ///
    /// # Errors
    /// As [`Client::read`].
    pub(crate) async fn cluster_status(&mut self) -> Result<ClusterStatusReply, Failure> {
        let request = ClusterStatusRequest::default();
        let reply = self.read(rpc::ClusterStatus, &request).await?;
        self.learn(&reply).await;
        Ok(reply)
    }

    /// A client of the local process behind the first target.
    ///
    /// # Errors
    /// When it cannot be reached.
    pub(crate) async fn local(&mut self) -> Result<LocalClient<Channel>, Failure> {
        Ok(LocalClient::new(self.channel().await?))
    }

    /// Opens a new connection for the next call, because the process may have started again.
    pub(crate) fn reconnect(&mut self) {
        self.open = None;
    }

    /// Limits the time of the next calls.
    pub(crate) fn set_timeout(&mut self, timeout: Duration) {
        self.timeout = timeout;
    }

    /// Whether all targets are local sockets.
    pub(crate) fn is_local(&self) -> bool {
        self.targets.iter().all(|target| matches!(target, Target::Unix(_)))
    }

    /// Connects to the node `name` only. Its address comes from the cluster, and its certificate must have its name.
    ///
    /// # Errors
    /// When there is no such node, or no certificate for a connection to it.
    pub(crate) async fn narrow_to(mut self, name: &str) -> Result<Self, Failure> {
        let status = self.cluster_status().await?;
        let Some(member) = status.members.iter().find(|member| member.name == name) else {
            let names = status.members.iter().map(|member| member.name.as_str());
            return Err(Failure::new(
                Exit::NotFound,
                "PH-NODE-001",
                format!("node \"{name}\" not found"),
                "the cluster has no node of that name",
                "posthousectl node list",
            )
            .with_suggestion(nearest(name, names)));
        };
        if self.tls.is_none() {
            if status.answered_by == name {
                return Ok(self);
            }
            return Err(Failure::new(
                Exit::NotPermitted,
                code::NO_IDENTITY,
                format!("node \"{name}\" cannot be reached through the local socket"),
                format!("it belongs to node \"{}\", and no context with a certificate is chosen", status.answered_by),
                "--context NAME",
            ));
        }
        self.targets = vec![Target::Tcp(member.address.clone())];
        self.server_name = format!("{name}.{MEMBER_DNS_NAME}");
        self.at = 0;
        self.open = None;
        Ok(self)
    }

    /// Keeps in the context where the members are, which CAs they have, and a certificate that the first of these
    /// signed. Otherwise the context would end with a CA that is replaced. The command succeeds even if that fails.
    async fn learn(&mut self, status: &ClusterStatusReply) {
        let Some((store, name)) = self.learner.as_ref().map(|learner| (learner.store.clone(), learner.context.clone()))
        else {
            return;
        };
        let Some(known) = store.load().ok().and_then(|contexts| contexts.contexts.get(&name).cloned()) else { return };
        let mut next = known.clone();
        let members: Vec<String> =
            status.members.iter().map(|member| member.address.clone()).filter(|address| !address.is_empty()).collect();
        if !members.is_empty() {
            // An address that a member has given up would be tried first by each command, until its timeout.
            // A member that has got a name may still have its address, which also works without name servers.
            let has_names = members.iter().any(|member| member.parse::<std::net::SocketAddr>().is_err());
            next.endpoints
                .retain(|endpoint| has_names || members.contains(endpoint) || !known.members.contains(endpoint));
            if next.endpoints.is_empty() {
                let answering = status.members.iter().filter(|member| member.name == status.answered_by);
                next.endpoints = answering.map(|member| member.address.clone()).collect();
            }
            next.members = members;
        }
        if !status.ca_pem.is_empty() && status.ca_pem != known.ca && !known.ca.is_empty() {
            next.ca.clone_from(&status.ca_pem);
            if !known.cert.is_empty() {
                let request = RenewCertificateRequest { certificate_pem: known.cert.clone() };
                match self.read(rpc::RenewCertificate, &request).await {
                    Ok(renewed) => next.cert = renewed.chain_pem,
                    // The old certificate needs the old CA.
                    Err(_) => next.ca.clone_from(&known.ca),
                }
            }
        }
        if next != known {
            let _ = store.update(|contexts| {
                contexts.contexts.insert(name.clone(), next);
                Ok(())
            });
        }
    }

    /// A client on this connection that sends the context's token, if it has one, with each call.
    fn admin(&self, channel: Channel) -> AdminClient {
        let mut head = Request::new(());
        // The node reads it only on its local socket, where it knows no name.
        if let Some(name) = std::env::var("SUDO_USER").ok().and_then(|name| name.parse().ok()) {
            head.metadata_mut().insert(posthouse_proto::SUDO_METADATA, name);
        }
        if let Some(value) = &self.authorization {
            head.metadata_mut().insert("authorization", value.clone());
        }
        AdminClient::new(channel).with_head(head)
    }

    /// The open connection, or a new one to the first target that accepts it, starting with the present one.
    async fn channel(&mut self) -> Result<Channel, Failure> {
        if let Some(channel) = &self.open {
            return Ok(channel.clone());
        }
        let (mut refused, mut of_other_clusters) = (Vec::new(), 0);
        for _ in 0..self.targets.len() {
            let Some(target) = self.targets.get(self.at) else { break };
            match self.connect(target).await {
                Ok(channel) => {
                    self.open = Some(channel.clone());
                    return Ok(channel);
                }
                Err(ConnectError::AnotherCluster) => {
                    refused.push(format!("{target}: its certificate is not from the context's CA"));
                    of_other_clusters += 1;
                }
                Err(ConnectError::Other(cause)) => match target {
                    Target::Unix(path) if self.targets.len() == 1 && is_denied(path) => {
                        return Err(not_permitted(path));
                    }
                    _ => refused.push(format!("{target}: {cause}")),
                },
            }
            self.advance();
        }
        let is_another_cluster = of_other_clusters > 0 && of_other_clusters == refused.len();
        Err(if is_another_cluster { another_cluster(&refused) } else { unreachable(&refused) })
    }

    /// Moves to the next target; after the last one, to the first.
    fn advance(&mut self) {
        self.open = None;
        self.at = (self.at + 1) % self.targets.len().max(1);
    }

    /// Waits for the name in `address`, outside the time limit of a connection. All targets are looked up at once, so
    /// that a silent name server costs its time once.
    async fn look_up(&self, address: &str) -> Result<(), ConnectError> {
        for target in &self.targets {
            if let Target::Tcp(other) = target
                && let Some((host, _)) = host_and_port(other)
            {
                Hosts::system().prefetch(host);
            }
        }
        let Some((host, _)) = host_and_port(address) else { return Ok(()) };
        let found = timeout(self.timeout, Hosts::system().addresses(host)).await;
        let found = found.unwrap_or_else(|_| Err(HostError::timed_out()));
        found.map(drop).map_err(|error| ConnectError::Other(error.to_string()))
    }

    async fn connect(&self, target: &Target) -> Result<Channel, ConnectError> {
        let limit = if self.targets.len() > 1 { self.timeout.min(CONNECT_TIMEOUT_MAX) } else { self.timeout };
        // The URI is only the authority of requests; the connectors below have the address.
        let endpoint = Endpoint::from_static("http://node.posthouse.internal");
        let connected = match target {
            Target::Unix(path) => {
                let path = path.clone();
                let connector = tower::service_fn(move |_| connect_unix(path.clone()));
                timeout(limit, endpoint.connect_with_connector(connector)).await
            }
            Target::Tcp(address) => {
                let config =
                    self.tls.clone().ok_or_else(|| ConnectError::Other("no certificate; use a context".to_owned()))?;
                self.look_up(address).await?;
                let (address, name) = (address.clone(), self.server_name.clone());
                let connector =
                    tower::service_fn(move |_| connect_tls(address.clone(), name.clone(), Arc::clone(&config)));
                timeout(limit, endpoint.connect_with_connector(connector)).await
            }
        };
        match connected {
            Ok(Ok(channel)) => Ok(channel),
            Ok(Err(error)) if is_of_another_cluster(&error) => Err(ConnectError::AnotherCluster),
            Ok(Err(error)) => Err(ConnectError::Other(in_words(&deepest_cause(&error)))),
            Err(_) => Err(ConnectError::Other(format!("no connection within {}", humantime::format_duration(limit)))),
        }
    }
}

/// Why there is no connection to a target.
enum ConnectError {
    /// Its certificate is not from the context's CA.
    AnotherCluster,
    Other(String),
}

fn decode<R: Payload>(reply: Bytes) -> Result<R, Failure> {
    rpc::decode(reply).map_err(|status| Failure::from_status(&status))
}

async fn connect_unix(path: PathBuf) -> io::Result<TokioIo<UnixStream>> {
    UnixStream::connect(&path).await.map(TokioIo::new)
}

async fn connect_tls(
    address: String,
    name: String,
    config: Arc<ClientConfig>,
) -> io::Result<TokioIo<tokio_rustls::client::TlsStream<TcpStream>>> {
    let tcp = Hosts::system().connect(&address, TcpStream::connect).await?;
    tcp.set_nodelay(true)?;
    let name = ServerName::try_from(name).map_err(io::Error::other)?;
    let mut stream = TlsConnector::from(config).connect(name, tcp).await?;
    // In TLS 1.3 a node refuses a certificate after the handshake. Its first bytes are that alert, or HTTP/2's settings.
    stream.fill_buf().await?;
    Ok(TokioIo::new(stream))
}

fn broken(what: &str, error: &dyn std::error::Error) -> Failure {
    Failure::new(
        Exit::Invalid,
        code::CONTEXT_FILE,
        format!("the context's {what} cannot be used"),
        error.to_string(),
        "create the context again: posthousectl context add",
    )
}

/// TLS with the context's certificate, unless it has a token instead. Only the cluster's own CA is trusted.
fn client_config(context: &Context) -> Result<Arc<ClientConfig>, Failure> {
    let mut roots = RootCertStore::empty();
    for certificate in CertificateDer::pem_slice_iter(context.ca.as_bytes()) {
        let certificate = certificate.map_err(|error| broken("ca", &error))?;
        roots.add(certificate).map_err(|error| broken("ca", &error))?;
    }
    let provider = Arc::new(rustls::crypto::aws_lc_rs::default_provider());
    let builder = ClientConfig::builder_with_provider(provider)
        .with_safe_default_protocol_versions()
        .map_err(|error| broken("tls", &error))?
        .with_root_certificates(roots);
    let mut config = if context.cert.is_empty() && !context.token.is_empty() {
        builder.with_no_client_auth()
    } else {
        let chain: Vec<_> = CertificateDer::pem_slice_iter(context.cert.as_bytes())
            .collect::<Result<_, _>>()
            .map_err(|error| broken("cert", &error))?;
        let key = PrivateKeyDer::from_pem_slice(context.key.as_bytes()).map_err(|error| broken("key", &error))?;
        builder.with_client_auth_cert(chain, key).map_err(|error| broken("cert and key", &error))?
    };
    config.alpn_protocols = vec![b"h2".to_vec()];
    Ok(Arc::new(config))
}

/// Whether it is certain that nothing was changed, because the node has no leader or belongs to no cluster.
fn nothing_was_done(failure: &Failure) -> bool {
    matches!(failure.code(), code::NO_LEADER | code::NO_CLUSTER)
}

/// Whether the connection broke before the node answered. Only errors of the local transport have a source.
fn connection_broke(status: &Status, failure: &Failure) -> bool {
    match failure.code() {
        code::UNREACHABLE => true,
        code::NO_ANSWER | code::UNNAMED => std::error::Error::source(status).is_some(),
        _ => false,
    }
}

/// `connection refused` for `Connection refused (os error 111)`.
fn in_words(cause: &str) -> String {
    let words = cause.split(" (os error").next().unwrap_or(cause);
    let mut letters = words.chars();
    let first = letters.next().into_iter().flat_map(char::to_lowercase);
    if words == cause { cause.to_owned() } else { first.chain(letters).collect() }
}

/// Whether a connection failed because the node's certificate is signed by another CA.
fn is_of_another_cluster(error: &(dyn std::error::Error + 'static)) -> bool {
    use rustls::{CertificateError as Cause, Error};
    let mut next = Some(error);
    while let Some(error) = next {
        let inner = error.downcast_ref::<io::Error>().and_then(io::Error::get_ref);
        // The CAs of two clusters with the same name differ only in their keys, so that a signature is wrong.
        if let Some(Error::InvalidCertificate(Cause::UnknownIssuer | Cause::BadSignature)) =
            inner.and_then(|inner| inner.downcast_ref::<Error>())
        {
            return true;
        }
        next = error.source();
    }
    false
}

fn no_answer(waited: Duration, cause: &str) -> Failure {
    Failure::new(
        Exit::TimedOut,
        code::NO_ANSWER,
        format!("no answer within {}; a change may still be made", humantime::format_duration(waited)),
        cause,
        "before you repeat a change, check: posthousectl history list; for messages: posthousectl message trace",
    )
}

/// Whether this user may not connect to a socket, or not even look into its directory.
fn is_denied(socket: &Path) -> bool {
    let tried = std::os::unix::net::UnixStream::connect(socket);
    tried.is_err_and(|error| error.kind() == io::ErrorKind::PermissionDenied)
}

/// Whether a node, which this context trusts, has found no CA for the context's certificate. The old and the new CA of a
/// cluster have the same name, so that the signature is wrong (RFC 8446 §6.2: `decrypt_error`).
fn is_refused_certificate(cause: &str) -> bool {
    ["received fatal alert: DecryptError", "received fatal alert: UnknownCA"].iter().any(|alert| cause.contains(alert))
}

fn outdated_certificate(cause: &str) -> Failure {
    Failure::new(
        Exit::Unreachable,
        code::UNREACHABLE,
        "the cluster no longer accepts the certificate of this context",
        format!("its CA was replaced while this context was not in use ({cause})"),
        "another administrator, or root on a node, runs posthousectl user remove NAME --keep-access, then posthousectl \
         user add NAME --role ROLE. With that file, run here: posthousectl context remove CONTEXT, then posthousectl \
         context add CONTEXT --from-file NAME.toml",
    )
}

fn another_cluster(refused: &[String]) -> Failure {
    Failure::new(
        Exit::Unreachable,
        code::UNREACHABLE,
        "this context belongs to another cluster",
        refused.join("\n"),
        "choose the context of this cluster: --context NAME; to see them: posthousectl context list",
    )
}

pub(crate) fn unreachable(refused: &[String]) -> Failure {
    if let Some(cause) = refused.iter().find(|cause| is_refused_certificate(cause)) {
        return outdated_certificate(cause);
    }
    let cause = if refused.is_empty() { "there is no endpoint to try".to_owned() } else { refused.join("\n") };
    Failure::new(
        Exit::Unreachable,
        code::UNREACHABLE,
        "no endpoint could be reached",
        cause,
        "check that the node is running, or give another: --endpoint HOST:PORT or --socket PATH",
    )
}

/// The error for a local socket that this user may not use.
fn not_permitted(socket: &Path) -> Failure {
    Failure::new(
        Exit::Unreachable,
        code::UNREACHABLE,
        format!("permission denied: {}", socket.display()),
        "only root and the node's user may use it",
        "repeat the command with sudo, or choose a context: --context NAME",
    )
}

/// The error when there is neither a context nor a local node.
pub(crate) fn nowhere_to_go(socket: &Path) -> Failure {
    Failure::new(
        Exit::Unreachable,
        code::UNREACHABLE,
        "no cluster is chosen",
        format!("there is no current context, and no node on this machine ({} does not exist)", socket.display()),
        "to make this machine a node: sudo posthouse setup. For a cluster elsewhere: --context NAME, or for a first context \
         posthousectl context add NAME --from-file FILE, with the file that posthousectl user add writes on a node",
    )
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;

    #[test]
    fn endpoints_are_a_host_and_port_or_a_socket() {
        assert_eq!(Target::parse("n1:7100").unwrap(), Target::Tcp("n1:7100".into()));
        assert_eq!(Target::parse("[::1]:7100").unwrap(), Target::Tcp("[::1]:7100".into()));
        assert_eq!(Target::parse("unix:/run/x.sock").unwrap(), Target::Unix("/run/x.sock".into()));
        for text in ["", "n1", ":7100", "n1:", "n1:0", "n1:70000", "http://n1"] {
            assert_eq!(Target::parse(text).unwrap_err().exit_code(), Exit::Usage as u8, "{text}");
        }
    }

    #[test]
    fn a_context_with_a_broken_identity_is_invalid() {
        let context = Context { ca: "not pem".into(), ..Context::default() };
        let failure = Client::new(vec![], Some(&context), Duration::from_secs(1)).map(|_| ()).unwrap_err();
        assert_eq!(failure.exit_code(), Exit::Invalid as u8);
    }
}
