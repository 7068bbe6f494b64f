//! Exports of other mail servers and certificates, uploaded in the console.
#![allow(clippy::unwrap_used, clippy::expect_used)]

use std::path::PathBuf;
use std::process::Command;

use posthouse_tests::clients::visitor::{CONSOLE, Page, Visitor};
use posthouse_tests::clients::wire::base64;
use posthouse_tests::{TestCluster, claims, needs, repository};

use super::site::{MARKUP, last_change, send};

const IMPORT: &str = "/change/import";
const CERTIFICATE: &str = "/change/import-certificate";
/// In the range of the connector that relays in [`Site::exchange`].
const PRINTER: &str = "127.0.77.5";

struct Site {
    cluster: TestCluster,
    admin: Visitor,
}

#[test]
#[ignore = "extended: quick tests cover the importers"]
fn exports_and_certificates_are_uploaded() {
    needs!("curl", "openssl");
    let cluster = TestCluster::one_node_with(CONSOLE);
    let mut site = Site { admin: cluster.invited("anna", "admin"), cluster };
    claims! {
        site;
        an_import_is_one_change_with_one_undo,
        only_what_was_reviewed_is_imported,
        the_guard_covers_an_import,
        the_review_says_where_servers_differ,
        postfix_and_iis_are_recognised,
        bad_exports_are_refused,
        bad_certificates_are_refused,
        devices_get_the_imported_certificate,
        a_renewal_with_other_names_replaces,
    }
}

fn samples(folder: &str, names: &str) -> Vec<PathBuf> {
    names.split(' ').map(|name| repository().join("ctl/tests/import").join(folder).join(name)).collect()
}

impl Site {
    fn file(&self, name: &str, bytes: impl AsRef<[u8]>) -> PathBuf {
        let path = self.cluster.path().join(name);
        std::fs::write(&path, bytes).unwrap();
        path
    }

    /// The export of PowerShell with another first range and a hostile name, in UTF-16 as on Windows.
    fn exchange(&self, range: &str) -> Vec<PathBuf> {
        let name = MARKUP.replace('<', "&lt;").replace('/', " ");
        let copy = |path: &PathBuf| {
            let text = std::fs::read_to_string(path).unwrap().replace("10.20.31.0/26", range);
            let text = format!("\u{feff}{}", text.replace("for the printers and scanners of the third floor", &name));
            let utf_16: Vec<u8> = text.encode_utf16().flat_map(u16::to_le_bytes).collect();
            self.file(path.file_name().unwrap().to_str().unwrap(), utf_16)
        };
        samples("powershell/clixml", "connectors.xml rights.xml domains.xml").iter().map(copy).collect()
    }

    fn review(&self, files: &[PathBuf]) -> Page {
        self.admin.upload(IMPORT, &[("step", "review")], files)
    }

    fn review_certificate(&self, names: &str, password: &str) -> Page {
        let files: Vec<PathBuf> = names.split(' ').map(|name| self.cluster.path().join(name)).collect();
        self.admin.upload(CERTIFICATE, &[("step", "review"), ("password", password)], &files)
    }

    /// Sends the hidden fields of a review, and these.
    fn confirm(&self, path: &str, review: &Page, more: &[(&str, &str)]) -> Page {
        let hidden = review.all("type=\"hidden\" name=\"([a-z_]+\" value=\"[^\"]*)");
        let hidden = hidden.iter().map(|field| field.split_once("\" value=\"").unwrap());
        self.admin.upload(
            path,
            &hidden.chain(more.iter().copied()).chain([("step", "confirm")]).collect::<Vec<_>>(),
            &[],
        )
    }

    fn printer_relays(&self) -> bool {
        send(self.cluster.smtp, [PRINTER, "mfp"], ["scan@corp.example", "a@elsewhere.example"], "Moved")
            .starts_with("250")
    }

    fn openssl(&self, line: &str) -> String {
        let output = Command::new("openssl").args(line.split(' ')).current_dir(self.cluster.path()).output().unwrap();
        assert!(output.status.success(), "{line}: {}", String::from_utf8_lossy(&output.stderr));
        String::from_utf8_lossy(&output.stdout).into_owned()
    }

    /// Makes `NAME.pem`, `NAME.key`, and `NAME.pfx` with the password `Größe12`.
    fn certificate(&self, name: &str, host: &str) {
        self.openssl(&format!(
            "req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -days 90 -subj /O==<img>/CN={name} -addext \
             subjectAltName=DNS:{host} -addext basicConstraints=CA:FALSE -keyout {name}.key -out {name}.pem"
        ));
        self.openssl(&format!("pkcs12 -export -in {name}.pem -inkey {name}.key -passout pass:Größe12 -out {name}.pfx"));
    }

    /// Whether a device that sends no server name gets `NAME.pem`.
    fn serves(&self, name: &str) -> bool {
        let seen = self.openssl(&format!("s_client -noservername -connect {}", self.cluster.submissions));
        seen.contains(&std::fs::read_to_string(self.cluster.path().join(format!("{name}.pem"))).unwrap())
    }
}

