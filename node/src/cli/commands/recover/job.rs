//! The start and the end of a recovery's stored record, and `recover --abandon`.

use actors_client::{Client, RecoveryJob};
use control::advice::Cure;
use node_session::{
    error::{CliError, Exit},
    options::args::DataArgs,
    terminal::output::Output,
};
use protocol::{ids::SnapshotId, time::UnixMillis};

use super::{
    Report,
    plan::{Layer, Plan, complete_snapshots},
};

/// The record of this run's recovery.
pub struct StoredJob(RecoveryJob);

impl StoredJob {
    /// The record of the unfinished recovery, or else a new one with the plan's snapshots. Nothing is stored yet.
    pub fn new(unfinished: Option<RecoveryJob>, plan: &Plan, now: UnixMillis) -> Self {
        let new = || RecoveryJob { started: now, candidates: plan.candidates.clone(), used: Vec::new() };
        Self(unfinished.unwrap_or_else(new))
    }

    /// The snapshots that its runs have read.
    pub fn used(&self) -> &[SnapshotId] {
        &self.0.used
    }

    /// Stores the record before these layers are read, so that a later run knows whose files may be on disk.
    pub async fn save(&mut self, client: &Client, layers: &[Layer]) {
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
pub async fn begin(client: &Client, now: UnixMillis) -> Result<RecoveryJob, CliError> {
    let candidates = complete_snapshots(client).await?.iter().map(|record| record.id).collect();
    let recovery = RecoveryJob { started: now, candidates, used: Vec::new() };
    store(client, &recovery).await;
    Ok(recovery)
}

/// Saves the record. A failure is only a warning, because it must not stop the recovery.
async fn store(client: &Client, recovery: &RecoveryJob) {
    if let Err(failure) = client.save_recovery_job(recovery.clone()).await {
        tracing::warn!("cannot record this recovery; make no backup until it has finished: {failure}");
    }
}

/// Ends the recovery if everything is restored, and otherwise says how to end it.
pub async fn conclude(client: &Client, exit: Exit, output: Output) {
    let abandon = Cure::AbandonRecovery;
    if exit != Exit::Success {
        output.note(&format!(
            "The recovery is unfinished. Correct the cause and repeat this command, or run {abandon} to do without the \
             remaining files."
        ));
    } else if let Err(failure) = client.end_recovery_job().await {
        output.note(&format!(
            "Warning: the end of the recovery cannot be recorded: {failure}. If its health issue stays, run {abandon}."
        ));
    }
}

/// Runs `recover --abandon`. Without a record, it still corrects the report that an earlier machine may have left.
pub async fn abandon(data: &DataArgs, output: Output) -> Result<Exit, CliError> {
    let session = data.open().await?;
    let abandoned = RecoveryJob::load(session.env()).is_some();
    let ended = session.client.end_recovery_job().await;
    session.close(ended.map_err(CliError::from)).await?;
    output.result(Report::Abandoned { abandoned }, || {
        if abandoned {
            "Abandoned the recovery. The restored files stay, and its snapshots can expire again.".into()
        } else {
            "This machine has no unfinished recovery.".into()
        }
    });
    Ok(Exit::Success)
}
