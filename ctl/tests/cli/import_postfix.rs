//! `import postfix`: what decides who may send or where mail goes is carried over, stops the import, or is named with
//! its value. A system test compares the same samples with Postfix itself.

use std::time::Instant;

use serde_json::{Value, json};

use super::import::{Written, fixture, import, with_files};

fn arguments(sample: &str) -> String {
    let samples = fixture("postfix-samples");
    format!("postfix {samples}/{sample}.cf --tables {samples}/tables")
}

#[track_caller]
fn sample(name: &str) -> Written {
    Written::by(&arguments(name))
}

/// Imports a server with one network and these lines.
#[track_caller]
fn server(lines: &str, tables: &[(&str, &str)]) -> Written {
    let text = format!("compatibility_level = 3.6\nmyhostname = mx1.corp.example\nmynetworks = 10.0.0.0/24\n{lines}\n");
    Written::of("postfix", &[&[("main.cf", text.as_str())], tables].concat())
}

/// Each route as `SPACES [from SENDER] > HOSTS [as USER]`, sorted.
fn routes(written: &Written) -> Vec<String> {
    let list = |list: &Value| -> Option<String> {
        Some(list.as_array()?.iter().map(|word| word.as_str().unwrap()).collect::<Vec<_>>().join(" "))
    };
    let route = |route: &Value| {
        let from = list(&route["senders"]).map(|senders| format!(" from {senders}")).unwrap_or_default();
        let user = route["auth_user"].as_str().map(|user| format!(" as {user}")).unwrap_or_default();
        let hosts = list(&route["smart_hosts"]).unwrap_or_else(|| "MX".to_owned());
        format!("{}{from} > {hosts}{user}", list(&route["address_spaces"]).unwrap())
    };
    let mut routes: Vec<String> =
        written.config["route"].as_object().into_iter().flat_map(|all| all.values()).map(route).collect();
    routes.sort();
    routes
}

#[track_caller]
fn names(written: &Written, rows: &[&str]) {
    for words in rows {
        assert!(written.has_lost(words) || written.has_task(words), "{words}: {}", written.markdown);
    }
}

#[test]
fn apply_reads_what_every_sample_becomes() {
    let files = std::fs::read_dir(fixture("postfix-samples")).unwrap().map(|file| file.unwrap().file_name());
    let samples: Vec<String> = files.filter_map(|file| Some(file.to_str()?.strip_suffix(".cf")?.to_owned())).collect();
    assert!(samples.len() > 20);
    for name in samples.iter().filter(|name| *name != "mydomain-not-set") {
        sample(name);
    }
    let written = server("relay_domains = *.a.example, a_b, [10.0.0.1], bücher.example, x..example", &[]);
    assert_eq!(
        written.config["domain"],
        json!({"*.xn--bcher-kva.example": "internal_relay", "*.a_b": "internal_relay"})
    );
    names(&written, &["domain *.a.example", "domain [10.0.0.1]", "domain x..example"]);
}

#[test]
fn the_next_hop_of_a_transport_comes_first() {
    let expected = ["* > filter.corp.example:10025", "*.corp.example > exchange.corp.example:25"];
    assert_eq!(routes(&sample("default-transport")), expected);
    for lines in [
        "mydestination = corp.example\nlocal_transport = smtp:[ex.corp.example]",
        "virtual_mailbox_domains = corp.example\nvirtual_transport = relay:[ex.corp.example]",
    ] {
        let written = server(&format!("relayhost = [out.example]\n{lines}"), &[]);
        assert_eq!(routes(&written), ["* > out.example:25", "corp.example > ex.corp.example:25"]);
        assert!(!written.has_task("route add"), "{}", written.markdown);
    }
    names(&server("relayhost = [out.example]\ndefault_transport = smtp:[a.example]", &[]), &["[out.example]"]);
}

#[test]
fn a_service_of_master_cf_gets_no_route() {
    let written = server("default_transport = slow:[out.example]", &[]);
    assert_eq!(routes(&written), [""; 0]);
    names(&written, &["default_transport slow:[out.example]"]);
}

