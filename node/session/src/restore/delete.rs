//! `restore --delete`: plans the deletion before the restore, and previews it or carries it out afterwards.

use std::{collections::BTreeSet, sync::Arc};

use actors_client::{RestoreRequest, SnapshotReader};
use node_host::{
    human,
    mount_table::{self, MOUNTINFO},
    text::{escape_controls, listed_path, safe_path},
    text_file,
};
use protocol::path::{Path, PathBuf, from_host, to_host};
use repo::{
    CancellationToken, DeletionOutcome, DeletionPlan, FileProblems, RepoContext, RestoreListener, RestoreOutcome,
    RunProgress,
};
use schemars::JsonSchema;
use serde::Serialize;

use crate::{
    error::{CliError, CommandExit},
    render::{
        json_lines::json_line,
        run_result::{FileError, report_file_errors, stopped_error},
    },
    terminal::{
        output::{CommandOutput, print_line},
        progress::{ProgressLabel, run_cancellable},
    },
};

/// Enough for the kernel's default limit of 100,000 mounts.
const MOUNT_TABLE_BYTES_MAX: u64 = 64 << 20;

/// A deletion that has been planned.
pub struct RestoreDeletion {
    context: RepoContext,
    plan: DeletionPlan,
}

/// The result of `--delete`.
#[derive(Serialize, JsonSchema)]
pub struct DeletionReport {
    acted: bool,
    deleted: u64,
    bytes: u64,
    spared: u64,
    problems: u64,
    problem_list: Vec<FileError>,
    #[serde(skip)]
    is_preview: bool,
    #[serde(skip)]
    outcome: DeletionOutcome,
}

/// One line of a preview.
#[derive(Serialize)]
struct PlannedDeletion<'a> {
    deed: &'static str,
    path: String,
    #[serde(skip_serializing_if = "Option::is_none")]
    reason: Option<&'a str>,
}

impl RestoreDeletion {
    /// Examines the target of a restore that has not started yet. Each layer decides on the paths that it supplies.
    pub async fn plan(
        reader: &mut dyn SnapshotReader,
        requests: &[RestoreRequest],
        output: CommandOutput,
    ) -> Result<Option<Self>, CliError> {
        let mut whole: Option<Self> = None;
        for request in requests.iter().filter(|request| request.options.is_followed_by_deletion) {
            let context = reader.context_to_read(&request.snapshot).await?;
            let cancel = CancellationToken::new();
            let run = request.clone().into_run(reader, cancel.clone()).await?;
            let planning = Box::pin(repo::plan_deletion(context.clone(), run, mount_points_below(&request.target)?));
            let label = ProgressLabel { verb: "looking for extra files", transfer_verb: "fetched", bytes_total: None };
            let progress = RunProgress::default();
            let planned = run_cancellable(output, context.clock.clone(), label, &progress, &cancel, planning).await?;
            let plan = planned.map_err(stopped_error("restore", "Nothing was changed."))?;
            match &mut whole {
                Some(whole) => whole.plan.append(plan),
                None => whole = Some(Self { context, plan }),
            }
        }
        Ok(whole)
    }

    /// Frees the names at which the snapshot has another kind of entry. A dry run only takes them for free.
    /// Fails if something else would be in the restore's way, so that no rollback is left half done.
    pub async fn clear_way(
        &self,
        reader: &mut dyn SnapshotReader,
        requests: &mut [RestoreRequest],
        output: CommandOutput,
    ) -> Result<(), CliError> {
        if requests.iter().any(|request| request.options.dry_run.is_some()) {
            self.take_obstacles_for_free(requests);
            return Ok(());
        }
        if self.plan.may_be_hindered {
            Box::pin(self.rehearse(reader, requests.to_vec(), output)).await?;
        }
        Ok(self.plan.set_obstacles_aside(&self.context).await?)
    }

    fn take_obstacles_for_free(&self, requests: &mut [RestoreRequest]) {
        for request in requests {
            request.options.freed_paths = self.plan.obstacles();
        }
    }

