//! The caller's side of the Formation service: asks the addresses of `[join]`, and believes only an answer that proves
//! the secret.

use std::net::SocketAddr;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use hyper_util::rt::TokioIo;
use posthouse_admin::carried;
use posthouse_core::pki::Identity;
use posthouse_core::tls::any_name;
use posthouse_policy::release;
use posthouse_policy::state::MachineKind;
use posthouse_proto::v1::{self, formation_client::FormationClient};
use posthouse_runtime::hosts::{self, Hosts, host_and_port};
use posthouse_runtime::join_section::{JOIN_ADDRESSES_MAX, JoinSection};
use posthouse_runtime::shared_secret::{Secret, Side, binding, client_config, no_cluster_port};
use posthouse_runtime::shutdown::run_blocking;
use tokio::time::{Instant, timeout};
use tokio_rustls::TlsConnector;
use tonic::transport::Endpoint;
use tonic::{Code, Status};

use super::bootstrap::{Joined, deepest};
use super::older_members;

/// Pause between two rounds of questions.
pub(super) const ASK_INTERVAL: Duration = Duration::from_secs(1);
/// Pause after a member has refused to admit this machine: each attempt is a line in its log.
pub(super) const REFUSED_PAUSE: Duration = Duration::from_secs(5);
const ASK_TIMEOUT: Duration = Duration::from_secs(3);
const ADMISSION_TIMEOUT: Duration = Duration::from_secs(15);
/// How often the same reason for waiting is logged.
const REMINDER_INTERVAL: Duration = Duration::from_secs(60);

/// A machine with its secrets, for one round of questions.
pub(super) struct Asker<'a> {
    join: &'a JoinSection,
    kind: MachineKind,
    name: &'a str,
    /// Its id as a member; 0 if it is none.
    node_id: u64,
    secrets: Vec<Secret>,
    /// What is asked besides the founders.
    pub(super) further: Vec<String>,
}

impl<'a> Asker<'a> {
    pub(super) async fn new(join: &'a JoinSection, kind: MachineKind, name: &'a str) -> Result<Self, String> {
        let section = join.clone();
        let (secrets, further) =
            run_blocking(move || (Secret::read(&section.secret_file), section.further_addresses())).await;
        Ok(Self { join, kind, name, node_id: 0, secrets: secrets?, further: further? })
    }

    /// Also asks whether the member with this id was removed.
    pub(super) fn for_member(self, node_id: u64) -> Self {
        Self { node_id, ..self }
    }

    /// The error says why there is no answer.
    pub(super) async fn ask(&self, address: &str) -> Result<v1::AskReply, String> {
        self.call(address, None, ASK_TIMEOUT).await
    }

    /// Asks the member at `address` to admit this machine.
    pub(super) async fn join(&self, address: &str, request: v1::JoinRequest) -> Result<Joined, String> {
        let (key_pem, csr_pem) = Identity::request().map_err(|error| error.to_string())?;
        let answer = self.call(address, Some(v1::JoinRequest { csr_pem, ..request }), ADMISSION_TIMEOUT).await;
        let reply = answer.and_then(|reply| reply.joined.ok_or_else(|| "it is no member".to_owned()));
        Ok(Joined { reply: reply.map_err(|cause| format!("{address}: {cause}"))?, key_pem })
    }

    async fn call(
        &self,
        address: &str,
        join: Option<v1::JoinRequest>,
        limit: Duration,
    ) -> Result<v1::AskReply, String> {
        let answer = timeout(limit, self.exchange(address, join)).await;
        answer.map_err(|_| format!("no answer within {} s", limit.as_secs()))?.map_err(|status| in_words(&status))
    }

    async fn exchange(&self, address: &str, join: Option<v1::JoinRequest>) -> Result<v1::AskReply, Status> {
        let exported = Arc::new(OnceLock::new());
        let (called, export) = (address.to_owned(), Arc::clone(&exported));
        let connector = tower::service_fn(move |_| {
            let (address, export) = (called.clone(), Arc::clone(&export));
            async move {
                let tcp = hosts::connect(&address).await?;
                tcp.set_nodelay(true)?;
                let connector = TlsConnector::from(client_config().map_err(std::io::Error::other)?);
                let tls = connector.connect(any_name(), tcp).await.map_err(no_cluster_port)?;
                export.get_or_init(|| binding(tls.get_ref().1));
                Ok::<_, std::io::Error>(TokioIo::new(tls))
            }
        });
        let channel = Endpoint::from_static("http://node.posthouse.internal").connect_with_connector(connector).await;
        let channel = channel.map_err(|error| Status::unavailable(deepest(&error)))?;
        if join.is_some() {
            older_members::check(std::iter::once((address.to_owned(), channel.clone())), older_members::PATIENCE)
                .await?;
        }
        let binding = exported.get().copied().flatten().ok_or_else(|| Status::unavailable("it has no TLS 1.3"))?;
        let request = v1::AskRequest {
            kind: self.kind.as_str().to_owned(),
            proofs: self.secrets.iter().map(|secret| secret.prove(&binding, Side::Client)).collect(),
            cluster: self.join.cluster.clone(),
            name: self.name.to_owned(),
            join,
            node_id: self.node_id,
        };
        let reply = FormationClient::new(channel).ask(request).await?.into_inner();
        match self.secrets.iter().any(|secret| secret.is_proved_by(&reply.proof, &binding, Side::Server)) {
            true => Ok(reply),
            false => Err(Status::unauthenticated("its answer does not prove the secret")),
        }
    }
}

