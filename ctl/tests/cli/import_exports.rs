//! `import` of Exchange and IIS with what their programs really write. `import/powershell/write.ps1` makes the exports.

use serde_json::json;

use super::import::{Written, fixture, import, with_files};

/// The arguments that import all files of one form.
fn form(folder: &str) -> String {
    let files = std::fs::read_dir(fixture(&format!("powershell/{folder}"))).unwrap();
    files.fold("exchange".to_owned(), |line, file| format!("{line} {}", file.unwrap().path().display()))
}

/// The connector of these exports.
const RELAY: &str = "relay-for-the-printers-and-scanners-of-the-third-floor-east-wing";

#[test]
fn clixml_and_csv_of_powershell_are_read() {
    let Written { config, .. } = Written::by(&form("clixml"));
    let connector = json!({
        "fqdn": "smtp.corp.example", "max_message_size": "50MB", "connection_timeout": "20m",
        "max_inbound_connection_per_source": 50, "permission_groups": ["anonymous_users"],
        "rights": ["anonymous:accept_any_recipient"],
        "remote_ip_ranges": ["10.20.31.0/26", "10.20.32.7", "10.20.33.10-10.20.33.19", "2001:db8:20::/64"],
    });
    assert_eq!(config["connector"], json!({RELAY: connector}));
    assert_eq!(config["domain"], json!({"corp.example": "authoritative", "*.branch.example": "internal_relay"}));
    let partners = json!({
        "address_spaces": ["*.partner.example", "supplier.example"], "cost": 10, "tls": "verified",
        "smart_hosts": ["gate.partner.example:2525", "10.9.0.5:2525"], "tls_names": ["mx.partner.example"],
    });
    assert_eq!(config["route"], json!({"default": {"address_spaces": ["*"], "mx": true}, "partner.example": partners}));
    assert_eq!(Written::by(&form("csv")).config, config);
}

#[test]
fn json_of_powershell_is_read_at_every_depth() {
    let mut expected = Written::by(&form("clixml")).config;
    // A size has no properties, so JSON has {} for it.
    expected["connector"][RELAY].as_object_mut().unwrap().remove("max_message_size");
    for folder in ["json-depth-1", "json-depth-2", "json-depth-4", "snap-in-json-names"] {
        let written = Written::by(&form(folder));
        assert_eq!(written.config, expected, "{folder}");
        assert!(written.has_lost("MaxMessageSize\" \"the export does not have"), "{folder}: {}", written.markdown);
        assert!(!written.has_lost("SourceIPAddress"), "{folder}: {}", written.markdown);
    }
    assert!(Written::by(&form("json-depth-4")).has_lost("binding IPv6:25"));
}

#[test]
fn exports_without_the_values_are_refused() {
    let dir = tempfile::tempdir().unwrap();
    for (folder, words) in [("snap-in-json", "numbers lost their names"), ("snap-in-csv", "has no value")] {
        let ran = import(dir.path(), &form(folder)).exits(8);
        assert!(ran.err.contains(words) && ran.err.contains("Export-Clixml"), "{folder}: {}", ran.err);
    }
}

#[test]
fn lists_that_break_within_words_are_read() {
    let expected = Written::by(&form("clixml")).config;
    for folder in ["list-width-50", "list-width-80"] {
        assert_eq!(Written::by(&form(folder)).config, expected, "{folder}");
        // An editor may remove the spaces at the ends of lines.
        let names = ["connectors.txt", "rights.txt", "domains.txt", "sending.txt"];
        let texts = names.map(|name| {
            let text = std::fs::read_to_string(fixture(&format!("powershell/{folder}/{name}"))).unwrap();
            text.lines().map(|line| format!("{}\r\n", line.trim_end())).collect::<String>()
        });
        let files: Vec<(&str, &str)> = names.into_iter().zip(texts.iter().map(String::as_str)).collect();
        assert_eq!(Written::of("exchange", &files).config, expected, "{folder}");
    }
    let list = "Identity : EX01\\Relay\nBindings : {0.0.0.0:25}\nRemoteIPRanges : {10.20.31.0/26}\n\
                PermissionGroups : AnonymousUsers\nAuthMechanism : Tls, ExchangeSer\n                ver\n";
    assert!(Written::of("exchange", &[("list.txt", list)]).config["connector"]["relay"].is_object());
}

