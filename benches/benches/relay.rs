//! Compares Posthouse, with one copy and with two, with Postfix and with a bare log-and-forward loop, on the same disk and
//! in alternating runs: `cargo build --release && cargo bench -p posthouse-benches --bench relay`, as root, with Debian's
//! postfix, haproxy and opendkim. [`OPTIONS`] follow `--`. `writes` is how often each byte reached a disk, `generator` the
//! share of all processors that the devices and the next hop used, `foreign` the number of processors used by other
//! processes. After a failure the relays are restarted for the remaining measurements.

use std::io::{Error, Result};
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::process::ExitCode;
use std::time::{Duration, Instant};

use posthouse_benches::relay::generator::{Load, send};
use posthouse_benches::relay::nodes::{copied, single};
use posthouse_benches::relay::relays::{Relay, reference};
use posthouse_benches::relay::sink::Sink;
use posthouse_benches::relay::waits::{Delay, Waits};
use posthouse_benches::relay::{
    MAILING_DOMAINS, Run, Stage, mean_and_error, median, postfix, process, reference as bare,
};
use posthouse_tests::binary;

const OPTIONS: &str = "
  --only SETTING     such as 10240/20 (octets/connections), site/20, site-dkim/20 or mailing/; repeat it for several.
                     sync/10240/20, next-hop/, nodes/ and proxy/ add a delay; a name with a last / selects a group
  --without NAME     leaves out the relays whose names begin so: single, copied, postfix, loop
  --beside FILE      also measures another build of posthouse; two separate runs cannot show the effect of a change
  --together         with --beside: loads both builds at once, to show a few per cent of processor time
  --rounds N         runs of each relay [default: 5]
  --paced-rounds N   runs at the same rate for all, for latencies; one pause of the disk decides a run's p99
  --settle SECONDS   time before the first run; by then a node has preallocated its logs [default: 75]
  --keep DIR         the disk";
/// Messages that have not arrived by then are lost.
const ARRIVAL: Duration = Duration::from_secs(120);
/// Running time of the relays before measurements, so that the cost of a start does not count.
const SETTLE: Duration = Duration::from_secs(75);
/// A relay that has not accepted all messages by then has failed.
const ACCEPTANCE: Duration = Duration::from_secs(300);
/// Approximate length of a run.
const RUN: Duration = Duration::from_secs(4);
/// A connection sends at least so many messages in a run, or so many octets.
const PER_CONNECTION_MIN: (usize, usize) = (20, 25 << 20);
/// The waits of a real site. The delay of zero shows what the proxy between the nodes costs.
const DELAYS: [(&str, Delay); 4] = [
    ("sync", Delay::Sync(5)),
    ("next-hop", Delay::NextHop(30)),
    ("proxy", Delay::Nodes(0)),
    ("nodes", Delay::Nodes(10)),
];
/// Runs of each of Postfix's settings to choose the better one.
const TRIALS: usize = 3;
/// Runs in a round of `--together`, so that it includes the work that follows a message, such as flushes.
const RUNS_TOGETHER: usize = 6;
/// Maximum difference in foreign load, in processors, at which results can be compared.
const FOREIGN_APART_MAX: f64 = 0.3;
/// The share of Postfix's highest throughput at which latencies are compared.
const OFFERED: f64 = 0.6;

struct Setting {
    name: String,
    load: Load,
    stage: Stage,
    delay: Delay,
}

