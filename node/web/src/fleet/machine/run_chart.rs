//! The SVG chart of a job's runs, with one bar for each. Positions are percentages, so that the text does not stretch.

use askama::Template;
use control::{run_history, run_outcome::RunOutcome};
use node_admin::client::runs::outcome_name;
use node_host::human;
use protocol::{replicated::RunRecord, wire::ListedRun};

/// The newest runs that are drawn. More bars would merge on a phone.
const BARS_MAX: usize = 60;
/// A short history still fills only its share of this many places.
const SLOTS_MIN: usize = 14;
/// The least height of a bar in percent, so that a run without a value still shows its outcome.
const HEIGHT_MIN: f64 = 4.0;

/// The value that a chart shows.
#[derive(Clone, Copy)]
pub(super) enum ChartMeasure {
    Size,
    Duration,
}

impl ChartMeasure {
    fn title(self) -> &'static str {
        match self {
            Self::Size => "Size",
            Self::Duration => "Duration",
        }
    }

    fn value_of(self, record: &RunRecord) -> Option<u64> {
        match self {
            Self::Size => record.bytes,
            Self::Duration => record.duration_ms,
        }
    }

    fn format_value(self, value: u64) -> String {
        match self {
            Self::Size => human::bytes(value),
            Self::Duration => human::span(value),
        }
    }
}

#[derive(Template)]
#[template(path = "fleet/run_chart.html")]
pub(super) struct RunChart {
    title: &'static str,
    /// The value at the top of the chart.
    highest: String,
    bars: Vec<RunBar>,
    width: String,
    first: String,
    last: String,
}

struct RunBar {
    x: String,
    y: String,
    height: String,
    class: &'static str,
    title: String,
}

impl RunChart {
    /// Returns `None` unless there are two runs to compare, and one has the value.
    pub(super) fn new(measure: ChartMeasure, oldest_first: &[&ListedRun]) -> Option<Self> {
        let runs = &oldest_first[oldest_first.len().saturating_sub(BARS_MAX)..];
        let [first, .., last] = runs else { return None };
        let highest = runs.iter().filter_map(|listed| measure.value_of(&listed.record)).max()?;
        let slot = 100.0 / runs.len().max(SLOTS_MIN) as f64;

        let bar = |(index, listed): (usize, &&ListedRun)| {
            let value = measure.value_of(&listed.record);
            let height = (value.unwrap_or(0) as f64 * 100.0 / highest.max(1) as f64).max(HEIGHT_MIN);
            let class = match run_history::outcome(listed) {
                Some(RunOutcome::Complete) => "day-good",
                Some(RunOutcome::Incomplete | RunOutcome::Empty) => "day-mixed",
                Some(RunOutcome::Failed(_)) => "day-failed",
                Some(RunOutcome::Interrupted) | None => "day-none",
            };
            let amount = value.map(|value| format!(", {}", measure.format_value(value))).unwrap_or_default();
            // Bars are aligned right, and each fills the middle 70% of its slot.
            RunBar {
                x: format!("{:.3}", 100.0 - ((runs.len() - index) as f64 - 0.15) * slot),
                y: format!("{:.2}", 100.0 - height),
                height: format!("{height:.2}"),
                class,
                title: format!("{}: {}{amount}", human::time(listed.record.run.at), outcome_name(listed)),
            }
        };
        let date = |listed: &ListedRun| human::time(listed.record.run.at).chars().take("2026-01-31".len()).collect();
        Some(Self {
            title: measure.title(),
            highest: measure.format_value(highest),
            bars: runs.iter().enumerate().map(bar).collect(),
            width: format!("{:.3}", slot * 0.7),
            first: date(first),
            last: date(last),
        })
    }
}

#[cfg(test)]
mod tests {
    use protocol::replicated::{Cause, Run};

    use super::*;

    #[test]
    fn bars_stay_inside_the_chart_and_a_failure_is_visible() {
        let listed = |bytes: Option<u64>| {
            let run = Run { files: 1, failed: bytes.is_none().then_some(Cause::OTHER), ..Run::default() };
            ListedRun { number: Some(1), snapshot: None, record: RunRecord { bytes, ..RunRecord::new(None, run) } }
        };
        let runs = [Some(u64::MAX), None, Some(u64::MAX / 2)].map(listed);
        let chart = RunChart::new(ChartMeasure::Size, &runs.each_ref()).unwrap();
        let bars: Vec<_> = chart.bars.iter().map(|bar| (bar.height.as_str(), bar.class)).collect();
        assert_eq!(bars, [("100.00", "day-good"), ("4.00", "day-failed"), ("50.00", "day-good")]);
        assert!(RunChart::new(ChartMeasure::Duration, &runs.each_ref()).is_none());
        assert_eq!(RunChart::new(ChartMeasure::Size, &[&runs[0]; 500]).unwrap().bars.len(), BARS_MAX);
    }
}
