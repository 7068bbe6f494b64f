//! Installs and upgrades Posthouse as the manual says, on Debian machines that have nothing but the apt repository
//! of a release: the test runs the commands of docs/install.md and docs/upgrading.md.
#![allow(clippy::unwrap_used, clippy::expect_used)]

use std::collections::BTreeSet;
use std::net::{Ipv4Addr, SocketAddr};
use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::atomic::AtomicBool;
use std::time::{Duration, Instant};

use posthouse_tests::clients::never_retry::{Failed, OnDrop, Tally};
use posthouse_tests::faults::netns::{Lab, inside, run};
use posthouse_tests::machine::{DIRECTORY, MAIL_SERVER, Machine, boot_site};
use posthouse_tests::needs::skip;
use posthouse_tests::packages::{packages_in, repack};
use posthouse_tests::{Ability, Device, Outcome, Proc, binary, needs, repository, until};
use regex::Regex;
use tempfile::TempDir;

use super::release::{NEWER, Releases, VERSION, assert_installed};
use crate::console::site::blocks;

#[path = "../../../../deploy/commit.rs"]
#[allow(dead_code)]
mod commit;

const SOON: Duration = Duration::from_secs(120);
/// The shared address of docs/install.md.
const SHARED: Ipv4Addr = Ipv4Addr::new(10, 20, 0, 25);
const PRINTER: &str = "10.20.31.7";

#[test]
#[ignore = "extended: boots machines"]
fn the_manual_leads_from_packages_to_a_printer_that_relays() {
    needs!(Ability::Networks, "apt-ftparchive", "git", "gpg");
    let Some(directory) = std::env::var_os(DIRECTORY).filter(|directory| !directory.is_empty()) else {
        return skip(&format!("needs a machine to boot: {DIRECTORY}=$(tests/machine.sh)"));
    };
    let began = Instant::now();
    let step = |what: &str| println!("{:>5.1} s: {what}", began.elapsed().as_secs_f64());
    let dir = tempfile::tempdir().unwrap();
    let releases = Releases::prepare(dir.path());
    releases.bad_input_is_refused();
    step("bad input was refused");
    let release = releases.make();
    let packages = packages_in(&release);
    step("the release is made");
    let check = |script: &str| {
        let path = repository().join("tests").join(script);
        let [path, machine, release] = [&path, Path::new(&directory), &release].map(|path| path.to_str().unwrap());
        println!("{}", run("unshare", &["--mount", path, machine, release]));
        step(script);
    };
    let mut site = Site::boot(Path::new(&directory), dir, &releases);
    step("three machines have booted");
    // These checks end before the load begins.
    std::thread::scope(|scope| {
        scope.spawn(|| check("image.sh"));
        scope.spawn(|| {
            releases.files_are_complete(&install_block("SHA256SUMS"));
            lintian_is_content(&packages);
            step("files and packages are checked");
            check("rpm.sh");
        });
        let secrets = install_block("openssl rand");
        assert!(Command::new("sh").args(["-c", &secrets]).current_dir(site.dir.path()).status().unwrap().success());
        let done = site.follow("install.md", &[0, 1, 2]);
        assert!(done >= 8, "only {done} blocks of commands were found");
        step("docs/install.md was followed");
        releases.make_newer(&packages);
        releases.signed_releases_cannot_change();
        releases.apt_refuses_altered_files(site.machine(0));
        step("altered files were refused");
    });
    site.a_printer_relays();
    site.the_console_shows_the_printer();
    site.examples_and_pages_are_there();
    site.services_are_confined();
    site.a_reload_logs_no_problem();
    step("a printer relays, and a front was reloaded");
    site.an_upgrade_refuses_no_client();
    step("docs/upgrading.md was followed under load");
    site.a_machine_goes_back();
    step("the older version was installed again");
    site.the_address_survives_its_machine();
    step("a machine was lost");
    site.purged_packages_leave_accepted_mail();
    step("packages were purged and installed again");
}

/// The block of commands in docs/install.md that has this text.
fn install_block(text: &str) -> String {
    blocks("docs/install.md", "sh").into_iter().find(|block| block.contains(text)).unwrap()
}