#[test]
fn a_closed_postfix_becomes_no_relay() {
    let discarding = server("default_transport = discard:", &[]);
    let by_table = server("transport_maps = hash:table", &[("table", "* retry:closed\n")]);
    for written in [sample("no-mail-outside"), discarding, by_table] {
        assert!(!written.relays("mynetworks") && routes(&written).is_empty(), "{}", written.config);
        names(&written, &["right to relay", "sends nothing outside, so there is no route"]);
    }
    let written = sample("discard-but-partner");
    let allowed = &written.config["connector"]["mynetworks"]["allowed_recipient_domains"];
    assert!(written.relays("mynetworks") && *allowed == json!(["corp.example", "partner.example"]), "{allowed}");
}

#[test]
fn the_transport_table_is_read_as_postfix_reads_it() {
    let written = sample("transport-table");
    let expected = [
        "* > out.corp.example:25",
        "*.partner.example > filter.corp.example:10025",
        "corp.example > exchange.corp.example:25",
        "elsewhere.example > MX",
        "partner.example > out.corp.example:25",
    ];
    assert_eq!(routes(&written), expected);
    for connector in ["default", "mynetworks"] {
        assert_eq!(written.config["connector"][connector]["denied_recipient_domains"], json!(["lab.corp.example"]));
    }
    names(&sample("closed-subdomains"), &["refusal of the subdomains of partner.example"]);
}

#[test]
fn a_sender_logs_in_with_its_own_login() {
    let general = "* > smtp.provider.example:587 as general-user";
    let of_scan = "* from scan@corp.example > smtp.provider.example:587 as scan-user";
    assert_eq!(routes(&sample("logins-by-sender")), [general, of_scan]);
    let written = sample("logins-without-hosts");
    assert!(routes(&written).contains(&of_scan.to_owned()), "{:?}", routes(&written));
    assert_eq!(written.config["route"]["from-corp.example"]["cost"], 2, "an address comes before its domain");
    names(&written, &["login written-user for [smtp.provider.example]:587"]);
}

#[test]
fn no_password_is_shown() {
    let lines = "relayhost = [out.example]\nsmtp_sasl_auth_enable = yes\nldap_bind_pw = s3cret\nmine = s3cret\n\
                 lmtp_sasl_password_maps = static:a:s3cret\nsmtp_sasl_password_maps = randmap:{a:s3cret}, static:b:$mine";
    let written = server(lines, &[]);
    assert_eq!(routes(&written), ["* > out.example:25 as b"]);
    assert!(!format!("{} {}", written.report, written.config).contains("s3cret"), "{}", written.markdown);
}

#[test]
fn a_fallback_gets_no_password_of_another_host() {
    let lines = "relayhost = [out.example]\nsmtp_fallback_relay = [standby.example]\nsmtp_sasl_auth_enable = yes\n\
                 smtp_sasl_password_maps = hash:logins";
    let written = server(lines, &[("logins", "[out.example] relay:x\n")]);
    assert_eq!(routes(&written), ["* > out.example:25 as relay"]);
    names(&written, &["next hop [standby.example]"]);
    names(&server("fallback_relay = [standby.example]", &[]), &["smtp_fallback_relay [standby.example]"]);
}

#[test]
fn parameters_with_a_counterpart_are_carried_over() {
    let written = sample("known-parameters");
    let route = json!({
        "address_spaces": ["*"], "smart_hosts": ["out.corp.example:10465", "standby.corp.example:25"],
        "tls": "verified", "tls_on_connect": "yes", "delay_notification_timeout": "2h",
        "max_recipients_per_message": 50, "max_connections_total": 20,
    });
    assert_eq!(written.config["route"], json!({"default": route}));
    assert_eq!(written.config["connector"]["mynetworks"]["require_tls"], true);
    names(&written, &["smtp_bind_address = 10.20.0.5"]);
    assert!(!written.has_lost("no counterpart"), "{}", written.markdown);
    let written = server("smtp_enforce_tls = YES\nsmtp_tls_enforce_peername = no\nmaximal_queue_lifetime = 2", &[]);
    let route = &written.config["route"]["default"];
    assert_eq!((&route["tls"], &route["message_expiration_timeout"]), (&json!("required"), &json!("2d")));
}

