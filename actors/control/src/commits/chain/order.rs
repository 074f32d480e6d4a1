//! Sorts a client's commits into the order in which they were made.
//!
//! Leases give that order, unless the ledger was rolled back: it then grants lease ids and sequence numbers a second
//! time, and only dates show which of the two histories is the later one. Clocks can be wrong, so dates overrule leases
//! only where the commits look like such a fork or all have the cluster's time, and only if they agree with the
//! predecessors that they have signed.

use std::{
    collections::{BTreeMap, BTreeSet},
    ops::RangeInclusive,
};

use protocol::{ids::SnapshotId, replicated::SnapshotRecord, time::UnixMillis};

/// The time by which the reader's clock may be behind. A rescue system often has the wrong time zone.
const CLOCK_TOLERANCE_SECS: u64 = 86_400;

/// The evidence for the dates of commits.
#[derive(Debug, Clone, Default)]
pub struct DateEvidence {
    /// The cluster time of each commit that records it. The others are dated by the client's clock.
    pub cluster_times: BTreeMap<SnapshotId, UnixMillis>,
    /// The time by the reader's clock.
    pub now: UnixMillis,
}

impl DateEvidence {
    /// Whether dates and leases put commits into the same order, so that other commits cannot change it.
    pub fn agree_with_leases(&self, commits: &[SnapshotRecord]) -> bool {
        let mut commits = commits.to_vec();
        commits.sort_by_key(|commit| commit.commit.lease);
        let incarnations = commits.iter().map(|commit| commit.commit.lease.incarnation);
        incarnations.zip(self.plausible_dates(&commits)).is_sorted()
    }

    /// The dates of commits that are sorted by lease. One from the future gets the date of the commit before it.
    fn plausible_dates(&self, commits: &[SnapshotRecord]) -> Vec<UnixMillis> {
        let date = |commit: &SnapshotRecord| self.cluster_times.get(&commit.id).copied().unwrap_or(commit.at);
        let horizon = self.now.plus_secs(CLOCK_TOLERANCE_SECS);
        let is_reader_behind = commits.last().is_some_and(|last| date(last) > horizon);

        let mut dates = Vec::new();
        for date in commits.iter().map(date) {
            let is_plausible = date <= horizon || is_reader_behind;
            let previous = dates.last().copied().unwrap_or_default();
            dates.push(if is_plausible { date } else { previous });
        }
        dates
    }
}

/// Sorts commits, oldest first.
pub fn sort_oldest_first(mut commits: Vec<SnapshotRecord>, dates: &DateEvidence) -> Vec<SnapshotRecord> {
    commits.sort_by_key(|commit| commit.commit.lease);
    let times = dates.plausible_dates(&commits);
    let repeated_sequences = repeated_numbers(&commits);
    let mut by_date: Vec<usize> = (0..commits.len()).collect();
    // A rebuild raises the incarnation, so that leases stay in order.
    by_date.sort_by_key(|index| (commits[*index].commit.lease.incarnation, times[*index]));

    // Each run is judged by itself, so that a clock that was wrong once does not discredit the dates of other times.
    let mut sorted = Vec::new();
    for run in reordered_runs(&by_date) {
        let dated: Vec<&SnapshotRecord> = by_date[run.clone()].iter().map(|index| &commits[*index]).collect();
        let is_fork = dated.iter().any(|commit| repeated_sequences.contains(&commit.commit.sequence));
        // A fork repeats no number if the start of the lost history was pruned, so cluster times are evidence too.
        let has_cluster_time = dated.iter().all(|commit| dates.cluster_times.contains_key(&commit.id));
        if (is_fork || has_cluster_time) && follows_predecessors(&dated) {
            sorted.extend(dated.into_iter().cloned());
        } else {
            sorted.extend_from_slice(&commits[run]);
        }
    }
    sorted
}

/// Divides the positions into the shortest runs that hold the same commits in both orders. `by_date` has the positions
/// in the order of leases, sorted by date. For example, `[0, 2, 1, 3]` gives `0..=0`, `1..=2` and `3..=3`.
fn reordered_runs(by_date: &[usize]) -> Vec<RangeInclusive<usize>> {
    let mut runs = Vec::new();
    let mut start = 0;
    let mut highest = 0;
    for (position, index) in by_date.iter().enumerate() {
        highest = highest.max(*index);
        if highest <= position {
            runs.push(start..=position);
            start = position + 1;
        }
    }
    runs
}

/// The sequence numbers that several commits have.
fn repeated_numbers(commits: &[SnapshotRecord]) -> BTreeSet<u64> {
    let mut seen = BTreeSet::new();
    commits.iter().map(|commit| commit.commit.sequence).filter(|number| !seen.insert(*number)).collect()
}

/// Whether no commit comes before its own predecessor.
fn follows_predecessors(commits: &[&SnapshotRecord]) -> bool {
    let mut predecessors = BTreeSet::new();
    for commit in commits {
        predecessors.extend(commit.commit.previous);
        if predecessors.contains(&commit.id) {
            return false;
        }
    }
    true
}
