//! Prepares the route of a cell, and begins and ends its fault.

use std::net::SocketAddr;
use std::process::Command;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use super::table::{Failure, Fault, Part, Reach, Step};
use super::{Flow, MACHINES, Observer, Sender, impostors};
use crate::faults::netns::run;
use crate::servers::directory::PASSWORD;
use crate::servers::http_proxy::HttpProxy;
use crate::servers::token_endpoint::{Answers, TokenEndpoint};
use crate::site::{MAIL_SERVER, NAME_SERVERS, OFFICE, hop_address};

/// Tokens end soon, so that a fault of their endpoint matters within the test.
const TOKEN: Answers = Answers::Token { expires_in: Some(20) };
/// The standby of all routes that have a standby. No fault strikes it.
const STANDBY: &str = "r250.hops.example:25";
const PROXY_PORT: u16 = 3128;
/// How long a slow disk takes for a sync, at most.
const SLOW_SYNC: Duration = Duration::from_millis(400);

/// A cell that is ready to run.
pub(super) struct Stage {
    pub(super) fault: Fault,
    pub(super) flows: Vec<Flow>,
    /// The number of its route, directory and next hop.
    number: u64,
    endpoint: Option<TokenEndpoint>,
}

/// Ends a fault.
pub(super) type Repair<'a> = Box<dyn FnOnce() + 'a>;

impl Stage {
    /// That of its route or directory.
    pub(super) fn name(&self) -> String {
        format!("r{}", self.number)
    }
}

impl Observer {
    /// Adds a route `rNUMBER` for all domains in `rNUMBER.example`. `HOST` in `options` is its next hop.
    pub fn add_route(&self, number: u64, options: &str) {
        let options = options.replace("HOST", &format!("r{number}.hops.example"));
        self.site.machine("n1").run(&format!(
            "posthousectl route add '*.r{number}.example' --name r{number} --tls verified --tls-ca-file ca.crt {options}"
        ));
    }

    /// Starts the devices of a cell, and what they depend on.
    pub(super) fn stage(&self, fault: Fault) -> Stage {
        let number = self.number();
        let mut stage = Stage { fault, flows: Vec::new(), number, endpoint: None };
        // Each message has a new domain, which no cache of names has.
        let mut senders = vec![Self::printer(&format!("m#@d#.r{number}.example"))];
        let login = match fault {
            Fault(Part::Password, ..) | Fault(_, Failure::HangsAt(Step::Auth), _) => {
                format!("--auth-user r{number} --auth-password-file password")
            }
            _ => String::new(),
        };
        match fault.0 {
            Part::SmartHost | Part::Password => self.add_route(number, &format!("--to HOST:25 {login}")),
            Part::PreferredHost => self.add_route(number, &format!("--to HOST:25 --to {STANDBY} {login}")),
            Part::Mx => self.add_route(number, "--mx"),
            Part::TokenEndpoint | Part::HttpProxy | Part::OauthSecret => {
                stage.endpoint = Some(self.add_oauth_route(number, fault.0 == Part::HttpProxy));
            }
            Part::Directory => {
                self.add_directory(number);
                senders = vec![self.with_login(&format!("r{number}\\mfp"), PASSWORD)];
            }
            _ => {
                self.add_route(number, "--mx");
                // The faults of a single device raise no alarm.
                let second = Sender { source: "10.20.31.8".to_owned(), ..Self::printer("m#@corp.example") };
                senders.extend([second, self.with_login("scanner", PASSWORD)]);
            }
        }
        stage.flows = senders.into_iter().map(|sender| self.send(sender)).collect();
        stage
    }

    fn add_oauth_route(&self, number: u64, has_proxy: bool) -> TokenEndpoint {
        let at = |port| SocketAddr::new(hop_address(number).into(), port);
        let endpoint = self.site.lab.at(OFFICE, || TokenEndpoint::start_at(at(443), &self.hops));
        endpoint.answer(TOKEN);
        let mut options = "--to HOST:25 --auth-user scan@corp.example --oauth-secret-file password \
                           --oauth-client-id app --oauth-token-url https://HOST/token --oauth-scope mail"
            .to_owned();
        if has_proxy {
            self.site.lab.at(OFFICE, || HttpProxy::start_at(at(PROXY_PORT))).lead_to(at(443));
            options += &format!(" --oauth-proxy HOST:{PROXY_PORT}");
        }
        self.add_route(number, &options);
        endpoint
    }

    /// Without a cache, so that devices depend on the directory.
    pub fn add_directory(&self, number: u64) {
        let url = self.directory.url.replace("localhost", &format!("r{number}.hops.example"));
        self.site.machine("n1").run(&format!(
            "posthousectl directory add r{number} --kind ldap --server {url} --tls-ca-file directory-ca.crt \
               --base dc=corp,dc=example --user-filter '(uid={{user}})' --user uid=svc,dc=corp,dc=example \
               --password-file password --offline-for 0s
             posthousectl credential create r{number} --directory r{number} --group relay --sender scan@corp.example"
        ));
    }

