//! The restore of a recovered client's files from the layers of its last state, with urgent paths first.
//!
//! A layer is a snapshot with the paths that are restored from it. The urgent paths are those of `--first`.

mod fill;
mod partial_copies;
mod steps;
mod supersede;

use std::{collections::BTreeSet, sync::Arc};

use actors_client::{Client, ResourceLimits, RestoreRequest, SnapshotReader as _, snapshots::StateLayer};
use env::{Env, run_blocking};
use node_host::{
    human,
    text::{escape_controls, safe_path},
};
use node_session::{
    error::{CliError, CommandExit},
    render::run_result::stopped_error,
    restore::{summary, summary::RestoreStatsJson, target},
    selection::CautionReporter,
    terminal::{
        output::CommandOutput,
        progress::{ProgressLabel, run_cancellable},
    },
};
use protocol::{
    path::{Path, PathBuf},
    time::UnixMillis,
};
use repo::{
    CancellationToken, OverwritePolicy, RepoErrorKind, RestoreListener, RestoreOptions, RestoreOutcome, RunProgress,
};
use schemars::JsonSchema;
use serde::Serialize;

use self::steps::RecoveryStep;
pub use self::steps::requests_to_measure;
use super::{
    cautions, destination::RecoveryDestination, job::StoredRecovery, plan::RecoveryPlan, resume::RecoveryProgress,
};

/// The restore of one snapshot, in JSON output.
#[derive(Serialize, JsonSchema)]
pub struct RestoredSnapshot {
    snapshot: String,
    #[serde(flatten)]
    outcome: RestoreStatsJson,
}

/// The result of a step.
struct FinishedStep {
    outcome: RestoreOutcome,
    seconds: f64,
    warnings: BTreeSet<String>,
}

/// A restore of several snapshots into one destination.
pub struct RecoveryRestore<'a> {
    env: &'a Env,
    client: &'a mut Client,
    plan: &'a RecoveryPlan,
    destination: &'a RecoveryDestination,
    options: RestoreOptions,
    limits: ResourceLimits,
    output: CommandOutput,
    reporter: &'a CautionReporter,
    /// The newest first, so that a directory on the way to several of them is created with the newest attributes.
    steps: Vec<Arc<RecoveryStep>>,
    /// Whether something was left out because its drive does not exist.
    has_missing_drive: bool,
    resume: RecoveryProgress,
    /// The policy for the files of older snapshots, which never replace an existing file.
    overwrite_for_older: OverwritePolicy,
    /// Whether each file that the policy keeps has changed since an earlier run.
    keeps_only_edits: bool,
    /// Whether files may be left that an earlier run has taken from older snapshots because of damage.
    has_older_files: bool,
    /// Whether the snapshots have a file torn, or lack one. Another run would not change that.
    pub has_flaws: bool,
    /// The counts for the notes on owners, which are printed once, at the end.
    owner_counts: RestoreOutcome,
}

