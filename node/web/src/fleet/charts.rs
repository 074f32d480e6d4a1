//! The SVG charts: a machine's backups of the last days, and the space that a storage has used.

use askama::Template;
use node_host::human;
use protocol::{
    time::UnixMillis,
    wire::{Activity, ActivityDay, UsageSample},
};

/// A short history still fills only its share of a month.
const CHART_DAYS_MIN: usize = 30;

fn utc_date(day: UnixMillis) -> String {
    day.utc().chars().take("2026-01-31".len()).collect()
}

/// One bar for each day. The bar's height shows the outcome, and so does its colour.
#[derive(Template)]
#[template(path = "fleet/strip.html")]
pub(super) struct ActivityStrip {
    summary: String,
    days: Vec<DayBar>,
}

struct DayBar {
    x: usize,
    y: u8,
    height: u8,
    class: &'static str,
    title: String,
}

impl ActivityStrip {
    pub(super) fn new(activity: Activity, job: Option<String>) -> Self {
        let day = |(index, day): (usize, ActivityDay)| {
            let (class, height, outcome) = match (day.good, day.failed) {
                (true, false) => ("day-good", 20, "backed up"),
                (true, true) => ("day-mixed", 15, "backed up, and a run failed"),
                (false, true) => ("day-failed", 10, "failed"),
                (false, false) => ("day-none", 4, "no backup"),
            };
            DayBar { x: index * 7, y: 20 - height, height, class, title: format!("{}: {outcome}", utc_date(day.start)) }
        };
        let good_days = activity.good.count_ones();
        let failed_days = activity.failed.count_ones();
        let subject = job.map_or_else(|| "Backed up".into(), |job| format!("The job {job} backed up"));
        let summary =
            format!("{subject} on {good_days} of the last {} days, with failures on {failed_days}", Activity::DAYS);
        Self { summary, days: activity.days().enumerate().map(day).collect() }
    }
}

/// A bar chart of used space. Positions are percentages, so that the chart stretches and its text does not.
#[derive(Template)]
#[template(path = "fleet/chart.html")]
pub(super) struct SpaceChart {
    summary: String,
    /// The position and the label of each grid line.
    grid: Vec<(u64, String)>,
    bars: Vec<SpaceBar>,
    width: String,
    first: String,
    last: String,
}

struct SpaceBar {
    x: String,
    y: String,
    height: String,
    title: String,
}

impl SpaceChart {
    /// Takes one sample for each day, oldest first. Returns `None` if there are none.
    pub(super) fn new(samples: &[UsageSample]) -> Option<Self> {
        let newest = samples.last()?;
        let step = grid_step(samples.iter().map(|sample| sample.stored).max()?);
        let days = samples.len().max(CHART_DAYS_MIN);
        let slot = 100.0 / days as f64;
        let bar = |(index, sample): (usize, &UsageSample)| {
            // One grid step is 25% of the height. Bars are aligned right, and each fills the middle 70% of its slot.
            let height = sample.stored as f64 * 25.0 / step as f64;
            SpaceBar {
                x: format!("{:.3}", ((days - samples.len() + index) as f64 + 0.15) * slot),
                y: format!("{:.2}", 100.0 - height),
                height: format!("{height:.2}"),
                title: format!("{}: {}", utc_date(sample.day), human::bytes(sample.stored)),
            }
        };
        Some(Self {
            summary: format!("Space used on each day, most recently {}", human::bytes(newest.stored)),
            grid: (0..=4).map(|line| (100 - 25 * line, human::bytes(step.saturating_mul(line)))).collect(),
            bars: samples.iter().enumerate().map(bar).collect(),
            width: format!("{:.3}", slot * 0.7),
            first: utc_date(UnixMillis::of_day(newest.day.day().saturating_sub(days as u32 - 1))),
            last: utc_date(newest.day),
        })
    }
}

/// The smallest round distance between grid lines at which four of them cover `highest`.
fn grid_step(highest: u64) -> u64 {
    let mut steps = (0..18).flat_map(|power| [10, 20, 25, 50].map(|digits| digits * 10u64.pow(power)));
    steps.find(|step| *step >= highest.div_ceil(4)).unwrap_or(u64::MAX)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_grid_covers_every_value() {
        assert_eq!([0, 40, 41, 900_000, u64::MAX].map(grid_step), [10, 10, 20, 250_000, 5 * 10u64.pow(18)]);
    }

    #[test]
    fn the_strip_ends_with_today() {
        let strip = ActivityStrip::new(Activity { today: 30, good: 0b011, failed: 0b110, bytes: 0 }, None);
        let last: Vec<_> = strip.days[26..].iter().map(|day| day.class).collect();
        assert_eq!(last, ["day-none", "day-failed", "day-mixed", "day-good"]);
        assert_eq!(strip.days[29].title, "1970-01-31: backed up");
    }
}
