//! `posthouse recover` and `posthouse restore`: a cluster of one, from a survivor or from a backup. The node is
//! stopped.

use std::fmt::Write as _;
use std::io;
use std::net::{TcpStream, ToSocketAddrs};
use std::os::unix::fs::MetadataExt;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use posthouse_core::config::NodeConfig;
use posthouse_core::pki::{Authority, CA_KEY_CONTEXT, DataKey, Identity, IdentityRole, Redacted, chain_public_key};
use posthouse_core::raft::{LogPosition, Salvaged, decode_backup, salvage, with_new_lineage, write_rebuilt};
use posthouse_policy::advice::{CommandLine, command};
use posthouse_policy::backup::{BackupHeader, open};
use posthouse_policy::state::{AuditRecord, ClusterState, Feature, Member, MemberRole, MemberState};
use posthouse_runtime::clock::{now_ms, rfc3339};
use posthouse_storage::disk::set_owner;
use time::OffsetDateTime;

use super::{AppError, RAFT_WATERMARK, leave};

/// The rebuilt data before they take their place.
const NEW: &str = "raft.new";
const NEW_WATERMARK: &str = "raft.new.confirmed";
const CONNECT_TIMEOUT: Duration = Duration::from_secs(2);

fn refused(text: impl Into<String>) -> AppError {
    AppError::Refused(text.into())
}

fn disk(dir: &Path) -> impl FnOnce(io::Error) -> AppError {
    let path = dir.to_owned();
    move |source| AppError::DataDir { path, source }
}

fn unreadable(path: &Path) -> impl FnOnce(io::Error) -> AppError {
    move |error| refused(format!("{} cannot be read: {error}", path.display()))
}

/// Makes this survivor a cluster of one if `alone` is its name, and else shows what it has. Returns the text for the
/// administrator.
///
/// # Errors
/// When the node is running, belongs to no cluster, or its data cannot be read.
pub fn recover(config: &NodeConfig, alone: Option<&str>) -> Result<String, AppError> {
    let said = recovered(config, alone);
    let given_back = give_back(&config.node.data_dir);
    said.and_then(|text| given_back.map(|()| text))
}

/// Gives what this process has written to the owner of the data directory. Administrators often run it as root, and the
/// node could not open its files then.
fn give_back(dir: &Path) -> Result<(), AppError> {
    let owner = dir.metadata().map_err(disk(dir))?;
    if !rustix::process::geteuid().is_root() || owner.uid() == 0 {
        return Ok(());
    }
    for entry in std::fs::read_dir(dir).map_err(disk(dir))? {
        let path = entry.map_err(disk(dir))?.path();
        let name = path.file_name().and_then(|name| name.to_str()).unwrap_or_default();
        if leave::is_part(name) {
            set_owner(&path, owner.uid(), owner.gid()).map_err(disk(&path))?;
        }
    }
    Ok(())
}

/// Refuses while the node runs. One without a member has no store open, so no lock would show it, and it would not
/// notice what is written here.
fn must_be_stopped(config: &NodeConfig) -> Result<(), AppError> {
    let socket = config.socket();
    if std::os::unix::net::UnixStream::connect(&socket).is_err() {
        return Ok(());
    }
    Err(refused(format!(
        "the node is running: it answers on {}. Nothing was changed; stop it first: sudo systemctl stop posthouse-node",
        socket.display()
    )))
}

