//! Creates a cluster, and joins machines to one. `identity.json` is written last, so an interrupted attempt is
//! recognised and cleared at the next one.

use std::path::Path;
use std::time::Duration;

use posthouse_admin::{carried, failure};
use posthouse_core::pki::{
    Authority, CA_KEY_CONTEXT, DataKey, Identity, IdentityRole, JoinTokenText, KeyType, Redacted,
    SUBMISSION_CERTIFICATE_NAME, chain_public_key, server_names, sha256_hex,
};
use posthouse_core::raft::{ProposeError, RaftHandle, create_store};
use posthouse_core::records::journal::MemberStart;
use posthouse_core::tls::{self, Dialer, issue_certificate};
use posthouse_policy::advice::{Warning, command};
use posthouse_policy::connector::{ReceiveConnector, RemoteIpRange};
use posthouse_policy::state::{
    Administrator, AdministratorRole, Change, ClusterFacts, Command, FIRST_ADMINISTRATOR, LEVEL, Member, MemberRole,
    MemberState, NewCluster, Outcome, SettingKey, Settings,
};
use posthouse_proto::problem::{Exit, code};
use posthouse_proto::v1::{self, join_client::JoinClient, peer_client::PeerClient};
use posthouse_runtime::clock::now_ms;
use posthouse_runtime::shared_secret::Secret;
use posthouse_runtime::shutdown::run_blocking;
use time::OffsetDateTime;
use tokio::time::Instant;
use tonic::{Code, Request, Status};

use super::node::Node;
use super::older_members;

/// The first node's id.
const FIRST_NODE_ID: u64 = 1;
/// The administrator with the token of `join.admin_token_file`.
const TOKEN_ADMINISTRATOR: &str = "automation";
/// Time limit for a joining node to be admitted and catch up.
const JOIN_TIMEOUT: Duration = Duration::from_secs(60);
/// Time limit for one call during a join.
const CALL_TIMEOUT: Duration = Duration::from_secs(10);
/// The setting that `cluster init` can set directly.
const POSTMASTER: &str = "postmaster";
const PAUSE: Duration = Duration::from_millis(100);
/// How long a machine that joins waits for the cluster to have a leader.
const LEADER_WAIT: Duration = Duration::from_secs(30);

fn broken(what: &str, cause: impl ToString) -> Status {
    failure(Exit::Other, code::INTERNAL, what, cause, "see the node's log")
}

/// Removes files of an interrupted init or join. Without an identity they belong to no cluster.
fn clear_half_made(dir: &Path) -> std::io::Result<()> {
    for name in ["raft", super::RAFT_WATERMARK, "data.key", "identity.key", "identity.crt", "ca.crt"] {
        let path = dir.join(name);
        let removed = if path.is_dir() { std::fs::remove_dir_all(&path) } else { std::fs::remove_file(&path) };
        match removed {
            Err(error) if error.kind() != std::io::ErrorKind::NotFound => return Err(error),
            Ok(()) | Err(_) => {}
        }
    }
    Ok(())
}

/// Creates a cluster with this node as its first voter.
pub(super) async fn init(node: &Node, request: v1::InitClusterRequest) -> Result<v1::InitClusterReply, Status> {
    create(node, request, true).await
}

/// As [`init`], without a person who would get the certificate of an administrator.
pub(super) async fn found(node: &Node) -> Result<(), Status> {
    create(node, v1::InitClusterRequest::default(), false).await.map(drop)
}

/// The administrator of `join.admin_token_file`.
async fn token_administrator(node: &Node, created_at_ms: i64) -> Result<Option<Administrator>, Status> {
    let Some(file) = node.config.join.as_ref().and_then(|join| join.admin_token_file.clone()) else { return Ok(None) };
    let tokens = run_blocking(move || Secret::read(&file)).await;
    let tokens = tokens.map_err(|cause| broken("join.admin_token_file cannot be used", cause))?;
    Ok(tokens.first().map(|token| Administrator {
        name: TOKEN_ADMINISTRATOR.to_owned(),
        role: AdministratorRole::Admin,
        token_sha256: token.hashed().expose().to_owned(),
        created_by: "cluster init".to_owned(),
        created_at_ms,
        ..Administrator::default()
    }))
}

