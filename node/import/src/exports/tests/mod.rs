//! Exports in every form that people save, and what follows from them.
#![allow(clippy::unwrap_used)]

mod iis_settings;
mod postfix_rules;

use std::collections::BTreeSet;
use std::net::Ipv4Addr;
use std::path::Path;

use posthouse_policy::connector::Relation;
use proptest::prelude::*;
use serde_json::json;

use super::found::{Found, slug};
use super::iis::relay_list::{RelayList, parse};
use super::postfix::access::networks;
use super::postfix::file::Parameters;
use super::postfix::restrictions::Outcome;
use super::record::{Record, is_list_separator};
use super::records::Content;
use super::versions::Version;
use super::*;

fn range(text: &str) -> RemoteIpRange {
    RemoteIpRange::parse(text).unwrap().range
}

#[track_caller]
fn records(text: &str) -> Vec<Record> {
    match records::parse("export", text).unwrap() {
        Content::Records(records) => records,
        Content::Xml(_) => panic!("this is an export"),
    }
}

const CLIXML: &str = r#"<Objs Version="1.1.0.1" xmlns="http://schemas.microsoft.com/powershell/2004/04">
  <Obj RefId="0"><TN RefId="0"><T>Deserialized.X</T></TN>
    <Props>
      <Obj N="Server" RefId="1"><TNRef RefId="0" /><ToString>EX01</ToString><Props><S N="Name">EX01</S></Props></Obj>
      <S N="Name">Relay_x0020_R&amp;D</S>
      <Obj N="RemoteIPRanges" RefId="2"><LST><Obj RefId="3"><ToString>10.0.0.1</ToString></Obj><S>10.0.0.2</S></LST></Obj>
      <Obj N="AuthMechanism" RefId="4"><ToString>Tls, BasicAuth</ToString><I32>3</I32></Obj>
      <TS N="ConnectionTimeout">PT10M</TS><SS N="Password">01000000d08c</SS><Nil N="Banner" />
      <Obj N="Credential" RefId="5"><ToString>System.Management.Automation.PSCredential</ToString>
        <Props><S N="UserName">relay</S><SS N="Password">01000000d08c</SS></Props></Obj>
    </Props></Obj>
  <Obj RefId="6"><MS><Ref N="Server" RefId="1" /><S N="Name">Second</S><Ref N="RemoteIPRanges" RefId="2" /></MS></Obj>
</Objs>"#;

#[test]
fn every_form_of_an_export_has_the_same_values() {
    let json = r#"[{"Server":"EX01","Name":"Relay R&D","RemoteIPRanges":["10.0.0.1","10.0.0.2"],"Banner":null}]"#;
    let one = r#"{"value":[{"Server":"EX01","Name":"Relay R&D","RemoteIPRanges":{"value":["10.0.0.1","10.0.0.2"],"Count":2}}],"Count":1}"#;
    let csv =
        "#TYPE Selected.X\n\"Server\";\"Name\";\"RemoteIPRanges\"\n\"EX01\";\"Relay R&D\";\"10.0.0.1,10.0.0.2\"\n";
    let comma = "Server,Name,RemoteIPRanges\n,,\n  \nEX01,Relay R&D,10.0.0.1;10.0.0.2\n,,\n";
    let list = "[PS] C:\\>Get-ReceiveConnector | fl\n\nServer         : EX01\nName           : Relay R&D\n\
                RemoteIPRanges : {10.0.0.1,\n                 10.0.0.2}\n\n";
    for text in [CLIXML, json, one, csv, comma, list] {
        let record = &records(text)[0];
        let found = (record.text("Server").unwrap(), record.text("name").unwrap());
        assert_eq!(found, (Some("EX01".to_owned()), Some("Relay R&D".to_owned())), "{text}");
        assert_eq!(record.list("RemoteIPRanges", is_list_separator).unwrap(), ["10.0.0.1", "10.0.0.2"], "{text}");
        assert_eq!(record.text("Banner").unwrap(), None, "{text}");
    }
}

#[test]
fn clixml_has_references_enumerations_and_no_passwords() {
    let records = records(CLIXML);
    assert_eq!(records.len(), 2);
    assert_eq!(records[0].list("AuthMechanism", is_list_separator).unwrap(), ["Tls", "BasicAuth"]);
    assert_eq!(records[0].text("ConnectionTimeout").unwrap().unwrap(), "PT10M");
    assert_eq!(records[0].text("Credential").unwrap().unwrap(), "relay");
    assert!(!format!("{records:?}").contains("01000000"));
    assert_eq!(records[1].text("Server").unwrap().unwrap(), "EX01");
    assert_eq!(records[1].list("RemoteIPRanges", is_list_separator).unwrap().len(), 2);
}

