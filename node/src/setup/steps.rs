//! Writes the files of node and front, starts both, and brings them into the cluster. Each step looks first whether it is
//! done.

use std::net::IpAddr;
use std::path::Path;
use std::time::Duration;

use posthouse_admin::is_secret_of_setup;
use posthouse_core::pki::{Identity, random, sha256_hex};
use posthouse_front::FrontConfig;
use posthouse_policy::advice::command;
use posthouse_policy::state::FRONT_PREFIX;
use posthouse_proto::rpc;
use posthouse_proto::v1;
use posthouse_proto::words::LocalState;

use super::args::SetupArgs;
use super::cluster;
use super::error::{Obstacle, Result};
use super::files::{self, DIRECTORY, FRONT_FILE, NODE_FILE, NODE_LIST, NODE_SECRET};
use super::join_token;
use super::local::{JOIN_TIMEOUT, Process, options};
use super::machine::{Machine, front_config, node_config};
use super::new_address;
use super::plan::Plan;
use super::system::{self, FRONT_UNIT, NODE_UNIT, PEERS_UNIT, wait_for};
use super::terminal::Report;

/// For a change that was made a moment ago to reach this machine.
const NEWS_TIMEOUT: Duration = Duration::from_secs(5);
/// For a removed node that was allowed again to end its former membership.
const LEAVE_TIMEOUT: Duration = Duration::from_secs(15);

/// Ends when the node is a member with a quorum, and has the cluster's secret.
pub(super) async fn start_node(plan: &mut Plan, args: &SetupArgs, report: &Report) -> Result<Process> {
    // First, so that the next run knows the files as setup's.
    plan.machine.save()?;
    if !plan.machine.is_by_hand {
        write_missing_files(&mut plan.machine, report)?;
    }
    system::start(NODE_UNIT, report).await?;

    let config = node_config()?;
    let data_dir = &config.node.data_dir;
    let mut node = Process::at(config.socket());
    if !Identity::exists(data_dir) {
        let entered = enter_cluster(plan, &mut node, report).await;
        // The node may have finished the request of an interrupted run meanwhile.
        if !Identity::exists(data_dir) {
            entered?;
        }
    }
    node_must_not_be_removed(&mut node).await?;
    node.wait_until_member().await?;
    let identity = Identity::load(data_dir).map_err(|error| Obstacle::of_file(data_dir, error))?;
    let identity = identity.ok_or_else(|| Obstacle::of_file(data_dir, "the running node's data are gone"))?;
    let machine = &mut plan.machine;
    machine.is_member = true;
    machine.cluster_id.clone_from(&identity.cluster_id);
    machine.save()?;

    let status = wait_for(JOIN_TIMEOUT, async || {
        let status = node.status().await?;
        if status.leader.is_some() && status.members.iter().any(|member| member.id == identity.node_id) {
            return Ok(status);
        }
        let fix =
            if args.address.is_some() { new_address::go_on(machine) } else { "sudo posthousectl status".to_owned() };
        Err(Obstacle::new("the node has no leader", "it does not reach most of the nodes", fix).into())
    })
    .await?;
    if !machine.has_secrets {
        fetch_secret(&identity, &status).await?;
        machine.has_secrets = true;
        machine.save()?;
    }
    Ok(node)
}

fn write_missing_files(machine: &mut Machine, report: &Report) -> Result<()> {
    let is_missing = |path: &str| !Path::new(path).exists();
    if machine.is_member && is_missing(NODE_SECRET) {
        machine.has_secrets = false;
        machine.save()?;
    }
    let secret = format!("{}\n", sha256_hex(&random::<32>()));
    let mut has_written = false;
    for (path, text) in [(NODE_SECRET, secret), (NODE_LIST, String::new())] {
        if is_missing(path) {
            has_written |= files::write(path, &text)?;
        }
    }
    for (path, text) in [
        (NODE_FILE, machine.node_file()),
        (FRONT_FILE, machine.front_file(&format!("{FRONT_PREFIX}{}", machine.name), &machine.vips())),
    ] {
        if is_missing(path) {
            has_written |= files::write_own(path, &text)?;
        }
    }
    if has_written {
        report.changed(format!("wrote the files in {DIRECTORY}"));
    }
    Ok(())
}

async fn enter_cluster(plan: &Plan, node: &mut Process, report: &Report) -> Result<()> {
    let machine = &plan.machine;
    if let Some(token) = plan.token.clone()
        && !machine.is_member
    {
        let replaced = machine.replaces.as_ref().map(|node| &node.name);
        let request =
            v1::JoinClusterRequest { token, replaces: replaced.cloned().unwrap_or_default(), ..Default::default() };
        let joined = node.local.join_cluster(request).await?.into_inner();
        report.changed(format!("joined cluster {} as a {}", joined.cluster, joined.role));
        joined.warnings.iter().for_each(|warning| report.warn(warning));
    } else if machine.is_founding && !machine.is_member {
        let smtp_names =
            machine.smtp_name.iter().cloned().chain(machine.vips().iter().map(ToString::to_string)).collect();
        // The last admin is never removed, and a certificate that no person has would count as an admin.
        let request = v1::InitClusterRequest {
            cluster: machine.cluster.clone(),
            smtp_names,
            without_certificate: true,
            ..Default::default()
        };
        node.local.init_cluster(request).await?;
        report.changed(format!("created cluster {}", machine.cluster));
    }
    Ok(())
}

