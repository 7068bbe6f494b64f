//! Measures whether cost grows faster than the work: each case at a usual size and at ten times that, or with more
//! nodes. Each size has a new node or cluster.
//!
//! `cargo build --release && cargo bench -p posthouse-benches --bench scale`, with some gigabytes of
//! disk and a limit of more than 10,000 open files. Names of cases after `--` select them.

use std::io::{BufRead, BufReader, Error, Result, Write};
use std::net::{Ipv4Addr, SocketAddr, TcpStream};
use std::path::Path;
use std::time::{Duration, Instant};

use futures_util::future::try_join_all;
use posthouse_benches::relay::generator::{Load, send};
use posthouse_benches::relay::nodes::{Node, administrator, cluster, node, run, start_node};
use posthouse_benches::relay::sink::Sink;
use posthouse_benches::relay::waits::Waits;
use posthouse_benches::relay::{Stage, process};
use posthouse_core::queue::MESSAGES;
use posthouse_tests::faults::lost_nodes::times_to_first_delivery;
use posthouse_tests::{Device, Outcome, binary, free_port, try_http_get, until};
use tokio::runtime::Runtime;

/// Results of one case: what was measured, with its unit, and the value.
type Figures = Vec<(&'static str, f64)>;
type Case = fn(&Bench<'_>, u32) -> Result<Figures>;

/// Each case with its sizes.
const CASES: [(&str, &[u32], Case); 9] = [
    ("megabytes", &[10, 100], large_message),
    ("connections", &[1_000, 10_000], connections),
    ("aliases", &[10_000, 100_000], aliases),
    ("devices", &[5_000, 50_000], devices),
    ("delivered", &[100_000, 1_000_000], delivered),
    ("takeover", &[100_000, 1_000_000], takeover),
    ("failover", &[10, 100], failover),
    // A cluster has 10,000 at most, and some from the start.
    ("connectors", &[999, 9_990], connectors),
    ("nodes", &[3, 5, 9], nodes),
];
/// Messages with which the cost of a plain message is measured.
const PLAIN_MESSAGES: usize = 40_000;
/// Time for the first copies and comparisons of a new cluster, and then the time in which it is watched while idle.
const SETTLING: Duration = Duration::from_secs(5);
const IDLE: Duration = Duration::from_secs(15);
/// Messages per second for a whole cluster: a busy site, far below the highest rate.
const STEADY_RATE: f64 = 180.0;
const STEADY_MESSAGES: usize = 1800;
/// The same for each node, because messages of one node share their syncs.
const NODE_CONNECTIONS: usize = 20;
const SENDERS: u32 = 16;
const TAKEOVER_MAX: Duration = Duration::from_secs(1200);

struct Bench<'a> {
    runtime: &'a Runtime,
    sink: &'a Sink,
    dir: &'a Path,
}

impl Bench<'_> {
    fn node(&self) -> Result<Node> {
        node(&binary("posthouse"), self.dir, self.sink.address, &Waits::default())
    }

    fn cluster(&self, next_hop: SocketAddr, count: usize) -> Result<Vec<Node>> {
        cluster(&binary("posthouse"), self.dir, next_hop, count, &Waits::default())
    }

    fn send(&self, node: &Node, messages: usize) -> Result<()> {
        self.runtime.block_on(send(&Load::plain(1024, 100, messages), node.smtp)).map(drop)
    }

    /// Processor time for a message that uses nothing of what has grown.
    fn plain_message(&self, node: &Node) -> Result<(&'static str, f64)> {
        let (arrivals, before) = (self.sink.expect(PLAIN_MESSAGES), process::cpu(node.process.child.id()));
        self.send(node, PLAIN_MESSAGES)?;
        until(Duration::from_secs(120), "all arrive", || (arrivals.distinct() == PLAIN_MESSAGES as u64).then_some(()));
        let used = process::cpu(node.process.child.id()) - before;
        Ok(("processor time of a plain message, µs", used.as_secs_f64() * 1e6 / PLAIN_MESSAGES as f64))
    }

    /// Seconds that a command of the administrator takes.
    fn command(&self, command: &str) -> f64 {
        let began = Instant::now();
        run(&administrator(self.dir), command);
        began.elapsed().as_secs_f64()
    }

    /// Seconds that `apply` takes for a configuration file.
    fn apply(&self, text: &str, flags: &str) -> Result<f64> {
        let file = self.dir.join("configuration.toml");
        std::fs::write(&file, text)?;
        Ok(self.command(&format!("apply --yes {flags} -f {}", file.display())))
    }

    /// Applies a configuration file to a new node.
    fn configured(&self, node: &Node, text: &str, change: &str) -> Result<Figures> {
        let before = megabytes(node);
        Ok(vec![
            ("apply, s", self.apply(text, "")?),
            ("more memory, MB", megabytes(node) - before),
            ("one more change, s", self.command(change)),
            ("status, s", self.command("cluster status")),
            self.plain_message(node)?,
        ])
    }
}

