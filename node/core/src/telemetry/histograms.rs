//! Histograms for code that handles thousands of messages a second. Those of the exporter keep each value until the
//! next upkeep, and allocate memory for them; these only add to counters. All other metrics stay with the exporter.

use std::collections::BTreeMap;
use std::fmt::Write as _;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use metrics::{Counter, Gauge, Histogram, HistogramFn, Key, KeyName, Metadata, Recorder, SharedString, Unit};

/// Buckets in seconds, from a synced write on a virtual disk to a failing disk.
const SECONDS_BUCKETS: &[f64] = &[0.0005, 0.001, 0.0025, 0.005, 0.01, 0.025, 0.05, 0.1, 0.25, 0.5, 1.0, 5.0];

/// Buckets of the queue in seconds, from the next rack to a next hop that was down for a night.
const QUEUE_BUCKETS: &[f64] =
    &[0.005, 0.01, 0.025, 0.05, 0.1, 0.25, 0.5, 1.0, 5.0, 30.0, 300.0, 1800.0, 14_400.0, 86_400.0];

/// The process's histograms by name.
static FAMILIES: Mutex<BTreeMap<String, Family>> = Mutex::new(BTreeMap::new());

/// The histograms of one name, by their labels as they are written.
#[derive(Default)]
struct Family {
    help: SharedString,
    series: BTreeMap<String, Arc<Buckets>>,
}

/// Makes histograms, and leaves other metrics to the recorder inside.
pub(super) struct WithHistograms<R>(pub(super) R);

impl<R: Recorder> Recorder for WithHistograms<R> {
    fn describe_counter(&self, name: KeyName, unit: Option<Unit>, help: SharedString) {
        self.0.describe_counter(name, unit, help);
    }

    fn describe_gauge(&self, name: KeyName, unit: Option<Unit>, help: SharedString) {
        self.0.describe_gauge(name, unit, help);
    }

    fn describe_histogram(&self, name: KeyName, _: Option<Unit>, help: SharedString) {
        families().entry(name.as_str().to_owned()).or_default().help = help;
    }

    fn register_counter(&self, key: &Key, metadata: &Metadata<'_>) -> Counter {
        self.0.register_counter(key, metadata)
    }

    fn register_gauge(&self, key: &Key, metadata: &Metadata<'_>) -> Gauge {
        self.0.register_gauge(key, metadata)
    }

    fn register_histogram(&self, key: &Key, _: &Metadata<'_>) -> Histogram {
        // Labels are words of the program: nothing in them needs an escape.
        let labels: Vec<String> = key.labels().map(|label| format!("{}=\"{}\"", label.key(), label.value())).collect();
        let bounds = if key.name().starts_with("posthouse_queue_") { QUEUE_BUCKETS } else { SECONDS_BUCKETS };
        let mut families = families();
        let series = &mut families.entry(key.name().to_owned()).or_default().series;
        let buckets = series.entry(labels.join(",")).or_insert_with(|| Arc::new(Buckets::new(bounds)));
        Histogram::from(Arc::clone(buckets))
    }
}

fn families() -> MutexGuard<'static, BTreeMap<String, Family>> {
    FAMILIES.lock().unwrap_or_else(PoisonError::into_inner)
}

/// All histograms in Prometheus' text format.
pub(super) fn render() -> String {
    let mut text = String::new();
    for (name, Family { help, series }) in families().iter().filter(|(_, family)| !family.series.is_empty()) {
        let _ = writeln!(text, "# HELP {name} {help}\n# TYPE {name} histogram");
        for (labels, buckets) in series {
            buckets.render(&mut text, name, labels);
        }
        text.push('\n');
    }
    text
}

struct Buckets {
    /// The largest value of each bucket. One more bucket has the rest.
    bounds: &'static [f64],
    counts: Box<[AtomicU64]>,
    /// The bits of a floating point number.
    sum: AtomicU64,
}

impl Buckets {
    fn new(bounds: &'static [f64]) -> Self {
        Self { bounds, counts: (0..=bounds.len()).map(|_| AtomicU64::new(0)).collect(), sum: AtomicU64::new(0) }
    }

    fn render(&self, text: &mut String, name: &str, labels: &str) {
        let comma = if labels.is_empty() { "" } else { "," };
        let bounds = self.bounds.iter().map(f64::to_string).chain(["+Inf".to_owned()]);
        let mut total = 0;
        for (bound, count) in bounds.zip(&self.counts) {
            total += count.load(Ordering::Relaxed);
            let _ = writeln!(text, "{name}_bucket{{{labels}{comma}le=\"{bound}\"}} {total}");
        }
        let labels = if labels.is_empty() { String::new() } else { format!("{{{labels}}}") };
        let sum = f64::from_bits(self.sum.load(Ordering::Relaxed));
        let _ = writeln!(text, "{name}_sum{labels} {sum}\n{name}_count{labels} {total}");
    }
}

impl HistogramFn for Buckets {
    fn record(&self, value: f64) {
        let bucket = self.bounds.partition_point(|bound| *bound < value);
        self.counts[bucket].fetch_add(1, Ordering::Relaxed);
        let add = |sum| Some((f64::from_bits(sum) + value).to_bits());
        let _ = self.sum.try_update(Ordering::Relaxed, Ordering::Relaxed, add);
    }
}

#[cfg(test)]
mod tests {
    use metrics::{NoopRecorder, describe_histogram, histogram, with_local_recorder};

    use super::*;

    #[test]
    fn values_are_counted_in_their_buckets() {
        with_local_recorder(&WithHistograms(NoopRecorder), || {
            describe_histogram!("posthouse_queue_test_seconds", "A test.");
            let first = histogram!("posthouse_queue_test_seconds", "outcome" => "delivered");
            // The same histogram again.
            let again = histogram!("posthouse_queue_test_seconds", "outcome" => "delivered");
            first.record(0.005);
            first.record(0.25);
            again.record(100_000.0);
            histogram!("posthouse_plain_seconds").record(0.5);
        });
        let text = render();
        for line in [
            "# HELP posthouse_queue_test_seconds A test.",
            "# TYPE posthouse_queue_test_seconds histogram",
            "posthouse_queue_test_seconds_bucket{outcome=\"delivered\",le=\"0.005\"} 1",
            "posthouse_queue_test_seconds_bucket{outcome=\"delivered\",le=\"0.1\"} 1",
            "posthouse_queue_test_seconds_bucket{outcome=\"delivered\",le=\"0.25\"} 2",
            "posthouse_queue_test_seconds_bucket{outcome=\"delivered\",le=\"86400\"} 2",
            "posthouse_queue_test_seconds_bucket{outcome=\"delivered\",le=\"+Inf\"} 3",
            "posthouse_queue_test_seconds_sum{outcome=\"delivered\"} 100000.255",
            "posthouse_queue_test_seconds_count{outcome=\"delivered\"} 3",
            "posthouse_plain_seconds_bucket{le=\"0.5\"} 1",
            "posthouse_plain_seconds_sum 0.5",
            "posthouse_plain_seconds_count 1",
        ] {
            assert!(text.lines().any(|found| found == line), "{line} is missing in:\n{text}");
        }
    }
}