#[test]
fn values_of_json_may_be_objects() {
    let record = &records(r#"{"Deny":{"IsPresent":false},"ConnectionTimeout":{"Ticks":1,"TotalSeconds":600}}"#)[0];
    assert_eq!(
        (record.flag("Deny").unwrap(), record.text("ConnectionTimeout").unwrap()),
        (Some(false), Some("600s".into()))
    );
}

#[test]
fn lists_that_are_cut_off_or_lost_are_refused() {
    for (text, words) in [
        ("Name : Relay\nRemoteIPRanges : {10.0.0.1, 10.0.0.2...}\n", "cut off"),
        ("Name : Relay\nRemoteIPRanges : {10.0.0.1, 10.0.0.2…}\n", "cut off"),
        ("Name : Relay\nRemoteIPRanges : {10.0.0.1, 10.0.0\n", "cut off"),
        ("Name,RemoteIPRanges\nRelay,Microsoft.Exchange.Data.MultiValuedProperty`1[X]\n", "has no value"),
        (r#"[{"Name":"Relay","RemoteIPRanges":[{"LowerBound":{}}]}]"#, "has no value"),
    ] {
        let record = &records(text)[0];
        let refusal = record.list("RemoteIPRanges", is_list_separator).unwrap_err().to_string();
        assert!(
            refusal.contains(words) && refusal.contains("Export-Clixml") && refusal.contains("export"),
            "{refusal}"
        );
    }
    let table = "Name  RemoteIPRanges\n----  --------------\nRelay {10.0.0.1...}\n";
    for text in [table, "hello", "{\"a\": ", "[1]", "<a><b/></a", "Server,Name\n\"x", "Server,Name\nEX01\n"] {
        assert!(records::parse("export", text).is_err(), "{text}");
    }
}

fn version(server: &str, name: &str, ranges: &[&str], rights: &[&str]) -> Version {
    let keys = [("permission_groups", json!(["anonymous_users"])), ("rights", json!(rights))];
    let keys = keys.into_iter().filter(|(_, value)| *value != json!([]));
    Version {
        server: server.to_owned(),
        original: name.to_owned(),
        name: name.to_owned(),
        keys: keys.map(|(key, value)| (key.to_owned(), value)).collect(),
        ranges: ranges.iter().map(|text| range(text)).collect(),
        doubt: None,
    }
}

fn merged(versions: &[Version], prefer: &[&str]) -> servers::Merged {
    let known = versions.iter().map(|version| version.server.clone()).collect();
    let prefer: Vec<String> = prefer.iter().map(|word| (*word).to_owned()).collect();
    merge(versions, &Preference::of(&prefer, &known).unwrap(), &mut Findings::default())
}

/// `relay: 10.0.0.1 10.0.0.2`
fn shown(merged: &servers::Merged) -> Vec<String> {
    let ranges = |connector: &Connector| connector.ranges.keys().map(|range| format!(" {range}")).collect::<String>();
    merged.connectors.iter().map(|connector| format!("{}:{}", connector.name, ranges(connector))).collect()
}

#[test]
fn equal_servers_are_one_and_others_need_a_decision() {
    let a = version("A", "relay", &["10.0.0.1", "10.0.0.2"], &[ANONYMOUS_RELAY]);
    let same = merged(&[a.clone(), Version { server: "B".into(), ..a.clone() }], &[]);
    assert!(same.differences.is_empty() && same.is_decided());
    assert_eq!(shown(&same), ["relay: 10.0.0.1 10.0.0.2"]);

    let versions = [a, version("B", "relay", &["10.0.0.1", "10.0.0.3"], &[])];
    let open = merged(&versions, &[]);
    assert!(!open.is_decided() && open.differences.iter().all(|difference| difference.used.is_none()));
    assert!(
        open.connectors.iter().all(|connector| Relay::of(&connector.keys) == Relay::Internal),
        "no right is guessed"
    );
    for (prefer, ranges, relay) in [
        (&["A"][..], "relay: 10.0.0.1 10.0.0.2", Relay::External),
        (&["b"], "relay: 10.0.0.1 10.0.0.3", Relay::Internal),
        // B does not let 10.0.0.3 relay, and A does not know it.
        (&["all", "A"], "relay: 10.0.0.1 10.0.0.2", Relay::External),
    ] {
        let merged = merged(&versions, prefer);
        assert!(merged.is_decided(), "{prefer:?}");
        assert_eq!(
            (shown(&merged), Relay::of(&merged.connectors[0].keys)),
            (vec![ranges.to_owned()], relay),
            "{prefer:?}"
        );
    }
    assert!(!merged(&versions, &["all"]).is_decided(), "the right to relay still differs");
}

#[test]
fn addresses_in_two_connectors_go_where_the_preferred_server_has_them() {
    let versions = [
        version("A", "cameras", &["10.0.1.0/24"], &[ANONYMOUS_RELAY]),
        version("B", "video", &["10.0.1.128-10.0.2.9"], &[]),
        version("B", "one", &["10.0.1.7"], &[]),
    ];
    assert!(!merged(&versions, &[]).is_decided());
    let a = merged(&versions, &["A", "B"]);
    assert_eq!(shown(&a), ["cameras: 10.0.1.0/24", "one:", "video: 10.0.2.0-10.0.2.9"]);
    let b = merged(&versions, &["B", "A"]);
    assert_eq!(shown(&b), ["cameras: 10.0.1.0/25", "one: 10.0.1.7", "video: 10.0.1.128-10.0.2.9"]);
    assert!(a.is_decided() && b.is_decided());
}

#[test]
fn a_connector_of_one_server_is_a_difference() {
    let relay = |server: &str| version(server, "relay", &["10.0.0.1"], &[ANONYMOUS_RELAY]);
    let versions = [relay("A"), relay("B"), version("B", "test", &["10.9.0.1"], &[ANONYMOUS_RELAY])];
    for (prefer, used) in [
        (&[][..], None),
        (&["A"], Some(false)),
        (&["B"], Some(true)),
        (&["A", "B"], Some(true)),
        (&["all"], Some(true)),
    ] {
        let merged = merged(&versions, prefer);
        let [difference] = merged.differences.as_slice() else { panic!("{:?}", merged.differences) };
        assert_eq!((difference.value.as_str(), difference.used), ("missing on A", used), "{prefer:?}");
        assert_eq!(merged.connectors.iter().any(|found| found.name == "test"), used != Some(false), "{prefer:?}");
    }
    // A server without any connector counts too.
    let preference = Preference::of(&[], &["A".to_owned(), "B".to_owned()].into()).unwrap();
    assert!(!merge(&[relay("A")], &preference, &mut Findings::default()).is_decided());
}

#[test]
fn a_withdrawn_right_leaves_no_equal_ranges() {
    let versions = [
        version("A", "a", &["10.0.0.0/28"], &[ANONYMOUS_RELAY]),
        version("A", "b", &["10.0.0.8/29"], &[]),
        version("A", "c", &["10.0.0.12/30"], &[]),
        version("B", "b", &["10.0.0.0/29"], &[ANONYMOUS_RELAY]),
    ];
    assert_eq!(shown(&merged(&versions, &["all", "B"])), ["a:", "b: 10.0.0.0/29", "c: 10.0.0.12/30"]);
}

/// Blocks of 10.0.0.0/28, no two of them equal.
fn blocks() -> impl Strategy<Value = Vec<(RemoteIpRange, usize)>> {
    let block = (0_u8..16, 28_u8..=32, 0_usize..3);
    prop::collection::vec(block, 0..6).prop_map(|blocks| {
        let mut found: Vec<(RemoteIpRange, usize)> = Vec::new();
        for (address, length, name) in blocks {
            let block = range(&format!("10.0.0.{address}/{length}"));
            if !found.iter().any(|(known, _)| *known == block) {
                found.push((block, name));
            }
        }
        found
    })
}

fn versions_of(server: &str, blocks: &[(RemoteIpRange, usize)]) -> Vec<Version> {
    let of = |name: usize| {
        let ranges: Vec<String> =
            blocks.iter().filter(|(_, of)| *of == name).map(|(range, _)| range.to_string()).collect();
        let ranges: Vec<&str> = ranges.iter().map(String::as_str).collect();
        version(server, ["a", "b", "c"][name], &ranges, &[])
    };
    (0..3).map(of).filter(|version| !version.ranges.is_empty()).collect()
}

fn narrowest<'a, T>(ranges: impl Iterator<Item = (&'a RemoteIpRange, T)>, address: Ipv4Addr) -> Option<T> {
    ranges
        .filter(|(range, _)| range.contains(address.into()))
        .min_by_key(|(range, _)| range.size())
        .map(|(_, name)| name)
}

