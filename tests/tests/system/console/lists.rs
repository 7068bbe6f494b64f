//! A CSV file has the whole list, however long it is, or it says that it has not.
#![allow(clippy::unwrap_used, clippy::expect_used)]

use std::collections::BTreeSet;
use std::net::Ipv4Addr;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::time::{Duration, Instant};

use jiff::Timestamp;
use posthouse_tests::clients::visitor::{CONSOLE, Page, Visitor};
use posthouse_tests::cluster::START;
use posthouse_tests::{TestCluster, Wire, claims, needs, until};

use super::site::{send, send_on, session, token};

/// More than one part of a file, and than the devices that a search shows.
const DEVICES: usize = 1100;
/// Their file is larger than the buffers of a socket.
const RANGES: usize = 40_000;
const RANGES_FILE: &str = "/ranges.csv?name=many";
const MIB: u64 = 1 << 20;

struct Site {
    cluster: TestCluster,
    admin: Visitor,
}

#[test]
#[ignore = "extended: lists of several parts"]
fn files_have_whole_lists() {
    let cluster = TestCluster::start_with(CONSOLE);
    cluster.ctl.says("settings set time_zone=Europe/Berlin", 0, &[]);
    cluster.ctl.says("queue rules add hold --domain corp.example --for 2h --yes", 0, &[]);
    send_from_many_devices(&cluster);
    let mut site = Site { admin: cluster.invited("anna", "admin"), cluster };
    claims! {
        site;
        each_row_comes_once,
        all_mail_of_one_person_is_listed,
        times_have_one_form,
        expiry_raises_no_alarm,
    }
}

/// Each device is refused once, and sends one message to the second node, which holds it.
fn send_from_many_devices(cluster: &TestCluster) {
    in_parallel(DEVICES, 50, |number| {
        let address = format!("127.40.{}.{}", number / 200, number % 200 + 1);
        let mut wire = session(cluster.nodes[1].smtp, [&address, &format!("sensor{number}")], None);
        wire.expect_to("MAIL FROM:<sensor@corp.example>", "250").unwrap();
        wire.expect_to("RCPT TO:<a@partner.example>", "550").unwrap();
        wire.expect_to("RSET", "250").unwrap();
        send_on(&mut wire, "sensor@corp.example", &["anna.berg@corp.example"], "Reading");
    });
}

fn in_parallel(jobs: usize, threads: usize, job: impl Fn(usize) + Sync) {
    let next = AtomicUsize::new(0);
    let work = || {
        let numbers = std::iter::repeat_with(|| next.fetch_add(1, Ordering::SeqCst));
        numbers.take_while(|number| *number < jobs).for_each(&job);
    };
    std::thread::scope(|scope| (0..threads).for_each(|_| _ = scope.spawn(work)));
}

/// The number of rows of a file, which must all differ.
#[track_caller]
fn rows(file: &Page) -> usize {
    assert_eq!(file.status, 200, "{}", file.text());
    let lines: Vec<&str> = file.body.lines().skip(1).collect();
    assert!(!file.body.contains("Incomplete"), "{:?}", lines.last());
    assert_eq!(lines.iter().collect::<BTreeSet<_>>().len(), lines.len(), "a row comes twice");
    lines.len()
}