async fn fetch_secret(identity: &Identity, status: &v1::ClusterStatusReply) -> Result<()> {
    // Older members first: a machine that is joining at the same time still has its random secret.
    let mut others: Vec<_> = status.members.iter().filter(|member| member.id != identity.node_id).collect();
    others.sort_by_key(|member| member.id);
    if others.iter().any(|member| member.id < identity.node_id && member.reachable) {
        others.retain(|member| member.id < identity.node_id);
    }
    if others.is_empty() {
        return Ok(());
    }
    if let Some(secrets) = wait_for(JOIN_TIMEOUT, async || cluster::secrets(identity, &others).await).await? {
        files::write(NODE_SECRET, &(secrets.node_secrets.join("\n") + "\n"))?;
    }
    Ok(())
}

/// Ends when the front reaches a node, and its lists follow the cluster.
pub(super) async fn start_front(plan: &mut Plan, node: &mut Process, report: &Report) -> Result<()> {
    let FrontConfig { front: config, join, .. } = front_config()?;
    let has_own_secret = join.is_some_and(|join| !is_secret_of_setup(&join.secret_file));
    let identity = Identity::load(&config.data_dir).map_err(|error| Obstacle::of_file(&config.data_dir, error))?;
    match &identity {
        Some(identity) => front_must_be_member(&identity.name, &config.data_dir, has_own_secret, node).await?,
        None => make_room_for_front(plan, &config.name, has_own_secret, node, report).await?,
    }
    plan.machine.replaces = None;
    plan.machine.save()?;
    system::start(FRONT_UNIT, report).await?;
    let mut front = Process::at(config.socket());
    if identity.is_none() && !has_own_secret {
        let request = v1::JoinClusterRequest { token: join_token::for_front(node).await?, ..Default::default() };
        let joined = front.local.join_cluster(request).await;
        // The front may have finished the request of an interrupted run meanwhile.
        if !Identity::exists(&config.data_dir) {
            joined?;
        }
    }
    front.wait_until_member().await?;
    system::start(PEERS_UNIT, report).await?;

    wait_for(JOIN_TIMEOUT, async || {
        let own = node
            .fronts()
            .await?
            .into_iter()
            .find(|front| front.source_addresses.contains(&plan.machine.address.to_string()));
        let cause = match own.map(|front| front.report) {
            Some(Some(said)) if said.ready || said.draining => return Ok(()),
            Some(Some(said)) => said.reasons.join("\n"),
            Some(None) => "it does not report to the node".to_owned(),
            None => "the cluster has no front at this address".to_owned(),
        };
        Err(Obstacle::new(format!("{} is not ready", config.name), cause, "sudo journalctl -e -u posthouse-front")
            .into())
    })
    .await
}

async fn node_must_not_be_removed(node: &mut Process) -> Result<()> {
    wait_for(LEAVE_TIMEOUT, async || match node.local_status().await {
        Ok(status) if status.state() == LocalState::Removed => {
            Err(Obstacle::new(format!("node {} was removed", status.name), status.reason, status.next_step).into())
        }
        Ok(_) | Err(_) => Ok(()),
    })
    .await
}

async fn front_must_be_member(name: &str, data_dir: &Path, has_own_secret: bool, node: &mut Process) -> Result<()> {
    wait_for(NEWS_TIMEOUT, async || {
        if node.fronts().await?.iter().any(|front| front.name == name) {
            return Ok(());
        }
        let empty = command!("sudo find", data_dir.display(), "-mindepth 1 -delete");
        let mut fix = format!("to let it join again:\nsudo systemctl stop posthouse-front\n{empty}");
        if has_own_secret {
            fix = format!("{fix}\n{}", command!("sudo posthousectl front allow", name));
        }
        Err(Obstacle::new(format!("{name} was removed"), "the cluster has no front of this name", fix).into())
    })
    .await
}

/// Removes the front of the replaced machine, and a front with this name whose data are lost: at this address, or silent
/// at another address, as after a restore. A front that has a secret of the administrator replaces itself.
async fn make_room_for_front(
    plan: &Plan,
    name: &str,
    has_own_secret: bool,
    node: &mut Process,
    report: &Report,
) -> Result<()> {
    let replaced = plan.machine.replaces.as_ref().and_then(|node| node.address);
    let mut must_allow = plan.token.is_some();
    for front in node.fronts().await? {
        let is_at = |address: IpAddr| front.source_addresses.contains(&address.to_string());
        let is_lost = if is_at(plan.machine.address) { !has_own_secret } else { front.report.is_none() };
        if front.name == name && is_lost || replaced.is_some_and(is_at) {
            let request = v1::NameRequest { name: front.name.clone(), options: options() };
            node.admin.send(rpc::RemoveFront, &request).await?;
            report.changed(format!("removed the lost front {}", front.name));
            must_allow = true;
        }
    }
    if must_allow && has_own_secret {
        node.admin
            .send(rpc::AllowAgain, &v1::AllowAgainRequest { name: name.to_owned(), is_front: true, options: options() })
            .await?;
    }
    Ok(())
}

/// Waits until a node that has joined has tried the routes and directories, and says what holds it back.
pub(super) async fn report_way_out(plan: &Plan, node: &mut Process, report: &Report) -> Result<()> {
    let name = &plan.machine.name;
    let status = wait_for(2 * JOIN_TIMEOUT, async || {
        let status = node.status().await?;
        if status.members.iter().any(|member| member.name == *name && member.tests_routes) {
            let cause = "its tests of the routes and directories have not ended";
            return Err(Obstacle::new(format!("{name} gets no clients yet"), cause, "sudo posthousectl status").into());
        }
        Ok(status)
    })
    .await?;

    let Some(own) = status.members.iter().find(|member| member.name == *name && member.steps_back) else {
        return Ok(());
    };
    let object = format!("node/{name}");
    let details = status.warning_details.iter().filter(|warning| warning.object == object);
    details.for_each(|warning| report.warn(&warning.text));
    report.warn(format!(
        "{} gets clients by itself as soon as that is mended; its address is {}",
        own.name, plan.machine.address
    ));
    Ok(())
}
