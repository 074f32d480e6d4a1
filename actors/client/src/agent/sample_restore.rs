//! Restores a random sample of files as a user's restore does, and compares them with their originals.
//!
//! Invariant: a restore authenticates every chunk, so it yields what the backup has read. If the original differs, the
//! fault is on the machine, and the storage is not blamed. Such a file is part of every later sample, so that no check
//! passes by missing it.

use std::{collections::BTreeMap, io};

use env::{
    Files,
    files::{IMMUTABLE_FLAGS, SourceFile},
    run_blocking,
};
use protocol::{
    format::tree::{Entry, EntryContent},
    ids::Hash,
    job::JobId,
    limits,
    path::{Path, PathBuf},
    replicated::{Cause, SnapshotRecord},
};
use repo::{CancellationToken, RepoError};

use crate::{Client, ResourceLimits, RestoreRequest, SnapshotReader, runs::FinishedRun, state};

/// The limits on the size of one job's sample.
#[derive(Debug, Clone, Copy)]
pub(super) struct SampleSize {
    file_bytes_max: u64,
    total_bytes_max: u64,
}

impl SampleSize {
    /// No random files.
    pub const NONE: Self = Self { file_bytes_max: 0, total_bytes_max: 0 };
    /// The sample of every check that reads data.
    pub const SMALL: Self =
        Self { file_bytes_max: limits::CHECK_SAMPLE_BYTES_MAX, total_bytes_max: limits::CHECK_SAMPLE_BYTES_MAX };
    /// The sample of an ordered test restore.
    pub const LARGE: Self = Self { file_bytes_max: limits::TEST_RESTORE_FILE_BYTES_MAX, total_bytes_max: u64::MAX };
}

struct SampledFile {
    /// The position of its snapshot among the sampled ones.
    snapshot_index: usize,
    path: PathBuf,
    entry: Entry,
    len: u64,
}

/// A uniform sample of the files that were seen so far (Vitter's algorithm R).
#[derive(Default)]
struct FileReservoir {
    files: Vec<SampledFile>,
    seen_count: u64,
}

/// The result of restoring one file.
enum SampleResult {
    Passed,
    /// It was restored correctly, and the original has other content under the same timestamps.
    OriginalDiffers,
    /// Its data is archived on purpose, which says nothing about its integrity.
    Archived,
    Failed(Cause, String),
}

impl Client {
    /// Restores a sample of the snapshots' files, and those that differed from their originals in an earlier check.
    /// Adds failures to `finished`, and returns the number of files that were restored correctly.
    pub(super) async fn restore_sample(
        &mut self,
        snapshots: &[SnapshotRecord],
        size: SampleSize,
        finished: &mut FinishedRun,
        cancel: &CancellationToken,
    ) -> Result<u64, RepoError> {
        let suspected = state::DIFFERING.load(&*self.env.disk).unwrap_or_default();
        let mut restored = 0;
        let mut differing = Vec::new();
        let mut still_suspected = Vec::new();
        for file in self.choose_sample(snapshots, size, &suspected, cancel).await? {
            let path = file.path.to_string_lossy().into_owned();
            let result = self.restore_and_compare(&snapshots[file.snapshot_index], file, cancel).await;
            // If this fails, the next call empties the directory.
            let _ = self.empty_scratch_directory().await;
            let result = result?;
            let stays_suspected = match result {
                SampleResult::Passed => false,
                SampleResult::OriginalDiffers => true,
                // Nothing was compared, so an earlier suspicion stands.
                SampleResult::Archived | SampleResult::Failed(..) => suspected.contains(&path),
            };
            if stays_suspected {
                still_suspected.push(path.clone());
            }
            match result {
                SampleResult::Passed => restored += 1,
                SampleResult::OriginalDiffers => {
                    restored += 1;
                    differing.push(path);
                }
                SampleResult::Archived => {}
                SampleResult::Failed(cause, why) => {
                    finished.run.problems += 1;
                    finished.fail(cause, &format!("{path}: {why}"));
                }
            }
        }

        // The first cause counts, and this one must not hide a failed restore.
        for path in differing {
            let why = "it differs from its intact backup, although its timestamps have not changed";
            finished.run.problems += 1;
            finished.fail(Cause::ORIGINAL_DIFFERS, &format!("{path}: {why}"));
        }
        still_suspected.truncate(limits::CHECK_SAMPLE_FILES_MAX);
        if still_suspected != suspected
            && let Err(failure) = state::DIFFERING.save(&self.env, still_suspected).await
        {
            tracing::warn!(%failure, "cannot save the list of files that differ from their backups");
        }
        Ok(restored)
    }

