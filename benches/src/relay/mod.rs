//! Measures messages through a relay. The generator and the sink are in this process. The relay is a separate one, and
//! its processor time is read from `/proc`. References: Postfix, and a bare log-and-forward loop with the same
//! durability, which is the upper limit.

mod distance;
pub mod generator;
pub mod nodes;
pub mod postfix;
pub mod process;
pub mod reference;
pub mod relays;
pub mod sink;
pub mod waits;
mod wire;

/// What stands between a device and the next hop.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Stage {
    /// The relay alone.
    Direct,
    /// A proxy before the relay, and STARTTLS to the next hop.
    Site,
    /// A site whose certificate has an ECDSA key instead of RSA.
    EcdsaSite,
    /// A site whose relay signs with DKIM.
    SigningSite,
    /// A signing site at which each of [`MAILING_DOMAINS`] is a destination of its own, as by MX.
    Mailing,
}

impl Stage {
    /// Whether its relay signs with DKIM.
    #[must_use]
    pub fn signs(self) -> bool {
        matches!(self, Self::SigningSite | Self::Mailing)
    }
}

/// Recipients of a mailing, each in another domain. A connector allows no more by default.
pub const MAILING_DOMAINS: usize = 200;

/// The results of one run.
#[derive(Clone, Debug)]
pub struct Run {
    /// Messages answered `250` per second.
    pub accepted: f64,
    /// Messages at the sink per second, from the first command to the last arrival.
    pub delivered: f64,
    /// Median time from `MAIL` to the last `250`, in milliseconds.
    pub p50_ms: f64,
    /// 99th percentile of that time, in milliseconds.
    pub p99_ms: f64,
    /// Processor time of the relay's processes per message, in milliseconds.
    pub cpu_ms: f64,
    /// How many times the relay's processes together wrote each byte to the disk.
    pub writes: f64,
    /// Messages with a `250` that did not arrive.
    pub lost: u64,
    /// Messages that arrived twice.
    pub doubled: u64,
    /// The share of all processors that the generator and the sink used.
    pub generator: f64,
    /// Average number of processors used by other processes than the relay and this one.
    pub foreign: f64,
}

/// The median of each result over several runs; losses are added.
#[must_use]
pub fn median(runs: &[Run]) -> Run {
    let of = |figure: fn(&Run) -> f64| {
        let mut all: Vec<f64> = runs.iter().map(figure).collect();
        all.sort_by(f64::total_cmp);
        all.get(all.len() / 2).copied().unwrap_or(f64::NAN)
    };
    Run {
        accepted: of(|run| run.accepted),
        delivered: of(|run| run.delivered),
        p50_ms: of(|run| run.p50_ms),
        p99_ms: of(|run| run.p99_ms),
        cpu_ms: of(|run| run.cpu_ms),
        writes: of(|run| run.writes),
        lost: runs.iter().map(|run| run.lost).sum(),
        doubled: runs.iter().map(|run| run.doubled).sum(),
        generator: of(|run| run.generator),
        foreign: of(|run| run.foreign),
    }
}

/// The mean of at least two values, and its standard error.
#[must_use]
pub fn mean_and_error(values: &[f64]) -> (f64, f64) {
    let count = values.len() as f64;
    let mean = values.iter().sum::<f64>() / count;
    let variance = values.iter().map(|value| (value - mean).powi(2)).sum::<f64>() / (count - 1.0);
    (mean, (variance / count).sqrt())
}
