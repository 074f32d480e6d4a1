//! Loads the parent snapshots that a backup builds on, and finds the chunks that they may have lost since.

use std::{collections::BTreeSet, sync::Arc};

use protocol::{
    codec::blob::Blob,
    format::{guest::DiskDoubt, platform::NotStoredCounts, tree::Directory},
    ids::SnapshotId,
    names::ObjectName,
    replicated::Lease,
    time::UnixMillis,
};

use crate::{
    backup::{BackupOutcome, BackupRun, scan::ExpectedDisks},
    context::RepoContext,
    damaged_objects::DamagedObjects,
    error::{RepoError, RepoErrorKind},
    index::{ChunkIndex, LostChunks},
    paths,
    progress::RunProgress,
    view::snapshot::{self, Snapshot},
};

/// The data taken from the parent snapshots.
#[derive(Default)]
pub struct ParentSnapshots {
    /// The root directories, the newest snapshot's first.
    pub roots: Vec<Directory>,
    /// The time of the files in the last of `roots`.
    pub oldest_parent_time: Option<UnixMillis>,
    /// The mount points of the newest snapshot's volumes.
    pub volumes: Vec<Blob>,
    /// The mount points of the complete parent, if it has the same sources and exclusions.
    pub disks: ExpectedDisks,
    /// The total size of the complete parent's files, if it has the same sources and exclusions.
    pub expected_bytes: u64,
    /// The cloud-only counts of the complete parent, if it has the same sources.
    pub cloud_counts: Option<CloudOnlyCounts>,
    /// The files that look encrypted in a partial parent of this series. The walk does not read them again.
    pub encrypted_files: u64,
    /// The doubts about disks that a partial parent of this series has raised. The walk will not find them again.
    pub disk_doubts: Vec<DiskDoubt>,
    /// The complete parent, if it is of this series.
    pub predecessor: Option<Box<Snapshot>>,
    /// The newest commit that is built upon.
    pub newest_commit: Option<ObjectName>,
    /// Chunks that may have been lost since. Files that need them are read and stored again.
    pub suspect_chunks: Arc<LostChunks>,
}

impl ParentSnapshots {
    /// Loads the parent snapshots that the lease names. `own_last_part`, the partial snapshot that this walk has just
    /// committed, is skipped because it has no entries ahead of the walk. A damaged or missing parent is skipped too,
    /// and its files are read again.
    pub async fn load(
        context: &RepoContext,
        run: &BackupRun,
        index: &ChunkIndex,
        own_last_part: Option<SnapshotId>,
    ) -> Result<Self, RepoError> {
        let suspects = match suspects_since_parents(&run.lease, &context.damaged_objects) {
            Some(suspect_objects) => index.find_lost_chunks(&suspect_objects).await?,
            None => None,
        };
        let Some(suspects) = suspects else {
            tracing::warn!("cannot determine which chunks the storage has lost; reading every file again");
            let mut baseline = Self::default();
            baseline.disks.has_unread_parent = run.lease.parent.is_some();
            return Ok(baseline);
        };

        let mut baseline = Self { suspect_chunks: Arc::new(suspects), ..Self::default() };
        // The newest parent comes first. While that is partial, the last complete snapshot follows.
        let parents = [run.lease.parent, run.lease.parent_complete].into_iter().flatten();
        for parent in parents {
            if Some(parent.id) == own_last_part {
                baseline.newest_commit.get_or_insert(parent.object);
                continue;
            }
            match snapshot::load_snapshot(context, parent.object).await {
                Ok(snapshot) => {
                    baseline.newest_commit.get_or_insert(parent.object);
                    let is_newest = baseline.roots.is_empty();
                    if is_newest {
                        baseline.volumes.clone_from(&snapshot.manifest.volumes);
                    }
                    if snapshot.commit.complete && has_same_sources_and_rules(run, &snapshot) {
                        baseline.expected_bytes = snapshot.manifest.stats.bytes_source;
                    }
                    if snapshot.commit.series == run.lease.series {
                        baseline.disks.expect_from(&snapshot, &context.keys, &run.rules);
                        if snapshot.commit.complete {
                            let not_stored = snapshot.manifest.not_stored();
                            baseline.cloud_counts = Some(CloudOnlyCounts { snapshot: parent.id, not_stored });
                        } else if let Some(counts) = snapshot.commit.file_counts {
                            baseline.encrypted_files = counts.encrypted;
                            baseline.disk_doubts.clone_from(&snapshot.manifest.disk_doubts);
                        }
                    }
                    baseline.oldest_parent_time = Some(time_of_files(&snapshot));
                    baseline.roots.push(snapshot.manifest.root_directory());
                    if snapshot.commit.complete && snapshot.commit.series == run.lease.series {
                        baseline.disk_doubts.retain(|doubt| !snapshot.manifest.disk_doubts.contains(doubt));
                        baseline.predecessor = Some(Box::new(snapshot));
                    }
                }
                Err(error) if matches!(error.kind, RepoErrorKind::Corrupt | RepoErrorKind::NotFound) => {
                    tracing::warn!(%error, "cannot read a parent snapshot; reading its files again");
                    baseline.disks.has_unread_parent = true;
                }
                Err(error) => return Err(error),
            }
        }
        Ok(baseline)
    }
}

