//! Makes a release, and installs, upgrades and removes it on booted machines, with the commands of docs/install.md,
//! docs/packages.md and docs/upgrading.md.
#![allow(clippy::unwrap_used, clippy::expect_used)]

use std::collections::BTreeSet;
use std::path::PathBuf;
use std::process::Command;
use std::time::Instant;

use posthouse_tests::clients::never_retry::Failed;
use posthouse_tests::faults::netns::run;
use posthouse_tests::site::packages::{packages_in, repack, share};
use posthouse_tests::site::{PRINTER, Page, SOON, Site, VIRTUAL_IP};
use posthouse_tests::{Outcome, needs, repository, until};
use regex::Regex;

use super::release::{NEWER, Releases, VERSION, assert_installed};

#[path = "../../../../deploy/commit.rs"]
#[allow(dead_code)]
mod commit;

/// With `POSTHOUSE_TEST_FULL=1`: also the container image, the Compose file, and lintian on all manual pages.
#[test]
#[ignore = "extended: boots machines"]
fn the_manual_leads_from_packages_to_a_printer_that_relays() {
    needs!("apt-ftparchive", "git", "gpg");
    let Some(mut site) = Site::start() else { return };
    let releases = Releases::prepare(site.path());
    releases.bad_input_is_refused();
    site.step("bad input was refused");
    let release = releases.make();
    let packages = packages_in(&release);
    site.step("the release is made");
    share(&packages);
    site.use_packages(packages.clone());
    site.add_three_machines();
    let _web_server = releases.serve(&site);
    site.step("three machines have booted");

    let check = |script: &str| {
        let path = repository().join("tests").join(script);
        let [path, image, release] = [&path, &site.image, &release].map(|path| path.to_str().unwrap());
        println!("{}", run("unshare", &["--mount", path, image, release]));
        site.step(script);
    };
    // These checks end before the load begins.
    std::thread::scope(|scope| {
        if posthouse_tests::dice::is_full() {
            scope.spawn(|| check("image.sh"));
        }
        scope.spawn(|| {
            releases.files_are_complete(Page::read("packages.md").block("SHA256SUMS"));
            lintian_is_content(&packages);
            site.step("files and packages are checked");
            check("rpm.sh");
        });
        site.follow("install.md", &["n1", "n2", "n3"]);
        site.follow("packages.md", &["n1", "n2", "n3"]);
        releases.make_newer(&packages);
        releases.signed_releases_cannot_change();
        releases.apt_refuses_altered_files(site.machine("n1"));
        site.step("altered files were refused");
    });

    a_printer_relays(&site);
    the_console_shows_the_printer(&site);
    examples_and_pages_are_there(&site);
    services_are_confined(&site);
    a_reload_logs_no_problem(&site);
    site.step("a printer relays, and a front was reloaded");
    an_upgrade_refuses_no_client(&site);
    a_machine_goes_back(&site);
    site.step("the older version was installed again");
    the_address_survives_its_machine(&mut site);
    site.step("a machine was lost");
    purged_packages_leave_accepted_mail(&mut site);
    site.step("packages were purged and installed again");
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

fn a_printer_relays(site: &Site) {
    site.relays("first");
    let trace = site.machine("n1").run(&format!("sudo posthousectl message trace --client-ip {PRINTER}"));
    assert!(trace.contains("a@partner.example"), "{trace}");
}

fn the_console_shows_the_printer(site: &Site) {
    let page = site.machine("n1").run(&format!(
        r#"link=$(sudo posthousectl console --user admin)
           sudo curl -fsSL --cacert /var/lib/posthouse/ca.crt --cookie '' -H 'Origin: https://{VIRTUAL_IP}:8443' \
               --data-urlencode "link=$link" --data-urlencode 'next=/devices?state=all' "${{link%#*}}""#
    ));
    assert!(page.contains(PRINTER), "{page}");
}

/// The files that the manual names are in the packages.
fn examples_and_pages_are_there(site: &Site) {
    site.machine("n1").run(
        "cd /usr/share/doc/posthouse/examples
         ls node.toml front.toml monitoring/{alerts.yml,prometheus.yml,grafana-dashboard.json}
         ls /usr/share/{bash-completion/completions/,zsh/vendor-completions/_}posthouse{,ctl}
         ls /usr/share/licenses/posthouse{,ctl}/components.txt
         ls /usr/share/posthousectl/powershell/Posthouse/Posthouse.{psd1,psm1}
         ls /etc/needrestart/conf.d/posthouse.conf
         man --where posthouse posthousectl posthousectl-connector-create",
    );
}

/// systemd-analyze counts what a service could still do: 20 is an exposure of 2.0.
fn services_are_confined(site: &Site) {
    for unit in ["posthouse-node", "posthouse-front"] {
        let said =
            site.machine("n1").run(&format!("sudo systemd-analyze security --threshold=20 {unit}.service | tail -n 1"));
        println!("{}", said.trim());
    }
}

/// The main process of the front, and its program.
fn front_process(site: &Site, name: &str) -> String {
    site.machine(name)
        .run("pid=$(systemctl show -P MainPID posthouse-front); echo $pid $(sudo readlink /proc/$pid/exe)")
}

/// Also drains it, which needs a filter on its sockets.
fn a_reload_logs_no_problem(site: &Site) {
    let (machine, before) = (site.machine("n1"), front_process(site, "n1"));
    machine.run("sudo journalctl --sync; date '+%F %T.%6N' >since; sudo systemctl reload posthouse-front");
    until(SOON, "another process serves", || (front_process(site, "n1") != before).then_some(()));
    machine.run("sudo posthousectl front drain front-n1");
    // keepalived follows a moment later. After an earlier resume it would move the address under open sessions.
    machine.until("! curl --fail --silent http://127.0.0.1:9190/readyz");
    until(SOON, "another machine has the address", || (site.holder() != "n1").then_some(()));
    machine.run("sudo posthousectl front resume front-n1");
    let log = machine.run("sudo journalctl --sync; sudo journalctl -o cat -u posthouse-front --since \"$(cat since)\"");
    let has_level = |line: &&str| line.contains("\"level\":\"ERROR\"") || line.contains("\"level\":\"WARN\"");
    // The test's own machine allows fewer open files than the unit asks for.
    let problems: Vec<_> =
        log.lines().filter(has_level).filter(|line| !line.contains("the limit of open files")).collect();
    assert!(log.contains("listening for devices") && problems.is_empty(), "{problems:#?}");
}

fn an_upgrade_refuses_no_client(site: &Site) {
    let status = site.machine("n1").run("sudo posthousectl cluster status -o json");
    let status: serde_json::Value = serde_json::from_str(&status).unwrap();
    let mut order = ["n1", "n2", "n3"];
    order.sort_by_key(|name| status["leader"] == *name);
    let before = order.map(|name| front_process(site, name));

    let load = site.start_load(6);
    site.follow("upgrading.md", &order);
    site.machine(&site.holder()).run(Page::read("upgrading.md").inline("posthouse setup"));
    let sent = load.finish(site);

    for (name, before) in order.into_iter().zip(before) {
        assert_installed(site.machine(name), NEWER);
        let now = front_process(site, name);
        assert!(now != before && now.trim().ends_with("/usr/bin/posthouse"), "{before} {now}");
    }
    let counts = format!("accepted {}, lost 0, not accepted {}", sent.accepted, sent.failed.len());
    assert!(sent.failed.iter().all(Failed::is_cut_by_pause) && sent.accepted > 50, "{counts}");
    println!("UPGRADE of three machines: {counts}");
}

fn a_machine_goes_back(site: &Site) {
    let example = Regex::new(r"=[0-9.]+-1").unwrap();
    site.machine("n1")
        .run(&example.replace_all(Page::read("packages.md").block("posthouse="), format!("={VERSION}-1")));
    assert_installed(site.machine("n1"), VERSION);
}

fn the_address_survives_its_machine(site: &mut Site) {
    let holder = site.holder();
    site.power_off(&holder);
    let began = Instant::now();
    until(SOON, "the address answers again", || matches!(site.scan("survivor"), Outcome::Promised(_)).then_some(()));
    println!("GAP after the loss of a machine: {} ms", began.elapsed().as_millis());
    site.all_arrive(&BTreeSet::from(["survivor".to_owned()]));
}

fn purged_packages_leave_accepted_mail(site: &mut Site) {
    let holder = site.holder();
    let name = &site.machines().find(|machine| machine.name != holder).unwrap().name.clone();
    site.stop_mail_server();
    let mut promised = BTreeSet::new();
    let list = format!("sudo posthousectl queue list --on-node {name} -o name");
    until(SOON, "a message waits on the machine", || {
        let id = format!("waits-{}", promised.len());
        assert!(matches!(site.scan(&id), Outcome::Promised(_)));
        promised.insert(id);
        let (succeeded, waiting) = site.machine(name).try_run(&list);
        (succeeded && !waiting.trim().is_empty()).then_some(())
    });
    let said =
        site.machine(name).run("sudo touch /etc/posthouse/backup-passphrase; sudo apt purge posthouse posthousectl");
    assert!(said.contains("/var/lib/posthouse is kept") && said.contains("backup-passphrase is kept"), "{said}");
    site.machine(name).run("sudo rm /etc/posthouse/backup-passphrase; sudo rmdir /etc/posthouse");
    let left = site
        .machine(name)
        .run("sudo find /etc /lib /run /usr /var -xdev -name apt -prune -o -name '*posthouse*' -print | sort");
    let left: Vec<_> = left.lines().collect();
    assert_eq!(left, ["/var/lib/posthouse"]);

    site.follow("packages.md", &[name]);
    let said = site.machine(name).run(Page::read("install.md").block("--smtp-name"));
    assert!(said.contains("the data of cluster mail are still here"), "{said}");
    site.start_mail_server();
    site.all_arrive(&promised);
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
