//! Asks all members, and assembles the status of the cluster with the warnings of all subjects.

use posthouse_policy::advice::{Warning, WarningKind};
use posthouse_policy::state::{Member, MemberRole, MemberState, StateView};
use posthouse_proto::v1;
use posthouse_proto::words::RaftRole;
use posthouse_runtime::clock::now_ms;

use super::warnings::add_to;
use super::{copies, divergence, expiry, jobs, latency, machines, names, strangers};
use crate::alerts::failing;
use crate::cluster::{authority, backup, fronts, upgrade};
use crate::config::address_names;
use crate::context::Context;
use crate::peers::member_status::can_vote;
use crate::peers::shared_addresses::{merged, shared_warnings};
use crate::peers::strangers::Stranger;
use crate::words;

/// Collects the status of the cluster and of every member, without mail risks.
pub(crate) async fn status(context: &Context) -> v1::ClusterStatusReply {
    let (mut status, _, warnings) = survey(context, &context.view()).await;
    add_to(&mut status, &warnings);
    status
}

pub(crate) async fn list_nodes(context: &Context) -> v1::ListNodesReply {
    let nodes = status(context).await.members;
    let unreachable = nodes.iter().filter(|member| !member.reachable).map(|member| member.name.clone()).collect();
    v1::ListNodesReply { nodes, unreachable }
}

/// The index against which lag is measured: the end of the leader's log. A node that is still named as the leader may have
/// been restored, and then lacks entries that other members have applied.
fn newest_log(answers: &[Option<v1::MemberStatusReply>], leader: Option<u64>, own_log: u64) -> u64 {
    let of_leader = answers.iter().flatten().find(|answer| Some(answer.id) == leader);
    let leader_log = of_leader.map_or(own_log, |answer| answer.last_log);
    answers.iter().flatten().map(|answer| answer.applied).fold(leader_log, u64::max)
}