impl<'a> RecoveryRestore<'a> {
    /// Checks the destination. With [`OverwritePolicy::Refuse`], it fails if a file to be restored exists there, unless
    /// an unfinished run has written it.
    pub async fn prepare(
        env: &'a Env,
        client: &'a mut Client,
        plan: &'a RecoveryPlan,
        destination: &'a RecoveryDestination,
        mut options: RestoreOptions,
        limits: ResourceLimits,
        (output, reporter): (CommandOutput, &'a CautionReporter),
    ) -> Result<Self, CliError> {
        options.selection.supplied = Arc::new(StateLayer::supplied_by(&plan.state.layers));
        let mut files = Self {
            env,
            client,
            plan,
            destination,
            options,
            limits,
            output,
            reporter,
            steps: Vec::new(),
            has_missing_drive: false,
            resume: RecoveryProgress::load(env, destination.text()).await,
            overwrite_for_older: OverwritePolicy::Never,
            keeps_only_edits: false,
            has_older_files: false,
            has_flaws: false,
            owner_counts: RestoreOutcome::default(),
        };
        for step in steps::all_steps(plan, destination) {
            files.add_step(step).await;
        }
        files.begin_or_continue().await?;
        files.agree_on_owners().await?;
        Ok(files)
    }

    /// Chooses the overwrite policies of this run, and records that it may write to the destination. If an earlier run
    /// has begun there, the policies continue from that run's start time.
    async fn begin_or_continue(&mut self) -> Result<(), CliError> {
        let requested = self.options.overwrite;
        let now = self.env.clock.now();
        // The clock of a rescue system may go back with a reboot. An old record has no time.
        let began = self.resume.began.map(|began| began.min(now)).or(self.resume.was_free.then_some(now));
        if requested == OverwritePolicy::Refuse && !self.resume.was_free {
            self.refuse_collisions().await?;
            self.resume.was_free = true;
        }

        (self.options.overwrite, self.overwrite_for_older) = overwrite_policies(requested, began, self.resume.was_free);
        self.keeps_only_edits =
            began.is_some() && matches!(requested, OverwritePolicy::Refuse | OverwritePolicy::IfChanged);
        self.resume.began.get_or_insert(now);
        self.has_older_files = self.resume.has_older_files;
        self.resume.has_older_files |= !self.plan.unreadable.is_empty();
        self.resume.save(self.env).await;
        Ok(())
    }

    pub fn client(&self) -> &Client {
        self.client
    }

    /// Adds a step, unless its drive cannot be opened. That gives a warning, and leaves the recovery incomplete.
    async fn add_step(&mut self, step: RecoveryStep) {
        if let Some(drive) = step.route.start.clone().filter(|_| !step.route.is_in_place()) {
            let warning = cautions::missing_drive(&step.layer.record, &drive);
            let files = self.env.files.clone();
            if run_blocking(&*self.env.blocking, move || files.directory(&drive).is_err()).await {
                self.has_missing_drive = true;
                return self.reporter.show_worded(warning);
            }
        }
        self.steps.push(Arc::new(step));
    }

    /// The request that restores a step's `paths`, or its whole region if there are none. `paths` are relative to the
    /// route's start, whereas `except` has absolute paths of the snapshot.
    fn request(&self, step: &RecoveryStep, paths: Vec<PathBuf>, except: &[PathBuf]) -> RestoreRequest {
        RestoreRequest { limits: self.limits, ..step.request(self.destination, &self.options, paths, except) }
    }

    async fn refuse_collisions(&mut self) -> Result<(), CliError> {
        for step in &self.steps {
            if step.route.is_in_place() || !target::is_occupied(self.env, &step.route.target).await {
                continue;
            }
            let request = self.request(step, Vec::new(), &[]);
            target::refuse_collisions(self.env, self.client, request, self.output).await.map_err(|error| {
                error.hint(
                    "This machine has taken over the client, but this run has restored nothing. Run this again with another \
                     --to, or add --overwrite if-changed to replace files that differ or --overwrite never to keep \
                     them.",
                )
            })?;
        }
        Ok(())
    }

    /// Makes all steps restore owners by numeric id if one of them restores the account list, which a dry run
    /// determines.
    async fn agree_on_owners(&mut self) -> Result<(), CliError> {
        let accounts = Path::new(repo::PASSWD_PATH);
        let Some(step) = self.steps.iter().find(|step| step.layer.region.contains(accounts)) else { return Ok(()) };
        let mut request = self.request(step, step.route.below_start(accounts).into_iter().collect(), &[]);
        request.options.dry_run = Some(RestoreListener::new(|_, _| {}));
        let dry_run = self.client.restore(request, Arc::default(), CancellationToken::new());
        match Box::pin(dry_run).await {
            Ok(outcome) => {
                self.options.numeric_owners |= outcome.has_restored_passwd;
                summary::print_notes(&RestoreOutcome { ids_kept: outcome.ids_kept, ..Default::default() }, self.output);
            }
            // The restore reports any damage.
            Err(error) if matches!(error.kind, RepoErrorKind::NotFound | RepoErrorKind::Corrupt) => {}
            Err(error) => return Err(error.into()),
        }
        Ok(())
    }

    /// Restores the urgent paths. Returns those that were restored completely.
    pub async fn restore_first(&mut self, paths: &[PathBuf]) -> Result<Vec<PathBuf>, CliError> {
        let mut restored_first: Vec<PathBuf> = Vec::new();
        for path in paths {
            if restored_first.iter().any(|done| path.starts_with(done)) {
                continue;
            }
            let path_and_journals = self.with_journals(path).await?;
            if self.resume.is_ready(path) && self.destination_has(path).await {
                self.output.note(&format!(
                    "{} was restored by an earlier run.",
                    safe_path(&self.destination.restored_path(path))
                ));
                restored_first.extend(path_and_journals);
                continue;
            }
            let mut is_found = false;
            let mut problems = 0;
            for step in self.steps.clone() {
                if let Some(outcome) = self.restore_paths(&step, &path_and_journals, &restored_first).await? {
                    is_found |= !outcome.is_empty() || outcome.directories > 0;
                    problems += outcome.problems.count;
                }
            }
            if problems > 0 {
                tracing::warn!("{} was not restored completely; it will be retried with the rest", safe_path(path));
            } else if is_found {
                // A later run may find a newer version.
                if self.plan.unreadable.is_empty() {
                    self.resume.set_ready(path);
                    self.resume.save(self.env).await;
                }
                self.output.note(&format!(
                    "{} is restored and ready to use.",
                    safe_path(&self.destination.restored_path(path))
                ));
                restored_first.extend(path_and_journals);
            } else {
                tracing::warn!("{} is in none of the newest snapshots", safe_path(path));
            }
        }
        Ok(restored_first)
    }

    /// A path, and the journals that the last state has beside it. A database is not ready without them.
    async fn with_journals(&mut self, path: &Path) -> Result<Vec<PathBuf>, CliError> {
        let mut path_and_journals = vec![path.to_path_buf()];
        for journal in repo::journal_paths_of(path) {
            let step = self.steps.iter().find(|step| step.layer.region.contains(&journal)).cloned();
            if let Some(step) = step
                && self.snapshot_has(&step, &journal).await?
            {
                path_and_journals.push(journal);
            }
        }
        Ok(path_and_journals)
    }

    /// Whether a step's snapshot has a path. If damage hides the answer, a path that overlaps the step's region counts.
    async fn snapshot_has(&mut self, step: &RecoveryStep, path: &Path) -> Result<bool, CliError> {
        match self.client.ls(&step.layer.record, path.into(), false, &mut |_, _| false).await {
            Ok(()) => Ok(true),
            Err(error) if error.kind == RepoErrorKind::NotFound => Ok(false),
            // The restore reports the damage.
            Err(error) if error.kind == RepoErrorKind::Corrupt => Ok(step.layer.region.overlaps(path)),
            Err(error) => Err(error.into()),
        }
    }

    /// Whether the destination has a path of the old machine.
    async fn destination_has(&self, path: &Path) -> bool {
        let files = self.env.files.clone();
        let restored = self.destination.restored_path(path);
        run_blocking(&*self.env.blocking, move || files.stat(&restored).is_ok()).await
    }

    /// Restores a step's part of some paths. Returns `None` if its snapshot has none of them.
    async fn restore_paths(
        &mut self,
        step: &RecoveryStep,
        paths: &[PathBuf],
        restored_first: &[PathBuf],
    ) -> Result<Option<RestoreOutcome>, CliError> {
        let mut selected = Vec::new();
        for path in paths {
            if let Some(below) = step.route.below_start(path)
                && self.snapshot_has(step, path).await?
            {
                selected.push(below);
            }
        }
        if selected.is_empty() {
            return Ok(None);
        }
        let done = self.restore(self.request(step, selected, restored_first)).await?;
        // The remaining restore skips this path, so only this one can warn of its files.
        let flaws = done.outcome.flaws.clone();
        self.has_flaws |= flaws.count > 0;
        let older = done.outcome.older_entries.clone();
        summary::print_notes(&RestoreOutcome { flaws, older_entries: older, ..Default::default() }, self.output);
        Ok(Some(done.outcome))
    }

    /// Restores everything except the paths in `restored_first`, which someone may be editing already.
    pub async fn restore_rest(
        &mut self,
        restored_first: &[PathBuf],
        stored_recovery: &mut StoredRecovery,
    ) -> Result<(Vec<RestoredSnapshot>, CommandExit), CliError> {
        let mut restored = Vec::new();
        let mut is_complete = !self.has_missing_drive && self.plan.unreadable.is_empty();
        let mut damaged = Vec::new();
        let mut total = RestoreOutcome::default();
        // A pattern needs to match in one snapshot only.
        let mut common_warnings: Option<BTreeSet<String>> = None;
        for step in self.steps.clone() {
            let FinishedStep { mut outcome, seconds, warnings } =
                self.restore(self.request(&step, Vec::new(), restored_first)).await?;
            restored.push(self.summarize(&step, &outcome, seconds));
            if step.route.is_in_place() && outcome.kept > 0 {
                is_complete &= Box::pin(self.restore_kept(&step, &mut outcome)).await?;
            }
            is_complete &= outcome.problems.count == 0;
            common_warnings.get_or_insert_with(|| warnings.clone()).retain(|warning| warnings.contains(warning));
            if outcome.has_damage {
                damaged.push(step);
            }
            total.merge(outcome);
        }
        if total.is_all_excluded() && restored_first.is_empty() {
            return Err(CliError::not_found("nothing was restored: --exclude rules out every file")
                .hint("This machine has taken over the client. Run this again with other patterns."));
        }
        for step in damaged {
            restored.extend(Box::pin(self.fill_from_older(&step, restored_first, stored_recovery)).await?);
        }

        summary::print_notes(&self.owner_counts, self.output);
        for warning in common_warnings.unwrap_or_default() {
            self.output.note(&format!("Warning: {}", escape_controls(&warning)));
        }
        // An older file that is left would be mistaken for an edit.
        if total.kept > 0 && self.keeps_only_edits && !self.has_older_files {
            self.reporter.show_worded(cautions::edits_kept(total.kept, &total.kept_paths));
        }
        if is_complete && self.has_older_files {
            self.reporter.show_worded(cautions::older_files());
            is_complete = false;
        }
        if is_complete {
            self.note_partial_copies().await;
        }
        Ok((restored, if is_complete { CommandExit::Success } else { CommandExit::FileErrors }))
    }

    /// Prints the result of a step, and returns it for scripts.
    fn summarize(&mut self, step: &RecoveryStep, outcome: &RestoreOutcome, seconds: f64) -> RestoredSnapshot {
        let record = &step.layer.record;
        if !outcome.is_empty() {
            self.output.note_verbatim(&format!(
                "Snapshot {} from {}: {}",
                record.id.short(),
                human::time(record.taken_at()),
                summary::text_with_target(outcome, &step.route.target)
            ));
        }

        // Every step reports these counts for its whole snapshot, and the snapshots share their accounts.
        let mut own = outcome.clone();
        let counts = &mut self.owner_counts;
        counts.owners_renumbered = counts.owners_renumbered.max(std::mem::take(&mut own.owners_renumbered));
        counts.owners_mistaken = counts.owners_mistaken.max(std::mem::take(&mut own.owners_mistaken));
        summary::print_notes(&own, self.output);
        self.has_flaws |= outcome.flaws.count > 0;
        summary::finish(outcome, self.output);
        RestoredSnapshot { snapshot: record.id.to_string(), outcome: summary::json(outcome, seconds) }
    }

    /// Runs one restore with progress. Damage and an unusable drive become file errors, so that the other steps still
    /// run.
    async fn restore(&mut self, request: RestoreRequest) -> Result<FinishedStep, CliError> {
        let clock = &self.env.clock;
        let progress = Arc::new(RunProgress::default());
        let cancel = CancellationToken::new();
        let started = clock.monotonic();
        let shown = ProgressLabel { verb: "restoring", transfer_verb: "fetched", bytes_total: None };
        let drive = request.path.clone();
        let target = request.target.clone();
        let restoring = Box::pin(self.client.restore(request, progress.clone(), cancel.clone()));
        let done = run_cancellable(self.output, clock.clone(), shown, &progress, &cancel, restoring).await?;
        let outcome = match (done, drive) {
            // A drive that is read-only must not keep the others from being restored.
            (Err(error), Some(drive)) if error.kind == RepoErrorKind::Invalid => {
                let mut outcome = RestoreOutcome::default();
                outcome.problems.add(&drive, error.full_message());
                outcome
            }
            // A snapshot whose first directories are damaged must not stop the other steps either.
            (Err(error), _) if matches!(error.kind, RepoErrorKind::Corrupt | RepoErrorKind::NotFound) => {
                let mut outcome = RestoreOutcome { has_damage: true, ..RestoreOutcome::default() };
                outcome.problems.add(&target, error.full_message());
                outcome
            }
            (done, _) => done.map_err(stopped_error("restore", "Run the same command again to continue."))?,
        };
        let seconds = (clock.monotonic() - started).as_secs_f64();
        self.record_partial_copies(&outcome).await;
        Ok(FinishedStep { outcome, seconds, warnings: progress.warnings().into_iter().collect() })
    }
}

/// The overwrite policies for the last state and for older snapshots. `began` is the start of an earlier run, and
/// `was_free` says that the destination had none of the files before the first run.
fn overwrite_policies(
    requested: OverwritePolicy,
    began: Option<UnixMillis>,
    was_free: bool,
) -> (OverwritePolicy, OverwritePolicy) {
    let Some(began) = began else {
        // A file that appears after the search for collisions is kept.
        let policy = if requested == OverwritePolicy::Refuse { OverwritePolicy::Never } else { requested };
        return (policy, OverwritePolicy::Never);
    };
    let keeping = if was_free { OverwritePolicy::Refuse } else { OverwritePolicy::Never };
    let for_older = keeping.continued(began);
    let policy = if requested == OverwritePolicy::Never { for_older } else { requested.continued(began) };
    (policy, for_older)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn older_snapshots_never_replace_a_file_and_a_repeated_run_continues_the_first() {
        use OverwritePolicy::{Always, IfChanged, Never, Refuse};
        let began = UnixMillis(5000);
        for (requested, earlier_run, was_free, expected) in [
            (Refuse, None, true, (Never, Never)),
            (Always, None, false, (Always, Never)),
            (Refuse, Some(began), true, (Refuse.continued(began), Refuse.continued(began))),
            (Never, Some(began), true, (Refuse.continued(began), Refuse.continued(began))),
            (Never, Some(began), false, (Never.continued(began), Never.continued(began))),
            (IfChanged, Some(began), false, (IfChanged.continued(began), Never.continued(began))),
        ] {
            assert_eq!(overwrite_policies(requested, earlier_run, was_free), expected, "{requested:?}, {was_free}");
        }
    }
}
