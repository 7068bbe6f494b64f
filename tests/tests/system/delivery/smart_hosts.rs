//! What well-known smart hosts need, and what administrators read when one refuses. The cluster's name server is in the
//! test, and has the providers' names with addresses on loopback.
#![allow(clippy::unwrap_used, clippy::expect_used)]

use std::net::{Ipv4Addr, Ipv6Addr, SocketAddr, TcpListener, TcpStream};
use std::time::Duration;

use posthouse_tests::clients::dialog::Dialog;
use posthouse_tests::servers::name_server::{self, Fact};
use posthouse_tests::servers::scripted_host::ScriptedHost;
use posthouse_tests::servers::tls_server::{Talk, TlsServer};
use posthouse_tests::{Device, Outcome, Proc, TestCluster, claims, free_port, needs, until};

const SOON: Duration = Duration::from_secs(30);

const NAMES: &[(&str, Fact)] = &[
    ("three.example", Fact::Address(Ipv4Addr::new(127, 0, 61, 1))),
    ("three.example", Fact::Address(Ipv4Addr::new(127, 0, 61, 2))),
    ("three.example", Fact::Address(Ipv4Addr::new(127, 0, 61, 3))),
    ("corp-example.mail.protection.outlook.com", Fact::Address(Ipv4Addr::LOCALHOST)),
    ("corp-example.mail.protection.outlook.com", Fact::Address6(Ipv6Addr::LOCALHOST)),
    ("new-example.x-v1.mx.microsoft", Fact::Address(Ipv4Addr::LOCALHOST)),
    ("new-example.x-v1.mx.microsoft", Fact::Address6(Ipv6Addr::LOCALHOST)),
    ("email-smtp.eu-west-1.amazonaws.com", Fact::Address(Ipv4Addr::LOCALHOST)),
    ("corp.example", Fact::Mx(10, "filter.example")),
    ("filtered.example", Fact::Mx(10, "filter.example")),
    ("new.example", Fact::Mx(10, "new-example.x-v1.mx.microsoft")),
    ("my-corp.example", Fact::Mx(0, "filter.example")),
    ("my-corp.example", Fact::Mx(10, "mycorp-example0i.mail.protection.outlook.com")),
    ("smtp-relay.gmail.com", Fact::Address(Ipv4Addr::LOCALHOST)),
    ("smtp-relay.gmail.com", Fact::Address6(Ipv6Addr::LOCALHOST)),
];

#[test]
#[ignore = "extended: a quick test covers its subject"]
fn smart_hosts_on_one_cluster() {
    needs!("openssl");
    let dns = local();
    name_server::start(dns, NAMES);
    let mut cluster = TestCluster::one_node_with(&format!("[dns]\nservers = [\"{dns}\"]\n"));
    claims! {
        cluster;
        a_refused_password_is_tried_once,
        hosts_that_relay_by_address_get_ipv4,
        a_connector_gets_the_host_of_its_domain,
        no_connector_knows_the_clusters_ca,
        amazon_ses_gets_one_signature,
        old_tls_is_named_with_what_is_needed,
        a_certificate_of_the_ca_file_is_trusted,
        google_gets_a_name_of_the_customer,
    }
}

fn local() -> SocketAddr {
    SocketAddr::from(([127, 0, 0, 1], free_port()))
}

/// Sends a message through the first node.
fn send(cluster: &TestCluster, id: &str, recipient: &str) {
    let outcome = Device::new("127.0.31.7", cluster.nodes[0].smtp).send(id, recipient);
    assert!(matches!(outcome, Outcome::Promised(_)), "{id}: {outcome:?}");
}

/// The output of `route test --connect` on the first node.
fn test_route(cluster: &TestCluster, recipient: &str) -> String {
    String::from_utf8(cluster.own_ctl(0).run(&["route", "test", recipient, "--connect"]).stdout).unwrap()
}

fn a_refused_password_is_tried_once(cluster: &mut TestCluster) {
    let port = free_port();
    let hosts = [1, 2, 3].map(|last| {
        ScriptedHost::start(([127, 0, 61, last], port).into(), |command| match command.get(..4) {
            Some("EHLO") => Some("250-provider.example\r\n250 AUTH SCRAM-SHA-256"),
            Some("AUTH") => {
                // Other connections begin meanwhile.
                std::thread::sleep(Duration::from_millis(500));
                Some("535 5.7.139 Authentication unsuccessful, the user credentials were incorrect.")
            }
            _ => None,
        })
    });
    let logins = || hosts.iter().map(|host| host.count("AUTH")).sum::<usize>();
    let (to, file) = (format!("three.example:{port}"), cluster.path().join("password"));
    std::fs::write(&file, "wrong\n").unwrap();
    let login = ["--auth-user", "scan", "--auth-password-file", file.to_str().unwrap()];
    let retries = ["--glitch-retry-interval", "1s", "--transient-failure-retry-interval", "1s"];
    cluster.ctl.ok(&[&["route", "add", "login.example", "--to", &to, "--tls", "opportunistic"][..], &login, &retries].concat());
    (0..5).for_each(|index| send(cluster, &format!("login-{index}"), "a@login.example"));
    // An address that failed otherwise is tried again after five seconds.
    let waiting = until(SOON, "the messages were tried for seven seconds", || {
        let first = cluster.ctl.json(&["queue", "list", "--domain", "login.example"])["messages"][0].take();
        (first["attempts"].as_u64()? >= 8).then_some(first)
    });
    assert_eq!(logins(), 1);
    assert!(waiting["last_error"].as_str().unwrap().contains("correct --auth-user or the password"), "{waiting}");
    assert!(test_route(cluster, "a@login.example").contains("credentials were incorrect"));
    assert_eq!(logins(), 2, "a test logs in again");
    std::fs::write(&file, "another\n").unwrap();
    cluster.ctl.ok(&[&["route", "set", "login.example"][..], &login].concat());
    until(SOON, "a new password is tried at once", || (logins() >= 3).then_some(()));
}