    /// Fails if a dry run of the restore has problems.
    async fn rehearse(
        &self,
        reader: &mut dyn SnapshotReader,
        mut requests: Vec<RestoreRequest>,
        output: CommandOutput,
    ) -> Result<(), CliError> {
        self.take_obstacles_for_free(&mut requests);
        for request in &mut requests {
            request.options.dry_run = Some(RestoreListener::new(|_, _| {}));
        }
        let cancel = CancellationToken::new();
        let progress = Arc::new(RunProgress::default());
        let label = ProgressLabel { verb: "checking the target", transfer_verb: "fetched", bytes_total: None };
        let comparing = reader.restore_all(requests, progress.clone(), cancel.clone());
        let compared =
            run_cancellable(output, self.context.clock.clone(), label, &progress, &cancel, comparing).await?;
        let outcome = compared.map_err(stopped_error("restore", "Nothing was changed."))?;
        if self.plan.resolves_all_problems(&outcome) {
            return Ok(());
        }
        report_file_errors(&outcome.problems, "could not be restored", output);
        Err(CliError::invalid("the rollback could not finish, so nothing was changed")
            .hint("Unlock the listed paths or move them aside, and run the command again."))
    }

    /// The number of items that `--delete` would remove after these restores, or 0 if it cannot be used with them.
    pub async fn count_extra(
        reader: &mut dyn SnapshotReader,
        requests: &[RestoreRequest],
        output: CommandOutput,
    ) -> u64 {
        let planned = Self::plan(reader, requests, output).await.ok().flatten();
        planned.map_or(0, |deletion| deletion.plan.preview(|_, _| {}).deleted)
    }

    /// Gives those entries their names back, after a restore that has ended early.
    pub async fn undo(&self) {
        self.plan.put_obstacles_back(&self.context).await;
    }

    /// Lists the paths that would be deleted, and those that would be spared. Stale journals that would be deleted are
    /// taken out of the restore's problems.
    pub fn preview(self, restored: &mut RestoreOutcome, output: CommandOutput) -> DeletionReport {
        if self.plan.resolves_all_problems(restored) {
            clear_stale_journals(restored);
        }
        let print = |deed: &'static str, path: &Path, reason: Option<&str>, text: String| {
            // A failed write is reported when the command ends.
            let _ = if output.is_json() {
                json_line(PlannedDeletion { deed, path: path.to_string_lossy().into_owned(), reason })
            } else {
                print_line(&text)
            };
        };
        let outcome = self.plan.preview(|path, is_directory| {
            print("delete", path, None, format!("- {}", listed_path(path, is_directory)));
        });
        for (path, reason) in &self.plan.spared_paths {
            print("spare", path, Some(reason), format!("! {} is spared: {}", safe_path(path), escape_controls(reason)));
        }
        let outcome = DeletionOutcome { problems: self.plan.problems, ..outcome };
        DeletionReport { is_preview: true, ..DeletionReport::new(false, outcome, self.plan.spared_count) }
    }

    /// Deletes the planned paths, unless the restore had errors. Stale journals that it deletes are taken out of the
    /// restore's problems.
    pub async fn execute(
        self,
        restored: &mut RestoreOutcome,
        output: CommandOutput,
    ) -> Result<DeletionReport, CliError> {
        let spared = self.plan.spared_count;
        let cancel = CancellationToken::new();
        let journals = self.plan.stale_journals(restored);
        let deleting = Box::pin(self.plan.execute(&self.context, restored, cancel.clone()));
        let label = ProgressLabel { verb: "deleting", transfer_verb: "fetched", bytes_total: None };
        let done =
            run_cancellable(output, self.context.clock.clone(), label, &RunProgress::default(), &cancel, deleting)
                .await?;
        let hint = "All files were restored, and some were deleted. Run the command again to delete the rest.";
        let outcome = done.map_err(stopped_error("deletion", hint))?;
        if outcome.as_ref().is_some_and(|deleted| has_deleted_journals(deleted, &journals)) {
            clear_stale_journals(restored);
        }
        Ok(DeletionReport::new(outcome.is_some(), outcome.unwrap_or_default(), spared))
    }
}

