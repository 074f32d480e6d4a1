//! The start and the end of a recovery's stored record, and `recover --abandon`.

use actors_client::snapshots::StateLayer;
use actors_client::{Client, ClientProfile, SnapshotReader as _, UnfinishedRecovery, state::RECOVERY_ANSWERS};
use control::{advice::Cure, snapshots::Moment};
use node_session::{
    error::{CliError, CommandExit},
    options::args::DataArgs,
    session::client_env,
    terminal::output::CommandOutput,
};
use protocol::{ids::SnapshotId, replicated::SnapshotRecord, time::UnixMillis};

use super::{RecoverReport, answers::Answers, plan::complete_snapshots};

/// The record of this run's recovery.
pub struct StoredRecovery(pub UnfinishedRecovery);

impl StoredRecovery {
    /// The `unfinished` recovery, or else a new one, limited to the moment that this run has chosen. Nothing is stored
    /// yet. Once a recovery has written files, its moment cannot change, because the two states would mix.
    pub fn new(
        client: &Client,
        all: &[SnapshotRecord],
        unfinished: Option<UnfinishedRecovery>,
        moment: Option<Moment>,
        now: UnixMillis,
    ) -> Result<Self, CliError> {
        let mut recovery = unfinished.map_or_else(|| of_newest(client, all, now), Ok)?;
        let Some(moment) = moment else { return Ok(Self(recovery)) };
        let of_moment = complete_snapshots(client, all, moment)?;
        let is_of_moment = |id: &SnapshotId| of_moment.iter().any(|record| record.id == *id);
        if recovery.used.is_empty() {
            recovery.candidates.retain(is_of_moment);
            return Ok(Self(recovery));
        }

        let is_candidate = |record: &SnapshotRecord| recovery.candidates.contains(&record.id);
        let has_later = all.iter().any(|record| is_candidate(record) && !is_of_moment(&record.id));
        let lacks_earlier = of_moment.iter().any(|record| record.at < recovery.started && !is_candidate(record));
        if has_later || lacks_earlier {
            return Err(CliError::invalid(
                "an unfinished recovery is restoring another moment, so nothing was restored",
            )
            .hint(format!(
                "To continue it, leave out --at. To start anew, run {} and repeat this with an empty directory.",
                Cure::AbandonRecovery
            )));
        }
        Ok(Self(recovery))
    }

    /// The snapshots that its runs have read.
    pub fn used_snapshots(&self) -> &[SnapshotId] {
        &self.0.used
    }

    /// Stores the record before these layers are read, so that a later run knows whose files may be on disk.
    pub async fn save(&mut self, client: &Client, layers: &[StateLayer]) {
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
    let recovery = of_newest(client, &client.snapshots().await?, now)?;
    store(client, &recovery).await;
    Ok(recovery)
}

fn of_newest(client: &Client, all: &[SnapshotRecord], now: UnixMillis) -> Result<UnfinishedRecovery, CliError> {
    let candidates = complete_snapshots(client, all, Moment::Now)?.iter().map(|record| record.id).collect();
    Ok(UnfinishedRecovery { started: now, candidates, used: Vec::new() })
}

/// Saves the record. A failure is only a warning, because it must not stop the recovery.
async fn store(client: &Client, recovery: &UnfinishedRecovery) {
    if let Err(failure) = client.save_unfinished_recovery(recovery.clone()).await {
        tracing::warn!("cannot record this recovery; make no backup until it has finished: {failure}");
    }
}

/// Ends the recovery if everything is restored, and otherwise says how to end it.
pub async fn conclude(client: &Client, recovery: StoredRecovery, exit: CommandExit, output: CommandOutput) {
    let abandon = Cure::AbandonRecovery;
    if exit != CommandExit::Success {
        output.note(&format!(
            "The recovery is unfinished. Correct the cause and repeat this command, or run {abandon} to do without the \
             remaining files."
        ));
    } else if let Err(failure) = client.finish_recovery(recovery.0).await {
        output.note(&format!(
            "Warning: the end of the recovery cannot be recorded: {failure}. If its health issue stays, run {abandon}."
        ));
    }
}

/// Runs `recover --abandon`. Without a record, it still corrects the report that an earlier machine may have left.
pub async fn abandon(data: &DataArgs, output: CommandOutput) -> Result<CommandExit, CliError> {
    if Box::pin(forget_answers(data)).await? {
        output.result(RecoverReport::Abandoned { abandoned: true }, || "Forgot the answers.".into());
        return Ok(CommandExit::Success);
    }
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

/// Removes the answers of a guided run. Returns whether they were all that it has left, because it took over no client.
async fn forget_answers(data: &DataArgs) -> Result<bool, CliError> {
    let path = data.path()?;
    if !path.join(RECOVERY_ANSWERS.name).exists() {
        return Ok(false);
    }
    let real = client_env(&path).await?;
    Answers::forget(real.env());
    let is_enrolled = ClientProfile::load_enrolled(&*real.env().disk).is_ok();
    real.close().await;
    Ok(!is_enrolled)
}
