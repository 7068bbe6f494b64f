//! A member with scripted answers that records its requests. It listens on a Unix socket, or over mutual TLS with its
//! own authority.

use std::any::Any;
use std::collections::BTreeMap;
use std::net::{SocketAddr, TcpListener as StdTcpListener};
use std::os::unix::net::UnixListener as StdUnixListener;
use std::path::Path;
use std::pin::Pin;
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use posthouse_proto::PROBLEM_METADATA;
use posthouse_proto::rpc::{self, AdminCall, AdminHandler, AdminServer, EncodedReplies, Payload, Rpc, StreamRpc};
use posthouse_proto::v1::local_server::{Local, LocalServer};
use posthouse_proto::v1::{self, Problem};
use prost::Message;
use prost::bytes::Bytes;
use rcgen::{BasicConstraints, CertificateParams, CertifiedIssuer, DnType, IsCa, KeyPair};
use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, PrivateKeyDer};
use rustls::server::WebPkiClientVerifier;
use rustls::{RootCertStore, ServerConfig};
use serde::Serialize;
use serde_json::Value;
use tokio_rustls::TlsAcceptor;
use tokio_stream::StreamExt;
use tokio_stream::wrappers::{TcpListenerStream, UnixListenerStream};
use tonic::metadata::MetadataValue;
use tonic::transport::Server;
use tonic::{Code, Request, Response, Status};

/// A scripted member.
#[derive(Clone, Default)]
pub(crate) struct Fake {
    answers: Arc<Mutex<BTreeMap<String, Box<dyn Any + Send>>>>,
    asked: Arc<Mutex<Vec<(String, Value)>>>,
}

impl Fake {
    /// Answers `method` with `answer` from now on.
    pub(crate) fn says<T: Clone + Send + 'static>(&self, method: &'static str, answer: Result<T, Status>) -> &Self {
        self.answers.lock().unwrap().insert(method.to_owned(), Box::new(answer));
        self
    }

    /// The requests to `method`, in order.
    pub(crate) fn asked(&self, method: &str) -> Vec<Value> {
        let asked = self.asked.lock().unwrap();
        asked.iter().filter(|(name, _)| *name == method).map(|(_, request)| request.clone()).collect()
    }

    /// Waits until `method` was called `questions` times.
    pub(crate) fn until_asked(&self, method: &str, questions: usize) {
        let until = Instant::now() + Duration::from_secs(60);
        while self.asked(method).len() < questions {
            assert!(Instant::now() < until, "{method}: {questions} questions were due");
            std::thread::sleep(Duration::from_millis(10));
        }
    }

    fn answer<Q: Serialize + Any, T: Clone + 'static>(&self, method: &str, request: &Q) -> Result<Response<T>, Status> {
        self.asked.lock().unwrap().push((method.to_owned(), with_secrets(request)));
        let answers = self.answers.lock().unwrap();
        let found = answers.get(method).and_then(|answer| answer.downcast_ref::<Result<T, Status>>());
        found.cloned().unwrap_or_else(|| Err(Status::unimplemented(method))).map(Response::new)
    }

    fn reply<Q: Payload + Serialize, R: Payload + Clone>(
        &self,
        rpc: Rpc<Q, R>,
        request: Bytes,
    ) -> Result<EncodedReplies, Status> {
        let reply = self.answer(&method(rpc.call), &rpc.decode_request(request)?)?;
        Ok(rpc.encode_reply(reply.into_inner()))
    }

    /// The scripted answer is a list of the replies.
    fn stream<Q: Payload + Serialize, R: Payload + Clone>(
        &self,
        rpc: StreamRpc<Q, R>,
        request: Bytes,
    ) -> Result<EncodedReplies, Status> {
        let replies: Vec<R> = self.answer(&method(rpc.call), &rpc.decode_request(request)?)?.into_inner();
        Ok(rpc.encode_reply(tokio_stream::iter(replies.into_iter().map(Ok))))
    }

    /// Serves on a Unix socket for the rest of the test.
    pub(crate) fn serve_unix(&self, path: &Path) {
        let listener = StdUnixListener::bind(path).unwrap();
        listener.set_nonblocking(true).unwrap();
        let fake = self.clone();
        std::thread::spawn(move || {
            runtime().block_on(async move {
                let incoming = UnixListenerStream::new(tokio::net::UnixListener::from_std(listener).unwrap());
                fake.router().serve_with_incoming(incoming).await.unwrap();
            });
        });
    }

    /// Serves over mutual TLS as the node `name` for the rest of the test.
    pub(crate) fn serve_tls(&self, authority: &Authority, name: &str) -> SocketAddr {
        let listener = StdTcpListener::bind("127.0.0.1:0").unwrap();
        listener.set_nonblocking(true).unwrap();
        let address = listener.local_addr().unwrap();
        let acceptor = TlsAcceptor::from(authority.server_config(name));
        let fake = self.clone();
        std::thread::spawn(move || {
            runtime().block_on(async move {
                let tcp = TcpListenerStream::new(tokio::net::TcpListener::from_std(listener).unwrap());
                let incoming = tcp.then(move |tcp| {
                    let acceptor = acceptor.clone();
                    async move { acceptor.accept(tcp?).await }
                });
                fake.router().serve_with_incoming(incoming).await.unwrap();
            });
        });
        address
    }

    fn router(self) -> tonic::transport::server::Router {
        Server::builder().add_service(AdminServer::new(self.clone())).add_service(LocalServer::new(self))
    }
}

