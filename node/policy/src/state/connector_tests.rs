//! Tests of relay gains, rollback, warnings and large allowlists.
#![allow(clippy::unwrap_used)]

use super::tests::{apply_all, command, init, put, refusal, relay, run, set, through_a_snapshot};
use super::*;
use crate::connector::{AuthMechanism, ConnectorTable, DomainKind, ReceiveConnector, RemoteIpRange};
use crate::credential::Credential;

fn begun() -> ClusterState {
    let mut state = ClusterState::default();
    apply_all(&mut state, &[init()], 1);
    state
}

fn applied(outcome: Outcome) -> (Vec<String>, Vec<String>) {
    match outcome {
        Outcome::Applied { gains, warnings, .. } => (gains.iter().map(ToString::to_string).collect(), warnings),
        Outcome::Refused(refused) => panic!("{refused:?}"),
    }
}

/// A change of an existing connector.
fn changed(state: &ClusterState, name: &str, change: impl FnOnce(&mut ReceiveConnector)) -> Change {
    let mut connector = (*state.connectors[name].value).clone();
    change(&mut connector);
    Change::PutConnector { create: false, connector: Box::new(connector), ranges: None }
}

fn add(connector: &str, ranges: &[&str], expires_at_ms: Option<i64>) -> Change {
    let entries = ranges.iter().map(|text| AllowlistEntry {
        range: text.parse().unwrap(),
        note: "note".to_owned(),
        owner: String::new(),
        ticket: String::new(),
        expires_at_ms,
        created_by: "admin".to_owned(),
        created_at_ms: 0,
    });
    Change::AddAllowlistEntries { connector: connector.to_owned(), entries: entries.collect() }
}

fn remove(connector: &str, ranges: &[&str]) -> Change {
    let ranges = ranges.iter().map(|text| text.parse().unwrap()).collect();
    Change::RemoveAllowlistEntries { connector: connector.to_owned(), ranges }
}

fn roll_back(to: u64, object: Option<&str>) -> Change {
    Change::Rollback { to, object: object.map(ToOwned::to_owned) }
}

/// The connector that matches a device on port 25, and whether anonymous clients may relay there.
fn decided(state: &ClusterState, source: &str, now_ms: i64) -> (String, bool) {
    let view = StateView::build(state.clone(), 1, None);
    let found = view.table.find("0.0.0.0:25".parse().unwrap(), source.parse().unwrap(), now_ms).unwrap();
    (found.connector.name.clone(), !found.expired && found.connector.relays_anonymously())
}

/// `wide` relays for a /24; `carve` inside it does not.
fn carved() -> ClusterState {
    let mut state = begun();
    apply_all(&mut state, &[relay("wide", &["10.0.0.0/24"]), put("carve", true, &["10.0.0.64/26", "10.0.0.7"])], 2);
    state
}

#[test]
fn addresses_that_gain_relay_are_reported() {
    let gain = |range: &str| format!("{range} falls from connector \"carve\" to \"wide\"");
    let both = vec![gain("10.0.0.7"), gain("10.0.0.64/26")];
    let disable = changed(&carved(), "carve", |connector| connector.enabled = false);
    assert_eq!(applied(run(&mut carved(), 9, disable)).0, both);
    assert_eq!(applied(run(&mut carved(), 9, Change::DeleteConnector { name: "carve".to_owned() })).0, both);
    assert_eq!(applied(run(&mut carved(), 9, remove("carve", &["10.0.0.7"]))).0, both[..1]);
    assert_eq!(applied(run(&mut carved(), 9, put("carve", false, &["10.0.0.7"]))).0, both[1..]);
    let moved =
        changed(&carved(), "carve", |connector| connector.bindings = crate::connector::Binding::everywhere(587));
    assert_eq!(applied(run(&mut carved(), 9, moved)).0, both);
    let (_, warnings) = applied(run(&mut carved(), 9, Change::DeleteConnector { name: "carve".to_owned() }));
    assert_eq!(warnings, ["2 ranges with 65 addresses gain relay"]);
    // Check the rights before and after the change.
    let mut state = carved();
    assert_eq!(decided(&state, "10.0.0.7", 0), ("carve".to_owned(), false));
    run(&mut state, 9, remove("carve", &["10.0.0.7"]));
    assert_eq!(decided(&state, "10.0.0.7", 0), ("wide".to_owned(), true));
    // A connector bound to an address shadows the wildcard there, even if the wildcard's ranges are narrower.
    let mut state = begun();
    apply_all(&mut state, &[relay("wide", &["10.0.0.0/24"]), put("outside", true, &["10.0.0.0/8"])], 2);
    let bound = changed(&state, "outside", |connector| connector.bindings = vec!["10.9.9.25:25".parse().unwrap()]);
    assert_eq!(applied(run(&mut state, 4, bound)).0, [""; 0]);
    let dialled = |state: &ClusterState| {
        let view = StateView::build(state.clone(), 1, None);
        let found = view.table.find("10.9.9.25:25".parse().unwrap(), "10.0.0.9".parse().unwrap(), 0).unwrap();
        found.connector.relays_anonymously()
    };
    let everywhere = crate::connector::Binding::everywhere(587);
    for change in [
        changed(&state, "outside", |connector| connector.enabled = false),
        changed(&state, "outside", |connector| connector.bindings = everywhere),
        Change::DeleteConnector { name: "outside".to_owned() },
        roll_back(2, None),
    ] {
        let mut state = state.clone();
        assert!(!dialled(&state));
        let (gains, _) = applied(run(&mut state, 9, change.clone()));
        assert_eq!(gains, ["10.0.0.0/24 falls from connector \"outside\" to \"wide\""], "{change:?}");
        assert!(dialled(&state));
    }
}