/// The status, the answers of the members that it is made of, and the warnings about them and the configuration.
pub(crate) async fn survey(
    context: &Context,
    view: &StateView,
) -> (v1::ClusterStatusReply, Vec<Option<v1::MemberStatusReply>>, Vec<Warning>) {
    let raft = context.raft.status();
    let members: Vec<Member> = view.state.members.values().map(|found| found.value.clone()).collect();
    let asked =
        futures_util::future::join_all(members.iter().map(|member| crate::peers::strangers::ask(context, member)))
            .await;
    let (answers, strangers): (Vec<_>, Vec<_>) = asked.into_iter().unzip();
    let newest_log = newest_log(&answers, raft.leader, raft.last_log);
    let stopped = context.stopped_members(&view.state, &answers);
    let mut warnings = Vec::new();
    let mut out = Vec::new();
    for ((member, answer), stranger) in members.iter().zip(&answers).zip(strangers) {
        let is_leader = raft.leader == Some(member.id) && answer.is_some();
        let voter = raft.voters.contains(&member.id);
        let role = match (is_leader, voter) {
            (true, _) => RaftRole::Leader,
            (false, true) => RaftRole::Follower,
            (false, false) => RaftRole::Learner,
        };
        let answered = answer.clone().unwrap_or_default();
        let warning = |text| Warning::new(WarningKind::Node, text).about("node", &member.name);
        // A member that cannot be called may have started again.
        if let Some(at_ms) = stopped.get(&member.id)
            && stranger.is_none()
            && !names::has_no_address(&member.rpc_address)
        {
            warnings.push(machines::stopped(member, *at_ms));
        } else if answer.is_none() {
            let silent = warning(format!("{} does not answer at {}", member.name, member.rpc_address));
            warnings.push(strangers::explain(silent, &member.name, stranger.as_ref(), raft.has_quorum_recently));
        }
        warnings.extend(answered.mail.as_ref().and_then(|mail| machines::repaired_spool(&member.name, mail)));
        warnings.extend(answered.mail.iter().flat_map(|mail| machines::records(&member.name, mail)));
        warnings.extend(answered.mail.iter().flat_map(|mail| jobs::warnings(&member.name, mail)));
        warnings.extend(answered.copies.as_ref().and_then(|status| copies::delivers_alone(&member.name, status)));
        warnings.extend(latency::warnings(&view.state, &answered));
        if member.role == MemberRole::Voter && !voter {
            warnings.push(warning(format!("{} does not vote yet: it copies the configuration", member.name)));
        }
        out.push(v1::Member {
            name: member.name.clone(),
            id: member.id,
            role: role.into(),
            state: words::node_state(member.state).into(),
            reachable: answer.is_some(),
            has_other_disk: stranger == Some(Stranger::OtherDisk),
            other_cluster_id: if let Some(Stranger::OtherCluster(id)) = stranger { id } else { String::new() },
            raft_has_stopped: answer.as_ref().is_some_and(|answer| !can_vote(answer)),
            applied: answered.applied,
            lag: if answer.is_some() { newest_log.saturating_sub(answered.applied) } else { 0 },
            digest: answered.digest,
            version: if answer.is_some() { answered.version } else { member.version.clone() },
            address: member.rpc_address.clone(),
            fqdn: member.fqdn.clone(),
            is_witness: member.is_witness(),
            tests_routes: answered.mail.as_ref().is_some_and(|mail| mail.tests_routes),
            steps_back: answered.mail.as_ref().is_some_and(|mail| mail.steps_back),
            ready: answered.ready,
            reason: if answer.is_some() { answered.reason } else { "does not answer".to_owned() },
            sessions: answered.sessions,
            queued: answered.queued,
            quarantined: answered.quarantined,
            kept: answered.mail.as_ref().map_or(0, |mail| mail.kept),
            held: answered.mail.as_ref().map_or(0, |mail| mail.held),
            voter,
            level: answered.level,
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
    warnings.extend(machines::gone_back(&answers, &raft.voters));
    warnings.extend(names::warnings(&context.node_name, &members));
    copies::describe(&view.state, &mut out, &answers);
    let divided = divergence::warning(&out);
    let digests_differ = divided.is_some();
    warnings.extend(divided);
    warnings.extend(crate::status::clocks::warnings(&answers));
    warnings.extend(upgrade::warning(view.state.level(), &out));
    warnings.extend(view.state.facts.as_deref().and_then(authority::warning));
    let backed_up_ms = answers.iter().flatten().map(|answer| answer.backup_at_ms).max().unwrap_or_default();
    let created_at_ms = view.state.facts.as_ref().map_or(0, |facts| facts.created_at_ms);
    warnings.extend(backup::warning(created_at_ms, backed_up_ms, now_ms()));
    let endings = expiry::endings(view, &context.identities);
    warnings.extend(expiry::warnings(&endings, now_ms()));
    warnings.extend(expiry::token_warnings(&view.state, now_ms()));
    warnings.extend(view.state.missing_certificates());
    warnings.extend(view.state.unencrypted_logins());
    warnings.extend(address_names::status_warnings(&view.state));
    warnings.extend(crate::config::directory::warnings(&view.state, &answers));
    warnings.extend(failing::warnings(&view.state, &answers));
    warnings.extend(view.state.postmaster_warning());
    warnings.extend(crate::status::sending::warnings(&view.state, &answers));
    warnings.extend(shared_warnings(&merged(&answers)));
    warnings.extend(view.state.own_addresses_that_relay(now_ms()));
    let fronts = fronts::list(view, &context.fronts);
    let virtual_addresses = fronts::virtual_addresses(view, &fronts);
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
        queue_rules: crate::messages::queue_rules::list(view).rules.into_iter().map(|rule| rule.what).collect(),
        ..v1::ClusterStatusReply::default()
    };
    (status, answers, warnings)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_restored_leader_lags_behind_what_others_have_applied() {
        let answer =
            |id, last_log, applied| Some(v1::MemberStatusReply { id, last_log, applied, ..Default::default() });
        assert_eq!(newest_log(&[answer(1, 40, 40), answer(2, 52, 50), None], Some(1), 52), 50);
        assert_eq!(newest_log(&[answer(1, 51, 50), answer(2, 52, 50), None], Some(1), 52), 51);
    }
}
