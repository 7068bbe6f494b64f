//! Smart hosts of providers: logins with OAuth2, TLS before the greeting, and what administrators read when the
//! provider refuses something.
#![allow(clippy::unwrap_used, clippy::expect_used)]

use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::time::Duration;

use posthouse_tests::cluster::START;
use posthouse_tests::faults::netns::run;
use posthouse_tests::servers::http_proxy::HttpProxy;
use posthouse_tests::servers::submission_server::{Manners, SubmissionServer};
use posthouse_tests::servers::tls_server::TlsServer;
use posthouse_tests::servers::token_endpoint::{Answers, TokenEndpoint};
use posthouse_tests::{Ability, Device, Outcome, TestCluster, needs, until};
use serde_json::{Value, json};

const SOON: Duration = Duration::from_secs(30);
/// Long enough for a second attempt, which follows after a minute.
const AFTER_RETRY: Duration = Duration::from_secs(150);
/// Has every character that a form must encode.
const SECRET: &str = "8Q~a+b&c=d%41 e";

/// A cluster with a route `cloud.example` to a provider.
struct Cloud {
    cluster: TestCluster,
    tls: TlsServer,
    endpoint: TokenEndpoint,
    server: SubmissionServer,
}

impl Cloud {
    fn start() -> Self {
        Self::beside(TestCluster::start())
    }

    fn beside(cluster: TestCluster) -> Self {
        let tls = TlsServer::new(cluster.path());
        let endpoint = TokenEndpoint::start(&tls);
        let server = SubmissionServer::start(SocketAddr::from(([127, 0, 0, 1], 0)), &tls, &endpoint);
        let secret = cluster.path().join("secret");
        std::fs::write(&secret, format!("{SECRET}\r\n")).unwrap();
        let cloud = Self { cluster, tls, endpoint, server };
        let (to, url) = (cloud.server.addr(), cloud.endpoint.url());
        let ca = cloud.tls.certificate.to_str().unwrap();
        let add = ["route", "add", "cloud.example", "--to", &to, "--tls", "verified", "--tls-ca-file", ca];
        let login = ["--auth-user", "scan@corp.example", "--oauth-secret-file", secret.to_str().unwrap()];
        let client = ["--oauth-client-id", "app", "--oauth-token-url", &url, "--oauth-scope", "https://x/.default"];
        cloud.cluster.ctl.ok(&[&add[..], &login, &client].concat());
        cloud
    }

    fn send(&self, node: usize, id: &str) {
        let outcome = Device::new("127.0.31.7", self.cluster.nodes[node].smtp).send(id, "x@cloud.example");
        assert!(matches!(outcome, Outcome::Promised(_)), "{id}: {outcome:?}");
    }

    /// Sends a message through a node, and waits until the provider has it.
    fn deliver(&self, node: usize, id: &str) {
        self.send(node, id);
        self.arrives(id);
    }

    fn arrives(&self, id: &str) {
        self.arrives_within(SOON, id);
    }

    fn arrives_within(&self, time: Duration, id: &str) {
        let text = format!("message {id}\n");
        let arrived = || self.server.seen().messages.iter().any(|message| message.contains(&text)).then_some(());
        until(time, id, arrived);
    }

    /// The answer of `route test --connect`.
    fn test(&self) -> Value {
        self.cluster.ctl.json(&["route", "test", "a@cloud.example", "--connect"])
    }

    fn set(&self, options: &[&str]) {
        self.cluster.ctl.ok(&[&["route", "set", "cloud.example"], options].concat());
    }
}

/// The files below `dir` that contain one of `needles`.
fn files_with(dir: &Path, needles: &[&[u8]], found: &mut Vec<PathBuf>) {
    for entry in std::fs::read_dir(dir).unwrap().flatten() {
        let (path, kind) = (entry.path(), entry.file_type().unwrap());
        if kind.is_dir() {
            files_with(&path, needles, found);
        // The ballast only reserves half a gigabyte of the disk.
        } else if kind.is_file() && !path.ends_with("ballast") {
            // RocksDB may delete a file at any time.
            let bytes = std::fs::read(&path).unwrap_or_default();
            if needles.iter().any(|needle| memchr::memmem::find(&bytes, needle).is_some()) {
                found.push(path);
            }
        }
    }
}