#[test]
fn gaining_more_senders_is_reported() {
    for (of_office, of_fax, gains) in [
        ("", "@corp.example", 1),
        ("", "*", 0),
        ("@*.corp.example", "@corp.example", 1),
        ("@lab.corp.example a@CORP.example", "@*.corp.example", 0),
        ("b@corp.example", "a@corp.example", 1),
        ("@corp.example", "", 0),
    ] {
        let mut state = begun();
        apply_all(&mut state, &[relay("office", &["10.0.0.0/24"]), relay("fax", &["10.0.0.7"])], 2);
        for (index, name, senders) in [(4, "office", of_office), (5, "fax", of_fax)] {
            let senders = senders.split_whitespace().map(|text| text.parse().unwrap()).collect();
            let limited = changed(&state, name, |connector| connector.senders.0 = senders);
            applied(run(&mut state, index, limited));
        }
        let deleted = run(&mut state, 6, Change::DeleteConnector { name: "fax".to_owned() });
        assert_eq!(applied(deleted).0.len(), gains, "{of_fax} to {of_office}");
    }
}

#[test]
fn gaining_more_domains_is_reported() {
    let mut state = begun();
    apply_all(&mut state, &[relay("office", &["10.0.0.0/24"]), relay("fax", &["10.0.0.64/26", "10.0.0.7"])], 2);
    let to = |state: &ClusterState, name: &str, allowed: &[&str]| {
        let allowed = allowed.iter().map(|text| text.parse().unwrap()).collect();
        changed(state, name, |connector| connector.allowed_recipient_domains = allowed)
    };
    let held = to(&state, "fax", &["fax.example"]);
    assert_eq!(applied(run(&mut state, 4, held)).0, [""; 0], "less is no gain");
    let gain = |range: &str| format!("{range} falls from connector \"fax\" to \"office\"");
    let both = [gain("10.0.0.7"), gain("10.0.0.64/26")];
    let delete = Change::DeleteConnector { name: "fax".to_owned() };
    let disable = changed(&state, "fax", |connector| connector.enabled = false);
    for (change, expected) in
        [(delete.clone(), &both[..]), (disable, &both[..]), (remove("fax", &["10.0.0.7"]), &both[..1])]
    {
        assert_eq!(applied(run(&mut state.clone(), 9, change.clone())).0, expected, "{change:?}");
    }
    let (gains, _) = applied(run(&mut state.clone(), 9, roll_back(3, None)));
    assert_eq!(gains, ["10.0.0.7 on connector \"fax\"", "10.0.0.64/26 on connector \"fax\""]);
    // No gain if the wider connector is limited to the same or fewer domains.
    let narrower = to(&state, "office", &["fax.example"]);
    apply_all(&mut state, &[narrower], 5);
    assert_eq!(applied(run(&mut state, 9, delete)).0, [""; 0]);
}

#[test]
fn ranges_that_a_new_list_leaves_out_are_named() {
    let mut state = begun();
    let printers: Vec<String> = (1..=20).map(|n| format!("10.0.0.{n}")).collect();
    let printers: Vec<&str> = printers.iter().map(String::as_str).collect();
    apply_all(&mut state, &[put("a", true, &["10.0.1.0/24"]), add("a", &printers, None)], 2);
    let (_, warnings) = applied(run(&mut state, 4, put("a", false, &["10.0.0.1", "10.0.2.0/24"])));
    assert_eq!(warnings.len(), 1, "{warnings:?}");
    assert!(
        warnings[0].starts_with("removed 10.0.0.2, 10.0.0.3, ") && warnings[0].contains("and 12 more"),
        "{warnings:?}"
    );
    assert!(warnings[0].ends_with("posthousectl allowlist add a"), "{warnings:?}");
    assert_eq!(applied(run(&mut state, 5, put("a", false, &["10.0.0.1", "10.0.2.0/24", "10.0.3.1"]))).1, [""; 0]);
}

#[test]
fn a_table_is_made_once_for_what_it_is_made_of() {
    let mut state = begun();
    apply_all(&mut state, &[put("a", true, &["10.0.0.0/24"])], 2);
    let view = StateView::build(state.clone(), 2, None);
    let again = StateView::build(state.clone(), 2, Some(&view));
    assert!(Arc::ptr_eq(&view.table, &again.table), "one revision has one table");
    let (name, with_subdomains) = ("corp.example".to_owned(), false);
    let domain = AcceptedDomain { name, with_subdomains, kind: DomainKind::Authoritative };
    apply_all(&mut state, &[Change::PutDomain { create: true, domain }], 3);
    let other = StateView::build(state.clone(), 3, Some(&view));
    assert!(Arc::ptr_eq(&view.table, &other.table), "a domain is no part of it");
    apply_all(&mut state, &[add("a", &["10.0.0.7"], None)], 4);
    assert!(!Arc::ptr_eq(&view.table, &StateView::build(state, 4, Some(&other)).table));
}

#[test]
fn default_domain_must_be_accepted() {
    let mut state = begun();
    apply_all(&mut state, &[put("all", true, &["10.0.0.0/24"])], 2);
    let domain =
        |name: &str| AcceptedDomain { name: name.to_owned(), with_subdomains: true, kind: DomainKind::Authoritative };
    apply_all(&mut state, &[Change::PutDomain { create: true, domain: domain("corp.example") }], 3);
    let to = |state: &ClusterState, domain: &str| {
        changed(state, "all", |connector| connector.default_domain = Some(domain.to_owned()))
    };
    let outside = to(&state, "partner.example");
    assert_eq!(refusal(run(&mut state, 4, outside)).code, "PH-CONN-007");
    let ours = to(&state, "mail.corp.example");
    apply_all(&mut state, &[ours], 4);
    let (_, warnings) = applied(run(&mut state, 5, Change::DeleteDomain { name: "corp.example".to_owned() }));
    assert_eq!(
        warnings,
        ["connector \"all\": mail.corp.example is no accepted domain, so mail to postmaster does not go there"]
    );
    // The missing domain must not block other changes.
    let disable = changed(&state, "all", |connector| connector.enabled = false);
    apply_all(&mut state, &[disable], 6);
}

