//! Invented history for the charts of the demo, whose cluster is only seconds old.

use std::collections::BTreeMap;

use protocol::{
    time::UnixMillis,
    wire::{Activity, ClientStatus, UsageSample},
};

/// For each machine's name, one character for each day up to yesterday: `x` for a backup, `!` for a failure and `.`
/// for neither. It is empty outside the demo, and then changes nothing.
#[derive(Debug, Clone, Default)]
pub struct SampleHistory(pub BTreeMap<&'static str, &'static str>);

/// The days that have this mark, as in [`Activity`]: bit `n` stands for the day `n` days ago.
fn days_with(mark: char, days: &str) -> u32 {
    let marked = days.chars().rev().zip(1..Activity::DAYS).filter(|(day, _)| *day == mark);
    marked.fold(0, |bits, (_, age)| bits | (1 << age))
}

impl SampleHistory {
    /// Adds the invented backups and failures to each client's activity.
    pub(super) fn add_activity(&self, mut clients: Vec<ClientStatus>) -> Vec<ClientStatus> {
        for client in &mut clients {
            if let Some(days) = self.0.get(client.enrollment.name.as_str())
                && let Some(activity) = &mut client.activity
            {
                activity.good |= days_with('x', days);
                activity.failed |= days_with('!', days);
            }
        }
        clients
    }

    /// Prepends a month in which the space grows with each backup, from half of the first real figure.
    pub(super) fn prepend_usage(&self, real: Vec<UsageSample>) -> Vec<UsageSample> {
        if self.0.is_empty() {
            return real;
        }
        let Some(first) = real.first() else { return real };
        let backups_until = |age: u32| -> u64 {
            self.0.values().map(|days| u64::from((days_with('x', days) >> age).count_ones())).sum()
        };
        let half = first.stored / 2;
        let today = first.day.day();
        let total_backups = backups_until(0) + 1;
        let sample = |age: u32| UsageSample {
            day: UnixMillis::of_day(today.saturating_sub(age)),
            stored: half + half / total_backups * backups_until(age),
        };
        (1..Activity::DAYS).rev().map(sample).chain(real).collect()
    }
}
