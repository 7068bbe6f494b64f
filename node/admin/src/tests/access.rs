//! Which callers may use which service: a member with its real port, called with each kind of certificate and with
//! none. Also requests that a member forwards to others.
#![allow(clippy::unwrap_used)]

use std::collections::HashMap;
use std::path::Path;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use http_body_util::{BodyExt, Full};
use hyper::body::Bytes;
use posthouse_core::counts::{Counts, CountsService};
use posthouse_core::pki::{
    Authority, CA_KEY_CONTEXT, DataKey, Identity, IdentityRole, IssuedKey, PeerIdentity, PeerInfo, Redacted,
    SeenIdentities, chain_public_key, sha256_hex,
};
use posthouse_core::queue::{DkimKeys, NodeFacts, QueueDeps, QueueError, QueueManager, QueueSettings, Run};
use posthouse_core::raft::fake::{CLUSTER, command, init_cluster};
use posthouse_core::raft::{LocalFacts, LogLimits, RaftHandle, RaftOptions};
use posthouse_core::records::journal::{Journal, JournalDeps, JournalService, MemberStart};
use posthouse_core::records::protocol_log::LiveLog;
use posthouse_core::records::sessions::Sessions;
use posthouse_core::records::usage::UsageTracker;
use posthouse_core::rpc::serve_tls;
use posthouse_core::shadow::{Lease, ShadowDeps, Shadows};
use posthouse_core::tls::{Dialer, FailedHandshakes, join_channel, member_server_config};
use posthouse_outbound::fake::outbound;
use posthouse_policy::connector::ShadowPolicy;
use posthouse_policy::limits::RouteShare;
use posthouse_policy::state::{
    Administrator, AdministratorRole, Change, JoinRole, JoinToken, KeyHolder, LEVEL, Outcome,
};
use posthouse_proto::json::JsonCall;
use posthouse_proto::rpc::{self, AdminClient, AdminServer};
use posthouse_proto::v1;
use posthouse_proto::v1::counts_client::CountsClient;
use posthouse_proto::v1::front_link_client::FrontLinkClient;
use posthouse_proto::v1::front_link_server::FrontLinkServer;
use posthouse_proto::v1::join_client::JoinClient;
use posthouse_proto::v1::join_server::JoinServer;
use posthouse_proto::v1::peer_client::PeerClient;
use posthouse_runtime::shutdown::{Scope, run_blocking};
use posthouse_smtp::mail::{Domain, Envelope, ForwardPath, ReversePath};
use posthouse_storage::spool::{
    CHUNK_BYTES, MessageUpdate, NewMessage, RecipientOutcome, RecipientState, RetentionLimits, Spool, TrackingFilter,
    TrackingLimits,
};
use serde_json::Value;
use time::OffsetDateTime;
use tokio::net::TcpListener;
use tokio::sync::watch;
use tonic::transport::{Channel, Server};
use tonic::{Code, Request, Status};
use tower::ServiceExt;

use crate::cluster::join_tokens::ca_sha256;
use crate::context::front_reports::FrontReports;
use crate::context::{Context, ContextSlot, silent_nodes};
use crate::messages::queue::ask_all;
use crate::messages::resend::{Order, Work, send_next};
use crate::{AdminService, FrontLinkService, JoinService, LastBackup, PushedReadiness};

const TOKEN: &str = "token";
const SECRET: &str = "secret";
/// The user id that the node runs as.
const OWN_UID: u32 = 4711;
/// Time limit for stopping each part.
const SOON: Duration = Duration::from_secs(10);

/// The result of a call.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Answer {
    Done,
    Denied,
    /// The TLS handshake failed, because the certificate was refused.
    Closed,
}

fn answer<T>(answered: Result<T, Status>) -> Answer {
    if let Err(status) = &answered {
        println!("{status}");
    }
    match answered.map_err(|status| status.code()) {
        Ok(_) => Answer::Done,
        // The second is the state's refusal of a wrong token.
        Err(Code::PermissionDenied | Code::FailedPrecondition) => Answer::Denied,
        Err(_) => Answer::Closed,
    }
}

