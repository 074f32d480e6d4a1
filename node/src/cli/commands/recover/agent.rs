//! The agent's setup after a recovery. It starts only on the user's word, because it must not back up a machine without
//! its files.

use std::path::Path;

use actors_client::is_scheduled;
use env::Env;
use node_host::os;
use node_session::{
    advice, command,
    error::{CliError, CommandExit},
    session::client_env,
    terminal::{input, output::CommandOutput},
};

use super::{RecoverArgs, answers::Answers, in_place::unplaced};
use crate::service::manager;

/// Starts the agent if the user of a guided run agrees, and otherwise says how backups resume.
pub async fn conclude(
    args: &RecoverArgs,
    data: &Path,
    exit: CommandExit,
    output: CommandOutput,
) -> Result<(), CliError> {
    // The next step is to finish the recovery, as its result has said.
    if args.is_guided && exit != CommandExit::Success {
        return Ok(());
    }
    // This reads the answers, which are forgotten once the agent has started.
    #[cfg(target_os = "linux")]
    if args.is_guided {
        Box::pin(crate::cli::commands::setup::finish_own_folders(data, output)).await?;
    }
    let real = client_env(data).await?;
    let remaining = unplaced::remaining_text(&args.answers);
    if let Some(remaining) = &remaining {
        output.note_verbatim(remaining);
    }
    let is_in_place = args.answers.is_in_place == Some(true) && remaining.is_none();
    let next = prepare(real.env(), data, is_in_place);
    let is_started = if args.is_guided { ask_and_start(real.env(), data, is_in_place).await } else { Ok(false) };
    real.close().await;
    if is_started? {
        output.status("The agent is running, and backs up this machine from now on.");
    } else {
        output.note(&next);
    }
    Ok(())
}

/// Writes the agent's configuration if there is none, and returns a note on how backups resume.
fn prepare(env: &Env, data: &Path, is_in_place: bool) -> String {
    if is_scheduled(env) {
        return format!(
            "The agent is running and backs up according to the policy: {}",
            command!("nuthatch schedule status").line()
        );
    }
    if let Err(error) = manager::write_config(env, data) {
        return format!("Warning: scheduled backups are not set up: {error}. Fix that, and run this command again.");
    }
    let start = advice::start_agent_command(data);
    if is_in_place {
        format!("To start scheduled backups: {start}")
    } else {
        format!("Once the files are back in place, start scheduled backups: {start}")
    }
}

/// Starts the agent's service if the user agrees. Returns whether it runs.
async fn ask_and_start(env: &Env, data: &Path, is_in_place: bool) -> Result<bool, CliError> {
    if data != os::system_data_dir() {
        return Ok(false);
    }
    let question = if is_in_place {
        "The users' folders are back, so backups can resume. Start them now?"
    } else {
        "Move the files to where they belong, in another window. Backups should start only then, or the newest one \
         would lack them. Start them now?"
    };
    // Many Linux machines have no systemd, and the caller then says how to start the agent.
    let is_started = input::confirm_or_stop(question).await? && manager::start(env, data).await.is_ok();
    if is_started {
        Answers::forget(env);
    }
    Ok(is_started)
}
