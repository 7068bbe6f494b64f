//! The guided setup on the first machine: one node, its front and a virtual IP, opened by the link of `posthousectl console`.
#![allow(clippy::unwrap_used, clippy::expect_used)]

use std::net::SocketAddr;
use std::process::Command;

use posthouse_tests::clients::visitor::{Page, Visitor, by_review, password};
use posthouse_tests::cluster::START;
use posthouse_tests::scratch::spare_ballast;
use posthouse_tests::{Ctl, Proc, Scratch, binary, claims, free_port, needs, until};

const VIRTUAL_IP: &str = "127.0.0.25";
const NAME: &str = "smtp.corp.example";
/// A certificate of an issuing CA in DER, and the CAs as PKCS#7 with the root first.
const FILES_OF_CA: &str = "
    new='openssl req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -days 90'
    $new -subj /CN=root -keyout root.key -out root.pem
    $new -subj /CN=ca -keyout ca.key -out ca.pem -CA root.pem -CAkey root.key
    $new -subj /CN=smtp -keyout smtp.key -outform der -out smtp.cer -CA ca.pem -CAkey ca.key \
        -addext basicConstraints=CA:FALSE -addext subjectAltName=DNS:smtp.corp.example
    openssl crl2pkcs7 -nocrl -certfile root.pem -certfile ca.pem -outform der -out chain.p7b";

struct Site {
    _processes: [Proc; 2],
    ctl: Ctl,
    admin: Visitor,
    console_port: u16,
    dir: Scratch,
}

#[test]
#[ignore = "extended: a quick test covers its subject"]
fn the_browser_finishes_the_first_machine() {
    needs!("curl", "openssl");
    let mut site = Site::start();
    claims! {
        site;
        a_slip_in_the_first_step_changes_nothing,
        the_first_step_makes_the_administrator,
        the_line_for_a_machine_works_once_within_an_hour,
        the_setup_names_the_server,
        files_are_taken_as_a_ca_delivers_them,
        a_device_that_checks_the_certificate_can_use_its_card,
        an_invitation_has_the_origin_in_use,
        a_single_machine_has_a_warning,
    }
}

impl Site {
    fn start() -> Self {
        let dir = Scratch::in_memory();
        spare_ballast(&dir.path().join("node"));
        let root = dir.path().to_str().unwrap();
        let [rpc, behind, smtp, console_port] = [(); 4].map(|()| free_port());
        let start = |kind: &str, lines: String| {
            let (file, socket) = (format!("{root}/{kind}.toml"), format!("{root}/{kind}.sock"));
            let http = SocketAddr::from(([127, 0, 0, 1], free_port()));
            let head = format!("[{kind}]\ndata_dir = '{root}/{kind}'\nsocket = '{socket}'\nhttp = '{http}'\n");
            std::fs::write(&file, head + &lines).unwrap();
            let process =
                Proc::start(kind, dir.path(), &binary("posthouse"), &[kind, "--config", &file].map(str::to_owned));
            until(START, &socket, || std::fs::metadata(&socket).ok());
            (process, Ctl::new(&["--config-dir", root, "--socket", &socket]))
        };
        let node_lines = format!(
            "name = 'n1'\nfqdn = 'relay1.corp.example'\n[cluster]\nlisten = '127.0.0.1:{rpc}'\n\
             [[smtp]]\nlisten = '127.0.0.1:{behind}'\nservice_port = 25\n[console]\nlisten = '{VIRTUAL_IP}:{console_port}'\n"
        );
        let (node, at_node) = start("node", node_lines);
        let front_lines = format!(
            "name = 'front-n1'\ndial_from = '127.0.0.1'\n[[listen]]\naddress = '{VIRTUAL_IP}:{smtp}'\nservice_port = 25\n"
        );
        let (front, at_front) = start("front", front_lines);

        at_node.says(
            &format!("cluster init --name mail --context mail --smtp-name {NAME} --smtp-name {VIRTUAL_IP}"),
            0,
            &[],
        );
        let ctl = Ctl::new(&["--config-dir", root, "--context", "mail"]);
        let token = ctl.json(&["cluster", "join-token", "create", "--role", "front"]);
        at_front.ok(&["front", "add", "--token", token["token"].as_str().unwrap()]);
        let origin = format!("https://{VIRTUAL_IP}:{console_port}");
        ctl.says(&format!("settings set virtual_addresses={VIRTUAL_IP} console_url={origin}"), 0, &[]);
        ctl.until_it_says("front list -o json", &format!("{VIRTUAL_IP}:{smtp}"));

        let authority = dir.path().join("cluster.pem");
        std::fs::write(&authority, ctl.ok(&["tls", "ca"])).unwrap();
        let mut admin = Visitor::new(console_port, authority);
        admin.origin = origin;
        let link = ctl.json(&["console"]);
        assert_eq!(admin.submit("/sign-in", &[("link", link["url"].as_str().unwrap())]).header("location"), "/setup");
        Self { _processes: [node, front], ctl, admin, console_port, dir }
    }

    /// `changed` overrides fields of the form.
    fn first_step(&self, changed: &[(&str, &str)]) -> Page {
        let chosen = password("anna");
        let person = [("user", "anna"), ("password", &chosen), ("again", &chosen)];
        let settings = [("time_zone", "Europe/Berlin"), ("postmaster", "it@corp.example")];
        self.admin.post("/setup/basics", &[changed, &person, &settings].concat())
    }

    fn shell(&self, script: &str) {
        let output = Command::new("sh").args(["-ec", script]).current_dir(self.dir.path()).output().unwrap();
        assert!(output.status.success(), "{script}: {output:?}");
    }

