//! Checks the newest snapshot on the client, which can decrypt it, by verification or a test restore.

use std::{io, sync::Arc};

use control::snapshots::in_time_order;
use env::{
    Files,
    files::{LOCKS, SourceFile},
    run_blocking,
};
use protocol::{
    format::tree::{Entry, What},
    ids::Hash,
    path::{Path, PathBuf},
    replicated::{Cause, SnapshotRecord},
};
use repo::{CancellationToken, ReadData, RepoError};

use super::run_log::Finished;
use crate::{Client, JobLimits, Reader, RestoreRequest, backup::by_policy::cause};

/// The number of files in a test restore, and the maximum size of each.
const SAMPLE_FILES: usize = 16;
const SAMPLE_BYTES_MAX: u64 = 64 << 20;

/// A way to check a snapshot.
#[derive(Debug, Clone, Copy)]
pub enum Check {
    /// Verify its structure, and read this percentage of its packs.
    Verify(u8),
    /// Restore sample files to a temporary directory, and compare them with the originals that are unchanged.
    Restore,
}

impl Client {
    /// Checks the newest complete snapshot. Imports are ordered by their original time.
    pub async fn check(&mut self, check: Check, cancel: &CancellationToken) -> Finished {
        let mut finished = Finished::at(self.env.clock.now());
        let done = async {
            let snapshots = self.snapshots().await?;
            let Some(newest) = in_time_order(&snapshots).into_iter().rfind(|it| it.commit.complete).cloned() else {
                finished.fail(Cause::NO_SNAPSHOT, "there is no snapshot yet");
                return Ok(());
            };
            match check {
                Check::Verify(percent) => self.verify_one(newest, percent, &mut finished, cancel).await,
                Check::Restore => self.restore_sample(newest, &mut finished, cancel).await,
            }
        };
        if let Err(error) = Box::pin(done).await {
            finished.fail(cause(&error), &error.full_message());
        }
        finished
    }

    async fn verify_one(
        &mut self,
        snapshot: SnapshotRecord,
        percent: u8,
        finished: &mut Finished,
        cancel: &CancellationToken,
    ) -> Result<(), RepoError> {
        let read = match percent {
            0 => ReadData::Nothing,
            1..100 => ReadData::Sample(f64::from(percent) / 100.0),
            _ => ReadData::All,
        };
        let report = self.verify(&[snapshot], read, JobLimits::default(), Arc::default(), cancel.clone()).await?;
        finished.run.files = report.entries;
        finished.run.problems = report.damages_count;
        for damage in &report.damages {
            finished.fail(Cause::DAMAGED, &format!("{}: {} {}", damage.object, damage.reason, damage.files.join(" ")));
        }
        Ok(())
    }

    async fn restore_sample(
        &mut self,
        snapshot: SnapshotRecord,
        finished: &mut Finished,
        cancel: &CancellationToken,
    ) -> Result<(), RepoError> {
        let env = self.env.clone();
        let scratch = || {
            let host = env.host.clone();
            run_blocking(&*env.blocking, move || host.scratch())
        };
        let sample = self.sample(&snapshot, cancel).await?;
        if sample.is_empty() {
            finished
                .fail(Cause::OTHER, "the snapshot has no file suitable for a test restore: all are empty or too large");
        }
        for (path, entry) in sample {
            let target = scratch()
                .await
                .map_err(|error| RepoError::internal("cannot create a temporary directory").because(error))?;
            let copy = target.join(path.file_name().unwrap_or_default());
            let snapshot = snapshot.clone();
            let options = Default::default();
            let means = JobLimits::default();
            let request = RestoreRequest { snapshot, path: Some(path.clone()), target, options, limits: means };
            let restored = self.restore(request, Arc::default(), cancel.clone()).await;
            let files = env.files.clone();
            let original = path.clone();
            let is_same = run_blocking(&*env.blocking, move || is_same(&*files, &copy, &original, &entry)).await;
            // Empty the temporary directory. If this fails, the next call does it.
            let _ = scratch().await;
            let restored = restored?;
            finished.run.files += 1;
            if !is_same {
                finished.run.problems += 1;
                let reason =
                    restored.problems.named.first().map_or("it differs from the original", |problem| &problem.reason);
                finished.fail(Cause::DAMAGED, &format!("{}: {reason}", path.display()));
            }
        }
        Ok(())
    }

    /// Samples files uniformly (Vitter's algorithm R). Skips files whose flags would prevent deleting the copy.
    async fn sample(
        &mut self,
        snapshot: &SnapshotRecord,
        cancel: &CancellationToken,
    ) -> Result<Vec<(PathBuf, Entry)>, RepoError> {
        let mut sample = Vec::new();
        let mut seen = 0_u64;
        let rng = self.env.rng.clone();
        let mut visit = |path: &Path, entry: &Entry| {
            if matches!(entry.what, What::File { len: 1..=SAMPLE_BYTES_MAX, .. }) && entry.flags & LOCKS == 0 {
                seen += 1;
                if sample.len() < SAMPLE_FILES {
                    sample.push((path.to_owned(), entry.clone()));
                } else if let Some(place) = sample.get_mut((u64::from_le_bytes(rng.array()) % seen) as usize) {
                    *place = (path.to_owned(), entry.clone());
                }
            }
            !cancel.is_cancelled()
        };
        self.ls(snapshot, "/".into(), true, &mut visit).await?;
        if cancel.is_cancelled() { Err(RepoError::cancelled()) } else { Ok(sample) }
    }
}

/// Whether a copy has the stored length and, if the original is unchanged since the backup, the same content.
fn is_same(files: &dyn Files, copy: &Path, original: &Path, entry: &Entry) -> bool {
    let read = |path| files.open_parent(path).and_then(|(directory, name)| directory.file(name)).and_then(digest);
    let Ok((len, restored)) = read(copy) else { return false };
    let times = (entry.attributes.mtime, entry.attributes.ctime);
    let is_unchanged =
        || files.stat(original).is_ok_and(|now| (now.mtime, now.ctime) == times && now.usn == entry.usn());
    let differs = !entry.unsettled
        && is_unchanged()
        && read(original).is_ok_and(|(_, there)| there != restored)
        && is_unchanged();
    matches!(entry.what, What::File { len: stored, .. } if stored == len) && !differs
}

fn digest(mut file: Box<dyn SourceFile>) -> io::Result<(u64, Hash)> {
    let mut hasher = blake3::Hasher::new();
    let mut buffer = vec![0; 64 << 10];
    while let read @ 1.. = file.read(&mut buffer)? {
        hasher.update(&buffer[..read]);
    }
    Ok((hasher.count(), Hash(*hasher.finalize().as_bytes())))
}