fn an_import_is_one_change_with_one_undo(site: &Site) {
    let (ctl, files) = (&site.cluster.ctl, site.exchange("127.0.77.0/26"));
    let (before, review) = (ctl.ok(&["export"]), site.review(&files));
    review.has(200, &["without a login", "127.0.77.0/26", "Domain branch.example", "<img"]);
    assert!(!review.body.contains("<img") && !site.printer_relays());
    let result = site.confirm(IMPORT, &review, &[]);
    result.has(200, &["is imported", "Left to do"]);
    let pages = result.all("href=\"([^\"]*)\" target=");
    assert!(!pages.is_empty() && pages.iter().all(|page| site.admin.get(page).status == 200), "{pages:?}");
    assert_eq!(pages.len(), result.all("<code>(?:<bdi>)?(posthousectl) ").len(), "each task has its page");
    assert!(site.printer_relays());
    site.cluster.message_with("Moved");
    let imported = ctl.ok(&["export"]);
    site.review(&files).has(200, &["This would change nothing"]);

    let revision = &result.all("/change/undo\\?revision=([0-9]+)")[0];
    site.admin.post("/change/undo", &[("step", "confirm"), ("revision", revision)]).has(200, &["is undone"]);
    assert_eq!((ctl.ok(&["export"]), site.printer_relays()), (before.clone(), false));

    for line in review.commands() {
        let words: Vec<&str> = line.split(' ').chain(["--yes"]).collect();
        let output = ctl.command(&words).current_dir(site.cluster.path()).output().unwrap();
        assert!(output.status.success(), "{line}: {output:?}");
    }
    assert_eq!(ctl.ok(&["export"]), imported);
    ctl.ok(&["history", "undo", "last", "--yes"]);
    assert_eq!(ctl.ok(&["export"]), before);
}

fn only_what_was_reviewed_is_imported(site: &Site) {
    let review = site.review(&site.exchange("127.0.77.0/26"));
    site.cluster.ctl.ok(&["domain", "add", "branch.example"]);
    site.confirm(IMPORT, &review, &[]).has(409, &["differs from its review"]);
    site.cluster.ctl.ok(&["history", "undo", "last", "--yes"]);
}

fn the_guard_covers_an_import(site: &Site) {
    let (ctl, review) = (&site.cluster.ctl, site.review(&site.exchange("172.16.0.0/12")));
    let before = last_change(ctl);
    review.has(422, &["Override the open-relay guard"]);
    site.confirm(IMPORT, &review, &[]).has(422, &["PH-ALLOW-007"]);
    assert_eq!(last_change(ctl), before, "not even the domain is added");
    let overridden = [("accept_risk", "on"), ("reason", "Moving in"), ("step", "review")];
    let review = site.confirm(IMPORT, &review, &overridden);
    site.confirm(IMPORT, &review, &overridden[..2]).has(200, &["is imported"]);
    ctl.says("history list --limit 1", 0, &["anna", "Moving in"]);
    ctl.ok(&["history", "undo", "last", "--yes"]);
}

fn the_review_says_where_servers_differ(site: &Site) {
    let files = samples("exchange", "ex01.xml ex02.json ex03.csv rights.csv domains.txt sending.xml");
    let only_on_ex02 = "10.20.34.0/28 is added";
    site.review(&files)
        .has(200, &["The servers differ", "all,EX01", "Not taken over", "keeps its route default", only_on_ex02]);
    let chosen = site.admin.upload(IMPORT, &[("step", "review"), ("prefer", "EX01")], &files);
    assert!(!chosen.has(200, &["--prefer EX01"]).text().contains(only_on_ex02));
    site.review(&files[..1]).has(200, &["lacks the rights"]);
}

fn postfix_and_iis_are_recognised(site: &Site) {
    let files =
        samples("postfix", "postconf.txt clients logins partners relay_domains relayhosts sasl_passwd transport");
    site.review(&files).has(200, &["Import from Postfix", "10.20.31.", "import postfix postconf.txt --out"]);
    site.review(&samples("iis", "MetaBase.xml")).has(200, &["Import from IIS", "Connector relay"]);
    // The node could read this table.
    let table = site.file("networks", "127.0.78.1\n");
    let main = site.file("main.cf", format!("myhostname = mx.corp.example\nmynetworks = {}\n", table.display()));
    site.review(std::slice::from_ref(&main)).has(400, &["not among the uploaded files"]);
    site.review(&[main, table]).has(200, &["Import from Postfix"]);
}

