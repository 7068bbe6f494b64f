//! Signing in by OpenID Connect, set up with the command of `docs/entra-id.md`.
#![allow(clippy::unwrap_used, clippy::expect_used)]

use std::path::Path;

use posthouse_tests::clients::visitor::{CONSOLE, Page, Visitor};
use posthouse_tests::cluster::{START, repository};
use posthouse_tests::faults::netns::run;
use posthouse_tests::servers::openid_provider::{CLIENT_ID, CLIENT_SECRET, OpenIdProvider};
use posthouse_tests::servers::tls_server::TlsServer;
use posthouse_tests::tools::tools;
use posthouse_tests::{Proc, TestCluster, claims, free_port, needs, until};
use serde_json::{Value, json};

use super::site::{blocks, restart_under};

struct Site {
    cluster: TestCluster,
    provider: OpenIdProvider,
}

impl Site {
    /// A browser at the second node that the provider sends back, and the path that it is sent to.
    fn begin(&self, claims: &Value, key: &Path) -> (Visitor, String) {
        let mut visitor = self.cluster.stranger(0);
        let begun = visitor.get("/sign-in/oidc?next=/queue");
        visitor.keep(begun.has(303, &[]));
        let mut all = json!({"sub": "subject-1", "preferred_username": "Anna.Berg@corp.example", "roles": ["Other", "Posthouse.Helpdesk"]});
        all.as_object_mut().unwrap().extend(claims.as_object().unwrap().clone());
        let back = self.provider.authorize(begun.header("location"), &all, key);
        (visitor.at(&self.cluster, 1), back.strip_prefix(&visitor.origin).unwrap().to_owned())
    }

    fn sign_in(&self, claims: &Value) -> (Visitor, Page) {
        let (mut visitor, back) = self.begin(claims, &self.provider.key);
        let page = visitor.get(&back);
        visitor.keep(&page);
        (visitor, page)
    }
}

#[test]
#[ignore = "extended: a quick test covers its subject"]
fn the_provider_names_person_and_role() {
    needs!("curl", "openssl", "node", tools().join("node_modules/oidc-provider"));
    let mut cluster = TestCluster::start_with(CONSOLE);
    let tls = TlsServer::new(cluster.path());
    let provider = OpenIdProvider::start(&tls);
    restart_under(&mut cluster, &["env".to_owned(), format!("SSL_CERT_FILE={}", tls.certificate.display())]);
    let secret = cluster.path().join("secret.txt");
    std::fs::write(&secret, format!("{CLIENT_SECRET}\n")).unwrap();
    let command = blocks("docs/entra-id.md", "sh").into_iter().find(|block| block.contains("oidc_issuer")).unwrap();
    let command = command
        .replace("https://login.microsoftonline.com/TENANT_ID/v2.0", &provider.issuer)
        .replace("https://smtp.corp.example:8443", &cluster.stranger(0).origin)
        .replace("CLIENT_ID", CLIENT_ID)
        .replace("secret.txt", secret.to_str().unwrap());
    cluster.ctl.says(command.strip_prefix("posthousectl ").unwrap(), 0, &[]);
    let mut site = Site { cluster, provider };
    claims! {
        site;
        each_check_refuses,
        the_first_sign_in_creates_the_person_and_each_sets_the_role,
        a_name_is_not_taken_over,
        the_secret_is_never_shown,
        names_can_be_told_apart,
        a_withdrawn_role_ends_its_sessions,
        an_unverified_address_gives_no_role,
        another_provider_gives_a_role,
    }
}

fn each_check_refuses(site: &Site) {
    for (claims, cause) in [
        (json!({"iss": "https://other.example"}), "another issuer"),
        (json!({"aud": "other"}), "another client"),
        (json!({"aud": [CLIENT_ID, "other"]}), "another client"),
        (json!({"exp": 1_700_000_000}), "has expired"),
        (json!({"exp": null}), "has expired"),
        (json!({"nbf": 4_000_000_000_u64}), "not valid yet"),
        (json!({"nonce": "other"}), "another sign-in"),
        (json!({"sub": ""}), "cannot be read"),
        (json!({"alg": "none"}), "no valid signature"),
        (json!({"alg": "HS256"}), "no valid signature"),
        (json!({"roles": ["Other"]}), "oidc_roles"),
        (json!({"roles": null}), "no claim roles, only"),
        (json!({"roles": null, "_claim_names": {"roles": "src1"}}), "too many values"),
    ] {
        site.sign_in(&claims).1.has(403, &[cause]);
    }
    let other = TlsServer::named(site.cluster.path(), &["other.example"], None);
    let (visitor, back) = site.begin(&json!({}), &other.key);
    visitor.get(&back).has(403, &["no valid signature"]);

    let [(_, first), (second, own)] = [(); 2].map(|()| site.begin(&json!({}), &site.provider.key));
    // Any web page can have a browser ask this, so it must not use up the tries of the address.
    let often = format!("{}{first}&try=[1-110]", second.origin);
    second.request(&first, &["--no-globoff", &often]).has(403, &["did not begin this sign-in"]);
    site.cluster.stranger(0).get(&first).has(403, &["did not begin this sign-in"]);
    second.get(&first).has(403, &["did not begin this sign-in"]);
    // A stolen code with one's own state.
    let stolen = format!("{}&{}", first.split_once('&').unwrap().0, own.split_once('&').unwrap().1);
    second.get(&stolen).has(403, &["invalid_grant"]);
    second.get("/sign-in/oidc/return?error=access_denied").has(403, &["access_denied"]);
    assert!(!site.cluster.ctl.ok(&["user", "list"]).contains("anna"));
}

