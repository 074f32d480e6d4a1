//! Finds out what a marked snapshot has lost since the last good one, and whether that concerns a path.

use std::time::Duration;

use control::{
    retention::thresholds::is_lost,
    snapshots::{DataLoss, LostFiles, Moment, SnapshotCaution, in_time_order},
};
use protocol::{
    format::tree::{Entry, EntryContent},
    limits,
    path::Path,
    replicated::{AlarmMark, LossKind, SnapshotRecord},
};
use repo::{PathChange, RepoError, RepoErrorKind};

use super::{SelectionScope, state::view_of};
use crate::SnapshotReader;

/// The time for which each step may delay a command. The command itself waits much longer for a storage that is
/// offline.
const STEP_TIMEOUT: Duration = Duration::from_secs(20);
/// The changes after which a comparison has enough evidence.
const CHANGES_MAX: u64 = 20_000;
/// The lost files that are named.
const EXAMPLES_MAX: usize = 3;

/// The cautions about losses before `selected`. With a path, only those count that can affect it.
pub(super) async fn find_cautions(
    reader: &mut dyn SnapshotReader,
    scope: &SelectionScope<'_>,
    selected: &SnapshotRecord,
    path: Option<&Path>,
) -> Vec<SnapshotCaution> {
    let older =
        in_time_order(scope.own_snapshots(reader)).into_iter().rev().skip_while(|other| other.id != selected.id);
    // A former storage may be offline.
    let key = |record: &SnapshotRecord| (record.repository, record.commit.series);
    let series: Vec<_> = older.skip(1).filter(|other| other.commit.complete && key(other) == key(selected)).collect();

    let path = path.unwrap_or(Path::new("/"));

    let mut losses = Vec::new();
    let mut before = series.iter().copied();
    let mut next_alarm = selected.alarm();
    // A path that the last alarm has spared may be concerned by an earlier one.
    while let Some(alarm) = next_alarm.filter(|_| losses.is_empty()) {
        let earlier = before.find(|earlier| {
            !earlier.is_after_loss() && earlier.alarm().is_none_or(|other| other.good_until != alarm.good_until)
        });
        losses.extend(compare(reader, Some(alarm), earlier, selected, path).await);
        next_alarm = earlier.and_then(SnapshotRecord::alarm);
    }
    for earlier in series.iter().filter(|earlier| earlier.is_before_gap()).take(limits::HOLDS_MAX) {
        losses.extend(compare(reader, None, Some(earlier), selected, path).await);
    }

    let mut cautions: Vec<_> = losses.into_iter().map(|loss| SnapshotCaution::Loss(Box::new(loss))).collect();
    if !selected.is_examined() && selected.commit.complete && !series.is_empty() {
        cautions.push(SnapshotCaution::Uncompared(selected.id));
    }
    cautions
}

/// The largest loss that the newest snapshots have since the last good state, if that is an earlier one.
#[env::boxed]
pub async fn loss_since_last_good(reader: &mut dyn SnapshotReader, records: &[SnapshotRecord]) -> Option<DataLoss> {
    let scope = SelectionScope::of(records);
    let mut losses = Vec::new();
    for newest in Moment::Now.newest_of_each_series(scope.own_snapshots(reader)) {
        if newest.is_after_loss() {
            let cautions = find_cautions(reader, &scope, newest, None).await;
            losses.extend(cautions.iter().filter_map(SnapshotCaution::alarming_loss).cloned());
        }
    }
    losses.into_iter().max_by_key(|loss| loss.files.as_ref().map(|files| files.count))
}

/// The loss at a path, unless it is known to have none. After a deletion or a missing disk, edits and new files are no
/// loss. After an attack every change may be one, because new files are encrypted too.
async fn compare(
    reader: &mut dyn SnapshotReader,
    alarm: Option<AlarmMark>,
    earlier: Option<&SnapshotRecord>,
    later: &SnapshotRecord,
    path: &Path,
) -> Option<DataLoss> {
    let may_be_attack = alarm.is_some_and(|alarm| alarm.kind > LossKind::Deleted);
    let loss = DataLoss { alarm, earlier: earlier.cloned(), later: later.id, files: None };
    let Some(earlier) = earlier else { return may_be_attack.then_some(loss) };

    let mut files = LostFiles::default();
    let mut changes = 0;
    let mut visit = |change: &PathChange<'_>| {
        if is_file_lost(change, may_be_attack) {
            files.count += 1;
            if files.examples.len() < EXAMPLES_MAX {
                files.examples.push(change.path.into());
            }
        }
        changes += u64::from(change.kind != repo::ChangeKind::Metadata);
        files.is_lower_bound = changes >= CHANGES_MAX;
        !files.is_lower_bound
    };
    match within_timeout(reader.diff(earlier, later, path.into(), &mut visit)).await {
        Ok(_) => {}
        // The path is in neither, or data is missing.
        Err(error) if error.kind == RepoErrorKind::NotFound && lacks_path(reader, [earlier, later], path).await => {}
        Err(_) => files.is_lower_bound = true,
    }
    let is_affected = files.count > 0 || files.is_lower_bound || (may_be_attack && changes > 0);
    is_affected.then(|| DataLoss { files: Some(files).filter(|files| files.count > 0), ..loss })
}

async fn lacks_path(reader: &mut dyn SnapshotReader, records: [&SnapshotRecord; 2], path: &Path) -> bool {
    for record in records {
        let entry = async {
            let view = view_of(reader, record).await?;
            view.find_entry(&view.open_snapshot(record.commit.object).await?, path).await
        };
        if !matches!(within_timeout(entry).await, Ok(None)) {
            return false;
        }
    }
    true
}

/// Whether a change has removed a file or most of it, or has replaced its content if `counts_edits`.
pub(super) fn is_file_lost(change: &PathChange<'_>, counts_edits: bool) -> bool {
    let len = |entry: Option<&Entry>| match entry?.what {
        EntryContent::File { len, .. } => Some(len),
        _ => None,
    };
    let Some(before) = len(change.before) else { return false };
    len(change.after).is_none_or(|after| is_lost(before, after))
        || (counts_edits && change.kind == repo::ChangeKind::Modified)
}

pub(super) async fn within_timeout<T>(step: impl Future<Output = Result<T, RepoError>>) -> Result<T, RepoError> {
    let done = tokio::time::timeout(STEP_TIMEOUT, Box::pin(step)).await;
    done.unwrap_or_else(|_| Err(RepoError::new(RepoErrorKind::Retry, "the storage or the orchestrators do not answer")))
}