/// Makes a call by gRPC, with request and reply as in the JSON API. Other calls get an empty request.
pub(crate) async fn grpc(channel: &Channel, name: &str, body: &Value) -> Result<Value, Status> {
    let call = JsonCall::find(name);
    let message = call.map(|call| (call.request)(body.to_string().as_bytes()).unwrap()).unwrap_or_default();
    let frame = [&[0][..], &u32::try_from(message.len()).unwrap().to_be_bytes(), &message].concat();
    let request = http::Request::post(format!("/posthouse.v1.Admin/{name}")).header("content-type", "application/grpc");
    let request = request.body(tonic::body::Body::new(Full::new(Bytes::from(frame)))).unwrap();
    let response = channel.clone().oneshot(request).await.unwrap();
    if let Some(status) = Status::from_header_map(response.headers()).filter(|status| status.code() != Code::Ok) {
        return Err(status);
    }
    let Some(call) = call else { return Ok(Value::Null) };
    let frame = response.into_body().collect().await.unwrap().to_bytes();
    Ok(serde_json::from_slice(&(call.reply)(&frame[5..]).unwrap()).unwrap())
}

fn join_request(name: &str, secret: &str) -> v1::JoinRequest {
    let (_, csr_pem) = Identity::request().unwrap();
    v1::JoinRequest {
        token_id: TOKEN.to_owned(),
        token_secret: secret.as_bytes().to_vec(),
        name: name.to_owned(),
        csr_pem,
        level: LEVEL,
        ..v1::JoinRequest::default()
    }
}

/// Calls every service of the port: read and write as administrator, join with a valid and a wrong token, report as a
/// front, fetch the data key, and exchange counts.
async fn answers(member: &Member, channel: Channel, name: &str) -> [Answer; 7] {
    let domain = v1::Domain { name: format!("{name}.example"), ..v1::Domain::default() };
    let written = v1::PutDomainRequest { domain: Some(domain), create: true, options: None };
    let admin = AdminClient::new(channel.clone());
    let mut join = JoinClient::new(channel.clone());
    [
        answer(admin.send(rpc::ListDomains, &v1::ListRequest::default()).await),
        answer(admin.send(rpc::PutDomain, &written).await),
        answer(join.join(join_request(name, SECRET)).await),
        answer(join.join(join_request(name, "guess")).await),
        answer(FrontLinkClient::new(channel.clone()).report(v1::FrontReport::default()).await),
        answer(PeerClient::new(channel.clone()).data_key(v1::DataKeyRequest {}).await),
        for_members(member, channel).await,
    ]
}

/// The answer of the services that admit the same callers.
async fn for_members(member: &Member, channel: Channel) -> Answer {
    let with_header = member.context.raft.calls().channel(channel.clone(), None);
    let pulled =
        answer(v1::journals_client::JournalsClient::new(with_header.clone()).pull(v1::PullRequest::default()).await);
    let mut new_machine = v1::new_machine_client::NewMachineClient::new(channel);
    assert_eq!(answer(new_machine.join_secrets(v1::JoinSecretsRequest {}).await), pulled);
    assert_eq!(answer(CountsClient::new(with_header).tell(v1::CountsReport::default()).await), pulled);
    pulled
}

/// An identity with this certificate that trusts `ca_pem`.
fn shown(made: IssuedKey, ca_pem: &str) -> Identity {
    Identity {
        cluster: "test".to_owned(),
        cluster_id: CLUSTER.to_owned(),
        name: "n1".to_owned(),
        role: IdentityRole::Node,
        node_id: 1,
        endpoints: Vec::new(),
        front_key_id: String::new(),
        chain_pem: made.chain_pem,
        key_pem: Redacted(made.key_pem),
        ca_pem: ca_pem.to_owned(),
    }
}

/// The only member of a cluster, with the cluster's authority.
pub(crate) struct Member {
    authority: Authority,
    ca_key: Vec<u8>,
    address: String,
    pub(crate) context: Arc<Context>,
    service: AdminService,
}

impl Member {
    /// A client of this user on the local socket.
    pub(super) fn on_socket(&self, uid: u32) -> AdminClient {
        let identity = PeerIdentity::Local { uid };
        let mut head = Request::new(());
        head.extensions_mut().insert(PeerInfo { identity, from: "unix".to_owned(), key: String::new(), binding: None });
        AdminClient::new(AdminServer::new(self.service.clone())).with_head(head)
    }

    pub(crate) async fn start(dir: &Path) -> Self {
        Self::start_at_level(dir, LEVEL).await
    }

