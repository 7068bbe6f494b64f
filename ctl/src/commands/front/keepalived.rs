//! `front render keepalived`: checks the flags for the files of keepalived, and finds the values that they leave out.

use std::net::{IpAddr, SocketAddr};
use std::path::{Path, PathBuf};

use clap::Args;
use posthouse_client::keepalived::{CURL, Group, HeldAddress, Keepalived, configuration, drop_in, unicast};
use posthouse_client::virtual_ips;
use posthouse_policy::advice::command;
use posthouse_proto::v1::{Front, Setting};
use posthouse_runtime::interfaces::{LocalAddress, has_interface};

use super::word::check_word;
use crate::error::{Exit, Failure, nearest};

/// Flags of `front render keepalived`.
#[derive(Debug, Args)]
#[command(before_help = "Examples:
  posthousectl front render keepalived
  posthousectl front render keepalived --unit
  posthousectl front render keepalived --front front-n1 --vip 10.20.0.25/24 --interface ens192

Save the second one as /etc/systemd/system/keepalived.service.d/posthouse.conf")]
pub(crate) struct KeepalivedArgs {
    /// Name of the front; each has its own file [default: the front of this machine]
    #[arg(long, value_name = "NAME", default_value = "", hide_default_value = true)]
    front: String,
    /// Virtual IP; repeat it for more. On the front's machine it needs no prefix length [default: the setting virtual_addresses]
    #[arg(long, value_name = "IP/LEN")]
    vip: Vec<String>,
    /// Network interface for the virtual IP [default: the interface of the front's address]
    #[arg(long, value_name = "IF", default_value = "", hide_default_value = true)]
    interface: String,
    /// Address of a front on this interface [default: the one from which it connects to nodes]
    #[arg(long, value_name = "NAME=IP")]
    address: Vec<String>,
    /// VRRP id, from 1 to 255: the same for all fronts
    #[arg(long, value_name = "N", default_value_t = 25, value_parser = clap::value_parser!(u8).range(1..))]
    virtual_router_id: u8,
    /// Program of the front, as in the process list
    #[arg(long, value_name = "PATH", default_value_os_t = installed_program())]
    posthouse: PathBuf,
    /// Configuration file of the front, as in the process list
    #[arg(long, value_name = "PATH", default_value = "/etc/posthouse/front.toml")]
    front_file: PathBuf,
    /// User that runs the check scripts
    #[arg(long, value_name = "USER", default_value = "nobody")]
    script_user: String,
    /// Write the systemd drop-in instead; it removes the address when keepalived is killed
    #[arg(long)]
    unit: bool,
    /// The front's machine is a container such as LXC, without process events; on that machine this is the default
    #[arg(long, default_value_t = is_container())]
    container: bool,
}

/// Where the program is that belongs to this one: packages install both in `/usr/bin`.
fn installed_program() -> PathBuf {
    let own = std::env::current_exe().unwrap_or_default();
    let is_packaged = own.parent().is_some_and(|directory| directory.ends_with("usr/bin"));
    PathBuf::from(if is_packaged { "/usr/bin/posthouse" } else { "/usr/local/bin/posthouse" })
}

/// systemd writes this file in containers: <https://systemd.io/CONTAINER_INTERFACE>.
fn is_container() -> bool {
    Path::new("/run/systemd/container").exists()
}

/// What an administrator must do when the number of fronts changes.
pub(super) const ALL_FILES: &str = "! without posthouse setup, keepalived's file of each front names all others: after front add \
                                    or front remove, write it again on all of them\n    posthousectl front render keepalived";

impl KeepalivedArgs {
    /// Whether the systemd drop-in is wanted.
    pub(super) fn is_unit(&self) -> bool {
        self.unit
    }

