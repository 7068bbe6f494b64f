//! Each secret field gets a marked value. No answer, page or log has that value, or the form in which it is stored.
#![allow(clippy::unwrap_used, clippy::expect_used)]

use std::collections::{BTreeMap, BTreeSet};
use std::fs::read_to_string;
use std::path::Path;

use posthouse_tests::clients::visitor::{CONSOLE, Page, password};
use posthouse_tests::servers::directory::Slapd;
use posthouse_tests::servers::tls_server::TlsServer;
use posthouse_tests::{TestCluster, needs};
use regex::bytes::Regex;
use serde_json::{Value, json};

use super::api_description::description;
use super::site::{send, token};

/// So many characters of a secret count as a leak.
const PART: usize = 14;

struct Site {
    cluster: TestCluster,
    admin_token: String,
    /// What no answer may have.
    secrets: BTreeSet<String>,
    /// The secret fields that got a value, as `PutAlertRequest.url`.
    filled: BTreeSet<String>,
    /// The answers, each with its question.
    answers: Vec<(String, String)>,
}

impl Site {
    fn call(&self, token: &str, name: &str, request: &Value) -> Page {
        let options = ["-H", &format!("Authorization: Bearer {token}"), "--data-binary", &request.to_string()];
        self.cluster.stranger(0).request(&format!("/api/v1/{name}"), &options)
    }

    /// Makes a call as admin, first as a dry run if it has options. Its answers must not have the secret either.
    #[track_caller]
    fn fill(&mut self, name: &str, field: &str, secret: &str, mut request: Value, status: u16) {
        // The middle of a key in PEM, or the end of a URL.
        let line = secret.lines().nth(secret.lines().count() / 2).unwrap();
        self.secrets.insert(line[line.len() - PART..].to_owned());
        self.filled.insert(format!("{name}Request.{field}"));
        request[field] = secret.into();
        let mut tried = request.clone();
        tried["options"] = json!({"dry_run": true});
        let pages = [tried, request].map(|request| self.call(&self.admin_token, name, &request));
        assert_eq!(pages[1].status, status, "{name}: {}", pages[1].body);
        self.answers.extend(pages.map(|page| (name.to_owned(), page.body)));
    }
}