    pub(crate) async fn start_at_level(dir: &Path, level: u32) -> Self {
        let now = OffsetDateTime::now_utc();
        let (authority, ca_key) = Authority::create("test", CLUSTER, now).unwrap();
        let own = shown(authority.issue_identity(IdentityRole::Node, "n1", now).unwrap(), authority.ca_pem());
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let address = listener.local_addr().unwrap().to_string();
        let (scope, dialer, data_key) = (Scope::new(), Dialer::new(&own).unwrap(), DataKey::generate());

        let options = RaftOptions {
            data_dir: dir.join("raft"),
            node_id: 1,
            node_name: "n1".to_owned(),
            cluster_id: CLUSTER.to_owned(),
            watermark_copy: dir.join("raft.confirmed"),
            is_new: true,
            address: String::new(),
            seed_addresses: Vec::new(),
            times: posthouse_core::raft_times::RaftTimes::DEFAULT,
            limits: LogLimits::every(5000),
            dialer: Arc::new(dialer.clone()),
            local_facts: Arc::new(LocalFacts::default),
            data_key: Arc::new(|| vec![7; 32]),
        };
        let raft = RaftHandle::open(options, &scope).await.unwrap();
        raft.bootstrap("n1", &address).await.unwrap();
        let mut init = init_cluster("n1", &address);
        if let Change::InitCluster(new) = &mut init.change {
            new.facts.level = level;
            new.facts.ca_pem = authority.ca_pem().to_owned();
            new.facts.sealed_ca_key = data_key.seal(CA_KEY_CONTEXT, &ca_key).unwrap();
        }
        let token = JoinToken {
            id: TOKEN.to_owned(),
            secret_sha256: sha256_hex(SECRET.as_bytes()),
            role: JoinRole::Front,
            uses_left: 100,
            expires_at_ms: i64::MAX,
            created_by: "test".to_owned(),
        };
        for wanted in [init, command(Change::CreateJoinToken { token })] {
            let committed = raft.propose(wanted).await.unwrap();
            assert!(matches!(committed.outcome, Outcome::Applied { .. }), "{committed:?}");
        }

        let (at, within) = (dir.join("spool"), scope.clone());
        let opened =
            run_blocking(move || Spool::open(&at, ("test", 1), "n1", TrackingLimits::default(), &within)).await;
        let (spool, _) = opened.unwrap();
        let fqdn = Domain::parse("n1.example").unwrap();
        let deps = QueueDeps {
            view: raft.view(),
            node: Arc::new(NodeFacts { node_id: 1, name: "n1".to_owned(), fqdn }),
            outbound: Arc::new(outbound(None)),
            settings: QueueSettings::default(),
            has_lease: Arc::new(|_| true),
            share_totals: Arc::new(|_| RouteShare::UNLIMITED),
            dkim_keys: Arc::new(DkimKeys::new(Arc::new(|_, _| Err("none is used here".to_owned())))),
        };
        let queue = QueueManager::start(spool.clone(), deps, &scope);
        let copied = ShadowDeps {
            raft: raft.clone(),
            spool: spool.clone(),
            queue: queue.clone(),
            dialer: dialer.clone(),
            node_id: 1,
            lease: Lease::default(),
        };
        let usages = UsageTracker::default();
        let journal = JournalDeps {
            data_dir: dir.to_owned(),
            cluster_id: CLUSTER.to_owned(),
            node_name: "n1".to_owned(),
            node_id: 1,
            start: MemberStart::New,
            tracking: TrackingLimits::default(),
            full_below: (0, 100),
            spool: spool.clone(),
            usages: usages.clone(),
            views: raft.view(),
            dialer: dialer.clone(),
            calls: raft.calls().clone(),
            trouble: Arc::default(),
        };
        let context = Arc::new(Context {
            shadows: Shadows::start(copied, &scope).await.unwrap(),
            directories: posthouse_core::directory::Directories::start(
                raft.clone(),
                Arc::new(outbound(None)),
                data_key.clone(),
                Default::default(),
                Default::default(),
                &scope,
            ),
            queue,
            raft,
            spool,
            dialer,
            data_key,
            identities: Arc::new(SeenIdentities::default()),
            failed_handshakes: Arc::new(FailedHandshakes::default()),
            live: LiveLog::default(),
            protocol_log: Default::default(),
            scope: scope.clone(),
            usages,
            sessions: Sessions::default(),
            node_name: "n1".to_owned(),
            node_id: 1,
            process: 1,
            data_dir: dir.to_owned(),
            journal: Journal::start(journal, &scope),
            console_url: None,
            quotas: Default::default(),
            silent: Default::default(),
            seen_disks: Default::default(),
            has_stopped_whole: Default::default(),
            alert_results: Default::default(),
            test_messages: Default::default(),
            backup_directory: dir.join("backups"),
            last_backup: LastBackup::load(dir.join("last-backup")),
            fronts: FrontReports::default(),
            local_facts: Arc::new(LocalFacts::default),
            own_uid: OWN_UID,
        });

        let slot: ContextSlot = Arc::new(OnceLock::from(Arc::clone(&context)));
        let service = AdminService::new(Arc::clone(&slot));
        let (_, readiness) = watch::channel(PushedReadiness::default());
        let router = Server::builder()
            .add_service(context.raft.peer_server())
            .add_service(CountsService::server(&Counts::new(), context.raft.view(), context.raft.calls()))
            .add_service(JournalService::server(&context.journal))
            .add_service(AdminServer::new(service.clone()))
            .add_service(crate::NewMachineService::server(Arc::clone(&slot), None))
            .add_service(JoinServer::new(JoinService::new(Arc::clone(&slot))))
            .add_service(FrontLinkServer::new(FrontLinkService::new(slot, readiness, scope.clone())));
        let identities = Arc::clone(&context.identities);
        serve_tls(
            listener,
            watch::channel(member_server_config(&own).unwrap()).1,
            CLUSTER.to_owned(),
            identities,
            router,
            Arc::new(|_| false),
            &scope,
        );
        Self { authority, ca_key, address, context, service }
    }

