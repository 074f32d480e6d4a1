//! A node's metrics page, in the Prometheus text format, and its readiness.
//!
//! Invariant: an unknown value is omitted, never reported as zero.

use std::{
    collections::BTreeMap,
    fmt::{self, Write as _},
    sync::{Arc, Mutex, MutexGuard, PoisonError},
    time::Duration,
};

use env::Clock;
use protocol::time::UnixMillis;

/// The upper bounds of the latency histograms. They reach the longest timeout of a request.
const BUCKETS_MS: [u64; 12] = [1, 5, 10, 25, 50, 100, 250, 500, 1000, 2500, 10_000, 60_000];

type MetricsCollector = Arc<dyn Fn(&mut MetricsPage) + Send + Sync>;
type ReadinessCheck = Arc<dyn Fn() -> Result<(), String> + Send + Sync>;

/// The registry of each role's metrics. Clones share it.
#[derive(Clone, Default)]
pub struct MetricsRegistry {
    collectors: Arc<Mutex<BTreeMap<&'static str, MetricsCollector>>>,
    readiness: Arc<Mutex<Option<ReadinessCheck>>>,
}

impl MetricsRegistry {
    /// Sets or replaces a role's collector.
    pub fn set_collector(&self, role: &'static str, source: impl Fn(&mut MetricsPage) + Send + Sync + 'static) {
        lock(&self.collectors).insert(role, Arc::new(source));
    }

    /// Sets or replaces the check of whether the node can serve clients. Its error is the reason why it cannot.
    pub fn set_readiness(&self, check: impl Fn() -> Result<(), String> + Send + Sync + 'static) {
        *lock(&self.readiness) = Some(Arc::new(check));
    }

    /// Runs that check. A node without one is ready.
    pub fn readiness(&self) -> Result<(), String> {
        let check = lock(&self.readiness).clone();
        check.map_or(Ok(()), |check| check())
    }

    /// Renders all metrics. Blocks, because there may be many clients.
    pub fn render(&self) -> String {
        let sources: Vec<MetricsCollector> = lock(&self.collectors).values().cloned().collect();
        let mut page = MetricsPage::default();
        page.gauge(
            "build_info",
            "Version of the running program; the value is always 1.",
            &[("version", env!("CARGO_PKG_VERSION"))],
            Some(1),
        );
        for source in sources.iter() {
            source(&mut page);
        }
        page.0.into_values().collect()
    }
}

impl fmt::Debug for MetricsRegistry {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Metrics")
    }
}

