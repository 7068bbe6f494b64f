//! An observer that knows nothing of the product's insides. Devices send through the virtual IP of the installed site,
//! and a mailbox notes what arrives: that is the truth. The observer compares it with what `status --strict`, the
//! console and a receiver of mail risks say.

mod faults;
mod flow;
mod impostors;
mod judge;
mod mailbox;
mod table;

use std::process::Command;
use std::sync::atomic::{AtomicU64, Ordering};

use serde_json::Value;

pub use self::flow::{Flow, Login, Sender};
use self::impostors::Impostors;
pub use self::judge::Finding;
use self::mailbox::Mailbox;
pub use self::mailbox::{GREYLISTED, UNKNOWN};
pub use self::table::{Failure, Fault, Part, Reach, Step, table};
use super::{MAIL_SERVER, Machine, OFFICE, PRINTER, Site};
use crate::faults::disk::Disk;
use crate::servers::alert_receiver::AlertReceiver;
use crate::servers::directory::{PASSWORD, Slapd};
use crate::servers::tls_server::{TestAuthority, TlsServer};
use crate::{Trust, needs};

/// The names of all next hops.
const HOPS: &str = "*.hops.example";
/// The names in the certificate of the cluster. Test clients ask for `localhost`.
const SMTP_NAMES: [&str; 2] = ["smtp.corp.example", "localhost"];
const MACHINES: [&str; 3] = ["n1", "n2", "n3"];
const DISK_MIB: u32 = 1024;

pub struct Observer {
    pub site: Site,
    /// Gets only mail risks.
    pub pager: AlertReceiver,
    mailbox: Mailbox,
    impostors: Impostors,
    authority: TestAuthority,
    hops: TlsServer,
    directory: Slapd,
    /// Gives each route and flow a number of its own.
    count: AtomicU64,
    /// The data directories, in the order of [`MACHINES`]. They outlive the machines.
    disks: Vec<Disk>,
}

/// What `status --strict` says.
pub struct Status {
    pub is_success: bool,
    /// `Null` if no node answers.
    pub json: Value,
}

impl Observer {
    /// Installs three machines as the manual says. `None` if none can boot here.
    pub fn start() -> Option<Self> {
        Self::start_with(false)
    }

    /// The same with data directories on disks that can fail.
    pub fn start_with_disks() -> Option<Self> {
        Self::start_with(true)
    }

    fn start_with(has_disks: bool) -> Option<Self> {
        if !needs::are_met(&[&"/usr/sbin/slapd", &"faketime", &"openssl"]) {
            return None;
        }
        let mut site = Site::start()?;
        let disks: Vec<Disk> = MACHINES.iter().filter(|_| has_disks).map(|_| Disk::new(DISK_MIB)).collect();
        for (name, disk) in MACHINES.iter().zip(&disks) {
            site.use_data_disk(name, disk.path());
        }
        site.install();
        site.stop_mail_server();

        let dir = site.path().to_owned();
        let authority = TestAuthority::new(&dir);
        let hops = TlsServer::named(&dir, &["mail.corp.example", HOPS], Some(&authority));
        let mailbox = site.lab.at(OFFICE, || Mailbox::start(&hops));
        let (impostors, pager, directory) = site.lab.at(OFFICE, || {
            (
                Impostors::start(&dir, HOPS, &hops, &authority, &mailbox),
                AlertReceiver::start_at(&format!("{MAIL_SERVER}:8444"), &hops),
                Slapd::start_at(&dir.join("slapd"), &accounts(), "0.0.0.0", &[HOPS]),
            )
        });
        let observer =
            Self { site, pager, mailbox, impostors, authority, hops, directory, count: AtomicU64::new(0), disks };
        observer.configure();
        observer.site.step("the observer is ready");
        Some(observer)
    }