fn megabytes(node: &Node) -> f64 {
    node.process.resident() as f64 / 1e6
}

/// The first message of a new cluster, so that no freed memory is used again.
fn large_message(bench: &Bench<'_>, size_mb: u32) -> Result<Figures> {
    let nodes = bench.cluster(bench.sink.address, 3)?;
    bench.command("connector set devices --max-message-size 200MB --shadow require");
    let size = size_mb as usize * 1_000_000;
    let load = Load::plain(size, 1, 1);
    let before: Vec<u64> = nodes.iter().map(|node| process::resident(node.process.child.id())).collect();
    let arrivals = bench.sink.expect(1);
    let heard = bench.runtime.block_on(send(&load, nodes[0].smtp))?;
    until(Duration::from_secs(120), "it arrives", || (arrivals.distinct() == 1).then_some(()));
    let rise = |index: usize| {
        process::resident_max(nodes[index].process.child.id()).saturating_sub(before[index]) as f64 / f64::from(1 << 20)
    };
    Ok(vec![
        ("accept, s", heard.percentile(0.5).as_secs_f64()),
        ("more memory at most, MiB", rise(0)),
        ("the same on the shadow, MiB", rise(1).max(rise(2))),
    ])
}

fn connections(bench: &Bench<'_>, count: u32) -> Result<Figures> {
    let node = bench.node()?;
    bench.command("connector set devices --max-inbound-connection unlimited");
    let (before, began) = (megabytes(&node), Instant::now());
    let greet = |_| {
        let mut tcp = TcpStream::connect(node.smtp)?;
        let (mut reader, mut line) = (BufReader::new(tcp.try_clone()?), String::new());
        reader.read_line(&mut line)?;
        tcp.write_all(b"HELO device.example\r\n")?;
        reader.read_line(&mut line)?;
        if line.contains("\n250") { Ok(tcp) } else { Err(Error::other(line)) }
    };
    let _open: Vec<TcpStream> = (0..count).map(greet).collect::<Result<_>>()?;
    Ok(vec![
        ("connect and greet, s", began.elapsed().as_secs_f64()),
        ("more memory, MB", megabytes(&node) - before),
        ("session list, s", bench.command("session list")),
        bench.plain_message(&node)?,
    ])
}

fn connectors(bench: &Bench<'_>, count: u32) -> Result<Figures> {
    let tables = |count: u32, network: u32, more: &str| -> String {
        let range = |number| Ipv4Addr::from((10 << 24) + (network << 20) + number * 8);
        let table = |number| {
            format!("[connector.c{number}]\ntemplate = \"anonymous-relay\"\nfrom = \"{}/29\"\n{more}\n", range(number))
        };
        (0..count).map(table).collect()
    };
    let node = bench.node()?;
    let mut figures = bench.configured(&node, &tables(count, 0, ""), "connector set c7 --max-size 5MB")?;
    let before = administrator(bench.dir).json(&["history", "list"])["records"][0]["revision"].clone();
    figures.push(("change all, s", bench.apply(&tables(count, 0, "max_size = \"7MB\""), "")?));
    figures.push(("roll all back, s", bench.command(&format!("history rollback {before} --yes"))));
    figures.push(("replace all ranges, s", bench.apply(&tables(count, 1, ""), "")?));
    figures.push(("delete all, s", bench.apply(&tables(1, 1, ""), "--prune")?));
    Ok(figures)
}

fn aliases(bench: &Bench<'_>, count: u32) -> Result<Figures> {
    let lines: String =
        (0..count).map(|number| format!("\"u{number}@old.example\" = \"u{number}@corp.example\"\n")).collect();
    bench.configured(&bench.node()?, &format!("[alias]\n{lines}"), "alias remove u7@old.example")
}

