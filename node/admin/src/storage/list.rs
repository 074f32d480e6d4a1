//! `storage list`, which lists the cluster's storages.

use node_host::human;
use node_session::{
    command,
    error::CliError,
    options::args::HomeArgs,
    session::OperatorSession,
    storage::{StorageJson, storage_json, storages},
    terminal::{json_help, output::CommandOutput},
};
use protocol::record::Storage;
use schemars::JsonSchema;
use serde::Serialize;

/// List the storages.
#[derive(Debug, clap::Args)]
#[command(after_long_help = json_help::with_keys::<StorageListReport>("\
Example:
  nuthatch storage list"))]
pub struct StorageListArgs {
    #[command(flatten)]
    home: HomeArgs,
}

#[derive(Serialize, JsonSchema)]
struct StorageListReport {
    storages: Vec<StorageJson>,
}

pub async fn run(args: StorageListArgs, output: CommandOutput) -> Result<(), CliError> {
    let all_storages = OperatorSession::with(&args.home, storages).await?;
    output.result(StorageListReport { storages: all_storages.iter().map(storage_json).collect() }, || {
        if all_storages.is_empty() {
            return format!(
                "There is no storage yet. To add one, see {}.",
                command!("nuthatch storage add --help").as_written()
            );
        }
        let mut rows = vec![["NAME", "ENDPOINT", "BUCKET", "PREFIX", "REPOSITORY"].map(String::from).to_vec()];
        rows.extend(all_storages.iter().map(storage_row));
        human::columns(&rows, &[])
    });
    for warning in &control::cluster_health::duplicate_storage_warnings(&all_storages) {
        output.note(warning);
    }
    Ok(())
}

fn storage_row(storage: &Storage) -> Vec<String> {
    vec![
        storage.name.clone(),
        storage.endpoint.clone(),
        storage.bucket.clone(),
        storage.prefix.clone(),
        storage.repository.short(),
    ]
}
