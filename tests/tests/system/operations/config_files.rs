//! The configuration as files: moved to another cluster, written by hand, refused, pruned and rolled back.
#![allow(clippy::unwrap_used, clippy::expect_used)]

use std::collections::BTreeMap;
use std::io::{BufRead, BufReader, Write};
use std::path::{Path, PathBuf};
use std::process::{Command, Output, Stdio};
use std::time::Duration;

use posthouse_tests::cluster::{Ctl, Proc, START, free_port};
use posthouse_tests::{binary, http_get, needs, until};

/// A cluster with one node.
struct Small {
    ctl: Ctl,
    _node: Proc,
}

impl Small {
    fn start(root: &Path, name: &str) -> Self {
        let dir = root.join(name);
        std::fs::create_dir_all(&dir).unwrap();
        let address = || std::net::SocketAddr::from(([127, 0, 0, 1], free_port()));
        let http = address();
        let text = format!(
            "[node]\nname = \"{name}\"\ndata_dir = \"{d}/data\"\nsocket = \"{d}/node.sock\"\nhttp = \"{http}\"\n\
             [cluster]\nlisten = \"{}\"\n[[smtp]]\nlisten = \"{}\"\nservice_port = 25\n",
            address(),
            address(),
            d = dir.display(),
        );
        let config = dir.join("node.toml");
        std::fs::write(&config, text).unwrap();
        let args = ["node".to_owned(), "--config".to_owned(), config.display().to_string()];
        let node = Proc::start(name, &dir, &binary("posthouse"), &args);
        let socket = dir.join("node.sock");
        until(START, "the local socket", || socket.exists().then_some(()));
        let ctl = Ctl::new(&["--config-dir", dir.to_str().unwrap(), "--socket", socket.to_str().unwrap()]);
        ctl.ok(&["cluster", "init", "--name", name, "--context", name, "--smtp-name", "localhost"]);
        until(START, "the node is ready", || (http_get(http, "/readyz").0 == 200).then_some(()));
        Self { ctl, _node: node }
    }

    /// Runs a line of words without spaces.
    #[track_caller]
    fn ok(&self, line: &str) -> String {
        self.ctl.ok(&line.split(' ').collect::<Vec<_>>())
    }

    /// Exit code, standard output and standard error.
    fn run(&self, line: &str) -> (i32, String, String) {
        told(self.ctl.run(&line.split(' ').collect::<Vec<_>>()))
    }

    /// The revision of the last change.
    fn revision(&self) -> u64 {
        self.ctl.last_change()["revision"].as_u64().unwrap()
    }
}

fn told(output: Output) -> (i32, String, String) {
    let text = |bytes: &[u8]| String::from_utf8_lossy(bytes).into_owned();
    (output.status.code().unwrap(), text(&output.stdout), text(&output.stderr))
}

/// All files below a directory, with their bytes.
fn tree(root: &Path) -> BTreeMap<PathBuf, String> {
    let (mut found, mut directories) = (BTreeMap::new(), vec![root.to_owned()]);
    while let Some(directory) = directories.pop() {
        for entry in std::fs::read_dir(directory).unwrap() {
            let path = entry.unwrap().path();
            if path.is_dir() {
                directories.push(path);
            } else {
                let text = std::fs::read_to_string(&path).unwrap();
                found.insert(path.strip_prefix(root).unwrap().to_owned(), text);
            }
        }
    }
    found
}

/// A configuration with an object of every kind, each with a secret where it can have one.
fn fill(cluster: &Small, root: &Path) {
    let script = "openssl req -x509 -newkey rsa:2048 -nodes -days 30 -subj '/CN=smtp.corp.example' \
                  -addext subjectAltName=DNS:smtp.corp.example -keyout smtp.key -out smtp.crt
                  openssl req -x509 -newkey rsa:2048 -nodes -days 30 -subj '/CN=Device CA' -keyout ca.key -out ca.crt";
    let made = Command::new("bash").args(["-ec", script]).current_dir(root).output().unwrap();
    assert!(made.status.success(), "{made:?}");
    std::fs::write(root.join("password"), "s3cret of erp\n").unwrap();
    let d = root.display();
    for line in [
        "settings set postmaster=admin@corp.example dhcp_ranges=10.9.0.0/24,10.9.1.0/24 relay_addresses_max=8192",
        "domain add corp.example",
        "domain add *.lab.example --type internal-relay",
        &format!("tls import smtp-2026 --cert {d}/smtp.crt --key {d}/smtp.key"),
        &format!("tls client-ca set --cert {d}/ca.crt"),
        "connector create scanners --template anonymous-relay --from 10.20.31.0/26 --max-size 50MB",
        "allowlist add scanners 10.20.32.7 --note printer --owner anna --ticket CHG-7 --expires 2037-12-31",
        "allowlist add scanners 10.20.33.0-10.20.33.9 --expires 500ms",
        "connector create erp --from 10.30.4.11,10.30.4.12 --relay external --tls required --cert smtp-2026",
        "connector set submission --rate 60 --auth-mechanism tls,basic_auth,basic_auth_require_tls,scram_sha_256",
        &format!("route add * --to hub.corp.example --auth-user relay --auth-password-file {d}/password"),
        &format!("route add partner.example --mx --tls verified --tls-ca-file {d}/ca.crt --cert smtp-2026"),
        &format!("credential create erp --sender erp@corp.example --connector erp --password-file {d}/password"),
        &format!("credential create scan@corp.example --own-domain --scram --password-file {d}/password"),
        "credential create mfp --sender @corp.example --certificate dns:mfp.corp.example --expires 2037-12-31",
    ] {
        cluster.ok(line);
    }
}

