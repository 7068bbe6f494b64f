//! The site of the manual: booted Debian machines, the two name servers and the mailbox server of `corp.example`, and
//! devices. Posthouse gets there only as packages, with its shipped units and defaults. No packet leaves the site.

mod control_group;
mod load;
mod machine;
pub mod observer;
pub mod packages;
mod page;

use std::collections::{BTreeMap, BTreeSet};
use std::fmt::Write as _;
use std::net::{Ipv4Addr, SocketAddr, TcpStream};
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use tempfile::TempDir;

use self::load::Running;
pub use self::load::{Sent, SteadyLoad};
pub use self::machine::Machine;
pub use self::page::{Page, join_line, join_token};
use crate::faults::netns::{INTERFACE, Lab, run};
use crate::needs::{are_met, skip};
use crate::servers::bind::Bind;
use crate::servers::signed_zones::Signed;
use crate::tools::third_party;
use crate::{Ability, Device, Harm, Outcome, Proc, binary, until};

/// `smtp.corp.example`.
pub const VIRTUAL_IP: Ipv4Addr = Ipv4Addr::new(10, 20, 0, 25);
/// `mail.corp.example`, the address of [`OFFICE`].
pub const MAIL_SERVER: &str = "10.20.0.5";
/// The host of the lab that has the mailbox server and all devices, and is the machines' gateway.
pub const OFFICE: &str = "office";
/// Hosts of the lab, with their addresses.
pub const NAME_SERVERS: [(&str, &str); 2] = [("ns1", "10.20.0.2"), ("ns2", "10.20.0.3")];
/// A device in the range of the connector `printers`.
pub const PRINTER: &str = "10.20.31.7";
/// The deadline of each wait.
pub const SOON: Duration = Duration::from_secs(120);

pub struct Site {
    machines: BTreeMap<String, Machine>,
    running: Running,
    mail_server: Option<Proc>,
    _name_servers: [Bind; 2],
    /// For faults of the network. Each machine is a host of the same name.
    pub lab: Lab,
    /// The directory of `tests/machine.sh`.
    pub image: PathBuf,
    packages: Option<Vec<PathBuf>>,
    data_disks: BTreeMap<String, PathBuf>,
    began: Instant,
    dir: TempDir,
}

impl Site {
    /// A site without machines. `None` if none can boot here; the test is then listed as skipped.
    pub fn start() -> Option<Self> {
        if !are_met(&[&Ability::Networks, &third_party("usr/sbin/named")]) {
            return None;
        }
        let Some(image) = std::env::var_os("POSTHOUSE_MACHINE").filter(|image| !image.is_empty()) else {
            skip("needs a machine to boot: POSTHOUSE_MACHINE=$(tests/machine.sh)");
            return None;
        };

        let dir = tempfile::tempdir().unwrap();
        let mut lab = Lab::new();
        add_address(&lab.host(OFFICE, &[]), MAIL_SERVER);
        for devices in ["10.20.1.0/24", "10.20.31.0/24", "10.30.0.0/16"] {
            lab.owns(OFFICE, devices);
        }
        let mut site = Self {
            machines: BTreeMap::new(),
            running: Running::default(),
            mail_server: None,
            _name_servers: NAME_SERVERS.map(|(name, address)| start_name_server(&mut lab, dir.path(), name, address)),
            lab,
            image: image.into(),
            packages: None,
            data_disks: BTreeMap::new(),
            began: Instant::now(),
            dir,
        };
        site.start_mail_server();
        for (_, address) in NAME_SERVERS {
            site.wait_for_port(address, 53);
        }
        Some(site)
    }

    /// Gives later machines these files instead of [`packages::built`].
    pub fn use_packages(&mut self, files: Vec<PathBuf>) {
        self.packages = Some(files);
    }

    /// Gives a later machine this mounted file system as `/var/lib/posthouse`.
    pub fn use_data_disk(&mut self, name: &str, mount: PathBuf) {
        self.data_disks.insert(name.to_owned(), mount);
    }

    /// Boots the empty machines n1, n2 and n3, at 10.20.0.11 to 10.20.0.13.
    pub fn add_three_machines(&mut self) {
        for number in 1..=3 {
            self.add_machine(&format!("n{number}"), &format!("10.20.0.1{number}"));
        }
    }

