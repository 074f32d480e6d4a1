//! A node's metrics page, in the Prometheus text format.
//!
//! Invariant: an unknown value is omitted, never reported as zero.

use std::{
    collections::BTreeMap,
    fmt::{self, Write as _},
    sync::{Arc, Mutex, PoisonError},
};

use protocol::time::UnixMillis;

type Source = Arc<dyn Fn(&mut Page) + Send + Sync>;

/// The registry of each role's metrics. Clones share it.
#[derive(Clone, Default)]
pub struct Metrics(Arc<Mutex<BTreeMap<&'static str, Source>>>);

impl Metrics {
    /// Sets or replaces a role's collector.
    pub fn set(&self, role: &'static str, source: impl Fn(&mut Page) + Send + Sync + 'static) {
        self.0.lock().unwrap_or_else(PoisonError::into_inner).insert(role, Arc::new(source));
    }

    /// Renders all metrics. Blocks, because there may be many clients.
    pub fn text(&self) -> String {
        let sources: Vec<Source> = self.0.lock().unwrap_or_else(PoisonError::into_inner).values().cloned().collect();
        let mut page = Page::default();
        page.gauge(
            "build_info",
            "Version of the running program; the value is always 1.",
            &[("version", env!("CARGO_PKG_VERSION"))],
            Some(1),
        );
        sources.iter().for_each(|source| source(&mut page));
        page.0.into_values().collect()
    }
}

impl fmt::Debug for Metrics {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Metrics")
    }
}

/// Lines grouped by metric, as the format requires.
#[derive(Default)]
pub struct Page(BTreeMap<&'static str, String>);

impl Page {
    /// Adds a value, if it is known.
    pub fn gauge(&mut self, name: &'static str, help: &str, labels: &[(&str, &str)], value: Option<u64>) {
        let Some(value) = value else { return };
        let head = || format!("# HELP nuthatch_{name} {help}\n# TYPE nuthatch_{name} gauge\n");
        let escaped = |text: &str| text.replace('\\', "\\\\").replace('"', "\\\"").replace('\n', "\\n");
        let labels: Vec<String> = labels.iter().map(|(label, text)| format!("{label}=\"{}\"", escaped(text))).collect();
        let labels = if labels.is_empty() { String::new() } else { format!("{{{}}}", labels.join(",")) };
        // Writing into a string does not fail.
        let _ = writeln!(self.0.entry(name).or_insert_with(head), "nuthatch_{name}{labels} {value}");
    }

    /// Adds a point in time, in seconds since 1970.
    pub fn time(&mut self, name: &'static str, help: &str, labels: &[(&str, &str)], at: Option<UnixMillis>) {
        self.gauge(name, help, labels, at.map(|at| at.0 / 1000));
    }
}