    async fn empty_scratch_directory(&self) -> Result<PathBuf, RepoError> {
        let host = self.env.host.clone();
        let created = run_blocking(&*self.env.blocking, move || host.scratch()).await;
        created.map_err(|error| RepoError::internal("cannot create a temporary directory").because(error))
    }

    /// Restores one file into the scratch directory, and judges the copy by its stored length and by the original.
    async fn restore_and_compare(
        &mut self,
        snapshot: &SnapshotRecord,
        file: SampledFile,
        cancel: &CancellationToken,
    ) -> Result<SampleResult, RepoError> {
        let target = self.empty_scratch_directory().await?;
        let copy = target.join(file.path.file_name().unwrap_or_default());
        let request = RestoreRequest {
            snapshot: snapshot.clone(),
            path: Some(file.path.clone()),
            target,
            options: Default::default(),
            limits: ResourceLimits::of_agent(),
        };
        let outcome = self.restore_for_check(request, cancel.clone()).await?;
        let problem = outcome.problems.listed.first().map(|problem| problem.reason.clone());

        let files = self.env.files.clone();
        let compared = run_blocking(&*self.env.blocking, move || compare_with_original(&*files, &copy, &file)).await;
        // A full disk on this machine is no reason to distrust the backup.
        let cause = if outcome.has_damage { Cause::DAMAGED } else { Cause::OTHER };
        Ok(match (compared, problem) {
            (Ok(CopyComparison::Same), _) => SampleResult::Passed,
            _ if outcome.has_archived => SampleResult::Archived,
            (_, Some(problem)) => SampleResult::Failed(cause, problem),
            (Ok(CopyComparison::OriginalDiffers), None) if !outcome.has_damage => SampleResult::OriginalDiffers,
            (Ok(_), None) => SampleResult::Failed(Cause::DAMAGED, "it was not restored completely".into()),
            (Err(error), None) => SampleResult::Failed(cause, format!("the restored file cannot be read: {error}")),
        })
    }

    /// Returns the `suspected` files, and a sample of the others for each job. In a common sample, a job with one
    /// dump would never appear beside a million files. Skips files whose flags would prevent deleting the copy.
    async fn choose_sample(
        &mut self,
        snapshots: &[SnapshotRecord],
        size: SampleSize,
        suspected: &[String],
        cancel: &CancellationToken,
    ) -> Result<Vec<SampledFile>, RepoError> {
        if size.file_bytes_max == 0 && suspected.is_empty() {
            return Ok(Vec::new());
        }
        let mut chosen = Vec::new();
        let mut reservoirs: BTreeMap<Option<JobId>, FileReservoir> = BTreeMap::new();
        let rng = self.env.rng.clone();
        for (snapshot_index, snapshot) in snapshots.iter().enumerate() {
            let FileReservoir { files: random, seen_count: seen } =
                reservoirs.entry(snapshot.commit.series.job()).or_default();
            let mut visit = |path: &Path, entry: &Entry| {
                if let EntryContent::File { len, .. } = entry.what
                    && entry.flags & IMMUTABLE_FLAGS == 0
                {
                    let file = || SampledFile { snapshot_index, path: path.to_owned(), entry: entry.clone(), len };
                    if suspected.iter().any(|other| *other == path.to_string_lossy()) {
                        chosen.push(file());
                    } else if (1..=size.file_bytes_max).contains(&len) {
                        *seen += 1;
                        if random.len() < limits::CHECK_SAMPLE_FILES_MAX {
                            random.push(file());
                        } else if let Some(slot) = random.get_mut((u64::from_le_bytes(rng.array()) % *seen) as usize) {
                            *slot = file();
                        }
                    }
                }
                !cancel.is_cancelled()
            };
            self.ls(snapshot, "/".into(), true, &mut visit).await?;
        }
        if cancel.is_cancelled() {
            return Err(RepoError::cancelled());
        }

        for reservoir in reservoirs.into_values() {
            let mut bytes_left = size.total_bytes_max;
            for file in reservoir.files {
                if let Some(left) = bytes_left.checked_sub(file.len) {
                    bytes_left = left;
                    chosen.push(file);
                }
            }
        }
        Ok(chosen)
    }
}

