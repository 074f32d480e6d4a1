//! Waits until the ledger backup includes a change that could not be repeated if all orchestrators were lost.

use std::time::Duration;

use control::advice::Cure;
use protocol::{failure::Failure, ids::Hash, wire};

use super::Operator;

/// Longer than the delay before a requested ledger backup.
const BACKUP_TIMEOUT: Duration = Duration::from_secs(90);
const POLL_INTERVAL: Duration = Duration::from_millis(250);

impl Operator {
    /// The highest applied log index of any orchestrator.
    pub(super) async fn highest_applied_index(&self) -> Result<u64, Failure> {
        let applied = self.status().await?.into_iter().filter_map(|(_, status)| Some(status.ok()?.applied)).max();
        applied.ok_or_else(|| Failure::retry("no orchestrator responds"))
    }

    /// Returns once the storages have a ledger backup with every change that an admin has made so far.
    #[env::boxed]
    pub async fn await_ledger_backup(&self) -> Result<(), Failure> {
        self.await_backup_after(self.highest_applied_index().await?).await
    }

    /// Returns once a backup has all records that were submitted to a majority before this call.
    ///
    /// `applied` is the log position before they were submitted. It is used only for a leader of 0.1.0, which does not
    /// report the records of its backup. Records are not in the log, so the position need not advance with them.
    pub(super) async fn await_backup_after(&self, applied: u64) -> Result<(), Failure> {
        let roster = self.roster().await?;
        let deadline = self.env.clock.monotonic() + BACKUP_TIMEOUT;
        loop {
            let (inspections, statuses) = futures_util::join!(
                self.call_each_node(&roster, wire::Inspect {}),
                self.call_each_node(&roster, wire::Status {})
            );
            let digests: Vec<_> =
                statuses.iter().map(|status| status.as_ref().ok().map(|answer| answer.records)).collect();
            let is_done = |(inspection, status): (Result<wire::Inspection, _>, Result<wire::NodeStatus, _>)| {
                let is_later =
                    inspection.is_ok_and(|answer| answer.backup.is_some_and(|backup| backup.applied > applied));
                status.is_ok_and(|status| is_backed_up(status.records_backed_up, &digests, is_later))
            };
            if inspections.into_iter().zip(statuses).any(is_done) {
                return Ok(());
            }
            if self.env.clock.monotonic() >= deadline {
                return Err(Failure::retry(format!(
                    "the ledger backup does not include this change yet: run {} to see why",
                    Cure::ClusterStatus
                )));
            }
            self.env.clock.sleep(POLL_INTERVAL).await;
        }
    }
}

/// Whether a backup's digest of records equals those of a majority of the orchestrators, at least one of which has
/// received every earlier submission. `backed_up` is `None` if the node does not report that digest. Then `is_later`
/// decides, which says that the backup is from a later log position.
fn is_backed_up(backed_up: Option<Option<Hash>>, digests: &[Option<Hash>], is_later: bool) -> bool {
    backed_up.map_or(is_later, |backed_up| {
        backed_up.is_some() && digests.iter().filter(|digest| **digest == backed_up).count() > digests.len() / 2
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    const OLD: Option<Hash> = Some(Hash([1; 32]));
    const NEW: Option<Hash> = Some(Hash([2; 32]));

    #[test]
    fn a_backup_that_began_before_the_records_arrived_does_not_count() {
        assert!(!is_backed_up(Some(OLD), &[OLD, NEW, NEW], true));
        assert!(!is_backed_up(Some(None), &[NEW, None, None], true));
    }

    #[test]
    fn a_backup_of_the_records_counts_although_the_log_is_idle() {
        assert!(is_backed_up(Some(NEW), &[NEW, NEW, None], false));
    }

    #[test]
    fn a_leader_of_the_first_release_is_judged_by_its_log_position() {
        assert!(is_backed_up(None, &[OLD, NEW, NEW], true));
        assert!(!is_backed_up(None, &[NEW, NEW, NEW], false));
    }
}