fn each_row_comes_once(site: &Site) {
    let behind_number = site.admin.get("/reports").all(r#"href="/messages(\?[^"]*)">1,100 messages"#);
    for (address, expected) in [
        (format!("/messages.csv{}", behind_number[0]).as_str(), DEVICES),
        ("/messages.csv?status=held", DEVICES),
        ("/messages.csv?status=refused", DEVICES),
        ("/queue.csv", DEVICES),
        ("/devices.csv?find=sensor", DEVICES),
        ("/search?q=sensor&kind=devices&csv=search.csv", DEVICES),
        ("/search?q=sensor&kind=devices&csv=search.csv&find=127.40.5.", 100),
    ] {
        assert_eq!(rows(&site.admin.get(address)), expected, "{address}");
    }
}

fn all_mail_of_one_person_is_listed(site: &Site) {
    let addresses = ["anna.berg@corp.example", "office@corp.example"];
    assert!(send(site.cluster.nodes[0].smtp, ["127.0.31.7", "laptop"], addresses, "Reply").starts_with("250"));
    let first = site.admin.get(site.admin.get("/search?q=anna.berg@corp.example").header("location"));
    let second = site.admin.get(&first.all(r#"href="([^"]*)">Search further back"#)[0]);
    for page in [first, second] {
        assert_eq!(rows(&site.admin.get(&page.all(r#"href="([^"]*)">CSV"#)[0])), DEVICES + 1);
    }
}

fn times_have_one_form(site: &Site) {
    for address in [
        "/messages.csv?client-ip=127.40.0.1",
        "/queue.csv?client-ip=127.40.0.1",
        "/devices.csv?find=sensor1099",
        "/ranges.csv?name=printers",
        "/history.csv",
        "/audit?csv=audit.csv",
        "/people?csv=people.csv",
        "/connectors?csv=connectors.csv",
        "/certificates?csv=certificates.csv",
        "/reports/list?of=periods&since=today&csv=on",
    ] {
        let times = site.admin.get(address).all(r"[, \n]((?:[\d-]{10}[T ])?\d\d:\d\d[\d:.Z]*)");
        let is_utc = |time: &String| time.parse::<Timestamp>().is_ok_and(|at| format!("{at:.3}") == *time);
        assert!(!times.is_empty() && times.iter().all(is_utc), "{address}: {times:?}");
    }
}

fn expiry_raises_no_alarm(site: &mut Site) {
    let file = site.cluster.nodes[0].dir.join("node.toml");
    let text = std::fs::read_to_string(&file).unwrap();
    std::fs::write(&file, format!("{text}\n[tracking]\nmax_age = \"1s\"\n")).unwrap();
    site.cluster.procs[0].take().unwrap().terminate();
    site.cluster.restart_node(0);
    site.cluster.wait_healthy();
    site.cluster.own_ctl(0).until_it_says("message trace", "deleted because of their age");

    let later = site.admin.get(&format!("/messages?counted=delivered&since={}", Timestamp::now())).text();
    assert!(later.contains("0 messages") && !later.contains("because of their age"), "{later}");
    let earlier = site.admin.get("/messages?counted=delivered&since=7d").text();
    assert!(earlier.contains("were deleted because of their age") && !earlier.contains("a gap"), "{earlier}");
}

fn add_ranges(cluster: &TestCluster, ranges: usize) {
    cluster.ctl.says("connector create many --from 10.8.0.1", 0, &[]);
    let file = cluster.path().join("ranges.csv");
    let line = |number: usize| format!("{},meter {number:0190}\n", Ipv4Addr::from_bits(0x0a09_0000 + number as u32));
    let lines: Vec<String> = (0..ranges).map(line).collect();
    for part in lines.chunks(10_000) {
        std::fs::write(&file, format!("address,note\n{}", part.concat())).unwrap();
        cluster.ctl.says(&format!("allowlist add many --from-file {}", file.display()), 0, &[]);
    }
}

/// A download that has begun, and is not read.
fn stalled_download(visitor: &Visitor) -> Wire {
    let wire = visitor.begin_download(RANGES_FILE);
    // The session tickets of TLS are smaller.
    until(START, "the first rows", || (wire.tcp().peek(&mut [0; 8192]).ok()? == 8192).then_some(()));
    wire
}

#[test]
#[ignore = "full: CI has files_have_whole_lists, with files that fit into the buffers of a socket"]
fn a_large_file_is_whole_or_fails() {
    let cluster = TestCluster::one_node_with(CONSOLE);
    add_ranges(&cluster, RANGES);
    let mut site = Site { admin: cluster.invited("anna", "admin"), cluster };
    claims! {
        site;
        each_range_comes_once,
        an_unfinished_file_is_not_whole,
    }
}

fn each_range_comes_once(site: &Site) {
    assert_eq!(rows(&site.admin.get(RANGES_FILE)), RANGES + 1);
    assert_eq!(rows(&site.admin.get("/search?q=meter&kind=ranges&csv=search.csv")), RANGES);
}

fn an_unfinished_file_is_not_whole(site: &Site) {
    let mut download = stalled_download(&site.cluster.invited("vera", "viewer"));
    site.cluster.own_ctl(0).says("user disable vera", 0, &[]);
    let answer = download.until_closed(START).unwrap();
    assert!(Page::from_wire(&answer).is_none(), "the response has its last chunk");
    let end = String::from_utf8_lossy(&answer[answer.len() - 300..]);
    assert!(end.contains("Incomplete: the download stopped after"), "{end}");
}

#[test]
#[ignore = "full: CI has downloads that are read, not a minute without reading"]
fn stalled_downloads_lose_their_turn() {
    let cluster = TestCluster::one_node_with(CONSOLE);
    add_ranges(&cluster, RANGES);
    let viewer = cluster.invited("vera", "viewer");
    let stalled: Vec<Wire> = (0..4).map(|_| stalled_download(&viewer)).collect();
    viewer.get("/queue.csv").has(503, &["4 files at a time"]);
    assert_eq!(rows(&viewer.get("/domains?csv=domains.csv")), 1);

    until(Duration::from_secs(110), "a free turn", || (viewer.get("/queue.csv").status == 200).then_some(()));
    drop(stalled);
}

/// A connection without a download is closed after four minutes.
#[test]
#[ignore = "full: CI has downloads of some seconds"]
fn a_slow_download_keeps_its_connection() {
    needs!("curl");
    let cluster = TestCluster::one_node_with(CONSOLE);
    add_ranges(&cluster, 2 * RANGES);
    let file = cluster.invited("vera", "viewer").request(RANGES_FILE, &["--limit-rate", "55k", "--max-time", "600"]);
    assert_eq!(rows(&file), 2 * RANGES + 1);
}

#[test]
#[ignore = "full: CI has files of 1,100 devices"]
fn files_exceed_the_longest_reply() {
    const ROWS: usize = 10_200;
    needs!("curl");
    let cluster = TestCluster::start_with(CONSOLE);
    // A node counts 5,000 names in an hour.
    in_parallel(ROWS, 30, |number| {
        let address = format!("127.40.{}.{}", number / 200, number % 200 + 1);
        let addresses = [&format!("sensor{number}@corp.example"), "office@corp.example"];
        assert!(send(cluster.nodes[number % 3].smtp, [&address, "sensor"], addresses, "Reading").starts_with("250"));
    });
    let bearer = format!("Authorization: Bearer {}", token(&cluster, "script", "viewer"));
    let script = cluster.stranger(0);
    let call = format!("{}/api/v1/MessageExport", script.origin);
    in_parallel(ROWS / 200, 12, |_| {
        let options = ["-H", &bearer, "--data-binary", r#"{"since_ms": 1, "until_ms": 2}"#];
        script.request("/api/v1/MessageExport", &[&options[..], &[call.as_str(); 199]].concat()).has(200, &[]);
    });

    let admin = cluster.invited("anna", "admin");
    let files = ["/devices.csv", "/reports/list?of=senders&csv=on", "/reports/list?of=encryption&csv=on"];
    let mut counts = files.map(|address| rows(&admin.get(address))).to_vec();
    // Two actions may have the same millisecond.
    counts.push(admin.get("/audit?who=script&csv=audit.csv").body.lines().count() - 1);
    assert_eq!(counts, [ROWS; 4]);
}

#[test]
#[ignore = "full: CI has files of 1,100 messages"]
fn a_hundred_thousand_rows_fit_into_little_memory() {
    const MESSAGES: usize = 100_000;
    const PER_SESSION: usize = 100;
    let cluster = TestCluster::one_node_with(CONSOLE);
    let viewer = cluster.invited("vera", "viewer");
    let send_some = |source: &str, sender: &str, messages: usize| {
        let mut wire = session(cluster.nodes[0].smtp, [source, "erp01.corp.example"], None);
        (0..messages).for_each(|_| send_on(&mut wire, sender, &["customer@partner.example"], "Invoice of December"));
    };
    in_parallel(MESSAGES / PER_SESSION, 32, |number| {
        send_some(&format!("127.0.31.{}", number % 200 + 1), "erp@corp.example", PER_SESSION);
    });
    until(10 * START, "an empty queue", || (cluster.ctl.try_json(&["queue", "list"])?["matched"] == 0).then_some(()));

    let node = cluster.procs[0].as_ref().unwrap();
    let before = node.resident();
    let is_done = AtomicBool::new(false);
    let began = Instant::now();
    let (answer, peak, sent) = std::thread::scope(|scope| {
        let meanwhile = scope.spawn(|| {
            let mut peak = before;
            let mut sent = 0;
            while !is_done.load(Ordering::SeqCst) {
                send_some("127.0.31.250", "scan@corp.example", 5);
                sent += 5;
                peak = peak.max(node.resident());
            }
            (peak, sent)
        });
        let answer =
            viewer.begin_download("/messages.csv?counted=accepted&sender=erp@corp.example").until_closed(10 * START);
        is_done.store(true, Ordering::SeqCst);
        let (peak, sent) = meanwhile.join().unwrap();
        (answer, peak, sent)
    });
    let took = began.elapsed();

    let file = Page::from_wire(&answer.unwrap()).unwrap();
    println!(
        "{} rows, {} MiB in {took:.1?}; memory of the node {} MiB before, at most {} MiB; {sent} messages meanwhile",
        rows(&file),
        file.body.len() as u64 / MIB,
        before / MIB,
        peak / MIB
    );
    assert_eq!(rows(&file), MESSAGES);
    assert!(peak - before < 64 * MIB);
}