#[test]
fn missing_postmaster_is_reported() {
    let mut state = begun();
    let warning = state.postmaster_warning().unwrap().to_string();
    assert!(warning.contains("posthousectl settings set postmaster="), "{warning}");
    let mut with_setting = state.clone();
    apply_all(&mut with_setting, &[set(&[("postmaster", Some("admin@corp.example"))])], 2);
    assert_eq!(with_setting.postmaster_warning(), None);
    // The postmaster of a node's own name does not count.
    let named = set(&[("postmaster", Some("Postmaster@mx.corp.example"))]);
    apply_all(&mut with_setting, &[named], 3);
    assert!(with_setting.postmaster().is_some() && with_setting.postmaster_warning().is_none());
    let first = with_setting.connectors.keys().next().unwrap().clone();
    let ours = changed(&with_setting, &first, |connector| connector.fqdn = Some("MX.corp.example".to_owned()));
    apply_all(&mut with_setting, &[ours], 4);
    assert!(with_setting.postmaster().is_none() && with_setting.postmaster_warning().is_some());
    // `default_domain` is enough, but only for its own connector.
    let (name, with_subdomains) = ("corp.example".to_owned(), false);
    let domain = AcceptedDomain { name, with_subdomains, kind: DomainKind::Authoritative };
    apply_all(&mut state, &[Change::PutDomain { create: true, domain }], 2);
    let default = state.connectors.keys().next().unwrap().clone();
    let change = changed(&state, &default, |connector| connector.default_domain = Some("corp.example".to_owned()));
    apply_all(&mut state, &[change], 3);
    assert_eq!(state.postmaster_warning(), None);
    apply_all(&mut state, &[put("printers", true, &["10.0.0.0/24"])], 4);
    assert!(state.postmaster_warning().unwrap().summary.contains("\"printers\""));
}

#[test]
fn no_gain_without_new_rights() {
    let mut state = begun();
    apply_all(&mut state, &[put("wide", true, &["10.0.0.0/24"]), relay("inner", &["10.0.0.7"])], 2);
    assert_eq!(applied(run(&mut state.clone(), 9, Change::DeleteConnector { name: "inner".to_owned() })).0, [""; 0]);
    apply_all(&mut state, &[relay("inmost", &["10.0.1.0/24"])], 5);
    apply_all(&mut state, &[relay("within", &["10.0.1.9"])], 6);
    assert_eq!(applied(run(&mut state, 9, Change::DeleteConnector { name: "within".to_owned() })).0, [""; 0]);
}

#[test]
fn removing_an_expired_range_reports_gains() {
    let mut state = begun();
    apply_all(&mut state, &[relay("wide", &["10.0.0.0/24"]), relay("lent", &["10.0.0.200"])], 2);
    apply_all(&mut state, &[add("lent", &["10.0.0.7"], Some(900))], 4);
    assert_eq!(decided(&state, "10.0.0.7", 899), ("lent".to_owned(), true));
    assert_eq!(decided(&state, "10.0.0.7", 900), ("lent".to_owned(), false));
    // Commands have the time 1000, so the range has expired.
    let (gains, _) = applied(run(&mut state, 9, remove("lent", &["10.0.0.7"])));
    assert_eq!(gains, ["10.0.0.7 falls from connector \"lent\" to \"wide\""]);
}

#[test]
fn a_gain_beyond_the_guard_needs_a_reason() {
    let mut state = begun();
    let mut wide = command(relay("wide", &["10.0.0.0/8"]));
    wide.accept_risk = true;
    apply(&mut state, &wide, 2);
    apply_all(&mut state, &[put("carve", true, &["10.1.0.0/16"])], 3);
    let delete = Change::DeleteConnector { name: "carve".to_owned() };
    let disable = changed(&state, "carve", |connector| connector.enabled = false);
    let before = state.clone();
    for change in [delete.clone(), disable, put("carve", false, &["10.1.0.7"])] {
        assert_eq!(refusal(run(&mut state, 9, change)).code, "PH-ALLOW-007");
        assert_eq!(state, before);
    }
    let mut meant = command(delete);
    meant.accept_risk = true;
    let (gains, warnings) = applied(apply(&mut state, &meant, 9).outcome);
    assert_eq!(gains.len(), 1);
    assert!(warnings[0].contains("guard overridden"), "{warnings:?}");
}

#[test]
fn rollback_restores_exactly_the_old_state() {
    let mut state = begun();
    apply_all(&mut state, &[put("a", true, &["10.0.0.0/24"]), put("b", true, &["10.1.0.0/24"])], 2);
    let then = state.clone();
    let domain =
        AcceptedDomain { name: "corp.example".to_owned(), with_subdomains: false, kind: DomainKind::Authoritative };
    let larger = changed(&state, "a", |connector| connector.max_message_size = 70_000);
    apply_all(
        &mut state,
        &[
            larger,
            add("a", &["10.0.0.7"], None),
            remove("a", &["10.0.0.0/24"]),
            Change::DeleteConnector { name: "b".to_owned() },
            put("c", true, &["10.2.0.0/24"]),
            Change::PutDomain { create: true, domain },
        ],
        4,
    );
    let late = state.clone();
    applied(run(&mut state, 10, roll_back(3, None)));
    let plain = |state: &ClusterState| {
        let keys = state.object_keys().into_iter();
        keys.filter_map(|key| Some((key.clone(), state.object_json(&key)?))).collect::<Vec<_>>()
    };
    assert_eq!(plain(&state), plain(&then));
    assert_eq!(state.connectors["b"].revision, 10, "what was brought back is new");
    assert_eq!(through_a_snapshot(&state).digest, state.digest);
    // The rollback can itself be rolled back.
    applied(run(&mut state, 11, roll_back(9, None)));
    assert_eq!(plain(&state), plain(&late));
    // Roll back a single object.
    applied(run(&mut state, 12, roll_back(3, Some("connector/a"))));
    assert_eq!(state.connectors["a"].value, then.connectors["a"].value);
    assert_eq!(state.allowlist["a"].keys().collect::<Vec<_>>(), then.allowlist["a"].keys().collect::<Vec<_>>());
    assert!(!state.connectors.contains_key("b") && state.connectors.contains_key("c"));
    assert_eq!(refusal(run(&mut state, 13, roll_back(3, Some("connector/none")))).code, "PH-HIST-002");
    let outcome = run(&mut state, 13, roll_back(12, None));
    assert!(matches!(outcome, Outcome::Applied { changed: false, .. }), "{outcome:?}");
}