/// Lines grouped by metric, as the format requires.
#[derive(Default)]
pub struct MetricsPage(BTreeMap<&'static str, String>);

impl MetricsPage {
    /// Adds a value, if it is known.
    pub fn gauge(&mut self, name: &'static str, help: &str, labels: &[(&str, &str)], value: Option<u64>) {
        let Some(value) = value else { return };
        write_sample(self.family(name, "gauge", help), name, labels, value);
    }

    /// Adds a point in time, in seconds since 1970.
    pub fn timestamp(&mut self, name: &'static str, help: &str, labels: &[(&str, &str)], at: Option<UnixMillis>) {
        self.gauge(name, help, labels, at.map(|at| at.0 / 1000));
    }

    /// Adds the counter and the latency histogram of each kind of call that has been made.
    pub fn call_statistics(&mut self, names: &CallMetricNames, labels: &[(&str, &str)], calls: &CallRecorder) {
        let all = lock(&calls.by_kind).clone();
        for (kind, statistics) in all {
            let labels = [labels, &[(names.label, kind)]].concat();

            let (name, help) = names.counter;
            for (outcome, count) in &statistics.outcomes {
                let labels = [&labels[..], &[("outcome", outcome)]].concat();
                write_sample(self.family(name, "counter", help), name, &labels, count);
            }

            let (name, help) = names.histogram;
            let lines = self.family(name, "histogram", help);
            let total: u64 = statistics.outcomes.values().sum();
            let bounds = BUCKETS_MS.map(|bound| Duration::from_millis(bound).as_secs_f64().to_string());
            for (bound, count) in bounds.into_iter().zip(statistics.bucket_counts).chain([("+Inf".into(), total)]) {
                let labels = [&labels[..], &[("le", &bound)]].concat();
                write_sample(lines, &format!("{name}_bucket"), &labels, count);
            }
            write_sample(lines, &format!("{name}_sum"), &labels, statistics.total_time.as_secs_f64());
            write_sample(lines, &format!("{name}_count"), &labels, total);
        }
    }

    /// The lines of a metric, which begin with its description.
    fn family(&mut self, name: &'static str, kind: &str, help: &str) -> &mut String {
        let head = || format!("# HELP nuthatch_{name} {help}\n# TYPE nuthatch_{name} {kind}\n");
        self.0.entry(name).or_insert_with(head)
    }
}

fn write_sample(lines: &mut String, name: &str, labels: &[(&str, &str)], value: impl fmt::Display) {
    let escaped = |text: &str| text.replace('\\', "\\\\").replace('"', "\\\"").replace('\n', "\\n");
    let labels: Vec<String> = labels.iter().map(|(label, text)| format!("{label}=\"{}\"", escaped(text))).collect();
    let labels = if labels.is_empty() { String::new() } else { format!("{{{}}}", labels.join(",")) };
    // Writing into a string does not fail.
    let _ = writeln!(lines, "nuthatch_{name}{labels} {value}");
}

/// The names under which `CallRecorder` appear on the page.
pub struct CallMetricNames {
    /// The name and the description of the counter.
    pub counter: (&'static str, &'static str),
    /// The name and the description of the histogram.
    pub histogram: (&'static str, &'static str),
    /// The label that holds the kind of call.
    pub label: &'static str,
}

/// Counts and times calls. Kinds and outcomes are static strings, which bounds the series. Clones share the counts.
#[derive(Clone)]
pub struct CallRecorder {
    clock: Arc<dyn Clock>,
    by_kind: Arc<Mutex<BTreeMap<&'static str, CallStatistics>>>,
}

#[derive(Clone, Default)]
struct CallStatistics {
    outcomes: BTreeMap<&'static str, u64>,
    /// The number of calls that took at most each of `BUCKETS_MS`.
    bucket_counts: [u64; BUCKETS_MS.len()],
    total_time: Duration,
}

impl CallRecorder {
    /// Starts with no calls.
    pub fn new(clock: Arc<dyn Clock>) -> Self {
        Self { clock, by_kind: Arc::default() }
    }

    /// Starts to time a call.
    pub fn start(&self, kind: &'static str) -> CallTimer<'_> {
        CallTimer { calls: self, kind, began: self.clock.monotonic(), outcome: "abandoned" }
    }

    fn record(&self, kind: &'static str, outcome: &'static str, took: Duration) {
        let mut by_kind = lock(&self.by_kind);
        let statistics = by_kind.entry(kind).or_default();
        *statistics.outcomes.entry(outcome).or_default() += 1;
        statistics.total_time += took;
        for (bound, count) in BUCKETS_MS.into_iter().zip(&mut statistics.bucket_counts) {
            *count += u64::from(took <= Duration::from_millis(bound));
        }
    }
}

/// A call in progress. If it is dropped, as by a timeout, the call counts with the outcome `abandoned`.
pub struct CallTimer<'a> {
    calls: &'a CallRecorder,
    kind: &'static str,
    began: Duration,
    outcome: &'static str,
}

impl CallTimer<'_> {
    /// Counts the call with this outcome.
    pub fn finish(mut self, outcome: &'static str) {
        self.outcome = outcome;
    }
}

impl Drop for CallTimer<'_> {
    fn drop(&mut self) {
        let took = self.calls.clock.monotonic().saturating_sub(self.began);
        self.calls.record(self.kind, self.outcome, took);
    }
}

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

#[cfg(test)]
mod tests {
    use super::*;

    struct StoppedClock;

    #[env::boxed]
    impl Clock for StoppedClock {
        fn now(&self) -> UnixMillis {
            UnixMillis(0)
        }

        fn monotonic(&self) -> Duration {
            Duration::ZERO
        }

        async fn sleep(&self, _: Duration) {}
    }

    #[test]
    fn buckets_are_cumulative_and_a_dropped_call_is_counted() {
        let calls = CallRecorder::new(Arc::new(StoppedClock));
        calls.start("get").finish("ok");
        drop(calls.start("get"));
        calls.record("get", "ok", Duration::from_millis(250));
        calls.record("get", "refused", Duration::from_secs(61));
        let names = CallMetricNames { counter: ("gets_total", "A."), histogram: ("get_seconds", "B."), label: "call" };
        let metrics = MetricsRegistry::default();
        metrics.set_collector("test", move |page| page.call_statistics(&names, &[("at", "a")], &calls));

        let text = metrics.render();
        for line in [
            "# TYPE nuthatch_gets_total counter",
            r#"nuthatch_gets_total{at="a",call="get",outcome="ok"} 2"#,
            r#"nuthatch_gets_total{at="a",call="get",outcome="abandoned"} 1"#,
            r#"nuthatch_get_seconds_bucket{at="a",call="get",le="0.1"} 2"#,
            r#"nuthatch_get_seconds_bucket{at="a",call="get",le="0.25"} 3"#,
            r#"nuthatch_get_seconds_bucket{at="a",call="get",le="60"} 3"#,
            r#"nuthatch_get_seconds_bucket{at="a",call="get",le="+Inf"} 4"#,
            r#"nuthatch_get_seconds_sum{at="a",call="get"} 61.25"#,
            r#"nuthatch_get_seconds_count{at="a",call="get"} 4"#,
        ] {
            assert!(text.lines().any(|found| found == line), "{line} is not in {text}");
        }
    }
}
