//! Tests whether the path in a job's `wait_for` is there.

use std::{
    collections::BTreeSet,
    io::ErrorKind,
    sync::{Arc, Mutex, MutexGuard, PoisonError},
    time::Duration,
};

use env::{Env, Files, run_blocking};
use protocol::path::{Path, PathBuf};

/// A path that does not answer in this time counts as missing. It allows for a disk that has to spin up.
const PATH_TEST_TIMEOUT: Duration = Duration::from_secs(30);

/// The paths whose test has not returned. They are not tested again, so a hung mount blocks only one thread.
#[derive(Default)]
pub(crate) struct AwaitedPathTests(Arc<Mutex<BTreeSet<PathBuf>>>);

impl AwaitedPathTests {
    /// Whether the path exists, and is not an empty directory. It is false if the test times out, or if an earlier test
    /// of the path has not returned.
    pub async fn is_present(&self, env: &Env, path: &Path) -> bool {
        if !lock(&self.0).insert(path.to_owned()) {
            return false;
        }
        let running_tests = self.0.clone();
        let host_env = env.clone();
        let path = path.to_owned();
        let test = move || {
            let host_files = host_env.host.outside_container(std::slice::from_ref(&path));
            let is_there = has_content(&**host_files.as_ref().unwrap_or(&host_env.files), &path);
            lock(&running_tests).remove(&path);
            is_there
        };
        tokio::select! {
            biased;
            is_there = run_blocking(&*env.blocking, test) => is_there,
            () = env.clock.sleep(PATH_TEST_TIMEOUT) => false,
        }
    }
}

fn lock(paths: &Mutex<BTreeSet<PathBuf>>) -> MutexGuard<'_, BTreeSet<PathBuf>> {
    paths.lock().unwrap_or_else(PoisonError::into_inner)
}

/// Whether a path exists and is not an empty directory. One that may not be read counts as there, so that the backup
/// reports it. Blocks.
fn has_content(files: &dyn Files, path: &Path) -> bool {
    match files.directory(path).and_then(|directory| directory.names_up_to(1)) {
        Ok(names) => !names.is_empty(),
        Err(error) if error.kind() == ErrorKind::NotADirectory => files.stat(path).is_ok(),
        Err(error) => matches!(error.kind(), ErrorKind::FileTooLarge | ErrorKind::PermissionDenied),
    }
}
