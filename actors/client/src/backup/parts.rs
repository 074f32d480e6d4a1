//! Sums up the parts of one backup, and detects a backup whose leases store nothing new.
//!
//! Invariant: a backup is reported as one however many commits it took, and continues only while it makes progress.

use std::time::Duration;

use probe::Limit;
use protocol::{format::manifest::BackupStats, limits};
use repo::{BackupOutcome, RepoError, RepoErrorKind};

/// Longest time until a part is committed: what is left of the lease is for its uploads.
const PART_AFTER_MAX: Duration = Duration::from_secs(limits::LEASE_SECS_MAX / 8 * 7);
/// The limit on consecutive leases without progress.
const IDLE_LEASES_MAX: u32 = 8;

/// The parts of a backup so far.
pub struct PartTotals {
    /// The sum of the per-commit counters.
    committed_stats: BackupStats,
    /// The walk's cumulative counters at its last commit.
    walk_stats: BackupStats,
    /// Files read and committed before the walk restarted. The next walk counts them as unchanged, although this backup
    /// has read them.
    files_read_before_restart: u64,
    idle_leases: u32,
    part_after: Duration,
    part_bytes: u64,
}

impl PartTotals {
    pub fn new(part_after: Duration, part_bytes: u64) -> Self {
        let part_bytes = match probe::limit(Limit::PartBytes, usize::MAX) {
            usize::MAX => part_bytes,
            shrunk => part_bytes.min(shrunk as u64),
        };
        let sum = BackupStats::default();
        let walked = BackupStats::default();
        Self {
            committed_stats: sum,
            walk_stats: walked,
            files_read_before_restart: 0,
            idle_leases: 0,
            part_after: part_after.min(PART_AFTER_MAX),
            part_bytes,
        }
    }

    /// The time limit of the next part.
    pub fn part_after(&self) -> Duration {
        self.part_after
    }

    /// The limit on bytes read for the next part.
    pub fn part_bytes(&self) -> u64 {
        self.part_bytes
    }

    /// Records a committed part.
    pub fn add_committed(&mut self, part: &BackupOutcome) {
        let stats = &part.stats;
        let sum = &mut self.committed_stats;
        for (sum, part) in [
            (&mut sum.bytes_read, stats.bytes_read),
            (&mut sum.bytes_new, stats.bytes_new),
            (&mut sum.bytes_stored, stats.bytes_stored),
            (&mut sum.chunks_new, stats.chunks_new),
            (&mut sum.packs, stats.packs),
        ] {
            *sum += part;
        }

        let entries = |stats: &BackupStats| {
            let BackupStats { files, directories, others, problems, excluded, vanished, .. } = stats;
            files + directories + others + problems + excluded + vanished
        };
        self.record_progress(stats.bytes_read > 0 || entries(stats) > entries(&self.walk_stats));
        self.walk_stats = *stats;
    }

    /// The walk begins again from its start.
    pub fn restart_walk(&mut self) {
        let walked = std::mem::take(&mut self.walk_stats);
        self.files_read_before_restart += walked.files.saturating_sub(walked.files_unchanged);
    }

    /// Records a lease that ended without a commit.
    pub fn add_uncommitted(&mut self, has_uploaded: bool) {
        self.record_progress(has_uploaded);
    }

    fn record_progress(&mut self, has_progressed: bool) {
        self.idle_leases = if has_progressed { 0 } else { self.idle_leases + 1 };
    }

    /// Fails after too many leases without progress.
    pub fn check_progress(&self) -> Result<(), RepoError> {
        if self.idle_leases < IDLE_LEASES_MAX {
            return Ok(());
        }
        Err(RepoError::invalid(format!(
            "the backup is making no progress: nothing new was stored under the last {IDLE_LEASES_MAX} leases. Back up \
             fewer paths at once, or find out what slows down this machine or its network"
        )))
    }

    /// The backup as a whole, given its last part.
    pub fn total(self, last: BackupOutcome) -> BackupOutcome {
        let stats = BackupStats {
            files_unchanged: last.stats.files_unchanged.saturating_sub(self.files_read_before_restart),
            bytes_read: self.committed_stats.bytes_read,
            bytes_new: self.committed_stats.bytes_new,
            bytes_stored: self.committed_stats.bytes_stored,
            chunks_new: self.committed_stats.chunks_new,
            packs: self.committed_stats.packs,
            ..last.stats
        };
        BackupOutcome { stats, ..last }
    }
}

/// Times a stall across leases, because each new lease resets the timeouts of individual requests.
#[derive(Default)]
pub struct StallTimer {
    /// The time of the first lease end during the stall, and the bytes transferred by then.
    since: Option<(Duration, u64)>,
}

impl StallTimer {
    /// Returns whether the backup is waiting at the end of a lease. After the timeout, fails with the wait's reason.
    pub fn check(
        &mut self,
        wait_reason: Option<String>,
        now: Duration,
        transferred: u64,
        timeout: Duration,
    ) -> Result<bool, RepoError> {
        let Some(reason) = wait_reason else {
            self.since = None;
            return Ok(false);
        };
        // Any transfer since the last check restarts the timeout.
        let began = self.since.filter(|(_, before)| *before == transferred).map_or(now, |(began, _)| began);
        self.since = Some((began, transferred));
        if now.saturating_sub(began) < timeout { Ok(true) } else { Err(RepoError::new(RepoErrorKind::Retry, reason)) }
    }
}

#[cfg(test)]
mod tests {
    use protocol::{
        format::commit::CommitFacts,
        ids::{LeaseId, SeriesId, Sha256, SnapshotId},
        names::ObjectName,
    };
    use repo::FileProblems;

    use super::*;

    const MINUTE: Duration = Duration::from_secs(60);