fn hosts_that_relay_by_address_get_ipv4(cluster: &mut TestCluster) {
    let four = ScriptedHost::start(local(), |_| None);
    let six = ScriptedHost::start((Ipv6Addr::LOCALHOST, four.addr.port()).into(), |command| {
        command.starts_with("RCPT").then_some("550 5.7.64 TenantAttribution; Relay Access Denied")
    });
    let hosts = ["corp-example.mail.protection.outlook.com", "new-example.x-v1.mx.microsoft", "smtp-relay.gmail.com"];
    for (index, host) in hosts.into_iter().enumerate() {
        let domain = format!("listed{index}.example");
        cluster.ctl.ok(&["route", "add", &domain, "--to", &format!("{host}:{}", four.addr.port())]);
        send(cluster, host, &format!("a@{domain}"));
        until(SOON, host, || (four.count(".") + six.count("RCPT") > index).then_some(()));
        assert_eq!(six.count("RCPT"), 0, "{host}");
    }
    // For a provider that lists the IPv6 address.
    cluster.ctl.ok(&["route", "set", "listed2.example", "--source-addresses", "::1"]);
    assert!(test_route(cluster, "a@listed2.example").contains("[::1]"));
}

fn a_connector_gets_the_host_of_its_domain(cluster: &mut TestCluster) {
    let add = |tenant| ["route", "add", "tenant.example", "--preset", "microsoft365-connector", "--tenant", tenant];
    for (tenant, host) in [
        ("new.example", "new-example.x-v1.mx.microsoft:25"),
        ("my-corp.example", "mycorp-example0i.mail.protection.outlook.com:25"),
        ("corp.example", "corp-example.mail.protection.outlook.com:25"),
    ] {
        cluster.ctl.ok(&add(tenant));
        assert_eq!(cluster.ctl.json(&["route", "show", "tenant.example"])["smart_hosts"][0], host);
        cluster.ctl.ok(&["route", "remove", "tenant.example"]);
    }
    let (code, said) = cluster.ctl.fails(&add("filtered.example"));
    assert!(code != 0 && said.contains("--to HOST:25"), "{said}");
    cluster.ctl.ok(&[&add("filtered.example")[..], &["--to", "new-example.x-v1.mx.microsoft:25"]].concat());
}

fn no_connector_knows_the_clusters_ca(cluster: &mut TestCluster) {
    let add =
        "route add ca.example --preset microsoft365-connector --tenant corp.example --tls-certificate-name default";
    for host in ["corp-example.mail.protection.outlook.com", "new-example.x-v1.mx.microsoft"] {
        cluster.ctl.says(&format!("{add} --to {host}:25"), 0, &["does not recognise the certificate default"]);
        cluster.ctl.says("route remove ca.example", 0, &[]);
    }
}

fn amazon_ses_gets_one_signature(cluster: &mut TestCluster) {
    let to = format!("email-smtp.eu-west-1.amazonaws.com:{}", cluster.sink_addr.port());
    cluster.ctl.ok(&["route", "add", "ses.example", "--to", &to]);
    for algorithm in ["ed25519", "rsa"] {
        cluster.ctl.ok(&["dkim", "add", "corp.example", "--algorithm", algorithm]);
    }
    let signatures = |id: &str| {
        let message = cluster.message_with(&format!("message {id}"));
        message.lines().filter(|line| line.starts_with("DKIM-Signature:")).map(str::to_owned).collect::<Vec<_>>()
    };
    send(cluster, "by-ses", "a@ses.example");
    send(cluster, "elsewhere", "a@partner.example");
    assert!(matches!(&signatures("by-ses")[..], [one] if one.contains("a=rsa-sha256")), "{:?}", signatures("by-ses"));
    assert_eq!(signatures("elsewhere").len(), 2);

    let mut dialog = Dialog::connect("127.0.31.7".parse().unwrap(), cluster.nodes[0].smtp).unwrap();
    dialog.reply().unwrap();
    let signed = "DKIM-Signature: v=1; s=erp\r\nFrom: <erp@corp.example>\r\n\r\nmessage signed\r\n.";
    for line in ["EHLO erp.example", "MAIL FROM:<erp@corp.example>", "RCPT TO:<a@ses.example>", "DATA", signed] {
        assert!(dialog.command(line).unwrap().starts_with(['2', '3']), "{line}");
    }
    assert_eq!(signatures("signed"), ["DKIM-Signature: v=1; s=erp"]);
}

