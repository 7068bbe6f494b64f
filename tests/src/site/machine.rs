//! Debian machines with a systemd of their own: containers that boot a copy of the directory of `tests/machine.sh`,
//! each in a network namespace. keepalived is installed, and apt can install the packages that the script offers.

use std::io::Write;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::time::Duration;

use rustix::process::{Pid, Signal, kill_process};

use super::control_group::ControlGroup;
use super::{MAIL_SERVER, NAME_SERVERS, SOON, add_address};
use crate::cluster::Proc;
use crate::faults::netns::{INTERFACE, run};
use crate::harm::logs_of_test;
use crate::strict_log::demand_no_panic;
use crate::wait::{LastAnswer, until};

/// A machine that loses its power and its disk on drop.
pub struct Machine {
    pub name: String,
    pub address: String,
    /// Its first process, by the number that it has outside.
    init: Option<Pid>,
    container: Option<Proc>,
    group: Option<ControlGroup>,
    /// A process in whose namespace the disk is mounted, so that no mount outlasts a test.
    disk: Proc,
    dir: PathBuf,
    netns: String,
}

impl Machine {
    /// Runs a script as the user `admin`. Returns its output, or panics with it.
    #[track_caller]
    pub fn run(&self, script: &str) -> String {
        let (succeeded, said) = self.try_run(script);
        assert!(succeeded, "{}: {script}\n{said}", self.name);
        said
    }

    /// Runs a script that must fail. Returns its output.
    #[track_caller]
    pub fn fails(&self, script: &str) -> String {
        let (succeeded, said) = self.try_run(script);
        assert!(!succeeded, "{}: no failure of {script}\n{said}", self.name);
        said
    }

    /// Repeats a script until it succeeds. Returns its output.
    #[track_caller]
    pub fn until(&self, script: &str) -> String {
        let mut last = LastAnswer::default();
        until(SOON, &format!("{}: {script}", self.name), || {
            let (succeeded, said) = self.try_run(script);
            last.0.clone_from(&said);
            succeeded.then_some(said)
        })
    }

