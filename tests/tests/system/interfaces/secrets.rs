//! A stored secret goes to a new server only if the change gives it again.

use posthouse_tests::servers::alert_receiver::AlertReceiver;
use posthouse_tests::servers::directory::{PASSWORD, Slapd};
use posthouse_tests::servers::http_proxy::HttpProxy;
use posthouse_tests::servers::scripted_host::ScriptedHost;
use posthouse_tests::servers::tls_server::TlsServer;
use posthouse_tests::servers::token_endpoint::TokenEndpoint;
use serde_json::{Value, json};

use super::table::{Row, Subject, Table};

const NOT_SENT: &str = "PH-AUTH-011";
pub(super) const EDIT_ROUTE: &str = "/change/edit-route?name=out";
/// The beginning of the route `out` in a file.
pub(super) const ROUTE: &str = "[route.out]\naddress_spaces = \"out.example\"\n";

pub(super) fn smart_host() -> ScriptedHost {
    ScriptedHost::start(([127, 0, 0, 1], 0).into(), |_| None)
}

/// The route `out`, as these commands make it.
pub(super) fn route<'a>(given: &'a [&'a str]) -> Subject<'a> {
    Subject { given, show: "route show out", clear: &["route remove out"] }
}

/// The request that sets these fields of the route `out`.
pub(super) fn put_route(mut fields: Value) -> Value {
    fields["name"] = "out".into();
    json!({ "route": fields })
}

pub(super) fn with(mut request: Value, field: &str, value: impl Into<Value>) -> Value {
    request[field] = value.into();
    request
}

pub(super) fn a_route_keeps_its_secret(table: &Table) {
    a_password_stays_with_its_smart_hosts(table);
    a_client_secret_stays_with_its_token_endpoint(table);
}

fn a_password_stays_with_its_smart_hosts(table: &Table) {
    let hosts = [smart_host(), smart_host(), smart_host()];
    let [a, b, new] = hosts.each_ref().map(|host| host.addr.to_string());
    let (first, second) = (table.write("first", "first password"), table.write("second", "second password"));
    let add = format!("route add out.example --name out --to {a},{b} --auth-user relay --auth-password-file {first}");
    let file = |hosts: &str| format!("{ROUTE}auth_user = \"relay\"\nto = \"{hosts}\"\n");
    let to = |row: Row, hosts: &str| {
        row.command(format!("route set out --to {hosts}"))
            .atomic_file(file(hosts))
            .api("PutRoute", put_route(json!({"smart_hosts": hosts.split(',').collect::<Vec<_>>()})))
            .form(EDIT_ROUTE, &[("hosts", hosts)])
    };
    table.check(
        &route(&[&add]),
        [
            to(Row::refused("another smart host", NOT_SENT), &new).command(format!("route set out --to {new} --test")),
            to(Row::refused("a further smart host", NOT_SENT), &format!("{a},{b},{new}")),
            to(
                Row::stored("a smart host less, and a weight", json!({"/smart_hosts": [format!("{b}=2")]})),
                &format!("{b}=2"),
            ),
            Row::refused("by MX", "PH-ROUTE-003")
                .command("route set out --mx")
                .atomic_file(format!("{ROUTE}auth_user = \"relay\"\nmx = true"))
                .api("PutRoute", put_route(json!({"mx": true, "smart_hosts": []}))),
        ],
    );
    assert_eq!(hosts[2].count("EHLO"), 0, "no review and no test has connected");

    table.check(
        &route(&[&add]),
        [Row::stored("another smart host with its password", json!({"/smart_hosts": [new]}))
            .command(format!("route set out --to {new} --auth-password-file {second}"))
            .atomic_file(file(&new) + "auth_password_file = \"second\"")
            .api("PutRoute", with(put_route(json!({"smart_hosts": [new]})), "auth_password", "second password"))
            .form(EDIT_ROUTE, &[("hosts", &new), ("secret", "second password")])],
    );
}

fn a_client_secret_stays_with_its_token_endpoint(table: &Table) {
    let tls = TlsServer::new(table.cluster.path());
    let (host, proxy) = (smart_host(), HttpProxy::start());
    let endpoints = [TokenEndpoint::start(&tls), TokenEndpoint::start(&tls)];
    let [known, new] = endpoints.each_ref().map(TokenEndpoint::url);
    let (first, second) = (table.write("first", "first-secret"), table.write("second", "second-secret"));
    let add = format!(
        "route add out.example --name out --to {} --auth-user scan@corp.example --oauth-client-id app \
         --oauth-token-url {known} --oauth-secret-file {first}",
        host.addr
    );
    let file = |url: &str| {
        let login = "auth_user = \"scan@corp.example\"\noauth_client_id = \"app\"";
        format!("{ROUTE}to = \"{}\"\n{login}\noauth_token_url = \"{url}\"\n", host.addr)
    };
    let token_url = |row: Row, url: &str| {
        row.command(format!("route set out --oauth-token-url {url}"))
            .atomic_file(file(url))
            .api("PutRoute", put_route(json!({"oauth_token_url": url})))
            .form(EDIT_ROUTE, &[("set.oauth_token_url", url)])
    };
    table.check(
        &route(&[&add]),
        [
            token_url(Row::refused("another token endpoint", NOT_SENT), &new),
            token_url(Row::refused("the smart host as token endpoint", NOT_SENT), &format!("https://{}/", host.addr)),
            Row::refused("a proxy to the token endpoint", NOT_SENT)
                .command(format!("route set out --oauth-proxy {}", proxy.addr()))
                .atomic_file(format!("{}oauth_proxy = \"{}\"", file(&known), proxy.addr()))
                .api("PutRoute", put_route(json!({"oauth_proxy": proxy.addr()})))
                .form(EDIT_ROUTE, &[("set.oauth_proxy", &proxy.addr())]),
            Row::stored("another token endpoint with its secret", json!({"/oauth_token_url": new}))
                .command(format!("route set out --oauth-token-url {new} --oauth-secret-file {second}"))
                .atomic_file(file(&new) + "oauth_secret_file = \"second\"")
                .api("PutRoute", with(put_route(json!({"oauth_token_url": new})), "oauth_secret", "second-secret"))
                .form(EDIT_ROUTE, &[("set.oauth_token_url", &new), ("secret", "second-secret")]),
        ],
    );
}

pub(super) fn a_directory_keeps_its_password(table: &Table) {
    const USER: &str = "uid=svc,dc=corp,dc=example";
    let account =
        format!("dn: {USER}\nobjectClass: inetOrgPerson\nuid: svc\ncn: svc\nsn: svc\nuserPassword: {PASSWORD}\n");
    let [known, new] = ["known", "new"].map(|name| Slapd::start(&table.cluster.path().join(name), &account));
    let authorities = [&known, &new].map(|server| std::fs::read_to_string(&server.authority).unwrap()).concat();
    let (authorities, password) = (table.write("authorities", &authorities), table.write("password", PASSWORD));
    let add = format!(
        "directory add corp --kind ldap --server {} --tls-ca-file {authorities} --base dc=corp,dc=example \
         --user-filter '(uid={{user}})' --user {USER} --offline-for 0s --password-file {password}",
        known.url
    );
    let new = new.url.as_str();
    let command = format!("directory set corp --server {new}");
    let file = format!(
        "[directory.corp]\nkind = \"ldap\"\nservers = \"{new}\"\ntls_ca_file = \"authorities\"\n\
         base = \"dc=corp,dc=example\"\nuser_filter = \"(uid={{user}})\"\nuser = \"{USER}\"\n"
    );
    let request = json!({"directory": {"name": "corp", "servers": [new]}});
    let form = "/change/edit-directory?name=corp";
    table.check(
        &Subject { given: &[&add], show: "directory list", clear: &["directory remove corp"] },
        [
            Row::refused("another server", NOT_SENT)
                .command(&command)
                .command(format!("{command} --test"))
                .file(&file)
                .api("PutDirectory", request.clone())
                .form(form, &[("set.servers", new)]),
            Row::stored("another server with its password", json!({"/directories/0/servers": [new]}))
                .command(format!("{command} --password-file {password}"))
                .file(file + "password_file = \"password\"")
                .api("PutDirectory", with(request, "password", PASSWORD))
                .form(form, &[("set.servers", new), ("password", PASSWORD)]),
        ],
    );
}

pub(super) fn a_proxy_gets_no_stored_secret(table: &Table) {
    let (known, new) = (HttpProxy::start(), HttpProxy::start());
    let (chat, proxy) = (AlertReceiver::start(&TlsServer::new(table.cluster.path())), new.addr());
    let url = table.write("url", &chat.url());
    let file = format!("[alert.ops]\nproxy = \"{proxy}\"\n");
    let request = json!({"alert": {"name": "ops", "proxy": proxy}});
    let form = "/change/edit-alert?name=ops";
    let add = format!("alert add ops --url-file {url}");
    table.check(
        &Subject { given: &[&add], show: "alert list", clear: &["alert remove ops"] },
        [
            Row::refused("a proxy to a receiver of alerts", NOT_SENT)
                .command(format!("alert set ops --proxy {proxy}"))
                .command(format!("alert set ops --proxy {proxy} --test"))
                .file(&file)
                .api("PutAlert", request.clone())
                .form(form, &[("set.proxy", &proxy)]),
            Row::stored("the proxy with the URL", json!({"/alerts/0/proxy": proxy}))
                .command(format!("alert set ops --proxy {proxy} --url-file {url}"))
                .file(file + "url_file = \"url\"")
                .api("PutAlert", with(request, "url", chat.url()))
                .form(form, &[("set.proxy", &proxy), ("url_secret", &chat.url())]),
        ],
    );

    // The proxy of the cluster loses its password. That shows in the warning for a user without a password.
    let password = table.write("password", "of the first proxy");
    let (first, second) = (format!("relay@{}", known.addr()), format!("relay@{proxy}"));
    let given = format!("settings set https_proxy={first} --password-file {password}");
    let warning = "the user of https_proxy has no password   posthousectl settings set https_proxy=USER@HOST:PORT --password-file FILE";
    let show = format!("settings set https_proxy={second} --dry-run");
    table.check(
        &Subject { given: &[&given], show: &show, clear: &["settings set https_proxy="] },
        [Row::stored("another proxy of the cluster", json!({"/changed": false, "/warnings/0": warning}))
            .command(format!("settings set https_proxy={second}"))
            .file(format!("[settings]\nhttps_proxy = \"{second}\""))
            .api("SetSettings", json!({"values": [{"key": "https_proxy", "value": second}]}))
            .form("/change/settings", &[("set.https_proxy", &second)])],
    );
}