fn recovered(config: &NodeConfig, alone: Option<&str>) -> Result<String, AppError> {
    must_be_stopped(config)?;
    let dir = &config.node.data_dir;
    let identity = Identity::load(dir)?.ok_or_else(|| refused("this machine belongs to no cluster"))?;
    finish_interrupted(dir)?;
    let Salvaged { state, last } =
        salvage(&dir.join("raft"), &dir.join(RAFT_WATERMARK), &identity.cluster_id, identity.node_id)
            .map_err(|error| refused(format!("{error}. If the node is running, stop it first")))?;
    let Some(name) = alone else { return Ok(survey(&identity, &state, last)) };
    if name != identity.name {
        return Err(refused(format!("this machine is \"{}\", not \"{name}\"", identity.name)));
    }
    let Some(own) = state.members.get(&identity.node_id).map(|found| found.value.clone()) else {
        return Err(refused("the configuration on this machine does not have it as a member: recover another one"));
    };
    let lost: Vec<String> =
        state.members.values().filter(|found| found.value.id != own.id).map(|found| found.value.name.clone()).collect();
    let position = last.after_rebuild();
    let member = Member { role: MemberRole::Voter, state: MemberState::Active, rpc_address: config.advertise(), ..own };
    let copies = copies_of_others(&state, &identity);
    let what = format!("recovered the cluster with {name} as its only node");
    let rebuilt = with_new_lineage(state).rebuilt_with(member, record(position, what));
    replace_raft(dir, identity.node_id, &rebuilt, position)?;
    Ok(format!(
        "{name} is now a cluster of one, with the configuration up to entry {} of term {}\n\
         {copies}{}\
         Next   sudo systemctl start posthouse-node\n\
         Then join new machines, or {} as soon as they run again: posthousectl cluster join-token create prints the\n\
         command. Their queues are kept.\n",
        last.index,
        last.term,
        refusing_connectors(&rebuilt),
        if lost.is_empty() { "the others".to_owned() } else { lost.join(" and ") },
    ))
}

/// A line for each other member: whether this machine has the copies of its messages.
fn copies_of_others(state: &ClusterState, identity: &Identity) -> String {
    let own = &identity.name;
    let line = |member: &Member| {
        let name = &member.name;
        let holders: Vec<u64> = state.shadow_assignment(member.id).into_iter().flat_map(|one| one.holders()).collect();
        let others = holders.iter().filter(|id| **id != identity.node_id).filter_map(|id| state.members.get(id));
        let disks: Vec<&str> =
            std::iter::once(name).chain(others.map(|found| &found.value.name)).map(String::as_str).collect();
        let disks = disks.join(" or ");
        let how_many = match holders.contains(&identity.node_id) {
            true if holders.len() == 1 => {
                return format!("  {own} has the copies of the messages of {name}, except of those with one copy\n");
            }
            true => "some of the copies",
            false => "no copies",
        };
        format!(
            "! {own} has {how_many} of the messages of {name}: those that waited may be lost, unless the disk of {disks} \
             can be read\n"
        )
    };
    state.members.values().map(|found| &found.value).filter(|member| member.id != identity.node_id).map(line).collect()
}

/// Warns of connectors that accept nothing in a cluster of one.
fn refusing_connectors(state: &ClusterState) -> String {
    let lines = |name: &str| {
        format!(
            "! connector \"{name}\" refuses every message until a second node joins; to accept messages with one copy, after \
             the start:\n    {}\n",
            command!("sudo posthousectl connector set", name, "--shadow prefer")
        )
    };
    state.connectors_requiring_copies().map(lines).collect()
}

fn record(position: LogPosition, what: String) -> AuditRecord {
    AuditRecord {
        accepted_risk: false,
        revision: position.index,
        at_ms: now_ms(),
        who: "local".to_owned(),
        from: "unix".to_owned(),
        what,
        reason: String::new(),
    }
}

/// What this survivor has, and how to choose among several.
fn survey(identity: &Identity, state: &ClusterState, last: LogPosition) -> String {
    let name = &identity.name;
    let mut text = format!("{name} has the configuration up to entry {} of term {}\n", last.index, last.term);
    for member in state.members.values().map(|found| &found.value) {
        let own = if member.name == *name { "   this machine" } else { "" };
        let _ = writeln!(text, "  {} at {}{own}", member.name, member.rpc_address);
    }
    text.push_str(&copies_of_others(state, identity));
    for line in [
        "Only if more than half of the nodes are lost for good: run this on each survivor, and continue on the one with",
        "the highest term and, if that is equal, the highest entry:",
        "",
        &format!("  {}", command!("sudo posthouse recover --yes-i-am-alone", name)),
        "",
        "It becomes a cluster of one. Changes that only the lost nodes had are gone, and the others are shut out until",
        "they join again.",
    ] {
        let _ = writeln!(text, "{line}");
    }
    text
}

