//! A context from a token alone. The token of a cluster that forms by itself exists before the cluster's CA, so a member
//! proves that it has the token's hash, and sends the CA. The token is not sent before that.

use std::path::Path;
use std::sync::{Arc, OnceLock};
use std::time::Duration;
use std::{error, io};

use hyper_util::rt::TokioIo;
use posthouse_proto::problem::{Exit, code};
use posthouse_proto::v1::{AskReply, AskRequest, formation_client::FormationClient};
use posthouse_runtime::client_tls::any_name;
use posthouse_runtime::shared_secret::{Secret, Side, binding, client_config, no_cluster_port};
use tokio::net::TcpStream;
use tokio_rustls::TlsConnector;
use tonic::transport::Endpoint;

use crate::client::unreachable;
use crate::context::Context;
use crate::error::{Failure, deepest_cause};

/// Adds token, CA and cluster to a context that has endpoints.
///
/// # Errors
/// When the file has no token, or no endpoint proves it.
pub(crate) async fn complete(context: Context, file: &Path, timeout: Duration) -> Result<Context, Failure> {
    let unusable = |cause| Failure::new(Exit::Invalid, code::FILE, "the token cannot be used", cause, "");
    let tokens = Secret::read(file).map_err(unusable)?;
    let [token] = tokens.as_slice() else { return Err(unusable(format!("{} has two lines", file.display()))) };
    let (mut causes, mut refused) = (Vec::new(), None);
    for address in &context.endpoints {
        match tokio::time::timeout(timeout, ask(address, &token.hashed())).await {
            Ok(Ok(Ok(AskReply { cluster, ca_pem: ca, .. }))) if !ca.is_empty() => {
                return Ok(Context { cluster, ca, token: token.expose().to_owned(), ..context });
            }
            Ok(Ok(Ok(_))) => causes.push(format!("{address}: it is no member")),
            Ok(Ok(Err(failure))) => refused = Some(failure),
            Ok(Err(error)) => causes.push(format!("{address}: {}", deepest_cause(&*error))),
            Err(_) => causes.push(format!("{address}: no answer within {}", humantime::format_duration(timeout))),
        }
    }
    Err(refused.unwrap_or_else(|| unreachable(&causes)))
}

/// The inner error is the node's answer.
async fn ask(address: &str, secret: &Secret) -> Result<Result<AskReply, Failure>, Box<dyn error::Error>> {
    let exported = Arc::new(OnceLock::new());
    let (address, export, tls) = (address.to_owned(), Arc::clone(&exported), TlsConnector::from(client_config()?));
    let connector = tower::service_fn(move |_| {
        let (address, export, tls) = (address.clone(), Arc::clone(&export), tls.clone());
        async move {
            let stream = tls.connect(any_name(), TcpStream::connect(address).await?).await.map_err(no_cluster_port)?;
            export.get_or_init(|| binding(stream.get_ref().1));
            Ok::<_, io::Error>(TokioIo::new(stream))
        }
    });
    let channel = Endpoint::from_static("http://node.posthouse.internal").connect_with_connector(connector).await?;
    let binding = exported.get().copied().flatten().ok_or("it has no TLS 1.3")?;
    let proofs = vec![secret.prove(&binding, Side::Client)];
    match FormationClient::new(channel).ask(AskRequest { kind: "token".to_owned(), proofs, ..Default::default() }).await
    {
        Ok(reply) if secret.is_proved_by(&reply.get_ref().proof, &binding, Side::Server) => Ok(Ok(reply.into_inner())),
        Ok(_) => Err("its answer does not prove the token".into()),
        Err(status) => Ok(Err(Failure::from_status(&status))),
    }
}
