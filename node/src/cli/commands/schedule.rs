//! `nuthatch schedule`: the state of this machine's scheduled runs, and a local pause.

use std::time::Duration;

use actors_client::{
    LocalBackup,
    agent::{
        run_log::{Finished, RunLog},
        upgrade,
    },
    is_scheduled,
};
use clap::Subcommand;
use env::Env;
use node_host::{human, text};
use node_session::{
    error::{CliError, Exit},
    options::args::DataArgs,
    platform::START_AGENT,
    render::{
        activity::{self, RunningJson},
        cause::CauseText,
        route::RouteJson,
    },
    settings::units::lifetime,
    terminal::{json_help, output::Output},
};
use protocol::time::UnixMillis;
use schemars::JsonSchema;
use serde::Serialize;

/// Show or pause this machine's scheduled backups.
#[derive(Debug, Subcommand)]
pub enum Command {
    /// Show the running backup, the time of the next one and the result of the last one.
    ///
    /// This reads only local state, so it works offline. To back up now, run `nuthatch snapshot create`.
    #[command(alias = "show", after_long_help = json_help::with_keys::<StatusReport>("\
Example:
  nuthatch schedule status"))]
    Status(DataArgs),
    /// Pause scheduled runs, and stop any run in progress.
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
struct StatusReport {
    /// Whether the agent is running.
    resident: bool,
    running: Option<RunningJson>,
    next_run_ms: Option<u64>,
    waits: Option<CauseText>,
    paused_ms: Option<u64>,
    backup: Option<RunReport>,
    check: Option<RunReport>,
    upgrade: Option<UpgradeReport>,
    route: RouteJson,
    /// The reason why the agent cannot reach the cluster.
    unreachable: Option<String>,
}

#[derive(Serialize, JsonSchema)]
struct RunReport {
    at_ms: u64,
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
            failed: run.failed.map(CauseText),
            files: run.files,
            problems: run.problems,
            missed: run.missed,
            details: details.clone(),
        }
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
    let session = match &command {
        Command::Status(data) | Command::Resume(data) => data.open().await?,
        Command::Pause(args) => args.data.open().await?,
    };
    let env = session.env();
    let done = match &command {
        Command::Status(_) => {
            status(env, output);
            Ok(())
        }
        Command::Pause(args) => pause(env, Some(env.clock.now().plus_secs(args.lasts.as_secs())), output).await,
        Command::Resume(_) => pause(env, None, output).await,
    };
    session.close(done).await.map(|()| Exit::Success)
}

/// Runs `nuthatch status` on a machine that has no operator's directory.
pub async fn machine_status(data: &DataArgs, output: Output) -> Result<Exit, CliError> {
    let session = data.open().await?;
    status(session.env(), output);
    output.note(
        "This is the schedule of this machine, and `nuthatch snapshots` lists its backups. For the health of the whole \
         cluster, run `nuthatch status` on the server.",
    );
    session.close(Ok(Exit::Success)).await
}

async fn pause(env: &Env, until: Option<UnixMillis>, output: Output) -> Result<(), CliError> {
    RunLog::change(env, |log| log.paused = until).await?;
    output.result(PauseReport { paused_ms: until.map(|until| until.0) }, || match until.map(human::time) {
        Some(until) => {
            format!("Scheduled runs are paused until {until}. To resume earlier, run: nuthatch schedule resume")
        }
        None => "Scheduled runs are no longer paused.".into(),
    });
    Ok(())
}

fn status(env: &Env, output: Output) {
    let log = RunLog::load(env);
    let now = env.clock.now();
    let has_agent = is_scheduled(env);
    let outlook = if has_agent { log.outlook } else { Default::default() };
    let paused = log.paused.filter(|_| log.is_paused(now));
    let running = LocalBackup::load(env);
    let last = actors_net::link::LastRoute::load(env);
    let upgrades = upgrade::remembered(&*env.disk);
    let failure = upgrades.failure().map(|(failed, details)| (CauseText(failed.cause), details));
    let report = StatusReport {
        resident: has_agent,
        route: last.route().into(),
        unreachable: last.problem.clone().filter(|_| has_agent),
        running: running.as_ref().map(|backup| backup.progress.into()),
        next_run_ms: outlook.next_run.map(|at| at.0),
        waits: outlook.waits.map(CauseText),
        paused_ms: paused.map(|until| until.0),
        backup: log.backup.as_ref().map(RunReport::new),
        check: log.check.as_ref().map(RunReport::new),
        upgrade: upgrades.next().map(|(version, due)| UpgradeReport {
            version: version.to_string(),
            due_ms: due.0,
            failed: failure.map(|(why, _)| why),
            details: failure.map(|(_, details)| details.to_owned()),
        }),
    };
    output.result(&report, || {
        let next = match (outlook.next_run, outlook.waits) {
            _ if !has_agent => format!("none: the agent is not running ({START_AGENT})"),
            (Some(at), _) if at <= now && running.is_some() => "scheduled when this one has ended".into(),
            (Some(at), Some(cause)) => activity::waiting(cause, Some(at), now),
            (Some(at), None) if at <= now => "due now".into(),
            (Some(at), None) => format!("{}, in {}", human::time(at), human::span(at.since(now))),
            (None, _) => "none: the policy has no schedule, or has not been received yet".into(),
        };
        let mut rows: Vec<Vec<String>> = Vec::new();
        if let Some(LocalBackup { progress, error }) = &running {
            rows.push(vec!["Current backup".into(), activity::of_backup(progress, now)]);
            rows.extend(error.iter().map(|error| vec![String::new(), error.clone()]));
        }
        rows.push(vec!["Next backup".into(), next]);
        rows.extend(paused.map(|until| vec!["Paused until".into(), human::time(until)]));
        for (label, run) in [("Last backup", &report.backup), ("Last check", &report.check)] {
            let Some(run) = run else { continue };
            rows.push(vec![label.into(), run.summary()]);
            rows.extend(run.details.lines().map(|line| vec![String::new(), text::safe(line).into()]));
        }
        let unreachable = report.unreachable.as_ref().map(|why| format!("none: {}", text::safe(why)));
        rows.push(vec!["Route".into(), unreachable.unwrap_or_else(|| last.route().to_string())]);
        if let Some((version, due)) = upgrades.next() {
            rows.push(vec!["Next upgrade".into(), format!("{}, to {version}", human::time(due))]);
        }
        if let Some((why, details)) = failure {
            rows.push(vec!["Last upgrade".into(), format!("failed: {why}")]);
            rows.push(vec![String::new(), text::safe(details).into()]);
        }
        human::columns(&rows, &[])
    });
}