/// A request as JSON, with the secret fields that its serialization leaves out.
fn with_secrets(request: &(impl Serialize + Any)) -> Value {
    let (mut json, request) = (serde_json::to_value(request).unwrap(), request as &dyn Any);
    if let Some(put) = request.downcast_ref::<v1::PutCredentialRequest>() {
        json["password"] = put.password.clone().into();
    } else if let Some(test) = request.downcast_ref::<v1::TestCredentialRequest>() {
        json["password"] = test.password.clone().into();
    } else if let Some(put) = request.downcast_ref::<v1::PutRouteRequest>() {
        json["auth_password"] = put.auth_password.clone().into();
    } else if let Some(import) = request.downcast_ref::<v1::ImportCertificateRequest>() {
        json["key_pem"] = import.key_pem.clone().into();
    }
    json
}

fn runtime() -> tokio::runtime::Runtime {
    tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap()
}

/// A status with a problem in its metadata, as a node makes it.
pub(crate) fn refusal(code: &str, exit_code: u32) -> Status {
    let problem = Problem {
        code: code.to_owned(),
        message: "what".to_owned(),
        cause: "why".to_owned(),
        fix: "fix".to_owned(),
        retryable: false,
        exit_code,
    };
    let mut status = Status::new(Code::Internal, "what");
    status.metadata_mut().insert_bin(PROBLEM_METADATA, MetadataValue::from_bytes(&problem.encode_to_vec()));
    status
}

/// The certificate authority of a test cluster.
pub(crate) struct Authority {
    issuer: CertifiedIssuer<'static, KeyPair>,
}

impl Authority {
    pub(crate) fn new() -> Self {
        let mut params = CertificateParams::default();
        params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
        params.distinguished_name.push(DnType::CommonName, "a made-up authority");
        Self { issuer: CertifiedIssuer::self_signed(params, KeyPair::generate().unwrap()).unwrap() }
    }

    pub(crate) fn ca_pem(&self) -> String {
        self.issuer.pem()
    }

    /// Issues a certificate and key for these names.
    pub(crate) fn issue(&self, names: &[String]) -> (String, String) {
        let key = KeyPair::generate().unwrap();
        let certificate = CertificateParams::new(names).unwrap().signed_by(&key, &self.issuer).unwrap();
        (certificate.pem(), key.serialize_pem())
    }

    fn server_config(&self, name: &str) -> Arc<ServerConfig> {
        let names = ["node.posthouse.internal".to_owned(), format!("{name}.node.posthouse.internal")];
        let (certificate, key) = self.issue(&names);
        let mut roots = RootCertStore::empty();
        roots.add(CertificateDer::from_pem_slice(self.ca_pem().as_bytes()).unwrap()).unwrap();
        let provider = Arc::new(rustls::crypto::aws_lc_rs::default_provider());
        let verifier =
            WebPkiClientVerifier::builder_with_provider(Arc::new(roots), Arc::clone(&provider)).build().unwrap();
        let mut config = ServerConfig::builder_with_provider(provider)
            .with_safe_default_protocol_versions()
            .unwrap()
            .with_client_cert_verifier(verifier)
            .with_single_cert(
                vec![CertificateDer::from_pem_slice(certificate.as_bytes()).unwrap()],
                PrivateKeyDer::from_pem_slice(key.as_bytes()).unwrap(),
            )
            .unwrap();
        config.alpn_protocols = vec![b"h2".to_vec()];
        Arc::new(config)
    }
}

/// `explain_ip` for `ExplainIp`.
fn method(call: AdminCall) -> String {
    let mut method = String::new();
    for letter in call.name().chars() {
        if letter.is_ascii_uppercase() && !method.is_empty() {
            method.push('_');
        }
        method.push(letter.to_ascii_lowercase());
    }
    method
}

macro_rules! admin_handler {
    ($($call:ident),+) => {
        impl AdminHandler for Fake {
            fn answer(
                &self,
                call: AdminCall,
                request: Request<Bytes>,
            ) -> Pin<Box<dyn Future<Output = Result<EncodedReplies, Status>> + Send + '_>> {
                let request = request.into_inner();
                Box::pin(std::future::ready(match call {
                    $(AdminCall::$call => self.reply(rpc::$call, request),)+
                    AdminCall::LogSession => self.stream(rpc::LogSession, request),
                    AdminCall::QueueRead => self.stream(rpc::QueueRead, request),
                }))
            }
        }
    };
}

posthouse_proto::with_admin_calls!(admin_handler);

macro_rules! service {
    ($service:ident: $($method:ident($request:ident) -> $reply:ident),+ $(,)?) => {
        #[tonic::async_trait]
        impl $service for Fake {
            $(async fn $method(&self, request: Request<v1::$request>) -> Result<Response<v1::$reply>, Status> {
                self.answer(stringify!($method), request.get_ref())
            })+
        }
    };
}

service!(Local:
    local_status(LocalStatusRequest) -> LocalStatusReply,
    init_cluster(InitClusterRequest) -> InitClusterReply,
    join_cluster(JoinClusterRequest) -> JoinClusterReply,
    leave_cluster(LeaveClusterRequest) -> LeaveClusterReply,
    drain_here(DrainHereRequest) -> LocalStatusReply,
    deliver_alone(DeliverAloneRequest) -> LocalStatusReply,
    deliver_copies(DeliverCopiesRequest) -> DeliverCopiesReply,
);
