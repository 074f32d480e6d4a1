//! The report of the daily backups: a line for each backup, and a table and targets for each source.

use benches::{process::mib, target::Target};

use super::{Backup, Series, source::Source};
use crate::{contender::Tool, lineup::Figures, measure::Usage};

/// The means begin with this day, when the first changes of a file lie behind.
const STEADY_DAY: usize = 5;

/// Prints the newest backup of each series.
pub fn print_day<'a>(day: u32, all: impl Iterator<Item = &'a Series>) {
    let title = if day == 0 { "first backup".to_owned() } else { format!("day {day}") };
    println!("\n{title:18} growth MiB  seconds    CPU s peak MiB new chunks");
    for series in all {
        let Some(Backup { usage, new_chunks, growth_bytes }) = series.backups.last() else { continue };
        let Usage { seconds, cpu_seconds, peak_bytes, .. } = usage;
        println!(
            "{:9}{:9}{:11.2}{seconds:9.2}{cpu_seconds:9.2}{:9.0}{:>11}",
            series.source.name(),
            series.tool.name(),
            mib(*growth_bytes),
            mib(*peak_bytes),
            new_chunks.map_or("-".to_owned(), |count| count.to_string()),
        );
    }
}

/// The backups from the steady day on, or the last one of a shorter series.
fn steady(backups: &[Backup]) -> &[Backup] {
    &backups[STEADY_DAY.min(backups.len() - 1)..]
}

fn steady_mean(series: &Series, figure: fn(&Backup) -> Option<f64>) -> Option<f64> {
    let backups = steady(&series.backups);
    let sum: f64 = backups.iter().map(figure).sum::<Option<f64>>()?;
    Some(sum / backups.len() as f64)
}

/// Prints the table of one source, and returns its targets. A target is left out if its divisor did not take part.
pub fn summarize(source: Source, source_bytes: u64, all: &[&Series], tools: &[Tool]) -> Vec<Target> {
    let row = |name: &str, decimals: usize, figure: fn(&Series) -> Option<f64>| {
        let figures = Figures(all.iter().filter_map(|series| Some((series.tool, figure(series)?))).collect());
        figures.print(name, decimals, tools);
        figures
    };
    let backups = &all[0].backups;
    let days = format!("days {}-{}", backups.len() - steady(backups).len(), backups.len() - 1);
    Figures::print_heading(&format!("{}, {:.0} MiB, {days}", source.name(), mib(source_bytes)), tools);
    row("first backup MiB", 1, |series| Some(mib(series.backups[0].growth_bytes)));
    row("first backup s", 2, |series| Some(series.backups[0].usage.seconds));
    let growth = row("daily growth MiB", 2, |series| steady_mean(series, |backup| Some(mib(backup.growth_bytes))));
    let chunks = row("daily new chunks", 0, |series| steady_mean(series, |backup| Some(backup.new_chunks? as f64)));
    let seconds = row("daily backup s", 2, |series| steady_mean(series, |backup| Some(backup.usage.seconds)));
    row("daily backup CPU s", 2, |series| steady_mean(series, |backup| Some(backup.usage.cpu_seconds)));
    row("stored at the end MiB", 1, |series| Some(mib(series.backups.iter().map(|backup| backup.growth_bytes).sum())));
    let backup_peak = row("peak of all backups MiB", 0, |series| {
        series.backups.iter().map(|backup| backup.usage.peak_bytes).max().map(mib)
    });
    row("restore s", 2, |series| Some(series.restore?.seconds));
    let restore_peak = row("peak of the restore MiB", 0, |series| Some(mib(series.restore?.peak_bytes)));

    let hold = |name: &str, figures: &Figures, other: Option<Tool>, limit: f64, aim: f64| {
        let other = other?;
        let name = format!("{}: {name} / {}", source.name(), other.name());
        Some(Target::new(name, figures.ratio_to(other)?, limit).with_aim(aim))
    };
    let earlier = Some(Tool::Earlier);
    let mut targets = match source {
        Source::Postgres | Source::Dump | Source::Sqlite => vec![
            hold("daily growth", &growth, growth.best_peer(), 0.33, 0.15),
            hold("daily backup's time", &seconds, seconds.best_peer(), 0.8, 0.5),
        ],
        Source::Image => vec![hold("daily growth", &growth, earlier, 0.7, 0.4)],
        Source::Gzip | Source::Linux => vec![
            hold("growth (needs the same level)", &growth, earlier, 1.02, 1.0),
            hold("new chunks", &chunks, earlier, 1.5, 1.0),
        ],
    };
    targets.push(hold("peak of backups", &backup_peak, earlier, 1.15, 1.0));
    targets.push(hold("peak of the restore", &restore_peak, earlier, 1.15, 1.0));
    targets.into_iter().flatten().collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn series(growths: &[u64]) -> Series {
        let usage = Usage { seconds: 1.0, cpu_seconds: 1.0, peak_bytes: 1, page_faults: 1 };
        let backups = growths.iter().map(|bytes| Backup { usage, new_chunks: None, growth_bytes: *bytes }).collect();
        Series { source: Source::Dump, tool: Tool::Restic, backups, restore: None }
    }

    #[test]
    fn a_mean_begins_on_the_fifth_day_or_is_the_last_day() {
        let growth = |growths: &[u64]| steady_mean(&series(growths), |backup| Some(backup.growth_bytes as f64));
        assert_eq!(growth(&[100, 90, 80, 70, 60, 4, 2]), Some(3.0));
        assert_eq!(growth(&[100, 90]), Some(90.0));
    }
}
