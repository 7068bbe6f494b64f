//! Lists, passwords and CAs in files that Windows programs wrote.

use posthouse_client::advice;
use posthouse_policy::advice::Warning;
use posthouse_proto::v1::{
    self, ChangeConfigurationReply, ConfigurationChangeResult, Problem, PutCredentialReply, WriteReply,
};
use serde_json::json;

use super::*;

impl Bench {
    fn file(&self, name: &str, bytes: impl AsRef<[u8]>) -> String {
        let path = self.dir.path().join(name);
        std::fs::write(&path, bytes).unwrap();
        path.display().to_string()
    }
}

fn utf_16(text: &str) -> Vec<u8> {
    format!("\u{feff}{text}").encode_utf16().flat_map(u16::to_le_bytes).collect()
}

#[test]
fn a_list_is_read_whole_or_not_at_all() {
    let bench = Bench::new();
    bench.writes(&[]);
    bench.fake.says("add_allowlist_entries", Ok(written()));
    let add = |name: &str, bytes: &[u8]| {
        bench.run(&format!("allowlist add printers --from-file {}", bench.file(name, bytes)))
    };
    for (name, bytes) in [
        ("first-last-columns", b"10.20.31.10\t10.20.31.20\r\n".as_slice()),
        ("names", b"10.20.31.5;Printer 3rd floor\r\n"),
        ("asterisk", b"10.20.31.5\r\n10.20.33.*\r\n"),
        ("exchange", b"RemoteIPRanges : {10.20.31.5, 10.20.31.10-10.20.31.20...}\r\n"),
    ] {
        let ran = add(name, bytes).exits(8);
        assert!(ran.err.contains("was added") && ran.err.contains("line "), "{name}: {}", ran.err);
    }
    assert!(bench.fake.asked("add_allowlist_entries").is_empty());

    add("dash", b"10.20.31.10 - 10.20.31.20\r\n").exits(0);
    add("mark", b"\xef\xbb\xbf10.20.31.5\r\n10.20.31.6\r\n").exits(0);
    add("utf-16", &utf_16("10.20.31.5\r\n10.20.31.6\r\n")).exits(0);
    add("comment", b"10.20.31.5   # B\xfcro 3\r\n").exits(0);
    let asked = bench.fake.asked("add_allowlist_entries");
    let ranges: Vec<&Value> = asked.iter().map(|request| &request["ranges"]).collect();
    let two = json!(["10.20.31.5", "10.20.31.6"]);
    assert_eq!(ranges, [&json!(["10.20.31.10-10.20.31.20"]), &two, &two, &json!(["10.20.31.5"])]);
}

#[test]
fn sheets_of_other_programs_are_read() {
    let bench = Bench::new();
    bench.writes(&[]);
    bench.fake.says("add_allowlist_entries", Ok(written()));
    bench.fake.says("list_allowlist_entries", Ok(v1::ListAllowlistEntriesReply::default()));
    let add = |text: &str| bench.run(&format!("allowlist add printers --from-file {}", bench.file("sheet.csv", text)));
    for (text, range, note) in [
        (
            "#TYPE Microsoft.Exchange.Data.IPRange\n\
             RangeFormat,LowerBound,UpperBound,Netmask,CIDRLength,Expression,Size\n\
             CIDR,10.20.31.0,10.20.31.63,255.255.255.192,26,10.20.31.0/26,64\n",
            "10.20.31.0/26",
            "",
        ),
        ("Subnet;Description;Expires\n10.20.32.0/28;Hall;31.12.9999\n", "10.20.32.0/28", "Hall"),
        ("CIDR,Expires\n10.20.33.0/28,9999-12-31\n", "10.20.33.0/28", ""),
    ] {
        add(text).exits(0);
        let entry = bench.fake.asked("add_allowlist_entries").pop().unwrap()["entries"][0].take();
        let found = ["range", "note", "expires_at"].map(|field| entry[field].as_str().unwrap_or_default());
        assert_eq!(found, [range, note, ""], "{text}");
    }
    // The network of a device is no range to allow.
    add("Address,Subnet\n,10.20.0.0/16\n").exits(8);
    assert!(add("PK\x03\x04\0").exits(8).err.contains("unpack it"));
}

#[test]
fn a_long_list_is_tried_before_anything_is_added() {
    let bench = Bench::new();
    bench.writes(&[]);
    bench.fake.says("add_allowlist_entries", Ok(written()));
    let problem =
        Problem { code: "PH-ALLOW-007".into(), message: "too wide".into(), exit_code: 1, ..Problem::default() };
    let good = ConfigurationChangeResult { write: Some(WriteReply { changed: true, ..written() }), problem: None };
    let bad = ConfigurationChangeResult { write: None, problem: Some(problem) };
    let list: String = (0..5001).map(|index| format!("10.140.{}.{}\n", index / 200, index % 200)).collect();
    let line = format!("allowlist add printers --from-file {}", bench.file("list", list));

    bench.fake.says(
        "change_configuration",
        Ok(ChangeConfigurationReply { results: vec![good.clone(), bad], ..Default::default() }),
    );
    let ran = bench.run(&line).exits(1);
    assert!(ran.err.contains("too wide"), "{}", ran.err);
    bench.fake.says("change_configuration", Ok(ChangeConfigurationReply { results: vec![good], ..Default::default() }));
    let ran = bench.run(&format!("{line} --dry-run")).exits(0);
    assert!(ran.out.contains("5001 ranges") && !ran.err.contains("were added"), "{}{}", ran.out, ran.err);
    assert!(bench.fake.asked("add_allowlist_entries").is_empty());
    let tried = &bench.fake.asked("change_configuration")[0];
    assert_eq!((&tried["dry_run"], tried["changes"].as_array().unwrap().len()), (&json!(true), 3));

    bench.run(&line).exits(0);
    let asked = bench.fake.asked("add_allowlist_entries");
    let counts: Vec<usize> = asked.iter().map(|request| request["ranges"].as_array().unwrap().len()).collect();
    assert_eq!(counts, [2000, 2000, 1001], "as many as the history can restore");
}