async fn create(
    node: &Node,
    request: v1::InitClusterRequest,
    has_person: bool,
) -> Result<v1::InitClusterReply, Status> {
    let config = &node.config;
    let default = config.join.as_ref().map_or("posthouse", |join| &join.cluster);
    let name = if request.cluster.is_empty() { default.to_owned() } else { request.cluster };
    posthouse_core::config::is_name(&name).then_some(()).ok_or_else(|| {
        failure(
            Exit::Invalid,
            "PH-RAFT-006",
            "the cluster's name is not valid",
            "it has letters, digits and hyphens only",
            "choose another --name",
        )
    })?;
    // Checked before the cluster exists: afterwards the reply must succeed, because it carries the administrator's key.
    let postmaster = request.postmaster;
    if let Some(key) = SettingKey::find(POSTMASTER) {
        key.set(&mut Settings::default(), &postmaster).map_err(|cause| {
            failure(
                Exit::Invalid,
                code::SETTING_INVALID,
                "setting \"postmaster\" is not valid",
                cause,
                "correct --postmaster",
            )
        })?;
    }
    let cluster_id = uuid::Uuid::now_v7().to_string();
    let (now, at_ms) = (OffsetDateTime::now_utc(), now_ms());
    let data_key = DataKey::generate();
    let (authority, ca_key) =
        Authority::create(&name, &cluster_id, now).map_err(|error| broken("the authority cannot be made", error))?;
    let seal = |context: &str, secret: &[u8]| {
        data_key.seal(context, secret).map_err(|error| broken("a secret cannot be sealed", error))
    };
    let issue = |role, holder: &str| {
        authority.issue_identity(role, holder, now).map_err(|error| broken("a certificate cannot be made", error))
    };
    let own = issue(IdentityRole::Node, &config.node.name)?;
    let admin = issue(IdentityRole::Admin, FIRST_ADMINISTRATOR)?;
    let host = |address: &str| address.rsplit_once(':').map_or(address, |(host, _)| host).to_owned();
    let server_names = server_names(&request.smtp_names, [config.fqdn(), host(&config.advertise())]);
    let server_names = server_names.map_err(|error| {
        failure(Exit::Invalid, "PH-TLS-002", "the server certificate cannot be made", error, "correct --smtp-name")
    })?;
    let certificate =
        issue_certificate(&authority, &data_key, SUBMISSION_CERTIFICATE_NAME, &server_names, KeyType::DEFAULT, now)
            .map_err(|error| broken("the server certificate cannot be made", error))?;
    let advertise = if request.advertise.is_empty() { config.advertise() } else { request.advertise };
    let member = Member {
        id: FIRST_NODE_ID,
        name: config.node.name.clone(),
        rpc_address: advertise.clone(),
        services: node.services(),
        role: MemberRole::Voter,
        state: MemberState::Active,
        version: env!("CARGO_PKG_VERSION").to_owned(),
        http_address: config.node.http.to_string(),
        joined_at_ms: at_ms,
        weight: posthouse_policy::state::MEMBER_WEIGHT_DEFAULT,
        fqdn: config.fqdn(),
        balancers: node.balancers(),
        public_keys: vec![chain_public_key(&own.chain_pem)],
        labels: std::collections::BTreeMap::new(),
    };
    let everywhere = vec![RemoteIpRange::all_v4(), RemoteIpRange::all_v6()];
    let connectors = [
        ReceiveConnector::default_receive(),
        ReceiveConnector::default_submission(),
        ReceiveConnector::default_submissions(),
    ];
    let facts = ClusterFacts {
        name: name.clone(),
        id: cluster_id.clone(),
        ca_pem: authority.ca_pem().to_owned(),
        sealed_ca_key: seal(CA_KEY_CONTEXT, &ca_key)?,
        next_node_id: FIRST_NODE_ID + 1,
        created_at_ms: at_ms,
        is_unconfigured: true,
        level: LEVEL,
        generation: 0,
        lineage: 0,
        next_ca_key: None,
        ca_bridge: String::new(),
        removed: Vec::new(),
        losses: Default::default(),
        former_labels: Default::default(),
    };
    let token = token_administrator(node, at_ms).await?;
    let first_administrator = Administrator {
        name: FIRST_ADMINISTRATOR.to_owned(),
        role: AdministratorRole::Admin,
        public_key: if request.without_certificate { String::new() } else { chain_public_key(&admin.chain_pem) },
        token_sha256: String::new(),
        expires_at_ms: None,
        disabled: false,
        created_by: "cluster init".to_owned(),
        created_at_ms: at_ms,
        ..Administrator::default()
    };
    let command = Command {
        who: "local".to_owned(),
        from: "unix".to_owned(),
        at_ms,
        reason: "cluster init".to_owned(),
        if_revision: None,
        accept_risk: false,
        change: Change::InitCluster(Box::new(NewCluster {
            facts,
            member,
            connectors: connectors.into_iter().map(|connector| (connector, everywhere.clone())).collect(),
            certificate,
            administrators: has_person.then_some(first_administrator).into_iter().chain(token).collect(),
        })),
    };
    let identity = Identity {
        cluster: name.clone(),
        cluster_id: cluster_id.clone(),
        name: config.node.name.clone(),
        role: IdentityRole::Node,
        node_id: FIRST_NODE_ID,
        endpoints: vec![advertise.clone()],
        front_key_id: String::new(),
        chain_pem: own.chain_pem,
        key_pem: Redacted(own.key_pem),
        ca_pem: authority.ca_pem().to_owned(),
    };
    let (dir, saved_key) = (config.node.data_dir.clone(), data_key.clone());
    run_blocking(move || {
        clear_half_made(&dir).map_err(|error| error.to_string())?;
        Identity::save_data_key(&dir, &saved_key).map_err(|error| error.to_string())
    })
    .await
    .map_err(|error| broken("the data directory cannot be used", error))?;
    node.start_member(identity.clone(), Some(command), MemberStart::New)
        .await
        .map_err(|error| broken("the node cannot start", error))?;
    let dir = config.node.data_dir.clone();
    run_blocking(move || identity.save(&dir)).await.map_err(|error| broken("the identity cannot be kept", error))?;
    let warning = if postmaster.is_empty() {
        node.slot.get().and_then(|context| context.view().state.postmaster_warning())
    } else {
        let failed = set_postmaster(node, postmaster).await.err();
        let set = command!("posthousectl settings set postmaster=ADDRESS");
        failed.map(|cause| Warning::remark(format!("postmaster was not set ({cause})")).remedy("", set))
    };
    let ca_pem = authority.ca_pem().to_owned();
    Ok(v1::InitClusterReply {
        cluster: name,
        cluster_id,
        ca_hash: ca_hash(&ca_pem)?,
        ca_pem,
        admin_cert_pem: admin.chain_pem,
        admin_key_pem: admin.key_pem,
        endpoint: advertise,
        revision: node.slot.get().map_or(0, |context| context.view().revision),
        warnings: warning.iter().map(ToString::to_string).collect(),
    })
}

