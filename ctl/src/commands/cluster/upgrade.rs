//! The two ends of a rolling upgrade: the order in which to upgrade the nodes, and enabling the new features.

use clap::{Args, Subcommand};
use posthouse_proto::rpc;
use posthouse_proto::v1::{ClusterStatusReply, FinishUpgradeReply, FinishUpgradeRequest, Member};
use serde_json::json;

use crate::console::Console;
use crate::error::{Exit, Failure};
use crate::mutation::{Deed, WriteFlags, finish};
use crate::output::{Rows, or_dash};

/// `cluster upgrade …`.
#[derive(Debug, Subcommand)]
pub(crate) enum UpgradeCommand {
    /// Enable new features once all nodes are upgraded
    Finish(FinishArgs),
}

/// Flags of `cluster upgrade finish`.
#[derive(Debug, Args)]
#[command(before_help = "Examples:
  posthousectl cluster upgrade finish

Every node must answer and run the new version. Until this command, each node can go back to the old version; afterwards
none can.")]
pub(crate) struct FinishArgs {
    /// Go on although no administrator's certificate is known; all certificates of administrators end then
    #[arg(long)]
    force: bool,
    #[command(flatten)]
    write: WriteFlags,
}

pub(in crate::commands) async fn run(command: UpgradeCommand, console: &Console) -> Result<Exit, Failure> {
    let UpgradeCommand::Finish(FinishArgs { force, write }) = command;
    let mut client = console.client().await?;
    let request = FinishUpgradeRequest { force, options: Some(write.options(false)) };
    let reply = client.write(rpc::FinishUpgrade, &request).await?;
    let FinishUpgradeReply { written, level, features } = reply;
    let mut deed = Deed::new("cluster-upgrade-finish", "feature level", &level.to_string(), "enabled");
    deed.more = features.iter().map(|feature| format!("  new: {feature}\n")).collect();
    deed.extra.insert("level".to_owned(), json!(level));
    deed.extra.insert("features".to_owned(), json!(features));
    finish(console, &mut client, &write, written.unwrap_or_default(), deed).await
}

/// The nodes in the order in which to upgrade them: the leader last, so that the lead moves only once.
fn order(reply: &ClusterStatusReply) -> Vec<&Member> {
    let mut members: Vec<&Member> = reply.members.iter().collect();
    members.sort_by_key(|member| (Some(&member.name) == reply.leader.as_ref(), member.name.clone()));
    members
}

/// `node upgrade-check`.
pub(in crate::commands) async fn check(console: &Console) -> Result<Exit, Failure> {
    let reply = console.client().await?.cluster_status().await?;
    let members = order(&reply);
    let newest = members.iter().map(|member| member.level).max().unwrap_or_default();
    let next_step = |member: &Member| match (member.reachable, member.level < newest) {
        (false, _) => "does not answer: start it first",
        (true, true) => "upgrade and restart it",
        (true, false) => "-",
    };
    let nodes: Vec<_> = members
        .iter()
        .map(|member| {
            json!({"name": member.name, "version": member.version, "level": member.level, "role": member.role,
                   "reachable": member.reachable, "next_step": next_step(member)})
        })
        .collect();
    let answer = json!({"level": reply.level, "nodes": nodes});
    console.out.list("node-upgrade-check", &answer, "nodes", "name", || {
        let mut rows = Rows::new(&["NODE", "VERSION", "ROLE", ">LEVEL", "NEXT STEP"]);
        for member in &members {
            rows.push([
                member.name.clone(),
                or_dash(&member.version),
                member.role.clone(),
                if member.reachable { member.level.to_string() } else { "-".to_owned() },
                next_step(member).to_owned(),
            ]);
        }
        rows
    })?;
    let is_done = members.iter().all(|member| member.reachable && member.level == reply.level);
    let are_upgraded = members.iter().all(|member| member.reachable && member.level == newest);
    if !is_done && are_upgraded && !console.out.format.is_json() {
        crate::output::note("all nodes are upgraded; to enable the new features: posthousectl cluster upgrade finish");
    }
    Ok(if is_done { Exit::Done } else { Exit::No })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_leader_is_upgraded_last() {
        let member = |name: &str| Member { name: name.to_owned(), ..Member::default() };
        let members = vec![member("n2"), member("n1"), member("n3")];
        let reply = ClusterStatusReply { leader: Some("n1".to_owned()), members, ..ClusterStatusReply::default() };
        let names: Vec<_> = order(&reply).iter().map(|member| member.name.as_str()).collect();
        assert_eq!(names, ["n2", "n3", "n1"]);
    }
}