/// Writes the rebuilt data beside the old ones, and then exchanges them. The old ones are kept.
fn replace_raft(dir: &Path, node_id: u64, state: &ClusterState, position: LogPosition) -> Result<(), AppError> {
    let new = dir.join(NEW);
    if new.exists() {
        std::fs::remove_dir_all(&new).map_err(disk(&new))?;
    }
    let _ = std::fs::remove_file(dir.join(NEW_WATERMARK));
    write_rebuilt(&new, &dir.join(NEW_WATERMARK), node_id, state, position)
        .map_err(|error| refused(error.to_string()))?;
    if dir.join("raft").exists() {
        let stamp: String = rfc3339(now_ms()).chars().filter(char::is_ascii_alphanumeric).collect();
        let kept = dir.join(format!("raft.before-recovery-{stamp}"));
        std::fs::rename(dir.join("raft"), kept).map_err(disk(dir))?;
    }
    finish_interrupted(dir)
}

/// Moves complete rebuilt data to their place, if there are no others.
fn finish_interrupted(dir: &Path) -> Result<(), AppError> {
    if !dir.join("raft").exists() && dir.join(NEW).exists() {
        std::fs::rename(dir.join(NEW_WATERMARK), dir.join(RAFT_WATERMARK)).map_err(disk(dir))?;
        std::fs::rename(dir.join(NEW), dir.join("raft")).map_err(disk(dir))?;
        std::fs::File::open(dir).and_then(|dir| dir.sync_all()).map_err(disk(dir))?;
    }
    Ok(())
}

/// Starts a new cluster from a backup, with this machine as its first node. Returns the text for the administrator.
/// `setup` is the next command on a machine that has no node file yet.
///
/// # Errors
/// When the machine belongs to a cluster, its node is running, or the backup cannot be opened.
pub fn restore(
    config: &NodeConfig,
    backup: &Path,
    passphrase: &str,
    setup: Option<CommandLine>,
    is_trial: bool,
) -> Result<String, AppError> {
    let dir = &config.node.data_dir;
    super::node::make_data_dir(dir)?;
    if Identity::load(dir)?.is_some() {
        return Err(refused("this machine belongs to a cluster already; to leave it: sudo posthousectl node leave"));
    }
    must_be_stopped(config)?;
    let file = std::fs::read(backup).map_err(unreadable(backup))?;
    let (header, contents) = open(passphrase, &file).map_err(|error| refused(error.to_string()))?;
    let data_key = DataKey::from_bytes(&contents.data_key).map_err(|error| refused(error.to_string()))?;
    let Salvaged { state, last } =
        decode_backup(dir, &contents.snapshot).map_err(|error| refused(error.to_string()))?;
    if setup.is_some() && !is_trial {
        original_must_be_gone(&state, config)?;
    }
    let mut state = with_new_lineage(state);
    // Machines that still run would follow the list of the backup. Without a list they keep their addresses.
    if setup.is_none() {
        Arc::make_mut(&mut state.settings).served_addresses = None;
    }
    let Some(facts) = state.facts.clone() else { return Err(refused("the backup has no cluster")) };
    let ca_key = data_key.open(CA_KEY_CONTEXT, &facts.sealed_ca_key).map_err(|error| refused(error.to_string()))?;
    let own = Authority::load(&facts.ca_pem, &ca_key, &facts.id)
        .and_then(|authority| {
            authority.issue_identity(IdentityRole::Node, &config.node.name, OffsetDateTime::now_utc())
        })
        .map_err(|error| refused(error.to_string()))?;
    let position = last.after_rebuild();
    let member = Member {
        id: facts.next_node_id,
        name: config.node.name.clone(),
        rpc_address: config.advertise(),
        services: Vec::new(),
        role: MemberRole::Voter,
        state: MemberState::Active,
        version: String::new(),
        http_address: String::new(),
        joined_at_ms: now_ms(),
        weight: posthouse_policy::state::MEMBER_WEIGHT_DEFAULT,
        // The node reports these and its sockets as soon as it runs.
        fqdn: String::new(),
        balancers: Vec::new(),
        public_keys: if !Feature::IdentityKeys.is_in(facts.level) {
            Vec::new()
        } else {
            vec![chain_public_key(&own.chain_pem)]
        },
        labels: std::collections::BTreeMap::new(),
    };
    let identity = Identity {
        cluster: facts.name.clone(),
        cluster_id: facts.id.clone(),
        name: config.node.name.clone(),
        role: IdentityRole::Node,
        node_id: member.id,
        endpoints: vec![config.advertise()],
        front_key_id: String::new(),
        chain_pem: own.chain_pem,
        key_pem: Redacted(own.key_pem),
        ca_pem: facts.ca_pem.clone(),
    };
    let what = format!("restored the cluster on {} from a backup of {}", identity.name, header.created_at);
    let mut rebuilt = state.rebuilt_with(member, record(position, what));
    if is_trial {
        rebuilt = rebuilt.for_trial(position.index, now_ms());
    }
    leave::set_aside(dir).map_err(disk(dir))?;
    Identity::save_data_key(dir, &data_key)?;
    replace_raft(dir, identity.node_id, &rebuilt, position)?;
    identity.save(dir)?;
    give_back(dir)?;
    let trial =
        if is_trial { "This is a trial: it holds all mail, sends no alert, and takes no virtual IP.\n" } else { "" };
    Ok(format!("{trial}{}", restored(&identity, &header, &rebuilt, setup)))
}