/// Sets the postmaster address. A separate change, because the first log entry must keep the format that every version
/// reads.
async fn set_postmaster(node: &Node, address: String) -> Result<(), String> {
    let Some(context) = node.slot.get() else { return Err("the node does not run yet".to_owned()) };
    let command = Command {
        who: "local".to_owned(),
        from: "unix".to_owned(),
        at_ms: now_ms(),
        reason: "cluster init".to_owned(),
        if_revision: None,
        accept_risk: false,
        change: Change::SetSettings { values: vec![(POSTMASTER.to_owned(), Some(address))] },
    };
    first_command(&context.raft, command).await
}

fn ca_hash(ca_pem: &str) -> Result<String, Status> {
    use rustls::pki_types::CertificateDer;
    use rustls::pki_types::pem::PemObject;
    CertificateDer::from_pem_slice(ca_pem.as_bytes())
        .map(|der| sha256_hex(&der))
        .map_err(|error| broken("the authority's certificate cannot be read", error))
}

/// Proposes one of the first entries of the log, once this node has elected itself.
pub(super) async fn first_command(raft: &RaftHandle, command: Command) -> Result<(), String> {
    let deadline = Instant::now() + CALL_TIMEOUT;
    loop {
        match raft.propose(command.clone()).await {
            Ok(committed) => {
                return match committed.outcome {
                    Outcome::Applied { .. } => Ok(()),
                    Outcome::Refused(refusal) => Err(format!("{}: {}", refusal.message, refusal.cause)),
                };
            }
            Err(ProposeError::NoLeader) if Instant::now() < deadline => tokio::time::sleep(PAUSE).await,
            Err(error) => return Err(error.to_string()),
        }
    }
}

/// The result of a join request, for nodes and fronts.
pub(super) struct Joined {
    pub(super) reply: v1::JoinReply,
    pub(super) key_pem: Redacted,
}