fn settings() -> Vec<Setting> {
    let mut all = Vec::new();
    let mut add = |name: &str, load, stage, delay| all.push(Setting { name: name.to_owned(), load, stage, delay });
    let plain = |size, connections| Load::plain(size, connections, 0);
    for size in [1024, 10_240, 102_400] {
        for connections in [1, 20, 100, 500] {
            add(&format!("{size}/{connections}"), plain(size, connections), Stage::Direct, Delay::None);
        }
    }
    for connections in [1, 4, 20] {
        add(&format!("5000000/{connections}"), plain(5_000_000, connections), Stage::Direct, Delay::None);
    }

    let single = |starttls| Load { per_connection: 1, starttls, ..plain(10_240, 20) };
    add("single/20", single(false), Stage::Direct, Delay::None);
    add("single-starttls/20", single(true), Stage::Direct, Delay::None);
    add("site/20", single(true), Stage::Site, Delay::None);
    add("site-ecdsa/20", single(true), Stage::EcdsaSite, Delay::None);
    add("site-dkim/20", single(true), Stage::SigningSite, Delay::None);
    let mailing = |has_long_lines| Load { domains: MAILING_DOMAINS, has_long_lines, ..plain(5_000_000, 1) };
    add("mailing/unchanged", mailing(false), Stage::Mailing, Delay::None);
    add("mailing/converted", mailing(true), Stage::Mailing, Delay::None);

    for (name, delay) in DELAYS {
        for (size, connections) in [(10_240, 20), (10_240, 1), (5_000_000, 20), (5_000_000, 1)] {
            add(&format!("{name}/{size}/{connections}"), plain(size, connections), Stage::Direct, delay);
        }
    }
    all
}

async fn run(relay: &Relay, sink: &Sink, load: &Load) -> Result<Run> {
    // Each device opens the same number of connections. Otherwise only some devices would send at the end, which lowers
    // the rate where clients wait.
    let waves = load.messages.div_ceil(load.connections * load.per_connection);
    let per_connection = load.messages.div_ceil(load.connections * waves);
    let load = &Load { per_connection, ..load.clone() };
    let arrivals = sink.expect(load.messages * load.domains);
    let used = || [relay.cpu(), process::cpu_alone(std::process::id()), process::cpu_of_all()];
    let written_before = relay.written();
    let (began, before) = (Instant::now(), used());
    let heard = match tokio::time::timeout(ACCEPTANCE, send(load, relay.smtp)).await {
        Ok(heard) => heard.map_err(|error| Error::other(format!("{}: {error}", relay.name)))?,
        Err(_) => {
            return Err(Error::other(format!("{}: not every message was answered in {ACCEPTANCE:?}", relay.name)));
        }
    };
    let patience = Instant::now();
    while arrivals.distinct() < heard.accepted && patience.elapsed() < ARRIVAL {
        tokio::time::sleep(Duration::from_millis(5)).await;
    }
    let (after, seconds) = (used(), began.elapsed().as_secs_f64());
    let [cpu, generator, all] = [0, 1, 2].map(|place| after[place].saturating_sub(before[place]).as_secs_f64());
    let accepting = heard.ended - heard.began;
    let delivering = arrivals.last().saturating_duration_since(heard.began);
    Ok(Run {
        accepted: heard.accepted as f64 / accepting.as_secs_f64(),
        delivered: arrivals.distinct() as f64 / delivering.as_secs_f64(),
        p50_ms: heard.percentile(0.5).as_secs_f64() * 1e3,
        p99_ms: heard.percentile(0.99).as_secs_f64() * 1e3,
        cpu_ms: cpu * 1e3 / heard.accepted as f64,
        writes: relay.written().saturating_sub(written_before) as f64 / (load.messages * load.size) as f64,
        lost: heard.accepted.saturating_sub(arrivals.distinct()),
        doubled: arrivals.doubled(),
        generator: generator / seconds / std::thread::available_parallelism()?.get() as f64,
        foreign: (all - cpu - generator).max(0.0) / seconds,
    })
}

