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

use env::files::{Kind, LOCKS, Unsupported};
use protocol::path::{Path, PathBuf};

use self::{
    file::PartWriter,
    file_in_progress::Writing,
    flush::{Disks, Flusher},
    locks::{Lock, Locked},
    write_failures::WriteFailures,
};
use super::{
    Overwrite, RestoreOutcome,
    attributes::privileges::Rights,
    plan::compare,
    steps::{After, HardLink, Loaded, PlannedPart, Wave},
    target::{
        case_sensitivity::CaseSensitivity,
        destination::{self, Destination, Identity},
        prepare::Prepared,
    },
};
use crate::{context::Context, error::RepoError, progress::Progress};

/// The state of the write stage, which persists between batches.
pub struct Target {
    rights: Rights,
    overwrite: Overwrite,
    /// The file that the last batch did not finish.
    open: Option<Writing>,
    write_failures: Arc<WriteFailures>,
    /// The file systems that something was restored to.
    pub disks: Disks,
    /// Immutable and append-only flags to set at the end of the restore.
    locks: Vec<Lock>,
    /// The unfinished directories in which the name of a hard link was taken.
    linked_in: BTreeMap<PathBuf, CaseSensitivity>,
    pub outcome: RestoreOutcome,
}

impl Target {
    pub fn new(prepared: &Prepared, overwrite: Overwrite, write_failures: Arc<WriteFailures>) -> Self {
        let directory = prepared
            .directory
            .iter()
            .filter_map(|directory| Some((directory.metadata().ok()?.device, directory.clone())));
        let disks = directory.collect();
        let outcome = RestoreOutcome::default();
        Self {
            rights: prepared.rights,
            overwrite,
            open: None,
            write_failures,
            disks,
            locks: Vec::new(),
            linked_in: BTreeMap::new(),
            outcome,
        }
    }