#[test]
fn rollback_keeps_client_authorities() {
    let mut state = begun();
    let authorities = |pem: &str| Change::PutClientAuthorities { pem: pem.to_owned() };
    let memory = |value| set(&[("postmaster", Some("a@corp.example")), ("back_pressure_memory", value)]);
    apply_all(&mut state, &[authorities("old"), memory(Some("4/6/5/3")), authorities("new")], 2);
    assert_eq!(state.settings.revision, 4);
    apply_all(&mut state, &[roll_back(2, Some("settings"))], 5);
    let expected = Settings { revision: 5, client_ca_pem: "new".to_owned(), ..Settings::default() };
    assert_eq!(*state.settings, expected);
    assert_eq!(through_a_snapshot(&state).digest, state.digest);
    // No change if only the certificate authorities differ.
    let outcome = run(&mut state, 6, roll_back(1, Some("settings")));
    assert!(matches!(outcome, Outcome::Applied { changed: false, .. }), "{outcome:?}");
    assert_eq!(*state.settings, expected);
    // The rollback can itself be rolled back.
    apply_all(&mut state, &[roll_back(4, None)], 6);
    assert_eq!(state.settings.postmaster.as_ref().map(ToString::to_string).as_deref(), Some("a@corp.example"));
    assert_eq!((state.settings.revision, state.settings.client_ca_pem.as_str()), (6, "new"));
}

#[test]
fn a_rollback_is_held_to_every_rule() {
    let mut state = carved();
    // Addresses that fall back to `wide` by the rollback are reported.
    let before_carve = 2;
    let (gains, _) = applied(run(&mut state.clone(), 9, roll_back(before_carve, None)));
    assert_eq!(gains.len(), 2, "{gains:?}");
    // A rollback that conflicts with later changes is refused.
    apply_all(&mut state, &[remove("carve", &["10.0.0.64/26"]), put("d", true, &["10.0.0.64/26"])], 4);
    assert_eq!(refusal(run(&mut state, 9, roll_back(3, Some("connector/carve")))).code, "PH-CONN-005");
    // A rollback that the open-relay guard does not allow is refused too.
    let mut state = begun();
    let mut wide = command(relay("wide", &["10.0.0.0/8"]));
    wide.accept_risk = true;
    apply(&mut state, &wide, 2);
    apply_all(&mut state, &[Change::DeleteConnector { name: "wide".to_owned() }], 3);
    assert_eq!(refusal(run(&mut state, 9, roll_back(2, None))).code, "PH-ALLOW-007");
}

#[test]
fn history_is_bounded_and_says_where_it_ends() {
    let mut state = begun();
    apply_all(&mut state, &[put("a", true, &["10.0.0.0/8"])], 2);
    let many: Vec<String> =
        (0..=HISTORY_OBJECTS_PER_CHANGE_MAX).map(|n| format!("10.1.{}.{}", n / 256, n % 256)).collect();
    let many: Vec<&str> = many.iter().map(String::as_str).collect();
    apply_all(&mut state, &[add("a", &many, None)], 3);
    assert!(!state.history[&3].is_complete() && state.history[&3].replaced.is_empty());
    assert_eq!(refusal(run(&mut state, 4, roll_back(2, None))).code, "PH-HIST-001");
    assert_eq!(state.as_of(2, None).unwrap_err(), 3);
    assert!(state.as_of(3, None).unwrap().is_empty());
    for revision in 4..HISTORY_RECORDS_MAX as u64 + 10 {
        let size = 70_000 + revision;
        let change = changed(&state, "a", |connector| connector.max_message_size = size);
        run(&mut state, revision, change);
    }
    assert_eq!(state.history.len(), HISTORY_RECORDS_MAX);
    let oldest = *state.history.keys().next().unwrap();
    assert_eq!(refusal(run(&mut state, 9_999, roll_back(oldest - 1, None))).code, "PH-HIST-001");
    applied(run(&mut state, 9_999, roll_back(oldest, None)));
    assert_eq!(state.connectors["a"].value.max_message_size, 70_000 + oldest);
}

#[test]
fn after_an_import_other_objects_can_be_restored() {
    let many: Vec<String> =
        (0..=HISTORY_OBJECTS_PER_CHANGE_MAX).map(|n| format!("10.1.{}.{}", n / 256, n % 256)).collect();
    let many: Vec<&str> = many.iter().map(String::as_str).collect();
    for level in [1, 2] {
        let mut state = begun();
        let facts = ClusterFacts { level, ..ClusterFacts::clone(state.facts.as_ref().unwrap()) };
        state.facts = Some(Arc::new(facts));
        apply_all(&mut state, &[put("small", true, &["10.2.0.1"]), put("large", true, &["10.3.0.0/16"])], 2);
        let smaller = changed(&state, "small", |connector| connector.max_message_size = 70_000);
        apply_all(&mut state, &[smaller], 4);
        let (_, warnings) = applied(run(&mut state, 5, add("large", &many, None)));
        assert!(warnings.iter().any(|warning| warning.contains("cannot undo this change")), "{warnings:?}");
        // The level of the others was changed by hand.
        assert!(level != LEVEL || through_a_snapshot(&state).digest == state.digest);
        for object in [None, Some("connector/large")] {
            assert_eq!(refusal(run(&mut state, 6, roll_back(3, object))).code, "PH-HIST-001");
        }
        let restored = run(&mut state, 6, roll_back(3, Some("connector/small")));
        if level == 1 {
            // Members of 0.1.0 refuse it, and all must decide alike.
            assert_eq!(refusal(restored).code, "PH-HIST-001");
            continue;
        }
        assert!(matches!(restored, Outcome::Applied { changed: true, .. }), "{restored:?}");
        assert_ne!(state.connectors["small"].value.max_message_size, 70_000);
        // A deletion keeps the connector, but not its ranges.
        applied(run(&mut state, 7, Change::DeleteConnector { name: "large".to_owned() }));
        assert_eq!(state.history[&7].replaced.len(), 1);
        assert_eq!(refusal(run(&mut state, 8, roll_back(6, Some("connector/large")))).code, "PH-HIST-001");
    }
}

