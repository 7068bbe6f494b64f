//! Requests about the cluster. This file has member status, join tokens, draining nodes, and waiting until every node
//! uses a change; its modules have members, fronts, administrators, the CA, backups and upgrades.

pub(super) mod administrators;
pub(super) mod authority;
pub(super) mod backup;
pub(super) mod formation;
pub(super) mod front_link;
pub(super) mod fronts;
pub(super) mod handed_over;
pub(super) mod join;
pub(super) mod local;
pub(super) mod members;
pub(super) mod new_machine;
pub(super) mod safety;
pub(super) mod upgrade;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::atomic::Ordering;
use std::time::Duration;

use posthouse_core::pki::{JoinTokenText, sha256_hex};
use posthouse_core::records::usage::is_shared;
use posthouse_policy::advice::{Warning, WarningKind, command};
use posthouse_policy::state::{Change, JoinRole, JoinToken, Member, MemberRole, MemberState, StateView};
use posthouse_proto::problem::code;
use posthouse_proto::v1::{self, peer_client::PeerClient};
use posthouse_runtime::clock::{now_ms, rfc3339};
use tonic::Status;

use super::context::Context;
use super::problem::{internal, reject};
use super::status::strangers::{self, Stranger};
use super::status::warnings::add_to;
use super::status::{copies, divergence, expiry, jobs, latency, machines, seen_disks};
use super::write::{Actor, write};

/// Time limit for a member's answer in `cluster status`.
const MEMBER_TIMEOUT: Duration = Duration::from_millis(800);
/// Shared addresses that `status` shows; `allowlist lint` has all.
const SHARED_SHOWN: usize = 3;
/// Default lifetime of a join token. k3s and kubeadm allow up to a day; an hour is enough to type it.
const TOKEN_TTL_SECS: u64 = 3600;
/// Longest lifetime of a join token. A longer one would amount to a password.
const TOKEN_TTL_SECS_MAX: u64 = 7 * 24 * 3600;

pub(super) async fn member_status(context: &Context, member: &Member) -> Option<v1::MemberStatusReply> {
    call_member(context, member).await?.ok()
}

/// The member's status, or why the call has failed; `None` if there is no result in time.
pub(super) async fn call_member(context: &Context, member: &Member) -> Option<Result<v1::MemberStatusReply, Status>> {
    let answer = if member.id == context.node_id {
        Ok(context.raft.member_status())
    } else {
        let mut client = PeerClient::new(context.dialer.channel(&member.rpc_address, &member.name));
        let disk = Some(v1::SeenDisk {
            has_stopped_whole: context.has_stopped_whole.load(Ordering::Relaxed),
            ..seen_disks::told(context.node_id, &context.node_name, &context.shadows.evidence(), now_ms())
        });
        let call = client.member_status(v1::MemberStatusRequest { from: context.node_id, disk, ..Default::default() });
        context.silent.call(member, MEMBER_TIMEOUT, call).await?.map(tonic::Response::into_inner)
    };
    Some(answer.inspect(|answer| context.seen_disks.note(answer)))
}

/// Asks every member for its status; `None` for those that do not answer.
pub(super) async fn member_statuses(context: &Context, members: &[Member]) -> Vec<Option<v1::MemberStatusReply>> {
    futures_util::future::join_all(members.iter().map(|member| member_status(context, member))).await
}

/// Addresses that many devices seem to share, combined from all members, and the members that did not answer.
pub(super) async fn shared_addresses(context: &Context) -> (Vec<v1::SharedAddress>, Vec<String>) {
    let members: Vec<Member> = context.view().state.members.values().map(|found| found.value.clone()).collect();
    let answers = member_statuses(context, &members).await;
    let silent = members.into_iter().zip(&answers).filter(|(_, answer)| answer.is_none());
    (merged(&answers), silent.map(|(member, _)| member.name).collect())
}