#[test]
fn the_guard_counts_a_list_of_several_trials_whole() {
    let bench = Bench::new();
    bench.writes(&[]);
    let mut part = written();
    advice::set(&mut part, [advice::warning_out(&Warning::overridden_guard("40256 IPv4 addresses together"))]);
    let tried = ConfigurationChangeResult { write: Some(part), problem: None };
    let relaying = Connector { name: "printers".into(), relay: "external".into(), ..Connector::default() };
    let limit = v1::Setting { key: "relay_addresses_max".into(), value: "100000".into(), ..Default::default() };
    let present = v1::AllowlistEntry { range: "10.20.31.0/24".into(), ..Default::default() };
    bench
        .fake
        .says("change_configuration", Ok(ChangeConfigurationReply { results: vec![tried], ..Default::default() }))
        .says("list_connectors", Ok(ListConnectorsReply { connectors: vec![relaying], ..Default::default() }))
        .says("list_settings", Ok(ListSettingsReply { settings: vec![limit], ..Default::default() }))
        .says(
            "list_allowlist_entries",
            Ok(v1::ListAllowlistEntriesReply { entries: vec![present], ..Default::default() }),
        );
    let address = |index: u32| format!("{}\n", std::net::Ipv4Addr::from_bits(0x0A80_0000 + 2 * index));
    let list: String = (0..200_000).map(address).collect();
    let line = format!("allowlist add printers --from-file {}", bench.file("list", list));

    let ran = bench.run(&format!("{line} --dry-run --accept-risk --reason moving")).exits(0);
    let told = format!("{}{}", ran.out, ran.err);
    assert!(told.contains("200256 IPv4 addresses") && !told.contains("40256"), "{told}");
    let ran = bench.run(&line).exits(1);
    assert!(ran.err.contains("200256 IPv4 addresses"), "{}", ran.err);
    assert!(bench.fake.asked("add_allowlist_entries").is_empty());
}

#[test]
fn a_password_file_may_come_from_windows() {
    let bench = Bench::new();
    bench.writes(&[]);
    bench
        .fake
        .says("put_credential", Ok(PutCredentialReply { write: Some(written()), ..PutCredentialReply::default() }))
        .says("put_route", Ok(written()));
    let create = |file: String| bench.run(&format!("credential create erp --sender * --password-file {file}")).exits(0);
    let marked = bench.file("marked", "\u{feff}Winter.Umbrella.2026\r\n");
    let ran = create(marked.clone());
    assert!(!ran.err.contains("space"), "{}", ran.err);
    create(bench.file("utf-16", utf_16("Winter.Umbrella.2026\r\n")));
    for end in [" ", "\t", "\u{a0}"] {
        let ran = create(bench.file("space", format!("secret{end}\n")));
        assert!(ran.err.contains("warning  the password begins or ends with a space"), "{end:?}: {}", ran.err);
    }
    let ran = bench.run_with("credential create erp --sender * --password-stdin", "\u{feff}Winter.Umbrella.2026\r\n");
    ran.exits(0);
    let asked = bench.fake.asked("put_credential");
    for index in [0, 1, 5] {
        assert_eq!(asked[index]["password"], json!("Winter.Umbrella.2026"));
    }
    assert_eq!(asked[2]["password"], json!("secret "), "taken as it is");
    bench.run(&format!("route add * --to smarthost:587 --auth-user erp --auth-password-file {marked}")).exits(0);
    assert_eq!(bench.fake.asked("put_route")[0]["auth_password"], json!("Winter.Umbrella.2026"));
    assert_eq!(bench.fake.asked("put_route")[0]["route"]["tls"], json!("verified"));
}

#[test]
fn every_ca_of_a_file_is_sent_or_none() {
    let bench = Bench::new();
    bench.writes(&[]);
    bench.fake.says("put_client_authorities", Ok(written())).says("put_route", Ok(written()));
    let ca = || rcgen::generate_simple_self_signed(["ca.example".to_owned()]).unwrap().cert.pem().replace("\r\n", "\n");
    let both = ca() + &ca();
    let marked = bench.file("marked.pem", format!("\u{feff}{both}"));
    bench.run(&format!("tls client-ca set --cert {marked}")).exits(0);
    bench.run(&format!("route add * --mx --tls verified --tls-ca-file {marked}")).exits(0);
    assert_eq!(bench.fake.asked("put_client_authorities")[0]["pem"], json!(both));
    assert_eq!(bench.fake.asked("put_route")[0]["route"]["tls_ca"], json!(both));
    let broken = "-----BEGIN CERTIFICATE-----\nabc\n-----END CERTIFICATE-----\n".to_owned();
    for text in [both.replacen(" CERTIFICATE", " TRUSTED CERTIFICATE", 2), both + &broken, broken] {
        let file = bench.file("wrong.pem", text);
        bench.run(&format!("tls client-ca set --cert {file}")).exits(8);
        bench.run(&format!("route add * --mx --tls verified --tls-ca-file {file}")).exits(8);
    }
    assert_eq!((bench.fake.asked("put_client_authorities").len(), bench.fake.asked("put_route").len()), (1, 1));
}