#[test]
fn device_mail_leaves_with_a_token_of_each_node() {
    needs!("openssl");
    let cloud = Cloud::start();
    // Connections that begin at the same time share one request.
    let ids: Vec<String> = (0..10).map(|index| format!("together-{index}")).collect();
    ids.iter().for_each(|id| cloud.send(0, id));
    ids.iter().for_each(|id| cloud.arrives(id));
    for node in 0..3 {
        cloud.deliver(node, &format!("from-{node}"));
    }
    let requests = cloud.endpoint.requests();
    assert_eq!(requests.len(), 3, "one request for each node: {requests:?}");
    let expected = json!({
        "grant_type": "client_credentials", "client_id": "app", "client_secret": SECRET, "scope": "https://x/.default",
    });
    assert!(requests.iter().all(|request| json!(request) == expected), "{requests:?}");
    let seen = cloud.server.seen();
    assert!(seen.commands.iter().all(|command| command == "AUTH XOAUTH2"), "{:?}", seen.commands);
    assert!(seen.responses.iter().all(|response| response.starts_with("user=scan@corp.example\x01auth=Bearer token-")));

    // A revoked token is replaced at once.
    cloud.endpoint.revoke_tokens();
    cloud.deliver(1, "after the revocation");

    // The secret is on disk only where the administrator wrote it, and tokens nowhere. Logs are files, too.
    let tokens = cloud.endpoint.tokens();
    let needles: Vec<&[u8]> = tokens.iter().map(|token| token.as_bytes()).chain([SECRET.as_bytes()]).collect();
    let mut found = Vec::new();
    files_with(cloud.cluster.path(), &needles, &mut found);
    assert_eq!(found, [cloud.cluster.path().join("secret")]);
    let shown = cloud.cluster.ctl.json(&["route", "show", "cloud.example"]);
    assert_eq!((&shown["oauth_grant"], &shown["oauth_client_id"]), (&json!("client_secret"), &json!("app")));
}

