//! Releases of `deploy/release.sh` with the programs of this build, and what the script and apt must refuse. The test
//! of the packages installs them.
#![allow(clippy::unwrap_used)]

use std::path::{Path, PathBuf};
use std::process::{Command, Output};

use posthouse_tests::site::packages::{environment, with_version};
use posthouse_tests::site::{MAIL_SERVER, Machine, OFFICE, Site};
use posthouse_tests::{Proc, binary, repository};

pub(super) const VERSION: &str = env!("CARGO_PKG_VERSION");
/// The release after it, with the same programs.
pub(super) const NEWER: &str = "99.0.0";

/// A directory with `clone`, a tagged copy of these sources; `out`, the releases; and the keys `ours` and `other`.
pub(super) struct Releases {
    dir: PathBuf,
}

impl Releases {
    pub(super) fn prepare(dir: &Path) -> Self {
        let releases = Self { dir: dir.to_owned() };
        releases.run(
            r#"mkdir -m 700 clone gnupg
               tar -C "$SOURCES" --exclude=.git --exclude=target --exclude-caches-all --exclude=./docs -c . |
                   tar -C clone --no-same-owner -x
               : >clone/tests/flaky.txt
               git -C clone init -q
               release_as() {
                   sed -i "s/^## $VERSION .*/## $VERSION ($1)/" clone/CHANGELOG.md
                   git -C clone -c core.compression=0 add .
                   git -C clone -c user.name=test -c user.email=test@example.org commit -q -m "$1"
               }
               release_as 'not released yet'
               release_as "$(date +%F)"
               git -C clone tag "v$VERSION"
               echo 's2k-count 65536' >gnupg/gpg-agent.conf
               for name in ours other; do
                   gpg --quick-generate-key "$name@example.org" ed25519 sign never
                   gpg --armor --export-secret-keys "$name@example.org" >$name
                   gpg --export "$name@example.org" >$name.public
               done"#,
        );
        releases
    }

    pub(super) fn bad_input_is_refused(&self) {
        for (script, expected) in [
            ("release --key ours 1.0", "name a tag such as"),
            ("release v$VERSION", "--key is missing"),
            ("release --only all v$VERSION", "--only needs build or sign"),
            ("release --key absent v$VERSION", "cannot read the key"),
            ("release --key clone/LICENSE v$VERSION", "is not an OpenPGP key"),
            ("release --key ours.public v$VERSION", "must have one secret key, and has 0"),
            ("POSTHOUSE_KEY_PASSPHRASE=wrong release --key ours v$VERSION", "cannot sign"),
            ("release --only build v7.0.0", "there is no tag"),
            ("git -C clone tag v7.0.1 HEAD~; release --only build v7.0.1", "is not checked out"),
            ("git -C clone tag v7.0.2; release --only build v7.0.2", "Cargo.toml does not have version"),
            ("touch clone/new; trap 'rm clone/new' EXIT; release --only build v$VERSION", "files differ"),
            ("ln -s /bin/ls posthouse; release --only build --programs . v$VERSION", "is not built from"),
            (
                "move() { git -C clone checkout -q $1; git -C clone tag -f v$VERSION; }
                 move HEAD~; trap 'move -' EXIT; release --only build v$VERSION",
                "CHANGELOG.md has no heading",
            ),
            (
                "echo a::test >>clone/tests/flaky.txt
                 git -C clone -c user.name=test -c user.email=test@example.org commit -qam flaky
                 git -C clone tag -f v$VERSION; trap 'git -C clone reset -q --hard HEAD~; git -C clone tag -f v$VERSION' EXIT
                 release --only build v$VERSION",
                "lists flaky tests",
            ),
        ] {
            self.refuses(script, expected);
            assert!(!self.dir.join("out").exists(), "{script}");
        }
    }

    /// Returns the directory of the release.
    pub(super) fn make(&self) -> PathBuf {
        self.run("release --key ours v$VERSION");
        self.dir.join(format!("out/v{VERSION}"))
    }

    /// `verify` has the manual's commands for downloaded files.
    pub(super) fn files_are_complete(&self, verify: &str) {
        let checked = self.run(&format!("cp -rl out/v$VERSION got; cp out/apt/posthouse.asc got; cd got\n{verify}"));
        assert_eq!(checked.matches(": OK\n").count(), 6, "two .deb, two .rpm, archive and components:\n{checked}");
        let components = self.run(
            r#"cd got; tar -xf *.tar.gz; cd posthouse-$VERSION-linux-*/
               ./posthouse --version; ./posthousectl --version; ls LICENSE posthouse-{node,front}.service
               ls powershell/Posthouse/Posthouse.{psd1,psm1}
               dpkg-deb --field ../posthouse_*.deb Depends | grep ca-certificates
               rpm -qp --requires ../posthouse-[0-9]*.rpm | grep ca-certificates
               cmp components.txt ../*-components.txt; cat components.txt; cd ../..; rm -r got"#,
        );
        for part in ["\nopenraft\t", "\nRocksDB\t", "\njemalloc\t", "The LevelDB Authors", "Yann Collet"] {
            assert!(components.contains(part), "{part}");
        }
        assert!(!components.contains("\nproptest\t"), "only tests use it");
    }

    /// Adds [`NEWER`], with empty packages in place of the builds for a second architecture.
    pub(super) fn make_newer(&self, packages: &[PathBuf]) {
        let into = self.dir.join(format!("out/v{NEWER}"));
        std::fs::create_dir(&into).unwrap();
        packages.iter().for_each(|package| with_version(package, &format!("{NEWER}-1"), &into));
        let listed = self.run(
            r#"mkdir -p empty/DEBIAN
               for package in out/v$NEWER/*.deb; do
                   dpkg-deb --field $package | sed 's/^Architecture: .*/Architecture: riscv64/' >empty/DEBIAN/control
                   dpkg-deb --build empty out/v$NEWER >&2
               done
               release --only sign --key ours v$NEWER >&2
               grep -E '^Architectures: \w+ riscv64$' out/apt/dists/stable/InRelease >&2
               grep -hc ^Package: out/apt/dists/stable/main/binary-*/Packages"#,
        );
        assert_eq!(listed, "4\n2\n", "packages of each architecture");
    }