/// As [`versions_of`]; bit `n` of `relaying` is the right of connector `n`.
fn relaying_versions(server: &str, blocks: &[(RemoteIpRange, usize)], relaying: u8) -> Vec<Version> {
    let mut versions = versions_of(server, blocks);
    for version in &mut versions {
        let index = ["a", "b", "c"].iter().position(|name| version.name == *name).unwrap();
        if relaying & 1 << index != 0 {
            version.keys.push(("rights".to_owned(), json!([ANONYMOUS_RELAY])));
        }
    }
    versions
}

proptest! {
    #[test]
    fn no_address_relays_that_could_on_no_server(
        a in blocks(), b in blocks(), of_a in 0_u8..8, of_b in 0_u8..8, prefer in 0_usize..4
    ) {
        let servers = [relaying_versions("A", &a, of_a), relaying_versions("B", &b, of_b)];
        prop_assume!(servers.iter().all(|versions| !versions.is_empty()));
        let merged = merged(&servers.concat(), [&["A"][..], &["all", "A"], &["all", "B"], &["B", "A"]][prefer]);
        for host in 0..16 {
            let address = Ipv4Addr::new(10, 0, 0, host);
            let relays = |versions: &[Version]| {
                let all = versions.iter().flat_map(|version| version.ranges.iter().map(move |range| (range, &version.keys)));
                narrowest(all, address).is_some_and(|keys| Relay::of(keys) == Relay::External)
            };
            let all = merged.connectors.iter();
            let all = all.flat_map(|connector| connector.ranges.keys().map(move |range| (range, &connector.keys)));
            let relays_here = narrowest(all, address).is_some_and(|keys| Relay::of(keys) == Relay::External);
            prop_assert!(!relays_here || servers.iter().any(|versions| relays(versions)), "{} in {:?}", address, shown(&merged));
        }
    }

    #[test]
    fn every_address_gets_what_the_preferred_server_gives_it(a in blocks(), b in blocks()) {
        let mut versions = versions_of("A", &a);
        versions.extend(versions_of("B", &b));
        prop_assume!(!a.is_empty());
        let merged = merged(&versions, &["A"]);
        prop_assert!(merged.is_decided());
        let all: Vec<(&RemoteIpRange, &str)> = merged.connectors.iter()
            .flat_map(|connector| connector.ranges.keys().map(|range| (range, connector.name.as_str()))).collect();
        for (index, (range, _)) in all.iter().enumerate() {
            let crosses = |(other, _): &(&RemoteIpRange, &str)| matches!(range.relation(other), Relation::Equal | Relation::Partial);
            prop_assert!(!all[index + 1..].iter().any(crosses), "{all:?}");
        }
        for host in 0..16 {
            let address = Ipv4Addr::new(10, 0, 0, host);
            let before = narrowest(a.iter().map(|(range, name)| (range, ["a", "b", "c"][*name])), address);
            if before.is_some() {
                prop_assert_eq!(narrowest(all.iter().copied(), address), before, "{} of {:?}", address, all);
            }
        }
    }

    #[test]
    fn damaged_exports_are_refused_without_a_panic(at in 0_usize..4000, length in 0_usize..40, with in "[ -~]{0,4}") {
        let files = ["exchange/ex01.xml", "exchange/ex02.json", "exchange/ex03.csv", "exchange/domains.txt", "iis/MetaBase.xml", "iis/wmi.xml"];
        for file in files {
            let mut text = std::fs::read_to_string(fixture(file)).unwrap();
            let start = at % text.len();
            let end = (start + length).min(text.len());
            text.replace_range(start..end, &with);
            if let Ok(Content::Records(records)) = records::parse(file, &text) {
                for record in records {
                    let _ = (record.list("RemoteIPRanges", is_list_separator), record.text("Name"));
                }
            }
        }
    }

    #[test]
    fn the_first_restriction_of_postfix_and_the_narrowest_range_agree(
        networks_of_file in prop::collection::vec((0_u8..16, 28_u8..=32, any::<bool>()), 0..5),
        clients in prop::collection::vec((0_u8..16, 28_u8..=32, 0_usize..3), 0..5),
    ) {
        let directory = tempfile::tempdir().unwrap();
        let block = |address: u8, length: u8| range(&format!("10.0.0.{address}/{length}"));
        let actions = ["OK", "REJECT", "DUNNO"];
        let table: String = clients.iter().map(|(a, l, action)| format!("{} {}\n", block(*a, *l), actions[*action])).collect();
        std::fs::write(directory.path().join("clients"), table).unwrap();
        let mynetworks: String = networks_of_file.iter()
            .map(|(a, l, is_in)| format!(" {}{}", if *is_in { "" } else { "!" }, block(*a, *l))).collect();
        let text = format!("mynetworks ={mynetworks}\nsmtpd_relay_restrictions = check_client_access cidr:clients, permit_mynetworks, reject_unauth_destination\n");
        let server = Parameters::parse(&Source::Disk, "postconf", &text, directory.path().to_owned()).unwrap();
        let found = networks(&server, &mut Findings::default()).unwrap();
        for host in 0..16 {
            let address = Ipv4Addr::new(10, 0, 0, host);
            // As Postfix: one after another, and the first that matches.
            let client = clients.iter().find(|(a, l, _)| block(*a, *l).contains(address.into())).map(|(_, _, action)| actions[*action]);
            let in_networks = networks_of_file.iter().find(|(a, l, _)| block(*a, *l).contains(address.into())).is_some_and(|(_, _, is_in)| *is_in);
            let expected = match client {
                Some("OK") => Outcome::Relay("clients".to_owned()),
                Some("REJECT") => Outcome::Refused,
                _ if in_networks => Outcome::Relay("mynetworks".to_owned()),
                _ => Outcome::Internal,
            };
            let answer = narrowest(found.iter(), address).cloned().unwrap_or(Outcome::Internal);
            prop_assert_eq!(answer, expected, "{} in {:?}", address, found);
        }
    }

    #[test]
    fn relay_lists_of_iis_are_read_whole(
        groups in prop::collection::vec((8_u8..=32, prop::collection::vec(any::<u32>(), 1..4)), 0..4),
        cut in any::<prop::sample::Index>(),
    ) {
        let bytes = relay_list(&groups);
        let hex: String = bytes.iter().map(|byte| format!("{byte:02x}")).collect();
        let expected = groups.iter().flat_map(|(length, addresses)| {
            addresses.iter().map(move |address| range(&format!("{}/{length}", Ipv4Addr::from_bits(*address))))
        });
        let expected = RelayList { permitted: expected.collect(), ..RelayList::default() };
        prop_assert_eq!(parse(&hex), Ok(expected.clone()));
        let decimal: Vec<String> = bytes.iter().map(ToString::to_string).collect();
        prop_assert_eq!(parse(&decimal.join(", ")), Ok(expected));
        if !groups.is_empty() {
            let cut = cut.index(hex.len()).max(1);
            prop_assert!(parse(&hex[..cut]).is_err(), "a part of it is never taken for the whole");
        }
    }
}

