//! Directories of others: Samba as a domain controller, and OpenLDAP's slapd.

use std::fs::{self, Permissions};
use std::net::TcpStream;
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};

use crate::clients::wire::base64;
use crate::cluster::{Proc, START, free_port};
use crate::faults::netns::run;
use crate::servers::tls_server::{TestAuthority, TlsServer};
use crate::wait::until;

/// The password of every account at first.
pub const PASSWORD: &str = "First-pw-1";
pub const DOMAIN_DN: &str = "DC=corp,DC=example";

/// The domain `CORP`, `corp.example`. It listens on ports 389 and 636 of `localhost`, so the thread that starts it must
/// be in a network namespace of the test. In the office of a [site](crate::site) it is also `dc1.corp.example`.
pub struct DomainController {
    samba: Option<Proc>,
    dir: PathBuf,
    /// PEM.
    pub authority: PathBuf,
}

impl DomainController {
    /// Makes a domain in the new folder `dir`, and starts its controller.
    pub fn start(dir: &Path) -> Self {
        fs::create_dir_all(dir.join("run")).unwrap();
        let authority = TestAuthority::new(dir);
        let tls = TlsServer::named(dir, &["localhost", "dc1.corp.example"], Some(&authority));
        fs::set_permissions(&tls.key, Permissions::from_mode(0o600)).unwrap();
        fs::write(dir.join("empty.conf"), "").unwrap();
        let own = |text: &str| text.replace("DIR", dir.to_str().unwrap());
        let options = OPTIONS.lines().map(|option| format!("--option={option}"));
        let words: Vec<String> =
            PROVISION.split(' ').map(str::to_owned).chain(options).map(|word| own(&word)).collect();
        run("eatmydata", &words.iter().map(String::as_str).collect::<Vec<_>>());
        let mut controller = Self { samba: None, dir: dir.to_owned(), authority: authority.certificate };
        controller.run();
        controller
    }

    /// Starts it again.
    pub fn run(&mut self) {
        self.run_with(&[]);
    }

    /// Starts it again with a clock that is an hour behind.
    pub fn run_late(&mut self) {
        self.run_with(&[
            "LD_PRELOAD=/usr/$LIB/faketime/libfaketime.so.1",
            "FAKETIME=-1h",
            "LDB_MODULES_DISABLE_DEEPBIND=1",
        ]);
    }

    /// Runs `samba-tool` on its database.
    pub fn tool(&self, line: &str) -> String {
        run(
            "samba-tool",
            &format!("{line} -H {} -s {}", self.database(), self.dir.join("etc/smb.conf").display())
                .split(' ')
                .collect::<Vec<_>>(),
        )
    }

    fn run_with(&mut self, variables: &[&str]) {
        let settings = self.dir.join("etc/smb.conf");
        let args: Vec<String> = variables
            .iter()
            .chain(&["/usr/sbin/samba", "-s", settings.to_str().unwrap(), "-i", "-M", "single"])
            .map(ToString::to_string)
            .collect();
        self.samba = Some(Proc::start("samba", &self.dir, Path::new("/usr/bin/env"), &args));
        until(START, "Samba listens", || TcpStream::connect("127.0.0.1:636").ok());
    }

    pub fn stop(&mut self) {
        self.samba = None;
    }

    pub fn process(&self) -> &Proc {
        self.samba.as_ref().expect("it runs")
    }

    /// LDIF that adds an account with [`PASSWORD`] and more attributes.
    pub fn account(name: &str, more: &str) -> String {
        let (dn, password) = (Self::dn(name), Self::password(PASSWORD));
        format!(
            "dn: {dn}\nchangetype: add\nobjectClass: user\nsAMAccountName: {name}\nuserAccountControl: 512\n\
             unicodePwd:: {password}\n{more}\n\n"
        )
    }

    /// LDIF that adds a security group.
    pub fn group(name: &str, members: &[&str]) -> String {
        let members: String = members.iter().map(|member| format!("member: {}\n", Self::dn(member))).collect();
        format!("dn: {}\nchangetype: add\nobjectClass: group\nsAMAccountName: {name}\n{members}\n", Self::dn(name))
    }

    /// LDIF that replaces an attribute. `line` is `NAME: VALUE`.
    pub fn replace(dn: &str, line: &str) -> String {
        format!("dn: {dn}\nchangetype: modify\nreplace: {}\n{line}\n\n", line.split(':').next().unwrap())
    }