#[test]
fn other_parameters_are_named_with_their_value() {
    let lines = ["alias_maps = hash:/etc/aliases", "mailbox_transport = lmtp:[imap.example]", "smtp_helo_timeout = 9s"];
    let written = server(&format!("{}\nsmtp_mail_timeout = 300s\ncontent_filter =\n", lines.join("\n")), &[]);
    names(&written, &lines);
    assert!(!written.has_lost("smtp_mail_timeout") && !written.has_lost("content_filter"), "{}", written.markdown);
}

#[test]
fn a_name_of_the_machine_stops_the_import() {
    let dir = tempfile::tempdir().unwrap();
    let ran = import(dir.path(), &arguments("mydomain-not-set")).exits(8);
    assert!(ran.err.contains("needs $mydomain") && ran.err.contains("postconf -x myhostname mydomain"), "{}", ran.err);
    for line in ["relayhost = [mail.$mydomain]", "mydestination = $myhostname, $mydomain", "relay_domains = $myorigin"]
    {
        let ran = import(dir.path(), &with_files(dir.path(), "postfix", &[("main.cf", line)])).exits(8);
        assert!(ran.err.contains("comes from the machine"), "{line}: {}", ran.err);
    }
    let usual = "mydestination = $myhostname, localhost.$mydomain, localhost\ninet_interfaces = $myhostname";
    names(&Written::of("postfix", &[("main.cf", usual)]), &["domain $myhostname"]);
}

#[test]
fn only_mydestination_loses_the_name_of_the_host() {
    let written = sample("host-is-domain");
    assert_eq!(written.config["domain"], json!({"*.corp.example": "internal_relay"}));
    let written = server("mydestination = $myhostname, mx1, localhost\nrelay_domains = $mydestination", &[]);
    assert_eq!(written.config["domain"], Value::Null);
    names(&written, &["domain mx1.corp.example, mx1, localhost"]);
}

#[test]
fn routes_get_the_pace_of_their_transport() {
    let route = |parameters: &str, tables: &[(&str, &str)]| {
        server(&format!("relayhost = [out.corp.example]\n{parameters}"), tables).config["route"].clone()
    };
    let limited = route("smtp_destination_recipient_limit = 20\nsmtp_destination_concurrency_limit = 2", &[]);
    assert_eq!(limited["default"]["max_recipients_per_message"], 20);
    assert_eq!(limited["default"]["max_connections_total"], 2);
    let delayed = route("default_destination_rate_delay = 2s\nsmtp_connection_cache_on_demand = no", &[]);
    let keys = ["max_connections_total", "rate_per_minute_total", "max_messages_per_connection"];
    assert_eq!(keys.map(|key| &delayed["default"][key]), [1, 30, 1]);
    names(&server("smtp_transport_rate_delay = 10s", &[]), &["not for all next hops together"]);

    // Two routes would each open two connections.
    let table = [("t", "a.example smtp:[mx.corp.example]\nb.example smtp:[mx.corp.example]\n")];
    let shared = route("default_destination_concurrency_limit = 2\ntransport_maps = hash:t", &table);
    assert_eq!(shared["a.example"]["address_spaces"], json!(["a.example", "b.example"]));
}

#[test]
fn networks_with_a_condition_get_a_connector() {
    let written = sample("allowed-senders");
    let connector = &written.config["connector"]["mynetworks"];
    assert_eq!(connector["remote_ip_ranges"], json!(["10.20.31.0/24", "10.20.32.0/24"]));
    assert!(written.relays("mynetworks") && connector["senders"] == json!(["@*.corp.example"]), "{connector}");
    names(&written, &["(corp.example OK)", "also apply to From"]);
    assert!(!written.has_task("connector set default"), "{}", written.markdown);
    names(&sample("allowed-recipients"), &["--relay external --allowed-recipient-domains '*.partner.example'"]);
    // A table that only refuses senders leaves the right.
    let written = server("smtpd_sender_restrictions = check_sender_access hash:t", &[("t", "a@corp.example REJECT\n")]);
    assert!(written.relays("mynetworks") && written.has_lost("(a@corp.example REJECT)"), "{}", written.markdown);
}

