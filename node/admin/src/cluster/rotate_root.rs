//! The `cluster rotate-root` command.

use std::path::PathBuf;

use node_host::text;
use node_session::{
    command,
    error::CliError,
    keys::retired,
    lookup::{choose, choose::PreviewJson, domain::domains},
    options::args::RootChangeArgs,
    session::{OperatorSession, resumable_error},
    terminal::{input, json_help, output::CommandOutput},
};
use schemars::JsonSchema;
use serde::Serialize;

/// Replace the root key with a new one.
///
/// Do this at once if root.json and its passphrase may have been stolen, or if someone who knew them has left: a thief
/// could otherwise replace the key first. The old key signs the change, and each machine stops trusting the old key
/// when it learns of the new one. Offline machines learn of it when they reconnect.
///
/// Without --yes this only shows a preview. If it is interrupted, run it again to resume.
#[derive(Debug, clap::Args)]
#[command(after_long_help = json_help::with_keys::<PreviewJson<RotateRootReport>>("\
Example:
  nuthatch cluster rotate-root --yes"))]
pub struct RotateRootArgs {
    /// Read the new key's passphrase from the first line of this file instead of prompting.
    #[arg(long, value_name = "FILE")]
    new_passphrase_file: Option<PathBuf>,
    #[command(flatten)]
    change: RootChangeArgs,
}

#[derive(Serialize, JsonSchema)]
struct RotateRootPlan {
    was: String,
}

#[derive(Serialize, JsonSchema)]
struct RotateRootReport {
    acted: bool,
    #[serde(flatten)]
    plan: RotateRootPlan,
    root: String,
    keyset: u64,
}

pub(super) async fn run(args: RotateRootArgs, output: CommandOutput) -> Result<(), CliError> {
    OperatorSession::with(&args.change.home, async |session| rotate(session, &args, output).await).await
}

async fn rotate(session: &OperatorSession, args: &RotateRootArgs, output: CommandOutput) -> Result<(), CliError> {
    let _guard = session.home.lock()?;
    let release_key = session.operator.keyset().await?.1.release_key;
    let trust = session.operator.trust();
    let lagging_copies = retired::lagging_copies(&retired::copy_names(session).await?);
    let mut would = vec![
        format!("replace the root key {}; machines that learn of the new key reject it", trust.newest_root().short()),
        "encrypt later ledger backups and the domain secrets for the new key".into(),
        format!("leave ledger backups that only the old root.json opens in {lagging_copies}"),
    ];
    would.extend(release_key.map(|key| {
        format!("drop the release key; if it is yours, run {} again", command!("nuthatch release trust {}", key))
    }));
    for domain in domains(session).await? {
        if domain.verified_escrow(&trust.newest_root()).is_some_and(|terms| !terms.is_hybrid()) {
            would.push(format!(
                "sign the key of {} again, although it has no hybrid key; {} says how to add one",
                text::escape_controls(&domain.name),
                command!("nuthatch domain explain {}", domain.name.as_str())
            ));
        }
    }
    let plan = RotateRootPlan { was: trust.newest_root().to_string() };
    if !choose::proceed_or_preview(output, args.change.yes, &would, &plan) {
        return Ok(());
    }
    let old_root = args.change.root.unlock(session)?;
    if !session.home.has_next_root_key() {
        session.operator.check_root(&old_root)?;
    }
    let passphrase = input::new_passphrase(args.new_passphrase_file.as_deref(), "the new root key")?;
    let new_root = session.home.open_or_create_next_root(trust.root, &passphrase, &*session.env().rng)?;
    let keyset = session.operator.rotate_root(&old_root, &new_root).await.map_err(resumable_error)?;
    session.home.advance_root_key()?;
    output.result_with_advice(
        RotateRootReport { acted: true, plan, root: new_root.public().to_string(), keyset },
        || {
            format!(
                "The root key is now {} (keyset {keyset}).\n\
             It is in {}. Make a copy of the new root.json now, and keep its passphrase.",
                new_root.public().short(),
                session.home.location()
            )
        },
    );
    output.note(&format!(
        "Keep your copy of the old root.json too. Only it opens the ledger backups in {lagging_copies}."
    ));
    output.note(&format!(
        "If the old key may have been stolen, run {} for each domain and give each storage a new credential. The old \
         key decrypts earlier ledger backups, which contain both.",
        command!("nuthatch domain rotate")
    ));
    Ok(())
}
