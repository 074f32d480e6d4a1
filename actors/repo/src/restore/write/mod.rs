//! The write stage of a restore: writes a batch's files on all cores, then runs the steps that depend on them.
//!
//! `file` writes the parts of one file, `resumable` continues an interrupted one, and `write_failures` remembers a full
//! disk. `locks` and `flush` finish the restore.

pub(super) mod copy;
pub(super) mod file;
pub(super) mod file_in_progress;
pub(super) mod flush;
pub(super) mod locks;
pub(super) mod resumable;
pub(super) mod write_failures;

use std::{collections::BTreeMap, io, sync::Arc};

use env::files::{Directory, IMMUTABLE_FLAGS, Kind, UnsupportedMetadata};
use protocol::path::{Path, PathBuf};

use self::{
    file::PartWriter,
    file_in_progress::FileInProgress,
    flush::{DiskFlusher, WrittenDisks},
    locks::{InodeLock, LockedEntry},
    write_failures::WriteFailures,
};
use super::{
    OverwritePolicy, RestoreOutcome,
    attributes::privileges::RestoreRights,
    plan::compare,
    steps::{FollowUpStep, LoadedBatch, PlannedHardLink, PlannedPart, RestoreBatch},
    target::{
        case_sensitivity::NameCollisionGuard,
        destination::{self, EntryDestination, InodeIdentity},
        prepare::PreparedTarget,
    },
    toctou_guard,
};
use crate::{context::RepoContext, error::RepoError, progress::RunProgress};

/// The state of the write stage, which persists between batches.
pub struct TargetWriter {
    rights: RestoreRights,
    overwrite: OverwritePolicy,
    target: Option<Arc<dyn Directory>>,
    /// The file that the last batch did not finish.
    unfinished_file: Option<FileInProgress>,
    write_failures: Arc<WriteFailures>,
    /// The file systems that something was restored to.
    pub disks: WrittenDisks,
    /// Immutable and append-only flags to set at the end of the restore.
    deferred_locks: Vec<InodeLock>,
    /// The unfinished directories in which the name of a hard link was taken.
    collision_guards: BTreeMap<PathBuf, NameCollisionGuard>,
    pub outcome: RestoreOutcome,
}

impl TargetWriter {
    pub fn new(prepared: &PreparedTarget, overwrite: OverwritePolicy, write_failures: Arc<WriteFailures>) -> Self {
        let directory = prepared
            .directory
            .iter()
            .filter_map(|directory| Some((directory.metadata().ok()?.device, directory.clone())));
        let disks = directory.collect();
        let outcome = RestoreOutcome::default();
        Self {
            rights: prepared.rights,
            overwrite,
            target: prepared.directory.clone(),
            unfinished_file: None,
            write_failures,
            disks,
            deferred_locks: Vec::new(),
            collision_guards: BTreeMap::new(),
            outcome,
        }
    }

    /// Sets the deferred immutable and append-only flags, and flushes everything. Most disks report a failed write only
    /// when they are flushed.
    pub async fn finish(mut self, context: &RepoContext, flusher: DiskFlusher, path: &Path) -> RestoreOutcome {
        let locked = context.run_blocking(move || {
            for lock in std::mem::take(&mut self.deferred_locks) {
                lock.apply(&mut self.outcome);
            }
            self
        });
        let Self { disks, mut outcome, .. } = locked.await;
        if let Some(error) = flusher.finish(context, &disks).await {
            let problem = format!(
                "the restored data could not be flushed to disk and may be incomplete; restore to \
                    another disk: {error}"
            );
            outcome.problems.add(path, problem);
        }
        outcome
    }