#[test]
fn names_in_mynetworks_do_not_stop_the_import() {
    let written = sample("localhost-in-mynetworks");
    assert!(written.relays("mynetworks") && written.has_lost("client localhost"), "{}", written.markdown);
    // The excluded client may be in the network.
    let written = server("mynetworks = !guest.corp.example, 10.0.0.0/24", &[]);
    assert!(!written.relays("mynetworks") && written.has_lost("10.0.0.0/24"), "{}", written.markdown);
}

#[test]
fn comments_in_lists_end_the_line() {
    let ranges = |written: &Written| written.config["connector"]["mynetworks"]["remote_ip_ranges"].clone();
    assert_eq!(ranges(&sample("networks-in-a-file")), json!(["10.20.31.7", "10.20.32.0/24"]));
    let written = sample("restriction-class");
    assert_eq!(ranges(&written), json!(["10.20.32.0/24"]));
    names(&written, &["# the old floor: 10.20.31.0/24", "network 10.20.31.*", "[::ffff:192.0.2.0]/120"]);
}

#[test]
fn lists_without_an_end_are_refused() {
    let dir = tempfile::tempdir().unwrap();
    for text in ["mynetworks = /etc/list", "smtpd_restriction_classes = a\na = a, a\nsmtpd_relay_restrictions = a"] {
        let files = [("main.cf", text), ("list", "/etc/list")];
        let ran = import(dir.path(), &with_files(dir.path(), "postfix", &files)).exits(8);
        assert!(ran.err.contains("names itself"), "{}", ran.err);
    }
}

#[test]
fn an_excluded_domain_is_refused_as_before() {
    let Written { config, .. } = sample("excluded-domain");
    assert_eq!(config["domain"], json!({"*.corp.example": "internal_relay"}));
    assert_eq!(config["connector"]["default"]["denied_recipient_domains"], json!(["*.lab.corp.example"]));
    assert_eq!(config["connector"]["mynetworks"]["denied_recipient_domains"], Value::Null, "its clients relay");
}

#[test]
fn other_routes_of_a_second_server_are_named() {
    let text =
        |host: &str| format!("myhostname = {host}.corp.example\nmynetworks = 10.0.0.1\nrelayhost = [{host}.example]");
    names(&Written::of("postfix", &[("a.cf", &text("a")), ("b.cf", &text("b"))]), &["b.example:25"]);
}

#[test]
fn the_time_for_networks_grows_about_linearly() {
    let dir = tempfile::tempdir().unwrap();
    let secs = |count: u32| {
        let networks: String = (0..count).map(|n| format!(" 10.{}.{}.1", n / 256, n % 256)).collect();
        let line = with_files(dir.path(), "postfix", &[("main.cf", &format!("mynetworks ={networks}"))]);
        let once = |_| {
            let began = Instant::now();
            import(dir.path(), &line).exits(0);
            began.elapsed().as_secs_f64()
        };
        // The least of three, because other tests run too.
        (0..3).map(once).fold(f64::MAX, f64::min)
    };
    let (few, many) = (secs(1_000), secs(19_000));
    assert!(many < 60.0 * few, "19 times as many took {many} s after {few} s");
}

#[test]
fn myorigin_can_be_a_file() {
    let files = [
        ("main.cf", "myorigin = /etc/mailname\nsender_canonical_maps = hash:/etc/postfix/senders"),
        ("senders", "www-data webshop"),
        ("mailname", "corp.example\n"),
    ];
    assert_eq!(Written::of("postfix", &files).config["rewrite"]["www-data@corp.example"], "webshop@corp.example");
    let dir = tempfile::tempdir().unwrap();
    with_files(dir.path(), "postfix", &files[..2]);
    let error = import(dir.path(), "postfix main.cf").exits(8).err;
    assert!(error.contains(&format!("copy /etc/mailname from the server into {}", dir.path().display())), "{error}");
}