    /// Begins the fault of a cell. `victim` is the machine of [`Reach::One`].
    pub(super) fn strike<'a>(&'a self, stage: &'a Stage, victim: &'a str) -> Repair<'a> {
        let Fault(part, failure, reach) = stage.fault;
        let machines = if reach == Reach::One { vec![victim] } else { MACHINES.to_vec() };
        let hop = hop_address(stage.number).to_string();
        let break_all = |addresses: &str, ports: &str| -> Repair<'a> {
            for machine in &machines {
                self.break_connections(machine, addresses, ports, stage.fault);
            }
            Box::new(|| ())
        };
        match part {
            Part::Node => self.strike_unit(machines, "posthouse-node", failure),
            Part::Front => self.strike_unit(machines, "posthouse-front", failure),
            Part::Keepalived => self.strike_unit(machines, "keepalived", failure),
            Part::FrontToNode => break_all("10.20.0.11-10.20.0.13", "2525, 2587, 2465"),
            Part::NodeToNode => {
                for (from, to) in MACHINES.iter().flat_map(|from| MACHINES.map(|to| (*from, to))) {
                    if from != to && (machines.contains(&from) || machines.contains(&to)) {
                        self.break_connections(from, &self.site.machine(to).address, "7180", stage.fault);
                    }
                }
                Box::new(|| ())
            }
            Part::NameServer => break_all(&NAME_SERVERS.map(|(_, address)| address).join(", "), "53"),
            Part::SmartHost | Part::PreferredHost | Part::Mx => break_all(&hop, "25"),
            Part::TokenEndpoint => break_all(&hop, "443"),
            Part::HttpProxy => break_all(&hop, &PROXY_PORT.to_string()),
            Part::Directory => break_all(&hop, self.directory.url.rsplit(':').next().unwrap()),
            Part::Password => {
                self.mailbox.accept_password(&stage.name(), false);
                Box::new(|| self.mailbox.accept_password(&stage.name(), true))
            }
            Part::OauthSecret => {
                let endpoint = stage.endpoint.as_ref().unwrap();
                let words = if failure == Failure::Wrong { "Invalid client secret" } else { "The secret has expired" };
                endpoint.refuse("invalid_client", words);
                Box::new(|| endpoint.answer(TOKEN))
            }
            Part::OwnCertificate => {
                self.import_certificate(10);
                Box::new(|| self.import_certificate(86_400 * 29))
            }
            Part::Disk => self.strike_disks(&machines, failure),
        }
    }

    fn strike_unit<'a>(&'a self, machines: Vec<&'a str>, unit: &'static str, failure: Failure) -> Repair<'a> {
        let [begin, end] = match failure {
            Failure::Hung => ["kill --signal STOP", "kill --signal CONT"],
            _ => ["stop", "start --no-block"],
        };
        let on_all = move |verb: &str| {
            for machine in &machines {
                self.site.machine(machine).run(&format!("sudo systemctl {verb} {unit}"));
            }
        };
        on_all(begin);
        Box::new(move || on_all(end))
    }

    fn strike_disks<'a>(&'a self, machines: &[&str], failure: Failure) -> Repair<'a> {
        let struck = MACHINES.iter().zip(&self.disks).filter(|(name, _)| machines.contains(name));
        let mut repairs: Vec<Repair<'a>> = Vec::new();
        for (_, disk) in struck {
            let path = disk.path().display().to_string();
            repairs.push(match failure {
                Failure::Full => {
                    let filler = disk.fill();
                    Box::new(|| std::fs::remove_file(filler).unwrap())
                }
                Failure::Slow => slow_down(path),
                _ => {
                    // Unlike a new mount, this also refuses writes to files that are open. Files come and go meanwhile.
                    let set = move |flag: &str| _ = Command::new("chattr").args(["-Rf", flag, &path]).status();
                    set("+i");
                    Box::new(move || set("-i"))
                }
            });
        }
        assert!(!repairs.is_empty(), "the site has no disks of its own");
        Box::new(|| repairs.into_iter().for_each(|repair| repair()))
    }

    /// Breaks the connections of a machine to these addresses and ports, open connections too.
    pub fn break_connections(&self, machine: &str, addresses: &str, ports: &str, Fault(part, failure, _): Fault) {
        let is_smtp = matches!(part, Part::SmartHost | Part::PreferredHost | Part::Mx);
        let packets = format!("ip daddr {{ {addresses} }} meta l4proto {{ tcp, udp }} th dport {{ {ports} }}");
        let divert = |port: u16| ("divert", format!("dnat to {MAIL_SERVER}:{port}"));
        let (chain, action) = match failure {
            Failure::LargePackets => {
                return self.nft(machine, &format!("add rule ip faults block {packets} meta length > 1400 drop"));
            }
            Failure::Refused => ("block", "reject".to_owned()),
            Failure::Dropped => ("block", "drop".to_owned()),
            Failure::Silent => divert(impostors::SILENT),
            _ if is_smtp => divert(impostors::smtp_port(failure)),
            Failure::Error => divert(impostors::ERROR),
            _ => divert(impostors::UNTRUSTED_TLS),
        };
        // Packets of new connections have been diverted before they come to the last rule.
        self.nft(
            machine,
            &format!("add rule ip faults {chain} {packets} {action}; add rule ip faults block {packets} reject"),
        );
    }

    /// Ends all faults of connections.
    pub fn mend_connections(&self) {
        for machine in self.site.machines() {
            self.nft(&machine.name, "flush table ip faults");
        }
        self.impostors.hang_up();
        self.mailbox.hang_up();
    }

    fn nft(&self, machine: &str, rules: &str) {
        let chains = "add table ip faults
                      add chain ip faults divert { type nat hook output priority -100; }
                      add chain ip faults block { type filter hook output priority 0; }";
        run("ip", &["netns", "exec", &self.site.lab.netns(machine), "nft", &format!("{chains}\n{rules}")]);
    }
}

/// Freezes a file system for most of the time.
fn slow_down(mount: String) -> Repair<'static> {
    let stop = Arc::new(AtomicBool::new(false));
    let stopped = Arc::clone(&stop);
    let thread = std::thread::spawn(move || {
        while !stopped.load(Ordering::SeqCst) {
            run("fsfreeze", &["--freeze", &mount]);
            std::thread::sleep(SLOW_SYNC);
            run("fsfreeze", &["--unfreeze", &mount]);
        }
    });
    Box::new(move || {
        stop.store(true, Ordering::SeqCst);
        thread.join().unwrap();
    })
}
