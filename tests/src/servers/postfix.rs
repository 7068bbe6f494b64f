//! Debian's Postfix, as `tests/third_party.sh` unpacks it, with a given `main.cf` in a network namespace. It asks only
//! the name server at 127.0.0.1 of that namespace, and discards what it would deliver on the machine.

use std::fs::{self, Permissions};
use std::io::Write;
use std::net::SocketAddr;
use std::os::unix::fs::PermissionsExt;
use std::os::unix::net::UnixStream;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::UNIX_EPOCH;

use tempfile::TempDir;

use crate::clients::dialog::Dialog;
use crate::cluster::{Proc, START};
use crate::faults::netns::{inside, run};
use crate::tools::third_party;
use crate::wait::until;

/// A running Postfix.
pub struct Postfix {
    master: Proc,
    dir: TempDir,
}

impl Postfix {
    /// The program that `tests/third_party.sh` unpacks last.
    pub fn program() -> PathBuf {
        third_party("usr/sbin/postalias")
    }

    /// Starts it, as root. The files in `tables` stand for those in `/etc/postfix`.
    pub fn start(netns: &str, addr: SocketAddr, main_cf: &str, tables: &Path) -> Self {
        Self::start_under(netns, addr, main_cf, tables, &[])
    }

    /// The same with these variables, each `NAME=VALUE`, in the environment of all its processes.
    pub fn start_under(netns: &str, addr: SocketAddr, main_cf: &str, tables: &Path, variables: &[String]) -> Self {
        let variables = variables.join(" ");
        let dir = tempfile::Builder::new().prefix("posthouse-postfix-").tempdir().unwrap();
        let (path, here) = (dir.path(), dir.path().to_str().unwrap());
        fs::set_permissions(path, Permissions::from_mode(0o755)).unwrap();
        let own = |text: &str| text.replace("/etc/postfix/", &format!("{here}/"));
        let libraries = third_party("usr/lib/postfix").display().to_string();
        let fixed = FIXED.replace("DIR", here).replace("LIBRARIES", &libraries).replace("VARIABLES", &variables);
        fs::write(path.join("main.cf"), format!("{USUAL}{}\n{fixed}", own(main_cf))).unwrap();
        let local = if tables.join("aliases").exists() { "- n n - - local" } else { "- - n - - discard" };
        let services = format!("{addr} inet n - n - - smtpd\nlocal unix {local}\n{SERVICES}");
        fs::write(path.join("master.cf"), services).unwrap();
        // Postfix waits for a second before it reads a file that has just been changed.
        fs::File::open(path.join("main.cf")).unwrap().set_modified(UNIX_EPOCH).unwrap();
        fs::write(path.join("resolv.conf"), "nameserver 127.0.0.1\n").unwrap();
        for folder in FOLDERS {
            fs::create_dir_all(path.join(folder)).unwrap();
        }
        run("chown", &["-R", "daemon", &format!("{here}/queue"), &format!("{here}/data")]);
        for table in fs::read_dir(tables).unwrap().map(Result::unwrap) {
            let (name, copy) = (table.file_name().into_string().unwrap(), path.join(table.file_name()));
            fs::write(&copy, own(&fs::read_to_string(table.path()).unwrap())).unwrap();
            if main_cf.contains(&format!("hash:/etc/postfix/{name}")) {
                tool(
                    path,
                    if name == "aliases" { "postalias" } else { "postmap" },
                    &[&format!("hash:{}", copy.display())],
                );
            }
        }
        // As systemd sets it. With the 10 lines of a new namespace, all of Postfix blocks while its logger is not running.
        inside(Some(netns), || fs::write("/proc/sys/net/unix/max_dgram_qlen", "512")).unwrap();
        // The mount is seen by Postfix alone.
        let script = r#"mount --bind "$1/resolv.conf" /etc/resolv.conf && exec env LD_LIBRARY_PATH="$2" $3 "$2/sbin/master" -c "$1""#;
        let args = ["--mount", "sh", "-c", script, "sh", here, &libraries, &variables].map(str::to_owned);
        let postfix = Self { master: Proc::start_in(Some(netns), "postfix", path, Path::new("unshare"), &args), dir };
        until(START, "Postfix greets", || {
            let log = postfix.log();
            assert!(!log.contains("fatal:"), "{log}");
            inside(Some(netns), || Dialog::connect(addr.ip(), addr).ok()?.reply().ok())
        });
        postfix
    }

    /// The output of `postconf`.
    pub fn postconf(&self, args: &[&str]) -> String {
        tool(self.dir.path(), "postconf", args)
    }