    /// Uses the empty packages of [`Self::make_newer`].
    pub(super) fn signed_releases_cannot_change(&self) {
        self.refuses("release --only build v$VERSION", "is signed already");
        self.run("mkdir -p small/v$NEWER; cp out/v$NEWER/{SHA256SUMS*,*riscv64.deb} small/v$NEWER");
        for (change, key, expected) in [
            (":", "other", "is not signed with a key in other"),
            ("echo >>small/v$NEWER/posthouse_*.deb", "ours", "changed after"),
            ("rm small/v$NEWER/posthouse_*.deb", "ours", "riscv64.deb is missing"),
        ] {
            self.refuses(&format!("{change}; release --only sign --out small --key {key} v$NEWER"), expected);
        }
    }

    /// Serves the repository at the address in docs/packages.md, with a certificate that the machines trust.
    pub(super) fn serve(&self, site: &Site) -> Proc {
        self.run(
            "openssl req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -keyout web.key -out web.crt \
                 -subj /CN=packages.corp.example -addext subjectAltName=DNS:packages.corp.example",
        );
        let config = format!(
            "daemon off; master_process off; pid nginx.pid; events {{}}
             http {{ access_log off; server {{
                 listen {MAIL_SERVER}:443 ssl; ssl_certificate web.crt; ssl_certificate_key web.key;
                 location /posthouse/ {{ alias out/; }}
             }} }}"
        );
        std::fs::write(self.dir.join("nginx.conf"), config).unwrap();
        let args = ["-e", "stderr", "-p", self.dir.to_str().unwrap(), "-c", "nginx.conf"].map(str::to_owned);
        let server =
            Proc::start_in(Some(&site.lab.netns(OFFICE)), "web-server", &self.dir, Path::new("/usr/sbin/nginx"), &args);
        for machine in site.machines() {
            machine.bring(&self.dir.join("web.crt"));
            machine.run("sudo tee --append /etc/ssl/certs/ca-certificates.crt <web.crt");
        }
        site.wait_for_port(MAIL_SERVER, 443);
        server
    }

    /// Changes one file of the repository at a time, and tries to upgrade the machine.
    pub(super) fn apt_refuses_altered_files(&self, machine: &Machine) {
        let signed = "dists/stable/InRelease";
        for (file, change, expected) in [
            // The same size, and still a valid package.
            ("pool/posthousectl_$NEWER-1_$arch.deb", "LC_ALL=C sed s/printers/PRINTERS/", "Hash Sum mismatch"),
            ("dists/stable/main/binary-$arch/Packages", "sed s/printers/PRINTERS/", "Hash Sum mismatch"),
            (signed, "sed 's/^Label: P/Label: p/'", "BADSIG"),
            (signed, "gpg --decrypt | gpg --local-user other@example.org --clearsign", "NO_PUBKEY"),
            (signed, "gpg --decrypt", "NOSPLIT"),
        ] {
            let name = format!("arch=$(dpkg --print-architecture); file=out/apt/{file}");
            self.run(&format!("{name}; mv $file intact; <intact {change} >$file"));
            // Without its lists, apt reads each file again.
            let (succeeded, said) =
                machine.try_run("sudo rm -r /var/lib/apt/lists/*; sudo apt update; sudo apt install posthousectl");
            assert!(!succeeded && said.contains(expected), "{file}, {change}:\n{said}");
            assert_installed(machine, VERSION);
            self.run(&format!("{name}; mv intact $file"));
        }
    }

    #[track_caller]
    fn refuses(&self, script: &str, expected: &str) {
        let output = self.shell(script);
        let said = String::from_utf8_lossy(&output.stderr);
        assert!(!output.status.success() && said.contains(expected), "{script}\n{said}");
    }

    #[track_caller]
    fn run(&self, script: &str) -> String {
        let output = self.shell(script);
        assert!(output.status.success(), "{script}\n{}", String::from_utf8_lossy(&output.stderr));
        String::from_utf8(output.stdout).unwrap()
    }

    fn shell(&self, script: &str) -> Output {
        let functions = r#"set -euo pipefail
            release() { eatmydata clone/deploy/release.sh --out out --programs "$PROGRAMS" "$@"; }
            gpg() { command gpg --batch --pinentry-mode loopback --passphrase "$POSTHOUSE_KEY_PASSPHRASE" "$@"; }"#;
        let mut command = Command::new("bash");
        command.args(["-c", &format!("{functions}\n{script}")]).current_dir(&self.dir).envs(environment());
        command.envs([("VERSION", VERSION), ("NEWER", NEWER), ("POSTHOUSE_KEY_PASSPHRASE", "two words")]);
        command.env("SOURCES", repository()).env("PROGRAMS", binary("posthouse").parent().unwrap());
        // gpg-agent ends when its directory is deleted.
        command.env("GNUPGHOME", self.dir.join("gnupg")).env("GIT_CONFIG_GLOBAL", "/dev/null");
        command.output().unwrap()
    }
}

#[track_caller]
pub(super) fn assert_installed(machine: &Machine, version: &str) {
    let found = machine.run("dpkg-query --show --showformat '${Version} ' posthouse posthousectl");
    assert_eq!(found, format!("{version}-1 {version}-1 "), "{}", machine.name);
}
