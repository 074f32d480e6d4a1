//! The start and the end of a recovery's stored record, and `recover --abandon`.

use actors_client::{Client, UnfinishedRecovery};
use control::advice::Cure;
use node_session::{
    error::{CliError, CommandExit},
    options::args::DataArgs,
    terminal::output::CommandOutput,
};
use protocol::{ids::SnapshotId, time::UnixMillis};

use super::{
    RecoverReport,
    plan::{RecoveryLayer, RecoveryPlan, complete_snapshots},
};

/// The record of this run's recovery.
pub struct StoredRecovery(UnfinishedRecovery);

impl StoredRecovery {
    /// The record of the unfinished recovery, or else a new one with the plan's snapshots. Nothing is stored yet.
    pub fn new(unfinished: Option<UnfinishedRecovery>, plan: &RecoveryPlan, now: UnixMillis) -> Self {
        let new = || UnfinishedRecovery { started: now, candidates: plan.candidates.clone(), used: Vec::new() };
        Self(unfinished.unwrap_or_else(new))
    }

    /// The snapshots that its runs have read.
    pub fn used_snapshots(&self) -> &[SnapshotId] {
        &self.0.used
    }

    /// Stores the record before these layers are read, so that a later run knows whose files may be on disk.
    pub async fn save(&mut self, client: &Client, layers: &[RecoveryLayer]) {
        for layer in layers {
            if !self.0.used.contains(&layer.record.id) {
                self.0.used.push(layer.record.id);
            }
        }
        store(client, &self.0).await;
    }
}

/// Stores a record with the current snapshots right after a takeover, because the next step may fail and a backup may
/// follow. Nothing expires so soon, so the record need not name the snapshots that it uses yet.
pub async fn begin(client: &Client, now: UnixMillis) -> Result<UnfinishedRecovery, CliError> {
    let candidates = complete_snapshots(client).await?.iter().map(|record| record.id).collect();
    let recovery = UnfinishedRecovery { started: now, candidates, used: Vec::new() };
    store(client, &recovery).await;
    Ok(recovery)
}

/// Saves the record. A failure is only a warning, because it must not stop the recovery.
async fn store(client: &Client, recovery: &UnfinishedRecovery) {
    if let Err(failure) = client.save_unfinished_recovery(recovery.clone()).await {
        tracing::warn!("cannot record this recovery; make no backup until it has finished: {failure}");
    }
}

/// Ends the recovery if everything is restored, and otherwise says how to end it.
pub async fn conclude(client: &Client, exit: CommandExit, output: CommandOutput) {
    let abandon = Cure::AbandonRecovery;
    if exit != CommandExit::Success {
        output.note(&format!(
            "The recovery is unfinished. Correct the cause and repeat this command, or run {abandon} to do without the \
             remaining files."
        ));
    } else if let Err(failure) = client.end_unfinished_recovery().await {
        output.note(&format!(
            "Warning: the end of the recovery cannot be recorded: {failure}. If its health issue stays, run {abandon}."
        ));
    }
}

/// Runs `recover --abandon`. Without a record, it still corrects the report that an earlier machine may have left.
pub async fn abandon(data: &DataArgs, output: CommandOutput) -> Result<CommandExit, CliError> {
    let session = data.open().await?;
    let abandoned = UnfinishedRecovery::load(session.env()).is_some();
    let ended = session.client.end_unfinished_recovery().await;
    session.close(ended.map_err(CliError::from)).await?;
    output.result(RecoverReport::Abandoned { abandoned }, || {
        if abandoned {
            "Abandoned the recovery. The restored files stay, and its snapshots can expire again.".into()
        } else {
            "This machine has no unfinished recovery.".into()
        }
    });
    Ok(CommandExit::Success)
}
