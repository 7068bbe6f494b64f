//! The console behind nginx and HAProxy, with the files of `docs/console-proxy.md`. Only addresses and paths are replaced.
#![allow(clippy::unwrap_used, clippy::expect_used)]

use std::net::TcpStream;
use std::path::Path;

use posthouse_tests::clients::visitor::{CONSOLE, Visitor, password};
use posthouse_tests::cluster::{Proc, START};
use posthouse_tests::servers::tls_server::TlsServer;
use posthouse_tests::{TestCluster, claims, free_port, needs, until};

use super::api_description::a_validator_accepts_the_description;
use super::site::{blocks, token};

const PAGE: &str = "docs/console-proxy.md";
const NAME: &str = "console.corp.example";
const NGINX: &str = "/usr/sbin/nginx";
const HAPROXY: &str = "/usr/sbin/haproxy";

#[test]
#[ignore = "extended: waits for the loss of a quorum"]
fn other_programs_work_with_the_console() {
    needs!("curl", "openssl", NGINX, HAPROXY);
    let mut cluster = TestCluster::start_with(&format!("{CONSOLE}trusted_proxies = [\"127.0.0.1\"]\n"));
    claims! {
        cluster;
        a_validator_accepts_the_description,
        a_new_name_comes_with_its_command,
        both_proxies_work_while_people_can_sign_in,
    }
}

fn a_new_name_comes_with_its_command(cluster: &TestCluster) {
    let at = |path: &str, host: &str| cluster.stranger(0).request(path, &["-H", &format!("Host: {host}")]);
    at("/", NAME).has(421, &[NAME, "console_url"]);
    assert!(!at("/", "<b>bold").has(421, &["<b>bold"]).body.contains("<b>"));
    at("/readyz", NAME).has(200, &["ready"]);
    let said = cluster.ctl.says(&format!("settings set console_url=https://{NAME}"), 0, &["no certificate is for"]);
    let arguments = said.split_once("posthousectl tls issue").unwrap().1.lines().next().unwrap();
    cluster.ctl.says(&format!("tls issue{arguments}"), 0, &[NAME, "localhost"]);
}

fn both_proxies_work_while_people_can_sign_in(cluster: &mut TestCluster) {
    cluster.invited("anna", "admin");
    let bearer = format!("Authorization: Bearer {}", token(cluster, "script", "viewer"));
    let tls = TlsServer::named(cluster.path(), &[NAME], None);
    let upload = cluster.path().join("export.xml");
    // The review sends a file of 16 MB again, in base64.
    std::fs::write(&upload, vec![b'x'; 22 << 20]).unwrap();
    let proxies = [(NGINX, "127.0.90.1"), (HAPROXY, "127.0.90.2")].map(|(program, source)| {
        let port = free_port();
        let process = start(cluster, program, port, &tls);
        let mut anna = Visitor::new(port, tls.certificate.clone()).coming_from(source);
        anna.origin = format!("https://{NAME}:{port}");
        // Without `Sec-Fetch-Site`, a form passes only if the node has got the port of the browser's address too.
        let (resolve, origin) = (format!("{NAME}:{port}:127.0.0.1"), format!("Origin: {}", anna.origin));
        let options = ["--resolve", &resolve, "-H", &origin];
        let page = anna.post_with("/sign-in", &[("user", "anna"), ("password", &password("anna"))], &options);
        anna.keep(page.has(303, &[]));
        let request = |path: &str, more: &[&str]| anna.request(path, &[&options[..], more].concat());
        for _ in &cluster.nodes {
            request("/nodes", &[]).has(200, &["n3"]);
        }
        request("/api/v1/ListAdministrators", &["-H", &bearer, "-d", "{}"]).has(200, &[source]);
        // The field after the large one shows that the whole body has arrived.
        let large = format!("filler=<{}", upload.display());
        request("/routes/test", &["-F", &large, "-F", "recipient=last@partner.example"])
            .has(200, &["last@partner.example"]);
        (process, anna, resolve)
    });
    cluster.kill_node(1);
    cluster.kill_node(2);
    until(START, "the node is not ready", || (cluster.stranger(0).get("/readyz").status == 503).then_some(()));
    let [(_, anna, resolve), (haproxy, ..)] = &proxies;
    anna.request("/sign-in", &["--resolve", resolve]).has(200, &[]);
    until(START, "HAProxy sees it", || haproxy.log_text().contains("console/n1 is DOWN, reason: Layer7").then_some(()));
    let [_, (_, anna, resolve)] = &proxies;
    until(START, "pages without a quorum", || {
        (anna.request("/nodes", &["--resolve", resolve]).status == 200).then_some(())
    });
}

fn start(cluster: &TestCluster, program: &str, port: u16, tls: &TlsServer) -> Proc {
    let (dir, name) = (cluster.path(), program.rsplit('/').next().unwrap());
    let write = |file: &str, text: &str| {
        std::fs::write(dir.join(file), text).unwrap();
        dir.join(file).display().to_string()
    };
    let pair = [&tls.certificate, &tls.key].map(|file| std::fs::read_to_string(file).unwrap()).concat();
    let mut text = blocks(PAGE, name)
        .remove(0)
        .replace("/etc/ssl/private/console.pem", &write("console.pem", &pair))
        .replace("/etc/ssl/posthouse-ca.pem", &write("trusted.pem", &cluster.stranger(0).get("/ca.pem").body))
        .replace("10.20.0.5:443", &format!("127.0.0.1:{port}"));
    for (number, node) in (11..).zip(&cluster.nodes) {
        text = text.replace(&format!("10.20.0.{number}:8443"), &node.console.to_string());
    }
    assert!(!text.contains("10.20."), "{text}");
    let arguments = if program == NGINX {
        // What Debian's nginx.conf has around the file. Without root, nginx cannot write to its usual directories.
        let (pid, paths) = (write("nginx.pid", ""), posthouse_tests::tools::nginx_paths(dir));
        text =
            format!("daemon off; master_process off; pid {pid}; events {{}} http {{ access_log off; {paths} {text} }}");
        ["-e", "stderr", "-c"].as_slice()
    } else {
        &["-db", "-f"]
    };
    let file = write(&format!("{name}.conf"), &(text + "\n"));
    let arguments: Vec<String> = arguments.iter().map(|word| (*word).to_owned()).chain([file]).collect();
    let process = Proc::start(name, dir, Path::new(program), &arguments);
    until(START, "the proxy listens", || TcpStream::connect(("127.0.0.1", port)).ok());
    process
}
