//! Finds what this machine is already, and refuses the data of another machine.

use std::net::{IpAddr, SocketAddr};
use std::path::Path;
use std::time::Duration;

use posthouse_core::pki::Identity;
use posthouse_proto::v1::SurveyReply;

use super::args::SetupArgs;
use super::checks;
use super::cluster::NEW_LINE;
use super::error::{Obstacle, Result};
use super::files::{self, FRONT_FILE, NODE_FILE, NODE_LIST, NODE_SECRET};
use super::machine::{self, FRONT_DATA, Machine, NODE_DATA};
use super::new_address;
use super::system::{self, NODE_UNIT};
use super::values::{fqdn, node_name};

/// For the node to finish the request of a run that was killed a moment ago.
const UNFINISHED_WAIT: Duration = Duration::from_secs(2);

/// What an earlier run, an installation by hand, or a purged package has left. `None` for an empty machine.
pub(super) async fn find_earlier(args: &SetupArgs) -> Result<Option<Machine>> {
    let data_dir = machine::data_directory()?;
    if Machine::load()?.is_some_and(|machine| !machine.is_member) && system::is_active(NODE_UNIT).await {
        tokio::time::sleep(UNFINISHED_WAIT).await;
    }
    let identity = Identity::load(&data_dir).map_err(|error| Obstacle::of_file(&data_dir, error))?;
    let local = checks::addresses()?;
    let is_here = |address: &IpAddr| local.iter().any(|local| local.network.addr() == *address);
    let of_another = |name: &str, cause: String| {
        let fix = format!(
            "if this is {name} with a new address, add --address with that address.\n\
             Only if it is a copy, as from a template, delete the copied keys and mail:\n{}",
            checks::reset(&data_dir)
        );
        Obstacle::new(format!("this machine has the data of {name}"), cause, fix)
    };

    let mut machine = match (Machine::load()?, &identity) {
        (Some(machine), _) => machine,
        (None, None) => {
            // A spool alone is no obstacle: it may be rescued from a lost machine, and the node keeps its messages.
            let raft = format!("{NODE_DATA}/raft");
            let front = format!("{FRONT_DATA}/identity.json");
            checks::nothing_exists(&[NODE_FILE, FRONT_FILE, NODE_SECRET, NODE_LIST, &raft, &front])?;
            return Ok(None);
        }
        (None, Some(identity)) if Path::new(NODE_FILE).exists() => {
            checks::nothing_exists(&[NODE_LIST])?;
            let address = configured_address()?.ok_or_else(|| {
                Obstacle::new(
                    "the front's address is unknown",
                    "keepalived needs it",
                    format!("set dial_from in {FRONT_FILE}"),
                )
            })?;
            Machine {
                is_by_hand: true,
                has_secrets: true,
                ..Machine::new(identity.name.clone(), String::new(), address)
            }
        }
        (None, Some(identity)) => {
            let name = node_name(args)?;
            let mut known =
                identity.endpoints.iter().filter_map(|text| text.parse::<SocketAddr>().ok()).map(|socket| socket.ip());
            let address = if name == identity.name { args.address.or_else(|| known.find(is_here)) } else { None };
            let Some(address) = address else {
                let cause = format!(
                    "{} belongs to that node, and this machine has another name or address",
                    data_dir.display()
                );
                return Err(of_another(&identity.name, cause).into());
            };
            checks::nothing_exists(&[FRONT_FILE, NODE_SECRET, NODE_LIST])?;
            let fqdn = fqdn(args, &name, None).await;
            // The certificate is in the data, so a repeated first command must not be refused for its name.
            Machine { smtp_name: args.smtp_name.clone(), ..Machine::new(name, fqdn, address) }
        }
    };

    if let Some(identity) = identity {
        machine.name = identity.name;
        machine.cluster = identity.cluster;
        machine.cluster_id = identity.cluster_id;
        machine.is_member = true;
    } else if machine.is_member
        && args.join.is_none()
        && !machine.is_by_hand
        && files::words(&files::read(NODE_LIST)?.unwrap_or_default()).count() == 1
        && is_here(&machine.address)
    {
        return Err(Obstacle::new(
            format!("{} has no data", data_dir.display()),
            format!("this machine is the only node of cluster {}, and setup creates no second cluster", machine.cluster),
            "mount the volume, then: sudo systemctl restart posthouse-node\nIf the disk is lost, restore a backup: docs/backup.md",
        )
        .into());
    }
    // The files go before the record: an administrator may have moved or renamed the node.
    if Path::new(NODE_FILE).exists() && Path::new(FRONT_FILE).exists() {
        machine.address = configured_address()?.unwrap_or(machine.address);
        machine.fqdn = machine::node_config()?.fqdn();
    }
    if !is_here(&machine.address) && !new_address::is_wanted(&machine, args) {
        let cause = format!("its files are for {}, which is no address of this machine", machine.address);
        return Err(of_another(&machine.name, cause).into());
    }
    Ok(Some(machine))
}

fn configured_address() -> Result<Option<IpAddr>> {
    let listen = Some(machine::node_config()?.cluster.listen.ip()).filter(|address| !address.is_unspecified());
    Ok(machine::front_config()?.front.dial_from.or(listen))
}

/// Refuses flags that ask for another machine than the earlier run has made.
pub(super) fn must_fit(mut earlier: Machine, args: &SetupArgs, survey: Option<&SurveyReply>) -> Result<Machine> {
    let reset = checks::reset(&machine::data_directory()?);
    let again = format!(
        "To begin again, which deletes this machine's configuration and its mail (see sudo posthousectl queue list):\n{reset}"
    );
    let what = format!("this machine is set up as {} of cluster {}", earlier.name, earlier.cluster);
    if survey.is_some_and(|survey| survey.cluster_id != earlier.cluster_id) {
        return Err(Obstacle::new(what, "the token is for another cluster", again).into());
    }
    if !earlier.is_member && !earlier.is_founding && args.join.is_none() {
        return Err(
            Obstacle::new(what, "it has not joined yet", format!("add --join. For a new token, {NEW_LINE}")).into()
        );
    }

    let flags = [
        ("--name", args.name.clone(), earlier.name.clone(), "see \"Move or rename a node\" in docs/operations.md"),
        // A member can get a new address.
        (
            "--address",
            args.address.filter(|_| !earlier.is_member).map(|new| new.to_string()),
            earlier.address.to_string(),
            "",
        ),
        ("--fqdn", args.fqdn.clone(), earlier.fqdn.clone(), "edit /etc/posthouse/node.toml"),
        ("--cluster", args.cluster.clone(), earlier.cluster.clone(), "set up a new cluster"),
        (
            "--smtp-name",
            args.smtp_name.clone(),
            earlier.smtp_name.clone().unwrap_or_default(),
            "run posthousectl tls issue --smtp-name NAME",
        ),
    ];
    for (flag, wanted, value, change) in flags {
        if wanted.is_some_and(|wanted| wanted != value) {
            // A member may have mail, so a slip in a flag gets no advice to delete.
            let other = if earlier.is_member { format!("To change the value, {change}") } else { again };
            let fix = format!("leave {flag} out. {other}");
            return Err(Obstacle::new(what, format!("{flag} was {value:?}"), fix).into());
        }
    }
    // A node that has left the cluster, or lost its data, joins with the token as a new node does.
    if survey.is_some() && !Identity::exists(&machine::data_directory()?) {
        earlier.is_member = false;
        earlier.is_founding = false;
        earlier.has_secrets = earlier.is_by_hand;
    }
    Ok(earlier)
}
