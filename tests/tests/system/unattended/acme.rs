//! Follows docs/acme.md: lego gets certificates from pebble, and its hook imports them with a token for one certificate.

use std::path::Path;
use std::process::Command;

use posthouse_tests::cluster::START;
use posthouse_tests::{Proc, free_port, http_get, needs, until};

use super::{Farm, path_with_programs, succeeds};
use crate::console::site::blocks;

const SIX_DAYS: u32 = 6 * 24 * 3600;

#[test]
#[ignore = "extended: needs a large server"]
fn lego_renews_against_pebble() {
    needs!("openssl", "lego", "pebble", "pebble-challtestsrv");
    let farm = Farm::formed(3);
    let dir = farm.dir.path();
    let [acme, management, dns, dns_management, challenge] = [(); 5].map(|()| free_port());
    let shell = |script: &str, contexts: &str| {
        let mut command = Command::new("sh");
        command.args(["-ec", script]).current_dir(dir).env("PATH", path_with_programs());
        succeeds(command.env("POSTHOUSECTL_CONFIG_DIR", farm.path(contexts)).env("LEGO_CA_CERTIFICATES", "pebble.crt"))
    };
    let own = "-subj /CN=pebble -addext subjectAltName=IP:127.0.0.1 -keyout pebble.key -out pebble.crt";
    shell(&format!("openssl req -x509 -newkey rsa:2048 -nodes {own}"), "");
    let config = serde_json::json!({"pebble": {
        "listenAddress": format!("127.0.0.1:{acme}"), "managementListenAddress": format!("127.0.0.1:{management}"),
        "certificate": farm.path("pebble.crt"), "privateKey": farm.path("pebble.key"),
        "httpPort": challenge, "tlsPort": challenge, "certificateValidityPeriod": SIX_DAYS,
    }});
    let config = farm.write("pebble.json", &config.to_string());
    let server =
        |name, line: String| Proc::start(name, dir, Path::new("sh"), &["-c".to_owned(), format!("exec {line}")]);
    let unused = "-http01 '' -https01 '' -tlsalpn01 '' -defaultIPv6 ''";
    let _dns = server(
        "dns",
        format!("pebble-challtestsrv -dns01 127.0.0.1:{dns} -management 127.0.0.1:{dns_management} {unused}"),
    );
    let quick = "env PEBBLE_VA_NOSLEEP=1 PEBBLE_WFE_NONCEREJECT=0";
    let _pebble = server("pebble", format!("{quick} pebble -config {config} -dnsserver 127.0.0.1:{dns}"));
    for port in [acme, dns_management] {
        until(START, "pebble listens", || std::net::TcpStream::connect(("127.0.0.1", port)).ok());
    }

    let page = blocks("docs/acme.md", "sh");
    let (on_a_node, on_the_renewer) = page[0].split_once('\n').unwrap();
    shell(&format!("POSTHOUSECTL_SOCKET=n1/node.sock {on_a_node}"), "ctl");
    shell(on_the_renewer, "renewer");
    farm.write("hook", &page[1]);
    // Only the server and the kind of challenge differ from the page.
    let challenge = format!("--server https://127.0.0.1:{acme}/dir --http --http.port 127.0.0.1:{challenge}");
    let commands = page[2].replace("--dns rfc2136", &challenge).replace(" renew ", " renew --no-random-sleep ");
    let serial = |source: &str| shell(&format!("{source} | openssl x509 -noout -serial"), "");
    let file = ".lego/certificates/smtp.corp.example";
    let mut serials = Vec::new();
    for command in commands.lines() {
        shell(&format!("chmod +x hook; {command}"), "renewer");
        serials.push(serial(&format!("cat {file}.crt")));
        for node in 1..=3 {
            let client = format!("openssl s_client -starttls smtp -connect {}", Farm::at(node, farm.smtp));
            assert_eq!(Some(&serial(&format!("{client} -servername smtp.corp.example 2>/dev/null"))), serials.last());
        }
    }
    assert!(serials.len() == 2 && serials[0] != serials[1], "{serials:?}");

    let (token, files) = (farm.remote("renewer"), format!("--cert {0}.crt --key {0}.key", farm.path(file).display()));
    farm.ctl(1).says("tls issue intranet --smtp-name intranet.corp.example", 0, &[]);
    shell(
        "openssl req -x509 -newkey rsa:2048 -nodes -subj /CN=x -addext 'subjectAltName=DNS:*.corp.example' -keyout wide.key -out wide.crt",
        "",
    );
    let history = farm.ctl(1).ok(&["history", "list"]);
    token.says(&format!("tls import public {files}"), 0, &["unchanged"]);
    token.says(&format!("tls import default {files}"), 4, &["acme may only replace certificate public"]);
    let wide = format!("tls import public --cert {0}.crt --key {0}.key", farm.path("wide").display());
    token.says(&wide, 4, &["a name or the subject of certificate intranet"]);
    for other in ["connector list", "tls delete public", "domain add partner.example", "user set acme --role admin"] {
        token.says(other, 4, &["acme has the role certificate"]);
    }
    farm.ctl(1).says("user set acme --role admin", 8, &["may only replace certificate public"]);
    assert_eq!(farm.ctl(1).ok(&["history", "list"]).lines().count(), history.lines().count());

    assert!(!farm.ctl(1).json(&["status"])["warnings"].to_string().contains("expires in"));
    let metrics = http_get(Farm::at(1, farm.http), "/metrics").1;
    let seconds = |what: &str| {
        let series = format!("posthouse_certificate_{what}_timestamp_seconds{{name=\"public\"}} ");
        metrics.lines().find_map(|line| line.strip_prefix(&series)).unwrap().parse::<f64>().unwrap()
    };
    assert!((seconds("expiry") - seconds("start") - f64::from(SIX_DAYS)).abs() <= 1.0);
}