fn bad_exports_are_refused(site: &Site) {
    // Each of 6,000 rows keeps the name of its file, which has 100 KB.
    let carried = format!("{} {}", base64("a,b\n".repeat(6000)), "a".repeat(100_000));
    site.admin.upload(IMPORT, &[("step", "review"), ("carried", &carried)], &[]).has(400, &["exceeds a limit"]);
    for (text, status, words) in [
        (String::new(), 400, "nothing in it"),
        ("<Objs><Obj>".to_owned(), 400, "ends inside an element"),
        ("<a>".repeat(1000), 400, "inside each other"),
        ("[".repeat(1000), 400, "not JSON"),
        (" ".repeat((16 << 20) + 1), 413, "limit is 16 MB"),
        (" ".repeat(30 << 20), 413, "limit is 16 MB"),
    ] {
        site.review(&[site.file("export", text)]).has(status, &[words]);
    }
    let file = site.file("export", "");
    site.review(&[file.clone(), file]).has(400, &["files have the name"]);
}

fn bad_certificates_are_refused(site: &Site) {
    site.certificate("one", "smtp.corp.example");
    site.certificate("two", "smtp.corp.example");
    let mut pfx = std::fs::read(site.cluster.path().join("one.pfx")).unwrap();
    site.file("cut.pfx", &pfx[..pfx.len() / 2]);
    site.file("large.pem", "a".repeat(300 << 10));
    // The file ends with the salt and the iteration count of its MAC (RFC 7292 §4). The count takes two bytes of the salt.
    let end = pfx.len() - 4;
    let salt = [8, 16].into_iter().find(|length| pfx[end - length - 2..end - length] == [4, *length as u8]).unwrap();
    pfx[end - salt - 1] -= 2;
    pfx[end - 2..].copy_from_slice(&[2, 4, 0x7f, 0xff, 0xff, 0xff]);
    site.file("endless.pfx", pfx);
    site.openssl("pkey -in one.key -aes128 -passout pass:secret -out closed.key");
    for (names, password, words) in [
        ("one.pem closed.key", "", "type its password"),
        ("one.pem closed.key", "wrong", "password is wrong"),
        ("one.pfx", "", "has a password"),
        ("one.pfx", "wrong", "password is wrong"),
        ("cut.pfx", "Größe12", "cannot be used"),
        ("endless.pfx", "Größe12", "cannot be used"),
        ("large.pem", "", "larger than 256 KB"),
        ("one.pem", "", "No file has a private key"),
        ("one.pem two.key", "", "PH-TLS-003"),
    ] {
        site.review_certificate(names, password).has(400, &[words]);
    }
    site.review_certificate("one.pem closed.key", "secret").has(200, &["It is for smtp.corp.example"]);
}

fn devices_get_the_imported_certificate(site: &Site) {
    let review = site.review_certificate("one.pfx", "Größe12");
    review.has(200, &["Import certificate default", "for smtp.corp.example", "cannot be undone"]);
    assert!(!site.serves("one") && !review.text().contains("Größe12"));
    site.confirm(CERTIFICATE, &review, &[]).has(200, &["is imported"]);
    assert!(site.serves("one"));
    // This visitor still checks the name localhost and the cluster's CA.
    let list = site.admin.get("/certificates");
    assert!(!list.has(200, &["smtp.corp.example", "<img>"]).body.contains("<img"));
    assert!(site.admin.get("/certificates?csv=certificates.csv").body.contains("smtp.corp.example"));

    let review = site.review_certificate("one.pfx", "Größe12");
    site.certificate("other", "*.branch.example");
    for (names, done) in [("two.pem two.key", "default is imported"), ("other.pfx", "branch-example is imported")] {
        site.confirm(CERTIFICATE, &site.review_certificate(names, "Größe12"), &[]).has(200, &[done]);
        assert!(site.serves("two"));
    }
    site.confirm(CERTIFICATE, &review, &[]).has(409, &["differs from its review"]);
    site.admin.post("/change/delete-certificate", &[("step", "confirm"), ("name", "branch-example")]).has(200, &[]);
    assert!(!site.cluster.ctl.says("tls list", 0, &["console"]).contains("branch"));
}

fn a_renewal_with_other_names_replaces(site: &Site) {
    site.certificate("more", "smtp.corp.example,DNS:www.smtp.corp.example");
    site.certificate("fewer", "smtp.corp.example");
    for (name, loses_name) in [("more", false), ("fewer", true)] {
        let review = site.review_certificate(&format!("{name}.pem {name}.key"), "");
        review.has(200, &["Import certificate default", "It replaces the certificate"]);
        assert_eq!(review.text().contains("No certificate is for www.smtp.corp.example"), loses_name);
        site.confirm(CERTIFICATE, &review, &[]).has(200, &["default is imported"]);
        assert!(site.serves(name));
    }

    let files = ["one.pem", "one.key"].map(|name| site.cluster.path().join(name));
    let review = site.admin.upload(CERTIFICATE, &[("step", "review"), ("name", "spare")], &files);
    site.confirm(CERTIFICATE, &review, &[]).has(200, &["spare is imported"]);
    site.admin.get("/certificates").has(200, &["No client by name"]);
}
