//! Times commands, calls of the JSON API and pages of the console on three nodes: with a small state, and with a hundred
//! times as much of everything. `cargo build --release && cargo bench -p posthouse-benches --bench growth`. The slowest
//! come last. With the argument `stay`, the large cluster runs until Enter is pressed, for a profiler.

use std::fmt::Write as _;
use std::io::{Error, Result};
use std::net::Ipv4Addr;
use std::time::{Duration, Instant};

use posthouse_benches::relay;
use posthouse_benches::relay::generator::{Load, send};
use posthouse_benches::relay::sink::Sink;
use posthouse_tests::clients::visitor::{CONSOLE, Visitor};
use posthouse_tests::cluster::Stage;
use posthouse_tests::{Device, TestCluster, free_port, until};
use tokio::runtime::Runtime;

const SCALES: [u32; 2] = [1, 100];
/// The small state.
const CONNECTORS: u32 = 10;
const RANGES_PER_CONNECTOR: u32 = 20;
const DOMAINS: u32 = 20;
const ALIASES: u32 = 200;
const LOGINS: u32 = 10;
const PEOPLE: u32 = 1;
const DEVICES: u32 = 30;
const DELIVERED: u32 = 500;
const QUEUED: u32 = 200;
/// Commands, calls and pages. `$NAME` stands for a value of [`Filled::values`].
const MEASURED: &str = include_str!("growth.txt");
/// After this pause the console shares no earlier result.
const PAGE_PAUSE: Duration = Duration::from_millis(5200);

struct Filled {
    cluster: TestCluster,
    visitor: Visitor,
    values: Vec<(&'static str, String)>,
    bearer: String,
    /// What was measured, and its milliseconds.
    times: Vec<(String, f64)>,
}

/// Connectors, domains with a route each, aliases and rewrites.
fn configuration(scale: u32, next_hop: &str) -> String {
    let mut text = String::new();
    for number in 0..CONNECTORS * scale {
        let first = (10 << 24) + number * 256;
        let range = |place| format!("\"{}\"", Ipv4Addr::from(first + place * 2));
        let ranges: Vec<String> = (1..=RANGES_PER_CONNECTOR).map(range).collect();
        let _ = writeln!(text, "[connector.c{number}]\ntemplate = \"anonymous-relay\"\nfrom = [{}]", ranges.join(","));
    }
    text.push_str(&routes("r", DOMAINS * scale, next_hop));
    text.push_str("[domain]\n");
    for number in 0..DOMAINS * scale {
        let _ = writeln!(text, "\"r{number}.example\" = \"internal-relay\"");
    }
    for (table, count) in [("alias", ALIASES * scale), ("rewrite", ALIASES * scale / 10)] {
        let _ = writeln!(text, "[{table}]");
        for number in 0..count {
            let _ = writeln!(text, "\"{table}{number}@corp.example\" = \"u{number}@r1.example\"");
        }
    }
    text
}

fn routes(name: &str, count: u32, next_hop: &str) -> String {
    let route =
        |number| format!("[route.{name}{number}]\naddress_spaces = \"{name}{number}.example\"\nto = \"{next_hop}\"\n");
    (0..count).map(route).collect()
}

impl Filled {
    fn start(scale: u32, runtime: &Runtime) -> Result<Self> {
        let cluster = TestCluster::start_on(&Stage { node_lines: CONSOLE, is_on_disk: true, ..Stage::loopback() });
        let visitor = cluster.invited("anna", "admin");
        let next_hop = cluster.sink_addr.to_string();
        let values = vec![("$DIR", cluster.path().display().to_string()), ("$HOP", next_hop.clone())];
        let mut filled = Self { cluster, visitor, values, bearer: String::new(), times: Vec::new() };
        filled.configure(scale, &next_hop)?;
        filled.send_mail(scale, runtime)?;
        Ok(filled)
    }

    fn configure(&mut self, scale: u32, next_hop: &str) -> Result<()> {
        let dir = self.cluster.path().to_owned();
        let logins: String =
            (0..LOGINS * scale).map(|number| format!("app{number},app{number}@corp.example\n")).collect();
        std::fs::write(dir.join("logins.csv"), format!("user,sender\n{logins}"))?;
        std::fs::write(dir.join("state.toml"), configuration(scale, next_hop))?;
        std::fs::write(dir.join("routes.toml"), routes("new", 500, next_hop))?;
        std::fs::write(dir.join("passphrase"), "a passphrase for the backup")?;
        self.run("settings set relay_addresses_max=200000")?;
        self.measure("apply --yes -f $DIR/state.toml")?;
        self.measure("credential create --from-file $DIR/logins.csv --generate")?;
        for number in 0..PEOPLE * scale {
            self.run(&format!("user add person{number} --role operator --out $DIR/person{number}.toml"))?;
            self.run(&format!("api-token create script{number} --role admin --out $DIR/script{number}.toml"))?;
        }
        let file = std::fs::read_to_string(dir.join("script0.toml"))?;
        let token = file.split('"').find(|part| part.starts_with("PHT1-")).ok_or_else(|| Error::other("no token"))?;
        self.bearer = format!("Authorization: Bearer {token}");
        Ok(())
    }