const CONNECTOR: (&str, &str) = (
    "connector.csv",
    "Identity,Bindings,RemoteIPRanges,PermissionGroups,AuthMechanism\n\
     EX01\\Relay,0.0.0.0:25,10.20.31.0/26,\"AnonymousUsers, Custom\",Tls\n",
);

/// Imports that connector with the right to relay for each account; `True` denies it.
fn with_rights(entries: &[(&str, &str)]) -> Written {
    let line = |(user, deny): &(&str, &str)| format!("EX01\\Relay,{user},{deny},ms-Exch-SMTP-Accept-Any-Recipient\n");
    let rights = format!("Identity,User,Deny,ExtendedRights\n{}", entries.iter().map(line).collect::<String>());
    Written::of("exchange", &[CONNECTOR, ("rights.csv", &rights)])
}

#[test]
fn the_anonymous_logon_has_many_names() {
    for (anonymous, everyone) in [
        (r"NT AUTHORITY\ACCESSO ANONIMO", "Everyone"),
        (r"AUTORIDADE NT\LOGON ANÔNIMO", "Todos"),
        (r"NT AUTHORITY\АНОНИМНЫЙ ВХОД", "Все"),
    ] {
        assert!(with_rights(&[(anonymous, "False")]).relays("relay"), "{anonymous}");
        assert!(!with_rights(&[(anonymous, "False"), (everyone, "True")]).relays("relay"), "{everyone}");
    }
}

#[test]
fn an_unknown_account_of_windows_may_be_anonymous() {
    let command = "posthousectl connector set relay --relay external";
    let written = with_rights(&[(r"NT-hallinta\TUNTEMATON", "False")]);
    assert!(!written.relays("relay") && written.has_task(command), "{}", written.markdown);
    assert!(!written.has_task("credential create"), "{}", written.markdown);
    assert!(!with_rights(&[(r"CORP\svc-print", "False")]).has_task(command));
}

#[test]
fn the_folder_of_iis_domains_is_no_domain() {
    let metabase = r#"<configuration><MBProperty>
        <IIsSmtpServer Location ="/LM/SmtpSvc/1" ServerBindings=":25:"></IIsSmtpServer>
        <IIsSmtpDomain Location ="/LM/SmtpSvc/1/Domain"></IIsSmtpDomain>
        <IIsSmtpDomain Location ="/LM/SmtpSvc/1/Domain/corp.example"></IIsSmtpDomain>
        </MBProperty></configuration>"#;
    let written = Written::of("iis-smtp", &[("MetaBase.xml", metabase)]);
    assert!(written.has_task("domain add corp.example"), "{}", written.markdown);
    assert!(!written.has_task("domain add Domain"), "{}", written.markdown);
}

#[test]
fn the_report_has_no_control_characters() {
    let connector = json!({
        "Name": "Relay\u{1b}[2J", "Server": "EX01", "Bindings": ["0.0.0.0:25"], "RemoteIPRanges": ["10.0.0.1"],
        "AuthMechanism": "Tls", "PermissionGroups": "AnonymousUsers", "TlsCertificateName": "<I>CN=\u{202e}A\r<S>CN=B",
    });
    let Written { markdown, .. } = Written::of("exchange", &[("connector.json", &connector.to_string())]);
    assert!(markdown.contains("Relay\u{fffd}[2J") && !markdown.contains(['\u{1b}', '\u{202e}', '\r']), "{markdown:?}");
}