fn the_first_sign_in_creates_the_person_and_each_sets_the_role(site: &Site) {
    site.cluster.stranger(2).get("/sign-in").has(200, &["Sign in with your organization's account"]);
    let (first, page) = site.sign_in(&json!({}));
    assert_eq!(page.has(303, &[]).header("location"), "/queue");
    first.at(&site.cluster, 2).get("/").has(200, &["anna.berg@corp.example · helpdesk"]);
    site.sign_in(
        &json!({"preferred_username": "married@corp.example", "roles": ["Posthouse.Viewer", "Posthouse.Admin"]}),
    );
    first.get("/").has(200, &["anna.berg@corp.example · admin"]);

    site.cluster.ctl.says("user invite anna.berg@corp.example", 8, &["signs in by OpenID Connect"]);
    site.cluster.ctl.ok(&["user", "disable", "anna.berg@corp.example"]);
    first.get("/").has(303, &[]);
    site.sign_in(&json!({})).1.has(403, &["disabled here"]);
}

fn a_name_is_not_taken_over(site: &Site) {
    site.sign_in(&json!({"sub": "subject-2", "preferred_username": "Admin"})).1.has(403, &["has the name admin"]);
}

fn the_secret_is_never_shown(site: &Site) {
    for line in ["settings list -o json", "export", "history list -o json", "history diff 3"] {
        let said = site.cluster.ctl.line(line).1.replace("sealed-oidc-secret  - -> <hidden>", "");
        assert!(said.contains("oidc") && !said.contains("Zx8~") && !said.contains("sealed"), "{line}: {said}");
    }
}

fn names_can_be_told_apart(site: &Site) {
    for name in ["иван", "олег"] {
        site.sign_in(&json!({"sub": name, "preferred_username": name})).1.has(303, &[]);
    }
    let claims = json!({"sub": "adfs", "preferred_username": null, "email": "x@corp.example", "email_verified": false, "upn": "Eva@corp.example"});
    site.sign_in(&claims).0.get("/").has(200, &["eva@corp.example"]);
}

fn a_withdrawn_role_ends_its_sessions(site: &Site) {
    let (ctl, sign_in) = (&site.cluster.ctl, |role: &str| site.sign_in(&json!({"sub": "adfs", "roles": role})));
    let (first, other) = (sign_in("Posthouse.Admin").0, site.sign_in(&json!({"sub": "иван"})).0);
    let token = [("name", "of-eva"), ("role", "admin"), ("step", "confirm")];
    first.post("/change/new-token", &token).has(200, &["is created"]);
    assert!(!sign_in("Other").1.has(403, &[]).text().contains("user invite"));
    ctl.says("user show eva@corp.example", 0, &["no_role"]);
    ctl.says("user show of-eva", 3, &[]);
    let second = sign_in("Posthouse.Admin").0;
    assert_eq!([&first, &second].map(|one| one.get("/").status), [303, 200]);
    second.post("/change/new-token", &token).has(200, &["is created"]);
    ctl.says("settings set oidc_roles=Posthouse.Helpdesk=helpdesk", 0, &["token of-eva (admin)"]);
    assert_eq!([&second, &other].map(|one| one.get("/").status), [303, 200]);
    sign_in("Posthouse.Admin").1.has(403, &[]);
    ctl.says("user show of-eva", 3, &[]);
}

fn an_unverified_address_gives_no_role(site: &Site) {
    site.cluster.ctl.says("settings set oidc_role_claim=email oidc_roles=boss@corp.example=admin", 0, &["can choose"]);
    for (is_verified, status) in [(json!(false), 403), (json!("false"), 403), (json!(true), 303)] {
        site.sign_in(&json!({"sub": "adfs", "email": "boss@corp.example", "email_verified": is_verified}))
            .1
            .has(status, &[]);
    }
}

fn another_provider_gives_a_role(Site { cluster, .. }: &Site) {
    let (tls, port, origin) =
        (TlsServer::named(cluster.path(), &["localhost"], None), free_port(), cluster.stranger(0).origin);
    let [modules, script, certificate, key, secret] = [
        tools().join("node_modules"),
        repository().join("tests/browser/provider.cjs"),
        tls.certificate,
        tls.key,
        cluster.path().join("secret.txt"),
    ]
    .map(|path| path.display().to_string());
    let args = [
        format!("NODE_PATH={modules}"),
        "node".to_owned(),
        script,
        port.to_string(),
        certificate.clone(),
        key,
        format!("{origin}/sign-in/oidc/return"),
    ];
    let _provider = Proc::start("provider", cluster.path(), Path::new("/usr/bin/env"), &args);
    until(START, "it listens", || std::net::TcpStream::connect(("127.0.0.1", port)).ok());
    std::fs::write(&secret, "a secret:+%").unwrap();
    for (settings, words) in [
        (
            format!(
                "oidc_issuer=https://localhost:{port} oidc_client_id=PS256 --oidc-secret-file {secret} --oidc-ca-file {certificate}"
            ),
            "no claim",
        ),
        ("oidc_role_claim=realm_access.roles oidc_roles=CN=Mail%2CDC=corp=operator".to_owned(), "no claim"),
        ("oidc_scopes=groups".to_owned(), "Sign out"),
        ("oidc_client_id=EdDSA".to_owned(), "Sign out"),
    ] {
        cluster.ctl.says(&format!("settings set {settings}"), 0, &[]);
        let page = run("curl", &["-skL4", "--noproxy", "*", "-b", "", &format!("{origin}/sign-in/oidc")]);
        assert!(page.contains(words), "{settings}: {page}");
    }
    cluster.ctl.says("user show ida", 0, &["operator"]);
    cluster.ctl.says(&format!("export > {secret}.toml"), 0, &[]);
    cluster.ctl.says(&format!("diff -f {secret}.toml"), 0, &[]);
}