/// Whether all stale journals are known to be deleted: every failed deletion is named, and none is a journal or a
/// directory above one.
fn has_deleted_journals(deleted: &DeletionOutcome, journals: &BTreeSet<PathBuf>) -> bool {
    let covers_journal = |path: &str| journals.iter().any(|journal| journal.starts_with(path));
    let are_all_named = deleted.problems.count == deleted.problems.listed.len() as u64;
    are_all_named && !deleted.problems.listed.iter().any(|problem| covers_journal(&problem.path))
}

/// Clears the problems of a restore that has no others than stale journals.
fn clear_stale_journals(restored: &mut RestoreOutcome) {
    restored.stale_journals.clear();
    restored.problems = FileProblems::default();
}

impl DeletionReport {
    fn new(acted: bool, outcome: DeletionOutcome, spared: u64) -> Self {
        let deleted = outcome.deleted;
        let bytes = outcome.bytes;
        let problems = outcome.problems.count;
        let problem_list = FileError::list(&outcome.problems.listed);
        Self { acted, deleted, bytes, spared, problems, problem_list, is_preview: false, outcome }
    }

    /// The totals as one line of text.
    pub fn text(&self) -> String {
        let items = human::counted(self.deleted, "item");
        let bytes = human::bytes(self.bytes);
        let spared = human::counted(self.spared, "item");
        match (self.is_preview, self.acted) {
            (true, _) => format!("Would delete {items} ({bytes}) and spare {spared}"),
            (false, true) => format!("Deleted {items} ({bytes}) and spared {spared}"),
            (false, false) => "Nothing was deleted, because the restore had errors".into(),
        }
    }

    /// Lists the paths that could not be deleted, and returns the exit code.
    pub fn finish(&self, output: CommandOutput) -> CommandExit {
        report_file_errors(&self.outcome.problems, "could not be deleted", output)
    }
}

/// The mount points below a directory, relative to it.
fn mount_points_below(target: &Path) -> Result<BTreeSet<PathBuf>, CliError> {
    // Only bind mounts share a device with their parent, and other systems have none.
    if !cfg!(target_os = "linux") {
        return Ok(BTreeSet::new());
    }
    // A target that does not exist has nothing to delete.
    let Ok(real) = to_host(target).canonicalize().map(|real| from_host(&real)) else { return Ok(BTreeSet::new()) };
    let table = text_file::read_bytes(MOUNTINFO.as_ref(), MOUNT_TABLE_BYTES_MAX).map_err(|error| {
        CliError::file("read", MOUNTINFO.as_ref(), &error)
            .hint("--delete needs the list of mounts to spare other file systems. Mount /proc, or restore without it.")
    })?;
    let points = mount_table::mount_points(&table);
    Ok(points.filter_map(|point| Some(point.strip_prefix(&real).ok()?.to_owned())).collect())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn stale_journals_count_as_deleted_only_if_no_failure_may_concern_one() {
        let journals = BTreeSet::from([PathBuf::from("/a/db-wal"), PathBuf::from("/b/db-wal")]);
        for (failed, unnamed, expected) in [
            (Vec::<&str>::new(), 0, true),
            (vec!["/a/db", "/c"], 0, true),
            (vec!["/c", "/b/db-wal"], 0, false),
            (vec!["/b"], 0, false),
            (vec!["/c"], 1, false),
        ] {
            let mut outcome = DeletionOutcome::default();
            for &path in &failed {
                outcome.problems.add(Path::new(path), "it cannot be deleted");
            }
            outcome.problems.count += unnamed;
            assert_eq!(has_deleted_journals(&outcome, &journals), expected, "{failed:?}");
            let exit = DeletionReport::new(true, outcome, 0).finish(CommandOutput::new(false));
            assert_eq!(exit == CommandExit::Success, failed.is_empty());
        }
    }
}
