//! Decides what this machine becomes, from the flags, the answers, what is on its disk, and what the cluster says. Writes
//! nothing.

use std::net::SocketAddr;

use posthouse_core::pki::JoinTokenText;
use posthouse_policy::advice::command;
use posthouse_proto::v1::SurveyReply;
use posthouse_runtime::interfaces::{LocalAddress, has_interface};

use super::args::{SetupArgs, Vip};
use super::checks::{self, listed};
use super::cluster;
use super::earlier::{find_earlier, must_fit};
use super::error::{Obstacle, Result, SetupError};
use super::files::{
    self, Author, FRONT_FILE, KEEPALIVED_DROP_IN, KEEPALIVED_FILE, NODE_FILE, NODE_LIST, NODE_SECRET, PEER_LIST, RECORD,
};
use super::join_token;
use super::local::Process;
use super::machine::{self, Machine, Replaced};
use super::system::{self, FRONT_UNIT, KEEPALIVED_UNIT, NODE_UNIT, PEERS_UNIT};
use super::terminal::{self, Report, print};
use super::values::{ask_questions, local_address, new_machine};

pub(super) struct Plan {
    pub machine: Machine,
    /// The machine's address, with its interface.
    pub own: LocalAddress,
    pub token: Option<String>,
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
        let own = local_address(machine.address)?;
        if args.interface.is_none() && !args.vip.is_empty() {
            let earlier = machine.virtual_ips.as_ref().map(|vips| vips.interface.clone());
            args.interface = earlier.filter(|earlier| *earlier != own.interface && has_interface(earlier));
        }
        let mut plan = Self { machine, own, token: text };

        let mut found = SetupError::default();
        found.note(plan.choose_virtual_ips(args, survey.as_ref()).await);
        found.note(checks::programs(!plan.machine.vips().is_empty()));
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
        let earlier = self.machine.vips();
        if args.no_vip
            && files::is_keepalived_ours()?
            && (system::is_active(KEEPALIVED_UNIT).await || system::is_enabled(KEEPALIVED_UNIT).await)
        {
            let cause = "keepalived is set up here for a virtual IP";
            return Err(Obstacle::new(
                "--no-vip does not fit this machine",
                cause,
                "sudo systemctl disable --now keepalived",
            )
            .into());
        }
        let is_unchanged = args.vip.is_empty() && !args.no_vip && args.interface.is_none();
        if is_unchanged && let Some(vips) = &self.machine.virtual_ips {
            return checks::keepalived_file(vips);
        }
        let of_cluster = match survey {
            Some(survey) => survey.virtual_addresses.iter().filter_map(|text| text.parse().ok()).collect(),
            None if !self.machine.is_member => Vec::new(),
            None if system::is_active(NODE_UNIT).await => {
                Process::at(machine::node_config()?.socket()).virtual_addresses().await?
            }
            None => {
                self.machine.virtual_ips = None;
                return Ok(());
            }
        };

        let mut wanted = args.vip.clone();
        if wanted.is_empty() && !args.no_vip {
            let known = if earlier.is_empty() { &of_cluster } else { &earlier };
            wanted = known.iter().map(|&address| Vip { address, network: None }).collect();
        }
        if survey.is_some()
            && let Some(other) = wanted.iter().find(|vip| !of_cluster.contains(&vip.address))
        {
            let what = format!("{} is no virtual IP of the cluster", other.address);
            let fix = "leave --vip out: a further machine gets the virtual IPs of the cluster";
            return Err(Obstacle::new(what, "only this machine would hold it", fix).into());
        }
        let vips = checks::virtual_ips(&wanted, &[of_cluster, earlier].concat(), &self.own, args).await?;
        checks::keepalived_file(self.machine.virtual_ips.insert(vips))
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

    pub(super) fn print(&self) {
        let Machine { name, fqdn, cluster, address, .. } = &self.machine;
        let role = match &self.machine.replaces {
            _ if self.machine.is_member => "this machine has joined before".to_owned(),
            _ if self.machine.is_founding => "new".to_owned(),
            Some(replaced) => format!("this machine replaces {}", replaced.name),
            None => "this machine joins".to_owned(),
        };
        let vips = match &self.machine.virtual_ips {
            None => "checked when the node runs".to_owned(),
            Some(vips) if vips.networks.is_empty() => "none".to_owned(),
            Some(vips) => format!("{} on {}", listed(&vips.networks), vips.interface),
        };
        print(format!("\nMachine     {name} ({fqdn}), {address}\nCluster     {cluster}: {role}\nVirtual IP  {vips}"));
        let rules = checks::firewall_rules(*address).replace('\n', "\n  ");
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
        if !self.machine.vips().is_empty() {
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