#[test]
fn an_export_makes_the_same_configuration_elsewhere() {
    needs!("openssl");
    let dir = tempfile::Builder::new().prefix("posthouse-test-").tempdir().unwrap();
    let root = dir.path();
    let (old, new) = std::thread::scope(|scope| {
        let old = scope.spawn(|| Small::start(root, "old"));
        let new = Small::start(root, "new");
        (old.join().unwrap(), new)
    });
    fill(&old, root);
    let (first, second) = (root.join("first"), root.join("second"));
    old.ok("dkim create corp.example");
    let (code, _, said) = old.run(&format!("export --out {}", first.display()));
    assert!(code == 0 && said.contains("DKIM keys of corp.example") && said.contains("administrators"), "{said}");
    let exported = tree(&first);
    assert!(exported.contains_key(Path::new("connectors/scanners.toml")), "{exported:#?}");
    let everything = exported.values().map(String::as_str).collect::<String>();
    assert!(!everything.contains("s3cret") && !everything.contains("PRIVATE KEY"), "{everything}");

    // The cluster that it came from is not changed.
    let apply = format!("apply -f {} --prune", first.display());
    let before = old.revision();
    let (code, out, said) = old.run(&apply);
    assert!(code == 0 && out == "no difference\n", "{code}: {out}{said}");
    assert_eq!(old.revision(), before);
    assert_eq!(old.run(&format!("diff -f {} --prune", first.display())).0, 0);

    // Another one needs the secrets. Without them it is not changed, and each comes with its command.
    let before = new.revision();
    let (code, _, said) = new.run(&apply);
    assert_eq!(code, 8, "{said}");
    for words in [
        "posthousectl credential create erp --sender erp@corp.example --generate",
        "posthousectl tls import smtp-2026 --cert FILE --key FILE",
        "--auth-user relay --auth-password-file FILE",
        "POSTHOUSECTL_PASSWORD_SCAN_CORP_EXAMPLE",
    ] {
        assert!(said.contains(words), "{words}: {said}");
    }
    assert_eq!(new.revision(), before);
    new.ok(&format!("tls import smtp-2026 --cert {d}/smtp.crt --key {d}/smtp.key", d = root.display()));
    let applied = new
        .ctl
        .command(&apply.split(' ').collect::<Vec<_>>())
        .envs([
            ("POSTHOUSECTL_PASSWORD_ERP", "s3cret of erp"),
            ("POSTHOUSECTL_PASSWORD_SCAN_CORP_EXAMPLE", "s3cret of scan"),
            ("POSTHOUSECTL_ROUTE_PASSWORD_DEFAULT", "s3cret of relay"),
        ])
        .output()
        .unwrap();
    let (code, out, said) = told(applied);
    assert_eq!(code, 0, "{out}{said}");
    assert!(out.contains("connector scanners") && !format!("{out}{said}").contains("s3cret"), "{out}{said}");
    assert!(!said.contains("no route covers"), "the files have the route: {said}");

    new.ok(&format!("export --out {}", second.display()));
    assert_eq!(tree(&second), exported);
    let tested =
        new.ctl.json(&["credential", "test", "erp", "--password-file", root.join("password").to_str().unwrap()]);
    assert_eq!(tested["ok"], true, "{tested}");

    // What an export no longer has, it deletes, and only that.
    std::fs::write(second.join("mine.toml"), "# by hand\n").unwrap();
    new.ok("connector delete erp --yes --accept-risk --reason test");
    new.ok(&format!("export --out {}", second.display()));
    let left = tree(&second);
    assert!(!left.contains_key(Path::new("connectors/erp.toml")) && left.contains_key(Path::new("mine.toml")));
}