    /// Adds what the flags leave out, from the cluster and from the addresses of this machine.
    pub(super) fn completed(
        mut self,
        fronts: &[Front],
        settings: &[Setting],
        local: &[LocalAddress],
    ) -> Result<Self, Failure> {
        let named = fronts.iter().filter(|front| self.front.is_empty() || front.name == self.front);
        let here = named.filter_map(|front| {
            let address = address_of(front, &self).ok()?;
            Some((front, local.iter().find(|local| local.network.addr() == address)?))
        });
        let here: Vec<_> = here.collect();

        if self.vip.is_empty() {
            self.vip = virtual_addresses(settings).unwrap_or_default().into_iter().map(str::to_owned).collect();
        }
        if self.vip.is_empty() {
            let fix = "posthousectl settings set virtual_addresses=10.20.0.25";
            return Err(Failure::usage("there is no virtual IP", "the setting is empty, and --vip is missing", fix));
        }
        let [(front, own)] = here[..] else {
            if self.front.is_empty() || self.interface.is_empty() {
                return Err(Failure::usage(
                    "--front or --interface is missing",
                    "this is not the machine of the front, or it has several fronts",
                    "run the command on the front's machine, or add --front, --interface and --vip IP/LEN",
                ));
            }
            return Ok(self);
        };

        self.front.clone_from(&front.name);
        if self.interface.is_empty() {
            self.interface.clone_from(&own.interface);
        } else if !has_interface(&self.interface) {
            return Err(Failure::usage(
                format!("this machine has no interface {:?}", self.interface),
                format!("keepalived would not start; the front's address is on {}", own.interface),
                "leave --interface out",
            ));
        }
        for vip in &mut self.vip {
            let Ok(address) = vip.parse::<IpAddr>() else { continue };
            let found =
                local.iter().find(|local| local.interface == self.interface && local.network.contains(&address));
            let Some(found) = found else {
                return Err(Failure::usage(
                    format!("{address} is in no network of {}", self.interface),
                    format!("the front has {}", own.network),
                    "choose an address of that network; or, if your routers send the address here, add --vip IP/LEN",
                ));
            };
            *vip = format!("{address}/{}", found.network.prefix_len());
        }
        Ok(self)
    }
}

/// The configuration, or the drop-in.
///
/// # Errors
/// When the front is unknown, or an address is not valid.
pub(crate) fn render(args: &KeepalivedArgs, fronts: &[Front]) -> Result<String, Failure> {
    let addresses = args.vip.iter().map(|text| vip(text, &args.interface)).collect::<Result<_, _>>()?;
    let groups = [Group { id: args.virtual_router_id, addresses }];
    for (flag, value) in [
        ("--interface", args.interface.as_str()),
        ("--script-user", &args.script_user),
        ("--posthouse", &args.posthouse.to_string_lossy()),
        ("--front-file", &args.front_file.to_string_lossy()),
    ] {
        check_word(flag, value)?;
    }
    if args.unit {
        return Ok(drop_in("posthousectl front render keepalived --unit", &groups));
    }
    let Some(own) = fronts.iter().find(|front| front.name == args.front) else {
        let near = nearest(&args.front, fronts.iter().map(|front| front.name.as_str()));
        let message = format!("front \"{}\" not found", args.front);
        let failure = Failure::new(
            Exit::NotFound,
            "PH-FRONT-001",
            message,
            "the cluster has no front of that name",
            "posthousectl front list",
        );
        return Err(failure.with_suggestion(near));
    };
    let own_address = address_of(own, args)?;
    let mut peers = Vec::new();
    for front in fronts.iter().filter(|front| front.name != own.name) {
        peers.push(format!("{}    # {}", address_of(front, args)?, front.name));
    }
    if groups[0].advertised_from(own_address).is_empty() {
        return Err(Failure::usage(
            format!("no --vip is of the same family as {own_address}, the address of front \"{}\"", own.name),
            "keepalived needs one of this family",
            format!(
                "{}, for each front, with addresses of the same family as --vip",
                command!("--address", format!("{}=ADDRESS", own.name))
            ),
        ));
    }
    let http = own.http_address.parse().unwrap_or_else(|_| SocketAddr::from(([127, 0, 0, 1], 9190)));
    Ok(configuration(&Keepalived {
        writer: "posthousectl front render keepalived",
        front: &own.name,
        own_address,
        http,
        peers: &unicast(own_address, &peers),
        interface: &args.interface,
        groups: &groups,
        // The kernel reports processes to the first network namespace alone (connector.c).
        process: if args.container { None } else { Some((&args.posthouse, &args.front_file)) },
        script_user: &args.script_user,
        curl: CURL,
    }))
}

