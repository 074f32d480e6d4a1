//! Finds out whether the backups cover a user's home directory.
//!
//! It resolves a policy's sources and exclusions as a backup does, and reads no snapshot, so it also works offline. It
//! does not see ignore files and marker files.

use std::{sync::Arc, time::Duration};

use control::{health::verdict::HomeCoverage, policy::PolicyLayers};
use env::{
    Env, Files,
    local::{LocalListener, UserId},
    run_blocking,
};
use protocol::{
    job::JobName,
    path::{Path, PathBuf},
    time::UnixMillis,
};
use repo::{BackupRules, ProtectedDirs, RunProgress, resolve_parents, starts_with_ignoring_case};
use tokio::sync::Mutex;

use crate::{
    BackupRequest,
    backup::sources::ResolvedSources,
    runs::{self, JobRuns},
};

/// The longest time for which a status waits for the account database and the file systems.
const COVERAGE_TIMEOUT: Duration = Duration::from_secs(3);
/// A name that only a pattern for all entries of a directory matches.
const ANY_NAME: &str = "any-entry";

/// Examines one home at a time, so that a hung mount blocks only one thread.
#[derive(Default)]
pub(super) struct HomeInspector {
    inspection_lock: Arc<Mutex<()>>,
}

impl HomeInspector {
    /// The coverage of a user's home, if it can be determined in time. An offline agent may lack the `current_policy`.
    pub async fn coverage(
        &self,
        env: &Env,
        accounts: Arc<dyn LocalListener>,
        user: UserId,
        current_policy: Option<PolicyLayers>,
        last_complete: Option<UnixMillis>,
    ) -> Option<HomeCoverage> {
        let last_backup_policy = last_complete.and_then(|at| runs::policy_of_backup(env, at));
        let mut all_runs = JobRuns::load_all(env);
        all_runs.retain(|(_, runs)| runs.last_complete.is_some());
        let files = env.files.clone();
        let examine = move || {
            let home = accounts.account(&user).ok()?.home;
            let coverage_under = |layers: &PolicyLayers| coverage_under_policy(&*files, layers, &home);
            let jobs = current_policy.map(|layers| layers.jobs()).unwrap_or_default();
            let planned: Vec<(JobName, HomeCoverage)> =
                jobs.into_iter().map(|job| (job.name, coverage_under(&job.layers))).collect();

            // Only `main` saves the policy of its last backup. For a named job, the current one stands in.
            let has_run = |name: &JobName| all_runs.iter().any(|(job, _)| job == name);
            let by_main = if has_run(&JobName::main()) {
                last_backup_policy.as_ref().map(coverage_under)
            } else {
                Some(HomeCoverage::Outside)
            };
            let by_others =
                planned.iter().filter(|(name, _)| !name.is_main() && has_run(name)).map(|(_, coverage)| *coverage);
            // Without the current policy, the coverage is known only if no named job has completed a backup.
            let is_coverage_known = !planned.is_empty() || all_runs.iter().all(|(job, _)| job.is_main());
            let backed_up =
                if is_coverage_known { by_main.map(|by_main| by_others.fold(by_main, Ord::max)) } else { None };
            HomeCoverage::of(backed_up, planned.iter().map(|(_, coverage)| *coverage).max())
        };

        let in_turn = async {
            let turn = self.inspection_lock.clone().lock_owned().await;
            let work = move || {
                // The thread keeps the lock after a timeout, so that no second thread hangs on the same mount.
                let _turn = turn;
                examine()
            };
            run_blocking(&*env.blocking, work).await
        };
        tokio::select! {
            biased;
            coverage = in_turn => coverage,
            () = env.clock.sleep(COVERAGE_TIMEOUT) => None,
        }
    }
}

/// The part of a home that a backup under this policy stores. Blocks.
fn coverage_under_policy(files: &dyn Files, layers: &PolicyLayers, home: &Path) -> HomeCoverage {
    let mut request = BackupRequest::by_policy(String::new());
    let sources = ResolvedSources::resolve(files, layers, &ProtectedDirs::default(), &RunProgress::default());
    if sources.apply_to(&mut request).is_err() {
        return HomeCoverage::Outside;
    }
    request.rules.ignores_case = layers.system.ignores_case();

    // The home itself may be a symbolic link.
    let mut home = resolve_parents(files, &home.join(ANY_NAME));
    home.pop();
    let by_each_source = request.sources.iter().map(|source| coverage_by_source(files, &request.rules, source, &home));
    by_each_source.max().unwrap_or(HomeCoverage::Outside)
}

/// The part of a home that a backup of one source stores. Symbolic links in `real_home` are already resolved.
fn coverage_by_source(files: &dyn Files, rules: &BackupRules, source: &Path, real_home: &Path) -> HomeCoverage {
    let is_within = |path: &Path, directory: &Path| {
        path.starts_with(directory) || (rules.ignores_case && starts_with_ignoring_case(path, directory))
    };
    let real_source = resolve_parents(files, source);
    if !is_within(real_home, &real_source) {
        return if is_within(&real_source, real_home) { HomeCoverage::Partial } else { HomeCoverage::Outside };
    }

    // Patterns apply to the path by which the backup reaches the home.
    let home: PathBuf = source.iter().chain(real_home.iter().skip(real_source.iter().count())).collect();
    let is_excluded = |path: &Path| matches!(rules.deciding_pattern(source, path, true), Ok(Some((true, _))));
    let device = |path: &Path| files.stat(path).ok().map(|metadata| metadata.device);
    let rules_at_home = rules.path_rules.iter().rfind(|(path, _)| is_within(&home, path)).map(|(_, rules)| rules);
    let is_skipped_mount =
        rules_at_home.is_some_and(|at_home| at_home.one_file_system) && device(source) != device(&home);

    if is_excluded(&home) || is_skipped_mount {
        HomeCoverage::Outside
    } else if is_excluded(&home.join(ANY_NAME)) {
        // Every entry of the home is excluded, so only a `!` pattern can bring a part of it back.
        let has_exceptions =
            rules_at_home.is_some_and(|at_home| at_home.patterns.iter().any(|pattern| pattern.starts_with('!')));
        if has_exceptions { HomeCoverage::Partial } else { HomeCoverage::Outside }
    } else {
        HomeCoverage::Covered
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::tests::{layers, support::files::MemoryFiles};

    #[test]
    fn home_is_covered_only_by_a_source_that_stores_all_of_it() {
        let files = MemoryFiles::new();
        files.dir("/etc");
        files.dir("/home/ada/docs");
        files.change("/home/ada", |metadata| metadata.device = 8);
        for (changes, coverage) in [
            (["sources=/etc", "sources+=/home"], HomeCoverage::Covered),
            (["sources=/etc", "sources+=/home/ada/docs"], HomeCoverage::Partial),
            (["sources=/etc", "sources+=/gone"], HomeCoverage::Outside),
            (["sources=/home", "exclude+=/home/ada"], HomeCoverage::Outside),
            (["sources=/home", "exclude+=/home/ada/*"], HomeCoverage::Outside),
            (["sources=/home", "one_file_system=true"], HomeCoverage::Outside),
        ] {
            assert_eq!(
                coverage_under_policy(&files, &layers(&changes), Path::new("/home/ada")),
                coverage,
                "{changes:?}"
            );
        }
    }
}