#[test]
#[ignore = "extended: a quick test covers its subject"]
fn refusals_of_the_provider_are_explained() {
    needs!("openssl");
    let cloud = Cloud::beside(TestCluster::one_node());
    let demand = |parts: &[&str]| {
        let tested = cloud.test();
        let verdict = tested["verdict"].as_str().unwrap();
        assert!(parts.iter().all(|part| verdict.contains(part)), "{parts:?}: {tested}");
        assert!(!tested["deliverable"].as_bool().unwrap_or_default(), "{tested}");
    };
    // The token endpoint.
    for (error, description, expected) in [
        ("invalid_client", "AADSTS7000222: The provided client secret keys are expired.", "create a new one"),
        ("invalid_client", "AADSTS7000215: Invalid client secret provided.", "not its ID"),
        ("unauthorized_client", "AADSTS700016: Application was not found.", "correct the client ID"),
        ("invalid_scope", "AADSTS70011", "/.default"),
    ] {
        cloud.endpoint.refuse(error, description);
        demand(&[expected, error]);
    }
    let said = cloud.cluster.ctl.run(&["route", "test", "a@cloud.example", "--connect"]).stdout;
    let said = String::from_utf8(said).unwrap();
    assert!(said.starts_with("WAITS") && said.contains("not connected") && !said.contains("usable"), "{said}");
    let other = |status, header, body: &str| Answers::Other { status, header, body: body.to_owned() };
    for (answers, expected) in [
        (other(429, "Retry-After: 600", "{}"), "answered 429"),
        (other(503, "", "<html>"), "answered 503"),
        (other(302, "Location: https://localhost/", ""), "correct the token URL"),
        (other(200, "", "{\"access_token\""), "without a token"),
        (other(200, "", &"x".repeat(1 << 20)), "no valid answer"),
        (Answers::Silence, "did not answer in time"),
    ] {
        cloud.endpoint.answer(answers);
        demand(&[expected]);
    }
    // The mail server. Each test begins with a new request, although the last one failed.
    cloud.endpoint.answer(Answers::Token { expires_in: None });
    for (manners, expected) in [
        (
            Manners { refusal: Some("535 5.7.3 Authentication unsuccessful"), ..Manners::default() },
            "Enterprise applications",
        ),
        (Manners { refusal: Some("535 5.7.139 Authentication unsuccessful"), ..Manners::default() }, "sign-in log"),
        (Manners { refusal: Some("535 5.7.8 no - gsmtp"), explains: true, ..Manners::default() }, "Google"),
        (Manners { mechanisms: "PLAIN LOGIN", ..Manners::default() }, "no OAuth2 login"),
    ] {
        cloud.server.behave(manners);
        demand(&[expected]);
    }
    // Nothing but tokens was ever sent.
    let commands = cloud.server.seen().commands;
    assert!(commands.iter().all(|command| command == "AUTH XOAUTH2"), "{commands:?}");

    cloud.server.behave(Manners { mechanisms: "XOAUTH2 OAUTHBEARER", challenge: "334", ..Manners::default() });
    let tested = cloud.test();
    assert!(tested["connected"].as_str().unwrap().contains("with TLS, logged in as scan@corp.example"), "{tested}");
    assert_eq!(cloud.server.seen().commands.last().unwrap(), "AUTH OAUTHBEARER");
    assert!(cloud.server.seen().messages.is_empty(), "a test sends no message");

    // As behind a firewall that inspects TLS.
    let ctl = &cloud.cluster.ctl;
    ctl.ok(&["route", "add", "firewall.example", "--to", &cloud.server.addr(), "--tls", "verified"]);
    let verdict = ctl.json(&["route", "test", "a@firewall.example", "--connect"])["verdict"].clone();
    assert!(verdict.as_str().unwrap().contains("--tls-ca-file"), "{verdict}");

    // Routes that are valid and may not work, or not be safe.
    let password = cloud.cluster.path().join("secret").display().to_string();
    let login = format!("firewall.example --auth-user scan --auth-password-file {password}");
    for (change, warning) in [
        ("firewall.example --to 127.0.0.1:587 --tls-on-connect yes".to_owned(), "port 587 usually expects STARTTLS"),
        ("firewall.example --to smtp.sendgrid.net:587 --dry-run".to_owned(), "lacks the limits of --preset sendgrid"),
        (format!("{login} --tls-on-connect no --tls off"), "a password is never sent without TLS"),
    ] {
        let output = ctl.run(&["route", "set"].into_iter().chain(change.split(' ')).collect::<Vec<_>>());
        let said = String::from_utf8_lossy(&output.stderr);
        assert!(output.status.success() && said.contains(warning), "{change}: {said}");
    }
}

