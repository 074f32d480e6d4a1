//! `recover` without arguments on a terminal: the questions before the takeover.
//!
//! Invariant: the pasted line is read as a token and never run, because the server that made it must not choose code on
//! the machine at which the words are typed.

use std::path::{Path, PathBuf};

use actors_client::{ClientProfile, ClientRecovery, UnfinishedRecovery, is_scheduled, runs::JobRuns};
use control::advice::Cure;
use env::Env;
use node_host::{os, text::safe_path};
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
use protocol::recovery_token::RecoveryToken;

use super::{RecoverArgs, answers::Answers, secret::TakeoverSecret};
use crate::service::manager;

const DEFAULT_FOLDER: &str = if cfg!(windows) { r"C:\Recovered" } else { "/recovered" };

/// The point at which a run begins.
pub enum GuidedStart {
    /// The arguments say what to do.
    NotGuided,
    Recover(TakeoverSecret),
    /// An earlier run has restored everything, and the agent has not started since.
    Restored,
}

/// The state in which earlier runs have left this machine.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Stage {
    NotEnrolled,
    Unfinished,
    Restored,
    /// It is enrolled, and no recovery is under way.
    InUse,
}

impl Stage {
    fn of(env: &Env, data: &Path, answers: &Answers) -> Self {
        let Ok((profile, ..)) = ClientProfile::load_enrolled(&*env.disk) else { return Self::NotEnrolled };
        if UnfinishedRecovery::load(env).is_some() {
            return Self::Unfinished;
        }
        if answers.restored_at.is_some() {
            let has_backed_up = JobRuns::load_all(env).iter().any(|(_, runs)| runs.last_complete > answers.restored_at);
            return if is_scheduled(env) || has_backed_up { Self::InUse } else { Self::Restored };
        }

        // A run that ends right after the takeover leaves new keys, and neither a record nor an agent.
        let has_agent = is_scheduled(env) || data.join(manager::CONFIG).exists();
        let is_answered = answers.folder.is_some() && answers.line.is_none();
        let token = answers.line.as_deref().and_then(|line| recovery_token::parse(line).ok());
        let has_used_line = token.is_some_and(|token| ClientRecovery::has_used_token(env, &token));
        let is_just_taken_over = profile.current_keys().has_new_kit() && (is_answered || !has_agent);
        if has_used_line || is_just_taken_over { Self::Unfinished } else { Self::InUse }
    }
}

/// Asks for the secret and sets the destination, if this run is guided. That needs a machine which is not enrolled, or
/// whose recovery is unfinished.
pub async fn ask(args: &mut RecoverArgs, data: &Path, output: CommandOutput) -> Result<GuidedStart, CliError> {
    let has_secret = args.token_file.is_some() || args.kit_file != Path::new("-") || !args.orchestrators.is_empty();
    if has_secret || args.to.is_some() || args.yes || args.new_kit || !args.may_ask {
        return Ok(GuidedStart::NotGuided);
    }
    let mut answers = Answers::default();
    let mut stage = Stage::NotEnrolled;
    if data.is_dir() {
        let real = client_env(data).await?;
        answers = Answers::load(real.env());
        stage = Stage::of(real.env(), data, &answers);
        real.close().await;
    }
    match stage {
        Stage::InUse => return Ok(GuidedStart::NotGuided),
        // Its keys were removed since, so these are the answers for another recovery.
        Stage::NotEnrolled if answers.restored_at.is_some() || answers.is_in_place.is_some() => {
            refuse_unsuitable_machine(args)?;
            answers = Answers::default();
        }
        Stage::NotEnrolled => refuse_unsuitable_machine(args)?,
        Stage::Unfinished | Stage::Restored => {}
    }

    args.answers = answers;
    args.is_guided = true;
    if stage == Stage::Restored {
        if args.answers.resolve_moment(args.at)? != args.answers.moment() {
            return Err(CliError::invalid("this machine's recovery has finished with another moment").hint(format!(
                "To get the files of that one, run {}.",
                command!("nuthatch restore latest:/ DIRECTORY --at TIME")
            )));
        }
        output.note("An earlier run has restored this machine's files.");
        return Ok(GuidedStart::Restored);
    }
    args.answers.restored_at = None;
    let real = client_env(data).await?;
    let secret = ask_open_questions(real.env(), args, stage, output);
    real.close().await;
    secret.map(GuidedStart::Recover)
}