/// Without the programs: their size makes it take half a minute, and it finds nothing in them.
fn lintian_is_content(packages: &[PathBuf]) {
    let into = tempfile::tempdir().unwrap();
    let change = "for program in usr/bin/*; do cp /bin/true \"$program\"; done; \
                  find usr lib -type f 2>/dev/null | sort | xargs md5sum >DEBIAN/md5sums";
    packages.iter().for_each(|package| repack(package, into.path(), change, "xz"));
    let mut command = Command::new("lintian");
    // For uploads to Debian's archive.
    command.args(["--allow-root", "--fail-on", "error,warning", "--suppress-tags", "initial-upload-closes-no-bugs"]);
    let output = command.args(packages_in(into.path())).output().expect("lintian; tests/run.sh installs it");
    let said = String::from_utf8_lossy(&output.stdout);
    assert!(output.status.success() && said.trim().is_empty(), "{said}");
}

/// The commands of a page, each with the machines that the text before it names. Others are for no machine of the
/// cluster.
fn steps(page: &str) -> Vec<(Vec<usize>, String)> {
    let text = std::fs::read_to_string(repository().join("docs").join(page)).unwrap();
    let block = Regex::new(r"(?ms)^ *```sh\n(.*?)^ *```$").unwrap();
    let place = Regex::new(r"[Oo]n (each machine|n1)\b").unwrap();
    let found = block.captures_iter(&text).filter_map(|found| {
        let before = text[..found.get(0).unwrap().start()].trim_end().rsplit("\n\n").next().unwrap();
        let machines = match &place.captures_iter(before).last()?[1] {
            "n1" => vec![0],
            _ => vec![0, 1, 2],
        };
        Some((machines, found[1].to_owned()))
    });
    found.collect()
}

/// Three machines, and the office with its printers and mail server.
struct Site {
    machines: Vec<Option<Machine>>,
    /// What each machine's administrator has typed as its name and address.
    own: [String; 3],
    mail_server: Option<Proc>,
    _web_server: Proc,
    lab: Lab,
    dir: TempDir,
}

impl Site {
    fn boot(directory: &Path, dir: TempDir, releases: &Releases) -> Self {
        let (lab, machines) = boot_site(directory, dir.path());
        let _web_server = releases.serve(&lab.netns("office"), &machines);
        let machines = machines.into_iter().map(Some).collect();
        let mut site = Self { machines, own: Default::default(), mail_server: None, _web_server, lab, dir };
        site.start_mail_server();
        site
    }

    fn start_mail_server(&mut self) {
        let (maildir, listen) = (self.dir.path().join("maildir"), format!("{MAIL_SERVER}:25"));
        let args = ["sink", "--listen", &listen, "--maildir", maildir.to_str().unwrap()].map(str::to_owned);
        let netns = self.lab.netns("office");
        let server = Proc::start_in(Some(&netns), "mail-server", self.dir.path(), &binary("posthouse"), &args);
        self.mail_server = Some(server);
        let listen: SocketAddr = listen.parse().unwrap();
        until(SOON, "the mail server listens", || {
            inside(Some(&netns), || std::net::TcpStream::connect(listen).ok()).map(drop)
        });
    }

    fn machine(&self, index: usize) -> &Machine {
        self.machines[index].as_ref().unwrap()
    }

    /// Runs the commands of a page, on the machines in this order. Returns the number of its blocks.
    fn follow(&mut self, page: &str, order: &[usize]) -> usize {
        let steps = steps(page);
        for (machines, script) in &steps {
            for index in order.iter().filter(|index| machines.contains(index)) {
                self.type_in(*index, script);
            }
        }
        steps.len()
    }

    fn type_in(&mut self, index: usize, script: &str) {
        let mut script = script.to_owned();
        let example = "name=n1 address=10.20.0.11\n";
        if let Some(rest) = script.strip_prefix(example) {
            self.own[index] =
                example.replace("n1", &format!("n{}", index + 1)).replace(".11", &format!(".1{}", index + 1));
            script = rest.to_owned();
        }
        // Administrators look again until the cluster is healthy.
        let at = script.find("sudo posthousectl status").unwrap_or(script.len());
        let (change, look) = script.split_at(at);
        if change.contains("virtual_addresses=") {
            until(SOON, "three fronts are ready", || {
                let listed = self.machine(index).try_run("sudo posthousectl front list -o json").1;
                let listed: serde_json::Value = serde_json::from_str(&listed).ok()?;
                let ready = listed["fronts"].as_array()?.iter().filter(|front| front["report"]["ready"] == true);
                (ready.count() == 3).then_some(())
            });
        }
        if change.contains("node.secret") {
            ["node.secret", "front.secret"]
                .iter()
                .for_each(|name| self.machine(index).bring(&self.dir.path().join(name)));
        }
        self.machine(index).run(&format!("{}{change}", self.own[index]));
        if !look.is_empty() {
            let mut last = String::new();
            until(SOON, "the cluster is healthy", || {
                let (succeeded, said) = self.machine(index).try_run(look);
                last = said;
                succeeded.then_some(())
            });
            println!("{last}");
        }
    }

