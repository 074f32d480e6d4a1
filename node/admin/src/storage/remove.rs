//! `storage remove`, which removes an unused storage from the cluster.

use node_session::{
    error::CliError,
    lookup::{choose, choose::PreviewJson},
    options::args::HomeArgs,
    session::OperatorSession,
    storage::{find_among, storages},
    terminal::{json_help, output::CommandOutput},
};
use schemars::JsonSchema;
use serde::Serialize;

/// Remove a storage from the cluster.
///
/// This is refused while a domain, a policy or a snapshot needs the storage. No object is deleted.
/// Without --yes, this only shows what would happen.
#[derive(Debug, clap::Args)]
#[command(after_long_help = json_help::with_keys::<PreviewJson<StorageRemoveReport>>("\
Example:
  nuthatch storage remove old --yes"))]
pub struct StorageRemoveArgs {
    /// The storage's name or id.
    name: String,
    /// Remove the storage instead of showing a preview.
    #[arg(long)]
    yes: bool,
    #[command(flatten)]
    home: HomeArgs,
}

#[derive(Serialize, JsonSchema)]
struct StorageRemoveReport {
    acted: bool,
    name: String,
    repository: String,
}

pub async fn run(args: StorageRemoveArgs, output: CommandOutput) -> Result<(), CliError> {
    OperatorSession::with(&args.home, async |session| {
        let all_storages = storages(session).await?;
        let storage = find_among(&all_storages, &args.name)?;
        session.operator.check_storage_unused(storage).await?;
        let name = &storage.name;
        let location = format!("{}/{}/{}", storage.endpoint, storage.bucket, storage.prefix);
        let report =
            StorageRemoveReport { acted: true, name: name.clone(), repository: storage.repository.to_string() };
        let mut would = vec![
            format!("stop using the storage {name:?}, so that its forgotten snapshots can no longer be undeleted"),
            format!("leave all objects at {location}"),
        ];
        if all_storages.len() == 1 {
            would.push("leave the cluster without a storage for its ledger backups".to_owned());
        }
        if choose::proceed_or_preview(output, args.yes, &would, &report) {
            session.operator.remove_storage(storage.clone()).await?;
            output.result(report, || {
                format!(
                    "Removed the storage {name:?}. Disable its credential, and delete {location} when you no longer \
                     need it."
                )
            });
        }
        Ok(())
    })
    .await
}