fn merged(answers: &[Option<v1::MemberStatusReply>]) -> Vec<v1::SharedAddress> {
    let mut found: BTreeMap<&str, v1::SharedAddress> = BTreeMap::new();
    // The devices behind one address are spread over all nodes.
    let mut seen = BTreeMap::<&str, (&v1::SeenAddress, BTreeSet<u64>, BTreeSet<u64>)>::new();
    for one in answers.iter().flatten().flat_map(|answer| &answer.seen_addresses) {
        let (_, names, senders) = seen.entry(&one.address).or_insert_with(|| (one, BTreeSet::new(), BTreeSet::new()));
        names.extend(&one.names);
        senders.extend(&one.senders);
    }
    for (address, (one, names, senders)) in seen {
        if is_shared(names.len(), senders.len()) {
            let count = |all: BTreeSet<u64>| u32::try_from(all.len()).unwrap_or(u32::MAX);
            let shared = v1::SharedAddress {
                address: address.to_owned(),
                connector: one.connector.clone(),
                range: one.range.clone(),
                names: count(names),
                senders: count(senders),
            };
            found.insert(address, shared);
        }
    }
    for told in answers.iter().flatten().flat_map(|answer| &answer.shared_addresses) {
        let known = found.entry(&told.address).or_insert_with(|| told.clone());
        (known.names, known.senders) = (known.names.max(told.names), known.senders.max(told.senders));
    }
    found.into_values().collect()
}

fn shared_warnings(shared: &[v1::SharedAddress]) -> Vec<Warning> {
    let warning =
        |text| Warning::new(WarningKind::SharedAddress, text).remedy("", command!("posthousectl allowlist lint"));
    let of_address = |v1::SharedAddress { address, names, senders, .. }: &v1::SharedAddress| {
        warning(format!("{address} looks like many devices: {names} names in HELO, {senders} senders within a day"))
            .about("address", address)
    };
    let more = shared.len().saturating_sub(SHARED_SHOWN);
    let others = (more > 0).then(|| warning(format!("so do {more} more addresses")));
    shared.iter().take(SHARED_SHOWN).map(of_address).chain(others).collect()
}

/// Collects the status of the cluster and of every member, without mail risks.
pub(super) async fn status(context: &Context) -> v1::ClusterStatusReply {
    let (mut status, _, warnings) = survey(context, &context.view()).await;
    add_to(&mut status, &warnings);
    status
}

pub(super) async fn list_nodes(context: &Context) -> v1::ListNodesReply {
    let nodes = status(context).await.members;
    let unreachable = nodes.iter().filter(|member| !member.reachable).map(|member| member.name.clone()).collect();
    v1::ListNodesReply { nodes, unreachable }
}