    fn configure(&self) {
        let n1 = self.site.machine("n1");
        n1.bring(&self.directory.authority);
        n1.run("mv ca.crt directory-ca.crt");
        n1.bring(&self.authority.certificate);
        let url = self.pager.url().replace(MAIL_SERVER, "mail.corp.example");
        n1.run(&format!(
            "echo {PASSWORD} >password; echo {url} >url
             posthousectl alert add pager --url-file url --tls-ca-file ca.crt --mail-risks-only
             posthousectl credential create scanner --sender scan@corp.example --password-file password"
        ));
        self.import_certificate(86_400 * 29);

        let link = n1.run("posthousectl user invite observer --role viewer");
        let link = link.split_once('#').unwrap().1.split_whitespace().next().unwrap();
        let form = format!("link={link}&password=a+long+password+to+look&again=a+long+password+to+look");
        self.browse(n1, "/invitation", &["--data", &form, "-H", "Sec-Fetch-Site: same-origin"]);
        assert!(self.console(n1).contains("Needs attention"), "{}", self.console(n1));
    }

    /// Gives the cluster a certificate for devices that ends after so many seconds.
    fn import_certificate(&self, secs: i64) {
        let certificate = TlsServer::ending_in(secs, self.site.path(), &SMTP_NAMES, &self.authority);
        let n1 = self.site.machine("n1");
        n1.bring(&certificate.certificate);
        n1.bring(&certificate.key);
        n1.run(&format!("posthousectl tls import default --cert {0}.crt --key {0}.key", SMTP_NAMES[0]));
    }

    /// A number that no other route or flow has.
    pub fn number(&self) -> u64 {
        self.count.fetch_add(1, Ordering::Relaxed) + 1
    }

    /// A printer that may relay. In `recipient`, `#` stands for the number of the message.
    pub fn printer(recipient: &str) -> Sender {
        Sender { source: PRINTER.to_owned(), recipient: recipient.to_owned(), login: None }
    }

    /// A device that checks the cluster's certificate, and logs in.
    pub fn with_login(&self, user: &str, password: &str) -> Sender {
        let trust = Trust::of(&self.authority.certificate);
        Sender {
            source: format!("10.30.4.{}", self.number()),
            recipient: "m#@corp.example".to_owned(),
            login: Some(Login { user: user.to_owned(), password: password.to_owned(), trust }),
        }
    }

    pub fn send(&self, sender: Sender) -> Flow {
        Flow::start(self.site.lab.netns(OFFICE), self.mailbox.clone(), sender, self.number())
    }

    pub fn status(machine: &Machine) -> Status {
        let (is_success, said) = machine.try_run("posthousectl status --strict -o json --timeout 5s 2>/dev/null");
        Status { is_success, json: serde_json::from_str(&said).unwrap_or_default() }
    }

    /// The HTML of the overview; empty if there is no answer.
    pub fn console(&self, machine: &Machine) -> String {
        self.browse(machine, "/", &[])
    }

    fn browse(&self, machine: &Machine, path: &str, options: &[&str]) -> String {
        let cookies = self.site.path().join("cookies");
        let mut curl = Command::new("curl");
        curl.args(["--silent", "--insecure", "--noproxy", "*", "--max-time", "10"]).args(options);
        curl.arg("--cookie").arg(&cookies).arg("--cookie-jar").arg(&cookies);
        curl.args([
            "--connect-to",
            &format!("::{}:", machine.address),
            &format!("https://{}:8443{path}", SMTP_NAMES[0]),
        ]);
        let output = self.site.lab.at(OFFICE, || curl.output().unwrap());
        String::from_utf8_lossy(&output.stdout).into_owned()
    }
}

fn accounts() -> String {
    let person = |name: &str| {
        format!(
            "dn: uid={name},dc=corp,dc=example\nobjectClass: inetOrgPerson\nuid: {name}\ncn: {name}\nsn: {name}\n\
             userPassword: {PASSWORD}\n\n"
        )
    };
    let group = "dn: cn=relay,dc=corp,dc=example\nobjectClass: groupOfNames\ncn: relay\n";
    format!("{}{}{group}member: uid=mfp,dc=corp,dc=example\n", person("svc"), person("mfp"))
}
