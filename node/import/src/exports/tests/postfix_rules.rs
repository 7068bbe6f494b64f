//! What the restrictions, networks and transports of Postfix become.

use super::*;

/// Where a client may send, by the narrowest range.
#[track_caller]
fn relay_of(found: &Found, address: &str) -> Relay {
    let address = range(address);
    let all = found.versions.iter().flat_map(|version| version.ranges.iter().map(move |range| (range, &version.keys)));
    let narrowest = all.filter(|(range, _)| address.is_within(range)).min_by_key(|(range, _)| range.size());
    narrowest.map_or(Relay::Internal, |(_, keys)| Relay::of(keys))
}

#[test]
fn a_list_goes_on_after_unauth_destination() {
    use Relay::{External, Internal, None};
    let tables = [
        ("blocked", "192.0.2.7 REJECT\n192.0.2.8 OK\n10.0.0.7 REJECT\n"),
        ("actions", "192.0.2.7 reject_unauth_destination\n192.0.2.8 permit_auth_destination\n"),
    ];
    for (rest, expected) in [
        ("reject_unauth_destination, check_client_access hash:blocked", [None, Internal, Internal]),
        ("reject_unauth_destination, check_client_access hash:blocked, reject", [None, Internal, None]),
        ("reject_unauth_destination, permit", [Internal; 3]),
        ("permit_auth_destination, reject", [Internal; 3]),
        ("permit_auth_destination, check_client_access hash:blocked, reject", [Internal, External, Internal]),
        ("check_client_access hash:actions, reject", [None, Internal, None]),
    ] {
        let text = format!("mynetworks = 10.0.0.0/24\nsmtpd_relay_restrictions = permit_mynetworks, {rest}\n");
        let (found, _) = postfix(&text, &tables).unwrap();
        assert_eq!(["192.0.2.7", "192.0.2.8", "192.0.2.9"].map(|client| relay_of(&found, client)), expected, "{rest}");
        assert_eq!(relay_of(&found, "10.0.0.7"), External, "{rest}");
    }
    let text = "smtpd_relay_restrictions = reject_unauth_destination, reject_rbl_client rbl.example\n";
    assert!(has_lost(&postfix(text, &[]).unwrap().1, "reject_rbl_client rbl.example"));
}

#[test]
fn a_table_alone_is_a_client_restriction() {
    for (list, expected) in
        [("hash:table", Relay::None), ("warn_if_reject check_client_access hash:table", Relay::External)]
    {
        let text = format!("mynetworks = 10.0.0.0/24\nsmtpd_client_restrictions = {list}\n");
        let (found, _) = postfix(&text, &[("table", "10.0.0.7 REJECT\n")]).unwrap();
        assert_eq!(relay_of(&found, "10.0.0.7"), expected, "{list}");
    }
}

#[test]
fn mynetworks_ends_at_an_invalid_entry() {
    let tables = [("file", "10.20.31.7/24\n"), ("partners", "192.0.2.7 OK\n")];
    for (entry, named, later_ipv6) in [
        ("10.20.31.7/24", "10.20.31.7/24", Relay::External),
        ("!10.20.31.7/24", "10.20.31.7/24", Relay::External),
        ("/etc/postfix/file", "10.20.31.7/24", Relay::External),
        ("10.20.31.0/255.255.255.0", "255.255.255.0", Relay::External),
        ("2001:db8:9::/64", "2001:db8:9::/64", Relay::Internal),
    ] {
        let text = format!(
            "mynetworks = 10.1.0.0/16 {entry} 10.20.0.0/16 [2001:db8::]/64\n\
             smtpd_relay_restrictions = permit_mynetworks, check_client_access hash:partners, reject_unauth_destination\n"
        );
        let (found, findings) = postfix(&text, &tables).unwrap();
        let relays = ["10.1.0.1", "10.20.31.7", "10.20.0.1", "192.0.2.7", "2001:db8::1"].map(|ip| relay_of(&found, ip));
        assert_eq!(relays, [Relay::External, Relay::Internal, Relay::Internal, Relay::Internal, later_ipv6], "{entry}");
        assert!(has_lost(&findings, named) && has_lost(&findings, "10.20.0.0/16"), "{:?}", findings.lost());
    }
}