/// A list of permitted addresses as IIS stores it.
fn relay_list(groups: &[(u8, Vec<u32>)]) -> Vec<u8> {
    let number = |value: usize| u32::try_from(value).unwrap().to_le_bytes();
    let offset = |value: usize| (u32::try_from(value).unwrap() | 1 << 31).to_le_bytes();
    let names = 32 + 8 + 20 * groups.len();
    let data = names + 16;
    let mut bytes = [offset(24), offset(32), offset(names), offset(names + 8), number(1), number(data)].concat();
    bytes.extend([0; 8]);
    bytes.extend([number(groups.len()), number(groups.iter().map(|(_, addresses)| addresses.len()).sum())].concat());
    let mut entries = Vec::new();
    for (length, addresses) in groups {
        let mask = u32::MAX << (32 - length);
        let rest = if length % 8 == 0 { 0 } else { mask.to_be_bytes()[usize::from(length / 8)] };
        let place = offset(data + entries.len());
        bytes.extend(
            [number(2), number(addresses.len() + 1), number(usize::from(length / 8)), number(rest.into()), place]
                .concat(),
        );
        entries.extend(std::iter::once(&mask).chain(addresses).flat_map(|address| address.to_be_bytes()));
    }
    bytes.extend([0; 16]);
    bytes.extend(entries);
    bytes
}

#[test]
fn an_open_relay_of_iis_permits_no_one() {
    // "All except the list below", with 10.9.9.9.
    let all_but = "18000080340000803c00008044000080010000004c0000000100000001000000020000000200000004000000000000004c00008000000000\
                   0000000000000000000000000000000000000000ffffffff0a090909";
    let all_but = parse(&all_but.replace(' ', "")).unwrap();
    assert_eq!((all_but.permitted, all_but.refused), (vec![], vec![range("10.9.9.9")]));
    assert_eq!(parse(""), Ok(RelayList::default()));
    assert!(parse("{24, 0, 0, 128...}").is_err());
}

fn fixture(name: &str) -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("../../ctl/tests/import").join(name)
}

fn exchange(names: &[&str]) -> (Found, Findings) {
    let files: Vec<PathBuf> = names.iter().map(|name| fixture(&format!("exchange/{name}"))).collect();
    let mut findings = Findings::default();
    (exchange::read(&Source::Disk, &files, &mut findings).unwrap(), findings)
}