    fn complete(stats: BackupStats) -> BackupOutcome {
        let mut outcome = partial(stats);
        outcome.commit_facts.complete = true;
        outcome
    }

    fn partial(stats: BackupStats) -> BackupOutcome {
        let lease = LeaseId { incarnation: 1, index: 1 };
        let facts = CommitFacts {
            lease,
            object: ObjectName { lease, hash: Sha256([0; 32]) },
            sequence: 1,
            previous: None,
            series: SeriesId([0; 16]),
            complete: false,
            segments: Vec::new(),
            bytes_stored: 0,
        };
        let snapshot = SnapshotId([0; 32]);
        let not_stored = Default::default();
        BackupOutcome {
            commit_facts: facts,
            snapshot_id: snapshot,
            stats,
            not_stored,
            problems: FileProblems::default(),
            shortfall: repo::UnreadDataCounts::default(),
            read_methods: Vec::new(),
            imported_paths: Vec::new(),
        }
    }

    fn after_reading(bytes_read: u64) -> BackupStats {
        BackupStats { bytes_read, bytes_new: bytes_read / 2, ..BackupStats::default() }
    }

    #[test]
    fn parts_are_reported_as_one_backup() {
        let mut parts = PartTotals::new(MINUTE, u64::MAX);
        // 100 files, of which the person's last backup had 60.
        parts.add_committed(&partial(BackupStats {
            files: 50,
            files_unchanged: 30,
            bytes_source: 500,
            ..after_reading(250)
        }));
        let last = complete(BackupStats { files: 100, files_unchanged: 60, bytes_source: 1000, ..after_reading(220) });
        parts.add_committed(&last);
        let whole = parts.total(last).stats;
        assert_eq!((whole.files, whole.files_unchanged, whole.bytes_source), (100, 60, 1000));
        assert_eq!((whole.bytes_read, whole.bytes_new), (470, 235));
    }

    #[test]
    fn any_advance_of_the_walk_counts_as_progress() {
        let kinds: [fn(&mut BackupStats) -> &mut u64; 6] = [
            |stats| &mut stats.files,
            |stats| &mut stats.directories,
            |stats| &mut stats.others,
            |stats| &mut stats.problems,
            |stats| &mut stats.excluded,
            |stats| &mut stats.vanished,
        ];
        for kind in kinds {
            let mut parts = PartTotals::new(MINUTE, u64::MAX);
            let mut walked = BackupStats::default();
            for _ in 0..2 * IDLE_LEASES_MAX {
                *kind(&mut walked) += 1;
                parts.add_committed(&partial(walked));
                parts.check_progress().unwrap();
            }
            for _ in 0..IDLE_LEASES_MAX {
                parts.add_committed(&partial(walked));
            }
            parts.check_progress().unwrap_err();
        }
    }

    #[test]
    fn restarted_walk_is_reported_as_one_backup() {
        let mut parts = PartTotals::new(MINUTE, u64::MAX);
        parts.add_committed(&partial(BackupStats {
            files: 30,
            files_unchanged: 20,
            bytes_source: 300,
            ..after_reading(100)
        }));
        parts.add_committed(&partial(BackupStats {
            files: 50,
            files_unchanged: 30,
            bytes_source: 500,
            ..after_reading(100)
        }));
        parts.restart_walk();
        // It was given up again before anything was committed.
        parts.restart_walk();
        let last = complete(BackupStats { files: 100, files_unchanged: 80, bytes_source: 1000, ..after_reading(220) });
        parts.add_committed(&last);
        let whole = parts.total(last).stats;
        assert_eq!((whole.files, whole.files_unchanged, whole.bytes_read), (100, 60, 420));
    }

    #[test]
    fn stall_timeout_spans_leases() {
        let mut standstill = StallTimer::default();
        let timeout = 12 * 60 * MINUTE;
        let mut ends = |hours: u32, transferred| {
            let done = standstill.check(Some("the storage is full".into()), hours * 60 * MINUTE, transferred, timeout);
            done.map_err(|error| (error.kind, error.message))
        };
        for hours in [2, 4, 6, 13] {
            assert_eq!(ends(hours, 1), Ok(true));
        }
        // Something was stored in between.
        assert_eq!(ends(14, 2), Ok(true));
        assert_eq!(ends(25, 2), Ok(true));
        assert_eq!(ends(26, 2), Err((RepoErrorKind::Retry, "the storage is full".into())));
        assert_eq!(standstill.check(None, 99 * 60 * MINUTE, 2, timeout).ok(), Some(false));
        assert_eq!(standstill.check(Some("again".into()), 99 * 60 * MINUTE, 2, timeout).ok(), Some(true));
    }

    #[test]
    fn backup_continues_only_while_it_makes_progress() {
        let mut parts = PartTotals::new(Duration::MAX, 1000);
        assert_eq!((parts.part_after(), parts.part_bytes()), (PART_AFTER_MAX, 1000));
        for files in 1..100 {
            parts.add_committed(&partial(BackupStats { files, files_unchanged: files, ..after_reading(0) }));
            parts.add_uncommitted(true);
            parts.check_progress().unwrap();
        }
        // A file that is longer than a part is read bit by bit, and is in none of them.
        for _ in 0..100 {
            parts.add_committed(&partial(BackupStats { files: 99, files_unchanged: 99, ..after_reading(1 << 30) }));
            parts.check_progress().unwrap();
        }
        for _ in 0..IDLE_LEASES_MAX {
            parts.check_progress().unwrap();
            parts.add_committed(&partial(BackupStats { files: 99, files_unchanged: 99, ..after_reading(0) }));
        }
        assert_eq!(parts.check_progress().unwrap_err().kind, repo::RepoErrorKind::Invalid);
    }
}