/// The number of messages for a run of a few seconds, found with two short runs. The first also warms the relay up for
/// this kind of message.
async fn messages_for(relay: &Relay, sink: &Sink, load: &Load) -> Result<usize> {
    if load.domains > 1 {
        return Ok(1);
    }
    let each = load.per_connection.min(PER_CONNECTION_MIN.0).min(PER_CONNECTION_MIN.1 / load.size);
    let least = load.connections * if load.per_connection == 1 { 4 } else { 1 };
    let clamped = |messages: f64| {
        // Every connection sends its full number of messages, and no run fills the disk.
        let bytes_max = 1000 << 20;
        let messages_max = (bytes_max / load.size).max(load.connections);
        (messages as usize).clamp((load.connections * each).min(messages_max), messages_max)
    };
    let mut messages = (least.max(40) * load.per_connection.min(10)).min((100 << 20) / load.size);
    for length in [RUN / 4, RUN] {
        let found = run(relay, sink, &Load { messages, ..load.clone() }).await?;
        messages = clamped(found.delivered.min(found.accepted) * length.as_secs_f64());
    }
    Ok(messages)
}

fn show(name: &str, run: &Run) {
    println!(
        "  {name:<12} {:>7.0} accepted/s {:>7.0} delivered/s  p50 {:>7.2} ms  p99 {:>7.2} ms  cpu {:>7.3} ms  writes {:.2}  \
         lost {}  twice {}  generator {:.0} %  foreign {:.2}",
        run.accepted,
        run.delivered,
        run.p50_ms,
        run.p99_ms,
        run.cpu_ms,
        run.writes,
        run.lost,
        run.doubled,
        run.generator * 100.0,
        run.foreign
    );
}

/// Prints a warning if other processes used more processor time during one side's runs.
fn judge(medians: &[(&str, Run)]) {
    let of_all = || medians.iter().map(|(_, run)| run.foreign);
    let apart = of_all().fold(0.0, f64::max) - of_all().fold(f64::INFINITY, f64::min);
    if apart > FOREIGN_APART_MAX {
        println!("  void: foreign load differs by {apart:.2} processors between the sides");
    }
}

struct Options {
    rounds: usize,
    /// Rounds at the same rate; `None` for as many as the others.
    paced_rounds: Option<usize>,
    only: Vec<String>,
    without: Vec<String>,
    dir: PathBuf,
    beside: Option<PathBuf>,
    is_together: bool,
    settle: Duration,
}

impl Options {
    fn takes(&self, name: &str) -> bool {
        !self.without.iter().any(|without| name.starts_with(without.as_str()))
    }

    fn selects(&self, setting: &Setting) -> bool {
        let matches = |only: &String| *only == setting.name || only.ends_with('/') && setting.name.starts_with(only);
        self.only.is_empty() || self.only.iter().any(matches)
    }

    /// Creates an empty directory for a relay.
    fn fresh(&self, name: &str) -> Result<PathBuf> {
        let dir = self.dir.join(name);
        let _ = std::fs::remove_dir_all(&dir);
        std::fs::create_dir_all(&dir)?;
        Ok(dir)
    }
}

fn options() -> Result<Options> {
    let dir = std::env::temp_dir().join("posthouse-bench");
    let mut found = Options {
        rounds: 5,
        paced_rounds: None,
        only: Vec::new(),
        without: Vec::new(),
        dir,
        beside: None,
        is_together: false,
        settle: SETTLE,
    };
    let mut words = std::env::args().skip(1);
    while let Some(word) = words.next() {
        let mut value = || words.next().ok_or_else(|| Error::other(format!("{word} needs a value")));
        match word.as_str() {
            // Added by cargo.
            "--bench" => {}
            "--rounds" => found.rounds = value()?.parse().map_err(Error::other)?,
            "--paced-rounds" => found.paced_rounds = Some(value()?.parse().map_err(Error::other)?),
            "--only" => found.only.push(value()?),
            "--without" => found.without.push(value()?),
            "--keep" => found.dir = value()?.into(),
            "--beside" => found.beside = Some(value()?.into()),
            "--together" => found.is_together = true,
            "--settle" => found.settle = Duration::from_secs(value()?.parse().map_err(Error::other)?),
            _ => return Err(Error::other(format!("{word} is none of:{OPTIONS}"))),
        }
    }
    Ok(found)
}