/// Reads a token and asks the members that it names, one after the other. If the cluster has no leader, nothing was
/// changed, and they are asked again for a while.
pub(super) async fn ask_to_join(token: &str, expected: &[&str], request: v1::JoinRequest) -> Result<Joined, Status> {
    let token = JoinTokenText::decode(token).map_err(|error| {
        failure(Exit::Invalid, "PH-JOIN-005", "the join token is damaged", error, "copy the whole token")
    })?;
    if !expected.contains(&token.role.as_str()) {
        let cause = format!("it was made for a {}", token.role);
        let fix = "make another one: posthousectl cluster join-token create --role ROLE";
        return Err(failure(Exit::Invalid, "PH-JOIN-006", "the join token is for another role", cause, fix));
    }
    let member = |endpoint: &String| Some((endpoint.clone(), tls::join_channel(endpoint, &token.ca_sha256).ok()?));
    older_members::check(token.endpoints.iter().filter_map(member), older_members::PATIENCE).await?;
    let (key_pem, csr_pem) = Identity::request().map_err(|error| broken("no key can be made", error))?;
    let deadline = Instant::now() + LEADER_WAIT;
    loop {
        match ask_members(&token, &key_pem, &csr_pem, &request).await {
            Err(status) if has_no_leader(&status) && Instant::now() < deadline => tokio::time::sleep(PAUSE).await,
            asked => return asked,
        }
    }
}

async fn ask_members(
    token: &JoinTokenText,
    key_pem: &Redacted,
    csr_pem: &str,
    request: &v1::JoinRequest,
) -> Result<Joined, Status> {
    let mut last = failure(
        Exit::Unreachable,
        code::NO_MEMBER_REACHED,
        "the join token has no member",
        "it has no addresses",
        "make a new one",
    );
    for endpoint in &token.endpoints {
        let request = v1::JoinRequest {
            token_id: token.id.clone(),
            token_secret: token.secret.clone().into_bytes(),
            csr_pem: csr_pem.to_owned(),
            ..request.clone()
        };
        let channel =
            tls::join_channel(endpoint, &token.ca_sha256).map_err(|error| broken("TLS cannot be configured", error))?;
        let call = async { JoinClient::new(channel).join(Request::new(request)).await };
        let refused = match tokio::time::timeout(CALL_TIMEOUT, call).await {
            Ok(Ok(reply)) => return Ok(Joined { reply: reply.into_inner(), key_pem: key_pem.clone() }),
            Ok(Err(status)) if has_no_leader(&status) => status,
            Ok(Err(status)) if status.code() == Code::Unavailable || status.code() == Code::Unknown => failure(
                Exit::Unreachable,
                code::NO_MEMBER_REACHED,
                "no member in the join token could be reached",
                format!("{endpoint}: {}", deepest(&status)),
                "check that the members run and that their cluster port can be reached",
            ),
            Ok(Err(status)) => return Err(status),
            Err(_) => failure(
                Exit::Unreachable,
                code::NO_MEMBER_REACHED,
                "no member answered",
                format!("{endpoint} did not answer within {} s", CALL_TIMEOUT.as_secs()),
                "check the network",
            ),
        };
        // An answer says more than a silence.
        if !has_no_leader(&last) {
            last = refused;
        }
    }
    Err(last)
}

fn has_no_leader(status: &Status) -> bool {
    carried(status).is_some_and(|problem| problem.code == code::NO_LEADER)
}

/// The innermost cause, because "transport error" does not help.
pub(super) fn deepest(mut cause: &dyn std::error::Error) -> String {
    while let Some(source) = cause.source() {
        cause = source;
    }
    cause.to_string()
}

/// Joins this node to a cluster and waits until it has the role in the token.
pub(super) async fn join_node(node: &Node, request: v1::JoinClusterRequest) -> Result<v1::JoinClusterReply, Status> {
    let config = &node.config;
    let advertise = if request.advertise.is_empty() { config.advertise() } else { request.advertise };
    let asked = join_request(node, advertise, request.replaces).await;
    let joined = ask_to_join(&request.token, &["voter", "learner"], asked).await?;
    let (identity, reply) = (keep_identity(node, &joined).await?, joined.reply);
    node.start_member(identity, None, MemberStart::New).await.map_err(|error| {
        tracing::error!(%error, "this node has joined, and cannot start");
        let fix = "it has joined: mend the cause, then sudo systemctl restart posthouse-node";
        failure(Exit::Other, code::INTERNAL, "the node cannot start", error, fix)
    })?;
    wait_until_caught_up(node, &reply).await?;
    Ok(v1::JoinClusterReply {
        cluster: reply.cluster,
        name: config.node.name.clone(),
        role: reply.role,
        revision: reply.revision,
        warnings: reply.warnings,
    })
}