    /// A channel to this member with a client certificate.
    fn channel(&self, made: IssuedKey) -> Channel {
        Dialer::new(&shown(made, self.authority.ca_pem())).unwrap().channel(&self.address, "n1")
    }

    pub(crate) async fn change(&self, change: Change) {
        let committed = self.context.raft.propose(command(change)).await.unwrap();
        assert!(matches!(committed.outcome, Outcome::Applied { changed: true, .. }), "{committed:?}");
    }

    /// Adds an administrator with this certificate and token. Returns their channel.
    pub(crate) async fn admit(&self, name: &str, role: AdministratorRole, disabled: bool, token: &str) -> Channel {
        let issued = self.authority.issue_identity(IdentityRole::Admin, name, OffsetDateTime::now_utc()).unwrap();
        let administrator = Administrator {
            name: name.to_owned(),
            role,
            public_key: chain_public_key(&issued.chain_pem),
            token_sha256: if token.is_empty() { String::new() } else { sha256_hex(token.as_bytes()) },
            expires_at_ms: None,
            disabled,
            created_by: "test".to_owned(),
            created_at_ms: 0,
            ..Administrator::default()
        };
        self.change(Change::PutAdministrator { create: true, administrator }).await;
        self.channel(issued)
    }

    /// A channel to this member without a client certificate.
    pub(crate) fn channel_of_nobody(&self) -> Channel {
        join_channel(&self.address, &ca_sha256(self.authority.ca_pem()).unwrap()).unwrap()
    }

    /// Accepts a message as a session does. Returns its id.
    pub(crate) async fn take(&self, message: &[u8]) -> String {
        let mut append = self.context.spool.begin();
        let id = append.id().to_string();
        append.write(message.to_vec()).await.unwrap();
        let to = ["a@p.example", "b@p.example"].map(|path| ForwardPath::try_from(path.to_owned()).unwrap());
        let message = NewMessage {
            envelope: Envelope::new(ReversePath::try_from("scan@corp.example".to_owned()).unwrap(), to),
            original_sender: None,
            original_recipients: Vec::new(),
            held_by: None,
            message_id: "<one@corp.example>".to_owned(),
            source_addr: "10.1.2.3".parse().unwrap(),
            front: None,
            connector: "printers".to_owned(),
            session_id: "0A1B".to_owned(),
            helo: "printer".to_owned(),
            user: None,
            tls: None,
            subject: "x".to_owned(),
            header_sender: String::new(),
            shadow: ShadowPolicy::Off,
            size: message.len() as u64,
            received_at_ms: posthouse_runtime::clock::now_ms(),
        };
        append.commit(message).await.unwrap();
        id
    }

    /// Accepts a message that is delivered to all recipients and stored afterwards. Returns its id.
    pub(crate) async fn keep(&self) -> String {
        self.keep_with(RecipientState::Delivered).await
    }