#[test]
#[ignore = "extended: a quick test covers its subject"]
fn other_secrets_are_used_as_they_are() {
    needs!("openssl");
    let cloud = Cloud::beside(TestCluster::one_node());
    let dir = cloud.cluster.path();
    let [certificate, key] =
        [&cloud.tls.certificate, &cloud.tls.key].map(|file| std::fs::read_to_string(file).unwrap());
    let account = json!({
        "type": "service_account", "client_email": "relay@project.example", "private_key_id": "k1", "private_key": key,
        "token_uri": cloud.endpoint.url(),
    });
    let user = json!({ "type": "authorized_user", "client_id": "app", "client_secret": "s", "refresh_token": "r" });
    for (name, text, grant, field) in [
        ("app.pem", format!("{certificate}{key}"), "certificate", "client_assertion"),
        ("account.json", account.to_string(), "service_account", "assertion"),
        ("user.json", user.to_string(), "refresh_token", "refresh_token"),
    ] {
        std::fs::write(dir.join(name), text).unwrap();
        let url = cloud.endpoint.url();
        cloud.set(&["--oauth-secret-file", dir.join(name).to_str().unwrap(), "--oauth-token-url", &url]);
        assert_eq!(cloud.cluster.ctl.json(&["route", "show", "cloud.example"])["oauth_grant"], grant);
        assert!(cloud.test()["connected"].as_str().unwrap().contains("logged in"), "{grant}");
        let request = cloud.endpoint.requests().pop().unwrap();
        assert!(request.contains_key(field) && !request.values().any(|value| value == SECRET), "{request:?}");
    }
    // A certificate says when it expires.
    let ends = cloud.cluster.ctl.json(&["route", "show", "cloud.example"])["oauth_secret_expires_at"].clone();
    assert_eq!(ends, "", "a refresh token does not");
    let proxy = HttpProxy::start();
    cloud.set(&["--oauth-proxy", &proxy.addr(), "--oauth-secret-file", dir.join("user.json").to_str().unwrap()]);
    let url = cloud.cluster.ctl.json(&["route", "show", "cloud.example"])["oauth_token_url"].clone();
    assert_eq!(url, cloud.endpoint.url(), "the same secret keeps its token endpoint");
    assert!(cloud.test()["connected"].as_str().unwrap().contains("logged in"));
    let target = cloud.endpoint.url().replace("https://", "").split('/').next().unwrap().to_owned();
    assert_eq!(proxy.targets(), [target]);
    proxy.refuse("HTTP/1.1 407 Proxy Authentication Required");
    cloud.set(&["--oauth-client-id", "another"]);
    let verdict = cloud.test()["verdict"].clone();
    assert!(verdict.as_str().unwrap().contains("the proxy refused a connection"), "{verdict}");
    let (code, said) = cloud.cluster.ctl.fails(&["route", "set", "cloud.example", "--oauth-client-id", ""]);
    assert!(code != 0 && said.contains("PH-ROUTE-004"), "{said}");
}

#[test]
#[ignore = "extended: a quick test covers its subject"]
fn replaced_refresh_tokens_reach_all_nodes() {
    needs!("openssl");
    let mut cloud = Cloud::start();
    let first = "refresh-first";
    cloud.endpoint.replace_refresh_tokens(first);
    let user = json!({ "type": "authorized_user", "client_id": "app", "client_secret": "s", "refresh_token": first });
    let file = cloud.cluster.path().join("user.json");
    std::fs::write(&file, user.to_string()).unwrap();
    let url = cloud.endpoint.url();
    cloud.set(&["--oauth-secret-file", file.to_str().unwrap(), "--oauth-token-url", &url]);
    // All nodes need a token at the same time, and the provider accepts each refresh token once.
    for node in 0..3 {
        cloud.send(node, &format!("together-{node}"));
    }
    // A node may wait longer for its turn than a message does.
    (0..3).for_each(|node| cloud.arrives_within(AFTER_RETRY, &format!("together-{node}")));
    assert_eq!(cloud.endpoint.requests().len(), 3);
    // The next one is still known after a restart of all nodes: none stops before it is stored.
    for node in &mut cloud.cluster.procs {
        assert_eq!(node.take().unwrap().terminate(), Some(0));
    }
    for node in 0..3 {
        cloud.cluster.restart_node(node);
    }
    cloud.cluster.wait_healthy();
    cloud.send(1, "after the restart");
    cloud.arrives_within(AFTER_RETRY, "after the restart");
    let used: Vec<String> =
        cloud.endpoint.requests().into_iter().map(|mut form| form.remove("refresh_token").unwrap()).collect();
    assert_eq!(used, [first, "refresh-1", "refresh-2", "refresh-3"]);
    // The last token is stored while the mail goes on.
    until(START, "all members have the same state", || cloud.cluster.agrees().then_some(()));
    let needles: Vec<&[u8]> = used.iter().map(String::as_bytes).collect();
    let mut found = Vec::new();
    files_with(cloud.cluster.path(), &needles, &mut found);
    assert_eq!(found, [file], "it is encrypted");
}