    /// Waits until each message has been delivered, returned or deferred.
    pub fn wait_until_idle(&self) {
        until(START, "Postfix has tried every message", || self.is_idle().then_some(()));
    }

    fn is_idle(&self) -> bool {
        let is_empty = |queue: &str| fs::read_dir(self.dir.path().join("queue").join(queue)).unwrap().next().is_none();
        // In the order in which a message passes them. A local alias makes a new message before the old message leaves
        // the queue.
        ["incoming", "active", "incoming", "active"].into_iter().all(is_empty)
    }

    /// Waits until it has tried the messages that are due at `now`, its own time. Returns whether messages are left.
    pub fn try_due_messages(&self, now: jiff::Timestamp) -> bool {
        let queue = self.dir.path().join("queue");
        until(START, "Postfix has tried the deferred messages", || {
            // As its timer does, which looks at the clock only when the queue manager wakes up.
            UnixStream::connect(queue.join("public/qmgr")).unwrap().write_all(b"D").unwrap();
            self.wait_until_idle();
            // A deferred message has the time of its next attempt.
            let times = run(
                "find",
                &[queue.join("deferred").to_str().unwrap(), "-ignore_readdir_race", "-type", "f", "-printf", "%Ts\n"],
            );
            let is_due = times.lines().any(|time| time.parse::<i64>().unwrap() <= now.as_second());
            (!is_due && self.is_idle()).then_some(!times.trim().is_empty())
        })
    }

    pub fn log(&self) -> String {
        self.master.log_text() + &fs::read_to_string(self.dir.path().join("maillog")).unwrap_or_default()
    }
}

impl Drop for Postfix {
    fn drop(&mut self) {
        if std::thread::panicking() {
            eprintln!("---- the log of Postfix\n{}", self.log());
        }
        // The master ends its services.
        if self.master.child.try_wait().is_ok_and(|status| status.is_none()) {
            self.master.terminate();
        }
    }
}

fn tool(config: &Path, name: &str, args: &[&str]) -> String {
    let mut command = Command::new(third_party("usr/sbin").join(name));
    let output =
        command.env("LD_LIBRARY_PATH", third_party("usr/lib/postfix")).arg("-c").arg(config).args(args).output();
    let output = output.unwrap();
    assert!(output.status.success(), "{name}: {}", String::from_utf8_lossy(&output.stderr));
    String::from_utf8(output.stdout).unwrap()
}

/// In place of what Postfix would take from the machine, and the restrictions that Debian's installer writes: without a
/// `compatibility_level`, Postfix 3.7 has none and does not run. The given `main.cf` overrides it.
const USUAL: &str = "\
myhostname = relay1.corp.example
alias_maps =
local_recipient_maps =
smtpd_relay_restrictions = permit_mynetworks permit_sasl_authenticated defer_unauth_destination
";

/// Where its files are, and no pauses. Logins need no TLS, because the next hops of a test have none.
const FIXED: &str = "\
queue_directory = DIR/queue
data_directory = DIR/data
meta_directory = DIR
maillog_file = DIR/maillog
maillog_file_prefixes = DIR
daemon_directory = LIBRARIES/sbin
shlib_directory = LIBRARIES
import_environment = MAIL_CONFIG LD_LIBRARY_PATH=LIBRARIES VARIABLES
mail_owner = daemon
setgid_group = mail
inet_protocols = ipv4
smtpd_peername_lookup = no
smtpd_error_sleep_time = 0
smtpd_hard_error_limit = 1000
in_flow_delay = 0
smtp_sasl_security_options = noanonymous
mailbox_transport = discard
";

const FOLDERS: [&str; 12] = [
    "data",
    "queue/active",
    "queue/bounce",
    "queue/defer",
    "queue/deferred",
    "queue/flush",
    "queue/hold",
    "queue/incoming",
    "queue/pid",
    "queue/private",
    "queue/public",
    "queue/trace",
];

const SERVICES: &str = "\
cleanup unix n - n - 0 cleanup
qmgr unix n - n 300 1 qmgr
rewrite unix - - n - - trivial-rewrite
bounce unix - - n - 0 bounce
defer unix - - n - 0 bounce
trace unix - - n - 0 bounce
flush unix n - n - 0 flush
proxymap unix - - n - - proxymap
anvil unix - - n - 1 anvil
scache unix - - n - 1 scache
tlsmgr unix - - n - 1 tlsmgr
postlog unix-dgram n - n - 1 postlogd
smtp unix - - n - - smtp
relay unix - - n - - smtp
error unix - - n - - error
retry unix - - n - - error
discard unix - - n - - discard
virtual unix - - n - - discard
";
