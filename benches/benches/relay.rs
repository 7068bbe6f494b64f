//! Compares one node with Postfix and with a bare log-and-forward loop, on the same disk and with the same durability,
//! in alternating runs: `cargo build --release && cargo bench -p posthouse-benches --bench relay`, as root, with
//! Debian's package postfix. Options after `--`: `--rounds 5 --only 10240/20` selects rounds and settings, and `--keep
//! DIR` the disk. `--beside FILE` also measures another build of `posthouse`, to show the effect of a change, which two
//! separate runs cannot. `--copies` also measures a node whose messages are copied to a second one. `--settle SECONDS`
//! is the time that the relays, which are started once, run before they are measured; by then a node has preallocated
//! its logs. `--paced-rounds N` makes more runs at the same rate than others, because one pause of the disk determines
//! a run's p99. Postfix is measured with the better of two settings, found by a few runs each time. `foreign` is the
//! number of processors used by other processes. After a failure the relays are restarted for the remaining
//! measurements.

use std::io::{Error, Result};
use std::path::{Path, PathBuf};
use std::process::ExitCode;
use std::sync::Arc;
use std::time::{Duration, Instant};

use posthouse_benches::relay::generator::{Load, send};
use posthouse_benches::relay::relays::{Relay, copied, postfix, posthouse, reference};
use posthouse_benches::relay::sink::Sink;
use posthouse_benches::relay::{Run, median, process, reference as bare};
use posthouse_tests::binary;
use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::pki_types::{CertificateDer, ServerName, UnixTime};
use rustls::{ClientConfig, DigitallySignedStruct, SignatureScheme};
use tokio_rustls::TlsConnector;

/// Messages that have not arrived by then are lost.
const ARRIVAL: Duration = Duration::from_secs(120);
/// Running time of the relays before measurements, so that the cost of a start does not count.
const SETTLE: Duration = Duration::from_secs(75);
/// A relay that has not accepted all messages by then has failed.
const ACCEPTANCE: Duration = Duration::from_secs(300);
/// Approximate length of a run.
const RUN: Duration = Duration::from_secs(4);
/// Runs of each of Postfix's settings to choose the better one.
const TRIALS: usize = 3;
/// Maximum difference in foreign load, in processors, at which results can be compared.
const FOREIGN_APART_MAX: f64 = 0.3;
/// The share of Postfix's highest throughput at which latencies are compared.
const OFFERED: f64 = 0.6;

struct Setting {
    name: String,
    load: Load,
}

fn settings() -> Vec<Setting> {
    let mut all = Vec::new();
    let load = |size, connections, per_connection, starttls| Load {
        connections,
        messages: 0,
        per_connection,
        size,
        starttls,
        rate: None,
    };
    for size in [1024, 10_240, 102_400] {
        for connections in [1, 20, 100, 500] {
            let load = load(size, connections, 100, false);
            all.push(Setting { name: format!("{size}/{connections}"), load });
        }
    }
    all.push(Setting { name: "single/20".to_owned(), load: load(10_240, 20, 1, false) });
    all.push(Setting { name: "single-starttls/20".to_owned(), load: load(10_240, 20, 1, true) });
    all
}

/// Accepts every certificate. They are made for the run, and their verification is not measured.
#[derive(Debug)]
struct Anybody(Arc<rustls::crypto::CryptoProvider>);