fn devices(bench: &Bench<'_>, count: u32) -> Result<Figures> {
    let node = bench.node()?;
    bench.command("allowlist add devices 127.1.0.0/16 --yes --accept-risk --reason bench");
    let (before, began) = (megabytes(&node), Instant::now());
    std::thread::scope(|scope| {
        for first in 0..SENDERS {
            scope.spawn(move || {
                for number in (first..count).step_by(SENDERS as usize) {
                    let source = Ipv4Addr::from((127 << 24) + (1 << 16) + 1 + number).to_string();
                    let outcome = Device::new(&source, node.smtp).send(&source, "b@partner.example");
                    assert!(matches!(outcome, Outcome::Promised(_)), "{source}: {outcome:?}");
                }
            });
        }
    });
    Ok(vec![
        ("a message from each, s", began.elapsed().as_secs_f64()),
        ("more memory, MB", megabytes(&node) - before),
        ("device list, s", bench.command("device list")),
        bench.plain_message(&node)?,
    ])
}

/// Three nodes deliver so many messages, and keep their tracking and counts.
fn delivered(bench: &Bench<'_>, count: u32) -> Result<Figures> {
    let mut nodes = bench.cluster(bench.sink.address, 3)?;
    let used = || nodes.iter().map(|node| process::cpu(node.process.child.id())).sum::<Duration>();
    let (arrivals, before, began) = (bench.sink.expect(count as usize), used(), Instant::now());
    bench.send(&nodes[0], count as usize)?;
    until(TAKEOVER_MAX, "all arrive", || (arrivals.distinct() == u64::from(count)).then_some(()));
    let mut figures = vec![
        ("all have arrived, s", began.elapsed().as_secs_f64()),
        ("processor time of all nodes, s", (used() - before).as_secs_f64()),
        ("arrived twice", arrivals.doubled() as f64),
        ("memory of their node at most, MB", process::resident_max(nodes[0].process.child.id()) as f64 / 1e6),
        ("its spool, MB", file_megabytes(&bench.dir.join("data/spool"))?),
        ("its records, MB", file_megabytes(&bench.dir.join("data/records"))?),
        ("status, s", bench.command("cluster status")),
        ("queue list, s", bench.command("queue list")),
        ("report by device, s", bench.command("report --by device")),
        ("trace of the newest messages, s", bench.command("message trace --recipient b@partner.example")),
        bench.plain_message(&nodes[0])?,
    ];
    nodes[0].process.kill();
    let began = Instant::now();
    nodes[0].process = start_node(&binary("posthouse"), bench.dir);
    until(TAKEOVER_MAX, "it is ready", || try_http_get(nodes[0].http, "/readyz").ok().filter(|(code, _)| *code == 200));
    figures.push(("ready after a kill, s", began.elapsed().as_secs_f64()));
    Ok(figures)
}

/// A cluster of so many nodes: idle, at a steady rate, and as fast as it can. Each node gets the same share of the mail.
fn nodes(bench: &Bench<'_>, count: u32) -> Result<Figures> {
    let nodes = bench.cluster(bench.sink.address, count as usize)?;
    let used = || nodes.iter().map(|node| process::cpu_alone(node.process.child.id())).sum::<Duration>();
    let count = f64::from(count);
    std::thread::sleep(SETTLING);
    let before = used();
    std::thread::sleep(IDLE);
    let idle_share = (used() - before).as_secs_f64() / IDLE.as_secs_f64();

    let mut status: Vec<f64> = (0..9).map(|_| bench.command("status")).collect();
    status.sort_by(f64::total_cmp);

    let microseconds = |messages: usize, rate: Option<f64>| -> Result<f64> {
        let each = messages / nodes.len();
        let load = Load { rate: rate.map(|rate| rate / count), ..Load::plain(1024, NODE_CONNECTIONS, each) };
        let load = Load { per_connection: each / load.connections, ..load };
        let arrivals = bench.sink.expect(each);
        let before = used();
        let began = Instant::now();
        bench.runtime.block_on(try_join_all(nodes.iter().map(|node| send(&load, node.smtp))))?;
        let are_delivered = || nodes.iter().all(|node| node.metric(MESSAGES) == 0.0);
        until(TAKEOVER_MAX, "all arrive", || (arrivals.distinct() == each as u64 && are_delivered()).then_some(()));
        let idle = idle_share * began.elapsed().as_secs_f64();
        Ok(((used() - before).as_secs_f64() - idle) * 1e6 / (each * nodes.len()) as f64)
    };
    Ok(vec![
        ("idle, % of a processor for each node", idle_share * 100.0 / count),
        ("status, ms", status[status.len() / 2] * 1e3),
        ("a message at a steady rate, µs", microseconds(STEADY_MESSAGES, Some(STEADY_RATE))?),
        ("a message at the highest rate, µs", microseconds(PLAIN_MESSAGES, None)?),
        ("memory of each node, MB", nodes.iter().map(megabytes).sum::<f64>() / count),
    ])
}

