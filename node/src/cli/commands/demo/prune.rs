//! The demo's prune, which tries deleting on the user's storage.

use std::path::Path;

use node_admin::storage::prune::{check_finished, fetch_pruning, run_once, work_between};
use node_session::{
    error::{CliError, ErrorCode},
    session::OperatorSession,
    terminal::output::CommandOutput,
};
use protocol::{
    ids::ClientId,
    replicated::{DispositionAction, PruneOptions, PruneTotals},
};

/// The work of the prune, or the reason for which the cluster has refused it.
pub type DemoPrune = Result<PruneTotals, String>;

/// Forgets the client's first snapshot, and deletes all that only this snapshot needs.
pub async fn prune_first_snapshot(home: &Path, client: ClientId, output: CommandOutput) -> Result<DemoPrune, CliError> {
    let session = OperatorSession::open(home).await?;
    let result = async {
        let review = session.operator.review_snapshots(client, None).await?;
        let first: Vec<_> = review.snapshots.items.iter().take(1).map(|snapshot| snapshot.record.id).collect();
        session.operator.change_dispositions((client, &review), DispositionAction::ForgetNow, &first).await?;

        let before = fetch_pruning(&session, None).await?;
        // The prefix holds nothing but the demo's data, so a delete need not be reversible.
        let options = PruneOptions { now: true, irreversible: true, ignore_unknown: false, max_unused: 0 };
        let after = match run_once(&session, before.repository, options, output).await {
            // A credential that may not delete is good enough for backups.
            Err(refusal) if refusal.code == ErrorCode::Invalid => return Ok(Err(refusal.message)),
            after => after?,
        };
        check_finished(&after, 0)?;
        Ok(Ok(work_between(&before, &after)))
    }
    .await;
    session.close(result).await
}
