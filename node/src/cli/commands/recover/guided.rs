//! `recover` without arguments on a terminal: asks for a recovery token and a folder, and later starts the agent.
//!
//! Invariant: the pasted line is read as a token and never run, because the server that made it must not choose code on
//! the machine at which the words are typed.

use std::path::{Path, PathBuf};

use actors_client::{ClientProfile, UnfinishedRecovery, is_scheduled};
use control::snapshots::{Moment, has_earlier_good_state};
use node_host::{human, os, text::safe_path};
use node_session::{
    command,
    error::CliError,
    keys::recovery_token,
    platform::AS_ADMIN,
    session::{ORCHESTRATOR_DATA, absolute_path, client_env},
    storage::location::expand_home,
    terminal::{
        input,
        output::{CommandOutput, print_stderr},
    },
};
use protocol::{recovery_token::RecoveryToken, replicated::SnapshotRecord};

use super::{RecoverArgs, secret::TakeoverSecret};
use crate::service::manager;

const DEFAULT_FOLDER: &str = if cfg!(windows) { r"C:\Recovered" } else { "/recovered" };

/// Asks for the secret and sets the destination, if this run is guided. That needs a machine which is not enrolled, or
/// whose recovery is unfinished.
pub async fn ask(
    args: &mut RecoverArgs,
    data: &Path,
    output: CommandOutput,
) -> Result<Option<TakeoverSecret>, CliError> {
    let has_secret = args.token_file.is_some() || args.kit_file != Path::new("-") || !args.orchestrators.is_empty();
    if has_secret || args.to.is_some() || args.yes || args.new_kit || !input::can_ask(output) {
        return Ok(None);
    }
    let mut is_enrolled = false;
    let mut is_unfinished = false;
    if data.is_dir() {
        let real = client_env(data).await?;
        if let Ok((profile, ..)) = ClientProfile::load_enrolled(&*real.env().disk) {
            is_enrolled = true;
            // A run that ends right after the takeover leaves new keys, and neither a record nor an agent.
            let has_agent = is_scheduled(real.env()) || data.join(manager::CONFIG).exists();
            let is_just_taken_over = profile.current_keys().has_new_kit() && !has_agent;
            is_unfinished = is_just_taken_over || UnfinishedRecovery::load(real.env()).is_some();
        }
        real.close().await;
    }

    let (secret, folder) = match (is_enrolled, is_unfinished) {
        (true, false) => return Ok(None),
        (true, true) => {
            let question = "This machine's recovery is unfinished. In which folder should it continue?";
            (TakeoverSecret::OwnKeys, ask_folder(question)?)
        }
        (false, _) if !os::is_elevated() && args.data.data_dir.is_none() => {
            return Err(CliError::denied("replacing a machine restores the files of all its users")
                .hint(format!("Run this command {AS_ADMIN}.")));
        }
        (false, _) if Path::new(ORCHESTRATOR_DATA).symlink_metadata().is_ok() => {
            return Err(CliError::denied("this machine is a backup server, and the words must never be typed on one")
                .hint("To get a lost server's own folders back, follow \"After a fire\" in the manual, from step 4."));
        }
        (false, _) => (TakeoverSecret::Token(ask_token()?), ask_new_folder()?),
    };
    args.to = Some(folder);
    args.is_guided = true;
    Ok(Some(secret))
}

fn ask_token() -> Result<RecoveryToken, CliError> {
    loop {
        let line = input::ask("Paste the line that \"Replace this machine\" or the lockout has shown:", None)?;
        match recovery_token::parse(&line) {
            Ok(token) => return Ok(token),
            Err(error) => print_stderr(&format!(
                "nuthatch: {}\nTry again. If the page shows no line for this machine, press Ctrl-C and run {}.",
                error.message,
                command!("nuthatch recover --orchestrator HOST:PORT --to FOLDER")
            )),
        }
    }
}

fn ask_folder(question: &str) -> Result<PathBuf, CliError> {
    absolute_path(&expand_home(input::ask(question, Some(DEFAULT_FOLDER))?.into()))
}

fn ask_new_folder() -> Result<PathBuf, CliError> {
    loop {
        let folder = ask_folder("Into which new folder should its files be restored?")?;
        let is_in_use = folder.is_file() || folder.read_dir().is_ok_and(|mut entries| entries.next().is_some());
        if !is_in_use {
            return Ok(folder);
        }
        print_stderr(&format!("{} is in use. Choose another.", safe_path(&folder)));
    }
}

/// Proposes the last good state if it is not the newest one. Returns it if the user accepts.
pub fn propose_last_good(snapshots: &[SnapshotRecord]) -> Option<Moment> {
    if !has_earlier_good_state(snapshots) {
        return None;
    }
    let newest = Moment::Now.newest_of_each_series(snapshots);
    let before_loss =
        Moment::LastGood.newest_of_each_series(snapshots).into_iter().rfind(|good| !newest.contains(good));
    let since = before_loss.map(|good| format!(" after {}", human::time(good.taken_at()))).unwrap_or_default();
    let question = format!(
        "Files were lost or replaced{since}, as happens with ransomware. The last good state has them, and lacks the \
         later changes of the jobs concerned. Restore the last good state instead of the newest one?"
    );
    input::ask_until_yes_no(&question).then_some(Moment::LastGood)
}

/// Waits while the user moves the files, and starts the agent's service. Returns whether it has.
pub async fn start_agent(data: &Path) -> Result<bool, CliError> {
    let question = "Move the files to where they belong, in another window. Backups should start only then, or the newest \
        one would lack them. Start them now?";
    if data != os::system_data_dir() || !input::ask_until_yes_no(question) {
        return Ok(false);
    }
    let real = client_env(data).await?;
    // Many Linux machines have no systemd, and the caller then says how to start the agent.
    let is_started = manager::start(real.env(), data).await.is_ok();
    real.close().await;
    Ok(is_started)
}