#[test]
#[ignore = "extended: a quick test covers its subject"]
fn a_completed_chain_is_applied() {
    let dir = tempfile::Builder::new().prefix("posthouse-test-").tempdir().unwrap();
    let cluster = Small::start(dir.path(), "one");
    let script = "new='openssl req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -days 30'
                  $new -subj '/CN=Issuing CA' -keyout ca.key -out ca.crt
                  $new -subj /CN=smtp.corp.example -CA ca.crt -CAkey ca.key -keyout smtp.key -out smtp.crt \\
                      -addext subjectAltName=DNS:smtp.corp.example -addext basicConstraints=CA:FALSE
                  cat smtp.crt ca.crt >chain.crt";
    let made = Command::new("bash").args(["-ec", script]).current_dir(dir.path()).output().unwrap();
    assert!(made.status.success(), "{made:?}");
    let file = dir.path().join("relay.toml");

    for (chain, length) in [("smtp.crt", 1), ("chain.crt", 2)] {
        std::fs::write(&file, format!("[certificate.smtp]\ncert = \"{chain}\"\nkey = \"smtp.key\"\n")).unwrap();
        cluster.ok(&format!("apply -f {}", file.display()));
        assert_eq!(cluster.ctl.json(&["tls", "show", "smtp"])["chain_length"], length);
        assert_eq!(cluster.ok(&format!("diff -f {}", file.display())), "no difference\n");
    }
}

/// The text as Windows Notepad saves it: UTF-16 with a byte order mark and CRLF.
fn notepad(text: &str) -> Vec<u8> {
    format!("\u{feff}{}", text.replace('\n', "\r\n")).encode_utf16().flat_map(u16::to_le_bytes).collect()
}

#[test]
#[ignore = "extended: a quick test covers its subject"]
fn files_by_hand_are_applied_or_refused_as_a_whole() {
    let dir = tempfile::Builder::new().prefix("posthouse-test-").tempdir().unwrap();
    let cluster = Small::start(dir.path(), "one");
    let file = dir.path().join("relay.toml");
    let f = file.display();
    let connectors = || {
        let listed = cluster.ctl.json(&["connector", "list"]);
        listed["connectors"]
            .as_array()
            .unwrap()
            .iter()
            .map(|c| c["name"].as_str().unwrap().to_owned())
            .collect::<Vec<_>>()
    };
    let write = |text: &str| std::fs::write(&file, text).unwrap();

    // A few lines are enough, and an editor may save them as it likes.
    let text = "[connector.printers]\ntemplate = \"anonymous-relay\"\n\nfrom = [\"10.20.31.0/26\"]\n";
    std::fs::write(&file, notepad(text)).unwrap();
    let (code, out, said) = cluster.run(&format!("diff -f {f}"));
    assert!(code == 1 && out.contains("+ connector printers\n") && out.contains("1 to create"), "{code}: {out}{said}");
    let command = out.lines().last().unwrap().trim().strip_prefix("posthousectl ").unwrap();
    let (code, out, said) = cluster.run(&format!("{command} --changed-exit-code 42 --dry-run"));
    assert!(code == 42 && !connectors().contains(&"printers".to_owned()), "{code}: {out}{said}");
    assert_eq!(cluster.run(&format!("{command} --changed-exit-code 42")).0, 42);
    assert_eq!(cluster.run(&format!("apply -f {f} --changed-exit-code 42")).0, 0, "applied again, it changes nothing");
    assert_eq!(connectors(), ["default", "printers", "submission", "submissions"]);
    let (code, _, said) = cluster.run(command);
    assert!(code == 6 && said.contains("PH-REV-001"), "the cluster has another revision now: {code} {said}");

    // If one change would be refused, none is made.
    let before = cluster.revision();
    write(
        "[domain]\n\"corp.example\" = \"authoritative\"\n[connector.world]\nrelay = \"external\"\nfrom = \"10.0.0.0/8\"\n",
    );
    let (code, _, said) = cluster.run(&format!("apply -f {f}"));
    assert!(code == 1 && said.contains("PH-ALLOW-007") && said.contains("relay.toml:3"), "{code}: {said}");
    assert_eq!(cluster.revision(), before);

    // A range moves to another connector, and a connector that the files lack goes.
    write(
        "[connector.scanners]\nrelay = \"external\"\nfrom = [\"10.20.31.0/26\"]\n[connector.default]\nfrom = [\"0.0.0.0/0\", \"::/0\"]\n",
    );
    let (code, _, said) = cluster.run(&format!("apply -f {f} --prune"));
    assert!(code == 2 && said.contains("this deletes connector printers, connector submission"), "{code}: {said}");
    assert_eq!(cluster.revision(), before);
    cluster.ok(&format!("apply -f {f} --prune --yes"));
    assert_eq!(connectors(), ["default", "scanners"]);

    refused_in_the_middle(&cluster, &file);
    rolled_back_unless_confirmed(&cluster, &file);
}