    /// Sends from the printer of the page to the shared address.
    fn scan(&self, id: &str) -> Outcome {
        self.lab.at("office", || Device::new(PRINTER, SocketAddr::new(SHARED.into(), 25)).send(id, "a@partner.example"))
    }

    /// The ids of all messages at the mail server.
    fn arrived(&self) -> BTreeSet<String> {
        let Ok(entries) = std::fs::read_dir(self.dir.path().join("maildir/new")) else { return BTreeSet::new() };
        let messages = entries.flatten().filter_map(|entry| std::fs::read_to_string(entry.path()).ok());
        let id = |message: String| {
            let found =
                message.lines().find_map(|line| line.strip_prefix("Message-ID: <")?.strip_suffix("@device.example>"));
            found.map(str::to_owned)
        };
        messages.filter_map(id).collect()
    }

    fn a_printer_relays(&self) {
        let outcome = self.scan("first");
        assert!(matches!(outcome, Outcome::Promised(_)), "{outcome:?}");
        until(SOON, "the page arrives", || self.arrived().contains("first").then_some(()));
        let trace = self.machine(0).run(&format!("sudo posthousectl message trace --client-ip {PRINTER}"));
        assert!(trace.contains("a@partner.example"), "{trace}");
    }

    /// The files that the manual names are in the packages.
    fn the_console_shows_the_printer(&self) {
        let page = self.machine(0).run(&format!(
            r#"link=$(sudo posthousectl console --user anna)
               sudo curl -fsSL --cacert /var/lib/posthouse/ca.crt --cookie '' -H 'Origin: https://{SHARED}:8443' \
                   --data-urlencode "link=$link" --data-urlencode 'next=/devices?state=all' "${{link%#*}}""#
        ));
        assert!(page.contains(PRINTER), "{page}");
    }

    fn examples_and_pages_are_there(&self) {
        self.machine(0).run(
            "cd /usr/share/doc/posthouse/examples
             ls node.toml front.toml monitoring/{alerts.yml,prometheus.yml,grafana-dashboard.json}
             ls /usr/share/{bash-completion/completions/,zsh/vendor-completions/_}posthouse{,ctl}
             ls /usr/share/licenses/posthouse{,ctl}/components.txt
             ls /etc/needrestart/conf.d/posthouse.conf
             man --where posthouse posthousectl posthousectl-connector-create",
        );
    }

    /// systemd-analyze counts what a service could still do: 20 is an exposure of 2.0.
    fn services_are_confined(&self) {
        for unit in ["posthouse-node", "posthouse-front"] {
            let said = self
                .machine(0)
                .run(&format!("sudo systemd-analyze security --threshold=20 {unit}.service | tail -n 1"));
            println!("{}", said.trim());
        }
    }

    /// The main process of the front, and its program.
    fn front_process(&self, index: usize) -> String {
        self.machine(index)
            .run("pid=$(systemctl show -P MainPID posthouse-front); echo $pid $(sudo readlink /proc/$pid/exe)")
    }

    /// Also drains it, which needs a filter on its sockets.
    fn a_reload_logs_no_problem(&self) {
        let (machine, before) = (self.machine(0), self.front_process(0));
        machine.run("sudo journalctl --sync; date '+%F %T.%6N' >since; sudo systemctl reload posthouse-front");
        until(SOON, "another process serves", || (self.front_process(0) != before).then_some(()));
        machine.run("sudo posthousectl front drain front-n1");
        until(SOON, "it releases the address", || {
            machine.try_run("! curl --fail --silent http://127.0.0.1:9190/readyz").0.then_some(())
        });
        machine.run("sudo posthousectl front resume front-n1");
        let log =
            machine.run("sudo journalctl --sync; sudo journalctl -o cat -u posthouse-front --since \"$(cat since)\"");
        let has_level = |line: &&str| line.contains("\"level\":\"ERROR\"") || line.contains("\"level\":\"WARN\"");
        // The test's own machine allows fewer open files than the unit asks for.
        let problems: Vec<_> =
            log.lines().filter(has_level).filter(|line| !line.contains("the limit of open files")).collect();
        assert!(log.contains("listening for devices") && problems.is_empty(), "{problems:#?}");
    }