    /// Boots an empty machine in 10.20.0.0/24, with the package files in the home of `admin`. A former machine of this
    /// name is destroyed. The name has at most ten characters; the name servers have n1 to n9, from 10.20.0.11 on.
    pub fn add_machine(&mut self, name: &str, address: &str) -> &Machine {
        if self.machines.contains_key(name) {
            self.power_off(name);
            self.machines.remove(name);
        } else {
            self.lab.host(name, &[]);
        }
        let machine = Machine::create(&self.image, self.dir.path(), name, address, &self.lab.netns(name));
        for package in self.packages.get_or_insert_with(packages::built) {
            machine.bring(package);
        }
        self.machines.insert(name.to_owned(), machine);
        self.boot(name);
        self.machine(name)
    }

    /// Cuts the power: the machine sends no further packet. Its disk keeps all writes, also those without a sync.
    pub fn power_off(&mut self, name: &str) {
        self.running.remove(name);
        self.lab.cable(name, false);
        self.machines.get_mut(name).unwrap().power_off();
    }

    /// Stops all services in order, as before a reboot, and switches the machine off.
    pub fn shut_down(&mut self, name: &str) {
        self.machines.get_mut(name).unwrap().shut_down();
        self.power_off(name);
    }

    /// Boots a machine that is off, with its disk.
    pub fn boot(&mut self, name: &str) {
        let machine = self.machines.get_mut(name).unwrap();
        machine.reset_network();
        self.lab.cable(name, true);
        self.running.insert(name, machine.boot(self.data_disks.get(name)));
    }

    #[track_caller]
    pub fn machine(&self, name: &str) -> &Machine {
        &self.machines[name]
    }

    /// The machines that are on, by name.
    pub fn machines(&self) -> impl Iterator<Item = &Machine> {
        self.machines.values().filter(|machine| machine.is_on())
    }

    /// The machines that are on and have the virtual IP.
    pub fn holders(&self) -> Vec<String> {
        self.running.holders()
    }

    /// Waits until exactly one machine has the virtual IP.
    #[track_caller]
    pub fn holder(&self) -> String {
        until(SOON, "one machine has the virtual IP", || {
            let [holder] = self.holders().try_into().ok()?;
            Some(holder)
        })
    }

    /// Sends one message from [`PRINTER`] to `a@partner.example`, through the virtual IP.
    pub fn scan(&self, id: &str) -> Outcome {
        self.lab.at(OFFICE, || Device::new(PRINTER, (VIRTUAL_IP, 25).into()).send(id, "a@partner.example"))
    }

    /// Demands that a scan is accepted at its first attempt, and arrives.
    #[track_caller]
    pub fn relays(&self, id: &str) {
        let outcome = self.scan(id);
        assert!(matches!(outcome, Outcome::Promised(_)), "{id}: {outcome:?}");
        self.all_arrive(&BTreeSet::from([id.to_owned()]));
    }

    /// The files of all messages at the mailbox server.
    pub fn mailbox(&self) -> Vec<String> {
        let files = std::fs::read_dir(self.path().join("maildir/new")).into_iter().flatten().flatten();
        files.filter_map(|file| std::fs::read_to_string(file.path()).ok()).collect()
    }

    /// The ids of all messages at the mailbox server.
    pub fn arrived(&self) -> BTreeSet<String> {
        let id = |message: String| Some(message.split_once("Message-ID: <")?.1.split_once('@')?.0.to_owned());
        self.mailbox().into_iter().filter_map(id).collect()
    }

    /// Waits for these messages. Asks for a retry every few seconds, because a deferred message waits for a minute.
    #[track_caller]
    pub fn all_arrive(&self, ids: &BTreeSet<String>) {
        let mut retried = Instant::now();
        Harm::Lost.rule_out(|| {
            until(SOON, "all accepted messages arrive", || {
                if retried.elapsed() > Duration::from_secs(2) {
                    for machine in self.machines() {
                        machine.try_run("sudo posthousectl queue retry --all");
                    }
                    retried = Instant::now();
                }
                ids.is_subset(&self.arrived()).then_some(())
            });
        });
    }

