//! `nuthatch schedule`: the state of this machine's scheduled runs, and a local pause.

use std::time::Duration;

use actors_client::runs::{self, RunLog};
use clap::Subcommand;
use env::Env;
use node_host::human;
use node_session::{
    command,
    error::{CliError, CommandExit},
    options::args::DataArgs,
    settings::units::lifetime,
    terminal::{json_help, output::CommandOutput},
};
use protocol::time::UnixMillis;
use schemars::JsonSchema;
use serde::Serialize;

use super::{
    local_user,
    schedule_status::{JobRows, ScheduleStatusReport, status},
    snapshot,
};

/// Show, start or pause this machine's scheduled backups.
#[derive(Debug, Subcommand)]
pub enum ScheduleCommand {
    /// Show the running backup, the time of the next one and the result of the last one.
    ///
    /// This reads only local state, so it works offline. Without root, it shows no error messages, because those may
    /// name other users' files.
    #[command(alias = "show", after_long_help = json_help::with_keys::<ScheduleStatusReport>("\
Example:
  nuthatch schedule status"))]
    Status(DataArgs),
    /// Start the policy's backup now.
    ///
    /// Without root, the agent makes the backup in the background, if the policy's `local_users` allows that. With
    /// root, this is `nuthatch snapshot create`, and has its output. On a machine with jobs, that
    /// runs only the job `main`.
    #[command(after_long_help = json_help::with_keys::<local_user::BackupStartReport>("\
Example:
  nuthatch schedule run"))]
    Run(DataArgs),
    /// Pause scheduled runs, and stop any run in progress.
    ///
    /// Without root, the policy's `local_users` must allow it, and the pause can last a day at most.
    #[command(after_long_help = json_help::with_keys::<SchedulePauseReport>("\
Example:
  nuthatch schedule pause --for 2h"))]
    Pause(SchedulePauseArgs),
    /// Resume scheduled runs, and catch up on any that were missed.
    #[command(alias = "unpause", after_long_help = json_help::with_keys::<SchedulePauseReport>("\
Example:
  nuthatch schedule resume"))]
    Resume(DataArgs),
}

/// The arguments of `schedule pause`.
#[derive(Debug, clap::Args)]
pub struct SchedulePauseArgs {
    /// How long to pause.
    #[arg(long = "for", value_name = "DURATION", default_value = "4h", value_parser = lifetime)]
    lasts: Duration,
    #[command(flatten)]
    data: DataArgs,
}

#[derive(Serialize, JsonSchema)]
struct SchedulePauseReport {
    paused_ms: Option<u64>,
}

/// Runs a `schedule` subcommand.
pub async fn run(command: ScheduleCommand, output: CommandOutput) -> Result<CommandExit, CliError> {
    match command {
        ScheduleCommand::Status(data) => match data.agent() {
            Some(agent) => {
                local_user::status(&agent).await?.print(output);
                Ok(CommandExit::Success)
            }
            None => {
                let session = data.open().await?;
                let (report, rows) = status(session.env(), &data.path()?, JobRows::All);
                output.result_with_advice(report, || human::columns(&rows, &[]));
                session.close(Ok(CommandExit::Success)).await
            }
        },
        ScheduleCommand::Run(data) => match data.agent() {
            Some(agent) => local_user::back_up(&agent, output).await.map(|()| CommandExit::Success),
            None => Box::pin(snapshot::create::run_by_policy(data, output)).await,
        },
        ScheduleCommand::Pause(args) => pause(&args.data, Some(args.lasts), output).await,
        ScheduleCommand::Resume(data) => pause(&data, None, output).await,
    }
}

/// Pauses scheduled runs for this long, or resumes them.
async fn pause(data: &DataArgs, lasts: Option<Duration>, output: CommandOutput) -> Result<CommandExit, CliError> {
    let until = match data.agent() {
        Some(agent) => local_user::pause(&agent, lasts).await?,
        None => {
            let session = data.open().await?;
            let saved = save_pause(session.env(), lasts).await;
            session.close(saved).await?
        }
    };
    output.result_with_advice(SchedulePauseReport { paused_ms: until.map(|until| until.0) }, || {
        match until.map(human::time) {
            Some(until) => {
                format!(
                    "Scheduled runs are paused until {until}. To resume earlier, run: {}",
                    command!("nuthatch schedule resume").line()
                )
            }
            None => "Scheduled runs are no longer paused.".into(),
        }
    });
    Ok(CommandExit::Success)
}

/// Saves an admin's pause, or ends it if `lasts` is `None`. Either also ends a user's pause. Returns the pause's end.
async fn save_pause(env: &Env, lasts: Option<Duration>) -> Result<Option<UnixMillis>, CliError> {
    let until = lasts.map(|lasts| env.clock.now().plus_secs(lasts.as_secs()));
    RunLog::change(env, |log| log.paused_until = until).await?;
    runs::end_user_pause(env).await?;
    Ok(until)
}
