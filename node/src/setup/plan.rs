//! Decides what this machine becomes, from the flags, the answers, what is on its disk, and what the cluster says. Writes
//! nothing.

use std::net::{IpAddr, SocketAddr};
use std::path::Path;

use ipnet::IpNet;
use posthouse_client::keepalived::Group;
use posthouse_client::virtual_ips;
use posthouse_core::pki::JoinTokenText;
use posthouse_policy::advice::command;
use posthouse_proto::v1::SurveyReply;
use posthouse_runtime::interfaces::has_interface;

use super::args::SetupArgs;
use super::checks::{self, listed};
use super::cluster;
use super::earlier::{find_earlier, must_fit};
use super::error::{Obstacle, Result, SetupError};
use super::files::{
    self, Author, FRONT_FILE, KEEPALIVED_DROP_IN, KEEPALIVED_FILE, NODE_FILE, NODE_LIST, NODE_SECRET, PEER_LIST, RECORD,
};
use super::join_token;
use super::local::Process;
use super::machine::{self, Machine, Replaced, VirtualIps};
use super::system::{self, FRONT_UNIT, KEEPALIVED_UNIT, NODE_UNIT, PEERS_UNIT};
use super::terminal::{self, Report, print};
use super::values::{ask_questions, local_address, new_machine};
use super::virtual_ip::placement::Surroundings;
use super::virtual_ip::{choice, cluster_list, keepalived};
use super::{firewall, new_address};

pub(super) struct Plan {
    pub machine: Machine,
    pub token: Option<String>,
    /// The virtual IPs that the flags give up.
    pub dropped: Vec<IpAddr>,
    /// The virtual IPs can only be chosen when the node runs.
    pub is_choice_deferred: bool,
    /// The member's address before this run, if it gets another address.
    pub former_address: Option<IpAddr>,
}

impl Plan {
    pub(super) async fn make(args: &mut SetupArgs, report: &Report) -> Result<Self> {
        let earlier = find_earlier(args).await?;
        let text = match &args.join {
            Some(Some(text)) => Some(text.clone()),
            Some(None) => Some(join_token::read()?),
            None if earlier.is_none() && args.may_ask() => ask_questions(args)?,
            None => None,
        };
        let token = text.as_deref().map(JoinTokenText::decode).transpose();
        let token = token.map_err(|error| {
            Obstacle::new("the join token is damaged", error, "copy the whole token, without line breaks")
        })?;
        let survey = match &token {
            Some(token) => match cluster::survey(token).await {
                Ok(survey) => Some(survey),
                // An earlier run may have used the token up. If the token is still needed, the node reports its refusal.
                Err(_) if earlier.as_ref().is_some_and(|earlier| earlier.token_id == token.id) => None,
                Err(error) => return Err(error),
            },
            None => None,
        };

        let mut machine = match earlier {
            Some(earlier) => must_fit(earlier, args, survey.as_ref())?,
            None => new_machine(args, survey.as_ref()).await?,
        };
        if let Some(token) = &token {
            machine.token_id.clone_from(&token.id);
        }
        let mut former_address = None;
        if let Some(new) = args.address.filter(|_| new_address::is_wanted(&machine, args)) {
            new_address::must_be_possible(&machine).await?;
            machine.peers.clone_from(&args.peer);
            former_address = Some(std::mem::replace(&mut machine.address, new));
        }
        if machine.named_virtual_ips.is_none() {
            machine.named_virtual_ips = Some(machine.vips());
        }
        let own = local_address(machine.address)?;
        if args.interface.is_none() && !args.vip.is_empty() {
            let earlier = machine.interface().map(str::to_owned);
            args.interface = earlier.filter(|earlier| *earlier != own.interface && has_interface(earlier));
        }
        let dropped = cluster_list::dropped(&machine, args, report).await?;
        let mut plan = Self { machine, token: text, dropped, is_choice_deferred: false, former_address };

        let mut found = SetupError::default();
        found.note(plan.choose_virtual_ips(args, survey.as_ref()).await);
        found.note(checks::programs(!plan.machine.has_no_virtual_ip()));
        // Devices may be meant to reach only other machines. And a member's dry run is the way to get the rules.
        if !(plan.machine.has_no_virtual_ip() || plan.machine.is_member && args.dry_run) {
            found.note(firewall::must_let_devices_in(plan.machine.address).await);
        }
        if !plan.machine.is_by_hand
            && files::author(FRONT_FILE)? != Author::Edited
            && files::author(NODE_FILE)? != Author::Edited
        {
            found.note(checks::ports(&plan.machine).await);
        }
        let joins = if plan.machine.is_member { None } else { token.as_ref().zip(survey.as_ref()) };
        if let Some((token, survey)) = joins {
            found.note(plan.choose_place(args, survey));
            found.note(cluster::check_links(token, survey, &plan.machine).await);
        }
        found.into_result()?;

        if joins.is_some() {
            report.verified("the cluster's ports are open both ways, and the clocks agree");
        } else if !plan.machine.is_member {
            report.verified("no port, address or file is in the way");
        }
        if plan.machine.is_member && !plan.machine.is_by_hand && args.smtp_name.is_some() && !Path::new(RECORD).exists()
        {
            report.warn(format!(
                "the data of cluster {} are still here, so setup goes on with its configuration, certificate and mail.\n\
                 To delete all that and begin again:\n{}",
                plan.machine.cluster,
                checks::reset(&machine::data_directory()?)
            ));
        }
        if checks::is_dynamic(plan.machine.address).await {
            report.warn(format!(
                "{} is leased, as by DHCP, and must not change: make it static, or reserve it",
                plan.machine.address
            ));
        }
        Ok(plan)
    }