#[test]
fn an_exclusion_that_is_not_read_widens_no_right() {
    let (found, findings) = postfix("mynetworks = 10.1.0.7 !mysql:guests 10.2.0.0/16\n", &[]).unwrap();
    assert_eq!(["10.1.0.7", "10.2.0.7"].map(|ip| relay_of(&found, ip)), [Relay::External, Relay::Internal]);
    assert!(has_lost(&findings, "10.2.0.0/16"));
}

#[test]
fn cidr_lines_with_host_bits_are_skipped() {
    let access = "mynetworks = 10.2.0.0/16\nsmtpd_relay_restrictions = check_client_access cidr:table, permit_mynetworks, reject\n";
    let table = "10.1.0.7/24 OK\n10.2.0.7/24 DUNNO\n10.2.0.0/25 REJECT\n10.3.0.0/24 OK\n";
    let (found, findings) = postfix(access, &[("table", table)]).unwrap();
    let relays = ["10.1.0.7", "10.2.0.7", "10.3.0.7"].map(|ip| relay_of(&found, ip));
    assert_eq!(relays, [Relay::None, Relay::None, Relay::External]);
    assert!(has_lost(&findings, "10.1.0.7/24 OK") && has_lost(&findings, "10.2.0.7/24 DUNNO"));

    let (found, findings) = postfix("mynetworks = cidr:table\n", &[("table", table)]).unwrap();
    assert_eq!(["10.1.0.7", "10.3.0.7"].map(|ip| relay_of(&found, ip)), [Relay::Internal, Relay::External]);
    assert!(has_lost(&findings, "10.1.0.7/24"));
}

#[test]
fn clients_that_cannot_connect_do_not_relay() {
    use Relay::{External, Internal};
    for (line, expected) in [
        ("inet_interfaces = loopback-only", [Internal, Internal]),
        ("inet_interfaces = localhost", [Internal, Internal]),
        ("inet_interfaces = 127.0.0.1, [::1]", [Internal, Internal]),
        ("inet_interfaces = $myhostname, localhost", [External, External]),
        ("inet_interfaces = all\ninet_protocols = all", [External, External]),
        ("inet_protocols = ipv4", [External, Internal]),
    ] {
        let (found, findings) = postfix(&format!("mynetworks = 10.0.0.0/24 [2001:db8::]/64\n{line}\n"), &[]).unwrap();
        assert_eq!(["10.0.0.7", "2001:db8::7"].map(|ip| relay_of(&found, ip)), expected, "{line}");
        assert_eq!(has_lost(&findings, "network 2001:db8::/64"), expected[1] == Internal, "{line}");
    }
    let server =
        Parameters::parse(&Source::Disk, "postconf", "inet_interfaces = $myhostname, localhost\n", PathBuf::new())
            .unwrap();
    assert!(postfix::networks::unreachable(&server, &mut Findings::default()).unwrap().is_empty());
}

#[test]
fn limits_and_tls_reach_the_default_connector() {
    let text = "mynetworks = 10.0.0.0/24\nsmtpd_tls_security_level = encrypt\nmessage_size_limit = 52428800\n";
    let (found, _) = postfix(text, &[]).unwrap();
    let default = found.versions.iter().find(|version| version.name == DEFAULT).unwrap();
    assert_eq!((key(default, "require_tls"), key(default, "max_message_size")), (json!(true), json!("50MB")));
    assert_eq!(Relay::of(&default.keys), Relay::Internal);
    assert_eq!(default.ranges, [RemoteIpRange::all_v4(), RemoteIpRange::all_v6()].into());
}

