//! The state of this machine's backups, checks and upgrades, as `schedule status` and `status` show it.

use std::path::Path;

use actors_client::{
    LocalBackupProgress, UnfinishedRecovery, is_scheduled, running_restore,
    runs::{self, FinishedRun, JobRuns, NextRunOutlook, RunLog, check_log},
};
use actors_net::link::LastRoute;
use control::{run_outcome::RunOutcome, upgrade::UpgradeState};
use env::Env;
use node_host::{human, text};
use node_session::{
    advice, command,
    render::{
        activity::{self, RestoringJson, RunningJson},
        cause::CauseText,
        check::{self, CheckJson},
        route::RouteJson,
    },
};
use protocol::{
    job::JobName,
    replicated::{Cause, PassedCheck},
    time::UnixMillis,
    wire::RunningRestore,
};
use schemars::JsonSchema;
use serde::Serialize;

#[derive(Serialize, JsonSchema)]
pub(super) struct ScheduleStatusReport {
    /// Whether the agent is running.
    resident: bool,
    running: Option<RunningJson>,
    restoring: Option<RestoringJson>,
    next_run_ms: Option<u64>,
    waits: Option<CauseText>,
    paused_ms: Option<u64>,
    backup: Option<ScheduledRunReport>,
    check: Option<ScheduledRunReport>,
    /// The last passed check of each location, newest first.
    passed_checks: Vec<CheckJson>,
    /// A copy whose last check has found damage.
    damaged_copy: Option<String>,
    upgrade: Option<PendingUpgradeReport>,
    route: RouteJson,
    /// The reason why the agent cannot reach the cluster.
    unreachable: Option<String>,
    /// The jobs of a machine that has named ones. The keys above describe the job `main`.
    jobs: Vec<ScheduledJobReport>,
}

#[derive(Serialize, JsonSchema)]
struct ScheduledJobReport {
    name: String,
    next_run_ms: Option<u64>,
    waits: Option<CauseText>,
    backup: Option<ScheduledRunReport>,
}

#[derive(Serialize, JsonSchema)]
struct ScheduledRunReport {
    at_ms: u64,
    /// The outcome of a backup. A check has none.
    outcome: Option<&'static str>,
    failed: Option<CauseText>,
    files: u64,
    problems: u64,
    missed: u32,
    details: String,
}

#[derive(Serialize, JsonSchema)]
struct PendingUpgradeReport {
    version: String,
    due_ms: u64,
    failed: Option<CauseText>,
    details: Option<String>,
}

impl ScheduledJobReport {
    fn new(name: &JobName, runs: &JobRuns) -> Self {
        Self {
            name: name.to_string(),
            next_run_ms: runs.outlook.next_run.map(|at| at.0),
            waits: runs.outlook.waits.map(CauseText),
            backup: runs.last_backup.as_ref().map(ScheduledRunReport::of_backup),
        }
    }
}

impl PendingUpgradeReport {
    /// None if no upgrade is pending.
    fn new(upgrades: &UpgradeState) -> Option<Self> {
        let (version, due) = upgrades.next_attempt()?;
        Some(Self {
            version: version.to_owned(),
            due_ms: due.0,
            failed: upgrades.failure().map(|(failed, _)| CauseText(failed.cause)),
            details: upgrades.failure().map(|(_, details)| details.to_owned()),
        })
    }
}

impl ScheduledRunReport {
    fn new(FinishedRun { run, details }: &FinishedRun) -> Self {
        Self {
            at_ms: run.at.0,
            outcome: None,
            failed: run.failed.map(CauseText),
            files: run.files,
            problems: run.problems,
            missed: run.missed,
            details: details.clone(),
        }
    }

    fn of_backup(finished: &FinishedRun) -> Self {
        Self { outcome: Some(RunOutcome::of(&finished.run).name()), ..Self::new(finished) }
    }

    /// The time and the outcome of the run, on one line.
    fn summary(&self) -> String {
        let outcome = self.failed.map_or_else(|| human::counted(self.files, "file"), |why| format!("failed: {why}"));
        let mut line = format!("{}, {outcome}", human::time(UnixMillis(self.at_ms)));
        // Only a failed dump lets a backup go on after that.
        if self.files > 0 && self.failed.is_some_and(|why| why.0 == Cause::BEFORE_HOOK) {
            line += &format!(", but the snapshot has {}", human::counted(self.files, "file"));
        }
        if self.problems > 0 {
            line += &format!(", {}", human::counted(self.problems, "error"));
        }
        if self.missed > 0 {
            line += &format!("; caught up on {}", human::counted(self.missed.into(), "missed run"));
        }
        line
    }
}