#[test]
fn without_the_export_of_rights_only_externally_secured_clients_relay() {
    let relays = |found: &Found| -> BTreeSet<String> {
        let relaying = found.versions.iter().filter(|version| Relay::of(&version.keys) == Relay::External);
        relaying.map(|version| version.name.clone()).collect()
    };
    let (without, _) = exchange(&["ex01.xml"]);
    assert_eq!(relays(&without), ["monitoring".to_owned()].into());
    assert!(without.versions.iter().any(|version| version.name == "relay" && version.doubt.is_some()));
    let (with, findings) = exchange(&["ex01.xml", "rights.csv"]);
    assert!(relays(&with).len() > 5 && with.versions.iter().all(|version| version.doubt.is_none()));
    assert_eq!(findings.built_in, 4, "the one for everyone is read");
    let task = findings.to_do().iter().find(|task| task.what.contains(r"CORP\svc-payroll")).unwrap();
    assert_eq!(task.command, "posthousectl credential create svc-payroll --sender ADDRESS --generate");
}

/// Reads files with these texts.
fn import_texts(texts: &[&str]) -> Result<(Found, Findings), InputError> {
    let directory = tempfile::tempdir().unwrap();
    let write = |(index, text): (usize, &&str)| {
        let path = directory.path().join(format!("export-{index}"));
        std::fs::write(&path, text).unwrap();
        path
    };
    let files: Vec<PathBuf> = texts.iter().enumerate().map(write).collect();
    let mut findings = Findings::default();
    Ok((exchange::read(&Source::Disk, &files, &mut findings)?, findings))
}

/// A connector of EX01 as JSON; `more` replaces values.
fn connector(more: serde_json::Value) -> String {
    let mut connector = json!({
        "Name": "Relay", "Server": "EX01", "Bindings": ["0.0.0.0:25"], "RemoteIPRanges": ["10.0.0.1"],
        "AuthMechanism": "Tls", "PermissionGroups": "AnonymousUsers", "TransportRole": "FrontendTransport",
    });
    connector.as_object_mut().unwrap().extend(more.as_object().unwrap().clone());
    connector.to_string()
}

fn key(version: &Version, name: &str) -> serde_json::Value {
    version.keys.iter().find(|(key, _)| key == name).map(|(_, value)| value.clone()).unwrap_or_default()
}

fn has_lost(findings: &Findings, what: &str) -> bool {
    findings.lost().iter().any(|lost| lost.what.contains(what))
}

#[test]
fn rights_are_those_of_the_access_list() {
    const SENDER: &str = "ms-Exch-SMTP-Accept-Authoritative-Domain-Sender";
    const USUAL: [&str; 4] =
        ["ms-Exch-SMTP-Submit", "ms-Exch-SMTP-Accept-Any-Sender", SENDER, "ms-Exch-Accept-Headers-Routing"];
    const RELAY: &str = "ms-Exch-SMTP-Accept-Any-Recipient";
    let list = |user: &str, deny: &str, rights: &[&str]| {
        let lines = rights.iter().map(|right| format!("EX01\\Relay,{user},{deny},{right}\n"));
        lines.collect::<String>()
    };
    let rights = |lines: &str| {
        let texts = [connector(json!({})), format!("Identity,User,Deny,ExtendedRights\n{lines}")];
        let (found, findings) = import_texts(&[&texts[0], &texts[1]]).unwrap();
        let version = found.versions[0].clone();
        (key(&version, "permission_groups"), key(&version, "rights"), version.doubt, has_lost(&findings, "right of"))
    };
    let anonymous = r"NT AUTHORITY\ANONYMOUS LOGON";
    let group = json!(["anonymous_users"]);
    assert_eq!(rights(&list(anonymous, "False", &USUAL)), (group.clone(), json!(null), None, false));
    assert_eq!(rights(&list("S-1-5-7", "False", &[RELAY])), (group.clone(), json!([ANONYMOUS_RELAY]), None, false));
    for denied_to in [anonymous, "Everyone"] {
        let denied = list(anonymous, "False", &[RELAY]) + &list(denied_to, "True", &[RELAY]);
        assert_eq!(rights(&denied).1, json!(null), "{denied_to}");
    }
    // The right to send from the own domains was removed, as guides against forged senders say.
    let (groups, single, ..) = rights(&list(anonymous, "False", &[USUAL[0], USUAL[1], USUAL[3], RELAY]));
    assert_eq!((groups, single.as_array().unwrap().len()), (json!(null), 4));
    assert!(!single.to_string().contains("authoritative"), "{single}");
    // The account's name in a language that is not known here.
    assert_eq!(rights(&list(r"X\Anonim", "False", &[RELAY])), (group, json!(null), Some("no permission record"), true));

    for (text, words) in [
        (
            r"Identity,User,ExtendedRights
EX01\Relay,ANONYMOUS LOGON,ms-Exch-SMTP-Accept-Any-Recipient",
            "Deny is missing",
        ),
        (
            r"Identity;User;Deny;ExtendedRights
EX01\Relay;ANONYMOUS LOGON;WAHR;ms-Exch-SMTP-Accept-Any-Recipient",
            "Deny has WAHR",
        ),
    ] {
        let refusal = import_texts(&[&connector(json!({})), text]).unwrap_err().to_string();
        assert!(refusal.contains(words) && refusal.contains("Get-ADPermission"), "{refusal}");
    }
}

#[test]
fn a_deny_outranks_the_permission_group() {
    let imported = |more: &serde_json::Value, user: &str, denied: &str| {
        let rights = format!(
            "Identity,User,Deny,ExtendedRights\n\
             EX01\\Relay,S-1-5-7,False,ms-Exch-SMTP-Accept-Any-Recipient\n\
             EX01\\Relay,{user},True,ms-Exch-SMTP-{denied}\n"
        );
        import_texts(&[&connector(more.clone()), &rights]).unwrap().0.versions.remove(0)
    };
    let secured = json!({"AuthMechanism": "ExternalAuthoritative", "PermissionGroups": "ExchangeServers"});
    for (more, user, denied, relay) in [
        (&json!({}), "S-1-5-7", "Submit", Relay::None),
        (&json!({}), "Everyone", "Submit", Relay::None),
        (&secured, "Everyone", "Submit", Relay::None),
        (&secured, r"MS Exchange\Externally Secured Servers", "Accept-Any-Recipient", Relay::Internal),
    ] {
        let version = imported(more, user, denied);
        assert_eq!((Relay::of(&version.keys), version.doubt), (relay, None), "{user} {denied}");
    }
    let version = imported(&json!({}), "S-1-5-7", "Accept-Authoritative-Domain-Sender");
    assert_eq!((Relay::of(&version.keys), key(&version, "permission_groups")), (Relay::External, json!(null)));
    assert!(!key(&version, "rights").to_string().contains("authoritative"));
}

