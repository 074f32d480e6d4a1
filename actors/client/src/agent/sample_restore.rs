//! Restores a random sample of a snapshot's files as a user's restore does, and compares them with their originals.

use std::{io, sync::Arc};

use env::{
    Files,
    files::{LOCKS, SourceFile},
    run_blocking,
};
use protocol::{
    format::tree::{Entry, What},
    ids::Hash,
    limits,
    path::{Path, PathBuf},
    replicated::{Cause, SnapshotRecord},
};
use repo::{CancellationToken, RepoError};

use super::run_log::Finished;
use crate::{Client, JobLimits, Reader, RestoreRequest};

/// The limits on the size of a sample.
#[derive(Debug, Clone, Copy)]
pub(super) struct SampleSize {
    file_bytes_max: u64,
    total_bytes_max: u64,
}

impl SampleSize {
    /// The sample of every check.
    pub const SMALL: Self =
        Self { file_bytes_max: limits::CHECK_SAMPLE_BYTES_MAX, total_bytes_max: limits::CHECK_SAMPLE_BYTES_MAX };
    /// The sample of an ordered test restore.
    pub const LARGE: Self = Self { file_bytes_max: limits::TEST_RESTORE_FILE_BYTES_MAX, total_bytes_max: u64::MAX };
}

struct SampledFile {
    path: PathBuf,
    entry: Entry,
    len: u64,
}

/// The result of restoring one file.
enum Trial {
    Passed,
    /// Its data is archived on purpose, which says nothing about its integrity.
    Archived,
    Failed(Cause, String),
}

impl Client {
    /// Adds failures to `finished`, and returns the number of files that were restored correctly.
    pub(super) async fn restore_sample(
        &mut self,
        snapshot: &SnapshotRecord,
        size: SampleSize,
        finished: &mut Finished,
        cancel: &CancellationToken,
    ) -> Result<u64, RepoError> {
        let mut bytes_left = size.total_bytes_max;
        let mut restored = 0;
        for file in self.sample(snapshot, size.file_bytes_max, cancel).await? {
            let Some(left) = bytes_left.checked_sub(file.len) else { continue };
            bytes_left = left;

            let path = file.path.clone();
            let trial = self.restore_and_compare(snapshot, file, cancel).await;
            // If this fails, the next call empties the directory.
            let _ = self.empty_scratch_directory().await;
            match trial? {
                Trial::Passed => restored += 1,
                Trial::Archived => {}
                Trial::Failed(cause, why) => {
                    finished.run.problems += 1;
                    finished.fail(cause, &format!("{}: {why}", path.display()));
                }
            }
        }
        Ok(restored)
    }

    async fn empty_scratch_directory(&self) -> Result<PathBuf, RepoError> {
        let host = self.env.host.clone();
        let created = run_blocking(&*self.env.blocking, move || host.scratch()).await;
        created.map_err(|error| RepoError::internal("cannot create a temporary directory").because(error))
    }

    async fn restore_and_compare(
        &mut self,
        snapshot: &SnapshotRecord,
        file: SampledFile,
        cancel: &CancellationToken,
    ) -> Result<Trial, RepoError> {
        let target = self.empty_scratch_directory().await?;
        let copy = target.join(file.path.file_name().unwrap_or_default());
        let request = RestoreRequest {
            snapshot: snapshot.clone(),
            path: Some(file.path.clone()),
            target,
            options: Default::default(),
            limits: JobLimits::default(),
        };
        let outcome = self.restore(request, Arc::default(), cancel.clone()).await?;
        let problem = outcome.problems.named.first().map(|problem| problem.reason.clone());

        let files = self.env.files.clone();
        let compared = run_blocking(&*self.env.blocking, move || is_same(&*files, &copy, &file)).await;
        // A full disk on this machine is no reason to distrust the backup.
        let cause = if outcome.has_damage { Cause::DAMAGED } else { Cause::OTHER };
        Ok(match (compared, problem) {
            (Ok(true), _) => Trial::Passed,
            _ if outcome.has_archived => Trial::Archived,
            (_, Some(problem)) => Trial::Failed(cause, problem),
            (Ok(false), None) => Trial::Failed(Cause::DAMAGED, "it differs from the original".into()),
            (Err(error), None) => Trial::Failed(cause, format!("the restored file cannot be read: {error}")),
        })
    }

    /// Samples files uniformly (Vitter's algorithm R). Skips files whose flags would prevent deleting the copy.
    async fn sample(
        &mut self,
        snapshot: &SnapshotRecord,
        file_bytes_max: u64,
        cancel: &CancellationToken,
    ) -> Result<Vec<SampledFile>, RepoError> {
        let mut sample = Vec::new();
        let mut seen = 0_u64;
        let rng = self.env.rng.clone();
        let mut visit = |path: &Path, entry: &Entry| {
            if let What::File { len, .. } = entry.what
                && (1..=file_bytes_max).contains(&len)
                && entry.flags & LOCKS == 0
            {
                seen += 1;
                let file = || SampledFile { path: path.to_owned(), entry: entry.clone(), len };
                if sample.len() < limits::CHECK_SAMPLE_FILES_MAX {
                    sample.push(file());
                } else if let Some(slot) = sample.get_mut((u64::from_le_bytes(rng.array()) % seen) as usize) {
                    *slot = file();
                }
            }
            !cancel.is_cancelled()
        };
        self.ls(snapshot, "/".into(), true, &mut visit).await?;
        if cancel.is_cancelled() { Err(RepoError::cancelled()) } else { Ok(sample) }
    }
}

/// Whether a copy has the stored length and, if the original is unchanged since the backup, the same content.
fn is_same(files: &dyn Files, copy: &Path, file: &SampledFile) -> io::Result<bool> {
    let SampledFile { path: original, entry, len: stored_len } = file;
    let read =
        |path: &Path| files.open_parent(path).and_then(|(directory, name)| directory.file(name)).and_then(digest);
    let (len, restored) = read(copy)?;
    let times = (entry.attributes.mtime, entry.attributes.ctime);
    let is_unchanged =
        || files.stat(original).is_ok_and(|now| (now.mtime, now.ctime) == times && now.usn == entry.usn());
    let differs = !entry.unsettled
        && is_unchanged()
        && read(original).is_ok_and(|(_, there)| there != restored)
        && is_unchanged();
    Ok(len == *stored_len && !differs)
}

fn digest(mut file: Box<dyn SourceFile>) -> io::Result<(u64, Hash)> {
    let mut hasher = blake3::Hasher::new();
    let mut buffer = vec![0; 64 << 10];
    while let read @ 1.. = file.read(&mut buffer)? {
        hasher.update(&buffer[..read]);
    }
    Ok((hasher.count(), Hash(*hasher.finalize().as_bytes())))
}
