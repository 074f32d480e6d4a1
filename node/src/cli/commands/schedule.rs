//! `nuthatch schedule`: the state of this machine's scheduled runs, and a local pause.

use std::time::Duration;

use actors_client::{
    LocalBackup, is_scheduled, running_restore,
    runs::{self, Finished, JobRuns, Outlook, RunLog, check_log},
};
use clap::Subcommand;
use control::run_outcome::RunOutcome;
use env::Env;
use node_host::{human, text};
use node_session::{
    advice,
    error::{CliError, Exit},
    options::args::DataArgs,
    render::{
        activity::{self, RestoringJson, RunningJson},
        cause::CauseText,
        check::{self, CheckJson},
        route::RouteJson,
    },
    settings::units::lifetime,
    terminal::{json_help, output::Output},
};
use protocol::{job::JobName, replicated::PassedCheck, time::UnixMillis};
use schemars::JsonSchema;
use serde::Serialize;

use super::{local_user, snapshot};

/// Show, start or pause this machine's scheduled backups.
#[derive(Debug, Subcommand)]
pub enum Command {
    /// Show the running backup, the time of the next one and the result of the last one.
    ///
    /// This reads only local state, so it works offline. Without root, it shows no error messages, because those may
    /// name other users' files.
    #[command(alias = "show", after_long_help = json_help::with_keys::<StatusReport>("\
Example:
  nuthatch schedule status"))]
    Status(DataArgs),
    /// Start the policy's backup now.
    ///
    /// Without root, the agent makes the backup in the background, if the policy's `local_users` allows that. With
    /// root, this is `nuthatch snapshot create`, and has its output. On a machine with jobs, that
    /// runs only the job `main`.
    #[command(after_long_help = json_help::with_keys::<local_user::StartReport>("\
Example:
  nuthatch schedule run"))]
    Run(DataArgs),
    /// Pause scheduled runs, and stop any run in progress.
    ///
    /// Without root, the policy's `local_users` must allow it, and the pause can last a day at most.
    #[command(after_long_help = json_help::with_keys::<PauseReport>("\
Example:
  nuthatch schedule pause --for 2h"))]
    Pause(PauseArgs),
    /// Resume scheduled runs, and catch up on any that were missed.
    #[command(alias = "unpause", after_long_help = json_help::with_keys::<PauseReport>("\
Example:
  nuthatch schedule resume"))]
    Resume(DataArgs),
}

/// The arguments of `schedule pause`.
#[derive(Debug, clap::Args)]
pub struct PauseArgs {
    /// How long to pause.
    #[arg(long = "for", value_name = "DURATION", default_value = "4h", value_parser = lifetime)]
    lasts: Duration,
    #[command(flatten)]
    data: DataArgs,
}

#[derive(Serialize, JsonSchema)]
struct PauseReport {
    paused_ms: Option<u64>,
}

#[derive(Serialize, JsonSchema)]
pub(super) struct StatusReport {
    /// Whether the agent is running.
    resident: bool,
    running: Option<RunningJson>,
    restoring: Option<RestoringJson>,
    next_run_ms: Option<u64>,
    waits: Option<CauseText>,
    paused_ms: Option<u64>,
    backup: Option<RunReport>,
    check: Option<RunReport>,
    /// The last passed check of each location, newest first.
    passed_checks: Vec<CheckJson>,
    /// A copy whose last check has found damage.
    damaged_copy: Option<String>,
    upgrade: Option<UpgradeReport>,
    route: RouteJson,
    /// The reason why the agent cannot reach the cluster.
    unreachable: Option<String>,
    /// The jobs of a machine that has named ones. The keys above describe the job `main`.
    jobs: Vec<JobReport>,
}

#[derive(Serialize, JsonSchema)]
struct JobReport {
    name: String,
    next_run_ms: Option<u64>,
    waits: Option<CauseText>,
    backup: Option<RunReport>,
}

