//! The `torn-files` file, which counts for the status report the files that changed while recent backups read them.

use std::collections::BTreeMap;

use actors_net::state_file::StateFile;
use env::Env;
use protocol::{path::PathBuf, replicated::TornFiles, time::UnixMillis};
use repo::BackupOutcome;

use crate::{
    Client,
    state::{
        self,
        formats::{BackupFileCounts, JobLog},
    },
};

/// The count of a backup of named paths is dropped after this time, because that backup may never be repeated.
const NAMED_COUNT_LIFETIME_SECS: u64 = 7 * 24 * 3600;
/// The number of such counts that are kept. Any one of them is enough to raise the health issue.
const NAMED_COUNTS_MAX: usize = 64;

/// A digest of the paths that a backup has named.
pub(crate) type PathsDigest = [u8; 32];

pub(crate) fn paths_digest(sources: &[PathBuf]) -> PathsDigest {
    let mut hasher = blake3::Hasher::new();
    for source in sources {
        hasher.update(source.as_os_str().as_encoded_bytes()).update(&[0]);
    }
    *hasher.finalize().as_bytes()
}

impl BackupFileCounts {
    pub(super) fn load(env: &Env, file: &StateFile<BackupFileCounts>) -> Self {
        let mut counts = file.load(&*env.disk).unwrap_or_default();
        // No run would ever end the count of a `main` that is off.
        if counts.by_policy > 0 && JobLog::load(env).is_main_off {
            counts.by_policy = 0;
        }
        counts
    }

    /// The largest count of any one backup.
    pub(super) fn largest(&self) -> u64 {
        self.by_named_paths.values().map(|(_, count)| *count).fold(self.by_policy, u64::max)
    }

    /// Records the count of a backup. A plain backup by policy, which has no `digest`, replaces all counts. Any other
    /// replaces only that of the same paths, and drops expired ones.
    fn after_backup(mut self, digest: Option<PathsDigest>, count: u64, now: UnixMillis) -> Self {
        let Some(digest) = digest else { return Self { by_policy: count, by_named_paths: BTreeMap::new() } };
        self.by_named_paths.retain(|other, (at, _)| *other != digest && now < at.plus_secs(NAMED_COUNT_LIFETIME_SECS));
        if count > 0 && self.by_named_paths.len() < NAMED_COUNTS_MAX {
            self.by_named_paths.insert(digest, (now, count));
        }
        self
    }

    fn totals(&self) -> TornFiles {
        TornFiles { by_policy: self.by_policy, named: self.by_named_paths.values().map(|(_, count)| count).sum() }
    }
}

/// The counts for the status report.
pub(crate) fn totals(env: &Env) -> TornFiles {
    BackupFileCounts::load(env, &state::TORN_FILES).totals()
}

impl Client {
    /// Records the torn files of a backup, under the backup lock. `digest` is `None` for a plain backup by policy,
    /// whose caller sends the report.
    pub(crate) async fn record_torn_files(&self, digest: Option<PathsDigest>, outcome: &BackupOutcome) {
        self.record_count(&state::TORN_FILES, digest, outcome.problems.torn.count).await;
    }

    /// Records a count of a backup in a file of [`BackupFileCounts`].
    pub(super) async fn record_count(
        &self,
        file: &StateFile<BackupFileCounts>,
        digest: Option<PathsDigest>,
        count: u64,
    ) {
        let before = BackupFileCounts::load(&self.env, file);
        let counts = before.clone().after_backup(digest, count, self.env.clock.now());
        if counts == before {
            return;
        }
        let mut result = file.save(&self.env, counts).await;
        if result.is_ok() && digest.is_some() {
            result = self.send_status_report().await;
        }
        if let Err(failure) = result {
            tracing::warn!(%failure, file = file.name, "cannot report a count of files that need attention");
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn backup_of_other_paths_does_not_clear_a_recent_count() {
        let [home, etc] = ["/home", "/etc"].map(|path| Some(paths_digest(&[path.into()])));
        let mut counts = BackupFileCounts::default();
        for (series, count, secs, (by_policy, named)) in [
            (None, 1, 0, (1, 0)),
            (home, 2, 0, (1, 2)),
            (etc, 0, 1, (1, 2)),
            (home, 0, 2, (1, 0)),
            (home, 3, 3, (1, 3)),
            (etc, 4, 3 + NAMED_COUNT_LIFETIME_SECS, (1, 4)),
            (None, 0, 4 + NAMED_COUNT_LIFETIME_SECS, (0, 0)),
        ] {
            counts = counts.after_backup(series, count, UnixMillis(secs * 1000));
            assert_eq!(counts.totals(), TornFiles { by_policy, named }, "after {secs} s");
        }
    }
}