/// The result of comparing a restored file.
enum CopyComparison {
    Same,
    WrongLength,
    OriginalDiffers,
}

/// Compares a copy with the stored length and, if the original is unchanged since the backup, with its content.
fn compare_with_original(files: &dyn Files, copy: &Path, file: &SampledFile) -> io::Result<CopyComparison> {
    let SampledFile { path: original, entry, len: stored_len, .. } = file;
    let read = |path: &Path| {
        files.open_parent(path).and_then(|(directory, name)| directory.file(name)).and_then(length_and_hash)
    };
    let (len, restored_hash) = read(copy)?;
    if len != *stored_len {
        return Ok(CopyComparison::WrongLength);
    }

    let times = (entry.attributes.mtime, entry.attributes.ctime);
    let is_unchanged = || {
        files
            .stat(original)
            .is_ok_and(|metadata| (metadata.mtime, metadata.ctime) == times && metadata.usn == entry.usn())
    };
    // The timestamps are tested again after the read, because somebody may write to the original meanwhile.
    let differs = !entry.unsettled
        && is_unchanged()
        && read(original).is_ok_and(|(_, original_hash)| original_hash != restored_hash)
        && is_unchanged();
    Ok(if differs { CopyComparison::OriginalDiffers } else { CopyComparison::Same })
}

fn length_and_hash(mut file: Box<dyn SourceFile>) -> io::Result<(u64, Hash)> {
    let mut hasher = blake3::Hasher::new();
    let mut buffer = vec![0; 64 << 10];
    while let read @ 1.. = file.read(&mut buffer)? {
        hasher.update(&buffer[..read]);
    }
    Ok((hasher.count(), Hash(*hasher.finalize().as_bytes())))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::tests::History;

    #[tokio::test]
    async fn copy_is_compared_with_its_stored_length_and_with_an_unchanged_original() {
        let mut history = History::with_files(&["/a/file"]);
        let record = history.back_up(&["/a"]).await;
        let mut entries = Vec::new();
        let mut visit = |_: &Path, entry: &Entry| {
            entries.push(entry.clone());
            true
        };
        history.ls(&record, "/a/file".into(), false, &mut visit).await.unwrap();
        let file = SampledFile { snapshot_index: 0, path: "/a/file".into(), entry: entries.remove(0), len: 7 };
        let files = &*history.world.files;
        let compare = |content: &str| {
            files.write("/copy", content);
            compare_with_original(files, Path::new("/copy"), &file).unwrap()
        };

        assert!(matches!(compare("/a/file"), CopyComparison::Same));
        assert!(matches!(compare("/a/fil"), CopyComparison::WrongLength));
        assert!(matches!(compare("/a/fill"), CopyComparison::OriginalDiffers));
        files.change("/a/file", |metadata| metadata.ctime.secs += 1);
        assert!(matches!(compare("/a/fill"), CopyComparison::Same));
    }
}