#[test]
fn connectors_of_the_setup_are_left_out_unless_they_were_changed() {
    let everyone = json!(["::-ffff:ffff:ffff:ffff:ffff:ffff:ffff:ffff", "0.0.0.0-255.255.255.255"]);
    let of = |name: &str, port: u16, more: serde_json::Value| {
        let mut values = json!({"Name": name, "Bindings": [format!("0.0.0.0:{port}")], "RemoteIPRanges": everyone});
        values.as_object_mut().unwrap().extend(more.as_object().unwrap().clone());
        connector(values)
    };
    let users = json!({"PermissionGroups": "ExchangeUsers"});
    for (text, names, words) in [
        (of("Client Frontend EX01", 587, users.clone()), &[][..], ""),
        (of("Client Frontend EX01", 587, json!({})), &[], "AnonymousUsers"),
        (of("Scanner login", 587, users), &[], "ports 465 and 587"),
        (
            of("Zentrale", 2525, json!({"TransportRole": "HubTransport", "PermissionGroups": "ExchangeServers"})),
            &[],
            "",
        ),
        (of("Zentrale", 2525, json!({})), &["zentrale"], ""),
        (of("Internet", 25, json!({"Banner": "220 mail.corp.example"})), &["default"], ""),
        (of("Default Frontend EX01", 25, json!({"DomainSecureEnabled": true})), &["default"], "DomainSecureEnabled"),
    ] {
        let (found, findings) = import_texts(&[&text]).unwrap();
        let found: Vec<&str> = found.versions.iter().map(|version| version.name.as_str()).collect();
        assert_eq!(found, names, "{text}");
        assert!(
            if words.is_empty() {
                findings.lost().iter().all(|lost| lost.what == "AuthMechanism Tls")
            } else {
                has_lost(&findings, words)
            },
            "{text}"
        );
    }
    let changed = json!({"Fqdn": "mail.corp.example", "TlsCertificateName": "<I>CN=CA<S>CN=mail.corp.example"});
    let (found, findings) = import_texts(&[&of("Default Frontend EX01", 25, changed)]).unwrap();
    assert_eq!(key(&found.versions[0], "fqdn"), "mail.corp.example");
    let command = "posthousectl connector set default --tls-certificate-name '<I>CN=CA<S>CN=mail.corp.example'";
    assert!(findings.to_do().iter().any(|task| task.command == command), "{:?}", findings.to_do());
}

/// Guides for relays give a connector a local address of its own, and leave its ranges as they are.
#[test]
fn one_of_two_connectors_for_everyone_is_the_clusters() {
    let everyone = json!(["::-ffff:ffff:ffff:ffff:ffff:ffff:ffff:ffff", "0.0.0.0-255.255.255.255"]);
    let of = |name: &str, address: &str| {
        connector(json!({"Name": name, "Bindings": [format!("{address}:25")], "RemoteIPRanges": everyone}))
    };
    let imported = |texts: &[&str]| {
        let (found, mut findings) = import_texts(texts).unwrap();
        let merged = merge(&found.versions, &Preference::default(), &mut findings);
        assert!(merged.is_decided(), "{:?}", merged.differences);
        shown(&merged)
    };
    let (setup, own) = (of("Default Frontend EX01", "0.0.0.0"), of("Anonymous", "10.0.0.6"));
    let both = ["anonymous:", "default: 0.0.0.0/0 ::/0"];
    assert_eq!(imported(&[&setup, &own]), both);
    assert_eq!(imported(&[&own, &setup]), both);
    assert_eq!(imported(&[&own]), ["default: 0.0.0.0/0 ::/0"]);
}

#[test]
fn what_send_connectors_lose_is_named() {
    let sending = json!({
        "Name": "To Office 365", "AddressSpaces": ["smtp:corp.mail.onmicrosoft.com;1"], "SmartHosts": [], "Port": 25,
        "Comment": "hybrid", "CloudServicesMailEnabled": true, "SourceIPAddress": "10.0.0.6", "ForceHELO": false,
        "TlsAuthLevel": "DomainValidation", "TlsDomain": "mail.protection.outlook.com", "RequireTLS": true,
    });
    let (found, findings) = import_texts(&[&connector(json!({})), &sending.to_string()]).unwrap();
    let route = format!("{:?}", found.objects.iter().find(|object| object.is_route()).unwrap());
    for words in ["corp.mail.onmicrosoft.com", "hybrid", "verified", "mail.protection.outlook.com"] {
        assert!(route.contains(words), "{words}: {route}");
    }
    assert!(has_lost(&findings, "CloudServicesMailEnabled") && has_lost(&findings, "SourceIPAddress 10.0.0.6"));
    assert!(!has_lost(&findings, "ForceHELO"));
}