#[test]
fn node_address_in_relaying_range_is_refused() {
    let mut state = begun();
    let announce = |address: &str| Change::UpdateMember {
        id: 1,
        rpc_address: address.to_owned(),
        services: vec![],
        version: "1".to_owned(),
        http_address: String::new(),
        fqdn: String::new(),
        balancers: vec![],
    };
    apply_all(&mut state, &[announce("10.0.0.5:7"), put("inside", true, &["10.0.0.0/24"])], 2);
    assert_eq!(refusal(run(&mut state, 4, relay("r", &["10.0.0.0/28"]))).code, "PH-ALLOW-007");
    apply_all(&mut state, &[relay("r", &["10.0.0.64/28"])], 4);
    let (_, warnings) = applied(run(&mut state, 5, announce("10.0.0.66:7")));
    assert!(warnings[0].contains("10.0.0.66"), "the new address is reported: {warnings:?}");
    // Loopback addresses are ignored, because such a cluster is on one machine.
    apply_all(&mut state, &[announce("127.0.0.1:7"), relay("local", &["127.0.0.0/28"])], 6);
}

#[test]
fn a_virtual_address_gets_no_exception() {
    let mut state = begun();
    apply_all(&mut state, &[put("old", true, &["10.0.0.64/28"])], 2);
    let with_old_tls = changed(&state, "old", |connector| connector.old_tls = true);
    applied(run(&mut state, 3, with_old_tls));
    assert_eq!(refusal(run(&mut state, 4, set(&[("virtual_addresses", Some("10.0.0.65"))]))).code, "PH-SET-003");
}

#[test]
fn virtual_addresses_are_guarded() {
    let mut state = begun();
    let held = |addresses: &str| set(&[("virtual_addresses", Some(addresses))]);
    apply_all(&mut state, &[relay("r", &["10.0.0.64/28"]), held("10.0.0.25,fd00::25")], 2);
    assert_eq!(refusal(run(&mut state, 4, relay("late", &["10.0.0.24/30"]))).code, "PH-ALLOW-007");
    // The same holds if the range may already relay and the address is added later.
    let refused = refusal(run(&mut state, 4, held("10.0.0.25,10.0.0.65")));
    assert_eq!(refused.code, "PH-SET-003");
    assert!(refused.fix.contains("\"r\""), "{refused:?}");
    assert!(state.own_addresses_that_relay(0).is_empty());
    let mut on_record = command(held("10.0.0.65"));
    on_record.accept_risk = true;
    let (_, warnings) = applied(apply(&mut state, &on_record, 4).outcome);
    assert!(warnings[0].contains("guard overridden") && warnings[0].contains("10.0.0.65"), "{warnings:?}");
    let relaying = state.own_addresses_that_relay(0);
    assert!(relaying.len() == 1 && relaying[0].summary.contains("10.0.0.65"), "it stays to be seen: {relaying:?}");
    let found = lint::allowlist(&state, None, 0);
    let words: Vec<String> =
        found.iter().map(|f| format!("{} {}: {}", f.range, f.problem.as_str(), f.detail)).collect();
    assert_eq!(words, ["10.0.0.64/28 own_address: it includes 10.0.0.65, an address of the cluster itself"]);
    // An accepted risk is not checked again, except if a rollback would restore it.
    apply_all(&mut state, &[held("10.0.0.65,10.0.0.99"), held("")], 5);
    assert_eq!(refusal(run(&mut state, 7, roll_back(5, Some("settings")))).code, "PH-SET-003");
    // A narrower connector without relay rights matches the address.
    apply_all(&mut state, &[held("10.0.0.99"), put("narrow", true, &["10.0.0.66"])], 7);
    let mut on_record = command(held("10.0.0.66"));
    on_record.accept_risk = true;
    apply(&mut state, &on_record, 9);
    assert!(state.own_addresses_that_relay(0).is_empty(), "no address may relay");
}

#[test]
fn balancers_of_node_files_are_guarded() {
    let mut state = begun();
    let announce = Change::UpdateMember {
        id: 1,
        rpc_address: "10.0.0.5:7".to_owned(),
        services: vec![],
        version: "1".to_owned(),
        http_address: String::new(),
        fqdn: String::new(),
        // Loopback too: a balancer there stands for other clients.
        balancers: vec!["10.0.1.64/30".parse().unwrap(), "127.0.0.9".parse().unwrap()],
    };
    apply_all(&mut state, &[announce, relay("r", &["10.0.2.0/24"])], 2);
    for range in ["10.0.1.66", "10.0.1.0/24", "127.0.0.9"] {
        let refused = refusal(run(&mut state, 4, relay("late", &[range])));
        assert!(refused.code == "PH-ALLOW-007" && refused.cause.contains("load balancer"), "{range}: {refused:?}");
    }
    // The members of a cluster that has not finished its upgrade decide as 0.1.0 does.
    let mut older = state.clone();
    Arc::make_mut(older.facts.as_mut().unwrap()).level = 1;
    applied(run(&mut older, 4, relay("late", &["10.0.1.66"])));
    let mut on_record = command(relay("late", &["10.0.1.66"]));
    on_record.accept_risk = true;
    let (_, warnings) = applied(apply(&mut state, &on_record, 4).outcome);
    assert!(warnings[0].contains("guard overridden"), "{warnings:?}");
}