/// The relays that run, and what they send to.
struct Site {
    stage: Stage,
    delay: Delay,
    relays: Vec<Relay>,
    sink: Sink,
    /// The way to the sink.
    next_hop: SocketAddr,
    waits: Waits,
}

/// Starts all relays except the bare loop, and waits until they have settled.
async fn start(options: &Options, &Setting { stage, delay, .. }: &Setting) -> Result<Site> {
    let sink = Sink::start(stage).await?;
    let waits = Waits::new(delay);
    let next_hop = waits.next_hop(sink.address)?;
    let mut relays = Vec::new();
    let builds =
        [("single", "copied", Some(binary("posthouse"))), ("single-other", "copied-other", options.beside.clone())];
    for (one, two, program) in builds {
        let Some(program) = program else { continue };
        if options.takes(one) && stage == Stage::Direct {
            relays.push(single(one, &program, &options.fresh(one)?, next_hop, &waits)?);
        }
        if options.takes(two) {
            relays.push(copied(two, &program, &options.fresh(two)?, next_hop, stage, &waits)?);
        }
    }
    for (number, variant) in postfix::variants(stage).iter().enumerate().filter(|_| options.takes("postfix")) {
        relays.push(postfix::start(&options.fresh(&format!("postfix{number}"))?, next_hop, stage, &waits, variant)?);
    }
    tokio::time::sleep(options.settle).await;
    Ok(Site { stage, delay, relays, sink, next_hop, waits })
}

/// Compares Postfix's variants by delivered messages, and keeps only the best.
async fn keep_best_postfix(sink: &Sink, load: &Load, sides: &mut Vec<(&Relay, usize, Vec<Run>)>) -> Result<()> {
    let mut variants: Vec<_> = sides.extract_if(.., |(relay, ..)| relay.name == "postfix").collect();
    if variants.len() < 2 {
        sides.append(&mut variants);
        return Ok(());
    }
    for _ in 0..TRIALS {
        for (relay, messages, runs) in &mut variants {
            runs.push(run(relay, sink, &Load { messages: *messages, ..load.clone() }).await?);
        }
    }
    for (relay, _, runs) in &variants {
        println!("  Postfix with {}: {:.0} delivered/s", relay.variant, median(runs).delivered);
    }
    let best =
        variants.into_iter().max_by(|one, other| median(&one.2).delivered.total_cmp(&median(&other.2).delivered));
    sides.extend(best.map(|(relay, messages, _)| (relay, messages, Vec::new())));
    Ok(())
}

/// Prints each relay's results, and its ratios to the others that it is compared with.
fn compare(sides: &[(&Relay, usize, Vec<Run>)]) {
    let medians: Vec<(&str, Run)> = sides.iter().map(|(relay, _, runs)| (relay.name, median(runs))).collect();
    medians.iter().for_each(|(name, run)| show(name, run));
    let with_postfix = medians.iter().map(|(name, _)| (*name, "postfix")).filter(|(name, peer)| name != peer);
    let others = [
        ("copied", "single"),
        ("copied", "loop-copied"),
        ("copied", "copied-other"),
        ("single", "loop"),
        ("single", "single-other"),
    ];
    let find = |name: &str| medians.iter().find(|(found, _)| *found == name).map(|(_, run)| run);
    for (name, peer_name) in with_postfix.chain(others) {
        let (Some(one), Some(peer)) = (find(name), find(peer_name)) else { continue };
        println!(
            "  {name} beside {peer_name}: delivered {:.2} x, cpu 1/{:.2}, p50 1/{:.2}, p99 1/{:.2}",
            one.delivered / peer.delivered,
            peer.cpu_ms / one.cpu_ms,
            peer.p50_ms / one.p50_ms,
            peer.p99_ms / one.p99_ms
        );
    }
    judge(&medians);
}

