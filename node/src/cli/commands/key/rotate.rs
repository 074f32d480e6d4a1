//! `nuthatch key rotate`: replaces a client's keys.

use std::path::PathBuf;

use actors_client::{Profile, Recovery};
use node_session::{
    error::CliError,
    keys::{
        kit, new_keys,
        new_keys::{NewKeysReport, lock_holder},
    },
    lookup::choose,
    options::args::DataArgs,
    session::{ClientSession, again},
    terminal::{json_help, output::Output},
};
use schemars::JsonSchema;
use serde::Serialize;

/// Replace this machine's keys.
///
/// This needs the recovery kit. The machine remains the same client. Later backups cannot be decrypted with a copy of
/// the old keys, or with an escrow key to which the machine no longer consents.
///
/// The command shows a preview and asks for confirmation, unless you give --yes.
#[derive(Debug, clap::Args)]
#[command(after_long_help = json_help::with_keys::<choose::Preview<Report>>("\
Examples:
  nuthatch key rotate
  nuthatch key rotate --new-kit --kit-file kit --yes"))]
pub struct Args {
    /// Read the kit from this file, or from standard input with `-`. Needed once `key check` has removed it here.
    #[arg(long, value_name = "FILE")]
    kit_file: Option<PathBuf>,
    /// Also create a new recovery kit. Use this if someone else may have the current one.
    #[arg(long)]
    new_kit: bool,
    /// Replace the keys without asking.
    #[arg(long)]
    yes: bool,
    #[command(flatten)]
    data: DataArgs,
}

#[derive(Serialize, JsonSchema)]
#[serde(untagged)]
enum Report {
    Preview { client: String },
    Rotated(NewKeysReport),
}

pub async fn run(args: Args, output: Output) -> Result<(), CliError> {
    let (real, client) = args.data.open().await?.into_parts();
    let env = real.env();
    client.close().await?;
    let rotated = async {
        let is_resumed = Recovery::resume(env, &lock_holder()).await.map_err(again)?.is_some();
        let (profile, ..) = Profile::enrolled(&*env.disk)?;
        if is_resumed && (profile.present().has_new_kit() || !args.new_kit) {
            return Ok(true);
        }
        let words = kit::own_kit(&profile, args.kit_file.as_deref(), output)?;
        let recovery = Recovery::find(env, &words, &[]).await?;
        let mut would = vec![
            "replace this machine's keys, so that copies of the old keys cannot decrypt later backups".to_owned(),
            "end its shares".into(),
        ];
        if args.new_kit {
            would.push("create a new recovery kit, so that the old kit cannot decrypt later backups".into());
        }
        if !choose::confirmed(output, args.yes, &would, Report::Preview { client: profile.client().to_string() }) {
            return Ok(false);
        }
        recovery.replace_keys(env, args.new_kit, &lock_holder()).await.map_err(again).map(|_| true)
    };
    let rotated: Result<bool, CliError> = Box::pin(rotated).await;
    if !matches!(rotated, Ok(true)) {
        real.close().await;
        return rotated.map(drop);
    }
    let mut session = ClientSession::of(real)?;
    output.result(Report::Rotated(new_keys::finish(&mut session.client, output).await), || {
        "This machine has new keys and remains the same client. If you keep a copy of its file `client`, replace it."
            .into()
    });
    session.close(Ok(())).await
}