#[test]
fn lists_on_a_narrow_screen_and_objects_are_read_whole() {
    let screen = "Name             : Relay - 3rd
                   floor
Server           : EX01
Bindings         : {[::]:25, 0.0.0.0:25}
RemoteIPRanges   : {2001:db8:1:2:3:4:5:6-
                   2001:db8:1:2:3:4:
                   5:7, 10.0.0.1,
                   10.0.0.2}
AuthMechanism    : Tls
PermissionGroups : AnonymousUsers
TlsDomainCapabilities : {}
";
    let (found, findings) = import_texts(&[screen]).unwrap();
    assert_eq!(found.versions[0].original, "Relay - 3rd floor");
    let ranges = [range("10.0.0.1"), range("10.0.0.2"), range("2001:db8:1:2:3:4:5:6-2001:db8:1:2:3:4:5:7")];
    assert_eq!(found.versions[0].ranges, ranges.into());
    assert!(findings.lost().is_empty(), "{:?}", findings.lost());

    let server = json!({"Name": "EX01", "DistinguishedName": "CN=EX01,CN=Servers,CN=Corp,DC=corp,DC=example"});
    let both = json!([{"LowerBound": "10.0.0.1", "UpperBound": "10.0.0.9", "Netmask": null}]);
    let comment = "System. Printers of the ground floor";
    let bindings = json!([{"AddressFamily": 2, "Address": "0.0.0.0", "Port": 2526}, {"Address": "::", "Port": 2526}]);
    let text = connector(json!({"Server": server, "RemoteIPRanges": both, "Comment": comment, "Bindings": bindings}));
    let (found, _) = import_texts(&[&text]).unwrap();
    let version = &found.versions[0];
    assert_eq!(key(version, "bindings"), json!(["0.0.0.0:2526", "[::]:2526"]));
    assert_eq!((version.server.as_str(), key(version, "comment")), ("EX01", comment.into()));
    assert_eq!(version.ranges, [range("10.0.0.1-10.0.0.9")].into());

    // -InputObject writes a list, and Exchange adds an object in another form.
    let list = CLIXML.replace("<Obj RefId=\"0\">", "<Obj RefId=\"9\"><LST><Obj RefId=\"0\">").replace(
        "</Props></Obj>\n  <Obj RefId=\"6\">",
        "</Props><MS><BA N=\"SerializationData\">AAEAAAD/</BA></MS></Obj></LST><Props><I32 N=\"Count\">1</I32></Props></Obj>\n  <Obj RefId=\"6\">",
    );
    assert_ne!(list, CLIXML);
    let read = records(&list);
    assert!(read.len() == 2 && read[0].has("RemoteIPRanges") && !read[0].has("SerializationData"), "{read:?}");
}

/// Reads `main.cf` beside these tables.
fn postfix(text: &str, tables: &[(&str, &str)]) -> Result<(Found, Findings), InputError> {
    let directory = tempfile::tempdir().unwrap();
    for (name, text) in tables {
        std::fs::write(directory.path().join(name), text).unwrap();
    }
    let file = directory.path().join("main.cf");
    std::fs::write(&file, format!("myhostname = mx1.corp.example\n{text}")).unwrap();
    let mut findings = Findings::default();
    Ok((postfix::read(&Source::Disk, &[file], None, &mut findings)?, findings))
}

#[test]
fn an_empty_file_of_postfix_is_no_server() {
    assert!(Parameters::parse(&Source::Disk, "postconf", "\n# none\n", PathBuf::new()).is_err());
}

#[test]
fn keys_that_postfix_never_finds_give_no_right() {
    let table = "10.1.0.0/16 OK\n10.2.0.7 OK\n10.3 OK\n10.4.0.0-10.4.0.9 OK\n";
    for (parameters, relaying, without_effect) in [
        ("mynetworks = hash:/etc/postfix/table\n", &["10.2.0.7"][..], 3),
        (
            "mynetworks = 127.0.0.0/8 [::ffff:127.0.0.0]/104 [::1]/128\n\
             smtpd_relay_restrictions = check_client_access hash:table, permit_mynetworks, reject_unauth_destination\n",
            &["10.2.0.7", "10.3.0.0/16"],
            2,
        ),
    ] {
        let (found, findings) = postfix(parameters, &[("table", table)]).unwrap();
        let named = found.versions.iter().filter(|version| version.name != DEFAULT);
        let ranges: BTreeSet<RemoteIpRange> = named.flat_map(|version| version.ranges.iter().copied()).collect();
        assert_eq!(ranges, relaying.iter().map(|text| range(text)).collect(), "{parameters}");
        let lost = findings.lost();
        assert_eq!(lost.iter().filter(|lost| lost.why.contains("no effect")).count(), without_effect, "{lost:?}");
    }
}

#[test]
fn restrictions_that_are_not_read_let_no_one_relay() {
    let table = "10.0.0.7 only_internal\n10.0.0.8 PREPEND X-Seen: yes\n10.0.0.9 reject_unauth_destination\n";
    let text = "mynetworks = 10.0.0.0/24\n\
                smtpd_relay_restrictions = check_client_access hash:table, permit_mynetworks, reject_unauth_destination\n";
    let (found, findings) = postfix(text, &[("table", table)]).unwrap();
    let internal = found.versions.iter().find(|version| version.name == "accepted-domains-only").unwrap();
    assert_eq!(internal.ranges, [range("10.0.0.7"), range("10.0.0.9")].into());
    assert!(has_lost(&findings, "action only_internal") && has_lost(&findings, "action PREPEND"));
}