    /// Retries the files that a full or read-only target refused, runs the `follow_ups` steps, and then starts
    /// `large_file_start`, the file that continues in the next batch. That file comes last because it is large and
    /// could use up the space that the others need.
    fn finish_batch(
        &mut self,
        mut writer: PartWriter,
        mut refused_files: Vec<(PlannedPart, FileInProgress)>,
        follow_ups: Vec<FollowUpStep>,
        large_file_start: Option<PlannedPart>,
    ) {
        // Retry the smallest first, so that as many as possible fit.
        refused_files.sort_by_key(|(planned, _)| planned.part.file_len);
        for (planned, _) in refused_files {
            writer.write_part(planned);
        }
        for step in follow_ups {
            self.run_follow_up(step);
        }
        // The progress has counted the bytes of the retried files already, but not those of the large one.
        writer.is_retry = false;
        if let Some(planned) = large_file_start {
            writer.write_part(planned);
        }
        let refused_again = std::mem::take(&mut writer.refused_files);
        for (planned, file) in refused_again {
            writer.report_and_carry_over(file, planned.part.is_last);
        }
        self.outcome.merge(writer.outcome);
        self.deferred_locks.extend(writer.deferred_locks);
        self.unfinished_file = writer.unfinished_file.or_else(|| self.unfinished_file.take());
    }

    /// Runs a step that must follow the batch's files: it creates a hard link, or sets the attributes of a finished
    /// directory. Flags such as immutable are postponed to the end of the restore.
    fn run_follow_up(&mut self, step: FollowUpStep) {
        let (path, result) = match step {
            FollowUpStep::HardLink(destination, link) => {
                let linked = self.create_hard_link(&destination, &link);
                let linked = linked.map_err(|error| {
                    // A limitation of the target must keep its type, by which `record_failure` recognizes it.
                    if UnsupportedMetadata::of(&error).is_some() {
                        return error;
                    }
                    let reason = format!(
                        "it is a hard link to {}, and the link could not be created: {error}",
                        link.source.path().display()
                    );
                    io::Error::new(error.kind(), reason)
                });
                (destination.path, linked)
            }
            FollowUpStep::FinishDirectory(directory, path, attributes, _unlocked) => {
                self.collision_guards.remove(&path);
                let metadata = directory.metadata();
                if let Ok(metadata) = &metadata {
                    // Each file system that was written to is flushed at the end.
                    self.disks.entry(metadata.device).or_insert_with(|| directory.clone());
                }
                let Some(attributes) = attributes else { return };
                let result = metadata.and_then(|metadata| {
                    destination::set_attributes_if_different(&*directory, &self.rights, &metadata, &attributes)
                });
                let result = match result {
                    Err(error) if self.target.as_ref().is_some_and(|target| Arc::ptr_eq(target, &directory)) => {
                        if let Ok(kept) = directory.metadata()
                            && self.rights.target_stores_modes
                        {
                            toctou_guard::warn_if_exposed(&*directory, &kept, &attributes, &path);
                        }
                        self.outcome.record_target_failure(&path, error);
                        Ok(())
                    }
                    other => other,
                };
                let flags = attributes.flags & IMMUTABLE_FLAGS;
                if flags != 0 {
                    self.deferred_locks.push(InodeLock {
                        entry: LockedEntry::Directory(directory),
                        path: path.clone(),
                        flags,
                    });
                }
                (path, result)
            }
        };

        if let Err(error) = result {
            self.outcome.record_failure(&path, &error, "");
        }
    }

    /// Links `destination` to the first entry of its group, unless the overwrite rule keeps the file that is there. It
    /// makes a copy if the file system refuses the link.
    fn create_hard_link(&mut self, destination: &EntryDestination, link: &PlannedHardLink) -> io::Result<()> {
        let existing = destination.stat()?;
        if existing.is_some()
            && let Some(parent) = destination.path.parent()
        {
            self.collision_guards.entry(parent.to_path_buf()).or_default().require_exact_name(destination)?;
        }
        if existing.as_ref().is_some_and(|existing| self.overwrite.keeps_file(existing, &link.attributes, link.len)) {
            self.outcome.record_kept(&destination.path);
            return Ok(());
        }

        if let Some(existing) = &existing
            && link.attributes.kind == Kind::File
        {
            destination::check_not_device(existing, false)?;
        }

        let (source, identity) =
            link.source.restored_entry().ok_or_else(|| io::Error::other("that file was not restored"))?;
        match existing {
            // It is linked already.
            Some(existing) if InodeIdentity::of(&existing) == identity => {
                self.outcome.unchanged += 1;
                return Ok(());
            }
            existing => {
                let source_handle = source.open_verified(identity)?;
                let _unlocked_source = source.unlock(&source_handle.metadata()?, &link.attributes)?;
                let _unlocked = existing.as_ref().map(|old| destination.unlock(old, &link.attributes)).transpose()?;
                let link_or_copy = |destination: &EntryDestination| match destination
                    .directory
                    .hard_link(destination.name()?, &*source_handle)
                {
                    Err(error) if copy::is_link_refused(&error) => {
                        copy::copy_entry(&source, identity, destination, &link.attributes).map(Some)
                    }
                    linked => linked.map(|()| None),
                };
                let made_copy =
                    destination::create_or_replace(destination, existing.map(|existing| existing.kind), link_or_copy)?;
                // Later entries of the group are linked to the copy, if possible.
                if let Some((copied, attributes_result)) = made_copy {
                    self.outcome.record_attributes_result(&destination.path, attributes_result);
                    link.source.record_restored(destination, copied);
                    self.outcome.links_copied += 1;
                }
            }
        }
        self.outcome.others += 1;
        Ok(())
    }
}