/// The command that adds missing virtual addresses to the cluster's settings, for `status` and the open-relay guard.
pub(crate) fn unknown_addresses(args: &KeepalivedArgs, settings: &[Setting]) -> Option<String> {
    let known = virtual_addresses(settings)?;
    let asked: Vec<&str> = args.vip.iter().filter_map(|text| Some(text.split_once('/')?.0)).collect();
    let missing = asked.iter().filter(|address| !known.contains(address)).count();
    (missing > 0).then(|| {
        let mut all = known.clone();
        all.extend(asked.iter().filter(|address| !known.contains(address)));
        format!(
            "! this address is missing in the cluster's settings, which status and the open-relay guard use\n    {}",
            command!("posthousectl settings set", format!("virtual_addresses={}", all.join(",")))
        )
    })
}

fn virtual_addresses(settings: &[Setting]) -> Option<Vec<&str>> {
    let setting = settings.iter().find(|setting| setting.key == "virtual_addresses")?;
    Some(setting.value.split(',').filter(|word| !word.is_empty()).collect())
}

fn vip(text: &str, interface: &str) -> Result<HeldAddress, Failure> {
    let parsed = virtual_ips::parse(text).ok().and_then(|vip| {
        Some(HeldAddress { address: vip.address, prefix_length: vip.prefix_length?, interface: interface.to_owned() })
    });
    parsed.ok_or_else(|| {
        Failure::usage(
            format!("\"{text}\" is not an address with a prefix length"),
            "the address is added to the interface as it is written",
            "--vip 10.20.0.25/24",
        )
    })
}