/// What a node tells the cluster about itself. A node that replaces another node is marked as restoring first.
pub(super) async fn join_request(node: &Node, advertise: String, replaces: String) -> v1::JoinRequest {
    if !replaces.is_empty() {
        let dir = node.config.node.data_dir.clone();
        run_blocking(move || super::restoring::mark(&dir, "")).await;
    }
    let services = node.services().into_iter().map(|service| v1::ServiceAddress {
        port: u32::from(service.port),
        address: service.address,
        implicit_tls: service.implicit_tls,
    });
    v1::JoinRequest {
        name: node.config.node.name.clone(),
        advertise,
        services: services.collect(),
        version: env!("CARGO_PKG_VERSION").to_owned(),
        http_address: node.config.node.http.to_string(),
        replaces,
        level: LEVEL,
        ..Default::default()
    }
}

/// Writes the files of a node that was admitted.
pub(super) async fn keep_identity(node: &Node, joined: &Joined) -> Result<Identity, Status> {
    let (config, Joined { reply, key_pem }) = (&node.config, joined);
    let identity = Identity {
        cluster: reply.cluster.clone(),
        cluster_id: reply.cluster_id.clone(),
        name: config.node.name.clone(),
        role: IdentityRole::Node,
        node_id: reply.node_id,
        endpoints: reply.endpoints.clone(),
        front_key_id: String::new(),
        chain_pem: reply.certificate_pem.clone(),
        key_pem: key_pem.clone(),
        ca_pem: reply.ca_pem.clone(),
    };
    let data_key = fetch_data_key(&identity).await?;
    let (dir, saved, replaced) = (config.node.data_dir.clone(), identity.clone(), reply.replaced_spool_id.clone());
    run_blocking(move || {
        clear_half_made(&dir).map_err(|error| error.to_string())?;
        if !replaced.is_empty() {
            super::restoring::mark(&dir, &replaced);
        }
        Identity::save_data_key(&dir, &data_key).map_err(|error| error.to_string())?;
        // Before the identity: an identity without a store means that votes were lost.
        let (raft, watermark) = (dir.join("raft"), dir.join(super::RAFT_WATERMARK));
        create_store(&raft, &watermark, &saved.cluster_id, saved.node_id).map_err(|error| error.to_string())?;
        saved.save(&dir).map_err(|error| error.to_string())
    })
    .await
    .map_err(|error| broken("the identity cannot be kept", error))?;
    Ok(identity)
}

/// Fetches the data key over mutual TLS, with the new certificate.
async fn fetch_data_key(identity: &Identity) -> Result<DataKey, Status> {
    let dialer = Dialer::new(identity).map_err(|error| broken("TLS cannot be configured", error))?;
    let deadline = Instant::now() + CALL_TIMEOUT;
    loop {
        let mut last = Status::unavailable("no member is known");
        for endpoint in &identity.endpoints {
            let mut client = PeerClient::new(dialer.channel(endpoint, ""));
            let call = client.data_key(Request::new(v1::DataKeyRequest {}));
            match tokio::time::timeout(CALL_TIMEOUT, call).await {
                Ok(Ok(reply)) => {
                    return DataKey::from_bytes(&reply.get_ref().data_key)
                        .map_err(|error| broken("the data key that was received is not one", error));
                }
                // A follower that has not applied our admission yet refuses. The next member, or a later attempt,
                // succeeds.
                Ok(Err(status)) => last = status,
                Err(_) => last = Status::deadline_exceeded("no answer in time"),
            }
        }
        if Instant::now() >= deadline {
            return Err(broken("the data key could not be received", last.message()));
        }
        tokio::time::sleep(PAUSE).await;
    }
}

/// Waits until this node has applied the state in which it was admitted, and votes if it is a voter.
async fn wait_until_caught_up(node: &Node, reply: &v1::JoinReply) -> Result<(), Status> {
    let Some(context) = node.slot.get() else { return Err(broken("the node did not start", "no context")) };
    let deadline = Instant::now() + JOIN_TIMEOUT;
    loop {
        let status = context.raft.status();
        let has_state = context.view().revision >= reply.revision;
        let votes = status.voters.contains(&reply.node_id) && !status.is_joint;
        if has_state && (votes || reply.role == "learner") {
            return Ok(());
        }
        if Instant::now() >= deadline {
            return Err(failure(
                Exit::TimedOut,
                "PH-JOIN-008",
                format!("this node joined, but is not a {} yet", reply.role),
                if has_state { "its vote is not confirmed" } else { "it has not copied the cluster's state" },
                "it goes on by itself: posthousectl cluster status -w",
            ));
        }
        tokio::time::sleep(PAUSE).await;
    }
}