#[test]
fn a_registry_as_accepted_domain_needs_consent() {
    for (domain, is_wide) in [("*.com", true), ("*.co.uk", true), ("*.corp.example", false), ("*.lan", false)] {
        let domains = format!("DomainName,DomainType\n{domain},InternalRelay\n");
        let written = Written::of("exchange", &[CONNECTOR, ("domains.csv", &domains)]);
        let tasks = (written.has_task("or your consent"), written.has_task("route add"));
        assert_eq!(tasks, (is_wide, !is_wide), "{}", written.markdown);
    }
}

#[test]
fn no_route_is_written_that_apply_would_refuse() {
    let long = format!("{}.partner.example", "a".repeat(60));
    let sending = format!("Name,AddressSpaces,RequireTLS,TlsDomain\nOut,SMTP:{long};1,True,mx.partner.example\n");
    let written = Written::of("exchange", &[CONNECTOR, ("sending.csv", &sending)]);
    let (name, route) = written.config["route"].as_object().unwrap().iter().next().unwrap();
    assert!(name.len() <= 64 && route["tls_names"].is_null() && written.has_lost("TlsDomain"), "{name} {route}");

    for (sending, words) in [
        ("Name,AddressSpaces,Fqdn\nOut,SMTP:*;1,two words\n", "fqdn must be"),
        ("Name,AddressSpaces,DNSRoutingEnabled\nOut,SMTP:*;1,False\n", "SmartHosts is missing"),
    ] {
        let dir = tempfile::tempdir().unwrap();
        let ran = import(dir.path(), &with_files(dir.path(), "exchange", &[CONNECTOR, ("sending.csv", sending)]));
        assert!(ran.code == 8 && ran.err.contains(words), "{sending}: {}", ran.err);
    }
}

#[test]
fn more_connectors_than_the_limit_are_refused() {
    let dir = tempfile::tempdir().unwrap();
    let mut export = "Identity,Bindings,RemoteIPRanges,PermissionGroups,AuthMechanism\n".to_owned();
    export.extend(
        (0..=10_000).map(|n| format!("EX01\\C{n},0.0.0.0:25,10.0.{}.{},AnonymousUsers,Tls\n", n / 256, n % 256)),
    );
    let ran = import(dir.path(), &with_files(dir.path(), "exchange", &[("connectors.csv", &export)])).exits(8);
    assert!(ran.err.contains("10001 connectors") && ran.err.contains("the limit is 10000"), "{}", ran.err);
}

#[test]
fn subdomains_that_exchange_matches_are_named() {
    let domains = "DomainName,DomainType,MatchSubDomains\ncorp.example,InternalRelay,True\n";
    assert!(Written::of("exchange", &[CONNECTOR, ("domains.csv", domains)]).has_lost("*.corp.example"));
}

#[test]
fn a_value_that_is_not_used_is_listed() {
    let csv = "Name,Server,Bindings,RemoteIPRanges,PermissionGroups,AuthMechanism,Fqdn,MaxMessageSize,MaxHopCount,Novel\n\
        Client Frontend EX01,EX01,0.0.0.0:587,0.0.0.0/0,ExchangeUsers,Tls,smtp.corp.example,100 MB,60,\n\
        Relay,EX01,0.0.0.0:25,10.20.31.7,AnonymousUsers,Tls,EX01.corp.example,50 MB,60,7\n";
    let written = Written::of("exchange", &[("all.csv", csv)]);
    let lost = ["MaxMessageSize 100 MB", "Fqdn smtp.corp", "novel 7", "50 MB", "MaxHopCount"]
        .map(|what| written.has_lost(what));
    assert_eq!(lost, [true, true, true, false, false], "{}", written.markdown);
    let metabase = std::fs::read_to_string(fixture("iis/MetaBase.xml")).unwrap();
    let written = Written::of(
        "iis-smtp",
        &[("a.xml", &metabase.replace("ServerComment=", "HopCount='30' RoutePassword='s3cret' ServerComment="))],
    );
    assert!(written.has_lost("HopCount 30") && !written.markdown.contains("s3cret"), "{}", written.markdown);
}
