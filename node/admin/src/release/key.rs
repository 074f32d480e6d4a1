//! `release key` and `release trust`, which create a release key and make the cluster trust it.

use std::path::PathBuf;

use ::env::Rng;
use node_session::{
    command,
    error::CliError,
    home::{EncryptedKeyFile, KeyKind},
    lookup::{choose, choose::PreviewJson},
    options::args::RootChangeArgs,
    session::OperatorSession,
    terminal::{
        input, json_help,
        output::{CommandOutput, write_secret_file},
    },
};
use protocol::ids::PublicKey;
use schemars::JsonSchema;
use serde::Serialize;
use zeroize::Zeroizing;

use super::KEY_NAME;

/// Create a release key, encrypted with a passphrase.
///
/// The public key is printed. Keep the key file on the machine that builds releases, apart from the admin keys: anyone
/// who has both can make clients run any program. This command does not need a cluster.
#[derive(Debug, clap::Args)]
#[command(after_long_help = json_help::with_keys::<ReleaseKeyReport>("\
Example:
  nuthatch release key release-key.json"))]
pub struct ReleaseKeyArgs {
    /// The key file to create.
    file: PathBuf,
    /// Read the passphrase from the first line of this file, instead of prompting for it.
    #[arg(long, value_name = "FILE")]
    passphrase_file: Option<PathBuf>,
}

#[derive(Serialize, JsonSchema)]
struct ReleaseKeyReport {
    key: String,
    file: String,
}

pub fn create(args: &ReleaseKeyArgs, rng: &dyn Rng, output: CommandOutput) -> Result<(), CliError> {
    let passphrase = input::new_passphrase(args.passphrase_file.as_deref(), KEY_NAME)?;
    let encrypted = EncryptedKeyFile::encrypt(KeyKind::Release, &Zeroizing::new(rng.array()), None, &passphrase, rng)?;
    let contents = serde_json::to_value(&encrypted)
        .map_err(|error| CliError::internal(format!("cannot encode the release key: {error}")))?;
    write_secret_file(&args.file, &format!("{contents:#}\n"))?;
    let report =
        ReleaseKeyReport { key: encrypted.public()?.to_string(), file: args.file.to_string_lossy().into_owned() };
    output.result(&report, || {
        output.note(&format!(
            "Next, on the machine that has the root key, run: {}",
            command!("nuthatch release trust KEY").line()
        ));
        report.key.clone()
    });
    Ok(())
}

/// Set the release key that clients trust for upgrades.
///
/// The key replaces the previous release key. This command needs the root key. Without --yes, it only shows what
/// would happen.
#[derive(Debug, clap::Args)]
#[command(after_long_help = json_help::with_keys::<PreviewJson<ReleaseTrustReport>>("\
Examples:
  nuthatch release trust 91d3... --yes
  nuthatch release trust --off --yes"))]
pub struct ReleaseTrustArgs {
    /// The public key, as printed by `release key`.
    #[arg(required_unless_present = "off")]
    key: Option<PublicKey>,
    /// Trust no release key, which disables upgrades by policy.
    #[arg(long, conflicts_with = "key")]
    off: bool,
    #[command(flatten)]
    change: RootChangeArgs,
}

#[derive(Serialize, JsonSchema)]
struct ReleaseTrustReport {
    acted: bool,
    key: Option<String>,
}

pub async fn trust(args: &ReleaseTrustArgs, output: CommandOutput) -> Result<(), CliError> {
    OperatorSession::with(&args.change.home, async |session| {
        let replaced_key =
            session.operator.keyset().await?.1.release_key.filter(|replaced_key| Some(*replaced_key) != args.key);
        let mut would = Vec::from_iter(
            replaced_key.map(|key| format!("stop clients from installing releases signed by {}", key.short())),
        );
        would.push(match args.key {
            Some(_) => "allow anyone who has both this key and an admin key to run any program as root, on the \
                        organization's machines and on those whose owners allow upgrades"
                .into(),
            None => "disable upgrades by policy".into(),
        });
        let report = ReleaseTrustReport { acted: true, key: args.key.map(|key| key.to_string()) };
        if choose::proceed_or_preview(output, args.change.yes, &would, &report) {
            let root = args.change.root.unlock(session)?;
            session.operator.set_release_key(args.key, &root).await?;
            output.result(report, || match args.key {
                Some(key) => format!(
                    "The release key is now {}.\nNext: {}",
                    key.short(),
                    command!("nuthatch release sign").as_written().line()
                ),
                None => "No release key is trusted now, so upgrades by policy are disabled.".into(),
            });
        }
        Ok(())
    })
    .await
}