    pub fn start_mail_server(&mut self) {
        let maildir = format!("--maildir={}/maildir", self.path().display());
        let args = ["sink".to_owned(), format!("--listen={MAIL_SERVER}:25"), maildir];
        let office = self.lab.netns(OFFICE);
        self.mail_server = Some(Proc::start_in(Some(&office), "mail-server", self.path(), &binary("posthouse"), &args));
        self.wait_for_port(MAIL_SERVER, 25);
    }

    pub fn stop_mail_server(&mut self) {
        self.mail_server = None;
    }

    /// Waits until the office can connect to a port.
    #[track_caller]
    pub fn wait_for_port(&self, address: &str, port: u16) {
        let target = SocketAddr::new(address.parse().unwrap(), port);
        until(SOON, &format!("{target} listens"), || {
            self.lab.at(OFFICE, || TcpStream::connect_timeout(&target, Duration::from_secs(1)).ok())
        });
    }

    /// A directory for the test's own files.
    pub fn path(&self) -> &Path {
        self.dir.path()
    }

    /// Prints what the test has done, with the time.
    pub fn step(&self, what: &str) {
        println!("{:>5.1} s: {what}", self.began.elapsed().as_secs_f64());
    }
}

impl Drop for Site {
    /// After a failure, prints the machines' logs. With `POSTHOUSE_HOLD=FILE`, keeps the site while that file exists.
    fn drop(&mut self) {
        if !std::thread::panicking() {
            return;
        }
        for machine in self.machines() {
            let (_, log) = machine.try_run("sudo journalctl -o cat -n 20 -u keepalived -u 'posthouse*'");
            eprintln!("---- the end of {}'s journal\n{log}", machine.name);
        }
        let Some(file) = std::env::var_os("POSTHOUSE_HOLD").map(PathBuf::from) else { return };
        let logins: Vec<_> = self.machines().map(|machine| machine.login().join(" ")).collect();
        _ = std::fs::write(&file, logins.join("\n") + "\n");
        let began = Instant::now();
        while file.exists() && began.elapsed() < Duration::from_secs(900) {
            std::thread::sleep(Duration::from_millis(200));
        }
    }
}

/// The address in the office of `rNUMBER.hops.example`, which is also the MX of all domains in `rNUMBER.example`.
pub fn hop_address(number: u64) -> Ipv4Addr {
    Ipv4Addr::new(10, 30, 9, u8::try_from(number).unwrap())
}

fn add_address(netns: &str, address: &str) {
    run("ip", &["-n", netns, "addr", "add", &format!("{address}/24"), "dev", INTERFACE]);
}

/// It also has the root zone, so that other names do not exist.
fn start_name_server(lab: &mut Lab, dir: &Path, name: &str, address: &str) -> Bind {
    let netns = lab.host(name, &[]);
    add_address(&netns, address);

    let mut zone = "$TTL 300\n@ SOA ns1.corp.example. admin.corp.example. 1 3600 600 86400 60\n".to_owned();
    for (name, address) in NAME_SERVERS {
        _ = writeln!(zone, "@ NS {name}.corp.example.\n{name}.corp.example. A {address}");
    }
    let dir = dir.join(name);
    std::fs::create_dir(&dir).unwrap();
    let mut root = zone.clone();
    for number in 1..=250 {
        let hop = format!("r{number}.hops.example.");
        _ = writeln!(root, "{hop} A {}\n*.r{number}.example. MX 10 {hop}", hop_address(number));
    }
    std::fs::write(dir.join("0.zone"), root).unwrap();

    _ = writeln!(zone, "@ MX 10 mail\nsmtp A {VIRTUAL_IP}");
    for name in ["mail", "packages", "dc1"] {
        _ = writeln!(zone, "{name} A {MAIL_SERVER}");
    }
    for number in 1..=9 {
        _ = writeln!(zone, "n{number} A 10.20.0.1{number}");
    }
    std::fs::write(dir.join("1.zone"), zone).unwrap();

    let zones = [(".", Signed::No, ""), ("corp.example", Signed::No, "")];
    Bind::start(Some(&netns), &dir, SocketAddr::new(address.parse().unwrap(), 53), &zones, "")
}
