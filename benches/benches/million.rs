//! Measures a node that starts with a million messages: the time until it is ready and has all of them in its queue,
//! the time of an administrator's queries and of the console's pages, and its memory. `cargo build --release && cargo
//! bench -p posthouse-benches --bench million`, with some gigabytes of disk. Options after `--`: `--messages 100000` sets
//! the number of messages, `--watch 120` the seconds for which the node is observed when it has them all, and `--dir DIR`
//! the disk. It fails if the node uses too much memory or starts too slowly, `status` needs a second, or a page needs
//! more than 2 s. The spool is still in the system's cache, as after a restart of the process and not of the machine.

use std::io::{Error, Result};
use std::net::{IpAddr, SocketAddr};
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use posthouse_benches::pages::slower_than;
use posthouse_benches::relay::nodes::{NODE_FILE, administrator, node, start_node};
use posthouse_benches::relay::process;
use posthouse_benches::relay::waits::Waits;
use posthouse_core::queue::MESSAGES;
use posthouse_runtime::clock::now_ms;
use posthouse_runtime::shutdown::{Scope, run_blocking};
use posthouse_smtp::mail::{Envelope, ForwardPath, ReversePath};
use posthouse_storage::spool::{NewMessage, Spool, TrackingLimits};
use posthouse_tests::clients::visitor::Visitor;
use posthouse_tests::{Ctl, binary, free_port, try_http_get, until};
use tokio::task::JoinSet;

/// Maximum resident memory of a node in MB.
const RESIDENT_MAX_MB: f64 = 600.0;
/// Time limit until the node is ready.
const READY_MAX: Duration = Duration::from_secs(30);
/// Time limit for `status`.
const STATUS_MAX: Duration = Duration::from_secs(1);
/// Time limit for these pages of the console.
const PAGE_MAX: Duration = Duration::from_secs(2);
const PAGES: [&str; 8] = [
    "/",
    "/queue",
    "/queue?domain=d7.example",
    "/change/queue?verb=retry&domain=d7.example",
    "/messages",
    "/messages?address=user7@d7.example",
    "/reports",
    "/nodes",
];
/// After this time, the start has failed.
const START_MAX: Duration = Duration::from_secs(600);
/// Number of messages written in parallel, which share syncs.
const WRITERS: usize = 256;
/// Number of sending devices.
const DEVICES: u64 = 5000;
/// Number of recipient domains.
const DOMAINS: u64 = 2000;

struct Options {
    messages: u64,
    watch: Duration,
    dir: PathBuf,
}

fn options() -> Result<Options> {
    let mut found = Options { messages: 1_000_000, watch: Duration::from_secs(70), dir: std::env::temp_dir() };
    let mut words = std::env::args().skip(1);
    while let Some(word) = words.next() {
        let mut value = || words.next().ok_or_else(|| Error::other(format!("{word} needs a value")));
        match word.as_str() {
            // Added by cargo.
            "--bench" => {}
            "--messages" => found.messages = value()?.parse().map_err(Error::other)?,
            "--watch" => found.watch = Duration::from_secs(value()?.parse().map_err(Error::other)?),
            "--dir" => found.dir = value()?.into(),
            _ => return Err(Error::other(format!("{word}: --messages N, --watch SECONDS, --dir DIR"))),
        }
    }
    Ok(found)
}

/// The node's directory, removed on drop. The next run removes what a killed run leaves.
struct Dir(PathBuf);

impl Dir {
    fn make(within: &Path) -> Result<Self> {
        let dir = Self(within.join("posthouse-bench-million"));
        let _ = std::fs::remove_dir_all(&dir.0);
        std::fs::create_dir_all(&dir.0)?;
        Ok(dir)
    }
}

impl Drop for Dir {
    fn drop(&mut self) {
        let _ = std::fs::remove_dir_all(&self.0);
    }
}

