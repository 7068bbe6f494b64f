//! `import clients` without a cluster. The logs of Exchange are described in `ctl/tests/import/logs/README.md`. System
//! tests have a log that Postfix itself wrote, and `--check`.

use std::io::Write;
use std::net::Ipv4Addr;

use flate2::write::GzEncoder;
use serde_json::{Value, json};

use super::import::fixture;
use super::{Ran, run};

const TRACKING: &str = "logs/ex01/MSGTRK2026110200-1.LOG";

/// Runs the command on these files, in their order.
fn import(files: &[(&str, &[u8])], flags: &str) -> Ran {
    let dir = tempfile::tempdir().unwrap();
    let paths: Vec<String> = files.iter().map(|(name, _)| dir.path().join(name).display().to_string()).collect();
    paths.iter().zip(files).for_each(|(path, (_, bytes))| std::fs::write(path, bytes).unwrap());
    let words =
        ["import", "clients"].into_iter().chain(paths.iter().map(String::as_str)).chain(flags.split_whitespace());
    run(dir.path(), &words.collect::<Vec<_>>(), "")
}

fn exchange(flags: &str) -> Ran {
    import(&[], &format!("{} {} --domain corp.example {flags}", fixture("logs/ex02"), fixture("logs/ex01")))
}

fn addresses(report: &Value) -> Vec<&str> {
    report["clients"].as_array().unwrap().iter().map(|client| client["address"].as_str().unwrap()).collect()
}

/// Compares the fields that `expected` has.
#[track_caller]
fn assert_client(report: &Value, address: &str, expected: Value) {
    let client = report["clients"].as_array().unwrap().iter().find(|client| client["address"] == address).unwrap();
    expected
        .as_object()
        .unwrap()
        .iter()
        .for_each(|(field, value)| assert_eq!(&client[field], value, "{field} of {client}"));
}

fn gzip(bytes: &[u8]) -> Vec<u8> {
    let mut packed = GzEncoder::new(Vec::new(), flate2::Compression::fast());
    packed.write_all(bytes).unwrap();
    packed.finish().unwrap()
}

#[test]
fn a_message_in_four_logs_counts_once() {
    let expected = json!({
        "name": "mfp-3", "messages": 4, "recipients_inside": 4, "recipients_outside": 1, "busiest_hour_messages": 2,
        "busiest_day_messages": 3, "largest_message_bytes": 48000, "last_used": "2026-11-20T11:00:00Z",
        "logins": ["none"], "tls": ["no"], "senders": ["scan@corp.example"],
    });
    assert_client(&exchange("-o json").exits(0).json(), "10.20.31.7", expected);
}

#[test]
fn servers_probes_and_outlook_are_no_clients() {
    let report = exchange("-o json").exits(0).json();
    let expected = "10.20.31.7 10.20.31.8 10.20.31.9 10.20.31.10 10.20.31.12 10.30.4.11 10.30.4.12 10.30.4.20 10.30.4.30 \
                    10.40.0.1 203.0.113.9 203.0.113.10";
    assert_eq!(addresses(&report).join(" "), expected);
    assert!(report["notes"].to_string().contains("the old servers themselves: 10.0.0.5, 127.0.0.1"), "{report}");
}

#[test]
fn a_login_is_joined_with_its_messages_at_the_hub() {
    let report = exchange("-o json").exits(0).json();
    let erp = json!({"logins": ["CORP\\erp"], "mechanisms": ["LOGIN"], "ports": [587], "tls": ["1.2"], "messages": 1});
    assert_client(&report, "10.30.4.11", erp);
    assert_client(&report, "10.30.4.20", json!({"mechanisms": ["NTLM"], "senders": ["reports@corp.example"]}));
    assert_client(&report, "10.30.4.30", json!({"logins": ["unknown account"], "tls": []}));
}