    /// The same for a message that ends so for its second recipient.
    pub(crate) async fn keep_with(&self, second: RecipientState) -> String {
        self.context.spool.tracking().set_retention(RetentionLimits { age: Duration::from_secs(3600), bytes: 1 << 30 });
        let id = self.take(b"Subject: x\r\n\r\n").await;
        let outcomes = [0, 1].map(|index| RecipientOutcome {
            index,
            state: [RecipientState::Delivered, second][index],
            reply: "250 ok".to_owned(),
            next_attempt_ms: 0,
            unreached: false,
            delay_reported: false,
            attempted: true,
        });
        // A second ago, so that it lies before the end of the requested period.
        let at_ms = posthouse_runtime::clock::now_ms() - 1000;
        let delivered = MessageUpdate { outcomes: outcomes.into(), ..MessageUpdate::new(id.parse().unwrap(), at_ms) };
        self.context.spool.update(delivered).await.unwrap();
        id
    }

    pub(crate) async fn stop(self) {
        self.context.queue.stop_new_attempts(SOON).await;
        self.context.raft.shutdown().await;
        self.context.scope.end();
        self.context.scope.join(SOON).await;
        self.context.spool.close().await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_certificate_opens_what_its_role_needs_and_nothing_else() {
    use Answer::{Closed, Denied, Done};
    let dir = tempfile::tempdir().unwrap();
    let member = Member::start(dir.path()).await;
    let now = OffsetDateTime::now_utc();
    let ours = &member.authority;
    let issued = |role, name: &str| member.channel(ours.issue_identity(role, name, now).unwrap());
    let viewer = member.admit("viewer", AdministratorRole::Viewer, false, "").await;
    let operator = member.admit("operator", AdministratorRole::Operator, false, "").await;
    let listed = member.admit("listed", AdministratorRole::Admin, false, "").await;
    let disabled = member.admit("disabled", AdministratorRole::Admin, true, "").await;
    let admin_of = |authority: &Authority, since| {
        member.channel(authority.issue_identity(IdentityRole::Admin, "admin", since).unwrap())
    };
    let foreign = Authority::create("other", "other-id", now).unwrap().0;
    // The same key, used for another cluster.
    let namesake = Authority::load(ours.ca_pem(), &member.ca_key, "other-id").unwrap();
    let smtp_server = ours.issue_server(&["n1.example".to_owned()], posthouse_core::pki::KeyType::Ecdsa, now).unwrap();

    // A token is enough to join. This joins the front `f1`, whose certificate is tested below.
    let only_joins = [Denied, Denied, Done, Denied, Denied, Denied, Denied];
    assert_eq!(answers(&member, member.channel_of_nobody(), "f1").await, only_joins, "nobody");
    let front = ours.issue_identity(IdentityRole::Front, "f1", now).unwrap();
    let key = chain_public_key(&front.chain_pem);
    member.change(Change::PutIdentityKey { holder: KeyHolder::Front("f1".to_owned()), key }).await;
    for (who, channel, expected) in [
        // Reads, writes, joins with a token and with a guess, reports as a front, gets the data key, counts.
        ("admin", listed, [Done, Done, Done, Denied, Denied, Denied, Denied]),
        ("operator", operator, [Done, Denied, Done, Denied, Denied, Denied, Denied]),
        ("viewer", viewer, [Done, Denied, Done, Denied, Denied, Denied, Denied]),
        ("disabled-admin", disabled, only_joins),
        // A removed node has the key of the CA and could sign this one.
        ("admin-of-no-list", admin_of(ours, now), only_joins),
        ("member", issued(IdentityRole::Node, "n1"), [Done, Done, Done, Denied, Denied, Done, Done]),
        ("front", member.channel(front), [Denied, Denied, Done, Denied, Done, Denied, Denied]),
        ("front-of-that-name", issued(IdentityRole::Front, "f1"), only_joins),
        ("removed-front", issued(IdentityRole::Front, "f9"), only_joins),
        ("admin-of-namesake", admin_of(&namesake, now), only_joins),
        ("foreign-admin", admin_of(&foreign, now), [Closed; 7]),
        ("expired-admin", admin_of(ours, now - time::Duration::days(4000)), [Closed; 7]),
        ("smtp-server", member.channel(smtp_server), [Closed; 7]),
    ] {
        assert_eq!(answers(&member, channel, who).await, expected, "{who}");
    }
    member.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_token_has_the_rights_of_its_role_until_it_is_removed() {
    let dir = tempfile::tempdir().unwrap();
    let member = Member::start(dir.path()).await;
    member.admit("script", AdministratorRole::Viewer, false, "PHT1-secret").await;
    let with = |token: &str| {
        let mut head = Request::new(());
        head.metadata_mut().insert("authorization", format!("Bearer {token}").parse().unwrap());
        AdminClient::new(member.channel_of_nobody()).with_head(head)
    };
    let all = v1::ListRequest::default();
    assert_eq!(answer(with("PHT1-secret").send(rpc::ListDomains, &all).await), Answer::Done);
    assert_eq!(answer(with("PHT1-guess").send(rpc::ListDomains, &all).await), Answer::Denied);
    assert_eq!(answer(with("").send(rpc::ListDomains, &all).await), Answer::Denied, "others have no token");
    let removal = v1::NameRequest { name: "script".to_owned(), options: None };
    assert_eq!(
        answer(with("PHT1-secret").send(rpc::DeleteAdministrator, &removal).await),
        Answer::Denied,
        "a viewer changes nothing"
    );
    member.change(Change::DeleteAdministrator { name: "script".to_owned() }).await;
    assert_eq!(answer(with("PHT1-secret").send(rpc::ListDomains, &all).await), Answer::Denied);
    member.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn the_local_socket_is_for_root_and_for_who_runs_the_node() {
    let dir = tempfile::tempdir().unwrap();
    let member = Member::start(dir.path()).await;
    for (uid, expected) in [(0, Answer::Done), (OWN_UID, Answer::Done), (OWN_UID + 1, Answer::Denied)] {
        assert_eq!(
            answer(member.on_socket(uid).send(rpc::ListDomains, &v1::ListRequest::default()).await),
            expected,
            "user {uid}"
        );
    }
    member.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_message_that_waits_is_read_in_pieces_and_stays() {
    let dir = tempfile::tempdir().unwrap();
    let member = Member::start(dir.path()).await;
    let message = [b"Subject: x\r\n\r\n".to_vec(), vec![b'x'; 2 * CHUNK_BYTES]].concat();
    let id = member.take(&message).await;

    let read = |uid, id: &str| {
        let asked = v1::QueueReadRequest { id: id.to_owned(), ..v1::QueueReadRequest::default() };
        member.on_socket(uid).open(rpc::QueueRead, &asked)
    };
    // Reading a message leaves it in the queue.
    for _ in 0..2 {
        let mut replies = read(0, &id).await.unwrap();
        let mut parts = Vec::new();
        while let Some(part) = replies.message().await.unwrap() {
            parts.push(part);
        }
        assert_eq!((parts[0].sender.as_str(), parts[0].size), ("scan@corp.example", message.len() as u64));
        assert_eq!(parts[0].recipients, ["a@p.example", "b@p.example"]);
        assert!(parts.iter().all(|part| part.data.len() <= CHUNK_BYTES));
        assert!(parts.iter().flat_map(|part| &part.data).eq(&message), "other bytes");
    }
    assert_eq!(read(OWN_UID + 1, &id).await.err().unwrap().code(), Code::PermissionDenied);
    assert_eq!(read(0, "0000000000001").await.err().unwrap().code(), Code::NotFound);
    member.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn tracking_is_told_page_by_page_the_newest_messages_first() {
    let dir = tempfile::tempdir().unwrap();
    let member = Member::start(dir.path()).await;
    let mut ids = Vec::new();
    for _ in 0..3 {
        ids.push(member.take(b"Subject: x\r\n\r\n").await);
    }
    let page = async |after: HashMap<String, String>| {
        // The resulting reports have another connector.
        let messages = Some(v1::LetterFilter { connector: "printers".to_owned(), ..v1::LetterFilter::default() });
        let asked =
            v1::MessageTraceRequest { letters: messages, limit: 1, in_pages: true, after, ..Default::default() };
        member.on_socket(0).send(rpc::MessageTrace, &asked).await.unwrap()
    };
    let (mut found, mut after) = (Vec::new(), HashMap::new());
    loop {
        let told = page(after).await;
        assert!(told.messages.len() <= 1, "{told:?}");
        found.extend(told.messages.into_iter().map(|message| message.id));
        assert_eq!(told.back_to.is_empty(), told.more.is_empty());
        after = told.more;
        if after.is_empty() {
            break;
        }
    }
    found.reverse();
    assert_eq!(found, ids);
    // Any node goes on from the place of another node.
    let told = page(HashMap::from([("n2".to_owned(), ids[2].clone())])).await;
    assert_eq!(Vec::from_iter(told.messages.into_iter().map(|message| message.id)), ids[1..2]);
    member.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_damaged_message_keeps_no_other_from_being_sent_again() {
    let dir = tempfile::tempdir().unwrap();
    let member = Member::start(dir.path()).await;
    let ids = [member.keep().await, member.keep().await, member.keep().await];
    member.context.spool.damage(ids[1].parse().unwrap());
    let resend = async || {
        let (this_node_only, until_ms) = (true, i64::MAX);
        let asked = v1::MessageResendRequest { this_node_only, all: true, until_ms, ..Default::default() };
        member.on_socket(0).send(rpc::MessageResend, &asked).await.unwrap()
    };
    let reply = resend().await;
    assert_eq!((reply.changed, &reply.ids[..]), (2, &[ids[0].clone(), ids[2].clone()][..]));
    assert!(reply.unreachable == ["n1"] && reply.errors["n1"].contains(&ids[1]), "{reply:?}");
    // A read error does not end the call either, and what was sent before is still reported.
    member.context.spool.tracking().lose_retained();
    let reply = resend().await;
    assert!(reply.unreachable == ["n1"] && reply.errors["n1"].contains("sent is missing"), "{reply:?}");
    member.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn messages_are_sent_again_as_long_as_there_is_time_and_each_once() {
    let dir = tempfile::tempdir().unwrap();
    let member = Member::start(dir.path()).await;
    let mut kept = Vec::new();
    for _ in 0..20 {
        kept.push(member.keep().await);
    }
    let (spool, window) = (&member.context.spool, (0, posthouse_runtime::clock::now_ms()));
    let order = Order {
        work: Work::ResendDelivered,
        deliver_to: Vec::new(),
        view: None,
        filter: TrackingFilter::default(),
        by: "admin".to_owned(),
        run: Run::Real,
    };
    let (mut sent, mut after, mut calls) = (Vec::new(), None, 0);
    loop {
        let again = send_next(&order, spool, window, after, Duration::ZERO).await;
        sent.extend(again.messages.iter().map(ToString::to_string));
        (after, calls) = (again.next, calls + 1);
        if after.is_none() {
            break;
        }
    }
    assert_eq!((sent, calls), (kept, 2));
    member.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn other_nodes_are_asked_while_our_own_queue_is_searched() {
    let dir = tempfile::tempdir().unwrap();
    let member = Member::start(dir.path()).await;
    let (token_id, secret_sha256) = ("learner".to_owned(), sha256_hex(SECRET.as_bytes()));
    let token = JoinToken {
        id: token_id.clone(),
        secret_sha256: secret_sha256.clone(),
        role: JoinRole::Learner,
        uses_left: 1,
        expires_at_ms: i64::MAX,
        created_by: "test".to_owned(),
    };
    let silent_port = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let joins = Change::AddMember {
        token_id,
        secret_sha256,
        name: "n2".to_owned(),
        rpc_address: silent_port.local_addr().unwrap().to_string(),
        services: Vec::new(),
        version: String::new(),
        http_address: String::new(),
        replaces: None,
        public_key: String::new(),
    };
    for change in [Change::CreateJoinToken { token }, joins] {
        let committed = member.context.raft.propose(command(change)).await.unwrap();
        assert!(matches!(committed.outcome, Outcome::Applied { .. }), "{committed:?}");
    }

    let context = &member.context;
    // It ends only after the question to n2, which marks n2 as silent.
    let search = async {
        let n2 = &crate::peers::others(context)[0];
        while context.silent.call(n2, SOON, async { Ok(()) }).await.is_some() {
            tokio::time::sleep(Duration::from_millis(20)).await;
        }
        Ok::<_, QueueError>("found")
    };
    let everywhere = v1::QueueRequest::default();
    let answers = silent_nodes::hurried(ask_all(context, &everywhere, search, rpc::QueueList, &everywhere));
    let (found, came, unreachable) = tokio::time::timeout(SOON, answers).await.unwrap().unwrap();
    assert_eq!((found, came.len(), unreachable), (Some("found"), 0, vec!["n2".to_owned()]));
    member.stop().await;
}
