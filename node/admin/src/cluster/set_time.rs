//! The `cluster set-time` command.

use control::cluster_health::time;
use node_session::{
    error::CliError,
    lookup::{choose, choose::PreviewJson},
    options::args::RootChangeArgs,
    session::{OperatorSession, resumable_error},
    terminal::{json_help, output::CommandOutput},
};
use protocol::{limits, wire::TimeAhead};
use schemars::JsonSchema;
use serde::Serialize;

use super::human_wording;

/// Set the cluster's time back after a clock was ahead.
///
/// The cluster's time never goes back by itself. If the clocks of most orchestrators were once ahead, it stays ahead:
/// new tokens expire before they can be used, and snapshots get the wrong date.
///
/// Correct all clocks first. This command then sets the cluster's time to them and corrects the wrong dates. It needs
/// the root key. Without --yes it only shows a preview.
#[derive(Debug, clap::Args)]
#[command(after_long_help = json_help::with_keys::<PreviewJson<SetTimeReport>>("\
Example:
  nuthatch cluster set-time --yes"))]
pub struct SetTimeArgs {
    #[command(flatten)]
    change: RootChangeArgs,
}

#[derive(Serialize, JsonSchema)]
struct SetTimeReport {
    acted: bool,
    time_ms: u64,
    /// Absent if the time was not ahead.
    #[serde(flatten)]
    correction: Option<TimeCorrectionJson>,
}

#[derive(Clone, Copy, Serialize, JsonSchema)]
struct TimeCorrectionJson {
    from_ms: u64,
    clients: u64,
    snapshots: u64,
    leases: u64,
}

pub(super) async fn run(args: SetTimeArgs, output: CommandOutput) -> Result<(), CliError> {
    OperatorSession::with(&args.change.home, async |session| set_time(session, &args, output).await).await
}

async fn set_time(session: &OperatorSession, args: &SetTimeArgs, output: CommandOutput) -> Result<(), CliError> {
    let roster = session.operator.roster().await?;
    let view = roster.view();
    let wording = human_wording();
    let now = session.env().clock.now();
    let orchestrator_time = time::reference_clock(&view, now);
    let format_time = wording.time;
    if orchestrator_time.0.abs_diff(now.0) > limits::CLOCKS_APART_MS_MAX {
        let message = format!(
            "this machine's clock shows {}, but the orchestrators' shows {}",
            format_time(now),
            format_time(orchestrator_time)
        );
        return Err(CliError::invalid(message).hint("Set all clocks with NTP, then run this command again."));
    }
    let Some((status, ahead)) = time::find_time_ahead(&view) else {
        output.result(SetTimeReport { acted: false, time_ms: orchestrator_time.0, correction: None }, || {
            "The cluster's time matches the clocks. Nothing was changed.".into()
        });
        return Ok(());
    };
    let TimeAhead { clients, snapshots, leases } = ahead;
    let correction = Some(TimeCorrectionJson { from_ms: status.decided.0, clients, snapshots, leases });
    let misdated = time::describe_misdated(&ahead, &wording);
    let would = [
        format!(
            "set the cluster's time back from {} to {}",
            format_time(status.decided),
            format_time(orchestrator_time)
        ),
        format!("correct the dates of {misdated}"),
    ];
    if !choose::proceed_or_preview(
        output,
        args.change.yes,
        &would,
        SetTimeReport { acted: false, time_ms: orchestrator_time.0, correction },
    ) {
        return Ok(());
    }
    let root = args.change.root.unlock(session)?;
    let time = session.operator.set_time(&root).await.map_err(resumable_error)?;
    output.result(SetTimeReport { acted: true, time_ms: time.0, correction }, || {
        format!("Set the cluster's time to {}, and corrected the dates of {misdated}.", format_time(time))
    });
    Ok(())
}