/// The jobs that get rows in the status.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum JobRows {
    All,
    /// Those whose last run has messages, for a caller that prints a table of all jobs.
    WithErrors,
}

/// The state of the scheduled runs, for scripts and as the rows of a table.
pub(super) fn status(env: &Env, data_dir: &Path, job_rows: JobRows) -> (ScheduleStatusReport, Vec<Vec<String>>) {
    let state = ScheduleState::load(env);
    let mut rows = state.activity_rows();
    rows.extend(state.backup_rows(data_dir, job_rows));
    rows.extend(state.check_rows());
    rows.push(state.route_row());
    rows.extend(state.upgrade_rows());
    (state.report(), rows)
}

/// The records that the agent and the commands keep in the data directory.
struct ScheduleState {
    now: UnixMillis,
    has_agent: bool,
    is_recovering: bool,
    log: RunLog,
    paused_until: Option<UnixMillis>,
    running: Option<LocalBackupProgress>,
    bytes_per_sec: Option<u64>,
    restoring: Option<RunningRestore>,
    /// The next backup of any job.
    outlook: NextRunOutlook,
    /// Empty if the machine has only its main job.
    jobs: Vec<(JobName, JobRuns)>,
    passed_checks: Vec<PassedCheck>,
    damaged_copy: Option<String>,
    last_route: LastRoute,
    upgrades: UpgradeState,
}

impl ScheduleState {
    fn load(env: &Env) -> Self {
        let log = RunLog::load(env);
        let has_agent = is_scheduled(env);
        let running = LocalBackupProgress::load(env);

        let checks = check_log::load(env);
        let mut passed_checks = checks.passed_checks();
        // An earlier version has recorded only the time.
        if passed_checks.is_empty()
            && let Some(check) = &log.last_check
            && check.run.failed.is_none()
        {
            passed_checks.push(PassedCheck { at: check.run.at, scope: None });
        }

        // The stored next runs apply only while an agent runs to start them.
        let mut jobs = JobRuns::load_all(env);
        if !has_agent {
            for (_, runs) in &mut jobs {
                runs.outlook = NextRunOutlook::default();
            }
        }
        let outlook = NextRunOutlook::of_machine(&jobs);
        if jobs.iter().all(|(name, _)| name.is_main()) {
            jobs.clear();
        }

        Self {
            now: env.clock.now(),
            has_agent,
            is_recovering: UnfinishedRecovery::load(env).is_some(),
            paused_until: runs::paused_until(env, &log),
            log,
            bytes_per_sec: running.as_ref().and_then(|backup| backup.bytes_per_sec(env)),
            running,
            restoring: running_restore(env),
            outlook,
            jobs,
            passed_checks,
            damaged_copy: checks.damaged_copy().map(String::from),
            last_route: LastRoute::load(env),
            upgrades: runs::load_upgrades(&*env.disk),
        }
    }

    fn report(&self) -> ScheduleStatusReport {
        ScheduleStatusReport {
            resident: self.has_agent,
            running: self.running.as_ref().map(|backup| RunningJson::new(backup.progress, self.bytes_per_sec)),
            restoring: self.restoring.map(RestoringJson::from),
            next_run_ms: self.outlook.next_run.map(|at| at.0),
            waits: self.outlook.waits.map(CauseText),
            paused_ms: self.paused_until.map(|until| until.0),
            backup: self.log.last_backup.as_ref().map(ScheduledRunReport::of_backup),
            check: self.log.last_check.as_ref().map(ScheduledRunReport::new),
            passed_checks: self.passed_checks.iter().map(CheckJson::from).collect(),
            damaged_copy: self.damaged_copy.clone(),
            upgrade: PendingUpgradeReport::new(&self.upgrades),
            route: self.last_route.route().into(),
            unreachable: self.connection_problem().map(String::from),
            jobs: self.jobs.iter().map(|(name, runs)| ScheduledJobReport::new(name, runs)).collect(),
        }
    }

    /// The reason why the running agent cannot connect.
    fn connection_problem(&self) -> Option<&str> {
        if self.has_agent { self.last_route.problem.as_deref() } else { None }
    }

    fn activity_rows(&self) -> Vec<StatusRow> {
        let mut rows = Vec::new();
        if let Some(LocalBackupProgress { progress, error }) = &self.running {
            rows.push(row("Current backup", activity::of_backup(progress, self.bytes_per_sec, self.now)));
            if let Some(error) = error {
                rows.push(row("", error));
            }
        }
        if let Some(restore) = &self.restoring {
            rows.push(row("Current restore", activity::of_restore(restore, self.now)));
        }
        rows
    }