    /// The messages for `partner.example` are delivered, and those for `d0.example` and `d1.example` stay queued.
    fn send_mail(&mut self, scale: u32, runtime: &Runtime) -> Result<()> {
        let sink = runtime.block_on(Sink::start(relay::Stage::Direct))?;
        self.run(&format!("route add partner.example --to {}", sink.address))?;
        for domain in ["d0.example", "d1.example"] {
            self.run(&format!("route add {domain} --to 127.0.0.1:{}", free_port()))?;
        }
        for domain in ["partner.example", "d0.example", "d1.example"] {
            self.run(&format!("domain add {domain} --type internal-relay"))?;
        }
        let cluster = &self.cluster;
        let node = cluster.nodes[0].smtp;
        let arrivals = sink.expect((DELIVERED * scale) as usize);
        let heard = runtime.block_on(send(&Load::plain(1024, 10, (DELIVERED * scale) as usize), node))?;
        until(Duration::from_secs(300), "all arrive", || (arrivals.distinct() == heard.accepted).then_some(()));
        for number in 0..DEVICES * scale {
            // Every second device may not relay.
            let to = if number % 2 == 0 { "a@partner.example" } else { "a@other.example" };
            let source = Ipv4Addr::from((127 << 24) + (1 << 16) + 1 + number).to_string();
            Device::new(&source, node).send(&source, to);
        }
        runtime.block_on(send(&Load { domains: 2, ..Load::plain(1024, 10, (QUEUED * scale) as usize) }, node))?;

        let queued = cluster.ctl.ok(&["queue", "list", "--domain", "d0.example", "-o", "name"]);
        let id = queued.lines().next().ok_or_else(|| Error::other("no message is queued"))?;
        self.values.push(("$ID", id.to_owned()));
        self.values.push(("$REVISION", cluster.ctl.last_change()["revision"].to_string()));
        Ok(())
    }

    /// Runs a line of [`MEASURED`].
    fn run(&self, line: &str) -> Result<()> {
        let line = self.values.iter().fold(line.to_owned(), |line, (name, value)| line.replace(name, value));
        let failed = |answer: &str| Error::other(format!("{line}: {answer}"));
        if !line.starts_with('/') {
            let output = self.cluster.ctl.run(&line.split(' ').collect::<Vec<_>>());
            // 1 is the answer "no", as of `status` while mail waits.
            return match output.status.code() {
                Some(0 | 1) => Ok(()),
                _ => Err(failed(&String::from_utf8_lossy(&output.stderr))),
            };
        }
        let page = match line.split_once(' ') {
            Some((call, request)) => self.cluster.stranger(0).request(call, &["-H", &self.bearer, "-d", request]),
            None => self.visitor.get(&line),
        };
        if page.status == 200 { Ok(()) } else { Err(failed(&page.text())) }
    }

    fn measure(&mut self, line: &str) -> Result<()> {
        let began = Instant::now();
        let result = self.run(line);
        self.times.push((line.to_owned(), began.elapsed().as_secs_f64() * 1e3));
        result
    }
}

fn main() -> Result<()> {
    let runtime = Runtime::new()?;
    let mut columns = Vec::new();
    let mut failures = 0;
    let mut last = None;
    for scale in SCALES {
        drop(last.take());
        let filled = last.insert(Filled::start(scale, &runtime)?);
        for line in MEASURED.lines().filter(|line| !line.is_empty() && !line.starts_with('#')) {
            if line == "pause" {
                std::thread::sleep(PAGE_PAUSE);
            } else if let Err(error) = filled.measure(line) {
                println!("failed at {scale} times: {error}");
                failures += 1;
            }
        }
        columns.push(std::mem::take(&mut filled.times));
    }

    let mut rows: Vec<_> = columns[0].iter().zip(&columns[1]).collect();
    rows.sort_by(|(_, one), (_, other)| one.1.total_cmp(&other.1));
    println!("   small    large, ms");
    for ((line, small), (_, large)) in rows {
        println!("{small:>8.0} {large:>8.0} {:>6.1} x  {line}", large / small);
    }
    if let Some(filled) = last
        && std::env::args().any(|word| word == "stay")
    {
        println!("posthousectl --config-dir {}/ctl --context test", filled.cluster.path().display());
        std::io::stdin().read_line(&mut String::new())?;
    }
    if failures == 0 { Ok(()) } else { Err(Error::other(format!("{failures} have failed"))) }
}