#[test]
fn an_empty_transport_means_the_relayhost() {
    let routes = |transport: &str| -> BTreeMap<String, String> {
        let text = "relayhost = [out.example]\ntransport_maps = hash:transport\n\
                    sender_dependent_relayhost_maps = hash:senders\n";
        let tables = [("transport", transport), ("senders", "erp@corp.example [erp-out.example]\n")];
        let (found, _) = postfix(text, &tables).unwrap();
        found.objects.iter().map(|route| (route.name().to_owned(), format!("{route:?}"))).collect()
    };
    let found = routes("partner.example :\ndirect.example smtp:\n* smtp:[filter.example]\n");
    assert!(found["partner.example"].contains("\"out.example:25\""), "{found:?}");
    assert!(found["direct.example"].contains("\"mx\""), "{found:?}");
    // The relayhost of a sender counts only where the table names no next hop.
    let of_sender = found.values().find(|route| route.contains("erp-out.example")).unwrap();
    assert!(of_sender.contains("\"partner.example\"") && !of_sender.contains("\"*\""), "{of_sender}");
    assert!(routes("* :\n")["default"].contains("\"out.example:25\""));
}

#[test]
fn exempt_clients_get_no_rate_limit() {
    let limited = "mynetworks = 10.0.0.0/24\nsmtpd_client_message_rate_limit = 10\n";
    let rates = |text: &str| {
        let (found, _) = postfix(text, &[]).unwrap();
        let has_rate = |version: &Version| version.keys.iter().any(|(name, _)| name == "message_rate_limit");
        BTreeSet::from_iter(found.versions.iter().map(|version| format!("{} {}", version.name, has_rate(version))))
    };
    assert_eq!(Vec::from_iter(rates(limited)), ["default true", "mynetworks false"]);
    let usual = "smtpd_client_event_limit_exceptions = ${smtpd_client_connection_limit_exceptions:$mynetworks}\n";
    assert_eq!(rates(&format!("{limited}{usual}")), rates(limited));
    let some = rates(&format!("{limited}smtpd_client_event_limit_exceptions = 10.0.0.0/28\n"));
    assert_eq!(Vec::from_iter(some), ["default true", "mynetworks true", "mynetworks-unlimited false"]);
}

#[test]
fn an_unknown_word_stops_the_import() {
    for line in ["smtp_tls_security_level = encrypt", "smtpd_tls_security_level = encrypt", "smtp_enforce_tls = yes"] {
        assert!(postfix(&format!("{line}\n"), &[]).is_ok(), "{line}");
        assert!(postfix(&format!("{line} # office\n"), &[]).is_err(), "{line}");
    }
}

/// The value of a key in the connector of an address.
fn key_of(found: &Found, address: &str, key: &str) -> serde_json::Value {
    let address = range(address);
    let all = found.versions.iter().flat_map(|version| version.ranges.iter().map(move |range| (range, &version.keys)));
    let (_, keys) = all.filter(|(range, _)| address.is_within(range)).min_by_key(|(range, _)| range.size()).unwrap();
    keys.iter().find(|(name, _)| *name == key).map(|(_, value)| value.clone()).unwrap_or_default()
}

#[test]
fn a_list_of_senders_becomes_that_of_the_connectors() {
    let text = "mynetworks = 10.0.0.0/24\nsmtpd_sender_restrictions = check_sender_access hash:senders, reject\n";
    let (found, _) = postfix(text, &[("senders", "corp.example OK\nerp@partner.example OK\n<> OK\n")]).unwrap();
    for (client, relay) in [("10.0.0.7", Relay::External), ("192.0.2.7", Relay::Internal)] {
        assert_eq!(relay_of(&found, client), relay);
        assert_eq!(key_of(&found, client, "senders"), serde_json::json!(["@*.corp.example", "erp@partner.example"]));
    }

    // Without its second line, the list would allow more than Postfix does.
    let (found, _) = postfix(text, &[("senders", "corp.example OK\nceo@corp.example REJECT\n")]).unwrap();
    assert_eq!(relay_of(&found, "10.0.0.7"), Relay::None);
}

#[test]
fn a_sender_alone_gives_no_right_to_relay() {
    let text = "mynetworks = 10.0.0.0/24\nsmtpd_relay_restrictions = check_sender_access hash:senders, reject\n";
    let (found, findings) = postfix(text, &[("senders", "corp.example OK\n")]).unwrap();
    assert_eq!(relay_of(&found, "192.0.2.7"), Relay::Internal);
    assert!(has_lost(&findings, "right to relay"));
}
