//! `storage list`, which lists the cluster's storages.

use node_host::human;
use node_session::{
    command,
    error::CliError,
    options::args::HomeArgs,
    session::OperatorSession,
    storage::{StorageJson, object, storages},
    terminal::{json_help, output::Output},
};
use protocol::record::Storage;
use schemars::JsonSchema;
use serde::Serialize;

/// List the storages.
#[derive(Debug, clap::Args)]
#[command(after_long_help = json_help::with_keys::<Report>("\
Example:
  nuthatch storage list"))]
pub struct Args {
    #[command(flatten)]
    home: HomeArgs,
}

#[derive(Serialize, JsonSchema)]
struct Report {
    storages: Vec<StorageJson>,
}

pub async fn run(args: Args, output: Output) -> Result<(), CliError> {
    let all_storages = OperatorSession::with(&args.home, storages).await?;
    output.result(Report { storages: all_storages.iter().map(object).collect() }, || {
        if all_storages.is_empty() {
            return format!(
                "There is no storage yet. To add one, see {}.",
                command!("nuthatch storage add --help").as_written()
            );
        }
        let mut rows = vec![["NAME", "ENDPOINT", "BUCKET", "PREFIX", "REPOSITORY"].map(String::from).to_vec()];
        rows.extend(all_storages.iter().map(row));
        human::columns(&rows, &[])
    });
    for warning in &control::cluster_health::shared_storage_names(&all_storages) {
        output.note(warning);
    }
    Ok(())
}

fn row(storage: &Storage) -> Vec<String> {
    vec![
        storage.name.clone(),
        storage.endpoint.clone(),
        storage.bucket.clone(),
        storage.prefix.clone(),
        storage.repository.short(),
    ]
}