#[test]
fn what_closes_a_relay_is_never_refused() {
    let mut state = begun();
    let mut wide = command(relay("wide", &["10.0.0.0/16"]));
    wide.accept_risk = true;
    applied(apply(&mut state, &wide, 2).outcome);
    let ranged = |state: &ClusterState, ranges: &[&str]| {
        let ranges = ranges.iter().map(|text| text.parse().unwrap()).collect();
        let connector = Box::new((*state.connectors["wide"].value).clone());
        Change::PutConnector { create: false, connector, ranges: Some(ranges) }
    };
    let logged = changed(&state, "wide", |connector| connector.protocol_logging_until_ms = Some(9));
    let disabled = changed(&state, "wide", |connector| connector.enabled = false);
    apply_all(&mut state, &[logged, disabled.clone()], 3);
    let enabled = changed(&state, "wide", |connector| connector.enabled = true);
    assert_eq!(refusal(run(&mut state, 9, enabled)).code, "PH-ALLOW-007");
    let narrow = ranged(&state, &["10.0.0.0/17"]);
    apply_all(&mut state, &[narrow], 5);
    for wider in [&["10.0.0.0/17", "10.1.0.1"][..], &["10.0.0.0/15"]] {
        let wider = ranged(&state, wider);
        assert_eq!(refusal(run(&mut state, 9, wider)).code, "PH-ALLOW-007");
    }
    let elsewhere =
        changed(&state, "wide", |connector| connector.bindings = crate::connector::Binding::everywhere(587));
    assert_eq!(refusal(run(&mut state, 9, elsewhere)).code, "PH-ALLOW-007");
}

#[test]
fn accepted_relay_cannot_grow_unnoticed() {
    let mut state = begun();
    let mut wide = command(relay("wide", &["10.0.0.0/13"]));
    wide.accept_risk = true;
    applied(apply(&mut state, &wide, 2).outcome);
    apply_all(&mut state, &[put("hole", true, &["10.1.0.0/16"])], 3);
    let ranges = ["10.0.0.0/13", "10.1.0.0/17"].iter().map(|text| text.parse().unwrap()).collect();
    let connector = Box::new((*state.connectors["wide"].value).clone());
    let into = Change::PutConnector { create: false, connector, ranges: Some(ranges) };
    assert_eq!(refusal(run(&mut state, 9, into)).code, "PH-ALLOW-007");
    let mut brief = command(add("wide", &["10.32.0.0/13"], Some(500)));
    brief.accept_risk = true;
    applied(apply(&mut state, &brief, 4).outcome);
    assert_eq!(refusal(run(&mut state, 9, add("wide", &["10.32.0.0/13"], Some(9_000_000)))).code, "PH-ALLOW-007");
    // If an expired range is removed, its addresses fall to the wider range around it.
    let mut ended = command(add("wide", &["10.2.0.0/16", "10.3.0.7"], Some(500)));
    ended.accept_risk = true;
    applied(apply(&mut state, &ended, 5).outcome);
    let without = |ranges: &[&str]| {
        let ranges = ranges.iter().map(|text| text.parse().unwrap()).collect();
        let connector = Box::new((*state.connectors["wide"].value).clone());
        Change::PutConnector { create: false, connector, ranges: Some(ranges) }
    };
    let (both, one) = (without(&["10.0.0.0/13"]), without(&["10.0.0.0/13", "10.2.0.0/16"]));
    assert_eq!(refusal(run(&mut state, 9, both)).code, "PH-ALLOW-007");
    let (_, warnings) = applied(run(&mut state, 9, one));
    assert!(warnings.iter().any(|warning| warning.contains("gains relay: 10.3.0.7")), "{warnings:?}");
}

#[test]
fn devices_shut_out_by_a_binding_are_reported() {
    let mut state = begun();
    let bound = |name: &str, ranges: &[&str], bindings: &[&str]| {
        let mut change = put(name, true, ranges);
        if let Change::PutConnector { connector, .. } = &mut change {
            connector.bindings = bindings.iter().map(|text| text.parse().unwrap()).collect();
        }
        change
    };
    apply_all(&mut state, &[put("all", true, &["10.0.0.0/8"])], 2);
    let (_, warnings) = applied(run(&mut state, 3, bound("erp", &["10.1.0.0/16"], &["10.0.0.25:25"])));
    assert!(warnings[0].contains("10.0.0.25:25") && warnings[0].contains("\"default\""), "{warnings:?}");
    // No device is shut out there, or on a port without other connectors.
    for (name, range, binding) in [("rest", "0.0.0.0/0", "10.0.0.26:25"), ("other", "10.1.0.1", "10.0.0.25:2525")] {
        let (_, warnings) = applied(run(&mut state, 4, bound(name, &[range], &[binding])));
        assert!(warnings.is_empty(), "{name}: {warnings:?}");
    }
}

#[test]
fn shared_client_certificate_is_reported() {
    let mut state = begun();
    let known = |user: &str| {
        let mut credential = Credential::new(user);
        credential.certificates = vec!["dns:printer.corp.example".parse().unwrap()];
        Change::PutCredential { create: true, credential }
    };
    assert!(applied(run(&mut state, 2, known("one"))).1.is_empty());
    let (_, warnings) = applied(run(&mut state, 3, known("two")));
    assert!(warnings[0].contains("\"one\"") && warnings[0].contains("printer.corp.example"), "{warnings:?}");
}

#[test]
fn missing_certificate_is_reported() {
    let mut state = begun();
    let certificate = |issuer: &str| Change::PutCertificate {
        certificate: Certificate {
            name: "b".to_owned(),
            chain_pem: String::new(),
            sealed_key: SealedSecret(String::new()),
            names: vec![],
            subject: "CN=smtp.corp.example".to_owned(),
            issuer: issuer.to_owned(),
            not_after_ms: 0,
        },
    };
    apply_all(&mut state, &[certificate("CN=Old CA"), put("a", true, &["10.0.0.0/24"])], 2);
    let wanted = |issuer: &str| Some(format!("<I>CN={issuer}<S>CN=smtp.corp.example"));
    let fits = changed(&state, "a", |connector| connector.tls_certificate_name = wanted("Old CA"));
    let (_, warnings) = applied(run(&mut state, 4, fits));
    assert!(warnings.is_empty(), "{warnings:?}");
    let (_, warnings) = applied(run(&mut state, 5, certificate("CN=New CA")));
    assert!(warnings[0].contains("connector \"a\" offers no TLS"), "renewed by another authority: {warnings:?}");
    let other = changed(&state, "a", |connector| connector.tls_certificate_name = wanted("Third CA"));
    let (_, warnings) = applied(run(&mut state, 6, other));
    assert!(warnings[0].contains("Third CA"), "{warnings:?}");
    assert_eq!(state.missing_certificates().count(), 1);
}