/// Writes messages to the spool of the stopped node with this data directory.
async fn fill(data: PathBuf, messages: u64) -> Result<()> {
    // With another id the node would take the messages for those of another cluster, and rewrite each at its start.
    let identity: serde_json::Value = serde_json::from_slice(&std::fs::read(data.join("identity.json"))?)?;
    let cluster = identity["cluster_id"].as_str().ok_or_else(|| Error::other("the node has no cluster"))?.to_owned();
    let dir = data.join("spool");
    let scope = Scope::new();
    let within = scope.clone();
    // Opened as by the first node of a cluster.
    let opened = run_blocking(move || Spool::open(&dir, (&cluster, 1), "n1", TrackingLimits::default(), &within)).await;
    let (spool, _) = opened.map_err(Error::other)?;
    let mut writers = JoinSet::new();
    for first in 0..WRITERS as u64 {
        writers.spawn(write(spool.clone(), first, messages));
    }
    while let Some(written) = writers.join_next().await {
        written.map_err(Error::other)??;
    }
    scope.end();
    spool.close().await;
    Ok(())
}

/// Commits every [`WRITERS`]th message, starting with number `first`, as a device's session does.
async fn write(spool: Spool, first: u64, messages: u64) -> Result<()> {
    let body = "0123456789abcdef0123456789abcdef0123456789abcdef0123456789abcd\r\n".repeat(15);
    for number in (first..messages).step_by(WRITERS) {
        let (device, domain) = (number % DEVICES, number % DOMAINS);
        let from: ReversePath = format!("device{device}@corp.example").parse().map_err(Error::other)?;
        let to: ForwardPath = format!("user{number}@d{domain}.example").parse().map_err(Error::other)?;
        let [.., high, low] = device.to_be_bytes();
        let content = format!("From: <device{device}@corp.example>\r\nSubject: scan\r\n\r\n{body}").into_bytes();
        let message = NewMessage {
            shadow: posthouse_policy::connector::ShadowPolicy::Off,
            envelope: Envelope::new(from, [to]),
            original_sender: None,
            original_recipients: Vec::new(),
            held_by: None,
            message_id: format!("<{number}@corp.example>"),
            source_addr: IpAddr::from([10, 1, high, low]),
            front: None,
            connector: "devices".to_owned(),
            session_id: format!("{number:016X}"),
            helo: format!("device{device}.corp.example"),
            user: None,
            tls: None,
            subject: "scan".to_owned(),
            header_sender: String::new(),
            size: content.len() as u64,
            received_at_ms: now_ms(),
        };
        let mut append = spool.begin();
        append.write(content).await.map_err(Error::other)?;
        append.commit(message).await.map_err(Error::other)?;
        // The spool lists new messages until a queue takes them. There is no queue here, so one writer clears the list.
        if first == 0 {
            spool.take_arrivals().await.map_err(Error::other)?;
        }
    }
    Ok(())
}

/// Number of messages in the queue, from the counts by state in `/metrics`.
fn queued(metrics: &str) -> u64 {
    let lines = metrics.lines().filter(|line| line.starts_with(MESSAGES));
    lines.filter_map(|line| line.rsplit_once(' ')?.1.parse::<u64>().ok()).sum()
}

