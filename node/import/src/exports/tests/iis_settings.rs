//! What the settings of IIS's virtual servers become.

use super::*;

fn hex(bytes: &[u8]) -> String {
    bytes.iter().map(|byte| format!("{byte:02x}")).collect()
}

fn iis(text: &str) -> Result<(Found, Findings), InputError> {
    let directory = tempfile::tempdir().unwrap();
    let file = directory.path().join("export");
    std::fs::write(&file, text).unwrap();
    let mut findings = Findings::default();
    Ok((iis::read(&Source::Disk, &[file], &mut findings)?, findings))
}

/// Reads a metabase with a virtual server for each text of attributes. Server 1 lets 10.0.0.1 relay, and so on.
fn metabase(servers: &[&str]) -> Result<(Found, Findings), InputError> {
    let server = |(more, number): (&&str, u32)| {
        let list = hex(&relay_list(&[(32, vec![0x0A00_0000 + number])]));
        format!("<IIsSmtpServer Location=\"/LM/SmtpSvc/{number}\" RelayIpList=\"{list}\" {more}/>")
    };
    let servers: String = servers.iter().zip(1..).map(server).collect();
    iis(&format!("<configuration><MBProperty>{servers}</MBProperty></configuration>"))
}

fn has_task(findings: &Findings, command: &str) -> bool {
    findings.to_do().iter().any(|task| task.command.contains(command))
}

#[test]
fn smart_hosts_never_become_mx_delivery() {
    for (text, hosts) in [
        ("[10.0.0.5],[10.0.0.6]", ["10.0.0.5:25", "10.0.0.6:25"]),
        ("a.example; b.example;", ["a.example:25", "b.example:25"]),
    ] {
        let (found, _) = metabase(&[&format!("SmartHost=\"{text}\" SmartHostType=\"2\"")]).unwrap();
        let route = format!("{:?}", found.objects);
        assert!(hosts.iter().all(|host| route.contains(host)) && !route.contains("\"mx\""), "{route}");
    }
    for invalid in ["a.example:587", "a.example,b example", ";"] {
        let refusal = metabase(&[&format!("SmartHost=\"{invalid}\"")]).unwrap_err().to_string();
        assert!(refusal.contains(&format!("SmartHost {invalid} is not valid")), "{refusal}");
    }
    let (_, findings) = metabase(&["SmartHost=\"old.example\" SmartHostType=\"0\""]).unwrap();
    assert!(has_lost(&findings, "smart host old.example"));
}

#[test]
fn smart_hosts_of_other_virtual_servers_are_named() {
    let servers =
        ["SmartHost=\"a.example\"", "SmartHost=\"b.example\" ServerComment=\"Bulk\"", "SmartHost=\"a.example\""];
    let (_, findings) = metabase(&servers).unwrap();
    assert!(has_lost(&findings, "smart host b.example:25") && !has_lost(&findings, "a.example"));
    assert!(has_task(&findings, "route add '*' --name bulk --connectors bulk --to b.example:25"));
}

#[test]
fn required_tls_is_carried() {
    for (more, expected) in [
        ("AccessSSLFlags=\"AccessSSL | AccessSSL128\"", json!(true)),
        ("AccessSSLFlags=\"264\"", json!(true)),
        ("AccessSSLFlags=\"0\"", json!(null)),
    ] {
        assert_eq!(key(&metabase(&[more]).unwrap().0.versions[0], "require_tls"), expected, "{more}");
    }
    let (found, _) = metabase(&["SmartHost=\"a.example\" RouteAction=\"268\""]).unwrap();
    assert!(format!("{:?}", found.objects).contains("required"), "{:?}", found.objects);
}

#[test]
fn another_port_needs_a_service() {
    let (_, findings) = metabase(&["ServerBindings=\":25: 10.0.0.9:2525:\""]).unwrap();
    assert!(has_task(&findings, "service_port = 2525") && has_lost(&findings, "binding 10.0.0.9"));
    assert_eq!(findings.to_do().iter().filter(|task| task.command.contains("service_port")).count(), 1);
}

#[test]
fn unknown_right_to_connect_gives_no_relay() {
    // The counts of refused and of permitted names.
    let with_names = |at: usize| {
        let mut bytes = relay_list(&[]);
        bytes[at] = 1;
        hex(&bytes)
    };
    for list in [with_names(40), with_names(48), "18000080".to_owned()] {
        let (found, findings) = metabase(&[&format!("IPSecurity=\"{list}\"")]).unwrap();
        assert!(found.versions.is_empty() && has_lost(&findings, "computer 10.0.0.1"), "{list}");
    }
    let (found, _) = metabase(&[&format!("IPSecurity=\"{}\"", hex(&relay_list(&[])))]).unwrap();
    assert_eq!(found.versions.len(), 1, "an empty list lets every computer connect");
}

#[test]
fn wmi_gives_relay_only_with_the_right_to_connect() {
    let bytes = relay_list(&[(32, vec![0x0A00_0007, 0x0A00_0107])]);
    let ranges = |doors: &str| -> Vec<String> {
        let list: Vec<String> = bytes.iter().map(ToString::to_string).collect();
        let text = format!(
            "Name           : SmtpSvc/1\nRelayIpList    : {{{}}}\n\
             ServerBindings : {{System.Management.ManagementBaseObject}}\n\n{doors}\n",
            list.join(", ")
        );
        let (found, findings) = iis(&text).unwrap();
        assert!(found.versions.is_empty() || has_lost(&findings, "ServerBindings"));
        found.versions.iter().flat_map(|version| &version.ranges).map(ToString::to_string).collect()
    };
    for (doors, expected) in [
        ("GrantByDefault : True\nIPDeny : {}", &["10.0.0.7", "10.0.1.7"][..]),
        ("GrantByDefault : True\nIPDeny : {10.9.9.9, 10.0.1.0, 255.255.255.0}", &["10.0.0.7"]),
        ("GrantByDefault : True\nDomainDeny : {*.guest.example}", &[]),
        ("GrantByDefault : False\nIPGrant : {10.0.1.0, 255.255.255.0}", &["10.0.1.7"]),
        ("GrantByDefault : False\nIPGrant : {}", &[]),
    ] {
        assert_eq!(ranges(&format!("Name : SmtpSvc/1\n{doors}")), expected, "{doors}");
    }
    assert_eq!(ranges("Name : W3SVC/1\nGrantByDefault : True"), [""; 0]);

    let server = json!({"Name": "SmtpSvc/1", "RelayIpList": bytes, "ServerBindings": [{"IP": "", "Port": "2525"}]});
    let (found, _) = iis(&json!([server, {"Name": "SmtpSvc/1", "GrantByDefault": true}]).to_string()).unwrap();
    assert_eq!(key(&found.versions[0], "bindings"), json!(["0.0.0.0:2525", "[::]:2525"]));
}

#[test]
fn what_iis_accepts_is_accepted() {
    let (found, _) = metabase(&[r#"MaxMessageSize="0" MaxRecipients="0""#]).unwrap();
    let value = |name| key(&found.versions[0], name).to_string();
    assert!(value("max_message_size").contains("2147483647") && value("max_recipients_per_message").contains("512000"));
    assert!(value("max_inbound_connection_per_source").contains("unlimited"));
}