#[test]
fn rollback_reports_an_ineffective_postmaster() {
    let mut state = begun();
    let (name, with_subdomains) = ("corp.example".to_owned(), false);
    let domain = AcceptedDomain { name, with_subdomains, kind: DomainKind::Authoritative };
    apply_all(&mut state, &[Change::PutDomain { create: true, domain }, put("a", true, &["10.0.0.0/24"])], 2);
    let change = changed(&state, "a", |connector| connector.default_domain = Some("corp.example".to_owned()));
    apply_all(&mut state, &[change], 4);
    let change = changed(&state, "a", |connector| connector.default_domain = None);
    apply_all(&mut state, &[change, Change::DeleteDomain { name: "corp.example".to_owned() }], 5);
    let (_, warnings) = applied(run(&mut state, 9, roll_back(4, Some("connector/a"))));
    assert!(warnings.iter().any(|warning| warning.contains("corp.example is no accepted domain")), "{warnings:?}");
}

#[test]
fn lint_finds_what_should_not_stay() {
    let mut state = begun();
    let mut wide = command(relay("wide", &["10.0.0.0/22", "10.0.1.0/25", "10.9.0.1"]));
    wide.accept_risk = true;
    apply(&mut state, &wide, 2);
    let day = 86_400_000;
    apply_all(
        &mut state,
        &[
            add("wide", &["10.0.0.9"], Some(500)),
            add("wide", &["10.0.0.10"], Some(1_000 + 3 * day)),
            add("wide", &["10.0.0.11"], Some(1_000 + 30 * day)),
            put("carve", true, &["10.0.2.0/24"]),
            add("wide", &["10.0.2.7"], None),
        ],
        3,
    );
    let found = lint::allowlist(&state, None, 1_000);
    let known: Vec<String> = found.iter().map(|f| format!("{} {}", f.range, f.problem.as_str())).collect();
    assert_eq!(
        known,
        ["10.0.0.0/22 too_wide", "10.0.0.9 expired", "10.0.0.10 expiring", "10.0.1.0/25 redundant"],
        "10.0.2.7 is no news twice: `carve` lies between"
    );
    assert!(lint::allowlist(&state, Some("carve"), 1_000).is_empty());
    // The cluster's own addresses, DHCP ranges and load balancers.
    let announce = Change::UpdateMember {
        id: 1,
        rpc_address: "10.0.1.9:7".to_owned(),
        services: vec![],
        version: "1".to_owned(),
        http_address: String::new(),
        fqdn: "N1.corp.example".to_owned(),
        balancers: vec!["10.0.1.64/30".parse().unwrap()],
    };
    let pool = set(&[("dhcp_ranges", Some("10.9.0.0-10.9.0.7"))]);
    apply_all(&mut state, &[announce, pool], 8);
    let found = lint::allowlist(&state, None, 1_000);
    let words = found.iter().map(|found| format!("{} {}", found.range, found.problem.as_str()));
    let new: Vec<String> = words.filter(|found| !known.contains(found)).collect();
    assert_eq!(
        new,
        [
            "10.0.0.0/22 own_address",
            "10.0.0.0/22 balancer_address",
            "10.0.1.0/25 own_address",
            "10.0.1.0/25 balancer_address",
            "10.9.0.1 dhcp"
        ]
    );
    assert!(state.is_own_name("n1.CORP.example") && !state.is_own_name("corp.example"));
    let overlaps = lint::overlaps(&state);
    assert!(
        overlaps.iter().any(|o| o.inner.0 == "carve" && o.outer.0 == "wide" && o.effect.contains("may not relay here"))
    );
    assert!(overlaps.iter().any(|o| o.inner.1 == "10.0.2.7".parse::<RemoteIpRange>().unwrap() && o.outer.0 == "carve"));
}

#[test]
fn an_overlap_names_the_closest_range_of_another_connector() {
    let mut state = begun();
    let a = put("a", true, &["10.0.0.0/24", "10.0.0.0/26", "10.0.0.129", "10.0.1.0/28"]);
    let b = put("b", true, &["10.0.0.0/28", "10.0.0.128/25", "10.0.1.16"]);
    apply_all(&mut state, &[a, b], 2);
    let words = |found: &lint::Overlap| format!("{} in {}", found.inner.1, found.outer.1);
    let found: Vec<String> = lint::overlaps(&state).iter().map(words).collect();
    let expected = [
        "10.0.0.0/26 in 0.0.0.0/0",
        "10.0.0.0/24 in 0.0.0.0/0",
        "10.0.0.129 in 10.0.0.128/25",
        "10.0.1.0/28 in 0.0.0.0/0",
        "10.0.0.0/28 in 10.0.0.0/26",
        "10.0.0.128/25 in 10.0.0.0/24",
        "10.0.1.16 in 0.0.0.0/0",
    ];
    assert_eq!(found, expected);
}

#[test]
fn an_overlap_has_the_binding_of_its_family() {
    let mut state = begun();
    apply_all(&mut state, &[put("a", true, &["10.0.0.0/24", "2001:db8::/64"])], 2);
    let found: Vec<String> =
        lint::overlaps(&state).iter().map(|found| format!("{} {}", found.inner.1, found.binding)).collect();
    assert_eq!(found, ["10.0.0.0/24 0.0.0.0:25", "2001:db8::/64 [::]:25"]);
}