    fn backup_rows(&self, data_dir: &Path, job_rows: JobRows) -> Vec<StatusRow> {
        let mut rows = Vec::new();
        if self.is_recovering {
            rows.push(row("Next step", format!("finish the recovery ({})", command!("nuthatch recover").line())));
        }
        if !self.has_agent && self.is_recovering {
            rows.push(row("Next backup", "none until the recovery has finished"));
        } else if !self.has_agent {
            rows.push(row(
                "Next backup",
                format!("none: the agent is not running ({})", advice::start_agent_command(data_dir)),
            ));
        } else if self.jobs.is_empty() {
            rows.push(row("Next backup", self.next_run_text(self.outlook)));
        }
        if let Some(until) = self.paused_until {
            rows.push(row("Paused until", human::time(until)));
        }
        for (name, runs) in &self.jobs {
            rows.extend(self.rows_of_job(name, runs, job_rows));
        }
        if self.jobs.is_empty()
            && let Some(backup) = &self.log.last_backup
        {
            rows.push(row("Last backup", ScheduledRunReport::of_backup(backup).summary()));
            rows.extend(detail_rows(backup));
        }
        rows
    }

    fn rows_of_job(&self, name: &JobName, runs: &JobRuns, job_rows: JobRows) -> Vec<StatusRow> {
        let has_errors = runs.last_backup.as_ref().is_some_and(|backup| !backup.details.is_empty());
        if job_rows == JobRows::WithErrors && !has_errors {
            return Vec::new();
        }

        let label = format!("Job {name}");
        let mut rows = Vec::new();
        if let Some(backup) = &runs.last_backup {
            rows.push(row(&label, format!("last: {}", ScheduledRunReport::of_backup(backup).summary())));
            rows.extend(detail_rows(backup));
        } else {
            rows.push(row(&label, "last: none yet"));
        }
        if self.has_agent && job_rows == JobRows::All {
            rows.push(row("", format!("next: {}", self.next_run_text(runs.outlook))));
        }
        rows
    }

    fn next_run_text(&self, outlook: NextRunOutlook) -> String {
        let Some(at) = outlook.next_run else {
            let reason = if self.jobs.is_empty() {
                "the policy has no schedule, or has not been received yet"
            } else {
                "its schedule is manual"
            };
            return format!("none: {reason}");
        };
        let is_due = at <= self.now;
        if is_due && self.running.is_some() {
            "scheduled when this one has ended".into()
        } else if let Some(cause) = outlook.waits {
            activity::waiting_text(cause, Some(at), self.now)
        } else if is_due {
            "due now".into()
        } else {
            format!("{}, in {}", human::time(at), human::rough_duration(at.millis_since(self.now)))
        }
    }

    fn check_rows(&self) -> Vec<StatusRow> {
        let mut rows = Vec::new();
        if let Some(last_check) = &self.log.last_check
            && last_check.run.failed.is_some()
        {
            rows.push(row("Last check", ScheduledRunReport::new(last_check).summary()));
            rows.extend(detail_rows(last_check));
        }
        if let Some(copy) = &self.damaged_copy {
            rows.push(row("Last check", format!("found damage in the copy {}", text::escape_controls(copy))));
        }
        for passed in &self.passed_checks {
            rows.push(row("Check passed", check::line(passed)));
        }
        rows
    }

    fn route_row(&self) -> StatusRow {
        match self.connection_problem() {
            Some(problem) => row("Route", format!("none: {}", text::escape_controls(problem))),
            None => row("Route", self.last_route.route().to_string()),
        }
    }

    fn upgrade_rows(&self) -> Vec<StatusRow> {
        let mut rows = Vec::new();
        if let Some((version, due)) = self.upgrades.next_attempt() {
            rows.push(row("Next upgrade", format!("{}, to {version}", human::time(due))));
        }
        if let Some((failed, details)) = self.upgrades.failure() {
            rows.push(row("Last upgrade", format!("failed: {}", CauseText(failed.cause))));
            rows.push(row("", text::escape_controls(details)));
        }
        rows
    }
}

/// A label and its value.
type StatusRow = Vec<String>;

fn row(label: &str, value: impl Into<String>) -> StatusRow {
    vec![label.into(), value.into()]
}

/// The error messages of a run, below its summary.
fn detail_rows(finished: &FinishedRun) -> Vec<StatusRow> {
    finished.details.lines().map(|line| row("", text::escape_controls(line))).collect()
}
