//! Sends the old commits that one location lacks, a few clients at a time.
//!
//! Invariant: no unpurged snapshot has such a commit, so it needs no data and may be listed after the data.

use control::copies::{CopiedObject, ListingDifference};
use protocol::{failure::Failure, ids::ClientId, limits, replicated::CopyPhase};

use super::{
    LocationTask, concurrent,
    round::RoundStart,
    store::{COMMITS_DIRECTORY, LocationStore},
    transfer::TransferTotals,
};

impl LocationTask {
    /// Compares the old commits of these clients by name, sends the missing ones, and repairs those of unequal length.
    pub(super) async fn send_old_commits(
        &self,
        (source, target): (&LocationStore, &LocationStore),
        start: &RoundStart,
        clients: &[ClientId],
        was_lost: impl Fn(CopiedObject) -> bool + Copy,
        sent: &mut TransferTotals,
    ) -> Result<(), Failure> {
        for batch in clients.chunks(limits::COPY_OBJECTS_IN_FLIGHT) {
            let directories: Vec<String> = batch.iter().map(|client| format!("{COMMITS_DIRECTORY}/{client}")).collect();
            let (mut offered, present) = tokio::try_join!(source.list(&directories), target.list(&directories))?;
            offered.remove(|commit| !start.is_old_commit(*commit));
            let ListingDifference { only_primary: missing, unequal_lengths: unequal, .. } =
                ListingDifference::between(offered, present);

            concurrent::filter_objects(&unequal, self.target.bytes_in_flight(), |commit, _| self.repair_both(commit))
                .await?;
            self.progress.begin(CopyPhase::Copying, missing.count(), missing.total_bytes());
            self.transfer((source, target), [missing], &start.prune_generation, was_lost, sent).await?;
        }
        Ok(())
    }
}