#[test]
fn range_added_again_updates_its_entry() {
    let mut state = begun();
    apply_all(&mut state, &[put("a", true, &["10.0.0.1", "10.0.0.2"])], 2);
    let (_, warnings) = applied(run(&mut state, 3, add("a", &["10.0.0.1", "10.0.0.2", "10.0.0.3"], Some(5))));
    assert_eq!(warnings, ["10.0.0.1, 10.0.0.2 were listed already; only the fields given were changed"]);
    assert!(state.allowlist["a"].values().all(|entry| entry.value.expires_at_ms == Some(5)));

    // Fields not given in the update stay, and so does the creator.
    let entry = |note: &str, owner: &str, expires_at_ms, by: &str| AllowlistEntry {
        range: "10.0.0.9".parse().unwrap(),
        note: note.to_owned(),
        owner: owner.to_owned(),
        ticket: String::new(),
        expires_at_ms,
        created_by: by.to_owned(),
        created_at_ms: 7,
    };
    let add = |entry| Change::AddAllowlistEntries { connector: "a".to_owned(), entries: vec![entry] };
    let found = |state: &ClusterState| {
        let entries = &state.allowlist["a"];
        entries.get(&"10.0.0.9".parse().unwrap()).unwrap().value.clone()
    };
    applied(run(&mut state, 4, add(entry("printer", "anna", Some(50), "ops"))));
    applied(run(&mut state, 5, add(entry("", "", Some(90), "lint"))));
    assert_eq!(found(&state), entry("printer", "anna", Some(90), "ops"));
    applied(run(&mut state, 6, add(entry("scanner", "", None, "lint"))));
    assert_eq!(found(&state), entry("scanner", "anna", Some(90), "ops"));
    applied(run(&mut state, 7, add(entry("", "", Some(NEVER_MS), "lint"))));
    assert_eq!(found(&state), entry("scanner", "anna", None, "ops"));
}

/// Measures changes with many ranges and checks that all are found. Uses 10,000 ranges; for a million, set
/// `POSTHOUSE_RANGES=1000000` and build in release mode.
#[test]
fn many_ranges_are_added_in_batches() {
    let count: u32 = std::env::var("POSTHOUSE_RANGES").ok().and_then(|text| text.parse().ok()).unwrap_or(10_000);
    let address = |n: u32| std::net::Ipv4Addr::from(0x0a00_0000 + n * 3);
    let mut state = begun();
    apply_all(&mut state, &[put("many", true, &["192.0.2.1"])], 2);
    let began = std::time::Instant::now();
    let mut view = StateView::build(state.clone(), 2, None);
    let all: Vec<u32> = (0..count).collect();
    let mut revision = 3;
    for batch in all.chunks(5_000) {
        let texts: Vec<String> = batch.iter().map(|n| address(*n).to_string()).collect();
        let texts: Vec<&str> = texts.iter().map(String::as_str).collect();
        applied(run(&mut state, revision, add("many", &texts, None)));
        revision += 1;
    }
    let loaded = began.elapsed();
    let began = std::time::Instant::now();
    view = StateView::build(state.clone(), revision, Some(&view));
    let built = began.elapsed();
    for n in (0..count).step_by(97) {
        let local = "10.0.0.25:25".parse().unwrap();
        assert_eq!(view.table.lookup(local, address(n).into()).unwrap().connector.name, "many");
        assert_eq!(
            view.table
                .lookup(local, std::net::Ipv4Addr::from(u32::from(address(n)) + 1).into())
                .unwrap()
                .connector
                .name,
            "default"
        );
    }
    let began = std::time::Instant::now();
    applied(run(&mut state, revision, add("many", &["10.200.0.1"], None)));
    let one = began.elapsed();
    let began = std::time::Instant::now();
    view = StateView::build(state.clone(), revision, Some(&view));
    let rebuilt = began.elapsed();
    let began = std::time::Instant::now();
    let copy = through_a_snapshot(&state);
    let restored = began.elapsed();
    assert_eq!(copy.digest, state.digest);
    assert_eq!(copy.allowlist["many"].len(), count as usize + 2);
    let (held, octets) = ConnectorTable::footprint(&view.table);
    println!(
        "{count} ranges: added in {loaded:?}, table {built:?} and again {rebuilt:?} ({} octets a range), one more \
         range {one:?}, through a snapshot {restored:?}",
        octets / held
    );
}

/// Measures the deletion of a connector with 20,000 ranges after many changes; `POSTHOUSE_CHANGES` sets their number.
#[test]
fn a_long_list_is_deleted_after_many_changes() {
    let address = |n: u32| std::net::Ipv4Addr::from(0x0a00_0000 + n * 3).to_string();
    let mut state = begun();
    let mut revision = 2;
    for name in 0..200 {
        apply_all(&mut state, &[put(&format!("c{name}"), true, &[&format!("172.16.{name}.1")])], revision);
        revision += 1;
    }
    let many: Vec<String> = (0..20_000).map(address).collect();
    apply_all(&mut state, &[relay("relay", &["172.17.0.1"]), put("many", true, &["192.0.2.1"])], revision);
    revision += 1;
    for batch in many.chunks(2_000) {
        let batch: Vec<&str> = batch.iter().map(String::as_str).collect();
        revision += 1;
        applied(run(&mut state, revision, add("many", &batch, None)));
    }
    let mut slowest = std::time::Duration::ZERO;
    let count = std::env::var("POSTHOUSE_CHANGES").ok().and_then(|text| text.parse().ok()).unwrap_or(200);
    for size in 0..count {
        revision += 1;
        let change = changed(&state, "c7", |connector| connector.max_message_size = 70_000 + size);
        let began = std::time::Instant::now();
        applied(run(&mut state, revision, change));
        slowest = slowest.max(began.elapsed());
    }
    let began = std::time::Instant::now();
    applied(run(&mut state, revision + 1, Change::DeleteConnector { name: "many".to_owned() }));
    let deleted = began.elapsed();
    println!("deleted in {deleted:?}; the slowest small change took {slowest:?}");
    assert!(state.allowlist.get("many").is_none() && state.connectors.len() == 202, "{}", state.connectors.len());
}

#[test]
fn credentials_without_scram_keys_are_reported() {
    let mut state = begun();
    let mut credential = Credential::new("erp@corp.example");
    let phc = crate::credential::hash(b"pw", &[7; 16]).unwrap();
    credential.set_secret(crate::credential::NewSecret { phc, scram: None, created_at_ms: 5 });
    apply_all(
        &mut state,
        &[put("logins", true, &["10.0.0.0/8"]), Change::PutCredential { create: true, credential }],
        2,
    );
    let scram = [AuthMechanism::Tls, AuthMechanism::ScramSha256];
    let with_scram = changed(&state, "logins", |connector| connector.auth_mechanism = scram.into());
    let (_, warnings) = applied(run(&mut state, 4, with_scram));
    assert!(warnings.iter().any(|warning| warning.contains("erp@corp.example")), "{warnings:?}");
}
