//! What machines can be told to do, from the centre and by who sits there.

use std::time::Duration;

use clap::{Args, Subcommand};
use control::policy::written_percent;

use super::{DataArgs, HomeArgs};
use crate::settings::units::{duration, lifetime};

/// Commands about orders.
#[derive(Debug, Subcommand)]
pub enum OrderCommand {
    /// Have machines back up now, whatever their policy says of when.
    #[command(after_long_help = "\
Examples:
  nuthatch order back-up client:ada --wait 1h
  nuthatch order back-up tag:web

JSON: as `order show`")]
    BackUp(OrderArgs),
    /// Have machines begin no scheduled run for a while, and stop what is under way.
    #[command(after_long_help = "\
Example:
  nuthatch order pause cluster --for 4h

A machine that is paused becomes late all the same.

JSON: as `order show`")]
    Pause(OrderPause),
    /// End a pause.
    #[command(after_long_help = "\
Example:
  nuthatch order resume cluster

JSON: as `order show`")]
    Resume(OrderArgs),
    /// Have machines verify their newest snapshot.
    #[command(after_long_help = "\
Example:
  nuthatch order verify tag:web --read 10%

JSON: as `order show`")]
    Verify(OrderVerify),
    /// Have machines restore some files of their newest snapshot to a scratch place, and compare them.
    #[command(after_long_help = "\
Example:
  nuthatch order test-restore client:ada --wait 5m

JSON: as `order show`")]
    TestRestore(OrderArgs),
    /// Have one machine say what went wrong lately, with the names of files, sealed to you.
    #[command(after_long_help = "\
Example:
  nuthatch order diagnose client:ada

JSON: as `order show`")]
    Diagnose(OrderArgs),
    /// List the orders, until a week after they have expired.
    #[command(after_long_help = "\
Example:
  nuthatch order list

JSON: orders: [as `order show`]")]
    List(HomeArgs),
    /// Show what came of an order.
    #[command(after_long_help = "\
Example:
  nuthatch order show 3fa9

It exits with 1 if a machine has failed.

JSON: order, task, given_ms, expires_ms, done, failed, waiting, and up to 50
clients: [name, client, state, why, files, problems, details]")]
    Show(OrderShow),
}

/// Whom an order is for. Each carries it out once at most; who is away, when it is back.
#[derive(Debug, Args)]
pub struct OrderArgs {
    /// cluster, domain:NAME, tag:NAME or client:NAME.
    #[arg(value_name = "WHO")]
    pub who: String,
    /// After what time who has not begun does not any more: 30d at most.
    #[arg(long, value_name = "DURATION", default_value = "1d", value_parser = lifetime)]
    pub expires: Duration,
    /// How long to wait here for all of them to answer.
    #[arg(long, value_name = "DURATION", default_value = "10s", value_parser = duration)]
    pub wait: Duration,
    #[command(flatten)]
    #[allow(missing_docs)]
    pub home: HomeArgs,
}

/// Whom a pause is for.
#[derive(Debug, Args)]
pub struct OrderPause {
    #[command(flatten)]
    #[allow(missing_docs)]
    pub order: OrderArgs,
    /// For how long.
    #[arg(long = "for", value_name = "DURATION", default_value = "1d", value_parser = lifetime)]
    pub lasts: Duration,
}

/// Who is to verify.
#[derive(Debug, Args)]
pub struct OrderVerify {
    #[command(flatten)]
    #[allow(missing_docs)]
    pub order: OrderArgs,
    /// How much of the data is read.
    #[arg(long, value_name = "PERCENT", default_value = "1%", value_parser = written_percent)]
    pub read: u8,
}

/// Which order.
#[derive(Debug, Args)]
pub struct OrderShow {
    /// The first digits of its id.
    pub order: String,
    #[command(flatten)]
    #[allow(missing_docs)]
    pub home: HomeArgs,
}

/// Commands about the schedule of this machine.
#[derive(Debug, Subcommand)]
pub enum ScheduleCommand {
    /// Say when the next backup is, and how the last one went. It asks nobody.
    #[command(after_long_help = "\
Example:
  nuthatch schedule status

To back up now, as the policy says: nuthatch snapshot create

JSON: resident, next_run_ms, waits, paused_ms, and backup and check: at_ms,
failed, files, problems, missed, details; upgrade: version, due_ms, failed,
details")]
    Status(DataArgs),
    /// Begin no scheduled run for a while, and stop what is under way.
    #[command(after_long_help = "\
Example:
  nuthatch schedule pause --for 2h

JSON: paused_ms")]
    Pause(SchedulePause),
    /// End a pause. What was due meanwhile is made up for.
    #[command(after_long_help = "\
Example:
  nuthatch schedule resume

JSON: paused_ms")]
    Resume(DataArgs),
}

/// For how long.
#[derive(Debug, Args)]
pub struct SchedulePause {
    /// For how long.
    #[arg(long = "for", value_name = "DURATION", default_value = "4h", value_parser = lifetime)]
    pub lasts: Duration,
    #[command(flatten)]
    #[allow(missing_docs)]
    pub data: DataArgs,
}