    pub fn dn(name: &str) -> String {
        format!("CN={name},CN=Users,{DOMAIN_DN}")
    }

    /// The value of `unicodePwd::`.
    pub fn password(text: &str) -> String {
        base64(format!("\"{text}\"").encode_utf16().flat_map(u16::to_le_bytes).collect::<Vec<_>>())
    }

    /// Makes changes as if it were this many hours ago.
    pub fn change(&self, hours_ago: u32, ldif: &str) {
        let file = self.dir.join("change.ldif");
        fs::write(&file, ldif).unwrap();
        // Otherwise the modules of the database do not see the preloaded clock.
        let faked = ["LDB_MODULES_DISABLE_DEEPBIND=1", "faketime", "-f", &format!("-{hours_ago}h")];
        run("env", &[&faked[..], &["ldbmodify", "-H", &self.database(), file.to_str().unwrap()]].concat());
    }

    /// A number of an account; 0 if it has none.
    pub fn number(&self, name: &str, attribute: &str) -> u64 {
        let entry = run("ldbsearch", &["-H", &self.database(), "-s", "base", "-b", &Self::dn(name), attribute]);
        assert!(entry.contains("# record 1"), "{entry}");
        entry.lines().find_map(|line| line.strip_prefix(attribute)?.strip_prefix(": ")?.parse().ok()).unwrap_or(0)
    }

    fn database(&self) -> String {
        self.dir.join("private/sam.ldb").display().to_string()
    }
}

const PROVISION: &str = "samba-tool domain provision -s DIR/empty.conf --targetdir=DIR --realm=CORP.EXAMPLE --domain=CORP \
                         --host-name=dc1 --host-ip=127.0.0.1 --server-role=dc --dns-backend=NONE --adminpass=Adm1n-test-pw";

const OPTIONS: &str = "\
interfaces=lo 10.20.0.5
bind interfaces only=yes
server services=ldap
pid directory=DIR/run
ncalrpc dir=DIR/run/ncalrpc
log file=DIR/log
tls keyfile=DIR/localhost.key
tls certfile=DIR/localhost.crt
tls cafile=DIR/ca.crt";

/// slapd for `dc=corp,dc=example`. Like Windows, it takes a name with an empty password for an anonymous bind.
pub struct Slapd {
    pub process: Proc,
    pub url: String,
    /// PEM.
    pub authority: PathBuf,
}

impl Slapd {
    /// Starts it in the new folder `dir`, with the entries of `ldif` below its suffix.
    pub fn start(dir: &Path, ldif: &str) -> Self {
        Self::start_at(dir, ldif, "127.0.0.1", &[])
    }

    /// As [`Slapd::start`], with the address to listen on and further names for its certificate.
    pub fn start_at(dir: &Path, ldif: &str, listen: &str, names: &[&str]) -> Self {
        fs::create_dir_all(dir.join("data")).unwrap();
        let authority = TestAuthority::new(dir);
        TlsServer::named(dir, &[&["localhost"], names].concat(), Some(&authority));
        let [settings, entries] = ["slapd.conf", "entries.ldif"].map(|name| dir.join(name).display().to_string());
        fs::write(&settings, SLAPD_CONF.replace("DIR", dir.to_str().unwrap())).unwrap();
        let suffix = "dn: dc=corp,dc=example\nobjectClass: domain\ndc: corp\n";
        fs::write(&entries, format!("{suffix}\n{ldif}")).unwrap();
        run("/usr/sbin/slapadd", &["-f", &settings, "-l", &entries]);
        let port = free_port();
        let args = ["-d", "0", "-f", &settings, "-h", &format!("ldaps://{listen}:{port}")].map(str::to_owned);
        let process = Proc::start("slapd", dir, Path::new("/usr/sbin/slapd"), &args);
        until(START, "slapd listens", || TcpStream::connect(("127.0.0.1", port)).ok());
        Self { process, url: format!("ldaps://localhost:{port}"), authority: authority.certificate }
    }
}

const SLAPD_CONF: &str = "\
include /etc/ldap/schema/core.schema
include /etc/ldap/schema/cosine.schema
include /etc/ldap/schema/inetorgperson.schema
include /etc/ldap/schema/nis.schema
modulepath /usr/lib/ldap
moduleload back_mdb
TLSCertificateFile DIR/localhost.crt
TLSCertificateKeyFile DIR/localhost.key
allow bind_anon_dn
database mdb
suffix dc=corp,dc=example
directory DIR/data
";