/// The status, the answers of the members that it is made of, and the warnings about them and the configuration.
pub(super) async fn survey(
    context: &Context,
    view: &StateView,
) -> (v1::ClusterStatusReply, Vec<Option<v1::MemberStatusReply>>, Vec<Warning>) {
    let raft = context.raft.status();
    let members: Vec<Member> = view.state.members.values().map(|found| found.value.clone()).collect();
    let asked = futures_util::future::join_all(members.iter().map(|member| strangers::ask(context, member))).await;
    let (answers, strangers): (Vec<_>, Vec<_>) = asked.into_iter().unzip();
    // Lag is measured against the leader's own log.
    let leader_log = answers
        .iter()
        .flatten()
        .find(|answer| Some(answer.id) == raft.leader)
        .map_or(raft.last_log, |answer| answer.last_log);
    let stopped = context.stopped_members(&view.state, &answers);
    let mut warnings = Vec::new();
    let mut out = Vec::new();
    for ((member, answer), stranger) in members.iter().zip(&answers).zip(strangers) {
        let is_leader = raft.leader == Some(member.id) && answer.is_some();
        let voter = raft.voters.contains(&member.id);
        let role = match (is_leader, voter) {
            (true, _) => "leader",
            (false, true) => "follower",
            (false, false) => "learner",
        };
        let answered = answer.clone().unwrap_or_default();
        let warning = |text| Warning::new(WarningKind::Node, text).about("node", &member.name);
        if let Some(at_ms) = stopped.get(&member.id).filter(|_| stranger.is_none()) {
            warnings.push(machines::stopped(member, *at_ms));
        } else if answer.is_none() {
            let silent = warning(format!("{} does not answer at {}", member.name, member.rpc_address));
            warnings.push(strangers::explain(silent, &member.name, stranger.as_ref(), raft.has_quorum_recently));
        }
        warnings.extend(answered.mail.as_ref().and_then(|mail| machines::repaired_spool(&member.name, mail)));
        warnings.extend(answered.mail.iter().flat_map(|mail| machines::records(&member.name, mail)));
        warnings.extend(answered.mail.iter().flat_map(|mail| jobs::warnings(&member.name, mail)));
        warnings.extend(latency::warnings(&view.state, &answered));
        if member.role == MemberRole::Voter && !voter {
            warnings.push(warning(format!("{} does not vote yet: it copies the configuration", member.name)));
        }
        out.push(v1::Member {
            name: member.name.clone(),
            id: member.id,
            role: role.to_owned(),
            state: member.state.as_str().to_owned(),
            reachable: answer.is_some(),
            has_other_disk: stranger == Some(Stranger::OtherDisk),
            other_cluster_id: if let Some(Stranger::OtherCluster(id)) = stranger { id } else { String::new() },
            raft_has_stopped: answer.as_ref().is_some_and(|answer| !can_vote(answer)),
            applied: answered.applied,
            lag: if answer.is_some() { leader_log.saturating_sub(answered.applied) } else { 0 },
            digest: answered.digest,
            version: if answer.is_some() { answered.version } else { member.version.clone() },
            address: member.rpc_address.clone(),
            fqdn: member.fqdn.clone(),
            ready: answered.ready,
            reason: if answer.is_some() { answered.reason } else { "does not answer".to_owned() },
            sessions: answered.sessions,
            queued: answered.queued,
            quarantined: answered.quarantined,
            kept: answered.mail.as_ref().map_or(0, |mail| mail.kept),
            held: answered.mail.as_ref().map_or(0, |mail| mail.held),
            voter,
            level: if answer.is_some() { answered.level.max(1) } else { 0 },
            labels: member.labels.clone().into_iter().collect(),
            weight: member.weight,
            refused_fronts: answered.mail.map(|mail| mail.refused_fronts).unwrap_or_default(),
            services: member
                .services
                .iter()
                .map(|service| v1::ServiceAddress {
                    port: u32::from(service.port),
                    address: service.address.clone(),
                    implicit_tls: service.implicit_tls,
                })
                .collect(),
            ..v1::Member::default()
        });
    }
    warnings.extend(super::status::names::warnings(&context.node_name, &members));
    copies::describe(&view.state, &mut out, &answers);
    let divided = divergence::warning(&out);
    let digests_differ = divided.is_some();
    warnings.extend(divided);
    warnings.extend(super::status::clocks::warnings(&answers));
    warnings.extend(upgrade::warning(view.state.level(), &out));
    warnings.extend(view.state.facts.as_deref().and_then(authority::warning));
    let backed_up_ms = answers.iter().flatten().map(|answer| answer.backup_at_ms).max().unwrap_or_default();
    let created_at_ms = view.state.facts.as_ref().map_or(0, |facts| facts.created_at_ms);
    warnings.extend(backup::warning(created_at_ms, backed_up_ms, now_ms()));
    let endings = expiry::endings(view, &context.identities);
    warnings.extend(expiry::warnings(&endings, now_ms()));
    warnings.extend(view.state.missing_certificates());
    warnings.extend(view.state.unencrypted_logins());
    warnings.extend(super::status::address_names::status_warnings(&view.state));
    warnings.extend(super::config::directory::warnings(&view.state, &answers));
    warnings.extend(super::alerts::results::warnings(&view.state, &answers));
    warnings.extend(view.state.postmaster_warning());
    warnings.extend(super::status::sending::warnings(&view.state, &answers));
    warnings.extend(shared_warnings(&merged(&answers)));
    warnings.extend(view.state.own_addresses_that_relay(now_ms()));
    let fronts = fronts::list(view, &context.fronts);
    let virtual_addresses = fronts::virtual_addresses(view, &fronts);
    warnings.extend(fronts::address_warnings(&virtual_addresses));
    let voters = raft.voters.len();
    let quorum = voters / 2 + 1;
    let alive = out.iter().filter(|member| member.voter && member.reachable).count();
    let without_raft = out.iter().filter(|member| member.voter && member.raft_has_stopped).count();
    let is_served = out.iter().any(|member| member.reachable && member.ready);
    if !is_served {
        warnings.push(Warning::new(WarningKind::NoNodeReady, "no node is ready for new connections"));
    }
    if raft.is_joint {
        let cause = "until that ends, a quorum also needs a majority of the former voters";
        warnings.push(Warning::new(WarningKind::Node, "the voters are being changed").because(cause));
    }
    let leader = raft.leader.filter(|_| alive >= quorum);
    let leader = leader.and_then(|id| members.iter().find(|member| member.id == id)).map(|m| m.name.clone());
    let is_well = |(member, told): (&Member, &v1::Member)| {
        let votes = told.voter || member.role == MemberRole::Learner;
        told.reachable && votes && (told.ready || member.state == MemberState::Draining)
    };
    let is_settled = leader.is_some() && !raft.is_joint && !digests_differ;
    let healthy = is_settled && is_served && members.iter().zip(&out).all(is_well);
    let facts = view.state.facts.as_deref();
    let status = v1::ClusterStatusReply {
        cluster: facts.map(|facts| facts.name.clone()).unwrap_or_default(),
        cluster_id: facts.map(|facts| facts.id.clone()).unwrap_or_default(),
        leader,
        takeovers: copies::takeovers(&view.state, &out, &stopped),
        term: raft.term,
        revision: view.revision,
        voters: u32::try_from(voters).unwrap_or(u32::MAX),
        quorum: u32::try_from(quorum).unwrap_or(u32::MAX),
        may_lose: u32::try_from(alive.saturating_sub(without_raft + quorum)).unwrap_or(0),
        healthy,
        answered_by: context.node_name.clone(),
        members: out,
        fronts,
        virtual_addresses,
        level: view.state.level(),
        ca_pem: facts.map(|facts| facts.ca_pem.clone()).unwrap_or_default(),
        certificates: expiry::expiries_out(&endings),
        queue_rules: super::messages::queue_rules::list(view).rules.into_iter().map(|rule| rule.what).collect(),
        ..v1::ClusterStatusReply::default()
    };
    (status, answers, warnings)
}