/// What is too large to be tried before can be refused when other changes are made. The next run finishes.
fn refused_in_the_middle(cluster: &Small, file: &Path) {
    let f = file.display();
    let note = "x".repeat(1000);
    let range = |address: String| format!("{{ range = \"{address}\", note = \"{note}\" }},\n");
    // The range of connector scanners is in the middle.
    let network = |n: u32| if n < 3000 { 10 } else { 50 };
    let many: String = (0..6000).map(|n| range(format!("10.{}.{}.{}", network(n), n / 250, n % 250))).collect();
    let text = |last: &str| {
        let last = range(last.to_owned());
        format!("[connector.many]\nfrom = [\n{many}{last}]\n[route.default]\naddress_spaces = \"*\"\nto = \"hub\"\n")
    };
    std::fs::write(file, text("10.20.31.0/26")).unwrap();
    let (code, _, said) = cluster.run(&format!("apply -f {f}"));
    assert!(code == 8 && said.contains("PH-CONN-005"), "{code}: {said}");
    assert!(
        said.contains("done: connector many\n") && said.contains("not done: connector many, route default"),
        "{said}"
    );
    std::fs::write(file, text("10.20.31.1")).unwrap();
    cluster.ok(&format!("apply -f {f}"));
    let (code, out, said) = cluster.run(&format!("diff -f {f}"));
    assert_eq!(code, 0, "{out}{said}");
}

fn rolled_back_unless_confirmed(cluster: &Small, file: &Path) {
    std::fs::write(file, "[connector.default]\ncomment = \"on trial\"\nfrom = [\"0.0.0.0/0\", \"::/0\"]\n").unwrap();
    let comment = || cluster.ctl.json(&["connector", "show", "default"])["comment"].as_str().unwrap().to_owned();
    let start = |period: &str| {
        let apply = ["apply", "-f", file.to_str().unwrap(), "--try", period];
        let mut command = cluster.ctl.command(&apply);
        command.stdin(Stdio::piped()).stdout(Stdio::null()).stderr(Stdio::piped());
        let mut child = command.spawn().unwrap();
        let mut said = BufReader::new(child.stderr.take().unwrap());
        let mut line = String::new();
        while !line.contains("Type yes") {
            line.clear();
            assert!(said.read_line(&mut line).unwrap() > 0, "it asks for the confirmation");
        }
        assert_eq!(comment(), "on trial");
        (child, said)
    };
    let (mut child, said) = start("5s");
    assert!(std::io::read_to_string(said).unwrap().contains("not confirmed within 5s"));
    assert_eq!(child.wait().unwrap().code(), Some(2), "nobody answers");
    assert_eq!(comment(), "");
    let is_override = || cluster.ctl.last_change()["accepted_risk"] == true;
    assert!(!is_override());

    // Changes that others make meanwhile stay.
    let (mut child, said) = start("10m");
    cluster.ok("domain add other.example");
    child.stdin.take().unwrap().write_all(b"no\n").unwrap();
    assert!(std::io::read_to_string(said).unwrap().contains("the answer was no"));
    assert_eq!(child.wait().unwrap().code(), Some(2));
    assert_eq!(comment(), "");
    cluster.ok("domain show other.example");

    let (mut child, _said) = start("10m");
    child.stdin.take().unwrap().write_all(b"yes\n").unwrap();
    assert_eq!(child.wait().unwrap().code(), Some(0));
    std::thread::sleep(Duration::from_millis(200));
    assert_eq!(comment(), "on trial");

    // A risk that was accepted does not stop the way back.
    cluster.ok("connector create risky --template anonymous-relay --from 11.0.0.0/8 --accept-risk --reason test --yes");
    std::fs::write(file, "[connector.risky]\ntemplate = 'anonymous-relay'\nfrom = '11.0.0.0/8'\nenabled = false\n")
        .unwrap();
    let (mut child, _said) = start("1s");
    assert_eq!(child.wait().unwrap().code(), Some(2));
    assert_eq!(cluster.ctl.json(&["connector", "show", "risky"])["enabled"], true);
    assert!(is_override());
}