#[test]
fn a_login_without_a_name_is_not_anonymous() {
    let text = std::fs::read_to_string(fixture("logs/ex01/FrontEnd/RECV2026110208-1.LOG")).unwrap();
    let report = import(&[("log", text.replace(",authenticated", ",").as_bytes())], "-o json").exits(0).json();
    assert_client(&report, "10.30.4.11", json!({"logins": ["unknown account"]}));
}

#[test]
fn the_report_names_what_it_may_lack() {
    let ran = exchange("").exits(0);
    for part in [
        "Tracking logs: 2026-11-02 08:00:01Z to 2026-11-20 11:00:00Z",
        "Tracking logs cover only 18 days",
        "no line for 17 days from 2026-11-03",
        "Protocol logs cover less than a day",
        "hides devices: 10.40.0.1.",
        "list the address in a connector, for: 10.30.4.20.",
        "SEND2026110208-1.LOG: its type is \"SMTP Send Protocol Log\"",
    ] {
        assert!(ran.err.contains(part), "no {part:?} in {}", ran.err);
    }
}

#[test]
fn clients_are_selected_by_time_and_network() {
    let report = exchange("--since 2026-11-02T10:30:00 --client-ip 10.20.31.0/29,203.0.113.9 -o json").exits(0).json();
    assert_eq!(addresses(&report), ["10.20.31.7"]);
    assert_client(&report, "10.20.31.7", json!({"messages": 2}));
}

#[test]
fn the_csv_file_has_no_formula() {
    let dir = tempfile::tempdir().unwrap();
    let out = dir.path().join("clients.csv");
    exchange(&format!("--out {}", out.display())).exits(0);
    let text = std::fs::read_to_string(&out).unwrap();
    let released = "address,busiest_day_messages,busiest_hour_messages,connectors,ehlo_names,first_used,\
                    is_likely_balancer,largest_message_bytes,last_used,logins,mechanisms,messages,name,ports,\
                    recipients,recipients_inside,recipients_outside,senders,tls";
    assert!(text.starts_with(released) && text.contains(",'=fax(),"), "{text}");
    std::fs::copy(fixture(TRACKING), &out).unwrap();
    import(&[], &format!("{0} --out {0}", out.display())).exits(2);
}

#[test]
fn packed_and_windows_files_are_read_alike() {
    let text = std::fs::read_to_string(fixture(TRACKING)).unwrap();
    let utf_16: Vec<u8> =
        format!("\u{feff}{}", text.replace('\n', "\r\n")).encode_utf16().flat_map(u16::to_le_bytes).collect();
    let (first, second) = text.as_bytes().split_at(text.len() / 2);
    let expected = import(&[("log", text.as_bytes())], "-o json").exits(0).json();
    for bytes in [gzip(&utf_16), utf_16, [gzip(first), gzip(second)].concat(), text.repeat(2).into_bytes()] {
        assert_eq!(import(&[("log", &bytes)], "-o json").exits(0).json(), expected);
    }
}

#[test]
fn bad_input_gets_its_line_and_cause() {
    let text = std::fs::read_to_string(fixture(TRACKING)).unwrap();
    let with = |right: &str, wrong: &str| text.replacen(right, wrong, 1).into_bytes();
    let packed = gzip(text.as_bytes());
    for (bytes, line, cause, can_be_skipped) in [
        (with("Address=10.20.31.7", "Address=10.20.31"), "line 6 ", "\"10.20.31\" is not an IP address", true),
        (with("2026-11-02T08:00:03.000Z", "02.11.2026 08:00"), "line 7 ", "is not a time", true),
        (with(",2100,", ",2,1 KB,"), "line 6 ", "it has 31 fields", true),
        (with("1\"\"\",", "1\"\","), "line 6 ", "a quote is not closed", true),
        (packed[..packed.len() - 20].to_vec(), "line ", "cannot be read from here on", true),
        (b"12/21 08:00:00 mx1 postfix/qmgr[1]: 4A: removed\n".to_vec(), "line 1 ", "short-iso", false),
        (with(",message-id,", ",id,"), "", "no column message-id", false),
        (b"\"Timestamp\",\"Source\",\"EventId\"\n".to_vec(), "", "export of Get-MessageTrackingLog", false),
        (b"PK\x03\x04".to_vec(), "", "unzip", false),
        (b"mynetworks = 10.0.0.0/8\n".to_vec(), "", "no line of Postfix", false),
        (Vec::new(), "", "no records", false),
    ] {
        let ran = import(&[("log", &bytes)], "-o json").exits(8);
        let [message, found] = ["message", "cause"].map(|field| ran.problem()[field].as_str().unwrap().to_owned());
        assert!(message.contains(line) && found.contains(cause) && ran.out.is_empty(), "{}", ran.err);
        let skipped = import(&[("log", &bytes)], "--skip-damaged").exits(if can_be_skipped { 0 } else { 8 });
        assert!(skipped.err.contains(cause), "{}", skipped.err);
    }
}