/// Creates a join token and the command that uses it.
pub(super) async fn create_join_token(
    context: &Context,
    actor: &Actor,
    request: v1::CreateJoinTokenRequest,
) -> Result<v1::CreateJoinTokenReply, Status> {
    let role = match request.role.as_str() {
        "" | "voter" => JoinRole::Voter,
        "learner" => JoinRole::Learner,
        "front" => JoinRole::Front,
        other => {
            let cause = format!("\"{other}\" is not voter, learner or front");
            return Err(reject(code::JOIN_TOKEN_INVALID, "the role is not valid", cause));
        }
    };
    let ttl_secs = if request.ttl_secs == 0 { TOKEN_TTL_SECS } else { request.ttl_secs };
    if ttl_secs > TOKEN_TTL_SECS_MAX {
        return Err(reject(code::JOIN_TOKEN_INVALID, "the lifetime is too long", "a join token lives at most 7 days"));
    }
    let view = context.view();
    let facts = view.state.facts.clone().ok_or_else(|| internal("the state is empty", "cluster init has not run"))?;
    let ca_sha256 = ca_sha256(&facts.ca_pem)?;
    let (id, secret) = (hex(&posthouse_core::pki::random::<6>()), hex(&posthouse_core::pki::random::<32>()));
    let expires_at_ms = now_ms() + i64::try_from(ttl_secs).unwrap_or(i64::MAX / 2000) * 1000;
    let token = JoinToken {
        id: id.clone(),
        secret_sha256: sha256_hex(secret.as_bytes()),
        role,
        uses_left: request.uses.max(1),
        expires_at_ms,
        created_by: actor.who.clone(),
    };
    let written = write(context, actor, request.options, Change::CreateJoinToken { token }, vec![]).await?;
    let endpoints = view.state.members.values().map(|found| found.value.rpc_address.clone()).collect();
    let token = JoinTokenText { id: id.clone(), secret, ca_sha256, endpoints, role: role.as_str().to_owned() }.encode();
    let noun = if role == JoinRole::Front { "front" } else { "node" };
    Ok(v1::CreateJoinTokenReply {
        id,
        command: command!("posthousectl", noun, "add --token", token).to_string(),
        token,
        expires_at: rfc3339(expires_at_ms),
        revision: written.revision,
    })
}

