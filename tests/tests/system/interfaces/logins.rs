//! The first login of a route turns on the check of the certificate.

use std::process::Command;

use posthouse_tests::cluster::START;
use posthouse_tests::servers::submission_server::SubmissionServer;
use posthouse_tests::servers::tls_server::TlsServer;
use posthouse_tests::servers::token_endpoint::TokenEndpoint;
use posthouse_tests::{Device, until};
use serde_json::json;

use super::secrets::{EDIT_ROUTE, ROUTE, put_route, route, smart_host, with};
use super::table::{Row, Table};

pub(super) fn a_first_login_checks_the_certificate(table: &Table) {
    let (host, endpoint) = (smart_host(), TokenEndpoint::start(&TlsServer::new(table.cluster.path())));
    let (to, url) = (host.addr.to_string(), endpoint.url());
    let (first, second) = (table.write("first", "first-secret"), table.write("second", "second-secret"));
    let add = format!("route add out.example --name out --to {to}");
    let login = format!("--auth-user relay --auth-password-file {first}");
    let file = format!("{ROUTE}to = \"{to}\"\nauth_user = \"relay\"\n");
    let with_password = format!("{file}auth_password_file = \"first\"\n");
    let request = |fields| with(put_route(fields), "auth_password", "first-secret");
    let mode = |claim, mode: &str| Row::stored(claim, json!({"/tls": mode}));

    let new = |host: &str| json!({"address_spaces": ["out.example"], "smart_hosts": [host]});
    let typed = [("hosts", to.as_str()), ("user", "relay"), ("password", "first-secret")];
    let mail = [("use", "some"), ("domains", "out.example"), ("name", "out")];
    table.check(
        &route(&[]),
        [
            mode("a new route with a login", "verified")
                .command(format!("{add} {login}"))
                .atomic_file(&with_password)
                .api("PutRoute", with(request(with(new(&to), "auth_user", "relay")), "create", true))
                .form("/change/new-route?provider=other", &[typed, mail].concat()),
            mode("a new route on the port for TLS", "required")
                .command("route add out.example --name out --to hub.invalid:465")
                .atomic_file(format!("{ROUTE}to = \"hub.invalid:465\""))
                .api("PutRoute", with(put_route(new("hub.invalid:465")), "create", true)),
        ],
    );

    let client = json!({"auth_user": "relay", "oauth_client_id": "app", "oauth_token_url": url});
    let oauth = |claim| {
        let options = format!("--oauth-client-id app --oauth-token-url {url} --oauth-secret-file {first}");
        let keys = format!("oauth_client_id = \"app\"\noauth_token_url = \"{url}\"\noauth_secret_file = \"first\"");
        mode(claim, "verified")
            .command(format!("route set out --auth-user relay {options}"))
            .atomic_file(format!("{file}{keys}"))
            .api("PutRoute", with(put_route(client.clone()), "oauth_secret", "first-secret"))
    };
    let named = |claim, tls: &str| {
        mode(claim, tls)
            .command(format!("route set out {login} --tls {tls}"))
            .atomic_file(format!("{with_password}tls = \"{tls}\""))
            .api("PutRoute", request(json!({"auth_user": "relay", "tls": tls})))
    };
    let typed = [("set.auth_user", "relay"), ("secret", "first-secret"), ("set.tls", "required")];
    table.check(
        &route(&[&add]),
        [
            mode("the first password", "verified")
                .command(format!("route set out {login}"))
                .atomic_file(&with_password)
                .api("PutRoute", request(json!({"auth_user": "relay"})))
                .form(EDIT_ROUTE, &typed[..2]),
            oauth("the first OAuth2 secret"),
            named("a first login with another mode", "required").form(EDIT_ROUTE, &typed),
            named("a first login with the stored mode", "opportunistic"),
        ],
    );

    // As version 0.5.0 has stored it.
    let unchecked = format!("{add} {login} --tls opportunistic");
    table.check(
        &route(&[&unchecked]),
        [
            mode("a new password", "opportunistic")
                .command(format!("route set out --auth-password-file {second}"))
                .api("PutRoute", with(put_route(json!({})), "auth_password", "second-secret"))
                .form(EDIT_ROUTE, &[("secret", "second-secret")])
                .form("/change/route-secret?name=out", &[("secret", "second-secret")]),
            mode("another setting", "opportunistic")
                .command("route set out --cost 2")
                .atomic_file(format!("{with_password}cost = 2"))
                .api("PutRoute", put_route(json!({"cost": 2})))
                .form(EDIT_ROUTE, &[("set.cost", "2")]),
            oauth("OAuth2 in place of a password"),
        ],
    );

    let ctl = &table.cluster.ctl;
    ctl.says(&unchecked, 0, &[]);
    ctl.says(&format!("diff -f {}", table.write("released.toml", &with_password)), 0, &["no difference"]);
    ctl.says("export", 0, &["tls = \"opportunistic\""]);
    ctl.says("route remove out --yes", 0, &[]);
}

pub(super) fn a_refused_certificate_is_pinned_as_printed(table: &Table) {
    let (ctl, dir) = (&table.cluster.ctl, table.cluster.path());
    // It has another name than the smart host, and is that of a CA.
    let tls = TlsServer::as_openssl_makes(dir, "self-signed", &[]);
    let server = SubmissionServer::start(([127, 0, 0, 1], 0).into(), &tls, &TokenEndpoint::start(&tls));
    let password = table.write("password", "horse battery");
    let add =
        format!("route add pinned.example --to {} --auth-user relay --auth-password-file {password}", server.addr());
    ctl.says(&format!("{add} --test"), 1, &["add --tls-ca-file smart-host.pem"]);
    ctl.says(&add, 0, &[]);

    Device::new("127.0.31.7", table.cluster.smtp).send("pinned", "a@pinned.example");
    let advice = until(START, "the advice in the error of the message", || {
        let waiting = ctl.json(&["queue", "list", "--domain", "pinned.example"]);
        Some(waiting["messages"][0]["last_error"].as_str()?.split_once("pin it: ")?.1.to_owned())
    });
    ctl.says("route test a@pinned.example --connect", 1, &[&advice]);
    assert_eq!(server.seen().commands, [""; 0]);

    let (save, pin) = advice.split_once(" && posthousectl ").unwrap();
    assert!(Command::new("sh").args(["-c", save]).current_dir(dir).output().unwrap().status.success(), "{save}");
    let pinned = ctl.command(&pin.split(' ').collect::<Vec<_>>()).current_dir(dir).output().unwrap();
    assert!(pinned.status.success(), "{pin}: {pinned:?}");
    until(START, "the login for the waiting message", || server.seen().commands.pop());
}
