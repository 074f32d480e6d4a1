//! `nuthatch recover`: takes over the client of a lost machine with its kit or a token, and restores its files.

mod accounts;
mod agent;
mod answers;
mod args;
mod cautions;
mod destination;
mod files;
mod guided;
mod in_place;
mod job;
mod last_state;
mod listing;
mod new_system;
mod plan;
mod resume;
mod secret;
mod takeover;

use actors_client::{Client, RingOpener};
use control::escrow::EscrowConsent;
use env::Env;
use node_host::text::safe_path;
use node_session::{
    command,
    error::{CliError, CommandExit, ErrorCode},
    keys::{new_keys, new_keys::NewKeysReport},
    options::{args::DataArgs, paths, patterns},
    restore::{layers::RestoredPart, target::OverwriteMode},
    selection::moment::TypedMoment,
    session::{ClientSession, client_env},
    terminal::{input, output::CommandOutput},
};
use protocol::{path::Path, recovery_token::RecoveryToken};
use schemars::JsonSchema;
use serde::Serialize;

pub use self::args::RecoverArgs;
use self::{
    answers::Answers,
    files::RestoredSnapshot,
    guided::GuidedStart,
    secret::TakeoverSecret,
    takeover::{TakeoverOutcome, take_over},
};

#[derive(Serialize, JsonSchema)]
#[serde(untagged)]
enum RecoverReport {
    /// The preview of a recovery.
    Preview { name: String, client: String, snapshots: u64 },
    /// The preview of a repeated run, in which only the restore remains.
    RestorePreview { planned: Vec<RestoredPart>, needed_bytes: u64 },
    /// The result of `--abandon`, which says whether a recovery was unfinished.
    Abandoned { abandoned: bool },
    /// A recovery without `--to`.
    Recovered(NewKeysReport),
    /// A recovery with `--to`.
    Restored {
        #[serde(flatten)]
        keys: NewKeysReport,
        first_seconds: Option<f64>,
        seconds: f64,
        planned: Vec<RestoredPart>,
        restored: Vec<RestoredSnapshot>,
    },
}

/// Runs `recover`.
pub async fn run(mut args: RecoverArgs, output: CommandOutput) -> Result<CommandExit, CliError> {
    if args.abandon {
        return Box::pin(job::abandon(&args.data, output)).await;
    }
    args.may_ask = input::can_ask(output);
    let data = args.data.path()?;
    let exit = match Box::pin(guided::ask(&mut args, &data, output)).await? {
        GuidedStart::NotGuided => Box::pin(recover(&mut args, None, output)).await?,
        GuidedStart::Recover(secret) => Box::pin(recover(&mut args, Some(secret), output)).await?,
        GuidedStart::Restored => Some(CommandExit::Success),
    };
    let Some(exit) = exit else { return Ok(CommandExit::Success) };
    if !args.new_system {
        Box::pin(agent::conclude(&args, &data, exit, output)).await?;
    }
    Ok(exit)
}

/// Takes over a client with these keys, or without them continues, and puts its folders in place. This is the part of a
/// rebuild that brings back the server's own files, so it prints no result and does not start the agent. With `yes`, it
/// asks nothing.
pub async fn bring_back(
    data: DataArgs,
    keys: Option<(RecoveryToken, RingOpener)>,
    at: Option<TypedMoment>,
    yes: bool,
    output: CommandOutput,
) -> Result<CommandExit, CliError> {
    let path = data.path()?;
    let mut args = RecoverArgs::for_setup(data, at, !yes && input::can_ask(output));
    let secret = keys.map_or(TakeoverSecret::OwnKeys, |(token, opener)| TakeoverSecret::Token(token, Some(opener)));
    let mut recovered = Ok(Some(CommandExit::Success));
    if Box::pin(guided::prepare_for_setup(&mut args, &path, &secret)).await? {
        recovered = Box::pin(recover(&mut args, Some(secret), output)).await;
    }
    // Without the configuration, a recovery that has failed would count as unfinished even after `--abandon`.
    let real = client_env(&path).await?;
    let written = crate::service::manager::write_config(real.env(), &path);
    real.close().await;
    let exit = recovered?.unwrap_or(CommandExit::Failed);
    written.map(|()| exit)
}

/// Whether [`bring_back`] has put folders in place. Otherwise all files are in its new folder.
pub fn has_put_in_place(env: &Env) -> bool {
    Answers::load(env).is_in_place == Some(true)
}

/// The jobs whose files [`bring_back`] has not restored.
pub fn jobs_left_out(env: &Env) -> Vec<String> {
    Answers::load(env).jobs_left_out
}

/// A sentence that names the folders which are still only in the new folder of [`bring_back`], if there are any.
pub fn unplaced_text(env: &Env) -> Option<String> {
    in_place::unplaced::remaining_text(&Answers::load(env))
}