#[test]
fn a_log_that_is_still_written_is_read() {
    let text = std::fs::read(fixture(TRACKING)).unwrap();
    let ran = import(&[("log", &text[..text.len() - 200])], "-o json").exits(0);
    assert_client(&ran.json(), "10.20.31.7", json!({"messages": 3}));
    assert!(ran.out.contains("end in the middle of a line"), "{}", ran.out);
}

/// Lines of Postfix on a day of December, each as `HOST PROGRAM: TEXT`.
fn syslog(day: u8, lines: &[&str]) -> Vec<u8> {
    let line = |line: &&str| {
        format!("2026-12-{day:02}T08:00:00+01:00 {}\n", line.replacen(' ', " postfix/", 1).replacen(": ", "[7]: ", 1))
    };
    lines.iter().map(line).collect::<String>().into_bytes()
}

#[test]
fn queue_ids_are_followed_across_files_and_reuse() {
    let older = syslog(
        1,
        &[
            "mx1 smtpd: 4A1: client=mfp.corp.example[10.0.0.7]",
            "mx2 submission/smtpd: 4A1: client=unknown[10.0.0.8]:4711, sasl_method=login, sasl_username=fax ",
            "mx1 cleanup: 4A1: message-id=<1@mfp>",
            "mx1 qmgr: 4A1: from=<scan@corp.example>, size=900, nrcpt=2 (queue active)",
            "mx1 smtp: 4A1: to=<a@partner.example>, relay=none, delay=1, status=deferred (timed out)",
            "mx2 qmgr: 4A1: from=<>, size=500, nrcpt=1 (queue active)",
            "mx1 smtpd: 4B2: client=unknown[10.0.0.9]",
            "mx1 smtpd: timeout after DATA from unknown[10.0.0.9]",
        ],
    );
    let newer = syslog(
        2,
        &[
            "mx1 qmgr: 4A1: from=<scan@corp.example>, size=900, nrcpt=2 (queue active)",
            "mx1 smtp: 4A1: to=<a@partner.example>, relay=mx[192.0.2.1]:25, delay=9, status=sent (250 Ok)",
            "mx1 smtp: 4A1: to=<me@home.example>, orig_to=<root>, relay=mx[192.0.2.2]:25, delay=9, status=sent (250 Ok)",
            "mx1 qmgr: 4A1: removed",
            "mx1 qmgr: 4A1: from=<>, size=3000, nrcpt=1 (queue active)",
            "mx1 smtp: 4A1: to=<b@partner.example>, relay=mx[192.0.2.1]:25, delay=1, status=sent (250 Ok)",
            "mx1 pickup: 4B2: uid=0 from=<root>",
            "mx1 qmgr: 4B2: from=<root@mx1.corp.example>, size=300, nrcpt=1 (queue active)",
        ],
    );
    let files: [(&str, &[u8]); 3] = [("mail.log", &newer), ("mail.log.1", b""), ("mail.log.2.gz", &gzip(&older))];
    let report = import(&files, "--domain corp.example -o json").exits(0).json();
    assert_eq!(addresses(&report), ["10.0.0.7", "10.0.0.8"]);
    let expected = json!({
        "name": "mfp.corp.example", "messages": 1, "recipients_inside": 1, "recipients_outside": 1,
        "largest_message_bytes": 900, "last_used": "2026-12-01T07:00:00Z", "tls": [],
    });
    assert_client(&report, "10.0.0.7", expected);
    assert_client(&report, "10.0.0.8", json!({"messages": 1, "senders": ["<>"], "ports": [587], "logins": ["fax"]}));
}