    /// Sends a form at the name of the imported certificate, with a browser that trusts only its root.
    fn post_by_name(&self, path: &str, fields: &[(&str, &str)]) -> Page {
        let mut admin = Visitor::new(self.console_port, self.dir.path().join("root.pem"));
        admin.origin = format!("https://{NAME}:{}", self.console_port);
        admin.cookies.clone_from(&self.admin.cookies);
        let resolve = format!("{NAME}:{}:{VIRTUAL_IP}", self.console_port);
        let options = ["--resolve", &resolve, "-H", "Sec-Fetch-Site: same-origin"];
        by_review(path, fields, |fields, _| admin.post_with(path, fields, &options))
    }

    /// A page at the virtual IP, after the browser's warning that the imported certificate lacks that address.
    fn get_unchecked(&self, path: &str) -> Page {
        self.admin.request(path, &["--insecure"])
    }
}

fn a_slip_in_the_first_step_changes_nothing(site: &Site) {
    site.admin.get("/setup").has(200, &["First, name the administrator", "0 of 9", "Europe/Berlin"]);
    let before = site.ctl.last_change();
    for (field, words) in [
        (("password", "short"), "fewer than 12"),
        (("again", "another long password"), "passwords differ"),
        (("user", "<anna>"), "<anna>"),
        (("time_zone", "Berlin"), "no zone"),
        (("postmaster", "it"), "not a mailbox"),
    ] {
        assert!(!site.first_step(&[field]).has(400, &[words]).body.contains(&password("anna")));
    }
    assert_eq!(site.ctl.last_change(), before);
}

fn the_first_step_makes_the_administrator(site: &mut Site) {
    let saved = site.first_step(&[]);
    site.admin.keep(saved.has(303, &[]));
    site.admin.get("/setup").has(200, &["anna", "1 of 9", "postmaster is it@corp.example; times are in Europe/Berlin"]);
    site.first_step(&[("user", "bert")]).has(409, &["exists already"]);
    site.admin.submit("/sign-out", &[]);
    site.admin.submit("/sign-in", &[("user", "anna"), ("password", &password("anna"))]).has(303, &[]);
}

fn the_line_for_a_machine_works_once_within_an_hour(site: &Site) {
    site.admin.get("/nodes").has(200, &["Add a machine"]);
    let result = site.admin.post("/change/add-machine", &[("step", "confirm")]);
    assert!(!result.has(200, &["sudo posthouse setup --join\n", "\nPHJ1-"]).body.contains("--replaces"));
    let token = site.ctl.json(&["cluster", "join-token", "list"])["tokens"][0].take();
    assert!(token["role"] == "voter" && token["uses_left"] == 1 && token["created_by"] == "anna", "{token}");
    let end: jiff::Timestamp = token["expires_at"].as_str().unwrap().parse().unwrap();
    assert!((55..=60).contains(&end.duration_since(jiff::Timestamp::now()).as_mins()), "{token}");
}

fn the_setup_names_the_server(site: &Site) {
    site.admin.get("/setup").has(200, &[&format!("{NAME}\nWithout DNS: {VIRTUAL_IP}")]);
}

fn files_are_taken_as_a_ca_delivers_them(site: &Site) {
    site.shell(FILES_OF_CA);
    let files = ["chain.p7b", "smtp.key", "smtp.cer"].map(|name| site.dir.path().join(name));
    let result = site.admin.upload("/change/import-certificate", &[("step", "confirm")], &files);
    let line = result.has(200, &["default is imported"]).commands().pop().unwrap();
    site.get_unchecked("/setup").has(200, &["2 of 9"]);

    let before = site.ctl.last_change();
    let output = site.ctl.command(&line.split(' ').collect::<Vec<_>>()).current_dir(site.dir.path()).output().unwrap();
    assert!(output.status.success(), "{line}: {output:?}");
    assert_eq!(site.ctl.last_change(), before, "the command makes the same chain");
}

fn a_device_that_checks_the_certificate_can_use_its_card(site: &Site) {
    let card =
        site.post_by_name("/change/allow", &[("address", "127.0.31.7"), ("note", "Scanner"), ("step", "confirm")]);
    assert!(!card.has(200, &["SMTP server"]).text().contains("is only"));
    let [name, address, port] =
        ["server", "address", "port"].map(|id| card.all(&format!("id=\"{id}\">(?:<bdi>)?([^<]*)")).remove(0));
    assert_eq!([&name, &address], [NAME, VIRTUAL_IP]);
    site.shell(&format!(
        "echo 'Subject: Scan' | curl -sS --noproxy '*' --max-time 60 --interface 127.0.31.7 --ssl-reqd --cacert root.pem \
         --resolve {name}:{port}:{address} smtp://{name}:{port} --crlf -T - \
         --mail-from scan@corp.example --mail-rcpt a@partner.example"
    ));
}

fn an_invitation_has_the_origin_in_use(site: &Site) {
    let result = site.post_by_name("/change/invite", &[("name", "bert"), ("role", "viewer"), ("step", "confirm")]);
    let link = result.all("id=\"link\">([^<]*)").remove(0);
    assert!(link.starts_with(&format!("https://{NAME}:{}/invitation#", site.console_port)), "{link}");
    site.post_by_name("/invitation", &[("link", &link), ("password", &password("bert"))]).has(303, &[]);
}

fn a_single_machine_has_a_warning(site: &Site) {
    site.ctl.ok(&["settings", "set", "virtual_addresses="]);
    for path in ["/setup", "/devices/card?address=127.0.31.7"] {
        site.get_unchecked(path).has(200, &["is only front-n1."]);
    }
}