/// The address of a front's machine: from the flags, else the first one from which it connects to nodes.
fn address_of(front: &Front, args: &KeepalivedArgs) -> Result<IpAddr, Failure> {
    let said = args.address.iter().filter_map(|text| text.split_once('=')).find(|(name, _)| *name == front.name);
    let text = said.map(|(_, address)| address).or_else(|| front.source_addresses.first().map(String::as_str));
    text.and_then(|text| text.parse().ok()).ok_or_else(|| {
        Failure::usage(
            format!("the address of front \"{}\" is unknown", front.name),
            "keepalived sends its advertisements to the address of each front",
            command!("--address", format!("{}=10.20.0.21", front.name)).to_string(),
        )
    })
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use clap::Parser;

    use super::*;

    #[derive(Parser)]
    struct Asked {
        #[command(flatten)]
        args: KeepalivedArgs,
    }

    fn front(name: &str, address: &str) -> Front {
        Front {
            name: name.to_owned(),
            source_addresses: vec![address.to_owned()],
            http_address: "127.0.0.1:9190".to_owned(),
            ..Front::default()
        }
    }

    fn args(front: &str) -> KeepalivedArgs {
        let words = ["keepalived", "--front", front, "--vip", "10.20.0.25/24", "--interface", "eth0"];
        KeepalivedArgs { container: false, ..Asked::parse_from(words).args }
    }

    #[test]
    fn each_front_names_itself_and_its_peers() {
        let fronts = [front("f1", "10.20.0.21"), front("f2", "10.20.0.22")];
        let text = render(&args("f2"), &fronts).unwrap();
        assert!(text.contains("unicast_src_ip 10.20.0.22\n"), "{text}");
        assert!(text.contains("        10.20.0.21    # f1\n") && !text.contains("10.20.0.22    # f2"), "{text}");
        assert!(text.contains("http://127.0.0.1:9190/livez"), "{text}");
    }

    #[test]
    fn the_machine_gives_front_interface_and_prefix() {
        let fronts = [front("f1", "10.20.0.21"), front("f2", "10.20.0.22")];
        let settings = [Setting { key: "virtual_addresses".into(), value: "10.20.1.25".into(), ..Setting::default() }];
        let local = [LocalAddress { interface: "ens192".into(), network: "10.20.0.22/23".parse().unwrap() }];
        let completed = |line: &str| Asked::parse_from(line.split(' ')).args.completed(&fronts, &settings, &local);
        let text = render(&completed("keepalived").unwrap(), &fronts).unwrap();
        assert!(text.contains("router_id f2\n") && text.contains("10.20.1.25/23 dev ens192\n"), "{text}");
        for (line, cause) in [
            ("keepalived --interface absent0", "is on ens192"),
            ("keepalived --vip 10.20.2.25", "in no network of ens192"),
            ("keepalived --front f1", "--interface is missing"),
        ] {
            let said = completed(line).unwrap_err().render(crate::output::Format::Table);
            assert!(said.contains(cause), "{said}");
        }
        assert!(completed("keepalived --front f1 --interface absent0 --vip 10.20.0.25/24").is_ok());
    }

    #[test]
    fn a_front_alone_does_not_multicast() {
        let text = render(&args("f1"), &[front("f1", "10.20.0.21")]).unwrap();
        assert!(text.contains("    unicast_peer {\n        127.0.0.2\n    }\n"), "{text}");
        let (opened, closed) = (text.matches('{').count(), text.matches('}').count());
        assert_eq!(opened, closed, "{text}");
    }

    /// In a network of its own, where the interface exists.
    #[test]
    fn keepalived_accepts_the_files_of_one_and_of_two_fronts() {
        crate::needs!(crate::needs::Ability::Networks, "/usr/sbin/keepalived");
        let fronts = [front("f1", "10.20.0.21"), front("f2", "10.20.0.22")];
        let vips = vec!["10.20.0.25/24".to_owned(), "10.20.0.26/24".to_owned(), "fd00::25/64".to_owned()];
        for (asked, fronts) in [
            (args("f1"), &fronts[..1]),
            (args("f1"), &fronts[..]),
            (KeepalivedArgs { vip: vips, ..args("f2") }, &fronts[..]),
        ] {
            let file = tempfile::NamedTempFile::new().unwrap();
            std::fs::write(file.path(), render(&asked, fronts).unwrap()).unwrap();
            let check =
                "ip link add eth0 type veth peer name eth1 && exec /usr/sbin/keepalived --config-test -f \"$0\"";
            // keepalived ends its own process group with a signal, so that its exit code tells nothing.
            let checked = std::process::Command::new("setsid")
                .args(["--wait", "unshare", "--net", "sh", "-c", check])
                .arg(file.path())
                .output()
                .unwrap();
            let said = [checked.stdout, checked.stderr].concat();
            assert!(said.is_empty(), "{}", String::from_utf8_lossy(&said));
        }
    }

    #[test]
    fn a_flag_is_one_word_of_the_file() {
        let fronts = [front("f1", "10.20.0.21")];
        let wrong = "eth0\n}".to_owned();
        for args in [
            KeepalivedArgs { interface: wrong.clone(), ..args("f1") },
            KeepalivedArgs { interface: wrong.clone(), unit: true, ..args("f1") },
            KeepalivedArgs { script_user: wrong.clone(), ..args("f1") },
            KeepalivedArgs { front_file: wrong.clone().into(), ..args("f1") },
            KeepalivedArgs { posthouse: wrong.into(), ..args("f1") },
        ] {
            let refusal = render(&args, &fronts).unwrap_err();
            assert!(refusal.render(crate::output::Format::Table).contains("must be one word"), "{refusal:?}");
        }
    }

    #[test]
    fn addresses_of_both_families_are_held() {
        let both = |own: &str| {
            let vip = vec!["10.20.0.25/24".to_owned(), "fd00::25/64".to_owned()];
            render(&KeepalivedArgs { vip, ..args("f1") }, &[front("f1", own)]).unwrap()
        };
        let blocks = |first: &str, second: &str| {
            format!(
                "    virtual_ipaddress {{\n        {first}\n    }}\n    virtual_ipaddress_excluded {{\n\
                 \x20       {second}\n    }}\n    track_process"
            )
        };
        let (four, six) = (both("10.20.0.21"), both("fd00::21"));
        let lines = ["10.20.0.25/24 dev eth0", "fd00::25/64 dev eth0 preferred_lft 0"];
        assert!(four.contains(&blocks(lines[0], lines[1])), "{four}");
        assert!(six.contains(&blocks(lines[1], lines[0])), "{six}");
        assert!(render(&args("f1"), &[front("f1", "fd00::21")]).is_err(), "keepalived would not start");
    }

    /// keepalived takes the address away from a front whose process it does not find.
    #[test]
    fn the_process_that_is_tracked_is_the_one_that_the_unit_starts() {
        let unit = include_str!("../../../../deploy/posthouse-front.service");
        let started = unit.lines().find_map(|line| line.strip_prefix("ExecStart=")).unwrap();
        let text = render(&args("f1"), &[front("f1", "10.20.0.21")]).unwrap();
        let tracked = text.lines().find_map(|line| line.trim().strip_prefix("process ")).unwrap();
        assert_eq!(tracked.replace('"', ""), started);
    }

    /// An address or a disk may come late.
    #[test]
    fn systemd_gives_up_neither_a_node_nor_a_front() {
        let node = include_str!("../../../../deploy/posthouse-node.service");
        let front = include_str!("../../../../deploy/posthouse-front.service");
        for unit in [node, front] {
            let (about, _) = unit.split_once("\n[Service]\n").unwrap();
            assert!(about.lines().any(|line| line == "StartLimitIntervalSec=0"), "{about}");
        }
    }

    #[test]
    fn no_process_is_tracked_in_a_container() {
        let text = render(&KeepalivedArgs { container: true, ..args("f1") }, &[front("f1", "10.20.0.21")]).unwrap();
        assert!(
            !text.contains("track_process") && text.contains("    track_script {\n        posthouse_livez\n"),
            "{text}"
        );
    }

    #[test]
    fn only_a_dead_or_hung_process_is_a_fault() {
        let text = render(&args("f1"), &[front("f1", "10.20.0.21")]).unwrap();
        let section = |name: &str| {
            text.split(&format!("vrrp_script {name}")).nth(1).unwrap().split('}').next().unwrap().to_owned()
        };
        assert!(!section("posthouse_livez").contains("weight"));
        assert!(section("posthouse_readyz").contains("weight -50"));
    }

    #[test]
    fn an_unknown_front_and_a_bad_address_say_what_to_write() {
        let failure = render(&args("f3"), &[front("f1", "10.20.0.21")]).unwrap_err();
        assert_eq!(failure.code(), "PH-FRONT-001");
        let vip = |text| vip(text, "eth0");
        assert!(vip("10.20.0.25").is_err() && vip("10.20.0.25/33").is_err() && vip("fd00::25/64").is_ok());
        let silent = Front { source_addresses: vec![], ..front("f1", "") };
        assert!(render(&args("f1"), std::slice::from_ref(&silent)).is_err());
        let told = KeepalivedArgs { address: vec!["f1=10.20.0.21".to_owned()], ..args("f1") };
        assert!(render(&told, &[silent]).is_ok());
    }

    #[test]
    fn the_drop_in_takes_every_address_away() {
        let text = render(&KeepalivedArgs { unit: true, ..args("f1") }, &[]).unwrap();
        assert!(text.contains("ExecStopPost=-/sbin/ip address del 10.20.0.25/24 dev eth0\n"), "{text}");
    }
}