/// Takes over the client, and restores its files if there is a destination. Returns `None` if it has only previewed.
async fn recover(
    args: &mut RecoverArgs,
    asked_secret: Option<TakeoverSecret>,
    output: CommandOutput,
) -> Result<Option<CommandExit>, CliError> {
    if args.at.is_some() && args.to.is_none() {
        return Err(CliError::usage("--at chooses the files to restore: add --to DEST"));
    }
    if !args.is_guided {
        args.moment = args.at.map(TypedMoment::resolve).transpose()?;
    }
    let target = args.to.as_deref().map(paths::stored_local_path).transpose()?;
    if let Some(path) = args.first.iter().find(|path| !path.is_absolute()) {
        return Err(CliError::usage(format!(
            "{} is not absolute: give the full path that it had on the old machine",
            safe_path(path)
        )));
    }
    if let Some(target) = &target {
        args.exclude = patterns::expand(&args.exclude, &[target, Path::new("/")])?;
    }
    let secret = asked_secret.map_or_else(|| TakeoverSecret::read(args), Ok)?;
    args.new_kit |= matches!(secret, TakeoverSecret::Token(..));
    let real_env = client_env(&args.data.path()?).await?;
    let began = real_env.env().clock.monotonic();
    let takeover = Box::pin(take_over(real_env.env(), args, &secret, target.as_deref(), output)).await;
    // The words must not stay in memory through the questions and the restore.
    drop(secret);
    update_answers(real_env.env(), args, &takeover);
    let takeover = match takeover {
        stopped @ (Ok(TakeoverOutcome::Declined) | Err(_)) => {
            real_env.close().await;
            return stopped.map(|_| None);
        }
        Ok(takeover) => takeover,
    };
    // The user has chosen the folder, so a second question would add nothing.
    args.yes |= args.is_guided;

    let mut session = ClientSession::of(real_env)?;
    let env = session.env().clone();
    let client = &mut session.client;
    let done = async {
        // A later run does not ask for the owner again, so nothing that can fail comes before this.
        if takeover == TakeoverOutcome::Done {
            record_owner(client, args).await?;
        }
        let Some(target) = &target else {
            let keys = finish_takeover(client, args, output).await?;
            let news = takeover_text(&keys);
            output.result(RecoverReport::Recovered(keys), || {
                format!(
                    "{news}\nNext: {snapshot_list}, then {restore}",
                    snapshot_list = command!("nuthatch snapshot list").line(),
                    restore = command!("nuthatch restore").line()
                )
            });
            return Ok(Some(CommandExit::Success));
        };
        let seconds = || (env.clock.monotonic() - began).as_secs_f64();
        last_state::restore(&env, client, args, target, takeover, seconds, output).await
    };
    let done = Box::pin(done).await;
    // The same folder would be refused again.
    if args.is_guided && done.as_ref().is_err_and(|error| error.code == ErrorCode::Invalid) {
        args.answers.is_folder_open = true;
        args.answers.save(&env);
    }
    session.close(done).await
}

/// Drops the answers that the takeover has used up, or that may be the reason why it has not happened.
fn update_answers(env: &Env, args: &mut RecoverArgs, takeover: &Result<TakeoverOutcome, CliError>) {
    match takeover {
        // A guided run may continue a scripted one, and must not restore a later state than that was to.
        Ok(TakeoverOutcome::Done) if !args.is_guided => {
            if let Some(moment) = args.moment {
                args.answers.set_moment(moment, args.at);
            }
        }
        _ if !args.is_guided => return,
        Ok(TakeoverOutcome::Declined) => args.answers = Answers::default(),
        Ok(_) => args.answers.line = None,
        Err(error) if error.code == ErrorCode::Cancelled => return,
        Err(error) => {
            args.answers.line = None;
            args.answers.is_folder_open |= error.code == ErrorCode::Invalid;
        }
    }
    args.answers.save(env);
}

fn overwrite_phrase(args: &RecoverArgs) -> &'static str {
    match args.overwrite {
        None | Some(OverwriteMode::Never) => "",
        Some(_) => ", over existing files",
    }
}

/// Records the machine's owner, and deposits its new keys.
async fn finish_takeover(
    client: &mut Client,
    args: &RecoverArgs,
    output: CommandOutput,
) -> Result<NewKeysReport, CliError> {
    record_owner(client, args).await?;
    let has_token = args.token_file.is_some() || args.is_guided;
    let uses_recovery_key = has_token && client.profile().consent.escrow.is_some();
    Ok(new_keys::finish(client, uses_recovery_key, output).await)
}

async fn record_owner(client: &mut Client, args: &RecoverArgs) -> Result<(), CliError> {
    if let Some(owner) = args.owner {
        client.save_consent(EscrowConsent { ownership: owner.into(), ..client.profile().consent }).await?;
    }
    Ok(())
}

fn takeover_text(keys: &NewKeysReport) -> String {
    format!("This machine is now {:?}. The old machine's keys no longer work.", keys.name)
}