    /// Sets the remaining locks and flushes everything. Most disks report a failed write only when they are flushed.
    pub async fn end(mut self, context: &Context, flusher: Flusher, path: &Path) -> RestoreOutcome {
        let locked = context.run(move || {
            for lock in std::mem::take(&mut self.locks) {
                lock.set(&mut self.outcome);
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

    /// Retries the refused files, runs the `follow_ups` steps, and then starts `large_file_start`, the file that
    /// continues in the next batch. That file comes last because it is large and could use up the space that the others
    /// need.
    fn rest(
        &mut self,
        mut writer: PartWriter,
        mut refused_files: Vec<(PlannedPart, Writing)>,
        follow_ups: Vec<After>,
        large_file_start: Option<PlannedPart>,
    ) {
        // Retry the smallest first, so that as many as possible fit.
        refused_files.sort_by_key(|(planned, _)| planned.part.len);
        for (planned, _) in refused_files {
            writer.part(planned);
        }
        for step in follow_ups {
            self.after(step);
        }
        writer.is_retry = false;
        if let Some(planned) = large_file_start {
            writer.part(planned);
        }
        let refused_again = std::mem::take(&mut writer.retries);
        for (planned, file) in refused_again {
            writer.put_aside(file, planned.part.last);
        }
        self.outcome.merge(writer.outcome);
        self.locks.extend(writer.locks);
        self.open = writer.open.or_else(|| self.open.take());
    }

    /// Runs a step that must follow the batch's files: it creates a hard link, or sets the attributes of a finished
    /// directory. Flags such as immutable are postponed to the end of the restore.
    fn after(&mut self, step: After) {
        let (path, result) = match step {
            After::HardLink(destination, link) => {
                let linked = self.link(&destination, &link);
                let linked = linked.map_err(|error| {
                    if Unsupported::of(&error).is_some() {
                        return error;
                    }
                    let reason = format!(
                        "it is a hard link to {}, and the link could not be created: {error}",
                        link.first.path().display()
                    );
                    io::Error::new(error.kind(), reason)
                });
                (destination.path, linked)
            }
            After::Leave(directory, path, attributes) => {
                self.linked_in.remove(&path);
                let metadata = directory.metadata();
                if let Ok(metadata) = &metadata {
                    self.disks.entry(metadata.device).or_insert_with(|| directory.clone());
                }
                let result = metadata
                    .and_then(|metadata| destination::adjust(&*directory, &self.rights, &metadata, &attributes));
                let flags = attributes.flags & LOCKS;
                if flags != 0 {
                    self.locks.push(Lock { what: Locked::Directory(directory), path: path.clone(), flags });
                }
                (path, result)
            }
        };

        if let Err(error) = result {
            self.outcome.failed(&path, &error, "");
        }
    }

    /// Links `destination` to the first entry of its group, unless the overwrite rule keeps the file that is there. It
    /// makes a copy if the file system refuses the link.
    fn link(&mut self, destination: &Destination, link: &HardLink) -> io::Result<()> {
        let existing = destination.stat()?;
        if existing.is_some()
            && let Some(parent) = destination.path.parent()
        {
            self.linked_in.entry(parent.to_path_buf()).or_default().check(destination)?;
        }
        if existing.as_ref().is_some_and(|existing| self.overwrite.keeps_file(existing, &link.attributes, link.len)) {
            self.outcome.kept += 1;
            return Ok(());
        }

        if let Some(existing) = &existing
            && link.attributes.kind == Kind::File
        {
            destination::check_not_device(existing, false)?;
        }

        let (source, identity) = link.first.there().ok_or_else(|| io::Error::other("that file was not restored"))?;
        match existing {
            // It is linked already.
            Some(existing) if Identity::of(&existing) == identity => {}
            Some(existing) if existing.kind == Kind::Directory && !destination.is_empty_directory()? => {
                return Err(destination::in_the_way(io::ErrorKind::DirectoryNotEmpty.into()));
            }
            existing => {
                let source_handle = source.hold(identity)?;
                let link_or_copy = |destination: &Destination| match destination
                    .directory
                    .hard_link(destination.name()?, &*source_handle)
                {
                    Err(error) if copy::has_to_copy(&error) => {
                        copy::copy(&source, identity, destination, &link.attributes).map(Some)
                    }
                    linked => linked.map(|()| None),
                };
                let made_copy =
                    destination::replace(destination, existing.map(|existing| existing.kind), link_or_copy)?;
                // Later entries of the group are linked to the copy, if possible.
                if let Some((copied, attributes_result)) = made_copy {
                    self.outcome.attributes_set(&destination.path, attributes_result);
                    link.first.is(destination, copied);
                    self.outcome.copied += 1;
                }
            }
        }
        self.outcome.others += 1;
        Ok(())
    }
}

/// Writes the files of a batch in parallel. A single writer then retries those that the target refused, and runs the
/// remaining steps.
pub async fn write(
    context: &Context,
    mut target_writer: Target,
    loaded: Loaded,
    progress: &Arc<Progress>,
) -> Result<Target, RepoError> {
    let Loaded { wave: batch, fetched } = loaded;
    let Wave { mut parts, after: follow_ups, outcome } = batch;
    let problems_before = target_writer.outcome.problems.count;
    target_writer.outcome.merge(outcome);
    target_writer.outcome.bytes_fetched += fetched.bytes_fetched;
    let mut errors = fetched.chunks.values().filter_map(|chunk| chunk.as_ref().err());
    target_writer.outcome.has_archived |= errors.any(RepoError::is_intended_archive);
    progress.bytes_moved.add(fetched.bytes_fetched);

    let rights = target_writer.rights;
    let write_failures = target_writer.write_failures.clone();
    let fetched = Arc::new(fetched);
    let new_writer = |unfinished_file, is_retry| PartWriter {
        rights,
        fetched: fetched.clone(),
        progress: progress.clone(),
        open: unfinished_file,
        outcome: RestoreOutcome::default(),
        write_failures: write_failures.clone(),
        retries: Vec::new(),
        locks: Vec::new(),
        is_retry,
    };
    let mut unfinished_file = target_writer.open.take();
    // A file that continues in the next batch is started last, because it could use up the space of the others.
    let large_file_start = parts.pop_if(|planned| planned.part.first && !planned.part.last);
    let shares = compare::share(parts, context.cores());
    let shares_count = shares.len();
    let tasks: Vec<_> = shares
        .into_iter()
        .enumerate()
        .map(|(share_number, parts)| {
            // Only the first part can continue a file from the previous batch.
            let continued = if share_number == 0 { unfinished_file.take() } else { None };
            let mut writer = new_writer(continued, false);
            context.run(move || {
                for part in parts {
                    writer.part(part);
                }
                writer
            })
        })
        .collect();
    let mut refused_files = Vec::new();
    for (share_number, writer) in futures_util::future::join_all(tasks).await.into_iter().enumerate() {
        target_writer.outcome.merge(writer.outcome);
        target_writer.locks.extend(writer.locks);
        refused_files.extend(writer.retries);
        // Only the last part can be unfinished.
        if share_number + 1 == shares_count {
            target_writer.open = writer.open;
        }
    }
    let single_writer = new_writer(None, true);
    if !refused_files.is_empty() || large_file_start.is_some() || !follow_ups.is_empty() {
        target_writer = context
            .run(move || {
                target_writer.rest(single_writer, refused_files, follow_ups, large_file_start);
                target_writer
            })
            .await;
    }
    progress.problems.add(target_writer.outcome.problems.count - problems_before);
    Ok(target_writer)
}