/// The hash by which a joining machine recognises the cluster.
pub(super) fn ca_sha256(ca_pem: &str) -> Result<String, Status> {
    use rustls::pki_types::CertificateDer;
    use rustls::pki_types::pem::PemObject;
    let der = CertificateDer::from_pem_slice(ca_pem.as_bytes())
        .map_err(|error| internal("the authority's certificate cannot be read", error))?;
    Ok(sha256_hex(&der))
}

fn hex(bytes: &[u8]) -> String {
    bytes.iter().map(|byte| format!("{byte:02x}")).collect()
}

/// Lists the tokens that are still valid.
pub(super) fn list_join_tokens(context: &Context) -> v1::ListJoinTokensReply {
    let (view, now_ms) = (context.view(), now_ms());
    let tokens = view.state.join_tokens.values();
    let tokens = tokens.filter(|found| found.value.uses_left > 0 && found.value.expires_at_ms > now_ms);
    let tokens = tokens.map(|found| v1::JoinToken {
        id: found.value.id.clone(),
        role: found.value.role.as_str().to_owned(),
        uses_left: found.value.uses_left,
        expires_at: rfc3339(found.value.expires_at_ms),
        created_by: found.value.created_by.clone(),
        revision: found.revision,
    });
    v1::ListJoinTokensReply { tokens: tokens.collect() }
}

/// Drains or resumes a node.
pub(super) async fn set_node_state(
    context: &Context,
    actor: &Actor,
    request: v1::SetNodeStateRequest,
) -> Result<v1::WriteReply, Status> {
    let state = match request.state.as_str() {
        "active" => MemberState::Active,
        "draining" => MemberState::Draining,
        other => {
            let cause = format!("\"{other}\" is not active or draining");
            return Err(reject("PH-NODE-006", "the node state is not valid", cause));
        }
    };
    if state == MemberState::Draining && !request.force {
        must_leave_one(context, &request.node).await?;
    }
    let (node, moves_queue) = (request.node, request.move_queue && state == MemberState::Draining);
    if moves_queue {
        copies::check_move(context, &node).await?;
    }
    let mut options = request.options;
    let noted = copies::note_move(context, actor, &node, moves_queue, options.clone()).await?;
    if let (Some(_), Some(options)) = (&noted, &mut options) {
        // The node has another revision now.
        options.if_revision = None;
    }
    let change = Change::SetMemberState { name: node, state, force: request.force };
    let written = write(context, actor, options, change, vec![]).await?;
    Ok(v1::WriteReply { changed: written.changed || noted.is_some(), ..written })
}

/// Refuses to drain the last node that can serve. The replicated state only has the wanted state, so the members are
/// asked whether they are ready. If the node itself is not ready, another one that answers is enough, because fronts
/// then use the least bad ones.
async fn must_leave_one(context: &Context, node: &str) -> Result<(), Status> {
    let view = context.view();
    let is_active = |member: &&Member| member.state == MemberState::Active;
    let members: Vec<Member> =
        view.state.members.values().map(|found| &found.value).filter(is_active).cloned().collect();
    let answers = futures_util::future::join_all(members.iter().map(|member| member_status(context, member))).await;
    let asked: Vec<_> = members.iter().zip(&answers).collect();
    let Some((_, own)) = asked.iter().find(|(member, _)| member.name == node) else {
        // The node does not exist or is already draining; the replicated state handles both.
        return Ok(());
    };
    let own_ready = own.as_ref().is_some_and(|answer| answer.ready);
    let others = || asked.iter().filter(|(member, _)| member.name != node);
    if others().filter_map(|(_, answer)| answer.as_ref()).any(|answer| answer.ready || !own_ready) {
        return Ok(());
    }
    let others = others().map(|(member, answer)| match answer {
        Some(answer) => format!("{} is not ready ({})", member.name, answer.reason),
        None => format!("{} does not answer", member.name),
    });
    let others = others.collect::<Vec<_>>().join(", ");
    let cause = if others.is_empty() { "no other node is active".to_owned() } else { others };
    Err(reject(code::LAST_ACTIVE_NODE, format!("{node} is the last node that accepts connections"), cause))
}

/// A member whose Raft store hangs or has failed still answers, and counts for no quorum.
pub(super) fn can_vote(answer: &v1::MemberStatusReply) -> bool {
    answer.raft_state != "stopped"
}
