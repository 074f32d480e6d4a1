//! `nuthatch status`: the health of the cluster, or on a machine without an operator's keys the state of its backups.

use node_admin::cluster;
use node_session::{
    error::{CliError, Exit},
    options::args::DataArgs,
    terminal::output::Output,
};

use super::schedule;

/// The data directory of a machine that root has enrolled.
const SYSTEM_DATA_DIR: &str = "/var/lib/nuthatch";

/// Runs `status`.
pub async fn run(args: cluster::status::Args, output: Output) -> Result<Exit, CliError> {
    // A script that names an operator's directory asks about the cluster, and must fail if that directory is gone.
    if args.home.home.is_none() && !args.home.path().is_ok_and(|home| home.is_dir()) {
        let data = DataArgs { data_dir: std::env::var_os("NUTHATCH_DATA_DIR").map(Into::into) };
        if data.path().is_ok_and(|directory| directory.join("client").exists()) {
            return schedule::machine_status(&data, output).await;
        }
        if std::fs::read_dir(SYSTEM_DATA_DIR).is_err_and(|error| error.kind() == std::io::ErrorKind::PermissionDenied) {
            return Err(
                CliError::not_found("this machine's backups belong to root").hint("Run `sudo nuthatch status`.")
            );
        }
    }
    Box::pin(cluster::status::run(args, output)).await
}