/// A copy beside its original would send the alerts of a cluster that has lost all its nodes.
fn original_must_be_gone(state: &ClusterState, config: &NodeConfig) -> Result<(), AppError> {
    let answers = |member: &&Member| {
        let sockets = member.rpc_address.to_socket_addrs().into_iter().flatten();
        member.rpc_address != config.advertise()
            && sockets.take(2).any(|socket| TcpStream::connect_timeout(&socket, CONNECT_TIMEOUT).is_ok())
    };
    let Some(Member { name, rpc_address, .. }) = state.members.values().map(|found| &found.value).find(answers) else {
        return Ok(());
    };
    Err(refused(format!(
        "node {name} of this cluster still answers at {rpc_address}. Nothing was changed.\n\
         To try the backup beside the running cluster, add --trial. Otherwise switch the old machines off, or go on with a \
         survivor: docs/recovery.md"
    )))
}

fn restored(identity: &Identity, header: &BackupHeader, state: &ClusterState, setup: Option<CommandLine>) -> String {
    let next = setup.unwrap_or_else(|| command!("sudo systemctl start posthouse-node"));
    format!(
        "{} is now the only node of cluster \"{}\", with the configuration of {} (revision {})\n\
         {}\
         Next   {next}\n\
         Contexts of administrators work again with: {} …\n\
         Join more machines with: posthousectl cluster join-token create. Fronts look for the nodes where they were: if\n\
         this one has a new address, join them again, too.\n",
        identity.name,
        header.cluster,
        header.created_at,
        header.revision,
        refusing_connectors(state),
        command!("posthousectl --endpoint", identity.endpoints.first().map_or("HOST:PORT", String::as_str)),
    )
}

/// Reads a passphrase from a file, without its line end.
///
/// # Errors
/// When the file cannot be read.
pub fn read_passphrase(path: &Path) -> Result<String, AppError> {
    posthouse_runtime::text_file::read_passphrase(path).map_err(unreadable(path))
}