/// Prints the rate that the waits allow, and the share of it that two copies reach.
fn compare_with_limit(sides: &[(&Relay, usize, Vec<Run>)], limit: f64) {
    print!("  the waits allow {limit:.0}/s");
    for (relay, _, runs) in sides {
        let delivered = median(runs).delivered;
        match relay.name {
            "postfix" => print!("; {:.2} x postfix", limit / delivered),
            name if name.starts_with("copied") => print!("; {name} reaches {:.0} %", delivered / limit * 100.0),
            _ => {}
        }
    }
    println!();
}

async fn measure(options: &Options, site: &Site, setting: &Setting) -> Result<()> {
    let Site { relays, sink, next_hop, waits, .. } = site;
    println!("{}", setting.name);
    // The bare loop is restarted for each setting, because its log only grows; it needs no time to settle.
    let mut bare_loops = Vec::new();
    for (name, has_copy) in [("loop", false), ("loop-copied", true)] {
        let applies = match setting.stage {
            Stage::Direct => !setting.load.starttls,
            Stage::Site | Stage::EcdsaSite => has_copy,
            Stage::SigningSite | Stage::Mailing => false,
        };
        if options.takes(name) && applies {
            bare_loops.push(reference(&options.fresh(name)?, *next_hop, has_copy, setting.stage, waits)?);
        }
    }
    let mut sides: Vec<(&Relay, usize, Vec<Run>)> =
        relays.iter().chain(&bare_loops).map(|relay| (relay, 0, Vec::new())).collect();
    for (relay, messages, _) in &mut sides {
        *messages = messages_for(relay, sink, &setting.load).await?;
    }
    keep_best_postfix(sink, &setting.load, &mut sides).await?;
    for round in 0..options.rounds {
        let count = sides.len();
        for place in 0..count {
            let (relay, messages, runs) = &mut sides[(place + round) % count];
            let load = Load { messages: *messages, ..setting.load.clone() };
            runs.push(run(relay, sink, &load).await?);
        }
    }
    compare(&sides);
    if let Some(limit) = setting.delay.limit(setting.load.connections) {
        compare_with_limit(&sides, limit);
    }
    if options.paced_rounds == Some(0) || setting.stage == Stage::Mailing {
        return Ok(());
    }
    let peer = sides.iter().find(|(relay, ..)| relay.name == "postfix").map(|(.., runs)| median(runs));
    if let Some(peer) = peer {
        let rate = OFFERED * peer.delivered.min(peer.accepted);
        at_the_same_rate(options, sink, &setting.load, &mut sides, rate).await?;
    }
    Ok(())
}

/// Measures latencies at the same rate for all, below Postfix's highest throughput: at full load, latencies show no
/// more than the throughput does. The bare loop shows the latency of the disk and the network.
async fn at_the_same_rate(
    options: &Options,
    sink: &Sink,
    load: &Load,
    sides: &mut Vec<(&Relay, usize, Vec<Run>)>,
    rate: f64,
) -> Result<()> {
    let messages = ((rate * RUN.as_secs_f64()) as usize).max(load.connections);
    let load = Load { messages, rate: Some(rate), ..load.clone() };
    sides.retain(|(relay, ..)| !relay.name.ends_with("other"));
    sides.iter_mut().for_each(|(.., runs)| runs.clear());
    for round in 0..options.paced_rounds.unwrap_or(options.rounds) {
        let count = sides.len();
        for place in 0..count {
            let (relay, _, runs) = &mut sides[(place + round) % count];
            runs.push(run(relay, sink, &load).await?);
        }
    }
    println!("  {rate:.0} messages/s offered to each, {:.0} % of Postfix's best:", OFFERED * 100.0);
    compare(sides);
    Ok(())
}

