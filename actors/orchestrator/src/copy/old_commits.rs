//! Sends the old commits that one location lacks, a few clients at a time.
//!
//! Invariant: no unpurged snapshot has such a commit, so it needs no data and may be listed after the data.

use control::copies::{Difference, Object};
use protocol::{failure::Failure, ids::ClientId, limits, replicated::CopyPhase};

use super::{
    Task, concurrent,
    round::Start,
    store::{COMMITS, LocationStore},
    transfer::Sent,
};

impl Task {
    /// Compares the old commits of these clients by name, sends the missing ones, and repairs those of unequal length.
    pub(super) async fn send_old_commits(
        &self,
        (source, target): (&LocationStore, &LocationStore),
        start: &Start,
        clients: &[ClientId],
        was_lost: impl Fn(Object) -> bool + Copy,
        sent: &mut Sent,
    ) -> Result<(), Failure> {
        for batch in clients.chunks(limits::COPY_OBJECTS_IN_FLIGHT) {
            let directories: Vec<String> = batch.iter().map(|client| format!("{COMMITS}/{client}")).collect();
            let (mut offered, present) = tokio::try_join!(source.list(&directories), target.list(&directories))?;
            offered.remove(|commit| !start.is_old_commit(*commit));
            let Difference { only_primary: missing, unequal, .. } = Difference::between(offered, present);

            concurrent::select(&unequal, self.own.bytes_in_flight(), |commit, _| self.repair_both(commit)).await?;
            self.progress.begin(CopyPhase::Copying, missing.count(), missing.bytes());
            self.transfer((source, target), [missing], &start.generation, was_lost, sent).await?;
        }
        Ok(())
    }
}
