//! Changes whose test asks another server: a smart host on port 465, and BIND for the records of DKIM.

use std::net::SocketAddr;

use posthouse_tests::clients::visitor::{CONSOLE, Page, Visitor};
use posthouse_tests::cluster::START;
use posthouse_tests::faults::netns::Lab;
use posthouse_tests::servers::bind::Bind;
use posthouse_tests::servers::signed_zones::Signed;
use posthouse_tests::servers::tls_server::TlsServer;
use posthouse_tests::tools::third_party;
use posthouse_tests::{Ability, Proc, TestCluster, claims, needs, until};

use crate::console::site::send;

const NAME_SERVER: &str = "127.0.0.1:53";

struct Site {
    cluster: TestCluster,
    admin: Visitor,
}

#[test]
#[ignore = "extended: needs BIND, and port 465"]
fn reviews_ask_real_servers() {
    needs!(Ability::Networks, "curl", "/usr/sbin/nginx", third_party("usr/sbin/named"));
    let mut lab = Lab::new();
    lab.host("world", &[]);
    lab.at("world", || {
        let cluster = TestCluster::one_node_with(&format!("{CONSOLE}[dns]\nservers = [\"{NAME_SERVER}\"]\n"));
        let mut site = Site { admin: cluster.invited("anna", "admin"), cluster };
        claims! {
            site;
            a_dkim_key_signs_when_its_record_is_found,
            a_smart_host_on_port_465_gets_mail,
        }
    });
}

impl Site {
    fn deliver(&self, to: &str, subject: &str) -> String {
        assert!(send(self.cluster.smtp, ["127.0.31.7", "mfp"], ["scan@corp.example", to], subject).starts_with("250"));
        self.cluster.message_with(&format!("Subject: {subject}"))
    }

    /// Serves the records that these results of new keys ask to publish.
    fn publish(&self, results: &[&Page]) -> Bind {
        let line = |result: &&Page| {
            let name = result.all("id=\"record-name\"><bdi>([^<]*)").remove(0);
            format!("{name}. TXT \"{}\"\n", result.all("data-copy=\"(v=DKIM1[^\"]*)")[0])
        };
        let records: String = results.iter().map(line).collect();
        let dir = self.cluster.path().join(format!("zones-{}", results.len()));
        std::fs::create_dir(&dir).unwrap();
        let head =
            "$TTL 0\n@ SOA ns.example. root.example. 1 3600 900 86400 0\n@ NS ns.example.\nns.example. A 127.0.0.1";
        std::fs::write(dir.join("0.zone"), format!("{head}\n{records}")).unwrap();
        let bind = Bind::start(None, &dir, NAME_SERVER.parse::<SocketAddr>().unwrap(), &[(".", Signed::No, "")], "");
        let log = dir.join("named.log");
        until(START, "BIND runs", || std::fs::read_to_string(&log).ok()?.contains("all zones loaded").then_some(()));
        bind
    }

    fn check(&self) -> Page {
        self.admin.post("/dkim/check", &[("name", "corp.example")])
    }
}

fn a_dkim_key_signs_when_its_record_is_found(site: &Site) {
    let add = |form: &Page, typed: &[(&str, &str)]| {
        site.admin.press(&site.admin.press(form, "review", typed), "confirm", &[])
    };
    let link = |label: &str| site.admin.get(&site.admin.get("/dkim").all(&format!("href=\"([^\"]*)\">{label}<"))[0]);
    let old = add(&link("New key"), &[("domain", "corp.example"), ("selector", "old"), ("algorithm", "ed25519")]);
    let bind = site.publish(&[&old]);
    site.check().has(200, &["Every node finds the records"]);

    let new = add(&link("Replace"), &[("selector", "new")]);
    site.check().has(200, &["The test failed", "selector new"]);
    assert_ne!(site.admin.press(&link("Sign with it"), "review", &[]).status, 200, "its record is missing");
    assert!(site.deliver("a@partner.example", "Before").contains("s=old"));

    drop(bind);
    let _bind = site.publish(&[&old, &new]);
    site.check().has(200, &["Every node finds the records"]);
    add(&link("Sign with it"), &[]).has(200, &["is signed with its new key"]);
    assert!(site.deliver("a@partner.example", "After").contains("s=new"));
}

fn a_smart_host_on_port_465_gets_mail(site: &Site) {
    let dir = site.cluster.path();
    let tls = TlsServer::new(dir);
    let (certificate, key, sink) = (tls.certificate.display(), tls.key.display(), site.cluster.sink_addr);
    let settings = format!(
        "load_module /usr/lib/nginx/modules/ngx_stream_module.so; daemon off; master_process off; pid nginx.pid; events {{}}
         stream {{ server {{ listen 127.0.0.1:465 ssl; ssl_certificate {certificate}; ssl_certificate_key {key}; proxy_pass {sink}; }} }}"
    );
    std::fs::write(dir.join("nginx.conf"), settings).unwrap();
    let args = ["-p", dir.to_str().unwrap(), "-c", "nginx.conf", "-e", "stderr"].map(str::to_owned);
    let _nginx = Proc::start("nginx", dir, "/usr/sbin/nginx".as_ref(), &args);
    until(START, "nginx listens", || std::net::TcpStream::connect("127.0.0.1:465").ok());

    let form = site.admin.get("/change/new-route?provider=other");
    let typed = [("use", "some"), ("domains", "tls.example"), ("hosts", "localhost:465"), ("tls", "verified")];
    let untrusted = site.admin.press(&form, "review", &typed);
    let form = site.admin.press(untrusted.has(200, &["The test failed"]), "form", &[]);
    let review = site.admin.press(&form, "review", &[("tls_ca", &std::fs::read_to_string(&tls.certificate).unwrap())]);
    site.admin.press(review.has(200, &["passed the test"]), "confirm", &[]).has(200, &["is added"]);
    site.deliver("a@tls.example", "Encrypted");
    site.cluster.ctl.until_it_says("message trace --recipient a@tls.example -o json", ":465");
}
