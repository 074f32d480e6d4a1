//! `nuthatch demo`: a backup and a restore on a temporary local cluster, during which an orchestrator is killed.
//!
//! Invariant: the demo reports only measured results, and every failed step. Without `--keep`, it leaves no process or
//! temporary file behind, however it ends.

mod compare;
mod loss;
mod play;
mod prune;
mod report;
mod sample;
mod stage;
mod storage;
mod web;

use std::path::PathBuf;

use node_session::{
    error::{CliError, CommandExit},
    terminal::{json_help, output::CommandOutput, signals::StopSignals},
};

use self::{report::DemoReport, storage::DemoStorageArgs};

/// Try a backup and a restore on a temporary local cluster.
///
/// The demo needs no configuration. It starts three orchestrators and a storage on free loopback ports, enrolls a
/// client and backs up DIR. During the backup it kills the orchestrator that the client is using. It then backs up a
/// small change, restores, compares every byte and attribute, checks that the spent token is refused, and cleans up.
///
/// DIR is only read. The files that change between the two backups are in a small directory of the demo's own, which is
/// backed up together with DIR.
///
/// With --s3, the demo is a trial of that server. It also prints what `nuthatch storage check` finds, prunes the first
/// backup, and says what stays in the bucket. It fails if the bucket would endanger backups.
///
/// With --web, the demo instead enrolls five machines with a few backups each, of which one is late, and prints a link
/// to their web page, whose charts have a month of sample data. Ctrl-C stops the fleet and removes it.
#[derive(Debug, clap::Args)]
#[command(after_long_help = json_help::with_keys::<DemoReport<'_>>("\
Examples:
  nuthatch demo
  nuthatch demo /usr/share
  nuthatch demo /usr/share --keep --json
  nuthatch demo --web

Only with --keep does the JSON have work_dir, home, data_dir, restored,
objects and pids. With --web, the JSON is that of `nuthatch web`."))]
pub struct DemoArgs {
    /// The directory to back up. Default: a generated sample tree of about 100 MB.
    dir: Option<PathBuf>,
    /// Leave the cluster running at the end, and print how to use it.
    #[arg(long)]
    keep: bool,
    /// Run a small fleet and serve its web page until Ctrl-C.
    #[arg(long, conflicts_with_all = ["dir", "keep"])]
    web: bool,
    /// The port of the web page on 127.0.0.1. Default: any free port.
    #[arg(long, requires = "web")]
    port: Option<u16>,
    /// The demo's working directory, which must be empty or not exist. Default: a new temporary directory.
    #[arg(long, value_name = "DIR")]
    work_dir: Option<PathBuf>,
    #[command(flatten)]
    storage: DemoStorageArgs,
}

/// Runs the demo.
pub async fn run(args: DemoArgs, output: CommandOutput) -> Result<CommandExit, CliError> {
    let mut signals = StopSignals::listen()?;
    let mut stage = stage::DemoCluster::open(&args).await?;
    if args.web {
        let served = Box::pin(web::run(&mut stage, args.port.unwrap_or(0), &mut signals, output)).await;
        let ended = stage.end(false, output).await;
        return served.and(ended).map(|_| CommandExit::Success);
    }
    let played = signals.run_until_signal(Box::pin(play::run_steps(&args, output, &mut stage))).await;
    let played = played.unwrap_or_else(|| Err(CliError::cancelled("the demo was interrupted and has cleaned up")));
    let keep = args.keep && played.is_ok();
    let ended = stage.end(keep, output).await;
    // Report the earlier error first.
    let report = played?;
    let kept = ended?;
    output.result(report.json(kept.as_ref()), || {
        let kept = kept.as_ref().map(|kept| format!("\n{}", kept.text())).unwrap_or_default();
        format!("{}{kept}", report.table())
    });
    Ok(if report.has_passed() { CommandExit::Success } else { CommandExit::Failed })
}