pub(super) fn in_words(status: &Status) -> String {
    match carried(status) {
        Some(problem) if problem.code == "PH-JOIN-010" => problem.cause,
        Some(problem) => format!("{}: {}; {}", problem.message, problem.cause, problem.fix),
        None if status.code() == Code::Unimplemented => format!("its version is too old: {}", release::rule()),
        None if std::error::Error::source(status).is_none() => status.message().to_owned(),
        None => deepest(status),
    }
}

/// All addresses of an entry of `join.discover`.
pub(super) async fn addresses_of(name: &str) -> Result<Vec<String>, String> {
    if name.parse::<SocketAddr>().is_ok() {
        return Ok(vec![name.to_owned()]);
    }
    let (host, port) = host_and_port(name).ok_or("it is not HOST:PORT")?;
    let found = timeout(ASK_TIMEOUT, Hosts::system().addresses(host)).await.map_err(|_| "DNS does not answer")?;
    let found = found.map_err(|error| error.to_string())?;
    // An old list may lack a member, beside which no new cluster must form.
    if let Some(failure) = Hosts::system().failure(name) {
        return Err(failure.error.to_string());
    }
    let mut addresses: Vec<String> = found.into_iter().map(|ip| SocketAddr::new(ip, port).to_string()).collect();
    addresses.sort();
    addresses.dedup();
    if addresses.len() > JOIN_ADDRESSES_MAX {
        return Err(format!("it has more than {JOIN_ADDRESSES_MAX} addresses"));
    }
    Ok(addresses)
}

/// Logs why a machine waits: when the reason changes, and once a minute.
#[derive(Default)]
pub(super) struct WaitLog(Option<(String, Instant)>);

impl WaitLog {
    pub(super) fn note(&mut self, reason: &str) {
        if self.0.as_ref().is_none_or(|(last, at)| last != reason || at.elapsed() >= REMINDER_INTERVAL) {
            tracing::warn!(reason, "waiting to join the cluster");
            self.0 = Some((reason.to_owned(), Instant::now()));
        }
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use posthouse_proto::v1::formation_server::{Formation, FormationServer};
    use posthouse_runtime::shutdown::Scope;
    use tonic::{Request, Response};

    use super::*;

    /// Has no secret, and answers with the caller's own proof.
    struct Impostor;

    #[tonic::async_trait]
    impl Formation for Impostor {
        async fn ask(&self, request: Request<v1::AskRequest>) -> Result<Response<v1::AskReply>, Status> {
            let proof = request.into_inner().proofs.remove(0);
            Ok(Response::new(v1::AskReply { proof, standing: "empty".to_owned(), ..Default::default() }))
        }
    }

    #[tokio::test]
    async fn an_answer_without_the_secret_is_no_answer() {
        let (listener, scope) = (tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap(), Scope::new());
        let address = listener.local_addr().unwrap().to_string();
        let tls = tokio::sync::watch::channel(posthouse_core::tls::waiting_server_config().unwrap()).1;
        let router = tonic::transport::Server::builder().add_service(FormationServer::new(Impostor));
        posthouse_core::rpc::serve_tls(
            listener,
            tls,
            String::new(),
            Arc::default(),
            router,
            Arc::new(|_| false),
            &scope,
        );
        let join = serde_json::from_str(r#"{"cluster": "mail", "secret_file": "", "founders": []}"#).unwrap();
        let asker = Asker {
            join: &join,
            kind: MachineKind::Node,
            name: "n1",
            node_id: 0,
            secrets: vec![Secret::of_hash("secret")],
            further: Vec::new(),
        };
        assert_eq!(asker.ask(&address).await.unwrap_err(), "its answer does not prove the secret");
    }
}