impl ServerCertVerifier for Anybody {
    fn verify_server_cert(
        &self,
        _: &CertificateDer<'_>,
        _: &[CertificateDer<'_>],
        _: &ServerName<'_>,
        _: &[u8],
        _: UnixTime,
    ) -> std::result::Result<ServerCertVerified, rustls::Error> {
        Ok(ServerCertVerified::assertion())
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        cert: &CertificateDer<'_>,
        dss: &DigitallySignedStruct,
    ) -> std::result::Result<HandshakeSignatureValid, rustls::Error> {
        rustls::crypto::verify_tls12_signature(message, cert, dss, &self.0.signature_verification_algorithms)
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        cert: &CertificateDer<'_>,
        dss: &DigitallySignedStruct,
    ) -> std::result::Result<HandshakeSignatureValid, rustls::Error> {
        rustls::crypto::verify_tls13_signature(message, cert, dss, &self.0.signature_verification_algorithms)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.0.signature_verification_algorithms.supported_schemes()
    }
}

fn tls() -> Result<TlsConnector> {
    let provider = Arc::new(rustls::crypto::aws_lc_rs::default_provider());
    let config = ClientConfig::builder_with_provider(Arc::clone(&provider))
        .with_safe_default_protocol_versions()
        .map_err(Error::other)?
        .dangerous()
        .with_custom_certificate_verifier(Arc::new(Anybody(provider)))
        .with_no_client_auth();
    Ok(TlsConnector::from(Arc::new(config)))
}

async fn run(relay: &Relay, sink: &Sink, load: &Load, tls: &TlsConnector) -> Result<Run> {
    // Each device sends the same number of messages: with few in total, some would otherwise send none, and others many
    // at the end.
    let per_connection = load.per_connection.min(load.messages.div_ceil(load.connections));
    let load = &Load { per_connection, ..load.clone() };
    let arrivals = sink.expect(load.messages);
    let foreign = || {
        let partner = relay.partner().map_or(Duration::ZERO, process::cpu);
        let own = process::cpu(relay.pid) + partner + process::cpu_alone(std::process::id());
        process::cpu_of_all().saturating_sub(own)
    };
    let (began, others) = (Instant::now(), foreign());
    let used = || process::cpu(relay.pid) + relay.partner().map_or(Duration::ZERO, process::cpu);
    let before = used();
    let heard = match tokio::time::timeout(ACCEPTANCE, send(load, relay.smtp, tls)).await {
        Ok(heard) => heard.map_err(|error| Error::other(format!("{}: {error}", relay.name)))?,
        Err(_) => {
            return Err(Error::other(format!("{}: not every message was answered in {ACCEPTANCE:?}", relay.name)));
        }
    };
    let patience = Instant::now();
    while arrivals.distinct() < heard.accepted && patience.elapsed() < ARRIVAL {
        tokio::time::sleep(Duration::from_millis(5)).await;
    }
    let cpu = used().saturating_sub(before);
    let others = foreign().saturating_sub(others).as_secs_f64() / began.elapsed().as_secs_f64();
    let accepting = heard.ended - heard.began;
    let delivering = arrivals.last().saturating_duration_since(heard.began);
    Ok(Run {
        accepted: heard.accepted as f64 / accepting.as_secs_f64(),
        delivered: arrivals.distinct() as f64 / delivering.as_secs_f64(),
        p50_ms: heard.percentile(0.5).as_secs_f64() * 1e3,
        p99_ms: heard.percentile(0.99).as_secs_f64() * 1e3,
        cpu_ms: cpu.as_secs_f64() * 1e3 / heard.accepted as f64,
        lost: heard.accepted.saturating_sub(arrivals.distinct()),
        doubled: arrivals.doubled(),
        foreign: others,
    })
}

/// The number of messages for a run of a few seconds, found with two short runs. The first also warms the relay up for
/// this kind of message.
async fn messages_for(relay: &Relay, sink: &Sink, load: &Load, tls: &TlsConnector) -> Result<usize> {
    let least = load.connections * if load.per_connection == 1 { 4 } else { 1 };
    let clamped = |messages: f64| {
        // Every connection sends its full number of messages, and no run fills the disk.
        let bytes_max = 600 << 20;
        let messages_max = (bytes_max / load.size).max(load.connections);
        (messages as usize).clamp((load.connections * load.per_connection.min(20)).min(messages_max), messages_max)
    };
    let mut messages = least.max(40) * load.per_connection.min(10);
    for length in [RUN / 4, RUN] {
        let found = run(relay, sink, &Load { messages, ..load.clone() }, tls).await?;
        messages = clamped(found.delivered.min(found.accepted) * length.as_secs_f64());
    }
    Ok(messages)
}

fn show(name: &str, run: &Run) {
    println!(
        "  {name:<10} {:>9.0} accepted/s {:>9.0} delivered/s   p50 {:>8.2} ms  p99 {:>8.2} ms  cpu {:>7.3} ms  lost {}  twice {}  \
         foreign {:.2}",
        run.accepted, run.delivered, run.p50_ms, run.p99_ms, run.cpu_ms, run.lost, run.doubled, run.foreign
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
    /// Also measures a node whose messages are copied to a second one.
    copies: bool,
    settle: Duration,
}

impl Options {
    fn takes(&self, name: &str) -> bool {
        !self.without.iter().any(|without| name.starts_with(without.as_str()))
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
        copies: false,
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
            "--copies" => found.copies = true,
            "--beside" => found.beside = Some(value()?.into()),
            "--settle" => found.settle = Duration::from_secs(value()?.parse().map_err(Error::other)?),
            _ => {
                let known = "--rounds N, --paced-rounds N, --only SETTING, --without PEER, --keep DIR, --beside FILE, \
                             --copies, --settle SECONDS";
                return Err(Error::other(format!("{word}: {known}")));
            }
        }
    }
    Ok(found)
}

/// Starts all relays except the bare loop, and waits until they have settled.
async fn start(options: &Options, sink: &Sink) -> Result<Vec<Relay>> {
    let mut relays = Vec::new();
    if options.takes("posthouse") {
        relays.push(posthouse("posthouse", &binary("posthouse"), &options.fresh("posthouse")?, sink.address)?);
    }
    if let Some(program) = &options.beside
        && options.takes("other")
    {
        relays.push(posthouse("other", program, &options.fresh("other")?, sink.address)?);
    }
    if options.copies {
        relays.push(copied("copied", &binary("posthouse"), &options.fresh("copied")?, sink.address)?);
        if let Some(program) = &options.beside {
            relays.push(copied("other-copied", program, &options.fresh("other-copied")?, sink.address)?);
        }
    }
    // The second has the default setting, which slows clients that send faster than messages leave.
    for (name, in_flow_delay) in [("postfix", 0), ("postfix-slowed", 1)] {
        if options.takes(name) {
            relays.push(postfix(&options.fresh(name)?, sink.address, 50, in_flow_delay)?);
        }
    }
    tokio::time::sleep(options.settle).await;
    Ok(relays)
}

/// Compares Postfix's two settings by delivered messages, and removes the slower one. Returns a description of the
/// result.
async fn better_postfix(
    sink: &Sink,
    load: &Load,
    tls: &TlsConnector,
    sides: &mut Vec<(&Relay, usize, Vec<Run>)>,
) -> Result<Option<String>> {
    for _ in 0..TRIALS {
        for (relay, messages, runs) in sides.iter_mut().filter(|(relay, ..)| relay.name == "postfix") {
            let load = Load { messages: *messages, ..load.clone() };
            runs.push(run(relay, sink, &load, tls).await?);
        }
    }
    let mut found = Vec::new();
    for (place, (relay, _, runs)) in sides.iter_mut().enumerate() {
        if relay.name == "postfix" {
            found.push((place, median(runs).delivered));
            runs.clear();
        }
    }
    let [(first, at_once), (second, slowed)] = found[..] else { return Ok(None) };
    let (worse, seconds) = if slowed > at_once { (first, 1) } else { (second, 0) };
    sides.remove(worse);
    Ok(Some(format!(
        "  Postfix with in_flow_delay = {seconds}s, the better one: {at_once:.0} delivered/s with 0s, {slowed:.0} with 1s"
    )))
}

async fn measure(
    options: &Options,
    sink: &Sink,
    setting: &Setting,
    tls: &TlsConnector,
    relays: &[Relay],
) -> Result<()> {
    println!("{}", setting.name);
    // The bare loop is restarted for each setting, because its log only grows; it needs no time to settle.
    let bare_loop = if options.takes("reference") && !setting.load.starttls {
        Some(reference(&options.fresh("reference")?, sink.address)?)
    } else {
        None
    };
    let mut sides: Vec<(&Relay, usize, Vec<Run>)> =
        relays.iter().chain(&bare_loop).map(|relay| (relay, 0, Vec::new())).collect();
    for (relay, messages, _) in &mut sides {
        *messages = messages_for(relay, sink, &setting.load, tls).await?;
    }
    let chosen = better_postfix(sink, &setting.load, tls, &mut sides).await?;
    for round in 0..options.rounds {
        let count = sides.len();
        for place in 0..count {
            let (relay, messages, runs) = &mut sides[(place + round) % count];
            let load = Load { messages: *messages, ..setting.load.clone() };
            runs.push(run(relay, sink, &load, tls).await?);
        }
    }
    let medians: Vec<(&str, Run)> = sides.iter().map(|(relay, _, runs)| (relay.name, median(runs))).collect();
    medians.iter().for_each(|(name, run)| show(name, run));
    let find = |name: &str| medians.iter().find(|(found, _)| *found == name).map(|(_, run)| run);
    for (ours, other, words) in [("posthouse", "other", ""), ("copied", "other-copied", ", with two copies")] {
        let (Some(ours), Some(other)) = (find(ours), find(other)) else { continue };
        println!(
            "  beside the other build{words}: delivered {:.2} x, cpu {:.2} x, p50 {:.2} x, p99 {:.2} x",
            ours.delivered / other.delivered,
            ours.cpu_ms / other.cpu_ms,
            ours.p50_ms / other.p50_ms,
            ours.p99_ms / other.p99_ms
        );
    }
    if let (Some(one), Some(two)) = (find("posthouse"), find("copied")) {
        println!(
            "  with two copies, beside one: delivered {:.2} x, cpu of both nodes {:.2} x, p50 {:.2} x, p99 {:.2} x",
            two.delivered / one.delivered,
            two.cpu_ms / one.cpu_ms,
            two.p50_ms / one.p50_ms,
            two.p99_ms / one.p99_ms
        );
    }
    // The bare loop shows the limit set by the disk, the network and the machine.
    for (name, words) in [("posthouse", ""), ("copied", " with two copies"), ("reference", " the bare loop has")] {
        if let (Some(one), Some(peer)) = (find(name), find("postfix")) {
            println!(
                "  beside Postfix{words}: delivered {:.1} x, accepted {:.1} x, cpu 1/{:.1}, p50 1/{:.1}, p99 1/{:.1}",
                one.delivered / peer.delivered,
                one.accepted / peer.accepted,
                peer.cpu_ms / one.cpu_ms,
                peer.p50_ms / one.p50_ms,
                peer.p99_ms / one.p99_ms
            );
        }
    }
    if let (Some(ours), Some(bare)) = (find("posthouse"), find("reference")) {
        println!(
            "  beside the bare loop: delivered {:.2} x, cpu {:.2} x",
            ours.delivered / bare.delivered,
            ours.cpu_ms / bare.cpu_ms
        );
    }
    chosen.iter().for_each(|words| println!("{words}"));
    judge(&medians);
    if let Some(peer) = find("postfix") {
        let rate = OFFERED * peer.delivered.min(peer.accepted);
        at_the_same_rate(options, sink, &setting.load, tls, &mut sides, rate).await?;
    }
    Ok(())
}

/// Measures latencies at the same rate for all, below Postfix's highest throughput: at full load, latencies show no
/// more than the throughput does. The bare loop shows the latency of the disk and the network.
async fn at_the_same_rate(
    options: &Options,
    sink: &Sink,
    load: &Load,
    tls: &TlsConnector,
    sides: &mut Vec<(&Relay, usize, Vec<Run>)>,
    rate: f64,
) -> Result<()> {
    let messages = ((rate * RUN.as_secs_f64()) as usize).max(load.connections);
    let load = Load { messages, rate: Some(rate), ..load.clone() };
    sides.retain(|(relay, ..)| !relay.name.starts_with("other"));
    sides.iter_mut().for_each(|(.., runs)| runs.clear());
    for round in 0..options.paced_rounds.unwrap_or(options.rounds) {
        let count = sides.len();
        for place in 0..count {
            let (relay, _, runs) = &mut sides[(place + round) % count];
            runs.push(run(relay, sink, &load, tls).await?);
        }
    }
    println!("  {rate:.0} messages/s offered to each, {:.0} % of Postfix's best:", OFFERED * 100.0);
    let medians: Vec<(&str, Run)> = sides.iter().map(|(relay, _, runs)| (relay.name, median(runs))).collect();
    medians.iter().for_each(|(name, run)| show(name, run));
    let find = |name: &str| medians.iter().find(|(found, _)| *found == name).map(|(_, run)| run);
    for (name, words) in [("posthouse", ""), ("reference", " the bare loop has")] {
        if let (Some(one), Some(peer)) = (find(name), find("postfix")) {
            let (p50, p99) = (peer.p50_ms / one.p50_ms, peer.p99_ms / one.p99_ms);
            println!("  beside Postfix{words}: p50 1/{p50:.1}, p99 1/{p99:.1}");
        }
    }
    judge(&medians);
    Ok(())
}

fn main() -> Result<ExitCode> {
    let runtime = tokio::runtime::Builder::new_multi_thread().worker_threads(2).enable_all().build()?;
    let mut words = std::env::args().skip(1);
    if words.next().as_deref() == Some("--reference") {
        let address =
            |word: Option<String>| word.unwrap_or_default().parse::<std::net::SocketAddr>().map_err(Error::other);
        let (listen, to) = (address(words.next())?, address(words.next())?);
        let log = words.next().unwrap_or_default();
        return runtime.block_on(bare::serve(listen, to, Path::new(&log))).map(|()| ExitCode::SUCCESS);
    }
    let options = options()?;
    let tls = tls()?;
    runtime.block_on(async {
        let sink = Sink::start().await?;
        let mut started: Option<Vec<Relay>> = None;
        let mut code = ExitCode::SUCCESS;
        for setting in settings() {
            if !options.only.is_empty() && !options.only.contains(&setting.name) {
                continue;
            }
            let relays = match started.take() {
                Some(relays) => relays,
                None => start(&options, &sink).await?,
            };
            match measure(&options, &sink, &setting, &tls, &relays).await {
                Ok(()) => started = Some(relays),
                // Stop all relays: one may have failed, or still have messages that would count for the next setting.
                Err(error) => {
                    println!("  failed: {error}");
                    code = ExitCode::FAILURE;
                }
            }
        }
        Ok(code)
    })
}
