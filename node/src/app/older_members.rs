//! Keeps a node or front out of a cluster whose running members are older than the previous release. It asks before it
//! opens a store or joins, so the older package can be installed again.

use std::path::Path;
use std::time::Duration;

use futures_util::StreamExt;
use futures_util::stream::FuturesUnordered;
use posthouse_admin::failure;
use posthouse_core::member_calls::MemberRelease;
use posthouse_core::pki::Identity;
use posthouse_core::raft::{database_dir, stored_members};
use posthouse_core::tls::Dialer;
use posthouse_policy::release;
use posthouse_proto::problem::Exit;
use posthouse_runtime::shutdown::run_blocking;
use tokio::time::{Instant, timeout_at};
use tonic::Status;
use tonic::transport::Channel;

/// A member that has not answered by then counts as stopped.
pub(super) const PATIENCE: Duration = Duration::from_secs(5);
/// A simulated cluster has one version.
const IS_SIMULATED: bool = cfg!(feature = "simulation");

/// Running members that are too old, by name or address.
#[derive(Debug, thiserror::Error)]
#[error("{}: {}. Nothing was changed on this machine. Fix: {}", self.message(), release::rule(), way())]
pub struct OlderMembers(Vec<String>);

impl OlderMembers {
    fn message(&self) -> String {
        format!("a version before {} runs on {}", release::previous(), self.0.join(", "))
    }
}

impl From<OlderMembers> for Status {
    fn from(older: OlderMembers) -> Self {
        failure(Exit::Conflict, "PH-UPGRADE-004", older.message(), release::rule(), &way())
    }
}

fn way() -> String {
    format!(
        "upgrade each machine to {} first, or stop all nodes and start them with {}. See \"From an older version\" in \
         docs/upgrading.md",
        release::previous(),
        release::VERSION
    )
}

/// Asks the members, each with its name or address. Once a member is upgraded, the older members are left out instead,
/// and must not keep further machines from serving.
///
/// `patience` is the wait for silent members while no member has turned out to be too old.
pub(super) async fn check(
    members: impl Iterator<Item = (String, Channel)>,
    patience: Duration,
) -> Result<(), OlderMembers> {
    if IS_SIMULATED {
        return Ok(());
    }
    let mut answers = FuturesUnordered::new();
    for (name, channel) in members {
        answers.push(async move { (name, MemberRelease::ask(channel).await) });
    }
    let began = Instant::now();
    let mut deadline = began + patience;
    let mut older = Vec::new();
    while let Ok(Some((name, answer))) = timeout_at(deadline, answers.next()).await {
        match answer {
            MemberRelease::Upgraded => return Ok(()),
            MemberRelease::TooOld => {
                older.push(name);
                deadline = began + PATIENCE;
            }
            MemberRelease::Other => {}
        }
    }
    older.sort();
    if older.is_empty() { Ok(()) } else { Err(OlderMembers(older)) }
}

/// The check of a node that has not run with this version yet. Its start reports data that cannot be read.
pub(super) async fn check_for_node(data_dir: &Path) -> Result<(), OlderMembers> {
    if IS_SIMULATED {
        return Ok(());
    }
    let dir = data_dir.to_owned();
    let read = move || Some((Identity::load(&dir).ok()??, stored_members(&database_dir(&dir.join("raft"))).ok()?));
    let Some((identity, members)) = run_blocking(read).await else { return Ok(()) };
    let (own, others): (Vec<_>, Vec<_>) = members.into_iter().partition(|member| member.id == identity.node_id);
    let has_run = own.iter().any(|member| release::is_upgraded(&member.version));
    if has_run {
        return Ok(());
    }

    let Ok(dialer) = Dialer::new(&identity) else { return Ok(()) };
    let channels = others.into_iter().map(|member| (member.name, dialer.channel(&member.rpc_address, "")));
    check(channels, PATIENCE).await
}