    /// Takes the virtual IPs of the flags, of the last run, or of the cluster. A member whose node is stopped gets the last
    /// only when the node runs.
    pub(super) async fn choose_virtual_ips(&mut self, args: &SetupArgs, survey: Option<&SurveyReply>) -> Result<()> {
        if args.no_vip {
            return self.choose_no_virtual_ip().await;
        }
        let present = keepalived::present()?;
        if args.vip.is_empty() && args.interface.is_none() && self.machine.virtual_ips.is_some() {
            return self.keep_virtual_ips(&present);
        }
        let of_cluster = match survey {
            Some(survey) => survey.virtual_addresses.iter().filter_map(|text| virtual_ips::parse(text).ok()).collect(),
            None if !self.machine.is_member => Vec::new(),
            None if system::is_active(NODE_UNIT).await => {
                Process::at(machine::node_config()?.socket()).virtual_ips().await?
            }
            None => {
                self.is_choice_deferred = true;
                return Ok(());
            }
        };

        let mut ours: Vec<IpAddr> = of_cluster.iter().map(|vip| vip.address).collect();
        if survey.is_some()
            && let Some(other) = args.vip.iter().find(|vip| !ours.contains(&vip.address))
        {
            let what = format!("{} is no virtual IP of the cluster", other.address);
            let fix = "leave --vip out: a further machine gets the virtual IPs of the cluster";
            return Err(Obstacle::new(what, "only this machine would hold it", fix).into());
        }
        ours.extend(keepalived::addresses(&present));
        let surroundings = Surroundings::read(self.machine.address, args.interface.as_deref(), Vec::new()).await?;
        let vips = match args.vip.is_empty() {
            true => choice::of_cluster(&of_cluster, args, &surroundings)?,
            false => choice::of_flags(args, &ours, &surroundings).await?,
        };
        let networks = &self.machine.virtual_ips.insert(vips).networks;
        if networks.is_empty() { Ok(()) } else { choice::file_must_fit(networks) }
    }

    async fn choose_no_virtual_ip(&mut self) -> Result<()> {
        if files::is_keepalived_ours()?
            && (system::is_active(KEEPALIVED_UNIT).await || system::is_enabled(KEEPALIVED_UNIT).await)
        {
            let cause = "keepalived is set up here for a virtual IP";
            let fix = "sudo systemctl disable --now keepalived";
            return Err(Obstacle::new("--no-vip does not fit this machine", cause, fix).into());
        }
        self.machine.virtual_ips = Some(VirtualIps::default());
        Ok(())
    }

    /// keepalived's file is newer than the record, if the machine has followed the cluster since the last run.
    fn keep_virtual_ips(&mut self, present: &[Group]) -> Result<()> {
        let Some(vips) = self.machine.virtual_ips.as_mut().filter(|vips| !vips.interface.is_empty()) else {
            return Ok(());
        };
        if files::is_keepalived_ours()? {
            vips.networks = choice::networks(present.iter().flat_map(|group| &group.addresses));
        }
        choice::file_must_fit(&vips.networks)
    }

