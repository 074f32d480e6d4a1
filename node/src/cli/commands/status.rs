//! `nuthatch status`: the health of the cluster, or on a machine without an operator's keys the state of its backups.

use node_admin::cluster;
use node_session::{
    error::{CliError, Exit},
    options::args::DataArgs,
    terminal::output::Output,
};

use super::{local_user, schedule};

/// Runs `status`.
pub async fn run(args: cluster::status::Args, output: Output) -> Result<Exit, CliError> {
    // A script that names an operator's directory asks about the cluster, and must fail if that directory is gone.
    if args.home.home.is_none() && !args.home.path().is_ok_and(|home| home.is_dir()) {
        let data = DataArgs { data_dir: std::env::var_os("NUTHATCH_DATA_DIR").map(Into::into) };
        if data.path().is_ok_and(|directory| directory.join(::env::client_files::KEYS).exists()) {
            return Box::pin(with_keys(&data, output)).await;
        }
        if let Some(agent) = data.agent() {
            return local_user::status(&agent, output).await;
        }
    }
    Box::pin(cluster::status::run(args, output)).await
}