    fn an_upgrade_refuses_no_client(&mut self) {
        self.machine(0).run("sudo posthousectl allowlist add printers 10.98.31.0/24");
        let status = self.machine(0).run("sudo posthousectl cluster status -o json");
        let status: serde_json::Value = serde_json::from_str(&status).unwrap();
        let leader = ["n1", "n2", "n3"].iter().position(|name| status["leader"] == *name).unwrap();
        let before: Vec<_> = (0..3).map(|index| self.front_process(index)).collect();
        posthouse_tests::stalls::watch();
        let (tally, stop, office) = (Tally::default(), AtomicBool::new(false), self.lab.netns("office"));
        std::thread::scope(|scope| {
            let _stop = OnDrop(&stop);
            scope.spawn(|| inside(Some(&office), || tally.storm(6, SocketAddr::new(SHARED.into(), 25), &stop)));
            let done = self.follow("upgrading.md", &[(leader + 1) % 3, (leader + 2) % 3, leader]);
            assert_eq!(done, 1);
        });
        for (index, before) in before.iter().enumerate() {
            assert_installed(self.machine(index), NEWER);
            let now = self.front_process(index);
            assert!(now != *before && now.trim().ends_with("/usr/bin/posthouse"), "{before} {now}");
        }
        let failed = tally.failed.into_inner().unwrap();
        let tried = tally.tried.into_inner();
        for message in &failed {
            println!("{} on \"{}\": {:?}", message.id, message.node, message.outcome);
        }
        for machine in self.machines.iter().flatten().filter(|_| !failed.is_empty()) {
            let log = "sudo journalctl -o short-precise -u keepalived -u posthouse-front";
            println!("{}", machine.run(&format!("{log} | grep -v 'backend up' | tail -n 80")));
        }
        // During a pause of the test machine the address may move by itself, without a drain of the sessions.
        let is_excused = |message: &Failed| matches!(message.outcome, Outcome::Broken(_)) && message.was_disturbed();
        assert!(failed.iter().all(is_excused) && tried > 50, "{} of {tried} messages were not accepted", failed.len());
        let promised: BTreeSet<_> = tally.taken.into_inner().unwrap().into_keys().collect();
        self.all_arrive(&promised);
        println!("UPGRADE of three machines: messages {tried}, refused 0, lost 0, cut by pauses {}", failed.len());
    }

    fn a_machine_goes_back(&self) {
        let example = Regex::new(r"=[0-9.]+-1").unwrap();
        self.machine(0).run(&example.replace_all(&install_block("posthouse="), format!("={VERSION}-1")));
        assert_installed(self.machine(0), VERSION);
    }

    #[track_caller]
    fn all_arrive(&self, promised: &BTreeSet<String>) {
        until(SOON, "all accepted messages arrive", || {
            let is_complete = promised.is_subset(&self.arrived());
            if !is_complete {
                // Do not wait for the next attempt, a minute later.
                self.machines.iter().flatten().for_each(|machine| {
                    machine.try_run("sudo posthousectl queue retry --all");
                });
            }
            is_complete.then_some(())
        });
    }

    /// The machine that has the shared address.
    fn holder(&self) -> usize {
        let has = |index: &usize| self.machines[*index].is_some() && self.lab.has(&format!("n{}", index + 1), SHARED);
        until(SOON, "a machine has the address", || (0..3).find(has))
    }

    fn the_address_survives_its_machine(&mut self) {
        let holder = self.holder();
        self.lab.cable(&format!("n{}", holder + 1), false);
        self.machines[holder] = None;
        let began = Instant::now();
        until(SOON, "the address answers again", || {
            matches!(self.scan("survivor"), Outcome::Promised(_)).then_some(())
        });
        println!("GAP after the loss of a machine: {} ms", began.elapsed().as_millis());
        self.all_arrive(&BTreeSet::from(["survivor".to_owned()]));
    }

    fn purged_packages_leave_accepted_mail(&mut self) {
        let holder = self.holder();
        let index = (0..3).find(|index| *index != holder && self.machines[*index].is_some()).unwrap();
        self.mail_server = None;
        let mut promised = BTreeSet::new();
        let list = format!("sudo posthousectl queue list --on-node n{} -o name", index + 1);
        until(SOON, "a message waits on the machine", || {
            let id = format!("waits-{}", promised.len());
            assert!(matches!(self.scan(&id), Outcome::Promised(_)));
            promised.insert(id);
            let (succeeded, waiting) = self.machine(index).try_run(&list);
            (succeeded && !waiting.trim().is_empty()).then_some(())
        });
        let said = self.machine(index).run("sudo apt purge posthouse posthousectl");
        assert!(said.contains("/var/lib/posthouse is kept"), "{said}");
        let left = self
            .machine(index)
            .run("sudo find /etc /lib /run /usr /var -xdev -name apt -prune -o -name '*posthouse*' -print | sort");
        let keepalived = "/etc/systemd/system/keepalived.service.d/posthouse.conf";
        assert_eq!(left.lines().collect::<Vec<_>>(), [keepalived, "/var/lib/posthouse"]);

        for (machines, script) in steps("install.md") {
            if machines.len() == 3 && (script.contains("apt install") || script.contains("node.toml")) {
                self.type_in(index, &script);
            }
        }
        self.start_mail_server();
        self.all_arrive(&promised);
    }
}