    /// Checks that the cluster can take this name and address, and finds the node that it replaces.
    fn choose_place(&mut self, args: &SetupArgs, survey: &SurveyReply) -> Result<()> {
        if !survey.has_quorum {
            let fix = "start the other nodes; if most of them are lost: docs/recovery.md";
            return Err(Obstacle::new("the cluster cannot admit a machine", "it has no quorum", fix).into());
        }
        let socket = self.machine.cluster_socket().to_string();
        let mut replaces = args.replaces.clone().or_else(|| Some(self.machine.replaces.take()?.name));
        for node in survey.nodes.iter().filter(|node| node.name == self.machine.name || node.address == socket) {
            let name = &node.name;
            let what = format!("the cluster has a node {name} at {}", node.address);
            if node.answers {
                let fix =
                    "give this machine another host name (sudo hostnamectl set-hostname NAME), or add --name NAME";
                return Err(
                    Obstacle::new(what, "that node runs, and each node needs its own name and address", fix).into()
                );
            }
            if replaces.is_none() && args.may_ask() {
                let is_lost = terminal::confirm(
                    &format!("Node {name} does not answer. Is it lost, and does this machine replace it?"),
                    false,
                )?;
                replaces = is_lost.then(|| name.clone());
            }
            if replaces.as_ref() != Some(name) {
                let fix = format!("if its machine is lost, add {}", command!("--replaces", name));
                return Err(Obstacle::new(
                    what,
                    "that node does not answer, and has this machine's name or address",
                    fix,
                )
                .into());
            }
        }

        let Some(name) = replaces else { return Ok(()) };
        let what = format!("{name} cannot be replaced");
        match survey.nodes.iter().find(|node| node.name == name) {
            None => {
                let names: Vec<_> = survey.nodes.iter().map(|node| &node.name).collect();
                Err(Obstacle::new(what, format!("the cluster has {}", listed(&names)), "correct --replaces").into())
            }
            Some(node) if node.answers => {
                let remove = command!("posthousectl node remove", name, "--move-queue");
                Err(Obstacle::new(what, "it runs", format!("leave --replaces out, and afterwards: {remove}")).into())
            }
            Some(node) => {
                let address = node.address.parse::<SocketAddr>().ok().map(|socket| socket.ip());
                self.machine.replaces = Some(Replaced { name, address });
                Ok(())
            }
        }
    }

    pub(super) async fn print(&self) {
        let Machine { name, fqdn, cluster, address, .. } = &self.machine;
        let role = match &self.machine.replaces {
            _ if let Some(former) = self.former_address.filter(|former| former != address) => {
                format!("this machine moves from {former}")
            }
            _ if self.machine.is_member => "this machine has joined before".to_owned(),
            _ if self.machine.is_founding => "new".to_owned(),
            Some(replaced) => format!("this machine replaces {}", replaced.name),
            None => "this machine joins".to_owned(),
        };
        let vips = match self.machine.virtual_ips.as_ref().filter(|_| !self.is_choice_deferred) {
            None => "checked when the node runs".to_owned(),
            Some(vips) if vips.networks.is_empty() => "none".to_owned(),
            Some(vips) => {
                listed(&vips.networks.iter().map(|network| with_card(*network, &vips.interface)).collect::<Vec<_>>())
            }
        };
        print(format!("\nMachine     {name} ({fqdn}), {address}\nCluster     {cluster}: {role}\nVirtual IP  {vips}"));
        let rules = firewall::rules(*address).await.replace('\n', "\n  ");
        print(format!("Firewall    not changed. If the machine has a firewall, allow:\n  {rules}"));
        print("");
    }

    /// The end of a dry run.
    pub(super) fn print_actions(&self) -> Result<()> {
        let mut paths = vec![RECORD, NODE_LIST, PEER_LIST];
        let mut units = vec![NODE_UNIT, FRONT_UNIT, PEERS_UNIT];
        if !self.machine.is_by_hand {
            paths.extend([NODE_FILE, FRONT_FILE, NODE_SECRET]);
        }
        if !self.machine.has_no_virtual_ip() {
            paths.extend([KEEPALIVED_FILE, KEEPALIVED_DROP_IN]);
            units.push(KEEPALIVED_UNIT);
        }
        for path in paths {
            match files::author(path)? {
                Author::None => print(format!("would write   {path}")),
                Author::Setup => print(format!("would update  {path}, if it differs")),
                Author::Edited | Author::Other => {}
            }
        }
        print(format!("would run     {}\nNothing was changed.", listed(&units)));
        Ok(())
    }
}

/// `other` is the card for an address outside the machine's networks.
fn with_card(network: IpNet, other: &str) -> String {
    let local = checks::addresses().unwrap_or_default();
    let near = local.iter().find(|local| local.network.contains(&network.addr()));
    format!("{network} on {}", near.map_or(other, |near| &near.interface))
}
