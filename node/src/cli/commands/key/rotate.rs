//! `nuthatch key rotate`: replaces a client's keys.

use std::path::PathBuf;

use actors_client::{ClientProfile, ClientRecovery};
use env::Env;
use node_session::{
    command,
    error::CliError,
    keys::{
        kit, new_keys,
        new_keys::{NewKeysReport, lock_holder},
        recovery_token,
    },
    lookup::choose,
    options::args::DataArgs,
    session::{ClientSession, resumable_error},
    terminal::{json_help, output::CommandOutput},
};
use schemars::JsonSchema;
use serde::Serialize;

/// Replace this machine's keys.
///
/// This needs the recovery kit. The machine remains the same client. Later backups cannot be decrypted with a copy of
/// the old keys, or with an escrow key to which the machine no longer consents.
///
/// If the kit is lost, ask an admin for a recovery token, and give it with --new-kit and --token-file. The machine
/// keeps its name, policy, tags and snapshots, and the new kit decrypts all of them.
///
/// The command shows a preview and asks for confirmation, unless you give --yes.
#[derive(Debug, clap::Args)]
#[command(after_long_help = json_help::with_keys::<choose::PreviewJson<KeyRotateReport>>("\
Examples:
  nuthatch key rotate
  nuthatch key rotate --new-kit --kit-file kit --yes
  nuthatch key rotate --new-kit --token-file token"))]
pub struct KeyRotateArgs {
    /// Read the kit from this file, or from standard input with `-`. Needed once `key check` has removed it here.
    #[arg(long, value_name = "FILE")]
    kit_file: Option<PathBuf>,
    /// Also create a new recovery kit. Use this if someone else may have the current one.
    #[arg(long)]
    new_kit: bool,
    /// Use the recovery token in this file instead of a lost kit, or read it from standard input with `-`.
    #[arg(long, value_name = "FILE", requires = "new_kit", conflicts_with = "kit_file")]
    token_file: Option<PathBuf>,
    /// Replace the keys without asking.
    #[arg(long)]
    yes: bool,
    #[command(flatten)]
    data: DataArgs,
}

#[derive(Serialize, JsonSchema)]
#[serde(untagged)]
enum KeyRotateReport {
    Preview { client: String },
    Rotated(NewKeysReport),
}

pub async fn run(args: KeyRotateArgs, output: CommandOutput) -> Result<(), CliError> {
    let (real, client) = args.data.open().await?.into_parts();
    let env = real.env();
    client.close().await?;
    let rotated = Box::pin(rotate(env, &args, output)).await;
    if !matches!(rotated, Ok(true)) {
        real.close().await;
        return rotated.map(drop);
    }
    let mut session = ClientSession::of(real)?;
    output.result(KeyRotateReport::Rotated(new_keys::finish(&mut session.client, false, output).await), || {
        "This machine has new keys and remains the same client. If you keep a copy of its file `client`, replace it."
            .into()
    });
    if args.new_kit {
        output.note(&format!(
            "Make a backup now, so that the new kit opens the storage too: {}",
            command!("nuthatch snapshot create").line()
        ));
    }
    let offered = if args.new_kit { kit::offer(&mut session.client, output).await } else { Ok(()) };
    session.close(offered).await
}

/// Previews the rotation and, if confirmed, replaces the keys. Returns whether the machine has new keys.
async fn rotate(env: &Env, args: &KeyRotateArgs, output: CommandOutput) -> Result<bool, CliError> {
    let token = args.token_file.as_deref().map(recovery_token::read).transpose()?;
    let is_resumed = ClientRecovery::resume(env, &lock_holder()).await.map_err(resumable_error)?.is_some();
    let (profile, ..) = ClientProfile::load_enrolled(&*env.disk)?;
    let keys = profile.current_keys();
    // An interrupted rotation has just been finished. Rotate again only if it did not make the requested new kit.
    if is_resumed && (keys.has_new_kit() || !args.new_kit) {
        return Ok(true);
    }
    let recovery = match &token {
        // An earlier run may have been interrupted before it could point out the new kit.
        Some(token) if ClientRecovery::has_used_token(env, token) && !keys.is_kit_confirmed() => {
            ClientRecovery::confirm_keys(env).await.map_err(resumable_error)?;
            output.note("An earlier run with this token has replaced the keys and the kit. This run changes nothing.");
            return Ok(true);
        }
        Some(token) => ClientRecovery::of_this_machine(env, token).await?,
        None => {
            ClientRecovery::find_by_kit(env, &kit::own_kit(&profile, args.kit_file.as_deref(), output)?, &[]).await?
        }
    };

    let mut would = vec![
        "replace this machine's keys, so that copies of the old keys cannot decrypt later backups".to_owned(),
        "end its shares".into(),
    ];
    if args.new_kit {
        would.push("create a new recovery kit, so that the old kit cannot decrypt later backups".into());
    }
    if !choose::confirm_or_preview(
        output,
        args.yes,
        &would,
        KeyRotateReport::Preview { client: profile.client().to_string() },
    ) {
        return Ok(false);
    }
    recovery.replace_keys(env, args.new_kit, &lock_holder()).await.map_err(resumable_error)?;
    Ok(true)
}