/// In a clone, and in an archive of it. Neither needs Git when the program is built.
#[test]
fn the_commit_is_found_in_clones_and_archives() {
    needs!("git");
    let dir = tempfile::tempdir().unwrap();
    let (clone, archive) = (dir.path().join("clone"), dir.path().join("archive"));
    std::fs::create_dir_all(clone.join("deploy")).unwrap();
    std::fs::create_dir(&archive).unwrap();
    for file in [".gitattributes", "deploy/commit.txt"] {
        std::fs::copy(repository().join(file), clone.join(file)).unwrap();
    }
    assert_eq!(commit::commit(&clone), None);
    let script = "set -e; cd \"$0\"; git init -q; git add .; \
                  git -c user.name=test -c user.email=test@example.org commit -q -m test; \
                  git archive HEAD | tar -x -C \"$1\"; git rev-parse HEAD";
    let head = run("sh", &["-c", script, clone.to_str().unwrap(), archive.to_str().unwrap()]);
    let expected = Some(head[..12].to_owned());
    assert_eq!(commit::commit(&clone), expected);
    assert_eq!(commit::commit(&archive), expected);
    run("git", &["-C", clone.to_str().unwrap(), "pack-refs", "--all"]);
    assert_eq!(commit::commit(&clone), expected, "with packed references");
}

/// `cargo install --git` builds without the flags of `.cargo/config.toml`, and shows only warnings of this script.
#[test]
fn a_release_build_has_its_commit_and_warns_of_missing_flags() {
    let dir = tempfile::tempdir().unwrap();
    let (node, script) = (repository().join("node"), dir.path().join("build"));
    let mut compiler = Command::new("rustc");
    compiler.args(["--edition", "2024", "-o"]).arg(&script).arg(node.join("build.rs"));
    compiler.env("CARGO_MANIFEST_DIR", &node).env("CARGO_PKG_VERSION", env!("CARGO_PKG_VERSION"));
    assert!(compiler.status().unwrap().success());
    let says = |profile: &str, features: &str| {
        let mut build = Command::new(&script);
        build.env_remove("POSTHOUSE_COMMIT").env("PROFILE", profile);
        build.env("CARGO_CFG_TARGET_ARCH", "x86_64").env("CARGO_CFG_TARGET_FEATURE", features);
        String::from_utf8(build.output().unwrap().stdout).unwrap()
    };
    let version = |commit: &str| format!("cargo::rustc-env=POSTHOUSE_VERSION={}{commit}\n", env!("CARGO_PKG_VERSION"));
    let ours = says("release", "fxsr,sse,sse2,sse4.2");
    assert!(!ours.contains("cargo::warning"), "{ours}");
    // Vendored sources have neither.
    let commit = commit::commit(&repository()).map(|commit| format!(" ({commit})")).unwrap_or_default();
    assert!(ours.contains(&version(&commit)), "{ours}");
    let other = says("debug", "fxsr,sse,sse2");
    assert!(other.contains("cargo::warning=built without SSE4.2") && other.contains(&version("")), "{other}");
}

/// needrestart reads the file as Perl, and takes the first pattern that matches the name of a unit.
#[test]
fn needrestart_leaves_node_and_front_alone() {
    needs!("perl");
    let list = std::fs::read_to_string(repository().join("deploy/debian/posthouse.install")).unwrap();
    let file =
        list.lines().find_map(|line| line.strip_suffix(" etc/needrestart/conf.d")).expect("it is in the package");
    let script = r#"our %nrconf; do shift // die "$@$!"; my $rules = $nrconf{override_rc};
        for my $unit (@ARGV) { print "$unit " if grep { $unit =~ /$_/ && !$rules->{$_} } keys %$rules }"#;
    let file = repository().join("deploy").join(file).display().to_string();
    let kept = run("perl", &["-e", script, &file, "posthouse-node.service", "ssh.service", "posthouse-front.service"]);
    assert_eq!(kept.trim(), "posthouse-node.service posthouse-front.service");
}