    /// Runs a script as the user `admin`, without a terminal. Returns whether it succeeded, and its output.
    pub fn try_run(&self, script: &str) -> (bool, String) {
        let login = self.login();
        let mut command = Command::new(&login[0]);
        command.args(&login[1..]).args(["--command", &format!("exec 2>&1; set -euo pipefail\n{script}")]);
        let mut child = command.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::null()).spawn().unwrap();
        // apt asks whether to go on.
        let _ = child.stdin.take().unwrap().write_all(b"y\n");
        let output = child.wait_with_output().unwrap();
        (output.status.success(), String::from_utf8_lossy(&output.stdout).into_owned())
    }

    /// Copies a file or a directory into the home of `admin`.
    pub fn bring(&self, file: &Path) {
        let home = self.path("/home/admin");
        let copy = home.join(file.file_name().unwrap());
        run("cp", &["-rT", file.to_str().unwrap(), copy.to_str().unwrap()]);
        run("chown", &["-R", &home.metadata().unwrap().uid().to_string(), copy.to_str().unwrap()]);
    }

    /// Where the test finds a file of the machine's disk, also while the machine is off.
    pub fn path(&self, absolute: &str) -> PathBuf {
        format!("/proc/{}/root{}/memory/root{absolute}", self.disk.child.id(), self.dir.display()).into()
    }

    /// Stops Posthouse and keepalived for a while, as a snapshot or a live migration stops a virtual machine.
    pub fn pause(&self, time: Duration) {
        let units = "posthouse-node posthouse-front keepalived";
        let secs = time.as_secs();
        self.run(&format!(
            "sudo systemctl kill --signal STOP {units}; sleep {secs}; sudo systemctl kill --signal CONT {units}"
        ));
    }

    pub fn is_on(&self) -> bool {
        self.init.is_some()
    }

    /// The command that starts a shell of `admin`.
    pub(super) fn login(&self) -> Vec<String> {
        let init = self.init.expect("the machine is on").as_raw_nonzero();
        let command = format!(
            "nsenter --target {init} --mount --uts --ipc --net --pid --cgroup --root --wd \
             env --ignore-environment TERM=dumb /usr/sbin/runuser --login admin"
        );
        command.split(' ').map(str::to_owned).collect()
    }

    /// Makes the disk, in memory: on a common disk, a package that one machine installs would delay the syncs of all
    /// nodes at once. Its size limits the space that a node reserves.
    pub(super) fn create(image: &Path, dir: &Path, name: &str, address: &str, netns: &str) -> Self {
        let dir = dir.join(name);
        std::fs::create_dir_all(dir.join("memory")).unwrap();
        let mount = "set -e; mount -t tmpfs -o size=2560m tmpfs \"$1/memory\"; cd \"$1/memory\"; \
                     mkdir changes work root; \
                     mount -t overlay overlay -o \"lowerdir=$0,upperdir=$PWD/changes,workdir=$PWD/work\" root; \
                     exec sleep infinity";
        let args = ["--mount", "sh", "-c", mount, image.to_str().unwrap(), dir.to_str().unwrap()].map(str::to_owned);
        let disk = Proc::start_in(Some(netns), "disk", &dir, Path::new("unshare"), &args);
        let machine = Self {
            name: name.into(),
            address: address.into(),
            init: None,
            container: None,
            group: None,
            disk,
            dir,
            netns: netns.into(),
        };
        until(SOON, "the disk is mounted", || machine.path("/etc").exists().then_some(()));

        let name_servers = NAME_SERVERS.map(|(_, address)| format!("nameserver {address}\n")).concat();
        for (file, text) in [
            ("/etc/hostname", format!("{name}\n")),
            ("/etc/hosts", format!("127.0.0.1 localhost\n127.0.1.1 {name}.corp.example {name}\n")),
            ("/etc/resolv.conf", format!("search corp.example\n{name_servers}")),
        ] {
            std::fs::write(machine.path(file), text).unwrap();
        }
        machine
    }

    /// Removes the addresses and firewall rules of the last boot.
    pub(super) fn reset_network(&self) {
        assert!(!self.is_on(), "{} is on", self.name);
        run("ip", &["-n", &self.netns, "-4", "addr", "flush", "dev", INTERFACE]);
        run("ip", &["netns", "exec", &self.netns, "nft", "flush ruleset"]);
        add_address(&self.netns, &self.address);
        run("ip", &["-n", &self.netns, "route", "replace", "default", "via", MAIL_SERVER]);
    }

    /// Returns the first process, when logins work. Services may still be starting.
    pub(super) fn boot(&mut self, data_disk: Option<&PathBuf>) -> Pid {
        let data = data_disk.map(|mount| format!("--bind={}:/var/lib/posthouse", mount.display())).unwrap_or_default();
        let enter = self.group.insert(ControlGroup::create(&self.netns)).enter();
        let script = format!(
            "{enter}exec nsenter --target {} --mount systemd-nspawn --quiet --register=no --keep-unit --console=pipe \
             --resolv-conf=off --capability=CAP_NET_ADMIN --network-namespace-path=/run/netns/$0 --machine=$0 \
             --directory=\"$1/memory/root\" {data} --boot",
            self.disk.child.id()
        );
        let args = ["-ec", &script, &self.netns, self.dir.to_str().unwrap()].map(str::to_owned);
        let pid = self.container.insert(Proc::start(&self.name, &self.dir, Path::new("sh"), &args)).child.id();
        let init = until(SOON, "systemd runs", || {
            let children = std::fs::read_to_string(format!("/proc/{pid}/task/{pid}/children")).ok()?;
            let child = children.split(' ').next()?.parse().ok()?;
            let program = std::fs::read_to_string(format!("/proc/{child}/comm")).ok()?;
            if program == "systemd\n" { Pid::from_raw(child) } else { None }
        });
        self.init = Some(init);
        self.until("systemctl is-active systemd-user-sessions");
        init
    }

    /// The messages of all boots, also while the machine is off.
    fn journal(&self) -> String {
        let mut command = Command::new("nsenter");
        command.args(["--target", &self.disk.child.id().to_string(), "--mount", "journalctl", "--output=cat"]);
        let output = command.arg("--directory").arg(self.dir.join("memory/root/var/log/journal")).output().unwrap();
        assert!(!output.stdout.is_empty() || std::thread::panicking(), "{} has no journal: {output:?}", self.name);
        String::from_utf8_lossy(&output.stdout).into_owned()
    }

    pub(super) fn shut_down(&mut self) {
        self.try_run("sudo systemctl poweroff");
        let container = self.container.as_mut().unwrap();
        until(SOON, "the machine is off", || container.child.try_wait().unwrap());
        self.init = None;
    }

    pub(super) fn power_off(&mut self) {
        let container = self.container.take();
        if let Some((init, mut container)) = self.init.take().zip(container) {
            // The kernel ends all others with it.
            _ = kill_process(init, Signal::KILL);
            _ = container.child.wait();
        }
        self.group = None;
    }
}

impl Drop for Machine {
    fn drop(&mut self) {
        self.power_off();
        let journal = self.journal();
        if std::thread::panicking()
            && let Some(kept) = logs_of_test()
        {
            _ = std::fs::write(kept.join(format!("{}.journal", self.name)), &journal);
        }
        demand_no_panic(&self.name, &journal);
    }
}