#[test]
#[ignore = "full: CI has small logs only"]
fn a_full_table_of_clients_is_reported() {
    let client = |number: u32| {
        let client = format!("mx1 smtpd: 4A1: client=unknown[{}]", Ipv4Addr::from_bits(0x0a00_0000 + number));
        syslog(1, &[&client, "mx1 qmgr: 4A1: from=<>, size=1, nrcpt=1 (queue active)"])
    };
    let log: Vec<u8> = (0..=50_000).flat_map(client).collect();
    let ran = import(&[("mail.log", &log)], "-o name").exits(1);
    assert!(ran.out.lines().count() == 50_000 && ran.err.contains("more than 50,000 client addresses"), "{}", ran.err);
}

const CLIENT: (&str, &str) = ("smtpd", "A1: client=mfp[10.20.31.7]");
const QUEUED: (&str, &str) = ("qmgr", "A1: from=<scan@corp.example>, size=300, nrcpt=1 (queue active)");
const PLAIN: &str = "Dec 21 08:00:00 mx postfix/DAEMON[8]: TEXT";

fn in_form(form: &str, lines: &[(&str, &str)]) -> Vec<u8> {
    lines
        .iter()
        .map(|(daemon, text)| form.replace("DAEMON", daemon).replace("TEXT", text) + "\n")
        .collect::<String>()
        .into()
}

#[test]
fn each_form_of_syslog_gives_the_client() {
    let times = ["Dez 21 08:00:00", "2026-12-21 08:00:00", "2026-12-21T08:00:00", "Mon 2026-12-21 08:00:00 CET"]
        .map(|time| PLAIN.replace("Dec 21 08:00:00", time));
    let prefixed = ["<22>", "postfix-1  | ", "mail.log.1:", "mail.log:12:", "Dec 21 08:00:01 host relay[7]: "]
        .map(|prefix| format!("{prefix}{PLAIN}"));
    let others = [
        PLAIN.replace("[8]", ""),
        json!({"log": format!("{PLAIN}\n")}).to_string(),
        "<22>1 2026-12-21T08:00:00.123+01:00 mx postfix/DAEMON 8 - -  TEXT".to_owned(),
    ];
    for form in times.into_iter().chain(prefixed).chain(others) {
        let report = import(&[("log", &in_form(&form, &[CLIENT, QUEUED]))], "-o json").exits(0).json();
        assert_eq!(addresses(&report), ["10.20.31.7"], "{form}");
    }
    let unknown = import(&[("log", &in_form("mx;postfix/DAEMON;TEXT", &[CLIENT]))], "").exits(8);
    assert!(unknown.err.contains("line 1") && unknown.err.contains("that form"), "{}", unknown.err);
}