/// The time at which a snapshot's files were current.
pub fn time_of_files(snapshot: &Snapshot) -> UnixMillis {
    match snapshot.commit.original_time {
        Some(taken_at) if snapshot.is_foreign() => taken_at,
        _ => snapshot.manifest.started,
    }
}

/// The objects that became suspect after the parents were made, and that the parents may therefore reference.
fn suspects_since_parents(lease: &Lease, damaged: &DamagedObjects) -> Option<BTreeSet<ObjectName>> {
    let parents = [lease.parent, lease.parent_complete].into_iter().flatten();
    let Some(oldest_epoch) = parents.map(|parent| parent.epoch).min() else { return Some(BTreeSet::new()) };
    suspects_since_epoch(oldest_epoch, lease, damaged)
}

/// The objects that came under suspicion of damage after `epoch`, plus those that this backup found damaged. `None` if
/// an index segment is among them, because the affected chunks are then unknown.
pub fn suspects_since_epoch(epoch: u64, lease: &Lease, damaged: &DamagedObjects) -> Option<BTreeSet<ObjectName>> {
    let newer_suspects = lease.view.suspects.iter().filter(|suspect| suspect.epoch > epoch);
    let damaged_names = damaged.keys().into_iter().map(|key| Some(key.name));
    newer_suspects.map(|suspect| (!suspect.is_segment).then_some(suspect.name)).chain(damaged_names).collect()
}

/// The counts of cloud-only items in a parent snapshot.
#[derive(Clone, Copy)]
pub struct CloudOnlyCounts {
    snapshot: SnapshotId,
    not_stored: NotStoredCounts,
}

impl CloudOnlyCounts {
    /// Warns if files that the parent has kept seem to be left out now, because no later backup brings them back.
    pub fn warn_of_dropped_files(self, outcome: &BackupOutcome, progress: &RunProgress) {
        let before = self.not_stored;
        let now = outcome.not_stored;
        if outcome.commit_facts.complete && now.cloud_kept < before.cloud_kept && now.cloud_only > before.cloud_only {
            progress.warn(format!(
                "This backup keeps fewer cloud-only files than snapshot {}, and leaves out more. That snapshot may be \
                 the last one that has them. To back them up again, make them available offline.",
                self.snapshot.short()
            ));
        }
    }
}

/// Whether a snapshot was made of a backup's sources with its exclusions, so that the backup will be about as large.
fn has_same_sources_and_rules(run: &BackupRun, snapshot: &Snapshot) -> bool {
    let sources: BTreeSet<_> = run.sources.iter().map(|source| source.as_os_str().to_owned()).collect();
    let earlier_sources: BTreeSet<_> = snapshot.manifest.paths.iter().map(paths::to_os_string).collect();
    sources == earlier_sources && run.rules.match_manifest(&snapshot.manifest)
}