#[test]
#[ignore = "extended: a quick test covers its subject"]
fn no_answer_has_a_marked_secret() {
    needs!("curl", "openssl", "/usr/sbin/slapd");
    let cluster = TestCluster::one_node_with(&format!("{CONSOLE}[log]\nlevel = \"debug\"\n"));
    let admin_token = token(&cluster, "writer", "admin");
    let secrets = [admin_token[admin_token.len() - PART..].to_owned(), password("otto")].into();
    let mut site = Site { cluster, admin_token, secrets, filled: BTreeSet::new(), answers: Vec::new() };
    let operator = site.cluster.invited("otto", "operator");
    let first = site.cluster.ctl.last_change()["revision"].as_u64().unwrap();

    // Twice, so that the history has an old and a new secret.
    for (round, create) in [("one", true), ("two", false)] {
        fill_all(&mut site, round, create);
    }
    let description = description(&site.cluster);
    assert_eq!(site.filled, secret_fields_of_requests(&description), "each secret field needs a marked value");
    let misplaced = site.call(&site.admin_token, "TestCredential", &json!({"password": 47_114_711_471_147_u64}));
    assert!(misplaced.status == 400 && misplaced.body.contains("a string for `password`"), "{}", misplaced.body);
    site.answers.push(("a number".to_owned(), misplaced.body));
    site.secrets.insert("47114711471147".to_owned());
    let (typed, as_url) = ("marked-in-the-wrong-field", "smtp://u:marked-in-the-wrong-field@127.0.0.1:1");
    site.secrets.insert(typed.to_owned());
    site.cluster.stranger(0).post("/sign-in", &[("user", typed), ("password", "x")]).has(403, &[]);
    let (code, said) = site.cluster.ctl.line(&format!("route add z.example --to {as_url}"));
    assert!(code != 0 && said.contains("@127.0.0.1:1"), "{said}");
    site.answers.push(("a URL".to_owned(), said));

    // Deliveries fail with these secrets, which is worth a log line and a warning.
    for domain in ["password.example", "oauth.example"] {
        send(site.cluster.nodes[0].smtp, ["127.0.31.7", "mfp"], ["scan@corp.example", &format!("a@{domain}")], "Scan");
    }
    let stored = stored_forms(&site.cluster.nodes[0].dir.join("data/raft/db"));
    let names = ["password_phc", "phc", "sealed_ca_key", "sealed_key", "sealed_oidc_secret", "sealed_password"];
    for name in names.into_iter().chain(["sealed_proxy_password", "sealed_url", "stored_key", "token_sha256"]) {
        assert!(stored.contains_key(name), "the disk has no {name}: {:?}", stored.keys());
    }
    site.secrets.extend(stored.into_values().flatten());

    // The highest role below admin.
    let reader = token(&site.cluster, "reader", "operator");
    let last = site.cluster.ctl.last_change()["revision"].as_u64().unwrap();
    let names = description["paths"].as_object().unwrap().keys().filter_map(|path| path.strip_prefix("/api/v1/"));
    let mut calls: Vec<(&str, Value)> = names.map(|name| (name, json!({}))).collect();
    calls.push(("ReadLog", json!({"level": "trace", "limit": 10_000})));
    let mut pages = operator.get("/roles").all("<code>GET\\S* ([^<]*)</code>");
    assert!(pages.len() > 50, "{pages:?}");
    for revision in first..=last {
        calls.push(("HistoryDiff", json!({"from": revision - 1, "to": revision})));
        pages.push(format!("/history?revision={revision}"));
    }
    for (name, request) in calls {
        site.answers.push((format!("{name} {request}"), site.call(&reader, name, &request).body));
    }
    site.answers.extend(pages.into_iter().map(|path| (path.clone(), operator.get(&path).body)));
    for line in ["export", "audit -o json", "history list -o json", &format!("history rollback {first} --dry-run")] {
        site.answers.push((line.to_owned(), site.cluster.ctl.says(line, 0, &[])));
    }
    site.answers.push(("the log".to_owned(), site.cluster.procs[0].as_ref().unwrap().log_text()));

    for (question, answer) in &site.answers {
        let leaked: Vec<&String> = site.secrets.iter().filter(|secret| answer.contains(*secret)).collect();
        assert!(leaked.is_empty(), "{question} has {leaked:?}");
    }
    let has_hidden = |part: &str| site.answers.iter().any(|(_, answer)| answer.contains(part));
    assert!(has_hidden(r#""field":"auth.sealed_password","before":"<hidden>","after":"<hidden>""#));
    assert!(has_hidden("auth password: "), "the console has shown no such change");
}

fn fill_all(site: &mut Site, round: &str, create: bool) {
    let marked = |what: &str| format!("{round}-marked-{what}-{round}");
    let folder = site.cluster.path().join(round);
    std::fs::create_dir(&folder).unwrap();

    for (name, field) in [("password", "auth_password"), ("oauth", "oauth_secret")] {
        let mut route = json!({
            "name": name, "address_spaces": [format!("{name}.example")], "smart_hosts": ["localhost:1"], "auth_user": "u",
        });
        if name == "oauth" {
            route["oauth_client_id"] = "app".into();
            route["oauth_token_url"] = "https://127.0.0.1:1/token".into();
        }
        site.fill("PutRoute", field, &marked(field), json!({"route": route, "create": create}), 200);
    }
    let alert = json!({"alert": {"name": "chat"}, "create": create});
    site.fill("PutAlert", "url", &format!("https://127.0.0.1:1/{}", marked("webhook")), alert, 200);

    let login =
        json!({"credential": {"user": "erp", "senders": ["erp@corp.example"]}, "create": create, "scram": true});
    site.fill("PutCredential", "password", &marked("login"), login, 200);
    site.fill("TestCredential", "password", &marked("mistyped"), json!({"user": "erp"}), 200);
    site.fill("CreateBackup", "passphrase", &marked("backup"), json!({}), 200);
    site.fill("SetDailyBackup", "passphrase", &marked("daily"), json!({}), 200);

    let reader = format!(
        "dn: cn=svc,dc=corp,dc=example\nobjectClass: person\ncn: svc\nsn: svc\nuserPassword: {}\n",
        marked("ldap")
    );
    let slapd = Slapd::start(&folder.join("ldap"), &reader);
    let directory = json!({
        "name": "site", "servers": [slapd.url], "user": "cn=svc,dc=corp,dc=example", "kind": "ldap",
        "base": "dc=corp,dc=example", "user_filter": "(uid={user})", "tls_ca": read_to_string(&slapd.authority).unwrap(),
    });
    site.fill("PutDirectory", "password", &marked("ldap"), json!({"directory": directory, "create": create}), 200);

    let values = |pairs: &[(&str, &str)]| json!({"values": Vec::from_iter(pairs.iter().map(|(key, value)| json!({"key": key, "value": value})))});
    site.fill("SetSettings", "proxy_password", &marked("proxy"), values(&[("https_proxy", "u@127.0.0.1:1")]), 200);
    let provider = values(&[("oidc_issuer", "https://127.0.0.1:1"), ("oidc_client_id", "console")]);
    site.fill("SetSettings", "oidc_secret", &marked("openid"), provider, 200);

    let tls = TlsServer::new(&folder);
    let key = read_to_string(&tls.key).unwrap();
    let certificate = json!({"name": "public", "chain_pem": read_to_string(&tls.certificate).unwrap()});
    site.fill("ImportCertificate", "key_pem", &key, certificate, 200);
    site.fill("AddDkimKey", "private_key", &key, json!({"domain": format!("{round}.example")}), 200);
    site.fill("AddDkimKey", "private_key", &marked("not-a-key"), json!({"domain": "corp.example"}), 400);
}

/// The fields of requests that the description marks as secret.
fn secret_fields_of_requests(description: &Value) -> BTreeSet<String> {
    let mut found = BTreeSet::new();
    for (message, schema) in description["components"]["schemas"].as_object().unwrap() {
        for (field, property) in schema["properties"].as_object().into_iter().flatten() {
            if message.ends_with("Request") && property.to_string().contains(r#""format":"password""#) {
                found.insert(format!("{message}.{field}"));
            }
        }
    }
    found
}

/// The ends of the sealed and hashed secrets in the write-ahead logs of a database, by the name of their field.
fn stored_forms(dir: &Path) -> BTreeMap<String, BTreeSet<String>> {
    let pattern = Regex::new(r#""(sealed_\w+|\w*phc|stored_key|server_key|token_sha256)"[:,]"([!#-~]{20,})""#).unwrap();
    let mut found = BTreeMap::<String, BTreeSet<String>>::new();
    for path in std::fs::read_dir(dir).unwrap().map(|file| file.unwrap().path()) {
        if path.extension().is_some_and(|extension| extension == "log") {
            for secret in pattern.captures_iter(&std::fs::read(path).unwrap()) {
                let [name, value] = [&secret[1], &secret[2]].map(String::from_utf8_lossy);
                found.entry(name.into_owned()).or_default().insert(value[value.len() - PART..].to_owned());
            }
        }
    }
    found
}