fn old_tls_is_named_with_what_is_needed(cluster: &mut TestCluster) {
    let TlsServer { certificate, key, .. } = TlsServer::new(cluster.path());
    for (name, offer) in
        [("cbc", "-tls1_2 -cipher ECDHE-RSA-AES256-SHA384"), ("tls10", "-tls1 -cipher ALL:@SECLEVEL=0")]
    {
        let (addr, domain) = (local(), format!("{name}.example"));
        let line =
            format!("s_server -www -accept {addr} -cert {} -key {} {offer}", certificate.display(), key.display());
        let args: Vec<String> = line.split(' ').map(str::to_owned).collect();
        let _openssl = Proc::start(name, cluster.path(), "openssl".as_ref(), &args);
        until(SOON, "openssl listens", || TcpStream::connect(addr).ok());
        let script = |command: &str| command.starts_with("EHLO").then_some("250-old.example\r\n250 STARTTLS");
        let host = ScriptedHost::start_with_tls(local(), script, Some(addr));
        cluster.ctl.ok(&["route", "add", &domain, "--to", &host.addr.to_string()]);
        for tls in ["opportunistic", "required"] {
            cluster.ctl.ok(&["route", "set", &domain, "--tls", tls]);
            let said = test_route(cluster, &format!("a@{domain}"));
            assert!(said.contains("TLS handshake failed") && said.contains("TLS 1.2 with ECDHE and AES-GCM"), "{said}");
            assert_eq!(said.contains("in clear text"), tls == "opportunistic", "{said}");
        }
    }
}

fn a_certificate_of_the_ca_file_is_trusted(cluster: &mut TestCluster) {
    let other = TlsServer::as_openssl_makes(cluster.path(), "other", &[]).certificate;
    for (name, args) in [("ca", &["-addext", "subjectAltName=IP:127.0.0.1"][..]), ("cn", &[]), ("sha1", &["-sha1"])] {
        let server = TlsServer::as_openssl_makes(cluster.path(), name, args);
        let (listener, own) = (TcpListener::bind(local()).unwrap(), server.certificate.clone());
        let add = format!("route add {name}.example --to {} --tls-on-connect yes", listener.local_addr().unwrap());
        std::thread::spawn(move || {
            for mut stream in listener.incoming().flatten().map(|stream| server.accept(stream)) {
                let mut reply = "220 hub.example";
                while stream.say(reply).is_ok() && stream.line().is_ok() {
                    reply = "250 ok";
                }
            }
        });
        let test = format!("route test a@{name}.example --connect");
        cluster.ctl.says(&format!("{add} --tls verified --tls-ca-file {}", other.display()), 0, &[]);
        cluster.ctl.says(&test, 1, &["certificate"]);
        cluster.ctl.says(&format!("route set {name}.example --tls-ca-file {}", own.display()), 0, &[]);
        cluster.ctl.says(&test, 0, &[]);
    }
}

fn google_gets_a_name_of_the_customer(cluster: &mut TestCluster) {
    let google = ScriptedHost::start(local(), |command| {
        (command == "EHLO localhost").then_some("421 4.7.0 Try again later, closing connection. (EHLO)")
    });
    let to = format!("smtp-relay.gmail.com:{}", google.addr.port());
    cluster.ctl.ok(&["route", "add", "google.example", "--to", &to, "--fqdn", "n1.corp.local"]);
    let said = test_route(cluster, "a@google.example");
    assert!(said.contains("EHLO is n1.corp.local") && said.contains("--fqdn"), "{said}");

    cluster.ctl.ok(&["route", "set", "google.example", "--fqdn", "localhost"]);
    send(cluster, "to-google", "a@google.example");
    until(SOON, "the queue has the reply and the remedy", || {
        let listed = cluster.ctl.json(&["queue", "list", "--domain", "google.example"]);
        let error = listed["messages"][0]["last_error"].as_str()?;
        (error.contains("421 4.7.0 Try again later") && error.contains("--fqdn")).then_some(())
    });
    let said = test_route(cluster, "a@google.example");
    assert!(said.contains("421 4.7.0 Try again later"), "{said}");
    let command = said.lines().find_map(|line| line.trim().strip_prefix("posthousectl ")).expect(&said);
    cluster.ctl.ok(&command.split(' ').collect::<Vec<_>>());
    until(SOON, "the message leaves", || (google.count(".") == 1).then_some(()));
    assert!(!test_route(cluster, "a@google.example").contains("--fqdn"));
}