/// Writes the files of a batch in parallel. A single writer then retries those that the target refused, and runs the
/// remaining steps.
pub async fn write_batch(
    context: &RepoContext,
    mut target_writer: TargetWriter,
    loaded: LoadedBatch,
    progress: &Arc<RunProgress>,
) -> Result<TargetWriter, RepoError> {
    let LoadedBatch { batch, fetched } = loaded;
    let RestoreBatch { mut parts, follow_ups, outcome, .. } = batch;
    let problems_before = target_writer.outcome.problems.count;
    target_writer.outcome.merge(outcome);
    target_writer.outcome.bytes_fetched += fetched.bytes_fetched;
    let mut errors = fetched.chunks.values().filter_map(|chunk| chunk.as_ref().err());
    target_writer.outcome.has_archived |= errors.any(RepoError::is_archived_on_purpose);
    progress.bytes_moved.add(fetched.bytes_fetched);

    let rights = target_writer.rights;
    let overwrite = target_writer.overwrite;
    let write_failures = target_writer.write_failures.clone();
    let fetched = Arc::new(fetched);
    let new_writer = |unfinished_file, is_retry| PartWriter {
        rights,
        overwrite,
        fetched: fetched.clone(),
        progress: progress.clone(),
        unfinished_file,
        outcome: RestoreOutcome::default(),
        write_failures: write_failures.clone(),
        refused_files: Vec::new(),
        deferred_locks: Vec::new(),
        is_retry,
    };
    let mut unfinished_file = target_writer.unfinished_file.take();
    // A file that continues in the next batch is started last, because it could use up the space of the others.
    let large_file_start = parts.pop_if(|planned| planned.part.is_first && !planned.part.is_last);
    let shares = compare::split_among_cores(parts, context.cores());
    let shares_count = shares.len();
    let tasks: Vec<_> = shares
        .into_iter()
        .enumerate()
        .map(|(share_number, parts)| {
            // Only the first part can continue a file from the previous batch.
            let continued = if share_number == 0 { unfinished_file.take() } else { None };
            let is_retry = false;
            let mut writer = new_writer(continued, is_retry);
            context.run_blocking(move || {
                for part in parts {
                    writer.write_part(part);
                }
                writer
            })
        })
        .collect();
    let mut refused_files = Vec::new();
    for (share_number, writer) in futures_util::future::join_all(tasks).await.into_iter().enumerate() {
        target_writer.outcome.merge(writer.outcome);
        target_writer.deferred_locks.extend(writer.deferred_locks);
        refused_files.extend(writer.refused_files);
        // Only the last part can be unfinished.
        if share_number + 1 == shares_count {
            target_writer.unfinished_file = writer.unfinished_file;
        }
    }
    let is_retry = true;
    let single_writer = new_writer(None, is_retry);
    if !refused_files.is_empty() || large_file_start.is_some() || !follow_ups.is_empty() {
        target_writer = context
            .run_blocking(move || {
                target_writer.finish_batch(single_writer, refused_files, follow_ups, large_file_start);
                target_writer
            })
            .await;
    }
    progress.problems.add(target_writer.outcome.problems.count - problems_before);
    Ok(target_writer)
}