/// Size of the files in `dir`. A file may be deleted meanwhile.
fn file_megabytes(dir: &Path) -> Result<f64> {
    Ok(std::fs::read_dir(dir)?.filter_map(|file| Some(file.ok()?.metadata().ok()?.len() as f64 / 1e6)).sum())
}

/// The next hop refuses every connection, and the node that has accepted all messages is killed.
fn takeover(bench: &Bench<'_>, count: u32) -> Result<Figures> {
    let mut nodes = bench.cluster(SocketAddr::from(([127, 0, 0, 1], free_port())), 3)?;
    bench.command("connector set devices --shadow require");
    let (mut lost, began) = (nodes.remove(0), Instant::now());
    bench.send(&lost, count as usize)?;
    let mut figures = vec![("accept, s", began.elapsed().as_secs_f64())];
    lost.process.kill();
    let began = Instant::now();
    let mut after = |what, is_reached: &dyn Fn(&Node) -> bool| {
        // Seldom, because each question costs the nodes something.
        until(TAKEOVER_MAX, what, || {
            std::thread::sleep(Duration::from_millis(200));
            nodes.iter().any(is_reached).then_some(())
        });
        figures.push((what, began.elapsed().as_secs_f64()));
    };
    after("the first message is queued again, s", &|node| node.metric(MESSAGES) > 0.0);
    after("all are queued again, s", &|node| node.metric(MESSAGES) >= f64::from(count));
    after("all have two copies again, s", &|node| {
        node.metric(MESSAGES) >= f64::from(count) && node.metric("posthouse_shadow_complete") > 0.0
    });
    let most = nodes.iter().map(|node| process::resident_max(node.process.child.id())).max();
    figures.push(("memory of a node at most, MB", most.unwrap_or(0) as f64 / 1e6));
    Ok(figures)
}

/// Seconds from the loss of a node with so many messages to the first delivery.
fn failover(bench: &Bench<'_>, count: u32) -> Result<Figures> {
    std::fs::create_dir_all(bench.dir)?;
    Ok(times_to_first_delivery(count as usize).map(|(way, took)| (way, took.as_secs_f64())).to_vec())
}

/// Prints a column for each size, and the growth from the first size to the last.
fn print_case(name: &str, sizes: &[u32], columns: &[Figures]) {
    println!("{name:<44}{}", String::from_iter(sizes.iter().map(|size| format!(" {size:>9}"))));
    for (row, (what, first)) in columns[0].iter().enumerate() {
        let values = String::from_iter(columns.iter().map(|figures| format!(" {:>9.2}", figures[row].1)));
        println!("  {what:<42}{values} {:>6.1} x", columns[columns.len() - 1][row].1 / first);
    }
}

fn main() -> Result<()> {
    // Cargo adds `--bench`.
    let only: Vec<String> = std::env::args().skip(1).filter(|word| word != "--bench").collect();
    let names = CASES.map(|(name, ..)| name);
    if let Some(unknown) = only.iter().find(|word| !names.contains(&word.as_str())) {
        return Err(Error::other(format!("{unknown} is none of: {}", names.join(", "))));
    }
    let (runtime, dir) = (Runtime::new()?, std::env::temp_dir().join("posthouse-bench-scale"));
    let sink = runtime.block_on(Sink::start(Stage::Direct))?;
    let bench = Bench { runtime: &runtime, sink: &sink, dir: &dir };
    for (name, sizes, case) in
        CASES.into_iter().filter(|(name, ..)| only.is_empty() || only.iter().any(|word| word == name))
    {
        let measure = |size: &u32| {
            let _ = std::fs::remove_dir_all(&dir);
            case(&bench, *size)
        };
        print_case(name, sizes, &sizes.iter().map(measure).collect::<Result<Vec<_>>>()?);
    }
    std::fs::remove_dir_all(&dir)
}