fn refuse_unsuitable_machine(args: &RecoverArgs) -> Result<(), CliError> {
    if !os::is_elevated() && args.data.data_dir.is_none() {
        return Err(CliError::denied("replacing a machine restores the files of all its users")
            .hint(format!("Run this command {AS_ADMIN}.")));
    }
    if Path::new(ORCHESTRATOR_DATA).symlink_metadata().is_ok() {
        return Err(CliError::denied("this machine is a backup server, and the words must never be typed on one")
            .hint(format!(
                "To get a lost server's own folders back, run {}.",
                command!("nuthatch setup --kit-file -")
            )));
    }
    Ok(())
}

fn ask_open_questions(
    env: &Env,
    args: &mut RecoverArgs,
    stage: Stage,
    output: CommandOutput,
) -> Result<TakeoverSecret, CliError> {
    let is_new = stage == Stage::NotEnrolled;
    let answers = &mut args.answers;
    args.moment = answers.resolve_moment(args.at)?;
    let earlier_token = answers.line.as_deref().and_then(|line| recovery_token::parse(line).ok());
    let mut secret = TakeoverSecret::OwnKeys;
    if is_new {
        let token = if let Some(token) = earlier_token {
            output.note(&format!(
                "This continues with your earlier answers. To change them, run {}.",
                Cure::AbandonRecovery
            ));
            token
        } else {
            let (line, token) = ask_token()?;
            answers.line = Some(line);
            token
        };
        secret = TakeoverSecret::Token(token, None);
        if let Some(moment) = args.moment {
            answers.set_moment(moment, args.at);
        }
        answers.save(env);
    }

    if answers.folder.is_none() || answers.is_folder_open {
        let default = answers.folder.as_deref().and_then(Path::to_str).unwrap_or(DEFAULT_FOLDER);
        answers.folder = Some(ask_folder(is_new, default)?);
        answers.is_folder_open = false;
        answers.save(env);
    } else if !is_new {
        output.note("This machine's recovery is unfinished, and continues with your earlier answers.");
    }
    args.to.clone_from(&answers.folder);
    Ok(secret)
}

/// Sets the destination and the moment of the run that `setup` makes. Returns false if nothing is left to do.
pub async fn prepare_for_setup(args: &mut RecoverArgs, data: &Path, secret: &TakeoverSecret) -> Result<bool, CliError> {
    let real = client_env(data).await?;
    let env = real.env();
    let is_new = matches!(secret, TakeoverSecret::Token(token, _) if !ClientRecovery::has_used_token(env, token));
    if !is_new {
        args.answers = Answers::load(env);
    }
    let is_finished = !is_new && matches!(Stage::of(env, data, &args.answers), Stage::Restored | Stage::InUse);
    if !is_finished {
        args.answers.restored_at = None;
        if args.answers.folder.is_none() || std::mem::take(&mut args.answers.is_folder_open) {
            let numbered = (2_u32..).map(|number| format!("{DEFAULT_FOLDER}-{number}"));
            let mut folders = std::iter::once(DEFAULT_FOLDER.to_owned()).chain(numbered).map(PathBuf::from);
            args.answers.folder = folders.find(|folder| !is_in_use(folder));
        }
        args.answers.save(env);
        args.to.clone_from(&args.answers.folder);
        args.moment = args.answers.resolve_moment(args.at)?;
    }
    real.close().await;
    Ok(!is_finished)
}

fn ask_token() -> Result<(String, RecoveryToken), CliError> {
    loop {
        let line = input::ask("Paste the line that \"Replace this machine\" or the lockout has shown:", None)?;
        match recovery_token::parse(&line) {
            Ok(token) => return Ok((line, token)),
            Err(error) => print_stderr(&format!(
                "nuthatch: {}\nTry again. If the page shows no line for this machine, press Ctrl-C and run {}.",
                error.message,
                command!("nuthatch recover --orchestrator HOST:PORT --to FOLDER")
            )),
        }
    }
}

fn ask_folder(is_new: bool, default: &str) -> Result<PathBuf, CliError> {
    let question = if is_new {
        "Into which new folder should its files be restored?"
    } else {
        "This machine's recovery is unfinished. In which folder should it continue?"
    };
    loop {
        let folder = absolute_path(&expand_home(input::ask(question, Some(default))?.into()))?;
        let is_root = cfg!(unix) && std::fs::canonicalize(&folder).is_ok_and(|real| real.parent().is_none());
        if is_root && !is_new {
            print_stderr(
                "That would mix the old system into this one. To continue a `--to /`, repeat its whole command.",
            );
        } else if is_new && is_in_use(&folder) {
            print_stderr(&format!("{} is in use. Choose another.", safe_path(&folder)));
        } else {
            return Ok(folder);
        }
    }
}

fn is_in_use(folder: &Path) -> bool {
    folder.is_file() || folder.read_dir().is_ok_and(|mut entries| entries.next().is_some())
}
