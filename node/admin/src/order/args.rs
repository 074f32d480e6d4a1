//! The subcommands of `order`, with their arguments and help.

use std::time::Duration;

use clap::Subcommand;
use control::policy::written_percent;
use node_session::{
    options::{args::HomeArgs, value_parsers::job_name},
    settings::units::{lifetime, parse_duration},
    terminal::json_help,
};
use protocol::job::JobName;

use super::{
    restore,
    results::{OrderListReport, OrderResultReport},
};

/// Tell clients to back up, pause, verify or restore files now.
///
/// Each client runs an order at most once. A client that is offline runs it when it reconnects, unless the order has
/// expired.
#[derive(Debug, Subcommand)]
pub enum OrderCommand {
    /// Back up clients now, regardless of their schedule.
    ///
    /// A machine with jobs runs all that have sources, except those that wait for a disk.
    #[command(visible_alias = "backup", after_long_help = json_help::with_keys::<OrderResultReport>("\
Examples:
  nuthatch order backup client:ada --wait 1h
  nuthatch order backup client:nas --job db
  nuthatch order backup tag:web"))]
    BackUp(OrderBackUpArgs),
    /// Pause scheduled runs on clients, and stop any run in progress.
    ///
    /// A paused client is still listed as late when its backups are overdue. If an admin has paused it, that sends no
    /// alert until an hour after the pause.
    #[command(after_long_help = json_help::with_keys::<OrderResultReport>("\
Example:
  nuthatch order pause cluster --for 4h"))]
    Pause(OrderPauseArgs),
    /// Resume scheduled runs on paused clients.
    #[command(alias = "unpause", after_long_help = json_help::with_keys::<OrderResultReport>("\
Example:
  nuthatch order resume cluster"))]
    Resume(CommonOrderArgs),
    /// Check the snapshots of each client now.
    ///
    /// Each client verifies the structure of its snapshots, reads a share of their data, and restores a sample of files.
    /// Reading continues where the last check ended. The result states the share that was read.
    #[command(alias = "check", after_long_help = json_help::with_keys::<OrderResultReport>("\
Example:
  nuthatch order verify tag:web --read 10%"))]
    Verify(OrderVerifyArgs),
    /// Run a test restore on clients.
    ///
    /// Each client verifies the structure of its snapshots, restores up to 16 files of up to 64 MiB to a
    /// temporary directory, and compares them. It reads no other data.
    #[command(after_long_help = json_help::with_keys::<OrderResultReport>("\
Example:
  nuthatch order test-restore client:ada --wait 5m"))]
    TestRestore(CommonOrderArgs),
    /// Have a client restore a file or directory on its own machine.
    ///
    /// The client restores into a new subdirectory of the `restore_dir` in its configuration, never in place, and
    /// refuses the order without that setting. Only the owner of the restored path can open the subdirectory. You learn
    /// the number of restored files, and nothing of their content.
    ///
    /// The order is recorded in the audit log with its path, which the orchestrators can read.
    #[command(after_long_help = json_help::with_keys::<OrderResultReport>("\
Examples:
  nuthatch order restore ada /home/ada/report.odt --wait 5m
  nuthatch order restore ada latest~1:/home/ada/Documents
  nuthatch order restore ada 3fa9c2d1:/home/ada/report.odt"))]
    Restore(restore::OrderRestoreArgs),
    /// Fetch the details of one client's recent errors.
    ///
    /// The details include file names, so the client encrypts them to your key.
    #[command(after_long_help = json_help::with_keys::<OrderResultReport>("\
Examples:
  nuthatch order diagnose client:ada
  nuthatch order diagnose client:ada --run 17"))]
    Diagnose(OrderDiagnoseArgs),
    /// List recent orders.
    ///
    /// An order is listed until one week after it expires.
    #[command(alias = "ls", after_long_help = json_help::with_keys::<OrderListReport>("\
Example:
  nuthatch order list"))]
    List(HomeArgs),
    /// Show the results of an order.
    ///
    /// At most 50 clients are listed. The exit code is 1 if the order failed on any client.
    #[command(alias = "status", after_long_help = json_help::with_keys::<OrderResultReport>("\
Example:
  nuthatch order show 3fa9"))]
    Show(OrderShowArgs),
}

/// The arguments that all orders share.
#[derive(Debug, clap::Args)]
pub struct CommonOrderArgs {
    /// The clients that receive the order: a machine's name, or cluster, domain:NAME, tag:NAME or client:NAME.
    #[arg(value_name = "WHO")]
    pub(super) who: String,
    #[command(flatten)]
    pub(super) timing: OrderTimingArgs,
    #[command(flatten)]
    pub(super) home: HomeArgs,
}

/// The times for which an order is valid, and for which the command waits.
#[derive(Debug, clap::Args)]
pub(super) struct OrderTimingArgs {
    /// Clients that have not started the order within this time skip it. The maximum is 30d.
    #[arg(long, value_name = "DURATION", default_value = "1d", value_parser = lifetime)]
    pub(super) expires: Duration,
    /// How long this command waits for results. The order stays in effect afterwards, and a client that has not
    /// answered yet does not cause a failing exit code.
    #[arg(long, value_name = "DURATION", default_value = "10s", value_parser = parse_duration)]
    pub(super) wait: Duration,
}

/// The arguments of `order back-up`.
#[derive(Debug, clap::Args)]
pub struct OrderBackUpArgs {
    #[command(flatten)]
    pub(super) order: CommonOrderArgs,
    /// Run only this job.
    #[arg(long, value_name = "NAME", value_parser = job_name)]
    pub(super) job: Option<JobName>,
}

/// The arguments of `order diagnose`.
#[derive(Debug, clap::Args)]
pub struct OrderDiagnoseArgs {
    #[command(flatten)]
    pub(super) order: CommonOrderArgs,
    /// Fetch the errors of this backup, as `client runs` numbers it.
    #[arg(long, value_name = "NUMBER")]
    pub(super) run: Option<u64>,
}

/// The arguments of `order pause`.
#[derive(Debug, clap::Args)]
pub struct OrderPauseArgs {
    #[command(flatten)]
    pub(super) order: CommonOrderArgs,
    /// How long to pause.
    #[arg(long = "for", value_name = "DURATION", default_value = "1d", value_parser = lifetime)]
    pub(super) lasts: Duration,
}

/// The arguments of `order verify`.
#[derive(Debug, clap::Args)]
pub struct OrderVerifyArgs {
    #[command(flatten)]
    pub(super) order: CommonOrderArgs,
    /// The percentage of the data to download and check.
    #[arg(long, value_name = "PERCENT", default_value = "1%", value_parser = written_percent)]
    pub(super) read: u8,
}

/// The arguments of `order show`.
#[derive(Debug, clap::Args)]
pub struct OrderShowArgs {
    /// The order's id, or its first digits.
    pub(super) order: String,
    #[command(flatten)]
    pub(super) home: HomeArgs,
}