/// A client must pass all lists, and any of them can keep it from relaying.
#[test]
fn every_list_of_postfix_can_refuse_a_client() {
    let tables = [("table", "10.0.0.7 REJECT\n")];
    for (list, refused) in [
        ("smtpd_client_restrictions = check_client_access hash:table", &["10.0.0.7"][..]),
        ("smtpd_helo_restrictions = check_client_access hash:table, permit_mynetworks", &["10.0.0.7"]),
        ("smtpd_sender_restrictions = check_client_access hash:table", &["10.0.0.7"]),
        ("smtpd_data_restrictions = check_client_access hash:table", &["10.0.0.7"]),
        ("smtpd_sender_restrictions = permit_mynetworks, reject_unknown_sender_domain", &[]),
        ("smtpd_client_restrictions = permit_mynetworks, reject", &[]),
    ] {
        let (found, _) = postfix(&format!("mynetworks = 10.0.0.0/24\n{list}\n"), &tables).unwrap();
        let of = |relay: Relay| -> Vec<String> {
            let same =
                found.versions.iter().filter(|version| version.name != DEFAULT && Relay::of(&version.keys) == relay);
            same.flat_map(|version| version.ranges.iter().map(ToString::to_string)).collect()
        };
        assert_eq!(
            (of(Relay::External), of(Relay::None)),
            (vec!["10.0.0.0/24".to_owned()], refused.iter().map(ToString::to_string).collect()),
            "{list}"
        );
    }
    let text = "mynetworks = 10.0.0.0/24\nsmtpd_client_restrictions = check_client_access hash:ok, reject_unauth_destination\n";
    let (found, _) = postfix(text, &[("ok", "10.0.0.9 OK\n")]).unwrap();
    let relaying = found.versions.iter().filter(|version| Relay::of(&version.keys) == Relay::External);
    let relaying: Vec<String> = relaying.flat_map(|version| version.ranges.iter().map(ToString::to_string)).collect();
    assert_eq!(relaying, ["10.0.0.9"]);
}

#[test]
fn every_next_hop_of_postfix_is_kept() {
    let hosts = |text: &str| -> Option<Vec<String>> {
        postfix::next_hops::next_hops(text).map(|hosts| hosts.into_iter().map(|host| host.address).collect())
    };
    assert_eq!(hosts("[a.example], [b.example]:587").unwrap(), ["a.example:25", "b.example:587"]);
    assert_eq!(hosts("smtp:submission").unwrap(), ["smtp:587"]);
    assert_eq!(hosts("[2001:db8::1]:2525").unwrap(), ["[2001:db8::1]:2525"]);
    assert_eq!(hosts("").unwrap(), [""; 0]);
    for invalid in ["[a.example", "[a.example]587", "a.example:mail", "[a.example] [b.example]:0x19"] {
        assert_eq!(hosts(invalid), None, "{invalid}");
        assert!(postfix(&format!("mynetworks = 10.0.0.1\nrelayhost = {invalid}\n"), &[]).is_err(), "{invalid}");
    }
    let tables = [
        ("transport", "* smtp:[out.example]\n"),
        ("senders", "a@corp.example DUNNO\n"),
        ("pw", "out.example relay:x\n"),
    ];
    let text = "mynetworks = 10.0.0.1\nrelayhost = [old.example]\ntransport_maps = hash:transport\n\
                sender_dependent_relayhost_maps = hash:senders\nsmtp_sasl_password_maps = hash:pw\nsmtp_sasl_auth_enable = yes\n\
                virtual_alias_maps = hash:virtual\nalias_maps = hash:/etc/aliases\n";
    let (found, findings) = postfix(text, &tables).unwrap();
    assert_eq!(found.objects.iter().filter(|object| object.is_route()).count(), 1, "{:?}", found.objects);
    assert!(format!("{:?}", found.objects).contains("relay"), "{:?}", found.objects);
    for words in ["[old.example]", "a@corp.example DUNNO", "virtual_alias_maps", "master.cf"] {
        assert!(has_lost(&findings, words), "{words}: {:?}", findings.lost());
    }
}

#[test]
fn relay_through_iis_needs_the_right_to_connect_without_a_login() {
    let relay: String =
        relay_list(&[(32, vec![0x0A00_0007, 0x0A00_0008])]).iter().map(|byte| format!("{byte:02x}")).collect();
    let door: String = relay_list(&[(32, vec![0x0A00_0008])]).iter().map(|byte| format!("{byte:02x}")).collect();
    let ranges = |more: &str| {
        let text = format!(
            "<configuration><MBProperty><IIsSmtpServer Location=\"/LM/SmtpSvc/1\" RelayIpList=\"{relay}\" {more}/>\
             <IIsSmtpDomain Location=\"/LM/SmtpSvc/1/Domain/partner.example\" RouteAction=\"2\" \
             RouteActionString=\"[10.9.0.5]\"/></MBProperty></configuration>"
        );
        let directory = tempfile::tempdir().unwrap();
        let file = directory.path().join("MetaBase.xml");
        std::fs::write(&file, text).unwrap();
        let mut findings = Findings::default();
        let found = iis::read(&Source::Disk, &[file], &mut findings).unwrap();
        let route = "posthousectl route add partner.example --to 10.9.0.5";
        assert!(findings.to_do().iter().any(|task| task.command == route), "{:?}", findings.to_do());
        let ranges = found.versions.iter().flat_map(|version| &version.ranges);
        ranges.map(ToString::to_string).collect::<Vec<_>>()
    };
    assert_eq!(ranges("AuthFlags=\"AuthBasic | AuthAnonymous\""), ["10.0.0.7", "10.0.0.8"]);
    assert_eq!(ranges(&format!("IPSecurity=\"{door}\"")), ["10.0.0.8"]);
    for closed in ["AuthFlags=\"AuthBasic | AuthNTLM\"", "AuthFlags=\"6\"", "AuthAnonymous=\"False\""] {
        assert_eq!(ranges(closed), [""; 0], "{closed}");
    }
}

#[test]
fn names_are_short_and_the_same_on_every_server() {
    for (original, server, name) in [
        ("Relay EX01", "EX01", "relay"),
        ("EX01 - Relay (new)", "EX01", "relay-new"),
        ("Relay", "EX02", "relay"),
        ("EX01", "EX01", "ex01"),
        ("Büro 3. Stock", "EX01", "büro-3-stock"),
        ("--", "", "connector"),
    ] {
        assert_eq!(slug(original, server), name, "{original}");
    }
}