#[derive(Serialize, JsonSchema)]
struct RunReport {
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
struct UpgradeReport {
    version: String,
    due_ms: u64,
    failed: Option<CauseText>,
    details: Option<String>,
}

impl RunReport {
    fn new(Finished { run, details }: &Finished) -> Self {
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

    fn of_backup(finished: &Finished) -> Self {
        Self { outcome: Some(RunOutcome::of(&finished.run).name()), ..Self::new(finished) }
    }

    /// The time and the outcome of the run, on one line.
    fn summary(&self) -> String {
        let outcome = self.failed.map_or_else(|| human::counted(self.files, "file"), |why| format!("failed: {why}"));
        let mut line = format!("{}, {outcome}", human::time(UnixMillis(self.at_ms)));
        if self.problems > 0 {
            line += &format!(", {}", human::counted(self.problems, "error"));
        }
        if self.missed > 0 {
            line += &format!("; caught up on {}", human::counted(self.missed.into(), "missed run"));
        }
        line
    }
}

/// Runs a `schedule` subcommand.
pub async fn run(command: Command, output: Output) -> Result<Exit, CliError> {
    match command {
        Command::Status(data) => match data.agent() {
            Some(agent) => {
                local_user::status(&agent).await?.print(output);
                Ok(Exit::Success)
            }
            None => {
                let session = data.open().await?;
                let (report, rows) = status(session.env(), &data.path()?, JobRows::All);
                output.result_with_advice(report, || human::columns(&rows, &[]));
                session.close(Ok(Exit::Success)).await
            }
        },
        Command::Run(data) => match data.agent() {
            Some(agent) => local_user::back_up(&agent, output).await.map(|()| Exit::Success),
            None => Box::pin(snapshot::create::by_policy(data, output)).await,
        },
        Command::Pause(args) => pause(&args.data, Some(args.lasts), output).await,
        Command::Resume(data) => pause(&data, None, output).await,
    }
}

/// Pauses scheduled runs for this long, or resumes them.
async fn pause(data: &DataArgs, lasts: Option<Duration>, output: Output) -> Result<Exit, CliError> {
    let until = match data.agent() {
        Some(agent) => local_user::pause(&agent, lasts).await?,
        None => {
            let session = data.open().await?;
            let saved = save_pause(session.env(), lasts).await;
            session.close(saved).await?
        }
    };
    output.result_with_advice(PauseReport { paused_ms: until.map(|until| until.0) }, || match until.map(human::time) {
        Some(until) => {
            format!("Scheduled runs are paused until {until}. To resume earlier, run: nuthatch schedule resume")
        }
        None => "Scheduled runs are no longer paused.".into(),
    });
    Ok(Exit::Success)
}

/// An admin's choice also replaces a user's pause.
async fn save_pause(env: &Env, lasts: Option<Duration>) -> Result<Option<UnixMillis>, CliError> {
    let until = lasts.map(|lasts| env.clock.now().plus_secs(lasts.as_secs()));
    RunLog::change(env, |log| log.paused = until).await?;
    runs::end_user_pause(env).await?;
    Ok(until)
}

/// The jobs that get rows in the status.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum JobRows {
    All,
    /// Those whose last run has messages, for a caller that prints a table of all jobs.
    WithErrors,
}

/// The state of the scheduled runs, for scripts and as the rows of a table.
pub(super) fn status(env: &Env, data_dir: &std::path::Path, job_rows: JobRows) -> (StatusReport, Vec<Vec<String>>) {
    let log = RunLog::load(env);
    let now = env.clock.now();
    let has_agent = is_scheduled(env);
    let paused = runs::paused_until(env, &log);
    let running = LocalBackup::load(env);
    let rate = running.as_ref().and_then(|backup| backup.rate(env));
    let restoring = running_restore(env);
    let last = actors_net::link::LastRoute::load(env);
    let upgrades = runs::upgrades(&*env.disk);
    let failure = upgrades.failure().map(|(failed, details)| (CauseText(failed.cause), details));
    let checks = check_log::load(env);
    let mut passed = checks.passed();
    if passed.is_empty() {
        // An earlier version has recorded only the time.
        let earlier = log.check.as_ref().map(|last| last.run).filter(|run| run.failed.is_none());
        passed.extend(earlier.map(|run| PassedCheck { at: run.at, scope: None }));
    }
    let mut jobs = JobRuns::load_all(env);
    if !has_agent {
        jobs.iter_mut().for_each(|(_, runs)| runs.outlook = Outlook::default());
    }
    let outlook = Outlook::of_machine(&jobs);
    if jobs.iter().all(|(name, _)| name.is_main()) {
        jobs.clear();
    }
    let job_report = |(name, runs): &(JobName, JobRuns)| JobReport {
        name: name.to_string(),
        next_run_ms: runs.outlook.next_run.map(|at| at.0),
        waits: runs.outlook.waits.map(CauseText),
        backup: runs.backup.as_ref().map(RunReport::of_backup),
    };
    let report = StatusReport {
        jobs: jobs.iter().map(job_report).collect(),
        resident: has_agent,
        route: last.route().into(),
        unreachable: last.problem.clone().filter(|_| has_agent),
        running: running.as_ref().map(|backup| RunningJson::new(backup.progress, rate)),
        restoring: restoring.map(RestoringJson::from),
        next_run_ms: outlook.next_run.map(|at| at.0),
        waits: outlook.waits.map(CauseText),
        paused_ms: paused.map(|until| until.0),
        backup: log.backup.as_ref().map(RunReport::of_backup),
        check: log.check.as_ref().map(RunReport::new),
        passed_checks: passed.iter().map(CheckJson::from).collect(),
        damaged_copy: checks.damaged_copy().map(String::from),
        upgrade: upgrades.next().map(|(version, due)| UpgradeReport {
            version: version.to_string(),
            due_ms: due.0,
            failed: failure.map(|(why, _)| why),
            details: failure.map(|(_, details)| details.to_owned()),
        }),
    };

    let next = |outlook: Outlook| match (outlook.next_run, outlook.waits) {
        _ if !has_agent => format!("none: the agent is not running ({})", advice::start_agent(data_dir)),
        (Some(at), _) if at <= now && running.is_some() => "scheduled when this one has ended".into(),
        (Some(at), Some(cause)) => activity::waiting(cause, Some(at), now),
        (Some(at), None) if at <= now => "due now".into(),
        (Some(at), None) => format!("{}, in {}", human::time(at), human::roughly(at.since(now))),
        (None, _) if !report.jobs.is_empty() => "none: its schedule is manual".into(),
        (None, _) => "none: the policy has no schedule, or has not been received yet".into(),
    };
    let mut rows: Vec<Vec<String>> = Vec::new();
    if let Some(LocalBackup { progress, error }) = &running {
        rows.push(vec!["Current backup".into(), activity::of_backup(progress, rate, now)]);
        rows.extend(error.iter().map(|error| vec![String::new(), error.clone()]));
    }
    rows.extend(restoring.map(|restore| vec!["Current restore".into(), activity::of_restore(&restore, now)]));
    let has_jobs = !report.jobs.is_empty();
    if !has_jobs || !has_agent {
        rows.push(vec!["Next backup".into(), next(outlook)]);
    }
    rows.extend(paused.map(|until| vec!["Paused until".into(), human::time(until)]));
    for (name, runs) in &jobs {
        let last = runs.backup.as_ref().map(RunReport::of_backup);
        if job_rows == JobRows::WithErrors && last.as_ref().is_none_or(|last| last.details.is_empty()) {
            continue;
        }
        let summary = last.as_ref().map_or_else(|| "none yet".into(), RunReport::summary);
        rows.push(vec![format!("Job {name}"), format!("last: {summary}")]);
        let details = last.iter().flat_map(|last| last.details.lines());
        rows.extend(details.map(|line| vec![String::new(), text::safe(line).into()]));
        if has_agent && job_rows == JobRows::All {
            rows.push(vec![String::new(), format!("next: {}", next(runs.outlook))]);
        }
    }
    let last_backup = report.backup.as_ref().filter(|_| !has_jobs);
    let failed_check = report.check.as_ref().filter(|run| run.failed.is_some());
    for (label, run) in [("Last backup", last_backup), ("Last check", failed_check)] {
        let Some(run) = run else { continue };
        rows.push(vec![label.into(), run.summary()]);
        rows.extend(run.details.lines().map(|line| vec![String::new(), text::safe(line).into()]));
    }
    if let Some(copy) = &report.damaged_copy {
        rows.push(vec!["Last check".into(), format!("found damage in the copy {}", text::safe(copy))]);
    }
    rows.extend(passed.iter().map(|passed| vec!["Check passed".into(), check::line(passed)]));
    let unreachable = report.unreachable.as_ref().map(|why| format!("none: {}", text::safe(why)));
    rows.push(vec!["Route".into(), unreachable.unwrap_or_else(|| last.route().to_string())]);
    if let Some((version, due)) = upgrades.next() {
        rows.push(vec!["Next upgrade".into(), format!("{}, to {version}", human::time(due))]);
    }
    if let Some((why, details)) = failure {
        rows.push(vec!["Last upgrade".into(), format!("failed: {why}")]);
        rows.push(vec![String::new(), text::safe(details).into()]);
    }
    (report, rows)
}