#[test]
#[ignore = "extended: a quick test covers its subject"]
fn tls_begins_by_port_or_by_setting() {
    needs!(Ability::Root, "openssl");
    let cloud = Cloud::beside(TestCluster::one_node());
    let connected = || cloud.test()["connected"].as_str().unwrap_or_default().contains("with TLS");
    let verdict = || cloud.test()["verdict"].as_str().unwrap_or_default().to_owned();
    let implicit = Manners { tls_on_connect: true, ..Manners::default() };

    cloud.server.behave(implicit.clone());
    cloud.set(&["--tls-on-connect", "yes"]);
    assert!(connected());
    cloud.deliver(0, "implicit");
    cloud.server.behave(Manners::default());
    assert!(verdict().contains("--tls-on-connect no"), "{}", verdict());

    // On port 465 the setting is not needed, not even for a server that uses STARTTLS there, such as Exchange.
    let at_465 = SubmissionServer::start("127.0.0.1:465".parse().unwrap(), &cloud.tls, &cloud.endpoint);
    let secret = cloud.cluster.path().join("secret").display().to_string();
    cloud.set(&["--to", "127.0.0.1:465", "--tls-on-connect", "", "--oauth-secret-file", &secret]);
    for manners in [implicit, Manners::default()] {
        at_465.behave(manners);
        assert!(connected(), "{}", verdict());
    }
    let refused = cloud.cluster.ctl.fails(&["route", "add", "clear.example", "--to", "127.0.0.1:465", "--tls", "off"]);
    assert!(refused.0 != 0 && refused.1.contains("--tls-on-connect no"), "{refused:?}");

    // Presets leave their values in the route.
    cloud.cluster.ctl.ok(&[
        "route",
        "add",
        "relay.example",
        "--preset",
        "google-relay",
        "--max-connections-total",
        "2",
    ]);
    let shown = cloud.cluster.ctl.json(&["route", "show", "relay.example"]);
    assert_eq!(shown["smart_hosts"], json!(["smtp-relay.gmail.com:587"]));
    assert_eq!((&shown["tls"], &shown["max_connections_total"]), (&json!("verified"), &json!(2)));
}

#[test]
#[ignore = "extended: a quick test covers its subject"]
fn a_pfx_file_is_a_secret() {
    needs!("openssl");
    let cloud = Cloud::beside(TestCluster::one_node());
    let file = cloud.cluster.path().join("app.pfx").display().to_string();
    let export = |password: &str| {
        let [certificate, key] = [&cloud.tls.certificate, &cloud.tls.key].map(|file| file.to_str().unwrap());
        run("openssl", &["pkcs12", "-export", "-in", certificate, "-inkey", key, "-out", &file, "-passout", password]);
    };
    let logs_in = |file: &str| {
        cloud.set(&["--oauth-secret-file", file]);
        assert_eq!(cloud.test()["deliverable"], true);
        assert!(cloud.endpoint.requests().pop().unwrap().contains_key("client_assertion"));
    };
    export("pass:");
    logs_in(&file);
    // Without a terminal, the password cannot be asked for.
    export("pass:secret");
    let (_, said) =
        cloud.cluster.ctl.fails(&["route", "set", "cloud.example", "--oauth-secret-file", &file, "-o", "json"]);
    let problem: Value = serde_json::from_str(&said).unwrap();
    let (_, command) = problem["fix"].as_str().unwrap().split_once("openssl ").expect(&said);
    let words: Vec<&str> = command.split(' ').collect();
    run("openssl", &[&words[..], &["-passin", "pass:secret"]].concat());
    logs_in(words.last().unwrap());
}