#[test]
fn a_log_of_iis_names_its_clients() {
    let lines = [
        "mfp3 MAIL +FROM:<scan+1@corp.example>+SIZE=9 250 9",
        "mfp3 RCPT +TO:+<a@partner.example> 250 9",
        "mfp3 RCPT +TO:<b@partner.example> 550 9",
        "OutboundConnectionCommand DATA - 0 0",
        "mfp3 DATA +<1@mfp3> 250 2413",
    ];
    let log = format!(
        "#Fields: date time c-ip cs-username cs-method cs-uri-query sc-status cs-bytes \r\n{}",
        lines.map(|line| format!("2026-12-09 05:00:50 10.20.31.7 {line}\r\n")).concat()
    );
    let expected =
        json!({"name": "mfp3", "logins": [], "messages": 1, "recipients": 1, "senders": ["scan+1@corp.example"]});
    assert_client(&import(&[("ex.log", log.as_bytes())], "-o json").exits(0).json(), "10.20.31.7", expected);
    assert!(
        import(&[("ex.log", log.replace("c-ip ", "").as_bytes())], "")
            .exits(8)
            .err
            .contains("IIS without the column c-ip")
    );
}

#[test]
fn the_default_columns_of_iis_give_addresses() {
    let log = "#Date: 2026-12-09 18:49:30\r\n#Fields: time c-ip cs-method cs-uri-stem sc-status\r\n\
               18:49:30 10.3.5.1 MAIL - 250\r\n18:49:30 10.3.5.1 DATA - 250\r\n18:49:30 10.3.5.1 DATA - 250\r\n";
    let expected =
        json!({"messages": 2, "last_used": "2026-12-09T18:49:30Z", "senders": [], "recipients_outside": null});
    let listed = import(&[("ex.log", log.as_bytes())], "--domain corp.example -o json");
    assert_client(&listed.exits(0).json(), "10.3.5.1", expected);
}

#[test]
fn a_filter_before_the_queue_hides_no_client() {
    for place in [2, 5] {
        let mut lines = vec![
            ("smtpd", "NOQUEUE: client=mfp[10.20.31.9]"),
            ("after/smtpd", "A1: client=localhost[127.0.0.1]"),
            QUEUED,
            ("smtp", "A1: to=<a@partner.example>, relay=x"),
            ("qmgr", "A1: removed"),
        ];
        lines.insert(
            place,
            ("smtpd", "proxy-accept: END-OF-MESSAGE: 250 Ok: queued as A1; from=<scan@corp.example> proto=ESMTP"),
        );
        let report = import(&[("log", &in_form(PLAIN, &lines))], "-o json").exits(0).json();
        assert_client(&report, "10.20.31.9", json!({"messages": 1, "recipients": 1, "largest_message_bytes": 300}));
    }
}

#[test]
fn what_leads_to_no_client_is_named() {
    let cut = import(&[("log", &in_form(PLAIN, &[CLIENT]))], "").exits(1);
    assert!(cut.err.contains("qmgr") && cut.err.contains("10.20.31.7"), "{}", cut.err);
    import(
        &[("log", &in_form(PLAIN, &[CLIENT, ("smtpd", "disconnect from mfp[10.20.31.7] mail=1 rcpt=1 quit=1")]))],
        "",
    )
    .exits(0);
    let later = [
        CLIENT,
        ("smtpd", "connect from mfp[10.20.31.7]"),
        ("smtpd", "lost connection after CONNECT from mfp[10.20.31.7]"),
    ];
    for lines in [&later[..], &[QUEUED]] {
        import(&[("log", &in_form(PLAIN, lines))], "").exits(1);
    }
    for (name, bytes, is_complete) in [
        ("eipp.log.xz", &b"\xfd7zXZ\0"[..], true),
        ("mail.log.2.xz", b"\xfd7zXZ\0", false),
        ("in.log", b"10.0.0.1, SMTPSVC1\n", false),
    ] {
        let dir = tempfile::tempdir().unwrap();
        std::fs::write(dir.path().join(name), bytes).unwrap();
        let read = |flags| {
            import(&[("log", &in_form(PLAIN, &[CLIENT, QUEUED]))], &format!("{} -o json {flags}", dir.path().display()))
        };
        assert!(read("").exits((!is_complete).into()).json()["notes"].to_string().contains(name));
        assert_eq!(read("--skip-damaged").exits(0).json()["is_complete"], is_complete);
    }
}