/// Compares the processor time of two builds with two copies. The speed of a virtual machine changes by a tenth from run
/// to run, so both builds get the same messages at the same time. Each round has new clusters.
async fn measure_together(options: &Options, setting: &Setting) -> Result<()> {
    let other = options.beside.clone().filter(|_| options.rounds > 1);
    let other = other.ok_or_else(|| Error::other("--together needs --beside FILE, and at least two rounds"))?;
    let (mut builds, mut ratios) = ([("copied", binary("posthouse")), ("copied-other", other)], Vec::new());
    println!("{}", setting.name);
    let waits = Waits::new(setting.delay);
    for _ in 0..options.rounds {
        let start = async |(name, program): &(&'static str, PathBuf)| {
            let sink = Sink::start(setting.stage).await?;
            let next_hop = waits.next_hop(sink.address)?;
            copied(name, program, &options.fresh(name)?, next_hop, setting.stage, &waits).map(|relay| (relay, sink))
        };
        let ((first, first_sink), (second, second_sink)) = (start(&builds[0]).await?, start(&builds[1]).await?);
        tokio::time::sleep(options.settle).await;
        let (messages, _) = tokio::try_join!(
            messages_for(&first, &first_sink, &setting.load),
            messages_for(&second, &second_sink, &setting.load)
        )?;
        let (load, mut cpu_ms) = (Load { messages, ..setting.load.clone() }, [0.0; 2]);
        let before = [first.cpu(), second.cpu()];
        for _ in 0..RUNS_TOGETHER {
            let runs = tokio::try_join!(run(&first, &first_sink, &load), run(&second, &second_sink, &load))?;
            if runs.0.lost + runs.1.lost > 0 {
                return Err(Error::other("not every message has arrived"));
            }
        }
        for (relay, before) in [&first, &second].into_iter().zip(before) {
            cpu_ms[usize::from(relay.name != "copied")] =
                relay.cpu().saturating_sub(before).as_secs_f64() * 1e3 / (messages * RUNS_TOGETHER) as f64;
        }
        println!("  cpu: copied {:.4} ms, copied-other {:.4} ms", cpu_ms[0], cpu_ms[1]);
        ratios.push(cpu_ms[0] / cpu_ms[1]);
        builds.reverse();
    }
    let (mean, error) = mean_and_error(&ratios);
    println!("  copied beside copied-other: cpu {mean:.3} x, standard error {error:.3}");
    Ok(())
}

fn main() -> Result<ExitCode> {
    let runtime = tokio::runtime::Builder::new_multi_thread().worker_threads(2).enable_all().build()?;
    let words: Vec<String> = std::env::args().skip(1).collect();
    let address = |word: &String| word.parse::<SocketAddr>().map_err(Error::other);
    match &words[..] {
        [role, listen, log, to, copy @ ..] if role == "--loop" || role == "--site-loop" => {
            let copy = copy.first().map(address).transpose()?;
            runtime.block_on(bare::serve(
                address(listen)?,
                address(to)?,
                Path::new(log),
                copy,
                role == "--site-loop",
            ))?;
        }
        [role, listen, log] if role == "--copy" => bare::keep_copies(address(listen)?, Path::new(log))?,
        _ => return runtime.block_on(measure_all(&options()?)),
    }
    Ok(ExitCode::SUCCESS)
}

async fn measure_all(options: &Options) -> Result<ExitCode> {
    let mut started: Option<Site> = None;
    let mut code = ExitCode::SUCCESS;
    let selected: Vec<Setting> = settings().into_iter().filter(|setting| options.selects(setting)).collect();
    if selected.is_empty() {
        return Err(Error::other(format!("no setting has this name:{OPTIONS}")));
    }
    for setting in selected {
        if options.is_together {
            measure_together(options, &setting).await?;
            continue;
        }
        let kept = started.take().filter(|site| site.stage == setting.stage && site.delay == setting.delay);
        let site = match kept {
            Some(site) => site,
            None => start(options, &setting).await?,
        };
        match measure(options, &site, &setting).await {
            Ok(()) => started = Some(site),
            // Stop all relays: one may have failed, or still have messages that would count for the next setting.
            Err(error) => {
                println!("  failed: {error}");
                code = ExitCode::FAILURE;
            }
        }
    }
    Ok(code)
}