#[test]
#[ignore = "extended: a quick test covers its subject"]
fn an_empty_trust_store_is_named() {
    needs!("openssl");
    let mut cloud = Cloud::start();
    cloud.set(&["--tls-ca-file", ""]);
    cloud.cluster.ctl.ok(&["route", "add", "plain.example", "--to", &cloud.server.addr(), "--tls", "verified"]);
    let empty = cloud.cluster.path().join("no-certificates");
    std::fs::create_dir(&empty).unwrap();
    cloud.cluster.kill_node(0);
    let variables = ["-u".to_owned(), "SSL_CERT_FILE".to_owned(), format!("SSL_CERT_DIR={}", empty.display())];
    cloud.cluster.nodes[0].under = [&["env".to_owned()][..], &variables].concat();
    cloud.cluster.restart_node(0);
    cloud.cluster.wait_healthy();
    // The token endpoint, then the smart host.
    for recipient in ["a@cloud.example", "a@plain.example"] {
        for (node, expected) in [(0, [1, 0]), (1, [0, 1])] {
            let tested = cloud.cluster.own_ctl(node).json(&["route", "test", recipient, "--connect"]);
            let count = |advice| tested["verdict"].as_str().unwrap().matches(advice).count();
            assert_eq!(["install the package ca-certificates", "a firewall"].map(count), expected, "{tested}");
        }
    }
    let warnings = cloud.cluster.ctl.json(&["status"])["warnings"].to_string();
    assert!(warnings.contains("\"n1 cannot verify public certificates: the trust store is empty"), "{warnings}");
}

#[test]
#[ignore = "extended: a quick test covers its subject"]
fn a_proxy_gets_its_login() {
    needs!("openssl");
    let (cloud, proxy, password) = (Cloud::start(), HttpProxy::start(), "p@ss: w0rd/of-the-proxy");
    let (ctl, file) = (&cloud.cluster.ctl, cloud.cluster.path().join("proxy-password"));
    proxy.require(r"CORP\relay", password);
    std::fs::write(&file, format!("{password}\n")).unwrap();
    let verdict = || cloud.test()["verdict"].as_str().unwrap().to_owned();

    // The advice works for a route that names the proxy itself.
    let secret = cloud.cluster.path().join("secret").display().to_string();
    cloud.set(&[
        "--oauth-proxy",
        &format!("http://{}/", proxy.addr()),
        "--oauth-secret-file",
        &secret,
        "--glitch-retry-interval",
        "2s",
    ]);
    cloud.send(1, "before the login");
    let said = verdict();
    let (_, command) = said.split_once("it needs a login: posthousectl ").expect(&said);
    let command = command.replace("USER", r"CORP\relay").replace("FILE", file.to_str().unwrap());
    ctl.ok(&command.split(' ').collect::<Vec<_>>());
    cloud.arrives("before the login");

    // Other routes use it too, also with a new data key. Another client ID needs a new token.
    ctl.ok(&["tls", "ca", "rotate", "--yes"]);
    let tunnels = proxy.targets().len();
    cloud.set(&["--oauth-proxy", "", "--oauth-client-id", "second"]);
    assert!(verdict().starts_with("would be sent") && proxy.targets().len() > tunnels, "{}", verdict());

    let with_password = format!("http://relay:{password}@{}", proxy.addr());
    let setting = format!("https_proxy={with_password}");
    for args in
        [&["settings", "set", &setting][..], &["route", "set", "cloud.example", "--oauth-proxy", &with_password]]
    {
        let (code, said) = ctl.fails(args);
        assert!(code == 8 && said.contains("--password-file") && !said.contains("w0rd"), "{said}");
    }
    let mut found = Vec::new();
    files_with(cloud.cluster.path(), &[password.as_bytes()], &mut found);
    assert_eq!(found, [file], "it is encrypted");

    // Another proxy does not get the password.
    let other = HttpProxy::start();
    other.require(r"CORP\relay", password);
    ctl.ok(&["settings", "set", &format!(r"https_proxy=CORP\relay@{}", other.addr())]);
    cloud.set(&["--oauth-client-id", "third"]);
    assert!(verdict().contains("it needs a login"), "{}", verdict());
    other.refuse("HTTP/1.1 407 Proxy Authentication Required\r\nProxy-Authenticate: NTLM");
    assert!(verdict().contains("it offers no Basic login"), "{}", verdict());
}
