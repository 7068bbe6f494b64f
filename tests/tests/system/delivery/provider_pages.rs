//! The pages of the manual about Microsoft 365 and Google, followed from the installation to a delivered scan: each
//! command as it stands there, with servers of the test in place of the providers'.
#![allow(clippy::unwrap_used, clippy::expect_used)]

use std::net::{Ipv4Addr, SocketAddr};
use std::os::unix::fs::PermissionsExt;
use std::path::Path;
use std::process::Command;
use std::time::Duration;

use posthouse_tests::faults::netns::run;
use posthouse_tests::servers::mail_server::MailServer;
use posthouse_tests::servers::name_server::{self, Fact};
use posthouse_tests::servers::submission_server::{Manners, SubmissionServer};
use posthouse_tests::servers::tls_server::{TestAuthority, TlsServer};
use posthouse_tests::servers::token_endpoint::TokenEndpoint;
use posthouse_tests::{Ability, Device, Outcome, TestCluster, free_port, needs, repository, until};
use serde_json::json;

/// Long enough for a second attempt, which follows after a minute.
const SOON: Duration = Duration::from_secs(150);

const TOKENS: Ipv4Addr = Ipv4Addr::new(127, 0, 60, 1);
const OFFICE: Ipv4Addr = Ipv4Addr::new(127, 0, 60, 2);
const GMAIL: Ipv4Addr = Ipv4Addr::new(127, 0, 60, 3);
const RELAY: Ipv4Addr = Ipv4Addr::new(127, 0, 60, 4);
const CONNECTOR: Ipv4Addr = Ipv4Addr::new(127, 0, 60, 5);

const NAMES: &[(&str, Fact)] = &[
    ("login.microsoftonline.com", Fact::Address(TOKENS)),
    ("oauth2.googleapis.com", Fact::Address(TOKENS)),
    ("smtp.office365.com", Fact::Address(OFFICE)),
    ("smtp.gmail.com", Fact::Address(GMAIL)),
    ("smtp-relay.gmail.com", Fact::Address(RELAY)),
    ("corp-example.mail.protection.outlook.com", Fact::Address(CONNECTOR)),
];

/// The commands of a page in their order: each code block, and each command about routes in the text.
fn commands(page: &str) -> Vec<String> {
    let text = std::fs::read_to_string(repository().join("docs").join(page)).unwrap();
    let (mut all, mut block) = (Vec::new(), None::<String>);
    for line in text.lines() {
        match (&mut block, line) {
            (None, "```sh") => block = Some(String::new()),
            (None, _) => {
                let spans = line.split('`').skip(1).step_by(2);
                all.extend(spans.filter(|span| span.starts_with("posthousectl route ")).map(str::to_owned));
            }
            (Some(_), "```") => all.extend(block.take()),
            (Some(lines), _) => lines.push_str(&format!("{line}\n")),
        }
    }
    all
}

/// Puts a `posthousectl` for this cluster into `dir/bin`.
fn add_program(cluster: &TestCluster, dir: &Path) {
    let command = cluster.ctl.command(&[]);
    let words = [command.get_program()].into_iter().chain(command.get_args());
    let words: Vec<String> = words.map(|word| format!("'{}'", word.to_str().unwrap())).collect();
    let file = dir.join("bin/posthousectl");
    std::fs::create_dir_all(dir.join("bin")).unwrap();
    std::fs::write(&file, format!("#!/bin/sh\nexec {} \"$@\"\n", words.join(" "))).unwrap();
    std::fs::set_permissions(&file, std::fs::Permissions::from_mode(0o755)).unwrap();
}

#[test]
#[ignore = "extended: a quick test covers its subject"]
fn pages_lead_to_a_delivered_scan() {
    needs!(Ability::Root, "openssl");
    let dns = SocketAddr::from(([127, 0, 0, 1], free_port()));
    name_server::start(dns, NAMES);
    let mut cluster = TestCluster::one_node_with(&format!("[dns]\nservers = [\"{dns}\"]\n"));
    let dir = cluster.path().join("administrator");
    add_program(&cluster, &dir);
    let authority = TestAuthority::new(&dir);
    let names: Vec<&str> = NAMES.iter().map(|(name, _)| *name).collect();
    let tls = TlsServer::named(&dir, &names, Some(&authority));
    cluster.kill_node(0);
    cluster.nodes[0].under = vec!["env".to_owned(), format!("SSL_CERT_FILE={}", authority.certificate.display())];
    cluster.restart_node(0);
    cluster.wait_healthy();

    let endpoint = TokenEndpoint::start_at((TOKENS, 443).into(), &tls);
    let office = SubmissionServer::start((OFFICE, 587).into(), &tls, &endpoint);
    let gmail = SubmissionServer::start((GMAIL, 465).into(), &tls, &endpoint);
    gmail.behave(Manners { tls_on_connect: true, mechanisms: "LOGIN XOAUTH2 OAUTHBEARER", ..Manners::default() });
    let relay = MailServer::start((RELAY, 587).into(), Some(&tls));
    let connector = MailServer::start((CONNECTOR, 25).into(), Some(&tls));
    let submitted = |server: &SubmissionServer| server.seen().messages;
    let relayed = |server: &MailServer| server.messages().into_iter().map(|message| message.text).collect::<Vec<_>>();
    let arrived = |preset: &str| match preset {
        "microsoft365" => submitted(&office),
        "microsoft365-connector" => relayed(&connector),
        "google-relay" => relayed(&relay),
        "gmail" => submitted(&gmail),
        _ => panic!("no server for {preset}"),
    };

    // What the administrator gets from the providers.
    std::fs::write(dir.join("secret"), "8Q~a+b&c\n").unwrap();
    let key = run("openssl", &["genpkey", "-algorithm", "RSA", "-pkeyopt", "rsa_keygen_bits:2048", "-quiet"]);
    let account = json!({
        "type": "service_account", "client_email": "posthouse@project.example", "private_key_id": "k1", "private_key": key,
    });
    std::fs::write(dir.join("key.json"), account.to_string()).unwrap();
    let path = format!("{}:{}", dir.join("bin").display(), std::env::var("PATH").unwrap());
    let mut presets = Vec::new();
    for page in ["microsoft-365.md", "google.md"] {
        // The page about the installation has made it.
        cluster.ctl.ok(&["route", "add", "corp.example", "--to", &cluster.sink_addr.to_string()]);
        for text in commands(page) {
            let text = text.replace("CLIENT_ID", "6731de76-14a6-49ae-97bc-6eba6914391e");
            let output = Command::new("sh").args(["-ec", &text]).env("PATH", &path).current_dir(&dir).output().unwrap();
            let said = [output.stdout, output.stderr].concat();
            assert!(output.status.success(), "{page}: {text}\n{}", String::from_utf8_lossy(&said));
            let Some((_, rest)) = text.split_once("--preset ") else { continue };
            let preset = rest.split_whitespace().next().unwrap();
            let outcome = Device::new("127.0.31.7", cluster.nodes[0].smtp).send(preset, "someone@partner.example");
            assert!(matches!(outcome, Outcome::Promised(_)), "{preset}: {outcome:?}");
            let line = format!("message {preset}\n");
            until(SOON, preset, || arrived(preset).iter().any(|message| message.contains(&line)).then_some(()));
            presets.push(preset.to_owned());
        }
    }
    assert_eq!(presets, ["microsoft365", "microsoft365-connector", "google-relay", "gmail"]);
}