/// Restarts the node and measures it.
fn measure(program: &Path, dir: &Path, http: SocketAddr, options: &Options) -> Result<()> {
    let (file, console) = (dir.join(NODE_FILE), free_port());
    std::fs::write(&file, format!("{}[console]\nlisten = \"127.0.0.1:{console}\"\n", std::fs::read_to_string(&file)?))?;
    let began = Instant::now();
    let mut node = start_node(program, dir);
    let page = |path: &str| try_http_get(http, path).ok().filter(|(status, _)| *status == 200);
    let (mut ready, mut known) = (None::<Duration>, None::<Duration>);
    let (ready, known) = until(START_MAX, "the node is ready and has every message in its queue", || {
        assert!(matches!(node.child.try_wait(), Ok(None)), "the node has ended");
        ready = ready.or_else(|| page("/readyz").map(|_| began.elapsed()));
        let has_all = || page("/metrics").is_some_and(|(_, text)| queued(&text) >= options.messages);
        known = known.or_else(|| has_all().then(|| began.elapsed()));
        ready.zip(known)
    });
    println!("ready after {:.1} s, all in the queue after {:.1} s", ready.as_secs_f64(), known.as_secs_f64());

    // Meanwhile the node attempts deliveries and records the results.
    std::thread::sleep(options.watch);
    let ctl = administrator(dir);
    says_that_they_wait(&ctl)?;
    ask(&ctl, options.messages);
    let mut visitor = Visitor::new(console, dir.join("data/ca.crt"));
    visitor.submit("/sign-in", &[("link", ctl.ok(&["console"]).trim())]);
    let slow = slower_than(PAGE_MAX, &visitor, &PAGES, true);
    assert!(matches!(node.child.try_wait(), Ok(None)), "the node has ended");
    let megabytes = |octets: u64| octets as f64 / 1e6;
    let resident = megabytes(process::resident(node.child.id()));
    let most = megabytes(process::resident_max(node.child.id()));
    let seconds = began.elapsed().as_secs_f64();
    println!("{resident:.0} MB resident after {seconds:.0} s, {most:.0} MB at most");
    // With a million messages or more (`back_pressure_queue_length`), fronts prefer another node.
    let (_, checks) = try_http_get(http, "/readyz")?;
    checks.lines().filter(|line| line.starts_with("[-]")).for_each(|line| println!("no longer ready: {line}"));
    if most >= RESIDENT_MAX_MB || ready > READY_MAX {
        let (ready, within) = (ready.as_secs(), READY_MAX.as_secs());
        return Err(Error::other(format!("{most:.0} MB of {RESIDENT_MAX_MB:.0}, ready after {ready} s of {within}")));
    }
    if slow.is_empty() { Ok(()) } else { Err(Error::other(format!("too slow: {}", slow.join(", ")))) }
}

/// The verdict must not depend on the length of the queue.
fn says_that_they_wait(ctl: &Ctl) -> Result<()> {
    let began = Instant::now();
    let (status, took) = (ctl.run(&["status", "-o", "json"]), began.elapsed());
    let status: serde_json::Value = serde_json::from_slice(&status.stdout)?;
    let risks = status["mail_risks"].as_array().into_iter().flatten();
    let waiting = risks.filter(|risk| risk["kind"] == "waits_for_next_hop").map(|risk| &risk["summary"]).next();
    match waiting.filter(|_| took < STATUS_MAX) {
        Some(summary) => println!("status said after {:.2} s: {summary}", took.as_secs_f64()),
        None => return Err(Error::other(format!("status said after {took:.2?}: {}", status["mail_risks"]))),
    }
    Ok(())
}

/// Queries the queue as an administrator does. The memory for that counts, too.
fn ask(ctl: &Ctl, messages: u64) {
    let number = messages / 2;
    let recipient = format!("user{number}@d{}.example", number % DOMAINS);
    for words in [
        &["summary"][..],
        &["summary", "--error", "connect"],
        &["list"],
        &["list", "--error", "greylisted"],
        &["list", "--rcpt", &recipient],
        &["shape", "--by", "error"],
    ] {
        let began = Instant::now();
        ctl.ok(&[&["queue"][..], words].concat());
        println!("queue {} answered after {:.1} s", words.join(" "), began.elapsed().as_secs_f64());
    }
}

fn main() -> Result<()> {
    let options = options()?;
    let dir = Dir::make(&options.dir)?;
    let program = binary("posthouse");
    // Queues fill when the next hop is down. No process listens on this reserved port: connections are refused, and
    // messages wait for their next attempt.
    let next_hop = SocketAddr::from(([127, 0, 0, 1], free_port()));
    let first = node(&program, &dir.0, next_hop, &Waits::default())?;
    let http = first.http;
    // Stop the first node, because only one process can open a spool.
    drop(first);

    let runtime = tokio::runtime::Runtime::new()?;
    let began = Instant::now();
    runtime.block_on(fill(dir.0.join("data"), options.messages))?;
    // Waits for all tasks that may still have the spool open.
    drop(runtime);
    println!("{} messages of 1 KiB written in {:.0} s", options.messages, began.elapsed().as_secs_f64());
    measure(&program, &dir.0, http, &options)
}
