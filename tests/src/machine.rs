//! Debian machines with a systemd of their own, for packages and units: containers that boot a copy of the directory of
//! `tests/machine.sh`, each in a network namespace of [`Lab`].

use std::io::Write;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::time::Duration;

use rustix::process::{Pid, Signal, kill_process};

use crate::cluster::Proc;
use crate::faults::netns::{INTERFACE, Lab, run};
use crate::wait::until;

/// The variable with the directory that `tests/machine.sh` prints.
pub const DIRECTORY: &str = "POSTHOUSE_MACHINE";
const BOOT: Duration = Duration::from_secs(60);

/// The mail server of docs/install.md, which is also the way to the printers.
pub const MAIL_SERVER: &str = "10.20.0.5";

/// Boots the three machines of docs/install.md. The host `office` has the printers and the mail server.
pub fn boot_site(directory: &Path, dir: &Path) -> (Lab, Vec<Machine>) {
    let mut lab = Lab::new();
    let address = |netns: &str, address: &str| {
        run("ip", &["-n", netns, "addr", "add", &format!("{address}/24"), "dev", INTERFACE]);
    };
    let office = lab.host("office", &[]);
    address(&office, MAIL_SERVER);
    // The devices of `Tally` are in the second range.
    lab.owns("office", "10.20.31.0/24");
    lab.owns("office", "10.98.31.0/24");
    let hosts = format!("{MAIL_SERVER} mail.corp.example packages.corp.example\n");
    let machines = (1..=3).map(|number| {
        let name = format!("n{number}");
        let netns = lab.host(&name, &[]);
        address(&netns, &format!("10.20.0.1{number}"));
        run("ip", &["-n", &netns, "route", "add", "default", "via", MAIL_SERVER]);
        Machine::boot(directory, dir, &name, &netns, &hosts)
    });
    let machines = machines.collect();
    (lab, machines)
}

/// A machine that loses its power on drop.
pub struct Machine {
    pub name: String,
    /// Its first process, by the number that it has outside.
    init: Pid,
    _container: Proc,
}

impl Machine {
    /// Boots a copy of `directory` in a network namespace, with these lines in `/etc/hosts`. Its changes are kept in
    /// memory, and its log in `dir`.
    #[track_caller]
    pub fn boot(directory: &Path, dir: &Path, name: &str, netns: &str, hosts: &str) -> Self {
        let own = dir.join(name);
        std::fs::create_dir_all(own.join("etc")).unwrap();
        std::fs::write(own.join("etc/hostname"), format!("{name}\n")).unwrap();
        std::fs::write(own.join("etc/hosts"), format!("127.0.0.1 localhost\n127.0.1.1 {name}\n{hosts}")).unwrap();
        // No name server is in reach, and apt would wait for an SRV record before each download.
        std::fs::write(own.join("etc/resolv.conf"), "nameserver 127.0.0.1\n").unwrap();
        // The mounts belong to the container's own namespace, so they end with it, even if the test is killed. On a
        // common disk, a package that one machine installs would delay the syncs of all nodes at once. Debian's
        // package server is out of reach, and no test needs an index of the manual pages.
        let mount_and_boot = "set -e; m=$2/memory; mkdir \"$m\"; mount -t tmpfs tmpfs \"$m\"; cd \"$m\"; \
                              mkdir changes work root; cp -r ../etc changes; \
                              mount -t overlay overlay -o \"lowerdir=$1,upperdir=$m/changes,workdir=$m/work\" root; \
                              : >root/etc/apt/sources.list; rm root/var/lib/man-db/auto-update; \
                              exec systemd-nspawn --quiet --register=no --keep-unit --console=pipe --resolv-conf=off \
                              --capability=CAP_NET_ADMIN --network-namespace-path=\"$3\" --machine=\"$4\" \
                              --directory=\"$m/root\" --boot";
        let ([image, own], network) =
            ([directory, &own].map(|path| path.display().to_string()), format!("/run/netns/{netns}"));
        let args = ["--mount", "sh", "-c", mount_and_boot, "sh", &image, &own, &network, name].map(str::to_owned);
        let container = Proc::start(name, dir, Path::new("unshare"), &args);
        let init = until(BOOT, &format!("{name} has booted"), || {
            let pid = container.pid().as_raw_nonzero();
            let children = std::fs::read_to_string(format!("/proc/{pid}/task/{pid}/children")).ok()?;
            let init = Pid::from_raw(children.split(' ').next()?.parse().ok()?)?;
            let (_, state) = enter(init, "systemctl is-system-running");
            ["running", "degraded"].contains(&state.trim()).then_some(init)
        });
        Self { name: name.to_owned(), init, _container: container }
    }

    /// Runs a script as the user `admin`. Returns its output, or panics with it.
    #[track_caller]
    pub fn run(&self, script: &str) -> String {
        let (succeeded, said) = self.try_run(script);
        assert!(succeeded, "{}: {script}\n{said}", self.name);
        said
    }

    /// Runs a script as the user `admin`. Returns whether it succeeded, and its output.
    pub fn try_run(&self, script: &str) -> (bool, String) {
        enter(self.init, script)
    }

    /// Copies a file into the directory of the user `admin`.
    pub fn bring(&self, file: &Path) {
        let home = PathBuf::from(format!("/proc/{}/root/home/admin", self.init.as_raw_nonzero()));
        let (copy, owner) = (home.join(file.file_name().unwrap()), home.metadata().unwrap().uid());
        std::fs::copy(file, &copy).unwrap();
        std::os::unix::fs::chown(copy, Some(owner), None).unwrap();
    }
}

impl Drop for Machine {
    fn drop(&mut self) {
        // The kernel ends all others with it.
        let _ = kill_process(self.init, Signal::KILL);
    }
}

fn enter(init: Pid, script: &str) -> (bool, String) {
    let script = format!("exec 2>&1; set -euo pipefail\n{script}");
    let mut command = Command::new("nsenter");
    command.args(["--target", &init.as_raw_nonzero().to_string(), "--mount", "--uts", "--ipc", "--net", "--pid"]);
    command.args(["--cgroup", "--root", "--wd", "env", "--ignore-environment", "TERM=dumb"]);
    command.args(["/usr/sbin/runuser", "--login", "--command", &script, "admin"]);
    let mut child = command.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::null()).spawn().unwrap();
    // apt asks whether to go on.
    let _ = child.stdin.take().unwrap().write_all(b"y\n");
    let output = child.wait_with_output().unwrap();
    (output.status.success(), String::from_utf8_lossy(&output.stdout).into_owned())
}
